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
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use steadfast_raft::replica::write::returning::as_one_client;
use tokio::io::join;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::app::{CachedLogin, HttpConnectionContext, HttpSharedState};
use super::body::{PolledFrame, UnreadBodySlot};
use super::head::{BUFFER_BYTES_MAX, HEAD_TIMEOUT};
use super::host::PlainConnection;
use super::router::respond;
use super::timer::ReusedTimer;
use crate::listener::{
    AcceptedSocket, ClientProtocolServer, ConnectionSlot, ConnectionTable, ConnectionTableEntry, DrainSignal,
    SharedSocketReadHalf, ShutdownPhase, TimeoutWriter, drain_before_close,
};
use crate::tls::MaybeTlsStream;

/// Bytes of a large response that are handed over at once.
const WRITE_CHUNK_BYTES: usize = 64 << 10;
/// How long a request may run after its client half-closed: twice what the slowest response takes.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest lingering close.
const LINGER_TOTAL_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, thiserror::Error)]
#[error("the client has gone")]
struct HttpClientDisconnected;

struct SendProgressTrackingBody {
    body: Body,
    /// What is left of a large piece of the body.
    remaining: Bytes,
    client: Arc<ConnectionTableEntry>,
}

impl ClientProtocolServer for HttpSharedState {
    const NAME: &str = "HTTP";

    fn connections(&self) -> &Arc<ConnectionTable> {
        &self.capacity.connections
    }

    async fn serve(self: Arc<Self>, socket: AcceptedSocket, slot: ConnectionSlot) {
        self.metrics.connections.inc();
        let phase = socket.phase.clone();
        let remote = socket.remote.ip();
        let local = socket.local;
        if let Some((stream, lacks_tls)) = socket.configure_and_handshake(HEAD_TIMEOUT, slot.wait_for_eviction()).await
        {
            let plain = stream.is_plaintext().then_some(PlainConnection { remote, local, lacks_tls });
            serve_requests(stream, plain, &self, phase, &slot).await;
        }
        self.metrics.connections.dec();
    }
}

async fn serve_requests(
    stream: MaybeTlsStream,
    plain: Option<PlainConnection>,
    app: &Arc<HttpSharedState>,
    mut phase: watch::Receiver<ShutdownPhase>,
    slot: &ConnectionSlot,
) {
    let (read_half, write_half) = tokio::io::split(stream);
    let reader = SharedSocketReadHalf::new(read_half);
    let io = TokioIo::new(join(reader.clone(), TimeoutWriter::new(write_half)));
    let draining = DrainSignal::new(phase.clone(), Some(reader.clone()));
    let stopping = DrainSignal::new(phase.clone(), None);
    let caller = &Arc::new(HttpConnectionContext {
        client: Arc::clone(slot),
        draining,
        stopping,
        plain,
        last_login: CachedLogin::default(),
    });
    let answered_in = &phase.clone();
    let (reader, timer) = (&reader, &ReusedTimer::new());
    let body_return = &UnreadBodySlot::new();
    let service = service_fn(|request: hyper::Request<Incoming>| async move {
        let has_body = !request.body().is_end_stream();
        let waits = has_body && request.headers().contains_key(EXPECT);
        caller.client.begin_request();
        let mut response = tokio::select! {
            biased;
            response = respond(app, caller, request.map(|body| body_return.lend(body))) => response,
            () = wait_for_disconnect(reader, timer) => return Err(HttpClientDisconnected),
        };
        let skipped = match has_body.then(|| body_return.take_unread()).flatten() {
            Some(rest) => rest.try_discard_rest(waits).await,
            None => true,
        };
        if !skipped || caller.client.is_spare || ShutdownPhase::Draining <= *answered_in.borrow() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response.map(|body| SendProgressTrackingBody::new(body, Arc::clone(&caller.client))))
    });
    let served = http1_builder().serve_connection(io, service);
    tokio::pin!(served);
    // In this set they are polled only when they are woken, not at each step of each request.
    let interruptions = FuturesUnordered::from_iter([
        ShutdownPhase::Closing.wait_until_reached(&mut phase).left_future(),
        slot.wait_for_eviction().right_future(),
    ]);
    let ended = tokio::select! {
        biased;
        ended = as_one_client(&mut served) => Some(ended),
        _ = interruptions.into_future() => None,
    };
    let was_idle = slot.is_idle();
    let ended = match ended {
        Some(ended) => ended,
        // Evicted while idle, or stalled.
        None if slot.has_had_no_request() || slot.is_aborted() => return,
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
        biased;
        _ = timeout(LINGER_TOTAL_MAX, drain_before_close(&mut reader, u64::MAX)) => {}
        () = slot.wait_for_eviction() => {}
    }
}

fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder.timer(ReusedTimer::new()).header_read_timeout(HEAD_TIMEOUT);
    builder.max_buf_size(BUFFER_BYTES_MAX).half_close(true);
    builder
}

/// Waits until the client has certainly given up.
async fn wait_for_disconnect(reader: &SharedSocketReadHalf, timer: &ReusedTimer) {
    timer.until(Instant::now() + HALF_CLOSE_TIMEOUT).await;
    reader.wait_for_eof().await;
    sleep(HALF_CLOSE_TIMEOUT).await;
}

impl SendProgressTrackingBody {
    fn new(body: Body, client: Arc<ConnectionTableEntry>) -> Self {
        Self { body, remaining: Bytes::new(), client }
    }

    fn next_chunk(&mut self) -> Bytes {
        let left = self.remaining.len();
        let piece = self.remaining.split_to(left.min(WRITE_CHUNK_BYTES));
        if self.remaining.is_empty() {
            self.client.end_large_response();
        } else {
            self.client.record_send_progress();
        }
        // A slice keeps the whole buffer alive, and the last ones may be stuck with a stalled client.
        if left <= BUFFER_BYTES_MAX + WRITE_CHUNK_BYTES { Bytes::copy_from_slice(&piece) } else { piece }
    }
}

impl HttpBody for SendProgressTrackingBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> PolledFrame {
        if self.remaining.is_empty() {
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                ended => return Poll::Ready(ended),
            };
            match frame.into_data() {
                Ok(data) if !self.client.is_small_response(data.len()) => {
                    self.client.begin_large_response(data.len());
                    self.remaining = data;
                }
                Ok(data) => return Poll::Ready(Some(Ok(Frame::data(data)))),
                Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
            }
        }
        Poll::Ready(Some(Ok(Frame::data(self.next_chunk()))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining.is_empty() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        let (body, left) = (self.body.size_hint(), self.remaining.len() as u64);
        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + left);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + left);
        }
        hint
    }
}

impl Drop for SendProgressTrackingBody {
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
    use crate::http::capacity::HttpResourceBudgets;

    #[tokio::test]
    async fn a_large_response_is_written_in_chunks() {
        let capacity = HttpResourceBudgets::new(None, crate::memory::ClientMemoryPools::new(None));
        let slot = capacity
            .connections
            .register(IpAddr::from([127, 0, 0, 1]), capacity.connections.acquire_permit_evicting_idle().await);
        for length in [0, 1, BUFFER_BYTES_MAX, BUFFER_BYTES_MAX + 1, 1 << 20] {
            let bytes: Vec<u8> = (0..=250).cycle().take(length).collect();
            let mut response = SendProgressTrackingBody::new(Body::from(bytes.clone()), Arc::clone(&slot));
            assert_eq!(response.size_hint().exact(), Some(length as u64));
            let mut taken = Vec::new();
            while !response.is_end_stream() {
                let frame = response.frame().await.expect("there is more").expect("memory");
                let piece = frame.into_data().expect("bytes");
                assert!(piece.len() <= WRITE_CHUNK_BYTES || length <= BUFFER_BYTES_MAX);
                taken.extend_from_slice(&piece);
                assert_eq!(response.size_hint().exact(), Some((length - taken.len()) as u64));
            }
            assert!(taken == bytes, "{length}");
        }
    }
}
