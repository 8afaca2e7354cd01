//! Clients of the plain port cannot tell six shards from one.

use std::cell::RefCell;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_config::RedisTimeout;

use super::{RespTestClient, encode_command, with_node, with_port};
use crate::access::Authenticator;
use crate::access::audit::AuditLog;
use crate::memory::ClientMemoryPools;
use crate::resp::RedisPortSettings;
use crate::resp::port::RedisPortState;

/// Each `_` becomes a random key.
const COMMANDS: &[&str] = &[
    "SET _ 1",
    "INCR _",
    "GET _",
    "MGET _ _ _",
    "MSET _ 1 _ 2",
    "MSETNX _ 1 _ 2",
    "DEL _ _",
    "EXISTS _ _ _",
    "RENAME _ _",
    "RPUSH _ a b c",
    "LRANGE _ 0 -1",
    "LMOVE _ _ LEFT RIGHT",
    "LMPOP 2 _ _ LEFT",
    "SADD _ a b",
    "SUNION _ _",
    "SINTERSTORE _ _ _",
    "SORT _ BY * ALPHA GET *",
    "MULTI",
    "EXEC",
    "EXEC",
    "WATCH _ _",
    "DBSIZE",
    "KEYS *",
    "EVAL \"redis.call('INCR', ARGV[1]) return redis.call('INCR', KEYS[1])\" 1 _ _",
    "EVAL \"redis.pcall('RPUSH', ARGV[1], 'x') return redis.call('TYPE', ARGV[2])\" 0 _ _",
    "EVAL \"return {redis.call('DBSIZE'), redis.call('KEYS', '*'), redis.call('DEL', KEYS[1], KEYS[2])}\" 2 _ _",
];

#[test]
fn random_pipelines_of_commands_transactions_and_scripts_reply_alike_on_one_shard_and_six() {
    let seed = steadfast_sim::test_seed();
    let mut random = StdRng::seed_from_u64(seed);
    let mut command = || {
        let words = COMMANDS.choose(&mut random).expect("there are some").split(' ');
        let words = words
            .map(|word| if word == "_" { ["a", "b", "c", "d", "g", "k2"][random.random_range(0..6)] } else { word });
        words.collect::<Vec<_>>().join(" ")
    };
    let pipelines = (0..150).map(|_| (0..8).map(|_| command() + "\r\n").collect::<String>() + "DISCARD");
    let pipelines: Vec<_> = pipelines.collect();
    let [one, six] = [1, 6].map(|shards| {
        let replies = RefCell::new(Vec::new());
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            for pipeline in &pipelines {
                let reply = client.run_inline(pipeline).await;
                replies.borrow_mut().push(reply);
            }
        });
        replies.into_inner()
    });
    for ((pipeline, one), six) in pipelines.iter().zip(one).zip(six) {
        assert_eq!(six, one, "{pipeline}");
    }
}

#[test]
fn watch_guards_keys_of_any_shard() {
    with_port(6, async |port| {
        let [mut client, mut other] = [(); 2].map(|()| RespTestClient::connect(&port));
        assert_eq!(client.run_inline("WATCH a b").await, "+OK");
        assert_eq!(other.run_inline("MSET b 1 c 1\r\nDEL b d").await, "+OK :1");
        assert_eq!(client.run_inline("MULTI\r\nINCR c\r\nEXEC").await, "+OK +QUEUED *-1");
        assert_eq!(client.run_inline("WATCH a b\r\nMULTI\r\nINCR c\r\nEXEC").await, "+OK +OK +QUEUED *1 :2");
    });
}

#[test]
fn a_scan_in_a_script_covers_all_shards_and_its_cursor_works_outside() {
    with_port(6, async |port| {
        let mut client = RespTestClient::connect(&port);
        let pairs: String = (0..40).map(|number| format!(" k{number} 1")).collect();
        assert_eq!(client.run_inline(&format!("MSET{pairs}")).await, "+OK");
        let count = "local at, n = '0', 0 repeat local page = redis.call('SCAN', at, 'COUNT', 3) \
            at, n = page[1], n + #page[2] until at == '0' return n";
        assert_eq!(client.run_inline(&format!("EVAL \"{count}\" 0")).await, ":40");
        let cursor = client.run_inline("EVAL \"return redis.call('SCAN', 0, 'COUNT', 39)[1]\" 0").await;
        let cursor = cursor.split(' ').nth(1).expect("it is a string");
        assert!(client.run_inline(&format!("SCAN {cursor} COUNT 99")).await.starts_with("*2 $1 0 *1 "));
    });
}

#[test]
fn subscribers_and_blocked_clients_see_a_committed_transaction_and_no_undone_one() {
    with_port(6, async |port| {
        let [mut client, mut subscriber, mut blocked] = [(); 3].map(|()| RespTestClient::connect(&port));
        assert_eq!(client.run_inline("CONFIG SET notify-keyspace-events El").await, "+OK");
        subscriber.send("SUBSCRIBE __keyevent@0__:rpush\r\n").await;
        subscriber.expect_bytes(b"*3\r\n$9\r\nsubscribe\r\n$20\r\n__keyevent@0__:rpush\r\n:1\r\n").await;
        blocked.send("BLPOP a b c 0\r\n").await;
        let undone =
            client.run_inline("EVAL \"redis.call('RPUSH', 'a', 1) redis.call('RPUSH', 'b', 1) error('no')\" 0").await;
        assert!(undone.starts_with("-ERR"), "{undone}");
        assert_eq!(client.run_inline("MULTI\r\nINCR d\r\nRPUSH c 2\r\nEXEC").await, "+OK +QUEUED +QUEUED *2 :1 :1");
        blocked.expect_bytes(b"*2\r\n$1\r\nc\r\n$1\r\n2\r\n").await;
        subscriber.expect_bytes(encode_command(&["message", "__keyevent@0__:rpush", "c"]).as_bytes()).await;
    });
}

#[test]
fn the_slow_log_marks_what_crosses_shards_unless_it_is_split() {
    with_node(6, async |node| {
        for (splits_multi_key, marked) in [(false, 3), (true, 2)] {
            let (memory, timeout) = (&ClientMemoryPools::new(None), RedisTimeout::default());
            let settings = RedisPortSettings { is_for_cluster_clients: false, files: None, memory, timeout };
            let mut port = RedisPortState::new(&node, Authenticator::new(AuditLog::default()).into(), 7501, settings);
            port.splits_multi_key = splits_multi_key;
            let mut client = RespTestClient::connect(&Arc::new(port));
            while client.run_inline("SET a 1").await != "+OK" {}
            client.run_inline("CONFIG SET slowlog-log-slower-than 0\r\nMSET a 1 b 2\r\nINCR a\r\nRENAME a b").await;
            let log = client.run_inline("MULTI\r\nINCR a\r\nINCR b\r\nEXEC\r\nSLOWLOG GET").await;
            assert_eq!(log.matches("... (across shards)").count(), marked, "{log}");
        }
    });
}

#[test]
fn storing_an_empty_result_revokes_only_the_miss_lease_of_the_destination() {
    with_port(2, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_inline("MISSLEASE a 60000").await;
        for store in ["BITOP OR b a", "SORT a STORE b", "SUNIONSTORE b a", "ZRANGESTORE b a 0 -1"] {
            let lease = client.run_inline("MISSLEASE b 60000").await.split_off(1);
            let replies = client.run_inline(&format!("{store}\r\nMC.SET b outdated CAS {lease}")).await;
            assert_eq!(replies, ":0 $-1", "{store}");
        }
        assert!(client.run_inline("MISSLEASE a 60000").await.starts_with(":-"));
    });
}
