//! Cache statistics.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::namespace::NamespaceStats;

/// The response to `GET /v1/cache/prefixes`. Sum over all nodes for cluster totals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PrefixTotalsView {
    /// The data shards that the node leads, and has counted.
    pub shards: Vec<u32>,
    /// The totals of each prefix, in the order of the request.
    pub prefixes: Vec<PrefixTotals>,
}

/// The keys with one prefix, including those that have expired and are yet to be removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PrefixTotals {
    /// Their number.
    pub keys: u64,
    /// Their size, as `memory_max` counts it.
    pub bytes: u64,
}

/// The response to `GET /v1/cache`: one node's statistics. Sum over all nodes for cluster totals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct CacheView {
    /// The eviction policy.
    pub policy: String,
    /// Size of all data on this node, in bytes.
    pub memory_bytes: u64,
    /// The data size limit. Null if unlimited.
    pub memory_bytes_max: Option<u64>,
    /// Keys in the shards this node leads, including expired keys not yet removed.
    pub keys: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Read hits since the node started.
    pub hits: u64,
    /// Read misses since the node started.
    pub misses: u64,
    /// Keys this node has evicted from the shards it leads.
    pub evicted: u64,
    /// Keys it has removed from those shards on expiry.
    pub expired: u64,
    /// Statistics per namespace, by name.
    pub namespaces: BTreeMap<String, NamespaceStats>,
    /// What each of the node's replicas holds of each namespace, by the namespace's name and the shard's id.
    #[doc(hidden)]
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(skip)]
    pub namespace_bytes_by_shard: BTreeMap<String, BTreeMap<u32, u64>>,
}

/// How keys are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Rank {
    /// By size.
    Bytes,
    /// By recent use.
    Uses,
}

/// The response to `GET /v1/cache/keys`: keys in the shards one node leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TopKeys {
    /// The top keys, highest first.
    pub keys: Vec<TopKey>,
}

/// A ranked key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TopKey {
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// Its database; 0 if missing.
    #[serde(default, skip_serializing_if = "super::is_zero")]
    pub db: u8,
    /// Size of the key and its value, in bytes.
    pub bytes: u64,
    /// The frequency by which keys are evicted, up to 15; recency with an `lru` policy. 0 while eviction is not near.
    pub uses: u8,
    /// Reads and writes on the shard's leader in the last one to two minutes, estimated from a sample.
    pub recent_uses: u64,
}

impl Rank {
    /// Returns the rank's name.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bytes => "bytes",
            Self::Uses => "uses",
        }
    }
}
