//! Operations on one shard: leadership transfer, snapshots and state hashes.

use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use steadfast_client::api::cluster::{SnapshotAnswer, TransferAnswer, TransferRequest};
use steadfast_client::api::problem::{Problem, Retry};
use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ShardId};
use steadfast_raft::node::leaders::transfer::{LeaderTransferError, LeaderTransferRefusal};
use steadfast_raft::node::replicas::snapshot::SnapshotRequestError;
use tokio::time::Instant;

use super::view;
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::problem::{ErrorCode, no_cluster};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::{HttpHandlerResult, json_response};
use crate::http::{auth, body};

/// Longest body: a number and its name.
const BODY_BYTES_MAX: usize = 1 << 10;
/// How long a transfer of a shard's leadership may take by default.
const TRANSFER_TIMEOUT_DEFAULT: Duration = limits::WRITE_TIMEOUT_DEFAULT;
/// How long a snapshot may take by default: it is written, synced and read back.
const SNAPSHOT_TIMEOUT_DEFAULT: Duration = limits::TIMEOUT_MAX;
/// How long a request for a snapshot's outcome waits by default, before it reports the progress.
const SNAPSHOT_POLL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);

const TRANSFER_EXAMPLE: &str = "send {\"to\": 2} as application/json";

/// Transfers a shard's leadership.
pub(in crate::http) async fn transfer_leadership(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (node, started) = (&app.node, Instant::now());
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    body::require_json_type(&head.headers, TRANSFER_EXAMPLE)?;
    let shard = shard_id_from_path(head.uri.path())?;
    let query = QueryParams::parse(&head.uri, &[QueryParam::Timeout])?;
    let deadline = started + query.timeout(TRANSFER_TIMEOUT_DEFAULT)?;
    body::check_length_and_encoding(&head.headers, BODY_BYTES_MAX)?;
    let to = parse_leader_transfer_target(&body::read_body(body, BODY_BYTES_MAX, deadline).await?)?;
    node.admin().transfer_leader(shard, to, deadline).await.map_err(|error| transfer_problem(&error))?;
    Ok(json_response(StatusCode::OK, &TransferAnswer { shard: shard.0, leader: to.0 }))
}

/// Takes a snapshot of this node's replica of a shard.
pub(in crate::http) async fn take_snapshot(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (node, started) = (&app.node, Instant::now());
    let (head, _) = request.into_parts();
    auth::check_origin(&head.headers)?;
    let shard = shard_id_from_path(head.uri.path())?;
    let query = QueryParams::parse(&head.uri, &[QueryParam::Erase, QueryParam::Timeout])?;
    let deadline = started + query.timeout(SNAPSHOT_TIMEOUT_DEFAULT)?;
    let erases = query.parse_bool_param(QueryParam::Erase)?;
    // Half of the time is left for the snapshot.
    let halfway = started + (deadline - started) / 2;
    let behind = if erases { node.admin().wait_for_earlier_writes(halfway).await.err() } else { None };
    let taken = node.admin().take_snapshot(shard, deadline).await;
    let goes_on = matches!(
        taken,
        Ok(_) | Err(SnapshotRequestError::StillQueued { .. } | SnapshotRequestError::StillRunning { .. })
    );
    if let Some(behind) = behind.filter(|_| goes_on) {
        let detail =
            format!("this node cannot catch up with shard {behind}, so it takes the snapshot, but erases nothing");
        return Err(ErrorCode::TooStale.with_hint(detail, "repeat this after `steadfast cluster wait --for healthy`"));
    } else if erases && goes_on {
        node.admin().begin_erasure();
        node.admin().await_erasure(shard, deadline).await.map_err(|error| snapshot_problem(&error))?;
    }
    let covered = taken.map_err(|error| snapshot_problem(&error))?;
    snapshot_response(app, shard, covered.index)
}

/// Waits for the snapshot that was last requested of this node's replica, and for any erasure.
pub(in crate::http) async fn await_snapshot(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let shard = shard_id_from_path(request.uri().path())?;
    let timeout = QueryParams::parse(request.uri(), &[QueryParam::Timeout])?.timeout(SNAPSHOT_POLL_TIMEOUT_DEFAULT)?;
    let (admin, deadline) = (app.node.admin(), Instant::now() + timeout);
    let covered = admin.await_snapshot(shard, deadline).await.map_err(|error| snapshot_problem(&error))?;
    admin.await_erasure(shard, deadline).await.map_err(|error| snapshot_problem(&error))?;
    snapshot_response(app, shard, covered.index)
}

fn snapshot_response(app: &HttpSharedState, shard: ShardId, index: u64) -> HttpHandlerResult {
    let here = app.node.status().cluster().member.map_or(NodeId::default(), |(_, node)| node);
    Ok(json_response(StatusCode::OK, &SnapshotAnswer { shard: shard.0, node: here.0, index }))
}

/// Returns the local replica's state hash, for comparing replicas.
pub(in crate::http) async fn handle_shard_hash(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    QueryParams::parse(request.uri(), &[])?;
    let shard = shard_id_from_path(request.uri().path())?;
    let hash =
        app.node.admin().state_hash(shard).await.ok_or_else(|| {
            ErrorCode::NoSuchShard.with_detail(format!("this node has no replica of shard {}", shard.0))
        })?;
    Ok(json_response(StatusCode::OK, &view::hash_to_wire(hash)))
}

/// Returns the shard that `/v1/shards/{id}/...` names.
pub(super) fn shard_id_from_path(path: &str) -> Result<ShardId, Box<Problem>> {
    let id = path.split('/').nth(3).unwrap_or("");
    let number = id.parse().ok().filter(|_| id.bytes().all(|byte| byte.is_ascii_digit()));
    number.map(ShardId).ok_or_else(|| ErrorCode::NoSuchShard.with_detail(format!("{id:?} is not a shard ID")))
}

fn parse_leader_transfer_target(bytes: &[u8]) -> Result<NodeId, Box<Problem>> {
    let asked: TransferRequest = body::parse_json_object(bytes, TRANSFER_EXAMPLE)?;
    Ok(NodeId(asked.to))
}

fn transfer_problem(error: &LeaderTransferError) -> Box<Problem> {
    let code = match error {
        LeaderTransferError::NoCluster => return no_cluster(),
        LeaderTransferError::NoShard { .. } => ErrorCode::NoSuchShard,
        LeaderTransferError::NoNode { .. } => ErrorCode::NoSuchNode,
        LeaderTransferError::NoLeader { .. } => ErrorCode::NoLeader,
        LeaderTransferError::Refused { why, .. } => match why {
            LeaderTransferRefusal::JointConsensus => ErrorCode::MembershipChanging,
            LeaderTransferRefusal::NotVoter { .. } => ErrorCode::NotAVoter,
            LeaderTransferRefusal::Unreachable | LeaderTransferRefusal::BrokenLink => ErrorCode::Unreachable,
            LeaderTransferRefusal::Lagging { .. } | LeaderTransferRefusal::Unfit => ErrorCode::Lagging,
            LeaderTransferRefusal::Draining => ErrorCode::Draining,
            LeaderTransferRefusal::JustStarted => ErrorCode::JustStarted,
            LeaderTransferRefusal::DiskFull => {
                let title = "The node cannot lead the shard now";
                let hint = "free space on the node's disk, or choose another node";
                let problem = ErrorCode::DiskFull.with_title(title, error.to_string(), hint);
                return Box::new(Problem { status: 409, retry: Retry::Never, ..*problem });
            }
        },
        LeaderTransferError::TimedOut { leader, .. } => {
            return ErrorCode::TransferUnfinished.with_detail(match leader {
                Some(leader) => format!("{error}; node {} leads", leader.0),
                None => format!("{error}; this node does not know the leader"),
            });
        }
    };
    code.with_detail(error.to_string())
}

/// Explains a failed or unconfirmed snapshot.
fn snapshot_problem(error: &SnapshotRequestError) -> Box<Problem> {
    let code = match error {
        SnapshotRequestError::NoReplica { .. } => ErrorCode::NoSuchShard,
        SnapshotRequestError::NothingApplied { .. } => ErrorCode::Founding,
        SnapshotRequestError::Overloaded { .. } => {
            return ErrorCode::Overloaded.with_hint(error.to_string(), "wait and retry");
        }
        SnapshotRequestError::Failed { .. } => ErrorCode::SnapshotFailed,
        SnapshotRequestError::StillQueued { .. } => ErrorCode::SnapshotWaiting,
        SnapshotRequestError::StillRunning { .. } => ErrorCode::SnapshotUnfinished,
    };
    code.with_detail(error.to_string())
}

#[cfg(test)]
mod tests {
    use steadfast_client::api::problem::Outcome;

    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn status_and_code(problem: &Problem) -> (u16, &str) {
        assert!(problem.hint.is_some(), "{problem:?}");
        (problem.status, &problem.code)
    }

    #[test]
    fn leader_transfer_body_parses_only_with_exactly_one_node() {
        let parse = |body: &str| parse_leader_transfer_target(body.as_bytes()).map_err(|problem| problem.status);
        assert_eq!(parse(r#"{"to": 2}"#), Ok(NodeId(2)));
        for bad in ["", "{}", "[]", "2", r#"{"to": "2"}"#, r#"{"to": -1}"#, r#"{"to": 4294967296}"#] {
            assert_eq!(parse(bad), Err(400), "{bad}");
        }
        assert_eq!(parse(r#"{"to": 2, "force": true}"#), Err(400), "there is no such setting");
    }

    #[test]
    fn leader_transfer_refusals_map_to_problem_codes_and_hints() {
        let refused = |why| transfer_problem(&LeaderTransferError::Refused { shard: SHARD, why });
        let voters = vec![NodeId(1), NodeId(2)];
        for (why, code) in [
            (LeaderTransferRefusal::JointConsensus, "membership-changing"),
            (LeaderTransferRefusal::NotVoter { voters }, "not-a-voter"),
            (LeaderTransferRefusal::Unreachable, "unreachable"),
            (LeaderTransferRefusal::Lagging { entries: 70 }, "lagging"),
            (LeaderTransferRefusal::Draining, "draining"),
            (LeaderTransferRefusal::DiskFull, "disk-full"),
            (LeaderTransferRefusal::JustStarted, "just-started"),
        ] {
            let problem = refused(why);
            assert_eq!(status_and_code(&problem), (409, code));
            assert_eq!((problem.outcome, problem.retry), (Outcome::NotApplied, Retry::Never));
        }
        let detail = refused(LeaderTransferRefusal::NotVoter { voters: vec![NodeId(1), NodeId(2)] }).detail;
        assert!(detail.contains("n1, n2"), "{detail}");
        let detail = refused(LeaderTransferRefusal::Lagging { entries: 70 }).detail;
        assert!(detail.contains("70 entries"), "{detail}");
    }

    #[test]
    fn leader_transfer_and_snapshot_errors_map_to_their_outcome() {
        let unknown = transfer_problem(&LeaderTransferError::NoShard { shard: SHARD });
        assert_eq!(status_and_code(&unknown), (404, "no-such-shard"));
        let unknown = transfer_problem(&LeaderTransferError::NoNode { node: NodeId(9) });
        assert_eq!(status_and_code(&unknown), (404, "no-such-node"));
        let none = transfer_problem(&LeaderTransferError::NoLeader { shard: SHARD, waited_ms: 9 });
        assert_eq!((status_and_code(&none), none.retry), ((503, "no-leader"), Retry::Safe));
        for (leader, says) in [(Some(NodeId(1)), "node 1 leads"), (None, "does not know")] {
            let error = LeaderTransferError::TimedOut { shard: SHARD, node: NodeId(2), leader };
            let problem = transfer_problem(&error);
            assert_eq!(status_and_code(&problem), (504, "transfer-unfinished"));
            assert_eq!((problem.outcome, problem.retry), (Outcome::Unknown, Retry::Safe));
            assert!(problem.detail.contains(says), "{}", problem.detail);
        }
        let shard = SHARD;
        for (error, expected) in [
            (SnapshotRequestError::NoReplica { shard }, (404, "no-such-shard")),
            (SnapshotRequestError::NothingApplied { shard }, (503, "founding")),
            (SnapshotRequestError::Overloaded { shard }, (503, "overloaded")),
            (SnapshotRequestError::Failed { shard, why: "no room".into() }, (503, "snapshot-failed")),
            (SnapshotRequestError::StillQueued { shard }, (504, "snapshot-waiting")),
            (SnapshotRequestError::StillRunning { shard, progress: None }, (504, "snapshot-unfinished")),
        ] {
            assert_eq!(status_and_code(&snapshot_problem(&error)), expected);
        }
    }
}
