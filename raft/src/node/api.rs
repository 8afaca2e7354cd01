//! The requests and answers of a node. `src/` converts HTTP and RESP to and from these.

use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{
    ClusterId, Epoch, LogPosition, NodeId, Release, Revision, Role, ShardId, Slot, Term,
};
use steadfast_state::entry::namespace::Violation;
use steadfast_state::machine::meta::NodePhase;
pub use steadfast_state::values::collection::{Collection, Content, Held, Kind};

pub use crate::replica::read::scan::{ItemPage, Listed, Scan, ScanPage};
pub use crate::replica::response::{Found, Guarantee, ResponseHeader, ShardResponse, Stages};
use crate::sys::net::Address;
use crate::transport::exchange::ReplicaFacts;
pub use crate::transport::peer_state::Unreachable;

/// What a read asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// The answer reflects every write that was acknowledged before the read began.
    #[default]
    Linearizable,
    /// The same, as long as the clocks of two nodes run at nearly the same rate.
    Lease,
    /// The answer may miss the latest writes, and says how old it is at most.
    Stale {
        /// It must not be older than this.
        max_staleness: Option<Duration>,
        /// It must reflect so many mutations of the shard: those that the caller knows of.
        min_applied: Option<Revision>,
    },
}

/// Why a request has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// Not applied, and never will be. Retrying is safe.
    #[error("{0}")]
    NotApplied(Refusal),
    /// The write may have taken effect, or may yet. Never said of a read.
    #[error("{0}")]
    Unknown(UnknownOutcome),
    /// Not applied: another node leads the shard, and the [`Route`] forbids forwarding.
    #[error("{0}")]
    Redirect(Redirect),
}

/// Why a request was turned away.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// This node belongs to no cluster yet.
    #[error("this node belongs to no cluster yet")]
    NoCluster,
    /// A node of the cluster runs a release that does not know the operation yet.
    #[error(
        "this needs release {} on every node, and a node of the cluster runs an earlier one",
        Release::V0_2
    )]
    OldRelease,
    /// The caller may not do this.
    #[error("{why}")]
    Forbidden {
        /// What it lacks.
        why: String,
    },
    /// The cluster exists, but the shard does not own its slots yet.
    #[error("shard {shard} is still bootstrapping")]
    Founding {
        /// Which one.
        shard: ShardId,
    },
    /// No leader was found, or none confirmed itself, before the deadline.
    #[error("shard {shard} had no confirmed leader within {waited_ms} ms")]
    NoLeader {
        /// Which one.
        shard: ShardId,
        /// How long the request waited.
        waited_ms: u64,
    },
    /// The state here is older than the read allows, and no leader made it fresher in time.
    #[error("{}", too_stale(*.shard, *.node, *.staleness_ms))]
    TooStale {
        /// Which shard.
        shard: ShardId,
        /// Where.
        node: NodeId,
        /// How old its state is at most, if that is known: not before a first confirmation.
        staleness_ms: Option<u64>,
    },
    /// The state here has not come as far as the read asks, and did not in time.
    #[error("shard {shard} has applied {applied} of the {wanted} requested mutations on {node}")]
    Behind {
        /// Which shard.
        shard: ShardId,
        /// Where.
        node: NodeId,
        /// How many it has applied.
        applied: Revision,
        /// How many it should have.
        wanted: Revision,
    },
    /// Too much is in flight.
    #[error("{bound}; it was not queued")]
    Overloaded {
        /// Which bound was met.
        bound: Bound,
    },
    /// The log is at its bound until a snapshot frees part of it.
    #[error("the log of {node} is full until a snapshot completes")]
    LogFull {
        /// Whose log.
        node: NodeId,
    },
    /// The disk has no room for another entry.
    #[error("the disk of {node} is full")]
    DiskFull {
        /// Whose disk.
        node: NodeId,
    },
    /// The states of a node are at their bound and the write would grow one.
    #[error("the keys and values on {node} are at their limit of {bound_bytes} bytes")]
    MemoryFull {
        /// Whose memory.
        node: NodeId,
        /// Its bound, over all replicas there.
        bound_bytes: u64,
    },
    /// Keys are evicted, and the write would have one key take too large a part of the memory.
    #[error("the key would grow past {bytes_max} bytes, a quarter of what {node} may hold")]
    KeyFull {
        /// Whose memory.
        node: NodeId,
        /// How large a key may grow.
        bytes_max: u64,
    },
    /// The write would exceed a limit of a namespace.
    #[error("{0}")]
    OverLimit(Box<Violation>),
    /// The node is about to stop.
    #[error("{node} is stopping")]
    Stopping {
        /// Which node.
        node: NodeId,
    },
    /// The replica stopped because it cannot trust its disk or its log.
    #[error("shard {shard} has halted on {node}: {why}")]
    Halted {
        /// Which shard.
        shard: ShardId,
        /// Where.
        node: NodeId,
        /// Why.
        why: String,
    },
}

fn too_stale(shard: ShardId, node: NodeId, staleness_ms: Option<u64>) -> String {
    match staleness_ms {
        Some(ms) => format!("the state of shard {shard} on {node} may be {ms} ms old"),
        None => format!("no leader has confirmed the state of shard {shard} on {node} yet"),
    }
}

/// A bound on what is in flight in one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Bound {
    /// Commands.
    #[error("too many writes are already in flight")]
    Proposals,
    /// Bytes of commands.
    #[error("{} bytes of writes are already in flight", limits::PROPOSALS_INFLIGHT_BYTES_MAX)]
    ProposalBytes,
    /// Reads that wait for their confirmation, or long ones for their turn.
    #[error("too many reads are already waiting")]
    Reads,
    /// Requests that wait for a key to change.
    #[error("{} requests are already waiting for keys to change", limits::KEY_WAITS_MAX)]
    KeyWaits,
}

/// Why nobody knows what became of a write.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnknownOutcome {
    /// It was proposed, and the deadline passed before its fate was known.
    #[error("shard {shard} did not confirm the write in {waited_ms} ms; it may still take effect")]
    Deadline {
        /// Which shard.
        shard: ShardId,
        /// How long the request waited.
        waited_ms: u64,
    },
    /// It was proposed, and leadership changed before its outcome was known.
    #[error("the leader of shard {shard} changed before the write was confirmed")]
    LeaderChanged {
        /// Which shard.
        shard: ShardId,
    },
    /// It was handed to the leader, and the connection broke before the answer came.
    #[error("the connection to {node} broke before it answered")]
    ConnectionLost {
        /// The leader.
        node: NodeId,
    },
    /// The leader's replica halted while the write was in flight.
    #[error("shard {shard} halted before the write was confirmed: {why}")]
    Halted {
        /// Which shard.
        shard: ShardId,
        /// Why.
        why: String,
    },
}

/// What a node knows of itself and its peers, without asking anyone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The cluster and this node's id in it, if it belongs to one.
    pub member: Option<(ClusterId, NodeId)>,
    /// Whether it is stopping.
    pub stopping: bool,
    /// The version of the cluster's map that it goes by. 0: it has none yet.
    pub map: Epoch,
    /// Whether no more replicas begin to move, by that map.
    pub paused: bool,
    /// The nodes of the cluster, by id.
    pub nodes: Vec<NodeStatus>,
    /// The shards that this node keeps a replica of, by id.
    pub shards: Vec<ShardStatus>,
}

/// What a node knows of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// Which one.
    pub node: NodeId,
    /// How it stands in the cluster, by the map as it is known here.
    pub phase: NodePhase,
    /// Where its peers reach it.
    pub peer: Address,
    /// Where clients reach it, once it has said so.
    pub http: Option<String>,
    /// Milliseconds since it was last heard of; 0 for this node itself, `None` for never.
    pub heard_ms_ago: Option<u64>,
    /// Why no connection to it can be made, if the last try failed.
    pub unreachable: Option<Unreachable>,
}

/// The latest report of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeFacts {
    /// Which one.
    pub node: NodeId,
    /// Its failure domain. Empty: unknown.
    pub zone: String,
    /// The version of its program. Empty: it never said.
    pub build: String,
    /// Milliseconds since it was last heard of; 0 for this node itself, `None` for never.
    pub heard_ms_ago: Option<u64>,
    /// Milliseconds since it told what follows; 0 for this node itself, `None` for never.
    pub told_ms_ago: Option<u64>,
    /// Bytes that can still be written to the disk that holds its data. See `disk_total_bytes`.
    pub disk_free_bytes: u64,
    /// Bytes that this disk holds in all. 0: they are not known.
    pub disk_total_bytes: u64,
    /// The replicas that it keeps, or should.
    pub replicas: Vec<ReplicaFacts>,
    /// The largest lag of these, as their leaders report it. `None`: no leader is known.
    pub lag_entries: Option<u64>,
}

impl NodeFacts {
    /// Whether it told this lately. What it led before may be led by another by now.
    pub fn is_fresh(&self) -> bool {
        self.told_ms_ago.is_some_and(|ms| u128::from(ms) < limits::PEER_SILENCE_MAX.as_millis())
    }
}

/// The latest reports on a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardFacts {
    /// Which one.
    pub shard: ShardId,
    /// The reachable node that reports leading it with a recent quorum.
    pub leader: Option<NodeId>,
    /// Its nodes in map order, each with the age of its report in ms and the reported replica.
    pub replicas: Vec<(NodeId, Option<u64>, Option<ReplicaFacts>)>,
}

/// What a node knows of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardStatus {
    /// Which one.
    pub shard: ShardId,
    /// The role of the replica here.
    pub role: Role,
    /// The leader, as the replica here knows it.
    pub leader: Option<NodeId>,
    /// The replica's term.
    pub term: Term,
    /// The nodes whose replicas vote.
    pub voters: Vec<NodeId>,
    /// The last entry in the log here.
    pub last: Option<LogPosition>,
    /// The last entry applied here.
    pub applied: Option<LogPosition>,
    /// Live and expired keys in the state here.
    pub keys: u64,
    /// Bytes that the state here counts.
    pub bytes: u64,
    /// Milliseconds since a majority last confirmed the leader, where the replica here leads.
    pub confirmed_ms_ago: Option<u64>,
}

/// The hash of a replica's content stream, at one point of the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShardHash {
    /// The shard.
    pub shard: ShardId,
    /// The entry it is as of.
    pub applied: Option<LogPosition>,
    /// Equal for replicas that applied the same entries (invariant 3).
    pub hash: u128,
}

/// What a node does with a request for a shard that another node leads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Route {
    /// It forwards the request and passes the answer on.
    #[default]
    Proxy,
    /// It says where the leader is, to a client that goes there at once.
    Redirect,
    /// It reads from a local replica, linearizably, and otherwise says where the leader is.
    Local,
}

/// Where a request should go that was not forwarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("shard {shard} is not led here, and forwarding was not allowed")]
pub struct Redirect {
    /// The shard of the key.
    pub shard: ShardId,
    /// Its leader, or a node that has a replica of it.
    pub node: NodeId,
    /// Whether that is the leader. A node without a replica does not know who leads.
    pub leads: bool,
    /// Where clients reach that node: a URL.
    pub http: String,
}

/// A page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The keys, ascending.
    pub keys: Vec<Listed>,
    /// The last key up to which this is all there is. `None`: there are no more.
    pub upto: Option<Bytes>,
    /// Where it comes from, by shard.
    pub headers: Vec<ResponseHeader>,
    /// The maximum staleness across shards, if any was stale.
    pub staleness: Option<Duration>,
}

/// The parameters of a new cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitRequest {
    /// The nodes' peer addresses. The first becomes node 1, and so on.
    pub nodes: Vec<Address>,
    /// How many shards hold the keys, from 1 to [`limits::SHARDS_MAX`].
    pub shards: u32,
    /// Replicas per shard: odd, at least [`limits::REPLICAS_MIN`]. A single node starts with one.
    pub replicas: u32,
}

/// A cluster that was created, now or by an earlier call with the same nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitAnswer {
    /// The cluster.
    pub cluster: ClusterId,
    /// Whether this call created it.
    pub founded: bool,
}

/// Why a cluster was not created.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InitError {
    /// The list of nodes cannot be a cluster, or does not contain this node.
    #[error("{0}")]
    BadRequest(String),
    /// A node belongs to a cluster already, or was promised to another.
    #[error("{0}")]
    Conflict(String),
    /// The call ended before anything was claimed, and changed nothing.
    #[error("{0}")]
    NotBegun(String),
    /// A node did not answer, and some may be claimed. The same call goes on where this one stopped.
    #[error("{0}")]
    Unavailable(String),
}

/// Where keys are, for clients that route themselves. It may be stale: shards refuse foreign keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Routing {
    /// The cluster. `None`: the node belongs to none yet.
    pub cluster: Option<ClusterId>,
    /// The version of the slot map: the highest that an answer carries by it.
    pub epoch: Epoch,
    /// Milliseconds since the meta leader was last heard of; `None` without a known leader.
    pub age_ms: Option<u64>,
    /// Where clients reach the nodes that have said so, by id.
    pub nodes: Vec<(NodeId, String)>,
    /// The shards that own slots, by id.
    pub shards: Vec<ShardRoute>,
}

/// Where a shard is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardRoute {
    /// Which one.
    pub shard: ShardId,
    /// The slots that it owns.
    pub slots: Vec<RangeInclusive<Slot>>,
    /// The nodes that keep its replicas. The first should lead.
    pub replicas: Vec<NodeId>,
    /// The leader, as the replica here knows it. `None` without one here, too.
    pub leader: Option<NodeId>,
    /// Milliseconds since that leader was heard of, or if it is local since a quorum confirmed it.
    pub age_ms: Option<u64>,
}
