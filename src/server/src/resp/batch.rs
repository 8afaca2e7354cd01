//! Pipelined commands that are sent in one request: to their shard, or across shards as if to one.
//!
//! A batch of reads goes to the shard's readers. A batch with a write goes into its log, with the reads between its
//! writes. So do a few *outer reads*, before or after the writes, where that spares them a long round trip. A pipelined
//! transaction is one command, which no batch can divide.
//!
//! Calls in the log share one reply budget, so unless all replies are known to be short, the batch
//! runs as a transaction: if it exceeds a limit, nothing is applied, and it can be sent again in smaller pieces.

use std::slice;
use std::time::Duration;

use futures_util::future::OptionFuture;
use steadfast_codec::limits;
use steadfast_codec::types::Slot;
use steadfast_raft::node::api::{ReadConsistency, RequestError, RequestRefusal};
use steadfast_raft::replica::response::WriteTimings;
use steadfast_service::Node;
use steadfast_service::commands::placement::CallPlacement;
use steadfast_service::keys::rounds::ClientCalls;
use steadfast_state::commands::cross_shard::split::ReplyMerge;
use steadfast_state::commands::prepared::{CallSummary, PreparedCall};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::failure::Failure;
use steadfast_state::limit::{KILLED, killed_at};
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::clients::RedisClientInfo;
use super::patience::are_repeatable;
use super::port::RedisPortState;
use super::reply::{read_error_reply, request_error_reply};
use super::tracking::connection::ActiveTracking;

/// Bytes of calls at which a batch is full.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Most outer reads on each side of a batch's writes. Every replica stores and runs them.
const OUTER_READS_MAX: usize = 16;

/// A command, or its subcall for one slot, that is still to be executed.
#[derive(Debug)]
pub(super) struct PipelinedCall {
    /// The position of its result in the pipeline.
    pub(super) position: usize,
    pub(super) summary: CallSummary,
    pub(super) call: RedisCall,
    /// The further calls of a transaction, or of a command with too many keys for one. They are atomic with `call`.
    pub(super) overflow: Vec<RedisCall>,
    /// Whether the command is an `EXEC`, whose reply lists those of its calls.
    is_transaction: bool,
    /// If the call is a subcall of a [split](super::split) command, the position of the first subcall.
    pub(super) split_from: Option<usize>,
    /// Whether `SCRIPT KILL` has ended this script, which undid its batch. It then fails, and does not run again.
    pub(super) is_killed: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct RespShardBatchExecutor<'a> {
    pub(crate) client: &'a RedisClientInfo,
    /// The node, acting for the client's user.
    pub(crate) node: &'a Node,
    pub(crate) consistency: ReadConsistency,
    pub(crate) tracking: Option<&'a ActiveTracking>,
}

/// Commands for one shard, or for several as if they were one, in order.
#[derive(Debug)]
pub(super) struct ShardBatch {
    pub(super) placement: CallPlacement,
    pub(super) commands: Vec<PipelinedCall>,
    bytes: usize,
    calls: usize,
    has_writes: bool,
    /// Whether the batch has rejected a command, and so rejects all later ones.
    is_closed: bool,
}

/// What a batch of writes may hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteBatchLimits {
    pub(super) commands_max: usize,
    pub(super) takes_outer_reads: bool,
}

/// The inner error has undone the batch.
type BatchResult = Result<Result<Vec<RedisReply>, Failure>, RequestError>;
/// How long a batch took, and its stages if it was logged.
type BatchTiming = (Duration, Option<WriteTimings>);

#[derive(Debug)]
pub(super) struct BatchRun {
    pub(super) result: BatchResult,
    pub(super) took: Duration,
    pub(super) stages: Option<WriteTimings>,
}

#[derive(Debug)]
pub(super) enum ShardBatchOutcome {
    /// The replies to the batch's commands; for reads, to as many as fitted.
    Replies(Vec<RedisReply>),
    /// Nothing was applied, but batches of up to this many of its commands may succeed.
    TooLarge(usize),
    Failed(RequestError),
}

/// Whether these reads may go into the log as outer reads.
pub(super) fn can_be_outer_reads(reads: &[PipelinedCall]) -> bool {
    reads.len() <= OUTER_READS_MAX && reads.iter().all(|it| it.summary.is_ordinary)
}

impl PipelinedCall {
    pub(super) fn new(position: usize, PreparedCall { call, summary }: PreparedCall) -> Self {
        Self {
            position,
            summary,
            call,
            overflow: Vec::new(),
            is_transaction: false,
            split_from: None,
            is_killed: false,
        }
    }

    /// Makes the subcall of a split command from the calls for one slot.
    pub(super) fn subcall(position: usize, mut calls: Vec<RedisCall>, split_from: usize) -> Self {
        let first = PreparedCall::new(calls.remove(0)).expect("it has the keys of a slot");
        Self { overflow: calls, split_from: Some(split_from), ..Self::new(position, first) }
    }

    /// Makes an `EXEC`. It counts as a write even if it only reads, since only the log runs all of a batch or nothing.
    pub(super) fn transaction(position: usize, mut calls: Vec<RedisCall>) -> Self {
        let encoded_bytes = calls.iter().map(RedisCall::encoded_bytes).sum();
        let mut first = PreparedCall::new(calls.remove(0)).expect("a plain transaction's calls name keys");
        first.summary = CallSummary { encoded_bytes, is_write: true, is_ordinary: false, ..first.summary };
        Self { overflow: calls, is_transaction: true, ..Self::new(position, first) }
    }

    fn calls(&self) -> impl Iterator<Item = &RedisCall> {
        std::iter::once(&self.call).chain(&self.overflow)
    }

    pub(super) fn changes_data(&self) -> bool {
        self.calls().any(RedisCall::changes_data)
    }

    fn has_too_many_keys(&self) -> bool {
        !self.overflow.is_empty() && !self.is_transaction
    }

    /// Returns the shards that the command needs, given those that `place` says a call needs.
    pub(super) fn placement(&self, place: &impl Fn(&RedisCall, Slot) -> CallPlacement) -> CallPlacement {
        let first = place(&self.call, self.summary.slot);
        let is_apart = |call: &RedisCall| call.slot().is_some_and(|slot| place(call, slot) != first);
        if self.is_transaction && self.overflow.iter().any(is_apart) { CallPlacement::SeveralShards } else { first }
    }

    /// Takes the command's reply from the calls of a batch and their replies.
    fn take_reply<'a>(&self, outputs: &mut impl Iterator<Item = (&'a RedisCall, RedisReply)>) -> RedisReply {
        if !self.is_transaction {
            return outputs.next().expect("each logged call has a reply").1;
        }
        let marked = outputs.take(1 + self.overflow.len()).map(|(call, mut output)| {
            call.null_arrays().mark(&mut output);
            output
        });
        RedisReply::List(marked.collect())
    }

    pub(super) fn error_reply(&self, error: &RequestError) -> RedisReply {
        if self.summary.is_write { request_error_reply(error) } else { read_error_reply(error) }.into()
    }

    /// Counts the command's reply in the port's statistics. A transaction's commands were counted as they were queued.
    fn record_stats(&self, port: &RedisPortState, reply: &RedisReply, client: &RedisClientInfo, timing: BatchTiming) {
        if !self.is_transaction {
            return port.record_command_stats(slice::from_ref(&self.call), slice::from_ref(reply), client, timing);
        }
        client.note_command("EXEC", None);
        port.counters.of_this_thread().count_connection_command("EXEC", timing.0, reply);
        if self.placement(&port.node.commands().call_placement_fn()) == CallPlacement::SeveralShards {
            port.slow_commands().record_cross_shard_exec(client, port.node.wall_ms(), timing.0);
        }
    }

    /// Returns `call`, with the arguments of the `overflow` calls appended.
    pub(super) fn into_call(mut self) -> RedisCall {
        self.call.args.extend(self.overflow.into_iter().flat_map(|call| call.args));
        self.call
    }

    pub(super) fn reply_bytes_max(&self) -> usize {
        self.calls().map(RedisCall::reply_bytes_max).sum()
    }
}

impl ShardBatch {
    pub(super) fn new(placement: CallPlacement) -> Self {
        Self::with_commands(placement, Vec::new())
    }

    /// Returns a batch that takes no further commands, unless `commands` is empty.
    pub(super) fn with_commands(placement: CallPlacement, commands: Vec<PipelinedCall>) -> Self {
        let has_writes = commands.iter().any(|it| it.summary.is_write);
        Self { placement, is_closed: !commands.is_empty(), commands, bytes: 0, calls: 0, has_writes }
    }

    pub(super) fn has_writes(&self) -> bool {
        self.has_writes
    }

    fn has_outer_reads(&self) -> bool {
        let is_read = |command: Option<&PipelinedCall>| command.is_some_and(|it| !it.summary.is_write);
        self.has_writes && (is_read(self.commands.first()) || is_read(self.commands.last()))
    }

    fn has_transactions(&self) -> bool {
        self.has_writes && self.commands.iter().any(|it| it.is_transaction)
    }

    /// Adds the shard's next command, or hands it back.
    pub(super) fn push_or_close_and_return(
        &mut self,
        next: PipelinedCall,
        bounds: WriteBatchLimits,
    ) -> Option<PipelinedCall> {
        self.bytes += next.summary.encoded_bytes;
        self.calls += 1 + next.overflow.len();
        self.is_closed = self.is_closed || !self.can_accept(&next, bounds);
        if self.is_closed {
            return Some(next);
        }
        self.has_writes |= next.summary.is_write;
        self.commands.push(next);
        None
    }

    fn can_accept(&self, next: &PipelinedCall, bounds: WriteBatchLimits) -> bool {
        let Some(first) = self.commands.first() else { return true };
        let fits_kind = match (self.has_writes, next.summary.is_write) {
            (false, false) => true,
            (false, true) => bounds.takes_outer_reads && can_be_outer_reads(&self.commands),
            (true, is_write) => self.commands.len() < bounds.commands_max && (is_write || !next.call.may_search_long()),
        };
        // Without a slot map, the next command may be for any shard.
        fits_kind
            && self.placement != CallPlacement::Shard(None)
            && self.bytes <= BATCH_BYTES_MAX
            && self.calls <= limits::BATCH_CALLS_MAX
            && !first.has_too_many_keys()
            && !next.has_too_many_keys()
            && !first.is_killed
            && !next.is_killed
    }

    /// Removes the reads after the batch's last write, unless they stay as outer reads.
    pub(super) fn take_trailing_reads(&mut self, bounds: WriteBatchLimits) -> Vec<PipelinedCall> {
        let end = self.commands.iter().rposition(|command| command.summary.is_write).map(|last| last + 1);
        let end = end.filter(|end| !(bounds.takes_outer_reads && can_be_outer_reads(&self.commands[*end..])));
        end.map_or_else(Vec::new, |end| self.commands.split_off(end))
    }

    /// Runs the batch. `lent` is empty, and holds the batch's calls while they run. With `splits_for_quota`, a
    /// batch that cannot borrow enough room as a whole is too large.
    pub(super) async fn execute(
        &mut self,
        port: &RedisPortState,
        sender: RespShardBatchExecutor<'_>,
        lent: &mut ClientCalls,
        splits_for_quota: bool,
    ) -> ShardBatchOutcome {
        let (keys, started) = (sender.node.keys(), Instant::now());
        self.lend_calls(lent);
        let (mut began, mut stages) = (started, None);
        let result = loop {
            let deadline = began + port.timeout.duration;
            let (has_transactions, calls) = (self.has_transactions(), &lent.calls);
            let shares_limits = self.has_writes() && 1 < calls.len() && calls.iter().any(|it| 0 < it.reply_bytes_max());

            // Calls that must be undone together, or tried again in smaller batches, go as a request of their own.
            let may_wait = (has_transactions || self.has_writes && sender.client.is_patient()) && are_repeatable(calls);
            let result = if self.commands[0].is_killed {
                Ok(Ok(vec![KILLED.into()]))
            } else if has_transactions && Mutant::TransactionDivided.is_enabled() {
                Box::pin(mutant_run_one_by_one(sender.node, calls, deadline)).await.map(Ok)
            } else if self.commands[0].has_too_many_keys() || has_transactions && self.commands.len() == 1 {
                port.settling(may_wait, keys.exec_transaction(Vec::new(), calls.clone(), deadline))
                    .await
                    .map(replies_unless_undone)
            } else if shares_limits || has_transactions || may_wait || self.has_outer_reads() {
                port.settling(may_wait, keys.run_calls_or_undo(calls.clone(), deadline))
                    .await
                    .map(replies_unless_undone)
            } else if splits_for_quota && 1 < calls.len() && keys.may_borrow_for_calls(calls) {
                let response = keys.try_pipeline(calls.clone(), deadline).await;
                response.inspect(|it| stages = it.stages).map(|it| replies_unless_undone(it.body))
            } else {
                // The usual case: a round if this node leads the shard, and else the router.
                let member = OptionFuture::from(keys.join_round(lent, sender.consistency, began..deadline));
                let answered = match member.await {
                    Some(served) => served.map(|served| (std::mem::take(&mut lent.replies), served.stages)),
                    None => keys
                        .run_calls(&mut lent.calls, sender.consistency, deadline)
                        .await
                        .map(|it| (it.body, it.stages)),
                };
                answered.inspect(|(_, its)| stages = *its).map(|(replies, _)| Ok(replies))
            };
            if !port.tries_again(sender.client, &result, (started, began)) {
                break result;
            }
            began = Instant::now();
        };

        self.conclude(port, sender, lent, BatchRun { result, took: started.elapsed(), stages })
    }

    pub(super) fn lend_calls(&mut self, lent: &mut ClientCalls) {
        lent.summaries.extend(self.commands.iter().map(|it| it.summary));
        lent.calls.extend(self.calls_mut().map(RedisCall::take));
    }

    fn calls_mut(&mut self) -> impl Iterator<Item = &mut RedisCall> {
        self.commands.iter_mut().flat_map(|it| std::iter::once(&mut it.call).chain(&mut it.overflow))
    }

    /// Judges and counts a run of the batch, and takes its calls back.
    pub(super) fn conclude(
        &mut self,
        port: &RedisPortState,
        RespShardBatchExecutor { client, tracking, .. }: RespShardBatchExecutor<'_>,
        ClientCalls { calls, summaries, .. }: &mut ClientCalls,
        BatchRun { result, took, stages }: BatchRun,
    ) -> ShardBatchOutcome {
        let outcome = self.judge(result, calls, took < port.timeout.duration);
        let errors: Vec<_> = match &outcome {
            ShardBatchOutcome::Failed(error) => self.commands.iter().map(|it| it.error_reply(error)).collect(),
            ShardBatchOutcome::Replies(_) | ShardBatchOutcome::TooLarge(_) => Vec::new(),
        };
        let has_transactions = self.has_transactions();
        match &outcome {
            _ if has_transactions => {}
            ShardBatchOutcome::Replies(outputs) => {
                if let Some(tracking) = tracking {
                    tracking.count_own_writes(calls, outputs);
                }
                port.record_command_stats(calls, outputs, client, (took, stages))
            }
            ShardBatchOutcome::Failed(_) => port.record_command_stats(calls, &errors, client, (took, stages)),
            ShardBatchOutcome::TooLarge(_) => {}
        }
        self.calls_mut().zip(calls.drain(..)).for_each(|(place, call)| *place = call);
        summaries.clear();
        if has_transactions {
            let replies = if let ShardBatchOutcome::Replies(replies) = &outcome { replies } else { &errors };
            self.commands
                .iter()
                .zip(replies)
                .for_each(|(it, reply)| it.record_stats(port, reply, client, (took, stages)));
        }
        outcome
    }

    /// Says what follows from a run of the batch, whose calls are `lent`.
    fn judge(&mut self, result: BatchResult, lent: &[RedisCall], has_time_left: bool) -> ShardBatchOutcome {
        let (has_too_many_keys, count) = (self.commands[0].has_too_many_keys(), self.commands.len());
        match result {
            Ok(Ok(outputs)) if has_too_many_keys => ShardBatchOutcome::Replies(vec![ReplyMerge::Sum.merge(outputs)]),
            Ok(Ok(outputs)) if self.has_transactions() => {
                let outputs = &mut lent.iter().zip(outputs);
                ShardBatchOutcome::Replies(self.commands.iter().map(|it| it.take_reply(outputs)).collect())
            }
            Ok(Ok(outputs)) => ShardBatchOutcome::Replies(outputs),
            Ok(Err(why)) if has_too_many_keys => ShardBatchOutcome::Replies(vec![why.into()]),
            Ok(Err(why)) if count == 1 && self.has_transactions() => {
                ShardBatchOutcome::Replies(vec![why.to_execabort_error().into()])
            }
            // Each attempt may run a script until its time is up.
            Ok(Err(why)) if lent.iter().any(|it| it.as_script().is_some()) => {
                let mut first = 0;
                for command in &mut self.commands {
                    command.is_killed = lent[first].as_script().is_some() && (why == KILLED || why == killed_at(first));
                    first += 1 + command.overflow.len();
                }
                ShardBatchOutcome::TooLarge(1)
            }
            Ok(Err(_)) => ShardBatchOutcome::TooLarge(count.div_ceil(4)),
            Err(error) if self.has_writes && 1 < count && is_acl_or_space_refusal(&error) => {
                ShardBatchOutcome::TooLarge(count.div_ceil(4))
            }
            // What refuses writes may serve reads.
            Err(RequestError::NotApplied(_)) if self.has_outer_reads() && has_time_left => {
                ShardBatchOutcome::TooLarge(count)
            }
            Err(error) => ShardBatchOutcome::Failed(error),
        }
    }
}

/// For a bug that fault tests plant: gives each call a commit of its own.
async fn mutant_run_one_by_one(
    node: &Node,
    calls: &[RedisCall],
    deadline: Instant,
) -> Result<Vec<RedisReply>, RequestError> {
    let mut replies = Vec::new();
    for call in calls {
        replies.extend(
            node.keys().run_calls(&mut vec![call.clone()], ReadConsistency::Linearizable, deadline).await?.body,
        );
    }
    Ok(replies)
}

fn replies_unless_undone(result: WriteResult) -> Result<Vec<RedisReply>, Failure> {
    if let WriteResult::Undone(why) = result {
        Err(why)
    } else {
        Ok(result.into_call_replies().expect("it watches no keys"))
    }
}

/// Whether an error is about the commands that were sent, rather than the shard's availability.
pub(super) fn is_acl_or_space_refusal(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::NotApplied(
            RequestRefusal::Forbidden { .. }
                | RequestRefusal::OverLimit(_)
                | RequestRefusal::DiskFull { .. }
                | RequestRefusal::MemoryFull { .. }
                | RequestRefusal::KeyFull { .. }
                | RequestRefusal::OverBudget
                | RequestRefusal::TooLarge { .. }
        )
    )
}
