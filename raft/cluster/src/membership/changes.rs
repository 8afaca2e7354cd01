//! Operators' requests to change the cluster: planned, checked, then begun (invariant 9).
//!
//! ```text
//!   request --> newest map --> plan --+--> refused: unsafe for a shard
//!                         |           +--> Begin, ignored if the map has changed since
//!                         +--> already done or under way
//! ```
//!
//! From then on [`super::controller`] drives the operation. Requests are idempotent: a repeated one
//! finds the operation of the first.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{MembershipOperationId, NodeId, ReleaseVersion, ShardId, SlotMapEpoch};
use steadfast_io::transport::bootstrap::{CACHE_MEMORY_LIMIT, FREE_DISK_SPACE, MEMORY_LIMIT};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::hello::HandshakeInfo;
use steadfast_io::transport::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use steadfast_io::transport::{CLIENT_PORT_MESSAGE, RequestToNonMemberError};
use steadfast_raft::node::api::RequestError;
use steadfast_raft::node::context::RoutingTable;
use steadfast_raft::node::format_node_ids;
use steadfast_state::entry::membership::{MembershipRequest, NodeAddresses};
use steadfast_state::machine::meta::{ClusterMap, MembershipOperationRecord, NodePhase};
use steadfast_sys::net::PeerAddress;
use tokio::time::{Instant, sleep, timeout_at};

use super::LocalMembershipReconciler;
use super::progress::MembershipOperationProgress;
use super::reshards::requests::{check_shard_exists, describe_earlier_reshard};
use crate::placement::facts::PlacementFacts;
use crate::placement::plan::{self, PlacementPlan};
use crate::placement::policy;

/// Who the history names for changes that nodes request by themselves.
pub const SELF_FORMING_REQUESTER: &str = "cluster_size";
const REPORT_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembershipChangeRequest {
    Add {
        peer: PeerAddress,
    },
    /// Replace `node` by the node at the address `peer`.
    Replace {
        node: NodeId,
        peer: PeerAddress,
    },
    /// Take a node out, once its replicas are elsewhere.
    Remove {
        node: NodeId,
    },
    /// Take several nodes out, by one plan.
    Shrink {
        nodes: BTreeSet<NodeId>,
    },
    /// Move leadership off a node, and give it no new replicas.
    Drain {
        node: NodeId,
    },
    /// Undo a drain.
    Undrain {
        node: NodeId,
    },
    /// Begin no more changes of shards' members.
    Pause,
    /// Begin changes of shards' members again, after a pause.
    Resume,
    /// Give each data shard `count` replicas.
    SetReplicas {
        count: u16,
    },
    /// Split a shard into two of about the same bytes.
    Split {
        shard: ShardId,
    },
    /// Merge two shards whose slots are adjacent, given in any order.
    Merge {
        shards: [ShardId; 2],
    },
    /// Have the cluster split and merge its shards by itself, or stop doing so.
    SetAutoShards {
        is_on: bool,
    },
}

/// Why a change of membership was not begun. Nothing was changed, but for [`MembershipChangeError::Unknown`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipChangeError {
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    #[error("there is no node {node}; the cluster has {}", format_node_ids(.nodes))]
    NoNode {
        node: NodeId,
        /// The existing nodes.
        nodes: Vec<NodeId>,
    },
    #[error("{0}")]
    NoShard(String),
    #[error("{0}")]
    Conflict(String),
    /// A duplicate request: there is nothing to start.
    #[error("{}", .0.why)]
    AlreadyDone(Box<RedundantMembershipChange>),
    /// The new node's address is a client port.
    #[error("{0} {CLIENT_PORT_MESSAGE}")]
    ClientPort(PeerAddress),
    /// A shard could lose its majority, or a replica would have no place.
    #[error("{}", describe_blocked_plan(.0))]
    Unsafe(Box<PlacementPlan>),
    /// The cluster map has changed since the plan was made.
    #[error("the plan was made on version {planned} of the cluster map, which is now at {now}")]
    Outdated {
        /// The version of the cluster map that the plan was made on.
        planned: SlotMapEpoch,
        /// The current version of the cluster map.
        now: SlotMapEpoch,
    },
    /// The new node or the meta shard did not respond.
    #[error("{0}")]
    Unavailable(String),
    /// The requested change may have begun.
    #[error("{0}")]
    Unknown(String),
}

fn describe_blocked_plan(plan: &PlacementPlan) -> String {
    let Some(first) = plan.blocked.first() else { return "the plan is refused".into() };
    let more = match plan.blocked.len() - 1 {
        0 => String::new(),
        1 => " (and 1 more shard)".into(),
        more => format!(" (and {more} more shards)"),
    };
    format!("shard {}{more}: {}", first.shard, first.why)
}

/// A requested change of membership that is already done or under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedundantMembershipChange {
    /// The version of the cluster map that shows the request to be redundant.
    pub at: SlotMapEpoch,
    /// Why the request is redundant.
    pub why: String,
    /// The operation that made the request redundant, if the cluster map still records it.
    pub operation: Option<MembershipOperationProgress>,
}

impl LocalMembershipReconciler {
    fn already_done_error(&self, table: &RoutingTable, found: RedundantChangeReason) -> MembershipChangeError {
        let operation = found.operation.and_then(|it| self.operation_progress(table.cluster_map(), it));
        let (at, why) = (table.version(), found.why);
        MembershipChangeError::AlreadyDone(Box::new(RedundantMembershipChange { at, why, operation }))
    }

    pub fn plan_change<'a>(
        &'a self,
        asked: &'a MembershipChangeRequest,
        planned: Option<SlotMapEpoch>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(Vec<MembershipRequest>, PlacementPlan), MembershipChangeError>> {
        Box::pin(async move {
            if self.ctx.directory.member().is_none() {
                return Err(MembershipChangeError::NoCluster);
            }
            self.router
                .wait_for_newest_map(deadline)
                .await
                .map_err(|why| MembershipChangeError::Unavailable(format!("the cluster map cannot be read: {why}")))?;
            let (table, mut facts) = self.table_and_facts_for(asked, deadline).await?;
            let now = table.version();
            // Checked first: a repeated request with an old plan is outdated, not a conflict.
            if let Some(planned) = planned.filter(|planned| *planned != now) {
                return Err(MembershipChangeError::Outdated { planned, now });
            }
            let map = table.cluster_map();
            let removal = removal_for_joined_successor(map, &facts, asked);
            let asked = removal.as_ref().unwrap_or(asked);
            if let Some(found) = find_duplicate_request(map, asked) {
                return Err(self.already_done_error(&table, found));
            }
            let (requests, warning) = self.validate_and_resolve_request(&table, asked, deadline).await?;
            let joining_bytes_max = self.ceiling_of_joining_node(map, asked, deadline).await?;
            facts.memory_bytes_max.extend(joining_bytes_max.map(|bytes| (plan::JOINING_NODE, bytes)));
            let mut plan = plan::plan_requests(map, &requests, &facts);
            if plan.as_ref().is_some_and(|plan| plan.makes_room) {
                self.add_slot_samples(map, &mut facts).await;
                plan = plan::plan_requests(map, &requests, &facts);
            }
            let Some(mut plan) = plan else {
                let refused = requests.iter().find(|it| plan::begin(map, (*it).clone()).is_none());
                return Err(MembershipChangeError::Conflict(why_not_allowed(map, refused.unwrap_or(&requests[0]))));
            };
            let free_bytes = self.ask_joining_node(asked, FREE_DISK_SPACE, deadline).await?;
            if let Some(why) = free_bytes.and_then(|bytes| plan::why_new_disk_is_too_small(map, &plan, &facts, bytes)) {
                return Err(MembershipChangeError::Conflict(why));
            }
            plan.warnings.extend(warning);
            Ok((requests, plan))
        })
    }

    /// For a request that could overfill a node, this waits for the sizes of new shards.
    async fn table_and_facts_for(
        &self,
        asked: &MembershipChangeRequest,
        deadline: Instant,
    ) -> Result<(Arc<RoutingTable>, PlacementFacts), MembershipChangeError> {
        use MembershipChangeRequest::{Merge, Remove, Replace, SetReplicas, Shrink};
        let needs_sizes =
            matches!(asked, Merge { .. } | Remove { .. } | Replace { .. } | SetReplicas { .. } | Shrink { .. });
        loop {
            let (table, facts) = (self.ctx.routing_table(), self.monitor.placement_observations());
            if !needs_sizes || !facts.awaits_sizes(table.cluster_map()) {
                return Ok((table, facts));
            }
            if deadline < Instant::now() + REPORT_POLL_INTERVAL {
                let why = "not all nodes have reported the sizes of their shards; nothing was started; try again";
                return Err(MembershipChangeError::Unavailable(why.to_owned()));
            }
            sleep(REPORT_POLL_INTERVAL).await;
        }
    }

    /// Returns the most data that the node can hold which a request adds, if it has a limit.
    async fn ceiling_of_joining_node(
        &self,
        map: &ClusterMap,
        asked: &MembershipChangeRequest,
        deadline: Instant,
    ) -> Result<Option<u64>, MembershipChangeError> {
        let terms = self.monitor.loan_terms(map);
        let own_bytes = self.ask_joining_node(asked, MEMORY_LIMIT, deadline).await?;
        if !terms.is_borrowing {
            return Ok(own_bytes);
        }
        let all_bytes = self.ask_joining_node(asked, CACHE_MEMORY_LIMIT, deadline).await?;
        Ok(terms.ceiling_bytes(own_bytes, all_bytes.unwrap_or(0).saturating_sub(own_bytes.unwrap_or(0))))
    }

    /// Returns the answer of the node that a request adds, if it has one.
    async fn ask_joining_node(
        &self,
        asked: &MembershipChangeRequest,
        call: PeerCall<(), Option<u64>>,
        deadline: Instant,
    ) -> Result<Option<u64>, MembershipChangeError> {
        let (MembershipChangeRequest::Add { peer } | MembershipChangeRequest::Replace { peer, .. }) = asked else {
            return Ok(None);
        };
        let unavailable = |why: String| MembershipChangeError::Unavailable(start_node_first_hint(&why));
        let asking = self.ctx.transport().request_non_member(peer, call.kind, call.encode_request(&()));
        match timeout_at(deadline.min(Instant::now() + limits::BOOTSTRAP_TIMEOUT), asking).await {
            Ok(Ok(response)) => call.decode_response(response).map_err(|error| unavailable(error.to_string())),
            Ok(Err(error)) => Err(unavailable(error.to_string())),
            Err(_elapsed) => Err(unavailable(format!("{peer} does not respond"))),
        }
    }

    /// Validates an operator's request, and translates it into the requests that the cluster map records. Also returns
    /// a warning, if there is one that the plan cannot know of.
    async fn validate_and_resolve_request(
        &self,
        table: &RoutingTable,
        asked: &MembershipChangeRequest,
        deadline: Instant,
    ) -> Result<(Vec<MembershipRequest>, Option<String>), MembershipChangeError> {
        let known = |node: &NodeId| {
            let nodes = table.cluster_map().nodes();
            let missing = || MembershipChangeError::NoNode { node: *node, nodes: nodes.keys().copied().collect() };
            if nodes.contains_key(node) { Ok(*node) } else { Err(missing()) }
        };
        let exists =
            |shard: &ShardId| check_shard_exists(table.cluster_map(), *shard).map_err(MembershipChangeError::NoShard);
        let request = match asked {
            MembershipChangeRequest::Add { peer } => {
                let (addresses, zone) = self.check_new_node(table, asked, peer, deadline).await?;
                MembershipRequest::Add { addresses, zone }
            }
            MembershipChangeRequest::Replace { node, peer } => {
                let node = known(node)?;
                let (addresses, zone) = self.check_new_node(table, asked, peer, deadline).await?;
                MembershipRequest::Replace { node, addresses, zone }
            }
            MembershipChangeRequest::Remove { node } => MembershipRequest::Remove { node: known(node)? },
            MembershipChangeRequest::Shrink { nodes } => {
                let members = nodes.iter().filter(|it| find_removal(table.cluster_map(), **it).is_none());
                let removals = members.map(|node| Ok(MembershipRequest::Remove { node: known(node)? }));
                return Ok((removals.collect::<Result<_, MembershipChangeError>>()?, None));
            }
            MembershipChangeRequest::Drain { node } => MembershipRequest::Drain { node: known(node)? },
            MembershipChangeRequest::Undrain { node } => MembershipRequest::Undrain { node: known(node)? },
            MembershipChangeRequest::Pause => MembershipRequest::Pause,
            MembershipChangeRequest::Resume => MembershipRequest::Resume,
            MembershipChangeRequest::SetReplicas { count } => MembershipRequest::SetReplicas { count: *count },
            MembershipChangeRequest::Split { shard } => {
                exists(shard)?;
                let resolved = self.resolve_split(table.cluster_map(), *shard).await;
                return resolved
                    .map(|(split, warning)| (vec![split], warning))
                    .map_err(MembershipChangeError::Conflict);
            }
            MembershipChangeRequest::Merge { shards } => {
                shards.iter().try_for_each(exists)?;
                self.resolve_merge(table.cluster_map(), *shards).map_err(MembershipChangeError::Conflict)?
            }
            MembershipChangeRequest::SetAutoShards { is_on } => MembershipRequest::SetAutoShards { is_on: *is_on },
        };
        Ok((vec![request], None))
    }

    /// Identifies the node at `peer`. It must belong to no cluster and advertise that address.
    async fn check_new_node(
        &self,
        table: &RoutingTable,
        asked: &MembershipChangeRequest,
        peer: &PeerAddress,
        deadline: Instant,
    ) -> Result<(NodeAddresses, String), MembershipChangeError> {
        let map = table.cluster_map();
        let timeout = deadline.min(Instant::now() + limits::BOOTSTRAP_TIMEOUT);
        let met = match timeout_at(timeout, self.ctx.transport().fetch_node_info(peer)).await {
            Ok(Ok(met)) => met,
            Ok(Err(RequestToNonMemberError::ClientPort { address })) => {
                return Err(MembershipChangeError::ClientPort(address));
            }
            Ok(Err(error @ RequestToNonMemberError::HandshakeRejected { .. })) => {
                return Err(MembershipChangeError::Conflict(error.to_string()));
            }
            Ok(Err(error)) => {
                return Err(MembershipChangeError::Unavailable(start_node_first_hint(&error.to_string())));
            }
            Err(_elapsed) => {
                return Err(MembershipChangeError::Unavailable(start_node_first_hint(&format!(
                    "{peer} does not respond"
                ))));
            }
        };
        let member = met.member.filter(|member| member.cluster == map.cluster());
        if let Some(found) = member.and_then(|it| duplicate_if_already_member(map, asked, it.node)) {
            return Err(self.already_done_error(table, found));
        }
        if limits::NODES_MAX <= map.nodes().len() {
            let why = format!("the cluster already has the maximum of {} nodes", limits::NODES_MAX);
            return Err(MembershipChangeError::Conflict(why));
        }
        let replaced = if let MembershipChangeRequest::Replace { node, .. } = asked { Some(*node) } else { None };
        if let Some(why) = why_cannot_join(map, &met, peer, replaced) {
            return Err(MembershipChangeError::Conflict(why));
        }
        Ok((NodeAddresses { peer: met.peer.0, http: met.http }, met.zone))
    }
}

pub fn to_membership_change_error(error: &RequestError) -> MembershipChangeError {
    match error {
        RequestError::NotApplied(_) | RequestError::Redirect(_) => {
            MembershipChangeError::Unavailable(error.to_string())
        }
        RequestError::Unknown(_) => MembershipChangeError::Unknown(error.to_string()),
    }
}

fn why_not_allowed(map: &ClusterMap, request: &MembershipRequest) -> String {
    let phase = |node: &NodeId| map.nodes().get(node).map(|record| record.phase);
    match request {
        MembershipRequest::Pause => "placement is already paused".into(),
        MembershipRequest::Resume => "placement is not paused".into(),
        MembershipRequest::SetReplicas { .. } => "a shard needs a replica".into(),
        MembershipRequest::SetAutoShards { .. } => "that is already set".into(),
        MembershipRequest::Split { .. } | MembershipRequest::Merge { .. } => {
            format!("a cluster has at most {} shards", limits::SHARDS_MAX)
        }
        MembershipRequest::Add { addresses, .. } => {
            format!("a node at {} is already joining", addresses.peer)
        }
        MembershipRequest::Replace { node, .. }
        | MembershipRequest::Remove { node }
        | MembershipRequest::Drain { node }
        | MembershipRequest::Undrain { node } => match phase(node) {
            Some(NodePhase::Joining) => format!("{node} has not joined yet"),
            Some(NodePhase::Active) => format!("{node} is not drained"),
            Some(NodePhase::Draining) => format!("{node} is already drained"),
            Some(NodePhase::Leaving { replacement: None }) => format!("{node} is already being removed"),
            Some(NodePhase::Leaving { replacement: Some(heir) }) => {
                format!("{node} is already being replaced by {heir}")
            }
            None => format!("there is no node {node}"),
        },
    }
}

/// Why a membership request is redundant, and the operation that made it so, if the cluster map still has that
/// operation.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RedundantChangeReason {
    why: String,
    operation: Option<MembershipOperationId>,
}

/// Detects from the cluster map alone that a membership request is already done or under way.
fn find_duplicate_request(map: &ClusterMap, asked: &MembershipChangeRequest) -> Option<RedundantChangeReason> {
    let phase = |node: &NodeId| map.nodes().get(node).map(|record| record.phase);
    let earlier = latest_matching_operation(map, asked);
    let why = match asked {
        MembershipChangeRequest::Add { peer } => {
            let joins = |node: &NodeId| phase(node) == Some(NodePhase::Joining);
            let mut nodes = map.nodes().iter();
            let found = nodes.find(|(node, it)| joins(node) && it.addresses.peer == peer.0);
            let node = *found?.0;
            let why = match node_replaced_by(map, node) {
                Some(old) => format!("{node} at {peer} is already replacing {old}"),
                None => format!("{node} at {peer} is already joining"),
            };
            return Some(RedundantChangeReason { why, operation: operation_that_added(map, node) });
        }
        MembershipChangeRequest::Replace { node, peer } => {
            let (_, record) = earlier?;
            let heir = record.node?;
            match (phase(node), &record.ended) {
                (old, None) if old.is_none_or(|it| it == NodePhase::Leaving { replacement: Some(heir) }) => {
                    format!("{heir} at {peer} is already replacing {node}")
                }
                (None, Some((_, None))) if matches!(phase(&heir), Some(NodePhase::Active | NodePhase::Draining)) => {
                    format!("{heir} at {peer} has already replaced {node}")
                }
                _ => return None,
            }
        }
        MembershipChangeRequest::Remove { node } => match phase(node) {
            Some(NodePhase::Leaving { replacement: None }) => format!("{node} is already leaving"),
            None if NodeId::default() < *node && map.has_left(*node) => {
                format!("{node} has already left")
            }
            _ => return None,
        },
        MembershipChangeRequest::Shrink { nodes } => {
            let found: Vec<_> = nodes.iter().map(|node| find_removal(map, *node)).collect::<Option<_>>()?;
            let why = Vec::from_iter(found.iter().map(|it| it.why.as_str())).join("; ");
            return Some(RedundantChangeReason { why, operation: found.iter().filter_map(|it| it.operation).max() });
        }
        MembershipChangeRequest::Drain { node } if phase(node) == Some(NodePhase::Draining) => {
            format!("{node} is already drained")
        }
        MembershipChangeRequest::Undrain { node } if phase(node) == Some(NodePhase::Active) => {
            format!("{node} is not drained")
        }
        MembershipChangeRequest::Pause if map.is_paused() => "placement is already paused".into(),
        MembershipChangeRequest::Resume if !map.is_paused() => "placement is not paused".into(),
        MembershipChangeRequest::SetReplicas { count } if has_or_is_getting_replicas(map, *count, earlier) => {
            format!("the replica count is already {count}")
        }
        MembershipChangeRequest::Split { .. } | MembershipChangeRequest::Merge { .. } => {
            describe_earlier_reshard(map, earlier?)?
        }
        MembershipChangeRequest::SetAutoShards { is_on } if *is_on == map.has_auto_shards() => {
            format!("the shards are already {}", if *is_on { "automatic" } else { "fixed" })
        }
        MembershipChangeRequest::SetAutoShards { .. }
        | MembershipChangeRequest::SetReplicas { .. }
        | MembershipChangeRequest::Drain { .. }
        | MembershipChangeRequest::Undrain { .. }
        | MembershipChangeRequest::Pause
        | MembershipChangeRequest::Resume => return None,
    };
    Some(RedundantChangeReason { why, operation: earlier.map(|(operation, _)| operation) })
}

fn find_removal(map: &ClusterMap, node: NodeId) -> Option<RedundantChangeReason> {
    find_duplicate_request(map, &MembershipChangeRequest::Remove { node })
}

/// Returns what is left of replacing a dead node, if the new node has joined by itself already.
fn removal_for_joined_successor(
    map: &ClusterMap,
    facts: &PlacementFacts,
    asked: &MembershipChangeRequest,
) -> Option<MembershipChangeRequest> {
    let MembershipChangeRequest::Replace { node, peer } = asked else { return None };
    let (successor, record) = map.nodes().iter().rfind(|(_, it)| it.addresses.peer == peer.0)?;
    let addition = &map.operations()[&operation_that_added(map, *successor)?];
    let is_due = matches!(addition.request, MembershipRequest::Add { .. })
        && addition.requested_by == SELF_FORMING_REQUESTER
        && node < successor
        && record.phase == NodePhase::Active
        && facts.reachable.contains(successor)
        && !facts.reachable.contains(node);
    is_due.then_some(MembershipChangeRequest::Remove { node: *node })
}

fn has_or_is_getting_replicas(
    map: &ClusterMap,
    count: u16,
    earlier: Option<(MembershipOperationId, &MembershipOperationRecord)>,
) -> bool {
    let is_running = earlier.is_some_and(|(_, record)| record.ended.is_none());
    map.replica_count() == usize::from(count) && (is_running || policy::has_replica_count(map))
}

/// Detects that the node to be added is already a member.
fn duplicate_if_already_member(
    map: &ClusterMap,
    asked: &MembershipChangeRequest,
    member: NodeId,
) -> Option<RedundantChangeReason> {
    let MembershipChangeRequest::Add { peer } = asked else { return None };
    let phase = map.nodes().get(&member)?.phase;
    let stays = !matches!(phase, NodePhase::Leaving { .. });
    stays.then(|| RedundantChangeReason {
        why: format!("{peer} is already {member} of this cluster"),
        operation: operation_that_added(map, member),
    })
}

/// Returns the node that `heir` replaces, which leaves once `heir` has its replicas.
fn node_replaced_by(map: &ClusterMap, heir: NodeId) -> Option<NodeId> {
    let mut nodes = map.nodes().iter();
    let found = nodes.find(|(_, it)| it.phase == NodePhase::Leaving { replacement: Some(heir) });
    found.map(|(node, _)| *node)
}

/// Returns the operation that added `node` to the cluster, whichever address the request named.
fn operation_that_added(map: &ClusterMap, node: NodeId) -> Option<MembershipOperationId> {
    let brings = |record: &MembershipOperationRecord| {
        record.node == Some(node)
            && matches!(record.request, MembershipRequest::Add { .. } | MembershipRequest::Replace { .. })
    };
    let found = map.operations().iter().rev().find(|(_, record)| brings(record));
    found.map(|(operation, _)| *operation)
}

fn latest_matching_operation<'a>(
    map: &'a ClusterMap,
    asked: &MembershipChangeRequest,
) -> Option<(MembershipOperationId, &'a MembershipOperationRecord)> {
    let mut operations = map.operations().iter().rev();
    let found = operations.find(|(_, record)| is_same_request(asked, &record.request));
    found.map(|(operation, record)| (*operation, record))
}

fn is_same_request(asked: &MembershipChangeRequest, begun: &MembershipRequest) -> bool {
    match (asked, begun) {
        (MembershipChangeRequest::Add { peer }, MembershipRequest::Add { addresses, .. }) => addresses.peer == peer.0,
        (
            MembershipChangeRequest::Replace { node, peer },
            MembershipRequest::Replace { node: begun, addresses, .. },
        ) => node == begun && addresses.peer == peer.0,
        (MembershipChangeRequest::Remove { node }, MembershipRequest::Remove { node: begun })
        | (MembershipChangeRequest::Drain { node }, MembershipRequest::Drain { node: begun })
        | (MembershipChangeRequest::Undrain { node }, MembershipRequest::Undrain { node: begun }) => node == begun,
        (MembershipChangeRequest::Pause, MembershipRequest::Pause)
        | (MembershipChangeRequest::Resume, MembershipRequest::Resume) => true,
        (MembershipChangeRequest::SetReplicas { count }, MembershipRequest::SetReplicas { count: begun }) => {
            count == begun
        }
        (MembershipChangeRequest::Split { shard }, MembershipRequest::Split { shard: begun, .. }) => shard == begun,
        (MembershipChangeRequest::Merge { shards }, MembershipRequest::Merge { lower, upper }) => {
            shards.contains(lower) && shards.contains(upper)
        }
        (MembershipChangeRequest::SetAutoShards { is_on }, MembershipRequest::SetAutoShards { is_on: begun }) => {
            is_on == begun
        }
        _ => false,
    }
}

fn start_node_first_hint(why: &str) -> String {
    format!("{why}; start the new node there first, with `steadfast start` and an empty data directory")
}

fn why_cannot_join(
    map: &ClusterMap,
    met: &HandshakeInfo,
    peer: &PeerAddress,
    replaced: Option<NodeId>,
) -> Option<String> {
    let fresh = "start a new node on an empty data directory";
    if let Some(member) = met.member {
        if member.cluster != map.cluster() {
            let (node, cluster) = (member.node, member.cluster);
            return Some(format!("{peer} is {node} of another cluster, {cluster}; {fresh}"));
        }
        if Some(member.node) == replaced {
            return Some(format!("{peer} is {} itself; {fresh}", member.node));
        }
        if !map.nodes().contains_key(&member.node) {
            let node = member.node;
            return Some(format!("{peer} was {node} of this cluster and left it; {fresh}"));
        }
        return Some(format!("{peer} is already {} of this cluster", member.node));
    }
    if met.peer != *peer {
        return Some(format!(
            "the node at {peer} advertises {}; use that address, or start it with --advertise-peer \
             {peer}",
            met.peer
        ));
    }
    if let Err(refusal) = check_release(map, &met.build) {
        return Some(refusal.to_string());
    }
    let same = map.nodes().iter().find(|(_, record)| record.addresses.peer == peer.0);
    let (node, _) = same.filter(|(node, _)| Some(**node) != replaced)?;
    Some(format!(
        "{node} was last seen at {peer}, where a node with an empty directory now runs; to replace \
         it: steadfast node replace {} --with {peer}",
        node.0
    ))
}

/// Rejects a node whose release is too old to read the cluster's Raft logs.
pub fn check_release(map: &ClusterMap, build: &str) -> Result<(), ConnectionRefusal> {
    let needed = map.release();
    if needed <= ReleaseVersion::parse(build).unwrap_or_default() {
        return Ok(());
    }
    let text = format!("this cluster needs release {needed}, but that node runs {build}: upgrade it");
    Err(ConnectionRefusal::new(ConnectionRefusalCode::Version, text))
}
