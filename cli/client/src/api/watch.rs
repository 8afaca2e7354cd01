//! `GET /v1/watch`: changes of keys, as a stream. `GET /v1/changes`: the same as a list.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::number::Exact;
use super::ops::key_from_text_or_base64;

/// Where keys are watched.
pub const WATCH_PATH: &str = "/v1/watch";
/// The route that client-side caches poll for changed keys.
pub const CHANGES_PATH: &str = "/v1/changes";

/// The keys that have changed between a position and the arrival of the request, as a quorum has confirmed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct ChangesAnswer {
    /// The keys, in base64url.
    pub keys64: Vec<String>,
    /// If false, any key may have changed.
    pub complete: bool,
    /// The `after` of the next request, at any node.
    pub position: String,
}

/// One event of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct WatchEvent {
    /// What happened.
    #[serde(rename = "type")]
    pub kind: WatchEventKind,
    /// The key that changed, if it is UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The key in base64url, if it is not UTF-8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    /// The operation that changed it, such as `SET` or `HDEL`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<String>,
    /// The shard of a change or a gap.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The shard's revision after the change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<Exact<u64>>,
    /// Why the stream ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Resumes the watch right after this event, at any node.
    pub position: String,
}

/// The type of an event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum WatchEventKind {
    /// A key was created, or its value or TTL changed.
    Put,
    /// A key was deleted.
    Delete,
    /// A key expired.
    Expired,
    /// A key was evicted.
    Evicted,
    /// Changes of a shard may be missing here. Read the keys again.
    Gap,
    /// No watched key has changed up to this position.
    #[default]
    Progress,
    /// This node ends the stream. Resume at another one.
    End,
}

impl WatchEvent {
    /// Returns the key that changed, if one did.
    pub fn key(&self) -> Option<Vec<u8>> {
        key_from_text_or_base64(self.key.as_ref(), self.key64.as_ref())
    }
}
