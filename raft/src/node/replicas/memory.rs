//! The memory limit. The cluster chooses the eviction policy, each node says how much must go, and
//! each shard's leader evicts. See [`crate::replica::write::eviction`].

use bytes::Bytes;
use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_codec::{Decode, Encode, limits};
use steadfast_state::entry::Command;
use steadfast_state::entry::eviction::Policy;
use steadfast_state::machine::State;

use super::Replicas;
use crate::node::api::Refusal;
use crate::replica::Shard;
use crate::replica::write::capacity::Budget;
use crate::transport::frame::{Kind, Refused};

/// The fraction, as a divisor, by which a node may exceed its limit while remote leaders evict.
const OVER_PART: u64 = 8;
/// The excess that is always allowed: the largest entry, or one of a copy.
const OVER_BYTES: u64 = 2 * limits::ENTRY_BYTES_MAX as u64;

impl Replicas {
    /// Returns the bytes of state in all replicas.
    pub(crate) fn state_bytes(&self) -> u64 {
        self.capacity.bytes()
    }

    pub(crate) fn set_eviction_policy(&self, policy: Policy) {
        self.capacity.set_policy(policy);
    }

    /// Has the leaders of the data shards evict keys if this node is nearly full.
    pub(crate) fn make_room(&self) {
        for (shard, budget) in self.budgets() {
            if let Some(budget) = budget {
                self.send_budget(&shard, budget.growth);
            }
            shard.make_room();
        }
    }

    /// Keeps the budgets up with the writes, between two calls of [`Replicas::make_room`]. It never returns.
    pub(crate) async fn follow_pressure(&self) {
        loop {
            self.capacity.pressure().await;
            let budgets = self.budgets();
            for (shard, budget) in &budgets {
                // A replica that lags would ask for the same bytes again and again.
                let is_current = shard.leads() && !self.capacity.is_lagging();
                if let Some(budget) = budget.filter(|it| it.is_warm || is_current) {
                    self.send_budget(shard, budget.growth);
                    if budget.growth < 0 {
                        shard.make_room();
                    }
                }
            }
            let replicas = u32::try_from(budgets.len()).expect("shards are few");
            tokio::time::sleep(limits::SPACE_POLL_INTERVAL_EACH * replicas).await;
        }
    }

    /// Returns the replicas of data shards, each with its budget if the node is half full.
    fn budgets(&self) -> Vec<(Shard, Option<Budget>)> {
        let mut shards = self.all();
        shards.retain(|shard| shard.group().shard != ShardId::META);
        // Each is asked, so that each is refreshed.
        self.capacity.check_lag(|| shards.iter().filter(|shard| !shard.is_in_step()).count() == 0);
        let holdings = |policy| shards.iter().map(|shard| shard.holding(policy)).collect();
        let mut budgets = self.capacity.budgets(holdings).into_iter().flatten();
        let with_budget = |shard: Shard| {
            let budget = budgets.next();
            shard.set_warm(budget.is_some_and(|it| it.is_warm));
            (shard, budget)
        };
        shards.into_iter().map(with_budget).collect()
    }

    /// Tells a shard's leader how much growth this node has room for.
    fn send_budget(&self, shard: &Shard, growth: i64) {
        let leader = shard.leadership().leader.map(|leader| leader.node());
        if leader == Some(self.ctx.me()) {
            shard.limit_growth(self.ctx.me(), growth);
        } else if let Some(peer) = leader.and_then(|leader| self.ctx.transport().peer(leader)) {
            let body = growth.to_bytes();
            // Repeated each second, so no answer is needed.
            drop(peer.request(Kind::Room, shard.group(), body));
        }
    }

    /// Takes a peer's limit on the growth of a shard that is led here.
    pub(crate) fn handle_room(
        &self,
        node: NodeId,
        group: GroupId,
        body: Bytes,
    ) -> Result<Bytes, Refused> {
        let growth = i64::from_bytes(body)?;
        if let Some(shard) = self.of_group(group) {
            shard.limit_growth(node, growth);
            shard.make_room();
        }
        Ok(Bytes::new())
    }

    /// Refuses a command that does not fit into memory, even with eviction.
    pub(crate) async fn admit_growth(
        &self,
        shard: &Shard,
        command: &Command,
    ) -> Result<(), Refusal> {
        let Some(bound_bytes) = self.ctx.config.settings.memory_bytes_max else { return Ok(()) };
        let key_bytes_max = self.capacity.key_bytes_max();
        let keys_fit =
            key_bytes_max.is_none_or(|max| shard.content().state.key_bytes_max(command) <= max);
        if keys_fit && self.has_room(shard, bound_bytes, State::growth_max(command)) {
            return Ok(());
        }
        let growth = shard.growth(command).await;
        if let Some(bytes_max) = key_bytes_max.filter(|max| *max < growth.key_bytes) {
            return Err(Refusal::KeyFull { node: self.ctx.me(), bytes_max });
        }
        if growth.bytes == 0 || self.has_room(shard, bound_bytes, growth.bytes) {
            return Ok(());
        }
        Err(Refusal::MemoryFull { node: self.ctx.me(), bound_bytes })
    }

    /// Whether there is room for so many bytes more, or will be.
    fn has_room(&self, shard: &Shard, bound_bytes: u64, growth: u64) -> bool {
        let bytes = self.capacity.bytes();
        if bytes.saturating_add(growth) <= bound_bytes {
            return true;
        }
        let over_max = bound_bytes + bound_bytes / OVER_PART + OVER_BYTES;
        // One command may take the place of many keys, but not of most.
        self.capacity.key_bytes_max().is_some_and(|max| growth <= max)
            && bytes <= over_max
            && growth <= self.capacity.evictable_bytes(&shard.content().state)
    }
}
