//! A heavy day: many deadlines, flushes beside writers, and one full hash tag.

use steadfast_state::entry::call::Output;
use steadfast_state::entry::eviction::Policy;

use super::eviction::{check_equal, found};
use super::*;
use crate::service::call::PrefixError;
use crate::service::watch::Item;

/// Runs a command whose words are separated by spaces.
async fn run(host: &Host, command: &str) -> Output {
    let mut words = command.split(' ').map(|word| Bytes::from(word.to_owned()));
    let call = host.node.parse(&words.next().unwrap(), words.collect()).unwrap();
    let (mut calls, deadline) = (vec![call], Instant::now() + PATIENCE);
    let answer = host.node.run(&mut calls, Consistency::default(), deadline).await.unwrap();
    answer.body[0].clone()
}

/// Returns the arguments of `MSET` for so many keys with this prefix.
fn pairs(prefix: &str, keys: std::ops::Range<usize>, value: &str) -> String {
    keys.map(|number| format!(" {prefix}{number} {value}")).collect()
}

async fn alone(fabric: &Fabric, shards: u32, memory_bytes_max: Option<u64>) -> Host {
    let host = start_new(fabric, 0, Oddity { memory_bytes_max, ..Oddity::default() }).await;
    let asked = InitRequest { shards, replicas: 1, ..request(&[0]) };
    host.node.init(asked, Instant::now() + PATIENCE).await.unwrap();
    host.ready().await;
    sleep(Duration::from_secs(2)).await;
    host
}

#[test]
fn expiry_keeps_up_with_writes() {
    with_hosts(0, |_, fabric| async move {
        let host = alone(&fabric, 1, None).await;
        run(&host, "HSET h stays v").await;
        // More in each entry than the fixed part of its budget.
        let fields = 3 * limits::EXPIRED_PER_ENTRY as usize / 2;
        let mut sizes = Vec::new();
        for round in 0..6 {
            let pairs = pairs(&format!("{round}:"), 0..fields, "v");
            run(&host, &format!("HSETEX h PX 1 FIELDS {fields}{pairs}")).await;
            sizes.push(host.node.inner.replicas.state_bytes());
            sleep(Duration::from_millis(2)).await;
        }
        assert!(sizes.iter().all(|bytes| *bytes <= sizes[0]), "{sizes:?}");
    });
}

#[test]
fn a_flush_takes_one_entry_and_watchers_see_a_gap() {
    with_hosts(0, |_, fabric| async move {
        let host = alone(&fabric, 1, None).await;
        let keys = limits::DELETED_WITH_EVENTS_MAX + 2;
        for half in [0..keys / 2, keys / 2..keys] {
            run(&host, &format!("MSET{}", pairs("page:", half, "old"))).await;
        }
        let deadline = Instant::now() + PATIENCE;
        let mut watch = host.node.watch("page:".into(), None, deadline).await.unwrap();
        let shard = host.node.inner.replicas.get(ShardId(1)).unwrap();
        let index = || shard.progress().borrow().position.unwrap().index;
        let before = index();
        let done = host.node.delete_prefix(&Bytes::new(), deadline).await.unwrap();
        assert_eq!((done.deleted, done.complete, index()), (keys as u64, true, before + 1));
        assert_eq!(host.node.inner.replicas.state_bytes(), 0);
        let item = watch.next().await;
        assert!(matches!(item, Ok(Some(Item::Gap(ShardId(1))))), "{item:?}");
    });
}

#[test]
fn a_flush_that_misses_a_shard_is_not_called_refused() {
    with_hosts(5, |mut hosts, _fabric| async move {
        let asked = InitRequest { shards: 10, ..request(&[0, 1, 2, 3, 4]) };
        hosts[0].node.init(asked, Instant::now() + PATIENCE).await.unwrap();
        sleep(Duration::from_secs(3)).await;
        // Some shards lose their majority, and others keep it.
        for host in hosts.split_off(3) {
            host.stop().await;
        }
        let flushed = hosts[0].node.delete_prefix(&Bytes::new(), Instant::now() + PATIENCE).await;
        assert!(matches!(flushed, Err(PrefixError::Interrupted(_))), "{flushed:?}");
    });
}

#[test]
fn one_full_hash_tag_makes_room_for_new_keys_of_other_shards() {
    const BYTES_MAX: u64 = 2 << 20;
    with_hosts(0, |mut hosts, fabric| async move {
        for host in 0..3 {
            let odd = Oddity { memory_bytes_max: Some(BYTES_MAX), ..Oddity::default() };
            hosts.push(start_new(&fabric, host, odd).await);
        }
        found(&hosts, Policy::AllKeysLru).await;
        let slot = |tag: &str| steadfast_codec::types::Slot::of_bytes(tag.as_bytes());
        let shard_of = hosts[0].node.slot_map();
        assert_ne!(shard_of(slot("a")), shard_of(slot("b")));
        let value = "v".repeat(2_000);
        for (tag, keys) in [("{a}", 1_200), ("{b}", 600)] {
            for first in (0..keys).step_by(20) {
                run(&hosts[0], &format!("MSET{}", pairs(tag, first..first + 20, &value))).await;
                sleep(Duration::from_millis(10)).await;
            }
            sleep(Duration::from_secs(2)).await;
        }
        let new: String = (0..600).map(|number| format!(" {{b}}{number}")).collect();
        assert_eq!(run(&hosts[1], &format!("EXISTS{new}")).await, Output::Integer(600));
        check_equal(&hosts).await;
        for bytes in hosts.iter().map(|host| host.node.inner.replicas.state_bytes()) {
            assert!((BYTES_MAX * 9 / 10..=BYTES_MAX).contains(&bytes), "{bytes}");
        }
    });
}
