//! State shared by a port's connections.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use steadfast_client::api::activity::ClientProtocol;
use steadfast_config::{PipelineOrder, RedisTimeout};
use steadfast_raft::node::api::{ReadConsistency, WriteTimings};
use steadfast_service::Node;
use steadfast_service::commands::placement::CallPlacement;
use steadfast_service::keys::blocking::BlockedClientQueues;
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::Failure;
use steadfast_state::permissions::find_subcommand;
use tokio::time::Instant;

use super::capacity::RedisPortMemoryBudgets;
use super::client_id::ClientIdRange;
use super::clients::{RedisClientInfo, RedisClientRegistry};
use super::cluster::{RedisClusterTopology, RedisRole};
use super::counters::PerThreadCounters;
use super::majority::MajorityWatch;
use super::monitor::MonitorRegistry;
use super::pause::ClientPause;
use super::rates::RecentRates;
use super::reply::read_error_reply;
use super::script_calls::ScriptCallReporter;
use super::sentinel::Sentinel;
use super::slow_commands::{SlowCommands, SlowlogSettings};
use super::tracking::redirect::RemoteRedirects;
use super::tracking::table::TrackingTable;
use super::traffic::TrafficCounters;
use crate::access::{Authenticator, ClientLogin};
use crate::listener::{ConnectionLimitPolicy, ConnectionTable};
use crate::memory::ClientMemoryPools;
use crate::slow_request::RequestTiming;

/// Most keys that blocked clients wait for, per connection that the port allows.
const WAITS_PER_CONNECTION: usize = 10;
const TOO_MANY_CLIENTS: &[u8] = b"-ERR max number of clients reached\r\n";
const TOO_MANY_MEMCACHED_CLIENTS: &[u8] = b"ERROR Too many open connections\r\n";

#[derive(Clone, Copy, Debug)]
pub(crate) struct RedisPortSettings<'a> {
    pub(crate) is_for_cluster_clients: bool,
    pub(crate) files: Option<u64>,
    pub(crate) memory: &'a ClientMemoryPools,
    pub(crate) timeout: RedisTimeout,
}

#[derive(Debug)]
pub(crate) struct RedisPortState {
    /// The port's protocol: Redis or memcached.
    pub(super) protocol: ClientProtocol,
    /// The node, with full rights. Client requests use the node handle of their login.
    pub(crate) node: Node,
    pub(crate) authenticator: Arc<Authenticator>,
    pub(super) is_for_cluster_clients: bool,
    /// Present on the Redis ports, whose clients can go to another node.
    majority: Option<Arc<MajorityWatch>>,
    /// Present on the plain port.
    pub(super) sentinel: Option<Arc<Sentinel>>,
    pub(super) monitors: Arc<MonitorRegistry>,
    pub(super) pause: ClientPause,
    pub(crate) traffic: TrafficCounters,
    pub(super) rates: Mutex<RecentRates>,
    pub(crate) number: u16,
    pub(crate) clients: Arc<RedisClientRegistry>,
    pub(crate) connections: Arc<ConnectionTable>,
    pub(super) wait_queues: Arc<BlockedClientQueues>,
    pub(super) capacity: Arc<RedisPortMemoryBudgets>,
    pub(super) tracking: Arc<TrackingTable>,
    pub(super) redirects: RemoteRedirects,
    pub(super) timeout: RedisTimeout,
    pub(crate) idle_timeout: Option<Duration>,
    /// Whether `MSET` and the like are [split](super::split) although they could be atomic.
    pub(crate) splits_multi_key: bool,
    pub(crate) order: PipelineOrder,
    /// How a new connection reads: linearizably, or by lease.
    pub(crate) consistency: ReadConsistency,
    pub(crate) began: Instant,
    pub(crate) counters: Arc<PerThreadCounters>,
    /// What `INFO` subtracts from the counts that go on after `CONFIG RESETSTAT`.
    pub(super) counts_at_reset: Mutex<[u64; 7]>,
    slow_commands: Mutex<SlowCommands>,
    /// Commands quicker than this are not recorded in `slow_commands`, and need not take its lock.
    slow_from_us: AtomicU64,
}

impl RedisPortState {
    #[cfg(test)]
    pub(crate) fn new(
        node: &Node,
        authenticator: Arc<Authenticator>,
        number: u16,
        settings: RedisPortSettings<'_>,
    ) -> Self {
        Self::for_protocol(ClientProtocol::Redis, node, authenticator, number, settings)
    }

    pub(crate) fn for_protocol(
        protocol: ClientProtocol,
        node: &Node,
        authenticator: Arc<Authenticator>,
        number: u16,
        settings: RedisPortSettings<'_>,
    ) -> Self {
        let RedisPortSettings { is_for_cluster_clients, files, memory, timeout } = settings;
        let refusal = if protocol == ClientProtocol::Memcached { TOO_MANY_MEMCACHED_CLIENTS } else { TOO_MANY_CLIENTS };
        let connections = ConnectionTable::new(files, memory, ConnectionLimitPolicy::Reject(refusal));
        let waits_max = WAITS_PER_CONNECTION * connections.connections_max as usize;
        let node = if is_for_cluster_clients { node.for_cluster_clients() } else { node.clone() };
        let capacity = Arc::new(RedisPortMemoryBudgets::new(memory, node.keys().unread_reply_bytes()));
        let mut slow_commands = SlowCommands::default();
        Self {
            protocol,
            authenticator,
            is_for_cluster_clients,
            majority: None,
            sentinel: None,
            monitors: Arc::default(),
            pause: ClientPause::default(),
            traffic: TrafficCounters::default(),
            rates: Mutex::default(),
            number,
            clients: Arc::default(),
            connections,
            wait_queues: BlockedClientQueues::new(node.clone(), waits_max, timeout.duration),
            tracking: TrackingTable::new(&capacity, memory.limit_bytes),
            redirects: RemoteRedirects::new(&capacity),
            capacity,
            timeout,
            idle_timeout: None,
            splits_multi_key: false,
            // Cluster clients spread a pipeline over the nodes themselves.
            order: if is_for_cluster_clients { PipelineOrder::Shard } else { PipelineOrder::Connection },
            began: Instant::now(),
            consistency: ReadConsistency::Linearizable,
            counters: Arc::new(PerThreadCounters::new(node.threads().count())),
            counts_at_reset: Mutex::default(),
            slow_from_us: slow_commands.settings_mut().recorded_from_us().into(),
            slow_commands: slow_commands.into(),
            node,
        }
    }

    /// Returns when a client that sends nothing from now on is disconnected.
    pub(crate) fn idle_deadline(&self) -> Option<Instant> {
        self.idle_timeout.map(|timeout| Instant::now() + timeout)
    }

    #[cfg(test)]
    pub(crate) fn held_bytes(&self) -> usize {
        self.capacity.held_bytes()
    }

    /// Returns the deadline of a command that starts now.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout.duration
    }

    /// Has `watch` close this port's connections while they are better off at another node.
    pub(crate) fn watch_majority(&mut self, watch: &Arc<MajorityWatch>) {
        watch.add_port(&self.clients);
        self.majority = Some(Arc::clone(watch));
    }

    /// Serves Sentinel clients that ask for the master `name`. They reach this port at `address`. Connections that
    /// come in at `sentinel_port` see nothing but a Sentinel.
    pub(crate) fn start_sentinel(&mut self, name: &str, address: &str, sentinel_port: Option<u16>) {
        let majority = self.majority.clone().expect("the majority is watched first");
        // An offset also holds if both ports are mapped alike, as by a container.
        let offset = sentinel_port.map_or(0, |number| number.wrapping_sub(self.number));
        self.node.status().advertise_redis_address(address.to_owned(), offset);
        self.sentinel = Some(Sentinel::start(&self.node, name, sentinel_port, majority));
    }

    /// Whether the port lacks node groups although the cluster may have recorded them, or is about to.
    pub(super) fn awaits_groups(&self) -> bool {
        self.is_for_cluster_clients && self.node.regroupings() == 0
    }

    /// Catches up with the first groups. By provisional ones, a master that has just started would count too few keys.
    pub(super) async fn sync_groups(&self) -> Result<(), Failure> {
        if self.awaits_groups() { self.sync_cluster_map().await } else { Ok(()) }
    }

    pub(super) fn role(&self) -> RedisRole {
        if self.is_for_cluster_clients {
            RedisClusterTopology::new(&self.node).own_role()
        } else {
            RedisRole::Master { replicas: Vec::new() }
        }
    }

    pub(super) fn sample_rates(&self) {
        let bytes = |counter: &AtomicUsize| counter.load(Relaxed) as u64;
        let TrafficCounters { input_bytes, output_bytes } = &self.traffic;
        self.rates.lock().sample([self.counters.total_calls(), bytes(input_bytes), bytes(output_bytes)]);
    }

    /// Whether the port sends clients away, because the node has lost its majority or is unfit.
    pub(super) fn sends_clients_away(&self) -> bool {
        self.majority.is_some() && self.node.status().sends_clients_away()
    }

    /// Whether a connection [closes](super::wire) in place of an error that says a shard is unavailable. Clients of Redis
    /// Cluster know such errors, and a node that is in no cluster must be able to say so.
    pub(super) fn closes_in_outage(&self) -> bool {
        self.timeout.closes_connection && !self.is_for_cluster_clients && self.node.cluster_id().is_some()
    }

    pub(super) fn client_ids(&self) -> ClientIdRange {
        ClientIdRange::new(self.node.id(), self.node.boot(), self.is_for_cluster_clients)
    }

    pub(super) fn slow_commands(&self) -> MutexGuard<'_, SlowCommands> {
        self.slow_commands.lock()
    }

    pub(super) fn change_slowlog_settings(&self, change: impl FnOnce(&mut SlowlogSettings)) {
        let mut slow_commands = self.slow_commands();
        change(slow_commands.settings_mut());
        self.slow_from_us.store(slow_commands.settings_mut().recorded_from_us(), Relaxed);
    }

    /// Records the results and the duration of a batch of calls.
    pub(super) fn record_command_stats(
        &self,
        calls: &[RedisCall],
        outputs: &[RedisReply],
        client: &RedisClientInfo,
        (took, stages): (Duration, Option<WriteTimings>),
    ) {
        let last = calls.last().and_then(|call| Some((CommandSpec::by_number(call.operation)?, &call.args)));
        let subcommand = last
            .filter(|(it, _)| it.has_subcommands())
            .and_then(|(it, args)| find_subcommand(it.synopsis, args.first()?));
        client.note_command(last.map_or("", |(it, _)| it.name), subcommand);
        self.counters.of_this_thread().count_batch(calls, outputs, took);
        if Duration::from_micros(self.slow_from_us.load(Relaxed)) <= took {
            let timing = RequestTiming { at_ms: self.node.wall_ms(), took, stages };
            self.slow_commands().record_latency(calls, client, timing, |call| self.crosses_shards(call));
        }
    }

    /// Adds a connection command to the slow log, if it was slow.
    pub(super) fn record_slow_command(
        &self,
        name: &'static str,
        args: &[Bytes],
        client: &RedisClientInfo,
        took: Duration,
    ) {
        if Duration::from_micros(self.slow_from_us.load(Relaxed)) <= took {
            let timing = RequestTiming { at_ms: self.node.wall_ms(), took, stages: None };
            self.slow_commands().record_connection_command(name, args, client, timing);
        }
    }

    /// Returns a login whose scripts' commands reach this port's monitors and counters, and the audit log.
    pub(super) fn reporting_script_calls(&self, login: ClientLogin) -> ClientLogin {
        ScriptCallReporter::attach(
            login,
            &self.authenticator,
            Some((Arc::clone(&self.monitors), Arc::clone(&self.counters))),
        )
    }

    /// Whether a call needs several shards, or is a script that has needed them.
    pub(super) fn crosses_shards(&self, call: &RedisCall) -> bool {
        call.slot()
            .is_some_and(|slot| self.node.commands().call_placement_fn()(call, slot) == CallPlacement::SeveralShards)
    }

    /// Catches up with the cluster map. It has the function libraries, from which an `FCALL` takes its code when it is parsed.
    pub(super) async fn sync_cluster_map(&self) -> Result<(), Failure> {
        let synced = self.node.settings().confirm_latest(self.deadline()).await;
        synced.map_err(|error| read_error_reply(&error))
    }
}
