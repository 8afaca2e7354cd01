//! Responses that stream JSON events: as server-sent events if the client accepts them, else as NDJSON.
//!
//! # Invariants
//!
//! 1. The next chunk is produced only when the connection can take it, so a client that stops
//!    reading holds one chunk plus the connection's buffer until the write timeout closes it.
//! 2. A stream that the node ends has a last event that says why.
//! 3. A client of server-sent events never gets an error status for a transient failure: see [`Reconnect`].

use std::convert::Infallible;

use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;
use steadfast_cli::api::bulk::NDJSON;
use steadfast_cli::api::channel::{ChannelEvent, ChannelEventKind};
use steadfast_cli::api::problem::Problem;
use steadfast_cli::api::watch::{WatchEvent, WatchEventKind};
use steadfast_codec::limits;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::problem::ErrorCode;
use super::routes::Route;
use crate::listener::Draining;

pub(super) mod channels;
pub(super) mod watch;

/// The media type of server-sent events.
pub(super) const EVENT_STREAM: &str = "text/event-stream";

static STREAMS: Semaphore = Semaphore::const_new(limits::EVENT_STREAMS_MAX);

/// How events are delimited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Framing {
    ServerSent,
    Lines,
}

/// Where the events of a stream come from.
trait Source: Send + 'static {
    /// Waits for the next chunk, or returns why there is none. Cancelling the call loses nothing.
    fn chunk(&mut self) -> impl Future<Output = Result<Vec<u8>, String>> + Send;

    /// Whether the last chunk ended with a whole event.
    fn is_between_events(&self) -> bool {
        true
    }

    /// Returns the last chunk.
    fn end(self, reason: String) -> Vec<u8>;
}

/// A stream that was admitted and has not begun.
struct EventStream {
    framing: Framing,
    draining: Draining,
    _permit: SemaphorePermit<'static>,
}

/// Keeps a browser's `EventSource` alive. It reconnects after a stream has ended, but gives up for
/// good at any status other than 200. So a transient failure is sent as a stream that ends at once.
pub(super) enum Reconnect {
    /// A watch, and the position that it asked for, if any.
    Watch(String),
    Subscription,
}

impl Reconnect {
    /// Returns one for a request for server-sent events.
    pub(super) fn of(route: &Route, request: &Request) -> Option<Self> {
        let is_server_sent = || Framing::accepted(request.headers()) == Framing::ServerSent;
        match route.name {
            "watch" if is_server_sent() => {
                Some(Self::Watch(watch::position(request.uri(), request.headers())))
            }
            "subscribe" if is_server_sent() => Some(Self::Subscription),
            _ => None,
        }
    }

    /// Returns the response that replaces a problem, unless a retry would meet it again.
    pub(super) fn instead_of(self, problem: &Problem) -> Option<Response> {
        if !matches!(problem.status, 429 | 503) {
            return None;
        }
        let (framing, reason) = (Framing::ServerSent, Some(problem.detail.clone()));
        // Without an id, so that the browser keeps its last one.
        let event = match self {
            Self::Watch(position) => {
                let kind = WatchEventKind::End;
                framing
                    .encode(None, &WatchEvent { kind, reason, position, ..WatchEvent::default() })
            }
            Self::Subscription => {
                let kind = ChannelEventKind::End;
                framing.encode(None, &ChannelEvent { kind, reason, ..ChannelEvent::default() })
            }
        };
        Some(framing.response(event.into()))
    }
}

impl Framing {
    fn accepted(headers: &HeaderMap) -> Self {
        let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let mut types = values.flat_map(|value| value.split([',', ';']));
        let is_named = types.any(|it| it.trim().eq_ignore_ascii_case(EVENT_STREAM));
        if is_named { Self::ServerSent } else { Self::Lines }
    }

    /// Returns what comes before and after the JSON of an event.
    fn delimiters(self) -> (&'static [u8], &'static [u8]) {
        match self {
            Self::ServerSent => (b"data: ", b"\n\n"),
            Self::Lines => (b"", b"\n"),
        }
    }

    fn response(self, body: Body) -> Response {
        let media = match self {
            Self::ServerSent => EVENT_STREAM,
            Self::Lines => NDJSON,
        };
        let mut response = Response::new(body);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(media));
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        // Otherwise nginx buffers the events.
        headers.insert("x-accel-buffering", HeaderValue::from_static("no"));
        response
    }

    /// Encodes an event. It has no name, so that a browser's `onmessage` gets every type, gaps included.
    fn encode(self, id: Option<&str>, event: &impl Serialize) -> Vec<u8> {
        let id = id.filter(|_| self == Self::ServerSent);
        let mut out = id.map_or_else(Vec::new, |id| format!("id: {id}\n").into_bytes());
        let (before, after) = self.delimiters();
        out.extend_from_slice(before);
        serde_json::to_writer(&mut out, event).expect("an event has only strings and numbers");
        out.extend_from_slice(after);
        out
    }
}

impl EventStream {
    fn admit(headers: &HeaderMap, draining: &Draining) -> Result<Self, Box<Problem>> {
        let _permit = STREAMS.try_acquire().map_err(|_none_left| {
            let detail = format!("{} event streams are already open", limits::EVENT_STREAMS_MAX);
            let hint = "close one, or use another node";
            ErrorCode::Overloaded.with_hint(detail, hint)
        })?;
        Ok(Self { framing: Framing::accepted(headers), draining: draining.clone(), _permit })
    }

    fn respond(self, first: Vec<u8>, source: impl Source) -> Response {
        let framing = self.framing;
        let rest = stream::unfold(Some((self, source)), |open| async move {
            let (mut stream, mut source) = open?;
            let chunk = tokio::select! {
                biased;
                () = stream.draining.begun(), if source.is_between_events() => {
                    Err("the node or the connection is closing".to_owned())
                }
                chunk = source.chunk() => chunk,
            };
            Some(match chunk {
                Ok(chunk) => (chunk, Some((stream, source))),
                Err(reason) => (source.end(reason), None),
            })
        });
        let chunks = stream::iter([first]).chain(rest).map(Ok::<_, Infallible>);
        framing.response(Body::from_stream(chunks))
    }
}
