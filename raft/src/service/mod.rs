//! The front that protocols call: [`Node`].
//!
//! [`lifecycle`] builds, starts and stops the parts behind it, and [`dispatch`] hands them frames from peers. The other
//! modules are what clients can ask.

pub mod access;
mod admin;
pub mod backup;
pub mod blocking;
pub mod call;
pub mod cross_shard;
pub mod cursors;
pub mod diagnostics;
pub(crate) mod dispatch;
mod flush;
pub mod inspect;
pub(crate) mod kv;
pub mod large_replies;
pub(crate) mod lifecycle;
pub mod modifiers;
pub mod probe;
pub mod pubsub;
pub mod restore;
pub(crate) mod scan;
mod script_reads;
pub(crate) mod scripts;
mod sentinel;
pub mod sequences;
pub mod sessions;
pub(crate) mod settings;
mod status;
mod upload;
pub mod views;
pub mod walk;
pub mod watch;

use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use steadfast_codec::types::ClusterId;
use tokio::sync::Semaphore;

use self::cross_shard::CrossingScripts;
use self::inspect::InspectionHandler;
use self::large_replies::LargeReplyTurns;
use self::lifecycle::WalWriterHandle;
use self::modifiers::WriteModifiers;
use self::probe::Probe;
use self::pubsub::PubSubBroker;
use self::scripts::ScriptCache;
use self::views::CollectionViewStore;
use self::watch::ChangeFeed;
use crate::cluster::bootstrap::ClusterBootstrapper;
use crate::cluster::membership::LocalMembershipReconciler;
use crate::cluster::status::StatusMonitor;
use crate::node::NodeTuning;
use crate::node::api::ForwardingMode;
use crate::node::context::NodeContext;
use crate::node::leaders::LeaderBalancer;
use crate::node::replicas::LocalReplicas;
use crate::routing::RequestRouter;
use crate::sys::runtime::RuntimeHandlePool;
use crate::transport::token::ClusterToken;

/// A running node. Cheap to clone; all clones are one node.
#[derive(Clone, Debug)]
pub struct Node {
    pub(crate) inner: Arc<NodeInner>,
    pub(crate) forwarding: ForwardingMode,
    /// The user that it acts for. `None`: an administrator, or the node itself.
    pub(crate) caller: Option<Arc<access::AuthenticatedCaller>>,
    pub(crate) modifiers: Option<Arc<WriteModifiers>>,
    pub(crate) script_reads: Option<script_reads::ScriptReadsListener>,
}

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
    pub(crate) crossing_scripts: CrossingScripts,
    pub(crate) views: CollectionViewStore,
    pub(crate) large_replies: LargeReplyTurns,
    pub(crate) probe: Probe,
    /// The number of the term that follows the last transfer of leadership in the shard of the sessions.
    pub(crate) sessions_transfer_term: AtomicU64,
    /// One for each topic.
    pub(crate) inspection_handlers: [OnceLock<InspectionHandler>; 2],
    /// A permit for each byte that this node may upload at once.
    pub(crate) upload_bytes: Semaphore,
    pub(crate) writer: Mutex<Option<WalWriterHandle>>,
}

impl Node {
    /// Returns the handle by which the node acts for itself.
    pub(crate) fn new(inner: Arc<NodeInner>) -> Self {
        Self { inner, forwarding: ForwardingMode::default(), caller: None, modifiers: None, script_reads: None }
    }

    /// Returns a handle that uses `forwarding` for shards led by other nodes.
    pub fn with_forwarding(&self, forwarding: ForwardingMode) -> Self {
        Self { forwarding, ..self.clone() }
    }

    /// Returns a handle whose writes all have these modifiers.
    pub fn with_modifiers(&self, modifiers: WriteModifiers) -> Self {
        Self { modifiers: Some(modifiers.into()), ..self.clone() }
    }

    pub fn forwarding_mode(&self) -> ForwardingMode {
        self.forwarding
    }

    /// Returns how many bytes of keys and values it may hold, if that is bounded.
    pub fn memory_bytes_max(&self) -> Option<u64> {
        self.inner.ctx.config.settings.memory_bytes_max
    }

    /// Returns the secret that clients and peers must know.
    pub fn token(&self) -> &ClusterToken {
        &self.inner.ctx.config.token
    }

    pub fn tuning(&self) -> &NodeTuning {
        &self.inner.ctx.config.settings
    }

    /// Returns its threads, which connections of clients share.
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
}

impl fmt::Debug for NodeInner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.ctx.node_id())
    }
}
