//! Blocking reads: for a new version of a key, and for a replica to catch up.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::eventually;
use crate::harness::{ProcessCluster, SMALL, STEADY};
use crate::http::TestHttpResponse;
use crate::process::PROGRAM;

/// How many wait at a node for keys of the one shard.
const WAITS: &str = "steadfast_shard_key_waits{shard=\"1\"}";
/// Long enough not to be reached by accident.
const SOON: Duration = Duration::from_secs(10);

fn get(cluster: &ProcessCluster, node: usize, query: &str, etag: &str) -> TestHttpResponse {
    let known = [("If-None-Match", etag)];
    let target = format!("/v1/kv/watched{query}");
    cluster.client(node).send("GET", &target, &known, b"").expect("an answer")
}

fn put(cluster: &ProcessCluster, query: &str, value: &[u8]) -> String {
    let target = format!("/v1/kv/watched{query}");
    let response = cluster.client(0).send("PUT", &target, &[], value).expect("an answer");
    response.header("etag").unwrap_or_else(|| panic!("{}", response.text())).to_owned()
}

/// Waits at each node for a version other than `etag` (any version, without one), calls `change`, and returns the
/// answers.
fn long_poll_all_nodes(cluster: &ProcessCluster, etag: Option<&str>, change: impl FnOnce()) -> Vec<TestHttpResponse> {
    let known: Vec<_> = etag.map(|etag| ("If-None-Match", etag)).into_iter().collect();
    thread::scope(|scope| {
        let wait = |node| {
            let (known, started) = (&known, Instant::now());
            scope.spawn(move || {
                let target = "/v1/kv/watched?wait=30s";
                let response = cluster.client(node).send("GET", target, known, b"");
                (response.expect("an answer"), started.elapsed())
            })
        };
        let waiting: Vec<_> = (0..3).map(wait).collect();
        eventually("all wait", || {
            let waits = |node: &crate::process::NodeProcess| node.metric(WAITS);
            (cluster.nodes.iter().map(waits).sum::<u64>() == 3).then_some(())
        });
        change();
        let responses = waiting.into_iter().map(|it| it.join().expect("no panic"));
        responses
            .map(|(response, took)| {
                assert!(took < SOON, "it was woken: {took:?}");
                response
            })
            .collect()
    })
}

#[test]
#[ignore = "slow"]
fn a_long_poll_sees_a_new_version_at_any_node() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let mut first = String::new();
    for response in long_poll_all_nodes(&cluster, None, || first = put(&cluster, "", b"one")) {
        assert_eq!((response.status, &*response.text()), (200, "one"), "it has appeared");
    }
    let at_once = get(&cluster, 1, "?wait=30s", "\"999\"");
    assert_eq!((at_once.status, &*at_once.text()), (200, "one"));

    let responses = long_poll_all_nodes(&cluster, Some(&first), || drop(put(&cluster, "", b"two")));
    for response in &responses {
        assert_eq!((response.status, &*response.text()), (200, "two"));
        assert_eq!(response.header("steadfast-consistency"), Some("linearizable"));
        assert!(response.header("server-timing").is_some_and(|it| it.starts_with("total;dur=")));
    }
    let second = responses[0].header("etag").expect("a version").to_owned();

    let started = Instant::now();
    let same = get(&cluster, 2, "?wait=300ms", &second);
    assert_eq!((same.status, same.header("etag")), (304, Some(&*second)));
    assert!(Duration::from_millis(300) <= started.elapsed());

    // A key expires without any client write.
    let dying = put(&cluster, "?ttl=3s", b"three");
    let expired = long_poll_all_nodes(&cluster, Some(&dying), || ());
    assert_eq!(expired.iter().map(|it| it.status).collect::<Vec<_>>(), [404; 3]);

    let last = put(&cluster, "", b"four");
    let gone = long_poll_all_nodes(&cluster, Some(&last), || {
        let deleted = cluster.client(1).send("DELETE", "/v1/kv/watched", &[], b"");
        assert_eq!(deleted.expect("an answer").status, 204);
    });
    assert_eq!(gone.iter().map(|it| it.status).collect::<Vec<_>>(), [404; 3]);
    // What curl sends next with `--etag-compare`, once there was no ETag to save.
    for response in long_poll_all_nodes(&cluster, Some("\"\""), || drop(put(&cluster, "", b"five"))) {
        assert_eq!((response.status, &*response.text()), (200, "five"));
    }
    eventually("nobody waits any more", || cluster.nodes.iter().all(|it| it.metric(WAITS) == 0).then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_stopping_node_responds_to_pending_long_polls() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let etag = put(&cluster, "", b"one");
    let [node, _] = cluster.followers();
    let mut client = cluster.client(node);
    let waiting = thread::spawn(move || {
        let known = [("If-None-Match", etag.as_str())];
        client.send("GET", "/v1/kv/watched?wait=30s", &known, b"").expect("an answer")
    });
    eventually("it waits", || (cluster.nodes[node].metric(WAITS) == 1).then_some(()));
    let started = Instant::now();
    cluster.nodes[node].send_signal(Signal::TERM);
    assert_eq!(waiting.join().expect("no panic").status, 304);
    assert!(started.elapsed() < SOON, "{:?}", started.elapsed());
    assert!(cluster.nodes[node].wait_exit(SOON).success());
}

#[test]
#[ignore = "slow"]
fn the_cli_waits_and_reads_its_own_writes_at_any_node() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let run = |node: usize, words: &[&str]| {
        let endpoint = format!("http://{}", cluster.nodes[node].http);
        let output = Command::new(PROGRAM).args(words).args(["--endpoint", &endpoint]).output();
        let output = output.expect("the program starts");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        (output.status.code(), said)
    };
    let (_, etag) = run(0, &["put", "watched", "one", "-o", "raw"]);
    let (code, said) = run(1, &["get", "watched", "--if-changed", &etag, "--wait", "100ms"]);
    assert_eq!(code, Some(8), "{said}");
    assert!(said.contains("is still version"), "{said}");
    let (code, said) = run(2, &["get", "absent", "--wait", "100ms"]);
    assert_eq!(code, Some(8), "{said}");
    assert!(said.contains("there is no such key after 100ms"), "{said}");
    assert_eq!(run(2, &["get", "watched", "--wait", "30s"]), (Some(0), "one".to_owned()));
    let (code, said) = run(1, &["get", "watched", "--if-changed", "999", "--wait", "100ms"]);
    assert_eq!((code, &*said), (Some(0), "one"));

    let stored = cluster.client(0).send("PUT", "/v1/kv/watched", &[], b"two").expect("an answer");
    let applied = stored.header("steadfast-applied").expect("a count").to_owned();
    let [a, b] = cluster.followers();
    for node in [a, b] {
        let words = ["get", "watched", "--consistency", "stale", "--min-revision", &applied];
        assert_eq!(run(node, &words), (Some(0), "two".to_owned()));
    }
    let far = format!("/v1/kv/watched?consistency=stale&timeout=200ms&min_revision=1{applied}");
    let behind = cluster.client(a).send("GET", &far, &[], b"").expect("an answer");
    assert_eq!((behind.status, &*behind.problem_code()), (503, "too-stale"), "{}", behind.text());
    let (code, said) = run(a, &["get", "watched", "--min-revision", &applied]);
    assert_eq!(code, Some(2), "{said}");
}
