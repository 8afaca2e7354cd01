//! What all parts of a node share: configuration, I/O, the data directory, the transport, the
//! routing table and the background tasks. Every part holds a [`NodeContext`]; it knows none of them.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, NodeId, ReplicaId, SlotMapEpoch};
use steadfast_codec::{Decode, Encode, limits};
use steadfast_io::transport::bootstrap::{BootstrapCall, BootstrapClaimResponse};
use steadfast_io::transport::{PeerTransport, RequestToNonMemberError};
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::membership::NodeAddresses;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime::watch;
use tokio::sync::oneshot;
use tokio::time::Instant;

use self::stalls::StallDetector;
use self::tasks::BackgroundTasks;
use super::directory::DataDirectory;
use super::{NodeConfig, NodeIo};
use crate::replica::condition::SharedCondition;
use crate::replica::work::WorkBoard;

mod release;
mod stalls;
mod table;
mod tasks;

pub use table::RoutingTable;

pub struct NodeContext {
    pub config: NodeConfig,
    pub io: NodeIo,
    pub directory: Arc<DataDirectory>,
    pub tasks: BackgroundTasks,
    pub stalls: StallDetector,
    pub work: WorkBoard,
    pub(crate) condition: SharedCondition,
    /// Set after the node's other parts exist, because the transport's callbacks lead to them.
    transport: OnceLock<PeerTransport>,
    /// The routing table, for watchers. Empty until the cluster map is known.
    table: watch::LatestValueSender<Arc<RoutingTable>>,
    /// A copy of `table` without a lock, since every request reads it.
    current_table: ArcSwap<RoutingTable>,
    memory_refusal: Mutex<Option<LastOutOfMemoryRefusal>>,
}

/// The circumstances in which this node last refused a write for lack of memory.
#[derive(Clone, Copy, Debug)]
pub struct LastOutOfMemoryRefusal {
    pub at: Instant,
    pub state_bytes: u64,
    pub policy: EvictionPolicy,
}

impl NodeContext {
    pub fn new(config: NodeConfig, io: NodeIo, directory: DataDirectory) -> Self {
        let (tasks, transport, table, current_table, memory_refusal) = Default::default();
        let stalls = StallDetector::new(config.settings.heartbeat);
        Self {
            config,
            io,
            directory: Arc::new(directory),
            tasks,
            stalls,
            work: WorkBoard::default(),
            condition: SharedCondition::default(),
            transport,
            table,
            current_table,
            memory_refusal,
        }
    }

    /// Returns this node's id, or 0 while it belongs to no cluster. Takes no lock.
    pub fn node_id(&self) -> NodeId {
        self.directory.node_id()
    }

    pub fn set_transport(&self, transport: PeerTransport) {
        assert!(self.transport.set(transport).is_ok(), "a node has one transport");
    }

    pub fn transport(&self) -> &PeerTransport {
        self.transport.get().expect("the transport starts with the node")
    }

    pub fn routing_table(&self) -> Arc<RoutingTable> {
        self.current_table.load_full()
    }

    /// Reads the cluster map, without cloning the `Arc` as [`NodeContext::routing_table`] does.
    pub fn with_cluster_map<T>(&self, read: impl FnOnce(&ClusterMap) -> T) -> T {
        read(self.current_table.load().cluster_map())
    }

    /// Reads the routing table, without cloning the `Arc`.
    pub fn with_routing_table<T>(&self, read: impl FnOnce(&RoutingTable) -> T) -> T {
        read(&self.current_table.load())
    }

    /// Returns the version of the slot map.
    pub fn slot_map_epoch(&self) -> SlotMapEpoch {
        self.current_table.load().slot_map_epoch()
    }

    /// Whether a shard was split or merged since the slot map had this version. A cluster's first map replaces no shard.
    pub fn has_resharded_since(&self, epoch: SlotMapEpoch) -> bool {
        epoch.max(ShardRecord::FIRST_EPOCH) < self.slot_map_epoch()
    }

    pub fn watch_routing_table(&self) -> watch::LatestValueReceiver<Arc<RoutingTable>> {
        self.table.subscribe()
    }

    pub fn set_routing_table(&self, table: RoutingTable) {
        self.table.send_modify(|watched| {
            *watched = Arc::new(table);
            self.current_table.store(Arc::clone(watched));
        });
    }

    /// Waits until the cluster map no longer lists `replica` in `group`.
    pub fn wait_until_unlisted(&self, group: GroupId, replica: ReplicaId) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut tables = self.watch_routing_table();
            let unlisted = tables.wait_for(|table| !table.lists_replica(group, replica)).await;
            unlisted.expect("the node keeps the sending end");
        })
    }

    /// Notes that a write was refused because the replicas hold `state_bytes`.
    pub(crate) fn record_memory_refusal(&self, state_bytes: u64) {
        let policy = self.routing_table().cluster_map().eviction_policy();
        let refusal = LastOutOfMemoryRefusal { at: Instant::now(), state_bytes, policy };
        *self.memory_refusal.lock() = Some(refusal);
    }

    pub fn last_memory_refusal(&self) -> Option<LastOutOfMemoryRefusal> {
        *self.memory_refusal.lock()
    }

    pub fn are_peers_far(&self) -> bool {
        self.condition.load().are_peers_far()
    }

    /// Lengthens a timeout for a quorum check, or another question to peers, by the round trips that were measured.
    pub fn allow_for_round_trips(&self, timeout: Duration) -> Duration {
        self.condition.load().allow_for_round_trips(timeout)
    }

    /// Lengthens a timeout for a commit by the round trips and syncs that were measured.
    pub fn allow_for_commit(&self, timeout: Duration) -> Duration {
        self.condition.load().allow_for_commit(timeout)
    }

    pub fn own_addresses(&self) -> NodeAddresses {
        NodeAddresses { peer: self.config.peer_advertise.0.clone(), http: self.config.http_advertise.clone() }
    }

    /// Returns the nodes of a group's other replicas, in order of preference.
    pub fn other_nodes(&self, replicas: &[ReplicaId]) -> Vec<NodeId> {
        let me = self.node_id();
        replicas.iter().map(|replica| replica.node()).filter(|node| *node != me).collect()
    }

    /// Makes a call to the node at `address`, which need not be a peer.
    pub async fn call_for_bootstrap<Request: Encode + Decode>(
        &self,
        address: &PeerAddress,
        call: BootstrapCall<Request>,
        request: &Request,
    ) -> Result<BootstrapClaimResponse, String> {
        let asked = self.transport().request_non_member(address, call.kind, call.encode_request(request));
        let response = tokio::time::timeout(limits::BOOTSTRAP_TIMEOUT, asked)
            .await
            .map_err(|_elapsed| format!("{address} did not respond in time"))?
            .map_err(|error: RequestToNonMemberError| error.to_string())?;
        call.decode_response(response).map_err(|error| format!("{address} sent an invalid response: {error}"))
    }

    /// Runs `work` even if the caller is cancelled, as by a broken connection. `None`: the node is stopping.
    pub async fn run_uncancellable<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (sender, done) = oneshot::channel();
        // On the main thread, because `work` may spawn node-wide tasks.
        self.tasks.add(self.io.threads.spawn_on(0, async move {
            drop(sender.send(work.await));
        }));
        done.await.ok()
    }
}

impl fmt::Debug for NodeContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NodeContext").finish_non_exhaustive()
    }
}
