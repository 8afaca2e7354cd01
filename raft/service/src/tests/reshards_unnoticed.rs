//! A split or merge changes nothing about what lies beside the keys: time, sessions, records, waiters and cursors.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::future::pending;

use futures_util::future::{join, join_all};
use steadfast_cluster::membership::changes::MembershipChangeRequest::{Merge, Split};
use steadfast_codec::types::Database;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::membership::ReshardPhase;

use super::cross_shard::{call, isolate, shard_of};
use super::paging::{put_keys, scan_page};
use super::reshards::{bootstrap_shards, phase_at, shards_of, split_and_merge, wait_for_failure, wait_until};
use super::sessions::{deadline, open, run};
use super::*;
use crate::events::watch::WatchItem;
use crate::keys::blocking::read::LongPollRead;
use crate::modifiers::{IdempotencyKey, WriteModifiers};

const SECOND: Duration = Duration::from_secs(1);

/// Starts five nodes, of which the first two have clocks that are ahead.
async fn start_five(fabric: &SimNetwork, shards: u32, ahead_ms: u64) -> Vec<SimHost> {
    let mut hosts = Vec::new();
    for (host, later_by_ms) in [ahead_ms, ahead_ms, 0, 0, 0].into_iter().enumerate() {
        hosts.push(start_fresh_host(fabric, host, SimHostOptions { later_by_ms, ..SimHostOptions::default() }).await);
    }
    let request = BootstrapRequest { shards: Some(shards), ..bootstrap_request(&[0, 1, 2, 3, 4]) };
    hosts[0].node.admin().init_cluster(request, deadline()).await.expect("all are free");
    sleep(2 * SECOND).await;
    hosts
}

fn hosts_of(hosts: &[SimHost], shard: ShardId) -> BTreeSet<usize> {
    (0..hosts.len()).filter(|host| hosts[*host].node.inner.replicas.get(shard).is_some()).collect()
}

fn key_on(hosts: &[SimHost], shard: ShardId, prefix: &str) -> String {
    (0..1_000).map(|it| format!("{prefix}{it}")).find(|it| shard_of(hosts, it) == shard).expect("it has slots")
}

#[test]
fn a_merge_of_shards_with_different_clocks_keeps_the_time_that_is_left() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_five(&fabric, 6, 3_600_000).await;
        let is_ahead = |shard| hosts_of(&hosts, shard).is_superset(&[0, 1].into());
        let mut neighbours = (1..6).map(|id| [ShardId(id), ShardId(id + 1)]);
        let shards = neighbours.find(|[lower, upper]| is_ahead(*lower) != is_ahead(*upper)).expect("two differ");
        let keys = shards.map(|shard| [key_on(&hosts, shard, "string"), key_on(&hosts, shard, "hash")]);
        for [string, hash] in &keys {
            call(&hosts[0], &["SET", string, "v", "EX", "600"]).await.unwrap();
            call(&hosts[0], &["HSETEX", hash, "EX", "600", "FIELDS", "1", "f", "v"]).await.unwrap();
        }
        hosts[0].run_change(&Merge { shards }).await;
        for [string, hash] in &keys {
            let Ok(RedisReply::List(mut ttls)) = call(&hosts[0], &["HTTL", hash, "FIELDS", "1", "f"]).await else {
                panic!("the hash cannot be read");
            };
            ttls.push(call(&hosts[0], &["TTL", string]).await.unwrap());
            assert!(matches!(ttls[..], [RedisReply::Integer(570..=600), RedisReply::Integer(570..=600)]), "{ttls:?}");
        }
    });
}

#[test]
fn a_bucket_keeps_its_tokens_when_it_is_copied_or_merged_across_different_clocks() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_five(&fabric, 6, 3_600_000).await;
        let is_ahead = |shard| hosts_of(&hosts, shard).is_superset(&[0, 1].into());
        let mut neighbours = (1..6).map(|id| [ShardId(id), ShardId(id + 1)]);
        let shards = neighbours.find(|[lower, upper]| is_ahead(*lower) != is_ahead(*upper)).expect("two differ");
        let buckets = shards.map(|shard| key_on(&hosts, shard, "bucket"));
        for bucket in &buckets {
            call(&hosts[0], &["RATELIMIT", bucket, "1", "1", "600000"]).await.unwrap();
        }
        let assert_empty = async |bucket: &str| {
            let Ok(RedisReply::List(reply)) = call(&hosts[0], &["RATELIMIT", bucket, "1", "1", "600000"]).await else {
                panic!("the bucket cannot be used");
            };
            assert!(matches!(reply[..], [_, _, RedisReply::Integer(570_000..=600_000)]), "{bucket}: {reply:?}");
        };
        for (from, to) in [(0, 1), (1, 0)] {
            let copy = key_on(&hosts, shards[to], "copy");
            call(&hosts[0], &["COPY", &buckets[from], &copy]).await.unwrap();
            assert_empty(&copy).await;
        }
        // A bucket's time is not its expiry time.
        call(&hosts[0], &["PERSIST", &buckets[0]]).await.unwrap();
        call(&hosts[0], &["EXPIRE", &buckets[1], "7200"]).await.unwrap();
        hosts[0].run_change(&Merge { shards }).await;
        for bucket in &buckets {
            assert_empty(bucket).await;
        }
    });
}

#[test]
fn a_session_ends_on_time_through_splits_and_merges() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_shards(&hosts, 1).await;
        let (session, opened_at) = (open(&hosts[0], 12 * SECOND).await, Instant::now());
        sleep(3 * SECOND).await;
        split_and_merge(&hosts[0]).await;
        while hosts[0].node.sessions().inspect(session, deadline()).await.is_ok() {
            sleep(SECOND / 10).await;
        }
        assert!((12..=13).contains(&opened_at.elapsed().as_secs()), "{:?}", opened_at.elapsed());
    });
}

#[test]
fn idempotency_records_go_only_where_a_repeat_may_look_for_them() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_shards(&hosts, 1).await;
        let once = |text: &str, sequence| {
            let idempotency_key = IdempotencyKey::new(text.as_bytes(), sequence).ok();
            hosts[0].node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() })
        };
        let write_all = async || {
            for key in (0..20).map(|number| number.to_string()) {
                assert_eq!(run(&once(&key, 0), &["INCR", &key]).await, Ok(RedisReply::Integer(1)));
            }
            sleep(SECOND).await;
            let replicas = hosts[0].node.inner.replicas.serving();
            replicas.iter().map(|it| it.read_applied_state().state.idempotency().bytes()).sum::<u64>()
        };
        for (sequence, key) in [(1, "a"), (2, "b")] {
            run(&once("reused", sequence), &["INCR", key]).await.unwrap();
        }
        let bytes = write_all().await;
        hosts[0].run_change(&Split { shard: SHARD }).await;
        assert!(write_all().await < bytes + bytes / 10);
        assert_ne!(shard_of(&hosts, "a"), shard_of(&hosts, "b"));
        run(&once("reused", 1), &["INCR", "a"]).await.expect_err("it is a late repeat");
    });
}

#[test]
fn a_split_that_would_wait_for_a_lost_shard_is_cancelled() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_five(&fabric, 6, 0).await;
        let others = |shard| &BTreeSet::from_iter(0..5) - &hosts_of(&hosts, shard);
        let shards = shards_of(&hosts[0]);
        let lost = *shards.iter().find(|it| others(SHARD).is_subset(&hosts_of(&hosts, **it))).expect("it has both");
        let (host, key) = (&hosts[*hosts_of(&hosts, SHARD).first().unwrap()], key_on(&hosts, SHARD, "k"));
        call(host, &["MSET", &key, "1", &key_on(&hosts, lost, "k"), "1"]).await.unwrap();
        others(SHARD).into_iter().for_each(|host| isolate(&fabric, 5, host));
        sleep(3 * SECOND).await;
        let operation = host.begin_change(&Split { shard: SHARD }).await.expect("its nodes are up");
        assert!(wait_for_failure(host, operation).await.contains("waits for another shard"));
        assert_eq!(call(host, &["INCR", &key]).await, Ok(RedisReply::Integer(2)));
    });
}

#[test]
fn stale_reads_go_on_if_the_majority_is_lost_between_the_decision_and_the_seal() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        call(&hosts[0], &["SET", "price", "1"]).await.unwrap();
        fabric.set_latency(Duration::from_millis(4), Duration::from_millis(6));
        hosts[0].begin_change(&Split { shard: SHARD }).await.expect("all is well");
        wait_until(|| phase_at(&hosts[0]) == Some(ReshardPhase::Decided)).await;
        (0..3).for_each(|host| isolate(&fabric, 3, host));
        sleep(SECOND).await;
        let stale = ReadConsistency::Stale { max_staleness: None, min_applied: None };
        let key = Key::try_from(Bytes::from("price")).unwrap();
        assert!(hosts[0].node.keys().get(key, stale, deadline()).await.unwrap().body.is_some());
    });
}

#[test]
fn a_long_poll_outlasts_its_replica() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_five(&fabric, 2, 0).await;
        let shards = [ShardId(1), ShardId(2)];
        let keys = shards.map(|shard| key_on(&hosts, shard, "k"));
        let poll = async |host: &SimHost, key: &String| {
            let key = Key::try_from(Bytes::from(key.clone())).unwrap();
            let read = LongPollRead { key: &key, wait_max: 60 * SECOND, timeout: PATIENCE };
            host.node.keys().get_when(read, &|found| found.is_some(), Box::pin(pending())).await.unwrap();
        };
        let polls = join_all(hosts.iter().flat_map(|host| keys.iter().map(|key| poll(host, key))));
        let change = async {
            hosts[0].run_change(&Merge { shards }).await;
            sleep(2 * SECOND).await;
            call(&hosts[0], &["MSET", &keys[0], "1", &keys[1], "1"]).await.unwrap();
            Instant::now()
        };
        assert!(join(polls, change).await.1.elapsed() < SECOND);
    });
}

#[test]
fn a_watch_resumes_long_after_a_split() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_shards(&hosts, 1).await;
        let events = hosts[0].node.events();
        let position = events.watch(Database::ZERO, "".into(), None, deadline()).await.unwrap().resume_token();
        call(&hosts[0], &["SET", "a", "1"]).await.unwrap();
        hosts[0].run_change(&Split { shard: SHARD }).await;
        sleep(70 * SECOND).await;
        let mut watch = events.watch(Database::ZERO, "".into(), Some(&position), deadline()).await.unwrap();
        assert!(matches!(watch.next_item().await, Ok(Some(WatchItem::Event(SHARD, _)))));
    });
}

#[test]
fn a_cursor_outlasts_many_changes_and_the_node_that_issued_it() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_shards(&hosts, 2).await;
        let all = put_keys(&hosts[0], "k", 40).await;
        let (first, cursor) = scan_page(&hosts[2].node, 0, 10).await.unwrap();
        split_and_merge(&hosts[0]).await;
        isolate(&fabric, 3, 2);
        sleep(3 * SECOND).await;
        let (rest, _) = scan_page(&hosts[0].node, cursor, 100).await.expect("its key is there");
        assert_eq!(first.into_iter().chain(rest).collect::<BTreeSet<_>>(), all);
    });
}

#[test]
fn any_key_can_be_drawn_after_a_split() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_shards(&hosts, 1).await;
        hosts[0].run_change(&Split { shard: SHARD }).await;
        let all = &put_keys(&hosts[0], "{a}", 4).await | &put_keys(&hosts[0], "{b}", 4).await;
        let drawn = join_all((0..200).map(|_| hosts[0].node.keys().random_key(Database::ZERO, deadline()))).await;
        assert_eq!(drawn.into_iter().map(|key| key.unwrap().unwrap()).collect::<BTreeSet<_>>(), all);
    });
}

#[test]
fn shards_that_have_ended_leave_no_directories() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_shards(&hosts, 1).await;
        split_and_merge(&hosts[0]).await;
        wait_until(|| hosts[0].machine.disk.list(Path::new("/data/snapshots")).unwrap().len() <= 2).await;
    });
}

#[test]
fn applied_writes_of_two_shards_with_one_idempotency_key_can_both_be_repeated() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_five(&fabric, 2, 0).await;
        let keys = [1, 2].map(|shard| key_on(&hosts, ShardId(shard), "k"));
        for host in &hosts {
            let idempotency_key = IdempotencyKey::new(b"job", 0).ok();
            let node = host.node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() });
            let replies = join(run(&node, &["INCR", &keys[0]]), run(&node, &["INCR", &keys[1]])).await;
            assert_eq!(replies, (Ok(RedisReply::Integer(1)), Ok(RedisReply::Integer(1))));
            sleep(SECOND).await;
        }
    });
}

#[test]
fn a_replica_that_lags_does_not_take_a_repeat_for_a_reused_idempotency_key() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_five(&fabric, 2, 0).await;
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(20));
        for round in 0..20 {
            let keys = [1, 2].map(|shard| key_on(&hosts, ShardId(shard), &format!("{round}/")));
            let idempotency_key = IdempotencyKey::new(keys[0].as_bytes(), 0).ok();
            let modifiers = WriteModifiers { idempotency_key, ..WriteModifiers::default() };
            let nodes = Vec::from_iter(hosts.iter().map(|host| host.node.with_modifiers(modifiers.clone())));
            let write_and_repeat = async |words: [&str; 2]| {
                let first = run(&nodes[round % 5], &words).await;
                let repeats = join_all(nodes.iter().map(|node| run(node, &words))).await;
                assert!(first.is_err() || repeats.iter().all(|it| *it == first), "{repeats:?}");
            };
            join(write_and_repeat(["INCR", &keys[0]]), write_and_repeat(["INCR", &keys[1]])).await;
        }
    });
}

async fn repeat_during_split(host: &SimHost, fabric: &SimNetwork, check: impl AsyncFn()) {
    fabric.set_latency(Duration::from_millis(4), Duration::from_millis(6));
    let has_ended = Cell::new(false);
    let split = async {
        host.run_change(&Split { shard: SHARD }).await;
        has_ended.set(true);
    };
    let checks = async {
        while !has_ended.get() {
            check().await;
            sleep(Duration::from_millis(1)).await;
        }
    };
    Box::pin(join(split, checks)).await;
}

#[test]
fn a_flush_by_a_cluster_client_follows_a_split() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_shards(&hosts, 2).await;
        let node = hosts[0].node.for_cluster_clients();
        let flush = async || {
            node.keys()
                .delete_prefix(PrefixDeletion::new(None, Bytes::new()), deadline())
                .await
                .expect("all are deleted");
        };
        repeat_during_split(&hosts[0], &fabric, flush).await;
    });
}

#[test]
fn all_keys_are_counted_throughout_a_split() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_shards(&hosts, 1).await;
        put_keys(&hosts[0], "k", 20).await;
        sleep(SECOND).await;
        let count = async || assert_eq!(hosts[0].node.status().key_counts().await[0].keys, 20);
        repeat_during_split(&hosts[0], &fabric, count).await;
    });
}
