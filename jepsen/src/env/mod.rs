//! The test environment: the nodes' processes, network and disks.
//!
//! ```text
//!             netns (root on Linux)                 local (anybody)
//!   network   a namespace a node, on a bridge       loopback, a proxy between peers
//!   cut       a rule that loses packets             a proxy that holds bytes
//!   delay     a device that returns packets late    a proxy that passes bytes late
//!   disk      an ext4 of its own a node             a folder
//!   stall     the file system is frozen             strace holds the node's syncs
//!
//!   node       the product's program: started, paused, killed
//!   network, disk    the rows above, and damage to a node's files
//!   clock      a wall clock of a node's own
//!   system     external tools, and the ledger of what they create outside the run's folder
//! ```
//!
//! Nothing outlives a run, however it ends. Nodes die with the harness (`--parent`); everything
//! else is recorded in a ledger that is undone at the end of the run or the start of the next.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::time::Duration;

use steadfast_cli::launch::{RedisAddresses, find_free_port_range};
use tokio::net::TcpListener;

use crate::workload::WorkloadProtocol;

pub(crate) mod clock;
mod delay;
pub(crate) mod disk;
mod network;
pub(crate) mod node;
pub(crate) mod process;
pub(crate) mod system;

use clock::LibfaketimeClockControl;
use disk::LoopbackTestDisk;
use network::{NetnsBridge, PartitionProxyNetwork};
use node::{TestNodeConfig, TestNodeProcess};
use process::ProcessIdentity;
use system::{
    CleanupLedger, HostProgramError, HostResourceToCleanUp, IP, LEDGER_DIR, LOSETUP, MKFS, MOUNT, NSENTER,
    RequiredHostProgram, TC, UMOUNT, inject_sync_stalls, kill_and_wait,
};

/// The ports of a node that has an address of its own.
const HTTP_PORT: u16 = 7301;
const PEER_PORT: u16 = 7401;
/// The offset from the HTTP port to the Redis and memcached ports, the same on all nodes.
const REDIS_PORT_OFFSET: u16 = 200;
const REDIS_CLUSTER_PORT_OFFSET: u16 = 300;
const MEMCACHED_PORT_OFFSET: u16 = 400;
pub(crate) const NETNS_REQUIRED_TOOLS: [RequiredHostProgram; 7] = [IP, TC, NSENTER, MKFS, MOUNT, UMOUNT, LOSETUP];

/// Where nodes live.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum JepsenEnvironmentKind {
    /// Separate network namespaces and disks. Requires root.
    Netns,
    /// Loopback and plain directories.
    Local,
}

/// One direction between two machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub(crate) struct DirectedLink {
    pub(crate) from: u32,
    pub(crate) to: u32,
}

#[derive(Clone, Debug)]
pub(crate) struct JepsenEnvironmentSpec {
    pub(crate) kind: JepsenEnvironmentKind,
    pub(crate) nodes: u32,
    /// The run's folder, absolute.
    pub(crate) folder: PathBuf,
    pub(crate) program: PathBuf,
    pub(crate) environment: Vec<(String, String)>,
    /// Seconds between two commits of a disk's journal; `None`: as the system does.
    pub(crate) journal_commit_s: Option<u32>,
    /// What clients speak. HTTP is served in any case.
    pub(crate) protocols: Vec<WorkloadProtocol>,
}

#[derive(Debug, thiserror::Error)]
pub enum TestEnvironmentError {
    #[error(transparent)]
    Tool(#[from] HostProgramError),
    #[error("{0}")]
    Other(String),
}

impl TestEnvironmentError {
    pub(crate) fn new(what: &str) -> Self {
        Self::Other(what.to_owned())
    }
}

pub(crate) fn env_error(what: &str, why: impl std::fmt::Display) -> TestEnvironmentError {
    TestEnvironmentError::Other(format!("{what}: {why}"))
}

#[derive(Debug)]
pub(crate) struct TestEnvironment {
    /// The nodes, by id from 1.
    pub(crate) nodes: Vec<TestNodeProcess>,
    /// The nodes' disks, if they have some.
    pub(crate) disks: Vec<LoopbackTestDisk>,
    /// The nodes whose disks stall. One without a disk of its own has a tracer.
    stalls: BTreeMap<u32, Option<Child>>,
    network: JepsenNetworkBackend,
    ledger: Option<CleanupLedger>,
}

#[derive(Debug)]
enum JepsenNetworkBackend {
    Bridge(NetnsBridge),
    Proxies(PartitionProxyNetwork),
}

/// Undoes what dead runs have left behind, and returns the names of those runs.
pub(crate) fn clean_up_earlier_runs() -> Result<Vec<String>, TestEnvironmentError> {
    let (healed, left) = system::undo_dead_runs(Path::new(LEDGER_DIR));
    if left.is_empty() { Ok(healed) } else { Err(leftovers_error(&left)) }
}

impl TestEnvironment {
    /// Creates the network and disks. The nodes do not run yet.
    pub(crate) async fn create(plan: &JepsenEnvironmentSpec) -> Result<Self, TestEnvironmentError> {
        match plan.kind {
            JepsenEnvironmentKind::Netns => Self::create_with_namespaces(plan).await,
            JepsenEnvironmentKind::Local => Self::create_on_loopback(plan).await,
        }
    }

    async fn create_with_namespaces(plan: &JepsenEnvironmentSpec) -> Result<Self, TestEnvironmentError> {
        for tool in NETNS_REQUIRED_TOOLS {
            tool.find_path()?;
        }
        // Unique among live runs, and short enough for interface names.
        let name = format!("sj{:x}", std::process::id());
        let mut ledger = CleanupLedger::create(Path::new(LEDGER_DIR), &name)
            .map_err(|error| env_error(&format!("{LEDGER_DIR} cannot be written"), error))?;
        match Self::create_namespace_resources(plan, &name, &mut ledger).await {
            Ok((network, disks, nodes)) => {
                Ok(Self { nodes, disks, stalls: BTreeMap::new(), network, ledger: Some(ledger) })
            }
            Err(error) => match ledger.undo_all_and_list_leftovers() {
                left if left.is_empty() => Err(error),
                left => Err(env_error(&error.to_string(), leftovers_error(&left))),
            },
        }
    }

    async fn create_namespace_resources(
        plan: &JepsenEnvironmentSpec,
        name: &str,
        ledger: &mut CleanupLedger,
    ) -> Result<(JepsenNetworkBackend, Vec<LoopbackTestDisk>, Vec<TestNodeProcess>), TestEnvironmentError> {
        let bridge = NetnsBridge::create(name, plan.nodes, ledger).await?;
        let (mut disks, mut nodes) = (Vec::new(), Vec::new());
        for id in 1..=plan.nodes {
            let disk = LoopbackTestDisk::create(&plan.folder, id, plan.journal_commit_s, ledger).await?;
            let address = bridge.node_address(id);
            let space = format!("--net=/run/netns/{}", bridge.namespace_name(id));
            nodes.push(TestNodeProcess::new(
                TestNodeConfig {
                    id,
                    http: (address, HTTP_PORT).into(),
                    peer: (address, PEER_PORT).into(),
                    advertise_peer: (address, PEER_PORT).into(),
                    redis: plan.redis_ports_for((address, HTTP_PORT).into()),
                    memcached: plan.memcached_port_for((address, HTTP_PORT).into()),
                    data: disk.mount_point.join("data"),
                    command_prefix: vec![NSENTER.find_path()?.into(), space.into()],
                    program: plan.program.clone(),
                    environment: plan.environment.clone(),
                },
                plan.log_path(id),
            ));
            disks.push(disk);
        }
        Ok((JepsenNetworkBackend::Bridge(bridge), disks, nodes))
    }

    async fn create_on_loopback(plan: &JepsenEnvironmentSpec) -> Result<Self, TestEnvironmentError> {
        let mut proxies = PartitionProxyNetwork::default();
        let mut nodes = Vec::new();
        let ip = loopback_address_for_run(std::process::id()).into();
        for id in 1..=plan.nodes {
            let first = find_free_port_range(ip, 3).map_err(|error| TestEnvironmentError::Other(error.to_string()))?;
            let [http, peer, advertise_peer] = [0, 1, 2].map(|n| SocketAddr::new(ip, first + n));
            let proxy = TcpListener::bind(advertise_peer).await;
            let proxy = proxy.map_err(|error| env_error("a proxy cannot listen", error))?;
            proxies.add_proxy(proxy, id, peer);
            nodes.push(TestNodeProcess::new(
                TestNodeConfig {
                    id,
                    http,
                    peer,
                    advertise_peer,
                    redis: plan.redis_ports_for(http),
                    memcached: plan.memcached_port_for(http),
                    data: plan.folder.join(format!("n{id}")),
                    command_prefix: Vec::new(),
                    program: plan.program.clone(),
                    environment: plan.environment.clone(),
                },
                plan.log_path(id),
            ));
        }
        let network = JepsenNetworkBackend::Proxies(proxies);
        Ok(Self { nodes, disks: Vec::new(), stalls: BTreeMap::new(), network, ledger: None })
    }

    /// Gives each node a wall clock of its own, from its next start on.
    pub(crate) fn enable_fake_clocks(&mut self) -> Result<(), TestEnvironmentError> {
        for node in &mut self.nodes {
            node.clock = Some(LibfaketimeClockControl::new(node.server.log().with_extension("clock"))?);
        }
        Ok(())
    }

    /// Records a node's machine, because the proxies that simulate partitions identify senders by node id.
    pub(crate) fn map_node_id_to_proxy_machine(&self, node: u32, machine: u32) {
        if let JepsenNetworkBackend::Proxies(proxies) = &self.network {
            proxies.set_node_machine(node, machine);
        }
    }

    pub(crate) async fn cut_links(&self, links: &[DirectedLink]) -> Result<(), TestEnvironmentError> {
        for &link in links {
            match &self.network {
                JepsenNetworkBackend::Bridge(bridge) => bridge.cut_link(link).await?,
                JepsenNetworkBackend::Proxies(proxies) => proxies.cut_link(link),
            }
        }
        Ok(())
    }

    /// Restores cut network links, and returns how many packets the cuts dropped.
    pub(crate) async fn restore_links_count_dropped(
        &self,
        links: &[DirectedLink],
    ) -> Result<u64, TestEnvironmentError> {
        let mut lost = 0;
        for &link in links {
            match &self.network {
                JepsenNetworkBackend::Bridge(bridge) => lost += bridge.restore_link_count_packets(link).await?,
                JepsenNetworkBackend::Proxies(proxies) => proxies.restore_link(link),
            }
        }
        Ok(lost)
    }

    /// Returns how many bytes a partition has held back, for proxy networks.
    pub(crate) fn held_back_bytes(&self) -> Option<u64> {
        match &self.network {
            JepsenNetworkBackend::Bridge(_) => None,
            JepsenNetworkBackend::Proxies(proxies) => Some(proxies.held_back_bytes()),
        }
    }

    /// Has these links deliver everything late. Only one set of links can be slow at a time.
    pub(crate) async fn delay_links(
        &mut self,
        links: &[DirectedLink],
        delay: Duration,
    ) -> Result<(), TestEnvironmentError> {
        match &mut self.network {
            JepsenNetworkBackend::Bridge(bridge) => bridge.delay_links(links, delay).await?,
            JepsenNetworkBackend::Proxies(proxies) => proxies.delay_links(links, delay),
        }
        Ok(())
    }

    /// Makes slow links quick again. Returns what was delayed, `packets` or `bytes`, and how many.
    pub(crate) async fn end_delay_count_delayed(
        &mut self,
        links: &[DirectedLink],
    ) -> Result<(&'static str, u64), TestEnvironmentError> {
        Ok(match &mut self.network {
            JepsenNetworkBackend::Bridge(bridge) => ("packets", bridge.end_delay_count_packets(links).await?),
            JepsenNetworkBackend::Proxies(proxies) => ("bytes", proxies.end_delay_count_bytes()),
        })
    }

    pub(crate) async fn stall_disk(&mut self, node: u32) -> Result<(), TestEnvironmentError> {
        if let Some(disk) = self.disks.get(node as usize - 1) {
            // Noted first, because a signal may end the run while the disk freezes.
            self.stalls.insert(node, None);
            disk.freeze().await?;
        } else if let Some(process) = self.nodes[node as usize - 1].process() {
            self.resume_disk(node)?;
            self.stalls.insert(node, Some(inject_sync_stalls(process.pid)?));
        }
        Ok(())
    }

    /// Ends the stall of a node's disk, if it has one.
    pub(crate) fn resume_disk(&mut self, node: u32) -> Result<(), TestEnvironmentError> {
        match self.stalls.remove(&node) {
            Some(Some(tracer)) => kill_and_wait(tracer),
            Some(None) => self.disks[node as usize - 1].thaw()?,
            None => {}
        }
        Ok(())
    }

    /// Records a helper process in the run's cleanup file, so that it cannot outlive the run.
    pub(crate) fn record_process_for_cleanup(&mut self, process: ProcessIdentity) -> Result<(), TestEnvironmentError> {
        let Some(ledger) = &mut self.ledger else { return Ok(()) };
        let noted = ledger.record(&HostResourceToCleanUp::Process(process));
        noted.map_err(|error| env_error("the ledger cannot be written", error))
    }

    /// `keep`: leave the disk images, unmounted, for inspection.
    pub(crate) fn tear_down(mut self, keep: bool) -> Result<(), TestEnvironmentError> {
        self.kill_nodes_and_undo_changes()?;
        if !keep {
            for disk in &self.disks {
                let shown = disk.mount_point.display();
                disk.remove_image().map_err(|error| env_error(&format!("{shown} stays"), error))?;
            }
            for node in self.nodes.iter().filter(|_| self.disks.is_empty()) {
                // Faults keep copies of it beside it.
                for kept in ["", "founded", "before"] {
                    let data = node.config.data.with_extension(kept);
                    if data.exists() {
                        fs::remove_dir_all(&data)
                            .map_err(|error| env_error(&format!("{} stays", data.display()), error))?;
                    }
                }
            }
        }
        Ok(())
    }

    fn kill_nodes_and_undo_changes(&mut self) -> Result<(), TestEnvironmentError> {
        // A process that waits for its disk cannot die. The ledger reports a disk that stays frozen.
        for node in self.stalls.keys().copied().collect::<Vec<_>>() {
            drop(self.resume_disk(node));
        }
        for node in &mut self.nodes {
            node.kill_and_wait();
        }
        let Some(ledger) = self.ledger.take() else { return Ok(()) };
        let left = ledger.undo_all_and_list_leftovers();
        if left.is_empty() { Ok(()) } else { Err(leftovers_error(&left)) }
    }
}

impl Drop for TestEnvironment {
    /// For runs that end early. The next run cleans up what remains.
    fn drop(&mut self) {
        if self.kill_nodes_and_undo_changes().is_ok() {
            self.disks.iter().for_each(|disk| drop(disk.remove_image()));
        }
    }
}

impl JepsenEnvironmentSpec {
    fn redis_ports_for(&self, http: SocketAddr) -> Option<RedisAddresses> {
        let at = |distance| SocketAddr::new(http.ip(), http.port() + distance);
        let ports = RedisAddresses { any: at(REDIS_PORT_OFFSET), cluster: at(REDIS_CLUSTER_PORT_OFFSET) };
        self.protocols.contains(&WorkloadProtocol::Redis).then_some(ports)
    }

    fn memcached_port_for(&self, http: SocketAddr) -> Option<SocketAddr> {
        self.protocols
            .contains(&WorkloadProtocol::Memcached)
            .then(|| (http.ip(), http.port() + MEMCACHED_PORT_OFFSET).into())
    }

    fn log_path(&self, id: u32) -> PathBuf {
        self.folder.join(format!("n{id}.log"))
    }
}

/// Returns a loopback address unique to this run, so no other run takes a stopped node's port. A
/// pid has 22 bits.
fn loopback_address_for_run(pid: u32) -> Ipv4Addr {
    let [_, high, middle, low] = pid.to_be_bytes();
    Ipv4Addr::new(127, 64 | (high & 63), middle, low)
}

fn leftovers_error(left: &[String]) -> TestEnvironmentError {
    env_error("something stays behind; remove it by hand", left.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_runs_get_distinct_loopback_addresses() {
        let addresses: std::collections::BTreeSet<_> = (1..1 << 22).map(loopback_address_for_run).collect();
        assert_eq!(addresses.len(), (1 << 22) - 1);
        assert!(addresses.iter().all(|address| address.is_loopback() && address.octets()[1] != 0));
    }
}
