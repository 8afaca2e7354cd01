//! Bad input gets a clear error and loses nothing; good input gets what the contract says.

use std::time::Duration;

use crate::eventually;
use crate::harness::{ProcessCluster, SMALL, STEADY, request_init};
use crate::http::TestHttpResponse;
use crate::process::{NodeProcess, free_address};

pub(crate) const VALUE_BYTES_MAX: usize = 1 << 20;

/// A request and the status and code of the answer it must get.
struct BadRequestCase<'a> {
    method: &'a str,
    target: &'a str,
    headers: &'a [(&'a str, &'a str)],
    status: u16,
    code: &'a str,
}

const fn bad_target_case<'a>(method: &'a str, target: &'a str, status: u16, code: &'a str) -> BadRequestCase<'a> {
    BadRequestCase { method, target, headers: &[], status, code }
}

const fn bad_headers_case<'a>(
    method: &'a str,
    headers: &'a [(&'a str, &'a str)],
    status: u16,
    code: &'a str,
) -> BadRequestCase<'a> {
    BadRequestCase { method, target: "/v1/kv/k", headers, status, code }
}

const BAD: &[BadRequestCase<'_>] = &[
    bad_target_case("PUT", "/v1/kv/", 400, "bad-key"),
    bad_target_case("PUT", "/v1/kv", 400, "bad-key64"),
    bad_target_case("PUT", "/v1/kv?key64=", 400, "bad-key"),
    bad_target_case("PUT", "/v1/kv?key64=%20", 400, "bad-key64"),
    bad_target_case("PUT", "/v1/kv/a//b", 400, "key-needs-key64"),
    bad_target_case("PUT", "/v1/kv/a/./b", 400, "key-needs-key64"),
    bad_target_case("PUT", "/v1/kv/a/..", 400, "key-needs-key64"),
    bad_target_case("PUT", "/v1/kv/%2e%2e/a", 400, "key-needs-key64"),
    bad_target_case("PUT", "/v1/kv/a%2", 400, "bad-percent-encoding"),
    bad_target_case("PUT", "/v1/kv/a%zz", 400, "bad-percent-encoding"),
    bad_target_case("GET", "/v1/kv/a%", 400, "bad-percent-encoding"),
    bad_target_case("PUT", "/v1/kv/k?ttl=%zz", 400, "bad-percent-encoding"),
    bad_target_case("PUT", "/v1/kv/k?ttl=", 400, "bad-ttl"),
    bad_target_case("PUT", "/v1/kv/k?ttl=0s", 400, "bad-ttl"),
    bad_target_case("PUT", "/v1/kv/k?ttl=-5s", 400, "bad-ttl"),
    bad_target_case("PUT", "/v1/kv/k?ttl=5", 400, "bad-ttl"),
    bad_target_case("PUT", "/v1/kv/k?ttl=5y", 400, "bad-ttl"),
    bad_target_case("PUT", "/v1/kv/k?ttl=99999999999999999999s", 400, "bad-ttl"),
    bad_target_case("PUT", "/v1/kv/k?ttl=5s&ttl=6s", 400, "repeated-parameter"),
    bad_target_case("PUT", "/v1/kv/k?tll=5s", 400, "unknown-parameter"),
    bad_target_case("GET", "/v1/kv/k?ttl=5s", 400, "unknown-parameter"),
    bad_target_case("GET", "/v1/kv/k?consistency=strong", 400, "bad-consistency"),
    bad_target_case("GET", "/v1/kv/k?consistency=", 400, "bad-consistency"),
    bad_target_case("GET", "/v1/kv/k?max_staleness=1s", 400, "bad-max-staleness"),
    bad_target_case("GET", "/v1/kv/k?consistency=lease&max_staleness=1s", 400, "bad-max-staleness"),
    bad_target_case("GET", "/v1/kv/k?consistency=stale&max_staleness=0ms", 400, "bad-max-staleness"),
    bad_target_case("PUT", "/v1/kv/k?consistency=linearizable", 400, "unknown-parameter"),
    bad_target_case("GET", "/v1/kv/k?timeout=0", 400, "bad-timeout"),
    bad_target_case("GET", "/v1/kv/k?timeout=0s", 400, "bad-timeout"),
    bad_target_case("PUT", "/v1/kv/k?timeout=0ms", 400, "bad-timeout"),
    bad_target_case("DELETE", "/v1/kv/k?timeout=-1s", 400, "bad-timeout"),
    bad_target_case("PUT", "/v1/kv/k?timeout=30001ms", 400, "bad-timeout"),
    bad_target_case("POST", "/v1/cluster/init?timeout=0", 415, "not-json"),
    bad_target_case("GET", "/v1/kv/k?timeout=31s", 400, "bad-timeout"),
    bad_target_case("POST", "/v1/kv/k", 405, "method-not-allowed"),
    bad_target_case("PATCH", "/v1/kv/k", 405, "method-not-allowed"),
    bad_target_case("DELETE", "/v1/cluster", 405, "method-not-allowed"),
    bad_target_case("PUT", "/v1/keys/k", 404, "no-such-route"),
    bad_target_case("GET", "/", 404, "no-such-route"),
    bad_target_case("GET", "/v1/shards/7/hash", 404, "no-such-shard"),
    bad_target_case("GET", "/v1/shards/x/hash", 404, "no-such-shard"),
    bad_target_case("GET", "/v1/cluster?x=1", 400, "unknown-parameter"),
    bad_headers_case("PUT", &[("If-Match", "7")], 400, "bad-condition"),
    bad_headers_case("PUT", &[("If-Match", "\"x\"")], 400, "bad-condition"),
    bad_headers_case("PUT", &[("If-Match", "W/\"7\"")], 400, "bad-condition"),
    bad_headers_case("PUT", &[("If-Match", "\"1\", \"2\"")], 400, "bad-condition"),
    bad_headers_case("PUT", &[("If-None-Match", "\"7\"")], 400, "bad-condition"),
    bad_headers_case("PUT", &[("If-Match", "*"), ("If-None-Match", "*")], 400, "bad-condition"),
    bad_headers_case("GET", &[("If-Match", "\"7\"")], 412, "precondition-failed"),
    bad_headers_case("DELETE", &[("If-None-Match", "*")], 400, "bad-condition"),
    bad_headers_case("PUT", &[("Steadfast-Route", "elsewhere")], 400, "bad-route"),
    bad_headers_case("PUT", &[("Origin", "http://evil.example")], 403, "foreign-origin"),
];

#[track_caller]
pub(crate) fn assert_problem(response: &TestHttpResponse, status: u16, code: &str) {
    assert_eq!((response.status, response.problem_code().as_str()), (status, code), "{}", response.text());
    assert_eq!(response.header("content-type"), Some("application/problem+json"));
    let problem = response.json();
    assert_eq!(problem["status"], status);
    assert_eq!(problem["outcome"], "not_applied", "{problem}");
    assert!(problem["detail"].as_str().is_some_and(|detail| !detail.is_empty()), "{problem}");
}

#[test]
#[ignore = "slow"]
fn bad_requests_are_refused_and_change_nothing() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    cluster.put(0, "k", b"kept");
    // Node 0 has applied it then, whoever leads.
    cluster.assert_replicas_equal();
    let mutations = cluster.nodes[0].metric("steadfast_shard_mutations_total{shard=\"1\"}");
    let long = format!("/v1/kv/{}", "k".repeat(1_025));
    for (node, bad) in (0..3).cycle().zip(BAD) {
        println!("{} {} {:?}", bad.method, bad.target, bad.headers);
        let body = if bad.method == "PUT" { &b"v"[..] } else { b"" };
        let response = cluster.client(node).send(bad.method, bad.target, bad.headers, body);
        assert_problem(&response.expect("an answer"), bad.status, bad.code);
    }
    let mut client = cluster.client(1);
    let response = client.send("PUT", &long, &[], b"v").expect("an answer");
    assert_problem(&response, 400, "bad-key");
    let hint = client.send("PUT", "/v1/kv/a/../b?ttl=5s", &[], b"v").expect("an answer").json();
    assert_eq!(hint["hint"], "use /v1/kv?key64=YS8uLi9i&ttl=5s");
    let head = client.send("HEAD", "/v1/kv/a%zz", &[], b"").expect("an answer");
    assert_eq!((head.status, head.body.len()), (400, 0));
    assert_eq!(cluster.get(2, "k").as_deref(), Some(&b"kept"[..]));
    cluster.assert_replicas_equal();
    assert_eq!(cluster.nodes[0].metric("steadfast_shard_mutations_total{shard=\"1\"}"), mutations);
}

/// Our header limits apply before those of the HTTP library, which gives no explanation.
#[test]
#[ignore = "slow"]
fn oversized_heads_and_bad_methods_get_clear_errors() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let mut client = cluster.client(0);
    let long = format!("/v1/kv/k?timeout={}", "1".repeat(16 << 10));
    assert_problem(&client.send("PUT", &long, &[], b"v").expect("an answer"), 414, "target-too-long");
    let names: Vec<_> = (0..80).map(|n| format!("X-{n}")).collect();
    let many: Vec<_> = names.iter().map(|name| (name.as_str(), "v")).collect();
    let response = client.send("PUT", "/v1/kv/k", &many, b"v").expect("an answer");
    assert_problem(&response, 431, "head-too-large");
    let large = "x".repeat(65 << 10);
    let response = client.send("PUT", "/v1/kv/k", &[("X", &large)], b"v").expect("an answer");
    assert_problem(&response, 431, "head-too-large");
    for (target, allowed) in [("/v1/kv/k", "GET, HEAD, PUT, DELETE"), ("/v1/cluster/init", "POST")] {
        let response = client.send("PATCH", target, &[], b"v").expect("an answer");
        assert_problem(&response, 405, "method-not-allowed");
        assert_eq!(response.header("allow"), Some(allowed), "{target}");
    }
    assert_eq!(cluster.get(1, "k"), None);
}

#[test]
#[ignore = "slow"]
fn clients_that_route_themselves_are_told_where_the_leader_is() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    cluster.put(0, "k", b"0");
    let (leader, [follower, _]) = (cluster.wait_for_leader(), cluster.followers());
    let url = format!("http://{}", cluster.nodes[leader].http);
    let id = (leader + 1).to_string();
    let target = "/v1/kv/k?timeout=3s";
    for (method, status) in [("PUT", 200), ("GET", 200), ("DELETE", 204), ("HEAD", 404)] {
        let send = |node: usize, route: &str| {
            let headers = [("Steadfast-Route", route)];
            let sent = cluster.client(node).send(method, target, &headers, if method == "PUT" { b"v" } else { b"" });
            sent.expect("an answer")
        };
        let redirected = send(follower, "redirect");
        assert_eq!(redirected.status, 307, "{}", redirected.text());
        assert_eq!(redirected.header("location"), Some(format!("{url}{target}").as_str()));
        let local = send(follower, "local");
        if ["GET", "HEAD"].contains(&method) {
            assert_eq!(local.status, status, "{method} at a replica");
            let itself = (follower + 1).to_string();
            assert_eq!(local.header("steadfast-node"), Some(itself.as_str()));
            assert_eq!(local.header("steadfast-consistency"), Some("linearizable"));
        } else {
            assert_problem(&local, 421, "not-led-here");
            assert_eq!(local.json()["leader"]["http"], url.as_str());
        }
        for response in [redirected, local] {
            assert_eq!(response.header("steadfast-leader"), Some(id.as_str()));
            assert_eq!(response.header("steadfast-shard"), Some("1"));
        }
        let route = if method == "GET" { "local" } else { "redirect" };
        assert_eq!(send(leader, route).status, status, "{method} at the leader");
    }
}

#[test]
#[ignore = "slow"]
fn import_before_bootstrap_is_refused_and_changes_nothing() {
    let cluster = ProcessCluster::start(STEADY);
    let lines = "{\"export\": {\"format\": 1}}\n{\"key\": \"a\", \"value\": \"v\"}\n\
                 {\"key\": \"over\", \"value\": \"v\", \"expires_at_ms\": 1}\n";
    let json = [("Content-Type", "application/x-ndjson")];
    let response = cluster.client(0).send("POST", "/v1/import", &json, lines.as_bytes());
    let response = response.expect("an answer");
    assert_eq!(response.status, 503, "{}", response.text());
    assert_eq!(response.json()["outcome"], "not_applied", "{}", response.text());
    assert!(response.text().contains("cluster init"), "{}", response.text());
}

#[test]
#[ignore = "slow"]
fn node_start_fails_naming_a_listen_address_that_is_in_use() {
    let cluster = ProcessCluster::start(STEADY);
    let mut twin = NodeProcess::new(cluster.root.path(), "twin", STEADY);
    let http = std::mem::replace(&mut twin.http, cluster.nodes[0].http);
    twin.assert_start_fails(&["cannot listen for clients", &twin.http.to_string(), "--http"]);
    twin.http = http;
    twin.peer = cluster.nodes[0].peer;
    twin.assert_start_fails(&["cannot listen for peers", &twin.peer.to_string(), "--peer"]);
}

#[test]
#[ignore = "slow"]
fn two_nodes_advertising_one_address_are_named_in_the_error() {
    let mut cluster = ProcessCluster::bootstrap(SMALL);
    let wrong = cluster.nodes[0].peer.to_string();
    cluster.nodes[1].stop();
    cluster.nodes[1].start_with_flags(&["--advertise-peer", &wrong]);
    let text = format!("n1 and n2 both advertise the address {wrong}");
    for node in &cluster.nodes[..2] {
        eventually("the node says so", || node.log_output().contains(&text).then_some(()));
    }
    let endpoint = format!("http://{}", cluster.nodes[0].http);
    let status = || {
        let mut command = std::process::Command::new(crate::process::PROGRAM);
        command.env_clear().args(["cluster", "status", "--endpoint", &endpoint]);
        let output = command.output().expect("the program starts");
        (output.status.code(), String::from_utf8(output.stdout).expect("text"))
    };
    eventually("the status says so", || {
        let (code, said) = status();
        (code == Some(10) && said.contains(&text)).then_some(())
    });
    // Only n3 reaches both, and either may lead by now.
    cluster.put(2, "k", b"v");
    cluster.nodes[1].stop();
    cluster.nodes[1].start();
    eventually("all is well again", || status().1.starts_with("healthy: 3/3").then_some(()));
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn body_size_is_limited_whether_chunked_or_not() {
    let cluster = ProcessCluster::bootstrap(&format!("{SMALL}value_bytes_max = {VALUE_BYTES_MAX}\n"));
    let node = cluster.followers()[0];
    let large = vec![b'x'; VALUE_BYTES_MAX + 1];
    let response = cluster.client(node).send("PUT", "/v1/kv/large", &[], &large);
    assert_problem(&response.expect("an answer"), 413, "too-large");
    let response = cluster.client(node).send("PUT", "/v1/kv/large", &[], &large[1..]);
    assert_eq!(response.expect("an answer").status, 201);
    assert_eq!(cluster.get(0, "large").map(|value| value.len()), Some(VALUE_BYTES_MAX));
    let longest = format!("/v1/kv/{}", "k".repeat(1_024));
    let response = cluster.client(node).send("PUT", &longest, &[], b"");
    assert_eq!(response.expect("an answer").status, 201);

    let chunked = |key: &str, chunks: &str| {
        let head = format!("PUT /v1/kv/{key} HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked");
        let bytes = format!("{head}\r\n\r\n{chunks}");
        cluster.client(node).send_raw(bytes.as_bytes(), false).expect("an answer")
    };
    assert_eq!(chunked("chunked", "3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n").status, 201);
    assert_eq!(cluster.get(0, "chunked").as_deref(), Some(&b"abcde"[..]));
    let chunk = format!("80000\r\n{}\r\n", "x".repeat(0x80000));
    let response = chunked("endless", &[chunk.as_str(); 3].concat());
    assert_problem(&response, 413, "too-large");
    assert_eq!(chunked("broken", "zz\r\nabc\r\n").status, 400);
    assert_eq!(cluster.get(0, "endless"), None);
    assert_eq!(cluster.get(0, "broken"), None);
    // A truncated body writes nothing.
    let cut = b"PUT /v1/kv/cut?timeout=300ms HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nabc";
    let response = cluster.client(node).send_raw(cut, false).expect("an answer");
    assert_problem(&response, 408, "body-timeout");
    assert_eq!(cluster.get(0, "cut"), None);
}

#[test]
fn keys_may_hold_any_bytes() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let keys = ["%FF%00%80", "a/b/c", "%2f%2fx?key", "caf%C3%A9", "a+b", "a%2Bb", "k%20k", "%F0%9F%A6%80"];
    let keys: Vec<_> = keys.iter().map(|key| key.replace('?', "%3F")).collect();
    for (node, key) in (0..3).cycle().zip(&keys) {
        // The leading slash makes an empty segment.
        if key.starts_with("%2f") {
            let mut client = cluster.client(node);
            let response = client.send("PUT", &format!("/v1/kv/{key}"), &[], b"").expect("an answer");
            assert_problem(&response, 400, "key-needs-key64");
            continue;
        }
        cluster.put(node, key, key.as_bytes());
    }
    for (node, key) in (1..3).cycle().zip(keys.iter().filter(|key| !key.starts_with("%2f"))) {
        let expected = if key == "a%2Bb" { "a%2Bb" } else { key };
        let value = cluster.get(node, key).expect("it was stored");
        // `+` is a plus, so both spellings are one key, and the later write counts.
        let expected = if key == "a+b" { "a%2Bb" } else { expected };
        assert_eq!(String::from_utf8_lossy(&value), expected);
    }
    let mut client = cluster.client(0);
    let response = client.send("PUT", "/v1/kv?key64=Li4vYQ", &[], b"dots").expect("an answer");
    assert_eq!(response.status, 201, "{}", response.text());
    let response = client.send("GET", "/v1/kv?key64=Li4vYQ", &[], b"").expect("an answer");
    assert_eq!((response.status, response.body.as_slice()), (200, &b"dots"[..]));
}

#[test]
#[ignore = "slow"]
fn conditional_writes_are_decided_consistently_across_nodes() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let [one, other] = cluster.followers();
    let (mut one, mut other) = (cluster.client(one), cluster.client(other));
    let absent = [("If-None-Match", "*")];
    let created = one.send("PUT", "/v1/kv/k", &absent, b"1").expect("an answer");
    assert_eq!(created.status, 201, "{}", created.text());
    let etag = created.header("etag").expect("an ETag").to_owned();
    let again = other.send("PUT", "/v1/kv/k", &absent, b"2").expect("an answer");
    assert_problem(&again, 412, "precondition-failed");
    assert_eq!(again.header("etag"), Some(etag.as_str()));
    let matches = [("If-Match", etag.as_str())];
    let replaced = other.send("PUT", "/v1/kv/k", &matches, b"3").expect("an answer");
    assert_eq!(replaced.status, 200);
    let newer = replaced.header("etag").expect("an ETag").to_owned();
    assert_problem(&one.send("PUT", "/v1/kv/k", &matches, b"4").expect("an answer"), 412, "precondition-failed");
    assert_problem(&one.send("DELETE", "/v1/kv/k", &matches, b"").expect("an answer"), 412, "precondition-failed");

    let known = [("If-None-Match", newer.as_str())];
    let unchanged = one.send("GET", "/v1/kv/k", &known, b"").expect("an answer");
    assert_eq!((unchanged.status, unchanged.body.len()), (304, 0));
    assert_eq!(unchanged.header("etag"), Some(newer.as_str()));
    let old = [("If-None-Match", etag.as_str())];
    let changed = one.send("GET", "/v1/kv/k", &old, b"").expect("an answer");
    assert_eq!((changed.status, changed.body.as_slice()), (200, &b"3"[..]));
    for name in ["shard", "node", "leader", "term", "applied", "log-time", "consistency", "map-epoch"] {
        let name = format!("steadfast-{name}");
        assert!(changed.header(&name).is_some(), "{name} is missing: {changed:?}");
    }
    let head = one.send("HEAD", "/v1/kv/k", &[], b"").expect("an answer");
    assert_eq!((head.status, head.header("content-length")), (200, Some("1")));
    assert_eq!(head.header("etag"), Some(newer.as_str()));

    let deleted = one.send("DELETE", "/v1/kv/k", &[("If-Match", &newer)], b"").expect("an answer");
    assert_eq!((deleted.status, deleted.header("steadfast-existed")), (204, Some("true")));
    let deleted = other.send("DELETE", "/v1/kv/k", &[], b"").expect("an answer");
    assert_eq!((deleted.status, deleted.header("steadfast-existed")), (204, Some("false")));
    let gone = other.send("GET", "/v1/kv/k", &[], b"").expect("an answer");
    assert_problem(&gone, 404, "key-not-found");
    let present = [("If-Match", "*")];
    assert_problem(&one.send("PUT", "/v1/kv/k", &present, b"5").expect("an answer"), 412, "precondition-failed");
}

#[test]
fn keys_expire_after_their_ttl() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let [node, other] = cluster.followers();
    let mut client = cluster.client(node);
    let stored = client.send("PUT", "/v1/kv/k?ttl=3s", &[], b"v").expect("an answer");
    let left = |response: &TestHttpResponse| {
        response.header("steadfast-expires-in").map(|ms| ms.parse::<u64>().expect("a number"))
    };
    assert_eq!((stored.status, left(&stored)), (201, Some(3_000)));
    let read = cluster.client(other).send("GET", "/v1/kv/k", &[], b"").expect("an answer");
    assert!(matches!(left(&read), Some(1..=3_000)), "{read:?}");
    let began = std::time::Instant::now();
    eventually("the key expires", || cluster.get(other, "k").is_none().then_some(()));
    assert!(began.elapsed() < Duration::from_secs(6), "{:?}", began.elapsed());
    for node in 0..3 {
        assert_eq!(cluster.get(node, "k"), None, "it does not return");
    }
    let again = client.send("PUT", "/v1/kv/k", &[("If-None-Match", "*")], b"w").expect("an answer");
    assert_eq!((again.status, left(&again)), (201, None));
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn bootstrap_happens_once_with_the_requested_settings() {
    let cluster = ProcessCluster::start(STEADY);
    let peers = cluster.peer_addresses();
    for (method, target) in
        [("PUT", "/v1/kv/k"), ("POST", "/v1/placement/pause"), ("GET", "/v1/operations"), ("GET", "/v1/operations/7")]
    {
        let response = cluster.client(0).send(method, target, &[], b"").expect("an answer");
        assert_problem(&response, 503, "no-cluster");
    }
    assert_problem(&cluster.client(0).send("GET", "/readyz", &[], b"").expect("an answer"), 503, "not-ready");
    assert_problem(&cluster.request_init(0, &[]), 400, "bad-init");
    assert_problem(&cluster.request_init(0, &peers[..2]), 400, "bad-init");
    assert_problem(&cluster.request_init(0, &[&peers[..2], &peers[..1]].concat()), 400, "bad-init");
    let others: Vec<_> = (0..3).map(|_| free_address().to_string()).collect();
    assert_problem(&cluster.request_init(0, &others), 400, "bad-init");
    let everywhere = [&peers[..2], &["0.0.0.0:7401".to_owned()]].concat();
    assert_problem(&cluster.request_init(0, &everywhere), 400, "bad-init");
    let json = [("Content-Type", "application/json")];
    let odd = [&b"{}"[..], b"", b"[]", b"{\"nodes\": \"x\"}", b"{\"nodes\": [], \"shards\": 3}"];
    for body in odd {
        let response = cluster.client(0).send("POST", "/v1/cluster/init", &json, body);
        assert_eq!(response.expect("an answer").status, 400);
    }
    let response = cluster.client(0).send("POST", "/v1/cluster/init", &[], b"{}");
    assert_problem(&response.expect("an answer"), 415, "not-json");

    let founded = cluster.request_init(1, &peers);
    assert_eq!(founded.status, 201, "{}", founded.text());
    assert_eq!(founded.json()["founded"], true);
    cluster.wait_ready();
    cluster.put(0, "k", b"v");
    for node in 0..3 {
        let again = cluster.request_init(node, &peers);
        assert_eq!((again.status, again.json()["founded"].as_bool()), (200, Some(false)));
        assert_eq!(again.json()["cluster"], founded.json()["cluster"]);
    }
    let turned = [&peers[1..], &peers[..1]].concat();
    assert_problem(&cluster.request_init(0, &turned), 409, "init-conflict");
    let more = [&peers[..], &others[..1]].concat();
    assert_problem(&cluster.request_init(0, &more), 409, "init-conflict");
    assert_eq!(cluster.get(2, "k").as_deref(), Some(&b"v"[..]));
    check_foreign_nodes_kept(&cluster);
}

/// New nodes cannot take a node of another cluster with them, and are free again afterwards.
fn check_foreign_nodes_kept(cluster: &ProcessCluster) {
    let mut new: Vec<_> = (0..3).map(|n| NodeProcess::new(cluster.root.path(), &format!("new{n}"), SMALL)).collect();
    new.iter_mut().for_each(NodeProcess::start);
    for node in &new {
        eventually("the node lives", || node.responds_ok("/livez").then_some(()));
    }
    let mut peers: Vec<_> = new.iter().map(|node| node.peer.to_string()).collect();
    let own = std::mem::replace(&mut peers[2], cluster.nodes[0].peer.to_string());
    assert_problem(&request_init(&new[0], &peers), 409, "init-conflict");
    peers[2] = own;
    let response = request_init(&new[0], &peers);
    assert_eq!(response.status, 201, "{}", response.text());
    assert!(cluster.nodes[0].responds_ok("/readyz"));
    assert_eq!(cluster.get(0, "k").as_deref(), Some(&b"v"[..]));
}

#[test]
#[ignore = "slow"]
fn bootstrap_resumes_once_all_nodes_are_up() {
    let mut cluster = ProcessCluster::start(SMALL);
    let peers = cluster.peer_addresses();
    cluster.nodes[2].kill();
    let response = cluster.request_init(0, &peers);
    assert_eq!((response.status, response.problem_code().as_str()), (503, "init-not-begun"), "{}", response.text());
    // The node that bootstraps the cluster may die half way.
    cluster.nodes[0].kill();
    cluster.nodes[0].start();
    cluster.nodes[2].start();
    for node in [0, 2] {
        eventually("the node lives", || cluster.nodes[node].responds_ok("/livez").then_some(()));
    }
    let response = cluster.request_init(0, &peers);
    assert_eq!(response.status, 201, "{}", response.text());
    cluster.wait_ready();
    cluster.put(2, "k", b"v");
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn node_refuses_to_start_with_invalid_settings() {
    let root = tempfile::tempdir().expect("a temporary directory");
    let refused = |flags: &[&str], words: &[&str]| {
        let mut node = NodeProcess::new(root.path(), "node", "");
        node.start_with_flags(flags);
        node.assert_exits_with_error(words);
        assert!(!node.data.exists(), "nothing was made");
    };
    refused(&["--advertise-peer", "0.0.0.0:7401"], &["advertise_peer", "0.0.0.0:7401"]);
    refused(&["--advertise-http", "[::]:7301"], &["advertise_http", "[::]:7301"]);
    refused(&["--memory-max", "1meg"], &["MiB"]);
    refused(&["--no-such-flag"], &["--no-such-flag"]);
    let mut open = NodeProcess::new(root.path(), "open", "");
    open.http = "0.0.0.0:7301".parse().expect("an address");
    open.assert_start_fails(&["--insecure"]);
}
