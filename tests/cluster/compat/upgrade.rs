//! Rolling upgrades from each release to this build, and rollbacks.

use std::fs;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::{Instant, SystemTime};

use rustix::process::Signal;
use serde_json::json;

use super::archives::snapshot_shards;
use super::releases::{PastRelease, V0_1, V0_2, V0_3, V0_4, V0_5};
use super::session::{CompatClient, enable_features, join_args};
use super::writes::CompatDataWriter;
use super::{across_shards, contents};
use crate::bulk::file_fingerprints;
use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::http::TestHttpResponse;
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

#[test]
#[ignore = "needs release 0.3.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_3_is_upgraded_under_load() {
    upgrade_under_load(V0_3);
}

#[test]
#[ignore = "needs release 0.4.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_4_is_upgraded_under_load() {
    upgrade_under_load(V0_4);
}

#[test]
#[ignore = "needs release 0.5.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_5_is_upgraded_under_load() {
    upgrade_under_load(V0_5);
}

fn upgrade_under_load(release: PastRelease) {
    let (old, new) = (&release.binary_path(), Path::new(PROGRAM));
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
    // The first node is rolled back once, to show that an operator can.
    for (node, program) in [(0, new), (0, old), (0, new), (1, new)] {
        exchange(&mut cluster, node, program);
    }
    let response = set_via_command_route(&cluster);
    let expected = if release.has_redis() { (200, "") } else { (503, "old-release") };
    assert_eq!((response.status, &*response.problem_code()), expected, "{}", response.text());
    finish_upgrade(&mut cluster, |cluster| exchange(cluster, 2, new));
    eventually("every node knows commands", || (set_via_command_route(&cluster).status == 200).then_some(()));
    // Clients have noticed no more than at a restart.
    assert_only_rejections(&load.finish(&cluster));
    cluster.assert_replicas_equal();
    assert_eq!(cluster.get(1, "by-command").as_deref(), Some(&b"v"[..]));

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

#[test]
#[ignore = "needs release 0.2.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_2_and_this_build_apply_redis_writes_identically() {
    let uses_new_feature = |session: &mut CompatClient| match session.try_redis("MSETNX a 1 b 2") {
        Ok(stored) => stored == 1,
        Err(refused) => {
            assert!(refused.starts_with("CROSSSLOT") && refused.ends_with("once all nodes run 0.3"), "{refused}");
            false
        }
    };
    check_mixed_cluster(start_mixed_cluster(V0_2), V0_2, uses_new_feature);
}

#[test]
#[ignore = "needs release 0.3.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_3_and_this_build_apply_all_writes_identically() {
    let cluster = start_mixed_cluster(V0_3);
    check_commits_across_builds(&cluster);
    check_mixed_cluster(cluster, V0_3, |session| session.memcached("flush_all 86400|") == "OK|");
}

#[test]
#[ignore = "needs release 0.4.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_4_and_this_build_apply_all_writes_identically() {
    let cluster = start_mixed_cluster(V0_4);
    check_commits_across_builds(&cluster);
    let uses_new_feature = |client: &mut CompatClient| {
        let session = client.http_request("POST", "/v1/sessions?ttl=1h", b"").json()["id"].clone();
        client.redis(&format!("LOCK one-key {session} IDEMPOTENT job-{session}"));
        let released = client.try_redis(&format!("UNLOCK one-key {session} IDEMPOTENT job-{session}"));
        client.redis(&format!("SESSION CLOSE {session}"));
        released.inspect_err(|refused| assert!(refused.starts_with("KEYREUSED"), "{refused}")).is_ok()
    };
    check_mixed_cluster(cluster, V0_4, uses_new_feature);
}

#[test]
#[ignore = "needs release 0.5.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn release_0_5_and_this_build_apply_all_writes_identically() {
    let cluster = start_mixed_cluster(V0_5);
    check_commits_across_builds(&cluster);
    check_functions_start_afresh(&cluster);
    check_mixed_cluster(cluster, V0_5, accepts_rules_about_subcommands);
}

/// Nodes of 0.5 would ignore such a rule, and let its user run what it denies.
fn accepts_rules_about_subcommands(client: &mut CompatClient) -> bool {
    // These rules change nothing, and 0.5 accepts them.
    client.redis("ACL SETUSER limited +client|setname -config|set");
    let of_user = client.try_redis("ACL SETUSER limited +@all -xgroup|destroy");
    client.redis("ACL DELUSER limited");
    let (json, role) = ([("Content-Type", "application/json")], br#"{"commands": ["-xgroup|destroy"]}"#);
    let of_role = client.http.send("PUT", "/v1/roles/limited", &json, role).expect("an answer");
    assert_eq!(of_role.status, if of_user.is_ok() { 200 } else { 503 }, "{of_user:?}, but {}", of_role.text());
    if of_user.is_ok() {
        client.http_request("DELETE", "/v1/roles/limited", b"");
    }
    of_user.is_ok()
}

/// Release 0.5 keeps a library's variables only where it is both asked and leads.
fn check_functions_start_afresh(cluster: &ProcessCluster) {
    let code = "#!lua name=afresh\nlocal calls = 0 \
        redis.register_function('count_calls', function() calls = calls + 1 return calls end)";
    let mut loader = CompatClient::open(&cluster.nodes[NEW]);
    loader.redis_args(&["FUNCTION", "LOAD", code]);
    for (leader, asked) in [(NEW, NEW), (NEW, OLD), (OLD, NEW)] {
        transfer_all_leaders_to(cluster, leader);
        let mut client = CompatClient::open(&cluster.nodes[asked]);
        for _ in 0..10 {
            assert_eq!(client.redis("FCALL count_calls 1 k"), 1, "node {leader} leads, node {asked} is asked");
        }
    }
    loader.redis("FUNCTION DELETE afresh");
}

#[test]
#[ignore = "needs release 0.4.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn command_of_release_0_4_backs_up_and_restores_this_build() {
    check_command_backs_up_and_restores(V0_4);
}

#[test]
#[ignore = "needs release 0.5.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn command_of_release_0_5_backs_up_and_restores_this_build() {
    check_command_backs_up_and_restores(V0_5);
}

/// Backup jobs are often upgraded after their cluster.
fn check_command_backs_up_and_restores(release: PastRelease) {
    let (old, folder) = (release.binary_path(), tempfile::tempdir().expect("there is room for a folder"));
    let start = || {
        let cluster = ProcessCluster::start_with_nodes(|root| {
            let mut node = NodeProcess::new(root, "n1", STEADY);
            enable_features(release, &mut node, root);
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
    let expected = contents::without_cluster_state(contents::read_contents(&mut client, &writer.logins));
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
#[ignore = "needs release 0.3.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn node_that_loses_its_disk_beside_release_0_3_replaces_itself_once_a_member_is_upgraded() {
    let mut cluster = ProcessCluster::start_with_binary(&V0_3.binary_path(), SMALL).into_bootstrapped(SHARDS_MIXED);
    cluster.put(0, "k", b"v");
    let seeds = cluster.peer_addresses().join(",");
    let lost = &mut cluster.nodes[2];
    lost.kill();
    fs::remove_dir_all(&lost.data).expect("the node has made it");
    lost.program = PROGRAM.into();
    lost.environment.extend([("STEADFAST_SEEDS", seeds.into()), ("STEADFAST_CLUSTER_SIZE", "3".into())]);
    lost.start();
    let why = eventually("it has asked the members", || {
        Some(lost.client().send("GET", "/readyz", &[], b"").ok()?.text()).filter(|it| it.contains("waits to join"))
    });
    println!("{why}");
    assert_eq!(cluster.get(0, "k").as_deref(), Some(&b"v"[..]));
    restart_as_build(&mut cluster, 0, Path::new(PROGRAM));
    assert_eq!(cluster.cluster_view(2).expect("it is ready")["node"], 4);
    assert_eq!(cluster.get(2, "k").as_deref(), Some(&b"v"[..]));
}

/// Starts three nodes of a release, and replaces one with this build. Leaders then stay where they are put.
fn start_mixed_cluster(release: PastRelease) -> ProcessCluster {
    let (old, new) = (&release.binary_path(), Path::new(PROGRAM));
    let node = |root: &Path, index: usize| {
        let mut node = NodeProcess::new(root, &format!("n{}", index + 1), STEADY);
        old.clone_into(&mut node.program);
        enable_features(release, &mut node, root);
        node
    };
    let cluster = ProcessCluster::start_with_nodes(|root| (0..3).map(|index| node(root, index)).collect());
    let mut cluster = cluster.into_bootstrapped(SHARDS_MIXED);
    restart_as_build(&mut cluster, NEW, new);
    CompatClient::open(&cluster.nodes[OLD]).run_cli("placement pause");
    cluster
}

/// Replicas of two builds apply the same log here, so their hashes differ if this build logs or applies anything that
/// the release does not know. `uses_new_feature` tries one that needs the upgrade, and says whether it was accepted.
fn check_mixed_cluster(
    mut cluster: ProcessCluster,
    release: PastRelease,
    uses_new_feature: fn(&mut CompatClient) -> bool,
) {
    let (old, new) = (&release.binary_path(), Path::new(PROGRAM));
    for (leader, asked) in [(NEW, NEW), (NEW, OLD), (OLD, NEW)] {
        println!("node {leader} leads, node {asked} is asked");
        transfer_all_leaders_to(&cluster, leader);
        check_all_removals(&cluster, &cluster.nodes[asked]);
    }
    let is_upgraded = |cluster: &ProcessCluster| uses_new_feature(&mut CompatClient::open(&cluster.nodes[NEW]));
    assert!(!is_upgraded(&cluster), "old replicas could not apply it");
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
    cluster.nodes[1].environment.push(("STEADFAST_HOLD_UPGRADE", "true".into()));
    (0..3).for_each(|node| restart_as_build(&mut cluster, node, new));
    transfer_all_leaders_to(&cluster, 0);
    assert!(!is_upgraded(&cluster), "the upgrade is held");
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
    assert!(is_upgraded(&cluster));
    check_all_removals(&cluster, &cluster.nodes[OLD]);
}

/// Removes keys and items in every way, and compares the replicas after each. No key is left.
fn check_all_removals(cluster: &ProcessCluster, asked: &NodeProcess) {
    let mut session = CompatClient::open(asked);
    session.redis("FLUSHDB");
    for step in [remove_ranges, run_transactions, remove_by_expiry, remove_by_prefix] {
        step(&mut session, asked);
        cluster.assert_replicas_equal();
    }
    session.redis("FLUSHDB");
    assert_eq!(session.redis("DBSIZE"), 0);
    cluster.assert_replicas_equal();
}

fn remove_ranges(session: &mut CompatClient, _: &NodeProcess) {
    session.redis(&format!("ZADD zset {}", join_args(0..5_000, |n| format!("{n} m{n}"))));
    assert_eq!(session.redis("ZREMRANGEBYSCORE zset 100 2099"), 2_000);
    assert_eq!(session.redis("ZREMRANGEBYRANK zset 10 2009"), 2_000);
    session.redis(&format!("RPUSH list {}", join_args(0..5_000, |n| n.to_string())));
    session.redis("LTRIM list 2000 2999");
    session.redis_pipeline((1..=500).map(|n| format!("XADD stream {n}-0 n {n}")));
    assert_eq!(session.redis("XTRIM stream MAXLEN 10"), 490);
    session.redis(&format!("MSET {}", join_args(0..2_000, |n| format!("{{m}}{n} {n}"))));
    assert_eq!(session.redis(&format!("UNLINK {}", join_args(0..1_500, |n| format!("{{m}}{n}")))), 1_500);
}

/// Releases differ in which of these they refuse; the replicas of one cluster must not.
fn run_transactions(session: &mut CompatClient, asked: &NodeProcess) {
    let mut other = CompatClient::open(asked);
    session.redis("HSET {t}hash stays 1 goes 2");
    session.redis(&format!("RPUSH {{t}}list {}", join_args(0..50, |_| "x".repeat(10_000))));
    let replies_of_6_mb = ["LRANGE {t}list 0 -1"; 12].join("\n");
    for (watched, meanwhile, queued) in [
        ("{t}absent", "SET {t}absent 1\nDEL {t}absent", "INCR {t}came-and-went"),
        ("{t}hash", "HPEXPIRE {t}hash 1 FIELDS 1 goes", "INCR {t}field-expired"),
        ("{t}count", "INCR {t}count", "INCR {t}changed"),
        ("{t}count", "PING", "INCR {t}count\nINCR {t}list\nINCR {t}after-an-error"),
        ("{t}count", "PING", &format!("INCR {{t}}count\n{replies_of_6_mb}\nLPOP {{t}}list")),
    ] {
        session.redis(&format!("WATCH {watched}"));
        meanwhile.lines().for_each(|command| drop(other.redis(command)));
        session.redis("MULTI");
        queued.lines().for_each(|command| assert_eq!(session.redis(command), "QUEUED"));
        println!("{watched}: {:.100}", format!("{:?}", session.try_redis("EXEC")));
    }
    assert_eq!(session.redis("MGET {t}changed {t}after-an-error"), json!([null, "1"]));
    let script = "redis.call('INCR', KEYS[1]) redis.call('INCR', KEYS[2])";
    session.send_redis(&["EVAL", script, "2", "{t}script", "{t}list"]);
    let failed = session.read_reply().expect_err("a list is no counter");
    assert!(failed.contains("WRONGTYPE"), "{failed}");
}

fn remove_by_expiry(session: &mut CompatClient, _: &NodeProcess) {
    let before = session.redis("DBSIZE");
    session.redis_pipeline((0..2_000).map(|n| format!("SET brief{n} v PX {}", 1 + n % 200)));
    session.redis("HSET brief a 1 b 2");
    session.redis("HPEXPIRE brief 50 FIELDS 2 a b");
    eventually("the keys expire", || (session.redis("DBSIZE") == before).then_some(()));
}

fn remove_by_prefix(session: &mut CompatClient, _: &NodeProcess) {
    session.redis_pipeline((0..1_500).map(|n| format!("SET gone/{n} v")));
    session.run_cli("del --prefix gone/");
    assert_eq!(session.redis("EXISTS gone/0 gone/999 list"), 1);
}

/// Returns the state of a node's files. The releases remove the disk reserve before they look at anything else; it
/// holds no data.
fn data_file_fingerprints(node: &NodeProcess) -> Vec<(PathBuf, (u64, SystemTime))> {
    file_fingerprints(&node.data).into_iter().filter(|(path, _)| !path.ends_with("reserve")).collect()
}

fn restart_as_build(cluster: &mut ProcessCluster, node: usize, program: &Path) {
    let node = &mut cluster.nodes[node];
    node.send_signal(Signal::TERM);
    let ended = node.wait_exit(STOP_MAX);
    assert!(ended.success(), "{ended}");
    program.clone_into(&mut node.program);
    node.start();
    cluster.wait_ready();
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

/// Sets a key by a command, which the first release does not know.
fn set_via_command_route(cluster: &ProcessCluster) -> TestHttpResponse {
    let json = [("Content-Type", "application/json")];
    let words = br#"["SET", "by-command", "v"]"#;
    cluster.client(0).send("POST", "/v1/command?timeout=5s", &json, words).expect("an answer")
}
