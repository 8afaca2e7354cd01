//! Replies beyond the ordinary limit, and pipelines that are sent before any reply is read.

use super::sessions::number;
use super::tracking::invalidate;
use super::*;

const MIB: usize = 1 << 20;

/// Returns 150 distinct strings of 4.5 MB together. One is longer than a page.
fn long_items() -> Vec<String> {
    (0..150).map(|n| format!("{n:03}{}", "\u{e9}".repeat(if n == 7 { 200_000 } else { 14_000 }))).collect()
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

async fn push_items(client: &mut RespTestClient, items: &[String]) {
    client.run_encoded(&items.iter().map(|it| encode_command(&["RPUSH", "l", it])).collect::<String>()).await;
}

/// A transaction builds its reply whole, with other code.
#[test]
fn streamed_replies_equal_those_of_transactions() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let mut commands = String::new();
        for (n, item) in long_items().iter().enumerate() {
            let n = (n + 1).to_string();
            commands += &encode_command(&["HSET", "h", &n, item]);
            commands += &encode_command(&["ZADD", "z", &n, item]);
            commands += &encode_command(&["XADD", "x", &n, "f", item]);
        }
        client.run_encoded(&commands).await;
        assert_eq!(client.run_inline("HPEXPIRE h 1 FIELDS 1 3").await, "*1 :1");
        tokio::time::sleep(Duration::from_millis(10)).await;
        for (protocol, reads) in [
            (2, &["HGETALL h", "ZRANGE z 1 -2 REV WITHSCORES", "XREVRANGE x + - COUNT 149"][..]),
            (3, &["HGETALL h", "HVALS h", "ZRANGE z 0 -1 WITHSCORES", "ZUNION 1 z"]),
        ] {
            client.run_inline(&format!("HELLO {protocol}")).await;
            for read in reads {
                let streamed = client.run_encoded(&format!("{read}\r\n")).await;
                let whole = client.run_encoded(&format!("MULTI\r\n{read}\r\nEXEC\r\n")).await;
                assert!(4 * MIB < streamed.len(), "{read}: {streamed}");
                assert!(whole.strip_prefix("+OK\r\n+QUEUED\r\n*1\r\n") == Some(&streamed), "{read}");
            }
        }
        assert_eq!(port.capacity.held_bytes(), 0);
    });
}

#[test]
fn a_streamed_reply_is_of_one_instant_and_takes_little_memory() {
    with_port(1, async |port| {
        let [mut reader, mut other] = [RespTestClient::connect(&port), RespTestClient::connect(&port)];
        let items = long_items();
        push_items(&mut other, &items).await;
        reader.send("LLEN l\r\nLRANGE l 0 -1\r\nRPUSH l last\r\n").await;
        reader.expect_bytes(b":150\r\n*150\r\n").await;
        assert_eq!(other.run_inline("DEL l").await, ":1");
        assert!((1..MIB).contains(&port.capacity.held_bytes()), "{}", port.capacity.held_bytes());
        reader.expect_bytes((items.iter().map(|it| bulk(it)).collect::<String>() + ":1\r\n").as_bytes()).await;
    });
}

#[test]
fn writes_and_scripts_return_large_replies_and_run_once() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let items = long_items();
        let all = format!("*150\r\n{}", items.iter().map(|it| bulk(it)).collect::<String>());
        push_items(&mut client, &items).await;
        let script = "redis.call('INCR', 'runs') return redis.call('LRANGE', 'l', 0, -1)";
        assert!(client.run_encoded(&encode_command(&["EVAL", script, "1", "l"])).await == all);
        let replies = client.run_encoded("MULTI\r\nINCR runs\r\nLRANGE l 0 -1\r\nRENAME l m\r\nEXEC\r\n").await;
        assert!(replies.ends_with(&format!("*3\r\n:2\r\n{all}+OK\r\n")));
        assert!(client.run_encoded("LPOP m 150\r\nEXISTS m\r\n").await == all + ":0\r\n");
    });
}

#[test]
fn large_reply_of_a_fenced_ephemeral_and_idempotent_transaction_is_recorded_and_tracked() {
    for shards in [1, 6] {
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            let mut cache = RespTestClient::connect_and_track(&port, "").await;
            let items = long_items();
            let all = format!("*150\r\n{}", items.iter().map(|it| bulk(it)).collect::<String>());
            push_items(&mut client, &items).await;
            assert_eq!(cache.run_tracked("GET runs").await, "_");
            let session = number(&mut client, "SESSION OPEN 60000").await;
            let token = number(&mut client, &format!("LOCK job {session}")).await;
            let modifiers = format!("FENCE job {token}\r\nEPHEMERAL {session}\r\nIDEMPOTENT once");
            let transaction = format!("MULTI\r\n{modifiers}\r\nINCR runs\r\nLPOP l 150\r\nEXEC\r\n");
            for _ in 0..2 {
                let replies = client.run_encoded(&transaction).await;
                assert!(replies.ends_with(&format!(":1\r\n{all}")), "{shards} shards: {replies:.200}");
            }
            assert_eq!(cache.pushes().await, invalidate("runs"));
            let after = format!("GET runs\r\nEXISTS l\r\nSESSION CLOSE {session}\r\nEXISTS runs");
            assert_eq!(client.run_inline(&after).await, "$1 1 :0 +OK :0");
        });
    }
}

#[test]
fn a_large_value_is_returned_by_reads_writes_and_blocking_commands() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let value = "\0".repeat(4 * MIB) + "v";
        let copy =
            "redis.call('RPUSH', 'l', redis.call('GET', 'a')) redis.call('XADD', 'x', 1, 'f', redis.call('GET', 'a'))";
        client.run_inline(&format!("SETRANGE a {} v\r\nEVAL \"{copy}\" 1 a", 4 * MIB)).await;
        for command in ["GET a", "GETDEL a", "BLPOP l 1", "XREAD STREAMS x 0", "XREAD BLOCK 1 STREAMS x 0"] {
            let reply = client.run_encoded(&format!("{command}\r\n")).await;
            assert!(reply.ends_with(&bulk(&value)), "{command}: {reply:.200}");
        }
    });
}

#[test]
fn writes_with_large_replies_are_refused_while_others_stay_unread() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        push_items(&mut client, &long_items()).await;
        port.node.keys().unread_reply_bytes().store(64 * MIB, std::sync::atomic::Ordering::Relaxed);
        let refused = client.run_inline("LPOP l 150\r\nLLEN l").await;
        assert!(refused.contains("too many large replies"), "{refused}");
        assert_eq!(client.run_inline("LLEN l").await, ":150");
    });
}

#[test]
fn a_large_mget_across_shards_keeps_its_order_and_misses_later_writes() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let value = "v".repeat(MIB);
        client.run_encoded(&encode_command(&["MSET", "{t}", &value, "a", "1", "b", "2", "c", "3"])).await;
        let replies = client.run_encoded("MGET a {t} b {t} {t} none {t} c {t}\r\nMSET a 0 b 0 c 0 {t} 0\r\n").await;
        let expected = "*9 $1 1 V $1 2 V V $-1 V $1 3 V +OK ".replace(' ', "\r\n");
        assert_eq!(replies.replace(&format!("${MIB}\r\n{value}"), "V"), expected);
    });
}

#[test]
fn keys_returns_more_than_it_can_hold() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let keys: Vec<_> = (0..4_400).map(|n| format!("{{{}}}{n:0990}", n % 11)).collect();
        let set = |keys: &[String]| {
            let words = keys.iter().flat_map(|key| [key.as_str(), "1"]);
            encode_command(&["MSET"].into_iter().chain(words).collect::<Vec<_>>())
        };
        client.run_encoded(&(keys.chunks(1_100).map(set).collect::<String>() + "SET other 1\r\n")).await;
        let reply = client.run_encoded("KEYS *0*\r\n").await;
        let listed = reply.strip_prefix("*4400\r\n").expect("all match").lines().skip(1).step_by(2);
        let (mut listed, mut keys) = (listed.collect::<Vec<_>>(), keys);
        listed.sort_unstable();
        keys.sort_unstable();
        assert!(listed == keys);
    });
}

#[test]
fn a_client_may_send_a_long_pipeline_before_it_reads() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let texts: Vec<_> = (0..300).map(|n| format!("{n:010000}")).collect();
        let started = Instant::now();
        client.send(texts.iter().map(|text| encode_command(&["ECHO", text])).collect::<String>()).await;
        client.expect_bytes(texts.iter().map(|text| bulk(text)).collect::<String>().as_bytes()).await;
        assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
        assert_eq!(port.capacity.held_bytes(), 0);
    });
}

#[test]
fn a_pipeline_beyond_the_memory_for_it_ends_with_an_error() {
    with_port(1, async |port| {
        let mut others = port.capacity.new_backlog_reservation();
        assert!(others.try_resize(1_023 * MIB));
        let mut client = RespTestClient::connect(&port);
        let step = encode_command(&["INCR", "ran"]) + &encode_command(&["ECHO", &"v".repeat(10_000)]);
        client.send(step.repeat(300)).await;
        let replies = client.read_to_end().await;
        let (answered, error) = replies.split_once("-ERR ").expect("it is told");
        assert!(error.starts_with("the pipeline exceeds the memory"), "{error}");
        let ran = answered.matches(':').count();
        assert_eq!(RespTestClient::connect(&port).run_inline("INCRBY ran 0").await, format!(":{ran}"));
    });
}

#[test]
fn a_script_that_draws_too_many_repeats_is_told_so() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let draw = |count| format!("EVAL \"return #redis.call('SRANDMEMBER', 's', -{count})\" 0");
        assert_eq!(client.run_inline(&format!("SADD s a\r\n{}", draw(100))).await, ":1 :100");
        assert!(client.run_inline(&draw(2_000_000)).await.starts_with("-ERR this command would look at too many"));
        assert!(client.run_inline("SRANDMEMBER s -70000").await.starts_with("*70000 "));
    });
}

#[test]
fn xread_returns_as_many_entries_as_it_was_asked_for() {
    with_port(1, async |port| {
        let (mut client, body) = (RespTestClient::connect(&port), "x".repeat(30_000));
        client.run_encoded(&encode_command(&["XADD", "s", "*", "f", &body]).repeat(120)).await;
        assert_eq!(client.run_inline("XGROUP CREATE s g 0").await, "+OK");
        for read in ["XREAD COUNT 100 STREAMS s 0\r\n", "XREADGROUP GROUP g c COUNT 100 STREAMS s >\r\n"] {
            assert_eq!(client.run_encoded(read).await.matches("$30000\r\n").count(), 100, "{read}");
        }
    });
}
