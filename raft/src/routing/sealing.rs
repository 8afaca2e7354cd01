//! The two entries that end the parent of a split or merge: the decision in shard 0, and its own seal (decision 46).

use futures_util::future::BoxFuture;
use steadfast_codec::types::SlotMapEpoch;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::MetaCommand;
use tokio::time::Instant;

use super::RequestRouter;
use crate::node::api::RequestError;
use crate::replica::Shard;

impl RequestRouter {
    /// Changes the cluster map while this node, as the coordinator, runs no commit across shards. A part that a parent
    /// had prepared would delay its seal, for which requests wait.
    pub fn change_map_between_batches(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(SlotMapEpoch, bool), RequestError>> {
        Box::pin(async move {
            let _turn = self.coordinator.turn.lock().await;
            self.change_map(command, deadline).await
        })
    }

    /// Finishes the direct commits that a shard has decided, which this node leads.
    pub fn close_all_decisions<'a>(&'a self, shard: &'a Shard) -> BoxFuture<'a, ()> {
        Box::pin(self.close_decisions(shard, |_| true))
    }

    /// Logs the seal of a shard that this node leads. Returns whether the entry was applied.
    pub fn seal<'a>(&'a self, shard: &'a Shard, seal: MetaCommand, deadline: Instant) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.close_all_decisions(shard).await;
            let sealed = self.propose(shard, LogCommand::Meta(seal), None, deadline).await;
            // Each follower begins the children once it knows of the commit.
            shard.announce_commit_to_all();
            sealed.is_ok() && shard.is_sealed()
        })
    }
}
