//! Memory and disk stay within their bounds, and what cannot be refused always finds room.

use rustix::io::Errno;
use steadfast_codec::limits;
use steadfast_sim::disk::SimDiskFailureMode;

use super::*;
use crate::wal::batch::SegmentId;
use crate::wal::index::{SnapshotCoverage, WalIndex, WalPosition};
use crate::wal::record::WalRecord;
use crate::wal::space::{WalSegmentCountLimits, snapshot_demand};

/// Appends `bytes` to a group, if there is room, and lets it snapshot all of it twice.
pub(super) async fn append_and_purge(node: &RunningWal, shard: u32, index: u64, bytes: usize) {
    let room = node.wal.reserve_for_proposal(bytes as u64).expect("there is room");
    append_durably(&node.group_log(shard), vec![sized_entry(1, index, bytes)]).await;
    drop(room);
    node.group_log(shard).purge(log_position(1, index)).await.expect("it runs");
    node.group_log(shard).raise_retention_floor(log_position(1, index)).await.expect("it runs");
}

#[test]
fn wal_segment_files_are_reused() {
    simulate(21, async {
        let disk = SimDisk::new(21);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        for index in 0..200 {
            append_and_purge(&node, 1, index, 3_000).await;
            let counts = node.wal.stats();
            assert!(counts.segments <= 3 && counts.disk_bytes <= 5 * SMALL.segment_bytes);
        }
        assert!(segment_files(&disk).len() <= 5, "{:?}", segment_files(&disk));
    });
}

#[test]
fn an_erasure_leaves_no_purged_entry_in_any_file() {
    for written in [1, 30, 100] {
        simulate(written, async move {
            let disk = SimDisk::new(written);
            let node = start_wal(&disk, 1, SMALL).expect("it opens");
            let has_secret = || {
                segment_files(&disk).iter().any(|path| {
                    let mut bytes = vec![0; usize::try_from(SMALL.segment_bytes).expect("it is small")];
                    disk.open(path).and_then(|file| file.read_at(&mut bytes, 0)).expect("it is there");
                    bytes.windows(6).any(|it| it == b"secret")
                })
            };
            let log = node.group_log(1);
            for index in 0..written {
                append_durably(&log, vec![text_entry(1, 2 * index, &"secret".repeat(400))]).await;
                append_and_purge(&node, 1, 2 * index + 1, 10).await;
            }
            append_durably(&log, vec![text_entry(1, 2 * written, "secret")]).await;
            let wait = async || {
                for _ in 0..10 {
                    node.wal.refresh_free_space();
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            node.wal.begin_erasure();
            wait().await;
            assert!(node.wal.is_erasing() && has_secret(), "no snapshot covers the last entry");
            assert_eq!(node.wal.watch_snapshot_demand().borrow().pinning, [group_id(1)]);

            append_and_purge(&node, 1, 2 * written + 1, 10).await;
            append_durably(&log, vec![text_entry(1, 2 * written + 2, "later")]).await;
            wait().await;
            assert!(!node.wal.is_erasing());
            disk.power_cut();
            assert!(!has_secret());
            let again = start_wal(&disk, 2, SMALL).expect("it opens");
            assert_eq!(again.group_log(1).state().last, Some(log_position(1, 2 * written + 2)));
        });
    }
}

#[test]
fn a_busy_log_fills_its_next_segment_twice_as_fast_as_it_writes() {
    simulate(31, async {
        let part_bytes = limits::SEGMENT_FILL_BYTES as u64;
        let config = WalConfig { segment_bytes: 8 * part_bytes, memory_bytes_max: 64 << 20, ..SMALL };
        let node = start_wal(&SimDisk::new(31), 1, config).expect("it opens");
        let (log, (_, done)) = (node.group_log(1), counting_callback());
        let mut first_segment_bytes = 0;
        for index in 0.. {
            // Without a pause: an idle log finishes the segment at once.
            log.append(vec![sized_entry(1, index, 20_000)], done()).await.expect("it runs");
            tokio::task::yield_now().await;
            tokio::time::advance(Duration::from_micros(500)).await;
            let stats = node.wal.stats();
            if stats.segments < 2 {
                first_segment_bytes = stats.bytes;
                continue;
            }
            let (written, filled) = (stats.bytes - first_segment_bytes, stats.disk_bytes - 2 * config.segment_bytes);
            assert!(filled.abs_diff(2 * written) <= 2 * part_bytes, "{filled} bytes filled, {written} written");
            if filled == config.segment_bytes {
                break;
            }
        }
    });
}

#[test]
fn idle_raft_group_does_not_pin_wal_segments() {
    simulate(22, async {
        let disk = SimDisk::new(22);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        // Of the quiet group's entries, some are purged and must be read back from the disk.
        append_durably(&node.group_log(1), (0..9).map(|i| text_entry(1, i, "quiet")).collect()).await;
        node.group_log(1).purge(log_position(1, 5)).await.expect("it runs");
        node.group_log(1).raise_retention_floor(log_position(1, 2)).await.expect("it runs");
        for index in 0..300 {
            append_and_purge(&node, 2, index, 3_000).await;
            assert!(node.wal.stats().segments <= 4, "{:?}", node.wal.stats());
        }
        assert_eq!(*node.wal.watch_snapshot_demand().borrow(), GroupsDueForSnapshot::default());
        node.stop().await;
        let node = start_wal(&disk, 2, SMALL).expect("it opens");
        let quiet = node.group_log(1);
        assert_eq!(quiet.entries_in(0..99).len(), 3);
        quiet.reconcile_with_snapshot(Some(log_position(1, 2))).await.expect("they were written again");
        let expected: Vec<_> = (3..9).map(|i| text_entry(1, i, "quiet")).collect();
        assert_eq!(quiet.entries_in(0..99), expected);
    });
}

#[test]
fn a_group_that_never_snapshots_is_reported_and_fills_the_log() {
    simulate(23, async {
        let disk = SimDisk::new(23);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        let pressure = node.wal.watch_snapshot_demand();
        append_durably(&node.group_log(1), (0..10).map(|i| sized_entry(1, i, 3_000)).collect()).await;
        let mut index = 0;
        let full = loop {
            match node.wal.reserve_for_proposal(3_000) {
                Ok(_room) => append_durably(&node.group_log(2), vec![sized_entry(1, index, 3_000)]).await,
                Err(full) => break full,
            }
            node.group_log(2).purge(log_position(1, index)).await.expect("it runs");
            node.group_log(2).raise_retention_floor(log_position(1, index)).await.expect("it runs");
            index += 1;
            assert!(index < 1_000, "the log grows without end");
        };
        assert_eq!(full, WalFullError::Log);
        assert_eq!(pressure.borrow().pinning, [group_id(1)]);
        let segments = node.wal.stats().segments;
        assert!((5..=7).contains(&segments), "{segments}");
        // What cannot be refused is not, and the log still fits.
        for term in 1..20 {
            let (_, done) = counting_callback();
            node.group_log(2).save_vote(vote_in_term(term), done()).await.expect("it runs");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        node.group_log(1).purge(log_position(1, 9)).await.expect("it runs");
        node.group_log(1).raise_retention_floor(log_position(1, 9)).await.expect("it runs");
        append_durably(&node.group_log(1), vec![sized_entry(1, 10, 10)]).await;
        tokio::time::sleep(Duration::from_millis(2)).await;
        assert!(node.wal.reserve_for_proposal(3_000).is_ok(), "{:?}", node.wal.stats());
        assert!(node.wal.stats().segments <= 2);
        assert_eq!(*pressure.borrow(), GroupsDueForSnapshot::default());
    });
}

#[test]
fn wal_asks_raft_groups_to_snapshot_one_at_a_time() {
    simulate(26, async {
        let config = WalConfig { segments_max: Some(100), memory_bytes_max: 300_000, ..SMALL };
        let node = start_wal(&SimDisk::new(26), 1, config).expect("it opens");
        let pressure = node.wal.watch_snapshot_demand();
        let fill = async |number: u32, entries: Range<u64>| {
            for index in entries {
                append_durably(&node.group_log(number), vec![sized_entry(1, index, 3_000)]).await;
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let note = async |number: u32, index: Option<u64>, bytes: u64| {
            let snapshot = index.map(|index| log_position(1, index));
            node.group_log(number).note_snapshot_index_and_size(snapshot, bytes).await.expect("it runs");
            tokio::time::sleep(Duration::from_millis(1)).await;
        };
        let due = || pressure.borrow().due.clone();
        for number in 1..=3 {
            note(number, None, 0).await;
            fill(number, 0..10).await;
        }
        assert_eq!(due(), [], "less than a third of the bound is held");
        fill(2, 10..15).await;
        assert_eq!(due(), [group_id(2)], "it holds most");
        note(2, Some(14), 10_000).await;
        fill(1, 10..20).await;
        fill(3, 10..17).await;
        assert_eq!(due(), [group_id(1)]);
        // No snapshot shortens the log, so every group that holds much is asked.
        fill(1, 20..55).await;
        assert_eq!(due(), [group_id(1), group_id(3)]);
        // A snapshot is put off until the log has grown by its size.
        note(1, Some(54), 150_000).await;
        note(3, Some(16), 0).await;
        fill(1, 55..100).await;
        assert_eq!(due(), []);
        fill(1, 100..106).await;
        assert_eq!(due(), [group_id(1)]);
    });
}

/// Returns how many segments a log may have that holds a mebibyte of data, on a disk with room for so many.
async fn allowed_segments(free: u64) -> u64 {
    let disk = SimDisk::new(29);
    let config = WalConfig { segments_max: Some(40), ..SMALL };
    let node = start_wal(&disk, 1, config).expect("it opens");
    node.group_log(1).note_snapshot_index_and_size(None, 1 << 20).await.expect("it runs");
    append_durably(&node.group_log(1), vec![text_entry(1, 0, "x")]).await;
    tokio::time::sleep(limits::DISK_SPACE_AGE_MAX).await;
    disk.set_free_bytes(free * SMALL.segment_bytes);
    node.wal.refresh_free_space();
    tokio::time::sleep(Duration::from_millis(1)).await;
    // Of its sixteen blocks each has one for the head and one for the closing batch.
    1 + node.wal.stats().log_room_bytes / (14 * 4096)
}

#[test]
fn the_log_may_grow_with_the_data_where_the_disk_has_room() {
    simulate(29, async {
        // The data takes 16 segments, and the log three times as many, capped by the setting. At twice that it is full.
        assert_eq!(allowed_segments(1_000).await, 2 * 40);
        // Snapshots need room for twice the data. The log may use the rest.
        assert_eq!(allowed_segments(32 + 20).await, 2 * (20 + 1));
        assert_eq!(allowed_segments(20).await, 2 * limits::SEGMENTS_MIN as u64);
    });
}

#[test]
fn both_default_bounds_of_the_log_grow_with_large_data_and_outlast_a_restart() {
    let config = WalConfig { segment_bytes: 64 << 20, segments_max: None, ..SMALL };
    let allowed = |data_gib: u64, log_mib: u64| {
        let (mut index, payload) = (WalIndex::default(), sized_entry(1, 0, 1 << 20).payload);
        index.record_snapshot(group_id(1), SnapshotCoverage { next: 0, bytes: data_gib << 30 });
        let entries = (0..log_mib).map(|at| LogEntry { position: log_position(1, at), payload: payload.clone() });
        let at = WalPosition { segment: SegmentId(1), offset: 0 };
        assert!(index.apply(&WalRecord::Append(group_id(1), entries.collect()), at).is_ok());
        let mut limits = WalSegmentCountLimits::new(&config, 1);
        limits.adapt(&config, &index, 1, u64::MAX);
        (limits.hard_max, snapshot_demand(&config, limits, &index, (1, None), 0).includes(group_id(1)))
    };
    assert_eq!([allowed(2, 400), allowed(16, 2_000), allowed(16, 2_100)], [(64, true), (128, false), (128, true)]);
    assert_eq!(allowed(300, 1), (2_400, false));
    assert_eq!(WalSegmentCountLimits::new(&config, 900).hard_max, 1_800);
}

#[test]
fn log_that_is_quick_to_apply_may_grow_longer_before_a_snapshot() {
    let (mut index, payload) = (WalIndex::default(), sized_entry(1, 0, 1 << 20).payload);
    index.record_snapshot(group_id(1), SnapshotCoverage { next: 0, bytes: 2 << 30 });
    let entries = (0..900).map(|at| LogEntry { position: log_position(1, at), payload: payload.clone() });
    let at = WalPosition { segment: SegmentId(1), offset: 0 };
    assert!(index.apply(&WalRecord::Append(group_id(1), entries.collect()), at).is_ok());
    let limits = WalSegmentCountLimits::new(&SMALL, 1);
    let is_due =
        |mebibytes: u64| snapshot_demand(&SMALL, limits, &index, (1, None), mebibytes << 20).includes(group_id(1));
    assert_eq!([0, 899, 1_000].map(is_due), [true, true, false]);
}

/// Fills the log of a mebibyte of data, on a disk with room for so many segments. Returns how many it has when its
/// demand for snapshots is first `wanted`.
async fn segments_at_demand(free: u64, wanted: fn(&GroupsDueForSnapshot) -> bool) -> u64 {
    let disk = SimDisk::new(30);
    let node = start_wal(&disk, 1, WalConfig { segments_max: Some(40), ..SMALL }).expect("it opens");
    node.group_log(1).note_snapshot_index_and_size(None, 1 << 20).await.expect("it runs");
    disk.set_free_bytes(free * SMALL.segment_bytes);
    for index in 0.. {
        let _room = node.wal.reserve_for_proposal(3_000).expect("it asks before it is full");
        append_durably(&node.group_log(1), vec![sized_entry(1, index, 3_000)]).await;
        tokio::time::sleep(limits::DISK_SPACE_AGE_MAX).await;
        if wanted(&node.wal.watch_snapshot_demand().borrow()) {
            break;
        }
    }
    node.wal.stats().segments
}

#[test]
fn the_log_asks_for_snapshots_before_it_takes_their_room_on_the_disk() {
    simulate(30, async {
        let is_pinned = |demand: &GroupsDueForSnapshot| !demand.pinning.is_empty();
        assert_eq!(segments_at_demand(1_000, is_pinned).await, 40 + 1);
        let segments = segments_at_demand(32 + 20, is_pinned).await;
        assert!((18..=22).contains(&segments), "{segments}");
    });
}

#[test]
fn the_log_asks_for_no_snapshot_that_would_not_fit() {
    simulate(32, async {
        let disk = SimDisk::new(32);
        let node = start_wal(&disk, 1, WalConfig { segments_max: Some(40), ..SMALL }).expect("it opens");
        node.group_log(1).note_snapshot_index_and_size(None, 1 << 20).await.expect("it runs");
        for index in 0..200 {
            append_durably(&node.group_log(1), vec![sized_entry(1, index, 3_000)]).await;
        }
        // The data takes 16 segments.
        for (free, pinning) in [(15, vec![]), (24, vec![group_id(1)]), (40, vec![])] {
            disk.set_free_bytes(free * SMALL.segment_bytes);
            node.wal.refresh_free_space();
            tokio::time::sleep(Duration::from_millis(1)).await;
            assert_eq!(
                node.wal.watch_snapshot_demand().borrow().pinning,
                pinning,
                "{free} free: {:?}",
                node.wal.stats()
            );
        }
    });
}

#[test]
fn snapshots_are_urgent_before_writes_slow_down() {
    simulate(31, async {
        assert_eq!(segments_at_demand(1_000, |demand| demand.is_urgent).await, 40 * 5 / 4 + 1);
    });
}

#[test]
fn snapshots_are_urgent_well_past_the_replay_bound_or_after_damage() {
    let demand = |mebibytes: u64, retired_through: Option<SegmentId>| {
        let (mut index, payload) = (WalIndex::default(), sized_entry(1, 0, 1 << 20).payload);
        index.record_snapshot(group_id(1), SnapshotCoverage { next: 0, bytes: 1 << 30 });
        let entries = (0..mebibytes).map(|at| LogEntry { position: log_position(1, at), payload: payload.clone() });
        let at = WalPosition { segment: SegmentId(1), offset: 0 };
        assert!(index.apply(&WalRecord::Append(group_id(1), entries.collect()), at).is_ok());
        let demand = snapshot_demand(&SMALL, WalSegmentCountLimits::new(&SMALL, 1), &index, (1, retired_through), 0);
        (demand.includes(group_id(1)), demand.is_urgent)
    };
    assert_eq!(demand(319, None), (false, false));
    assert_eq!(demand(399, None), (true, false));
    assert_eq!(demand(401, None), (true, true));
    assert_eq!(demand(1, Some(SegmentId(1))), (true, true));
}

#[test]
fn wal_memory_is_bounded_and_leaders_leave_some_to_followers() {
    simulate(24, async {
        let config = WalConfig { segments_max: Some(100), memory_bytes_max: 200_000, ..SMALL };
        let disk = SimDisk::new(24);
        let node = start_wal(&disk, 1, config).expect("it opens");
        // The writer does not run, as if the disk were slow.
        let (count, done) = counting_callback();
        let mut index = 0;
        while let Ok(_room) = node.wal.reserve_for_proposal(3_000) {
            let appended = node.group_log(1).append(vec![sized_entry(1, index, 3_000)], done()).await;
            appended.expect("it runs");
            index += 1;
        }
        assert_eq!(node.wal.reserve_for_proposal(3_000).map(drop), Err(WalFullError::Log));
        let memory_bytes = node.wal.stats().memory_bytes;
        assert!((150_000..=175_000).contains(&memory_bytes), "{memory_bytes}");
        assert!(node.wal.reserve_for_follower_append(3_000).is_ok(), "followers have a little more");
        assert_eq!(node.wal.reserve_for_follower_append(40_000).map(drop), Err(WalFullError::Log));
        while count.load(Ordering::Relaxed) < usize::try_from(index).expect("a few") {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        tokio::time::sleep(Duration::from_millis(1)).await;
        let memory_bytes = node.wal.stats().memory_bytes;
        assert!((50_000..=66_666).contains(&memory_bytes), "{memory_bytes}");
        assert!(node.wal.reserve_for_proposal(3_000).is_ok());
        assert_eq!(node.group_log(1).entries_in(0..999).len() as u64, index);
    });
}

#[test]
fn wal_reservation_holds_space_until_dropped() {
    simulate(25, async {
        let config = WalConfig { segments_max: Some(100), memory_bytes_max: 200_000, ..SMALL };
        let node = start_wal(&SimDisk::new(25), 1, config).expect("it opens");
        let first = node.wal.reserve_for_proposal(100_000).expect("there is room");
        assert_eq!(node.wal.reserve_for_proposal(100_000).map(drop), Err(WalFullError::Log));
        drop(first);
        assert!(node.wal.reserve_for_proposal(100_000).is_ok());
    });
}

#[test]
fn a_full_disk_refuses_entries_but_accepts_votes() {
    simulate(26, async {
        let disk = SimDisk::new(26);
        let config = WalConfig { segments_max: Some(50), ..SMALL };
        let node = start_wal(&disk, 1, config).expect("it opens");
        append_durably(&node.group_log(1), vec![text_entry(1, 0, "x")]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        disk.set_free_bytes(SMALL.segment_bytes + 5_000);
        let mut index = 1;
        while let Ok(_room) = node.wal.reserve_for_proposal(3_000) {
            append_durably(&node.group_log(1), vec![sized_entry(1, index, 3_000)]).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            index += 1;
        }
        assert!(5 < index, "{index}");
        assert_eq!(
            node.wal.reserve_for_proposal(1).map(drop),
            Err(WalFullError::Disk),
            "small ones are refused as well"
        );
        assert!(node.wal.is_disk_full());
        // Entries from other leaders are accepted while any space is left.
        while let Ok(_room) = node.wal.reserve_for_follower_append(3_000) {
            append_durably(&node.group_log(1), vec![sized_entry(1, index, 3_000)]).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            index += 1;
        }
        assert_eq!(node.wal.reserve_for_follower_append(3_000).map(drop), Err(WalFullError::Disk));
        let (count, done) = counting_callback();
        for term in 0..4 {
            node.group_log(1).save_vote(vote_in_term(term), done()).await.expect("it runs");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        assert_eq!(count.load(Ordering::Relaxed), 4, "the reserve takes them");
        // A restart on the full disk works as well.
        node.stop().await;
        let node = start_wal(&disk, 2, config).expect("it opens");
        assert_eq!(node.group_log(1).entries_in(0..999).len() as u64, index);
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert_eq!(node.wal.reserve_for_proposal(3_000).map(drop), Err(WalFullError::Disk));
        disk.set_free_bytes(u64::MAX);
        assert_eq!(node.wal.reserve_for_proposal(3_000).map(drop), Err(WalFullError::Disk), "not yet seen");
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(node.wal.reserve_for_proposal(3_000).is_ok(), "{:?}", node.wal.stats());
    });
}

/// Without inodes, or beyond a quota, a disk seems to have room until a file is created.
#[test]
fn wal_treats_a_disk_that_cannot_create_files_as_full() {
    simulate(27, async {
        let disk = SimDisk::new(27);
        let config = WalConfig { segments_max: Some(50), ..SMALL };
        let node = start_wal(&disk, 1, config).expect("it opens");
        append_durably(&node.group_log(1), vec![text_entry(1, 0, "x")]).await;
        tokio::time::sleep(Duration::from_millis(5)).await;
        disk.set_failure_mode(SimDiskFailureMode::FileCreation(Errno::NOSPC.raw_os_error()));
        let mut index = 1;
        while let Ok(_room) = node.wal.reserve_for_proposal(3_000) {
            append_durably(&node.group_log(1), vec![sized_entry(1, index, 3_000)]).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            index += 1;
        }
        assert_eq!(node.wal.reserve_for_proposal(3_000).map(drop), Err(WalFullError::Disk));
        assert!(node.wal.is_disk_full() && 5 < index, "{index}");
        disk.set_failure_mode(SimDiskFailureMode::Nothing);
        tokio::time::sleep(limits::SEGMENT_RETRY_INTERVAL).await;
        node.wal.refresh_free_space();
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(!node.wal.is_disk_full() && node.wal.reserve_for_proposal(3_000).is_ok());
    });
}

#[test]
fn writes_blocked_by_a_full_disk_resume_when_space_returns() {
    let full = |errno: Errno| SimDiskFailureMode::FileCreation(errno.raw_os_error());
    let frozen = |errno: Errno| SimDiskFailureMode::Changes(errno.raw_os_error());
    for (refused, expected) in [
        (full(Errno::NOSPC), WalFullError::Disk),
        (full(Errno::MFILE), WalFullError::Log),
        (frozen(Errno::ROFS), WalFullError::Disk),
        (frozen(Errno::DQUOT), WalFullError::Disk),
    ] {
        simulate(28, async {
            let disk = SimDisk::new(28);
            let node = start_wal(&disk, 1, SMALL).expect("it opens");
            append_durably(&node.group_log(1), vec![text_entry(1, 0, "x")]).await;
            disk.set_failure_mode(refused);
            let (count, done) = counting_callback();
            for term in 1..60 {
                node.group_log(1).save_vote(vote_in_term(term), done()).await.expect("it runs");
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            let saved = count.load(Ordering::Relaxed);
            assert!(saved < 59, "{refused:?}: there was room for all");
            assert_eq!(node.wal.reserve_for_proposal(1).map(drop), Err(expected), "{refused:?}");
            disk.set_failure_mode(SimDiskFailureMode::Nothing);
            tokio::time::sleep(2 * limits::LOG_RETRY_INTERVAL).await;
            assert_eq!(count.load(Ordering::Relaxed), 59, "{refused:?}");
            node.stop().await;
            let node = start_wal(&disk, 2, SMALL).expect("it opens");
            assert_eq!(node.group_log(1).state().vote, Some(vote_in_term(59)));
            assert_eq!(node.group_log(1).entries_in(0..9), [text_entry(1, 0, "x")]);
        });
    }
}
