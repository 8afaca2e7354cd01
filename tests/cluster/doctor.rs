//! `steadfast doctor` on real nodes: what they report reaches the checks, and a bundle gives nothing away.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::{Command, Output};

use serde_json::Value;

use crate::eventually;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::{NodeProcess, PROGRAM};

const TOKEN: &str = "classified-token-0123456789";
/// These depend on the machine that runs the test, and on its load.
const CHECKS_OF_THE_MACHINE: [&str; 6] = ["round-trips", "sync", "file-system", "disk", "open-files", "memory"];

fn run_cli(cluster: &ProcessCluster, token_file: &str, arguments: &str) -> Output {
    let mut command = Command::new(PROGRAM);
    command.env_clear().current_dir(cluster.root.path()).args(arguments.split(' '));
    command.args(["--token-file", token_file, "--timeout", "20s", "--endpoint", &cluster.nodes[0].http.to_string()]);
    command.output().expect("the program starts")
}

fn findings(output: &Output) -> Vec<Value> {
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    report["findings"].as_array().expect("a list").clone()
}

#[test]
#[ignore = "slow"]
fn doctor_diagnoses_without_a_quorum_and_its_bundle_has_no_secrets_keys_or_values() {
    let cluster = ProcessCluster::start_with_nodes(|root| {
        fs::write(root.join("token"), TOKEN).expect("a new file");
        let settings = format!("{STEADY}token_file = {:?}\n", root.join("token"));
        let mut nodes: Vec<_> = (1..=3).map(|n| NodeProcess::new(root, &format!("n{n}"), &settings)).collect();
        nodes.iter_mut().for_each(|node| node.token = Some(TOKEN));
        nodes
    });
    let mut cluster = cluster.into_bootstrapped(1);
    cluster.put(0, "classified-key", b"classified-value");
    let succeed = |arguments| {
        eventually(arguments, || Some(run_cli(&cluster, "token", arguments)).filter(|it| it.status.success()))
    };
    succeed("namespace set shop --prefix classified-prefix");
    succeed("user set classified-user");
    let user_token = String::from_utf8(succeed("token create classified-user laptop -o raw").stdout).expect("text");
    fs::write(cluster.root.path().join("user-token"), &user_token).expect("a new file");
    eventually("a user is refused", || {
        (run_cli(&cluster, "user-token", "doctor").status.code() == Some(5)).then_some(())
    });
    eventually("a sound cluster has no findings", || {
        let is_of_machine = |it: &Value| CHECKS_OF_THE_MACHINE.iter().any(|check| it["check"] == *check);
        findings(&run_cli(&cluster, "token", "doctor -o json")).iter().all(is_of_machine).then_some(())
    });

    cluster.nodes[1..].iter_mut().for_each(NodeProcess::kill);
    cluster.nodes[0].set_file_limit(Some(1_000));
    let output = eventually("the lost nodes are noticed", || {
        Some(run_cli(&cluster, "token", "doctor -o json")).filter(|it| it.status.code() == Some(10))
    });
    let codes: Vec<_> = findings(&output).iter().map(|it| it["code"].clone()).collect();
    assert!(codes.contains(&"cluster-unhealthy".into()) && codes.contains(&"file-limit-low".into()), "{codes:?}");

    run_cli(&cluster, "token", "doctor --bundle");
    let path = cluster.root.path().join("steadfast-bundle.json");
    let text = fs::read_to_string(&path).expect("the bundle");
    assert_eq!(fs::metadata(&path).expect("the bundle").permissions().mode() & 0o777, 0o600);
    assert!(!text.contains("classified") && !text.contains(user_token.trim()), "{text}");
    let node = &serde_json::from_str::<Value>(&text).expect("JSON")["nodes"][0];
    assert!(node.as_object().expect("an object").values().all(|part| part.get("error").is_none()), "{node}");
    assert_eq!(node["diagnostics"]["settings"]["election_ms_min"], "2000");
    assert!(node["diagnostics"]["syncs"]["count"].as_u64() > Some(0) && text.contains("steadfast_log_syncs"), "{node}");
    assert_eq!(run_cli(&cluster, "token", "doctor --bundle").status.code(), Some(2), "it overwrites nothing");
}
