//! A node's memory limit, and how its replicas share it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use steadfast_codec::{Decode, limits};
use steadfast_state::entry::eviction::Policy;
use steadfast_state::machine::State;
use tokio::sync::Notify;

/// A full node keeps 1/N of its limit free, so that the shards' shares can change.
const FREE_PART: u64 = 64;
/// It reclaims 1/N of that reserve with each budget.
const ASKED_PART: u64 = 8;
/// Warm replicas may exceed the limit by 1/N of it, and an entry, until cold ones have made room.
const LOAN_PART: u64 = 16;
/// A replica is as cold as the coldest if its keys have been unused for 1/N as long. Idle times are rough estimates, and
/// under an even load all shards should evict.
const NEAR_PART: u64 = 2;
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
    /// What the cold replicas could evict, as of the last budgets.
    cold_bytes: AtomicU64,
    /// Whether it was over the limit then, and a replica lagged.
    is_lagging: AtomicBool,
    pressure: Notify,
}

impl Capacity {
    /// Creates the capacity of a node with this limit.
    pub fn new(bytes_max: Option<u64>) -> Self {
        Self(Arc::new(Shared { bytes_max, ..Shared::default() }))
    }

    /// Replaces a replica's previous usage with its current one.
    pub(crate) fn replace(&self, before: u64, now: u64) {
        self.0.bytes.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Returns the total accounted bytes of all replicas.
    pub fn bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Follows the cluster's policy.
    pub fn set_policy(&self, policy: Policy) {
        if self.0.policy.swap(policy as u8, Ordering::Relaxed) != policy as u8 {
            self.0.cold_bytes.store(0, Ordering::Relaxed);
        }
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
    pub(crate) fn in_force(&self) -> Option<(Policy, u64)> {
        let bytes_max = self.0.bytes_max.filter(|max| max / 2 < self.bytes())?;
        Some((self.policy(), bytes_max)).filter(|(policy, _)| *policy != Policy::NoEviction)
    }

    /// Whether `growth` more bytes would not fit, even after the shard evicts `evictable_bytes`.
    pub(crate) fn lacks(&self, growth: u64, evictable_bytes: u64) -> bool {
        let is_past = self.0.bytes_max.is_some_and(|max| max < self.bytes().saturating_add(growth));
        is_past && evictable_bytes < growth
    }

    /// Returns by how much a replica with this state may grow on a full node, because it or a colder one evicts as much.
    pub fn evictable_bytes(&self, state: &State) -> u64 {
        let over = self.bytes().saturating_sub(self.0.bytes_max.unwrap_or(u64::MAX));
        let cold = self.0.cold_bytes.load(Ordering::Relaxed).saturating_sub(over);
        state.evictable_bytes(self.policy()).max(cold)
    }

    /// Returns the allowed size of a replica of `bytes`: smaller if the node is over its limit.
    pub(crate) fn allowed(&self, bytes_max: u64, bytes: u64, is_warm: bool) -> u64 {
        let bytes_max = if is_warm { with_loan(bytes_max) } else { bytes_max };
        let all = self.bytes();
        match bytes_max.checked_sub(all) {
            Some(free) => bytes + free,
            None if self.is_lagging() => bytes,
            None => bytes - part_of(all - bytes_max, bytes, all),
        }
    }

    /// Judges whether an excess is real. While replicas catch up, one may have grown by writes for which another has yet
    /// to apply the evictions: to evict that excess again would empty the cache.
    pub fn check_lag(&self, are_in_step: impl FnOnce() -> bool) {
        let is_over = self.in_force().is_some_and(|(_, bytes_max)| bytes_max < self.bytes());
        self.0.is_lagging.store(is_over && !are_in_step(), Ordering::Relaxed);
    }

    /// Whether the node is over its limit, but may only seem so.
    pub fn is_lagging(&self) -> bool {
        self.0.is_lagging.load(Ordering::Relaxed)
    }

    /// Notes an applied entry, which may call for new budgets.
    pub(crate) fn note_entry(&self, has_grown: bool, has_evicted: bool) {
        let is_short = |(_, max)| has_evicted || has_grown && max < self.bytes();
        if self.in_force().is_some_and(is_short) {
            self.0.pressure.notify_one();
        }
    }

    /// Waits until an entry has evicted keys or exceeded the limit.
    pub async fn pressure(&self) {
        self.0.pressure.notified().await;
    }

    /// Divides the free memory, or the lack of it, among the replicas of data shards. `None`: the node is not half full.
    pub fn budgets(&self, replicas: impl FnOnce(Policy) -> Vec<Holding>) -> Option<Vec<Budget>> {
        let Some((policy, bytes_max)) = self.in_force() else {
            self.0.cold_bytes.store(0, Ordering::Relaxed);
            return None;
        };
        let (replicas, all) = (replicas(policy), self.bytes());
        let (free, over) = (bytes_max.saturating_sub(all), all.saturating_sub(bytes_max));
        // Not nothing, since a shard may be out of touch for long.
        let over = if self.is_lagging() { over.min(bytes_max / FREE_PART) } else { over };
        let needed = over + (bytes_max / FREE_PART).saturating_sub(free) / ASKED_PART;
        let (cold_idle_ms, cold_bytes) = coldest(&replicas, needed);
        self.0.cold_bytes.store(cold_bytes, Ordering::Relaxed);
        let budget = |it: &Holding| {
            let is_warm = it.idle_ms.is_none_or(|idle_ms| idle_ms < cold_idle_ms) && 0 < cold_bytes;
            let (more, less) = if is_warm {
                (self.allowed(bytes_max, it.bytes, true), it.bytes)
            } else {
                (free / replicas.len() as u64, part_of(needed, it.evictable_bytes, cold_bytes))
            };
            Budget { growth: more.checked_signed_diff(less).unwrap_or(i64::MAX), is_warm }
        };
        Some(replicas.iter().map(budget).collect())
    }
}

/// What a replica holds.
#[derive(Clone, Copy, Debug)]
pub struct Holding {
    /// Its accounted bytes.
    pub bytes: u64,
    /// Those that the policy may evict.
    pub evictable_bytes: u64,
    /// How long its colder keys have been unused. `None`: it has none to evict.
    pub idle_ms: Option<u64>,
}

/// What a replica may hold until the next budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Budget {
    /// By how much it may grow, or must shrink. It is a delta because a replica that is still catching up is small, and
    /// the others must not shrink to its size.
    pub growth: i64,
    /// Whether other replicas have colder keys. It may then grow past the limit while those make room.
    pub is_warm: bool,
}

/// Returns the idle time from which a replica counts as cold, and the evictable bytes of those that do. They are the
/// coldest, all that come near it, and as many more as it takes to free `needed` bytes.
fn coldest(replicas: &[Holding], needed: u64) -> (u64, u64) {
    let mut replicas: Vec<_> =
        replicas.iter().filter_map(|it| Some((it.idle_ms?, it.evictable_bytes))).collect();
    replicas.sort_unstable_by(|a, b| b.cmp(a));
    let mut cold_idle_ms = replicas.first().map_or(0, |(idle_ms, _)| idle_ms / NEAR_PART);
    let mut cold_bytes = 0;
    for (idle_ms, bytes) in replicas {
        if cold_idle_ms <= idle_ms || cold_bytes < needed {
            (cold_idle_ms, cold_bytes) = (cold_idle_ms.min(idle_ms), cold_bytes + bytes);
        }
    }
    (cold_idle_ms, cold_bytes)
}

/// Returns what the node may hold while cold replicas make room for warm ones.
fn with_loan(bytes_max: u64) -> u64 {
    bytes_max.saturating_add(bytes_max / LOAN_PART + limits::ENTRY_BYTES_MAX as u64)
}

/// Returns `sum * bytes / all`, rounded up, at most `bytes`.
fn part_of(sum: u64, bytes: u64, all: u64) -> u64 {
    let part = (u128::from(sum) * u128::from(bytes)).div_ceil(u128::from(all.max(1)));
    u64::try_from(part).unwrap_or(u64::MAX).min(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_coldest_replicas_make_room() {
        const MIB: u64 = 1 << 20;
        let capacity = Capacity::new(Some(64 * MIB));
        capacity.set_policy(Policy::AllKeysLru);
        capacity.replace(0, 66 * MIB);
        let shrinking = |replicas: [(u64, Option<u64>); 3]| {
            let holding =
                |(mib, idle_ms)| Holding { bytes: mib * MIB, evictable_bytes: mib * MIB, idle_ms };
            let budgets = capacity.budgets(|_| replicas.map(holding).into()).expect("it is full");
            let freed: i64 = budgets.iter().map(|it| it.growth.min(0)).sum();
            assert!((2 * MIB..3 * MIB).contains(&freed.unsigned_abs()), "{budgets:?}");
            assert!(budgets.iter().all(|it| it.is_warm == (0 < it.growth)), "{budgets:?}");
            budgets.iter().map(|it| it.growth < 0).collect::<Vec<_>>()
        };
        assert_eq!(shrinking([(60, Some(9_000)), (6, Some(80)), (0, None)]), [true, false, false]);
        assert_eq!(
            shrinking([(60, Some(80)), (5, Some(9_000)), (1, Some(9))]),
            [false, true, false]
        );
        assert_eq!(shrinking([(22, Some(900)), (22, Some(700)), (22, Some(800))]), [true; 3]);
        // The coldest has too little.
        assert_eq!(
            shrinking([(1, Some(9_000)), (33, Some(900)), (32, Some(9))]),
            [true, true, false]
        );
    }

    #[test]
    fn a_node_whose_replicas_lag_asks_for_little() {
        let capacity = Capacity::new(Some(64 << 20));
        capacity.set_policy(Policy::AllKeysLru);
        capacity.replace(0, 120 << 20);
        let holding = |idle_ms| Holding { bytes: 60 << 20, evictable_bytes: 60 << 20, idle_ms };
        for (are_in_step, freed_mib) in [(true, 56..=90), (false, 1..=1)] {
            capacity.check_lag(|| are_in_step);
            let budgets = capacity.budgets(|_| vec![holding(Some(9_000)), holding(Some(9))]);
            let growth: i64 = budgets.expect("it is full").iter().map(|it| it.growth).sum();
            assert!(freed_mib.contains(&(-growth >> 20)), "{growth}");
        }
        assert_eq!(capacity.allowed(64 << 20, 60 << 20, false), 60 << 20);
    }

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
