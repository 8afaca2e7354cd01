//! A new cluster gets automatic shards, also from a node of 0.6.

use super::*;
use crate::api::cluster::{InitRequest, ShardCount};

/// Asks for automatic shards at a node that answers in turn. Returns whether it founded a cluster, and each request's
/// path with its shards.
async fn init_at(responses: Vec<&'static str>) -> (bool, Vec<String>) {
    let (listener, seen) = (TcpListener::bind("127.0.0.1:0").await.expect("a free port"), Arc::new(Mutex::new(vec![])));
    let noted = Arc::clone(&seen);
    let node = spawn_mock_node_on(listener, move |request| {
        let path = request.split([' ', '?']).nth(1).expect("it has a target");
        let shards = request.split_once(r#""shards":"#).and_then(|(_, rest)| rest.split(',').next());
        let mut noted = noted.lock();
        noted.push(shards.map_or_else(|| path.to_owned(), |shards| format!("{path} {shards}")));
        responses[noted.len() - 1].to_owned()
    });
    let request = InitRequest { nodes: vec!["a:7401".to_owned()], shards: ShardCount::default(), replicas: 3 };
    let answer = test_client(&[&node.endpoint]).init(&request).await.expect("there is a cluster");
    (answer.founded, seen.lock().clone())
}

fn json_response(body: &str) -> &'static str {
    String::leak(format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()))
}

fn init_response(founded: bool) -> &'static str {
    json_response(&format!(r#"{{"cluster":"c1","founded":{founded}}}"#))
}

#[tokio::test]
async fn automatic_shards_take_one_request() {
    assert_eq!(init_at(vec![init_response(true)]).await, (true, vec![r#"/v1/cluster/init "auto""#.to_owned()]));
}

#[tokio::test]
async fn node_of_0_6_gets_one_shard_and_then_makes_it_automatic() {
    let no_number = problem_response("400 x", code::BAD_JSON, "not_applied");
    let switched = json_response(r#"{"version":2,"changes":[],"blocked":[],"warnings":[],"already":{"why":"set"}}"#);
    let (founded, seen) = init_at(vec![no_number, init_response(true), switched]).await;
    assert!(founded);
    assert_eq!(seen[1..], ["/v1/cluster/init 1", "/v1/cluster/shards"]);
}

#[tokio::test]
async fn cluster_of_0_6_keeps_its_one_fixed_shard() {
    let no_number = problem_response("400 x", code::BAD_JSON, "not_applied");
    let (founded, seen) = init_at(vec![no_number, init_response(false)]).await;
    assert!(!founded);
    assert_eq!(seen[1..], ["/v1/cluster/init 1"]);
}

#[tokio::test]
async fn cluster_of_0_6_keeps_its_six_fixed_shards() {
    let no_number = problem_response("400 x", code::BAD_JSON, "not_applied");
    let other_shards = problem_response("409 x", "init-conflict", "not_applied");
    let (founded, seen) = init_at(vec![no_number, other_shards, init_response(false)]).await;
    assert!(!founded);
    assert_eq!(seen[1..], ["/v1/cluster/init 1", "/v1/cluster/init 6"]);
}
