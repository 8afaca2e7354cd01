//! A broken link, a shard without a majority or a slow script delays only what needs it.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use steadfast_codec::limits::ScriptLimits;
use steadfast_codec::types::{Key, Revision, ShardId};
use steadfast_raft::node::api::{FreshnessGuarantee, ReadConsistency};
use steadfast_state::entry::call::RedisReply;
use tokio::time::{Instant, sleep};

use super::cross_shard::{bootstrap, call, count, hosts_of, is_anything_prepared, isolate, leader_of, shard_of};
use super::{SimHost, SimHostOptions, start_fresh_hosts, with_hosts, with_seeded_hosts};

const SECOND: Duration = Duration::from_secs(1);

async fn wait_until(is_so: impl Fn() -> bool) {
    while !is_so() {
        sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn broken_link_moves_all_leaders_to_the_node_that_reaches_both_ends() {
    with_hosts(3, |hosts, fabric| async move {
        let keys = bootstrap(&hosts).await;
        let coordinator = leader_of(&hosts, ShardId::META);
        fabric.partition(&format!("m{coordinator}"), &format!("m{}", (coordinator + 1) % 3));
        sleep(15 * SECOND).await;
        for host in &hosts {
            count(host, &keys).await.expect("every shard's leader is within reach");
        }
        fabric.heal_all();
        sleep(30 * SECOND).await;
        let leads = |host| (0..=6).any(|shard| leader_of(&hosts, ShardId(shard)) == host);
        assert!((0..3).all(leads), "leaders are spread again");
    });
}

#[test]
fn healthy_shards_go_on_after_two_election_timeouts_when_another_loses_its_majority_during_a_commit() {
    with_hosts(5, |hosts, fabric| async move {
        let keys = bootstrap(&hosts).await;
        sleep(20 * SECOND).await;
        let coordinator = leader_of(&hosts, ShardId::META);
        let followers = |shard| {
            let mut followers = hosts_of(&hosts, shard);
            followers.retain(|host| *host != leader_of(&hosts, shard));
            followers
        };
        let lost = (1..=6).map(ShardId).find(|it| !followers(*it).contains(&coordinator)).expect("there is one");
        let hung = followers(lost);
        let is_healthy = |shard| {
            !hung.contains(&leader_of(&hosts, shard)) && !hung.iter().all(|it| hosts_of(&hosts, shard).contains(it))
        };
        let healthy: Vec<_> = keys.into_iter().filter(|key| is_healthy(shard_of(&hosts, key))).collect();
        assert!(1 < healthy.len(), "{healthy:?}");
        let doomed = [healthy[0], keys[lost.0 as usize - 1]];
        hung.iter().for_each(|host| isolate(&fabric, 5, *host));
        let others = async {
            sleep(Duration::from_millis(20)).await;
            let began = Instant::now();
            count(&hosts[coordinator], &healthy).await.expect("their shards have majorities");
            began.elapsed()
        };
        let (failed, took) = join(count(&hosts[coordinator], &doomed), others).await;
        assert!(failed.is_err() && took < Duration::from_millis(1_200), "{failed:?} {took:?}");
    });
}

#[test]
fn stale_read_of_a_locked_key_without_a_majority_is_as_old_as_it_says() {
    with_hosts(3, |hosts, fabric| async move {
        let keys = bootstrap(&hosts).await;
        count(&hosts[0], &keys).await.expect("all are up");
        sleep(3 * SECOND).await;
        let (shard, key) = (shard_of(&hosts, keys[0]), Key::try_from(Bytes::from(keys[0])).expect("it is short"));
        let reader: &SimHost = &hosts[leader_of(&hosts, shard)];
        let replica = reader.node.inner.replicas.get(shard).expect("it leads");
        let cut_off = async {
            wait_until(|| !replica.prepared_parts().is_empty()).await;
            (0..3).for_each(|host| isolate(&fabric, 3, host));
            Instant::now()
        };
        let (_, locked_at) = join(count(reader, &keys), cut_off).await;
        let read = async |min_applied| {
            let stale = ReadConsistency::Stale { max_staleness: None, min_applied };
            reader.node.keys().get(key.clone(), stale, Instant::now() + SECOND).await
        };
        let response = read(None).await.expect("it needs no majority");
        let FreshnessGuarantee::Stale { staleness } = response.guarantee else { panic!("{response:?}") };
        assert!(locked_at.elapsed() <= staleness && is_anything_prepared([reader]), "{staleness:?}");
        let found = response.body.expect("it was written");
        assert_eq!(found.string_value().map(|it| it.as_bytes()), Some(&b"1"[..]));
        let of_commit = Revision(found.revision.0 + 1);
        assert!(response.header.applied < of_commit, "the response promises no write that it lacks");
        read(Some(of_commit)).await.expect_err("the write with that revision is not applied here");
    });
}

#[test]
fn slow_scripts_write_once_and_read_only_ones_log_no_second_run() {
    with_hosts(0, |_, fabric| async move {
        let script_limits = Some(ScriptLimits { brief_time_max: Duration::ZERO, ..ScriptLimits::DEFAULT });
        let hosts = start_fresh_hosts(&fabric, 5, SimHostOptions { script_limits, ..SimHostOptions::default() }).await;
        let keys = bootstrap(&hosts).await;
        let add = "redis.call('INCR', KEYS[1]) return redis.call('INCR', KEYS[2])";
        let sum = "return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])";
        for pair in [["{a}1", "{a}2"], [keys[0], keys[1]], [keys[2], keys[3]], [keys[4], keys[5]]] {
            let run = async |name, text| call(&hosts[1], &[name, text, "2", pair[0], pair[1]]).await;
            assert!(join_all([run("EVAL", add), run("EVAL", add)]).await.contains(&Ok(RedisReply::Integer(2))));
            let replicas = &hosts[leader_of(&hosts, shard_of(&hosts, pair[0]))].node.inner.replicas;
            let position = || replicas.get(shard_of(&hosts, pair[0]))?.read_applied_state().position;
            let before = position().expect("it has entries").index;
            assert_eq!(run("EVAL_RO", sum).await, Ok(RedisReply::Integer(4)));
            assert!(position().is_some_and(|it| it.index <= before + 1), "only the brief run may be logged");
        }
    });
}

#[test]
fn late_shard_logs_no_part_of_a_commit_whose_other_holds_have_lapsed() {
    with_hosts(3, |hosts, _| async move {
        let keys = bootstrap(&hosts).await;
        sleep(20 * SECOND).await;
        let (host, keys) = (&hosts[leader_of(&hosts, ShardId::META)], &keys[..2]);
        count(host, keys).await.expect("all are up");
        sleep(SECOND).await;
        let shard = shard_of(&hosts, keys[0]);
        let late = hosts[leader_of(&hosts, shard)].node.inner.replicas.get(shard).expect("it leads");
        let (_hold, before) = late.hold(SECOND / 3, Instant::now() + SECOND).await.expect("it is idle");
        assert_eq!(count(host, keys).await, Ok(vec![RedisReply::Integer(2); 2]));
        wait_until(|| !is_anything_prepared(&hosts)).await;
        let [before, after] = [before.position, late.read_applied_state().position].map(|it| it.unwrap().index);
        assert!(after < before + 4, "a part takes two entries, and {} were logged", after - before);
    });
}

// See docs/reference/known-faults.md. The first seed that shows the fault ends the test.
//
// A commit crosses the lossy links once for each of its steps: the last commit's finish, the hold, calls to the leader's
// workspace, the prepare, and the decision if that node coordinates. One retransmission outlasts a first hold, and the
// batch starts again. So the write often ends only when the node has handed over its last shard, over the same links.
#[test]
#[should_panic(expected = "a write across shards has waited over 3 s")]
fn known_fault_write_across_shards_is_slow_beside_a_node_that_loses_packets() {
    for seed in 1..=60_u64 {
        with_seeded_hosts(seed, 3, move |hosts, fabric| async move {
            let keys = bootstrap(&hosts).await;
            sleep(7 * SECOND).await;
            let lossy = usize::try_from(seed % 3).unwrap();
            let share = if seed.is_multiple_of(2) { 0.15 } else { 0.3 };
            for other in [1, 2].map(|offset| format!("m{}", (lossy + offset) % 3)) {
                fabric.set_link_loss(&format!("m{lossy}"), &other, share);
                fabric.set_link_loss(&other, &format!("m{lossy}"), share);
            }
            let until = Instant::now() + 7 * SECOND;
            while Instant::now() < until {
                let began = Instant::now();
                while count(&hosts[(lossy + 1) % 3], &keys).await.is_err() && began.elapsed() <= 3 * SECOND {
                    sleep(SECOND / 10).await;
                }
                assert!(began.elapsed() <= 3 * SECOND, "a write across shards has waited over 3 s with seed {seed}");
                sleep(SECOND / 10).await;
            }
        });
    }
}
