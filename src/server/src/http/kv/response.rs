//! Renders the results of key operations as responses.
//!
//! This is the hot path: header names and constant values are preformatted, numbers share one
//! allocation, and values are not copied.

use axum::body::Body;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, LOCATION, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use serde::Serialize;
use steadfast_client::api::command::CommandAnswer;
use steadfast_client::api::header;
use steadfast_client::api::incr::IncrAnswer;
use steadfast_client::api::number::Exact;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::{Revision, TtlMs};
use steadfast_raft::node::api::{
    ForwardingMode, FoundKey, FreshnessGuarantee, Redirect, ReportedValue, ResponseHeader, ShardResponse,
};
use steadfast_service::keys::blocking::FillRead;
use steadfast_service::keys::large_replies::ReplyStream;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::increment::{IncrementError, IncrementResult};
use steadfast_state::entry::reply::{AbortReason, KeyCommandResult, WriteResult};
use steadfast_state::failure::{Failure, FailureKind};

use super::condition::ReadPreconditions;
use super::stream::streamed_answer;
use super::{command, txn};
use crate::http::problem::{self, ErrorCode};

const SHARD: HeaderName = HeaderName::from_static(header::SHARD);
const NODE: HeaderName = HeaderName::from_static(header::NODE);
const LEADER: HeaderName = HeaderName::from_static(header::LEADER);
const TERM: HeaderName = HeaderName::from_static(header::TERM);
const APPLIED: HeaderName = HeaderName::from_static(header::APPLIED);
const LOG_TIME: HeaderName = HeaderName::from_static(header::LOG_TIME);
const CONSISTENCY: HeaderName = HeaderName::from_static(header::CONSISTENCY);
const STALENESS_MS: HeaderName = HeaderName::from_static(header::STALENESS_MS);
const MAP_EPOCH: HeaderName = HeaderName::from_static(header::MAP_EPOCH);
const REVISION: HeaderName = HeaderName::from_static(header::REVISION);
const EXPIRES_IN: HeaderName = HeaderName::from_static(header::EXPIRES_IN);
const LEASE: HeaderName = HeaderName::from_static(header::LEASE);
const STALE_MS: HeaderName = HeaderName::from_static(header::STALE_MS);
const EXISTED: HeaderName = HeaderName::from_static(header::EXISTED);

/// More headers than any response has, so that its header map is allocated once.
const HEADERS_MAX: usize = 21;
/// Bytes of the numbers in a response's headers, but for improbable ones.
const NUMBERS_BYTES: usize = 96;

/// Formats a response's numeric headers in one buffer, instead of two allocations each.
struct NumericHeaderBuffer(BytesMut);

impl NumericHeaderBuffer {
    fn new() -> Self {
        Self(BytesMut::with_capacity(NUMBERS_BYTES))
    }

    fn header_value(&mut self, number: impl Into<u64>) -> HeaderValue {
        let number = number.into();
        match usize::try_from(number) {
            // Most ids have one digit, and a constant needs no reference count.
            Ok(digit @ 0..=9) => HeaderValue::from_static(&"0123456789"[digit..=digit]),
            _ => self.push_number(number).take(),
        }
    }

    fn push_number(&mut self, number: impl itoa::Integer) -> &mut Self {
        self.push(itoa::Buffer::new().format(number))
    }

    fn push(&mut self, text: &str) -> &mut Self {
        self.0.extend_from_slice(text.as_bytes());
        self
    }

    fn take(&mut self) -> HeaderValue {
        HeaderValue::from_maybe_shared(self.0.split().freeze()).expect("digits, dots and quotes")
    }
}

pub(super) fn render_get_response(answer: ShardResponse<Option<FoundKey>>, versions: &ReadPreconditions) -> Response {
    let ShardResponse { header: origin, guarantee, body: found, .. } = answer;
    let Some(FoundKey { content, revision, expires_in }) = found else {
        return not_found_response(&origin, guarantee);
    };
    if versions.if_match.as_ref().is_some_and(|wanted| !wanted.matches(revision)) {
        return precondition_failed_response(&origin, guarantee, Some(revision));
    }
    let unchanged = versions.if_none_match.as_ref().is_some_and(|known| known.matches(revision));
    let (status, body) = match content {
        _ if unchanged => (StatusCode::NOT_MODIFIED, Body::empty()),
        ReportedValue::Value(value) => (StatusCode::OK, Body::from(value.into_bytes())),
        ReportedValue::Collection(kind) => {
            let mut response = problem::problem_response(&problem::wrong_type_error(kind));
            let headers = response.headers_mut();
            add_shard_headers(headers, &origin, guarantee);
            add_version_headers(headers, revision, expires_in);
            return response;
        }
    };
    let mut response = build_response(status, body, &origin, guarantee);
    let headers = response.headers_mut();
    add_version_headers(headers, revision, expires_in);
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    // Values are untrusted: a browser must not render one as a page of this site.
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    let sandbox = HeaderValue::from_static("sandbox; default-src 'none'");
    headers.insert(CONTENT_SECURITY_POLICY, sandbox);
    response
}

/// Renders a long-poll response. It must not be cached: a browser would revalidate with its
/// version, and so wait for the next change.
pub(super) fn long_poll_response(answer: ShardResponse<Option<FoundKey>>, versions: &ReadPreconditions) -> Response {
    let mut response = render_get_response(answer, versions);
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response
}

pub(super) fn fill_lease_read_response(answer: FillRead, versions: &ReadPreconditions) -> Response {
    let FillRead { read, lease, stale } = answer;
    let mut response = long_poll_response(read, versions);
    let headers = response.headers_mut();
    if let Some(Revision(revision)) = lease {
        let version = HeaderValue::try_from(format!("\"{revision}\""));
        headers.insert(LEASE, version.expect("digits and quotes"));
    }
    if let Some(stale) = stale {
        let ms = u64::try_from(stale.as_millis()).unwrap_or(u64::MAX);
        headers.insert(STALE_MS, ms.into());
    }
    response
}

/// Renders the response to a put, delete or increment. `ends_in_ms` is the TTL of a counter that hit its bound.
pub(super) fn render_single_write_response(answer: &ShardResponse<WriteResult>, ends_in_ms: Option<u64>) -> Response {
    let (origin, revision) = (&answer.header, answer.header.applied);
    let respond = |status| build_response(status, Body::empty(), origin, FreshnessGuarantee::Linearizable);
    let result = match &answer.body {
        WriteResult::Executed { results, .. } => &results[0],
        WriteResult::ConditionFailed { current } => {
            return precondition_failed_response(origin, FreshnessGuarantee::Linearizable, *current);
        }
        WriteResult::Aborted { reason, .. } => {
            return render_shard_problem(&abort_problem(*reason, ends_in_ms), origin);
        }
        WriteResult::Undone(_) => unreachable!("only a batch is undone"),
    };
    match *result {
        KeyCommandResult::Stored { created, deadline } => {
            let mut response = respond(if created { StatusCode::CREATED } else { StatusCode::OK });
            add_version_headers(response.headers_mut(), revision, origin.expires_in(deadline));
            response
        }
        KeyCommandResult::Deleted { existed } => {
            let mut response = respond(StatusCode::NO_CONTENT);
            let headers = response.headers_mut();
            headers.insert(REVISION, revision.0.into());
            headers.insert(EXISTED, HeaderValue::from_static(if existed { "true" } else { "false" }));
            response
        }
        KeyCommandResult::Incremented(IncrementResult { value, created, deadline }) => {
            let (value, revision) = (Exact(value), Exact(revision.0));
            let expires_in_ms = origin.expires_in(deadline).map(|ttl| ttl.0);
            increment_response(origin, &IncrAnswer { value, created, revision, expires_in_ms })
        }
        KeyCommandResult::Found(_)
        | KeyCommandResult::Output(_)
        | KeyCommandResult::Session(_)
        | KeyCommandResult::OfShard { .. } => {
            unreachable!("no single command has these")
        }
    }
}

/// Renders the response to a transaction.
pub(super) fn render_txn_response(answer: &ShardResponse<WriteResult>, ends_in_ms: Option<u64>) -> Response {
    let origin = &answer.header;
    match answer.body {
        WriteResult::Executed { succeeded, changed, ref results } => {
            let mut response = json_response(&txn::txn_response(succeeded, changed, results, origin), origin);
            if let Some(revision) = txn::shared_revision(changed, origin) {
                add_version_headers(response.headers_mut(), revision, None);
            }
            response
        }
        WriteResult::Aborted { succeeded, index, reason } => {
            let list = if succeeded { "then" } else { "else" };
            let detail = format!("{list}[{index}]: {reason}; nothing of the transaction was carried out");
            render_shard_problem(&Problem { detail, ..*abort_problem(reason, ends_in_ms) }, origin)
        }
        WriteResult::ConditionFailed { current } => {
            precondition_failed_response(origin, FreshnessGuarantee::Linearizable, current)
        }
        WriteResult::Undone(_) => unreachable!("only a batch is undone"),
    }
}

pub(super) fn command_response(answer: &ShardResponse<Vec<RedisReply>>) -> Response {
    match command::reply_to_json(answer.body.first().expect("one call has one answer")) {
        Ok(result) => {
            let mut response = json_response(&CommandAnswer { result }, &answer.header);
            add_shard_headers(response.headers_mut(), &answer.header, answer.guarantee);
            response
        }
        Err(problem) => render_shard_problem(&problem, &answer.header),
    }
}

/// Renders a command's reply that is sent in pages. `first` is from the attempt that found it too large to send whole.
pub(super) fn streamed_command_response(
    answer: Result<ShardResponse<ReplyStream>, Failure>,
    first: &ResponseHeader,
) -> Response {
    match answer {
        Ok(ShardResponse { header, guarantee, body, .. }) => {
            let mut response = build_response(StatusCode::OK, streamed_answer(body), &header, guarantee);
            response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            response
        }
        Err(why) if why.kind() == FailureKind::TryAgain => {
            render_shard_problem(&ErrorCode::Overloaded.with_detail(why.message()), first)
        }
        Err(why) => render_shard_problem(&ErrorCode::CommandFailed.with_detail(why.to_string()), first),
    }
}

fn increment_response(origin: &ResponseHeader, answer: &IncrAnswer) -> Response {
    let mut response = json_response(answer, origin);
    let expires_in = answer.expires_in_ms.map(TtlMs);
    add_version_headers(response.headers_mut(), Revision(answer.revision.0), expires_in);
    response
}

fn json_response(answer: &impl Serialize, origin: &ResponseHeader) -> Response {
    let body = serde_json::to_vec(answer).expect("it has only strings, numbers and flags");
    let mut response = build_response(StatusCode::OK, Body::from(body), origin, FreshnessGuarantee::Linearizable);
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

fn render_shard_problem(problem: &Problem, origin: &ResponseHeader) -> Response {
    let mut response = problem::problem_response(problem);
    add_shard_headers(response.headers_mut(), origin, FreshnessGuarantee::Linearizable);
    response
}

/// Explains why a command failed.
pub(in crate::http) fn abort_problem(reason: AbortReason, ends_in_ms: Option<u64>) -> Box<Problem> {
    match reason {
        AbortReason::Increment(error) => increment_problem(error, ends_in_ms),
        AbortReason::Session(error) => problem::session_error_code(error).with_detail(error.to_string()),
        AbortReason::Idempotency(error) => problem::idempotency_error_code(error).with_detail(error.to_string()),
        AbortReason::WrongType => problem::not_a_string_error(),
        AbortReason::ReadTooLarge => ErrorCode::AnswerTooLarge.with_hint(
            reason.to_string(),
            format!("read fewer values: {} bytes at most", limits::TRANSACTION_READ_BYTES_MAX),
        ),
    }
}

/// Explains a failed increment, and when to retry.
fn increment_problem(error: IncrementError, ends_in_ms: Option<u64>) -> Box<Problem> {
    let code = match error {
        IncrementError::NotANumber => ErrorCode::NotANumber,
        IncrementError::OutOfBounds { .. } => ErrorCode::PastBound,
        IncrementError::Overflow { .. } => ErrorCode::Overflow,
    };
    Box::new(Problem { expires_in_ms: ends_in_ms, ..*code.with_detail(error.to_string()) })
}

/// Renders a 404, with the same metadata headers as a hit.
fn not_found_response(origin: &ResponseHeader, guarantee: FreshnessGuarantee) -> Response {
    let detail = "the key has never been written, was deleted, or has expired";
    let mut response = problem::problem_response(&ErrorCode::KeyNotFound.with_detail(detail));
    add_shard_headers(response.headers_mut(), origin, guarantee);
    response
}

pub(super) fn redirect_response(redirect: &Redirect, route: ForwardingMode, asked: &Uri) -> Response {
    let Redirect { shard, node, is_leader, ref http } = *redirect;
    let location = (route == ForwardingMode::Redirect).then(|| {
        let target = asked.path_and_query().map_or("/", PathAndQuery::as_str);
        HeaderValue::from_maybe_shared(Bytes::from(format!("{http}{target}")))
    });
    let mut response = match location {
        Some(Ok(location)) => {
            let mut response = Response::new(Body::empty());
            *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
            let headers = response.headers_mut();
            headers.insert(LOCATION, location);
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
            response
        }
        // Best effort if the leader's address is not a valid header value.
        Some(Err(_)) | None => problem::problem_response(&problem::not_leader(redirect)),
    };
    let headers = response.headers_mut();
    headers.insert(SHARD, shard.0.into());
    if is_leader {
        headers.insert(LEADER, node.0.into());
    }
    response
}

/// Renders a failed precondition, with the version to retry with.
fn precondition_failed_response(
    origin: &ResponseHeader,
    guarantee: FreshnessGuarantee,
    current: Option<Revision>,
) -> Response {
    let detail = match current {
        Some(current) => format!("the key is at version \"{current}\""),
        None => "there is no such key".to_owned(),
    };
    let mut response = problem::problem_response(&ErrorCode::PreconditionFailed.with_detail(detail));
    let headers = response.headers_mut();
    add_shard_headers(headers, origin, guarantee);
    if let Some(current) = current {
        add_version_headers(headers, current, None);
    }
    response
}

fn build_response(status: StatusCode, body: Body, origin: &ResponseHeader, guarantee: FreshnessGuarantee) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.reserve(HEADERS_MAX);
    add_shard_headers(headers, origin, guarantee);
    // Caches may store a response but must revalidate it.
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}

/// Adds the response's metadata headers.
fn add_shard_headers(headers: &mut HeaderMap, origin: &ResponseHeader, guarantee: FreshnessGuarantee) {
    let ResponseHeader { shard, node, leader, term, applied, log_time, map_epoch, hits: _ } = *origin;
    let mut numbers = NumericHeaderBuffer::new();
    headers.insert(SHARD, numbers.header_value(shard.0));
    headers.insert(NODE, numbers.header_value(node.0));
    if let Some(leader) = leader {
        headers.insert(LEADER, numbers.header_value(leader.0));
    }
    headers.insert(TERM, numbers.push_number(term.number).push(".").push_number(term.leader.node().0).take());
    headers.insert(APPLIED, numbers.header_value(applied.0));
    headers.insert(LOG_TIME, numbers.header_value(log_time.0));
    headers.insert(MAP_EPOCH, numbers.header_value(map_epoch.0));
    let promised = match guarantee {
        FreshnessGuarantee::Linearizable => "linearizable",
        FreshnessGuarantee::Lease => "lease",
        FreshnessGuarantee::Stale { staleness } => {
            let ms = u64::try_from(staleness.as_millis()).unwrap_or(u64::MAX);
            headers.insert(STALENESS_MS, numbers.header_value(ms));
            "stale"
        }
    };
    headers.insert(CONSISTENCY, HeaderValue::from_static(promised));
}

fn add_version_headers(headers: &mut HeaderMap, revision: Revision, expires_in: Option<TtlMs>) {
    let mut numbers = NumericHeaderBuffer::new();
    headers.insert(ETAG, numbers.push("\"").push_number(revision.0).push("\"").take());
    headers.insert(REVISION, numbers.header_value(revision.0));
    if let Some(TtlMs(ms)) = expires_in {
        headers.insert(EXPIRES_IN, numbers.header_value(ms));
    }
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use steadfast_client::api::problem::Problem;
    use steadfast_codec::types::{LeaderTerm, LogTime, NodeId, ReplicaId, ShardId, SlotMapEpoch, Value};
    use steadfast_raft::node::api::ValueType;

    use super::super::condition::ReadEtags;
    use super::*;

    fn sample_header() -> ResponseHeader {
        ResponseHeader {
            shard: ShardId(1),
            node: NodeId(3),
            leader: Some(NodeId(2)),
            term: LeaderTerm { number: 5, leader: ReplicaId::new(NodeId(2), 1) },
            applied: Revision(41),
            log_time: LogTime(1_700_000_000_000),
            map_epoch: SlotMapEpoch(1),
            hits: Default::default(),
        }
    }

    fn sample_read(found: Option<FoundKey>) -> ShardResponse<Option<FoundKey>> {
        ShardResponse::new(sample_header(), FreshnessGuarantee::Linearizable, found)
    }

    fn sample_value(expires_in: Option<TtlMs>) -> Option<FoundKey> {
        let value = Value::try_from(Bytes::from_static(b"hello")).expect("a short value");
        Some(FoundKey { content: ReportedValue::Value(value), revision: Revision(7), expires_in })
    }

    fn sample_write(result: WriteResult) -> ShardResponse<WriteResult> {
        ShardResponse::new(sample_header(), FreshnessGuarantee::Linearizable, result)
    }

    fn render_write(result: WriteResult) -> Response {
        render_single_write_response(&sample_write(result), None)
    }

    fn aborted_increment_result(error: IncrementError) -> WriteResult {
        WriteResult::Aborted { succeeded: true, index: 0, reason: error.into() }
    }

    fn deadline_in(TtlMs(ms): TtlMs) -> LogTime {
        LogTime(sample_header().log_time.0 + ms)
    }

    /// Returns the headers as lines, sorted.
    fn header_lines(response: &Response) -> Vec<String> {
        let line = |(name, value): (&HeaderName, &HeaderValue)| format!("{name}: {}", value.to_str().expect("text"));
        let mut lines: Vec<_> = response.headers().iter().map(line).collect();
        lines.sort();
        lines
    }

    const ORIGIN: [&str; 8] = [
        "steadfast-applied: 41",
        "steadfast-consistency: linearizable",
        "steadfast-leader: 2",
        "steadfast-log-time: 1700000000000",
        "steadfast-map-epoch: 1",
        "steadfast-node: 3",
        "steadfast-shard: 1",
        "steadfast-term: 5.2",
    ];

    /// Checks that a response has the metadata headers and otherwise only `more`.
    #[track_caller]
    fn assert_headers(response: &Response, status: u16, more: &[&str]) {
        let mut expected: Vec<&str> = ORIGIN.iter().chain(more).copied().collect();
        expected.sort_unstable();
        assert_eq!(header_lines(response), expected);
        assert_eq!(response.status(), status);
    }

    async fn body_bytes(response: Response) -> Bytes {
        to_bytes(response.into_body(), 1 << 20).await.expect("a body in memory")
    }

    async fn parse_problem(response: Response) -> Problem {
        serde_json::from_slice(&body_bytes(response).await).expect("a problem")
    }

    /// Conditions of a client that has these versions.
    fn if_none_match(tags: ReadEtags) -> ReadPreconditions {
        ReadPreconditions { if_none_match: Some(tags), if_match: None }
    }

    const VALUE: [&str; 6] = [
        "cache-control: no-cache",
        "content-security-policy: sandbox; default-src 'none'",
        "content-type: application/octet-stream",
        "etag: \"7\"",
        "steadfast-revision: 7",
        "x-content-type-options: nosniff",
    ];

    #[tokio::test]
    async fn a_value_is_returned_verbatim_with_its_version() {
        let response = render_get_response(sample_read(sample_value(None)), &ReadPreconditions::default());
        assert_headers(&response, 200, &VALUE);
        assert_eq!(body_bytes(response).await, "hello");
        let response = render_get_response(
            sample_read(sample_value(Some(TtlMs(1_500)))),
            &if_none_match(ReadEtags::OneOf(vec![Revision(6)])),
        );
        assert_headers(&response, 200, &[&VALUE[..], &["steadfast-expires-in: 1500"]].concat());
    }

    #[tokio::test]
    async fn matching_if_none_match_returns_304() {
        for tags in [ReadEtags::Any, ReadEtags::OneOf(vec![Revision(6), Revision(7)])] {
            let response = render_get_response(sample_read(sample_value(None)), &if_none_match(tags));
            assert_headers(&response, 304, &VALUE);
            assert_eq!(body_bytes(response).await, "");
        }
    }

    #[test]
    fn long_poll_response_is_not_cached() {
        let response = long_poll_response(sample_read(sample_value(None)), &ReadPreconditions::default());
        assert_headers(&response, 200, &[&["cache-control: no-store"], &VALUE[1..]].concat());
    }

    #[tokio::test]
    async fn a_404_carries_the_metadata_headers() {
        let wants = ReadPreconditions { if_match: Some(ReadEtags::Any), if_none_match: None };
        for versions in [ReadPreconditions::default(), if_none_match(ReadEtags::Any), wants] {
            let response = render_get_response(sample_read(None), &versions);
            let more = ["cache-control: no-store", "content-type: application/problem+json"];
            assert_headers(&response, 404, &more);
            assert_eq!(parse_problem(response).await.code, "key-not-found");
        }
    }

    #[tokio::test]
    async fn mismatched_if_match_returns_412() {
        let wants = |tags| ReadPreconditions { if_match: Some(tags), if_none_match: None };
        let response =
            render_get_response(sample_read(sample_value(None)), &wants(ReadEtags::OneOf(vec![Revision(6)])));
        assert_eq!((response.status().as_u16(), &response.headers()[ETAG]), (412, &"\"7\"".parse().expect("a tag")));
        assert_eq!(parse_problem(response).await.code, "precondition-failed");
        for tags in [ReadEtags::Any, ReadEtags::OneOf(vec![Revision(7)])] {
            assert_headers(&render_get_response(sample_read(sample_value(None)), &wants(tags)), 200, &VALUE);
        }
    }

    #[test]
    fn writes_return_the_new_version() {
        let stored = |created, expires_in: Option<TtlMs>| {
            render_write(WriteResult::executed([KeyCommandResult::Stored {
                created,
                deadline: expires_in.map(deadline_in),
            }]))
        };
        let version = ["cache-control: no-cache", "etag: \"41\"", "steadfast-revision: 41"];
        assert_headers(&stored(true, None), 201, &version);
        assert_headers(&stored(false, None), 200, &version);
        let expiring = [&version[..], &["steadfast-expires-in: 60000"]].concat();
        assert_headers(&stored(true, Some(TtlMs(60_000))), 201, &expiring);
    }

    #[test]
    fn deletes_report_whether_the_key_existed() {
        for (existed, line) in [(true, "steadfast-existed: true"), (false, "steadfast-existed: false")] {
            let response = render_write(WriteResult::executed([KeyCommandResult::Deleted { existed }]));
            assert_headers(&response, 204, &["cache-control: no-cache", line, "steadfast-revision: 41"]);
        }
    }

    #[tokio::test]
    async fn a_failed_condition_returns_the_current_version() {
        let more = ["cache-control: no-store", "content-type: application/problem+json"];
        let response = render_write(WriteResult::ConditionFailed { current: Some(Revision(9)) });
        let version = ["etag: \"9\"", "steadfast-revision: 9"];
        assert_headers(&response, 412, &[&more[..], &version[..]].concat());
        let problem = parse_problem(response).await;
        assert_eq!(problem.code, "precondition-failed");
        assert!(problem.detail.contains("\"9\""), "{}", problem.detail);
        assert_headers(&render_write(WriteResult::ConditionFailed { current: None }), 412, &more);
    }

    #[test]
    fn leader_header_is_omitted_when_unknown() {
        let response = ShardResponse {
            header: ResponseHeader { leader: None, ..sample_header() },
            ..sample_read(sample_value(None))
        };
        assert!(!render_get_response(response, &ReadPreconditions::default()).headers().contains_key(header::LEADER));
    }

    #[test]
    fn kv_response_header_values_share_one_allocation() {
        let response = render_get_response(sample_read(sample_value(Some(TtlMs(1)))), &ReadPreconditions::default());
        // The time that it took comes last, once that is known.
        assert!(response.headers().len() < HEADERS_MAX);
    }

    #[test]
    fn stale_response_reports_its_age() {
        let staleness = std::time::Duration::from_millis(37);
        for (guarantee, name, age) in [
            (FreshnessGuarantee::Linearizable, "linearizable", None),
            (FreshnessGuarantee::Lease, "lease", None),
            (FreshnessGuarantee::Stale { staleness }, "stale", Some("37")),
        ] {
            for found in [None, sample_value(None)] {
                let answer = ShardResponse { guarantee, ..sample_read(found) };
                let response = render_get_response(answer, &ReadPreconditions::default());
                let header = |name| response.headers().get(name).and_then(|it| it.to_str().ok());
                assert_eq!(header(header::CONSISTENCY), Some(name));
                assert_eq!(header(header::STALENESS_MS), age);
            }
        }
    }

    #[test]
    fn redirect_keeps_path_and_query_and_names_the_leader() {
        let http = "http://b:7301".to_owned();
        let known = Redirect { shard: ShardId(1), node: NodeId(2), is_leader: true, http };
        let asked = Uri::from_static("/v1/kv/a%2Fb?timeout=3s&ttl=60s");
        let redirect = redirect_response(&known, ForwardingMode::Redirect, &asked);
        assert_eq!(redirect.status(), 307);
        assert_eq!(redirect.headers()[LOCATION], "http://b:7301/v1/kv/a%2Fb?timeout=3s&ttl=60s");
        let local = redirect_response(&known, ForwardingMode::Local, &asked);
        assert_eq!((local.status().as_u16(), local.headers().get(LOCATION)), (421, None));
        for response in [redirect, local] {
            let headers = response.headers();
            assert_eq!((&headers[header::SHARD], &headers[header::LEADER]), (&1.into(), &2.into()));
            assert_eq!(headers[CACHE_CONTROL], "no-store");
        }
        let follows = Redirect { is_leader: false, ..known.clone() };
        let redirect = redirect_response(&follows, ForwardingMode::Redirect, &asked);
        assert_eq!((redirect.status().as_u16(), redirect.headers().get(LEADER)), (307, None));
        let odd = Redirect { http: "http://b\n:7301".to_owned(), ..known };
        assert_eq!(redirect_response(&odd, ForwardingMode::Redirect, &asked).status(), 421);
    }

    #[tokio::test]
    async fn increment_returns_json_and_version_headers() {
        let deadline = Some(deadline_in(TtlMs(9)));
        let sum = IncrementResult { value: i64::MAX, created: false, deadline };
        let response = render_write(WriteResult::executed([KeyCommandResult::Incremented(sum)]));
        let more = [
            "cache-control: no-cache",
            "content-type: application/json",
            "etag: \"41\"",
            "steadfast-expires-in: 9",
            "steadfast-revision: 41",
        ];
        assert_headers(&response, 200, &more);
        let json: serde_json::Value = serde_json::from_slice(&body_bytes(response).await).expect("JSON");
        let expected = serde_json::json!({
            "value": "9223372036854775807", "created": false, "revision": "41", "expires_in_ms": 9
        });
        assert_eq!(json, expected);
    }

    #[tokio::test]
    async fn failed_increment_is_a_conflict_with_a_code() {
        for (why, code) in [
            (IncrementError::NotANumber, "not-a-number"),
            (IncrementError::OutOfBounds { current: 7 }, "past-bound"),
            (IncrementError::Overflow { current: i64::MAX }, "overflow"),
        ] {
            let response = render_write(aborted_increment_result(why));
            assert_eq!(response.status(), 409);
            assert_eq!(response.headers().get("steadfast-applied"), Some(&41.into()));
            let problem = parse_problem(response).await;
            assert_eq!(problem.code, code);
            assert!(problem.hint.is_some());
        }
    }

    #[tokio::test]
    async fn counter_at_its_bound_reports_when_it_resets() {
        let answer = sample_write(aborted_increment_result(IncrementError::OutOfBounds { current: 7 }));
        for response in [render_single_write_response(&answer, Some(1_001)), render_txn_response(&answer, Some(1_001))]
        {
            assert_eq!(response.headers().get("retry-after"), Some(&2.into()));
            assert_eq!(parse_problem(response).await.expires_in_ms, Some(1_001));
        }
    }

    #[tokio::test]
    async fn reading_a_collection_as_a_value_names_the_right_command() {
        let content = ReportedValue::Collection(ValueType::SortedSet);
        let found = Some(FoundKey { content, revision: Revision(7), expires_in: None });
        let response = render_get_response(sample_read(found), &ReadPreconditions::default());
        assert_eq!(response.status(), 409);
        assert_eq!(response.headers()[REVISION], "7");
        let body = to_bytes(response.into_body(), 1_000).await.expect("short");
        let problem: Problem = serde_json::from_slice(&body).expect("a problem");
        assert_eq!((&*problem.code, &*problem.detail), ("wrong-type", "it holds a sorted set"));
        assert!(problem.hint.expect("one").contains("`steadfast do ZRANGE KEY 0 99 WITHSCORES`"));
    }
}
