//! `GET /v1/kv/{key}?wait=30s`: long polling until the key exists or, with `If-None-Match`, until it changes. Also
//! the wait of a write for the blocked Redis clients of its keys.

use std::time::Duration;

use steadfast_codec::types::Key;
use steadfast_raft::node::api::{FoundKey, ShardResponse};
use steadfast_service::Node;
use steadfast_service::keys::blocking::{ContestedKeys, LongPollRead, LongPollReadError};
use tokio::time::{Instant, timeout};

use super::condition::ReadPreconditions;
use crate::listener::DrainSignal;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LongPoll {
    pub(super) key: Key,
    /// The versions of the key that the client has. Without any, the poll waits for the key to exist.
    pub(super) versions: ReadPreconditions,
    /// How long to wait for a change.
    pub(super) wait_max: Duration,
    /// How long each read may take.
    pub(super) timeout: Duration,
}

impl LongPoll {
    pub(super) fn as_blocking_read(&self) -> LongPollRead<'_> {
        LongPollRead { key: &self.key, wait_max: self.wait_max, timeout: self.timeout }
    }
}

/// Reads the key once it is not what the client has. A stopping node responds at once, so that its clients move on.
pub(super) async fn wait_and_read(
    node: &Node,
    wait: &LongPoll,
    mut draining: DrainSignal,
) -> Result<ShardResponse<Option<FoundKey>>, LongPollReadError> {
    let has_changed = |found: Option<&FoundKey>| match (&wait.versions.if_none_match, found) {
        (Some(known), Some(found)) => !known.matches(found.revision),
        (known, found) => known.is_some() || found.is_some(),
    };
    node.keys().get_when(wait.as_blocking_read(), &has_changed, Box::pin(draining.wait_for_drain_or_client_eof())).await
}

/// Lets blocked clients take their items before a write does. The write keeps at least half of its time.
pub(super) async fn let_blocked_clients_go_first(node: &Node, contested: Option<ContestedKeys>, deadline: Instant) {
    if let Some(keys) = contested {
        let wait_max = deadline.saturating_duration_since(Instant::now()) / 2;
        timeout(wait_max, node.keys().let_waiters_go_first(keys)).await.unwrap_or(());
    }
}
