//! Clients: each writes its own keys and reads everybody's, through any live node.
//!
//! The keys, spread over all shards: each shard has as many as any other, or one less.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Key, Revision, ShardId, Slot, TtlMs, Value};
use steadfast_raft::node::api::{
    Consistency, Found, Guarantee, RequestError, ResponseHeader, Route, ShardResponse,
};
use steadfast_state::entry::reply::{KeyResult, WriteResult};
use steadfast_state::entry::request::{KeyCommand, Predicate, WriteRequest};
use tokio::time::{Instant, sleep, timeout_at};

use crate::history::{Ask, At, Freshness, History, If, Outcome, Record};
use crate::machine::{Machine, Process};

/// How many clients there are.
pub(crate) const CLIENTS: usize = 4;
/// How many keys each of them writes.
pub(crate) const KEYS_PER_CLIENT: usize = 3;
/// How many keys there are in all.
pub(crate) const KEYS: usize = CLIENTS * KEYS_PER_CLIENT;
/// How long after its deadline an answer may come: a leader's own verdict at the deadline, asked
/// for over the network, is worth waiting for.
const LATE_MAX: Duration = Duration::from_millis(500);

/// The mark of a reply that is late without an excuse.
pub(crate) const LATE: &str = "LATE";

/// One client.
#[derive(Debug)]
pub(crate) struct Client {
    number: usize,
    pub(crate) random: Xoshiro256PlusPlus,
    pub(crate) machines: Arc<[Machine]>,
    pub(crate) history: Arc<History>,
    keys: Arc<Keys>,
    /// The last revision that the client knows of each of its keys.
    revisions: BTreeMap<usize, u64>,
}

impl Client {
    pub(crate) fn new(
        (number, seed): (usize, u64),
        machines: &Arc<[Machine]>,
        history: &Arc<History>,
        keys: &Arc<Keys>,
    ) -> Self {
        Self {
            number,
            random: Xoshiro256PlusPlus::seed_from_u64(seed ^ (0xc11e << 32) ^ number as u64),
            machines: Arc::clone(machines),
            history: Arc::clone(history),
            keys: Arc::clone(keys),
            revisions: BTreeMap::new(),
        }
    }

    /// Sends requests one after another until stopped.
    pub(crate) async fn run(mut self, stop: Arc<AtomicBool>) {
        while !stop.load(Ordering::Relaxed) {
            let machine = self.random.random_range(0..self.machines.len());
            let (key, ask) = self.choose();
            let patience = Duration::from_millis(self.random.random_range(200..2_500));
            if let Some(process) = self.machines[machine].process() {
                self.ask(process, key, ask, patience).await;
            }
            let pause_ms = self.random.random_range(1..80);
            sleep(Duration::from_millis(pause_ms)).await;
        }
    }

    fn choose(&mut self) -> (usize, Ask) {
        if self.random.random_bool(0.45) {
            return (self.random.random_range(0..KEYS), Ask::Read { freshness: self.freshness() });
        }
        let key = self.number * KEYS_PER_CLIENT + self.random.random_range(0..KEYS_PER_CLIENT);
        let condition = self.condition(key);
        if self.random.random_bool(0.2) {
            return (key, Ask::Delete { condition });
        }
        let ttl_ms = self.random.random_bool(0.35).then(|| self.random.random_range(100..4_000));
        (key, Ask::Put { id: self.history.next_id(), ttl_ms, condition })
    }

    fn freshness(&mut self) -> Freshness {
        match self.random.random_range(0..10) {
            0..3 => Freshness::Linearizable,
            3 | 4 => Freshness::AtReplica,
            5..7 => Freshness::Lease,
            7 | 8 => Freshness::Stale { max_ms: None },
            _ => Freshness::Stale { max_ms: Some(self.random.random_range(1..1_000)) },
        }
    }

    fn condition(&mut self, key: usize) -> If {
        match self.random.random_range(0..10) {
            0 => If::Absent,
            1 => If::Present,
            2 | 3 => self.revisions.get(&key).map_or(If::Absent, |&it| If::Revision(it)),
            4.. => If::Always,
            _ => unreachable!("the range is 0..10"),
        }
    }

    /// Sends one request to one process and records the outcome. Returns whether there was a reply.
    pub(crate) async fn ask(
        &mut self,
        process: Process,
        key: usize,
        ask: Ask,
        patience: Duration,
    ) -> bool {
        let begin = self.history.begin(self.number, process.machine, key, ask);
        let deadline = Instant::now() + patience;
        let (machine, machines) = (process.machine, Arc::clone(&self.machines));
        let outcome = tokio::select! {
            biased;
            () = machines[machine].gone(process.number) => Outcome::Unknown("it died".into()),
            outcome = self.wait_for_answer(&process, key, ask, deadline) => outcome,
        };
        let end = self.history.end(self.number, &outcome);
        if let Outcome::Stored { at, .. } = &outcome {
            self.revisions.insert(key, at.applied);
        }
        let answered = outcome.at().is_some();
        let client = self.number;
        self.history.add(Record { client, machine, key, ask, begin, end, outcome });
        answered
    }

    async fn wait_for_answer(
        &mut self,
        process: &Process,
        key: usize,
        ask: Ask,
        deadline: Instant,
    ) -> Outcome {
        let began = Instant::now();
        let asking = process.freezer.clone().run(self.put_to(process, key, ask, deadline));
        match timeout_at(deadline + LATE_MAX, asking).await {
            Ok(outcome) => outcome,
            Err(_late) => self.late(process, began),
        }
    }

    /// Returns the verdict on a missing reply: a frozen process is excused.
    fn late(&self, process: &Process, began: Instant) -> Outcome {
        let moving_since = self.machines[process.machine].moving_since();
        let excused = moving_since.is_none_or(|since| since.is_some_and(|since| began < since));
        Outcome::Unknown(if excused { "it stood still" } else { LATE }.into())
    }

    async fn put_to(&mut self, to: &Process, key: usize, ask: Ask, deadline: Instant) -> Outcome {
        let key = self.keys.name(key);
        let command = match ask {
            Ask::Read { freshness } => {
                let node = to.node.via(route_of(freshness));
                return match node.get(key, consistency_of(freshness), deadline).await {
                    Ok(answer) => read(&answer),
                    Err(error) => lost(&error),
                };
            }
            Ask::Put { id, ttl_ms, condition } => {
                let put = KeyCommand::Put { key, value: self.value(id), ttl: ttl_ms.map(TtlMs) };
                WriteRequest::single(put, predicate_of(condition))
            }
            Ask::Delete { condition } => {
                WriteRequest::single(KeyCommand::Delete(key), predicate_of(condition))
            }
        };
        match to.node.write(command, deadline).await {
            Ok(answer) => written(&answer.body, &answer.header),
            Err(error) => lost(&error),
        }
    }

    /// Returns a value that begins with the id of its put and is sometimes long.
    fn value(&mut self, id: u64) -> Value {
        let bytes_max = if self.random.random_bool(0.2) { 12_000 } else { 300 };
        let mut bytes = id.to_be_bytes().to_vec();
        bytes.resize(8 + self.random.random_range(0..bytes_max), b'.');
        Value::try_from(Bytes::from(bytes)).expect("a short value")
    }
}

fn predicate_of(condition: If) -> Option<Predicate> {
    match condition {
        If::Always => None,
        If::Absent => Some(Predicate::Absent),
        If::Present => Some(Predicate::Present),
        If::Revision(revision) => Some(Predicate::RevisionIs(Revision(revision))),
    }
}

fn consistency_of(freshness: Freshness) -> Consistency {
    match freshness {
        Freshness::Linearizable | Freshness::AtReplica => Consistency::Linearizable,
        Freshness::Lease => Consistency::Lease,
        Freshness::Stale { max_ms } => Consistency::Stale {
            max_staleness: max_ms.map(Duration::from_millis),
            min_applied: None,
        },
    }
}

fn route_of(freshness: Freshness) -> Route {
    match freshness {
        Freshness::AtReplica => Route::Local,
        Freshness::Linearizable | Freshness::Lease | Freshness::Stale { .. } => Route::Proxy,
    }
}

/// Returns a reply's position in the history.
fn at(header: &ResponseHeader) -> At {
    At {
        shard: header.shard.0,
        applied: header.applied.0,
        now_ms: header.log_time.0,
        staleness_ms: None,
    }
}

fn read(answer: &ShardResponse<Option<Found>>) -> Outcome {
    let staleness_ms = match answer.guarantee {
        Guarantee::Linearizable | Guarantee::Lease => None,
        Guarantee::Stale { staleness } => {
            Some(u64::try_from(staleness.as_millis()).expect("a run is short"))
        }
    };
    let at = At { staleness_ms, ..at(&answer.header) };
    match &answer.body {
        None => Outcome::Absent { at },
        Some(found) => {
            let value = found.value().expect("only values are written");
            let id = value.as_bytes().first_chunk().expect("values begin with an id");
            Outcome::Found { id: u64::from_be_bytes(*id), revision: found.revision.0, at }
        }
    }
}

fn written(result: &WriteResult, header: &ResponseHeader) -> Outcome {
    let at = at(header);
    match (result, result.results()) {
        (WriteResult::ConditionFailed { current }, _) => {
            Outcome::Refused { current: current.map(|it| it.0), at }
        }
        (_, [KeyResult::Stored { created, .. }]) => Outcome::Stored { created: *created, at },
        (_, [KeyResult::Deleted { existed }]) => Outcome::Deleted { existed: *existed, at },
        _ => unreachable!("these clients only put and delete"),
    }
}

fn lost(error: &RequestError) -> Outcome {
    match error {
        RequestError::NotApplied(refusal) => Outcome::NotApplied(refusal.to_string()),
        RequestError::Unknown(doubt) => Outcome::Unknown(doubt.to_string()),
        RequestError::Redirect(elsewhere) => Outcome::NotApplied(elsewhere.to_string()),
    }
}

/// What the keys of a run are called.
#[derive(Debug)]
pub(crate) struct Keys {
    /// How many shards hold them.
    shards: u32,
    names: Vec<Key>,
}

impl Keys {
    /// Names the keys so that they map to the shards round-robin.
    pub(crate) fn new(shards: u32) -> Self {
        let mut keys = Self { shards, names: Vec::new() };
        keys.names = (0..KEYS).map(|key| keys.find_name(key)).collect();
        keys
    }

    fn find_name(&self, key: usize) -> Key {
        let mut names = (0..u32::MAX).map(|tries| Bytes::from(format!("key-{key}-{tries}")));
        let name = names.find_map(|name| {
            let name = Key::try_from(name).expect("a short key");
            (self.owner(Slot::of(&name)) == self.shard(key)).then_some(name)
        });
        name.expect("every shard has slots, and names fall anywhere")
    }

    /// Returns the shard that a new cluster gives a slot to: each has an equal range.
    fn owner(&self, slot: Slot) -> ShardId {
        let begin = |at: u32| at * u32::from(Slot::COUNT) / self.shards;
        let below = (0..self.shards).filter(|&at| begin(at) <= u32::from(slot.number()));
        // Shard 0 holds no keys.
        ShardId(u32::try_from(below.count()).expect("there are few shards"))
    }

    /// Returns the name of a key.
    pub(crate) fn name(&self, key: usize) -> Key {
        self.names[key].clone()
    }

    /// Returns the shard that a key is in.
    pub(crate) fn shard(&self, key: usize) -> ShardId {
        ShardId(1 + u32::try_from(key).expect("there are few keys") % self.shards)
    }

    /// Returns the keys of a shard.
    pub(crate) fn of(&self, shard: ShardId) -> Vec<usize> {
        (0..KEYS).filter(|&key| self.shard(key) == shard).collect()
    }
}
