//! Parses the operations inside batches and transactions. Errors name their position, as in
//! `then[3].put`.

use steadfast_client::api::incr::IncrRequest;
use steadfast_client::api::key::parse_text_or_base64;
use steadfast_client::api::number::Exact;
use steadfast_client::api::ops::{
    DeleteOp, DeleteResult, GetOp, GetResult, IncrOp, IncrResult, Must, Op, OpResult, PutOp, PutResult, text_or_base64,
};
use steadfast_client::api::problem::Problem;
use steadfast_codec::types::{Database, Key, Revision, Value};
use steadfast_raft::node::api::ResponseHeader;
use steadfast_state::entry::increment::IncrementResult;
use steadfast_state::entry::reply::KeyCommandResult;
use steadfast_state::entry::request::{KeyCommand, Predicate};

use super::{incr, request};
use crate::http::problem::ErrorCode;

/// An operation's command, and what must hold for its key.
pub(in crate::http) type ParsedOp = (KeyCommand, Option<Predicate>);

pub(in crate::http) fn parse_op(db: Database, op: Op, place: &str) -> Result<ParsedOp, Box<Problem>> {
    match op {
        Op::Get(GetOp { key, key64 }) => {
            parse_key(db, key, key64, &format!("{place}.get")).map(|key| (KeyCommand::Get(key), None))
        }
        Op::Put(PutOp { key, key64, value, value64, ttl, condition }) => {
            let place = &format!("{place}.put");
            let put = KeyCommand::Put {
                key: parse_key(db, key, key64, place)?,
                value: parse_value(value, value64, place)?,
                ttl: ttl
                    .as_deref()
                    .map(request::parse_ttl)
                    .transpose()
                    .map_err(|it| prefix_detail_with_json_path(*it, place))?,
            };
            Ok((put, parse_precondition(condition.as_ref(), place)?))
        }
        Op::Delete(DeleteOp { key, key64, condition }) => {
            let place = &format!("{place}.delete");
            let delete = KeyCommand::Delete(parse_key(db, key, key64, place)?);
            Ok((delete, parse_precondition(condition.as_ref(), place)?))
        }
        Op::Incr(op) => parse_incr_op(db, op, &format!("{place}.incr")),
    }
}

fn parse_incr_op(db: Database, op: IncrOp, place: &str) -> Result<ParsedOp, Box<Problem>> {
    let IncrOp { key, key64, by, initial, min, max, ttl, renew_ttl, condition } = op;
    let key = parse_key(db, key, key64, place)?;
    let (by, initial) = (by.unwrap_or(Exact(1)), initial.unwrap_or_default());
    let asked = IncrRequest { by, initial, min, max, ttl, renew_ttl };
    let increment =
        incr::build_increment(key, &asked).map_err(|problem| prefix_detail_with_json_path(*problem, place))?;
    Ok((KeyCommand::Increment(increment.into()), parse_precondition(condition.as_ref(), place)?))
}

pub(in crate::http) fn parse_key(
    db: Database,
    text: Option<String>,
    base64: Option<String>,
    place: &str,
) -> Result<Key, Box<Problem>> {
    let refuse = |detail: String| {
        let hint = "send \"key\": \"cart/42\", or \"key64\" with its base64url";
        ErrorCode::BadKey.with_hint(format!("{place}: {detail}"), hint)
    };
    let bytes = parse_text_or_base64(text, base64, "key").map_err(refuse)?;
    Key::try_from(bytes).map(|key| key.in_db(db)).map_err(|error| refuse(error.to_string()))
}

pub(in crate::http) fn parse_value(
    text: Option<String>,
    base64: Option<String>,
    place: &str,
) -> Result<Value, Box<Problem>> {
    let bytes = parse_text_or_base64(text, base64, "value")
        .map_err(|detail| invalid_value_error(ErrorCode::BadValue, place, &detail))?;
    Value::try_from(bytes).map_err(|error| invalid_value_error(ErrorCode::TooLarge, place, &error.to_string()))
}

pub(in crate::http) fn invalid_value_error(code: ErrorCode, place: &str, detail: &str) -> Box<Problem> {
    let hint = "send \"value\": \"text\", or \"value64\" with its base64url";
    code.with_title("Invalid value", format!("{place}: {detail}"), hint)
}

fn parse_precondition(must: Option<&Must>, place: &str) -> Result<Option<Predicate>, Box<Problem>> {
    let Some(&Must { exists, revision }) = must else { return Ok(None) };
    match (exists, revision) {
        (Some(true), None) => Ok(Some(Predicate::Present)),
        (Some(false), None) => Ok(Some(Predicate::Absent)),
        (None, Some(Exact(revision))) => Ok(Some(Predicate::RevisionIs(Revision(revision)))),
        (None, None) | (Some(_), Some(_)) => Err(bad_condition_error(
            format!("{place}.if must have either exists or revision"),
            "\"if\": {\"exists\": false} or \"if\": {\"revision\": \"7\"}",
        )),
    }
}

pub(in crate::http) fn bad_condition_error(detail: String, hint: &str) -> Box<Problem> {
    ErrorCode::BadCondition.with_hint(detail, hint)
}

/// Returns how many bytes a value takes in JSON, as [`get_result`] shows it.
pub(in crate::http) fn json_encoded_len(value: &[u8]) -> usize {
    let Ok(text) = str::from_utf8(value) else { return value.len().div_ceil(3) * 4 };
    let escaped = |byte: u8| match byte {
        b'"' | b'\\' | b'\n' | b'\r' | b'\t' | 0x08 | 0x0c => 2,
        0..0x20 => 6,
        _ => 1,
    };
    text.bytes().map(escaped).sum()
}

/// Adds the operation's position to a problem.
fn prefix_detail_with_json_path(mut problem: Problem, place: &str) -> Box<Problem> {
    problem.detail = format!("{place}: {}", problem.detail);
    Box::new(problem)
}

/// Returns the result of an operation, fit for JSON.
pub(in crate::http) fn to_op_result(result: &KeyCommandResult, header: &ResponseHeader) -> OpResult {
    let revision = Exact(header.applied.0);
    let left_ms = |deadline| header.expires_in(deadline).map(|ttl| ttl.0);
    match *result {
        KeyCommandResult::Found(None) => OpResult::Get(GetResult::default()),
        KeyCommandResult::Found(Some(ref it)) => {
            OpResult::Get(get_result(it.value.as_bytes(), it.revision, left_ms(it.deadline)))
        }
        KeyCommandResult::Stored { created, deadline } => {
            OpResult::Put(PutResult { created, revision, expires_in_ms: left_ms(deadline) })
        }
        KeyCommandResult::Deleted { existed } => OpResult::Delete(DeleteResult { existed }),
        KeyCommandResult::Incremented(IncrementResult { value, created, deadline }) => {
            let (value, expires_in_ms) = (Exact(value), left_ms(deadline));
            OpResult::Incr(IncrResult { value, created, revision, expires_in_ms })
        }
        KeyCommandResult::OfShard { ref result, revision, log_time } => {
            to_op_result(result, &ResponseHeader { applied: revision, log_time, ..header.clone() })
        }
        KeyCommandResult::Output(_) | KeyCommandResult::Session(_) => unreachable!("no operation has these"),
    }
}

/// Returns what a read found, fit for JSON.
pub(in crate::http) fn get_result(value: &[u8], revision: Revision, expires_in_ms: Option<u64>) -> GetResult {
    let (value, value64) = text_or_base64(value);
    let revision = Some(Exact(revision.0));
    GetResult { found: true, value, value64, revision, expires_in_ms }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::TtlMs;
    use steadfast_state::entry::increment::{IncrementCommand, IncrementTtlPolicy};

    use super::*;

    fn parse_json_op(json: &str) -> Result<ParsedOp, Box<Problem>> {
        parse_op(Database::ZERO, serde_json::from_str(json).expect("the shape is right"), "then[3]")
    }

    fn test_key(bytes: &'static [u8]) -> Key {
        Key::try_from(Bytes::from_static(bytes)).expect("a short key")
    }

    fn test_value(bytes: &'static [u8]) -> Value {
        Value::try_from(Bytes::from_static(bytes)).expect("a short value")
    }

    #[test]
    fn json_operations_parse_keys_and_values_as_text_or_base64() {
        assert_eq!(parse_json_op(r#"{"get": {"key": "a"}}"#), Ok((KeyCommand::Get(test_key(b"a")), None)));
        assert_eq!(parse_json_op(r#"{"get": {"key64": "_w"}}"#), Ok((KeyCommand::Get(test_key(b"\xff")), None)));
        let put = |value, ttl, condition| (KeyCommand::Put { key: test_key(b"a"), value, ttl }, condition);
        assert_eq!(parse_json_op(r#"{"put": {"key": "a", "value": ""}}"#), Ok(put(test_value(b""), None, None)));
        assert_eq!(
            parse_json_op(r#"{"put": {"key": "a", "value64": "_w", "ttl": "1s", "if": {"exists": false}}}"#),
            Ok(put(test_value(b"\xff"), Some(TtlMs(1_000)), Some(Predicate::Absent)))
        );
        let condition = Some(Predicate::RevisionIs(Revision(7)));
        assert_eq!(
            parse_json_op(r#"{"delete": {"key": "a", "if": {"revision": "7"}}}"#),
            Ok((KeyCommand::Delete(test_key(b"a")), condition))
        );
        let increment = IncrementCommand {
            key: test_key(b"a"),
            by: 1,
            initial: 0,
            min: None,
            max: None,
            ttl_policy: IncrementTtlPolicy::Keep,
        };
        let condition = Some(Predicate::Present);
        assert_eq!(
            parse_json_op(r#"{"incr": {"key": "a", "if": {"exists": true}}}"#),
            Ok((KeyCommand::Increment(increment.into()), condition))
        );
    }

    #[track_caller]
    fn assert_refused(json: &str, status: u16, code: &str, place: &str) {
        let problem = parse_json_op(json).expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (status, code), "{json}");
        assert!(problem.detail.starts_with(place), "{json}: {}", problem.detail);
        assert!(problem.hint.is_some(), "{json}");
    }

    #[test]
    fn json_operation_parse_errors_name_the_operations_position() {
        assert_refused(r#"{"get": {}}"#, 400, "bad-key", "then[3].get: key is missing");
        assert_refused(r#"{"get": {"key": ""}}"#, 400, "bad-key", "then[3].get: the key is empty");
        assert_refused(r#"{"get": {"key": "a", "key64": "YQ"}}"#, 400, "bad-key", "then[3].get: key and");
        assert_refused(r#"{"get": {"key64": "+"}}"#, 400, "bad-key", "then[3].get: key64 is not");
        assert_refused(r#"{"put": {"key": "a"}}"#, 400, "bad-value", "then[3].put: value is missing");
        let ttl = r#"{"put": {"key": "a", "value": "", "ttl": "5"}}"#;
        assert_refused(ttl, 400, "bad-ttl", "then[3].put: ");
        let renewed = r#"{"incr": {"key": "a", "renew_ttl": true}}"#;
        assert_refused(renewed, 400, "bad-ttl", "then[3].incr: ");
        for must in [r#"{}"#, r#"{"exists": true, "revision": "7"}"#] {
            let json = format!(r#"{{"delete": {{"key": "a", "if": {must}}}}}"#);
            assert_refused(&json, 400, "bad-condition", "then[3].delete.if must have");
        }
    }

    #[test]
    fn get_result_json_has_utf8_values_as_text_and_others_as_base64() {
        let text = get_result(b"v", Revision(7), None);
        assert_eq!((text.value.as_deref(), text.value64), (Some("v"), None));
        let bytes = get_result(b"\xff", Revision(7), Some(3));
        assert_eq!((bytes.value, bytes.value64.as_deref()), (None, Some("_w")));
        assert_eq!((bytes.revision, bytes.expires_in_ms), (Some(Exact(7)), Some(3)));
    }

    #[test]
    fn json_encoded_len_matches_the_rendered_value() {
        let all: Vec<u8> = (0..128).collect();
        for value in [&b""[..], b"plain", b"\"\\\n\r\t\x08\x0c\x00\x1f\x7f", &all, b"\xc3\xa9", b"\xff\x00"] {
            let found = get_result(value, Revision(1), None);
            let text = found.value.or(found.value64).expect("one of them");
            let json = serde_json::to_string(&text).expect("a string");
            let quotes = 2;
            let (counted, long) = (json_encoded_len(value), json.len() - quotes);
            // Base64url leaves its padding out.
            assert!(counted == long || (str::from_utf8(value).is_err() && long <= counted), "{json}");
        }
    }
}
