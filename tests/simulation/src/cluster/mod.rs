//! Machines and their network, and what is checked of the cluster as a whole.
//!
//! The words of a script's `cluster` line, with their defaults:
//!
//! | Word | Meaning |
//! |---|---|
//! | `seed=1` | all randomness of the nodes, their disks and their network |
//! | `nodes=1 shards=1 replicas=3 spares=0 zones=0` | the shape; spares are machines that may join |
//! | `latency_ms=1 sync_ms=1` | the longest that a message and a sync usually take; only with `latency_ms=0` do nodes count as near |
//! | `clocks_ms=0,0,0` | by how much each wall clock is off |
//! | `failed_inits=0` | how often machines crash during the bootstrap |
//! | | With the setting `cluster_size`, nobody bootstraps the cluster, and the spares join at once. |
//! | `memory_max segment_bytes segments_max log_memory_bytes_max busy_requests_min` | limits below what settings allow |
//! | `borrows` | A cache may borrow half of `memory_max` more, and the processes are [short of memory](resident) at times. |
//! | `slow_scripts` | no script ends within its brief run |
//! | `token` | Clients must log in. |
//! | `registers` | The clients of [`crate::registers`] run too. |
//! | `settles` | The run ends with a quiet minute, in which leadership must settle. |

pub(crate) mod bootstrap;
pub(crate) mod leaders;
mod log_time;
pub(crate) mod machine;
mod network;
mod resident;
pub(crate) mod trace;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rand::rngs::Xoshiro256PlusPlus;
use rand::seq::IteratorRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::limits::ScriptLimits;
use steadfast_codec::types::{ClusterId, LogPosition, NodeId, ShardId};
use steadfast_io::transport::token::ClusterToken;
use steadfast_raft::node::NodeTuning;
use steadfast_raft::node::api::{LocalShardStatus, ReplicaStateHash};
use steadfast_server::simulated::SimulatedSettings;
use steadfast_service::Node;
use tokio::time::sleep;

use self::log_time::LogTimeTracker;
use self::machine::{MachineSetup, ServerMachine, host_name, machine_of_node};
use self::network::FaultyNetwork;
use self::trace::SimTrace;
use crate::registers::client::SimKeyNames;
use crate::registers::history::SimHistory;
use crate::registers::ledger::SimLedger;
use crate::script::{CLUSTER, NamedWords, SETTINGS, Script};

pub(crate) const CLUSTER_TOKEN: &str = "the-token-of-the-nodes";
/// How often the cluster is polled.
pub(crate) const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// At one poll in so many, the replicas are compared.
const COMPARE_EVERY: u64 = 5;

#[derive(Debug)]
pub(crate) struct SimCluster {
    pub(crate) options: NamedWords,
    pub(crate) seed: u64,
    pub(crate) machines: Arc<[ServerMachine]>,
    pub(crate) network: Arc<FaultyNetwork>,
    /// How many machines bootstrap the cluster. The others are spares that can join.
    founders: usize,
    /// How many shards hold the keys.
    pub(crate) shards: u32,
    pub(crate) trace: SimTrace,
    notes: Mutex<Vec<String>>,
    problems: Mutex<Vec<String>>,
    /// The cluster id that `init` returned.
    founded: Mutex<Option<ClusterId>>,
    hashes: Mutex<BTreeMap<(ShardId, LogPosition), u128>>,
    timekeeping: Mutex<BTreeMap<u32, LogTimeTracker>>,
    /// The node that has last lost its disk.
    pub(crate) lost: Mutex<Option<NodeId>>,
    /// Where operators last wanted each shard to be led.
    pub(crate) chosen: Mutex<BTreeMap<ShardId, NodeId>>,

    // Of the registers. The history also orders the events of all other clients.
    pub(crate) history: Arc<SimHistory>,
    pub(crate) keys: Arc<SimKeyNames>,
    pub(crate) ledger: Arc<SimLedger>,
    pub(crate) stop: Arc<AtomicBool>,
    /// How many clients there have been.
    pub(crate) clients: AtomicUsize,
}

fn machine_setup(script: &Script, machine: usize, sync_latency: Duration) -> MachineSetup {
    let (options, mut settings) = (script.options(CLUSTER), script.options(SETTINGS));
    settings.0.extend(machine.checked_rem(options.number("zones", 0)).map(|zone| format!("zone=z{zone}")));
    let settings = SimulatedSettings::new(&host_name(machine), settings.pairs()).expect("the settings are valid");
    let usual = settings.tuning();
    // Scripts run in real time, and on a busy machine the usual limit would end some, so that a seed would not repeat.
    let brief_time_max = if options.has("slow_scripts") { Duration::ZERO } else { Duration::from_millis(500) };
    let tuning = NodeTuning {
        memory_bytes_max: options.has("memory_max").then(|| options.number("memory_max", 0)).or(usual.memory_bytes_max),
        lendable_bytes: if options.has("borrows") { options.number("memory_max", 0) / 2 } else { 0 },
        segment_bytes: options.number("segment_bytes", 256 << 10),
        segments_max: options.has("segments_max").then(|| options.number("segments_max", 0)).or(usual.segments_max),
        log_memory_bytes_max: options.number("log_memory_bytes_max", usual.log_memory_bytes_max),
        busy_requests_min: options.number("busy_requests_min", usual.busy_requests_min),
        script_limits: ScriptLimits { brief_time_max, ..usual.script_limits },
        ..usual
    };
    let token = options.get("token").map(|_| ClusterToken::new(CLUSTER_TOKEN.as_bytes()).expect("it is valid"));
    MachineSetup { settings, tuning, token: token.unwrap_or_default(), sync_latency }
}

impl SimCluster {
    /// Returns machines without processes.
    pub(crate) fn new(script: &Script, keeps_trace: bool) -> Arc<Self> {
        let (options, trace) = (script.options(CLUSTER), SimTrace::new(keeps_trace));
        resident::begin_run();
        let (seed, founders, shards) =
            (options.number("seed", 1), options.number("nodes", 1), options.number("shards", 1));
        let (mut random, count) = (Xoshiro256PlusPlus::seed_from_u64(seed), founders + options.number("spares", 0));
        let network =
            Arc::new(FaultyNetwork::new(random.random(), Duration::from_millis(options.number("latency_ms", 1))));
        let machine = |index| {
            let sync_latency = Duration::from_millis(random.random_range(0..=options.number("sync_ms", 1)));
            ServerMachine::new(
                (index, count),
                random.random(),
                &network,
                &trace,
                machine_setup(script, index, sync_latency),
            )
        };
        let machines: Arc<[_]> = (0..count).map(machine).collect();
        for (machine, ms) in machines.iter().zip(options.list("clocks_ms")) {
            machine.hardware.clock.skew_ms.store(ms.parse().expect("it is a number"), Ordering::Relaxed);
        }
        let (history, keys) = (Arc::new(SimHistory::new(&trace)), Arc::new(SimKeyNames::new(shards)));
        let ledger = Arc::new(SimLedger::new(&machines, &history, &keys));
        let (notes, problems, founded, lost, hashes, timekeeping, chosen, stop, clients) = Default::default();
        Arc::new(Self {
            options,
            seed,
            machines,
            network,
            founders,
            shards,
            trace,
            notes,
            problems,
            founded,
            lost,
            hashes,
            timekeeping,
            chosen,
            history,
            keys,
            ledger,
            stop,
            clients,
        })
    }

    /// Draws one of all shards, the meta shard among them.
    pub(crate) fn random_shard(&self, random: &mut Xoshiro256PlusPlus) -> ShardId {
        self.current_shards().into_iter().choose(random).unwrap_or_default()
    }

    /// Returns the shards that the newest cluster map gives slots, and the meta shard.
    fn current_shards(&self) -> BTreeSet<ShardId> {
        let newest =
            self.members().into_iter().map(|(_, node)| node.status().cluster()).max_by_key(|it| it.map_version);
        newest.into_iter().flat_map(|it| it.slots).map(|(_, shard)| shard).chain([ShardId::META]).collect()
    }

    pub(crate) fn add_note(&self, what: &str) {
        self.trace.record(format_args!("{what}"));
        self.notes.lock().push(format!("{:>6} {what}", self.history.now_ms()));
    }

    /// The text before the first colon says what kind of violation it is.
    pub(crate) fn report_violation(&self, what: String) {
        self.add_note(&format!("PROBLEM {}", what.split(':').next().unwrap_or_default()));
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

    /// Returns, by shard, the intervals of true time in which decision 5 guarantees nothing about TTLs.
    pub(crate) fn ttl_unguaranteed_intervals(&self) -> BTreeMap<u32, Vec<(u64, u64)>> {
        let (now_ms, timekeeping) = (self.history.now_ms(), self.timekeeping.lock());
        let intervals =
            |shard| timekeeping.get(&shard).map_or(vec![(0, u64::MAX)], |it| it.unguaranteed_intervals(now_ms));
        (0..=self.shards).map(|shard| (shard, intervals(shard))).collect()
    }

    /// Returns the processes of the nodes that are in the cluster.
    pub(crate) fn members(&self) -> Vec<(&ServerMachine, Node)> {
        let member =
            |machine| Some((machine, ServerMachine::node(machine).filter(|node| node.cluster_id().is_some())?));
        self.machines.iter().filter_map(member).filter(|(machine, _)| machine.failure_reason().is_none()).collect()
    }

    /// Recycles the machines of removed nodes as new ones. No other node may stop.
    pub(crate) async fn recycle_removed_machines(&self) {
        for machine in self.machines.iter() {
            let Some(why) = machine.failure_reason() else { continue };
            if !why.contains("removed from the cluster") {
                self.report_violation(format!("a node fails: m{} says {why}", machine.index + 1));
                self.report_if_error(machine.crash(machine::CrashDiskEffect::Kill).await);
                continue;
            }
            self.add_note(&format!("m{} left, and is new", machine.index + 1));
            match machine.node().filter(|_| machine.forms_by_itself()) {
                Some(node) => {
                    // If the disk is full, the next process hears of the removal again.
                    drop(node.forget_cluster().await);
                    drop(node);
                    self.report_if_error(machine.crash(machine::CrashDiskEffect::PowerCut).await);
                }
                None => self.report_if_error(machine.wipe().await),
            }
            self.report_if_error(machine.start().await);
        }
    }

    pub(crate) async fn poll_forever(self: Arc<Self>) {
        for round in 1..u64::MAX {
            // Log time is only guaranteed to be continuous while the members stay.
            if self.founders == self.machines.len() {
                self.track_log_time();
            }
            for machine in self.machines.iter().filter(|_| round.is_multiple_of(COMPARE_EVERY)) {
                self.compare_hashes(machine).await;
            }
            sleep(LOOK_INTERVAL).await;
        }
    }

    fn track_log_time(&self) {
        let (now_ms, mut timekeeping) = (self.history.now_ms(), self.timekeeping.lock());
        let is_known = timekeeping.contains_key(&0) && timekeeping.len() == self.shards as usize + 1;
        for node in self.machines.iter().filter(|_| !is_known).filter_map(ServerMachine::node) {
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
    pub(crate) async fn compare_hashes(&self, machine: &ServerMachine) -> BTreeMap<ShardId, LogPosition> {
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
                self.report_violation(format!("replicas differ: {shard} on m{m} is not as elsewhere at {position}"));
            }
            positions.insert(shard, position);
        }
        positions
    }

    /// Says why the cluster is not at rest. At rest, no operation runs, nothing is left to move, and all replicas of
    /// each shard are equal.
    pub(crate) async fn find_unrest(&self) -> Option<String> {
        self.recycle_removed_machines().await;
        let (members, mut replicas) = (self.members(), BTreeMap::<_, Vec<_>>::new());
        let is_outside =
            |it: &&ServerMachine| it.forms_by_itself() && members.iter().all(|(member, _)| member.index != it.index);
        if let Some(machine) = self.machines.iter().find(is_outside) {
            let why = machine.node().and_then(|node| node.status().why_not_ready());
            return Some(format!("a node does not join: m{} says {why:?}", machine.index + 1));
        }
        for (machine, node) in &members {
            let running = node.admin().membership_operations().into_iter().find(|it| it.record.ended.is_none());
            let why = running.map(|it| format!("{it:?}")).or(node.status().why_not_ready());
            let why = why.or(node.admin().pending_placement_changes().first().map(|it| format!("{it:?}")));
            let why = why.or((node.cluster_id() != *self.founded.lock()).then(|| "another cluster".to_owned()));
            if let Some(why) = why {
                return Some(format!("the cluster does not come to rest: m{} has {why}", machine.index + 1));
            }
        }
        for (machine, node) in &members {
            let (positions, shards) = (self.compare_hashes(machine).await, node.status().cluster().shards);
            shards.iter().for_each(|it| {
                replicas.entry(it.shard).or_default().push((positions.get(&it.shard).copied(), it.voters.len()))
            });
        }
        let are_equal = |all: &Vec<(_, usize)>| all.iter().all(|it| *it == all[0] && it.1 <= all.len());
        let is_at_rest =
            1 < replicas.len() && replicas.keys().eq(&self.current_shards()) && replicas.values().all(are_equal);
        (!is_at_rest).then(|| format!("the replicas do not become equal: {replicas:?}"))
    }
}
