//! The near cache against mock nodes.

use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio::time::timeout;

use super::*;
use crate::near::{NearCache, NearCacheOptions};

const PATIENCE: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_secs(3_600);

fn ok_response(body: &str) -> String {
    format!("HTTP/1.1 200 OK\r\nsteadfast-revision: 7\r\ncontent-length: {}\r\n\r\n{body}", body.len())
}

/// Returns a node that confirms polls with `poll`, loses the responses to writes, and counts the reads of keys.
async fn spawn_near_node(poll: impl Fn() -> String + Send + 'static) -> (MockHttpNode, Arc<AtomicUsize>) {
    let reads = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&reads);
    let respond = move |request: &str| match request {
        _ if request.starts_with("GET /v1/changes") => poll(),
        _ if request.starts_with("GET") => ok_response(&count.fetch_add(1, Ordering::Relaxed).to_string()),
        _ => SILENCE.to_owned(),
    };
    (spawn_mock_node_on(TcpListener::bind("127.0.0.1:0").await.unwrap(), respond), reads)
}

fn nothing_changed() -> String {
    ok_response(r#"{"keys64": [], "complete": true, "position": "p"}"#)
}

async fn read_until(near: &NearCache, is_done: impl Fn() -> bool) {
    let reads = async {
        while !is_done() {
            near.get(b"warm").await.unwrap();
        }
    };
    timeout(PATIENCE, reads).await.expect("it comes true");
}

#[test]
fn near_cache_program_in_the_docs_matches_the_compiled_example() {
    let (_, program) = include_str!("../../examples/near_cache.rs").split_once("it did\")]\n\n").unwrap();
    assert!(include_str!("../../../../docs/use/caching.md").contains(&format!("```rust\n{program}```\n")));
}

#[tokio::test]
async fn near_cache_shares_fetches_and_rereads_after_writes_of_unknown_outcome() {
    let (node, reads) = spawn_near_node(nothing_changed).await;
    let client = test_client(&[&node.endpoint]).without_repeats();
    let near = client.near_cache(NearCacheOptions::new(HOUR));
    read_until(&near, || near.stats().is_confirmed).await;
    let before = reads.load(Ordering::Relaxed);
    for round in 1..=2 {
        for value in join_all((0..5).map(|_| near.get(b"k"))).await {
            assert_eq!(value.unwrap().unwrap(), (before + round - 1).to_string());
        }
        assert_eq!(reads.load(Ordering::Relaxed), before + round);
        assert_eq!(put_test_key(&client).await.unwrap_err().outcome(), Outcome::Unknown);
        assert!(near.stats().is_confirmed, "other keys are still served");
    }
    // A command, cancelled in flight.
    assert!(Box::pin(client.command(&[b"DEL", b"k"])).now_or_never().is_none());
    assert!(!near.stats().is_confirmed);
}

#[tokio::test]
async fn near_cache_counts_its_bound_from_when_a_poll_was_sent() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::new(&[listener.local_addr().unwrap().to_string()], Some(10 * HOUR)).unwrap();
    let near = client.near_cache(NearCacheOptions::new(HOUR));
    let next_poll = async || {
        // A read wakes the poller. It is dropped before it sends anything.
        assert!(Box::pin(near.get(b"k")).now_or_never().is_none());
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            if read_http_request(&mut stream).await.starts_with("GET /v1/changes") {
                return stream;
            }
        }
    };
    let mut poll = timeout(PATIENCE, next_poll()).await.unwrap();
    tokio::time::pause();
    tokio::time::advance(2 * HOUR).await;
    tokio::time::resume();
    let response = nothing_changed().replacen("\r\n", "\r\nconnection: close\r\n", 1);
    poll.write_all(response.as_bytes()).await.unwrap();
    let _unanswered = timeout(PATIENCE, next_poll()).await.unwrap();
    let stats = near.stats();
    assert_eq!((stats.is_confirmed, stats.poll_error), (false, None));
}

#[tokio::test]
async fn near_cache_reads_from_a_release_without_polls() {
    let (node, _) = spawn_near_node(|| problem_response("404 Not Found", "no-route", "not_applied").to_owned()).await;
    let near = test_client(&[&node.endpoint]).near_cache(NearCacheOptions::new(HOUR));
    read_until(&near, || near.stats().poll_error.is_some()).await;
    assert_ne!(near.get(b"k").await.unwrap(), near.get(b"k").await.unwrap());
    assert_eq!(near.stats().hits, 0);
}
