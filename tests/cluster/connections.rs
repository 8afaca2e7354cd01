//! Slow, silent, impatient and invalid clients, and their effect on all others.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit, setrlimit};

use crate::bad_json::routes_from_openapi;
use crate::eventually;
use crate::harness::{ProcessCluster, SMALL, STEADY, acquire_shared_permit};
use crate::input::VALUE_BYTES_MAX;
use crate::process::NodeProcess;
use crate::redis::{RedisTextClient, open_redis_ports};

/// Idle connections.
const IDLE: u64 = 2_000;
/// Clients that disconnect: their writes are more than a shard admits at a time.
const GONE: usize = 70;
/// Clients that request much and read nothing.
const SLOW: usize = 40;
/// What a node may hold for them.
const SLOW_BYTES_MAX: u64 = 96 << 20;

#[test]
#[ignore = "slow"]
fn two_thousand_idle_connections_delay_nobody() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("its maximum");
    let cluster = ProcessCluster::bootstrap(STEADY);
    let node = &cluster.nodes[0];
    let connect = |_| TcpStream::connect(node.http).expect("it listens");
    let mut idle: Vec<TcpStream> = (0..IDLE).map(connect).collect();
    eventually("all are accepted", || (IDLE <= node.metric("steadfast_http_connections")).then_some(()));
    cluster.put(0, "k", b"v");
    assert_eq!(cluster.get(0, "k").as_deref(), Some(&b"v"[..]));
    // Each of them is still usable.
    let mut last = idle.pop().expect("there are many");
    last.write_all(b"GET /v1/kv/k HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("open");
    let mut said = String::new();
    last.read_to_string(&mut said).expect("an answer");
    assert!(said.starts_with("HTTP/1.1 200") && said.ends_with("\r\n\r\nv"), "{said}");
    drop(idle);
    eventually("they are let go", || (node.metric("steadfast_http_connections") < 10).then_some(()));
}

#[test]
#[ignore = "slow"]
fn the_settings_limit_connections_and_close_idle_ones() {
    let mut cluster = ProcessCluster::bootstrap(&format!("{STEADY}connections_max = 8\nidle_timeout_ms = 3000\n"));
    let [port, ..] = open_redis_ports(&mut cluster);
    let mut clients: Vec<_> = (0..9).map(|_| RedisTextClient::connect(port)).collect();
    assert_eq!(clients[8].read_reply(), "error ERR max number of clients reached");
    assert_eq!(clients[0].run_command("CONFIG GET maxclients"), "[maxclients, 8]");
    assert_eq!(clients[0].run_command("CONFIG GET timeout"), "[timeout, 3]");
    clients.iter_mut().for_each(|client| assert_eq!(client.skip_reply(), None));
    assert_eq!(RedisTextClient::connect(port).run_command("PING"), "PONG");
}

#[test]
#[ignore = "slow"]
fn slow_clients_are_served_and_delay_nobody() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let value = "v".repeat(64);
    let put = "PUT /v1/kv/slow?timeout=30s HTTP/1.1\r\nHost: x\r\nContent-Length: 64\r\n\r\n";
    let get = "GET /v1/kv/slow HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n";
    let mut slow = TcpStream::connect(cluster.nodes[0].http).expect("it listens");
    slow.set_nodelay(true).expect("a socket");
    for byte in format!("{put}{value}{get}").bytes() {
        slow.write_all(&[byte]).expect("it is patient");
        // Another client is served before each byte.
        cluster.put(0, "quick", &[byte]);
    }
    let mut said = Vec::new();
    let mut byte = [0];
    while slow.read(&mut byte).expect("it is patient") == 1 {
        said.push(byte[0]);
        cluster.put(0, "quick", &byte);
    }
    let said = String::from_utf8(said).expect("text");
    assert!(said.starts_with("HTTP/1.1 201") && said.ends_with(&value), "{said}");
}

#[test]
#[ignore = "slow"]
fn pipelined_requests_are_answered_in_order() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let [follower, _] = cluster.followers();
    let put = |value: usize| {
        let value = value.to_string();
        let length = value.len();
        format!("PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{value}")
    };
    let get = || "GET /v1/kv/k HTTP/1.1\r\nHost: x\r\n\r\n".to_owned();
    let requests: Vec<_> = (0..50).flat_map(|value| [put(value), get()]).collect();
    let responses = cluster.client(follower).send_pipelined(&requests).expect("they are answered");
    let mut newest = 0;
    for (value, pair) in responses.chunks(2).enumerate() {
        let [written, read] = pair else { panic!("they come in pairs") };
        let status = if value == 0 { 201 } else { 200 };
        assert_eq!((written.status, read.status), (status, 200), "{}", read.text());
        assert_eq!(read.text(), value.to_string());
        assert_eq!(written.header("etag"), read.header("etag"));
        let revision = written.header("steadfast-revision").expect("it has one");
        let revision: u64 = revision.parse().expect("a number");
        assert!(newest < revision, "{newest} before {revision}");
        newest = revision;
    }
}

#[test]
#[ignore = "slow"]
fn disconnected_clients_leak_no_resources() {
    let cluster = ProcessCluster::bootstrap(SMALL);
    let (leader, followers) = (cluster.wait_for_leader(), cluster.followers());
    cluster.put(leader, "k", b"kept");
    let node = &cluster.nodes[leader];
    let files = node.open_file_count();
    followers.iter().for_each(|&node| cluster.nodes[node].freeze());
    let value = vec![b'x'; VALUE_BYTES_MAX];
    let length = value.len();
    for number in 0..GONE {
        let target = format!("/v1/kv/gone{number}?timeout=30s");
        let head = format!("PUT {target} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n");
        node.client().send_and_disconnect(&[head.as_bytes(), &value].concat());
        // Half a request, too.
        node.client().send_and_disconnect(&[head.as_bytes(), &value[..1_000]].concat());
    }
    eventually("the node let go of them", || (node.open_file_count() <= files).then_some(()));
    followers.iter().for_each(|&node| cluster.nodes[node].thaw());
    // It would be refused if those that are gone still counted.
    cluster.put(leader, "after", b"v");
    // The first of them may have been proposed before its client went; the others waited behind it
    // and were withdrawn.
    let stored = (0..GONE).filter(|n| cluster.get(leader, &format!("gone{n}")).is_some()).count();
    assert!(stored <= 1, "{stored} were proposed for nobody");
    assert_eq!(cluster.get(leader, "k").as_deref(), Some(&b"kept"[..]));
    cluster.assert_replicas_equal();
}

#[test]
#[ignore = "slow"]
fn non_http_bytes_are_rejected() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let node = &cluster.nodes[0];
    let before = node.open_file_count();
    for garbage in [&b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03"[..], b"*1\r\n$4\r\nPING\r\n", b"\0\0\0\0"] {
        let mut bytes = garbage.to_vec();
        bytes.extend(b"\r\n\r\n");
        if let Ok(response) = node.client().send_raw(&bytes, false) {
            assert_eq!(response.status, 400, "{}", response.text());
        }
    }
    let head = format!("GET /v1/kv/k HTTP/1.1\r\nHost: x\r\nX: {}\r\n\r\n", "x".repeat(200 << 10));
    if let Ok(response) = node.client().send_raw(head.as_bytes(), false) {
        assert_eq!(response.status, 431);
    }
    cluster.put(0, "k", b"v");
    eventually("connections are closed", || (node.open_file_count() <= before + 1).then_some(()));
}

#[test]
#[ignore = "slow"]
fn the_longest_idle_client_is_evicted_at_the_connection_limit() {
    let _turn = acquire_shared_permit();
    let root = tempfile::tempdir().expect("a temporary directory");
    let mut node = NodeProcess::new(root.path(), "n1", STEADY);
    node.start_with_file_limit(300);
    eventually("the node lives", || node.responds_ok("/livez").then_some(()));
    eventually("it warns", || node.log_output().contains("ulimit -n").then_some(()));
    let limits = node.client().send("GET", "/v1/limits", &[], b"").expect("an answer").json();
    let most = limits["connections_max"].as_u64().expect("a number");
    assert!((50..200).contains(&most), "{most}");
    // Clients and balancers close what is idle after a minute; the node must not be first.
    assert!(limits["head_ms_max"].as_u64().is_some_and(|ms| 75_000 < ms), "{limits}");
    let connect = || TcpStream::connect(node.http).expect("it listens");
    let own_files = node.open_file_count();
    let mut idle: Vec<_> = (0..3 * most).map(|_| connect()).collect();
    assert!(node.responds_ok("/livez") && node.responds_ok("/metrics"));
    assert_eq!(idle[0].read(&mut [0]).expect("it is closed in order"), 0);
    let mut last = idle.pop().expect("there are many");
    last.write_all(b"GET /livez HTTP/1.1\r\nHost: x\r\n\r\n").expect("open");
    let mut said = [0; 12];
    last.read_exact(&mut said).expect("an answer");
    assert_eq!(&said, b"HTTP/1.1 200");

    // Something else in the process opens files, too.
    drop((idle, last));
    eventually("they have gone", || (node.open_file_count() <= own_files).then_some(()));
    let _idle: Vec<_> = (0..30).map(|_| connect()).collect();
    eventually("others have come", || (own_files + 25 <= node.open_file_count()).then_some(()));
    let is_open = |file: &u64| std::fs::symlink_metadata(format!("/proc/{}/fd/{file}", node.pid())).is_ok();
    let files = (0..300).filter(is_open).nth(own_files + 20);
    let limit = Rlimit { current: files, maximum: Some(300) };
    let pid = Pid::from_raw(node.pid().try_into().expect("a number")).expect("not 0");
    prlimit(Some(pid), Resource::Nofile, limit).expect("it is a child of ours");
    let _more: Vec<_> = (0..10).map(|_| connect()).collect();
    assert!(node.responds_ok("/livez"), "there is always somebody who can go");
    eventually("it is said", || node.log_output().contains("cannot accept connections").then_some(()));
}

#[test]
#[ignore = "slow"]
fn a_refused_request_does_not_break_the_next_on_its_connection() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let node = &cluster.nodes[0];
    let body = "x".repeat(50_000);
    let next = "GET /v1/version HTTP/1.1\r\nHost: x\r\n\r\n".to_owned();
    for (method, target) in routes_from_openapi(node) {
        // Answers to HEAD look like others, and end sooner.
        if method == "HEAD" {
            continue;
        }
        for framing in [
            format!("Content-Length: {}\r\n\r\n{body}", body.len()),
            format!("Transfer-Encoding: chunked\r\n\r\n{:x}\r\n{body}\r\n0\r\n\r\n", body.len()),
        ] {
            let request = format!("{method} {target}?nonsense=1 HTTP/1.1\r\nHost: x\r\n{framing}");
            let responses = node.client().send_pipelined(&[request, next.clone()]).expect("both answers");
            let probe = ["/livez", "/readyz"].contains(&target.as_str());
            assert_eq!(responses[0].status < 400, probe, "{method} {target}");
            assert_eq!(responses[1].status, 200, "after {method} {target}");
            assert!(responses[1].json()["version"].is_string());
        }
    }
    // A body too large to skip closes the connection, but cleanly: a client that has sent it all gets its answer.
    let much = vec![b'x'; 33 << 20];
    let head = format!("PUT /v1/kv/k HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n", much.len());
    for _ in 0..5 {
        let mut exchange = node.client().begin_request(format!("{head}\r\n").as_bytes());
        exchange.send(&much);
        let response = exchange.read_response();
        assert_eq!((response.status, response.header("connection")), (413, Some("close")));
    }
    // A client that waits for 100 Continue is told at once not to send its body.
    let asked = Instant::now();
    let exchange = node.client().begin_request(format!("{head}Expect: 100-continue\r\n\r\n").as_bytes());
    let response = exchange.read_response();
    assert_eq!((response.status, response.header("connection")), (413, Some("close")));
    assert!(asked.elapsed() < Duration::from_secs(3), "{:?}", asked.elapsed());
}

#[test]
#[ignore = "slow"]
fn a_half_closed_client_gets_its_response() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let ask = |line: &str, rest: &str| {
        let mut stream = TcpStream::connect(cluster.nodes[0].http).expect("it listens");
        let request = format!("{line} HTTP/1.1\r\nHost: x\r\n{rest}");
        stream.write_all(request.as_bytes()).expect("open");
        stream.shutdown(Shutdown::Write).expect("open");
        let (asked, mut said) = (Instant::now(), String::new());
        stream.read_to_string(&mut said).expect("it is closed in order");
        assert!(asked.elapsed() < Duration::from_secs(10), "{line}: {:?}", asked.elapsed());
        said
    };
    let put = ask("PUT /v1/kv/k", "Content-Length: 5\r\n\r\nvalue");
    assert!(put.starts_with("HTTP/1.1 201"), "{put}");
    let got = ask("GET /v1/kv/k", "\r\n");
    assert!(got.starts_with("HTTP/1.1 200") && got.ends_with("\r\n\r\nvalue"), "{got}");
    let exported = ask("GET /v1/export", "\r\n");
    assert!(exported.contains("{\"end\":{\"keys\":1}}"), "{exported}");
    let half = ask("PUT /v1/kv/k", "Content-Length: 5\r\n\r\nval");
    assert!(half.starts_with("HTTP/1.1 400") && half.contains("body-incomplete"), "{half}");
    // It may as well have gone, and others want to wait.
    let etag = got.lines().find_map(|line| line.strip_prefix("etag: ")).expect("it has one");
    let same = ask("GET /v1/kv/k?wait=30s", &format!("If-None-Match: {etag}\r\n\r\n"));
    assert!(same.starts_with("HTTP/1.1 304"), "{same}");
}

#[test]
#[ignore = "slow"]
fn clients_that_never_read_hold_little_memory() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let value = vec![b'v'; 512 << 10];
    (0..20).for_each(|n| cluster.put(0, &format!("k{n:02}"), &value));
    let node = &cluster.nodes[0];
    let before = node.memory_bytes("VmRSS");
    for target in ["/v1/kv?values=true&timeout=30s", "/v1/export?timeout=30s"] {
        let request = format!("GET {target} HTTP/1.1\r\nHost: x\r\n\r\n");
        let mut slow: Vec<_> = (0..SLOW).map(|_| node.client().begin_request(request.as_bytes())).collect();
        slow.iter().for_each(crate::http::PendingHttpRequest::wait_for_response_start);
        eventually("what it holds for them is bounded", || {
            let held = node.memory_bytes("VmRSS").saturating_sub(before);
            println!("{target}: {} MiB more for {SLOW} clients", held >> 20);
            (held < SLOW_BYTES_MAX).then_some(())
        });
        assert_eq!(cluster.get(0, "k00").map(|value| value.len()), Some(value.len()));
        // Once the others have gone, one that was slow gets its answer whole.
        let last = slow.pop().expect("there are many");
        drop(slow);
        assert_eq!(last.read_response().status, 200);
    }
}

#[test]
#[ignore = "slow"]
fn bodies_of_tiny_elements_stay_within_the_memory_limit() {
    let cluster = ProcessCluster::bootstrap_exclusive("memory_limit = \"256MiB\"\n", 1);
    let node = &cluster.nodes[0];
    let before = node.memory_bytes("VmHWM");
    // Each is refused, the line of the import only for its last item.
    for (route, start, element, end, status) in [
        ("command", "[", "1,", "1]", 400),
        ("mget", r#"{"keys":["#, r#""a","#, r#""a"]}"#, 422),
        ("batch", r#"{"ops":["#, r#"{"get":{}},"#, r#"{"get":{}}]}"#, 422),
        ("txn", r#"{"if":["#, "{},", "{}]}", 422),
        ("import", r#"{"key":"k","type":"list","items":["#, r#""","#, "null]}", 400),
    ] {
        let body = [start, &element.repeat((4 << 20) / element.len()), end].concat();
        let media = if route == "import" { "application/x-ndjson" } else { "application/json" };
        let (target, headers) = (format!("/v1/{route}?timeout=30s"), [("Content-Type", media)]);
        let response = node.client().send("POST", &target, &headers, body.as_bytes());
        assert_eq!(response.expect("an answer").status, status, "{route}");
        let more = node.memory_bytes("VmHWM") - before;
        println!("{route}: the peak is {} MiB higher", more >> 20);
        assert!(more < 48 << 20, "{route}");
    }
}
