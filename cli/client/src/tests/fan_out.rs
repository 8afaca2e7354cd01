//! Requests about many keys are split by leaders, and put together again.

use serde_json::{Value, json};

use super::*;
use crate::api::many::{ItemOutcome, ManyAnswer};
use crate::api::ops::Op;
use crate::fan_out::{EncodedBatchItem, items_fitting_one_request};
use crate::list::Listing;

/// In the first half of the slots, and in the second.
const LOW: &str = "bar";
const HIGH: &str = "foo";

/// What a node answers to a request about many keys, given its body.
type BatchResponder = Box<dyn Fn(&Value) -> String + Send>;

/// Starts two nodes, each of which leads the shard of half of the slots, and returns them with how
/// often the table was read.
async fn spawn_two_shard_leaders(
    low: BatchResponder,
    high: BatchResponder,
) -> ([MockHttpNode; 2], Client, Arc<AtomicUsize>) {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (one, two) = (bind().await, bind().await);
    let url = |at: &TcpListener| format!("http://{}", at.local_addr().expect("bound"));
    let table = routing_table_response(&url(&one), &url(&two));
    let tables = Arc::new(AtomicUsize::new(0));
    let serve = |listener, script: BatchResponder| {
        let (table, tables) = (table.clone(), Arc::clone(&tables));
        spawn_mock_node_on(listener, move |request| {
            if request.starts_with("GET /v1/routing") {
                tables.fetch_add(1, Ordering::Relaxed);
                return table.clone();
            }
            let body = request.split_once("\r\n\r\n").map_or("", |(_, body)| body);
            script(&serde_json::from_str(body).unwrap_or_default())
        })
    };
    let nodes = [serve(one, low), serve(two, high)];
    let client = test_client(&[&nodes[0].endpoint]).routed();
    (nodes, client, tables)
}

fn routing_table_response(low: &str, high: &str) -> String {
    let shard =
        |id: u32, slots: [u16; 2]| json!({"id": id, "slots": [slots], "replicas": [1, 2], "leader": id, "age_ms": 1});
    let table = json!({
        "cluster": "c", "map_epoch": 1, "age_ms": 1,
        "nodes": [{"id": 1, "http": low}, {"id": 2, "http": high}],
        "shards": [shard(1, [0, 8_191]), shard(2, [8_192, 16_383])],
    });
    json_response(&table.to_string()).to_owned()
}

/// Answers each item with the node's number as the value, and the key as it was asked for.
fn echo_responder(node: u32) -> BatchResponder {
    Box::new(move |body| {
        let items = body["keys64"].as_array().or_else(|| body["ops"].as_array()).expect("items");
        let item = |key: &Value| {
            let text = format!("{node}:{key}");
            let get = json!({"found": true, "value": text, "revision": "7"});
            json!({"status": 200, "outcome": "applied", "result": {"get": get}})
        };
        let results: Vec<_> = items.iter().map(item).collect();
        json_response(&json!({ "results": results }).to_string()).to_owned()
    })
}

fn fixed_responder(response: &'static str) -> BatchResponder {
    Box::new(move |_| response.to_owned())
}

fn put_op(key: &str) -> Op {
    Op::put(key.as_bytes(), b"v", None)
}

fn get_op(key: &str) -> Op {
    Op::get(key.as_bytes())
}

fn byte_keys(names: &[&str]) -> Vec<Vec<u8>> {
    names.iter().map(|name| name.as_bytes().to_vec()).collect()
}

/// Returns which node answered each item.
fn responding_nodes(response: &ManyAnswer) -> String {
    let json = serde_json::to_value(response).expect("JSON");
    let items = json["results"].as_array().expect("a list");
    let node =
        |item: &Value| item["result"]["get"]["value"].as_str().map_or('-', |it| it.chars().next().unwrap_or('?'));
    items.iter().map(node).collect()
}

#[tokio::test]
async fn client_batch_is_split_by_leader_and_answered_in_order() {
    let (nodes, client, _) = spawn_two_shard_leaders(echo_responder(1), echo_responder(2)).await;
    let many = client.mget(&byte_keys(&[HIGH, LOW, LOW, HIGH]), Consistency::Linearizable).await;
    assert_eq!(responding_nodes(&many.expect("both answer")), "2112");
    let many = client.batch(vec![put_op(LOW), put_op(HIGH), get_op(LOW)]).await;
    assert_eq!(responding_nodes(&many.expect("both answer")), "121");
    let asked = nodes[1].last_request();
    assert!(asked.contains(HIGH) && !asked.contains(LOW), "{asked}");
}

#[tokio::test]
async fn sub_batch_for_a_dead_leader_goes_through_another_node() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let (table, responses) = (routing_table_response(&url, &closed_endpoint().await), echo_responder(1));
    let up = spawn_mock_node_on(listener, move |request| {
        if request.starts_with("GET /v1/routing") {
            return table.clone();
        }
        let body = request.split_once("\r\n\r\n").map_or("", |(_, body)| body);
        responses(&serde_json::from_str(body).expect("JSON"))
    });
    let client = test_client(&[&up.endpoint]).routed();
    let many = client.batch(vec![put_op(LOW), put_op(HIGH)]).await.expect("the other forwards");
    assert_eq!(responding_nodes(&many), "11");
    let many = client.mget(&byte_keys(&[LOW, HIGH]), Consistency::Linearizable).await;
    assert_eq!(responding_nodes(&many.expect("the other forwards")), "11");
}

#[tokio::test]
async fn client_batch_marks_only_unanswered_writes_as_unknown() {
    let (nodes, client, _) = spawn_two_shard_leaders(echo_responder(1), fixed_responder(SILENCE)).await;
    let ops = vec![put_op(HIGH), get_op(HIGH), get_op(LOW)];
    let many = client.batch(ops).await.expect("one part is answered");
    let said: Vec<_> = many.results.iter().map(|item| (item.status, item.outcome)).collect();
    let expected = [(504, ItemOutcome::Unknown), (503, ItemOutcome::NotApplied), (200, ItemOutcome::Applied)];
    assert_eq!(said, expected);
    let codes: Vec<_> = many.results.iter().filter_map(|item| Some(item.problem.as_ref()?.code.as_str())).collect();
    assert_eq!(codes, ["outcome-unknown", "no-answer"]);
    assert_eq!(nodes[1].requests.load(Ordering::Relaxed), 1, "no write is sent again");
}

#[tokio::test]
async fn batch_reports_refused_items_and_fails_if_all_are() {
    let full = problem_response("507 Insufficient Storage", "disk-full", "not_applied");
    let (_nodes, client, _) = spawn_two_shard_leaders(echo_responder(1), fixed_responder(full)).await;
    let many = client.batch(vec![put_op(HIGH), put_op(LOW)]).await.expect("one is carried out");
    assert_eq!((many.results[0].status, many.results[0].outcome), (507, ItemOutcome::NotApplied));
    assert_eq!(many.results[0].problem.as_ref().map(|it| it.code.as_str()), Some("disk-full"));
    let error = client.batch(vec![put_op(HIGH)]).await.expect_err("nothing is left");
    assert_eq!(error.outcome(), Outcome::NotApplied);

    let (_nodes, client, _) = spawn_two_shard_leaders(fixed_responder(full), fixed_responder(SILENCE)).await;
    let error = client.batch(vec![put_op(LOW), put_op(HIGH)]).await.expect_err("nothing is left");
    assert_eq!(error.outcome(), Outcome::Unknown, "the half in doubt is what counts");
}

#[tokio::test]
async fn batch_response_with_wrong_item_count_is_rejected() {
    let none = String::leak(json_response(r#"{"results":[]}"#).to_owned());
    let (_nodes, client, _) = spawn_two_shard_leaders(echo_responder(1), fixed_responder(none)).await;
    let many = client.batch(vec![put_op(HIGH), put_op(LOW)]).await.expect("one is carried out");
    assert_eq!(many.results.len(), 2);
    assert_eq!(many.results[0].outcome, ItemOutcome::Unknown);
}

#[tokio::test]
async fn empty_batch_is_sent_for_the_server_to_refuse() {
    let (nodes, client, tables) = spawn_two_shard_leaders(echo_responder(1), echo_responder(2)).await;
    let many = client.mget(&[], Consistency::Linearizable).await.expect("the node answers");
    assert_eq!(many.results.len(), 0);
    assert_eq!(tables.load(Ordering::Relaxed), 0);
    assert_eq!(nodes[0].requests.load(Ordering::Relaxed), 1);
}

/// Answers each item, and notes how many there were.
fn counting_responder(requests: &Arc<Mutex<Vec<usize>>>) -> BatchResponder {
    let (requests, responses) = (Arc::clone(requests), echo_responder(1));
    Box::new(move |body| {
        let items = body["keys64"].as_array().or_else(|| body["ops"].as_array()).expect("items");
        requests.lock().push(items.len());
        responses(body)
    })
}

#[tokio::test]
async fn large_batches_are_split_by_the_item_limit() {
    let sent = Arc::default();
    let (_nodes, client, _) = spawn_two_shard_leaders(counting_responder(&sent), echo_responder(2)).await;
    let keys: Vec<_> = std::iter::repeat_n(LOW.as_bytes().to_vec(), 2_001).collect();
    let many = client.mget(&keys, Consistency::Linearizable).await.expect("an answer");
    assert_eq!(many.results.len(), 2_001);
    assert_eq!(std::mem::take(&mut *sent.lock()), [1_000, 1_000, 1]);
}

#[test]
fn large_batches_are_split_by_the_body_size_limit() {
    let piece = |bytes| EncodedBatchItem { slot: None, is_read_only: false, json: vec![b'1'; bytes] };
    assert_eq!(items_fitting_one_request(&[]), 0);
    assert_eq!(items_fitting_one_request(&[piece(5 << 20), piece(1)]), 1, "one is sent whatever it has");
    assert_eq!(items_fitting_one_request(&[piece(2 << 20), piece(1 << 20), piece(1 << 20)]), 2);
}

#[tokio::test]
async fn client_sends_no_more_sub_batches_after_one_fails() {
    let answered = AtomicUsize::new(0);
    let once = echo_responder(1);
    let (nodes, client, _) = spawn_two_shard_leaders(
        Box::new(move |body| match answered.fetch_add(1, Ordering::Relaxed) {
            0 => once(body),
            _ => SILENCE.to_owned(),
        }),
        echo_responder(2),
    )
    .await;
    let many = client.batch(vec![put_op(LOW); 3_000]).await.expect("some are carried out");
    let outcome = |place: usize| many.results[place].outcome;
    let outcomes = [outcome(999), outcome(1_000), outcome(2_000)];
    assert_eq!(outcomes, [ItemOutcome::Applied, ItemOutcome::Unknown, ItemOutcome::NotApplied]);
    assert_eq!(many.results.len(), 3_000);
    assert_eq!(nodes[0].requests.load(Ordering::Relaxed), 3, "one of them: the table");
}

#[tokio::test]
async fn client_asks_again_for_values_omitted_from_a_full_response() {
    // Each answer has room for two.
    let script: BatchResponder = Box::new(|body| {
        let items = body["keys64"].as_array().expect("keys");
        let full = json!({"code": "response-full", "detail": "d", "retry": "safe"});
        let item = |(place, _)| match place {
            0 | 1 => {
                json!({"status": 200, "outcome": "applied", "result": {"get": {"found": true}}})
            }
            _ => json!({"status": 503, "outcome": "not_applied", "problem": full}),
        };
        let results: Vec<_> = items.iter().enumerate().map(item).collect();
        json_response(&json!({ "results": results }).to_string()).to_owned()
    });
    let (_nodes, client, _) = spawn_two_shard_leaders(script, echo_responder(2)).await;
    let many = client.mget(&byte_keys(&[LOW; 5]), Consistency::Linearizable).await.expect("an answer");
    assert!(many.results.iter().all(|item| item.status == 200), "{:?}", many.results);
}

#[tokio::test]
async fn client_batch_refreshes_a_stale_routing_table() {
    let (_nodes, client, tables) = spawn_two_shard_leaders(echo_responder(1), echo_responder(2)).await;
    let ask = async || client.mget(&byte_keys(&[LOW]), Consistency::Linearizable).await.expect("an answer");
    ask().await;
    ask().await;
    assert_eq!(tables.load(Ordering::Relaxed), 1);
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(6)).await;
    tokio::time::resume();
    ask().await;
    assert_eq!(tables.load(Ordering::Relaxed), 2);
}

#[tokio::test]
async fn client_lists_keys_through_any_reachable_node() {
    let empty = String::leak(json_response(r#"{"items":[],"shards":[]}"#).to_owned());
    let (nodes, client, _) = spawn_two_shard_leaders(echo_responder(1), fixed_responder(empty)).await;
    client.mget(&byte_keys(&[LOW]), Consistency::Linearizable).await.expect("it learns of the other node");
    let [first, second] = nodes;
    drop(first);
    let listing = Listing::default();
    client.list(&listing, None).await.expect("the other node, which only the table names, answers");
    assert!(second.last_request().starts_with("GET /v1/kv?"), "{}", second.last_request());
}
