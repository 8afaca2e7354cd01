//! Pipelined commands are executed in [waves](super::wave) of [`ShardBatch`]es, so that they take effect in the order
//! sent (decision 23).
//!
//! ```text
//!   GET a | SET b 1 | GET b | SET a 2 | GET a      wave 1: GET a      2: SET b, GET b, SET a      3: GET a
//! ```
//!
//! Each command has its own reply. If a shard is unavailable, the commands for the others still run. After a write of
//! unknown outcome none does, because it could overtake that write.
//!
//! Replies of reads that exceed the budget ([`super::capacity`]) are dropped, and the reads are retried one by
//! one. A read whose reply is too large to be held at all waits until every earlier reply is sent, and is then
//! [streamed](super::stream).

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use futures_util::future::join_all;
use smallvec::SmallVec;
use steadfast_codec::limits;
use steadfast_codec::types::ShardId;
use steadfast_config::PipelineOrder;
use steadfast_raft::node::api::{ReadConsistency, RequestError, RequestRefusal};
use steadfast_service::commands::placement::CallPlacement;
use steadfast_service::keys::large_replies::MgetItem;
use steadfast_service::keys::rounds::ClientCalls;
use steadfast_state::commands::nulls::NullArrays;
use steadfast_state::commands::prepared::PreparedCall;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_sys::mutant::Mutant;
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::batch::{
    BatchRun, PipelinedCall, RespShardBatchExecutor, ShardBatch, ShardBatchOutcome, WriteBatchLimits,
    is_acl_or_space_refusal,
};
use super::capacity::{CLIENT_REPLIES_BYTES_MAX, ConnectionMemory};
use super::clients::RedisClientDisconnected;
use super::port::RedisPortState;
use super::recycle::{recycle_calls, recycle_list};
use super::reply::{ReplyBuffer, RespVersion, read_error_reply};
use super::split::{CrossSlotReplyMerge, CrossSlotSplitCommand};
use super::wave::WavePlanner;
use super::wire::BufferedRedisConnection;
use crate::listener::{MemoryReservation, SMALL_BYTES};

/// The fraction of its timeout that a pipeline spends on finding out which shards can still serve.
const PROBE_TIMEOUT_DIVISOR: u32 = 8;

pub(crate) const BEHIND_UNKNOWN_WRITE: Failure = Failure::from_static(
    FailureKind::TryAgain,
    "an earlier write of this pipeline has an unknown outcome, and this command could overtake it; it was not run",
);

/// Commands awaiting their replies, in order.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub(crate) struct CommandPipeline {
    /// Commands not yet executed, ordered by position.
    waiting: Vec<PipelinedCall>,
    /// Results by position, until they are sent.
    results: Vec<Option<RedisReply>>,
    replies: VecDeque<PipelinedReplyShape>,
    /// Holds calls while they run. Empty between waves.
    pub(super) lent_calls: ClientCalls,
    /// The bytes of `results`.
    buffered_reply_bytes: usize,
    /// Most commands per wave: few when reply memory is short.
    wave_commands_max: usize,
    /// Most commands per batch of writes: few after one exceeded a limit.
    writes_max: usize,
    /// Whether a batch is split to borrow quota: not once a lone write has found no room, since a full namespace would
    /// take commits for each command.
    splits_for_quota: bool,
    /// Whether the next wave may log [outer reads](super::batch). `None`: not any more, since a batch was refused.
    takes_outer_reads: Option<bool>,
    /// Whether a write was or may have been applied.
    has_written: bool,
    /// The position of a read that must be streamed. No later command runs before it.
    large_read_at: Option<usize>,
    /// Whether commands for different shards may share a batch: not once shard 0 was found unavailable.
    may_gather: bool,
    /// Whether a write has an unknown outcome, and its client cannot have seen that yet.
    is_in_doubt: bool,
}

type ExecutedBatches = SmallVec<(ShardBatch, ShardBatchOutcome), 1>;

/// A read that must be streamed.
#[derive(Debug)]
pub(crate) enum LargeRead {
    Call(RedisCall),
    /// An `MGET` that was split: one of its subcalls, and its keys. Those already read must not be read again, since later
    /// commands may have changed them.
    Values(RedisCall, Vec<MgetItem>),
}

#[derive(Debug)]
enum PipelinedReplyShape {
    /// The result at this position.
    Single(usize, NullArrays),
    /// The results at these positions, merged.
    Merged(CrossSlotReplyMerge, Range<usize>),
}

/// The port's memory for replies is exhausted. Reserving this many bytes guarantees at least one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplyBudgetExhausted(pub(super) usize);

impl Default for CommandPipeline {
    fn default() -> Self {
        Self {
            waiting: Vec::new(),
            results: Vec::new(),
            replies: VecDeque::new(),
            lent_calls: ClientCalls::default(),
            buffered_reply_bytes: 0,
            wave_commands_max: usize::MAX,
            writes_max: limits::BATCH_CALLS_MAX,
            splits_for_quota: true,
            takes_outer_reads: Some(false),
            has_written: false,
            large_read_at: None,
            may_gather: true,
            is_in_doubt: false,
        }
    }
}

impl CommandPipeline {
    /// Makes the pipeline as new, for a connection's next commands.
    pub(crate) fn recycle(&mut self) {
        let Self { mut waiting, mut results, replies, mut lent_calls, is_in_doubt, .. } = std::mem::take(self);
        let mut replies = Vec::from(replies);
        recycle_list(&mut waiting);
        recycle_list(&mut results);
        recycle_list(&mut replies);
        recycle_calls(&mut lent_calls);
        *self = Self { waiting, results, replies: replies.into(), lent_calls, is_in_doubt, ..Self::default() };
    }

    /// Notes the failure, if any, of a command that ran outside the pipeline's batches.
    pub(crate) fn note_failure(&mut self, failure: Option<&Failure>, port: &RedisPortState) {
        let is_unknown = failure.is_some_and(|failure| failure.kind() == FailureKind::OutcomeUnknown);
        self.is_in_doubt |= is_unknown && port.order == PipelineOrder::Connection;
    }

    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Lets commands run again after a write with an unknown outcome, if `is_drained` finds that the client has sent no
    /// command without a look at the replies so far.
    pub(crate) fn end_doubt_if(&mut self, is_drained: impl FnOnce() -> bool) {
        self.is_in_doubt = self.is_in_doubt && !is_drained();
    }

    /// Adds a call that names keys.
    pub(crate) fn push_call(&mut self, prepared: PreparedCall) {
        self.replies.push_back(PipelinedReplyShape::Single(self.results.len(), prepared.call.null_arrays()));
        self.enqueue(PipelinedCall::new(self.results.len(), prepared));
    }

    /// Adds the calls that were collected to [run directly](super::direct).
    pub(super) fn push_lent_calls(&mut self) {
        let mut lent = std::mem::take(&mut self.lent_calls);
        let calls = lent.calls.drain(..).zip(lent.summaries.drain(..));
        calls.for_each(|(call, summary)| self.push_call(PreparedCall { call, summary }));
        self.lent_calls = lent;
    }

    /// Takes over calls that have run directly, as if they had been this pipeline's first batch.
    pub(super) async fn adopt_run(
        &mut self,
        port: &RedisPortState,
        sender: RespShardBatchExecutor<'_>,
        run: BatchRun,
        held: &mut ConnectionMemory,
    ) -> Result<(), ReplyBudgetExhausted> {
        self.push_lent_calls();
        let placement = CallPlacement::Shard(port.node.commands().slot_to_shard_fn()(self.waiting[0].summary.slot));
        let mut batch = ShardBatch::with_commands(placement, std::mem::take(&mut self.waiting));
        batch.lend_calls(&mut self.lent_calls);
        let outcome = batch.conclude(port, sender, &mut self.lent_calls, run);
        self.settle(SmallVec::from([(batch, outcome)]), port, held).await
    }

    pub(super) fn push_reply(&mut self, output: RedisReply) {
        self.replies.push_back(PipelinedReplyShape::Single(self.results.len(), NullArrays::None));
        self.results.push(None);
        self.set_result(self.results.len() - 1, output);
    }

    pub(super) fn push_split(&mut self, CrossSlotSplitCommand { subcalls, merge }: CrossSlotSplitCommand) {
        let first = self.results.len();
        for calls in subcalls {
            self.enqueue(PipelinedCall::subcall(self.results.len(), calls, first));
        }
        self.replies.push_back(PipelinedReplyShape::Merged(merge, first..self.results.len()));
    }

    /// Adds the `EXEC` of a transaction that has only these calls.
    pub(super) fn push_transaction(&mut self, calls: Vec<RedisCall>) {
        self.replies.push_back(PipelinedReplyShape::Single(self.results.len(), NullArrays::None));
        self.enqueue(PipelinedCall::transaction(self.results.len(), calls));
    }

    fn enqueue(&mut self, command: PipelinedCall) {
        self.waiting.push(command);
        self.results.push(None);
    }

    pub(crate) fn is_executed(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether a write was or may have been applied.
    pub(super) fn has_written(&self) -> bool {
        self.has_written
    }

    pub(crate) fn buffered_reply_bytes(&self) -> usize {
        self.buffered_reply_bytes
    }

    /// Waits for memory for the replies of the next wave: the commands that run together. The reservation must be
    /// dropped once the wave has run.
    pub(crate) async fn reserve_wave(
        &mut self,
        sender: RespShardBatchExecutor<'_>,
        wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
    ) -> Result<Option<MemoryReservation>, RedisClientDisconnected> {
        wire.send_if_large(self.buffered_reply_bytes).await?;
        let first_write = self.waiting.iter().position(|it| it.summary.is_write).unwrap_or(self.waiting.len());
        let mut in_flight = wire.memory.reserve_in_flight_reply_bytes(|| self.reply_bound_from(first_write)).await;
        // Outer reads only save time, so they wait for no memory.
        let takes_outer_reads = (first_write < self.waiting.len() && 1 < self.waiting.len())
            && sender.consistency == ReadConsistency::Linearizable
            && sender.node.are_peers_far()
            && !wire.memory.is_shared_reply_pool_overdrawn()
            && wire.memory.try_grow_in_flight_reply_bytes(&mut in_flight, || self.reply_bound_from(0));
        self.takes_outer_reads = self.takes_outer_reads.map(|_| takes_outer_reads);
        if wire.memory.is_shared_reply_pool_overdrawn()
            && let Some(bytes) = self.cap_wave_at_large_reply()
        {
            drop(in_flight);
            wire.memory.reserve_replies(self.buffered_reply_bytes + bytes).await?;
            return Ok(None);
        }
        Ok(in_flight)
    }

    /// If the commands that just ran found no memory for their replies, sends the earlier replies, and waits for
    /// memory.
    pub(crate) async fn make_room_after_wave(
        &self,
        wave: Result<(), ReplyBudgetExhausted>,
        wire: &mut BufferedRedisConnection<impl AsyncWrite + Unpin>,
    ) -> Result<(), RedisClientDisconnected> {
        let Err(ReplyBudgetExhausted(bytes)) = wave else { return Ok(()) };
        wire.send_replies(self.buffered_reply_bytes).await?;
        wire.memory.reserve_replies(self.buffered_reply_bytes + bytes).await
    }

    /// Estimates the bytes of replies that the commands from `first` on can get from the log, up to those of one batch.
    fn reply_bound_from(&self, first: usize) -> usize {
        self.waiting[first..].iter().map(PipelinedCall::reply_bytes_max).sum::<usize>().min(limits::REPLY_BYTES_MAX)
    }

    /// Limits which commands run together next, while the memory for replies is overdrawn. A reply from the Raft log
    /// cannot be dropped, so a command whose reply may be large does not run with writes. Returns the bytes to reserve
    /// if such a command is next.
    fn cap_wave_at_large_reply(&mut self) -> Option<usize> {
        let first_write = self.waiting.iter().position(|command| command.summary.is_write)?;
        let long = self.waiting[first_write..].iter().position(|it| 0 < it.reply_bytes_max())?;
        self.wave_commands_max = self.wave_commands_max.min((first_write + long).max(1));
        (self.wave_commands_max == 1 && 0 < self.waiting[0].reply_bytes_max()).then_some(limits::REPLY_BYTES_MAX)
    }

    /// Executes the commands that can run now.
    pub(crate) async fn execute_wave(
        &mut self,
        port: &RedisPortState,
        sender: RespShardBatchExecutor<'_>,
        held: &mut ConnectionMemory,
    ) -> Result<(), ReplyBudgetExhausted> {
        if self.is_in_doubt {
            for command in std::mem::take(&mut self.waiting) {
                self.set_result(command.position, BEHIND_UNKNOWN_WRITE.into());
            }
            return Ok(());
        }
        let splits_for_quota = self.splits_for_quota;
        let executed = match self.take_lone_command(port) {
            Some(mut batch) => {
                let outcome = batch.execute(port, sender, &mut self.lent_calls, splits_for_quota).await;
                SmallVec::from([(batch, outcome)])
            }
            None => {
                let batches = self.next_batches(port);
                let runs = batches.into_iter().map(|mut batch| async move {
                    let outcome = batch.execute(port, sender, &mut ClientCalls::default(), splits_for_quota).await;
                    (batch, outcome)
                });
                ExecutedBatches::from_vec(join_all(runs).await)
            }
        };
        self.settle(executed, port, held).await
    }

    /// Keeps the replies of batches that have run, and fails or requeues their other commands.
    async fn settle(
        &mut self,
        executed: ExecutedBatches,
        port: &RedisPortState,
        held: &mut ConnectionMemory,
    ) -> Result<(), ReplyBudgetExhausted> {
        let is_partial = |(batch, outcome): &(ShardBatch, ShardBatchOutcome)| match outcome {
            ShardBatchOutcome::Replies(outputs) => outputs.len() < batch.commands.len(),
            ShardBatchOutcome::TooLarge(_) | ShardBatchOutcome::Failed(_) => false,
        };
        let goes_on = executed.iter().any(is_partial);
        let mut failed = Vec::new();
        let stored = self.store_results_or_requeue(executed, &mut failed, held);
        for (batch, error) in failed {
            Box::pin(self.fail_batch(batch, &error, port)).await;
        }
        stored?;
        if goes_on {
            // The rest is asked for at once, so let others run. Only now: until here the replies were not counted.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Takes the only command, which needs no grouping: most clients send one at a time.
    fn take_lone_command(&mut self, port: &RedisPortState) -> Option<ShardBatch> {
        let ([lone], None) = (&self.waiting[..], self.large_read_at) else { return None };
        let placement = lone.placement(&port.node.commands().call_placement_fn());
        if placement == CallPlacement::SeveralShards {
            return None;
        }
        Some(ShardBatch::with_commands(placement, std::mem::take(&mut self.waiting)))
    }

    /// Takes the commands that run together next, in batches.
    fn next_batches(&mut self, port: &RedisPortState) -> Vec<ShardBatch> {
        let is_first_wave = self.waiting.len() == self.results.len();
        let takes_outer_reads = self.takes_outer_reads == Some(true);
        let bounds = WriteBatchLimits { commands_max: self.writes_max, takes_outer_reads };
        let mut batches: Vec<ShardBatch> = Vec::new();
        let mut later = Vec::new();
        let ready =
            self.large_read_at.map_or(self.waiting.len(), |at| self.waiting.partition_point(|it| it.position < at));
        let place = port.node.commands().call_placement_fn();
        let can_cross = port.node.commands().can_cross_shards();
        let planner = WavePlanner {
            place: |command: &PipelinedCall| command.placement(&place),
            // Where no batch can cross shards, a wave for each command would outlast clients' timeouts.
            order: if can_cross && !Mutant::PipelineReordered.is_enabled() { port.order } else { PipelineOrder::Shard },
            scripts_cross: can_cross,
            may_gather: can_cross && self.may_gather,
            takes_outer_reads,
        };
        let placements = planner.destinations(&self.waiting[..self.wave_commands_max.min(ready)]);
        for (command, placement) in self.waiting.drain(..placements.len()).zip(placements) {
            let at = batches.binary_search_by_key(&placement, |batch| batch.placement).unwrap_or_else(|at| {
                batches.insert(at, ShardBatch::new(placement));
                at
            });
            later.extend(batches[at].push_or_close_and_return(command, bounds));
        }
        later.extend(batches.iter_mut().flat_map(|batch| batch.take_trailing_reads(bounds)));
        // Reads are much quicker than writes. If writes follow them, let those of all shards share one wait for the
        // disk.
        let has_writes_later = later.iter().any(|command| command.summary.is_write);
        if is_first_wave && has_writes_later && !batches.iter().all(ShardBatch::has_writes) {
            later.extend(batches.extract_if(.., |batch| batch.has_writes()).flat_map(|it| it.commands));
        }
        self.requeue(later);
        batches
    }

    fn requeue(&mut self, commands: Vec<PipelinedCall>) {
        if !commands.is_empty() {
            self.waiting.extend(commands);
            self.waiting.sort_by_key(|command| command.position);
        }
    }

    fn store_results_or_requeue(
        &mut self,
        executed: ExecutedBatches,
        failed: &mut Vec<(ShardBatch, RequestError)>,
        held: &mut ConnectionMemory,
    ) -> Result<(), ReplyBudgetExhausted> {
        let mut found = SmallVec::<_, 1>::new();
        for (batch, outcome) in executed {
            match outcome {
                ShardBatchOutcome::Replies(outputs) if batch.has_writes() => {
                    self.has_written = true;
                    let is_full = matches!(&outputs[..], [lone] if lone.failed_with(FailureKind::OutOfMemory));
                    if is_full && self.splits_for_quota {
                        (self.splits_for_quota, self.writes_max) = (false, limits::BATCH_CALLS_MAX);
                    } else if batch.commands.len() == self.writes_max {
                        self.writes_max = limits::BATCH_CALLS_MAX.min(2 * self.writes_max);
                    }
                    self.store_replies_and_requeue_rest(batch, outputs);
                }
                ShardBatchOutcome::Replies(mut outputs) => {
                    if let Some(at) = outputs.iter().position(RedisReply::needs_paged_read) {
                        outputs.truncate(at);
                        self.stream_later(batch.commands[at].position);
                    }
                    found.push((batch, outputs));
                }
                ShardBatchOutcome::TooLarge(commands_max) => {
                    (self.writes_max, self.takes_outer_reads) = (self.writes_max.min(commands_max), None);
                    self.requeue(batch.commands);
                }
                ShardBatchOutcome::Failed(error) => failed.push((batch, error)),
            }
        }
        let outputs = || found.iter().flat_map(|(_, outputs)| outputs);
        let bytes = self.buffered_reply_bytes + outputs().map(RedisReply::approx_bytes).sum::<usize>();
        let has_room = held.reserve_replies_or_overdraw(bytes) || found.is_empty();
        if has_room || self.wave_commands_max == 1 {
            // At width 1, the memory was reserved first.
            self.wave_commands_max = self.wave_commands_max.saturating_mul(2);
            for (batch, outputs) in found {
                self.store_replies_and_requeue_rest(batch, outputs);
            }
            self.stream_rest_of_large_mget();
            return Ok(());
        }
        let first = |(batch, outputs): &(ShardBatch, Vec<RedisReply>)| {
            outputs.first().map(|output| (batch.commands[0].position, output.approx_bytes()))
        };
        let (_, first_bytes) = found.iter().filter_map(first).min().unwrap_or_default();
        self.wave_commands_max = 1;
        self.requeue(found.into_iter().flat_map(|(batch, _)| batch.commands).collect());
        held.reserve_replies_or_overdraw(self.buffered_reply_bytes);
        Err(ReplyBudgetExhausted(first_bytes))
    }

    fn set_result(&mut self, place: usize, output: RedisReply) {
        self.buffered_reply_bytes += output.approx_bytes();
        self.results[place] = Some(output);
    }

    /// Records a batch's replies, and requeues the commands without a reply.
    fn store_replies_and_requeue_rest(&mut self, mut batch: ShardBatch, outputs: Vec<RedisReply>) {
        let unanswered = batch.commands.split_off(outputs.len());
        for (command, output) in batch.commands.drain(..).zip(outputs) {
            self.set_result(command.position, output);
        }
        if self.waiting.capacity() == 0 {
            self.waiting = batch.commands;
        }
        self.requeue(unanswered);
    }

    /// Fails a batch's commands, and the later ones that would wait just as long in vain. If the batch was for several
    /// shards, those of its commands that can do without the unavailable ones run after all.
    async fn fail_batch(&mut self, batch: ShardBatch, error: &RequestError, port: &RedisPortState) {
        let is_unknown = batch.has_writes() && matches!(error, RequestError::Unknown(_));
        self.has_written |= is_unknown;
        self.is_in_doubt |= is_unknown && port.order == PipelineOrder::Connection;
        let is_outage = !is_acl_or_space_refusal(error) && !self.is_in_doubt;
        let is_gathered = batch.placement == CallPlacement::SeveralShards;
        let goes_on = !self.waiting.is_empty() || is_gathered && 1 < batch.commands.len();
        let mut unavailable = BTreeSet::new();
        if is_outage && !is_unknown && goes_on && (is_gathered || port.order == PipelineOrder::Connection) {
            let deadline = Instant::now() + port.timeout.duration / PROBE_TIMEOUT_DIVISOR;
            unavailable = port.node.commands().unavailable_shards(deadline).await;
        }
        if let CallPlacement::Shard(Some(shard)) = batch.placement {
            unavailable.insert(shard);
        }
        let place = port.node.commands().call_placement_fn();
        let is_hit = |command: &PipelinedCall| match command.placement(&place) {
            CallPlacement::Shard(Some(shard)) => unavailable.contains(&shard),
            CallPlacement::Shard(None) | CallPlacement::SeveralShards => true,
        };
        let loses_coordinator = self.may_gather && unavailable.contains(&ShardId::META);
        self.may_gather &= !loses_coordinator;
        // Without such a cause, running again would fail again.
        let is_explained =
            !is_gathered || !unavailable.is_empty() && (loses_coordinator || batch.commands.iter().any(is_hit));
        // A cordon refuses a whole batch for its writes, but serves reads.
        let is_cordoned = matches!(error, RequestError::NotApplied(RequestRefusal::Restore(_)))
            && batch.commands.iter().any(PipelinedCall::changes_data);
        let would_fail = |command: &PipelinedCall| !is_cordoned || command.changes_data();
        let has_failed =
            |command: &PipelinedCall| would_fail(command) && (!is_gathered || !is_explained || is_hit(command));
        let (failed, spared): (Vec<_>, Vec<_>) = batch.commands.into_iter().partition(has_failed);
        for command in failed {
            self.set_result(command.position, command.error_reply(error));
        }
        self.requeue(spared);
        let is_behind =
            |command: &mut PipelinedCall| is_outage && would_fail(command) && (!is_explained || is_hit(command));
        for PipelinedCall { position, .. } in self.waiting.extract_if(.., is_behind).collect::<Vec<_>>() {
            // Whatever the outcome of the earlier commands, these changed nothing.
            self.set_result(position, read_error_reply(error).into());
        }
    }

    fn stream_later(&mut self, position: usize) {
        self.large_read_at = Some(self.large_read_at.map_or(position, |at| at.min(position)));
    }

    /// Reads no more slots of a split `MGET` whose merged reply exceeds one client's memory for replies.
    fn stream_rest_of_large_mget(&mut self) {
        if CLIENT_REPLIES_BYTES_MAX < self.buffered_reply_bytes
            && let Some(PipelinedReplyShape::Merged(CrossSlotReplyMerge::Values(_), subcalls)) = self.replies.front()
            && let Some(next) = self.waiting.first().filter(|next| subcalls.contains(&next.position))
        {
            self.stream_later(next.position);
        }
    }

    /// Removes the read that must be streamed, once its reply is the next. Returns an error if one of its slots failed.
    pub(crate) fn take_large_read(&mut self) -> Option<Result<LargeRead, Failure>> {
        let at = self.large_read_at?;
        // It may have failed with an earlier command of its shard.
        if self.waiting.binary_search_by_key(&at, |command| command.position).is_err() {
            self.large_read_at = None;
            return None;
        }
        if self.waiting[0].position != at {
            return None;
        }
        self.large_read_at = None;
        let Some(PipelinedReplyShape::Merged(CrossSlotReplyMerge::Values(order), subcalls)) = self.replies.pop_front()
        else {
            return Some(Ok(LargeRead::Call(self.waiting.remove(0).into_call())));
        };
        let count = self.waiting.partition_point(|command| command.position < subcalls.end);
        let mut unread: VecDeque<_> = self.waiting.drain(..count).map(PipelinedCall::into_call).collect();
        let (mget, mut items, mut failed) = (unread[0].clone(), Vec::new(), None);
        for result in self.results[subcalls].iter_mut().map(Option::take) {
            self.buffered_reply_bytes -= result.as_ref().map_or(0, RedisReply::approx_bytes);
            match result {
                None => items.extend(unread.pop_front().expect("it waited").args.into_iter().map(MgetItem::Unread)),
                Some(RedisReply::List(values)) => items.extend(values.into_iter().map(MgetItem::Read)),
                Some(other) => failed = failed.or(other.failure().cloned()),
            }
        }
        let mut items: Vec<_> = order.into_iter().zip(items).collect();
        items.sort_unstable_by_key(|(place, _)| *place);
        Some(failed.map_or_else(|| Ok(LargeRead::Values(mget, items.into_iter().map(|(_, item)| item).collect())), Err))
    }

    /// Appends the replies of completed commands, in order.
    pub(super) fn write_replies(&mut self, to: &mut ReplyBuffer, protocol: RespVersion) {
        // Large values are not copied.
        to.reserve(self.buffered_reply_bytes.min(SMALL_BYTES) + 8 * self.replies.len());
        while let Some(output) = self.next_reply() {
            to.put(&output, protocol);
        }
    }

    /// Takes the next reply, if its command has completed.
    pub(crate) fn next_reply(&mut self) -> Option<RedisReply> {
        let output = match self.replies.front()? {
            PipelinedReplyShape::Single(place, nulls) => {
                let mut output = self.results[*place].take()?;
                self.buffered_reply_bytes -= output.approx_bytes();
                nulls.mark(&mut output);
                output
            }
            PipelinedReplyShape::Merged(merge, subcalls) => {
                let subcalls = &mut self.results[subcalls.clone()];
                if subcalls.iter().any(Option::is_none) {
                    return None;
                }
                let subcalls: Vec<_> = subcalls.iter_mut().filter_map(Option::take).collect();
                self.buffered_reply_bytes -= subcalls.iter().map(RedisReply::approx_bytes).sum::<usize>();
                merge.merge(subcalls)
            }
        };
        self.replies.pop_front();
        Some(output)
    }
}
