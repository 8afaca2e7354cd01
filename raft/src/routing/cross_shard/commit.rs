//! The coordinator: it takes batches from the queue, runs them, and commits them in two phases.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join, join_all};
use steadfast_codec::types::{ShardId, Slot};
use steadfast_codec::{CollectMap, Encode, limits};
use steadfast_state::commands::cross_shard::keyspace::{CrossShardError, CrossShardKeyspace, Interruption, ShardPart};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::{MetaCommand, ShardRecord};
use steadfast_state::entry::two_phase::{CommitId, SlotSet, TwoPhaseStep};
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, timeout};

use super::executor::{BatchExecutor, ExecutedBatch, ExecutedRequest};
use super::participant::{ParticipantReply, ParticipantStep, is_out_of_room};
use super::queue::{AttemptOutcome, FlushAttempt, QueuedRequest, RetryPlan};
use crate::node::api::{RequestError, RequestRefusal, UnknownOutcomeCause};
use crate::replica::Shard;
use crate::replica::write::error::ProposalError;
use crate::replica::write::submit::HeldEntry;
use crate::routing::RequestRouter;
use crate::routing::request::ServeAttemptError;

/// How long an entry of a commit across shards may take before the commit is aborted, or left in doubt.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the coordinator waits for each shard to apply its part of a commit. From then on, their locks keep readers
/// waiting.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest pause of a shard's writes that a request can ask for.
const HOLD_TIME_MAX: Duration = limits::SCRIPT_TIMEOUT_MAX.saturating_mul(2);
/// How often the coordinator tries again to log the abort of a commit across shards.
const ABORT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A commit that adds or frees more than this in a shard is answered only once it is finished, since later writes are
/// admitted by the memory that is in use.
const UNAWAITED_GROWTH_BYTES_MAX: u64 = 64 << 10;

/// About how long it takes to abort a commit and begin it again. Its slots stay locked only through pauses for memory
/// that add up to less.
const RESTART_TIME: Duration = Duration::from_millis(50);
/// What each piece that must be sent again adds to that.
const RESTART_TIME_PER_PIECE: Duration = Duration::from_millis(10);

/// The bytes of those parts of a commit that have several pieces.
type LargeParts = BTreeMap<ShardId, usize>;

/// Runs and commits the requests across shards, one batch at a time, while this node leads shard 0.
struct Coordinator<'a> {
    router: &'a RequestRouter,
    /// The number of the last commit that this node began.
    sequence: u64,
    /// A commit that may be prepared somewhere, and has no decision in the log.
    undecided: Option<CommitId>,
    /// A commit that is decided, with the participants that have yet to finish it.
    unfinished: Option<(CommitId, Vec<ShardId>)>,
    /// The parts for whose pieces the shards have just paused. Only the next batch may use that.
    prepaid: LargeParts,
}

/// A request across shards that has written in a batch, and whose sender must still be waiting when the batch is
/// decided.
struct UndecidedWrite<'a> {
    queued: &'a QueuedRequest,
    executed: &'a mut ExecutedRequest,
}

/// Why a batch of requests across shards was not committed.
enum CommitFailure {
    /// A hold has lapsed, a leader has changed, or a client has given up.
    Aborted,
    /// A participant has no room for one of the batch's requests, or for all together.
    Refused(RequestRefusal),
    /// The decision to commit was proposed, and may yet reach shard 0's log.
    InDoubt,
    /// A participant's writes are slowed for memory. The batch runs again once it has paused for its pieces.
    Slowed,
}

/// Coordinates the requests across shards while this node leads shard 0, and sends requests away while it does not.
pub fn run_coordinator(router: Arc<RequestRouter>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut coordinator =
            Coordinator { router: &router, sequence: 0, undecided: None, unfinished: None, prepaid: LargeParts::new() };
        loop {
            // The last batch has its replies. Whatever needs its slots meanwhile finds them locked, and waits.
            let Some((id, participants)) = coordinator.unfinished.take() else {
                coordinator.run_next_batch().await;
                continue;
            };
            let finished = finish_parts(&router, id, &participants, true);
            let is_led_here = |shard: &ShardId| router.replicas.get(*shard).is_some_and(|it| it.is_leader());
            // Only leaders here can hold their shards while the finish is in flight. Admission would not see its effect.
            if router.ctx.are_peers_far() && participants.iter().all(is_led_here) && !router.replicas.is_nearly_full() {
                join(finished, coordinator.run_next_batch()).await;
            } else {
                finished.await;
            }
        }
    })
}

/// Has shards apply or drop their parts. One that is not reached looks the decision up in shard 0.
async fn finish_parts(router: &RequestRouter, id: CommitId, shards: &[ShardId], is_committed: bool) {
    let deadline = Instant::now() + router.ctx.allow_for_commit(FINISH_TIMEOUT);
    let step = ParticipantStep::Log(TwoPhaseStep::Finish { id, is_committed });
    join_all(shards.iter().map(|shard| router.ask_or_leave_out(*shard, step.clone(), deadline))).await;
}

impl Coordinator<'_> {
    async fn run_next_batch(&mut self) {
        let queue = &self.router.coordinator;
        match self.undecided {
            Some(_) => drop(timeout(ABORT_RETRY_INTERVAL, queue.wait_until_not_empty()).await),
            None => queue.wait_until_not_empty().await,
        }
        queue.pacer.linger_for_expected_writes().await;
        let _turn = queue.turn.lock().await;
        self.run_batch(queue.take_batch()).await;
    }

    async fn run_batch(&mut self, mut batch: Vec<QueuedRequest>) {
        let router = self.router;
        let queue = &self.router.coordinator;
        let (started, prepaid) = (Instant::now(), mem::take(&mut self.prepaid));
        let meta = router.replicas.get(ShardId::META).filter(|meta| router.replicas.is_confirmed_leader(meta));
        let term = meta.as_ref().and_then(Shard::leader_position).map(|position| position.term);
        let is_stale = |it: &mut QueuedRequest| {
            !meta.as_ref().zip(term).is_some_and(|(m, term)| it.origin.tag.is_valid(term, &m.write_outcomes()))
        };
        for stale in batch.extract_if(.., is_stale) {
            drop(stale.outcome.send(AttemptOutcome::Failed(ServeAttemptError::Retry(None))));
        }
        let (Some(meta), Some(term)) = (meta, term) else { return };
        if let Some(id) = self.undecided.take().filter(|id| id.term == term) {
            self.undecided = self.log_abort(&meta, id).await;
        }
        self.send_away_if_unavailable(&mut batch);
        let Some(hold_time) = batch.iter().map(|it| it.plan.hold_time.min(HOLD_TIME_MAX)).max() else { return };
        let mut executor = BatchExecutor::new(router, term, hold_time, started + hold_time + self.entry_timeout());
        executor.options.may_look_ahead = true;
        executor.may_move_shares = batch.iter().all(|it| it.plan.may_move_shares);
        let Some(ExecutedBatch { mut results, shards }) =
            executor.execute(&meta, batch.iter().map(|it| Arc::clone(&it.request)).collect()).await
        else {
            executor.release().await;
            return batch
                .into_iter()
                .for_each(|it| drop(it.outcome.send(AttemptOutcome::Failed(ServeAttemptError::Retry(None)))));
        };
        queue.push_front(batch.split_off(results.len()));
        // A part follows those entries in its log. A batch without one has to wait for them.
        let has_true_states = 0 < shards.written_bytes() || executor.wait_for_held_entries().await;
        let held_for = started.elapsed();
        queue.stats.hold_seconds.observe(held_for.as_secs_f64());
        queue.stats.batch_requests.observe(batch.len() as f64);

        let is_early = batch.iter().all(|it| it.origin.scheduled_flush.is_none()) && overtakes_flush(&meta, &executor);
        let outcome = if is_early || !has_true_states || results.iter().any(ExecutedRequest::has_lost_workspace) {
            executor.release().await;
            Err(CommitFailure::Aborted)
        } else if shards.written_bytes() == 0 {
            drop(shards);
            if executor.validate().await { Ok(()) } else { Err(CommitFailure::Aborted) }
        } else {
            let writers = batch.iter().zip(&mut results).map(|(queued, executed)| UndecidedWrite { queued, executed });
            let mut writers: Vec<_> = writers.filter(|writer| writer.executed.has_written).collect();
            self.commit(&meta, executor, (shards, &prepaid), &mut writers).await
        };
        queue.stats.aborts.inc_by(outcome.is_err().into());
        if matches!(outcome, Err(CommitFailure::Slowed)) {
            return queue.push_front(batch);
        }
        queue.pacer.expect_writes_after_replies(batch.len(), started.elapsed());
        // A hold may have lapsed while the batch ran, or on the way to its leader.
        let plan = RetryPlan { runs_alone: false, hold_time: 3 * held_for, may_move_shares: false };
        let was_alone = batch.len() == 1;
        for (request, executed) in batch.into_iter().zip(results) {
            drop(request.outcome.send(attempt_outcome(executed, outcome.as_ref().err(), plan, was_alone)));
        }
    }

    fn entry_timeout(&self) -> Duration {
        self.router.ctx.allow_for_commit(ENTRY_TIMEOUT)
    }

    /// Takes the requests that name an unavailable shard out of a batch. They would pause their other shards in vain,
    /// and the batch would wait for each of those that has failed too. A script need not use the keys that it names.
    fn send_away_if_unavailable(&self, batch: &mut Vec<QueuedRequest>) {
        let unavailable = self.router.coordinator.unavailable_shards().clone();
        let table = self.router.ctx.routing_table();
        for shard in unavailable {
            let is_there = |key: &[u8]| table.shard_for_slot(Slot::for_key_bytes(key)) == Some(shard);
            let needs_shard = |it: &mut QueuedRequest| !it.request.has_scripts() && it.request.keys().any(is_there);
            for queued in batch.extract_if(.., needs_shard) {
                drop(queued.outcome.send(AttemptOutcome::Interrupted(Interruption::Unavailable(shard))));
            }
        }
    }

    /// Commits a batch in two phases: every participant prepares, and shard 0 decides. The participants may have yet to
    /// finish.
    async fn commit(
        &mut self,
        meta: &Shard,
        mut executor: BatchExecutor<'_>,
        (shards, prepaid): (CrossShardKeyspace, &LargeParts),
        writers: &mut [UndecidedWrite<'_>],
    ) -> Result<(), CommitFailure> {
        self.sequence += 1;
        let id = CommitId { term: executor.options.coordinator, sequence: self.sequence };
        let mut parts = shards.into_parts(id);
        parts.retain(|(_, part)| !part.writes.is_empty() || !Mutant::ReadsNotPrepared.is_enabled());
        let participants: Vec<_> = parts.iter().map(|(shard, _)| *shard).collect();
        if participants.iter().any(|shard| executor.has_lapsed(*shard)) && !Mutant::CommitWithoutVotes.is_enabled() {
            // That shard would refuse. The others would log their parts and then drop them, and the next attempt would
            // wait for both steps of the slowest.
            executor.release().await;
            return Err(CommitFailure::Aborted);
        }
        // The reply ends a request's turn to move shares, and the next survey must find them moved.
        let may_reply_first = !executor.may_move_shares
            && parts.iter().all(|(_, part)| part.growth_bytes.unsigned_abs() <= UNAWAITED_GROWTH_BYTES_MAX);
        let growths = growth_of_nodes(self.router.ctx.routing_table().cluster_map().shards(), &parts);
        let sizes = parts.iter().map(|(shard, part)| (*shard, part.writes.len()));
        let large_parts: LargeParts = sizes.filter(|(_, bytes)| limits::PIECE_BYTES < *bytes).collect_map();
        let votes = parts.into_iter().zip(growths).map(|((shard, part), growth_bytes)| {
            let grant = executor.held.remove(&shard).expect("a shard is held before it is used");
            self.prepare((shard, part), grant.token, growth_bytes, prepaid.get(&shard).copied().unwrap_or(0))
        });
        let (votes, ()) = join(join_all(votes), executor.release()).await;
        let decided = match votes.into_iter().filter_map(Result::err).max_by_key(CommitFailure::rank) {
            Some(failure) if !Mutant::CommitWithoutVotes.is_enabled() => Err(failure),
            Some(_) | None => self.decide(meta, id, participants.clone(), writers).await,
        };
        match decided {
            Ok(()) => {
                let stats = &self.router.coordinator.stats;
                stats.commits.inc();
                stats.prepared_parts.inc_by(participants.len() as u64);
                // The locks keep later scripts on these keys from overtaking the messages.
                let mut results = writers.iter().filter_map(|it| it.executed.result.as_ref().ok());
                if let Some(result) = results.find(|it| it.has_published()) {
                    self.router.replicas.messages.wait_for_messages_of(result, Instant::now() + FINISH_TIMEOUT).await;
                }
                if may_reply_first {
                    self.unfinished = Some((id, participants));
                } else {
                    finish_parts(self.router, id, &participants, true).await;
                }
            }
            Err(CommitFailure::InDoubt) => {}
            Err(CommitFailure::Aborted | CommitFailure::Refused(_) | CommitFailure::Slowed) => {
                let unavailable = self.router.coordinator.unavailable_shards().clone();
                let awaited: Vec<_> = participants.into_iter().filter(|it| !unavailable.contains(it)).collect();
                self.undecided = join(finish_parts(self.router, id, &awaited, false), self.log_abort(meta, id)).await.1;
            }
        }
        // A large part ends its batch, so it is that of the last writer.
        if let (Err(CommitFailure::Slowed), Some(writer)) = (&decided, writers.last()) {
            // All shards pause, or they could find themselves slowed by turns.
            let announce = |(shard, bytes): (&ShardId, &usize)| self.announce_pieces(*shard, id, *bytes, writer.queued);
            join_all(large_parts.iter().map(announce)).await.into_iter().collect::<Result<(), _>>()?;
            self.prepaid = large_parts;
        }
        decided
    }

    /// Has a shard pause for the further pieces of a part of `bytes`, in turns with its other writes, as if it logged
    /// them. `id` is that of an aborted commit.
    async fn announce_pieces(
        &self,
        shard: ShardId,
        id: CommitId,
        bytes: usize,
        request: &QueuedRequest,
    ) -> Result<(), CommitFailure> {
        for offset in (limits::PIECE_BYTES..bytes).step_by(limits::PIECE_BYTES) {
            if request.outcome.is_closed() {
                return Err(CommitFailure::Aborted);
            }
            self.ask(shard, ParticipantStep::Log(append_step(id, offset, Bytes::new()))).await?;
        }
        Ok(())
    }

    async fn ask(&self, shard: ShardId, step: ParticipantStep) -> Result<ParticipantReply, CommitFailure> {
        match self.router.ask_or_leave_out(shard, step, Instant::now() + self.entry_timeout()).await {
            Ok(reply) => Ok(reply),
            Err(RequestError::NotApplied(refusal)) if is_out_of_room(&refusal) => Err(CommitFailure::Refused(refusal)),
            Err(_) => Err(CommitFailure::Aborted),
        }
    }

    /// Has a shard log its part of a commit: the first piece during the pause of its writes named `token`, any others
    /// beside its other writes. The pieces of the first `prepaid_bytes` have been announced.
    async fn prepare(
        &self,
        (shard, part): (ShardId, ShardPart),
        token: u64,
        growth_bytes: u64,
        prepaid_bytes: usize,
    ) -> Result<(), CommitFailure> {
        let ShardPart { mut header, mut writes, grown_key_bytes, .. } = part;
        if Mutant::PrepareLocksNothing.is_enabled() {
            header.slots = SlotSet::default();
        }
        let (id, total_bytes) = (header.id, writes.len());
        let mut next_piece = || (writes.len(), writes.split_to(writes.len().min(limits::PIECE_BYTES)));
        let step = TwoPhaseStep::Prepare { part: header.into(), writes: next_piece().1 };
        let mut step = ParticipantStep::Prepare { token, growth_bytes, grown_key_bytes, step };
        loop {
            match self.ask(shard, step).await? {
                ParticipantReply::Accepted => {}
                ParticipantReply::Slowed => return Err(CommitFailure::Slowed),
                ParticipantReply::Held(_) | ParticipantReply::Executed(_) | ParticipantReply::Refused => {
                    return Err(CommitFailure::Aborted);
                }
            }
            let (left_bytes @ 1.., writes) = next_piece() else { return Ok(()) };
            let offset = total_bytes - left_bytes;
            let piece = append_step(id, offset, writes);
            step = if prepaid_bytes <= offset {
                ParticipantStep::OfferPiece { pause_max: pause_max_of_piece(offset, left_bytes), step: piece }
            } else {
                ParticipantStep::Log(piece)
            };
        }
    }

    /// Logs in shard 0 the decision on a commit across shards, with the results that the nodes of `writers` look up
    /// should the coordinator die.
    async fn decide(
        &self,
        meta: &Shard,
        id: CommitId,
        participants: Vec<ShardId>,
        writers: &mut [UndecidedWrite<'_>],
    ) -> Result<(), CommitFailure> {
        let step = TwoPhaseStep::Decide { id, participants };
        let deadline = Instant::now() + self.entry_timeout();
        let mut room_bytes = limits::TRANSACTION_BYTES_MAX - step.encoded_len();
        let release = self.router.ctx.routing_table().cluster_map().release();
        let tags = writers.iter_mut().filter_map(|UndecidedWrite { queued, executed }| {
            Some(meta.tag_result((queued.origin.tag.tag, executed.result.as_mut().ok()?), release, &mut room_bytes))
        });
        let tags: Vec<_> = tags.collect();
        let bytes = step.encoded_len() + tags.iter().map(Encode::encoded_len).sum::<usize>();
        let room = self.router.reserve_log(bytes, true).map_err(CommitFailure::Refused)?;
        // Under the hold, a question about a tag either has revoked it, or is answered after this entry.
        let held = meta.hold(ENTRY_TIMEOUT, deadline).await.filter(|(hold, _)| hold.position.term == id.term);
        let (hold, content) = held.ok_or(CommitFailure::Aborted)?;
        let is_due = |flush: &FlushAttempt| content.state.cluster_map().awaits_flush_of(flush.time, &flush.slots);
        let is_awaited = |it: &QueuedRequest| {
            it.origin.tag.is_valid(id.term, &meta.write_outcomes())
                && it.origin.scheduled_flush.as_ref().is_none_or(is_due)
                && it.withdrawal.try_claim()
        };
        if !writers.iter().all(|writer| is_awaited(writer.queued)) {
            return Err(CommitFailure::Aborted);
        }
        let flush = writers.iter().find_map(|writer| writer.queued.origin.scheduled_flush.as_ref());
        let ended_flush = flush.map(|flush| MetaCommand::ending_flush(flush.time, &flush.slots));
        let commands = [LogCommand::TwoPhase(step)].into_iter().chain(ended_flush.map(LogCommand::Meta)).collect();
        match meta.propose_held(hold, HeldEntry { commands, tags }, room, deadline).await {
            Ok(true) => Ok(()),
            Ok(false) | Err(ProposalError::NotLeader) => Err(CommitFailure::Aborted),
            Err(_) => Err(CommitFailure::InDoubt),
        }
    }

    /// Records an abort for the participants that miss their `Finish`, or that prepare after the abort. Returns the
    /// commit if it is still undecided.
    async fn log_abort(&self, meta: &Shard, id: CommitId) -> Option<CommitId> {
        self.decide(meta, id, Vec::new(), &mut []).await.is_err().then_some(id)
    }
}

impl CommitFailure {
    /// Of several participants' failures, the one with the highest rank counts.
    fn rank(&self) -> u8 {
        match self {
            Self::Slowed => 0,
            Self::Aborted | Self::InDoubt => 1,
            Self::Refused(_) => 2,
        }
    }
}

fn append_step(id: CommitId, offset: usize, writes: Bytes) -> TwoPhaseStep {
    TwoPhaseStep::Append { id, offset: u32::try_from(offset).expect("a part is bounded"), writes }
}

/// Returns how long each piece that is left of a part may pause while its slots are locked.
fn pause_max_of_piece(sent_bytes: usize, left_bytes: usize) -> Duration {
    let pieces = |bytes: usize| u32::try_from(bytes.div_ceil(limits::PIECE_BYTES)).expect("a part is bounded");
    (RESTART_TIME + RESTART_TIME_PER_PIECE * pieces(sent_bytes)) / pieces(left_bytes)
}

/// Whether a batch has used a shard that the scheduled flush has yet to reach, after it has run in others.
fn overtakes_flush(meta: &Shard, executor: &BatchExecutor<'_>) -> bool {
    let applied = meta.read_applied_state();
    let map = applied.state.cluster_map();
    let is_flushed = |shard: &ShardId| map.shards().get(shard).is_some_and(|it| map.flushed_slots().covers(&it.slots));
    map.is_partly_flushed() && !executor.held.keys().all(is_flushed)
}

/// Returns the memory that each shard's part of a commit must find on its node. A node stores several shards, so it
/// needs room for all their parts together. A part that does not grow needs none.
fn growth_of_nodes(shards: &BTreeMap<ShardId, ShardRecord>, parts: &[(ShardId, ShardPart)]) -> Vec<u64> {
    let nodes_of = |shard| shards.get(shard).into_iter().flat_map(|it| &it.replicas).map(|replica| replica.node());
    let mut by_node = BTreeMap::<_, i64>::new();
    for (shard, part) in parts {
        nodes_of(shard).for_each(|node| *by_node.entry(node).or_default() += part.growth_bytes);
    }
    let most = |shard| nodes_of(shard).map(|node| by_node[&node]).max().and_then(|bytes| bytes.try_into().ok());
    parts.iter().map(|(shard, part)| most(shard).filter(|_| 0 < part.growth_bytes).unwrap_or(0)).collect()
}

/// Combines a request's own result with the fate of its batch.
fn attempt_outcome(
    executed: ExecutedRequest,
    failure: Option<&CommitFailure>,
    plan: RetryPlan,
    was_alone: bool,
) -> AttemptOutcome {
    match (executed.result, failure) {
        (Err(CrossShardError::Interrupted(why)), _) => AttemptOutcome::Interrupted(why),
        (Ok(result), None) => AttemptOutcome::Done(result),
        (Err(CrossShardError::OverLimit(violation)), None) => {
            AttemptOutcome::Failed(RequestRefusal::OverLimit(violation.into()).into())
        }
        (_, Some(CommitFailure::Refused(refusal))) if was_alone => AttemptOutcome::Failed(refusal.clone().into()),
        (_, Some(CommitFailure::Refused(_))) => AttemptOutcome::Aborted(RetryPlan { runs_alone: true, ..plan }),
        (_, Some(CommitFailure::InDoubt)) if executed.has_written => {
            AttemptOutcome::Failed(UnknownOutcomeCause::LeaderChanged { shard: ShardId::META }.into())
        }
        (_, Some(CommitFailure::Aborted | CommitFailure::InDoubt | CommitFailure::Slowed)) => {
            AttemptOutcome::Aborted(plan)
        }
    }
}
