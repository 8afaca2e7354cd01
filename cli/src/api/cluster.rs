//! Cluster bootstrap and status.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The body of `POST /v1/cluster/init`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InitRequest {
    /// The nodes' peer addresses, `host:port`. The first becomes node 1, and so on.
    pub nodes: Vec<String>,
    /// How many shards hold the keys. Fixed from then on.
    #[serde(default = "shards_default")]
    pub shards: u32,
    /// How many replicas each of them has: odd, and at most as many as there are nodes. A single node has
    /// one of each until there are three.
    #[serde(default = "replicas_default")]
    pub replicas: u32,
}

/// Shards of a new cluster by default.
pub const SHARDS_DEFAULT: u32 = 6;
/// Replicas of each of its shards by default.
pub const REPLICAS_DEFAULT: u32 = 3;

fn shards_default() -> u32 {
    SHARDS_DEFAULT
}

fn replicas_default() -> u32 {
    REPLICAS_DEFAULT
}

/// Its answer: 201 if this call founded the cluster, 200 if an earlier one did.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct InitAnswer {
    /// The cluster, in hexadecimal.
    pub cluster: String,
    /// Whether this call founded it.
    pub founded: bool,
}

/// The policies that there are, and the short names of four.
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

/// The answer to `GET /v1/eviction`, and the body of `PUT /v1/eviction`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Eviction {
    /// Which keys go when the data reaches `memory_max`, by the names that Redis has for it, such as `noeviction` or
    /// `allkeys-lfu`.
    #[schemars(extend("enum" = POLICIES))]
    pub policy: String,
}

/// The answer to `GET /v1/cluster`: what one node knows, without asking anyone.
///
/// Each fact carries its own age, so that a node that has lost its peers shows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterView {
    /// The cluster, in hexadecimal. `None`: the node belongs to none yet.
    pub cluster: Option<String>,
    /// The node's id in it.
    pub node: Option<u32>,
    /// The version of the node's program.
    pub version: String,
    /// Whether the node is on its way out.
    pub stopping: bool,
    /// Why the node should not be sent requests, if it should not.
    pub unready: Option<String>,
    /// Days until the node's certificate expires, if it speaks TLS.
    #[serde(default)]
    pub certificate_days: Option<u64>,
    /// The age of this view: 0, as it is made anew for each request.
    pub age_ms: u64,
    /// The version of the cluster's map that the node goes by: the higher, the newer. 0: none.
    #[serde(default)]
    pub map_version: u64,
    /// Whether placement is paused: no more replicas begin to move.
    #[serde(default)]
    pub paused: bool,
    /// The nodes of the cluster, by id.
    pub nodes: Vec<NodeView>,
    /// The shards that the node keeps a replica of, by id.
    pub shards: Vec<ShardView>,
}

/// What a node knows of a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeView {
    /// Its id.
    pub id: u32,
    /// Its place in the cluster.
    #[serde(default)]
    pub state: NodeState,
    /// Where its peers reach it.
    pub peer: String,
    /// Where clients reach it, once it has said so.
    pub http: Option<String>,
    /// Milliseconds since it was last heard of; `None`: never.
    pub heard_ms_ago: Option<u64>,
    /// Why no connection to it can be made, if the last try failed.
    #[serde(default)]
    pub unreachable: Option<Unreachable>,
}

/// How long a heartbeat counts as recent. Nodes exchange one every second.
const HEARD_MS_MAX: u64 = 3_000;
/// A message received this soon after a connection broke may have been in flight already.
const TAIL_MS_MAX: u64 = 100;

impl NodeView {
    /// Whether the reporting node is in contact with this one: it heard from it recently, and after
    /// its last failed attempt to connect. That attempt fails at once if the process is dead.
    pub fn is_heard(&self) -> bool {
        let failing_ms = self.unreachable.as_ref().map_or(u64::MAX, |it| it.for_ms);
        let heard = self.heard_ms_ago.filter(|ms| *ms <= HEARD_MS_MAX);
        heard.is_some_and(|ms| ms.saturating_add(TAIL_MS_MAX) < failing_ms)
    }
}

/// The answer to `GET /v1/cluster/nodes`: what one node knows of all, without asking anyone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodesView {
    /// The cluster, in hexadecimal. `None`: the node that answers belongs to none yet.
    pub cluster: Option<String>,
    /// The id of the node that answers.
    pub node: Option<u32>,
    /// The age of this view: 0, as it is made anew for each request. What it holds has ages of its
    /// own.
    pub age_ms: u64,
    /// The nodes of the cluster, by id.
    pub nodes: Vec<NodeDetails>,
}

/// What a node knows of a node, and what that one last told of itself: nodes do so each second.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeDetails {
    /// Who it is, and when it was heard of.
    #[serde(flatten)]
    pub view: NodeView,
    /// What fails together with it, if it says so.
    pub zone: Option<String>,
    /// The version of its program, once it has said so.
    pub version: Option<String>,
    /// Milliseconds since it told what follows; `None`: never, and none of it is known.
    pub told_ms_ago: Option<u64>,
    /// How many replicas it keeps, or should.
    pub replicas: Option<u64>,
    /// How many of them lead, each confirmed by a majority. `None` also while it is silent: others
    /// may lead by now.
    pub leads: Option<u64>,
    /// Most entries that one of them lacks, by the word of its leader, where one is heard.
    pub lag_entries: Option<u64>,
    /// Bytes of the keys and values that its replicas hold.
    pub data_bytes: Option<u64>,
    /// Bytes that can still be written to the disk that holds its data.
    pub disk_free_bytes: Option<u64>,
    /// Bytes that this disk holds in all.
    pub disk_total_bytes: Option<u64>,
}

/// The answer to `GET /v1/cluster/shards`: what one node knows of all, without asking anyone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardsView {
    /// The cluster, in hexadecimal. `None`: the node that answers belongs to none yet.
    pub cluster: Option<String>,
    /// The id of the node that answers.
    pub node: Option<u32>,
    /// The age of this view: 0, as it is made anew for each request. What it holds has ages of its
    /// own.
    pub age_ms: u64,
    /// The shards of the cluster, by id.
    pub shards: Vec<ShardDetails>,
}

/// What a node knows of a shard, by the word of those that keep it: nodes tell each other each second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardDetails {
    /// Its id.
    pub id: u32,
    /// The node that says that it leads and that a majority confirmed it, where it is heard.
    pub leader: Option<u32>,
    /// Its replicas. The node of the first should lead.
    pub replicas: Vec<ReplicaDetails>,
}

/// What a node last told of a replica that it keeps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReplicaDetails {
    /// The node.
    pub node: u32,
    /// Milliseconds since it told what follows; `None`: never, and none of it is known.
    pub told_ms_ago: Option<u64>,
    /// The role of its replica.
    pub role: Option<Role>,
    /// The index of the last entry in the log there.
    pub last_index: Option<u64>,
    /// The index of the last entry applied there.
    pub applied_index: Option<u64>,
    /// Keys in the state there, expired ones that are still to be removed included.
    pub keys: Option<u64>,
    /// Bytes that the state there counts.
    pub bytes: Option<u64>,
}

/// A node's place in its cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum NodeState {
    /// It keeps replicas, and may lead.
    #[default]
    Active,
    /// It is new, and gets its replicas.
    Joining,
    /// It gives away what it leads.
    Draining,
    /// It gives away its replicas, and then goes.
    Leaving,
}

/// Why a node cannot reach another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unreachable {
    /// Milliseconds since the first try that failed.
    pub for_ms: u64,
    /// What came of the last, and where.
    pub why: String,
}

/// What a node knows of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardView {
    /// Its id.
    pub id: u32,
    /// The role of the replica here.
    pub role: Role,
    /// The leader, as the replica here knows it.
    pub leader: Option<u32>,
    /// The replica's term: `term.node`.
    pub term: String,
    /// The nodes whose replicas vote.
    pub voters: Vec<u32>,
    /// The last entry in the log here.
    pub last: Option<Position>,
    /// The last entry applied here.
    pub applied: Option<Position>,
    /// Keys in the state here, expired ones that are still to be removed included.
    pub keys: u64,
    /// Bytes that the state here counts.
    pub bytes: u64,
    /// Milliseconds since a majority last confirmed the leader, where the replica here leads.
    pub confirmed_ms_ago: Option<u64>,
}

/// A position in a shard's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Position {
    /// Counts from 0.
    pub index: u64,
    /// The term in which the entry was proposed: `term.node`.
    pub term: String,
}

/// What a replica is in its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It proposes.
    Leader,
    /// It follows, and votes.
    Follower,
    /// It asks for votes.
    Candidate,
    /// It follows, and does not vote.
    Learner,
    /// It stopped.
    Halted,
}

/// The answer to `GET /v1/shards/{id}/hash`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShardHash {
    /// The shard.
    pub shard: u32,
    /// The entry it is as of.
    pub applied: Option<Position>,
    /// Hexadecimal. Equal for replicas that applied the same entries.
    pub hash: String,
}

/// The body of `POST /v1/shards/{id}/transfer-leader`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// The node that shall lead.
    #[schemars(range(min = 1, max = u32::MAX))]
    pub to: u32,
}

/// Its answer: 200 once that node leads, also if it led before.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TransferAnswer {
    /// The shard.
    pub shard: u32,
    /// The node that leads it now.
    pub leader: u32,
}

/// The answer to `POST /v1/shards/{id}/snapshot`, once the snapshot is durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SnapshotAnswer {
    /// The shard.
    pub shard: u32,
    /// The node whose replica was snapshotted.
    pub node: u32,
    /// The last entry that the snapshot covers.
    pub index: u64,
}

/// The answer to `GET /v1/version`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Version {
    /// The version of the node's program.
    pub version: String,
    /// The version of this interface.
    pub api: String,
}
