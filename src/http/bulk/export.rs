//! `GET /v1/export`: a streamed listing with values.
//!
//! The next page is read only once the client has received the previous one, so an export buffers
//! one page, and a smaller one under memory pressure. The first page is read before the response
//! starts, so early errors are ordinary problem responses. A later error aborts the connection
//! without an end mark.
//!
//! A collection too large for a page is read in parts: see [`super::large`].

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
use steadfast_cli::api::bulk::{End, FORMAT, Line, Manifest, NDJSON};
use steadfast_cli::api::header;
use steadfast_cli::api::key::to_key64;
use steadfast_cli::api::problem::Problem;
use steadfast_codec::limits;
use steadfast_codec::types::ClusterId;
use steadfast_raft::node::api::{Consistency, Content, Listed, RequestError, ResponseHeader, Scan};
use steadfast_raft::service::Node;
use tokio::time::Instant;

use super::large::{Interrupted, LargeCollection, NextStep};
use crate::http::app::{App, Caller};
use crate::http::capacity::Capacity;
use crate::http::kv;
use crate::http::list::{self, Cursor};
use crate::http::query::{Name, Query};
use crate::http::response::Handled;
use crate::items;
use crate::listener::Draining;

const KNOWN: [Name; 6] = [
    Name::Consistency,
    Name::Cursor,
    Name::MaxStaleness,
    Name::Prefix,
    Name::Prefix64,
    Name::Timeout,
];
const CONSISTENCY: HeaderName = HeaderName::from_static(header::CONSISTENCY);
const STALENESS_MS: HeaderName = HeaderName::from_static(header::STALENESS_MS);

/// More keys than any cluster has: a cursor with a higher count is invalid.
const COUNT_MAX: u64 = 1 << 48;

/// The request parameters.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Parameters {
    /// What the keys begin with.
    prefix: Bytes,
    /// The first key.
    from: Bytes,
    /// The number of keys before the cursor.
    keys: u64,
    /// How long a page may take.
    timeout: Duration,
    /// What each page must promise.
    consistency: Consistency,
}

/// An export in progress.
#[derive(Debug)]
struct Export {
    node: Node,
    draining: Draining,
    capacity: Arc<Capacity>,
    cluster: ClusterId,
    asked: Parameters,
    /// Where the page before came from.
    seen: Vec<ResponseHeader>,
    /// How old the first page was at most, if it was stale.
    staleness_ms: Option<u64>,
    /// A collection that is being read.
    open: Option<LargeCollection>,
    ended: bool,
}

/// Answers with a stream of lines.
pub(in crate::http) async fn export(app: &App, caller: &Caller, request: Request) -> Handled {
    let App { node, capacity, .. } = app;
    let cluster = node.cluster().unwrap_or_default();
    let asked = parse(request.uri(), request.headers(), cluster)?;
    let at_ms = node.wall_ms();
    let mut export = Export {
        node: node.clone(),
        draining: caller.stopping.clone(),
        capacity: Arc::clone(capacity),
        cluster,
        asked,
        seen: Vec::new(),
        staleness_ms: None,
        open: None,
        ended: false,
    };
    let keys = export.page().await.map_err(|error| list::unlisted(&error, &node.status()))?;
    let staleness_ms = export.staleness_ms;
    let mut first = export.manifest(at_ms);
    first.extend_from_slice(&keys);
    let rest = stream::unfold(export, |mut export| async move {
        // A stopping node ends the stream after a cursor, so the client can resume elsewhere.
        if export.ended || export.draining.begun().now_or_never().is_some() {
            return None;
        }
        let page = Box::pin(export.next()).await.map_err(|error| {
            tracing::warn!(%error, keys = export.asked.keys, "an export was interrupted");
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
    Ok(response)
}

/// Reads a request.
fn parse(uri: &Uri, headers: &HeaderMap, cluster: ClusterId) -> Result<Parameters, Box<Problem>> {
    let query = Query::parse(uri, &KNOWN)?;
    let timeout = query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    let consistency = kv::consistency(&query)?;
    list::require_forwarding(headers)?;
    let prefix = query.bytes(Name::Prefix, Name::Prefix64)?.unwrap_or_default();
    let (keys, from) = match query.get(Name::Cursor) {
        None => (0, Bytes::new()),
        Some(text) => {
            // Without a count it is a list cursor, or invalid.
            let (keys, rest) = text.split_once('.').unwrap_or_default();
            let keys: Option<u64> = keys.parse().ok().filter(|keys| *keys <= COUNT_MAX);
            let cursor = Cursor::parse(if keys.is_some() { rest } else { "" }, cluster)?;
            (keys.unwrap_or_default(), cursor.next_key())
        }
    };
    Ok(Parameters { prefix, from, keys, timeout, consistency })
}

impl Export {
    /// Returns the first line of an export that began at `at_ms`.
    fn manifest(&self, at_ms: u64) -> Vec<u8> {
        let prefix64 = Some(to_key64(&self.asked.prefix)).filter(|prefix| !prefix.is_empty());
        let manifest = Manifest {
            format: FORMAT,
            cluster: self.cluster.to_string(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            at_ms,
            staleness_ms: self.staleness_ms,
            prefix64,
        };
        let mut line = Vec::new();
        Line { export: Some(manifest), ..Line::default() }.push_to(&mut line);
        line
    }

    /// Returns the next lines, which may be none.
    async fn next(&mut self) -> Result<Bytes, Interrupted> {
        match self.open.take() {
            Some(large) => self.part(large).await,
            None => Ok(self.page().await?),
        }
    }

    /// Returns the lines of the next page.
    async fn page(&mut self) -> Result<Bytes, RequestError> {
        let capacity = Arc::clone(&self.capacity);
        let _turn = capacity.turn().await;
        let size = capacity.responses.page();
        let bytes_max = usize::try_from(size.bytes()).unwrap_or(usize::MAX);
        let scan = Scan {
            from: self.asked.from.clone(),
            prefix: self.asked.prefix.clone(),
            keys_max: u32::try_from(limits::PAGE_KEYS_MAX).expect("a small number"),
            bytes_max: size.bytes(),
            values: true,
        };
        let (consistency, deadline) = (self.asked.consistency, Instant::now() + self.asked.timeout);
        let page = self.node.list(scan, consistency, &self.seen, deadline).await?;
        if self.seen.is_empty() {
            self.staleness_ms =
                page.staleness.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX));
        }
        self.seen = page.headers;
        let mut out = Vec::new();
        // The remaining TTL is relative to now.
        let now_ms = self.node.wall_ms();
        let (mut upto, mut last) = (page.upto, self.last());
        let mut keys = page.keys.into_iter().peekable();
        while let Some(listed) = keys.next() {
            let line = line(&listed, now_ms);
            match &listed.content {
                Some(Content::Value(_)) => line.push_to(&mut out),
                Some(Content::Collection(collection)) => {
                    items::lines(line, collection).for_each(|line| line.push_to(&mut out));
                }
                None => {
                    self.open = Some(LargeCollection::new(&listed, line, &self.seen));
                    return Ok(self.close(Some(last), out));
                }
            }
            self.asked.keys += 1;
            last = listed.key.clone();
            if bytes_max <= out.len() && keys.peek().is_some() {
                upto = Some(listed.key);
                break;
            }
        }
        Ok(self.close(upto, out))
    }

    /// Returns lines of a collection too large for a page.
    async fn part(&mut self, mut large: LargeCollection) -> Result<Bytes, Interrupted> {
        let (consistency, deadline) = (self.asked.consistency, Instant::now() + self.asked.timeout);
        let (line, then) = large.next(&self.node, consistency, deadline).await?;
        let mut out = Vec::new();
        if let Some(line) = line {
            self.asked.keys += u64::from(!line.more);
            line.push_to(&mut out);
        }
        match then {
            NextStep::Continue => self.open = Some(large),
            // The cursor is repeated, so that the client does not take the wait for a failure.
            NextStep::Wait => {
                self.open = Some(large);
                return Ok(self.close(Some(self.last()), out));
            }
            NextStep::Reread => {}
            // The keys after it have not been read yet.
            NextStep::End => return Ok(self.close(Some(large.into_key()), out)),
        }
        Ok(out.into())
    }

    /// Returns the key of the last cursor, or an empty one before the first.
    fn last(&self) -> Bytes {
        self.asked.from.slice(..self.asked.from.len().saturating_sub(1))
    }

    /// Ends the page after this key, or the whole export.
    fn close(&mut self, upto: Option<Bytes>, mut out: Vec<u8>) -> Bytes {
        let keys = self.asked.keys;
        match upto {
            Some(last) => {
                let cursor = Cursor { cluster: self.cluster, last };
                self.asked.from = cursor.next_key();
                let text = format!("{keys}.{}", cursor.to_text());
                Line { cursor: Some(text), ..Line::default() }.push_to(&mut out);
            }
            None => {
                self.ended = true;
                Line { end: Some(End { keys }), ..Line::default() }.push_to(&mut out);
            }
        }
        // The buffer may wait for a slow reader, so release its spare capacity.
        out.shrink_to_fit();
        out.into()
    }
}

/// Returns the line of a key, as of `now_ms`, without the items of a collection.
fn line(listed: &Listed, now_ms: u64) -> Line {
    let line = match &listed.content {
        Some(Content::Value(value)) => Line::of(&listed.key, value.as_bytes()),
        Some(Content::Collection(_)) | None => Line::of_key(&listed.key),
    };
    let ttl_ms = listed.expires_in.map(|ttl| ttl.0);
    let expires_at_ms = ttl_ms.map(|ttl_ms| now_ms.saturating_add(ttl_ms));
    Line { ttl_ms, expires_at_ms, ..line }
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderMap;
    use steadfast_codec::types::{Revision, TtlMs, Value};
    use steadfast_raft::node::api::Kind;

    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);

    fn read(target: &str) -> Result<Parameters, Box<Problem>> {
        parse(&target.parse().expect("a target"), &HeaderMap::new(), CLUSTER)
    }

    #[test]
    fn a_request_is_read_or_refused() {
        let asked = |prefix: &'static str, from: &'static [u8], keys| Parameters {
            prefix: Bytes::from(prefix),
            from: Bytes::from_static(from),
            keys,
            timeout: limits::READ_TIMEOUT_DEFAULT,
            consistency: Consistency::Linearizable,
        };
        assert_eq!(read("/v1/export"), Ok(asked("", b"", 0)));
        let cursor = |cluster| Cursor { cluster, last: Bytes::from_static(b"cart/9") }.to_text();
        let (own, foreign) = (cursor(CLUSTER), cursor(ClusterId(8)));
        let on = read(&format!("/v1/export?prefix=cart/&cursor=31.{own}"));
        assert_eq!(on, Ok(asked("cart/", b"cart/9\0", 31)));
        let endless = format!("{}.{own}", u64::MAX);
        for bad in
            [format!("31.{foreign}"), own.clone(), format!(".{own}"), format!("-1.{own}"), endless]
        {
            let problem = read(&format!("/v1/export?cursor={bad}")).expect_err("no cursor of ours");
            assert_eq!((problem.status, &*problem.code), (400, "bad-cursor"), "{bad}");
        }
        let stale = Consistency::Stale { max_staleness: None, min_applied: None };
        let any = read("/v1/export?consistency=stale").map(|asked| asked.consistency);
        assert_eq!(any, Ok(stale));
        assert_eq!(
            read("/v1/export?max_staleness=1s").expect_err("not stale").code,
            "bad-max-staleness"
        );
        assert_eq!(
            read("/v1/export?limit=3").expect_err("pages are ours").code,
            "unknown-parameter"
        );
    }

    #[test]
    fn a_line_loses_nothing_and_names_its_deadline() {
        let listed = |key: &'static [u8], value: &'static [u8], left_ms: Option<u64>| Listed {
            key: Bytes::from_static(key),
            kind: Kind::String,
            content: Some(Content::Value(
                Value::try_from(Bytes::from_static(value)).expect("short"),
            )),
            revision: Revision(1),
            expires_in: left_ms.map(TtlMs),
        };
        let mut out = Vec::new();
        line(&listed(b"a\n", b"\"\0", None), 1_000).push_to(&mut out);
        line(&listed(b"\xff", b"\xfe", Some(30)), 1_000).push_to(&mut out);
        let expected = "{\"key\":\"a\\n\",\"value\":\"\\\"\\u0000\"}\n\
                    {\"key64\":\"_w\",\"value64\":\"_g\",\"ttl_ms\":30,\"expires_at_ms\":1030}\n";
        assert_eq!(String::from_utf8(out).expect("text"), expected);
    }
}
