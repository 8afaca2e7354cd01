//! `POST /v1/delete-prefix`: deletes the keys that begin with a prefix.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::KEY_BYTES_MAX;
use super::schema::{BASE64URL, exactly_one_per_group};

/// Where keys are deleted by prefix.
pub const PATH: &str = "/v1/delete-prefix";

/// The prefix of the keys to delete. It must not be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(extend("allOf" = exactly_one_per_group(&[&["prefix", "prefix64"]])))]
pub struct DeletePrefixRequest {
    /// The prefix, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
    pub prefix: Option<String>,
    /// The prefix in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(regex(pattern = BASE64URL))]
    pub prefix64: Option<String>,
}

/// The result of a deletion by prefix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct DeletePrefixAnswer {
    /// The number of keys deleted.
    pub deleted: u64,
    /// False if time ran out first: repeat the request to delete the rest.
    pub complete: bool,
}
