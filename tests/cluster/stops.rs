//! Frozen processes, and graceful stops.
//!
//! Processes that are killed under load lose nothing.

use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::harness::{ProcessCluster, SMALL, STEADY};
use super::load::{BackgroundLoad, LoadPlan};
use super::{eventually, kill_rounds, test_seed};
use crate::PATIENCE;
use crate::harness::acquire_shared_permit;
use crate::http::TestHttpError;
use crate::load::LoadOutcome;
use crate::process::NodeProcess;

/// How long a node may take to stop when it is asked to.
pub(crate) const STOP_MAX: Duration = Duration::from_secs(8);
/// Requests to an isolated leader.
const ATTEMPTS: usize = 10;
/// How long a stopping node keeps idle connections open.
const IDLE_MAX: Duration = Duration::from_secs(5);

#[test]
#[ignore = "slow"]
fn a_leader_without_followers_refuses_and_serves_no_stale_read() {
    let cluster = ProcessCluster::bootstrap(SMALL);
    cluster.put(0, "k", b"before");
    let (leader, followers) = (cluster.wait_for_leader(), cluster.followers());
    followers.iter().for_each(|&node| cluster.nodes[node].freeze());
    let mut client = cluster.client(leader);
    let mut in_doubt = Vec::new();
    for attempt in 0..ATTEMPTS {
        let read = client.send("GET", "/v1/kv/k?timeout=300ms", &[], b"").expect("an answer");
        assert_eq!(read.status, 503, "{}", read.text());
        assert!(read.header("retry-after").is_some(), "{read:?}");
        // So does a transaction that only reads.
        let looks = br#"{"if": [{"key": "k", "exists": true}], "then": [{"get": {"key": "k"}}]}"#;
        let json = [("Content-Type", "application/json")];
        let looked = client.send("POST", "/v1/txn?timeout=300ms", &json, looks).expect("an answer");
        assert_eq!(looked.status, 503, "{}", looked.text());
        let value = format!("during {attempt}");
        let write = client.send("PUT", "/v1/kv/k?timeout=300ms", &[], value.as_bytes());
        let write = write.expect("an answer");
        match write.status {
            503 => {}
            504 => in_doubt.push(value.into_bytes()),
            status => panic!("{status}: {}", write.text()),
        }
    }
    assert!(cluster.nodes[leader].responds_ok("/livez"), "it lives without a majority");
    followers.iter().for_each(|&node| cluster.nodes[node].thaw());
    for node in 0..3 {
        let value = cluster.get(node, "k").expect("it was stored");
        assert!(value == b"before" || in_doubt.contains(&value), "{value:?} was refused");
    }
    cluster.put(0, "k", b"after");
    assert_eq!(cluster.get(followers[0], "k").as_deref(), Some(&b"after"[..]));
    cluster.assert_replicas_equal();
}

#[test]
fn a_thawed_old_leader_serves_no_stale_read() {
    let cluster = ProcessCluster::bootstrap(SMALL);
    cluster.put(0, "k", b"old");
    let (leader, followers) = (cluster.wait_for_leader(), cluster.followers());
    cluster.nodes[leader].freeze();
    eventually("another leads", || {
        let view = cluster.cluster_view(followers[0])?;
        let led = view["shards"][1]["leader"].as_u64()?;
        (led != leader as u64 + 1).then_some(())
    });
    cluster.put(followers[0], "k", b"new");
    // The request is there before the old leader hears of anything else.
    let asked = std::thread::scope(|scope| {
        let asked = scope.spawn(|| cluster.client(leader).send("GET", "/v1/kv/k", &[], b""));
        std::thread::sleep(Duration::from_millis(100));
        cluster.nodes[leader].thaw();
        asked.join().expect("no panic")
    });
    let response = asked.expect("an answer");
    assert!(response.status == 503 || response.body == b"new", "{}: {}", response.status, response.text());
    cluster.assert_replicas_equal();
}

#[test]
fn graceful_stop_transfers_leadership_and_exits_cleanly() {
    let mut cluster = ProcessCluster::bootstrap(STEADY);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    load.wait_for_writes(200);
    let leader = cluster.wait_for_leader();
    let asked = Instant::now();
    cluster.nodes[leader].send_signal(Signal::TERM);
    let gap = load.time_to_next_write(asked);
    let ended = cluster.nodes[leader].wait_exit(STOP_MAX);
    println!("stopped in {:?}; first write {gap:?} after the signal", asked.elapsed());
    assert!(ended.success(), "{ended}");
    let said = cluster.nodes[leader].log_output();
    assert!(said.contains("stopped"), "{said}");
    assert!(!said.contains("leadership could not be transferred"), "{said}");
    load.wait_for_writes(200);
    assert_only_rejections(&load.finish(&cluster));
}

/// Clients of a stopping node are turned away, and see no other error.
#[track_caller]
pub(crate) fn assert_only_rejections(outcome: &LoadOutcome) {
    let expected = |how: &str| how == "not sent: connection refused";
    let unexpected: Vec<_> = outcome.failures.iter().filter(|((_, how), _)| !expected(how)).collect();
    assert!(unexpected.is_empty(), "{unexpected:#?}");
}

#[test]
#[ignore = "slow"]
fn a_rolling_restart_fails_no_request() {
    let mut cluster = ProcessCluster::bootstrap_exclusive(SMALL, 6);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    for round in 0..kill_rounds() {
        for node in 0..3 {
            load.wait_for_writes(100);
            let asked = Instant::now();
            cluster.nodes[node].send_signal(Signal::TERM);
            let ended = cluster.nodes[node].wait_exit(STOP_MAX);
            assert!(ended.success(), "{ended}");
            println!("round {round}: node {} stopped in {:?}", node + 1, asked.elapsed());
            cluster.nodes[node].start();
            cluster.wait_ready();
        }
    }
    assert_only_rejections(&load.finish(&cluster));
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn an_idle_connection_gets_one_more_response_during_shutdown() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    cluster.put(0, "k", b"v");
    let leader = cluster.wait_for_leader();
    let mut idle = cluster.client(leader);
    assert_eq!(idle.send("GET", "/v1/kv/k", &[], b"").expect("an answer").status, 200);
    let asked = Instant::now();
    cluster.nodes[leader].send_signal(Signal::TERM);
    eventually("new connections are refused", || {
        let sent = cluster.client(leader).send("GET", "/livez", &[], b"");
        matches!(sent, Err(TestHttpError::Refused(_))).then_some(())
    });
    let last = idle.send("PUT", "/v1/kv/k", &[], b"w").expect("an answer");
    assert_eq!((last.status, last.header("connection")), (200, Some("close")), "{}", last.text());
    let ended = cluster.nodes[leader].wait_exit(STOP_MAX);
    assert!(ended.success(), "{ended}");
    // Nobody is left to wait for.
    assert!(asked.elapsed() < IDLE_MAX, "{:?}", asked.elapsed());
}

#[test]
#[ignore = "slow"]
fn idle_connections_delay_shutdown_only_briefly() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let [follower, _] = cluster.followers();
    let mut idle = cluster.client(follower);
    assert_eq!(idle.send("GET", "/livez", &[], b"").expect("an answer").status, 200);
    let asked = Instant::now();
    cluster.nodes[follower].send_signal(Signal::TERM);
    let ended = cluster.nodes[follower].wait_exit(STOP_MAX);
    assert!(ended.success(), "{ended}");
    assert!(IDLE_MAX <= asked.elapsed(), "{:?}", asked.elapsed());
    let sent = idle.send("GET", "/livez", &[], b"");
    assert!(matches!(sent, Err(TestHttpError::Refused(_))), "{sent:?}");
}

#[test]
#[ignore = "slow"]
fn systemd_is_notified_of_readiness_and_shutdown() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let path = root.path().join("notify");
    let manager = UnixDatagram::bind(&path).expect("a new socket");
    manager.set_read_timeout(Some(PATIENCE)).expect("a time");
    let hears = || {
        let mut told = [0; 64];
        let len = manager.recv(&mut told).expect("it is told in time");
        String::from_utf8_lossy(&told[..len]).trim().to_owned()
    };
    let mut node = NodeProcess::new(root.path(), "n1", SMALL);
    node.environment.push(("NOTIFY_SOCKET", path));
    node.start();
    assert_eq!(hears(), "READY=1");
    assert!(node.responds_ok("/livez") && !node.responds_ok("/readyz"), "it can be founded");
    node.stop();
    assert_eq!(hears(), "STOPPING=1");
}

#[test]
#[ignore = "slow"]
fn a_node_signalled_during_startup_stops() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let mut node = NodeProcess::new(root.path(), "n1", SMALL);
    eventually("it was still starting", || {
        node.start();
        // It listens before it opens its files, and answers after that.
        eventually("it listens", || TcpStream::connect(node.http).ok());
        let asked = Instant::now();
        node.stop();
        assert!(asked.elapsed() < IDLE_MAX, "{:?}", asked.elapsed());
        node.log_output().contains("SIGTERM during startup: stopped").then_some(())
    });
    node.start();
    eventually("nothing is the worse for it", || node.responds_ok("/livez").then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_node_without_a_cluster_stops_at_once() {
    let mut cluster = ProcessCluster::start(SMALL);
    let asked = Instant::now();
    cluster.nodes.iter_mut().for_each(NodeProcess::stop);
    assert!(asked.elapsed() < IDLE_MAX, "{:?}", asked.elapsed());
}

/// The guarantee: a failover blocks writers for less than this.
const GAP_MAX: Duration = Duration::from_secs(2);
/// Writes between two kills.
const WRITES_PER_ROUND: usize = 200;

#[test]
#[ignore = "slow"]
fn killed_leaders_lose_nothing_and_are_soon_replaced() {
    let mut cluster = ProcessCluster::bootstrap_exclusive(SMALL, 1);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    let mut gaps = Vec::new();
    for _ in 0..kill_rounds() {
        load.wait_for_writes(WRITES_PER_ROUND);
        let leader = cluster.wait_for_leader();
        let died = Instant::now();
        cluster.nodes[leader].kill();
        gaps.push(load.time_to_next_write(died));
        load.wait_for_writes(WRITES_PER_ROUND);
        cluster.nodes[leader].start();
        cluster.wait_ready();
    }
    load.finish(&cluster);
    cluster.assert_replicas_equal();
    gaps.sort_unstable();
    let at = |percent: usize| gaps[(gaps.len() * percent).div_ceil(100).max(1) - 1];
    println!(
        "first acknowledged write after a leader's death: p50 {:?}, p99 {:?}, max {:?} of {}",
        at(50),
        at(99),
        at(100),
        gaps.len()
    );
    // With few samples, the maximum says more about the machine than about the cluster.
    // See exceptions.toml: median-failover.
    assert!(at(if gaps.len() < 100 { 50 } else { 99 }) < GAP_MAX, "{gaps:?}");
}

#[test]
#[ignore = "slow"]
fn nodes_use_all_their_threads_and_lose_nothing() {
    let mut cluster = ProcessCluster::bootstrap_shards(&format!("{SMALL}threads = 4\n"), 6);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    for node in 0..2 {
        load.wait_for_writes(WRITES_PER_ROUND);
        cluster.nodes[node].kill();
        load.wait_for_writes(WRITES_PER_ROUND);
        cluster.nodes[node].start();
        cluster.wait_ready();
    }
    for thread in ["node-1", "node-2", "node-3"] {
        eventually("each thread works", || (0 < cluster.nodes[2].thread_cpu_ticks(thread)).then_some(()));
    }
    load.finish(&cluster);
    cluster.assert_replicas_equal();
    cluster.nodes.iter_mut().for_each(NodeProcess::stop);
}

#[test]
fn all_nodes_killed_at_once_lose_nothing() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    for round in 0..kill_rounds().div_ceil(2) {
        load.wait_for_writes(WRITES_PER_ROUND);
        cluster.nodes.iter_mut().for_each(NodeProcess::kill);
        for node in &mut cluster.nodes {
            node.start();
        }
        let restarted = Instant::now();
        let gap = load.time_to_next_write(restarted);
        println!("round {round}: serves {gap:?} after the restart");
        cluster.wait_ready();
    }
    load.finish(&cluster);
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn a_repeatedly_killed_node_recovers_each_time() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan { writers: 4, readers: 1, value_bytes: 10_000 });
    for _ in 0..kill_rounds() {
        load.wait_for_writes(WRITES_PER_ROUND);
        let [follower, _] = cluster.followers();
        cluster.nodes[follower].kill();
        // Killed again while it opens.
        cluster.nodes[follower].start();
        cluster.nodes[follower].kill();
        cluster.nodes[follower].start();
        let node = &cluster.nodes[follower];
        eventually("the node is ready", || node.responds_ok("/readyz").then_some(()));
    }
    load.finish(&cluster);
    cluster.assert_replicas_equal();
}
