//! Memory and disk stay within their bounds, and what cannot be refused always finds room.

use rustix::io::Errno;
use steadfast_codec::limits;

use super::*;
use crate::sys::disk::sim::Refused;

/// Appends `bytes` to a group, if there is room, and lets it snapshot all of it twice.
async fn append_and_purge(node: &Node, shard: u32, index: u64, bytes: usize) {
    let room = node.wal.admit(bytes as u64).expect("there is room");
    append(&node.group(shard), vec![large(1, index, bytes)]).await;
    drop(room);
    node.group(shard).purge(at(1, index)).await.expect("it runs");
    node.group(shard).raise_floor(at(1, index)).await.expect("it runs");
}

#[test]
fn files_are_used_again() {
    run(21, async {
        let disk = SimDisk::new(21);
        let node = start(&disk, 1, SMALL).expect("it opens");
        for index in 0..200 {
            append_and_purge(&node, 1, index, 3_000).await;
            let counts = node.wal.counts();
            assert!(counts.segments <= 3 && counts.disk_bytes <= 5 * SMALL.segment_bytes);
        }
        assert!(files(&disk).len() <= 5, "{:?}", files(&disk));
    });
}

#[test]
fn a_quiet_group_does_not_pin_the_log() {
    run(22, async {
        let disk = SimDisk::new(22);
        let node = start(&disk, 1, SMALL).expect("it opens");
        // Of the quiet group's entries, some are purged and must be read back from the disk.
        append(&node.group(1), (0..9).map(|i| entry(1, i, "quiet")).collect()).await;
        node.group(1).purge(at(1, 5)).await.expect("it runs");
        node.group(1).raise_floor(at(1, 2)).await.expect("it runs");
        for index in 0..300 {
            append_and_purge(&node, 2, index, 3_000).await;
            assert!(node.wal.counts().segments <= 4, "{:?}", node.wal.counts());
        }
        assert_eq!(*node.wal.pressure().borrow(), Pressure::default());
        node.stop().await;
        let node = start(&disk, 2, SMALL).expect("it opens");
        let quiet = node.group(1);
        assert_eq!(quiet.all(0..99).len(), 3);
        quiet.start_from(Some(at(1, 2))).await.expect("they were written again");
        let expected: Vec<_> = (3..9).map(|i| entry(1, i, "quiet")).collect();
        assert_eq!(quiet.all(0..99), expected);
    });
}

#[test]
fn a_stuck_group_is_named_and_bounds_the_log() {
    run(23, async {
        let disk = SimDisk::new(23);
        let node = start(&disk, 1, SMALL).expect("it opens");
        let pressure = node.wal.pressure();
        append(&node.group(1), (0..10).map(|i| large(1, i, 3_000)).collect()).await;
        let mut index = 0;
        let full = loop {
            match node.wal.admit(3_000) {
                Ok(_room) => append(&node.group(2), vec![large(1, index, 3_000)]).await,
                Err(full) => break full,
            }
            node.group(2).purge(at(1, index)).await.expect("it runs");
            node.group(2).raise_floor(at(1, index)).await.expect("it runs");
            index += 1;
            assert!(index < 1_000, "the log grows without end");
        };
        assert_eq!(full, Full::Log);
        assert_eq!(pressure.borrow().pinning, [group(1)]);
        let segments = node.wal.counts().segments;
        assert!((5..=7).contains(&segments), "{segments}");
        // What cannot be refused is not, and the log still fits.
        for term in 1..20 {
            let (_, done) = counter();
            node.group(2).save_vote(vote(term), done()).await.expect("it runs");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        node.group(1).purge(at(1, 9)).await.expect("it runs");
        node.group(1).raise_floor(at(1, 9)).await.expect("it runs");
        append(&node.group(1), vec![large(1, 10, 10)]).await;
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(node.wal.admit(3_000).is_ok(), "{:?}", node.wal.counts());
        assert!(node.wal.counts().segments <= 2);
        assert_eq!(*pressure.borrow(), Pressure::default());
    });
}

#[test]
fn one_group_after_the_other_is_asked_to_snapshot() {
    run(26, async {
        let config = WalConfig { segments_max: 100, memory_bytes_max: 300_000, ..SMALL };
        let node = start(&SimDisk::new(26), 1, config).expect("it opens");
        let pressure = node.wal.pressure();
        let fill = async |number: u32, entries: Range<u64>| {
            for index in entries {
                append(&node.group(number), vec![large(1, index, 3_000)]).await;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let note = async |number: u32, index: Option<u64>, bytes: u64| {
            let snapshot = index.map(|index| at(1, index));
            node.group(number).note_snapshot(snapshot, bytes).await.expect("it runs");
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        let due = || pressure.borrow().due.clone();
        for number in 1..=3 {
            note(number, None, 0).await;
            fill(number, 0..10).await;
        }
        assert_eq!(due(), [], "less than a third of the bound is held");
        fill(2, 10..15).await;
        assert_eq!(due(), [group(2)], "it holds most");
        note(2, Some(14), 10_000).await;
        fill(1, 10..20).await;
        fill(3, 10..17).await;
        assert_eq!(due(), [group(1)]);
        // No snapshot shortens the log, so every group that holds much is asked.
        fill(1, 20..55).await;
        assert_eq!(due(), [group(1), group(3)]);
        // A snapshot is put off until the log has grown by its size.
        note(1, Some(54), 150_000).await;
        note(3, Some(16), 0).await;
        fill(1, 55..100).await;
        assert_eq!(due(), []);
        fill(1, 100..106).await;
        assert_eq!(due(), [group(1)]);
    });
}

/// Returns how many segments a log may have that holds a mebibyte of data, on a disk with room for so many.
async fn allowed(free: u64) -> u64 {
    let disk = SimDisk::new(29);
    let config = WalConfig { segments_max: 40, ..SMALL };
    let node = start(&disk, 1, config).expect("it opens");
    node.group(1).note_snapshot(None, 1 << 20).await.expect("it runs");
    append(&node.group(1), vec![entry(1, 0, "x")]).await;
    tokio::time::sleep(limits::DISK_SPACE_AGE_MAX).await;
    disk.fill(free * SMALL.segment_bytes);
    node.wal.measure();
    tokio::time::sleep(Duration::from_millis(1)).await;
    // Of its sixteen blocks each has one for the head and one for the closing batch.
    1 + node.wal.counts().log_room_bytes / (14 * 4096)
}

#[test]
fn the_log_may_grow_with_the_data_where_the_disk_has_room() {
    run(29, async {
        // The data takes 16 segments, and the log three times as many, capped by the setting. At twice that it is full.
        assert_eq!(allowed(1_000).await, 2 * 40);
        // Snapshots need room for twice the data. The log may use the rest.
        assert_eq!(allowed(32 + 20).await, 2 * (20 + 1));
        assert_eq!(allowed(20).await, 2 * limits::SEGMENTS_MIN as u64);
    });
}

#[test]
fn memory_is_bounded_and_leaders_leave_some_to_followers() {
    run(24, async {
        let config = WalConfig { segments_max: 100, memory_bytes_max: 200_000, ..SMALL };
        let disk = SimDisk::new(24);
        let node = start(&disk, 1, config).expect("it opens");
        // The writer does not run, as if the disk were slow.
        let (count, done) = counter();
        let mut index = 0;
        while let Ok(_room) = node.wal.admit(3_000) {
            let appended = node.group(1).append(vec![large(1, index, 3_000)], done()).await;
            appended.expect("it runs");
            index += 1;
        }
        assert_eq!(node.wal.admit(3_000).map(drop), Err(Full::Log));
        let memory_bytes = node.wal.counts().memory_bytes;
        assert!((150_000..=175_000).contains(&memory_bytes), "{memory_bytes}");
        assert!(node.wal.admit_append(3_000).is_ok(), "followers have a little more");
        assert_eq!(node.wal.admit_append(40_000).map(drop), Err(Full::Log));
        while count.load(Ordering::Relaxed) < usize::try_from(index).expect("a few") {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        let memory_bytes = node.wal.counts().memory_bytes;
        assert!((50_000..=66_666).contains(&memory_bytes), "{memory_bytes}");
        assert!(node.wal.admit(3_000).is_ok());
        assert_eq!(node.group(1).all(0..999).len() as u64, index);
    });
}

#[test]
fn room_is_taken_until_it_is_given_back() {
    run(25, async {
        let config = WalConfig { segments_max: 100, memory_bytes_max: 200_000, ..SMALL };
        let node = start(&SimDisk::new(25), 1, config).expect("it opens");
        let first = node.wal.admit(100_000).expect("there is room");
        assert_eq!(node.wal.admit(100_000).map(drop), Err(Full::Log));
        drop(first);
        assert!(node.wal.admit(100_000).is_ok());
    });
}

#[test]
fn a_full_disk_refuses_entries_and_takes_votes() {
    run(26, async {
        let disk = SimDisk::new(26);
        let config = WalConfig { segments_max: 50, ..SMALL };
        let node = start(&disk, 1, config).expect("it opens");
        append(&node.group(1), vec![entry(1, 0, "x")]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        disk.fill(SMALL.segment_bytes + 5_000);
        let mut index = 1;
        while let Ok(_room) = node.wal.admit(3_000) {
            append(&node.group(1), vec![large(1, index, 3_000)]).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            index += 1;
        }
        assert!(5 < index, "{index}");
        assert_eq!(node.wal.admit(1).map(drop), Err(Full::Disk), "small ones are refused as well");
        assert!(node.wal.is_disk_full());
        // Entries from other leaders are accepted while any space is left.
        while let Ok(_room) = node.wal.admit_append(3_000) {
            append(&node.group(1), vec![large(1, index, 3_000)]).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            index += 1;
        }
        assert_eq!(node.wal.admit_append(3_000).map(drop), Err(Full::Disk));
        let (count, done) = counter();
        for term in 0..4 {
            node.group(1).save_vote(vote(term), done()).await.expect("it runs");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        assert_eq!(count.load(Ordering::Relaxed), 4, "the reserve takes them");
        // A restart on the full disk works as well.
        node.stop().await;
        let node = start(&disk, 2, config).expect("it opens");
        assert_eq!(node.group(1).all(0..999).len() as u64, index);
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(node.wal.admit(3_000).map(drop), Err(Full::Disk));
        disk.fill(u64::MAX);
        assert_eq!(node.wal.admit(3_000).map(drop), Err(Full::Disk), "not yet seen");
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(node.wal.admit(3_000).is_ok(), "{:?}", node.wal.counts());
    });
}

/// Without inodes, or beyond a quota, a disk seems to have room until a file is created.
#[test]
fn a_disk_that_takes_no_more_files_is_full_until_it_does() {
    run(27, async {
        let disk = SimDisk::new(27);
        let config = WalConfig { segments_max: 50, ..SMALL };
        let node = start(&disk, 1, config).expect("it opens");
        append(&node.group(1), vec![entry(1, 0, "x")]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        disk.refuse(Refused::Files(Errno::NOSPC.raw_os_error()));
        let mut index = 1;
        while let Ok(_room) = node.wal.admit(3_000) {
            append(&node.group(1), vec![large(1, index, 3_000)]).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            index += 1;
        }
        assert_eq!(node.wal.admit(3_000).map(drop), Err(Full::Disk));
        assert!(node.wal.is_disk_full() && 5 < index, "{index}");
        disk.refuse(Refused::Nothing);
        tokio::time::sleep(limits::SEGMENT_RETRY_INTERVAL).await;
        node.wal.measure();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(!node.wal.is_disk_full() && node.wal.admit(3_000).is_ok());
    });
}

#[test]
fn what_finds_no_room_is_written_once_there_is_some() {
    let full = |errno: Errno| Refused::Files(errno.raw_os_error());
    let frozen = |errno: Errno| Refused::Changes(errno.raw_os_error());
    for (refused, expected) in [
        (full(Errno::NOSPC), Full::Disk),
        (full(Errno::MFILE), Full::Log),
        (frozen(Errno::ROFS), Full::Disk),
        (frozen(Errno::DQUOT), Full::Disk),
    ] {
        run(28, async {
            let disk = SimDisk::new(28);
            let node = start(&disk, 1, SMALL).expect("it opens");
            append(&node.group(1), vec![entry(1, 0, "x")]).await;
            disk.refuse(refused);
            let (count, done) = counter();
            for term in 1..60 {
                node.group(1).save_vote(vote(term), done()).await.expect("it runs");
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            let saved = count.load(Ordering::Relaxed);
            assert!(saved < 59, "{refused:?}: there was room for all");
            assert_eq!(node.wal.admit(1).map(drop), Err(expected), "{refused:?}");
            disk.refuse(Refused::Nothing);
            tokio::time::sleep(2 * limits::LOG_RETRY_INTERVAL).await;
            assert_eq!(count.load(Ordering::Relaxed), 59, "{refused:?}");
            node.stop().await;
            let node = start(&disk, 2, SMALL).expect("it opens");
            assert_eq!(node.group(1).state().vote, Some(vote(59)));
            assert_eq!(node.group(1).all(0..9), [entry(1, 0, "x")]);
        });
    }
}
