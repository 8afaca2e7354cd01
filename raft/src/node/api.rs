//! The requests and answers of a node. The server converts HTTP and RESP to and from these.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{
    ClusterId, LeaderTerm, LogPosition, NodeId, ReleaseVersion, ReplicaRole, Revision, ShardId, Slot, SlotMapEpoch,
};
use steadfast_io::transport::exchange::{ClientPorts, ReplicaReport};
pub use steadfast_io::transport::peer_state::UnreachableReason;
use steadfast_state::entry::meta::RestoreRefusal;
use steadfast_state::entry::modifiers::IdempotencyError;
use steadfast_state::entry::namespace::NamespaceViolation;
use steadfast_state::entry::session::SessionError;
use steadfast_state::machine::meta::NodePhase;
use steadfast_state::permissions::AccessDenied;
pub use steadfast_state::values::collection::{Collection, KeyContent, ReportedValue, ValueType};
use steadfast_sys::net::PeerAddress;

pub use crate::replica::read::scan::{ListedKey, ScanRequest, ShardScanPage};
pub use crate::replica::response::{FoundKey, FreshnessGuarantee, ResponseHeader, ShardResponse, WriteTimings};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadConsistency {
    /// The response reflects every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// Like `Linearizable`, as long as the clocks of any two nodes run at nearly the same rate.
    Lease,
    /// The response may miss the latest writes, and reports its maximum staleness.
    Stale {
        max_staleness: Option<Duration>,
        /// The lowest revision of the shard that the response must reflect.
        min_applied: Option<Revision>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request was not applied, and never will be. Retrying is safe.
    #[error("{0}")]
    NotApplied(RequestRefusal),
    /// The write may have taken effect, or may yet. Never for a read.
    #[error("{0}")]
    Unknown(UnknownOutcomeCause),
    /// Not applied: another node leads the shard, and the [`ForwardingMode`] forbids forwarding.
    #[error("{0}")]
    Redirect(Redirect),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestRefusal {
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    /// A node of the cluster runs a release that does not know the requested operation yet.
    #[error(
        "a node of the cluster runs an earlier release, which lacks this; finish the upgrade to {} first",
        ReleaseVersion::LATEST
    )]
    OldRelease,
    #[error("{why}")]
    Forbidden {
        /// The missing permission.
        why: String,
    },
    /// The cluster exists, but the shard does not own its slots yet.
    #[error("shard {shard} is still bootstrapping")]
    Bootstrapping { shard: ShardId },
    /// No leader was found, or none confirmed itself, before the deadline.
    #[error("shard {shard} had no confirmed leader within {waited_ms} ms")]
    NoLeader { shard: ShardId, waited_ms: u64 },
    /// The request was placed by a slot map that a split or merge has replaced.
    #[error("shard {shard} no longer has all keys of the request, because shards were split or merged")]
    Misplaced { shard: ShardId },
    /// The node's state is older than the read allows, and no leader made it fresher in time.
    #[error("{}", too_stale_message(*.shard, *.node, *.staleness_ms))]
    TooStale {
        shard: ShardId,
        node: NodeId,
        /// The maximum age of the node's state. It is unknown before a leader's first confirmation.
        staleness_ms: Option<u64>,
    },
    /// The local state did not reach the requested revision in time.
    #[error("shard {shard} has applied {applied} of the {wanted} requested mutations on {node}")]
    Behind {
        shard: ShardId,
        node: NodeId,
        /// The revision that the node has applied.
        applied: Revision,
        /// The revision that the read asked for.
        wanted: Revision,
    },
    #[error("{bound}; it was not applied")]
    Overloaded { bound: InflightLimitKind },
    /// The log is at its bound until a snapshot frees part of it.
    #[error("the log of {node} is full until a snapshot completes")]
    LogFull { node: NodeId },
    /// The disk has no space for another entry.
    #[error("the disk of {node} is full")]
    DiskFull { node: NodeId },
    /// The node is at its memory limit and the write would add data.
    #[error("the keys and values on {node} are at their limit of {bound_bytes} bytes")]
    MemoryFull {
        node: NodeId,
        /// The node's memory limit, over all its replicas.
        bound_bytes: u64,
    },
    /// The cluster evicts keys, and the write would have one key take too large a part of the node's memory.
    #[error("the key would grow past {bytes_max} bytes, a quarter of what {node} may hold")]
    KeyFull {
        node: NodeId,
        /// How large a key may grow.
        bytes_max: u64,
    },
    /// The write has exceeded its [budget](steadfast_codec::budget) in a trial.
    #[error("{}", steadfast_state::limit::OVER_BUDGET.message())]
    OverBudget,
    /// A second leader was lost while it had the request. Within the router it stands for the first too.
    #[error(
        "two leaders, the last on {node}, were lost while they ran this request; it was not applied, and is not sent to \
         a third, since it may be the cause; read their logs before you repeat it"
    )]
    LeadersLost { node: NodeId },
    /// The request or one of its values exceeds a setting, which the text names.
    #[error("{why}")]
    TooLarge { why: String },
    /// The write would exceed a limit of a namespace.
    #[error("{0}")]
    OverLimit(Box<NamespaceViolation>),
    /// A session command failed, or a write's fence does not hold.
    #[error("{0}")]
    Session(SessionError),
    #[error("{0}")]
    Idempotency(IdempotencyError),
    #[error("{0}")]
    Restore(RestoreRefusal),
    #[error("{node} is stopping")]
    Stopping { node: NodeId },
    /// The replica stopped because it cannot trust its disk or its log.
    #[error("shard {shard} has halted on {node}: {why}")]
    Halted { shard: ShardId, node: NodeId, why: String },
}

fn too_stale_message(shard: ShardId, node: NodeId, staleness_ms: Option<u64>) -> String {
    match staleness_ms {
        Some(ms) => format!("the state of shard {shard} on {node} may be {ms} ms old"),
        None => format!("no leader has confirmed the state of shard {shard} on {node} yet"),
    }
}

/// A limit on what is in flight in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InflightLimitKind {
    #[error("too many writes are already in flight")]
    Proposals,
    #[error("{} bytes of writes are already in flight", limits::PROPOSALS_INFLIGHT_BYTES_MAX)]
    ProposalBytes,
    /// Reads awaiting confirmation, or slow reads awaiting a permit.
    #[error("too many reads are already waiting")]
    Reads,
    /// Requests that wait for a key to change.
    #[error("{} requests are already waiting for keys to change", limits::KEY_WAITS_MAX)]
    KeyWaits,
    /// Writes with large replies, at the node that the client reached.
    #[error("too many large replies are being built, or have not been read")]
    LargeReplies,
    /// Writes that are logged in pieces.
    #[error("too many large writes are already in flight, or this one was interrupted for too long")]
    Uploads,
    /// Not a count: the request waited until its deadline for a commit across shards.
    #[error("the shard is waiting for a transaction across shards, which is large or has a shard that does not answer")]
    Locks,
    /// Not a count: a request across shards was not committed by its deadline.
    #[error("the transaction across shards took too long, or its shards were too busy")]
    Commits,
    /// Not a count: a large write waited until its deadline for the leader's process to shrink.
    #[error("the leader's process is too near its memory_limit for so large a write; send smaller ones, or raise it")]
    ProcessMemory,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownOutcomeCause {
    /// The write was proposed, and the deadline passed before its outcome was known.
    #[error("shard {shard} did not confirm the write in {waited_ms} ms; it may still take effect")]
    Deadline { shard: ShardId, waited_ms: u64 },
    /// The write was proposed, and leadership changed before its outcome was known.
    #[error("the leader of shard {shard} changed before the write was confirmed")]
    LeaderChanged { shard: ShardId },
    /// The write was forwarded to the leader, and the connection broke before the response.
    #[error("the connection to {node} broke before it answered")]
    ConnectionLost {
        /// The leader.
        node: NodeId,
    },
    /// The leader's replica halted while the write was in flight.
    #[error("shard {shard} halted before the write was confirmed: {why}")]
    Halted { shard: ShardId, why: String },
    /// The write repeats an idempotency key whose first reply was not kept.
    #[error("{}", IdempotencyError::ReplyNotKept)]
    ReplyNotKept,
}

/// What a node knows of itself and its peers, without asking anyone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalClusterStatus {
    /// The cluster and this node's id in it, if it belongs to one.
    pub member: Option<(ClusterId, NodeId)>,
    /// What a node of no cluster waits for, if it forms or joins one by itself.
    pub formation_wait: Option<String>,
    pub stopping: bool,
    /// The version of its cluster map. 0: it has none yet.
    pub map_version: SlotMapEpoch,
    /// Whether replica moves are paused in the node's cluster map.
    pub paused: bool,
    /// Whether the cluster splits and merges its shards by itself.
    pub has_auto_shards: bool,
    /// The ranges of slots, ascending, each with its shard.
    pub slots: Vec<(RangeInclusive<Slot>, ShardId)>,
    /// The nodes of the cluster, by id.
    pub nodes: Vec<NodeReachability>,
    /// The shards that this node keeps a replica of, by id.
    pub shards: Vec<LocalShardStatus>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReachability {
    pub node: NodeId,
    /// The node's phase in the local cluster map.
    pub phase: NodePhase,
    pub peer: PeerAddress,
    /// Its client address, once announced.
    pub http: Option<String>,
    /// Milliseconds since last contact; 0 for this node itself, `None` for never.
    pub heard_ms_ago: Option<u64>,
    /// Why no connection to the node can be made, if the last try failed.
    pub unreachable: Option<UnreachableReason>,
}

/// A node, as Redis clients are told of it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each port asks for another")]
pub struct RedisNode {
    pub node: NodeId,
    pub is_local: bool,
    /// `host:port` of the node's plain Redis port, as it last reported. `None`: it never has.
    pub address: Option<String>,
    /// How far the node's Sentinel port is from that port, wrapping; 0 if it has none. `None`: it has not said.
    pub sentinel_offset: Option<u16>,
    /// Whether the node is connected and was heard lately; for the local node, whether it is not stopping.
    pub is_up: bool,
    /// Whether the node is up and wants Redis clients: it is neither stopping nor cut off from its majority.
    pub is_serving: bool,
    /// The ports at which the node listens, as it last reported.
    pub ports: Option<ClientPorts>,
    /// Whether the node is up, wants Redis clients, and has the port for those of Redis Cluster.
    pub serves_cluster_clients: bool,
    /// How long ago the node was last heard, if it ever was.
    pub heard_ms_ago: Option<u64>,
}

impl RedisNode {
    /// The silence after which clients are no longer sent to a peer: the peer has missed two status exchanges.
    pub const UP_SILENCE_MAX: Duration = Duration::from_millis(2_500);
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReport {
    pub node: NodeId,
    /// The node's failure domain. Empty: unknown.
    pub zone: String,
    /// The node's program version. Empty: not reported.
    pub build: String,
    /// Milliseconds since last contact; 0 for this node itself, `None` for never.
    pub heard_ms_ago: Option<u64>,
    /// Milliseconds since the node reported its disk and replicas; 0 for this node itself, `None` for never.
    pub report_age_ms: Option<u64>,
    /// Bytes that can still be written to the disk that holds the node's data. See `disk_total_bytes`.
    pub disk_free_bytes: u64,
    /// The size of the disk that holds the node's data. 0: its size and free bytes are not known.
    pub disk_total_bytes: u64,
    /// The replicas that the node keeps, or should.
    pub replicas: Vec<ReplicaReport>,
    /// The largest lag of the node's replicas, as their leaders report it. `None`: no leader is known.
    pub lag_entries: Option<u64>,
}

impl NodeReport {
    /// Whether the node's status report is recent. If not, a shard that the node led may have another leader by now.
    pub fn is_recently_received(&self) -> bool {
        self.report_age_ms.is_some_and(|ms| u128::from(ms) < limits::PEER_SILENCE_MAX.as_millis())
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardReport {
    pub shard: ShardId,
    /// The reachable node that reports leading the shard with a recent quorum.
    pub leader: Option<NodeId>,
    /// The shard's nodes in the cluster map's order, each with the age of its report in ms and the reported replica.
    pub replicas: Vec<(NodeId, Option<u64>, Option<ReplicaReport>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalShardStatus {
    pub shard: ShardId,
    pub role: ReplicaRole,
    /// The shard's leader, as the local replica knows it.
    pub leader: Option<NodeId>,
    pub term: LeaderTerm,
    pub voters: Vec<NodeId>,
    /// The last entry in the local replica's log.
    pub last: Option<LogPosition>,
    /// The last entry that the local replica has applied.
    pub applied: Option<LogPosition>,
    /// Live and expired keys in the local replica's state.
    pub keys: u64,
    /// The accounted bytes of the local replica's state.
    pub bytes: u64,
    /// Milliseconds since a majority last confirmed the local replica as leader, if it leads.
    pub confirmed_ms_ago: Option<u64>,
}

/// The hash of a replica's serialized state, at one point of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaStateHash {
    pub shard: ShardId,
    /// The last log entry that the hashed state reflects.
    pub applied: Option<LogPosition>,
    /// Equal for replicas that applied the same entries (invariant 3).
    pub hash: u128,
}

/// What a node does with a request for a shard that another node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ForwardingMode {
    /// The node forwards the request and relays the response.
    #[default]
    Proxy,
    /// The node redirects the client to the leader.
    Redirect,
    /// The node reads from a local replica, linearizably, and otherwise redirects.
    Local,
}

/// Where a request should go that was not forwarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("shard {shard} is not led here, and forwarding was not allowed")]
pub struct Redirect {
    pub shard: ShardId,
    /// The shard's leader, or a node that has a replica of the shard.
    pub node: NodeId,
    /// Whether `node` is the shard's leader. A node without a replica does not know who leads.
    pub is_leader: bool,
    /// The URL at which clients reach `node`.
    pub http: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyListPage {
    /// The keys, ascending.
    pub keys: Vec<ListedKey>,
    /// The last key that this page covers. `None`: there are no more keys.
    pub covered_up_to: Option<Bytes>,
    /// The response header of each shard that the page comes from.
    pub headers: Vec<ResponseHeader>,
    /// The maximum staleness across shards, if any shard's read was stale.
    pub staleness: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrapRequest {
    /// The nodes' peer addresses. The first becomes node 1, and so on.
    pub nodes: Vec<PeerAddress>,
    /// How many shards hold the keys, from 1 to [`limits::SHARDS_MAX`]. `None`: a new cluster's are automatic, and an
    /// existing one may have any.
    pub shards: Option<u32>,
    /// Replicas per shard: odd, at least [`limits::REPLICAS_MIN`]. A single node starts with one.
    pub replicas: u32,
}

/// A cluster that was created, now or by an earlier call with the same nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BootstrappedCluster {
    pub cluster: ClusterId,
    /// Whether this call of the bootstrap created the cluster.
    pub created: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// The list of nodes cannot be a cluster, or does not contain this node.
    #[error("{0}")]
    BadRequest(String),
    /// A node already belongs to a cluster, or is claimed by another.
    #[error("{0}")]
    Conflict(String),
    /// The call ended before anything was claimed, and changed nothing.
    #[error("{0}")]
    NotBegun(String),
    /// A node did not respond, and some nodes may be claimed. Repeating the call resumes the bootstrap.
    #[error("{0}")]
    Unavailable(String),
}

/// Where keys are, for clients that route themselves. It may be stale: shards refuse foreign keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientRoutingTable {
    /// The cluster. `None`: the node belongs to none yet.
    pub cluster: Option<ClusterId>,
    /// The slot map's version: the highest that a response under it carries.
    pub epoch: SlotMapEpoch,
    /// Milliseconds since last contact with the meta leader; `None` without a known leader.
    pub age_ms: Option<u64>,
    /// The nodes' announced client addresses, by id.
    pub nodes: Vec<(NodeId, String)>,
    /// The shards that own slots, by id.
    pub shards: Vec<ShardRoute>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardRoute {
    pub shard: ShardId,
    pub slots: Vec<RangeInclusive<Slot>>,
    /// The nodes that keep the shard's replicas. The first should lead.
    pub replicas: Vec<NodeId>,
    /// The shard's leader, as the local replica knows it. Also `None` if this node has no replica of the shard.
    pub leader: Option<NodeId>,
    /// Milliseconds since last contact with `leader` or, if this node leads, since a quorum confirmed it.
    pub age_ms: Option<u64>,
}

impl From<AccessDenied> for RequestRefusal {
    fn from(denied: AccessDenied) -> Self {
        Self::Forbidden { why: denied.to_string() }
    }
}

impl From<AccessDenied> for RequestError {
    fn from(denied: AccessDenied) -> Self {
        Self::NotApplied(denied.into())
    }
}
