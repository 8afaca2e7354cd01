//! One connection, from its first command to the end.
//!
//! ```text
//!   read --> parser --> session: commands that came together --> answers --> sent, in pieces --> read
//!    |                                                                          |
//!    who is silent holds no memory                       who takes none is given up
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
use super::clients::{Client, Gone};
use super::parser::{Parser, ProtocolError, Request};
use super::port::Port;
use super::reply::Answers;
use super::session::Session;

/// How long a client may leave its answers unread.
const WRITE_TIMEOUT: Duration = Duration::from_secs(30);
/// Most bytes that are read at once, unless a word is known to be longer.
const READ_BYTES: usize = 64 << 10;
/// How long a client is heard out after its last answer: a socket that closes with unread bytes takes the answer back.
const SILENCE_MAX: Duration = Duration::from_secs(1);
/// How many times.
const HEARD_OUT_MAX: u32 = 100;

thread_local! {
    /// Where connections read to: one that nothing comes from needs no memory of its own.
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; READ_BYTES].into());
}

/// The way to a client and back.
#[derive(Debug)]
pub(super) struct Wire<S> {
    stream: S,
    client: Arc<Client>,
    input: BytesMut,
    pub(super) answers: Answers,
    pub(super) held: Held,
    /// Whether nothing more is read: the node stops, and the client has its answers.
    is_done: bool,
}

/// Commands that came together, and what makes the rest unreadable.
#[derive(Debug, Default)]
struct Heard {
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
    if converse(&mut wire, &mut session, &port).await.is_err() {
        tracing::debug!(address = %client.address(), "a Redis client has gone");
    }
}

async fn converse<S>(wire: &mut Wire<S>, session: &mut Session, port: &Port) -> Result<(), Gone>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let mut parser = Parser::default();
    loop {
        let Heard { requests, broken } = hear(&mut parser, &mut wire.input, session);
        let was_silent = requests.is_empty();
        if !was_silent {
            port.clients.asks(&wire.client);
            session.carry_out(requests, wire).await?;
            wire.held.carried_out();
        }
        if let Some(error) = broken {
            session.refuse(&format!("ERR {error}"), wire);
            wire.send(0).await?;
            wire.hear_out().await;
            return Ok(());
        }
        if session.has_quit() {
            wire.send(0).await?;
            // With TLS that says goodbye, or the client would take the end for a broken connection.
            return timeout(SILENCE_MAX, wire.stream.shutdown()).await.or(Err(Gone))?.or(Err(Gone));
        }
        let deadline = session.login_deadline();
        if !wire.answers.is_empty() {
            before(deadline, wire.send(0)).await?;
        } else if was_silent {
            // Only then: more may have come than is carried out at once.
            let told = session.tell(wire);
            wire.held.receive(parser.holds()).await?;
            before(deadline, wire.read(parser.lacks(), session.told(told))).await?;
        }
    }
}

/// Takes a step, unless the time to log in is over first.
async fn before(
    deadline: Option<Instant>,
    step: impl Future<Output = Result<(), Gone>>,
) -> Result<(), Gone> {
    match deadline {
        None => step.await,
        Some(deadline) if deadline <= Instant::now() => Err(Gone),
        Some(deadline) => timeout_at(deadline, Box::pin(step)).await.or(Err(Gone))?,
    }
}

/// Takes the commands that have come. A stranger's are taken one by one: the first may show who it is.
fn hear(parser: &mut Parser, input: &mut BytesMut, session: &Session) -> Heard {
    let mut heard = Heard::default();
    let is_stranger = session.is_stranger();
    let most = if is_stranger { 1 } else { limits::BATCH_CALLS_MAX };
    while heard.requests.len() < most {
        match parser.next(input, is_stranger) {
            Ok(Some(request)) => heard.requests.push(request),
            Ok(None) => break,
            Err(error) => {
                heard.broken = Some(error);
                break;
            }
        }
    }
    heard
}

impl<S: AsyncRead + Unpin> Wire<S> {
    /// Waits for more, or until there is something to tell. Fails once there will be no more.
    async fn read(&mut self, lacking: usize, told: impl Future<Output = ()>) -> Result<(), Gone> {
        if self.is_done {
            return Err(Gone);
        }
        let Self { stream, input, client, .. } = self;
        if input.is_empty() {
            // Who is silent needs no memory for it.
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
            read = read => if matches!(read, Ok(read) if 0 < read) { Ok(()) } else { Err(Gone) },
            () = client.must_leave() => Err(Gone),
            () = told => Ok(()),
        }
    }
}

impl<S: AsyncRead + Unpin> Wire<S> {
    /// Listens while the client waits for an answer, and returns once it has gone. What it sends meanwhile is kept for
    /// later: no more than is small, so that nothing is heard of the end of one that sends on.
    pub(super) async fn gone(&mut self) -> Gone {
        let Self { stream, input, .. } = self;
        while input.len() < SMALL_BYTES {
            if !matches!(by_scratch(stream, |read| input.extend_from_slice(read)).await, Ok(1..)) {
                return Gone;
            }
        }
        pending().await
    }
}

/// Reads, and has `take` do something with it. Returns how many bytes there were.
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
    /// Sends all answers, and keeps room for so many bytes of others. Fails if the client takes none for a while, or is
    /// cut off.
    pub(super) async fn send(&mut self, kept: usize) -> Result<(), Gone> {
        while !self.answers.is_empty() {
            let sent = timeout(WRITE_TIMEOUT, self.answers.send(&mut self.stream));
            tokio::select! {
                biased;
                sent = sent => if !matches!(sent, Ok(Ok(()))) { return Err(Gone) },
                () = self.client.cut_off() => return Err(Gone),
            }
        }
        self.held.keep(kept);
        self.is_done = self.client.is_dismissed();
        Ok(())
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Wire<S> {
    /// Says that there is no more to say, and listens until the client is silent.
    async fn hear_out(&mut self) {
        let mut left = HEARD_OUT_MAX;
        // One that has gone is silent, too.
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
