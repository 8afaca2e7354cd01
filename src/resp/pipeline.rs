//! Pipelined commands are executed in rounds: in each, every shard gets one [`Batch`] of its next commands.
//!
//! ```text
//!   GET a | SET b 1 | GET b | SET a 2 | GET a      round 1: GET a      2: SET b, GET b, SET a      3: GET a
//! ```
//!
//! So the commands of one shard take effect in arrival order (D17), whatever keys they touch. There is no order across
//! shards.
//!
//! Replies of reads that exceed the budget ([`super::capacity`]) are dropped, and the reads are retried one by one.

use std::collections::VecDeque;
use std::ops::Range;

use futures_util::future::join_all;
use steadfast_codec::limits;
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::call::{Call, Output};

use super::batch::{Batch, Outcome, Pending, Sender, WriteBounds, depends_on_commands};
use super::capacity::{CLIENT_REPLIES_BYTES_MAX, Held};
use super::port::Port;
use super::reply::{Answers, Protocol};
use super::split::{Merge, Split};
use crate::listener::SMALL_BYTES;

/// Commands awaiting their replies, in order.
#[derive(Debug)]
pub(super) struct Pipeline {
    /// Commands not yet executed, ordered by position.
    waiting: Vec<Pending>,
    /// Results by position, until they are sent.
    answers: Vec<Option<Output>>,
    /// The pending replies.
    replies: VecDeque<Reply>,
    /// The bytes of `answers`.
    bytes: usize,
    /// Most commands per round: few when reply memory is short.
    width: usize,
    /// Most commands per batch of writes: few after one exceeded a limit.
    writes_max: usize,
    /// Whether a write was or may have been applied.
    has_written: bool,
}

/// The source of a command's reply.
#[derive(Debug)]
enum Reply {
    /// The result at this position.
    Of(usize),
    /// The same, where nil is a missing array.
    Array(usize),
    /// These results, merged.
    Merged(Merge, Range<usize>),
}

/// The reply budget is exhausted. Reserving this many bytes guarantees at least one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoRoom(pub(super) usize);

impl Default for Pipeline {
    fn default() -> Self {
        Self {
            waiting: Vec::new(),
            answers: Vec::new(),
            replies: VecDeque::new(),
            bytes: 0,
            width: usize::MAX,
            writes_max: limits::BATCH_CALLS_MAX,
            has_written: false,
        }
    }
}

impl Pipeline {
    /// Adds a call that names keys.
    pub(super) fn call(&mut self, call: Call) {
        let reply = if call.returns_array() { Reply::Array } else { Reply::Of };
        self.replies.push_back(reply(self.answers.len()));
        self.wait(call, Vec::new());
    }

    /// Adds a command whose reply is already known.
    pub(super) fn answered(&mut self, output: Output) {
        self.replies.push_back(Reply::Of(self.answers.len()));
        self.answers.push(None);
        self.answer(self.answers.len() - 1, output);
    }

    /// Adds the parts of a command.
    pub(super) fn split(&mut self, Split { parts, merge }: Split) {
        let first = self.answers.len();
        for mut calls in parts {
            self.wait(calls.remove(0), calls);
        }
        self.replies.push_back(Reply::Merged(merge, first..self.answers.len()));
    }

    fn wait(&mut self, call: Call, overflow: Vec<Call>) {
        self.waiting.push(Pending::new(self.answers.len(), call, overflow));
        self.answers.push(None);
    }

    /// Whether all calls have been executed.
    pub(super) fn is_executed(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether a write was or may have been applied.
    pub(super) fn has_written(&self) -> bool {
        self.has_written
    }

    /// Returns the bytes of buffered replies.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Estimates the replies that the next round can get from the log, up to those of one batch.
    pub(super) fn logged_reply_bytes_max(&self) -> usize {
        let logged = self.waiting.iter().skip_while(|command| !command.writes);
        logged.map(Pending::reply_bytes_max).sum::<usize>().min(limits::ANSWER_BYTES_MAX)
    }

    /// Prepares a round while the reply budget is overdrawn. A reply from the log cannot be dropped, so a command whose
    /// reply may be large does not share a round with writes. Returns the bytes to reserve, if one runs next.
    pub(super) fn throttle(&mut self) -> Option<usize> {
        let first_write = self.waiting.iter().position(|command| command.writes)?;
        let long = self.waiting[first_write..].iter().position(|it| 0 < it.reply_bytes_max())?;
        self.width = self.width.min((first_write + long).max(1));
        (self.width == 1 && 0 < self.waiting[0].reply_bytes_max())
            .then_some(limits::ANSWER_BYTES_MAX)
    }

    /// Executes the commands that can run now.
    pub(super) async fn round(
        &mut self,
        port: &Port,
        sender: Sender<'_>,
        held: &mut Held,
    ) -> Result<(), NoRoom> {
        let mut batches = self.next_batches(port);
        let executed = if batches.len() == 1 {
            // The common case.
            let batch = batches.pop().expect("there is one");
            vec![batch.execute(port, sender).await]
        } else {
            join_all(batches.into_iter().map(|it| it.execute(port, sender))).await
        };
        let is_partial = |(batch, outcome): &(Batch, Outcome)| matches!(outcome, Outcome::Answered(outputs) if outputs.len() < batch.commands.len());
        let goes_on = executed.iter().any(is_partial);
        self.settle(executed, port, held)?;
        if goes_on {
            // The rest is asked for at once, so let others run. Only now: until here the replies were not counted.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Takes each shard's next commands.
    fn next_batches(&mut self, port: &Port) -> Vec<Batch> {
        let is_first_round = self.waiting.len() == self.answers.len();
        let shard_of = port.node.slot_map();
        let bounds = WriteBounds {
            commands_max: self.writes_max,
            takes_reads: port.node.aborts_transactions(),
        };
        let mut batches: Vec<Batch> = Vec::new();
        let mut later = Vec::new();
        for command in self.waiting.drain(..self.width.min(self.waiting.len())) {
            let shard = shard_of(command.slot);
            let at =
                batches.binary_search_by_key(&shard, |batch| batch.shard).unwrap_or_else(|at| {
                    batches.insert(at, Batch::new(shard));
                    at
                });
            later.extend(batches[at].push(command, bounds));
        }
        later.extend(batches.iter_mut().flat_map(Batch::take_trailing_reads));
        // Reads are much quicker than writes. If writes follow them, let those of all shards share one wait for the disk.
        let has_writes_later = later.iter().any(|command| command.writes);
        if is_first_round && has_writes_later && !batches.iter().all(Batch::writes) {
            later.extend(batches.extract_if(.., |batch| batch.writes()).flat_map(|it| it.commands));
        }
        self.requeue(later);
        batches
    }

    fn requeue(&mut self, commands: Vec<Pending>) {
        if !commands.is_empty() {
            self.waiting.extend(commands);
            self.waiting.sort_by_key(|command| command.place);
        }
    }

    /// Records a round's results.
    fn settle(
        &mut self,
        executed: Vec<(Batch, Outcome)>,
        port: &Port,
        held: &mut Held,
    ) -> Result<(), NoRoom> {
        let mut found = Vec::new();
        for (batch, outcome) in executed {
            match outcome {
                Outcome::Answered(outputs) if batch.writes() => {
                    self.has_written = true;
                    if batch.commands.len() == self.writes_max {
                        self.writes_max = limits::BATCH_CALLS_MAX.min(2 * self.writes_max);
                    }
                    self.take(batch, outputs);
                }
                Outcome::Answered(outputs) => found.push((batch, outputs)),
                Outcome::TooLarge(commands_max) => {
                    self.writes_max = self.writes_max.min(commands_max);
                    self.requeue(batch.commands);
                }
                Outcome::Failed(error) => self.fail(batch, &error, port),
            }
        }
        let outputs = || found.iter().flat_map(|(_, outputs)| outputs);
        let bytes = self.bytes + outputs().map(Output::bytes).sum::<usize>();
        let has_room = held.keep(bytes) || found.is_empty();
        if has_room || self.width == 1 {
            // At width 1, the memory was reserved first.
            self.width = self.width.saturating_mul(2);
            for (batch, outputs) in found {
                self.take(batch, outputs);
            }
            self.give_up_what_is_too_large();
            return Ok(());
        }
        let first = |(batch, outputs): &(Batch, Vec<Output>)| {
            outputs.first().map(|output| (batch.commands[0].place, output.bytes()))
        };
        let (_, first_bytes) = found.iter().filter_map(first).min().unwrap_or_default();
        self.width = 1;
        self.requeue(found.into_iter().flat_map(|(batch, _)| batch.commands).collect());
        held.keep(self.bytes);
        Err(NoRoom(first_bytes))
    }

    fn answer(&mut self, place: usize, output: Output) {
        self.bytes += output.bytes();
        self.answers[place] = Some(output);
    }

    /// Records a batch's results, and requeues the commands without one.
    fn take(&mut self, mut batch: Batch, outputs: Vec<Output>) {
        let unanswered = batch.commands.split_off(outputs.len());
        for (command, output) in batch.commands.into_iter().zip(outputs) {
            self.answer(command.place, output);
        }
        self.requeue(unanswered);
    }

    /// Fails a batch's commands. If its shard is unavailable, so do the later ones: they would wait just as long in
    /// vain, or overtake a write whose outcome is unknown.
    fn fail(&mut self, batch: Batch, error: &RequestError, port: &Port) {
        self.has_written |= batch.writes() && matches!(error, RequestError::Unknown(_));
        for Pending { place, slot, writes, .. } in batch.commands {
            self.answer(place, port.failure(error, Some(slot), writes).into());
        }
        if depends_on_commands(error) {
            return;
        }
        let shard_of = port.node.slot_map();
        let is_behind =
            |it: &mut Pending| batch.shard.is_none() || shard_of(it.slot) == batch.shard;
        for Pending { place, slot, .. } in
            self.waiting.extract_if(.., is_behind).collect::<Vec<_>>()
        {
            // Whatever the outcome of the earlier commands, these changed nothing.
            self.answer(place, port.failure(error, Some(slot), false).into());
        }
    }

    /// Abandons a partly merged reply that exceeds the per-client reply budget.
    fn give_up_what_is_too_large(&mut self) {
        if self.bytes <= CLIENT_REPLIES_BYTES_MAX {
            return;
        }
        let Some(Reply::Merged(Merge::Values(_), parts)) = self.replies.front() else { return };
        let (parts, answers) = (parts.clone(), &mut self.answers[parts.clone()]);
        let bytes: usize = answers.iter().flatten().map(Output::bytes).sum();
        if bytes <= CLIENT_REPLIES_BYTES_MAX || answers.iter().all(Option::is_some) {
            return;
        }
        answers.fill(None);
        self.bytes -= bytes;
        self.waiting.retain(|command| !parts.contains(&command.place));
        let why = "the answer would be too large; ask for fewer keys at once";
        self.answer(parts.start, Output::Failed(why.into()));
        self.replies[0] = Reply::Of(parts.start);
    }

    /// Appends the replies of completed commands, in order.
    pub(super) fn write_replies(&mut self, to: &mut Answers, protocol: Protocol) {
        // Large values are not copied.
        to.reserve(self.bytes.min(SMALL_BYTES) + 8 * self.replies.len());
        while let Some(reply) = self.replies.front() {
            let output = match reply {
                Reply::Of(place) | Reply::Array(place) => match self.answers[*place].take() {
                    Some(output) => {
                        self.bytes -= output.bytes();
                        output
                    }
                    None => return,
                },
                Reply::Merged(merge, parts) => {
                    let parts = &mut self.answers[parts.clone()];
                    if parts.iter().any(Option::is_none) {
                        return;
                    }
                    let parts: Vec<_> = parts.iter_mut().filter_map(Option::take).collect();
                    self.bytes -= parts.iter().map(Output::bytes).sum::<usize>();
                    merge.of(parts)
                }
            };
            match (reply, &output) {
                (Reply::Array(_), Output::Nil) => to.put_no_list(protocol),
                _ => to.put(&output, protocol),
            }
            self.replies.pop_front();
        }
    }
}
