//! Unresponsive nodes delay a call briefly and never cause a write to be sent twice.

use tokio::net::TcpSocket;

use super::*;

/// A frozen node: its kernel still accepts connections and small requests.
async fn frozen_node() -> (String, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    (format!("http://{}", listener.local_addr().expect("bound")), listener)
}

/// A node that drops connection attempts, because its backlog is full.
async fn unreachable_node() -> (String, TcpListener, TcpStream) {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind("127.0.0.1:0".parse().expect("an address")).expect("a free port");
    let listener = socket.listen(0).expect("it listens");
    let address = listener.local_addr().expect("bound");
    let first = TcpStream::connect(address).await.expect("there is room for one");
    (format!("http://{address}"), listener, first)
}

/// Returns a client with the normal hedging delay.
fn hedging_client(endpoints: &[&str]) -> Client {
    let endpoints: Vec<_> = endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect();
    Client::new(&endpoints, None).expect("good endpoints")
}

#[tokio::test]
async fn client_fails_over_from_frozen_or_unreachable_nodes() {
    let (still, _listener) = frozen_node().await;
    let (nowhere, _other, _first) = unreachable_node().await;
    let up = spawn_mock_node(STORED).await;
    for down in [&still, &nowhere] {
        let endpoints = [down, &up.endpoint].map(String::as_str);
        hedging_client(&endpoints).get(b"k", Consistency::Linearizable).await.expect("the other one answers");
        let client = hedging_client(&endpoints);
        put_test_key(&client).await.expect("the other one answers");
        assert_eq!(client.endpoints_by_preference(None)[0], up.endpoint, "the next call begins there");
    }
}

#[tokio::test]
async fn client_reports_not_applied_if_no_node_accepts_a_write() {
    let (still, _listener) = frozen_node().await;
    let endpoints = [still, closed_endpoint().await];
    let client = Client::new(&endpoints, Some(Duration::from_millis(1))).expect("good endpoints");
    let error = put_test_key(&client).await.expect_err("nobody answers");
    assert_eq!((error.outcome(), error.exit()), (Outcome::NotApplied, Exit::Unavailable));
    let text = error.to_string();
    assert!(endpoints.iter().all(|endpoint| text.contains(endpoint)), "{text}");
}

#[tokio::test]
async fn write_is_not_resent_when_its_node_stops_responding() {
    let (other, listener) = (spawn_mock_node(STORED).await, TcpListener::bind("127.0.0.1:0").await);
    let listener = listener.expect("a free port");
    let endpoint = format!("http://{}", listener.local_addr().expect("bound"));
    let falls_silent = async {
        let (mut stream, _) = listener.accept().await.expect("the question");
        let mut buffer = vec![0; 4_096];
        assert!(0 < stream.read(&mut buffer).await.expect("the question"));
        stream.write_all(READY.as_bytes()).await.expect("it listens");
        drop(stream);
        let (mut stream, _) = listener.accept().await.expect("the write");
        let read = stream.read(&mut buffer).await.expect("the write");
        assert!(buffer[..read].starts_with(b"PUT "));
        std::future::pending::<()>().await;
    };
    let endpoints = [endpoint, other.endpoint.clone()];
    let client = Client::new(&endpoints, Some(Duration::from_millis(1))).expect("good endpoints");
    client.health.disable_hedging();
    let error = tokio::select! {
        stored = put_test_key(&client) => stored.expect_err("no answer"),
        () = falls_silent => unreachable!("it stays silent"),
    };
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!(other.requests.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn client_sends_writes_to_a_ready_node_first() {
    let unready = problem_response("503 Service Unavailable", "not-ready", "not_applied");
    let unready = unready.replace("\r\n\r\n", "\r\nconnection: close\r\n\r\n");
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let endpoint = format!("http://{}", listener.local_addr().expect("bound"));
    let cut_off = async {
        loop {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            let mut buffer = vec![0; 4_096];
            let read = stream.read(&mut buffer).await.expect("a request");
            let asked = buffer[..read].starts_with(b"GET /readyz ");
            let response = if asked { &unready } else { STORED };
            stream.write_all(response.as_bytes()).await.expect("it listens");
        }
    };
    let ready = spawn_mock_node(STORED).await;
    let puts = async {
        let client = test_client(&[&endpoint, &ready.endpoint]);
        for count in 1..=2 {
            put_test_key(&client).await.expect("the ready one takes it");
            assert_eq!(ready.requests.load(Ordering::Relaxed), count);
        }
        let nobody = closed_endpoint().await;
        put_test_key(&test_client(&[&nobody, &endpoint])).await.expect("better than none");
    };
    tokio::select! {
        () = puts => {}
        never = cut_off => never,
    }
}

#[tokio::test]
async fn client_leaves_a_node_that_is_too_stale() {
    let stale = spawn_mock_node(problem_response("503 Service Unavailable", "too-stale", "not_applied")).await;
    let current = spawn_mock_node(STORED).await;
    let client = test_client(&[&stale.endpoint, &current.endpoint]);
    client.get(b"k", Consistency::Linearizable).await.expect_err("the first node refuses");
    assert_eq!(client.endpoints_by_preference(None)[0], current.endpoint);
}

#[tokio::test(start_paused = true)]
async fn client_waits_for_a_busy_node_but_not_an_unresponsive_one() {
    let nodes = ["busy".to_owned(), "other".to_owned()];
    let client = hedging_client(&["127.0.0.1:1"]);
    let ask = async |answers_others: bool| {
        let ask = |node: String| {
            let seen = Arc::clone(&client.health);
            async move {
                for _ in 0..if node == "busy" { 20 } else { 1 } {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    if answers_others {
                        seen.record_response(&node, None);
                    }
                }
                Ok(node)
            }
        };
        client.send_hedged(&nodes, ask).await.expect("an answer")
    };
    assert_eq!(ask(true).await, "busy");
    assert_eq!(ask(false).await, "other");
}

/// Programs call from tasks that move between threads.
#[tokio::test]
async fn client_futures_are_send_and_sync() {
    fn assert_thread_safe(call: impl Future + Send + Sync) {
        drop(call);
    }
    let client = test_client(&["http://127.0.0.1:1"]).routed();
    assert_thread_safe(put_test_key(&client));
    assert_thread_safe(client.get(b"k", Consistency::Linearizable));
    assert_thread_safe(client.batch(Vec::new()));
    assert_thread_safe(client.mget(&[], Consistency::Linearizable));
    assert_thread_safe(client.export(b"", None));
    assert_thread_safe(client.nodes());
}

#[tokio::test]
async fn watch_resumes_after_a_torn_event() {
    let stream = |rest| {
        let first = r#"{"type":"progress","position":"p1"}"#;
        String::leak(format!("HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{first}\n{rest}"))
    };
    let torn = spawn_mock_node(stream("{\"type\":\"progress\",\"position\":\"p2\"}\n{\"type\":")).await;
    let next = spawn_mock_node(stream("{\"type\":\"gap\",\"position\":\"p3\"}\n")).await;
    let client = test_client(&[&torn.endpoint, &next.endpoint]);
    let mut watch = client.watch(b"", None).await.unwrap();
    assert_eq!(watch.next().await.unwrap().position, "p3");
    assert!(next.last_request().contains("after=p2"), "{}", next.last_request());
}
