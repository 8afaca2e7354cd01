//! Inbound connections: the peer sends requests, and this node responds.

use std::io;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use steadfast_codec::limits;
use steadfast_codec::types::{BootNumber, GroupId, NodeId};
use steadfast_sys::net::{PeerAddress, PeerListener, PeerStream};
use steadfast_sys::runtime::watch;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::unconstrained;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use super::closing::{DisconnectReason, GOODBYE_TIMEOUT, send_goodbye, shutdown_and_drain};
use super::exchange::{self, PeerStatusMessage};
use super::frame::{
    BODY_BYTES_MAX, FrameWriteBuffer, GO_AWAY, GOODBYE, PeerFrame, PeerFrameReader, PeerRefusalReason, PeerRequestKind,
    PeerRequestRefusal, REFUSED, RESPONSE,
};
use super::handshake::{self, HandshakeAcceptor};
use super::hello::{self, ConnectionPurpose, HandshakeHello, HandshakeMessage, HandshakeRefusalMessage, MemberId};
use super::offload::RequestOffloader;
use super::outbound::{check_boot_is_current, idle_timeout_error, is_eof, log_disconnect_maybe_stop_node};
use super::peer_state::{PeerState, SeenBoot};
use super::pieces::ResponseSplitter;
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use super::release::check_peer_release;
use super::token::PresentedToken;
use super::{IncomingPeerRequest, PeerTransportInner};

pub(super) async fn accept_connections(inner: Arc<PeerTransportInner>, mut listener: Box<dyn PeerListener>) {
    let handshakes = Arc::new(Semaphore::new(limits::HANDSHAKES_INFLIGHT_MAX));
    let mut closing = inner.closing.subscribe();
    let (mut number, mut was_refused) = (0, false);
    loop {
        let accepted = tokio::select! {
            biased;
            () = wait_for_close(&mut closing) => return,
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
                sleep(limits::RECONNECT_BACKOFF_MIN).await;
                continue;
            }
        };
        was_refused = false;
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            tracing::warn!(from, "too many unfinished handshakes");
            continue;
        };
        number += 1;
        let answering = handle_connection(Arc::clone(&inner), stream, from, (permit, number));
        inner.spawn_owned_task(answering);
    }
}

async fn wait_for_close(closing: &mut watch::LatestValueReceiver<bool>) {
    // An error means that the transport was dropped, which is equivalent.
    closing.wait_for(|closing| *closing).await.ok();
}

/// Runs the handshake and serves requests until the connection ends.
async fn handle_connection(
    inner: Arc<PeerTransportInner>,
    mut stream: PeerStream,
    from: String,
    (permit, number): (OwnedSemaphorePermit, u64),
) {
    let shaken = timeout(limits::HANDSHAKE_TIMEOUT, accept_handshake(&inner, &mut stream)).await;
    drop(permit);
    let (hello, token) = match shaken {
        Ok(Ok(accepted)) => accepted,
        Ok(Err(end)) => return log_rejected_caller(&inner, &from, &end),
        Err(_late) => return tracing::debug!(from, "handshake took too long"),
    };
    let member = hello.info.member;
    let node = member.map_or(NodeId::default(), |member| member.node);
    let is_peer = hello.purpose != ConnectionPurpose::Bootstrap;
    let known = is_peer.then(|| inner.get_or_add_peer(node, &hello.info.peer)).flatten();
    if let Some(known) = &known {
        known.record_handshake(&hello.info);
        if hello.purpose == ConnectionPurpose::Requests {
            known.newest.send_modify(|newest| newest.connection = number);
            known.redial.notify_one();
        }
    }
    let purpose = hello.purpose;
    let about = InboundPeerInfo { node, member, purpose, number, boot: hello.info.current_boot().boot, token };
    let end = serve_inbound(Arc::clone(&inner), known, about, stream).await;
    if purpose == ConnectionPurpose::Bootstrap {
        return tracing::debug!(from, ?purpose, %end, "connection closed");
    }
    let is_news = inner.should_log_rejection(&from, &end);
    log_disconnect_maybe_stop_node(&inner, node, &PeerAddress(from), &end, is_news);
}

fn log_rejected_caller(inner: &PeerTransportInner, from: &str, end: &DisconnectReason) {
    match end {
        // A port probe, or a caller that has reached the node at another address.
        DisconnectReason::Lost(_) | DisconnectReason::Drained => tracing::debug!(from, %end, "no handshake"),
        DisconnectReason::ClosedByPeer(..) | DisconnectReason::ClosedLocally(_)
            if !inner.should_log_rejection(from, end) =>
        {
            tracing::debug!(from, %end, "handshake failed again");
        }
        // During bootstrap the nodes do not all know each other yet.
        DisconnectReason::ClosedLocally(ConnectionRefusal {
            code: ConnectionRefusalCode::Stranger | ConnectionRefusalCode::WrongCluster,
            ..
        }) => {
            tracing::info!(from, %end, "not accepted yet");
        }
        DisconnectReason::ClosedByPeer(..) | DisconnectReason::ClosedLocally(_) => {
            tracing::warn!(from, %end, "handshake failed")
        }
    }
}

/// Identifies and authenticates the caller, then accepts or rejects it.
async fn accept_handshake(
    inner: &PeerTransportInner,
    stream: &mut PeerStream,
) -> Result<(HandshakeHello, PresentedToken), DisconnectReason> {
    let mut caller = HandshakeAcceptor::new(&inner.token, stream);
    let hello = match caller.authenticate_dialler(&*inner.net).await {
        Ok(hello) => hello,
        Err(DisconnectReason::ClosedLocally(refusal)) => {
            // Unauthenticated, so it learns the reason and nothing else.
            let refusing = HandshakeRefusalMessage { member: None, refusal: refusal.clone() };
            hello::send_message(&mut stream.writer, &HandshakeMessage::Refusal(refusing)).await?;
            return Err(drain_and_close_after_refusal(stream, refusal).await);
        }
        Err(end) => return Err(end),
    };
    let own = (inner.callbacks.handshake_info)();
    match validate_caller(inner, &own, &hello) {
        Ok(()) => {
            let to = hello.info.member.map(|member| member.node);
            let response = HandshakeHello { purpose: hello.purpose, to, info: own };
            caller.send_response_and_mac(&HandshakeMessage::Hello(response)).await?;
            Ok((hello, caller.token()))
        }
        Err(refusal) => {
            let refusing = HandshakeRefusalMessage { member: own.member, refusal: refusal.clone() };
            caller.send_response_and_mac(&HandshakeMessage::Refusal(refusing)).await?;
            Err(drain_and_close_after_refusal(caller.stream(), refusal).await)
        }
    }
}

/// Closes a rejected caller's connection, once it has received the reason.
async fn drain_and_close_after_refusal(stream: &mut PeerStream, refusal: ConnectionRefusal) -> DisconnectReason {
    let mut reader = PeerFrameReader::new(&mut stream.reader);
    drop(timeout(GOODBYE_TIMEOUT, shutdown_and_drain(&mut stream.writer, &mut reader)).await);
    DisconnectReason::ClosedLocally(refusal)
}

fn validate_caller(
    inner: &PeerTransportInner,
    own: &hello::HandshakeInfo,
    hello: &HandshakeHello,
) -> Result<(), ConnectionRefusal> {
    let node = hello.info.member.map(|member| member.node);
    let known = node.is_some_and(|node| inner.peer_state(node).is_some());
    // A node with a stale map must accept members that it does not know yet, as Raft requires.
    let is_news = node.is_some_and(|node| (inner.callbacks.is_newer_than_map)(node));
    if hello.purpose != ConnectionPurpose::Bootstrap
        && hello.info.member.map(|member| member.cluster) == own.member.map(|member| member.cluster)
        && let Some(node) = node.filter(|node| !known && (inner.callbacks.has_left)(*node))
    {
        return Err(ConnectionRefusal::node_removed(node));
    }
    // Also for a bootstrap, or an old cluster could claim a new node.
    check_peer_release(&hello.info.build)?;
    handshake::validate_dialler_identity(own, hello, known || is_news)?;
    match hello.purpose {
        ConnectionPurpose::Bootstrap => Ok(()),
        ConnectionPurpose::Requests | ConnectionPurpose::Snapshot => (inner.callbacks.accept)(&hello.info),
    }
}

struct InboundPeerInfo {
    node: NodeId,
    member: Option<MemberId>,
    purpose: ConnectionPurpose,
    number: u64,
    boot: BootNumber,
    token: PresentedToken,
}

async fn serve_inbound(
    inner: Arc<PeerTransportInner>,
    peer: Option<Arc<PeerState>>,
    remote: InboundPeerInfo,
    stream: PeerStream,
) -> DisconnectReason {
    let (inner, peer) = (&inner, peer.as_deref());
    // A caller without a node id cannot be superseded, so this never changes.
    let nobody = watch::LatestValueSender::default();
    let newest = peer.map_or_else(|| nobody.subscribe(), |peer| peer.newest.subscribe());
    let mut answering = InboundPeerConnection {
        inner,
        peer,
        remote,
        newest,
        reader: PeerFrameReader::new(stream.reader),
        outgoing: FrameWriteBuffer::default(),
        large: ResponseSplitter::default(),
        running: FuturesUnordered::new(),
        running_bytes: 0,
        offloader: RequestOffloader::default(),
        last_heard: Instant::now(),
        closing: inner.closing.subscribe(),
        receive_state: InboundDrainPhase::Open,
    };
    let mut writer = stream.writer;
    let Err(end) = answering.run(&mut writer).await;
    answering.count_traffic();
    if let DisconnectReason::ClosedLocally(refusal) = &end {
        send_goodbye(answering.outgoing, &mut writer, &mut answering.reader, refusal).await;
    }
    end
}

type PeerResponseResult = Result<Bytes, PeerRequestRefusal>;

/// A request that was executed or rejected.
struct CompletedPeerRequest {
    group: GroupId,
    correlation: u64,
    /// Bytes of the request's body.
    bytes: usize,
    response: PeerResponseResult,
}

struct InboundPeerConnection<'a> {
    inner: &'a Arc<PeerTransportInner>,
    peer: Option<&'a PeerState>,
    remote: InboundPeerInfo,
    newest: watch::LatestValueReceiver<SeenBoot>,
    reader: PeerFrameReader<Box<dyn AsyncRead + Send + Unpin>>,
    outgoing: FrameWriteBuffer,
    large: ResponseSplitter,
    /// Requests in progress.
    running: FuturesUnordered<BoxFuture<'static, CompletedPeerRequest>>,
    /// Bytes of the bodies of the requests in progress.
    running_bytes: usize,
    offloader: RequestOffloader,
    last_heard: Instant,
    closing: watch::LatestValueReceiver<bool>,
    receive_state: InboundDrainPhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InboundDrainPhase {
    /// More requests may come.
    Open,
    /// The peer was asked to stop sending: the requests in flight are the last.
    Last,
    /// All requests have arrived.
    Done,
}

impl InboundPeerConnection<'_> {
    async fn run<W>(&mut self, writer: &mut W) -> Result<std::convert::Infallible, DisconnectReason>
    where
        W: AsyncWrite + Unpin,
    {
        let mut tick = interval(limits::EXCHANGE_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            while self.can_start_request() && self.start_next_request().await? {}
            let is_all_sent = self.outgoing.is_empty() && self.large.is_empty();
            if self.receive_state == InboundDrainPhase::Done && self.running.is_empty() && is_all_sent {
                return Err(DisconnectReason::Drained);
            }
            let listens = self.can_start_request() && self.receive_state != InboundDrainPhase::Done;
            tokio::select! {
                biased;
                _changed = self.newest.changed() => self.check_not_superseded()?,
                _now = tick.tick() => {
                    self.count_traffic();
                    self.inner.token.check_peer(&self.remote.token).map_err(DisconnectReason::ClosedLocally)?;
                    self.check_idle_timeout()?;
                }
                () = wait_for_close(&mut self.closing), if self.receive_state == InboundDrainPhase::Open => self.send_go_away(),
                written = self.outgoing.flush(writer), if !self.outgoing.is_empty() => written?,
                Some(done) = self.running.next(), if self.can_buffer_responses() => {
                    // Other responses are often almost ready, and one write costs the same for all.
                    tokio::task::yield_now().await;
                    self.queue_completed_responses(done);
                }
                read = self.reader.fill_buffer(), if listens => self.on_read(read)?,
                () = std::future::ready(()), if self.outgoing.is_empty() && !self.large.is_empty() => {
                    self.outgoing.push(self.large.next_frame().expect("there is one"));
                }
            }
        }
    }

    /// Whether another request may start. If not, the peer's queue fills instead (back-pressure).
    fn can_start_request(&self) -> bool {
        let bytes_max = limits::SEND_QUEUE_BYTES_MAX;
        self.running.len() < limits::FRAMES_INFLIGHT_MAX
            && self.running_bytes < bytes_max
            && self.outgoing.pending_bytes() < bytes_max
    }

    /// Whether requests in progress may go on. A small request can have a large response, which takes no memory until
    /// it is built, and then delays every acknowledgement behind it.
    fn can_buffer_responses(&self) -> bool {
        self.outgoing.pending_bytes() < limits::RESPONSES_QUEUED_BYTES_MAX
    }

    /// Asks the peer to stop sending requests.
    fn send_go_away(&mut self) {
        self.receive_state = InboundDrainPhase::Last;
        let (group, body) = (GroupId::default(), Bytes::new());
        self.outgoing.push(PeerFrame { kind: GO_AWAY, group, correlation: 0, body });
    }

    fn on_read(&mut self, read: io::Result<()>) -> Result<(), DisconnectReason> {
        if self.receive_state == InboundDrainPhase::Last && is_eof(&read) && self.reader.is_empty() {
            self.receive_state = InboundDrainPhase::Done;
            return Ok(());
        }
        read?;
        self.last_heard = Instant::now();
        if let Some(known) = self.peer {
            known.mark_heard();
        }
        Ok(())
    }

    /// Starts the next fully received request; returns whether there was one.
    async fn start_next_request(&mut self) -> Result<bool, DisconnectReason> {
        let Some(frame) = self.reader.next_frame()? else { return Ok(false) };
        let PeerFrame { kind, group, correlation, body } = frame;
        if kind == GOODBYE {
            return Err(DisconnectReason::ClosedByPeer(ConnectionRefusal::decode(body)?, self.remote.member));
        }
        let kind = match self.allowed_request_kind(kind) {
            Ok(PeerRequestKind::StatusExchange) => {
                let answer = self.handle_status_exchange(body)?;
                self.queue_response(group, correlation, Ok(answer));
                return Ok(true);
            }
            Ok(PeerRequestKind::AddressGossip) => {
                let taken = exchange::decode_addresses(body).map(|seen| self.inner.record_gossiped_addresses(seen));
                self.queue_response(group, correlation, taken.map(|()| Bytes::new()).map_err(PeerRequestRefusal::from));
                return Ok(true);
            }
            Ok(kind) => kind,
            Err(refused) => {
                self.queue_response(group, correlation, Err(refused));
                return Ok(true);
            }
        };
        let bytes = body.len();
        let incoming =
            IncomingPeerRequest { from: self.remote.node, kind, group, body, offloader: self.offloader.clone() };
        let mut handling = (self.inner.callbacks.handle)(incoming);
        // Poll once immediately, so that what it enqueues keeps the order of arrival. Bypass tokio's budget: once a
        // burst exhausts it, channels with capacity report none, and the waiting requests then resume in any order.
        match futures_util::poll!(unconstrained(&mut handling)) {
            Poll::Ready(answer) => self.queue_response(group, correlation, answer),
            Poll::Pending => {
                self.running_bytes += bytes;
                self.running.push(Box::pin(async move {
                    CompletedPeerRequest { group, correlation, bytes, response: handling.await }
                }));
            }
        }
        Ok(true)
    }

    /// Returns the kind of a request, if it may come over this connection.
    fn allowed_request_kind(&self, tag: u8) -> Result<PeerRequestKind, PeerRequestRefusal> {
        let kind = PeerRequestKind::from_tag(tag).ok_or_else(|| {
            PeerRequestRefusal::new(PeerRefusalReason::UnknownKind, format!("requests of kind {tag} are unknown here"))
        })?;
        let bootstrap = matches!(
            kind,
            PeerRequestKind::Claim
                | PeerRequestKind::Unclaim
                | PeerRequestKind::InitMetaShard
                | PeerRequestKind::MemoryLimit
                | PeerRequestKind::FreeDiskSpace
                | PeerRequestKind::CacheMemoryLimit
                | PeerRequestKind::Join
                | PeerRequestKind::IsAbandoned
        );
        let is_allowed = match self.remote.purpose {
            ConnectionPurpose::Bootstrap => bootstrap,
            // A backup asks the members what is otherwise asked of a node that joins.
            ConnectionPurpose::Requests => !bootstrap || kind == PeerRequestKind::MemoryLimit,
            ConnectionPurpose::Snapshot => !bootstrap,
        };
        if !is_allowed {
            let text = format!("{kind:?} does not belong on this connection");
            return Err(PeerRequestRefusal::new(PeerRefusalReason::UnknownKind, text));
        }
        Ok(kind)
    }

    fn handle_status_exchange(&self, body: Bytes) -> Result<Bytes, DisconnectReason> {
        let exchange = PeerStatusMessage::decode(body)?;
        let taken = (self.inner.callbacks.on_exchange)(self.remote.node, &exchange);
        taken.map_err(DisconnectReason::ClosedLocally)?;
        Ok((self.inner.callbacks.make_exchange)().encode())
    }

    /// Queues a response, and any others that are ready.
    fn queue_completed_responses(&mut self, done: CompletedPeerRequest) {
        let mut next = Some(done);
        while let Some(done) = next {
            self.running_bytes -= done.bytes;
            self.queue_response(done.group, done.correlation, done.response);
            if !self.can_buffer_responses() {
                return;
            }
            next = self.running.next().now_or_never().flatten();
        }
    }

    fn queue_response(&mut self, group: GroupId, correlation: u64, response: PeerResponseResult) {
        let (kind, body) = match response {
            Ok(body) => (RESPONSE, body),
            Err(refused) => (REFUSED, refused.encode()),
        };
        let frame = PeerFrame { kind, group, correlation, body };
        if frame.body.len() <= BODY_BYTES_MAX { self.outgoing.push(frame) } else { self.large.push(frame) }
    }

    fn check_not_superseded(&mut self) -> Result<(), DisconnectReason> {
        let newest = *self.newest.borrow_and_update();
        check_boot_is_current(self.remote.boot, newest)?;
        if self.remote.purpose == ConnectionPurpose::Requests && self.remote.number < newest.connection {
            let text = "a newer connection replaced this one";
            return Err(DisconnectReason::ClosedLocally(ConnectionRefusal::new(ConnectionRefusalCode::Replaced, text)));
        }
        Ok(())
    }

    fn count_traffic(&mut self) {
        if let Some(peer) = self.peer {
            peer.count_traffic(&mut self.reader, &mut self.outgoing);
        }
    }

    fn check_idle_timeout(&self) -> Result<(), DisconnectReason> {
        if limits::PEER_SILENCE_MAX <= self.last_heard.elapsed() {
            return Err(idle_timeout_error(self.remote.node));
        }
        Ok(())
    }
}
