//! One client connection, from its first request to its close.
//!
//! ```text
//!   request --> handler --> unread body is discarded --> response, in pieces --> idle
//!                  |                    |                        |                 |
//!           client is gone      too much of it: the       stalled, and the     evicted:
//!                               response is the last      memory is needed     lingering close
//! ```
//!
//! End of input does not cancel a request, except after a timeout that no live client would wait
//! out. A client that half-closes still wants its response (as `nc -N` does), and cannot be told
//! from one that is gone until something is sent to it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::http::HeaderValue;
use axum::http::header::{CONNECTION, EXPECT};
use bytes::Bytes;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::join;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::app::{App, Caller, LastLogin};
use super::body::{BodyReturn, PolledFrame};
use super::capacity::SMALL_ANSWER_BYTES;
use super::head::{BUFFER_BYTES_MAX, HEAD_TIMEOUT};
use super::router::respond;
use crate::listener::{
    AcceptedSocket, ClientProtocol, ConnectionSlot, ConnectionState, ConnectionTable, Draining,
    SharedReader, ShutdownPhase, TimedWriter, linger,
};
use crate::tls::Stream;

/// Bytes of a large answer that are handed over at once.
const PIECE_BYTES: usize = 64 << 10;
/// How long a request may run after its client half-closed: twice what the slowest response takes.
const GONE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest lingering close.
const LINGER_TOTAL_MAX: Duration = Duration::from_secs(30);

/// The client disconnected before its response.
#[derive(Debug, thiserror::Error)]
#[error("the client has gone")]
struct Disconnected;

/// A response body being sent.
struct Answer {
    body: Body,
    /// What is left of a large piece of it.
    left: Bytes,
    client: Arc<ConnectionState>,
}

impl ClientProtocol for App {
    const NAME: &str = "HTTP";

    fn connections(&self) -> &Arc<ConnectionTable> {
        &self.capacity.connections
    }

    async fn serve(self: Arc<Self>, socket: AcceptedSocket, slot: ConnectionSlot) {
        self.metrics.connections.inc();
        let phase = socket.phase.clone();
        if let Some((stream, lacks_tls)) = socket.open(HEAD_TIMEOUT, slot.evicted()).await {
            serve_requests(stream, lacks_tls, &self, phase, &slot).await;
        }
        self.metrics.connections.dec();
    }
}

async fn serve_requests(
    stream: Stream,
    lacks_tls: bool,
    app: &Arc<App>,
    mut phase: watch::Receiver<ShutdownPhase>,
    slot: &ConnectionSlot,
) {
    let (read_half, write_half) = stream.into_split();
    let reader = SharedReader::new(read_half);
    let io = TokioIo::new(join(reader.clone(), TimedWriter::new(write_half)));
    let draining = Draining::new(phase.clone(), Some(reader.clone()));
    let stopping = Draining::new(phase.clone(), None);
    let caller = &Arc::new(Caller {
        client: Arc::clone(slot),
        draining,
        stopping,
        lacks_tls,
        last_login: LastLogin::default(),
    });
    let (answered_in, reader, body_return) = (&phase.clone(), &reader, &BodyReturn::new());
    let service = service_fn(|request: hyper::Request<Incoming>| async move {
        let has_body = !request.body().is_end_stream();
        let waits = has_body && request.headers().contains_key(EXPECT);
        caller.client.begin_request();
        let mut response = tokio::select! {
            biased;
            response = respond(app, caller, request.map(|body| body_return.lend(body))) => response,
            () = gone(reader) => return Err(Disconnected),
        };
        let skipped = match has_body.then(|| body_return.rest()).flatten() {
            Some(rest) => rest.skip(waits).await,
            None => true,
        };
        if !skipped || caller.client.is_spare || ShutdownPhase::Draining <= *answered_in.borrow() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response.map(|body| Answer::new(body, Arc::clone(&caller.client))))
    });
    let served = http1_builder().serve_connection(io, service);
    tokio::pin!(served);
    let ended = tokio::select! {
        biased;
        ended = &mut served => Some(ended),
        () = ShutdownPhase::Closing.reached(&mut phase) => None,
        () = slot.evicted() => None,
    };
    let was_idle = slot.is_idle();
    let ended = match ended {
        Some(ended) => ended,
        // Evicted while idle, or stalled.
        None if slot.is_silent() || slot.is_cut() => return,
        None => {
            served.as_mut().graceful_shutdown();
            let ended = served.await;
            if was_idle {
                return;
            }
            ended
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection broke");
    }
    let mut reader = reader.clone();
    tokio::select! {
        _ = timeout(LINGER_TOTAL_MAX, linger(&mut reader, u64::MAX)) => {}
        () = slot.evicted() => {}
    }
}

fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    builder.max_buf_size(BUFFER_BYTES_MAX).half_close(true);
    builder
}

/// Waits until the client has certainly given up.
async fn gone(reader: &SharedReader) {
    sleep(GONE_TIMEOUT).await;
    reader.ended().await;
    sleep(GONE_TIMEOUT).await;
}

impl Answer {
    fn new(body: Body, client: Arc<ConnectionState>) -> Self {
        Self { body, left: Bytes::new(), client }
    }

    /// Takes the next piece of what is left.
    fn piece(&mut self) -> Bytes {
        let left = self.left.len();
        let piece = self.left.split_to(left.min(PIECE_BYTES));
        if self.left.is_empty() {
            self.client.end_large_response();
        } else {
            self.client.took_piece();
        }
        // A slice keeps the whole buffer alive, and the last ones may be stuck with a stalled client.
        if left <= BUFFER_BYTES_MAX + PIECE_BYTES { Bytes::copy_from_slice(&piece) } else { piece }
    }
}

impl HttpBody for Answer {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        if self.left.is_empty() {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                ended => return Poll::Ready(ended),
            };
            match frame.into_data() {
                Ok(data) if SMALL_ANSWER_BYTES < data.len() => {
                    self.client.begin_large_response(data.len());
                    self.left = data;
                }
                Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        Poll::Ready(Some(Ok(Frame::data(self.piece()))))
    }

    fn is_end_stream(&self) -> bool {
        self.left.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (body, left) = (self.body.size_hint(), self.left.len() as u64);
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + left);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + left);
        }
        hint
    }
}

impl Drop for Answer {
    fn drop(&mut self) {
        self.client.end_large_response();
        self.client.end_request();
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use http_body_util::BodyExt;

    use super::*;
    use crate::http::capacity::Capacity;

    #[tokio::test]
    async fn a_large_answer_is_handed_over_in_pieces() {
        let capacity = Capacity::new(None, crate::memory::Memory::new(None));
        let slot = capacity
            .connections
            .enter(IpAddr::from([127, 0, 0, 1]), capacity.connections.permit().await);
        for length in [0, 1, BUFFER_BYTES_MAX, BUFFER_BYTES_MAX + 1, 1 << 20] {
            let bytes: Vec<u8> = (0..=250).cycle().take(length).collect();
            let mut answer = Answer::new(Body::from(bytes.clone()), Arc::clone(&slot));
            assert_eq!(answer.size_hint().exact(), Some(length as u64));
            let mut taken = Vec::new();
            while !answer.is_end_stream() {
                let frame = answer.frame().await.expect("there is more").expect("memory");
                let piece = frame.into_data().expect("bytes");
                assert!(piece.len() <= PIECE_BYTES || length <= BUFFER_BYTES_MAX);
                taken.extend_from_slice(&piece);
                assert_eq!(answer.size_hint().exact(), Some((length - taken.len()) as u64));
            }
            assert!(taken == bytes, "{length}");
        }
    }
}
