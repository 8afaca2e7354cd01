//! Dry runs: the policy is run to its end on a copy of the map, as if each change were instant.

use std::ops::RangeInclusive;

use steadfast_client::api::units::format_size;
use steadfast_codec::limits;
use steadfast_codec::types::{MembershipOperationId, NodeId, ReplicaId, ShardId, Slot, SlotMapEpoch};
use steadfast_state::entry::membership::{
    MembershipOperationStep, MembershipRequest, PendingShardReplicaChange, ReshardPhase,
};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::reshards::Reshard;
use steadfast_state::machine::meta::{ClusterMap, MembershipOperationRecord, NodePhase, NodeRecord};

use super::facts::PlacementFacts;
use super::memory::PlannedNodeMemory;
use super::policy::{self, BlockedReplicaMove};

/// Stands for a node that has no id yet.
pub(crate) const JOINING_NODE: NodeId = NodeId(0);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementPlan {
    /// The version of the cluster map that the plan was made on. The plan is void on any other version.
    pub map_version: SlotMapEpoch,
    /// The changes of shards' members, in the order in which they would begin.
    pub changes: Vec<PlannedReplicaMove>,
    /// The shards that block the request, with reasons. Empty: the request is allowed.
    pub blocked: Vec<PlacementBlockingShard>,
    /// Non-blocking problems.
    pub warnings: Vec<String>,
    /// Each node's data before and after the changes. Empty if there are no changes.
    pub memory: Vec<PlannedNodeMemory>,
    /// The slots of the shards that a split or merge begins.
    pub children: Vec<RangeInclusive<Slot>>,
    /// Whether shards are split to make room. The warnings name them.
    pub makes_room: bool,
}

impl PlacementPlan {
    /// Turns what blocks the plan for lack of memory into warnings.
    pub fn allow_eviction(&mut self) {
        self.warnings.extend(self.blocked.extract_if(.., |it| it.lacks_memory).map(|it| it.why));
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedReplicaMove {
    pub shard: ShardId,
    /// The nodes that vote now.
    pub from: Vec<NodeId>,
    /// The nodes that would vote afterwards.
    pub to: Vec<NodeId>,
    /// Bytes that new replicas are sent.
    pub bytes: u64,
    /// How many of the nodes in `to` can be reached now.
    pub reachable: usize,
    /// How many of the reachable nodes in `to` the shard could lose after the move, and still serve.
    pub tolerated_failures: usize,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlacementBlockingShard {
    pub shard: ShardId,
    /// Why the shard blocks the request, and what would help.
    pub why: String,
    pub needs_another_node: bool,
    /// Whether the shard's new replica would overfill its node, which an operator may accept.
    pub lacks_memory: bool,
}

/// Returns the plan for one request, or several removals. `None`: `map` does not allow them at all. `cluster_state` has the memory
/// limit of a node that is to join under [`JOINING_NODE`].
pub(crate) fn plan_requests(
    map: &ClusterMap,
    requests: &[MembershipRequest],
    cluster_state: &PlacementFacts,
) -> Option<PlacementPlan> {
    let request = requests.first()?;
    let mut after = requests.iter().try_fold(map.clone(), |map, request| begin(&map, request.clone()))?;
    let mut cluster_state = cluster_state.clone();
    if let MembershipRequest::Add { .. } | MembershipRequest::Replace { .. } = request {
        let node = after.last_node_id();
        cluster_state.reachable.insert(node);
        let bytes_max = cluster_state.memory_bytes_max.remove(&JOINING_NODE);
        cluster_state.memory_bytes_max.extend(bytes_max.map(|bytes| (node, bytes)));
        after = after.preview(&MetaCommand::Joined { node })?;
    }
    if after.is_paused() {
        // What is wrong once placement goes on is wrong now.
        after = begin(&after, MembershipRequest::Resume)?;
    }
    let is_drain = matches!(request, MembershipRequest::Drain { .. });
    let unled = if is_drain { shards_without_eligible_leader(&after, &cluster_state) } else { Vec::new() };
    let PolicyRun { mut changes, blocked: mut stuck, splits, map: after, facts: cluster_state } =
        PolicyRun::to_completion(after, &cluster_state);
    if let MembershipRequest::SetReplicas { count } = request {
        stuck.extend(shards_left_with_other_count(map, &changes, usize::from(*count)));
    }
    let blocked = stuck.into_iter().chain(unled);
    let blocked = blocked.map(|BlockedReplicaMove { shard, why, needs_another_node }| PlacementBlockingShard {
        shard,
        why,
        needs_another_node,
        lacks_memory: false,
    });
    let mut blocked = match request {
        // These remove no replica, and a new node may be just what a stalled shard needs.
        MembershipRequest::Add { .. }
        | MembershipRequest::Undrain { .. }
        | MembershipRequest::Pause
        | MembershipRequest::Resume
        | MembershipRequest::Split { .. }
        | MembershipRequest::Merge { .. }
        | MembershipRequest::SetAutoShards { .. } => Vec::new(),
        MembershipRequest::Replace { .. } => {
            let before = PolicyRun::to_completion(map.clone(), &cluster_state).blocked;
            blocked.filter(|it| !before.iter().any(|stuck| stuck.shard == it.shard)).collect()
        }
        MembershipRequest::Remove { .. } | MembershipRequest::Drain { .. } | MembershipRequest::SetReplicas { .. } => {
            blocked.collect()
        }
    };
    if is_drain {
        // It moves nothing by itself: what others have asked for is no news of it.
        let (to_come, _) = remaining_changes(map, &cluster_state);
        changes.retain(|change| !to_come.contains(change));
    }
    let memory = if changes.is_empty() { Vec::new() } else { PlannedNodeMemory::of_nodes(map, &after, &cluster_state) };
    if blocked.is_empty() {
        blocked = memory
            .iter()
            .filter_map(|node| shard_that_overfills(*node, map, request, &changes, &cluster_state))
            .collect();
    }
    let makes_room = !splits.is_empty();
    let mut warnings = [warnings_for(map, request, &cluster_state), splits].concat();
    if let (None, Some((shard, zone))) = (majority_in_one_zone(map), majority_in_one_zone(&after)) {
        warnings.push(format!("zone {zone} gets most replicas of {shard}, so the cluster no longer survives its loss"));
    }
    let children = map.slots_of_children(request).unwrap_or_default();
    Some(PlacementPlan { map_version: map.version(), changes, blocked, warnings, memory, children, makes_room })
}

/// Says why the node that `plan` adds cannot take a replica that is meant for it, if its disk has so much free.
pub(crate) fn why_new_disk_is_too_small(
    map: &ClusterMap,
    plan: &PlacementPlan,
    facts: &PlacementFacts,
    free_bytes: u64,
) -> Option<String> {
    let arriving = plan.changes.iter().filter(|it| it.to.iter().any(|node| !map.nodes().contains_key(node)));
    let (needed_bytes, shard) = arriving.map(|it| (facts.disk_bytes_for(it.shard), it.shard)).max()?;
    let [free, needed] = [free_bytes, needed_bytes].map(format_size);
    (free_bytes < needed_bytes).then(|| {
        format!(
            "the disk of the new node has {free} free, but a replica of shard {shard} needs {needed}; nothing was \
             started; free some space there, or give the node a larger disk"
        )
    })
}

fn majority_in_one_zone(map: &ClusterMap) -> Option<(ShardId, &str)> {
    map.shards().iter().find_map(|(shard, record)| {
        let zones = || record.replicas.iter().filter_map(|it| Some(map.nodes().get(&it.node())?.zone.as_str()));
        let has_most =
            |zone: &&str| !zone.is_empty() && record.replicas.len() < 2 * zones().filter(|it| it == zone).count();
        Some((*shard, zones().find(has_most)?))
    })
}

/// Returns the last shard that `changes` bring to a node, if the node then has too much data.
fn shard_that_overfills(
    memory: PlannedNodeMemory,
    map: &ClusterMap,
    request: &MembershipRequest,
    changes: &[PlannedReplicaMove],
    cluster_state: &PlacementFacts,
) -> Option<PlacementBlockingShard> {
    let is_heir = match request {
        MembershipRequest::Replace { .. } => !map.nodes().contains_key(&memory.node),
        MembershipRequest::Add { .. }
        | MembershipRequest::Remove { .. }
        | MembershipRequest::SetReplicas { .. }
        | MembershipRequest::Merge { .. } => false,
        // The moves are those of earlier requests.
        MembershipRequest::Drain { .. }
        | MembershipRequest::Undrain { .. }
        | MembershipRequest::Pause
        | MembershipRequest::Resume
        | MembershipRequest::Split { .. }
        | MembershipRequest::SetAutoShards { .. } => return None,
    };
    let arrives = |it: &&PlannedReplicaMove| it.to.contains(&memory.node) && !it.from.contains(&memory.node);
    let shard = changes.iter().rfind(arrives)?.shard;
    let mut begun = changes_in_progress(map, cluster_state);
    begun.retain(|it| !map.pending_changes()[&it.shard].is_rolling_back);
    let why = memory.why_overfilled(peak_bytes(memory, &[&begun, changes].concat(), cluster_state), is_heir)?;
    Some(PlacementBlockingShard { shard, why, needs_another_node: false, lacks_memory: true })
}

/// Returns the most that a node holds after any of `changes`: it may get a replica, and pass it on later.
fn peak_bytes(memory: PlannedNodeMemory, changes: &[PlannedReplicaMove], facts: &PlacementFacts) -> u64 {
    let held = changes.iter().scan(memory.bytes_before, |bytes, change| {
        let [before, after] = [&change.from, &change.to]
            .map(|nodes| facts.data_bytes(nodes.contains(&memory.node).then_some(change.shard).into_iter()));
        *bytes = (*bytes + after).saturating_sub(before);
        Some(*bytes)
    });
    held.fold(memory.bytes_after, u64::max)
}

fn warnings_for(map: &ClusterMap, request: &MembershipRequest, cluster_state: &PlacementFacts) -> Vec<String> {
    match request {
        MembershipRequest::Drain { node } => quorum_warnings_if_node_stops(map, *node, cluster_state),
        MembershipRequest::Split { .. } if map.has_auto_shards() => {
            vec!["the cluster merges shards that fit into one after an hour; `steadfast cluster shards fixed` stops that".into()]
        }
        MembershipRequest::Add { .. }
        | MembershipRequest::Replace { .. }
        | MembershipRequest::Remove { .. }
        | MembershipRequest::Merge { .. }
        | MembershipRequest::SetAutoShards { is_on: true }
        | MembershipRequest::SetReplicas { .. } => {
            Vec::from_iter(map.is_paused().then(|| "placement is paused: no replica moves until it is resumed".into()))
        }
        MembershipRequest::Undrain { .. }
        | MembershipRequest::Pause
        | MembershipRequest::Resume
        | MembershipRequest::Split { .. }
        | MembershipRequest::SetAutoShards { is_on: false } => Vec::new(),
    }
}

fn shards_left_with_other_count(
    map: &ClusterMap,
    changes: &[PlannedReplicaMove],
    count: usize,
) -> Vec<BlockedReplicaMove> {
    let final_count = |shard: ShardId| {
        let begun = map.pending_changes().get(&shard).filter(|change| !change.is_rolling_back);
        let now = begun.map_or(&map.shards()[&shard].replicas, |change| &change.replicas).len();
        changes.iter().rfind(|change| change.shard == shard).map_or(now, |change| change.to.len())
    };
    let why = format!("it needs {count} nodes that are reachable, are not drained, and have room on their disks");
    let left = map.shards().keys().filter(|shard| **shard != ShardId::META && final_count(**shard) != count);
    left.map(|shard| BlockedReplicaMove { shard: *shard, why: why.clone(), needs_another_node: true }).collect()
}

/// Warns of current or imminent loss of redundancy if a node is stopped.
pub(crate) fn quorum_warnings_if_node_stops(
    map: &ClusterMap,
    stopped: NodeId,
    cluster_state: &PlacementFacts,
) -> Vec<String> {
    let others = map.nodes().iter().filter(|(node, _)| **node != stopped);
    let others = others.filter(|(_, record)| record.phase != NodePhase::Joining);
    let (there, mut gone): (Vec<_>, Vec<_>) = others.partition(|(node, _)| cluster_state.reachable.contains(node));
    let mut warnings = Vec::new();
    if !gone.is_empty() {
        let lost = describe_quorum_loss(map, stopped, &gone);
        let lost = lost.map(|lost| format!("; if {stopped} stops as well, {lost}"));
        warnings.push(format!("{} cannot be reached{}", format_node_names(&gone), lost.unwrap_or_default()));
    }
    let drained = there.into_iter().filter(|(_, record)| record.phase == NodePhase::Draining);
    let drained: Vec<_> = drained.collect();
    gone.extend(&drained);
    if let Some(lost) = describe_quorum_loss(map, stopped, &gone).filter(|_| !drained.is_empty()) {
        let drained = format_node_names(&drained);
        warnings.push(format!("{drained} is drained, too: stop one at a time, or {lost}"));
    }
    warnings
}

fn format_node_names(nodes: &[(&NodeId, &NodeRecord)]) -> String {
    nodes.iter().map(|(node, _)| node.to_string()).collect::<Vec<_>>().join(" and ")
}

/// Says how many shards have no majority without the nodes `stopped` and `gone`, if any.
fn describe_quorum_loss(map: &ClusterMap, stopped: NodeId, gone: &[(&NodeId, &NodeRecord)]) -> Option<String> {
    let is_there = |replica: &&ReplicaId| {
        let node = replica.node();
        node != stopped && gone.iter().all(|(gone, _)| **gone != node)
    };
    let lost = map
        .shards()
        .values()
        .filter(|record| record.replicas.iter().filter(is_there).count() <= record.replicas.len() / 2);
    match (lost.count(), map.shards().len()) {
        (0, _) => None,
        (lost, all) if lost == all => Some("no shard is available".into()),
        (lost, all) => Some(format!("{lost} of {all} shards are unavailable")),
    }
}

fn shards_without_eligible_leader(map: &ClusterMap, cluster_state: &PlacementFacts) -> Vec<BlockedReplicaMove> {
    let can_lead = |replica: &ReplicaId| {
        let node = map.nodes().get(&replica.node());
        node.is_some_and(|node| node.phase == NodePhase::Active) && cluster_state.reachable.contains(&replica.node())
    };
    let unled = map.shards().iter().filter(|(_, record)| !record.replicas.iter().any(can_lead));
    let stuck = |(shard, _): (&ShardId, _)| BlockedReplicaMove {
        shard: *shard,
        why: "all other possible leaders are drained or unreachable".into(),
        needs_another_node: false,
    };
    unled.map(stuck).collect()
}

/// Returns the moves of replicas that have not yet started on `map`, and the blocked moves.
pub fn remaining_changes(
    map: &ClusterMap,
    cluster_state: &PlacementFacts,
) -> (Vec<PlannedReplicaMove>, Vec<BlockedReplicaMove>) {
    let joined = map.nodes().iter().filter(|(_, node)| node.phase == NodePhase::Joining);
    let joined: Vec<_> = joined.map(|(node, _)| MetaCommand::Joined { node: *node }).collect();
    let after = joined.iter().fold(map.clone(), |map, it| map.preview(it).expect("it joins"));
    let PolicyRun { changes, blocked, .. } = PolicyRun::to_completion(after, cluster_state);
    (changes, blocked)
}

pub(crate) fn changes_in_progress(map: &ClusterMap, cluster_state: &PlacementFacts) -> Vec<PlannedReplicaMove> {
    let nodes = |replicas: &[ReplicaId]| replicas.iter().map(|replica| replica.node()).collect();
    let changes = map.pending_changes().iter();
    let of = |(shard, begun): (&ShardId, &PendingShardReplicaChange)| {
        estimate_move_cost_and_risk(*shard, nodes(&map.shards()[shard].replicas), nodes(&begun.replicas), cluster_state)
    };
    changes.map(of).collect()
}

fn estimate_move_cost_and_risk(
    shard: ShardId,
    from: Vec<NodeId>,
    to: Vec<NodeId>,
    cluster_state: &PlacementFacts,
) -> PlannedReplicaMove {
    let reachable = to.iter().filter(|node| cluster_state.reachable.contains(node)).count();
    // Every node has a replica of the meta shard, whether it votes or not.
    let new = to.iter().filter(|node| shard != ShardId::META && !from.contains(node)).count();
    PlannedReplicaMove {
        shard,
        bytes: cluster_state.shard_bytes.get(&shard).copied().unwrap_or(0) * new as u64,
        reachable,
        tolerated_failures: reachable.saturating_sub(to.len() / 2 + 1),
        from,
        to,
    }
}

/// What the policy does until it rests.
struct PolicyRun {
    changes: Vec<PlannedReplicaMove>,
    blocked: Vec<BlockedReplicaMove>,
    /// A sentence for each split.
    splits: Vec<String>,
    map: ClusterMap,
    /// These have the sizes of the splits' children too.
    facts: PlacementFacts,
}

impl PolicyRun {
    fn to_completion(map: ClusterMap, facts: &PlacementFacts) -> Self {
        let (changes, blocked, splits) = Default::default();
        let mut run = Self { changes, blocked, splits, map: simulate_pending_changes_done(map), facts: facts.clone() };
        for _ in 0..limits::PLAN_STEPS_MAX {
            let next = policy::next_placement_step(&run.map, &run.facts);
            let Some(decision) = next.decision else { return Self { blocked: next.blocked, ..run } };
            run.take(decision);
        }
        let why = format!("the change takes more than {} steps; make it in smaller parts", limits::PLAN_STEPS_MAX);
        run.blocked.push(BlockedReplicaMove { shard: ShardId::META, why, needs_another_node: false });
        run
    }

    fn take(&mut self, decision: MembershipOperationStep) {
        if let MembershipOperationStep::Place { shard, nodes } = &decision {
            let from: Vec<_> = self.map.shards()[shard].replicas.iter().map(|replica| replica.node()).collect();
            if nodes.iter().any(|node| !from.contains(node)) || nodes.len() != from.len() {
                self.changes.push(estimate_move_cost_and_risk(*shard, from, nodes.clone(), &self.facts));
            }
        }
        let is_split =
            matches!(decision, MembershipOperationStep::Begin { request: MembershipRequest::Split { .. }, .. });
        let mut map = apply_decision(&self.map, decision).expect("the policy decides what can be done");
        if is_split {
            let operation = MembershipOperationId(map.version().0);
            for phase in [ReshardPhase::Drafting, ReshardPhase::Decided] {
                map = apply_decision(&map, MembershipOperationStep::Reshard { operation, phase })
                    .expect("the shard rests");
            }
            let Reshard { parents, children, .. } = &map.reshards()[&operation];
            children.iter().for_each(|child| self.facts.add_planned_child(&parents[0], child));
            let (parent, lower, upper) = (parents[0].id(), children[0].id(), children[1].id());
            self.splits.push(format!("{parent} is split into {lower} and {upper}, to make room"));
        }
        self.map = simulate_pending_changes_done(map);
    }
}

pub(crate) fn begin(map: &ClusterMap, request: MembershipRequest) -> Option<ClusterMap> {
    apply_decision(map, MembershipOperationStep::Begin { request, requested_by: String::new(), history_max: 0 })
}

fn apply_decision(map: &ClusterMap, decision: MembershipOperationStep) -> Option<ClusterMap> {
    map.preview(&MetaCommand::Decide { at: map.version(), decision: Box::new(decision) })
}

fn simulate_pending_changes_done(mut map: ClusterMap) -> ClusterMap {
    while let Some((shard, change)) = map.pending_changes().first_key_value() {
        let shard = *shard;
        let number = change.number;
        let completed = !change.is_rolling_back;
        let after = map.preview(&MetaCommand::MembershipChanged { shard, number, completed });
        map = after.expect("the change is on its way");
    }
    // The sizes of children that are still drafted are not known, so their parents stand in for them.
    let unfinished: Vec<_> = map.unfinished_reshards().map(|it| (it.operation, it.phase)).collect();
    for (operation, phase) in unfinished {
        let step = match phase {
            ReshardPhase::Drafting => MembershipOperationStep::End { operation, failed: None },
            ReshardPhase::Decided | ReshardPhase::Retired => {
                MembershipOperationStep::Reshard { operation, phase: ReshardPhase::Retired }
            }
        };
        map = apply_decision(&map, step).expect("the reshard is on its way");
    }
    let is_waiting_split =
        |it: &MembershipOperationRecord| it.ended.is_none() && matches!(it.request, MembershipRequest::Split { .. });
    while let Some((&operation, _)) = map.operations().iter().find(|(_, record)| is_waiting_split(record)) {
        map = apply_decision(&map, MembershipOperationStep::End { operation, failed: None }).expect("it runs");
    }
    map
}
