//! Requests go to the leader, and a stale routing table fails none of them.

use std::sync::atomic::AtomicBool;

use super::*;

/// Two nodes of a cluster with one shard, which the first believes to be led by `leader`.
struct Pair {
    first: Node,
    second: Node,
    client: Client,
    /// How often the table was read.
    tables: Arc<AtomicUsize>,
}

/// What a node answers to a request about a key.
type Script = Box<dyn Fn() -> String + Send>;

fn table(first: &str, second: &str, leader: u32, epoch: u64) -> String {
    let body = format!(
        "{{\"cluster\":\"c\",\"map_epoch\":{epoch},\"age_ms\":1,\"nodes\":[\
         {{\"id\":1,\"http\":\"{first}\"}},{{\"id\":2,\"http\":\"{second}\"}}],\
         \"shards\":[{{\"id\":1,\"slots\":[[0,16383]],\"replicas\":[1,2],\"leader\":{leader},\
         \"age_ms\":1}}]}}"
    );
    json(&body).to_owned()
}

/// Starts both nodes.
async fn pair(leader: u32, first: Script, second: Script) -> Pair {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (one, two) = (bind().await, bind().await);
    let url = |at: &TcpListener| format!("http://{}", at.local_addr().expect("bound"));
    let table = table(&url(&one), &url(&two), leader, 1);
    let tables = Arc::new(AtomicUsize::new(0));
    let (count, second_table) = (Arc::clone(&tables), table.clone());
    let first = node_at(one, move |request| {
        if request.starts_with("GET /v1/routing") {
            count.fetch_add(1, Ordering::Relaxed);
            return table.clone();
        }
        first()
    });
    let second = node_at(two, move |request| {
        if request.starts_with("GET /v1/routing") {
            return second_table.clone();
        }
        second()
    });
    let client = client(&[&first.endpoint]).routed();
    Pair { first, second, client, tables }
}

fn says(answer: &'static str) -> Script {
    Box::new(move || answer.to_owned())
}

/// Reports that this node leads.
fn led_by(node: u32) -> Script {
    let answer = STORED.replace("steadfast-leader: 2", &format!("steadfast-leader: {node}"));
    Box::new(move || answer.clone())
}

fn requests(node: &Node) -> usize {
    node.requests.load(Ordering::Relaxed)
}

#[tokio::test]
async fn a_request_goes_straight_to_the_leader() {
    let pair = pair(2, says(SILENCE), says(STORED)).await;
    for _ in 0..3 {
        put(&pair.client).await.expect("the leader stores it");
    }
    assert_eq!((requests(&pair.first), requests(&pair.second)), (1, 3), "one of them: the table");
    let heard = pair.second.last();
    assert!(heard.starts_with("PUT /v1/kv/k?timeout="), "{heard}");
}

#[tokio::test]
async fn router_learns_the_leader_from_a_response() {
    let pair = pair(1, led_by(2), led_by(2)).await;
    put(&pair.client).await.expect("the first node forwards it");
    put(&pair.client).await.expect("the leader stores it");
    assert_eq!((requests(&pair.first), requests(&pair.second)), (2, 1), "one of them: the table");
    assert_eq!(pair.tables.load(Ordering::Relaxed), 1, "what it was told is news enough");
}

#[tokio::test]
async fn a_leader_that_is_gone_or_stops_fails_no_request() {
    let stopping = problem("503 Service Unavailable", "stopping", "not_applied");
    let stops = pair(2, says(STORED), says(stopping)).await;
    put(&stops.client).await.expect("the other node forwards it");
    assert_eq!(requests(&stops.second), 1);

    let gone = nobody().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let table = table(&url, &gone, 2, 1);
    let up = node_at(listener, move |request| {
        if request.starts_with("GET /v1/routing") { table.clone() } else { STORED.to_owned() }
    });
    put(&client(&[&up.endpoint]).routed()).await.expect("the other node forwards it");
}

#[tokio::test]
async fn client_repeats_reads_but_no_write_that_may_be_applied() {
    let pair = pair(2, says(STORED), says(SILENCE)).await;
    let error = put(&pair.client).await.expect_err("no answer");
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!((requests(&pair.first), requests(&pair.second)), (1, 1), "the table, and the write");
    let read =
        pair.client.get(b"k", Consistency::Linearizable).await.expect("the other node answers");
    assert_eq!(read.found.map(|found| found.revision), Some(7));
}

#[tokio::test]
async fn table_is_refreshed_when_the_map_changes() {
    table_is_refreshed_after("steadfast-map-epoch: 2").await;
}

#[tokio::test]
async fn table_is_refreshed_when_it_lacks_the_leader() {
    table_is_refreshed_after("steadfast-leader: 3").await;
}

/// Has the leader answer as the table says at first, and then with this header.
async fn table_is_refreshed_after(header: &str) {
    let first = AtomicBool::new(true);
    let as_said = led_by(1)();
    let moved = as_said.replace("steadfast-leader: 1", header);
    let answer: Script = Box::new(move || {
        if first.swap(false, Ordering::Relaxed) { as_said.clone() } else { moved.clone() }
    });
    let pair = pair(1, answer, says(SILENCE)).await;
    put(&pair.client).await.expect("it is stored");
    put(&pair.client).await.expect("it is stored");
    assert_eq!(pair.tables.load(Ordering::Relaxed), 1, "the first answer was as the table said");
    // Refreshes are rate-limited, so it may take several requests.
    let read_anew = async {
        while pair.tables.load(Ordering::Relaxed) < 2 {
            put(&pair.client).await.expect("it is stored");
        }
    };
    tokio::time::timeout(Duration::from_secs(10), read_anew).await.expect("it is read anew");
}

#[tokio::test]
async fn without_a_table_requests_are_forwarded() {
    let other = node(STORED).await;
    put(&client(&[&nobody().await, &other.endpoint]).routed()).await.expect("it is stored");
    assert!(other.last().starts_with("PUT "), "{}", other.last());
}
