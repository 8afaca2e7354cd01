//! Parses `POST /v1/incr/{key}`.

use std::time::Duration;

use axum::http::{HeaderMap, Uri};
use steadfast_client::api::incr::{IncrRequest, PATH};
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::Key;
use steadfast_raft::node::api::{ForwardingMode, ReadConsistency, RequestError, ShardResponse};
use steadfast_service::Node;
use steadfast_state::entry::increment::{IncrementCommand, IncrementError, IncrementTtlPolicy};
use steadfast_state::entry::reply::{AbortReason, WriteResult};
use steadfast_state::entry::request::{KeyCommand, Predicate, WriteRequest};
use tokio::time::Instant;

use super::{condition, request, wait};
use crate::http::problem::ErrorCode;
use crate::http::query::QueryParam;
use crate::http::{auth, body};

/// Longest body: six short fields.
pub(super) const BODY_BYTES_MAX: usize = 1 << 10;

const EXAMPLE: &str = "send {\"by\": 5} as application/json, or no body to add 1";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct IncrParams {
    key: Key,
    condition: Option<Predicate>,
    pub(super) timeout: Duration,
    /// Whether to forward or redirect if another node leads.
    pub(super) route: ForwardingMode,
}

impl IncrParams {
    pub(super) fn parse(uri: &Uri, headers: &HeaderMap) -> Result<Self, Box<Problem>> {
        auth::check_origin(headers)?;
        let route = request::parse_route_header(headers)?;
        let query = request::parse_query(uri, PATH, &[QueryParam::Sequence, QueryParam::Session, QueryParam::Timeout])?;
        let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
        let condition = condition::parse_put_precondition(headers)?;
        let key = request::key_from_target(uri, PATH, &query)?;
        body::check_length_and_encoding(headers, BODY_BYTES_MAX)?;
        Ok(Self { key, condition, timeout, route })
    }

    pub(super) fn into_command(self, headers: &HeaderMap, bytes: &[u8]) -> Result<WriteRequest, Box<Problem>> {
        let asked = if bytes.is_empty() {
            IncrRequest::default()
        } else {
            body::require_json_type(headers, EXAMPLE)?;
            body::parse_json_object(bytes, EXAMPLE)?
        };
        let increment = Box::new(build_increment(self.key, &asked)?);
        Ok(WriteRequest::single(KeyCommand::Increment(increment), self.condition))
    }
}

pub(super) fn build_increment(key: Key, asked: &IncrRequest) -> Result<IncrementCommand, Box<Problem>> {
    let IncrRequest { by, initial, min, max, ref ttl, renew_ttl } = *asked;
    let (min, max) = (min.map(|it| it.0), max.map(|it| it.0));
    if let (Some(min), Some(max)) = (min, max)
        && max < min
    {
        let detail = format!("min {min} is greater than max {max}");
        return Err(ErrorCode::BadBounds.with_detail(detail));
    }
    let ttl_policy = match (ttl.as_deref().map(request::parse_ttl).transpose()?, renew_ttl) {
        (None, false) => IncrementTtlPolicy::Keep,
        (Some(ttl), false) => IncrementTtlPolicy::OnCreate(ttl),
        (Some(ttl), true) => IncrementTtlPolicy::Renew(ttl),
        (None, true) => {
            let detail = "renew_ttl requires ttl";
            let hint = "{\"ttl\": \"60s\", \"renew_ttl\": true}";
            return Err(ErrorCode::BadTtl.with_hint(detail, hint));
        }
    };
    Ok(IncrementCommand { key, by: by.0, initial: initial.0, min, max, ttl_policy })
}

/// Executes a write. If a counter hit its bound, also returns its TTL, after which it resets.
///
/// That takes a separate read, because older releases do not forward the TTL.
pub(in crate::http) async fn write_and_get_ttl_if_bound_hit(
    node: &Node,
    mut request: WriteRequest,
    deadline: Instant,
) -> Result<(ShardResponse<WriteResult>, Option<u64>), RequestError> {
    let contested = {
        let mut deleted =
            request.all_commands().filter(|it| matches!(it, KeyCommand::Delete(_))).filter_map(KeyCommand::key);
        node.keys().contested_keys(&[], &mut deleted)
    };
    wait::let_blocked_clients_go_first(node, contested, deadline).await;
    let written = node.keys().write(&mut request, deadline).await?;
    let Some(key) = key_of_out_of_bounds_incr(&request, &written.body).cloned() else {
        return Ok((written, None));
    };
    // The response is correct without it.
    let read = node.keys().get(key, ReadConsistency::Lease, deadline).await.ok();
    let ends_in = read.and_then(|read| read.body?.expires_in);
    Ok((written, ends_in.map(|ttl| ttl.0)))
}

/// Returns the key whose counter would exceed its bound.
fn key_of_out_of_bounds_incr<'a>(request: &'a WriteRequest, result: &WriteResult) -> Option<&'a Key> {
    let WriteResult::Aborted { succeeded, index, reason } = *result else { return None };
    let AbortReason::Increment(IncrementError::OutOfBounds { .. }) = reason else { return None };
    let skipped = if succeeded { 0 } else { request.commands.len() };
    request.all_commands().nth(skipped + usize::from(index))?.key()
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use axum::http::header::CONTENT_TYPE;
    use bytes::Bytes;
    use steadfast_codec::types::{Revision, TtlMs};

    use super::*;

    fn parse_params(target: &str, headers: &HeaderMap) -> Result<IncrParams, Box<Problem>> {
        IncrParams::parse(&target.parse().expect("a target"), headers)
    }

    fn json_headers() -> HeaderMap {
        HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))])
    }

    fn parse_increment(body: &str) -> Result<IncrementCommand, Box<Problem>> {
        let asked = parse_params("/v1/incr/hits", &json_headers()).expect("good input");
        let request = asked.into_command(&json_headers(), body.as_bytes())?;
        let ([KeyCommand::Increment(increment)], []) = (&request.commands[..], &request.conditions[..]) else {
            panic!("{request:?}");
        };
        Ok(IncrementCommand::clone(increment))
    }

    fn default_increment() -> IncrementCommand {
        let key = Key::try_from(Bytes::from_static(b"hits")).expect("a short key");
        IncrementCommand { key, by: 1, initial: 0, min: None, max: None, ttl_policy: IncrementTtlPolicy::Keep }
    }

    #[track_caller]
    fn assert_refused<T: std::fmt::Debug>(result: Result<T, Box<Problem>>, status: u16, code: &str) {
        let problem = result.expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (status, code), "{problem:?}");
        assert!(problem.hint.is_some(), "{problem:?}");
    }

    #[test]
    fn empty_incr_body_parses_as_an_increment_by_one() {
        let headers = HeaderMap::new();
        let asked = parse_params("/v1/incr/hits", &headers).expect("good input");
        let counting = asked.into_command(&headers, b"").expect("no body is needed");
        let increment = Box::new(default_increment());
        assert_eq!(counting, KeyCommand::Increment(increment).into());
        assert_eq!(parse_increment("{}"), Ok(default_increment()));
    }

    #[test]
    fn incr_body_fields_parse_from_numbers_or_strings() {
        let ttl = TtlMs(60_000);
        let full = IncrementCommand { by: -5, initial: 10, min: Some(0), max: Some(i64::MAX), ..default_increment() };
        assert_eq!(
            parse_increment(r#"{"by":-5,"initial":10,"min":0,"max":9223372036854775807,"ttl":"60s"}"#),
            Ok(IncrementCommand { ttl_policy: IncrementTtlPolicy::OnCreate(ttl), ..full.clone() })
        );
        assert_eq!(
            parse_increment(
                r#"{"by":"-5","initial":"10","min":"0","max":"9223372036854775807","ttl":"1m",
                "renew_ttl":true}"#
            ),
            Ok(IncrementCommand { ttl_policy: IncrementTtlPolicy::Renew(ttl), ..full })
        );
    }

    #[test]
    fn incr_parses_key_condition_and_route_header_like_put() {
        let mut headers = json_headers();
        headers.insert("if-match", HeaderValue::from_static("\"7\""));
        headers.insert("steadfast-route", HeaderValue::from_static("local"));
        let asked_with = parse_params("/v1/incr?key64=Li4vYQ&timeout=1s", &headers).expect("good input");
        assert_eq!(asked_with.key.as_bytes(), b"../a");
        assert_eq!(asked_with.condition, Some(Predicate::RevisionIs(Revision(7))));
        assert_eq!((asked_with.route, asked_with.timeout.as_secs()), (ForwardingMode::Local, 1));
        let problem = parse_params("/v1/incr/../a", &json_headers()).expect_err("a path cannot carry it");
        assert_eq!(problem.hint.as_deref(), Some("use /v1/incr?key64=Li4vYQ"));
    }

    #[test]
    fn incr_parser_refuses_bad_keys_parameters_and_bodies() {
        assert_refused(parse_params("/v1/incr/", &json_headers()), 400, "bad-key");
        assert_refused(parse_params("/v1/incr", &json_headers()), 400, "bad-key64");
        assert_refused(parse_params("/v1/incr/a?by=1", &json_headers()), 400, "unknown-parameter");
        assert_refused(parse_increment(r#"{"by": 1.5}"#), 400, "bad-json");
        assert_refused(parse_increment(r#"{"by": 9223372036854775808}"#), 400, "bad-json");
        assert_refused(parse_increment(r#"{"add": 1}"#), 400, "bad-json");
        assert_refused(parse_increment("[]"), 400, "bad-json");
        assert_refused(parse_increment(r#"{"min": 2, "max": 1}"#), 400, "bad-bounds");
        assert_refused(parse_increment(r#"{"ttl": "0s"}"#), 400, "bad-ttl");
        assert_refused(parse_increment(r#"{"ttl": "5"}"#), 400, "bad-ttl");
        assert_refused(parse_increment(r#"{"renew_ttl": true}"#), 400, "bad-ttl");
        let problem = parse_increment("{\n  \"by\": \"x\"\n}").expect_err("no number");
        assert!(problem.detail.contains("line 2 column"), "{}", problem.detail);
        let headers = HeaderMap::new();
        let untyped = parse_params("/v1/incr/hits", &headers).expect("the body comes later");
        assert_refused(untyped.into_command(&headers, b"{}"), 415, "not-json");
    }
}
