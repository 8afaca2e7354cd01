//! Commands that came together are carried out together.
//!
//! ```text
//!   SET a 1 | GET a | SET b 2 | SET a 3       round 1: SET a, SET b       2: GET a       3: SET a
//! ```
//!
//! Those of one slot take effect in the order in which they came (D17): what reads behind a write, or writes behind a
//! read, waits for its outcome. All others leave at once, those of a shard together: its log and its readers are asked
//! once, however many commands there are. Across slots there is no order.
//!
//! A command about keys in several slots is split: each slot answers for its keys, and the answers are put together.
//! That is not atomic, as the manual says.
//!
//! Answers that find no room ([`super::capacity`]) are dropped, and what only read is asked again, one by one.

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

/// Bytes of calls past which no more leave together.
const TOGETHER_BYTES_MAX: usize = 1 << 20;

/// Commands that wait for their answers, in order.
#[derive(Debug)]
pub(super) struct Pipeline {
    /// Calls that are still to be carried out, in the order of their places.
    waiting: Vec<Placed>,
    /// What was answered, by place, until it is told.
    answers: Vec<Option<Output>>,
    /// What is to be told.
    replies: VecDeque<Reply>,
    /// The bytes of `answers`.
    bytes: usize,
    /// Most calls that leave together: few, where there is little room for answers.
    width: usize,
}

#[derive(Debug)]
struct Placed {
    place: usize,
    slot: Slot,
    writes: bool,
    call: Call,
}

/// What answers a command.
#[derive(Debug)]
enum Reply {
    /// The answer in this place.
    Of(usize),
    /// The same, where nil is a missing array.
    Array(usize),
    /// All of these, put together.
    Joined(Joined, Range<usize>),
}

/// How the answers to the parts of a command are put together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Joined {
    /// They are lists, one behind the other.
    List,
    /// They are counts.
    Sum,
    /// They are counts of what was written.
    WrittenSum,
    /// All is written.
    Written,
}

/// There is no room for answers. Who waits until there is for so many bytes gets one of them at least.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoRoom(pub(super) usize);

/// Calls that leave together: all read, or all write.
#[derive(Debug, Default)]
struct Group {
    places: Vec<usize>,
    calls: Vec<Call>,
    bytes: usize,
}

/// What came of one.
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

/// Who sent the commands.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender<'a> {
    pub(super) client: &'a Client,
    /// The node, acting for its user.
    pub(super) node: &'a Node,
    /// What its reads promise.
    pub(super) consistency: Consistency,
}

impl Pipeline {
    /// Adds a call that names keys.
    pub(super) fn call(&mut self, call: Call) {
        let reply = if call.returns_array() { Reply::Array } else { Reply::Of };
        self.replies.push_back(reply(self.answers.len()));
        self.wait(call);
    }

    /// Adds a command that needs no carrying out.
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

    /// Whether nothing waits to be carried out.
    pub(super) fn is_carried_out(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Returns how many bytes of answers it keeps.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Carries out what can be now.
    pub(super) async fn round(
        &mut self,
        port: &Port,
        sender: Sender<'_>,
        held: &mut Held,
    ) -> Result<(), NoRoom> {
        let mut groups = self.next_groups(port);
        held.excuse();
        let done = if groups.len() == 1 {
            // As it is most often.
            let group = groups.pop().expect("there is one");
            vec![group.carry_out(port, sender).await]
        } else {
            join_all(groups.into_iter().map(|it| it.carry_out(port, sender))).await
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

    /// Takes the calls that may leave now, by their shards.
    fn next_groups(&mut self, port: &Port) -> Vec<Group> {
        let waiting = std::mem::take(&mut self.waiting);
        let is_mixed = waiting.iter().any(|it| it.writes != waiting[0].writes);
        // What the calls of a slot do that leave; nothing, where one must wait, and with it those behind it.
        let mut slots: BTreeMap<Slot, Option<bool>> = BTreeMap::new();
        let mut groups: BTreeMap<(Option<ShardId>, Option<Slot>, bool), Group> = BTreeMap::new();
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
            // Without a map, slots may turn out to be apart.
            let apart = Some(slot).filter(|_| shard.is_none());
            let group = groups.entry((shard, apart, writes)).or_default();
            if taken == self.width || group.is_full(&placed.call) {
                self.waiting.push(placed);
                break;
            }
            taken += 1;
            group.push(placed);
        }
        self.waiting.extend(waiting);
        groups.into_values().filter(|group| !group.calls.is_empty()).collect()
    }

    /// Takes what came of a round.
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
            // One by one, room was waited for.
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

    /// Takes the answers of calls that read. Those that have none are asked again.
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

    /// Says why calls have no answer. Those behind them that are about the same slots have none either: they were
    /// not carried out, and would wait as long for nothing.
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
            // Whatever became of those before, these have changed nothing.
            self.answer(place, port.failure(error, Some(slot), false));
        }
    }

    /// Gives up an answer that is being put together, where it takes all the room that a client may have.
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

    /// Appends the answers to commands that are complete, in order.
    pub(super) fn tell(&mut self, to: &mut Answers, protocol: Protocol) {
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

    async fn carry_out(mut self, port: &Port, sender: Sender<'_>) -> Done {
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
    /// Puts the answers to parts together.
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

    /// Returns the answer where a part failed: for which keys, nobody could tell. Clients send again what was
    /// certainly not applied, and that is not so where another part may have been written.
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
