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
//! A read changes nothing, so any failure of one is a 503.

use axum::body::Body;
use axum::http::header::{
    ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE,
};
use axum::http::{HeaderValue, StatusCode};
use axum::response::Response;
use serde::Serialize;
use steadfast_cli::api::problem::{CONTENT_TYPE as PROBLEM_JSON, Leader, Outcome, Problem, Retry};
use steadfast_codec::types::ShardId;
use steadfast_raft::node::api::{
    self, InitError, Redirect, Refusal, RequestError, Status, UnknownOutcome,
};
use steadfast_state::entry::namespace::Limit;

pub(crate) use self::code::ErrorCode;

mod code;

/// Seconds after which a refused request may be sent again: longer than an election takes.
const RETRY_AFTER_S: HeaderValue = HeaderValue::from_static("1");

/// The kind of request: the same error is less serious for a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestKind {
    /// A read.
    Read,
    /// A write.
    Write,
}

/// Turns a problem into a response.
pub(super) fn response(problem: &Problem) -> Response {
    let mut response = extended(problem.status, problem);
    let headers = response.headers_mut();
    if problem.code == ErrorCode::EncodedBody.spec().name {
        headers.insert(ACCEPT_ENCODING, HeaderValue::from_static("identity"));
    }
    if let Some(ms) = problem.expires_in_ms {
        headers.insert(RETRY_AFTER, ms.div_ceil(1_000).into());
    }
    response
}

/// Returns a problem response with extra fields.
pub(super) fn extended(status: u16, body: &impl Serialize) -> Response {
    let body = serde_json::to_vec(body).expect("a problem has only strings and numbers");
    let mut response = Response::new(Body::from(body));
    *response.status_mut() =
        StatusCode::from_u16(status).expect("every status here is written as a literal");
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

/// Reports that a key that is read holds something else than a plain value.
pub(super) fn no_value() -> Box<Problem> {
    ErrorCode::WrongType.with_detail("it holds a collection")
}

/// Reports what a key holds instead of a string, and how to read that.
pub(super) fn wrong_type(kind: api::Kind) -> Box<Problem> {
    let (what, command) = match kind {
        api::Kind::String => ("a plain value", "GET KEY"),
        api::Kind::Hash => ("a hash", "HGETALL KEY"),
        api::Kind::List => ("a list", "LRANGE KEY 0 99"),
        api::Kind::Set => ("a set", "SMEMBERS KEY"),
        api::Kind::SortedSet => ("a sorted set", "ZRANGE KEY 0 99 WITHSCORES"),
        api::Kind::Stream => ("a stream", "XRANGE KEY 0 + COUNT 100"),
        api::Kind::Bloom => ("a Bloom filter", "BF.INFO KEY"),
    };
    let words = command.split(' ').map(|word| format!("\"{word}\"")).collect::<Vec<_>>();
    let words = words.join(", ");
    let hint = format!("`steadfast do {command}`, or POST /v1/command with [{words}], reads it");
    ErrorCode::WrongType.with_hint(format!("it holds {what}"), hint)
}

/// Reports that this node belongs to no cluster.
pub(super) fn no_cluster() -> Box<Problem> {
    ErrorCode::NoCluster.with_detail(Refusal::NoCluster.to_string())
}

/// Reports that a handler panicked.
pub(super) fn internal(mutates: bool) -> Box<Problem> {
    let problem = ErrorCode::Internal.with_detail("the request failed partway; see the node's log");
    if mutates { Box::new(Problem { outcome: Outcome::Unknown, ..*problem }) } else { problem }
}

/// Explains why a request about a key has no answer.
pub(super) fn request_error(
    error: &RequestError,
    wanted: RequestKind,
    status: &Status,
) -> Box<Problem> {
    let detail = error.to_string();
    let mut problem = match error {
        RequestError::Redirect(elsewhere) => return not_leader(elsewhere),
        RequestError::NotApplied(Refusal::Forbidden { why }) => {
            return ErrorCode::Forbidden.with_detail(why);
        }
        RequestError::NotApplied(refusal) => {
            Problem { retry: Retry::Safe, ..*of_refusal(refusal, detail) }
        }
        RequestError::Unknown(unknown) => {
            let status = match unknown {
                UnknownOutcome::Deadline { .. }
                | UnknownOutcome::LeaderChanged { .. }
                | UnknownOutcome::ConnectionLost { .. } => 504,
                UnknownOutcome::Halted { .. } => 500,
            };
            Problem { status, ..*ErrorCode::OutcomeUnknown.with_detail(detail) }
        }
    };
    if wanted == RequestKind::Read {
        (problem.status, problem.outcome, problem.retry) = (503, Outcome::NotApplied, Retry::Safe);
    }
    Box::new(Problem { leader: leader_of(error, status), ..problem })
}

/// Names the leader to a client that routes by itself.
pub(super) fn not_leader(elsewhere: &Redirect) -> Box<Problem> {
    let Redirect { node, leads, http, .. } = elsewhere;
    let hint = if *leads {
        format!("send it to the leader at {http}, or without Steadfast-Route")
    } else {
        format!("{node} at {http} has a replica and knows the leader; or omit Steadfast-Route")
    };
    let leader = leads.then(|| Leader { id: node.0, http: Some(http.clone()) });
    Box::new(Problem { leader, ..*ErrorCode::NotLedHere.with_hint(elsewhere.to_string(), hint) })
}

/// Explains a failed bootstrap.
pub(super) fn init_error(error: &InitError) -> Box<Problem> {
    let code = match error {
        InitError::BadRequest(_) => ErrorCode::BadInit,
        InitError::Conflict(_) => ErrorCode::InitConflict,
        InitError::NotBegun(_) => ErrorCode::InitNotBegun,
        InitError::Unavailable(_) => ErrorCode::InitUnfinished,
    };
    code.with_detail(error.to_string())
}

/// Explains why a request was not applied.
fn of_refusal(refusal: &Refusal, detail: String) -> Box<Problem> {
    let code = match refusal {
        Refusal::NoCluster => ErrorCode::NoCluster,
        Refusal::Founding { .. } => ErrorCode::Founding,
        Refusal::NoLeader { .. } => ErrorCode::NoLeader,
        Refusal::TooStale { .. } => ErrorCode::TooStale,
        Refusal::Behind { .. } => {
            let title = "The replica is behind the requested revision";
            let hint = "retry, raise the timeout, or read from a node that can reach the leader";
            return ErrorCode::TooStale.with_title(title, detail, hint);
        }
        Refusal::Forbidden { .. } => ErrorCode::Forbidden,
        Refusal::OverLimit(violation) => match violation.limit {
            Limit::Quota => ErrorCode::NamespaceFull,
            Limit::ValueSize => ErrorCode::ValueTooLarge,
        },
        Refusal::OldRelease => ErrorCode::OldRelease,
        Refusal::Overloaded { .. } => ErrorCode::Overloaded,
        Refusal::LogFull { .. } => ErrorCode::LogFull,
        Refusal::DiskFull { .. } => ErrorCode::DiskFull,
        Refusal::MemoryFull { .. } => ErrorCode::MemoryFull,
        Refusal::KeyFull { .. } => ErrorCode::KeyFull,
        Refusal::Stopping { .. } => ErrorCode::Stopping,
        Refusal::Halted { .. } => ErrorCode::Halted,
    };
    code.with_detail(detail)
}

/// Returns the leader that a client could go to, as this node knows it.
fn leader_of(error: &RequestError, status: &Status) -> Option<Leader> {
    let by_shard = |shard: &ShardId| status.shards.iter().find(|s| s.shard == *shard)?.leader;
    let node = match error {
        RequestError::NotApplied(refusal) => match refusal {
            Refusal::NoLeader { shard, .. }
            | Refusal::TooStale { shard, .. }
            | Refusal::Behind { shard, .. }
            | Refusal::Halted { shard, .. } => by_shard(shard),
            Refusal::NoCluster
            | Refusal::OldRelease
            | Refusal::Forbidden { .. }
            | Refusal::Founding { .. }
            | Refusal::Overloaded { .. }
            | Refusal::LogFull { .. }
            | Refusal::DiskFull { .. }
            | Refusal::MemoryFull { .. }
            | Refusal::KeyFull { .. }
            | Refusal::OverLimit(_)
            | Refusal::Stopping { .. } => None,
        },
        RequestError::Redirect(elsewhere) => Some(elsewhere.node).filter(|_| elsewhere.leads),
        RequestError::Unknown(unknown) => match unknown {
            UnknownOutcome::Deadline { shard, .. }
            | UnknownOutcome::LeaderChanged { shard }
            | UnknownOutcome::Halted { shard, .. } => by_shard(shard),
            UnknownOutcome::ConnectionLost { node } => Some(*node),
        },
    };
    node.map(|node| {
        let known = status.nodes.iter().find(|known| known.node == node);
        Leader { id: node.0, http: known.and_then(|known| known.http.clone()) }
    })
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{Epoch, NodeId, Revision};
    use steadfast_raft::node::api::{Bound, NodeStatus};
    use steadfast_raft::sys::net::Address;
    use steadfast_state::entry::namespace::Violation;
    use steadfast_state::machine::meta::NodePhase;

    use super::*;

    const SHARD: ShardId = ShardId(1);
    const NODE: NodeId = NodeId(2);

    fn status() -> Status {
        let node = NodeStatus {
            node: NODE,
            phase: NodePhase::Active,
            peer: Address("b:7401".to_owned()),
            http: Some("http://b:7301".to_owned()),
            heard_ms_ago: Some(3),
            unreachable: None,
        };
        Status {
            member: None,
            stopping: false,
            map: Epoch(0),
            paused: false,
            nodes: vec![node],
            shards: vec![],
        }
    }

    /// Every refusal, with what a client is told. The match below fails to compile if one is missing.
    fn refusals() -> Vec<(Refusal, u16, &'static str)> {
        let why = "its log is damaged".to_owned();
        let all = vec![
            (Refusal::NoCluster, 503, "no-cluster"),
            (Refusal::Founding { shard: SHARD }, 503, "founding"),
            (Refusal::NoLeader { shard: SHARD, waited_ms: 5_000 }, 503, "no-leader"),
            (Refusal::TooStale { shard: SHARD, node: NODE, staleness_ms: None }, 503, "too-stale"),
            (
                Refusal::Behind {
                    shard: SHARD,
                    node: NODE,
                    applied: Revision(3),
                    wanted: Revision(4),
                },
                503,
                "too-stale",
            ),
            (Refusal::Overloaded { bound: Bound::Proposals }, 503, "overloaded"),
            (Refusal::LogFull { node: NODE }, 503, "log-full"),
            (Refusal::DiskFull { node: NODE }, 507, "disk-full"),
            (Refusal::MemoryFull { node: NODE, bound_bytes: 1 }, 507, "memory-full"),
            (Refusal::KeyFull { node: NODE, bytes_max: 1 }, 507, "key-full"),
            (over(Limit::Quota), 507, "namespace-full"),
            (over(Limit::ValueSize), 413, "value-too-large"),
            (Refusal::OldRelease, 503, "old-release"),
            (Refusal::Stopping { node: NODE }, 503, "stopping"),
            (Refusal::Halted { shard: SHARD, node: NODE, why }, 503, "halted"),
        ];
        for (refusal, ..) in &all {
            match refusal {
                Refusal::NoCluster
                | Refusal::OldRelease
                | Refusal::Forbidden { .. }
                | Refusal::Founding { .. }
                | Refusal::NoLeader { .. }
                | Refusal::TooStale { .. }
                | Refusal::Behind { .. }
                | Refusal::Overloaded { .. }
                | Refusal::LogFull { .. }
                | Refusal::DiskFull { .. }
                | Refusal::MemoryFull { .. }
                | Refusal::KeyFull { .. }
                | Refusal::OverLimit(_)
                | Refusal::Stopping { .. }
                | Refusal::Halted { .. } => {}
            }
        }
        all
    }

    fn over(limit: Limit) -> Refusal {
        Refusal::OverLimit(Violation { limit, bytes_max: 1, namespace: "n".into() }.into())
    }

    fn unknown_outcomes() -> Vec<(UnknownOutcome, u16)> {
        let all = vec![
            (UnknownOutcome::Deadline { shard: SHARD, waited_ms: 5_000 }, 504),
            (UnknownOutcome::LeaderChanged { shard: SHARD }, 504),
            (UnknownOutcome::ConnectionLost { node: NODE }, 504),
            (UnknownOutcome::Halted { shard: SHARD, why: "its disk failed".to_owned() }, 500),
        ];
        for (unknown, _) in &all {
            match unknown {
                UnknownOutcome::Deadline { .. }
                | UnknownOutcome::LeaderChanged { .. }
                | UnknownOutcome::ConnectionLost { .. }
                | UnknownOutcome::Halted { .. } => {}
            }
        }
        all
    }

    #[test]
    fn a_refused_write_was_not_applied_and_may_be_sent_again() {
        for (refusal, http_status, code) in refusals() {
            let detail = refusal.to_string();
            let problem =
                request_error(&RequestError::NotApplied(refusal), RequestKind::Write, &status());
            assert_eq!((problem.status, problem.code.as_str()), (http_status, code));
            assert_eq!(
                (problem.outcome, problem.retry),
                (Outcome::NotApplied, Retry::Safe),
                "{code}"
            );
            assert_eq!(problem.detail, detail);
            let retry_after = response(&problem).headers().contains_key(RETRY_AFTER);
            assert_eq!(retry_after, http_status == 503, "{code}");
        }
    }

    #[test]
    fn unknown_write_outcome_is_not_retryable() {
        for (unknown, http_status) in unknown_outcomes() {
            let problem =
                request_error(&RequestError::Unknown(unknown), RequestKind::Write, &status());
            assert_eq!((problem.status, problem.code.as_str()), (http_status, "outcome-unknown"));
            assert_eq!((problem.outcome, problem.retry), (Outcome::Unknown, Retry::Never));
            assert!(!response(&problem).headers().contains_key(RETRY_AFTER));
        }
    }

    #[test]
    fn a_read_that_fails_is_a_503_whatever_stopped_it() {
        let refused = refusals().into_iter().map(|(refusal, ..)| RequestError::NotApplied(refusal));
        let doubted =
            unknown_outcomes().into_iter().map(|(unknown, _)| RequestError::Unknown(unknown));
        for error in refused.chain(doubted) {
            let problem = request_error(&error, RequestKind::Read, &status());
            assert_eq!(problem.status, 503, "{error}");
            assert_eq!(
                (problem.outcome, problem.retry),
                (Outcome::NotApplied, Retry::Safe),
                "{error}"
            );
        }
    }

    #[test]
    fn the_leader_is_named_where_it_is_known() {
        let error = RequestError::Unknown(UnknownOutcome::ConnectionLost { node: NODE });
        let problem = request_error(&error, RequestKind::Write, &status());
        let leader = Leader { id: 2, http: Some("http://b:7301".to_owned()) };
        assert_eq!(problem.leader, Some(leader));
        let error = RequestError::NotApplied(Refusal::NoLeader { shard: SHARD, waited_ms: 1 });
        assert_eq!(request_error(&error, RequestKind::Write, &status()).leader, None);
    }

    #[test]
    fn a_request_that_is_not_to_be_forwarded_learns_the_leader() {
        let http = "http://b:7301".to_owned();
        for (leads, leader) in
            [(true, Some(Leader { id: 2, http: Some(http.clone()) })), (false, None)]
        {
            let elsewhere = Redirect { shard: SHARD, node: NODE, leads, http: http.clone() };
            let error = RequestError::Redirect(elsewhere);
            for wanted in [RequestKind::Read, RequestKind::Write] {
                let problem = request_error(&error, wanted, &status());
                assert_eq!((problem.status, problem.code.as_str()), (421, "not-led-here"));
                assert_eq!((problem.outcome, problem.retry), (Outcome::NotApplied, Retry::Never));
                assert_eq!(problem.leader, leader);
                assert!(problem.hint.is_some_and(|hint| hint.contains(&http)));
            }
        }
    }

    #[test]
    fn failed_bootstrap_reports_whether_to_retry() {
        let check = |error: InitError, http_status: u16, outcome: Outcome, retry: Retry| {
            let problem = init_error(&error);
            assert_eq!(problem.status, http_status);
            assert_eq!((problem.outcome, problem.retry), (outcome, retry));
            assert_eq!(problem.detail, error.to_string());
        };
        let text = || "n2 at b:7401 says no".to_owned();
        check(InitError::BadRequest(text()), 400, Outcome::NotApplied, Retry::Never);
        check(InitError::Conflict(text()), 409, Outcome::NotApplied, Retry::Never);
        check(InitError::NotBegun(text()), 503, Outcome::NotApplied, Retry::Safe);
        check(InitError::Unavailable(text()), 504, Outcome::Unknown, Retry::Safe);
    }

    #[test]
    fn a_panic_leaves_a_write_unknown() {
        assert_eq!(internal(true).outcome, Outcome::Unknown);
        assert_eq!(internal(false).outcome, Outcome::NotApplied);
    }

    #[test]
    fn problems_match_the_contract() {
        let problem = ErrorCode::BadTtl.with_title("Title", "detail", "hint");
        let json = serde_json::to_value(&*problem).expect("JSON");
        let expected = serde_json::json!({
            "code": "bad-ttl", "title": "Title", "status": 400, "detail": "detail",
            "outcome": "not_applied", "retry": "never", "hint": "hint",
        });
        assert_eq!(json, expected);
        let response = response(&problem);
        assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
    }
}
