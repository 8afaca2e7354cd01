//! Operators add and remove nodes, and are told why when a change is refused.

use std::io::Read;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::http::TestHttpResponse;
use crate::input::assert_problem;
use crate::load::{BackgroundLoad, LoadPlan};
use crate::process::{NodeProcess, PROGRAM, free_address};
use crate::{eventually, eventually_within, test_seed};

const JSON: (&str, &str) = ("Content-Type", "application/json");
const KEYS: usize = 50;
/// How long a change may take, with all that goes wrong meanwhile.
const OPERATION_MAX: Duration = Duration::from_secs(120);

/// Runs a command against all nodes, without a terminal.
fn run_cli(cluster: &ProcessCluster, words: &str) -> Output {
    spawn_cli(cluster, words).wait_with_output().expect("it ends")
}

fn spawn_cli(cluster: &ProcessCluster, words: &str) -> Child {
    let endpoints: Vec<_> = cluster.nodes.iter().map(|node| format!("http://{}", node.http)).collect();
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("STEADFAST_ENDPOINTS", endpoints.join(",")).stdin(Stdio::null());
    command.args(words.split_whitespace()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("the program starts")
}

#[track_caller]
fn run_cli_ok(cluster: &ProcessCluster, words: &str) -> String {
    let output = run_cli(cluster, words);
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Returns the output of `cluster status`. On a busy machine an election can come at any time, and take long.
fn status_once_healthy(cluster: &ProcessCluster) -> String {
    eventually("the cluster is healthy", || {
        let output = run_cli(cluster, "cluster status");
        println!("cluster status: {output:?}");
        output.status.success().then(|| String::from_utf8(output.stdout).expect("text"))
    })
}

#[track_caller]
fn assert_cli_fails(cluster: &ProcessCluster, words: &str, code: i32, says: &str) {
    let output = run_cli(cluster, words);
    let said = [&output.stdout[..], &output.stderr[..]].concat();
    let said = String::from_utf8_lossy(&said);
    assert_eq!(output.status.code(), Some(code), "{words}: {said}");
    assert!(said.contains(says), "{words}: no {says:?} in {said}");
}

fn send_json(cluster: &ProcessCluster, node: usize, method: &str, target: &str, body: &Value) -> TestHttpResponse {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    cluster.client(node).send(method, target, &[JSON], body.as_bytes()).expect("an answer")
}

#[test]
fn a_cluster_grows_to_four_nodes_and_shrinks_again_by_commands() {
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, 3);
    (0..KEYS).for_each(|n| cluster.put(n % 3, &format!("k{n}"), b"v"));
    let mut fourth = NodeProcess::new(cluster.root.path(), "n4", SMALL);
    fourth.start();
    eventually("the new node lives", || fourth.responds_ok("/livez").then_some(()));
    let peer = fourth.peer;
    cluster.nodes.push(fourth);

    check_bad_input_refused(&cluster);
    let of_three = "steadfast node replace 3 --with PEER_HOST:PORT";
    assert_cli_fails(&cluster, "node remove 3 --yes", 9, of_three);
    assert_cli_fails(&cluster, "node remove 3 --dry-run", 9, of_three);
    assert_cli_fails(&cluster, "node remove 3", 2, "--yes confirms it, --dry-run shows");
    assert_cli_fails(&cluster, "node remove 9 --yes", 3, "there is no node n9");
    assert_eq!(run_cli_ok(&cluster, "cluster history"), "this cluster has no operations yet\n");
    check_stale_plan_refused(&cluster);

    let planned = run_cli_ok(&cluster, &format!("node add {peer} --dry-run"));
    assert!(planned.contains("n4"), "{planned}");
    let joined = run_cli_ok(&cluster, &format!("node add {peer} --yes --wait --reason growth"));
    assert!(joined.starts_with("n4 has joined"), "{joined}");
    let again = run_cli_ok(&cluster, &format!("node add {peer} --yes --wait"));
    assert_eq!(again, format!("{peer} is already n4 of this cluster\n"));
    let view = cluster.cluster_view(3).expect("it runs");
    assert_eq!(view["nodes"].as_array().map(Vec::len), Some(4), "{view}");
    assert!(1 < view["shards"].as_array().map_or(0, Vec::len), "it has its share: {view}");

    check_long_poll_any_node(&cluster);
    let drained = run_cli_ok(&cluster, "node drain 1 --yes --wait --reason kernel");
    assert!(drained.starts_with("n1 is drained"), "{drained}");
    assert_eq!(run_cli_ok(&cluster, "node drain 1 --yes --wait"), "n1 is already drained\n");
    let status = status_once_healthy(&cluster);
    let undrain = "n1 is drained (kernel)  undo:   steadfast node undrain 1\n";
    assert!(status.starts_with("healthy: 4/4 nodes") && status.contains(undrain), "{status}");
    let leads = "steadfast_shard_leads{shard=\"0\"}";
    eventually("it leads nothing", || (cluster.nodes[0].metric(leads) == 0).then_some(()));
    run_cli_ok(&cluster, "node undrain 1 --yes");

    check_wait_can_resume(&cluster);
    cluster.nodes[3].wait_exit(Duration::from_secs(20));
    cluster.nodes.truncate(3);
    (0..KEYS).for_each(|n| {
        assert_eq!(cluster.get(n % 3, &format!("k{n}")).as_deref(), Some(&b"v"[..]), "k{n}");
    });
    let history = run_cli_ok(&cluster, "cluster history -o json");
    let history: Value = serde_json::from_str(&history).expect("JSON");
    let operations = history["operations"].as_array().expect("a list");
    let kinds: Vec<_> = operations.iter().map(|it| it["kind"].as_str().expect("text")).collect();
    assert_eq!(kinds, ["pause", "resume", "add", "drain", "undrain", "pause", "remove", "resume"]);
    assert!(operations.iter().all(|it| it["state"] == "done" && it["by"] == "127.0.0.1"));
    assert_eq!(operations[2]["reason"], "growth");
}

/// Waits for keys of all shards at each of four nodes, of which three have replicas of a shard.
fn check_long_poll_any_node(cluster: &ProcessCluster) {
    std::thread::scope(|scope| {
        let waiting: Vec<_> = (0..4 * 9)
            .map(|n| {
                let target = format!("/v1/kv/late{}?wait=30s", n / 4);
                scope.spawn(move || cluster.client(n % 4).send("GET", &target, &[], b""))
            })
            .collect();
        eventually("most wait", || {
            let waits = |node: usize| {
                let metrics = send_json(cluster, node, "GET", "/metrics", &Value::Null).text();
                let lines = metrics.lines().filter(|it| it.starts_with("steadfast_shard_key_waits{"));
                let counts = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
                counts.sum::<u64>()
            };
            ((0..4).map(waits).sum::<u64>() == 3 * 9).then_some(())
        });
        (0..9).for_each(|n| cluster.put(n % 4, &format!("late{n}"), b"here"));
        for response in waiting {
            let response = response.join().expect("no panic").expect("an answer");
            assert_eq!((response.status, &*response.text()), (200, "here"));
        }
    });
}

#[test]
#[ignore = "slow"]
fn one_node_is_a_cluster_and_grows_to_three_under_load() {
    let mut cluster = ProcessCluster::start(STEADY);
    let peers = cluster.peer_addresses();
    let founded = run_cli_ok(&cluster, &format!("cluster init --shards 3 --node {}", peers[0]));
    assert!(founded.starts_with("cluster "), "{founded}");
    cluster.put(0, "k", b"v");
    cluster.nodes[0].stop();
    let said = cluster.nodes[0].log_output();
    let is_warning = |line: &str| line.contains(" WARN ") && !line.contains("unoptimised");
    assert!(!said.lines().any(is_warning), "nobody is there to take over: {said}");
    cluster.nodes[0].start();
    let ready = || cluster.nodes[0].responds_ok("/readyz").then_some(());
    eventually("it needs nobody else", ready);
    let status = status_once_healthy(&cluster);
    assert!(status.starts_with("healthy: 1/1 nodes, 4/4 shards led, can lose no node"), "{status}");

    let load = BackgroundLoad::start_at_addresses(vec![cluster.nodes[0].http], test_seed(), LoadPlan::default());
    for peer in &peers[1..] {
        load.wait_for_writes(100);
        run_cli_ok(&cluster, &format!("node add {peer} --yes --wait"));
    }
    load.wait_for_writes(100);
    let outcome = load.finish(&cluster);
    assert!(outcome.failures.is_empty(), "{outcome:?}");
    cluster.assert_replicas_equal();
    let status = status_once_healthy(&cluster);
    let headline = "healthy: 3/3 nodes, 4/4 shards led, can lose 1 more node";
    assert!(status.starts_with(headline), "{status}");
    cluster.nodes[0].kill();
    assert_eq!(cluster.get(1, "k").as_deref(), Some(&b"v"[..]));
}

/// Has node 4 leave, with placement paused at first, so that there is time to go and come back.
fn check_wait_can_resume(cluster: &ProcessCluster) {
    run_cli_ok(cluster, "placement pause --yes --reason lunch");
    let mut waiting = spawn_cli(cluster, "node remove 4 --yes --wait");
    let status = eventually("the node is leaving", || {
        Some(status_once_healthy(cluster)).filter(|it| it.contains("n4 is leaving"))
    });
    assert!(status.contains("placement is paused (lunch)"), "{status}");
    let words = status.split("follow: steadfast ").nth(1).and_then(|it| it.lines().next());
    let follow = words.expect("it says how to follow it").to_owned();
    eventually("it minds Ctrl-C", || catches_sigint(&waiting).then_some(()));
    kill_process(Pid::from_child(&waiting), Signal::INT).expect("it is a child of ours");
    let code = waiting.wait().expect("it ends").code();
    assert_eq!(code, Some(8), "it leaves the removal to itself");
    let mut said = String::new();
    waiting.stderr.take().expect("it is piped").read_to_string(&mut said).expect("text");
    assert!(said.contains(&follow), "no {follow:?} in {said}");

    let waiting = [spawn_cli(cluster, &follow), spawn_cli(cluster, "node remove 4 --yes --wait")];
    run_cli_ok(cluster, "placement resume");
    for waiting in waiting {
        let output = waiting.wait_with_output().expect("it ends");
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && said.starts_with("n4 has left"), "{output:?}");
    }
    assert_eq!(run_cli_ok(cluster, "node remove 4 --yes --wait"), "n4 has already left\n");
}

fn catches_sigint(process: &Child) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()));
    let status = status.expect("it is not reaped yet");
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = u64::from_str_radix(caught.expect("Linux says it").trim(), 16);
    caught.expect("a mask") & 1 << (Signal::INT.as_raw() - 1) != 0
}

/// Sends invalid requests to each route. The last node belongs to no cluster yet.
fn check_bad_input_refused(cluster: &ProcessCluster) {
    let peer = |node: usize| cluster.nodes[node].peer.to_string();
    let none = Value::Null;
    let alias = format!("localhost:{}", cluster.nodes[3].peer.port());
    let nodes = "/v1/cluster/nodes";
    for (method, target, body, status, code) in [
        ("POST", nodes, json!({}), 400, "bad-json"),
        ("POST", nodes, json!({"peer": "http://d:7401"}), 400, "bad-address"),
        ("POST", nodes, json!({"peer": cluster.nodes[3].http.to_string()}), 400, "bad-address"),
        ("POST", nodes, json!({"peer": peer(2), "replaces": 3}), 409, "change-conflict"),
        ("POST", nodes, json!({"peer": peer(3), "replaces": 9}), 404, "no-such-node"),
        ("POST", nodes, json!({"peer": alias}), 409, "change-conflict"),
        ("POST", nodes, json!({"peer": free_address().to_string()}), 503, "change-unavailable"),
        ("DELETE", "/v1/cluster/nodes/9", none.clone(), 404, "no-such-node"),
        ("DELETE", "/v1/cluster/nodes/n3", none.clone(), 404, "no-such-node"),
        ("DELETE", "/v1/cluster/nodes/3", none.clone(), 409, "unsafe-change"),
        ("DELETE", "/v1/cluster/nodes/3?force=true", none.clone(), 400, "unknown-parameter"),
        ("POST", "/v1/shards/99/split", none.clone(), 404, "no-such-shard"),
        ("POST", "/v1/shards/1/merge", json!({"with": 99}), 404, "no-such-shard"),
        ("POST", "/v1/shards/0/split", none.clone(), 409, "change-conflict"),
        ("POST", "/v1/cluster/nodes/0/drain", none.clone(), 404, "no-such-node"),
        ("POST", "/v1/cluster/nodes/1/drain", json!({"force": true}), 400, "bad-json"),
        ("POST", "/v1/placement/pause?plan=999999", none.clone(), 412, "plan-outdated"),
        ("POST", "/v1/placement/pause?dry_run=maybe", none.clone(), 400, "bad-parameter"),
        ("GET", "/v1/operations?all=true", none.clone(), 400, "unknown-parameter"),
        ("GET", "/v1/operations/1", none.clone(), 404, "no-such-operation"),
        ("GET", "/v1/operations/last", none, 404, "no-such-operation"),
    ] {
        println!("{method} {target} {body}");
        let response = send_json(cluster, 0, method, target, &body);
        assert_problem(&response, status, code);
        if code == "unsafe-change" {
            let plan = &response.json()["plan"];
            assert_eq!(plan["blocked"].as_array().map(Vec::len), Some(4), "every shard: {plan}");
        }
    }
    let alone = send_json(cluster, 3, "POST", "/v1/placement/pause", &Value::Null);
    assert_problem(&alone, 503, "no-cluster");
    // A request that already holds is no error, and begins no operation.
    for (target, body) in [
        (nodes, json!({"peer": peer(1)})),
        ("/v1/cluster/nodes/1/undrain", Value::Null),
        ("/v1/placement/resume", Value::Null),
    ] {
        let response = send_json(cluster, 0, "POST", target, &body);
        assert_eq!(response.status, 200, "{}", response.text());
        assert!(response.json()["already"]["why"].is_string(), "{}", response.text());
    }
}

fn check_stale_plan_refused(cluster: &ProcessCluster) {
    eventually("nothing else changes the map meanwhile", || {
        let plan = send_json(cluster, 0, "POST", "/v1/placement/pause?dry_run=true", &Value::Null);
        assert_eq!(plan.status, 200, "{}", plan.text());
        let target = format!("/v1/placement/pause?plan={}", plan.json()["version"]);
        let ask = |node| send_json(cluster, node, "POST", &target, &Value::Null);
        let mut responses = std::thread::scope(|scope| {
            let others = scope.spawn(|| ask(1));
            [ask(0), others.join().expect("it ends")]
        });
        responses.sort_by_key(|response| response.status);
        assert_problem(&responses[1], 412, "plan-outdated");
        if responses[0].status == 412 {
            return None;
        }
        assert_eq!(responses[0].status, 202, "{}", responses[0].text());
        let location = responses[0].header("location").expect("it says where").to_owned();
        let operation = eventually("the other node hears of it", || {
            Some(send_json(cluster, 2, "GET", &location, &Value::Null)).filter(|it| it.status == 200)
        });
        assert_eq!(operation.json()["kind"], "pause");
        assert_problem(&ask(0), 412, "plan-outdated");
        Some(())
    });
    run_cli_ok(cluster, "placement resume");
}

/// The node that is killed during a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KillTarget {
    /// The node that decides what moves next.
    MetaLeader,
    /// A node that gives replicas away.
    Source,
    /// A node that gets some.
    Target,
}

/// A cluster of three or four nodes, with a spare machine if there are three.
struct ResizingCluster {
    cluster: ProcessCluster,
    random: StdRng,
}

impl ResizingCluster {
    /// Returns the id of the node on a machine, if it has one.
    fn node_id_at(&self, at: usize) -> Option<u64> {
        self.cluster.cluster_view(at)?["node"].as_u64()
    }

    fn member_machines(&self) -> Vec<usize> {
        (0..self.cluster.nodes.len()).filter(|at| self.node_id_at(*at).is_some()).collect()
    }

    fn spare_machine(&self) -> Option<usize> {
        let lives = |at: &usize| self.cluster.nodes[*at].responds_ok("/livez");
        (0..self.cluster.nodes.len()).find(|at| lives(at) && self.node_id_at(*at).is_none())
    }

    fn meta_leader(&self) -> usize {
        eventually("the meta shard is led", || {
            let leads = "steadfast_shard_leads{shard=\"0\"}";
            let mut members = self.member_machines().into_iter();
            members.find(|at| self.cluster.nodes[*at].metric(leads) == 1)
        })
    }

    /// Retries a change until it begins: the node that was killed last may still count as missing.
    fn begin_change(&self, method: &str, target: &str, body: &Value) -> u64 {
        eventually("the change begins", || {
            let asked = self.member_machines().into_iter().next()?;
            let response = send_json(&self.cluster, asked, method, target, body);
            let begun: Value = serde_json::from_str(&response.text()).ok()?;
            (response.status == 202).then(|| begun["id"].as_u64().expect("an operation"))
        })
    }

    /// Waits for the end of an operation. Returns whether it was done, and not undone.
    fn wait_for_operation(&self, operation: u64) -> bool {
        let state = eventually_within(OPERATION_MAX, "the change ends", || {
            let asked = self.member_machines().into_iter().next()?;
            let target = format!("/v1/operations/{operation}");
            let told = self.cluster.client(asked).send("GET", &target, &[], b"").ok()?.text();
            let told: Value = serde_json::from_str(&told).ok()?;
            let state = told["state"].as_str()?.to_owned();
            (state != "running").then_some(state)
        });
        state == "done"
    }

    fn recycle_machine(&mut self, at: usize) {
        let node = &mut self.cluster.nodes[at];
        if node.is_running() {
            assert_exits_as_removed(node);
        }
        // As a service manager or an operator may.
        node.start();
        assert_exits_as_removed(node);
        std::fs::remove_dir_all(&node.data).expect("it has a directory");
        node.start();
        eventually("the new node lives", || node.responds_ok("/livez").then_some(()));
    }

    /// Changes the members, with a kill in the middle of it, and restores the cluster afterwards.
    fn change_with_kill(&mut self, number: usize, victim: KillTarget) {
        let members = self.member_machines();
        let leaves = members[self.random.random_range(0..members.len())];
        let leaver = self.node_id_at(leaves).expect("it is a member");
        let (what, operation, target, is_dead) = match self.spare_machine() {
            None => {
                let target = format!("/v1/cluster/nodes/{leaver}");
                let other = members[(leaves + 1) % members.len()];
                ("remove", self.begin_change("DELETE", &target, &Value::Null), other, false)
            }
            Some(new) => {
                let peer = self.cluster.nodes[new].peer.to_string();
                let is_dead = number % 4 == 3;
                if is_dead {
                    self.cluster.nodes[leaves].kill();
                }
                let (what, body) = match number % 4 {
                    0 => ("add", json!({ "peer": peer })),
                    _ => ("replace", json!({ "peer": peer, "replaces": leaver })),
                };
                (what, self.begin_change("POST", "/v1/cluster/nodes", &body), new, is_dead)
            }
        };
        std::thread::sleep(Duration::from_millis(self.random.random_range(0..900)));
        let killed = match victim {
            KillTarget::MetaLeader => self.meta_leader(),
            KillTarget::Source => leaves,
            KillTarget::Target => target,
        };
        self.cluster.nodes[killed].kill();
        if !(is_dead && killed == leaves) {
            self.cluster.nodes[killed].start();
        }
        let done = self.wait_for_operation(operation);
        println!("{number}: {what} n{leaver}, {victim:?} killed: {}", if done { "done" } else { "undone" });
        match (what, done) {
            ("add", true) => {}
            ("add", false) => self.recycle_machine(target),
            (_, true) => self.recycle_machine(leaves),
            (_, false) => {
                self.recycle_machine(target);
                if is_dead {
                    self.cluster.nodes[leaves].start();
                }
            }
        }
        for at in self.member_machines() {
            let node = &self.cluster.nodes[at];
            eventually("the member is ready", || node.responds_ok("/readyz").then_some(()));
        }
    }
}

/// With `STEADFAST_TEST_ROUNDS=90` each kind of change is hit ten times at each of the three.
#[test]
#[ignore = "slow"]
fn a_membership_change_ends_whichever_node_is_killed_during_it() {
    let seed = test_seed();
    let mut cluster = ProcessCluster::bootstrap_shards(SMALL, 3);
    let mut fourth = NodeProcess::new(cluster.root.path(), "n4", SMALL);
    fourth.start();
    eventually("the new node lives", || fourth.responds_ok("/livez").then_some(()));
    cluster.nodes.push(fourth);
    let load = BackgroundLoad::start(&cluster, seed, LoadPlan::default());
    let mut changing = ResizingCluster { cluster, random: StdRng::seed_from_u64(seed) };
    let victims = [KillTarget::MetaLeader, KillTarget::Source, KillTarget::Target];
    for number in 0..4 * crate::kill_rounds() / 3 {
        changing.change_with_kill(number, victims[number % victims.len()]);
    }
    // The rules are checked on members: a node without a cluster has no keys.
    if let Some(spare) = changing.spare_machine() {
        changing.cluster.nodes[spare].kill();
    }
    load.finish(&changing.cluster);
}

/// Checks that a node ends because it was removed, and without an error.
#[track_caller]
fn assert_exits_as_removed(node: &mut NodeProcess) {
    let (ended, said) = (node.wait_exit(OPERATION_MAX), node.log_output());
    assert!(ended.success() && said.contains("was removed from the cluster"), "{ended}: {said}");
    assert!(!said.contains("must stop"), "{said}");
}
