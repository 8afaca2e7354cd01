//! Scans, listings and views: reads that take many requests, at nodes that change in between.

use std::collections::BTreeSet;

use futures_util::future::join_all;

use super::*;
use crate::node::api::Scan;
use crate::service::cursors::ScanError;
use crate::service::views::{View, ViewError};

fn soon() -> Instant {
    Instant::now() + PATIENCE
}

async fn found_with(hosts: &[Host], shards: u32) {
    let all: Vec<usize> = (0..hosts.len()).collect();
    hosts[0]
        .node
        .init(InitRequest { shards, ..request(&all) }, soon())
        .await
        .expect("all are free");
    for host in hosts {
        host.ready().await;
    }
}

/// Stores `count` keys that begin with `prefix`, and returns them.
async fn fill(host: &Host, prefix: &str, count: usize) -> BTreeSet<Bytes> {
    let names: Vec<_> = (0..count).map(|number| format!("{prefix}{number:03}")).collect();
    for written in join_all(names.iter().map(|name| host.node.write(put(name, 1), soon()))).await {
        written.expect("it serves");
    }
    names.into_iter().map(Bytes::from).collect()
}

async fn run(host: &Host, name: &str, words: impl IntoIterator<Item = Bytes>) {
    let call = host.node.parse(name.as_bytes(), words.into_iter().collect()).expect("it is valid");
    host.node.run(&mut vec![call], Consistency::Linearizable, soon()).await.expect("it serves");
}

async fn scan(node: &Node, cursor: u64, count: usize) -> Result<(Vec<Bytes>, u64), ScanError> {
    let (keys, next) = node.scan(cursor, b"", count).await?;
    Ok((keys.into_iter().map(|listed| listed.key).collect(), next))
}

#[test]
fn scan_goes_on_at_any_node_while_keys_are_deleted() {
    with_hosts(4, |hosts, _fabric| async move {
        found_with(&hosts, 6).await;
        let mut left = fill(&hosts[0], "k", 100).await;
        let mut cursor = 0;
        for host in hosts.iter().cycle() {
            // The key that the cursor stands for goes too.
            if cursor != 0 {
                let (ahead, _) = scan(&host.node, cursor, 1).await.unwrap();
                assert!(left.remove(&ahead[0]));
                run(host, "DEL", ahead).await;
            }
            let (keys, next) = scan(&host.node, cursor, 7).await.unwrap();
            assert!(keys.len() == 7 || next == 0, "pages span shards");
            for key in keys {
                assert!(left.remove(&key), "{key:?} came twice");
                run(host, "DEL", [key]).await;
            }
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        assert_eq!(left, BTreeSet::new());
    });
}

#[test]
fn scan_goes_on_after_a_restart_or_is_refused() {
    with_hosts(3, |mut hosts, fabric| async move {
        found_with(&hosts, 2).await;
        let all = fill(&hosts[0], "k", 40).await;
        let (first, cursor) = scan(&hosts[0].node, 0, 10).await.unwrap();
        let (_, doomed) = scan(&hosts[0].node, 0, 5).await.unwrap();
        let restarted = hosts.remove(0).restart(&fabric, 0).await;
        restarted.whole(2).await;
        let (rest, end) = scan(&restarted.node, cursor, 30).await.unwrap();
        assert_eq!((first.len() + rest.len(), end), (all.len(), 0));
        assert_eq!(first.iter().cloned().chain(rest).collect::<BTreeSet<_>>(), all);
        run(&restarted, "DEL", [first[5].clone()]).await;
        for bad in [doomed, 1, cursor + 2, u64::MAX] {
            assert_eq!(scan(&restarted.node, bad, 10).await, Err(ScanError::BadCursor), "{bad}");
        }
    });
}

#[test]
fn scan_of_led_shards_is_refused_when_they_differ() {
    with_hosts(3, |mut hosts, _fabric| async move {
        found_with(&hosts, 6).await;
        let all = fill(&hosts[0], "k", 60).await;
        sleep(4 * limits::LEADER_STABLE_MIN).await;
        let (mut seen, mut cursors) = (BTreeSet::new(), Vec::new());
        for host in &hosts {
            let node = host.node.via(Route::Redirect);
            let (first, cursor) = scan(&node, 0, 1).await.unwrap();
            seen.extend(first.into_iter().chain(scan(&node, cursor, 60).await.unwrap().0));
            cursors.push(cursor);
        }
        assert_eq!(seen, all);
        let other = hosts[1].node.via(Route::Redirect);
        assert_eq!(scan(&other, cursors[0], 1).await, Err(ScanError::BadCursor));
        // The others take over its shards.
        hosts.remove(2).stop().await;
        sleep(PATIENCE).await;
        let mut refused = 0;
        for (host, cursor) in hosts.iter().zip(cursors) {
            let page = scan(&host.node.via(Route::Redirect), cursor, 1).await;
            refused += usize::from(page == Err(ScanError::BadCursor));
        }
        assert!(0 < refused);
    });
}

#[test]
fn scan_reads_one_shard_per_page() {
    with_hosts(3, |hosts, _fabric| async move {
        found_with(&hosts, 8).await;
        let (node, all) = (&hosts[0].node, fill(&hosts[0], "k", 200).await);
        let replicas = || hosts.iter().flat_map(|host| host.node.inner.replicas.all());
        let reads = || replicas().map(|it| it.counts().reads).sum::<u64>();
        let (before, mut cursor, mut keys, mut pages) = (reads(), 0, 0, 0);
        while pages == 0 || cursor != 0 {
            let (page, next) = scan(node, cursor, 10).await.unwrap();
            (cursor, keys, pages) = (next, keys + page.len(), pages + 1);
        }
        assert_eq!((keys, pages), (all.len(), 20));
        // Some pages span two shards, and followers ask too. Merging would take eight a page.
        assert!((pages..4 * pages).contains(&(reads() - before)), "{}", reads() - before);
    });
}

#[test]
fn listing_fills_its_page_from_a_single_shard() {
    with_hosts(1, |hosts, _fabric| async move {
        found_with(&hosts, 6).await;
        let mut all = fill(&hosts[0], "a{tag}", 150).await;
        all.extend(fill(&hosts[0], "b", 150).await);
        let mut from = Bytes::new();
        for expected in Vec::from_iter(all).chunks(100) {
            let (prefix, bytes_max) = (Bytes::new(), 1 << 20);
            let scan = Scan { from, prefix, keys_max: 100, bytes_max, values: false };
            let page = hosts[0].node.list(scan, Consistency::Linearizable, &[], soon()).await;
            let keys: Vec<_> = page.unwrap().keys.into_iter().map(|listed| listed.key).collect();
            assert_eq!(keys, expected);
            from = [&keys[99][..], b"\0"].concat().into();
        }
    });
}

const QUEUE: Bytes = Bytes::from_static(b"queue");

/// Pushes 10,000 items, and returns them.
async fn push(host: &Host) -> Vec<Bytes> {
    let items: Vec<Bytes> = (0..10_000).map(|number| number.to_string().into()).collect();
    run(host, "RPUSH", [QUEUE].into_iter().chain(items.clone())).await;
    items
}

async fn view(host: &Host) -> Result<Option<View>, ViewError> {
    let key = Key::try_from(QUEUE).unwrap();
    let read = host.node.get(key.clone(), Consistency::Linearizable, soon()).await.unwrap();
    host.node.view(key, &read.header, soon()).await
}

fn views(hosts: &[Host]) -> usize {
    hosts.iter().map(|host| host.node.inner.views.count()).sum()
}

#[test]
fn view_shows_one_moment_with_or_without_a_replica() {
    with_hosts(4, |hosts, _fabric| async move {
        found_with(&hosts, 1).await;
        assert!(hosts.iter().any(|host| host.node.inner.replicas.get(SHARD).is_none()));
        for host in &hosts {
            let items = push(host).await;
            let (mut open, mut read) = (view(host).await.unwrap().unwrap(), Vec::new());
            run(host, "LPOP", [QUEUE]).await;
            while let Some(page) = open.next(soon()).await.unwrap() {
                assert!(page.words.len() < items.len());
                read.extend(page.words);
                run(host, "DEL", [QUEUE]).await;
            }
            assert!(read == items);
            assert_eq!(views(&hosts), 1);
            drop(open);
            assert!(view(host).await.unwrap().is_none());
            assert_eq!(views(&hosts), 0);
        }
    });
}

#[test]
fn view_is_kept_while_it_is_read_and_then_expires() {
    with_hosts(1, |hosts, _fabric| async move {
        found_with(&hosts, 1).await;
        push(&hosts[0]).await;
        let mut open = view(&hosts[0]).await.unwrap().unwrap();
        for _ in 0..2 {
            sleep(Duration::from_secs(100)).await;
            assert!(open.next(soon()).await.unwrap().is_some());
        }
        sleep(Duration::from_secs(130)).await;
        assert_eq!(views(&hosts), 0);
        assert!(matches!(open.next(soon()).await, Err(ViewError::Unavailable(_))));
    });
}

#[test]
fn views_are_bounded_by_the_size_of_their_collections() {
    with_hosts(0, |_, fabric| async move {
        let odd = Oddity { memory_bytes_max: Some(600_000), ..Oddity::default() };
        let hosts = [start_new(&fabric, 0, odd).await];
        found_with(&hosts, 1).await;
        push(&hosts[0]).await;
        let first = [view(&hosts[0]).await.unwrap(), view(&hosts[0]).await.unwrap()];
        assert_eq!(view(&hosts[0]).await.unwrap_err(), ViewError::Overloaded);
        drop(first);
        assert!(view(&hosts[0]).await.unwrap().is_some());
    });
}
