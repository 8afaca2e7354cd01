//! A quota is the namespace's, however its keys are spread over the shards.

use futures_util::future::{join, join_all};
use steadfast_cluster::membership::changes::MembershipChangeRequest::Split;
use steadfast_state::commands::prepared::PreparedCall;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::eviction::EvictionPolicy::{self, AllKeysLru, NoEviction, VolatileLru};

use super::cross_shard::{bootstrap, call, leader_of, parse, shard_of};
use super::namespaces::{set_namespace, test_namespace};
use super::reshards::{bootstrap_shards, split_and_merge, wait_until};
use super::sessions::{deadline, open, run};
use super::*;
use crate::keys::blocking::{FillPolicy, LongPollRead};
use crate::keys::rounds::ClientCalls;
use crate::modifiers::{IdempotencyKey, WriteModifiers};

/// The quota holds so many of the keys that `fill` writes.
const KEYS_MAX: usize = 60;
const KEY_BYTES: usize = 1_000;
/// What a key without a TTL is charged besides its name and value.
const OVERHEAD_BYTES: usize = 56;

async fn bootstrap_with_quota(hosts: &[SimHost], shards: u32, policy: EvictionPolicy) {
    bootstrap_shards(hosts, shards).await;
    set_namespace(&hosts[0], test_namespace("job", Some((KEYS_MAX * KEY_BYTES) as u64), policy)).await;
}

fn key_and_value(tag: &str, number: usize) -> (String, String) {
    let key = format!("job{{{tag}}}{number}");
    let value = "x".repeat(KEY_BYTES - OVERHEAD_BYTES - key.len());
    (key, value)
}

/// Writes keys of one slot, and returns how many were accepted.
async fn fill(host: &SimHost, tag: &str, count: usize) -> usize {
    let mut accepted = 0;
    for (key, value) in (0..count).map(|number| key_and_value(tag, number)) {
        accepted += usize::from(call(host, &["SET", &key, &value]).await.unwrap() == RedisReply::Done);
    }
    accepted
}

async fn count_keys_later(host: &SimHost) -> usize {
    sleep(Duration::from_secs(3)).await;
    host.node.keys().count_keys(Default::default(), deadline()).await.unwrap().try_into().unwrap()
}

#[test]
fn one_slot_after_another_gets_the_whole_quota_and_no_more() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        for (host, tag) in hosts.iter().zip(["a", "b", "c"]) {
            assert_eq!(fill(host, tag, KEYS_MAX + 5).await, KEYS_MAX);
            host.node.keys().delete_prefix(PrefixDeletion::new(None, Bytes::new()), deadline()).await.unwrap();
        }
    });
}

#[test]
fn concurrent_writers_fill_a_quota_and_never_exceed_it() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let writers = hosts.iter().zip([("a", 50), ("b", 30), ("c", 2)]);
        let accepted: usize = join_all(writers.map(|(host, (tag, count))| fill(host, tag, count))).await.iter().sum();
        assert_eq!((accepted, count_keys_later(&hosts[0]).await), (KEYS_MAX, KEYS_MAX));
    });
}

#[test]
fn a_pipeline_that_borrows_runs_once_and_in_order_up_to_the_quota() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let mut calls = vec![parse(&hosts[1], &["INCR", "{a}"])];
        let pairs = (0..KEYS_MAX + 5).map(|number| key_and_value("a", number));
        calls.extend(pairs.map(|(key, value)| parse(&hosts[1], &["SET", &key, &value])));
        let replies =
            hosts[1].node.keys().run_calls(&mut calls, ReadConsistency::default(), deadline()).await.unwrap().body;
        assert_eq!(replies[0], RedisReply::Integer(1));
        assert_eq!(replies.iter().position(|it| it.failure().is_some()), Some(1 + KEYS_MAX));
    });
}

#[test]
fn sequential_keys_of_any_size_fill_a_quota() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let prefix = Key::try_from(Bytes::from("job")).unwrap();
        for (size, fits) in [(40, true), (21, false), (15, true), (4, true), (1, true), (1, false)] {
            let text = "x".repeat(size * KEY_BYTES - OVERHEAD_BYTES - 3 - limits::SEQUENTIAL_SUFFIX_BYTES);
            let value = Value::try_from(Bytes::from(text)).unwrap();
            let put = hosts[0].node.keys().put_sequential(prefix.clone(), value, None, deadline()).await;
            assert_eq!(put.is_ok(), fits, "{size}: {put:?}");
        }
        assert_eq!(count_keys_later(&hosts[0]).await, 4);
    });
}

#[test]
fn a_short_script_with_an_idempotency_key_borrows_what_it_adds() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let idempotency_key = IdempotencyKey::new(b"once", 0).ok();
        let once = hosts[2].node.with_modifiers(WriteModifiers { idempotency_key, ..WriteModifiers::default() });
        let script = ["EVAL", "return redis.call('APPEND', KEYS[1], string.rep('x', 55000))", "1", "job"];
        for _ in 0..2 {
            assert_eq!(run(&once, &script).await, Ok(RedisReply::Integer(55_000)));
        }
    });
}

#[test]
fn a_cache_within_its_quota_outlasts_splits_merges_and_other_namespaces() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 1, AllKeysLru).await;
        fill(&hosts[0], "a", KEYS_MAX / 2).await;
        hosts[0].run_change(&Split { shard: SHARD }).await;
        fill(&hosts[0], "a", KEYS_MAX).await;
        set_namespace(&hosts[1], test_namespace("cart", None, NoEviction)).await;
        split_and_merge(&hosts[0]).await;
        assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX);
    });
}

#[test]
fn a_full_cache_makes_room_for_a_shard_that_had_none_of_it() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 2, AllKeysLru).await;
        for tag in ["a", "b"] {
            assert_eq!(fill(&hosts[0], tag, KEYS_MAX).await, KEYS_MAX);
            assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX);
        }
    });
}

#[test]
fn loans_are_handed_back_for_the_scripts_that_declare_no_keys() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 2, NoEviction).await;
        fill(&hosts[0], "a", KEYS_MAX).await;
        hosts[0].node.keys().delete_prefix(PrefixDeletion::new(None, Bytes::new()), deadline()).await.unwrap();
        assert_eq!(count_keys_later(&hosts[0]).await, 0);
        let script = ["EVAL", "return redis.call('APPEND', 'job{b}', string.rep('x', 20000))", "0"];
        assert_eq!(run(&hosts[0].node, &script).await, Ok(RedisReply::Integer(20_000)));
    });
}

#[test]
fn keys_that_cannot_be_evicted_never_exceed_the_quota() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 2, VolatileLru).await;
        call(&hosts[0], &["SET", "job", "v", "EX", "999"]).await.unwrap();
        assert_eq!(count_keys_later(&hosts[0]).await, 1);
        let accepted = join_all(["a", "b"].map(|tag| fill(&hosts[0], tag, KEYS_MAX))).await;
        assert_eq!(accepted.iter().sum::<usize>(), KEYS_MAX);
    });
}

#[test]
fn under_a_volatile_policy_one_slot_gets_the_whole_quota_and_no_more() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, VolatileLru).await;
        for (key, value) in (0..KEYS_MAX - 10).map(|number| key_and_value("b", number)) {
            assert_eq!(call(&hosts[0], &["SET", &key, &value, "EX", "999"]).await, Ok(RedisReply::Done));
        }
        assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX - 10, "nothing is evicted below the quota");
        assert_eq!(fill(&hosts[1], "a", KEYS_MAX + 5).await, KEYS_MAX);
        assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX, "the keys with a TTL have made room");
    });
}

#[test]
fn a_key_borrows_room_to_lose_its_ttl() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, VolatileLru).await;
        let value = "x".repeat(50 * KEY_BYTES);
        assert_eq!(call(&hosts[0], &["SET", "job{a}", &value, "EX", "999"]).await, Ok(RedisReply::Done));
        assert_eq!(call(&hosts[0], &["PERSIST", "job{a}"]).await, Ok(RedisReply::Integer(1)));
        assert_eq!(fill(&hosts[0], "b", KEYS_MAX).await, 9);
    });
}

#[test]
fn writes_that_may_borrow_share_rounds_and_get_the_whole_quota() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, VolatileLru).await;
        let host = &hosts[leader_of(&hosts, shard_of(&hosts, "job{a}"))];
        let set = async |number: usize| {
            let (key, value) = key_and_value("a", number);
            let PreparedCall { call, summary } = PreparedCall::new(parse(host, &["SET", &key, &value])).unwrap();
            let mut client = ClientCalls { calls: vec![call], summaries: vec![summary], replies: Vec::new() };
            let time = Instant::now()..deadline();
            let member = host.node.keys().join_round(&mut client, ReadConsistency::Linearizable, time);
            member.expect("it is ordinary").await.unwrap();
            usize::from(client.replies == [RedisReply::Done])
        };
        let accepted: usize = join_all((0..KEYS_MAX + 5).map(set)).await.iter().sum();
        assert_eq!((accepted, count_keys_later(host).await), (KEYS_MAX, KEYS_MAX));
    });
}

#[test]
fn a_write_across_shards_gets_room_where_it_adds() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let value = "x".repeat(28 * KEY_BYTES);
        let steps: [&[&str]; 6] = [
            &["MSET", "job{a}", &value, "job{b}", "v", "job{c}", &value],
            &["DEL", "job{c}"],
            &["RENAME", "job{a}", "job{b}"],
            &["COPY", "job{b}", "job{c}"],
            &["DEL", "job{b}"],
            &["BITOP", "NOT", "job{a}", "job{c}"],
        ];
        for words in steps {
            assert_eq!(call(&hosts[1], words).await.unwrap().failure(), None, "{}", words[0]);
        }
        assert!(call(&hosts[1], &["COPY", "job{a}", "job{b}"]).await.unwrap().failure().is_some());
    });
}

#[test]
fn a_miss_in_a_full_namespace_is_answered_at_once_without_a_lease() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 1, NoEviction).await;
        assert_eq!(fill(&hosts[0], "a", KEYS_MAX).await, KEYS_MAX);
        let (key, began) = (Key::try_from(Bytes::from("job")).unwrap(), Instant::now());
        let read = LongPollRead { key: &key, wait_max: PATIENCE, timeout: PATIENCE };
        let times =
            FillPolicy { lease: PATIENCE, stale_while_revalidate: Duration::ZERO, stale_if_error: Duration::ZERO };
        let missed = hosts[1].node.keys().get_or_lease(read, times, Box::pin(std::future::pending())).await.unwrap();
        assert!(missed.lease.is_none() && missed.read.body.is_none() && began.elapsed() < PATIENCE);
    });
}

#[test]
fn ephemeral_keys_get_the_quota_of_a_namespace_that_evicts_and_no_more() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 2, AllKeysLru).await;
        let session = Some(open(&hosts[0], Duration::from_secs(60)).await);
        let ephemeral = hosts[0].node.with_modifiers(WriteModifiers { session, ..WriteModifiers::default() });
        for tag in ["a", "b"] {
            for (key, value) in (0..KEYS_MAX).map(|number| key_and_value(tag, number)) {
                drop(run(&ephemeral, &["SET", &key, &value]).await);
            }
        }
        assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX, "ephemeral keys stay within the quota");
    });
}

#[test]
fn a_cache_leaves_room_for_the_ephemeral_keys_of_another_shard() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 2, AllKeysLru).await;
        fill(&hosts[0], "b", KEYS_MAX).await;
        let session = Some(open(&hosts[0], Duration::from_secs(60)).await);
        let ephemeral = hosts[0].node.with_modifiers(WriteModifiers { session, ..WriteModifiers::default() });
        for (key, value) in (0..KEYS_MAX - 10).map(|number| key_and_value("a", number)) {
            assert_eq!(run(&ephemeral, &["SET", &key, &value]).await, Ok(RedisReply::Done));
        }
        assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX);
    });
}

#[test]
fn a_loan_for_an_ephemeral_key_gets_no_other_write_refused() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 2, AllKeysLru).await;
        fill(&hosts[0], "b", KEYS_MAX).await;
        assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX);
        let session = Some(open(&hosts[0], Duration::from_secs(60)).await);
        let ephemeral = hosts[0].node.with_modifiers(WriteModifiers { session, ..WriteModifiers::default() });
        let large = "x".repeat(KEYS_MAX * KEY_BYTES * 3 / 4);
        assert_eq!(run(&ephemeral, &["SET", "job{a}large", &large]).await, Ok(RedisReply::Done));
        assert_eq!(fill(&hosts[0], "a", 1).await, 1);
    });
}

#[test]
fn a_script_borrows_for_undeclared_keys() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let script = ["EVAL", "return redis.call('APPEND', 'job{b}', string.rep('x', 40000))", "0"];
        let reply = run(&hosts[0].node, &script).await;
        assert_eq!(reply, Ok(RedisReply::Integer(40_000)), "a script gets room for a key that it does not declare");
    });
}

#[test]
fn a_script_borrows_where_it_adds() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let code = "redis.call('SET', KEYS[1], 'v') return redis.call('APPEND', KEYS[2], string.rep('x', 45000))";
        let reply = run(&hosts[0].node, &["EVAL", code, "2", "job{a}", "job{b}"]).await;
        assert_eq!(reply, Ok(RedisReply::Integer(45_000)), "a script gets room where it adds");
    });
}

#[test]
fn a_script_of_many_small_writes_gets_the_whole_quota_and_no_more() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let code = "for n = 1, tonumber(ARGV[1]) do
            local key = (n % 5 == 0 and 'job{a}' or 'job{b}') .. n
            redis.call('SET', key, string.rep('x', ARGV[2] - #key))
        end";
        let bytes = (KEY_BYTES - OVERHEAD_BYTES).to_string();
        for (count, stored) in [(KEYS_MAX + 1, 0), (KEYS_MAX, KEYS_MAX)] {
            let reply = run(&hosts[0].node, &["EVAL", code, "0", &count.to_string(), &bytes]).await.unwrap();
            assert_eq!(count_keys_later(&hosts[0]).await, stored, "{reply:?}");
        }
    });
}

#[test]
fn the_text_of_a_refusal_names_no_share() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        let reply = call(&hosts[0], &["SET", "job", &"x".repeat(KEYS_MAX * KEY_BYTES)]).await.unwrap();
        let text = reply.failure().expect("it exceeds the quota").message();
        assert!(!text.contains(|it: char| it.is_ascii_digit()), "{text}");
    });
}

#[test]
fn room_that_a_write_frees_counts_once_in_its_other_shards() {
    for policy in [NoEviction, VolatileLru] {
        with_hosts(3, |hosts, _| async move {
            bootstrap_with_quota(&hosts, 3, policy).await;
            let [large, larger, too_large] = [40, 58, KEYS_MAX].map(|size| "x".repeat(size * KEY_BYTES));
            let script = "return redis.call('SET', KEYS[2], redis.call('GETDEL', KEYS[1]))";
            let steps: [(&[&str], bool); 10] = [
                (&["SET", "job{a}", &large], true),
                (&["RENAME", "job{a}", "job{b}"], true),
                (&["SET", "job{a}", &large], false),
                // The shards run their parts in the same order, so one of these adds before it frees.
                (&["MSET", "job{a}", &large, "job{b}", "v"], true),
                (&["MSET", "job{a}", "v", "job{b}", &large], true),
                // This also needs the room of a shard that it does not write to.
                (&["MSET", "job{a}", &larger, "job{b}", "v"], true),
                (&["MSET", "job{a}", "v", "job{b}", &too_large], false),
                (&["COPY", "job{a}", "job{c}"], false),
                (&["EVAL", script, "2", "job{a}", "job{c}"], true),
                (&["SET", "job{a}", &large], false),
            ];
            for (step, (words, fits)) in steps.into_iter().enumerate() {
                let reply = call(&hosts[1], words).await.unwrap();
                assert_eq!(reply.failure().is_none(), fits, "{policy}, step {step}: {:?}", reply.failure());
                // Snapshots and surveys read the shares from the map.
                for replica in hosts.iter().flat_map(|host| host.node.inner.replicas.all()) {
                    let applied = replica.read_applied_state();
                    assert_eq!(**applied.state.cluster_map().namespaces(), *applied.state.namespaces().settings());
                }
            }
            assert_eq!(call(&hosts[0], &["STRLEN", "job{c}"]).await, Ok(RedisReply::from_count(larger.len())));
        });
    }
}

#[test]
fn a_write_that_moves_a_key_of_one_namespace_borrows_in_another() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        set_namespace(&hosts[0], test_namespace("other", Some((KEYS_MAX * KEY_BYTES) as u64), NoEviction)).await;
        let [moved, added] = [40, 55].map(|size| "x".repeat(size * KEY_BYTES));
        assert_eq!(call(&hosts[0], &["SET", "job{a}", &moved]).await, Ok(RedisReply::Done));
        let script = "redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('SET', KEYS[3], ARGV[1])";
        let reply = call(&hosts[0], &["EVAL", script, "3", "job{a}", "job{b}", "other{b}", &added]).await.unwrap();
        assert!(reply.failure().is_none(), "it fits both quotas: {reply:?}");
    });
}

#[test]
fn a_loan_does_not_wait_for_all_renames_in_a_full_namespace() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_with_quota(&hosts, 3, NoEviction).await;
        set_namespace(&hosts[0], test_namespace("other", Some((KEYS_MAX * KEY_BYTES) as u64), NoEviction)).await;
        assert_eq!(fill(&hosts[0], "a", KEYS_MAX).await, KEYS_MAX);
        // Each takes a commit of its own, so together they outlast their timeout.
        fabric.set_latency(Duration::from_millis(15), Duration::from_millis(15));
        let host = &hosts[0];
        let rename = async |number: usize| {
            let [(from, _), (to, _)] = ["a", "b"].map(|tag| key_and_value(tag, number));
            call(host, &["RENAME", &from, &to]).await
        };
        let value = "x".repeat(40 * KEY_BYTES);
        let borrow = async {
            sleep(Duration::from_secs(1)).await;
            call(host, &["SET", "other{c}", &value]).await
        };
        let (_, reply) = join(join_all((0..KEYS_MAX).map(rename)), borrow).await;
        assert_eq!(reply, Ok(RedisReply::Done), "an empty namespace has room");
    });
}

#[test]
fn a_full_namespace_moves_its_keys_between_shards_and_takes_no_more() {
    // The coordinator lacks replicas of some shards, and small requests try a direct commit first.
    with_hosts(5, |hosts, _| async move {
        bootstrap(&hosts).await;
        set_namespace(&hosts[0], test_namespace("job", Some((KEYS_MAX * KEY_BYTES) as u64), NoEviction)).await;
        assert_eq!(fill(&hosts[0], "a", KEYS_MAX).await, KEYS_MAX);
        for (number, tag) in ["b", "c", "d", "g"].into_iter().cycle().take(12).enumerate() {
            let [(from, _), (to, _)] = ["a", tag].map(|tag| key_and_value(tag, number));
            assert_eq!(call(&hosts[number % 5], &["RENAME", &from, &to]).await, Ok(RedisReply::Done));
            assert_eq!(fill(&hosts[0], "a", 1).await, 0, "the room has gone with the key");
        }
        assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX);
    });
}

// See Known faults.
#[test]
#[should_panic(expected = "a namespace below its quota evicts nothing")]
fn known_fault_a_shard_evicts_just_after_another_has_freed_room() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 2, AllKeysLru).await;
        // Shares may happen to move between the deletion and the write, but not each time.
        for _ in 0..3 {
            fill(&hosts[0], "a", KEYS_MAX / 2).await;
            fill(&hosts[0], "b", KEYS_MAX / 2).await;
            assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX);
            hosts[0]
                .node
                .keys()
                .delete_prefix(PrefixDeletion::new(None, Bytes::from("job{a}")), deadline())
                .await
                .unwrap();
            call(&hosts[0], &["SET", "job{b}", &"x".repeat(20 * KEY_BYTES)]).await.unwrap();
            assert_eq!(
                count_keys_later(&hosts[0]).await,
                KEYS_MAX / 2 + 1,
                "a namespace below its quota evicts nothing"
            );
            call(&hosts[0], &["DEL", "job{b}"]).await.unwrap();
        }
    });
}

// See Known faults: a namespace counts uses only while it has a quota and a policy that needs them.
#[test]
#[should_panic(expected = "after noeviction, a key in use is evicted")]
fn known_fault_a_namespace_that_begins_to_evict_knows_of_no_earlier_read() {
    for earlier_policy in [AllKeysLru, NoEviction] {
        with_hosts(3, |hosts, _| async move {
            bootstrap_with_quota(&hosts, 1, earlier_policy).await;
            assert_eq!(fill(&hosts[0], "a", KEYS_MAX).await, KEYS_MAX);
            let in_use: Vec<_> = (0..10).map(|number| key_and_value("a", number).0).collect();
            for key in &in_use {
                assert!(get_value(&hosts[0], key).await.is_some());
            }
            sleep(Duration::from_secs(2)).await;
            set_namespace(&hosts[0], test_namespace("job", Some((KEYS_MAX * KEY_BYTES / 2) as u64), AllKeysLru)).await;
            assert_eq!(count_keys_later(&hosts[0]).await, KEYS_MAX / 2);
            for key in &in_use {
                assert!(get_value(&hosts[0], key).await.is_some(), "after {earlier_policy}, a key in use is evicted");
            }
        });
    }
}

// See Known faults: only pinned keys borrow there, since the next pass would have a larger share evicted again.
#[test]
#[should_panic(expected = "a value that fits the quota is refused")]
fn known_fault_a_namespace_that_evicts_refuses_a_value_larger_than_a_share() {
    with_hosts(3, |hosts, _| async move {
        bootstrap_with_quota(&hosts, 2, AllKeysLru).await;
        let large = "x".repeat(40 * KEY_BYTES);
        assert_eq!(call(&hosts[0], &["SET", "job{a}", &large]).await, Ok(RedisReply::Done));
        assert_eq!(count_keys_later(&hosts[0]).await, 1);
        let renamed = call(&hosts[0], &["RENAME", "job{a}", "job{b}"]).await.unwrap();
        assert_eq!(renamed, RedisReply::Done, "a value that fits the quota is refused");
    });
}

// See Known faults: a prepared part counts against its shard's share only once it is applied.
#[test]
#[should_panic(expected = "the namespace exceeds its quota")]
fn known_fault_a_write_takes_the_room_of_a_prepared_commit() {
    with_hosts(3, |hosts, fabric| async move {
        bootstrap_with_quota(&hosts, 2, NoEviction).await;
        fabric.set_latency(Duration::from_millis(4), Duration::from_millis(6));
        let shard = shard_of(&hosts, "job{a}");
        assert_eq!(shard_of(&hosts, "job{e}"), shard);
        let leader = &hosts[leader_of(&hosts, shard)];
        let replica = leader.node.inner.replicas.get(shard).expect("it leads");
        // The quota holds two of these.
        let value = "x".repeat(25 * KEY_BYTES);
        let across = async { call(leader, &["MSET", "job{a}", &value, "job{b}", &value]).await };
        let beside = async {
            wait_until(|| !replica.prepared_parts().is_empty()).await;
            call(leader, &["SET", "job{e}", &value]).await.unwrap();
        };
        assert_eq!(join(across, beside).await.0, Ok(RedisReply::Done));
        assert!(count_keys_later(leader).await <= 2, "the namespace exceeds its quota");
    });
}
