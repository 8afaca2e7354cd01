//! The headers of answers: which there are, and which an answer may have.

use serde_json::{Map, Value, json};
use steadfast_cli::api::header;

use crate::http::routes::Route;

/// What a header holds.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Text,
    Number,
    Flag,
}

/// Every header but those that each HTTP answer has: name, what it holds, what it says.
const HEADERS: &[(&str, Kind, &str)] = &[
    ("accept-encoding", Kind::Text, "How a body may be encoded: not at all."),
    ("allow", Kind::Text, "The methods that the path knows."),
    ("cache-control", Kind::Text, "Whether a cache may keep the answer; it must always ask again."),
    ("content-security-policy", Kind::Text, "No browser may take a value for a page of this site."),
    ("etag", Kind::Text, "The key's version, for conditions, with its quotes."),
    ("location", Kind::Text, "Where to ask."),
    ("retry-after", Kind::Number, "Seconds after which the same request may succeed."),
    (header::SERVER_TIMING, Kind::Text, "How long the answer took at the node, in milliseconds."),
    (header::APPLIED, Kind::Number, "The shard's count of mutations as of the answer."),
    (header::BATCH_FAILED, Kind::Number, "How many items were not carried out."),
    (header::CONSISTENCY, Kind::Text, "What the answer promises."),
    (header::EXISTED, Kind::Flag, "Whether the key was there."),
    (header::EXPIRES_IN, Kind::Number, "What is left of the key's time to live, in milliseconds."),
    (header::IMPORT_LINES, Kind::Number, "How many lines are certainly imported."),
    (header::LEADER, Kind::Number, "The shard's leader."),
    (header::LEASE, Kind::Text, "The value is to be fetched, and stored with this as `If-Match`."),
    (header::LOG_TIME, Kind::Number, "The shard's clock as of the answer, in Unix milliseconds."),
    (header::MAP_EPOCH, Kind::Number, "The version of the slot map."),
    (header::NODE, Kind::Number, "The node whose state answered."),
    (header::REVISION, Kind::Number, "The key's version, as a number that only grows."),
    (header::SHARD, Kind::Number, "The shard of the key."),
    (header::STALE_MS, Kind::Number, "For how long the value has been stale, in milliseconds."),
    (header::STALENESS_MS, Kind::Number, "How old a stale answer is at most."),
    (header::TERM, Kind::Text, "The leader's term: `5.2` is term 5, led by node 2."),
    ("www-authenticate", Kind::Text, "How to show the token."),
    ("x-content-type-options", Kind::Text, "No browser may guess what a value is."),
];

/// Those of each answer about a key.
const FACTS: &[&str] = &[
    "cache-control",
    header::SERVER_TIMING,
    header::APPLIED,
    header::CONSISTENCY,
    header::LEADER,
    header::LOG_TIME,
    header::MAP_EPOCH,
    header::NODE,
    header::SHARD,
    header::TERM,
];
/// Those of a version.
const VERSION: &[&str] = &["etag", header::REVISION, header::EXPIRES_IN];
/// Those of a value.
const VALUE: &[&str] = &[
    "content-security-policy",
    "x-content-type-options",
    header::LEASE,
    header::STALE_MS,
    header::STALENESS_MS,
];

/// Returns all of them, by name.
pub(super) fn all() -> Value {
    let described = HEADERS.iter().map(|(name, kind, what)| {
        let kind = match kind {
            Kind::Text => "string",
            Kind::Number => "integer",
            Kind::Flag => "boolean",
        };
        let header = json!({ "description": what, "schema": { "type": kind } });
        ((*name).to_owned(), header)
    });
    described.collect::<Map<_, _>>().into()
}

/// Returns those that a success may have.
pub(super) fn of_answer(route: &Route, status: u16) -> Value {
    let is_list = route.name == "list";
    let groups: &[&[&str]] = match (route.path, status) {
        (_, 307) => {
            &[&["cache-control", "location", header::SERVER_TIMING, header::LEADER, header::SHARD]]
        }
        (_, 202) => &[&["cache-control", "location"]],
        ("/v1/kv", _) if is_list => {
            &[&["cache-control", header::SERVER_TIMING, header::CONSISTENCY]]
        }
        ("/v1/kv" | "/v1/kv/{key}", 204) => &[FACTS, &[header::EXISTED, header::REVISION]],
        ("/v1/kv/{key}", 200 | 304) if route.method != "PUT" => &[FACTS, VERSION, VALUE],
        ("/v1/kv" | "/v1/kv/{key}" | "/v1/incr" | "/v1/incr/{key}" | "/v1/txn", _) => {
            &[FACTS, VERSION]
        }
        ("/v1/command", _) => &[FACTS, &[header::STALENESS_MS]],
        ("/v1/mget" | "/v1/batch", _) => {
            &[&["cache-control", header::SERVER_TIMING, header::BATCH_FAILED]]
        }
        _ => &[&["cache-control"]],
    };
    references(&groups.concat())
}

/// Returns those that a problem of this status may have.
pub(super) fn of_problem(status: u16) -> Value {
    let more: &[&[&str]] = match status {
        401 => &[&["www-authenticate"]],
        404 => &[FACTS, &[header::LEASE, header::STALENESS_MS]],
        405 => &[&["allow"]],
        409 => &[FACTS, &["retry-after", header::IMPORT_LINES]],
        412 => &[FACTS, VERSION, &[header::STALENESS_MS]],
        415 => &[&["accept-encoding", header::IMPORT_LINES]],
        421 => &[&[header::LEADER, header::SHARD]],
        422 => &[FACTS],
        429 | 503 => &[&["retry-after", header::IMPORT_LINES]],
        _ => &[&[header::IMPORT_LINES]],
    };
    references(&[&["cache-control", header::SERVER_TIMING][..], &more.concat()].concat())
}

fn references(names: &[&str]) -> Value {
    let reference = |name: &&str| {
        debug_assert!(HEADERS.iter().any(|(known, ..)| known == name), "{name} is not described");
        ((*name).to_owned(), json!({ "$ref": format!("#/components/headers/{name}") }))
    };
    names.iter().map(reference).collect::<Map<_, _>>().into()
}
