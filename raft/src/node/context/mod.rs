//! What all parts of a node share: configuration, I/O, the data directory, the transport, the
//! routing table and the background tasks. Every part holds a [`Context`]; it knows none of them.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ReplicaId};
use steadfast_state::entry::eviction::Policy;
use steadfast_state::entry::membership::Addresses;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::tasks::Tasks;
use super::directory::Directory;
use super::{NodeConfig, Seams};
use crate::sys::net::Address;
use crate::sys::runtime::watch;
use crate::transport::bootstrap::Verdict;
use crate::transport::frame::Kind;
use crate::transport::{AskError, Transport};

mod table;
mod tasks;

pub(crate) use table::RoutingTable;

/// What every part of a node needs.
pub(crate) struct Context {
    pub(crate) config: NodeConfig,
    pub(crate) seams: Seams,
    pub(crate) directory: Arc<Directory>,
    pub(crate) tasks: Tasks,
    /// Set after the parts exist, because its callbacks lead to them.
    transport: OnceLock<Transport>,
    /// Empty until the map is known.
    table: watch::Sender<Arc<RoutingTable>>,
    memory_refusal: Mutex<Option<MemoryRefusal>>,
}

/// The circumstances in which this node last refused a write for lack of memory.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryRefusal {
    pub(crate) at: Instant,
    pub(crate) state_bytes: u64,
    pub(crate) policy: Policy,
}

impl Context {
    pub(crate) fn new(config: NodeConfig, seams: Seams, directory: Directory) -> Self {
        let (tasks, transport, table, memory_refusal) = Default::default();
        Self {
            config,
            seams,
            directory: Arc::new(directory),
            tasks,
            transport,
            table,
            memory_refusal,
        }
    }

    /// Returns this node's id, or 0 while it belongs to no cluster. Takes no lock.
    pub(crate) fn me(&self) -> NodeId {
        self.directory.node()
    }

    pub(crate) fn set_transport(&self, transport: Transport) {
        assert!(self.transport.set(transport).is_ok(), "a node has one transport");
    }

    pub(crate) fn transport(&self) -> &Transport {
        self.transport.get().expect("the transport starts with the node")
    }

    pub(crate) fn table(&self) -> Arc<RoutingTable> {
        Arc::clone(&self.table.borrow())
    }

    pub(crate) fn watch_table(&self) -> watch::Receiver<Arc<RoutingTable>> {
        self.table.subscribe()
    }

    pub(crate) fn set_table(&self, table: RoutingTable) {
        self.table.send_replace(Arc::new(table));
    }

    /// Waits until the map has no such replica.
    pub(crate) async fn until_unlisted(&self, group: GroupId, replica: ReplicaId) {
        let mut tables = self.watch_table();
        let unlisted = tables.wait_for(|table| !table.lists(group, replica)).await;
        unlisted.expect("the node keeps the sending end");
    }

    /// Notes that a write was refused because the replicas hold `state_bytes`.
    pub(crate) fn note_memory_refusal(&self, state_bytes: u64) {
        let policy = self.table().meta().eviction();
        let refusal = MemoryRefusal { at: Instant::now(), state_bytes, policy };
        *self.memory_refusal.lock().unwrap_or_else(PoisonError::into_inner) = Some(refusal);
    }

    pub(crate) fn memory_refusal(&self) -> Option<MemoryRefusal> {
        *self.memory_refusal.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn own_addresses(&self) -> Addresses {
        Addresses {
            peer: self.config.peer_advertise.0.clone(),
            http: self.config.http_advertise.clone(),
        }
    }

    /// Returns the nodes of a group's other replicas, in order of preference.
    pub(crate) fn other_nodes(&self, replicas: &[ReplicaId]) -> Vec<NodeId> {
        let me = self.me();
        replicas.iter().map(|replica| replica.node()).filter(|node| *node != me).collect()
    }

    pub(crate) async fn ask(
        &self,
        address: &Address,
        kind: Kind,
        body: Bytes,
    ) -> Result<Verdict, String> {
        let asked = self.transport().ask(address, kind, body);
        let answer = tokio::time::timeout(limits::BOOTSTRAP_TIMEOUT, asked)
            .await
            .map_err(|_elapsed| format!("{address} did not respond in time"))?
            .map_err(|error: AskError| error.to_string())?;
        Verdict::decode(answer)
            .map_err(|error| format!("{address} sent an invalid response: {error}"))
    }

    /// Runs `work` even if the caller is cancelled, as by a broken connection. `None`: stopping.
    pub(crate) async fn run_to_completion<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, done) = oneshot::channel();
        // On the main thread, because `work` may spawn node-wide tasks.
        self.tasks.add(self.seams.threads.spawn_on(0, async move {
            drop(sender.send(work.await));
        }));
        done.await.ok()
    }
}
