//! Shards are split and merged while they serve, and nodes fail meanwhile.

use std::cell::Cell;
use std::collections::BTreeSet;

use futures_util::future::join;
use steadfast_cluster::membership::changes::MembershipChangeRequest::{self, Add, Merge, Remove, SetAutoShards, Split};
use steadfast_codec::types::{Database, MembershipOperationId};
use steadfast_raft::node::replicas::children::ChildProgress;
use steadfast_raft::routing::write::ShardWriteRequest;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::membership::ReshardPhase;

use super::cross_shard::{call, count, isolate};
use super::paging::{put_keys, scan_page};
use super::*;
use crate::events::watch::WatchItem;

/// Bootstraps the first three hosts, and waits until they may split and merge.
pub(super) async fn bootstrap_shards(hosts: &[SimHost], shards: u32) {
    let request = BootstrapRequest { shards: Some(shards), ..bootstrap_request(&[0, 1, 2]) };
    hosts[0].node.admin().init_cluster(request, Instant::now() + PATIENCE).await.expect("all are free");
    sleep(Duration::from_secs(2)).await;
}

pub(super) async fn wait_until(is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(6 * PATIENCE, waiting).await.expect("it comes about");
}

/// Returns the data shards in the order of their slots.
pub(super) fn shards_of(host: &SimHost) -> Vec<ShardId> {
    host.node.status().cluster().slots.into_iter().map(|(_, shard)| shard).collect()
}

pub(super) fn phase_at(host: &SimHost) -> Option<ReshardPhase> {
    host.node.inner.ctx.with_cluster_map(|map| map.reshards().values().next_back().map(|it| it.phase))
}

/// Splits until there are four shards, and merges them into one again.
pub(super) async fn split_and_merge(host: &SimHost) {
    for place in [0, 1, 0] {
        host.run_change(&Split { shard: shards_of(host)[place] }).await;
    }
    for place in [1, 0, 0] {
        let shards = shards_of(host);
        host.run_change(&Merge { shards: [shards[place + 1], shards[place]] }).await;
    }
}

/// Returns why an operation has failed, once it has ended.
pub(super) async fn wait_for_failure(host: &SimHost, operation: MembershipOperationId) -> String {
    let outcome = || host.node.admin().operation_progress(operation).and_then(|it| it.record.ended);
    wait_until(|| outcome().is_some()).await;
    outcome().and_then(|(_, failed)| failed).expect("it has failed")
}

async fn assert_has_keys(host: &SimHost, count: u64) {
    assert_eq!(host.node.keys().count_keys(Database::ZERO, Instant::now() + PATIENCE).await, Ok(count));
}

#[test]
fn request_for_a_shard_that_was_split_is_refused_as_misplaced() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        hosts[0].run_change(&Split { shard: SHARD }).await;
        let late = ShardWriteRequest { shard: SHARD, request: put_command("a", 1) };
        let sent = hosts[0].node.inner.router.send(&late, ForwardingMode::Proxy, Instant::now() + PATIENCE).await;
        assert_eq!(sent, Err(RequestError::NotApplied(RequestRefusal::Misplaced { shard: SHARD })));
    });
}

#[test]
fn writes_count_once_and_a_watch_misses_none_through_splits_and_merges() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        let (events, is_done) = (hosts[2].node.events(), Cell::new(false));
        let mut watch =
            events.watch(Database::ZERO, "".into(), None, Instant::now() + PATIENCE).await.expect("it opens");
        let write = async {
            let mut sum = 0;
            while !is_done.get() {
                sum += 1;
                assert_eq!(count(&hosts[1], &["a", "b", "c"]).await, Ok(vec![RedisReply::Integer(sum); 3]));
                assert_eq!(call(&hosts[2], &["INCR", "d"]).await, Ok(RedisReply::Integer(sum)));
                sleep(Duration::from_millis(3)).await;
            }
            sum
        };
        let reshard = async {
            split_and_merge(&hosts[0]).await;
            is_done.set(true);
        };
        let (sum, ()) = join(write, reshard).await;
        assert_eq!(shards_of(&hosts[0]), [ShardId(10)]);
        let mut revisions = std::collections::BTreeMap::new();
        for _ in 0..4 * sum {
            let Ok(Some(WatchItem::Event(_, event))) = watch.next_item().await else { panic!("an event is missing") };
            assert!(revisions.insert(event.key.clone(), event.revision) < Some(event.revision));
        }
        wait_until(|| hosts.iter().all(|host| host.node.inner.replicas.all().len() == 2)).await;
    });
}

#[test]
fn scan_returns_each_key_once_through_splits_and_merges() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_shards(&hosts, 2).await;
        let (mut left, mut cursor) = (put_keys(&hosts[0], "k", 100).await, 0);
        for (turn, host) in hosts.iter().cycle().enumerate() {
            let (keys, next) = scan_page(&host.node, cursor, 12).await.expect("the cursor holds");
            keys.iter().for_each(|key| assert!(left.remove(key), "{key:?} came twice"));
            if next == 0 {
                break;
            }
            cursor = next;
            let shards = shards_of(&hosts[0]);
            let change =
                if turn % 4 < 2 { Split { shard: shards[0] } } else { Merge { shards: [shards[1], shards[2]] } };
            hosts[0].run_change(&change).await;
        }
        assert_eq!(left, BTreeSet::new());
    });
}

#[test]
#[ignore = "slow"]
fn power_cut_of_all_nodes_at_any_moment_of_a_split_or_merge_loses_nothing() {
    for (delay_ms, merges) in [0, 10, 30, 55, 70, 110, 170, 250].into_iter().zip([false, true].into_iter().cycle()) {
        with_hosts(3, |hosts, fabric| async move {
            bootstrap_shards(&hosts, 2).await;
            put_keys(&hosts[0], "k", 50).await;
            let change = if merges { Merge { shards: [ShardId(1), ShardId(2)] } } else { Split { shard: ShardId(1) } };
            let operation = hosts[0].begin_change(&change).await.expect("all is well");
            sleep(Duration::from_millis(delay_ms)).await;
            put_keys(&hosts[0], "late", 10).await;
            let (disks, mut hosts) =
                (futures_util::future::join_all(hosts.into_iter().map(SimHost::crash)).await, vec![]);
            for (host, disk) in disks.into_iter().enumerate() {
                hosts
                    .push(start_host_on_disk(&fabric, host, disk, &host_address(host)).await.expect("it starts again"));
            }
            wait_until(|| hosts[0].node.admin().operation_progress(operation).is_some()).await;
            hosts[0].wait_for_operation(operation).await;
            assert_eq!(shards_of(&hosts[0]).len(), if merges { 1 } else { 3 });
            assert_has_keys(&hosts[1], 60).await;
        });
    }
}

#[test]
fn node_that_is_down_from_the_decision_on_gets_the_child_from_its_peers() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        put_keys(&hosts[0], "k", 50).await;
        let operation = hosts[0].begin_change(&Split { shard: SHARD }).await.expect("all is well");
        wait_until(|| phase_at(&hosts[0]) == Some(ReshardPhase::Decided)).await;
        let disk = hosts.remove(2).crash().await;
        hosts[0].wait_for_operation(operation).await;
        put_keys(&hosts[0], "late", 10).await;
        hosts.push(start_host_on_disk(&fabric, 2, disk, &host_address(2)).await.expect("it starts again"));
        let keys = || hosts[2].node.status().cluster().shards.iter().map(|it| it.keys).sum::<u64>();
        wait_until(|| keys() == 60 && hosts[2].node.inner.replicas.get(SHARD).is_none()).await;
    });
}

#[test]
fn parent_stays_until_a_majority_has_saved_each_child() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        put_keys(&hosts[0], "k", 50).await;
        hosts[1..].iter().for_each(|host| *host.unwritable.lock() = Some(ShardId(3)));
        let operation = hosts[0].begin_change(&Split { shard: SHARD }).await.expect("all is well");
        sleep(4 * PATIENCE).await;
        assert_eq!(phase_at(&hosts[0]), Some(ReshardPhase::Decided));
        assert_has_keys(&hosts[1], 50).await;
        hosts.iter().for_each(|host| *host.unwritable.lock() = None);
        hosts[0].wait_for_operation(operation).await;
    });
}

#[test]
fn child_that_opens_late_admits_that_it_lacks_all_since_the_seal() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        // So the parent stays, and its leader goes on confirming it.
        hosts.iter().for_each(|host| *host.unwritable.lock() = Some(ShardId(3)));
        hosts[0].begin_change(&Split { shard: SHARD }).await.expect("all is well");
        let parent = hosts[2].node.inner.replicas.get(SHARD).expect("it has one");
        parent.wait_until_sealed().await;
        sleep(PATIENCE).await;
        assert!(Some(PATIENCE) <= parent.staleness_of_new_child());
    });
}

#[test]
fn write_whose_reply_is_lost_just_before_the_seal_counts_once() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        // The other two lead the shards.
        let (writer, is_done) = (&hosts[2], Cell::new(false));
        let write = async |number: u64| {
            sleep(Duration::from_millis(number)).await;
            for sum in (1..).take_while(|_| !is_done.get()) {
                assert_eq!(call(writer, &["INCR", &number.to_string()]).await, Ok(RedisReply::Integer(sum)));
            }
        };
        let split = async {
            let operation = hosts[0].begin_change(&Split { shard: SHARD }).await.expect("all is well");
            wait_until(|| phase_at(&hosts[0]) == Some(ReshardPhase::Drafting)).await;
            wait_until(|| {
                writer.node.inner.replicas.child_progress(GroupId::first_attempt(ShardId(3))) == ChildProgress::Drafted
            })
            .await;
            // What the writer sends to the parent's leader still arrives.
            fabric.set_link_delay("m1", "m2", Duration::from_secs(1));
            wait_until(|| phase_at(&hosts[0]) == Some(ReshardPhase::Decided)).await;
            sleep(Duration::from_millis(100)).await;
            fabric.reset_between("m1", "m2");
            fabric.set_link_delay("m1", "m2", Duration::ZERO);
            hosts[0].wait_for_operation(operation).await;
            is_done.set(true);
        };
        join(futures_util::future::join_all((0..4).map(write)), split).await;
    });
}

#[test]
fn watch_that_is_behind_gets_the_events_of_both_parents_before_those_of_their_child() {
    for key in ["a", "b"] {
        with_hosts(3, |hosts, _fabric| async move {
            bootstrap_shards(&hosts, 2).await;
            let (events, deadline) = (hosts[2].node.events(), Instant::now() + PATIENCE);
            let mut watch = events.watch(Database::ZERO, "".into(), None, deadline).await.expect("it opens");
            // More than a page of events, in one parent.
            let key = format!("{{{key}}}{}", "k".repeat(900));
            let increment = ["INCR", &key];
            for _ in 0..10 {
                futures_util::future::join_all((0..100).map(|_| call(&hosts[0], &increment))).await;
            }
            hosts[0].run_change(&Merge { shards: [ShardId(1), ShardId(2)] }).await;
            assert_eq!(call(&hosts[0], &increment).await, Ok(RedisReply::Integer(1_001)));
            for is_of_child in std::iter::repeat_n(false, 1_000).chain([true]) {
                let next = timeout(PATIENCE, watch.next_item()).await;
                let Ok(Ok(Some(WatchItem::Event(from, _)))) = next else { panic!("an event is missing") };
                assert_eq!(from == ShardId(3), is_of_child);
            }
        });
    }
}

#[test]
#[ignore = "slow"]
fn impossible_splits_and_merges_are_refused_or_cancelled_and_change_nothing() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_shards(&hosts, 3).await;
        put_keys(&hosts[0], "k", 50).await;
        let assert_refused = async |change: MembershipChangeRequest, why: &str| {
            let refusal = hosts[0].begin_change(&change).await.expect_err(why).to_string();
            assert!(refusal.contains(why), "{refusal}");
        };
        assert_refused(Split { shard: ShardId::META }, "no keys").await;
        assert_refused(Split { shard: ShardId(9) }, "there is no shard s9").await;
        assert_refused(Merge { shards: [ShardId(3), ShardId(1)] }, "steadfast shard merge s1 s2").await;
        assert_refused(Merge { shards: [SHARD; 2] }, "with itself").await;
        hosts[2].machine.disk.set_free_bytes(1_000);
        sleep(Duration::from_secs(3)).await;
        assert_refused(Split { shard: SHARD }, "disk").await;
        hosts[2].machine.disk.set_free_bytes(u64::MAX);
        sleep(PATIENCE).await;
        let operation = hosts[0].begin_change(&Split { shard: SHARD }).await.expect("all is well");
        isolate(&fabric, 3, 2);
        assert!(wait_for_failure(&hosts[0], operation).await.ends_with("the shards are unchanged"));
        assert_refused(Split { shard: SHARD }, "n3 cannot be reached").await;
        assert_eq!(shards_of(&hosts[0]), [1, 2, 3].map(ShardId));
        assert_has_keys(&hosts[0], 50).await;
    });
}

#[test]
#[ignore = "slow"]
fn split_is_cancelled_if_a_node_has_no_memory_for_the_draft() {
    with_hosts(0, |_, fabric| async move {
        // That leaves 64 KiB before the reserve.
        let memory = Some(ProcessMemory::new(16 << 20, || (15 << 20) - (64 << 10)));
        let hosts = start_fresh_hosts(&fabric, 3, SimHostOptions { memory, ..SimHostOptions::default() }).await;
        bootstrap_shards(&hosts, 1).await;
        put_keys(&hosts[0], "k", 3_000).await;
        let operation = hosts[0].begin_change(&Split { shard: SHARD }).await.expect("it is planned");
        // The node has a minute to make room.
        sleep(PATIENCE).await;
        let why = wait_for_failure(&hosts[0], operation).await;
        assert!(why.contains("is too near its memory_limit") && why.ends_with("the shards are unchanged"), "{why}");
        assert_eq!(shards_of(&hosts[0]), [SHARD]);
        assert_has_keys(&hosts[0], 3_000).await;
    });
}

/// A full cache makes room only after the snapshot in progress, which takes long with many keys.
#[test]
fn split_waits_for_a_node_that_makes_room() {
    thread_local! {
        static RESIDENT_BYTES: Cell<u64> = const { Cell::new(0) };
    }
    with_hosts(0, |_, fabric| async move {
        let memory = Some(ProcessMemory::new(16 << 20, || RESIDENT_BYTES.get()));
        let hosts = start_fresh_hosts(&fabric, 3, SimHostOptions { memory, ..SimHostOptions::default() }).await;
        bootstrap_shards(&hosts, 1).await;
        put_keys(&hosts[0], "k", 50).await;
        RESIDENT_BYTES.set(15 << 20);
        let operation = hosts[0].begin_change(&Split { shard: SHARD }).await.expect("it is planned");
        sleep(2 * PATIENCE).await;
        let record = hosts[0].node.admin().operation_progress(operation).expect("it is known").record;
        assert_eq!(record.ended, None, "the split waits");
        RESIDENT_BYTES.set(0);
        hosts[0].wait_for_operation(operation).await;
        assert_eq!(shards_of(&hosts[0]).len(), 2);
        assert_has_keys(&hosts[0], 50).await;
    });
}

#[test]
#[ignore = "slow"]
fn merge_waits_for_a_slow_draft_and_is_cancelled_if_one_stands_still() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_shards(&hosts, 2).await;
        put_keys(&hosts[0], "k", 50).await;
        let (shards, disk) = (shards_of(&hosts[0]), &hosts[2].machine.disk);
        let merge = Merge { shards: [shards[0], shards[1]] };

        disk.set_snapshot_time(Duration::MAX);
        let operation = hosts[0].begin_change(&merge).await.expect("it is planned");
        sleep(6 * PATIENCE).await;
        let why = wait_for_failure(&hosts[0], operation).await;
        assert!(why.starts_with("n3 has made no progress while collecting the keys of shard"), "{why}");

        disk.set_snapshot_time(20 * PATIENCE);
        let operation = hosts[0].begin_change(&merge).await.expect("it is planned");
        sleep(15 * PATIENCE).await;
        let progress = hosts[0].node.admin().operation_progress(operation).expect("it is known");
        assert_eq!(progress.record.ended, None, "the merge waits");
        assert!(format!("{progress:?}").contains("n3 is collecting the keys of shard"), "{progress:?}");
        disk.set_snapshot_time(Duration::ZERO);
        hosts[0].wait_for_operation(operation).await;
        assert_eq!(shards_of(&hosts[0]).len(), 1);
        assert_has_keys(&hosts[0], 50).await;
    });
}

#[test]
#[ignore = "slow"]
fn split_is_cancelled_if_a_node_restarts_during_every_draft() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        hosts[2].machine.disk.set_snapshot_time(20 * PATIENCE);
        let operation = hosts[0].begin_change(&Split { shard: SHARD }).await.expect("it is planned");
        let has_ended =
            |host: &SimHost| host.node.admin().operation_progress(operation).unwrap().record.ended.is_some();
        for _ in 0..100 {
            sleep(PATIENCE / 2).await;
            if has_ended(&hosts[0]) {
                break;
            }
            let disk = hosts.remove(2).crash().await;
            hosts.push(start_host_on_disk(&fabric, 2, disk, &host_address(2)).await.expect("it starts again"));
            hosts[2].machine.disk.set_snapshot_time(20 * PATIENCE);
        }
        let why = wait_for_failure(&hosts[0], operation).await;
        assert!(why.starts_with("n3 could not keep up"), "{why}");
        assert_eq!(shards_of(&hosts[0]), [SHARD]);
    });
}

#[test]
fn shard_of_one_slot_is_not_split() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        for _ in 0..14 {
            hosts[0].run_change(&Split { shard: shards_of(&hosts[0])[0] }).await;
        }
        let refusal = hosts[0].begin_change(&Split { shard: shards_of(&hosts[0])[0] }).await.expect_err("it has one");
        assert!(refusal.to_string().contains("has only slot 0"), "{refusal}");
    });
}

#[test]
#[ignore = "slow"]
fn automatic_shards_follow_the_nodes_that_come_and_go() {
    with_hosts(0, |_, fabric| async move {
        let options = SimHostOptions { memory_bytes_max: Some(600_000), ..SimHostOptions::default() };
        let hosts = start_fresh_hosts(&fabric, 6, options).await;
        bootstrap_shards(&hosts, 6).await;
        hosts[0].run_change(&SetAutoShards { is_on: true }).await;
        assert_eq!(shards_of(&hosts[0]).len(), 1);
        let fill = async |mut count: usize| {
            while hosts[0].put(count).await.is_ok() {
                count += 1;
                sleep(Duration::from_millis(5)).await;
            }
            count
        };
        let on_three = fill(0).await;
        for host in 3..6 {
            hosts[0].run_change(&Add { peer: host_address(host) }).await;
        }
        let mut on_six = on_three;
        for _ in 0..3 {
            on_six = fill(on_six).await;
            sleep(2 * PATIENCE).await;
        }
        assert!(17 * on_three <= 10 * on_six, "{on_three} and {on_six} keys in {:?}", shards_of(&hosts[0]));
        assert_has_keys(&hosts[5], on_six.try_into().expect("they are few")).await;
        hosts[0]
            .node
            .keys()
            .delete_prefix(PrefixDeletion::new(None, Bytes::new()), Instant::now() + PATIENCE)
            .await
            .expect("it serves");
        put_keys(&hosts[0], "k", 50).await;
        for node in 4..=6 {
            sleep(Duration::from_secs(2)).await;
            hosts[0].run_change(&Remove { node: NodeId(node) }).await;
        }
        wait_until(|| shards_of(&hosts[0]).len() == 1).await;
        assert_has_keys(&hosts[1], 50).await;
    });
}
