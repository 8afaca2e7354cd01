//! Data directories that releases wrote, in `tests/released`: three nodes each, stopped in order or killed.
//!
//! Nodes 1 and 2 replay the second round of writes from their logs, and node 3 has it in its snapshots. Their hashes
//! must agree, so a change in how an old entry is applied fails here even where no client would see it yet.
//!
//! With `STEADFAST_TEST_WRITE=1`, a release that has no archives yet gets them from its program.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use super::contents::{self, Contents};
use super::releases::{Release, V0_1, V0_2, run};
use super::session::{Session, equip};
use super::writes::{Logins, Writer};
use crate::eventually;
use crate::harness::{Cluster, STEADY};
use crate::process::{PORTS_RECORDED, PROGRAM, Process};
use crate::stops::STOP_MAX;

/// Shards besides the meta shard.
const SHARDS: u32 = 3;
const EXPECTED: &str = "expected.json";
const LOGINS: &str = "logins.json";

#[test]
fn data_of_release_0_1_opens_unchanged() {
    check(V0_1);
}

#[test]
fn data_of_release_0_2_opens_unchanged() {
    check(V0_2);
}

fn check(release: Release) {
    // The ports are part of the data, so one such cluster runs on a machine at a time.
    let lock = File::open(std::env::temp_dir()).expect("there is a temporary directory");
    lock.lock().expect("files can be locked");
    for (name, signal) in [("stopped", Signal::TERM), ("killed", Signal::KILL)] {
        let name = format!("tests/released/{}-{name}.tar.xz", release.version);
        let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join(name);
        if !archive.exists() && std::env::var_os("STEADFAST_TEST_WRITE").is_some() {
            record(release, signal, &archive);
        }
        println!("opening {}", archive.display());
        open(release, &archive);
    }
}

/// Makes the node with this index, at the addresses that the data names.
fn node(release: Release, root: &Path, index: u16, program: PathBuf) -> Process {
    let mut node = Process::new(root, &format!("data{index}"), STEADY);
    let address = |offset| SocketAddr::from((Ipv4Addr::LOCALHOST, PORTS_RECORDED.start + offset));
    (node.http, node.peer, node.program) = (address(index), address(10 + index), program);
    if release.has_redis() {
        equip(&mut node, root);
    }
    node
}

fn open(release: Release, archive: &Path) {
    let cluster = Cluster::start_with(|root| {
        run(Command::new("tar").arg("-xJf").arg(archive).current_dir(root));
        (0..3).map(|index| node(release, root, index, PROGRAM.into())).collect()
    });
    cluster.wait_ready();
    let read = |name| fs::read(cluster.root.path().join(name)).expect("the archive has it");
    let mut expected: Contents = serde_json::from_slice(&read(EXPECTED)).expect("JSON");
    // The archives of 0.2.0 also say that their replicas agreed.
    expected.retain(|name, _| !name.starts_with("replicas of shard"));
    let logins: Logins = serde_json::from_slice(&read(LOGINS)).expect("JSON");
    let mut session = Session::open(&cluster.nodes[0]);
    session.cli("cluster wait --for healthy --timeout 60s");
    contents::check_same(&expected, &contents::read(&mut session, &logins));
    cluster.check_equal();
}

fn record(release: Release, signal: Signal, archive: &Path) {
    let program = release.program();
    let nodes = |root: &Path| (0..3).map(|n| node(release, root, n, program.clone())).collect();
    let mut cluster = Cluster::start_with(nodes).founded(SHARDS);
    let (mut session, mut writer) = (Session::open(&cluster.nodes[0]), Writer::default());
    session.cli("cluster wait --for healthy");
    writer.write(&mut session, "old");

    let elsewhere = tempfile::tempdir().expect("a temporary directory");
    let mut fourth = node(release, elsewhere.path(), 3, program);
    fourth.start();
    eventually("the node lives", || fourth.answers("/livez").then_some(()));
    session.cli(&format!("node add {} --yes --wait", fourth.peer));
    session.cli("node remove 4 --yes --wait");
    cluster.nodes.iter().for_each(|node| snapshot(node, SHARDS));

    writer.write(&mut session, "new");
    let expected = contents::read(&mut session, &writer.logins);
    drop(session);
    cluster.check_equal();
    snapshot(&cluster.nodes[2], SHARDS);
    cluster.nodes.iter().for_each(|node| node.signal(signal));
    for node in &mut cluster.nodes {
        node.wait_exit(STOP_MAX);
    }

    let root = cluster.root.path();
    fs::write(root.join(EXPECTED), serde_json::to_vec(&expected).expect("JSON")).expect("room");
    fs::write(root.join(LOGINS), serde_json::to_vec(&writer.logins).expect("JSON")).expect("room");
    let mut tar = Command::new("tar");
    // A dictionary that reaches from one node's log to the next.
    tar.env("XZ_OPT", "--lzma2=preset=3,dict=128MiB").current_dir(root);
    run(tar.arg("-cJf").arg(archive).args(["data0", "data1", "data2", EXPECTED, LOGINS]));
}

/// Has a node snapshot the meta shard and so many others.
pub(super) fn snapshot(node: &Process, shards: u32) {
    let mut session = Session::open(node);
    for shard in 0..=shards {
        session.request("POST", &format!("/v1/shards/{shard}/snapshot?timeout=20s"), b"");
    }
}
