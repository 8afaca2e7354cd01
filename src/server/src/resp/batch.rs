//! Pipelined commands that are sent in one request: to their shard, or across shards as if to one.
//!
//! A batch of reads goes to the shard's readers. A batch that begins with a write goes into its log, with the reads
//! between its writes. Calls in the log share one reply budget, so unless all replies are known to be short, the batch
//! runs as a transaction: if it exceeds a limit, nothing is applied, and it can be sent again in smaller pieces.

use std::time::Duration;

use futures_util::future::OptionFuture;
use steadfast_codec::limits;
use steadfast_lua::KILLED;
use steadfast_raft::node::api::{ReadConsistency, RequestError, RequestRefusal};
use steadfast_raft::replica::response::WriteTimings;
use steadfast_service::Node;
use steadfast_service::commands::placement::CallPlacement;
use steadfast_service::keys::consumer_polls::concerns_polls;
use steadfast_service::keys::rounds::ClientCalls;
use steadfast_state::commands::cross_shard::split::ReplyMerge;
use steadfast_state::commands::prepared::{CallSummary, PreparedCall};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::failure::Failure;
use tokio::time::Instant;

use super::clients::RedisClientInfo;
use super::port::RedisPortState;
use super::reply::{read_error_reply, request_error_reply};
use super::tracking::connection::ActiveTracking;

/// Bytes of calls at which a batch is full.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A command, or its subcall for one slot, that is still to be executed.
#[derive(Debug)]
pub(super) struct PipelinedCall {
    /// The position of its result in the pipeline.
    pub(super) position: usize,
    pub(super) summary: CallSummary,
    pub(super) call: RedisCall,
    /// Further calls, if the command has too many keys for one call. They are atomic with `call`.
    pub(super) overflow: Vec<RedisCall>,
    /// If the call is a subcall of a [split](super::split) command, the position of the first subcall.
    pub(super) split_from: Option<usize>,
    /// Whether `SCRIPT KILL` has undone a batch that held this script. It then fails, and does not run again.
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
    /// Whether the batch has rejected a command, and so rejects all later ones.
    is_closed: bool,
}

/// What a batch of writes may hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteBatchLimits {
    pub(super) commands_max: usize,
    /// Whether reads may go between a batch's writes. They must not while an exceeded limit cannot undo the batch.
    pub(super) takes_reads: bool,
}

#[derive(Debug)]
pub(super) struct BatchRun {
    /// The inner error has undone the batch.
    pub(super) result: Result<Result<Vec<RedisReply>, Failure>, RequestError>,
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

impl PipelinedCall {
    pub(super) fn new(position: usize, PreparedCall { call, summary }: PreparedCall) -> Self {
        Self { position, summary, call, overflow: Vec::new(), split_from: None, is_killed: false }
    }

    /// Returns `call`, with the arguments of the `overflow` calls appended.
    pub(super) fn into_call(mut self) -> RedisCall {
        self.call.args.extend(self.overflow.into_iter().flat_map(|call| call.args));
        self.call
    }

    pub(super) fn reply_bytes_max(&self) -> usize {
        self.call.reply_bytes_max()
    }
}

impl ShardBatch {
    pub(super) fn new(placement: CallPlacement) -> Self {
        Self::with_commands(placement, Vec::new())
    }

    /// Returns a batch that takes no further commands, unless `commands` is empty.
    pub(super) fn with_commands(placement: CallPlacement, commands: Vec<PipelinedCall>) -> Self {
        Self { placement, is_closed: !commands.is_empty(), commands, bytes: 0 }
    }

    pub(super) fn has_writes(&self) -> bool {
        self.commands.first().is_some_and(|first| first.summary.is_write)
    }

    /// Adds the shard's next command, or hands it back.
    pub(super) fn push_or_close_and_return(
        &mut self,
        next: PipelinedCall,
        bounds: WriteBatchLimits,
    ) -> Option<PipelinedCall> {
        self.bytes += next.summary.encoded_bytes;
        self.is_closed = self.is_closed || !self.can_accept(&next, bounds);
        if self.is_closed {
            return Some(next);
        }
        self.commands.push(next);
        None
    }

    fn can_accept(&self, next: &PipelinedCall, bounds: WriteBatchLimits) -> bool {
        let Some(first) = self.commands.first() else { return true };
        let fits_kind = if first.summary.is_write {
            self.commands.len() < bounds.commands_max
                && (next.summary.is_write || bounds.takes_reads && !next.call.may_search_long())
        } else {
            self.commands.len() < limits::BATCH_CALLS_MAX && !next.summary.is_write
        };
        // Without a slot map, the next command may be for any shard.
        fits_kind
            && self.placement != CallPlacement::Shard(None)
            && self.bytes <= BATCH_BYTES_MAX
            && first.overflow.is_empty()
            && next.overflow.is_empty()
            && !first.is_killed
            && !next.is_killed
    }

    /// Removes the reads after the batch's last write: they need not be logged.
    pub(super) fn take_trailing_reads(&mut self) -> Vec<PipelinedCall> {
        let last_write = self.commands.iter().rposition(|command| command.summary.is_write);
        last_write.map_or_else(Vec::new, |at| self.commands.split_off(at + 1))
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
        let deadline = started + port.timeout.duration;
        self.lend_calls(lent);
        let (has_overflow, calls) = (!self.commands[0].overflow.is_empty(), &lent.calls);
        let shares_limits = self.has_writes() && 1 < calls.len() && calls.iter().any(|it| 0 < it.reply_bytes_max());
        let mut stages = None;
        let mut result = if self.commands[0].is_killed {
            Ok(Ok(vec![KILLED.into()]))
        } else if has_overflow {
            keys.exec_transaction(Vec::new(), calls.clone(), deadline).await.map(replies_unless_undone)
        } else if shares_limits {
            keys.run_calls_or_undo(calls.clone(), deadline).await.map(replies_unless_undone)
        } else if splits_for_quota && 1 < calls.len() && keys.may_borrow_for_calls(calls) {
            let response = keys.try_pipeline(calls.clone(), deadline).await;
            response.inspect(|it| stages = it.stages).map(|it| replies_unless_undone(it.body))
        } else {
            let member = OptionFuture::from(keys.join_round(lent, sender.consistency, started..deadline));
            let answered = match member.await {
                Some(served) => served.map(|served| (std::mem::take(&mut lent.replies), served.stages)),
                None => {
                    keys.run_calls(&mut lent.calls, sender.consistency, deadline).await.map(|it| (it.body, it.stages))
                }
            };
            answered.inspect(|(_, its)| stages = *its).map(|(replies, _)| Ok(replies))
        };
        if let Ok(Ok(outputs)) = &mut result
            && lent.calls.iter().any(concerns_polls)
        {
            keys.account_for_polls(&lent.calls, outputs).await;
        }
        self.conclude(port, sender, lent, BatchRun { result, took: started.elapsed(), stages })
    }

    pub(super) fn lend_calls(&mut self, lent: &mut ClientCalls) {
        lent.summaries.extend(self.commands.iter().map(|it| it.summary));
        lent.calls.extend(self.commands.iter_mut().map(|it| it.call.take()));
        lent.calls.extend(self.commands[0].overflow.iter().cloned());
    }

    /// Judges and counts a run of the batch, and takes its calls back.
    pub(super) fn conclude(
        &mut self,
        port: &RedisPortState,
        RespShardBatchExecutor { client, tracking, .. }: RespShardBatchExecutor<'_>,
        ClientCalls { calls, summaries, .. }: &mut ClientCalls,
        BatchRun { result, took, stages }: BatchRun,
    ) -> ShardBatchOutcome {
        let has_overflow = !self.commands[0].overflow.is_empty();
        let is_logged = self.has_writes() || has_overflow;
        let count = self.commands.len();
        let outcome = match result {
            Ok(Ok(outputs)) if has_overflow => ShardBatchOutcome::Replies(vec![ReplyMerge::Sum.merge(outputs)]),
            Ok(Ok(outputs)) => ShardBatchOutcome::Replies(outputs),
            Ok(Err(why)) if has_overflow => ShardBatchOutcome::Replies(vec![why.into()]),
            // Each attempt may run a script until its time is up.
            Ok(Err(why)) if calls.iter().any(|it| it.as_script().is_some()) => {
                let is_killed = |call: &RedisCall| why == KILLED && call.as_script().is_some();
                self.commands.iter_mut().zip(&*calls).for_each(|(it, call)| it.is_killed = is_killed(call));
                ShardBatchOutcome::TooLarge(1)
            }
            Ok(Err(_)) => ShardBatchOutcome::TooLarge(count.div_ceil(4)),
            Err(error) if is_logged && 1 < count && is_acl_or_space_refusal(&error) => {
                ShardBatchOutcome::TooLarge(count.div_ceil(4))
            }
            Err(error) => ShardBatchOutcome::Failed(error),
        };
        match &outcome {
            ShardBatchOutcome::Replies(outputs) => {
                if let Some(tracking) = tracking {
                    tracking.count_own_writes(calls, outputs);
                }
                port.record_command_stats(calls, outputs, client, (took, stages))
            }
            ShardBatchOutcome::Failed(error) => {
                let failed = |it: &PipelinedCall| {
                    RedisReply::from(if it.summary.is_write {
                        request_error_reply(error)
                    } else {
                        read_error_reply(error)
                    })
                };
                let outputs: Vec<_> = self.commands.iter().map(failed).collect();
                port.record_command_stats(calls, &outputs, client, (took, stages));
            }
            ShardBatchOutcome::TooLarge(_) => {}
        }
        self.commands.iter_mut().zip(calls.drain(..)).for_each(|(command, call)| command.call = call);
        summaries.clear();
        outcome
    }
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
                | RequestRefusal::TooLarge { .. }
        )
    )
}
