//! Membership changes and their history.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::problem::Problem;

/// Where operations are.
pub const OPERATIONS_PATH: &str = "/v1/operations";
/// Longest reason that an operator can give, in bytes.
pub const REASON_BYTES_MAX: usize = 256;

/// The body of `POST /v1/cluster/nodes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// Where the new node's peers reach it: `host:port`, as in its `--advertise-peer`.
    pub peer: String,
    /// The node whose place it takes, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u32>,
}

/// What would come of a request: the answer to each of them with `dry_run=true`, and where there is nothing
/// to begin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Plan {
    /// The version of the cluster's map that it was made on. Sent with the request itself as `plan`, it
    /// has the cluster refuse if anything has changed since.
    pub version: u64,
    /// The changes of shards' members, in the order in which they would begin.
    pub changes: Vec<PlannedChange>,
    /// The shards that stand in the way. Some: the request is refused.
    pub blocked: Vec<Blocked>,
    /// What does not stand in the way, and should be known.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// What is so already. Some: there is nothing to begin, and that is no error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub already: Option<Already>,
    /// What would work instead, where it is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
}

/// What is asked for is so already, or on its way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Already {
    /// What is so.
    pub why: String,
    /// The operation that has brought it about, or is about to. Null: none that is remembered.
    pub operation: Option<Operation>,
}

/// A change of a shard's members that would be made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PlannedChange {
    /// The shard.
    pub shard: u32,
    /// The nodes whose replicas vote before it.
    pub from: Vec<u32>,
    /// Those whose replicas vote after it.
    pub to: Vec<u32>,
    /// How many of the latter can be reached now.
    pub reachable: u32,
    /// How many of the latter the shard can lose and still serve.
    pub can_lose: u32,
    /// Bytes that new replicas are sent.
    #[serde(default)]
    pub bytes: u64,
}

/// A shard that stands in the way of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Blocked {
    /// The shard.
    pub shard: u32,
    /// Why, and what would help.
    pub why: String,
}

/// The problem `unsafe-change`, which has the whole plan with it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Unsafe {
    /// What any problem says.
    #[serde(flatten)]
    pub problem: Problem,
    /// The plan that is refused.
    pub plan: Plan,
}

/// The answer to `GET /v1/operations`: what operators asked for of late.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Operations {
    /// The latest last.
    pub operations: Vec<Operation>,
}

/// Something that an operator asked of the cluster, and how far it has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Operation {
    /// Its number: the version of the cluster's map that it began with.
    pub id: u64,
    /// What was asked for.
    pub kind: Kind,
    /// The node that it is about; a new one by the id that it was given. Null: all of them.
    pub node: Option<u32>,
    /// The node whose place the new one takes.
    pub replaces: Option<u32>,
    /// Where the new node's peers reach it.
    pub peer: Option<String>,
    /// The address that the request came from.
    pub by: String,
    /// What the operator gave as the reason.
    pub reason: Option<String>,
    /// When it began, in Unix milliseconds.
    pub begun_ms: u64,
    /// When it ended, in Unix milliseconds.
    pub ended_ms: Option<u64>,
    /// Whether it goes on.
    pub state: State,
    /// Why it failed, if it did.
    pub failed: Option<String>,
    /// Changes of shards' members that were made while it went on.
    pub changes_made: u32,
    /// Such changes that are still to come, for this and all others that go on.
    pub changes_left: u32,
    /// Bytes that new replicas are still to be sent, for this and all others that go on.
    #[serde(default)]
    pub bytes_left: u64,
    /// What it waits for, if it does not get on.
    pub waits_for: Option<String>,
    /// Of a drain: what should be known before the node is stopped.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// What operators can ask for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A new node joins.
    Add,
    /// A new node takes the place of another.
    Replace,
    /// A node goes, once its replicas are elsewhere.
    Remove,
    /// A node leads nothing and gets no more replicas.
    Drain,
    /// A node leads and gets replicas again.
    Undrain,
    /// No more changes of shards' members begin.
    Pause,
    /// They begin again.
    Resume,
}

/// How an operation stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// It goes on.
    Running,
    /// It has come to its end.
    Done,
    /// It was given up, and the cluster is as it was before.
    Failed,
}
