//! `POST /v1/mget` and `POST /v1/batch`: many keys at once, wherever they are.
//!
//! Each item is executed independently and has its own result; the response is 200 even if some
//! items failed.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::KEY_BYTES_MAX;
use super::number::Exact;
use super::ops::{Op, OpResult};
use super::problem::Retry;
use super::schema::{BASE64URL, exactly_one_per_group};

/// Where many keys are read.
pub const MGET_PATH: &str = "/v1/mget";
/// Where many operations are executed.
pub const BATCH_PATH: &str = "/v1/batch";
/// Maximum items of one request.
pub const ITEMS_MAX: usize = 1_000;

/// The keys to read. Give exactly one of the two fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("allOf" = exactly_one_per_group(&[&["keys", "keys64"]])))]
pub struct MgetRequest {
    /// The keys, if all are UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = ITEMS_MAX), inner(length(min = 1, max = KEY_BYTES_MAX)))]
    pub keys: Option<Vec<String>>,
    /// The base64url of each key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = ITEMS_MAX), inner(regex(pattern = BASE64URL)))]
    pub keys64: Option<Vec<String>>,
}

/// A batch. Operations in the same slot run in order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BatchRequest {
    /// The operations.
    #[schemars(length(min = 1, max = ITEMS_MAX))]
    pub ops: Vec<Op>,
}

/// The result of each item, in request order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ManyAnswer {
    /// The results.
    pub results: Vec<Item>,
}

/// The result of one item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Item {
    /// The HTTP status it would have had as a single request.
    pub status: u16,
    /// Its outcome.
    pub outcome: ItemOutcome,
    /// The shard's revision as of this item, if it was executed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<Exact<u64>>,
    /// The key's shard, if it was executed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The result, if it was executed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<OpResult>,
    /// Why it was not executed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<ItemProblem>,
}

/// The outcome of one item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ItemOutcome {
    /// The read was served, or the write took effect.
    Applied,
    /// It did not take effect, and never will.
    NotApplied,
    /// It may have taken effect, or still may. Never used for reads.
    Unknown,
}

/// Why an item was not executed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ItemProblem {
    /// The machine-readable error code.
    pub code: String,
    /// Details of this occurrence.
    pub detail: String,
    /// Whether it can be retried.
    pub retry: Retry,
    /// The key's revision, if its condition failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<Exact<u64>>,
    /// For a counter at its bound, the key's remaining TTL in milliseconds, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
}
