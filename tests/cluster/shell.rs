//! Runs commands as an operator types them.

use std::process::Command;

use crate::harness::ProcessCluster;
use crate::process::PROGRAM;

/// Runs shell commands in the cluster's directory, against a node. Returns the exit code and all output.
pub(crate) fn run(cluster: &ProcessCluster, node: usize, script: &str) -> (i32, String) {
    let mut shell = Command::new("sh");
    shell
        .args(["-ec", &format!("exec 2>&1; steadfast() {{ {PROGRAM} \"$@\"; }}\n{script}")])
        .current_dir(cluster.root.path());
    let output =
        shell.env("STEADFAST_ENDPOINTS", cluster.nodes[node].http.to_string()).output().expect("there is a shell");
    (output.status.code().expect("it has exited"), String::from_utf8_lossy(&output.stdout).into_owned())
}

#[track_caller]
pub(crate) fn expect(cluster: &ProcessCluster, node: usize, script: &str, (code, words): (i32, &str)) -> String {
    let (exit, output) = run(cluster, node, script);
    assert!(exit == code && output.contains(words), "{script}: {exit}\n{output}");
    output
}
