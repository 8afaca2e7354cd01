//! A connection's commands take effect in the order sent, on any shards.

use futures_util::future::join_all;
use steadfast_codec::types::{ShardId, Slot};
use steadfast_config::PipelineOrder;
use tokio::time::sleep;

use super::nodes::{RedisTestNodes, with_nodes};
use super::*;

/// Returns a key of each of the six shards.
pub(super) fn key_of_each_shard(node: &Node) -> [String; 6] {
    let shard_of = node.commands().slot_to_shard_fn();
    [1, 2, 3, 4, 5, 6].map(|shard| {
        let mut keys = (0..).map(|number| format!("key{number}"));
        keys.find(|key| shard_of(Slot::for_key_bytes(key.as_bytes())) == Some(ShardId(shard))).unwrap()
    })
}

/// Starts nodes with six shards, whose messages take a varying time.
fn with_distant_nodes(count: usize, test: impl AsyncFnOnce(&RedisTestNodes, [String; 6])) {
    with_nodes(count, 6, async |nodes| {
        nodes.network.set_latency(Duration::from_micros(200), Duration::from_millis(4));
        test(&nodes, key_of_each_shard(&nodes.ports[0].node)).await;
    });
}

/// Returns the values of `GET`s, with 0 for nil.
fn numbers(replies: &str) -> Vec<u32> {
    let values = replies.split(' ').filter(|word| *word == "$-1" || !word.starts_with('$'));
    values.map(|word| word.parse().unwrap_or(0)).collect()
}

#[test]
fn no_reader_sees_a_later_command_of_a_pipeline_before_an_earlier_one() {
    for shards in [2, 3, 6] {
        with_distant_nodes(3, async |nodes, keys| {
            let keys = &keys[..shards];
            let write = async {
                let mut client = RespTestClient::connect(&nodes.ports[0]);
                for round in 1..=40 {
                    let sets: Vec<_> = keys.iter().map(|key| format!("SET {key} {round}")).collect();
                    assert_eq!(client.run_inline(&sets.join("\r\n")).await, ["+OK"; 6][..shards].join(" "));
                }
            };
            // Read backwards, each key is at least as far as the one before.
            let gets = keys.iter().rev().map(|key| format!("GET {key}")).collect::<Vec<_>>().join("\r\n");
            let read = async |port| {
                let (mut client, mut seen) = (RespTestClient::connect(port), vec![0]);
                while seen[0] < 40 {
                    seen = numbers(&client.run_inline(&gets).await);
                    assert!(seen.len() == shards && seen.is_sorted(), "{seen:?}");
                    sleep(Duration::from_millis(1)).await;
                }
            };
            tokio::join!(write, join_all(nodes.ports.iter().map(read)));
        });
    }
}

#[test]
fn each_command_of_a_commit_across_shards_has_its_own_reply() {
    with_port(6, async |port| {
        let [a, b, c, d, ..] = key_of_each_shard(&port.node);
        let mut client = RespTestClient::connect(&port);
        let sent = format!(
            "SET {a} x\r\nINCR {b}\r\nINCR {a}\r\nGET {b}\r\nRPUSH {c} 1\r\nEVAL \"error('no', 0)\" 1 {d}\r\nINCR {d}"
        );
        let replies = client.run_inline(&sent).await;
        assert!(
            replies.starts_with("+OK :1 -ERR value is not an integer or out of range $1 1 :1 -ERR no "),
            "{replies}"
        );
        assert!(replies.ends_with(" :1"), "{replies}");
    });
}

#[test]
fn a_script_that_leaves_its_shard_for_the_first_time_keeps_its_place() {
    for order in [PipelineOrder::Connection, PipelineOrder::Shard] {
        with_port(6, async |ready| {
            let (memory, timeout) = (&ClientMemoryPools::new(None), RedisTimeout::default());
            let settings = RedisPortSettings { is_for_cluster_clients: false, files: None, memory, timeout };
            let mut port = RedisPortState::new(&ready.node, Arc::clone(&ready.authenticator), 7501, settings);
            port.order = order;
            let [child, parent, ..] = key_of_each_shard(&port.node);
            let mut client = RespTestClient::connect(&Arc::new(port));
            let script = format!("EVAL \"if ARGV[1] then redis.call('SET', ARGV[1], 'early') end return 1\" 1 {child}");
            assert_eq!(client.run_inline(&script).await, ":1");
            assert_eq!(client.run_inline(&format!("{script} {parent}\r\nSET {parent} late")).await, ":1 +OK");
            assert_eq!(client.run_inline(&format!("GET {parent}")).await, "$4 late", "{order:?}");
        });
    }
}

#[test]
fn nothing_outlasts_a_flush_by_moving_between_shards() {
    with_distant_nodes(3, async |nodes, lists| {
        let rotate = async |at: usize| {
            let mut client = RespTestClient::connect(&nodes.ports[at % 3]);
            loop {
                client.run_inline(&format!("LMOVE {} {} LEFT RIGHT", lists[at], lists[(at + 1) % 6])).await;
            }
        };
        let flush = async {
            let each = |command: &str| lists.iter().map(|key| command.replace('_', key) + "\r\n").collect::<String>();
            for round in 0..25 {
                let mut client = RespTestClient::connect(&nodes.ports[round % 3]);
                client.run_inline(&format!("MULTI\r\n{}EXEC", each("RPUSH _ 1 2 3 4 5 6"))).await;
                sleep(Duration::from_millis(round as u64)).await;
                assert_eq!(client.run_inline("FLUSHALL\r\nDBSIZE").await, "+OK :0", "round {round}");
            }
        };
        tokio::select! {
            _ = join_all((0..6).map(rotate)) => {}
            () = flush => {}
        }
    });
}

/// Cuts off the followers of the first shard, two of five nodes. Returns its leader, and for each shard whether it has
/// kept its majority.
fn cut_off_a_shard(nodes: &RedisTestNodes) -> (usize, Vec<bool>) {
    let routes = nodes.ports[0].node.status().routing_info().shards;
    let hosts: Vec<Vec<_>> =
        routes.iter().map(|it| it.replicas.iter().map(|node| node.0 as usize - 1).collect()).collect();
    let leader = nodes.leader(hosts[0][0]);
    let lost: Vec<_> = hosts[0].iter().filter(|at| **at != leader).collect();
    lost.iter().for_each(|at| nodes.cut_off(**at));
    (leader, hosts.iter().map(|hosts| lost.iter().any(|at| !hosts.contains(at))).collect())
}

#[test]
fn a_pipeline_goes_on_without_the_commands_of_a_shard_that_is_down() {
    with_distant_nodes(5, async |nodes, keys| {
        let (at, are_up) = cut_off_a_shard(nodes);
        sleep(Duration::from_secs(5)).await;
        let mut client = RespTestClient::connect(&nodes.ports[at]);
        for (command, reply) in [("INCR", ":1"), ("EXISTS", ":1")] {
            let sent = Instant::now();
            let replies =
                client.run_encoded(&keys.iter().map(|key| format!("{command} {key}\r\n")).collect::<String>()).await;
            assert_eq!(replies.lines().map(|line| line == reply).collect::<Vec<_>>(), are_up, "{replies}");
            assert!(
                !replies.contains("UNKNOWN") && sent.elapsed() < Duration::from_secs(5),
                "{:?}: {replies}",
                sent.elapsed()
            );
        }
    });
}

#[test]
fn no_command_overtakes_a_write_whose_outcome_is_unknown() {
    with_distant_nodes(5, async |nodes, keys| {
        let (at, are_up) = cut_off_a_shard(nodes);
        let [value, lock] = [false, true].map(|is_up| &keys[are_up.iter().position(|it| *it == is_up).unwrap()]);
        let mut client = RespTestClient::connect(&nodes.ports[at]);
        client.send(format!("SET {value} 1\r\nINCR {lock}\r\n")).await;
        // These are sent before the first reply, too.
        sleep(Duration::from_secs(1)).await;
        let replies =
            client.run_encoded(&format!("INCR {lock}\r\nMULTI\r\nINCR {lock}\r\nEXEC\r\nPUBLISH done 1\r\n")).await;
        let codes: Vec<_> = replies.lines().map(|line| line.split(' ').next().unwrap()).collect();
        assert_eq!(
            codes,
            ["-UNKNOWN", "-NOTAPPLIED", "-NOTAPPLIED", "+OK", "+QUEUED", "-NOTAPPLIED", "-NOTAPPLIED"],
            "{replies}"
        );
        assert_eq!(client.run_inline(&format!("INCR {lock}")).await, ":1", "now its client knows");
    });
}

#[test]
fn a_read_that_fails_on_one_of_its_shards_leaves_the_later_replies_in_place() {
    with_port(6, async |port| {
        let [string, key, ..] = key_of_each_shard(&port.node);
        let mut client = RespTestClient::connect(&port);
        client.run_inline(&format!("MSET {string} 0 {{{key}}}a 1 {{{key}}}b 2")).await;
        let sent = format!("XREAD STREAMS {string} {key} 0 0\r\nGET {{{key}}}a\r\nMGET {{{key}}}b {string}");
        let replies = client.run_inline(&sent).await;
        assert!(replies.starts_with("-WRONGTYPE") && replies.ends_with(" $1 1 *2 $1 2 $1 0"), "{replies}");
    });
}

#[test]
fn a_read_across_shards_sees_a_write_that_keeps_the_revision() {
    with_distant_nodes(3, async |nodes, [key, other, ..]| {
        let mut clients: Vec<_> = nodes.ports.iter().map(RespTestClient::connect).collect();
        clients[0].run_inline(&format!("SET {key} v")).await;
        for round in 0..27 {
            let deadline_s = 4_000_000_000 + round as u64;
            clients[round % 3].run_inline(&format!("MC.TOUCH {key} EXAT {deadline_s}")).await;
            let replies = clients[round / 9].run_inline(&format!("GET {other}\r\nEXPIRETIME {key}")).await;
            assert_eq!(replies, format!("$-1 :{deadline_s}"));
        }
    });
}

#[test]
fn time_left_never_rises_between_reads_across_shards() {
    with_distant_nodes(3, async |nodes, [key, other, ..]| {
        let mut clients: Vec<_> = nodes.ports.iter().map(RespTestClient::connect).collect();
        nodes.network.set_latency(Duration::from_micros(200), Duration::from_millis(30));
        clients[0].run_inline(&format!("SET {key} v PX 600000")).await;
        let mut left_ms = Vec::new();
        for round in 0..90 {
            let before = if round % 2 == 0 { format!("GET {other}\r\n") } else { String::new() };
            let replies = clients[round % 3].run_inline(&format!("{before}PTTL {key}")).await;
            left_ms.push(replies.rsplit_once(':').unwrap().1.parse::<u64>().unwrap());
        }
        assert!(left_ms.iter().rev().is_sorted(), "{left_ms:?}");
    });
}
