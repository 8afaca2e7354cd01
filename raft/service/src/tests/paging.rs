//! Scans, listings and views: reads that take many requests, at nodes that change in between.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use steadfast_codec::types::Database;
use steadfast_raft::node::api::ScanRequest;
use steadfast_state::commands::paged::ReplyFragment;
use steadfast_state::entry::call::RedisReply;
use steadfast_state::failure::FailureKind;

use super::*;
use crate::keys::cursors::ScanCursorError;
use crate::keys::views::{CollectionView, PagedReadError};

fn test_deadline() -> Instant {
    Instant::now() + PATIENCE
}

async fn bootstrap_with_shards(hosts: &[SimHost], shards: u32) {
    let all: Vec<usize> = (0..hosts.len()).collect();
    hosts[0]
        .node
        .admin()
        .init_cluster(BootstrapRequest { shards: Some(shards), ..bootstrap_request(&all) }, test_deadline())
        .await
        .expect("all are free");
    for host in hosts {
        host.wait_until_ready().await;
    }
}

/// Stores `count` keys that begin with `prefix`, and returns them.
pub(super) async fn put_keys(host: &SimHost, prefix: &str, count: usize) -> BTreeSet<Bytes> {
    let names: Vec<_> = (0..count).map(|number| format!("{prefix}{number:03}")).collect();
    for written in
        join_all(names.iter().map(|name| host.node.keys().write(put_command(name, 1), test_deadline()))).await
    {
        written.expect("it serves");
    }
    names.into_iter().map(Bytes::from).collect()
}

async fn run_command(host: &SimHost, name: &str, words: impl IntoIterator<Item = Bytes>) {
    let call = host
        .node
        .commands()
        .parse_call(Database::ZERO, name.as_bytes(), words.into_iter().collect())
        .expect("it is valid");
    host.node
        .keys()
        .run_calls(&mut vec![call], ReadConsistency::Linearizable, test_deadline())
        .await
        .expect("it serves");
}

pub(super) async fn scan_page(node: &Node, cursor: u64, count: usize) -> Result<(Vec<Bytes>, u64), ScanCursorError> {
    let (keys, next) = node.keys().scan(Database::ZERO, cursor, b"", count).await?;
    Ok((keys.into_iter().map(|listed| listed.key).collect(), next))
}

#[test]
fn scan_continues_at_any_node_while_keys_are_deleted() {
    with_hosts(4, |hosts, _fabric| async move {
        bootstrap_with_shards(&hosts, 6).await;
        let mut left = put_keys(&hosts[0], "k", 100).await;
        let mut cursor = 0;
        for host in hosts.iter().cycle() {
            // The key that the cursor stands for goes too.
            if cursor != 0 {
                let (ahead, _) = scan_page(&host.node, cursor, 1).await.unwrap();
                assert!(left.remove(&ahead[0]));
                run_command(host, "DEL", ahead).await;
            }
            let (keys, next) = scan_page(&host.node, cursor, 7).await.unwrap();
            assert!(keys.len() == 7 || next == 0, "pages span shards");
            for key in keys {
                assert!(left.remove(&key), "{key:?} came twice");
                run_command(host, "DEL", [key]).await;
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
fn scan_continues_after_a_restart_even_without_its_key() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_with_shards(&hosts, 2).await;
        let all = put_keys(&hosts[0], "k", 40).await;
        let (first, cursor) = scan_page(&hosts[0].node, 0, 10).await.unwrap();
        let (_, doomed) = scan_page(&hosts[0].node, 0, 5).await.unwrap();
        let restarted = hosts.remove(0).crash_and_restart(&fabric, 0).await;
        restarted.wait_for_all_replicas(2).await;
        let (rest, end) = scan_page(&restarted.node, cursor, 30).await.unwrap();
        assert_eq!((first.len() + rest.len(), end), (all.len(), 0));
        assert_eq!(first.iter().cloned().chain(rest).collect::<BTreeSet<_>>(), all);
        run_command(&restarted, "DEL", [first[5].clone()]).await;
        let (again, end) = scan_page(&restarted.node, doomed, 50).await.unwrap();
        assert_eq!((again.len(), end), (all.len() - 1, 0));
        assert_eq!(scan_page(&restarted.node, u64::MAX, 10).await, Err(ScanCursorError::BadCursor));
    });
}

#[test]
fn scan_reads_one_shard_per_page() {
    with_hosts(3, |hosts, _fabric| async move {
        bootstrap_with_shards(&hosts, 8).await;
        let (node, all) = (&hosts[0].node, put_keys(&hosts[0], "k", 200).await);
        let replicas = || hosts.iter().flat_map(|host| host.node.inner.replicas.all());
        let reads = || replicas().map(|it| it.stats().reads).sum::<u64>();
        let (before, mut cursor, mut keys, mut pages) = (reads(), 0, 0, 0);
        while pages == 0 || cursor != 0 {
            let (page, next) = scan_page(node, cursor, 10).await.unwrap();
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
        bootstrap_with_shards(&hosts, 6).await;
        let mut all = put_keys(&hosts[0], "a{tag}", 150).await;
        all.extend(put_keys(&hosts[0], "b", 150).await);
        let mut from = Bytes::new();
        for expected in Vec::from_iter(all).chunks(100) {
            let (prefix, bytes_max) = (Bytes::new(), 1 << 20);
            let scan = ScanRequest {
                db: Database::ZERO,
                from,
                prefix,
                keys_max: 100,
                bytes_max,
                with_values: false,
                skips_ephemeral: false,
            };
            let page = hosts[0].node.keys().list_keys(scan, ReadConsistency::Linearizable, &[], test_deadline()).await;
            let keys: Vec<_> = page.unwrap().keys.into_iter().map(|listed| listed.key).collect();
            assert_eq!(keys, expected);
            from = [&keys[99][..], b"\0"].concat().into();
        }
    });
}

const QUEUE: Bytes = Bytes::from_static(b"queue");

/// Pushes 10,000 items, and returns them.
async fn push_list_items(host: &SimHost) -> Vec<Bytes> {
    let items: Vec<Bytes> = (0..10_000).map(|number| number.to_string().into()).collect();
    run_command(host, "RPUSH", [QUEUE].into_iter().chain(items.clone())).await;
    items
}

async fn open_view(host: &SimHost) -> Result<Option<CollectionView>, PagedReadError> {
    let key = Key::try_from(QUEUE).unwrap();
    let read = host.node.keys().get(key.clone(), ReadConsistency::Linearizable, test_deadline()).await.unwrap();
    host.node.keys().open_collection_view(key, &read.header, test_deadline()).await
}

fn open_view_count(hosts: &[SimHost]) -> usize {
    hosts.iter().map(|host| host.node.inner.views.view_count()).sum()
}

#[test]
fn collection_view_is_point_in_time_with_or_without_a_local_replica() {
    with_hosts(4, |hosts, _fabric| async move {
        bootstrap_with_shards(&hosts, 1).await;
        assert!(hosts.iter().any(|host| host.node.inner.replicas.get(SHARD).is_none()));
        for host in &hosts {
            let items = push_list_items(host).await;
            let (mut open, mut read) = (open_view(host).await.unwrap().unwrap(), Vec::new());
            run_command(host, "LPOP", [QUEUE]).await;
            while let Some(page) = open.next_page(test_deadline()).await.unwrap() {
                assert!(page.elements.len() < items.len());
                read.extend(page.elements);
                run_command(host, "DEL", [QUEUE]).await;
            }
            assert!(read == items);
            assert_eq!(open_view_count(&hosts), 1);
            drop(open);
            assert!(open_view(host).await.unwrap().is_none());
            assert_eq!(open_view_count(&hosts), 0);
        }
    });
}

#[test]
fn collection_view_is_kept_while_read_and_expires_when_idle() {
    with_hosts(1, |hosts, _fabric| async move {
        bootstrap_with_shards(&hosts, 1).await;
        push_list_items(&hosts[0]).await;
        let mut open = open_view(&hosts[0]).await.unwrap().unwrap();
        for _ in 0..2 {
            sleep(Duration::from_secs(100)).await;
            assert!(open.next_page(test_deadline()).await.unwrap().is_some());
        }
        sleep(Duration::from_secs(130)).await;
        assert_eq!(open_view_count(&hosts), 0);
        assert!(matches!(open.next_page(test_deadline()).await, Err(PagedReadError::Unavailable(_))));
    });
}

#[test]
fn open_collection_views_are_refused_beyond_a_memory_budget() {
    with_hosts(0, |_, fabric| async move {
        let odd =
            SimHostOptions { memory_bytes_max: Some(1_200_000), has_small_values: true, ..SimHostOptions::default() };
        let hosts = [start_fresh_host(&fabric, 0, odd).await];
        bootstrap_with_shards(&hosts, 1).await;
        push_list_items(&hosts[0]).await;
        let mut first = Vec::new();
        let refusal = loop {
            match open_view(&hosts[0]).await {
                Ok(view) => first.push(view),
                Err(refusal) => break refusal,
            }
        };
        // Two fit into the budget, and the others into the reserve, which has room for the longest value.
        assert_eq!((first.len(), refusal), (2 + 9, PagedReadError::Overloaded));
        drop(first);
        assert!(open_view(&hosts[0]).await.unwrap().is_some());
    });
}

#[test]
fn large_replies_reach_leaders_followers_and_nodes_without_a_replica() {
    with_hosts(4, |hosts, _fabric| async move {
        bootstrap_with_shards(&hosts, 1).await;
        let value = Bytes::from(vec![0xff; 100_000]);
        run_command(&hosts[0], "SET", [QUEUE, value.clone()]).await;
        let whole = vec![RedisReply::Bytes(value); 90];
        for SimHost { node, .. } in &hosts {
            let mget = node.commands().parse_call(Database::ZERO, b"MGET", vec![QUEUE; 90]).unwrap();
            let logged = node
                .keys()
                .exec_transaction(Vec::new(), vec![mget.clone()], test_deadline())
                .await
                .unwrap()
                .into_call_replies();
            assert!(logged == Some(vec![RedisReply::List(whole.clone())]));
            let opened = node.keys().stream_reply(mget, ReadConsistency::Linearizable, test_deadline()).await.unwrap();
            assert_eq!(node.inner.views.view_count() == 1, node.inner.replicas.get(SHARD).is_some());
            let (mut stream, mut parts) = (opened.body, Vec::new());
            while let page @ [_, ..] = &stream.next_page().await.unwrap()[..] {
                parts.extend_from_slice(page);
            }
            assert_eq!((parts.len(), parts.pop()), (92, Some(ReplyFragment::End)));
            assert!(parts.into_iter().skip(1).eq(whole.iter().cloned().map(ReplyFragment::Whole)));
        }
    });
}

#[test]
fn streamed_replies_share_the_memory_of_an_unchanged_value() {
    with_hosts(0, |_, fabric| async move {
        let odd =
            SimHostOptions { memory_bytes_max: Some(1_200_000), has_small_values: true, ..SimHostOptions::default() };
        let hosts = [start_fresh_host(&fabric, 0, odd).await];
        bootstrap_with_shards(&hosts, 1).await;
        push_list_items(&hosts[0]).await;
        let node = &hosts[0].node;
        let lrange =
            node.commands().parse_call(Database::ZERO, b"LRANGE", vec![QUEUE, "0".into(), "-1".into()]).unwrap();
        let open = || node.keys().stream_reply(lrange.clone(), ReadConsistency::Linearizable, test_deadline());
        let mut streams = Vec::new();
        // Two versions of the list fit into the budget, and nine more into the reserve.
        for _ in 0..2 + 9 {
            streams.extend(join_all((0..5).map(|_| open())).await.into_iter().map(Result::unwrap));
            run_command(&hosts[0], "LPOP", [QUEUE]).await;
        }
        assert_eq!(open().await.unwrap_err().kind(), FailureKind::TryAgain);
        drop(streams);
        assert!(open().await.is_ok());
    });
}
