//! What one process holds, below all that concerns the cluster. Each part uses only those listed before it:
//!
//! | Part | Owns |
//! |---|---|
//! | [`api`] | requests to a shard, and their responses |
//! | [`directory`] | the data directory: identity, memory of peers, log |
//! | [`context`] | configuration, transport, routing table, background tasks |
//! | [`replicas`] | the open replicas and what they share |
//! | [`fitness`] | what the node measures of its disk, links and replicas, and its verdict on itself |
//! | [`leaders`] | leader balancing and transfers |

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::limits::{RequestLimits, ScriptLimits};
use steadfast_codec::types::NodeId;
use steadfast_io::snapshot::SnapshotStore;
use steadfast_io::transport::token::ClusterToken;
use steadfast_sys::clock::Clock;
use steadfast_sys::disk::Disk;
use steadfast_sys::memory::ProcessMemory;
use steadfast_sys::net::{PeerAddress, PeerNetwork};
use steadfast_sys::runtime::RuntimeHandlePool;
use tokio::time::Instant;

use crate::replica::RaftTimers;

pub mod api;
pub mod context;
pub mod directory;
pub mod fitness;
pub mod leaders;
pub mod replicas;

pub const BUILD_VERSION: &str = env!("CARGO_PKG_VERSION");

/// Appended to the version that a node announces, while the node holds back the upgrade to that version.
pub const HELD_UPGRADE_SUFFIX: &str = "+held";

/// Ends the address of a leaving node whose own a new node has taken. No such name resolves (RFC 2606).
pub const DISPLACED_SUFFIX: &str = ".invalid:1";

/// A node's configuration. Membership is not part of it: that is replicated state.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    pub data: PathBuf,
    /// Where to listen for peers.
    pub peer_listen: PeerAddress,
    /// Where peers reach this node.
    pub peer_advertise: PeerAddress,
    /// The client URL advertised to peers.
    pub http_advertise: String,
    /// Where to look for a cluster to join, and for peers that have moved: any nodes, or names that resolve to several.
    pub seeds: Vec<PeerAddress>,
    /// `None`: an operator bootstraps the cluster, and adds the node.
    pub formation: Option<Formation>,
    /// The failure domain of this node; empty for none. `None`: keep the zone that the cluster map records.
    pub zone: Option<String>,
    /// The secret that the nodes of the cluster share.
    pub token: ClusterToken,
    pub settings: NodeTuning,
}

/// The cluster that new nodes form by themselves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Formation {
    /// How many nodes the seeds must lead to.
    pub size: usize,
    /// `None`: the shards are automatic.
    pub shards: Option<u32>,
    /// How long a member must be dead until a successor at another address takes over. `None`: it never does.
    pub replace_after: Option<Duration>,
}

/// Timers, sizes and limits of a node. The defaults suit a real cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeTuning {
    /// Time between a leader's heartbeats. Default: 100 ms.
    pub heartbeat: Duration,
    /// Shortest time without a leader before a follower campaigns. Default: 400 ms.
    pub election_min: Duration,
    /// Longest time without a leader before a follower campaigns. Default: 600 ms.
    pub election_max: Duration,
    /// Bytes of the longest key of a Redis command or an import.
    pub key_bytes_max: usize,
    /// Bytes of a log segment.
    pub segment_bytes: u64,
    /// The number of log segments past which shards are made to snapshot. `None`: it grows with the data.
    pub segments_max: Option<usize>,
    /// Bytes of log entries kept in memory.
    pub log_memory_bytes_max: u64,
    /// Bytes of state past which writes that grow it are refused. `None`: no limit.
    pub memory_bytes_max: Option<u64>,
    /// How much more a node that evicts may hold, while its process has room.
    pub lendable_bytes: u64,
    pub request_limits: RequestLimits,
    pub script_limits: ScriptLimits,
    /// How long the reply to a write with an idempotency key is kept.
    pub idempotency_ttl: Duration,
    /// How often each replica is checked for damage.
    pub scrub_interval: Duration,
    /// Whether an upgrade waits for the operator to finish it.
    pub holds_upgrade: bool,
    /// Reads in one quorum check, or writes in one period, from which the node batches more. Simulations, with few
    /// clients, lower it.
    pub busy_requests_min: usize,
}

impl NodeTuning {
    pub fn timers(&self) -> RaftTimers {
        let Self { heartbeat, election_min, election_max, .. } = *self;
        RaftTimers { heartbeat, election_min, election_max }
    }
}

/// The I/O that simulations replace, and the threads to run on.
#[derive(Clone, Debug)]
pub struct NodeIo {
    pub clock: Arc<dyn Clock>,
    pub disk: Arc<dyn Disk>,
    pub net: Arc<dyn PeerNetwork>,
    pub snapshots: Arc<dyn SnapshotStore>,
    /// The memory of the process. `None`: the process has no memory limit.
    pub memory: Option<ProcessMemory>,
    /// Where shards and connections of clients run.
    pub threads: RuntimeHandlePool,
}

/// Why a node did not start. Nothing was changed on disk unless the text says so.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NodeStartError(pub String);

impl From<std::io::Error> for NodeStartError {
    fn from(error: std::io::Error) -> Self {
        Self(format!("startup was interrupted: {error}"))
    }
}

impl Default for NodeTuning {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(100),
            election_min: Duration::from_millis(400),
            election_max: Duration::from_millis(600),
            key_bytes_max: steadfast_codec::limits::LONG_KEY_BYTES_DEFAULT,
            segment_bytes: steadfast_codec::limits::SEGMENT_BYTES_DEFAULT,
            segments_max: None,
            log_memory_bytes_max: steadfast_codec::limits::LOG_MEMORY_BYTES_DEFAULT,
            memory_bytes_max: None,
            lendable_bytes: 0,
            busy_requests_min: steadfast_codec::limits::BUSY_REQUESTS_MIN,
            request_limits: RequestLimits::DEFAULT,
            script_limits: ScriptLimits::DEFAULT,
            idempotency_ttl: steadfast_codec::limits::IDEMPOTENCY_TTL_DEFAULT,
            scrub_interval: Duration::from_secs(60 * 60),
            holds_upgrade: false,
        }
    }
}

/// Whether an age is known and below `max`.
pub fn is_age_within(ms_ago: Option<u64>, max: Duration) -> bool {
    ms_ago.is_some_and(|ms| Duration::from_millis(ms) < max)
}

pub fn format_node_ids(nodes: &[NodeId]) -> String {
    nodes.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

pub fn elapsed_ms(since: Instant) -> u64 {
    u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX)
}
