//! `POST /v1/txn`: an atomic transaction.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::http::{HeaderMap, Uri};
use steadfast_client::api::number::Exact;
use steadfast_client::api::ops::Op;
use steadfast_client::api::problem::Problem;
use steadfast_client::api::txn::{TxnAnswer, TxnCondition, TxnRequest};
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Revision, Slot};
use steadfast_raft::node::api::{ForwardingMode, ResponseHeader};
use steadfast_service::Node;
use steadfast_state::entry::reply::KeyCommandResult;
use steadfast_state::entry::request::{Condition, KeyCommand, Predicate, WriteRequest};

use super::ops::{self, bad_condition_error};
use super::request;
use crate::http::problem::ErrorCode;
use crate::http::query::{QueryParam, QueryParams};
use crate::http::{auth, body};

/// Maximum body size, with room for JSON escapes and base64.
pub(super) const BODY_BYTES_MAX: usize = 8 << 20;
/// Maximum slots, and keys per slot, named in an error.
const NAMED_MAX: usize = 8;

const EXAMPLE: &str = "send {\"if\": [{\"key\": \"{a}1\", \"exists\": false}], \"then\": \
                       [{\"put\": {\"key\": \"{a}1\", \"value\": \"x\"}}]} as application/json";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TxnParams {
    pub(super) db: Database,
    pub(super) timeout: Duration,
    /// Whether to forward or redirect if another node leads.
    pub(super) route: ForwardingMode,
}

impl TxnParams {
    pub(super) fn parse(uri: &Uri, headers: &HeaderMap) -> Result<Self, Box<Problem>> {
        auth::check_origin(headers)?;
        body::require_json_type(headers, EXAMPLE)?;
        let route = request::parse_route_header(headers)?;
        let query =
            QueryParams::parse(uri, &[QueryParam::Db, QueryParam::Sequence, QueryParam::Session, QueryParam::Timeout])?;
        let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
        body::check_length_and_encoding(headers, BODY_BYTES_MAX)?;
        Ok(Self { db: query.db()?.unwrap_or_default(), timeout, route })
    }
}

pub(super) fn parse_txn_body(db: Database, bytes: &[u8]) -> Result<WriteRequest, Box<Problem>> {
    let asked: TxnRequest = body::parse_json_object(bytes, EXAMPLE)?;
    let items = asked.conditions.len() + asked.then.len() + asked.otherwise.len();
    if !(1..=limits::TRANSACTION_ITEMS_MAX).contains(&items) {
        let max = limits::TRANSACTION_ITEMS_MAX;
        let detail = format!("it has {items} conditions and operations; 1 to {max} are allowed");
        return Err(ErrorCode::TooManyItems.with_title("The transaction is empty or too long", detail, EXAMPLE));
    }
    let conditions = asked.conditions.into_iter().enumerate();
    let checks = conditions.map(|(i, it)| parse_check(db, it, &format!("if[{i}]"))).collect::<Result<_, _>>();
    Ok(WriteRequest::transaction(
        checks?,
        parse_txn_ops(db, asked.then, "then")?,
        parse_txn_ops(db, asked.otherwise, "else")?,
        limits::TRANSACTION_READ_BYTES_MAX,
    ))
}

fn parse_check(db: Database, condition: TxnCondition, place: &str) -> Result<Condition, Box<Problem>> {
    let TxnCondition { key, key64, exists, revision, value, value64 } = condition;
    let key = ops::parse_key(db, key, key64, place)?;
    let has_value = value.is_some() || value64.is_some();
    let predicate = match (exists, revision, has_value) {
        (Some(false), None, false) => Predicate::Absent,
        (Some(true), None, false) => Predicate::Present,
        (None, Some(Exact(revision)), false) => Predicate::RevisionIs(Revision(revision)),
        (None, None, true) => Predicate::ValueIs(ops::parse_value(value, value64, place)?),
        _ => {
            let detail = format!("{place} must have one of exists, revision and value");
            let hint = "{\"key\": \"{a}1\", \"revision\": \"7\"}";
            return Err(bad_condition_error(detail, hint));
        }
    };
    Ok(Condition { key, predicate })
}

fn parse_txn_ops(db: Database, operations: Vec<Op>, list: &str) -> Result<Vec<KeyCommand>, Box<Problem>> {
    let command = |(at, op): (usize, Op)| {
        let place = format!("{list}[{at}]");
        let (command, None) = ops::parse_op(db, op, &place)? else {
            let detail = format!("{place}: an operation in a transaction cannot have its own condition");
            return Err(bad_condition_error(detail, "put it into the transaction's \"if\""));
        };
        Ok(command)
    };
    operations.into_iter().enumerate().map(command).collect()
}

/// Rejects keys of several slots, unless this node may forward the request.
pub(super) fn check_slots(node: &Node, transaction: &WriteRequest) -> Result<(), Box<Problem>> {
    if node.forwarding_mode() == ForwardingMode::Proxy || !transaction.is_transaction_across_slots() {
        return Ok(());
    }
    Err(cross_slot_problem(transaction))
}

fn cross_slot_problem(transaction: &WriteRequest) -> Box<Problem> {
    let mut slots: BTreeMap<Slot, Vec<&[u8]>> = BTreeMap::new();
    for key in transaction.keys() {
        let keys = slots.entry(Slot::for_key_bytes(key)).or_default();
        if keys.len() <= NAMED_MAX && !keys.contains(&key) {
            keys.push(key);
        }
    }
    let named = slots.iter().take(NAMED_MAX).map(|(slot, keys)| {
        let names = keys.iter().take(NAMED_MAX).map(|key| key.escape_ascii().to_string()).collect::<Vec<_>>();
        let more = if NAMED_MAX < keys.len() { ", ..." } else { "" };
        format!("slot {slot}: {}{more}", names.join(", "))
    });
    let named = named.collect::<Vec<_>>().join("; ");
    let more = if NAMED_MAX < slots.len() { "; ..." } else { "" };
    let detail =
        format!("its keys are in {} slots ({named}{more}), and Steadfast-Route forbids forwarding", slots.len());
    ErrorCode::CrossSlot.with_detail(detail)
}

/// Returns the revision of all writes of a transaction. Across shards there is none: each result has its own revision.
pub(super) fn shared_revision(changed: bool, header: &ResponseHeader) -> Option<Revision> {
    (changed && !header.is_of_several_shards()).then_some(header.applied)
}

pub(super) fn txn_response(
    succeeded: bool,
    changed: bool,
    results: &[KeyCommandResult],
    header: &ResponseHeader,
) -> TxnAnswer {
    let results = results.iter().map(|result| ops::to_op_result(result, header)).collect();
    TxnAnswer { succeeded, revision: shared_revision(changed, header).map(|it| Exact(it.0)), results }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::{LogTime, NodeId, ShardId, Value};
    use steadfast_state::entry::increment::IncrementResult;
    use steadfast_state::entry::reply::VersionedValue;

    use super::*;

    fn parse_transaction(json: &str) -> Result<WriteRequest, Box<Problem>> {
        parse_txn_body(Database::ZERO, json.as_bytes())
    }

    #[track_caller]
    fn assert_refused(json: &str, status: u16, code: &str) -> Problem {
        let problem = *parse_transaction(json).expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (status, code), "{}", problem.detail);
        assert!(problem.hint.is_some());
        problem
    }

    #[test]
    fn txn_conditions_and_both_branches_are_parsed() {
        let read = parse_transaction(
            r#"{"if": [{"key": "{a}1", "revision": "7"}, {"key": "{a}2", "exists": false},
                   {"key": "{a}3", "exists": true}, {"key64": "e2F9NA", "value64": "_w"}],
            "then": [{"put": {"key": "{a}1", "value": "x", "ttl": "1s"}}, {"get": {"key": "{a}2"}}],
            "else": [{"delete": {"key": "{a}1"}}, {"incr": {"key": "{a}n", "by": "2"}}]}"#,
        );
        let read = read.expect("good input");
        let tests: Vec<_> = read.conditions.iter().map(|it| it.predicate.clone()).collect();
        let value = Value::try_from(Bytes::from_static(b"\xff")).expect("short");
        let expected =
            [Predicate::RevisionIs(Revision(7)), Predicate::Absent, Predicate::Present, Predicate::ValueIs(value)];
        assert_eq!(tests, expected);
        assert!(matches!(&read.commands[..], [KeyCommand::Put { ttl: Some(_), .. }, KeyCommand::Get(_)]));
        let otherwise: Vec<_> = read.all_commands().skip(2).collect();
        assert!(matches!(otherwise[..], [KeyCommand::Delete(_), KeyCommand::Increment(it)] if it.by == 2));
    }

    #[test]
    fn cross_slot_error_lists_keys_by_slot() {
        let refusal = |json: &str| *cross_slot_problem(&parse_transaction(json).expect("good input"));
        let problem = refusal(
            r#"{"if": [{"key": "foo", "exists": true}], "then": [{"get": {"key": "bar"}},
            {"get": {"key": "{foo}x"}}, {"get": {"key": "bar"}}]}"#,
        );
        let expected =
            "its keys are in 2 slots (slot 5061: bar; slot 12182: foo, {foo}x), and Steadfast-Route forbids forwarding";
        assert_eq!(problem.detail, expected);
        assert!(problem.hint.expect("what to do").contains("{cart7}items"));
        let many: Vec<_> = (0..99).map(|i| format!(r#"{{"get": {{"key": "k{i}"}}}}"#)).collect();
        let problem = refusal(&format!(r#"{{"then": [{}]}}"#, many.join(",")));
        assert!(problem.detail.len() < 1_000, "{}", problem.detail);
    }

    #[test]
    fn txn_limits_are_enforced_and_errors_name_their_position() {
        let gets = |count| vec![r#"{"get": {"key": "a"}}"#; count].join(",");
        parse_transaction(&format!(r#"{{"then": [{}]}}"#, gets(1_000))).expect("a thousand");
        assert_refused(&format!(r#"{{"then": [{}]}}"#, gets(1_001)), 422, "too-many-items");
        let both = format!(r#"{{"then": [{}], "else": [{}]}}"#, gets(600), gets(401));
        assert_refused(&both, 422, "too-many-items");
        assert_refused("{}", 422, "too-many-items");
        let value = "v".repeat(1 << 20);
        let put = format!(r#"{{"put": {{"key": "a", "value": "{value}"}}}}"#);
        parse_transaction(&format!(r#"{{"then": [{put}, {put}]}}"#)).expect("more than an entry");
        let problem = assert_refused(r#"{"if": [{"key": "a"}]}"#, 400, "bad-condition");
        assert!(problem.detail.starts_with("if[0] must have one of"), "{}", problem.detail);
        let own = r#"{"then": [{"delete": {"key": "a", "if": {"exists": true}}}]}"#;
        assert_refused(own, 400, "bad-condition");
        let shape = "{\"then\": [\n{\"set\": {\"key\": \"a\"}}]}";
        let problem = assert_refused(shape, 400, "bad-json");
        assert!(problem.detail.contains("line 2"), "{}", problem.detail);
        assert_refused("[]", 400, "bad-json");
    }

    #[test]
    fn txn_response_renders_a_result_for_each_operation() {
        let deadline = Some(LogTime(1_500));
        let value = Value::try_from(Bytes::from_static(b"v")).expect("short");
        let results = [
            KeyCommandResult::Found(None),
            KeyCommandResult::Found(Some(VersionedValue { value, revision: Revision(3), deadline })),
            KeyCommandResult::Stored { created: true, deadline: None },
            KeyCommandResult::Deleted { existed: false },
            KeyCommandResult::Incremented(IncrementResult { value: i64::MAX, created: false, deadline }),
        ];
        let header = ResponseHeader {
            shard: ShardId(1),
            node: NodeId(1),
            leader: None,
            term: steadfast_codec::types::LeaderTerm::default(),
            applied: Revision(9),
            log_time: LogTime(1_000),
            map_epoch: steadfast_codec::types::SlotMapEpoch(1),
            hits: Default::default(),
        };
        let json = serde_json::to_value(txn_response(true, true, &results, &header)).expect("JSON");
        let expected = serde_json::json!({
            "succeeded": true,
            "revision": "9",
            "results": [
                {"get": {"found": false}},
                {"get": {"found": true, "value": "v", "revision": "3", "expires_in_ms": 500}},
                {"put": {"created": true, "revision": "9"}},
                {"delete": {"existed": false}},
                {"incr": {"value": "9223372036854775807", "created": false, "revision": "9",
                          "expires_in_ms": 500}},
            ],
        });
        assert_eq!(json, expected);
        assert_eq!(txn_response(false, false, &[], &header).revision, None);
    }
}
