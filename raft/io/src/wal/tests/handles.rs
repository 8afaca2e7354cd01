//! What shards see.

use super::*;

#[test]
fn wal_entries_are_visible_at_once_and_callbacks_run_after_the_sync() {
    simulate(1, async {
        let disk = SimDisk::new(1);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        let log = node.group_log(1);
        let (count, done) = counting_callback();
        log.append(vec![text_entry(1, 0, "a"), text_entry(1, 1, "bb")], done()).await.expect("it runs");
        assert_eq!(log.entries_in(0..9).len(), 2);
        assert_eq!(log.state().last, Some(log_position(1, 1)));
        tokio::task::yield_now().await;
        let syncs = node.wal.stats().syncs;
        assert_eq!(count.load(Ordering::Relaxed), 0, "written, not synced");
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert_eq!(count.load(Ordering::Relaxed), 1);
        assert_eq!(node.wal.stats().syncs, syncs + 1);
        let limited = async |bytes| log.entries(0..9, bytes).await.expect("it reads").len();
        assert_eq!((limited(0).await, limited(3).await), (1, 2), "at least one");
        assert_eq!(log.entries_in(1..2), vec![text_entry(1, 1, "bb")]);
        node.stop().await;
        assert_eq!(log.truncate_after(Some(0)).await, Err(WalClosedError));
    });
}

#[test]
fn wal_appends_during_a_sync_share_the_next_sync() {
    simulate(2, async {
        let disk = SimDisk::new(2);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        append_durably(&node.group_log(1), vec![text_entry(1, 0, "warm")]).await;
        let before = node.wal.stats();
        let (count, done) = counting_callback();
        for shard in 1..=5 {
            let next = u64::from(shard == 1);
            for index in next..next + 20 {
                let log = node.group_log(shard);
                log.append(vec![text_entry(1, index, "x")], done()).await.expect("it runs");
            }
        }
        tokio::time::sleep(Duration::from_millis(9)).await;
        assert_eq!(count.load(Ordering::Relaxed), 100);
        let after = node.wal.stats();
        assert_eq!(after.records - before.records, 100);
        assert!(after.syncs - before.syncs <= 2, "{before:?} {after:?}");
        assert_eq!((after.queued_bytes, after.segments), (0, 1));
    });
}

#[test]
fn wal_records_without_a_waiter_are_not_synced() {
    simulate(3, async {
        let disk = SimDisk::new(3);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        let log = node.group_log(1);
        append_durably(&log, (0..9).map(|i| text_entry(1, i, "x")).collect()).await;
        let before = node.wal.stats();
        log.save_committed(Some(log_position(1, 8))).await.expect("it runs");
        log.truncate_after(Some(8)).await.expect("nothing to do");
        log.purge(log_position(1, 4)).await.expect("it runs");
        log.purge(log_position(1, 3)).await.expect("nothing to do");
        log.raise_retention_floor(log_position(1, 2)).await.expect("it runs");
        log.raise_retention_floor(log_position(1, 1)).await.expect("it runs");
        tokio::time::sleep(Duration::from_millis(9)).await;
        let after = node.wal.stats();
        assert_eq!(after.syncs, before.syncs);
        assert_eq!(after.records, before.records + 4);
        node.kill(&disk).await;
        let node = start_wal(&disk, 2, SMALL).expect("it opens");
        let state = node.group_log(1).state();
        assert_eq!((state.committed, state.purged), (Some(log_position(1, 8)), Some(log_position(1, 4))));
        assert_eq!(state.floor, Some(log_position(1, 2)));
        assert_eq!(node.group_log(1).entries_in(0..99).len(), 4);
        assert_eq!(node.wal.group_ids(), vec![group_id(1)]);
    });
}

#[test]
fn large_wal_appends_are_split_and_called_back_once() {
    simulate(4, async {
        let disk = SimDisk::new(4);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        let (count, done) = counting_callback();
        let entries = (0..40).map(|i| sized_entry(1, i, 3_000)).collect::<Vec<_>>();
        node.group_log(1).append(entries.clone(), done()).await.expect("it runs");
        while count.load(Ordering::Relaxed) == 0 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert!(1 < node.wal.stats().segments, "{:?}", node.wal.stats());
        node.stop().await;
        let node = start_wal(&disk, 2, SMALL).expect("it opens");
        assert_eq!(node.group_log(1).entries_in(0..99), entries);
    });
}

#[test]
#[should_panic(expected = "does not follow")]
fn appending_with_an_index_gap_panics() {
    simulate(5, async {
        let node = start_wal(&SimDisk::new(5), 1, SMALL).expect("it opens");
        append_durably(&node.group_log(1), vec![text_entry(1, 0, "a")]).await;
        append_durably(&node.group_log(1), vec![text_entry(1, 2, "c")]).await;
    });
}

/// A log of entries 0 to 19, purged up to 15, with the floor at 9.
async fn purged_log(disk: &SimDisk) -> RunningWal {
    let node = start_wal(disk, 1, SMALL).expect("it opens");
    let log = node.group_log(1);
    append_durably(&log, (0..20).map(|i| text_entry(1, i, "x")).collect()).await;
    log.purge(log_position(1, 15)).await.expect("it runs");
    log.raise_retention_floor(log_position(1, 9)).await.expect("it runs");
    node
}

#[test]
fn wal_started_from_an_older_snapshot_restores_purged_entries() {
    simulate(6, async {
        let disk = SimDisk::new(6);
        let node = purged_log(&disk).await;
        node.stop().await;
        let node = start_wal(&disk, 2, SMALL).expect("it opens");
        let log = node.group_log(1);
        assert!(
            log.has_no_gap_after_snapshot(Some(log_position(1, 9)))
                && log.has_no_gap_after_snapshot(Some(log_position(1, 99)))
        );
        assert!(!log.has_no_gap_after_snapshot(Some(log_position(1, 8))) && !log.has_no_gap_after_snapshot(None));
        log.reconcile_with_snapshot(Some(log_position(1, 9))).await.expect("it reads");
        assert_eq!(log.state().purged, Some(log_position(1, 9)));
        assert_eq!(log.entries_in(0..99), (10..20).map(|i| text_entry(1, i, "x")).collect::<Vec<_>>());
        append_durably(&log, vec![text_entry(1, 20, "x")]).await;
        node.kill(&disk).await;
        let node = start_wal(&disk, 3, SMALL).expect("it opens");
        assert_eq!(node.group_log(1).entries_in(0..99).len(), 11, "and stays so");
        node.group_log(1).reconcile_with_snapshot(Some(log_position(1, 12))).await.expect("it reads");
        assert_eq!(node.group_log(1).state().purged, Some(log_position(1, 9)), "the lower of the two");
    });
}

#[test]
fn a_log_that_ends_before_its_snapshot_is_emptied() {
    simulate(7, async {
        let disk = SimDisk::new(7);
        let node = purged_log(&disk).await;
        append_vote(&node.group_log(1)).await;
        for (snapshot, kept) in [(log_position(1, 17), 4), (log_position(2, 18), 0), (log_position(2, 30), 0)] {
            let log = node.group_log(1);
            log.reconcile_with_snapshot(Some(snapshot)).await.expect("it runs");
            assert_eq!(log.entries_in(0..99).len(), kept, "{snapshot}");
            let state = log.state();
            assert_eq!(state.purged, Some(if kept == 0 { snapshot } else { log_position(1, 15) }));
            assert_eq!(state.vote, Some(vote_in_term(4)));
        }
        append_durably(&node.group_log(1), vec![text_entry(2, 31, "y")]).await;
        node.stop().await;
        let node = start_wal(&disk, 2, SMALL).expect("it opens");
        let log = node.group_log(1);
        assert_eq!(log.entries_in(0..99), vec![text_entry(2, 31, "y")]);
        assert!(!log.has_no_gap_after_snapshot(Some(log_position(1, 29))), "what was before is gone");
        assert_eq!((log.state().purged, log.state().vote), (Some(log_position(2, 30)), Some(vote_in_term(4))));
    });
}

#[test]
fn a_conflicting_entry_at_the_snapshot_empties_the_log() {
    simulate(8, async {
        let disk = SimDisk::new(8);
        let node = purged_log(&disk).await;
        node.group_log(1).reconcile_with_snapshot(Some(log_position(3, 12))).await.expect("it reads");
        assert_eq!(node.group_log(1).state().last, Some(log_position(3, 12)));
        let fresh = node.group_log(2);
        assert!(fresh.has_no_gap_after_snapshot(None) && fresh.has_no_gap_after_snapshot(Some(log_position(1, 5))));
        fresh.reconcile_with_snapshot(None).await.expect("nothing to do");
        assert_eq!(fresh.state(), GroupLogStatus::default());
    });
}

async fn append_vote(log: &GroupLog) {
    let (count, done) = counting_callback();
    log.save_vote(vote_in_term(4), done()).await.expect("it runs");
    while count.load(Ordering::Relaxed) == 0 {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

#[test]
fn wal_keeps_the_vote_of_a_dropped_raft_group() {
    simulate(9, async {
        let disk = SimDisk::new(9);
        let node = purged_log(&disk).await;
        append_vote(&node.group_log(1)).await;
        node.wal.drop_group(group_id(1)).await.expect("it runs");
        let expected = GroupLogStatus { vote: Some(vote_in_term(4)), ..GroupLogStatus::default() };
        assert_eq!(node.group_log(1).state(), expected);
        append_durably(&node.group_log(1), vec![text_entry(5, 0, "again")]).await;
        node.stop().await;
        let node = start_wal(&disk, 2, SMALL).expect("it opens");
        assert_eq!(node.group_log(1).state().vote, Some(vote_in_term(4)));
        assert_eq!(node.group_log(1).entries_in(0..9), vec![text_entry(5, 0, "again")]);
    });
}

#[test]
fn a_failed_sync_closes_the_log_and_runs_no_callback() {
    simulate(10, async {
        let disk = SimDisk::new(10);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        append_durably(&node.group_log(1), vec![text_entry(1, 0, "a")]).await;
        disk.fail_next_sync();
        let (count, done) = counting_callback();
        node.group_log(1).append(vec![text_entry(1, 1, "b")], done()).await.expect("it still runs");
        assert!(node.writer.await.expect("no panic").is_err());
        assert_eq!(count.load(Ordering::Relaxed), 0);
        assert_eq!(node.wal.group_log(group_id(1)).save_committed(None).await, Err(WalClosedError));
        disk.kill_process();
        // What the failed sync may have dropped is rewritten before it is visible.
        let node = start_wal(&disk, 2, SMALL).expect("it opens");
        assert_eq!(node.group_log(1).entries_in(0..9).len(), 2);
        disk.power_cut();
        let node = start_wal(&disk, 3, SMALL).expect("it opens");
        assert_eq!(node.group_log(1).entries_in(0..9).len(), 2);
    });
}

#[test]
fn wal_writer_thread_writes_to_a_real_disk() {
    let directory = tempfile::tempdir().expect("a directory");
    let disk: Arc<dyn Disk> = Arc::new(steadfast_sys::disk::RealDisk);
    for boot in 1..=3 {
        let start = if boot == 1 { WalOpenMode::Create } else { WalOpenMode::Reopen };
        let directory = directory.path().join("log");
        let place = WalHome { disk: Arc::clone(&disk), directory, id: ID, boot: BootNumber(boot) };
        let (wal, writer) = open_wal(&place, start, SMALL).expect("it opens");
        let (batches, thread) = (wal.stats().batches, writer.spawn_thread());
        simulate(boot, async {
            let log = wal.group_log(group_id(1));
            let found = log.entries(0..9, u64::MAX).await.expect("the disk works");
            assert_eq!(found.len() as u64, boot - 1);
            append_durably(&log, vec![text_entry(1, boot - 1, "x")]).await;
        });
        let began = tokio::time::Instant::now();
        while wal.stats().batches < batches + 2 {
            assert!(began.elapsed() < Duration::from_secs(60), "no marker follows the last sync");
            std::thread::yield_now();
        }
        drop(wal);
        thread.join().expect("the writer stops with the last handle");
    }
}
