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

use steadfast_codec::limits;
use steadfast_codec::types::{Epoch, NodeId, OperationId};
use steadfast_state::entry::membership::{Addresses, Request};
use steadfast_state::machine::meta::{Meta, NodePhase, OperationRecord};
use tokio::time::{Instant, timeout_at};

use super::Membership;
use super::progress::Progress;
use super::upgrade::check_release;
use crate::cluster::placement::plan::{self, Plan};
use crate::node::api::RequestError;
use crate::node::context::RoutingTable;
use crate::node::join_ids;
use crate::sys::net::Address;
use crate::transport::hello::PeerInfo;
use crate::transport::{AskError, CLIENT_PORT};

/// What an operator asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeRequest {
    /// Add the node at this address.
    Add {
        /// By its peers.
        peer: Address,
    },
    /// Replace a node by the one at this address.
    Replace {
        /// Who goes.
        node: NodeId,
        /// Where the new one is.
        peer: Address,
    },
    /// Take a node out, once its replicas are elsewhere.
    Remove {
        /// Which one.
        node: NodeId,
    },
    /// Move leadership off a node, and give it no new replicas.
    Drain {
        /// Which one.
        node: NodeId,
    },
    /// Undo a drain.
    Undrain {
        /// Which node.
        node: NodeId,
    },
    /// Begin no more changes of shards' members.
    Pause,
    /// Go on with them.
    Resume,
}

/// Why a request was not begun. Nothing was changed, but for [`ChangeError::Unknown`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node belongs to no cluster.
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    /// There is no such node.
    #[error("there is no node {node}; the cluster has {}", join_ids(.nodes))]
    NoNode {
        /// The number that was given.
        node: NodeId,
        /// Those that there are.
        nodes: Vec<NodeId>,
    },
    /// It conflicts with the cluster's state.
    #[error("{0}")]
    Conflict(String),
    /// It was asked for before, so there is nothing to begin.
    #[error("{}", .0.why)]
    Already(Box<Already>),
    /// The address of the new node is one where clients are served.
    #[error("{0} {CLIENT_PORT}")]
    ClientPort(Address),
    /// A shard could lose its majority, or a replica would have no place.
    #[error("{}", unsafe_because(.0))]
    Unsafe(Plan),
    /// The map has changed since the plan was made.
    #[error("the plan was made on version {planned} of the cluster map, which is now at {now}")]
    Outdated {
        /// The version of the plan.
        planned: Epoch,
        /// The version now.
        now: Epoch,
    },
    /// The new node, or the meta shard, did not answer.
    #[error("{0}")]
    Unavailable(String),
    /// It may have begun.
    #[error("{0}")]
    Unknown(String),
}

fn unsafe_because(plan: &Plan) -> String {
    let Some(first) = plan.blocked.first() else { return "the plan is refused".into() };
    let more = match plan.blocked.len() - 1 {
        0 => String::new(),
        1 => " (and 1 more shard)".into(),
        more => format!(" (and {more} more shards)"),
    };
    format!("shard {}{more}: {}", first.shard, first.why)
}

/// A request that is already done or under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Already {
    /// The version of the map by which it is so.
    pub at: Epoch,
    /// What is so.
    pub why: String,
    /// What has brought it about, or is about to, if that is remembered.
    pub operation: Option<Progress>,
}

impl Membership {
    fn already(&self, table: &RoutingTable, found: RepeatedRequest) -> ChangeError {
        let operation = found.operation.and_then(|it| self.progress_of(table.meta(), it));
        let (at, why) = (table.version(), found.why);
        ChangeError::Already(Box::new(Already { at, why, operation }))
    }

    pub(crate) async fn plan(
        &self,
        asked: &ChangeRequest,
        planned: Option<Epoch>,
        deadline: Instant,
    ) -> Result<(Request, Plan), ChangeError> {
        if self.ctx.directory.member().is_none() {
            return Err(ChangeError::NoCluster);
        }
        self.router.wait_for_newest_map(deadline).await.map_err(|why| {
            ChangeError::Unavailable(format!("the cluster map cannot be read: {why}"))
        })?;
        let table = self.ctx.table();
        let now = table.version();
        // Checked first: a repeated request with an old plan is outdated, not a conflict.
        if let Some(planned) = planned.filter(|planned| *planned != now) {
            return Err(ChangeError::Outdated { planned, now });
        }
        if let Some(found) = find(table.meta(), asked) {
            return Err(self.already(&table, found));
        }
        let request = self.request(&table, asked, deadline).await?;
        let plan = plan::plan(table.meta(), &request, &self.monitor.cluster_state());
        let plan =
            plan.ok_or_else(|| ChangeError::Conflict(why_not_allowed(table.meta(), &request)))?;
        Ok((request, plan))
    }

    /// Validates an operator's request and translates it for the map.
    async fn request(
        &self,
        table: &RoutingTable,
        asked: &ChangeRequest,
        deadline: Instant,
    ) -> Result<Request, ChangeError> {
        let known = |node: &NodeId| {
            let nodes = table.meta().nodes();
            let missing =
                || ChangeError::NoNode { node: *node, nodes: nodes.keys().copied().collect() };
            if nodes.contains_key(node) { Ok(*node) } else { Err(missing()) }
        };
        Ok(match asked {
            ChangeRequest::Add { peer } => {
                let (addresses, zone) = self.check_new_node(table, asked, peer, deadline).await?;
                Request::Add { addresses, zone }
            }
            ChangeRequest::Replace { node, peer } => {
                let node = known(node)?;
                let (addresses, zone) = self.check_new_node(table, asked, peer, deadline).await?;
                Request::Replace { node, addresses, zone }
            }
            ChangeRequest::Remove { node } => Request::Remove { node: known(node)? },
            ChangeRequest::Drain { node } => Request::Drain { node: known(node)? },
            ChangeRequest::Undrain { node } => Request::Undrain { node: known(node)? },
            ChangeRequest::Pause => Request::Pause,
            ChangeRequest::Resume => Request::Resume,
        })
    }

    /// Asks the node at `peer` who it is. It must be free, and answer by that address.
    async fn check_new_node(
        &self,
        table: &RoutingTable,
        asked: &ChangeRequest,
        peer: &Address,
        deadline: Instant,
    ) -> Result<(Addresses, String), ChangeError> {
        let map = table.meta();
        let patience = deadline.min(Instant::now() + limits::BOOTSTRAP_TIMEOUT);
        let met = match timeout_at(patience, self.ctx.transport().meet(peer)).await {
            Ok(Ok(met)) => met,
            Ok(Err(AskError::ClientPort { address })) => {
                return Err(ChangeError::ClientPort(address));
            }
            Ok(Err(error @ AskError::TurnedAway { .. })) => {
                return Err(ChangeError::Conflict(error.to_string()));
            }
            Ok(Err(error)) => {
                return Err(ChangeError::Unavailable(start_first(&error.to_string())));
            }
            Err(_elapsed) => {
                return Err(ChangeError::Unavailable(start_first(&format!(
                    "{peer} does not respond"
                ))));
            }
        };
        let member = met.member.filter(|member| member.cluster == map.cluster());
        if let Some(found) = member.and_then(|it| joined(map, asked, it.node)) {
            return Err(self.already(table, found));
        }
        if limits::NODES_MAX <= map.nodes().len() {
            let why = format!("the cluster already has the maximum of {} nodes", limits::NODES_MAX);
            return Err(ChangeError::Conflict(why));
        }
        let replaced =
            if let ChangeRequest::Replace { node, .. } = asked { Some(*node) } else { None };
        if let Some(why) = why_cannot_join(map, &met, peer, replaced) {
            return Err(ChangeError::Conflict(why));
        }
        Ok((Addresses { peer: met.peer.0, http: met.http }, met.zone))
    }
}

pub(crate) fn not_begun(error: &RequestError) -> ChangeError {
    match error {
        RequestError::NotApplied(_) | RequestError::Redirect(_) => {
            ChangeError::Unavailable(error.to_string())
        }
        RequestError::Unknown(_) => ChangeError::Unknown(error.to_string()),
    }
}

/// Says why the map does not allow a request.
fn why_not_allowed(map: &Meta, request: &Request) -> String {
    let phase = |node: &NodeId| map.nodes().get(node).map(|record| record.phase);
    match request {
        Request::Pause => "placement is already paused".into(),
        Request::Resume => "placement is not paused".into(),
        Request::Add { addresses, .. } => {
            format!("a node at {} is already joining", addresses.peer)
        }
        Request::Replace { node, .. }
        | Request::Remove { node }
        | Request::Drain { node }
        | Request::Undrain { node } => match phase(node) {
            Some(NodePhase::Joining) => format!("{node} has not joined yet"),
            Some(NodePhase::Active) => format!("{node} is not drained"),
            Some(NodePhase::Draining) => format!("{node} is already drained"),
            Some(NodePhase::Leaving { heir: None }) => format!("{node} is already being removed"),
            Some(NodePhase::Leaving { heir: Some(heir) }) => {
                format!("{node} is already being replaced by {heir}")
            }
            None => format!("there is no node {node}"),
        },
    }
}

/// Why a request is redundant, and the operation that made it so, if the map still has it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RepeatedRequest {
    why: String,
    operation: Option<OperationId>,
}

/// Detects from the map alone that a request is already done or under way.
fn find(map: &Meta, asked: &ChangeRequest) -> Option<RepeatedRequest> {
    let phase = |node: &NodeId| map.nodes().get(node).map(|record| record.phase);
    let earlier = earlier(map, asked);
    let why = match asked {
        ChangeRequest::Add { peer } => {
            let joins = |node: &NodeId| phase(node) == Some(NodePhase::Joining);
            let mut nodes = map.nodes().iter();
            let found = nodes.find(|(node, it)| joins(node) && it.addresses.peer == peer.0);
            let node = *found?.0;
            let why = match replaced_by(map, node) {
                Some(old) => format!("{node} at {peer} is already replacing {old}"),
                None => format!("{node} at {peer} is already joining"),
            };
            return Some(RepeatedRequest { why, operation: added_by(map, node) });
        }
        ChangeRequest::Replace { node, peer } => {
            let (_, record) = earlier?;
            let heir = record.node?;
            match (phase(node), &record.ended) {
                (Some(NodePhase::Leaving { heir: Some(it) }), None) if it == heir => {
                    format!("{heir} at {peer} is already replacing {node}")
                }
                (None, Some((_, None)))
                    if matches!(phase(&heir), Some(NodePhase::Active | NodePhase::Draining)) =>
                {
                    format!("{heir} at {peer} has already replaced {node}")
                }
                _ => return None,
            }
        }
        ChangeRequest::Remove { node } => match phase(node) {
            Some(NodePhase::Leaving { heir: None }) => format!("{node} is already leaving"),
            None if NodeId::default() < *node && map.has_left(*node) => {
                format!("{node} has already left")
            }
            _ => return None,
        },
        ChangeRequest::Drain { node } if phase(node) == Some(NodePhase::Draining) => {
            format!("{node} is already drained")
        }
        ChangeRequest::Undrain { node } if phase(node) == Some(NodePhase::Active) => {
            format!("{node} is not drained")
        }
        ChangeRequest::Pause if map.is_paused() => "placement is already paused".into(),
        ChangeRequest::Resume if !map.is_paused() => "placement is not paused".into(),
        ChangeRequest::Drain { .. }
        | ChangeRequest::Undrain { .. }
        | ChangeRequest::Pause
        | ChangeRequest::Resume => return None,
    };
    Some(RepeatedRequest { why, operation: earlier.map(|(operation, _)| operation) })
}

/// Detects that the node to be added is already a member.
fn joined(map: &Meta, asked: &ChangeRequest, member: NodeId) -> Option<RepeatedRequest> {
    let ChangeRequest::Add { peer } = asked else { return None };
    let phase = map.nodes().get(&member)?.phase;
    let stays = !matches!(phase, NodePhase::Leaving { .. });
    stays.then(|| RepeatedRequest {
        why: format!("{peer} is already {member} of this cluster"),
        operation: added_by(map, member),
    })
}

/// Returns the node that leaves once `heir` has its replicas.
fn replaced_by(map: &Meta, heir: NodeId) -> Option<NodeId> {
    let mut nodes = map.nodes().iter();
    let found = nodes.find(|(_, it)| it.phase == NodePhase::Leaving { heir: Some(heir) });
    found.map(|(node, _)| *node)
}

/// Returns the operation that brought `node` in, by whatever address it was asked for.
fn added_by(map: &Meta, node: NodeId) -> Option<OperationId> {
    let brings = |record: &OperationRecord| {
        record.node == Some(node)
            && matches!(record.request, Request::Add { .. } | Request::Replace { .. })
    };
    let found = map.operations().iter().rev().find(|(_, record)| brings(record));
    found.map(|(operation, _)| *operation)
}

/// Returns the latest operation for the same request.
fn earlier<'a>(map: &'a Meta, asked: &ChangeRequest) -> Option<(OperationId, &'a OperationRecord)> {
    let mut operations = map.operations().iter().rev();
    let found = operations.find(|(_, record)| is_same(asked, &record.request));
    found.map(|(operation, record)| (*operation, record))
}

fn is_same(asked: &ChangeRequest, begun: &Request) -> bool {
    match (asked, begun) {
        (ChangeRequest::Add { peer }, Request::Add { addresses, .. }) => addresses.peer == peer.0,
        (
            ChangeRequest::Replace { node, peer },
            Request::Replace { node: begun, addresses, .. },
        ) => node == begun && addresses.peer == peer.0,
        (ChangeRequest::Remove { node }, Request::Remove { node: begun })
        | (ChangeRequest::Drain { node }, Request::Drain { node: begun })
        | (ChangeRequest::Undrain { node }, Request::Undrain { node: begun }) => node == begun,
        (ChangeRequest::Pause, Request::Pause) | (ChangeRequest::Resume, Request::Resume) => true,
        _ => false,
    }
}

fn start_first(why: &str) -> String {
    format!(
        "{why}; start the new node there first, with `steadfast start` and an empty data directory"
    )
}

/// Says why the node that was met cannot join, if it cannot.
fn why_cannot_join(
    map: &Meta,
    met: &PeerInfo,
    peer: &Address,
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
