//! No request of the client can touch a later grant than the one it was meant for.

use std::time::Duration;

use tokio::sync::mpsc::{Receiver, channel};

use super::*;
use crate::lock::LockOptions;
use crate::session::Session;

const QUEUED: &str = "HTTP/1.1 202 Accepted\r\ncontent-length: 0\r\n\r\n";
const RELEASED: &str = "HTTP/1.1 204 No Content\r\n\r\n";
const GRANTED: &str = "HTTP/1.1 200 OK\r\ncontent-length: 11\r\n\r\n{\"fence\":7}";
const NO_WAIT: LockOptions = LockOptions { permits: 1, value: String::new(), wait: Some(Duration::ZERO) };

/// Opens a session at a node that answers requests about locks in turn, and repeats its last answer. Returns the
/// method of each with its `fence` and `sequence`.
async fn scripted_session(responses: Vec<&'static str>) -> (MockHttpNode, Session, Receiver<String>) {
    let (listener, (sender, seen)) = (TcpListener::bind("127.0.0.1:0").await.expect("a free port"), channel(1_000));
    let count = AtomicUsize::new(0);
    let node = spawn_mock_node_on(listener, move |request| {
        if request.starts_with("POST /v1/sessions") {
            let body = r#"{"id":1,"ttl_ms":3600000,"expires_in_ms":3600000}"#;
            return format!("HTTP/1.1 201 Created\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        }
        let is_shown = |word: &&str| ["POST", "DELETE", "fence=", "sequence="].iter().any(|it| word.starts_with(it));
        let words: Vec<_> = request.split([' ', '?', '&']).filter(is_shown).collect();
        drop(sender.try_send(words.join(" ")));
        responses[count.fetch_add(1, Ordering::Relaxed).min(responses.len() - 1)].to_owned()
    });
    let session = test_client(&[&node.endpoint]).open_session(Duration::from_secs(3_600)).await.expect("it answers");
    (node, session, seen)
}

fn drain(seen: &mut Receiver<String>) -> Vec<String> {
    std::iter::from_fn(|| seen.try_recv().ok()).collect()
}

#[tokio::test]
async fn attempts_to_acquire_are_numbered_and_a_release_names_its_grant() {
    let (_node, session, mut seen) = scripted_session(vec![SILENCE, QUEUED, GRANTED, SILENCE, RELEASED]).await;
    let lock = session.lock("job", &LockOptions::default()).await.expect("it answers").expect("it is granted");
    lock.release().await.expect("the repeat is answered");
    let acquires = ["POST sequence=2", "POST sequence=3", "POST sequence=4"];
    assert_eq!(drain(&mut seen), [&acquires[..], &["DELETE fence=7"; 2]].concat());
}

#[tokio::test]
async fn failed_acquire_leaves_the_queue_before_the_next_begins_but_keeps_an_earlier_grant() {
    let (_node, session, mut seen) =
        scripted_session(vec![SILENCE, SILENCE, RELEASED, GRANTED, SILENCE, GRANTED]).await;
    for _ in 0..2 {
        session.lock("job", &NO_WAIT).await.expect_err("there is no answer");
        drop(session.lock("job", &NO_WAIT).await.expect("it answers").expect("it is granted"));
    }
    let seen = drain(&mut seen);
    assert_eq!(seen[..3], ["POST sequence=2", "DELETE sequence=3", "DELETE sequence=4"]);
    assert!(seen.len() == 6 && seen[3..].iter().all(|it| it.starts_with("POST")), "{seen:?}");
}

#[tokio::test]
async fn cancelled_acquire_leaves_the_queue() {
    let (_node, session, mut seen) = scripted_session(vec![QUEUED]).await;
    let options = LockOptions::default();
    tokio::select! {
        biased;
        _ = seen.recv() => {}
        lock = session.lock("job", &options) => panic!("{lock:?}"),
    }
    let left = async { while !seen.recv().await.expect("the node runs").starts_with("DELETE") {} };
    tokio::time::timeout(Duration::from_secs(60), left).await.expect("it leaves");
}
