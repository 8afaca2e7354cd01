//! Merges the views of several nodes into one cluster report.
//!
//! A node is *up* if it responded, or if a node that responded is in contact with it: it may be
//! healthy but unreachable from here. A shard is *led* if a replica reports, to us or to a
//! responding node, that it leads and was just confirmed by a quorum. Followers do not count,
//! because they keep naming a dead leader for a while.
//!
//! A node is *well* if it is also ready, which includes that its replicas have caught up. Only such
//! nodes count towards the failures that the cluster can bear. Warnings do not change the verdict:
//! fixing them takes rolling restarts, which wait for `healthy`.
//!
//! Notices list running operations and standing settings such as drains, which are not faults but
//! are easily forgotten.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use schemars::JsonSchema;
use serde::Serialize;

use crate::api::cluster::{
    ClusterView, NodeState, NodeView, Position, ReplicaDetails, Role, ShardView, ShardsView, Warning,
};
use crate::api::membership::{Kind, Operation, State};

/// How long a node must be unreachable to be reported: a starting node is dialled within two seconds.
pub(super) const UNREACHABLE_MS_MIN: u64 = 5_000;
/// Warn when a certificate expires within this many days.
pub(super) const CERTIFICATE_DAYS_MIN: u64 = 30;
/// Maximum age of a leader's quorum confirmation: many heartbeats.
const CONFIRMED_MS_MAX: u64 = 3_000;

/// The cluster as the node at one endpoint sees it, or why that node did not say.
#[derive(Clone, Debug)]
pub struct EndpointStatusResult {
    /// Where the node was asked.
    pub endpoint: String,
    /// The view, or the error.
    pub view: Result<ClusterView, String>,
}

/// The cluster's status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ClusterReport {
    /// The verdict in one word.
    pub verdict: ClusterHealthVerdict,
    /// The cluster, if one was found.
    pub cluster: Option<String>,
    /// How many more nodes may go down before a shard loses its majority.
    pub can_lose: usize,
    /// What an operator should fix, the most urgent first.
    pub warnings: Vec<Warning>,
    /// Running operations and standing settings.
    pub notices: Vec<OngoingOperationNotice>,
    /// Its nodes, by id.
    pub nodes: Vec<NodeSummary>,
    /// Its shards, by id.
    pub shards: Vec<ShardSummary>,
    /// Endpoints that did not respond, with the reasons.
    pub silent: Vec<UnresponsiveEndpoint>,
    /// Whether rebalancing is paused.
    pub paused: bool,
    /// Whether the cluster splits and merges its shards by itself.
    pub auto_shards: bool,
    /// The endpoint whose node has the newest map of the cluster.
    #[serde(skip)]
    pub newest: Option<String>,
}

/// How the cluster is, in one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClusterHealthVerdict {
    /// Every node is up and ready, and every shard is led.
    Healthy,
    /// Every shard is led, but something is down or catching up, so fault tolerance is reduced.
    Degraded,
    /// Some shard is not led: it does not serve its keys.
    Unavailable,
    /// Nodes answered, but they belong to no cluster yet.
    NotFounded,
    /// The nodes that answered belong to different clusters.
    Mixed,
    /// No node answered.
    #[default]
    Unreachable,
}

/// A node, by its own view and those of its peers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NodeSummary {
    /// Its id.
    pub id: u32,
    /// Whether it answered, or was heard of just now.
    pub up: bool,
    /// Whether it is up and nothing is amiss with it.
    pub well: bool,
    /// What there is to say about it.
    pub state: String,
    /// Its membership phase, whether it is up or not.
    pub phase: NodeState,
    /// How many shards it leads, each confirmed by a majority just now.
    pub leads: usize,
    /// Milliseconds since it was last heard from, directly or through a peer; `None`: never.
    pub age_ms: Option<u64>,
    /// Where its peers reach it.
    pub peer: String,
    /// Where clients reach it.
    pub http: Option<String>,
    /// The version of its program, if it answered.
    pub version: Option<String>,
    /// Days until its certificate expires, if it answered by TLS.
    pub certificate_days: Option<u64>,
}

/// A shard, by the views of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShardSummary {
    /// Its id.
    pub id: u32,
    /// The node that leads it, confirmed by a majority just now.
    pub leader: Option<u32>,
    /// The newest term that was seen.
    pub term: String,
    /// The nodes whose replicas vote.
    pub voters: Vec<u32>,
    /// Those of them that are up and not halted.
    pub voters_up: Vec<u32>,
    /// The highest index that was seen in a log.
    pub last_index: Option<u64>,
    /// For each node that answered, how many entries it still has to apply to reach that.
    pub behind: BTreeMap<u32, u64>,
    /// For each node that answered, what its replica is.
    pub replicas: BTreeMap<u32, ReplicaSummary>,
    /// Keys at the most advanced replica.
    pub keys: u64,
    /// Bytes at the most advanced replica.
    pub bytes: u64,
    /// Its first slot and its last. Null for shard 0.
    pub slots: Option<(u16, u16)>,
}

/// A replica, as it reports itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ReplicaSummary {
    /// Its role.
    pub role: Role,
    /// The leader, as it knows it.
    pub leader: Option<u32>,
    /// Its term: `term.node`.
    pub term: String,
    /// The index of its last log entry.
    pub last_index: Option<u64>,
    /// The index of its last applied entry.
    pub applied_index: Option<u64>,
    /// Milliseconds since a majority last confirmed it, where it leads.
    pub confirmed_ms_ago: Option<u64>,
    /// Its keys.
    pub keys: u64,
    /// Its data size in bytes.
    pub bytes: u64,
}

/// An endpoint that gave no view.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct UnresponsiveEndpoint {
    /// Its address.
    pub endpoint: String,
    /// The error.
    pub why: String,
}

impl ClusterReport {
    /// Merges into one report what the nodes that responded say of the cluster.
    pub fn from_endpoint_reports(witnesses: Vec<EndpointStatusResult>) -> Self {
        Self::from_status_and_peer_reports(witnesses, &[])
    }

    /// Merges what the responding nodes say of the cluster with `heard`, their reports on the other nodes' shards.
    pub fn from_status_and_peer_reports(witnesses: Vec<EndpointStatusResult>, heard: &[ShardsView]) -> Self {
        let mut silent = Vec::new();
        let mut views = BTreeMap::new();
        let mut strangers = 0;
        let mut waits = Vec::new();
        let mut newest = None;
        for EndpointStatusResult { endpoint, view } in witnesses {
            match view {
                Err(why) => silent.push(UnresponsiveEndpoint { endpoint, why }),
                Ok(view) => match (&view.cluster, view.node) {
                    (Some(cluster), Some(node)) => {
                        newest = newest.max(Some((view.map_version, view.paused, endpoint)));
                        views.insert((cluster.clone(), node), view);
                    }
                    _ => {
                        strangers += 1;
                        let of_waiting = view.warnings.into_iter().filter(|it| it.code == Warning::FORMATION_WAITS);
                        let place = if endpoint.is_empty() { endpoint } else { format!("{endpoint}: ") };
                        waits.extend(of_waiting.map(|it| Warning { what: format!("{place}{}", it.what), ..it }));
                    }
                },
            }
        }
        let clusters: BTreeSet<_> = views.keys().map(|(cluster, _)| cluster.clone()).collect();
        let views: Vec<_> = views.into_values().collect();
        let mut nodes = summarize_nodes(&views);
        let mut shards = summarize_shards(&views, &nodes, heard);
        let newest_view = views.iter().max_by_key(|view| (view.map_version, view.slots.len()));
        let (auto_shards, slots) = newest_view.map_or((false, &[][..]), |view| (view.auto_shards, &view.slots));
        for shard in &mut shards {
            shard.slots = slots.iter().find(|it| it.shard == shard.id).map(|it| it.slots);
        }
        // A node that lags still reports the shards that have been split or merged.
        shards.retain(|shard| shard.id == 0 || shard.slots.is_some() || slots.is_empty());
        for node in &mut nodes {
            node.leads = shards.iter().filter(|shard| shard.leader == Some(node.id)).count();
        }
        let (_, paused, newest) = newest.unwrap_or_default();
        let can_lose = shards.iter().map(|shard| shard.tolerated_failures(&nodes)).min().unwrap_or(0);
        let verdict = match (clusters.len(), strangers) {
            (0, 0) => ClusterHealthVerdict::Unreachable,
            (0, _) => ClusterHealthVerdict::NotFounded,
            (1, _) => cluster_verdict(&nodes, &shards),
            _ => ClusterHealthVerdict::Mixed,
        };
        let notices = collect_notices(&nodes, paused, &[]);
        let newest = (!clusters.is_empty()).then_some(newest);
        let cluster = clusters.first().cloned();
        let warnings = [dedupe_warnings_by_code(&views), waits].concat();
        Self { verdict, cluster, can_lose, warnings, notices, nodes, shards, silent, paused, auto_shards, newest }
    }

    /// Adds the reasons and progress of recent membership operations, given oldest first.
    pub fn add_operation_notices(&mut self, operations: &[Operation]) {
        self.notices = collect_notices(&self.nodes, self.paused, operations);
    }
}

impl ShardSummary {
    /// Returns how many of the shard's voters may go down before it loses its majority.
    fn tolerated_failures(&self, nodes: &[NodeSummary]) -> usize {
        let majority = self.voters.len() / 2 + 1;
        let is_well = |id: &u32| nodes.iter().any(|node| node.id == *id && node.well);
        self.voters_up.iter().filter(|id| is_well(id)).count().saturating_sub(majority)
    }
}

fn cluster_verdict(nodes: &[NodeSummary], shards: &[ShardSummary]) -> ClusterHealthVerdict {
    if shards.is_empty() || shards.iter().any(|shard| shard.leader.is_none()) {
        return ClusterHealthVerdict::Unavailable;
    }
    let all_vote = shards.iter().all(|shard| shard.voters_up.len() == shard.voters.len());
    // A node that has not joined yet does not count as down.
    let is_well = |node: &NodeSummary| node.phase == NodeState::Joining || node.well;
    let all_well = nodes.iter().all(is_well);
    if all_vote && all_well { ClusterHealthVerdict::Healthy } else { ClusterHealthVerdict::Degraded }
}

/// Returns one warning of each kind. Views differ by up to a second: the one that names most nodes counts.
fn dedupe_warnings_by_code(views: &[ClusterView]) -> Vec<Warning> {
    let mut merged: Vec<Warning> = Vec::new();
    for warning in views.iter().flat_map(|view| &view.warnings) {
        match merged.iter_mut().find(|known| known.code == warning.code) {
            Some(known) if known.nodes.len() < warning.nodes.len() => known.clone_from(warning),
            Some(_) => {}
            None => merged.push(warning.clone()),
        }
    }
    merged
}

fn summarize_nodes(views: &[ClusterView]) -> Vec<NodeSummary> {
    let mut nodes: BTreeMap<u32, NodeSummary> = BTreeMap::new();
    let mut by_age: Vec<_> = views.iter().collect();
    by_age.sort_by_key(|view| Reverse(view.map_version));
    for seen in by_age.into_iter().flat_map(|view| &view.nodes) {
        let node = nodes.entry(seen.id).or_insert_with(|| NodeSummary {
            id: seen.id,
            up: false,
            well: false,
            state: String::new(),
            phase: seen.state,
            leads: 0,
            age_ms: None,
            peer: seen.peer.clone(),
            http: None,
            version: None,
            certificate_days: None,
        });
        node.http = node.http.take().or_else(|| seen.http.clone());
    }
    for node in nodes.values_mut() {
        let own = views.iter().find(|view| view.node == Some(node.id));
        let others = views.iter().filter(|view| view.node != Some(node.id));
        let by_each = others.flat_map(|by| by.nodes.iter().map(move |seen| (by.node, seen)));
        let seen: Vec<_> = by_each.filter(|(_, seen)| seen.id == node.id).collect();
        let heard_ms_ago = seen.iter().filter_map(|(_, seen)| seen.heard_ms_ago).min();
        let unreachable = seen.iter().find_map(|(by, seen)| reachability_problem((*by)?, seen));
        node.up = own.is_some() || seen.iter().any(|(_, seen)| seen.is_heard());
        node.age_ms = own.map(|view| view.age_ms).or(heard_ms_ago);
        node.version = own.map(|view| view.version.clone());
        node.certificate_days = own.and_then(|view| view.certificate_days);
        let mut in_contact = seen.iter().filter(|(_, seen)| seen.is_heard());
        let unready = match own {
            Some(view) => view.unready.as_deref(),
            None => in_contact.find_map(|(_, seen)| seen.unready.as_deref()),
        };
        let amiss = own.is_some_and(|view| view.stopping) || unready.is_some();
        // A node whose peers are no better off stays ready, since it still serves reads.
        let is_stall = |it: &Warning| it.code == Warning::DISK_STALLED && it.nodes.contains(&node.id);
        let has_stalled_disk = views.iter().any(|view| view.warnings.iter().any(is_stall));
        node.well = node.up && !amiss && !has_stalled_disk && unreachable.is_none();
        node.state = describe_node_state(own, unready, node.up, heard_ms_ago);
        if has_stalled_disk && !amiss {
            node.state = format!("{}; its disk has stalled", node.state);
        }
        if let Some(why) = unreachable {
            node.state = format!("{}; {why}", node.state);
        }
        if let Some(days) = node.certificate_days.filter(|days| *days < CERTIFICATE_DAYS_MIN) {
            node.state = format!("{}; its certificate expires in {days} days", node.state);
        }
    }
    nodes.into_values().collect()
}

/// Says that `node` cannot reach the node `seen`, and why, if that has lasted.
fn reachability_problem(node: u32, seen: &NodeView) -> Option<String> {
    let unreachable = seen.unreachable.as_ref()?;
    let lasts = UNREACHABLE_MS_MIN <= unreachable.for_ms;
    lasts.then(|| format!("node {node} cannot reach it at {}", unreachable.why))
}

/// Returns a node's own report of its state, or else its peers' last contact.
fn describe_node_state(
    own: Option<&ClusterView>,
    unready: Option<&str>,
    up: bool,
    heard_ms_ago: Option<u64>,
) -> String {
    match (own, unready, heard_ms_ago) {
        (Some(view), ..) if view.stopping => "stopping".to_owned(),
        (Some(_), Some(why), _) => format!("not ready: {why}"),
        (Some(_), None, _) => "up".to_owned(),
        (None, Some(why), _) => format!("not ready: {why}; unreachable from here"),
        (None, None, Some(ms)) if up => {
            format!("up, seen by peers {ms} ms ago; unreachable from here")
        }
        (None, None, Some(ms)) => format!("down: last seen {} s ago", ms / 1_000),
        (None, None, None) => "down: never seen".to_owned(),
    }
}

fn summarize_shards(views: &[ClusterView], nodes: &[NodeSummary], heard: &[ShardsView]) -> Vec<ShardSummary> {
    let mut replicas: BTreeMap<u32, Vec<(u32, ShardView)>> = BTreeMap::new();
    for view in views {
        let Some(node) = view.node else { continue };
        for shard in &view.shards {
            replicas.entry(shard.id).or_default().push((node, shard.clone()));
        }
    }
    let mut placed: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
    for shard in heard.iter().flat_map(|view| &view.shards) {
        let keepers = shard.replicas.iter().map(|replica| replica.node).collect();
        placed.insert(shard.id, keepers);
        replicas.entry(shard.id).or_default();
    }
    let answered = |id: u32| views.iter().any(|view| view.node == Some(id));
    for node in nodes.iter().filter(|node| node.up && !answered(node.id)) {
        for (id, replicas) in &mut replicas {
            replicas.extend(replica_from_peer_reports(node.id, *id, replicas, heard).map(|view| (node.id, view)));
        }
    }
    let of = |(id, replicas): (u32, Vec<_>)| summarize_shard(id, &replicas, placed.get(&id).cloned(), nodes);
    replicas.into_iter().map(of).collect()
}

/// Reconstructs an unresponsive node's replica from the freshest second-hand report.
fn replica_from_peer_reports(
    node: u32,
    shard: u32,
    others: &[(u32, ShardView)],
    heard: &[ShardsView],
) -> Option<ShardView> {
    let of_shard = heard.iter().flat_map(|view| &view.shards).filter(|it| it.id == shard);
    let told = of_shard.flat_map(|shard| shard.replicas.iter().map(move |it| (shard, it)));
    let told = told.filter(|(_, it)| it.node == node && it.told_ms_ago.is_some());
    let (shard, told) = told.min_by_key(|(_, it)| it.told_ms_ago)?;
    // Second-hand reports have no terms. The newest term is named after its leader.
    let newest = others.iter().map(|(_, view)| &view.term).max_by_key(|term| term_number(term));
    let own = newest.filter(|term| term.ends_with(&format!(".{node}")));
    let position = |index| Position { index, term: String::new() };
    let votes = |replica: &&ReplicaDetails| replica.role != Some(Role::Learner);
    Some(ShardView {
        id: shard.id,
        role: told.role?,
        leader: shard.leader,
        term: own.cloned().unwrap_or_else(|| "-".to_owned()),
        voters: shard.replicas.iter().filter(votes).map(|replica| replica.node).collect(),
        last: told.last_index.map(position),
        applied: told.applied_index.map(position),
        keys: told.keys.unwrap_or_default(),
        bytes: told.bytes.unwrap_or_default(),
        confirmed_ms_ago: told.told_ms_ago.filter(|_| shard.leader == Some(node)),
    })
}

/// Merges the replicas of one shard. Without any, only `placed` is known: where the cluster map puts the shard.
fn summarize_shard(
    id: u32,
    replicas: &[(u32, ShardView)],
    placed: Option<Vec<u32>>,
    nodes: &[NodeSummary],
) -> ShardSummary {
    let leads = |(_, view): &&(u32, ShardView)| {
        view.role == Role::Leader && view.confirmed_ms_ago.is_some_and(|ms| ms <= CONFIRMED_MS_MAX)
    };
    let by_term = |(_, view): &&(u32, ShardView)| term_number(&view.term);
    let leader = replicas.iter().filter(leads).max_by_key(by_term);
    let newest = replicas.iter().max_by_key(by_term).map(|(_, view)| view);
    let speaker = leader.map(|(_, view)| view).or(newest);
    let last_index = replicas.iter().filter_map(|(_, view)| Some(view.last.as_ref()?.index)).max();
    let halted = |node: u32| replicas.iter().any(|(n, view)| *n == node && view.role == Role::Halted);
    let up = |node: u32| nodes.iter().any(|seen| seen.id == node && seen.up);
    let voters = speaker.map(|view| view.voters.clone()).or(placed).unwrap_or_default();
    ShardSummary {
        id,
        leader: leader.map(|(node, _)| *node),
        term: newest.map_or_else(|| "-".to_owned(), |view| view.term.clone()),
        voters_up: voters.iter().copied().filter(|&n| up(n) && !halted(n)).collect(),
        voters,
        last_index,
        behind: replicas.iter().map(|(node, view)| (*node, unapplied_entries(view, last_index))).collect(),
        replicas: replicas.iter().map(|(node, view)| (*node, summarize_replica(view))).collect(),
        keys: speaker.map_or(0, |view| view.keys),
        bytes: speaker.map_or(0, |view| view.bytes),
        slots: None,
    }
}

fn summarize_replica(view: &ShardView) -> ReplicaSummary {
    ReplicaSummary {
        role: view.role,
        leader: view.leader,
        term: view.term.clone(),
        last_index: view.last.as_ref().map(|position| position.index),
        applied_index: view.applied.as_ref().map(|position| position.index),
        confirmed_ms_ago: view.confirmed_ms_ago,
        keys: view.keys,
        bytes: view.bytes,
    }
}

/// Returns how many entries a replica still has to apply. Indexes count from 0.
fn unapplied_entries(view: &ShardView, last_index: Option<u64>) -> u64 {
    let count = |index: Option<u64>| index.map_or(0, |index| index + 1);
    count(last_index) - count(view.applied.as_ref().map(|position| position.index)).min(count(last_index))
}

fn term_number(term: &str) -> u64 {
    term.split('.').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

pub(super) fn format_shards(shards: &[&ShardSummary]) -> String {
    const NAMED_MAX: usize = 8;
    if NAMED_MAX < shards.len() {
        return format!("{} shards", shards.len());
    }
    shards.iter().map(|shard| format!("s{}", shard.id)).collect::<Vec<_>>().join(" ")
}

/// A running operation or a standing setting.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct OngoingOperationNotice {
    /// What is running or in effect.
    pub what: String,
    /// What to type next.
    pub next: String,
    /// Whether that command undoes it, rather than showing progress.
    pub undoes: bool,
}

/// Returns notices of membership changes and drained nodes. `operations`, oldest first, supplies reasons and progress.
fn collect_notices(nodes: &[NodeSummary], paused: bool, operations: &[Operation]) -> Vec<OngoingOperationNotice> {
    let running = operations.iter().filter(|it| it.state == State::Running);
    let is_told = |id: u32| running.clone().any(|it| [it.node, it.replaces].contains(&Some(id)));
    let untold = nodes.iter().filter(|node| !is_told(node.id)).filter_map(|node| {
        let id = node.id;
        let history = || "steadfast cluster history".to_owned();
        match node.phase {
            NodeState::Active => None,
            NodeState::Draining => {
                let drained = |it: &&Operation| it.kind == Kind::Drain && it.node == Some(id);
                let why = format_reason_suffix(operations.iter().rfind(drained));
                Some(notice_with_undo_command(format!("n{id} is drained{why}"), undrain_command_line(id)))
            }
            NodeState::Joining => Some(notice_with_follow_command(format!("n{id} is joining"), history())),
            NodeState::Leaving => Some(notice_with_follow_command(format!("n{id} is leaving"), history())),
        }
    });
    let pause = paused.then(|| {
        let why = format_reason_suffix(operations.iter().rfind(|it| it.kind == Kind::Pause));
        notice_with_undo_command(format!("placement is paused{why}"), "steadfast placement resume".to_owned())
    });
    running.clone().map(running_operation_notice).chain(untold).chain(pause).collect()
}

fn running_operation_notice(operation: &Operation) -> OngoingOperationNotice {
    let left = operation.describe_remaining_work().map(|left| format!(", {left} to go")).unwrap_or_default();
    let waits = operation.waits_for.as_ref().map(|why| format!("; it waits: {why}"));
    let (why, waits) = (format_reason_suffix(Some(operation)), waits.unwrap_or_default());
    let what = format!("{}{why}{left}{waits}", operation.describe_state());
    match (operation.kind, operation.node) {
        (Kind::Drain, Some(node)) => notice_with_undo_command(what, undrain_command_line(node)),
        _ => notice_with_follow_command(what, format!("steadfast cluster history {} --wait", operation.id)),
    }
}

fn notice_with_undo_command(what: String, next: String) -> OngoingOperationNotice {
    OngoingOperationNotice { what, next, undoes: true }
}

fn notice_with_follow_command(what: String, next: String) -> OngoingOperationNotice {
    OngoingOperationNotice { what, next, undoes: false }
}

fn format_reason_suffix(operation: Option<&Operation>) -> String {
    let reason = operation.and_then(|operation| operation.reason.as_ref());
    reason.map(|reason| format!(" ({reason})")).unwrap_or_default()
}

fn undrain_command_line(node: u32) -> String {
    format!("steadfast node undrain {node}")
}
