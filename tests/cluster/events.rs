//! Event streams over HTTP, and `steadfast watch`.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use crate::PATIENCE;
use crate::harness::{ProcessCluster, STEADY};
use crate::process::{NodeProcess, PROGRAM};

const SERVER_SENT: &str = "Accept: text/event-stream\r\n";

/// A stream of events. HTTP/1.0 avoids chunked encoding.
struct EventStreamClient {
    lines: std::io::Lines<BufReader<TcpStream>>,
    last_id: String,
}

impl EventStreamClient {
    fn open(node: &NodeProcess, target: &str, headers: &str) -> Self {
        let mut stream = TcpStream::connect(node.http).expect("it listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a socket");
        write!(stream, "GET {target} HTTP/1.0\r\n{headers}\r\n").expect("it reads");
        let mut lines = BufReader::new(stream).lines();
        let head = lines.by_ref().map(|line| line.expect("a head"));
        let head: String = head.take_while(|line| !line.is_empty()).collect();
        let media = if headers.contains(SERVER_SENT) { "text/event-stream" } else { "x-ndjson" };
        assert!(head.contains("200 OK") && head.contains(media), "{head}");
        Self { lines, last_id: String::new() }
    }

    /// Returns these fields of the next event that is not about progress; null at the end.
    fn next_event(&mut self, fields: &[&str]) -> Value {
        let started = std::time::Instant::now();
        for line in self.lines.by_ref().map(|line| line.expect("a line")) {
            assert!(started.elapsed() < PATIENCE, "no event comes");
            if let Some(id) = line.strip_prefix("id: ") {
                id.clone_into(&mut self.last_id);
            } else if !line.is_empty() {
                let event: Value = serde_json::from_str(line.trim_start_matches("data: ")).expect("JSON");
                if event["type"] != "progress" {
                    return fields.iter().map(|field| event[field].clone()).collect();
                }
            }
        }
        Value::Null
    }
}

#[test]
fn watch_streams_resume_and_survive_their_node() {
    let mut cluster = ProcessCluster::bootstrap(STEADY);
    let target = "/v1/watch?prefix=w/&timeout=30s";
    let mut first = EventStreamClient::open(&cluster.nodes[0], target, SERVER_SENT);
    cluster.put(1, "w/a", b"1");
    cluster.put(1, "other", b"1");
    cluster.put(1, "w/%FF?ttl=1ms", b"1");
    assert_eq!(first.next_event(&["type", "key", "operation", "revision"]), json!(["put", "w/a", "SET", "1"]));

    let position = first.last_id.clone();
    let (bad, header) = (format!("{target}&after=1-0"), format!("Last-Event-ID: {position}\r\n"));
    assert_eq!(cluster.client(1).send("GET", &bad, &[], b"").unwrap().problem_code(), "bad-parameter");
    let mut resumed = EventStreamClient::open(&cluster.nodes[1], &bad, &header);
    for kind in ["put", "expired"] {
        assert_eq!(first.next_event(&["type", "key64"]), json!([kind, "dy__"]));
        assert_eq!(resumed.next_event(&["type", "key64"]), json!([kind, "dy__"]));
    }

    let mut command = Command::new(PROGRAM);
    command.args(["watch", "w/", "-q", "--count=3", "--timeout=30s", "--after", &position]);
    command.args(cluster.nodes.iter().map(|node| format!("--endpoint={}", node.http)));
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut printed = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(printed.nth(1).unwrap().starts_with("expired  s1  3  w/"));
    cluster.nodes[0].stop();
    assert_eq!([first.next_event(&["type"]), first.next_event(&[])], [json!(["end"]), Value::Null]);
    cluster.put(1, "w/b", b"1");
    assert_eq!(printed.collect::<Vec<_>>(), ["put      s1  4  w/b"]);
    assert!(child.wait().unwrap().success());
}

#[test]
#[ignore = "slow"]
fn messages_over_http_reach_subscribers_at_other_nodes() {
    let cluster = ProcessCluster::bootstrap(STEADY);
    let target = "/v1/subscribe?channel=a&channel=b&pattern=c*";
    let mut events = EventStreamClient::open(&cluster.nodes[1], target, SERVER_SENT);
    assert_eq!(events.next_event(&["type"]), json!(["subscribed"]));
    let send = |method, target: &str| cluster.client(0).send(method, target, &[], b"1\n").unwrap();
    for channel in ["a", "other", "b", "cd"] {
        let response = send("POST", &format!("/v1/publish?channel={channel}"));
        assert_eq!(response.json(), json!({ "local_subscribers": 0 }));
    }
    for (channel, pattern) in [("a", None), ("b", None), ("cd", Some("c*"))] {
        assert_eq!(events.next_event(&["channel", "pattern", "message"]), json!([channel, pattern, "1\n"]));
    }
    for query in [String::new(), format!("channel={}", "x".repeat(1_025))] {
        assert_eq!(send("POST", &format!("/v1/publish?{query}")).problem_code(), "bad-parameter");
        assert_eq!(send("GET", &format!("/v1/subscribe?{query}")).problem_code(), "bad-parameter");
    }
}

/// A browser's `EventSource` reconnects when a stream ends, but not after any status but 200.
#[test]
#[ignore = "slow"]
fn event_source_is_told_to_reconnect_during_an_outage() {
    let mut cluster = ProcessCluster::start(STEADY);
    let mut early = EventStreamClient::open(&cluster.nodes[0], "/v1/subscribe?channel=a", SERVER_SENT);
    assert_eq!([early.next_event(&["type"]), early.next_event(&[])], [json!(["end"]), Value::Null]);
    cluster = cluster.into_bootstrapped(1);
    let mut first = EventStreamClient::open(&cluster.nodes[0], "/v1/watch?timeout=30s", SERVER_SENT);
    cluster.put(0, "a", b"1");
    assert_eq!(first.next_event(&["key"]), json!(["a"]));
    cluster.nodes[1..].iter().for_each(NodeProcess::freeze);

    let headers = format!("{SERVER_SENT}Last-Event-ID: {}\r\n", first.last_id);
    let target = "/v1/watch?timeout=200ms";
    let mut refused = EventStreamClient::open(&cluster.nodes[0], target, &headers);
    assert_eq!(refused.next_event(&["type", "position"]), json!(["end", first.last_id]));
    assert_eq!((refused.next_event(&[]), &*refused.last_id), (Value::Null, ""), "it keeps its id");
    let status = |target, headers| cluster.client(0).send("GET", target, headers, b"").unwrap().status;
    assert_eq!(status(target, &[]), 503, "other clients retry by themselves");
    assert_eq!(status("/v1/watch?prefx=a", &[("Accept", "text/event-stream")]), 400);

    cluster.nodes[1..].iter().for_each(NodeProcess::thaw);
    cluster.put(0, "b", b"1");
    let mut resumed = EventStreamClient::open(&cluster.nodes[0], "/v1/watch?timeout=30s", &headers);
    assert_eq!(resumed.next_event(&["key"]), json!(["b"]));
}
