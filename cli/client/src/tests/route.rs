//! Requests go to the leader, and a stale routing table fails none of them.

use std::sync::atomic::AtomicBool;

use super::*;

/// Two nodes of a cluster with one shard, which the first believes to be led by `leader`.
struct MockNodePair {
    first: MockHttpNode,
    second: MockHttpNode,
    client: Client,
    /// How often the table was read.
    tables: Arc<AtomicUsize>,
}

/// What a node answers to a request about a key.
type KeyResponder = Box<dyn Fn() -> String + Send>;

fn routing_table_response(first: &str, second: &str, leader: u32, epoch: u64) -> String {
    let body = format!(
        "{{\"cluster\":\"c\",\"map_epoch\":{epoch},\"age_ms\":1,\"nodes\":[\
         {{\"id\":1,\"http\":\"{first}\"}},{{\"id\":2,\"http\":\"{second}\"}}],\
         \"shards\":[{{\"id\":1,\"slots\":[[0,16383]],\"replicas\":[1,2],\"leader\":{leader},\
         \"age_ms\":1}}]}}"
    );
    json_response(&body).to_owned()
}

/// Starts both nodes.
async fn spawn_node_pair(leader: u32, first: KeyResponder, second: KeyResponder) -> MockNodePair {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (one, two) = (bind().await, bind().await);
    let url = |at: &TcpListener| format!("http://{}", at.local_addr().expect("bound"));
    let table = routing_table_response(&url(&one), &url(&two), leader, 1);
    let tables = Arc::new(AtomicUsize::new(0));
    let (count, second_table) = (Arc::clone(&tables), table.clone());
    let first = spawn_mock_node_on(one, move |request| {
        if request.starts_with("GET /v1/routing") {
            count.fetch_add(1, Ordering::Relaxed);
            return table.clone();
        }
        first()
    });
    let second = spawn_mock_node_on(two, move |request| {
        if request.starts_with("GET /v1/routing") {
            return second_table.clone();
        }
        second()
    });
    let client = test_client(&[&first.endpoint]).routed();
    MockNodePair { first, second, client, tables }
}

fn fixed_responder(response: &'static str) -> KeyResponder {
    Box::new(move || response.to_owned())
}

/// Reports that this node leads.
fn responder_naming_leader(node: u32) -> KeyResponder {
    let response = STORED.replace("steadfast-leader: 2", &format!("steadfast-leader: {node}"));
    Box::new(move || response.clone())
}

fn request_count(node: &MockHttpNode) -> usize {
    node.requests.load(Ordering::Relaxed)
}

#[tokio::test]
async fn routing_client_sends_requests_straight_to_the_leader() {
    let pair = spawn_node_pair(2, fixed_responder(SILENCE), fixed_responder(STORED)).await;
    for _ in 0..3 {
        put_test_key(&pair.client).await.expect("the leader stores it");
    }
    assert_eq!((request_count(&pair.first), request_count(&pair.second)), (1, 3), "one of them: the table");
    let heard = pair.second.last_request();
    assert!(heard.starts_with("PUT /v1/kv/k?timeout="), "{heard}");
}

#[tokio::test]
async fn router_learns_the_leader_from_a_response() {
    let pair = spawn_node_pair(1, responder_naming_leader(2), responder_naming_leader(2)).await;
    put_test_key(&pair.client).await.expect("the first node forwards it");
    put_test_key(&pair.client).await.expect("the leader stores it");
    assert_eq!((request_count(&pair.first), request_count(&pair.second)), (2, 1), "one of them: the table");
    assert_eq!(pair.tables.load(Ordering::Relaxed), 1, "what it was told is news enough");
}

#[tokio::test]
async fn routing_client_requests_survive_a_dead_or_stopping_leader() {
    let stopping = problem_response("503 Service Unavailable", "stopping", "not_applied");
    let stops = spawn_node_pair(2, fixed_responder(STORED), fixed_responder(stopping)).await;
    put_test_key(&stops.client).await.expect("the other node forwards it");
    assert_eq!(request_count(&stops.second), 1);

    let gone = closed_endpoint().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let table = routing_table_response(&url, &gone, 2, 1);
    let up = spawn_mock_node_on(listener, move |request| {
        if request.starts_with("GET /v1/routing") { table.clone() } else { STORED.to_owned() }
    });
    put_test_key(&test_client(&[&up.endpoint]).routed()).await.expect("the other node forwards it");
}

#[tokio::test]
async fn client_repeats_reads_but_no_write_without_an_idempotency_key() {
    let pair = spawn_node_pair(2, fixed_responder(STORED), fixed_responder(SILENCE)).await;
    let error = put_test_key(&pair.client.clone().without_repeats()).await.expect_err("no answer");
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!((request_count(&pair.first), request_count(&pair.second)), (1, 1), "the table, and the write");
    let read = pair.client.get(b"k", Consistency::Linearizable).await.expect("the other node answers");
    assert_eq!(read.found.map(|found| found.revision), Some(7));
}

#[tokio::test]
async fn client_refreshes_its_routing_table_when_the_map_changes() {
    assert_refresh_after_header("steadfast-map-epoch: 2").await;
}

#[tokio::test]
async fn client_refreshes_its_routing_table_when_it_lacks_the_leader() {
    assert_refresh_after_header("steadfast-leader: 3").await;
}

/// Has the leader answer as the table says at first, and then with this header.
async fn assert_refresh_after_header(header: &str) {
    let first = AtomicBool::new(true);
    let as_said = responder_naming_leader(1)();
    let moved = as_said.replace("steadfast-leader: 1", header);
    let response: KeyResponder =
        Box::new(move || if first.swap(false, Ordering::Relaxed) { as_said.clone() } else { moved.clone() });
    let pair = spawn_node_pair(1, response, fixed_responder(SILENCE)).await;
    put_test_key(&pair.client).await.expect("it is stored");
    put_test_key(&pair.client).await.expect("it is stored");
    assert_eq!(pair.tables.load(Ordering::Relaxed), 1, "the first answer was as the table said");
    // Refreshes are rate-limited, so it may take several requests.
    let read_anew = async {
        while pair.tables.load(Ordering::Relaxed) < 2 {
            put_test_key(&pair.client).await.expect("it is stored");
        }
    };
    tokio::time::timeout(Duration::from_secs(10), read_anew).await.expect("it is read anew");
}

#[tokio::test]
async fn client_without_a_routing_table_lets_the_node_forward() {
    let other = spawn_mock_node(STORED).await;
    put_test_key(&test_client(&[&closed_endpoint().await, &other.endpoint]).routed()).await.expect("it is stored");
    assert!(other.last_request().starts_with("PUT "), "{}", other.last_request());
}
