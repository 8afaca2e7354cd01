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
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::Key;
use steadfast_raft::node::api::RequestError;
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::increment::{Increment, TtlPolicy};
use steadfast_state::entry::reply::{KeyResult, WriteResult};
use steadfast_state::entry::request::{BatchOptions, KeyCommand, WriteRequest};
use tokio::time::{Instant, sleep, timeout_at};

use crate::history::{History, Moment};
use crate::locked;
use crate::machine::{Machine, Process};

/// How many tellers there are.
pub(crate) const TELLERS: usize = 2;
const ACCOUNTS: usize = 3;
/// How long after its deadline an answer is waited for.
const LATE_MAX: Duration = Duration::from_millis(500);

/// What the tellers saw.
#[derive(Debug, Default)]
pub(crate) struct Bank {
    seen: Mutex<Vec<Seen>>,
}

#[derive(Clone, Debug)]
struct Seen {
    begin: Moment,
    end: Moment,
    /// Whether it increments the counter.
    counts: bool,
    outcome: Outcome,
}

#[derive(Clone, Debug)]
enum Outcome {
    /// The shard's count of mutations, the bank's own count, and the accounts if they were read.
    Done {
        applied: u64,
        count: i64,
        accounts: Vec<i64>,
    },
    NotApplied,
    Unknown,
}

/// One teller.
#[derive(Debug)]
pub(crate) struct Teller {
    number: usize,
    random: Xoshiro256PlusPlus,
    machines: Arc<[Machine]>,
    history: Arc<History>,
    bank: Arc<Bank>,
}

impl Teller {
    pub(crate) fn new(
        (number, seed): (usize, u64),
        machines: &Arc<[Machine]>,
        history: &Arc<History>,
        bank: &Arc<Bank>,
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
            let (command, counts) = self.choose();
            let patience = Duration::from_millis(self.random.random_range(200..2_500));
            if let Some(process) = self.machines[machine].process() {
                self.ask(process, command, counts, patience).await;
            }
            sleep(Duration::from_millis(self.random.random_range(1..120))).await;
        }
    }

    fn choose(&mut self) -> (WriteRequest, bool) {
        let mut steps = Vec::new();
        match self.random.random_range(0..10) {
            0 => return (Self::script(), true),
            1 => return (add("count", 1).into(), true),
            2..4 => steps.push(add("count", 0)),
            4.. => {
                let from = self.random.random_range(0..ACCOUNTS);
                let to = (from + self.random.random_range(1..ACCOUNTS)) % ACCOUNTS;
                let amount = self.random.random_range(1..100);
                steps.push(add(&from.to_string(), -amount));
                steps.push(add("count", 1));
                steps.push(add(&to.to_string(), amount));
            }
            _ => unreachable!("the range is 0..10"),
        }
        let counts = 1 < steps.len();
        steps.extend((0..ACCOUNTS).map(|it| KeyCommand::Get(key(&it.to_string()))));
        (WriteRequest::transaction(Vec::new(), steps, Vec::new(), u32::MAX), counts)
    }

    /// Returns a script that counts. What it reads must not change before it writes.
    fn script() -> WriteRequest {
        let text = "local count = (redis.call('GET', KEYS[1]) or 0) + 1 redis.call('SET', KEYS[1], count) return count";
        let (operation, _) = Operation::named(b"EVAL").expect("it is listed");
        let words = vec![text.into(), "1".into(), Bytes::copy_from_slice(key("count").as_bytes())];
        WriteRequest::batch(Vec::new(), [Call { operation, words }], BatchOptions::default())
    }

    async fn ask(&self, process: Process, command: WriteRequest, counts: bool, patience: Duration) {
        let begin = self.history.mark(format_args!("teller {} asks {command:?}", self.number));
        let deadline = Instant::now() + patience;
        let machine = &self.machines[process.machine];
        let asking = process.freezer.clone().run(process.node.write(command, deadline));
        let outcome = tokio::select! {
            biased;
            () = machine.gone(process.number) => Outcome::Unknown,
            answer = timeout_at(deadline + LATE_MAX, asking) => match answer {
                Err(_late) => Outcome::Unknown,
                Ok(Ok(answer)) => done(&answer.body, answer.header.applied.0),
                Ok(Err(RequestError::Unknown(_))) => Outcome::Unknown,
                Ok(Err(RequestError::NotApplied(_) | RequestError::Redirect(_))) => {
                    Outcome::NotApplied
                }
            },
        };
        let end = self.history.mark(format_args!("teller {} has {outcome:?}", self.number));
        locked(&self.bank.seen).push(Seen { begin, end, counts, outcome });
    }
}

fn key(name: &str) -> Key {
    Key::try_from(Bytes::from(format!("{{bank}}{name}"))).expect("a short key")
}

fn add(name: &str, by: i64) -> KeyCommand {
    KeyCommand::Increment(Box::new(Increment {
        key: key(name),
        by,
        initial: 0,
        min: None,
        max: None,
        life: TtlPolicy::Kept,
    }))
}

fn done(result: &WriteResult, applied: u64) -> Outcome {
    let (mut counted, mut accounts) = (Vec::new(), Vec::new());
    for result in result.results() {
        match result {
            KeyResult::Incremented(sum) => counted.push(sum.value),
            KeyResult::Output(Output::Integer(count)) => counted.push(*count),
            KeyResult::Found(None) => accounts.push(0),
            KeyResult::Found(Some(found)) => {
                let text = String::from_utf8_lossy(found.value.as_bytes());
                accounts.push(text.parse().expect("an account holds a number"));
            }
            KeyResult::Output(_) | KeyResult::Stored { .. } | KeyResult::Deleted { .. } => {
                panic!("tellers count and read: {result:?}")
            }
        }
    }
    assert!(!counted.is_empty(), "numbers can be counted: {result:?}");
    // Alone, or between the two accounts.
    Outcome::Done { applied, count: counted[counted.len() / 2], accounts }
}

impl Bank {
    /// Returns everything that is wrong with what the tellers saw.
    pub(crate) fn check(&self) -> Vec<String> {
        let seen = locked(&self.seen);
        let mut problems = Vec::new();
        let mut counts = BTreeMap::new();
        let mut answers = Vec::new();
        for it in seen.iter() {
            let Outcome::Done { applied, count, accounts } = &it.outcome else { continue };
            if accounts.iter().sum::<i64>() != 0 {
                problems.push(format!("the accounts are no longer balanced: {it:?}"));
            }
            if it.counts && counts.insert(*count, it).is_some() {
                problems.push(format!("the count {count} is given twice: {it:?}"));
            }
            answers.push((*applied, *count, it));
        }
        answers.sort_by_key(|(applied, count, _)| (*applied, *count));
        for pair in answers.windows(2) {
            let [(before, low, _), (after, high, it)] = pair else { continue };
            if high < low || (it.counts && (before == after || low == high)) {
                problems.push(format!("the count goes from {low} to {high}: {it:?}"));
            }
        }
        for (_, count, it) in &answers {
            let floor = answers.iter().filter(|(_, _, other)| other.end.order < it.begin.order);
            if floor.map(|(_, low, _)| low).max() > Some(count) {
                problems.push(format!("the count {count} went back: {it:?}"));
            }
        }
        let asked = |it: &&Seen| it.counts && !matches!(it.outcome, Outcome::NotApplied);
        let most = i64::try_from(seen.iter().filter(asked).count()).expect("a run is short");
        if counts.last_key_value().is_some_and(|(count, _)| most < *count) {
            problems.push(format!("more was counted than the {most} that may have been"));
        }
        if answers.len() < 20 {
            problems.push(format!("the tellers had only {} answers", answers.len()));
        }
        problems
    }
}
