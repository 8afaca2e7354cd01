//! Which nodes Redis Cluster clients take for masters, and of which slots (decision 22).
//!
//! ```text
//!   a master stops serving     another node of its group takes its place
//!   a node begins to leave     its group's newest node takes over, and the others redirect their clients
//!   a node comes or goes       it joins the smallest group, or leaves its own to the newest of those that forward least
//!   ... and replicas rest      the slots are divided anew, if the number of groups changes or much is gained
//! ```
//!
//! # Invariants
//!
//! 1. Each slot is in one group, and so is each node that has joined and has the port for these clients.
//! 2. Slots stay in their groups unless a node has come or gone: clients keep their maps for ever.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use steadfast_codec::SlotSet;
use steadfast_codec::types::{NodeId, Slot};
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::entry::node_groups::{NodeGroup, NodeGroups};
use steadfast_state::machine::meta::{ClusterMap, NodePhase};

use super::split_slots;

/// A group outlasts two of its nodes, so it has one in each of three zones.
const GROUP_NODES_MIN: usize = 3;
/// The slots are divided anew if 1/N of them then need no forwarding any more.
const GAIN_DIVISOR: u64 = 10;
/// A group takes 1/N more than its share of the slots if its master has their replicas.
const IMBALANCE_DIVISOR: u64 = 5;
/// How many sets of masters the search keeps at each step. Up to eleven nodes, it then overlooks none.
const CANDIDATES_MAX: usize = 200;

/// Returns what should replace the groups of `map`, if anything. `is_at_rest` says whether replicas will stay put.
/// If the cluster `is_new`, no client has a map of an earlier release. `has_port` says, for the nodes that have
/// reported it, whether they have the port for cluster clients.
pub(crate) fn next_node_groups(
    map: &ClusterMap,
    serving: &BTreeSet<NodeId>,
    has_port: &BTreeMap<NodeId, bool>,
    is_new: bool,
    is_at_rest: impl FnOnce() -> bool,
) -> Option<NodeGroups> {
    let planner = GroupPlanner { map, serving, has_port };
    if serving.is_empty() || planner.members().next().is_none() {
        return None;
    }
    let recorded = map.node_groups().map(|it| NodeGroups::clone(it)).unwrap_or_default();
    let mut next = recorded.clone();
    planner.update_members(&mut next.groups);
    next.is_matched &= next.groups == recorded.groups;
    for (group, before) in next.groups.iter_mut().zip(&recorded.groups) {
        let master = before.nodes[0];
        if let Some(at) = planner.heir_position(before, group) {
            group.nodes[..=at].rotate_right(1);
            next.redirecting.extend(&group.nodes);
        } else if !group.nodes.contains(&master) || !serving.contains(&master) {
            planner.choose_master(group);
        }
    }
    next.redirecting.sort_unstable();
    next.redirecting.dedup();
    let is_urgent = next.groups.iter().any(|it| it.nodes.is_empty()) || next.groups.is_empty() && planner.count() == 1;
    if is_urgent || !next.is_matched && is_at_rest() {
        let formed = planner.form(&next.groups);
        if is_urgent || planner.is_worth_regrouping(&next.groups, &formed) {
            (next.groups, next.regroupings) = (formed, next.regroupings + 1);
            next.redirecting = planner.members().filter(|_| !is_new || 1 < next.regroupings).collect();
        }
        planner.even_out(&mut next.groups);
        next.is_matched = !is_urgent || next.groups.len() == 1;
    }
    next.redirecting.retain(|node| next.groups.iter().any(|group| group.nodes[1..].contains(node)));
    (next != recorded).then(|| NodeGroups { version: recorded.version + 1, ..next })
}

struct GroupPlanner<'a> {
    map: &'a ClusterMap,
    /// The nodes that can be masters now.
    serving: &'a BTreeSet<NodeId>,
    has_port: &'a BTreeMap<NodeId, bool>,
}

/// Slots that go to one group, and the nodes that have their replicas.
struct SlotRun {
    slots: RangeInclusive<Slot>,
    holders: Vec<NodeId>,
}

impl SlotRun {
    fn len(&self) -> u64 {
        Slot::count_in(&self.slots)
    }
}

impl GroupPlanner<'_> {
    fn members(&self) -> impl Iterator<Item = NodeId> {
        let joined = self.map.nodes().iter().filter(|(_, record)| record.phase != NodePhase::Joining);
        joined.map(|(node, _)| *node).filter(|node| self.counts_as_having_port(*node))
    }

    /// A node that has not reported stays in or out of the groups, so that a new leader of shard 0 changes nothing.
    fn counts_as_having_port(&self, node: NodeId) -> bool {
        let is_listed =
            || self.map.node_groups().is_none_or(|it| it.groups.iter().any(|group| group.nodes.contains(&node)));
        self.has_port.get(&node).copied().unwrap_or_else(is_listed)
    }

    fn data_shards(&self) -> impl Iterator<Item = &ShardRecord> {
        self.map.shards().values().filter(|record| !record.slots.is_empty())
    }

    /// Returns how many groups there should be. More masters than shards help only if shards are yet to be split.
    fn count(&self) -> usize {
        let shards = if self.map.has_auto_shards() { usize::MAX } else { self.data_shards().count() };
        (self.members().count() / GROUP_NODES_MIN).min(shards).max(1)
    }

    /// Returns how many of `slots` have a replica on `node`, which can so come to lead them.
    fn local_slots(&self, node: NodeId, slots: &SlotSet) -> u64 {
        let held = self.data_shards().filter(|record| record.replicas.iter().any(|it| it.node() == node));
        held.map(|record| slots.within(&record.slots).count()).sum()
    }

    fn slots_at_masters(&self, groups: &[NodeGroup]) -> u64 {
        groups.iter().map(|group| self.local_slots(group.nodes[0], &group.slots)).sum()
    }

    fn is_worth_regrouping(&self, groups: &[NodeGroup], formed: &[NodeGroup]) -> bool {
        let gain_min = u64::from(Slot::COUNT) / GAIN_DIVISOR;
        groups.len() != formed.len()
            || 1 < groups.len() && self.slots_at_masters(groups) + gain_min < self.slots_at_masters(formed)
    }

    /// Drops the nodes that have gone, and adds those that have come. A successor joins the node that it replaces.
    fn update_members(&self, groups: &mut [NodeGroup]) {
        let mut free = self.members_outside(groups);
        for group in &mut *groups {
            group.nodes.retain(|node| self.map.nodes().contains_key(node) && self.counts_as_having_port(*node));
            let replaces_one = |new: &mut NodeId| {
                let phase = NodePhase::Leaving { replacement: Some(*new) };
                group.nodes.iter().any(|node| self.map.nodes()[node].phase == phase)
            };
            let successors: Vec<_> = free.extract_if(.., replaces_one).collect();
            group.nodes.extend(successors);
        }
        self.fill(groups);
    }

    fn members_outside(&self, groups: &[NodeGroup]) -> Vec<NodeId> {
        self.members().filter(|node| groups.iter().all(|group| !group.nodes.contains(node))).collect()
    }

    /// Has the smallest group take a node that is in none, until none is left: one from another zone, with its replicas.
    fn fill(&self, groups: &mut [NodeGroup]) {
        let zone = |node: &NodeId| &self.map.nodes()[node].zone;
        let mut free = self.members_outside(groups);
        while let Some(group) = groups.iter_mut().min_by_key(|group| group.nodes.len()) {
            let rank = |node: &NodeId| {
                let near = group.nodes.iter().filter(|it| !zone(node).is_empty() && zone(it) == zone(node)).count();
                (near, Reverse(self.local_slots(*node, &group.slots)))
            };
            let Some(best) = (0..free.len()).min_by_key(|at| rank(&free[*at])) else { return };
            group.nodes.push(free.remove(best));
        }
    }

    /// Moves replicas from the largest groups to those that have too few.
    fn even_out(&self, groups: &mut [NodeGroup]) {
        while groups.iter().any(|group| group.nodes.len() < GROUP_NODES_MIN)
            && let Some(largest) = groups.iter_mut().max_by_key(|group| group.nodes.len())
            && GROUP_NODES_MIN < largest.nodes.len()
        {
            largest.nodes.pop();
            self.fill(groups);
        }
    }

    /// Returns who must be the master because a node is leaving the group, or has just left: the newest that stays, such
    /// as a successor. Some clients read the map only after `MOVED`, and would in time know no node but their master.
    fn heir_position(&self, before: &NodeGroup, group: &NodeGroup) -> Option<usize> {
        let phase = |node: &NodeId| self.map.nodes()[node].phase;
        let stays = |node: &NodeId| phase(node) == NodePhase::Active && self.serving.contains(node);
        let is_ready_to_leave = |node| {
            let has_joined = |successor| group.nodes.contains(&successor) && stays(&successor);
            matches!(phase(node), NodePhase::Leaving { replacement } if replacement.is_none_or(has_joined))
        };
        let staying = group.nodes.iter().enumerate().filter(|(_, node)| stays(node));
        let heir = if group.nodes.iter().any(is_ready_to_leave) {
            staying.max_by_key(|(_, node)| **node)
        } else if before.nodes.iter().any(|node| !group.nodes.contains(node)) {
            // This one stays the master, so it must not forward more than another would.
            staying.max_by_key(|(_, node)| (self.local_slots(**node, &group.slots), **node))
        } else {
            None
        };
        heir.map(|(at, _)| at)
    }

    /// Puts the best of a group's serving nodes first. Sentinel's clients draw the leaders to their master too.
    fn choose_master(&self, group: &mut NodeGroup) {
        let first_shard = self.data_shards().min_by_key(|record| *record.slots[0].start());
        let rank = |node: NodeId| {
            (
                self.map.nodes()[&node].phase == NodePhase::Active,
                self.map.sentinel_master().is_some_and(|it| it.node == node && group.slots.is_all()),
                self.local_slots(node, &group.slots),
                first_shard.and_then(|record| record.replicas.iter().rev().position(|it| it.node() == node)),
            )
        };
        let serving = (0..group.nodes.len()).filter(|at| self.serving.contains(&group.nodes[*at]));
        if let Some(best) = serving.max_by_key(|at| rank(group.nodes[*at])) {
            group.nodes[..=best].rotate_right(1);
        }
    }

    /// Divides nodes and slots anew. Of equally good masters, those of the `earlier` groups stay.
    fn form(&self, earlier: &[NodeGroup]) -> Vec<NodeGroup> {
        let is_earlier_master = |node: &&NodeId| earlier.iter().any(|group| group.nodes.first() == Some(node));
        if self.count() == 1 {
            let mut group = NodeGroup { nodes: self.members().collect(), slots: SlotSet::all() };
            match group.nodes.iter().position(|node| is_earlier_master(&node)) {
                Some(at) => group.nodes[..=at].rotate_right(1),
                None => self.choose_master(&mut group),
            }
            return vec![group];
        }
        let runs = self.slot_runs();
        let divisions = self.candidate_masters(&runs).into_iter().map(|masters| {
            let (groups, local_slots) = divide_slots(&runs, &masters, earlier);
            (groups, (local_slots, masters.iter().filter(is_earlier_master).count()))
        });
        let (mut groups, _) = divisions.min_by_key(|(_, rank)| Reverse(*rank)).expect("there are enough nodes");
        self.fill(&mut groups);
        groups
    }

    /// Returns the shards' slots, or equal runs if there are too few shards for all groups.
    fn slot_runs(&self) -> Vec<SlotRun> {
        let mut ranges: Vec<_> = self.data_shards().flat_map(|record| record.slots.clone()).collect();
        if ranges.len() < self.count() {
            ranges = split_slots(u32::try_from(self.count()).expect("nodes are few"));
        }
        let run = |slots: RangeInclusive<Slot>| {
            let owners = self.data_shards().filter(|record| record.owns(*slots.start()));
            SlotRun { holders: owners.flat_map(|record| &record.replicas).map(|it| it.node()).collect(), slots }
        };
        ranges.into_iter().map(run).collect()
    }

    /// Returns sets of masters that together have replicas of most slots, by a beam search.
    fn candidate_masters(&self, runs: &[SlotRun]) -> Vec<Vec<NodeId>> {
        let mut nodes: Vec<_> = self.members().filter(|node| self.serving.contains(node)).collect();
        if nodes.len() < self.count() {
            nodes = self.members().collect();
        }
        let mut sets = vec![Vec::new()];
        for _ in 0..self.count() {
            let mut larger = BTreeSet::new();
            for set in &sets {
                let missed: Vec<_> = runs.iter().filter(|run| !run.holders.iter().any(|it| set.contains(it))).collect();
                for node in nodes.iter().filter(|node| !set.contains(node)) {
                    let missed_slots: u64 =
                        missed.iter().filter(|it| !it.holders.contains(node)).map(|it| it.len()).sum();
                    let mut set = [&set[..], &[*node]].concat();
                    set.sort_unstable();
                    larger.insert((missed_slots, set));
                }
            }
            sets = larger.into_iter().take(CANDIDATES_MAX).map(|(_, set)| set).collect();
        }
        sets
    }
}

/// Gives each master about as many slots, if possible of its own replicas, and then of its `earlier` group. Also
/// returns how many slots are of its own replicas.
fn divide_slots(runs: &[SlotRun], masters: &[NodeId], earlier: &[NodeGroup]) -> (Vec<NodeGroup>, u64) {
    let share = u64::from(Slot::COUNT) / masters.len() as u64;
    let is_held = |run: &SlotRun, at: usize| run.holders.contains(&masters[at]);
    let mut runs: Vec<_> = runs.iter().collect();
    // Those with the least choice go first, and those that no master has fill the gaps.
    runs.sort_by_cached_key(|run| {
        let choices = (0..masters.len()).filter(|at| is_held(run, *at)).count();
        (choices == 0, choices, Reverse(run.len()))
    });
    let (mut given, mut loads, mut local_slots) = (vec![Vec::new(); masters.len()], vec![0; masters.len()], 0);
    for (index, run) in runs.iter().enumerate() {
        let is_needed_by_empty_group = runs.len() - index <= loads.iter().filter(|load| **load == 0).count();
        let fits =
            |load| load == 0 || !is_needed_by_empty_group && load + run.len() <= share + share / IMBALANCE_DIVISOR;
        let owners =
            earlier.iter().find(|group| group.slots.contains(*run.slots.start())).map_or(&[][..], |it| &it.nodes);
        let rank = |&at: &usize| {
            let (is_held, fits) = (is_held(run, at), fits(loads[at]));
            (!(is_held && fits), !(owners.contains(&masters[at]) && fits), loads[at], !is_held)
        };
        let at = (0..masters.len()).min_by_key(rank).expect("there are masters");
        loads[at] += run.len();
        local_slots += if is_held(run, at) { run.len() } else { 0 };
        given[at].push(run.slots.clone());
    }
    let group =
        |(master, slots): (&NodeId, Vec<_>)| NodeGroup { nodes: vec![*master], slots: slots.into_iter().collect() };
    (masters.iter().zip(given).map(group).collect(), local_slots)
}
