//! Nodes in simulation: the hosts that the tests start, and helpers to bootstrap them.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use steadfast_cluster::membership::changes;
use steadfast_codec::limits;
use steadfast_codec::types::{ClusterId, GroupId, Key, LogPosition, NodeId, ShardId, SlotMapEpoch, Value};
use steadfast_io::snapshot::{
    DiskIoThreadMode, SnapshotError, SnapshotManifest, SnapshotReader, SnapshotStore, SnapshotWriter,
};
use steadfast_io::transport::bootstrap::{BootstrapClaim, BootstrapClaimResponse};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind};
use steadfast_io::transport::link::PeerResponseError;
use steadfast_raft::node::api::{
    BootstrapError, BootstrapRequest, BootstrappedCluster, ForwardingMode, ReadConsistency, Redirect, RequestError,
    RequestRefusal, ShardResponse,
};
use steadfast_raft::node::*;
use steadfast_sim::clock::SimClock;
use steadfast_sim::disk::SimDisk;
use steadfast_sim::machine::{SimMachine, WALL_MS, peer_address};
use steadfast_sim::net::SimNetwork;
use steadfast_state::entry::meta::GroupCreationPhase;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{KeyCommand, Predicate, WriteRequest};
use steadfast_sys::disk::Disk;
use steadfast_sys::memory::ProcessMemory;
use steadfast_sys::net::PeerAddress;
use steadfast_sys::runtime::{self};
use tokio::time::{Instant, sleep, timeout};

use crate::Node;
use crate::keys::all_keys::PrefixDeletion;

mod admission;
mod backup;
mod bootstrap;
mod channels;
mod compaction;
mod cross_shard;
mod deferral;
mod direct_commits;
mod eviction;
mod failover;
mod feed;
mod flush;
mod formation;
mod forwarding;
mod halts;
mod headroom;
mod heavy;
mod isolation;
mod leaders;
mod loans;
mod membership;
mod namespaces;
mod paging;
mod peer_calls;
mod probe;
mod quotas;
mod reads;
mod replicas;
mod reports;
mod reshards;
mod reshards_unnoticed;
mod restore;
mod rounds;
mod scripts;
mod scrub;
mod sessions;
mod stale;
mod stalled;
mod upgrade;
mod uploads;
mod uses;

const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) struct SimHost {
    machine: SimMachine,
    unreadable: UnreadableShardSetting,
    /// Whether its disk refuses to remove snapshots.
    keeps_snapshots: Arc<AtomicBool>,
    /// The shard whose snapshots its disk refuses to write.
    unwritable: Arc<Mutex<Option<ShardId>>>,
    writers: Arc<SnapshotWriterCounter>,
    pub(crate) node: Node,
}

/// The shard whose snapshots cannot be read, and what the disk says instead.
type UnreadableShardSetting = Arc<Mutex<Option<(ShardId, io::ErrorKind)>>>;

/// A store whose writers can be counted, and in which one shard's snapshots may be out of reach.
#[derive(Debug)]
struct FaultySnapshotStore {
    plain: Arc<dyn SnapshotStore>,
    /// The OS schedules blocking threads, so with them a seed does not fix the run. Only tests of threads have them.
    thread: DiskIoThreadMode,
    unreadable: UnreadableShardSetting,
    keeps: Arc<AtomicBool>,
    unwritable: Arc<Mutex<Option<ShardId>>>,
    writers: Arc<SnapshotWriterCounter>,
}

#[derive(Debug, Default)]
struct SnapshotWriterCounter {
    /// How many write now, and how many did at once at most.
    counts: Mutex<(usize, usize)>,
    more: Condvar,
    /// How long each waits for another to begin, too.
    patience: Duration,
}

impl SnapshotWriterCounter {
    fn enter(self: &Arc<Self>) -> SnapshotWriterGuard {
        let mut counts = self.counts.lock();
        counts.0 += 1;
        counts.1 = counts.1.max(counts.0);
        self.more.notify_all();
        self.more.wait_while_for(&mut counts, |counts| counts.1 < 2, self.patience);
        SnapshotWriterGuard(Arc::clone(self))
    }

    fn max_concurrent(&self) -> usize {
        self.counts.lock().1
    }
}

#[derive(Debug)]
struct SnapshotWriterGuard(Arc<SnapshotWriterCounter>);

impl Drop for SnapshotWriterGuard {
    fn drop(&mut self) {
        self.0.counts.lock().0 -= 1;
    }
}

struct CountedSnapshotWriter {
    writer: Box<dyn SnapshotWriter>,
    writing: SnapshotWriterGuard,
}

impl SnapshotWriter for CountedSnapshotWriter {
    fn write_chunk(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.writer.write_chunk(bytes)
    }

    fn publish_and_report_if_verified(self: Box<Self>, manifest: &SnapshotManifest) -> io::Result<bool> {
        let Self { writer, writing } = *self;
        let published = writer.publish_and_report_if_verified(manifest);
        drop(writing);
        published
    }
}

impl SnapshotStore for FaultySnapshotStore {
    fn io_thread_mode(&self) -> DiskIoThreadMode {
        self.thread
    }

    fn simulated_snapshot_time(&self) -> Duration {
        self.plain.simulated_snapshot_time()
    }

    fn remove_unpublished(&self) -> io::Result<()> {
        self.plain.remove_unpublished()
    }

    fn list(&self, group: GroupId) -> io::Result<Vec<LogPosition>> {
        match *self.unreadable.lock() {
            Some((shard, kind)) if shard == group.shard => {
                return Err(io::Error::new(kind, "the disk does not answer"));
            }
            Some(_) | None => {}
        }
        self.plain.list(group)
    }

    fn create_writer(&self, group: GroupId, position: LogPosition) -> io::Result<Box<dyn SnapshotWriter>> {
        if *self.unwritable.lock() == Some(group.shard) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let writing = self.writers.enter();
        let writer = self.plain.create_writer(group, position)?;
        Ok(Box::new(CountedSnapshotWriter { writer, writing }))
    }

    fn open_reader(&self, group: GroupId, position: LogPosition) -> Result<Box<dyn SnapshotReader>, SnapshotError> {
        self.plain.open_reader(group, position)
    }

    fn remove_group(&self, group: GroupId) -> io::Result<()> {
        self.list(group)?.into_iter().try_for_each(|position| self.remove(group, position))?;
        self.plain.remove_group(group)
    }

    fn remove(&self, group: GroupId, position: LogPosition) -> io::Result<()> {
        if self.keeps.load(Ordering::Relaxed) {
            return Err(io::Error::other("the disk does not answer"));
        }
        self.plain.remove(group, position)
    }
}

fn host_address(host: usize) -> PeerAddress {
    peer_address(&format!("m{host}"))
}

pub(crate) fn bootstrap_request(hosts: &[usize]) -> BootstrapRequest {
    BootstrapRequest { nodes: hosts.iter().copied().map(host_address).collect(), shards: Some(6), replicas: 3 }
}

pub(crate) async fn start_host(fabric: &SimNetwork, host: usize) -> SimHost {
    let disk = SimDisk::new(host as u64);
    disk.create_dir_all(Path::new("/data")).expect("there is room");
    disk.sync_dir(Path::new("/")).expect("there is room");
    let started = start_host_on_disk(fabric, host, disk, &host_address(host)).await;
    started.expect("it starts")
}

async fn start_host_on_disk(
    fabric: &SimNetwork,
    host: usize,
    sim: SimDisk,
    advertise: &PeerAddress,
) -> Result<SimHost, NodeStartError> {
    start_host_with_options(fabric, host, sim, advertise, SimHostOptions::default()).await
}

async fn start_fresh_host(fabric: &SimNetwork, host: usize, odd: SimHostOptions) -> SimHost {
    let disk = SimDisk::new(host as u64);
    disk.create_dir_all(Path::new("/data")).expect("there is room");
    start_host_with_options(fabric, host, disk, &host_address(host), odd).await.expect("it starts")
}

async fn start_fresh_hosts(fabric: &SimNetwork, count: usize, odd: SimHostOptions) -> Vec<SimHost> {
    let mut hosts = Vec::new();
    for host in 0..count {
        hosts.push(start_fresh_host(fabric, host, odd).await);
    }
    hosts
}

#[derive(Clone, Copy, Debug, Default)]
struct SimHostOptions {
    /// Each start begins at the same wall time, plus this.
    later_by_ms: u64,
    /// The shard whose snapshots cannot be read, and what the disk says.
    unreadable: Option<(ShardId, io::ErrorKind)>,
    memory: Option<ProcessMemory>,
    memory_bytes_max: Option<u64>,
    lendable_bytes: u64,
    /// Whether its values have at most a MiB.
    has_small_values: bool,
    /// The limits on its scripts, if not the default ones.
    script_limits: Option<limits::ScriptLimits>,
    /// What the log may keep in memory, if not what it may by default.
    log_memory_bytes_max: Option<u64>,
    /// Whether its log has few segments that hold the largest entries, rather than many small ones.
    has_large_segments: bool,
    /// The hosts that it asks for its peers.
    seeds: &'static [usize],
    formation: Option<Formation>,
    /// Where it is, if elsewhere than others would think.
    zone: Option<&'static str>,
    /// Whether it says nothing of where it is.
    is_silent_of_zone: bool,
    /// How long who writes a snapshot waits for another to do so too.
    writers_patience: Duration,
}

impl SimHostOptions {
    fn to_settings(self) -> NodeTuning {
        let default = NodeTuning::default();
        let (segment_bytes, segments_max) =
            if self.has_large_segments { (8 << 20, Some(8)) } else { (1 << 20, default.segments_max) };
        NodeTuning {
            segment_bytes,
            segments_max,
            memory_bytes_max: self.memory_bytes_max,
            lendable_bytes: self.lendable_bytes,
            request_limits: if self.has_small_values { limits::RequestLimits::LOWEST } else { default.request_limits },
            script_limits: self.script_limits.unwrap_or(default.script_limits),
            log_memory_bytes_max: self.log_memory_bytes_max.unwrap_or(default.log_memory_bytes_max),
            ..default
        }
    }
}

async fn start_host_with_options(
    fabric: &SimNetwork,
    host: usize,
    sim: SimDisk,
    advertise: &PeerAddress,
    odd: SimHostOptions,
) -> Result<SimHost, NodeStartError> {
    let SimHostOptions { unreadable, seeds, writers_patience: patience, .. } = odd;
    let unreadable = UnreadableShardSetting::new(Mutex::new(unreadable));
    let (keeps_snapshots, unwritable) = (Arc::new(AtomicBool::new(false)), Arc::default());
    let writers = Arc::new(SnapshotWriterCounter { patience, ..SnapshotWriterCounter::default() });
    let mut machine = SimMachine::new(&format!("m{host}"), sim);
    machine.clock = Arc::new(SimClock::new(WALL_MS + odd.later_by_ms));
    let io = machine.start_process(fabric).await.expect("there is room");
    let snapshots = Arc::new(FaultySnapshotStore {
        plain: io.snapshots,
        thread: if patience.is_zero() { io.disk.io_thread_mode() } else { DiskIoThreadMode::Blocking },
        unreadable: Arc::clone(&unreadable),
        keeps: Arc::clone(&keeps_snapshots),
        unwritable: Arc::clone(&unwritable),
        writers: Arc::clone(&writers),
    });
    let config = NodeConfig {
        peer_advertise: advertise.clone(),
        seeds: seeds.iter().copied().map(host_address).collect(),
        formation: odd.formation,
        zone: (!odd.is_silent_of_zone).then(|| odd.zone.map_or_else(|| format!("z{host}"), str::to_owned)),
        settings: odd.to_settings(),
        ..machine.node_config()
    };
    let node = Node::start(config, NodeIo { memory: odd.memory, snapshots, ..io }).await?;
    Ok(SimHost { machine, unreadable, keeps_snapshots, unwritable, writers, node })
}

/// Runs `test` with as many hosts.
pub(crate) fn with_hosts<F: Future<Output = ()>>(count: usize, test: impl FnOnce(Vec<SimHost>, SimNetwork) -> F) {
    with_seeded_hosts(1, count, test);
}

fn with_seeded_hosts<F: Future<Output = ()>>(
    seed: u64,
    count: usize,
    test: impl FnOnce(Vec<SimHost>, SimNetwork) -> F,
) {
    steadfast_sim::simulate(seed, async {
        let fabric = SimNetwork::new(seed);
        let mut hosts = Vec::new();
        for host in 0..count {
            hosts.push(start_host(&fabric, host).await);
        }
        test(hosts, fabric).await;
    });
}

/// The claim of `host` for a cluster of `hosts`.
fn claim_for_host(cluster: u128, host: usize, hosts: &[usize]) -> BootstrapClaim {
    let place = hosts.iter().position(|it| *it == host).expect("it is one of them");
    let nodes: Vec<_> = (1..).map(NodeId).zip(hosts.iter().copied().map(host_address)).collect();
    BootstrapClaim { cluster: ClusterId(cluster), node: nodes[place].0, nodes, shards: 6, replicas: 3 }
}

impl SimHost {
    /// Stops at once and starts again on what its disk then holds.
    async fn crash_and_restart(self, fabric: &SimNetwork, host: usize) -> Self {
        let disk = self.crash().await;
        start_host_on_disk(fabric, host, disk, &host_address(host)).await.expect("it starts again")
    }

    /// Stops at once. What was not synced is lost.
    async fn crash(self) -> SimDisk {
        let Self { machine, node, .. } = self;
        node.stop_without_handover().await;
        drop(node);
        timeout(PATIENCE, machine.wait_for_exit()).await.expect("nothing of the node is left");
        machine.disk.power_cut();
        machine.disk
    }

    fn wal_groups(&self) -> Vec<GroupId> {
        self.node.inner.ctx.directory.wal().group_ids()
    }

    /// Waits until the node is ready and has a replica of each of `shards` and of the meta shard.
    async fn wait_for_all_replicas(&self, shards: usize) {
        self.wait_until_ready().await;
        let whole = timeout(PATIENCE, async {
            while self.node.status().cluster().shards.len() <= shards {
                sleep(Duration::from_millis(10)).await;
            }
        });
        whole.await.expect("it opens them");
        self.wait_until_ready().await;
    }

    async fn wait_until_ready(&self) {
        let ready = timeout(PATIENCE, async {
            while self.node.status().why_not_ready().is_some() {
                sleep(Duration::from_millis(10)).await;
            }
        });
        assert!(ready.await.is_ok(), "not ready: {:?}", self.node.status().why_not_ready());
    }

    /// Is claimed by a coordinator that then goes away.
    async fn accept_claim(&self, claim: &BootstrapClaim) {
        let verdict = self.node.inner.bootstrap.handle_claim(claim.clone()).await;
        assert_eq!(verdict.expect("it is answered"), BootstrapClaimResponse::Done);
    }

    async fn bootstrap(&self, hosts: &[usize]) -> Result<BootstrappedCluster, BootstrapError> {
        self.node.admin().init_cluster(bootstrap_request(hosts), Instant::now() + PATIENCE).await
    }

    async fn put(&self, number: usize) -> Result<ShardResponse<WriteResult>, RequestError> {
        let key = Key::try_from(Bytes::from(format!("key {number}"))).expect("the key is short");
        let value = Value::try_from(Bytes::from(vec![7; 1000])).expect("the value is short");
        let put = WriteRequest::from(KeyCommand::Put { key, value, ttl: None });
        self.node.keys().write(put, Instant::now() + PATIENCE).await
    }

    async fn failure_reason(&self) -> Option<String> {
        timeout(Duration::from_millis(1), self.node.wait_for_failure()).await.ok()
    }
}

/// The only data shard of a cluster with one.
const SHARD: ShardId = ShardId(1);

/// Creates a cluster with one data shard. Returns the indexes of its leader and of a follower.
async fn bootstrap_one_shard(hosts: &[SimHost]) -> (usize, usize) {
    let all: Vec<usize> = (0..hosts.len()).collect();
    let one = BootstrapRequest { shards: Some(1), ..bootstrap_request(&all) };
    let response = hosts[0].node.admin().init_cluster(one, Instant::now() + PATIENCE).await;
    response.expect("all are free");
    let leads = |host: &&SimHost| host.node.inner.replicas.get(SHARD).is_some_and(|shard| shard.is_leader());
    let leader = hosts.iter().position(|host| leads(&host)).expect("founding elects one");
    (leader, (leader + 1) % hosts.len())
}

pub(crate) fn put_command(name: &str, value: usize) -> WriteRequest {
    let key = Key::try_from(Bytes::from(name.to_owned())).expect("the key is short");
    let value = Value::try_from(Bytes::from(value.to_string())).expect("the value is short");
    WriteRequest::from(KeyCommand::Put { key, value, ttl: None })
}

async fn get_value(host: &SimHost, name: &str) -> Option<Bytes> {
    let key = Key::try_from(Bytes::from(name.to_owned())).expect("the key is short");
    let deadline = Instant::now() + PATIENCE;
    let read = host.node.keys().get(key, ReadConsistency::Linearizable, deadline).await;
    read.expect("it is read").body.map(|found| found.string_value().expect("a value").clone().into_bytes())
}

/// All groups of a cluster with so many shards beside the meta shard.
fn all_group_ids(shards: u32) -> Vec<GroupId> {
    (0..=shards).map(ShardId).map(GroupId::first_attempt).collect()
}

/// Stores keys through every host until every shard has some, and checks where they went.
async fn assert_every_shard_serves(hosts: &[SimHost], shards: u32) {
    let mut met = std::collections::BTreeSet::new();
    for number in 0..10 * shards as usize {
        let host = &hosts[number % hosts.len()];
        met.insert(host.put(number).await.expect("it serves").header.shard);
    }
    assert!(met.into_iter().eq((1..=shards).map(ShardId)), "every shard has keys");
}
