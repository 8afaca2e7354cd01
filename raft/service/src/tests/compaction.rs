//! No shard keeps its node's log from shrinking.

use std::time::Duration;

use steadfast_cluster::membership::changes::MembershipChangeRequest;
use tokio::time::{Instant, sleep};

use super::cross_shard::{bootstrap, call, leader_of, shard_of};
use super::{PATIENCE, with_seeded_hosts};

#[test]
fn a_former_leader_purges_what_it_had_kept_for_a_slow_follower() {
    with_seeded_hosts(1, 3, |hosts, fabric| async move {
        let [idle, busy, ..] = bootstrap(&hosts).await;
        sleep(PATIENCE).await;
        let (shard, value) = (shard_of(&hosts, idle), "v".repeat(200_000));
        let [leader, slow, successor] = [0, 1, 2].map(|offset| (leader_of(&hosts, shard) + offset) % 3);
        let replica = hosts[leader].node.inner.replicas.get(shard).expect("it leads");
        fabric.cut_link(&format!("m{leader}"), &format!("m{slow}"));
        for _ in 0..2 {
            call(&hosts[leader], &["SET", idle, &value]).await.expect("a majority is left");
            replica.request_snapshot().expect("none is queued").saved.await.expect("it runs").expect("it is saved");
        }
        let transfer =
            hosts[leader].node.admin().transfer_leader(shard, hosts[successor].node.id(), Instant::now() + PATIENCE);
        transfer.await.expect("the successor has all entries");
        fabric.heal_all();
        let before = replica.log().state();
        assert!(before.purged < before.floor, "the purge was to be postponed: {before:?}");
        // More than the segments that the log may use before it asks for snapshots.
        for _ in 0..55 {
            call(&hosts[successor], &["SET", busy, &value]).await.expect("all is well");
        }
        sleep(Duration::from_secs(2)).await;
        assert!(before.floor <= replica.log().state().purged, "{:?}", replica.log().state());
    });
}

/// A log that is full takes no entry of the next leader, so no newer snapshot can be made.
#[test]
fn a_former_leader_purges_although_it_applies_nothing_more() {
    with_seeded_hosts(1, 3, |hosts, fabric| async move {
        let [idle, busy, ..] = bootstrap(&hosts).await;
        sleep(PATIENCE).await;
        let (shard, value) = (shard_of(&hosts, idle), "v".repeat(200_000));
        let [leader, slow, successor] = [0, 1, 2].map(|offset| (leader_of(&hosts, shard) + offset) % 3);
        let transfer = |shard, to: usize| {
            hosts[leader].node.admin().transfer_leader(shard, hosts[to].node.id(), Instant::now() + PATIENCE)
        };
        transfer(shard_of(&hosts, busy), leader).await.expect("all is well");
        // Or it would take over from both ends of the link that is cut last.
        hosts[leader].run_change(&MembershipChangeRequest::Drain { node: hosts[slow].node.id() }).await;
        let replica = hosts[leader].node.inner.replicas.get(shard).expect("it leads");
        fabric.cut_link(&format!("m{leader}"), &format!("m{slow}"));
        for _ in 0..2 {
            call(&hosts[leader], &["SET", idle, &value]).await.expect("a majority is left");
            replica.request_snapshot().expect("none is queued").saved.await.expect("it runs").expect("it is saved");
        }
        let applied = replica.read_applied_state().position;
        let depose = async {
            while replica.is_leader() {
                replica.wait_leadership_change().await;
            }
            fabric.heal_all();
            fabric.cut_link(&format!("m{successor}"), &format!("m{leader}"));
        };
        drop(tokio::join!(tokio::time::timeout(Duration::from_millis(100), transfer(shard, successor)), depose));
        let before = replica.log().state();
        assert!(before.purged < before.floor, "the purge was to be postponed: {before:?}");
        for _ in 0..55 {
            call(&hosts[leader], &["SET", busy, &value]).await.expect("a majority is left");
        }
        sleep(Duration::from_secs(2)).await;
        assert_eq!(replica.read_applied_state().position, applied, "no entry was to arrive");
        assert!(before.floor <= replica.log().state().purged, "{:?}", replica.log().state());
    });
}
