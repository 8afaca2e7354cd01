//! Key operations inside batches and transactions.
//!
//! Keys and values that are UTF-8 are plain strings: `"key": "cart/42"`. Other bytes use base64url
//! under another name: `"key64": "_w"`, `"value64": "AAE"`.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use super::key::{Shown, from_key64, shown};
use super::number::Exact;
use super::schema::{BASE64URL, BASE64URL_OR_NONE, DURATION, exactly_one_per_group, merge_single_field_variants};
use super::ttl::Ttl;
use super::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// One operation, keyed by its name: `{"put": {"key": "a", "value": "1"}}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(transform = merge_single_field_variants)]
pub enum Op {
    /// Reads a key.
    Get(GetOp),
    /// Stores a value.
    Put(PutOp),
    /// Removes a key.
    Delete(DeleteOp),
    /// Increments a counter.
    Incr(IncrOp),
}

impl Op {
    /// Returns an operation that reads a key.
    pub fn get(key: &[u8]) -> Self {
        let (key, key64) = text_or_base64(key);
        Self::Get(GetOp { key, key64 })
    }

    /// Returns an operation that stores a value, which lives for a [`Duration`](std::time::Duration), or forever:
    /// `None`.
    pub fn put(key: &[u8], value: &[u8], ttl: impl Into<Ttl>) -> Self {
        let (key, key64) = text_or_base64(key);
        let (value, value64) = text_or_base64(value);
        Self::Put(PutOp { key, key64, value, value64, ttl: ttl.into().text(), condition: None })
    }

    /// Returns an operation that removes a key.
    pub fn delete(key: &[u8]) -> Self {
        let (key, key64) = text_or_base64(key);
        Self::Delete(DeleteOp { key, key64, condition: None })
    }

    /// Returns an operation that adds to the number under a key.
    pub fn incr(key: &[u8], by: i64) -> Self {
        let (key, key64) = text_or_base64(key);
        Self::Incr(IncrOp { key, key64, by: Some(Exact(by)), ..IncrOp::default() })
    }

    /// Returns the operation's key, if it can be decoded.
    pub fn key(&self) -> Option<Vec<u8>> {
        let (key, key64) = match self {
            Self::Get(it) => (&it.key, &it.key64),
            Self::Put(it) => (&it.key, &it.key64),
            Self::Delete(it) => (&it.key, &it.key64),
            Self::Incr(it) => (&it.key, &it.key64),
        };
        key_from_text_or_base64(key.as_ref(), key64.as_ref())
    }
}

/// Returns bytes as a pair of JSON fields: text if they are UTF-8, otherwise base64url.
pub fn text_or_base64(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match shown(bytes) {
        Shown::Text(text) => (Some(text), None),
        Shown::Base64(base64) => (None, Some(base64)),
    }
}

/// Returns the key that is named as text, or else as base64url.
pub(crate) fn key_from_text_or_base64(key: Option<&String>, key64: Option<&String>) -> Option<Vec<u8>> {
    match (key, key64) {
        (Some(key), _) => Some(key.clone().into_bytes()),
        (None, Some(key64)) => from_key64(key64.as_bytes()),
        (None, None) => None,
    }
}

/// The key to read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("allOf" = exactly_one_per_group(&[&["key", "key64"]])))]
pub struct GetOp {
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = BASE64URL))]
    pub key64: Option<String>,
}

/// The key and value to store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("allOf" = exactly_one_per_group(&[&["key", "key64"], &["value", "value64"]])))]
pub struct PutOp {
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = BASE64URL))]
    pub key64: Option<String>,
    /// The value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = VALUE_BYTES_MAX))]
    pub value: Option<String>,
    /// The value in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = BASE64URL_OR_NONE))]
    pub value64: Option<String>,
    /// The TTL, such as `60s`. Default: no expiry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DURATION))]
    pub ttl: Option<String>,
    /// A precondition on the key. Not allowed in a transaction, which has its own conditions.
    #[serde(default, rename = "if", skip_serializing_if = "Option::is_none")]
    pub condition: Option<Must>,
}

/// The key to delete.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("allOf" = exactly_one_per_group(&[&["key", "key64"]])))]
pub struct DeleteOp {
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = BASE64URL))]
    pub key64: Option<String>,
    /// A precondition on the key. Not allowed in a transaction, which has its own conditions.
    #[serde(default, rename = "if", skip_serializing_if = "Option::is_none")]
    pub condition: Option<Must>,
}

/// An increment, with the same fields as `POST /v1/incr/{key}`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("allOf" = exactly_one_per_group(&[&["key", "key64"]])))]
pub struct IncrOp {
    /// The key, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = BASE64URL))]
    pub key64: Option<String>,
    /// The amount to add. Default: 1.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Exact<i64>")]
    pub by: Option<Exact<i64>>,
    /// The initial value if the key does not exist. Default: 0.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Exact<i64>")]
    pub initial: Option<Exact<i64>>,
    /// The minimum allowed result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min: Option<Exact<i64>>,
    /// The maximum allowed result.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max: Option<Exact<i64>>,
    /// The TTL if the key is created, such as `60s`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = DURATION))]
    pub ttl: Option<String>,
    /// Whether `ttl` also applies to an existing key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub renew_ttl: bool,
    /// A precondition on the key. Not allowed in a transaction, which has its own conditions.
    #[serde(default, rename = "if", skip_serializing_if = "Option::is_none")]
    pub condition: Option<Must>,
}

/// Reads a field that may be left out, but not be null: a script that lacks an amount must not add the default.
fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Exact<i64>>, D::Error> {
    Exact::deserialize(deserializer).map(Some)
}

/// A precondition on a key. Give exactly one of the two fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("allOf" = exactly_one_per_group(&[&["exists", "revision"]])))]
pub struct Must {
    /// Whether the key must exist or must not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exists: Option<bool>,
    /// The revision that the key must have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Exact<u64>>,
}

/// The result of an executed operation, keyed by its name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(transform = merge_single_field_variants)]
pub enum OpResult {
    /// The key was read.
    Get(GetResult),
    /// The value was stored.
    Put(PutResult),
    /// The key no longer exists.
    Delete(DeleteResult),
    /// The counter was incremented.
    Incr(IncrResult),
}

/// The result of a read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct GetResult {
    /// Whether the key exists. If not, the other fields are absent.
    pub found: bool,
    /// The value, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// The value in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value64: Option<String>,
    /// The key's version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Exact<u64>>,
    /// The remaining TTL, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
}

/// The result of a put.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PutResult {
    /// Whether the key was created.
    pub created: bool,
    /// The key's version.
    pub revision: Exact<u64>,
    /// The remaining TTL, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
}

/// The result of a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct DeleteResult {
    /// Whether the key existed.
    pub existed: bool,
}

/// The result of an increment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct IncrResult {
    /// The new value.
    pub value: Exact<i64>,
    /// Whether the key was created.
    pub created: bool,
    /// The key's version.
    pub revision: Exact<u64>,
    /// The remaining TTL, in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
}
