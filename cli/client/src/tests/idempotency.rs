//! A write is repeated only under its idempotency key, and only the shard's own answer ends the doubt.

use super::*;

/// Returns a node that gives these responses in turn, and the key and sequence of each request that it gets.
async fn scripted_node(responses: Vec<&'static str>) -> (MockHttpNode, Arc<Mutex<Vec<String>>>) {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let (listener, requests) = (TcpListener::bind("127.0.0.1:0").await.expect("a free port"), Arc::clone(&seen));
    let node = spawn_mock_node_on(listener, move |request| {
        let words = request.split([' ', '?', '&', '\r']).filter(|it| it.starts_with("sequence=") || it.len() == 32);
        let mut requests = requests.lock();
        requests.push(words.collect::<Vec<_>>().join(" "));
        responses[requests.len() - 1].to_owned()
    });
    (node, seen)
}

#[tokio::test]
async fn unanswered_write_is_repeated_with_its_key_and_the_next_has_a_higher_sequence() {
    let (unknown, no_leader) = (
        problem_response("504 x", "outcome-unknown", "unknown"),
        problem_response("503 x", "no-leader", "not_applied"),
    );
    let (node, seen) = scripted_node(vec![SILENCE, no_leader, unknown, STORED, STORED]).await;
    let client = test_client(&[&node.endpoint]);
    for _ in 0..2 {
        put_test_key(&client).await.expect("an attempt is answered");
    }
    let seen = seen.lock();
    let key = seen[0].strip_prefix("sequence=1 ").expect("it has a key");
    assert_eq!(*seen, [1, 1, 1, 1, 2].map(|sequence| format!("sequence={sequence} {key}")));
}

#[tokio::test]
async fn refusal_of_a_repeat_leaves_the_outcome_unknown() {
    for (status, code) in [("403 x", "forbidden"), ("507 x", "idempotency-full"), ("400 x", "unknown-parameter")] {
        let (node, seen) = scripted_node(vec![SILENCE, problem_response(status, code, "not_applied")]).await;
        let error = put_test_key(&test_client(&[&node.endpoint])).await.expect_err("no attempt is answered");
        assert_eq!((error.outcome(), seen.lock().len()), (Outcome::Unknown, 2), "{code}");
    }
}

#[tokio::test]
async fn a_full_table_costs_only_the_refused_write_its_key() {
    let (node, seen) =
        scripted_node(vec![problem_response("507 x", "idempotency-full", "not_applied"), STORED, STORED]).await;
    let client = test_client(&[&node.endpoint]);
    for _ in 0..2 {
        put_test_key(&client).await.expect("it is stored");
    }
    assert_eq!(Vec::from_iter(seen.lock().iter().map(String::is_empty)), [false, true, false]);
}

#[tokio::test]
async fn import_has_the_key_that_the_caller_chose() {
    let node = spawn_mock_node(problem_response("400 x", "bad-line", "not_applied")).await;
    let client = test_client(&[&node.endpoint]).with_idempotency_key("job");
    client.import(Bytes::from_static(b"[]\n"), 1, false).await.expect_err("it is refused");
    assert!(node.last_request().contains("idempotency-key: job\r\n"), "{}", node.last_request());
}
