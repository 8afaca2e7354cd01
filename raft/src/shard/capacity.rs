//! A node's memory limit, and its replicas' usage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use crate::codec::Decode;
use crate::command::eviction::Policy;

/// A full node keeps 1/N of its limit free, so that the shards' shares can change.
const FREE_PART: u64 = 64;
/// It reclaims 1/N of that reserve each second.
const ASKED_PART: u64 = 8;
/// With eviction on, one key may grow to 1/N of the limit, because it grows at the cost of other keys.
const KEY_PART: u64 = 4;

/// The memory usage and limit of a node's replicas. Clones share state.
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
    /// Creates the capacity of a node with this limit.
    pub fn new(bytes_max: Option<u64>) -> Self {
        Self(Arc::new(Shared { bytes_max, ..Shared::default() }))
    }

    /// Replaces a replica's previous usage with its current one.
    pub(super) fn replace(&self, before: u64, now: u64) {
        self.0.bytes.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Returns the total accounted bytes of all replicas.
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

    /// Returns the size limit for one key, if any: without eviction, a key cannot displace others.
    pub fn key_bytes_max(&self) -> Option<u64> {
        self.0.bytes_max.filter(|_| self.policy() != Policy::NoEviction).map(|max| max / KEY_PART)
    }

    /// Returns the policy and the limit once the node is half full; below that, neither is enforced.
    pub(super) fn in_force(&self) -> Option<(Policy, u64)> {
        let bytes_max = self.0.bytes_max.filter(|max| max / 2 < self.bytes())?;
        Some((self.policy(), bytes_max)).filter(|(policy, _)| *policy != Policy::NoEviction)
    }

    /// Whether `growth` more bytes would not fit, even after the shard evicts `evictable_bytes`.
    pub(super) fn lacks(&self, growth: u64, evictable_bytes: u64) -> bool {
        let is_past = self.0.bytes_max.is_some_and(|max| max < self.bytes().saturating_add(growth));
        is_past && evictable_bytes < growth
    }

    /// Returns the allowed size of a replica of `bytes`: smaller if the node is over its limit.
    pub(super) fn allowed(&self, bytes_max: u64, bytes: u64) -> u64 {
        let all = self.bytes();
        match bytes_max.checked_sub(all) {
            Some(free) => bytes + free,
            None => bytes - part_of(all - bytes_max, bytes, all),
        }
    }

    /// Returns how much a replica of `bytes` may grow in the next second, or must shrink, once the node is half full.
    /// The local `replicas` share the free memory, since any of them may grow.
    ///
    /// It is a delta because a replica that is still catching up is small, and the others must not shrink to its size.
    pub fn growth(&self, bytes: u64, replicas: u64) -> Option<i64> {
        let (_, bytes_max) = self.in_force()?;
        let all = self.bytes();
        let (free, over) = (bytes_max.saturating_sub(all), all.saturating_sub(bytes_max));
        let lacking = (bytes_max / FREE_PART).saturating_sub(free);
        let back = part_of(over + lacking / ASKED_PART, bytes, all);
        (free / replicas.max(1)).checked_signed_diff(back)
    }
}

/// Returns `sum * bytes / all`, rounded up, at most `bytes`.
fn part_of(sum: u64, bytes: u64, all: u64) -> u64 {
    let part = (u128::from(sum) * u128::from(bytes)).div_ceil(u128::from(all.max(1)));
    u64::try_from(part).unwrap_or(u64::MAX).min(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts rely on this, since their writes are not known in advance.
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
