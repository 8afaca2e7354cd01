//! Leader balancing: leaders stay spread over the nodes through faults, and go where operators want them.

use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::http::TestHttpResponse;
use crate::load::{BackgroundLoad, LoadPlan};
use crate::{eventually, eventually_within, test_seed};

/// Shards besides the meta shard.
const SHARDS: u32 = 6;
/// How long leaders may take to rebalance: a node must have been stable for 5 s.
const EVEN_MAX: Duration = Duration::from_secs(30);
/// The same where shards have moved as often as they may within a minute.
const EVEN_AFTER_RESTARTS_MAX: Duration = Duration::from_secs(90);
/// How often a shard may move after a node has come back.
const MOVES_MAX: u64 = 2;
/// How long a node may take to stop when it is asked to.
const STOP_MAX: Duration = Duration::from_secs(8);

/// Returns how many shards each node that runs leads, once each is led by one of them.
fn leader_counts(cluster: &ProcessCluster) -> Option<Vec<usize>> {
    let up: Vec<usize> = (0..3).filter(|&node| cluster.nodes[node].is_running()).collect();
    let views: Vec<Value> = up.iter().map(|&node| cluster.cluster_view(node)).collect::<Option<_>>()?;
    let led = |view: &Value| -> Option<Vec<u64>> {
        let shards = view["shards"].as_array()?.iter();
        Some(shards.filter(|it| it["role"] == "leader").filter_map(|it| it["id"].as_u64()).collect())
    };
    let led: Vec<Vec<u64>> = views.iter().map(led).collect::<Option<_>>()?;
    let mut all = led.concat();
    all.sort_unstable();
    let known: Vec<u64> = views[0]["shards"].as_array()?.iter().filter_map(|it| it["id"].as_u64()).collect();
    (all == known && known.len() == SHARDS as usize + 1).then(|| led.iter().map(Vec::len).collect())
}

/// Waits until no node leads more than one shard above its fair share.
#[track_caller]
fn wait_for_balanced_leaders(cluster: &ProcessCluster, timeout: Duration, when: &str) {
    let started = Instant::now();
    let mut last = None;
    let leads = eventually_within(timeout, &format!("leaders are even {when}"), || {
        let leads = leader_counts(cluster)?;
        if last.as_ref() != Some(&leads) {
            println!("{when}, after {:?}: {leads:?}", started.elapsed());
            last = Some(leads.clone());
        }
        let shards: usize = leads.iter().sum();
        let even = leads.iter().all(|&it| it.saturating_sub(1) * leads.len() <= shards);
        even.then_some(leads)
    });
    println!("{when}: even after {:?}: {leads:?}", started.elapsed());
}

/// Returns the number of each shard's term, as a node that runs knows it.
fn shard_terms(cluster: &ProcessCluster, node: usize) -> Vec<u64> {
    eventually("the node shows its shards", || {
        let view = cluster.cluster_view(node)?;
        let number = |shard: &Value| shard["term"].as_str()?.split('.').next()?.parse().ok();
        let terms: Vec<u64> = view["shards"].as_array()?.iter().filter_map(number).collect();
        (terms.len() == SHARDS as usize + 1).then_some(terms)
    })
}

#[test]
#[ignore = "slow"]
fn leaders_rebalance_after_each_crash_and_restart() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, SHARDS);
    wait_for_balanced_leaders(&cluster, EVEN_MAX, "at the start");
    for node in 0..3 {
        cluster.nodes[node].kill();
        wait_for_balanced_leaders(&cluster, EVEN_MAX, &format!("without node {}", node + 1));
        cluster.nodes[node].start();
        cluster.wait_ready();
        let before = shard_terms(&cluster, node);
        wait_for_balanced_leaders(&cluster, EVEN_AFTER_RESTARTS_MAX, &format!("with node {} again", node + 1));
        let after = shard_terms(&cluster, node);
        let moved = |(before, after): (&u64, &u64)| after - before;
        let moved: Vec<u64> = before.iter().zip(&after).map(moved).collect();
        assert!(moved.iter().all(|&moved| moved <= MOVES_MAX), "{moved:?}");
    }
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn leaders_rebalance_after_a_rolling_restart() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, SHARDS);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    for node in 0..3 {
        load.wait_for_writes(100);
        cluster.nodes[node].send_signal(Signal::TERM);
        let ended = cluster.nodes[node].wait_exit(STOP_MAX);
        assert!(ended.success(), "{ended}");
        cluster.nodes[node].start();
        cluster.wait_ready();
    }
    wait_for_balanced_leaders(&cluster, EVEN_AFTER_RESTARTS_MAX, "after the restarts");
    load.wait_for_writes(100);
    drop(load.finish(&cluster));
    cluster.assert_replicas_equal();
}

fn post_json(cluster: &ProcessCluster, node: usize, path: &str, body: &str) -> TestHttpResponse {
    let json = [("Content-Type", "application/json")];
    cluster.client(node).send("POST", path, &json, body.as_bytes()).expect("an answer")
}

fn transfer_leader(cluster: &ProcessCluster, node: usize, to: usize) -> TestHttpResponse {
    post_json(cluster, node, "/v1/shards/1/transfer-leader", &json!({ "to": to + 1 }).to_string())
}

#[test]
#[ignore = "slow"]
fn manual_leader_transfer_fails_no_request() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    // A node that has only just started is not asked to lead.
    eventually("all have been up for a moment", || {
        let leader = cluster.wait_for_leader();
        let responses = (0..3).map(|to| transfer_leader(&cluster, leader, to).status);
        responses.into_iter().all(|status| status == 200).then_some(())
    });
    for round in 0..6 {
        load.wait_for_writes(20);
        let (asked, to) = (round % 3, (round / 2) % 3);
        let response = transfer_leader(&cluster, asked, to);
        assert_eq!(response.status, 200, "{}", response.text());
        assert_eq!(response.json(), json!({ "shard": 1, "leader": to + 1 }));
    }
    let outcome = load.finish(&cluster);
    assert!(outcome.failures.is_empty(), "{outcome:?}");
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn a_transfer_to_an_ineligible_node_is_refused() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    cluster.put(0, "k", b"v");
    for (path, body, status, code) in [
        ("/v1/shards/99/transfer-leader", r#"{"to":1}"#, 404, "no-such-shard"),
        ("/v1/shards/x/transfer-leader", r#"{"to":1}"#, 404, "no-such-shard"),
        ("/v1/shards/1/transfer-leader", r#"{"to":9}"#, 404, "no-such-node"),
        ("/v1/shards/1/transfer-leader", r#"{"to":0}"#, 404, "no-such-node"),
        ("/v1/shards/1/transfer-leader", r#"{"at":1}"#, 400, "bad-json"),
        ("/v1/shards/1/transfer-leader?timeout=31s", r#"{"to":1}"#, 400, "bad-timeout"),
        ("/v1/shards/99/snapshot", "", 404, "no-such-shard"),
        ("/v1/shards/1/snapshot", r#"{"index":9}"#, 400, "bad-json"),
    ] {
        let response = post_json(&cluster, 0, path, body);
        assert_eq!(response.status, status, "{path} {body}: {}", response.text());
        assert_eq!(response.json()["code"], code, "{path} {body}");
    }
    let plain = cluster.client(0).send("POST", "/v1/shards/1/transfer-leader", &[], b"{\"to\":1}");
    assert_eq!(plain.expect("an answer").status, 415);
    let (leader, [down, other]) = (cluster.wait_for_leader(), cluster.followers());
    cluster.nodes[down].kill();
    eventually("who is down is refused", || {
        let response = transfer_leader(&cluster, other, down);
        (response.status == 409 && response.json()["code"] == "unreachable").then_some(())
    });
    assert_eq!(cluster.wait_for_leader(), leader, "a refusal changes nothing");
}

#[test]
#[ignore = "slow"]
fn a_snapshot_is_taken_on_the_requested_node() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    cluster.put(0, "k", b"v");
    let bare = cluster.client(1).send("POST", "/v1/shards/1/snapshot", &[], b"");
    let bare = bare.expect("an answer");
    assert_eq!(bare.status, 200, "{}", bare.text());
    let first = bare.json();
    assert_eq!((&first["shard"], &first["node"]), (&json!(1), &json!(2)));
    cluster.put(0, "k", b"w");
    eventually("it covers what was written since", || {
        let response = post_json(&cluster, 1, "/v1/shards/1/snapshot", "{}");
        assert_eq!(response.status, 200, "{}", response.text());
        (first["index"].as_u64() < response.json()["index"].as_u64()).then_some(())
    });
    cluster.assert_replicas_equal();
}
