//! A pipeline does what its commands do when they are sent one by one.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::Database;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::namespace::NamespaceConfig;

use super::*;

/// Commands whose words `k`, `l` and `v` stand for a random string key, list key and number.
const COMMANDS: &[&str] = &[
    "GET k",
    "SET k v",
    "SET k v GET",
    "INCR k",
    "APPEND k v",
    "GETDEL k",
    "MGET k k k",
    "MSET k v k v k v",
    "MSETNX k v k v",
    "DEL k l",
    "EXISTS k k l",
    "RENAME k k",
    "COPY k k REPLACE",
    "RPUSH l v v",
    "LPOP l",
    "LRANGE l 0 -1",
    "LPOS l v",
    "LMOVE l l LEFT RIGHT",
    "SORT l BY k GET k",
    "BLPOP l l 0.001",
    "INCR l",
    "GET",
    "PING",
    "DBSIZE",
    "EVAL return(redis.call('INCRBY',KEYS[2],redis.call('STRLEN',KEYS[1]))) 2 k k",
    // These touch keys that they do not declare.
    "EVAL return(redis.call('GETSET',ARGV[1],ARGV[2])) 1 k k v",
    "EVAL return(redis.call('GET',ARGV[1])) 0 k",
];
/// Three slots, so that commands of all kinds meet both within and across slots.
const KEYS: [&str; 5] = ["{a}1", "{a}2", "{b}1", "{b}2", "c"];
const LISTS: [&str; 3] = ["{a}list", "{a}queue", "{b}list"];

fn random_command(random: &mut StdRng) -> String {
    let rule = COMMANDS.choose(random).expect("there are some");
    let args = rule.split(' ').map(|arg| match arg {
        "k" => KEYS.choose(random).expect("there are some").to_string(),
        "l" => LISTS.choose(random).expect("there are some").to_string(),
        "v" => random.random_range(0..10).to_string(),
        arg => arg.to_owned(),
    });
    encode_command(&args.collect::<Vec<_>>())
}

fn random_pipeline(random: &mut StdRng) -> Vec<String> {
    let mut commands = Vec::new();
    for _ in 0..random.random_range(2..40) {
        if random.random_bool(0.92) {
            commands.push(random_command(random));
            continue;
        }
        if random.random_bool(0.5) {
            commands.push(encode_command(&["WATCH", KEYS.choose(random).expect("there are some")]));
            commands.push(random_command(random));
        }
        commands.push(encode_command(&["MULTI"]));
        commands.extend((0..random.random_range(0..4)).map(|_| random_command(random)));
        commands.push(encode_command(&[if random.random_bool(0.9) { "EXEC" } else { "DISCARD" }]));
    }
    commands
}

/// Returns the replies to each pipeline, and all values after it.
fn run_pipelines(shards: u32, pipelines: &[Vec<String>], one_by_one: bool) -> Vec<String> {
    let gets = KEYS.map(|key| encode_command(&["GET", key])).concat();
    let state = gets + &LISTS.map(|list| encode_command(&["LRANGE", list, "0", "-1"])).concat();
    let mut outcomes = Vec::new();
    with_port(shards, async |port| {
        let mut client = RespTestClient::connect(&port);
        for commands in pipelines {
            for together in commands.chunks(if one_by_one { 1 } else { usize::MAX }) {
                client.send(together.concat()).await;
                // Time passes only once the node has nothing left to do.
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            outcomes.push(client.run_encoded("").await + &client.run_encoded(&state).await);
        }
    });
    outcomes
}

#[test]
fn random_pipelines_equal_their_commands_one_by_one() {
    let seed = std::env::var("STEADFAST_TEST_SEED").map_or(31, |it| it.parse().expect("a number"));
    let mut random = StdRng::seed_from_u64(seed);
    for shards in [1, 3] {
        let pipelines: Vec<_> = (0..40).map(|_| random_pipeline(&mut random)).collect();
        let [expected, found] = [true, false].map(|it| run_pipelines(shards, &pipelines, it));
        for (pipeline, (expected, found)) in pipelines.iter().zip(expected.iter().zip(&found)) {
            assert_eq!(found, expected, "seed {seed}, {shards} shards: {pipeline:?}");
        }
    }
}

#[test]
fn pipelined_reads_and_writes_of_one_key_run_as_one_batch() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let expected: String = (1..=300).map(|n| format!(":{n}\r\n${}\r\n{n}\r\n", n.to_string().len())).collect();
        let commands = "INCR a\r\nGET a\r\n".repeat(300);
        let (replies, seen) = mutations_during(&port, client.run_encoded(&commands)).await;
        assert_eq!(replies, expected);
        // Between rounds, another client would see the counter on its way.
        assert!(seen.iter().all(|it| [0, 300].contains(it)), "{seen:?}");
    });
}

#[test]
fn replies_too_large_for_one_batch_fail_no_command() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let value = |n: u32| n.to_string().repeat(700_000);
        let bulk = |n| format!("$700000\r\n{}\r\n", value(n));
        let pushes: String = (0..8).map(|n| encode_command(&["RPUSH", "list", &value(n)])).collect();
        client.run_encoded(&(pushes + &encode_command(&["SET", "a", &value(9)]))).await;
        let reads: String = (1..=8).map(|n| format!(":{n}\r\n{}", bulk(9))).collect();
        assert!(client.run_encoded(&"INCR n\r\nGET a\r\n".repeat(8)).await == reads);
        let pops: String = (0..8).map(bulk).collect();
        assert!(client.run_encoded(&"LPOP list\r\n".repeat(8)).await == pops);
        // Scripts share a limit on their writes.
        let script = encode_command(&["EVAL", "return redis.call('SET', KEYS[1], redis.call('GET', 'a'))", "1", "b"]);
        assert_eq!(client.run_encoded(&script.repeat(5)).await, "+OK\r\n".repeat(5));
    });
}

/// Returns the number of mutations in the shard of the key `{a}`.
async fn shard_revision(port: &RedisPortState) -> u64 {
    let mut calls: Vec<RedisCall> =
        vec![port.node.commands().parse_call(Database::ZERO, b"GET", vec!["{a}".into()]).expect("valid")];
    let deadline = Instant::now() + Duration::from_secs(1);
    let read = port.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await;
    read.expect("it serves").header.applied.0
}

/// Runs `work`, and returns the numbers of new mutations that a reader sees meanwhile, and last after it.
async fn mutations_during<T>(port: &RedisPortState, work: impl Future<Output = T>) -> (T, Vec<u64>) {
    let (before, mut seen) = (shard_revision(port).await, Vec::new());
    let watch = async {
        loop {
            seen.push(shard_revision(port).await - before);
            tokio::time::advance(Duration::from_micros(100)).await;
        }
    };
    let done = tokio::select! {
        done = work => done,
        never = watch => never,
    };
    seen.push(shard_revision(port).await - before);
    seen.dedup();
    (done, seen)
}

#[test]
fn large_multi_slot_commands_are_atomic_per_slot() {
    with_port(6, async |port| {
        let [mut writer, mut reader] = [RespTestClient::connect(&port), RespTestClient::connect(&port)];
        let many: Vec<_> = (0..17_000).map(|n| format!("{{a}}{n}")).collect();
        let pairs = many.iter().flat_map(|key| [key.as_str(), "v"]);
        let large = "v".repeat(600_000);
        for (command, count) in [
            (vec!["MSET", "{a}0", &large, "{b}", "v", "{a}16999", &large], 2),
            (["MSET", "{b}", "v"].into_iter().chain(pairs).collect(), many.len()),
            (["DEL", "{b}"].into_iter().chain(many.iter().map(String::as_str)).collect(), many.len()),
        ] {
            let (reply, seen) = mutations_during(&port, writer.run_encoded(&encode_command(&command))).await;
            assert!(!reply.starts_with('-'), "{reply}");
            assert_eq!(seen.len(), 2, "{count} keys: {seen:?}");
        }
        // Also where one slot's part is larger than an entry.
        let mib = "v".repeat(1 << 20);
        let command = encode_command(&["MSET", "{b}", "v", "{a}0", &mib, "{a}1", &mib]);
        let (reply, seen) = mutations_during(&port, writer.run_encoded(&command)).await;
        assert_eq!((reply.trim_end(), seen.len()), ("+OK", 2), "{seen:?}");
        assert_eq!(reader.run_inline("EXISTS {a}0 {b} {a}1").await, ":3");
    });
}

#[test]
fn retry_codes_are_sent_only_if_no_write_could_repeat() {
    steadfast_sim::simulate(7, async {
        // It belongs to no cluster, so it refuses keys and channels at once; but it can disconnect a client.
        let node = start_node(ClusterToken::default()).await;
        let settings = RedisPortSettings {
            is_for_cluster_clients: false,
            files: None,
            memory: &ClientMemoryPools::new(None),
            timeout: RedisTimeout::default(),
        };
        let port = Arc::new(RedisPortState::new(&node, Authenticator::new(AuditLog::default()).into(), 7501, settings));
        let mut client = RespTestClient::connect(&port);
        let codes = |replies: String| -> Vec<String> {
            let lines = replies.lines().filter(|line| line.starts_with('-'));
            lines.filter_map(|line| Some(line.split_once(' ')?.0.to_owned())).collect()
        };
        for (pipeline, expected) in [
            ("SCAN 0\r\n", &["-CLUSTERDOWN"][..]),
            ("GET a\r\nINCR b\r\nPING\r\n", &["-CLUSTERDOWN", "-CLUSTERDOWN"]),
            ("SUBSCRIBE news\r\nPUBLISH news 1\r\n", &["-CLUSTERDOWN", "-CLUSTERDOWN"]),
            ("GET a\r\nCLIENT KILL ID 99\r\n", &["-NOTAPPLIED"]),
            ("CLIENT KILL ID 99\r\nGET a\r\n", &["-NOTAPPLIED"]),
            ("MULTI\r\nINCR b\r\nEXEC\r\n", &["-CLUSTERDOWN"]),
        ] {
            assert_eq!(codes(client.run_encoded(pipeline).await), expected, "{pipeline}");
        }
        // The rest of a pipeline is late, or has arrived in part.
        for (start, pause_ms, rest) in
            [("SCAN 0\r\n", 100, "CLIENT KILL ID 99\r\n"), ("SCAN 0\r\nCLI", 9_000, "ENT KILL ID 99\r\n")]
        {
            client.send(start).await;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            assert_eq!(codes(client.run_encoded(rest).await), ["-NOTAPPLIED"], "{start}");
        }
    });
}

#[test]
fn pipelined_writes_get_the_quota_that_they_would_get_alone() {
    with_port(3, async |port| {
        let namespace = NamespaceConfig {
            name: "n".into(),
            prefix: "n".into(),
            quota_bytes: Some(60_000),
            value_bytes_max: Some(55_000),
            ..NamespaceConfig::default()
        };
        let deadline = Instant::now() + Duration::from_secs(10);
        port.node.settings().edit_namespaces(&|all| all.set(namespace.clone()), deadline).await.unwrap().unwrap();
        let mut client = RespTestClient::connect(&port);
        for (pipeline, expected) in [
            ("INCR {a}|SETRANGE n{a} 56000 x|SETRANGE n{a} 49999 x|INCR {a}|", ":1 -ERR :50000 :2"),
            ("INCR {c}|DEL n{a}|SETRANGE n{b} 49999 x|INCR {c}|INCR n{a}|INCR n{c}|", ":1 :1 :50000 :2 :1 :1"),
            ("INCR {b}|SETRANGE n{c} 49999 x|INCR n{a}|INCR {b}|INCR n{c}|INCR n{a}|", ":1 -OOM :2 :2 :2 :3"),
        ] {
            let replies = client.run_encoded(&pipeline.replace('|', "\r\n")).await;
            let first_words: Vec<_> = replies.lines().filter_map(|line| line.split(' ').next()).collect();
            assert_eq!(first_words.join(" "), expected, "{pipeline}");
        }
    });
}
