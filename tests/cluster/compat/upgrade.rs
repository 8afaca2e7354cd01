//! Rolling upgrades from each release to this build, and rollbacks.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use rustix::process::Signal;
use serde_json::json;

use super::archives::snapshot;
use super::contents;
use super::releases::{Release, V0_1, V0_2};
use super::session::{Session, equip};
use super::writes::{Writer, words};
use crate::bulk::state_of;
use crate::harness::{Cluster, SMALL, STEADY};
use crate::http::Answer;
use crate::load::{Load, Plan};
use crate::process::{PROGRAM, Process};
use crate::stops::{STOP_MAX, only_turned_away};
use crate::{eventually, seed};

/// Shards besides the meta shard: each node leads some.
const SHARDS: u32 = 6;
/// The same where the test chooses the leaders.
const SHARDS_MIXED: u32 = 2;
/// Writes in each state of the cluster.
const WRITES: usize = 200;
/// The nodes of a mixed cluster that run this build and the release.
const NEW: usize = 0;
const OLD: usize = 1;

#[test]
#[ignore = "needs release 0.1.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_1_is_upgraded_under_load() {
    upgrade_under_load(V0_1);
}

#[test]
#[ignore = "needs release 0.2.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_2_is_upgraded_under_load() {
    upgrade_under_load(V0_2);
}

fn upgrade_under_load(release: Release) {
    let (old, new) = (&release.program(), Path::new(PROGRAM));
    let mut cluster = Cluster::start_as(old, SMALL).founded(SHARDS);
    let load = Load::start(&cluster, seed(), Plan::default());
    let exchange = |cluster: &mut Cluster, node: usize, program: &Path| {
        load.wait_for(WRITES);
        let asked = Instant::now();
        replace(cluster, node, program);
        println!("node {node} is {program:?}; first write after {:?}", load.first_after(asked));
        load.wait_for(WRITES);
    };
    // The first node is rolled back once, to show that an operator can.
    for (node, program) in [(0, new), (0, old), (0, new), (1, new)] {
        exchange(&mut cluster, node, program);
    }
    let answer = command(&cluster);
    let expected = if release.has_redis() { (200, "") } else { (503, "old-release") };
    assert_eq!((answer.status, &*answer.code()), expected, "{}", answer.text());
    finish_upgrade(&mut cluster, |cluster| exchange(cluster, 2, new));
    eventually("every node knows commands", || (command(&cluster).status == 200).then_some(()));
    // Clients have noticed no more than at a restart.
    only_turned_away(&load.finish(&cluster));
    cluster.check_equal();
    assert_eq!(cluster.get(1, "by-command").as_deref(), Some(&b"v"[..]));

    let node = &mut cluster.nodes[0];
    node.stop();
    let before = files(node);
    old.clone_into(&mut node.program);
    node.refuses(&["nothing was changed"]);
    assert_eq!(files(node), before, "what it refuses it leaves alone");
    new.clone_into(&mut node.program);
    node.start();
    cluster.wait_ready();
    cluster.check_equal();
}

/// Replicas of two builds apply the same log here, so their hashes differ if this build logs or applies anything that
/// the release does not know.
#[test]
#[ignore = "needs release 0.2.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_2_and_this_build_apply_redis_writes_alike() {
    let (old, new) = (&V0_2.program(), Path::new(PROGRAM));
    let node = |root: &Path, index: usize| {
        let mut node = Process::new(root, &format!("n{}", index + 1), STEADY);
        old.clone_into(&mut node.program);
        equip(&mut node, root);
        node
    };
    let cluster = Cluster::start_with(|root| (0..3).map(|index| node(root, index)).collect());
    let mut cluster = cluster.founded(SHARDS_MIXED);
    replace(&mut cluster, NEW, new);
    Session::open(&cluster.nodes[OLD]).cli("placement pause");
    for (leader, asked) in [(NEW, NEW), (NEW, OLD), (OLD, NEW)] {
        println!("node {leader} leads, node {asked} is asked");
        lead_all(&cluster, leader);
        removals(&cluster, &cluster.nodes[asked]);
    }
    let mut writer = Writer::default();
    for (round, leader) in [("old", OLD), ("new", NEW)] {
        lead_all(&cluster, leader);
        writer.write(&mut Session::open(&cluster.nodes[NEW]), round);
        cluster.check_equal();
    }

    // After a rollback, the release reads the snapshots that this build wrote.
    snapshot(&cluster.nodes[NEW], SHARDS_MIXED);
    replace(&mut cluster, NEW, old);
    cluster.check_equal();
    let expected = contents::read(&mut Session::open(&cluster.nodes[OLD]), &writer.logins);
    Session::open(&cluster.nodes[OLD]).cli("placement resume");
    replace(&mut cluster, 0, new);
    replace(&mut cluster, 1, new);
    finish_upgrade(&mut cluster, |cluster| replace(cluster, 2, new));
    let found = contents::read(&mut Session::open(&cluster.nodes[OLD]), &writer.logins);
    contents::check_same(&expected, &found);
    removals(&cluster, &cluster.nodes[OLD]);
}

/// Removes keys and items in every way, and compares the replicas after each. No key is left.
fn removals(cluster: &Cluster, asked: &Process) {
    let mut session = Session::open(asked);
    session.run("FLUSHDB");
    for step in [ranges, transactions, expiry, prefix] {
        step(&mut session, asked);
        cluster.check_equal();
    }
    session.run("FLUSHDB");
    assert_eq!(session.run("DBSIZE"), 0);
    cluster.check_equal();
}

fn ranges(session: &mut Session, _: &Process) {
    session.run(&format!("ZADD zset {}", words(0..5_000, |n| format!("{n} m{n}"))));
    assert_eq!(session.run("ZREMRANGEBYSCORE zset 100 2099"), 2_000);
    assert_eq!(session.run("ZREMRANGEBYRANK zset 10 2009"), 2_000);
    session.run(&format!("RPUSH list {}", words(0..5_000, |n| n.to_string())));
    session.run("LTRIM list 2000 2999");
    session.pipeline((1..=500).map(|n| format!("XADD stream {n}-0 n {n}")));
    assert_eq!(session.run("XTRIM stream MAXLEN 10"), 490);
    session.run(&format!("MSET {}", words(0..2_000, |n| format!("{{m}}{n} {n}"))));
    assert_eq!(session.run(&format!("UNLINK {}", words(0..1_500, |n| format!("{{m}}{n}")))), 1_500);
}

/// Releases differ in which of these they refuse; the replicas of one cluster must not.
fn transactions(session: &mut Session, asked: &Process) {
    let mut other = Session::open(asked);
    session.run("HSET {t}hash stays 1 goes 2");
    session.run(&format!("RPUSH {{t}}list {}", words(0..50, |_| "x".repeat(10_000))));
    let replies_of_6_mb = ["LRANGE {t}list 0 -1"; 12].join("\n");
    for (watched, meanwhile, queued) in [
        ("{t}absent", "SET {t}absent 1\nDEL {t}absent", "INCR {t}came-and-went"),
        ("{t}hash", "HPEXPIRE {t}hash 1 FIELDS 1 goes", "INCR {t}field-expired"),
        ("{t}count", "INCR {t}count", "INCR {t}changed"),
        ("{t}count", "PING", "INCR {t}count\nINCR {t}list\nINCR {t}after-an-error"),
        ("{t}count", "PING", &format!("INCR {{t}}count\n{replies_of_6_mb}\nLPOP {{t}}list")),
    ] {
        session.run(&format!("WATCH {watched}"));
        meanwhile.lines().for_each(|command| drop(other.run(command)));
        session.run("MULTI");
        queued.lines().for_each(|command| assert_eq!(session.run(command), "QUEUED"));
        println!("{watched}: {:.100}", format!("{:?}", session.attempt("EXEC")));
    }
    assert_eq!(session.run("MGET {t}changed {t}after-an-error"), json!([null, "1"]));
    let script = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])";
    session.send(&["EVAL", script, "2", "{t}script", "{t}list"]);
    let failed = session.reply().expect_err("a list is no counter");
    assert!(failed.contains("WRONGTYPE"), "{failed}");
}

fn expiry(session: &mut Session, _: &Process) {
    let before = session.run("DBSIZE");
    session.pipeline((0..2_000).map(|n| format!("SET brief{n} v PX {}", 1 + n % 200)));
    session.run("HSET brief a 1 b 2");
    session.run("HPEXPIRE brief 50 FIELDS 2 a b");
    eventually("the keys expire", || (session.run("DBSIZE") == before).then_some(()));
}

fn prefix(session: &mut Session, _: &Process) {
    session.pipeline((0..1_500).map(|n| format!("SET gone/{n} v")));
    session.cli("del --prefix gone/");
    assert_eq!(session.run("EXISTS gone/0 gone/999 list"), 1);
}

/// Returns the state of a node's files. The releases remove the disk reserve before they look at anything else; it
/// holds no data.
fn files(node: &Process) -> Vec<(PathBuf, (u64, SystemTime))> {
    state_of(&node.data).into_iter().filter(|(path, _)| !path.ends_with("reserve")).collect()
}

/// Restarts a node as another build.
fn replace(cluster: &mut Cluster, node: usize, program: &Path) {
    let node = &mut cluster.nodes[node];
    node.signal(Signal::TERM);
    let ended = node.wait_exit(STOP_MAX);
    assert!(ended.success(), "{ended}");
    program.clone_into(&mut node.program);
    node.start();
    cluster.wait_ready();
}

/// Replaces the last old node, and waits until the first has recorded that its directory needs this release.
fn finish_upgrade(cluster: &mut Cluster, replace_last: impl FnOnce(&mut Cluster)) {
    let file = cluster.nodes[0].data.join("identity");
    let identity = || fs::read(&file).expect("every data directory has one");
    let before = identity();
    replace_last(cluster);
    eventually("the cluster moves to this release", || (identity() != before).then_some(()));
}

/// Makes one node the leader of all shards.
fn lead_all(cluster: &Cluster, node: usize) {
    let (json, to) = ([("Content-Type", "application/json")], json!({ "to": node + 1 }));
    for shard in 0..=SHARDS_MIXED {
        let target = format!("/v1/shards/{shard}/transfer-leader");
        eventually("the leadership moves", || {
            let answer =
                cluster.client(node).send("POST", &target, &json, to.to_string().as_bytes());
            (answer.ok()?.status == 200).then_some(())
        });
    }
}

/// Sets a key by a command, which the first release does not know.
fn command(cluster: &Cluster) -> Answer {
    let json = [("Content-Type", "application/json")];
    let words = br#"["SET", "by-command", "v"]"#;
    cluster.client(0).send("POST", "/v1/command?timeout=5s", &json, words).expect("an answer")
}
