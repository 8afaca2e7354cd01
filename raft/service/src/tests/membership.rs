//! Nodes come, go and take each other's place while keys are written.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use steadfast_cluster::membership::changes::{
    MembershipChangeError, MembershipChangeRequest, RedundantMembershipChange,
};
use steadfast_codec::types::{MembershipOperationId, Slot};
use steadfast_io::transport::exchange::{ClientPorts, LeaderEligibility};
use steadfast_state::entry::membership::MembershipOperationStep;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::ClusterMap;

use super::*;
use crate::node_groups::GroupRole;

/// Longest time that an operation may take in these tests.
const OPERATION_PATIENCE: Duration = Duration::from_secs(120);

impl SimHost {
    pub(super) async fn begin_change(
        &self,
        asked: &MembershipChangeRequest,
    ) -> Result<MembershipOperationId, MembershipChangeError> {
        let deadline = Instant::now() + PATIENCE;
        self.node.admin().begin_membership_change(asked, "a test", None, deadline).await.map(|begun| begun.operation)
    }

    /// Begins an operation and waits for its end.
    pub(super) async fn run_change(&self, asked: &MembershipChangeRequest) {
        let operation = self.begin_change(asked).await.unwrap_or_else(|why| panic!("{asked:?}: {why}"));
        self.wait_for_operation(operation).await;
    }

    /// Requests a change that is already in effect.
    async fn repeat_change(&self, asked: &MembershipChangeRequest) -> RedundantMembershipChange {
        let deadline = Instant::now() + PATIENCE;
        match self.node.admin().begin_membership_change(asked, "the same", None, deadline).await {
            Err(MembershipChangeError::AlreadyDone(already)) => *already,
            other => panic!("{asked:?}: {other:?}"),
        }
    }

    pub(super) async fn wait_for_operation(&self, operation: MembershipOperationId) {
        let ended = timeout(OPERATION_PATIENCE, async {
            loop {
                let progress = self.node.admin().operation_progress(operation).expect("it has begun");
                if let Some((_, failed)) = progress.record.ended {
                    return failed;
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
        let progress = || self.node.admin().operation_progress(operation);
        let failed = ended.await.unwrap_or_else(|_| panic!("it goes on: {:#?}", progress()));
        assert_eq!(failed, None);
    }

    fn node_ids(&self) -> BTreeSet<u32> {
        self.node.status().cluster().nodes.iter().map(|it| it.node.0).collect()
    }
}

fn add_node_request(host: usize) -> MembershipChangeRequest {
    MembershipChangeRequest::Add { peer: host_address(host) }
}

#[test]
fn a_cluster_grows_from_three_to_five_and_shrinks_again() {
    with_hosts(5, |hosts, _fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        for number in 0..60 {
            hosts[0].put(number).await.expect("it serves");
        }
        hosts[0].run_change(&add_node_request(3)).await;
        hosts[1].run_change(&add_node_request(4)).await;
        assert_eq!(hosts[4].node_ids(), BTreeSet::from([1, 2, 3, 4, 5]));
        assert_every_shard_serves(&hosts, 6).await;
        let replicas = |host: &SimHost| host.node.status().cluster().shards.len() - 1;
        let counts: Vec<usize> = hosts.iter().map(replicas).collect();
        assert!(counts.iter().all(|count| (3..=4).contains(count)), "{counts:?}");

        for node in [1, 3] {
            hosts[4].run_change(&MembershipChangeRequest::Remove { node: NodeId(node) }).await;
        }
        assert_eq!(hosts[4].node_ids(), BTreeSet::from([2, 4, 5]));
        let told = timeout(PATIENCE, hosts[0].node.wait_for_failure()).await.expect("it hears that it left");
        assert!(told.contains("removed from the cluster"), "{told}");
        assert!(hosts[0].node.is_removed() && !hosts[1].node.is_removed());
        for number in 0..60 {
            let found = get_value(&hosts[3], &format!("key {number}")).await;
            assert!(found.is_some(), "key {number} is lost");
        }
    });
}

#[test]
fn dead_node_is_replaced_by_a_new_node_at_the_same_address() {
    with_hosts(3, |mut hosts, fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        for number in 0..20 {
            hosts[0].put(number).await.expect("it serves");
        }
        // Its disk is lost, and a new one is at the same place.
        hosts.remove(2).crash().await;
        hosts.push(start_host(&fabric, 2).await);
        let refused = hosts[0].begin_change(&add_node_request(2)).await.expect_err("n3 was there");
        assert!(refused.to_string().contains("steadfast node replace 3 --with m2:7401"), "{refused}");
        hosts[0].run_change(&MembershipChangeRequest::Replace { node: NodeId(3), peer: host_address(2) }).await;
        assert_eq!(hosts[2].node_ids(), BTreeSet::from([1, 2, 4]));
        hosts[2].wait_for_all_replicas(6).await;
        assert_every_shard_serves(&hosts, 6).await;
    });
}

#[test]
fn removed_node_learns_of_its_removal_from_newer_nodes() {
    with_hosts(4, |mut hosts, fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        let third = hosts.remove(2).crash().await;
        hosts[0].run_change(&MembershipChangeRequest::Replace { node: NodeId(3), peer: host_address(3) }).await;
        for (host, node) in [(0, NodeId(1)), (1, NodeId(2))] {
            hosts.remove(0).crash().await;
            hosts.push(start_host(&fabric, host).await);
            sleep(PATIENCE).await;
            let asked = &hosts[1 - host];
            asked.run_change(&MembershipChangeRequest::Replace { node, peer: host_address(host) }).await;
        }
        let third = start_host_on_disk(&fabric, 2, third, &host_address(2)).await.expect("it starts again");
        timeout(PATIENCE, third.node.wait_for_failure()).await.expect("it is told");
        assert!(third.node.is_removed());
    });
}

/// Only nodes that it has never heard of can tell it what it has missed.
#[test]
fn node_rejoins_after_all_others_were_replaced() {
    with_hosts(5, |mut hosts, fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        assert_every_shard_serves(&hosts[..3], 6).await;
        let third = hosts.remove(2).crash().await;
        hosts[1].run_change(&MembershipChangeRequest::Replace { node: NodeId(1), peer: host_address(3) }).await;
        hosts[2].run_change(&MembershipChangeRequest::Replace { node: NodeId(2), peer: host_address(4) }).await;
        let third = start_host_on_disk(&fabric, 2, third, &host_address(2)).await.expect("it starts again");
        let current = BTreeSet::from([3, 4, 5]);
        let told = timeout(PATIENCE, async {
            while third.node_ids() != current {
                sleep(Duration::from_millis(50)).await;
            }
        });
        told.await.unwrap_or_else(|_| panic!("it still knows {:?}", third.node_ids()));
        third.wait_for_all_replicas(6).await;
        // One of the new ones may go now: the third counts again.
        hosts.remove(3).crash().await;
        third.put(1).await.expect("two of three are enough");
    });
}

#[test]
fn node_without_a_map_uses_the_peers_in_its_claim() {
    with_hosts(3, |hosts, _fabric| async move {
        let is_news = |node| hosts[1].node.inner.membership.is_node_id_beyond_known_map(NodeId(node));
        assert!(!is_news(4), "it belongs to nobody");
        hosts[1].accept_claim(&claim_for_host(7, 1, &[0, 1, 2])).await;
        assert!(!hosts[1].node.inner.ctx.routing_table().has_cluster_map());
        assert_eq!([1, 3, 4].map(is_news), [false, false, true]);
    });
}

#[test]
fn drain_ends_only_after_leadership_is_handed_over() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        assert_every_shard_serves(&hosts, 6).await;
        let drained = hosts[0].node.inner.ctx.node_id();
        let led = || hosts[0].node.inner.monitor.shards_led_by(drained);
        assert!(!led().is_empty(), "it leads its share");
        hosts[1].run_change(&MembershipChangeRequest::Drain { node: drained }).await;
        assert_eq!(led(), [], "it leads nothing");
        assert_every_shard_serves(&hosts, 6).await;
        hosts[1].run_change(&MembershipChangeRequest::Undrain { node: drained }).await;
        let returned = timeout(PATIENCE, async {
            while led().is_empty() {
                sleep(Duration::from_millis(100)).await;
            }
        });
        returned.await.expect("its shards return");
    });
}

/// Right after an election the others have yet to hear that the node leads.
#[test]
fn drain_does_not_end_on_stale_leader_reports() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        for host in &hosts[1..] {
            let node = host.node.inner.ctx.node_id();
            let leads = || host.node.inner.monitor.shards_led_by(node);
            timeout(PATIENCE, async {
                while leads().is_empty() {
                    sleep(Duration::from_millis(10)).await;
                }
            })
            .await
            .expect("it gets its share");
            hosts[0].run_change(&MembershipChangeRequest::Drain { node }).await;
            assert_eq!(leads(), [], "{node}");
            hosts[0].run_change(&MembershipChangeRequest::Undrain { node }).await;
        }
    });
}

#[test]
fn replacement_keeps_the_old_node_when_the_new_one_leaves() {
    with_hosts(5, |hosts, _fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        hosts[0].run_change(&add_node_request(3)).await;
        hosts[0].run_change(&MembershipChangeRequest::Pause).await;
        let replace = MembershipChangeRequest::Replace { node: NodeId(3), peer: host_address(4) };
        let replacing = hosts[0].begin_change(&replace).await.expect("it is free");
        let gone = MembershipChangeRequest::Remove { node: NodeId(5) };
        let removed = timeout(PATIENCE, async {
            while hosts[0].begin_change(&gone).await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        });
        removed.await.expect("it joins, and may go");
        let ended = timeout(PATIENCE, async {
            loop {
                let record = hosts[0].node.admin().operation_progress(replacing).expect("it has begun").record;
                match record.ended {
                    Some((_, failed)) => return failed,
                    None => sleep(Duration::from_millis(50)).await,
                }
            }
        });
        let failed = ended.await.expect("it ends").expect("nobody took the place");
        assert!(failed.contains("was removed"), "{failed}");
        hosts[0].run_change(&MembershipChangeRequest::Resume).await;
        assert_eq!(hosts[0].node_ids(), BTreeSet::from([1, 2, 3, 4]));
        assert_every_shard_serves(&hosts[..4], 6).await;
    });
}

#[test]
fn invalid_membership_changes_are_refused_and_change_nothing() {
    with_hosts(5, |hosts, _fabric| async move {
        let refused = hosts[0].begin_change(&add_node_request(3)).await.expect_err("there is no cluster");
        assert_eq!(refused, MembershipChangeError::NoCluster);
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        let gone = MembershipChangeRequest::Remove { node: NodeId(3) };
        let itself = MembershipChangeRequest::Replace { node: NodeId(3), peer: host_address(2) };
        let nobody = MembershipChangeRequest::Add { peer: PeerAddress("nowhere:7401".into()) };
        for (asked, words) in [
            (&gone, "it needs 3 nodes, and 2 would be left"),
            (&MembershipChangeRequest::Remove { node: NodeId(9) }, "there is no node n9; the cluster has n1, n2, n3"),
            (&itself, "m2:7401 is n3 itself"),
            (&nobody, "start the new node there first"),
            (&MembershipChangeRequest::Remove { node: NodeId(0) }, "there is no node n0"),
            (
                &MembershipChangeRequest::Replace { node: NodeId(3), peer: host_address(1) },
                "m1:7401 is already n2 of this cluster",
            ),
        ] {
            let refused = hosts[0].begin_change(asked).await.expect_err("it makes no sense").to_string();
            assert!(refused.contains(words), "{asked:?}: {refused}");
        }
        assert_eq!(hosts[0].node.admin().membership_operations().len(), 0, "nothing has begun");

        // A plan that was overtaken is void.
        let deadline = Instant::now() + PATIENCE;
        let plan = hosts[0]
            .node
            .admin()
            .plan_membership_change(&add_node_request(3), None, deadline)
            .await
            .expect("it is free");
        hosts[1].run_change(&add_node_request(4)).await;
        // So is one that has begun, whatever a second time would come to.
        for asked in [add_node_request(3), add_node_request(4)] {
            let late =
                hosts[0].node.admin().begin_membership_change(&asked, "", Some(plan.map_version), deadline).await;
            assert!(matches!(late, Err(MembershipChangeError::Outdated { .. })), "{late:?}");
        }
        assert_eq!(hosts[1].node_ids(), BTreeSet::from([1, 2, 3, 4]), "no id was spent on a refusal");
    });
}

#[test]
fn repeated_membership_change_request_is_idempotent() {
    with_hosts(5, |hosts, _fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        let first = NodeId(1);
        for (asked, why) in [
            (MembershipChangeRequest::Undrain { node: first }, "n1 is not drained"),
            (MembershipChangeRequest::Resume, "placement is not paused"),
            (add_node_request(1), "m1:7401 is already n2 of this cluster"),
        ] {
            let already = hosts[0].repeat_change(&asked).await;
            assert_eq!((already.why.as_str(), already.operation), (why, None), "it never was");
        }
        let replace = MembershipChangeRequest::Replace { node: NodeId(2), peer: host_address(4) };
        for (asked, before, after) in [
            (add_node_request(3), "n4 at m3:7401 is already joining", "m3:7401 is already n4 of this cluster"),
            (replace, "n5 at m4:7401 is already replacing n2", "n5 at m4:7401 has already replaced n2"),
            (MembershipChangeRequest::Drain { node: first }, "n1 is already drained", "n1 is already drained"),
            (MembershipChangeRequest::Remove { node: first }, "n1 is already leaving", "n1 has already left"),
            (MembershipChangeRequest::Pause, "placement is already paused", "placement is already paused"),
        ] {
            let begun = hosts[2].begin_change(&asked).await.expect("it is the first time");
            // By way of another member, too: each goes by the newest map.
            let other = if hosts[3].node_ids().is_empty() { &hosts[0] } else { &hosts[3] };
            let again = other.repeat_change(&asked).await;
            assert_eq!(again.why, before);
            assert_eq!(again.operation.map(|it| it.operation), Some(begun));
            if let MembershipChangeRequest::Replace { .. } = asked {
                let replacement = other.repeat_change(&add_node_request(4)).await;
                assert_eq!(replacement.operation.map(|it| it.operation), Some(begun), "{}", replacement.why);
            }
            hosts[2].wait_for_operation(begun).await;
            let again = hosts[2].repeat_change(&asked).await;
            let found = again.operation.expect("it is remembered");
            assert_eq!((again.why.as_str(), found.operation), (after, begun));
            assert!(found.record.ended.is_some() && found.changes_left == 0, "{found:?}");
        }
        assert_eq!(hosts[2].node.admin().membership_operations().len(), 5, "the history has each once");
    });
}

/// Gives the shard's replica on one host to another.
async fn move_replica(hosts: &[SimHost], from: usize, to: usize) {
    let me = |host: usize| hosts[host].node.inner.ctx.node_id();
    let moved = timeout(PATIENCE, async {
        loop {
            let inner = &hosts[to].node.inner;
            let (at, replicas) = (
                inner.ctx.routing_table().version(),
                inner.ctx.routing_table().cluster_map().current_and_pending_replicas(SHARD),
            );
            let nodes = replicas.iter().map(|replica| replica.node());
            let nodes = nodes.map(|node| if node == me(from) { me(to) } else { node }).collect();
            let decision = Box::new(MembershipOperationStep::Place { shard: SHARD, nodes });
            let place = MetaCommand::Decide { at, decision };
            if matches!(inner.router.change_map(place, Instant::now() + PATIENCE).await, Ok((_, true))) {
                return;
            }
            sleep(Duration::from_millis(50)).await;
        }
    });
    moved.await.expect("it may go there");
}

#[test]
fn leftover_snapshots_of_removed_replicas_are_erased_at_start() {
    with_hosts(4, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let has = |host: &SimHost| host.node.inner.replicas.get(SHARD).is_some();
        let from = hosts.iter().position(has).expect("three have it");
        let to = hosts.iter().position(|host| !has(host)).expect("one has not");
        hosts[from].put(1).await.expect("it serves");
        let saved = hosts[from].node.admin().take_snapshot(SHARD, Instant::now() + PATIENCE).await;
        saved.expect("there is room");
        // It erases the log, then fails with the snapshots: what a crash between the two leaves.
        hosts[from].keeps_snapshots.store(true, Ordering::Relaxed);
        move_replica(&hosts, from, to).await;
        let group = GroupId::first_attempt(SHARD);
        let log = |host: &SimHost| host.node.inner.ctx.directory.wal().group_log(group).state().last;
        let snapshots = |host: &SimHost| host.node.inner.ctx.io.snapshots.list(group);
        let cut_off = timeout(PATIENCE, async {
            while log(&hosts[from]).is_some() {
                sleep(Duration::from_millis(10)).await;
            }
        });
        cut_off.await.expect("the log is erased");
        let crashed = hosts.remove(from).crash_and_restart(&fabric, from).await;
        assert_ne!(snapshots(&crashed).expect("the disk answers"), [], "they were left");
        let erased = timeout(PATIENCE, async {
            while !snapshots(&crashed).expect("the disk answers").is_empty() {
                sleep(Duration::from_millis(10)).await;
            }
        });
        erased.await.expect("nothing stays");
        crashed.put(2).await.expect("it serves");
    });
}

/// A cluster of three with keys, and a fourth host whose disk fills after it was accepted.
async fn add_node_with_full_disk(hosts: &[SimHost]) -> MembershipOperationId {
    hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
    for number in 0..200 {
        hosts[number % 3].put(number).await.expect("it serves");
    }
    let set_free_bytes = async |bytes| {
        hosts[3].machine.disk.set_free_bytes(bytes);
        // The node looks once in a while, and tells the others later.
        sleep(PATIENCE).await;
    };
    set_free_bytes(50_000).await;
    let refusal = hosts[0].begin_change(&add_node_request(3)).await.expect_err("it has no room").to_string();
    assert!(refusal.contains("the disk of the new node has 48.8KiB free"), "{refusal}");
    set_free_bytes(64 << 20).await;
    hosts[0].run_change(&MembershipChangeRequest::Pause).await;
    let adding = hosts[0].begin_change(&add_node_request(3)).await.expect("it is free");
    set_free_bytes(50_000).await;
    hosts[0].run_change(&MembershipChangeRequest::Resume).await;
    for number in 0..20 {
        hosts[number % 3].put(number).await.expect("the others have room");
        sleep(Duration::from_millis(500)).await;
    }
    let progress = hosts[0].node.admin().operation_progress(adding).expect("it has begun");
    assert_eq!(progress.record.ended, None, "it has nothing of its share");
    let waits_for = progress.stall_reason.expect("it says so");
    assert!(waits_for.starts_with("n4 gets no replicas because its disk"), "{waits_for}");
    adding
}

#[test]
#[ignore = "slow"]
fn new_node_gets_replicas_only_once_its_disk_has_room() {
    with_hosts(4, |hosts, _fabric| async move {
        let adding = add_node_with_full_disk(&hosts).await;
        hosts[3].machine.disk.set_free_bytes(64 << 20);
        hosts[0].wait_for_operation(adding).await;
        assert!(1 < hosts[3].node.status().cluster().shards.len(), "it has its share");
        assert_every_shard_serves(&hosts, 6).await;
    });
}

#[test]
fn new_node_with_a_full_disk_can_be_removed_again() {
    with_hosts(4, |hosts, _fabric| async move {
        add_node_with_full_disk(&hosts).await;
        hosts[0].run_change(&MembershipChangeRequest::Remove { node: NodeId(4) }).await;
        assert_eq!(hosts[0].node_ids(), BTreeSet::from([1, 2, 3]));
        assert_every_shard_serves(&hosts[..3], 6).await;
    });
}

/// Returns a map in which shard 1 is moving to the node that lacks it, and that node.
fn map_with_move_to_new_node(map: &ClusterMap) -> (ClusterMap, NodeId) {
    let shard = ShardId(1);
    let mut nodes: Vec<_> = map.current_and_pending_replicas(shard).iter().map(|replica| replica.node()).collect();
    let newcomer = map.nodes().keys().find(|node| !nodes.contains(node));
    let newcomer = *newcomer.expect("it has three of four");
    nodes[2] = newcomer;
    let decision = Box::new(MembershipOperationStep::Place { shard, nodes });
    let place = MetaCommand::Decide { at: map.version(), decision };
    (map.preview(&place).expect("it may go there"), newcomer)
}

#[test]
fn replica_move_to_a_full_disk_is_rolled_back_once() {
    with_hosts(4, |hosts, _fabric| async move {
        let deadline = Instant::now() + Duration::from_secs(10);
        let founded = hosts[0].node.admin().init_cluster(bootstrap_request(&[0, 1, 2, 3]), deadline).await;
        founded.expect("all are free");
        let leads = |host: &&SimHost| host.node.inner.replicas.get(ShardId::META).is_some_and(|it| it.is_leader());
        let leader = &hosts.iter().find(leads).expect("founding elects one").node.inner;
        let change_to_cancel = |map: &ClusterMap| leader.membership.change_to_cancel(map, Instant::now());

        let (map, newcomer) = map_with_move_to_new_node(leader.ctx.routing_table().cluster_map());
        assert_eq!(change_to_cancel(&map), None, "it has room");
        leader.leaders.record_peer_status(newcomer, LeaderEligibility::DiskFull, &[]);
        let take_back = MembershipOperationStep::RollBack { shard: ShardId(1) };
        assert_eq!(change_to_cancel(&map), Some(take_back.clone()));
        let decided = MetaCommand::Decide { at: map.version(), decision: Box::new(take_back) };
        let after = map.preview(&decided).expect("nobody has voted yet");
        assert_eq!(change_to_cancel(&after), None, "that was said");
    });
}

#[test]
fn replica_that_leaves_redirects_the_clients_that_still_take_it_for_the_master() {
    with_hosts(4, |hosts, _fabric| async move {
        for host in &hosts {
            host.node.status().set_advertised_client_ports(ClientPorts { http: 7301, redis_cluster: Some(7601) });
        }
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        sleep(PATIENCE).await;
        let role = |host: &SimHost| host.node.role_for_slot(Slot::for_key_bytes(b"key"));
        let leaving = hosts.iter().find(|host| role(host) == GroupRole::Replica).expect("the group has replicas");
        let replace = MembershipChangeRequest::Replace { node: leaving.node.id(), peer: host_address(3) };
        leaving.begin_change(&replace).await.expect("the new node is free");
        assert_eq!(role(leaving), GroupRole::RedirectingReplica);
    });
}
