//! The state kept for one peer, and the handle for sending it requests.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::limits::ROUND_TRIPS_KEPT;
use steadfast_codec::types::{GroupId, NodeId, ReleaseVersion};
use steadfast_codec::{Decode, Encode};
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime::{self, AbortOnDrop};

use super::call::{PeerCall, PeerCallError, PendingCall};
use super::connect::{self, PeerConnectError};
use super::frame::PeerRequestKind;
use super::hello::ConnectionPurpose;
use super::link::{PeerLink, PendingPeerResponse, RequestNotSent};
use super::peer_state::{PeerAnnouncement, PeerCounters, PeerState, UnreachableReason, to_millis};
use super::{PeerTransportInner, outbound};

/// Another node of the cluster. Cheap to clone; all clones are one peer.
#[derive(Clone)]
pub struct PeerHandle {
    pub(super) state: Arc<PeerState>,
    pub(super) inner: Arc<PeerTransportInner>,
}

impl fmt::Debug for PeerHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peer({})", self.state.node)
    }
}

impl PeerHandle {
    pub fn node_id(&self) -> NodeId {
        self.state.node
    }

    /// Queues a request at once, and returns its future response. Requests arrive in the order in which they are queued.
    pub fn call<Request: Encode + Decode, Response: Encode + Decode>(
        &self,
        call: PeerCall<Request, Response>,
        group: GroupId,
        request: &Request,
    ) -> PendingCall<Request, Response> {
        self.call_encoded(call, group, call.encode_request(request))
    }

    pub(super) fn call_encoded<Request: Encode + Decode, Response: Encode + Decode>(
        &self,
        call: PeerCall<Request, Response>,
        group: GroupId,
        body: Bytes,
    ) -> PendingCall<Request, Response> {
        let node = self.node_id();
        let sent = match call.since.filter(|_| !self.serves(call)) {
            None => self.request(call.kind, group, body).map_err(PeerCallError::NotSent),
            Some(since) if self.is_connected() => Err(PeerCallError::OldRelease { since }),
            Some(_) => Err(RequestNotSent::NotConnected { node }.into()),
        };
        call.pending(node, sent)
    }

    /// Whether the peer is known to run a release that has this call.
    pub fn serves<Request, Response>(&self, call: PeerCall<Request, Response>) -> bool {
        call.since <= self.release()
    }

    /// Queues an encoded request, or refuses it at once. Appends and forwarded requests, which have timers and
    /// retries of their own, use this in place of [`Self::call`].
    pub fn request(
        &self,
        kind: PeerRequestKind,
        group: GroupId,
        body: Bytes,
    ) -> Result<PendingPeerResponse, RequestNotSent> {
        self.state.link.enqueue_request(kind, group, body)
    }

    /// Whether requests can be sent now.
    pub fn is_connected(&self) -> bool {
        self.state.link.is_open()
    }

    /// Returns the age of the current connection, which is always to one process; `None` if requests cannot be sent
    /// now.
    pub fn connected_for(&self) -> Option<Duration> {
        let since = *self.state.connected.lock();
        since.filter(|_| self.is_connected()).map(|since| since.elapsed())
    }

    /// Returns the round-trip time, once there are enough samples.
    pub fn min_recent_round_trip(&self) -> Option<Duration> {
        let round_trips = self.state.round_trips.lock();
        round_trips.iter().min().copied().filter(|_| round_trips.len() == ROUND_TRIPS_KEPT)
    }

    /// Returns how long the last status exchange took.
    pub fn last_round_trip(&self) -> Option<Duration> {
        self.state.round_trips.lock().back().copied()
    }

    pub fn counters(&self) -> &PeerCounters {
        &self.state.counters
    }

    /// Returns the milliseconds since the last contact; `None` for never.
    pub fn heard_ms_ago(&self) -> Option<u64> {
        let heard_ms = self.state.heard_ms.load(Ordering::Relaxed).checked_sub(1)?;
        Some(to_millis(self.state.origin.elapsed()).saturating_sub(heard_ms))
    }

    /// Returns why no connection to the peer can be made, if the last try failed.
    pub fn unreachable_reason(&self) -> Option<UnreachableReason> {
        let missed = self.state.lock_last_failure();
        missed.as_ref().map(|it| UnreachableReason { for_ms: to_millis(it.since.elapsed()), why: it.why.clone() })
    }

    /// Returns why the last try failed, if this node refused the peer's release.
    pub fn release_refusal(&self) -> Option<String> {
        self.state.lock_last_failure().as_ref()?.release_refusal.clone()
    }

    /// Returns the latest start of the peer that this node has met.
    pub fn last_boot(&self) -> steadfast_codec::types::BootNumber {
        self.state.newest.borrow().boot
    }

    pub fn announcement(&self) -> Option<PeerAnnouncement> {
        self.state.lock_addresses().announced.clone()
    }

    /// Returns the release that the peer last announced.
    pub fn release(&self) -> Option<ReleaseVersion> {
        self.state.release()
    }

    pub fn listed_address(&self) -> PeerAddress {
        self.state.lock_addresses().listed.clone()
    }

    /// Opens a separate connection for a snapshot, which must not delay heartbeats.
    pub fn connect_for_snapshot(&self) -> BoxFuture<'_, Result<SnapshotLink, RequestNotSent>> {
        Box::pin(async move {
            let node = self.state.node;
            let connected = connect::connect_to_peer(&self.inner, &self.state, ConnectionPurpose::Snapshot).await;
            let connection = connected.map_err(|PeerConnectError { cause, .. }| {
                tracing::debug!(%node, %cause, "no connection for a snapshot");
                RequestNotSent::NotConnected { node }
            })?;
            let address = connection.address.clone();
            let link = PeerLink::new(node);
            let opened = link.open();
            let inner = Arc::clone(&self.inner);
            let known = Arc::clone(&self.state);
            let served = link.clone();
            let task = runtime::spawn(async move {
                let cause = outbound::serve_outbound(&inner, &known, &served, connection).await;
                drop(opened);
                outbound::log_disconnect_maybe_stop_node(&inner, node, &address, &cause, true);
            });
            Ok(SnapshotLink { node, link, _task: AbortOnDrop(task) })
        })
    }
}

/// A connection for one snapshot. Dropping it closes the connection.
#[derive(Debug)]
pub struct SnapshotLink {
    node: NodeId,
    link: PeerLink,
    _task: AbortOnDrop<()>,
}

impl SnapshotLink {
    /// Does what [`PeerHandle::call`] does, on the snapshot's connection.
    pub fn call<Request: Encode + Decode, Response: Encode + Decode>(
        &self,
        call: PeerCall<Request, Response>,
        group: GroupId,
        request: &Request,
    ) -> PendingCall<Request, Response> {
        call.pending(self.node, self.request(call.kind, group, call.encode_request(request)).map_err(Into::into))
    }

    pub(super) fn request(
        &self,
        kind: PeerRequestKind,
        group: GroupId,
        body: Bytes,
    ) -> Result<PendingPeerResponse, RequestNotSent> {
        self.link.enqueue_request(kind, group, body)
    }
}
