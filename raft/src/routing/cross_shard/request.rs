//! One request across shards: from the node that took it to the coordinator, and there through as many batches as it
//! takes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use steadfast_codec::types::{Revision, ShardId, Slot};
use steadfast_codec::{ByteSink, DecodeError, Encode};
use steadfast_state::commands::cross_shard::keyspace::{CrossShardError, Interruption};
use steadfast_state::entry::call::ScriptTimeLimit;
use steadfast_state::entry::meta::RestoreRefusal;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::limit::{NEEDS_FULL_RUN, NEEDS_WAITERS_SERVED};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use super::executor::BatchExecutor;
use super::queue::{AttemptOutcome, QueuedRequest, RequestOrigin, RetryPlan};
use crate::node::api::{
    ForwardingMode, FreshnessGuarantee, InflightLimitKind, RequestError, RequestRefusal, ShardResponse,
    UnknownOutcomeCause,
};
use crate::node::elapsed_ms;
use crate::replica::Shard;
use crate::replica::write::pacer::ProposalPacer;
use crate::replica::write::propose::ProposalWithdrawalFlag;
use crate::replica::write::script_runner::{ScriptTrial, TrialVerdict, yield_to_blocked_clients};
use crate::replica::write::tags::TermTag;
use crate::routing::RequestRouter;
use crate::routing::backoff::RetryBackoff;
use crate::routing::request::{
    Attempt, AttemptResult, RequestRoute, ServeAttemptError, ShardCodec, ShardDestination, ShardRequest,
};
use crate::routing::write::overloaded_error;

const FOLLOWING: RequestRefusal = RequestRefusal::Restore(RestoreRefusal::Following);

/// The shortest time limit of the pause of writes at a request's shards. A stalled participant delays the others for so
/// long.
const HOLD_TIME_MIN: Duration = Duration::from_millis(100);
/// How many times as long the pause may become for a read-only request, if it keeps lapsing before all shards are copied.
const VIEW_HOLD_MULTIPLE_MAX: u32 = 8;
/// For how many bytes of a request a millisecond is added to the time for which its shards' writes are paused.
const BYTES_PER_HOLD_MS: usize = 4 << 10;

/// How many keys of a request across shards show where its shards' clients are.
const COUNTED_KEYS_MAX: usize = 4;

/// A request across shards on its way to the coordinator, to which it travels with a tag by which its outcome can be
/// looked up.
struct CrossShardWrite<'a>(&'a WriteRequest);

impl ShardCodec for CrossShardWrite<'_> {
    type Response = ShardResponse<WriteResult>;

    fn encode_request(&self, out: &mut impl ByteSink) {
        self.0.encode_request(out);
    }

    fn encode_response(&self, response: &Self::Response, out: &mut impl ByteSink) {
        self.0.encode_response(response, out);
    }

    fn decode_response(&self, tag: u8, input: &mut Bytes) -> Result<Self::Response, DecodeError> {
        self.0.decode_response(tag, input)
    }
}

impl ShardRequest for CrossShardWrite<'_> {
    fn destination(&self) -> ShardDestination {
        ShardDestination::Shard(ShardId::META)
    }

    fn is_safe_to_resend(&self) -> bool {
        self.0.is_read_only() || self.0.batch_options().is_some() && !self.0.calls().any(|call| call.is_write())
    }

    fn may_harm_leader(&self) -> bool {
        self.0.may_harm_leader()
    }

    fn count_arrival(&self, router: &RequestRouter, target: &RequestRoute, _forwarding: ForwardingMode) {
        let owners =
            self.0.keys().take(COUNTED_KEYS_MAX).map(|key| target.table.shard_for_slot(Slot::for_key_bytes(key)));
        let shards = owners.flatten().chain([ShardId::META]);
        shards.filter_map(|shard| router.replicas.get(shard)).for_each(|shard| shard.arrivals().count(false));
    }

    async fn attempt(&self, router: &RequestRouter, attempt: Attempt<'_>) -> AttemptResult<Self::Response> {
        router.attempt_tagged(self.0, attempt).await
    }

    async fn serve(&self, _: &RequestRouter, _: &Shard, _: Instant) -> AttemptResult<Self::Response> {
        unreachable!("it is served with its tag")
    }
}

impl RequestRouter {
    /// Runs a request on whichever shards it needs, exactly once.
    pub fn write_across_shards<'a>(
        &'a self,
        request: &'a WriteRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<WriteResult>, RequestError>> {
        Box::pin(async move {
            let started = Instant::now();
            let result =
                self.route_and_serve_with_retries(&CrossShardWrite(request), ForwardingMode::Proxy, deadline).await;
            self.coordinator.stats.request_seconds.observe(started.elapsed().as_secs_f64());
            result
        })
    }

    /// Serves a request as the leader of shard 0, which is `meta`.
    pub(in crate::routing) async fn coordinate(
        &self,
        meta: &Shard,
        request: &WriteRequest,
        origin: RequestOrigin,
        deadline: Instant,
    ) -> AttemptResult<ShardResponse<WriteResult>> {
        let hold_time = HOLD_TIME_MIN + Duration::from_millis((request.encoded_len() / BYTES_PER_HOLD_MS) as u64);
        let (started, flush) = (Instant::now(), origin.scheduled_flush.as_ref());
        let mut plan = RetryPlan { runs_alone: flush.is_some(), hold_time, may_move_shares: false };
        let mut attempt = Arc::new(request.clone().with_script_time(ScriptTimeLimit::Brief));
        let mut backoff = RetryBackoff::new();
        loop {
            // The shards would refuse to prepare, but could not say why.
            meta.read_applied_state().state.check_restore_cordon(request).map_err(RequestRefusal::Restore)?;
            if flush
                .is_some_and(|it| !meta.read_applied_state().state.cluster_map().awaits_flush_of(it.time, &it.slots))
            {
                return Err(ServeAttemptError::Retry(None));
            }
            match self.submit_to_coordinator(meta, (Arc::clone(&attempt), origin.clone()), plan, deadline).await? {
                AttemptOutcome::Done(WriteResult::Undone(why)) if why == NEEDS_WAITERS_SERVED => {
                    let yielded_ms = yield_to_blocked_clients(started).await;
                    Arc::make_mut(&mut attempt).batch_options_mut().expect("scripts go in batches").yielded_ms =
                        yielded_ms;
                    continue;
                }
                AttemptOutcome::Done(result) => return Ok(self.coordinators_response(meta, origin.tag, result)),
                AttemptOutcome::Failed(error) => return Err(error),
                AttemptOutcome::Aborted(more) => {
                    plan.runs_alone |= more.runs_alone;
                    plan.hold_time = plan.hold_time.max(more.hold_time);
                }
                AttemptOutcome::Interrupted(Interruption::Following) => return Err(FOLLOWING.into()),
                AttemptOutcome::Interrupted(Interruption::MovesShares) => {
                    plan = RetryPlan { runs_alone: true, may_move_shares: true, ..plan };
                    continue;
                }
                AttemptOutcome::Interrupted(Interruption::OverBudget) => {
                    return Err(self.replicas.over_budget_refusal().into());
                }
                AttemptOutcome::Interrupted(Interruption::WorkspaceLost) => plan.runs_alone = true,
                AttemptOutcome::Interrupted(Interruption::Unavailable(shard)) => {
                    if flush.is_some_and(|it| !it.waits_for_shards) {
                        return Err(ServeAttemptError::Retry(None));
                    }
                    self.wait_for_participant(shard, deadline).await?;
                }
                AttemptOutcome::Interrupted(Interruption::SlowScript) => {
                    let (script_time, took) = match self.try_slow_scripts(meta, request, origin.tag, deadline).await? {
                        (TrialVerdict::Answer(result), _) => {
                            return Ok(self.coordinators_response(meta, origin.tag, result));
                        }
                        (TrialVerdict::Run(script_time), took) => (script_time, took),
                    };
                    let have_all_failed = matches!(&script_time, ScriptTimeLimit::AfterTrial(failed) if failed.len() == request.commands.len());
                    let hold_time = plan.hold_time + if have_all_failed { Duration::ZERO } else { 2 * took };
                    attempt = Arc::new(request.clone().with_script_time(script_time));
                    plan = RetryPlan { runs_alone: true, hold_time, ..plan };
                    continue;
                }
            }
            // An attempt can fail at once for as long as a shard changes its leader, and each pauses the other shards.
            sleep_until(backoff.next_attempt_at(deadline)).await;
            if deadline <= Instant::now() {
                return Err(overloaded_error(InflightLimitKind::Commits));
            }
        }
    }

    fn coordinators_response(&self, meta: &Shard, tag: TermTag, result: WriteResult) -> ShardResponse<WriteResult> {
        let now = meta.time().current_log_time().unwrap_or_default();
        let mut header = self.leader_header(meta, tag.term, Revision(0), now);
        // Shard 0 has no slots, and so no epoch of its own.
        header.map_epoch = self.ctx.slot_map_epoch();
        ShardResponse::new(header, FreshnessGuarantee::Linearizable, result)
    }

    async fn submit_to_coordinator(
        &self,
        meta: &Shard,
        (request, origin): (Arc<WriteRequest>, RequestOrigin),
        plan: RetryPlan,
        deadline: Instant,
    ) -> AttemptResult<AttemptOutcome> {
        let _turn = if plan.may_move_shares {
            Some(self.take_quota_turn(deadline).await.ok_or_else(|| overloaded_error(InflightLimitKind::Commits))?)
        } else {
            None
        };
        let (started, withdrawal, (sender, outcome)) =
            (Instant::now(), ProposalWithdrawalFlag::default(), oneshot::channel());
        let queued = QueuedRequest { request, origin, plan, withdrawal: withdrawal.clone(), outcome: sender };
        ProposalPacer::note_write(&self.ctx.condition.load());
        if !self.coordinator.push(queued) {
            return Err(overloaded_error(InflightLimitKind::Proposals));
        }
        // A coordinator that is deposed may be stuck behind its disk, while its successor could serve the request.
        let withdrawn = async {
            meta.wait_until_deposed().await;
            withdrawal.try_claim()
        };
        let ended = tokio::select! {
            biased;
            ended = timeout_at(deadline, outcome) => ended,
            true = withdrawn => return Err(ServeAttemptError::Retry(None)),
        };
        match ended {
            Ok(Ok(outcome)) => {
                if let AttemptOutcome::Done(_) = outcome {
                    self.coordinator.pacer.note_reply(&self.ctx.condition.load());
                }
                Ok(outcome)
            }
            _ if !withdrawal.try_claim() => {
                Err(UnknownOutcomeCause::Deadline { shard: ShardId::META, waited_ms: elapsed_ms(started) }.into())
            }
            Err(_elapsed)
                if self.replicas.get(ShardId::META).is_some_and(|meta| self.replicas.is_confirmed_leader(&meta)) =>
            {
                Err(overloaded_error(InflightLimitKind::Commits))
            }
            Ok(Err(_)) | Err(_) => Err(ServeAttemptError::Retry(None)),
        }
    }

    /// Waits outside the coordinator's batches until a shard can take part in commits across shards again, or fails
    /// with the error that a read of the shard would get.
    async fn wait_for_participant(&self, shard: ShardId, deadline: Instant) -> AttemptResult<()> {
        let started = Instant::now();
        // A forwarded probe waits beyond the deadline. The node that took the request would give up first, and could
        // not tell its client that nothing was applied.
        let probed = timeout_at(deadline, self.probe_shard(shard, deadline)).await.unwrap_or_else(|_elapsed| {
            let route = self.resolve_target(ShardDestination::Shard(shard));
            Err(RequestError::NotApplied(self.deadline_refusal(&route, started)))
        });
        // The next batch places the request on the children of a shard that has been split or merged.
        if !self.ctx.with_cluster_map(|map| map.is_past_shard(shard)) {
            probed.map_err(ServeAttemptError::Failed)?;
        }
        self.coordinator.unavailable_shards().remove(&shard);
        Ok(())
    }

    /// Runs a request on copies of its shards while the shards' writes go on. Returns what follows, and how long the
    /// request took.
    async fn try_slow_scripts(
        &self,
        meta: &Shard,
        request: &WriteRequest,
        tag: TermTag,
        deadline: Instant,
    ) -> AttemptResult<(TrialVerdict, Duration)> {
        let turn = timeout_at(deadline, self.coordinator.trial.lock()).await;
        let _turn = turn.map_err(|_elapsed| overloaded_error(InflightLimitKind::Commits))?;
        let trial = self.replicas.script_runner.trial_of(request, deadline);
        let control = trial.control.clone();
        let run = Box::pin(self.run_trial(meta, trial, tag, deadline));
        let ran = control.supervise(run, meta.wait_until_deposed()).await;
        let (result, took) = ran.ok_or(ServeAttemptError::Retry(None))??;
        Ok((TrialVerdict::of(request, result), took))
    }

    /// Returns a trial's result, if it has one, and how long its last run took.
    async fn run_trial(
        &self,
        meta: &Shard,
        ScriptTrial { batch, control }: ScriptTrial,
        tag: TermTag,
        deadline: Instant,
    ) -> AttemptResult<(Option<WriteResult>, Duration)> {
        let (is_answer, batch) = (batch.can_run_on_views(), Arc::new(batch));
        let mut hold_time = if is_answer { HOLD_TIME_MIN } else { Duration::ZERO };
        let mut backoff = RetryBackoff::new();
        while Instant::now() < deadline {
            let started = Instant::now();
            let mut run = BatchExecutor::new(self, tag.term, hold_time, deadline);
            run.trial = Some(control.clone());
            let ran = if is_answer {
                run.execute_on_views(meta, Arc::clone(&batch)).await
            } else {
                run.execute(meta, vec![Arc::clone(&batch)]).await
            };
            let result = ran.and_then(|mut ran| ran.results.pop()).map(|ran| ran.result);
            run.release().await;
            let ended = |result| Ok((result, started.elapsed()));
            match result {
                Some(Ok(result)) => return ended(Some(result)),
                Some(Err(CrossShardError::OverLimit(_) | CrossShardError::Interrupted(Interruption::MovesShares))) => {
                    return ended(None);
                }
                Some(Err(CrossShardError::Interrupted(Interruption::SlowScript))) => {
                    return ended(Some(WriteResult::Undone(NEEDS_FULL_RUN)));
                }
                Some(Err(CrossShardError::Interrupted(Interruption::Unavailable(shard)))) => {
                    self.wait_for_participant(shard, deadline).await?;
                }
                Some(Err(CrossShardError::Interrupted(Interruption::Following))) => return Err(FOLLOWING.into()),
                Some(Err(CrossShardError::Interrupted(Interruption::OverBudget))) => {
                    return Err(self.replicas.over_budget_refusal().into());
                }
                Some(Err(CrossShardError::Interrupted(Interruption::WorkspaceLost))) => {}
                // The coordinator's batches run such a request, and find out what keeps the shards from being held.
                None if is_answer && HOLD_TIME_MIN * VIEW_HOLD_MULTIPLE_MAX <= hold_time => return ended(None),
                None if is_answer => hold_time *= 2,
                None => break,
            }
            sleep_until(backoff.next_attempt_at(deadline)).await;
        }
        Err(overloaded_error(InflightLimitKind::Commits))
    }
}
