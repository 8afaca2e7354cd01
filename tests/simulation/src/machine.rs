//! One simulated machine: a disk, clocks, a place on the network, and at most one process.
//!
//! When decision 5's guarantee on TTLs holds.
//!
//! The guarantee rests on a chain: each new leader gets log time from a process that had it. If a majority of a shard's
//! machines restarts before its processes have learnt the time, the chain is broken, and log time restarts from the
//! wall clocks, which may be arbitrary.
//!
//! The links between the machines: which are cut, and since when the others hold.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use rand::{Rng, RngExt};
use steadfast_codec::types::NodeId;
use steadfast_raft::node::{NodeConfig, NodeIo, NodeTuning};
use steadfast_raft::service::Node;
use steadfast_raft::snapshot::PlainSnapshotStore;
use steadfast_raft::sys::clock::SimClock;
use steadfast_raft::sys::disk::{Disk, SimDisk};
use steadfast_raft::sys::net::sim::SimNetwork;
use steadfast_raft::sys::net::{PeerAddress, SimHostNetwork};
use steadfast_raft::sys::runtime::freezer::SimProcessFreezer;
use steadfast_raft::sys::runtime::{RuntimeHandlePool, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::trace::{SimTrace, TracedIo};

/// The wall clocks' common start, in Unix milliseconds.
const WALL_MS: u64 = 1_800_000_000_000;
/// How long a process that was told to end may take.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a graceful stop may take to hand over.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Longest that a sync usually takes, in milliseconds.
const SYNC_MS_MAX: u64 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CrashDiskEffect {
    /// The process dies, the page cache stays.
    Kill,
    /// What was not synced may be lost.
    PowerCut,
}

#[derive(Clone, Debug)]
pub(crate) struct SimProcess {
    pub(crate) node: Node,
    pub(crate) freezer: SimProcessFreezer,
    pub(crate) since: Instant,
    pub(crate) number: u64,
    pub(crate) machine: usize,
}

#[derive(Debug)]
pub(crate) struct SimMachine {
    pub(crate) index: usize,
    /// How many machines there are.
    count: usize,
    pub(crate) disk: SimDisk,
    pub(crate) clock: Arc<SimClock>,
    /// How long a sync usually takes.
    pub(crate) sync_latency: Duration,
    network: Arc<FaultyNetwork>,
    trace: SimTrace,
    settings: NodeTuning,
    running: watch::LatestValueSender<Option<SimProcess>>,
    starts: AtomicU64,
    /// When a process here last resumed after a freeze.
    thawed: Mutex<Option<Instant>>,
    /// The disk as the last process knows it: alive for as long as anything of that process is.
    life: Mutex<Option<Weak<dyn Disk>>>,
}

pub(crate) fn host_name(machine: usize) -> String {
    format!("m{}", machine + 1)
}

/// Returns where the process on a machine listens.
pub(crate) fn peer_address(machine: usize) -> PeerAddress {
    PeerAddress(format!("{}:7401", host_name(machine)))
}

pub(crate) fn machine_of_node(node: NodeId) -> usize {
    node.0 as usize - 1
}

pub(crate) fn node_on_machine(machine: usize) -> NodeId {
    NodeId(u32::try_from(machine + 1).expect("there are few machines"))
}

impl SimMachine {
    pub(crate) fn new(
        (index, count): (usize, usize),
        seed: u64,
        network: &Arc<FaultyNetwork>,
        trace: &SimTrace,
        settings: &NodeTuning,
    ) -> Self {
        let disk = SimDisk::new(seed);
        let sync_latency = Duration::from_millis(seed % SYNC_MS_MAX);
        disk.set_sync_latency(sync_latency);
        Self {
            index,
            count,
            disk,
            sync_latency,
            clock: Arc::new(SimClock::new(WALL_MS)),
            network: Arc::clone(network),
            trace: trace.clone(),
            settings: settings.clone(),
            running: watch::LatestValueSender::default(),
            starts: AtomicU64::new(0),
            thawed: Mutex::default(),
            life: Mutex::default(),
        }
    }

    /// Returns the process, if one runs.
    pub(crate) fn process(&self) -> Option<SimProcess> {
        self.running.borrow().clone()
    }

    pub(crate) fn node(&self) -> Option<Node> {
        self.process().map(|process| process.node)
    }

    /// Resolves when the process of this number has ended.
    pub(crate) async fn wait_for_exit(&self, number: u64) {
        let mut running = self.running.subscribe();
        let gone = |process: &Option<SimProcess>| !matches!(process, Some(it) if it.number == number);
        drop(running.wait_for(gone).await);
    }

    /// Wraps a seam so that all its calls are traced.
    fn traced<T>(&self, inner: T) -> TracedIo<T> {
        TracedIo { inner, machine: self.index, trace: self.trace.clone() }
    }

    /// Starts a process. If it does not come up, nothing of it is left.
    pub(crate) async fn start(&self) -> Result<(), String> {
        let disk: Arc<dyn Disk> = Arc::new(self.traced(self.disk.clone()));
        *self.life.lock() = Some(Arc::downgrade(&disk));
        let freezer = SimProcessFreezer::default();
        let started = freezer.clone().run(self.launch(disk)).await;
        match started {
            Ok(node) => {
                let number = self.starts.fetch_add(1, Ordering::Relaxed);
                let (since, machine) = (Instant::now(), self.index);
                let process = SimProcess { node, freezer, since, number, machine };
                self.running.send_replace(Some(process));
                Ok(())
            }
            Err(why) => Err(why),
        }
    }

    async fn launch(&self, disk: Arc<dyn Disk>) -> Result<Node, String> {
        let data = PathBuf::from("/data");
        let snapshots = open_snapshots(&disk, &data)?;
        let seams = NodeIo {
            memory: None,
            threads: RuntimeHandlePool::default(),
            clock: Arc::<SimClock>::clone(&self.clock),
            disk,
            net: Arc::new(self.traced(self.network.net_for_machine(self.index))),
            snapshots: Arc::new(snapshots),
        };
        let config = NodeConfig {
            data,
            peer_listen: peer_address(self.index),
            peer_advertise: peer_address(self.index),
            http_advertise: format!("http://{}:7301", host_name(self.index)),
            seeds: Vec::new(),
            zone: None,
            token: Default::default(),
            settings: self.settings.clone(),
        };
        Node::start(config, seams).await.map_err(|error| error.to_string())
    }

    /// Takes the disk, the network and the clients away from the process, at one instant.
    pub(crate) fn cut_off_process(&self) -> Option<Node> {
        self.disk.die_after(0);
        self.isolate();
        self.network.disconnect_machine(self.index);
        self.thaw();
        self.running.send_replace(None).map(|process| process.node)
    }

    /// Ends what [`SimMachine::cut_off_process`] left of the process, and gives the disk to the next one. A process
    /// that cannot reach anything any more is told to halt; that it really ends is part of what is tested.
    pub(crate) async fn reap_process(&self, node: Option<Node>, crash: CrashDiskEffect) -> Result<(), String> {
        if let Some(node) = node {
            let halted = timeout(END_TIMEOUT, node.stop_without_handover()).await;
            halted.map_err(|_late| format!("{} did not halt", host_name(self.index)))?;
        }
        self.wait_for_teardown().await?;
        self.network.disconnect_machine(self.index);
        self.end_isolation();
        match crash {
            CrashDiskEffect::Kill => self.disk.kill_process(),
            CrashDiskEffect::PowerCut => self.disk.power_cut(),
        }
        Ok(())
    }

    pub(crate) async fn crash(&self, crash: CrashDiskEffect) -> Result<(), String> {
        let node = self.cut_off_process();
        self.reap_process(node, crash).await
    }

    /// Stops the process gracefully.
    pub(crate) async fn stop(&self) -> Result<(), String> {
        let Some(node) = self.node() else { return Ok(()) };
        self.thaw();
        let stopped = node.shutdown(Instant::now() + STOP_TIMEOUT);
        let late = timeout(STOP_TIMEOUT + END_TIMEOUT, stopped).await.is_err();
        self.running.send_replace(None);
        drop(node);
        if late {
            return Err(format!("{} did not stop", host_name(self.index)));
        }
        self.wait_for_teardown().await?;
        self.disk.kill_process();
        Ok(())
    }

    /// Ends the process and wipes the disk, as for reuse of the machine.
    pub(crate) async fn wipe(&self) -> Result<(), String> {
        self.crash(CrashDiskEffect::Kill).await?;
        self.disk.remove_dir_all(Path::new("/data")).map_err(|error| error.to_string())
    }

    /// Stops the process until it is thawed, or killed.
    pub(crate) fn freeze(&self) {
        if let Some(process) = self.process() {
            process.freezer.freeze();
        }
    }

    /// Lets the process go on, if it is frozen.
    pub(crate) fn thaw(&self) {
        if let Some(process) = self.process().filter(|process| process.freezer.is_frozen()) {
            process.freezer.thaw();
            *self.thawed.lock() = Some(Instant::now());
        }
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.process().is_some_and(|process| process.freezer.is_frozen())
    }

    /// Returns since when no process here has been frozen, if none is: an inner `None` means always.
    pub(crate) fn unfrozen_since(&self) -> Option<Option<Instant>> {
        (!self.is_frozen()).then(|| *self.thawed.lock())
    }

    pub(crate) fn snapshot_count(&self) -> usize {
        let list = |directory: &Path| self.disk.list(directory).unwrap_or_default();
        list(Path::new("/data/snapshots")).iter().map(|group| list(group).len()).sum()
    }

    /// Returns why the process stopped itself, if it did.
    pub(crate) fn failure_reason(&self) -> Option<String> {
        self.node()?.wait_for_failure().now_or_never()
    }

    /// Waits until nothing of the last process is left: no task, no handle, no lock.
    async fn wait_for_teardown(&self) -> Result<(), String> {
        let ended = timeout(END_TIMEOUT, async {
            while self.life.lock().as_ref().is_some_and(|life| 0 < life.strong_count()) {
                sleep(Duration::from_millis(1)).await;
            }
        });
        ended.await.map_err(|_late| format!("{} left something running", host_name(self.index)))
    }

    fn other_machines(&self) -> impl Iterator<Item = usize> {
        let me = self.index;
        (0..self.count).filter(move |&other| other != me)
    }

    fn isolate(&self) {
        for other in self.other_machines() {
            self.network.cut_link(self.index, other);
            self.network.cut_link(other, self.index);
        }
    }

    fn end_isolation(&self) {
        for other in self.other_machines() {
            self.network.heal_link(self.index, other);
            self.network.heal_link(other, self.index);
        }
    }
}

fn open_snapshots(disk: &Arc<dyn Disk>, data: &Path) -> Result<PlainSnapshotStore, String> {
    let failed = |error: std::io::Error| format!("the snapshots cannot be opened: {error}");
    disk.create_dir_all(data).map_err(failed)?;
    PlainSnapshotStore::open(Arc::clone(disk), &data.join("snapshots")).map_err(failed)
}

/// How long two processes must be connected to have exchanged the time: a redial, a handshake, an exchange.
const HEARD_AFTER: Duration = Duration::from_secs(5);
/// Margin on both sides of an interval, in milliseconds: it is noticed late.
const MARGIN_MS: u64 = 300;

/// Tracks which processes have the log time of one shard.
#[derive(Debug)]
pub(crate) struct LogTimeTracker {
    /// The machines that keep the shard.
    members: Vec<usize>,
    /// The processes that have its time: machine, number of the start.
    having: BTreeMap<usize, u64>,
    /// Since when the chain is broken, in milliseconds.
    broken_since: Option<u64>,
    stretches: Vec<(u64, u64)>,
}

impl LogTimeTracker {
    /// Returns what is known of a shard that is new at this time.
    pub(crate) fn new(members: Vec<usize>, now_ms: u64) -> Self {
        let (having, stretches) = (BTreeMap::new(), Vec::new());
        Self { members, having, broken_since: Some(now_ms), stretches }
    }

    pub(crate) fn sample(&mut self, now_ms: u64, machines: &[SimMachine], network: &FaultyNetwork) {
        let number = |&machine: &usize| Some((machine, machines[machine].process()?.number));
        let numbers: BTreeMap<_, _> = self.members.iter().filter_map(number).collect();
        let in_touch = |one: usize, other: usize| are_stably_connected(&machines[one], &machines[other], network);
        self.propagate(&numbers, in_touch);
        let pairs = self.members.iter().flat_map(|one| self.members.iter().map(move |it| (one, it)));
        let whole = pairs.filter(|(one, other)| one < other).all(|(one, it)| in_touch(*one, *it));
        match self.broken_since {
            Some(since) if whole => {
                self.stretches.push((since.saturating_sub(MARGIN_MS), now_ms + MARGIN_MS));
                self.broken_since = None;
                self.having = numbers;
            }
            None if 2 * self.having.len() <= self.members.len() => self.broken_since = Some(now_ms),
            Some(_) | None => {}
        }
    }

    /// Processes that ended lose the time; those connected to one that has it get it.
    fn propagate(&mut self, numbers: &BTreeMap<usize, u64>, in_touch: impl Fn(usize, usize) -> bool) {
        self.having.retain(|machine, number| numbers.get(machine) == Some(number));
        for (&one, &number) in numbers {
            if self.having.keys().any(|&other| other != one && in_touch(one, other)) {
                self.having.insert(one, number);
            }
        }
    }

    /// Returns the intervals, in milliseconds, in which TTLs are not guaranteed.
    pub(crate) fn unguaranteed_intervals(&self, now_ms: u64) -> Vec<(u64, u64)> {
        let open = self.broken_since.map(|since| (since.saturating_sub(MARGIN_MS), now_ms));
        self.stretches.iter().copied().chain(open).collect()
    }
}

/// Returns whether two processes have been connected long enough.
fn are_stably_connected(one: &SimMachine, other: &SimMachine, network: &FaultyNetwork) -> bool {
    let (Some(this), Some(that)) = (one.process(), other.process()) else { return false };
    let Some(linked) = network.connected_since(one.index, other.index) else { return false };
    let (Some(one), Some(other)) = (one.unfrozen_since(), other.unfrozen_since()) else { return false };
    let since = [Some(that.since), linked, one, other].into_iter().flatten();
    let since = since.fold(this.since, Instant::max);
    HEARD_AFTER <= Instant::now().duration_since(since)
}

/// The network, and what the schedule has done to it.
#[derive(Debug)]
pub(crate) struct FaultyNetwork {
    fabric: SimNetwork,
    links: Mutex<NetworkLinkFaults>,
}

#[derive(Debug, Default)]
struct NetworkLinkFaults {
    /// How often each direction is cut: by the schedule, by a crash of either end.
    cuts: BTreeMap<(usize, usize), u32>,
    /// When each direction was last healed.
    healed: BTreeMap<(usize, usize), Instant>,
    /// The directions that are slow.
    slow: BTreeSet<(usize, usize)>,
}

impl FaultyNetwork {
    /// Returns a network that is fast, usual or slow.
    pub(crate) fn new(random: &mut impl Rng) -> Self {
        let fabric = SimNetwork::new(random.random());
        let latency_max_ms = [1, 3, 30][random.random_range(0..3)];
        fabric.set_latency(Duration::ZERO, Duration::from_millis(latency_max_ms));
        let links = NetworkLinkFaults::default();
        Self { fabric, links: Mutex::new(links) }
    }

    pub(crate) fn make_fast(&self) {
        self.fabric.set_latency(Duration::ZERO, Duration::from_millis(1));
    }

    pub(crate) fn net_for_machine(&self, machine: usize) -> SimHostNetwork {
        self.fabric.host_network(&host_name(machine))
    }

    /// Breaks all connections of a machine and forgets that it listens.
    pub(crate) fn disconnect_machine(&self, machine: usize) {
        self.fabric.crash_host(&host_name(machine));
    }

    /// Cuts one direction. Cuts add up.
    pub(crate) fn cut_link(&self, from: usize, to: usize) {
        *self.links.lock().cuts.entry((from, to)).or_default() += 1;
        self.fabric.cut_link(&host_name(from), &host_name(to));
    }

    /// Breaks the connections between two machines. They may connect again.
    pub(crate) fn break_connections(&self, one: usize, other: usize) {
        self.fabric.reset_between(&host_name(one), &host_name(other));
    }

    /// Adds latency in one direction.
    pub(crate) fn add_latency(&self, from: usize, to: usize, delay: Duration) {
        self.links.lock().slow.insert((from, to));
        self.fabric.set_link_delay(&host_name(from), &host_name(to), delay);
    }

    pub(crate) fn clear_latency(&self) {
        for (from, to) in std::mem::take(&mut self.links.lock().slow) {
            self.fabric.set_link_delay(&host_name(from), &host_name(to), Duration::ZERO);
        }
    }

    /// Undoes one cut of one direction.
    pub(crate) fn heal_link(&self, from: usize, to: usize) {
        let mut links = self.links.lock();
        let cuts = links.cuts.get_mut(&(from, to)).expect("only what was cut is healed");
        *cuts -= 1;
        if *cuts == 0 {
            links.cuts.remove(&(from, to));
            links.healed.insert((from, to), Instant::now());
            self.fabric.heal_link(&host_name(from), &host_name(to));
        }
    }

    /// Returns since when two machines can talk, if they can: an inner `None` means from the start.
    pub(crate) fn connected_since(&self, one: usize, other: usize) -> Option<Option<Instant>> {
        let links = self.links.lock();
        let both = [(one, other), (other, one)];
        if both.iter().any(|link| links.cuts.contains_key(link)) {
            return None;
        }
        Some(both.iter().filter_map(|link| links.healed.get(link)).max().copied())
    }
}
