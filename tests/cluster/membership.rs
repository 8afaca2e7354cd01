//! Operators add and remove nodes, and are told why when a change is refused.

use std::io::Read;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::harness::{Cluster, SMALL, STEADY};
use crate::http::Answer;
use crate::input::is_problem;
use crate::load::{Load, Plan};
use crate::process::{PROGRAM, Process, free};
use crate::{eventually, seed, within};

const JSON: (&str, &str) = ("Content-Type", "application/json");
const KEYS: usize = 50;
/// How long a change may take, with all that goes wrong meanwhile.
const OPERATION_MAX: Duration = Duration::from_secs(120);

/// Runs a command against all nodes, without a terminal.
fn command(cluster: &Cluster, words: &str) -> Output {
    spawned(cluster, words).wait_with_output().expect("it ends")
}

fn spawned(cluster: &Cluster, words: &str) -> Child {
    let endpoints: Vec<_> =
        cluster.nodes.iter().map(|node| format!("http://{}", node.http)).collect();
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("STEADFAST_ENDPOINTS", endpoints.join(",")).stdin(Stdio::null());
    command.args(words.split_whitespace()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command.spawn().expect("the program starts")
}

#[track_caller]
fn done(cluster: &Cluster, words: &str) -> String {
    let output = command(cluster, words);
    assert!(output.status.success(), "{words}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

/// Checks a command's exit code and message.
#[track_caller]
fn refused(cluster: &Cluster, words: &str, code: i32, says: &str) {
    let output = command(cluster, words);
    let said = [&output.stdout[..], &output.stderr[..]].concat();
    let said = String::from_utf8_lossy(&said);
    assert_eq!(output.status.code(), Some(code), "{words}: {said}");
    assert!(said.contains(says), "{words}: no {says:?} in {said}");
}

fn send(cluster: &Cluster, node: usize, method: &str, target: &str, body: &Value) -> Answer {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    cluster.client(node).send(method, target, &[JSON], body.as_bytes()).expect("an answer")
}

#[test]
fn a_cluster_grows_to_four_nodes_and_shrinks_again_by_commands() {
    let mut cluster = Cluster::found_with(SMALL, 3);
    (0..KEYS).for_each(|n| cluster.put(n % 3, &format!("k{n}"), b"v"));
    let mut fourth = Process::new(cluster.root.path(), "n4", SMALL);
    fourth.start();
    eventually("the new node lives", || fourth.answers("/livez").then_some(()));
    let peer = fourth.peer;
    cluster.nodes.push(fourth);

    bad_input_is_refused_and_begins_nothing(&cluster);
    let of_three = "steadfast node replace 3 --with PEER_HOST:PORT";
    refused(&cluster, "node remove 3 --yes", 9, of_three);
    refused(&cluster, "node remove 3 --dry-run", 9, of_three);
    refused(&cluster, "node remove 3", 2, "--yes confirms it, --dry-run shows");
    refused(&cluster, "node remove 9 --yes", 3, "there is no node n9");
    assert_eq!(done(&cluster, "cluster history"), "this cluster has no operations yet\n");
    of_two_operators_with_one_plan_one_is_refused(&cluster);

    let planned = done(&cluster, &format!("node add {peer} --dry-run"));
    assert!(planned.contains("n4"), "{planned}");
    let joined = done(&cluster, &format!("node add {peer} --yes --wait --reason growth"));
    assert!(joined.starts_with("n4 has joined"), "{joined}");
    let again = done(&cluster, &format!("node add {peer} --yes --wait"));
    assert_eq!(again, format!("{peer} is already n4 of this cluster\n"));
    let view = cluster.view(3).expect("it runs");
    assert_eq!(view["nodes"].as_array().map(Vec::len), Some(4), "{view}");
    assert!(1 < view["shards"].as_array().map_or(0, Vec::len), "it has its share: {view}");

    keys_are_waited_for_also_where_their_shard_has_no_replica(&cluster);
    let drained = done(&cluster, "node drain 1 --yes --wait --reason kernel");
    assert!(drained.starts_with("n1 is drained"), "{drained}");
    assert_eq!(done(&cluster, "node drain 1 --yes --wait"), "n1 is already drained\n");
    done(&cluster, "cluster wait --for healthy");
    let status = done(&cluster, "cluster status");
    let undrain = "n1 is drained (kernel)  undo:   steadfast node undrain 1\n";
    assert!(status.starts_with("healthy: 4/4 nodes") && status.contains(undrain), "{status}");
    let leads = "steadfast_shard_leads{shard=\"0\"}";
    eventually("it leads nothing", || (cluster.nodes[0].metric(leads) == 0).then_some(()));
    done(&cluster, "node undrain 1 --yes");

    who_stops_waiting_can_wait_again(&cluster);
    cluster.nodes[3].wait_exit(Duration::from_secs(20));
    cluster.nodes.truncate(3);
    (0..KEYS).for_each(|n| {
        assert_eq!(cluster.get(n % 3, &format!("k{n}")).as_deref(), Some(&b"v"[..]), "k{n}");
    });
    let history = done(&cluster, "cluster history -o json");
    let history: Value = serde_json::from_str(&history).expect("JSON");
    let operations = history["operations"].as_array().expect("a list");
    let kinds: Vec<_> = operations.iter().map(|it| it["kind"].as_str().expect("text")).collect();
    assert_eq!(kinds, ["pause", "resume", "add", "drain", "undrain", "pause", "remove", "resume"]);
    assert!(operations.iter().all(|it| it["state"] == "done" && it["by"] == "127.0.0.1"));
    assert_eq!(operations[2]["reason"], "growth");
}

/// Waits for keys of all shards at each of four nodes, of which three have replicas of a shard.
fn keys_are_waited_for_also_where_their_shard_has_no_replica(cluster: &Cluster) {
    std::thread::scope(|scope| {
        let waiting: Vec<_> = (0..4 * 9)
            .map(|n| {
                let target = format!("/v1/kv/late{}?wait=30s", n / 4);
                scope.spawn(move || cluster.client(n % 4).send("GET", &target, &[], b""))
            })
            .collect();
        eventually("most wait", || {
            let waits = |node: usize| {
                let metrics = send(cluster, node, "GET", "/metrics", &Value::Null).text();
                let lines =
                    metrics.lines().filter(|it| it.starts_with("steadfast_shard_key_waits{"));
                let counts = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
                counts.sum::<u64>()
            };
            ((0..4).map(waits).sum::<u64>() == 3 * 9).then_some(())
        });
        (0..9).for_each(|n| cluster.put(n % 4, &format!("late{n}"), b"here"));
        for answer in waiting {
            let answer = answer.join().expect("no panic").expect("an answer");
            assert_eq!((answer.status, &*answer.text()), (200, "here"));
        }
    });
}

#[test]
fn one_node_is_a_cluster_and_grows_to_three_under_load() {
    let mut cluster = Cluster::start(STEADY);
    let peers = cluster.peers();
    let founded = done(&cluster, &format!("cluster init --shards 3 --node {}", peers[0]));
    assert!(founded.starts_with("cluster "), "{founded}");
    cluster.put(0, "k", b"v");
    cluster.nodes[0].stop();
    let said = cluster.nodes[0].said();
    let is_warning = |line: &str| line.contains(" WARN ") && !line.contains("unoptimised");
    assert!(!said.lines().any(is_warning), "nobody is there to take over: {said}");
    cluster.nodes[0].start();
    let ready = || cluster.nodes[0].answers("/readyz").then_some(());
    eventually("it needs nobody else", ready);
    done(&cluster, "cluster wait --for healthy");
    let status = done(&cluster, "cluster status");
    assert!(status.starts_with("healthy: 1/1 nodes, 4/4 shards led, can lose no node"), "{status}");

    let load = Load::start_at(vec![cluster.nodes[0].http], seed(), Plan::default());
    for peer in &peers[1..] {
        load.wait_for(100);
        done(&cluster, &format!("node add {peer} --yes --wait"));
    }
    load.wait_for(100);
    let outcome = load.finish(&cluster);
    assert!(outcome.failures.is_empty(), "{outcome:?}");
    cluster.check_equal();
    done(&cluster, "cluster wait --for healthy");
    let status = done(&cluster, "cluster status");
    let headline = "healthy: 3/3 nodes, 4/4 shards led, can lose 1 more node";
    assert!(status.starts_with(headline), "{status}");
    cluster.nodes[0].kill();
    assert_eq!(cluster.get(1, "k").as_deref(), Some(&b"v"[..]));
}

/// Has node 4 leave, with placement paused at first, so that there is time to go and come back.
fn who_stops_waiting_can_wait_again(cluster: &Cluster) {
    done(cluster, "placement pause --yes --reason lunch");
    let mut waiting = spawned(cluster, "node remove 4 --yes --wait");
    let status = eventually("the node is leaving", || {
        Some(done(cluster, "cluster status")).filter(|it| it.contains("n4 is leaving"))
    });
    assert!(status.contains("placement is paused (lunch)"), "{status}");
    let words = status.split("follow: steadfast ").nth(1).and_then(|it| it.lines().next());
    let follow = words.expect("it says how to follow it").to_owned();
    eventually("it minds Ctrl-C", || minds_interrupts(&waiting).then_some(()));
    kill_process(Pid::from_child(&waiting), Signal::INT).expect("it is a child of ours");
    let code = waiting.wait().expect("it ends").code();
    assert_eq!(code, Some(8), "it leaves the removal to itself");
    let mut said = String::new();
    waiting.stderr.take().expect("it is piped").read_to_string(&mut said).expect("text");
    assert!(said.contains(&follow), "no {follow:?} in {said}");

    let waiting = [spawned(cluster, &follow), spawned(cluster, "node remove 4 --yes --wait")];
    done(cluster, "placement resume");
    for waiting in waiting {
        let output = waiting.wait_with_output().expect("it ends");
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && said.starts_with("n4 has left"), "{output:?}");
    }
    assert_eq!(done(cluster, "node remove 4 --yes --wait"), "n4 has already left\n");
}

fn minds_interrupts(process: &Child) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{}/status", process.id()));
    let status = status.expect("it is not reaped yet");
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = u64::from_str_radix(caught.expect("Linux says it").trim(), 16);
    caught.expect("a mask") & 1 << (Signal::INT.as_raw() - 1) != 0
}

/// Sends invalid requests to each route. The last node belongs to no cluster yet.
fn bad_input_is_refused_and_begins_nothing(cluster: &Cluster) {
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
        ("POST", nodes, json!({"peer": free().to_string()}), 503, "change-unavailable"),
        ("DELETE", "/v1/cluster/nodes/9", none.clone(), 404, "no-such-node"),
        ("DELETE", "/v1/cluster/nodes/n3", none.clone(), 404, "no-such-node"),
        ("DELETE", "/v1/cluster/nodes/3", none.clone(), 409, "unsafe-change"),
        ("DELETE", "/v1/cluster/nodes/3?force=true", none.clone(), 400, "unknown-parameter"),
        ("POST", "/v1/cluster/nodes/0/drain", none.clone(), 404, "no-such-node"),
        ("POST", "/v1/cluster/nodes/1/drain", json!({"force": true}), 400, "bad-json"),
        ("POST", "/v1/placement/pause?plan=999999", none.clone(), 412, "plan-outdated"),
        ("POST", "/v1/placement/pause?dry_run=maybe", none.clone(), 400, "bad-parameter"),
        ("GET", "/v1/operations?all=true", none.clone(), 400, "unknown-parameter"),
        ("GET", "/v1/operations/1", none.clone(), 404, "no-such-operation"),
        ("GET", "/v1/operations/last", none, 404, "no-such-operation"),
    ] {
        println!("{method} {target} {body}");
        let answer = send(cluster, 0, method, target, &body);
        is_problem(&answer, status, code);
        if code == "unsafe-change" {
            let plan = &answer.json()["plan"];
            assert_eq!(plan["blocked"].as_array().map(Vec::len), Some(4), "every shard: {plan}");
        }
    }
    let alone = send(cluster, 3, "POST", "/v1/placement/pause", &Value::Null);
    is_problem(&alone, 503, "no-cluster");
    // A request that already holds is no error, and begins no operation.
    for (target, body) in [
        (nodes, json!({"peer": peer(1)})),
        ("/v1/cluster/nodes/1/undrain", Value::Null),
        ("/v1/placement/resume", Value::Null),
    ] {
        let answer = send(cluster, 0, "POST", target, &body);
        assert_eq!(answer.status, 200, "{}", answer.text());
        assert!(answer.json()["already"]["why"].is_string(), "{}", answer.text());
    }
}

fn of_two_operators_with_one_plan_one_is_refused(cluster: &Cluster) {
    eventually("nothing else changes the map meanwhile", || {
        let plan = send(cluster, 0, "POST", "/v1/placement/pause?dry_run=true", &Value::Null);
        assert_eq!(plan.status, 200, "{}", plan.text());
        let target = format!("/v1/placement/pause?plan={}", plan.json()["version"]);
        let ask = |node| send(cluster, node, "POST", &target, &Value::Null);
        let mut answers = std::thread::scope(|scope| {
            let others = scope.spawn(|| ask(1));
            [ask(0), others.join().expect("it ends")]
        });
        answers.sort_by_key(|answer| answer.status);
        is_problem(&answers[1], 412, "plan-outdated");
        if answers[0].status == 412 {
            return None;
        }
        assert_eq!(answers[0].status, 202, "{}", answers[0].text());
        let location = answers[0].header("location").expect("it says where").to_owned();
        let operation = eventually("the other node hears of it", || {
            Some(send(cluster, 2, "GET", &location, &Value::Null)).filter(|it| it.status == 200)
        });
        assert_eq!(operation.json()["kind"], "pause");
        is_problem(&ask(0), 412, "plan-outdated");
        Some(())
    });
    done(cluster, "placement resume");
}

/// The node that is killed during a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    /// The node that decides what moves next.
    MetaLeader,
    /// A node that gives replicas away.
    Source,
    /// A node that gets some.
    Target,
}

/// A cluster of three or four nodes, with a spare machine if there are three.
struct Changing {
    cluster: Cluster,
    random: StdRng,
}

impl Changing {
    /// Returns the id of the node on a machine, if it has one.
    fn id(&self, at: usize) -> Option<u64> {
        self.cluster.view(at)?["node"].as_u64()
    }

    fn members(&self) -> Vec<usize> {
        (0..self.cluster.nodes.len()).filter(|at| self.id(*at).is_some()).collect()
    }

    fn spare(&self) -> Option<usize> {
        let lives = |at: &usize| self.cluster.nodes[*at].answers("/livez");
        (0..self.cluster.nodes.len()).find(|at| lives(at) && self.id(*at).is_none())
    }

    fn meta_leader(&self) -> usize {
        eventually("the meta shard is led", || {
            let leads = "steadfast_shard_leads{shard=\"0\"}";
            let mut members = self.members().into_iter();
            members.find(|at| self.cluster.nodes[*at].metric(leads) == 1)
        })
    }

    /// Retries a change until it begins: the node that was killed last may still count as missing.
    fn begin(&self, method: &str, target: &str, body: &Value) -> u64 {
        eventually("the change begins", || {
            let asked = self.members().into_iter().next()?;
            let answer = send(&self.cluster, asked, method, target, body);
            let begun: Value = serde_json::from_str(&answer.text()).ok()?;
            (answer.status == 202).then(|| begun["id"].as_u64().expect("an operation"))
        })
    }

    /// Waits for the end of an operation. Returns whether it was done, and not undone.
    fn ended(&self, operation: u64) -> bool {
        let state = within(OPERATION_MAX, "the change ends", || {
            let asked = self.members().into_iter().next()?;
            let target = format!("/v1/operations/{operation}");
            let told = self.cluster.client(asked).send("GET", &target, &[], b"").ok()?.text();
            let told: Value = serde_json::from_str(&told).ok()?;
            let state = told["state"].as_str()?.to_owned();
            (state != "running").then_some(state)
        });
        state == "done"
    }

    /// Recycles a machine whose node has left.
    fn renew(&mut self, at: usize) {
        let node = &mut self.cluster.nodes[at];
        if node.runs() {
            ends_as_removed(node);
        }
        // As a service manager or an operator may.
        node.start();
        ends_as_removed(node);
        std::fs::remove_dir_all(&node.data).expect("it has a directory");
        node.start();
        eventually("the new node lives", || node.answers("/livez").then_some(()));
    }

    /// Changes the members, with a kill in the middle of it, and restores the cluster afterwards.
    fn change(&mut self, number: usize, victim: Victim) {
        let members = self.members();
        let leaves = members[self.random.random_range(0..members.len())];
        let leaver = self.id(leaves).expect("it is a member");
        let (what, operation, target, is_dead) = match self.spare() {
            None => {
                let target = format!("/v1/cluster/nodes/{leaver}");
                let other = members[(leaves + 1) % members.len()];
                ("remove", self.begin("DELETE", &target, &Value::Null), other, false)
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
                (what, self.begin("POST", "/v1/cluster/nodes", &body), new, is_dead)
            }
        };
        std::thread::sleep(Duration::from_millis(self.random.random_range(0..900)));
        let killed = match victim {
            Victim::MetaLeader => self.meta_leader(),
            Victim::Source => leaves,
            Victim::Target => target,
        };
        self.cluster.nodes[killed].kill();
        if !(is_dead && killed == leaves) {
            self.cluster.nodes[killed].start();
        }
        let done = self.ended(operation);
        println!(
            "{number}: {what} n{leaver}, {victim:?} killed: {}",
            if done { "done" } else { "undone" }
        );
        match (what, done) {
            ("add", true) => {}
            ("add", false) => self.renew(target),
            (_, true) => self.renew(leaves),
            (_, false) => {
                self.renew(target);
                if is_dead {
                    self.cluster.nodes[leaves].start();
                }
            }
        }
        for at in self.members() {
            let node = &self.cluster.nodes[at];
            eventually("the member is ready", || node.answers("/readyz").then_some(()));
        }
    }
}

/// With `STEADFAST_TEST_ROUNDS=90` each kind of change is hit ten times at each of the three.
#[test]
fn a_change_comes_to_its_end_whoever_is_killed_in_its_middle() {
    let seed = seed();
    let mut cluster = Cluster::found_with(SMALL, 3);
    let mut fourth = Process::new(cluster.root.path(), "n4", SMALL);
    fourth.start();
    eventually("the new node lives", || fourth.answers("/livez").then_some(()));
    cluster.nodes.push(fourth);
    let load = Load::start(&cluster, seed, Plan::default());
    let mut changing = Changing { cluster, random: StdRng::seed_from_u64(seed) };
    let victims = [Victim::MetaLeader, Victim::Source, Victim::Target];
    for number in 0..4 * crate::rounds() / 3 {
        changing.change(number, victims[number % victims.len()]);
    }
    let Changing { mut cluster, .. } = changing;
    // The rules are checked on members: a node without a cluster has no keys.
    cluster.nodes.retain(|node| node.answers("/readyz"));
    load.finish(&cluster);
}

/// Checks that a node ends because it was removed, and without an error.
#[track_caller]
fn ends_as_removed(node: &mut Process) {
    let (ended, said) = (node.wait_exit(OPERATION_MAX), node.said());
    assert!(ended.success() && said.contains("was removed from the cluster"), "{ended}: {said}");
    assert!(!said.contains("must stop"), "{said}");
}
