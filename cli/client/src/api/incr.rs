//! `POST /v1/incr/{key}`: atomic counters.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::number::Exact;
use super::schema::DURATION;

/// The route that increments the number under a key.
pub const PATH: &str = "/v1/incr";

/// An increment. An empty body uses all defaults.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct IncrRequest {
    /// The amount to add; may be negative. Default: 1.
    pub by: Exact<i64>,
    /// The initial value if the key does not exist. Default: 0.
    pub initial: Exact<i64>,
    /// The minimum allowed result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub min: Option<Exact<i64>>,
    /// The maximum allowed result.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<Exact<i64>>,
    /// The TTL if the key is created, such as `60s`. Default: no expiry. An existing key keeps its
    /// TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DURATION))]
    pub ttl: Option<String>,
    /// Whether `ttl` also applies to an existing key.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub renew_ttl: bool,
}

/// The result of an increment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct IncrAnswer {
    /// The new value.
    pub value: Exact<i64>,
    /// Whether the key was created.
    pub created: bool,
    /// The key's new version.
    pub revision: Exact<u64>,
    /// The remaining TTL, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
}

impl Default for IncrRequest {
    fn default() -> Self {
        Self { by: Exact(1), initial: Exact(0), min: None, max: None, ttl: None, renew_ttl: false }
    }
}
