//! The routing table: the cluster map, indexed by slot.
//!
//! A table is immutable. Each change of the map publishes a new one, and a request keeps one for
//! one attempt. It may be stale: shards check slot ownership, and a misrouted request is retried.

use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ReplicaId, ShardId, Slot, SlotMapEpoch};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::ClusterMap;

#[derive(Debug, Default)]
pub struct RoutingTable {
    meta: Arc<ClusterMap>,
    /// The ranges of slots, ascending and disjoint, each with its shard.
    slots: Vec<(RangeInclusive<Slot>, ShardId)>,
    slot_map_epoch: SlotMapEpoch,
}

impl RoutingTable {
    pub fn from_map(meta: Arc<ClusterMap>) -> Self {
        let ranges = |record: &ShardRecord| {
            let shard = record.group.shard;
            record.slots.clone().into_iter().map(move |range| (range, shard))
        };
        let mut slots: Vec<_> = meta.shards().values().flat_map(ranges).collect();
        slots.sort_by_key(|(range, _)| *range.start());
        Self { slot_map_epoch: meta.slot_map_epoch(), meta, slots }
    }

    pub fn cluster_map(&self) -> &ClusterMap {
        &self.meta
    }

    /// Returns the cluster map's count of changes. 0: the map is not known.
    pub fn version(&self) -> SlotMapEpoch {
        self.meta.version()
    }

    pub fn has_cluster_map(&self) -> bool {
        self.version() != SlotMapEpoch(0)
    }

    /// Returns the shard that should own `slot`, if the cluster map is known.
    pub fn shard_for_slot(&self, slot: Slot) -> Option<ShardId> {
        let at = self.slots.partition_point(|(range, _)| *range.end() < slot);
        let (range, shard) = self.slots.get(at)?;
        range.contains(&slot).then_some(*shard)
    }

    pub fn slot_ranges(&self) -> &[(RangeInclusive<Slot>, ShardId)] {
        &self.slots
    }

    pub fn slot_map_epoch(&self) -> SlotMapEpoch {
        self.slot_map_epoch
    }

    /// Whether a shard has ever been split or merged.
    pub fn has_resharded(&self) -> bool {
        ShardRecord::FIRST_EPOCH < self.slot_map_epoch
    }

    /// Returns the shards that own slots, ascending.
    pub fn data_shards(&self) -> Vec<ShardId> {
        self.meta.shards().keys().copied().filter(|shard| *shard != ShardId::META).collect()
    }

    /// Whether `keys` are on several shards, or the key patterns of `calls`, as in `SORT BY`, may name keys on several
    /// shards.
    pub fn spans_shards<'a>(
        &self,
        mut keys: impl Iterator<Item = &'a [u8]>,
        mut calls: impl Iterator<Item = &'a RedisCall>,
    ) -> bool {
        let (2.., Some(first), Some(second)) = (self.slots.len(), keys.next(), keys.next()) else { return false };
        let owner_of = |key| self.shard_for_slot(Slot::for_key_bytes(key));
        let shard = owner_of(first);
        std::iter::once(second).chain(keys).any(|key| owner_of(key) != shard)
            || calls.any(RedisCall::has_patterns_across_slots)
    }

    /// Returns the record of a shard that has replicas, even if it has lost its slots or has yet to get them.
    pub fn shard_record(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.meta.running_shard(shard)
    }

    /// Whether a shard is about to be split or merged. It then joins no direct commit, for whose other shards its seal
    /// would have to wait.
    pub fn is_draining(&self, shard: ShardId) -> bool {
        self.meta.unfinished_reshards().any(|it| it.parent(shard).is_some())
    }

    /// Whether `node` is to have a replica of `shard`, which is the child of a split or merge under way.
    pub fn is_new_child_on(&self, shard: ShardId, node: NodeId) -> bool {
        let child = self.meta.unfinished_reshard_of(shard).and_then(|reshard| reshard.child(shard));
        child.is_some_and(|record| record.replicas.iter().any(|replica| replica.node() == node))
    }

    /// Returns the record of a group's shard, unless another group has replaced `group`.
    pub fn group_record(&self, group: GroupId) -> Option<&ShardRecord> {
        self.shard_record(group.shard).filter(|record| record.group == group)
    }

    /// Whether the cluster map lists `replica` in `group`: joining, staying or leaving.
    pub fn lists_replica(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.group_record(group).is_some() && self.meta.current_and_pending_replicas(group.shard).contains(&replica)
    }

    /// Divides [`limits::HISTORY_BYTES_MAX`] among the shards. Those with a replica on `node` get at least half of it,
    /// since watchers resume from them.
    pub fn watch_history_shares(&self, node: NodeId) -> WatchHistoryShares {
        let shards = || self.meta.shards().values().filter(|record| !record.slots.is_empty());
        let is_own = |record: &&ShardRecord| record.replicas.iter().any(|replica| replica.node() == node);
        let (all, own) = (shards().count().max(1), shards().filter(is_own).count());
        let replica_bytes = limits::HISTORY_BYTES_MAX / all.min(2 * own).max(1);
        let mirror_bytes = (limits::HISTORY_BYTES_MAX - own * replica_bytes).checked_div(all - own);
        WatchHistoryShares { replica_bytes, mirror_bytes: mirror_bytes.unwrap_or(replica_bytes) }
    }
}

/// How many bytes of a shard's recent events a node keeps.
#[derive(Clone, Copy, Debug)]
pub struct WatchHistoryShares {
    pub(crate) replica_bytes: usize,
    /// For a shard that has no replica on the node.
    pub mirror_bytes: usize,
}
