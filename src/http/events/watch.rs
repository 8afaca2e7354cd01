//! `GET /v1/watch`: the changes of keys with a prefix.

use axum::extract::Request;
use axum::http::{HeaderMap, Uri};
use steadfast_cli::api::number::Exact;
use steadfast_cli::api::ops::text_or_base64;
use steadfast_cli::api::problem::Problem;
use steadfast_cli::api::watch::{WatchEvent, WatchEventKind};
use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_raft::service::Node;
use steadfast_raft::service::watch::{Item, Watch, WatchError};
use steadfast_state::keyspace::event::{Effect, Event};
use tokio::time::Instant;

use super::stream::{EventStream, Framing, Source};
use crate::http::app::{App, Caller};
use crate::http::problem::{ErrorCode, RequestKind, request_error};
use crate::http::query::{Name, Query};
use crate::http::response::Handled;

const KNOWN: [Name; 4] = [Name::After, Name::Prefix, Name::Prefix64, Name::Timeout];

struct Watcher {
    watch: Watch,
    framing: Framing,
}

/// Streams changes of keys.
pub(in crate::http) async fn serve(app: &App, caller: &Caller, request: Request) -> Handled {
    let (head, _body) = request.into_parts();
    let query = Query::parse(&head.uri, &KNOWN)?;
    let prefix = query.bytes(Name::Prefix, Name::Prefix64)?.unwrap_or_default();
    let deadline = Instant::now() + query.timeout(limits::READ_TIMEOUT_DEFAULT)?;
    // A stream that failed to open has ended with an empty position.
    let after = after(&query, &head.headers).filter(|after| !after.is_empty());
    let stream = EventStream::admit(&head.headers, &caller.draining)?;
    let watch = app.node.watch(prefix, after.as_deref(), deadline).await;
    let watch = watch.map_err(|error| refusal(error, &app.node))?;
    let watcher = Watcher { watch, framing: stream.framing };
    Ok(stream.respond(watcher.render(None), watcher))
}

/// Returns the position after which a request resumes.
fn after(query: &Query<'_>, headers: &HeaderMap) -> Option<String> {
    // A browser reconnects to the same URL, so the header is the newer of the two.
    let last_id = headers.get("last-event-id").filter(|id| !id.is_empty());
    let last_id = last_id.map(|id| String::from_utf8_lossy(id.as_bytes()).into_owned());
    last_id.or_else(|| query.get(Name::After).map(str::to_owned))
}

/// Returns the position that a request asks for, or an empty one.
pub(super) fn position(uri: &Uri, headers: &HeaderMap) -> String {
    Query::parse(uri, &KNOWN).ok().and_then(|query| after(&query, headers)).unwrap_or_default()
}

fn refusal(error: WatchError, node: &Node) -> Box<Problem> {
    match error {
        WatchError::BadPosition => {
            let hint = "send the position of an event unchanged, or watch without one and read the keys again";
            ErrorCode::BadParameter.with_hint(error.to_string(), hint)
        }
        WatchError::Unavailable(refusal) => {
            request_error(&RequestError::NotApplied(refusal), RequestKind::Read, &node.status())
        }
    }
}

impl Watcher {
    /// Turns what the watch has just yielded into bytes.
    fn render(&self, item: Option<Item>) -> Vec<u8> {
        let blank = WatchEvent::default();
        self.encode(match item {
            None => WatchEvent { kind: WatchEventKind::Progress, ..blank },
            Some(Item::Gap(shard)) => {
                WatchEvent { kind: WatchEventKind::Gap, shard: Some(shard.0), ..blank }
            }
            Some(Item::Event(shard, Event { key, effect, operation, revision })) => {
                let kind = match effect {
                    Effect::Put { .. } => WatchEventKind::Put,
                    Effect::Deleted | Effect::Emptied => WatchEventKind::Delete,
                    Effect::Expired => WatchEventKind::Expired,
                    Effect::Evicted => WatchEventKind::Evicted,
                };
                let (key, key64) = text_or_base64(key.as_bytes());
                let operation = (!operation.is_empty()).then(|| operation.into_owned());
                let (shard, revision) = (Some(shard.0), Some(Exact(revision.0)));
                WatchEvent { kind, key, key64, operation, shard, revision, ..blank }
            }
        })
    }

    fn encode(&self, mut event: WatchEvent) -> Vec<u8> {
        event.position = self.watch.position();
        self.framing.encode(Some(&event.position), &event)
    }
}

impl Source for Watcher {
    async fn chunk(&mut self) -> Result<Vec<u8>, String> {
        self.watch.permit().map_err(|denied| denied.to_string())?;
        let first = self.watch.next().await.map_err(|stalled| stalled.to_string())?;
        let mut chunk = self.render(first);
        while chunk.len() < limits::EVENT_CHUNK_BYTES
            && let Some(item) = self.watch.next_buffered()
        {
            chunk.extend(self.render(Some(item)));
        }
        Ok(chunk)
    }

    fn end(self, reason: String) -> Vec<u8> {
        let (kind, reason) = (WatchEventKind::End, Some(reason));
        self.encode(WatchEvent { kind, reason, ..WatchEvent::default() })
    }
}
