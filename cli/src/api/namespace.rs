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
    /// What its keys start with. It may end with `*`; that alone is all keys.
    pub prefix: String,
    /// Most bytes that its keys count for, such as `512MiB`. Each shard gets an equal share.
    #[schemars(regex(pattern = SIZE))]
    pub quota: Option<String>,
    /// Which of its keys may be evicted, such as `lru` or `noeviction`. None: the quota refuses writes, and the
    /// cluster's policy applies on a full node.
    pub policy: Option<String>,
    /// The time to live of keys that are written without one, such as `30m`.
    #[schemars(regex(pattern = DURATION))]
    pub default_ttl: Option<String>,
    /// The largest string or whole collection, such as `64KiB`.
    #[schemars(regex(pattern = SIZE))]
    pub max_value: Option<String>,
}

/// The answer to `GET /v1/namespaces`, and to changes of namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NamespacesView {
    /// The namespaces, by name.
    pub namespaces: BTreeMap<String, NamespaceView>,
}

/// The settings of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NamespaceView {
    /// What its keys start with, followed by `*`.
    pub prefix: String,
    /// Most bytes that its keys count for.
    pub quota_bytes: Option<u64>,
    /// Which of its keys may be evicted.
    pub policy: Option<String>,
    /// The time to live of keys that are written without one.
    pub default_ttl_ms: Option<u64>,
    /// The largest string or whole collection.
    pub max_value_bytes: Option<u64>,
}

/// The counts of a namespace. Sums over all nodes are those of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NamespaceStats {
    /// Reads that found something, since the node started.
    pub hits: u64,
    /// Those that found nothing.
    pub misses: u64,
    /// Its keys in the shards that the node leads.
    pub keys: u64,
    /// Bytes that they count for.
    pub bytes: u64,
    /// Keys evicted from these shards since the namespace was created.
    pub evicted: u64,
}
