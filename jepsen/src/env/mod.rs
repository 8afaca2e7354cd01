//! The test environment: the nodes' processes, network and disks.
//!
//! ```text
//!             netns (root on Linux)                 local (anybody)
//!   network   a namespace a node, on a bridge       loopback, a proxy between peers
//!   cut       a rule that loses packets             a proxy that holds bytes
//!   disk      an ext4 of its own a node             a folder
//!
//!   node       the product's program: started, paused, killed
//!   network, disk    the rows above, and damage to a node's files
//!   clock      a wall clock of a node's own
//!   system     external tools, and the ledger of what they create outside the run's folder
//! ```
//!
//! Nothing outlives a run, however it ends. Nodes die with the harness (`--parent`); everything
//! else is recorded in a ledger that is undone at the end of the run or the start of the next.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use steadfast_cli::launch::{RedisPorts, free_ports};
use tokio::net::TcpListener;

use crate::workload::Protocol;

pub(crate) mod clock;
pub(crate) mod disk;
mod network;
pub(crate) mod node;
pub(crate) mod process;
pub(crate) mod system;

use clock::Clock;
use disk::Disk;
use network::{Bridge, Proxies};
use node::{Node, Place};
use process::Process;
use system::{
    HostChange, IP, LEDGERS, LOSETUP, Ledger, MKFS, MOUNT, NSENTER, TC, Tool, ToolError, UMOUNT,
};

/// The ports of a node that has an address of its own.
const HTTP_PORT: u16 = 7301;
const PEER_PORT: u16 = 7401;
/// The offset from the HTTP port to the Redis ports, the same on all nodes.
const REDIS_DISTANCE: u16 = 200;
const REDIS_CLUSTER_DISTANCE: u16 = 300;
/// What an environment with namespaces cannot do without.
pub(crate) const NEEDED: [Tool; 7] = [IP, TC, NSENTER, MKFS, MOUNT, UMOUNT, LOSETUP];

/// Where nodes live.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Separate network namespaces and disks. Requires root.
    Netns,
    /// Loopback and plain directories.
    Local,
}

/// One direction between two machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub(crate) struct Link {
    pub(crate) from: u32,
    pub(crate) to: u32,
}

/// The environment to create.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) kind: Kind,
    pub(crate) nodes: u32,
    /// The run's folder, absolute.
    pub(crate) folder: PathBuf,
    pub(crate) program: PathBuf,
    pub(crate) environment: Vec<(String, String)>,
    /// Seconds between two commits of a disk's journal; `None`: as the system does.
    pub(crate) commit_s: Option<u32>,
    pub(crate) protocol: Protocol,
}

/// Why an environment could not be made or changed.
#[derive(Debug, thiserror::Error)]
pub enum EnvError {
    #[error(transparent)]
    Tool(#[from] ToolError),
    #[error("{0}")]
    Other(String),
}

impl EnvError {
    pub(crate) fn new(what: &str) -> Self {
        Self::Other(what.to_owned())
    }
}

/// Returns an error that says what could not be done, and why.
pub(crate) fn cannot(what: &str, why: impl std::fmt::Display) -> EnvError {
    EnvError::Other(format!("{what}: {why}"))
}

/// The nodes with their network and disks.
#[derive(Debug)]
pub(crate) struct Env {
    /// The nodes, by id from 1.
    pub(crate) nodes: Vec<Node>,
    /// Their disks, if they have some.
    pub(crate) disks: Vec<Disk>,
    network: Network,
    ledger: Option<Ledger>,
}

#[derive(Debug)]
enum Network {
    Bridge(Bridge),
    Proxies(Proxies),
}

/// Cleans up after earlier runs and returns their names.
pub(crate) fn heal() -> Result<Vec<String>, EnvError> {
    let (healed, left) = system::heal(Path::new(LEDGERS));
    if left.is_empty() { Ok(healed) } else { Err(stays(&left)) }
}

impl Env {
    /// Creates the network and disks. The nodes do not run yet.
    pub(crate) async fn make(plan: &Plan) -> Result<Self, EnvError> {
        match plan.kind {
            Kind::Netns => Self::make_netns(plan).await,
            Kind::Local => Self::make_local(plan).await,
        }
    }

    async fn make_netns(plan: &Plan) -> Result<Self, EnvError> {
        for tool in NEEDED {
            tool.path()?;
        }
        // Unique among live runs, and short enough for interface names.
        let name = format!("sj{:x}", std::process::id());
        let mut ledger = Ledger::begin(Path::new(LEDGERS), &name)
            .map_err(|error| cannot(&format!("{LEDGERS} cannot be written"), error))?;
        match Self::prepare_node(plan, &name, &mut ledger).await {
            Ok((network, disks, nodes)) => Ok(Self { nodes, disks, network, ledger: Some(ledger) }),
            Err(error) => match ledger.undo() {
                left if left.is_empty() => Err(error),
                left => Err(cannot(&error.to_string(), stays(&left))),
            },
        }
    }

    async fn prepare_node(
        plan: &Plan,
        name: &str,
        ledger: &mut Ledger,
    ) -> Result<(Network, Vec<Disk>, Vec<Node>), EnvError> {
        let bridge = Bridge::make(name, plan.nodes, ledger).await?;
        let (mut disks, mut nodes) = (Vec::new(), Vec::new());
        for id in 1..=plan.nodes {
            let disk = Disk::make(&plan.folder, id, plan.commit_s, ledger).await?;
            let address = bridge.address(id);
            let space = format!("--net=/run/netns/{}", bridge.namespace(id));
            nodes.push(Node::new(
                Place {
                    id,
                    http: (address, HTTP_PORT).into(),
                    peer: (address, PEER_PORT).into(),
                    advertise_peer: (address, PEER_PORT).into(),
                    redis: plan.redis((address, HTTP_PORT).into()),
                    data: disk.at.join("data"),
                    prefix: vec![NSENTER.path()?.into(), space.into()],
                    program: plan.program.clone(),
                    environment: plan.environment.clone(),
                },
                plan.log(id),
            ));
            disks.push(disk);
        }
        Ok((Network::Bridge(bridge), disks, nodes))
    }

    async fn make_local(plan: &Plan) -> Result<Self, EnvError> {
        let mut proxies = Proxies::default();
        let mut nodes = Vec::new();
        let ip = loopback(std::process::id()).into();
        for id in 1..=plan.nodes {
            let first = free_ports(ip, 3).map_err(|error| EnvError::Other(error.to_string()))?;
            let [http, peer, advertise_peer] = [0, 1, 2].map(|n| SocketAddr::new(ip, first + n));
            let proxy = TcpListener::bind(advertise_peer).await;
            let proxy = proxy.map_err(|error| cannot("a proxy cannot listen", error))?;
            proxies.add(proxy, id, peer);
            nodes.push(Node::new(
                Place {
                    id,
                    http,
                    peer,
                    advertise_peer,
                    redis: plan.redis(http),
                    data: plan.folder.join(format!("n{id}")),
                    prefix: Vec::new(),
                    program: plan.program.clone(),
                    environment: plan.environment.clone(),
                },
                plan.log(id),
            ));
        }
        Ok(Self { nodes, disks: Vec::new(), network: Network::Proxies(proxies), ledger: None })
    }

    /// Gives each node a wall clock of its own, from its next start on.
    pub(crate) fn add_clocks(&mut self) -> Result<(), EnvError> {
        for node in &mut self.nodes {
            node.clock = Some(Clock::new(node.server.log().with_extension("clock"))?);
        }
        Ok(())
    }

    /// Records a node's machine: proxies identify senders by node id.
    pub(crate) fn set_machine(&self, node: u32, machine: u32) {
        if let Network::Proxies(proxies) = &self.network {
            proxies.set_machine(node, machine);
        }
    }

    /// Drops traffic on these links.
    pub(crate) async fn cut(&self, links: &[Link]) -> Result<(), EnvError> {
        for &link in links {
            match &self.network {
                Network::Bridge(bridge) => bridge.cut(link).await?,
                Network::Proxies(proxies) => proxies.cut(link),
            }
        }
        Ok(())
    }

    /// Restores the links. Returns how many packets were dropped.
    pub(crate) async fn heal(&self, links: &[Link]) -> Result<u64, EnvError> {
        let mut lost = 0;
        for &link in links {
            match &self.network {
                Network::Bridge(bridge) => lost += bridge.heal(link).await?,
                Network::Proxies(proxies) => proxies.heal(link),
            }
        }
        Ok(lost)
    }

    /// Returns how many bytes a partition has held back, for proxy networks.
    pub(crate) fn held(&self) -> Option<u64> {
        match &self.network {
            Network::Bridge(_) => None,
            Network::Proxies(proxies) => Some(proxies.held()),
        }
    }

    /// Records a helper process in the ledger, so it cannot outlive the run.
    pub(crate) fn note(&mut self, process: Process) -> Result<(), EnvError> {
        let Some(ledger) = &mut self.ledger else { return Ok(()) };
        let noted = ledger.note(&HostChange::Process(process));
        noted.map_err(|error| cannot("the ledger cannot be written", error))
    }

    /// Removes all of it. `keep`: leave the disks' files, unmounted, for somebody to look at.
    pub(crate) fn remove(mut self, keep: bool) -> Result<(), EnvError> {
        self.clear()?;
        if !keep {
            for disk in &self.disks {
                let shown = disk.at.display();
                disk.remove().map_err(|error| cannot(&format!("{shown} stays"), error))?;
            }
            for node in self.nodes.iter().filter(|_| self.disks.is_empty()) {
                // Faults keep copies of it beside it.
                for kept in ["", "founded", "before"] {
                    let data = node.place.data.with_extension(kept);
                    if data.exists() {
                        fs::remove_dir_all(&data)
                            .map_err(|error| cannot(&format!("{} stays", data.display()), error))?;
                    }
                }
            }
        }
        Ok(())
    }

    fn clear(&mut self) -> Result<(), EnvError> {
        for node in &mut self.nodes {
            node.kill();
        }
        let Some(ledger) = self.ledger.take() else { return Ok(()) };
        let left = ledger.undo();
        if left.is_empty() { Ok(()) } else { Err(stays(&left)) }
    }
}

impl Drop for Env {
    /// For runs that end early. What stays is healed by the next one.
    fn drop(&mut self) {
        if self.clear().is_ok() {
            self.disks.iter().for_each(|disk| drop(disk.remove()));
        }
    }
}

impl Plan {
    /// Returns where a node serves clients that speak the Redis protocol, by where it serves HTTP.
    fn redis(&self, http: SocketAddr) -> Option<RedisPorts> {
        let at = |distance| SocketAddr::new(http.ip(), http.port() + distance);
        let ports = RedisPorts { any: at(REDIS_DISTANCE), cluster: at(REDIS_CLUSTER_DISTANCE) };
        (self.protocol == Protocol::Redis).then_some(ports)
    }

    fn log(&self, id: u32) -> PathBuf {
        self.folder.join(format!("n{id}.log"))
    }
}

/// Returns a loopback address unique to this run, so no other run takes a stopped node's port. A
/// pid has 22 bits.
fn loopback(pid: u32) -> Ipv4Addr {
    let [_, high, middle, low] = pid.to_be_bytes();
    Ipv4Addr::new(127, 64 | (high & 63), middle, low)
}

fn stays(left: &[String]) -> EnvError {
    cannot("something stays behind; remove it by hand", left.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_that_live_have_addresses_of_their_own() {
        let addresses: std::collections::BTreeSet<_> = (1..1 << 22).map(loopback).collect();
        assert_eq!(addresses.len(), (1 << 22) - 1);
        assert!(addresses.iter().all(|address| address.is_loopback() && address.octets()[1] != 0));
    }
}
