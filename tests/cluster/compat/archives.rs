//! Data directories that releases wrote, in `tests/released`: three nodes each, stopped in order or killed.
//!
//! Nodes 1 and 2 replay the second round of writes from their logs, and node 3 has it in its snapshots. Their hashes
//! must agree, so a change in how an old entry is applied fails here even where no client would see it yet.
//!
//! Since 0.3 the archive of the stopped nodes also has a backup of the same data. Since 0.2 a third archive has killed
//! nodes whose logs hold [every kind of removal](super::removals).
//!
//! With `STEADFAST_TEST_WRITE=1`, a release that has no archives yet gets them from its program.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use super::contents::{self, ClusterContents};
use super::coordination::assert_sessions_go_on;
use super::releases::{PastRelease, V0_1, V0_2, V0_3, V0_4, V0_5, V0_6, run_checked};
use super::removals::check_all_removals;
use super::session::{CompatClient, enable_features};
use super::writes::{AuthHeadersByLogin, CompatDataWriter};
use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::{NodeProcess, PORTS_RECORDED, PROGRAM};
use crate::stops::STOP_MAX;

/// Shards besides the meta shard.
const SHARDS: u32 = 3;
const EXPECTED: &str = "expected.json";
const LOGINS: &str = "logins.json";
const BACKUP: &str = "backup";

#[test]
#[ignore = "slow"]
fn data_of_release_0_1_opens_unchanged() {
    check_release_archives(V0_1);
}

#[test]
#[ignore = "slow"]
fn data_of_release_0_2_opens_unchanged() {
    check_release_archives(V0_2);
}

#[test]
#[ignore = "slow"]
fn data_and_backup_of_release_0_3_open_unchanged() {
    check_release_archives(V0_3);
    check_backup_restores(V0_3);
}

#[test]
#[ignore = "slow"]
fn data_and_backup_of_release_0_4_open_unchanged() {
    check_release_archives(V0_4);
    check_backup_restores(V0_4);
}

#[test]
#[ignore = "slow"]
fn data_and_backup_of_release_0_5_open_unchanged() {
    check_release_archives(V0_5);
    check_backup_restores(V0_5);
}

#[test]
#[ignore = "slow"]
fn data_and_backup_of_release_0_6_open_unchanged() {
    check_release_archives(V0_6);
    check_backup_restores(V0_6);
}

fn archive_path(release: PastRelease, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/released/{}-{name}.tar.xz", release.version))
}

fn check_release_archives(release: PastRelease) {
    // The ports are part of the data, so one such cluster runs on a machine at a time.
    let lock = File::open(std::env::temp_dir()).expect("there is a temporary directory");
    lock.lock().expect("files can be locked");
    for (name, signal) in [("stopped", Signal::TERM), ("killed", Signal::KILL)] {
        let archive = archive_path(release, name);
        if !archive.exists() && std::env::var_os("STEADFAST_TEST_WRITE").is_some() {
            record_archive(release, signal, &archive);
        }
        // Killed nodes open without their third, which then returns.
        check_cluster_goes_on(release, &archive, if signal == Signal::KILL { 2 } else { 3 });
    }
    if release.has_redis() {
        let archive = archive_path(release, "removals");
        if !archive.exists() && std::env::var_os("STEADFAST_TEST_WRITE").is_some() {
            record_removals(release, &archive);
        }
        let cluster = start_archive(release, &archive, 3);
        assert_eq!(count_keys(&mut CompatClient::open(&cluster.nodes[0])), read_expected(cluster.root.path()).0);
        cluster.assert_replicas_equal();
    }
}

/// Makes the node with this index, at the addresses that the data names.
fn archived_node(release: PastRelease, root: &Path, index: u16, program: PathBuf) -> NodeProcess {
    let mut node = NodeProcess::new(root, &format!("data{index}"), STEADY);
    let address = |offset| SocketAddr::from((Ipv4Addr::LOCALHOST, PORTS_RECORDED.start + offset));
    (node.http, node.peer, node.program) = (address(index), address(10 + index), program);
    enable_features(release, &mut node, root);
    node
}

/// Starts the first `count` nodes of an archive.
fn start_archive(release: PastRelease, archive: &Path, count: u16) -> ProcessCluster {
    println!("opening {}", archive.display());
    let cluster = ProcessCluster::start_with_nodes(|root| {
        run_checked(Command::new("tar").arg("-xJf").arg(archive).current_dir(root));
        (0..count).map(|index| archived_node(release, root, index, PROGRAM.into())).collect()
    });
    // An unoptimised build replays each shard's log for seconds, one shard after the other.
    for shards in 1..=SHARDS as usize {
        let has_opened = |node: &NodeProcess| shards < node.log_output().matches("replica open").count();
        eventually("another shard is open", || cluster.nodes.iter().all(has_opened).then_some(()));
    }
    cluster.wait_ready();
    cluster
}

fn count_keys(session: &mut CompatClient) -> ClusterContents {
    [("keys".to_owned(), session.redis("DBSIZE"))].into_iter().collect()
}

/// Starts the first `count` nodes of an archive, and compares their contents with the recorded ones.
fn open_archive(release: PastRelease, archive: &Path, count: u16) -> (ProcessCluster, CompatClient) {
    let cluster = start_archive(release, archive, count);
    let (expected, logins) = read_expected(cluster.root.path());
    let mut session = CompatClient::open(&cluster.nodes[0]);
    contents::assert_same_contents(&expected, &contents::read_contents(&mut session, &logins));
    cluster.assert_replicas_equal();
    (cluster, session)
}

/// Opens an archive with `count` of its nodes, and carries on as its clients would. A missing node then returns.
fn check_cluster_goes_on(release: PastRelease, archive: &Path, count: u16) {
    let (mut cluster, mut session) = open_archive(release, archive, count);
    if release.has_sessions() {
        assert_sessions_go_on(&mut session);
    } else {
        // The release had no sessions, and its cluster has them now.
        let id = session.http_request("POST", "/v1/sessions?ttl=1h", b"").json()["id"].clone();
        session.http_request("POST", &format!("/v1/locks/new?session={id}"), b"");
    }
    for index in count..3 {
        let mut late = archived_node(release, cluster.root.path(), index, PROGRAM.into());
        late.start();
        cluster.nodes.push(late);
    }
    cluster.wait_ready();
    session.run_cli("cluster wait --for healthy --timeout 60s");
    cluster.assert_replicas_equal();
}

/// Restores into one node, with another number of shards.
fn check_backup_restores(release: PastRelease) {
    let archive = archive_path(release, "stopped");
    let cluster = ProcessCluster::start_with_nodes(|root| {
        run_checked(Command::new("tar").arg("-xJf").arg(archive).args([BACKUP, EXPECTED, LOGINS]).current_dir(root));
        let mut node = NodeProcess::new(root, "restored", STEADY);
        enable_features(release, &mut node, root);
        vec![node]
    });
    let cluster = cluster.into_bootstrapped(SHARDS - 1);
    let (expected, logins) = read_expected(cluster.root.path());
    let mut session = CompatClient::open(&cluster.nodes[0]);
    session.run_cli(&format!("restore {}", cluster.root.path().join(BACKUP).display()));
    let found = contents::read_contents(&mut session, &logins);
    let [expected, found] = [expected, found].map(contents::without_cluster_state);
    contents::assert_same_contents(&expected, &found);
}

fn read_expected(root: &Path) -> (ClusterContents, AuthHeadersByLogin) {
    let read = |name| fs::read(root.join(name)).expect("the archive has it");
    let mut expected: ClusterContents = serde_json::from_slice(&read(EXPECTED)).expect("JSON");
    // The archives of 0.2.0 also say that their replicas agreed.
    expected.retain(|name, _| !name.starts_with("replicas of shard"));
    (expected, serde_json::from_slice(&read(LOGINS)).expect("JSON"))
}

fn start_for_recording(release: PastRelease) -> (ProcessCluster, CompatClient) {
    let nodes = |root: &Path| (0..3).map(|n| archived_node(release, root, n, release.binary_path())).collect();
    let cluster = ProcessCluster::start_with_nodes(nodes).into_bootstrapped(SHARDS);
    let session = CompatClient::open(&cluster.nodes[0]);
    session.run_cli("cluster wait --for healthy");
    (cluster, session)
}

fn record_removals(release: PastRelease, archive: &Path) {
    let (cluster, mut session) = start_for_recording(release);
    check_all_removals(&cluster, &cluster.nodes[0]);
    let expected = count_keys(&mut session);
    stop_and_pack(cluster, Signal::KILL, (&expected, &AuthHeadersByLogin::default()), archive);
}

fn record_archive(release: PastRelease, signal: Signal, archive: &Path) {
    let ((cluster, mut session), mut writer) = (start_for_recording(release), CompatDataWriter::default());
    writer.write_round(&mut session, "old");

    let redirect = tempfile::tempdir().expect("a temporary directory");
    let mut fourth = archived_node(release, redirect.path(), 3, release.binary_path());
    fourth.start();
    eventually("the node lives", || fourth.responds_ok("/livez").then_some(()));
    session.run_cli(&format!("node add {} --yes --wait", fourth.peer));
    session.run_cli("node remove 4 --yes --wait");
    cluster.nodes.iter().for_each(|node| snapshot_shards(node, SHARDS));

    writer.write_round(&mut session, "new");
    let expected = contents::read_contents(&mut session, &writer.logins);
    if release.has_sessions() && signal == Signal::TERM {
        session.run_cli(&format!("backup -f {}", cluster.root.path().join(BACKUP).display()));
    }
    drop(session);
    stop_and_pack(cluster, signal, (&expected, &writer.logins), archive);
}

fn stop_and_pack(
    mut cluster: ProcessCluster,
    signal: Signal,
    (expected, logins): (&ClusterContents, &AuthHeadersByLogin),
    archive: &Path,
) {
    cluster.assert_replicas_equal();
    snapshot_shards(&cluster.nodes[2], SHARDS);
    cluster.nodes.iter().for_each(|node| node.send_signal(signal));
    for node in &mut cluster.nodes {
        node.wait_exit(STOP_MAX);
    }

    let root = cluster.root.path();
    fs::write(root.join(EXPECTED), serde_json::to_vec(expected).expect("JSON")).expect("room");
    fs::write(root.join(LOGINS), serde_json::to_vec(logins).expect("JSON")).expect("room");
    let files = ["data0", "data1", "data2", EXPECTED, LOGINS, BACKUP].into_iter().filter(|it| root.join(it).exists());
    let mut tar = Command::new("tar");
    // A dictionary that reaches from one node's log to the next.
    tar.env("XZ_OPT", "--lzma2=preset=3,dict=128MiB").current_dir(root);
    run_checked(tar.arg("-cJf").arg(archive).args(files));
}

/// Has a node snapshot the meta shard and so many others.
pub(super) fn snapshot_shards(node: &NodeProcess, shards: u32) {
    let mut session = CompatClient::open(node);
    for shard in 0..=shards {
        session.http_request("POST", &format!("/v1/shards/{shard}/snapshot?timeout=20s"), b"");
    }
}
