//! `GET /v1/watch`: the changes of keys with a prefix.

use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use steadfast_client::api::number::Exact;
use steadfast_client::api::ops::text_or_base64;
use steadfast_client::api::problem::Problem;
use steadfast_client::api::watch::{WatchEvent, WatchEventKind};
use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_service::Node;
use steadfast_service::events::watch::{OpenWatchError, PrefixWatch, WatchItem};
use steadfast_state::keyspace::event::{KeyEffect, KeyEvent};
use tokio::time::Instant;

use super::stream::{AdmittedEventStream, EventFraming, HttpEventStreamProducer};
use crate::http::app::{HttpConnectionContext, HttpSharedState};
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};
use crate::http::query::{QueryParam, QueryParams};
use crate::http::response::HttpHandlerResult;

pub(super) const KNOWN_PARAMETERS: [QueryParam; 5] =
    [QueryParam::After, QueryParam::Db, QueryParam::Prefix, QueryParam::Prefix64, QueryParam::Timeout];

struct WatchEventProducer {
    watch: PrefixWatch,
    node: Node,
    framing: EventFraming,
}

pub(in crate::http) async fn handle_watch(
    app: &HttpSharedState,
    caller: &HttpConnectionContext,
    request: Request,
) -> HttpHandlerResult {
    let (head, _body) = request.into_parts();
    let query = QueryParams::parse(&head.uri, &KNOWN_PARAMETERS)?;
    let prefix = query.parse_bytes_param(QueryParam::Prefix, QueryParam::Prefix64)?.unwrap_or_default();
    let db = query.db()?.unwrap_or_default();
    let deadline = Instant::now() + query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    // A stream that failed to open has ended with an empty position.
    let after = resume_position(&query, &head.headers).filter(|after| !after.is_empty());
    let stream = AdmittedEventStream::admit(&head.headers, &caller.draining)?;
    let watch = app.node.events().watch(db, prefix, after.as_deref(), deadline).await;
    let watch = watch.map_err(|error| watch_error_to_problem(error, &app.node))?;
    let watcher = WatchEventProducer { watch, node: app.node.clone(), framing: stream.framing };
    Ok(stream.respond(watcher.render(None), watcher))
}

/// Returns the position in the stream of changes after which a watch resumes.
fn resume_position(query: &QueryParams<'_>, headers: &HeaderMap) -> Option<String> {
    // A browser reconnects to the same URL, so the header is the newer of the two.
    let last_id = headers.get("last-event-id").filter(|id| !id.is_empty());
    let last_id = last_id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    last_id.or_else(|| query.get(QueryParam::After).map(str::to_owned))
}

/// Returns the position in the stream of changes that a watch asks for, or an empty one.
pub(super) fn requested_position(uri: &Uri, headers: &HeaderMap) -> String {
    QueryParams::parse(uri, &KNOWN_PARAMETERS)
        .ok()
        .and_then(|query| resume_position(&query, headers))
        .unwrap_or_default()
}

fn watch_error_to_problem(error: OpenWatchError, node: &Node) -> Box<Problem> {
    match error {
        OpenWatchError::BadPosition => {
            let hint = "send the position of an event unchanged, or watch without one and read the keys again";
            ErrorCode::BadParameter.with_hint(error.to_string(), hint)
        }
        OpenWatchError::Unavailable(refusal) => {
            request_error_to_problem(&RequestError::NotApplied(refusal), RequestKind::Read, &node.status().cluster())
        }
    }
}

impl WatchEventProducer {
    fn render(&self, item: Option<WatchItem>) -> Vec<u8> {
        let blank = WatchEvent::default();
        self.encode(match item {
            None => WatchEvent { kind: WatchEventKind::Progress, ..blank },
            Some(WatchItem::Gap(shard)) => WatchEvent { kind: WatchEventKind::Gap, shard: Some(shard.0), ..blank },
            Some(WatchItem::Event(shard, event)) => {
                let operation = Some(event.operation_name()).filter(|it| !it.is_empty()).map(str::to_owned);
                let KeyEvent { key, effect, revision, .. } = event;
                let kind = match effect {
                    KeyEffect::Put { .. } => WatchEventKind::Put,
                    KeyEffect::Deleted | KeyEffect::Emptied => WatchEventKind::Delete,
                    KeyEffect::Expired => WatchEventKind::Expired,
                    KeyEffect::Evicted => WatchEventKind::Evicted,
                };
                let (key, key64) = text_or_base64(key.as_bytes());
                let (shard, revision) = (Some(shard.0), Some(Exact(revision.0)));
                WatchEvent { kind, key, key64, operation, shard, revision, ..blank }
            }
        })
    }

    fn encode(&self, mut event: WatchEvent) -> Vec<u8> {
        event.position = self.watch.resume_token();
        self.framing.encode(Some(&event.position), &event)
    }
}

impl HttpEventStreamProducer for WatchEventProducer {
    async fn next_chunk(&mut self) -> Result<Vec<u8>, String> {
        self.watch.authorize().map_err(|denied| denied.to_string())?;
        // The keys now change in another cluster.
        self.node.check_reads_served(false).map_err(|refusal| refusal.to_string())?;
        let first = self.watch.next_item().await.map_err(|stalled| stalled.to_string())?;
        let mut chunk = self.render(first);
        while chunk.len() < limits::EVENT_CHUNK_BYTES
            && let Some(item) = self.watch.next_buffered()
        {
            chunk.extend(self.render(Some(item)));
        }
        Ok(chunk)
    }

    fn final_chunk(self, reason: String) -> Vec<u8> {
        let (kind, reason) = (WatchEventKind::End, Some(reason));
        self.encode(WatchEvent { kind, reason, ..WatchEvent::default() })
    }
}
