//! `EXEC` runs only if all that was to be watched is unchanged.

use super::nodes::with_nodes;
use super::*;

#[test]
fn exec_does_not_run_after_a_failed_watch() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let many: Vec<_> = (0..=steadfast_codec::limits::WATCHED_KEYS_MAX).map(|n| format!("k{n}")).collect();
        for keys in [vec!["k".repeat(300_000)], vec!["k".repeat(2 << 20)], many] {
            let watch = encode_command(&[vec!["WATCH".to_owned()], keys].concat());
            assert!(client.run_encoded(&watch).await.starts_with("-ERR"));
            let replies = client.run_inline("WATCH k1\r\nMULTI\r\nINCR a\r\nEXEC\r\nGET a").await;
            assert!(replies.contains("-EXECABORT") && replies.ends_with("$-1"), "{replies}");
        }
        let replies = client.run_inline("WATCH ''\r\nUNWATCH\r\nMULTI\r\nINCR a\r\nUNWATCH\r\nEXEC").await;
        assert!(replies.ends_with("*2 :1 +OK"), "{replies}");
    });
}

#[test]
fn each_key_is_watched_from_its_own_watch_command_on() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let watch = "WATCH a\r\nSET b 1\r\nDEL b\r\nWATCH b";
        let replies = client.run_inline(&format!("{watch}\r\nMULTI\r\nINCR a\r\nEXEC")).await;
        assert!(replies.ends_with("*1 :1"), "{replies}");
    });
}

#[test]
fn watch_reads_its_keys_together() {
    with_nodes(3, 1, async |nodes| {
        let count_rounds = || -> u64 {
            let metrics: String = nodes.ports.iter().map(|port| port.node.status().render_metrics()).collect();
            let lines = metrics.lines().filter(|line| line.starts_with("steadfast_shard_read_rounds_total{"));
            lines.map(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap()).sum()
        };
        let watch = encode_command(&Vec::from_iter(
            ["WATCH".to_owned()].into_iter().chain((0..1_000).map(|n| format!("k{n}"))),
        ));
        let mut rounds = Vec::new();
        for port in &nodes.ports {
            let (mut client, before) = (RespTestClient::connect(port), count_rounds());
            assert!(client.run_encoded(&watch).await.starts_with("+OK"));
            rounds.push(count_rounds() - before);
            assert!(client.run_inline("SET k999 1\r\nMULTI\r\nINCR a\r\nEXEC").await.ends_with("*-1"));
        }
        // Only the leader's own client needs any: a forwarded read brings its confirmation along.
        assert!((1..40).contains(&rounds.iter().sum::<u64>()), "{rounds:?} quorum checks");
    });
}

#[test]
fn a_del_too_large_for_one_entry_still_runs() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let keys: Vec<_> = (0..17_000).map(|n| format!("{{t}}{n:0130}")).collect();
        client.run_inline(&format!("MSET {} 1 {} 1", keys[0], keys[16_999])).await;
        let command = |name: &str| encode_command(&[vec![name.to_owned()], keys.clone()].concat());
        assert!(client.run_encoded(&command("MGET")).await.starts_with("*17000\r\n$1\r\n1"));
        assert!(client.run_encoded(&command("DEL")).await.starts_with(":2"));
    });
}

#[test]
fn exceeding_a_limit_rolls_back_the_transaction() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        client.run_encoded(&encode_command(&["RPUSH", "list", &"v".repeat(1 << 20)]).repeat(5)).await;
        let all_many_times = "LRANGE list 0 -1\r\n".repeat(15) + "LRANGE list 0 -1";
        for over_limit in [&all_many_times, &format!("PUBLISH {} news", "c".repeat(2_000))] {
            let replies = client.run_inline(&format!("MULTI\r\n{over_limit}\r\nDEL list\r\nEXEC\r\nLLEN list")).await;
            assert!(replies.contains("-EXECABORT") && replies.ends_with(":5"), "{replies}");
        }
    });
}

#[test]
fn fcall_in_a_transaction_uses_the_code_as_of_exec() {
    with_port(1, async |port| {
        let [mut client, mut other] = [RespTestClient::connect(&port), RespTestClient::connect(&port)];
        let load = |n: u32| {
            let code =
                format!("#!lua name=lib\nredis.register_function('f', function(_, args) return {n} + args[1] end)");
            encode_command(&["FUNCTION", "LOAD", "REPLACE", &code])
        };
        assert_eq!(other.run_encoded(&load(10)).await, "$3\r\nlib\r\n");
        for (change, reply) in [(load(20), "*2 :1 :25"), (encode_command(&["FUNCTION", "FLUSH"]), "-EXECABORT")] {
            client.send("MULTI\r\nINCR n\r\nFCALL f 1 n 5\r\n").await;
            client.expect_bytes(b"+OK\r\n+QUEUED\r\n+QUEUED\r\n").await;
            other.run_encoded(&change).await;
            let replies = client.run_inline("EXEC\r\nGET n").await;
            assert!(replies.starts_with(reply) && replies.ends_with("$1 1"), "{replies}");
        }
    });
}

#[test]
fn fcall_is_known_by_its_function_to_a_repeat_and_in_the_slow_log() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let once = |name: &str| format!("MULTI\r\nIDEMPOTENT job\r\nFCALL {name} 1 n\r\nEXEC");
        for step in [1, 10] {
            let code = format!(
                "#!lua name=lib\nlocal function add(keys) return redis.call('INCRBY', keys[1], {step}) end \
                 redis.register_function('f', add) redis.register_function('g', add)"
            );
            client.run_encoded(&encode_command(&["FUNCTION", "LOAD", "REPLACE", &code])).await;
            let replies = client.run_inline(&once("f")).await;
            assert!(replies.ends_with("*2 +OK :1"), "{replies}");
        }
        assert!(client.run_inline(&once("g")).await.contains("-KEYREUSED"));
        assert_eq!(client.run_inline("CONFIG SET slowlog-log-slower-than 0\r\nFCALL f 1 n").await, "+OK :11");
        let log = client.run_inline("SLOWLOG GET").await;
        assert!(log.contains("$5 FCALL $1 f $1 1 $1 n"), "{log}");
    });
}

#[test]
fn a_repeat_gets_its_reply_after_its_function_was_deleted_and_a_new_call_runs_nothing() {
    for shards in [1, 6] {
        with_port(shards, async |port| {
            let mut client = RespTestClient::connect(&port);
            let code = "#!lua name=lib\nredis.register_function('f', function(k) return redis.call('INCR', k[1]) end)";
            let load = encode_command(&["FUNCTION", "LOAD", code]);
            let once = |key: &str| format!("MULTI\r\nFCALL f 1 a\r\nINCR b\r\nIDEMPOTENT {key}\r\nEXEC");
            client.run_encoded(&load).await;
            let first = client.run_inline(&once("old")).await;
            assert!(first.ends_with("*3 :1 :1 +OK"), "{first}");
            assert_eq!(client.run_inline("FUNCTION DELETE lib").await, "+OK");
            assert_eq!(client.run_inline(&once("old")).await, first);
            let refused = client.run_inline(&once("new")).await;
            assert!(
                refused.ends_with("-EXECABORT Transaction discarded because of: ERR Function not found"),
                "{refused}"
            );
            client.run_encoded(&load).await;
            assert!(client.run_inline(&once("new")).await.ends_with("*3 :2 :2 +OK"));
        });
    }
}

#[test]
fn a_malformed_subcommand_aborts_the_transaction() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        for malformed in [
            "CLIENT NOSUCH",
            "CLIENT SETNAME",
            "CLIENT ID 1",
            "CONFIG GET",
            "CLIENT KILL",
            "CLIENT NO-TOUCH",
            "CLIENT UNBLOCK",
        ] {
            let replies = client.run_inline(&format!("MULTI\r\nINCR a\r\n{malformed}\r\nEXEC\r\nEXISTS a")).await;
            assert!(replies.contains("-EXECABORT") && replies.ends_with(":0"), "{replies}");
        }
        assert!(client.run_inline("MULTI\r\nCLIENT HELP\r\nEXEC").await.starts_with("+OK +QUEUED *1 "));
    });
}

#[test]
fn exec_with_arguments_discards_the_transaction() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let replies = client.run_inline("MULTI\r\nINCR a\r\nEXEC now\r\nINCR a\r\nDISCARD").await;
        assert!(replies.contains("-EXECABORT") && replies.ends_with(":1 -ERR DISCARD without MULTI"), "{replies}");
    });
}

#[test]
fn memory_stats_can_be_part_of_a_transaction() {
    with_port(1, async |port| {
        let mut client = RespTestClient::connect(&port);
        let replies = client.run_inline("MULTI\r\nINCR a\r\nMEMORY STATS\r\nEXEC").await;
        assert!(replies.contains(" *2 :1 ") && replies.contains(" keys.count "), "{replies}");
    });
}
