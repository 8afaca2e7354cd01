//! Where replicas should go next: a map in, one decision out. It asks nobody and waits for nothing,
//! so a plan is this very code, run to its end on a copy of the map ([`super::plan`]).
//!
//! In this order, each only where nothing before it is left to do:
//!
//! 1. The meta shard has 5 voters, or 3 where there are fewer than 5 nodes.
//! 2. Replicas leave nodes that leave: to the heir, if there is one.
//! 3. Every shard has at least 3 replicas.
//! 4. No shard has two replicas in one zone while another zone has a node without one.
//! 5. No node has two replicas more than another.
//! 6. No node is to lead two shards more than another.
//!
//! A cluster that began with one node has one replica of each shard until it has three nodes: two would
//! survive no more, and be lost or stand still twice as often. Till then they stay together, too.
//!
//! Of several nodes that could take a replica, the one is taken whose zone has fewest of the shard,
//! then the one with fewest replicas.
//!
//! # What is kept from moving
//!
//! - A replica comes only to a node that is active, can be reached, runs all replicas that it has,
//!   and has room on its disk.
//! - A change begins only while a majority of the old and of the new replicas can be reached
//!   (invariant 9). The shard's leader looks again before each step.
//! - Of all shards at most [`limits::MEMBERSHIP_CHANGES_MAX`] change at a time, and one for each node
//!   that receives.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use steadfast_codec::limits::{self, SNAPSHOTS_KEPT};
use steadfast_codec::types::{NodeId, ReplicaId, ShardId};
use steadfast_state::entry::membership::Decision;
use steadfast_state::entry::meta::Phase;
use steadfast_state::machine::meta::{Meta, NodePhase};

/// Voters of the meta shard where there are nodes enough.
const META_VOTERS_MAX: usize = 5;
/// The fewest replicas of a shard, and voters of the meta shard, given enough nodes.
const REPLICAS_MIN: usize = limits::REPLICAS_MIN as usize;

/// What to do next.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Next {
    /// The decision, if there is one to make now.
    pub(crate) decision: Option<Decision>,
    /// What should be done and cannot be.
    pub(crate) stuck: Vec<BlockedReplica>,
}

/// Why a replica stays where it should not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockedReplica {
    /// Of which shard.
    pub(crate) shard: ShardId,
    /// Why.
    pub(crate) why: String,
    /// Whether one more node would help.
    pub(crate) wants_node: bool,
}

/// What is seen of the nodes and their shards.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClusterState {
    /// The nodes that can be reached.
    pub(crate) reachable: BTreeSet<NodeId>,
    /// The bytes that the state of each shard counts.
    pub(crate) bytes: BTreeMap<ShardId, u64>,
    /// The nodes that have replicas which do not run.
    pub(crate) ailing: BTreeSet<NodeId>,
    /// The bytes that can still be written to each node's disk, where that is known.
    pub(crate) free_bytes: BTreeMap<NodeId, u64>,
}

impl ClusterState {
    /// Whether a node's disk can take a shard: two snapshots of it, and its log.
    fn has_room(&self, node: NodeId, shard: ShardId) -> bool {
        let bytes = self.bytes.get(&shard).copied().unwrap_or(0);
        let wanted = (SNAPSHOTS_KEPT as u64 + 1).saturating_mul(bytes);
        self.free_bytes.get(&node).is_none_or(|free| wanted <= *free)
    }
}

/// Decides what to do next.
pub(crate) fn next(map: &Meta, cluster_state: &ClusterState) -> Next {
    let founding = map.shards().values().any(|record| record.phase == Phase::Creating);
    if map.is_paused() || founding {
        return Next::default();
    }
    let view = View::new(map, cluster_state);
    let mut stuck = Vec::new();
    let mut decision = view.meta_voters(&mut stuck);
    decision = decision.or_else(|| view.evacuate(&mut stuck));
    decision = decision.or_else(|| view.multiply());
    decision = decision.or_else(|| view.spread_over_zones());
    decision = decision.or_else(|| view.even_out());
    decision = decision.or_else(|| view.even_out_leaders());
    Next { decision, stuck }
}

/// Says why an active node stays short of replicas: its disk is full, or some do not run.
pub(crate) fn held_up(map: &Meta, cluster_state: &ClusterState, node: NodeId) -> Option<String> {
    let view = View::new(map, cluster_state);
    let own = *view.loads.get(&node).filter(|_| view.is_active(node))?;
    let has_more = |other: &NodeId| view.is_active(*other) && own + 1 < view.loads[other];
    let mut due = view.places.iter().filter(|(shard, nodes)| {
        let stays = nodes.len() < REPLICAS_MIN && view.active() < REPLICAS_MIN;
        **shard != ShardId::META && !stays && !nodes.contains(&node) && nodes.iter().any(has_more)
    });
    due.clone().next()?;
    let why = if cluster_state.ailing.contains(&node) {
        "its disk is full, or one of its replicas is not running"
    } else if due.all(|(shard, _)| !cluster_state.has_room(node, *shard)) {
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

struct View<'a> {
    map: &'a Meta,
    cluster_state: &'a ClusterState,
    /// Where the replicas of each shard are to be, once what is on its way has come.
    places: BTreeMap<ShardId, Vec<NodeId>>,
    /// Replicas of each node, those of the meta shard aside.
    loads: BTreeMap<NodeId, usize>,
}

impl<'a> View<'a> {
    fn new(map: &'a Meta, cluster_state: &'a ClusterState) -> Self {
        let nodes =
            |replicas: &[ReplicaId]| replicas.iter().map(|it| it.node()).collect::<Vec<_>>();
        let place = |shard: &ShardId| match map.changes().get(shard) {
            Some(change) if !change.taken_back => nodes(&change.replicas),
            Some(_) | None => nodes(&map.shards()[shard].replicas),
        };
        let places: BTreeMap<_, _> = map.shards().keys().map(|it| (*it, place(it))).collect();
        let mut loads: BTreeMap<_, _> = map.nodes().keys().map(|node| (*node, 0)).collect();
        let data = places.iter().filter(|(shard, _)| **shard != ShardId::META);
        for node in data.flat_map(|(_, nodes)| nodes) {
            *loads.entry(*node).or_default() += 1;
        }
        Self { map, cluster_state, places, loads }
    }

    fn phase(&self, node: NodeId) -> Option<NodePhase> {
        self.map.nodes().get(&node).map(|record| record.phase)
    }

    fn is_active(&self, node: NodeId) -> bool {
        self.phase(node) == Some(NodePhase::Active)
    }

    /// Counts the active nodes.
    fn active(&self) -> usize {
        self.map.nodes().keys().filter(|node| self.is_active(**node)).count()
    }

    fn is_leaving(&self, node: NodeId) -> bool {
        matches!(self.phase(node), Some(NodePhase::Leaving { .. }) | None)
    }

    /// Returns the nodes that can take a replica.
    fn takers(&self) -> impl Iterator<Item = NodeId> + '_ {
        let nodes = self.map.nodes().keys().copied();
        let fit = |it: &NodeId| {
            self.cluster_state.reachable.contains(it) && !self.cluster_state.ailing.contains(it)
        };
        nodes.filter(move |node| self.is_active(*node) && fit(node))
    }

    /// Counts how many of `nodes` are in the zone of `node`.
    fn neighbours(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        let zone = |node: &NodeId| self.map.nodes().get(node).map_or("", |it| &it.zone);
        let own = zone(&node);
        nodes.iter().filter(|it| **it != node && !own.is_empty() && zone(it) == own).count()
    }

    /// Returns the best node to join those of a shard's that stay.
    fn best_taker(&self, shard: ShardId, staying: &[NodeId]) -> Option<NodeId> {
        let free = self.takers().filter(|node| !staying.contains(node));
        let free = free.filter(|node| self.cluster_state.has_room(*node, shard));
        free.min_by_key(|node| (self.neighbours(*node, staying), self.loads[node], *node))
    }

    /// Whether one more change of a data shard may begin that sends a replica to `to`.
    fn has_turn(&self, to: NodeId) -> bool {
        let under_way = self.map.changes().iter().filter(|(shard, _)| **shard != ShardId::META);
        let changes: Vec<_> = under_way.collect();
        let comes_to = |shard: &ShardId, replicas: &[ReplicaId]| {
            let old = &self.map.shards()[shard].replicas;
            replicas.iter().any(|it| it.node() == to && !old.contains(it))
        };
        changes.len() < limits::MEMBERSHIP_CHANGES_MAX
            && !changes.iter().any(|(shard, change)| comes_to(shard, &change.replicas))
    }

    /// Returns why the replicas of a shard cannot go from `old` to `new` nodes, if they cannot.
    fn unsafe_to_change(&self, old: &[NodeId], new: &[NodeId]) -> Option<String> {
        let lacking = [old, new].into_iter().find(|nodes| {
            nodes.iter().filter(|node| self.cluster_state.reachable.contains(node)).count()
                <= nodes.len() / 2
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
        self.map.changes().contains_key(&shard)
    }

    fn data_shards(&self) -> impl Iterator<Item = (ShardId, &Vec<NodeId>)> {
        let shards = self.places.iter().map(|(shard, nodes)| (*shard, nodes));
        shards.filter(|(shard, _)| *shard != ShardId::META && !self.is_changing(*shard))
    }

    fn meta_voters(&self, stuck: &mut Vec<BlockedReplica>) -> Option<Decision> {
        let shard = ShardId::META;
        let old = self.places.get(&shard).filter(|_| !self.is_changing(shard))?;
        let active = self.active();
        let least = if active.max(old.len()) < REPLICAS_MIN { 1 } else { REPLICAS_MIN };
        let wanted = if META_VOTERS_MAX <= active { META_VOTERS_MAX } else { least };
        let mut new: Vec<NodeId> =
            old.iter().copied().filter(|node| !self.is_leaving(*node)).collect();
        while wanted < new.len() {
            let spare = |node: &&NodeId| {
                let (active, near) = (self.is_active(**node), self.neighbours(**node, &new));
                (!self.cluster_state.reachable.contains(node), !active, near, **node)
            };
            let spare = *new.iter().max_by_key(spare).expect("there are too many");
            new.retain(|node| *node != spare);
        }
        while new.len() < wanted {
            let Some(taker) = self.best_taker(shard, &new) else { break };
            new.push(taker);
        }
        if new.len() < least {
            // A cluster that grows to three nodes waits until all can be reached.
            if old.len() < least {
                return None;
            }
            let nodes = if least == 1 { "a node".into() } else { format!("{least} nodes") };
            let why = format!("it needs {nodes}, and {} would be left", new.len());
            stuck.push(BlockedReplica { shard, why, wants_node: true });
            return None;
        }
        self.place(shard, old, new, stuck)
    }

    fn evacuate(&self, stuck: &mut Vec<BlockedReplica>) -> Option<Decision> {
        for (shard, old) in self.data_shards() {
            let Some(at) = old.iter().position(|node| self.is_leaving(*node)) else { continue };
            let heir = match self.phase(old[at]) {
                Some(NodePhase::Leaving { heir }) => heir.filter(|heir| !old.contains(heir)),
                Some(_) | None => None,
            };
            if heir.is_some_and(|heir| self.phase(heir) == Some(NodePhase::Joining)) {
                continue;
            }
            let heir = heir.filter(|heir| {
                self.takers().any(|taker| taker == *heir)
                    && self.cluster_state.has_room(*heir, shard)
            });
            let staying: Vec<_> = old.iter().copied().filter(|node| *node != old[at]).collect();
            let Some(to) = heir.or_else(|| self.best_taker(shard, &staying)) else {
                let why = format!(
                    "no other node can take the replica on {}: each has one, is draining, has no room on its disk, or cannot be reached; add a node first",
                    old[at]
                );
                stuck.push(BlockedReplica { shard, why, wants_node: true });
                continue;
            };
            if !self.has_turn(to) {
                continue;
            }
            let decision = self.place(shard, old, exchanged(old, old[at], to), stuck);
            if decision.is_some() {
                return decision;
            }
        }
        None
    }

    /// Gives a shard more replicas where it has fewer than it should.
    fn multiply(&self) -> Option<Decision> {
        let few = self.data_shards().filter(|(_, old)| old.len() < REPLICAS_MIN);
        few.into_iter().find_map(|(shard, old)| {
            let mut new = old.clone();
            while new.len() < REPLICAS_MIN {
                new.push(self.best_taker(shard, &new).filter(|to| self.has_turn(*to))?);
            }
            self.place_if_safe(shard, old, new)
        })
    }

    fn spread_over_zones(&self) -> Option<Decision> {
        let mut shards = self.places.iter().filter(|(shard, _)| !self.is_changing(**shard));
        shards.find_map(|(&shard, old)| {
            // The last of those that share a zone goes: the first are those that should lead.
            let crowded = old.iter().rev().find(|node| 0 < self.neighbours(**node, old))?;
            let staying: Vec<_> = old.iter().copied().filter(|node| node != crowded).collect();
            let to = self.best_taker(shard, &staying)?;
            let better = self.neighbours(to, &staying) < self.neighbours(*crowded, &staying);
            let new = exchanged(old, *crowded, to);
            let has_turn = shard == ShardId::META || self.has_turn(to);
            if better && has_turn { self.place_if_safe(shard, old, new) } else { None }
        })
    }

    fn even_out(&self) -> Option<Decision> {
        let mut takers: Vec<NodeId> = self.takers().collect();
        takers.sort_by_key(|node| self.loads[node]);
        for from in takers.iter().rev() {
            for to in takers.iter().take_while(|to| self.loads[to] + 1 < self.loads[from]) {
                if !self.has_turn(*to) {
                    continue;
                }
                let fits = |shard: ShardId, old: &[NodeId]| {
                    let staying: Vec<_> = old.iter().copied().filter(|it| it != from).collect();
                    REPLICAS_MIN <= old.len()
                        && old.contains(from)
                        && !old.contains(to)
                        && self.neighbours(*to, &staying) <= self.neighbours(*from, &staying)
                        && self.cluster_state.has_room(*to, shard)
                };
                let mut fitting: Vec<_> =
                    self.data_shards().filter(|(shard, old)| fits(*shard, old)).collect();
                // One that is not led there moves without a change of leader.
                fitting.sort_by_key(|(_, old)| old.first() == Some(from));
                let moved = fitting.into_iter().find_map(|(shard, old)| {
                    self.place_if_safe(shard, old, exchanged(old, *from, *to))
                });
                if moved.is_some() {
                    return moved;
                }
            }
        }
        None
    }

    /// Evens out preferred leaders that differ by two, if necessary along a chain of shards from
    /// the busiest node to an idle one. The last shard of the chain moves first.
    fn even_out_leaders(&self) -> Option<Decision> {
        let active = self.map.nodes().keys().copied().filter(|node| self.is_active(*node));
        let mut leads: BTreeMap<NodeId, usize> = active.map(|node| (node, 0)).collect();
        for first in self.places.values().filter_map(|nodes| nodes.first()) {
            leads.entry(*first).and_modify(|count| *count += 1);
        }
        let (most, count) = leads.iter().max_by_key(|(_, count)| **count)?;
        let mut seen = BTreeSet::from([*most]);
        let mut next = VecDeque::from([*most]);
        while let Some(from) = next.pop_front() {
            let shards = self.places.iter().filter(|(shard, nodes)| {
                nodes.first() == Some(&from) && !self.is_changing(**shard)
            });
            for (shard, nodes) in shards {
                for to in nodes.iter().filter(|node| leads.contains_key(node)) {
                    if !seen.insert(*to) {
                        continue;
                    }
                    if leads[to] + 1 < *count {
                        let others = nodes.iter().filter(|node| *node != to);
                        let nodes = [to].into_iter().chain(others).copied().collect();
                        return Some(Decision::Place { shard: *shard, nodes });
                    }
                    next.push_back(*to);
                }
            }
        }
        None
    }

    fn place(
        &self,
        shard: ShardId,
        old: &[NodeId],
        new: Vec<NodeId>,
        stuck: &mut Vec<BlockedReplica>,
    ) -> Option<Decision> {
        if new == old {
            return None;
        }
        if let Some(why) = self.unsafe_to_change(old, &new) {
            stuck.push(BlockedReplica { shard, why, wants_node: false });
            return None;
        }
        Some(Decision::Place { shard, nodes: new })
    }

    fn place_if_safe(&self, shard: ShardId, old: &[NodeId], new: Vec<NodeId>) -> Option<Decision> {
        self.place(shard, old, new, &mut Vec::new())
    }
}

/// Returns `nodes` with `to` in the place of `from`.
fn exchanged(nodes: &[NodeId], from: NodeId, to: NodeId) -> Vec<NodeId> {
    nodes.iter().map(|node| if *node == from { to } else { *node }).collect()
}
