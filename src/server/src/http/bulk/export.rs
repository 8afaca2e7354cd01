//! `GET /v1/export`: a streamed listing with values.
//!
//! The next page is read only once the client has received the previous one, so an export buffers
//! one page, and a smaller one under memory pressure. While unsent responses fill their budget, it waits.
//! The first page is read before the response
//! starts, so early errors are ordinary problem responses. A later error aborts the connection
//! without an end mark.
//!
//! Databases follow one another. A collection too large for a page is read in parts: see [`super::large`].

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Uri};
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt};
use steadfast_backup::lines::export::{collection_lines, shift_field_deadline, string_line, with_expiry};
use steadfast_client::api::bulk::{End, FORMAT, Line, Manifest, NDJSON};
use steadfast_client::api::header;
use steadfast_client::api::key::to_key64;
use steadfast_client::api::problem::Problem;
use steadfast_client::api::units::duration_to_ms;
use steadfast_codec::limits::{self, VALUE_BYTES_MAX};
use steadfast_codec::types::{ClusterId, Database, LogTime, Slot};
use steadfast_raft::node::api::{KeyContent, ListedKey, ReadConsistency, RequestError, ResponseHeader, ScanRequest};
use steadfast_service::Node;
use steadfast_state::values::bucket;
use tokio::time::Instant;

use super::large::{CollectionExport, CollectionExportStep, ExportError};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::capacity::{HttpResourceBudgets, response_memory_problem};
use crate::http::cordon;
use crate::http::cursor::{KeyListCursor, key_after};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::HttpHandlerResult;
use crate::http::{kv, list};
use crate::listener::DrainSignal;

const KNOWN_PARAMETERS: [QueryParam; 7] = [
    QueryParam::Consistency,
    QueryParam::Cursor,
    QueryParam::Db,
    QueryParam::MaxStaleness,
    QueryParam::Prefix,
    QueryParam::Prefix64,
    QueryParam::Timeout,
];
const CONSISTENCY: HeaderName = HeaderName::from_static(header::CONSISTENCY);
const PARTIAL: HeaderName = HeaderName::from_static(header::PARTIAL);
const STALENESS_MS: HeaderName = HeaderName::from_static(header::STALENESS_MS);

/// How long an export waits for memory before it shows its client that it goes on.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);
/// More keys than any cluster has: a cursor with a higher count is invalid.
const COUNT_MAX: u64 = 1 << 48;

#[derive(Clone, Debug, PartialEq, Eq)]
struct ExportParams {
    /// `None`: all databases.
    db: Option<Database>,
    prefix: Bytes,
    start: KeyListCursor,
    /// The number of keys before the cursor.
    keys: u64,
    /// How long a page may take.
    timeout: Duration,
    /// Each page's consistency.
    consistency: ReadConsistency,
}

#[derive(Debug)]
struct ExportStream {
    node: Node,
    draining: DrainSignal,
    capacity: Arc<HttpResourceBudgets>,
    cluster: ClusterId,
    params: ExportParams,
    /// The database and the key at which the next page begins.
    db: Database,
    from: Bytes,
    /// The previous page's headers.
    page_headers: Vec<ResponseHeader>,
    /// How old the first page was at most, if it was stale.
    staleness_ms: Option<u64>,
    large_collection: Option<CollectionExport>,
    ended: bool,
}

pub(in crate::http) async fn stream_export(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let HttpSharedState { node, capacity, .. } = app;
    let cluster = node.cluster_id().unwrap_or_default();
    let params = parse_export_request(request.uri(), request.headers(), cluster)?;
    let (at_ms, is_partial) = (node.wall_ms(), !node.keys().may_read_all(params.db, &params.prefix));
    let from = params.start.clone().resolve(node, params.consistency, Instant::now() + params.timeout).await;
    let from = from.map_err(|error| list::list_error_to_problem(&error, &node.status().cluster()))?;
    let mut export = ExportStream {
        node: node.clone(),
        draining: caller.stopping.clone(),
        capacity: Arc::clone(capacity),
        cluster,
        db: params.start.db,
        from,
        params,
        page_headers: Vec::new(),
        staleness_ms: None,
        large_collection: None,
        ended: false,
    };
    let keys = export.read_page(Instant::now() + export.params.timeout).await;
    let keys = keys.map_err(|error| list::list_error_to_problem(&error, &node.status().cluster()))?;
    let keys = keys.ok_or_else(response_memory_problem)?;
    // The router adds the lag of a copy to the header.
    let staleness_ms = export.staleness_ms;
    export.staleness_ms = staleness_ms.map(|ms| ms.saturating_add(duration_to_ms(cordon::lag(node))));
    let mut first = export.manifest_line(at_ms);
    first.extend_from_slice(&keys);
    let rest = stream::unfold(export, |mut export| async move {
        // A stopping node ends the stream after a cursor, so the client can resume elsewhere.
        if export.ended || export.draining.wait_for_drain_or_client_eof().now_or_never().is_some() {
            return None;
        }
        let page = Box::pin(export.next_chunk()).await.map_err(|error| {
            tracing::warn!(%error, keys = export.params.keys, "an export was interrupted");
            export.ended = true;
            io::Error::other(error)
        });
        Some((page, export))
    });
    let lines = stream::once(async { Ok(Bytes::from(first)) }).chain(rest);
    let mut response = Response::new(Body::from_stream(lines));
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(NDJSON));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    let promised = if staleness_ms.is_some() { "stale" } else { "linearizable" };
    headers.insert(CONSISTENCY, HeaderValue::from_static(promised));
    headers.extend(staleness_ms.map(|ms| (STALENESS_MS, HeaderValue::from(ms))));
    headers.extend(is_partial.then_some((PARTIAL, HeaderValue::from_static("true"))));
    Ok(response)
}

fn parse_export_request(uri: &Uri, headers: &HeaderMap, cluster: ClusterId) -> Result<ExportParams, Box<Problem>> {
    let query = QueryParams::parse(uri, &KNOWN_PARAMETERS)?;
    let timeout = query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    let consistency = kv::parse_consistency(&query)?;
    list::require_proxy_route_mode(headers)?;
    let prefix = query.parse_bytes_param(QueryParam::Prefix, QueryParam::Prefix64)?.unwrap_or_default();
    let db = query.db()?;
    let (keys, start) = match query.get(QueryParam::Cursor) {
        None => (0, KeyListCursor::new(db.unwrap_or_default(), &Bytes::new())),
        Some(text) => {
            // Without a count it is a list cursor, or invalid.
            let (keys, rest) = text.split_once('.').unwrap_or_default();
            let keys: Option<u64> = keys.parse().ok().filter(|keys| *keys <= COUNT_MAX);
            let cursor = KeyListCursor::parse(if keys.is_some() { rest } else { "" }, cluster, db)?;
            (keys.unwrap_or_default(), cursor)
        }
    };
    Ok(ExportParams { db, prefix, start, keys, timeout, consistency })
}

impl ExportStream {
    /// Returns the first line of an export that began at `at_ms`.
    fn manifest_line(&self, at_ms: u64) -> Vec<u8> {
        let prefix64 = Some(to_key64(&self.params.prefix)).filter(|prefix| !prefix.is_empty());
        let manifest = Manifest {
            format: FORMAT,
            cluster: self.cluster.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            at_ms,
            staleness_ms: self.staleness_ms,
            prefix64,
            db: self.params.db.map(Database::number),
        };
        let mut line = Vec::new();
        Line { export: Some(manifest), ..Line::default() }.push_to(&mut line);
        line
    }

    /// Returns the next lines, which may be none.
    async fn next_chunk(&mut self) -> Result<Bytes, ExportError> {
        let capacity = Arc::clone(&self.capacity);
        let until = Instant::now() + MEMORY_WAIT_MAX;
        // The size of a large string is not known before it is read, so such strings are read one at a time.
        let is_string = self.large_collection.as_ref().is_some_and(CollectionExport::is_string);
        let turn = if is_string { Some(capacity.wait_for_response_room(VALUE_BYTES_MAX, until).await) } else { None };
        let chunk = match self.large_collection.take_if(|_| !matches!(turn, Some(None))) {
            Some(large) => Some(self.next_large_collection_chunk(large).await?),
            None if is_string => None,
            None => self.read_page(until).await?,
        };
        // The cursor is repeated, so that the client does not take the wait for a failure.
        Ok(chunk.unwrap_or_else(|| self.append_cursor_line(Vec::new())))
    }

    /// Reads the next page. `None`: there was no memory for it before `until`.
    async fn read_page(&mut self, until: Instant) -> Result<Option<Bytes>, RequestError> {
        let capacity = Arc::clone(&self.capacity);
        let _turn = capacity.acquire_page_permit().await;
        if capacity.responses.has_capacity_for(VALUE_BYTES_MAX) {
            return self.read_page_now().await.map(Some);
        }
        let Some(_first) = capacity.wait_for_response_room(VALUE_BYTES_MAX, until).await else { return Ok(None) };
        self.read_page_now().await.map(Some)
    }

    async fn read_page_now(&mut self) -> Result<Bytes, RequestError> {
        let capacity = Arc::clone(&self.capacity);
        let size = capacity.responses.reserve_page();
        let bytes_max = usize::try_from(size.bytes()).unwrap_or(usize::MAX);
        let scan = ScanRequest {
            db: self.db,
            from: self.from.clone(),
            prefix: self.params.prefix.clone(),
            keys_max: u32::try_from(limits::PAGE_KEYS_MAX).expect("a small number"),
            bytes_max: size.bytes(),
            with_values: true,
            // An import would make them permanent.
            skips_ephemeral: true,
        };
        let consistency = self.params.consistency;
        let deadline = Instant::now() + self.params.timeout;
        let page = self.node.keys().list_keys(scan, consistency, &self.page_headers, deadline).await?;
        if self.page_headers.is_empty() {
            self.staleness_ms = page.staleness.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        }
        self.page_headers = page.headers;
        let mut out = Vec::new();
        // The remaining TTL is relative to now.
        let now_ms = self.node.wall_ms();
        let shard_of = self.node.commands().slot_to_shard_fn();
        let mut upto = page.covered_up_to;
        let mut keys = page.keys.into_iter().peekable();
        while let Some(listed) = keys.next() {
            let shard = listed.expires_in.and_then(|_| shard_of(Slot::for_key_bytes(&listed.key)));
            let log_time = self.page_headers.iter().find(|it| Some(it.shard) == shard).map(|it| it.log_time);
            let line = Line { db: self.db.number(), ..key_line(&listed, now_ms, log_time) };
            match &listed.content {
                Some(KeyContent::Value(_)) => line.push_to(&mut out),
                Some(KeyContent::Collection(collection)) => {
                    collection_lines(line, collection).for_each(|line| self.push_items(&listed.key, line, &mut out));
                }
                None => {
                    self.large_collection = Some(CollectionExport::new(self.db, &listed, line, &self.page_headers));
                    return Ok(self.append_cursor_line(out));
                }
            }
            self.params.keys += 1;
            self.from = key_after(&listed.key);
            if bytes_max <= out.len() && keys.peek().is_some() {
                upto = Some(listed.key);
                break;
            }
        }
        Ok(self.end_page(upto, out))
    }

    async fn next_large_collection_chunk(&mut self, mut large: CollectionExport) -> Result<Bytes, ExportError> {
        let consistency = self.params.consistency;
        let deadline = Instant::now() + self.params.timeout;
        let (line, then) = large.next_line(&self.node, consistency, deadline).await?;
        let mut out = Vec::new();
        if let Some(line) = line {
            self.params.keys += u64::from(!line.more);
            self.push_items(large.key(), line, &mut out);
        }
        match then {
            CollectionExportStep::Continue => self.large_collection = Some(large),
            // The cursor is repeated, so that the client does not take the wait for a failure.
            CollectionExportStep::Wait => {
                self.large_collection = Some(large);
                return Ok(self.append_cursor_line(out));
            }
            CollectionExportStep::Reread => {}
            // The keys after it have not been read yet.
            CollectionExportStep::End => return Ok(self.end_page(Some(large.key().clone()), out)),
        }
        Ok(out.into())
    }

    /// Appends a line of a collection, with the deadlines of its fields by the wall clock.
    fn push_items(&self, key: &[u8], mut line: Line, out: &mut Vec<u8>) {
        if let Some(deadlines) = &mut line.fields_expire_at_ms {
            let lead_ms = self.node.keys().log_time_lead_ms(key);
            deadlines.iter_mut().for_each(|it| *it = shift_field_deadline(*it, -lead_ms));
        }
        line.push_to(out);
    }

    /// Ends a page of the exported keys after the key `upto`. Without one, ends the database, and after the last
    /// database the export.
    fn end_page(&mut self, upto: Option<Bytes>, mut out: Vec<u8>) -> Bytes {
        if let Some(last) = upto {
            self.from = key_after(&last);
            return self.append_cursor_line(out);
        }
        if let Some(next) =
            self.node.keys().next_readable_db(self.db, &self.params.prefix).filter(|_| self.params.db.is_none())
        {
            (self.db, self.from) = (next, Bytes::new());
        } else {
            self.ended = true;
            Line { end: Some(End { keys: self.params.keys }), ..Line::default() }.push_to(&mut out);
        }
        out.shrink_to_fit();
        out.into()
    }

    fn append_cursor_line(&self, mut out: Vec<u8>) -> Bytes {
        let cursor = KeyListCursor::new(self.db, &self.from).to_text(self.cluster);
        Line { cursor: Some(format!("{}.{cursor}", self.params.keys)), ..Line::default() }.push_to(&mut out);
        // The buffer may wait for a slow reader, so release its spare capacity.
        out.shrink_to_fit();
        out.into()
    }
}

/// Returns the line of a key, as of `now_ms` and of its shard's `log_time`, without the items of a collection.
fn key_line(listed: &ListedKey, now_ms: u64, log_time: Option<LogTime>) -> Line {
    let wall_lead_ms = || {
        let lead_ms = log_time.and_then(|time| now_ms.checked_signed_diff(time.0));
        lead_ms.filter(|ms| limits::SAME_CLOCK_MS_MAX < ms.unsigned_abs()).unwrap_or(0)
    };
    let line = match &listed.content {
        Some(KeyContent::Value(value)) => string_line(&listed.key, &bucket::on_clock(value, wall_lead_ms)),
        Some(KeyContent::Collection(_)) | None => Line::of_key(&listed.key),
    };
    let deadline = log_time.zip(listed.expires_in).map(|(now, ttl)| now.0.saturating_add(ttl.0));
    with_expiry(line, listed.expires_in, now_ms, deadline)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;
    use steadfast_codec::types::{Revision, TtlMs, Value, ValueMetadata};
    use steadfast_raft::node::api::ValueType;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn parse_target(target: &str) -> Result<ExportParams, Box<Problem>> {
        parse_export_request(&target.parse().expect("a target"), &HeaderMap::new(), CLUSTER)
    }

    #[test]
    fn export_parameters_are_parsed_or_refused() {
        let asked = |prefix: &'static str, from: &'static [u8], keys| ExportParams {
            db: None,
            prefix: Bytes::from(prefix),
            start: KeyListCursor::new(Database::ZERO, &Bytes::from_static(from)),
            keys,
            timeout: limits::READ_TIMEOUT_DEFAULT,
            consistency: ReadConsistency::Linearizable,
        };
        assert_eq!(parse_target("/v1/export"), Ok(asked("", b"", 0)));
        let cursor = |cluster| KeyListCursor::new(Database::ZERO, &key_after(b"cart/9")).to_text(cluster);
        let (own, foreign) = (cursor(CLUSTER), cursor(ClusterId(8)));
        let on = parse_target(&format!("/v1/export?prefix=cart/&cursor=31.{own}"));
        assert_eq!(on, Ok(asked("cart/", b"cart/9\0", 31)));
        let endless = format!("{}.{own}", u64::MAX);
        for bad in [format!("31.{foreign}"), own.clone(), format!(".{own}"), format!("-1.{own}"), endless] {
            let problem = parse_target(&format!("/v1/export?cursor={bad}")).expect_err("no cursor of ours");
            assert_eq!((problem.status, &*problem.code), (400, "bad-cursor"), "{bad}");
        }
        let stale = ReadConsistency::Stale { max_staleness: None, min_applied: None };
        let any = parse_target("/v1/export?consistency=stale").map(|asked| asked.consistency);
        assert_eq!(any, Ok(stale));
        assert_eq!(parse_target("/v1/export?max_staleness=1s").expect_err("not stale").code, "bad-max-staleness");
        assert_eq!(parse_target("/v1/export?limit=3").expect_err("pages are ours").code, "unknown-parameter");
    }

    #[test]
    fn export_lines_keep_key_value_and_deadline() {
        let listed = |key: &'static [u8], value: &'static [u8], left_ms: Option<u64>| ListedKey {
            key: Bytes::from_static(key),
            kind: ValueType::String,
            content: Some(KeyContent::Value(Value::try_from(Bytes::from_static(value)).expect("short"))),
            revision: Revision(1),
            expires_in: left_ms.map(TtlMs),
        };
        let mut out = Vec::new();
        key_line(&listed(b"a\n", b"\"\0", None), 1_000, None).push_to(&mut out);
        key_line(&listed(b"\xff", b"\xfe", Some(30)), 1_000, Some(LogTime(9_000))).push_to(&mut out);
        let expected = "{\"key\":\"a\\n\",\"value\":\"\\\"\\u0000\"}\n\
                    {\"key64\":\"_w\",\"value64\":\"_g\",\"ttl_ms\":30,\"expires_at_ms\":1030}\n";
        assert_eq!(String::from_utf8(out).expect("text"), expected);
    }

    #[test]
    fn a_bucket_is_exported_by_the_wall_clock_and_no_other_string_changes() {
        let exported = |flags, log_time| {
            let value = Value::try_from(Bytes::from_static(b"9030000001")).expect("short");
            let content = Some(KeyContent::Value(value.with_metadata(ValueMetadata { flags, ..Default::default() })));
            let (key, kind, revision) = (Bytes::from_static(b"a"), ValueType::String, Revision(1));
            let mut out = Vec::new();
            key_line(&ListedKey { key, kind, content, revision, expires_in: None }, 1_000, Some(LogTime(log_time)))
                .push_to(&mut out);
            serde_json::from_slice::<serde_json::Value>(&out).expect("a line")["value"].take()
        };
        assert_eq!(exported(bucket::BUCKET_FLAGS, 9_000), "1030000001");
        assert_eq!([exported(bucket::BUCKET_FLAGS, 1_001), exported(1, 9_000)], ["9030000001"; 2]);
    }
}
