//! A cache borrows memory while its process has room, and gives it back when that is needed.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join;
use steadfast_cluster::membership::changes::MembershipChangeRequest::SetReplicas;
use steadfast_codec::types::{NodeId, ReleaseVersion, ReplicaRole, Revision};
use steadfast_raft::node::api::{BootstrapRequest, ReadConsistency};
use steadfast_raft::replica::write::headroom::MemoryHeadroom;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::keyspace::checkpoints::PROMOTION_CHECKPOINT;
use steadfast_state::machine::ShardStateMachine;
use steadfast_sys::memory::ProcessMemory;
use tokio::time::{Instant, sleep};

use super::cross_shard::{call, hosts_of, leader_of, parse, shard_of};
use super::eviction::{assert_replicas_equal, bootstrap_with_policy, put};
use super::reshards::{shards_of, wait_until};
use super::{
    PATIENCE, SHARD, SimHost, SimHostOptions, SimNetwork, bootstrap_one_shard, bootstrap_request, start_fresh_host,
    with_hosts,
};
use crate::admin::backup::BackupKind;
use crate::admin::follow::FollowRequest;

const MIB: u64 = 1 << 20;
const OWN_BYTES: u64 = 4 * MIB;
const LENDABLE_BYTES: u64 = 2 * MIB;
/// The process aims at 11 MiB, and has nothing left for writes at 15.
const LIMIT_BYTES: u64 = 16 * MIB;
const FILLED_KEYS: usize = 160;

thread_local! {
    static RESIDENT_BYTES: Cell<u64> = const { Cell::new(0) };
    /// The host whose process is above its aim, whatever the others measure.
    static SHORT_HOST: Cell<Option<usize>> = const { Cell::new(None) };
    /// Whether hosts that start now walk through their keys before they evict.
    static IS_DEFRAGMENTING: Cell<bool> = const { Cell::new(false) };
}

fn measure_memory<const HOST: usize>() -> u64 {
    if SHORT_HOST.get() == Some(HOST) { 14 * MIB } else { RESIDENT_BYTES.get() }
}

async fn start_lending_hosts(fabric: &SimNetwork) -> Vec<SimHost> {
    start_so_many_lending_hosts(fabric, 3).await
}

async fn start_so_many_lending_hosts(fabric: &SimNetwork, count: usize) -> Vec<SimHost> {
    let measures: [fn() -> u64; 5] =
        [measure_memory::<0>, measure_memory::<1>, measure_memory::<2>, measure_memory::<3>, measure_memory::<4>];
    let mut hosts = Vec::new();
    for (host, measure) in measures.into_iter().enumerate().take(count) {
        let release_empty_pages = IS_DEFRAGMENTING.get().then_some::<fn()>(|| {});
        let options = SimHostOptions {
            memory: Some(ProcessMemory { release_empty_pages, ..ProcessMemory::new(LIMIT_BYTES, measure) }),
            memory_bytes_max: Some(OWN_BYTES),
            lendable_bytes: LENDABLE_BYTES,
            ..SimHostOptions::default()
        };
        hosts.push(start_fresh_host(fabric, host, options).await);
    }
    hosts
}

async fn start_full_cache(fabric: &SimNetwork, policy: EvictionPolicy) -> Vec<SimHost> {
    let hosts = start_lending_hosts(fabric).await;
    bootstrap_with_policy(&hosts, policy).await;
    fill(&hosts[0], "first").await;
    hosts
}

/// Offers twice `memory_max`. Returns how many writes were refused.
async fn fill(host: &SimHost, prefix: &str) -> usize {
    let mut refused = 0;
    for number in 0..FILLED_KEYS {
        refused += usize::from(put(host, &format!("{prefix} {number}"), vec![7; 52_000].into(), None).await.is_err());
        sleep(Duration::from_millis(20)).await;
    }
    sleep(Duration::from_secs(2)).await;
    refused
}

/// Deletes what [`fill`] has stored.
async fn empty(host: &SimHost, prefix: &str) {
    for number in 0..FILLED_KEYS {
        call(host, &["DEL", &format!("{prefix} {number}")]).await.expect("all are up");
    }
}

pub(super) async fn become_standby(host: &SimHost) {
    let calls = vec![RedisCall::set_checkpoint(PROMOTION_CHECKPOINT, "marker".into(), None)];
    for request in [FollowRequest::Load { attempt: None, calls }, FollowRequest::HandOver("marker".into())] {
        assert_eq!(host.node.admin().follow(request, Instant::now() + PATIENCE).await, Ok(RedisReply::Done));
    }
    sleep(Duration::from_secs(3)).await;
}

fn tenths_of_mib(host: &SimHost) -> u64 {
    (10 * host.node.status().data_bytes() + MIB / 2) / MIB
}

#[test]
fn a_cache_borrows_gives_back_without_refusing_a_write_and_borrows_again() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        assert!((57..=60).contains(&tenths_of_mib(&hosts[0])), "{}", tenths_of_mib(&hosts[0]));

        RESIDENT_BYTES.set(14 * MIB);
        assert_eq!(fill(&hosts[1], "second").await, 0);
        assert!((37..=40).contains(&tenths_of_mib(&hosts[0])), "{}", tenths_of_mib(&hosts[0]));

        RESIDENT_BYTES.set(LIMIT_BYTES);
        sleep(Duration::from_secs(60)).await;
        assert!((27..=30).contains(&tenths_of_mib(&hosts[0])), "{}", tenths_of_mib(&hosts[0]));

        RESIDENT_BYTES.set(0);
        sleep(Duration::from_secs(200)).await;
        assert_eq!(fill(&hosts[2], "third").await, 0);
        assert!((57..=60).contains(&tenths_of_mib(&hosts[0])), "{}", tenths_of_mib(&hosts[0]));
        assert_replicas_equal(&hosts).await;
    });
}

/// A stream's mark or a backup retains the keys of a flush for a while, and a restore may follow at once.
#[test]
fn a_cache_that_has_nothing_to_give_back_keeps_its_limit() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        empty(&hosts[0], "first").await;
        RESIDENT_BYTES.set(LIMIT_BYTES);
        sleep(Duration::from_secs(20)).await;
        RESIDENT_BYTES.set(0);
        assert_eq!(fill(&hosts[0], "restored").await, 0);
        assert!((57..=60).contains(&tenths_of_mib(&hosts[0])), "{}", tenths_of_mib(&hosts[0]));
    });
}

#[test]
fn a_cache_has_its_own_memory_back_as_soon_as_the_process_has_room() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        RESIDENT_BYTES.set(LIMIT_BYTES);
        sleep(Duration::from_secs(60)).await;
        assert!(tenths_of_mib(&hosts[0]) <= 30, "{}", tenths_of_mib(&hosts[0]));
        RESIDENT_BYTES.set(0);
        assert_eq!(fill(&hosts[0], "second").await, 0);
        assert!((38..=42).contains(&tenths_of_mib(&hosts[0])), "{}", tenths_of_mib(&hosts[0]));
    });
}

#[test]
fn a_cache_gives_memory_back_beside_a_stream() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        let kind = BackupKind::Marked { previous: None, is_whole: true };
        drop(hosts[0].node.admin().begin_backup(kind, Instant::now() + PATIENCE).await.expect("all are up"));
        RESIDENT_BYTES.set(13 * MIB);
        sleep(Duration::from_secs(60)).await;
        assert!(hosts[0].node.inner.replicas.marks.time_since_last().is_some(), "the mark is kept");
        assert!(tenths_of_mib(&hosts[0]) <= 40, "{}", tenths_of_mib(&hosts[0]));
    });
}

#[test]
fn a_cache_at_its_limit_does_not_shrink_beside_a_clone() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        let replicas = || hosts.iter().flat_map(|host| host.node.inner.replicas.serving());
        let clones: Vec<_> = replicas().map(|it| it.read_applied_state().state.clone()).collect();
        RESIDENT_BYTES.set(15 * MIB);
        for host in &hosts {
            for shard in host.node.inner.replicas.serving().iter().filter(|it| it.is_leader()) {
                host.node.inner.replicas.handle_memory_budget(NodeId(9), shard.group(), 0, -MIB.cast_signed());
            }
        }
        sleep(Duration::from_secs(10)).await;
        assert!(57 <= tenths_of_mib(&hosts[0]), "{}", tenths_of_mib(&hosts[0]));
        drop(clones);
        sleep(Duration::from_secs(10)).await;
        assert!(tenths_of_mib(&hosts[0]) <= 40, "{}", tenths_of_mib(&hosts[0]));
    });
}

/// A long script across shards has a workspace on its coordinator's node, which need not lead the shards.
#[test]
fn a_cache_shrinks_beside_a_workspace_only_near_its_limit() {
    for nears_limit in [false, true] {
        with_hosts(0, move |_, fabric| async move {
            IS_DEFRAGMENTING.set(true);
            RESIDENT_BYTES.set(0);
            let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
            let workspace_of = |state: &ShardStateMachine| state.workspace(state.now(), ReleaseVersion::LATEST);
            let replicas = hosts.iter().flat_map(|host| host.node.inner.replicas.serving());
            let mut workspaces: Vec<_> = replicas.map(|it| workspace_of(&it.read_applied_state().state)).collect();
            RESIDENT_BYTES.set(13 * MIB);
            sleep(Duration::from_secs(10)).await;
            assert!(57 <= tenths_of_mib(&hosts[0]), "{}", tenths_of_mib(&hosts[0]));
            if nears_limit {
                RESIDENT_BYTES.set(15 * MIB - 1);
            } else {
                workspaces.clear();
            }
            sleep(Duration::from_secs(20)).await;
            assert!(tenths_of_mib(&hosts[0]) <= 40, "{}", tenths_of_mib(&hosts[0]));
        });
    }
}

/// A new replica that applies a long log passes through the sizes that its shard once had.
#[test]
fn a_replica_that_catches_up_has_nothing_evicted_for_keys_that_are_gone_already() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_lending_hosts(&fabric).await;
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let (leader, slow) = (&hosts[leader], &hosts[follower].node.inner.replicas);
        let set = leader.node.settings().set_eviction_policy(EvictionPolicy::AllKeysLru, Instant::now() + PATIENCE);
        assert_eq!(set.await, Ok(true));
        sleep(Duration::from_secs(10)).await;
        SHORT_HOST.set(Some(follower));
        fill(leader, "first").await;
        empty(leader, "first").await;
        sleep(Duration::from_secs(10)).await;
        assert_eq!(slow.capacity.bytes_max(), Some(OWN_BYTES));
        let evicted = leader.node.status().removed_key_counts().evicted;

        // Beside a clone, the follower pauses for 50 ms after each write. It is over its limit from the 81st on.
        let replica = slow.get(SHARD).expect("every host has one");
        let _clone = replica.read_applied_state().state.clone();
        let keys: Vec<_> = (0..110).map(|number| format!("key {number}")).collect();
        for key in &keys {
            put(leader, key, vec![7; 52_000].into(), None).await.expect("the others have room");
        }
        let delete: Vec<_> = ["DEL"].into_iter().chain(keys[..55].iter().map(String::as_str)).collect();
        assert_eq!(call(leader, &delete).await, Ok(RedisReply::Integer(55)));
        assert!(replica.state_bytes() < OWN_BYTES - MIB / 8, "the follower has yet to come to its limit");

        sleep(Duration::from_secs(10)).await;
        SHORT_HOST.set(None);
        assert_eq!(leader.node.status().removed_key_counts().evicted, evicted);
    });
}

/// The keys of [`be_large_while_catching_up`] begin with this, and so are in one shard.
const TAG: &str = "{tag}";

/// Makes the process of `follower` briefly large while its replica still has a size that the shard had long ago.
async fn be_large_while_catching_up(hosts: &[SimHost], leader: usize, follower: usize) {
    let (leader, slow) = (&hosts[leader], &hosts[follower].node.inner.replicas);
    // While the follower waits for its turn to make room, it pauses for 50 ms after each write.
    let turn = slow.snapshot_and_read_queues().0.acquire_for_log_pressure().await;
    SHORT_HOST.set(Some(follower));
    sleep(Duration::from_millis(200)).await;
    for number in 0..100 {
        put(leader, &format!("{TAG} {number}"), vec![7; 52_000].into(), None).await.expect("the others have room");
    }
    sleep(Duration::from_millis(500)).await;
    assert!(slow.state_bytes() + MIB / 2 < leader.node.inner.replicas.state_bytes(), "the follower lags");
    assert_eq!(leader.node.status().removed_key_counts().evicted, 0, "the keys fit");
    drop(turn);
    sleep(Duration::from_millis(10)).await;
    SHORT_HOST.set(None);
    sleep(Duration::from_secs(10)).await;
}

#[test]
fn a_node_that_catches_up_does_not_limit_the_cache_to_an_earlier_size() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_lending_hosts(&fabric).await;
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let settings = hosts[leader].node.settings();
        assert_eq!(settings.set_eviction_policy(EvictionPolicy::AllKeysLru, Instant::now() + PATIENCE).await, Ok(true));
        sleep(Duration::from_secs(10)).await;
        be_large_while_catching_up(&hosts, leader, follower).await;
        assert_eq!(hosts[leader].node.status().removed_key_counts().evicted, 0);
        assert_eq!(hosts[follower].node.inner.replicas.capacity.bytes_max(), Some(OWN_BYTES + LENDABLE_BYTES));
    });
}

#[test]
fn a_node_whose_last_replica_catches_up_has_nothing_evicted() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_lending_hosts(&fabric).await;
        bootstrap_with_policy(&hosts, EvictionPolicy::AllKeysLru).await;
        sleep(Duration::from_secs(10)).await;
        let leader = leader_of(&hosts, shard_of(&hosts, TAG));
        be_large_while_catching_up(&hosts, leader, (leader + 1) % 3).await;
        let evicted = hosts[leader].node.status().removed_key_counts().evicted;
        assert_eq!(evicted, 0, "nothing is evicted for a replica that catches up");
    });
}

/// Logs 80 entries. After each, a replica that is short of memory pauses for 250 ms if it has a view or makes room.
async fn write_long_log(leader: &SimHost) {
    for _ in 0..80 {
        let mut calls = (0..130).map(|_| parse(leader, &["SET", TAG, "value"])).collect();
        let ran = leader.node.keys().run_calls(&mut calls, ReadConsistency::default(), Instant::now() + PATIENCE);
        ran.await.expect("the others have room");
    }
}

#[test]
fn a_node_keeps_its_loan_for_a_learner_longer_than_for_a_voter() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_so_many_lending_hosts(&fabric, 5).await;
        let asked = BootstrapRequest { shards: Some(2), ..bootstrap_request(&[0, 1, 2, 3, 4]) };
        hosts[0].node.admin().init_cluster(asked, Instant::now() + PATIENCE).await.expect("all are free");
        sleep(Duration::from_secs(2)).await;
        let set = hosts[0].node.settings().set_eviction_policy(EvictionPolicy::AllKeysLru, Instant::now() + PATIENCE);
        assert_eq!(set.await, Ok(true));
        sleep(Duration::from_secs(10)).await;
        let shard = shard_of(&hosts, TAG);
        let leader = &hosts[leader_of(&hosts, shard)];
        write_long_log(leader).await;

        // The node that gets the learner has a replica that is current, too.
        let other = shards_of(leader).into_iter().find(|it| *it != shard).expect("there are two");
        let voters = hosts_of(&hosts, shard);
        let short = hosts_of(&hosts, other).into_iter().find(|it| !voters.contains(it)).expect("they are spread");
        let slow = &hosts[short].node.inner.replicas;
        let turn = slow.snapshot_and_read_queues().0.acquire_for_log_pressure().await;
        SHORT_HOST.set(Some(short));
        sleep(Duration::from_millis(200)).await;
        leader.begin_change(&SetReplicas { count: 5 }).await.expect("there are five");
        wait_until(|| slow.get(shard).is_some()).await;
        sleep(Duration::from_secs(12)).await;
        assert_eq!(slow.get(shard).map(|it| it.role()), Some(ReplicaRole::Learner), "it still catches up");

        drop(turn);
        sleep(Duration::from_millis(10)).await;
        SHORT_HOST.set(None);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(slow.capacity.bytes_max(), Some(OWN_BYTES + LENDABLE_BYTES));
    });
}

#[test]
fn a_replica_that_lags_keeps_its_node_from_making_room_neither_for_long_nor_against_a_request() {
    for (wanted_bytes, seconds) in [(0, 10), (MIB, 1)] {
        with_hosts(0, move |_, fabric| async move {
            let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
            sleep(Duration::from_secs(10)).await;
            let shard = shard_of(&hosts, TAG);
            let leader = leader_of(&hosts, shard);
            let (leader, follower) = (&hosts[leader], (leader + 1) % 3);
            let slow = &hosts[follower].node.inner;
            let replica = slow.replicas.get(shard).expect("every host has one");
            let _view = replica.read_applied_state().state.view_marker();
            let turn = slow.replicas.snapshot_and_read_queues().0.acquire_for_log_pressure().await;
            SHORT_HOST.set(Some(follower));
            write_long_log(leader).await;
            sleep(Duration::from_millis(500)).await;
            drop(turn);
            sleep(Duration::from_secs(1)).await;
            assert_eq!(slow.replicas.capacity.bytes_max(), Some(OWN_BYTES + LENDABLE_BYTES));

            MemoryHeadroom(slow.ctx.io.memory).ask_for_room(wanted_bytes);
            sleep(Duration::from_secs(seconds)).await;
            SHORT_HOST.set(None);
            let written = leader.node.inner.replicas.get(shard).expect("it leads").read_applied_state().position;
            assert!(replica.read_applied_state().position < written, "the follower still lags");
            assert_eq!(slow.replicas.capacity.bytes_max(), Some(OWN_BYTES));
        });
    }
}

#[test]
fn a_standby_may_hold_what_its_source_has_borrowed_while_its_process_has_room() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        become_standby(&hosts[0]).await;
        for (resident_bytes, bytes_max) in [(14 * MIB, OWN_BYTES + LENDABLE_BYTES), (LIMIT_BYTES, OWN_BYTES)] {
            RESIDENT_BYTES.set(resident_bytes);
            sleep(Duration::from_secs(10)).await;
            assert_eq!(hosts[0].node.inner.replicas.capacity.bytes_max(), Some(bytes_max));
        }
    });
}

#[test]
fn a_standby_tells_what_its_policy_will_have_to_keep() {
    for (policy, must_keep_all) in [(EvictionPolicy::AllKeysLru, false), (EvictionPolicy::VolatileLru, true)] {
        with_hosts(0, move |_, fabric| async move {
            let hosts = start_full_cache(&fabric, policy).await;
            become_standby(&hosts[0]).await;
            let nodes = hosts[0].node.inner.monitor.memory_parts_of_nodes();
            let found = nodes.iter().map(|it| (it.own_bytes, it.lendable_bytes, 3 * MIB < it.unevictable_bytes));
            assert_eq!(Vec::from_iter(found), [(OWN_BYTES, LENDABLE_BYTES, must_keep_all); 3]);
        });
    }
}

#[test]
fn a_promoted_standby_keeps_what_it_has_borrowed() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        become_standby(&hosts[0]).await;
        let promote = FollowRequest::End(Revision(0));
        hosts[0].node.admin().follow(promote, Instant::now() + PATIENCE).await.expect("all are up");
        sleep(Duration::from_secs(3)).await;
        assert!(57 <= tenths_of_mib(&hosts[0]), "{}", tenths_of_mib(&hosts[0]));
    });
}

#[test]
fn a_standby_may_exceed_its_limit_by_as_much_as_its_source() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        let (host, value) = (&hosts[0], "v".repeat(52_000));
        become_standby(host).await;
        for number in 0..160 {
            let replay = FollowRequest::Replay(vec![parse(host, &["SET", &format!("later {number}"), &value])]);
            if host.node.admin().follow(replay, Instant::now() + PATIENCE).await.is_err() {
                break;
            }
            sleep(Duration::from_millis(20)).await;
        }
        assert!((65..=110).contains(&tenths_of_mib(host)), "{}", tenths_of_mib(host));
    });
}

#[test]
fn the_standby_of_a_full_cache_does_not_count_as_full() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        become_standby(&hosts[0]).await;
        let replay = FollowRequest::Replay(vec![parse(&hosts[0], &["SET", "later", &"v".repeat(300_000)])]);
        hosts[0].node.admin().follow(replay, Instant::now() + PATIENCE).await.expect("there is room");
        sleep(Duration::from_secs(3)).await;
        let nodes = hosts[0].node.inner.monitor.health_of_nodes();
        assert!(nodes.values().all(|it| !it.is_memory_full), "{nodes:?}");
    });
}

#[test]
fn only_a_node_that_can_give_memory_back_borrows_it() {
    for policy in [EvictionPolicy::NoEviction, EvictionPolicy::VolatileLru] {
        with_hosts(0, move |_, fabric| async move {
            let hosts = start_full_cache(&fabric, policy).await;
            assert!(tenths_of_mib(&hosts[0]) <= 40, "{policy}: {}", tenths_of_mib(&hosts[0]));
            let limits = hosts[0].node.admin().memory_limits_of_nodes();
            assert!(limits.iter().all(|(_, bytes)| *bytes == OWN_BYTES), "{policy}: {limits:?}");
        });
    }
}

#[test]
fn a_backup_names_the_limits_that_an_empty_cluster_of_such_nodes_has() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::AllKeysLru).await;
        let limits = |it: Vec<(_, u64)>| it.into_iter().map(|(_, bytes)| bytes).collect::<Vec<_>>();
        assert_eq!(limits(hosts[0].node.admin().memory_limits_of_nodes()), [OWN_BYTES + LENDABLE_BYTES; 3]);
        assert_eq!(limits(hosts[0].node.admin().configured_memory_limits().await), [OWN_BYTES; 3]);
    });
}

#[test]
fn equal_nodes_never_seem_to_differ_while_they_begin_to_borrow() {
    with_hosts(0, |_, fabric| async move {
        let hosts = start_full_cache(&fabric, EvictionPolicy::NoEviction).await;
        let limits_at = |host: &SimHost| -> Vec<u64> {
            host.node.admin().memory_limits_of_nodes().into_iter().map(|(_, bytes)| bytes).collect()
        };
        let compare = async {
            for _ in 0..400 {
                for host in &hosts {
                    let limits = limits_at(host);
                    assert_eq!(limits, [limits[0]; 3]);
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        let evict = hosts[0].node.settings().set_eviction_policy(EvictionPolicy::AllKeysLru, Instant::now() + PATIENCE);
        assert_eq!(join(evict, compare).await.0, Ok(true));
        assert_eq!(limits_at(&hosts[0]), [OWN_BYTES + LENDABLE_BYTES; 3]);
    });
}
