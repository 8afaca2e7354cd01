//! Consecutive pipelined commands of one shard, sent to it in one request.
//!
//! A batch of reads goes to the shard's readers. A batch that begins with a write goes into its log, with the reads
//! between its writes. Calls in the log share one reply budget, so unless all replies are known to be short, the batch
//! runs as a transaction: if it exceeds a limit, nothing is applied, and it can be sent again in smaller pieces.

use steadfast_codec::limits;
use steadfast_codec::types::{ShardId, Slot};
use steadfast_raft::node::api::{Consistency, Refusal, RequestError};
use steadfast_raft::service::Node;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::limit;
use tokio::time::Instant;

use super::clients::Client;
use super::port::Port;
use super::split::concatenate;

/// Bytes of calls at which a batch is full.
const BATCH_BYTES_MAX: usize = 1 << 20;

/// A command, or one slot's part of a command, that is still to be executed.
#[derive(Debug)]
pub(super) struct Pending {
    /// The position of its result in the pipeline.
    pub(super) place: usize,
    pub(super) slot: Slot,
    pub(super) writes: bool,
    call: Call,
    /// Further calls, if it has too many keys for one. They are atomic with the first.
    overflow: Vec<Call>,
}

/// The client that sent the commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    pub(super) client: &'a Client,
    /// The node, acting for its user.
    pub(super) node: &'a Node,
    pub(super) consistency: Consistency,
}

/// Commands for one shard, in order.
#[derive(Debug)]
pub(super) struct Batch {
    /// `None`: the slot map is not known yet.
    pub(super) shard: Option<ShardId>,
    pub(super) commands: Vec<Pending>,
    bytes: usize,
    /// Whether it has turned a command away, which all later ones must follow.
    is_closed: bool,
}

/// What a batch of writes may hold.
#[derive(Clone, Copy, Debug)]
pub(super) struct WriteBounds {
    pub(super) commands_max: usize,
    /// Whether reads may go between its writes. They must not while an exceeded limit cannot undo the batch.
    pub(super) takes_reads: bool,
}

#[derive(Debug)]
pub(super) enum Outcome {
    /// The outputs of its commands; for reads, of as many as fitted.
    Answered(Vec<Output>),
    /// Nothing was applied, but batches of up to this many of its commands may succeed.
    TooLarge(usize),
    Failed(RequestError),
}

impl Pending {
    pub(super) fn new(place: usize, call: Call, overflow: Vec<Call>) -> Self {
        let slot = call.slot().expect("it was checked to name a key");
        Self { place, slot, writes: call.writes(), call, overflow }
    }

    pub(super) fn reply_bytes_max(&self) -> usize {
        self.call.reply_bytes_max()
    }
}

impl Batch {
    pub(super) fn new(shard: Option<ShardId>) -> Self {
        Self { shard, commands: Vec::new(), bytes: 0, is_closed: false }
    }

    pub(super) fn writes(&self) -> bool {
        self.commands.first().is_some_and(|first| first.writes)
    }

    /// Adds the shard's next command, or hands it back.
    pub(super) fn push(&mut self, next: Pending, bounds: WriteBounds) -> Option<Pending> {
        self.bytes += next.call.bytes();
        self.is_closed = self.is_closed || !self.can_take(&next, bounds);
        if self.is_closed {
            return Some(next);
        }
        self.commands.push(next);
        None
    }

    fn can_take(&self, next: &Pending, bounds: WriteBounds) -> bool {
        let Some(first) = self.commands.first() else { return true };
        let fits_kind = if first.writes {
            self.commands.len() < bounds.commands_max
                && (next.writes || bounds.takes_reads && !next.call.may_search_long())
        } else {
            self.commands.len() < limits::BATCH_CALLS_MAX && !next.writes
        };
        // Without a slot map, the next command may be for any shard.
        fits_kind
            && self.shard.is_some()
            && self.bytes <= BATCH_BYTES_MAX
            && first.overflow.is_empty()
            && next.overflow.is_empty()
    }

    /// Removes the reads after its last write: they need not be logged.
    pub(super) fn take_trailing_reads(&mut self) -> Vec<Pending> {
        let last_write = self.commands.iter().rposition(|command| command.writes);
        last_write.map_or_else(Vec::new, |at| self.commands.split_off(at + 1))
    }

    pub(super) async fn execute(mut self, port: &Port, sender: Sender<'_>) -> (Self, Outcome) {
        let Sender { client, node, consistency } = sender;
        let has_overflow = !self.commands[0].overflow.is_empty();
        let is_logged = self.writes() || has_overflow;
        // They are lent, and put back below.
        let lend = |it: &mut Pending| Call { words: std::mem::take(&mut it.call.words), ..it.call };
        let mut calls: Vec<_> = self.commands.iter_mut().map(lend).collect();
        calls.extend(self.commands[0].overflow.iter().cloned());
        let (write, read) = (limits::WRITE_TIMEOUT_DEFAULT, limits::READ_TIMEOUT_DEFAULT);
        let started = Instant::now();
        let deadline = started + if is_logged { write } else { read };
        let shares_limits =
            is_logged && 1 < calls.len() && calls.iter().any(|it| 0 < it.reply_bytes_max());
        let result = if has_overflow || shares_limits {
            let outputs = Box::pin(node.transact(Vec::new(), calls.clone(), deadline)).await;
            outputs.map(|outputs| outputs.expect("it watches no keys"))
        } else {
            node.run(&mut calls, consistency, deadline).await.map(|response| response.body)
        };
        let count = self.commands.len();
        let outcome = match result {
            Ok(outputs) => match limit::aborted(&outputs) {
                None if has_overflow => Outcome::Answered(vec![concatenate(outputs)]),
                None => Outcome::Answered(outputs),
                Some(why) if has_overflow => Outcome::Answered(vec![why.into_cause().into()]),
                // Each attempt may run a script until its time is up.
                Some(_) if calls.iter().any(|it| it.script().is_some()) => Outcome::TooLarge(1),
                Some(_) => Outcome::TooLarge(count.div_ceil(4)),
            },
            Err(error) if is_logged && 1 < count && depends_on_commands(&error) => {
                Outcome::TooLarge(count.div_ceil(4))
            }
            Err(error) => Outcome::Failed(error),
        };
        match &outcome {
            Outcome::Answered(outputs) => port.took(&calls, outputs, client, started.elapsed()),
            Outcome::Failed(_) => port.took(&calls, &[], client, started.elapsed()),
            Outcome::TooLarge(_) => {}
        }
        self.commands.iter_mut().zip(calls).for_each(|(command, call)| command.call = call);
        (self, outcome)
    }
}

/// Whether an error is about the commands that were sent, rather than the shard's availability.
pub(super) fn depends_on_commands(error: &RequestError) -> bool {
    matches!(
        error,
        RequestError::NotApplied(
            Refusal::Forbidden { .. }
                | Refusal::OverLimit(_)
                | Refusal::DiskFull { .. }
                | Refusal::MemoryFull { .. }
                | Refusal::KeyFull { .. }
        )
    )
}
