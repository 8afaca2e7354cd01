//! Dry runs: the policy is run to its end on a copy of the map, as if each change were instant.

use steadfast_codec::limits;
use steadfast_codec::types::{Epoch, NodeId, ReplicaId, ShardId};
use steadfast_state::entry::membership::{Decision, MembershipChange, Request};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::{Meta, NodePhase, NodeRecord};

use super::policy::{self, BlockedReplica, ClusterState};

/// What would come of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The version of the map that it was made on. It is void on any other.
    pub at: Epoch,
    /// The changes of shards' members, in the order in which they would begin.
    pub changes: Vec<PlannedChange>,
    /// Why the request is refused, for each shard that stands in its way. None: it is not.
    pub blocked: Vec<Blocked>,
    /// What does not stand in its way, and should be known.
    pub warnings: Vec<String>,
}

/// A change of a shard's members that would be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlannedChange {
    /// Which shard.
    pub shard: ShardId,
    /// Whose replicas vote now.
    pub from: Vec<NodeId>,
    /// Whose would then.
    pub to: Vec<NodeId>,
    /// Bytes that new replicas are sent.
    pub bytes: u64,
    /// How many of the new nodes can be reached now.
    pub reachable: usize,
    /// How many of these the shard could lose then, and still serve.
    pub tolerates: usize,
}

/// A shard that stands in the way of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocked {
    /// Which one.
    pub shard: ShardId,
    /// Why, and what would help.
    pub why: String,
    /// Whether one more node would help.
    pub wants_node: bool,
}

/// Returns what would come of `request` on this map. `None`: the map does not allow it at all.
pub(crate) fn plan(map: &Meta, request: &Request, cluster_state: &ClusterState) -> Option<Plan> {
    let begin = Decision::Begin { request: request.clone(), by: String::new(), history_max: 0 };
    let mut after = decide(map, begin)?;
    let mut cluster_state = cluster_state.clone();
    if let Request::Add { .. } | Request::Replace { .. } = request {
        let node = after.last_node();
        cluster_state.reachable.insert(node);
        after = after.after(&MetaCommand::Joined { node })?;
    }
    if after.is_paused() {
        // What is wrong once placement goes on is wrong now.
        let request = Request::Resume;
        after = decide(&after, Decision::Begin { request, by: String::new(), history_max: 0 })?;
    }
    let is_drain = matches!(request, Request::Drain { .. });
    let unled = if is_drain { unled(&after, &cluster_state) } else { Vec::new() };
    let (mut changes, stuck) = run(after, &cluster_state);
    let blocked = stuck.into_iter().chain(unled);
    let blocked =
        blocked.map(|BlockedReplica { shard, why, wants_node }| Blocked { shard, why, wants_node });
    let blocked = match request {
        // These remove no replica, and a new node may be just what a stalled shard needs.
        Request::Add { .. } | Request::Undrain { .. } | Request::Pause | Request::Resume => {
            Vec::new()
        }
        Request::Replace { .. } => {
            let (_, before) = run(map.clone(), &cluster_state);
            blocked.filter(|it| !before.iter().any(|stuck| stuck.shard == it.shard)).collect()
        }
        Request::Remove { .. } | Request::Drain { .. } => blocked.collect(),
    };
    if is_drain {
        // It moves nothing by itself: what others have asked for is no news of it.
        let (to_come, _) = remaining(map, &cluster_state);
        changes.retain(|change| !to_come.contains(change));
    }
    let warnings = match request {
        Request::Drain { node } => unprotected(map, *node, &cluster_state),
        Request::Add { .. } | Request::Replace { .. } | Request::Remove { .. }
            if map.is_paused() =>
        {
            vec!["placement is paused: no replica moves until it is resumed".into()]
        }
        Request::Add { .. }
        | Request::Replace { .. }
        | Request::Remove { .. }
        | Request::Undrain { .. }
        | Request::Pause
        | Request::Resume => Vec::new(),
    };
    Some(Plan { at: map.version(), changes, blocked, warnings })
}

/// Says what is missing already, or about to be, where a node is to be stopped.
pub(crate) fn unprotected(
    map: &Meta,
    stopped: NodeId,
    cluster_state: &ClusterState,
) -> Vec<String> {
    let others = map.nodes().iter().filter(|(node, _)| **node != stopped);
    let others = others.filter(|(_, record)| record.phase != NodePhase::Joining);
    let (there, mut gone): (Vec<_>, Vec<_>) =
        others.partition(|(node, _)| cluster_state.reachable.contains(node));
    let mut warnings = Vec::new();
    if !gone.is_empty() {
        let lost = lost_without(map, stopped, &gone);
        let lost = lost.map(|lost| format!("; if {stopped} stops as well, {lost}"));
        warnings.push(format!("{} cannot be reached{}", names(&gone), lost.unwrap_or_default()));
    }
    let drained = there.into_iter().filter(|(_, record)| record.phase == NodePhase::Draining);
    let drained: Vec<_> = drained.collect();
    gone.extend(&drained);
    if let Some(lost) = lost_without(map, stopped, &gone).filter(|_| !drained.is_empty()) {
        let drained = names(&drained);
        warnings.push(format!("{drained} is drained, too: stop one at a time, or {lost}"));
    }
    warnings
}

fn names(nodes: &[(&NodeId, &NodeRecord)]) -> String {
    nodes.iter().map(|(node, _)| node.to_string()).collect::<Vec<_>>().join(" and ")
}

/// Says how many shards have no majority without these nodes, if any.
fn lost_without(map: &Meta, stopped: NodeId, gone: &[(&NodeId, &NodeRecord)]) -> Option<String> {
    let is_there = |replica: &&ReplicaId| {
        let node = replica.node();
        node != stopped && gone.iter().all(|(gone, _)| **gone != node)
    };
    let lost = map.shards().values().filter(|record| {
        record.replicas.iter().filter(is_there).count() <= record.replicas.len() / 2
    });
    match (lost.count(), map.shards().len()) {
        (0, _) => None,
        (lost, all) if lost == all => Some("no shard is available".into()),
        (lost, all) => Some(format!("{lost} of {all} shards are unavailable")),
    }
}

/// Returns the shards that nobody could lead.
fn unled(map: &Meta, cluster_state: &ClusterState) -> Vec<BlockedReplica> {
    let can_lead = |replica: &ReplicaId| {
        let node = map.nodes().get(&replica.node());
        node.is_some_and(|node| node.phase == NodePhase::Active)
            && cluster_state.reachable.contains(&replica.node())
    };
    let unled = map.shards().iter().filter(|(_, record)| !record.replicas.iter().any(can_lead));
    let stuck = |(shard, _): (&ShardId, _)| BlockedReplica {
        shard: *shard,
        why: "all other possible leaders are drained or unreachable".into(),
        wants_node: false,
    };
    unled.map(stuck).collect()
}

/// Returns the changes that are still to begin on this map, and what stands in their way.
pub(crate) fn remaining(
    map: &Meta,
    cluster_state: &ClusterState,
) -> (Vec<PlannedChange>, Vec<BlockedReplica>) {
    let joined = map.nodes().iter().filter(|(_, node)| node.phase == NodePhase::Joining);
    let joined: Vec<_> = joined.map(|(node, _)| MetaCommand::Joined { node: *node }).collect();
    let after = joined.iter().fold(map.clone(), |map, it| map.after(it).expect("it joins"));
    run(after, cluster_state)
}

/// Returns the changes that have begun on this map, and not ended.
pub(crate) fn under_way(map: &Meta, cluster_state: &ClusterState) -> Vec<PlannedChange> {
    let nodes = |replicas: &[ReplicaId]| replicas.iter().map(|replica| replica.node()).collect();
    let changes = map.changes().iter();
    let of = |(shard, begun): (&ShardId, &MembershipChange)| {
        change(*shard, nodes(&map.shards()[shard].replicas), nodes(&begun.replicas), cluster_state)
    };
    changes.map(of).collect()
}

/// Says what it takes to have a shard go `from` nodes `to` others.
fn change(
    shard: ShardId,
    from: Vec<NodeId>,
    to: Vec<NodeId>,
    cluster_state: &ClusterState,
) -> PlannedChange {
    let reachable = to.iter().filter(|node| cluster_state.reachable.contains(node)).count();
    // Every node has a replica of the meta shard, whether it votes or not.
    let new = to.iter().filter(|node| shard != ShardId::META && !from.contains(node)).count();
    PlannedChange {
        shard,
        bytes: cluster_state.bytes.get(&shard).copied().unwrap_or(0) * new as u64,
        reachable,
        tolerates: reachable.saturating_sub(to.len() / 2 + 1),
        from,
        to,
    }
}

/// Runs the policy until nothing is left to do.
fn run(mut map: Meta, cluster_state: &ClusterState) -> (Vec<PlannedChange>, Vec<BlockedReplica>) {
    let mut changes = Vec::new();
    map = finish_changes(map);
    for _ in 0..limits::PLAN_STEPS_MAX {
        let next = policy::next(&map, cluster_state);
        let Some(decision) = next.decision else { return (changes, next.stuck) };
        if let Decision::Place { shard, nodes } = &decision {
            let record = &map.shards()[shard];
            let from: Vec<_> = record.replicas.iter().map(|replica| replica.node()).collect();
            if nodes.iter().any(|node| !from.contains(node)) || nodes.len() != from.len() {
                changes.push(change(*shard, from, nodes.clone(), cluster_state));
            }
        }
        map = finish_changes(decide(&map, decision).expect("the policy decides what can be done"));
    }
    (changes, Vec::new())
}

fn decide(map: &Meta, decision: Decision) -> Option<Meta> {
    map.after(&MetaCommand::Decide { at: map.version(), decision: Box::new(decision) })
}

fn finish_changes(mut map: Meta) -> Meta {
    while let Some((shard, change)) = map.changes().first_key_value() {
        let (shard, number, made) = (*shard, change.number, !change.taken_back);
        let after = map.after(&MetaCommand::Changed { shard, number, made });
        map = after.expect("the change is on its way");
    }
    map
}
