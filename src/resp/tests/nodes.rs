//! What clients learn of other nodes: Sentinel, the slot map, and the count of `PUBLISH`.

use steadfast_raft::node::api::ReadConsistency;
use tokio::time::{sleep, timeout};

use super::*;
use crate::resp::HttpToRedisClusterPortOffset;

const PATIENCE: Duration = Duration::from_secs(20);

/// Nodes on the hosts `m0`, `m1` and so on, each with its plain port.
pub(super) struct RedisTestNodes {
    pub(super) network: SimNetwork,
    pub(super) ports: Vec<Arc<RedisPortState>>,
}

fn open_port(node: &Node, cluster: Option<HttpToRedisClusterPortOffset>) -> RedisPortState {
    let settings = RedisPortSettings {
        cluster,
        files: None,
        memory: &ClientMemoryPools::new(None),
        timeout: RedisTimeout::default(),
    };
    RedisPortState::new(node, Authenticator::new(AuditLog::default()).into(), 7501, settings)
}

pub(super) fn with_nodes(count: usize, shards: u32, test: impl AsyncFnOnce(RedisTestNodes)) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    runtime.block_on(with_seed(7, async {
        let (network, mut ports) = (SimNetwork::new(7), Vec::new());
        for at in 0..count {
            let mut port = open_port(&start_node_on(ClusterToken::default(), &network, &format!("m{at}")).await, None);
            port.start_sentinel("main", &format!("m{at}:7501"));
            ports.push(Arc::new(port));
        }
        let nodes = (0..count).map(|at| PeerAddress(format!("m{at}:7401"))).collect();
        let request = BootstrapRequest { nodes, shards, replicas: 3 };
        ports[0].node.init_cluster(request, Instant::now() + PATIENCE).await.unwrap();
        // Simulated time, in which all nodes report to each other.
        sleep(Duration::from_secs(3)).await;
        test(RedisTestNodes { network, ports }).await;
    }));
}

impl RedisTestNodes {
    async fn ask(&self, at: usize, commands: &str) -> String {
        RespTestClient::connect(&self.ports[at]).run_inline(commands).await
    }

    async fn ask_cluster_port(&self, at: usize, commands: &str) -> String {
        let port = open_port(&self.ports[at].node, Some(HttpToRedisClusterPortOffset::new(7301, 7601)));
        RespTestClient::connect(&Arc::new(port)).run_inline(commands).await
    }

    async fn subscribe(&self, at: usize, command: &str) -> RespTestClient {
        let mut client = RespTestClient::connect(&self.ports[at]);
        client.send(format!("{command}\r\n")).await;
        client.read_until(":1").await;
        client
    }

    /// Returns the leader of the first shard, as a replica knows it.
    pub(super) fn leader(&self, at: usize) -> usize {
        self.ports[at].node.first_shard_route().unwrap().leader.unwrap().0 as usize - 1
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
        let mut port = open_port(&nodes.ports[leader].node, None);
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
fn every_sentinel_names_the_leader_even_without_a_replica() {
    with_nodes(4, 1, async |nodes| {
        let leader = nodes.leader(0);
        for at in 0..4 {
            let address = nodes.ask(at, "SENTINEL get-master-addr-by-name main").await;
            assert_eq!(address, format!("*2 $2 m{leader} $4 7501"));
            let masters = nodes.ask(at, "SENTINEL MASTERS").await;
            assert!(
                masters.starts_with(&format!("*1 *18 $4 name $4 main $2 ip $2 m{leader} $4 port $4 7501 ")),
                "{masters}"
            );
            assert!(masters.contains("flags $6 master ") && masters.contains("num-other-sentinels $1 3 "), "{masters}");
            assert_eq!(format!("*1 {}", nodes.ask(at, "SENTINEL MASTER main").await), masters);
            for (subcommand, left_out) in [("REPLICAS", leader), ("SLAVES", leader), ("SENTINELS", at)] {
                let listed = nodes.ask(at, &format!("SENTINEL {subcommand} main")).await;
                assert!(listed.starts_with("*3 ") && !listed.contains(&format!(" ip $2 m{left_out} ")), "{listed}");
            }
        }
        let wrong = nodes.ask(0, "SENTINEL GET-MASTER-ADDR-BY-NAME other\r\nSENTINEL MASTER other").await;
        assert!(wrong.ends_with("-1 -ERR No such master with that name: sentinel_name is 'main'"), "{wrong}");
        assert!(nodes.ask_cluster_port(0, "SENTINEL MASTERS").await.ends_with("use the port of --redis"));
    });
}

#[test]
fn sentinels_announce_a_failover_once_and_the_lost_leader_names_nobody() {
    with_nodes(3, 1, async |nodes| {
        let old = nodes.leader(0);
        let (watched, other) = ((old + 1) % 3, (old + 2) % 3);
        let mut client = nodes.subscribe(watched, "SUBSCRIBE +switch-master").await;
        let mut application = nodes.subscribe(other, "PSUBSCRIBE *").await;
        nodes.cut_off(old);
        let event = timeout(Duration::from_secs(3), client.read_until("7501")).await.unwrap();
        let new = nodes.leader(watched);
        assert!(new != old && event.ends_with(&format!("+switch-master $20 main m{old} 7501 m{new} 7501")), "{event}");
        sleep(Duration::from_secs(4)).await;
        for quiet in [&mut client, &mut application] {
            quiet.send("PING\r\n").await;
            quiet.expect_bytes(b"*2\r\n$4\r\npong").await;
        }
        assert!(nodes.ask(watched, "SENTINEL REPLICAS main").await.contains("s_down,slave,disconnected"));
        let cut_off =
            nodes.ask(old, "SENTINEL GET-MASTER-ADDR-BY-NAME main\r\nSENTINEL MASTERS\r\nSENTINEL CKQUORUM main").await;
        assert!(cut_off.contains("-1 *0 -NOQUORUM"), "{cut_off}");
    });
}

#[test]
fn the_slot_map_lists_live_replicas() {
    with_nodes(3, 1, async |nodes| {
        let leader = nodes.leader(0);
        let slots = nodes.ask_cluster_port(leader, "CLUSTER SLOTS").await;
        assert!(slots.starts_with(&format!("*1 *5 :0 :16383 *4 $2 m{leader} :7601 ")), "{slots}");
        assert_eq!(nodes.ask_cluster_port(leader, "CLUSTER SHARDS").await.matches(" replica ").count(), 2);
        let id = nodes.ask_cluster_port(leader, "CLUSTER MYID").await.replace("$40 ", "");
        assert_eq!(nodes.ask_cluster_port(leader, "CLUSTER NODES").await.matches(&format!(" slave {id} ")).count(), 2);
        assert!(nodes.ask_cluster_port(leader, &format!("CLUSTER REPLICAS {id}")).await.starts_with("*2 "));
        nodes.cut_off((leader + 1) % 3);
        sleep(Duration::from_secs(3)).await;
        assert!(nodes.ask_cluster_port(leader, "CLUSTER SLOTS").await.starts_with("*1 *4 "));
        assert!(nodes.ask_cluster_port(leader, "CLUSTER NODES").await.contains(" slave,fail "));
    });
}

#[test]
fn the_slot_map_lists_no_leader_as_a_replica() {
    with_nodes(3, 3, async |nodes| {
        let shards = nodes.ask_cluster_port(0, "CLUSTER SHARDS").await;
        assert_eq!((shards.matches(" master ").count(), shards.matches(" replica ").count()), (3, 0), "{shards}");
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
