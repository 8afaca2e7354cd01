//! Asks all replicas of a shard what became of a write, where its leader [cannot say](super::resend): the shard has been
//! split or merged, or the leader began from a snapshot after the write was sent.
//!
//! A replica's answer is final once it has applied the shard's seal, or an entry of a later term than the write's.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_state::entry::reply::WriteResult;
use tokio::time::{Instant, sleep};

use super::RequestRouter;
use super::resend::OutcomeQuery;
use crate::node::api::ShardResponse;
use crate::replica::outcomes::WriteOutcome;

/// What became of a write. `None`: the replica that was asked cannot be sure yet.
type FinalOutcome = Option<WriteOutcome<ShardResponse<WriteResult>>>;

pub const FINAL_OUTCOME: PeerCall<OutcomeQuery, FinalOutcome> =
    PeerCall::new(PeerRequestKind::FinalOutcome).timeout(Duration::from_millis(250));

const RETRY_INTERVAL: Duration = Duration::from_millis(10);

impl RequestRouter {
    pub fn final_outcome_here(&self, OutcomeQuery { shard, id, sent_after }: OutcomeQuery) -> FinalOutcome {
        let open = || self.replicas.get(shard)?.outcome_of_earlier_term(id, sent_after);
        self.replicas.sealed(shard).map(|sealed| sealed.outcome_of(id, sent_after)).or_else(open)
    }

    /// Returns `None` if no replica has told by the deadline.
    pub(super) async fn ask_all_replicas(&self, query: OutcomeQuery, deadline: Instant) -> FinalOutcome {
        let record = self.ctx.with_cluster_map(|map| map.present_or_past_shard(query.shard).cloned())?;
        while Instant::now() < deadline {
            let ask = async |node| {
                if node == self.ctx.node_id() {
                    return self.final_outcome_here(query);
                }
                self.ctx.transport().peer(node)?.call(FINAL_OUTCOME, record.group, &query).await.ok()?
            };
            let (mut answers, mut forgotten) = (FuturesUnordered::new(), 0);
            for replica in &record.replicas {
                answers.push(ask(replica.node()));
            }
            while let Some(answer) = answers.next().await {
                match answer {
                    Some(WriteOutcome::Forgotten) => forgotten += 1,
                    Some(outcome) => return Some(outcome),
                    None => {}
                }
            }
            if forgotten == record.replicas.len() {
                return Some(WriteOutcome::Forgotten);
            }
            sleep(RETRY_INTERVAL).await;
        }
        None
    }
}
