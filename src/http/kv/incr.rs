//! Parses `POST /v1/incr/{key}`.

use std::time::Duration;

use axum::http::{HeaderMap, Uri};
use steadfast_cli::api::incr::{IncrRequest, PATH};
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::Key;
use steadfast_raft::node::api::{Consistency, RequestError, Route, ShardResponse};
use steadfast_raft::service::Node;
use steadfast_state::entry::increment::{Increment, IncrementError, TtlPolicy};
use steadfast_state::entry::reply::{AbortReason, WriteResult};
use steadfast_state::entry::request::{KeyCommand, Predicate, WriteRequest};
use tokio::time::Instant;

use super::{condition, request};
use crate::http::problem::ErrorCode;
use crate::http::query::Name;
use crate::http::{auth, body};

/// Longest body: six short fields.
pub(super) const BODY_BYTES_MAX: usize = 1 << 10;

const EXAMPLE: &str = "send {\"by\": 5} as application/json, or no body to add 1";

/// The request parameters, without the body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Parameters {
    key: Key,
    condition: Option<Predicate>,
    /// The timeout.
    pub(super) timeout: Duration,
    /// Whether to forward or redirect if another node leads.
    pub(super) route: Route,
}

impl Parameters {
    /// Parses the request head.
    pub(super) fn parse(uri: &Uri, headers: &HeaderMap) -> Result<Self, Box<Problem>> {
        auth::check_origin(headers)?;
        let route = request::route(headers)?;
        let query = request::query(uri, PATH, &[Name::Timeout])?;
        let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
        let condition = condition::of_put(headers)?;
        let key = request::target_key(uri, PATH, &query)?;
        body::check_length(headers, BODY_BYTES_MAX)?;
        Ok(Self { key, condition, timeout, route })
    }

    /// Reads the body, and returns what is asked for.
    pub(super) fn command(
        self,
        headers: &HeaderMap,
        bytes: &[u8],
    ) -> Result<WriteRequest, Box<Problem>> {
        let asked = if bytes.is_empty() {
            IncrRequest::default()
        } else {
            body::check_json(headers, EXAMPLE)?;
            body::parse_json(bytes, EXAMPLE)?
        };
        let increment = Box::new(increment(self.key, &asked)?);
        Ok(WriteRequest::single(KeyCommand::Increment(increment), self.condition))
    }
}

/// Returns what a request asks to add.
pub(super) fn increment(key: Key, asked: &IncrRequest) -> Result<Increment, Box<Problem>> {
    let IncrRequest { by, initial, min, max, ref ttl, renew_ttl } = *asked;
    let (min, max) = (min.map(|it| it.0), max.map(|it| it.0));
    if let (Some(min), Some(max)) = (min, max)
        && max < min
    {
        let detail = format!("min {min} is greater than max {max}");
        return Err(ErrorCode::BadBounds.with_detail(detail));
    }
    let life = match (ttl.as_deref().map(request::ttl).transpose()?, renew_ttl) {
        (None, false) => TtlPolicy::Kept,
        (Some(ttl), false) => TtlPolicy::OfCreated(ttl),
        (Some(ttl), true) => TtlPolicy::Renewed(ttl),
        (None, true) => {
            let detail = "renew_ttl requires ttl";
            let hint = "{\"ttl\": \"60s\", \"renew_ttl\": true}";
            return Err(ErrorCode::BadTtl.with_hint(detail, hint));
        }
    };
    Ok(Increment { key, by: by.0, initial: initial.0, min, max, life })
}

/// Executes a write. If a counter hit its bound, also returns its TTL, after which it resets.
///
/// That takes a separate read, because older releases do not forward the TTL.
pub(in crate::http) async fn write(
    node: &Node,
    mut request: WriteRequest,
    deadline: Instant,
) -> Result<(ShardResponse<WriteResult>, Option<u64>), RequestError> {
    let written = node.write(&mut request, deadline).await?;
    let Some(key) = key_at_bound(&request, &written.body).cloned() else {
        return Ok((written, None));
    };
    // The response is correct without it.
    let read = Box::pin(node.get(key, Consistency::Lease, deadline)).await.ok();
    let ends_in = read.and_then(|read| read.body?.expires_in);
    Ok((written, ends_in.map(|ttl| ttl.0)))
}

/// Returns the key whose number would have passed a bound.
fn key_at_bound<'a>(request: &'a WriteRequest, result: &WriteResult) -> Option<&'a Key> {
    let WriteResult::Aborted { succeeded, index, reason } = *result else { return None };
    let AbortReason::Increment(IncrementError::PastBound { .. }) = reason else { return None };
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

    fn asked(target: &str, headers: &HeaderMap) -> Result<Parameters, Box<Problem>> {
        Parameters::parse(&target.parse().expect("a target"), headers)
    }

    fn json() -> HeaderMap {
        HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))])
    }

    fn command(body: &str) -> Result<Increment, Box<Problem>> {
        let asked = asked("/v1/incr/hits", &json()).expect("good input");
        let request = asked.command(&json(), body.as_bytes())?;
        let ([KeyCommand::Increment(increment)], []) =
            (&request.commands[..], &request.conditions[..])
        else {
            panic!("{request:?}");
        };
        Ok(Increment::clone(increment))
    }

    fn hits() -> Increment {
        let key = Key::try_from(Bytes::from_static(b"hits")).expect("a short key");
        Increment { key, by: 1, initial: 0, min: None, max: None, life: TtlPolicy::Kept }
    }

    #[track_caller]
    fn refused_with<T: std::fmt::Debug>(result: Result<T, Box<Problem>>, status: u16, code: &str) {
        let problem = result.expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (status, code), "{problem:?}");
        assert!(problem.hint.is_some(), "{problem:?}");
    }

    #[test]
    fn nothing_means_one_more() {
        let headers = HeaderMap::new();
        let asked = asked("/v1/incr/hits", &headers).expect("good input");
        let counting = asked.command(&headers, b"").expect("no body is needed");
        let increment = Box::new(hits());
        assert_eq!(counting, KeyCommand::Increment(increment).into());
        assert_eq!(command("{}"), Ok(hits()));
    }

    #[test]
    fn fields_accept_numbers_or_strings() {
        let ttl = TtlMs(60_000);
        let full = Increment { by: -5, initial: 10, min: Some(0), max: Some(i64::MAX), ..hits() };
        assert_eq!(
            command(r#"{"by":-5,"initial":10,"min":0,"max":9223372036854775807,"ttl":"60s"}"#),
            Ok(Increment { life: TtlPolicy::OfCreated(ttl), ..full.clone() })
        );
        assert_eq!(
            command(
                r#"{"by":"-5","initial":"10","min":"0","max":"9223372036854775807","ttl":"1m",
                "renew_ttl":true}"#
            ),
            Ok(Increment { life: TtlPolicy::Renewed(ttl), ..full })
        );
    }

    #[test]
    fn keys_conditions_and_routes_are_those_of_a_put() {
        let mut headers = json();
        headers.insert("if-match", HeaderValue::from_static("\"7\""));
        headers.insert("steadfast-route", HeaderValue::from_static("local"));
        let asked_with = asked("/v1/incr?key64=Li4vYQ&timeout=1s", &headers).expect("good input");
        assert_eq!(asked_with.key.as_bytes(), b"../a");
        assert_eq!(asked_with.condition, Some(Predicate::RevisionIs(Revision(7))));
        assert_eq!((asked_with.route, asked_with.timeout.as_secs()), (Route::Local, 1));
        let problem = asked("/v1/incr/../a", &json()).expect_err("a path cannot carry it");
        assert_eq!(problem.hint.as_deref(), Some("use /v1/incr?key64=Li4vYQ"));
    }

    #[test]
    fn bad_input_is_refused_and_its_place_named() {
        refused_with(asked("/v1/incr/", &json()), 400, "bad-key");
        refused_with(asked("/v1/incr", &json()), 400, "bad-key64");
        refused_with(asked("/v1/incr/a?by=1", &json()), 400, "unknown-parameter");
        refused_with(command(r#"{"by": 1.5}"#), 400, "bad-json");
        refused_with(command(r#"{"by": 9223372036854775808}"#), 400, "bad-json");
        refused_with(command(r#"{"add": 1}"#), 400, "bad-json");
        refused_with(command("[]"), 400, "bad-json");
        refused_with(command(r#"{"min": 2, "max": 1}"#), 400, "bad-bounds");
        refused_with(command(r#"{"ttl": "0s"}"#), 400, "bad-ttl");
        refused_with(command(r#"{"ttl": "5"}"#), 400, "bad-ttl");
        refused_with(command(r#"{"renew_ttl": true}"#), 400, "bad-ttl");
        let problem = command("{\n  \"by\": \"x\"\n}").expect_err("no number");
        assert!(problem.detail.contains("line 2 column"), "{}", problem.detail);
        let headers = HeaderMap::new();
        let untyped = asked("/v1/incr/hits", &headers).expect("the body comes later");
        refused_with(untyped.command(&headers, b"{}"), 415, "not-json");
    }
}
