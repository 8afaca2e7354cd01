//! Old entries, read from segments that the writer frees and reuses concurrently.

use futures_util::poll;
use rustix::io::Errno;
use steadfast_codec::limits;
use steadfast_sim::disk::SimDiskFailureMode;

use super::super::archive::SegmentBatchReader;
use super::super::record::{WalRecord, collect_group_entries};
use super::limits::append_and_purge;
use super::*;
use crate::wal::group_cache::lock_or_panic;

/// A log that keeps two or three entries in memory.
const FORGETFUL: WalConfig = WalConfig { segments_max: Some(100), memory_bytes_max: 9_000, ..SMALL };

/// Entries of a thousand bytes, all different.
fn distinct_entries(term: u64, indexes: Range<u64>) -> Vec<LogEntry> {
    indexes.map(|index| text_entry(term, index, &format!("{term} {index:0998}"))).collect()
}

async fn append_each(log: &GroupLog, entries: &[LogEntry]) {
    for entry in entries {
        append_durably(log, vec![entry.clone()]).await;
    }
}

/// Writes enough to another group that all unneeded files are reused.
async fn force_segment_reuse(node: &RunningWal, from: u64) {
    for index in from..from + 200 {
        append_durably(&node.group_log(2), vec![sized_entry(1, index, 3_000)]).await;
        node.group_log(2).purge(log_position(1, index)).await.expect("it runs");
        node.group_log(2).raise_retention_floor(log_position(1, index)).await.expect("it runs");
    }
}

#[test]
fn recent_entries_come_from_memory_and_older_ones_from_disk() {
    simulate(31, async {
        let disk = SimDisk::new(31);
        let node = start_wal(&disk, 1, FORGETFUL).expect("it opens");
        let entries = distinct_entries(1, 0..200);
        append_each(&node.group_log(1), &entries).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        let held = node.wal.stats().memory_bytes;
        assert!((1_000..=3_000).contains(&held), "{held}");
        assert_eq!(node.group_log(1).entries_in(0..999), entries);
        assert_eq!(node.group_log(1).entries_in(57..99), entries[57..99]);
        node.kill(&disk).await;
        let node = start_wal(&disk, 2, FORGETFUL).expect("it opens");
        assert_eq!(node.wal.stats().memory_bytes, 0, "a start needs none, however long the log is");
        assert_eq!(node.group_log(1).entries_in(0..999), entries);
    });
}

#[test]
fn wal_caches_few_entries_once_they_are_old() {
    simulate(33, async {
        let config = WalConfig { segment_bytes: 16 << 20, memory_bytes_max: 64 << 20, ..SMALL };
        let node = start_wal(&SimDisk::new(33), 1, config).expect("it opens");
        let entries: Vec<_> = (0..9).map(|index| sized_entry(1, index, 500_000)).collect();
        append_each(&node.group_log(1), &entries[..8]).await;
        assert!(limits::LOG_KEPT_BYTES_MIN + 1_000_000 < node.wal.stats().memory_bytes);
        tokio::time::sleep(2 * limits::LOG_KEPT_TIME).await;
        append_each(&node.group_log(1), &entries[8..]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        assert!(node.wal.stats().memory_bytes <= limits::LOG_KEPT_BYTES_MIN);
        assert!(node.group_log(1).entries_in(0..9) == entries);
    });
}

#[test]
fn wal_segment_being_read_is_not_reused() {
    simulate(32, async {
        let disk = SimDisk::new(32);
        let node = start_wal(&disk, 1, FORGETFUL).expect("it opens");
        let (log, entries) = (node.group_log(1), distinct_entries(1, 0..20));
        append_each(&log, &entries).await;
        let place = lock_or_panic(&log.shared.archive).locate(group_id(1), 0).expect("it is there");
        let mut batches = SegmentBatchReader::new(&place);
        log.purge(log_position(1, 19)).await.expect("it runs");
        log.raise_retention_floor(log_position(1, 19)).await.expect("it runs");
        force_segment_reuse(&node, 0).await;
        let mut found = Vec::new();
        while found.len() < 5 {
            let payload = batches.next_payload().expect("nobody has written there");
            collect_group_entries(&payload, group_id(1), &mut found).expect("it is as it was");
        }
        assert_eq!(found, entries[..5]);
        let before = node.wal.stats().disk_bytes;
        drop(place);
        force_segment_reuse(&node, 200).await;
        assert!(node.wal.stats().disk_bytes < before, "then it is");
    });
}

#[test]
fn entries_purged_or_truncated_during_a_read_are_not_returned() {
    simulate(33, async {
        let disk = SimDisk::new(33);
        let node = start_wal(&disk, 1, FORGETFUL).expect("it opens");
        let (log, entries) = (node.group_log(1), distinct_entries(1, 0..40));
        append_each(&log, &entries).await;
        let readers = u32::try_from(limits::LOG_READERS_MAX).expect("a few");
        let turns = log.shared.readers.acquire_many(readers).await.expect("they are free");
        let mut reading = Box::pin(log.entries(0..10, u64::MAX));
        assert!(poll!(&mut reading).is_pending(), "others read");
        log.purge(log_position(1, 4)).await.expect("it runs");
        log.raise_retention_floor(log_position(1, 4)).await.expect("it runs");
        force_segment_reuse(&node, 0).await;
        drop(turns);
        assert_eq!(reading.await.expect("the disk works"), entries[5..10]);

        let turns = log.shared.readers.acquire_many(readers).await.expect("they are free");
        let mut reading = Box::pin(log.entries(20..30, u64::MAX));
        assert!(poll!(&mut reading).is_pending(), "others read");
        log.truncate_after(Some(24)).await.expect("it runs");
        let others = distinct_entries(2, 25..50);
        let (_, done) = counting_callback();
        log.append(others.clone(), done()).await.expect("it runs");
        drop(turns);
        // The writer has not got to it: on disk the log still goes on as before.
        let read = reading.now_or_never().expect("nobody waits").expect("the disk works");
        assert_eq!(read, entries[20..25]);
        tokio::time::sleep(Duration::from_millis(5)).await;
        let all = [&entries[5..25], &others].concat();
        assert_eq!(log.entries_in(0..99), all);
        node.kill(&disk).await;
        let node = start_wal(&disk, 2, FORGETFUL).expect("it opens");
        assert_eq!(node.group_log(1).entries_in(0..99), all);
    });
}

/// A batch may hold entries, their truncation and their replacements; or the replacements come in a later one.
#[test]
fn wal_returns_the_last_entry_written_at_an_index() {
    simulate(34, async {
        let disk = SimDisk::new(34);
        let node = start_wal(&disk, 1, FORGETFUL).expect("it opens");
        let log = node.group_log(1);
        append_durably(&log, distinct_entries(1, 0..3)).await;
        let (_, done) = counting_callback();
        log.append(distinct_entries(1, 3..8), done()).await.expect("it runs");
        log.truncate_after(Some(4)).await.expect("it runs");
        log.append(distinct_entries(2, 5..7), done()).await.expect("it runs");
        log.truncate_after(Some(3)).await.expect("it runs");
        append_durably(&log, distinct_entries(3, 4..6)).await;
        append_durably(&log, distinct_entries(3, 6..9)).await;
        log.truncate_after(Some(7)).await.expect("it runs");
        append_durably(&log, distinct_entries(4, 8..9)).await;
        let expected = [distinct_entries(1, 0..4), distinct_entries(3, 4..8), distinct_entries(4, 8..9)].concat();
        assert_eq!(log.entries_in(0..99), expected);
        node.kill(&disk).await;
        let node = start_wal(&disk, 2, FORGETFUL).expect("it opens");
        assert_eq!(node.group_log(1).entries_in(0..99), expected);
    });
}

/// Readers bound their memory by the entries' bytes, which are few beside what is read to find a quiet group's.
#[test]
fn entries_from_disk_keep_no_other_bytes_in_memory() {
    simulate(37, async {
        let disk = SimDisk::new(37);
        let node = start_wal(&disk, 1, FORGETFUL).expect("it opens");
        append_each(&node.group_log(1), &distinct_entries(1, 0..20)).await;
        node.stop().await;
        let node = start_wal(&disk, 2, FORGETFUL).expect("it opens");
        let entries = node.group_log(1).entries_in(0..99);
        assert_eq!(entries, distinct_entries(1, 0..20));
        for entry in entries {
            let WalEntryPayload::Normal(bytes) = entry.payload else { panic!("{entry:?}") };
            let own = bytes.try_into_mut().expect("it shares its buffer with no other entry");
            assert_eq!(own.capacity(), own.len());
        }
    });
}

#[test]
fn scattered_entries_are_relocated_with_few_reads_between_two_writes() {
    let config = WalConfig { segments_max: Some(100), ..SMALL };
    for truncated_at in (300..400).step_by(10) {
        simulate(38, async {
            let disk = SimDisk::new(38);
            let node = start_wal(&disk, 1, config).expect("it opens");
            let (quiet, mut expected) = (node.group_log(1), Vec::new());
            for index in 0..800 {
                let reads_before = disk.stats().reads;
                if index == truncated_at {
                    quiet.truncate_after(Some(1)).await.expect("it runs");
                    let len = expected.len() as u64;
                    expected.splice(2.., (2..len).map(|index| text_entry(2, index, "new")));
                    append_durably(&quiet, expected[2..].to_vec()).await;
                }
                if index % 10 == 0 {
                    let entry = text_entry(1 + u64::from(truncated_at <= index), expected.len() as u64, "few");
                    append_durably(&quiet, vec![entry.clone()]).await;
                    expected.push(entry);
                }
                append_and_purge(&node, 2, index, 3_000).await;
                let reads = disk.stats().reads - reads_before;
                assert!(reads <= 6, "{reads} reads at write {index}");
            }
            let stats = node.wal.stats();
            assert!(stats.segments + 50 < stats.bytes / SMALL.segment_bytes, "they have moved: {stats:?}");
            node.kill(&disk).await;
            let node = start_wal(&disk, 2, config).expect("it opens");
            assert_eq!(node.group_log(1).entries_in(0..999), expected, "truncated at {truncated_at}");
        });
    }
}

#[test]
fn scattered_entries_are_relocated_before_a_small_disk_is_full() {
    simulate(39, async {
        let disk = SimDisk::new(39);
        let node = start_wal(&disk, 1, WalConfig { segments_max: Some(100), ..SMALL }).expect("it opens");
        // The log counts as long at 50 segments, and collecting would take several more.
        disk.set_free_bytes(53 * SMALL.segment_bytes);
        for index in 0..800 {
            if index % 10 == 0 {
                append_durably(&node.group_log(1), vec![text_entry(1, index / 10, "few")]).await;
            }
            append_and_purge(&node, 2, index, 3_000).await;
        }
        assert_eq!(node.group_log(1).entries_in(0..99).len(), 80);
    });
}

/// Freeing a segment relocates entries, and a full disk may delay that write for long.
#[test]
fn wal_entries_stay_readable_while_their_relocation_is_blocked() {
    simulate(35, async {
        let disk = SimDisk::new(35);
        let node = start_wal(&disk, 1, FORGETFUL).expect("it opens");
        let entries = distinct_entries(1, 0..9);
        append_each(&node.group_log(1), &entries).await;
        node.stop().await;
        let (wal, mut writer) = open_wal(&test_location(&disk, 2), WalOpenMode::Reopen, FORGETFUL).expect("it opens");
        disk.set_failure_mode(SimDiskFailureMode::Changes(Errno::NOSPC.raw_os_error()));
        let mut records = vec![WalRecord::Replace(group_id(1), 0, entries.clone().into())];
        writer.tail.write_batch(&mut records).expect_err("there is no room");
        assert_eq!(wal.group_log(group_id(1)).entries_in(0..99), entries, "not where they will be");
        disk.set_failure_mode(SimDiskFailureMode::Nothing);
        writer.tail.write_batch(&mut records).expect("there is room");
        assert_eq!(wal.group_log(group_id(1)).entries_in(0..99), entries, "where they are now");
    });
}

#[test]
fn corrupt_entries_on_disk_are_not_returned() {
    simulate(36, async {
        let disk = SimDisk::new(36);
        let node = start_wal(&disk, 1, FORGETFUL).expect("it opens");
        append_each(&node.group_log(1), &distinct_entries(1, 0..9)).await;
        // After the head and a batch for each entry and its marker.
        disk.flip_bit(&segment_files(&disk)[0], 7 * 4096 + 600).expect("it is there");
        assert_eq!(node.group_log(1).entries_in(0..3), distinct_entries(1, 0..3));
        let refused = node.group_log(1).try_entries_in(0..9).expect_err("an entry is damaged");
        assert_eq!(refused.kind(), std::io::ErrorKind::InvalidData, "{refused}");
    });
}
