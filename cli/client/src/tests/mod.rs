//! Tests of the client against mock nodes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use reqwest::Method;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::kv::{Condition, Consistency};
use super::*;
use crate::api::problem::{Outcome, code};
use crate::exit::Exit;

mod failover;
mod fan_out;
mod idempotency;
mod init;
mod lock;
mod near;
mod route;

/// A mock node reads one request per connection, sends its response, and closes. It answers
/// readiness probes itself and does not count them.
const SILENCE: &str = "";
const READY: &str = "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n";
const STORED: &str = "HTTP/1.1 201 Created\r\netag: \"7\"\r\nsteadfast-revision: 7\r\n\
    steadfast-shard: 1\r\nsteadfast-node: 2\r\nsteadfast-leader: 2\r\nsteadfast-term: 5.2\r\n\
    steadfast-applied: 7\r\ncontent-length: 0\r\n\r\n";

/// A mock node with one fixed response.
struct MockHttpNode {
    endpoint: String,
    requests: Arc<AtomicUsize>,
    last: Arc<Mutex<String>>,
    /// Ends when it is dropped.
    _serving: JoinSet<()>,
}

async fn spawn_mock_node(response: &'static str) -> MockHttpNode {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    spawn_mock_node_on(listener, move |_request| response.to_owned())
}

/// A node that answers each request as `response` says.
fn spawn_mock_node_on(listener: TcpListener, response: impl Fn(&str) -> String + Send + 'static) -> MockHttpNode {
    let endpoint = format!("http://{}", listener.local_addr().expect("bound"));
    let requests = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&requests);
    let last = Arc::new(Mutex::default());
    let seen = Arc::clone(&last);
    let serve = async move {
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let request = read_http_request(&mut stream).await;
            if request.starts_with("GET /readyz") {
                stream.write_all(READY.as_bytes()).await.expect("it listens");
                continue;
            }
            if request.is_empty() {
                continue;
            }
            count.fetch_add(1, Ordering::Relaxed);
            // Or the client's next write could race with the close, on this connection.
            let response = response(&request).replacen("\r\n", "\r\nconnection: close\r\n", 1);
            *seen.lock() = request;
            stream.write_all(response.as_bytes()).await.expect("it listens");
        }
    };
    let mut serving = JoinSet::new();
    serving.spawn(serve);
    MockHttpNode { endpoint, requests, last, _serving: serving }
}

/// Reads a request with its body.
async fn read_http_request(stream: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    loop {
        let read = stream.read_buf(&mut bytes).await.expect("a request");
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let whole = text.split_once("\r\n\r\n").is_some_and(|(head, body)| {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            length.map_or(0, |length| length.parse().expect("a number")) <= body.len()
        });
        if read == 0 || whole {
            return text;
        }
    }
}

impl MockHttpNode {
    /// Returns the last request, as it came.
    fn last_request(&self) -> String {
        self.last.lock().clone()
    }
}

/// Returns an endpoint at which nobody listens: on an address of its own, for other tests may get the same port.
async fn closed_endpoint() -> String {
    let listener = TcpListener::bind("127.0.0.2:0").await.expect("a free port");
    format!("http://{}", listener.local_addr().expect("bound"))
}

fn test_client(endpoints: &[&str]) -> Client {
    let endpoints: Vec<_> = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
    let client = Client::new(&endpoints, None).expect("good endpoints");
    client.health.disable_hedging();
    client
}

async fn put_test_key(client: &Client) -> Result<kv::Stored, ClientError> {
    client.put(b"k", Bytes::from_static(b"v"), None, &Condition::Always).await
}

fn problem_response(status: &str, code: &str, outcome: &str) -> &'static str {
    let body = format!(
        "{{\"code\":\"{code}\",\"title\":\"T\",\"status\":{},\"detail\":\"d\",\
         \"outcome\":\"{outcome}\",\"retry\":\"never\"}}",
        &status[..3]
    );
    let text = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
    String::leak(text)
}

#[test]
fn client_program_in_the_docs_matches_the_compiled_example() {
    let example = include_str!("../../examples/put_get.rs");
    let (_, program) = example.split_once("it did\")]\n\n").expect("lints are set first");
    let document = include_str!("../../../../docs/use/rust-client.md");
    assert!(document.contains(&format!("```rust\n{program}```\n")), "docs/use/rust-client.md is old");
}

#[test]
fn tls_program_in_the_docs_matches_the_compiled_example() {
    let example = include_str!("../../examples/connect.rs");
    let (_, program) = example.split_once("it did\")]\n\n").expect("lints are set first");
    let document = include_str!("../../../../docs/use/connect.md");
    assert!(document.contains(&format!("```rust client\n{program}```\n")), "docs/use/connect.md is old");
}

#[tokio::test]
async fn connecting_to_the_peer_port_is_diagnosed() {
    let peer = spawn_mock_node("STEADFST\0\u{5} binary, and so on").await;
    let error = test_client(&[&peer.endpoint]).nodes().await.expect_err("it is no HTTP");
    assert!(error.to_string().contains("is it a node's --peer port?"), "{error}");
}

#[tokio::test]
async fn client_fails_over_when_a_connection_is_refused() {
    let (down, up) = (closed_endpoint().await, spawn_mock_node(STORED).await);
    let stored = put_test_key(&test_client(&[&down, &up.endpoint])).await.expect("the second one answers");
    assert!(stored.created);
    assert_eq!((stored.etag.as_str(), stored.revision), ("\"7\"", 7));
    assert_eq!((stored.facts.leader, stored.facts.term.as_str()), (Some(2), "5.2"));
}

#[tokio::test]
async fn refused_connection_is_reported_without_its_error_number() {
    let down = closed_endpoint().await;
    let said = put_test_key(&test_client(&[&down])).await.expect_err("nobody listens").to_string();
    assert!(said.contains("Connection refused") && !said.contains("os error"), "{said}");
}

#[tokio::test]
async fn client_skips_nodes_without_a_cluster_unless_all_lack_one() {
    let new = spawn_mock_node(problem_response("503 Service Unavailable", "no-cluster", "not_applied")).await;
    let member = spawn_mock_node(STORED).await;
    put_test_key(&test_client(&[&new.endpoint, &member.endpoint])).await.expect("the second one answers");
    assert_eq!(new.requests.load(Ordering::Relaxed), 1);
    let down = closed_endpoint().await;
    for endpoints in [[&new.endpoint, &down], [&down, &new.endpoint]] {
        let error = put_test_key(&test_client(&endpoints.map(String::as_str))).await.expect_err("nobody serves");
        let ClientError::Problem { problem, .. } = &error else { panic!("{error}") };
        assert_eq!(problem.code, code::NO_CLUSTER, "the one that answered says more");
    }
}

#[tokio::test]
async fn client_without_repeats_never_resends_a_write_that_was_sent() {
    let (silent, other) = (spawn_mock_node(SILENCE).await, spawn_mock_node(STORED).await);
    let client = test_client(&[&silent.endpoint, &other.endpoint]).without_repeats();
    let error = put_test_key(&client).await;
    let error = error.expect_err("no answer");
    assert_eq!((error.outcome(), error.exit()), (Outcome::Unknown, Exit::OutcomeUnknown));
    assert_eq!(silent.requests.load(Ordering::Relaxed), 1);
    assert_eq!(other.requests.load(Ordering::Relaxed), 0);
    let read = client.get(b"k", Consistency::Linearizable).await.expect("a read goes on to the next");
    assert!(read.found.is_some());
    let alone = test_client(&[&silent.endpoint]);
    let error = alone.get(b"k", Consistency::Linearizable).await.expect_err("no answer");
    assert_eq!((error.outcome(), error.exit()), (Outcome::NotApplied, Exit::Unavailable));
}

fn redirect_response(endpoint: &str) -> &'static str {
    let location = format!("location: {endpoint}/v1/kv/k");
    String::leak(format!("HTTP/1.1 307 Temporary Redirect\r\n{location}\r\ncontent-length: 0\r\n\r\n"))
}

#[tokio::test]
async fn client_follows_a_redirect_with_the_same_method_and_body() {
    let leader = spawn_mock_node(STORED).await;
    let follower = spawn_mock_node(redirect_response(&leader.endpoint)).await;
    let other = spawn_mock_node(STORED).await;
    let stored = put_test_key(&test_client(&[&follower.endpoint, &other.endpoint])).await;
    assert_eq!(stored.expect("it is stored").revision, 7);
    let counts = [&follower, &leader, &other].map(|node| node.requests.load(Ordering::Relaxed));
    assert_eq!(counts, [1, 1, 0]);
    let (asked, sent) = (follower.last_request(), leader.last_request());
    assert!(asked.starts_with("PUT /v1/kv/k?sequence=1 HTTP/1.1\r\n") && asked.ends_with("\r\n\r\nv"));
    let line = |text: &str| text.lines().next().map(str::to_owned);
    assert_eq!(line(&asked), line(&sent));
    assert!(sent.ends_with("\r\n\r\nv"), "{sent}");
}

#[tokio::test]
async fn redirect_to_an_unreachable_node_is_not_applied() {
    let down = closed_endpoint().await;
    let follower = spawn_mock_node(redirect_response(&down)).await;
    let error = put_test_key(&test_client(&[&follower.endpoint])).await.expect_err("nobody leads");
    assert_eq!((error.outcome(), error.exit()), (Outcome::NotApplied, Exit::Unavailable));
    for strange in ["ftp://x", "/v1/kv/k", "http://u@x"] {
        let follower = spawn_mock_node(redirect_response(strange)).await;
        let error = put_test_key(&test_client(&[&follower.endpoint])).await.expect_err(strange);
        assert_eq!((error.outcome(), error.exit()), (Outcome::NotApplied, Exit::Unexpected));
    }
}

#[tokio::test]
async fn client_reports_not_applied_when_no_node_is_reachable() {
    let (one, two) = (closed_endpoint().await, closed_endpoint().await);
    let error = test_client(&[&one, &two]).delete(b"k", &Condition::Always).await;
    let error = error.expect_err("nobody listens");
    assert_eq!((error.outcome(), error.exit()), (Outcome::NotApplied, Exit::Unavailable));
    let text = error.to_string();
    assert!(text.contains(&one) && text.contains(&two), "{text}");
}

#[tokio::test]
async fn client_errors_keep_the_outcome_of_the_problem_response() {
    let unknown = spawn_mock_node(problem_response("504 Gateway Timeout", "outcome-unknown", "unknown")).await;
    let error = put_test_key(&test_client(&[&unknown.endpoint])).await.expect_err("a problem");
    assert_eq!((error.outcome(), error.exit()), (Outcome::Unknown, Exit::OutcomeUnknown));
    let refused = problem_response("412 Precondition Failed", "precondition-failed", "not_applied");
    let refused = spawn_mock_node(refused).await;
    let error = put_test_key(&test_client(&[&refused.endpoint])).await.expect_err("a problem");
    assert_eq!(error.exit(), Exit::PreconditionFailed);
}

#[tokio::test]
async fn client_does_not_treat_a_missing_key_as_an_error() {
    let missing = spawn_mock_node(problem_response("404 Not Found", "key-not-found", "not_applied")).await;
    let read = test_client(&[&missing.endpoint]).get(b"k", Consistency::Linearizable).await.expect("an answer");
    assert_eq!(read.found, None);
}

#[tokio::test]
async fn client_rejects_responses_from_foreign_http_servers() {
    let other = spawn_mock_node("HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi").await;
    let client = test_client(&[&other.endpoint]);
    let error = put_test_key(&client).await;
    assert_eq!(error.expect_err("no revision").exit(), Exit::OutcomeUnknown);
    assert_eq!(client.get(b"k", Consistency::Linearizable).await.expect_err("no revision").exit(), Exit::Unexpected);
    let moved = spawn_mock_node("HTTP/1.1 302 Found\r\nlocation: /\r\ncontent-length: 0\r\n\r\n").await;
    let error = test_client(&[&moved.endpoint]).get(b"k", Consistency::Linearizable).await;
    assert_eq!(error.expect_err("no problem").exit(), Exit::Unexpected);
}

#[test]
fn request_urls_carry_the_timeout() {
    let timeout = Some(Duration::from_millis(1_500));
    let target = |target: &str| ApiRequest::new(Method::GET, target.to_owned()).target_with_timeout(timeout);
    assert_eq!(target("/v1/kv/a"), "/v1/kv/a?timeout=1500ms");
    assert_eq!(target("/v1/kv?key64=Lg"), "/v1/kv?key64=Lg&timeout=1500ms");
    let left = Some(Duration::from_micros(1_499_001));
    assert_eq!(ApiRequest::new(Method::GET, "/".to_owned()).target_with_timeout(left), "/?timeout=1500ms");
}

#[test]
fn endpoints_parse_as_host_and_port() {
    for (text, expected) in [
        ("http://a:7301/", "http://a:7301"),
        ("HTTP://a:7301", "http://a:7301"),
        ("http://proxy", "http://proxy"),
        ("https://a:7301", "https://a:7301"),
        ("a:7301", "http://a:7301"),
        ("a:80", "http://a:80"),
        ("[::1]:7301", "http://[::1]:7301"),
    ] {
        assert_eq!(parse_endpoint(text, "http").expect(text), expected);
    }
    for bad in ["a", "http://", "http://a/b", "http://u@a", "a:x", "::1", ":7301", ""] {
        let error = parse_endpoint(bad, "http").expect_err(bad);
        assert_eq!(error.exit(), Exit::Usage, "{bad}");
    }
}

#[test]
fn one_string_may_list_several_endpoints() {
    let client = |texts: &[&str]| {
        let texts: Vec<_> = texts.iter().map(|text| (*text).to_owned()).collect();
        Client::new(&texts, None).map(|client| client.endpoints().join(" "))
    };
    let all = "http://a:1 http://b:2 http://c:3";
    assert_eq!(client(&["a:1, b:2,http://c:3"]).expect("good"), all);
    assert_eq!(client(&["a:1 b:2", "\n c:3,"]).expect("good"), all);
    for bad in ["", " , ", "a:1;b:2", "a:1,b"] {
        assert_eq!(client(&[bad]).expect_err(bad).exit(), Exit::Usage, "{bad}");
    }
}

/// Returns an answer with this JSON.
fn json_response(body: &str) -> &'static str {
    String::leak(format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()))
}

#[tokio::test]
async fn client_leader_transfer_puts_shard_in_path_and_node_in_body() {
    let node = spawn_mock_node(json_response(r#"{"shard":3,"leader":2}"#)).await;
    let response = test_client(&[&node.endpoint]).transfer_leader(3, 2).await.expect("an answer");
    assert_eq!((response.shard, response.leader), (3, 2));
    let heard = node.last_request();
    assert!(heard.starts_with("POST /v1/shards/3/transfer-leader HTTP/1.1\r\n"), "{heard}");
    assert!(heard.contains("content-type: application/json\r\n"), "{heard}");
    assert!(heard.ends_with("\r\n\r\n{\"to\":2}"), "{heard}");
}

#[tokio::test]
async fn snapshot_request_names_the_shard_in_the_path() {
    let node = spawn_mock_node(json_response(r#"{"shard":3,"node":1,"index":70}"#)).await;
    let response = test_client(&[&node.endpoint]).snapshot(3).await.expect("an answer");
    assert_eq!((response.shard, response.node, response.index), (3, 1, 70));
    let heard = node.last_request();
    assert!(heard.starts_with("POST /v1/shards/3/snapshot HTTP/1.1\r\n"), "{heard}");
}

#[tokio::test]
async fn long_snapshot_is_requested_once_and_then_awaited() {
    let unfinished = problem_response("504 Gateway Timeout", "snapshot-unfinished", "unknown");
    let done = json_response(r#"{"shard":3,"node":1,"index":70}"#);
    let (listener, polls) = (TcpListener::bind("127.0.0.1:0").await.expect("a free port"), AtomicUsize::new(0));
    let respond = move |request: &str| {
        let is_last = request.starts_with("GET /v1/shards/3/snapshot ") && polls.fetch_add(1, Ordering::Relaxed) == 2;
        (if is_last { done } else { unfinished }).to_owned()
    };
    let (node, shown) = (spawn_mock_node_on(listener, respond), std::cell::Cell::new(0));
    let show = |_: &str| shown.set(shown.get() + 1);
    let outcome = test_client(&[&node.endpoint]).snapshot_with_progress(3, show).await;
    assert_eq!((outcome.expect("it ends").index, shown.into_inner()), (70, 3));
}

#[tokio::test]
async fn leader_transfer_errors_map_to_their_cli_exit_codes() {
    for (status, code, exit) in [
        ("404 Not Found", "no-such-shard", Exit::NotFound),
        ("404 Not Found", "no-such-node", Exit::NotFound),
        ("409 Conflict", "transfer-refused", Exit::Refused),
        ("503 Service Unavailable", "no-leader", Exit::Unavailable),
    ] {
        let refuses = spawn_mock_node(problem_response(status, code, "not_applied")).await;
        let error = test_client(&[&refuses.endpoint]).transfer_leader(9, 9).await;
        assert_eq!(error.expect_err(code).exit(), exit, "{code}");
    }
    let silent = spawn_mock_node(SILENCE).await;
    let error = test_client(&[&silent.endpoint]).transfer_leader(1, 2).await.expect_err("no answer");
    assert_eq!(error.exit(), Exit::OutcomeUnknown);
}

/// Every documented call is in `examples/every_call.rs`, which a test runs against a cluster.
#[test]
fn every_public_client_method_appears_in_the_example() {
    let example = include_str!("../../examples/every_call.rs");
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut calls = 0;
    for file in std::fs::read_dir(folder).expect("the sources are there") {
        let path = file.expect("a file").path();
        if path.is_dir() {
            continue;
        }
        let text = std::fs::read_to_string(path).expect("text");
        let mut is_hidden = false;
        for line in text.lines() {
            is_hidden |= line.trim_start().starts_with("#[doc(hidden)]");
            let Some((_, rest)) = line.split_once("pub async fn ") else { continue };
            let name = rest.split(['(', '<']).next().expect("split gives one");
            assert!(is_hidden || example.contains(&format!(".{name}(")), "{name} has no example");
            is_hidden = false;
            calls += 1;
        }
    }
    assert!(20 < calls, "the calls were found: {calls}");
}

/// A request refuses unknown fields, and users write an export's manifest themselves. All other wire types are responses.
#[test]
fn every_response_may_gain_fields() {
    let mut folders = vec![std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/api")];
    let mut responses = 0;
    while let Some(folder) = folders.pop() {
        for file in std::fs::read_dir(folder).expect("the sources are there") {
            let path = file.expect("a file").path();
            if path.is_dir() {
                folders.push(path);
                continue;
            }
            for item in std::fs::read_to_string(path).expect("text").split("\n\n") {
                let Some((attributes, rest)) = item.split_once("\npub struct ") else { continue };
                let Some(name) = rest.lines().next().and_then(|line| line.strip_suffix(" {")) else { continue };
                if attributes.contains("Serialize") && !attributes.contains("deny_unknown") && name != "Manifest" {
                    assert!(attributes.contains(r#"not(feature = "exhaustive"), non_exhaustive"#), "{name}");
                    responses += 1;
                }
            }
        }
    }
    assert!(50 < responses, "the responses were found: {responses}");
}

#[tokio::test]
async fn client_sends_a_ttl_as_a_duration_string() {
    let node = spawn_mock_node(STORED).await;
    let client = test_client(&[&node.endpoint]);
    for (ttl, asked) in [(60_000_000, "1m"), (1_500_000, "1500ms"), (1, "1ms")] {
        let ttl = Some(Duration::from_micros(ttl));
        client.put(b"k", "v".into(), ttl, &Condition::Always).await.expect("it is stored");
        let heard = node.last_request();
        assert!(heard.starts_with(&format!("PUT /v1/kv/k?ttl={asked}&")), "{heard}");
    }
}

#[test]
fn all_client_errors_convert_and_give_advice() {
    fn provoke_error(how: u32) -> Result<(), Error> {
        match how {
            0 => drop(Client::new(&["x".to_owned()], None)?),
            1 => drop(token::Token::read(std::path::Path::new("/nowhere"))?),
            _ => drop(api::units::parse_ms("soon")?),
        }
        Ok(())
    }
    for (how, words) in [(0, "next   --endpoint"), (1, "/nowhere"), (2, "\"soon\" is not a duration")] {
        let error: Box<dyn std::error::Error + Send + Sync> = provoke_error(how).expect_err(words).into();
        assert!(format!("{error:?}").contains(words), "{error:?}");
    }
}
