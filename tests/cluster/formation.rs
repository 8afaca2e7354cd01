//! Nodes as an orchestrator runs them: they form their cluster, leave it and return, and log JSON.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

use crate::eventually;
use crate::harness::{ProcessCluster, SMALL};
use crate::process::{NodeProcess, PROGRAM, free_address};

/// Returns nodes of which the first `size` form a cluster.
fn forming_nodes(root: &Path, count: usize, size: usize) -> Vec<NodeProcess> {
    let settings = format!("{SMALL}\ncluster_size = {size}\nlog_format = \"json\"");
    let mut nodes: Vec<_> = (1..=count).map(|n| NodeProcess::new(root, &format!("n{n}"), &settings)).collect();
    let seeds = nodes[..size].iter().map(|it| it.peer.to_string()).collect::<Vec<_>>().join(",");
    nodes.iter_mut().for_each(|node| node.environment.push(("STEADFAST_SEEDS", seeds.clone().into())));
    nodes
}

fn run_at(node: &NodeProcess, words: &str) -> Output {
    let mut command = Command::new(PROGRAM);
    command.env_clear().env("STEADFAST_ENDPOINTS", node.http.to_string());
    command.args(words.split(' ')).output().expect("the program starts")
}

/// Waits until the node at `index` is ready under an id above `earlier`, and no change of members runs.
fn wait_for_new_id(cluster: &ProcessCluster, index: usize, earlier: u64) -> u64 {
    eventually("the node has joined", || {
        let id = cluster.cluster_view(index)?["node"].as_u64().filter(|id| earlier < *id)?;
        let history = cluster.client(index).send("GET", "/v1/operations", &[], b"").ok()?.text();
        (cluster.nodes[index].responds_ok("/readyz") && !history.contains("running")).then_some(id)
    })
}

#[test]
#[ignore = "slow"]
fn node_that_leaves_waits_for_its_stop_and_joins_again_on_its_old_directory() {
    let mut cluster = ProcessCluster::start_with_nodes(|root| forming_nodes(root, 4, 3));
    let id = wait_for_new_id(&cluster, 3, 3);
    cluster.put(0, "k", b"v");
    let left = run_at(&cluster.nodes[3], "node leave --yes");
    assert!(left.status.success(), "{left:?}");
    let node = &cluster.nodes[3];
    let unready = eventually("it says that it has left", || {
        node.client().send("GET", "/readyz", &[], b"").ok().filter(|it| it.text().contains("has left the cluster"))
    });
    assert_eq!(unready.json()["title"], "The node is no longer in a cluster");
    assert!(node.responds_ok("/livez") && run_at(node, "node leave --yes").status.success());
    let endpoints = format!("{},{}", node.http, cluster.nodes[0].http);
    let node = &mut cluster.nodes[3];
    let passed_on = run_at(node, &format!("incr n --endpoint {endpoints}"));
    assert_eq!(passed_on.stdout, b"1\n", "{passed_on:?}");
    node.stop();
    node.start();
    let id = wait_for_new_id(&cluster, 3, id);

    // It is removed while it is away, and learns of that at its next start.
    cluster.nodes[3].stop();
    let peers = cluster.peer_addresses();
    let shrink =
        |kept: usize| run_at(&cluster.nodes[0], &format!("node shrink --yes --keep {}", peers[..kept].join(",")));
    let mistyped = run_at(&cluster.nodes[0], &format!("node shrink --yes --keep {},a:1", peers[..3].join(",")));
    assert_eq!([shrink(2).status.code(), mistyped.status.code()], [Some(9); 2]);
    assert_eq!(shrink(0).status.code(), Some(2), "an empty address is a usage error");
    eventually("the cluster has shrunk", || shrink(3).status.success().then_some(()));
    let mut empty = NodeProcess::new(cluster.root.path(), "empty", SMALL);
    empty.start();
    eventually("it lives", || empty.responds_ok("/livez").then_some(()));
    for command in ["node shrink --yes --keep a:1,b:1,c:1", "node leave --yes"] {
        assert_eq!(run_at(&empty, command).status.code(), Some(9), "{command}");
    }
    cluster.nodes[3].start();
    wait_for_new_id(&cluster, 3, id);
    assert_eq!(cluster.get(3, "k").as_deref(), Some(&b"v"[..]));
    for line in cluster.nodes[3].log_output().lines() {
        let event: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(event["level"].is_string() && event["timestamp"].is_string(), "{line}");
    }
}

#[test]
#[ignore = "slow"]
fn node_of_a_former_cluster_removes_nobody_from_the_one_at_its_peers_addresses() {
    let mut cluster = ProcessCluster::start_with_nodes(|root| forming_nodes(root, 3, 3));
    cluster.wait_ready();
    cluster.nodes.iter_mut().for_each(NodeProcess::kill);
    let mut former = cluster.nodes.remove(2);
    cluster.nodes.iter().for_each(|node| std::fs::remove_dir_all(&node.data).expect("the node has made it"));
    cluster.nodes.extend(["n4", "n5"].map(|name| NodeProcess::new(cluster.root.path(), name, SMALL)));
    let seeds = cluster.peer_addresses().join(",");
    for node in &mut cluster.nodes {
        node.environment = vec![("STEADFAST_SEEDS", seeds.clone().into()), ("STEADFAST_CLUSTER_SIZE", "4".into())];
        node.start();
    }
    cluster.wait_ready();
    former.start();
    eventually("it knows its peers", || {
        let nodes = former.client().send("GET", "/v1/cluster/nodes", &[], b"").ok()?.text();
        nodes.contains(&cluster.nodes[0].http.to_string()).then_some(())
    });
    let refused = run_at(&former, "node leave --yes --timeout 2s");
    assert!(!refused.status.success(), "{refused:?}");
    let history = cluster.client(0).send("GET", "/v1/operations", &[], b"").expect("it answers").text();
    assert!(!history.contains("remove"), "{history}");
}

#[test]
#[ignore = "slow"]
fn replacement_of_the_only_node_is_followed_to_its_end() {
    let mut cluster =
        ProcessCluster::start_with_nodes(|root| ["n1", "n2"].map(|name| NodeProcess::new(root, name, SMALL)).into());
    let new = cluster.nodes.remove(1);
    let cluster = cluster.into_bootstrapped(1);
    let old = &cluster.nodes[0];
    let words = format!("node replace 1 --with {} --yes --wait --endpoint {},{}", new.peer, old.http, new.http);
    let replaced = run_at(old, &words);
    drop(new);
    assert!(replaced.status.success(), "{replaced:?}");
}

#[test]
#[ignore = "slow"]
fn redis_is_served_at_a_unix_socket_that_survives_a_kill() {
    let mut cluster = ProcessCluster::start_with_nodes(|root| {
        let mut nodes = forming_nodes(root, 1, 1);
        let redis = ("STEADFAST_REDIS", free_address().to_string().into());
        nodes[0].environment.extend([redis, ("STEADFAST_REDIS_SOCKET", root.join("redis.sock"))]);
        nodes
    });
    let path = cluster.root.path().join("redis.sock");
    for expected in [b":1\r\n", b":2\r\n"] {
        cluster.wait_ready();
        let (mut socket, mut reply) = (UnixStream::connect(&path).expect("it listens"), [0; 4]);
        socket.write_all(b"INCR n\r\n").and_then(|()| socket.read_exact(&mut reply)).expect("it answers");
        assert_eq!(&reply, expected);
        cluster.nodes[0].kill();
        cluster.nodes[0].start();
    }
    cluster.wait_ready();
    let mut second = NodeProcess::new(cluster.root.path(), "second", SMALL);
    second.environment =
        vec![("STEADFAST_REDIS", free_address().to_string().into()), ("STEADFAST_REDIS_SOCKET", path.clone())];
    second.assert_start_fails(&["redis.sock", "--redis-socket"]);
    cluster.nodes[0].stop();
    assert!(!path.exists());
}
