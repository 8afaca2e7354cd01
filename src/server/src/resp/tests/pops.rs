//! Blocking commands.

use steadfast_testkit::resp::encode_command as array_reply;

use super::nodes::with_nodes;
use super::*;

const MS: Duration = Duration::from_millis(1);

/// Connects a client that waits by the time this returns.
async fn connect_blocked(port: &Arc<RedisPortState>, command: &str) -> RespTestClient {
    let mut client = RespTestClient::connect(port);
    send_and_wait_until_blocked(port, &mut client, command).await;
    client
}

pub(super) async fn send_and_wait_until_blocked(
    port: &Arc<RedisPortState>,
    client: &mut RespTestClient,
    command: &str,
) {
    let before = port.wait_queues.blocked_count();
    client.send(format!("{command}\r\n")).await;
    while port.wait_queues.blocked_count() == before {
        tokio::time::sleep(MS).await;
    }
}

#[test]
fn the_longest_blocked_client_gets_the_first_item() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let mut first = connect_blocked(&port, "BLPOP q 0").await;
        let mut second = connect_blocked(&port, "BRPOP {q}other q 0").await;
        let mut third = connect_blocked(&port, "BLMOVE q {q}r LEFT RIGHT 0").await;
        let mut fourth = connect_blocked(&port, "BLMPOP 0 2 {q}other q LEFT COUNT 5").await;
        assert_eq!(client.run_inline("RPUSH q 1 2 3").await, ":3");
        first.expect_bytes(&array_reply(&["q", "1"])).await;
        second.expect_bytes(&array_reply(&["q", "3"])).await;
        third.expect_bytes(b"$1\r\n2\r\n").await;
        assert_eq!(client.run_inline("LRANGE {q}r 0 -1\r\nRPUSH {q}other 4 5").await, "*1 $1 2 :2");
        fourth.expect_bytes(b"*2\r\n$8\r\n{q}other\r\n*2\r\n$1\r\n4\r\n$1\r\n5\r\n").await;
        assert_eq!(client.run_inline("EXISTS q {q}other").await, ":0");
        // One after another, too.
        let mut clients = Vec::new();
        for _ in 0..20 {
            clients.push(connect_blocked(&port, "BZPOPMIN z 0").await);
        }
        for (n, waiting) in clients.iter_mut().enumerate() {
            assert_eq!(client.run_inline(&format!("ZADD z 1.5 {n}")).await, ":1");
            waiting.expect_bytes(&array_reply(&["z", &n.to_string(), "1.5"])).await;
        }
        assert_eq!(port.wait_queues.blocked_count(), 0);
    });
}

#[test]
fn blocking_xread_waits_for_new_entries() {
    /// Returns an entry of `s` as it is answered.
    fn stream_entry_reply(id: &str) -> Vec<u8> {
        let fields = String::from_utf8(array_reply(&["f", "new"])).expect("text");
        format!("*1\r\n*2\r\n$1\r\ns\r\n*1\r\n*2\r\n$3\r\n{id}\r\n{fields}").into_bytes()
    }
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        assert_eq!(client.run_inline("XADD s 1-0 f old\r\nXGROUP CREATE s g $").await, "$3 1-0 +OK");
        let mut first = connect_blocked(&port, "XREAD BLOCK 0 STREAMS s $").await;
        let mut second = connect_blocked(&port, "XREAD BLOCK 0 STREAMS {s}2 s 0 1-0").await;
        let mut one = connect_blocked(&port, "XREADGROUP GROUP g one BLOCK 0 STREAMS s >").await;
        let mut two = connect_blocked(&port, "XREADGROUP GROUP g two BLOCK 0 STREAMS s >").await;
        assert_eq!(client.run_inline("XADD s 2-0 f new").await, "$3 2-0");
        // A plain read reaches all clients; in a group each entry goes to one.
        for client in [&mut first, &mut second, &mut one] {
            client.expect_bytes(&stream_entry_reply("2-0")).await;
        }
        assert_eq!(client.run_inline("XADD s 3-0 f new").await, "$3 3-0");
        two.expect_bytes(&stream_entry_reply("3-0")).await;
        send_and_wait_until_blocked(&port, &mut one, "XREADGROUP GROUP g one BLOCK 0 STREAMS s >").await;
        assert_eq!(client.run_inline("XGROUP DESTROY s g").await, ":1");
        let why = "No such key 's' or consumer group 'g' in XREADGROUP with GROUP option";
        one.expect_bytes(format!("-NOGROUP {why}\r\n").as_bytes()).await;
        assert_eq!(client.run_inline("XREAD BLOCK 250 STREAMS s $").await, "*-1");
        assert_eq!(port.wait_queues.blocked_count(), 0);
    });
}

#[test]
fn a_blocked_consumer_learns_that_its_stream_has_expired() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        assert_eq!(client.run_inline("XGROUP CREATE s g $ MKSTREAM").await, "+OK");
        let mut consumer = connect_blocked(&port, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >").await;
        assert_eq!(client.run_inline("PEXPIRE s 500").await, ":1");
        let started = Instant::now();
        consumer.expect_bytes(b"-NOGROUP").await;
        assert!(started.elapsed() < Duration::from_secs(5));
    });
}

#[test]
fn blocking_xread_wakes_on_any_stream_though_another_is_large() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let add = "EVAL \"return redis.call('xadd', 'large', '1-0', 'f', ('v'):rep(200000))\" 0";
        assert_eq!(client.run_inline(add).await, "$3 1-0");
        let mut reader = connect_blocked(&port, "XREAD BLOCK 9000 STREAMS large s $ $").await;
        assert_eq!(client.run_inline("XADD s 2-0 f new").await, "$3 2-0");
        reader.expect_bytes(b"*1\r\n*2\r\n$1\r\ns\r\n").await;
    });
}

#[test]
fn a_consumer_stops_waiting_when_its_stream_is_replaced() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        assert_eq!(client.run_inline("XGROUP CREATE s g $ MKSTREAM").await, "+OK");
        let mut consumer = connect_blocked(&port, "XREADGROUP GROUP g c BLOCK 9000 STREAMS s >").await;
        assert_eq!(client.run_inline("SET s text").await, "+OK");
        consumer.expect_bytes(format!("-{}\r\n", steadfast_state::failure::WRONG_TYPE).as_bytes()).await;
    });
}

#[test]
fn null_array_and_null_string_are_distinct() {
    with_port(1, async |port| {
        let commands = "LPOP q\r\nLPOP q 1\r\nZMPOP 1 q MIN\r\nXREAD STREAMS q 0";
        assert_eq!(RespTestClient::connect(&port).run_inline(commands).await, "$-1 *-1 *-1 *-1");
    });
}

#[test]
fn a_blocking_pop_times_out_at_its_deadline() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        for (command, ms) in [("BLPOP q 0.25", 250), ("BZMPOP 3 2 q {q}2 MIN", 3_000)] {
            let started = Instant::now();
            client.send(format!("{command}\r\n")).await;
            client.expect_bytes(b"*-1\r\n").await;
            let took = started.elapsed();
            assert!((ms * MS..(ms + 100) * MS).contains(&took), "{command}: {took:?}");
        }
        // Longer than any timeout of a connection or a request.
        let mut patient = connect_blocked(&port, "BRPOPLPUSH q {q}2 0").await;
        tokio::time::sleep(Duration::from_secs(65)).await;
        assert_eq!(client.run_inline("LPUSH q 1").await, ":1");
        patient.expect_bytes(b"$1\r\n1\r\n").await;
    });
}

#[test]
fn a_disconnected_client_pops_nothing() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let [first, second] = [connect_blocked(&port, "BLPOP q 0").await, connect_blocked(&port, "BLPOP q 0").await];
        let mut third = connect_blocked(&port, "BLPOP {q}2 q 0").await;
        drop(first);
        // It is noticed only when its turn comes.
        let pushed = client.run_inline("RPUSH q 1");
        drop(second);
        assert_eq!(pushed.await, ":1");
        third.expect_bytes(&array_reply(&["q", "1"])).await;
        assert_eq!(client.run_inline("RPUSH q 2\r\nLLEN q").await, ":1 :1");
        assert_eq!(port.wait_queues.blocked_count(), 0);
    });
}

#[test]
fn a_client_that_does_not_read_blocks_no_later_waiter() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let _deaf = connect_blocked(&port, "HELLO 3\r\nSUBSCRIBE news\r\nBLPOP q 0").await;
        let mut second = connect_blocked(&port, "BLPOP q 0").await;
        let publish = format!("PUBLISH news {}", "x".repeat(PIPE_BYTES / 2));
        for _ in 0..4 {
            assert_eq!(client.run_inline(&publish).await, ":1");
        }
        let pushed = Instant::now();
        assert_eq!(client.run_inline("RPUSH q 1 2").await, ":2");
        second.expect_bytes(&array_reply(&["q", "1"])).await;
        assert!(pushed.elapsed() < 500 * MS, "{:?}", pushed.elapsed());
    });
}

#[test]
fn a_blocking_command_delays_only_later_pipelined_commands() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let mut waits = connect_blocked(&port, "INCR n\r\nBLPOP q 0\r\nINCR n").await;
        waits.expect_bytes(b":1\r\n").await;
        waits.send("GET n\r\n").await;
        assert_eq!(client.run_inline("GET n\r\nRPUSH q a").await, "$1 1 :1");
        waits.expect_bytes(&[&array_reply(&["q", "a"])[..], b":2\r\n$1\r\n2\r\n"].concat()).await;
        // Nothing blocks in a transaction.
        let replies =
            client.run_inline("MULTI\r\nBLPOP q 0\r\nRPUSH q b\r\nBLPOP q 0\r\nBRPOPLPUSH q q 0\r\nEXEC").await;
        assert!(replies.ends_with("*4 *-1 :1 *2 $1 q $1 b $-1"), "{replies}");
    });
}

#[test]
fn a_blocking_pop_takes_only_from_keys_of_its_type() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let wrong = "-WRONGTYPE Operation against a key holding the wrong kind of value";
        assert_eq!(client.run_inline("SET {q}s 1\r\nBLPOP q {q}s 0").await, format!("+OK {wrong}"));
        let mut waits = connect_blocked(&port, "BLPOP q {q}2 0").await;
        // A key whose type has changed is not an item, and causes no error.
        assert_eq!(client.run_inline("SET q x\r\nRPUSH {q}2 a").await, "+OK :1");
        waits.expect_bytes(&array_reply(&["{q}2", "a"])).await;
        let refused =
            client.run_inline("BLPOP a\r\nBLPOP a x\r\nBLPOP a -1\r\nBLPOP a 1e30\r\nBLMPOP x 0 a LEFT").await;
        let expected = "-ERR wrong number of arguments for 'blpop' command \
                        -ERR timeout is not a float or out of range -ERR timeout is negative \
                        -ERR timeout is out of range -ERR numkeys should be greater than 0";
        assert_eq!(refused, expected);
    });
}

#[test]
fn a_blocked_client_can_be_unblocked_by_another() {
    with_port(6, async |port| {
        let [mut client, mut waits_] = [RespTestClient::connect(&port), RespTestClient::connect(&port)];
        let id = waits_.run_inline("CLIENT ID").await.split_off(1);
        assert_eq!(client.run_inline(&format!("CLIENT UNBLOCK {id}")).await, ":0", "it does not wait");
        send_and_wait_until_blocked(&port, &mut waits_, "BLPOP q 0").await;
        let listed = client.run_inline(&format!("CLIENT LIST ID {id}\r\nINFO clients")).await;
        assert!(listed.contains(" flags=b ") && listed.contains(" cmd=blpop "), "{listed}");
        assert!(listed.contains(" blocked_clients:1"), "{listed}");
        assert_eq!(client.run_inline(&format!("CLIENT UNBLOCK {id} ERROR")).await, ":1");
        waits_.expect_bytes(b"-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n").await;
        send_and_wait_until_blocked(&port, &mut waits_, "BLPOP q 0").await;
        assert_eq!(client.run_inline(&format!("CLIENT UNBLOCK {id}")).await, ":1");
        waits_.expect_bytes(b"*-1\r\n").await;
        // A node that stops, or somebody who ends the connection.
        send_and_wait_until_blocked(&port, &mut waits_, "BLPOP q 0").await;
        assert_eq!(client.run_inline(&format!("CLIENT KILL ID {id}")).await, ":1");
        assert_eq!(waits_.read_to_end().await, "");
        let mut waits_ = connect_blocked(&port, "BLPOP q 0").await;
        port.clients.close_all_gracefully();
        assert_eq!(waits_.read_to_end().await, "");
        assert_eq!(port.wait_queues.blocked_count(), 0);
    });
}

/// A thousand who all try at once would fill the log with pops that find nothing.
#[test]
fn a_push_wakes_one_client_per_item() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let mut clients = Vec::new();
        for _ in 0..1_000 {
            clients.push(connect_blocked(&port, "BLPOP q 0").await);
        }
        let tried = port.wait_queues.total_wakeups_granted();
        assert_eq!(client.run_inline("RPUSH q 0 1 2").await, ":3");
        for (n, waiting) in clients.iter_mut().take(3).enumerate() {
            waiting.expect_bytes(&array_reply(&["q", &n.to_string()])).await;
        }
        assert_eq!(port.wait_queues.total_wakeups_granted() - tried, 3);
        let items: Vec<_> = (3..1_000).map(|n| n.to_string()).collect();
        assert_eq!(client.run_inline(&format!("RPUSH q {}", items.join(" "))).await, ":997");
        for (item, waiting) in items.iter().zip(&mut clients[3..]) {
            waiting.expect_bytes(&array_reply(&["q", item])).await;
        }
        assert_eq!(client.run_inline("LLEN q").await, ":0");
    });
}

#[test]
fn clients_with_many_keys_join_and_leave_wait_queues_in_steps() {
    with_port(1, async |port| {
        let mut clients = Vec::new();
        for n in 0..4 {
            let mut client = RespTestClient::connect(&port);
            let keys: String = (0..1_000).map(|key| format!(" q{n}.{key}")).collect();
            client.send(format!("BLPOP{keys} 0\r\n")).await;
            clients.push(client);
        }
        // As a task of its own, it gets its turn like any other.
        let step_max = spawn(async move {
            let (mut queues, mut step_max) = (0, 0);
            for wanted in [4_000, 0] {
                for _ in 0..2_000 {
                    tokio::time::advance(Duration::from_micros(100)).await;
                    step_max = port.wait_queues.queue_count().abs_diff(queues).max(step_max);
                    queues = port.wait_queues.queue_count();
                }
                assert_eq!(queues, wanted);
                clients.clear();
            }
            step_max
        });
        let step_max = step_max.await.expect("it ends");
        assert!(step_max <= 256, "{step_max}");
    });
}

#[test]
fn a_consumer_that_polls_an_empty_stream_is_listed() {
    with_nodes(3, 2, async |nodes| {
        let polls = "XGROUP CREATE s g $ MKSTREAM\r\nXREADGROUP GROUP g ann BLOCK 100 STREAMS s >\r\n\
                     XREADGROUP GROUP g bob STREAMS s >";
        assert_eq!(nodes.ask(0, polls).await, "+OK *-1 *-1");
        let consumers = nodes.ask(1, "XINFO CONSUMERS s g").await;
        assert!(
            consumers.starts_with("*2 ") && consumers.contains(" ann ") && consumers.contains(" bob "),
            "{consumers}"
        );
    });
}

#[test]
fn a_woken_client_considers_all_its_keys() {
    with_port(2, async |port| {
        let mut client = RespTestClient::connect(&port);
        for (high, low) in [("{a}1", "{a}2"), ("{a}2", "{a}1"), ("a", "b"), ("b", "a")] {
            let mut worker = connect_blocked(&port, &format!("BLPOP {high} {low} 0")).await;
            client.run_inline(&format!("MULTI\r\nRPUSH {high} 1\r\nRPUSH {low} 2\r\nEXEC")).await;
            worker.expect_bytes(&array_reply(&[high, "1"])).await;
            assert_eq!(client.run_inline(&format!("DEL {low}")).await, ":1");

            let mut reader = connect_blocked(&port, &format!("XREAD BLOCK 0 STREAMS {high} {low} $ $")).await;
            client.run_inline(&format!("MULTI\r\nXADD {high} 1 f v\r\nXADD {low} 1 f v\r\nEXEC")).await;
            reader.expect_bytes(b"*2\r\n").await;
            assert_eq!(client.run_inline(&format!("DEL {high} {low}")).await, ":2");
        }
    });
}

#[test]
fn a_key_of_the_wrong_type_leaves_the_priority_of_the_others() {
    with_port(2, async |port| {
        let mut client = RespTestClient::connect(&port);
        for (high, low) in [("{a}1", "{a}2"), ("{a}2", "{a}1"), ("a", "b"), ("b", "a")] {
            let mut worker = connect_blocked(&port, &format!("BLPOP {{a}}x {high} {low} 0")).await;
            client.run_inline(&format!("MULTI\r\nSET {{a}}x text\r\nRPUSH {high} 1\r\nRPUSH {low} 2\r\nEXEC")).await;
            worker.expect_bytes(&array_reply(&[high, "1"])).await;
            assert_eq!(client.run_inline(&format!("DEL {{a}}x {low}")).await, ":2");
        }
    });
}

#[test]
fn waiting_for_a_key_is_no_miss() {
    with_nodes(3, 1, async |nodes| {
        for at in 0..3 {
            assert_eq!(nodes.ask(at, "BLPOP a b 0.5\r\nBZPOPMIN a 0.5\r\nGET a").await, "*-1 *-1 $-1");
            let stats = nodes.ask(at, "INFO stats").await;
            assert!(stats.contains(" keyspace_hits:0 keyspace_misses:1 "), "{stats}");
        }
    });
}
