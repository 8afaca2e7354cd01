//! Rolling upgrades from the previous release to this build, and rollbacks.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use rustix::process::Signal;
use serde_json::json;

use super::archives::snapshot_shards;
use super::releases::PREVIOUS;
use super::removals::check_all_removals;
use super::session::{CompatClient, enable_features};
use super::writes::CompatDataWriter;
use super::{across_shards, contents};
use crate::bulk::file_fingerprints;
use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::load::{BackgroundLoad, LoadPlan};
use crate::process::{NodeProcess, PROGRAM};
use crate::stops::{STOP_MAX, assert_only_rejections};
use crate::{eventually, test_seed};

/// Shards besides the meta shard: each node leads some.
const SHARDS: u32 = 6;
/// The same where the test chooses the leaders.
const SHARDS_MIXED: u32 = 2;
/// Writes in each state of the cluster.
const WRITES: usize = 200;
/// The nodes of a mixed cluster that run this build and the release.
const NEW: usize = 0;
const OLD: usize = 1;
pub(super) const HOLD: &str = "STEADFAST_HOLD_UPGRADE";

#[test]
#[ignore = "needs the previous release: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn previous_release_is_upgraded_held_rolled_back_and_upgraded_under_load() {
    let (old, new) = (&PREVIOUS.binary_path(), Path::new(PROGRAM));
    let mut cluster = ProcessCluster::start_with_binary(old, SMALL).into_bootstrapped(SHARDS);
    cluster.nodes.iter_mut().for_each(|node| node.runs_probe = true);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    let exchange = |cluster: &mut ProcessCluster, node: usize, program: &Path| {
        load.wait_for_writes(WRITES);
        let asked = Instant::now();
        restart_as_build(cluster, node, program);
        println!("node {node} is {program:?}; first write after {:?}", load.time_to_next_write(asked));
        load.wait_for_writes(WRITES);
    };
    cluster.nodes[1].environment.push((HOLD, "true".into()));
    (0..3).for_each(|node| exchange(&mut cluster, node, new));
    (0..3).for_each(|node| exchange(&mut cluster, node, old));
    cluster.nodes[1].environment.retain(|(name, _)| *name != HOLD);
    (0..2).for_each(|node| exchange(&mut cluster, node, new));
    finish_upgrade(&mut cluster, |cluster| exchange(cluster, 2, new));
    // Clients have noticed no more than at a restart.
    assert_only_rejections(&load.finish(&cluster));
    cluster.assert_replicas_equal();

    let node = &mut cluster.nodes[0];
    node.stop();
    let before = data_file_fingerprints(node);
    old.clone_into(&mut node.program);
    node.assert_start_fails(&["nothing was changed"]);
    assert_eq!(data_file_fingerprints(node), before, "what it refuses it leaves alone");
    new.clone_into(&mut node.program);
    node.start();
    cluster.wait_ready();
    cluster.assert_replicas_equal();
}

/// An empty shard of 0.6 has not learnt its release, and writes the snapshots of 0.1. Its replicas must hash alike.
#[test]
#[ignore = "needs the previous release: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn empty_shard_is_scrubbed_held_and_rolled_back_beside_the_previous_release() {
    let (old, new) = (&PREVIOUS.binary_path(), Path::new(PROGRAM));
    let settings = format!("{STEADY}scrub_interval_ms = 600\n");
    let mut cluster = ProcessCluster::start_with_binary(old, &settings).into_bootstrapped(SHARDS_MIXED);
    CompatClient::open(&cluster.nodes[OLD]).run_cli("placement pause");
    let assert_scrubs_agree = |cluster: &ProcessCluster| {
        for node in &cluster.nodes {
            let due = node.metric("steadfast_scrub_agreements_total") + 2 * u64::from(SHARDS_MIXED + 1);
            eventually("the replicas are compared", || {
                (due <= node.metric("steadfast_scrub_agreements_total")).then_some(())
            });
            assert_eq!(node.metric("steadfast_scrub_divergences_total"), 0);
        }
        cluster.assert_replicas_equal();
    };
    cluster.nodes[NEW].environment.push((HOLD, "true".into()));
    restart_as_build(&mut cluster, NEW, new);
    for leader in [OLD, NEW] {
        transfer_all_leaders_to(&cluster, leader);
        assert_scrubs_agree(&cluster);
        snapshot_shards(&cluster.nodes[NEW], SHARDS_MIXED);
    }
    (1..3).for_each(|node| restart_as_build(&mut cluster, node, new));
    assert_scrubs_agree(&cluster);
    (0..3).for_each(|node| restart_as_build(&mut cluster, node, old));
    assert_scrubs_agree(&cluster);
}

/// Backup jobs are often upgraded after their cluster.
#[test]
#[ignore = "needs the previous release: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn command_of_the_previous_release_backs_up_and_restores_this_build() {
    let (old, folder) = (PREVIOUS.binary_path(), tempfile::tempdir().expect("there is room for a folder"));
    let start = || {
        let cluster = ProcessCluster::start_with_nodes(|root| {
            let mut node = NodeProcess::new(root, "n1", STEADY);
            enable_features(PREVIOUS, &mut node, root);
            vec![node]
        });
        let mut cluster = cluster.into_bootstrapped(SHARDS_MIXED);
        // The node runs already, so this chooses only the command line.
        old.clone_into(&mut cluster.nodes[0].program);
        (CompatClient::open(&cluster.nodes[0]), cluster)
    };
    let file = folder.path().join("backup");
    let ((mut client, source), mut writer) = (start(), CompatDataWriter::default());
    for round in ["old", "new"] {
        writer.write_round(&mut client, round);
    }
    let mut expected = contents::without_cluster_state(contents::read_contents(&mut client, &writer.logins));
    // That command knows only namespaces in database 0.
    for namespace in expected.get_mut("namespaces").and_then(|it| it.as_array_mut()).expect("it is a list") {
        assert!(namespace[1].as_object_mut().and_then(|it| it.remove("all_databases")).is_some());
    }
    client.run_cli(&format!("backup -f {}", file.display()));
    drop(source);

    let (mut client, _target) = start();
    client.run_cli(&format!("restore {}", file.display()));
    let found = contents::without_cluster_state(contents::read_contents(&mut client, &writer.logins));
    contents::assert_same_contents(&expected, &found);
}

fn check_commits_across_builds(cluster: &ProcessCluster) {
    // The node that coordinates, that of the first shard, and that of the second.
    for leaders in
        [[NEW, NEW, NEW], [NEW, NEW, OLD], [NEW, OLD, OLD], [OLD, OLD, OLD], [OLD, OLD, NEW], [OLD, NEW, NEW]]
    {
        (0..).zip(leaders).for_each(|(shard, leader)| transfer_leaders_to(cluster, shard..=shard, leader));
        for asked in [NEW, OLD] {
            println!("nodes {leaders:?} lead, node {asked} is asked");
            across_shards::check_requests(&mut CompatClient::open(&cluster.nodes[asked]));
            cluster.assert_replicas_equal();
        }
    }
}

#[test]
#[ignore = "needs the previous release: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn node_that_loses_its_disk_beside_the_previous_release_replaces_itself() {
    let mut cluster = ProcessCluster::start_with_binary(&PREVIOUS.binary_path(), SMALL).into_bootstrapped(SHARDS_MIXED);
    cluster.put(0, "k", b"v");
    let seeds = cluster.peer_addresses().join(",");
    let lost = &mut cluster.nodes[2];
    lost.kill();
    fs::remove_dir_all(&lost.data).expect("the node has made it");
    lost.program = PROGRAM.into();
    lost.environment.extend([("STEADFAST_SEEDS", seeds.into()), ("STEADFAST_CLUSTER_SIZE", "3".into())]);
    lost.start();
    cluster.wait_ready();
    assert_eq!(cluster.cluster_view(2).expect("it is ready")["node"], 4);
    assert_eq!(cluster.get(2, "k").as_deref(), Some(&b"v"[..]));
}

/// Starts three nodes of the previous release, and replaces one with this build. Leaders then stay where they are put.
fn start_mixed_cluster() -> ProcessCluster {
    let (old, new) = (&PREVIOUS.binary_path(), Path::new(PROGRAM));
    let node = |root: &Path, index: usize| {
        let mut node = NodeProcess::new(root, &format!("n{}", index + 1), STEADY);
        old.clone_into(&mut node.program);
        enable_features(PREVIOUS, &mut node, root);
        node
    };
    let cluster = ProcessCluster::start_with_nodes(|root| (0..3).map(|index| node(root, index)).collect());
    let mut cluster = cluster.into_bootstrapped(SHARDS_MIXED);
    restart_as_build(&mut cluster, NEW, new);
    CompatClient::open(&cluster.nodes[OLD]).run_cli("placement pause");
    cluster
}

/// Replicas of two builds apply the same log here, so their hashes differ if this build logs or applies anything that
/// the release does not know.
#[test]
#[ignore = "needs the previous release: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn previous_release_and_this_build_apply_all_writes_identically() {
    let (old, new, mut cluster) = (&PREVIOUS.binary_path(), Path::new(PROGRAM), start_mixed_cluster());
    check_commits_across_builds(&cluster);
    for (leader, asked) in [(NEW, NEW), (NEW, OLD), (OLD, NEW)] {
        println!("node {leader} leads, node {asked} is asked");
        transfer_all_leaders_to(&cluster, leader);
        check_all_removals(&cluster, &cluster.nodes[asked]);
    }
    CompatClient::open(&cluster.nodes[NEW]).redis("FLUSHDB");
    let mut writer = CompatDataWriter::default();
    for (round, leader) in [("old", OLD), ("new", NEW)] {
        transfer_all_leaders_to(&cluster, leader);
        writer.write_round(&mut CompatClient::open(&cluster.nodes[NEW]), round);
        cluster.assert_replicas_equal();
    }

    // After a rollback, the release reads the snapshots that this build wrote.
    snapshot_shards(&cluster.nodes[NEW], SHARDS_MIXED);
    restart_as_build(&mut cluster, NEW, old);
    cluster.assert_replicas_equal();
    let expected = contents::read_contents(&mut CompatClient::open(&cluster.nodes[OLD]), &writer.logins);
    CompatClient::open(&cluster.nodes[OLD]).run_cli("placement resume");
    // While one node holds the upgrade, all can run this build and still go back.
    cluster.nodes[1].environment.push((HOLD, "true".into()));
    (0..3).for_each(|node| restart_as_build(&mut cluster, node, new));
    transfer_all_leaders_to(&cluster, 0);
    let view = CompatClient::open(&cluster.nodes[0]).http_request("GET", "/v1/cluster/nodes", b"").json();
    assert_eq!(view["nodes"][1]["version"], env!("CARGO_PKG_VERSION"));
    restart_as_build(&mut cluster, 2, old);
    let finish = |cluster: &ProcessCluster| {
        cluster.client(0).send("POST", "/v1/cluster/finish-upgrade", &[], b"").map(|it| it.status).ok()
    };
    assert_eq!(finish(&cluster), Some(409));
    restart_as_build(&mut cluster, 2, new);
    finish_upgrade(&mut cluster, |cluster| eventually("it is finished", || (finish(cluster)? == 200).then_some(())));
    let found = contents::read_contents(&mut CompatClient::open(&cluster.nodes[OLD]), &writer.logins);
    contents::assert_same_contents(&expected, &found);
    check_all_removals(&cluster, &cluster.nodes[OLD]);
}

/// Returns the state of a node's files. The releases remove the disk reserve before they look at anything else; it
/// holds no data.
fn data_file_fingerprints(node: &NodeProcess) -> Vec<(PathBuf, (u64, SystemTime))> {
    file_fingerprints(&node.data).into_iter().filter(|(path, _)| !path.ends_with("reserve")).collect()
}

pub(super) fn restart_as_build(cluster: &mut ProcessCluster, node: usize, program: &Path) {
    restart_without_waiting(&mut cluster.nodes[node], program);
    cluster.wait_ready();
}

pub(super) fn restart_without_waiting(node: &mut NodeProcess, program: &Path) {
    node.send_signal(Signal::TERM);
    let ended = node.wait_exit(STOP_MAX);
    assert!(ended.success(), "{ended}");
    program.clone_into(&mut node.program);
    node.start();
}

/// Replaces the last old node, and waits until the first has recorded that its directory needs this release.
fn finish_upgrade(cluster: &mut ProcessCluster, replace_last: impl FnOnce(&mut ProcessCluster)) {
    let file = cluster.nodes[0].data.join("identity");
    let identity = || fs::read(&file).expect("every data directory has one");
    let before = identity();
    replace_last(cluster);
    eventually("the cluster moves to this release", || (identity() != before).then_some(()));
}

fn transfer_all_leaders_to(cluster: &ProcessCluster, node: usize) {
    transfer_leaders_to(cluster, 0..=SHARDS_MIXED, node);
}

fn transfer_leaders_to(cluster: &ProcessCluster, shards: RangeInclusive<u32>, node: usize) {
    let (json, to) = ([("Content-Type", "application/json")], json!({ "to": node + 1 }));
    for shard in shards {
        let target = format!("/v1/shards/{shard}/transfer-leader");
        eventually("the leadership moves", || {
            let response = cluster.client(node).send("POST", &target, &json, to.to_string().as_bytes());
            (response.ok()?.status == 200).then_some(())
        });
    }
}
