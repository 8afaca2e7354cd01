//! The memory limit. The cluster chooses the eviction policy, each node says how much must go, and
//! each shard's leader evicts. See [`crate::replica::write::eviction`].

use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_state::entry::eviction::EvictionPolicy;

use super::LocalReplicas;
use crate::replica::Shard;
use crate::replica::write::capacity::ReplicaGrowthBudget;

/// Tells a shard's leader by how many bytes the shard may grow at this node, or must shrink.
pub const MEMORY_BUDGET: PeerCall<i64, ()> = PeerCall::new(PeerRequestKind::MemoryBudget);

impl LocalReplicas {
    pub fn state_bytes(&self) -> u64 {
        self.capacity.used_bytes()
    }

    pub fn set_eviction_policy(&self, policy: EvictionPolicy) {
        self.capacity.set_policy(policy);
    }

    /// Has the leaders of the data shards evict keys if this node is nearly full.
    pub fn request_evictions(&self) {
        for (shard, budget) in self.recompute_memory_budgets() {
            if let Some(budget) = budget {
                self.send_memory_budget(&shard, budget.growth);
            }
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
                    if let Some(budget) = budget.filter(|it| it.is_warm || is_current) {
                        self.send_memory_budget(shard, budget.growth);
                        if budget.growth < 0 {
                            shard.trigger_eviction_entry();
                        }
                    }
                }
                let replicas = u32::try_from(budgets.len()).expect("shards are few");
                tokio::time::sleep(limits::MEMORY_POLL_PER_REPLICA * replicas).await;
            }
        })
    }

    /// Returns the replicas of data shards, each with its budget for growth if the node's memory is half full.
    fn recompute_memory_budgets(&self) -> Vec<(Shard, Option<ReplicaGrowthBudget>)> {
        let mut shards = self.serving();
        shards.retain(|shard| shard.group().shard != ShardId::META);
        // Each is asked, so that each is refreshed.
        self.capacity.update_lag_flag(|| shards.iter().filter(|shard| !shard.is_leader_or_barely_stale()).count() == 0);
        let holdings = |policy| shards.iter().map(|shard| shard.memory_usage(policy)).collect();
        let mut budgets = self.capacity.divide_budgets(holdings).into_iter().flatten();
        let with_budget = |shard: Shard| {
            // A budget from the time of a restore would outlive it, and evict the keys that have come since.
            let budget = budgets.next().filter(|_| !shard.read_applied_state().state.restore_fence().is_up());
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
            drop(peer.call(MEMORY_BUDGET, shard.group(), &growth));
        }
    }

    /// Takes a peer's limit on the growth of a shard that this node leads.
    pub fn handle_memory_budget(&self, node: NodeId, group: GroupId, growth: i64) {
        if let Some(shard) = self.get_by_group(group) {
            shard.record_node_memory_budget(node, growth);
            shard.trigger_eviction_entry();
        }
    }
}
