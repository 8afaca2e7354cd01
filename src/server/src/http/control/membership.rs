//! Membership changes: add, remove, replace and drain nodes; split and merge shards.
//!
//! ```text
//!   request -> dry_run=true   plan     200 the plan; nothing was started
//!              otherwise      begin    202 the operation, which runs asynchronously
//!                                           200 already in effect, and by which operation
//! ```
//!
//! Changes run asynchronously: `GET /v1/operations/{id}` reports progress at any node.

use std::net::IpAddr;

use axum::extract::Request;
use axum::http::header::LOCATION;
use axum::http::{HeaderValue, StatusCode, Uri};
use axum::response::Response;
use steadfast_client::api::membership::{
    Already, Blocked, FinishedUpgrade, JoinRequest, Kind, MergeRequest, OPERATIONS_PATH, Operation, Operations, Plan,
    PlannedChange, PlannedMemory, REASON_BYTES_MAX, ReplicasRequest, ShardingRequest, State, Unsafe,
};
use steadfast_client::api::problem::Problem;
use steadfast_cluster::membership::changes::{self, MembershipChangeError, MembershipChangeRequest};
use steadfast_cluster::membership::progress::MembershipOperationProgress;
use steadfast_cluster::placement::memory::PlannedNodeMemory;
use steadfast_cluster::placement::plan;
use steadfast_codec::limits;
use steadfast_codec::types::{MembershipOperationId, NodeId, ShardId, SlotMapEpoch};
use steadfast_service::Node;
use steadfast_state::entry::membership::MembershipRequest;
use steadfast_sys::net::PeerAddress;
use tokio::time::Instant;

use super::shards::shard_id_from_path;
use super::{init, setting};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::problem::{ErrorCode, extended_problem_response, no_cluster};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};
use crate::http::{auth, body};

/// Longest body: an address, a number and their names.
const BODY_BYTES_MAX: usize = 4 << 10;

const CHANGE_PARAMETERS: [QueryParam; 5] =
    [QueryParam::AllowEviction, QueryParam::DryRun, QueryParam::Plan, QueryParam::Reason, QueryParam::Timeout];

const JOIN_EXAMPLE: &str = "send {\"peer\": \"d:7401\"} as application/json; add \"replaces\": 2 to replace node 2";
const REPLICAS_EXAMPLE: &str = "send {\"replicas\": 5} as application/json";
const MERGE_EXAMPLE: &str = "send {\"with\": 2} as application/json";
const SHARDING_EXAMPLE: &str = "send {\"auto\": true} as application/json";

#[derive(Clone, Debug, PartialEq, Eq)]
struct MembershipRequestOptions {
    /// Only return the plan.
    dry_run: bool,
    allows_eviction: bool,
    /// The version of the plan that the operator has seen.
    plan_version: Option<SlotMapEpoch>,
    /// The requester and reason: see [`format_requester`].
    requested_by: String,
    deadline: Instant,
}

pub(in crate::http) fn handle_list_operations(app: &HttpSharedState) -> HttpHandlerResult {
    require_node_in_cluster(&app.node)?;
    let operations = app.node.admin().membership_operations().iter().map(operation_to_wire).collect();
    Ok(json_response(StatusCode::OK, &Operations { operations }))
}

pub(in crate::http) fn handle_get_operation(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: &Request,
) -> HttpHandlerResult {
    QueryParams::parse(request.uri(), &[])?;
    require_node_in_cluster(&app.node)?;
    let id = request.uri().path().rsplit('/').next().unwrap_or_default();
    let known = parse_digits(id).and_then(|id| app.node.admin().operation_progress(MembershipOperationId(id)));
    let known =
        known.ok_or_else(|| ErrorCode::NoSuchOperation.with_detail(format!("this node knows of no operation {id}")))?;
    Ok(json_response(StatusCode::OK, &operation_to_wire(&known)))
}

/// Fails on a node outside any cluster, so that the client tries the next one.
fn require_node_in_cluster(node: &Node) -> Result<(), Box<Problem>> {
    node.status().cluster().member.map(drop).ok_or_else(no_cluster)
}

/// Adds a node, optionally replacing another.
pub(in crate::http) async fn add_node(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    handle_change_with_body(app, caller, request, (JOIN_EXAMPLE, parse_join)).await
}

pub(in crate::http) async fn set_replica_count(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    handle_change_with_body(app, caller, request, (REPLICAS_EXAMPLE, parse_replicas)).await
}

pub(in crate::http) async fn split_shard(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    auth::check_origin(request.headers())?;
    let shard = shard_id_from_path(request.uri().path())?;
    handle_bodiless_member_change(app, caller, request, MembershipChangeRequest::Split { shard }).await
}

pub(in crate::http) async fn merge_shards(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let shard = shard_id_from_path(request.uri().path());
    let parse = |bytes: &[u8]| {
        let MergeRequest { with } = body::parse_json_object(bytes, MERGE_EXAMPLE)?;
        Ok(MembershipChangeRequest::Merge { shards: [shard?, ShardId(with)] })
    };
    handle_change_with_body(app, caller, request, (MERGE_EXAMPLE, parse)).await
}

pub(in crate::http) async fn set_sharding(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let parse = |bytes: &[u8]| {
        let ShardingRequest { auto } = body::parse_json_object(bytes, SHARDING_EXAMPLE)?;
        Ok(MembershipChangeRequest::SetAutoShards { is_on: auto })
    };
    handle_change_with_body(app, caller, request, (SHARDING_EXAMPLE, parse)).await
}

async fn handle_change_with_body(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
    (example, parse): (&str, impl FnOnce(&[u8]) -> Result<MembershipChangeRequest, Box<Problem>>),
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    body::require_json_type(&head.headers, example)?;
    let options = MembershipRequestOptions::parse(&head.uri, caller.client.address, started)?;
    body::check_length_and_encoding(&head.headers, BODY_BYTES_MAX)?;
    let body = body::read_body(body, BODY_BYTES_MAX, options.deadline).await?;
    let response = dry_run_or_begin_change(&app.node, &parse(&body)?, &options).await?;
    Ok(auth::with_audit_detail(response, String::from_utf8_lossy(&body).into_owned()))
}

pub(in crate::http) async fn finish_upgrade(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let deadline = setting::check_head_and_get_deadline(app, request.uri(), request.headers())?;
    let release = app.node.admin().finish_upgrade(deadline).await.map_err(|error| {
        let is_refused = matches!(error, MembershipChangeError::Conflict(_));
        if is_refused { ErrorCode::ChangeConflict } else { ErrorCode::ChangeUnfinished }.with_detail(error.to_string())
    })?;
    Ok(json_response(StatusCode::OK, &FinishedUpgrade { release: release.to_string() }))
}

/// Removes the node named in the path, and any that the query names with it.
pub(in crate::http) async fn remove_nodes(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (head, _) = request.into_parts();
    auth::check_origin(&head.headers)?;
    let node = node_id_from_path(head.uri.path())?;
    let query = QueryParams::parse(&head.uri, &[&CHANGE_PARAMETERS[..], &[QueryParam::With]].concat())?;
    let options = MembershipRequestOptions::from_query(&query, caller.client.address, Instant::now())?;
    let asked = match query.get(QueryParam::With) {
        None => MembershipChangeRequest::Remove { node },
        Some(others) => {
            let nodes = others.split(',').map(parse_node_id).chain([Ok(node)]).collect::<Result<_, _>>()?;
            MembershipChangeRequest::Shrink { nodes }
        }
    };
    dry_run_or_begin_change(&app.node, &asked, &options).await
}

/// Applies a change to the node named in the path.
pub(in crate::http) async fn handle_node_change(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
    asked: fn(NodeId) -> MembershipChangeRequest,
) -> HttpHandlerResult {
    auth::check_origin(request.headers())?;
    let named = node_id_from_path(request.uri().path())?;
    handle_bodiless_member_change(app, caller, request, asked(named)).await
}

/// Applies a cluster-wide change, which has no body.
pub(in crate::http) async fn handle_bodiless_member_change(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
    asked: MembershipChangeRequest,
) -> HttpHandlerResult {
    let started = Instant::now();
    let (head, _) = request.into_parts();
    auth::check_origin(&head.headers)?;
    let options = MembershipRequestOptions::parse(&head.uri, caller.client.address, started)?;
    dry_run_or_begin_change(&app.node, &asked, &options).await
}

async fn dry_run_or_begin_change(
    node: &Node,
    asked: &MembershipChangeRequest,
    options: &MembershipRequestOptions,
) -> HttpHandlerResult {
    let admin = node.admin().allowing_eviction(options.allows_eviction);
    let begun = if options.dry_run {
        let plan = admin.plan_membership_change(asked, options.plan_version, options.deadline).await;
        plan.map(|plan| json_response(StatusCode::OK, &plan_to_wire(&plan, asked)))
    } else {
        let begun =
            admin.begin_membership_change(asked, &options.requested_by, options.plan_version, options.deadline).await;
        begun.map(|begun| accepted_response(&begun))
    };
    begun.or_else(|error| {
        if let MembershipChangeError::AlreadyDone(already) = &error {
            return Ok(json_response(StatusCode::OK, &noop_plan(already)));
        }
        let problem = change_error_to_problem(&error, asked);
        let MembershipChangeError::Unsafe(plan) = &error else { return Err(problem) };
        let plan = plan_to_wire(plan, asked);
        Ok(extended_problem_response(problem.status, &Unsafe { problem: *problem, plan }))
    })
}

fn accepted_response(begun: &MembershipOperationProgress) -> Response {
    let mut response = json_response(StatusCode::ACCEPTED, &operation_to_wire(begun));
    let location = format!("{OPERATIONS_PATH}/{}", begun.operation);
    let location = HeaderValue::try_from(location).expect("a path and a number");
    response.headers_mut().insert(LOCATION, location);
    response
}

impl MembershipRequestOptions {
    fn parse(uri: &Uri, sender: IpAddr, started: Instant) -> Result<Self, Box<Problem>> {
        Self::from_query(&QueryParams::parse(uri, &CHANGE_PARAMETERS)?, sender, started)
    }

    fn from_query(query: &QueryParams<'_>, sender: IpAddr, started: Instant) -> Result<Self, Box<Problem>> {
        let planned = query.get(QueryParam::Plan).map(|text| {
            parse_digits(text).map(SlotMapEpoch).ok_or_else(|| {
                let detail = format!("plan={text} is not a plan version");
                ErrorCode::BadParameter.with_hint(detail, "plan=41: the `version` returned by dry_run=true")
            })
        });
        Ok(Self {
            dry_run: query.parse_bool_param(QueryParam::DryRun)?,
            allows_eviction: query.parse_bool_param(QueryParam::AllowEviction)?,
            plan_version: planned.transpose()?,
            requested_by: format_requester(sender, parse_reason(query)?),
            deadline: started + query.timeout(limits::CHANGE_TIMEOUT_DEFAULT)?,
        })
    }
}

/// Returns the operator's reason. It is shown on terminals, so control characters are rejected.
fn parse_reason<'a>(query: &'a QueryParams<'_>) -> Result<&'a str, Box<Problem>> {
    let reason = query.get(QueryParam::Reason).unwrap_or_default();
    let refuse = |detail: String| ErrorCode::BadParameter.with_hint(detail, "reason=new%20disk");
    if REASON_BYTES_MAX < reason.len() {
        let bytes = reason.len();
        return Err(refuse(format!("the reason has {bytes} bytes; the limit is {REASON_BYTES_MAX}")));
    }
    if reason.chars().any(char::is_control) {
        return Err(refuse("the reason contains control characters".to_owned()));
    }
    Ok(reason)
}

fn parse_join(bytes: &[u8]) -> Result<MembershipChangeRequest, Box<Problem>> {
    let JoinRequest { peer, replaces } = body::parse_json_object(bytes, JOIN_EXAMPLE)?;
    if !init::is_host_port(&peer) {
        let detail = format!("{peer:?} is not a usable HOST:PORT");
        let hint = "send its --advertise-peer address";
        return Err(ErrorCode::BadAddress.with_hint(detail, hint));
    }
    let peer = PeerAddress(peer);
    Ok(match replaces {
        None => MembershipChangeRequest::Add { peer },
        Some(node) => MembershipChangeRequest::Replace { node: NodeId(node), peer },
    })
}

fn parse_replicas(bytes: &[u8]) -> Result<MembershipChangeRequest, Box<Problem>> {
    let ReplicasRequest { replicas: count } = body::parse_json_object(bytes, REPLICAS_EXAMPLE)?;
    if count % 2 == 0 || u32::from(count) < limits::REPLICAS_MIN {
        let detail = format!("the replica count must be odd and at least {}, not {count}", limits::REPLICAS_MIN);
        return Err(
            ErrorCode::BadParameter.with_hint(detail, "3 replicas survive the loss of one node, and 5 that of two")
        );
    }
    Ok(MembershipChangeRequest::SetReplicas { count })
}

/// Returns the node that `/v1/cluster/nodes/{id}...` names.
fn node_id_from_path(path: &str) -> Result<NodeId, Box<Problem>> {
    parse_node_id(path.split('/').nth(4).unwrap_or_default())
}

fn parse_node_id(id: &str) -> Result<NodeId, Box<Problem>> {
    let known = parse_digits(id).and_then(|id| u32::try_from(id).ok()).map(NodeId);
    known.ok_or_else(|| ErrorCode::NoSuchNode.with_detail(format!("{id:?} is not a node ID")))
}

/// Parses digits only.
fn parse_digits(text: &str) -> Option<u64> {
    text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()))
}

fn plan_to_wire(plan: &plan::PlacementPlan, asked: &MembershipChangeRequest) -> Plan {
    let refused = !plan.blocked.is_empty();
    Plan {
        version: plan.map_version.0,
        changes: plan.changes.iter().map(planned_change_to_wire).collect(),
        blocked: plan.blocked.iter().map(blocked_to_wire).collect(),
        warnings: plan.warnings.clone(),
        already: None,
        hint: refused.then(|| hint_for_blocked_plan(plan, asked)),
        memory: plan.memory.iter().map(memory_to_wire).collect(),
        children: plan.children.iter().map(|slots| (slots.start().number(), slots.end().number())).collect(),
    }
}

fn memory_to_wire(memory: &PlannedNodeMemory) -> PlannedMemory {
    let PlannedNodeMemory { node, bytes_before, bytes_after, bytes_max } = *memory;
    PlannedMemory { node: node.0, bytes_before, bytes_after, bytes_max }
}

/// Returns the empty plan for a change that is already in effect.
fn noop_plan(already: &changes::RedundantMembershipChange) -> Plan {
    let operation = already.operation.as_ref().map(operation_to_wire);
    Plan {
        version: already.at.0,
        changes: Vec::new(),
        blocked: Vec::new(),
        warnings: operation.iter().flat_map(|it| it.warnings.clone()).collect(),
        already: Some(Already { why: already.why.clone(), operation }),
        hint: None,
        memory: Vec::new(),
        children: Vec::new(),
    }
}

fn planned_change_to_wire(change: &plan::PlannedReplicaMove) -> PlannedChange {
    let ids = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    PlannedChange {
        shard: change.shard.0,
        from: ids(&change.from),
        to: ids(&change.to),
        reachable: saturating_u32(change.reachable),
        can_lose: saturating_u32(change.tolerated_failures),
        bytes: change.bytes,
    }
}

fn blocked_to_wire(blocked: &plan::PlacementBlockingShard) -> Blocked {
    Blocked { shard: blocked.shard.0, why: blocked.why.clone() }
}

pub(super) fn operation_to_wire(progress: &MembershipOperationProgress) -> Operation {
    let MembershipOperationProgress { operation, record, changes_left, bytes_left, stall_reason, warnings, children } =
        progress;
    let (kind, replaces, peer) = match &record.request {
        MembershipRequest::Add { addresses, .. } => (Kind::Add, None, Some(&addresses.peer)),
        MembershipRequest::Replace { node, addresses, .. } => (Kind::Replace, Some(node.0), Some(&addresses.peer)),
        MembershipRequest::Remove { .. } => (Kind::Remove, None, None),
        MembershipRequest::Drain { .. } => (Kind::Drain, None, None),
        MembershipRequest::Undrain { .. } => (Kind::Undrain, None, None),
        MembershipRequest::Pause => (Kind::Pause, None, None),
        MembershipRequest::Resume => (Kind::Resume, None, None),
        MembershipRequest::SetReplicas { .. } => (Kind::Replicas, None, None),
        MembershipRequest::Split { .. } => (Kind::Split, None, None),
        MembershipRequest::Merge { .. } => (Kind::Merge, None, None),
        MembershipRequest::SetAutoShards { is_on: true } => (Kind::AutoShards, None, None),
        MembershipRequest::SetAutoShards { is_on: false } => (Kind::FixedShards, None, None),
    };
    let (sender, reason) = record.requested_by.split_once(' ').unwrap_or((&record.requested_by, ""));
    let failed = record.ended.as_ref().and_then(|(_, failed)| failed.clone());
    Operation {
        id: operation.0,
        kind,
        node: record.node.map(|node| node.0),
        replaces,
        peer: peer.cloned(),
        replicas: if let MembershipRequest::SetReplicas { count } = record.request { Some(count) } else { None },
        parents: record.request.shards_to_replace().iter().map(|shard| shard.0).collect(),
        children: children.iter().map(|shard| shard.0).collect(),
        by: sender.to_owned(),
        reason: Some(reason.to_owned()).filter(|reason| !reason.is_empty()),
        begun_ms: record.started_at.0,
        ended_ms: record.ended.as_ref().map(|(ended, _)| ended.0),
        state: match (&record.ended, &failed) {
            (None, _) => State::Running,
            (Some(_), None) => State::Done,
            (Some(_), Some(_)) => State::Failed,
        },
        failed,
        changes_made: record.changes_made,
        changes_left: saturating_u32(*changes_left),
        bytes_left: *bytes_left,
        waits_for: stall_reason.clone(),
        warnings: warnings.clone(),
    }
}

/// Joins the requester's address and reason as the cluster map stores them; an address has no spaces.
fn format_requester(sender: IpAddr, reason: &str) -> String {
    if reason.is_empty() { sender.to_string() } else { format!("{sender} {reason}") }
}

fn saturating_u32(of: usize) -> u32 {
    u32::try_from(of).unwrap_or(u32::MAX)
}

/// The default offset from the client port to the peer port.
const PEER_PORT_OFFSET: u16 = 100;

/// Explains why a membership change did not start, or may not have.
fn change_error_to_problem(error: &MembershipChangeError, asked: &MembershipChangeRequest) -> Box<Problem> {
    let detail = error.to_string();
    match error {
        MembershipChangeError::NoCluster => no_cluster(),
        MembershipChangeError::NoNode { .. } => ErrorCode::NoSuchNode.with_detail(detail),
        MembershipChangeError::NoShard(_) => ErrorCode::NoSuchShard.with_detail(detail),
        MembershipChangeError::ClientPort(address) => {
            ErrorCode::BadAddress.with_hint(detail, suggest_peer_port(address, asked))
        }
        MembershipChangeError::AlreadyDone(_) | MembershipChangeError::Conflict(_) => {
            ErrorCode::ChangeConflict.with_detail(detail)
        }
        MembershipChangeError::Unsafe(plan) => {
            ErrorCode::UnsafeChange.with_hint(detail, hint_for_blocked_plan(plan, asked))
        }
        MembershipChangeError::Outdated { .. } => ErrorCode::PlanOutdated.with_detail(detail),
        MembershipChangeError::Unavailable(_) => ErrorCode::ChangeUnavailable.with_detail(detail),
        MembershipChangeError::Unknown(_) => ErrorCode::ChangeUnfinished.with_detail(detail),
    }
}

/// Guesses the peer port when a client port was given: by default it is 100 higher.
fn suggest_peer_port(named: &PeerAddress, asked: &MembershipChangeRequest) -> String {
    let probable = named.0.rsplit_once(':').and_then(|(host, port)| {
        let port = port.parse::<u16>().ok()?.checked_add(PEER_PORT_OFFSET)?;
        Some(format!("{host}:{port}"))
    });
    let peer = probable.unwrap_or_else(|| "PEER_HOST:PORT".to_owned());
    let command = if let MembershipChangeRequest::Replace { node, .. } = asked {
        format!("steadfast node replace {} --with {peer}", node.0)
    } else {
        format!("steadfast node add {peer}")
    };
    format!("{command}   # adjust the port if its --peer differs")
}

fn hint_for_blocked_plan(plan: &plan::PlacementPlan, asked: &MembershipChangeRequest) -> String {
    if plan.blocked.iter().all(|blocked| blocked.lacks_memory) {
        return "give those nodes more memory, or go on anyway with --allow-eviction (HTTP: allow_eviction=true)"
            .to_owned();
    }
    if let MembershipChangeRequest::Drain { .. } = asked {
        return "steadfast node list   # undrain another node, or start one that is down, then retry".to_owned();
    }
    if !plan.blocked.iter().all(|blocked| blocked.needs_another_node) {
        return "steadfast cluster status   # start the nodes that are down, then retry".to_owned();
    }
    if let MembershipChangeRequest::Shrink { .. } = asked {
        return "keep at least as many running nodes as each shard has replicas".to_owned();
    }
    let add = "steadfast node add PEER_HOST:PORT";
    if let MembershipChangeRequest::Remove { node } = asked {
        let replace = format!("steadfast node replace {} --with PEER_HOST:PORT", node.0);
        return format!("{replace}   # or first: {add}");
    }
    format!("{add}   # then retry")
}

#[cfg(test)]
mod tests {
    use steadfast_client::api::membership::{Kind, State};
    use steadfast_client::api::problem::{Outcome, Retry};
    use steadfast_cluster::membership::changes::RedundantMembershipChange;
    use steadfast_cluster::placement::plan::{PlacementBlockingShard, PlacementPlan};
    use steadfast_codec::types::LogTime;
    use steadfast_state::entry::membership::NodeAddresses;
    use steadfast_state::machine::meta::MembershipOperationRecord;

    use super::*;

    const REMOVE: MembershipChangeRequest = MembershipChangeRequest::Remove { node: NodeId(3) };

    fn parse_options(query: &str) -> Result<MembershipRequestOptions, (u16, String)> {
        let uri = format!("/v1/placement/pause{query}").parse().expect("a target");
        MembershipRequestOptions::parse(&uri, [10, 0, 0, 7].into(), Instant::now())
            .map_err(|problem| (problem.status, problem.code))
    }

    #[tokio::test(start_paused = true)]
    async fn membership_change_options_parse_with_defaults_or_are_refused() {
        let plain = parse_options("").expect("none are needed");
        let deadline = Instant::now() + limits::CHANGE_TIMEOUT_DEFAULT;
        let expected = MembershipRequestOptions {
            dry_run: false,
            allows_eviction: false,
            plan_version: None,
            requested_by: "10.0.0.7".to_owned(),
            deadline,
        };
        assert_eq!(plain, expected);
        let all = parse_options("?dry_run=true&plan=41&reason=new%20disk&timeout=1s").expect("all are known");
        assert_eq!((all.dry_run, all.plan_version), (true, Some(SlotMapEpoch(41))));
        assert_eq!(all.requested_by, "10.0.0.7 new disk");
        let long = format!("?reason={}", "x".repeat(REASON_BYTES_MAX + 1));
        for bad in ["?dry_run=yes", "?plan=", "?plan=-1", "?plan=x", "?reason=%1b%5b2J", &long] {
            assert_eq!(parse_options(bad), Err((400, "bad-parameter".to_owned())), "{bad}");
        }
        assert_eq!(parse_options("?force=true"), Err((400, "unknown-parameter".to_owned())));
    }

    #[test]
    fn join_body_parses_into_an_add_or_replace_request() {
        let parse = |body: &str| parse_join(body.as_bytes()).map_err(|problem| problem.code);
        let peer = PeerAddress("d:7401".to_owned());
        assert_eq!(parse(r#"{"peer": "d:7401"}"#), Ok(MembershipChangeRequest::Add { peer: peer.clone() }));
        let replace = MembershipChangeRequest::Replace { node: NodeId(2), peer };
        assert_eq!(parse(r#"{"peer": "d:7401", "replaces": 2}"#), Ok(replace));
        for bad in [r#"{"peer": "d"}"#, r#"{"peer": "http://d:7401"}"#, r#"{"peer": "0.0.0.0:7401"}"#] {
            assert_eq!(parse(bad), Err("bad-address".to_owned()), "{bad}");
        }
        for bad in ["", "{}", "[]", r#"{"peer": 7}"#, r#"{"peer": "d:7401", "replaces": "n2"}"#] {
            assert_eq!(parse(bad), Err("bad-json".to_owned()), "{bad}");
        }
    }

    #[test]
    fn node_number_is_parsed_from_the_url_path() {
        let node = |id: &str| node_id_from_path(&format!("/v1/cluster/nodes/{id}/drain"));
        assert_eq!(node("12"), Ok(NodeId(12)));
        for bad in ["", "x", "n2", "-1", "+1", "4294967296"] {
            assert_eq!(node(bad).map_err(|problem| problem.code), Err("no-such-node".to_owned()));
        }
    }

    #[test]
    fn blocked_drain_is_told_to_undrain_another_node() {
        let MembershipChangeError::Unsafe(plan) = unsafe_change_error(false) else { panic!("it is unsafe") };
        assert!(hint_for_blocked_plan(&plan, &MembershipChangeRequest::Drain { node: NodeId(3) }).contains("undrain"));
    }

    fn unsafe_change_error(needs_another_node: bool) -> MembershipChangeError {
        let blocked = PlacementBlockingShard {
            shard: ShardId(0),
            why: "it needs 3 nodes".to_owned(),
            needs_another_node,
            lacks_memory: false,
        };
        MembershipChangeError::Unsafe(Box::new(PlacementPlan {
            makes_room: false,
            map_version: SlotMapEpoch(9),
            changes: Vec::new(),
            memory: Vec::new(),
            blocked: vec![blocked],
            warnings: Vec::new(),
            children: Vec::new(),
        }))
    }

    #[test]
    fn membership_errors_map_to_http_status_outcome_and_retry() {
        for (error, status, code, outcome, retry) in [
            (MembershipChangeError::NoCluster, 503, "no-cluster", Outcome::NotApplied, Retry::Safe),
            (
                MembershipChangeError::NoNode { node: NodeId(9), nodes: vec![NodeId(1)] },
                404,
                "no-such-node",
                Outcome::NotApplied,
                Retry::Never,
            ),
            (
                MembershipChangeError::Conflict("n3 is already drained".to_owned()),
                409,
                "change-conflict",
                Outcome::NotApplied,
                Retry::Never,
            ),
            (
                MembershipChangeError::ClientPort(PeerAddress("d:7301".to_owned())),
                400,
                "bad-address",
                Outcome::NotApplied,
                Retry::Never,
            ),
            (unsafe_change_error(true), 409, "unsafe-change", Outcome::NotApplied, Retry::Never),
            (
                MembershipChangeError::Outdated { planned: SlotMapEpoch(1), now: SlotMapEpoch(2) },
                412,
                "plan-outdated",
                Outcome::NotApplied,
                Retry::Never,
            ),
            (
                MembershipChangeError::Unavailable("d:7401 does not answer".to_owned()),
                503,
                "change-unavailable",
                Outcome::NotApplied,
                Retry::Safe,
            ),
            (
                MembershipChangeError::Unknown("no answer in time".to_owned()),
                504,
                "change-unfinished",
                Outcome::Unknown,
                Retry::Safe,
            ),
        ] {
            let problem = change_error_to_problem(&error, &REMOVE);
            assert_eq!((problem.status, problem.code.as_str()), (status, code));
            assert_eq!((problem.outcome, problem.retry), (outcome, retry), "{code}");
            assert!(problem.hint.is_some(), "{code}");
        }
        let hint = |wants_node| change_error_to_problem(&unsafe_change_error(wants_node), &REMOVE).hint;
        let works = hint(true).expect("there is one");
        assert!(works.starts_with("steadfast node replace 3 --with PEER_HOST:PORT"), "{works}");
        let works = hint(false).expect("there is one");
        assert!(works.starts_with("steadfast cluster status"), "no new node brings a majority: {works}");
    }

    #[test]
    fn join_at_a_client_port_suggests_the_peer_port() {
        let hint = |named: &str, asked: &MembershipChangeRequest| {
            let error = MembershipChangeError::ClientPort(PeerAddress(named.to_owned()));
            let hint = change_error_to_problem(&error, asked).hint.expect("there is one");
            hint.split("   #").next().expect("split gives one").to_owned()
        };
        let peer = PeerAddress("d:7301".to_owned());
        let replace = MembershipChangeRequest::Replace { node: NodeId(2), peer: peer.clone() };
        assert_eq!(hint("d:7301", &MembershipChangeRequest::Add { peer: peer.clone() }), "steadfast node add d:7401");
        assert_eq!(hint("[::1]:7301", &replace), "steadfast node replace 2 --with [::1]:7401");
        assert_eq!(hint("d:65500", &MembershipChangeRequest::Add { peer }), "steadfast node add PEER_HOST:PORT");
    }

    #[test]
    fn membership_change_already_in_effect_renders_an_empty_plan() {
        let already =
            RedundantMembershipChange { at: SlotMapEpoch(9), why: "n1 is already drained".into(), operation: None };
        let plan = serde_json::to_value(noop_plan(&already)).expect("JSON");
        let expected = serde_json::json!({
            "version": 9, "changes": [], "blocked": [], "warnings": [],
            "already": { "why": "n1 is already drained", "operation": null },
        });
        assert_eq!(plan, expected);
    }

    #[test]
    fn membership_history_json_shows_requester_and_reason() {
        let addresses = NodeAddresses { peer: "d:7401".to_owned(), http: String::new() };
        let request = MembershipRequest::Replace { node: NodeId(2), addresses, zone: String::new() };
        let mut progress = MembershipOperationProgress {
            operation: MembershipOperationId(41),
            record: MembershipOperationRecord {
                request,
                node: Some(NodeId(4)),
                requested_by: format_requester([10, 0, 0, 7].into(), "new disk"),
                started_at: LogTime(1_000),
                ended: None,
                changes_made: 1,
            },
            changes_left: 5,
            bytes_left: 1 << 20,
            stall_reason: None,
            warnings: Vec::new(),
            children: Vec::new(),
        };
        let running = operation_to_wire(&progress);
        assert_eq!((running.kind, running.state), (Kind::Replace, State::Running));
        assert_eq!((running.node, running.replaces, running.peer), (Some(4), Some(2), Some("d:7401".into())));
        assert_eq!((running.by.as_str(), running.reason.as_deref()), ("10.0.0.7", Some("new disk")));
        progress.record.ended = Some((LogTime(2_000), Some("it never answered".to_owned())));
        progress.record.requested_by = "unknown".to_owned();
        let failed = operation_to_wire(&progress);
        assert_eq!((failed.state, failed.ended_ms), (State::Failed, Some(2_000)));
        assert_eq!((failed.by.as_str(), failed.reason), ("unknown", None));
    }
}
