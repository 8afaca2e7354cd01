//! Nodes form a cluster, join it and replace their former selves, while nobody types a command.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use steadfast_cluster::membership::changes::MembershipChangeRequest;
use steadfast_state::machine::meta::NodePhase;

use super::*;

/// Long enough for a cluster to form several times.
const QUIET_TIME: Duration = Duration::from_secs(20);
const REPLACE_AFTER: Duration = Duration::from_secs(40);
const THREE: Formation = Formation { size: 3, shards: None, replace_after: Some(REPLACE_AFTER) };

fn forming() -> SimHostOptions {
    SimHostOptions { seeds: &[0, 1, 2], formation: Some(THREE), ..Default::default() }
}

async fn start_on(fabric: &SimNetwork, host: usize, disk: SimDisk) -> SimHost {
    start_host_with_options(fabric, host, disk, &host_address(host), forming()).await.expect("it starts")
}

async fn lose_disk(hosts: &mut Vec<SimHost>, fabric: &SimNetwork, host: usize) {
    hosts.remove(host).crash().await;
    hosts.insert(host, start_fresh_host(fabric, host, forming()).await);
}

fn members_seen_by(host: &SimHost) -> BTreeSet<NodeId> {
    host.node.status().cluster().nodes.iter().map(|it| it.node).collect()
}

/// Waits until the hosts, and no others, are the ready members of one cluster. Returns its id.
async fn wait_for_cluster_of(hosts: &[SimHost]) -> ClusterId {
    let is_settled = |host: &SimHost| {
        members_seen_by(host) == hosts.iter().map(|it| it.node.id()).collect()
            && host.node.status().why_not_ready().is_none()
            && host.node.admin().membership_operations().iter().all(|it| it.record.ended.is_some())
    };
    let begun = Instant::now();
    while !hosts.iter().all(is_settled) {
        let states = || hosts.iter().map(|it| (it.node.id(), members_seen_by(it), it.node.status().why_not_ready()));
        assert!(begun.elapsed() < 6 * QUIET_TIME, "{:#?}", Vec::from_iter(states()));
        sleep(Duration::from_millis(100)).await;
    }
    let clusters = Vec::from_iter(BTreeSet::from_iter(hosts.iter().filter_map(|it| it.node.cluster_id())));
    assert_eq!(clusters.len(), 1);
    clusters[0]
}

async fn form_with_a_key(fabric: &SimNetwork) -> (Vec<SimHost>, ClusterId) {
    let hosts = start_fresh_hosts(fabric, 3, forming()).await;
    let cluster = wait_for_cluster_of(&hosts).await;
    hosts[0].put(1).await.expect("it serves");
    (hosts, cluster)
}

#[track_caller]
fn assert_waits(host: &SimHost, words: &str) {
    let why = host.node.status().why_not_ready().unwrap_or_default();
    assert!(host.node.cluster_id().is_none() && why.contains(words), "{why}");
}

#[test]
fn nodes_form_one_cluster_in_every_order_of_starting() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        with_hosts(0, |mut hosts, fabric| async move {
            for host in order {
                hosts.iter().for_each(|it| assert_waits(it, "all seeds must"));
                hosts.push(start_fresh_host(&fabric, host, forming()).await);
                sleep(Duration::from_secs(3)).await;
            }
            wait_for_cluster_of(&hosts).await;
            assert_eq!(Vec::from_iter(hosts.iter().map(|it| it.node.id().0 as usize - 1)), order);
            assert!(hosts[0].node.inner.ctx.routing_table().cluster_map().has_auto_shards());
        });
    }
}

#[test]
fn name_that_leads_to_more_nodes_than_expected_forms_no_cluster() {
    with_hosts(0, |_, fabric| async move {
        fabric.set_dns_record(&host_address(9), (0..4).map(host_address).collect());
        let hosts = start_fresh_hosts(&fabric, 4, SimHostOptions { seeds: &[9], ..forming() }).await;
        sleep(QUIET_TIME).await;
        hosts.iter().for_each(|it| assert_waits(it, "the seeds lead to 4 nodes"));
    });
}

#[test]
fn nodes_that_lose_their_disks_in_turn_replace_themselves() {
    with_hosts(0, |_, fabric| async move {
        let (mut hosts, cluster) = form_with_a_key(&fabric).await;
        for host in 0..3 {
            lose_disk(&mut hosts, &fabric, host).await;
            assert_eq!(wait_for_cluster_of(&hosts).await, cluster);
        }
        assert!(get_value(&hosts[0], "key 1").await.is_some());
        let repeated = BootstrapRequest { shards: None, ..bootstrap_request(&[0, 1, 2]) };
        let answer = hosts[0].node.admin().init_cluster(repeated, Instant::now() + PATIENCE).await;
        assert!(matches!(answer, Ok(it) if it.cluster == cluster && !it.created));
        let _free = start_host(&fabric, 3).await;
        assert!(matches!(hosts[0].bootstrap(&[0, 1, 3]).await, Err(BootstrapError::Conflict(_))));
    });
}

#[test]
fn node_that_loses_its_disk_again_while_it_catches_up_is_replaced_again() {
    with_hosts(0, |_, fabric| async move {
        let (mut hosts, cluster) = form_with_a_key(&fabric).await;
        hosts[0].run_change(&MembershipChangeRequest::Pause).await;
        for _ in 0..2 {
            lose_disk(&mut hosts, &fabric, 2).await;
            sleep(QUIET_TIME).await;
        }
        assert_eq!(members_seen_by(&hosts[0]), [1, 2, 3, 5].map(NodeId).into());
        assert!(hosts[2].node.status().why_not_ready().is_some(), "the third node still has the replicas");
        hosts[0].run_change(&MembershipChangeRequest::Resume).await;
        assert_eq!(wait_for_cluster_of(&hosts).await, cluster);
        assert!(get_value(&hosts[2], "key 1").await.is_some());
    });
}

#[test]
fn new_nodes_wait_beside_a_survivor_whether_they_reach_it_or_not() {
    for survivor in 0..3 {
        with_hosts(0, |_, fabric| async move {
            let (mut hosts, _) = form_with_a_key(&fabric).await;
            let lost = || (0..3).filter(|host| *host != survivor);
            for host in lost() {
                fabric.partition(&format!("m{host}"), &format!("m{survivor}"));
            }
            for host in lost() {
                lose_disk(&mut hosts, &fabric, host).await;
            }
            sleep(QUIET_TIME).await;
            lost().for_each(|host| assert_waits(&hosts[host], "all seeds must"));
            fabric.heal_all();
            sleep(QUIET_TIME).await;
            lost().for_each(|host| assert_waits(&hosts[host], "steadfast cluster recover"));
            let empty = lost().next().expect("there are two");
            assert!(matches!(hosts[empty].bootstrap(&[empty]).await, Err(BootstrapError::Conflict(_))));
        });
    }
}

#[test]
fn three_nodes_are_never_all_ready_while_the_first_has_the_only_copy() {
    let is_ready = |host: &SimHost| host.node.status().why_not_ready().is_none();
    let wait_until_ready = async move |hosts: &[SimHost]| {
        let begun = Instant::now();
        while !hosts.iter().all(is_ready) {
            assert!(begun.elapsed() < 3 * QUIET_TIME, "the nodes do not become ready");
            sleep(Duration::from_micros(100)).await;
        }
    };
    for is_second_away in [false, true] {
        with_hosts(1, |mut hosts, fabric| async move {
            hosts[0].bootstrap(&[0]).await.expect("it is free");
            hosts.push(start_fresh_host(&fabric, 1, forming()).await);
            wait_for_cluster_of(&hosts).await;
            let away = if is_second_away { Some(hosts.remove(1).crash().await) } else { None };
            hosts.push(start_fresh_host(&fabric, 2, forming()).await);
            if let Some(disk) = away {
                sleep(QUIET_TIME).await;
                assert!(is_ready(&hosts[0]) && !is_ready(&hosts[1]));
                hosts.push(start_on(&fabric, 1, disk).await);
            }
            wait_until_ready(&hosts).await;
            // The first node may be the last to apply the change.
            let tables = hosts.iter().map(|host| host.node.inner.ctx.routing_table());
            let table = tables.max_by_key(|table| table.version()).expect("there are three");
            assert!(table.cluster_map().shards().values().all(|it| it.replicas.len() == 3));
        });
    }
}

#[test]
fn node_whose_seeds_have_become_another_cluster_keeps_its_data_and_says_how_to_join() {
    with_hosts(0, |_, fabric| async move {
        let (hosts, cluster) = form_with_a_key(&fabric).await;
        let disk = join_all(hosts.into_iter().map(SimHost::crash)).await.remove(2);
        let recovered = start_host(&fabric, 0).await;
        recovered.bootstrap(&[0]).await.expect("it is free");
        let outdated = start_on(&fabric, 2, disk).await;
        sleep(QUIET_TIME).await;
        let why = outdated.node.admin().explain_wait().await.unwrap_or_default();
        assert!(why.contains(&format!("if cluster {cluster} is one that")), "{why}");
        assert_eq!(outdated.node.cluster_id(), Some(cluster));
    });
}

#[test]
fn second_lost_disk_names_the_recovery_although_the_meta_shard_has_survived() {
    with_hosts(0, |_, fabric| async move {
        let options = SimHostOptions { formation: Some(Formation { shards: Some(6), ..THREE }), ..forming() };
        let mut hosts = start_fresh_hosts(&fabric, 3, options).await;
        wait_for_cluster_of(&hosts).await;
        lose_disk(&mut hosts, &fabric, 0).await;
        let is_heir_in_meta = || {
            let table = hosts[2].node.inner.ctx.routing_table();
            table.cluster_map().shards()[&ShardId::META].replicas.iter().any(|it| it.node() == NodeId(4))
        };
        while !is_heir_in_meta() {
            sleep(Duration::from_micros(100)).await;
        }
        fabric.crash_host("m1");
        lose_disk(&mut hosts, &fabric, 1).await;
        sleep(QUIET_TIME).await;
        let why = hosts[1].node.status().why_not_ready().unwrap_or_default();
        assert!(why.contains("steadfast cluster recover"), "{why}");
    });
}

#[test]
fn repeated_bootstrap_gives_no_old_id_to_an_empty_disk() {
    with_hosts(3, |mut hosts, fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        hosts.pop().expect("there are three").crash().await;
        hosts.pop().expect("there are two").crash().await;
        let empty = [start_host(&fabric, 1).await, start_host(&fabric, 2).await];
        // As before a restarted node has applied its log.
        hosts[0].node.inner.ctx.set_routing_table(Default::default());
        drop(hosts[0].bootstrap(&[0, 1, 2]).await);
        assert!(empty.iter().all(|it| it.node.cluster_id().is_none()));
    });
}

#[test]
fn abandoned_bootstrap_begins_anew() {
    // Either the first founder has crashed, or it has lost its disk too.
    for claimed in [&[0, 1][..], &[1, 2]] {
        with_hosts(3, |old, fabric| async move {
            let mut hosts = Vec::new();
            for (index, host) in old.into_iter().enumerate() {
                if claimed.contains(&index) {
                    host.accept_claim(&claim_for_host(7, index, &[0, 1, 2])).await;
                }
                hosts.push(start_on(&fabric, index, host.crash().await).await);
            }
            assert_ne!(wait_for_cluster_of(&hosts).await, ClusterId(7));
        });
    }
}

#[test]
fn shards_begin_although_their_first_replica_is_lost_before_that() {
    for lost in 0..3 {
        with_hosts(0, |_, fabric| async move {
            let options = SimHostOptions { formation: Some(Formation { shards: Some(3), ..THREE }), ..forming() };
            let mut hosts = start_fresh_hosts(&fabric, 3, options).await;
            while !hosts.iter().any(|it| it.node.inner.ctx.routing_table().has_cluster_map()) {
                sleep(Duration::from_micros(100)).await;
            }
            fabric.crash_host(&format!("m{lost}"));
            lose_disk(&mut hosts, &fabric, lost).await;
            wait_for_cluster_of(&hosts).await;
            assert_every_shard_serves(&hosts, 3).await;
        });
    }
}

/// A node that believed it was removed before its start would join again.
async fn assert_has_just_left(host: &SimHost) {
    timeout(PATIENCE, host.node.wait_for_failure()).await.expect("it hears that it has left");
    assert!(host.node.forget_cluster().await.expect("the disk works"), "it was removed while it ran");
}

#[test]
fn node_that_is_removed_while_it_joins_stays_away() {
    with_hosts(0, |_, fabric| async move {
        let (mut hosts, _) = form_with_a_key(&fabric).await;
        hosts.push(start_fresh_host(&fabric, 3, forming()).await);
        let mut tables = hosts[0].node.inner.ctx.watch_routing_table();
        let joined = tables
            .wait_for(|it| it.cluster_map().nodes().get(&NodeId(4)).is_some_and(|it| it.phase == NodePhase::Active));
        drop(timeout(PATIENCE, joined).await.expect("it joins"));
        // So no quorum confirms its membership to it.
        (0..3).for_each(|other| fabric.partition("m3", &format!("m{other}")));
        hosts[0].run_change(&MembershipChangeRequest::Remove { node: hosts[3].node.id() }).await;
        fabric.heal_all();
        assert_has_just_left(&hosts[3]).await;
    });
}

#[test]
#[ignore = "slow"]
fn restarted_node_that_is_removed_as_soon_as_it_reaches_its_cluster_stays_away() {
    // The links return at about the time when the node's first request for the cluster map gives up.
    for cut_ms in (4700..5400).step_by(100) {
        with_hosts(0, |_, fabric| async move {
            let (mut hosts, _) = form_with_a_key(&fabric).await;
            hosts.push(start_fresh_host(&fabric, 3, forming()).await);
            wait_for_cluster_of(&hosts).await;
            let disk = hosts.remove(3).crash().await;
            (0..3).for_each(|other| fabric.partition("m3", &format!("m{other}")));
            hosts.push(start_on(&fabric, 3, disk).await);
            sleep(Duration::from_millis(cut_ms)).await;
            fabric.heal_all();
            wait_for_cluster_of(&hosts).await;
            hosts[0].run_change(&MembershipChangeRequest::Remove { node: hosts[3].node.id() }).await;
            assert_has_just_left(&hosts[3]).await;
        });
    }
}

#[test]
fn removed_node_returns_on_its_old_disk_but_founds_nothing() {
    with_hosts(0, |_, fabric| async move {
        let (mut hosts, cluster) = form_with_a_key(&fabric).await;
        hosts.push(start_fresh_host(&fabric, 3, forming()).await);
        wait_for_cluster_of(&hosts).await;
        let leave = async |hosts: &mut Vec<SimHost>| {
            hosts[1].run_change(&MembershipChangeRequest::Remove { node: hosts[0].node.id() }).await;
            assert_has_just_left(&hosts[0]).await;
            hosts.remove(0).crash().await
        };
        let disk = leave(&mut hosts).await;
        hosts.insert(0, start_on(&fabric, 0, disk).await);
        assert_eq!((wait_for_cluster_of(&hosts).await, hosts[0].node.id()), (cluster, NodeId(5)));

        let disk = leave(&mut hosts).await;
        for host in hosts {
            host.crash().await;
        }
        let _others = [start_fresh_host(&fabric, 1, forming()).await, start_fresh_host(&fabric, 2, forming()).await];
        let returned = start_on(&fabric, 0, disk).await;
        sleep(QUIET_TIME).await;
        assert_waits(&returned, "only joins");
    });
}

#[test]
fn name_with_addresses_of_two_families_is_silent_only_if_a_node_is() {
    with_hosts(0, |_, fabric| async move {
        let ipv6 = |count| (0..count).map(|host| PeerAddress(format!("[fd00::{host}]:7401")));
        fabric.set_dns_record(&host_address(9), (0..3).map(host_address).chain(ipv6(4)).collect());
        let hosts = start_fresh_hosts(&fabric, 3, SimHostOptions { seeds: &[9], ..forming() }).await;
        sleep(QUIET_TIME).await;
        hosts.iter().for_each(|it| assert_waits(it, "all seeds must"));
        fabric.set_dns_record(&host_address(9), (0..3).map(host_address).chain(ipv6(3)).collect());
        wait_for_cluster_of(&hosts).await;
    });
}

#[test]
fn successor_at_another_address_takes_over_only_from_a_member_that_no_node_reaches() {
    with_hosts(0, |_, fabric| async move {
        let (mut hosts, _) = form_with_a_key(&fabric).await;
        hosts.push(start_fresh_host(&fabric, 3, forming()).await);
        wait_for_cluster_of(&hosts).await;
        fabric.partition("m0", "m3");
        sleep(REPLACE_AFTER + QUIET_TIME).await;
        hosts.remove(0).crash().await;
        sleep(REPLACE_AFTER / 2).await;
        assert_eq!(members_seen_by(&hosts[0]).len(), 4);
        wait_for_cluster_of(&hosts).await;
        hosts.remove(0).crash().await;
        sleep(QUIET_TIME).await;
        assert!(get_value(&hosts[1], "key 1").await.is_some());
    });
}

#[test]
fn node_without_data_is_ready_only_while_it_can_serve() {
    with_hosts(0, |_, fabric| async move {
        let (mut hosts, _) = form_with_a_key(&fabric).await;
        let grown = SimHostOptions { formation: Some(Formation { size: 4, ..THREE }), ..forming() };
        hosts.push(start_fresh_host(&fabric, 3, grown).await);
        wait_for_cluster_of(&hosts).await;
        for (lost, is_ready) in [(0, true), (1, false)] {
            hosts.remove(0).crash().await;
            sleep(QUIET_TIME / 2).await;
            assert_eq!(hosts[2 - lost].node.status().why_not_ready().is_none(), is_ready);
        }
    });
}

#[test]
fn successor_is_not_ready_beside_a_node_whose_disk_has_stalled() {
    with_hosts(0, |_, fabric| async move {
        let (mut hosts, _) = form_with_a_key(&fabric).await;
        hosts.push(start_fresh_host(&fabric, 3, forming()).await);
        wait_for_cluster_of(&hosts).await;
        hosts[0].machine.disk.set_sync_latency(QUIET_TIME);
        hosts[1].put(2).await.expect("the others serve");
        sleep(QUIET_TIME / 2).await;
        let why = hosts[3].node.status().why_not_ready();
        assert!(why.as_ref().is_some_and(|why| why.contains("has yet to take over")), "{why:?}");
    });
}

#[test]
fn successor_is_never_ready_while_it_joins_beside_an_unfit_node() {
    with_hosts(0, |_, fabric| async move {
        let (_hosts, _) = form_with_a_key(&fabric).await;
        for other in ["m1", "m2", "m3"] {
            fabric.set_link_delay("m0", other, Duration::from_millis(250));
            fabric.set_link_delay(other, "m0", Duration::from_millis(250));
        }
        sleep(QUIET_TIME / 2).await;
        let successor = start_fresh_host(&fabric, 3, SimHostOptions { seeds: &[1, 2], ..forming() }).await;
        let (begun, mut why) = (Instant::now(), String::new());
        while begun.elapsed() < QUIET_TIME / 2 {
            why = successor.node.status().why_not_ready().expect("the first node is unfit");
            sleep(Duration::from_millis(10)).await;
        }
        assert!(why.contains("has yet to take over"), "{why}");
    });
}

#[test]
fn successor_is_not_ready_before_it_has_taken_over() {
    with_hosts(0, |_, fabric| async move {
        let (mut hosts, _) = form_with_a_key(&fabric).await;
        hosts.push(start_fresh_host(&fabric, 3, forming()).await);
        wait_for_cluster_of(&hosts).await;
        hosts.remove(0).crash().await;
        sleep(QUIET_TIME / 2).await;
        let why = hosts[2].node.status().why_not_ready();
        assert!(why.as_ref().is_some_and(|why| why.contains("has yet to take over")), "{why:?}");
        sleep(REPLACE_AFTER + QUIET_TIME).await;
        assert_eq!(hosts[2].node.status().why_not_ready(), None);
    });
}
