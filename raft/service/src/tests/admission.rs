//! Short commands that add much data stay within the nodes' memory, and so do changes of membership.

use std::time::Duration;

use futures_util::future::join_all;
use steadfast_cluster::membership::changes::{MembershipChangeError, MembershipChangeRequest};
use steadfast_codec::limits::COMMIT_HOLD;
use steadfast_raft::node::api::{RequestError, RequestRefusal};
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::failure::FailureKind;
use tokio::time::{Instant, sleep};

use super::cross_shard::{bootstrap, call, leader_of, parse, shard_of};
use super::{PATIENCE, SimHost, SimHostOptions, host_address, start_fresh_host, start_fresh_hosts, with_hosts};

const MIB: u64 = 1 << 20;
/// The offset at which `SETBIT` makes a string of one MiB.
const MIB_OFFSET: &str = "8388607";

fn with_memory_max(mib: u64) -> SimHostOptions {
    SimHostOptions { memory_bytes_max: Some(mib * MIB), has_large_segments: true, ..SimHostOptions::default() }
}

fn data_mib(host: &SimHost) -> u64 {
    host.node.inner.replicas.state_bytes() / MIB
}

fn is_refused_for_memory(result: &Result<RedisReply, RequestError>) -> bool {
    match result {
        Ok(reply) => reply.failed_with(FailureKind::OutOfMemory),
        Err(error) => matches!(error, RequestError::NotApplied(RequestRefusal::MemoryFull { .. })),
    }
}

#[test]
#[ignore = "slow"]
fn concurrent_writes_that_each_fit_do_not_pass_the_limit_together() {
    // Leaders on three nodes do not know what the others have in flight, which a limit this small makes a large part.
    for (prefix, expected) in [("{seen}", 31..=31), ("seen", 31..=56)] {
        with_hosts(0, |_, fabric| {
            let expected = expected.clone();
            async move {
                let hosts = start_fresh_hosts(&fabric, 3, with_memory_max(32)).await;
                bootstrap(&hosts).await;
                let set = async |n: u32| call(&hosts[0], &["SETBIT", &format!("{prefix}{n}"), MIB_OFFSET, "1"]).await;
                let results = join_all((0..120).map(set)).await;
                let stored = results.iter().filter(|it| **it == Ok(RedisReply::Integer(0))).count();
                assert_eq!(results.iter().filter(|it| is_refused_for_memory(it)).count(), 120 - stored);
                assert!(expected.contains(&stored), "{prefix}: {stored}");
            }
        });
    }
}

#[test]
fn followers_count_a_large_write_as_soon_as_a_message_can_tell_them() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_fresh_hosts(&fabric, 3, with_memory_max(32)).await;
        let key = bootstrap(&hosts).await[0];
        sleep(Duration::from_secs(3)).await;
        let leader = &hosts[leader_of(&hosts, shard_of(&hosts, key))];
        fabric.set_latency(Duration::from_millis(1), Duration::from_millis(1));
        assert_eq!(call(leader, &["SETBIT", key, MIB_OFFSET, "1"]).await, Ok(RedisReply::Integer(0)));
        sleep(COMMIT_HOLD - Duration::from_millis(1)).await;
        assert!(hosts.iter().all(|host| data_mib(host) == 1));
    });
}

#[test]
fn large_write_does_not_wait_for_those_of_a_stalled_shard() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_fresh_hosts(&fabric, 3, with_memory_max(64)).await;
        let keys = bootstrap(&hosts).await;
        let replicas = &hosts[0].node.inner.replicas;
        let led = keys.into_iter().find(|key| leader_of(&hosts, shard_of(&hosts, key)) == 0).expect("it leads some");
        let _stalled = replicas.capacity.in_flight().try_reserve(16 * MIB, |_| true);
        for key in [1, 2].map(|n| format!("{{{led}}}{n}")) {
            assert_eq!(call(&hosts[0], &["SETBIT", &key, MIB_OFFSET, "1"]).await, Ok(RedisReply::Integer(0)));
        }
    });
}

#[test]
#[ignore = "slow"]
fn copies_of_a_key_that_is_still_in_flight_count_as_large() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_fresh_hosts(&fabric, 3, with_memory_max(32)).await;
        bootstrap(&hosts).await;
        let write = async |n: u32| match n {
            0 => call(&hosts[0], &["SETBIT", "{a}0", MIB_OFFSET, "1"]).await,
            _ => call(&hosts[0], &["COPY", "{a}0", &format!("{{a}}{n}")]).await,
        };
        let results = join_all((0..200).map(write)).await;
        assert!(results.iter().any(is_refused_for_memory));
        assert!(hosts.iter().all(|host| data_mib(host) <= 32), "{}", data_mib(&hosts[0]));
    });
}

#[test]
#[ignore = "slow"]
fn script_and_transaction_across_shards_stop_where_the_memory_ends() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_fresh_hosts(&fabric, 3, with_memory_max(8)).await;
        bootstrap(&hosts).await;
        for prefix in ["{a}", "a"] {
            // Without a limit it would reach the error, which undoes it.
            let script = "for n = 1, 60 do redis.call('SETBIT', KEYS[1] .. n, ARGV[1], 1) end error('too far')";
            let result = call(&hosts[0], &["EVAL", script, "1", prefix, MIB_OFFSET]).await;
            assert!(is_refused_for_memory(&result), "{result:?}");
        }
        // Without a limit it would end where it began, and be admitted.
        let keys: Vec<_> = (0..120).map(|n| format!("k{n}")).collect();
        let calls = keys.iter().map(|key| parse(&hosts[0], &["SETBIT", key, MIB_OFFSET, "1"]));
        let calls = calls.chain(keys.iter().map(|key| parse(&hosts[0], &["DEL", key]))).collect();
        let result = hosts[0].node.keys().exec_transaction(Vec::new(), calls, Instant::now() + PATIENCE).await;
        assert!(result.as_ref().is_ok_and(|it| it.was_undone_by(FailureKind::OutOfMemory)), "{result:?}");
        assert_eq!(data_mib(&hosts[0]), 0);
    });
}

/// Stores a MiB on each of the six shards, and waits until all nodes have reported it.
async fn fill_each_shard(hosts: &[SimHost]) {
    for key in bootstrap(hosts).await {
        assert_eq!(call(&hosts[0], &["SETBIT", key, MIB_OFFSET, "1"]).await, Ok(RedisReply::Integer(0)));
    }
    let policy = hosts[0].node.settings().set_eviction_policy(EvictionPolicy::AllKeysLru, Instant::now() + PATIENCE);
    policy.await.expect("all understand it");
    sleep(Duration::from_secs(3)).await;
}

#[test]
fn more_replicas_than_memory_are_refused_unless_eviction_is_allowed() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_fresh_hosts(&fabric, 5, with_memory_max(5)).await;
        fill_each_shard(&hosts).await;
        let (admin, asked) = (hosts[0].node.admin(), MembershipChangeRequest::SetReplicas { count: 5 });
        let refused = admin.begin_membership_change(&asked, "test", None, Instant::now() + PATIENCE).await;
        let Err(MembershipChangeError::Unsafe(plan)) = refused else { panic!("{refused:?}") };
        let why = "n1 would hold more than its memory_max of 5.0 MiB, and so evict keys or refuse writes";
        assert_eq!((plan.blocked.len(), &*plan.blocked[0].why), (5, why));
        let mib = |of: fn(&_) -> u64| plan.memory.iter().map(|it| of(it) / MIB).sum::<u64>();
        assert_eq!((mib(|it| it.bytes_before), mib(|it| it.bytes_after)), (18, 30));
        let allowed = admin.allowing_eviction(true).plan_membership_change(&asked, None, Instant::now() + PATIENCE);
        let plan = allowed.await.expect("it is planned");
        assert_eq!((plan.blocked.len(), &*plan.warnings[0]), (0, why));
    });
}

#[test]
fn small_node_gets_few_replicas_and_replaces_no_large_one() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_fresh_hosts(&fabric, 3, with_memory_max(12)).await;
        fill_each_shard(&hosts).await;
        let (_small, peer) = (start_fresh_host(&fabric, 3, with_memory_max(3)).await, host_address(3));
        let plan = async |asked| {
            let plan = hosts[0].node.admin().plan_membership_change(&asked, None, Instant::now() + PATIENCE).await;
            plan.expect("it is planned")
        };
        let added = plan(MembershipChangeRequest::Add { peer: peer.clone() }).await;
        assert_eq!((added.blocked.len(), added.memory[3].bytes_after / MIB), (0, 1));
        let replaced = plan(MembershipChangeRequest::Replace { node: hosts[2].node.id(), peer }).await;
        assert!(replaced.blocked[0].why.starts_with("n4 would hold more than its memory_max of 3.0"), "{replaced:?}");
    });
}

// See Known faults.
#[test]
#[should_panic(expected = "simultaneous writes stay within memory_max")]
fn known_fault_leaders_on_different_nodes_admit_writes_for_the_same_room() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_fresh_hosts(&fabric, 3, with_memory_max(2)).await;
        let keys = bootstrap(&hosts).await;
        sleep(Duration::from_secs(3)).await;
        let set_at_leader = async |key: &'static str| {
            call(&hosts[leader_of(&hosts, shard_of(&hosts, key))], &["SETBIT", key, MIB_OFFSET, "1"]).await
        };
        join_all(keys.map(set_at_leader)).await;
        sleep(Duration::from_secs(1)).await;
        assert!(data_mib(&hosts[0]) < 2, "simultaneous writes stay within memory_max");
    });
}
