//! Cluster bootstrap and status.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of `POST /v1/cluster/init`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InitRequest {
    /// The nodes' peer addresses, `host:port`. The first becomes node 1, and so on.
    pub nodes: Vec<String>,
    /// The data shards of a new cluster. `auto` also suits an existing cluster with fixed ones, which stays as it is.
    #[serde(default)]
    pub shards: ShardCount,
    /// Replicas per shard: odd, and at most the number of nodes. A single-node cluster has one
    /// until it grows to three nodes.
    #[serde(default = "default_replica_count")]
    pub replicas: u32,
}

/// How many data shards a new cluster has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case", expecting = "shards must be \"auto\" or a number")]
pub enum ShardCount {
    /// One to begin with. The cluster then splits and merges them.
    #[default]
    Auto,
    /// This many, until an operator splits or merges them.
    #[serde(untagged)]
    Fixed(u32),
}

impl FromStr for ShardCount {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "auto" { Ok(Self::Auto) } else { text.parse().map(Self::Fixed).or(Err("give a number, or `auto`")) }
    }
}

impl fmt::Display for ShardCount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Auto => f.write_str("auto"),
            Self::Fixed(count) => count.fmt(f),
        }
    }
}

/// Replicas of each shard of a new cluster by default.
pub const REPLICAS_DEFAULT: u32 = 3;

fn default_replica_count() -> u32 {
    REPLICAS_DEFAULT
}

/// The response: 201 if this call bootstrapped the cluster, 200 if an earlier one did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct InitAnswer {
    /// The cluster ID, in hexadecimal.
    pub cluster: String,
    /// Whether this call bootstrapped it.
    pub founded: bool,
}

/// All eviction policies, and the short names of four.
pub const POLICIES: [&str; 14] = [
    "noeviction",
    "allkeys-lfu",
    "allkeys-lru",
    "allkeys-random",
    "allkeys-s3-fifo",
    "volatile-lfu",
    "volatile-lru",
    "volatile-random",
    "volatile-s3-fifo",
    "volatile-ttl",
    "lfu",
    "lru",
    "s3-fifo",
    "ttl",
];

/// The response to `GET /v1/eviction`, and the body of `PUT /v1/eviction`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Eviction {
    /// The eviction policy at `memory_max`, by its Redis name, such as `noeviction` or
    /// `allkeys-lfu`.
    #[schemars(extend("enum" = POLICIES))]
    pub policy: String,
}

/// What [`ClusterView::unready`] contains while the node advances in long work on a replica, such as loading it.
pub const ADVANCING_WORK: &str = "; the node is ";

/// The response to `GET /v1/cluster`: one node's local view.
///
/// Each fact has its own age, which shows when a node has lost its peers.
// The defaults of its fields let a command read which release a node runs, however old that is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ClusterView {
    /// The cluster ID, in hexadecimal. Null if the node is uninitialised.
    pub cluster: Option<String>,
    /// The node's ID.
    pub node: Option<u32>,
    /// The node's software version.
    pub version: String,
    /// Whether the node is shutting down.
    pub stopping: bool,
    /// Why the node is not ready, if it is not.
    pub unready: Option<String>,
    /// Days until the node's certificate expires, if it uses TLS.
    pub certificate_days: Option<u64>,
    /// The age of this view. Always 0: it is built per request.
    pub age_ms: u64,
    /// The version of the node's cluster map; higher is newer. 0 if it has none.
    #[serde(default)]
    pub map_version: u64,
    /// Whether placement is paused, so no new replica moves start.
    #[serde(default)]
    pub paused: bool,
    /// Whether the cluster splits and merges its shards by itself.
    #[serde(default)]
    pub auto_shards: bool,
    /// Which shard has which slots, ascending.
    #[serde(default)]
    pub slots: Vec<ShardSlots>,
    /// The nodes of the cluster, by id.
    pub nodes: Vec<NodeView>,
    /// The shards with a replica on this node, by id.
    pub shards: Vec<ShardView>,
    /// What an operator should fix, although all nodes may be ready. The most urgent is first.
    #[serde(default)]
    pub warnings: Vec<Warning>,
}

/// A range of slots, and the shard that has their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShardSlots {
    /// The shard.
    pub shard: u32,
    /// The first slot and the last.
    pub slots: (u16, u16),
}

/// A condition that costs writes or data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Warning {
    /// Its kind, such as `memory-full`. Later releases may add others.
    pub code: String,
    /// The nodes that cause it.
    pub nodes: Vec<u32>,
    /// What is wrong, and its effect.
    pub what: String,
    /// What to do.
    pub next: String,
}

impl Warning {
    /// The code for nodes that refuse writes for lack of memory.
    pub const MEMORY_FULL: &str = "memory-full";
    /// The code for keys that were evicted during an import.
    pub const IMPORT_EVICTED: &str = "import-evicted";
    /// The code for a node with little memory that makes all replicas evict.
    pub const UNEVEN_MEMORY: &str = "uneven-memory";
    /// The code for an eviction policy without a limit to enforce.
    pub const NO_MEMORY_LIMIT: &str = "no-memory-limit";
    /// The code for a node whose disk has stalled, or is far slower than those of the others.
    pub const DISK_STALLED: &str = "disk-stalled";
    /// The code for a node whose round trips to a majority are far longer than those of the others.
    pub const LINK_SLOW: &str = "link-slow";
    /// The code for a node with a replica that does not apply its committed entries.
    pub const REPLICA_STUCK: &str = "replica-stuck";
    /// The code for backups, streams and standbys that have stopped.
    pub const JOB_OVERDUE: &str = "job-overdue";
    /// The code for a node whose TLS files have been replaced by some that it cannot use.
    pub const CERTIFICATE_REFUSED: &str = "certificate-refused";
    /// The code for a node that waits to form or join a cluster by itself.
    pub const FORMATION_WAITS: &str = "formation-waits";
    /// What to do about such a node.
    pub const FORMATION_ADVICE: &str =
        "start the nodes that it waits for, or correct its settings seeds and cluster_size";

    /// Returns the warning of a node that waits to form or join a cluster, for this reason.
    pub fn of_waiting_node(what: String) -> Self {
        Self {
            code: Self::FORMATION_WAITS.to_owned(),
            nodes: Vec::new(),
            what,
            next: Self::FORMATION_ADVICE.to_owned(),
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "warning: {}\n    fix: {}", self.what, self.next)
    }
}

/// One node's view of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NodeView {
    /// Its id.
    pub id: u32,
    /// Its membership state.
    #[serde(default)]
    pub state: NodeState,
    /// Its peer address.
    pub peer: String,
    /// Its client address, once advertised.
    pub http: Option<String>,
    /// Milliseconds since the last contact. Null if never.
    pub heard_ms_ago: Option<u64>,
    /// Why it is unreachable, if the last connection attempt failed.
    pub unreachable: Option<Unreachable>,
    /// Why it is not ready, by its last report.
    pub unready: Option<String>,
}

/// How long a heartbeat counts as recent. Nodes exchange one every second.
const HEARTBEAT_AGE_MS_MAX: u64 = 3_000;
/// A message received this soon after a connection broke may have been in flight already.
const IN_FLIGHT_MS_MAX: u64 = 100;

impl NodeView {
    /// Whether the reporting node is in contact with the node described: it heard from that node recently, and after
    /// its last failed attempt to connect. That attempt fails at once if the process is dead.
    pub fn is_heard(&self) -> bool {
        let failing_ms = self.unreachable.as_ref().map_or(u64::MAX, |it| it.for_ms);
        let heard = self.heard_ms_ago.filter(|ms| *ms <= HEARTBEAT_AGE_MS_MAX);
        heard.is_some_and(|ms| ms.saturating_add(IN_FLIGHT_MS_MAX) < failing_ms)
    }
}

/// The response to `GET /v1/cluster/nodes`: one node's local view of all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NodesView {
    /// The cluster ID, in hexadecimal. Null if the responding node is uninitialised.
    pub cluster: Option<String>,
    /// The responding node's ID.
    pub node: Option<u32>,
    /// The age of this view. Always 0: it is built per request. Its contents have their own ages.
    pub age_ms: u64,
    /// The nodes of the cluster, by id.
    pub nodes: Vec<NodeDetails>,
}

/// A node and its last status report. Nodes report every second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NodeDetails {
    /// Its identity and last contact.
    #[serde(flatten)]
    pub view: NodeView,
    /// Its failure domain, if set.
    pub zone: Option<String>,
    /// Its software version, once reported.
    pub version: Option<String>,
    /// Milliseconds since it reported the remaining fields. Null if it never has.
    pub told_ms_ago: Option<u64>,
    /// Number of replicas assigned to it.
    pub replicas: Option<u64>,
    /// Number of shards it leads, confirmed by a quorum. Also null while it is unresponsive.
    pub leads: Option<u64>,
    /// The largest lag of its replicas in entries, as reported by reachable leaders.
    pub lag_entries: Option<u64>,
    /// Size of the keys and values in its replicas, in bytes.
    pub data_bytes: Option<u64>,
    /// Free bytes on its data disk.
    pub disk_free_bytes: Option<u64>,
    /// Total bytes on its data disk.
    pub disk_total_bytes: Option<u64>,
}

/// The response to `GET /v1/cluster/shards`: one node's local view of all shards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShardsView {
    /// The cluster ID, in hexadecimal. Null if the responding node is uninitialised.
    pub cluster: Option<String>,
    /// The responding node's ID.
    pub node: Option<u32>,
    /// The age of this view. Always 0: it is built per request. Its contents have their own ages.
    pub age_ms: u64,
    /// The shards of the cluster, by id.
    pub shards: Vec<ShardDetails>,
}

/// A shard, as reported by the nodes that host it. Nodes report every second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShardDetails {
    /// Its id.
    pub id: u32,
    /// The node that reports quorum-confirmed leadership, if reachable.
    pub leader: Option<u32>,
    /// Its replicas. The first is the preferred leader.
    pub replicas: Vec<ReplicaDetails>,
}

/// A node's last report on one of its replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ReplicaDetails {
    /// The node.
    pub node: u32,
    /// Milliseconds since it reported the remaining fields. Null if it never has.
    pub told_ms_ago: Option<u64>,
    /// The role of its replica.
    pub role: Option<Role>,
    /// The index of its last log entry.
    pub last_index: Option<u64>,
    /// The index of its last applied entry.
    pub applied_index: Option<u64>,
    /// Its keys, including expired keys not yet removed.
    pub keys: Option<u64>,
    /// Its data size in bytes.
    pub bytes: Option<u64>,
}

/// A node's membership state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It hosts replicas and may lead.
    #[default]
    Active,
    /// It is new and is receiving replicas.
    Joining,
    /// It is handing off leadership.
    Draining,
    /// It is handing off its replicas before removal.
    Leaving,
}

/// Why a node cannot reach another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Unreachable {
    /// Milliseconds since the first failed attempt.
    pub for_ms: u64,
    /// The last attempt's error and address.
    pub why: String,
}

/// One node's view of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShardView {
    /// Its id.
    pub id: u32,
    /// The local replica's role.
    pub role: Role,
    /// The leader known to the local replica.
    pub leader: Option<u32>,
    /// The replica's term: `term.node`.
    pub term: String,
    /// The voting nodes.
    pub voters: Vec<u32>,
    /// The last local log entry.
    pub last: Option<Position>,
    /// The last locally applied entry.
    pub applied: Option<Position>,
    /// Local keys, including expired keys not yet removed.
    pub keys: u64,
    /// Local data size in bytes.
    pub bytes: u64,
    /// Milliseconds since the last quorum confirmation, if the local replica is the leader.
    pub confirmed_ms_ago: Option<u64>,
}

/// A position in a shard's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Position {
    /// Counts from 0.
    pub index: u64,
    /// The term in which the entry was proposed: `term.node`.
    pub term: String,
}

/// A replica's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Proposes entries.
    Leader,
    /// Replicates and votes.
    Follower,
    /// Is requesting votes.
    Candidate,
    /// Replicates without voting.
    Learner,
    /// Has stopped.
    Halted,
}

/// The response to `GET /v1/shards/{id}/hash`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ShardHash {
    /// The shard.
    pub shard: u32,
    /// The last applied entry that the hash covers.
    pub applied: Option<Position>,
    /// Hexadecimal. Equal for replicas that applied the same entries.
    pub hash: String,
}

/// The body of `POST /v1/shards/{id}/transfer-leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// The new leader.
    #[schemars(range(min = 1, max = u32::MAX))]
    pub to: u32,
}

/// The response: 200 once that node is the leader, even if it already was.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TransferAnswer {
    /// The shard.
    pub shard: u32,
    /// The current leader.
    pub leader: u32,
}

/// The response to `POST /v1/shards/{id}/snapshot`, once the snapshot is durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SnapshotAnswer {
    /// The shard.
    pub shard: u32,
    /// The node whose replica was snapshotted.
    pub node: u32,
    /// The last entry that the snapshot covers.
    pub index: u64,
}

/// The response to `GET /v1/version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Version {
    /// The node's software version.
    pub version: String,
    /// The API version.
    pub api: String,
}
