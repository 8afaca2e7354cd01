//! Watches at nodes with and without replicas, across restarts and partitions.

use steadfast_codec::types::Database;

use super::*;
use crate::events::watch::tail::SILENCE_MAX;
use crate::events::watch::{InvalidatedKeys, OpenWatchError, PrefixWatch, WatchItem, WatchStalledError};

async fn open_watch(host: &SimHost, after: Option<&str>) -> PrefixWatch {
    host.node.events().watch(Database::ZERO, "w/".into(), after, Instant::now() + PATIENCE).await.expect("it opens")
}

/// Returns how [`drain_watch`] shows the write.
async fn write_key(host: &SimHost, key: &str) -> String {
    let response = host.node.keys().write(put_command(key, 1), Instant::now() + PATIENCE).await.expect("it serves");
    format!("{} {:03} {key}", response.header.shard, response.header.applied.0)
}

fn format_watch_item(item: WatchItem) -> String {
    match item {
        WatchItem::Gap(shard) => format!("{shard} gap"),
        WatchItem::Event(shard, event) => {
            format!("{shard} {:03} {}", event.revision.0, event.key.as_bytes().escape_ascii())
        }
    }
}

/// Returns all items until the watch has been idle twice.
async fn drain_watch(watch: &mut PrefixWatch) -> Vec<String> {
    let mut items = Vec::new();
    for _ in 0..2 {
        while let Some(item) = watch.next_item().await.expect("it follows") {
            items.push(format_watch_item(item));
        }
    }
    items
}

#[test]
fn watch_resumes_after_every_event_at_any_node() {
    with_hosts(4, |hosts, _fabric| async move {
        let two = BootstrapRequest { shards: Some(2), ..bootstrap_request(&[0, 1, 2, 3]) };
        hosts[0].node.admin().init_cluster(two, Instant::now() + PATIENCE).await.expect("all are free");
        for host in &hosts {
            host.wait_until_ready().await;
        }
        let without = hosts.iter().find(|it| it.node.inner.replicas.get(SHARD).is_none()).unwrap();
        write_key(&hosts[0], "w/before").await;
        let mut live = open_watch(without, None).await;
        let mut position = live.resume_token();
        assert_eq!(drain_watch(&mut live).await, [""; 0]);
        // Written at once, so that they share entries.
        let keys: Vec<_> = (0..24).map(|n| format!("{}/{n}", ["w", "other"][n % 2])).collect();
        let writes = keys.iter().map(|key| write_key(&hosts[0], key));
        let mut written = futures_util::future::join_all(writes).await;
        written.retain(|it| it.contains("w/"));
        written.sort();
        let mut resumed = Vec::new();
        for host in hosts.iter().cycle().take(written.len()) {
            let mut watch = open_watch(host, Some(&position)).await;
            resumed.extend(watch.next_item().await.unwrap().map(format_watch_item));
            position = watch.resume_token();
        }
        for mut seen in [resumed, drain_watch(&mut live).await] {
            seen.sort_by_key(|item| item.starts_with("s2"));
            assert_eq!(seen, written);
        }
    });
}

#[test]
fn watch_reports_a_gap_once_no_replica_has_the_events() {
    with_hosts(3, |mut hosts, fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let position = open_watch(&hosts[0], None).await.resume_token();
        let written = write_key(&hosts[0], "w/a").await;
        for (at, expected) in [&written, &written, "s1 gap"].into_iter().enumerate() {
            drain_watch(&mut open_watch(&hosts[at], None).await).await;
            hosts[at].node.admin().take_snapshot(SHARD, Instant::now() + PATIENCE).await.expect("there is room");
            let restarted = hosts.remove(at).crash_and_restart(&fabric, at).await;
            restarted.wait_for_all_replicas(1).await;
            assert_eq!(drain_watch(&mut open_watch(&restarted, Some(&position)).await).await, [expected]);
            hosts.insert(at, restarted);
        }
        let later = write_key(&hosts[0], "w/b").await;
        assert_eq!(drain_watch(&mut open_watch(&hosts[1], Some(&position)).await).await, ["s1 gap", &later]);
    });
}

#[test]
fn watch_fails_at_a_partitioned_node_and_resumes_elsewhere() {
    with_hosts(3, |hosts, fabric| async move {
        let (leader, follower) = bootstrap_one_shard(&hosts).await;
        let mut watch = open_watch(&hosts[follower], None).await;
        for other in (0..3).filter(|other| *other != follower) {
            fabric.partition(&format!("m{follower}"), &format!("m{other}"));
        }
        let written = write_key(&hosts[leader], "w/a").await;
        let idle = async { while watch.next_item().await == Ok(None) {} };
        timeout(3 * limits::WATCH_STALENESS_MAX, idle).await.expect("it notices");
        assert_eq!(watch.next_item().await, Err(WatchStalledError(SHARD)));
        let mut resumed = open_watch(&hosts[leader], Some(&watch.resume_token())).await;
        assert_eq!(drain_watch(&mut resumed).await, [written]);
    });
}

#[test]
fn tail_reports_all_keys_as_changed_while_its_node_is_cut_off() {
    for has_replica in [true, false] {
        with_hosts(4, |hosts, fabric| async move {
            let one = BootstrapRequest { shards: Some(1), ..bootstrap_request(&[0, 1, 2, 3]) };
            hosts[0].node.admin().init_cluster(one, Instant::now() + PATIENCE).await.expect("all are free");
            for host in &hosts {
                host.wait_until_ready().await;
            }
            let here = hosts.iter().position(|it| it.node.inner.replicas.get(SHARD).is_some() == has_replica).unwrap();
            let (tail, reports) = (hosts[here].node.events().tail_changes().unwrap(), Mutex::new(Vec::new()));
            let report = |changed: InvalidatedKeys| match changed {
                InvalidatedKeys::Some { keys, flushed } => {
                    reports.lock().extend(keys.into_iter().chain(flushed).map(Key::into_bytes))
                }
                InvalidatedKeys::All => reports.lock().push("all".into()),
            };
            let taken = || std::mem::take(&mut *reports.lock());
            let test = async {
                write_key(&hosts[0], "before").await;
                assert!(tail.catch_up(&|_| true).await);
                taken();
                write_key(&hosts[0], "a").await;
                assert!(tail.catch_up(&|_| true).await);
                assert_eq!(taken(), ["a"]);
                sleep(3 * SILENCE_MAX).await;
                assert_eq!(taken(), [""; 0], "an idle shard is not out of reach");
                for other in (0..4).filter(|other| *other != here) {
                    fabric.partition(&format!("m{here}"), &format!("m{other}"));
                }
                for _ in 0..3 {
                    sleep(SILENCE_MAX + Duration::from_millis(5)).await;
                    assert!(taken().contains(&"all".into()));
                }
                assert!(!tail.catch_up(&|_| true).await);
            };
            tokio::select! {
                biased;
                () = tail.run(&report) => unreachable!("it never returns"),
                () = test => {}
            }
        });
    }
}

/// Equal seeds make equal clusters: the second is the first, restored from before the write.
#[test]
fn watch_refuses_a_position_from_the_future() {
    let positions = &Mutex::new(Vec::new());
    with_hosts(1, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        for _ in 0..5 {
            let position = open_watch(&hosts[0], None).await.resume_token();
            positions.lock().push(position);
            write_key(&hosts[0], "w/a").await;
        }
    });
    let positions = positions.lock().clone();
    with_hosts(1, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        write_key(&hosts[0], "w/a").await;
        open_watch(&hosts[0], Some(&positions[0])).await;
        let ahead =
            hosts[0].node.events().watch(Database::ZERO, "".into(), Some(&positions[4]), Instant::now() + PATIENCE);
        assert_eq!(ahead.await.err(), Some(OpenWatchError::BadPosition));
    });
}

#[test]
fn watches_wake_up_less_often_when_they_are_many() {
    with_hosts(1, |hosts, _fabric| async move {
        bootstrap_one_shard(&hosts).await;
        let mut watches = futures_util::future::join_all((0..1_000).map(|_| open_watch(&hosts[0], None))).await;
        drain_watch(&mut watches[0]).await;
        let started = Instant::now();
        for _ in 0..3 {
            let written = write_key(&hosts[0], "w/a").await;
            assert_eq!(watches[0].next_item().await.unwrap().map(format_watch_item), Some(written));
        }
        assert!(2 * 1_000 * limits::WAKE_INTERVAL_PER_WATCH <= started.elapsed());
    });
}
