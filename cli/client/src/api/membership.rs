//! Membership changes and their history.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::units::{format_count, format_size};

use super::problem::Problem;

/// Where membership operations are.
pub const OPERATIONS_PATH: &str = "/v1/operations";
/// Longest reason that an operator can give, in bytes.
pub const REASON_BYTES_MAX: usize = 256;

/// The body of `POST /v1/cluster/nodes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// The new node's peer address: `host:port`, as in its `--advertise-peer`.
    pub peer: String,
    /// The node it replaces, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u32>,
}

/// The plan for a change. Returned with `dry_run=true`, or if there is nothing to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Plan {
    /// The cluster map version it is based on. Send it as `plan` to have the change refused if the
    /// cluster has changed since.
    pub version: u64,
    /// Shard membership changes, in the order they would start.
    pub changes: Vec<PlannedChange>,
    /// Shards that block the change. If there are any, it is refused.
    pub blocked: Vec<Blocked>,
    /// Warnings that do not block the change.
    pub warnings: Vec<String>,
    /// Set if the change is already done or in progress, which is not an error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub already: Option<Already>,
    /// A suggested alternative, if the change is refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hint: Option<String>,
    /// Each node's data before and after the changes. Empty if no replica moves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub memory: Vec<PlannedMemory>,
    /// For a split or merge, the first and last slot of each new shard.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<(u16, u16)>,
}

/// The data on one node, before and after a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PlannedMemory {
    /// The node. A new node has the ID that it would get.
    pub node: u32,
    /// Bytes of data before the change.
    pub bytes_before: u64,
    /// Bytes of data after the change.
    pub bytes_after: u64,
    /// The node's `memory_max`. Null if it has none, or cannot be reached.
    pub bytes_max: Option<u64>,
}

/// The requested change is already done or in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Already {
    /// The current state.
    pub why: String,
    /// The operation responsible. Null if none is on record.
    pub operation: Option<Operation>,
}

/// A planned change of a shard's membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PlannedChange {
    /// The shard.
    pub shard: u32,
    /// The voters before the change.
    pub from: Vec<u32>,
    /// The voters after the change.
    pub to: Vec<u32>,
    /// How many of the resulting voters are reachable now.
    pub reachable: u32,
    /// How many of the resulting voters can fail without losing quorum.
    pub can_lose: u32,
    /// Bytes to send to new replicas.
    pub bytes: u64,
}

/// A shard that blocks a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Blocked {
    /// The shard.
    pub shard: u32,
    /// The reason and remedy.
    pub why: String,
}

/// The `unsafe-change` error, with the full plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Unsafe {
    /// The standard error fields.
    #[serde(flatten)]
    pub problem: Problem,
    /// The refused plan.
    pub plan: Plan,
}

/// The response to `GET /v1/operations`: recent administrative operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Operations {
    /// The operations, oldest first.
    pub operations: Vec<Operation>,
}

/// An administrative operation and its progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Operation {
    /// Its ID: the cluster map version at which it started.
    pub id: u64,
    /// The type of operation.
    pub kind: Kind,
    /// The target node; for a new node, its assigned ID. Null if cluster-wide.
    pub node: Option<u32>,
    /// The node being replaced.
    pub replaces: Option<u32>,
    /// The new node's peer address.
    pub peer: Option<String>,
    /// The new replica count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u16>,
    /// The shards that a split or merge ends.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parents: Vec<u32>,
    /// The shards that it begins, once they have IDs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub children: Vec<u32>,
    /// The address that the request came from, or `policy` if the cluster began it.
    pub by: String,
    /// The operator's reason.
    pub reason: Option<String>,
    /// When it began, in Unix milliseconds.
    pub begun_ms: u64,
    /// When it ended, in Unix milliseconds.
    pub ended_ms: Option<u64>,
    /// Its state.
    pub state: State,
    /// Why it failed, if it did.
    pub failed: Option<String>,
    /// Shard membership changes made while it ran.
    pub changes_made: u32,
    /// Membership changes remaining, for all running operations.
    pub changes_left: u32,
    /// Bytes left to send to new replicas, for all running operations.
    pub bytes_left: u64,
    /// What it is waiting for, if stalled.
    pub waits_for: Option<String>,
    /// For a drain, warnings to read before stopping the node.
    pub warnings: Vec<String>,
}

impl Operation {
    /// Says what the operation does or has done, such as `n4 is joining`.
    pub fn describe_state(&self) -> String {
        let name = |node: Option<u32>| node.map_or_else(|| "?".to_owned(), |node| format!("n{node}"));
        let (node, old) = (name(self.node), name(self.replaces));
        if let Some(why) = &self.failed {
            return format!("{} failed: {why}", self.title());
        }
        let (done, parents) = (self.state == State::Done, name_shards(&self.parents));
        match self.kind {
            Kind::Add if done => format!("{node} has joined"),
            Kind::Add => format!("{node} is joining"),
            Kind::Replace if done => format!("{node} has replaced {old}"),
            Kind::Replace => format!("{node} is replacing {old}"),
            Kind::Remove if done => format!("{node} has left"),
            Kind::Remove => format!("{node} is leaving"),
            Kind::Drain if done => format!("{node} is drained: it leads nothing and gets no replicas"),
            Kind::Drain => format!("{node} is transferring its leadership"),
            Kind::Undrain => format!("{node} may lead and get replicas again"),
            Kind::Pause => "placement is paused: no more replicas move".to_owned(),
            Kind::Resume => "placement is resumed".to_owned(),
            Kind::Replicas if done => format!("each shard has {} replicas", self.replicas.unwrap_or_default()),
            Kind::Replicas => format!("each shard is getting {} replicas", self.replicas.unwrap_or_default()),
            Kind::Split if done => format!("{parents} is split{}", self.name_children()),
            Kind::Split => format!("{parents} is being split"),
            Kind::Merge if done => format!("{parents} are merged{}", self.name_children()),
            Kind::Merge => format!("{parents} are being merged"),
            Kind::AutoShards if done => "the shards split and merge by themselves".to_owned(),
            Kind::AutoShards => "the shards are being split and merged to fit".to_owned(),
            Kind::FixedShards => "the shards split and merge only on request".to_owned(),
        }
    }

    /// Returns the operation's name, such as `drain n2`.
    pub fn title(&self) -> String {
        let name = |node: Option<u32>| node.map(|node| format!(" n{node}")).unwrap_or_default();
        let (node, old) = (name(self.node), name(self.replaces));
        match self.kind {
            Kind::Add => format!("add{node}"),
            Kind::Replace => format!("replace{old} with{node}"),
            Kind::Remove => format!("remove{node}"),
            Kind::Drain => format!("drain{node}"),
            Kind::Undrain => format!("undrain{node}"),
            Kind::Pause => "pause".to_owned(),
            Kind::Resume => "resume".to_owned(),
            Kind::Replicas => format!("{} replicas", self.replicas.unwrap_or_default()),
            Kind::Split => format!("split {}{}", name_shards(&self.parents), self.name_children()),
            Kind::Merge => format!("merge {}{}", name_shards(&self.parents), self.name_children()),
            Kind::AutoShards => "shards auto".to_owned(),
            Kind::FixedShards => "shards fixed".to_owned(),
        }
    }

    fn name_children(&self) -> String {
        if self.children.is_empty() { String::new() } else { format!(" into {}", name_shards(&self.children)) }
    }

    /// Returns the changes and bytes that are left, if any.
    pub(super) fn describe_remaining_work(&self) -> Option<String> {
        let changes = self.changes_left;
        let bytes = match self.bytes_left {
            0 => String::new(),
            bytes => format!(" and {}", format_size(bytes)),
        };
        (0 < changes).then(|| format!("{}{bytes}", format_count(changes as usize, "change")))
    }
}

fn name_shards(shards: &[u32]) -> String {
    shards.iter().map(|shard| format!("s{shard}")).collect::<Vec<_>>().join(" and ")
}

/// The type of an administrative operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// Add a node.
    Add,
    /// Replace a node with a new one.
    Replace,
    /// Move a node's replicas away and remove it.
    Remove,
    /// Move leadership off a node and give it no new replicas.
    Drain,
    /// Return a drained node to service.
    Undrain,
    /// Pause replica moves.
    Pause,
    /// Resume replica moves.
    Resume,
    /// Changes the replica count.
    Replicas,
    /// Split a shard in two.
    Split,
    /// Merge two shards.
    Merge,
    /// Let the cluster split and merge its shards.
    AutoShards,
    /// Keep the shards as they are.
    FixedShards,
}

/// The state of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// In progress.
    Running,
    /// Completed.
    Done,
    /// Aborted, leaving the cluster as it was.
    Failed,
}

/// The body of `POST /v1/cluster/replicas`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicasRequest {
    /// Replicas of each shard: odd, and at least 3.
    pub replicas: u16,
}

/// The body of `POST /v1/cluster/shards`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ShardingRequest {
    /// Whether the cluster is to split and merge its shards by itself.
    pub auto: bool,
}

/// The body of `POST /v1/shards/{id}/merge`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MergeRequest {
    /// The other shard, whose slots lie right before or after.
    #[schemars(range(max = u32::MAX))]
    pub with: u32,
}

/// The response to `POST /v1/cluster/finish-upgrade`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct FinishedUpgrade {
    /// The release whose features are enabled, such as `0.3`.
    pub release: String,
}
