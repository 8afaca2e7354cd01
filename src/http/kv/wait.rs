//! `GET /v1/kv/{key}?wait=30s`: long polling until the key exists or, with `If-None-Match`, until it changes.

use std::time::Duration;

use steadfast_codec::types::Key;
use steadfast_raft::node::api::{Found, ShardResponse};
use steadfast_raft::service::Node;
use steadfast_raft::service::blocking::{BlockingRead, WaitError};

use super::condition::Versions;
use crate::listener::Draining;

/// What a request waits for, and for how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Wait {
    /// The key.
    pub(super) key: Key,
    /// The client's versions. Without any it waits for the key to exist.
    pub(super) versions: Versions,
    /// How long to wait for something else.
    pub(super) longest: Duration,
    /// How long each read may take.
    pub(super) timeout: Duration,
}

impl Wait {
    pub(super) fn as_read(&self) -> BlockingRead<'_> {
        BlockingRead { key: &self.key, longest: self.longest, timeout: self.timeout }
    }
}

/// Reads the key once it is not what the client has. A stopping node responds at once, so that its clients move on.
pub(super) async fn read(
    node: &Node,
    wait: &Wait,
    mut draining: Draining,
) -> Result<ShardResponse<Option<Found>>, WaitError> {
    let has_changed = |found: Option<&Found>| match (&wait.versions.known, found) {
        (Some(known), Some(found)) => !known.name(found.revision),
        (known, found) => known.is_some() || found.is_some(),
    };
    node.get_when(wait.as_read(), has_changed, draining.begun()).await
}
