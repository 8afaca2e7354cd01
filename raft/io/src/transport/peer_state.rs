//! What this node knows of one peer: its addresses, its link, and when it was last heard.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use steadfast_codec::limits::ROUND_TRIPS_KEPT;
use steadfast_codec::types::{BootNumber, NodeId, ReleaseVersion};
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime::watch;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::closing::DisconnectReason;
use super::exchange::GossipedAddress;
use super::frame::{FrameWriteBuffer, PeerFrameReader};
use super::hello::HandshakeInfo;
use super::link::PeerLink;

pub(super) struct PeerState {
    pub(super) node: NodeId,
    pub(super) link: PeerLink,
    /// Which process and connection of the peer is the newest. Older ones close.
    pub(super) newest: watch::LatestValueSender<SeenBoot>,
    /// Notified when the peer has just connected to us, so that we dial back at once.
    pub(super) redial: Notify,
    /// Notified when the peer's address changes: attempts at the old addresses may hang.
    pub(super) moved: Notify,
    /// Notified to send the next exchange early.
    pub(super) exchange_now: Notify,
    /// Since when there has been a connection to the peer.
    pub(super) connected: Mutex<Option<Instant>>,
    addresses: Mutex<KnownAddressesOfPeer>,
    /// How long the last exchanges took.
    pub(super) round_trips: Mutex<VecDeque<Duration>>,
    /// Why the peer cannot be reached, and since when.
    last_failure: Mutex<Option<ConnectFailure>>,
    pub(super) origin: Instant,
    /// Milliseconds from `origin` to the last contact, plus 1; 0 for never.
    pub(super) heard_ms: AtomicU64,
    pub(super) counters: PeerCounters,
}

pub(super) struct ConnectFailure {
    /// When the first of the failures in a row happened.
    pub(super) since: Instant,
    pub(super) why: String,
    /// Why this node refuses the peer, if the reason is the peer's release.
    pub(super) release_refusal: Option<String>,
}

#[derive(Debug, Default)]
pub struct PeerCounters {
    /// Connections for requests that were made to the peer, including the first.
    pub connections: Counter,
    pub sent_bytes: Counter,
    pub received_bytes: Counter,
    pub sent_snapshots: Counter,
}

/// The latest start of a peer that this node has seen, and its connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SeenBoot {
    /// The peer's highest boot that was accepted.
    pub(super) boot: BootNumber,
    /// The newest connection that we accepted from the peer for requests.
    pub(super) connection: u64,
    pub(super) has_left: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnreachableReason {
    /// Milliseconds since the first failed attempt.
    pub for_ms: u64,
    /// The error and address of the last attempt.
    pub why: String,
}

pub(super) struct KnownAddressesOfPeer {
    pub(super) listed: PeerAddress,
    /// The address that the peer's newest boot advertises, learnt directly or by gossip.
    advertised: Option<(BootNumber, PeerAddress)>,
    pub(super) announced: Option<PeerAnnouncement>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerAnnouncement {
    /// The peer's address for other nodes.
    pub peer: PeerAddress,
    /// The peer's address for clients: a URL.
    pub http: String,
    /// The lease that the peer grants to a leader.
    pub lease: Duration,
    /// The peer's failure domain. Empty: not set.
    pub zone: String,
    /// The peer's software version.
    pub build: String,
}

impl PeerState {
    pub(super) fn new(node: NodeId, listed: PeerAddress) -> Self {
        Self {
            node,
            link: PeerLink::new(node),
            newest: watch::LatestValueSender::default(),
            redial: Notify::new(),
            moved: Notify::new(),
            exchange_now: Notify::new(),
            connected: Mutex::default(),
            addresses: Mutex::new(KnownAddressesOfPeer { listed, advertised: None, announced: None }),
            round_trips: Mutex::default(),
            last_failure: Mutex::default(),
            origin: Instant::now(),
            heard_ms: AtomicU64::new(0),
            counters: PeerCounters::default(),
        }
    }

    pub(super) fn lock_addresses(&self) -> MutexGuard<'_, KnownAddressesOfPeer> {
        self.addresses.lock()
    }

    /// Returns the peer's candidate addresses: the last advertised and the listed one. Either may be stale.
    pub(super) fn candidate_addresses(&self) -> Vec<PeerAddress> {
        let addresses = self.lock_addresses();
        let told = addresses.advertised.as_ref().map(|(_, address)| address.clone());
        let listed = Some(&addresses.listed).filter(|listed| Some(*listed) != told.as_ref()).cloned();
        told.into_iter().chain(listed).collect()
    }

    /// Returns the peer's last advertised address.
    pub(super) fn gossiped_address(&self) -> Option<GossipedAddress> {
        let (boot, address) = self.lock_addresses().advertised.clone()?;
        Some(GossipedAddress { node: self.node, boot, address })
    }

    /// Records the address that `boot` advertises, learnt directly or by gossip. Reports about older boots are ignored.
    pub(super) fn record_address(&self, boot: BootNumber, address: &PeerAddress) {
        let mut addresses = self.lock_addresses();
        if addresses.advertised.as_ref().is_some_and(|(known, _)| boot <= *known) {
            return;
        }
        let before = addresses.advertised.replace((boot, address.clone()));
        let is_known = addresses.listed == *address || before.is_some_and(|(_, old)| old == *address);
        drop(addresses);
        if !is_known {
            self.moved.notify_one();
            self.redial.notify_one();
        }
    }

    pub(super) fn release(&self) -> Option<ReleaseVersion> {
        self.lock_addresses().announced.as_ref().and_then(|it| ReleaseVersion::parse(&it.build))
    }

    pub(super) fn set_listed_address(&self, address: PeerAddress) {
        self.lock_addresses().listed = address;
    }

    pub(super) fn mark_reachable(&self) {
        *self.lock_last_failure() = None;
    }

    /// Records that the peer is unreachable at `address`; returns whether that is a change.
    pub(super) fn record_failure_and_tell_if_new(&self, address: &PeerAddress, end: &DisconnectReason) -> bool {
        let mut missed = self.lock_last_failure();
        let why = format!("{address}: {end}");
        let is_news = missed.as_ref().is_none_or(|before| before.why != why);
        let since = missed.as_ref().map_or_else(Instant::now, |before| before.since);
        *missed = Some(ConnectFailure { since, why, release_refusal: end.release_refusal() });
        is_news
    }

    pub(super) fn lock_last_failure(&self) -> MutexGuard<'_, Option<ConnectFailure>> {
        self.last_failure.lock()
    }

    pub(super) fn set_connected(&self, since: Option<Instant>) {
        *self.connected.lock() = since;
    }

    pub(super) fn record_round_trip(&self, took: Duration) {
        let mut round_trips = self.round_trips.lock();
        if round_trips.len() == ROUND_TRIPS_KEPT {
            round_trips.pop_front();
        }
        round_trips.push_back(took);
    }

    /// Takes over what a connection has counted by itself, so that requests touch nothing shared.
    pub(super) fn count_traffic<R>(&self, reader: &mut PeerFrameReader<R>, outgoing: &mut FrameWriteBuffer) {
        self.counters.received_bytes.inc_by(std::mem::take(&mut reader.uncounted_bytes));
        self.counters.sent_bytes.inc_by(std::mem::take(&mut outgoing.uncounted_bytes));
    }

    pub(super) fn mark_heard(&self) {
        self.heard_ms.store(1 + to_millis(self.origin.elapsed()), Ordering::Relaxed);
    }

    pub(super) fn record_handshake(&self, presented: &HandshakeInfo) {
        let boot = presented.current_boot().boot;
        self.record_address(boot, &presented.peer);
        self.lock_addresses().announced = Some(PeerAnnouncement {
            peer: presented.peer.clone(),
            http: presented.http.clone(),
            lease: presented.lease,
            zone: presented.zone.clone(),
            build: presented.build.clone(),
        });
        self.mark_heard();
        self.newest.send_if_modified(|newest| {
            let newer = newest.boot < boot;
            newest.boot = newest.boot.max(boot);
            newer
        });
    }
}

pub(super) fn to_millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
