//! The node processes of `steadfast dev`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to the routes under `/v1/dev/nodes`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct DevNodesView {
    /// Ordered by ID.
    pub nodes: Vec<DevNodeView>,
}

/// One node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct DevNodeView {
    /// The node's ID.
    pub id: u32,
    /// The state of its process. One that runs may not be ready yet.
    pub state: DevNodeState,
}

/// The state of a node's process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DevNodeState {
    /// It runs.
    Running,
    /// It is stopped by SIGSTOP.
    Paused,
    /// It was killed, or has exited.
    Down,
}
