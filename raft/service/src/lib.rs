//! The front that protocols call. A [`Node`] says on whose behalf and how requests run, and lends a handle for each kind
//! of request. A handle is two references, and each has a folder:
//!
//! ```text
//!   keys()      reads, writes, transactions, listings and blocking calls
//!   commands()  parsing, limits, placement on shards and the script cache
//!   sessions()  sessions and locks
//!   events()    channels and watches
//!   settings()  users, libraries, namespaces and the eviction policy
//!   admin()     bootstrap, membership, snapshots, backup and restore
//!   status()    reports, metrics and the probe
//! ```
//!
//! [`lifecycle`] builds, starts and stops the components behind them, and [`dispatch`] hands those the frames from peers.

pub mod access;
pub mod admin;
mod census;
pub mod commands;
pub(crate) mod dispatch;
pub mod events;
mod idempotency_shares;
pub mod keys;
pub mod latency;
pub(crate) mod lifecycle;
mod misplaced;
pub mod modifiers;
pub mod node_groups;
mod release;
pub mod sessions;
pub mod settings;
pub mod status;
pub(crate) mod waiter;

#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use steadfast_cluster::bootstrap::ClusterBootstrapper;
use steadfast_cluster::membership::LocalMembershipReconciler;
use steadfast_cluster::status::StatusMonitor;
use steadfast_codec::types::{BootNumber, ClusterId, GroupId, NodeId, ShardId};
use steadfast_io::transport::token::ClusterToken;
use steadfast_raft::node::NodeTuning;
use steadfast_raft::node::api::ForwardingMode;
use steadfast_raft::node::context::NodeContext;
use steadfast_raft::node::leaders::LeaderBalancer;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::hits::HitCounters;
use steadfast_raft::routing::RequestRouter;
use steadfast_sys::runtime::RuntimeHandlePool;
use tokio::sync::Semaphore;

use self::commands::placement::CrossShardScripts;
use self::commands::scripts::ScriptCache;
use self::events::pubsub::PubSubBroker;
use self::events::watch::ChangeFeed;
use self::keys::large_replies::LargeReplyLimiter;
use self::keys::script_reads::ScriptReadsListener;
use self::keys::views::ViewStore;
use self::lifecycle::WalWriterHandle;
use self::modifiers::WriteModifiers;
use self::status::inspect::InspectionHandler;
use self::status::probe::Probe;

/// A running node, together with the user, modifiers and forwarding that requests through this value get. Cheap to
/// clone; all clones are one node.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) inner: Arc<NodeInner>,
    pub(crate) forwarding: ForwardingMode,
    /// The client on whose behalf requests run. `None`: one that needs no login, or the node itself.
    pub(crate) caller: Option<Arc<access::AuthenticatedCaller>>,
    pub(crate) modifiers: Option<Arc<WriteModifiers>>,
    pub(crate) script_reads: Option<ScriptReadsListener>,
    pub(crate) script_calls: Option<Arc<dyn keys::script_calls::ScriptCallListener>>,
    /// Whether requests come from a client of Redis Cluster, which sees this node's [group](node_groups) alone.
    pub(crate) is_for_cluster_client: bool,
}

/// The components of a running node, which all clones of a [`Node`] share.
pub(crate) struct NodeInner {
    pub(crate) ctx: Arc<NodeContext>,
    pub(crate) replicas: Arc<LocalReplicas>,
    pub(crate) leaders: Arc<LeaderBalancer>,
    pub(crate) router: Arc<RequestRouter>,
    pub(crate) monitor: Arc<StatusMonitor>,
    pub(crate) membership: Arc<LocalMembershipReconciler>,
    pub(crate) bootstrap: ClusterBootstrapper,
    pub(crate) feed: Arc<ChangeFeed>,
    pub(crate) channels: PubSubBroker,
    pub(crate) scripts: ScriptCache,
    pub(crate) crossing_scripts: CrossShardScripts,
    pub(crate) views: ViewStore,
    pub(crate) consumer_polls: keys::consumer_polls::ConsumerPolls,
    pub(crate) waiters: Arc<keys::blocking::waiters::WaiterCensus>,
    pub(crate) bulk_writes: keys::bulk_writes::BulkWritePacer,
    pub(crate) rounds: keys::rounds::OpenRounds,
    pub(crate) large_replies: LargeReplyLimiter,
    pub(crate) idempotency_shares: idempotency_shares::IdempotencyShares,
    pub(crate) probe: Probe,
    /// The number of the term that follows the last transfer of leadership in the shard of the sessions.
    pub(crate) sessions_transfer_term: Mutex<Option<(GroupId, u64)>>,
    /// What answers a peer's inspection, by topic.
    pub(crate) inspection_handlers: [OnceLock<InspectionHandler>; 2],
    /// A permit for each byte that this node may upload at once.
    pub(crate) upload_bytes: Semaphore,
    pub(crate) writer: Mutex<Option<WalWriterHandle>>,
}

impl Node {
    /// Returns a handle through which the node acts for itself, with full rights.
    pub(crate) fn new(inner: Arc<NodeInner>) -> Self {
        Self {
            inner,
            forwarding: ForwardingMode::default(),
            caller: None,
            modifiers: None,
            script_reads: None,
            script_calls: None,
            is_for_cluster_client: false,
        }
    }

    /// Returns a handle that uses `forwarding` for shards led by other nodes.
    pub fn with_forwarding(&self, forwarding: ForwardingMode) -> Self {
        Self { forwarding, ..self.clone() }
    }

    /// Returns a node whose writes all have these modifiers.
    pub fn with_modifiers(&self, modifiers: WriteModifiers) -> Self {
        Self { modifiers: Some(modifiers.into()), ..self.clone() }
    }

    /// Whether a round trip to a majority takes long enough to be worth saving by extra work, as between zones.
    pub fn are_peers_far(&self) -> bool {
        self.inner.ctx.are_peers_far()
    }

    /// Returns the zone that the cluster map records for this node, if any.
    pub fn zone(&self) -> Option<String> {
        let zone = self.inner.ctx.with_cluster_map(|map| Some(map.nodes().get(&self.id())?.zone.clone()));
        zone.filter(|zone| !zone.is_empty())
    }

    pub fn forwarding_mode(&self) -> ForwardingMode {
        self.forwarding
    }

    /// Returns how many bytes of keys and values this node may hold, if that is bounded.
    pub fn memory_bytes_max(&self) -> Option<u64> {
        self.inner.ctx.config.settings.memory_bytes_max
    }

    /// Returns how much data the node may hold now, with what a cache has borrowed.
    pub fn data_bytes_max(&self) -> Option<u64> {
        self.inner.replicas.capacity.bytes_max()
    }

    /// Returns the hits and misses of this node's clients.
    pub fn hits(&self) -> &HitCounters {
        &self.inner.replicas.hits
    }

    /// Returns the secret that clients and peers must know.
    pub fn token(&self) -> &ClusterToken {
        &self.inner.ctx.config.token
    }

    pub fn tuning(&self) -> &NodeTuning {
        &self.inner.ctx.config.settings
    }

    /// Returns the node's threads, which connections of clients share.
    pub fn threads(&self) -> &RuntimeHandlePool {
        &self.inner.ctx.io.threads
    }

    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.inner.ctx.directory.member().map(|member| member.cluster)
    }

    /// Returns the wall clock in Unix milliseconds, for deadlines exchanged with clients.
    pub fn wall_ms(&self) -> u64 {
        self.inner.ctx.io.clock.wall_ms()
    }

    pub fn id(&self) -> NodeId {
        self.inner.ctx.node_id()
    }

    /// Returns how often a node has started on this data directory.
    pub fn boot(&self) -> BootNumber {
        self.inner.ctx.directory.current_boot()
    }

    pub(crate) fn local_data_shards(&self) -> Vec<Shard> {
        let mut shards = self.inner.replicas.serving();
        shards.retain(|shard| shard.group().shard != ShardId::META);
        shards
    }
}

impl fmt::Debug for NodeInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.ctx.node_id())
    }
}
