//! Nodes that are full make room instead of refusing writes.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Key, NodeId, ShardId, TtlMs, Value};
use steadfast_state::commands::Operation;
use steadfast_state::entry::eviction::Policy;
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use tokio::time::{Instant, sleep};

use super::{
    Host, Oddity, PATIENCE, address, get, request, start_new, start_odd, with_hosts, with_hosts_of,
};
use crate::node::api::{Consistency, InitRequest, Refusal, RequestError};

const BYTES_MAX: u64 = 400_000;
const VALUE_BYTES: usize = 4_000;
const SHARDS: u32 = 2;

pub(super) async fn put(
    host: &Host,
    name: &str,
    value: Bytes,
    ttl: Option<u64>,
) -> Result<(), RequestError> {
    let key = Key::try_from(Bytes::from(name.to_owned())).expect("the key is short");
    let value = Value::try_from(value).expect("the value is short");
    let put = WriteRequest::from(KeyCommand::Put { key, value, ttl: ttl.map(TtlMs) });
    host.node.write(put, Instant::now() + PATIENCE).await.map(drop)
}

fn bytes(host: &Host) -> u64 {
    host.node.status().shards.iter().map(|it| it.bytes).sum()
}

pub(super) fn odd(part: u64) -> Oddity {
    Oddity { memory_bytes_max: Some(BYTES_MAX / part), ..Oddity::default() }
}

pub(super) async fn found(hosts: &[Host], policy: Policy) {
    let asked = InitRequest { shards: SHARDS, ..request(&[0, 1, 2]) };
    hosts[0].node.init(asked, Instant::now() + PATIENCE).await.expect("all are free");
    let set = hosts[1].node.set_eviction(policy, Instant::now() + PATIENCE).await;
    assert_eq!(set.expect("all understand it"), policy != Policy::NoEviction);
    sleep(Duration::from_secs(1)).await;
}

/// Checks that the replicas of each shard are equal, once they have all that was written.
pub(super) async fn check_equal(hosts: &[Host]) {
    sleep(Duration::from_secs(5)).await;
    for shard in 1..=SHARDS {
        let mut hashes = Vec::new();
        for host in hosts {
            hashes.push(host.node.hash(ShardId(shard)).await.expect("each has all"));
        }
        assert!(hashes.windows(2).all(|pair| pair[0] == pair[1]), "{hashes:?}");
    }
}

#[test]
fn three_times_what_fits_is_taken_and_what_is_read_stays() {
    with_hosts(0, |mut hosts, fabric| async move {
        // The third node has less memory than the others, which lead for it.
        for (host, part) in [1, 1, 2].into_iter().enumerate() {
            hosts.push(start_new(&fabric, host, odd(part)).await);
        }
        found(&hosts, Policy::AllKeysLfu).await;
        let all = 3 * usize::try_from(BYTES_MAX).expect("a small number") / VALUE_BYTES;
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        for number in 0..all {
            let put = put(&hosts[number % 3], &format!("key {number}"), value.clone(), None).await;
            put.unwrap_or_else(|error| panic!("{number}: {error}"));
            // Five keys are read again and again.
            get(&hosts[0], &format!("key {}", number % 5)).await;
            sleep(Duration::from_millis(60)).await;
        }
        for host in &hosts {
            let most = host.node.memory_bytes_max().expect("it has a bound");
            assert!(bytes(host) <= most + most / 10, "{} of {most}", bytes(host));
            assert!(0 < host.node.removed().evicted);
        }
        let fullest = bytes(&hosts[2]);
        assert!(BYTES_MAX / 2 * 8 / 10 < fullest, "{fullest}: more went than had to");
        for number in 0..5 {
            let left = get(&hosts[0], &format!("key {number}")).await;
            assert!(left.is_some(), "{number} was used and went");
        }
        check_equal(&hosts).await;

        // One key is not worth a quarter of them.
        let huge = put(&hosts[0], "huge", vec![7; 350_000].into(), None).await;
        assert!(matches!(huge, Err(RequestError::NotApplied(Refusal::KeyFull { .. }))));
        // And back: nothing more goes.
        let set = hosts[0].node.set_eviction(Policy::NoEviction, Instant::now() + PATIENCE).await;
        assert!(set.expect("all understand it"));
        sleep(Duration::from_secs(5)).await;
        let evicted = || hosts.iter().map(|host| host.node.removed().evicted).sum::<u64>();
        let before = evicted();
        for number in 0..100 {
            match put(&hosts[0], &format!("more {number}"), value.clone(), None).await {
                Ok(()) | Err(RequestError::NotApplied(Refusal::MemoryFull { .. })) => {}
                Err(error) => panic!("{error}"),
            }
        }
        assert_eq!(evicted(), before);
    });
}

#[test]
fn a_list_that_grows_by_little_and_little_does_not_empty_the_cache() {
    with_hosts(0, |_, fabric| async move {
        let host = start_new(&fabric, 0, odd(2)).await;
        let asked = InitRequest { shards: 1, replicas: 1, ..request(&[0]) };
        host.node.init(asked, Instant::now() + PATIENCE).await.expect("it is free");
        let set = host.node.set_eviction(Policy::AllKeysLru, Instant::now() + PATIENCE).await;
        set.expect("it understands it");
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        let most = usize::try_from(BYTES_MAX / 2).expect("a small number") / VALUE_BYTES;
        let ask = async |name: &str, words: Vec<Bytes>| {
            let (operation, _) = Operation::named(name.as_bytes()).expect("it is listed");
            let mut calls = vec![host.node.call(operation, words).expect("the words are right")];
            let deadline = Instant::now() + PATIENCE;
            host.node.run(&mut calls, Consistency::default(), deadline).await
        };
        let check_bound = async |name: &str| {
            let mut pushed = 0;
            let refused = loop {
                match ask("RPUSH", vec![name.to_owned().into(), value.clone()]).await {
                    Ok(_) => pushed += 1,
                    Err(error) => break error,
                }
            };
            assert!(matches!(refused, RequestError::NotApplied(Refusal::KeyFull { .. })));
            assert!((most / 5..=most / 4).contains(&pushed), "{pushed} of {most}");
        };
        // There would be room.
        check_bound("early").await;
        let script = "return redis.call('RPUSH', KEYS[1], ARGV[1])";
        let words = vec![script.into(), "1".into(), "early".into(), value.clone()];
        let answer = ask("EVAL", words).await.expect("it is answered");
        let answer = format!("{answer:?}");
        assert!(answer.contains("OutOfMemory, message: \"a key may not grow past"), "{answer}");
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
fn no_write_is_refused_once_the_policy_has_changed() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_new(&fabric, host, odd(2)).await);
        }
        found(&hosts, Policy::NoEviction).await;
        let value = Bytes::from(vec![7; VALUE_BYTES]);
        let mut number = 0;
        while put(&hosts[0], &format!("key {number}"), value.clone(), None).await.is_ok() {
            number += 1;
        }
        let set = hosts[1].node.set_eviction(Policy::AllKeysLfu, Instant::now() + PATIENCE).await;
        assert!(set.expect("all understand it"));
        for number in 0..20 {
            let put = put(&hosts[number % 3], &format!("new {number}"), value.clone(), None).await;
            put.expect("room is made");
        }
    });
}

/// What a client knows of a key.
#[derive(Clone, Debug, PartialEq)]
enum Known {
    Gone,
    Stored { value: Bytes, may_go: bool },
}

/// Writes and reads, while nodes crash and leaders change: whatever was acknowledged is there, but for what may be
/// evicted, which does not come back.
fn check_random_run(seed: u64, policy: Policy) {
    println!("{policy}, seed {seed}");
    with_hosts_of(seed, 0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_new(&fabric, host, odd(2)).await);
        }
        found(&hosts, policy).await;
        let mut random = StdRng::seed_from_u64(seed);
        let mut known = BTreeMap::new();
        for step in 0..500 {
            let host = &hosts[random.random_range(0..3)];
            // Some are used more than others.
            let most = random.random_range(1..=200);
            let name = format!("key {}", random.random_range(0..most));
            if random.random_bool(0.5) {
                let value =
                    Bytes::from(vec![random.random(); random.random_range(1..2 * VALUE_BYTES)]);
                // Ten keys have none: they fit.
                let ttl = (name.len() != 5).then_some(3_600_000);
                while let Err(error) = put(host, &name, value.clone(), ttl).await {
                    // Its leader has just crashed: the same again does no harm.
                    assert!(matches!(error, RequestError::Unknown(_)), "{error}");
                }
                let may_go = policy.takes_all() || ttl.is_some();
                known.insert(name, Known::Stored { value, may_go });
            } else {
                let read = get(host, &name).await;
                match (known.get(&name), read) {
                    (Some(Known::Stored { value, .. }), Some(read)) => assert_eq!(*value, read),
                    (Some(Known::Stored { may_go, .. }), None) => {
                        assert!(*may_go, "{name} is lost at step {step}");
                        known.insert(name, Known::Gone);
                    }
                    (None | Some(Known::Gone), read) => assert_eq!(read, None, "{name} came back"),
                }
            }
            sleep(Duration::from_millis(20)).await;
            if random.random_ratio(1, 60) {
                let host = random.random_range(0..3);
                let disk = hosts.remove(host).stop().await;
                let again = start_odd(&fabric, host, disk, &address(host), odd(2)).await;
                hosts.insert(host, again.expect("it starts again"));
            } else if random.random_ratio(1, 40) {
                let (shard, to) = (random.random_range(1..=SHARDS), random.random_range(1..=3));
                let deadline = Instant::now() + Duration::from_secs(1);
                let asked = hosts[0].node.transfer_leader(ShardId(shard), NodeId(to), deadline);
                // Who is behind, or has just started, takes it another time.
                drop(asked.await);
            }
        }
        check_equal(&hosts).await;
        assert!(hosts.iter().all(|host| bytes(host) <= BYTES_MAX / 2 + BYTES_MAX / 10));
        let gone = known.values().filter(|it| **it == Known::Gone).count();
        assert!(0 < gone, "nothing was evicted");
    });
}

#[test]
fn what_was_acknowledged_goes_by_eviction_alone_whoever_crashes() {
    check_random_run(1, Policy::AllKeysLfu);
    check_random_run(2, Policy::VolatileLru);
    check_random_run(3, Policy::VolatileS3Fifo);
}
