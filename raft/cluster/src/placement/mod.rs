//! Replica placement, as pure functions. [`initial_placement`] lays out a new cluster; the result goes into the
//! map, so it may differ between releases. [`policy`] decides later moves, and [`plan`] previews
//! them. [`node_groups`] matches the masters of Redis Cluster clients with the result.
//!
//! ```text
//!   3 nodes, 6 shards        first   second  third
//!     s0 (meta)                1       2       3        node 1 dies:
//!     s1                       2       3       1          s0 -> 2
//!     s2                       3       2       1          s3 -> 3
//!     s3                       1       3       2          s6 -> 2
//! ```
//!
//! The first replica that is up should lead. Leading costs most, so leaders are spread: no node
//! leads more than one shard above another, with all nodes up or any one down.
//!
//! - *First*: round robin.
//! - *Second*: each shard of a node goes to the other node that would lead the fewest without it.
//! - *The rest*: to the nodes with the fewest replicas. With few shards per node the counts can be
//!   somewhat uneven; a test says by how much.
//!
//! The meta shard has a replica on every node (decision 17). A single node has one replica of each shard.

use std::ops::RangeInclusive;

use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ReplicaId, ShardId, Slot, SlotMapEpoch};
use steadfast_state::entry::meta::{GroupCreationPhase, ShardRecord};

pub(crate) mod facts;
pub mod memory;
pub(crate) mod node_groups;
pub mod plan;
pub(crate) mod policy;
pub(crate) mod resharding;
mod usage;

pub(crate) const FIRST_EPOCH: SlotMapEpoch = ShardRecord::FIRST_EPOCH;
/// The counter in the id of each replica that a new cluster starts with.
pub(crate) const FIRST_COUNTER: u32 = 1;

/// Places the meta shard and `shards` more, each with `replicas` replicas.
///
/// # Panics
///
/// If there are no nodes, fewer nodes than replicas, or a number is out of bounds.
pub(crate) fn initial_placement(nodes: &[NodeId], shards: u32, replicas: usize) -> Vec<ShardRecord> {
    assert!((1..=nodes.len()).contains(&replicas), "{replicas} replicas on {} nodes", nodes.len());
    let slots = split_slots(shards);
    let orders = replica_preference_orders(nodes.len(), 1 + shards as usize, replicas);
    let record = |(order, shard): (Vec<usize>, u32)| ShardRecord {
        group: GroupId::first_attempt(ShardId(shard)),
        // The meta shard serves, or the map would not be there.
        phase: if shard == ShardId::META.0 { GroupCreationPhase::Active } else { GroupCreationPhase::Creating },
        replicas: order.iter().map(|&at| ReplicaId::new(nodes[at], FIRST_COUNTER)).collect(),
        slots: match shard.checked_sub(1) {
            None => Vec::new(),
            Some(at) => vec![slots[at as usize].clone()],
        },
        epoch: FIRST_EPOCH,
    };
    orders.into_iter().zip(0..).map(record).collect()
}

/// Returns, for each shard, the nodes of its replicas in order of preference. Nodes are numbers
/// below `nodes`; shard 0 is on all of them.
fn replica_preference_orders(nodes: usize, shards: usize, replicas: usize) -> Vec<Vec<usize>> {
    let first = |shard: usize| shard % nodes;
    let mut leads = vec![0; nodes];
    (0..shards).for_each(|shard| leads[first(shard)] += 1);
    // By the node that is down: how many shards each of the others leads then.
    let mut leads_without = vec![leads; nodes];
    let mut has = vec![0; nodes];
    let mut orders = Vec::with_capacity(shards);
    for shard in 0..shards {
        let wanted = if shard == 0 { nodes } else { replicas };
        let mut order = vec![first(shard)];
        if 1 < wanted {
            order.push(least_loaded_node(&leads_without[first(shard)], &has, &order));
            leads_without[first(shard)][order[1]] += 1;
        }
        order.iter().for_each(|&node| has[node] += 1);
        while order.len() < wanted {
            let next = least_loaded_node(&has, &has, &order);
            has[next] += 1;
            order.push(next);
        }
        orders.push(order);
    }
    orders
}

/// Returns the node that is lowest in `counts` and not in `order`. Ties go to the node that is lowest in `second`, and
/// then to the next node after the first in `order`.
fn least_loaded_node(counts: &[usize], second: &[usize], order: &[usize]) -> usize {
    let nodes = counts.len();
    let round = (1..nodes).map(|step| (order[0] + step) % nodes);
    let free = round.filter(|node| !order.contains(node));
    free.min_by_key(|&node| (counts[node], second[node])).expect("there are more nodes than replicas so far")
}

/// Cuts all slots into `shards` ranges, in order, whose lengths differ by at most one.
fn split_slots(shards: u32) -> Vec<RangeInclusive<Slot>> {
    assert!((1..=limits::SHARDS_MAX).contains(&shards), "{shards} shards");
    let start = |at: u32| at * u32::from(Slot::COUNT) / shards;
    let slot = |number: u32| u16::try_from(number).ok().and_then(Slot::new).expect("the slots are split, not added to");
    (0..shards).map(|at| slot(start(at))..=slot(start(at + 1) - 1)).collect()
}

#[cfg(test)]
mod tests;
