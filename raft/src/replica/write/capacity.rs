//! A node's memory limit, and how its replicas share it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use parking_lot::Mutex;
use steadfast_codec::limits::FREE_MEMORY_DIVISOR;
use steadfast_codec::types::ReleaseVersion;
use steadfast_codec::{Decode, limits};
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::machine::ShardStateMachine;
use tokio::sync::Notify;

use super::budget::WorkBudgets;
use super::growth::GrowthInFlight;
use super::headroom::MemoryHeadroom;
use super::loan::CacheLoan;

/// Each time a full node divides its memory among its replicas, it reclaims 1/N of what it lacks of the memory that it
/// aims to keep free.
const RECLAIM_DIVISOR: u64 = 8;
/// Replicas with recently used keys may exceed the node's memory limit by 1/N of it, plus one entry, until replicas
/// with long unused keys have evicted.
const OVERDRAFT_DIVISOR: u64 = 16;
/// A replica evicts too if its keys have been unused for 1/N as long as those of the node's idlest replica. Idle times
/// are rough estimates, and under an even load all shards should evict.
const NEAR_COLDEST_DIVISOR: u64 = 2;
/// With eviction on, one key may grow to 1/N of the node's memory limit, because it grows at the cost of other keys.
const KEY_SIZE_DIVISOR: u64 = 4;
/// The fraction, as a divisor, by which a node may exceed its memory limit while remote leaders evict.
const OVERSHOOT_DIVISOR: u64 = 8;
/// The excess over a node's memory limit that is always allowed: twice the largest log entry.
const OVERSHOOT_BYTES: u64 = 2 * limits::ENTRY_BYTES_MAX as u64;

/// The memory usage and limit of a node's replicas. Clones share state.
#[derive(Clone, Debug, Default)]
pub struct NodeMemoryCapacity(Arc<NodeMemoryCapacityInner>);

#[derive(Debug, Default)]
struct NodeMemoryCapacityInner {
    /// The node's `memory_max`.
    bytes_max: Option<u64>,
    loan: CacheLoan,
    bytes: AtomicU64,
    /// What the replicas held when they last got budgets.
    budgeted_bytes: AtomicU64,
    /// Whether the node is making room in its process, for which writes must leave it time.
    is_making_room: AtomicBool,
    /// Whether the shards must keep their sizes until the replicas here have caught up, and the node can judge its loan.
    is_growth_suspended: AtomicBool,
    /// The cluster's eviction policy, as its number.
    policy: AtomicU8,
    cluster_release: Mutex<ReleaseVersion>,
    /// What the cold replicas could evict, as of the last budgets.
    cold_bytes: AtomicU64,
    /// Whether the node was over its limit while a replica lagged, as of the last budgets.
    is_lagging: AtomicBool,
    pressure: Notify,
    in_flight: GrowthInFlight,
    headroom: MemoryHeadroom,
    budgets: WorkBudgets,
}

impl NodeMemoryCapacity {
    /// A node that evicts may hold `lendable_bytes` more than `bytes_max`.
    pub(crate) fn new(bytes_max: Option<u64>, lendable_bytes: u64, headroom: MemoryHeadroom) -> Self {
        let loan = CacheLoan::new(bytes_max.unwrap_or(u64::MAX), lendable_bytes);
        let budgets = WorkBudgets::new(headroom);
        Self(Arc::new(NodeMemoryCapacityInner { bytes_max, loan, headroom, budgets, ..Default::default() }))
    }

    pub(crate) fn work_budgets(&self) -> &WorkBudgets {
        &self.0.budgets
    }

    /// Returns how much data the node may hold now.
    pub fn bytes_max(&self) -> Option<u64> {
        self.0.bytes_max.map(|max| if self.evicts() { self.0.loan.bytes_max() } else { max })
    }

    /// Returns the most that [`Self::bytes_max`] can be under the present policy. It does not change with the load.
    fn ceiling_bytes(&self) -> Option<u64> {
        self.0.bytes_max.map(|max| if self.evicts() { self.0.loan.ceiling_bytes() } else { max })
    }

    pub fn evicts(&self) -> bool {
        self.policy() != EvictionPolicy::NoEviction
    }

    pub(crate) fn headroom(&self) -> MemoryHeadroom {
        self.0.headroom
    }

    pub(crate) fn has_loan(&self) -> bool {
        self.0.bytes_max < self.bytes_max()
    }

    /// Has a cache give back `bytes`, as far as it has borrowed them.
    pub(crate) fn take_back(&self, bytes: u64) {
        self.0.loan.take_back(self.used_bytes(), bytes);
    }

    /// Has a cache give up a little of its own memory.
    pub(crate) fn lower_limit_by_a_step(&self) {
        self.0.loan.force_back(self.used_bytes(), self.used_bytes() / FREE_MEMORY_DIVISOR);
    }

    /// Lets a cache that has given up some of its own memory grow by `bytes` of it again.
    pub(crate) fn return_own_memory(&self, bytes: u64) {
        self.0.loan.return_own(self.used_bytes().saturating_add(bytes));
    }

    pub(crate) fn raise_limit_by(&self, bytes: u64) {
        self.0.loan.raise_by(bytes);
    }

    /// Whether the node has keys to evict before it is within its limit.
    pub(crate) fn is_over_limit(&self) -> bool {
        self.eviction_limit_if_half_full().is_some_and(|(_, bytes_max)| bytes_max < self.used_bytes())
    }

    pub(crate) fn set_making_room(&self, is_making_room: bool) {
        self.0.is_making_room.store(is_making_room, Ordering::Relaxed);
    }

    pub(crate) fn is_making_room(&self) -> bool {
        self.0.is_making_room.load(Ordering::Relaxed)
    }

    pub(crate) fn set_growth_suspended(&self, is_suspended: bool) {
        self.0.is_growth_suspended.store(is_suspended, Ordering::Relaxed);
    }

    pub(crate) fn is_growth_suspended(&self) -> bool {
        self.0.is_growth_suspended.load(Ordering::Relaxed)
    }

    /// Returns how much of a write's growth must fit. A full node takes `EXPIRE`, by which its operator makes room.
    pub(crate) fn counted_growth(&self, bytes: u64, deadline_bytes: u64) -> u64 {
        if self.is_within_overshoot() { bytes.saturating_sub(deadline_bytes) } else { bytes }
    }

    pub(crate) fn is_within_overshoot(&self) -> bool {
        self.used_bytes() <= self.ceiling_bytes().unwrap_or(u64::MAX).saturating_add(self.overshoot_bytes_max())
    }

    pub(crate) fn update_usage(&self, before: u64, now: u64) {
        self.0.bytes.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        self.0.bytes.load(Ordering::Relaxed)
    }

    pub fn in_flight(&self) -> &GrowthInFlight {
        &self.0.in_flight
    }

    /// Returns by how much the node's data may exceed its limit until the shards' leaders have evicted.
    pub(crate) fn overshoot_bytes_max(&self) -> u64 {
        self.0.bytes_max.map_or(u64::MAX, |max| max / OVERSHOOT_DIVISOR + OVERSHOOT_BYTES)
    }

    /// Returns by how much writes may grow the data while they are tried on a copy.
    pub(crate) fn trial_growth_max(&self) -> u64 {
        self.data_growth_max().min(self.process_growth_max())
    }

    /// Returns how much a write may add, as far as the size of the process goes.
    pub(crate) fn process_growth_max(&self) -> u64 {
        self.0.headroom.growth_max(self.0.in_flight.bytes())
    }

    /// Returns how much a write may add, as far as the limit on data goes. It is more than the node would
    /// admit, since a request may delete later what it has added.
    pub(crate) fn data_growth_max(&self) -> u64 {
        let free = self.bytes_max().unwrap_or(u64::MAX).saturating_sub(self.used_bytes());
        free.max(self.max_stored_bytes_per_key().unwrap_or(0)).saturating_add(self.overshoot_bytes_max())
    }

    /// Returns how much writes in flight may have reserved before the next large one waits. The leaders on other nodes
    /// admit as much at the same time.
    pub(crate) fn in_flight_bytes_max(&self) -> u64 {
        self.overshoot_bytes_max() / 2
    }

    pub(crate) fn set_cluster_release(&self, release: ReleaseVersion) {
        *self.0.cluster_release.lock() = release;
    }

    pub(crate) fn set_following(&self, is_following: bool) {
        self.0.loan.set_following(is_following);
    }

    /// Whether the cluster follows another store, which decides what is evicted.
    pub(crate) fn is_following(&self) -> bool {
        self.0.loan.is_following()
    }

    /// Returns the cluster's release if `state` still follows the rules of an earlier one, and can take an entry.
    pub(crate) fn release_unknown_to(&self, state: &ShardStateMachine) -> Option<ReleaseVersion> {
        let release = state.keyspace().release();
        // Nearly every entry ends here, without the lock.
        let may_lag = release < ReleaseVersion::LATEST && state.seal().is_none();
        may_lag.then(|| *self.0.cluster_release.lock()).filter(|of_cluster| release < *of_cluster)
    }

    pub(crate) fn set_policy(&self, policy: EvictionPolicy) {
        if self.0.policy.swap(policy as u8, Ordering::Relaxed) != policy as u8 {
            self.0.cold_bytes.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn policy(&self) -> EvictionPolicy {
        EvictionPolicy::from_bytes(&[self.0.policy.load(Ordering::Relaxed)][..]).unwrap_or_default()
    }

    /// Returns the size limit for one key, if any: without eviction, a key cannot displace others.
    pub(crate) fn max_stored_bytes_per_key(&self) -> Option<u64> {
        self.0.bytes_max.filter(|_| self.evicts()).map(|max| max / KEY_SIZE_DIVISOR)
    }

    pub(crate) fn is_half_full(&self) -> bool {
        self.0.bytes_max.is_some_and(|max| max / 2 < self.used_bytes())
    }

    /// Returns the eviction policy and memory limit once the node is half full; below that, neither is enforced.
    pub(crate) fn eviction_limit_if_half_full(&self) -> Option<(EvictionPolicy, u64)> {
        let policy = self.policy();
        (policy != EvictionPolicy::NoEviction && self.is_half_full()).then(|| (policy, self.0.loan.bytes_max()))
    }

    /// Whether `growth` more bytes would not fit, even after the shard evicts `evictable_bytes`.
    pub(crate) fn would_exceed_despite_eviction(&self, growth: u64, evictable_bytes: u64) -> bool {
        let is_past = self.bytes_max().is_some_and(|max| max < self.used_bytes().saturating_add(growth));
        is_past && evictable_bytes < growth
    }

    /// Returns by how much a replica with this state may grow on a full node, because it or one with idler keys evicts
    /// as much.
    pub(crate) fn evictable_bytes(&self, state: &ShardStateMachine) -> u64 {
        let over = self.used_bytes().saturating_sub(self.bytes_max().unwrap_or(u64::MAX));
        let cold = self.0.cold_bytes.load(Ordering::Relaxed).saturating_sub(over);
        state.evictable_bytes(self.policy()).max(if state.restore_cordon().is_following() { 0 } else { cold })
    }

    /// Returns the allowed size of a replica of `bytes`: smaller if the node is over its limit.
    pub(crate) fn allowed_replica_bytes(&self, bytes_max: u64, bytes: u64, is_warm: bool) -> u64 {
        let bytes_max = if is_warm { limit_with_overdraft(bytes_max) } else { bytes_max };
        let all = self.used_bytes();
        match bytes_max.checked_sub(all) {
            Some(free) => bytes + free,
            None if self.is_over_limit_and_replicas_lag() => bytes,
            None => bytes - proportional_share(all - bytes_max, bytes, all),
        }
    }

    /// Judges whether the node's excess over its memory limit is real. While replicas catch up, one may have grown by
    /// writes for which another has yet to apply the evictions: to evict that excess again would empty the cache.
    pub(crate) fn update_lag_flag(&self, are_in_step: impl FnOnce() -> bool) {
        self.0.is_lagging.store(self.is_over_limit() && !are_in_step(), Ordering::Relaxed);
    }

    /// Whether the node is over its memory limit, but may only seem so because a replica lags.
    pub(crate) fn is_over_limit_and_replicas_lag(&self) -> bool {
        self.0.is_lagging.load(Ordering::Relaxed)
    }

    /// Notes an applied entry, which may call for new memory budgets for the node's replicas.
    pub(crate) fn signal_pressure_after_apply(&self, has_grown: bool, has_evicted: bool) {
        // Each shard was offered the same free memory.
        let outdated_from =
            |max: u64| max.min(self.0.budgeted_bytes.load(Ordering::Relaxed) + max / FREE_MEMORY_DIVISOR);
        let is_short = |(_, max)| has_evicted || has_grown && outdated_from(max) < self.used_bytes();
        if self.eviction_limit_if_half_full().is_some_and(is_short) {
            self.signal_pressure();
        }
    }

    pub(crate) fn signal_pressure(&self) {
        self.0.pressure.notify_one();
    }

    /// Waits until the replicas need new budgets, or have many uses of keys to pass on.
    pub(crate) async fn wait_for_pressure(&self) {
        self.0.pressure.notified().await;
    }

    /// Divides the free memory, or the lack of it, among the replicas of data shards. `None`: the node is not half
    /// full.
    pub(crate) fn divide_budgets(
        &self,
        replicas: impl FnOnce(EvictionPolicy) -> Vec<ReplicaMemoryUsage>,
    ) -> Option<Vec<ReplicaGrowthBudget>> {
        let Some((policy, _)) = self.eviction_limit_if_half_full() else {
            self.0.cold_bytes.store(0, Ordering::Relaxed);
            return None;
        };
        let (replicas, all) = (replicas(policy), self.used_bytes());
        self.0.loan.set_evictable_bytes(replicas.iter().map(|it| it.evictable_bytes).sum());
        self.0.budgeted_bytes.store(all, Ordering::Relaxed);
        let bytes_max = self.0.loan.bytes_max();
        let free = bytes_max.saturating_sub(all);
        // Any one shard may take all the room. Only the last of it is divided.
        let kept_free = free.min(bytes_max / FREE_MEMORY_DIVISOR);
        let offered = free - kept_free + kept_free / replicas.len().max(1) as u64;
        let over = all.saturating_sub(bytes_max);
        // Not nothing, since a shard may be out of touch for long.
        let over = if self.is_over_limit_and_replicas_lag() { over.min(bytes_max / FREE_MEMORY_DIVISOR) } else { over };
        let needed = over + (bytes_max / FREE_MEMORY_DIVISOR).saturating_sub(free) / RECLAIM_DIVISOR;
        let (cold_idle_ms, cold_bytes) = cold_idle_cutoff_and_bytes(&replicas, needed);
        self.0.cold_bytes.store(cold_bytes, Ordering::Relaxed);
        let budget = |it: &ReplicaMemoryUsage| {
            let is_warm = it.idle_ms.is_none_or(|idle_ms| idle_ms < cold_idle_ms) && 0 < cold_bytes;
            let (more, less) = if is_warm {
                (self.allowed_replica_bytes(bytes_max, it.bytes, true), it.bytes)
            } else {
                // None must shrink while as much is free as is needed, or a split would evict keys.
                let less = proportional_share(needed, it.evictable_bytes, cold_bytes);
                (offered.max(if needed <= free { less } else { 0 }), less)
            };
            ReplicaGrowthBudget { growth: more.checked_signed_diff(less).unwrap_or(i64::MAX), is_warm }
        };
        Some(replicas.iter().map(budget).collect())
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplicaMemoryUsage {
    /// The replica's accounted bytes.
    pub bytes: u64,
    /// The bytes that the eviction policy may evict.
    pub evictable_bytes: u64,
    /// How long the replica's colder keys have been unused. `None`: it has no key to evict.
    pub idle_ms: Option<u64>,
}

/// How much memory a replica may use until the node next divides its memory among its replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplicaGrowthBudget {
    /// By how many bytes the replica may grow, or must shrink. This is a delta because a replica that is still catching
    /// up is small, and the others must not shrink to its size.
    pub growth: i64,
    /// Whether other replicas have colder keys. This replica may then grow past the node's limit while those evict.
    pub is_warm: bool,
}

/// Returns how long a replica's keys must be unused for it to count as cold, and the evictable bytes of the cold
/// replicas. They are the coldest, all that come near it, and as many more as it takes to free `needed` bytes.
fn cold_idle_cutoff_and_bytes(replicas: &[ReplicaMemoryUsage], needed: u64) -> (u64, u64) {
    let mut replicas: Vec<_> = replicas.iter().filter_map(|it| Some((it.idle_ms?, it.evictable_bytes))).collect();
    replicas.sort_unstable_by(|a, b| b.cmp(a));
    let mut cold_idle_ms = replicas.first().map_or(0, |(idle_ms, _)| idle_ms / NEAR_COLDEST_DIVISOR);
    let mut cold_bytes = 0;
    for (idle_ms, bytes) in replicas {
        if cold_idle_ms <= idle_ms || cold_bytes < needed {
            (cold_idle_ms, cold_bytes) = (cold_idle_ms.min(idle_ms), cold_bytes + bytes);
        }
    }
    (cold_idle_ms, cold_bytes)
}

/// Returns the bytes that the node may hold while replicas with idle keys evict to make room for busier ones.
fn limit_with_overdraft(bytes_max: u64) -> u64 {
    bytes_max.saturating_add(bytes_max / OVERDRAFT_DIVISOR + limits::ENTRY_BYTES_MAX as u64)
}

/// Returns `sum * bytes / all`, rounded up, at most `bytes`.
fn proportional_share(sum: u64, bytes: u64, all: u64) -> u64 {
    let part = (u128::from(sum) * u128::from(bytes)).div_ceil(u128::from(all.max(1)));
    u64::try_from(part).unwrap_or(u64::MAX).min(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coldest_replicas_evict_first() {
        const MIB: u64 = 1 << 20;
        let capacity = NodeMemoryCapacity::new(Some(64 * MIB), 0, MemoryHeadroom(None));
        capacity.set_policy(EvictionPolicy::AllKeysLru);
        capacity.update_usage(0, 66 * MIB);
        let shrinking = |replicas: [(u64, Option<u64>); 3]| {
            let holding = |(mib, idle_ms)| ReplicaMemoryUsage { bytes: mib * MIB, evictable_bytes: mib * MIB, idle_ms };
            let budgets = capacity.divide_budgets(|_| replicas.map(holding).into()).expect("it is full");
            let freed: i64 = budgets.iter().map(|it| it.growth.min(0)).sum();
            assert!((2 * MIB..3 * MIB).contains(&freed.unsigned_abs()), "{budgets:?}");
            assert!(budgets.iter().all(|it| it.is_warm == (0 < it.growth)), "{budgets:?}");
            budgets.iter().map(|it| it.growth < 0).collect::<Vec<_>>()
        };
        assert_eq!(shrinking([(60, Some(9_000)), (6, Some(80)), (0, None)]), [true, false, false]);
        assert_eq!(shrinking([(60, Some(80)), (5, Some(9_000)), (1, Some(9))]), [false, true, false]);
        assert_eq!(shrinking([(22, Some(900)), (22, Some(700)), (22, Some(800))]), [true; 3]);
        // The coldest has too little.
        assert_eq!(shrinking([(1, Some(9_000)), (33, Some(900)), (32, Some(9))]), [true, true, false]);
    }

    #[test]
    fn any_shard_may_take_the_room_that_its_node_has() {
        let capacity = NodeMemoryCapacity::new(Some(64 << 20), 0, MemoryHeadroom(None));
        capacity.set_policy(EvictionPolicy::AllKeysLru);
        capacity.update_usage(0, 36 << 20);
        let holding = ReplicaMemoryUsage { bytes: 6 << 20, evictable_bytes: 6 << 20, idle_ms: Some(900) };
        let budgets = capacity.divide_budgets(|_| vec![holding; 6]).expect("it is half full");
        assert!(budgets.iter().all(|it| it.growth >> 20 == 27), "{budgets:?}");
    }

    #[test]
    fn halves_of_a_replica_that_need_not_shrink_need_not_either() {
        let capacity = NodeMemoryCapacity::new(Some(64 << 20), 0, MemoryHeadroom(None));
        capacity.set_policy(EvictionPolicy::AllKeysLru);
        let bytes = (64 << 20) - (64 << 20) / FREE_MEMORY_DIVISOR / RECLAIM_DIVISOR;
        capacity.update_usage(0, bytes);
        let part = |(bytes, idle_ms)| ReplicaMemoryUsage { bytes, evictable_bytes: bytes, idle_ms: Some(idle_ms) };
        for parts in [vec![(bytes, 900)], vec![(bytes / 2, 900), (bytes / 2, 9)], vec![(bytes - 999, 9), (999, 9)]] {
            let budgets = capacity.divide_budgets(|_| parts.into_iter().map(part).collect()).expect("it is full");
            assert!(budgets.iter().all(|it| 0 <= it.growth), "{budgets:?}");
        }
    }

    #[test]
    fn node_with_lagging_replicas_requests_little_eviction() {
        let capacity = NodeMemoryCapacity::new(Some(64 << 20), 0, MemoryHeadroom(None));
        capacity.set_policy(EvictionPolicy::AllKeysLru);
        capacity.update_usage(0, 120 << 20);
        let holding = |idle_ms| ReplicaMemoryUsage { bytes: 60 << 20, evictable_bytes: 60 << 20, idle_ms };
        for (are_in_step, freed_mib) in [(true, 56..=90), (false, 1..=1)] {
            capacity.update_lag_flag(|| are_in_step);
            let budgets = capacity.divide_budgets(|_| vec![holding(Some(9_000)), holding(Some(9))]);
            let growth: i64 = budgets.expect("it is full").iter().map(|it| it.growth).sum();
            assert!(freed_mib.contains(&(-growth >> 20)), "{growth}");
        }
        assert_eq!(capacity.allowed_replica_bytes(64 << 20, 60 << 20, false), 60 << 20);
    }

    /// Scripts rely on this, since their writes are not known in advance.
    #[test]
    fn full_node_refuses_growth_that_its_policy_cannot_free() {
        let capacity = NodeMemoryCapacity::new(Some(1_000), 0, MemoryHeadroom(None));
        capacity.update_usage(0, 900);
        for (growth, evictable_bytes, lacks) in [(100, 0, false), (101, 0, true), (101, 100, true), (101, 101, false)] {
            assert_eq!(
                capacity.would_exceed_despite_eviction(growth, evictable_bytes),
                lacks,
                "{growth} {evictable_bytes}"
            );
        }
    }
}
