//! `cluster init` between this build and the previous release.

use std::path::Path;
use std::process::{Command, Output};

use super::releases::PREVIOUS;
use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::{NodeProcess, PROGRAM};

fn init(program: &Path, cluster: &ProcessCluster, flags: &[&str]) -> Output {
    let mut command = Command::new(program);
    command.env_clear().env("STEADFAST_ENDPOINTS", cluster.nodes[0].http.to_string()).args(["cluster", "init"]);
    command.args(cluster.peer_addresses().iter().map(|peer| format!("--node={peer}")));
    command.args(flags).output().expect("the program starts")
}

/// Runs `cluster init`, and waits until the shards are automatic or not, and so many.
#[track_caller]
fn assert_init_gives(program: &Path, cluster: &ProcessCluster, flags: &[&str], shards: (bool, usize)) {
    let output = init(program, cluster, flags);
    assert!(output.status.success(), "{output:?}");
    eventually(&format!("the shards are {shards:?}"), || {
        let view = cluster.cluster_view(0)?;
        ((view["auto_shards"] == true, view["slots"].as_array()?.len()) == shards).then_some(())
    });
}

#[test]
#[ignore = "needs the previous release: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn either_command_bootstraps_the_nodes_of_the_other_release() {
    let (old, new) = (&*PREVIOUS.binary_path(), Path::new(PROGRAM));
    for nodes in [old, new] {
        let cluster = ProcessCluster::start_with_binary(nodes, STEADY);
        assert_init_gives(new, &cluster, &[], (true, 1));
        assert_init_gives(old, &cluster, &["--shards", "auto"], (true, 1));
        drop(cluster);
        let cluster = ProcessCluster::start_with_binary(nodes, STEADY);
        assert_init_gives(old, &cluster, &[], (false, 6));
        assert_init_gives(new, &cluster, &[], (false, 6));
    }
}

#[test]
#[ignore = "needs the previous release: from the folder in STEADFAST_TEST_RELEASED, or it builds it"]
fn founder_of_the_previous_release_is_not_claimed_for_automatic_shards() {
    let (old, new) = (PREVIOUS.binary_path(), Path::new(PROGRAM));
    let cluster = ProcessCluster::start_with_nodes(|root| {
        let mut nodes = Vec::from_iter((1..=3).map(|n| NodeProcess::new(root, &format!("n{n}"), STEADY)));
        nodes[2].program = old;
        nodes
    });
    let refused = init(new, &cluster, &[]);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(9), "{said}");
    assert!(said.contains(&format!("runs {}", PREVIOUS.version)) && said.contains("nothing was changed"), "{said}");
    assert_init_gives(new, &cluster, &["--shards", "2"], (false, 2));
}
