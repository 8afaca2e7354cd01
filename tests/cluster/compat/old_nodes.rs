//! This build among nodes that are older than the previous release, or whose cluster is.

use std::path::Path;
use std::process::Command;

use super::releases::{PREVIOUS, PastRelease, V0_1, V0_5};
use super::session::CompatClient;
use super::upgrade::{HOLD, restart_as_build, restart_without_waiting};
use crate::harness::{ProcessCluster, SMALL, request_init};
use crate::load::{BackgroundLoad, LoadPlan};
use crate::process::{NodeProcess, PROGRAM};
use crate::{eventually, test_seed};

const SHARDS: u32 = 2;
/// Writes in each state of the cluster.
const WRITES: usize = 100;
const BOTH_WAYS: &str = "first upgrade all nodes to 0.6, or stop them all and start them with 0.7";
const UNFINISHED: &str = "the cluster has not finished its upgrade to 0.6; finish that first";

#[test]
#[ignore = "needs release 0.1.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn node_among_release_0_1_is_refused_until_no_old_node_runs() {
    check_mistaken_rollout(V0_1);
}

#[test]
#[ignore = "needs release 0.5.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn node_among_release_0_5_is_refused_until_no_old_node_runs() {
    check_mistaken_rollout(V0_5);
}

fn check_mistaken_rollout(release: PastRelease) {
    let (old, new) = (&release.binary_path(), Path::new(PROGRAM));
    let refusal = format!("release {} cannot run beside 0.7; {BOTH_WAYS}", release.version.trim_end_matches(".0"));
    let mut cluster = ProcessCluster::start_with_binary(old, SMALL).into_bootstrapped(SHARDS);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    load.wait_for_writes(WRITES);
    assert_command_is_refused(&cluster.nodes[0], "node may-stop 1 --wait 1h", &refusal);
    assert_command_is_refused(&cluster.nodes[0], "cluster promote", "has not finished its upgrade to 0.6");

    // A rollout that waits for readiness ends at its first node, which can go back.
    restart_without_waiting(&mut cluster.nodes[0], new);
    wait_until_unready_for(&cluster.nodes[0], &refusal);
    for node in &cluster.nodes[..2] {
        eventually("the log has the refusal", || node.log_output().contains(&refusal).then_some(()));
        eventually("the status has the refusal", || {
            let mut status = Command::new(&node.program);
            let output = status.args(["cluster", "status", "--endpoint", &format!("http://{}", node.http)]).output();
            let shown = String::from_utf8_lossy(&output.expect("the program runs").stdout).into_owned();
            shown.split_whitespace().collect::<Vec<_>>().join(" ").contains(&refusal).then_some(())
        });
    }
    load.wait_for_writes(WRITES);
    restart_as_build(&mut cluster, 0, old);
    load.wait_for_writes(WRITES);

    // So can a majority, for as long as an old node runs.
    cluster.nodes[..2].iter_mut().for_each(|node| restart_without_waiting(node, new));
    eventually("the new nodes elect a leader of shard 0", || {
        let leader = cluster.cluster_view(0)?["shards"][0]["leader"].as_u64()?;
        (leader <= 2).then_some(())
    });
    cluster.nodes[..2].iter().for_each(|node| wait_until_unready_for(node, &refusal));
    cluster.nodes[..2].iter_mut().for_each(|node| restart_without_waiting(node, old));
    cluster.wait_ready();
    load.wait_for_writes(WRITES);

    // One that goes on regardless ends with all data.
    cluster.nodes.iter_mut().for_each(|node| restart_without_waiting(node, new));
    cluster.wait_ready();
    load.finish(&cluster);
    cluster.assert_replicas_equal();
    cluster.nodes[2].stop();
    old.clone_into(&mut cluster.nodes[2].program);
    cluster.nodes[2].assert_start_fails(&["nothing was changed"]);
}

#[test]
#[ignore = "needs release 0.5.0: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn old_cluster_claims_no_new_node() {
    let cluster = ProcessCluster::start_with_binary(&V0_5.binary_path(), SMALL).into_bootstrapped(SHARDS);
    let new = start_empty_node(&cluster);
    let (json, body) = ([("Content-Type", "application/json")], serde_json::json!({ "peer": new.peer }).to_string());
    let added = cluster.client(0).send("POST", "/v1/cluster/nodes", &json, body.as_bytes()).expect("an answer");
    assert!(400 <= added.status && added.text().contains(BOTH_WAYS), "{}", added.text());
    let founders = [new.peer.to_string(), cluster.peer_addresses()[0].clone(), cluster.peer_addresses()[1].clone()];
    let founded = request_init(&new, &founders);
    assert!(400 <= founded.status && founded.text().contains(BOTH_WAYS), "{}", founded.text());
    wait_until_unready_for(&new, "belongs to no cluster");
}

#[test]
#[ignore = "needs releases 0.5.0 and 0.6.0: from the folder in STEADFAST_TEST_RELEASED, or it builds them"]
fn nodes_wait_for_a_held_upgrade_to_the_previous_release() {
    let (oldest, old, new) = (&V0_5.binary_path(), &PREVIOUS.binary_path(), Path::new(PROGRAM));
    let mut cluster = ProcessCluster::start_with_binary(oldest, SMALL).into_bootstrapped(SHARDS);
    cluster.nodes[1].environment.push((HOLD, "true".into()));
    (0..3).for_each(|node| restart_as_build(&mut cluster, node, old));
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());

    // A restarted node leaves the way back open.
    restart_without_waiting(&mut cluster.nodes[0], new);
    wait_until_unready_for(&cluster.nodes[0], UNFINISHED);
    eventually("the log has the reason", || cluster.nodes[0].log_output().contains(UNFINISHED).then_some(()));
    assert_command_is_refused(&cluster.nodes[1], "cluster promote", "has not finished its upgrade to 0.6");
    load.wait_for_writes(WRITES);
    restart_as_build(&mut cluster, 0, oldest);
    restart_without_waiting(&mut cluster.nodes[0], new);
    wait_until_unready_for(&cluster.nodes[0], UNFINISHED);

    // The advice brings both it and a new node in.
    let joining = start_empty_node(&cluster);
    let operator = CompatClient::open(&cluster.nodes[1]);
    operator.run_cli(&format!("node add {} --yes", joining.peer));
    wait_until_unready_for(&joining, UNFINISHED);
    load.wait_for_writes(WRITES);
    operator.run_cli("cluster finish-upgrade");
    cluster.nodes.push(joining);
    cluster.wait_ready();
    operator.run_cli("cluster wait --for healthy --timeout 60s");
    load.finish(&cluster);
}

fn start_empty_node(cluster: &ProcessCluster) -> NodeProcess {
    let mut node = NodeProcess::new(cluster.root.path(), "new", SMALL);
    node.start();
    eventually("the node lives", || node.responds_ok("/livez").then_some(()));
    node
}

#[track_caller]
fn wait_until_unready_for(node: &NodeProcess, reason: &str) {
    eventually(reason, || {
        let response = node.client().send("GET", "/readyz", &[], b"").ok()?;
        assert_eq!(response.status, 503, "{}", response.text());
        response.text().contains(reason).then_some(())
    });
}

/// Runs a command of this build at a node, which must be refused.
#[track_caller]
fn assert_command_is_refused(node: &NodeProcess, words: &str, reason: &str) {
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("STEADFAST_ENDPOINTS", format!("http://{}", node.http)).args(words.split(' '));
    let output = command.output().expect("the program runs");
    let said = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(output.status.code() == Some(9) && said.contains(reason), "{words}: {}: {said}", output.status);
}
