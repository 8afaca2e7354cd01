//! Each way to read a key counts as a use of it, and as one hit or miss; each way to inspect it does not.

use std::time::Duration;

use steadfast_codec::types::{Database, Key};
use steadfast_raft::node::api::ReadConsistency;
use steadfast_state::entry::call::LookupMode::{NoTouch, Normal, Probe};
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::keyspace::access_stats::key_hash;
use steadfast_state::keyspace::lookups::HitCounts;
use tokio::time::{Instant, sleep};

use super::cross_shard::parse;
use super::eviction::{assert_replicas_equal, bootstrap_with_policy, memory_limited_options, put};
use super::{PATIENCE, SimHost, start_fresh_host, with_hosts};

const STALE: ReadConsistency = ReadConsistency::Stale { max_staleness: None, min_applied: None };
const FRESH: ReadConsistency = ReadConsistency::Linearizable;
const GET: &str = "return {redis.call('GET', KEYS[1]), redis.call('GET', KEYS[2])}";

/// Returns the replicated count of a key's uses.
fn uses_of(host: &SimHost, name: &str) -> u8 {
    let key = Key::new(Database::ZERO, name.to_owned().into()).expect("it is short");
    let of_shard = |shard: &steadfast_raft::replica::Shard| {
        let state = &shard.read_applied_state().state;
        state.get(&key).is_ok().then(|| state.keyspace().access_stats().estimate(key_hash(name.as_bytes())))
    };
    host.node.local_data_shards().iter().find_map(of_shard).expect("some shard owns it")
}

#[test]
fn reads_count_once_by_whichever_way_and_node_they_come() {
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            hosts.push(start_fresh_host(&fabric, host, memory_limited_options(1)).await);
        }
        bootstrap_with_policy(&hosts, EvictionPolicy::AllKeysLfu).await;
        for number in 0..3 {
            put(&hosts[0], &format!("ballast {number}"), vec![7; 80_000].into(), None).await.expect("there is room");
        }
        // `{a}` and `{b}` lie on different shards. Only `KEY` exists.
        let ways: [(&[&str], _, _, _); 12] = [
            (&["MGET", "KEY", "{a}"], FRESH, Normal, (1, 1, 1)),
            (&["MGET", "KEY", "{b}"], FRESH, Normal, (1, 1, 1)),
            (&["MGET", "KEY", "{a}"], STALE, Normal, (1, 1, 1)),
            (&["EVAL", GET, "2", "KEY", "{a}"], FRESH, Normal, (1, 1, 1)),
            (&["EVAL", GET, "2", "KEY", "{b}"], FRESH, Normal, (1, 1, 1)),
            (&["LCS", "KEY", "{b}"], FRESH, Normal, (1, 1, 1)),
            (&["SETNX", "KEY", "other"], FRESH, Normal, (1, 0, 0)),
            (&["HGETALL", "{a}"], FRESH, Normal, (0, 0, 1)),
            (&["GET", "KEY"], FRESH, Probe, (0, 0, 0)),
            (&["TTL", "KEY"], FRESH, Normal, (0, 1, 0)),
            (&["GET", "KEY"], FRESH, NoTouch, (0, 1, 0)),
            (&["EVAL", GET, "2", "KEY", "{a}"], FRESH, NoTouch, (0, 1, 1)),
        ];
        for (number, host) in hosts.iter().enumerate() {
            for (way, (words, consistency, lookup_mode, expected)) in ways.into_iter().enumerate() {
                let key = format!("{{a}}{number}:{way}");
                put(host, &key, "value".into(), None).await.expect("there is room");
                sleep(Duration::from_secs(1)).await;
                let before = uses_of(host, &key);
                hosts.iter().for_each(|it| it.node.hits().reset());
                let words: Vec<_> = words.iter().map(|word| if *word == "KEY" { &key[..] } else { word }).collect();
                let mut calls = vec![parse(host, &words)];
                calls[0].lookup_mode = lookup_mode;
                host.node.keys().run_calls(&mut calls, consistency, Instant::now() + PATIENCE).await.expect("it runs");
                sleep(Duration::from_secs(3)).await;
                let HitCounts { hits, misses } = hosts.iter().map(|it| it.node.hits().get()).sum();
                assert_eq!((uses_of(host, &key) - before, hits, misses), expected, "{words:?} at node {number}");
                if words[0] == "MGET" {
                    assert_eq!(host.node.hits().get(), HitCounts { hits, misses }, "the client's node counts a read");
                }
            }
        }
        assert_replicas_equal(&hosts).await;
    });
}
