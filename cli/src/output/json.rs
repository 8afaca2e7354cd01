//! Parts that the JSON of several results has.

use serde_json::{Value, json};
use steadfast_client::api::key::{Shown, shown};
use steadfast_client::kv::Facts;

/// Returns a response's metadata as JSON. Revisions are strings: JSON readers lose digits of large numbers.
pub(super) fn response_metadata_json(facts: &Facts) -> Value {
    json!({
        "shard": facts.shard,
        "node": facts.node,
        "leader": facts.leader,
        "term": facts.term,
        "applied": facts.applied.to_string(),
        "log_time_ms": facts.log_time_ms,
        "consistency": facts.consistency,
        "staleness_ms": facts.staleness_ms,
        "map_epoch": facts.map_epoch.to_string(),
    })
}

/// Adds bytes under `name`, or as base64url under `name` and 64 where they are not UTF-8.
pub(super) fn insert_text_or_base64_field(object: &mut Value, name: &str, bytes: &[u8]) {
    match shown(bytes) {
        Shown::Text(text) => object[name] = json!(text),
        Shown::Base64(text) => object[format!("{name}64")] = json!(text),
    }
}
