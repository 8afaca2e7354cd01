//! What nodes know of each other without asking.

use steadfast_cluster::status::reports::PeerReports;
use steadfast_io::transport::exchange::{PeerStatusMessage, ReplicaReport};
use steadfast_raft::node::api::NodeReport;

use super::*;

/// Time in which every node has told all others how it is.
const TOLD: Duration = Duration::from_secs(3);

async fn wait_for_all_hosts(hosts: &[SimHost]) {
    hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
    for host in hosts {
        host.wait_for_all_replicas(6).await;
    }
    assert_every_shard_serves(hosts, 6).await;
    sleep(TOLD).await;
}

fn led_shard_count(facts: &NodeReport) -> usize {
    facts.replicas.iter().filter(|replica| replica.is_confirmed_leader).count()
}

#[test]
fn every_node_has_status_reports_of_all_others() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[1].machine.disk.set_free_bytes(1 << 30);
        wait_for_all_hosts(&hosts).await;
        let held = |facts: &NodeReport| {
            let replicas = facts.replicas.iter();
            replicas.map(|it| (it.replica, it.role, it.bytes, it.keys)).collect::<Vec<_>>()
        };
        let own = hosts.iter().enumerate().map(|(index, host)| held(&host.node.status().node_reports()[index]));
        let own: Vec<_> = own.collect();
        for host in &hosts {
            let nodes = host.node.status().node_reports();
            assert_eq!(nodes.iter().map(held).collect::<Vec<_>>(), own);
            assert_eq!(nodes.iter().map(led_shard_count).sum::<usize>(), 7, "{nodes:?}");
            for (index, facts) in nodes.iter().enumerate() {
                assert_eq!(facts.node, NodeId(u32::try_from(index + 1).expect("few")));
                assert_eq!((&*facts.zone, &*facts.build), (&*format!("z{index}"), BUILD_VERSION));
                assert!(facts.is_recently_received() && facts.lag_entries == Some(0), "{facts:?}");
                assert!(facts.disk_free_bytes < facts.disk_total_bytes, "{facts:?}");
            }
            assert!(nodes[1].disk_free_bytes < 1 << 30, "{nodes:?}");
            let shards = host.node.status().shard_reports();
            assert_eq!(shards.len(), 7, "{shards:?}");
            for shard in shards {
                let of = |it: &&ReplicaReport| it.role == steadfast_codec::types::ReplicaRole::Leader;
                let told: Vec<_> = shard.replicas.iter().filter_map(|it| it.2.as_ref()).collect();
                let leader = told.iter().copied().find(of).map(|it| it.replica.node());
                assert_eq!((told.len(), shard.leader), (3, leader), "{shard:?}");
            }
        }
    });
}

#[test]
fn cluster_map_records_the_zones_that_nodes_announce() {
    with_hosts(4, |mut hosts, fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        let asked = changes::MembershipChangeRequest::Add { peer: host_address(3) };
        let begun =
            hosts[1].node.admin().begin_membership_change(&asked, "a test", None, Instant::now() + PATIENCE).await;
        begun.expect("it is free");
        for host in &hosts {
            host.wait_for_zones(&["z0", "z1", "z2", "z3"]).await;
        }
        // Nobody is asked to say it again after a start elsewhere.
        let disk = hosts.remove(1).crash().await;
        let odd = SimHostOptions { zone: Some("attic"), ..SimHostOptions::default() };
        let moved = start_host_with_options(&fabric, 1, disk, &host_address(1), odd).await.expect("it starts");
        hosts[0].wait_for_zones(&["z0", "attic", "z2", "z3"]).await;
        // Nor is it forgotten where it is not said again, unless that is meant.
        let disk = moved.crash().await;
        let silent = SimHostOptions { is_silent_of_zone: true, ..SimHostOptions::default() };
        let moved = start_host_with_options(&fabric, 1, disk, &host_address(1), silent).await.expect("it starts");
        moved.wait_until_ready().await;
        sleep(PATIENCE).await;
        hosts[0].wait_for_zones(&["z0", "attic", "z2", "z3"]).await;
        for host in [&hosts[0], &moved] {
            assert_eq!(host.node.status().node_reports()[1].zone, "attic");
        }
        let disk = moved.crash().await;
        let odd = SimHostOptions { zone: Some(""), ..SimHostOptions::default() };
        let _moved = start_host_with_options(&fabric, 1, disk, &host_address(1), odd).await.expect("it starts");
        hosts[0].wait_for_zones(&["z0", "", "z2", "z3"]).await;
    });
}

impl SimHost {
    /// Waits until the map has the nodes in these zones.
    async fn wait_for_zones(&self, zones: &[&str]) {
        let known = timeout(PATIENCE, async {
            loop {
                let table = self.node.inner.ctx.routing_table();
                if table.cluster_map().nodes().values().map(|record| &*record.zone).eq(zones.iter().copied()) {
                    return;
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
        let map = || self.node.inner.ctx.routing_table();
        assert!(known.await.is_ok(), "not in {zones:?}: {:?}", map().cluster_map().nodes());
    }
}

#[test]
fn last_report_of_a_silent_node_is_kept_and_ages() {
    with_hosts(3, |mut hosts, _fabric| async move {
        wait_for_all_hosts(&hosts).await;
        hosts.pop().expect("there are three").crash().await;
        sleep(limits::PEER_SILENCE_MAX).await;
        assert_every_shard_serves(&hosts, 6).await;
        sleep(TOLD).await;
        for host in &hosts {
            let nodes = host.node.status().node_reports();
            let gone = &nodes[2];
            assert!(!gone.is_recently_received() && gone.heard_ms_ago.is_some_and(|ms| 5_000 < ms), "{gone:?}");
            assert_eq!((&*gone.zone, gone.replicas.len()), ("z2", 7));
            assert!(gone.lag_entries.is_some_and(|lag| 0 < lag), "the leaders know: {gone:?}");
            assert_eq!(nodes[..2].iter().map(led_shard_count).sum::<usize>(), 7, "{nodes:?}");
        }
        // Without a majority nobody leads, and a node still has an answer.
        hosts.pop().expect("there are two").crash().await;
        sleep(limits::PEER_SILENCE_MAX).await;
        let nodes = hosts[0].node.status().node_reports();
        assert_eq!((nodes.len(), led_shard_count(&nodes[0]), nodes[0].lag_entries), (3, 0, None), "{nodes:?}");
    });
}

#[test]
fn unopenable_replica_is_reported_to_peers() {
    with_hosts(3, |mut hosts, fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        let disk = hosts.remove(2).crash().await;
        let unreadable = Some((ShardId(4), io::ErrorKind::Other));
        let odd = SimHostOptions { unreadable, ..SimHostOptions::default() };
        hosts.push(start_host_with_options(&fabric, 2, disk, &host_address(2), odd).await.expect("it starts"));
        sleep(PATIENCE).await;
        let roles = hosts[0].node.status().node_reports()[2].replicas.iter().map(|it| it.role).collect::<Vec<_>>();
        let halted: Vec<_> = roles.iter().map(|role| *role == steadfast_codec::types::ReplicaRole::Halted).collect();
        assert_eq!(halted, [false, false, false, false, true, false, false]);
    });
}

#[tokio::test(start_paused = true)]
async fn oldest_peer_status_report_is_evicted_first() {
    let peer_reports = PeerReports::default();
    let nodes = 1..=u32::try_from(limits::NODES_MAX).expect("few") + 1;
    for node in nodes.clone().rev() {
        peer_reports.record_report(NodeId(node), &PeerStatusMessage::default());
        sleep(Duration::from_millis(1)).await;
    }
    let gone: Vec<_> = nodes.filter(|node| !peer_reports.has_report_from(NodeId(*node))).collect();
    assert_eq!(gone, [101]);
}

#[test]
fn longer_timers_are_advised_only_if_no_majority_is_near() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let wants_timers = |host: &SimHost| {
            host.node.status().measurements().round_trips.iter().any(|it| it.timers_wanted_ms.is_some())
        };
        // One slow link, then one node whose links are slow, then three.
        for (from, to, is_advised) in [("m0", "m1", false), ("m0", "m2", false), ("m1", "m2", true)] {
            fabric.set_link_delay(from, to, Duration::from_millis(300));
            sleep(2 * PATIENCE).await;
            assert_eq!(hosts.iter().any(wants_timers), is_advised, "after the link from {from} to {to}");
        }
    });
}
