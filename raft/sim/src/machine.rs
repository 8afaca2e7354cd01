//! The machine on which tests start a node. Its disk and clocks outlast the node's process.

use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_io::snapshot::PlainSnapshotStore;
use steadfast_io::transport::token::ClusterToken;
use steadfast_raft::node::directory::removed::erase_if_marked;
use steadfast_raft::node::{NodeConfig, NodeIo, NodeTuning};
use steadfast_sys::disk::Disk;
use steadfast_sys::net::{PeerAddress, PeerNetwork};
use steadfast_sys::runtime::RuntimeHandlePool;

use crate::clock::SimClock;
use crate::disk::SimDisk;
use crate::net::SimNetwork;

/// What a new machine's wall clock shows, in Unix milliseconds.
pub const WALL_MS: u64 = 1_800_000_000_000;
const DATA_DIRECTORY: &str = "/data";

#[derive(Debug)]
pub struct SimMachine {
    host: String,
    pub disk: SimDisk,
    pub clock: Arc<SimClock>,
    /// The last process's handle of the disk, which lives for as long as anything of that process does.
    disk_of_process: Mutex<Option<Weak<dyn Disk>>>,
}

/// Returns where the node on a host listens for its peers.
pub fn peer_address(host: &str) -> PeerAddress {
    PeerAddress(format!("{host}:7401"))
}

impl SimMachine {
    pub fn new(host: &str, disk: SimDisk) -> Self {
        Self { host: host.to_owned(), disk, clock: Arc::new(SimClock::new(WALL_MS)), disk_of_process: Mutex::default() }
    }

    /// Returns the default settings of a node on this machine.
    pub fn node_config(&self) -> NodeConfig {
        NodeConfig {
            data: DATA_DIRECTORY.into(),
            peer_listen: peer_address(&self.host),
            peer_advertise: peer_address(&self.host),
            http_advertise: format!("http://{}:7301", self.host),
            seeds: Vec::new(),
            formation: None,
            zone: None,
            token: ClusterToken::default(),
            settings: NodeTuning::default(),
        }
    }

    /// Begins a process: prepares the data directory as the server does, and returns what a node starts with.
    pub async fn start_process(&self, network: &SimNetwork) -> io::Result<NodeIo> {
        self.start_process_with(Arc::new(self.disk.clone()), Arc::new(network.host_network(&self.host))).await
    }

    /// Like [`Self::start_process`], for a test that wraps the machine's disk or its network.
    pub async fn start_process_with(&self, disk: Arc<dyn Disk>, net: Arc<dyn PeerNetwork>) -> io::Result<NodeIo> {
        *self.disk_of_process.lock() = Some(Arc::downgrade(&disk));
        let for_snapshots = Arc::clone(&disk);
        let snapshots = disk.io_thread_mode().run(|| open_data_directory(for_snapshots)).await?;
        Ok(NodeIo {
            memory: None,
            threads: RuntimeHandlePool::default(),
            clock: Arc::<SimClock>::clone(&self.clock),
            disk,
            net,
            snapshots: Arc::new(snapshots),
        })
    }

    /// Whether anything of the last process is left: a task, a handle or a lock.
    pub fn has_process(&self) -> bool {
        self.disk_of_process.lock().as_ref().is_some_and(|disk| 0 < disk.strong_count())
    }

    /// Waits until nothing of the last process is left.
    pub async fn wait_for_exit(&self) {
        while self.has_process() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

fn open_data_directory(disk: Arc<dyn Disk>) -> io::Result<PlainSnapshotStore> {
    let data = Path::new(DATA_DIRECTORY);
    erase_if_marked(&*disk, data).map_err(io::Error::other)?;
    disk.create_dir_all(data)?;
    PlainSnapshotStore::open(disk, &data.join("snapshots"))
}
