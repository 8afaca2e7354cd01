//! Requests across shards take effect whole and once, whichever node fails at whichever step.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use steadfast_codec::types::{Database, NodeId, ShardId, Slot};
use steadfast_raft::node::api::{InflightLimitKind, ReadConsistency, RequestError, RequestRefusal};
use steadfast_sim::net::SimNetwork;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use tokio::time::{Instant, sleep};

use super::{SimHost, SimHostOptions, start_fresh_host, with_seeded_hosts};

const TIMEOUT: Duration = Duration::from_secs(4);
/// Counts in a key that it declares, and in two that it does not.
const COUNT_BY_SCRIPT: &str =
    "redis.call('INCR', ARGV[1]) redis.call('INCR', ARGV[2]) return redis.call('INCR', KEYS[1])";

pub(super) fn parse(host: &SimHost, words: &[&str]) -> RedisCall {
    let args = words[1..].iter().map(|word| Bytes::from(word.to_string())).collect();
    host.node.commands().parse_call(Database::ZERO, words[0].as_bytes(), args).expect("it is valid")
}

pub(super) async fn call(host: &SimHost, words: &[&str]) -> Result<RedisReply, RequestError> {
    let (mut calls, deadline) = (vec![parse(host, words)], Instant::now() + TIMEOUT);
    Ok(host.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?.body.remove(0))
}

/// Increments keys in a transaction, and returns the sums.
pub(super) async fn count(host: &SimHost, keys: &[&str]) -> Result<Vec<RedisReply>, RequestError> {
    let calls = keys.iter().map(|key| parse(host, &["INCR", key])).collect();
    Ok(host
        .node
        .keys()
        .exec_transaction(Vec::new(), calls, Instant::now() + TIMEOUT)
        .await?
        .into_call_replies()
        .expect("nothing is watched"))
}

/// Bootstraps six shards, and returns a key of each.
pub(super) async fn bootstrap(hosts: &[SimHost]) -> [&'static str; 6] {
    hosts[0].bootstrap(&Vec::from_iter(0..hosts.len())).await.expect("all are free");
    while hosts.iter().any(|host| !host.node.inner.ctx.routing_table().cluster_map().has_supported_release()) {
        sleep(Duration::from_millis(50)).await;
    }
    let keys = ["k2", "b", "c", "g", "d", "a", "k3", "k4", "k5", "k6", "k7", "k8", "k9", "e", "f", "h"];
    std::array::from_fn(|index| {
        *keys.iter().find(|key| shard_of(hosts, key).0 as usize == index + 1).expect("one is there")
    })
}

pub(super) fn shard_of(hosts: &[SimHost], key: &str) -> ShardId {
    hosts[0].node.commands().slot_to_shard_fn()(Slot::for_key_bytes(key.as_bytes())).expect("the map is known")
}

pub(super) fn leader_of(hosts: &[SimHost], shard: ShardId) -> usize {
    let leads = |host: &SimHost| host.node.inner.replicas.get(shard).is_some_and(|it| it.is_leader());
    hosts.iter().position(leads).expect("it has one")
}

pub(super) fn hosts_of(hosts: &[SimHost], shard: ShardId) -> Vec<usize> {
    let replicas = hosts[0].node.inner.ctx.routing_table().cluster_map().current_and_pending_replicas(shard);
    let has = |node: NodeId| replicas.iter().any(|replica| replica.node() == node);
    (0..hosts.len()).filter(|host| has(hosts[*host].node.inner.ctx.node_id())).collect()
}

pub(super) fn isolate(fabric: &SimNetwork, hosts: usize, host: usize) {
    (0..hosts).filter(|it| *it != host).for_each(|it| fabric.partition(&format!("m{host}"), &format!("m{it}")));
}

pub(super) fn is_anything_prepared<'a>(hosts: impl IntoIterator<Item = &'a SimHost>) -> bool {
    hosts.into_iter().flat_map(|host| host.node.inner.replicas.all()).any(|shard| !shard.prepared_parts().is_empty())
}

fn number(reply: &RedisReply) -> usize {
    if let RedisReply::Integer(number) = reply {
        usize::try_from(*number).expect("it counts up")
    } else if let RedisReply::Bytes(text) = reply {
        String::from_utf8_lossy(text).parse().expect("it is a count")
    } else {
        assert_eq!(*reply, RedisReply::Nil);
        0
    }
}

/// Reads keys that are always counted together, and returns their count.
async fn common_count(host: &SimHost, [a, b, c]: [&str; 3]) -> usize {
    let RedisReply::List(values) = call(host, &["MGET", a, b, c]).await.expect("it is read") else { panic!("no list") };
    assert!(values.iter().all(|value| *value == values[0]), "torn: {values:?}");
    number(&values[0])
}

/// Clients count in three shards at one node, and read them in each way, while `fault` strikes.
async fn assert_counts_whole_and_once(host: &SimHost, keys @ [a, b, c]: [&str; 3], fault: impl Future<Output = ()>) {
    let (end, highest) = (Instant::now() + Duration::from_millis(2_500), Cell::new(0));
    let client = async |client: usize| {
        let mut sums = Vec::new();
        while Instant::now() < end {
            let before = highest.get();
            let seen = match client {
                0 | 1 => count(host, &keys).await.map(|sums| number(&sums[client])),
                2 => call(host, &["EVAL", COUNT_BY_SCRIPT, "1", a, b, c]).await.map(|it| number(&it)),
                3 => Ok(common_count(host, keys).await),
                _ => call(host, &["GET", keys[client - 4]]).await.map(|it| number(&it)),
            };
            sums.push(seen.expect("a failover is a pause"));
            assert!(before <= sums[sums.len() - 1], "client {client} saw {sums:?} after {before}");
            highest.set(highest.get().max(sums[sums.len() - 1]));
            // Few rounds are enough once the fault is past.
            sleep(Duration::from_millis(if end < Instant::now() + Duration::from_millis(2_300) { 500 } else { 1 }))
                .await;
        }
        sums
    };
    let (sums, ()) = tokio::join!(join_all((0..7).map(client)), fault);
    let mut sums = sums[..3].concat();
    sums.sort_unstable();
    assert!(sums.iter().copied().eq(1..=sums.len()), "{sums:?}");
    assert_eq!(common_count(host, keys).await, sums.len());
}

/// A commit takes about 60 ms here, and each round moves the fault by 7 ms through it. Five nodes have remote workspaces.
fn assert_fault_is_a_pause(fault: impl AsyncFn(&[SimHost], &SimNetwork, usize) + Copy) {
    let first = steadfast_sim::test_seed();
    for round in first..first + steadfast_sim::test_rounds(8) {
        with_seeded_hosts(round, if round % 4 == 0 { 5 } else { 3 }, |hosts, fabric| async move {
            let [a, b, c, ..] = bootstrap(&hosts).await;
            let coordinator = leader_of(&hosts, ShardId::META);
            let participant =
                [a, b, c].map(|key| leader_of(&hosts, shard_of(&hosts, key))).into_iter().find(|it| *it != coordinator);
            let victim = participant.filter(|_| round % 3 == 0).unwrap_or(coordinator);
            fabric.set_latency(Duration::from_millis(4), Duration::from_millis(6));
            let strike = async {
                sleep(Duration::from_millis(20 + round * 7 % 127)).await;
                fault(&hosts, &fabric, victim).await;
            };
            assert_counts_whole_and_once(&hosts[(victim + 1) % hosts.len()], [a, b, c], strike).await;
        });
    }
}

#[test]
#[ignore = "slow"]
fn transactions_count_whole_and_once_when_a_coordinator_or_participant_dies() {
    assert_fault_is_a_pause(async |hosts, fabric, victim| {
        fabric.crash_host(&format!("m{victim}"));
        hosts[victim].node.stop_without_handover().await;
    });
}

#[test]
#[ignore = "slow"]
fn transactions_count_whole_and_once_when_a_coordinator_or_participant_is_cut_off() {
    assert_fault_is_a_pause(async |hosts, fabric, victim| {
        isolate(fabric, hosts.len(), victim);
        sleep(Duration::from_millis(2_000)).await;
        fabric.heal_all();
    });
}

#[test]
fn a_participant_without_a_quorum_fails_its_transactions_and_no_others() {
    with_seeded_hosts(1, 5, |hosts, fabric| async move {
        let keys = bootstrap(&hosts).await;
        let of_meta = hosts_of(&hosts, ShardId::META);
        let keeps_quorum =
            |voters: &[usize], cut: &[usize]| voters.iter().filter(|it| cut.contains(it)).count() <= voters.len() / 2;
        let pairs = (0..5).flat_map(|a| (0..a).map(move |b| [a, b]));
        let split = |cut: [usize; 2]| {
            let (up, down): (Vec<_>, Vec<_>) =
                keys.iter().partition(|key| keeps_quorum(&hosts_of(&hosts, shard_of(&hosts, key)), &cut));
            Some((cut, [*up.first()?, *up.get(1)?], *down.first()?))
        };
        let voters = hosts[0].node.inner.ctx.routing_table().shard_record(ShardId::META).expect("it is").replicas.len();
        let (cut, [a, b], down) =
            pairs.filter(|cut| keeps_quorum(&of_meta[..voters], cut)).find_map(split).expect("some pair");
        let host = &hosts[(0..5).find(|it| !cut.contains(it)).expect("three are left")];
        cut.iter().for_each(|it| isolate(&fabric, 5, *it));
        let others = async {
            sleep(Duration::from_millis(2_500)).await;
            let started = Instant::now();
            assert_eq!(count(host, &[a, b]).await, Ok(vec![RedisReply::Integer(1); 2]));
            assert!(started.elapsed() < Duration::from_millis(100), "{:?}", started.elapsed());
        };
        let both = [a, down];
        let (refused, ()) = tokio::join!(count(host, &both), others);
        let Err(RequestError::NotApplied(RequestRefusal::NoLeader { shard, .. })) = refused else {
            panic!("{refused:?}")
        };
        assert_eq!(shard, shard_of(&hosts, down));
        fabric.heal_all();
        sleep(Duration::from_secs(3)).await;
        assert_eq!(count(host, &[a, down]).await, Ok([2, 1].map(RedisReply::Integer).into()));
    });
}

#[test]
fn a_full_participant_refuses_the_whole_transaction_and_spares_its_batch() {
    with_seeded_hosts(1, 0, |_, fabric| async move {
        let options = SimHostOptions { memory_bytes_max: Some(64 << 10), ..SimHostOptions::default() };
        let hosts = join_all((0..3).map(|host| start_fresh_host(&fabric, host, options))).await;
        let ([a, b, c, ..], large) = (bootstrap(&hosts).await, "x".repeat(100 << 10));
        let (keys, mset) = ([a, b], ["MSET", a, "7", c, &large]);
        let (first, refused, last) =
            tokio::join!(count(&hosts[0], &keys), call(&hosts[0], &mset), count(&hosts[0], &keys));
        assert!(matches!(refused, Err(RequestError::NotApplied(RequestRefusal::MemoryFull { .. }))), "{refused:?}");
        assert!(first.is_ok() && last.is_ok(), "{first:?} {last:?}");
        assert_eq!(count(&hosts[1], &[a, b, c]).await, Ok([3, 3, 1].map(RedisReply::Integer).into()));
    });
}

#[test]
fn a_node_needs_room_for_the_sum_of_its_parts() {
    with_seeded_hosts(1, 0, |_, fabric| async move {
        let options = SimHostOptions { memory_bytes_max: Some(64 << 10), ..SimHostOptions::default() };
        let hosts = join_all((0..3).map(|host| start_fresh_host(&fabric, host, options))).await;
        let ([a, b, ..], value) = (bootstrap(&hosts).await, "x".repeat(40 << 10));
        let refused = call(&hosts[0], &["MSET", a, &value, b, &value]).await;
        assert!(matches!(refused, Err(RequestError::NotApplied(RequestRefusal::MemoryFull { .. }))), "{refused:?}");
        assert_eq!(call(&hosts[0], &["APPEND", a, &value]).await, Ok(RedisReply::Integer(40 << 10)));
        assert_eq!(call(&hosts[0], &["RENAMENX", a, b]).await, Ok(RedisReply::Integer(1)), "it frees what it takes");
    });
}

#[test]
fn a_full_disk_and_a_vanished_client_leave_no_key_locked() {
    with_seeded_hosts(1, 3, |hosts, fabric| async move {
        let [a, b, c, ..] = bootstrap(&hosts).await;
        fabric.set_latency(Duration::from_millis(4), Duration::from_millis(6));
        for after_ms in (5..80).step_by(10) {
            drop(tokio::time::timeout(Duration::from_millis(after_ms), count(&hosts[1], &[a, b, c])).await);
            common_count(&hosts[2], [a, b, c]).await;
        }
        let before = common_count(&hosts[2], [a, b, c]).await;
        let fill = async {
            while !is_anything_prepared(&hosts) {
                sleep(Duration::from_millis(1)).await;
            }
            hosts.iter().for_each(|host| host.machine.disk.set_free_bytes(0));
        };
        let keys = [a, b, c];
        let (counted, ()) = tokio::join!(count(&hosts[1], &keys), fill);
        assert_eq!(counted, Ok(vec![RedisReply::from_count(before + 1); 3]));
        assert_eq!(common_count(&hosts[2], [a, b, c]).await, before + 1);
    });
}

#[test]
fn changes_for_near_caches_wait_for_prepared_parts_and_need_a_quorum() {
    with_seeded_hosts(1, 5, |hosts, fabric| async move {
        let [a, b, ..] = bootstrap(&hosts).await;
        fabric.set_latency(Duration::from_millis(4), Duration::from_millis(6));
        let changes = async |host: &SimHost, after: Option<&str>| {
            host.node.events().changes_since(Database::ZERO, &Bytes::from(a), after, Instant::now() + TIMEOUT).await
        };
        let start = changes(&hosts[0], None).await.expect("it is served").position;
        let shard = shard_of(&hosts, a);
        let leader = leader_of(&hosts, shard);
        // The commit may be decided from now on. Two of the nodes have no replica of the shard.
        let poll = async {
            let replica = hosts[leader].node.inner.replicas.get(shard).expect("it leads");
            while replica.prepared_parts().is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            join_all(hosts.iter().map(|host| changes(host, Some(&start)))).await
        };
        // The first key's shard decides, and prepares no part.
        let keys = [b, a];
        let (counted, polls) = tokio::join!(count(&hosts[1], &keys), poll);
        counted.expect("it commits");
        for poll in polls {
            assert_eq!(poll.expect("it is served").keys, Some([Bytes::from(a)].into()));
        }
        isolate(&fabric, hosts.len(), leader);
        assert!(matches!(changes(&hosts[leader], Some(&start)).await, Err(RequestRefusal::NoLeader { .. })));
    });
}

#[test]
#[ignore = "slow"]
fn an_endless_script_on_three_shards_changes_nothing_and_holds_nobody() {
    for nodes in [3, 5] {
        with_seeded_hosts(1, nodes, |hosts, _| async move {
            let [a, b, c, ..] = bootstrap(&hosts).await;
            let script = "for _, key in ipairs(ARGV) do redis.call('INCR', key) end while true do end";
            let (script, keys) = (["EVAL", script, "0", a, b, c], [a, b, c]);
            let (ended, counted) = tokio::join!(call(&hosts[0], &script), count(&hosts[1], &keys));
            let why = ended.expect("it has a reply").failure().expect("it fails").to_string();
            assert!(why.contains("ran for more than 5000 ms"), "{why}");
            assert_eq!(counted, Ok(vec![RedisReply::Integer(1); 3]));
            assert_eq!(common_count(&hosts[2], keys).await, 1);
        });
    }
}

#[test]
#[ignore = "slow"]
fn values_larger_than_a_frame_cross_shards_on_nodes_without_their_replicas() {
    with_seeded_hosts(1, 5, |hosts, _| async move {
        let (keys, large) = (bootstrap(&hosts).await, "x".repeat(9 << 20));
        let coordinator = leader_of(&hosts, ShardId::META);
        let is_remote = |key: &&str| !hosts_of(&hosts, shard_of(&hosts, key)).contains(&coordinator);
        let remote = keys.into_iter().find(is_remote).expect("no node has all");
        let (other, host) = (if remote == keys[0] { keys[1] } else { keys[0] }, &hosts[(coordinator + 1) % 5]);
        assert_eq!(call(host, &["MSET", remote, &large, other, "1"]).await, Ok(RedisReply::Done));
        assert_eq!(call(host, &["RENAME", remote, other]).await, Ok(RedisReply::Done));
        assert_eq!(call(host, &["STRLEN", other]).await, Ok(RedisReply::from_count(large.len())));
        assert_eq!(call(host, &["EXISTS", remote, other]).await, Ok(RedisReply::Integer(1)));
    });
}

#[test]
fn writers_of_one_hot_key_share_commits_and_nobody_starves() {
    with_seeded_hosts(1, 3, |hosts, fabric| async move {
        let [hot, other, ..] = bootstrap(&hosts).await;
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(2));
        let end = Instant::now() + Duration::from_millis(300);
        let client = async |client: usize| {
            let (host, mut done) = (&hosts[client % 3], 0);
            while Instant::now() < end {
                match client {
                    0 => call(host, &["INCR", hot]).await.map(drop),
                    1 => call(host, &["GET", hot]).await.map(drop),
                    2 => call(host, &["MGET", hot, other]).await.map(drop),
                    3 => host.node.keys().count_keys(Database::ZERO, end + TIMEOUT).await.map(drop),
                    _ => count(host, &[hot, other]).await.map(drop),
                }
                .expect("it is served");
                done += 1;
            }
            done
        };
        let entries = || {
            hosts[0]
                .node
                .inner
                .replicas
                .get(ShardId::META)
                .and_then(|it| it.leader_position())
                .expect("it is led")
                .index
        };
        let (before, done) = (entries(), join_all((0..20).map(client)).await);
        assert!(done.iter().all(|done| 3 <= *done), "{done:?}");
        assert!(5 * (entries() - before) < done[4..].iter().sum(), "{done:?} in {}", entries() - before);
    });
}

#[test]
fn a_locked_key_is_refused_while_shard_0_cannot_decide_and_served_once_it_can() {
    with_seeded_hosts(1, 3, |hosts, fabric| async move {
        let [a, b, c, ..] = bootstrap(&hosts).await;
        let shards = [a, b, c].map(|key| shard_of(&hosts, key));
        let meta = hosts[leader_of(&hosts, ShardId::META)].node.inner.replicas.get(ShardId::META).expect("it leads");
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(2));
        let stall = async {
            let _held = meta.hold(Duration::from_secs(6), Instant::now() + TIMEOUT).await.expect("it leads");
            sleep(Duration::from_millis(100)).await;
            let (mut read, mut write) = (vec![parse(&hosts[0], &["GET", a])], vec![parse(&hosts[0], &["INCR", b])]);
            for calls in [&mut read, &mut write] {
                let soon = Instant::now() + Duration::from_millis(300);
                let refused =
                    hosts[0].node.keys().run_calls(calls, ReadConsistency::Linearizable, soon).await.map(drop);
                let locked = RequestRefusal::Overloaded { bound: InflightLimitKind::Locks };
                assert_eq!(refused, Err(RequestError::NotApplied(locked)));
            }
            let free =
                (0..).map(|it| format!("free{it}")).find(|key| shard_of(&hosts, key) == shards[0]).expect("some");
            assert_eq!(call(&hosts[0], &["INCR", &free]).await, Ok(RedisReply::Integer(1)));
        };
        let keys = [a, b, c];
        let ((), counted) = tokio::join!(stall, count(&hosts[1], &keys));
        assert_eq!(counted, Ok(vec![RedisReply::Integer(1); 3]));
        assert_eq!(common_count(&hosts[0], keys).await, 1);
    });
}
