//! Pipelined commands are executed in batches.
//!
//! ```text
//!   SET a 1 | GET a | SET b 2 | SET a 3       round 1: SET a, SET b       2: GET a       3: SET a
//! ```
//!
//! Commands on one slot take effect in arrival order (D17): a read after a write, or a write after a read, waits for
//! the earlier one's outcome. All others are sent at once, batched by shard: one request to its log and one to its
//! readers, however many commands there are. There is no order across slots.
//!
//! A command with keys in several slots is split by slot, and the replies are merged. As the manual says, that is not
//! atomic.
//!
//! Replies that exceed the budget ([`super::capacity`]) are dropped, and the reads are retried one by one.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;

use futures_util::future::join_all;
use steadfast_raft::command::call::{Call, Output};
use steadfast_raft::limits;
use steadfast_raft::node::Node;
use steadfast_raft::node::api::{Consistency, RequestError};
use steadfast_raft::types::{ShardId, Slot};
use tokio::time::Instant;

use super::capacity::{CLIENTS_ANSWERS_BYTES_MAX, Held, SMALL_BYTES};
use super::clients::Client;
use super::port::Port;
use super::reply::{Answers, Protocol};

/// Bytes of calls at which a batch is full.
const TOGETHER_BYTES_MAX: usize = 1 << 20;

/// Commands awaiting their replies, in order.
#[derive(Debug)]
pub(super) struct Pipeline {
    /// Calls not yet executed, ordered by position.
    waiting: Vec<Placed>,
    /// Results by position, until they are sent.
    answers: Vec<Option<Output>>,
    /// The pending replies.
    replies: VecDeque<Reply>,
    /// The bytes of `answers`.
    bytes: usize,
    /// Most calls per round: few when reply memory is short.
    width: usize,
}

#[derive(Debug)]
struct Placed {
    place: usize,
    slot: Slot,
    writes: bool,
    call: Call,
}

/// The source of a command's reply.
#[derive(Debug)]
enum Reply {
    /// The result at this position.
    Of(usize),
    /// The same, where nil is a missing array.
    Array(usize),
    /// These results, merged.
    Joined(Joined, Range<usize>),
}

/// How the results of a split command are merged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Joined {
    /// Lists, concatenated.
    List,
    /// They are counts.
    Sum,
    /// They are counts of what was written.
    WrittenSum,
    /// Writes that must all succeed.
    Written,
}

/// The reply budget is exhausted. Reserving this many bytes guarantees at least one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoRoom(pub(super) usize);

/// A batch of calls: all reads or all writes.
#[derive(Debug)]
struct Group {
    /// Their shard, or else their slot; and whether they write.
    of: (Result<ShardId, Slot>, bool),
    places: Vec<usize>,
    calls: Vec<Call>,
    bytes: usize,
}

/// A batch and its result.
type Done = (Group, Result<Vec<Output>, RequestError>);

impl Default for Pipeline {
    fn default() -> Self {
        Self {
            waiting: Vec::new(),
            answers: Vec::new(),
            replies: VecDeque::new(),
            bytes: 0,
            width: usize::MAX,
        }
    }
}

/// The client that sent the commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    pub(super) client: &'a Client,
    /// The node, acting for its user.
    pub(super) node: &'a Node,
    /// Its read consistency.
    pub(super) consistency: Consistency,
}

impl Pipeline {
    /// Adds a call that names keys.
    pub(super) fn call(&mut self, call: Call) {
        let reply = if call.returns_array() { Reply::Array } else { Reply::Of };
        self.replies.push_back(reply(self.answers.len()));
        self.wait(call);
    }

    /// Adds a command whose reply is already known.
    pub(super) fn answered(&mut self, output: Output) {
        self.replies.push_back(Reply::Of(self.answers.len()));
        self.answers.push(None);
        self.answer(self.answers.len() - 1, output);
    }

    /// Adds the parts of a command.
    pub(super) fn split(&mut self, joined: Joined, calls: Vec<Call>) {
        let first = self.answers.len();
        calls.into_iter().for_each(|call| self.wait(call));
        self.replies.push_back(Reply::Joined(joined, first..self.answers.len()));
    }

    fn wait(&mut self, call: Call) {
        let slot = call.slot().expect("it was checked to name a key");
        let (place, writes) = (self.answers.len(), call.writes());
        self.waiting.push(Placed { place, slot, writes, call });
        self.answers.push(None);
    }

    /// Whether all calls have been executed.
    pub(super) fn is_executed(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns the bytes of buffered replies.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Executes the calls that can run now.
    pub(super) async fn round(
        &mut self,
        port: &Port,
        sender: Sender<'_>,
        held: &mut Held,
    ) -> Result<(), NoRoom> {
        let mut groups = self.next_groups(port);
        held.excuse();
        let done = if groups.len() == 1 {
            // The common case.
            let group = groups.pop().expect("there is one");
            vec![group.execute(port, sender).await]
        } else {
            join_all(groups.into_iter().map(|it| it.execute(port, sender))).await
        };
        held.note();
        let is_partial = |(group, done): &Done| {
            done.as_ref().is_ok_and(|outputs| outputs.len() < group.calls.len())
        };
        let goes_on = done.iter().any(is_partial);
        self.settle(done, port, held)?;
        if goes_on {
            // The rest is asked for at once, so let others run. Only now: until here the replies were not counted.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Takes the calls that can run now, grouped by shard.
    fn next_groups(&mut self, port: &Port) -> Vec<Group> {
        let waiting = std::mem::take(&mut self.waiting);
        let is_mixed = waiting.iter().any(|it| it.writes != waiting[0].writes);
        // Per slot, whether this round's calls write; `None` once one must wait, and so all after it.
        let mut slots: BTreeMap<Slot, Option<bool>> = BTreeMap::new();
        let mut groups: Vec<Group> = Vec::new();
        let (mut waiting, mut taken) = (waiting.into_iter(), 0);
        let shard_of = port.node.slot_map();
        for placed in &mut waiting {
            let Placed { slot, writes, .. } = placed;
            let waits = is_mixed
                && match slots.entry(slot) {
                    Entry::Vacant(entry) => {
                        entry.insert(Some(writes));
                        false
                    }
                    Entry::Occupied(mut entry) if *entry.get() != Some(writes) => {
                        entry.insert(None);
                        true
                    }
                    Entry::Occupied(_) => false,
                };
            if waits {
                self.waiting.push(placed);
                continue;
            }
            let shard = shard_of(slot);
            // Without a slot map, slots may be on different shards.
            let of = (shard.ok_or(slot), writes);
            let at = groups.binary_search_by_key(&of, |group| group.of).unwrap_or_else(|at| {
                groups.insert(at, Group { of, places: Vec::new(), calls: Vec::new(), bytes: 0 });
                at
            });
            let group = &mut groups[at];
            if taken == self.width || group.is_full(&placed.call) {
                self.waiting.push(placed);
                break;
            }
            taken += 1;
            group.push(placed);
        }
        self.waiting.extend(waiting);
        groups.retain(|group| !group.calls.is_empty());
        groups
    }

    /// Records a round's results.
    fn settle(&mut self, done: Vec<Done>, port: &Port, held: &mut Held) -> Result<(), NoRoom> {
        let mut found = Vec::new();
        for (group, answered) in done {
            match answered {
                Ok(outputs) if group.calls[0].writes() => {
                    for (place, output) in group.places.into_iter().zip(outputs) {
                        self.answer(place, output);
                    }
                }
                Ok(outputs) => found.push((group, outputs)),
                Err(error) => self.fail(group, &error, port),
            }
        }
        let outputs = || found.iter().flat_map(|(_, outputs)| outputs);
        let bytes = self.bytes + outputs().map(Output::bytes).sum::<usize>();
        let has_room = held.keep(bytes) || found.is_empty();
        if has_room || self.width == 1 {
            // At width 1, the memory was reserved first.
            self.width = self.width.saturating_mul(2);
            for (group, outputs) in found {
                self.take(group, outputs);
            }
            self.give_up_what_is_too_large();
            return Ok(());
        }
        let first = |(group, outputs): &(Group, Vec<Output>)| {
            group.places.first().copied().zip(outputs.first().map(Output::bytes))
        };
        let (_, first_bytes) = found.iter().filter_map(first).min().unwrap_or_default();
        self.width = 1;
        found.into_iter().for_each(|(group, _)| self.take(group, Vec::new()));
        Err(NoRoom(first_bytes))
    }

    fn answer(&mut self, place: usize, output: Output) {
        self.bytes += output.bytes();
        self.answers[place] = Some(output);
    }

    /// Records the results of reads, and requeues those without one.
    fn take(&mut self, group: Group, outputs: Vec<Output>) {
        let (answered, count) = (outputs.len(), group.calls.len());
        for (place, output) in group.places.iter().zip(outputs) {
            self.answer(*place, output);
        }
        if answered < count {
            let rest = group.places.into_iter().zip(group.calls).skip(answered);
            self.waiting.extend(rest.map(|(place, call)| {
                let slot = call.slot().expect("it had one before");
                Placed { place, slot, writes: false, call }
            }));
            self.waiting.sort_by_key(|placed| placed.place);
        }
    }

    /// Fails a batch's calls, and the later calls on the same slots: those were not executed, and would wait just as
    /// long in vain.
    fn fail(&mut self, group: Group, error: &RequestError, port: &Port) {
        let mut slots = BTreeSet::new();
        for (place, call) in group.places.into_iter().zip(&group.calls) {
            let slot = call.slot();
            slots.extend(slot);
            self.answer(place, port.failure(error, slot, call.writes()));
        }
        let behind: Vec<_> =
            self.waiting.extract_if(.., |placed| slots.contains(&placed.slot)).collect();
        for Placed { place, slot, .. } in behind {
            // Whatever the earlier calls' outcome, these changed nothing.
            self.answer(place, port.failure(error, Some(slot), false));
        }
    }

    /// Abandons a partly merged reply that exceeds the per-client reply budget.
    fn give_up_what_is_too_large(&mut self) {
        let Some(Reply::Joined(_, parts)) = self.replies.front() else { return };
        let parts = parts.clone();
        let is_complete = self.answers[parts.clone()].iter().all(Option::is_some);
        if is_complete || self.bytes <= CLIENTS_ANSWERS_BYTES_MAX {
            return;
        }
        self.waiting.retain(|placed| !parts.contains(&placed.place));
        let given_up = self.answers[parts.clone()].iter_mut().filter_map(Option::take);
        self.bytes -= given_up.map(|output| output.bytes()).sum::<usize>();
        let why = "ERR the answer would be too large; ask for fewer keys at once";
        self.answer(parts.start, Output::Failed(why.to_owned()));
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
                Reply::Joined(joined, parts) => {
                    let parts = &mut self.answers[parts.clone()];
                    if parts.iter().any(Option::is_none) {
                        return;
                    }
                    let parts: Vec<_> = parts.iter_mut().filter_map(Option::take).collect();
                    self.bytes -= parts.iter().map(Output::bytes).sum::<usize>();
                    joined.of(parts)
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

impl Group {
    fn is_full(&self, next: &Call) -> bool {
        let is_long = TOGETHER_BYTES_MAX < self.bytes + next.bytes();
        self.calls.len() == limits::BATCH_CALLS_MAX || is_long && !self.calls.is_empty()
    }

    fn push(&mut self, placed: Placed) {
        self.bytes += placed.call.bytes();
        self.places.push(placed.place);
        self.calls.push(placed.call);
    }

    async fn execute(mut self, port: &Port, sender: Sender<'_>) -> Done {
        let Sender { client, node, consistency } = sender;
        let writes = self.calls[0].writes();
        let (write, read) = (limits::WRITE_TIMEOUT_DEFAULT, limits::READ_TIMEOUT_DEFAULT);
        let started = Instant::now();
        let deadline = started + if writes { write } else { read };
        let answered = node.run(&mut self.calls, consistency, deadline).await;
        let answered = answered.map(|it| it.outputs.unwrap_or_default());
        let outputs = answered.as_deref().unwrap_or_default();
        port.took(&self.calls, outputs, client, started.elapsed());
        (self, answered)
    }
}

impl Joined {
    /// Merges the parts' results.
    fn of(self, parts: Vec<Output>) -> Output {
        if let Some(failed) = self.failed(&parts) {
            return failed;
        }
        let count = |part: &Output| if let Output::Integer(count) = part { *count } else { 0 };
        match self {
            Self::List => Output::List(parts.into_iter().flat_map(listed).collect()),
            Self::Sum | Self::WrittenSum => Output::Integer(parts.iter().map(count).sum()),
            Self::Written => Output::Done,
        }
    }

    /// Returns the error if a part failed; it cannot say for which keys. Clients retry what was certainly not applied,
    /// which is not the case if another part may have been written.
    fn failed(self, parts: &[Output]) -> Option<Output> {
        let why = |it: &Output| if let Output::Failed(why) = it { Some(why.clone()) } else { None };
        let failures: Vec<String> = parts.iter().filter_map(why).collect();
        let first = failures.first()?;
        let refused = failures.iter().filter(|why| !why.starts_with("UNKNOWN ")).count();
        let writes = matches!(self, Self::Written | Self::WrittenSum);
        if writes && refused < parts.len() {
            let text = format!("UNKNOWN some of the keys may have been written: {first}");
            return Some(Output::Failed(text));
        }
        Some(Output::Failed(first.clone()))
    }
}

fn listed(part: Output) -> Vec<Output> {
    if let Output::List(list) = part { list } else { vec![part] }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_be_written_in_part_is_not_called_refused() {
        let refused = || Output::Failed("TRYAGAIN later".to_owned());
        let unknown = || Output::Failed("UNKNOWN time is up".to_owned());
        let is_unknown = |answers, joined: Joined| matches!(joined.of(answers), Output::Failed(why) if why.starts_with("UNKNOWN "));
        assert!(is_unknown(vec![Output::Done, refused()], Joined::Written));
        assert!(is_unknown(vec![refused(), unknown()], Joined::WrittenSum));
        assert!(!is_unknown(vec![refused(), refused()], Joined::Written));
        assert!(!is_unknown(vec![Output::Nil, refused()], Joined::List));
        assert_eq!(Joined::Written.of(vec![Output::Done]), Output::Done);
    }
}
