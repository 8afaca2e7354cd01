//! Request routing. [`Router::serve`] takes a [request](request::ShardRequest) to the leader of its shard, here or on a
//! peer. The router keeps no state between requests; [`confirm`] batches the quorum checks of
//! reads.
//!
//! This file has the requests to the meta shard. They return once the local table has caught up.

use std::sync::Arc;

use steadfast_codec::types::{Epoch, Release, ShardId};
use steadfast_state::entry::Command;
use steadfast_state::entry::meta::MetaCommand;
use tokio::time::{Instant, timeout_at};

use self::read::MapVersionRequest;
use self::write::ChangeRequest;
use crate::node::api::{Refusal, RequestError, Route};
use crate::node::context::Context;
use crate::node::leaders::Leaders;
use crate::node::replicas::Replicas;

pub(crate) mod confirm;
pub(crate) mod forward;
mod incoming;
pub(crate) mod read;
pub(crate) mod request;
mod router;
pub(crate) mod write;

#[cfg(test)]
mod tests;

/// Takes requests to the shards that serve them.
pub(crate) struct Router {
    ctx: Arc<Context>,
    replicas: Arc<Replicas>,
    leaders: Arc<Leaders>,
}

impl Router {
    pub(crate) fn new(ctx: Arc<Context>, replicas: Arc<Replicas>, leaders: Arc<Leaders>) -> Self {
        Self { ctx, replicas, leaders }
    }

    /// Waits until this node's map is at least what the meta shard had when this was called.
    pub(crate) async fn wait_for_newest_map(&self, deadline: Instant) -> Result<(), String> {
        let asked = self.serve(&MapVersionRequest, Route::Proxy, deadline).await;
        let version = asked.map_err(|error| error.to_string())?;
        if self.wait_for_map(version, deadline).await {
            return Ok(());
        }
        Err(format!("version {version} of the map has not reached this node yet"))
    }

    /// Changes the map and waits for the local table. Returns the version, and whether it changed.
    pub(crate) async fn change_map(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> Result<(Epoch, bool), RequestError> {
        let change = ChangeRequest { shard: ShardId::META, command: Command::Meta(command) };
        let (version, changed) = self.serve(&change, Route::Proxy, deadline).await?;
        // The change stands even if the local table does not catch up in time.
        self.wait_for_map(version, deadline).await;
        Ok((version, changed))
    }

    /// Waits until this node's map is of `version` or newer. Returns `false` if it is not in time.
    pub(crate) async fn wait_for_map(&self, version: Epoch, deadline: Instant) -> bool {
        let mut tables = self.ctx.watch_table();
        let known = tables.wait_for(|table| version <= table.version());
        timeout_at(deadline, known).await.is_ok()
    }

    /// Waits until every node of the cluster understands operations in its log.
    pub(crate) async fn knows_operations(&self, deadline: Instant) -> Result<(), Refusal> {
        let known = |release: Release| Release::V0_2 <= release;
        if known(self.ctx.table().meta().release()) {
            return Ok(());
        }
        let mut tables = self.ctx.watch_table();
        let reached = tables.wait_for(|table| known(table.meta().release()));
        if timeout_at(deadline, reached).await.is_ok_and(|reached| reached.is_ok()) {
            return Ok(());
        }
        Err(if self.ctx.table().is_known() {
            Refusal::OldRelease
        } else {
            self.replicas.no_replica()
        })
    }
}
