//! Outbound connections: this node sends requests, and the peer responds.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use rand::RngExt;
use steadfast_codec::limits;
use steadfast_codec::types::{BootNumber, GroupId, NodeId};
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime::{self, watch};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use super::PeerTransportInner;
use super::closing::{DisconnectReason, send_goodbye};
use super::connect::{self, AuthenticatedStream, PeerConnectError};
use super::exchange::{self, GossipedAddress, PeerStatusMessage};
use super::frame::{
    FrameWriteBuffer, GO_AWAY, GOODBYE, LARGE_RESPONSE, PeerFrameReader, PeerRequestKind, RESPONSE_PIECE,
};
use super::hello::{ConnectionPurpose, MemberId};
use super::link::{PeerLink, PendingPeerResponse};
use super::peer_state::{PeerState, SeenBoot};
use super::pieces::ResponseJoiner;
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use super::token::PresentedToken;

/// Keeps one connection to a peer, for ever.
pub(super) async fn maintain_connection(inner: Arc<PeerTransportInner>, known: Arc<PeerState>) {
    let mut try_number = 0;
    loop {
        let reached = tokio::select! {
            biased;
            reached = connect::connect_to_peer(&inner, &known, ConnectionPurpose::Requests) => reached,
            () = known.moved.notified() => continue,
        };
        let (address, cause, is_news) = match reached {
            Ok(connection) => {
                let address = connection.address.clone();
                tracing::info!(peer = %known.node, %address, "connected");
                known.mark_reachable();
                known.counters.connections.inc();
                try_number = 0;
                let opened = known.link.open();
                known.set_connected(Some(Instant::now()));
                let cause = serve_outbound(&inner, &known, &known.link, connection).await;
                known.set_connected(None);
                drop(opened);
                if let DisconnectReason::Lost(_) = &cause {
                    (inner.callbacks.on_peer_lost)(known.node);
                }
                // Report the loss now, not only after the next attempt fails.
                known.record_failure_and_tell_if_new(&address, &cause);
                (address, cause, true)
            }
            Err(PeerConnectError { address, cause }) => {
                let is_news = known.record_failure_and_tell_if_new(&address, &cause);
                (address, cause, is_news)
            }
        };
        log_disconnect_maybe_stop_node(&inner, known.node, &address, &cause, is_news);
        let pause = reconnect_backoff(try_number);
        try_number = try_number.saturating_add(1);
        drop(timeout(pause, known.redial.notified()).await);
    }
}

/// Returns the delay before the next attempt: bounded exponential backoff, half of it jitter.
fn reconnect_backoff(try_number: u32) -> Duration {
    let longest = limits::RECONNECT_BACKOFF_MIN.saturating_mul(1 << try_number.min(16));
    longest.min(limits::RECONNECT_BACKOFF_MAX).mul_f64(runtime::task_rng().random_range(0.5..1.0))
}

/// Logs the end of a connection to `address`, and stops the node if a peer demands it.
pub(super) fn log_disconnect_maybe_stop_node(
    inner: &PeerTransportInner,
    peer: NodeId,
    address: &PeerAddress,
    end: &DisconnectReason,
    is_news: bool,
) {
    match end {
        DisconnectReason::Lost(error) => tracing::debug!(%peer, %address, %error, "no connection"),
        DisconnectReason::Drained => tracing::info!(%peer, %address, %end, "connection closed"),
        DisconnectReason::ClosedByPeer(refusal, Some(_)) if refusal.requires_node_stop() => {
            inner.request_node_stop(refusal)
        }
        DisconnectReason::ClosedByPeer(..) | DisconnectReason::ClosedLocally(_) if !is_news => {
            tracing::debug!(%peer, %address, %end, "connection refused again");
        }
        // During bootstrap the nodes do not all know each other yet.
        DisconnectReason::ClosedByPeer(
            ConnectionRefusal { code: ConnectionRefusalCode::Stranger | ConnectionRefusalCode::WrongCluster, .. },
            _,
        ) => {
            tracing::info!(%peer, %address, %end, "not accepted yet");
        }
        DisconnectReason::ClosedByPeer(..) | DisconnectReason::ClosedLocally(_) => {
            tracing::warn!(%peer, %address, %end, "connection refused");
        }
    }
}

/// Sends requests and delivers responses, until the connection ends.
pub(super) async fn serve_outbound(
    inner: &PeerTransportInner,
    peer: &PeerState,
    link: &PeerLink,
    connection: AuthenticatedStream,
) -> DisconnectReason {
    let AuthenticatedStream { stream, member, boot, token, .. } = connection;
    let mut asking = OutboundPeerConnection {
        inner,
        peer,
        link,
        member,
        boot,
        token,
        newest: peer.newest.subscribe(),
        reader: PeerFrameReader::new(stream.reader),
        outgoing: FrameWriteBuffer::default(),
        large: ResponseJoiner::default(),
        last_heard: Instant::now(),
        exchange: None,
        exchange_sent_at: Instant::now(),
        send_state: OutboundDrainPhase::Open,
    };
    let mut writer = stream.writer;
    let Err(end) = asking.run(&mut writer).await;
    if let DisconnectReason::ClosedLocally(refusal) = &end {
        send_goodbye(std::mem::take(&mut asking.outgoing), &mut writer, &mut asking.reader, refusal).await;
    }
    end
}

struct OutboundPeerConnection<'a> {
    inner: &'a PeerTransportInner,
    peer: &'a PeerState,
    link: &'a PeerLink,
    member: Option<MemberId>,
    boot: BootNumber,
    token: PresentedToken,
    newest: watch::LatestValueReceiver<SeenBoot>,
    reader: PeerFrameReader<Box<dyn AsyncRead + Send + Unpin>>,
    outgoing: FrameWriteBuffer,
    large: ResponseJoiner,
    last_heard: Instant,
    /// The pending response to the last exchange.
    exchange: Option<PendingPeerResponse>,
    exchange_sent_at: Instant,
    send_state: OutboundDrainPhase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum OutboundDrainPhase {
    /// More requests may come.
    Open,
    /// The acceptor wants no more: what is queued is the last.
    Last,
    /// All requests are sent and the acceptor knows; responses are pending.
    Done,
}

/// The loop only ends with an error.
type Never = std::convert::Infallible;

/// The task of a snapshot's connection is aborted, often before its first tick.
impl Drop for OutboundPeerConnection<'_> {
    fn drop(&mut self) {
        self.peer.count_traffic(&mut self.reader, &mut self.outgoing);
    }
}

impl OutboundPeerConnection<'_> {
    async fn run<W>(&mut self, writer: &mut W) -> Result<Never, DisconnectReason>
    where
        W: AsyncWrite + Unpin,
    {
        let mut tick = interval(limits::EXCHANGE_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if self.outgoing.is_empty() {
                self.link.drain_queue_into(&mut self.outgoing);
            }
            let idle = self.outgoing.is_empty();
            if idle && self.send_state == OutboundDrainPhase::Last {
                writer.shutdown().await?;
                self.send_state = OutboundDrainPhase::Done;
            }
            tokio::select! {
                biased;
                _changed = self.newest.changed() => self.check_not_superseded()?,
                _now = tick.tick() => {
                    self.inner.token.check_peer(&self.token).map_err(DisconnectReason::ClosedLocally)?;
                    self.check_idle_and_send_status()?;
                }
                written = self.outgoing.flush(writer), if !idle => written?,
                read = self.reader.fill_buffer() => self.dispatch_received_frames(read)?,
                () = self.link.wait_for_queued(), if idle => {}
                response = await_exchange_response(&mut self.exchange) => self.on_exchange_response(response)?,
                () = self.peer.exchange_now.notified(), if self.exchange.is_none() => {
                    self.send_status_exchange();
                }
            }
        }
    }

    fn dispatch_received_frames(&mut self, read: io::Result<()>) -> Result<(), DisconnectReason> {
        if self.send_state == OutboundDrainPhase::Done && is_eof(&read) && self.link.is_drained() {
            return Err(DisconnectReason::Drained);
        }
        read?;
        self.last_heard = Instant::now();
        self.peer.mark_heard();
        while let Some(frame) = self.reader.next_frame()? {
            match frame.kind {
                GOODBYE => {
                    return Err(DisconnectReason::ClosedByPeer(ConnectionRefusal::decode(frame.body)?, self.member));
                }
                GO_AWAY => {
                    self.link.stop_accepting_requests();
                    self.send_state = self.send_state.max(OutboundDrainPhase::Last);
                }
                LARGE_RESPONSE | RESPONSE_PIECE => {
                    if let Some(response) = self.large.add(frame)? {
                        self.link.deliver_response(response)?;
                    }
                }
                _answer => self.link.deliver_response(frame)?,
            }
        }
        Ok(())
    }

    fn check_idle_and_send_status(&mut self) -> Result<(), DisconnectReason> {
        self.peer.count_traffic(&mut self.reader, &mut self.outgoing);
        if limits::PEER_SILENCE_MAX <= self.last_heard.elapsed() {
            return Err(idle_timeout_error(self.peer.node));
        }
        if self.exchange.is_none() {
            self.send_status_exchange();
        }
        Ok(())
    }

    fn send_status_exchange(&mut self) {
        let own = (self.inner.callbacks.make_exchange)();
        let asked = self.link.enqueue_request(PeerRequestKind::StatusExchange, GroupId::default(), own.encode());
        (self.exchange, self.exchange_sent_at) = (asked.ok(), Instant::now());
        self.send_addresses(&self.inner.addresses_to_gossip(self.peer.node));
    }

    fn send_addresses(&self, addresses: &[GossipedAddress]) {
        let seen = exchange::encode_addresses(addresses);
        // The addresses are only hints, so the response does not matter.
        drop(self.link.enqueue_request(PeerRequestKind::AddressGossip, GroupId::default(), seen));
    }

    fn on_exchange_response(&mut self, response: Option<bytes::Bytes>) -> Result<(), DisconnectReason> {
        self.exchange = None;
        let Some(body) = response else { return Ok(()) };
        self.peer.record_round_trip(self.exchange_sent_at.elapsed());
        let exchange = PeerStatusMessage::decode(body)?;
        let taken = (self.inner.callbacks.on_exchange)(self.peer.node, &exchange);
        taken.map_err(DisconnectReason::ClosedLocally)
    }

    fn check_not_superseded(&mut self) -> Result<(), DisconnectReason> {
        check_boot_is_current(self.boot, *self.newest.borrow_and_update())
    }
}

pub(super) fn is_eof(read: &io::Result<()>) -> bool {
    read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::UnexpectedEof)
}

/// Waits for the response to an exchange, for ever if none is in flight.
async fn await_exchange_response(exchange: &mut Option<PendingPeerResponse>) -> Option<bytes::Bytes> {
    match exchange {
        Some(waiting) => waiting.await.ok(),
        None => std::future::pending().await,
    }
}

/// Rejects a process that a newer boot has superseded, and a node that has left.
pub(super) fn check_boot_is_current(boot: BootNumber, newest: SeenBoot) -> Result<(), DisconnectReason> {
    if newest.has_left {
        let text = "this node is no longer in the cluster's list";
        return Err(DisconnectReason::ClosedLocally(ConnectionRefusal::new(ConnectionRefusalCode::Stranger, text)));
    }
    if boot < newest.boot {
        let later = newest.boot;
        let text = format!("boot {later} of this directory has started; this is boot {boot}");
        return Err(DisconnectReason::ClosedLocally(ConnectionRefusal::new(ConnectionRefusalCode::OldBoot, text)));
    }
    Ok(())
}

pub(super) fn idle_timeout_error(node: NodeId) -> DisconnectReason {
    let text = format!("{node} was silent for {} s", limits::PEER_SILENCE_MAX.as_secs());
    DisconnectReason::ClosedLocally(ConnectionRefusal::new(ConnectionRefusalCode::Silent, text))
}
