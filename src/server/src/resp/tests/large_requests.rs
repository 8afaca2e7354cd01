//! Values, commands and transactions that exceed a log entry, and the settings that bound them.

use super::nodes::with_nodes;
use super::*;

const MIB: usize = 1 << 20;
const LIMITS: RequestLimits = RequestLimits {
    value_bytes_max: 3 * MIB,
    request_bytes_max: 8 * MIB,
    command_args_max: 70_000,
    transaction_commands_max: 2_000,
};

fn with_client(shards: u32, limits: RequestLimits, test: impl AsyncFnOnce(RespTestClient)) {
    with_request_limits(shards, limits, async |node| {
        let settings = RedisPortSettings {
            is_for_cluster_clients: false,
            timeout: RedisTimeout::default(),
            files: None,
            memory: &ClientMemoryPools::new(Some(256 << 20)),
        };
        let port = RedisPortState::new(&node, Authenticator::new(AuditLog::default()).into(), 7501, settings);
        test(RespTestClient::connect(&Arc::new(port))).await;
    });
}

fn repeated(head: &[&str], words: impl Iterator<Item = String>) -> String {
    encode_command(&head.iter().map(ToString::to_string).chain(words).collect::<Vec<_>>())
}

#[test]
fn the_sizes_that_frameworks_bring_are_taken_by_default() {
    with_client(1, RequestLimits::DEFAULT, async |mut client| {
        let expire: String = (0..1_100).map(|key| format!("EXPIRE {key} 60\r\n")).collect();
        let mset = repeated(&["MSET"], (0..1_100).flat_map(|key| [key.to_string(), "1".into()]));
        for (commands, reply) in [
            (encode_command(&["SET", "page", &"x".repeat(1_200_000)]), "+OK\r\n"),
            (format!("MULTI\r\n{mset}{expire}EXEC\r\n"), ":1\r\n:1\r\n"),
            (repeated(&["LPUSH", "queue"], vec!["j".repeat(2_200); 1_000].into_iter()), ":1000\r\n"),
            (repeated(&["HSET", "hash"], (0..20_000).map(|word| word.to_string())), ":10000\r\n"),
            ("SETBIT active 10000000 1\r\nBITCOUNT active\r\n".into(), ":0\r\n:1\r\n"),
        ] {
            let replies = client.run_encoded(&commands).await;
            assert!(replies.ends_with(reply) && !replies.contains('-'), "{replies:.200}");
        }
    });
}

#[test]
fn a_request_past_a_limit_is_refused_by_its_setting_and_the_connection_goes_on() {
    with_client(6, LIMITS, async |mut client| {
        let (longest, too_long) = ("v".repeat(3 * MIB), "v".repeat(3 * MIB + 1));
        let set = encode_command(&["SET", "a", &longest]);
        for (commands, setting) in [
            (encode_command(&["SET", "a", &too_long]), "value_bytes_max is 3145728"),
            (encode_command(&["PUBLISH", "a", &too_long]), "value_bytes_max is 3145728"),
            ("SETBIT a 25165824 1\r\n".into(), "value_bytes_max is 3145728"),
            (encode_command(&["RPUSH", "a", &longest, &longest, &longest]), "request_bytes_max, which is 8388608"),
            (repeated(&["RPUSH", "a"], vec![String::new(); 70_000].into_iter()), "command_args_max is 70000"),
            (format!("MULTI\r\n{set}{set}{set}EXEC\r\n"), "request_bytes_max is 8388608\r\n-EXECABORT"),
            (format!("MULTI\r\n{}EXEC\r\n", "INCR a\r\n".repeat(2_001)), "transaction_commands_max is 2000\r\n-EXEC"),
            (encode_command(&["CLIENT", "SETNAME", &longest]), "the command is too long"),
        ] {
            let replies = client.run_encoded(&format!("{commands}EXISTS a\r\n")).await;
            assert!(replies.contains(setting) && replies.ends_with("\r\n:0\r\n"), "{setting}: {replies:.200}");
        }
    });
}

#[test]
fn requests_at_the_limits_are_applied_whole() {
    with_client(6, LIMITS, async |mut client| {
        let value = "v".repeat(3 * MIB);
        let push = repeated(&["RPUSH", "list"], vec![String::new(); 69_999].into_iter());
        assert_eq!(client.run_encoded(&push).await, ":69999\r\n");
        let exists = repeated(&["EXISTS"], vec!["list".to_owned(); 70_000].into_iter());
        assert_eq!(client.run_encoded(&exists).await, ":70000\r\n");
        let both = [encode_command(&["SET", "{t}a", &value]), encode_command(&["HSET", "{t}b", "f", &value])].concat();
        let aborted = client.run_encoded(&format!("MULTI\r\n{both}APPEND {{t}}a x\r\nEXEC\r\nEXISTS {{t}}a\r\n")).await;
        assert!(aborted.contains("-EXECABORT") && aborted.ends_with("(value_bytes_max)\r\n:0\r\n"), "{aborted}");
        let applied = client.run_encoded(&format!("MULTI\r\n{both}EXEC\r\nHSTRLEN {{t}}b f\r\n")).await;
        assert!(applied.ends_with("*2\r\n+OK\r\n:1\r\n:3145728\r\n"), "{applied}");
        let script = encode_command(&["EVAL", "return redis.call('APPEND', KEYS[1], ARGV[1])", "1", "c", &value]);
        assert_eq!(client.run_encoded(&script).await, ":3145728\r\n");
        let restore = "return redis.call('RESTORE', KEYS[2], 0, redis.call('DUMP', KEYS[1]))";
        let copy = encode_command(&["EVAL", restore, "2", "{t}a", "{t}c"]);
        assert_eq!(client.run_encoded(&format!("{copy}STRLEN {{t}}c\r\n")).await, "+OK\r\n:3145728\r\n");
    });
}

#[test]
fn a_client_watches_and_waits_for_thousands_of_keys() {
    for shards in [1, 6] {
        with_nodes(3, shards, async |nodes| {
            let keys: Vec<_> = (0..2_500).map(|key| format!("k{key}")).collect();
            let with_keys = |first: &str, last: &[&str]| {
                let keys = keys.iter().map(String::as_str);
                encode_command(&Vec::from_iter([first].into_iter().chain(keys).chain(last.iter().copied())))
            };
            let mut client = RespTestClient::connect(&nodes.ports[0]);
            for (other, reply) in [("SET other 1", "*1 +OK"), ("SET k2499 1\r\nDEL k2499\r\nSET k999 1", "*-1")] {
                assert_eq!(client.run_encoded(&with_keys("WATCH", &[])).await, "+OK\r\n");
                nodes.ask(1, other).await;
                assert_eq!(client.run_inline("MULTI\r\nSET a 1\r\nEXEC").await, format!("+OK +QUEUED {reply}"));
            }
            nodes.ask(1, "DEL k999").await;
            assert_eq!(client.run_encoded(&with_keys("BLPOP", &["0.1"])).await, "*-1\r\n");
            let push = async {
                tokio::time::sleep(Duration::from_secs(1)).await;
                nodes.ask(1, "RPUSH k2400 x").await
            };
            let pop = with_keys("BLPOP", &["0"]);
            assert_eq!(tokio::join!(client.run_encoded(&pop), push).0, "*2\r\n$5\r\nk2400\r\n$1\r\nx\r\n");
        });
    }
}
