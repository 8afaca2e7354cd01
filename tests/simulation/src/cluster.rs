//! Machines, a network, clients, and what is checked of the cluster as a whole.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{ClusterId, LogPosition, NodeId, ShardId};
use steadfast_raft::node::NodeTuning;
use steadfast_raft::node::api::{BootstrapRequest, LocalShardStatus, ReplicaStateHash};
use steadfast_raft::sys::runtime;
use steadfast_state::entry::eviction::EvictionPolicy;
use tokio::time::{Instant, sleep, timeout};

use super::client::SimKeyNames;
use super::machine::{FaultyNetwork, LogTimeTracker};
use crate::bank::{BankClient, SimBankHistory, TELLERS};
use crate::client::{CLIENTS, KEYS, SimClient};
use crate::history::{HistoryRecord, SimHistory, SimReadFreshness, SimRequest};
use crate::ledger::{ClerkRole, SimLedger};
use crate::machine::{SimMachine, machine_of_node, peer_address};
use crate::trace::{FinishedTrace, SimTrace};

/// How long a cluster without faults may take until every node serves again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the replicas of an idle cluster may take to become equal.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Most shards that hold keys: each costs as much as a cluster of one.
const SHARDS_MAX: u32 = 6;
/// How many replicas each of them has.
const REPLICAS: u32 = 3;
/// One seed in this many has nodes with too little memory.
const EVICTS_EVERY: u64 = 3;
/// Bytes that each of them may hold: about half of what clients write.
const MEMORY_BYTES_MAX: u64 = 12_000;
/// Longest pause of the clerk that runs throughout, in milliseconds.
const CLERK_PAUSE_MS_MAX: u64 = 200;
/// How often the cluster is polled.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(crate) struct SimCluster {
    pub(crate) machines: Arc<[SimMachine]>,
    pub(crate) network: Arc<FaultyNetwork>,
    pub(crate) history: Arc<SimHistory>,
    pub(crate) keys: Arc<SimKeyNames>,
    pub(crate) bank: Arc<SimBankHistory>,
    pub(crate) ledger: Arc<SimLedger>,
    seed: u64,
    /// How many machines bootstrap the cluster. The others are spares that can join.
    founders: usize,
    /// How many shards hold the keys.
    pub(crate) shards: u32,
    /// Whether nodes have too little memory, so that keys with a TTL are evicted early.
    pub(crate) evicts: bool,
    /// The highest eviction count that a node has reported.
    evicted: AtomicU64,
    trace: SimTrace,
    stop: Arc<AtomicBool>,
    notes: Mutex<Vec<String>>,
    problems: Mutex<Vec<String>>,
    /// The cluster id that `init` returned.
    founded: Mutex<Option<ClusterId>>,
    hashes: Mutex<BTreeMap<(ShardId, LogPosition), u128>>,
    timekeeping: Mutex<BTreeMap<u32, LogTimeTracker>>,
    /// Where operators last wanted each shard to be led.
    pub(crate) chosen: Mutex<BTreeMap<ShardId, NodeId>>,
    /// How many clients there have been.
    clients: AtomicUsize,
}

impl SimCluster {
    /// Returns machines without processes, including this many `spares`. `keeps`: whether to keep the trace's lines.
    pub(crate) fn new(seed: u64, keeps: bool, spares: usize) -> Self {
        let trace = SimTrace::new(keeps);
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let evicts = seed % EVICTS_EVERY == 2;
        let memory_bytes_max = evicts.then_some(MEMORY_BYTES_MAX);
        let settings = NodeTuning { memory_bytes_max, ..random_settings(&mut random) };
        let network = Arc::new(FaultyNetwork::new(&mut random));
        let founders = if random.random_bool(0.25) { 5 } else { 3 };
        let count = founders + spares;
        let shards = random.random_range(1..=SHARDS_MAX);
        let machines: Arc<[_]> = (0..count)
            .map(|index| SimMachine::new((index, count), random.random(), &network, &trace, &settings))
            .collect();
        for machine in machines.iter() {
            machine.clock.skew_ms.store(random.random_range(-5_000..5_000), Ordering::Relaxed);
        }
        let (history, keys) = (Arc::new(SimHistory::new(&trace)), Arc::new(SimKeyNames::new(shards)));
        Self {
            ledger: Arc::new(SimLedger::new(&machines, &history, &keys)),
            machines,
            network,
            history,
            keys,
            bank: Arc::default(),
            seed,
            founders,
            shards,
            evicts,
            evicted: AtomicU64::new(0),
            trace,
            stop: Arc::default(),
            notes: Mutex::default(),
            problems: Mutex::default(),
            founded: Mutex::default(),
            hashes: Mutex::default(),
            timekeeping: Mutex::default(),
            chosen: Mutex::default(),
            clients: AtomicUsize::new(0),
        }
    }

    /// Draws one of all shards, the meta shard among them.
    pub(crate) fn random_shard(&self, random: &mut Xoshiro256PlusPlus) -> ShardId {
        ShardId(random.random_range(0..=self.shards))
    }

    pub(crate) fn add_note(&self, what: &str) {
        self.trace.record(format_args!("{what}"));
        self.notes.lock().push(format!("{:>6} {what}", self.history.now_ms()));
    }

    pub(crate) fn report_violation(&self, what: String) {
        self.add_note(&format!("PROBLEM {what}"));
        self.problems.lock().push(what);
    }

    pub(crate) fn report_if_error(&self, done: Result<(), String>) {
        if let Err(why) = done {
            self.report_violation(why);
        }
    }

    pub(crate) fn notes(&self) -> Vec<String> {
        self.notes.lock().clone()
    }

    pub(crate) fn violations(&self) -> Vec<String> {
        self.problems.lock().clone()
    }

    pub(crate) fn finish_trace(&self) -> FinishedTrace {
        self.trace.finish()
    }

    /// Returns, by shard, the intervals of true time in which decision 5 guarantees nothing about TTLs.
    pub(crate) fn ttl_unguaranteed_intervals(&self) -> BTreeMap<u32, Vec<(u64, u64)>> {
        let now_ms = self.history.now_ms();
        let timekeeping = self.timekeeping.lock();
        timekeeping.iter().map(|(&shard, it)| (shard, it.unguaranteed_intervals(now_ms))).collect()
    }

    /// `None`: its nodes have enough memory.
    pub(crate) fn has_evicted(&self) -> Option<bool> {
        self.evicts.then(|| 0 < self.evicted.load(Ordering::Relaxed))
    }

    pub(crate) fn snapshot_count(&self) -> usize {
        self.machines.iter().map(SimMachine::snapshot_count).sum()
    }

    /// Returns the cluster that a machine belongs to, if there is one and it can tell.
    fn cluster_id_of(&self, machine: &SimMachine) -> Option<ClusterId> {
        Some(machine.node()?.status().cluster().member?.0)
    }

    /// Checks that there is one cluster, and all belong to it.
    pub(crate) fn check_single_cluster(&self) {
        let founded = *self.founded.lock();
        for machine in self.machines.iter() {
            let cluster = self.cluster_id_of(machine);
            if cluster != founded {
                let m = machine.index + 1;
                self.report_violation(format!("m{m} is of {cluster:?}, not of {founded:?}"));
            }
        }
    }

    /// Asks a machine to bootstrap the cluster, or to resume that.
    pub(crate) async fn bootstrap_via(&self, machine: &SimMachine, patience: Duration) -> Result<(), String> {
        let process = machine.process().ok_or("nothing runs there")?;
        let nodes = (0..self.founders).map(peer_address).collect();
        let request = BootstrapRequest { nodes, shards: self.shards, replicas: REPLICAS };
        let asking = async { process.node.admin().init_cluster(request, Instant::now() + patience).await };
        let response = timeout(patience, process.freezer.clone().run(asking)).await;
        let response = response.map_err(|_late| "no answer")?.map_err(|error| error.to_string())?;
        let known = *self.founded.lock().get_or_insert(response.cluster);
        if known != response.cluster {
            self.report_violation(format!("{} was founded beside {known}", response.cluster));
        }
        Ok(())
    }

    /// Enables eviction of keys with a TTL, if this run evicts.
    pub(crate) async fn set_eviction(&self) {
        if !self.evicts {
            return;
        }
        loop {
            let node = self.machines[0].node();
            let deadline = Instant::now() + Duration::from_secs(5);
            let Some(node) = node else { return self.report_violation("nothing runs there".into()) };
            match node.settings().set_eviction_policy(EvictionPolicy::VolatileLru, deadline).await {
                Ok(_) => return,
                Err(error) => self.add_note(&format!("the policy is not set yet: {error}")),
            }
        }
    }

    /// Starts the clients. They run until [`SimCluster::finish`].
    pub(crate) fn start_clients(&self) -> Vec<runtime::Task<()>> {
        let client = |_| runtime::spawn(self.new_client().run(Arc::clone(&self.stop)));
        let teller = |number| {
            let who = (number, self.seed);
            let teller = BankClient::new(who, &self.machines, &self.history, &self.bank);
            runtime::spawn(teller.run(Arc::clone(&self.stop)))
        };
        let (ledger, stop) = (Arc::clone(&self.ledger), Arc::clone(&self.stop));
        let clerk = runtime::spawn(ledger.run_clerk(self.seed, ClerkRole::Any, CLERK_PAUSE_MS_MAX, stop));
        (0..CLIENTS).map(client).chain((0..TELLERS).map(teller)).chain([clerk]).collect()
    }

    /// Returns one more client. Those of [`SimCluster::start_clients`] are the first.
    pub(crate) fn new_client(&self) -> SimClient {
        let number = self.clients.fetch_add(1, Ordering::Relaxed);
        SimClient::new((number, self.seed), &self.machines, &self.history, &self.keys)
    }

    pub(crate) async fn poll_forever(self: Arc<Self>) {
        loop {
            self.poll_once().await;
            sleep(LOOK_INTERVAL).await;
        }
    }

    async fn poll_once(&self) {
        let now_ms = self.history.now_ms();
        self.track_log_time(now_ms);
        for machine in self.machines.iter() {
            self.compare_hashes(machine).await;
            let removed = machine.node().map(|node| node.status().removed_key_counts());
            self.evicted.fetch_max(removed.map_or(0, |it| it.evicted), Ordering::Relaxed);
        }
    }

    fn track_log_time(&self, now_ms: u64) {
        let mut timekeeping = self.timekeeping.lock();
        for node in self.machines.iter().filter_map(SimMachine::node) {
            for LocalShardStatus { shard, voters, .. } in node.status().cluster().shards {
                if !voters.is_empty() {
                    let members = voters.iter().map(|&node| machine_of_node(node)).collect();
                    let new = || LogTimeTracker::new(members, now_ms);
                    timekeeping.entry(shard.0).or_insert_with(new);
                }
            }
        }
        for shard in timekeeping.values_mut() {
            shard.sample(now_ms, &self.machines, &self.network);
        }
    }

    /// Checks that the replicas on a machine have what every other had at the same position
    /// (invariant 3). Returns how far each is.
    pub(crate) async fn compare_hashes(&self, machine: &SimMachine) -> BTreeMap<ShardId, LogPosition> {
        let mut positions = BTreeMap::new();
        let Some(node) = machine.node() else { return positions };
        for LocalShardStatus { shard, .. } in node.status().cluster().shards {
            let Some(ReplicaStateHash { applied: Some(position), hash, .. }) = node.admin().state_hash(shard).await
            else {
                continue;
            };
            let known = *self.hashes.lock().entry((shard, position)).or_insert(hash);
            if known != hash {
                let m = machine.index + 1;
                self.report_violation(format!("{shard} on m{m} is not as elsewhere at {position}"));
            }
            positions.insert(shard, position);
        }
        positions
    }

    /// Checks that a cluster without faults serves every key at every node, in time.
    pub(crate) async fn check_all_keys_served(&self) {
        let begun = Instant::now();
        let mut client = self.new_client();
        for (index, machine) in self.machines.iter().enumerate() {
            let served = timeout(RECOVERY_TIMEOUT, async {
                for key in 0..KEYS {
                    while !self.try_read_key(&mut client, machine, key).await {
                        sleep(LOOK_INTERVAL).await;
                    }
                }
            });
            if served.await.is_err() {
                let status = machine.node().map(|node| node.status().cluster().shards);
                self.report_violation(format!("m{} does not serve again: {status:?}", index + 1));
            }
        }
        self.add_note(&format!("served again after {} ms", begun.elapsed().as_millis()));
    }

    pub(crate) async fn try_read_key(&self, client: &mut SimClient, machine: &SimMachine, key: usize) -> bool {
        let Some(process) = machine.process() else { return false };
        let ask = SimRequest::Read { freshness: SimReadFreshness::Linearizable };
        client.send_and_record(process, key, ask, Duration::from_secs(2)).await
    }

    pub(crate) async fn check_nothing_is_prepared(&self, machine: &SimMachine) {
        if !self.ledger.is_readable_at(machine).await {
            self.report_violation(format!("m{} cannot read all accounts with all well", machine.index + 1));
        }
    }

    pub(crate) async fn stop_clients(&self, clients: Vec<runtime::Task<()>>) {
        self.stop.store(true, Ordering::Relaxed);
        for client in clients {
            if let Err(error) = client.await {
                self.report_violation(format!("a client ended badly: {error}"));
            }
        }
    }

    /// Ends the clients, reads every key through every node, and compares the replicas.
    pub(crate) async fn finish(&self, clients: Vec<runtime::Task<()>>) -> Vec<HistoryRecord> {
        self.stop_clients(clients).await;
        let mut client = self.new_client();
        for machine in self.machines.iter() {
            self.check_nothing_is_prepared(machine).await;
            for key in 0..KEYS {
                if !self.try_read_key(&mut client, machine, key).await {
                    let m = machine.index + 1;
                    self.report_violation(format!("m{m} cannot read key {key} with all well"));
                }
            }
        }
        self.check_single_cluster();
        if timeout(SETTLE_TIMEOUT, self.wait_for_convergence()).await.is_err() {
            self.report_violation("the replicas do not become equal".into());
        }
        for machine in self.machines.iter() {
            self.report_if_error(machine.stop().await);
        }
        self.history.take_records()
    }

    /// Waits until all replicas of each shard have applied the same, and compares them.
    async fn wait_for_convergence(&self) {
        loop {
            let mut replicas: BTreeMap<ShardId, Vec<LogPosition>> = BTreeMap::new();
            for machine in self.machines.iter() {
                for (shard, position) in self.compare_hashes(machine).await {
                    replicas.entry(shard).or_default().push(position);
                }
            }
            // Those of now: a replica that was lost during bootstrap is replaced afterwards.
            let nodes = self.machines.iter().filter_map(SimMachine::node);
            let statuses: Vec<_> = nodes.flat_map(|node| node.status().cluster().shards).collect();
            let members = |shard: &ShardId| {
                statuses.iter().filter(|it| it.shard == *shard).map(|it| it.voters.len()).max().unwrap_or(0)
            };
            let equal = |(shard, positions): (&ShardId, &Vec<LogPosition>)| {
                positions.len() == members(shard) && positions.iter().all(|&position| position == positions[0])
            };
            if replicas.len() == self.timekeeping.lock().len() && replicas.iter().all(equal) {
                return;
            }
            sleep(LOOK_INTERVAL).await;
        }
    }
}

/// Draws settings that make the log rotate within a run.
fn random_settings(random: &mut Xoshiro256PlusPlus) -> NodeTuning {
    NodeTuning {
        segment_bytes: [256, 512, 1024][random.random_range(0..3)] << 10,
        segments_max: random.random_range(2..5),
        log_memory_bytes_max: [512, 1024, 4096][random.random_range(0..3)] << 10,
        busy_requests_min: [1, 2, 8][random.random_range(0..3)],
        ..NodeTuning::default()
    }
}
