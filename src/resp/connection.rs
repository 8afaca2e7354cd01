//! A connection's read, execute and write loop.
//!
//! ```text
//!   read --> parser --> session: one pipeline of commands -------> replies --> sent, in pieces --> read
//!    |                                                                          |
//!    an idle client has no buffer                        a client that stops reading is dropped
//! ```

use std::cell::RefCell;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use bytes::BytesMut;
use steadfast_raft::limits;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, timeout, timeout_at};

use super::capacity::{Held, SMALL_BYTES};
use super::clients::{Client, Disconnected};
use super::parser::{Parser, ProtocolError, Request};
use super::port::Port;
use super::reply::Answers;
use super::session::Session;

/// How long a client may leave its replies unread.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Most bytes per read, unless an argument is known to be longer.
const READ_BYTES: usize = 64 << 10;
/// Timeout per read while draining input at the end: closing a socket with unread bytes can lose the last reply.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// Most such reads.
const DRAIN_READS_MAX: u32 = 100;

thread_local! {
    /// The shared read buffer, so that an idle connection needs none of its own.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// A client's socket and buffers.
#[derive(Debug)]
pub(super) struct Wire<S> {
    stream: S,
    client: Arc<Client>,
    input: BytesMut,
    pub(super) answers: Answers,
    pub(super) held: Held,
    /// Whether reading has ended: the node is stopping, and all replies are sent.
    is_done: bool,
}

/// Pipelined commands, and the protocol error that follows them, if any.
#[derive(Debug, Default)]
struct Received {
    requests: Vec<Request>,
    broken: Option<ProtocolError>,
}

/// Serves a connection until it closes.
pub(super) async fn serve<S>(stream: S, port: Arc<Port>, client: Arc<Client>)
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let held = Held::nothing(&port.capacity, &port.clients, &client);
    let (input, answers) = (BytesMut::new(), Answers::default());
    let mut wire =
        Wire { stream, client: Arc::clone(&client), input, answers, held, is_done: false };
    let mut session = Session::new(Arc::clone(&port), Arc::clone(&client));
    if serve_commands(&mut wire, &mut session, &port).await.is_err() {
        tracing::debug!(address = %client.address(), "a Redis client has gone");
    }
}

async fn serve_commands<S>(
    wire: &mut Wire<S>,
    session: &mut Session,
    port: &Port,
) -> Result<(), Disconnected>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut parser = Parser::default();
    loop {
        let Received { requests, broken } = parse_requests(&mut parser, &mut wire.input, session);
        let was_silent = requests.is_empty();
        if !was_silent {
            port.clients.asks(&wire.client);
            session.execute(requests, wire).await?;
            wire.held.executed();
        }
        if let Some(error) = broken {
            session.refuse(&format!("ERR {error}"), wire);
            wire.send(0).await?;
            wire.drain_input().await;
            return Ok(());
        }
        if session.has_quit() {
            wire.send(0).await?;
            // With TLS this sends close_notify; without that the client would see a broken connection.
            return timeout(SILENCE_MAX, wire.stream.shutdown())
                .await
                .or(Err(Disconnected))?
                .or(Err(Disconnected));
        }
        let deadline = session.login_deadline();
        if !wire.answers.is_empty() {
            before(deadline, wire.send(0)).await?;
        } else if was_silent {
            // Only now: the input may hold more commands than one batch.
            let has_messages = session.write_replies(wire);
            wire.held.receive(parser.holds()).await?;
            before(deadline, wire.read(parser.lacks(), session.messages_ready(has_messages)))
                .await?;
        }
    }
}

/// Runs a step, unless the login deadline passes first.
async fn before(
    deadline: Option<Instant>,
    step: impl Future<Output = Result<(), Disconnected>>,
) -> Result<(), Disconnected> {
    match deadline {
        None => step.await,
        Some(deadline) if deadline <= Instant::now() => Err(Disconnected),
        Some(deadline) => timeout_at(deadline, Box::pin(step)).await.or(Err(Disconnected))?,
    }
}

/// Parses buffered commands; one at a time before login, since the first may authenticate the client.
fn parse_requests(parser: &mut Parser, input: &mut BytesMut, session: &Session) -> Received {
    let mut received = Received::default();
    let needs_login = session.needs_login();
    let most = if needs_login { 1 } else { limits::BATCH_CALLS_MAX };
    while received.requests.len() < most {
        match parser.next(input, needs_login) {
            Ok(Some(request)) => received.requests.push(request),
            Ok(None) => break,
            Err(error) => {
                received.broken = Some(error);
                break;
            }
        }
    }
    received
}

impl<S: AsyncRead + Unpin> Wire<S> {
    /// Waits for more input, or for a message to push. Fails at the end of input.
    async fn read(
        &mut self,
        lacking: usize,
        messages_ready: impl Future<Output = ()>,
    ) -> Result<(), Disconnected> {
        if self.is_done {
            return Err(Disconnected);
        }
        let Self { stream, input, client, .. } = self;
        if input.is_empty() {
            // An idle connection needs no input buffer.
            *input = BytesMut::new();
        }
        let read = async {
            if lacking <= READ_BYTES {
                return by_scratch(stream, |read| input.extend_from_slice(read)).await;
            }
            input.reserve(lacking);
            stream.read_buf(input).await
        };
        tokio::select! {
            biased;
            read = read => if matches!(read, Ok(read) if 0 < read) { Ok(()) } else { Err(Disconnected) },
            () = client.must_leave() => Err(Disconnected),
            () = messages_ready => Ok(()),
        }
    }
}

impl<S: AsyncRead + Unpin> Wire<S> {
    /// Returns when a client that is waiting for a reply disconnects. Input is buffered meanwhile, up to the
    /// small-buffer limit; if a client sends more than that, its disconnect goes unnoticed.
    pub(super) async fn gone(&mut self) -> Disconnected {
        let Self { stream, input, .. } = self;
        while input.len() < SMALL_BYTES {
            if !matches!(by_scratch(stream, |read| input.extend_from_slice(read)).await, Ok(1..)) {
                return Disconnected;
            }
        }
        pending().await
    }
}

/// Reads into the shared buffer and passes the bytes to `take`. Returns their count.
async fn by_scratch(
    stream: &mut (impl AsyncRead + Unpin),
    mut take: impl FnMut(&[u8]),
) -> io::Result<usize> {
    poll_fn(|context| {
        SCRATCH.with_borrow_mut(|scratch| {
            let mut read = ReadBuf::new(scratch);
            ready!(Pin::new(&mut *stream).poll_read(context, &mut read))?;
            take(read.filled());
            Poll::Ready(Ok(read.filled().len()))
        })
    })
    .await
}

impl<S: AsyncWrite + Unpin> Wire<S> {
    /// Sends all replies, keeping `kept` bytes reserved for later ones. Fails if the client stops reading for too long,
    /// or is disconnected.
    pub(super) async fn send(&mut self, kept: usize) -> Result<(), Disconnected> {
        while !self.answers.is_empty() {
            let sent = timeout(WRITE_TIMEOUT, self.answers.send(&mut self.stream));
            tokio::select! {
                biased;
                sent = sent => if !matches!(sent, Ok(Ok(()))) { return Err(Disconnected) },
                () = self.client.cut_off() => return Err(Disconnected),
            }
        }
        self.held.keep(kept);
        self.is_done = self.client.is_dismissed();
        Ok(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    /// Shuts down the write side, and drains input until the client goes quiet.
    async fn drain_input(&mut self) {
        let mut left = DRAIN_READS_MAX;
        // If it has disconnected, there is nothing to drain.
        if self.stream.shutdown().await.is_err() {
            return;
        }
        while 0 < left
            && let Ok(Ok(1..)) = timeout(SILENCE_MAX, by_scratch(&mut self.stream, |_| {})).await
        {
            left -= 1;
        }
    }
}
