//! Client-side caching.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{sleep, timeout};

use super::nodes::with_nodes;
use super::*;

const FLUSH: &str = ">2 $10 invalidate _";

pub(super) fn invalidate(key: &str) -> String {
    format!(">2 $10 invalidate *1 ${} {key}", key.len())
}

impl RespTestClient {
    pub(super) async fn connect_and_track(port: &Arc<RedisPortState>, options: &str) -> Self {
        let mut client = Self::connect(port);
        let replies = client.run_inline(&format!("HELLO 3\r\nCLIENT TRACKING ON {options}")).await;
        assert!(replies.ends_with("+OK"), "{replies}");
        client
    }

    /// Returns what arrives until the connection is quiet.
    pub(super) async fn pushes(&mut self) -> String {
        let mut read = Vec::new();
        while let Ok(bytes) = timeout(Duration::from_millis(300), self.stream.read_buf(&mut read)).await {
            assert_ne!(bytes.unwrap(), 0, "closed");
        }
        String::from_utf8(read).unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// Returns the replies to commands, and the pushes that follow.
    pub(super) async fn run_tracked(&mut self, commands: &str) -> String {
        self.send(format!("{commands}\r\n")).await;
        self.pushes().await
    }
}

#[test]
fn every_kind_of_read_is_invalidated_once_by_every_kind_of_change() {
    with_port(3, async |port| {
        let (mut cache, mut other) =
            (RespTestClient::connect_and_track(&port, "").await, RespTestClient::connect(&port));
        for (setup, read, change) in [
            ("DEL k", "GET k", "SET k 1"),
            ("SET k 1", "MGET x k y", "DEL k"),
            ("SET k 1", "MULTI\r\nSTRLEN k\r\nEXEC", "EVAL \"redis.call('INCR', KEYS[1])\" 1 k"),
            ("SET k 1", "EVAL \"return redis.call('GET', KEYS[1])\" 1 k", "RENAME k {k}2"),
            ("SET k 1 PX 900", "EXISTS k", "PING"),
            ("HSET k f 1 g 2\r\nHPEXPIRE k 900 FIELDS 1 f", "HGETALL k", "PING"),
        ] {
            other.run_inline(setup).await;
            cache.pushes().await;
            assert!(!cache.run_tracked(read).await.contains("invalidate"), "{read}");
            other.run_inline(change).await;
            sleep(Duration::from_secs(1)).await;
            assert_eq!(cache.pushes().await, invalidate("k"), "{read}");
            other.run_inline("SET k 2\r\nDEL k").await;
            assert_eq!(cache.pushes().await, "");
        }
        cache.run_tracked("GET k").await;
        other.run_inline("FLUSHALL").await;
        assert_eq!(cache.pushes().await, FLUSH);
        cache.run_tracked("GET k\r\nCLIENT TRACKING OFF").await;
        other.run_inline("SET k 1").await;
        assert_eq!((cache.pushes().await.as_str(), port.tracking.counts()), ("", [0; 4]));
    });
}

/// Reads the key that `{t}:pointer` names.
const FOLLOW: &str = "EVAL \"return redis.call('GET', redis.call('GET', KEYS[1]))\" 1 {t}:pointer";

#[test]
fn what_a_script_reads_is_tracked_at_every_node() {
    for shards in [1, 4] {
        with_nodes(3, shards, async |nodes| {
            let library = "#!lua name=l\\nredis.register_function('f', function() return redis.call('GET', 'k') end)";
            assert_eq!(nodes.ask(0, &format!("FUNCTION LOAD \"{library}\"\r\nSET {{t}}:pointer k")).await, "$1 l +OK");
            let other = "EVAL_RO \"return redis.call('GET', 'j')\" 0";
            let cases = [
                ("", FOLLOW.to_owned(), "k"),
                ("NOLOOP", format!("SET j 0\r\nFCALL f 0\r\nSET x 1\r\n{other}"), "j k"),
                ("", format!("MULTI\r\nSET x 1\r\n{FOLLOW}\r\nEXEC"), "k"),
                ("", "EVAL \"redis.call('PUBLISH', 'c', redis.call('GET', 'k')) return 1\" 0".to_owned(), "k"),
                ("OPTIN", format!("{other}\r\nCLIENT CACHING YES\r\n{FOLLOW}\r\n{other}"), "k"),
                ("OPTOUT", format!("CLIENT CACHING NO\r\n{FOLLOW}\r\n{other}"), "j"),
            ];
            for (at, (options, reads, tracked)) in cases.iter().enumerate() {
                nodes.ask(0, "MSET k 0 j 0").await;
                let mut cache = RespTestClient::connect_and_track(&nodes.ports[at % 3], options).await;
                let replies = cache.run_tracked(reads).await;
                assert!(!replies.contains("invalidate") && !replies.contains('-'), "{reads}: {replies}");
                nodes.ask(0, "SET j 1").await;
                let first = cache.pushes().await;
                nodes.ask(0, "SET k 1").await;
                let expected: Vec<_> = tracked.split(' ').map(invalidate).collect();
                assert_eq!(format!("{first} {}", cache.pushes().await).trim(), expected.join(" "), "{reads}");
            }
        });
    }
}

#[test]
fn a_script_invalidates_its_own_keys_only_if_its_client_may_have_cached_them() {
    const WRITE_AND_READ: &str = "EVAL \"redis.call('INCR',KEYS[1]) redis.call('GET',KEYS[1]) return 1\" 1 k";
    const READ_AND_WRITE: &str = "EVAL \"redis.call('GET',KEYS[1]) redis.call('INCR',KEYS[1]) return 1\" 1 k";
    const READ_UNDECLARED: &str = "EVAL \"redis.call('GET','k') return 1\" 0";
    with_nodes(3, 1, async |nodes| {
        for at in 0..3 {
            for (options, commands, is_invalidated) in [
                ("", &[WRITE_AND_READ][..], false),
                ("", &[READ_AND_WRITE], true),
                ("", &["EXISTS k", WRITE_AND_READ], true),
                ("", &[READ_UNDECLARED, WRITE_AND_READ], true),
                ("", &[WRITE_AND_READ, WRITE_AND_READ], true),
                ("", &[WRITE_AND_READ, "INCR k"], true),
                ("BCAST", &[WRITE_AND_READ], true),
                ("NOLOOP", &["EXISTS k", READ_AND_WRITE, WRITE_AND_READ], false),
            ] {
                let mut cache = RespTestClient::connect_and_track(&nodes.ports[at], options).await;
                let replies = cache.run_tracked(&commands.join("\r\n")).await;
                assert_eq!(replies.contains(&invalidate("k")), is_invalidated, "{options} {commands:?}: {replies}");
                nodes.ask(0, "INCR k").await;
                assert!(is_invalidated || cache.pushes().await == invalidate("k"), "{options} {commands:?}");
            }
        }
    });
}

#[test]
fn a_declared_key_is_tracked_only_if_its_script_reads_it_or_fails() {
    with_port(1, async |port| {
        let (mut cache, mut other) =
            (RespTestClient::connect_and_track(&port, "").await, RespTestClient::connect(&port));
        for script in [
            "EVAL \"return redis.call('GET', KEYS[1])\" 2 read unread",
            "EVAL_RO \"return redis.call('GET', KEYS[1])\" 2 read unread",
            "EVAL_RO \"redis.call('GET', KEYS[1]) return redis.error_reply('no')\" 1 read",
        ] {
            assert!(!cache.run_tracked(script).await.contains("invalidate"), "{script}");
            other.run_inline("MSET read 1 unread 1").await;
            assert_eq!(cache.pushes().await, invalidate("read"), "{script}");
        }
    });
}

#[test]
fn a_script_whose_reads_are_unknown_invalidates_everything() {
    with_port(1, async |port| {
        let mut cache = RespTestClient::connect_and_track(&port, "").await;
        let many = "EVAL \"for i = 1, 1100 do redis.call('GET', string.rep('k', 1000) .. i) end return 1\" 0";
        cache.send(format!("{many}\r\n")).await;
        assert_eq!(cache.read_until("_").await, format!(":1 {FLUSH}"));
    });
}

#[test]
fn a_gap_in_the_history_invalidates_everything() {
    with_port(1, async |port| {
        let (mut cache, mut other) =
            (RespTestClient::connect_and_track(&port, "").await, RespTestClient::connect(&port));
        for thousand in 0..=steadfast_codec::limits::DELETED_WITH_EVENTS_MAX / 1_000 {
            let pairs: String = (0..1_000).map(|key| format!(" {} 1", 1_000 * thousand + key)).collect();
            assert_eq!(other.run_inline(&format!("MSET{pairs}")).await, "+OK");
        }
        cache.pushes().await;
        assert_eq!(cache.run_tracked("GET 7").await, "$1 1");
        other.run_inline("FLUSHALL").await;
        assert_eq!(cache.pushes().await, format!("{FLUSH} >2 $10 invalidate *1 $1 7"));
    });
}

#[test]
fn a_flush_that_deletes_nothing_invalidates_everything_at_every_node() {
    with_nodes(3, 2, async |nodes| {
        for (at, flush) in ["FLUSHALL", "FLUSHDB", "FLUSHALL ASYNC"].into_iter().enumerate() {
            let mut cache = RespTestClient::connect_and_track(&nodes.ports[at], "").await;
            assert_eq!(cache.run_tracked("GET k").await, "_");
            assert_eq!(nodes.ask(0, flush).await, "+OK");
            assert_eq!(nodes.ports[at].tracking.counts(), [1, 0, 0, 0]);
            assert_eq!(cache.pushes().await, format!("{FLUSH} {}", invalidate("k")));
        }
    });
}

#[test]
fn the_reply_to_an_own_write_comes_with_its_invalidation() {
    with_port(3, async |port| {
        let mut cache = RespTestClient::connect_and_track(&port, "").await;
        for (write, expected) in [
            ("SET k 1", ">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n"),
            ("FLUSHALL", ">2\r\n$10\r\ninvalidate\r\n_\r\n"),
        ] {
            cache.run_tracked("GET k").await;
            cache.send(format!("{write}\r\n")).await;
            let mut read = Vec::with_capacity(100);
            cache.stream.read_buf(&mut read).await.unwrap();
            assert_eq!(String::from_utf8(read).unwrap(), format!("+OK\r\n{expected}"));
        }
    });
}

#[test]
fn a_write_before_a_read_does_not_end_its_tracking() {
    for shards in [1, 4] {
        with_nodes(3, shards, async |nodes| {
            for at in 0..3 {
                let mut cache = RespTestClient::connect_and_track(&nodes.ports[at], "").await;
                for (write, read) in [
                    ("SET k 1", "GET k"),
                    ("MSET a 1 b 1 c 1 k 1", "MULTI\r\nGET k\r\nEXEC"),
                    ("SET k 1", "EVAL_RO \"return redis.call('GET', KEYS[1])\" 1 k"),
                ] {
                    nodes.ask(at, write).await;
                    let replies = cache.run_tracked(read).await;
                    assert!(replies.ends_with("$1 1") && !replies.contains("invalidate"), "{read}: {replies}");
                    nodes.ask(at, "SET k 2").await;
                    assert_eq!(cache.run_tracked("PING").await, format!("{} +PONG", invalidate("k")), "{read}");
                }
            }
        });
    }
}

#[test]
fn the_invalidation_of_an_own_write_comes_before_a_later_read_of_its_key() {
    with_port(3, async |port| {
        let (mut cache, told) = (RespTestClient::connect_and_track(&port, "").await, invalidate("k"));
        assert_eq!(cache.run_tracked("SET k 1\r\nGET k").await, "+OK $1 1");
        assert_eq!(cache.run_tracked("SET k 2\r\nGET k").await, format!("+OK {told} $1 2"));
        assert_eq!(cache.run_tracked("SET k 3\r\nGET k\r\nSET k 4").await, format!("+OK {told} $1 3 +OK {told}"));
        assert_eq!(cache.run_tracked("GET k\r\nSET k 5\r\nPING").await, format!("$1 4 +OK {told} +PONG"));
    });
}

#[test]
fn a_ping_that_waits_for_a_lost_majority_holds_back_no_invalidation() {
    with_nodes(3, 4, async |nodes| {
        let mut cache = RespTestClient::connect_and_track(&nodes.ports[0], "").await;
        assert_eq!(cache.run_tracked("GET k").await, "_");
        // Only a quorum can tell that a write across shards has been reported.
        assert_eq!(nodes.ask(0, "MSET a 1 b 1 c 1 d 1").await, "+OK");
        nodes.cut_off(0);
        sleep(Duration::from_millis(600)).await;
        cache.send("PING\r\n").await;
        sleep(Duration::from_millis(500)).await;
        let pushes = cache.pushes().await;
        assert!(pushes.contains(FLUSH), "the cache is in use after a second of silence: {pushes}");
    });
}

#[test]
fn an_invalidation_that_overtakes_its_reply_is_repeated() {
    with_port(1, async |port| {
        let mut other = RespTestClient::connect(&port);
        for options in ["", "BCAST"] {
            other.run_inline("DEL s\r\nXADD s 1-1 f v").await;
            let mut cache = RespTestClient::connect_and_track(&port, options).await;
            let id = cache.id().await;
            assert_eq!(cache.run_tracked("XREAD BLOCK 0 STREAMS s $").await, "");
            other.run_inline("XDEL s 1-1").await;
            assert_eq!(cache.pushes().await, invalidate("s"));
            cache.pushes().await;
            other.run_inline(&format!("CLIENT UNBLOCK {id}")).await;
            assert_eq!(cache.pushes().await, format!("_ {}", invalidate("s")));
        }
    });
}

#[test]
fn optin_and_optout_choose_reads_and_whole_transactions() {
    with_port(1, async |port| {
        let mut other = RespTestClient::connect(&port);
        for (options, reads, tracked) in [
            ("OPTIN", "GET a\r\nCLIENT CACHING YES\r\nGET b\r\nGET c", "b"),
            ("OPTIN", "CLIENT CACHING YES\r\nMULTI\r\nGET a\r\nGET b\r\nEXEC\r\nGET c", "a b"),
            ("OPTIN", "MULTI\r\nCLIENT CACHING YES\r\nGET a\r\nEXEC\r\nGET c", "a"),
            ("OPTIN", "CLIENT CACHING YES\r\nPING\r\nGET a", ""),
            ("OPTOUT", "GET a\r\nCLIENT CACHING NO\r\nGET b\r\nGET c", "a c"),
            ("OPTOUT", "MULTI\r\nCLIENT CACHING NO\r\nEXEC\r\nGET c", "c"),
        ] {
            let mut cache = RespTestClient::connect_and_track(&port, options).await;
            cache.run_tracked(reads).await;
            other.run_inline("MSET a 1 b 1 c 1").await;
            let expected: Vec<_> = tracked.split_whitespace().map(invalidate).collect();
            assert_eq!(cache.pushes().await, expected.join(" "), "{reads}");
        }
        let late = other.run_tracked("HELLO 3\r\nMULTI\r\nCLIENT TRACKING ON\r\nGET a\r\nEXEC").await;
        assert!(late.ends_with(FLUSH), "the read came too early to be tracked: {late}");
    });
}

#[test]
fn broadcasts_are_grouped_by_prefix_and_redirected() {
    with_port(1, async |port| {
        let [mut receiver, mut cache, mut other] = [(); 3].map(|()| RespTestClient::connect(&port));
        let (id, message) = (receiver.id().await, "*3 $7 message $20 __redis__:invalidate");
        assert_eq!(cache.run_inline(&format!("CLIENT TRACKING ON BCAST PREFIX a PREFIX b REDIRECT {id}")).await, "+OK");
        other.run_inline("SET a0 1").await;
        assert_eq!(receiver.pushes().await, "");
        let subscribed = receiver.run_tracked("SUBSCRIBE __redis__:invalidate").await;
        assert!(subscribed.ends_with(&format!(":1 {message} $-1")), "it has missed one: {subscribed}");
        other.run_inline("MSET a1 1 b1 1 a2 1 c 1").await;
        assert_eq!(receiver.pushes().await, format!("{message} *2 $2 a1 $2 a2 {message} *1 $2 b1"));
        assert!(cache.run_inline("HELLO 3\r\nCLIENT INFO").await.contains(&format!(" redir={id} ")));
        drop(receiver);
        cache.pushes().await;
        other.run_inline("SET a1 2").await;
        assert_eq!(cache.pushes().await, format!(">2 $21 tracking-redir-broken :{id}"));
        let info =
            format!("%3 $5 flags ~3 $2 on $5 bcast $15 broken_redirect $8 redirect :{id} $8 prefixes *2 $1 a $1 b");
        assert_eq!(cache.run_inline("CLIENT TRACKINGINFO").await, info);
    });
}

#[test]
fn noloop_drops_only_the_connections_own_writes() {
    with_port(1, async |port| {
        let mut other = RespTestClient::connect(&port);
        let mut cache = RespTestClient::connect_and_track(&port, "BCAST NOLOOP").await;
        // Each is run twice, and may change nothing the second time.
        for write in [
            "SET k 1",
            "SETEX k 99 1",
            "PSETEX k 99000 1",
            "MSET k 1",
            "INCR k",
            "DECR k",
            "INCRBY k 0",
            "DECRBY k 0",
            "SETNX k 1",
            "HSETNX k f 1",
            "SADD k m",
            "ZADD k 1 m",
            "LPUSH k e",
            "RPUSH k e",
            "DEL k",
            "UNLINK k",
        ] {
            let replies = cache.run_tracked(&format!("{write}\r\n{write}\r\nDEL k")).await;
            assert!(!replies.contains("invalidate"), "{write}: {replies}");
        }
        // The other client's write falls between the start of these and their replies.
        for write in ["SET k 1", "SETNX k 1", "SET k 1 NX", "DEL none", "SET none 1 PXAT 1"] {
            let key = write.split(' ').nth(1).unwrap();
            other.run_inline("SET k 0\r\nDEL none").await;
            cache.pushes().await;
            cache.send(format!("{write}\r\n")).await;
            other.run_inline(&format!("SET {key} 2")).await;
            assert!(cache.pushes().await.ends_with(&invalidate(key)), "{write}");
        }
    });
}

#[test]
fn a_full_table_invalidates_the_keys_that_it_drops() {
    with_port_and_memory(1, &ClientMemoryPools::new(Some(1 << 20)), async |port| {
        let mut cache = RespTestClient::connect_and_track(&port, "").await;
        let mut invalidated = 0;
        for batch in 0..20 {
            let keys: Vec<_> = (0..50).map(|n| format!("{batch}:{n}")).collect();
            invalidated += cache.run_tracked(&format!("MGET {}", keys.join(" "))).await.matches("invalidate").count();
        }
        let [_, tracked, ..] = port.tracking.counts();
        assert!(tracked < 400, "{tracked}");
        assert_eq!(tracked + invalidated, 1_000);
    });
}

/// A model of a client's cache, whose reads and own writes race with another client's writes.
#[test]
fn no_cached_value_outlives_a_change() {
    with_port(2, async |port| {
        let (mut random, mut other) = (StdRng::seed_from_u64(1), RespTestClient::connect(&port));
        for options in ["", "NOLOOP", "BCAST NOLOOP"] {
            let (mut client, mut cache) =
                (RespTestClient::connect_and_track(&port, options).await, BTreeMap::<&str, String>::new());
            for _ in 0..12 {
                let [own, read, written] = [(); 3].map(|()| ["a", "b"][random.random_range(0..2)]);
                other.send(format!("INCR {written}\r\n")).await;
                sleep(Duration::from_millis(random.random_range(0..3))).await;
                cache.remove(own);
                let replies = client.run_tracked(&format!("INCR {own}\r\nGET {read}")).await;
                let words: Vec<&str> = replies.split(' ').collect();
                let is_nil = |at: usize| words[at] == "_" && words[at - 1] != "invalidate";
                let at = (1..words.len()).find(|at| words[*at].parse::<u64>().is_ok() || is_nil(*at)).unwrap();
                cache.retain(|key, _| !words[..at].contains(key));
                cache.insert(read, words[at].to_owned());
                cache.retain(|key, _| !words[at..].contains(key));
                other.pushes().await;
                for (key, value) in &cache {
                    let stored = other.run_inline(&format!("GET {key}")).await.replace("$-1", "_");
                    assert_eq!(stored.split(' ').next_back(), Some(value.as_str()), "{options}: {replies}");
                }
            }
        }
    });
}

#[test]
fn tracking_options_get_the_replies_of_redis() {
    let retry = "before disabling tracking for this client, and then re-enabling it with a different mode.";
    let overlap = "Prefixes for a single client must not overlap.";
    check_replies(&[
        ("CLIENT TRACKINGINFO", "*6 $5 flags *1 $3 off $8 redirect :-1 $8 prefixes *0"),
        ("CLIENT TRACKING MAYBE", "-ERR syntax error"),
        ("CLIENT TRACKING ON PREFIX a", "-ERR PREFIX option requires BCAST mode to be enabled"),
        ("CLIENT TRACKING ON REDIRECT 99", "-ERR The client ID you want redirect to does not exist"),
        ("CLIENT TRACKING ON BCAST OPTIN", "-ERR OPTIN and OPTOUT are not compatible with BCAST"),
        ("CLIENT TRACKING ON OPTIN\r\nCLIENT GETREDIR", "+OK :0"),
        ("CLIENT CACHING NO", "-ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."),
        ("CLIENT TRACKING ON OPTOUT", &format!("-ERR You can't switch OPTIN/OPTOUT mode {retry}")),
        ("CLIENT TRACKING ON BCAST", &format!("-ERR You can't switch BCAST mode on/off {retry}")),
        ("RESET\r\nCLIENT GETREDIR\r\nCLIENT TRACKING ON BCAST PREFIX a", "+RESET :-1 +OK"),
        (
            "CLIENT TRACKING ON BCAST PREFIX ab",
            &format!("-ERR Prefix 'ab' overlaps with an existing prefix 'a'. {overlap}"),
        ),
        (
            "CLIENT TRACKING ON BCAST PREFIX bc PREFIX b",
            &format!("-ERR Prefix 'bc' overlaps with another provided prefix 'b'. {overlap}"),
        ),
        // It could not tell an invalidation from a reply.
        ("SET a 1\r\nGET a", "+OK $1 1"),
    ]);
}
