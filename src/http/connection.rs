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
//! out.
//!
//! The write half times out on a client that stops reading. The read half is also polled while a
//! response is prepared, and briefly after the last one.
//!
//! - A client that requests large values and never reads them would otherwise pin its connection
//!   and the value forever.
//! - A client that half-closes still wants its response (as `nc -N` does). It cannot be told from
//!   one that is gone until something is sent to it.
//! - Closing a socket with unread bytes resets it, which can destroy the last response. So the
//!   server half-closes and drains the input first (lingering close, RFC 9112, section 9.6).

use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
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
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf, join};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::App;
use super::auth::LastLogin;
use super::body::BodyReturn;
use super::capacity::{Client, ConnectionSlot, SMALL_ANSWER_BYTES};
use super::listener::{Draining, HEAD_TIMEOUT, Phase, WRITE_TIMEOUT, reached};
use crate::tls::{self, ReadHalf, Stream};

/// Maximum connection buffer, which a request head must fit in. It also bounds the unsent response
/// bytes given to the HTTP library.
pub(super) const BUFFER_BYTES_MAX: usize = 128 << 10;
/// Bytes of a large answer that are handed over at once.
const PIECE_BYTES: usize = 64 << 10;
/// How long a request may run after its client half-closed: twice what the slowest response takes.
const GONE_TIMEOUT: Duration = Duration::from_secs(5);

/// The client of a request.
#[derive(Debug)]
pub(super) struct Caller {
    pub(super) client: Arc<Client>,
    /// Signals that the node is stopping or the client has half-closed.
    pub(super) draining: Draining,
    /// Whether the connection is unencrypted.
    pub(super) is_plain: bool,
    pub(super) last_login: LastLogin,
}

/// The client disconnected before its response.
#[derive(Debug, thiserror::Error)]
#[error("the client has gone")]
struct Disconnected;

/// A response body being sent.
struct Answer {
    body: Body,
    /// What is left of a large piece of it.
    left: Bytes,
    client: Arc<Client>,
}

/// Serves a connection until it closes.
pub(super) async fn serve(
    stream: TcpStream,
    app: App,
    mut phase: watch::Receiver<Phase>,
    slot: ConnectionSlot,
) {
    app.metrics.connections.inc();
    let opening = async {
        stream.set_nodelay(true)?;
        timeout(HEAD_TIMEOUT, tls::accept(app.tls.as_ref(), stream)).await?
    };
    let opened = tokio::select! {
        biased;
        opened = opening => opened,
        () = reached(&mut phase, Phase::Closing) => Err(ErrorKind::TimedOut.into()),
        () = slot.evicted() => Err(ErrorKind::TimedOut.into()),
    };
    match opened {
        Ok(stream) => serve_requests(stream, &app, phase, &slot).await,
        Err(error) => tracing::debug!(%error, "a connection closed at once"),
    }
    app.metrics.connections.dec();
}

async fn serve_requests(
    stream: Stream,
    app: &App,
    mut phase: watch::Receiver<Phase>,
    slot: &ConnectionSlot,
) {
    let is_plain = stream.is_plain();
    let (read_half, write_half) = stream.into_split();
    let reader = SharedReader::new(read_half);
    let io = TokioIo::new(join(reader.clone(), TimedWriter::new(write_half, WRITE_TIMEOUT)));
    let draining = Draining::new(phase.clone(), Some(reader.clone()));
    let caller =
        &Caller { client: Arc::clone(slot), draining, is_plain, last_login: LastLogin::default() };
    let (answered_in, reader, body_return) = (&phase.clone(), &reader, &BodyReturn::new());
    let service = service_fn(|request: hyper::Request<Incoming>| async move {
        let has_body = !request.body().is_end_stream();
        let waits = has_body && request.headers().contains_key(EXPECT);
        caller.client.begin_request();
        let mut response = tokio::select! {
            biased;
            response = app.answer(request.map(|body| body_return.lend(body)), caller) => response,
            () = gone(reader) => return Err(Disconnected),
        };
        let skipped = match has_body.then(|| body_return.rest()).flatten() {
            Some(rest) => rest.skip(waits).await,
            None => true,
        };
        if !skipped || caller.client.is_spare || Phase::Draining <= *answered_in.borrow() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response.map(|body| Answer::new(body, Arc::clone(&caller.client))))
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(BUFFER_BYTES_MAX)
        .half_close(true)
        .serve_connection(io, service);
    tokio::pin!(served);
    let ended = tokio::select! {
        biased;
        ended = &mut served => Some(ended),
        () = reached(&mut phase, Phase::Closing) => None,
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
    tokio::select! {
        () = reader.linger() => {}
        () = slot.evicted() => {}
    }
}

/// Waits until the client has certainly given up.
async fn gone(reader: &SharedReader<ReadHalf>) {
    sleep(GONE_TIMEOUT).await;
    reader.ended().await;
    sleep(GONE_TIMEOUT).await;
}

impl Answer {
    fn new(body: Body, client: Arc<Client>) -> Self {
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

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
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

/// Lingering close: how long to wait for more input.
const LINGER_IDLE_MAX: Duration = Duration::from_secs(1);
/// Lingering close: the total time limit.
const LINGER_TOTAL_MAX: Duration = Duration::from_secs(30);
/// Size of the buffer for discarded input.
const DISCARD_BYTES: usize = 16 << 10;

/// The write half: a write fails if it stalls for too long.
#[derive(Debug)]
pub(super) struct TimedWriter<W> {
    stream: W,
    patience: Duration,
    /// Runs while a write is stalled.
    stalled: Pin<Box<Sleep>>,
    stands: bool,
}

/// The read half, shared by its clones.
#[derive(Debug)]
pub(super) struct SharedReader<R>(Arc<Mutex<R>>);

impl<W> TimedWriter<W> {
    /// Wraps `stream` with this write timeout.
    pub(super) fn new(stream: W, patience: Duration) -> Self {
        Self { stream, patience, stalled: Box::pin(sleep(patience)), stands: false }
    }

    /// Passes on the result of a write, or fails if it stalled for too long.
    fn bounded<T>(
        &mut self,
        polled: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.stands = false;
            return polled;
        }
        if !self.stands {
            self.stands = true;
            self.stalled.as_mut().reset(Instant::now() + self.patience);
        }
        ready!(self.stalled.as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(ErrorKind::TimedOut, "the client takes nothing")))
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for TimedWriter<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.bounded(polled, context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.bounded(polled, context)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.bounded(polled, context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.bounded(polled, context)
    }
}

impl<R> SharedReader<R> {
    /// Wraps the read half.
    pub(super) fn new(stream: R) -> Self {
        Self(Arc::new(Mutex::new(stream)))
    }

    fn stream(&self) -> MutexGuard<'_, R> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<R: AsyncRead + Unpin> SharedReader<R> {
    /// Discards input until the client closes, pauses, or exceeds the time limit.
    pub(super) async fn linger(&self) {
        let last = Instant::now() + LINGER_TOTAL_MAX;
        let hear = || {
            poll_fn(|context| {
                let mut scrap = [0; DISCARD_BYTES];
                let mut heard = ReadBuf::new(&mut scrap);
                ready!(Pin::new(&mut *self.stream()).poll_read(context, &mut heard))?;
                Poll::Ready(io::Result::Ok(heard.filled().len()))
            })
        };
        while Instant::now() < last
            && matches!(timeout(LINGER_IDLE_MAX, hear()).await, Ok(Ok(heard)) if 0 < heard)
        {
        }
    }
}

impl SharedReader<ReadHalf> {
    /// Waits until the client half-closes or disconnects. Unread input hides that.
    pub(super) async fn ended(&self) {
        poll_fn(|context| {
            match ready!(self.stream().poll_peek(context)) {
                Ok(false) | Err(_) => Poll::Ready(()),
                // The task that reads it gets the next wake-up.
                Ok(true) => Poll::Pending,
            }
        })
        .await;
    }
}

impl<R> Clone for SharedReader<R> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<R: AsyncRead + Unpin> AsyncRead for SharedReader<R> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream()).poll_read(context, buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use http_body_util::BodyExt;
    use tokio::io::AsyncWriteExt;

    use super::*;
    use crate::http::capacity::Capacity;

    #[tokio::test]
    async fn a_large_answer_is_handed_over_in_pieces() {
        let capacity = Capacity::new(None, crate::memory::Memory::new(None));
        let slot = capacity.enter(IpAddr::from([127, 0, 0, 1]), capacity.place().await);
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

    #[tokio::test(start_paused = true)]
    async fn a_client_that_takes_nothing_is_given_up() {
        let (near, _far) = tokio::io::duplex(64);
        let mut stream = TimedWriter::new(near, Duration::from_secs(30));
        let started = Instant::now();
        let error = stream.write_all(&[0; 1_000]).await.expect_err("nobody reads");
        assert_eq!(error.kind(), ErrorKind::TimedOut);
        assert_eq!(started.elapsed().as_secs(), 30);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_is_served_however_long_it_takes() {
        let (near, mut far) = tokio::io::duplex(64);
        let reader = async {
            let mut taken = 0;
            while taken < 1_000 {
                sleep(Duration::from_secs(20)).await;
                taken += tokio::io::AsyncReadExt::read(&mut far, &mut [0; 64]).await.expect("open");
            }
        };
        let mut stream = TimedWriter::new(near, Duration::from_secs(30));
        let (written, ()) = tokio::join!(stream.write_all(&[0; 1_000]), reader);
        written.expect("it moved every 20 seconds");
    }

    #[tokio::test(start_paused = true)]
    async fn connection_is_drained_until_closed_silent_or_too_long() {
        for (pause_ms, pieces, closes, tenths) in
            [(900, 5, true, 45), (900, 5, false, 46), (1_100, 5, true, 10), (500, 99, false, 300)]
        {
            let (near, mut far) = tokio::io::duplex(64);
            let client = async move {
                for _ in 0..pieces {
                    // It may have been given up.
                    if far.write_all(&[0; 64]).await.is_err() {
                        return None;
                    }
                    sleep(Duration::from_millis(pause_ms)).await;
                }
                Some(far).filter(|_| !closes)
            };
            let started = Instant::now();
            let heard = async move { SharedReader::new(near).linger().await };
            let took = async {
                heard.await;
                started.elapsed().as_millis() / 100
            };
            let (took, _far) = tokio::join!(took, client);
            assert_eq!(took, tenths, "{pause_ms} {pieces} {closes}");
        }
    }
}
