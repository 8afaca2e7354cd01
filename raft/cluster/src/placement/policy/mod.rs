//! Where replicas should go next: a map in, one decision out. It asks nobody and waits for nothing,
//! so a plan is this very code, run to its end on a copy of the map ([`super::plan`]).
//!
//! In this order, each only where nothing before it is left to do:
//!
//! 1. The meta shard has 5 voters, or 3 where there are fewer than 5 nodes. A drained node counts while it is up.
//! 2. Replicas leave nodes that leave: to the heir, if there is one. See [`evacuation`].
//! 3. Every shard has as many replicas as the map asks for, or the greatest odd number that the nodes allow.
//! 4. Two shards that are to be merged come to the same nodes.
//! 5. No shard has two replicas in one zone while another zone has a node without one.
//! 6. Replicas are spread in proportion to the nodes' memory limits: of equal nodes, none has two more than another.
//!    Shards that [split by themselves](super::resharding) differ in size, so their bytes and load are spread instead.
//! 7. No node is to lead two shards more than another.
//!
//! A cluster that began with one node has one replica of each shard until it has three nodes: two would
//! survive no more, and be lost or stand still twice as often. Till then they stay together, too.
//!
//! Of several nodes that could take a replica, one with the memory for it is taken, then the one whose zone has
//! fewest of the shard, then the one with fewest replicas for its memory.
//!
//! # What is kept from moving
//!
//! - A replica comes only to a node that is active, can be reached, runs all replicas that it has,
//!   and has room on its disk. For steps 5 and 6 it must have the memory, too. Steps 3 and 4 are an operator's wish,
//!   whose [plan](super::plan) has counted the memory.
//! - A change begins only while a majority of the old and of the new replicas can be reached
//!   (invariant 9). The shard's leader looks again before each step.
//! - One shard changes at a time for each node that receives. Beyond [`limits::MEMBERSHIP_CHANGES_MAX`] changes, also
//!   one for each node that sends, and one for every two nodes.
//! - A shard stays where it is while it is split or merged.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use steadfast_codec::types::{NodeId, ReplicaId, ShardId};
use steadfast_codec::{CollectMap, limits};
use steadfast_state::entry::membership::MembershipOperationStep;
use steadfast_state::entry::meta::{GroupCreationPhase, ShardRecord};
use steadfast_state::machine::meta::{ClusterMap, NodePhase};

use self::evacuation::Evacuation;
use super::facts::PlacementFacts;
use super::usage::{NodeUsage, relieving_moves};

mod evacuation;

/// How much of its `memory_max` a node is given while there is a choice, in thousandths.
const COMFORTABLE_PERMILLE: u64 = 900;
/// How full nodes get if they cannot stay comfortable. Eviction begins just above.
const TIGHT_PERMILLE: u64 = 980;
/// Voters of the meta shard where there are nodes enough.
const META_VOTERS_MAX: usize = 5;
/// The fewest replicas of a shard, and voters of the meta shard, given enough nodes.
const REPLICAS_MIN: usize = limits::REPLICAS_MIN as usize;

/// The next step in placing replicas on nodes, and the moves of replicas that cannot be made now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PlacementDecision {
    pub(crate) decision: Option<MembershipOperationStep>,
    /// The moves of replicas that should be made and cannot be.
    pub(crate) blocked: Vec<BlockedReplicaMove>,
}

/// Why a replica stays where it should not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockedReplicaMove {
    pub(crate) shard: ShardId,
    pub(crate) why: String,
    pub(crate) needs_another_node: bool,
}

pub(crate) fn next_placement_step(map: &ClusterMap, cluster_state: &PlacementFacts) -> PlacementDecision {
    let founding = map.shards().values().any(|record| record.phase == GroupCreationPhase::Creating);
    if map.is_paused() || founding {
        return PlacementDecision::default();
    }
    let view = PlacementPlannerState::new(map, cluster_state);
    let mut blocked = Vec::new();
    let mut decision = view.adjust_meta_voters(&mut blocked);
    let mut is_evacuating = false;
    if decision.is_none() {
        match view.evacuate_leaving_nodes(&mut blocked) {
            Evacuation::Step(step) => decision = Some(step),
            Evacuation::Waits => is_evacuating = true,
            Evacuation::Rests => {}
        }
    }
    decision = decision.or_else(|| view.add_missing_replicas());
    decision = decision.or_else(|| view.remove_surplus_replicas());
    let is_leaving = |record: &ShardRecord| record.replicas.iter().any(|it| view.is_leaving(it.node()));
    if is_evacuating
        || map.shards().values().any(|it| view.is_changing(it.id()) && is_leaving(it))
        || cluster_state.awaits_sizes(map)
    {
        return PlacementDecision { decision, blocked };
    }
    decision = decision.or_else(|| view.bring_parents_together());
    decision = decision.or_else(|| view.spread_over_zones());
    decision = decision.or_else(|| if view.weighs_bytes() { view.balance_usage() } else { view.balance_replicas() });
    decision = decision.or_else(|| view.balance_preferred_leaders());
    PlacementDecision { decision, blocked }
}

/// Whether no replica is moving, or is about to.
pub(crate) fn is_at_rest(map: &ClusterMap, facts: &PlacementFacts) -> bool {
    map.shards().values().all(|record| record.phase == GroupCreationPhase::Active)
        && map.nodes().values().all(|record| matches!(record.phase, NodePhase::Active | NodePhase::Draining))
        && map.pending_changes().is_empty()
        && facts.unreported.is_empty()
        && !facts.awaits_sizes(map)
        && next_placement_step(map, facts).decision.is_none()
}

/// Whether every data shard has as many replicas as the map asks for.
pub(crate) fn has_replica_count(map: &ClusterMap) -> bool {
    let count = map.replica_count();
    map.shards().iter().all(|(shard, record)| *shard == ShardId::META || record.replicas.len() == count)
}

/// Says why an active node stays short of replicas: its disk is full, or some of its replicas do not run.
pub(crate) fn why_node_lacks_replicas(
    map: &ClusterMap,
    cluster_state: &PlacementFacts,
    node: NodeId,
) -> Option<String> {
    let view = PlacementPlannerState::new(map, cluster_state);
    let own = *view.replica_counts.get(&node).filter(|_| view.is_active(node))?;
    let has_more = |other: &NodeId| view.is_active(*other) && own + 1 < view.replica_counts[other];
    let mut due = view.target_nodes.iter().filter(|(shard, nodes)| {
        let stays = nodes.len() < REPLICAS_MIN && view.active_node_count() < REPLICAS_MIN;
        **shard != ShardId::META && !stays && !nodes.contains(&node) && nodes.iter().any(has_more)
    });
    due.clone().next()?;
    let why = if cluster_state.degraded.contains(&node) {
        "its disk is full, or one of its replicas is not running"
    } else if due.all(|(shard, _)| !cluster_state.has_disk_space_for(node, *shard)) {
        "its disk has no room for them"
    } else {
        return None;
    };
    Some(format!(
        "{node} gets no replicas because {why}; free space there, or remove it: steadfast node \
         remove {}",
        node.0
    ))
}

struct PlacementPlannerState<'a> {
    map: &'a ClusterMap,
    cluster_state: &'a PlacementFacts,
    /// Each shard's nodes once the moves in progress finish.
    target_nodes: BTreeMap<ShardId, Vec<NodeId>>,
    /// How many replicas of data shards each node has.
    replica_counts: BTreeMap<NodeId, usize>,
    /// The bytes of each node, with the replicas that are coming and going.
    held_bytes: BTreeMap<NodeId, u64>,
}

impl<'a> PlacementPlannerState<'a> {
    fn new(map: &'a ClusterMap, cluster_state: &'a PlacementFacts) -> Self {
        let nodes = |replicas: &[ReplicaId]| replicas.iter().map(|it| it.node()).collect::<Vec<_>>();
        let place = |shard: &ShardId| match map.pending_changes().get(shard) {
            Some(change) if !change.is_rolling_back => nodes(&change.replicas),
            Some(_) | None => nodes(&map.shards()[shard].replicas),
        };
        let target_nodes: BTreeMap<_, _> = map.shards().keys().map(|it| (*it, place(it))).collect_map();
        let mut replica_counts: BTreeMap<_, _> = map.nodes().keys().map(|node| (*node, 0)).collect_map();
        let data = target_nodes.iter().filter(|(shard, _)| **shard != ShardId::META);
        for node in data.flat_map(|(_, nodes)| nodes) {
            *replica_counts.entry(*node).or_default() += 1;
        }
        let mut held_bytes: BTreeMap<_, _> = map.nodes().keys().map(|node| (*node, 0)).collect_map();
        for shard in map.shards().keys() {
            for node in nodes(&map.current_and_pending_replicas(*shard)) {
                *held_bytes.entry(node).or_default() += cluster_state.data_bytes([*shard].into_iter());
            }
        }
        Self { map, cluster_state, target_nodes, replica_counts, held_bytes }
    }

    fn phase(&self, node: NodeId) -> Option<NodePhase> {
        self.map.nodes().get(&node).map(|record| record.phase)
    }

    fn is_active(&self, node: NodeId) -> bool {
        self.phase(node) == Some(NodePhase::Active)
    }

    fn active_node_count(&self) -> usize {
        self.map.nodes().keys().filter(|node| self.is_active(**node)).count()
    }

    fn is_leaving(&self, node: NodeId) -> bool {
        matches!(self.phase(node), Some(NodePhase::Leaving { .. }) | None)
    }

    /// Returns the nodes that can take a replica.
    fn eligible_targets(&self) -> impl Iterator<Item = NodeId> + '_ {
        let nodes = self.map.nodes().keys().copied();
        nodes.filter(move |node| self.is_active(*node) && self.cluster_state.is_fit(*node))
    }

    fn count_in_same_zone(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        let zone = |node: &NodeId| self.map.nodes().get(node).map_or("", |it| &it.zone);
        let own = zone(&node);
        nodes.iter().filter(|it| **it != node && !own.is_empty() && zone(it) == own).count()
    }

    /// Returns the shards of which a node has a replica, or is getting one.
    fn shards_on(&self, node: NodeId) -> impl Iterator<Item = ShardId> {
        self.target_nodes.iter().filter(move |(_, nodes)| nodes.contains(&node)).map(|(shard, _)| *shard)
    }

    fn bytes(&self, shard: ShardId) -> u64 {
        self.cluster_state.data_bytes([shard].into_iter())
    }

    /// Returns how many bytes a node can take until it has so many thousandths of its `memory_max`.
    fn room_bytes(&self, node: NodeId, permille: u64) -> u64 {
        self.cluster_state.memory_bytes(node, permille).saturating_sub(self.held_bytes[&node])
    }

    fn permille_full(&self, node: NodeId, more_bytes: u64) -> Option<u64> {
        self.cluster_state.permille_of_memory(node, self.held_bytes[&node] + more_bytes)
    }

    /// Whether a node can hold `shard` beside the replicas that it has, or is getting.
    fn has_memory_for(&self, node: NodeId, shard: ShardId) -> bool {
        !self.cluster_state.unreported.contains(&node) && self.bytes(shard) <= self.room_bytes(node, TIGHT_PERMILLE)
    }

    /// Returns a node's load with `more` further replicas.
    fn load(&self, node: NodeId, more: usize) -> u64 {
        self.cluster_state.load(node, self.replica_counts[&node] + more)
    }

    /// Returns the best node to add to the nodes `staying`, which keep their replicas of `shard`.
    fn best_target_node(&self, shard: ShardId, staying: &[NodeId]) -> Option<NodeId> {
        let free = self.eligible_targets().filter(|node| !staying.contains(node));
        let free = free.filter(|node| self.cluster_state.has_disk_space_for(*node, shard));
        free.min_by_key(|&node| {
            (!self.has_memory_for(node, shard), self.count_in_same_zone(node, staying), self.load(node, 1), node)
        })
    }

    /// Whether a move of a data shard's replica to the node `to` may start now.
    fn can_start_move_to(&self, shard: ShardId, to: NodeId) -> bool {
        let under_way = self.map.pending_changes().iter().filter(|(shard, _)| **shard != ShardId::META);
        let changes: Vec<_> = under_way.collect();
        let comes_to = |shard: &ShardId, replicas: &[ReplicaId]| {
            let old = &self.map.shards()[shard].replicas;
            replicas.iter().any(|it| it.node() == to && !old.contains(it))
        };
        let sender = |shard: &ShardId| self.map.shards()[shard].replicas.first().map(|it| it.node());
        let has_free_pair = changes.len() < self.map.nodes().len() / 2
            && changes.iter().all(|(other, _)| sender(other) != sender(&shard));
        (changes.len() < limits::MEMBERSHIP_CHANGES_MAX || has_free_pair)
            && !changes.iter().any(|(shard, change)| comes_to(shard, &change.replicas))
    }

    fn why_no_reachable_majority(&self, old: &[NodeId], new: &[NodeId]) -> Option<String> {
        let lacking = [old, new].into_iter().find(|nodes| {
            nodes.iter().filter(|node| self.cluster_state.reachable.contains(node)).count() <= nodes.len() / 2
        })?;
        let gone = lacking.iter().filter(|node| !self.cluster_state.reachable.contains(node));
        let gone: Vec<_> = gone.map(ToString::to_string).collect();
        let all: Vec<_> = lacking.iter().map(ToString::to_string).collect();
        Some(format!(
            "no majority of {} is reachable ({} unreachable); start the nodes that are down first, \
             or replace them",
            all.join(", "),
            gone.join(" and ")
        ))
    }

    fn is_changing(&self, shard: ShardId) -> bool {
        self.map.pending_changes().contains_key(&shard) || self.map.unfinished_reshard_of(shard).is_some()
    }

    /// Whether a shard may be moved for no more than a better spread.
    fn is_movable(&self, shard: ShardId) -> bool {
        !self.is_changing(shard) && self.map.operation_resharding(shard).is_none()
    }

    fn data_shards_not_being_changed(&self) -> impl Iterator<Item = (ShardId, &Vec<NodeId>)> {
        let shards = self.target_nodes.iter().map(|(shard, nodes)| (*shard, nodes));
        shards.filter(|(shard, _)| *shard != ShardId::META && !self.is_changing(*shard))
    }

    fn adjust_meta_voters(&self, stuck: &mut Vec<BlockedReplicaMove>) -> Option<MembershipOperationStep> {
        let shard = ShardId::META;
        let old = self.target_nodes.get(&shard).filter(|_| !self.is_changing(shard))?;
        let active = self.active_node_count();
        let least = if active.max(old.len()) < REPLICAS_MIN { 1 } else { REPLICAS_MIN };
        // Every node has a replica of this shard anyway, so a drained one can vote without getting another.
        let is_drained = |node: &NodeId| self.phase(*node) == Some(NodePhase::Draining);
        let drained = self.map.nodes().keys().copied().filter(|it| is_drained(it) && self.cluster_state.is_fit(*it));
        let drained: Vec<NodeId> = drained.collect();
        let has_enough_nodes = least == REPLICAS_MIN && META_VOTERS_MAX <= active + drained.len();
        let wanted = if has_enough_nodes { META_VOTERS_MAX } else { least };
        let mut new: Vec<NodeId> = old.iter().copied().filter(|node| !self.is_leaving(*node)).collect();
        while wanted < new.len() {
            let spare = |node: &&NodeId| {
                let active = self.is_active(**node);
                let near = self.count_in_same_zone(**node, &new);
                (!self.cluster_state.reachable.contains(node), !active, near, **node)
            };
            let spare = *new.iter().max_by_key(spare).expect("there are too many");
            new.retain(|node| *node != spare);
        }
        while new.len() < wanted {
            let drained_taker = drained.iter().copied().find(|node| has_enough_nodes && !new.contains(node));
            let Some(taker) = self.best_target_node(shard, &new).or(drained_taker) else { break };
            new.push(taker);
        }
        if new.len() < least {
            // A cluster that grows to three nodes waits until all can be reached.
            if old.len() < least {
                return None;
            }
            let nodes = if least == 1 { "a node".into() } else { format!("{least} nodes") };
            let why = format!("it needs {nodes}, and {} would be left", new.len());
            stuck.push(BlockedReplicaMove { shard, why, needs_another_node: true });
            return None;
        }
        self.place_or_record_block(shard, old, new, stuck)
    }

    fn add_missing_replicas(&self) -> Option<MembershipOperationStep> {
        let odd_node_count = self.active_node_count().saturating_sub(1) | 1;
        let wanted = self.map.replica_count().min(odd_node_count).max(REPLICAS_MIN);
        let few = self.data_shards_not_being_changed().filter(|(_, old)| old.len() < wanted);
        few.into_iter().find_map(|(shard, old)| {
            let mut new = old.clone();
            while new.len() < wanted {
                new.push(self.best_target_node(shard, &new).filter(|to| self.can_start_move_to(shard, *to))?);
            }
            self.place_if_safe(shard, old, new)
        })
    }

    fn remove_surplus_replicas(&self) -> Option<MembershipOperationStep> {
        let wanted = self.map.replica_count();
        let many = self.data_shards_not_being_changed().filter(|(_, old)| wanted < old.len());
        many.into_iter().find_map(|(shard, old)| {
            let mut new = old.clone();
            while wanted < new.len() {
                // The preferred leader stays if nothing speaks against it.
                let spare = *new.iter().max_by_key(|node| {
                    let is_unfit = !self.eligible_targets().any(|fit| fit == **node);
                    (is_unfit, self.count_in_same_zone(**node, &new), **node != old[0], self.load(**node, 0))
                })?;
                new.retain(|node| *node != spare);
            }
            self.place_if_safe(shard, old, new)
        })
    }

    /// Moves a replica of one of two shards that are to be merged to a node of the other.
    fn bring_parents_together(&self) -> Option<MembershipOperationStep> {
        let running = self.map.operations().values().filter(|record| record.ended.is_none());
        running.into_iter().find_map(|record| {
            let [lower, upper] = record.request.shards_to_replace()[..] else { return None };
            let resting = |shard| self.map.shards().get(&shard).filter(|_| !self.is_changing(shard));
            let (staying, moving) = self.cluster_state.staying_and_moving(resting(lower)?, resting(upper)?);
            let wanted = &self.target_nodes[&staying.id()];
            let old = &self.target_nodes[&moving.id()];
            let from = old.iter().rfind(|it| !wanted.contains(it))?;
            let to = wanted.iter().find(|it| !old.contains(it))?;
            let may_move = !self.is_leaving(*to) && self.can_start_move_to(moving.id(), *to);
            self.place_if_safe(moving.id(), old, with_node_replaced(old, *from, *to)).filter(|_| may_move)
        })
    }

    fn spread_over_zones(&self) -> Option<MembershipOperationStep> {
        let mut shards = self.target_nodes.iter().filter(|(shard, _)| self.is_movable(**shard));
        shards.find_map(|(&shard, old)| {
            // The last of those that share a zone goes: the first are those that should lead.
            let crowded = old.iter().rev().find(|node| 0 < self.count_in_same_zone(**node, old))?;
            let staying: Vec<_> = old.iter().copied().filter(|node| node != crowded).collect();
            let to = self.best_target_node(shard, &staying).filter(|to| self.has_memory_for(*to, shard))?;
            let better = self.count_in_same_zone(to, &staying) < self.count_in_same_zone(*crowded, &staying);
            let new = with_node_replaced(old, *crowded, to);
            let has_turn = shard == ShardId::META || self.can_start_move_to(shard, to);
            if better && has_turn { self.place_if_safe(shard, old, new) } else { None }
        })
    }

    fn balance_replicas(&self) -> Option<MembershipOperationStep> {
        let mut takers: Vec<NodeId> = self.eligible_targets().collect();
        takers.sort_by_cached_key(|node| self.load(*node, 0));
        let with_one_more: Vec<_> = takers.iter().map(|node| (node, self.load(*node, 1))).collect();
        for from in takers.iter().rev() {
            let load = self.load(*from, 0);
            for &(to, _) in with_one_more.iter().filter(|(_, its_load)| *its_load < load) {
                let mut fitting: Vec<_> = self.shards_that_may_move(*from, *to).collect();
                // Shards differ in size, so even counts may be uneven bytes.
                let permille_max = self.permille_full(*from, 0).max(Some(COMFORTABLE_PERMILLE));
                fitting.retain(|(shard, _)| self.permille_full(*to, self.bytes(*shard)) <= permille_max);
                // One that is not led there moves without a change of leader.
                fitting.sort_by_key(|(shard, old)| (self.is_master_of(*from, *shard), old.first() == Some(from)));
                let moved = fitting
                    .into_iter()
                    .find_map(|(shard, old)| self.place_if_safe(shard, old, with_node_replaced(old, *from, *to)));
                if moved.is_some() {
                    return moved;
                }
            }
        }
        None
    }

    /// Returns the data shards whose replica on `from` may go to `to` now, each with its nodes.
    fn shards_that_may_move(&self, from: NodeId, to: NodeId) -> impl Iterator<Item = (ShardId, &Vec<NodeId>)> {
        self.data_shards_not_being_changed().filter(move |(shard, _)| self.may_move(*shard, from, to))
    }

    fn may_move(&self, shard: ShardId, from: NodeId, to: NodeId) -> bool {
        let old = &self.target_nodes[&shard];
        let staying = || old.iter().copied().filter(|it| *it != from).collect::<Vec<_>>();
        REPLICAS_MIN <= old.len()
            && old.contains(&from)
            && !old.contains(&to)
            && self.can_start_move_to(shard, to)
            && self.is_movable(shard)
            && self.count_in_same_zone(to, &staying()) <= self.count_in_same_zone(from, &staying())
            && self.cluster_state.has_disk_space_for(to, shard)
            && self.has_memory_for(to, shard)
    }

    /// Whether Redis Cluster clients send a shard's requests to `node`, which without a replica would have to forward them.
    fn is_master_of(&self, node: NodeId, shard: ShardId) -> bool {
        let slot = self.map.shards()[&shard].slots.first().map(|range| *range.start());
        let groups = self.map.node_groups().filter(|it| 1 < it.groups.len());
        groups.zip(slot).and_then(|(groups, slot)| groups.of_slot(slot)?.nodes.first()) == Some(&node)
    }

    fn weighs_bytes(&self) -> bool {
        self.map.has_auto_shards()
            && self.eligible_targets().all(|it| self.cluster_state.memory_bytes_max.contains_key(&it))
    }

    /// Makes the move that most relieves the most strained node which can be relieved.
    fn balance_usage(&self) -> Option<MembershipOperationStep> {
        let facts = Some(self.cluster_state).filter(|facts| facts.knows_all_sizes(self.map))?;
        let loads = facts.shard_loads();
        let mut nodes: BTreeMap<_, _> = self.eligible_targets().map(|it| (it, NodeUsage::new(facts, it))).collect_map();
        for (shard, its_nodes) in self.target_nodes.iter().filter(|(shard, _)| **shard != ShardId::META) {
            for node in its_nodes {
                if let Some(usage) = nodes.get_mut(node) {
                    usage.add(*shard, facts.shard_bytes[shard], loads.get(shard).copied().unwrap_or(0));
                }
            }
        }
        let moves = || relieving_moves(&nodes).filter(|&(shard, from, to)| self.may_move(shard, from, to));
        let (shard, from, to) =
            moves().find(|&(shard, from, _)| !self.is_master_of(from, shard)).or_else(|| moves().next())?;
        let old = &self.target_nodes[&shard];
        self.place_if_safe(shard, old, with_node_replaced(old, from, to))
    }

    /// Evens out the nodes' counts of preferred leaders where they differ by two, if necessary along a chain of shards
    /// from the busiest node to an idle one. The last shard of the chain moves first.
    fn balance_preferred_leaders(&self) -> Option<MembershipOperationStep> {
        let active = self.map.nodes().keys().copied().filter(|node| self.is_active(*node));
        let mut leads: BTreeMap<NodeId, usize> = active.map(|node| (node, 0)).collect_map();
        for first in self.target_nodes.values().filter_map(|nodes| nodes.first()) {
            leads.entry(*first).and_modify(|count| *count += 1);
        }
        let (most, count) = leads.iter().max_by_key(|(_, count)| **count)?;
        let mut seen = BTreeSet::from([*most]);
        let mut next = VecDeque::from([*most]);
        while let Some(from) = next.pop_front() {
            let shards = self
                .target_nodes
                .iter()
                .filter(|(shard, nodes)| nodes.first() == Some(&from) && !self.is_changing(**shard));
            for (shard, nodes) in shards {
                for to in nodes.iter().filter(|node| leads.contains_key(node)) {
                    if !seen.insert(*to) {
                        continue;
                    }
                    if leads[to] + 1 < *count {
                        let others = nodes.iter().filter(|node| *node != to);
                        let nodes = [to].into_iter().chain(others).copied().collect();
                        return Some(MembershipOperationStep::Place { shard: *shard, nodes });
                    }
                    next.push_back(*to);
                }
            }
        }
        None
    }

    fn place_or_record_block(
        &self,
        shard: ShardId,
        old: &[NodeId],
        new: Vec<NodeId>,
        stuck: &mut Vec<BlockedReplicaMove>,
    ) -> Option<MembershipOperationStep> {
        if new == old {
            return None;
        }
        if let Some(why) = self.why_no_reachable_majority(old, &new) {
            stuck.push(BlockedReplicaMove { shard, why, needs_another_node: false });
            return None;
        }
        Some(MembershipOperationStep::Place { shard, nodes: new })
    }

    fn place_if_safe(&self, shard: ShardId, old: &[NodeId], new: Vec<NodeId>) -> Option<MembershipOperationStep> {
        self.place_or_record_block(shard, old, new, &mut Vec::new())
    }
}

fn with_node_replaced(nodes: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    nodes.iter().map(|node| if *node == from { to } else { *node }).collect()
}
