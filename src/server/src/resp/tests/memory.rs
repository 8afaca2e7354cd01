//! With little memory, clients are slowed down or refused, and only stalled ones are disconnected.

use futures_util::future::join_all;
use tokio::time::sleep;

use super::*;

const MIB: usize = 1 << 20;

/// Runs a test with a port that has 16 MiB for each of its budgets.
fn with_small_port(test: impl AsyncFnOnce(Arc<RedisPortState>)) {
    with_port_and_memory(1, &ClientMemoryPools::new(Some(256 << 20)), test);
}

/// Returns the start of a transaction of 1.8 MB.
fn large_transaction() -> String {
    format!("MULTI\r\n{}", encode_command(&["SET", "page", &"v".repeat(100_000)]).repeat(18))
}

#[test]
fn idle_multi_transactions_beyond_the_memory_budget_are_discarded() {
    with_small_port(async |port| {
        let (transaction, mut clients) = (large_transaction(), Vec::new());
        for _ in 0..40 {
            let mut client = RespTestClient::connect(&port);
            client.send(&transaction).await;
            client.expect_bytes(format!("+OK\r\n{}", "+QUEUED\r\n".repeat(18)).as_bytes()).await;
            clients.push(client);
        }
        let mut executed = 0;
        for client in &mut clients {
            let reply = client.run_inline("EXEC").await;
            assert!(reply.starts_with("*18 +OK") || reply.contains("no memory left"), "{reply}");
            executed += usize::from(reply.starts_with('*'));
        }
        // Two budgets, and two overflow permits.
        assert!((9..=20).contains(&executed), "{executed}");
        assert_eq!(port.capacity.held_bytes(), 0);
    });
}

#[test]
fn pipelined_transactions_wait_for_memory_and_all_run() {
    with_small_port(async |port| {
        let transaction = large_transaction() + "EXEC\r\n";
        let run = |_| async { RespTestClient::connect(&port).run_encoded(&transaction).await };
        for replies in join_all((0..30).map(run)).await {
            assert!(replies.ends_with(&format!("*18\r\n{}", "+OK\r\n".repeat(18))), "{replies}");
        }
    });
}

#[test]
fn watched_keys_and_blocked_commands_count_against_the_budget() {
    with_small_port(async |port| {
        let mut others = port.capacity.new_parked_reservation();
        assert!(others.try_resize(16 * MIB));
        let keys: String = (0..100).map(|n| format!(" {n:0>500}")).collect();
        let mut client = RespTestClient::connect(&port);
        for command in [format!("WATCH{keys}"), format!("BLPOP{keys} 1")] {
            assert!(client.run_inline(&command).await.starts_with("-OOM"), "{}", &command[..5]);
        }
        assert_eq!(client.run_inline("UNWATCH\r\nWATCH a\r\nBLPOP l 1").await, "+OK +OK *-1");
        drop(others);
        assert_eq!(client.run_inline(&format!("WATCH{keys}\r\nBLPOP{keys} 1")).await, "+OK *-1");
        assert!(50_000 < port.capacity.held_bytes());
    });
}

#[test]
fn clients_that_send_at_an_ordinary_pace_are_all_served() {
    with_small_port(async |port| {
        // Each outgrows its first reservation, and takes seconds.
        let command = encode_command(&[vec!["EXISTS".to_owned()], vec!["k".repeat(1_000); 600]].concat());
        let send = |_| async {
            let mut client = RespTestClient::connect(&port);
            for piece in command.as_bytes().chunks(20_000) {
                client.send(piece).await;
                sleep(Duration::from_millis(100)).await;
            }
            client.expect_bytes(b":0\r\n").await;
        };
        join_all((0..70).map(send)).await;
    });
}

#[test]
fn clients_that_read_at_an_ordinary_pace_are_all_served() {
    with_small_port(async |port| {
        assert_eq!(RespTestClient::connect(&port).run_inline("SETRANGE a 999999 v").await, ":1000000");
        let read = |n| {
            let mut client = RespTestClient::connect(&port);
            async move {
                // Replies from the log, too.
                client.send(if n % 2 == 0 { "GET a\r\n" } else { "GETEX a\r\n" }.repeat(2)).await;
                let mut piece = vec![0; 2 * "$1000000\r\n\r\n".len()];
                client.stream.read_exact(&mut piece).await.expect("it answers");
                piece.resize(50_000, 0);
                for _ in 0..40 {
                    client.stream.read_exact(&mut piece).await.expect("it stays connected");
                    sleep(Duration::from_millis(200)).await;
                }
            }
        };
        join_all((0..60).map(read)).await;
    });
}
