//! What the nodes have reported, as far as placement goes by it.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_codec::limits::SNAPSHOTS_KEPT;
use steadfast_codec::types::{LogTime, NodeId, ShardId, Slot};
use steadfast_io::transport::exchange::NodeLoad;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::ClusterMap;

/// Nodes' memory limits are compared in 1/N of the largest, so that small differences move no replica.
const WEIGHT_MAX: u64 = 16;
/// A multiple of every weight, by which loads are whole numbers.
const LOAD_SCALE: u64 = 720_720;

/// What the placement of replicas knows of nodes and shards besides the cluster map.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementFacts {
    /// The time of shard 0, if it is known.
    pub(crate) now: Option<LogTime>,
    pub(crate) reachable: BTreeSet<NodeId>,
    pub(crate) shard_bytes: BTreeMap<ShardId, u64>,
    pub(crate) shard_keys: BTreeMap<ShardId, u64>,
    /// The nodes that have replicas which do not run.
    pub(crate) degraded: BTreeSet<NodeId>,
    /// The bytes that can still be written to each node's disk, where that is known.
    pub(crate) free_bytes: BTreeMap<NodeId, u64>,
    /// Each node's `memory_max`, where it has one and that is known.
    pub(crate) memory_bytes_max: BTreeMap<NodeId, u64>,
    /// Whether those limits include what a cache may borrow.
    pub(crate) is_borrowing: bool,
    /// The nodes that can be reached, but have not told their memory yet.
    pub(crate) unreported: BTreeSet<NodeId>,
    /// The load of each node that can be reached.
    pub(crate) loads: BTreeMap<NodeId, NodeLoad>,
    /// Slots at even steps through a shard's bytes, ascending. They are fetched only for a split. Without them, all slots
    /// count as equal.
    pub(crate) slot_samples: BTreeMap<ShardId, Vec<Slot>>,
}

impl PlacementFacts {
    /// Returns the load of a node with `count` replicas: the count, divided by the node's memory.
    pub(super) fn load(&self, node: NodeId, count: usize) -> u64 {
        let limits = self.memory_bytes_max.get(&node).zip(self.memory_bytes_max.values().max());
        let weight = limits.map_or(WEIGHT_MAX, |(own, most)| (own.saturating_mul(WEIGHT_MAX) + most / 2) / most);
        count as u64 * LOAD_SCALE / weight.max(1)
    }

    /// Returns the bytes of the data shards among `shards`.
    pub(super) fn data_bytes(&self, shards: impl Iterator<Item = ShardId>) -> u64 {
        shards.filter(|shard| *shard != ShardId::META).filter_map(|shard| self.shard_bytes.get(&shard)).sum()
    }

    /// Returns how many thousandths of a node's `memory_max` these bytes are. `None`: it has no limit.
    pub(super) fn permille_of_memory(&self, node: NodeId, bytes: u64) -> Option<u64> {
        self.memory_bytes_max.get(&node).map(|max| bytes.saturating_mul(1_000) / max.max(&1))
    }

    /// Returns so many thousandths of a node's `memory_max`. Without a limit, that is more than any data.
    pub(super) fn memory_bytes(&self, node: NodeId, permille: u64) -> u64 {
        self.memory_bytes_max.get(&node).unwrap_or(&u64::MAX).saturating_mul(permille) / 1_000
    }

    fn samples_of(&self, record: &ShardRecord) -> Vec<Slot> {
        let all = record.slots.iter().flat_map(|it| it.start().number()..=it.end().number()).filter_map(Slot::new);
        self.slot_samples.get(&record.id()).cloned().unwrap_or_else(|| all.collect())
    }

    /// Returns where to split a shard so that the lower child has about `bytes`, or as few as can be. `None`: one slot has
    /// all.
    pub(super) fn slot_after_bytes(&self, record: &ShardRecord, bytes: u64) -> Option<Slot> {
        let samples = self.samples_of(record);
        let skipped = (samples.len() as u64 * bytes).checked_div(*self.shard_bytes.get(&record.id())?)?;
        samples.iter().copied().skip(usize::try_from(skipped).ok()?).find(|slot| samples[0] < *slot)
    }

    /// Estimates the size of the child of a split that is only planned.
    pub(super) fn add_planned_child(&mut self, parent: &ShardRecord, child: &ShardRecord) {
        let all = self.samples_of(parent);
        let own: Vec<_> = all.iter().copied().filter(|slot| child.slots[0].contains(slot)).collect();
        self.shard_bytes.insert(child.id(), self.shard_bytes[&parent.id()] * own.len() as u64 / all.len() as u64);
        self.slot_samples.insert(child.id(), own);
    }

    /// Whether memory is limited, and a report is about to tell of a limit or of a new shard's size.
    pub(crate) fn awaits_sizes(&self, map: &ClusterMap) -> bool {
        let mut unknown =
            map.shards().values().filter(|it| !it.slots.is_empty() && !self.shard_bytes.contains_key(&it.id()));
        let will_be_reported = |record: &ShardRecord| {
            record.replicas.len() / 2 < record.replicas.iter().filter(|it| self.is_fit(it.node())).count()
        };
        !self.memory_bytes_max.is_empty() && (!self.unreported.is_empty() || unknown.any(will_be_reported))
    }

    /// Returns the load of each shard on its busiest replica, in thousandths of a thread.
    pub(super) fn shard_loads(&self) -> BTreeMap<ShardId, u64> {
        let mut loads = BTreeMap::new();
        for (shard, permille) in self.loads.values().flat_map(|node| &node.shards) {
            let most = loads.entry(*shard).or_default();
            *most = u64::from(*permille).max(*most);
        }
        loads
    }

    /// Whether a node can be reached, and runs all replicas that it has.
    pub(crate) fn is_fit(&self, node: NodeId) -> bool {
        self.reachable.contains(&node) && !self.degraded.contains(&node)
    }

    /// Whether the size of every shard has been reported. That of a split's or merge's child is not at first.
    pub(crate) fn knows_all_sizes(&self, map: &ClusterMap) -> bool {
        self.unreported.is_empty() && map.shards().keys().all(|shard| self.shard_bytes.contains_key(shard))
    }

    /// Returns the one of two shards whose nodes get both for a merge, and then the other.
    pub(super) fn staying_and_moving<'a>(
        &self,
        lower: &'a ShardRecord,
        upper: &'a ShardRecord,
    ) -> (&'a ShardRecord, &'a ShardRecord) {
        // A shard that grows a little meanwhile must not turn the moves around.
        let size = |record: &ShardRecord| self.data_bytes([record.id()].into_iter());
        if 2 * size(lower) < size(upper) { (upper, lower) } else { (lower, upper) }
    }

    pub(super) fn has_disk_space_for(&self, node: NodeId, shard: ShardId) -> bool {
        self.free_bytes.get(&node).is_none_or(|free| self.disk_bytes_for(shard) <= *free)
    }

    /// Returns the disk space that a new replica needs: two snapshots of its shard, and its log.
    pub(super) fn disk_bytes_for(&self, shard: ShardId) -> u64 {
        (SNAPSHOTS_KEPT as u64 + 1).saturating_mul(self.shard_bytes.get(&shard).copied().unwrap_or(0))
    }
}
