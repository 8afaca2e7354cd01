//! Eviction: keeping a node's shards within its memory limit.
//!
//! ```text
//!   bytes of all replicas here, memory_max --> by how much each may grow --> its leader, here or elsewhere
//!                                                                               |
//!   uses, as hashes -------------------------------------------------------> next entry: keep within that
//! ```
//!
//! The leader records in each entry the shard's byte budget after that entry; the state machine picks the keys to
//! evict, identically on all replicas. A node that is at least half full tells the leaders of its replicas how much
//! they may grow. Its *cold* replicas, whose keys have been unused for longest, give memory back, and their writes
//! displace their own data. The others are *warm*: they may grow a little past the limit meanwhile. So room is made
//! where the cold keys are, and a node with less memory than the others is not overrun. Only the state's own bytes
//! count here; the size of the process moves the [limit](super::loan).

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{LeaderTerm, NodeId, ShardId};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::eviction::{EvictionPolicy, EvictionRequest};
use steadfast_state::entry::request::{BatchExecutionContext, WriteRequest};
use steadfast_state::keyspace::access_stats;
use tokio::time::Instant;

use super::capacity::ReplicaMemoryUsage;
use crate::replica::Shard;
use crate::replica::machine::SharedReplicaState;
use crate::replica::uses::KeyUses;

/// For how many reporting intervals a node's limit on a shard's growth is valid.
const BUDGET_VALID_INTERVALS: u32 = 3;
/// A budget that takes 1/N of a shard is not lowered for this long.
const DEEP_CUT_DIVISOR: u64 = 16;
const DEEP_CUT_TIME: Duration = Duration::from_millis(500);
/// An entry shrinks its shard by at most so many keys. With many more it would be applied to a copy of the state, which
/// takes more memory than it frees. So does any eviction beside a clone, where a process near its limit does not shrink.
const SHRINK_KEYS_MAX: u64 = 1_024;
/// While a new policy learns of the earlier reads, which takes at most 16 entries, each may grow its shard by 1/N.
const RECALL_GROWTH_DIVISOR: u64 = 1_024;
/// A replica's idle time is that which 1/N of its keys exceed.
const COLD_KEYS_DIVISOR: usize = 8;

/// What a leader evicts by: each node's limit on the shard's size.
#[derive(Debug)]
pub(crate) struct EvictionTracker {
    replica: Arc<SharedReplicaState>,
    reports: Mutex<EvictionReports>,
    /// Whether other replicas on this node have colder keys.
    is_warm: AtomicBool,
}

/// What nodes have reported to a leader since it last logged an eviction.
#[derive(Debug, Default)]
struct EvictionReports {
    /// The shard's byte budget from each node, and when it was set.
    budgets: BTreeMap<NodeId, (u64, Instant)>,
    /// The last budget from each node that shrank the shard by much, and when it was set.
    deep_cuts: BTreeMap<NodeId, (u64, Instant)>,
    /// The term in which `budgets` were set.
    term: LeaderTerm,
}

impl EvictionReports {
    /// Forgets the limits on the shard's size that nodes sent in earlier terms: the shard may have grown under another
    /// leader, and would evict all that growth.
    fn clear_budgets_if_new_term(&mut self, term: LeaderTerm) {
        if mem::replace(&mut self.term, term) != term {
            self.budgets.clear();
            self.deep_cuts.clear();
        }
    }

    /// A node that asks for a deep cut goes on asking until it has applied the evictions. Those reports must not cut again.
    fn set_budget(&mut self, node: NodeId, bytes: u64, growth: i64) {
        let now = Instant::now();
        let mut bytes_max = bytes.saturating_add_signed(growth);
        self.deep_cuts.retain(|_, (_, at)| now - *at < DEEP_CUT_TIME);
        if bytes_max < bytes - bytes / DEEP_CUT_DIVISOR {
            bytes_max = bytes_max.max(self.deep_cuts.entry(node).or_insert((bytes_max, now)).0);
        }
        self.budgets.insert(node, (bytes_max, now));
    }
}

impl EvictionTracker {
    pub(crate) fn new(replica: Arc<SharedReplicaState>) -> Self {
        Self { replica, reports: Mutex::default(), is_warm: false.into() }
    }

    pub(crate) fn replica(&self) -> &Arc<SharedReplicaState> {
        &self.replica
    }

    /// Returns the next entry's eviction data, with as many reads as fit in `reads_bytes`.
    pub(crate) fn next_entry_eviction(&self, term: LeaderTerm, reads_bytes: usize) -> Option<EvictionRequest> {
        let bytes = self.replica.state_bytes();
        let in_force = self.replica.capacity.eviction_limit_if_half_full();
        let content = self.replica.read_content();
        let has_quotas = content.state.namespaces().any_has_quota_eviction();
        let shrink_keys =
            if content.state.has_clones() && self.replica.headroom.is_nearly_used_up() { 0 } else { SHRINK_KEYS_MAX };
        let bytes_min = bytes.saturating_sub(shrink_keys * content.state.mean_key_bytes());
        drop(content);
        let mut reports = self.reports.lock();
        reports.clear_budgets_if_new_term(term);
        let now = Instant::now();
        reports.budgets.retain(|_, (_, at)| now - *at < BUDGET_VALID_INTERVALS * limits::MEMORY_POLL_INTERVAL);
        self.replica.has_remote_budget.store(!reports.budgets.is_empty(), Ordering::Relaxed);
        let asked = reports.budgets.values().map(|(bytes_max, _)| *bytes_max).min();
        let is_warm = self.is_warm.load(Ordering::Relaxed);
        let allowed = in_force.map(|(_, max)| self.replica.capacity.allowed_replica_bytes(max, bytes, is_warm));
        let (policy, mut bytes_max) = match allowed.into_iter().chain(asked).min() {
            Some(bytes_max) => (self.replica.capacity.policy(), bytes_max.max(bytes_min)),
            None => (EvictionPolicy::NoEviction, u64::MAX),
        };
        let mut pending = self.replica.uses.lock();
        if policy == EvictionPolicy::NoEviction && !has_quotas {
            pending.clear();
            return None;
        }
        if policy.needs_access_stats() {
            pending.recall();
        }
        let KeyUses { reads, namespace_reads } = pending.take(reads_bytes);
        // An eviction now could take a key whose read the next entry records.
        let learns_more_soon = pending.is_recalling() && reads.len() == limits::READS_PER_ENTRY_MAX;
        if learns_more_soon && !self.replica.headroom.is_nearly_used_up() {
            bytes_max = bytes_max.max(bytes + bytes / RECALL_GROWTH_DIVISOR);
        }
        if pending.fills_an_entry() {
            self.replica.capacity.signal_pressure();
        }
        let keys_max = limits::EVICTED_PER_ENTRY_MAX;
        Some(EvictionRequest { policy, bytes_max, keys_max, reads, namespace_reads })
    }

    /// Whether a node wants the shard to be smaller than it is.
    pub(crate) fn is_over_budget(&self) -> bool {
        let bytes = self.replica.state_bytes();
        self.reports.lock().budgets.values().any(|(bytes_max, _)| *bytes_max < bytes)
    }

    /// Returns a command that only tells the shard the cluster's release, if it follows the rules of an earlier one.
    /// Batches name their release, but a shard may get none.
    pub(crate) fn release_announcement(&self) -> Option<LogCommand> {
        let release = self.replica.capacity.release_unknown_to(&self.replica.read_content().state)?;
        let options = BatchExecutionContext { release, ..BatchExecutionContext::default() };
        (self.replica.group.shard != ShardId::META)
            .then(|| LogCommand::Write(WriteRequest::batch(Vec::new(), [], options)))
    }

    /// Whether eviction needs a log entry even without writes.
    fn needs_eviction_log_entry(&self) -> bool {
        let is_over_quota =
            self.replica.read_content().state.namespaces().evictable_over_quota_indexes().next().is_some();
        let has_reads = !self.replica.uses.lock().is_empty();
        is_over_quota || self.release_announcement().is_some() || has_reads || self.is_over_budget()
    }
}

impl Shard {
    /// Returns the replica's bytes, how many of them `policy` may evict, and how cold the evictable keys are.
    pub(crate) fn memory_usage(&self, policy: EvictionPolicy) -> ReplicaMemoryUsage {
        let now = self.time().current_log_time();
        let content = self.read_applied_state();
        let (state, recency) = (&content.state, self.inner.replica.lock_recency());
        let now = now.unwrap_or_default().max(state.now());
        let sample = state.sample_evictable(policy).into_iter();
        let mut idle: Vec<_> = sample.map(|it| recency.idle_ms(access_stats::key_hash(it.key()), now)).collect();
        idle.sort_unstable_by(|a, b| b.cmp(a));
        ReplicaMemoryUsage {
            bytes: state.bytes(),
            evictable_bytes: state.evictable_bytes(policy).min(state.bytes()),
            idle_ms: idle.get(idle.len() / COLD_KEYS_DIVISOR).copied(),
        }
    }

    pub(crate) fn set_has_recently_used_keys(&self, is_warm: bool) {
        self.inner.eviction.is_warm.store(is_warm, Ordering::Relaxed);
    }

    /// Records a node's limit on how much the shard may grow from now, or how much it must shrink.
    pub(crate) fn record_node_memory_budget(&self, node: NodeId, growth: i64) {
        let evicting = &self.inner.eviction;
        let bytes = self.state_bytes();
        let term = self.leadership().term;
        let mut reports = evicting.reports.lock();
        reports.clear_budgets_if_new_term(term);
        reports.set_budget(node, bytes, growth);
        evicting.replica.has_remote_budget.store(true, Ordering::Relaxed);
    }

    /// Takes some of the uses that this replica knows of, to pass them to the leader.
    pub(crate) fn take_uses(&self) -> KeyUses {
        let mut pending = self.inner.replica.uses.lock();
        pending.recall();
        pending.take(usize::MAX)
    }

    /// Takes the uses that a follower has passed on.
    pub(crate) fn add_uses(&self, mut uses: KeyUses) {
        let replica = &self.inner.replica;
        if !replica.is_tracking_reads() {
            let key_count = replica.read_content().state.key_count();
            replica.uses.lock().recent.add(mem::take(&mut uses.reads).into_iter(), key_count);
        }
        replica.uses.lock().add(uses);
    }

    pub(crate) fn has_uses_for_an_entry(&self) -> bool {
        self.inner.replica.uses.lock().fills_an_entry()
    }

    /// Ensures that recorded reads and the shard's memory budget reach the log even without writes.
    pub(crate) fn trigger_eviction_entry(&self) {
        if self.is_leader() && self.inner.eviction.needs_eviction_log_entry() {
            self.inner.proposer.request_entry_even_if_empty();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_excess_that_is_reported_twice_is_evicted_once() {
        let (mut reports, node) = (EvictionReports::default(), NodeId(2));
        reports.set_budget(node, 3_200, -1_300);
        reports.set_budget(node, 1_900, -1_300);
        assert_eq!(reports.budgets[&node].0, 1_900);
        tokio::time::advance(DEEP_CUT_TIME).await;
        reports.set_budget(node, 1_900, -900);
        assert_eq!(reports.budgets[&node].0, 1_000);
    }
}
