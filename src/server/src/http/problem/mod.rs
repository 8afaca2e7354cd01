//! Error responses, as `application/problem+json`.
//!
//! Each has an [`ErrorCode`]. The matches here have no wildcard, so a new error of the node does not
//! compile until it has a code.
//!
//! | status | means                                                   |
//! |--------|---------------------------------------------------------|
//! | 4xx    | not applied; the same request would fail again          |
//! | 503    | not applied; the same request may succeed later         |
//! | 507    | not applied; something is full                          |
//! | 504    | a write whose outcome is unknown                        |
//! | 500    | a write whose outcome is unknown, and something is broken |
//!
//! A read changes nothing, so any failure of one that is no 4xx is a 503.

use axum::body::Body;
use axum::http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde::Serialize;
use steadfast_client::api::cluster::Warning;
use steadfast_client::api::problem::{CONTENT_TYPE as PROBLEM_JSON, Leader, Outcome, Problem, Retry};
use steadfast_codec::types::ShardId;
use steadfast_raft::node::api::{
    self, BootstrapError, LocalClusterStatus, Redirect, RequestError, RequestRefusal, UnknownOutcomeCause,
};
use steadfast_state::entry::meta::RestoreRefusal;
use steadfast_state::entry::modifiers::IdempotencyError;
use steadfast_state::entry::namespace::NamespaceLimit;
use steadfast_state::entry::session::SessionError;

pub(crate) use self::code::ErrorCode;

mod code;

/// Seconds after which a refused request may be sent again: longer than an election takes.
const RETRY_AFTER_S: HeaderValue = HeaderValue::from_static("1");

/// The kind of request: the same error is less serious for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    Read,
    Write,
}

pub(super) fn problem_response(problem: &Problem) -> Response {
    let mut response = extended_problem_response(problem.status, problem);
    let headers = response.headers_mut();
    if problem.code == ErrorCode::EncodedBody.spec().name {
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    }
    if let Some(ms) = problem.expires_in_ms {
        headers.insert(RETRY_AFTER, ms.div_ceil(1_000).into());
    }
    response
}

pub(super) fn extended_problem_response(status: u16, body: &impl Serialize) -> Response {
    let body = serde_json::to_vec(body).expect("a problem has only strings and numbers");
    let mut response = Response::new(Body::from(body));
    *response.status_mut() = StatusCode::from_u16(status).expect("every status here is written as a literal");
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM_JSON));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    match status {
        401 => drop(headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"))),
        429 | 503 => drop(headers.insert(RETRY_AFTER, RETRY_AFTER_S)),
        _ => {}
    }
    response
}

pub(super) fn not_a_string_error() -> Box<Problem> {
    ErrorCode::WrongType.with_detail("it holds a collection")
}

/// Reports what a key holds instead of a string, and how to read that.
pub(super) fn wrong_type_error(kind: api::ValueType) -> Box<Problem> {
    let (what, command) = match kind {
        api::ValueType::String => ("a plain value", "GET KEY"),
        api::ValueType::Hash => ("a hash", "HGETALL KEY"),
        api::ValueType::List => ("a list", "LRANGE KEY 0 99"),
        api::ValueType::Set => ("a set", "SMEMBERS KEY"),
        api::ValueType::SortedSet => ("a sorted set", "ZRANGE KEY 0 99 WITHSCORES"),
        api::ValueType::Stream => ("a stream", "XRANGE KEY 0 + COUNT 100"),
        api::ValueType::Bloom => ("a Bloom filter", "BF.INFO KEY"),
    };
    let words = command.split(' ').map(|word| format!("\"{word}\"")).collect::<Vec<_>>();
    let words = words.join(", ");
    let hint = format!("`steadfast do {command}`, or POST /v1/command with [{words}], reads it");
    ErrorCode::WrongType.with_hint(format!("it holds {what}"), hint)
}

pub(super) fn no_cluster() -> Box<Problem> {
    ErrorCode::NoCluster.with_detail(RequestRefusal::NoCluster.to_string())
}

pub(super) fn panic_problem(mutates: bool) -> Box<Problem> {
    let problem = ErrorCode::Internal.with_detail("the request failed partway; see the node's log");
    if mutates { Box::new(Problem { outcome: Outcome::Unknown, ..*problem }) } else { problem }
}

pub(super) fn request_error_to_problem(
    error: &RequestError,
    wanted: RequestKind,
    status: &LocalClusterStatus,
) -> Box<Problem> {
    let detail = error.to_string();
    let mut problem = match error {
        RequestError::Redirect(redirect) => return not_leader(redirect),
        RequestError::NotApplied(RequestRefusal::Forbidden { why }) => {
            return ErrorCode::Forbidden.with_detail(why);
        }
        RequestError::NotApplied(RequestRefusal::NoCluster) if status.formation_wait.is_some() => {
            let why = status.formation_wait.clone().unwrap_or_default();
            Problem { retry: Retry::Safe, ..*ErrorCode::NoCluster.with_hint(why, Warning::FORMATION_ADVICE) }
        }
        RequestError::NotApplied(refusal) => Problem { retry: Retry::Safe, ..*refusal_to_problem(refusal, detail) },
        RequestError::Unknown(unknown) => {
            let status = match unknown {
                UnknownOutcomeCause::Deadline { .. }
                | UnknownOutcomeCause::LeaderChanged { .. }
                | UnknownOutcomeCause::ConnectionLost { .. } => 504,
                UnknownOutcomeCause::Halted { .. } | UnknownOutcomeCause::ReplyNotKept => 500,
            };
            Problem { status, ..*ErrorCode::OutcomeUnknown.with_detail(detail) }
        }
    };
    if wanted == RequestKind::Read && 500 <= problem.status {
        (problem.status, problem.outcome, problem.retry) = (503, Outcome::NotApplied, Retry::Safe);
    }
    Box::new(Problem { leader: leader_for_error(error, status), ..problem })
}

/// Names the leader to a client that routes by itself.
pub(super) fn not_leader(redirect: &Redirect) -> Box<Problem> {
    let Redirect { node, is_leader, http, .. } = redirect;
    let hint = if *is_leader {
        format!("send it to the leader at {http}, or without Steadfast-Route")
    } else {
        format!("{node} at {http} has a replica and knows the leader; or omit Steadfast-Route")
    };
    let leader = is_leader.then(|| Leader { id: node.0, http: Some(http.clone()) });
    Box::new(Problem { leader, ..*ErrorCode::NotLedHere.with_hint(redirect.to_string(), hint) })
}

pub(super) fn init_error_to_problem(error: &BootstrapError) -> Box<Problem> {
    let code = match error {
        BootstrapError::BadRequest(_) => ErrorCode::BadInit,
        BootstrapError::Conflict(_) => ErrorCode::InitConflict,
        BootstrapError::NotBegun(_) => ErrorCode::InitNotBegun,
        BootstrapError::Unavailable(_) => ErrorCode::InitUnfinished,
    };
    code.with_detail(error.to_string())
}

fn refusal_to_problem(refusal: &RequestRefusal, detail: String) -> Box<Problem> {
    let code = match refusal {
        RequestRefusal::NoCluster => ErrorCode::NoCluster,
        RequestRefusal::Bootstrapping { .. } => ErrorCode::Founding,
        RequestRefusal::NoLeader { .. } | RequestRefusal::Misplaced { .. } => ErrorCode::NoLeader,
        RequestRefusal::TooStale { .. } => ErrorCode::TooStale,
        RequestRefusal::Behind { .. } => {
            let title = "The replica is behind the requested revision";
            let hint = "retry, raise the timeout, or read from a node that can reach the leader";
            return ErrorCode::TooStale.with_title(title, detail, hint);
        }
        RequestRefusal::Forbidden { .. } => ErrorCode::Forbidden,
        RequestRefusal::OverLimit(violation) => match violation.limit {
            NamespaceLimit::Quota => ErrorCode::NamespaceFull,
            NamespaceLimit::ValueSize => ErrorCode::ValueTooLarge,
        },
        RequestRefusal::Session(error) => session_error_code(*error),
        RequestRefusal::Idempotency(error) => idempotency_error_code(*error),
        RequestRefusal::Restore(RestoreRefusal::InProgress) => ErrorCode::Restoring,
        RequestRefusal::Restore(RestoreRefusal::Following) => ErrorCode::Following,
        RequestRefusal::Restore(RestoreRefusal::Superseded) => ErrorCode::RestoreSuperseded,
        RequestRefusal::OldRelease => ErrorCode::OldRelease,
        RequestRefusal::Overloaded { .. } => ErrorCode::Overloaded,
        RequestRefusal::LogFull { .. } => ErrorCode::LogFull,
        RequestRefusal::DiskFull { .. } => ErrorCode::DiskFull,
        RequestRefusal::MemoryFull { .. } => ErrorCode::MemoryFull,
        RequestRefusal::KeyFull { .. } => ErrorCode::KeyFull,
        RequestRefusal::OverBudget => ErrorCode::OverBudget,
        RequestRefusal::LeadersLost { .. } => ErrorCode::LeadersLost,
        RequestRefusal::TooLarge { .. } => ErrorCode::TooLarge,
        RequestRefusal::Stopping { .. } => ErrorCode::Stopping,
        RequestRefusal::Halted { .. } => ErrorCode::Halted,
    };
    code.with_detail(detail)
}

pub(super) fn session_error_code(error: SessionError) -> ErrorCode {
    match error {
        SessionError::NoSession => ErrorCode::NoSuchSession,
        SessionError::OtherUser => ErrorCode::Forbidden,
        SessionError::NotQueued => ErrorCode::LockNotHeld,
        SessionError::OtherClaim => ErrorCode::LockModeDiffers,
        SessionError::TooManyLocks | SessionError::TooManyKeys | SessionError::TableFull => ErrorCode::SessionsFull,
        SessionError::HasKeys | SessionError::NotExpired => unreachable!("the node acts on these"),
        SessionError::Fenced => ErrorCode::Fenced,
    }
}

pub(super) fn idempotency_error_code(error: IdempotencyError) -> ErrorCode {
    match error {
        IdempotencyError::KeyReused => ErrorCode::IdempotencyKeyReused,
        IdempotencyError::TableFull => ErrorCode::IdempotencyFull,
        IdempotencyError::ReplyNotKept => ErrorCode::OutcomeUnknown,
    }
}

/// Returns the leader that a client could go to, as this node knows it.
fn leader_for_error(error: &RequestError, status: &LocalClusterStatus) -> Option<Leader> {
    let by_shard = |shard: &ShardId| status.shards.iter().find(|s| s.shard == *shard)?.leader;
    let node = match error {
        RequestError::NotApplied(refusal) => match refusal {
            RequestRefusal::NoLeader { shard, .. }
            | RequestRefusal::Misplaced { shard }
            | RequestRefusal::TooStale { shard, .. }
            | RequestRefusal::Behind { shard, .. }
            | RequestRefusal::Halted { shard, .. } => by_shard(shard),
            RequestRefusal::NoCluster
            | RequestRefusal::OldRelease
            | RequestRefusal::Forbidden { .. }
            | RequestRefusal::Bootstrapping { .. }
            | RequestRefusal::Overloaded { .. }
            | RequestRefusal::LogFull { .. }
            | RequestRefusal::DiskFull { .. }
            | RequestRefusal::MemoryFull { .. }
            | RequestRefusal::KeyFull { .. }
            | RequestRefusal::OverBudget
            | RequestRefusal::LeadersLost { .. }
            | RequestRefusal::TooLarge { .. }
            | RequestRefusal::OverLimit(_)
            | RequestRefusal::Session(_)
            | RequestRefusal::Idempotency(_)
            | RequestRefusal::Restore(_)
            | RequestRefusal::Stopping { .. } => None,
        },
        RequestError::Redirect(redirect) => redirect.is_leader.then_some(redirect.node),
        RequestError::Unknown(unknown) => match unknown {
            UnknownOutcomeCause::Deadline { shard, .. }
            | UnknownOutcomeCause::LeaderChanged { shard }
            | UnknownOutcomeCause::Halted { shard, .. } => by_shard(shard),
            UnknownOutcomeCause::ConnectionLost { node } => Some(*node),
            UnknownOutcomeCause::ReplyNotKept => None,
        },
    };
    node.map(|node| {
        let known = status.nodes.iter().find(|known| known.node == node);
        Leader { id: node.0, http: known.and_then(|known| known.http.clone()) }
    })
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{NodeId, Revision, SlotMapEpoch};
    use steadfast_raft::node::api::{InflightLimitKind, NodeReachability};
    use steadfast_state::entry::namespace::NamespaceViolation;
    use steadfast_state::machine::meta::NodePhase;
    use steadfast_sys::net::PeerAddress;

    use super::*;

    const SHARD: ShardId = ShardId(1);
    const NODE: NodeId = NodeId(2);

    fn sample_status() -> LocalClusterStatus {
        let node = NodeReachability {
            node: NODE,
            phase: NodePhase::Active,
            peer: PeerAddress("b:7401".to_owned()),
            http: Some("http://b:7301".to_owned()),
            heard_ms_ago: Some(3),
            unreachable: None,
        };
        LocalClusterStatus {
            formation_wait: None,
            member: None,
            stopping: false,
            map_version: SlotMapEpoch(0),
            paused: false,
            has_auto_shards: false,
            slots: Vec::new(),
            nodes: vec![node],
            shards: vec![],
        }
    }

    /// Every refusal, with what a client is told. The match below fails to compile if one is missing.
    fn all_refusals() -> Vec<(RequestRefusal, u16, &'static str)> {
        let why = "its log is damaged".to_owned();
        let all = vec![
            (RequestRefusal::NoCluster, 503, "no-cluster"),
            (RequestRefusal::Bootstrapping { shard: SHARD }, 503, "founding"),
            (RequestRefusal::NoLeader { shard: SHARD, waited_ms: 5_000 }, 503, "no-leader"),
            (RequestRefusal::Misplaced { shard: SHARD }, 503, "no-leader"),
            (RequestRefusal::TooStale { shard: SHARD, node: NODE, staleness_ms: None }, 503, "too-stale"),
            (
                RequestRefusal::Behind { shard: SHARD, node: NODE, applied: Revision(3), wanted: Revision(4) },
                503,
                "too-stale",
            ),
            (RequestRefusal::Overloaded { bound: InflightLimitKind::Proposals }, 503, "overloaded"),
            (RequestRefusal::LogFull { node: NODE }, 503, "log-full"),
            (RequestRefusal::DiskFull { node: NODE }, 507, "disk-full"),
            (RequestRefusal::MemoryFull { node: NODE, bound_bytes: 1 }, 507, "memory-full"),
            (RequestRefusal::KeyFull { node: NODE, bytes_max: 1 }, 507, "key-full"),
            (RequestRefusal::OverBudget, 507, "over-budget"),
            (RequestRefusal::TooLarge { why: "why".into() }, 413, "too-large"),
            (over_limit_refusal(NamespaceLimit::Quota), 507, "namespace-full"),
            (over_limit_refusal(NamespaceLimit::ValueSize), 413, "value-too-large"),
            (RequestRefusal::OldRelease, 503, "old-release"),
            (RequestRefusal::Stopping { node: NODE }, 503, "stopping"),
            (RequestRefusal::Halted { shard: SHARD, node: NODE, why }, 503, "halted"),
            (RequestRefusal::Restore(RestoreRefusal::InProgress), 503, "restoring"),
        ];
        for (refusal, ..) in &all {
            match refusal {
                RequestRefusal::NoCluster
                | RequestRefusal::OldRelease
                | RequestRefusal::Forbidden { .. }
                | RequestRefusal::Bootstrapping { .. }
                | RequestRefusal::NoLeader { .. }
                | RequestRefusal::Misplaced { .. }
                | RequestRefusal::TooStale { .. }
                | RequestRefusal::Behind { .. }
                | RequestRefusal::Overloaded { .. }
                | RequestRefusal::LogFull { .. }
                | RequestRefusal::DiskFull { .. }
                | RequestRefusal::MemoryFull { .. }
                | RequestRefusal::OverBudget
                | RequestRefusal::LeadersLost { .. }
                | RequestRefusal::KeyFull { .. }
                | RequestRefusal::TooLarge { .. }
                | RequestRefusal::OverLimit(_)
                | RequestRefusal::Restore(_)
                | RequestRefusal::Session(_)
                | RequestRefusal::Idempotency(_)
                | RequestRefusal::Stopping { .. }
                | RequestRefusal::Halted { .. } => {}
            }
        }
        all
    }

    fn over_limit_refusal(limit: NamespaceLimit) -> RequestRefusal {
        RequestRefusal::OverLimit(NamespaceViolation { limit, bytes_max: 1, namespace: "n".into(), need: None }.into())
    }

    fn all_unknown_outcomes() -> Vec<(UnknownOutcomeCause, u16)> {
        let all = vec![
            (UnknownOutcomeCause::Deadline { shard: SHARD, waited_ms: 5_000 }, 504),
            (UnknownOutcomeCause::LeaderChanged { shard: SHARD }, 504),
            (UnknownOutcomeCause::ConnectionLost { node: NODE }, 504),
            (UnknownOutcomeCause::Halted { shard: SHARD, why: "its disk failed".to_owned() }, 500),
            (UnknownOutcomeCause::ReplyNotKept, 500),
        ];
        for (unknown, _) in &all {
            match unknown {
                UnknownOutcomeCause::Deadline { .. }
                | UnknownOutcomeCause::LeaderChanged { .. }
                | UnknownOutcomeCause::ConnectionLost { .. }
                | UnknownOutcomeCause::ReplyNotKept
                | UnknownOutcomeCause::Halted { .. } => {}
            }
        }
        all
    }

    #[test]
    fn refused_write_maps_to_a_not_applied_retryable_problem() {
        for (refusal, http_status, code) in all_refusals() {
            let detail = refusal.to_string();
            let problem =
                request_error_to_problem(&RequestError::NotApplied(refusal), RequestKind::Write, &sample_status());
            assert_eq!((problem.status, problem.code.as_str()), (http_status, code));
            assert_eq!((problem.outcome, problem.retry), (Outcome::NotApplied, Retry::Safe), "{code}");
            assert_eq!(problem.detail, detail);
            let retry_after = problem_response(&problem).headers().contains_key(RETRY_AFTER);
            assert_eq!(retry_after, http_status == 503, "{code}");
        }
    }

    #[test]
    fn unknown_write_outcome_is_not_retryable() {
        for (unknown, http_status) in all_unknown_outcomes() {
            let problem =
                request_error_to_problem(&RequestError::Unknown(unknown), RequestKind::Write, &sample_status());
            assert_eq!((problem.status, problem.code.as_str()), (http_status, "outcome-unknown"));
            assert_eq!((problem.outcome, problem.retry), (Outcome::Unknown, Retry::Never));
            assert!(!problem_response(&problem).headers().contains_key(RETRY_AFTER));
        }
    }

    #[test]
    fn read_keeps_its_4xx_and_any_other_failure_of_it_is_a_503() {
        let of_sessions = [(SessionError::NoSession, 404), (SessionError::OtherUser, 403)];
        let refused = all_refusals().into_iter().map(|(refusal, status, _)| (refusal, status));
        let refused = refused.chain(of_sessions.map(|(error, status)| (RequestRefusal::Session(error), status)));
        let doubted = all_unknown_outcomes().into_iter().map(|(unknown, _)| (RequestError::Unknown(unknown), 503));
        for (error, status) in refused.map(|(it, status)| (RequestError::NotApplied(it), status)).chain(doubted) {
            let problem = request_error_to_problem(&error, RequestKind::Read, &sample_status());
            assert_eq!(problem.status, status.min(503), "{error}");
            assert_eq!((problem.outcome, problem.retry), (Outcome::NotApplied, Retry::Safe), "{error}");
        }
    }

    #[test]
    fn problem_response_names_the_leader_when_it_is_known() {
        let error = RequestError::Unknown(UnknownOutcomeCause::ConnectionLost { node: NODE });
        let problem = request_error_to_problem(&error, RequestKind::Write, &sample_status());
        let leader = Leader { id: 2, http: Some("http://b:7301".to_owned()) };
        assert_eq!(problem.leader, Some(leader));
        let error = RequestError::NotApplied(RequestRefusal::NoLeader { shard: SHARD, waited_ms: 1 });
        assert_eq!(request_error_to_problem(&error, RequestKind::Write, &sample_status()).leader, None);
    }

    #[test]
    fn redirect_error_maps_to_a_421_problem_naming_the_leader() {
        let http = "http://b:7301".to_owned();
        for (is_leader, leader) in [(true, Some(Leader { id: 2, http: Some(http.clone()) })), (false, None)] {
            let redirect = Redirect { shard: SHARD, node: NODE, is_leader, http: http.clone() };
            let error = RequestError::Redirect(redirect);
            for wanted in [RequestKind::Read, RequestKind::Write] {
                let problem = request_error_to_problem(&error, wanted, &sample_status());
                assert_eq!((problem.status, problem.code.as_str()), (421, "not-led-here"));
                assert_eq!((problem.outcome, problem.retry), (Outcome::NotApplied, Retry::Never));
                assert_eq!(problem.leader, leader);
                assert!(problem.hint.is_some_and(|hint| hint.contains(&http)));
            }
        }
    }

    #[test]
    fn failed_bootstrap_reports_whether_to_retry() {
        let check = |error: BootstrapError, http_status: u16, outcome: Outcome, retry: Retry| {
            let problem = init_error_to_problem(&error);
            assert_eq!(problem.status, http_status);
            assert_eq!((problem.outcome, problem.retry), (outcome, retry));
            assert_eq!(problem.detail, error.to_string());
        };
        let text = || "n2 at b:7401 says no".to_owned();
        check(BootstrapError::BadRequest(text()), 400, Outcome::NotApplied, Retry::Never);
        check(BootstrapError::Conflict(text()), 409, Outcome::NotApplied, Retry::Never);
        check(BootstrapError::NotBegun(text()), 503, Outcome::NotApplied, Retry::Safe);
        check(BootstrapError::Unavailable(text()), 504, Outcome::Unknown, Retry::Safe);
    }

    #[test]
    fn panic_during_a_write_maps_to_an_unknown_outcome_problem() {
        assert_eq!(panic_problem(true).outcome, Outcome::Unknown);
        assert_eq!(panic_problem(false).outcome, Outcome::NotApplied);
    }

    #[test]
    fn problem_json_has_the_documented_fields_and_content_type() {
        let problem = ErrorCode::BadTtl.with_title("Title", "detail", "hint");
        let json = serde_json::to_value(&*problem).expect("JSON");
        let expected = serde_json::json!({
            "code": "bad-ttl", "title": "Title", "status": 400, "detail": "detail",
            "outcome": "not_applied", "retry": "never", "hint": "hint",
        });
        assert_eq!(json, expected);
        let response = problem_response(&problem);
        assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
    }
}
