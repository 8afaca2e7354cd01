//! Many clients, and stalled clients: others are served as usual, and the memory that they make the node hold
//! is bounded.

use super::*;

const MIB: usize = 1 << 20;
/// The budget for commands, or for replies, without a memory limit.
const HELD_BYTES_MAX: usize = 128 * MIB;

/// Stores a value of 1 MiB under `large`.
async fn store_large(client: &mut RespTestClient) {
    let head = format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n${MIB}\r\n");
    client.send([head.as_bytes(), &vec![b'v'; MIB], b"\r\n"].concat()).await;
    assert_eq!(client.run_inline("STRLEN large").await, format!("+OK :{MIB}"));
}

fn large_value_reply() -> Vec<u8> {
    [&b"$1048576\r\n"[..], &vec![b'v'; MIB], b"\r\n"].concat()
}

#[test]
fn clients_that_never_read_do_not_affect_others() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        store_large(&mut client).await;
        let mut silent = Vec::new();
        for _ in 0..200 {
            let mut one = RespTestClient::connect(&port);
            one.send("GET large\r\n".repeat(100)).await;
            silent.push(one);
        }
        let started = Instant::now();
        assert_eq!(client.run_inline("SET a 1\r\nGET a").await, "+OK $1 1");
        assert!(started.elapsed() < Duration::from_millis(500), "{:?}", started.elapsed());
        let held = port.capacity.held_bytes();
        // Their commands count, too.
        assert!((1..=HELD_BYTES_MAX + 200 * (100 << 10)).contains(&held), "{held}");
        // A large reply waits until some of them are disconnected.
        client.send("GET large\r\n").await;
        client.expect_bytes(&large_value_reply()).await;
        assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
        // Eventually all of them are disconnected.
        while 1 < port.clients.connected_count() {
            tokio::time::sleep(Duration::from_secs(1)).await;
            assert!(started.elapsed() < Duration::from_secs(60), "{}", port.clients.connected_count());
        }
        assert_eq!(port.capacity.held_bytes(), 0);
    });
}

#[test]
fn a_partial_command_holds_little_memory_and_times_out() {
    with_port(6, async |port| {
        let mut silent = Vec::new();
        for _ in 0..300 {
            let mut one = RespTestClient::connect(&port);
            one.send(format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${MIB}\r\nvvvv")).await;
            silent.push(one);
        }
        let mut client = RespTestClient::connect(&port);
        assert_eq!(client.run_inline("SET a 1\r\nGET a").await, "+OK $1 1");
        let held = port.capacity.held_bytes();
        assert!((1..=HELD_BYTES_MAX).contains(&held), "{held}");
        let started = Instant::now();
        store_large(&mut client).await;
        assert!(started.elapsed() < Duration::from_secs(10), "{:?}", started.elapsed());
        assert_eq!(client.run_inline("GET a").await, "$1 1");
    });
}

#[test]
fn a_flood_of_commands_is_answered_in_order() {
    with_port(6, async |port| {
        let count = 30_000;
        let commands = "*2\r\n$4\r\nINCR\r\n$4\r\nhits\r\n".repeat(count);
        let RespTestClient { stream } = RespTestClient::connect(&port);
        let (mut reads, mut writes) = tokio::io::split(stream);
        let sent = async { writes.write_all(commands.as_bytes()).await.expect("it reads") };
        let read = async {
            let expected: String = (1..=count).map(|n| format!(":{n}\r\n")).collect();
            let mut replies = vec![0; expected.len()];
            reads.read_exact(&mut replies).await.expect("it answers");
            assert!(replies == expected.as_bytes());
        };
        tokio::join!(sent, read);
    });
}

/// Large replies are flushed early, so none may remain when the next commands are due.
#[test]
fn a_flood_of_large_replies_arrives_complete() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let (count, value) = (3_000, "v".repeat(100));
        assert_eq!(client.run_inline(&format!("SET a {value}")).await, "+OK");
        let RespTestClient { stream } = client;
        let (mut reads, mut writes) = tokio::io::split(stream);
        let sent = async { writes.write_all("GET a\r\n".repeat(count).as_bytes()).await };
        let mut replies = vec![0; format!("$100\r\n{value}\r\n").len() * count];
        let read = tokio::time::timeout(Duration::from_secs(9), reads.read_exact(&mut replies));
        let (sent, read) = tokio::join!(sent, read);
        sent.expect("it reads");
        read.expect("it goes on").expect("it answers");
    });
}

#[test]
fn ten_thousand_clients_do_not_slow_the_next_one() {
    with_port(6, async |port| {
        let mut clients: Vec<_> = (0..10_000).map(|_| RespTestClient::connect(&port)).collect();
        for client in &mut clients {
            client.send("PING\r\n").await;
        }
        for client in &mut clients {
            client.expect_bytes(b"+PONG\r\n").await;
        }
        let started = Instant::now();
        assert_eq!(clients[9_999].run_inline("SET a 1\r\nGET a").await, "+OK $1 1");
        assert!(started.elapsed() < Duration::from_millis(100), "{:?}", started.elapsed());
    });
}

#[test]
fn replies_beyond_the_client_budget_are_sent_in_parts() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        store_large(&mut client).await;
        client.send("GET large\r\n".repeat(100)).await;
        let large = large_value_reply();
        for _ in 0..100 {
            client.expect_bytes(&large).await;
        }
        client.send("MGET large large none\r\n").await;
        client.expect_bytes(&[b"*3\r\n", &large[..], &large[..], b"$-1\r\n"].concat()).await;
        assert_eq!(client.run_inline("GET none").await, "$-1");
        assert_eq!(port.capacity.held_bytes(), 0);
        // What exceeds the client's budget is streamed.
        let keys: Vec<_> = (0..100).map(|n| format!("k{n}")).collect();
        for key in &keys {
            assert_eq!(client.run_inline(&format!("SETRANGE {key} 1000000 v")).await, ":1000001");
        }
        client.send(format!("MGET {}\r\nGET none\r\n", keys.join(" "))).await;
        client.expect_bytes(b"*100\r\n").await;
        let value = [&b"$1000001\r\n"[..], &vec![0; 1_000_000], b"v\r\n"].concat();
        for _ in 0..100 {
            client.expect_bytes(&value).await;
        }
        client.expect_bytes(b"$-1\r\n").await;
    });
}

#[test]
fn the_idle_timeout_spares_active_subscribed_and_blocked_clients() {
    const TIMEOUT: Duration = Duration::from_secs(60);
    with_node(1, async |node| {
        let mut port = open_port(&node, &ClientMemoryPools::new(None));
        port.idle_timeout = Some(TIMEOUT);
        let port = Arc::new(port);
        let [mut idle, mut active, mut subscribed, mut blocked] = [(); 4].map(|()| RespTestClient::connect(&port));
        while !idle.run_inline("SET ready 1").await.ends_with("+OK") {}
        subscribed.send("SUBSCRIBE news\r\n").await;
        blocked.send("BLPOP jobs 0\r\n").await;
        for connected in [4, 3, 3] {
            tokio::time::sleep(TIMEOUT * 2 / 3).await;
            assert_eq!(active.run_inline("PING").await, "+PONG");
            assert_eq!(port.clients.connected_count(), connected);
        }
        assert_eq!(idle.read_to_end().await, "");
        assert_eq!(active.run_inline("PUBLISH news x\r\nRPUSH jobs a").await, ":1 :1");
        blocked.expect_bytes(b"*2\r\n$4\r\njobs\r\n$1\r\na\r\n").await;
    });
}

#[test]
fn a_client_that_stops_within_a_command_is_idle() {
    with_node(1, async |node| {
        let mut port = nodes::open_port(&node, false);
        port.idle_timeout = Some(Duration::from_secs(1));
        let mut client = RespTestClient::connect(&Arc::new(port));
        client.send("*2\r\n$3\r\nGET").await;
        assert_eq!(tokio::time::timeout(Duration::from_secs(2), client.read_to_end()).await.as_deref(), Ok(""));
    });
}
