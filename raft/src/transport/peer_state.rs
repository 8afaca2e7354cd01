//! What this node knows of one peer: its addresses, its link, and when it was last heard.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use steadfast_codec::limits::ROUND_TRIPS_KEPT;
use steadfast_codec::types::{Boot, NodeId, Release};
use tokio::sync::Notify;
use tokio::time::Instant;

use super::closing::End;
use super::exchange::SeenAddress;
use super::hello::PeerInfo;
use super::link::Link;
use crate::sys::net::Address;
use crate::sys::runtime::watch;

/// What is known of a peer.
pub(super) struct PeerState {
    pub(super) node: NodeId,
    pub(super) link: Link,
    /// Which process and connection of the peer is the newest. Older ones close.
    pub(super) newest: watch::Sender<Newest>,
    /// Notified when the peer has just connected to us, so that we dial back at once.
    pub(super) redial: Notify,
    /// Notified when its address changes: attempts at the old addresses may hang.
    pub(super) moved: Notify,
    /// Notified to send the next exchange early.
    pub(super) tell: Notify,
    /// Since when there has been a connection to it.
    pub(super) connected: Mutex<Option<Instant>>,
    addresses: Mutex<Addresses>,
    /// How long the last exchanges took.
    pub(super) round_trips: Mutex<VecDeque<Duration>>,
    /// Why it cannot be reached, and since when.
    missed: Mutex<Option<(Instant, String)>>,
    pub(super) origin: Instant,
    /// Milliseconds from `origin` to when it was last heard, plus 1; 0 for never.
    pub(super) heard_ms: AtomicU64,
}

/// The newest known boot and connection of a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Newest {
    /// Its highest boot that was accepted.
    pub(super) boot: Boot,
    /// The newest connection that we accepted from it for requests.
    pub(super) connection: u64,
    /// Whether it has left the cluster.
    pub(super) gone: bool,
}

/// Why a peer cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// Milliseconds since the first failed attempt.
    pub for_ms: u64,
    /// The error and address of the last attempt.
    pub why: String,
}

pub(super) struct Addresses {
    pub(super) listed: Address,
    /// The address that its newest boot advertises, learnt directly or by gossip.
    told: Option<(Boot, Address)>,
    pub(super) announced: Option<Announced>,
}

/// What a peer advertises when it connects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announced {
    /// Its address for peers.
    pub peer: Address,
    /// Its address for clients: a URL.
    pub http: String,
    /// The lease that it grants to a leader.
    pub lease: Duration,
    /// Its failure domain. Empty: not set.
    pub zone: String,
    /// The version of its program.
    pub build: String,
}

impl PeerState {
    pub(super) fn new(node: NodeId, listed: Address) -> Self {
        Self {
            node,
            link: Link::new(node),
            newest: watch::Sender::default(),
            redial: Notify::new(),
            moved: Notify::new(),
            tell: Notify::new(),
            connected: Mutex::default(),
            addresses: Mutex::new(Addresses { listed, told: None, announced: None }),
            round_trips: Mutex::default(),
            missed: Mutex::default(),
            origin: Instant::now(),
            heard_ms: AtomicU64::new(0),
        }
    }

    pub(super) fn addresses(&self) -> MutexGuard<'_, Addresses> {
        self.addresses.lock().expect("no step below panics")
    }

    /// Returns its candidate addresses: the last advertised and the listed one. Either may be stale.
    pub(super) fn places(&self) -> Vec<Address> {
        let addresses = self.addresses();
        let told = addresses.told.as_ref().map(|(_, address)| address.clone());
        let listed =
            Some(&addresses.listed).filter(|listed| Some(*listed) != told.as_ref()).cloned();
        told.into_iter().chain(listed).collect()
    }

    /// Returns its last advertised address.
    pub(super) fn sighting(&self) -> Option<SeenAddress> {
        let (boot, address) = self.addresses().told.clone()?;
        Some(SeenAddress { node: self.node, boot, address })
    }

    /// Records the address that `boot` advertises, learnt directly or by gossip. Reports about older boots are ignored.
    pub(super) fn sight(&self, boot: Boot, address: &Address) {
        let mut addresses = self.addresses();
        if addresses.told.as_ref().is_some_and(|(known, _)| boot <= *known) {
            return;
        }
        let before = addresses.told.replace((boot, address.clone()));
        let is_known =
            addresses.listed == *address || before.is_some_and(|(_, old)| old == *address);
        drop(addresses);
        if !is_known {
            self.moved.notify_one();
            self.redial.notify_one();
        }
    }

    /// Whether its release has [`Health`](super::exchange::Health) in exchanges.
    pub(super) fn reports_health(&self) -> bool {
        let release = self.addresses().announced.as_ref().and_then(|it| Release::of(&it.build));
        Some(Release::V0_3) <= release
    }

    pub(super) fn list(&self, address: Address) {
        self.addresses().listed = address;
    }

    /// Notes that there is a connection to it.
    pub(super) fn reached(&self) {
        *self.missed() = None;
    }

    /// Records that it is unreachable at `address`; returns whether that is a change.
    pub(super) fn missed_at(&self, address: &Address, end: &End) -> bool {
        let mut missed = self.missed();
        let now = format!("{address}: {end}");
        let is_news = missed.as_ref().is_none_or(|(_, before)| *before != now);
        let since = missed.as_ref().map_or_else(Instant::now, |(since, _)| *since);
        *missed = Some((since, now));
        is_news
    }

    pub(super) fn missed(&self) -> MutexGuard<'_, Option<(Instant, String)>> {
        self.missed.lock().expect("no step below panics")
    }

    /// Notes that there is a connection now, or that it ended.
    pub(super) fn set_connected(&self, since: Option<Instant>) {
        *self.connected.lock().expect("no step below panics") = since;
    }

    /// Notes how long an exchange took.
    pub(super) fn note_round_trip(&self, took: Duration) {
        let mut round_trips = self.round_trips.lock().expect("no step below panics");
        if round_trips.len() == ROUND_TRIPS_KEPT {
            round_trips.pop_front();
        }
        round_trips.push_back(took);
    }

    /// Records that the peer sent something.
    pub(super) fn hear(&self) {
        self.heard_ms.store(1 + millis(self.origin.elapsed()), Ordering::Relaxed);
    }

    /// Records the self-description of the accepted peer.
    pub(super) fn note(&self, presented: &PeerInfo) {
        let boot = presented.start().boot;
        self.sight(boot, &presented.peer);
        self.addresses().announced = Some(Announced {
            peer: presented.peer.clone(),
            http: presented.http.clone(),
            lease: presented.lease,
            zone: presented.zone.clone(),
            build: presented.build.clone(),
        });
        self.hear();
        self.newest.send_if_modified(|newest| {
            let newer = newest.boot < boot;
            newest.boot = newest.boot.max(boot);
            newer
        });
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
