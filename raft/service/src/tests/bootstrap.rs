//! Bootstrap: refusals, concurrent calls, interruptions, and addresses that are wrong or change.

use steadfast_codec::types::{LeaderTerm, ReplicaId, Vote};

use super::*;

impl SimHost {
    fn is_claimed(&self) -> bool {
        self.node.status().cluster().member.is_some()
    }
}

#[test]
fn single_node_cluster_is_its_own_majority() {
    with_hosts(1, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        assert_eq!(hosts[0].node.status().why_not_ready(), None, "also when nobody has written for long");
        hosts[0].put(1).await.expect("it needs nobody else");
        let table = hosts[0].node.inner.ctx.routing_table();
        assert_eq!(table.cluster_map().release(), steadfast_codec::types::ReleaseVersion::LATEST, "every node runs it");
    });
}

#[test]
fn refused_bootstrap_releases_claims_of_an_earlier_call() {
    with_hosts(4, |hosts, _fabric| async move {
        hosts[1].accept_claim(&claim_for_host(9, 1, &[1, 7, 8])).await;
        for host in [0, 2, 3] {
            hosts[host].accept_claim(&claim_for_host(7, host, &[0, 1, 2, 3])).await;
        }
        // Host 1 comes before hosts 2 and 3, which this call does not come to.
        let refused = hosts[0].bootstrap(&[0, 1, 2, 3]).await.expect_err("host 1 is another's");
        assert!(matches!(refused, BootstrapError::Conflict(_)), "{refused}");
        for host in [0, 2, 3] {
            assert!(!hosts[host].is_claimed(), "host {host}");
        }
        hosts[0].bootstrap(&[0, 2, 3]).await.expect("all are free");
    });
}

#[test]
fn coordinator_keeps_its_claim_while_another_node_may_hold_one() {
    with_hosts(4, |hosts, fabric| async move {
        hosts[1].accept_claim(&claim_for_host(9, 1, &[1, 7, 8])).await;
        for host in [0, 2, 3] {
            hosts[host].accept_claim(&claim_for_host(7, host, &[0, 1, 2, 3])).await;
        }
        fabric.partition("m0", "m3");
        let error = hosts[0].bootstrap(&[0, 1, 2, 3]).await.expect_err("host 1 is another's");
        assert!(error.to_string().contains("not every claim could be released"), "{error}");
        assert!(hosts[0].is_claimed() && hosts[3].is_claimed());
        fabric.heal_all();
        let refused = hosts[0].bootstrap(&[0, 1, 2, 3]).await.expect_err("host 1 is another's");
        assert!(matches!(refused, BootstrapError::Conflict(_)), "{refused}");
        assert!(!hosts[0].is_claimed() && !hosts[3].is_claimed());
    });
}

#[test]
fn claimed_node_that_cannot_join_is_not_reported_free() {
    with_hosts(2, |mut hosts, fabric| async move {
        let unreadable = Some((ShardId::META, io::ErrorKind::Other));
        hosts.push(start_fresh_host(&fabric, 2, SimHostOptions { unreadable, ..SimHostOptions::default() }).await);
        let error = hosts[0].bootstrap(&[0, 1, 2]).await.expect_err("host 2 cannot join");
        assert!(matches!(error, BootstrapError::Unavailable(_)), "{error}");
        assert!(error.to_string().contains("the disk does not answer"), "{error}");
        assert!(hosts.iter().all(SimHost::is_claimed), "nobody forgets");
        hosts[2].unreadable.lock().take();
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("the same call goes on");
    });
}

#[test]
fn bootstrap_does_not_report_a_claimed_node_free_after_disk_failure() {
    with_hosts(1, |hosts, _fabric| async move {
        let inner = &hosts[0].node.inner;
        hosts[0].machine.disk.fail_next_sync();
        let claimed = inner.bootstrap.handle_claim(claim_for_host(7, 0, &[0, 1, 2])).await;
        assert_eq!(claimed.expect_err("nobody knows").reason, PeerRefusalReason::NotNow);
        assert!(hosts[0].failure_reason().await.is_some());
        for cluster in [7, 8] {
            let released = inner.bootstrap.handle_unclaim(ClusterId(cluster)).await;
            assert_eq!(released.expect_err("nobody knows").reason, PeerRefusalReason::NotNow);
        }
        let error = hosts[0].bootstrap(&[0, 1, 2]).await.expect_err("its disk failed");
        assert!(matches!(error, BootstrapError::Unavailable(_)), "{error}");
    });
}

#[test]
fn node_does_not_join_without_a_claim() {
    with_hosts(1, |hosts, _fabric| async move {
        let error =
            hosts[0].node.inner.membership.connect_and_open_meta_replica().await.expect_err("it was never claimed");
        assert!(error.contains("no longer claimed"), "{error}");
        assert!(hosts[0].node.inner.replicas.get(ShardId::META).is_none());
    });
}

/// Two calls through one node, the second so much later, while host 2 becomes free in between.
fn bootstrap_twice_concurrently(later: Duration) {
    with_hosts(3, |hosts, fabric| async move {
        fabric.set_latency(Duration::from_millis(20), Duration::from_millis(20));
        hosts[2].accept_claim(&claim_for_host(9, 2, &[2, 7, 8])).await;
        for host in [0, 1] {
            hosts[host].accept_claim(&claim_for_host(7, host, &[0, 1, 2])).await;
        }
        let second = async {
            sleep(later).await;
            hosts[0].bootstrap(&[0, 1, 2]).await
        };
        let free = async {
            // Host 2 has refused the first call by then: it was asked after host 1, and each of the two
            // takes eight ways of 20 ms, to connect, to shake hands twice and to be asked.
            sleep(Duration::from_millis(350)).await;
            let freed = hosts[2].node.inner.bootstrap.handle_unclaim(ClusterId(9)).await;
            assert_eq!(freed, Ok(BootstrapClaimResponse::Done));
        };
        let (first, second, ()) = tokio::join!(hosts[0].bootstrap(&[0, 1, 2]), second, free);
        assert!(first.is_err(), "{later:?}: host 2 was another's");
        if let Err(error) = second {
            panic!("{later:?}: all are free by then: {error}");
        }
        for host in &hosts {
            host.wait_for_all_replicas(6).await;
        }
    });
}

#[test]
#[ignore = "slow"]
fn concurrent_bootstraps_via_one_node_are_serialized() {
    for step in 0..12 {
        bootstrap_twice_concurrently(Duration::from_millis(20 * step));
    }
}

#[test]
fn bootstrap_that_times_out_waiting_for_another_changes_nothing() {
    with_hosts(3, |hosts, _fabric| async move {
        let turn = hosts[0].node.inner.bootstrap.acquire_lock().await;
        let error = hosts[0].bootstrap(&[0, 1, 2]).await.expect_err("another founds");
        assert!(matches!(error, BootstrapError::NotBegun(_)), "{error}");
        assert!(error.to_string().contains("this request changed nothing"), "{error}");
        drop(turn);
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
    });
}

#[test]
fn coordinator_is_not_released_during_its_own_bootstrap() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[1].accept_claim(&claim_for_host(7, 1, &[0, 1, 2])).await;
        let inner = &hosts[1].node.inner;
        let turn = inner.bootstrap.acquire_lock().await;
        let refused = inner.bootstrap.handle_unclaim(ClusterId(7)).await.expect_err("it founds");
        assert_eq!(refused.reason, PeerRefusalReason::NotNow);
        assert!(hosts[1].is_claimed());
        drop(turn);
        assert_eq!(inner.bootstrap.handle_unclaim(ClusterId(7)).await, Ok(BootstrapClaimResponse::Done));
        assert!(!hosts[1].is_claimed());
    });
}

#[test]
fn repeating_a_finished_bootstrap_needs_no_other_node() {
    with_hosts(4, |mut hosts, _fabric| async move {
        let response = hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        hosts[0].wait_for_all_replicas(6).await;
        hosts.remove(2).crash().await;
        let again = hosts[0].bootstrap(&[0, 1, 2]).await.expect("it exists");
        assert_eq!((again.cluster, again.created), (response.cluster, false));
        for other in [&[0, 1, 3][..], &[0, 2, 1], &[0, 1, 2, 3]] {
            let error = hosts[0].bootstrap(other).await.expect_err("it has other nodes");
            assert!(matches!(error, BootstrapError::Conflict(_)), "{error}");
        }
        let other = BootstrapRequest { shards: Some(5), ..bootstrap_request(&[0, 1, 2]) };
        let error = hosts[0].node.admin().init_cluster(other, Instant::now() + PATIENCE).await;
        assert!(matches!(error, Err(BootstrapError::Conflict(_))), "{error:?}");
    });
}

async fn bootstrap_with_shards(host: &SimHost, shards: Option<u32>) -> Result<BootstrappedCluster, BootstrapError> {
    let request = BootstrapRequest { shards, ..bootstrap_request(&[0, 1, 2]) };
    host.node.admin().init_cluster(request, Instant::now() + PATIENCE).await
}

/// Returns whether a host's map has automatic shards, and how many it has besides shard 0.
fn shards_seen_by(host: &SimHost) -> (bool, usize) {
    host.node.inner.ctx.with_cluster_map(|map| (map.has_auto_shards(), map.shards().len() - 1))
}

#[test]
fn first_map_has_automatic_shards_wherever_the_bootstrap_is_interrupted() {
    for step in 0..8 {
        with_hosts(3, |mut hosts, fabric| async move {
            fabric.set_latency(Duration::from_millis(2), Duration::from_millis(9));
            let mut tables = hosts[1].node.inner.ctx.watch_routing_table();
            let is_first_map_automatic = async {
                let table = tables.wait_for(|table| table.has_cluster_map()).await.expect("the node runs");
                table.cluster_map().has_auto_shards()
            };
            let interrupt_and_resume = async {
                let first = timeout(step * Duration::from_millis(130), bootstrap_with_shards(&hosts[0], None)).await;
                assert!(!matches!(first, Ok(Err(_))), "{first:?}");
                let host = hosts.remove(0);
                hosts.insert(0, host.crash_and_restart(&fabric, 0).await);
                let deadline = Instant::now() + 3 * PATIENCE;
                while let Err(error) = bootstrap_with_shards(&hosts[0], None).await {
                    assert!(Instant::now() < deadline, "step {step}: {error}");
                }
            };
            assert!(tokio::join!(biased; is_first_map_automatic, interrupt_and_resume).0, "step {step}");
            assert_eq!(shards_seen_by(&hosts[0]), (true, 1));
            assert!(hosts[0].node.admin().membership_operations().is_empty(), "there is no second step");
        });
    }
}

#[test]
fn repeated_bootstrap_leaves_the_shards_as_they_are() {
    for (first, again, shards) in [
        (Some(6), None, (false, 6)),
        (Some(1), None, (false, 1)),
        (None, None, (true, 1)),
        // The command of 0.6 asks so for automatic shards.
        (None, Some(1), (true, 1)),
    ] {
        with_hosts(3, |hosts, _fabric| async move {
            assert!(bootstrap_with_shards(&hosts[0], first).await.expect("all are free").created);
            for host in &hosts {
                assert!(!bootstrap_with_shards(host, again).await.expect("it exists").created);
                assert_eq!(shards_seen_by(host), shards, "{first:?}, then {again:?}");
            }
            let error = bootstrap_with_shards(&hosts[0], Some(2)).await.expect_err("it has other shards");
            let named = first.map_or("with automatic shards".to_owned(), |count| format!("with {count} shards"));
            assert!(matches!(&error, BootstrapError::Conflict(why) if why.contains(&named)), "{error}");
        });
    }
}

#[test]
fn claim_release_completes_even_if_its_connection_breaks() {
    with_hosts(1, |hosts, _fabric| async move {
        hosts[0].accept_claim(&claim_for_host(7, 0, &[0, 1, 2])).await;
        let inner = &hosts[0].node.inner;
        let mut releasing = inner.bootstrap.handle_unclaim(ClusterId(7));
        while futures_util::poll!(&mut releasing).is_pending() {
            tokio::task::yield_now().await;
            if inner.replicas.get(ShardId::META).is_some_and(|shard| shard.halt_reason().is_some()) {
                break;
            }
        }
        drop(releasing);
        sleep(Duration::from_secs(1)).await;
        assert!(!hosts[0].is_claimed());
        assert!(inner.replicas.get(ShardId::META).is_none());
        hosts[0].accept_claim(&claim_for_host(8, 0, &[0, 1, 2])).await;
        assert_eq!(hosts[0].failure_reason().await, None);
    });
}

#[test]
fn node_stops_if_it_cannot_rejoin_after_a_failed_release() {
    with_hosts(1, |hosts, _fabric| async move {
        hosts[0].accept_claim(&claim_for_host(7, 0, &[0, 1, 2])).await;
        let unreadable = Some((ShardId::META, io::ErrorKind::Other));
        *hosts[0].unreadable.lock() = unreadable;
        let inner = &hosts[0].node.inner;
        let log = inner.ctx.directory.wal().group_log(GroupId::first_attempt(ShardId::META));
        let mut releasing = inner.bootstrap.handle_unclaim(ClusterId(7));
        assert!(futures_util::poll!(&mut releasing).is_pending());
        // It runs after the release has begun to stop the replica, and before that has stopped.
        runtime::spawn(async move {
            let leader = ReplicaId::new(NodeId(2), 1);
            let vote = Vote { term: LeaderTerm { number: 1, leader }, committed: false };
            log.save_vote(vote, Box::new(|| ())).await.expect("the log is open");
        });
        let released = releasing.await;
        assert_eq!(released.expect_err("it voted").reason, PeerRefusalReason::NotNow);
        let why = hosts[0].failure_reason().await.expect("it has no replica of the meta shard");
        assert!(why.contains("the disk does not answer"), "{why}");
        assert!(hosts[0].is_claimed());
    });
}

#[test]
fn bootstrap_succeeds_with_another_node_order_after_a_refusal() {
    with_hosts(6, |hosts, _fabric| async move {
        hosts[3].accept_claim(&claim_for_host(9, 3, &[3, 4, 5])).await;
        for host in [0, 1, 2] {
            hosts[host].accept_claim(&claim_for_host(7, host, &[0, 1, 2, 3])).await;
        }
        // By now hosts 1 and 2 know each other, as nodes 2 and 3.
        sleep(Duration::from_secs(5)).await;
        let refused = hosts[0].bootstrap(&[0, 1, 2, 3]).await.expect_err("host 3 is another's");
        assert!(matches!(refused, BootstrapError::Conflict(_)), "{refused}");
        hosts[0].bootstrap(&[0, 5, 2]).await.expect("all are free");
        for host in [0, 2, 5] {
            assert_eq!(hosts[host].failure_reason().await, None);
            hosts[host].put(1).await.expect("it serves");
        }
    });
}

#[test]
fn claim_release_for_another_cluster_leaves_the_replica_alone() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[1].accept_claim(&claim_for_host(7, 1, &[0, 1, 2])).await;
        let inner = &hosts[1].node.inner;
        assert!(inner.replicas.get(ShardId::META).is_some(), "it was claimed");
        inner.bootstrap.handle_unclaim(ClusterId(1)).await.expect("it is answered");
        assert!(inner.replicas.get(ShardId::META).is_some(), "it is still claimed");
    });
}

#[test]
fn concurrent_joins_open_only_one_replica() {
    with_hosts(3, |mut hosts, _fabric| async move {
        let inner = &hosts[0].node.inner;
        inner.ctx.directory.accept_claim(claim_for_host(7, 0, &[0, 1, 2])).await.expect("it is free");
        let (one, other) = tokio::join!(
            inner.membership.connect_and_open_meta_replica(),
            inner.membership.connect_and_open_meta_replica()
        );
        one.expect("it is claimed");
        other.expect("it is claimed");
        let SimHost { machine, node, .. } = hosts.remove(0);
        node.stop_without_handover().await;
        drop(node);
        timeout(PATIENCE, machine.wait_for_exit()).await.expect("nobody runs a second replica");
    });
}

#[test]
fn bootstrap_remembers_a_claim_that_it_could_not_release() {
    with_hosts(4, |hosts, fabric| async move {
        fabric.set_latency(Duration::from_millis(20), Duration::from_millis(20));
        hosts[2].accept_claim(&claim_for_host(9, 2, &[2, 7, 8])).await;
        for host in [0, 1] {
            hosts[host].accept_claim(&claim_for_host(7, host, &[0, 1, 2])).await;
        }
        // Host 1 has answered by then, and host 2 is being asked.
        let cut = async {
            sleep(Duration::from_millis(180)).await;
            fabric.partition("m0", "m1");
        };
        let (refused, ()) = tokio::join!(hosts[0].bootstrap(&[0, 1, 2]), cut);
        let error = refused.expect_err("host 2 refuses");
        assert!(matches!(error, BootstrapError::Unavailable(_)), "{error}");
        assert!(error.to_string().contains("not every claim could be released"), "{error}");

        // Once host 1 can be reached, the same call releases it, and other nodes found a cluster.
        fabric.heal_all();
        let error = hosts[0].bootstrap(&[0, 1, 2]).await.expect_err("host 2 still refuses");
        assert!(matches!(error, BootstrapError::Conflict(_)), "{error}");
        hosts[0].bootstrap(&[0, 1, 3]).await.expect("all three are free");
    });
}

#[test]
fn bootstrap_with_a_wrong_address_claims_no_node() {
    with_hosts(3, |hosts, _fabric| async move {
        let error = hosts[0].bootstrap(&[0, 1, 9]).await.expect_err("there is no host 9");
        assert!(matches!(error, BootstrapError::NotBegun(_)), "{error}");
        assert!(error.to_string().contains("nothing was changed"), "{error}");
        for host in [0, 1] {
            assert_eq!(hosts[host].node.status().cluster().member, None);
        }
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
    });
}

#[test]
fn bootstrap_with_a_short_deadline_reports_that_nothing_changed() {
    with_hosts(3, |hosts, fabric| async move {
        fabric.partition("m0", "m2");
        let deadline = Instant::now() + Duration::from_millis(100);
        let error = hosts[0].node.admin().init_cluster(bootstrap_request(&[0, 1, 2]), deadline).await;
        let error = error.expect_err("host 2 cannot be reached");
        assert!(matches!(error, BootstrapError::NotBegun(_)), "{error}");
        assert!(Instant::now() <= deadline + Duration::from_millis(1), "it is late");
        assert_eq!(hosts[1].node.status().cluster().member, None);
    });
}

/// Interrupts a bootstrap at one point, kills a host there, and resumes.
fn interrupt_bootstrap(after: Duration, victim: usize, asked: usize) {
    with_hosts(3, |mut hosts, fabric| async move {
        fabric.set_latency(Duration::from_millis(2), Duration::from_millis(9));
        let first = timeout(after, hosts[0].bootstrap(&[0, 1, 2])).await;
        let host = hosts.remove(victim);
        hosts.insert(victim, host.crash_and_restart(&fabric, victim).await);
        let deadline = Instant::now() + 3 * PATIENCE;
        // A claim that its founder forgot is released, or taken up, by whoever holds it.
        let response = loop {
            match hosts[asked].bootstrap(&[0, 1, 2]).await {
                Ok(response) => break response,
                Err(error) => assert!(Instant::now() < deadline, "{after:?} {victim}: {error}"),
            }
        };
        if let Ok(Ok(first)) = first {
            assert_eq!((first.cluster, response.created), (response.cluster, false));
        }
        for host in &hosts {
            host.wait_for_all_replicas(6).await;
            let (cluster, _) = host.node.status().cluster().member.expect("it belongs to one");
            assert_eq!(cluster, response.cluster, "one cluster");
            assert_eq!(host.wal_groups(), all_group_ids(6), "no stray group");
            assert_eq!(host.failure_reason().await, None);
        }
        assert_every_shard_serves(&hosts, 6).await;
    });
}

#[test]
#[ignore = "slow"]
fn bootstrap_resumes_wherever_it_was_interrupted() {
    for step in 0..8_u32 {
        let after = Duration::from_millis(u64::from(step) * 130);
        let victim = step as usize % 3;
        // Whoever holds no claim cannot go on with one, so the first node is asked.
        interrupt_bootstrap(after, victim, 0);
    }
}

#[test]
fn bootstrap_with_other_shard_or_replica_counts_is_a_conflict() {
    with_hosts(4, |hosts, _fabric| async move {
        let ask = async |shards, replicas| {
            let request = BootstrapRequest { shards: Some(shards), replicas, ..bootstrap_request(&[0, 1, 2]) };
            hosts[0].node.admin().init_cluster(request, Instant::now() + PATIENCE).await
        };
        let bad = [(0, 3), (limits::SHARDS_MAX + 1, 3), (6, 0), (6, 1), (6, 2), (6, 4), (6, 5)];
        for (shards, replicas) in bad {
            let error = ask(shards, replicas).await.expect_err("no cluster is like that");
            assert!(matches!(error, BootstrapError::BadRequest(_)), "{error}");
            assert!(error.to_string().contains("nothing was changed"), "{error}");
        }
        for host in &hosts {
            assert_eq!(host.node.status().cluster().member, None);
        }
        assert!(ask(2, 3).await.expect("all are free").created);
        let error = ask(3, 3).await.expect_err("it has two shards");
        assert!(matches!(error, BootstrapError::Conflict(_)), "{error}");
        assert!(error.to_string().contains("with 2 shards"), "{error}");
        assert!(!ask(2, 3).await.expect("it exists").created);
    });
}

#[test]
fn node_advertising_anothers_address_cannot_bootstrap() {
    with_hosts(3, |hosts, fabric| async move {
        let disk = SimDisk::new(3);
        disk.create_dir_all(Path::new("/data")).expect("there is room");
        let other = start_host_on_disk(&fabric, 3, disk, &host_address(1)).await.expect("it starts");
        let error = other.bootstrap(&[0, 1, 2]).await.expect_err("host 1 is there");
        assert!(error.to_string().contains("another node responds there"), "{error}");
        assert!(error.to_string().contains("nothing was changed"), "{error}");
        assert_eq!(other.node.status().cluster().member, None);
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
    });
}

#[test]
fn bootstrap_listing_an_address_of_another_node_is_refused() {
    with_hosts(3, |hosts, fabric| async move {
        // Host 3 listens where it says, but is advertised under another name.
        let disk = SimDisk::new(3);
        disk.create_dir_all(Path::new("/data")).expect("there is room");
        let alias = PeerAddress("elsewhere:7401".into());
        let other = start_host_on_disk(&fabric, 3, disk, &alias).await.expect("it starts");
        let error = hosts[0].bootstrap(&[0, 1, 3]).await.expect_err("it is not known as that");
        assert!(error.to_string().contains("advertised as elsewhere:7401"), "{error}");
        assert_eq!(other.node.status().cluster().member, None);
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
    });
}

#[test]
fn node_with_a_new_address_is_found_by_its_peers() {
    with_hosts(3, |mut hosts, fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        let disk = hosts.remove(2).crash().await;
        let moved = start_host_on_disk(&fabric, 5, disk, &host_address(5)).await.expect("it starts");
        moved.wait_until_ready().await;
        let told = timeout(PATIENCE, async {
            loop {
                let table = hosts[0].node.inner.ctx.routing_table();
                let record = &table.cluster_map().nodes()[&NodeId(3)];
                if record.addresses.peer == "m5:7401" {
                    return record.addresses.http.clone();
                }
                sleep(Duration::from_millis(10)).await;
            }
        });
        assert_eq!(told.await.expect("the map follows"), "http://m5:7301");
        assert_eq!(moved.node.status().cluster().nodes[2].peer, host_address(5));
        assert_eq!(hosts[1].node.status().cluster().nodes[2].peer, host_address(5));
        moved.put(1).await.expect("it serves");
    });
}

/// Stops the hosts of these indexes and starts them elsewhere; each asks at the new place of the first.
async fn restart_at_new_addresses(
    hosts: &mut [SimHost],
    indexes: &[usize],
    fabric: &SimNetwork,
    seeds: &'static [usize],
) {
    let mut disks = Vec::new();
    for index in indexes {
        let idle = start_host(fabric, 90 + index).await;
        disks.push(std::mem::replace(&mut hosts[*index], idle).crash().await);
    }
    for (index, disk) in indexes.iter().zip(disks) {
        let (place, odd) = (10 + index, SimHostOptions { seeds, ..SimHostOptions::default() });
        let moved = start_host_with_options(fabric, place, disk, &host_address(place), odd).await;
        hosts[*index] = moved.expect("it starts elsewhere");
    }
}

#[test]
fn cluster_recovers_when_its_nodes_change_address_at_once() {
    // Two of them, each of which may have led shard 0, and all, with one of them as a hint.
    let cases: [(&[usize], &'static [usize]); 4] =
        [(&[0, 1], &[]), (&[1, 2], &[]), (&[0, 2], &[]), (&[0, 1, 2], &[11])];
    for (moving, seeds) in cases {
        with_hosts(3, |mut hosts, fabric| async move {
            hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
            hosts[0].put(1).await.expect("it serves");
            restart_at_new_addresses(&mut hosts, moving, &fabric, seeds).await;
            for host in &hosts {
                host.wait_until_ready().await;
                // Until all have found each other a connection may end under a write.
                let served = timeout(PATIENCE, async {
                    while host.put(2).await.is_err() {
                        sleep(Duration::from_millis(10)).await;
                    }
                });
                served.await.expect("it serves");
            }
            let known = timeout(PATIENCE, async {
                let place = |index| host_address(if moving.contains(&index) { 10 + index } else { index });
                for (index, host) in hosts.iter().enumerate() {
                    let listed = |index: usize| {
                        let node = NodeId(u32::try_from(index + 1).expect("few"));
                        host.node.inner.ctx.routing_table().cluster_map().nodes()[&node].addresses.peer.clone()
                    };
                    while (0..3).any(|index| listed(index) != place(index).0) {
                        sleep(Duration::from_millis(10)).await;
                    }
                    assert!(host.node.status().why_not_ready().is_none(), "host {index}");
                }
            });
            known.await.expect("the map follows");
        });
    }
}
