//! Clerks, whose accounts are on several shards, in the slots of the first keys of ordinary clients.
//!
//! Each account has a balance and a tally, which only grows. A transfer changes both for two accounts, and reads all
//! three. Clerks also read all accounts at once, and read or increment one tally, which bypasses the coordinator. Shards'
//! counts of mutations do not compare, so the tallies give the order:
//!
//! 1. balances that are read together sum to zero;
//! 2. each value of a tally is made once, and there are no more than requests;
//! 3. no reply is behind one that had come before its request;
//! 4. a reply that shows an increment is not behind what had come before the increment's request, or what it read;
//! 5. of any two replies with all tallies, one is nowhere behind the other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_raft::node::api::{ReadConsistency, RequestError};
use steadfast_service::Node;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::FailureKind;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::{SimKeyNames, database};
use super::history::SimHistory;
use crate::cluster::machine::{ServerMachine, SimProcess};

/// Account `n` is in the slot of key `n`.
pub(crate) const ACCOUNTS: usize = 3;
/// How long after its deadline an answer is waited for.
const LATE_MAX: Duration = Duration::from_millis(500);
/// Runs each argument as a command, and returns the last reply.
const SCRIPT: &str = "local reply for _, line in ipairs(ARGV) do local words = {} \
    for word in string.gmatch(line, '[^ ]+') do words[#words + 1] = word end reply = redis.call(unpack(words)) end \
    return reply";

type Tallies = [i64; ACCOUNTS];

#[derive(Clone, Copy, Debug)]
pub(crate) enum LedgerRequest {
    Transfer { from: usize, to: usize, amount: i64, form: RequestForm },
    ReadAll(RequestForm),
    Increment(usize),
    Read(usize),
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestForm {
    /// Its only command, by itself.
    Command,
    Transaction,
    /// A round of a pipeline, which reads each key by a command of its own.
    Pipeline,
    /// A script that declares one key, or none.
    Script {
        declares: bool,
    },
}

/// What a clerk asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClerkRole {
    Any,
    Transfers,
    /// Reads of all accounts.
    Audits,
    /// Increments and reads of one tally.
    SingleKeys,
}

/// What the clerks saw.
#[derive(Debug)]
pub(crate) struct SimLedger {
    machines: Arc<[ServerMachine]>,
    history: Arc<SimHistory>,
    /// The keys of the tallies, then those of the balances.
    keys: Vec<String>,
    seen: Mutex<LedgerHistory>,
}

#[derive(Debug, Default)]
struct LedgerHistory {
    answers: Vec<LedgerAnswer>,
    highest: Tallies,
    /// Increments that were sent and not refused.
    asked: Tallies,
    problems: Vec<String>,
}

#[derive(Debug)]
struct LedgerAnswer {
    request: LedgerRequest,
    /// The highest tallies in any reply before it was sent.
    floor: Tallies,
    tallies: [Option<i64>; ACCOUNTS],
    #[expect(dead_code, reason = "it is printed with a violation")]
    end_ms: u64,
}

impl LedgerRequest {
    fn random(random: &mut Xoshiro256PlusPlus, role: ClerkRole) -> Self {
        let (from, amount) = (random.random_range(0..ACCOUNTS), random.random_range(1..100));
        let to = (from + random.random_range(1..ACCOUNTS)) % ACCOUNTS;
        let batch = if amount % 2 == 0 { RequestForm::Transaction } else { RequestForm::Pipeline };
        let form = if random.random() { batch } else { RequestForm::Script { declares: random.random() } };
        let choices = match role {
            ClerkRole::Any => 0..10,
            ClerkRole::Transfers => 0..4,
            ClerkRole::Audits => 4..7,
            ClerkRole::SingleKeys => 7..10,
        };
        match random.random_range(choices) {
            0..4 => Self::Transfer { from, to, amount, form },
            4 => Self::ReadAll(RequestForm::Command),
            5 | 6 => Self::ReadAll(form),
            7 | 8 => Self::Increment(from),
            _ => Self::Read(from),
        }
    }

    fn incremented(self) -> Vec<usize> {
        match self {
            Self::Transfer { from, to, .. } => vec![from, to],
            Self::Increment(account) => vec![account],
            Self::ReadAll(_) | Self::Read(_) => Vec::new(),
        }
    }
}

impl SimLedger {
    pub(crate) fn new(machines: &Arc<[ServerMachine]>, history: &Arc<SimHistory>, names: &SimKeyNames) -> Self {
        let tags = (0..ACCOUNTS).map(|key| String::from_utf8_lossy(names.name(key).as_bytes()).into_owned());
        let keys = ["tally", "balance"].iter().flat_map(|what| tags.clone().map(move |tag| format!("{{{tag}}}{what}")));
        Self {
            machines: Arc::clone(machines),
            history: Arc::clone(history),
            keys: keys.collect(),
            seen: Mutex::default(),
        }
    }

    /// Sends requests one after another until stopped, with pauses of less than `pause_ms`.
    pub(crate) async fn run_clerk(self: Arc<Self>, seed: u64, role: ClerkRole, pause_ms: u64, stop: Arc<AtomicBool>) {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed ^ (0x1ed6 << 32));
        while !stop.load(Ordering::Relaxed) {
            let request = LedgerRequest::random(&mut random, role);
            // One that waits for a dead leader would miss the moment when a hold lapses.
            let timeout_ms = random.random_range(if role == ClerkRole::SingleKeys { 150..300 } else { 200..2_500 });
            if let Some(process) = self.machines[random.random_range(0..self.machines.len())].process() {
                self.send_and_record(process, request, Duration::from_millis(timeout_ms)).await;
            }
            sleep(Duration::from_millis(random.random_range(1..pause_ms))).await;
        }
    }

    /// Returns whether a machine reads all accounts, by itself and through the coordinator. The latter waits until no
    /// shard of theirs has a prepared part.
    pub(crate) async fn is_readable_at(&self, machine: &ServerMachine) -> bool {
        let Some(process) = machine.process() else { return false };
        let read = |form| self.send_and_record(process.clone(), LedgerRequest::ReadAll(form), Duration::from_secs(2));
        read(RequestForm::Command).await && read(RequestForm::Transaction).await
    }

    /// Returns whether there was a reply.
    pub(crate) async fn send_and_record(&self, process: SimProcess, request: LedgerRequest, timeout: Duration) -> bool {
        self.history.record_event(format_args!("a clerk asks m{} for {request:?}", process.machine + 1));
        let (floor, deadline) = (self.seen.lock().highest, Instant::now() + timeout);
        let asking = process.freezer.clone().run(Box::pin(self.send(&process.node, request, deadline)));
        let response = tokio::select! {
            biased;
            () = self.machines[process.machine].wait_for_exit(process.number) => None,
            response = timeout_at(deadline + LATE_MAX, asking) => response.ok(),
        };
        let end_ms = self.history.record_event(format_args!("a clerk has {response:?}")).ms;
        let mut seen = self.seen.lock();
        if !matches!(response, Some(Err(RequestError::NotApplied(_) | RequestError::Redirect(_)))) {
            request.incremented().into_iter().for_each(|account| seen.asked[account] += 1);
        }
        let Some(Ok(reply)) = response else { return false };
        if reply.failure().is_some_and(|why| why.kind() == FailureKind::OutOfMemory) {
            return true;
        }
        let Some(tallies) = parse_tallies(request, &reply) else {
            seen.problems.push(format!("no balanced accounts in the reply to {request:?} at {end_ms} ms: {reply:?}"));
            return true;
        };
        seen.highest = raised(seen.highest, tallies);
        seen.answers.push(LedgerAnswer { request, floor, tallies, end_ms });
        true
    }

    /// Returns the reply to the request's last command.
    async fn send(&self, node: &Node, request: LedgerRequest, deadline: Instant) -> Result<RedisReply, RequestError> {
        let (tally, balance) = self.keys.split_at(ACCOUNTS);
        let mut lines: Vec<_> = request.incremented().into_iter().map(|it| format!("INCR {}", tally[it])).collect();
        let read_all = format!("MGET {}", self.keys.join(" "));
        let form = match request {
            LedgerRequest::Transfer { from, to, amount, form } => {
                lines.push(format!("DECRBY {} {amount}", balance[from]));
                lines.extend([format!("INCRBY {} {amount}", balance[to]), read_all]);
                form
            }
            LedgerRequest::ReadAll(form) => {
                lines.push(read_all);
                form
            }
            LedgerRequest::Increment(_) => RequestForm::Command,
            LedgerRequest::Read(account) => {
                lines.push(format!("GET {}", tally[account]));
                RequestForm::Command
            }
        };
        let parse = |words: Vec<&str>| {
            let args = words[1..].iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
            node.commands().parse_call(database(), words[0].as_bytes(), args).expect("it is valid")
        };
        if let LedgerRequest::ReadAll(RequestForm::Pipeline) = request {
            let mut gets = self.keys.iter().map(|key| parse(vec!["GET", key])).collect();
            let values = node.keys().run_calls(&mut gets, ReadConsistency::Linearizable, deadline).await?.body;
            // Only a round that answers them all has read them at one instant.
            if values.len() == self.keys.len() {
                return Ok(RedisReply::List(values));
            }
        }
        let mut calls = if let RequestForm::Script { declares } = form {
            let keys = if declares { vec!["1", &tally[0]] } else { vec!["0"] };
            vec![parse(["EVAL", SCRIPT].into_iter().chain(keys).chain(lines.iter().map(String::as_str)).collect())]
        } else {
            lines.iter().map(|line| parse(line.split(' ').collect())).collect()
        };
        let mut replies = if matches!(form, RequestForm::Transaction) {
            node.keys()
                .exec_transaction(Vec::new(), calls, deadline)
                .await?
                .into_call_replies()
                .expect("nothing is watched")
        } else {
            node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?.body
        };
        Ok(replies.pop().expect("each command has a reply"))
    }

    pub(crate) fn find_anomalies(&self) -> Vec<String> {
        let seen = self.seen.lock();
        let (mut problems, mut makers) = (seen.problems.clone(), BTreeMap::new());
        for it in &seen.answers {
            for account in it.request.incremented() {
                let made = it.tallies[account].expect("an increment returns its tally");
                if makers.insert((account, made), it).is_some() || made <= it.floor[account] {
                    problems.push(format!("tally {account} reaches {made} twice: {it:?}"));
                }
            }
        }
        for it in &seen.answers {
            if it.is_behind(it.floor) {
                problems.push(format!("a tally went back: {it:?}"));
            }
            // Of each tally the last two increments that are known: the last may be its own.
            let last_two = |account: usize| makers.range((account, 0)..=(account, it.tallies[account].unwrap_or(0)));
            let shown = (0..ACCOUNTS).flat_map(|account| last_two(account).rev().take(2)).map(|(_, maker)| maker);
            for maker in shown.filter(|maker| it.is_behind(raised(maker.floor, maker.tallies))) {
                problems.push(format!("{it:?} is behind an increment that it shows: {maker:?}"));
            }
        }
        let mut whole: Vec<_> = seen.answers.iter().filter(|it| it.tallies.iter().all(Option::is_some)).collect();
        whole.sort_by_key(|it| it.tallies);
        for pair in whole.windows(2).filter(|pair| pair[1].is_behind(raised([0; ACCOUNTS], pair[0].tallies))) {
            problems.push(format!("no order has both states: {pair:?}"));
        }
        if seen.highest.iter().zip(seen.asked).any(|(highest, asked)| asked < *highest) {
            problems.push(format!("the tallies are {:?} after {:?} increments", seen.highest, seen.asked));
        }
        problems
    }
}

impl LedgerAnswer {
    fn is_behind(&self, floor: Tallies) -> bool {
        self.tallies.iter().zip(floor).any(|(tally, floor)| tally.is_some_and(|tally| tally < floor))
    }
}

fn raised(floor: Tallies, tallies: [Option<i64>; ACCOUNTS]) -> Tallies {
    std::array::from_fn(|account| floor[account].max(tallies[account].unwrap_or_default()))
}

/// `None`: the reply is an error, or its balances do not sum to zero.
fn parse_tallies(request: LedgerRequest, reply: &RedisReply) -> Option<[Option<i64>; ACCOUNTS]> {
    if let LedgerRequest::Increment(account) | LedgerRequest::Read(account) = request {
        let tally = parse_number(reply)?;
        return Some(std::array::from_fn(|it| (it == account).then_some(tally)));
    }
    let RedisReply::List(values) = reply else { return None };
    let numbers = values.iter().map(parse_number).collect::<Option<Vec<_>>>()?;
    (numbers[ACCOUNTS..].iter().sum::<i64>() == 0).then(|| std::array::from_fn(|it| Some(numbers[it])))
}

fn parse_number(reply: &RedisReply) -> Option<i64> {
    if let RedisReply::Bytes(text) = reply {
        return str::from_utf8(text).ok()?.parse().ok();
    }
    if let RedisReply::Integer(number) = reply { Some(*number) } else { (*reply == RedisReply::Nil).then_some(0) }
}
