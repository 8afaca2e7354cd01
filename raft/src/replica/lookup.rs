//! A shard's client interface: writes and reads.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use openraft::errors::ForwardReason;
use rand::RngExt as _;
use steadfast_codec::limits;
use steadfast_codec::types::{Epoch, Key, LogTime, Revision, Slot, TtlMs};
use steadfast_state::commands::FailureKind;
use steadfast_state::commands::context::CallContext;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::transaction::{Check, Test};
use steadfast_state::entry::{Command, Condition};
use steadfast_state::keyspace::collection::Held;
use steadfast_state::machine::{Growth, State, Stored};
use tokio::time::Instant;

use super::Shard;
use super::read::linearizable::Unconfirmed;
use super::read::shared_answer::Unanswered;
use super::write::propose::{Done, Overload, ProposalError};
use crate::mutant::Mutant;
use crate::sys::runtime;
use crate::wal::Room;

/// Why a shard did not carry out a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteFailure {
    /// It was never appended, because this replica does not lead or is about to stop leading. It may be rerouted.
    NotLeader,
    /// Too much is in flight; it was not queued.
    Overloaded(Overload),
    /// The deadline passed while it was queued: it was withdrawn.
    Withdrawn,
    /// The deadline passed while its entry was in flight.
    Unconfirmed,
    /// Its entry was discarded here, but may have survived elsewhere.
    LeaderChanged,
    /// The replica stopped while processing it.
    Halted,
}

/// Why a shard did not look a key up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFailure {
    /// This replica could not confirm that it leads. The read may be rerouted.
    NotLeader,
    /// Too many reads wait.
    Overloaded,
    /// The deadline passed.
    Deadline,
    /// The key's slot is not the shard's. Epoch 0: the shard owns no slots yet.
    NotOwner(Epoch),
    /// The local state is too stale and could not be refreshed in time. Holds its maximum age, if known.
    TooStale(Option<Duration>),
    /// The local state did not reach the requested revision in time.
    Behind {
        /// How many it has applied.
        applied: Revision,
        /// How many it should have.
        wanted: Revision,
    },
    /// The replica stopped.
    Halted,
}

impl From<Unconfirmed> for ReadFailure {
    fn from(unconfirmed: Unconfirmed) -> Self {
        match unconfirmed {
            Unconfirmed::NotLeader => Self::NotLeader,
            Unconfirmed::Overloaded => Self::Overloaded,
            Unconfirmed::Halted => Self::Halted,
        }
    }
}

/// What a read looks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    /// What is stored under a key.
    Get(Key),
    /// The results of read-only operations. All keys are in one slot.
    Run(Vec<Call>),
}

/// What a shard found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lookup {
    /// What was looked for.
    pub found: Found,
    /// The shard's count of mutations as of the answer.
    pub applied: Revision,
    /// The shard's time as of the answer.
    pub log_time: LogTime,
    /// The version of the slot map that the shard knows.
    pub epoch: Epoch,
}

/// What was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The key's value, revision and remaining TTL, if the key exists.
    Value(Option<(Held, Revision, Option<TtlMs>)>),
    /// The outputs of the operations: as many of the first ones as fit.
    Outputs(Vec<Output>),
}

/// The result of a lookup. The inner error is the deadline of a key that is still in the state but expired by the
/// leader's clock: the state's time must advance first.
type Looked = Result<Result<Lookup, LogTime>, ReadFailure>;

impl Lookup {
    /// Returns the number of results, and of misses among them.
    fn found_and_missed(&self) -> (u64, u64) {
        match &self.found {
            Found::Value(value) => (1, value.is_none().into()),
            Found::Outputs(outputs) => {
                let misses = outputs.iter().filter(|output| **output == Output::Nil).count();
                (outputs.len() as u64, misses as u64)
            }
        }
    }

    /// Returns the query's keys that exist.
    fn keys_found<'a>(&self, query: &'a Query) -> Vec<&'a [u8]> {
        match (query, &self.found) {
            (Query::Get(key), Found::Value(Some(_))) => vec![key.as_bytes()],
            (Query::Run(calls), Found::Outputs(outputs)) => {
                let found = calls.iter().zip(outputs).filter(|(_, output)| **output != Output::Nil);
                found.flat_map(|(call, _)| Call::keys(call)).collect()
            }
            (Query::Get(_) | Query::Run(_), _) => Vec::new(),
        }
    }
}

impl Query {
    /// Returns the slot of its keys.
    pub fn slot(&self) -> Option<Slot> {
        match self {
            Self::Get(key) => Some(Slot::of(key)),
            Self::Run(calls) => calls.iter().flat_map(Call::keys).next().map(Slot::of_bytes),
        }
    }
}

impl Shard {
    /// Counts what a read found.
    pub fn count_found(&self, lookup: &Lookup) {
        let (answers, misses) = lookup.found_and_missed();
        self.inner.counts.found(answers, misses);
    }

    /// Counts the reads among logged calls as any others: as hits or misses, and as uses of their keys.
    pub fn count_logged_reads(&self, calls: &[Call], outputs: &[Output]) {
        if calls.len() != outputs.len() {
            return;
        }
        let reads =
            calls.iter().zip(outputs).filter(|(call, _)| !call.writes() && call.slot().is_some());
        let outcome =
            |output: &Output| if *output == Output::Nil { Output::Nil } else { Output::Done };
        let (calls, outputs): (Vec<_>, _) =
            reads.map(|(call, output)| (call.clone(), outcome(output))).unzip();
        if calls.is_empty() {
            return;
        }
        let query = Query::Run(calls);
        let lookup = lookup(&self.content().state, Found::Outputs(outputs));
        self.count_found(&lookup);
        self.count_by_namespace(&query, &lookup);
        self.inner.evicting.found(|| lookup.keys_found(&query));
    }

    /// Returns what a command would add if it were applied now. It is tried on a copy, off the runtime if it is slow.
    pub async fn growth(&self, command: &Command) -> Growth {
        let state = self.content().state.clone();
        if state.command_steps(command) <= limits::QUICK_STEPS_MAX {
            return state.growth(command);
        }
        let (permit, command) =
            (Arc::clone(&self.inner.long_reads).acquire_owned().await, command.clone());
        let trial = self.inner.replica.thread().run(move || {
            // Held here because the work continues if the client disconnects.
            let _permit = permit;
            Ok::<_, io::Error>(state.growth(&command))
        });
        trial.await.expect("a panic in a trial is one of its request")
    }

    /// Waits until the outcome of every command proposed here is known.
    pub async fn settled(&self) {
        self.inner.proposer.settled().await;
    }

    /// Proposes a command that the log has room for, and waits for its reply.
    pub async fn write(
        &self,
        command: Command,
        room: Room,
        deadline: Instant,
    ) -> Result<Done, WriteFailure> {
        let command =
            if Mutant::CasBeforeReplication.is_on() { self.decide_here(command) } else { command };
        let submitted =
            self.inner.proposer.submit(command, room).map_err(WriteFailure::Overloaded)?;
        let reply = match tokio::time::timeout_at(deadline, submitted.reply).await {
            Ok(reply) => reply,
            Err(_elapsed) if submitted.ticket.take() => return Err(WriteFailure::Withdrawn),
            Err(_elapsed) => return Err(WriteFailure::Unconfirmed),
        };
        match reply {
            Ok(Ok(done)) => Ok(done),
            Ok(Err(ProposalError::NotAppended(
                ForwardReason::NotLeader
                | ForwardReason::LeadershipTransfer
                | ForwardReason::LeaseExpired,
            ))) => Err(WriteFailure::NotLeader),
            Ok(Err(ProposalError::Unknown)) => Err(WriteFailure::LeaderChanged),
            Ok(Err(ProposalError::Halted(_))) | Err(_) => Err(WriteFailure::Halted),
        }
    }

    /// Looks a key up, linearizably.
    pub async fn read(&self, query: &Query, deadline: Instant) -> Result<Lookup, ReadFailure> {
        if self.leads() || !Mutant::FollowerRead.is_on() {
            self.confirm(deadline).await?;
        }
        loop {
            match self.look_up_as_of(query, |_| self.time().stamp(&self.voters()), deadline).await?
            {
                Ok(lookup) => {
                    self.inner.evicting.found(|| lookup.keys_found(query));
                    return Ok(lookup);
                }
                Err(due) => self.pass(due, deadline).await?,
            }
        }
    }

    /// Looks a key up under the lease alone. `None`: the lease does not hold.
    pub async fn read_by_lease(
        &self,
        query: &Query,
        deadline: Instant,
    ) -> Result<Option<Lookup>, ReadFailure> {
        let asked = async { self.inner.leases.ask()?.answer().await };
        match tokio::time::timeout_at(deadline, asked).await {
            Ok(Ok(true)) => {
                let lookup = self.look_up(query, deadline).await?;
                self.inner.evicting.found(|| lookup.keys_found(query));
                Ok(Some(lookup))
            }
            Ok(Ok(false)) => Ok(None),
            Ok(Err(Unanswered::Overloaded)) => Err(ReadFailure::Overloaded),
            Ok(Err(Unanswered::Closed)) => Err(ReadFailure::Halted),
            Err(_elapsed) => Err(ReadFailure::Deadline),
        }
    }

    /// Waits until the local state reflects everything acknowledged or read before the call.
    pub async fn confirm(&self, deadline: Instant) -> Result<(), ReadFailure> {
        match tokio::time::timeout_at(deadline, self.confirm_state()).await {
            Ok(confirmed) => Ok(confirmed?),
            Err(_elapsed) => Err(ReadFailure::Deadline),
        }
    }

    /// Reads the current local state. A reported TTL is at least 1 ms.
    pub(super) async fn look_up(
        &self,
        query: &Query,
        deadline: Instant,
    ) -> Result<Lookup, ReadFailure> {
        let found = self.look_up_as_of(query, |state| Some(state.now()), deadline).await?;
        Ok(found.expect("what exists now is not due"))
    }

    /// Reads as of the leader's clock, which matters only for TTLs.
    pub(super) async fn look_up_as_of(
        &self,
        query: &Query,
        stamp: impl Fn(&State) -> Option<LogTime>,
        deadline: Instant,
    ) -> Looked {
        let calls = match query {
            Query::Get(key) => return get(&self.content().state, key, stamp),
            Query::Run(calls) => calls,
        };
        let context = CallContext::outside(runtime::random().random());
        let looked = {
            let state = &self.content().state;
            run(state, calls, stamp(state), context.quick())
        };
        let Ok(Ok(Lookup { found: Found::Outputs(outputs), .. })) = &looked else { return looked };
        if outputs.first().is_some_and(|it| it.failed_with(FailureKind::TooManyVisits)) {
            return Box::pin(self.run_long(calls[0].clone(), stamp, context, deadline)).await;
        }
        looked
    }

    /// Runs a slow call on a view of the state, off the runtime, so that it blocks neither writes nor other clients.
    async fn run_long(
        &self,
        call: Call,
        stamp: impl Fn(&State) -> Option<LogTime>,
        context: CallContext,
        deadline: Instant,
    ) -> Looked {
        let permit = Arc::clone(&self.inner.long_reads).acquire_owned();
        let Ok(Ok(permit)) = tokio::time::timeout_at(deadline, permit).await else {
            return Err(ReadFailure::Overloaded);
        };
        let view = self.content().state.clone();
        let stamp = stamp(&view);
        let running = self.inner.replica.thread().run(move || {
            // Held here because the work continues if the client disconnects.
            let _permit = permit;
            Ok::<_, io::Error>(run(&view, &[call], stamp, context))
        });
        running.await.expect("a panic in a read is one of its request")
    }

    /// For a mutant: evaluates a condition on the local state and removes it if it holds; for a transaction, removes
    /// all conditions if all hold.
    fn decide_here(&self, mut command: Command) -> Command {
        if let Command::Put { key, condition, .. } | Command::Delete { key, condition } =
            &mut command
        {
            let content = self.content();
            let stored = content.state.get(key).ok().flatten();
            let holds = match *condition {
                Condition::Always => true,
                Condition::Absent => stored.is_none(),
                Condition::Present => stored.is_some(),
                Condition::RevisionIs(revision) => {
                    stored.is_some_and(|stored| stored.revision() == revision)
                }
            };
            if holds {
                *condition = Condition::Always;
            }
        }
        if let Command::Transact(transaction) = &mut command {
            let content = self.content();
            let holds = |check: &Check| {
                let stored = content.state.get(&check.key).ok().flatten();
                match &check.test {
                    Test::Absent => stored.is_none(),
                    Test::Present => stored.is_some(),
                    Test::RevisionIs(revision) => {
                        stored.is_some_and(|it| it.revision() == *revision)
                    }
                    Test::ValueIs(value) => {
                        let stored = stored.and_then(Stored::plain);
                        stored.is_some_and(|it| it.value() == *value)
                    }
                }
            };
            if transaction.checks.iter().all(holds) {
                transaction.checks.clear();
            }
        }
        command
    }

    /// Advances the state's time past `due`.
    pub(super) async fn pass(&self, due: LogTime, deadline: Instant) -> Result<(), ReadFailure> {
        self.inner.proposer.tick();
        self.passed(due, deadline).await
    }

    /// Waits until the state has moved past `due`.
    pub(super) async fn passed(&self, due: LogTime, deadline: Instant) -> Result<(), ReadFailure> {
        let mut progress = self.progress();
        let passed = progress.wait_for(|progress| due <= progress.now);
        match tokio::time::timeout_at(deadline, passed).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_closed)) => Err(ReadFailure::Halted),
            Err(_elapsed) => Err(ReadFailure::Deadline),
        }
    }
}

fn lookup(state: &State, found: Found) -> Lookup {
    Lookup { found, applied: state.applied(), log_time: state.now(), epoch: state.epoch() }
}

fn run(state: &State, calls: &[Call], stamp: Option<LogTime>, context: CallContext) -> Looked {
    let now = stamp.ok_or(ReadFailure::NotLeader)?.max(state.now());
    let outputs = state.read(calls, now, context);
    let outputs = outputs.map_err(|error| ReadFailure::NotOwner(error.epoch))?;
    Ok(outputs.map(|outputs| lookup(state, Found::Outputs(outputs))))
}

fn get(state: &State, key: &Key, stamp: impl Fn(&State) -> Option<LogTime>) -> Looked {
    let Some(stored) = owned(state, key)? else { return Ok(Ok(lookup(state, Found::Value(None)))) };
    let mut expires_in = None;
    if let Some(due) = stored.deadline() {
        let now = stamp(state).ok_or(ReadFailure::NotLeader)?.max(state.now());
        if due <= now {
            return Ok(Err(due));
        }
        expires_in = Some(TtlMs(due.0 - now.0));
    }
    Ok(Ok(lookup(state, Found::Value(Some((stored.held(), stored.revision(), expires_in))))))
}

/// Looks a key up, whose slot must be the shard's.
fn owned<'a>(state: &'a State, key: &Key) -> Result<Option<&'a Stored>, ReadFailure> {
    match state.get(key) {
        Ok(stored) => Ok(stored),
        Err(_) if Mutant::StaleSlotMap.is_on() => Ok(None),
        Err(error) => Err(ReadFailure::NotOwner(error.epoch)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Catches the mutant `stale-slot-map`, which clients cannot observe unless a slot moves.
    #[test]
    fn a_slot_that_is_not_owned_is_not_looked_up() {
        let key = Key::try_from(bytes::Bytes::from_static(b"k")).expect("a short key");
        let found = owned(&State::default(), &key).expect_err("it owns nothing yet");
        assert_eq!(found, ReadFailure::NotOwner(Epoch(0)));
    }
}
