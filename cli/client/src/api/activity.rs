//! What a node has been doing: its last hour, its clients and its slow requests.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/activity`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ActivityView {
    /// The node's clock, in Unix milliseconds.
    pub now_ms: u64,
    /// The time that a sample covers.
    pub interval_ms: u64,
    /// The last hour, oldest first.
    pub samples: Vec<ActivitySample>,
    /// The latest changes of leader that the node has seen, oldest first.
    pub elections: Vec<Election>,
    /// The latest losses and returns of peers and majorities that the node has seen, oldest first.
    pub outages: Vec<Outage>,
    /// Its correctness probe.
    pub probe: ProbeView,
}

/// One interval of one node. Counts add up across nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ActivitySample {
    /// When the interval ended, in Unix milliseconds: a multiple of its length.
    pub at_ms: u64,
    /// HTTP requests about data, and Redis commands.
    pub requests: u64,
    /// Those answered with a status from 500 on, or with a Redis error.
    pub errors: u64,
    /// The median latency of those that do not wait for an event. Null without any.
    pub latency_p50_us: Option<u64>,
    /// Their 99th percentile.
    pub latency_p99_us: Option<u64>,
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys evicted from the shards that the node leads.
    pub evicted: u64,
    /// The size of the data on the node.
    pub data_bytes: u64,
    /// The memory that its process uses.
    pub resident_bytes: u64,
    /// The CPU time that its process has used. Null where the system does not say.
    pub cpu_us: Option<u64>,
    /// Bytes that all interfaces of its machine or container have received. Null where the system does not say.
    pub received_bytes: Option<u64>,
    /// Bytes that they have sent.
    pub sent_bytes: Option<u64>,
}

/// The beginning or end of an outage, which is of a peer or of the majority of some shards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Outage {
    /// When the node noticed it, in Unix milliseconds.
    pub at_ms: u64,
    /// Whether it has ended then, rather than begun.
    pub is_over: bool,
    /// The peer that could not be reached.
    pub peer: Option<u32>,
    /// The shards of which no majority could be reached.
    pub shards: Vec<u32>,
}

/// A change of a shard's leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Election {
    /// When the node learnt of it, in Unix milliseconds.
    pub at_ms: u64,
    /// The shard.
    pub shard: u32,
    /// The new term: `term.node`.
    pub term: String,
    /// The new leader.
    pub leader: u32,
}

/// What a node's correctness probe has seen since the node started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ProbeView {
    /// Whether it runs.
    pub enabled: bool,
    /// Its operations.
    pub operations: u64,
    /// Those that failed, or took too long.
    pub failures: u64,
    /// Stale reads and lost writes.
    pub violations: u64,
    /// The 99th percentile of the latency of its acknowledged operations.
    pub latency_p99_us: Option<u64>,
    /// The latest violation, in words.
    pub last_violation: Option<String>,
}

/// The protocol of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClientProtocol {
    /// The HTTP API.
    Http,
    /// A Redis port.
    Redis,
    /// The memcached port.
    Memcached,
}

/// The response to `GET /v1/clients`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ClientsView {
    /// The node's open connections.
    pub total: u64,
    /// Up to 1,000 of them, the most recently active first.
    pub clients: Vec<ClientView>,
}

/// A connection. Over HTTP, the user is that of the last request, the command is its route, and the database is null.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ClientView {
    /// What it speaks.
    pub protocol: ClientProtocol,
    /// Where it comes from.
    pub address: String,
    /// Who has logged in.
    pub user: Option<String>,
    /// The name that it gave itself.
    pub name: Option<String>,
    /// The database that it has selected.
    pub db: Option<u8>,
    /// Milliseconds since it was opened.
    pub age_ms: u64,
    /// Milliseconds since its last request. Null during an HTTP request.
    pub idle_ms: Option<u64>,
    /// Its last command.
    pub command: Option<String>,
}

/// The response to `GET /v1/slowlog`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SlowlogView {
    /// The node's latest slow requests, newest first.
    pub requests: Vec<SlowRequest>,
}

/// A request that took 10 ms or more, or on a Redis port `slowlog-log-slower-than`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SlowRequest {
    /// When it ended, in Unix milliseconds.
    pub at_ms: u64,
    /// How it came.
    pub protocol: ClientProtocol,
    /// A command and its arguments, or a method and a target; shortened if long.
    pub request: Vec<String>,
    /// The client's address.
    pub client: String,
    /// How long it took in all.
    pub total_us: u64,
    /// How long a write waited at its leader for the next log entry. Null for reads and failures.
    pub queue_us: Option<u64>,
    /// How long that entry took to be replicated, synced and applied.
    pub commit_us: Option<u64>,
}
