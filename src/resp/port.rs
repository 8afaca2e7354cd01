//! What the connections of a port have in common.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use steadfast_raft::command::call::{Call, Output};
use steadfast_raft::data::Operation;
use steadfast_raft::node::Node;
use steadfast_raft::node::api::{RequestError, Route};
use steadfast_raft::types::Slot;
use tokio::time::Instant;

use super::capacity::Capacity;
use super::clients::{Client, Clients};
use super::cluster::Cluster;
use super::stats::Stats;
use super::wait_queues::WaitQueues;
use super::{CONNECTIONS_MAX, PortSettings, reply};
use crate::access::Gate;

/// Cursors of `SCAN` that a node remembers; the oldest go first.
const CURSORS_MAX: usize = 10_000;

/// A port for Redis clients.
#[derive(Debug)]
pub(super) struct Port {
    /// The node, which may do everything. What a client asks for goes by the node of its login.
    pub(super) node: Node,
    pub(super) gate: Arc<Gate>,
    /// Where its clients find the other nodes, if they look for them.
    pub(super) cluster: Option<Cluster>,
    pub(super) number: u16,
    pub(super) clients: Arc<Clients>,
    pub(super) clients_max: u32,
    /// Those who wait for something to take.
    pub(super) lines: WaitQueues,
    pub(super) capacity: Arc<Capacity>,
    pub(super) began: Instant,
    cursors: Mutex<Cursors>,
    stats: Mutex<Stats>,
}

/// Where each `SCAN` goes on. Clients take a cursor for a number of 64 bits, and a key is none, so the node
/// remembers which key is meant.
#[derive(Debug, Default)]
pub(super) struct Cursors {
    last: u64,
    keys: BTreeMap<u64, Bytes>,
}

impl Port {
    pub(super) fn new(
        node: &Node,
        gate: Arc<Gate>,
        number: u16,
        settings: PortSettings<'_>,
    ) -> Self {
        let PortSettings { cluster, files, memory } = settings;
        let files = files.and_then(|files| u32::try_from(files).ok()).unwrap_or(u32::MAX);
        let clients_max = CONNECTIONS_MAX.min(files).min(memory.connections_max());
        // Clients that find their own way are told it.
        let route = if cluster.is_some() { Route::Redirect } else { Route::Proxy };
        Self {
            node: node.via(route),
            gate,
            cluster,
            number,
            clients: Arc::default(),
            clients_max,
            lines: WaitQueues::default(),
            capacity: Arc::new(Capacity::new(memory)),
            began: Instant::now(),
            cursors: Mutex::default(),
            stats: Mutex::default(),
        }
    }

    pub(super) fn cursors(&self) -> MutexGuard<'_, Cursors> {
        self.cursors.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notes what came of calls that were carried out together, and how long they took.
    pub(super) fn took(&self, calls: &[Call], outputs: &[Output], client: &Client, took: Duration) {
        let at_ms = self.node.wall_ms();
        let last = calls.last().and_then(|call| Operation::numbered(call.operation));
        client.named().command = last.map_or("", |operation| operation.name);
        let mut stats = self.stats();
        stats.took(calls, client, at_ms, took);
        calls.iter().zip(outputs).for_each(|(call, output)| stats.found(call, output));
    }

    /// Says why a command about keys of this slot has no answer. Where it changes nothing, that is no reason for doubt.
    pub(super) fn failure(&self, error: &RequestError, slot: Option<Slot>, writes: bool) -> Output {
        if let (RequestError::Unknown(why), false) = (error, writes) {
            return Output::Failed(format!("TRYAGAIN {why}"));
        }
        if let (RequestError::Elsewhere(there), Some(cluster), Some(slot)) =
            (error, &self.cluster, slot)
            && let Some((host, port)) = cluster.address(&there.http)
        {
            return Output::Failed(format!("MOVED {} {host}:{port}", slot.number()));
        }
        reply::failure(error)
    }
}

impl Cursors {
    pub(super) fn remember(&mut self, key: Bytes) -> u64 {
        self.last += 1;
        self.keys.insert(self.last, key);
        if CURSORS_MAX < self.keys.len() {
            self.keys.pop_first();
        }
        self.last
    }

    /// Returns the key that a cursor stands for.
    pub(super) fn meant(&self, cursor: u64) -> Option<Bytes> {
        self.keys.get(&cursor).cloned()
    }
}
