//! Operations on one shard: leadership transfer, snapshots and state hashes.

use std::time::Duration;

use axum::extract::Request;
use axum::http::StatusCode;
use steadfast_cli::api::cluster::{SnapshotAnswer, TransferAnswer, TransferRequest};
use steadfast_cli::api::problem::{Problem, Retry};
use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ShardId};
use steadfast_raft::node::leaders::transfer::{Refusal, TransferError};
use steadfast_raft::node::replicas::snapshot::SnapshotFailure;
use tokio::time::Instant;

use super::view;
use crate::http::app::{App, Caller};
use crate::http::problem::{ErrorCode, no_cluster};
use crate::http::query::{Name, Query};
use crate::http::response::{Handled, json};
use crate::http::{auth, body};

/// Longest body: a number and its name.
const BODY_BYTES_MAX: usize = 1 << 10;
/// How long a transfer may take by default.
const TRANSFER_TIMEOUT_DEFAULT: Duration = limits::WRITE_TIMEOUT_DEFAULT;
/// How long a snapshot may take by default: it is written, synced and read back.
const SNAPSHOT_TIMEOUT_DEFAULT: Duration = limits::TIMEOUT_MAX;

const TRANSFER_EXAMPLE: &str = "send {\"to\": 2} as application/json";
const SNAPSHOT_EXAMPLE: &str = "send no body, or {} as application/json";

/// Transfers a shard's leadership.
pub(in crate::http) async fn transfer(app: &App, _: &Caller, request: Request) -> Handled {
    let (node, started) = (&app.node, Instant::now());
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    body::check_json(&head.headers, TRANSFER_EXAMPLE)?;
    let shard = shard_in(head.uri.path())?;
    let query = Query::parse(&head.uri, &[Name::Timeout])?;
    let deadline = started + query.timeout(TRANSFER_TIMEOUT_DEFAULT)?;
    body::check_length(&head.headers, BODY_BYTES_MAX)?;
    let to = parse_transfer(&body::read(body, BODY_BYTES_MAX, deadline).await?)?;
    node.transfer_leader(shard, to, deadline).await.map_err(|error| transfer_error(&error))?;
    Ok(json(StatusCode::OK, &TransferAnswer { shard: shard.0, leader: to.0 }))
}

/// Takes a snapshot of the replica here.
pub(in crate::http) async fn snapshot(app: &App, _: &Caller, request: Request) -> Handled {
    let (node, started) = (&app.node, Instant::now());
    let (head, body) = request.into_parts();
    auth::check_origin(&head.headers)?;
    let shard = shard_in(head.uri.path())?;
    let query = Query::parse(&head.uri, &[Name::Timeout])?;
    let deadline = started + query.timeout(SNAPSHOT_TIMEOUT_DEFAULT)?;
    body::read_nothing(&head.headers, body, SNAPSHOT_EXAMPLE, deadline).await?;
    let covered = node.snapshot(shard, deadline).await.map_err(|error| snapshot_error(&error))?;
    let here = node.status().member.map_or(NodeId::default(), |(_, node)| node);
    let answer = SnapshotAnswer { shard: shard.0, node: here.0, index: covered.index };
    Ok(json(StatusCode::OK, &answer))
}

/// Returns the local replica's state hash, for comparing replicas.
pub(in crate::http) async fn hash(app: &App, _: &Caller, request: Request) -> Handled {
    Query::parse(request.uri(), &[])?;
    let shard = shard_in(request.uri().path())?;
    let hash = app.node.hash(shard).await.ok_or_else(|| {
        ErrorCode::NoSuchShard.with_detail(format!("this node has no replica of shard {}", shard.0))
    })?;
    Ok(json(StatusCode::OK, &view::of_hash(hash)))
}

/// Returns the shard that `/v1/shards/{id}/...` names.
fn shard_in(path: &str) -> Result<ShardId, Box<Problem>> {
    let id = path.split('/').nth(3).unwrap_or("");
    let number = id.parse().ok().filter(|_| id.bytes().all(|byte| byte.is_ascii_digit()));
    number
        .map(ShardId)
        .ok_or_else(|| ErrorCode::NoSuchShard.with_detail(format!("{id:?} is not a shard ID")))
}

fn parse_transfer(bytes: &[u8]) -> Result<NodeId, Box<Problem>> {
    let asked: TransferRequest = body::parse_json(bytes, TRANSFER_EXAMPLE)?;
    Ok(NodeId(asked.to))
}

/// Explains a failed leadership transfer.
fn transfer_error(error: &TransferError) -> Box<Problem> {
    let code = match error {
        TransferError::NoCluster => return no_cluster(),
        TransferError::NoShard { .. } => ErrorCode::NoSuchShard,
        TransferError::NoNode { .. } => ErrorCode::NoSuchNode,
        TransferError::NoLeader { .. } => ErrorCode::NoLeader,
        TransferError::Refused { why, .. } => match why {
            Refusal::Joint => ErrorCode::MembershipChanging,
            Refusal::NotVoter { .. } => ErrorCode::NotAVoter,
            Refusal::Unreachable => ErrorCode::Unreachable,
            Refusal::Lags { .. } => ErrorCode::Lagging,
            Refusal::Draining => ErrorCode::Draining,
            Refusal::JustStarted => ErrorCode::JustStarted,
            Refusal::DiskFull => {
                let title = "The node cannot lead the shard now";
                let hint = "free space on the node's disk, or choose another node";
                let problem = ErrorCode::DiskFull.with_title(title, error.to_string(), hint);
                return Box::new(Problem { status: 409, retry: Retry::Never, ..*problem });
            }
        },
        TransferError::TimedOut { leader, .. } => {
            return ErrorCode::TransferUnfinished.with_detail(match leader {
                Some(leader) => format!("{error}; node {} leads", leader.0),
                None => format!("{error}; this node does not know the leader"),
            });
        }
    };
    code.with_detail(error.to_string())
}

/// Explains a failed or unconfirmed snapshot.
fn snapshot_error(error: &SnapshotFailure) -> Box<Problem> {
    let code = match error {
        SnapshotFailure::NoReplica { .. } => ErrorCode::NoSuchShard,
        SnapshotFailure::Nothing { .. } => ErrorCode::Founding,
        SnapshotFailure::Overloaded { .. } => {
            return ErrorCode::Overloaded.with_hint(error.to_string(), "wait and retry");
        }
        SnapshotFailure::Failed { .. } => ErrorCode::SnapshotFailed,
        SnapshotFailure::Waiting { .. } => ErrorCode::SnapshotWaiting,
        SnapshotFailure::Unfinished { .. } => ErrorCode::SnapshotUnfinished,
    };
    code.with_detail(error.to_string())
}

#[cfg(test)]
mod tests {
    use steadfast_cli::api::problem::Outcome;

    use super::*;

    const SHARD: ShardId = ShardId(3);

    fn status_and_code(problem: &Problem) -> (u16, &str) {
        assert!(problem.hint.is_some(), "{problem:?}");
        (problem.status, &problem.code)
    }

    #[test]
    fn a_transfer_names_one_node() {
        let parse = |body: &str| parse_transfer(body.as_bytes()).map_err(|problem| problem.status);
        assert_eq!(parse(r#"{"to": 2}"#), Ok(NodeId(2)));
        for bad in ["", "{}", "[]", "2", r#"{"to": "2"}"#, r#"{"to": -1}"#, r#"{"to": 4294967296}"#]
        {
            assert_eq!(parse(bad), Err(400), "{bad}");
        }
        assert_eq!(parse(r#"{"to": 2, "force": true}"#), Err(400), "there is no such setting");
    }

    #[test]
    fn refusals_of_a_transfer_have_codes_and_hints() {
        let refused = |why| transfer_error(&TransferError::Refused { shard: SHARD, why });
        let voters = vec![NodeId(1), NodeId(2)];
        for (why, code) in [
            (Refusal::Joint, "membership-changing"),
            (Refusal::NotVoter { voters }, "not-a-voter"),
            (Refusal::Unreachable, "unreachable"),
            (Refusal::Lags { entries: 70 }, "lagging"),
            (Refusal::Draining, "draining"),
            (Refusal::DiskFull, "disk-full"),
            (Refusal::JustStarted, "just-started"),
        ] {
            let problem = refused(why);
            assert_eq!(status_and_code(&problem), (409, code));
            assert_eq!((problem.outcome, problem.retry), (Outcome::NotApplied, Retry::Never));
        }
        let detail = refused(Refusal::NotVoter { voters: vec![NodeId(1), NodeId(2)] }).detail;
        assert!(detail.contains("n1, n2"), "{detail}");
        let detail = refused(Refusal::Lags { entries: 70 }).detail;
        assert!(detail.contains("70 entries"), "{detail}");
    }

    #[test]
    fn other_failures_report_the_resulting_state() {
        let unknown = transfer_error(&TransferError::NoShard { shard: SHARD });
        assert_eq!(status_and_code(&unknown), (404, "no-such-shard"));
        let unknown = transfer_error(&TransferError::NoNode { node: NodeId(9) });
        assert_eq!(status_and_code(&unknown), (404, "no-such-node"));
        let none = transfer_error(&TransferError::NoLeader { shard: SHARD, waited_ms: 9 });
        assert_eq!((status_and_code(&none), none.retry), ((503, "no-leader"), Retry::Safe));
        for (leader, says) in [(Some(NodeId(1)), "node 1 leads"), (None, "does not know")] {
            let error = TransferError::TimedOut { shard: SHARD, node: NodeId(2), leader };
            let problem = transfer_error(&error);
            assert_eq!(status_and_code(&problem), (504, "transfer-unfinished"));
            assert_eq!((problem.outcome, problem.retry), (Outcome::Unknown, Retry::Safe));
            assert!(problem.detail.contains(says), "{}", problem.detail);
        }
        let shard = SHARD;
        for (error, expected) in [
            (SnapshotFailure::NoReplica { shard }, (404, "no-such-shard")),
            (SnapshotFailure::Nothing { shard }, (503, "founding")),
            (SnapshotFailure::Overloaded { shard }, (503, "overloaded")),
            (SnapshotFailure::Failed { shard, why: "no room".into() }, (503, "snapshot-failed")),
            (SnapshotFailure::Waiting { shard }, (504, "snapshot-waiting")),
            (SnapshotFailure::Unfinished { shard }, (504, "snapshot-unfinished")),
        ] {
            assert_eq!(status_and_code(&snapshot_error(&error)), expected);
        }
    }
}
