//! While a restore holds the cordon, the shards take only the writes of its latest attempt.

use std::cell::Cell;

use steadfast_codec::types::{Database, Revision};
use steadfast_raft::node::api::RequestRefusal;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::meta::{CordonHolder, MetaCommand, RestoreCordon, RestoreRecord, RestoreRefusal};

use super::cross_shard::{bootstrap, shard_of};
use super::eviction::{bootstrap_with_policy, memory_limited_options};
use super::sessions::{deadline, run};
use super::*;
use crate::admin::restore::{ClusterSettings, RestoreError, RestoreStart};
use crate::sessions::SessionTtl;

const BACKUP: u64 = 7;
const IN_PROGRESS: RequestError = RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::InProgress));
const FOLLOWING: RequestError = RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::Following));
const SUPERSEDED: RequestError = RequestError::NotApplied(RequestRefusal::Restore(RestoreRefusal::Superseded));

async fn start(host: &SimHost, holder: u64, is_renewal: bool) -> Result<u64, RestoreError> {
    let start =
        RestoreStart { backup: BACKUP, revision: Revision(0), holder: CordonHolder::Restore(holder), is_renewal };
    host.node.admin().start_restore(start, deadline()).await
}

async fn finish(host: &SimHost, attempt: u64) -> Result<(), RestoreError> {
    let settings = ClusterSettings::of(host.node.inner.ctx.routing_table().cluster_map());
    host.node.admin().finish_restore(BACKUP, attempt, &settings, deadline()).await
}

async fn push(host: &SimHost, attempt: Option<u64>, key: &str) -> Result<RedisReply, RequestError> {
    run(&host.node.for_restore(attempt), &["RPUSH", key, "item"]).await
}

async fn assert_closed_to_clients(node: &Node, [a, b, ..]: [&str; 6]) {
    let script = "return redis.call('SET', ARGV[1], 1)";
    for words in
        [&["SET", a, "1"][..], &["MSET", a, "1", b, "1"], &["EVAL", script, "1", a, a], &["EVAL", script, "1", a, b]]
    {
        assert_eq!(run(node, words).await, Err(IN_PROGRESS), "{words:?}");
    }
    assert_eq!(node.keys().write(put_command(b, 1), deadline()).await.err(), Some(IN_PROGRESS));
    assert_eq!(
        node.sessions().open(SessionTtl::from_ms(9_000).expect("valid"), deadline()).await.err(),
        Some(IN_PROGRESS)
    );
    assert_eq!(node.settings().set_eviction_policy(EvictionPolicy::AllKeysLru, deadline()).await, Err(IN_PROGRESS));
    assert_eq!(node.keys().schedule_flush(node.keys().cluster_time(), deadline()).await, Err(IN_PROGRESS));
    let users = node.settings().users_linearizable(deadline()).await.expect("reads go on");
    assert_eq!(node.settings().compare_and_set_users((*users).clone(), deadline()).await, Err(IN_PROGRESS));
    assert!(run(node, &["MGET", a, b]).await.is_ok() && run(node, &["EVAL_RO", "return 1", "1", a]).await.is_ok());
    assert!(node.status().why_not_ready().is_some());
}

#[test]
fn only_the_latest_attempt_writes_until_it_ends_also_after_restarts() {
    with_hosts(3, |hosts, fabric| async move {
        let keys = bootstrap(&hosts).await;
        let first = start(&hosts[0], 1, false).await.expect("it is empty");
        for host in &hosts {
            Box::pin(assert_closed_to_clients(&host.node, keys)).await;
        }
        assert_eq!(push(&hosts[1], Some(first), keys[2]).await, Ok(RedisReply::Integer(1)));
        let second = start(&hosts[1], 9, false).await.expect("it has only a part of this backup");
        assert_eq!(push(&hosts[0], Some(first), keys[2]).await, Err(SUPERSEDED));
        assert_eq!(start(&hosts[0], 1, true).await, Err(SUPERSEDED.into()));
        assert_eq!(finish(&hosts[0], first).await, Err(SUPERSEDED.into()));

        hosts[0].node.admin().take_snapshot(ShardId(3), deadline()).await.expect("there is room");
        let mut restarted = Vec::new();
        for (index, host) in hosts.into_iter().enumerate() {
            restarted.push(host.crash_and_restart(&fabric, index).await);
        }
        let hosts = restarted;
        sleep(Duration::from_secs(10)).await;
        Box::pin(assert_closed_to_clients(&hosts[2].node, keys)).await;
        let third = start(&hosts[2], 9, true).await.expect("it is the holder");
        assert_eq!(push(&hosts[0], Some(second), keys[2]).await, Err(SUPERSEDED));
        for _ in 0..2 {
            finish(&hosts[0], third).await.expect("it is idempotent");
            assert_eq!(Vec::from_iter(hosts.iter().filter_map(|host| host.node.status().why_not_ready())), [""; 0]);
        }
        for attempt in [first, third] {
            assert_eq!(push(&hosts[1], Some(attempt), keys[2]).await, Err(SUPERSEDED));
        }
        assert_eq!(start(&hosts[0], 1, false).await, Err(RestoreError::AlreadyRestored));
        assert_eq!(push(&hosts[1], None, keys[2]).await, Ok(RedisReply::Integer(2)));
    });
}

#[test]
#[ignore = "slow"]
fn write_that_races_with_a_start_is_refused_or_keeps_the_restore_out() {
    let outcomes = Cell::new([false; 2]);
    for delay_ms in [0, 1, 2, 4, 6, 8, 10, 14, 20, 60] {
        let outcomes = &outcomes;
        with_hosts(3, |hosts, _fabric| async move {
            let [a, b, ..] = bootstrap(&hosts).await;
            let write = async {
                sleep(Duration::from_millis(delay_ms)).await;
                run(&hosts[1].node, &["MSET", a, "1", b, "1"][..if delay_ms % 4 == 0 { 3 } else { 5 }]).await
            };
            match tokio::join!(start(&hosts[0], 1, false), write) {
                (Ok(_), Err(IN_PROGRESS)) => outcomes.update(|[_, other]| [true, other]),
                (Err(RestoreError::NotEmpty(_)), Ok(_)) => {
                    outcomes.update(|[other, _]| [other, true]);
                    run(&hosts[2].node, &["MSET", a, "2", b, "2"]).await.expect("it is open again");
                }
                other => panic!("{other:?} after {delay_ms} ms"),
            }
        });
    }
    assert_eq!(outcomes.get(), [true; 2]);
}

#[test]
fn abandoning_opens_the_cluster_and_shards_follow_shard_0_by_themselves() {
    with_hosts(3, |hosts, _fabric| async move {
        let (keys, node) = (bootstrap(&hosts).await, &hosts[0].node);
        // What release 0.3 leaves closes nothing: that cluster may have served for months.
        let begun = MetaCommand::Restore(RestoreRecord { backup: BACKUP, is_complete: false });
        node.settings().commit_meta_command_and_wait(begun, deadline()).await.expect("it serves");
        assert_eq!(
            (push(&hosts[1], None, keys[0]).await, node.status().why_not_ready()),
            (Ok(RedisReply::Integer(1)), None)
        );
        let attempt = start(&hosts[0], 1, false).await.expect("it can be repeated");
        assert_eq!(
            [node.admin().abandon_restore(deadline()).await, node.admin().abandon_restore(deadline()).await],
            [Ok(true), Ok(false)]
        );
        assert_eq!(push(&hosts[1], Some(attempt), keys[0]).await, Err(SUPERSEDED));
        assert_eq!(finish(&hosts[0], attempt).await, Err(SUPERSEDED.into()));
        assert_eq!(push(&hosts[1], None, keys[0]).await, Ok(RedisReply::Integer(2)));
        assert!(matches!(start(&hosts[0], 1, false).await, Err(RestoreError::NotEmpty(_))));
        // As if a node had failed right after it told shard 0.
        for (number, holder, expected) in
            [(100, Some(CordonHolder::Restore(1)), Err(IN_PROGRESS)), (101, None, Ok(RedisReply::Integer(3)))]
        {
            let cordon = MetaCommand::RestoreCordon(RestoreCordon { number, holder });
            node.inner.router.change_map(cordon, deadline()).await.expect("it serves");
            sleep(Duration::from_secs(2)).await;
            assert_eq!(push(&hosts[2], None, keys[0]).await, expected);
        }
    });
}

#[test]
#[ignore = "slow"]
fn restore_evicts_nothing_and_neither_does_the_cluster_afterwards_if_it_fits() {
    // The nodes have room for 97 keys.
    for (count, is_kept) in [(94, true), (130, false)] {
        with_hosts(0, |mut hosts, fabric| async move {
            for host in 0..3 {
                hosts.push(start_fresh_host(&fabric, host, memory_limited_options(1)).await);
            }
            bootstrap_with_policy(&hosts, EvictionPolicy::AllKeysLru).await;
            let attempt = start(&hosts[0], 1, false).await.expect("it is empty");
            let (node, value) = (hosts[0].node.for_restore(Some(attempt)), "v".repeat(4_000));
            for number in 0..count {
                run(&node, &["SET", &format!("{{a}}{number}"), &value]).await.expect("it was found to fit");
                sleep(Duration::from_millis(if number == 60 { 1_500 } else { 1 })).await;
            }
            assert_eq!(node.keys().count_keys(Database::ZERO, deadline()).await, Ok(count));
            finish(&hosts[0], attempt).await.expect("it holds the cordon");
            sleep(Duration::from_secs(5)).await;
            assert_eq!(node.keys().count_keys(Database::ZERO, deadline()).await == Ok(count), is_kept);
        });
    }
}

#[test]
fn change_of_settings_that_began_before_a_cordon_is_refused_although_a_standby_takes_settings() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap(&hosts).await;
        let node = &hosts[0].node;
        let cordon = MetaCommand::RestoreCordon(RestoreCordon { number: 1, holder: Some(CordonHolder::Replicator) });
        node.inner.router.change_map(cordon, deadline()).await.expect("it serves");
        // What a node sends that has not heard of the cordon.
        let late = MetaCommand::SetEvictionPolicy(EvictionPolicy::AllKeysLru);
        assert_eq!(node.inner.router.change_map(late, deadline()).await.err(), Some(FOLLOWING));
        assert_eq!(node.settings().set_eviction_policy(EvictionPolicy::AllKeysLru, deadline()).await, Ok(true));
    });
}

/// A cordon reaches the shards one by one, when a switch raises it and when a promotion lowers it.
#[test]
fn request_across_shards_is_refused_whole_while_one_of_them_follows() {
    for count in [3, 5] {
        with_hosts(count, |hosts, _fabric| async move {
            let [a, b, ..] = bootstrap(&hosts).await;
            let node = &hosts[0].node;
            let cordon =
                MetaCommand::RestoreCordon(RestoreCordon { number: 1, holder: Some(CordonHolder::Replicator) });
            let shards = std::iter::once(shard_of(&hosts, b));
            crate::settings::send_to_data_shards(&node.inner, &cordon, shards, deadline()).await.expect("it serves");

            let increment = |key: &'static str| {
                node.commands().parse_call(Database::ZERO, b"INCR", vec![key.into()]).expect("it is valid")
            };
            let transaction = node.keys().exec_transaction(Vec::new(), vec![increment(a), increment(b)], deadline());
            assert_eq!(transaction.await, Err(FOLLOWING));
            let script = "redis.call('INCR', KEYS[1]) return redis.pcall('INCR', KEYS[2])";
            for words in [&["MSET", a, "1", b, "1"][..], &["EVAL", script, "2", a, b]] {
                assert_eq!(run(node, words).await, Err(FOLLOWING), "{words:?}");
            }
            // This is the transaction of the HTTP API.
            let put = |name: &'static str| KeyCommand::Put {
                key: Key::try_from(Bytes::from(name)).expect("it is short"),
                value: Value::try_from(Bytes::from(name)).expect("it is short"),
                ttl: None,
            };
            let transaction = WriteRequest::transaction(Vec::new(), vec![put(a), put(b)], Vec::new(), 0);
            assert_eq!(node.keys().write(transaction, deadline()).await.map(drop), Err(FOLLOWING));
            // No node has heard of this cordon, so the shard refuses a fresh read by itself.
            for host in &hosts {
                assert_eq!(run(&host.node, &["EXISTS", b]).await, Err(FOLLOWING));
            }
            let lifted = MetaCommand::RestoreCordon(RestoreCordon { number: 2, holder: None });
            let shards = std::iter::once(shard_of(&hosts, b));
            crate::settings::send_to_data_shards(&node.inner, &lifted, shards, deadline()).await.expect("it serves");
            assert_eq!(run(node, &["EXISTS", a, b]).await, Ok(RedisReply::Integer(0)));
        });
    }
}
