//! Ends [direct commits](super::direct): for the node that runs one, and in its place if it has failed.
//!
//! The leader of a participant asks the home about a part that is overdue. The leader of a home finishes the parts of an
//! old decision, and then forgets it. Both reach the parents of a split or merge, which are sealed only afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::{join, join_all};
use steadfast_codec::layout;
use steadfast_codec::types::ShardId;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::direct::{DirectCommitId, DirectStep};
use steadfast_state::entry::reply::LogCommandResult;
use steadfast_state::entry::two_phase::TwoPhaseStep;
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, sleep};

use crate::node::api::{ForwardingMode, RequestError};
use crate::replica::Shard;
use crate::routing::RequestRouter;
use crate::routing::forward::request_tag;
use crate::routing::request::{AttemptResult, ShardCall, ShardDestination, ShardRequest};

/// A part is overdue if two checks in a row find it. Asking for it aborts its commit, unless that is decided.
const PART_CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// A decision is old if two checks in a row find it. Until then, its node's next commit may say that it is finished.
const DECISION_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// The most decisions that a home finishes and forgets at a time.
const DECISIONS_AT_ONCE: usize = 256;

/// Asks a shard's leader to log a step of a direct commit. The response says whether the shard has accepted it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::routing) struct DirectStepRequest {
    pub(in crate::routing) shard: ShardId,
    step: DirectStep,
}

layout!(struct DirectStepRequest { shard, step });

impl ShardCall for DirectStepRequest {
    const TAG: u8 = request_tag::DIRECT_STEP;
    type Response = bool;
}

impl ShardRequest for DirectStepRequest {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(self.shard)
    }

    fn is_safe_to_resend(&self) -> bool {
        true
    }

    fn precedes_seal(&self) -> bool {
        true
    }

    async fn serve(&self, router: &RequestRouter, shard: &Shard, deadline: Instant) -> AttemptResult<bool> {
        if shard.is_sealed() {
            return Ok(false);
        }
        let command = LogCommand::TwoPhase(TwoPhaseStep::Direct(self.step.clone()));
        let applied = router.propose(shard, command, None, deadline).await?;
        Ok(applied.reply.result == LogCommandResult::TwoPhase { is_accepted: true })
    }
}

impl RequestRouter {
    /// Has a shard log a step. A shard that is sealed accepts none: it has no parts or decisions.
    async fn log_direct_step(&self, shard: ShardId, step: DirectStep, timeout: Duration) -> Result<bool, RequestError> {
        let request = DirectStepRequest { shard, step };
        let deadline = Instant::now() + timeout;
        match self.route_and_serve_with_retries(&request, ForwardingMode::Proxy, deadline).await {
            Err(_) if self.ctx.with_cluster_map(|map| map.is_retired_shard(shard)) => Ok(false),
            Err(error) => {
                tracing::debug!(%shard, ?error, "a step of a direct commit is left for later");
                Err(error)
            }
            accepted => accepted,
        }
    }

    /// Has shards apply or drop their parts. Returns whether all have; the others will ask the home.
    pub(super) async fn finish_parts(
        &self,
        id: DirectCommitId,
        shards: &[ShardId],
        is_committed: bool,
        timeout: Duration,
    ) -> bool {
        let finish = |shard: &ShardId| self.log_direct_step(*shard, DirectStep::Finish { id, is_committed }, timeout);
        join_all(shards.iter().map(finish)).await.iter().all(Result::is_ok)
    }

    /// Finishes the decided commits of a home that `is_wanted` selects, and has the home forget those.
    pub(in crate::routing) async fn close_decisions(&self, home: &Shard, is_wanted: impl Fn(&DirectCommitId) -> bool) {
        let decisions = BTreeMap::clone(home.read_applied_state().state.direct_decisions());
        let wanted: Vec<_> = decisions.into_iter().filter(|(id, _)| is_wanted(id)).collect();
        for some in wanted.chunks(DECISIONS_AT_ONCE) {
            let finishing = some.iter().map(|(id, shards)| self.finish_parts(*id, shards, true, STEP_TIMEOUT));
            let outcomes = some.iter().zip(join_all(finishing).await);
            let finished: Vec<_> = outcomes.filter_map(|((id, _), is_finished)| is_finished.then_some(*id)).collect();
            if !finished.is_empty()
                && self.log_direct_step(home.group().shard, DirectStep::Forget(finished), STEP_TIMEOUT).await.is_err()
            {
                return;
            }
        }
    }

    /// Ends what the nodes that began direct commits have left in the shards that this node leads. Never returns.
    pub(super) async fn settle_direct_commits(&self) {
        join(self.finish_overdue_parts(), self.close_old_decisions()).await;
    }

    async fn finish_overdue_parts(&self) {
        let mut earlier = BTreeSet::new();
        loop {
            sleep(PART_CHECK_INTERVAL).await;
            let mut parts = BTreeSet::new();
            for shard in self.replicas.all().iter().filter(|shard| shard.is_leader()) {
                let content = shard.read_applied_state();
                parts.extend(content.state.direct_parts().map(|(id, home)| (shard.group().shard, id, home)));
            }
            let overdue: Vec<_> = parts.intersection(&earlier).copied().collect();
            join_all(overdue.into_iter().map(|(shard, id, home)| self.finish_as_resolved(shard, id, home))).await;
            earlier = parts;
        }
    }

    async fn finish_as_resolved(&self, shard: ShardId, id: DirectCommitId, home: ShardId) {
        let resolved = if Mutant::DirectPartGivesUp.is_enabled() {
            Ok(false)
        } else {
            self.log_direct_step(home, DirectStep::Resolve(id), STEP_TIMEOUT).await
        };
        if let Ok(is_committed) = resolved {
            self.finish_parts(id, &[shard], is_committed, STEP_TIMEOUT).await;
        }
    }

    async fn close_old_decisions(&self) {
        let mut earlier = BTreeSet::new();
        loop {
            sleep(DECISION_CHECK_INTERVAL).await;
            let led: Vec<_> = self.replicas.all().into_iter().filter(Shard::is_leader).collect();
            let mut decided = BTreeSet::new();
            for home in &led {
                decided.extend(home.read_applied_state().state.direct_decisions().keys().copied());
            }
            join_all(led.iter().map(|home| self.close_decisions(home, |id| earlier.contains(id)))).await;
            earlier = decided;
        }
    }
}
