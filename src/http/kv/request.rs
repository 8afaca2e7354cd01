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
use steadfast_cli::api::key::{self, from_key64, needs_key64, percent_decode, to_key64};
use steadfast_cli::api::problem::Problem;
use steadfast_cli::api::{duration, header};
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Revision, TtlMs};
use steadfast_raft::node::api::{Consistency, Route};
use steadfast_raft::service::blocking::LeaseTimes;
use steadfast_state::entry::request::Predicate;

use super::condition::{self, Versions};
use super::lease::Fetch;
use super::wait::Wait;
use crate::http::problem::ErrorCode;
use crate::http::query::{Name, Query, bad_escape};
use crate::http::{auth, body};

const READ_PARAMETERS: [Name; 9] = [
    Name::Consistency,
    Name::Lease,
    Name::MaxStaleness,
    Name::MinRevision,
    Name::OnMiss,
    Name::StaleIfError,
    Name::StaleWhileRevalidate,
    Name::Timeout,
    Name::Wait,
];
/// The default lease duration and wait for `on_miss=lease`.
const FETCH_DEFAULT: Duration = Duration::from_secs(10);

/// The request parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Parameters {
    /// What to do.
    pub(super) operation: Operation,
    /// The timeout.
    pub(super) timeout: Duration,
    /// Whether to forward or redirect if another node leads.
    pub(super) route: Route,
}

/// What to do with a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Operation {
    /// Read it.
    Get {
        /// Which one.
        key: Key,
        /// What the answer promises.
        consistency: Consistency,
        /// What the client has.
        versions: Versions,
    },
    /// Read it once it has changed, or is there.
    Wait(Wait),
    /// Read it, or get a lease to fetch it.
    Fetch(Fetch),
    /// Store the body under it.
    Put {
        /// Which one.
        key: Key,
        /// The time to live.
        ttl: Option<TtlMs>,
        /// The precondition.
        condition: Option<Predicate>,
    },
    /// Remove it.
    Delete {
        /// Which one.
        key: Key,
        /// The precondition.
        condition: Option<Predicate>,
    },
}

/// Reads a request to read.
pub(super) fn get(uri: &Uri, headers: &HeaderMap) -> Result<Parameters, Box<Problem>> {
    let route = route(headers)?;
    let query = query(uri, key::PATH, &READ_PARAMETERS)?;
    let timeout = query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    let consistency = consistency(&query)?;
    let versions = condition::of_read(headers)?;
    let longest = query.get(Name::Wait).map(|text| wait(text, consistency)).transpose()?;
    let key = target_key(uri, key::PATH, &query)?;
    let wait = |longest| Wait { key: key.clone(), versions: versions.clone(), longest, timeout };
    let operation = match (times(&query, consistency)?, longest) {
        (Some(times), longest) => {
            let wait = wait(longest.unwrap_or(FETCH_DEFAULT));
            Operation::Fetch(Fetch { wait, times })
        }
        (None, Some(longest)) => Operation::Wait(wait(longest)),
        (None, None) => Operation::Get { key, consistency, versions },
    };
    Ok(Parameters { operation, timeout, route })
}

/// Reads how long to wait.
fn wait(text: &str, consistency: Consistency) -> Result<Duration, Box<Problem>> {
    if consistency != Consistency::Linearizable {
        return Err(bad_wait("only a linearizable read can wait".to_owned()));
    }
    let ms = duration::parse_ms(text).map_err(|error| bad_wait(error.to_string()))?;
    let longest = Duration::from_millis(ms);
    if longest.is_zero() || limits::KEY_WAIT_MAX < longest {
        let max_s = limits::KEY_WAIT_MAX.as_secs();
        return Err(bad_wait(format!("wait={text} is not between 1ms and {max_s}s")));
    }
    Ok(longest)
}

fn bad_wait(detail: String) -> Box<Problem> {
    ErrorCode::BadWait.with_detail(detail)
}

/// Parses the `on_miss` parameters. `None`: not requested.
fn times(query: &Query<'_>, consistency: Consistency) -> Result<Option<LeaseTimes>, Box<Problem>> {
    let of = |name: Name| -> Result<Option<Duration>, Box<Problem>> {
        let Some(text) = query.get(name) else { return Ok(None) };
        let ms = duration::parse_ms(text)
            .map_err(|error| bad_lease(format!("{}: {error}", name.as_str())))?;
        Ok(Some(Duration::from_millis(ms)))
    };
    let lease = of(Name::Lease)?;
    let (revalidate, error) = (of(Name::StaleWhileRevalidate)?, of(Name::StaleIfError)?);
    match query.get(Name::OnMiss) {
        None if lease.or(revalidate).or(error).is_none() => return Ok(None),
        None => {
            let alone = "lease, stale_while_revalidate and stale_if_error require on_miss=lease";
            return Err(bad_lease(alone.to_owned()));
        }
        Some("lease") if consistency == Consistency::Linearizable => {}
        Some("lease") => {
            return Err(bad_lease("on_miss=lease requires a linearizable read".to_owned()));
        }
        Some(other) => {
            return Err(bad_lease(format!("on_miss={other:?} is unknown; use lease")));
        }
    }
    let lease = lease.unwrap_or(FETCH_DEFAULT);
    if lease.is_zero() || u128::from(limits::LEASE_MS_MAX) < lease.as_millis() {
        return Err(bad_lease("a lease must be between 1ms and 1h".to_owned()));
    }
    let (stale_while_revalidate, stale_if_error) =
        (revalidate.unwrap_or_default(), error.unwrap_or_default());
    Ok(Some(LeaseTimes { lease, stale_while_revalidate, stale_if_error }))
}

fn bad_lease(detail: String) -> Box<Problem> {
    ErrorCode::BadLease.with_detail(detail)
}

/// Parses a put and checks its declared length. The body is not read yet.
pub(super) fn put(uri: &Uri, headers: &HeaderMap) -> Result<Parameters, Box<Problem>> {
    let route = route(headers)?;
    auth::check_origin(headers)?;
    let query = query(uri, key::PATH, &[Name::Timeout, Name::Ttl])?;
    let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    let ttl = query.get(Name::Ttl).map(ttl).transpose()?;
    let condition = condition::of_put(headers)?;
    let key = target_key(uri, key::PATH, &query)?;
    check_whole(headers)?;
    body::check_length(headers, limits::VALUE_BYTES_MAX)?;
    Ok(Parameters { operation: Operation::Put { key, ttl, condition }, timeout, route })
}

/// Rejects a partial value, which would be stored as the whole (RFC 9110, section 14.5).
fn check_whole(headers: &HeaderMap) -> Result<(), Box<Problem>> {
    let Some(range) = headers.get(CONTENT_RANGE) else { return Ok(()) };
    let detail = format!("Content-Range: {range:?} marks the body as a partial value");
    Err(ErrorCode::PartOfAValue.with_detail(detail))
}

/// Reads a request to remove.
pub(super) fn delete(uri: &Uri, headers: &HeaderMap) -> Result<Parameters, Box<Problem>> {
    let route = route(headers)?;
    auth::check_origin(headers)?;
    let query = query(uri, key::PATH, &[Name::Timeout])?;
    let timeout = query.timeout(limits::WRITE_TIMEOUT_DEFAULT)?;
    let condition = condition::of_delete(headers)?;
    let key = target_key(uri, key::PATH, &query)?;
    Ok(Parameters { operation: Operation::Delete { key, condition }, timeout, route })
}

/// Reads the query; `key64` is known only where the path names no key.
pub(super) fn query<'a>(
    uri: &'a Uri,
    route: &str,
    known: &[Name],
) -> Result<Query<'a>, Box<Problem>> {
    if uri.query().is_none() {
        return Ok(Query::default());
    }
    let key64: &[Name] = if key_in_path(uri, route) { &[] } else { &[Name::Key64] };
    Query::parse(uri, &[key64, known].concat())
}

/// Parses the consistency level, which is never silently weakened (D6).
pub(in crate::http) fn consistency(query: &Query<'_>) -> Result<Consistency, Box<Problem>> {
    let max_staleness = query.get(Name::MaxStaleness);
    let min_revision = query.get(Name::MinRevision);
    let consistency = match query.get(Name::Consistency) {
        None | Some("linearizable") => Consistency::Linearizable,
        Some("lease") => Consistency::Lease,
        Some("stale") => {
            let max_staleness = max_staleness.map(staleness).transpose()?;
            let min_applied = min_revision.map(self::min_revision).transpose()?;
            return Ok(Consistency::Stale { max_staleness, min_applied });
        }
        Some(other) => {
            let detail = format!("unknown consistency {other:?}; use linearizable, lease or stale");
            return Err(ErrorCode::BadConsistency.with_detail(detail));
        }
    };
    match (max_staleness, min_revision) {
        (None, None) => Ok(consistency),
        (Some(_), _) => Err(bad_staleness("max_staleness applies only to stale reads".to_owned())),
        (None, Some(_)) => {
            Err(bad_min_revision("min_revision applies only to stale reads".to_owned()))
        }
    }
}

/// Reads how many mutations an answer must reflect.
fn min_revision(text: &str) -> Result<Revision, Box<Problem>> {
    let number = text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    let bad = || bad_min_revision(format!("min_revision={text} is not a whole number"));
    number.map(Revision).ok_or_else(bad)
}

fn bad_min_revision(detail: String) -> Box<Problem> {
    ErrorCode::BadMinRevision.with_detail(detail)
}

/// Reads how old a stale answer may be.
fn staleness(text: &str) -> Result<Duration, Box<Problem>> {
    match duration::parse_ms(text).map_err(|error| bad_staleness(error.to_string()))? {
        0 => Err(bad_staleness("max_staleness must be at least 1ms".to_owned())),
        ms => Ok(Duration::from_millis(ms)),
    }
}

fn bad_staleness(detail: String) -> Box<Problem> {
    ErrorCode::BadMaxStaleness.with_detail(detail)
}

/// Reads how long a key lives.
pub(in crate::http) fn ttl(text: &str) -> Result<TtlMs, Box<Problem>> {
    let refuse = |detail: String| ErrorCode::BadTtl.with_hint(detail, "ttl=500ms or ttl=60s");
    match duration::parse_ms(text).map_err(|error| refuse(error.to_string()))? {
        ms @ 1..=limits::TTL_MS_MAX => Ok(TtlMs(ms)),
        _ => Err(refuse(format!("ttl={text} is not between 1ms and a hundred years"))),
    }
}

/// Reads what to do with the request where another node leads.
pub(in crate::http) fn route(headers: &HeaderMap) -> Result<Route, Box<Problem>> {
    let mut values = headers.get_all(header::ROUTE).iter();
    let Some(route) = values.next() else { return Ok(Route::default()) };
    match route.as_bytes() {
        b"proxy" if values.next().is_none() => Ok(Route::Proxy),
        b"redirect" if values.next().is_none() => Ok(Route::Redirect),
        b"local" if values.next().is_none() => Ok(Route::Local),
        other => {
            let other = other.escape_ascii();
            let detail = format!("Steadfast-Route: {other} is unknown or repeated");
            let hint = "use proxy (the default), redirect or local";
            Err(ErrorCode::BadRoute.with_hint(detail, hint))
        }
    }
}

/// Returns whether the path, rather than the query, names the key.
pub(super) fn key_in_path(uri: &Uri, route: &str) -> bool {
    uri.path().len() > route.len()
}

/// Returns the key that a target of `route` names.
pub(super) fn target_key(uri: &Uri, route: &str, query: &Query<'_>) -> Result<Key, Box<Problem>> {
    let bytes = match uri.path().strip_prefix(route).and_then(|rest| rest.strip_prefix('/')) {
        Some(raw) => from_path(raw, route, uri)?,
        None => from_query(route, query)?,
    };
    Key::try_from(bytes).map_err(|error| {
        let hint = format!("send a key within the length limit: {route}/KEY");
        ErrorCode::BadKey.with_hint(error.to_string(), hint)
    })
}

fn from_path(raw: &str, route: &str, uri: &Uri) -> Result<Bytes, Box<Problem>> {
    let key = percent_decode(raw).ok_or_else(|| bad_escape(raw))?;
    if !key.is_empty() && needs_key64(&key) {
        return Err(needs_key64_problem(&key, route, uri));
    }
    Ok(Bytes::copy_from_slice(&key))
}

fn from_query(route: &str, query: &Query<'_>) -> Result<Bytes, Box<Problem>> {
    let refuse = |detail: &str| {
        let hint = format!("send {route}/KEY, or {route}?key64= and the base64url of the key");
        ErrorCode::BadKey64.with_hint(detail, hint)
    };
    let Some(text) = query.get(Name::Key64) else { return Err(refuse("no key given")) };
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

    use super::super::condition::Tags;
    use super::*;

    /// Reads a request line and headers, as in `PUT /v1/kv/a If-Match:*`.
    fn parse(request: &[&str]) -> Result<Parameters, Box<Problem>> {
        let (method, target) = request[0].split_once(' ').expect("METHOD TARGET");
        let mut headers = HeaderMap::new();
        for header in &request[1..] {
            let (name, value) = header.split_once(':').expect("NAME:VALUE");
            let name: HeaderName = name.parse().expect("a header name");
            headers.append(name, value.parse().expect("a header value"));
        }
        let uri: Uri = target.parse().expect("a request target");
        match method {
            "GET" | "HEAD" => get(&uri, &headers),
            "PUT" => put(&uri, &headers),
            "DELETE" => delete(&uri, &headers),
            _ => panic!("{method} is of another route"),
        }
    }

    #[track_caller]
    fn refused_with(request: &[&str], status: u16, code: &str) -> Problem {
        let problem = *parse(request).expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (status, code), "{request:?}");
        assert_eq!(problem.outcome, steadfast_cli::api::problem::Outcome::NotApplied);
        assert!(problem.hint.is_some(), "{request:?} says what to do");
        problem
    }

    fn key(bytes: &[u8]) -> Key {
        Key::try_from(Bytes::copy_from_slice(bytes)).expect("a short key")
    }

    #[track_caller]
    fn check_key(target: &str, expected: &[u8]) {
        match parse(&[&format!("GET {target}")]).expect(target).operation {
            Operation::Get { key, .. } => assert_eq!(key.as_bytes(), expected, "{target}"),
            Operation::Wait(_)
            | Operation::Fetch(_)
            | Operation::Put { .. }
            | Operation::Delete { .. } => {
                panic!("{target} reads")
            }
        }
    }

    #[track_caller]
    fn put_with(request: &[&str]) -> (Option<TtlMs>, Option<Predicate>, Duration) {
        let asked = parse(request).expect("good input");
        match asked.operation {
            Operation::Put { ttl, condition, .. } => (ttl, condition, asked.timeout),
            Operation::Get { .. }
            | Operation::Wait(_)
            | Operation::Fetch(_)
            | Operation::Delete { .. } => {
                panic!("{request:?} stores")
            }
        }
    }

    #[test]
    fn keys_are_decoded_once_from_the_raw_path() {
        check_key("/v1/kv/a", b"a");
        check_key("/v1/kv/cart/42", b"cart/42");
        check_key("/v1/kv/cart%2F42", b"cart/42");
        check_key("/v1/kv/%2525", b"%25");
        check_key("/v1/kv/a+b%20c", b"a+b c");
        check_key("/v1/kv/%FF%00", b"\xff\x00");
        check_key("/v1/kv/.a/..b/c..", b".a/..b/c..");
        check_key("/v1/kv?key64=Li4", b"..");
        check_key("/v1/kv?key64=Li4=", b"..");
        check_key("/v1/kv?timeout=1s&key64=YS8vYg", b"a//b");
        check_key("http://db1:7301/v1/kv/a", b"a");
        let longest = vec![b'k'; limits::KEY_BYTES_MAX];
        check_key(&format!("/v1/kv/{}", "k".repeat(limits::KEY_BYTES_MAX)), &longest);
    }

    #[test]
    fn bad_keys_are_refused() {
        refused_with(&["GET /v1/kv/"], 400, "bad-key");
        refused_with(&["GET /v1/kv?key64="], 400, "bad-key");
        refused_with(&[&format!("PUT /v1/kv/{}", "k".repeat(1_025))], 400, "bad-key");
        refused_with(&["GET /v1/kv"], 400, "bad-key64");
        refused_with(&["GET /v1/kv?key64=a+b/"], 400, "bad-key64");
        refused_with(&["GET /v1/kv?key64=a"], 400, "bad-key64");
        for raw in ["%", "%2", "a%zz", "%g0"] {
            refused_with(&[&format!("GET /v1/kv/{raw}")], 400, "bad-percent-encoding");
            refused_with(&[&format!("PUT /v1/kv/a?ttl={raw}")], 400, "bad-percent-encoding");
        }
        refused_with(&["PUT /v1/kv/a?ttl=%FF"], 400, "bad-parameter");
    }

    #[test]
    fn keys_that_a_path_cannot_carry_get_their_url() {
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
            let problem = refused_with(&[&format!("GET /v1/kv/{raw}")], 400, "key-needs-key64");
            let hint = problem.hint.expect("the URL");
            let url = hint.strip_prefix("use ").expect("the URL");
            assert_eq!(url, format!("/v1/kv?key64={key64}"));
            check_key(url, &from_key64(key64.as_bytes()).expect("base64"));
        }
        let problem = refused_with(&["PUT /v1/kv/a/?ttl=1s"], 400, "key-needs-key64");
        assert_eq!(problem.hint.as_deref(), Some("use /v1/kv?key64=YS8&ttl=1s"));
    }

    #[test]
    fn unknown_or_repeated_parameters_are_rejected() {
        let problem = refused_with(&["GET /v1/kv/a?ttl=1s"], 400, "unknown-parameter");
        assert!(problem.detail.contains("\"ttl\""), "{}", problem.detail);
        assert_eq!(
            problem.hint.as_deref(),
            Some(
                "this request takes consistency, lease, max_staleness, min_revision, on_miss, \
                 stale_if_error, stale_while_revalidate, timeout, wait"
            )
        );
        refused_with(&["GET /v1/kv/a?max_stalenes=1s"], 400, "unknown-parameter");
        refused_with(&["GET /v1/kv/a?Timeout=1s"], 400, "unknown-parameter");
        refused_with(&["GET /v1/kv/a?key64=YQ"], 400, "unknown-parameter");
        refused_with(&["DELETE /v1/kv/a?consistency=linearizable"], 400, "unknown-parameter");
        refused_with(&["PUT /v1/kv/a?ttl=1s&ttl=2s"], 400, "repeated-parameter");
    }

    #[test]
    fn consistency_is_as_requested_or_an_error() {
        let asked = |query: &str| match parse(&[&format!("GET /v1/kv/a{query}")])
            .expect("good input")
            .operation
        {
            Operation::Get { consistency, .. } => consistency,
            Operation::Wait(_)
            | Operation::Fetch(_)
            | Operation::Put { .. }
            | Operation::Delete { .. } => {
                panic!("it reads")
            }
        };
        let stale = |max_ms: Option<u64>| Consistency::Stale {
            max_staleness: max_ms.map(Duration::from_millis),
            min_applied: None,
        };
        assert_eq!(asked(""), Consistency::Linearizable);
        assert_eq!(asked("?consistency=linearizable"), Consistency::Linearizable);
        assert_eq!(asked("?consistency=lease"), Consistency::Lease);
        assert_eq!(asked("?consistency=stale"), stale(None));
        assert_eq!(asked("?max_staleness=2s&consistency=stale"), stale(Some(2_000)));
        for unknown in ["linearisable", "Linearizable", "", "quorum"] {
            refused_with(&[&format!("GET /v1/kv/a?consistency={unknown}")], 400, "bad-consistency");
        }
        for query in [
            "max_staleness=1s",
            "consistency=lease&max_staleness=1s",
            "consistency=linearizable&max_staleness=1s",
            "consistency=stale&max_staleness=0s",
            "consistency=stale&max_staleness=1",
            "consistency=stale&max_staleness=",
        ] {
            refused_with(&[&format!("GET /v1/kv/a?{query}")], 400, "bad-max-staleness");
        }
        refused_with(&["PUT /v1/kv/a?max_staleness=1s"], 400, "unknown-parameter");
    }

    #[test]
    fn timeouts_are_bounded_and_have_defaults() {
        let timeout = |request: &str| parse(&[request]).map(|asked| asked.timeout);
        assert_eq!(timeout("GET /v1/kv/a").expect("good"), limits::READ_TIMEOUT_DEFAULT);
        assert_eq!(timeout("PUT /v1/kv/a").expect("good"), limits::WRITE_TIMEOUT_DEFAULT);
        assert_eq!(timeout("DELETE /v1/kv/a").expect("good"), limits::WRITE_TIMEOUT_DEFAULT);
        assert_eq!(timeout("GET /v1/kv/a?timeout=30s").expect("good"), limits::TIMEOUT_MAX);
        assert_eq!(timeout("GET /v1/kv/a?timeout=1ms").expect("good"), Duration::from_millis(1));
        for bad in ["0ms", "0s", "30001ms", "31s", "1h", "5", "-1s", "", "1.5s"] {
            refused_with(&[&format!("GET /v1/kv/a?timeout={bad}")], 400, "bad-timeout");
        }
    }

    #[test]
    fn ttls_are_durations() {
        assert_eq!(put_with(&["PUT /v1/kv/a"]).0, None);
        assert_eq!(put_with(&["PUT /v1/kv/a?ttl=60s"]).0, Some(TtlMs(60_000)));
        assert_eq!(put_with(&["PUT /v1/kv/a?ttl=1d"]).0, Some(TtlMs(86_400_000)));
        let longest = format!("PUT /v1/kv/a?ttl={}ms", limits::TTL_MS_MAX);
        assert_eq!(put_with(&[&longest]).0, Some(TtlMs(limits::TTL_MS_MAX)));
        let longer = format!("{}ms", limits::TTL_MS_MAX + 1);
        for bad in ["0ms", "0h", "60", "1w", "-1s", "", "ten", "1e3s", &longer] {
            refused_with(&[&format!("PUT /v1/kv/a?ttl={bad}")], 400, "bad-ttl");
        }
    }

    #[test]
    fn conditions_are_read_or_refused() {
        let put = |header: &str| put_with(&["PUT /v1/kv/a", header]).1;
        assert_eq!(put_with(&["PUT /v1/kv/a"]).1, None);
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
            refused_with(&["PUT /v1/kv/a", bad], 400, "bad-condition");
        }
        refused_with(&["PUT /v1/kv/a", "If-Match:\"7\"", "If-Match:\"8\""], 400, "bad-condition");
        refused_with(&["PUT /v1/kv/a", "If-Match:\"7\"", "If-None-Match:*"], 400, "bad-condition");
        refused_with(&["DELETE /v1/kv/a", "If-None-Match:*"], 400, "bad-condition");
    }

    #[test]
    fn reads_take_tags_as_caches_send_them() {
        let read = |headers: &[&str]| {
            let asked = parse(&[&["HEAD /v1/kv/a"], headers].concat()).expect("good input");
            let Operation::Get { versions, .. } = asked.operation else { panic!("it reads") };
            (versions.known, versions.wanted)
        };
        let tags =
            |numbers: &[u64]| Some(Tags::Of(numbers.iter().copied().map(Revision).collect()));
        for (sent, known) in [
            ("*", Some(Tags::Any)),
            (" * ", Some(Tags::Any)),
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
            refused_with(&["GET /v1/kv/a", &format!("If-None-Match:{bad}")], 400, "bad-condition");
        }
    }

    #[test]
    fn bodies_that_would_be_stored_wrongly_are_rejected() {
        refused_with(&["PUT /v1/kv/a", "Content-Range:bytes 2-3/10"], 400, "part-of-a-value");
        for encoded in ["gzip", "identity, br", "aws-chunked"] {
            let encoded = format!("Content-Encoding:{encoded}");
            refused_with(&["PUT /v1/kv/a", &encoded], 415, "encoded-body");
            refused_with(
                &["PUT /v1/kv/a", "Content-Encoding:identity", &encoded],
                415,
                "encoded-body",
            );
        }
        for plain in ["", "identity", "Identity, identity"] {
            assert!(
                parse(&["PUT /v1/kv/a", &format!("Content-Encoding:{plain}")]).is_ok(),
                "{plain}"
            );
        }
    }

    #[test]
    fn deletes_have_their_conditions_too() {
        let deleted = parse(&["DELETE /v1/kv/a", "If-Match:\"7\""]).expect("good").operation;
        let condition = Some(Predicate::RevisionIs(Revision(7)));
        assert_eq!(deleted, Operation::Delete { key: key(b"a"), condition });
    }

    #[test]
    fn there_are_three_routes() {
        let route = |headers: &[&str]| {
            parse(&[&["PUT /v1/kv/a"], headers].concat()).expect("a good request").route
        };
        assert_eq!(route(&[]), Route::Proxy);
        for (name, expected) in
            [("proxy", Route::Proxy), ("redirect", Route::Redirect), ("local", Route::Local)]
        {
            assert_eq!(route(&[&format!("Steadfast-Route:{name}")]), expected);
        }
        for bad in ["nearest", "Proxy", "local, proxy", ""] {
            refused_with(&["PUT /v1/kv/a", &format!("Steadfast-Route:{bad}")], 400, "bad-route");
        }
        let twice = ["GET /v1/kv/a", "Steadfast-Route:local", "Steadfast-Route:local"];
        refused_with(&twice, 400, "bad-route");
    }

    #[test]
    fn declared_oversize_bodies_are_rejected_unread() {
        let length = |bytes: usize| format!("Content-Length:{bytes}");
        assert!(parse(&["PUT /v1/kv/a", &length(limits::VALUE_BYTES_MAX)]).is_ok());
        refused_with(&["PUT /v1/kv/a", &length(limits::VALUE_BYTES_MAX + 1)], 413, "too-large");
        refused_with(&["PUT /v1/kv/a", "Content-Length:99999999999999999999999"], 413, "too-large");
    }

    #[test]
    fn pages_of_other_sites_may_read_but_not_write() {
        let foreign = "Origin:http://evil.example";
        assert!(parse(&["GET /v1/kv/a", "Host:db", foreign]).is_ok());
        refused_with(&["PUT /v1/kv/a", "Host:db", foreign], 403, "foreign-origin");
        refused_with(&["DELETE /v1/kv/a", "Host:db", foreign], 403, "foreign-origin");
        assert!(parse(&["PUT /v1/kv/a", "Host:db", "Origin:http://db"]).is_ok());
    }

    #[test]
    fn a_lease_goes_with_on_miss_alone() {
        let asked = parse(&["GET /v1/kv/a?on_miss=lease&stale_if_error=1m&wait=3s"]);
        let Operation::Fetch(fetch) = asked.expect("good input").operation else {
            panic!("it asks for a lease");
        };
        assert_eq!(fetch.wait.longest, Duration::from_secs(3));
        let [lease, stale_while_revalidate, stale_if_error] = [10, 0, 60].map(Duration::from_secs);
        assert_eq!(fetch.times, LeaseTimes { lease, stale_while_revalidate, stale_if_error });
        for bad in [
            "lease=1s",
            "stale_if_error=1s",
            "on_miss=wait",
            "on_miss=lease&lease=2h",
            "on_miss=lease&lease=x",
            "on_miss=lease&consistency=stale",
        ] {
            refused_with(&[&format!("GET /v1/kv/a?{bad}")], 400, "bad-lease");
        }
    }

    #[test]
    fn a_wait_names_a_time_and_may_name_a_version() {
        let wait = |request: &[&str]| match parse(request).expect("good input").operation {
            Operation::Wait(wait) => wait,
            Operation::Get { .. }
            | Operation::Fetch(_)
            | Operation::Put { .. }
            | Operation::Delete { .. } => {
                panic!("{request:?} waits")
            }
        };
        let asked = wait(&["GET /v1/kv/a?wait=30s&timeout=1s", "if-none-match:\"7\""]);
        assert_eq!(
            (asked.longest, asked.timeout),
            (Duration::from_secs(30), Duration::from_secs(1))
        );
        assert_eq!(asked.versions.known, Some(Tags::Of(vec![Revision(7)])));
        assert_eq!(
            wait(&["GET /v1/kv/a?wait=1ms", "if-none-match:*"]).versions.known,
            Some(Tags::Any)
        );
        assert_eq!(wait(&["GET /v1/kv/a?wait=30s"]).versions, Versions::default());
        let refused = |request: &[&str], code: &str| {
            let problem = parse(request).expect_err("bad input");
            assert_eq!((problem.status, &*problem.code), (400, code), "{request:?}");
        };
        for target in ["wait=31s", "wait=0s", "wait=x", "wait=", "wait=1s&consistency=stale"] {
            let target = format!("GET /v1/kv/a?{target}");
            refused(&[&target, "if-none-match:\"7\""], "bad-wait");
        }
        refused(&["PUT /v1/kv/a?wait=30s"], "unknown-parameter");
    }

    #[test]
    fn a_stale_read_may_ask_for_a_count_of_mutations() {
        let asked = |target: &str| match parse(&[&format!("GET /v1/kv/a?{target}")]) {
            Ok(Parameters { operation: Operation::Get { consistency, .. }, .. }) => Ok(consistency),
            Ok(other) => panic!("{other:?} is no read"),
            Err(problem) => Err(problem.code),
        };
        let min_applied = Some(Revision(41));
        let max_staleness = Some(Duration::from_secs(1));
        let expected = Consistency::Stale { max_staleness, min_applied };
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
