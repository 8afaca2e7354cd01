//! How many bytes a node may hold, and how many its replicas do.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crate::codec::Decode;
use crate::command::eviction::Policy;

/// The part of its bound that a full node keeps free, so that shares can change: one in so many.
const FREE_PART: u64 = 64;
/// The part of that which it asks back each second.
const ASKED_PART: u64 = 8;
/// The part of its bound up to which one key may grow where keys are evicted, as it would at the cost of others: one in
/// so many.
const KEY_PART: u64 = 4;

/// What the replicas of a node hold, and what they may. All clones are one.
#[derive(Clone, Debug, Default)]
pub struct Capacity(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    bytes_max: Option<u64>,
    bytes: AtomicU64,
    /// The number of the cluster's policy.
    policy: AtomicU8,
}

impl Capacity {
    /// Returns that of a node with this bound.
    pub fn new(bytes_max: Option<u64>) -> Self {
        Self(Arc::new(Shared { bytes_max, ..Shared::default() }))
    }

    /// Counts what a replica holds now in the place of what it held before.
    pub(super) fn replace(&self, before: u64, now: u64) {
        self.0.bytes.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Returns the bytes that the states of all replicas count.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Follows the cluster's policy.
    pub fn set_policy(&self, policy: Policy) {
        self.0.policy.store(policy as u8, Ordering::Relaxed);
    }

    /// Returns the cluster's policy.
    pub fn policy(&self) -> Policy {
        Policy::from_bytes(&[self.0.policy.load(Ordering::Relaxed)][..]).unwrap_or_default()
    }

    /// Returns how large one key may grow, if there is a bound: where nothing is evicted, a key costs the others
    /// nothing.
    pub fn key_bytes_max(&self) -> Option<u64> {
        self.0.bytes_max.filter(|_| self.policy() != Policy::NoEviction).map(|max| max / KEY_PART)
    }

    /// Returns the policy and the bound, once the node is half full: before that nothing is done for it.
    pub(super) fn in_force(&self) -> Option<(Policy, u64)> {
        let bytes_max = self.0.bytes_max.filter(|max| max / 2 < self.bytes())?;
        Some((self.policy(), bytes_max)).filter(|(policy, _)| *policy != Policy::NoEviction)
    }

    /// Whether the node has no room for so many bytes more, and can make none: the shard can evict `evictable_bytes`.
    pub(super) fn lacks(&self, growth: u64, evictable_bytes: u64) -> bool {
        let is_past = self.0.bytes_max.is_some_and(|max| max < self.bytes().saturating_add(growth));
        is_past && evictable_bytes < growth
    }

    /// Returns how many bytes a replica may have that has so many: fewer if the node is over its bound.
    pub(super) fn allowed(&self, bytes_max: u64, bytes: u64) -> u64 {
        let all = self.bytes();
        match bytes_max.checked_sub(all) {
            Some(free) => bytes + free,
            None => bytes - part_of(all - bytes_max, bytes, all),
        }
    }

    /// Returns by how much a replica of so many bytes may grow in the next second, or must shrink, once the node is
    /// half full: the `replicas` here share what is free, for nobody knows which will grow.
    ///
    /// It is a difference, for a replica that still lacks most entries has few bytes: the others must not shrink to that.
    pub fn growth(&self, bytes: u64, replicas: u64) -> Option<i64> {
        let (_, bytes_max) = self.in_force()?;
        let all = self.bytes();
        let (free, over) = (bytes_max.saturating_sub(all), all.saturating_sub(bytes_max));
        let lacking = (bytes_max / FREE_PART).saturating_sub(free);
        let back = part_of(over + lacking / ASKED_PART, bytes, all);
        (free / replicas.max(1)).checked_signed_diff(back)
    }
}

/// Returns the share in `sum` of one who has `bytes` of `all`, rounded up.
fn part_of(sum: u64, bytes: u64, all: u64) -> u64 {
    let part = (u128::from(sum) * u128::from(bytes)).div_ceil(u128::from(all.max(1)));
    u64::try_from(part).unwrap_or(u64::MAX).min(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts go by it, whose writes nobody knows before.
    #[test]
    fn a_full_node_lacks_what_its_policy_cannot_free() {
        let capacity = Capacity::new(Some(1_000));
        capacity.replace(0, 900);
        for (growth, evictable_bytes, lacks) in
            [(100, 0, false), (101, 0, true), (101, 100, true), (101, 101, false)]
        {
            assert_eq!(
                capacity.lacks(growth, evictable_bytes),
                lacks,
                "{growth} {evictable_bytes}"
            );
        }
    }
}
