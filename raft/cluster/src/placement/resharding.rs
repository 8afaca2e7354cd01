//! Which shards should be split or merged, where the cluster does that by itself: the fewest shards that fit.
//!
//! | Step | When |
//! |---|---|
//! | split for size | a shard is above [`SPLIT_BYTES`] or [`SPLIT_KEYS`] |
//! | split for room | a node is nearly full, another is much emptier, and no move of a whole replica helps |
//! | split for load | a shard takes most of a thread, and some other thread is mostly idle |
//! | cut | a shard with more than [`CUT_KEYS`] lies in two [node groups](super::node_groups), which count its keys one by one |
//! | merge | neighbours together are far below those sizes and that load, and no node would be more than half full with both |
//!
//! The thresholds lie far apart, so that data which swings around one of them changes the shards once.

use std::collections::{BTreeMap, BTreeSet};

use steadfast_codec::layout;
use steadfast_codec::types::{NodeId, ShardId, Slot};
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::{ClusterMap, NodePhase};

use super::facts::PlacementFacts;
use super::usage::{EVEN_PERMILLE, HALF_FULL_PERMILLE};

/// The size above which a shard is slow to move, to snapshot and to load.
const SPLIT_BYTES: u64 = 16 << 30;
const SPLIT_KEYS: u64 = 50_000_000;
const CUT_KEYS: u64 = 1_000_000;
/// Neighbours are merged if together they have at most 1/N of the sizes at which a shard is split.
const MERGE_DIVISOR: u64 = 4;
/// How full a node is when its shards are split, so that a part can go to a node that is emptier by the second number.
const CROWDED_PERMILLE: u64 = 700;
const EMPTIER_PERMILLE: u64 = 200;
/// The same for a cache, whose limit includes all that it may borrow. It may have to evict from two thirds of that on.
const CROWDED_CACHE_PERMILLE: u64 = 600;
/// How much of a thread a shard takes when it is split, so that a half can go to a thread that is below the second
/// number. Neighbours are merged only if together they are below that too.
const BUSY_PERMILLE: u64 = 700;
const IDLE_PERMILLE: u64 = 350;

/// What a split is to halve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitMeasure {
    Bytes,
    Writes,
}

layout!(enum SplitMeasure, "measure of a split" { 0 => Bytes, 1 => Writes });

/// A split or merge that the policy asks for, and its reason as a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DueReshard {
    Split { shard: ShardId, by: SplitMeasure, why: String },
    Cut { shard: ShardId, at: Slot, why: String },
    Merge { lower: ShardId, upper: ShardId, why: String },
}

impl DueReshard {
    pub(crate) fn parents(&self) -> Vec<ShardId> {
        match *self {
            Self::Split { shard, .. } | Self::Cut { shard, .. } => vec![shard],
            Self::Merge { lower, upper, .. } => vec![lower, upper],
        }
    }
}

/// Returns the splits and merges that are due, the most urgent first. No replica may be waiting to move.
pub(crate) fn due_reshards(map: &ClusterMap, facts: &PlacementFacts) -> Vec<DueReshard> {
    if !map.has_auto_shards() || map.is_paused() || !facts.knows_all_sizes(map) {
        return Vec::new();
    }
    let view = ShardSizes::new(map, facts);
    let mut records: Vec<_> = map.shards().values().filter(|record| !record.slots.is_empty()).collect();
    records.sort_by_key(|record| *record.slots[0].start());
    let mut neighbours: Vec<_> = records.iter().copied().zip(records.iter().copied().skip(1)).collect();
    neighbours.sort_by_key(|(lower, upper)| view.bytes(lower) + view.bytes(upper));
    // A merge would undo the splits that make room.
    neighbours.retain(|_| !has_leaving_node(map));
    let merges = neighbours.into_iter().filter(|(lower, upper)| view.is_free(lower) && view.is_free(upper));
    records.retain(|record| view.is_free(record) && 1 < record.slot_count());
    records.sort_by_key(|record| std::cmp::Reverse(view.bytes(record)));
    let split = |record: &ShardRecord, by, why| DueReshard::Split { shard: record.id(), by, why };
    let large = records.iter().filter_map(|it| Some(split(it, SplitMeasure::Bytes, view.why_split(it)?)));
    let busy = records.iter().filter_map(|it| Some(split(it, SplitMeasure::Writes, view.why_split_for_load(it)?)));
    let cuts = records.iter().filter_map(|it| view.cut_if_due(it));
    cuts.chain(large).chain(busy).chain(merges.filter_map(|(lower, upper)| view.merge_if_due(lower, upper))).collect()
}

fn has_leaving_node(map: &ClusterMap) -> bool {
    map.nodes().values().any(|it| matches!(it.phase, NodePhase::Leaving { .. }))
}

/// Returns the nodes that must be ready before a split or merge is decided: all, so that one may fail after it. A dead node
/// may need a split to leave, so meanwhile a majority will do.
pub(crate) fn nodes_taking_part(map: &ClusterMap, facts: &PlacementFacts, parents: &[ShardId]) -> Vec<NodeId> {
    let replicas = parents.iter().flat_map(|shard| map.current_and_pending_replicas(*shard));
    let all: Vec<_> = replicas.map(|it| it.node()).collect();
    let fit: Vec<_> = all.iter().copied().filter(|node| facts.is_fit(*node)).collect();
    if parents.len() == 1 && has_leaving_node(map) && all.len() / 2 < fit.len() { fit } else { all }
}

/// Says why the nodes of `parents` cannot split or merge them now, if they cannot.
pub(crate) fn why_nodes_unfit(map: &ClusterMap, facts: &PlacementFacts, parents: &[ShardId]) -> Option<String> {
    // The children's snapshots are written beside the parents', and are copied while they are verified.
    let disk_bytes = 2 * facts.data_bytes(parents.iter().copied());
    nodes_taking_part(map, facts, parents).into_iter().find_map(|node| {
        if !facts.reachable.contains(&node) {
            Some(format!("{node} cannot be reached; start it, or replace it, and try again"))
        } else if facts.degraded.contains(&node) {
            Some(format!("{node} has a full disk, or a replica that is not running; see `steadfast doctor`"))
        } else {
            facts.free_bytes.get(&node).filter(|free| **free < disk_bytes).map(|_| {
                format!("the disk of {node} has no room for the new snapshots, which need twice the size of the data; free some")
            })
        }
    })
}

struct ShardSizes<'a> {
    map: &'a ClusterMap,
    facts: &'a PlacementFacts,
    node_bytes: BTreeMap<NodeId, u64>,
    loads: BTreeMap<ShardId, u64>,
    /// The nodes that take part in a split or merge.
    busy: BTreeSet<NodeId>,
}

impl<'a> ShardSizes<'a> {
    fn new(map: &'a ClusterMap, facts: &'a PlacementFacts) -> Self {
        let mut view =
            Self { map, facts, node_bytes: BTreeMap::new(), loads: facts.shard_loads(), busy: BTreeSet::new() };
        for record in map.shards().values() {
            let bytes = view.bytes(record);
            nodes_of(record).for_each(|node| *view.node_bytes.entry(node).or_default() += bytes);
            view.busy.extend(nodes_of(record).filter(|_| map.operation_resharding(record.id()).is_some()));
        }
        view
    }

    fn bytes(&self, record: &ShardRecord) -> u64 {
        self.facts.data_bytes([record.id()].into_iter())
    }

    fn keys(&self, record: &ShardRecord) -> u64 {
        self.facts.shard_keys.get(&record.id()).copied().unwrap_or(0)
    }

    fn load(&self, record: &ShardRecord) -> u64 {
        self.loads.get(&record.id()).copied().unwrap_or(0)
    }

    /// Whether a shard's nodes are healthy, and busy with no other split or merge.
    fn is_free(&self, record: &ShardRecord) -> bool {
        !nodes_of(record).any(|node| self.busy.contains(&node))
            && why_nodes_unfit(self.map, self.facts, &[record.id()]).is_none()
    }

    /// Returns how full a node is, with these bytes more. `None`: it has no limit.
    fn permille_full(&self, node: NodeId, more_bytes: u64) -> Option<u64> {
        self.facts.permille_of_memory(node, self.node_bytes.get(&node).unwrap_or(&0) + more_bytes)
    }

    /// Returns the emptiest node that could take a part of the shard, and how full it is.
    fn emptiest_other_node(&self, record: &ShardRecord) -> Option<(u64, NodeId)> {
        let others =
            self.map.nodes().iter().filter(|(node, it)| it.phase == NodePhase::Active && !is_on(record, **node));
        let fit = others.map(|(node, _)| *node).filter(|it| self.facts.is_fit(*it));
        fit.filter_map(|node| Some((self.permille_full(node, 0)?, node))).min()
    }

    fn fullest_node(&self, record: &ShardRecord) -> Option<(u64, NodeId)> {
        nodes_of(record).filter_map(|node| Some((self.permille_full(node, 0)?, node))).max()
    }

    fn why_split(&self, record: &ShardRecord) -> Option<String> {
        let (id, bytes) = (record.id(), self.bytes(record));
        if SPLIT_BYTES < bytes {
            return Some(format!("shard {id} has more than {} GiB", SPLIT_BYTES >> 30));
        }
        if SPLIT_KEYS < self.keys(record) {
            return Some(format!("shard {id} has more than {} million keys", SPLIT_KEYS / 1_000_000));
        }
        let ((full, crowded), (empty, emptier)) = (self.fullest_node(record)?, self.emptiest_other_node(record)?);
        // A shard that is smaller than the difference stays for another reason, such as its zones.
        let is_too_large =
            full.min(1_000).saturating_sub(empty) <= self.facts.permille_of_memory(emptier, bytes)? + EVEN_PERMILLE;
        let crowded_permille = if self.facts.is_borrowing { CROWDED_CACHE_PERMILLE } else { CROWDED_PERMILLE };
        (crowded_permille < full && empty + EMPTIER_PERMILLE <= full && is_too_large).then(|| {
            let (full, empty) = (full / 10, empty / 10);
            format!("{crowded} is {full} % full and {emptier} {empty} %, and shard {id} is too large to move")
        })
    }

    fn why_split_for_load(&self, record: &ShardRecord) -> Option<String> {
        let load = Some(self.load(record)).filter(|load| BUSY_PERMILLE < *load)?;
        let is_active = |node: &NodeId| self.map.nodes().get(node).is_some_and(|it| it.phase == NodePhase::Active);
        let nodes = self.facts.loads.iter().filter(|(node, _)| is_active(node) && self.facts.is_fit(**node));
        let (idlest, node) = nodes.map(|(node, load)| (u64::from(load.idlest_thread_permille), node)).min()?;
        let (id, percent) = (record.id(), load.min(1_000) / 10);
        (idlest < IDLE_PERMILLE).then(|| {
            format!("shard {id} takes {percent} % of a thread, and {node} has one that is {} % busy", idlest / 10)
        })
    }

    /// Returns the first slot from `lower` to `upper` at which another node group begins.
    fn group_border(&self, lower: &ShardRecord, upper: &ShardRecord) -> Option<Slot> {
        self.map.node_groups()?.border_within(*lower.slots.first()?.start(), *upper.slots.last()?.end())
    }

    fn cut_if_due(&self, record: &ShardRecord) -> Option<DueReshard> {
        let (shard, at) = (record.id(), self.group_border(record, record).filter(|_| CUT_KEYS < self.keys(record))?);
        Some(DueReshard::Cut {
            shard,
            at,
            why: format!("shard {shard} has the slots of several Redis Cluster masters"),
        })
    }

    fn merge_if_due(&self, lower: &ShardRecord, upper: &ShardRecord) -> Option<DueReshard> {
        let keys_max = if self.group_border(lower, upper).is_some() { CUT_KEYS } else { SPLIT_KEYS };
        let is_small = self.bytes(lower) + self.bytes(upper) <= SPLIT_BYTES / MERGE_DIVISOR
            && self.keys(lower) + self.keys(upper) <= keys_max / MERGE_DIVISOR
            && self.load(lower) + self.load(upper) < IDLE_PERMILLE;
        let (staying, moving) = self.facts.staying_and_moving(lower, upper);
        let has_room = nodes_of(staying).all(|node| {
            let more_bytes = if is_on(moving, node) { 0 } else { self.bytes(moving) };
            self.permille_full(node, more_bytes).is_none_or(|full| full < HALF_FULL_PERMILLE)
        });
        // Where both are on the same nodes and no other node is emptier, two shards give no room.
        let is_as_full_elsewhere = || {
            let gap = self.fullest_node(staying).zip(self.emptiest_other_node(staying));
            nodes_of(moving).all(|node| is_on(staying, node))
                && gap.is_none_or(|((full, _), (empty, _))| full < empty + EMPTIER_PERMILLE / 2)
        };
        let (lower, upper) = (lower.id(), upper.id());
        let why = format!("shards {lower} and {upper} fit into one");
        (is_small && (has_room || is_as_full_elsewhere())).then_some(DueReshard::Merge { lower, upper, why })
    }
}

fn nodes_of(record: &ShardRecord) -> impl Iterator<Item = NodeId> {
    record.replicas.iter().map(|replica| replica.node())
}

fn is_on(record: &ShardRecord, node: NodeId) -> bool {
    nodes_of(record).any(|it| it == node)
}
