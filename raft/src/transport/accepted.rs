//! Inbound connections: the peer sends requests, and this node responds.

use std::io;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use steadfast_codec::limits;
use steadfast_codec::types::{Boot, GroupId, NodeId};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::unconstrained;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::closing::{End, GOODBYE_TIMEOUT, hang_up, say_goodbye};
use super::dialled::{check_newest, is_end, report, silent};
use super::exchange::{self, Exchange};
use super::frame::{
    ANSWER, BODY_BYTES_MAX, Frame, FrameReader, GO_AWAY, GOODBYE, Kind, Outgoing, REFUSED, Reason,
    Refused,
};
use super::handshake::{self, Caller};
use super::hello::{self, Hello, Member, Message, Purpose, RefusalMessage};
use super::peer_state::{Newest, PeerState};
use super::refusal::{Code, Refusal};
use super::{Incoming, Inner};
use crate::sys::net::{Address, Listener, Stream};
use crate::sys::runtime::watch;

/// Accepts connections, until the transport closes.
pub(super) async fn listen(inner: Arc<Inner>, mut listener: Box<dyn Listener>) {
    let handshakes = Arc::new(Semaphore::new(limits::HANDSHAKES_INFLIGHT_MAX));
    let mut closing = inner.closing.subscribe();
    let (mut number, mut was_refused) = (0, false);
    loop {
        let accepted = tokio::select! {
            biased;
            () = told(&mut closing) => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                // Log only once: without a free descriptor, accept fails until another connection ends.
                if !was_refused {
                    tracing::warn!(%error, "cannot accept peer connections; retrying");
                }
                was_refused = true;
                sleep(limits::REDIAL_MIN).await;
                continue;
            }
        };
        was_refused = false;
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            tracing::warn!(from, "too many unfinished handshakes");
            continue;
        };
        number += 1;
        let answering = answer(Arc::clone(&inner), stream, from, (permit, number));
        inner.keep(answering);
    }
}

/// Waits until the transport closes.
async fn told(closing: &mut watch::Receiver<bool>) {
    // An error means that the transport was dropped, which is equivalent.
    closing.wait_for(|closing| *closing).await.ok();
}

/// Runs the handshake and serves requests until the connection ends.
async fn answer(
    inner: Arc<Inner>,
    mut stream: Stream,
    from: String,
    (permit, number): (OwnedSemaphorePermit, u64),
) {
    let shaken = timeout(limits::HANDSHAKE_TIMEOUT, shake(&inner, &mut stream)).await;
    drop(permit);
    let hello = match shaken {
        Ok(Ok(hello)) => hello,
        Ok(Err(end)) => return turned_away(&inner, &from, &end),
        Err(_late) => return tracing::debug!(from, "handshake took too long"),
    };
    let member = hello.presented.member;
    let node = member.map_or(NodeId::default(), |member| member.node);
    let is_peer = hello.purpose != Purpose::Bootstrap;
    let known = is_peer.then(|| inner.meet(node, &hello.presented.peer)).flatten();
    if let Some(known) = &known {
        known.note(&hello.presented);
        if hello.purpose == Purpose::Requests {
            known.newest.send_modify(|newest| newest.connection = number);
            known.redial.notify_one();
        }
    }
    let purpose = hello.purpose;
    let about = RemoteEnd { node, member, purpose, number, boot: hello.presented.start().boot };
    let end = serve(&inner, known.as_deref(), about, stream).await;
    if purpose == Purpose::Bootstrap {
        return tracing::debug!(from, %end, "bootstrap connection closed");
    }
    let is_news = inner.is_news(&from, &end);
    report(&inner, node, &Address(from), &end, is_news);
}

/// Logs that a caller did not get past the handshake.
fn turned_away(inner: &Inner, from: &str, end: &End) {
    match end {
        // A port probe, or a caller that has reached the node at another address.
        End::Lost(_) | End::Answered => tracing::debug!(from, %end, "no handshake"),
        End::Told(..) | End::Closing(_) if !inner.is_news(from, end) => {
            tracing::debug!(from, %end, "handshake failed again");
        }
        // During bootstrap the nodes do not all know each other yet.
        End::Closing(Refusal { code: Code::Stranger | Code::WrongCluster, .. }) => {
            tracing::info!(from, %end, "not accepted yet");
        }
        End::Told(..) | End::Closing(_) => tracing::warn!(from, %end, "handshake failed"),
    }
}

/// Identifies and authenticates the caller, then accepts or rejects it.
async fn shake(inner: &Inner, stream: &mut Stream) -> Result<Hello, End> {
    let mut caller = Caller::new(&inner.token, stream);
    let hello = match caller.greet(&*inner.net).await {
        Ok(hello) => hello,
        Err(End::Closing(refusal)) => {
            // Unauthenticated, so it learns the reason and nothing else.
            let refusing = RefusalMessage { member: None, refusal: refusal.clone() };
            hello::send(&mut stream.writer, &Message::Refusal(refusing)).await?;
            return Err(closed(stream, refusal).await);
        }
        Err(end) => return Err(end),
    };
    let own = (inner.callbacks.present)();
    match judge_caller(inner, &own, &hello) {
        Ok(()) => {
            let to = hello.presented.member.map(|member| member.node);
            let answer = Hello { purpose: hello.purpose, to, presented: own };
            caller.answer(&Message::Hello(answer)).await?;
            Ok(hello)
        }
        Err(refusal) => {
            let refusing = RefusalMessage { member: own.member, refusal: refusal.clone() };
            caller.answer(&Message::Refusal(refusing)).await?;
            Err(closed(caller.stream(), refusal).await)
        }
    }
}

/// Closes a rejected caller's connection, once it has received the reason.
async fn closed(stream: &mut Stream, refusal: Refusal) -> End {
    let mut reader = FrameReader::new(&mut stream.reader);
    drop(timeout(GOODBYE_TIMEOUT, hang_up(&mut stream.writer, &mut reader)).await);
    End::Closing(refusal)
}

fn judge_caller(inner: &Inner, own: &hello::PeerInfo, hello: &Hello) -> Result<(), Refusal> {
    let node = hello.presented.member.map(|member| member.node);
    let known = node.is_some_and(|node| inner.known(node).is_some());
    // A node with a stale map must accept members that it does not know yet, as Raft requires.
    let is_news = node.is_some_and(|node| (inner.callbacks.is_news)(node));
    if hello.purpose != Purpose::Bootstrap
        && hello.presented.member.map(|member| member.cluster)
            == own.member.map(|member| member.cluster)
        && let Some(node) = node.filter(|node| !known && (inner.callbacks.has_left)(*node))
    {
        return Err(Refusal::left(node));
    }
    handshake::check_caller(own, hello, known || is_news)?;
    match hello.purpose {
        Purpose::Bootstrap => Ok(()),
        Purpose::Requests | Purpose::Snapshot => (inner.callbacks.accept)(&hello.presented),
    }
}

/// The remote node, and the purpose of its connection.
struct RemoteEnd {
    node: NodeId,
    member: Option<Member>,
    purpose: Purpose,
    number: u64,
    boot: Boot,
}

async fn serve(
    inner: &Arc<Inner>,
    known: Option<&PeerState>,
    about: RemoteEnd,
    stream: Stream,
) -> End {
    // A caller without a node id cannot be superseded, so this never changes.
    let nobody = watch::Sender::default();
    let newest = known.map_or_else(|| nobody.subscribe(), |known| known.newest.subscribe());
    let mut answering = InboundConnection {
        inner,
        known,
        about,
        newest,
        reader: FrameReader::new(stream.reader),
        outgoing: Outgoing::default(),
        running: FuturesUnordered::new(),
        running_bytes: 0,
        heard: Instant::now(),
        closing: inner.closing.subscribe(),
        hearing: Receiving::Open,
    };
    let mut writer = stream.writer;
    let Err(end) = answering.run(&mut writer).await;
    if let End::Closing(refusal) = &end {
        say_goodbye(answering.outgoing, &mut writer, &mut answering.reader, refusal).await;
    }
    end
}

type Answer = Result<Bytes, Refused>;

/// A request that was executed or rejected.
struct Done {
    group: GroupId,
    correlation: u64,
    /// Bytes of its body.
    bytes: usize,
    answer: Answer,
}

/// A connection on which this node serves requests.
struct InboundConnection<'a> {
    inner: &'a Arc<Inner>,
    known: Option<&'a PeerState>,
    about: RemoteEnd,
    newest: watch::Receiver<Newest>,
    reader: FrameReader<Box<dyn AsyncRead + Send + Unpin>>,
    outgoing: Outgoing,
    /// Requests in progress.
    running: FuturesUnordered<BoxFuture<'static, Done>>,
    /// Bytes of their bodies.
    running_bytes: usize,
    heard: Instant,
    closing: watch::Receiver<bool>,
    hearing: Receiving,
}

/// The receive state of an inbound connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Receiving {
    /// More may come.
    Open,
    /// The peer was asked to stop sending: the requests in flight are the last.
    Last,
    /// All have come.
    Done,
}

impl InboundConnection<'_> {
    async fn run<W>(&mut self, writer: &mut W) -> Result<std::convert::Infallible, End>
    where
        W: AsyncWrite + Unpin,
    {
        let mut tick = interval(limits::EXCHANGE_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            while self.has_room() && self.start_next().await? {}
            if self.hearing == Receiving::Done
                && self.running.is_empty()
                && self.outgoing.is_empty()
            {
                return Err(End::Answered);
            }
            let listens = self.has_room() && self.hearing != Receiving::Done;
            tokio::select! {
                biased;
                _changed = self.newest.changed() => self.check_newest()?,
                _now = tick.tick() => self.check_silence()?,
                () = told(&mut self.closing), if self.hearing == Receiving::Open => self.go_away(),
                written = self.outgoing.flush(writer), if !self.outgoing.is_empty() => written?,
                Some(done) = self.running.next(), if self.takes_responses() => {
                    // Other responses are often almost ready, and one write costs the same for all.
                    tokio::task::yield_now().await;
                    self.finish(done);
                }
                read = self.reader.fill(), if listens => self.hear(read)?,
            }
        }
    }

    /// Whether another request may start. If not, the peer's queue fills instead (back-pressure).
    fn has_room(&self) -> bool {
        self.running.len() < limits::FRAMES_INFLIGHT_MAX
            && self.running_bytes < limits::SEND_QUEUE_BYTES_MAX
            && self.outgoing.bytes() < limits::SEND_QUEUE_BYTES_MAX
    }

    /// Whether requests in progress may go on. A small request can have a large response, which takes no memory until
    /// it is built, and then delays every acknowledgement behind it.
    fn takes_responses(&self) -> bool {
        self.outgoing.bytes() < limits::RESPONSES_QUEUED_BYTES_MAX
    }

    /// Asks the peer to stop sending requests.
    fn go_away(&mut self) {
        self.hearing = Receiving::Last;
        let (group, body) = (GroupId::default(), Bytes::new());
        self.outgoing.push(Frame { kind: GO_AWAY, group, correlation: 0, body });
    }

    fn hear(&mut self, read: io::Result<()>) -> Result<(), End> {
        if self.hearing == Receiving::Last && is_end(&read) && self.reader.is_empty() {
            self.hearing = Receiving::Done;
            return Ok(());
        }
        read?;
        self.heard = Instant::now();
        if let Some(known) = self.known {
            known.hear();
        }
        Ok(())
    }

    /// Starts the next fully received request; returns whether there was one.
    async fn start_next(&mut self) -> Result<bool, End> {
        let Some(frame) = self.reader.next()? else { return Ok(false) };
        let Frame { kind, group, correlation, body } = frame;
        if kind == GOODBYE {
            return Err(End::Told(Refusal::decode(body)?, self.about.member));
        }
        let kind = match self.kind(kind) {
            Ok(Kind::Exchange) => {
                let answer = self.exchange(body)?;
                self.push(group, correlation, Ok(answer));
                return Ok(true);
            }
            Ok(Kind::Sightings) => {
                let taken =
                    exchange::decode_addresses(body).map(|seen| self.inner.take_sightings(seen));
                self.push(group, correlation, taken.map(|()| Bytes::new()).map_err(Refused::from));
                return Ok(true);
            }
            Ok(kind) => kind,
            Err(refused) => {
                self.push(group, correlation, Err(refused));
                return Ok(true);
            }
        };
        let bytes = body.len();
        let incoming = Incoming { from: self.about.node, kind, group, body };
        let mut handling = (self.inner.callbacks.handle)(incoming);
        // Poll once immediately, so that what it enqueues keeps the order of arrival. Bypass tokio's budget: once a
        // burst exhausts it, channels with capacity report none, and the waiting requests then resume in any order.
        match futures_util::poll!(unconstrained(&mut handling)) {
            Poll::Ready(answer) => self.push(group, correlation, answer),
            Poll::Pending => {
                self.running_bytes += bytes;
                self.running.push(Box::pin(async move {
                    Done { group, correlation, bytes, answer: handling.await }
                }));
            }
        }
        Ok(true)
    }

    /// Returns the kind of a request, if it may come over this connection.
    fn kind(&self, tag: u8) -> Result<Kind, Refused> {
        let kind = Kind::from_tag(tag).ok_or_else(|| {
            Refused::new(Reason::UnknownKind, format!("requests of kind {tag} are unknown here"))
        })?;
        let bootstrap = matches!(kind, Kind::Claim | Kind::Release | Kind::Found);
        if bootstrap != (self.about.purpose == Purpose::Bootstrap) {
            let text = format!("{kind:?} does not belong on this connection");
            return Err(Refused::new(Reason::UnknownKind, text));
        }
        Ok(kind)
    }

    fn exchange(&self, body: Bytes) -> Result<Bytes, End> {
        let exchange = Exchange::decode(body)?;
        let taken = (self.inner.callbacks.take_exchange)(self.about.node, &exchange);
        taken.map_err(End::Closing)?;
        let mut own = (self.inner.callbacks.make_exchange)();
        // In the version of the request, which the peer certainly reads.
        own.health.take_if(|_| exchange.health.is_none());
        Ok(own.encode())
    }

    /// Queues a response, and any others that are ready.
    fn finish(&mut self, done: Done) {
        let mut next = Some(done);
        while let Some(done) = next {
            self.running_bytes -= done.bytes;
            self.push(done.group, done.correlation, done.answer);
            if !self.takes_responses() {
                return;
            }
            next = self.running.next().now_or_never().flatten();
        }
    }

    fn push(&mut self, group: GroupId, correlation: u64, answer: Answer) {
        let (kind, body) = match answer {
            Ok(body) => (ANSWER, body),
            Err(refused) => (REFUSED, refused.encode()),
        };
        assert!(body.len() <= BODY_BYTES_MAX, "answers are bounded by those who make them");
        self.outgoing.push(Frame { kind, group, correlation, body });
    }

    fn check_newest(&mut self) -> Result<(), End> {
        let newest = *self.newest.borrow_and_update();
        check_newest(self.about.boot, newest)?;
        if self.about.purpose == Purpose::Requests && self.about.number < newest.connection {
            let text = "a newer connection replaced this one";
            return Err(End::Closing(Refusal::new(Code::Replaced, text)));
        }
        Ok(())
    }

    fn check_silence(&self) -> Result<(), End> {
        if limits::PEER_SILENCE_MAX <= self.heard.elapsed() {
            return Err(silent(self.about.node));
        }
        Ok(())
    }
}
