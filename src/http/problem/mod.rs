//! Error responses, as `application/problem+json`.
//!
//! Two tables map the node's errors to statuses. They have no wildcard, so a new error does not
//! compile until it has a status.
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
use steadfast_cli::api::problem::{
    CONTENT_TYPE as PROBLEM_JSON, Leader, Outcome, Problem, Retry, code,
};
use steadfast_codec::types::{NodeId, ShardId};
use steadfast_raft::node::api::{
    self, Elsewhere, InitError, Refusal, RequestError, Status, UnknownOutcome,
};
use steadfast_state::entry::namespace::Limit;

pub(super) mod codes;
/// Seconds after which a refused request may be sent again: longer than an election takes.
const RETRY_AFTER_S: HeaderValue = HeaderValue::from_static("1");

/// The code of a body that is encoded.
pub(super) const ENCODED: &str = "encoded-body";

/// The status, code and texts for one kind of error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Kind {
    status: u16,
    code: &'static str,
    title: &'static str,
    hint: &'static str,
}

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
    debug_assert!(codes::is_documented(&problem.code), "codes.rs lacks {}", problem.code);
    let mut response = extended(problem.status, problem);
    let headers = response.headers_mut();
    if problem.code == ENCODED {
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

/// Rejects a request that cannot be executed as it is.
pub(super) fn refused(
    status: u16,
    code: &str,
    title: &str,
    detail: impl Into<String>,
    hint: impl Into<String>,
) -> Box<Problem> {
    debug_assert!((400..500).contains(&status), "{status} is not the client's fault");
    Box::new(Problem {
        code: code.to_owned(),
        title: title.to_owned(),
        status,
        detail: detail.into(),
        outcome: Outcome::NotApplied,
        retry: Retry::Never,
        hint: Some(hint.into()).filter(|hint| !hint.is_empty()),
        leader: None,
        expires_in_ms: None,
    })
}

/// Reports that the user may not do this.
pub(super) fn forbidden(detail: String) -> Box<Problem> {
    let Kind { status, code, title, hint } = FORBIDDEN;
    refused(status, code, title, detail, hint)
}

/// Reports that a key that is read holds something else than a plain value.
pub(super) fn no_value() -> Box<Problem> {
    let hint = "`steadfast do TYPE KEY`, or POST /v1/command with [\"TYPE\", KEY], shows its type";
    refused(409, code::WRONG_TYPE, "The key does not hold a string", "it holds a collection", hint)
}

/// Says the same, and how to read what is there.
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
    Box::new(Problem { detail: format!("it holds {what}"), hint: Some(hint), ..*no_value() })
}

/// A retryable error: nothing was applied.
pub(super) fn unavailable(code: &str, title: &str, detail: String, hint: &str) -> Box<Problem> {
    Box::new(Problem {
        code: code.to_owned(),
        title: title.to_owned(),
        status: 503,
        detail,
        outcome: Outcome::NotApplied,
        retry: Retry::Safe,
        hint: Some(hint.to_owned()),
        leader: None,
        expires_in_ms: None,
    })
}

/// Reports that this node belongs to no cluster.
pub(super) fn no_cluster() -> Box<Problem> {
    let refusal = Refusal::NoCluster;
    let Kind { code, title, hint, .. } = of_refusal(&refusal);
    unavailable(code, title, refusal.to_string(), hint)
}

/// An unknown outcome that is safe to retry.
pub(super) fn unfinished(code: &str, title: &str, detail: String, hint: &str) -> Box<Problem> {
    let outcome = Outcome::Unknown;
    Box::new(Problem { status: 504, outcome, ..*unavailable(code, title, detail, hint) })
}

/// Reports that a handler panicked.
pub(super) fn internal(mutates: bool) -> Box<Problem> {
    Box::new(Problem {
        code: "internal".to_owned(),
        title: "Internal error".to_owned(),
        status: 500,
        detail: "the request failed partway; see the node's log".to_owned(),
        outcome: if mutates { Outcome::Unknown } else { Outcome::NotApplied },
        retry: Retry::Never,
        hint: Some("please report it, with the node's standard error output".to_owned()),
        leader: None,
        expires_in_ms: None,
    })
}

/// Reports that the node should not be sent requests now.
pub(super) fn unready(why: String) -> Box<Problem> {
    Box::new(Problem { hint: None, ..*unavailable("not-ready", "This node is not ready", why, "") })
}

/// Explains why a request about a key has no answer.
pub(super) fn request_error(
    error: &RequestError,
    wanted: RequestKind,
    status: &Status,
) -> Box<Problem> {
    let (kind, outcome) = match error {
        RequestError::NotApplied(Refusal::Forbidden { why }) => return forbidden(why.clone()),
        RequestError::NotApplied(refusal) => (of_refusal(refusal), Outcome::NotApplied),
        RequestError::Unknown(unknown) => (of_unknown(unknown), Outcome::Unknown),
        RequestError::Elsewhere(elsewhere) => return not_leader(elsewhere),
    };
    let (http_status, outcome) = match wanted {
        RequestKind::Read => (503, Outcome::NotApplied),
        RequestKind::Write => (kind.status, outcome),
    };
    let retry = match outcome {
        Outcome::NotApplied => Retry::Safe,
        Outcome::Unknown => Retry::Never,
    };
    Box::new(Problem {
        code: kind.code.to_owned(),
        title: kind.title.to_owned(),
        status: http_status,
        detail: error.to_string(),
        outcome,
        retry,
        hint: Some(kind.hint.to_owned()),
        leader: leader_of(error, status),
        expires_in_ms: None,
    })
}

/// Names the leader to a client that routes by itself.
pub(super) fn not_leader(elsewhere: &Elsewhere) -> Box<Problem> {
    let Elsewhere { node, leads, http, .. } = elsewhere;
    let hint = if *leads {
        format!("send it to the leader at {http}, or without Steadfast-Route")
    } else {
        format!("{node} at {http} has a replica and knows the leader; or omit Steadfast-Route")
    };
    let leader = leads.then(|| Leader { id: node.0, http: Some(http.clone()) });
    Box::new(Problem {
        leader,
        ..*refused(421, "not-led-here", "Another node is the leader", elsewhere.to_string(), hint)
    })
}

/// Explains a failed bootstrap.
pub(super) fn init_error(error: &InitError) -> Box<Problem> {
    let detail = error.to_string();
    match error {
        InitError::BadRequest(_) => {
            let hint = "list the peer addresses of all nodes, including this one";
            refused(400, "bad-init", "Invalid node list", detail, hint)
        }
        InitError::Conflict(_) => {
            let hint = "see `steadfast cluster status`; a node can belong to only one cluster. If \
                        an earlier list was wrong, see docs/operate.md";
            refused(409, "init-conflict", "A node already belongs to a cluster", detail, hint)
        }
        InitError::NotBegun(_) => unavailable(
            "init-not-begun",
            "The cluster was not bootstrapped",
            detail,
            "check that all nodes are running and listed by their --advertise-peer, then retry",
        ),
        // Bootstrap is idempotent: a retry resumes where it stopped.
        InitError::Unavailable(_) => unfinished(
            "init-unfinished",
            "The bootstrap is incomplete",
            detail,
            "check that all nodes are running and can reach each other, then repeat the request to \
             resume. If the list is wrong, see docs/operate.md",
        ),
    }
}

const FORBIDDEN: Kind = Kind {
    status: 403,
    code: "forbidden",
    title: "Permission denied",
    hint: "an administrator can check its permissions with `steadfast user list` and `steadfast \
           role list`",
};

/// The hint for a full memory limit.
const MEMORY_FULL_HINT: &str = "delete keys, raise memory_max and restart, or enable eviction: \
     `steadfast cluster eviction s3-fifo`. Reads, and writes that do not grow the data, still work";
/// The hint for a key that would grow too large.
const KEY_FULL_HINT: &str = "split it over several keys, or remove items; with eviction on, one \
     key is limited to a quarter of memory_max";

/// Maps a request that was not applied to its error.
fn of_refusal(refusal: &Refusal) -> Kind {
    let kind = |status, code, title, hint| Kind { status, code, title, hint };
    match refusal {
        Refusal::NoCluster => kind(
            503,
            code::NO_CLUSTER,
            "The node is not in a cluster yet",
            "bootstrap one with `steadfast cluster init --node PEER_HOST:PORT ...`",
        ),
        Refusal::Founding { .. } => kind(
            503,
            "founding",
            "The cluster is still bootstrapping",
            "wait a moment; if it persists, repeat `steadfast cluster init`",
        ),
        Refusal::NoLeader { .. } => kind(
            503,
            "no-leader",
            "The shard has no leader",
            "a majority of its nodes must be up and reach each other; see GET /v1/cluster",
        ),
        Refusal::TooStale { .. } => kind(
            503,
            "too-stale",
            "The replica is too stale, or of unknown age",
            "retry, raise max_staleness, or read from a node that can reach the leader",
        ),
        Refusal::Behind { .. } => kind(
            503,
            "too-stale",
            "The replica is behind the requested revision",
            "retry, raise the timeout, or read from a node that can reach the leader",
        ),
        Refusal::Forbidden { .. } => FORBIDDEN,
        Refusal::OverLimit(violation) => of_limit(violation.limit),
        Refusal::OldRelease => kind(
            503,
            "old-release",
            "A node runs an earlier release",
            "upgrade it; `steadfast node list` shows the version of each",
        ),
        Refusal::Overloaded { .. } => {
            kind(503, "overloaded", "The node is overloaded", "send less, or wait and retry")
        }
        Refusal::LogFull { .. } => kind(
            503,
            "log-full",
            "The log is full until a snapshot completes",
            "wait and retry; if it persists, a node is down or its disk is slow",
        ),
        Refusal::DiskFull { .. } => {
            kind(507, "disk-full", "A disk is full", "free disk space; reads still work")
        }
        Refusal::MemoryFull { .. } => {
            kind(507, "memory-full", "The data has reached its memory limit", MEMORY_FULL_HINT)
        }
        Refusal::KeyFull { .. } => {
            kind(507, "key-full", "The key would use too much memory", KEY_FULL_HINT)
        }
        Refusal::Stopping { .. } => {
            kind(503, "stopping", "The node is stopping", "retry on another node")
        }
        Refusal::Halted { .. } => kind(
            503,
            "halted",
            "The shard has halted on a node",
            "retry on another node; if it persists, see that node's standard error",
        ),
    }
}

/// Maps an exceeded namespace limit to its error.
fn of_limit(limit: Limit) -> Kind {
    match limit {
        Limit::Quota => Kind {
            status: 507,
            code: "namespace-full",
            title: "The namespace is at its quota",
            hint: "delete keys, or change --quota or --policy with `steadfast namespace set`",
        },
        Limit::ValueSize => Kind {
            status: 413,
            code: "value-too-large",
            title: "The value is too large for its namespace",
            hint: "store less, or raise --max-value with `steadfast namespace set`",
        },
    }
}

/// Maps an unknown outcome to its error.
fn of_unknown(outcome: &UnknownOutcome) -> Kind {
    let unknown = Kind {
        status: 504,
        code: code::OUTCOME_UNKNOWN,
        title: "The write may or may not have taken effect",
        hint: "read the key back before you write again: a blind retry could undo a later write",
    };
    match outcome {
        UnknownOutcome::Deadline { .. }
        | UnknownOutcome::LeaderChanged { .. }
        | UnknownOutcome::ConnectionLost { .. } => unknown,
        UnknownOutcome::Halted { .. } => Kind { status: 500, ..unknown },
    }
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
        RequestError::Elsewhere(elsewhere) => Some(elsewhere.node).filter(|_| elsewhere.leads),
        RequestError::Unknown(unknown) => match unknown {
            UnknownOutcome::Deadline { shard, .. }
            | UnknownOutcome::LeaderChanged { shard }
            | UnknownOutcome::Halted { shard, .. } => by_shard(shard),
            UnknownOutcome::ConnectionLost { node } => Some(*node),
        },
    };
    node.map(|node| leader(node, status))
}

/// Returns a leader, with its address if that is known.
fn leader(node: NodeId, status: &Status) -> Leader {
    let known = status.nodes.iter().find(|known| known.node == node);
    Leader { id: node.0, http: known.and_then(|known| known.http.clone()) }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::{Epoch, Revision};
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
            assert_eq!(
                (problem.status, problem.code.as_str()),
                (http_status, code::OUTCOME_UNKNOWN)
            );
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
            let elsewhere = Elsewhere { shard: SHARD, node: NODE, leads, http: http.clone() };
            let error = RequestError::Elsewhere(elsewhere);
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
        let problem = refused(400, "bad-ttl", "Title", "detail", "hint");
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
