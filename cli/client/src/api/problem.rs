//! Errors (RFC 9457, `application/problem+json`).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The media type of a [`Problem`].
pub const CONTENT_TYPE: &str = "application/problem+json";

/// Codes that programs branch on. A code is never reused for something else.
pub mod code {
    /// There is no such key.
    pub const KEY_NOT_FOUND: &str = "key-not-found";
    /// There is no such shard.
    pub const NO_SUCH_SHARD: &str = "no-such-shard";
    /// There is no such node.
    pub const NO_SUCH_NODE: &str = "no-such-node";
    /// There is no such operation, or it is no longer in the history.
    pub const NO_SUCH_OPERATION: &str = "no-such-operation";
    /// A shard could lose its quorum, or a replica could not be placed.
    pub const UNSAFE_CHANGE: &str = "unsafe-change";
    /// The cluster has changed since a membership change was planned.
    pub const PLAN_OUTDATED: &str = "plan-outdated";
    /// The body is not the JSON that the route takes.
    pub const BAD_JSON: &str = "bad-json";
    /// Bootstrap is incomplete; repeating the request resumes it.
    pub const INIT_UNFINISHED: &str = "init-unfinished";
    /// The codes for a snapshot that goes on after its request has timed out.
    pub const SNAPSHOT_PENDING: [&str; 2] = ["snapshot-unfinished", "snapshot-waiting"];
    /// The codes for something that does not exist.
    pub const NOT_FOUND: [&str; 4] = [KEY_NOT_FOUND, NO_SUCH_SHARD, NO_SUCH_NODE, NO_SUCH_OPERATION];
    /// The session has ended, or never existed.
    pub const NO_SUCH_SESSION: &str = "no-such-session";
    /// Another session has the lock.
    pub const LOCK_BUSY: &str = "lock-busy";
    /// The session neither holds the lock nor waits for it.
    pub const LOCK_NOT_HELD: &str = "lock-not-held";
    /// The write was fenced by a lock's grant, and that grant no longer holds.
    pub const FENCED: &str = "fenced";
    /// The caller lacks a permission.
    pub const FORBIDDEN: &str = "forbidden";
    /// The route, or the node's release, does not have a parameter.
    pub const UNKNOWN_PARAMETER: &str = "unknown-parameter";
    /// A shard has no room for another idempotency key.
    pub const IDEMPOTENCY_FULL: &str = "idempotency-full";
    /// The condition of a write did not hold.
    pub const PRECONDITION_FAILED: &str = "precondition-failed";
    /// What is stored is no number that could be added to.
    pub const NOT_A_NUMBER: &str = "not-a-number";
    /// The result of an increment would pass the minimum or maximum that the request sets.
    pub const PAST_BOUND: &str = "past-bound";
    /// The result of an increment would not fit into 64 bits.
    pub const OVERFLOW: &str = "overflow";
    /// The command is unknown, or its arguments are wrong.
    pub const BAD_COMMAND: &str = "bad-command";
    /// An operation does not fit what its key holds.
    pub const COMMAND_FAILED: &str = "command-failed";
    /// The key holds a collection, and no plain value.
    pub const WRONG_TYPE: &str = "wrong-type";
    /// The keys of a transaction are in several slots.
    pub const CROSS_SLOT: &str = "cross-slot";
    /// The codes for an increment that was rejected because of the key's value.
    pub const UNCOUNTED: [&str; 5] = [NOT_A_NUMBER, PAST_BOUND, OVERFLOW, COMMAND_FAILED, WRONG_TYPE];
    /// The key cannot be sent in a path.
    pub const KEY_NEEDS_KEY64: &str = "key-needs-key64";
    /// Another node leads, and the request was not to be forwarded.
    pub const NOT_LED_HERE: &str = "not-led-here";
    /// The node belongs to no cluster.
    pub const NO_CLUSTER: &str = "no-cluster";
    /// The node says of itself that it should not be sent requests.
    pub const NOT_READY: &str = "not-ready";
    /// The node's state is older than the request allows.
    pub const TOO_STALE: &str = "too-stale";
    /// A node of the cluster runs an earlier release.
    pub const OLD_RELEASE: &str = "old-release";
    /// The node has no such route: it may run an earlier release.
    pub const NO_SUCH_ROUTE: &str = "no-such-route";
    /// The cluster is not empty, or its settings do not admit a backup.
    pub const RESTORE_REFUSED: &str = "restore-refused";
    /// A node has no memory for more data.
    pub const MEMORY_FULL: &str = "memory-full";
    /// The body is larger than a setting allows.
    pub const TOO_LARGE: &str = "too-large";
    /// A later attempt has taken a restore's place.
    pub const RESTORE_SUPERSEDED: &str = "restore-superseded";
    /// An import has stored some lines, and can be resumed.
    pub const IMPORT_STOPPED: &str = "import-stopped";
    /// The node that was asked cannot take the request, and another may.
    pub const ELSEWHERE: [&str; 4] = [NOT_LED_HERE, "stopping", "halted", NO_CLUSTER];
    /// A parameter or the body is not valid.
    pub const BAD_PARAMETER: &str = "bad-parameter";
    /// A value did not fit in the response; request it again.
    pub const RESPONSE_FULL: &str = "response-full";
    /// No node responded. Set by clients, for the items of a batch that were in a request without a response.
    pub const NO_ANSWER: &str = "no-answer";
    /// The write's outcome is unknown.
    pub const OUTCOME_UNKNOWN: &str = "outcome-unknown";
}

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Problem {
    /// The machine-readable error code.
    pub code: String,
    /// A human-readable summary.
    pub title: String,
    /// The HTTP status.
    pub status: u16,
    /// Details of this occurrence.
    pub detail: String,
    /// The outcome of the request.
    pub outcome: Outcome,
    /// Whether it can be retried.
    pub retry: Retry,
    /// The suggested next step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// The leader of the key's shard, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<Leader>,
    /// For a counter at its bound, the key's remaining TTL in milliseconds, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_in_ms: Option<u64>,
}

/// The outcome of a failed request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// It did not take effect, and never will.
    NotApplied,
    /// It may have taken effect, or still may.
    Unknown,
}

/// Whether the request can be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Retry {
    /// Safe to retry: nothing was applied.
    Safe,
    /// A retry would fail again, or could apply the request twice.
    Never,
}

/// Cuts the number from a message that ends in a system's error. It says nothing that the words do not.
pub fn without_error_number(message: &str) -> &str {
    let parts = message.strip_suffix(')').and_then(|rest| rest.rsplit_once(" (os error "));
    parts.filter(|(_, number)| number.parse::<i32>().is_ok()).map_or(message, |(words, _)| words)
}

/// A shard's leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Leader {
    /// The node's id.
    pub id: u32,
    /// Its client address, once advertised.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
}
