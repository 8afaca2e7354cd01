//! What a participant does when it hears no more from its coordinator: it looks the decision up in its node's replica
//! of shard 0. A later term there means that no decision is still to come.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use steadfast_codec::CollectMap;
use steadfast_codec::types::ShardId;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::two_phase::{CommitId, TwoPhaseStep};
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, sleep};

use crate::replica::Shard;
use crate::routing::RequestRouter;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);

pub fn run_recovery(router: Arc<RequestRouter>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        join(finish_overdue_parts(&router), router.settle_direct_commits()).await;
    })
}

async fn finish_overdue_parts(router: &RequestRouter) {
    let mut prepared_before = BTreeMap::new();
    loop {
        sleep(POLL_INTERVAL).await;
        router.large_requests.drop_abandoned();
        let Some(meta) = router.replicas.get(ShardId::META) else { continue };
        let Some(position) = meta.read_applied_state().position else { continue };
        let shards = router.replicas.all();
        shards.iter().for_each(|shard| shard.close_abandoned_workspaces(position.term));
        let led = shards.iter().filter(|shard| shard.is_leader());
        let part_of = |shard: &Shard| shard.read_applied_state().state.prepared_part().map(|part| part.id);
        let prepared: Vec<_> = led.filter_map(|shard| Some((shard, part_of(shard)?))).collect();
        // A coordinator that lives finishes sooner.
        let overdue = prepared.iter().filter(|(shard, id)| prepared_before.get(&shard.group()) == Some(id));
        join_all(overdue.map(|(shard, id)| finish_if_decided(router, &meta, shard, *id))).await;
        prepared_before = prepared.into_iter().map(|(shard, id)| (shard.group(), id)).collect_map();
    }
}

async fn finish_if_decided(router: &RequestRouter, meta: &Shard, shard: &Shard, id: CommitId) {
    let decision = {
        let content = meta.read_applied_state();
        content.position.and_then(|position| content.state.decision_for(shard.group().shard, id, position.term))
    };
    let Some(is_committed) = decision.or(Mutant::PreparedGivesUp.is_enabled().then_some(false)) else { return };
    let finish = LogCommand::TwoPhase(TwoPhaseStep::Finish { id, is_committed });
    if let Err(error) = router.propose(shard, finish, None, Instant::now() + FINISH_TIMEOUT).await {
        tracing::debug!(group = %shard.group(), ?error, "a prepared part is not finished yet");
    }
}
