//! One connection of a client, from its first request to the end.
//!
//! ```text
//!   request --> handler --> what it left of the body is skipped --> answer, in pieces --> idle
//!                  |                       |                             |                 |
//!           the client is gone     it is too much: the          it is too slow, or     it is let go:
//!                                  answer is the last          others need the room    hear it out
//! ```
//!
//! A client may have said all that it will say, and still want its answer. So nothing here takes an end
//! of what it says for its own end, but for a while after which no live client is still patient.

use std::io::ErrorKind;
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
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::App;
use super::auth::LastLogin;
use super::body::BodyReturn;
use super::capacity::{Client, ConnectionSlot};
use super::client_stream::{SharedReader, TimedWriter};
use super::listener::{Draining, HEAD_TIMEOUT, Phase, WRITE_TIMEOUT, reached};
use crate::tls::{self, ReadHalf, Stream};

/// Most bytes of a connection's buffer, which a request's head must fit in. No more of an answer are
/// handed to the HTTP library before it has sent some.
const BUFFER_BYTES_MAX: usize = 128 << 10;
/// Bytes of a large answer that are handed over at once.
const PIECE_BYTES: usize = 64 << 10;
/// How long a request goes on whose client has said that it says no more: once for an answer that
/// takes its time, and once more to be sure.
const GONE_TIMEOUT: Duration = Duration::from_secs(5);

/// Who asks.
#[derive(Debug)]
pub(super) struct Asker {
    pub(super) client: Arc<Client>,
    /// Says, beside that the node stops, that the client says no more.
    pub(super) draining: Draining,
    /// Whether everybody on the way can read what is said.
    pub(super) is_plain: bool,
    pub(super) last_login: LastLogin,
}

/// The client has gone before it had its answer.
#[derive(Debug, thiserror::Error)]
#[error("the client has gone")]
struct Gone;

/// The body of an answer on its way.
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
        () = slot.must_go() => Err(ErrorKind::TimedOut.into()),
    };
    match opened {
        Ok(stream) => converse(stream, &app, phase, &slot).await,
        Err(error) => tracing::debug!(%error, "a connection closed at once"),
    }
    app.metrics.connections.dec();
}

async fn converse(
    stream: Stream,
    app: &App,
    mut phase: watch::Receiver<Phase>,
    slot: &ConnectionSlot,
) {
    let is_plain = stream.is_plain();
    let (hears, says) = stream.into_split();
    let ear = SharedReader::new(hears);
    let io = TokioIo::new(join(ear.clone(), TimedWriter::new(says, WRITE_TIMEOUT)));
    let draining = Draining::new(phase.clone(), Some(ear.clone()));
    let asker =
        &Asker { client: Arc::clone(slot), draining, is_plain, last_login: LastLogin::default() };
    let (answered_in, ear, desk) = (&phase.clone(), &ear, &BodyReturn::new());
    let service = service_fn(|request: hyper::Request<Incoming>| async move {
        let has_body = !request.body().is_end_stream();
        let waits = has_body && request.headers().contains_key(EXPECT);
        asker.client.asks();
        let mut response = tokio::select! {
            biased;
            response = app.answer(request.map(|body| desk.lend(body)), asker) => response,
            () = gone(ear) => return Err(Gone),
        };
        let skipped = match has_body.then(|| desk.rest()).flatten() {
            Some(rest) => rest.skip(waits).await,
            None => true,
        };
        if !skipped || asker.client.is_spare || Phase::Draining <= *answered_in.borrow() {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        Ok(response.map(|body| Answer::new(body, Arc::clone(&asker.client))))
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
        () = slot.must_go() => None,
    };
    let was_idle = slot.is_idle();
    let ended = match ended {
        Some(ended) => ended,
        // It waits for nothing, or too slowly.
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
        () = ear.hear_out() => {}
        () = slot.must_go() => {}
    }
}

/// Waits until nobody can still want an answer.
async fn gone(ear: &SharedReader<ReadHalf>) {
    sleep(GONE_TIMEOUT).await;
    ear.ended().await;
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
            self.client.has_taken();
        }
        // A piece keeps the whole in memory. The last ones may stay with a client that takes no more.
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
                Ok(data) if BUFFER_BYTES_MAX < data.len() => {
                    self.client.takes(data.len());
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
        self.client.has_taken();
        self.client.is_answered();
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use http_body_util::BodyExt;

    use super::super::capacity::Capacity;
    use super::*;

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
}
