//! Forwarded and redirected requests, slow links, and waits for keys.

use std::sync::atomic::AtomicUsize;

use steadfast_codec::limits::ENTRY_BYTES_MAX;
use steadfast_codec::types::Revision;
use steadfast_raft::node::api::{InflightLimitKind, UnknownOutcomeCause};
use steadfast_raft::replica::waits::KeyWaitRegistration;
use steadfast_raft::routing::forward;
use steadfast_raft::routing::read::ClusterMapVersionRequest;
use steadfast_raft::routing::write::ShardAdminCommandRequest;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::reply::KeyCommandResult;

use super::reads::{LEASE, RestartableHost, test_key, with_lease_cluster};
use super::*;
use crate::waiter::KeyWaitLocation;

#[test]
fn forwarded_writes_are_proposed_in_order() {
    with_hosts(3, |hosts, fabric| async move {
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(20));
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        for round in 0..10 {
            let deadline = Instant::now() + PATIENCE;
            let node = &hosts[follower].node;
            let mut writes: Vec<_> =
                (0..100).map(|number| node.keys().write(put_command("k", 100 * round + number), deadline)).collect();
            for write in &mut writes {
                // The first poll sends it.
                assert!(futures_util::poll!(write).is_pending());
            }
            let mut newest = 0;
            for response in futures_util::future::join_all(writes).await {
                let response = response.expect("it is stored");
                assert!(matches!(response.body.results(), [KeyCommandResult::Stored { .. }]));
                let revision = response.header.applied;
                assert!(newest < revision.0, "{newest} before {revision}");
                newest = revision.0;
            }
            let last = (100 * round + 99).to_string();
            assert_eq!(get_value(&hosts[leader], "k").await, Some(Bytes::from(last)));
        }
    });
}

#[test]
fn request_forwarded_twice_is_refused_by_the_node() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let left = Duration::from_secs(1);
        let mut body = forward::encode_request(&put_command("k", 1), left).to_vec();
        assert_eq!(body[1], 1, "the hop count comes second");
        body[1] = 2;
        let node = hosts[leader].node.inner.ctx.node_id();
        let peer = hosts[follower].node.inner.ctx.transport().peer(node).expect("it is a peer");
        let asked = peer.request(PeerRequestKind::Forward, GroupId::first_attempt(SHARD), body.into());
        let refused = asked.expect("they are connected").await.expect_err("it hopped twice");
        let PeerResponseError::Refused(refused) = refused else { panic!("{refused}") };
        assert_eq!(refused.reason, PeerRefusalReason::Malformed, "{refused}");
        assert_eq!(get_value(&hosts[follower], "k").await, None);
    });
}

#[test]
fn forwarded_change_for_another_shard_than_its_frame_is_refused() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let node = hosts[leader].node.inner.ctx.node_id();
        let peer = hosts[follower].node.inner.ctx.transport().peer(node).expect("it is a peer");
        let command = LogCommand::OwnSlots { slots: Vec::new(), epoch: SlotMapEpoch(9) };
        let left = Duration::from_secs(1);
        let change =
            |shard| forward::encode_request(&ShardAdminCommandRequest { shard, command: command.clone() }, left);
        let version = forward::encode_request(&ClusterMapVersionRequest, left);
        for body in [change(ShardId::META), change(ShardId(2)), version] {
            let asked = peer.request(PeerRequestKind::Forward, GroupId::first_attempt(SHARD), body);
            let refused = asked.expect("they are connected").await.expect_err("not for it");
            let PeerResponseError::Refused(refused) = refused else { panic!("{refused}") };
            assert_eq!(refused.reason, PeerRefusalReason::Malformed, "{refused}");
        }
    });
}

#[test]
fn queued_write_is_withdrawn_when_its_client_disconnects() {
    with_hosts(3, |hosts, fabric| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let others = (0..3).filter(|host| *host != leader);
        others.for_each(|host| fabric.partition(&format!("m{leader}"), &format!("m{host}")));
        let deadline = Instant::now() + PATIENCE;
        let node = &hosts[leader].node;
        let proposed = node.keys().write(put_command("proposed", 1), deadline);
        tokio::pin!(proposed);
        // By then its entry is in flight, and what follows waits for it.
        drop(timeout(Duration::from_millis(50), &mut proposed).await);
        let mut queued = node.keys().write(put_command("queued", 1), deadline);
        assert!(futures_util::poll!(&mut queued).is_pending());
        drop(queued);
        let stays = node.keys().write(put_command("stays", 1), deadline);
        tokio::pin!(stays);
        assert!(futures_util::poll!(&mut stays).is_pending());
        fabric.heal_all();
        stays.await.expect("its client waits");
        assert_eq!(get_value(&hosts[follower], "stays").await, Some(Bytes::from("1")));
        assert_eq!(get_value(&hosts[follower], "queued").await, None);
    });
}

#[test]
fn read_only_transaction_never_has_an_unknown_outcome() {
    with_hosts(3, |hosts, fabric| async move {
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        get_value(&hosts[leader], "k").await;
        let others = (0..3).filter(|host| *host != leader);
        others.for_each(|host| fabric.partition(&format!("m{leader}"), &format!("m{host}")));
        let key = Key::try_from(Bytes::from("k")).expect("the key is short");
        let ask = async |step: KeyCommand| {
            let transaction = WriteRequest::transaction(Vec::new(), vec![step], Vec::new(), 0);
            let deadline = Instant::now() + Duration::from_millis(100);
            hosts[leader].node.keys().write(transaction, deadline).await
        };
        let read = ask(KeyCommand::Get(key.clone())).await.expect_err("nobody confirms it");
        assert!(matches!(read, RequestError::NotApplied(_)), "{read}");
        fabric.heal_all();
        get_value(&hosts[leader], "k").await;
        (0..3)
            .filter(|host| *host != leader)
            .for_each(|host| fabric.partition(&format!("m{leader}"), &format!("m{host}")));
        let written = ask(KeyCommand::Delete(key)).await.expect_err("nobody confirms it");
        assert!(matches!(written, RequestError::Unknown(UnknownOutcomeCause::Deadline { .. })), "{written}");
    });
}

#[test]
fn non_forwarding_request_is_redirected_to_the_leader() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let led_by = hosts[leader].node.inner.ctx.node_id();
        let deadline = || Instant::now() + PATIENCE;
        for route in [ForwardingMode::Redirect, ForwardingMode::Local] {
            let [here, there] = [leader, follower].map(|host| hosts[host].node.with_forwarding(route));
            here.keys().write(put_command("k", 1), deadline()).await.expect("it leads");
            let http = format!("http://m{leader}:7301");
            let expected = Redirect { shard: SHARD, node: led_by, is_leader: true, http };
            let expected = RequestError::Redirect(expected);
            let before = get_value(&hosts[leader], "k").await;
            assert_eq!(there.keys().write(put_command("k", 2), deadline()).await, Err(expected.clone()));
            let key = Key::try_from(Bytes::from("k")).expect("the key is short");
            let read = there.keys().get(key, ReadConsistency::Linearizable, deadline()).await;
            match route {
                ForwardingMode::Local => {
                    let read = read.expect("a replica is enough");
                    assert_eq!(read.header.node, hosts[follower].node.inner.ctx.node_id());
                }
                ForwardingMode::Proxy | ForwardingMode::Redirect => assert_eq!(read, Err(expected)),
            }
            assert_eq!(get_value(&hosts[leader], "k").await, before, "nothing was forwarded");
            let key = Key::try_from(Bytes::from("k")).expect("the key is short");
            let stale = ReadConsistency::Stale { max_staleness: None, min_applied: None };
            let stale = there.keys().get(key, stale, deadline()).await.expect("any replica takes it");
            assert_eq!(stale.header.node, hosts[follower].node.inner.ctx.node_id());
        }
    });
}

#[test]
fn node_without_a_replica_redirects_to_one_that_has_it() {
    with_hosts(4, |hosts, _fabric| async move {
        let asked = BootstrapRequest { shards: Some(4), replicas: 3, ..bootstrap_request(&[0, 1, 2, 3]) };
        let response = hosts[0].node.admin().init_cluster(asked, Instant::now() + PATIENCE).await;
        response.expect("all are free");
        for host in &hosts {
            host.wait_until_ready().await;
        }
        let mut named = 0;
        for number in 0..40 {
            let (mut at, mut hops) = (number % 4, 0);
            // To a replica, and from there to the leader, which may change meanwhile.
            loop {
                let name = format!("key {number}");
                let key = Key::try_from(Bytes::from(name.clone())).expect("the key is short");
                match hosts[at].node.register_key_wait(&key).expect("it knows who has a replica") {
                    KeyWaitLocation::Local(_place) => {}
                    KeyWaitLocation::Redirect(there) => {
                        assert!(hosts[at].node.inner.replicas.get(there.shard).is_none());
                        let local = hosts[at].node.with_forwarding(ForwardingMode::Local);
                        let deadline = Instant::now() + PATIENCE;
                        let read = local.keys().get(key, ReadConsistency::Linearizable, deadline).await;
                        let turned_away = matches!(read, Err(RequestError::Redirect(_)));
                        assert!(turned_away, "there is nothing to read from: {read:?}");
                    }
                }
                let node = hosts[at].node.with_forwarding(ForwardingMode::Redirect);
                match node.keys().write(put_command(&name, 1), Instant::now() + PATIENCE).await {
                    Ok(_) => break,
                    Err(RequestError::Redirect(Redirect { shard, node, is_leader, .. })) => {
                        assert_eq!(is_leader, hosts[at].node.inner.replicas.get(shard).is_some());
                        named += usize::from(!is_leader);
                        at = hosts
                            .iter()
                            .position(|host| host.node.inner.ctx.node_id() == node)
                            .expect("it is one of them");
                        assert!(hosts[at].node.inner.replicas.get(shard).is_some());
                    }
                    Err(other) => panic!("{other}"),
                }
                hops += 1;
                assert!(hops <= 3, "it leads astray");
            }
        }
        assert!(0 < named, "no request met a node without a replica");
    });
}

#[test]
fn non_forwarding_request_waits_for_a_leader() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        hosts[leader].node.stop_without_handover().await;
        let node = &hosts[follower].node;
        let deadline = Instant::now() + PATIENCE;
        match node.with_forwarding(ForwardingMode::Redirect).keys().write(put_command("k", 1), deadline).await {
            Ok(_) => {}
            Err(RequestError::Redirect(Redirect { node: now, .. })) => {
                assert_ne!(now, hosts[leader].node.inner.ctx.node_id());
            }
            Err(other) => panic!("{other}"),
        }
        let last = (0..3).find(|host| ![leader, follower].contains(host)).expect("three");
        hosts[last].node.stop_without_handover().await;
        sleep(Duration::from_secs(2)).await;
        let deadline = Instant::now() + Duration::from_secs(1);
        let began = Instant::now();
        let refused = node.with_forwarding(ForwardingMode::Redirect).keys().write(put_command("k", 1), deadline).await;
        let refused = refused.expect_err("nobody leads");
        let no_leader = matches!(refused, RequestError::NotApplied(RequestRefusal::NoLeader { .. }));
        assert!(no_leader, "{refused}");
        assert_eq!(began.elapsed().as_secs(), 1);
    });
}

/// How many leaders are killed.
const KILLS: u64 = 12;

/// Writes `bytes` to one of a few keys, and returns whether that was done at once.
async fn write_bytes(host: &SimHost, number: usize, bytes: usize) -> Result<(), String> {
    let key = Key::try_from(Bytes::from(format!("key {}", number % 50))).expect("it is short");
    let value = Value::try_from(Bytes::from(vec![7; bytes])).expect("the value is short");
    let put = WriteRequest::from(KeyCommand::Put { key, value, ttl: None });
    let written = host.node.keys().write(put, Instant::now() + Duration::from_secs(1)).await;
    written.map(drop).map_err(|error| format!("write {number}: {error:?}"))
}

fn applied_position(host: &SimHost) -> Option<LogPosition> {
    host.node.inner.replicas.get(SHARD).and_then(|shard| shard.read_applied_state().position)
}

#[test]
#[ignore = "slow"]
fn a_loaded_leader_hands_over_only_if_its_links_are_narrower_than_the_others() {
    for (is_leader_alone, bytes_per_second) in [(false, 500_000), (true, 500_000), (true, 1_500_000)] {
        with_hosts(3, |hosts, fabric| async move {
            let (leader, follower) = bootstrap_one_shard(&hosts).await;
            sleep(PATIENCE).await;
            let term = || hosts[follower].node.inner.replicas.get(SHARD).unwrap().leadership().term;
            let before = term();
            for from in (0..3).filter(|it| *it == leader || !is_leader_alone) {
                let narrow =
                    |to| fabric.set_link_bandwidth(&format!("m{from}"), &format!("m{to}"), Some(bytes_per_second));
                (0..3).filter(|to| *to != from).for_each(narrow);
            }
            let (end, host) = (Instant::now() + Duration::from_secs(15), &hosts[follower]);
            let client = async |client| {
                while Instant::now() < end && term() == before {
                    drop(write_bytes(host, client, 125_000).await);
                }
            };
            futures_util::future::join_all((0..bytes_per_second as usize / 250_000).map(client)).await;
            assert_eq!(term() != before, is_leader_alone, "{bytes_per_second}");
        });
    }
}

#[test]
fn a_costly_request_is_refused_once_it_has_been_at_two_lost_leaders() {
    const DELAY: Duration = Duration::from_millis(100);
    for (name, losses, is_refused) in [("COPY", 1, false), ("APPEND", 2, false), ("COPY", 2, true)] {
        with_hosts(5, |hosts, fabric| async move {
            let request = BootstrapRequest { shards: Some(1), replicas: 5, ..bootstrap_request(&[0, 1, 2, 3, 4]) };
            hosts[0].node.admin().init_cluster(request, Instant::now() + PATIENCE).await.unwrap();
            sleep(PATIENCE).await;
            let leads = |host: &SimHost| host.node.inner.replicas.get(SHARD).is_some_and(|it| it.is_leader());
            let (mut hosts, mut last_index) = (Vec::from_iter(hosts.into_iter().enumerate()), 0);
            let (at, sender) = hosts.remove(hosts.iter().rposition(|(_, host)| !leads(host)).unwrap());
            // Each leader ends while the request is on its way there.
            hosts.iter().for_each(|(to, _)| fabric.set_link_delay(&format!("m{at}"), &format!("m{to}"), DELAY));
            let lose_leaders = async {
                for _ in 0..losses {
                    let is_due = |host: &SimHost| leads(host) && last_index <= applied_position(host).unwrap().index;
                    while !hosts.iter().any(|(_, host)| is_due(host)) {
                        sleep(DELAY / 20).await;
                    }
                    sleep(DELAY / 2).await;
                    let (number, leader) = hosts.remove(hosts.iter().position(|(_, host)| leads(host)).unwrap());
                    // The next leader logs an entry of its own, and one by which it learns that the write was not applied.
                    last_index = applied_position(&leader).unwrap().index + 2;
                    fabric.crash_host(&format!("m{number}"));
                    fabric.reset_between(&format!("m{at}"), &format!("m{number}"));
                    leader.crash().await;
                }
            };
            let call =
                sender.node.commands().parse_call(Default::default(), name.as_bytes(), vec!["a".into(), "b".into()]);
            let mut calls = vec![call.unwrap()];
            let sent =
                sender.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, Instant::now() + PATIENCE);
            let (sent, lost) = tokio::join!(sent, timeout(PATIENCE, lose_leaders));
            let refusal =
                sent.err().map(|it| matches!(it, RequestError::NotApplied(RequestRefusal::LeadersLost { .. })));
            assert_eq!((refusal, lost), (is_refused.then_some(true), Ok(())), "{name} {losses}");
        });
    }
}

#[test]
#[ignore = "slow"]
fn slow_follower_does_not_stop_writes_and_catches_up_later() {
    with_hosts(0, |mut hosts, fabric| async move {
        let log_memory_bytes_max = Some(4 * ENTRY_BYTES_MAX as u64);
        for host in 0..3 {
            let odd = SimHostOptions { log_memory_bytes_max, ..SimHostOptions::default() };
            hosts.push(start_fresh_host(&fabric, host, odd).await);
        }
        let (leader, slow) = bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        for other in (0..3).filter(|other| *other != slow) {
            fabric.set_link_bandwidth(&format!("m{other}"), &format!("m{slow}"), Some(700_000));
        }
        // 3.2 MB/s, for twelve seconds.
        let started = Instant::now();
        let (failed, written) = (Mutex::new(Vec::new()), AtomicUsize::new(0));
        let client = async |client: usize| {
            for number in 0..150 {
                if let Err(error) = write_bytes(&hosts[leader], client + 8 * number, 32_000).await {
                    failed.lock().push((started.elapsed(), error));
                } else {
                    written.fetch_add(1, Ordering::Relaxed);
                }
                sleep(Duration::from_millis(80)).await;
            }
        };
        futures_util::future::join_all((0..8).map(client)).await;
        let failed = failed.into_inner();
        assert!(failed.is_empty(), "{} failed: {:?}", failed.len(), &failed[..failed.len().min(5)]);
        assert!(started.elapsed() < Duration::from_secs(20), "{:?}", started.elapsed());
        let ended = Instant::now();
        let caught_up = timeout(Duration::from_secs(30), async {
            while applied_position(&hosts[slow]) != applied_position(&hosts[leader]) {
                sleep(Duration::from_millis(10)).await;
            }
        });
        assert!(caught_up.await.is_ok(), "{:?} {:?}", applied_position(&hosts[slow]), applied_position(&hosts[leader]));
        println!("caught up in {:?}", ended.elapsed());
    });
}

/// Reads and writes through all hosts, and checks that nobody is deposed meanwhile.
async fn assert_all_hosts_serve(hosts: &[SimHost]) {
    let term = || hosts[0].node.inner.replicas.get(SHARD).expect("it is open").leadership().term;
    let before = term();
    for round in 0..15 {
        for host in hosts {
            write_bytes(host, round, 100).await.expect("it serves");
            get_value(host, &format!("key {}", round % 50)).await.expect("it was just written");
        }
        sleep(Duration::from_millis(500)).await;
    }
    assert_eq!(term(), before, "the leader lives");
}

#[test]
fn cluster_stays_stable_with_a_100_ms_round_trip() {
    with_hosts(3, |hosts, fabric| async move {
        let (leader, other) = bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        let way = Duration::from_millis(50);
        fabric.set_latency(way, way);
        sleep(PATIENCE).await;
        assert_all_hosts_serve(&hosts).await;
        for peer in hosts[other].node.inner.ctx.transport().peers() {
            let round_trip = peer.min_recent_round_trip().expect("it was measured");
            assert!((2 * way..3 * way).contains(&round_trip), "{round_trip:?}");
        }
        let killed = Instant::now();
        hosts[leader].node.stop_without_handover().await;
        while write_bytes(&hosts[other], 1, 100).await.is_err() {}
        let pause_ms = killed.elapsed().as_millis();
        assert!((600..2_000).contains(&pause_ms), "a lease must end first, but writes paused for {pause_ms} ms");
    });
}

#[test]
fn killed_leader_is_soon_replaced_by_a_stable_one() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let mut gaps_ms = Vec::new();
        for round in 0..steadfast_sim::test_rounds(KILLS) {
            hosts.iter().for_each(|host| host.machine.disk.set_sync_latency(Duration::from_millis(10)));
            sleep(Duration::from_millis(3_000 + 37 * round)).await;
            let leads = |host: &SimHost| host.node.inner.replicas.get(SHARD).expect("it is open").is_leader();
            let leader = hosts.iter().position(leads).expect("somebody leads");
            let killed = Instant::now();
            let disk = hosts.remove(leader).crash().await;
            write_bytes(&hosts[0], 0, 100).await.ok();
            while write_bytes(&hosts[0], 0, 100).await.is_err() {}
            gaps_ms.push(killed.elapsed().as_millis());
            let back = start_host_on_disk(&fabric, leader, disk, &host_address(leader)).await;
            hosts.insert(leader, back.expect("it starts again"));
        }
        gaps_ms.sort();
        println!("{gaps_ms:?}");
        // The lease and a few syncs, plus the stagger if the node that campaigns second wins. Which one does varies
        // between runs, since snapshots use real threads here.
        assert!(
            gaps_ms[0] <= 700 && gaps_ms[gaps_ms.len() / 2] <= 750 && gaps_ms[gaps_ms.len() - 1] <= 1_000,
            "{gaps_ms:?}"
        );
    });
}

#[test]
fn a_killed_leader_is_replaced_on_slow_disks_too() {
    with_hosts(3, |mut hosts, _fabric| async move {
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        hosts.remove(leader).crash().await;
        hosts.iter().for_each(|host| host.machine.disk.set_sync_latency(Duration::from_millis(250)));
        let killed = Instant::now();
        while write_bytes(&hosts[0], 0, 100).await.is_err() {
            let gap = killed.elapsed();
            assert!(gap < Duration::from_secs(10), "the followers undo each other's elections");
        }
    });
}

#[test]
fn key_wait_wakes_at_any_replica_only_on_changes_of_its_key() {
    with_lease_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        let place = |machine: &RestartableHost| match machine.node().register_key_wait(&test_key()) {
            Ok(KeyWaitLocation::Local(place)) => place,
            other => panic!("it has a replica: {other:?}"),
        };
        let woken = async |place: &KeyWaitRegistration| {
            let woken = timeout(Duration::from_secs(1), place.changed()).await;
            woken.is_ok()
        };
        let places = [place(&a), place(&b), place(&b)];
        let write = async |command: WriteRequest| {
            a.node().keys().write(command, Instant::now() + PATIENCE).await.expect("it leads");
        };
        write(put_command("other", 1)).await;
        for place in &places {
            assert!(!woken(place).await, "another key changed");
        }
        write(put_command("key", 1)).await;
        for place in &places {
            assert!(woken(place).await, "it changed");
            assert!(!woken(place).await, "once");
        }
        write(WriteRequest::single(KeyCommand::Delete(test_key()), Some(Predicate::RevisionIs(Revision(0))))).await;
        assert!(!woken(&places[1]).await, "nothing came of it");
        write(KeyCommand::Delete(test_key()).into()).await;
        assert!(woken(&places[1]).await, "it is gone");
        let transaction =
            WriteRequest::transaction(Vec::new(), put_command("key", 2).commands.into_vec(), Vec::new(), 0);
        write(transaction).await;
        assert!(woken(&places[1]).await, "it is back");
    });
}

#[test]
fn key_waiter_limit_is_per_node_regardless_of_shard() {
    with_hosts(3, |hosts, _fabric| async move {
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        hosts[1].wait_for_all_replicas(6).await;
        let wait = |number: usize| {
            let key = Key::try_from(Bytes::from(format!("key {number}"))).expect("short");
            hosts[1].node.register_key_wait(&key)
        };
        let places: Vec<_> = (0..limits::KEY_WAITS_MAX).map(wait).collect();
        assert!(places.iter().all(|place| matches!(place, Ok(KeyWaitLocation::Local(_)))));
        let bound = RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::KeyWaits });
        for number in 0..20 {
            assert_eq!(wait(number).expect_err("the lines are full"), bound);
        }
        drop(places);
        wait(0).expect("all have gone");
    });
}

#[test]
fn halted_replica_redirects_key_waiters_to_the_leader() {
    with_lease_cluster([LEASE; 3], |[a, b, _c], _fabric| async move {
        b.shard().stop().await;
        match b.node().register_key_wait(&test_key()) {
            Ok(KeyWaitLocation::Redirect(there)) => assert_eq!(there.node, a.node().inner.ctx.node_id()),
            other => panic!("nobody would be woken there: {other:?}"),
        }
    });
}

#[test]
fn write_that_times_out_in_the_queue_is_refused_as_overloaded() {
    with_lease_cluster([LEASE; 3], |[a, b, c], _| async move {
        for host in [&a, &b, &c] {
            host.machine.disk.set_sync_latency(Duration::from_millis(100));
        }
        let (first, second) = tokio::join!(a.put("first", PATIENCE), async {
            sleep(Duration::from_millis(5)).await;
            a.put("second", Duration::from_millis(1)).await
        });
        let stages = first.expect("it is stored").stages.expect("its leader was asked");
        assert!(stages.queue < stages.commit, "{stages:?}");
        let overloaded = RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::Proposals });
        assert_eq!(second, Err(overloaded));
    });
}
