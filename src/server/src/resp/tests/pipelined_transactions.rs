//! Pipelined transactions share a commit, and each still ends as it would have ended alone.

use futures_util::future::join_all;
use steadfast_config::PipelineOrder;
use steadfast_service::admin::follow::FollowRequest;
use steadfast_state::entry::namespace::NamespaceConfig;
use tokio::time::{sleep, timeout};

use super::nodes::{PATIENCE, open_port, with_nodes};
use super::*;

/// Returns a pipeline in which each item is a transaction of the commands between its `|`.
fn transactions(all: &[&str]) -> String {
    all.iter().map(|commands| format!("MULTI\r\n{}\r\nEXEC\r\n", commands.replace('|', "\r\n"))).collect()
}

/// Returns the replies other than those to `MULTI` and to queued commands, without the texts of errors.
fn outcomes(replies: &str) -> String {
    let replies = replies.replace("+OK +QUEUED", "").replace("+QUEUED", "");
    let kept = replies.split_whitespace().filter(|word| word.starts_with(['*', ':', '+', '-', '$']));
    kept.collect::<Vec<_>>().join(" ")
}

#[test]
fn each_transaction_gets_its_own_replies_and_errors_in_either_order() {
    for (shards, order) in [(1, PipelineOrder::Connection), (6, PipelineOrder::Connection), (6, PipelineOrder::Shard)] {
        with_port(shards, async |ready| {
            let mut port = open_port(&ready.node, false);
            port.order = order;
            let mut client = RespTestClient::connect(&Arc::new(port));
            let all = ["INCR a|INCR b", "SADD a x|INCR b", "INCR a|NOSUCH", "EXISTS a|BLPOP l 1", "INCR a|INCR c"];
            let replies = client.run_inline(&format!("INCR c\r\n{}INCR b", transactions(&all))).await;
            let expected = ":1 *2 :1 :1 *2 -WRONGTYPE :2 -ERR -EXECABORT *2 :1 *-1 *2 :2 :2 :3";
            assert_eq!(outcomes(&replies), expected, "{shards} shards, {order:?}");
        });
    }
}

#[test]
fn a_transaction_over_its_quota_fails_whole_and_alone() {
    for shards in [1, 3] {
        with_port(shards, async |port| {
            let namespace = NamespaceConfig {
                name: "n".into(),
                prefix: "n".into(),
                quota_bytes: Some(60_000),
                ..NamespaceConfig::default()
            };
            let (settings, deadline) = (port.node.settings(), Instant::now() + PATIENCE);
            settings.edit_namespaces(&|all| all.set(namespace.clone()), deadline).await.unwrap().unwrap();
            let all = ["INCR a|SETRANGE n1 49999 x", "INCR a|SETRANGE n2 49999 x", "INCR a|INCR n3"];
            let [alone, together] = [transactions(&all).replace("EXEC", "EXEC\r\nPING"), transactions(&all)];
            let mut client = RespTestClient::connect(&port);
            let expected = outcomes(&client.run_inline(&alone).await).replace(" +PONG", "");
            assert!(expected.starts_with("*2 :1 :50000 -") && expected.ends_with(" *2 :2 :1"), "{expected}");
            client.run_inline("FLUSHALL").await;
            assert_eq!(outcomes(&client.run_inline(&together).await), expected);
        });
    }
}

#[test]
fn a_standby_serves_only_the_reads_of_clients_that_accept_stale_data() {
    for shards in [1, 3] {
        with_nodes(3, shards, async |nodes| {
            nodes.ports[0].node.admin().follow(FollowRequest::Begin, Instant::now() + PATIENCE).await.unwrap();
            let both = transactions(&["EXISTS a|EXISTS b", "INCR a|INCR b"]);
            let pipeline = format!("SET a 1\r\nEXISTS b\r\n{both}EVAL_RO \"return 7\" 1 c\r\nSET c 1\r\nEXISTS a");
            let expected = "+OK -READONLY :0 *2 :0 :0 -READONLY :7 -READONLY :0";
            assert_eq!(outcomes(&nodes.ask(0, &format!("READONLY\r\n{pipeline}")).await), expected, "{shards} shards");
            for read in ["GET a", "MGET a b", "EVAL_RO \"return 7\" 1 c", "DBSIZE", "KEYS *", "SCAN 0", "BLPOP a 0"] {
                assert_eq!(outcomes(&nodes.ask(0, read).await), "-READONLY", "{read}");
            }
            assert_eq!(nodes.ask(0, "PING").await, "+PONG");
        });
    }
}

#[test]
fn closing_a_cluster_ends_its_waiting_reads_and_empties_its_clients_caches() {
    with_nodes(3, 1, async |nodes| {
        let [mut waiting, mut caching, mut queued] = [(); 3].map(|()| RespTestClient::connect(&nodes.ports[1]));
        waiting.send("XREAD BLOCK 0 STREAMS events $\r\n").await;
        caching.run_inline("HELLO 3\r\nCLIENT TRACKING ON\r\nGET session").await;
        queued.send("MULTI\r\nGET session\r\n").await;
        sleep(Duration::from_secs(1)).await;
        nodes.ports[0].node.admin().follow(FollowRequest::Begin, Instant::now() + PATIENCE).await.unwrap();
        assert_eq!(caching.read_until("session").await, ">2 $10 invalidate _ >2 $10 invalidate *1 $7 session");
        assert!(waiting.run_inline("PING").await.starts_with("-READONLY"));
        assert!(queued.run_inline("EXEC").await.starts_with("+OK +QUEUED -READONLY"));
        assert!(nodes.ask_cluster_port(1, "CLUSTER GETKEYSINSLOT 1 1").await.starts_with("-READONLY"));
    });
}

#[test]
fn no_reader_sees_half_of_a_transaction() {
    for shards in [1, 3] {
        with_nodes(3, shards, async |nodes| {
            let write = async |at| {
                for _ in 0..5 {
                    nodes.ask(at, &transactions(&["INCR a|INCR b"; 7])).await;
                }
            };
            let read = async {
                loop {
                    let counts = nodes.ask(0, "MGET a b").await;
                    let (a, b) = counts["*2".len()..].split_at(counts.len() / 2 - 1);
                    assert_eq!(a, b);
                }
            };
            tokio::select! {
                biased;
                _ = join_all((0..3).map(write)) => {}
                () = read => {}
            }
            assert_eq!(nodes.ask(1, "MGET a b").await, "*2 $3 105 $3 105");
        });
    }
}

#[test]
fn monitors_and_statistics_show_each_command() {
    with_port(1, async |port| {
        let (mut monitor, mut client) = (RespTestClient::connect(&port), RespTestClient::connect(&port));
        monitor.send("MONITOR\r\n").await;
        monitor.expect_bytes(b"+OK\r\n").await;
        client.run_inline(&transactions(&["INCR a", "INCR a|DECR a"])).await;
        let seen = monitor.read_until("\"end\"").await;
        let names: Vec<_> = seen.split("] \"").skip(1).filter_map(|line| line.split('"').next()).collect();
        assert_eq!(names.join(" "), "MULTI INCR EXEC MULTI INCR DECR EXEC ECHO");
        let info = client.run_inline("INFO commandstats").await;
        for (name, calls) in [("multi", 2), ("exec", 2), ("incr", 2), ("decr", 1)] {
            assert!(info.contains(&format!("cmdstat_{name}:calls={calls},")), "{name} in {info}");
        }
    });
}

#[test]
fn a_pause_of_writes_lets_only_the_transactions_before_the_first_write_through() {
    with_nodes(3, 1, async |nodes| {
        nodes.ask(0, "CLIENT PAUSE 60000 WRITE").await;
        let mut client = RespTestClient::connect(&nodes.ports[1]);
        client.send(transactions(&["EXISTS a", "INCR a", "INCR a"])).await;
        assert!(timeout(Duration::from_secs(2), client.read_until(":2")).await.is_err());
        assert_eq!(nodes.ask(2, "EXISTS a\r\nCLIENT UNPAUSE").await, ":0 +OK");
        assert!(client.read_until(":2").await.ends_with("*1 :1 +OK +QUEUED *1 :2"));
    });
}

#[test]
fn transactions_whose_outcome_is_unknown_say_so_and_count_once() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        nodes.ask(leader, "SET a 0").await;
        for other in (0..3).filter(|other| *other != leader) {
            nodes.network.cut_link(&format!("m{other}"), &format!("m{leader}"));
        }
        let fault = async {
            sleep(Duration::from_millis(50)).await;
            nodes.cut_off(leader);
            sleep(PATIENCE).await;
            nodes.network.heal_all();
        };
        let pipeline = transactions(&["INCR a|INCR b"; 3]);
        let (replies, ()) = tokio::join!(nodes.ask(leader, &pipeline), fault);
        assert_eq!(outcomes(&replies), "-UNKNOWN -UNKNOWN -UNKNOWN");
        assert_eq!(nodes.ask((leader + 1) % 3, "MGET a b").await, "*2 $1 3 $1 3");
    });
}
