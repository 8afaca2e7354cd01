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
use bytes::{Buf, BufMut, Bytes, BytesMut};
use steadfast_cli::api::header;
use steadfast_cli::api::key::{from_key64, to_key64};
use steadfast_cli::api::list::{ListAnswer, ListItem, ListedShard};
use steadfast_cli::api::number::Exact;
use steadfast_cli::api::ops::text_or_base64;
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::ClusterId;
use steadfast_raft::node::api::{
    Consistency, Content, Kind, Listed, Page, RequestError, Route, Scan, Status,
};
use tokio::time::Instant;

use super::app::{App, Caller};
use super::kv::{self, ops};
use super::problem::{ErrorCode, RequestKind, request_error};
use super::query::{Name, Query, contradictory};
use super::response::{Handled, json};

/// Bytes of JSON that a key takes beside key and value.
const ITEM_BYTES: usize = 128;
const KNOWN: [Name; 8] = [
    Name::Cursor,
    Name::Limit,
    Name::Prefix,
    Name::Prefix64,
    Name::Start,
    Name::Start64,
    Name::Timeout,
    Name::Values,
];
const CONSISTENCY: HeaderName = HeaderName::from_static(header::CONSISTENCY);

/// Answers a request for a list.
pub(super) async fn serve(app: &App, _: &Caller, request: Request) -> Handled {
    let (App { node, capacity, .. }, started) = (app, Instant::now());
    let cluster = node.cluster().unwrap_or_default();
    let (scan, timeout) = parse(request.uri(), request.headers(), cluster)?;
    let _turn = if scan.values { capacity.turn().await } else { None };
    let size = capacity.responses.page();
    let scan = Scan { bytes_max: size.bytes(), ..scan };
    let bytes_max = usize::try_from(scan.bytes_max).unwrap_or(usize::MAX);
    let page = node.list(scan, Consistency::Linearizable, &[], started + timeout).await;
    let page = page.map_err(|error| unlisted(&error, &node.status()))?;
    let mut response = json(StatusCode::OK, &answer(page, cluster, bytes_max));
    response.headers_mut().insert(CONSISTENCY, HeaderValue::from_static("linearizable"));
    Ok(response)
}

/// Explains a failed listing.
pub(super) fn unlisted(error: &RequestError, status: &Status) -> Box<Problem> {
    request_error(error, RequestKind::Read, status)
}

/// Reads a request.
fn parse(
    uri: &Uri,
    headers: &HeaderMap,
    cluster: ClusterId,
) -> Result<(Scan, Duration), Box<Problem>> {
    let query = Query::parse(uri, &KNOWN)?;
    let timeout = query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    require_forwarding(headers)?;
    let prefix = query.bytes(Name::Prefix, Name::Prefix64)?.unwrap_or_default();
    let start = query.bytes(Name::Start, Name::Start64)?;
    let from = match (query.get(Name::Cursor), start) {
        (None, start) => start.unwrap_or_default(),
        (Some(text), None) => Cursor::parse(text, cluster)?.next_key(),
        (Some(_), Some(_)) => return Err(contradictory("start and cursor")),
    };
    let keys_max = query.get(Name::Limit).map(limit).transpose()?;
    let most = u32::try_from(limits::PAGE_KEYS_MAX).expect("a small number");
    let values = query.flag(Name::Values)?;
    let keys_max = keys_max.unwrap_or(most);
    Ok((Scan { from, prefix, keys_max, bytes_max: 0, values }, timeout))
}

/// Rejects a cross-shard request that disables forwarding.
pub(super) fn require_forwarding(headers: &HeaderMap) -> Result<(), Box<Problem>> {
    if kv::route(headers)? == Route::Proxy {
        return Ok(());
    }
    let detail = "its keys span many shards, each with its own leader";
    let hint = "use proxy, or omit it";
    Err(ErrorCode::BadRoute.with_hint(detail, hint))
}

fn limit(text: &str) -> Result<u32, Box<Problem>> {
    let most = u32::try_from(limits::PAGE_KEYS_MAX).expect("a small number");
    let number = text.parse().ok().filter(|number| (1..=most).contains(number));
    number.ok_or_else(|| {
        ErrorCode::BadParameter
            .with_hint(format!("limit={text} is not a number from 1 to {most}"), "limit=100")
    })
}

/// Renders a page, up to this many bytes, or one key.
fn answer(page: Page, cluster: ClusterId, bytes_max: usize) -> ListAnswer {
    let (mut items, mut room) = (Vec::with_capacity(page.keys.len()), bytes_max);
    let mut upto = page.upto;
    let mut last = None;
    for listed in page.keys {
        let value_bytes = plain(&listed).map_or(0, ops::json_bytes);
        let bytes = ops::json_bytes(&listed.key) + value_bytes + ITEM_BYTES;
        if room < bytes && last.is_some() {
            upto = last;
            break;
        }
        room = room.saturating_sub(bytes);
        last = Some(listed.key.clone());
        items.push(item(&listed));
    }
    let shards = page
        .headers
        .iter()
        .map(|facts| ListedShard { shard: facts.shard.0, applied: Exact(facts.applied.0) });
    let cursor = upto.map(|last| Cursor { cluster, last }.to_text());
    ListAnswer { items, cursor, shards: shards.collect() }
}

fn item(listed: &Listed) -> ListItem {
    let (key, key64) = text_or_base64(&listed.key);
    let (value, value64) = plain(listed).map(text_or_base64).unwrap_or_default();
    let kind = (listed.kind != Kind::String).then(|| listed.kind.name().to_owned());
    let expires_in_ms = listed.expires_in.map(|ttl| ttl.0);
    ListItem { key, key64, value, value64, kind, revision: Exact(listed.revision.0), expires_in_ms }
}

/// Returns the plain value that came with a key.
fn plain(listed: &Listed) -> Option<&[u8]> {
    match &listed.content {
        Some(Content::Value(value)) => Some(value.as_bytes()),
        Some(Content::Collection(_)) | None => None,
    }
}

const VERSION: u8 = 1;

/// A position in a cluster's key listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::http) struct Cursor {
    /// The cluster's id.
    pub(in crate::http) cluster: ClusterId,
    /// The last key that was listed.
    pub(in crate::http) last: Bytes,
}

impl Cursor {
    /// Returns its text, which clients take as opaque.
    pub(in crate::http) fn to_text(&self) -> String {
        let mut bytes = BytesMut::with_capacity(17 + self.last.len());
        bytes.put_u8(VERSION);
        bytes.put_u128(self.cluster.0);
        bytes.put_slice(&self.last);
        to_key64(&bytes)
    }

    /// Reads what [`Cursor::to_text`] wrote for this cluster.
    pub(in crate::http) fn parse(text: &str, cluster: ClusterId) -> Result<Self, Box<Problem>> {
        let refuse = |detail: &str| ErrorCode::BadCursor.with_detail(detail);
        let malformed = || refuse("it is not a cursor of this version");
        let mut bytes = Bytes::from(from_key64(text.as_bytes()).ok_or_else(malformed)?);
        if bytes.len() < 17 || bytes.get_u8() != VERSION {
            return Err(malformed());
        }
        if bytes.get_u128() != cluster.0 {
            return Err(refuse("it is a cursor of another cluster"));
        }
        // An export that begins with a large collection has a cursor before any key.
        if limits::KEY_BYTES_MAX < bytes.len() {
            return Err(malformed());
        }
        Ok(Self { cluster, last: bytes })
    }

    /// Returns the least key after the last that was listed.
    pub(in crate::http) fn next_key(&self) -> Bytes {
        [&self.last[..], &[0]].concat().into()
    }
}

#[cfg(test)]
mod tests {
    use steadfast_cli::api::key::to_key64;
    use steadfast_cli::api::problem::{Outcome, Retry};
    use steadfast_codec::types::{Epoch, Revision, ShardId, TtlMs, Value};
    use steadfast_raft::node::api::UnknownOutcome;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn read(target: &str) -> Result<Scan, Box<Problem>> {
        let uri: Uri = target.parse().expect("a target");
        parse(&uri, &HeaderMap::new(), CLUSTER).map(|(scan, _)| scan)
    }

    #[track_caller]
    fn refused_with(target: &str, code: &str) {
        let problem = read(target).expect_err("bad input");
        assert_eq!((problem.status, problem.code.as_str()), (400, code), "{}", problem.detail);
        assert!(problem.hint.is_some(), "{target}");
    }

    fn scan(from: &'static [u8], prefix: &'static [u8]) -> Scan {
        let (from, prefix) = (Bytes::from_static(from), Bytes::from_static(prefix));
        Scan { from, prefix, keys_max: 1_000, bytes_max: 0, values: false }
    }

    #[test]
    fn parameters_are_read_or_refused() {
        assert_eq!(read("/v1/kv"), Ok(scan(b"", b"")));
        assert_eq!(read("/v1/kv?prefix=cart%2F&start=cart/5"), Ok(scan(b"cart/5", b"cart/")));
        assert_eq!(read("/v1/kv?prefix64=_w&start64=_w"), Ok(scan(b"\xff", b"\xff")));
        let few = Scan { keys_max: 3, values: true, ..scan(b"", b"") };
        assert_eq!(read("/v1/kv?limit=3&values=true"), Ok(few));
        for limit in ["0", "1001", "-1", "x", ""] {
            refused_with(&format!("/v1/kv?limit={limit}"), "bad-parameter");
        }
        refused_with("/v1/kv?values=yes", "bad-parameter");
        refused_with("/v1/kv?prefix64=+", "bad-parameter");
        refused_with(&format!("/v1/kv?prefix={}", "k".repeat(1_025)), "bad-parameter");
        refused_with("/v1/kv?prefix=a&prefix64=YQ", "repeated-parameter");
        refused_with("/v1/kv?prefx=a", "unknown-parameter");
        refused_with("/v1/kv?consistency=stale", "unknown-parameter");
        let local = HeaderMap::from_iter([(
            HeaderName::from_static("steadfast-route"),
            HeaderValue::from_static("local"),
        )]);
        let refused =
            parse(&Uri::from_static("/v1/kv"), &local, CLUSTER).expect_err("no one leader");
        assert_eq!(refused.code, "bad-route");
    }

    #[test]
    fn a_cursor_leads_on_in_its_own_cluster_alone() {
        let last = Bytes::from_static(b"a\xff");
        let text = Cursor { cluster: CLUSTER, last: last.clone() }.to_text();
        assert_eq!(read(&format!("/v1/kv?cursor={text}")), Ok(scan(b"a\xff\0", b"")));
        let other = Cursor { cluster: ClusterId(8), last }.to_text();
        let mut newer = from_key64(text.as_bytes()).expect("our own");
        newer[0] = 2;
        let long = [&newer[..17], &[b'k'; 1_025]].concat();
        for bad in [&other, &to_key64(&newer), &to_key64(&long), &text[..20], "+", "", "AQ"] {
            refused_with(&format!("/v1/kv?cursor={bad}"), "bad-cursor");
        }
        refused_with(&format!("/v1/kv?cursor={text}&start=a"), "repeated-parameter");
    }

    #[test]
    fn failed_list_has_no_unknown_outcome() {
        let status = Status {
            member: None,
            stopping: false,
            map: Epoch(0),
            paused: false,
            nodes: vec![],
            shards: vec![],
        };
        let shard = ShardId(1);
        for unknown in [
            UnknownOutcome::Deadline { shard, waited_ms: 9 },
            UnknownOutcome::LeaderChanged { shard },
        ] {
            let problem = unlisted(&RequestError::Unknown(unknown), &status);
            assert_eq!(
                (problem.status, problem.outcome),
                (503, Outcome::NotApplied),
                "{problem:?}"
            );
            assert_eq!(problem.retry, Retry::Safe);
        }
    }

    fn listed(key: &[u8], value_bytes: Option<Vec<u8>>) -> Listed {
        let value = |value| Content::Value(Value::try_from(Bytes::from(value)).expect("short"));
        Listed {
            key: Bytes::copy_from_slice(key),
            kind: Kind::String,
            content: value_bytes.map(value),
            revision: Revision(7),
            expires_in: Some(TtlMs(9)),
        }
    }

    #[test]
    fn keys_and_values_are_text_where_they_are_text() {
        let hash = Listed { kind: Kind::Hash, ..listed(b"b", None) };
        let keys = vec![listed(b"a", Some(b"\xff".to_vec())), hash, listed(b"\xff", None)];
        let upto = Some(Bytes::from_static(b"\xff"));
        let page = Page { keys, upto, headers: vec![], staleness: None };
        let answer = answer(page, CLUSTER, limits::PAGE_BYTES_MAX);
        let expected = serde_json::json!([
            {"key": "a", "value64": "_w", "revision": "7", "expires_in_ms": 9},
            {"key": "b", "type": "hash", "revision": "7", "expires_in_ms": 9},
            {"key64": "_w", "revision": "7", "expires_in_ms": 9},
        ]);
        assert_eq!(serde_json::to_value(&answer.items).expect("JSON"), expected);
        assert!(answer.cursor.is_some());
    }

    #[test]
    fn a_page_that_is_full_ends_after_its_last_key() {
        // Each takes six bytes in JSON.
        let value = || Some(vec![1; 1 << 20]);
        let keys = vec![listed(b"a", value()), listed(b"b", value()), listed(b"c", None)];
        // Even the shortest page makes progress.
        for bytes_max in [limits::PAGE_BYTES_MAX, 1] {
            let page = Page { keys: keys.clone(), upto: None, headers: vec![], staleness: None };
            let answer = answer(page, CLUSTER, bytes_max);
            assert_eq!(answer.items.len(), 1);
            let cursor = Cursor::parse(&answer.cursor.expect("there is more"), CLUSTER);
            assert_eq!(cursor.expect("our own").last, "a");
        }
    }
}
