//! Requests to shards that are being split or merged (decision 46).

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use steadfast_codec::types::{ReleaseVersion, SlotMapEpoch};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::{MetaCommand, Seal};
use steadfast_state::entry::reply::WriteResult;
use tokio::time::{Instant, sleep};

use super::RequestRouter;
use super::resend::OutcomeQuery;
use crate::node::api::{RequestError, ShardResponse};
use crate::replica::Shard;
use crate::replica::outcomes::WriteOutcome;
use crate::transport::call::PeerCall;
use crate::transport::frame::PeerRequestKind;

/// What became of a write to a sealed shard. `None`: the node that was asked has not applied the seal.
type SealedOutcome = Option<WriteOutcome<ShardResponse<WriteResult>>>;

pub(crate) const SEALED_OUTCOME: PeerCall<OutcomeQuery, SealedOutcome> =
    PeerCall::new(PeerRequestKind::SealedOutcome).since(ReleaseVersion::V0_4).timeout(Duration::from_millis(250));

const RETRY_INTERVAL: Duration = Duration::from_millis(10);

impl RequestRouter {
    /// Changes the cluster map while this node, as the coordinator, runs no commit across shards. A part that a parent
    /// had prepared would delay its seal, for which requests wait.
    pub(crate) async fn change_map_between_batches(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> Result<(SlotMapEpoch, bool), RequestError> {
        let _turn = self.coordinator.turn.lock().await;
        self.change_map(command, deadline).await
    }

    /// Logs the seal of a shard that this node leads. Returns whether the entry was applied.
    pub(crate) async fn seal(&self, shard: &Shard, seal: Seal, deadline: Instant) -> bool {
        let sealed = self.propose(shard, LogCommand::Meta(MetaCommand::Seal(seal)), None, deadline).await;
        // Each follower begins the children once it knows of the commit.
        shard.announce_commit_to_all();
        sealed.is_ok() && shard.is_sealed()
    }

    pub(crate) fn sealed_outcome_here(&self, query: OutcomeQuery) -> SealedOutcome {
        self.replicas.sealed(query.shard).map(|sealed| sealed.outcome_of(query.id, query.sent_after))
    }

    /// Finds out what became of a write to a shard that has since been split or merged. Its children know nothing of
    /// that. `None`: the shard still has its slots, or no replica has told by the deadline.
    pub(super) async fn ask_sealed_replicas(&self, query: OutcomeQuery, deadline: Instant) -> SealedOutcome {
        let parent =
            self.ctx.with_cluster_map(|map| map.reshard_that_ended(query.shard)?.parent(query.shard).cloned())?;
        while Instant::now() < deadline {
            let ask = async |node| {
                if node == self.ctx.node_id() {
                    return self.sealed_outcome_here(query);
                }
                self.ctx.transport().peer(node)?.call(SEALED_OUTCOME, parent.group, &query).await.ok()?
            };
            let (mut answers, mut forgotten) = (FuturesUnordered::new(), 0);
            for replica in &parent.replicas {
                answers.push(ask(replica.node()));
            }
            while let Some(answer) = answers.next().await {
                match answer {
                    Some(WriteOutcome::Forgotten) => forgotten += 1,
                    Some(outcome) => return Some(outcome),
                    None => {}
                }
            }
            if forgotten == parent.replicas.len() {
                return Some(WriteOutcome::Forgotten);
            }
            sleep(RETRY_INTERVAL).await;
        }
        None
    }
}
