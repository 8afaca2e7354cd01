//! The memory limit. The cluster chooses the eviction policy, each node says how much must go, and
//! each shard's leader evicts. See [`crate::shard::eviction`].

use bytes::Bytes;

use super::Replicas;
use crate::codec::{Decode, Encode};
use crate::command::Command;
use crate::command::eviction::Policy;
use crate::limits;
use crate::node::api::Refusal;
use crate::shard::Shard;
use crate::state::State;
use crate::transport::frame::{Kind, Refused};
use crate::types::{GroupId, NodeId, ShardId};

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
        let shards = self.all();
        for shard in shards.iter().filter(|shard| shard.group().shard != ShardId::META) {
            self.ask_for_room(shard, shards.len() as u64);
            shard.make_room();
        }
    }

    /// Tells a shard's leader how much growth this node has room for.
    fn ask_for_room(&self, shard: &Shard, replicas: u64) {
        let Some(growth) = self.capacity.growth(shard.state_bytes(), replicas) else { return };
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
    pub(crate) fn admit_growth(&self, shard: &Shard, command: &Command) -> Result<(), Refusal> {
        let Some(bound_bytes) = self.ctx.config.settings.memory_bytes_max else { return Ok(()) };
        let key_bytes_max = self.capacity.key_bytes_max();
        let keys_fit =
            key_bytes_max.is_none_or(|max| shard.content().state.key_bytes_max(command) <= max);
        if keys_fit && self.has_room(shard, bound_bytes, State::growth_max(command)) {
            return Ok(());
        }
        let growth = shard.content().state.growth(command);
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
        let policy = self.capacity.policy();
        let over_max = bound_bytes + bound_bytes / OVER_PART + OVER_BYTES;
        // One command may take the place of many keys, but not of most.
        self.capacity.key_bytes_max().is_some_and(|max| growth <= max)
            && bytes <= over_max
            && growth <= shard.content().state.evictable_bytes(policy)
    }
}
