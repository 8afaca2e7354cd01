//! Three real nodes in simulation: what operators ask for, who is asked to lead, how long nobody
//! does.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::join_all;
use openraft::raft::TransferLeaderRequest;
use steadfast_codec::types::{Key, ReplicaId, ShardId, Slot, Vote};
use steadfast_io::transport::call::PeerCallError;
use steadfast_raft::node::leaders::transfer::{LeaderTransferError, LeaderTransferRefusal};
use steadfast_raft::replica::rpc::messages::{RaftRequest, TRANSFER_LEADER};
use steadfast_raft::replica::types::{to_raft_log_id, to_raft_vote};
use steadfast_sim::net::SimNetwork;
use steadfast_sys::runtime;
use tokio::time::timeout;

use super::cross_shard::leader_of;
use super::*;

/// Runs `test` on a cluster whose nodes have known each other for long.
fn with_stable_cluster<F: Future<Output = ()>>(test: impl FnOnce(Vec<SimHost>, SimNetwork) -> F) {
    with_hosts(3, |hosts, fabric| async move {
        let founded =
            hosts[0].node.admin().init_cluster(bootstrap_request(&[0, 1, 2]), Instant::now() + PATIENCE).await;
        founded.expect("all are free");
        sleep(PATIENCE).await;
        test(hosts, fabric).await;
    });
}

fn known_leader(host: &SimHost) -> Option<u32> {
    host.node.inner.replicas.get(SHARD)?.leadership().leader.map(|leader| leader.node().0)
}

/// Waits until a host knows that `node` leads. Returns how long that took.
async fn wait_for_leader(host: &SimHost, node: impl Fn(u32) -> bool) -> Duration {
    let started = Instant::now();
    let led = timeout(PATIENCE, async {
        while !known_leader(host).is_some_and(&node) {
            sleep(Duration::from_millis(1)).await;
        }
    });
    led.await.expect("somebody comes to lead");
    started.elapsed()
}

async fn transfer_leader(host: &SimHost, to: u32) -> Result<(), LeaderTransferError> {
    host.node.admin().transfer_leader(SHARD, NodeId(to), Instant::now() + PATIENCE).await
}

fn transfer_refused(why: LeaderTransferRefusal) -> Result<(), LeaderTransferError> {
    Err(LeaderTransferError::Refused { shard: SHARD, why })
}

#[test]
fn operator_transfer_works_via_any_node_and_is_not_rebalanced() {
    with_stable_cluster(|hosts, _fabric| async move {
        let preferred = known_leader(&hosts[0]).expect("somebody leads");
        let wish = preferred % 3 + 1;
        let redirect = (wish % 3) as usize;
        assert_eq!(transfer_leader(&hosts[redirect], wish).await, Ok(()));
        assert_eq!(transfer_leader(&hosts[redirect], wish).await, Ok(()), "it leads already");
        let term = hosts[0].node.inner.replicas.get(SHARD).expect("it is open").leadership().term;
        sleep(4 * limits::LEADER_STABLE_MIN).await;
        assert_eq!(known_leader(&hosts[0]), Some(wish), "nobody undoes it");
        let still = hosts[0].node.inner.replicas.get(SHARD).expect("it is open").leadership().term;
        assert_eq!(still, term);
    });
}

#[test]
fn operator_choice_of_the_current_leader_is_not_rebalanced() {
    with_stable_cluster(|hosts, _fabric| async move {
        let preferred = known_leader(&hosts[0]).expect("somebody leads");
        let (shard, wish) = (hosts[preferred as usize - 1].node.inner.replicas.get(SHARD), preferred % 3 + 1);
        let given = shard.expect("it is open").hand_over_leadership(NodeId(wish), Instant::now() + PATIENCE).await;
        given.expect("it is up");
        assert_eq!(transfer_leader(&hosts[0], wish).await, Ok(()));
        sleep(4 * limits::LEADER_STABLE_MIN).await;
        assert_eq!(known_leader(&hosts[0]), Some(wish));
    });
}

#[test]
fn leadership_returns_to_the_preferred_node_without_an_operator_choice() {
    with_stable_cluster(|hosts, _fabric| async move {
        let preferred = known_leader(&hosts[0]).expect("somebody leads");
        let shard = hosts[preferred as usize - 1].node.inner.replicas.get(SHARD).expect("it is open");
        let given = shard.hand_over_leadership(NodeId(preferred % 3 + 1), Instant::now() + PATIENCE).await;
        given.expect("it is up");
        let took = wait_for_leader(&hosts[0], |leader| leader == preferred).await;
        assert!(limits::LEADER_STABLE_MIN <= took, "{took:?}");
    });
}

#[test]
fn transfer_to_an_ineligible_node_is_refused() {
    with_stable_cluster(|hosts, fabric| async move {
        let unknown = hosts[1].node.admin().transfer_leader(ShardId(99), NodeId(1), Instant::now()).await;
        assert_eq!(unknown, Err(LeaderTransferError::NoShard { shard: ShardId(99) }));
        assert_eq!(transfer_leader(&hosts[1], 9).await, Err(LeaderTransferError::NoNode { node: NodeId(9) }));
        assert_eq!(transfer_leader(&hosts[0], 1).await, Ok(()));
        // Told at once, not with the next exchange.
        hosts[1].node.hand_over_leadership(Instant::now() + PATIENCE).await;
        sleep(Duration::from_millis(20)).await;
        assert_eq!(transfer_leader(&hosts[2], 2).await, transfer_refused(LeaderTransferRefusal::Draining));
        fabric.partition("m0", "m2");
        sleep(Duration::from_secs(2)).await;
        let cut_off = transfer_leader(&hosts[0], 3).await;
        assert_eq!(cut_off, transfer_refused(LeaderTransferRefusal::Unreachable));
        assert_eq!(known_leader(&hosts[0]), Some(1), "all that was refused changed nothing");
    });
}

#[test]
fn draining_node_hands_over_leadership_and_gets_none() {
    with_stable_cluster(|hosts, _fabric| async move {
        let preferred = known_leader(&hosts[0]).expect("somebody leads");
        let goes = &hosts[preferred as usize - 1];
        let started = Instant::now();
        goes.node.hand_over_leadership(started + PATIENCE).await;
        assert!(started.elapsed() < Duration::from_millis(200), "{:?}", started.elapsed());
        assert_ne!(known_leader(goes), Some(preferred));
        sleep(4 * limits::LEADER_STABLE_MIN).await;
        assert_ne!(known_leader(goes), Some(preferred), "it is nobody's preference");
    });
}

/// A transfer to it would fail after a pause of all writes, and the election would have its snapshot begin again.
#[test]
fn unfit_leader_hands_over_to_no_follower_that_is_far_behind() {
    // A few entries can stand for a large snapshot.
    for missed_writes in [1, 100] {
        with_hosts(3, move |mut hosts, fabric| async move {
            bootstrap_one_shard(&hosts).await;
            sleep(PATIENCE).await;
            let first = leader_of(&hosts, SHARD);
            hosts.rotate_left(first);
            hosts[0].run_change(&changes::MembershipChangeRequest::Drain { node: hosts[1].node.id() }).await;
            let disk = hosts.pop().expect("there are three").crash().await;
            sleep(PATIENCE).await;

            // A log is kept back to the older of two snapshots.
            let (leader, drained) = (&hosts[0], &hosts[1]);
            let replicas = [leader, drained].map(|host| host.node.inner.replicas.get(SHARD).expect("it has one"));
            for _ in 0..2 {
                for number in 0..missed_writes {
                    leader.put(number).await.expect("a majority is left");
                }
                for replica in &replicas {
                    sleep(Duration::from_secs(1)).await;
                    let requested = replica.request_snapshot().expect("none is queued");
                    requested.saved.await.expect("it runs").expect("it is saved");
                }
            }
            sleep(Duration::from_secs(1)).await;
            let last = (first + 2) % 3;
            let behind = start_host_on_disk(&fabric, last, disk, &host_address(last)).await.expect("it starts again");
            behind.machine.disk.set_snapshot_time(Duration::from_secs(600));
            sleep(PATIENCE).await;

            // The slow leader would be the last to learn of an election.
            let [_, witness] = &replicas;
            let term = witness.leadership().term;
            leader.machine.disk.set_sync_latency(Duration::from_millis(1_200));
            for number in 0..10 {
                assert_eq!(drained.put(number).await.err(), None, "two nodes can store it");
                assert_eq!(witness.leadership().term, term, "nobody could take over");
            }
            assert!(leader.node.status().why_not_ready().is_some(), "the leader was to be unfit");
        });
    }
}

/// Such a follower always lacks the entries of a round trip, and has them soon after the writes pause.
#[test]
fn drained_leader_hands_over_to_a_distant_follower_under_steady_writes() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        let leader = leader_of(&hosts, SHARD);
        let (near, far) = ((leader + 1) % 3, (leader + 2) % 3);
        let drain = |at: usize| changes::MembershipChangeRequest::Drain { node: hosts[at].node.id() };
        hosts[leader].run_change(&drain(near)).await;

        fabric.set_latency(Duration::ZERO, Duration::ZERO);
        for (from, to, ms) in
            [(leader, near, 1), (leader, far, 70), (far, leader, 70), (near, far, 70), (far, near, 70)]
        {
            fabric.set_link_delay(&format!("m{from}"), &format!("m{to}"), Duration::from_millis(ms));
        }
        let (node, stop) = (hosts[leader].node.clone(), Arc::new(AtomicBool::new(false)));
        let is_stopped = Arc::clone(&stop);
        let writer = runtime::spawn(async move {
            while !is_stopped.load(Ordering::Relaxed) {
                node.keys().write(put_command("key", 0), Instant::now() + PATIENCE).await.expect("nothing fails");
            }
        });
        sleep(Duration::from_millis(500)).await;
        let replica = hosts[leader].node.inner.replicas.get(SHARD).expect("it is open");
        let followers = replica.followers().expect("it leads");
        assert!(followers.iter().any(|it| limits::TRANSFER_LAG_ENTRIES_MAX < it.lag_entries), "{followers:?}");

        let drained = timeout(PATIENCE, hosts[leader].run_change(&drain(leader))).await;
        assert!(drained.is_ok(), "the leader keeps its shard");
        stop.store(true, Ordering::Relaxed);
        writer.await.expect("it ends well");
    });
}

#[test]
fn a_killed_leader_is_replaced_once_its_lease_is_over() {
    with_stable_cluster(|hosts, _fabric| async move {
        let killed = known_leader(&hosts[0]).expect("somebody leads");
        let index = killed as usize - 1;
        let goes = &hosts[index].node;
        let settings = goes.inner.ctx.config.settings.clone();
        goes.stop_without_handover().await;
        let took = wait_for_leader(&hosts[(index + 1) % 3], |leader| leader != killed).await;
        assert!(settings.election_max - 2 * settings.heartbeat <= took, "{took:?}: a lease counts");
        assert!(took < settings.election_max + settings.election_min / 2, "{took:?}");
    });
}

#[test]
fn broken_connection_causes_no_election() {
    with_stable_cluster(|hosts, fabric| async move {
        let led = known_leader(&hosts[0]).expect("somebody leads");
        let shard = hosts[0].node.inner.replicas.get(SHARD).expect("it is open");
        let term = shard.leadership().term;
        for _ in 0..20 {
            for other in (1..=3).filter(|other| *other != led) {
                fabric.reset_between(&format!("m{}", led - 1), &format!("m{}", other - 1));
            }
            sleep(Duration::from_millis(700)).await;
        }
        assert_eq!(shard.leadership().term, term, "the leader lives");
    });
}

#[test]
fn leader_transfer_request_from_an_old_term_is_ignored() {
    with_stable_cluster(|hosts, _fabric| async move {
        let shard = hosts[0].node.inner.replicas.get(SHARD).expect("it is open");
        let (before, last) = (shard.leadership(), shard.log().state().last);
        let old = before.leader.expect("somebody leads").node().0;
        let (now, target) = (old % 3 + 1, (old + 1) % 3 + 1);
        assert_eq!(transfer_leader(&hosts[0], now).await, Ok(()));
        sleep(Duration::from_secs(1)).await;
        let term = shard.leadership().term;
        let to = ReplicaId::new(NodeId(target), 1);
        let vote = to_raft_vote(Vote { term: before.term, committed: true });
        let late = TransferLeaderRequest::new(vote, to.0, last.map(to_raft_log_id));
        let peer = hosts[old as usize - 1].node.inner.ctx.transport().peer(NodeId(target));
        let late = RaftRequest { to, message: late };
        let sent = peer.expect("it is a peer").call(TRANSFER_LEADER, shard.group(), &late);
        assert!(!matches!(sent.await, Err(PeerCallError::NotSent(_))), "it is connected");
        sleep(Duration::from_secs(3)).await;
        assert_eq!(shard.leadership().term, term, "nobody campaigned");
        assert_eq!(known_leader(&hosts[0]), Some(now));
    });
}

/// Returns a key of the shard.
fn key_of_shard(host: &SimHost) -> String {
    let table = host.node.inner.ctx.routing_table();
    let is_of_shard = |name: &String| {
        let key = Key::try_from(Bytes::from(name.clone())).expect("the key is short");
        table.shard_for_slot(Slot::for_key(&key)) == Some(SHARD)
    };
    (0..).map(|number| format!("key {number}")).find(is_of_shard).expect("it owns some slots")
}

/// Transfers leadership under writes, none of which may fail. Returns the longest write around each transfer.
async fn max_latency_during_transfers(hosts: &[SimHost]) -> Vec<Duration> {
    let longest = Arc::new(Mutex::new(Duration::ZERO));
    let (stop, key) = (Arc::new(AtomicBool::new(false)), key_of_shard(&hosts[0]));
    let writer = |number: usize| {
        let (node, stop) = (hosts[number % 3].node.clone(), Arc::clone(&stop));
        let (key, longest) = (key.clone(), Arc::clone(&longest));
        runtime::spawn(async move {
            while !stop.load(Ordering::Relaxed) {
                let began = Instant::now();
                let written = node.keys().write(put_command(&key, number), began + PATIENCE).await;
                written.expect("nothing fails");
                let mut longest = longest.lock();
                *longest = began.elapsed().max(*longest);
            }
        })
    };
    let writers: Vec<_> = (0..12).map(writer).collect();
    let mut by_transfer = Vec::new();
    for round in 0..20 {
        sleep(Duration::from_millis(50)).await;
        assert_eq!(transfer_leader(&hosts[0], round % 3 + 1).await, Ok(()));
        sleep(Duration::from_millis(50)).await;
        by_transfer.push(std::mem::take(&mut *longest.lock()));
    }
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        writer.await.expect("it ends well");
    }
    by_transfer
}

#[test]
fn leader_transfer_causes_no_unknown_write_outcome() {
    with_stable_cluster(|hosts, fabric| async move {
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(20));
        max_latency_during_transfers(&hosts).await;
    });
}

#[test]
#[ignore = "slow"]
fn a_seed_fixes_the_latencies_of_a_run() {
    let run = || {
        let mut latencies = Vec::new();
        let recorded = &mut latencies;
        with_stable_cluster(|hosts, fabric| async move {
            fabric.set_latency(Duration::from_millis(1), Duration::from_millis(20));
            *recorded = max_latency_during_transfers(&hosts).await;
        });
        latencies
    };
    assert_eq!(run(), run());
}

/// The new leader refuses at first, until a majority has heard of it.
#[test]
#[ignore = "slow"]
fn write_resumes_as_soon_as_the_new_leader_accepts_it() {
    with_stable_cluster(|hosts, fabric| async move {
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(1));
        // So each transfer goes to the next node. The other is a spare follower, whose entries come up to a period late.
        assert_eq!(transfer_leader(&hosts[0], 3).await, Ok(()));
        let longest = max_latency_during_transfers(&hosts).await;
        assert!(longest.iter().all(|latency| *latency < Duration::from_millis(30)), "{longest:?}");
    });
}

/// Sends `host` about 500 writes a second, for all shards.
async fn write_for(host: &SimHost, time: Duration) {
    let (until, mut ticks) = (Instant::now() + time, tokio::time::interval(Duration::from_millis(24)));
    while ticks.tick().await < until {
        let keys = (0..12).map(|number| put_command(&format!("key {number}"), number));
        let written = join_all(keys.map(|put| host.node.keys().write(put, Instant::now() + PATIENCE))).await;
        assert!(written.iter().all(Result::is_ok), "{written:?}");
    }
}

#[test]
#[ignore = "slow"]
fn leaders_follow_their_clients_without_an_error_and_spread_with_them() {
    with_hosts(3, |hosts, _fabric| async move {
        let two = BootstrapRequest { shards: Some(2), ..bootstrap_request(&[0, 1, 2]) };
        hosts[0].node.admin().init_cluster(two, Instant::now() + PATIENCE).await.expect("all are free");
        sleep(PATIENCE).await;
        let leaders = || {
            let leader_of = |shard| hosts[0].node.inner.replicas.get(ShardId(shard))?.leadership().leader;
            [1, 2].map(|shard| leader_of(shard).expect("somebody leads").node().0)
        };
        let spread = leaders();
        let unloaded = (1..=3).find(|node| !spread.contains(node)).expect("there are three");
        write_for(&hosts[unloaded as usize - 1], Duration::from_secs(9)).await;
        assert_eq!(leaders(), [unloaded; 2]);
        sleep(Duration::from_secs(60)).await;
        assert_eq!(leaders(), [unloaded; 2], "a pause of the clients moves nothing");
        join_all(hosts.iter().map(|host| write_for(host, Duration::from_secs(14)))).await;
        assert_eq!(leaders(), spread);
    });
}
