//! Outbound connections: this node sends requests, and the peer responds.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use steadfast_codec::limits;
use steadfast_codec::types::{Boot, GroupId, NodeId};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::Inner;
use super::closing::{End, say_goodbye};
use super::connect::{self, ConnectError, Connection};
use super::exchange::{self, Exchange};
use super::frame::{FrameReader, GO_AWAY, GOODBYE, Kind, Outgoing};
use super::hello::{Member, Purpose};
use super::link::{Link, Waiting};
use super::peer_state::{Newest, PeerState};
use super::refusal::{Code, Refusal};
use crate::sys::net::Address;
use crate::sys::runtime::{self, watch};

/// Keeps one connection to a peer, for ever.
pub(super) async fn keep(inner: Arc<Inner>, known: Arc<PeerState>) {
    let mut try_number = 0;
    loop {
        let reached = tokio::select! {
            biased;
            reached = connect::connect(&inner, &known, Purpose::Requests) => reached,
            () = known.moved.notified() => continue,
        };
        let (address, end, is_news) = match reached {
            Ok(connection) => {
                let address = connection.address.clone();
                tracing::info!(peer = %known.node, %address, "connected");
                known.reached();
                try_number = 0;
                let opened = known.link.open();
                known.set_connected(Some(Instant::now()));
                let end = serve(&inner, &known, &known.link, connection).await;
                known.set_connected(None);
                drop(opened);
                if let End::Lost(_) = &end {
                    (inner.callbacks.lost)(known.node);
                }
                // Report the loss now, not only after the next attempt fails.
                known.missed_at(&address, &end);
                (address, end, true)
            }
            Err(ConnectError { address, end }) => {
                let is_news = known.missed_at(&address, &end);
                (address, end, is_news)
            }
        };
        report(&inner, known.node, &address, &end, is_news);
        let pause = pause(try_number);
        try_number = try_number.saturating_add(1);
        drop(timeout(pause, known.redial.notified()).await);
    }
}

/// Returns the delay before the next attempt: bounded exponential backoff, half of it jitter.
fn pause(try_number: u32) -> Duration {
    let longest = limits::REDIAL_MIN.saturating_mul(1 << try_number.min(16));
    longest.min(limits::REDIAL_MAX).mul_f64(runtime::random().random_range(0.5..1.0))
}

/// Logs the end of a connection to `address`, and stops the node if a peer demands it.
pub(super) fn report(inner: &Inner, peer: NodeId, address: &Address, end: &End, is_news: bool) {
    match end {
        End::Lost(error) => tracing::debug!(%peer, %address, %error, "no connection"),
        End::Answered => tracing::info!(%peer, %address, %end, "connection closed"),
        End::Told(refusal, Some(_)) if refusal.stops() => inner.stop(refusal),
        End::Told(..) | End::Closing(_) if !is_news => {
            tracing::debug!(%peer, %address, %end, "connection refused again");
        }
        // During bootstrap the nodes do not all know each other yet.
        End::Told(Refusal { code: Code::Stranger | Code::WrongCluster, .. }, _) => {
            tracing::info!(%peer, %address, %end, "not accepted yet");
        }
        End::Told(..) | End::Closing(_) => {
            tracing::warn!(%peer, %address, %end, "connection refused");
        }
    }
}

/// Sends requests and delivers responses, until the connection ends.
pub(super) async fn serve(
    inner: &Inner,
    known: &PeerState,
    link: &Link,
    connection: Connection,
) -> End {
    let Connection { stream, member, boot, .. } = connection;
    let mut asking = OutboundConnection {
        inner,
        known,
        link,
        member,
        boot,
        newest: known.newest.subscribe(),
        reader: FrameReader::new(stream.reader),
        outgoing: Outgoing::default(),
        heard: Instant::now(),
        exchange: None,
        exchange_asked: Instant::now(),
        sending: Sending::Open,
    };
    let mut writer = stream.writer;
    let Err(end) = asking.run(&mut writer).await;
    if let End::Closing(refusal) = &end {
        say_goodbye(asking.outgoing, &mut writer, &mut asking.reader, refusal).await;
    }
    end
}

/// A connection on which this node sends requests.
struct OutboundConnection<'a> {
    inner: &'a Inner,
    known: &'a PeerState,
    link: &'a Link,
    member: Option<Member>,
    boot: Boot,
    newest: watch::Receiver<Newest>,
    reader: FrameReader<Box<dyn AsyncRead + Send + Unpin>>,
    outgoing: Outgoing,
    heard: Instant,
    /// The pending response to the last exchange.
    exchange: Option<Waiting>,
    /// When that exchange was sent.
    exchange_asked: Instant,
    sending: Sending,
}

/// The send state of an outbound connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Sending {
    /// More may come.
    Open,
    /// The acceptor wants no more: what is queued is the last.
    Last,
    /// All are sent, and the acceptor knows; answers are still to come.
    Done,
}

/// The loop only ends with an error.
type Never = std::convert::Infallible;

impl OutboundConnection<'_> {
    async fn run<W>(&mut self, writer: &mut W) -> Result<Never, End>
    where
        W: AsyncWrite + Unpin,
    {
        let mut tick = interval(limits::EXCHANGE_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if self.outgoing.is_empty() {
                self.link.drain(&mut self.outgoing);
            }
            let idle = self.outgoing.is_empty();
            if idle && self.sending == Sending::Last {
                writer.shutdown().await?;
                self.sending = Sending::Done;
            }
            tokio::select! {
                biased;
                _changed = self.newest.changed() => self.check_newest()?,
                _now = tick.tick() => self.tick()?,
                written = self.outgoing.flush(writer), if !idle => written?,
                read = self.reader.fill() => self.read(read)?,
                () = self.link.queued(), if idle => {}
                answer = answered(&mut self.exchange) => self.take_exchange(answer)?,
                () = self.known.tell.notified(), if self.exchange.is_none() => self.ask_exchange(),
            }
        }
    }

    fn read(&mut self, read: io::Result<()>) -> Result<(), End> {
        if self.sending == Sending::Done && is_end(&read) && self.link.is_answered() {
            return Err(End::Answered);
        }
        read?;
        self.heard = Instant::now();
        self.known.hear();
        while let Some(frame) = self.reader.next()? {
            match frame.kind {
                GOODBYE => return Err(End::Told(Refusal::decode(frame.body)?, self.member)),
                GO_AWAY => {
                    self.link.close();
                    self.sending = self.sending.max(Sending::Last);
                }
                _answer => self.link.answer(frame)?,
            }
        }
        Ok(())
    }

    fn tick(&mut self) -> Result<(), End> {
        if limits::PEER_SILENCE_MAX <= self.heard.elapsed() {
            return Err(silent(self.known.node));
        }
        if self.exchange.is_none() {
            self.ask_exchange();
        }
        Ok(())
    }

    fn ask_exchange(&mut self) {
        let mut own = (self.inner.callbacks.make_exchange)();
        own.health.take_if(|_| !self.known.reports_health());
        let asked = self.link.request(Kind::Exchange, GroupId::default(), own.encode());
        (self.exchange, self.exchange_asked) = (asked.ok(), Instant::now());
        // The response is ignored: the peer may not know this kind of request.
        let seen = exchange::encode_addresses(&self.inner.sightings(self.known.node));
        drop(self.link.request(Kind::Sightings, GroupId::default(), seen));
    }

    fn take_exchange(&mut self, answer: Option<bytes::Bytes>) -> Result<(), End> {
        self.exchange = None;
        let Some(body) = answer else { return Ok(()) };
        self.known.note_round_trip(self.exchange_asked.elapsed());
        let exchange = Exchange::decode(body)?;
        let taken = (self.inner.callbacks.take_exchange)(self.known.node, &exchange);
        taken.map_err(End::Closing)
    }

    fn check_newest(&mut self) -> Result<(), End> {
        check_newest(self.boot, *self.newest.borrow_and_update())
    }
}

/// Whether the peer has closed its side of the stream.
pub(super) fn is_end(read: &io::Result<()>) -> bool {
    read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof)
}

/// Waits for the response to an exchange, for ever if none is in flight.
async fn answered(exchange: &mut Option<Waiting>) -> Option<bytes::Bytes> {
    match exchange {
        Some(waiting) => waiting.await.ok(),
        None => std::future::pending().await,
    }
}

/// Rejects a process that a newer boot has superseded, and a node that has left.
pub(super) fn check_newest(boot: Boot, newest: Newest) -> Result<(), End> {
    if newest.gone {
        let text = "this node is no longer in the cluster's list";
        return Err(End::Closing(Refusal::new(Code::Stranger, text)));
    }
    if boot < newest.boot {
        let later = newest.boot;
        let text = format!("boot {later} of this directory has started; this is boot {boot}");
        return Err(End::Closing(Refusal::new(Code::OldBoot, text)));
    }
    Ok(())
}

/// Gives up on a silent peer.
pub(super) fn silent(node: NodeId) -> End {
    let text = format!("{node} was silent for {} s", limits::PEER_SILENCE_MAX.as_secs());
    End::Closing(Refusal::new(Code::Silent, text))
}
