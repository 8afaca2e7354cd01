//! Cache statistics.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::namespace::NamespaceStats;

/// The answer to `GET /v1/cache`: what one node knows. Sums over all nodes are those of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CacheView {
    /// Which keys go when a node is full.
    pub policy: String,
    /// Bytes that all data at this node counts for.
    pub memory_bytes: u64,
    /// How many they may be. `None`: there is no bound.
    pub memory_bytes_max: Option<u64>,
    /// Keys of the shards that the node leads, expired ones that are still to be removed included.
    pub keys: u64,
    /// Bytes that they count for.
    pub bytes: u64,
    /// Reads that the node has answered since it started and that found something.
    pub hits: u64,
    /// Those that found nothing.
    pub misses: u64,
    /// Keys of the shards that it leads that it has removed to make room.
    pub evicted: u64,
    /// Those that it has removed because their time was over.
    pub expired: u64,
    /// The counts of each namespace, by name.
    #[serde(default)]
    pub namespaces: BTreeMap<String, NamespaceStats>,
}

/// What makes keys stand out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Rank {
    /// The bytes that they count for.
    Bytes,
    /// How often they were used of late.
    Uses,
}

/// The answer to `GET /v1/cache/keys`: keys of the shards that one node leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopKeys {
    /// Those that stand out, the first first.
    pub keys: Vec<TopKey>,
}

/// A key that stands out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TopKey {
    /// The key, where it is text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The base64url of the key, where it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// The bytes that it counts for with its value.
    pub bytes: u64,
    /// How often it was used of late, 15 at most; with a policy of `lru`, how lately. 0 where nobody counted.
    pub uses: u8,
}

impl Rank {
    /// Returns its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Uses => "uses",
        }
    }
}
