//! State shared by a port's connections.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::Slot;
use steadfast_raft::node::api::{RequestError, Route};
use steadfast_raft::service::Node;
use steadfast_raft::service::blocking::WaitQueues;
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::failure::{Failure, FailureKind};
use tokio::time::Instant;

use super::capacity::Capacity;
use super::clients::{Client, Clients};
use super::cluster::Cluster;
use super::reply;
use super::stats::Stats;
use crate::access::Gate;
use crate::listener::{ConnectionTable, WhenFull};
use crate::memory::Memory;

/// Most keys that blocked clients wait for, per connection that the port allows.
const WAITS_PER_CONNECTION: usize = 10;
const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";

/// A port's settings.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PortSettings<'a> {
    /// How to find the other nodes, if it serves cluster clients.
    pub(crate) cluster: Option<Cluster>,
    /// Its file descriptor limit, if any.
    pub(crate) files: Option<u64>,
    pub(crate) memory: &'a Memory,
}

/// A port for Redis clients.
#[derive(Debug)]
pub(crate) struct Port {
    /// The node, with full rights. Client requests use the node handle of their login.
    pub(super) node: Node,
    pub(super) gate: Arc<Gate>,
    /// How cluster clients find the other nodes, if it serves them.
    pub(super) cluster: Option<Cluster>,
    pub(super) number: u16,
    pub(super) clients: Arc<Clients>,
    pub(super) connections: Arc<ConnectionTable>,
    pub(super) wait_queues: Arc<WaitQueues>,
    pub(super) capacity: Arc<Capacity>,
    pub(super) began: Instant,
    stats: Mutex<Stats>,
}

impl Port {
    pub(crate) fn new(
        node: &Node,
        gate: Arc<Gate>,
        number: u16,
        settings: PortSettings<'_>,
    ) -> Self {
        let PortSettings { cluster, files, memory } = settings;
        let connections = ConnectionTable::new(files, memory, WhenFull::Reject(TOO_MANY_CLIENTS));
        let waits_max = WAITS_PER_CONNECTION * connections.connections_max as usize;
        // Cluster clients get redirects.
        let route = if cluster.is_some() { Route::Redirect } else { Route::Proxy };
        Self {
            node: node.via(route),
            gate,
            cluster,
            number,
            clients: Arc::default(),
            connections,
            wait_queues: WaitQueues::new(node.via(route), waits_max),
            capacity: Arc::new(Capacity::new(memory)),
            began: Instant::now(),
            stats: Mutex::default(),
        }
    }

    pub(super) fn stats(&self) -> MutexGuard<'_, Stats> {
        self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the results and the duration of a batch of calls.
    pub(super) fn took(&self, calls: &[Call], outputs: &[Output], client: &Client, took: Duration) {
        let at_ms = self.node.wall_ms();
        let last = calls.last().and_then(|call| Operation::numbered(call.operation));
        client.named().command = last.map_or("", |operation| operation.name);
        let mut stats = self.stats();
        stats.took(calls, client, at_ms, took);
        calls.iter().zip(outputs).for_each(|(call, output)| stats.found(call, output));
    }

    /// Catches up with the function libraries, from which an `FCALL` takes its code when it is parsed.
    pub(super) async fn sync_libraries(&self) -> Result<(), Failure> {
        let synced = self.node.sync_libraries(Instant::now() + limits::READ_TIMEOUT_DEFAULT).await;
        synced.map_err(|error| self.failure(&error, None, false))
    }

    /// Returns the error reply for a command on this slot. A read-only command never has an unknown outcome.
    pub(super) fn failure(
        &self,
        error: &RequestError,
        slot: Option<Slot>,
        writes: bool,
    ) -> Failure {
        if let (RequestError::Unknown(why), false) = (error, writes) {
            return Failure::new(FailureKind::TryAgain, why.to_string());
        }
        if let (RequestError::Redirect(there), Some(cluster), Some(slot)) =
            (error, &self.cluster, slot)
            && let Some((host, port)) = cluster.address(&there.http)
        {
            return Failure::new(
                FailureKind::Custom,
                format!("MOVED {} {host}:{port}", slot.number()),
            );
        }
        reply::failure(error)
    }
}
