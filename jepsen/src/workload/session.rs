//! One client: it performs one operation at a time and records each in the history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::history::{Answer, Begun, Call, End, Function, Kind, Mode, Value};
use crate::workload::connection::Connection;
use crate::workload::reply::{Expected, Failure, Leader, Reply, SeenValue};
use crate::workload::{Machine, Protocol, Shared, redis};

/// Timeouts of requests. Clients take them in turn.
const TIMEOUTS_MS: [u64; 4] = [200, 300, 400, 500];
/// How long a client waits before it asks again where it was turned away.
const REFUSED_PAUSE: Duration = Duration::from_millis(10);
/// One in this many requests for a non-member is really sent: it must serve nothing.
const NON_MEMBER_ONE_OF: u32 = 50;
/// Keys whose leader a client remembers.
const LEADERS_MAX: usize = 1000;

#[derive(Debug)]
pub(super) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) random: StdRng,
    process: u64,
    /// One to each machine.
    connections: Vec<Connection>,
    route: Route,
}

/// Which node a client asks.
#[derive(Clone, Debug)]
enum Route {
    /// Any, which passes the request on.
    Any,
    /// Always this one.
    One(usize),
    /// The leader, by the client's own table of keys and leaders; other nodes reject the request.
    /// Every other read goes to any node, which over HTTP serves it from its own replica.
    Leader(BTreeMap<String, u32>),
}

impl Session {
    /// Returns the client with this number. The three routes are assigned round-robin.
    pub(super) fn new(shared: &Arc<Shared>, number: usize) -> Self {
        let route = match number % 3 {
            0 => Route::Any,
            1 => Route::One(number / 3 % shared.machines.len()),
            // Where one node is known there is no choice.
            _ if shared.machines.len() < 2 => Route::Any,
            _ => Route::Leader(BTreeMap::new()),
        };
        let timeout = Duration::from_millis(TIMEOUTS_MS[number % TIMEOUTS_MS.len()]);
        Self::with(shared, number, route, timeout)
    }

    /// Returns a client for one node, with a long timeout.
    pub(super) fn patient(shared: &Arc<Shared>, number: usize, machine: usize) -> Self {
        Self::with(shared, number, Route::One(machine), super::FINAL_TIMEOUT)
    }

    fn with(shared: &Arc<Shared>, number: usize, route: Route, timeout: Duration) -> Self {
        let routes_itself = matches!(route, Route::Leader(_));
        let connect = |machine: &Machine| match (shared.protocol, machine.redis) {
            (Protocol::Redis, Some(ports)) => {
                let address = if routes_itself { ports.cluster } else { ports.any };
                Connection::Redis(redis::Connection::new(address, timeout))
            }
            (Protocol::Http | Protocol::Redis, _) => {
                let endpoint = std::slice::from_ref(&machine.endpoint);
                let client = super::client(endpoint, Some(timeout), shared.token.as_ref())
                    .expect("endpoints were checked when the run began");
                Connection::Http(if routes_itself { client.direct() } else { client })
            }
        };
        Self {
            shared: Arc::clone(shared),
            random: StdRng::seed_from_u64(shared.seed.wrapping_add(number as u64)),
            process: shared.next_process(),
            connections: shared.machines.iter().map(connect).collect(),
            route,
        }
    }

    /// Returns whether it may list keys, which needs forwarding because a page spans all shards.
    pub(super) fn lists(&self) -> bool {
        !matches!(self.route, Route::Leader(_)) && self.shared.protocol == Protocol::Http
    }

    pub(super) fn choose_key(&mut self) -> String {
        let number = self.shared.keys.choose(self.random.random());
        self.shared.key(number)
    }

    /// Picks an action by weight, in percent.
    pub(super) fn draw<T: Copy>(&mut self, mix: &[(T, u32)]) -> T {
        let mut percent = self.random.random_range(0..100);
        for &(act, share) in mix {
            if percent < share {
                return act;
            }
            percent -= share;
        }
        unreachable!("the shares add up to a hundred")
    }

    /// Reads a key. Over Redis each read is linearizable.
    pub(super) async fn read(&mut self, key: &str, mode: Mode) -> Result<Option<SeenValue>, Kind> {
        let is_http = self.shared.protocol == Protocol::Http;
        let mode = if is_http { mode } else { Mode::Linearizable };
        let asked = Answer { mode: Some(mode), ..Answer::default() };
        let (machine, begun) = self.begin(self.call(Function::Read, key, asked));
        let read = self.connections[machine].get(key, mode).await;
        self.end(begun, key, read, false).await
    }

    /// Stores a value, with an optional ttl.
    pub(super) async fn write(&mut self, key: &str, value: u64, ttl_ms: Option<u64>) -> Kind {
        let asked = Answer { value: Value::One(value), ttl_ms, ..Answer::default() };
        let call = self.call(Function::Write, key, asked);
        self.put(call, key, value, Expected::Anything).await.err().unwrap_or(Kind::Ok)
    }

    /// Stores a value if the key is as it was seen. Returns what is there then.
    pub(super) async fn cas(
        &mut self,
        key: &str,
        saw: Option<SeenValue>,
        value: u64,
    ) -> Result<Option<SeenValue>, Kind> {
        let pair = Value::Pair(saw.as_ref().map(|saw| saw.value), value);
        let revision = saw.as_ref().and_then(|saw| saw.revision);
        let asked = Answer { value: pair, revision, ..Answer::default() };
        let call = self.call(Function::Cas, key, asked);
        self.put(call, key, value, saw.map_or(Expected::Absent, Expected::Seen)).await
    }

    /// Adds an element to the set.
    pub(super) async fn add(&mut self, key: &str, element: u64) -> Kind {
        let asked = Answer { value: Value::One(element), ..Answer::default() };
        let call = self.call(Function::Add, key, asked);
        self.put(call, key, element, Expected::Anything).await.err().unwrap_or(Kind::Ok)
    }

    async fn put(
        &mut self,
        call: Call,
        key: &str,
        value: u64,
        expected: Expected,
    ) -> Result<Option<SeenValue>, Kind> {
        let (noted, ttl_ms) = (call.asked.value.clone(), call.asked.ttl_ms);
        let (machine, begun) = self.begin(call);
        let sized = (value, self.shared.value_bytes);
        let mut stored = self.connections[machine].put(key, sized, ttl_ms, expected).await;
        if let Ok(reply) = &mut stored {
            reply.answer.value = noted;
        }
        self.end(begun, key, stored, true).await
    }

    pub(super) async fn delete(&mut self, key: &str) {
        let (machine, begun) = self.begin(self.call(Function::Delete, key, Answer::default()));
        let deleted = self.connections[machine].delete(key).await;
        drop(self.end(begun, key, deleted, true).await);
    }

    pub(super) async fn increment(&mut self, key: &str) {
        let (machine, begun) = self.begin(self.call(Function::Increment, key, Answer::default()));
        let counted = self.connections[machine].increment(key).await;
        drop(self.end(begun, key, counted, true).await);
    }

    pub(super) async fn count(&mut self, key: &str) -> Result<Option<SeenValue>, Kind> {
        let mode = Mode::Linearizable;
        let asked = Answer { mode: Some(mode), ..Answer::default() };
        let (machine, begun) = self.begin(self.call(Function::Count, key, asked));
        let read = self.connections[machine].get(key, mode).await;
        self.end(begun, key, read, false).await
    }

    /// `key`: empty for what is done to none.
    pub(super) fn call(&self, function: Function, key: &str, asked: Answer) -> Call {
        let key = Some(key.to_owned()).filter(|key| !key.is_empty());
        Call { process: self.process, function, key, asked }
    }

    pub(super) fn connection(&mut self, machine: usize) -> &mut Connection {
        &mut self.connections[machine]
    }

    /// Chooses whom to ask, and notes that it begins.
    pub(super) fn begin(&mut self, mut call: Call) -> (usize, Begun) {
        let machine = match &self.route {
            Route::One(machine) => Some(*machine),
            Route::Any => None,
            Route::Leader(leaders) => {
                let reads_anywhere =
                    call.function == Function::Read && self.random.random_bool(0.5);
                let leader = call.key.as_ref().filter(|_| !reads_anywhere);
                let leader = leader.and_then(|key| leaders.get(key));
                let leads = |machine: &Machine| machine.node().as_ref() == leader;
                leader.and_then(|_| self.shared.machines.iter().position(leads))
            }
        };
        let machine =
            machine.unwrap_or_else(|| self.random.random_range(0..self.connections.len()));
        let machine = self.mostly_member(machine);
        call.asked.node = self.shared.machines[machine].node();
        (machine, self.shared.recorder.invoke(call))
    }

    /// Returns this machine if its node is a member, otherwise usually a member: unanswerable
    /// requests test little.
    fn mostly_member(&mut self, machine: usize) -> usize {
        if self.shared.machines[machine].node().is_some()
            || self.random.random_range(0..NON_MEMBER_ONE_OF) == 0
        {
            return machine;
        }
        let members = self.shared.members();
        if members.is_empty() {
            return machine;
        }
        members[self.random.random_range(0..members.len())]
    }

    /// Records how it ended, and learns who leads the key. Returns what was seen.
    pub(super) async fn end(
        &mut self,
        begun: Begun,
        key: &str,
        said: Result<Reply, Failure>,
        mutates: bool,
    ) -> Result<Option<SeenValue>, Kind> {
        self.learn(key, said.as_ref().map_or_else(|failure| failure.leader, |reply| reply.leader));
        let (recorder, counts) = (&self.shared.recorder, &self.shared.counts);
        let Failure { kind, why, current, .. } = match said {
            Ok(Reply { mut answer, saw, .. }) => {
                if self.shared.protocol == Protocol::Redis && !key.is_empty() {
                    answer.shard = Some(self.shared.keys.shard(key));
                }
                recorder.complete(begun, End::Ok(answer));
                counts.ok.fetch_add(1, Ordering::Relaxed);
                return Ok(saw);
            }
            Err(failure) => failure,
        };
        if mutates && kind == Kind::Info {
            recorder.complete(begun, End::Info(why));
            counts.info.fetch_add(1, Ordering::Relaxed);
            self.process = self.shared.next_process();
            return Err(Kind::Info);
        }
        // Reads have no effect, so an unanswered one is a `fail`.
        if let Some(current) = current {
            self.refused(begun, why, current);
            return Err(Kind::Fail);
        }
        recorder.complete(begun, End::Fail(why));
        counts.fail.fetch_add(1, Ordering::Relaxed);
        // Back off: an immediate retry would be rejected too.
        tokio::time::sleep(REFUSED_PAUSE).await;
        Err(Kind::Fail)
    }

    /// Records that a condition did not hold, and what there is instead.
    pub(super) fn refused(&self, begun: Begun, why: String, current: Answer) {
        self.shared.recorder.complete(begun, End::Refused(why, current));
        self.shared.counts.fail.fetch_add(1, Ordering::Relaxed);
    }

    /// Updates a key's leader from a response or a redirect, and forgets it after a timeout.
    fn learn(&mut self, key: &str, leader: Option<Leader>) {
        let Route::Leader(leaders) = &mut self.route else { return };
        if LEADERS_MAX <= leaders.len() {
            leaders.clear();
        }
        let leader = match leader {
            Some(Leader::Node(node)) => Some(node),
            Some(Leader::At(address)) => {
                let mut machines = self.shared.machines.iter();
                let is_it = |it: &&Machine| it.redis.is_some_and(|it| it.cluster == address);
                machines.find(is_it).and_then(Machine::node)
            }
            None => None,
        };
        match leader {
            Some(leader) => drop(leaders.insert(key.to_owned(), leader)),
            None => drop(leaders.remove(key)),
        }
    }
}
