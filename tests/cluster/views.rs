//! A cluster's status, and the commands that show it.

use std::collections::BTreeSet;
use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::load::{BackgroundLoad, LoadPlan};
use crate::process::PROGRAM;
use crate::{eventually, test_seed};

fn run_cli(cluster: &ProcessCluster, arguments: &[&str]) -> Output {
    let endpoints = cluster.nodes.iter().flat_map(|node| ["--endpoint".to_owned(), format!("http://{}", node.http)]);
    let output = Command::new(PROGRAM).env_clear().args(arguments).args(endpoints).output();
    output.expect("the program starts")
}

#[track_caller]
fn run_cli_ok(cluster: &ProcessCluster, arguments: &[&str]) -> String {
    let output = run_cli(cluster, arguments);
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Returns the names of the samples of an exposition.
fn sample_names(metrics: &str) -> BTreeSet<&str> {
    let samples = metrics.lines().filter(|line| !line.starts_with('#'));
    samples.filter_map(|line| line.split(['{', ' ']).next()).collect()
}

/// Checks what strict parsers require: each family reserves its name with all suffixes of its type,
/// and has samples of those names only.
fn check_openmetrics(metrics: &str) {
    let families = metrics.strip_suffix("# EOF\n").expect("it has an end").split("# HELP ");
    let mut reserved = BTreeSet::new();
    for family in families.skip(1) {
        let (name, _) = family.split_once(' ').expect("it has a help text");
        let kind = family.lines().find_map(|line| line.strip_prefix(&format!("# TYPE {name} ")));
        let suffixes: &[&str] = match kind {
            None | Some("gauge" | "unknown") => &[""],
            Some("counter") => &["_total", "_created"],
            Some("histogram") => &["_bucket", "_count", "_sum", "_created"],
            Some("info") => &["_info"],
            Some(other) => panic!("{name} has the type {other}"),
        };
        let mut names: BTreeSet<_> = suffixes.iter().map(|end| format!("{name}{end}")).collect();
        let (_help, rest) = family.split_once('\n').expect("lines end");
        assert!(sample_names(rest).iter().all(|it| names.contains(*it)), "{family}");
        assert!(!rest.contains("# EOF"), "{family}");
        names.insert(name.to_owned());
        assert!(names.into_iter().all(|it| reserved.insert(it)), "{name} clashes");
    }
    assert!(reserved.contains("steadfast_log_syncs_total"));
}

#[test]
#[ignore = "slow"]
fn healthy_nodes_pass_probes_and_serve_metrics() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    cluster.put(0, "k", b"v");
    cluster.assert_replicas_equal();
    let leader = cluster.wait_for_leader();
    for (index, node) in cluster.nodes.iter().enumerate() {
        assert!(node.responds_ok("/livez") && node.responds_ok("/readyz"));
        assert_eq!(node.metric("steadfast_shard_leads{shard=\"1\"}"), u64::from(index == leader));
        assert_eq!(node.metric("steadfast_shard_keys{shard=\"1\"}"), 1);
        assert!(0 < node.metric("steadfast_log_syncs_total"));
        let mutations = "steadfast_shard_mutations_total{shard=\"1\"}";
        assert_eq!(node.metric(mutations), 1);
        let accepts = |accept| {
            let accept = [("Accept", accept)];
            node.client().send("GET", "/metrics", &accept, b"").expect("an answer")
        };
        let plain = accepts("text/plain;version=0.0.4, */*;q=0.1");
        assert_eq!(plain.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
        assert!(plain.text().contains("# TYPE steadfast_shard_mutations_total counter\n"));
        for metrics in ["application/openmetrics-text", "*/*"].map(|it| accepts(it).text()) {
            check_openmetrics(&metrics);
            assert!(metrics.contains("# TYPE steadfast_shard_mutations counter\n"), "{metrics}");
            assert_eq!(sample_names(&metrics), sample_names(&plain.text()));
        }
        let kinds = ["counter", "gauge", "histogram"];
        for line in accepts("*/*").text().lines().filter(|line| line.starts_with("# TYPE")) {
            assert!(kinds.iter().any(|kind| line.ends_with(kind)), "not in format 0.0.4: {line}");
        }
    }
}

#[test]
#[ignore = "slow"]
fn replicas_are_equal_after_load() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let load = BackgroundLoad::start(&cluster, test_seed(), LoadPlan::default());
    load.wait_for_writes(500);
    let outcome = load.finish(&cluster);
    assert!(outcome.failures.is_empty(), "nothing happened, so nothing fails: {outcome:?}");
    assert!(0 < outcome.acknowledged && 0 < outcome.reads);
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn a_leader_without_a_majority_is_live_but_not_ready() {
    let cluster = ProcessCluster::bootstrap(SMALL);
    let leader = cluster.wait_for_leader();
    check_live_but_not_ready(cluster, leader);
}

#[test]
#[ignore = "slow"]
fn a_follower_without_a_majority_is_live_but_not_ready() {
    let cluster = ProcessCluster::bootstrap(SMALL);
    let [follower, _] = cluster.followers();
    check_live_but_not_ready(cluster, follower);
}

fn check_live_but_not_ready(mut cluster: ProcessCluster, alone: usize) {
    // Nodes report what the others will remember of them once a second.
    eventually("each has heard of all replicas", || {
        let mut client = cluster.nodes[alone].client();
        let list = client.send("GET", "/v1/cluster/nodes", &[], b"").expect("an answer").text();
        let list: Value = serde_json::from_str(&list).expect("JSON");
        let nodes = list["nodes"].as_array().expect("a list");
        nodes.iter().all(|node| node["replicas"] == 2).then_some(())
    });
    cluster.nodes[(alone + 1) % 3].kill();
    cluster.nodes[(alone + 2) % 3].kill();
    let node = &cluster.nodes[alone];
    eventually("the node knows", || (!node.responds_ok("/readyz")).then_some(()));
    assert!(node.responds_ok("/livez"));
    let view = cluster.cluster_view(alone).expect("it answers");
    assert!(view["unready"].is_string(), "{view}");
    let output = run_cli(&cluster, &["cluster", "status"]);
    assert_eq!(output.status.code(), Some(10), "{output:?}");
    // It knows what the others last reported, and that it leads nothing any more.
    let list = || serde_json::from_str::<Value>(&run_cli_ok(&cluster, &["node", "list", "-o", "json"]));
    eventually("it says how the nodes are", || {
        let list = list().expect("JSON");
        let me = u64::try_from(alone + 1).expect("few");
        assert_eq!((&list["node"], &list["age_ms"]), (&json!(me), &json!(0)), "{list}");
        let nodes = list["nodes"].as_array().expect("a list");
        assert_eq!(nodes.len(), 3, "{list}");
        let well = nodes.iter().all(|node| {
            let mine = node["id"] == me;
            let version = env!("CARGO_PKG_VERSION");
            assert_eq!((&node["replicas"], &node["version"]), (&json!(2), &json!(version)), "{list}");
            assert!(node["disk_free_bytes"].is_u64() && node["state"] == "active", "{list}");
            let reached = node["unreachable"].is_null();
            mine == reached && node["leads"] == if mine { json!(0) } else { Value::Null }
        });
        well.then_some(())
    });
}

/// What operators are told: by logs, and by commands that reach one node alone, as from behind a router.
#[test]
#[ignore = "slow"]
fn operator_warnings_appear_once_and_agree_across_nodes() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    for node in &cluster.nodes {
        let said = node.log_output();
        assert!(said.contains("belongs to no cluster yet") && said.contains("cluster init"), "{said}");
        let is_warning = |line: &str| line.contains(" WARN ") && !line.contains("unoptimised");
        assert!(!said.lines().any(is_warning), "nothing is wrong: {said}");
    }
    for node in &mut cluster.nodes[1..] {
        node.stop();
        // Nobody listens there.
        node.start_with_flags(&["--advertise-http", "127.0.0.1:1"]);
    }
    cluster.wait_ready();
    let first = format!("http://{}", cluster.nodes[0].http);
    let ask = |arguments: &[&str]| {
        let mut asked = Command::new(PROGRAM);
        let output =
            asked.env_clear().args(arguments).args(["--endpoint", &first]).output().expect("the program starts");
        String::from_utf8(output.stdout).expect("text")
    };
    let healthy = "healthy: 3/3 nodes, 2/2 shards led, can lose 1 more node";
    eventually("all is well", || ask(&["cluster", "status"]).starts_with(healthy).then_some(()));
    assert!(ask(&["cluster", "wait", "--for", "healthy"]).starts_with(healthy));

    cluster.nodes[2].kill();
    let row = |text: &str| text.lines().find(|line| line.trim_start().starts_with("n3")).map(str::to_owned);
    for (command, down) in [
        (&["cluster", "status"][..], " down"),
        (&["cluster", "topology"], " ?  ?"),
        (&["node", "list"], " down "),
        (&["shard", "show", "1"], " down "),
    ] {
        eventually(&format!("{command:?} shows {down:?}"), || row(&ask(command)).filter(|row| row.contains(down)));
    }
    let count = |what: &str| cluster.nodes[0].log_output().matches(what).count();
    eventually("its loss is said", || (count("a node is unreachable") == 1).then_some(()));
    cluster.nodes[2].start();
    let count = |what: &str| cluster.nodes[0].log_output().matches(what).count();
    eventually("its return is said", || (count("a node is back") == 1).then_some(()));
    assert_eq!(count("a node is unreachable"), 1);
}

#[test]
#[ignore = "slow"]
fn cli_errors_suggest_cli_commands() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let advises = |cluster: &ProcessCluster, arguments: &[&str], code: i32, advice: &str| {
        let output = run_cli(cluster, arguments);
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {said}");
        assert!(said.contains(advice), "{arguments:?}: no {advice:?} in {said}");
        let route = ["/v1/", "GET ", "POST ", "application/json"].iter().find(|it| said.contains(**it));
        assert_eq!(route, None, "{arguments:?}: {said}");
    };
    let long = "k".repeat(1_025);
    advises(&cluster, &["get", &long], 2, "use a key of 1 to 1024 bytes");
    advises(&cluster, &["shard", "snapshot", "99"], 3, "steadfast shard list");
    advises(&cluster, &["shard", "transfer-leader", "99", "--to", "1"], 3, "steadfast shard list");
    advises(&cluster, &["txn", "{\"then\": []}"], 2, "1 to 1000 keys or operations");
    [1, 2].into_iter().for_each(|node| cluster.nodes[node].kill());
    let late = ["get", "k", "--timeout", "2s"];
    advises(&cluster, &late, 6, "steadfast cluster status: a majority");
}

#[test]
#[ignore = "slow"]
fn bootstrap_with_a_node_down_fails_and_changes_nothing() {
    let mut cluster = ProcessCluster::start(SMALL);
    let peers = cluster.peer_addresses();
    let init = ["cluster", "init", "--node", &peers[0], "--node", &peers[1], "--node", &peers[2]];
    cluster.nodes[2].kill();
    let refused = run_cli(&cluster, &init);
    let said = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(6), "{said}");
    assert!(said.contains("nothing was changed") && !said.contains("unknown"), "{said}");
    cluster.nodes[2].start();
    eventually("it lives", || cluster.nodes[2].responds_ok("/livez").then_some(()));
    run_cli_ok(&cluster, &init);
    let view = cluster.cluster_view(0).expect("it answers");
    assert!(view["auto_shards"] == true && view["slots"].as_array().is_some_and(|it| it.len() == 1), "{view}");
}

#[test]
#[ignore = "slow"]
fn cli_commands_work_and_return_documented_exit_codes() {
    let mut cluster = ProcessCluster::start(SMALL);
    let peers = cluster.peer_addresses();
    let mut init = vec!["cluster", "init", "--shards", "1"];
    for peer in &peers {
        init.extend(["--node", peer]);
    }
    run_cli_ok(&cluster, &init);
    cluster.wait_ready();
    run_cli_ok(&cluster, &init);
    run_cli_ok(&cluster, &["put", "greeting", "hello"]);
    assert_eq!(run_cli_ok(&cluster, &["get", "greeting"]).trim_end(), "hello");
    let status = run_cli_ok(&cluster, &["cluster", "status"]);
    assert!(status.starts_with("healthy: 3/3 nodes"), "{status}");
    let code = |arguments: &[&str]| run_cli(&cluster, arguments).status.code();
    let absent = run_cli(&cluster, &["-o", "raw", "get", "nothing"]);
    assert_eq!((absent.status.code(), &*absent.stdout), (Some(3), &b""[..]));
    assert_eq!(code(&["put", "greeting", "again", "--if-absent"]), Some(4));
    assert_eq!(code(&["put", "greeting", "x", "--ttl", "soon"]), Some(2));
    run_cli_ok(&cluster, &["del", "greeting"]);
    assert_eq!(code(&["get", "greeting"]), Some(3));
    let leader = cluster.wait_for_leader();
    cluster.nodes[leader].kill();
    // Otherwise the command's write could be forwarded to the dead leader, with an unknown outcome.
    cluster.put((leader + 1) % 3, "led", b"again");
    run_cli_ok(&cluster, &["put", "after", "death"]);
    assert_eq!(run_cli_ok(&cluster, &["get", "after"]).trim_end(), "death");
    cluster.nodes.iter_mut().for_each(crate::process::NodeProcess::kill);
    assert_eq!(run_cli(&cluster, &["get", "after"]).status.code(), Some(6));
}
