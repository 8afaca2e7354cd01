//! What clients learn of other nodes: the counts of subscribers and keys.

use std::collections::BTreeSet;

use steadfast_codec::types::{ShardId, Slot};
use steadfast_raft::node::api::ReadConsistency;
use steadfast_service::events::pubsub::SubscriptionKind::Channel;
use tokio::time::{sleep, timeout};

use super::*;
use crate::resp::MajorityWatch;

pub(super) const PATIENCE: Duration = Duration::from_secs(20);

/// Nodes on the hosts `m0`, `m1` and so on, each with both Redis ports.
pub(super) struct RedisTestNodes {
    pub(super) network: SimNetwork,
    pub(super) disks: Vec<SimDisk>,
    pub(super) ports: Vec<Arc<RedisPortState>>,
    pub(super) cluster_ports: Vec<Arc<RedisPortState>>,
}

/// Opens a port that sends the errors of an outage, so that tests can tell them apart.
pub(super) fn open_port(node: &Node, is_for_cluster_clients: bool) -> RedisPortState {
    let settings = RedisPortSettings {
        is_for_cluster_clients,
        files: None,
        memory: &ClientMemoryPools::new(None),
        timeout: RedisTimeout { closes_connection: false, ..RedisTimeout::default() },
    };
    RedisPortState::new(node, Authenticator::new(AuditLog::default()).into(), 7501, settings)
}

pub(super) fn with_nodes(count: usize, shards: u32, test: impl AsyncFnOnce(RedisTestNodes)) {
    with_configured_nodes(count, shards, &NodeTuning::default(), test);
}

pub(super) fn with_configured_nodes(
    count: usize,
    shards: u32,
    settings: &NodeTuning,
    test: impl AsyncFnOnce(RedisTestNodes),
) {
    steadfast_sim::simulate(7, async {
        let (network, mut ports, mut cluster_ports) = (SimNetwork::new(7), Vec::new(), Vec::new());
        let disks: Vec<_> = (0..count).map(|_| SimDisk::new(7)).collect();
        for (at, disk) in disks.iter().enumerate() {
            let machine = SimMachine::new(&format!("m{at}"), disk.clone());
            let node = start_node_with(ClusterToken::default(), &network, machine, settings.clone()).await;
            let ([mut port, mut cluster_port], watch) =
                ([false, true].map(|it| open_port(&node, it)), MajorityWatch::start(&node));
            [&mut port, &mut cluster_port].into_iter().for_each(|it| it.watch_majority(&watch));
            cluster_ports.push(Arc::new(cluster_port));
            port.start_sentinel("main", &format!("m{at}:7501"), Some(7801 + u16::try_from(at).expect("they are few")));
            ports.push(Arc::new(port));
            ports[at].answer_peers();
        }
        let nodes = (0..count).map(|at| PeerAddress(format!("m{at}:7401"))).collect();
        let request = BootstrapRequest { nodes, shards: Some(shards), replicas: 3 };
        ports[0].node.admin().init_cluster(request, Instant::now() + PATIENCE).await.unwrap();
        // Simulated time, in which all nodes report to each other.
        sleep(Duration::from_secs(3)).await;
        test(RedisTestNodes { network, disks, ports, cluster_ports }).await;
    });
}

impl RedisTestNodes {
    pub(super) async fn ask(&self, at: usize, commands: &str) -> String {
        RespTestClient::connect(&self.ports[at]).run_inline(commands).await
    }

    pub(super) async fn ask_cluster_port(&self, at: usize, commands: &str) -> String {
        RespTestClient::connect(&self.cluster_ports[at]).run_inline(commands).await
    }

    pub(super) async fn subscribe(&self, at: usize, command: &str) -> RespTestClient {
        let mut client = RespTestClient::connect(&self.ports[at]);
        client.send(format!("{command}\r\n")).await;
        client.read_until(":1").await;
        client
    }

    /// Returns the leader of the first shard, as a replica knows it.
    pub(super) fn leader(&self, at: usize) -> usize {
        self.ports[at].node.status().first_shard_route().unwrap().leader.unwrap().0 as usize - 1
    }

    /// Makes a node the leader of shards 0 and 1.
    pub(super) async fn transfer_all(&self, to: usize) {
        let node = &self.ports[to].node;
        for shard in [0, 1].map(ShardId) {
            node.admin().transfer_leader(shard, node.id(), Instant::now() + PATIENCE).await.unwrap();
        }
    }

    pub(super) fn cut_off(&self, at: usize) {
        for other in (0..self.ports.len()).filter(|it| *it != at) {
            self.network.partition(&format!("m{at}"), &format!("m{other}"));
        }
    }
}

#[test]
fn lease_reads_need_no_peer_until_the_lease_ends() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        let mut port = open_port(&nodes.ports[leader].node, false);
        port.consistency = ReadConsistency::Lease;
        let (mut by_setting, mut by_command) =
            (RespTestClient::connect(&Arc::new(port)), RespTestClient::connect(&nodes.ports[leader]));
        let replies = by_command.run_inline("CLIENT CONSISTENCY\r\nCLIENT CONSISTENCY lease\r\nSET k v").await;
        assert_eq!(replies, "$12 linearizable +OK +OK");
        let replies = by_setting.run_inline("READONLY\r\nCLIENT CONSISTENCY\r\nREADWRITE\r\nCLIENT CONSISTENCY").await;
        assert_eq!(replies, "+OK $5 stale +OK $5 lease");
        assert!(
            by_setting.run_inline("CLIENT CONSISTENCY stale").await.starts_with("-ERR the consistency is unchanged")
        );
        nodes.cut_off(leader);
        assert_eq!([by_setting.run_inline("GET k").await, by_command.run_inline("GET k").await], ["$1 v"; 2]);
        let replies = by_command.run_inline("CLIENT CONSISTENCY LINEARIZABLE\r\nGET k").await;
        assert!(replies.starts_with("+OK -"), "{replies}");
        assert!(by_setting.run_inline("GET k").await.starts_with('-'));
    });
}

#[test]
fn a_woken_client_does_not_wait_out_the_unavailable_shard_of_another_key() {
    with_nodes(5, 5, async |nodes| {
        let routes = nodes.ports[0].node.status().shard_routes();
        let hosts_of = |key: &str| -> Vec<usize> {
            let slot = Slot::for_key_bytes(key.as_bytes());
            let route = routes.iter().find(|it| it.slots.iter().any(|range| range.contains(&slot))).unwrap();
            route.replicas.iter().map(|node| node.0 as usize - 1).collect()
        };
        let down = hosts_of("lost").split_off(1);
        let survivors =
            |key: &str| -> Vec<usize> { hosts_of(key).into_iter().filter(|at| !down.contains(at)).collect() };
        let kept = ('a'..='z').map(String::from).find(|key| 1 < survivors(key).len()).unwrap();
        let at = survivors(&kept)[0];
        let mut worker = RespTestClient::connect(&nodes.ports[at]);
        worker.send(format!("BLPOP lost {kept} 0\r\n")).await;
        let mut choosers = Vec::new();
        for numbers in [[1, 2], [4, 3]] {
            let keys = numbers.map(|number| format!("{{{kept}}}{number}"));
            let mut chooser = RespTestClient::connect(&nodes.ports[at]);
            chooser.send(format!("BLPOP lost {} 0\r\n", keys.join(" "))).await;
            choosers.push((chooser, keys));
        }
        sleep(Duration::from_secs(1)).await;
        for host in &down {
            nodes.cut_off(*host);
        }
        sleep(Duration::from_secs(5)).await;
        assert_eq!(nodes.ask(at, &format!("RPUSH {kept} x")).await, ":1");
        let pushed = Instant::now();
        worker.expect_bytes(b"*2\r\n").await;
        assert!(pushed.elapsed() < Duration::from_secs(2), "{:?}", pushed.elapsed());

        // The keys that are available keep their priority, whichever of them wakes the client.
        for (mut worker, [high, low]) in choosers {
            nodes.ask(at, &format!("MULTI\r\nRPUSH {high} high\r\nRPUSH {low} low\r\nEXEC")).await;
            worker.expect_bytes(&steadfast_testkit::resp::encode_command(&[high.as_str(), "high"])).await;
        }
    });
}

#[test]
fn publish_counts_all_nodes_in_few_round_trips_and_waits_once_for_a_silent_node() {
    with_nodes(3, 1, async |nodes| {
        let _subscribers = tokio::join!(
            nodes.subscribe(0, "SUBSCRIBE news"),
            nodes.subscribe(1, "PSUBSCRIBE n*"),
            nodes.subscribe(2, "SUBSCRIBE news")
        );
        assert_eq!(nodes.ask_cluster_port(0, "PUBLISH news 1").await, ":1");
        nodes.network.set_latency(Duration::from_millis(10), Duration::from_millis(10));
        let (publishes, counts) = ("PUBLISH news 1\r\nPUBLISH no 2\r\n".repeat(50), ":3 :1 ".repeat(50));
        let started = Instant::now();
        assert_eq!(nodes.ask(0, &format!("{publishes}PING")).await, format!("{counts}+PONG"));
        assert!(
            nodes.ask(0, &format!("MULTI\r\n{publishes}PING\r\nEXEC")).await.ends_with(&format!("*101 {counts}+PONG"))
        );
        assert!(started.elapsed() < Duration::from_millis(200), "{:?}", started.elapsed());

        nodes.cut_off(2);
        let started = Instant::now();
        for _ in 0..10 {
            assert_eq!(nodes.ask(0, "PUBLISH news 1").await, ":2");
        }
        assert!(started.elapsed() < Duration::from_millis(800), "{:?}", started.elapsed());
    });
}

const COUNT_IN_SCRIPT: &str = "EVAL \"return(redis.call('PUBLISH','news','1'))\" 0";

#[test]
fn scripts_count_the_subscribers_of_all_nodes_from_their_confirmation_on() {
    with_nodes(3, 2, async |nodes| {
        nodes.network.set_latency(Duration::from_millis(10), Duration::from_millis(10));
        let mut subscribers = Vec::new();
        for (at, command) in ["SUBSCRIBE news", "PSUBSCRIBE n*", "SUBSCRIBE news"].into_iter().enumerate() {
            subscribers.push(nodes.subscribe(at, command).await);
            for port in &nodes.ports {
                assert_eq!(port.node.commands().script_host().subscribers.receivers(Channel, b"news"), at + 1);
            }
        }
        assert_eq!(nodes.ask(0, COUNT_IN_SCRIPT).await, ":3");
        let script = "return{redis.call('PUBSUB','NUMSUB','news'),redis.call('PUBSUB','CHANNELS'),\
                      redis.call('PUBSUB','NUMPAT'),redis.call('WAIT',1,0)}";
        assert_eq!(nodes.ask(1, &format!("EVAL \"{script}\" 0")).await, "*4 *2 $4 news :2 *1 $4 news :1 :1");
    });
}

#[test]
fn scripts_forget_the_subscribers_of_a_silent_node_and_count_them_again_when_it_returns() {
    with_nodes(3, 1, async |nodes| {
        let (leader, away) = (nodes.leader(0), (nodes.leader(0) + 1) % 3);
        let node = &nodes.ports[away].node;
        // Unlike a connection, it outlasts the loss of its node's majority.
        let mut subscriber = node.events().new_subscriber(|| {});
        subscriber.subscribe(Channel, b"news");
        sleep(Duration::from_secs(10)).await;
        assert_eq!(nodes.ask(leader, COUNT_IN_SCRIPT).await, ":1");
        nodes.cut_off(away);
        let started = Instant::now();
        for _ in 0..10 {
            nodes.subscribe(leader, "SUBSCRIBE other").await;
        }
        assert!(started.elapsed() < Duration::from_secs(1), "{:?}", started.elapsed());
        sleep(Duration::from_secs(4)).await;
        assert_eq!(nodes.ask(leader, COUNT_IN_SCRIPT).await, ":0");
        nodes.network.heal_all();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(nodes.ask(leader, COUNT_IN_SCRIPT).await, ":1");
        drop(subscriber);
        sleep(Duration::from_millis(100)).await;
        assert_eq!(nodes.ask(leader, COUNT_IN_SCRIPT).await, ":0");
    });
}

#[test]
fn info_counts_the_keys_of_shards_on_other_nodes() {
    with_nodes(5, 5, async |nodes| {
        nodes.ask(0, &(0..40).map(|key| format!("SET {key} v\r\n")).collect::<String>()).await;
        nodes.ask(0, "SELECT 3\r\nSET a v EX 100\r\nHSETEX b EX 100 FIELDS 1 f v").await;
        sleep(Duration::from_secs(1)).await;
        for at in 0..5 {
            let info = nodes.ask(at, "INFO keyspace").await;
            assert!(
                info.ends_with(
                    " db0:keys=40,expires=0,avg_ttl=0,subexpiry=0 db3:keys=2,expires=1,avg_ttl=0,subexpiry=1"
                ),
                "{info}"
            );
        }
    });
}

#[test]
fn every_master_accepts_the_same_change_of_functions() {
    with_nodes(3, 3, async |nodes| {
        let load = |result: u8| {
            format!("FUNCTION LOAD \"#!lua name=l\\nredis.register_function('f', function() return {result} end)\"")
        };
        for at in 0..3 {
            assert_eq!(nodes.ask_cluster_port(at, &load(1)).await, "$1 l");
        }
        assert_eq!(nodes.ask_cluster_port(0, &load(2)).await, "-ERR Library 'l' already exists");
        let dump: String =
            nodes.ports[0].node.settings().libraries().dump().iter().map(|byte| format!("\\x{byte:02x}")).collect();
        for command in ["FUNCTION DELETE l".to_owned(), format!("FUNCTION RESTORE \"{dump}\"")] {
            for at in 0..3 {
                assert_eq!(nodes.ask_cluster_port(at, &command).await, "+OK");
            }
            assert!(nodes.ask(0, &command).await.starts_with("-ERR Library "));
        }
        assert_eq!(nodes.ask(0, "FCALL f 0").await, ":1");
    });
}

#[test]
fn a_read_that_finds_nothing_resets_idle_at_every_node_and_changes_no_key() {
    with_nodes(3, 1, async |nodes| {
        nodes.ask(0, "XADD s 1 f v\r\nXGROUP CREATE s g 0\r\nXREADGROUP GROUP g c STREAMS s >").await;
        let mut watcher = RespTestClient::connect(&nodes.ports[2]);
        watcher.run_inline("WATCH s").await;
        for options in ["", "BLOCK 10"] {
            sleep(Duration::from_secs(5)).await;
            assert_eq!(nodes.ask(0, &format!("XREADGROUP GROUP g c {options} STREAMS s >")).await, "*-1");
            let info = nodes.ask(1, "XINFO CONSUMERS s g").await;
            let ms = |field| info.split_once(field).unwrap().1.split(' ').next().unwrap().parse::<u64>().unwrap();
            assert!(ms("idle :") < 1_000 && 4_000 < ms("inactive :"), "{info}");
        }
        assert_eq!(watcher.run_inline("MULTI\r\nXLEN s\r\nEXEC").await, "+OK +QUEUED *1 :1");
    });
}

#[test]
fn idle_counts_empty_claims_and_holds_in_transactions() {
    with_nodes(3, 1, async |nodes| {
        let watched = |command: &str| format!("WATCH other\r\nMULTI\r\n{command}\r\nEXEC");
        let polls =
            [watched("XREADGROUP GROUP g c STREAMS s >"), "XAUTOCLAIM s g c 0 0".into(), "XCLAIM s g c 0 1".into()];
        nodes.ask(0, "XGROUP CREATE s g 0 MKSTREAM\r\nXGROUP CREATECONSUMER s g c").await;
        for poll in polls {
            sleep(Duration::from_secs(5)).await;
            nodes.ask(0, &poll).await;
            let info = nodes.ask(1, &watched("XINFO CONSUMERS s g")).await;
            let idle_ms: u64 = info.split_once("idle :").unwrap().1.split(' ').next().unwrap().parse().unwrap();
            assert!(idle_ms < 1_000, "after {poll}: {info}");
        }
    });
}

/// Returns the `idle` of the group's consumer, as node 1 reports it.
async fn consumer_idle_ms(nodes: &RedisTestNodes, command: &str) -> u64 {
    let info = nodes.ask(1, command).await;
    info.split_once("idle :").unwrap().1.split(' ').next().unwrap().parse().unwrap()
}

#[test]
fn idle_counts_the_empty_reads_and_claims_of_scripts() {
    with_nodes(3, 1, async |nodes| {
        nodes.ask(0, "XGROUP CREATE s g 0 MKSTREAM\r\nXGROUP CREATECONSUMER s g c").await;
        for poll in ["xreadgroup GROUP g c STREAMS s >", "XAUTOCLAIM s g c 0 0", "XCLAIM s g c 0 1"] {
            sleep(Duration::from_secs(5)).await;
            assert_eq!(nodes.ask(0, &format!("EVAL \"redis.call(unpack(ARGV)) return 1\" 1 s {poll}")).await, ":1");
            let idle_ms = consumer_idle_ms(&nodes, "XINFO CONSUMERS s g").await;
            assert!(idle_ms < 1_000, "after {poll}: {idle_ms} ms");
        }
    });
}

#[test]
fn idle_counts_the_empty_reads_of_a_lost_node() {
    for options in ["", "BLOCK 100"] {
        with_nodes(3, 1, async |nodes| {
            nodes.transfer_all(1).await;
            nodes.ask(0, "XGROUP CREATE s g 0 MKSTREAM\r\nXGROUP CREATECONSUMER s g c").await;
            sleep(Duration::from_secs(11)).await;
            assert_eq!(nodes.ask(0, &format!("XREADGROUP GROUP g c {options} STREAMS s >")).await, "*-1");
            nodes.cut_off(0);
            sleep(Duration::from_secs(3)).await;
            assert!(consumer_idle_ms(&nodes, "XINFO CONSUMERS s g").await < 8_000, "an empty read is overlooked");
        });
    }
}

#[test]
fn scripts_and_the_full_info_see_empty_reads_and_claims() {
    with_nodes(3, 1, async |nodes| {
        nodes.ask(0, "XADD s 1 f v\r\nXGROUP CREATE s g 0\r\nXREADGROUP GROUP g c STREAMS s >\r\nXACK s g 1").await;
        let script = "EVAL \"return redis.call('XINFO', 'CONSUMERS', KEYS[1], 'g')\" 1 s";
        let number = |info: &str, field: &str| -> u64 {
            info.split_once(field).unwrap().1.split(' ').next().unwrap().parse().unwrap()
        };
        let first = nodes.ask(1, "XINFO STREAM s FULL").await;
        let mut seen_at = number(&first, "seen-time :");
        for poll in [
            "XREADGROUP GROUP g c STREAMS s >",
            "XREADGROUP GROUP g c BLOCK 100 STREAMS s >",
            "XAUTOCLAIM s g c 0 0",
            "XCLAIM s g c 0 1",
            "EVAL \"redis.call(unpack(ARGV))\" 1 s XREADGROUP GROUP g c STREAMS s >",
        ] {
            sleep(Duration::from_secs(7)).await;
            nodes.ask(0, poll).await;
            let info = nodes.ask(1, script).await;
            assert!(number(&info, "idle :") < 6_000 && 6_000 < number(&info, "inactive :"), "after {poll}: {info}");
            let full = nodes.ask(1, "XINFO STREAM s FULL").await;
            assert!(seen_at < number(&full, "seen-time :"), "after {poll}: {full}");
            assert_eq!(number(&full, "active-time :"), number(&first, "active-time :"), "after {poll}");
            seen_at = number(&full, "seen-time :");
        }
    });
}

#[test]
fn the_audit_log_names_the_databases_of_each_swap() {
    with_nodes(3, 1, async |nodes| {
        let (queue, lines) = std::sync::mpsc::sync_channel(9);
        let mut port = open_port(&nodes.ports[0].node, false);
        port.authenticator = Authenticator::new(AuditLog::to_queue(queue)).into();
        RespTestClient::connect(&Arc::new(port))
            .run_inline("SWAPDB 1 2\r\nMULTI\r\nSWAPDB 3 4\r\nSWAPDB 5 6\r\nEXEC")
            .await;
        let detail = |line: String| serde_json::from_str::<serde_json::Value>(&line).unwrap()["detail"].take();
        assert_eq!(lines.try_iter().map(detail).collect::<Vec<_>>(), ["1 2", "3 4", "5 6"]);
    });
}

#[test]
fn the_audit_log_has_the_flush_of_a_script() {
    with_nodes(3, 2, async |nodes| {
        let (queue, lines) = std::sync::mpsc::sync_channel(9);
        let mut port = open_port(&nodes.ports[0].node, false);
        port.authenticator = Authenticator::new(AuditLog::to_queue(queue)).into();
        let script = "SET k 1\r\nEVAL \"return redis.call('FLUSHDB')\" 0";
        assert_eq!(RespTestClient::connect(&Arc::new(port)).run_inline(script).await, "+OK +OK");
        let detail = |line: String| serde_json::from_str::<serde_json::Value>(&line).unwrap()["detail"].take();
        assert_eq!(lines.try_iter().map(detail).collect::<Vec<_>>(), ["by a script, in database 0"]);
    });
}

#[test]
fn the_plain_ports_have_one_run_id_and_each_cluster_port_its_own() {
    with_nodes(3, 1, async |nodes| {
        let run_id = |info: String| info.split(' ').find(|it| it.starts_with("run_id:")).unwrap().to_owned();
        let (mut plain, mut cluster) = (BTreeSet::new(), BTreeSet::new());
        for at in 0..3 {
            plain.insert(run_id(nodes.ask(at, "INFO server").await));
            cluster.insert(run_id(nodes.ask_cluster_port(at, "INFO server").await));
        }
        assert_eq!((plain.len(), cluster.len()), (1, 3));
    });
}

#[test]
fn a_scan_goes_on_at_another_node_although_its_node_and_its_key_are_gone() {
    with_nodes(3, 2, async |nodes| {
        let names = |kept: bool| (0..60).filter(move |n| (n % 20 == 7) == kept).map(|n| format!("page:{n:02}"));
        let pairs: String = names(true).chain(names(false)).map(|name| format!(" {name} 1")).collect();
        assert_eq!(nodes.ask(0, &format!("MSET{pairs}")).await, "+OK");
        let mut page = nodes.ask(0, "SCAN 0 COUNT 9").await;
        assert_eq!(nodes.ask(0, &format!("DEL {}", Vec::from_iter(names(false)).join(" "))).await, ":57");
        nodes.cut_off(0);
        sleep(Duration::from_secs(5)).await;
        let mut seen = page.clone();
        while let Some(cursor) = page.split(' ').nth(2).filter(|it| *it != "0") {
            page = nodes.ask(1, &format!("SCAN {cursor} COUNT 9")).await;
            assert!(page.starts_with("*2 "), "{page}");
            seen += &page;
        }
        assert!(names(true).all(|name| seen.contains(&name)), "{seen}");
    });
}

#[test]
fn info_at_a_follower_counts_what_was_acknowledged_before() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        let follower = (leader + 1) % 3;
        nodes.network.set_link_delay(&format!("m{leader}"), &format!("m{follower}"), Duration::from_millis(40));
        assert_eq!(nodes.ask(leader, "SET a 1").await, "+OK");
        let info = nodes.ask(follower, "INFO keyspace").await;
        assert!(info.contains(" db0:keys=1,"), "{info}");

        // Monitors need an answer most when there is no majority.
        for at in [follower, leader] {
            nodes.cut_off(at);
            let started = Instant::now();
            assert!(nodes.ask(at, "INFO keyspace").await.contains(" db0:keys=1,"));
            assert!(started.elapsed() < Duration::from_millis(300), "{:?}", started.elapsed());
        }
    });
}

#[test]
fn an_outage_closes_a_connection_only_if_its_pipeline_may_be_sent_again() {
    with_nodes(3, 1, async |nodes| {
        let at = nodes.leader(0);
        let [plain, for_cluster] = [false, true].map(|is_for_cluster_clients| {
            let mut port = open_port(&nodes.ports[at].node, is_for_cluster_clients);
            port.timeout = RedisTimeout::default();
            Arc::new(port)
        });
        let ask = async |port, commands| RespTestClient::connect(port).run_inline(commands).await;
        nodes.cut_off(at);
        let in_flight = ask(&plain, "INCR n").await;
        assert!(in_flight.starts_with("-UNKNOWN"), "{in_flight}");
        for pipeline in ["GET a\r\n", "PING\r\nINCR n\r\n", "MULTI\r\nINCR n\r\nEXEC\r\n"] {
            let mut client = RespTestClient::connect(&plain);
            client.send(pipeline).await;
            assert_eq!(client.read_to_end().await, "", "{pipeline}");
        }
        let behind_a_message = ask(&plain, "PUBLISH news 1\r\nGET a").await;
        assert!(behind_a_message.starts_with(":0 -NOTAPPLIED"), "{behind_a_message}");
        assert!(ask(&plain, "GET").await.starts_with("-ERR wrong number"));
        let known_to_them = ask(&for_cluster, "GET a").await;
        assert!(["-CLUSTERDOWN", "-TRYAGAIN"].iter().any(|it| known_to_them.starts_with(it)), "{known_to_them}");
    });
}

#[test]
fn a_worker_waits_out_an_outage_unless_it_hangs_up() {
    with_nodes(3, 1, async |nodes| {
        let at = nodes.leader(0);
        let mut port = open_port(&nodes.ports[at].node, false);
        port.timeout = RedisTimeout::default();
        let port = Arc::new(port);
        let [mut stays, mut leaves, mut leaves_watching, mut pooled] = [(); 4].map(|()| RespTestClient::connect(&port));
        for (client, seconds) in [(&mut stays, 60), (&mut leaves, 60), (&mut leaves_watching, 60), (&mut pooled, 0)] {
            client.run_inline(&format!("RPUSH jobs 1\r\nBLPOP jobs {seconds}")).await;
        }
        leaves_watching.run_inline("WATCH other").await;
        nodes.cut_off(at);
        // Until the node has noticed, writes are in doubt.
        sleep(Duration::from_secs(5)).await;
        stays.send("INCR n\r\n").await;
        leaves.send("INCRBY n 10\r\n").await;
        leaves_watching.send("MULTI\r\nINCRBY n 100\r\nEXEC\r\n").await;
        pooled.send("INCRBY n 1000\r\n").await;
        sleep(Duration::from_secs(5)).await;
        drop((leaves, leaves_watching));
        assert_eq!(timeout(PATIENCE, pooled.read_to_end()).await.as_deref(), Ok(""));
        sleep(Duration::from_secs(8)).await;
        nodes.network.heal_all();
        timeout(PATIENCE, stays.expect_bytes(b":1\r\n")).await.expect("it is answered");
        sleep(Duration::from_secs(5)).await;
        assert_eq!(stays.run_inline("INCRBY n 0").await, ":1");
    });
}

/// Its library might else give up first, and send the write again.
#[test]
fn a_worker_hears_in_time_of_a_write_in_doubt_unless_that_may_run_twice() {
    with_nodes(3, 1, async |nodes| {
        let at = nodes.leader(0);
        let mut port = open_port(&nodes.ports[at].node, false);
        port.timeout = RedisTimeout::default();
        let port = Arc::new(port);
        let [mut counts, mut beats] = [(); 2].map(|()| RespTestClient::connect(&port));
        for client in [&mut counts, &mut beats] {
            client.run_inline("RPUSH jobs 1\r\nBLPOP jobs 60").await;
        }
        nodes.cut_off(at);
        let started = Instant::now();
        beats.send("HSET worker state busy\r\n").await;
        let reply = counts.run_inline("INCR n").await;
        assert!(reply.starts_with("-UNKNOWN") && started.elapsed() < Duration::from_secs(5), "{reply}");
        sleep(Duration::from_secs(10)).await;
        nodes.network.heal_all();
        beats.expect_bytes(b":1\r\n").await;
    });
}

#[test]
fn a_flush_or_a_swap_waits_no_longer_for_a_majority_than_other_commands() {
    for shards in [1, 3] {
        with_nodes(3, shards, async |nodes| {
            let at = (nodes.leader(0) + 1) % 3;
            // Unlike the node's other ports, this one keeps its connections without a majority.
            let port = Arc::new(open_port(&nodes.ports[at].node, false));
            nodes.cut_off(at);
            for command in ["FLUSHDB", "FLUSHALL", "SWAPDB 0 1"] {
                let started = Instant::now();
                let reply = RespTestClient::connect(&port).run_inline(command).await;
                assert!(started.elapsed() < 2 * RedisTimeout::default().duration, "{command}: {:?}", started.elapsed());
                assert!(reply.starts_with("-CLUSTERDOWN") || reply.starts_with("-TRYAGAIN"), "{command}: {reply}");
            }
        });
    }
}
