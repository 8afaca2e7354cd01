//! The state kept for one peer, and the handle for sending it requests.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits::ROUND_TRIPS_KEPT;
use steadfast_codec::types::{GroupId, NodeId};

use super::connect::{self, ConnectError};
use super::frame::Kind;
use super::hello::Purpose;
use super::link::{Link, NotSent, Waiting};
use super::peer_state::{Announced, PeerState, Unreachable, millis};
use super::{Inner, dialled};
use crate::sys::net::Address;
use crate::sys::runtime::{self, Task};

/// Another node of the cluster. Cheap to clone; all clones are one peer.
#[derive(Clone)]
pub struct Peer {
    pub(super) known: Arc<PeerState>,
    pub(super) inner: Arc<Inner>,
}

impl fmt::Debug for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Peer({})", self.known.node)
    }
}

impl Peer {
    /// Returns which node it is.
    pub fn node(&self) -> NodeId {
        self.known.node
    }

    /// Queues a request, or refuses it at once. Requests arrive in the order of these calls.
    pub fn request(&self, kind: Kind, group: GroupId, body: Bytes) -> Result<Waiting, NotSent> {
        self.known.link.request(kind, group, body)
    }

    /// Whether requests can be sent now.
    pub fn is_connected(&self) -> bool {
        self.known.link.is_open()
    }

    /// Returns the age of the current connection, which is always to one process; `None` if requests cannot be sent
    /// now.
    pub fn connected_for(&self) -> Option<Duration> {
        let since = *self.known.connected.lock().expect("no step below panics");
        since.filter(|_| self.is_connected()).map(|since| since.elapsed())
    }

    /// Returns the round-trip time, once there are enough samples.
    pub fn round_trip(&self) -> Option<Duration> {
        let round_trips = self.known.round_trips.lock().expect("no step below panics");
        round_trips.iter().min().copied().filter(|_| round_trips.len() == ROUND_TRIPS_KEPT)
    }

    /// Returns the milliseconds since it was last heard; `None` for never.
    pub fn heard_ms_ago(&self) -> Option<u64> {
        let heard_ms = self.known.heard_ms.load(Ordering::Relaxed).checked_sub(1)?;
        Some(millis(self.known.origin.elapsed()).saturating_sub(heard_ms))
    }

    /// Returns why no connection to it can be made, if the last try failed.
    pub fn unreachable(&self) -> Option<Unreachable> {
        let missed = self.known.missed();
        let (since, why) = missed.as_ref()?;
        Some(Unreachable { for_ms: millis(since.elapsed()), why: why.clone() })
    }

    /// Returns what it has advertised, if anything.
    pub fn announced(&self) -> Option<Announced> {
        self.known.addresses().announced.clone()
    }

    /// Whether its release tells peers of its health.
    pub fn reports_health(&self) -> bool {
        self.known.reports_health()
    }

    /// Returns the address that the cluster's list has for it.
    pub fn listed(&self) -> Address {
        self.known.addresses().listed.clone()
    }

    /// Opens a separate connection for a snapshot, which must not delay heartbeats.
    pub async fn connect_for_snapshot(&self) -> Result<SnapshotLink, NotSent> {
        let node = self.known.node;
        let connected = connect::connect(&self.inner, &self.known, Purpose::Snapshot).await;
        let connection = connected.map_err(|ConnectError { end, .. }| {
            tracing::info!(%node, %end, "no connection for a snapshot");
            NotSent::NotConnected { node }
        })?;
        let address = connection.address.clone();
        let link = Link::new(node);
        let opened = link.open();
        let (inner, known, served) =
            (Arc::clone(&self.inner), Arc::clone(&self.known), link.clone());
        let task = runtime::spawn(async move {
            let end = dialled::serve(&inner, &known, &served, connection).await;
            drop(opened);
            dialled::report(&inner, node, &address, &end, true);
        });
        Ok(SnapshotLink { link, task })
    }
}

/// A connection for one snapshot. Dropping it closes the connection.
#[derive(Debug)]
pub struct SnapshotLink {
    link: Link,
    task: Task<()>,
}

impl SnapshotLink {
    /// Queues a request, or refuses it at once.
    pub fn request(&self, kind: Kind, group: GroupId, body: Bytes) -> Result<Waiting, NotSent> {
        self.link.request(kind, group, body)
    }
}

impl Drop for SnapshotLink {
    fn drop(&mut self) {
        self.task.abort();
    }
}
