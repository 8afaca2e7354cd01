//! Namespaces: key prefixes with settings of their own.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::schema::DURATION;

const SIZE: &str = "^[0-9]+(B|KiB|MiB|GiB|TiB)?$";

/// The body of `PUT /v1/namespaces/{name}`. It replaces all settings of the namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NamespaceRequest {
    /// The key prefix. It may end with `*`; `*` alone matches all keys.
    pub prefix: String,
    /// The memory quota, such as `512MiB`, for all shards together.
    #[schemars(regex(pattern = SIZE))]
    pub quota: Option<String>,
    /// The eviction policy, such as `lru` or `noeviction`. If absent, writes are refused at the
    /// quota, and the cluster's policy applies on a full node.
    pub policy: Option<String>,
    /// The TTL of keys written without one, such as `30m`.
    #[schemars(regex(pattern = DURATION))]
    pub default_ttl: Option<String>,
    /// The maximum size of a string or collection, such as `64KiB`.
    #[schemars(regex(pattern = SIZE))]
    pub max_value: Option<String>,
}

/// The response to `GET /v1/namespaces`, and to changes of namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NamespacesView {
    /// The namespaces, by name.
    pub namespaces: BTreeMap<String, NamespaceView>,
}

/// The settings of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NamespaceView {
    /// The key prefix, followed by `*`.
    pub prefix: String,
    /// The memory quota in bytes.
    pub quota_bytes: Option<u64>,
    /// The eviction policy.
    pub policy: Option<String>,
    /// The TTL of keys written without one.
    pub default_ttl_ms: Option<u64>,
    /// The maximum size of a string or collection.
    pub max_value_bytes: Option<u64>,
    /// Whether the prefix holds in all databases. A namespace from before 0.7 has only keys of database 0, unless its
    /// prefix is `*`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_databases: bool,
}

impl NamespaceView {
    /// Whether keys of every database can belong to the namespace.
    pub fn covers_all_databases(&self) -> bool {
        self.all_databases || self.prefix == "*"
    }
}

/// A namespace's statistics. Sum over all nodes for cluster totals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct NamespaceStats {
    /// Read hits since the node started.
    pub hits: u64,
    /// Read misses since the node started.
    pub misses: u64,
    /// Its keys in the shards that the node leads.
    pub keys: u64,
    /// Their size in bytes.
    pub bytes: u64,
    /// Keys evicted from these shards since the namespace was created.
    pub evicted: u64,
}
