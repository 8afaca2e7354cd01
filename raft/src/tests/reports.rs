//! What nodes know of each other without asking.

use super::*;
use crate::cluster::status::reports::PeerReports;
use crate::node::api::NodeFacts;
use crate::transport::exchange::{Exchange, ReplicaFacts};

/// Time in which every node has told all others how it is.
const TOLD: Duration = Duration::from_secs(3);

async fn whole(hosts: &[Host]) {
    hosts[0].init(&[0, 1, 2]).await.expect("all are free");
    for host in hosts {
        host.whole(6).await;
    }
    every_shard_serves(hosts, 6).await;
    sleep(TOLD).await;
}

fn led(facts: &NodeFacts) -> usize {
    facts.replicas.iter().filter(|replica| replica.leads).count()
}

#[test]
fn every_node_knows_how_all_others_are() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[1].disk.fill(1 << 30);
        whole(&hosts).await;
        let held = |facts: &NodeFacts| {
            let replicas = facts.replicas.iter();
            replicas.map(|it| (it.replica, it.role, it.bytes, it.keys)).collect::<Vec<_>>()
        };
        let own = hosts.iter().enumerate().map(|(index, host)| held(&host.node.facts()[index]));
        let own: Vec<_> = own.collect();
        for host in &hosts {
            let nodes = host.node.facts();
            assert_eq!(nodes.iter().map(held).collect::<Vec<_>>(), own);
            assert_eq!(nodes.iter().map(led).sum::<usize>(), 7, "{nodes:?}");
            for (index, facts) in nodes.iter().enumerate() {
                assert_eq!(facts.node, NodeId(u32::try_from(index + 1).expect("few")));
                assert_eq!((&*facts.zone, &*facts.build), (&*format!("z{index}"), BUILD));
                assert!(facts.is_fresh() && facts.lag_entries == Some(0), "{facts:?}");
                assert!(facts.disk_free_bytes < facts.disk_total_bytes, "{facts:?}");
            }
            assert!(nodes[1].disk_free_bytes < 1 << 30, "{nodes:?}");
            let shards = host.node.shards();
            assert_eq!(shards.len(), 7, "{shards:?}");
            for shard in shards {
                let of = |it: &&ReplicaFacts| it.role == steadfast_codec::types::Role::Leader;
                let told: Vec<_> = shard.replicas.iter().filter_map(|it| it.2.as_ref()).collect();
                let leader = told.iter().copied().find(of).map(|it| it.replica.node());
                assert_eq!((told.len(), shard.leader), (3, leader), "{shard:?}");
            }
        }
    });
}

#[test]
fn the_map_learns_where_nodes_are() {
    with_hosts(4, |mut hosts, fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        let asked = changes::ChangeRequest::Add { peer: address(3) };
        let begun = hosts[1].node.begin(&asked, "a test", None, Instant::now() + PATIENCE).await;
        begun.expect("it is free");
        for host in &hosts {
            host.in_zones(&["z0", "z1", "z2", "z3"]).await;
        }
        // Nobody is asked to say it again after a start elsewhere.
        let disk = hosts.remove(1).stop().await;
        let odd = Oddity { zone: Some("attic"), ..Oddity::default() };
        let moved = start_odd(&fabric, 1, disk, &address(1), odd).await.expect("it starts");
        hosts[0].in_zones(&["z0", "attic", "z2", "z3"]).await;
        // Nor is it forgotten where it is not said again, unless that is meant.
        let disk = moved.stop().await;
        let silent = Oddity { is_silent_of_zone: true, ..Oddity::default() };
        let moved = start_odd(&fabric, 1, disk, &address(1), silent).await.expect("it starts");
        moved.ready().await;
        sleep(PATIENCE).await;
        hosts[0].in_zones(&["z0", "attic", "z2", "z3"]).await;
        for host in [&hosts[0], &moved] {
            assert_eq!(host.node.facts()[1].zone, "attic");
        }
        let disk = moved.stop().await;
        let odd = Oddity { zone: Some(""), ..Oddity::default() };
        let _moved = start_odd(&fabric, 1, disk, &address(1), odd).await.expect("it starts");
        hosts[0].in_zones(&["z0", "", "z2", "z3"]).await;
    });
}

impl Host {
    /// Waits until the map has the nodes in these zones.
    async fn in_zones(&self, zones: &[&str]) {
        let known = timeout(PATIENCE, async {
            loop {
                let table = self.node.inner.ctx.table();
                if table
                    .meta()
                    .nodes()
                    .values()
                    .map(|record| &*record.zone)
                    .eq(zones.iter().copied())
                {
                    return;
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
        let map = || self.node.inner.ctx.table();
        assert!(known.await.is_ok(), "not in {zones:?}: {:?}", map().meta().nodes());
    }
}

#[test]
fn what_a_silent_node_told_stays_and_grows_old() {
    with_hosts(3, |mut hosts, _fabric| async move {
        whole(&hosts).await;
        hosts.pop().expect("there are three").stop().await;
        sleep(limits::PEER_SILENCE_MAX).await;
        every_shard_serves(&hosts, 6).await;
        sleep(TOLD).await;
        for host in &hosts {
            let nodes = host.node.facts();
            let gone = &nodes[2];
            assert!(!gone.is_fresh() && gone.heard_ms_ago.is_some_and(|ms| 5_000 < ms), "{gone:?}");
            assert_eq!((&*gone.zone, gone.replicas.len()), ("z2", 7));
            assert!(gone.lag_entries.is_some_and(|lag| 0 < lag), "the leaders know: {gone:?}");
            assert_eq!(nodes[..2].iter().map(led).sum::<usize>(), 7, "{nodes:?}");
        }
        // Without a majority nobody leads, and a node still has an answer.
        hosts.pop().expect("there are two").stop().await;
        sleep(limits::PEER_SILENCE_MAX).await;
        let nodes = hosts[0].node.facts();
        assert_eq!((nodes.len(), led(&nodes[0]), nodes[0].lag_entries), (3, 0, None), "{nodes:?}");
    });
}

#[test]
fn a_replica_that_cannot_be_opened_is_told_of() {
    with_hosts(3, |mut hosts, fabric| async move {
        hosts[0].init(&[0, 1, 2]).await.expect("all are free");
        let disk = hosts.remove(2).stop().await;
        let unreadable = Some((ShardId(4), io::ErrorKind::Other));
        let odd = Oddity { unreadable, ..Oddity::default() };
        hosts.push(start_odd(&fabric, 2, disk, &address(2), odd).await.expect("it starts"));
        sleep(PATIENCE).await;
        let roles = hosts[0].node.facts()[2].replicas.iter().map(|it| it.role).collect::<Vec<_>>();
        let halted: Vec<_> =
            roles.iter().map(|role| *role == steadfast_codec::types::Role::Halted).collect();
        assert_eq!(halted, [false, false, false, false, true, false, false]);
    });
}

#[tokio::test(start_paused = true)]
async fn who_told_longest_ago_is_forgotten_first() {
    let peer_reports = PeerReports::default();
    let nodes = 1..=u32::try_from(limits::NODES_MAX).expect("few") + 1;
    for node in nodes.clone().rev() {
        peer_reports.hear(NodeId(node), &Exchange::default());
        sleep(Duration::from_millis(1)).await;
    }
    let gone: Vec<_> = nodes.filter(|node| !peer_reports.knows(NodeId(*node))).collect();
    assert_eq!(gone, [101]);
}
