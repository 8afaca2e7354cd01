//! Opening and losing replicas, slow and full disks, and stopping a node.

use futures_util::future::join_all;
use rustix::io::Errno;
use steadfast_codec::limits::ENTRY_BYTES_MAX;
use steadfast_codec::types::{ReplicaId, ReplicaRole};
use steadfast_io::transport::exchange::LeaderEligibility;
use steadfast_raft::node::replicas::snapshot::SnapshotRequestError;
use steadfast_sim::disk::SimDiskFailureMode;
use steadfast_sys::runtime::watch;

use super::*;

impl SimHost {
    /// Waits until the host says that it is not ready, in these words.
    async fn wait_for_unready_reason(&self, words: &str) -> String {
        let said = timeout(PATIENCE, async {
            loop {
                match self.node.status().why_not_ready() {
                    Some(why) if why.contains(words) => return why,
                    Some(_) | None => sleep(Duration::from_millis(10)).await,
                }
            }
        });
        said.await.unwrap_or_else(|_| panic!("not {words}: {:?}", self.node.status().why_not_ready()))
    }
}

/// Bootstraps a cluster of six shards on three hosts, the last of which then starts with `odd`.
async fn bootstrap_with_odd_host(hosts: &mut Vec<SimHost>, fabric: &SimNetwork, odd: SimHostOptions) {
    hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
    let disk = hosts.remove(2).crash().await;
    let started = start_host_with_options(fabric, 2, disk, &host_address(2), odd).await;
    hosts.push(started.expect("it starts"));
}

#[test]
fn one_shard_that_cannot_be_opened_leaves_the_others_alone() {
    with_hosts(3, |mut hosts, fabric| async move {
        let unreadable = Some((ShardId(4), io::ErrorKind::Other));
        bootstrap_with_odd_host(&mut hosts, &fabric, SimHostOptions { unreadable, ..SimHostOptions::default() }).await;
        hosts[2].wait_for_unready_reason("shard s4").await;
        let status = hosts[2].node.status().cluster();
        let roles = status.shards.iter().map(|it| (it.shard.0, it.role == ReplicaRole::Halted));
        assert!(roles.eq((0..=6).map(|number| (number, number == 4))), "{status:?}");
        // Its keys are served through this node all the same: by the others.
        assert_every_shard_serves(&hosts[2..], 6).await;
        assert_eq!(hosts[2].failure_reason().await, None);
    });
}

#[test]
fn replica_opens_once_its_disk_recovers() {
    with_hosts(3, |mut hosts, fabric| async move {
        let unreadable = Some((ShardId(4), io::ErrorKind::Other));
        bootstrap_with_odd_host(&mut hosts, &fabric, SimHostOptions { unreadable, ..SimHostOptions::default() }).await;
        let why = hosts[2].wait_for_unready_reason("shard s4 cannot be opened yet").await;
        assert!(why.contains("check the disk; retrying"), "{why}");
        sleep(Duration::from_secs(5)).await;
        hosts[2].wait_for_unready_reason("shard s4 cannot be opened yet").await;
        hosts[2].unreadable.lock().take();
        sleep(PATIENCE).await;
        hosts[2].wait_for_all_replicas(6).await;
        let statuses = hosts[2].node.status().cluster().shards;
        assert!(statuses.iter().all(|it| it.role != ReplicaRole::Halted), "{statuses:?}");
        assert_eq!(hosts[2].wal_groups(), all_group_ids(6));
    });
}

#[test]
fn permanently_unopenable_replica_ends_the_node_with_advice() {
    let unfit = [
        (io::ErrorKind::Unsupported, "start this node with the build that wrote it"),
        (io::ErrorKind::InvalidData, "keep the directory"),
    ];
    for (kind, advice) in unfit {
        with_hosts(3, |mut hosts, fabric| async move {
            let unreadable = Some((ShardId(4), kind));
            bootstrap_with_odd_host(&mut hosts, &fabric, SimHostOptions { unreadable, ..SimHostOptions::default() })
                .await;
            let why = timeout(PATIENCE, hosts[2].node.wait_for_failure()).await.expect("it gives up");
            assert!(why.contains("shard s4 cannot be opened: ") && why.contains(advice), "{why}");
        });
    }
}

#[test]
fn lasting_disk_error_ends_the_node_unless_the_disk_is_only_full() {
    for (kind, ends) in [(io::ErrorKind::Other, true), (io::ErrorKind::StorageFull, false)] {
        with_hosts(1, |mut hosts, fabric| async move {
            bootstrap_one_shard(&hosts).await;
            let odd = SimHostOptions { unreadable: Some((SHARD, kind)), ..SimHostOptions::default() };
            let disk = hosts.remove(0).crash().await;
            let host = start_host_with_options(&fabric, 0, disk, &host_address(0), odd).await.expect("it starts");
            let why = timeout(Duration::from_secs(120), host.node.wait_for_failure()).await.ok();
            assert_eq!(why.is_some_and(|why| why.contains("check the disk")), ends, "{kind}");
        });
    }
}

#[test]
fn the_shards_of_a_node_build_snapshots_one_after_another() {
    with_hosts(2, |mut hosts, fabric| async move {
        let writers_patience = Duration::from_millis(40);
        hosts
            .push(start_fresh_host(&fabric, 2, SimHostOptions { writers_patience, ..SimHostOptions::default() }).await);
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        hosts[2].wait_for_all_replicas(6).await;
        assert_every_shard_serves(&hosts, 6).await;
        let deadline = Instant::now() + PATIENCE;
        let node = &hosts[2].node;
        let asked = (0..=6).map(|shard| node.admin().take_snapshot(ShardId(shard), deadline));
        for snapshot in join_all(asked).await {
            snapshot.expect("there is room");
        }
        assert_eq!(hosts[2].writers.max_concurrent(), 1);
    });
}

#[test]
fn queued_snapshot_is_reported_as_queued_and_taken_later() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        let inner = &hosts[leader].node.inner;
        let turn = inner.replicas.snapshot_and_read_queues().0.acquire_for_log_pressure().await;
        let deadline = Instant::now() + Duration::from_secs(1);
        let waits = hosts[leader].node.admin().take_snapshot(SHARD, deadline).await;
        assert_eq!(waits, Err(SnapshotRequestError::StillQueued { shard: SHARD }));
        // The meta shard stops while it waits for the turn after that.
        let meta = inner.replicas.get(ShardId::META).expect("it was founded");
        meta.request_snapshot().expect("nobody else asks");
        sleep(Duration::from_millis(10)).await;
        meta.stop().await;
        drop(turn);
        let admin = hosts[leader].node.admin();
        let saved = admin.await_snapshot(SHARD, Instant::now() + PATIENCE).await.expect("the turn came");
        assert_eq!(admin.await_snapshot(SHARD, Instant::now()).await, Ok(saved), "the outcome is kept");
    });
}

#[test]
fn replaced_replica_is_closed_before_its_log_is_erased() {
    with_hosts(1, |hosts, _fabric| async move {
        let inner = &hosts[0].node.inner;
        let group = GroupId::first_attempt(SHARD);
        let [first, second] = [1, 2].map(|counter| ReplicaId::new(NodeId(1), counter));
        assert!(inner.replicas.claim_log_unless_newer_owner(group, first).await.expect("there is room"));
        inner.replicas.clear_opening_mark(group).await;
        // The log is erased, and then the disk fails: what a crash there would leave.
        *hosts[0].unreadable.lock() = Some((SHARD, io::ErrorKind::Other));
        inner.replicas.claim_log_unless_newer_owner(group, second).await.expect_err("the disk does not answer");
        assert!(
            !inner.replicas.claim_log_unless_newer_owner(group, first).await.expect("there is room"),
            "it could open again"
        );
        hosts[0].unreadable.lock().take();
        assert!(inner.replicas.claim_log_unless_newer_owner(group, second).await.expect("there is room"));
    });
}

/// Time in which a node has told others of its disk, and they have drawn their conclusions.
const NOTICED: Duration = Duration::from_secs(3);

/// Real threads: what is looked for is one that serves requests and waits for the disk.
#[test]
fn serving_threads_never_call_the_disk() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime").block_on(runtime::with_seed(1, async {
        let fabric = SimNetwork::new(1);
        let mut hosts = Vec::new();
        for host in 0..3 {
            let disk = SimDisk::new(host as u64);
            disk.create_dir_all(Path::new("/data")).expect("there is room");
            disk.require_blocking_io_thread();
            disk.flag_io_from_current_thread();
            hosts.push(start_host_on_disk(&fabric, host, disk, &host_address(host)).await.expect("it starts"));
        }
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let snapshot = hosts[leader].node.admin().take_snapshot(SHARD, Instant::now() + PATIENCE);
        snapshot.await.expect("there is room");
        // As each does every second.
        hosts[leader].node.inner.ctx.directory.save_peer_history().await.expect("there is room");

        let SimHost { node, machine: SimMachine { disk, .. }, .. } = hosts.remove(follower);
        node.stop_without_handover().await;
        drop(node);
        disk.kill_process();
        let again = start_host_on_disk(&fabric, follower, disk, &host_address(follower)).await;
        hosts.push(again.expect("it starts again"));
        for host in hosts {
            host.node.stop_without_handover().await;
            let trespasses = host.machine.disk.forbidden_io_backtraces();
            assert!(trespasses.is_empty(), "{}: {}", trespasses.len(), trespasses[0]);
        }
    }));
}

#[test]
fn node_with_a_full_disk_keeps_running() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        hosts[2].machine.disk.set_free_bytes(0);
        for number in 0..10 {
            hosts[0].put(number).await.expect("two of three have room");
            sleep(Duration::from_millis(500)).await;
        }
        assert_eq!(hosts[2].failure_reason().await, None);
        hosts[2].machine.disk.set_free_bytes(64 << 20);
        sleep(NOTICED).await;
        hosts[2].put(1).await.expect("it serves");
    });
}

#[test]
fn peers_learn_of_a_snapshot_that_does_not_fit_until_one_does() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, other) = bootstrap_one_shard(&hosts).await;
        let (small, shard) = (&hosts[other], hosts[other].node.inner.replicas.get(ShardId(1)).expect("a replica"));
        for (free_bytes, lacks_space) in [(0, true), (1 << 30, false)] {
            hosts[leader].put(0).await.expect("there is room");
            sleep(NOTICED).await;
            small.machine.disk.set_free_bytes(free_bytes);
            let content = shard.read_applied_state().clone();
            assert_eq!(shard.snapshots().save(content).await.is_err(), lacks_space);
            small.machine.disk.set_free_bytes(1 << 30);
            sleep(NOTICED).await;
            let (_, hazards) = &hosts[leader].node.status().conditions().reports[&small.node.id()];
            assert_eq!(hazards.lacks_snapshot_space, lacks_space);
        }
    });
}

#[test]
fn leader_without_a_quorum_claims_to_lead_nothing() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        sleep(NOTICED).await;
        let node = &hosts[leader].node;
        let claims = || {
            let in_metrics = node.status().render_metrics().contains("steadfast_shard_leads{shard=\"1\"} 1");
            let named = [node.status().cluster().shards[1].leader, node.status().routing_info().shards[0].leader];
            (in_metrics, named.map(|leader| leader == Some(node.id())))
        };
        assert_eq!(claims(), (true, [true; 2]));
        let others = hosts.iter().filter(|host| host.node.id() != node.id());
        join_all(others.map(|host| host.node.stop_without_handover())).await;
        sleep(NOTICED).await;
        assert_eq!(claims(), (false, [false; 2]));
    });
}

/// Whoever has room for small entries alone would refuse some writes while others have room for all.
#[test]
fn leadership_moves_off_a_disk_too_full_for_the_largest_entry() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, other) = bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        let (full, inner) = (&hosts[leader], &hosts[leader].node.inner);
        full.machine.disk.set_free_bytes(28 << 10);
        let mut written = 0;
        while inner.leaders.own_eligibility() == LeaderEligibility::Ready {
            full.put(written).await.expect("there is room");
            written += 1;
            assert!(written < 5_000, "it is never full");
        }
        assert!(0 < inner.ctx.directory.wal().stats().disk_free_bytes, "some is left");
        sleep(NOTICED).await;
        let unready = full.node.status().why_not_ready().expect("it is full");
        assert!(unready.contains("disk is full"), "{unready}");
        assert!(full.node.status().cluster().shards.iter().all(|it| it.leader != Some(inner.ctx.node_id())));
        assert!(hosts[other].node.inner.leaders.is_peer_disk_full(inner.ctx.node_id()));
        for number in 0..50 {
            full.put(number).await.expect("others have room");
        }
        full.machine.disk.set_free_bytes(64 << 20);
        sleep(NOTICED).await;
        assert_eq!(full.node.status().why_not_ready(), None);
    });
}

#[test]
fn write_to_a_leader_with_a_full_disk_goes_to_the_next_leader() {
    for is_forwarded in [false, true] {
        with_hosts(3, |hosts, _fabric| async move {
            let (leader, follower) = bootstrap_one_shard(&hosts).await;
            sleep(PATIENCE).await;
            let asked = &hosts[if is_forwarded { follower } else { leader }];
            let first = asked.put(0).await.expect("there is room").header;
            hosts[first.node.0 as usize - 1].machine.disk.set_free_bytes(0);
            for number in 1..5_000 {
                let facts = asked.put(number).await.expect("two of three have room").header;
                assert_eq!(facts.applied.0, first.applied.0 + number as u64, "it is applied once");
                if facts.node != first.node {
                    return;
                }
            }
            panic!("the disk is never full");
        });
    }
}

#[test]
fn a_write_is_refused_at_once_when_all_disks_are_full() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        hosts.iter().for_each(|host| host.machine.disk.set_free_bytes(0));
        for number in 0..5_000 {
            if hosts[0].put(number).await.is_err() {
                break;
            }
        }
        sleep(NOTICED).await;
        let began = Instant::now();
        let refused = hosts[0].put(0).await.expect_err("nobody has room");
        assert!(matches!(refused, RequestError::NotApplied(RequestRefusal::DiskFull { .. })), "{refused}");
        assert!(began.elapsed() < Duration::from_millis(100), "{:?}", began.elapsed());
    });
}

#[test]
fn a_node_starts_on_a_disk_that_fills_right_after_each_start() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        for _ in 0..3 {
            let host = hosts.pop().expect("there are three");
            host.machine.disk.set_free_bytes(0);
            hosts.push(host.crash_and_restart(&fabric, 2).await);
        }
        hosts[2].put(2).await.expect("two of three have room");
    });
}

#[test]
#[ignore = "slow"]
fn a_node_is_ready_only_once_it_has_caught_up() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let disk = hosts.pop().expect("there are three").crash().await;
        sleep(NOTICED).await;
        for number in 0..300 {
            hosts[0].put(number).await.expect("two of three are up");
        }
        let back = start_host_on_disk(&fabric, 2, disk, &host_address(2)).await.expect("it starts again");
        let is_ready_for_peer = || {
            let is_connected = hosts[0].node.inner.ctx.transport().peer(NodeId(3));
            is_connected.is_some_and(|peer| peer.is_connected())
                && !hosts[0].node.status().conditions().unready.contains_key(&NodeId(3))
        };
        let began = Instant::now();
        while back.node.status().why_not_ready().is_some() && !is_ready_for_peer() {
            assert!(began.elapsed() < PATIENCE, "{:?}", back.node.status().why_not_ready());
            sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(back.node.status().cluster().shards[1].keys, 300);

        // Writes keep a follower a few entries behind, which is no lag.
        sleep(NOTICED).await;
        for number in 0..200 {
            hosts[0].put(number).await.expect("all are up");
            assert_eq!(back.node.status().why_not_ready(), None);
            assert!(is_ready_for_peer(), "{:?}", hosts[0].node.status().conditions());
            sleep(Duration::from_millis(50)).await;
        }
    });
}

#[test]
fn a_node_starts_on_a_full_disk() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        hosts[0].put(1).await.expect("it serves");
        sleep(2 * limits::START_RESERVE_INTERVAL).await;
        hosts[2].machine.disk.set_free_bytes(0);
        // Each start needs the room that the one before kept for it.
        for _ in 0..3 {
            let host = hosts.pop().expect("there are three");
            hosts.push(host.crash_and_restart(&fabric, 2).await);
            sleep(2 * limits::START_RESERVE_INTERVAL).await;
            assert_eq!(hosts[2].failure_reason().await, None);
        }
        hosts[2].put(2).await.expect("two of three have room");
        assert!(hosts[2].node.inner.replicas.get(SHARD).is_some(), "its replicas are open");
    });
}

#[test]
fn node_that_cannot_open_files_keeps_running() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let host = &hosts[1];
        host.machine.disk.set_failure_mode(SimDiskFailureMode::FileCreation(Errno::MFILE.raw_os_error()));
        for number in 0..10 {
            host.put(number).await.expect("it serves");
            sleep(Duration::from_millis(500)).await;
        }
        assert_eq!(host.failure_reason().await, None);
        host.machine.disk.set_failure_mode(SimDiskFailureMode::Nothing);
        sleep(NOTICED).await;
        assert_eq!(host.node.status().why_not_ready(), None);
    });
}

#[test]
fn node_stops_when_an_essential_task_panics() {
    with_hosts(1, |hosts, _fabric| async move {
        assert_eq!(hosts[0].failure_reason().await, None);
        hosts[0].node.inner.ctx.tasks.add(runtime::spawn(async { panic!("a test") }));
        let why = timeout(PATIENCE, hosts[0].node.wait_for_failure()).await.expect("it is noticed");
        assert!(why.contains("a test"), "{why}");
    });
}

const VALUE_BYTES: usize = 100_000;

/// Starts a host that keeps less than three megabytes of its log in memory.
async fn start_with_small_log_cache(fabric: &SimNetwork, host: usize) -> SimHost {
    let log_memory_bytes_max = Some(4 * ENTRY_BYTES_MAX as u64);
    start_fresh_host(fabric, host, SimHostOptions { log_memory_bytes_max, ..SimHostOptions::default() }).await
}

/// Writes a value of its own under each of `numbers`.
async fn put_numbered_values(host: &SimHost, numbers: std::ops::Range<u8>) {
    for number in numbers {
        let key = Key::try_from(Bytes::from(format!("key {number}"))).expect("it is short");
        let value = Value::try_from(Bytes::from(vec![number; VALUE_BYTES])).expect("it is short");
        let put = WriteRequest::from(KeyCommand::Put { key, value, ttl: None });
        host.node.keys().write(put, Instant::now() + PATIENCE).await.expect("it serves");
    }
}

/// Waits until a host's replica has come as far as another's, and returns the state of its log.
async fn wait_until_caught_up(host: &SimHost, with: &SimHost) -> steadfast_io::wal::GroupLogStatus {
    let applied = |host: &SimHost| host.node.inner.replicas.get(SHARD).map(|shard| shard.read_applied_state().position);
    let caught_up = timeout(PATIENCE, async {
        while applied(host) != applied(with) {
            sleep(Duration::from_millis(10)).await;
        }
    });
    caught_up.await.expect("it gets there");
    host.node.inner.ctx.directory.wal().group_log(GroupId::first_attempt(SHARD)).state()
}

#[test]
fn lagging_follower_gets_entries_evicted_from_the_log_cache() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_with_small_log_cache(&fabric, host).await);
        }
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        put_numbered_values(&hosts[leader], 0..2).await;
        let disk = hosts.remove(follower).crash().await;
        let leader = leader - usize::from(follower < leader);
        put_numbered_values(&hosts[leader], 2..40).await;
        let held = hosts[leader].node.inner.ctx.directory.wal().stats().memory_bytes;
        assert!(held < 30 * VALUE_BYTES as u64, "the first are on disk alone: {held}");
        let back = start_host_on_disk(&fabric, follower, disk, &host_address(follower)).await;
        let back = back.expect("it starts again");
        let log = wait_until_caught_up(&back, &hosts[leader]).await;
        assert_eq!(log.purged, None, "it was sent entries, and no snapshot");
        assert_eq!(get_value(&back, "key 7").await, Some(vec![7; VALUE_BYTES].into()));
    });
}

#[test]
fn startup_replays_a_log_that_does_not_fit_in_memory() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_with_small_log_cache(&fabric, host).await);
        }
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        put_numbered_values(&hosts[leader], 0..60).await;
        for host in 0..3 {
            let disk = hosts.remove(host).crash().await;
            let again = start_host_on_disk(&fabric, host, disk, &host_address(host)).await;
            hosts.insert(host, again.expect("it starts again"));
        }
        for host in &hosts {
            host.wait_until_ready().await;
            wait_until_caught_up(host, &hosts[0]).await;
            assert!(host.node.inner.ctx.directory.wal().stats().memory_bytes < 1_000_000);
            assert_eq!(get_value(host, "key 59").await, Some(vec![59; VALUE_BYTES].into()));
        }
    });
}

#[test]
fn cluster_with_many_shards_serves_and_restarts() {
    with_hosts(3, |mut hosts, fabric| async move {
        let response = hosts[1].bootstrap(&[0, 1, 2]).await.expect("all are free");
        assert!(response.created);
        let table = hosts[1].node.inner.ctx.routing_table();
        let mut records = table.cluster_map().shards().values();
        assert!(records.all(|record| record.phase == GroupCreationPhase::Active), "init waits for all");
        for host in &hosts {
            host.wait_for_all_replicas(6).await;
            assert_eq!(host.wal_groups(), all_group_ids(6));
            assert_eq!(host.node.status().cluster().shards.len(), 7);
        }
        assert_every_shard_serves(&hosts, 6).await;
        // All at once: nobody is left to say what the map was.
        let mut disks = Vec::new();
        for host in hosts.drain(..) {
            disks.push(host.crash().await);
        }
        for (host, disk) in disks.into_iter().enumerate() {
            let started = start_host_on_disk(&fabric, host, disk, &host_address(host)).await;
            hosts.push(started.expect("it starts again"));
        }
        for host in &hosts {
            host.wait_until_ready().await;
        }
        assert_every_shard_serves(&hosts, 6).await;
        let again = hosts[2].bootstrap(&[0, 1, 2]).await.expect("it exists");
        assert_eq!((again.cluster, again.created), (response.cluster, false));
    });
}

async fn put_if(
    host: &SimHost,
    number: usize,
    bytes: usize,
    predicate: Predicate,
) -> Result<WriteResult, RequestError> {
    let key = Key::try_from(Bytes::from(format!("key {number}"))).expect("the key is short");
    let value = Value::try_from(Bytes::from(vec![7; bytes])).expect("the value is short");
    let put = WriteRequest::single(KeyCommand::Put { key, value, ttl: None }, Some(predicate));
    Ok(host.node.keys().write(put, Instant::now() + PATIENCE).await?.body)
}

#[test]
fn memory_limit_applies_to_all_shards_together() {
    const BYTES_MAX: u64 = 40_000;
    with_hosts(0, |mut hosts, fabric| async move {
        let odd = SimHostOptions { memory_bytes_max: Some(BYTES_MAX), ..SimHostOptions::default() };
        for host in 0..3 {
            hosts.push(start_fresh_host(&fabric, host, odd).await);
        }
        hosts[0].bootstrap(&[0, 1, 2]).await.expect("all are free");
        let mut refused = 0;
        for number in 0..60 {
            match hosts[number % 3].put(number).await {
                Ok(_) => {}
                Err(RequestError::NotApplied(RequestRefusal::MemoryFull { .. })) => refused += 1,
                Err(error) => panic!("{error}"),
            }
        }
        for number in 0..60 {
            let there = get_value(&hosts[0], &format!("key {number}")).await.is_some();
            let decided = put_if(&hosts[0], number, 1_001, Predicate::Absent).await;
            match decided {
                Ok(WriteResult::ConditionFailed { .. }) if there => {}
                Err(RequestError::NotApplied(RequestRefusal::MemoryFull { .. })) if !there => {}
                other => panic!("{number}, there: {there}, {other:?}"),
            }
            for bytes in if there { &[1_000, 999][..] } else { &[] } {
                let put = put_if(&hosts[0], number, *bytes, Predicate::Present).await;
                put.expect("it does not grow");
            }
        }
        // A key counts for 1,260 bytes, so about half of them fit; no shard alone is near it.
        assert!((20..40).contains(&refused), "{refused} of 60 were refused");
        let bytes = |host: &SimHost| host.node.status().cluster().shards.iter().map(|it| it.bytes).sum::<u64>();
        let most = hosts.iter().map(bytes).max().expect("hosts");
        // What other leaders have stored and this replica is yet to apply may come on top.
        assert!((BYTES_MAX - 5_000..=BYTES_MAX + 5_000).contains(&most), "{most} bytes");
    });
}

#[test]
#[ignore = "slow"]
fn graceful_shutdown_leaves_no_forwarded_write_with_unknown_outcome() {
    for seed in 1..=5 {
        shut_down_under_load(seed);
    }
}

/// One node of three stops, while clients write through another.
fn shut_down_under_load(seed: u64) {
    with_seeded_hosts(seed, 3, |hosts, fabric| async move {
        // Long ways, and much on them: some of it arrives when the leader has handed over.
        fabric.set_latency(Duration::from_millis(5), Duration::from_millis(60));
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let (clients, stopped) = (64, watch::channel(false));
        let client = async |client: usize| {
            let mut count = 0;
            while !*stopped.1.borrow() {
                let name = format!("{client}-{count}");
                let deadline = Instant::now() + PATIENCE;
                let written = hosts[follower].node.keys().write(put_command(&name, 1), deadline).await;
                written.unwrap_or_else(|error| panic!("seed {seed}: {error:?}"));
                count += 1;
            }
            assert!(10 < count, "seed {seed}: {count}");
        };
        let stop = async {
            sleep(Duration::from_secs(3)).await;
            let began = Instant::now();
            hosts[leader].node.shutdown(began + PATIENCE).await;
            assert!(began.elapsed() < Duration::from_secs(2), "seed {seed}: {:?}", began.elapsed());
            sleep(Duration::from_secs(3)).await;
            stopped.0.send_replace(true);
        };
        tokio::join!(join_all((0..clients).map(client)), stop);
    });
}

#[test]
fn a_node_stops_even_if_its_disk_hangs() {
    with_hosts(3, |hosts, _fabric| async move {
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        hosts[leader].machine.disk.set_sync_latency(Duration::from_secs(60));
        let written = hosts[leader].node.keys().write(put_command("k", 1), Instant::now() + PATIENCE);
        let began = Instant::now();
        let stopped = hosts[leader].node.shutdown(began + Duration::from_secs(3));
        // What becomes of the write is for another test.
        let (_written, ()) = tokio::join!(written, async {
            stopped.await;
            assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
        });
    });
}
