//! `GET /v1/kv?prefix=`: keys in order over all shards, a page at a time.
//!
//! # Cursors
//!
//! The cursor is the last key of the previous page. It names no shard, so it survives resharding,
//! and it names the cluster, so it cannot be used with another.
//!
//! ```text
//!   base64url of  version u8 = 1 | cluster u128 | key
//! ```

use std::time::Duration;

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use bytes::Bytes;
use steadfast_client::api::header;
use steadfast_client::api::list::{ListAnswer, ListItem, ListedShard};
use steadfast_client::api::number::Exact;
use steadfast_client::api::ops::text_or_base64;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::{ClusterId, Database, Key};
use steadfast_raft::node::api::{
    ForwardingMode, FoundKey, KeyContent, KeyListPage, ListedKey, LocalClusterStatus, ReadConsistency, ReportedValue,
    RequestError, ScanRequest, ValueType,
};
use steadfast_service::Node;
use tokio::time::Instant;

use super::app::{HttpConnectionContext, HttpSharedState};
use super::cursor::{KeyListCursor, key_after};
use super::kv::{self, ops};
use super::problem::{ErrorCode, RequestKind, request_error_to_problem};
use super::query::{QueryParam, QueryParams, conflicting_params_error};
use super::response::{HttpHandlerResult, json_response};

/// Bytes of JSON that a key takes beside key and value.
const ITEM_BYTES: usize = 128;
const KNOWN_PARAMETERS: [QueryParam; 11] = [
    QueryParam::Consistency,
    QueryParam::Cursor,
    QueryParam::Db,
    QueryParam::Limit,
    QueryParam::Prefix,
    QueryParam::Prefix64,
    QueryParam::SkipEphemeral,
    QueryParam::Start,
    QueryParam::Start64,
    QueryParam::Timeout,
    QueryParam::Values,
];
const CONSISTENCY: HeaderName = HeaderName::from_static(header::CONSISTENCY);

pub(super) async fn handle_list(
    app: &HttpSharedState,
    _: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (HttpSharedState { node, capacity, .. }, started) = (app, Instant::now());
    let cluster = node.cluster_id().unwrap_or_default();
    let (scan, cursor, timeout) = parse_list_request(request.uri(), request.headers(), cluster)?;
    let (consistency, label) = parse_list_consistency(request.uri())?;
    let (db, deadline) = (scan.db, started + timeout);
    let from = cursor.resolve(node, consistency, deadline).await;
    let from = from.map_err(|error| list_error_to_problem(&error, &node.status().cluster()))?;
    if scan.with_values {
        capacity.admit_values(deadline).await?;
    }
    let _turn = if scan.with_values { capacity.acquire_page_permit().await } else { None };
    let size = capacity.responses.reserve_page();
    let scan = ScanRequest { from, bytes_max: size.bytes(), ..scan };
    let bytes_max = usize::try_from(scan.bytes_max).unwrap_or(usize::MAX);
    let with_values = scan.with_values;
    let to_problem = |error| list_error_to_problem(&error, &node.status().cluster());
    let mut page = node.keys().list_keys(scan, consistency, &[], deadline).await.map_err(to_problem)?;
    let respond = |page| {
        let mut response = json_response(StatusCode::OK, &render_page(page, cluster, db, bytes_max));
        response.headers_mut().insert(CONSISTENCY, HeaderValue::from_static(label));
        Ok(response)
    };
    // A scan leaves out a large value. It gets a page of its own.
    let lacks_value = |it: &ListedKey| with_values && it.kind == ValueType::String && it.content.is_none();
    let Some(large) = page.keys.iter().position(lacks_value) else { return respond(page) };
    page.keys.truncate(large.max(1));
    page.covered_up_to = page.keys.last().map(|listed| listed.key.clone());
    if 0 < large {
        return respond(page);
    }
    let read = || async {
        let keys =
            Vec::from_iter(read_again(node, db, &page.keys[0], consistency, deadline).await.map_err(to_problem)?);
        respond(KeyListPage { keys, ..page.clone() })
    };
    Box::pin(capacity.read_within_response_budget(deadline, read)).await
}

/// Reads a listed key with its value, unless it is gone.
async fn read_again(
    node: &Node,
    db: Database,
    listed: &ListedKey,
    consistency: ReadConsistency,
    deadline: Instant,
) -> Result<Option<ListedKey>, RequestError> {
    let key = Key::new(db, listed.key.clone()).expect("it is stored");
    let found = node.keys().get(key, consistency, deadline).await?.body;
    Ok(found.map(|FoundKey { content, revision, expires_in }| {
        let (kind, content) = match content {
            ReportedValue::Value(value) => (ValueType::String, Some(KeyContent::Value(value))),
            ReportedValue::Collection(kind) => (kind, None),
        };
        ListedKey { kind, content, revision, expires_in, ..listed.clone() }
    }))
}

pub(super) fn list_error_to_problem(error: &RequestError, status: &LocalClusterStatus) -> Box<Problem> {
    request_error_to_problem(error, RequestKind::Read, status)
}

/// Returns a listing's consistency level with its name. `lease` is served as `linearizable`: a list has no cheaper way.
fn parse_list_consistency(uri: &Uri) -> Result<(ReadConsistency, &'static str), Box<Problem>> {
    Ok(match kv::parse_consistency(&QueryParams::pick(uri, &[QueryParam::Consistency])?)? {
        stale @ ReadConsistency::Stale { .. } => (stale, "stale"),
        ReadConsistency::Linearizable | ReadConsistency::Lease => (ReadConsistency::Linearizable, "linearizable"),
    })
}

/// Returns the scan, where it begins, and the timeout.
fn parse_list_request(
    uri: &Uri,
    headers: &HeaderMap,
    cluster: ClusterId,
) -> Result<(ScanRequest, KeyListCursor, Duration), Box<Problem>> {
    let query = QueryParams::parse(uri, &KNOWN_PARAMETERS)?;
    let timeout = query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    require_proxy_route_mode(headers)?;
    let prefix = query.parse_bytes_param(QueryParam::Prefix, QueryParam::Prefix64)?.unwrap_or_default();
    let start = query.parse_bytes_param(QueryParam::Start, QueryParam::Start64)?;
    let db = query.db()?.unwrap_or_default();
    let cursor = match (query.get(QueryParam::Cursor), start) {
        (None, start) => KeyListCursor::new(db, &start.unwrap_or_default()),
        (Some(text), None) => KeyListCursor::parse(text, cluster, Some(db))?,
        (Some(_), Some(_)) => return Err(conflicting_params_error("start and cursor")),
    };
    let keys_max = query.get(QueryParam::Limit).map(parse_limit).transpose()?;
    let most = u32::try_from(limits::PAGE_KEYS_MAX).expect("a small number");
    let with_values = query.parse_bool_param(QueryParam::Values)?;
    let (keys_max, skips_ephemeral) = (keys_max.unwrap_or(most), query.parse_bool_param(QueryParam::SkipEphemeral)?);
    Ok((
        ScanRequest { db, from: Bytes::new(), prefix, keys_max, bytes_max: 0, with_values, skips_ephemeral },
        cursor,
        timeout,
    ))
}

/// Rejects a cross-shard request that disables forwarding.
pub(super) fn require_proxy_route_mode(headers: &HeaderMap) -> Result<(), Box<Problem>> {
    if kv::parse_route_header(headers)? == ForwardingMode::Proxy {
        return Ok(());
    }
    let detail = "its keys span many shards, each with its own leader";
    let hint = "use proxy, or omit it";
    Err(ErrorCode::BadRoute.with_hint(detail, hint))
}

fn parse_limit(text: &str) -> Result<u32, Box<Problem>> {
    let most = u32::try_from(limits::PAGE_KEYS_MAX).expect("a small number");
    let number = text.parse().ok().filter(|number| (1..=most).contains(number));
    number.ok_or_else(|| {
        ErrorCode::BadParameter.with_hint(format!("limit={text} is not a number from 1 to {most}"), "limit=100")
    })
}

/// Renders as many keys of a page as fit into `bytes_max`, and at least one.
fn render_page(page: KeyListPage, cluster: ClusterId, db: Database, bytes_max: usize) -> ListAnswer {
    let (mut items, mut room) = (Vec::with_capacity(page.keys.len()), bytes_max);
    let mut upto = page.covered_up_to;
    let mut last = None;
    for listed in page.keys {
        let value_bytes = string_value(&listed).map_or(0, ops::json_encoded_len);
        let bytes = ops::json_encoded_len(&listed.key) + value_bytes + ITEM_BYTES;
        if room < bytes && last.is_some() {
            upto = last;
            break;
        }
        room = room.saturating_sub(bytes);
        last = Some(listed.key.clone());
        items.push(render_item(&listed));
    }
    let shards = page.headers.iter().map(|facts| ListedShard { shard: facts.shard.0, applied: Exact(facts.applied.0) });
    let cursor = upto.map(|last| KeyListCursor::new(db, &key_after(&last)).to_text(cluster));
    ListAnswer { items, cursor, shards: shards.collect() }
}

fn render_item(listed: &ListedKey) -> ListItem {
    let (key, key64) = text_or_base64(&listed.key);
    let (value, value64) = string_value(listed).map(text_or_base64).unwrap_or_default();
    let kind = (listed.kind != ValueType::String).then(|| listed.kind.name().to_owned());
    let expires_in_ms = listed.expires_in.map(|ttl| ttl.0);
    ListItem { key, key64, value, value64, kind, revision: Exact(listed.revision.0), expires_in_ms }
}

fn string_value(listed: &ListedKey) -> Option<&[u8]> {
    match &listed.content {
        Some(KeyContent::Value(value)) => Some(value.as_bytes()),
        Some(KeyContent::Collection(_)) | None => None,
    }
}

#[cfg(test)]
mod tests {
    use steadfast_client::api::key::{from_key64, to_key64};
    use steadfast_client::api::problem::{Outcome, Retry};
    use steadfast_codec::types::{Revision, ShardId, SlotMapEpoch, TtlMs, Value};
    use steadfast_raft::node::api::UnknownOutcomeCause;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn parse_target(target: &str) -> Result<ScanRequest, Box<Problem>> {
        let uri: Uri = target.parse().expect("a target");
        parse_list_request(&uri, &HeaderMap::new(), CLUSTER)
            .map(|(scan, cursor, _)| ScanRequest { from: cursor.from, ..scan })
    }

    #[track_caller]
    fn assert_refused(target: &str, code: &str) {
        let problem = parse_target(target).expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (400, code), "{}", problem.detail);
        assert!(problem.hint.is_some(), "{target}");
    }

    fn expected_scan(from: &'static [u8], prefix: &'static [u8]) -> ScanRequest {
        let (from, prefix) = (Bytes::from_static(from), Bytes::from_static(prefix));
        ScanRequest {
            db: Database::ZERO,
            from,
            prefix,
            keys_max: 1_000,
            bytes_max: 0,
            with_values: false,
            skips_ephemeral: false,
        }
    }

    #[test]
    fn key_listing_parameters_are_parsed_or_refused() {
        assert_eq!(parse_target("/v1/kv"), Ok(expected_scan(b"", b"")));
        assert_eq!(parse_target("/v1/kv?prefix=cart%2F&start=cart/5"), Ok(expected_scan(b"cart/5", b"cart/")));
        assert_eq!(parse_target("/v1/kv?prefix64=_w&start64=_w"), Ok(expected_scan(b"\xff", b"\xff")));
        let few = ScanRequest { keys_max: 3, with_values: true, ..expected_scan(b"", b"") };
        assert_eq!(parse_target("/v1/kv?limit=3&values=true"), Ok(few));
        for limit in ["0", "1001", "-1", "x", ""] {
            assert_refused(&format!("/v1/kv?limit={limit}"), "bad-parameter");
        }
        assert_refused("/v1/kv?values=yes", "bad-parameter");
        assert_refused("/v1/kv?prefix64=+", "bad-parameter");
        assert_refused(&format!("/v1/kv?prefix={}", "k".repeat(1_025)), "bad-parameter");
        assert_refused("/v1/kv?prefix=a&prefix64=YQ", "repeated-parameter");
        assert_refused("/v1/kv?prefx=a", "unknown-parameter");
        assert_refused("/v1/kv?max_staleness=1s", "unknown-parameter");
        let local =
            HeaderMap::from_iter([(HeaderName::from_static("steadfast-route"), HeaderValue::from_static("local"))]);
        let refused = parse_list_request(&Uri::from_static("/v1/kv"), &local, CLUSTER).expect_err("no one leader");
        assert_eq!(refused.code, "bad-route");
    }

    #[test]
    fn key_listing_cursor_of_another_cluster_is_refused() {
        let cursor = KeyListCursor::new(Database::ZERO, &key_after(b"a\xff"));
        let text = cursor.to_text(CLUSTER);
        assert_eq!(parse_target(&format!("/v1/kv?cursor={text}")), Ok(expected_scan(b"a\xff\0", b"")));
        let other = cursor.to_text(ClusterId(8));
        let mut newer = from_key64(text.as_bytes()).expect("our own");
        newer[0] = 3;
        let long = [&newer[..17], &[b'k'; 1_025]].concat();
        for bad in [&other, &to_key64(&newer), &to_key64(&long), &text[..20], "+", "", "AQ"] {
            assert_refused(&format!("/v1/kv?cursor={bad}"), "bad-cursor");
        }
        assert_refused(&format!("/v1/kv?cursor={text}&start=a"), "repeated-parameter");
    }

    #[test]
    fn key_listing_errors_map_to_not_applied_and_safe_to_retry() {
        let status = LocalClusterStatus {
            formation_wait: None,
            member: None,
            stopping: false,
            map_version: SlotMapEpoch(0),
            paused: false,
            has_auto_shards: false,
            slots: Vec::new(),
            nodes: vec![],
            shards: vec![],
        };
        let shard = ShardId(1);
        for unknown in
            [UnknownOutcomeCause::Deadline { shard, waited_ms: 9 }, UnknownOutcomeCause::LeaderChanged { shard }]
        {
            let problem = list_error_to_problem(&RequestError::Unknown(unknown), &status);
            assert_eq!((problem.status, problem.outcome), (503, Outcome::NotApplied), "{problem:?}");
            assert_eq!(problem.retry, Retry::Safe);
        }
    }

    fn listed_key(key: &[u8], value_bytes: Option<Vec<u8>>) -> ListedKey {
        let value = |value| KeyContent::Value(Value::try_from(Bytes::from(value)).expect("short"));
        ListedKey {
            key: Bytes::copy_from_slice(key),
            kind: ValueType::String,
            content: value_bytes.map(value),
            revision: Revision(7),
            expires_in: Some(TtlMs(9)),
        }
    }

    #[test]
    fn utf8_keys_and_values_are_listed_as_text() {
        let hash = ListedKey { kind: ValueType::Hash, ..listed_key(b"b", None) };
        let keys = vec![listed_key(b"a", Some(b"\xff".to_vec())), hash, listed_key(b"\xff", None)];
        let covered_up_to = Some(Bytes::from_static(b"\xff"));
        let page = KeyListPage { keys, covered_up_to, headers: vec![], staleness: None };
        let response = render_page(page, CLUSTER, Database::ZERO, limits::PAGE_BYTES_MAX);
        let expected = serde_json::json!([
            {"key": "a", "value64": "_w", "revision": "7", "expires_in_ms": 9},
            {"key": "b", "type": "hash", "revision": "7", "expires_in_ms": 9},
            {"key64": "_w", "revision": "7", "expires_in_ms": 9},
        ]);
        assert_eq!(serde_json::to_value(&response.items).expect("JSON"), expected);
        assert!(response.cursor.is_some());
    }

    #[test]
    fn a_large_value_is_listed_on_a_page_of_its_own() {
        crate::http::fixture::run_test_on_in_memory_http(1, async |http| {
            for (key, bytes) in [("a", 1), ("b", 1_100_000), ("c", 1)] {
                http.request_text("admin", &format!("PUT /v1/kv/list/{key}"), &"v".repeat(bytes)).await;
            }
            let (mut pages, mut cursor) = (Vec::new(), Some(String::new()));
            while let Some(from) = cursor {
                let page = http.request_text("admin", &format!("GET /v1/kv?prefix=list/&values=true{from}"), "").await;
                let page: ListAnswer = serde_json::from_str(&page).expect("a page");
                pages.push(page.items.iter().map(|it| it.value.as_ref().map(String::len)).collect::<Vec<_>>());
                cursor = page.cursor.map(|cursor| format!("&cursor={cursor}"));
            }
            assert_eq!(pages, [[Some(1)], [Some(1_100_000)], [Some(1)]]);
        });
    }

    #[test]
    fn full_key_listing_page_has_a_cursor_at_its_last_key() {
        // Each takes six bytes in JSON.
        let value = || Some(vec![1; 1 << 20]);
        let keys = vec![listed_key(b"a", value()), listed_key(b"b", value()), listed_key(b"c", None)];
        // Even the shortest page makes progress.
        for bytes_max in [limits::PAGE_BYTES_MAX, 1] {
            let page = KeyListPage { keys: keys.clone(), covered_up_to: None, headers: vec![], staleness: None };
            let response = render_page(page, CLUSTER, Database::ZERO, bytes_max);
            assert_eq!(response.items.len(), 1);
            let cursor = KeyListCursor::parse(&response.cursor.expect("there is more"), CLUSTER, None);
            assert_eq!(cursor.expect("our own").from, "a\0");
        }
    }
}
