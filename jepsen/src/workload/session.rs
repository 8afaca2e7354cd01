//! One client: it performs one operation at a time and records each in the history.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_client::Client;

use crate::history::{
    Completion, HistoryEventPayload, HistoryEventType, HistoryValue, Invocation, JepsenOpFunction, PendingInvocation,
    ReadMode,
};
use crate::workload::connection::WorkloadConnection;
use crate::workload::memcached::WorkloadMemcachedConnection;
use crate::workload::reply::{
    LeaderHintFromReply, ObservedValue, WorkloadOpFailure, WorkloadOpSuccess, WritePrecondition,
};
use crate::workload::{JepsenNodeEndpoints, WorkloadContext, WorkloadProtocol, redis};

/// Timeouts of requests. Clients take them in turn.
const TIMEOUTS_MS: [u64; 4] = [200, 300, 400, 500];
/// Requests across shards get this multiple of the timeout: they wait for earlier ones, then commit in three steps.
const SPANNING_TIMEOUT_FACTOR: u64 = 3;
const REFUSAL_BACKOFF: Duration = Duration::from_millis(10);
/// One in this many requests for a machine that is no member is really sent: such a machine must serve nothing.
const NON_MEMBER_ONE_IN: u32 = 50;
/// One in this many increments with an idempotency key is repeated although it has succeeded.
const NEEDLESS_REPEAT_ONE_IN: u32 = 5;
/// The longest pause between a client's turns in `mixed`, whose many clients would otherwise saturate a small machine.
const TURN_PAUSE_MS_MAX: u64 = 50;
/// Most keys whose leader a client remembers.
const CACHED_LEADERS_MAX: usize = 1000;

#[derive(Debug)]
pub(super) struct WorkloadClient {
    pub(super) shared: Arc<WorkloadContext>,
    pub(super) random: StdRng,
    process: u64,
    /// One connection to each machine.
    connections: Vec<WorkloadConnection>,
    route: WorkloadNodeChoice,
}

#[derive(Clone, Debug)]
enum WorkloadNodeChoice {
    /// Any node, which forwards the request to the leader.
    Any,
    Fixed(usize),
    /// The leader, by the client's own table of keys and leaders; other nodes reject the request.
    /// Every other read goes to any node, which over HTTP serves it from its own replica.
    Leader(BTreeMap<String, u32>),
}

impl WorkloadClient {
    /// Returns the client with this number. By number, clients ask any node, a fixed node, or each key's leader.
    pub(super) fn new(shared: &Arc<WorkloadContext>, number: usize) -> Self {
        if shared.is_patient {
            return Self::patient(shared, number, number % shared.machines.len());
        }
        let route = match number % 3 {
            0 => WorkloadNodeChoice::Any,
            1 => WorkloadNodeChoice::Fixed(number / 3 % shared.machines.len()),
            // Where one node is known there is no choice.
            _ if shared.machines.len() < 2 => WorkloadNodeChoice::Any,
            // Its replies name no leader.
            _ if shared.protocol == WorkloadProtocol::Memcached => WorkloadNodeChoice::Any,
            _ if shared.always_spans_shards => WorkloadNodeChoice::Any,
            _ => WorkloadNodeChoice::Leader(BTreeMap::new()),
        };
        let factor = if shared.always_spans_shards { SPANNING_TIMEOUT_FACTOR } else { 1 };
        let timeout = Duration::from_millis(factor * TIMEOUTS_MS[number % TIMEOUTS_MS.len()]);
        Self::with_route(shared, number, route, timeout)
    }

    /// Returns a client for one node, with a long timeout.
    pub(super) fn patient(shared: &Arc<WorkloadContext>, number: usize, machine: usize) -> Self {
        Self::with_route(shared, number, WorkloadNodeChoice::Fixed(machine), super::FINAL_READ_TIMEOUT)
    }

    fn with_route(shared: &Arc<WorkloadContext>, number: usize, route: WorkloadNodeChoice, timeout: Duration) -> Self {
        let routes_itself = matches!(route, WorkloadNodeChoice::Leader(_));
        let connect = |machine: &JepsenNodeEndpoints| match (shared.protocol, machine.redis, machine.memcached) {
            (WorkloadProtocol::Redis, Some(ports), _) => {
                let address = if routes_itself { ports.cluster } else { ports.any };
                WorkloadConnection::Redis(redis::WorkloadRedisConnection::new(address, timeout))
            }
            (WorkloadProtocol::Memcached, _, Some(address)) => {
                WorkloadConnection::Memcached(WorkloadMemcachedConnection::new(address, timeout))
            }
            (WorkloadProtocol::Http | WorkloadProtocol::Redis | WorkloadProtocol::Memcached, ..) => {
                let endpoint = std::slice::from_ref(&machine.endpoint);
                let client = super::build_client(endpoint, Some(timeout), shared.token.as_ref())
                    .expect("endpoints were checked when the run began");
                WorkloadConnection::Http(if routes_itself { client.direct() } else { client })
            }
        };
        Self {
            shared: Arc::clone(shared),
            random: StdRng::seed_from_u64(shared.seed.wrapping_add(number as u64)),
            process: shared.allocate_process_id(),
            connections: shared.machines.iter().map(connect).collect(),
            route,
        }
    }

    /// Waits until the client is to act again. Returns `false` once the workload has stopped.
    pub(super) async fn wait_for_turn(&mut self) -> bool {
        if self.shared.part.is_some() {
            tokio::time::sleep(Duration::from_millis(self.random.random_range(0..=TURN_PAUSE_MS_MAX))).await;
        }
        !self.shared.is_stopped()
    }

    /// Returns whether the client may list keys, which needs forwarding because a page spans all shards.
    pub(super) fn may_list_keys(&self) -> bool {
        self.may_span_shards() && self.shared.protocol == WorkloadProtocol::Http
    }

    /// Returns whether a request may have keys of several shards: not if the client routes to leaders itself.
    pub(super) fn may_span_shards(&self) -> bool {
        !matches!(self.route, WorkloadNodeChoice::Leader(_))
    }

    pub(super) fn choose_key_number(&mut self) -> u64 {
        self.shared.keys.pick_key_and_rotate_if_used_up(self.random.random())
    }

    pub(super) fn choose_key(&mut self) -> String {
        let number = self.choose_key_number();
        self.shared.key_name(number)
    }

    /// Picks an action by weight, in percent.
    pub(super) fn pick_action<T: Copy>(&mut self, mix: &[(T, u32)]) -> T {
        let mut percent = self.random.random_range(0..100);
        for &(act, share) in mix {
            if percent < share {
                return act;
            }
            percent -= share;
        }
        unreachable!("the shares add up to a hundred")
    }

    /// Reads a key. Except over HTTP, each read is linearizable.
    pub(super) async fn read(&mut self, key: &str, mode: ReadMode) -> Result<Option<ObservedValue>, HistoryEventType> {
        let is_http = self.shared.protocol == WorkloadProtocol::Http;
        let mode = if is_http { mode } else { ReadMode::Linearizable };
        let asked = HistoryEventPayload { mode: Some(mode), ..HistoryEventPayload::default() };
        let (machine, begun) =
            self.pick_node_and_record_invoke(self.build_invocation(JepsenOpFunction::Read, key, asked));
        let read = self.connections[machine].get(key, mode).await;
        self.complete_operation(begun, key, read, false).await
    }

    /// Stores a value, with an optional ttl.
    pub(super) async fn write(&mut self, key: &str, value: u64, ttl_ms: Option<u64>) -> HistoryEventType {
        let asked = HistoryEventPayload { value: HistoryValue::One(value), ttl_ms, ..HistoryEventPayload::default() };
        let call = self.build_invocation(JepsenOpFunction::Write, key, asked);
        self.put_and_record(call, key, value, WritePrecondition::None).await.err().unwrap_or(HistoryEventType::Ok)
    }

    /// Stores a value if the key is still as the client `saw` it. Returns the key's value afterwards.
    pub(super) async fn cas(
        &mut self,
        key: &str,
        saw: Option<ObservedValue>,
        value: u64,
    ) -> Result<Option<ObservedValue>, HistoryEventType> {
        let pair = HistoryValue::Pair(saw.as_ref().map(|saw| saw.value), value);
        let revision = saw.as_ref().and_then(|saw| saw.revision);
        let asked = HistoryEventPayload { value: pair, revision, ..HistoryEventPayload::default() };
        let call = self.build_invocation(JepsenOpFunction::Cas, key, asked);
        self.put_and_record(call, key, value, saw.map_or(WritePrecondition::Absent, WritePrecondition::Unchanged)).await
    }

    pub(super) async fn add_set_element(&mut self, key: &str, element: u64) -> HistoryEventType {
        let asked = HistoryEventPayload { value: HistoryValue::One(element), ..HistoryEventPayload::default() };
        let call = self.build_invocation(JepsenOpFunction::Add, key, asked);
        self.put_and_record(call, key, element, WritePrecondition::None).await.err().unwrap_or(HistoryEventType::Ok)
    }

    async fn put_and_record(
        &mut self,
        call: Invocation,
        key: &str,
        value: u64,
        expected: WritePrecondition,
    ) -> Result<Option<ObservedValue>, HistoryEventType> {
        let (noted, ttl_ms) = (call.request.value.clone(), call.request.ttl_ms);
        let (machine, begun) = self.pick_node_and_record_invoke(call);
        let sized = (value, self.shared.value_bytes);
        let mut stored = self.connections[machine].put(key, sized, ttl_ms, expected).await;
        if let Ok(reply) = &mut stored {
            reply.payload.value = noted;
        }
        self.complete_operation(begun, key, stored, true).await
    }

    pub(super) async fn delete(&mut self, key: &str) {
        let (machine, begun) = self.pick_node_and_record_invoke(self.build_invocation(
            JepsenOpFunction::Delete,
            key,
            HistoryEventPayload::default(),
        ));
        let deleted = self.connections[machine].delete(key).await;
        drop(self.complete_operation(begun, key, deleted, true).await);
    }

    pub(super) async fn increment(&mut self, key: &str) {
        let (machine, begun) = self.pick_node_and_record_invoke(self.build_invocation(
            JepsenOpFunction::Increment,
            key,
            HistoryEventPayload::default(),
        ));
        let counted = self.connections[machine].increment(key).await;
        drop(self.complete_operation(begun, key, counted, true).await);
    }

    /// Increments under an idempotency key, and repeats the request at any node while its outcome is unknown. The
    /// history has all attempts as one operation, with the last reply.
    pub(super) async fn increment_with_repeats(&mut self, key: &str, number: u64) {
        let call = self.build_invocation(JepsenOpFunction::Increment, key, HistoryEventPayload::default());
        let (machine, begun) = self.pick_node_and_record_invoke(call);
        let idempotency_key = format!("{}{number}", self.shared.prefix);
        let attempt = |connection: &WorkloadConnection| {
            let client = connection.http_client().clone().with_idempotency_key(&idempotency_key);
            async move { WorkloadConnection::Http(client).increment(key).await }
        };
        let mut counted = attempt(&self.connections[machine]).await;
        let mut repeats = match &counted {
            Ok(_) => self.random.random_ratio(1, NEEDLESS_REPEAT_ONE_IN),
            Err(failure) => failure.kind == HistoryEventType::Info,
        };
        while repeats && !self.shared.is_stopped() {
            let machine = self.random.random_range(0..self.connections.len());
            // That a repeat has failed says nothing of the first attempt.
            match attempt(&self.connections[machine]).await {
                Ok(reply) => (counted, repeats) = (Ok(reply), false),
                Err(_) => tokio::time::sleep(REFUSAL_BACKOFF).await,
            }
        }
        drop(self.complete_operation(begun, key, counted, true).await);
    }

    pub(super) async fn read_counter(&mut self, key: &str) -> Result<Option<ObservedValue>, HistoryEventType> {
        let mode = ReadMode::Linearizable;
        let asked = HistoryEventPayload { mode: Some(mode), ..HistoryEventPayload::default() };
        let (machine, begun) =
            self.pick_node_and_record_invoke(self.build_invocation(JepsenOpFunction::Count, key, asked));
        let read = self.connections[machine].get(key, mode).await;
        self.complete_operation(begun, key, read, false).await
    }

    /// Builds an invocation by this client. `key` is empty for an operation that has no key.
    pub(super) fn build_invocation(
        &self,
        function: JepsenOpFunction,
        key: &str,
        request: HistoryEventPayload,
    ) -> Invocation {
        let key = Some(key.to_owned()).filter(|key| !key.is_empty());
        let request = HistoryEventPayload { part: self.shared.part.clone(), ..request };
        Invocation { process: self.process, function, key, request }
    }

    /// Records an invocation, and returns the client of the node that it is to go to.
    pub(super) fn begin_over_http(
        &mut self,
        function: JepsenOpFunction,
        key: &str,
        request: HistoryEventPayload,
    ) -> (Client, PendingInvocation) {
        let (machine, begun) = self.pick_node_and_record_invoke(self.build_invocation(function, key, request));
        (self.connections[machine].http_client().clone(), begun)
    }

    /// Records a result that has only a value.
    pub(super) async fn complete_with_value(
        &mut self,
        (begun, key): (PendingInvocation, &str),
        result: Result<HistoryValue, WorkloadOpFailure>,
        mutates: bool,
    ) {
        let shard = Some(self.shared.keys.shard_of_key(key));
        let result = result.map(|value| {
            let payload = HistoryEventPayload { value, shard, ..HistoryEventPayload::default() };
            WorkloadOpSuccess { payload, ..WorkloadOpSuccess::default() }
        });
        drop(self.complete_operation(begun, key, result, mutates).await);
    }

    pub(super) fn connection(&mut self, machine: usize) -> &mut WorkloadConnection {
        &mut self.connections[machine]
    }

    /// Chooses a machine, and records the invocation.
    pub(super) fn pick_node_and_record_invoke(&mut self, mut call: Invocation) -> (usize, PendingInvocation) {
        let reads_anywhere =
            !self.may_span_shards() && call.function == JepsenOpFunction::Read && self.random.random_bool(0.5);
        let machine = self.pick_machine(call.key.as_deref().filter(|_| !reads_anywhere));
        call.request.node = self.shared.machines[machine].node_id();
        (machine, self.shared.recorder.invoke(call))
    }

    /// Chooses a machine. A client that routes to leaders itself takes that of `key`, if it knows it.
    pub(super) fn pick_machine(&mut self, key: Option<&str>) -> usize {
        let machine = match &self.route {
            WorkloadNodeChoice::Fixed(machine) => Some(*machine),
            WorkloadNodeChoice::Any => None,
            WorkloadNodeChoice::Leader(leaders) => {
                let leader = key.and_then(|key| leaders.get(key));
                let leads = |machine: &JepsenNodeEndpoints| machine.node_id().as_ref() == leader;
                leader.and_then(|_| self.shared.machines.iter().position(leads))
            }
        };
        let machine = machine.unwrap_or_else(|| self.random.random_range(0..self.connections.len()));
        self.usually_swap_spare_for_member(machine)
    }

    /// Returns `machine` if its node is a member, otherwise usually a member: unanswerable requests test little.
    fn usually_swap_spare_for_member(&mut self, machine: usize) -> usize {
        if self.shared.machines[machine].node_id().is_some() || self.random.random_range(0..NON_MEMBER_ONE_IN) == 0 {
            return machine;
        }
        let members = self.shared.member_indexes();
        if members.is_empty() {
            return machine;
        }
        members[self.random.random_range(0..members.len())]
    }

    /// Records how an operation ended, and learns who leads its key. Returns the value that the operation observed.
    pub(super) async fn complete_operation(
        &mut self,
        begun: PendingInvocation,
        key: &str,
        said: Result<WorkloadOpSuccess, WorkloadOpFailure>,
        mutates: bool,
    ) -> Result<Option<ObservedValue>, HistoryEventType> {
        self.update_leader(key, said.as_ref().map_or_else(|failure| failure.leader, |reply| reply.leader));
        let (recorder, counts) = (&self.shared.recorder, &self.shared.counts);
        let WorkloadOpFailure { kind, why, current, .. } = match said {
            Ok(WorkloadOpSuccess { mut payload, observed, .. }) => {
                if self.shared.protocol != WorkloadProtocol::Http && !key.is_empty() {
                    payload.shard = Some(self.shared.keys.shard_of_key(key));
                }
                recorder.complete(begun, Completion::Ok(payload));
                counts.ok.fetch_add(1, Ordering::Relaxed);
                return Ok(observed);
            }
            Err(failure) => failure,
        };
        if mutates && kind == HistoryEventType::Info {
            recorder.complete(begun, Completion::Info(why));
            counts.info.fetch_add(1, Ordering::Relaxed);
            self.process = self.shared.allocate_process_id();
            return Err(HistoryEventType::Info);
        }
        // Reads have no effect, so an unanswered one is a `fail`.
        if let Some(current) = current {
            self.record_failed_condition(begun, why, *current);
            return Err(HistoryEventType::Fail);
        }
        recorder.complete(begun, Completion::Fail(why));
        counts.fail.fetch_add(1, Ordering::Relaxed);
        // Back off: an immediate retry would be rejected too.
        tokio::time::sleep(REFUSAL_BACKOFF).await;
        Err(HistoryEventType::Fail)
    }

    /// Records that an operation's condition did not hold, and the `current` state that it found instead.
    pub(super) fn record_failed_condition(&self, begun: PendingInvocation, why: String, current: HistoryEventPayload) {
        self.shared.recorder.complete(begun, Completion::Refused(why, current));
        self.shared.counts.fail.fetch_add(1, Ordering::Relaxed);
    }

    /// Updates a key's leader from a response or a redirect, and forgets it after a timeout.
    fn update_leader(&mut self, key: &str, leader: Option<LeaderHintFromReply>) {
        let WorkloadNodeChoice::Leader(leaders) = &mut self.route else { return };
        if CACHED_LEADERS_MAX <= leaders.len() {
            leaders.clear();
        }
        let leader = match leader {
            Some(LeaderHintFromReply::Node(node)) => Some(node),
            Some(LeaderHintFromReply::At(address)) => {
                let mut machines = self.shared.machines.iter();
                let is_it = |it: &&JepsenNodeEndpoints| it.redis.is_some_and(|it| it.cluster == address);
                machines.find(is_it).and_then(JepsenNodeEndpoints::node_id)
            }
            None => None,
        };
        match leader {
            Some(leader) => drop(leaders.insert(key.to_owned(), leader)),
            None => drop(leaders.remove(key)),
        }
    }
}
