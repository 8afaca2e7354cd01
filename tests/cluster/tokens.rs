//! A cluster with a token: callers without it get nothing, and the error says what to do. Users get their own rights.

use std::path::PathBuf;
use std::process::{Command, Output};

use crate::eventually;
use crate::harness::{SMALL, acquire_shared_permit};
use crate::process::{NodeProcess, PROGRAM};

const TOKEN: &str = "not-easily-guessed-0123";
const OTHER: &str = "another-secret-4567-890";
/// The token file that no node reads. Nodes adopt changes of their own.
const CLIENT_FILE: usize = 3;

/// Three nodes, each started with the token of its own file.
struct TokenProtectedCluster {
    nodes: Vec<NodeProcess>,
    files: Vec<PathBuf>,
    _root: tempfile::TempDir,
    _turn: crate::harness::ClusterRunPermit,
}

fn start_with_tokens(tokens: [&str; 3]) -> TokenProtectedCluster {
    let turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let files: Vec<_> = (0..=CLIENT_FILE).map(|n| root.path().join(format!("token{n}"))).collect();
    let mut nodes: Vec<_> = (1..=3).map(|n| NodeProcess::new(root.path(), &format!("n{n}"), SMALL)).collect();
    for ((node, file), token) in nodes.iter_mut().zip(&files).zip(tokens) {
        std::fs::write(file, format!("{token}\n")).expect("a new file");
        node.start_with_flags(&["--token-file", file.to_str().expect("text")]);
    }
    for node in &nodes {
        eventually("a probe needs no token", || node.responds_ok("/livez").then_some(()));
    }
    TokenProtectedCluster { nodes, files, _root: root, _turn: turn }
}

impl TokenProtectedCluster {
    fn run_cli(&self, arguments: &[&str], token: Option<usize>) -> Output {
        let mut command = Command::new(PROGRAM);
        command.env_clear().args(arguments);
        for node in &self.nodes {
            command.args(["--endpoint", &format!("http://{}", node.http)]);
        }
        if let Some(file) = token {
            command.env("STEADFAST_TOKEN_FILE", &self.files[file]);
        }
        command.output().expect("the program starts")
    }

    fn run_init(&self, timeout: &str) -> Output {
        let peers: Vec<_> = self.nodes.iter().map(|node| node.peer.to_string()).collect();
        let mut init = vec!["cluster", "init", "--timeout", timeout, "--shards", "1"];
        peers.iter().for_each(|peer| init.extend(["--node", peer]));
        self.run_cli(&init, Some(0))
    }
}

fn lossy_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
#[ignore = "slow"]
fn a_cluster_with_a_token_serves_only_callers_that_present_it() {
    let cluster = start_with_tokens([TOKEN; 3]);
    let done = cluster.run_init("30s");
    assert!(done.status.success(), "{done:?}");
    eventually("the cluster is ready", || cluster.nodes.iter().all(|node| node.responds_ok("/readyz")).then_some(()));
    assert!(cluster.run_cli(&["put", "k", "v"], Some(1)).status.success());
    let file = cluster.files[2].to_str().expect("text");
    let got = cluster.run_cli(&["get", "k", "--show-curl", "--token-file", file], None);
    assert_eq!((got.status.code(), lossy_text(&got.stdout).trim_end()), (Some(0), "v"), "{got:?}");
    let said = lossy_text(&got.stderr);
    assert!(said.contains(&format!("$(cat {file})")) && !said.contains(TOKEN), "{said}");
    // The command that it shows does the same.
    let shown = said.lines().find(|line| line.starts_with("curl ")).expect("a command");
    let curled = Command::new("sh").args(["-c", shown]).output().expect("there is a shell");
    assert!(lossy_text(&curled.stdout).ends_with("\r\n\r\nv"), "{curled:?}");

    let refused = cluster.run_cli(&["get", "k"], None);
    assert_eq!(refused.status.code(), Some(5), "{refused:?}");
    assert!(lossy_text(&refused.stderr).contains("--token-file"), "{refused:?}");
    // A node that requires a token is not down.
    for look in [
        &["cluster", "status"][..],
        &["cluster", "topology"],
        &["cluster", "wait", "--for", "leader"],
        &["shard", "list"],
        &["list"],
    ] {
        let refused = cluster.run_cli(look, None);
        assert_eq!(refused.status.code(), Some(5), "{look:?}: {refused:?}");
        assert!(lossy_text(&refused.stderr).contains("requires a token, and none was sent"), "{refused:?}");
    }
    std::fs::write(&cluster.files[CLIENT_FILE], OTHER).expect("a file");
    assert_eq!(cluster.run_cli(&["put", "k", "w"], Some(CLIENT_FILE)).status.code(), Some(5));
    for target in ["/v1/kv/k", "/v1/cluster", "/v1/routing", "/metrics", "/nothing"] {
        let response = cluster.nodes[0].client().send("GET", target, &[], b"").expect("an answer");
        assert_eq!((response.status, response.problem_code().as_str()), (401, "unauthorized"), "{target}");
        assert_eq!(response.header("www-authenticate"), Some("Bearer"));
    }
}

#[test]
#[ignore = "slow"]
fn nodes_with_different_tokens_refuse_each_other_with_advice() {
    let cluster = start_with_tokens([TOKEN, TOKEN, OTHER]);
    let failed = cluster.run_init("5s");
    assert_eq!(failed.status.code(), Some(6), "nothing is claimed yet: {failed:?}");
    let words = "start all nodes of the cluster with the same --token-file";
    assert!(lossy_text(&failed.stderr).contains(words), "{failed:?}");
    eventually("the acceptor says so", || cluster.nodes[2].log_output().contains(words).then_some(()));
    assert!(!cluster.nodes.iter().any(|node| node.log_output().contains(TOKEN)));
}

#[test]
#[ignore = "slow"]
fn jepsen_needs_the_token_of_a_protected_cluster() {
    let cluster = start_with_tokens([TOKEN; 3]);
    let done = cluster.run_init("30s");
    assert!(done.status.success(), "{done:?}");
    eventually("the cluster is ready", || cluster.nodes.iter().all(|node| node.responds_ok("/readyz")).then_some(()));
    let root = tempfile::tempdir().expect("a temporary directory");
    let run = |name: &str, workload: &str, token: Option<usize>| {
        let dir = root.path().join(name);
        let dir = dir.to_str().expect("a plain name");
        let arguments = ["jepsen", "run", "--dir", dir, "--time", "3s", "--concurrency", "3"];
        cluster.run_cli(&[&arguments[..], &["--workload", workload]].concat(), token)
    };
    for workload in ["set", "bank"] {
        let driven = run(workload, workload, Some(0));
        let results = std::fs::read(root.path().join(workload).join("results.json"));
        let results: serde_json::Value = serde_json::from_slice(&results.expect("it was judged")).expect("it is JSON");
        let checkers = results["checkers"].as_array().expect("a list");
        for checker in [workload, "replicas", "certificate"] {
            let found = checkers.iter().find(|it| it["checker"] == checker);
            assert!(found.is_some_and(|it| it["verdict"] == "valid"), "{driven:?}: {results}");
        }
        let history = std::fs::read_to_string(root.path().join(workload).join("history.jsonl"));
        // None of them sends a request that would be refused.
        assert!(!history.expect("it was written").contains("\"error\":\"400"));
    }
    // Nothing of them is left.
    let listed = cluster.run_cli(&["list", "-o", "json"], Some(0));
    assert!(!lossy_text(&listed.stdout).contains("jepsen/"), "{listed:?}");
    let refused = run("without", "set", None);
    let said = lossy_text(&refused.stderr);
    assert!(refused.status.code() == Some(1) && said.contains("token"), "{refused:?}");
    std::fs::write(&cluster.files[CLIENT_FILE], "two words").expect("it can be written");
    let refused = run("malformed", "set", Some(CLIENT_FILE));
    let said = lossy_text(&refused.stderr);
    assert!(refused.status.code() == Some(2) && said.contains("holds no token"), "{refused:?}");
}

impl TokenProtectedCluster {
    /// Runs a command with the token of a file, and returns all that it printed.
    #[track_caller]
    fn assert_cli_exit(&self, code: i32, token: usize, words: &str) -> String {
        let done = self.run_cli(&words.split(' ').collect::<Vec<_>>(), Some(token));
        assert_eq!(done.status.code(), Some(code), "{words}: {done:?}");
        lossy_text(&done.stdout) + &lossy_text(&done.stderr)
    }

    /// Returns the status and body of what a node answers `ada`, whose password is `open sesame`.
    fn request_as_ada(&self, node: usize, method: &str, target: &str, body: &str) -> Option<(u16, String)> {
        let headers = [("Authorization", "Basic YWRhOm9wZW4gc2VzYW1l"), ("Content-Type", "application/json")];
        let response = self.nodes[node].client().send(method, target, &headers, body.as_bytes()).ok()?;
        Some((response.status, response.text()))
    }
}

#[test]
#[ignore = "slow"]
fn users_can_log_in_at_every_node_and_without_a_majority() {
    let mut cluster = start_with_tokens([TOKEN; 3]);
    assert!(cluster.run_init("30s").status.success());
    cluster.assert_cli_exit(0, 0, "cluster wait --for healthy --timeout 30s");
    let [password, audit] = ["password", "audit"].map(|name| cluster.files[0].with_file_name(name));
    std::fs::write(&password, "\u{feff}open sesame\r\n").expect("a new file");
    cluster.assert_cli_exit(0, 0, "role set shop --write shop/ --timeout 30s");
    let set = format!("user set ada --role shop --timeout 30s --show-curl --password-file {}", password.display());
    let mut said = cluster.assert_cli_exit(0, 0, &set);
    let token = cluster.assert_cli_exit(0, 0, "-q token create ada laptop --ttl 90d --timeout 30s");
    std::fs::write(&cluster.files[CLIENT_FILE], &token).expect("a file");
    assert!(cluster.assert_cli_exit(9, 0, "role delete shop").contains("the user ada still has the role"));
    cluster.assert_cli_exit(0, 0, "put private hidden-value --timeout 30s");

    // Two of them forward the script, and the rights with it.
    let script = r#"["EVAL", "return redis.call('GET', 'private')", 0]"#;
    for node in 0..3 {
        let (_, response) = eventually("the script runs", || {
            let response = cluster.request_as_ada(node, "POST", "/v1/command", script);
            response.filter(|(status, _)| matches!(status, 200 | 409))
        });
        assert!(response.contains("NOPERM"), "{response}");
    }
    cluster.assert_cli_exit(0, CLIENT_FILE, "put shop/cart full --timeout 30s");
    said += &cluster.assert_cli_exit(5, CLIENT_FILE, "get private");
    said += &cluster.assert_cli_exit(5, CLIENT_FILE, "role set shop --admin");
    let change = r#""event":"change","user":"default","source":"127.0.0.1","action":"PUT /v1/roles/shop"#;
    assert!(cluster.nodes.iter().any(|node| node.log_output().contains(change)));
    said.extend(cluster.nodes.iter().map(NodeProcess::log_output));

    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    let [file, log] = [&cluster.files[0], &audit].map(|it| it.to_str().expect("text"));
    cluster.nodes[0].start_with_flags(&["--token-file", file, "--audit-log", log]);
    eventually("a node that is alone knows her", || {
        cluster.request_as_ada(0, "GET", "/v1/kv/private", "").filter(|(status, _)| *status == 403)
    });
    let line: serde_json::Value = eventually("the refusal is written", || {
        let lines = std::fs::read_to_string(&audit).ok()?;
        serde_json::from_str(lines.lines().find(|line| line.contains("GET"))?).ok()
    });
    assert_eq!([&line["event"], &line["user"], &line["reason"]], ["refused", "ada", "key"]);
    for secret in [TOKEN, token.trim(), "sesame", "YWRhOm9w", "hidden-value"] {
        assert!(!said.contains(secret) && !line.to_string().contains(secret), "{secret}");
    }
}

#[test]
#[ignore = "slow"]
fn cluster_token_is_replaced_node_by_node_without_a_stop() {
    let mut cluster = start_with_tokens([TOKEN; 3]);
    assert!(cluster.run_init("30s").status.success());
    let accepts = |node: &NodeProcess, token| {
        let mut client = node.client();
        client.token = Some(token);
        client.send("GET", "/v1/version", &[], b"").is_ok_and(|response| response.status == 200)
    };
    cluster.files.iter().for_each(|file| std::fs::write(file, format!("{TOKEN}\r\n{OTHER}\r\n")).expect("it is there"));
    eventually("all accept both", || {
        cluster.nodes.iter().all(|it| accepts(it, TOKEN) && accepts(it, OTHER)).then_some(())
    });
    // One is a step ahead of the others, and must connect to them anew.
    std::fs::write(&cluster.files[0], format!("{OTHER}\n{TOKEN}\n")).expect("it is there");
    cluster.nodes[0].kill();
    cluster.nodes[0].start_with_flags(&["--token-file", cluster.files[0].to_str().expect("text")]);
    eventually("it is back", || cluster.nodes[0].responds_ok("/readyz").then_some(()));
    cluster.files.iter().for_each(|file| std::fs::write(file, OTHER).expect("it is there"));
    eventually("none accepts the old one", || cluster.nodes.iter().all(|it| !accepts(it, TOKEN)).then_some(()));
    assert!(cluster.run_cli(&["put", "k", "v"], Some(1)).status.success());
}

#[test]
#[ignore = "slow"]
fn probes_pass_in_plaintext_where_client_certificates_are_required() {
    let (_turn, root) = (acquire_shared_permit(), tempfile::tempdir().expect("a temporary directory"));
    let made = Command::new(PROGRAM).args(["certs", "*.nodes.example", "--dir"]).arg(root.path()).output();
    assert!(made.expect("it starts").status.success());
    let directory = root.path().display();
    let tls = format!(
        "tls_cert = '{directory}/wildcard.nodes.example.pem'\ntls_ca = '{directory}/ca.pem'\ntls_client_certs = true"
    );
    let mut node = NodeProcess::new(root.path(), "n1", &format!("{SMALL}{tls}"));
    node.start();
    eventually("it lives", || node.responds_ok("/livez").then_some(()));
    let code = |target| node.client().send("GET", target, &[], b"").expect("it answers").problem_code();
    assert_eq!([code("/v1/version"), code("/metrics")], ["tls-required"; 2]);
    assert_ne!(code("/readyz"), "tls-required");
}
