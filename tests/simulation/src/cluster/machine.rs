//! A simulated machine that runs the whole server, with its client ports, and can be crashed, frozen and cut off.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use steadfast_codec::types::NodeId;
use steadfast_io::transport::token::ClusterToken;
use steadfast_raft::node::{NodeConfig, NodeTuning};
use steadfast_server::simulated::{SimulatedPorts, SimulatedSettings};
use steadfast_service::Node;
use steadfast_sim::disk::SimDisk;
use steadfast_sim::machine::SimMachine;
use steadfast_sys::disk::{Disk, DiskLatencies};
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime::freezer::SimProcessFreezer;
use steadfast_sys::runtime::watch;
use tokio::time::{Instant, sleep, timeout};

use super::network::FaultyNetwork;
use super::trace::{SimTrace, TracedIo};

/// The latency of a disk that has stalled.
pub(crate) const STALLED: Duration = Duration::MAX;
/// How long a process that was told to end may take.
const END_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a graceful stop may take to hand over.
const STOP_TIMEOUT: Duration = Duration::from_secs(7);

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

/// What the processes on a machine are started with.
#[derive(Debug)]
pub(crate) struct MachineSetup {
    pub(crate) settings: SimulatedSettings,
    /// Those of `settings`, with limits that are smaller than settings can be.
    pub(crate) tuning: NodeTuning,
    pub(crate) token: ClusterToken,
    pub(crate) sync_latency: Duration,
}

#[derive(Debug)]
pub(crate) struct ServerMachine {
    pub(crate) index: usize,
    /// How many machines there are.
    count: usize,
    pub(crate) hardware: SimMachine,
    /// How long a sync usually takes.
    pub(crate) sync_latency: Duration,
    network: Arc<FaultyNetwork>,
    trace: SimTrace,
    setup: MachineSetup,
    ports: Mutex<Option<SimulatedPorts>>,
    /// The tasks of the ports. They are killed, whereas the node must end its own.
    port_tasks: SimProcessFreezer,
    running: watch::LatestValueSender<Option<SimProcess>>,
    starts: AtomicU64,
    /// When a process here last resumed after a freeze.
    thawed: Mutex<Option<Instant>>,
}

pub(crate) fn host_name(machine: usize) -> String {
    format!("m{}", machine + 1)
}

/// Returns where the process on a machine listens.
pub(crate) fn peer_address(machine: usize) -> PeerAddress {
    steadfast_sim::machine::peer_address(&host_name(machine))
}

pub(crate) fn machine_of_node(node: NodeId) -> usize {
    node.0 as usize - 1
}

pub(crate) fn node_on_machine(machine: usize) -> NodeId {
    NodeId(u32::try_from(machine + 1).expect("there are few machines"))
}

impl ServerMachine {
    pub(crate) fn new(
        (index, count): (usize, usize),
        seed: u64,
        network: &Arc<FaultyNetwork>,
        trace: &SimTrace,
        setup: MachineSetup,
    ) -> Self {
        let disk = SimDisk::new(seed);
        let sync_latency = setup.sync_latency;
        disk.set_sync_latency(sync_latency);
        Self {
            index,
            count,
            hardware: SimMachine::new(&host_name(index), disk),
            sync_latency,
            network: Arc::clone(network),
            trace: trace.clone(),
            setup,
            ports: Mutex::default(),
            port_tasks: SimProcessFreezer::default(),
            running: watch::LatestValueSender::default(),
            starts: AtomicU64::new(0),
            thawed: Mutex::default(),
        }
    }

    pub(crate) fn is_seed(&self) -> bool {
        self.setup.settings.formation().is_some_and(|formation| self.index < formation.size)
    }

    pub(crate) fn forms_by_itself(&self) -> bool {
        self.setup.settings.formation().is_some()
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
        self.end_stall();
        let freezer = SimProcessFreezer::default();
        let node = freezer.clone().run(Box::pin(self.launch())).await?;
        let clients = self.network.clients.host_network(&host_name(self.index));
        let ports = self.port_tasks.clone().run(SimulatedPorts::start(&node, &self.setup.settings, &clients)).await;
        *self.ports.lock() = Some(ports.map_err(|error| error.to_string())?);
        let number = self.starts.fetch_add(1, Ordering::Relaxed);
        self.running.send_replace(Some(SimProcess {
            node,
            freezer,
            since: Instant::now(),
            number,
            machine: self.index,
        }));
        Ok(())
    }

    /// Makes the disk as quick as it usually is.
    pub(crate) fn mend_disk(&self) {
        self.hardware.disk.set_latencies(DiskLatencies::of_syncs(self.sync_latency));
        self.hardware.disk.set_snapshot_time(Duration::ZERO);
    }

    /// No process starts on a disk that has stalled, and a script would wait for it.
    fn end_stall(&self) {
        let DiskLatencies { read, write, sync } = self.hardware.disk.simulated_latencies().unwrap_or_default();
        if [read, write, sync].contains(&STALLED) {
            self.mend_disk();
        }
    }

    async fn launch(&self) -> Result<Node, String> {
        let disk = Arc::new(self.traced(self.hardware.disk.clone()));
        let net = Arc::new(self.traced(self.network.net_for_machine(self.index)));
        let mut io = self.hardware.start_process_with(disk, net).await.map_err(|error| error.to_string())?;
        io.memory = (0 < self.setup.tuning.lendable_bytes).then(super::resident::process_memory);
        let config = NodeConfig {
            seeds: self.setup.settings.seeds(),
            formation: self.setup.settings.formation(),
            zone: self.setup.settings.zone(),
            token: self.setup.token.clone(),
            settings: self.setup.tuning.clone(),
            ..self.hardware.node_config()
        };
        Node::start(config, io).await.map_err(|error| error.to_string())
    }

    /// Takes the disk, the network and the clients away from the process, at one instant.
    pub(crate) fn cut_off_process(&self) -> Option<Node> {
        self.hardware.disk.die_after(0);
        self.isolate();
        self.network.disconnect_machine(self.index);
        self.port_tasks.kill();
        self.ports.lock().take();
        self.thaw();
        self.running.send_replace(None).map(|process| process.node)
    }

    /// Ends what [`ServerMachine::cut_off_process`] left of the process, and gives the disk to the next one. A process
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
            CrashDiskEffect::Kill => self.hardware.disk.kill_process(),
            CrashDiskEffect::PowerCut => self.hardware.disk.power_cut(),
        }
        Ok(())
    }

    pub(crate) async fn crash(&self, crash: CrashDiskEffect) -> Result<(), String> {
        let node = self.cut_off_process();
        self.reap_process(node, crash).await
    }

    /// Stops the process gracefully.
    pub(crate) async fn stop(&self) -> Result<(), String> {
        let Some((node, ports)) = self.node().zip(self.ports.lock().take()) else { return Ok(()) };
        self.thaw();
        let late = timeout(STOP_TIMEOUT + END_TIMEOUT, Box::pin(ports.shutdown(&node))).await.is_err();
        self.running.send_replace(None);
        drop(node);
        self.mend_disk();
        if late {
            return Err(format!("{} did not stop", host_name(self.index)));
        }
        self.wait_for_teardown().await?;
        self.hardware.disk.kill_process();
        Ok(())
    }

    /// Ends the process and wipes the disk, as for reuse of the machine.
    pub(crate) async fn wipe(&self) -> Result<(), String> {
        self.crash(CrashDiskEffect::Kill).await?;
        self.hardware.disk.remove_dir_all(Path::new("/data")).map_err(|error| error.to_string())
    }

    /// Stops the process until it is thawed, or killed.
    pub(crate) fn freeze(&self) {
        if let Some(process) = self.process() {
            process.freezer.freeze();
            self.port_tasks.freeze();
        }
    }

    /// Lets the process go on, if it is frozen.
    pub(crate) fn thaw(&self) {
        if let Some(process) = self.process().filter(|process| process.freezer.is_frozen()) {
            process.freezer.thaw();
            self.port_tasks.thaw();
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
        let list = |directory: &Path| self.hardware.disk.list(directory).unwrap_or_default();
        list(Path::new("/data/snapshots")).iter().map(|group| list(group).len()).sum()
    }

    /// Returns why the process stopped itself, if it did.
    pub(crate) fn failure_reason(&self) -> Option<String> {
        self.node()?.wait_for_failure().now_or_never()
    }

    /// Waits until nothing of the last process is left: no task, no handle, no lock.
    async fn wait_for_teardown(&self) -> Result<(), String> {
        let ended = timeout(END_TIMEOUT, async {
            while self.hardware.has_process() {
                self.port_tasks.kill();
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
