//! `GET /v1/kv?prefix=`: keys in order, a page at a time.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::number::Exact;

/// Maximum keys in one page, and how many there are by default.
pub const PAGE_MAX: u32 = 1_000;

/// A page of a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ListAnswer {
    /// The keys, in ascending byte order.
    pub items: Vec<ListItem>,
    /// The cursor for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Each shard's revision as of this page. Revisions of different shards are not comparable.
    pub shards: Vec<ListedShard>,
}

/// A key in a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ListItem {
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// The value, if requested and UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value in base64url, if requested and not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value64: Option<String>,
    /// The key's type, unless it is a string: `hash`, `list`, `set`, `stream`, `zset` or
    /// `MBbloom--`.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The key's version.
    pub revision: Exact<u64>,
    /// The remaining TTL, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
}

/// A shard that a page comes from.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ListedShard {
    /// The shard ID.
    pub shard: u32,
    /// Its revision as of this page.
    pub applied: Exact<u64>,
}
