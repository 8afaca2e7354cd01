//! Which moves even out the nodes' use of memory and threads, where shards differ in size and load.
//!
//! A node's *strain* is the greater of the two shares that it uses. A move must lower the greater strain of its two
//! nodes, so moves for memory and moves for load never undo each other.

use std::collections::BTreeMap;

use steadfast_codec::types::{NodeId, ShardId};

use super::facts::PlacementFacts;

/// Replicas move only from a node whose strain is above this, in thousandths.
pub(super) const HALF_FULL_PERMILLE: u64 = 500;
/// A move must lower the strain by this much if memory is its cause.
pub(super) const EVEN_PERMILLE: u64 = 20;
/// The same for load, which swings more.
const EVEN_LOAD_PERMILLE: u64 = 200;

/// Bytes, and thousandths of a thread.
#[derive(Clone, Copy, Debug, Default)]
struct Demand {
    bytes: u64,
    load: u64,
}

/// What a node has, and what its replicas take of it.
#[derive(Debug)]
pub(super) struct NodeUsage {
    bytes_max: u64,
    threads: u64,
    replicas: Vec<(ShardId, Demand)>,
    sum: Demand,
}

impl NodeUsage {
    pub(super) fn new(facts: &PlacementFacts, node: NodeId) -> Self {
        let bytes_max = facts.memory_bytes_max.get(&node).map_or(u64::MAX, |bytes| *bytes.max(&1));
        let threads = facts.loads.get(&node).map_or(1, |load| load.threads.max(1).into());
        Self { bytes_max, threads, replicas: Vec::new(), sum: Demand::default() }
    }

    pub(super) fn add(&mut self, shard: ShardId, bytes: u64, load: u64) {
        self.replicas.push((shard, Demand { bytes, load }));
        self.sum = Demand { bytes: self.sum.bytes + bytes, load: self.sum.load + load };
    }

    fn strain_at(&self, bytes: u64, load: u64) -> u64 {
        (bytes.saturating_mul(1_000) / self.bytes_max).max(load / self.threads)
    }

    fn strain(&self) -> u64 {
        self.strain_at(self.sum.bytes, self.sum.load)
    }

    /// Returns the strain below which a move from this node is worth making.
    fn relieved_strain(&self) -> u64 {
        let is_by_memory = self.strain_at(self.sum.bytes, 0) == self.strain();
        self.strain().saturating_sub(if is_by_memory { EVEN_PERMILLE } else { EVEN_LOAD_PERMILLE })
    }

    /// Returns the greater strain of this node and `to`, once that has taken over a replica.
    fn strain_after_move(&self, replica: Demand, to: &Self) -> u64 {
        let here = self.strain_at(self.sum.bytes - replica.bytes, self.sum.load - replica.load);
        here.max(to.strain_at(to.sum.bytes + replica.bytes, to.sum.load + replica.load))
    }
}

/// Returns the moves that help, each as a shard with its old and new node: first those from the most strained node, and
/// of them those that help most.
pub(super) fn relieving_moves(nodes: &BTreeMap<NodeId, NodeUsage>) -> impl Iterator<Item = (ShardId, NodeId, NodeId)> {
    let mut strained: Vec<_> = nodes.iter().filter(|(_, usage)| HALF_FULL_PERMILLE < usage.strain()).collect();
    strained.sort_by_key(|(_, usage)| usage.strain());
    strained.into_iter().rev().flat_map(move |(from, source)| {
        let (relieved, mut moves) = (source.relieved_strain(), Vec::new());
        for (to, target) in nodes.iter().filter(|(_, target)| target.strain() < relieved) {
            moves.extend(source.replicas.iter().map(|&(shard, it)| (source.strain_after_move(it, target), shard, *to)));
        }
        moves.retain(|(strain, ..)| *strain < relieved);
        moves.sort_unstable();
        moves.into_iter().map(|(_, shard, to)| (shard, *from, to))
    })
}
