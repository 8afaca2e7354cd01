//! The slot map and shard leaders, for client-side routing.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/routing`: one node's local routing table. It is only a hint: shards
/// reject misrouted requests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Routing {
    /// The cluster ID, in hexadecimal. Null if the node is uninitialised.
    pub cluster: Option<String>,
    /// The version of the slot map. A higher `Steadfast-Map-Epoch` in a response means it has
    /// changed.
    pub map_epoch: u64,
    /// Milliseconds since the last contact with the map's leader. Null if unknown.
    pub age_ms: Option<u64>,
    /// The nodes that have advertised a client address, by id.
    pub nodes: Vec<Node>,
    /// The shards that own slots, by id. Empty during bootstrap.
    pub shards: Vec<Shard>,
}

/// A node's client address.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Node {
    /// Its id.
    pub id: u32,
    /// Its address: `http://host:port`.
    pub http: String,
}

/// Routing information for a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Shard {
    /// Its id.
    pub id: u32,
    /// The slots it owns, as inclusive ranges.
    pub slots: Vec<(u16, u16)>,
    /// The nodes that host its replicas. The first is the preferred leader.
    pub replicas: Vec<u32>,
    /// Its leader. Null if unknown, or if the responding node has no replica of it.
    pub leader: Option<u32>,
    /// Milliseconds since the last contact with that leader.
    pub age_ms: Option<u64>,
}
