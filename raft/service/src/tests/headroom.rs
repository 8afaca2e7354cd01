//! A node that is short of room: in its log, or in memory while a shard has two versions of its data.

use std::cell::Cell;

use steadfast_backup::reader::BackupReader;
use steadfast_codec::types::{LogTime, Slot};
use steadfast_raft::replica::Shard;
use steadfast_state::commands::following::SortKeyRange;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::jobs::{Job, JobKind};
use steadfast_state::keyspace::checkpoints::MAIN_CHECKPOINT;

use super::loans::become_standby;
use super::sessions::run;
use super::*;
use crate::admin::backup::BackupKind;
use crate::admin::follow::FollowRequest;

const LIMIT_BYTES: u64 = 16 << 20;
/// Leaves 64 KiB before the reserve.
const NEARLY_FULL_BYTES: u64 = (15 << 20) - (64 << 10);

thread_local! {
    static RESIDENT_BYTES: Cell<u64> = const { Cell::new(0) };
    /// Fails once the memory is measured, which stops an installation halfway.
    static FAILING_STORE: Cell<Option<UnreadableShardSetting>> = const { Cell::new(None) };
}

fn measure_memory() -> u64 {
    if let Some(store) = FAILING_STORE.take() {
        *store.lock() = Some((SHARD, io::ErrorKind::Other));
    }
    RESIDENT_BYTES.get()
}

async fn start_limited_hosts(fabric: &SimNetwork) -> Vec<SimHost> {
    let memory = Some(ProcessMemory::new(LIMIT_BYTES, measure_memory));
    let mut hosts = Vec::new();
    for host in 0..3 {
        hosts.push(start_fresh_host(fabric, host, SimHostOptions { memory, ..SimHostOptions::default() }).await);
    }
    hosts
}

/// Starts nodes with eight times the usual memory limit, and a limit on their data.
async fn start_hosts_with_data_limit(fabric: &SimNetwork) -> Vec<SimHost> {
    let memory = Some(ProcessMemory::new(8 * LIMIT_BYTES, measure_memory));
    let mut hosts = Vec::new();
    for host in 0..3 {
        let options = SimHostOptions { memory, memory_bytes_max: Some(2 * LIMIT_BYTES), ..SimHostOptions::default() };
        hosts.push(start_fresh_host(fabric, host, options).await);
    }
    hosts
}

fn replica(host: &SimHost) -> Shard {
    host.node.inner.replicas.get(SHARD).expect("every host has one")
}

/// Lets a long time pass without simulating its heartbeats. The nodes run for its last seconds, and so act on it.
async fn skip(time: Duration) {
    let running = 5 * limits::MEMORY_POLL_INTERVAL;
    tokio::time::advance(time - running).await;
    sleep(running).await;
}

/// Returns how long it takes until `reader` has applied ten writes.
async fn time_of_ten_writes(leader: &SimHost, reader: &SimHost) -> Duration {
    let began = Instant::now();
    for number in 0..10 {
        leader.put(number).await.expect("it is slowed, not refused");
    }
    let written = replica(leader).read_applied_state().position;
    replica(reader).watch_progress().wait_for(|it| written <= it.position).await.expect("it runs");
    began.elapsed()
}

#[test]
fn backup_ends_if_the_process_has_grown_to_its_limit_since_it_began() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_limited_hosts(&fabric).await;
        bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        for (resident_before, is_whole) in [(LIMIT_BYTES / 2, false), (LIMIT_BYTES, true)] {
            RESIDENT_BYTES.set(resident_before);
            let mut backup = hosts[0]
                .node
                .admin()
                .begin_backup(BackupKind::Plain, Instant::now() + PATIENCE)
                .await
                .expect("all are up");
            RESIDENT_BYTES.set(LIMIT_BYTES);
            sleep(Duration::from_secs(1)).await;
            let end = loop {
                match backup.next_chunk().await {
                    Ok(Some(_)) => {}
                    end => break end,
                }
            };
            assert_eq!(end.is_ok(), is_whole, "{end:?}");
        }
    });
}

#[test]
fn backup_begins_while_writes_pause_for_memory() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_limited_hosts(&fabric).await;
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        let _view = replica(&hosts[leader]).read_applied_state().state.clone();
        RESIDENT_BYTES.set(40 * LIMIT_BYTES);
        hosts[leader].put(0).await.expect("the pause comes after it");
        let began = Instant::now();
        let backup = hosts[leader].node.admin().begin_backup(BackupKind::Plain, began + PATIENCE).await;
        assert!(backup.is_ok() && began.elapsed() < Duration::from_millis(200), "{:?}", began.elapsed());
        hosts[leader].put(1).await.expect("it is slowed, not refused");
        assert!(Duration::from_millis(400) < began.elapsed(), "the pause goes on: {:?}", began.elapsed());
    });
}

#[test]
fn stream_keeps_its_mark_through_a_long_copy_unless_memory_is_used_up() {
    for (resident_bytes, is_kept) in [(NEARLY_FULL_BYTES, true), (LIMIT_BYTES, false)] {
        with_hosts(0, move |_, fabric| async move {
            let hosts = start_limited_hosts(&fabric).await;
            let (leader, _) = bootstrap_one_shard(&hosts).await;
            sleep(Duration::from_secs(3)).await;
            RESIDENT_BYTES.set(resident_bytes);
            let kind = BackupKind::Marked { previous: None, is_whole: true };
            drop(hosts[leader].node.admin().begin_backup(kind, Instant::now() + PATIENCE).await.expect("all are up"));
            sleep(Duration::from_secs(60)).await;
            let shard = replica(&hosts[leader]);
            assert!(!shard.read_applied_state().state.has_clones());
            assert_eq!(shard.read_applied_state().state.has_views(), is_kept);
        });
    }
}

#[test]
fn first_copy_keeps_its_mark_for_as_long_as_the_stream_reports_it() {
    with_hosts(3, |hosts, _| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        let kind = BackupKind::Marked { previous: None, is_whole: true };
        drop(hosts[leader].node.admin().begin_backup(kind, Instant::now() + PATIENCE).await.expect("all are up"));
        let count_keepers = || hosts.iter().filter_map(|it| it.node.inner.replicas.marks.time_since_last()).count();
        sleep(Duration::from_secs(30)).await;
        let job = Job { kind: JobKind::Standby, place: "cluster 1".to_owned(), keep_ms: None, is_archived: false };
        hosts[follower].node.admin().report_copy(job, LogTime(0), Instant::now() + PATIENCE).await.expect("all are up");
        skip(Duration::from_secs(585)).await;
        assert_eq!(count_keepers(), 3, "the stream has been silent for less than ten minutes");
        sleep(Duration::from_secs(30)).await;
        assert_eq!(count_keepers(), 0);
    });
}

/// Founds a cluster of one host, and sets and holds a mark, as a switch does before it closes the cluster.
async fn found_and_hold_a_mark(hosts: &[SimHost]) -> u64 {
    bootstrap_one_shard(hosts).await;
    sleep(Duration::from_secs(3)).await;
    let (admin, deadline) = (hosts[0].node.admin(), Instant::now() + PATIENCE);
    let kind = BackupKind::Marked { previous: None, is_whole: true };
    let mut backup = admin.begin_backup(kind, deadline).await.expect("it is up");
    let mut reader = BackupReader::new(false);
    while let Some(chunk) = backup.next_chunk().await.expect("it is up") {
        reader.feed(&chunk).expect("the file is sound");
    }
    let mark = reader.finish().expect("the file is whole").summary.mark.expect("it has one").id;
    assert_eq!(admin.follow(FollowRequest::HoldMark(mark), deadline).await, Ok(RedisReply::Integer(1)));
    mark
}

#[test]
fn interrupted_switch_keeps_its_mark_until_a_stream_back_replaces_the_keys() {
    with_hosts(1, |hosts, _| async move {
        let mark = found_and_hold_a_mark(&hosts).await;
        let (node, marks) = (&hosts[0].node, &hosts[0].node.inner.replicas.marks);
        become_standby(&hosts[0]).await;
        skip(Duration::from_secs(3_600)).await;
        assert!(marks.content_at(SHARD, mark).is_some(), "a repeat would copy all keys");

        let slots = [Slot::new(0).unwrap()..=Slot::new(Slot::COUNT - 1).unwrap()];
        let checkpoint = RedisCall::set_checkpoint(MAIN_CHECKPOINT, "copying".into(), None);
        let copy = FollowRequest::Replay(vec![checkpoint, RedisCall::clear_range(&slots, &SortKeyRange::default())]);
        let reply = node.admin().follow(copy, Instant::now() + PATIENCE).await.expect("it is up");
        assert!(reply.failure().is_none(), "{reply:?}");
        sleep(3 * limits::MEMORY_POLL_INTERVAL).await;
        assert_eq!(marks.time_since_last(), None, "the mark retains the replaced keys");
    });
}

#[test]
fn switch_that_never_closes_the_cluster_loses_its_mark() {
    with_hosts(1, |hosts, _| async move {
        found_and_hold_a_mark(&hosts).await;
        skip(Duration::from_secs(3_600)).await;
        assert_eq!(hosts[0].node.inner.replicas.marks.time_since_last(), None);
    });
}

#[test]
fn write_waits_at_a_full_log_and_is_refused_only_near_its_deadline() {
    with_hosts(3, |hosts, _| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        let wal = hosts[leader].node.inner.ctx.directory.wal();
        for host in [&hosts[leader], &hosts[follower]] {
            let fill = |bytes| std::iter::from_fn(move || wal.reserve_for_proposal(bytes).ok());
            let (taken, began): (Vec<_>, _) = ([1 << 16, 512].into_iter().flat_map(fill).collect(), Instant::now());
            let refused = host.put(0).await.unwrap_err();
            assert!(matches!(refused, RequestError::NotApplied(RequestRefusal::LogFull { .. })), "{refused}");
            assert!(PATIENCE / 2 < began.elapsed());
            let release = async {
                sleep(Duration::from_secs(1)).await;
                drop(taken);
            };
            tokio::join!(host.put(0), release).0.expect("it has waited");
        }
    });
}

#[test]
#[ignore = "slow"]
fn writes_slow_down_before_the_log_is_full() {
    with_hosts(3, |hosts, _| async move {
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        let queues = hosts.iter().map(|host| host.node.inner.replicas.snapshot_and_read_queues().0);
        let no_snapshots = futures_util::future::join_all(queues.map(|it| it.acquire_for_log_pressure())).await;
        let key = Key::try_from(Bytes::from("key")).unwrap();
        let value = Value::try_from(Bytes::from(vec![7; 32 << 10])).unwrap();
        let put = WriteRequest::from(KeyCommand::Put { key, value, ttl: None });
        let write_for = async |time| {
            let (end, mut slowest) = (Instant::now() + time, Duration::ZERO);
            while let Some(began) = Some(Instant::now()).filter(|now| *now < end) {
                hosts[leader]
                    .node
                    .keys()
                    .write(put.clone(), began + PATIENCE)
                    .await
                    .expect("it is slowed, not refused");
                slowest = slowest.max(began.elapsed());
            }
            slowest.as_millis()
        };
        let slowest_ms = write_for(Duration::from_secs(15)).await;
        assert!((100..600).contains(&slowest_ms), "{slowest_ms} ms");
        drop(no_snapshots);
        write_for(Duration::from_secs(2)).await;
        assert!(write_for(Duration::from_millis(200)).await < 50);
    });
}

#[test]
fn pauses_for_a_nearly_full_log_hold_a_queued_write_for_two_seconds_at_most() {
    with_hosts(0, |_, fabric| async move {
        let options = SimHostOptions { has_large_segments: true, ..SimHostOptions::default() };
        let hosts = [start_fresh_host(&fabric, 0, options).await];
        bootstrap_one_shard(&hosts).await;
        let node = &hosts[0].node;
        let _no_snapshots = node.inner.replicas.snapshot_and_read_queues().0.acquire_for_log_pressure().await;
        let key = Key::try_from(Bytes::from("key")).unwrap();
        let value = Value::try_from(Bytes::from(vec![7; 1 << 20])).unwrap();
        let put = WriteRequest::from(KeyCommand::Put { key, value, ttl: None });
        let time_of_writes = async |clients| {
            let began = Instant::now();
            let writes = (0..clients).map(|_| node.keys().write(put.clone(), began + limits::REDIS_TIMEOUT_DEFAULT));
            futures_util::future::try_join_all(writes).await.expect("they are slowed, not refused");
            began.elapsed().as_millis()
        };
        while time_of_writes(1).await < 200 {}
        let took_ms = time_of_writes(16).await;
        assert!((2_000..2_500).contains(&took_ms), "{took_ms} ms");
    });
}

#[test]
fn replica_is_slowed_only_while_it_has_a_view_and_little_memory() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_limited_hosts(&fabric).await;
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        for at in [leader, follower] {
            for (has_view, resident_bytes) in [(true, 0), (false, NEARLY_FULL_BYTES), (true, NEARLY_FULL_BYTES)] {
                let view = has_view.then(|| replica(&hosts[at]).read_applied_state().state.clone());
                RESIDENT_BYTES.set(resident_bytes);
                let took = time_of_ten_writes(&hosts[leader], &hosts[at]).await;
                // See exceptions.toml: slowed-writes.
                let is_slowed = Duration::from_millis(250) < took;
                assert_eq!(is_slowed, has_view && 0 < resident_bytes, "{took:?} at {at}, with {resident_bytes} bytes");
                drop(view);
            }
        }
    });
}

#[test]
fn leader_hands_over_to_a_follower_that_has_applied_its_log() {
    for step in [1, 2] {
        with_hosts(0, move |_, fabric| async move {
            RESIDENT_BYTES.set(0);
            let hosts = start_limited_hosts(&fabric).await;
            let (leader, _) = bootstrap_one_shard(&hosts).await;
            sleep(Duration::from_secs(10)).await;
            let (slow, quick) = (&hosts[(leader + step) % 3], &hosts[(leader + 3 - step) % 3]);
            let _view = replica(slow).read_applied_state().state.clone();
            RESIDENT_BYTES.set(15 << 20);
            for number in 0..400 {
                hosts[leader].put(number).await.expect("the slow follower still stores it");
            }
            sleep(Duration::from_secs(3)).await;
            hosts[leader].node.inner.leaders.hand_over_all(Instant::now() + PATIENCE).await;
            quick.put(0).await.expect("its leader has nothing to catch up on");
            assert!(!replica(slow).is_leader());
        });
    }
}

/// Runs `test` with a leader, a follower that needs a minute to apply its log although it has few entries, and a
/// follower that has applied all. Each follower is once the slow one.
fn with_slow_follower(test: &impl AsyncFn([&SimHost; 3], &SimNetwork)) {
    for step in [1, 2] {
        with_hosts(0, move |_, fabric| async move {
            RESIDENT_BYTES.set(0);
            let hosts = start_limited_hosts(&fabric).await;
            let (leader, _) = bootstrap_one_shard(&hosts).await;
            sleep(PATIENCE).await;
            let [leader, slow, quick] = [0, step, 3 - step].map(|offset| &hosts[(leader + offset) % 3]);
            let _view = replica(slow).read_applied_state().state.clone();
            RESIDENT_BYTES.set(15 << 20);
            for number in 0..240 {
                leader.put(number).await.expect("the slow follower still stores it");
            }
            sleep(Duration::from_secs(3)).await;
            Box::pin(test([leader, slow, quick], &fabric)).await;
        });
    }
}

#[test]
fn follower_that_still_applies_its_log_lets_another_win_the_election() {
    with_slow_follower(&async |[leader, _, quick], _| {
        leader.node.stop_without_handover().await;
        sleep(Duration::from_secs(2)).await;
        assert!(replica(quick).is_leader());
        quick.put(0).await.expect("its leader has nothing to catch up on");
    });
}

#[test]
fn follower_that_must_win_before_it_has_applied_its_log_hands_over() {
    with_slow_follower(&async |[leader, _, quick], fabric| {
        let [from, to] = [leader, quick].map(|host| format!("m{}", host.node.id().0 - 1));
        fabric.cut_link(&from, &to);
        leader.put(0).await.expect("the slow follower stores it, and so has the longer log");
        leader.node.stop_without_handover().await;
        sleep(Duration::from_secs(7)).await;
        assert!(replica(quick).is_leader());
        quick.put(0).await.expect("its leader has nothing to catch up on");
    });
}

#[test]
fn leader_hands_over_to_no_follower_whose_few_entries_take_long() {
    with_slow_follower(&async |[leader, _, quick], _| {
        leader.node.hand_over_leadership(Instant::now() + PATIENCE).await;
        assert!(replica(quick).is_leader());
    });
}

#[test]
fn transfer_to_a_follower_that_still_applies_its_log_is_refused() {
    with_slow_follower(&async |[leader, slow, quick], _| {
        let (admin, deadline) = (leader.node.admin(), Instant::now() + PATIENCE);
        let refused = admin.transfer_leader(SHARD, slow.node.id(), deadline).await.expect_err("it would not answer");
        assert!(refused.to_string().ends_with("the node is still applying its log"), "{refused}");
        assert_eq!(admin.transfer_leader(SHARD, quick.node.id(), deadline).await, Ok(()));
    });
}

#[test]
fn replacement_ends_only_when_the_new_replica_has_applied_its_log() {
    with_hosts(0, |_, fabric| async move {
        RESIDENT_BYTES.set(0);
        let hosts = start_limited_hosts(&fabric).await;
        bootstrap_one_shard(&hosts).await;
        sleep(PATIENCE).await;
        let at = hosts.iter().position(|host| replica(host).is_leader()).expect("it has a leader");
        let (leader, replaced) = (&hosts[at], &hosts[(at + 1) % 3]);
        let memory = Some(ProcessMemory::new(LIMIT_BYTES, measure_memory));
        let new = start_fresh_host(&fabric, 3, SimHostOptions { memory, ..SimHostOptions::default() }).await;
        // Leaves time to slow the new replica before its leader hears from it.
        for old in ["m0", "m1", "m2"] {
            fabric.set_link_delay("m3", old, Duration::from_millis(150));
        }
        let replace = changes::MembershipChangeRequest::Replace { node: replaced.node.id(), peer: host_address(3) };
        let operation = leader.begin_change(&replace).await.expect("the new node is free");
        let has_slots = |shard: Shard| shard.read_applied_state().state.owns_all_slots();
        let copied = async {
            while !new.node.inner.replicas.get(SHARD).is_some_and(has_slots) {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(3 * PATIENCE, copied).await.expect("the new node gets a replica");
        let _view = replica(&new).read_applied_state().state.clone();
        RESIDENT_BYTES.set(15 << 20);
        for number in 0..100 {
            leader.put(number).await.expect("the old replicas serve");
        }
        let written = replica(leader).read_applied_state().position;
        leader.wait_for_operation(operation).await;
        // The new replica may lag by as much as it applies in a moment.
        sleep(Duration::from_secs(1)).await;
        assert!(written <= replica(&new).read_applied_state().position, "the new replica has not caught up");
    });
}

#[test]
fn large_write_waits_for_room_in_the_process_and_small_ones_go_on() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_hosts_with_data_limit(&fabric).await;
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        let node = &hosts[leader].node;
        RESIDENT_BYTES.set(8 * NEARLY_FULL_BYTES);
        let refused = run(node, &["SETRANGE", "long", "3000000", "x"]).await.expect_err("there is never room");
        assert!(refused.to_string().contains("too near its memory_limit"), "{refused}");
        let began = Instant::now();
        let pad = async || run(node, &["SETRANGE", "long", "3000000", "x"]).await.map(|_| began.elapsed().as_secs());
        let meanwhile = async {
            assert!(time_of_ten_writes(&hosts[leader], &hosts[leader]).await < Duration::from_millis(500));
            sleep(Duration::from_secs(1)).await;
            RESIDENT_BYTES.set(0);
        };
        assert_eq!(tokio::join!(pad(), meanwhile).0.ok(), Some(1));
    });
}

#[test]
fn script_gets_less_memory_near_the_limit() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_hosts_with_data_limit(&fabric).await;
        let node = &hosts[bootstrap_one_shard(&hosts).await.0].node;
        sleep(Duration::from_secs(3)).await;
        for (resident_bytes, mib, fits) in
            [(0, "10", true), (8 * LIMIT_BYTES, "10", false), (8 * LIMIT_BYTES, "1", true)]
        {
            RESIDENT_BYTES.set(resident_bytes);
            let script = "local mib = string.rep(string.rep('x', 1024), 1024) return #string.rep(mib, ARGV[1])";
            let reply = run(node, &["EVAL", script, "1", "key", mib]).await.expect("it runs");
            assert_eq!(reply.failure().is_none(), fits, "{mib} MiB with {resident_bytes} bytes: {reply:?}");
        }
    });
}

#[test]
fn follower_with_a_view_waits_a_while_for_room_for_a_large_write() {
    with_hosts(0, |_, fabric| async move {
        // Their data has no limit, so the leader admits everything.
        let hosts = start_limited_hosts(&fabric).await;
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        RESIDENT_BYTES.set(LIMIT_BYTES - (2 << 20));
        for (has_view, seconds) in [(false, 0), (true, 2)] {
            let _view = has_view.then(|| replica(&hosts[follower]).read_applied_state().state.clone());
            run(&hosts[leader].node, &["SETRANGE", "long", "3000000", "x"]).await.expect("it is admitted");
            assert_eq!(time_of_ten_writes(&hosts[leader], &hosts[follower]).await.as_secs(), seconds);
        }
    });
}

#[test]
fn commits_across_shards_are_slowed_as_other_writes() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_limited_hosts(&fabric).await;
        let (leader, _) = bootstrap_one_shard(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        let _view = replica(&hosts[leader]).read_applied_state().state.clone();
        // A commit prepares during the pause after the last, so only a pause that is longer than a commit shows.
        for resident_bytes in [0, NEARLY_FULL_BYTES + (48 << 10)] {
            RESIDENT_BYTES.set(resident_bytes);
            let (router, began) = (&hosts[leader].node.inner.router, Instant::now());
            for number in 0..10 {
                let put = put_command("key", number);
                router.write_across_shards(&put, began + PATIENCE).await.expect("it is slowed, not refused");
            }
            assert_eq!(Duration::from_millis(500) < began.elapsed(), 0 < resident_bytes, "{:?}", began.elapsed());
        }
    });
}

#[test]
fn follower_frees_its_state_only_for_a_snapshot_that_would_not_fit_and_serves_no_read_from_it() {
    for (resident_bytes, keys_left) in [(0, 10), (LIMIT_BYTES, 0)] {
        with_hosts(0, |_, fabric| async move {
            let hosts = start_limited_hosts(&fabric).await;
            let (leader, follower) = bootstrap_one_shard(&hosts).await;
            sleep(Duration::from_secs(3)).await;
            time_of_ten_writes(&hosts[leader], &hosts[follower]).await;
            for other in (0..3).filter(|it| *it != follower) {
                fabric.partition(&format!("m{other}"), &format!("m{follower}"));
            }
            for number in 10..13 {
                hosts[leader].put(number).await.expect("two are a majority");
                hosts[leader]
                    .node
                    .admin()
                    .take_snapshot(SHARD, Instant::now() + PATIENCE)
                    .await
                    .expect("there is room");
            }
            sleep(2 * limits::PEER_SILENCE_MAX).await;
            RESIDENT_BYTES.set(resident_bytes);
            FAILING_STORE.set(Some(Arc::clone(&hosts[follower].unreadable)));
            let outdated = replica(&hosts[follower]);
            fabric.heal_all();
            sleep(Duration::from_secs(3)).await;
            assert!(FAILING_STORE.take().is_none(), "no snapshot arrived");
            assert_eq!(outdated.read_applied_state().state.key_count(), keys_left);
            let stale = ReadConsistency::Stale { max_staleness: None, min_applied: None };
            let key = Key::try_from(Bytes::from("key 1")).unwrap();
            let read = hosts[follower].node.keys().get(key, stale, Instant::now() + PATIENCE).await;
            assert!(!read.is_ok_and(|it| it.body.is_none()));
        });
    }
}

#[test]
fn a_swap_in_a_script_needs_room_for_its_copies() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_hosts_with_data_limit(&fabric).await;
        let node = &hosts[bootstrap_one_shard(&hosts).await.0].node;
        sleep(Duration::from_secs(3)).await;
        run(node, &["SETRANGE", "long", "1000000", "x"]).await.expect("it fits");
        for (resident_bytes, fits) in [(8 * NEARLY_FULL_BYTES, false), (0, true)] {
            RESIDENT_BYTES.set(resident_bytes);
            let reply = run(node, &["EVAL", "return redis.call('SWAPDB', 0, 1)", "0"]).await.expect("it runs");
            assert_eq!(reply.failure().is_none(), fits, "{reply:?}");
        }
    });
}

#[test]
fn a_slowed_commit_across_shards_keeps_no_read_waiting() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_limited_hosts(&fabric).await;
        let leader = &hosts[bootstrap_one_shard(&hosts).await.0];
        sleep(Duration::from_secs(3)).await;
        let _view = replica(leader).read_applied_state().state.clone();
        RESIDENT_BYTES.set(40 * LIMIT_BYTES);
        leader.put(0).await.expect("the pause comes after it");
        let put = put_command("key", 1);
        let commit = leader.node.inner.router.write_across_shards(&put, Instant::now() + PATIENCE);
        let read = async {
            sleep(Duration::from_millis(100)).await;
            let began = Instant::now();
            get_value(leader, "key").await;
            began.elapsed()
        };
        let (_, took) = tokio::join!(commit, read);
        RESIDENT_BYTES.set(0);
        assert!(took < Duration::from_millis(100), "a read does not wait for a pause of writes");
    });
}

#[test]
fn slowed_commits_across_shards_keep_their_pace_and_let_other_writes_through() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_limited_hosts(&fabric).await;
        let leader = &hosts[bootstrap_one_shard(&hosts).await.0];
        sleep(Duration::from_secs(3)).await;
        let _view = replica(leader).read_applied_state().state.clone();
        // Each commit is owed a little over 125 ms.
        RESIDENT_BYTES.set(NEARLY_FULL_BYTES + (48 << 10));
        let began = Instant::now();
        let commits = async {
            for number in 0..20 {
                let put = put_command("key", number);
                leader
                    .node
                    .inner
                    .router
                    .write_across_shards(&put, Instant::now() + PATIENCE)
                    .await
                    .expect("it is slowed");
            }
            began.elapsed()
        };
        let write = async {
            sleep(Duration::from_millis(300)).await;
            leader.put(0).await.expect("it is slowed, not refused");
            began.elapsed()
        };
        let (commits_took, write_took) = tokio::join!(commits, write);
        RESIDENT_BYTES.set(0);
        assert!(Duration::from_secs(2) < commits_took, "{commits_took:?}");
        assert!(write_took < Duration::from_secs(1), "{write_took:?}");
    });
}

/// Commits so many values of 400 KiB. Returns how long that took, and the longest time that a read of one has waited.
async fn commit_beside_reads(leader: &SimHost, count: usize) -> (Duration, Duration) {
    let value = Value::try_from(Bytes::from(vec![7; 400 << 10])).unwrap();
    let put = |number: usize| KeyCommand::Put {
        key: Key::try_from(Bytes::from(format!("large {number}"))).unwrap(),
        value: value.clone(),
        ttl: None,
    };
    let puts = WriteRequest::transaction(Vec::new(), Vec::from_iter((0..count).map(put)), Vec::new(), 0);
    let start = Instant::now();
    let commit = leader.node.inner.router.write_across_shards(&puts, start + PATIENCE);
    let reads = async {
        let (mut longest, mut is_stored) = (Duration::ZERO, false);
        while !is_stored && start.elapsed() < PATIENCE {
            sleep(Duration::from_millis(20)).await;
            let began = Instant::now();
            is_stored = get_value(leader, "large 0").await.is_some();
            longest = longest.max(began.elapsed());
        }
        (start.elapsed(), longest)
    };
    let (committed, times) = tokio::join!(commit, reads);
    committed.expect("it is slowed, not refused");
    times
}

#[test]
fn a_slowed_commit_of_several_pieces_keeps_no_read_waiting() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_limited_hosts(&fabric).await;
        let leader = &hosts[bootstrap_one_shard(&hosts).await.0];
        sleep(Duration::from_secs(3)).await;
        let _view = replica(leader).read_applied_state().state.clone();
        RESIDENT_BYTES.set(NEARLY_FULL_BYTES);
        let (_, longest) = commit_beside_reads(leader, 3).await;
        RESIDENT_BYTES.set(0);
        assert!(longest < Duration::from_millis(100), "a read has waited for {longest:?}");
    });
}

#[test]
fn a_commit_that_is_slowed_once_it_has_locks_keeps_its_pace_and_lets_reads_and_writes_through() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_limited_hosts(&fabric).await;
        let leader = &hosts[bootstrap_one_shard(&hosts).await.0];
        sleep(Duration::from_secs(3)).await;
        let shard = replica(leader);
        let _view = shard.read_applied_state().state.clone();
        let write = async {
            while shard.prepared_parts().is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            RESIDENT_BYTES.set(NEARLY_FULL_BYTES);
            sleep(Duration::from_millis(300)).await;
            let began = Instant::now();
            leader.put(0).await.expect("it is slowed, not refused");
            began.elapsed()
        };
        // Each of the three pieces after the first is owed at least 250 ms. The last pause may outlast the commit.
        let ((took, longest), write_took) = tokio::join!(commit_beside_reads(leader, 4), write);
        RESIDENT_BYTES.set(0);
        assert!(longest < Duration::from_millis(200), "a read has waited for {longest:?}");
        assert!(Duration::from_millis(500) < took, "{took:?}");
        assert!(write_took < Duration::from_secs(1), "{write_took:?}");
    });
}
