//! Responses that stream JSON events: as server-sent events if the client accepts them, else as NDJSON.
//!
//! # Invariants
//!
//! 1. The next chunk is produced only when the connection can take it, so a client that stops
//!    reading holds one chunk plus the connection's buffer until the write timeout closes it.
//! 2. A stream that the node ends has a last event that says why.

use std::convert::Infallible;

use axum::body::Body;
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use futures_util::stream::{self, StreamExt};
use serde::Serialize;
use steadfast_client::api::bulk::NDJSON;
use steadfast_client::api::problem::Problem;
use steadfast_codec::limits;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::http::problem::ErrorCode;
use crate::listener::DrainSignal;

pub(in crate::http) const EVENT_STREAM: &str = "text/event-stream";

static STREAMS: Semaphore = Semaphore::const_new(limits::EVENT_STREAMS_MAX);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventFraming {
    ServerSent,
    Ndjson,
}

pub(super) trait HttpEventStreamProducer: Send + 'static {
    /// Waits for the next chunk, or returns why there is none. Cancelling the call loses nothing.
    fn next_chunk(&mut self) -> impl Future<Output = Result<Vec<u8>, String>> + Send;

    /// Whether the last chunk ended with a whole event.
    fn is_between_events(&self) -> bool {
        true
    }

    fn final_chunk(self, reason: String) -> Vec<u8>;
}

pub(super) struct AdmittedEventStream {
    pub(super) framing: EventFraming,
    draining: DrainSignal,
    _permit: SemaphorePermit<'static>,
}

impl EventFraming {
    pub(super) fn from_accept_header(headers: &HeaderMap) -> Self {
        let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let mut types = values.flat_map(|value| value.split([',', ';']));
        let is_named = types.any(|it| it.trim().eq_ignore_ascii_case(EVENT_STREAM));
        if is_named { Self::ServerSent } else { Self::Ndjson }
    }

    /// Returns what comes before and after the JSON of an event.
    pub(super) fn delimiters(self) -> (&'static [u8], &'static [u8]) {
        match self {
            Self::ServerSent => (b"data: ", b"\n\n"),
            Self::Ndjson => (b"", b"\n"),
        }
    }

    pub(super) fn stream_response(self, body: Body) -> Response {
        let media = match self {
            Self::ServerSent => EVENT_STREAM,
            Self::Ndjson => NDJSON,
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
    pub(super) fn encode(self, id: Option<&str>, event: &impl Serialize) -> Vec<u8> {
        let id = id.filter(|_| self == Self::ServerSent);
        let mut out = id.map_or_else(Vec::new, |id| format!("id: {id}\n").into_bytes());
        let (before, after) = self.delimiters();
        out.extend_from_slice(before);
        serde_json::to_writer(&mut out, event).expect("an event has only strings and numbers");
        out.extend_from_slice(after);
        out
    }
}

impl AdmittedEventStream {
    pub(super) fn admit(headers: &HeaderMap, draining: &DrainSignal) -> Result<Self, Box<Problem>> {
        let _permit = STREAMS.try_acquire().map_err(|_none_left| {
            let detail = format!("{} event streams are already open", limits::EVENT_STREAMS_MAX);
            let hint = "close one, or use another node";
            ErrorCode::Overloaded.with_hint(detail, hint)
        })?;
        Ok(Self { framing: EventFraming::from_accept_header(headers), draining: draining.clone(), _permit })
    }

    pub(super) fn respond(self, first: Vec<u8>, source: impl HttpEventStreamProducer) -> Response {
        let framing = self.framing;
        let rest = stream::unfold(Some((self, source)), |open| async move {
            let (mut stream, mut source) = open?;
            let chunk = tokio::select! {
                biased;
                () = stream.draining.wait_for_drain_or_client_eof(), if source.is_between_events() => {
                    Err("the node or the connection is closing".to_owned())
                }
                chunk = source.next_chunk() => chunk,
            };
            Some(match chunk {
                Ok(chunk) => (chunk, Some((stream, source))),
                Err(reason) => (source.final_chunk(reason), None),
            })
        });
        let chunks = stream::iter([first]).chain(rest).map(Ok::<_, Infallible>);
        framing.stream_response(Body::from_stream(chunks))
    }
}
