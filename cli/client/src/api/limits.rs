//! The limits that apply to clients.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/limits`. Each name includes its unit. Exceeding a limit causes an
/// error, not queueing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Limits {
    /// Maximum key size.
    pub key_bytes_max: u64,
    /// Maximum value size.
    pub value_bytes_max: u64,
    /// Conditions and operations per transaction.
    pub txn_items_max: u64,
    /// Items per multi-key request.
    pub many_items_max: u64,
    /// Maximum import line size.
    pub import_line_bytes_max: u64,
    /// Maximum TTL.
    pub ttl_ms_max: u64,
    /// Maximum request `timeout`.
    pub timeout_ms_max: u64,
    /// Default read timeout.
    pub read_timeout_ms_default: u64,
    /// Default write timeout.
    pub write_timeout_ms_default: u64,
    /// In-flight writes per shard.
    pub proposals_inflight_max: u64,
    /// Bytes of in-flight writes per shard.
    pub proposals_inflight_bytes_max: u64,
    /// Linearizable reads awaiting confirmation, per shard.
    pub reads_waiting_max: u64,
    /// Requests waiting for a key to change, per node.
    pub key_waits_max: u64,
    /// Maximum wait for a key to change.
    pub key_wait_ms_max: u64,
    /// Data size on this node above which writes that grow it are refused. Null if unlimited.
    pub memory_bytes_max: Option<u64>,
    /// Log size on this node's disk above which writes are refused until a snapshot completes.
    pub log_bytes_max: u64,
    /// Log size in this node's memory above which writes are refused until a snapshot completes.
    pub log_memory_bytes_max: u64,
    /// Open client connections per node. At the limit, the longest-idle one is closed.
    pub connections_max: u64,
    /// Size of a request's path and query.
    pub target_bytes_max: u64,
    /// Size of the request line and headers.
    pub head_bytes_max: u64,
    /// Headers per request.
    pub headers_max: u64,
    /// Timeout for the request line and headers, including idle time before them.
    pub head_ms_max: u64,
    /// Timeout for a response that the client has stopped reading.
    pub answer_stall_ms_max: u64,
    /// Size of the bootstrap request body.
    pub init_bytes_max: u64,
    /// Nodes per cluster.
    pub nodes_max: u64,
    /// Data shards per cluster.
    pub shards_max: u64,
    /// Minimum replicas per shard, given that many nodes.
    pub replicas_min: u64,
    /// Requests waiting for a snapshot, per shard.
    pub snapshot_askers_max: u64,
}
