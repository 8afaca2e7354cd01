//! Bootstrapping a cluster while its nodes die, and the resulting cluster.

use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{ProcessCluster, SMALL, try_request_init};
use crate::{LOOK_INTERVAL, PATIENCE, eventually, kill_rounds, test_seed};

/// Shards beside the meta shard.
const SHARDS: u32 = 6;
/// Bootstrap takes about this long, so kills fall within.
const FOUNDING: Duration = Duration::from_millis(1_500);

/// Kill -9 of any node, at any moment of bootstrap, yields neither two clusters nor a partial one: the same call
/// resumes.
#[test]
#[ignore = "slow"]
fn bootstrap_resumes_after_a_kill_at_any_step() {
    let mut random = StdRng::seed_from_u64(test_seed());
    for round in 0..kill_rounds() {
        let mut cluster = ProcessCluster::start(SMALL);
        let peers = cluster.peer_addresses();
        let moments: Vec<(Duration, usize)> = (0..random.random_range(1..=3))
            .map(|_| (FOUNDING.mul_f64(random.random_range(0.0..1.0)), random.random_range(0..3)))
            .collect();
        println!("round {round}: {moments:?}");
        for (moment, victim) in moments {
            std::thread::scope(|scope| {
                let (node, peers) = (&cluster.nodes[0], &peers);
                // It may be cut off, fail or succeed: all are fine.
                scope.spawn(move || drop(try_request_init(node, peers, SHARDS)));
                std::thread::sleep(moment);
                cluster.nodes[victim].send_signal(Signal::KILL);
            });
            cluster.nodes[victim].kill();
            cluster.nodes[victim].start();
            let node = &cluster.nodes[victim];
            eventually("the node lives", || node.responds_ok("/livez").then_some(()));
        }
        let id = bootstrap_until_done(&cluster, &peers);
        assert_one_cluster(&cluster, &id);
    }
}

/// Retries until the cluster exists, and returns its id.
fn bootstrap_until_done(cluster: &ProcessCluster, peers: &[String]) -> String {
    let began = Instant::now();
    loop {
        let response = try_request_init(&cluster.nodes[0], peers, SHARDS).expect("an answer");
        if matches!(response.status, 200 | 201) {
            return response.json()["cluster"].as_str().expect("an id").to_owned();
        }
        assert!(began.elapsed() < PATIENCE, "{}: {}", response.status, response.text());
        std::thread::sleep(LOOK_INTERVAL);
    }
}

/// Checks that all nodes are of one cluster and keep exactly its shards, and that each serves.
fn assert_one_cluster(cluster: &ProcessCluster, id: &str) {
    cluster.wait_ready();
    for node in 0..3 {
        // A replica that was opened just now learns from its leader who votes.
        let voters = |shard: &Value| shard["voters"].as_array().map_or(0, Vec::len);
        let view = eventually("the node has its replicas", || {
            let view = cluster.cluster_view(node)?;
            let shards = view["shards"].as_array()?;
            let known = shards.iter().all(|shard| voters(shard) == 3);
            (known && (SHARDS as usize) < shards.len()).then_some(view)
        });
        assert_eq!(view["cluster"].as_str(), Some(id), "one cluster: {view}");
        assert_eq!(view["node"].as_u64(), Some(node as u64 + 1), "{view}");
        let shards = view["shards"].as_array().expect("a list");
        let ids = shards.iter().filter_map(|shard| shard["id"].as_u64());
        assert!(ids.eq(0..=u64::from(SHARDS)), "no stray group: {view}");
    }
    for number in 0..10 * SHARDS as usize {
        cluster.put(number % 3, &format!("k{number}"), b"v");
        assert_eq!(cluster.get((number + 1) % 3, &format!("k{number}")).as_deref(), Some(&b"v"[..]));
    }
    cluster.assert_replicas_equal();
}
