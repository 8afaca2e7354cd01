//! Request routing. [`Router::serve`] takes an operation to the leader of its shard, here or on a
//! peer. The router keeps no state between requests; [`confirm`] batches the quorum checks of
//! reads.
//!
//! This file has the requests to the meta shard. They return once the local table has caught up.

use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Epoch, GroupId, Release, ShardId};
use steadfast_state::entry::Command;
use steadfast_state::entry::meta::MetaCommand;
use tokio::time::{Instant, timeout_at};

use crate::node::api::{Answer, Operation, Refusal, RequestError, Route};
use crate::node::context::Context;
use crate::node::leaders::Leaders;
use crate::node::replicas::Replicas;
use crate::transport::frame::{Reason, Refused};

pub(crate) mod confirm;
pub(crate) mod forward;
mod router;
mod serve_local;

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
        let asked = self.ask_meta(&Operation::MapVersion, deadline).await;
        let (version, _) = asked.map_err(|error| error.to_string())?;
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
        let change = Operation::Change { shard: ShardId::META, command: Command::Meta(command) };
        let (version, changed) = self.ask_meta(&change, deadline).await?;
        // The change stands even if the local table does not catch up in time.
        self.wait_for_map(version, deadline).await;
        Ok((version, changed))
    }

    pub(crate) async fn ask_meta(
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

    /// Serves a request that a peer has forwarded.
    pub(crate) async fn handle_forward(
        &self,
        group: GroupId,
        body: Bytes,
    ) -> Result<Bytes, Refused> {
        let (operation, left) = forward::decode_request(body)
            .map_err(|error| Refused::new(Reason::Malformed, error.to_string()))?;
        // A shard checks that it owns a key. It cannot see whether a change was meant for another.
        if let Some(shard) = operation.names().filter(|shard| *shard != group.shard) {
            let text = format!("a request to shard {shard} came in a frame for {group}");
            return Err(Refused::new(Reason::Malformed, text));
        }
        if let Operation::Write(command) | Operation::Change { command, .. } = &operation {
            // In the log it would stop every replica.
            let supported = command.check_supported();
            supported.map_err(|error| Refused::new(Reason::Malformed, error.to_string()))?;
        }
        let deadline = Instant::now() + left.min(limits::TIMEOUT_MAX);
        Ok(forward::encode_verdict(&self.serve_forwarded(group, &operation, deadline).await))
    }
}
