//! However a replica halts, its node ends, and comes back with all that was acknowledged.

use steadfast_raft::replica::Shard;
use steadfast_raft::replica::machine::StateMachineAdapter;
use steadfast_raft::replica::types::EncodedEntry;

use super::*;

impl SimHost {
    fn data_replica(&self) -> Shard {
        self.node.inner.replicas.get(SHARD).expect("it is open")
    }

    async fn assert_fails_with(&self, words: &str) {
        let why = timeout(Duration::from_secs(2), self.node.wait_for_failure()).await.expect("it is noticed");
        assert!(why.contains("shard s1") && why.contains(words), "{why}");
    }

    /// Returns the host, started again after its snapshots of the data shard were lost.
    async fn restart_without_snapshots(self, fabric: &SimNetwork, host: usize) -> Self {
        for number in 0..3 {
            self.put(number).await.expect("it serves");
            self.node.admin().take_snapshot(SHARD, Instant::now() + PATIENCE).await.expect("there is room");
        }
        sleep(Duration::from_secs(1)).await;
        self.data_replica().snapshots().remove_all().await.expect("the disk works");
        self.crash_and_restart(fabric, host).await
    }
}

/// Halts an idle follower, which no request would touch, and then the leader.
fn assert_halt_ends_the_node(words: &str, halt: impl AsyncFn(Shard)) {
    with_hosts(3, |mut hosts, fabric| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        hosts[leader].node.keys().write(put_command("key", 1), Instant::now() + PATIENCE).await.expect("it serves");
        for index in [follower, leader] {
            let host = hosts.remove(index);
            host.wait_until_ready().await;
            assert_eq!(host.failure_reason().await, None);
            halt(host.data_replica()).await;
            host.assert_fails_with(words).await;
            hosts.insert(index, host.crash_and_restart(&fabric, index).await);
            hosts[index].wait_until_ready().await;
            assert_eq!(get_value(&hosts[index], "key").await, Some("1".into()));
        }
    });
}

#[test]
fn panic_in_the_core_of_raft_ends_the_node() {
    assert_halt_ends_the_node("in the core", async |shard| {
        shard.raft().external_request(|_state| panic!("in the core")).await.expect("it runs until then");
    });
}

#[test]
fn panic_in_the_task_that_applies_ends_the_node() {
    assert_halt_ends_the_node("in apply 1", async |shard| {
        let number = shard.group().shard.0;
        let applied = shard.raft().with_state_machine::<_, ()>(move |_: &mut StateMachineAdapter| {
            Box::pin(async move { panic!("in apply {number}") })
        });
        applied.await.expect_err("it has panicked");
    });
}

#[test]
fn panic_in_a_task_of_the_replica_ends_the_node() {
    assert_halt_ends_the_node("in a task", async |shard| shard.spawn(async { panic!("in a task") }));
}

#[test]
fn raft_that_stops_unasked_ends_the_node() {
    assert_halt_ends_the_node("stopped", async |shard| shard.raft().shutdown().await.expect("it stops"));
}

#[test]
fn replica_that_is_closed_does_not_end_the_node() {
    with_hosts(3, |hosts, _fabric| async move {
        let (_, follower) = bootstrap_one_shard(&hosts).await;
        hosts[follower].wait_until_ready().await;
        hosts[follower].data_replica().stop().await;
        assert_eq!(hosts[follower].failure_reason().await, None);
    });
}

#[test]
fn entry_that_cannot_be_decoded_ends_the_node_at_every_start() {
    with_hosts(1, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let mut host = hosts.remove(0);
        host.data_replica().raft().write(EncodedEntry(Bytes::from_static(b"\xff"))).await.expect("it leads");
        for _ in 0..3 {
            host.assert_fails_with("cannot be read").await;
            let last = host.node.inner.ctx.directory.wal().group_log(all_group_ids(1)[1]).state().last;
            host = host.crash_and_restart(&fabric, 0).await;
            assert_eq!(host.node.inner.ctx.directory.wal().group_log(all_group_ids(1)[1]).state().last, last);
        }
    });
}

#[test]
fn sole_replica_that_has_lost_its_snapshots_ends_the_node() {
    with_hosts(1, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        hosts.remove(0).restart_without_snapshots(&fabric, 0).await.assert_fails_with("steadfast restore").await;
    });
}

#[test]
fn replica_that_has_lost_its_snapshots_is_rebuilt_from_a_peer() {
    with_hosts(3, |mut hosts, fabric| async move {
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        let host = hosts.remove(leader).restart_without_snapshots(&fabric, leader).await;
        host.wait_until_ready().await;
        assert_eq!(host.failure_reason().await, None);
        assert!(get_value(&host, "key 0").await.is_some());
    });
}

#[test]
fn raft_waits_for_a_snapshot_that_a_full_disk_keeps_it_from_reading() {
    with_hosts(1, |hosts, _fabric| async move {
        let ([host], _) = (&hosts[..], bootstrap_one_shard(&hosts).await) else { panic!("there is one") };
        host.node.admin().take_snapshot(SHARD, Instant::now() + PATIENCE).await.expect("there is room");
        *host.unreadable.lock() = Some((SHARD, io::ErrorKind::StorageFull));
        let repair = async {
            sleep(PATIENCE).await;
            host.unreadable.lock().take();
        };
        let shard = host.data_replica();
        let (snapshot, ()) = tokio::join!(shard.raft().get_snapshot(), repair);
        assert!(snapshot.expect("it has not halted").is_some());
        assert_eq!(host.failure_reason().await, None);
    });
}
