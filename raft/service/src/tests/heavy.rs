//! A heavy day: many deadlines, flushes beside writers, and one full hash tag.

use steadfast_codec::types::Database;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::entry::eviction::EvictionPolicy;

use super::eviction::{assert_replicas_equal, bootstrap_with_policy};
use super::*;
use crate::events::watch::WatchItem;
use crate::keys::all_keys::DeletePrefixError;

/// The arguments are separated by spaces.
pub(super) async fn run_command(host: &SimHost, command: &str) -> RedisReply {
    let mut words = command.split(' ').map(|word| Bytes::from(word.to_owned()));
    let call = host.node.commands().parse_call(Database::ZERO, &words.next().unwrap(), words.collect()).unwrap();
    let (mut calls, deadline) = (vec![call], Instant::now() + PATIENCE);
    let response = host.node.keys().run_calls(&mut calls, ReadConsistency::default(), deadline).await.unwrap();
    response.body[0].clone()
}

/// Returns the arguments of `MSET` for so many keys with this prefix.
fn mset_args(prefix: &str, keys: std::ops::Range<usize>, value: &str) -> String {
    keys.map(|number| format!(" {prefix}{number} {value}")).collect()
}

async fn start_single_node(fabric: &SimNetwork, shards: u32, memory_bytes_max: Option<u64>) -> SimHost {
    let host = start_fresh_host(fabric, 0, SimHostOptions { memory_bytes_max, ..SimHostOptions::default() }).await;
    let asked = BootstrapRequest { shards: Some(shards), replicas: 1, ..bootstrap_request(&[0]) };
    host.node.admin().init_cluster(asked, Instant::now() + PATIENCE).await.unwrap();
    host.wait_until_ready().await;
    sleep(Duration::from_secs(2)).await;
    host
}

#[test]
fn expiry_keeps_up_with_writes() {
    with_hosts(0, |_, fabric| async move {
        let host = start_single_node(&fabric, 1, None).await;
        run_command(&host, "HSET h stays v").await;
        // More in each entry than the fixed part of its budget.
        let fields = 3 * limits::EXPIRED_PER_ENTRY as usize / 2;
        let mut sizes = Vec::new();
        for round in 0..6 {
            let pairs = mset_args(&format!("{round}:"), 0..fields, "v");
            run_command(&host, &format!("HSETEX h PX 1 FIELDS {fields}{pairs}")).await;
            sizes.push(host.node.inner.replicas.state_bytes());
            sleep(Duration::from_millis(2)).await;
        }
        assert!(sizes.iter().all(|bytes| *bytes <= sizes[0]), "{sizes:?}");
    });
}

#[test]
fn flush_command_takes_one_log_entry_and_watchers_see_a_gap() {
    with_hosts(0, |_, fabric| async move {
        let host = start_single_node(&fabric, 1, None).await;
        let keys = limits::DELETED_WITH_EVENTS_MAX + 2;
        for half in [0..keys / 2, keys / 2..keys] {
            run_command(&host, &format!("MSET{}", mset_args("page:", half, "old"))).await;
        }
        let deadline = Instant::now() + PATIENCE;
        let mut watch = host.node.events().watch(Database::ZERO, "page:".into(), None, deadline).await.unwrap();
        let shard = host.node.inner.replicas.get(ShardId(1)).unwrap();
        let index = || shard.watch_progress().borrow().position.unwrap().index;
        let before = index();
        let prefix = Bytes::new();
        let changes = |after| host.node.events().changes_since(Database::ZERO, &prefix, after, deadline);
        let position = changes(None).await.unwrap().position;
        let done = host.node.keys().delete_prefix(PrefixDeletion::new(None, Bytes::new()), deadline).await.unwrap();
        assert_eq!((done, index()), (keys as u64, before + 1));
        assert_eq!(host.node.inner.replicas.state_bytes(), 0);
        let item = watch.next_item().await;
        assert!(matches!(item, Ok(Some(WatchItem::Gap(ShardId(1))))), "{item:?}");
        assert_eq!(changes(Some(&position)).await.unwrap().keys, None);
    });
}

#[test]
fn flush_that_misses_a_shard_deletes_nothing() {
    with_hosts(5, |mut hosts, _fabric| async move {
        let asked = BootstrapRequest { shards: Some(10), ..bootstrap_request(&[0, 1, 2, 3, 4]) };
        hosts[0].node.admin().init_cluster(asked, Instant::now() + PATIENCE).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        for number in 0..30 {
            hosts[0].put(number).await.unwrap();
        }
        // Some shards lose their majority, and others keep it.
        for host in hosts.split_off(3) {
            host.crash().await;
        }
        let stored =
            || hosts[0].node.inner.replicas.all().into_iter().map(|it| it.read_applied_state().state.key_count());
        sleep(Duration::from_secs(3)).await;
        let before: u64 = stored().sum();
        let flushed = hosts[0]
            .node
            .keys()
            .delete_prefix(PrefixDeletion::new(None, Bytes::new()), Instant::now() + PATIENCE)
            .await;
        assert!(matches!(flushed, Err(DeletePrefixError::NotApplied(_))), "{flushed:?}");
        assert!(0 < before && stored().sum::<u64>() == before);
    });
}

#[test]
fn full_hash_tag_is_evicted_for_new_keys_of_other_shards() {
    const BYTES_MAX: u64 = 2 << 20;
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            let odd = SimHostOptions { memory_bytes_max: Some(BYTES_MAX), ..SimHostOptions::default() };
            hosts.push(start_fresh_host(&fabric, host, odd).await);
        }
        bootstrap_with_policy(&hosts, EvictionPolicy::AllKeysLru).await;
        let slot = |tag: &str| steadfast_codec::types::Slot::for_key_bytes(tag.as_bytes());
        let shard_of = hosts[0].node.commands().slot_to_shard_fn();
        assert_ne!(shard_of(slot("a")), shard_of(slot("b")));
        let value = "v".repeat(2_000);
        for (tag, keys) in [("{a}", 1_200), ("{b}", 600)] {
            for first in (0..keys).step_by(20) {
                run_command(&hosts[0], &format!("MSET{}", mset_args(tag, first..first + 20, &value))).await;
                sleep(Duration::from_millis(10)).await;
            }
            sleep(Duration::from_secs(2)).await;
        }
        let new: String = (0..600).map(|number| format!(" {{b}}{number}")).collect();
        assert_eq!(run_command(&hosts[1], &format!("EXISTS{new}")).await, RedisReply::Integer(600));
        assert_replicas_equal(&hosts).await;
        for bytes in hosts.iter().map(|host| host.node.inner.replicas.state_bytes()) {
            assert!((BYTES_MAX * 9 / 10..=BYTES_MAX).contains(&bytes), "{bytes}");
        }
    });
}

#[test]
fn writes_that_pad_a_string_leave_time_for_small_ones() {
    const MS: Duration = Duration::from_millis(1);
    with_hosts(3, |hosts, fabric| async move {
        let host = &hosts[bootstrap_one_shard(&hosts).await.0];
        for (commands, is_paced) in [
            (["SETRANGE a 2000000 x", "SETRANGE b 2000000 x"], true),
            (["SETBIT c 16000000 1", "SETBIT d 16000000 1"], true),
            // These strings are long enough already.
            (["SETRANGE a 2000000 y", "SETBIT c 16000000 0"], false),
        ] {
            sleep(Duration::from_secs(3)).await;
            let small_writes = futures_util::future::join_all((1..100_u32).map(|number| async move {
                sleep(MS * 10 * number).await;
                run_command(host, "INCR small").await;
            }));
            let time_of = async |command: &str, one_way: Duration| {
                fabric.set_latency(one_way, one_way);
                let began = Instant::now();
                let reply = run_command(host, command).await;
                assert!(reply.failure().is_none(), "{command}: {reply:?}");
                began.elapsed()
            };
            // Work takes no simulated time, so the network makes the first write slow.
            let large_writes = async { (time_of(commands[0], MS * 50).await, time_of(commands[1], MS).await) };
            let (first, second) = tokio::join!(large_writes, small_writes).0;
            assert_eq!(first * 2 <= second, is_paced, "{commands:?} took {first:?} and {second:?}");
        }
    });
}
