//! Parses a single-key request. All validation happens here.
//!
//! The key is everything after `/v1/kv/` (or `/v1/incr/`), percent-decoded once, and may be any
//! bytes.
//!
//! The path is read raw: a router would decode it, merge slashes or reject invalid UTF-8, making
//! distinct keys collide.

use std::time::Duration;

use axum::http::header::CONTENT_RANGE;
use axum::http::{HeaderMap, Uri};
use bytes::Bytes;
use steadfast_client::api::key::{self, from_key64, needs_key64, percent_decode, to_key64};
use steadfast_client::api::problem::Problem;
use steadfast_client::api::{header, units};
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision, TtlMs};
use steadfast_raft::node::api::{ForwardingMode, ReadConsistency};
use steadfast_service::keys::blocking::FillPolicy;
use steadfast_state::entry::request::Predicate;

use super::condition::{self, ReadPreconditions};
use super::lease::LeaseParams;
use super::wait::LongPoll;
use crate::http::problem::ErrorCode;
use crate::http::query::{QueryParam, QueryParams, bad_escape_error};
use crate::http::{auth, body};

const READ_PARAMETERS: [QueryParam; 9] = [
    QueryParam::Consistency,
    QueryParam::Lease,
    QueryParam::MaxStaleness,
    QueryParam::MinRevision,
    QueryParam::OnMiss,
    QueryParam::StaleIfError,
    QueryParam::StaleWhileRevalidate,
    QueryParam::Timeout,
    QueryParam::Wait,
];
/// The default lease duration and wait for `on_miss=lease`.
const LEASE_DEFAULT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyRequestParams {
    pub(super) operation: KeyOperation,
    pub(super) timeout: Duration,
    /// Whether to forward or redirect if another node leads.
    pub(super) route: ForwardingMode,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum KeyOperation {
    Get {
        key: Key,
        consistency: ReadConsistency,
        /// The client's ETags.
        versions: ReadPreconditions,
    },
    /// Read the key once it has changed, or exists.
    Wait(LongPoll),
    /// Read the key, or get a lease to fetch its value.
    GetOrLease(LeaseParams),
    Put {
        key: Key,
        ttl: Option<TtlMs>,
        condition: Option<Predicate>,
    },
    Delete {
        key: Key,
        condition: Option<Predicate>,
    },
}

pub(super) fn parse_get(uri: &Uri, headers: &HeaderMap) -> Result<KeyRequestParams, Box<Problem>> {
    let route = parse_route_header(headers)?;
    let query = parse_query(uri, key::PATH, &READ_PARAMETERS)?;
    let timeout = query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    let consistency = parse_consistency(&query)?;
    let versions = condition::read_preconditions(headers)?;
    let wait_max = query.get(QueryParam::Wait).map(|text| parse_wait(text, consistency)).transpose()?;
    let key = key_from_target(uri, key::PATH, &query)?;
    let wait = |wait_max| LongPoll { key: key.clone(), versions: versions.clone(), wait_max, timeout };
    let operation = match (parse_fill_lease_durations(&query, consistency)?, wait_max) {
        (Some(timing), wait_max) => {
            let wait = wait(wait_max.unwrap_or(LEASE_DEFAULT));
            KeyOperation::GetOrLease(LeaseParams { wait, timing })
        }
        (None, Some(wait_max)) => KeyOperation::Wait(wait(wait_max)),
        (None, None) => KeyOperation::Get { key, consistency, versions },
    };
    Ok(KeyRequestParams { operation, timeout, route })
}

pub(in crate::http) fn parse_wait(text: &str, consistency: ReadConsistency) -> Result<Duration, Box<Problem>> {
    if consistency != ReadConsistency::Linearizable {
        return Err(bad_wait_error("only a linearizable read can wait".to_owned()));
    }
    let ms = units::parse_ms(text).map_err(|error| bad_wait_error(error.to_string()))?;
    let longest = Duration::from_millis(ms);
    if longest.is_zero() || limits::KEY_WAIT_MAX < longest {
        let max_s = limits::KEY_WAIT_MAX.as_secs();
        return Err(bad_wait_error(format!("wait={text} is not between 1ms and {max_s}s")));
    }
    Ok(longest)
}

fn bad_wait_error(detail: String) -> Box<Problem> {
    ErrorCode::BadWait.with_detail(detail)
}

/// Parses the `on_miss` parameters. `None`: not requested.
fn parse_fill_lease_durations(
    query: &QueryParams<'_>,
    consistency: ReadConsistency,
) -> Result<Option<FillPolicy>, Box<Problem>> {
    let of = |name: QueryParam| -> Result<Option<Duration>, Box<Problem>> {
        let Some(text) = query.get(name) else { return Ok(None) };
        let ms = units::parse_ms(text).map_err(|error| bad_lease_error(format!("{}: {error}", name.as_str())))?;
        Ok(Some(Duration::from_millis(ms)))
    };
    let lease = of(QueryParam::Lease)?;
    let revalidate = of(QueryParam::StaleWhileRevalidate)?;
    let error = of(QueryParam::StaleIfError)?;
    match query.get(QueryParam::OnMiss) {
        None if lease.or(revalidate).or(error).is_none() => return Ok(None),
        None => {
            let alone = "lease, stale_while_revalidate and stale_if_error require on_miss=lease";
            return Err(bad_lease_error(alone.to_owned()));
        }
        Some("lease") if consistency == ReadConsistency::Linearizable => {}
        Some("lease") => {
            return Err(bad_lease_error("on_miss=lease requires a linearizable read".to_owned()));
        }
        Some(other) => {
            return Err(bad_lease_error(format!("on_miss={other:?} is unknown; use lease")));
        }
    }
    let lease = lease.unwrap_or(LEASE_DEFAULT);
    if lease.is_zero() || u128::from(limits::LEASE_MS_MAX) < lease.as_millis() {
        return Err(bad_lease_error("a lease must be between 1ms and 1h".to_owned()));
    }
    let stale_while_revalidate = revalidate.unwrap_or_default();
    let stale_if_error = error.unwrap_or_default();
    Ok(Some(FillPolicy { lease, stale_while_revalidate, stale_if_error }))
}

fn bad_lease_error(detail: String) -> Box<Problem> {
    ErrorCode::BadLease.with_detail(detail)
}

/// Parses a put. The body is not read yet.
pub(super) fn parse_put(uri: &Uri, headers: &HeaderMap) -> Result<KeyRequestParams, Box<Problem>> {
    let route = parse_route_header(headers)?;
    auth::check_origin(headers)?;
    let query = parse_query(
        uri,
        key::PATH,
        &[QueryParam::Sequence, QueryParam::Session, QueryParam::Timeout, QueryParam::Ttl],
    )?;
    let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    let ttl = query.get(QueryParam::Ttl).map(parse_ttl).transpose()?;
    let condition = condition::parse_put_precondition(headers)?;
    let key = key_from_target(uri, key::PATH, &query)?;
    reject_content_range(headers)?;
    body::reject_content_encoding(headers)?;
    Ok(KeyRequestParams { operation: KeyOperation::Put { key, ttl, condition }, timeout, route })
}

/// Rejects a partial value, which would be stored as the whole (RFC 9110, section 14.5).
pub(super) fn reject_content_range(headers: &HeaderMap) -> Result<(), Box<Problem>> {
    let Some(range) = headers.get(CONTENT_RANGE) else { return Ok(()) };
    let detail = format!("Content-Range: {range:?} marks the body as a partial value");
    Err(ErrorCode::PartOfAValue.with_detail(detail))
}

pub(super) fn parse_delete(uri: &Uri, headers: &HeaderMap) -> Result<KeyRequestParams, Box<Problem>> {
    let route = parse_route_header(headers)?;
    auth::check_origin(headers)?;
    let query = parse_query(uri, key::PATH, &[QueryParam::Sequence, QueryParam::Session, QueryParam::Timeout])?;
    let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    let condition = condition::parse_delete_precondition(headers)?;
    let key = key_from_target(uri, key::PATH, &query)?;
    Ok(KeyRequestParams { operation: KeyOperation::Delete { key, condition }, timeout, route })
}

/// Reads the query; `db` is always known, and `key64` only where the path names no key.
pub(super) fn parse_query<'a>(
    uri: &'a Uri,
    route: &str,
    known: &[QueryParam],
) -> Result<QueryParams<'a>, Box<Problem>> {
    if uri.query().is_none() {
        return Ok(QueryParams::default());
    }
    let key64: &[QueryParam] = if is_key_in_path(uri, route) { &[] } else { &[QueryParam::Key64] };
    QueryParams::parse(uri, &[&[QueryParam::Db], key64, known].concat())
}

/// Parses the consistency level, which is never silently weakened.
pub(in crate::http) fn parse_consistency(query: &QueryParams<'_>) -> Result<ReadConsistency, Box<Problem>> {
    let max_staleness = query.get(QueryParam::MaxStaleness);
    let min_revision = query.get(QueryParam::MinRevision);
    let consistency = match query.get(QueryParam::Consistency) {
        None | Some("linearizable") => ReadConsistency::Linearizable,
        Some("lease") => ReadConsistency::Lease,
        Some("stale") => {
            let max_staleness = max_staleness.map(parse_max_staleness).transpose()?;
            let min_applied = min_revision.map(parse_min_revision).transpose()?;
            return Ok(ReadConsistency::Stale { max_staleness, min_applied });
        }
        Some(other) => {
            let detail = format!("unknown consistency {other:?}; use linearizable, lease or stale");
            return Err(ErrorCode::BadConsistency.with_detail(detail));
        }
    };
    match (max_staleness, min_revision) {
        (None, None) => Ok(consistency),
        (Some(_), _) => Err(bad_staleness_error("max_staleness applies only to stale reads".to_owned())),
        (None, Some(_)) => Err(bad_min_revision_error("min_revision applies only to stale reads".to_owned())),
    }
}

fn parse_min_revision(text: &str) -> Result<Revision, Box<Problem>> {
    let number = text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    let bad = || bad_min_revision_error(format!("min_revision={text} is not a whole number"));
    number.map(Revision).ok_or_else(bad)
}

fn bad_min_revision_error(detail: String) -> Box<Problem> {
    ErrorCode::BadMinRevision.with_detail(detail)
}

fn parse_max_staleness(text: &str) -> Result<Duration, Box<Problem>> {
    match units::parse_ms(text).map_err(|error| bad_staleness_error(error.to_string()))? {
        0 => Err(bad_staleness_error("max_staleness must be at least 1ms".to_owned())),
        ms => Ok(Duration::from_millis(ms)),
    }
}

fn bad_staleness_error(detail: String) -> Box<Problem> {
    ErrorCode::BadMaxStaleness.with_detail(detail)
}

pub(in crate::http) fn parse_ttl(text: &str) -> Result<TtlMs, Box<Problem>> {
    let refuse = |detail: String| ErrorCode::BadTtl.with_hint(detail, "ttl=500ms or ttl=60s");
    match units::parse_ms(text).map_err(|error| refuse(error.to_string()))? {
        ms @ 1..=limits::TTL_MS_MAX => Ok(TtlMs(ms)),
        _ => Err(refuse(format!("ttl={text} is not between 1ms and a hundred years"))),
    }
}

/// Reads what to do with the request where another node leads.
pub(in crate::http) fn parse_route_header(headers: &HeaderMap) -> Result<ForwardingMode, Box<Problem>> {
    let mut values = headers.get_all(header::ROUTE).iter();
    let Some(route) = values.next() else { return Ok(ForwardingMode::default()) };
    match route.as_bytes() {
        b"proxy" if values.next().is_none() => Ok(ForwardingMode::Proxy),
        b"redirect" if values.next().is_none() => Ok(ForwardingMode::Redirect),
        b"local" if values.next().is_none() => Ok(ForwardingMode::Local),
        other => {
            let other = other.escape_ascii();
            let detail = format!("Steadfast-Route: {other} is unknown or repeated");
            let hint = "use proxy (the default), redirect or local";
            Err(ErrorCode::BadRoute.with_hint(detail, hint))
        }
    }
}

/// Returns whether the path, rather than the query, names the key.
pub(super) fn is_key_in_path(uri: &Uri, route: &str) -> bool {
    uri.path().len() > route.len()
}

pub(super) fn key_from_target(uri: &Uri, route: &str, query: &QueryParams<'_>) -> Result<Key, Box<Problem>> {
    let bytes = match uri.path().strip_prefix(route).and_then(|rest| rest.strip_prefix('/')) {
        Some(raw) => key_from_path(raw, route, uri)?,
        None => key_from_query(route, query)?,
    };
    let db = query.db()?.unwrap_or_default();
    Key::try_from(bytes).map(|key| key.in_db(db)).map_err(|error| {
        let hint = format!("send a key within the length limit: {route}/KEY");
        ErrorCode::BadKey.with_hint(error.to_string(), hint)
    })
}

fn key_from_path(raw: &str, route: &str, uri: &Uri) -> Result<Bytes, Box<Problem>> {
    let key = percent_decode(raw).ok_or_else(|| bad_escape_error(raw))?;
    if !key.is_empty() && needs_key64(&key) {
        return Err(needs_key64_problem(&key, route, uri));
    }
    Ok(Bytes::copy_from_slice(&key))
}

fn key_from_query(route: &str, query: &QueryParams<'_>) -> Result<Bytes, Box<Problem>> {
    let refuse = |detail: &str| {
        let hint = format!("send {route}/KEY, or {route}?key64= and the base64url of the key");
        ErrorCode::BadKey64.with_hint(detail, hint)
    };
    let Some(text) = query.get(QueryParam::Key64) else { return Err(refuse("no key given")) };
    from_key64(text.as_bytes()).map(Bytes::from).ok_or_else(|| refuse("key64 is not base64url"))
}

/// The error for a key that proxies and browsers would rewrite, with the target to use instead.
fn needs_key64_problem(key: &[u8], route: &str, uri: &Uri) -> Box<Problem> {
    let rest = uri.query().map(|query| format!("&{query}")).unwrap_or_default();
    ErrorCode::KeyNeedsKey64.with_hint(
        "a segment of it is empty, \".\" or \"..\", which proxies and browsers rewrite",
        format!("use {route}?key64={}{rest}", to_key64(key)),
    )
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderName;
    use bytes::Bytes;
    use steadfast_codec::types::Revision;

    use super::super::condition::ReadEtags;
    use super::*;

    /// Reads a request line and headers, as in `PUT /v1/kv/a If-Match:*`.
    fn parse_request(request: &[&str]) -> Result<KeyRequestParams, Box<Problem>> {
        let (method, target) = request[0].split_once(' ').expect("METHOD TARGET");
        let mut headers = HeaderMap::new();
        for header in &request[1..] {
            let (name, value) = header.split_once(':').expect("NAME:VALUE");
            let name: HeaderName = name.parse().expect("a header name");
            headers.append(name, value.parse().expect("a header value"));
        }
        let uri: Uri = target.parse().expect("a request target");
        match method {
            "GET" | "HEAD" => parse_get(&uri, &headers),
            "PUT" => parse_put(&uri, &headers),
            "DELETE" => parse_delete(&uri, &headers),
            _ => panic!("{method} is of another route"),
        }
    }

    #[track_caller]
    fn assert_refused(request: &[&str], status: u16, code: &str) -> Problem {
        let problem = *parse_request(request).expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (status, code), "{request:?}");
        assert_eq!(problem.outcome, steadfast_client::api::problem::Outcome::NotApplied);
        assert!(problem.hint.is_some(), "{request:?} says what to do");
        problem
    }

    fn test_key(bytes: &[u8]) -> Key {
        Key::try_from(Bytes::copy_from_slice(bytes)).expect("a short key")
    }

    #[track_caller]
    fn assert_key(target: &str, expected: &[u8]) {
        match parse_request(&[&format!("GET {target}")]).expect(target).operation {
            KeyOperation::Get { key, .. } => assert_eq!(key.as_bytes(), expected, "{target}"),
            KeyOperation::Wait(_)
            | KeyOperation::GetOrLease(_)
            | KeyOperation::Put { .. }
            | KeyOperation::Delete { .. } => {
                panic!("{target} reads")
            }
        }
    }

    #[track_caller]
    fn parse_put_options(request: &[&str]) -> (Option<TtlMs>, Option<Predicate>, Duration) {
        let asked = parse_request(request).expect("good input");
        match asked.operation {
            KeyOperation::Put { ttl, condition, .. } => (ttl, condition, asked.timeout),
            KeyOperation::Get { .. }
            | KeyOperation::Wait(_)
            | KeyOperation::GetOrLease(_)
            | KeyOperation::Delete { .. } => {
                panic!("{request:?} stores")
            }
        }
    }

    #[test]
    fn keys_are_decoded_once_from_the_raw_path() {
        assert_key("/v1/kv/a", b"a");
        assert_key("/v1/kv/cart/42", b"cart/42");
        assert_key("/v1/kv/cart%2F42", b"cart/42");
        assert_key("/v1/kv/%2525", b"%25");
        assert_key("/v1/kv/a+b%20c", b"a+b c");
        assert_key("/v1/kv/%FF%00", b"\xff\x00");
        assert_key("/v1/kv/.a/..b/c..", b".a/..b/c..");
        assert_key("/v1/kv?key64=Li4", b"..");
        assert_key("/v1/kv?key64=Li4=", b"..");
        assert_key("/v1/kv?timeout=1s&key64=YS8vYg", b"a//b");
        assert_key("http://db1:7301/v1/kv/a", b"a");
        let longest = vec![b'k'; limits::KEY_BYTES_MAX];
        assert_key(&format!("/v1/kv/{}", "k".repeat(limits::KEY_BYTES_MAX)), &longest);
    }

    #[test]
    fn http_request_parser_refuses_invalid_keys() {
        assert_refused(&["GET /v1/kv/"], 400, "bad-key");
        assert_refused(&["GET /v1/kv?key64="], 400, "bad-key");
        assert_refused(&[&format!("PUT /v1/kv/{}", "k".repeat(1_025))], 400, "bad-key");
        assert_refused(&["GET /v1/kv"], 400, "bad-key64");
        assert_refused(&["GET /v1/kv?key64=a+b/"], 400, "bad-key64");
        assert_refused(&["GET /v1/kv?key64=a"], 400, "bad-key64");
        for raw in ["%", "%2", "a%zz", "%g0"] {
            assert_refused(&[&format!("GET /v1/kv/{raw}")], 400, "bad-percent-encoding");
            assert_refused(&[&format!("PUT /v1/kv/a?ttl={raw}")], 400, "bad-percent-encoding");
        }
        assert_refused(&["PUT /v1/kv/a?ttl=%FF"], 400, "bad-parameter");
    }

    #[test]
    fn keys_unsafe_in_a_path_are_refused_with_a_key64_url() {
        for (raw, key64) in [
            (".", "Lg"),
            ("..", "Li4"),
            ("%2e%2E", "Li4"),
            ("a/../b", "YS8uLi9i"),
            ("a//b", "YS8vYg"),
            ("/a", "L2E"),
            ("a/", "YS8"),
            ("a%2F", "YS8"),
        ] {
            let problem = assert_refused(&[&format!("GET /v1/kv/{raw}")], 400, "key-needs-key64");
            let hint = problem.hint.expect("the URL");
            let url = hint.strip_prefix("use ").expect("the URL");
            assert_eq!(url, format!("/v1/kv?key64={key64}"));
            assert_key(url, &from_key64(key64.as_bytes()).expect("base64"));
        }
        let problem = assert_refused(&["PUT /v1/kv/a/?ttl=1s"], 400, "key-needs-key64");
        assert_eq!(problem.hint.as_deref(), Some("use /v1/kv?key64=YS8&ttl=1s"));
    }

    #[test]
    fn unknown_or_repeated_parameters_are_rejected() {
        let problem = assert_refused(&["GET /v1/kv/a?ttl=1s"], 400, "unknown-parameter");
        assert!(problem.detail.contains("\"ttl\""), "{}", problem.detail);
        assert_eq!(
            problem.hint.as_deref(),
            Some(
                "this request takes db, consistency, lease, max_staleness, min_revision, on_miss, \
                 stale_if_error, stale_while_revalidate, timeout, wait"
            )
        );
        assert_refused(&["GET /v1/kv/a?max_stalenes=1s"], 400, "unknown-parameter");
        assert_refused(&["GET /v1/kv/a?Timeout=1s"], 400, "unknown-parameter");
        assert_refused(&["GET /v1/kv/a?key64=YQ"], 400, "unknown-parameter");
        assert_refused(&["DELETE /v1/kv/a?consistency=linearizable"], 400, "unknown-parameter");
        assert_refused(&["PUT /v1/kv/a?ttl=1s&ttl=2s"], 400, "repeated-parameter");
    }

    #[test]
    fn consistency_parameter_is_parsed_or_refused() {
        let asked = |query: &str| match parse_request(&[&format!("GET /v1/kv/a{query}")]).expect("good input").operation
        {
            KeyOperation::Get { consistency, .. } => consistency,
            KeyOperation::Wait(_)
            | KeyOperation::GetOrLease(_)
            | KeyOperation::Put { .. }
            | KeyOperation::Delete { .. } => {
                panic!("it reads")
            }
        };
        let stale = |max_ms: Option<u64>| ReadConsistency::Stale {
            max_staleness: max_ms.map(Duration::from_millis),
            min_applied: None,
        };
        assert_eq!(asked(""), ReadConsistency::Linearizable);
        assert_eq!(asked("?consistency=linearizable"), ReadConsistency::Linearizable);
        assert_eq!(asked("?consistency=lease"), ReadConsistency::Lease);
        assert_eq!(asked("?consistency=stale"), stale(None));
        assert_eq!(asked("?max_staleness=2s&consistency=stale"), stale(Some(2_000)));
        for unknown in ["linearisable", "Linearizable", "", "quorum"] {
            assert_refused(&[&format!("GET /v1/kv/a?consistency={unknown}")], 400, "bad-consistency");
        }
        for query in [
            "max_staleness=1s",
            "consistency=lease&max_staleness=1s",
            "consistency=linearizable&max_staleness=1s",
            "consistency=stale&max_staleness=0s",
            "consistency=stale&max_staleness=1",
            "consistency=stale&max_staleness=",
        ] {
            assert_refused(&[&format!("GET /v1/kv/a?{query}")], 400, "bad-max-staleness");
        }
        assert_refused(&["PUT /v1/kv/a?max_staleness=1s"], 400, "unknown-parameter");
    }

    #[test]
    fn timeout_parameter_parses_within_bounds_and_has_defaults() {
        let timeout = |request: &str| parse_request(&[request]).map(|asked| asked.timeout);
        assert_eq!(timeout("GET /v1/kv/a").expect("good"), limits::READ_TIMEOUT_DEFAULT);
        assert_eq!(timeout("PUT /v1/kv/a").expect("good"), limits::WRITE_TIMEOUT_DEFAULT);
        assert_eq!(timeout("DELETE /v1/kv/a").expect("good"), limits::WRITE_TIMEOUT_DEFAULT);
        assert_eq!(timeout("GET /v1/kv/a?timeout=30s").expect("good"), limits::TIMEOUT_MAX);
        assert_eq!(timeout("GET /v1/kv/a?timeout=1ms").expect("good"), Duration::from_millis(1));
        for bad in ["0ms", "0s", "30001ms", "31s", "1h", "5", "-1s", "", "1.5s"] {
            assert_refused(&[&format!("GET /v1/kv/a?timeout={bad}")], 400, "bad-timeout");
        }
    }

    #[test]
    fn ttl_is_parsed_as_a_duration() {
        assert_eq!(parse_put_options(&["PUT /v1/kv/a"]).0, None);
        assert_eq!(parse_put_options(&["PUT /v1/kv/a?ttl=60s"]).0, Some(TtlMs(60_000)));
        assert_eq!(parse_put_options(&["PUT /v1/kv/a?ttl=1d"]).0, Some(TtlMs(86_400_000)));
        let longest = format!("PUT /v1/kv/a?ttl={}ms", limits::TTL_MS_MAX);
        assert_eq!(parse_put_options(&[&longest]).0, Some(TtlMs(limits::TTL_MS_MAX)));
        let longer = format!("{}ms", limits::TTL_MS_MAX + 1);
        for bad in ["0ms", "0h", "60", "1w", "-1s", "", "ten", "1e3s", &longer] {
            assert_refused(&[&format!("PUT /v1/kv/a?ttl={bad}")], 400, "bad-ttl");
        }
    }

    #[test]
    fn precondition_headers_are_parsed_or_refused() {
        let put = |header: &str| parse_put_options(&["PUT /v1/kv/a", header]).1;
        assert_eq!(parse_put_options(&["PUT /v1/kv/a"]).1, None);
        assert_eq!(put("If-None-Match:*"), Some(Predicate::Absent));
        assert_eq!(put("If-Match:*"), Some(Predicate::Present));
        assert_eq!(put("If-Match:\"7\""), Some(Predicate::RevisionIs(Revision(7))));
        for bad in [
            "If-Match:7",
            "If-Match:",
            "If-Match:\"\"",
            "If-Match:\"07\"",
            "If-Match:\"7",
            "If-Match:W/\"7\"",
            "If-Match:\"x\"",
            "If-Match:\"-7\"",
            "If-Match:\"7\", \"8\"",
            "If-Match:\"99999999999999999999\"",
            "If-None-Match:\"7\"",
        ] {
            assert_refused(&["PUT /v1/kv/a", bad], 400, "bad-condition");
        }
        assert_refused(&["PUT /v1/kv/a", "If-Match:\"7\"", "If-Match:\"8\""], 400, "bad-condition");
        assert_refused(&["PUT /v1/kv/a", "If-Match:\"7\"", "If-None-Match:*"], 400, "bad-condition");
        assert_refused(&["DELETE /v1/kv/a", "If-None-Match:*"], 400, "bad-condition");
    }

    #[test]
    fn get_parses_etag_lists_wildcards_and_weak_etags() {
        let read = |headers: &[&str]| {
            let asked = parse_request(&[&["HEAD /v1/kv/a"], headers].concat()).expect("good input");
            let KeyOperation::Get { versions, .. } = asked.operation else { panic!("it reads") };
            (versions.if_none_match, versions.if_match)
        };
        let tags = |numbers: &[u64]| Some(ReadEtags::OneOf(numbers.iter().copied().map(Revision).collect()));
        for (sent, known) in [
            ("*", Some(ReadEtags::Any)),
            (" * ", Some(ReadEtags::Any)),
            ("\"7\"", tags(&[7])),
            ("W/\"7\"", tags(&[7])),
            ("\"6\" ,W/\"7\",, \"8\",", tags(&[6, 7, 8])),
            ("\"other\", \"7\"", tags(&[7])),
            ("\"a,\\\", \"07\", \"7-gzip\", \"99999999999999999999\"", tags(&[])),
            ("", tags(&[])),
            ("\"\"", None),
        ] {
            assert_eq!(read(&[&format!("If-None-Match:{sent}")]), (known, None), "{sent}");
        }
        assert_eq!(read(&["If-None-Match:\"7\"", "If-None-Match:\"8\""]), (tags(&[7, 8]), None));
        // Weak tags never satisfy `If-Match`.
        assert_eq!(read(&["If-Match:W/\"7\", \"8\""]), (None, tags(&[8])));
        for bad in ["7", "\"7", "\"7\" \"8\"", "w/\"7\"", "*, \"7\""] {
            assert_refused(&["GET /v1/kv/a", &format!("If-None-Match:{bad}")], 400, "bad-condition");
        }
    }

    #[test]
    fn put_with_content_range_or_content_encoding_is_refused() {
        assert_refused(&["PUT /v1/kv/a", "Content-Range:bytes 2-3/10"], 400, "part-of-a-value");
        for encoded in ["gzip", "identity, br", "aws-chunked"] {
            let encoded = format!("Content-Encoding:{encoded}");
            assert_refused(&["PUT /v1/kv/a", &encoded], 415, "encoded-body");
            assert_refused(&["PUT /v1/kv/a", "Content-Encoding:identity", &encoded], 415, "encoded-body");
        }
        for plain in ["", "identity", "Identity, identity"] {
            assert!(parse_request(&["PUT /v1/kv/a", &format!("Content-Encoding:{plain}")]).is_ok(), "{plain}");
        }
    }

    #[test]
    fn delete_parses_if_match_into_a_revision_condition() {
        let deleted = parse_request(&["DELETE /v1/kv/a", "If-Match:\"7\""]).expect("good").operation;
        let condition = Some(Predicate::RevisionIs(Revision(7)));
        assert_eq!(deleted, KeyOperation::Delete { key: test_key(b"a"), condition });
    }

    #[test]
    fn route_header_accepts_proxy_redirect_and_local() {
        let route =
            |headers: &[&str]| parse_request(&[&["PUT /v1/kv/a"], headers].concat()).expect("a good request").route;
        assert_eq!(route(&[]), ForwardingMode::Proxy);
        for (name, expected) in
            [("proxy", ForwardingMode::Proxy), ("redirect", ForwardingMode::Redirect), ("local", ForwardingMode::Local)]
        {
            assert_eq!(route(&[&format!("Steadfast-Route:{name}")]), expected);
        }
        for bad in ["nearest", "Proxy", "local, proxy", ""] {
            assert_refused(&["PUT /v1/kv/a", &format!("Steadfast-Route:{bad}")], 400, "bad-route");
        }
        let twice = ["GET /v1/kv/a", "Steadfast-Route:local", "Steadfast-Route:local"];
        assert_refused(&twice, 400, "bad-route");
    }

    #[test]
    fn cross_site_requests_may_read_but_not_write() {
        let foreign = "Origin:http://evil.example";
        assert!(parse_request(&["GET /v1/kv/a", "Host:db", foreign]).is_ok());
        assert_refused(&["PUT /v1/kv/a", "Host:db", foreign], 403, "foreign-origin");
        assert_refused(&["DELETE /v1/kv/a", "Host:db", foreign], 403, "foreign-origin");
        assert!(parse_request(&["PUT /v1/kv/a", "Host:db", "Origin:http://db"]).is_ok());
    }

    #[test]
    fn cache_fill_lease_parameters_parse_only_with_on_miss() {
        let asked = parse_request(&["GET /v1/kv/a?on_miss=lease&stale_if_error=1m&wait=3s"]);
        let KeyOperation::GetOrLease(fetch) = asked.expect("good input").operation else {
            panic!("it asks for a lease");
        };
        assert_eq!(fetch.wait.wait_max, Duration::from_secs(3));
        let [lease, stale_while_revalidate, stale_if_error] = [10, 0, 60].map(Duration::from_secs);
        assert_eq!(fetch.timing, FillPolicy { lease, stale_while_revalidate, stale_if_error });
        for bad in [
            "lease=1s",
            "stale_if_error=1s",
            "on_miss=wait",
            "on_miss=lease&lease=2h",
            "on_miss=lease&lease=x",
            "on_miss=lease&consistency=stale",
        ] {
            assert_refused(&[&format!("GET /v1/kv/a?{bad}")], 400, "bad-lease");
        }
    }

    #[test]
    fn long_poll_parses_a_wait_duration_and_an_optional_etag() {
        let wait = |request: &[&str]| match parse_request(request).expect("good input").operation {
            KeyOperation::Wait(wait) => wait,
            KeyOperation::Get { .. }
            | KeyOperation::GetOrLease(_)
            | KeyOperation::Put { .. }
            | KeyOperation::Delete { .. } => {
                panic!("{request:?} waits")
            }
        };
        let asked = wait(&["GET /v1/kv/a?wait=30s&timeout=1s", "if-none-match:\"7\""]);
        assert_eq!((asked.wait_max, asked.timeout), (Duration::from_secs(30), Duration::from_secs(1)));
        assert_eq!(asked.versions.if_none_match, Some(ReadEtags::OneOf(vec![Revision(7)])));
        assert_eq!(wait(&["GET /v1/kv/a?wait=1ms", "if-none-match:*"]).versions.if_none_match, Some(ReadEtags::Any));
        assert_eq!(wait(&["GET /v1/kv/a?wait=30s"]).versions, ReadPreconditions::default());
        let refused = |request: &[&str], code: &str| {
            let problem = parse_request(request).expect_err("bad input");
            assert_eq!((problem.status, &*problem.code), (400, code), "{request:?}");
        };
        for target in ["wait=31s", "wait=0s", "wait=x", "wait=", "wait=1s&consistency=stale"] {
            let target = format!("GET /v1/kv/a?{target}");
            refused(&[&target, "if-none-match:\"7\""], "bad-wait");
        }
        refused(&["PUT /v1/kv/a?wait=30s"], "unknown-parameter");
    }

    #[test]
    fn min_revision_parameter_is_parsed_for_stale_reads() {
        let asked = |target: &str| match parse_request(&[&format!("GET /v1/kv/a?{target}")]) {
            Ok(KeyRequestParams { operation: KeyOperation::Get { consistency, .. }, .. }) => Ok(consistency),
            Ok(other) => panic!("{other:?} is no read"),
            Err(problem) => Err(problem.code),
        };
        let min_applied = Some(Revision(41));
        let max_staleness = Some(Duration::from_secs(1));
        let expected = ReadConsistency::Stale { max_staleness, min_applied };
        assert_eq!(asked("consistency=stale&max_staleness=1s&min_revision=41"), Ok(expected));
        for bad in ["", "-1", "+1", "x", "18446744073709551616"] {
            let target = format!("consistency=stale&min_revision={bad}");
            assert_eq!(asked(&target), Err("bad-min-revision".to_owned()), "{bad}");
        }
        for fresh in ["min_revision=41", "consistency=lease&min_revision=41"] {
            assert_eq!(asked(fresh), Err("bad-min-revision".to_owned()), "{fresh}");
        }
    }
}
