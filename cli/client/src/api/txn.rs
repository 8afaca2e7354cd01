//! `POST /v1/txn`: an atomic transaction.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::number::Exact;
use super::ops::{Op, OpResult};
use super::schema::{BASE64URL, BASE64URL_OR_NONE, exactly_one_per_group};
use super::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// Where transactions are sent.
pub const PATH: &str = "/v1/txn";
/// Maximum conditions and operations of one transaction.
pub const ITEMS_MAX: usize = 1_000;

/// Several operations, all of which take effect or none.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TxnRequest {
    /// The conditions that select a branch. Without any, `then` runs.
    #[serde(default, rename = "if", skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<TxnCondition>,
    /// Runs if all conditions hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<Op>,
    /// Runs otherwise.
    #[serde(default, rename = "else", skip_serializing_if = "Vec::is_empty")]
    pub otherwise: Vec<Op>,
}

/// A condition on a key: one of `exists`, `revision` or a value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("allOf" = exactly_one_per_group(&[&["key", "key64"], &["exists", "revision", "value", "value64"]])))]
pub struct TxnCondition {
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = BASE64URL))]
    pub key64: Option<String>,
    /// Whether the key must exist or must not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exists: Option<bool>,
    /// The expected revision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Exact<u64>>,
    /// The expected value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = VALUE_BYTES_MAX))]
    pub value: Option<String>,
    /// The expected value in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = BASE64URL_OR_NONE))]
    pub value64: Option<String>,
}

/// The result of an executed transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TxnAnswer {
    /// Whether all conditions held, so that `then` ran.
    pub succeeded: bool,
    /// The version of its writes, if it changed anything and its keys are on one shard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Exact<u64>>,
    /// The result of each operation, in order.
    pub results: Vec<OpResult>,
}
