//! What any node asks of the meta shard: how new the cluster's map is, and to change it.
//!
//! ```text
//!   this node                            leader of shard 0
//!   wait_for_newest_map  --------------> version, confirmed by a majority
//!   change_map           -- command ---> version, whether it changed anything
//!        |                                  |
//!        '--- waits until the table here is as new <--- replicated as any other command
//! ```

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};

use super::Inner;
use super::api::{Answer, NodeFacts, Operation, Refusal, RequestError, Route};
use super::routing::RoutingTable;
use crate::command::Command;
use crate::command::meta::MetaCommand;
use crate::types::{Epoch, ShardId};

/// Time between two looks at what the others have told.
const TOLD_LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// How long a change of settings waits for nodes that do not have it yet.
const TOLD_TIMEOUT: Duration = Duration::from_secs(3);

impl Inner {
    /// Waits until this node's map is at least what the meta shard had when this was called.
    pub(super) async fn wait_for_newest_map(&self, deadline: Instant) -> Result<(), String> {
        let asked = self.ask_meta(&Operation::MapVersion, deadline).await;
        let (version, _) = asked.map_err(|error| error.to_string())?;
        if self.has_map(version, deadline).await {
            return Ok(());
        }
        Err(format!("version {version} of the map has not come here yet"))
    }

    /// Has the meta shard change the map, and waits until this node knows. Returns the version that
    /// it is of then, and whether the command changed anything.
    pub(super) async fn change_map(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> Result<(Epoch, bool), RequestError> {
        let change = Operation::Change { shard: ShardId::META, command: Command::Meta(command) };
        let (version, changed) = self.ask_meta(&change, deadline).await?;
        // What was changed is changed, whether this node has heard of it in time or not.
        self.has_map(version, deadline).await;
        Ok((version, changed))
    }

    /// Returns a map that has every change of settings that was acknowledged before.
    pub(super) async fn newest_settings(
        &self,
        deadline: Instant,
    ) -> Result<Arc<RoutingTable>, RequestError> {
        let (version, _) = self.ask_meta(&Operation::MapVersion, deadline).await?;
        if self.has_map(version, deadline).await {
            return Ok(self.table());
        }
        let (shard, node) = (ShardId::META, self.me());
        Err(RequestError::NotApplied(Refusal::TooStale { shard, node, staleness_ms: None }))
    }

    /// Changes a setting of the cluster, and gives all nodes a moment to hear of it. Returns whether it changed anything.
    pub(super) async fn change_settings(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        self.knows_operations(deadline).await.map_err(RequestError::NotApplied)?;
        let (_, changed) = self.change_map(command, deadline).await?;
        if changed {
            self.others_have_map(deadline.min(Instant::now() + TOLD_TIMEOUT)).await;
        }
        Ok(changed)
    }

    /// Waits until all nodes in touch have the map that this one has, as far as they tell each second.
    async fn others_have_map(&self, deadline: Instant) {
        let meta = self.shards().into_iter().find(|it| it.group().shard == ShardId::META);
        let position = meta.and_then(|meta| meta.progress().borrow().position);
        let wanted = position.map(|position| position.index);
        let is_behind = |facts: &NodeFacts| {
            let replica = facts.replicas.iter().find(|it| it.group.shard == ShardId::META);
            facts.is_fresh() && replica.is_some_and(|it| it.applied < wanted)
        };
        while self.node_facts().iter().any(is_behind) && Instant::now() < deadline {
            sleep(TOLD_LOOK_INTERVAL).await;
        }
    }

    async fn ask_meta(
        &self,
        operation: &Operation,
        deadline: Instant,
    ) -> Result<(Epoch, bool), RequestError> {
        let Answer::Map { version, changed } =
            self.serve(operation, Route::Proxy, deadline).await?
        else {
            unreachable!("the meta shard answers with the version of its map");
        };
        Ok((version, changed))
    }

    /// Waits until this node's map is of `version` or newer. Returns `false` if it is not in time.
    async fn has_map(&self, version: Epoch, deadline: Instant) -> bool {
        let mut tables = self.table.subscribe();
        let known = tables.wait_for(|table| version <= table.version());
        timeout_at(deadline, known).await.is_ok()
    }
}
