//! Tellers: clients that transfer money between accounts of one slot in transactions, and increment a counter.
//!
//! Each transfer debits one account, credits another and increments the counter, in one transaction that also reads all
//! accounts; some only increment, directly or by a read-then-write script. No money is created, so
//!
//! 1. every reply with all accounts sums to zero: no transaction is seen half done;
//! 2. each count is returned once, and grows with the shard's mutation count and in real time: none is lost or
//!    invented;
//! 3. there are no more increments than requests: nothing is applied twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::Key;
use steadfast_raft::node::api::RequestError;
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::increment::{IncrementCommand, IncrementTtlPolicy};
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use tokio::time::{Instant, sleep, timeout_at};

use crate::history::{SimHistory, SimInstant};
use crate::machine::{SimMachine, SimProcess};

/// How many tellers there are.
pub(crate) const TELLERS: usize = 2;
const ACCOUNTS: usize = 3;
/// How long after its deadline an answer is waited for.
const LATE_MAX: Duration = Duration::from_millis(500);

/// What the tellers saw.
#[derive(Debug, Default)]
pub(crate) struct SimBankHistory {
    seen: Mutex<Vec<BankOperation>>,
}

#[derive(Clone, Debug)]
struct BankOperation {
    begin: SimInstant,
    end: SimInstant,
    /// Whether it increments the counter.
    counts: bool,
    outcome: BankOutcome,
}

#[derive(Clone, Debug)]
enum BankOutcome {
    /// The shard's count of mutations, the bank's own count, and the accounts if they were read.
    Done {
        applied: u64,
        count: i64,
        accounts: Vec<i64>,
    },
    NotApplied,
    Unknown,
}

#[derive(Debug)]
pub(crate) struct BankClient {
    number: usize,
    random: Xoshiro256PlusPlus,
    machines: Arc<[SimMachine]>,
    history: Arc<SimHistory>,
    bank: Arc<SimBankHistory>,
}

impl BankClient {
    pub(crate) fn new(
        (number, seed): (usize, u64),
        machines: &Arc<[SimMachine]>,
        history: &Arc<SimHistory>,
        bank: &Arc<SimBankHistory>,
    ) -> Self {
        Self {
            number,
            random: Xoshiro256PlusPlus::seed_from_u64(seed ^ (0xba2c << 32) ^ number as u64),
            machines: Arc::clone(machines),
            history: Arc::clone(history),
            bank: Arc::clone(bank),
        }
    }

    /// Sends requests one after another until stopped.
    pub(crate) async fn run(mut self, stop: Arc<AtomicBool>) {
        while !stop.load(Ordering::Relaxed) {
            let machine = self.random.random_range(0..self.machines.len());
            let (command, counts) = self.choose_command();
            let timeout = Duration::from_millis(self.random.random_range(200..2_500));
            if let Some(process) = self.machines[machine].process() {
                self.send_and_record(process, command, counts, timeout).await;
            }
            sleep(Duration::from_millis(self.random.random_range(1..240))).await;
        }
    }

    fn choose_command(&mut self) -> (WriteRequest, bool) {
        let mut steps = Vec::new();
        match self.random.random_range(0..10) {
            0 => return (Self::counter_script(), true),
            1 => return (increment_by("count", 1).into(), true),
            2..4 => steps.push(increment_by("count", 0)),
            4.. => {
                let from = self.random.random_range(0..ACCOUNTS);
                let to = (from + self.random.random_range(1..ACCOUNTS)) % ACCOUNTS;
                let amount = self.random.random_range(1..100);
                steps.push(increment_by(&from.to_string(), -amount));
                steps.push(increment_by("count", 1));
                steps.push(increment_by(&to.to_string(), amount));
            }
            _ => unreachable!("the range is 0..10"),
        }
        let counts = 1 < steps.len();
        steps.extend((0..ACCOUNTS).map(|it| KeyCommand::Get(bank_key(&it.to_string()))));
        (WriteRequest::transaction(Vec::new(), steps, Vec::new(), u32::MAX), counts)
    }

    /// Returns a script that counts. What it reads must not change before it writes.
    fn counter_script() -> WriteRequest {
        let text = "local count = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], count) return count";
        let (operation, _) = CommandSpec::by_name(b"EVAL").expect("it is listed");
        let args = vec![text.into(), "1".into(), Bytes::copy_from_slice(bank_key("count").as_bytes())];
        WriteRequest::batch(Vec::new(), [RedisCall::new(operation, args)], BatchExecutionContext::default())
    }

    async fn send_and_record(&self, process: SimProcess, command: WriteRequest, counts: bool, timeout: Duration) {
        let begin = self.history.record_event(format_args!("teller {} asks {command:?}", self.number));
        let deadline = Instant::now() + timeout;
        let machine = &self.machines[process.machine];
        let asking = process.freezer.clone().run(process.node.keys().write(command, deadline));
        let outcome = tokio::select! {
            biased;
            () = machine.wait_for_exit(process.number) => BankOutcome::Unknown,
            response = timeout_at(deadline + LATE_MAX, asking) => match response {
                Err(_late) => BankOutcome::Unknown,
                Ok(Ok(response)) => result_to_outcome(&response.body, response.header.applied.0),
                Ok(Err(RequestError::Unknown(_))) => BankOutcome::Unknown,
                Ok(Err(RequestError::NotApplied(_) | RequestError::Redirect(_))) => {
                    BankOutcome::NotApplied
                }
            },
        };
        let end = self.history.record_event(format_args!("teller {} has {outcome:?}", self.number));
        self.bank.seen.lock().push(BankOperation { begin, end, counts, outcome });
    }
}

fn bank_key(name: &str) -> Key {
    Key::try_from(Bytes::from(format!("{{bank}}{name}"))).expect("a short key")
}

fn increment_by(name: &str, by: i64) -> KeyCommand {
    KeyCommand::Increment(Box::new(IncrementCommand {
        key: bank_key(name),
        by,
        initial: 0,
        min: None,
        max: None,
        ttl_policy: IncrementTtlPolicy::Keep,
    }))
}

fn result_to_outcome(result: &WriteResult, applied: u64) -> BankOutcome {
    let (mut counted, mut accounts) = (Vec::new(), Vec::new());
    for result in result.results() {
        match result {
            KeyCommandResult::Incremented(sum) => counted.push(sum.value),
            KeyCommandResult::Output(RedisReply::Integer(count)) => counted.push(*count),
            KeyCommandResult::Found(None) => accounts.push(0),
            KeyCommandResult::Found(Some(found)) => {
                let text = String::from_utf8_lossy(found.value.as_bytes());
                accounts.push(text.parse().expect("an account holds a number"));
            }
            KeyCommandResult::Output(_)
            | KeyCommandResult::Session(_)
            | KeyCommandResult::OfShard { .. }
            | KeyCommandResult::Stored { .. }
            | KeyCommandResult::Deleted { .. } => {
                panic!("tellers count and read: {result:?}")
            }
        }
    }
    assert!(!counted.is_empty(), "numbers can be counted: {result:?}");
    // Alone, or between the two accounts.
    BankOutcome::Done { applied, count: counted[counted.len() / 2], accounts }
}

impl SimBankHistory {
    pub(crate) fn find_violations(&self) -> Vec<String> {
        let seen = self.seen.lock();
        let mut problems = Vec::new();
        let mut counts = BTreeMap::new();
        let mut responses = Vec::new();
        for it in seen.iter() {
            let BankOutcome::Done { applied, count, accounts } = &it.outcome else { continue };
            if accounts.iter().sum::<i64>() != 0 {
                problems.push(format!("the accounts are no longer balanced: {it:?}"));
            }
            if it.counts && counts.insert(*count, it).is_some() {
                problems.push(format!("the count {count} is given twice: {it:?}"));
            }
            responses.push((*applied, *count, it));
        }
        responses.sort_by_key(|(applied, count, _)| (*applied, *count));
        for pair in responses.windows(2) {
            let [(before, low, _), (after, high, it)] = pair else { continue };
            if high < low || (it.counts && (before == after || low == high)) {
                problems.push(format!("the count goes from {low} to {high}: {it:?}"));
            }
        }
        for (_, count, it) in &responses {
            let floor = responses.iter().filter(|(_, _, other)| other.end.order < it.begin.order);
            if floor.map(|(_, low, _)| low).max() > Some(count) {
                problems.push(format!("the count {count} went back: {it:?}"));
            }
        }
        let asked = |it: &&BankOperation| it.counts && !matches!(it.outcome, BankOutcome::NotApplied);
        let most = i64::try_from(seen.iter().filter(asked).count()).expect("a run is short");
        if counts.last_key_value().is_some_and(|(count, _)| most < *count) {
            problems.push(format!("more was counted than the {most} that may have been"));
        }
        if responses.len() < 20 {
            problems.push(format!("the tellers had only {} answers", responses.len()));
        }
        problems
    }
}
