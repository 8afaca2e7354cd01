//! The memory that a cache borrows beyond its `memory_max` (decision 34).
//!
//! The reserves for the log and for clients are mostly idle. A cache can give memory back at any time, so it may use
//! them for as long as the process stays within its aim. [`crate::node::replicas::room`] lowers and raises its limit.
//!
//! A standby evicts nothing, but must hold what its source has borrowed. So it borrows too, for as long as its process has
//! any memory for writes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// A process that stays at its limit gives up at most 1/N of its `memory_max`.
const SHORTFALL_DIVISOR: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct CacheLoan {
    /// The node's `memory_max`.
    own_bytes: u64,
    /// That and the most that the node lends.
    ceiling_bytes: u64,
    /// What the process has room for, at most the ceiling.
    limit_bytes: AtomicU64,
    /// What eviction could give back.
    evictable_bytes: AtomicU64,
    is_following: AtomicBool,
}

impl CacheLoan {
    pub(super) fn new(own_bytes: u64, lendable_bytes: u64) -> Self {
        let ceiling_bytes = own_bytes.saturating_add(lendable_bytes);
        let (limit_bytes, evictable_bytes) = (ceiling_bytes.into(), u64::MAX.into());
        Self { own_bytes, ceiling_bytes, limit_bytes, evictable_bytes, is_following: false.into() }
    }

    pub(super) fn set_following(&self, is_following: bool) {
        self.is_following.store(is_following, Relaxed);
    }

    pub(super) fn is_following(&self) -> bool {
        self.is_following.load(Relaxed)
    }

    pub(super) fn set_evictable_bytes(&self, bytes: u64) {
        self.evictable_bytes.store(bytes, Relaxed);
    }

    /// Returns the most that the cache may ever hold.
    pub(super) fn ceiling_bytes(&self) -> u64 {
        self.ceiling_bytes
    }

    /// Returns how much the cache may hold now.
    pub(super) fn bytes_max(&self) -> u64 {
        let evictable_bytes = if self.is_following() { u64::MAX } else { self.evictable_bytes.load(Relaxed) };
        let returnable_bytes = self.own_bytes.saturating_add(evictable_bytes);
        self.limit_bytes.load(Relaxed).min(returnable_bytes)
    }

    /// Takes back `bytes` from a cache of `used_bytes`, as far as it has borrowed them.
    pub(super) fn take_back(&self, used_bytes: u64, bytes: u64) {
        self.shrink(used_bytes, bytes, self.own_bytes);
    }

    /// Does the same, even below `memory_max`.
    pub(super) fn force_back(&self, used_bytes: u64, bytes: u64) {
        self.shrink(used_bytes, bytes, self.own_bytes - self.own_bytes / SHORTFALL_DIVISOR);
    }

    /// A cache that has nothing to give keeps its limit. After a flush, the process is large with keys that will soon be
    /// freed, and a lower limit would only evict those that come next.
    fn shrink(&self, used_bytes: u64, bytes: u64, floor_bytes: u64) {
        if floor_bytes < used_bytes {
            self.limit_bytes.fetch_min(used_bytes.saturating_sub(bytes).max(floor_bytes), Relaxed);
        }
    }

    /// Lets the cache hold `bytes`, as far as they are its own.
    pub(super) fn return_own(&self, bytes: u64) {
        self.limit_bytes.fetch_max(bytes.min(self.own_bytes), Relaxed);
    }

    pub(super) fn raise_by(&self, bytes: u64) {
        self.limit_bytes.store(self.limit_bytes.load(Relaxed).saturating_add(bytes).min(self.ceiling_bytes), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cache_borrows_only_what_it_can_give_back_and_keeps_most_of_its_own() {
        let loan = CacheLoan::new(400, 200);
        loan.set_evictable_bytes(50);
        assert_eq!(loan.bytes_max(), 450);
        loan.set_evictable_bytes(500);
        assert_eq!(loan.bytes_max(), 600);
        loan.take_back(600, 999);
        assert_eq!(loan.bytes_max(), 400);
        loan.force_back(400, 999);
        assert_eq!(loan.bytes_max(), 300);
        loan.raise_by(999);
        assert_eq!(loan.bytes_max(), 600);
    }
}
