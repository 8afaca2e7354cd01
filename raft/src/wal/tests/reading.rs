//! Old entries, read from segments that the writer frees and reuses concurrently.

use futures_util::poll;
use rustix::io::Errno;
use steadfast_codec::limits;

use super::super::archive::{self, Batches};
use super::super::record::{Record, find_entries};
use super::*;
use crate::sys::disk::sim::Refused;

/// A log that keeps two or three entries in memory.
const FORGETFUL: WalConfig = WalConfig { segments_max: 100, memory_bytes_max: 9_000, ..SMALL };

/// Entries of a thousand bytes, all different.
fn texts(term: u64, indexes: Range<u64>) -> Vec<LogEntry> {
    indexes.map(|index| entry(term, index, &format!("{term} {index:0998}"))).collect()
}

/// Appends entries one by one.
async fn fill(log: &GroupLog, entries: &[LogEntry]) {
    for entry in entries {
        append(log, vec![entry.clone()]).await;
    }
}

/// Writes enough to another group that all unneeded files are reused.
async fn use_files_again(node: &Node, from: u64) {
    for index in from..from + 200 {
        append(&node.group(2), vec![large(1, index, 3_000)]).await;
        node.group(2).purge(at(1, index)).await.expect("it runs");
        node.group(2).raise_floor(at(1, index)).await.expect("it runs");
    }
}

#[test]
fn memory_has_the_end_of_the_log_and_the_disk_the_rest() {
    run(31, async {
        let disk = SimDisk::new(31);
        let node = start(&disk, 1, FORGETFUL).expect("it opens");
        let entries = texts(1, 0..200);
        fill(&node.group(1), &entries).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        let held = node.wal.counts().memory_bytes;
        assert!((1_000..=3_000).contains(&held), "{held}");
        assert_eq!(node.group(1).all(0..999), entries);
        assert_eq!(node.group(1).all(57..99), entries[57..99]);
        node.kill(&disk).await;
        let node = start(&disk, 2, FORGETFUL).expect("it opens");
        assert_eq!(
            node.wal.counts().memory_bytes,
            0,
            "a start needs none, however long the log is"
        );
        assert_eq!(node.group(1).all(0..999), entries);
    });
}

#[test]
fn a_segment_that_is_read_is_not_used_again() {
    run(32, async {
        let disk = SimDisk::new(32);
        let node = start(&disk, 1, FORGETFUL).expect("it opens");
        let (log, entries) = (node.group(1), texts(1, 0..20));
        fill(&log, &entries).await;
        let place = archive::lock(&log.shared.archive).find(group(1), 0).expect("it is there");
        let mut batches = Batches::new(&place);
        log.purge(at(1, 19)).await.expect("it runs");
        log.raise_floor(at(1, 19)).await.expect("it runs");
        use_files_again(&node, 0).await;
        let mut found = Vec::new();
        while found.len() < 5 {
            let payload = batches.next().expect("nobody has written there");
            find_entries(&payload, group(1), &mut found).expect("it is as it was");
        }
        assert_eq!(found, entries[..5]);
        let before = node.wal.counts().disk_bytes;
        drop(place);
        use_files_again(&node, 200).await;
        assert!(node.wal.counts().disk_bytes < before, "then it is");
    });
}

#[test]
fn what_is_purged_or_cut_while_it_is_read_is_not_returned() {
    run(33, async {
        let disk = SimDisk::new(33);
        let node = start(&disk, 1, FORGETFUL).expect("it opens");
        let (log, entries) = (node.group(1), texts(1, 0..40));
        fill(&log, &entries).await;
        let readers = u32::try_from(limits::LOG_READERS_MAX).expect("a few");
        let turns = log.shared.readers.acquire_many(readers).await.expect("they are free");
        let mut reading = Box::pin(log.entries(0..10, u64::MAX));
        assert!(poll!(&mut reading).is_pending(), "others read");
        log.purge(at(1, 4)).await.expect("it runs");
        log.raise_floor(at(1, 4)).await.expect("it runs");
        use_files_again(&node, 0).await;
        drop(turns);
        assert_eq!(reading.await.expect("the disk works"), entries[5..10]);

        let turns = log.shared.readers.acquire_many(readers).await.expect("they are free");
        let mut reading = Box::pin(log.entries(20..30, u64::MAX));
        assert!(poll!(&mut reading).is_pending(), "others read");
        log.truncate_after(Some(24)).await.expect("it runs");
        let others = texts(2, 25..50);
        let (_, done) = counter();
        log.append(others.clone(), done()).await.expect("it runs");
        drop(turns);
        // The writer has not got to it: on disk the log still goes on as before.
        let read = reading.now_or_never().expect("nobody waits").expect("the disk works");
        assert_eq!(read, entries[20..25]);
        tokio::time::sleep(Duration::from_millis(5)).await;
        let all = [&entries[5..25], &others].concat();
        assert_eq!(log.all(0..99), all);
        node.kill(&disk).await;
        let node = start(&disk, 2, FORGETFUL).expect("it opens");
        assert_eq!(node.group(1).all(0..99), all);
    });
}

/// A batch may hold entries, their truncation and their replacements; or the replacements come in a later one.
#[test]
fn of_entries_with_one_index_the_last_is_found() {
    run(34, async {
        let disk = SimDisk::new(34);
        let node = start(&disk, 1, FORGETFUL).expect("it opens");
        let log = node.group(1);
        append(&log, texts(1, 0..3)).await;
        let (_, done) = counter();
        log.append(texts(1, 3..8), done()).await.expect("it runs");
        log.truncate_after(Some(4)).await.expect("it runs");
        log.append(texts(2, 5..7), done()).await.expect("it runs");
        log.truncate_after(Some(3)).await.expect("it runs");
        append(&log, texts(3, 4..6)).await;
        append(&log, texts(3, 6..9)).await;
        log.truncate_after(Some(7)).await.expect("it runs");
        append(&log, texts(4, 8..9)).await;
        let expected = [texts(1, 0..4), texts(3, 4..8), texts(4, 8..9)].concat();
        assert_eq!(log.all(0..99), expected);
        node.kill(&disk).await;
        let node = start(&disk, 2, FORGETFUL).expect("it opens");
        assert_eq!(node.group(1).all(0..99), expected);
    });
}

/// Freeing a segment relocates entries, and a full disk may delay that write for long.
#[test]
fn entries_are_found_while_they_cannot_be_moved() {
    run(35, async {
        let disk = SimDisk::new(35);
        let node = start(&disk, 1, FORGETFUL).expect("it opens");
        let entries = texts(1, 0..9);
        fill(&node.group(1), &entries).await;
        node.stop().await;
        let (wal, mut writer) = open(&place(&disk, 2), Start::Again, FORGETFUL).expect("it opens");
        disk.refuse(Refused::Changes(Errno::NOSPC.raw_os_error()));
        let mut records = vec![Record::Replace(group(1), 0, entries.clone().into())];
        writer.tail.write(&mut records).expect_err("there is no room");
        assert_eq!(wal.group(group(1)).all(0..99), entries, "not where they will be");
        disk.refuse(Refused::Nothing);
        writer.tail.write(&mut records).expect("there is room");
        assert_eq!(wal.group(group(1)).all(0..99), entries, "where they are now");
    });
}

#[test]
fn what_has_rotted_since_it_was_written_is_not_returned() {
    run(36, async {
        let disk = SimDisk::new(36);
        let node = start(&disk, 1, FORGETFUL).expect("it opens");
        fill(&node.group(1), &texts(1, 0..9)).await;
        // After the head and a batch for each entry and its marker.
        disk.flip_bit(&files(&disk)[0], 7 * 4096 + 600).expect("it is there");
        assert_eq!(node.group(1).all(0..3), texts(1, 0..3));
        let refused = node.group(1).read(0..9).expect_err("an entry is damaged");
        assert_eq!(refused.kind(), std::io::ErrorKind::InvalidData, "{refused}");
    });
}
