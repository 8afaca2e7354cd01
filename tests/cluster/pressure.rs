//! Much data, and a follower that is down: memory and log stay within their bounds, and freed memory is returned.

use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use crate::harness::ProcessCluster;
use crate::load::{BackgroundLoad, LoadPlan};
use crate::process::NodeProcess;
use crate::{LOOK_INTERVAL, PATIENCE, ROUNDS_DEFAULT, eventually, kill_rounds, test_seed};

/// The settings of the quick form: bounds that are met within seconds.
const TIGHT: &str = "segment_bytes = \"16MiB\"\nsegments_max = 3\nlog_memory_bytes_max = \"64MiB\"\n";
const VALUE_BYTES: usize = (1 << 20) - 100;

struct PressureParams {
    settings: &'static str,
    clients: usize,
    /// How long at least.
    time: Duration,
    segment_bytes: u64,
    segments_max: u64,
    log_memory_bytes_max: u64,
}

/// Returns the quick form, or that of the issue: 64 clients for 2 minutes, with the defaults.
fn pressure_params() -> PressureParams {
    if kill_rounds() <= ROUNDS_DEFAULT {
        return PressureParams {
            settings: TIGHT,
            clients: 8,
            time: Duration::from_secs(1),
            segment_bytes: 16 << 20,
            segments_max: 3,
            log_memory_bytes_max: 64 << 20,
        };
    }
    PressureParams {
        settings: "",
        clients: 64,
        time: Duration::from_secs(120),
        segment_bytes: 64 << 20,
        segments_max: 8,
        log_memory_bytes_max: 256 << 20,
    }
}

impl PressureParams {
    /// Files of the log, at most: entries are refused at twice `segments_max`; a reserve, two
    /// free ones and one being made come on top.
    fn disk_bytes_max(&self) -> u64 {
        (2 * self.segments_max + 4) * self.segment_bytes
    }

    /// Writes twice what the log keeps, so that what the follower lacks is purged.
    fn write_past_log_retention(&self, leader: &NodeProcess, acknowledged: impl Fn() -> usize) {
        let began = Instant::now();
        let written = || leader.metric("steadfast_log_written_bytes_total");
        let enough = written() + 2 * self.segments_max * self.segment_bytes;
        let (mut disk, mut log_memory, mut memory) = (0, 0, 0);
        let mut last = (Instant::now(), acknowledged());
        while began.elapsed() < self.time || written() < enough {
            log_memory = log_memory.max(leader.metric("steadfast_log_memory_bytes"));
            disk = disk.max(directory_bytes(&leader.data.join("log")));
            memory = memory.max(leader.memory_bytes("VmRSS"));
            if last.1 < acknowledged() {
                last = (Instant::now(), acknowledged());
            }
            assert!(
                last.0.elapsed() < PATIENCE,
                "no write is acknowledged any more: {}",
                leader.client().send("GET", "/metrics", &[], b"").expect("metrics").text()
            );
            assert!(disk <= self.disk_bytes_max(), "the log takes {disk} bytes of disk");
            let bound = self.log_memory_bytes_max;
            assert!(log_memory <= bound, "the log takes {log_memory} bytes of memory");
            std::thread::sleep(10 * LOOK_INTERVAL);
        }
        println!(
            "{} clients, {:?}: {} MiB written; at most: log on disk {} MiB, log in memory {} MiB, \
             leader's memory {} MiB; state {} MiB",
            self.clients,
            began.elapsed(),
            written() >> 20,
            disk >> 20,
            log_memory >> 20,
            memory >> 20,
            leader.metric("steadfast_shard_state_bytes{shard=\"1\"}") >> 20,
        );
    }

    fn load_plan(&self) -> LoadPlan {
        LoadPlan { writers: self.clients, readers: 1, value_bytes: VALUE_BYTES }
    }
}

fn directory_bytes(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).expect("a log").filter_map(Result::ok);
    files.filter_map(|file| Some(file.metadata().ok()?.len())).sum()
}

#[test]
#[ignore = "slow"]
fn a_frozen_follower_catches_up_by_snapshot() {
    let pressure = pressure_params();
    let cluster = ProcessCluster::bootstrap_exclusive(pressure.settings, 1);
    let [follower, _] = cluster.followers();
    let leader = cluster.wait_for_leader();
    cluster.nodes[follower].freeze();
    let load =
        BackgroundLoad::start_at_addresses(other_http_addresses(&cluster, follower), test_seed(), pressure.load_plan());
    pressure.write_past_log_retention(&cluster.nodes[leader], || load.acknowledged_count());
    cluster.nodes[follower].thaw();
    wait_for_snapshot_catch_up(&cluster, follower, load);
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn a_killed_follower_catches_up_by_snapshot() {
    let pressure = pressure_params();
    let mut cluster = ProcessCluster::bootstrap_exclusive(pressure.settings, 1);
    let [follower, _] = cluster.followers();
    let leader = cluster.wait_for_leader();
    cluster.nodes[follower].kill();
    let load =
        BackgroundLoad::start_at_addresses(other_http_addresses(&cluster, follower), test_seed(), pressure.load_plan());
    pressure.write_past_log_retention(&cluster.nodes[leader], || load.acknowledged_count());
    cluster.nodes[follower].start();
    wait_for_snapshot_catch_up(&cluster, follower, load);
    cluster.assert_replicas_equal();
}

fn other_http_addresses(cluster: &ProcessCluster, node: usize) -> Vec<SocketAddr> {
    (0..3).filter(|other| *other != node).map(|other| cluster.nodes[other].http).collect()
}

/// Waits until a follower is sent a snapshot under load, and then until it has caught up.
#[track_caller]
fn wait_for_snapshot_catch_up(cluster: &ProcessCluster, follower: usize, load: BackgroundLoad) {
    let began = Instant::now();
    let node = &cluster.nodes[follower];
    eventually("a snapshot is sent", || node.log_output().contains("receiving a snapshot").then_some(()));
    let state_bytes = || node.metric("steadfast_shard_state_bytes{shard=\"1\"}");
    eventually("it has data", || (0 < state_bytes()).then_some(()));
    // While this load lasts, the short log is purged faster than a snapshot is installed.
    load.finish(cluster);
    eventually("the node is ready", || node.responds_ok("/readyz").then_some(()));
    println!("returned within {:?}", began.elapsed());
}

#[test]
#[ignore = "slow"]
fn concurrent_writes_share_fsyncs() {
    let cluster = ProcessCluster::bootstrap_exclusive("", 1);
    let leader = cluster.wait_for_leader();
    let plan = LoadPlan { writers: 64, readers: 0, value_bytes: 100 };
    let load = BackgroundLoad::start_at_addresses(vec![cluster.nodes[leader].http], test_seed(), plan);
    load.wait_for_writes(200);
    let syncs = || cluster.nodes[leader].metric("steadfast_log_syncs_total");
    let (syncs_before, writes_before) = (syncs(), load.acknowledged_count());
    load.wait_for_writes(10 * kill_rounds() * plan.writers);
    let (syncs, writes) = (syncs() - syncs_before, load.acknowledged_count() - writes_before);
    load.finish(&cluster);
    println!("{syncs} syncs for {writes} acknowledged writes of 64 clients");
    assert!(5 * syncs < writes as u64, "{syncs} syncs for {writes} writes");
}

#[test]
#[ignore = "slow"]
fn a_quiet_node_returns_the_memory_of_deleted_keys_to_the_system() {
    const KEYS: u64 = 100;
    let cluster = ProcessCluster::bootstrap(TIGHT);
    let resident_bytes = || cluster.nodes.iter().map(|node| node.memory_bytes("VmRSS")).collect::<Vec<_>>();
    (0..KEYS).for_each(|key| cluster.put(0, &format!("k{key}"), &vec![b'v'; VALUE_BYTES]));
    cluster.assert_replicas_equal();
    let full_bytes = resident_bytes();
    (0..KEYS).for_each(|key| cluster.put(0, &format!("k{key}"), b""));
    eventually("each node has shrunk by a third of the data", || {
        resident_bytes().iter().zip(&full_bytes).all(|(now, full)| now + (KEYS << 20) / 3 < *full).then_some(())
    });
}
