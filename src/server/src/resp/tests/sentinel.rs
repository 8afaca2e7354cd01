//! What Sentinel clients are told, and when they are moved.

use tokio::time::{sleep, timeout};

use super::nodes::{RedisTestNodes, with_nodes};
use super::*;

const ASK: &str = "SENTINEL GET-MASTER-ADDR-BY-NAME main";

impl RedisTestNodes {
    async fn master(&self, at: usize) -> Option<usize> {
        self.ask(at, ASK).await.strip_prefix("*2 $2 m")?.strip_suffix(" $4 7501")?.parse().ok()
    }

    async fn masters(&self) -> Vec<Option<usize>> {
        futures_util::future::join_all((0..self.ports.len()).map(|at| self.master(at))).await
    }
}

impl RespTestClient {
    /// Checks that a subscriber is connected and has got nothing.
    async fn expect_no_message(&mut self) {
        self.send("PING\r\n").await;
        self.expect_bytes(b"*2\r\n$4\r\npong\r\n$0\r\n\r\n").await;
    }

    async fn run_inline_on_sentinel(&mut self, command: &str) -> String {
        self.run_until_end(&format!("{command}\r\nPING end\r\n")).await
    }

    async fn expect_close_within(&mut self, seconds: u64) -> String {
        timeout(Duration::from_secs(seconds), self.read_to_end()).await.expect("it is closed")
    }
}

#[test]
fn every_sentinel_names_the_same_master_even_without_a_replica() {
    with_nodes(4, 1, async |nodes| {
        let master = nodes.leader(0);
        for at in 0..4 {
            assert_eq!(nodes.master(at).await, Some(master));
            let masters = nodes.ask(at, "SENTINEL MASTERS").await;
            assert!(
                masters.starts_with(&format!("*1 *40 $4 name $4 main $2 ip $2 m{master} $4 port $4 7501 ")),
                "{masters}"
            );
            assert!(masters.contains("flags $6 master ") && masters.contains("num-other-sentinels $1 3 "), "{masters}");
            assert_eq!(format!("*1 {}", nodes.ask(at, "SENTINEL MASTER main").await), masters);
            for (subcommand, left_out) in [("REPLICAS", master), ("SLAVES", master), ("SENTINELS", at)] {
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
fn nothing_moves_clients_while_the_master_serves() {
    with_nodes(3, 1, async |nodes| {
        let master = nodes.master(0).await.unwrap();
        let (second, third) = ((master + 1) % 3, (master + 2) % 3);
        let mut listener = nodes.subscribe(master, "SUBSCRIBE +switch-master").await;
        // The other two then lead both shards, and each of them fails in turn.
        for away in [second, third] {
            nodes.transfer_all(away).await;
            nodes.network.reset_between(&format!("m{master}"), &format!("m{away}"));
            sleep(Duration::from_secs(2)).await;
            assert_eq!(nodes.masters().await, [Some(master); 3]);
            nodes.cut_off(away);
            sleep(Duration::from_secs(8)).await;
            nodes.network.heal_all();
            sleep(Duration::from_secs(8)).await;
            assert_eq!(nodes.masters().await, [Some(master); 3]);
        }
        listener.expect_no_message().await;
    });
}

#[test]
fn a_master_whose_disk_stalls_stops_handing_out_jobs_before_it_closes_its_connections() {
    const JOB: &[u8] = b"*2\r\n$4\r\njobs\r\n$1\r\nx\r\n";
    with_nodes(3, 1, async |nodes| {
        let master = nodes.master(0).await.unwrap();
        let other = (master + 1) % 3;
        assert_eq!(nodes.ask(other, &format!("RPUSH jobs{}", " x".repeat(1_000))).await, ":1000");
        let mut events = nodes.subscribe(master, "SUBSCRIBE events").await;
        let mut worker = RespTestClient::connect(&nodes.ports[master]);
        nodes.disks[master].set_sync_latency(Duration::from_secs(3_600));
        let work = async {
            let (mut jobs, mut last_job_at) = (0, Instant::now());
            while worker.stream.write_all(b"BRPOP jobs 0\r\n").await.is_ok()
                && worker.stream.read_exact(&mut [0; JOB.len()]).await.is_ok()
            {
                (jobs, last_job_at) = (jobs + 1, Instant::now());
                sleep(Duration::from_millis(10)).await;
            }
            (jobs, last_job_at)
        };
        let ((jobs, last_job_at), closed_at) = tokio::join!(work, async {
            events.expect_close_within(5).await;
            Instant::now()
        });
        assert!(last_job_at + Duration::from_millis(500) < closed_at, "{:?}", closed_at - last_job_at);
        assert!(100 < jobs, "the worker got {jobs} jobs");
        assert_eq!(nodes.ask(other, "LLEN jobs").await, format!(":{}", 1_000 - jobs));
        assert!(nodes.master(other).await.is_some_and(|named| named != master));
    });
}

#[test]
fn a_failover_is_announced_once_and_the_old_master_returns_as_a_replica() {
    with_nodes(3, 1, async |nodes| {
        let old = nodes.leader(0);
        let (watched, other) = ((old + 1) % 3, (old + 2) % 3);
        let mut client = nodes.subscribe(watched, "SUBSCRIBE +switch-master").await;
        let mut application = nodes.subscribe(other, "PSUBSCRIBE *").await;
        nodes.cut_off(old);
        let event = timeout(Duration::from_secs(4), client.read_until("7501")).await.unwrap();
        let new = nodes.master(watched).await.unwrap();
        assert!(new != old && event.ends_with(&format!("+switch-master $20 main m{old} 7501 m{new} 7501")), "{event}");
        sleep(Duration::from_secs(4)).await;
        application.expect_no_message().await;
        assert!(nodes.ask(watched, "SENTINEL REPLICAS main").await.contains("s_down,slave,disconnected"));
        let cut_off = nodes.ask(old, &format!("{ASK}\r\nSENTINEL MASTERS\r\nSENTINEL CKQUORUM main")).await;
        assert!(cut_off.contains("-1 *0 -NOQUORUM"), "{cut_off}");

        // The client already uses the new master, and would drop its connections at a late event.
        let mut late = nodes.subscribe(old, "SUBSCRIBE +switch-master").await;
        nodes.network.heal_all();
        while nodes.master(old).await.inspect(|named| assert_eq!(*named, new)).is_none() {
            sleep(Duration::from_millis(1)).await;
        }
        sleep(Duration::from_secs(30)).await;
        assert_eq!(nodes.masters().await, [Some(new); 3]);
        client.expect_no_message().await;
        late.expect_no_message().await;
    });
}

#[test]
fn a_client_that_asks_while_the_master_stops_or_dies_gets_its_successor() {
    for is_graceful in [true, false] {
        with_nodes(3, 1, async |nodes| {
            let old = nodes.master(0).await.unwrap();
            if is_graceful {
                nodes.ports[old].node.hand_over_leadership(Instant::now() + Duration::from_secs(5)).await;
            } else {
                nodes.ports[old].node.stop_without_handover().await;
            }
            sleep(Duration::from_millis(20)).await;
            let started = Instant::now();
            assert!(nodes.master((old + 1) % 3).await.is_some_and(|new| new != old));
            assert!(started.elapsed() < Duration::from_millis(1_500), "{:?}", started.elapsed());
        });
    }
}

#[test]
fn a_master_that_is_cut_off_from_the_leader_alone_stays_if_the_third_node_can_lead() {
    with_nodes(3, 1, async |nodes| {
        let master = nodes.master(0).await.unwrap();
        let (leader, third) = ((master + 1) % 3, (master + 2) % 3);
        nodes.transfer_all(leader).await;
        nodes.network.partition(&format!("m{master}"), &format!("m{leader}"));
        sleep(Duration::from_secs(8)).await;
        assert_eq!((nodes.leader(master), nodes.master(third).await), (third, Some(master)));
        assert!(nodes.ask(master, "SET k v").await.starts_with("+OK"));
    });
}

#[test]
fn a_master_that_is_cut_off_from_the_only_possible_leader_is_replaced() {
    with_nodes(3, 1, async |nodes| {
        let old = nodes.master(0).await.unwrap();
        nodes.transfer_all((old + 1) % 3).await;
        let third = &nodes.ports[(old + 2) % 3].node;
        let drain = steadfast_cluster::membership::changes::MembershipChangeRequest::Drain { node: third.id() };
        third
            .admin()
            .begin_membership_change(&drain, "test", None, Instant::now() + Duration::from_secs(5))
            .await
            .unwrap();
        nodes.network.partition(&format!("m{old}"), &format!("m{}", (old + 1) % 3));
        sleep(Duration::from_secs(8)).await;
        let named = nodes.masters().await;
        assert!(!named.contains(&Some(old)) && named.iter().flatten().count() == 2, "{named:?}");
        let replicas = nodes.ask((old + 2) % 3, "SENTINEL REPLICAS main").await;
        assert!(replicas.contains("s_down"), "the node that still hears it sends no client there: {replicas}");
    });
}

#[test]
fn a_node_without_a_majority_closes_the_connections_that_need_one() {
    with_nodes(3, 1, async |nodes| {
        let port = &nodes.ports[0];
        let [mut idle, mut blocked, mut owed, mut stale, mut operator] =
            [(); 5].map(|()| RespTestClient::connect(port));
        let mut subscriber = nodes.subscribe(0, "SUBSCRIBE news").await;
        assert_eq!(idle.run_inline("SET k v").await, "+OK");
        assert_eq!(stale.run_inline("READONLY").await, "+OK");
        // A follower learns of a commit only with the leader's next message.
        while stale.run_inline("GET k").await != "$1 v" {
            sleep(Duration::from_millis(1)).await;
        }
        pops::send_and_wait_until_blocked(port, &mut blocked, "BLPOP l 0").await;
        nodes.cut_off(0);
        owed.send("PING\r\nSET k w\r\n").await;
        for _ in 0..10 {
            operator.send("PING\r\n").await;
            operator.expect_bytes(b"+PONG\r\n").await;
            sleep(Duration::from_millis(500)).await;
        }
        for client in [&mut idle, &mut blocked, &mut subscriber] {
            assert_eq!(client.expect_close_within(1).await, "");
        }
        let replies = owed.expect_close_within(1).await;
        assert!(replies.starts_with("+PONG\\r\\n-") && replies.ends_with("\\r\\n"), "{replies}");

        // Clients that were sent here too late leave as well.
        let (mut writer, mut subscriber) = (RespTestClient::connect(port), nodes.subscribe(0, "SUBSCRIBE news").await);
        writer.send("SET k w\r\n").await;
        assert!(writer.expect_close_within(5).await.starts_with('-'));
        assert_eq!(subscriber.expect_close_within(6).await, "");
        assert_eq!(stale.run_inline("GET k").await, "$1 v");
        assert!(operator.run_inline("INFO replication").await.contains("role:master"));
    });
}

#[test]
fn the_master_stays_after_a_time_without_any_majority() {
    with_nodes(3, 1, async |nodes| {
        let master = nodes.master(0).await;
        (0..2).for_each(|at| nodes.cut_off(at));
        sleep(Duration::from_secs(4)).await;
        assert_eq!(nodes.masters().await, [None; 3]);
        nodes.network.heal_all();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(nodes.masters().await, [master; 3]);
    });
}

#[test]
fn the_sentinel_port_is_nothing_but_a_sentinel() {
    with_nodes(3, 1, async |nodes| {
        let (master, mut client) = (nodes.master(0).await.unwrap(), RespTestClient::connect_at(&nodes.ports[0], 7801));
        assert_eq!(client.run_inline_on_sentinel(ASK).await, format!("*2 $2 m{master} $4 7501"));
        assert_eq!(client.run_inline_on_sentinel("ROLE").await, "*2 $8 sentinel *1 $4 main");
        let info = client.run_inline_on_sentinel("INFO").await;
        let line = format!("master0:name=main,status=ok,address=m{master}:7501,slaves=2,sentinels=3");
        assert!(info.contains(" redis_mode:sentinel ") && info.ends_with(&line) && !info.contains("role:"), "{info}");
        assert!(nodes.ask(0, "INFO server").await.contains(" redis_mode:standalone "));
        assert!(client.run_inline_on_sentinel("HELLO").await.contains("mode $8 sentinel $7 modules"));
        let others = client.run_inline_on_sentinel("SENTINEL SENTINELS main").await;
        assert!(others.contains(" m1 $4 port $4 7802 ") && others.contains(" m2 $4 port $4 7803 "), "{others}");
        for command in ["SET k v", "FLUSHALL", "MULTI", "PUBLISH news 1"] {
            assert!(client.run_inline_on_sentinel(command).await.starts_with("-ERR unknown command"), "{command}");
        }
    });
}
