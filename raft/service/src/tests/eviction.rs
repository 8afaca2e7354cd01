//! Nodes that are full make room instead of refusing writes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Database, Key, NodeId, ShardId, TtlMs, Value};
use steadfast_raft::node::api::{BootstrapRequest, ReadConsistency, RequestError, RequestRefusal};
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use tokio::time::{Instant, sleep};

use super::cross_shard::parse;
use super::{
    PATIENCE, SimHost, SimHostOptions, bootstrap_request, get_value, host_address, start_fresh_host,
    start_host_with_options, with_hosts, with_seeded_hosts,
};

const BYTES_MAX: u64 = 400_000;
const VALUE_BYTES: usize = 4_000;
const SHARDS: u32 = 2;

pub(super) async fn put(host: &SimHost, name: &str, value: Bytes, ttl: Option<u64>) -> Result<(), RequestError> {
    let key = Key::try_from(Bytes::from(name.to_owned())).expect("the key is short");
    let value = Value::try_from(value).expect("the value is short");
    let put = WriteRequest::from(KeyCommand::Put { key, value, ttl: ttl.map(TtlMs) });
    host.node.keys().write(put, Instant::now() + PATIENCE).await.map(drop)
}

fn state_bytes(host: &SimHost) -> u64 {
    host.node.status().cluster().shards.iter().map(|it| it.bytes).sum()
}

pub(super) fn memory_limited_options(part: u64) -> SimHostOptions {
    SimHostOptions { memory_bytes_max: Some(BYTES_MAX / part), ..SimHostOptions::default() }
}

pub(super) async fn bootstrap_with_policy(hosts: &[SimHost], policy: EvictionPolicy) {
    let asked = BootstrapRequest { shards: Some(SHARDS), ..bootstrap_request(&[0, 1, 2]) };
    hosts[0].node.admin().init_cluster(asked, Instant::now() + PATIENCE).await.expect("all are free");
    let set = hosts[1].node.settings().set_eviction_policy(policy, Instant::now() + PATIENCE).await;
    assert_eq!(set.expect("all understand it"), policy != EvictionPolicy::NoEviction);
    sleep(Duration::from_secs(1)).await;
}

/// Checks that the replicas of each shard are equal, once they have all that was written.
pub(super) async fn assert_replicas_equal(hosts: &[SimHost]) {
    sleep(Duration::from_secs(5)).await;
    for shard in 1..=SHARDS {
        let mut hashes = Vec::new();
        for host in hosts {
            hashes.push(host.node.admin().state_hash(ShardId(shard)).await.expect("each has all"));
        }
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
    }
}

#[test]
#[ignore = "slow"]
fn eviction_keeps_the_keys_that_pipelines_across_shards_read() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_fresh_host(&fabric, host, memory_limited_options(1)).await);
        }
        bootstrap_with_policy(&hosts, EvictionPolicy::AllKeysLfu).await;
        let (host, value) = (&hosts[0], "v".repeat(VALUE_BYTES));
        let hot = ["a", "b", "c", "d"];
        for name in hot {
            put(host, name, value.clone().into(), None).await.expect("there is room");
        }
        for round in 0..100 {
            let fresh = ["a", "b"].map(|tag| format!("{{{tag}}}{round}"));
            // Written twice, they count as used more than a key whose reads are missed.
            let sets = fresh.iter().chain(&fresh).map(|key| parse(host, &["SET", key, &value]));
            let mut calls = hot.iter().map(|key| parse(host, &["GET", key])).chain(sets).collect();
            let ran =
                host.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, Instant::now() + PATIENCE).await;
            assert!(!ran.expect("there is room").body.contains(&RedisReply::Nil), "round {round}");
            sleep(Duration::from_millis(120)).await;
        }
        assert!(0 < host.node.status().removed_key_counts().evicted);
    });
}

#[test]
#[ignore = "slow"]
fn eviction_accepts_three_times_the_limit_and_keeps_hot_keys() {
    with_hosts(0, |mut hosts, fabric| async move {
        // The third node has less memory than the others, which lead for it.
        for (host, part) in [1, 1, 2].into_iter().enumerate() {
            hosts.push(start_fresh_host(&fabric, host, memory_limited_options(part)).await);
        }
        bootstrap_with_policy(&hosts, EvictionPolicy::AllKeysLfu).await;
        let all = 3 * usize::try_from(BYTES_MAX).expect("a small number") / VALUE_BYTES;
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        for number in 0..all {
            let put = put(&hosts[number % 3], &format!("key {number}"), value.clone(), None).await;
            put.unwrap_or_else(|error| panic!("{number}: {error}"));
            // Five keys are read again and again.
            get_value(&hosts[0], &format!("key {}", number % 5)).await;
            sleep(Duration::from_millis(60)).await;
        }
        for host in &hosts {
            let most = host.node.memory_bytes_max().expect("it has a bound");
            assert!(state_bytes(host) <= most + most / 10, "{} of {most}", state_bytes(host));
            assert!(0 < host.node.status().removed_key_counts().evicted);
        }
        let fullest = state_bytes(&hosts[2]);
        assert!(BYTES_MAX / 2 * 8 / 10 < fullest, "{fullest}: more went than had to");
        for number in 0..5 {
            let left = get_value(&hosts[0], &format!("key {number}")).await;
            assert!(left.is_some(), "{number} was used and went");
        }
        assert_replicas_equal(&hosts).await;

        // One key is not worth a quarter of them.
        let huge = put(&hosts[0], "huge", vec![7; 350_000].into(), None).await;
        assert!(matches!(huge, Err(RequestError::NotApplied(RequestRefusal::KeyFull { .. }))));
        // And back: nothing more goes.
        let set =
            hosts[0].node.settings().set_eviction_policy(EvictionPolicy::NoEviction, Instant::now() + PATIENCE).await;
        assert!(set.expect("all understand it"));
        sleep(Duration::from_secs(5)).await;
        let evicted = || hosts.iter().map(|host| host.node.status().removed_key_counts().evicted).sum::<u64>();
        let before = evicted();
        for number in 0..100 {
            match put(&hosts[0], &format!("more {number}"), value.clone(), None).await {
                Ok(()) | Err(RequestError::NotApplied(RequestRefusal::MemoryFull { .. })) => {}
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(evicted(), before);
    });
}

#[test]
fn slowly_growing_list_does_not_evict_the_whole_cache() {
    with_hosts(0, |_, fabric| async move {
        let host = start_fresh_host(&fabric, 0, memory_limited_options(2)).await;
        let asked = BootstrapRequest { shards: Some(1), replicas: 1, ..bootstrap_request(&[0]) };
        host.node.admin().init_cluster(asked, Instant::now() + PATIENCE).await.expect("it is free");
        let set = host.node.settings().set_eviction_policy(EvictionPolicy::AllKeysLru, Instant::now() + PATIENCE).await;
        set.expect("it understands it");
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        let most = usize::try_from(BYTES_MAX / 2).expect("a small number") / VALUE_BYTES;
        let ask = async |name: &str, words: Vec<Bytes>| {
            let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is listed");
            let mut calls = vec![
                host.node.commands().validate_call(Database::ZERO, operation, words).expect("the words are right"),
            ];
            let deadline = Instant::now() + PATIENCE;
            host.node.keys().run_calls(&mut calls, ReadConsistency::default(), deadline).await
        };
        let check_bound = async |name: &str| {
            let mut pushed = 0;
            let refused = loop {
                match ask("RPUSH", vec![name.to_owned().into(), value.clone()]).await {
                    Ok(_) => pushed += 1,
                    Err(error) => break error,
                }
            };
            assert!(matches!(refused, RequestError::NotApplied(RequestRefusal::KeyFull { .. })));
            assert!((most / 5..=most / 4).contains(&pushed), "{pushed} of {most}");
        };
        // There would be room.
        check_bound("early").await;
        let script = "return redis.call('RPUSH', KEYS[1], ARGV[1])";
        let words = vec![script.into(), "1".into(), "early".into(), value.clone()];
        let response = ask("EVAL", words).await.expect("it is answered");
        let response = format!("{response:?}");
        assert!(response.contains("OutOfMemory") && response.contains("a key may not grow past"), "{response}");
        for number in 0..2 * most {
            put(&host, &format!("key {number}"), value.clone(), None).await.expect("room is made");
        }
        check_bound("list").await;
        // All else goes on.
        put(&host, "other", value.clone(), None).await.expect("room is made");
        ask("RPOP", vec!["list".into()]).await.expect("it shrinks");
        ask("RPUSH", vec!["list".into(), value]).await.expect("it may grow again");
    });
}

#[test]
fn no_write_is_refused_once_eviction_is_enabled() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_fresh_host(&fabric, host, memory_limited_options(2)).await);
        }
        bootstrap_with_policy(&hosts, EvictionPolicy::NoEviction).await;
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        let mut number = 0;
        while put(&hosts[0], &format!("key {number}"), value.clone(), None).await.is_ok() {
            number += 1;
        }
        let set =
            hosts[1].node.settings().set_eviction_policy(EvictionPolicy::AllKeysLfu, Instant::now() + PATIENCE).await;
        assert!(set.expect("all understand it"));
        for number in 0..20 {
            let put = put(&hosts[number % 3], &format!("new {number}"), value.clone(), None).await;
            put.expect("room is made");
        }
    });
}

#[test]
fn first_evictions_spare_the_keys_that_were_read_before_there_was_a_policy() {
    for policy in [EvictionPolicy::AllKeysLru, EvictionPolicy::AllKeysLfu, EvictionPolicy::AllKeysS3Fifo] {
        with_hosts(0, move |mut hosts, fabric| async move {
            for host in 0..3 {
                hosts.push(start_fresh_host(&fabric, host, memory_limited_options(1)).await);
            }
            bootstrap_with_policy(&hosts, EvictionPolicy::NoEviction).await;
            let value = Bytes::from(vec![7; VALUE_BYTES]);
            let mut names = Vec::new();
            while put(&hosts[0], &format!("key {}", names.len()), value.clone(), None).await.is_ok() {
                names.push(format!("key {}", names.len()));
            }
            // All keys were read at some time. Those in use are read by leaders and followers.
            for name in &names {
                get_value(&hosts[0], name).await;
            }
            sleep(Duration::from_secs(2)).await;
            for (name, host) in names.iter().step_by(8).zip(hosts.iter().cycle()) {
                let key = Key::try_from(Bytes::from(name.clone())).expect("the key is short");
                let stale = ReadConsistency::Stale { max_staleness: None, min_applied: None };
                host.node.keys().get(key, stale, Instant::now() + PATIENCE).await.expect("it has a replica");
            }
            sleep(Duration::from_secs(2)).await;

            let set = hosts[1].node.settings().set_eviction_policy(policy, Instant::now() + PATIENCE).await;
            assert!(set.expect("all understand it"));
            for number in 0..16 {
                put(&hosts[0], &format!("new {number}"), value.clone(), None).await.expect("room is made");
            }
            sleep(Duration::from_secs(2)).await;
            assert!(0 < hosts[0].node.status().removed_key_counts().evicted);
            for name in names.iter().step_by(8) {
                assert!(get_value(&hosts[0], name).await.is_some(), "{policy} has evicted {name}, which is in use");
            }
            assert_replicas_equal(&hosts).await;
        });
    }
}

#[derive(Clone, Debug, PartialEq)]
enum ExpectedKeyState {
    Gone,
    Stored { value: Bytes, may_go: bool },
}

/// Writes and reads, while nodes crash and leaders change: whatever was acknowledged is there, but for what may be
/// evicted, which does not come back.
fn check_random_run(seed: u64, policy: EvictionPolicy) {
    println!("{policy}, seed {seed}");
    with_seeded_hosts(seed, 0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_fresh_host(&fabric, host, memory_limited_options(2)).await);
        }
        bootstrap_with_policy(&hosts, policy).await;
        let mut random = StdRng::seed_from_u64(seed);
        let mut known = BTreeMap::new();
        for step in 0..500 {
            let host = &hosts[random.random_range(0..3)];
            // Some are used more than others.
            let most = random.random_range(1..=200);
            let name = format!("key {}", random.random_range(0..most));
            if random.random_bool(0.5) {
                let value = Bytes::from(vec![random.random(); random.random_range(1..2 * VALUE_BYTES)]);
                // Ten keys have none: they fit.
                let ttl = (name.len() != 5).then_some(3_600_000);
                while let Err(error) = put(host, &name, value.clone(), ttl).await {
                    // Its leader has just crashed: the same again does no harm.
                    assert!(matches!(error, RequestError::Unknown(_)), "{error}");
                }
                let may_go = policy.evicts_all_keys() || ttl.is_some();
                known.insert(name, ExpectedKeyState::Stored { value, may_go });
            } else {
                let read = get_value(host, &name).await;
                match (known.get(&name), read) {
                    (Some(ExpectedKeyState::Stored { value, .. }), Some(read)) => assert_eq!(*value, read),
                    (Some(ExpectedKeyState::Stored { may_go, .. }), None) => {
                        assert!(*may_go, "{name} is lost at step {step}");
                        known.insert(name, ExpectedKeyState::Gone);
                    }
                    (None | Some(ExpectedKeyState::Gone), read) => assert_eq!(read, None, "{name} came back"),
                }
            }
            sleep(Duration::from_millis(20)).await;
            if random.random_ratio(1, 60) {
                let host = random.random_range(0..3);
                let disk = hosts.remove(host).crash().await;
                let again =
                    start_host_with_options(&fabric, host, disk, &host_address(host), memory_limited_options(2)).await;
                hosts.insert(host, again.expect("it starts again"));
            } else if random.random_ratio(1, 40) {
                let (shard, to) = (random.random_range(1..=SHARDS), random.random_range(1..=3));
                let deadline = Instant::now() + Duration::from_secs(1);
                let asked = hosts[0].node.admin().transfer_leader(ShardId(shard), NodeId(to), deadline);
                // Who is behind, or has just started, takes it another time.
                drop(asked.await);
            }
        }
        assert_replicas_equal(&hosts).await;
        assert!(hosts.iter().all(|host| state_bytes(host) <= BYTES_MAX / 2 + BYTES_MAX / 10));
        let gone = known.values().filter(|it| **it == ExpectedKeyState::Gone).count();
        assert!(0 < gone, "nothing was evicted");
    });
}

#[test]
#[ignore = "slow"]
fn acknowledged_writes_are_lost_only_to_eviction_despite_crashes() {
    check_random_run(1, EvictionPolicy::AllKeysLfu);
    check_random_run(2, EvictionPolicy::VolatileLru);
    check_random_run(3, EvictionPolicy::VolatileS3Fifo);
}
