//! The memory limit. The cluster chooses the eviction policy, each node says how much must go, and
//! each shard's leader evicts. See [`crate::replica::write::eviction`].

use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::keyspace::lookups::{HitCounts, KeyLookups};
use steadfast_state::machine::meta::ClusterMap;

use super::LocalReplicas;
use crate::replica::Shard;
use crate::replica::uses::KeyUses;
use crate::replica::write::capacity::{ReplicaGrowthBudget, ReplicaMemoryUsage};

/// Tells a shard's leader the bytes of the replica at this node, and by how many it may grow, or must shrink.
pub const MEMORY_BUDGET: PeerCall<(u64, i64), ()> = PeerCall::new(PeerRequestKind::MemoryBudget);

/// How many calls pass on the uses of one replica at once.
const USE_CALLS_MAX: usize = 4;

/// Tells a shard's leader which keys a follower has read.
pub const KEY_USES: PeerCall<KeyUses, ()> = PeerCall::new(PeerRequestKind::KeyUses);

impl LocalReplicas {
    pub fn state_bytes(&self) -> u64 {
        self.capacity.used_bytes()
    }

    /// Returns how much of the data the eviction policy must keep, in a standby once it is promoted.
    pub fn unevictable_bytes(&self) -> u64 {
        let policy = self.capacity.policy();
        let of_shard = |shard: &Shard| {
            let state = &shard.read_applied_state().state;
            state.bytes().saturating_sub(state.evictable_bytes_once_promoted(policy))
        };
        self.serving_data_shards().iter().map(of_shard).sum()
    }

    pub fn set_eviction_rules(&self, map: &ClusterMap) {
        self.capacity.set_cluster_release(map.release());
        self.capacity.set_policy(map.eviction_policy());
        self.capacity.set_following(map.restore_cordon().is_following());
    }

    /// Counts what a request across shards has looked up in copies of a shard's keys.
    pub(crate) fn count_lookups(&self, shard: ShardId, mut lookups: KeyLookups) {
        if let Some(replica) = self.get(shard) {
            return replica.count_lookups(lookups);
        }
        let lookups = lookups.as_slice();
        self.hits.add(HitCounts::of(lookups));
        if self.idle_times.is_asked() {
            self.idle_times.record(lookups.iter().filter(|it| it.is_use()).map(|it| it.hash), 0);
        }
    }

    /// Returns for how long at least this node has seen no use of the key with each hash.
    pub fn idle_ms(&self, hashes: &[u32]) -> Vec<u64> {
        let key_count: u64 =
            self.serving_data_shards().iter().map(|it| it.read_applied_state().state.key_count()).sum();
        let departures =
            self.ctx.with_cluster_map(|map| u64::from(map.last_node_id().0).saturating_sub(map.nodes().len() as u64));
        self.idle_times.idle_ms(hashes, key_count, departures)
    }

    /// Has the leaders of the data shards evict keys if this node is nearly full.
    pub fn request_evictions(&self) {
        for (shard, budget) in self.recompute_memory_budgets() {
            if let Some(budget) = budget {
                self.send_memory_budget(&shard, budget.growth);
            }
            self.send_uses(&shard);
            shard.trigger_eviction_entry();
        }
    }

    /// Recomputes the shards' memory budgets as writes come in, between two calls of
    /// [`LocalReplicas::request_evictions`]. Never returns.
    pub fn update_budgets_on_pressure(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                self.capacity.wait_for_pressure().await;
                let budgets = self.recompute_memory_budgets();
                for (shard, budget) in &budgets {
                    // A replica that lags would ask for the same bytes again and again.
                    let is_current = shard.is_leader() && !self.capacity.is_over_limit_and_replicas_lag();
                    // Each budget without growth rounds the shard down by a part of a key, so those are sent rarely.
                    let budget = budget.filter(|_| !self.capacity.is_growth_suspended());
                    if let Some(budget) = budget.filter(|it| it.is_warm || is_current || 0 <= it.growth) {
                        self.send_memory_budget(shard, budget.growth);
                        if budget.growth < 0 {
                            shard.trigger_eviction_entry();
                        }
                    }
                    self.send_uses(shard);
                    if shard.has_uses_for_an_entry() {
                        shard.trigger_eviction_entry();
                    }
                }
                let replicas = u32::try_from(budgets.len()).expect("shards are few");
                tokio::time::sleep(limits::MEMORY_POLL_PER_REPLICA * replicas).await;
            }
        })
    }

    pub(super) fn serving_data_shards(&self) -> Vec<Shard> {
        let mut shards = self.serving();
        shards.retain(|shard| shard.group().shard != ShardId::META);
        shards
    }

    /// Returns the replicas of data shards, each with its budget for growth if the node's memory is half full.
    fn recompute_memory_budgets(&self) -> Vec<(Shard, Option<ReplicaGrowthBudget>)> {
        let shards = self.serving_data_shards();
        // Each is asked, so that each is refreshed.
        self.capacity.update_lag_flag(|| shards.iter().filter(|shard| !shard.is_leader_or_barely_stale()).count() == 0);
        let holdings = |policy| shards.iter().map(|shard| usage_once_promoted(shard, policy)).collect();
        let mut budgets = self.capacity.divide_budgets(holdings).into_iter().flatten();
        let with_budget = |shard: Shard| {
            // A budget from the time of a restore would outlive it, and evict the keys that have come since.
            let budget = budgets.next().filter(|_| !shard.read_applied_state().state.restore_cordon().is_up());
            // Beside a clone, each eviction takes more memory than it frees.
            let cannot_shrink = shard.has_clones() && self.capacity.headroom().is_nearly_used_up();
            let growth_min = if cannot_shrink { 0 } else { i64::MIN };
            let growth_max = if self.capacity.is_growth_suspended() { 0 } else { i64::MAX };
            let budget = budget.map(|it| ReplicaGrowthBudget { growth: it.growth.clamp(growth_min, growth_max), ..it });
            shard.set_has_recently_used_keys(budget.is_some_and(|it| it.is_warm));
            (shard, budget)
        };
        shards.into_iter().map(with_budget).collect()
    }

    /// Tells a shard's leader how much growth this node can take.
    fn send_memory_budget(&self, shard: &Shard, growth: i64) {
        let leader = shard.leadership().leader.map(|leader| leader.node());
        if leader == Some(self.ctx.node_id()) {
            shard.record_node_memory_budget(self.ctx.node_id(), growth);
        } else if let Some(peer) = leader.and_then(|leader| self.ctx.transport().peer(leader)) {
            // Repeated each second, so no answer is needed.
            drop(peer.call(MEMORY_BUDGET, shard.group(), &(shard.state_bytes(), growth)));
        }
    }

    /// Passes the reads that a follower has served on to its leader, also those from the time when it led.
    fn send_uses(&self, shard: &Shard) {
        let leader = shard.leadership().leader.filter(|leader| *leader != shard.replica_id());
        let Some(peer) = leader.and_then(|leader| self.ctx.transport().peer(leader.node())) else { return };
        for uses in std::iter::repeat_with(|| shard.take_uses()).take_while(|uses| !uses.is_empty()).take(USE_CALLS_MAX)
        {
            // If they are lost, eviction only chooses a little worse.
            drop(peer.call(KEY_USES, shard.group(), &uses));
        }
    }

    pub fn handle_key_uses(&self, group: GroupId, uses: KeyUses) {
        if let Some(shard) = self.get_by_group(group) {
            shard.add_uses(uses);
            if shard.has_uses_for_an_entry() {
                self.capacity.signal_pressure();
            }
        }
    }

    /// Takes a peer's limit on the growth of a shard that this node leads. A peer that lags asks to shrink until it has
    /// applied the evictions. What its replica holds beyond the leader's size is gone in the log already, and is not
    /// evicted again.
    pub fn handle_memory_budget(&self, node: NodeId, group: GroupId, replica_bytes: u64, growth: i64) {
        let Some(shard) = self.get_by_group(group) else { return };
        let gone_bytes = replica_bytes.saturating_sub(shard.state_bytes());
        // The shard does not grow while the peer is short of memory.
        let growth = growth.saturating_add_unsigned(gone_bytes).min(growth.max(0));
        shard.record_node_memory_budget(node, growth);
        if growth < 0 {
            shard.trigger_eviction_entry();
        }
    }
}

/// A shard that follows evicts nothing yet, but counts as if it could. The shards of a standby open one by one, and the
/// first would otherwise have to give back the whole loan.
fn usage_once_promoted(shard: &Shard, policy: EvictionPolicy) -> ReplicaMemoryUsage {
    let is_following = shard.read_applied_state().state.restore_cordon().is_following();
    let usage = shard.memory_usage(policy);
    if is_following { ReplicaMemoryUsage { evictable_bytes: usage.bytes, ..usage } } else { usage }
}
