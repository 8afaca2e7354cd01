//! A full node makes room: which keys go is the cluster's to say, how many the node's, and whoever leads a shard has
//! them go. See [`crate::shard::eviction`].

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::api::{Refusal, RequestError};
use super::{Inner, Node};
use crate::codec::{Decode, Encode};
use crate::command::Command;
use crate::command::eviction::Policy;
use crate::command::meta::MetaCommand;
use crate::limits;
use crate::shard::Shard;
use crate::state::State;
use crate::transport::frame::{Kind, Refused};
use crate::types::{GroupId, NodeId, ShardId};

/// The part by which a node may be over its bound, while leaders elsewhere make room: one in so many.
const OVER_PART: u64 = 8;
/// What it may be over its bound by in any case: the largest entry, or one of a copy.
const OVER_BYTES: u64 = 2 * limits::ENTRY_BYTES_MAX as u64;

/// How many keys were removed that nobody deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// To make room.
    pub evicted: u64,
    /// Because their time was over.
    pub expired: u64,
}

impl Node {
    /// Returns which keys go when a node is full, as far as this one knows.
    pub fn eviction(&self) -> Policy {
        self.inner.table().meta().eviction()
    }

    /// Returns how many keys the replicas here have removed since the node started: those that made room, and those
    /// whose time was over.
    pub fn removed(&self) -> Removed {
        let mut sum = Removed::default();
        for counts in self.inner.shards().iter().map(Shard::counts) {
            sum.evicted += counts.evicted;
            sum.expired += counts.expired;
        }
        sum
    }

    /// Says which keys go from now on. Returns whether that is a change.
    pub async fn set_eviction(
        &self,
        policy: Policy,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        self.inner.change_settings(MetaCommand::Evict(policy), deadline).await
    }
}

impl Inner {
    /// Follows the cluster's policy and namespaces, and has room made where this node is nearly full, for ever.
    pub(super) async fn keep_room(self: Arc<Self>) {
        let mut tables = self.table.subscribe();
        loop {
            let table = self.table();
            self.catch_up_namespaces().await;
            let shards = self.shards();
            for shard in shards.iter().filter(|shard| shard.group().shard != ShardId::META) {
                self.ask_for_room(shard, shards.len() as u64);
                shard.make_room();
            }
            let changed = tables.wait_for(|new| new.version() != table.version());
            // A look is due either way.
            drop(timeout(limits::ROOM_LOOK_INTERVAL, changed).await);
        }
    }

    /// Tells the leader of a shard by how much it may grow, as far as this node is concerned.
    fn ask_for_room(&self, shard: &Shard, replicas: u64) {
        let Some(growth) = self.capacity.growth(shard.state_bytes(), replicas) else { return };
        let leader = shard.leadership().leader.map(|leader| leader.node());
        if leader == Some(self.me()) {
            shard.limit_growth(self.me(), growth);
        } else if let Some(peer) = leader.and_then(|leader| self.transport().peer(leader)) {
            let body = growth.to_bytes();
            // It is said again in a second: whether it arrives need not be known.
            drop(peer.request(Kind::Room, shard.group(), body));
        }
    }

    /// Hears by how much a shard that is led here may grow, as far as another node is concerned.
    pub(super) fn room_for_peer(
        &self,
        node: NodeId,
        group: GroupId,
        body: Bytes,
    ) -> Result<Bytes, Refused> {
        let growth = i64::from_bytes(body)?;
        if let Some(shard) = self.shard_of(group) {
            shard.limit_growth(node, growth);
            shard.make_room();
        }
        Ok(Bytes::new())
    }

    /// Refuses a command that the node's memory has no room for, and can make none.
    pub(super) fn admit_growth(&self, shard: &Shard, command: &Command) -> Result<(), Refusal> {
        let Some(bound_bytes) = self.config.settings.memory_bytes_max else { return Ok(()) };
        let key_bytes_max = self.capacity.key_bytes_max();
        let keys_fit =
            key_bytes_max.is_none_or(|max| shard.content().state.key_bytes_max(command) <= max);
        if keys_fit && self.has_room(shard, bound_bytes, State::growth_max(command)) {
            return Ok(());
        }
        let growth = shard.content().state.growth(command);
        if let Some(bytes_max) = key_bytes_max.filter(|max| *max < growth.key_bytes) {
            return Err(Refusal::KeyFull { node: self.me(), bytes_max });
        }
        if growth.bytes == 0 || self.has_room(shard, bound_bytes, growth.bytes) {
            return Ok(());
        }
        Err(Refusal::MemoryFull { node: self.me(), bound_bytes })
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
