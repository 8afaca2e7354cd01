//! Damage to durable data must be detected; unsynced data may be torn in any way.

use super::super::batch::{BLOCK_BYTES, HEADER_BYTES, WalBatchHeader};
use super::*;

fn read_file(disk: &SimDisk, path: &Path) -> Vec<u8> {
    let file = disk.open(path).expect("it is there");
    let len = usize::try_from(file.len_bytes().expect("it has a length")).expect("a small file");
    let mut bytes = vec![0; len];
    assert_eq!(file.read_at(&mut bytes, 0).expect("it reads"), len);
    bytes
}

/// Returns the files, offsets and lengths (without padding) of all batches, in their order.
fn batch_locations(disk: &SimDisk) -> Vec<(PathBuf, u64, u64)> {
    let mut found = Vec::new();
    for path in segment_files(disk) {
        let bytes = read_file(disk, &path);
        for offset in (0..bytes.len()).step_by(BLOCK_BYTES) {
            if let Some(header) = WalBatchHeader::parse_unverified(&bytes[offset..]) {
                let len = HEADER_BYTES as u64 + u64::from(header.len);
                found.push((header.sequence, path.clone(), offset as u64, len));
            }
        }
    }
    found.sort();
    found.into_iter().map(|(_, path, offset, len)| (path, offset, len)).collect()
}

/// A log of two segments and two groups, stopped cleanly.
async fn small_log() -> SimDisk {
    let disk = SimDisk::new(11);
    let node = start_wal(&disk, 1, SMALL).expect("it opens");
    for index in 0..6 {
        append_durably(&node.group_log(1), vec![sized_entry(1, index, 3_000)]).await;
        append_durably(&node.group_log(2), vec![text_entry(1, index, "small")]).await;
    }
    node.group_log(1).purge(log_position(1, 2)).await.expect("it runs");
    node.stop().await;
    disk.kill_process();
    disk
}

/// Returns whether the log holds all of [`small_log`].
fn has_all_entries(wal: &Wal) -> bool {
    wal.group_log(group_id(1)).entries_in(0..9).len() == 3 && wal.group_log(group_id(2)).entries_in(0..9).len() == 6
}

fn reopen(disk: &SimDisk) -> Result<Wal, WalError> {
    open_wal(&test_location(disk, 2), WalOpenMode::Reopen, SMALL).map(|(wal, _)| wal)
}

#[test]
fn wal_detects_every_flipped_bit() {
    simulate(11, async {
        let mut disk = small_log().await;
        let all = batch_locations(&disk);
        assert!(14 < all.len() && all.iter().any(|(path, ..)| *path != all[0].0), "{all:?}");
        let (mut refused, mut whole) = (0, 0);
        for (i, (path, offset, len)) in all.iter().enumerate() {
            let step = if *len < 400 { 1 } else { 23 };
            let bytes = (0..*len).step_by(step).chain([*len, BLOCK_BYTES as u64 - 1]);
            for byte in bytes {
                disk.flip_bit(path, offset + byte).expect("it is there");
                match reopen(&disk) {
                    Ok(wal) => {
                        // Padding does not matter, nor does the last marker: everything before it is intact.
                        assert!(*len <= byte || i + 1 == all.len(), "batch {i} byte {byte}");
                        assert!(has_all_entries(&wal), "batch {i} byte {byte}");
                        whole += 1;
                        disk = small_log().await;
                    }
                    Err(WalError::Damaged { .. } | WalError::Version { .. }) => {
                        assert!(byte < *len && i + 1 < all.len(), "batch {i} byte {byte}");
                        disk.flip_bit(path, offset + byte).expect("it is there");
                        refused += 1;
                    }
                    Err(error) => panic!("batch {i} byte {byte}: {error}"),
                }
            }
        }
        assert!(has_all_entries(&reopen(&disk).expect("refusals changed nothing")));
        println!("{refused} refused, {whole} whole");
    });
}

#[test]
fn wal_detects_every_file_truncation() {
    simulate(12, async {
        let mut disk = small_log().await;
        let all = batch_locations(&disk);
        let last = all.last().expect("there is one").0.clone();
        for path in [&all[0].0, &last] {
            for len in (600..SMALL.segment_bytes).step_by(509) {
                disk.truncate(path, len).expect("it is there");
                assert!(matches!(reopen(&disk), Err(WalError::Damaged { .. })), "cut to {len}");
                disk = small_log().await;
            }
        }
        disk.remove_file(&all[0].0).expect("it is there");
        let refused = reopen(&disk).expect_err("it is needed");
        assert!(refused.to_string().contains("segment 1 is missing"), "{refused}");
        disk.remove_file(&last).expect("it is there");
        assert!(reopen(&disk).is_err(), "an identity without a log");
    });
}

#[test]
fn wal_recovers_from_an_unsynced_torn_tail() {
    simulate(13, async {
        for count in 0..600 {
            let disk = SimDisk::new(13);
            let node = start_wal(&disk, 1, SMALL).expect("it opens");
            append_durably(&node.group_log(1), vec![text_entry(1, 0, "durable")]).await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            let before = batch_locations(&disk).len();
            let never = Box::new(|| unreachable!("it is never synced"));
            node.group_log(1).append(vec![sized_entry(1, 1, 400)], never).await.expect("it runs");
            tokio::task::yield_now().await;
            let all = batch_locations(&disk);
            assert_eq!(all.len(), before + 1, "written");
            node.kill(&disk).await;
            let (path, offset, len) = all.last().expect("it was written");
            assert!(500 < *len && *len < 600, "{len}");
            disk.flip_bit(path, offset + count).expect("it is there");
            let wal = reopen(&disk).expect("it was not synced");
            let found = wal.group_log(group_id(1)).entries_in(0..9).len();
            assert_eq!(found, if count < *len { 1 } else { 2 }, "byte {count}");
        }
    });
}

#[test]
fn wal_of_another_data_directory_is_refused() {
    simulate(14, async {
        let disk = small_log().await;
        let other = WalHome { id: DirectoryId(0xd2), ..test_location(&disk, 2) };
        let refused = open_wal(&other, WalOpenMode::Reopen, SMALL).expect_err("it is not its own");
        assert!(matches!(refused, WalError::Foreign { found: ID, .. }), "{refused}");
        assert!(has_all_entries(&reopen(&disk).expect("nothing was changed")));
    });
}

#[test]
fn wal_refuses_a_copied_segment() {
    simulate(15, async {
        let disk = small_log().await;
        let bytes = read_file(&disk, &segment_files(&disk)[0]);
        let copy = disk.create(&Path::new(LOG).join("copy")).expect("there is room");
        copy.write_at(&bytes, 0).expect("there is room");
        let refused = reopen(&disk).expect_err("which is right?");
        assert!(refused.to_string().contains("two files"), "{refused}");
    });
}

#[test]
fn wal_refuses_to_open_under_an_older_boot_number() {
    simulate(16, async {
        let disk = small_log().await;
        let refused = open_wal(&test_location(&disk, 1), WalOpenMode::Reopen, SMALL).expect_err("it was used before");
        assert!(matches!(refused, WalError::Restored { .. }), "{refused}");
        assert!(has_all_entries(&reopen(&disk).expect("nothing was changed")));
    });
}

#[test]
fn first_start_never_erases_a_used_wal() {
    simulate(17, async {
        let disk = small_log().await;
        let refused = open_wal(&test_location(&disk, 2), WalOpenMode::Create, SMALL).expect_err("it was in use");
        assert!(matches!(refused, WalError::Orphaned { .. }), "{refused}");
        assert!(has_all_entries(&reopen(&disk).expect("nothing was changed")));

        let disk = SimDisk::new(17);
        for _ in 0..3 {
            open_wal(&test_location(&disk, 1), WalOpenMode::Create, SMALL).expect("it holds only its first head");
            disk.kill_process();
        }
        let node = start_wal(&disk, 1, SMALL).expect("it holds only its first head");
        append_durably(&node.group_log(1), vec![text_entry(1, 0, "in use")]).await;
        node.kill(&disk).await;
        let refused = start_wal(&disk, 1, SMALL).map(drop).expect_err("it is in use");
        assert!(matches!(refused, WalError::Orphaned { .. }), "{refused}");
    });
}

#[test]
fn starts_leave_other_files_in_the_log_directory_alone() {
    simulate(20, async {
        let (disk, path) = (SimDisk::new(20), Path::new(LOG).join("audit.log"));
        let dated = Path::new(LOG).join("20270101.log");
        disk.create_dir_all(&Path::new(LOG).join("lost+found")).expect("there is room");
        for path in [&path, &dated] {
            disk.create(path).expect("there is room").write_at(b"a record", 0).expect("there is room");
        }
        for boot in 1..=2 {
            start_wal(&disk, boot, SMALL).expect("it opens").stop().await;
            disk.kill_process();
            assert_eq!([read_file(&disk, &path), read_file(&disk, &dated)], [b"a record"; 2], "boot {boot}");
        }
    });
}

#[test]
fn missing_wal_is_refused_if_the_node_has_an_identity() {
    let disk = SimDisk::new(18);
    disk.create_dir_all(Path::new(LOG)).expect("there is room");
    let refused = reopen(&disk).map(drop).expect_err("it is gone");
    assert!(refused.to_string().contains("no segment has a valid header"), "{refused}");
}

#[test]
fn wal_refuses_a_newer_format_version() {
    simulate(19, async {
        let disk = small_log().await;
        let path = segment_files(&disk)[0].clone();
        let file = disk.open(&path).expect("it is there");
        file.write_at(&[2], 7).expect("there is room");
        let refused = reopen(&disk).map(drop).expect_err("it is unknown");
        assert!(matches!(refused, WalError::Version { found: 2, .. }), "{refused}");
    });
}

#[test]
fn wal_recovery_does_not_mistake_a_value_for_a_batch() {
    simulate(20, async {
        // A forger knows everything but the secret: the directory's id, the segment and the block
        // that the value will lie at. It claims that very much was synced.
        let disk = SimDisk::new(20);
        let node = start_wal(&disk, 1, SMALL).expect("it opens");
        append_durably(&node.group_log(1), vec![text_entry(1, 0, "model")]).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
        let (path, marker, _) = batch_locations(&disk).last().expect("a marker").clone();
        let marker = usize::try_from(marker).expect("a small file");
        let mut forged = read_file(&disk, &path)[marker..marker + HEADER_BYTES].to_vec();
        let block = marker + 2 * BLOCK_BYTES;
        forged[32..40].copy_from_slice(&(block as u64).to_le_bytes());
        forged[56..64].copy_from_slice(&u64::MAX.to_le_bytes());
        let crc = crc32fast::hash(&forged[..HEADER_BYTES - 4]);
        forged[HEADER_BYTES - 4..].copy_from_slice(&crc.to_le_bytes());
        // Before the value come the header, the record's 21 bytes and the entry's 21.
        let mut value = vec![0; BLOCK_BYTES - HEADER_BYTES - 42];
        value.extend_from_slice(&forged);
        let payload = WalEntryPayload::Normal(Bytes::from(value));
        append_durably(&node.group_log(1), vec![LogEntry { position: log_position(1, 1), payload }]).await;
        assert_eq!(read_file(&disk, &path)[block..block + HEADER_BYTES], forged, "as it aimed");
        let held = node.group_log(1).entries_in(0..99);
        node.kill(&disk).await;
        assert_eq!(reopen(&disk).expect("it is whole").group_log(group_id(1)).entries_in(0..99), held);
    });
}

/// Returns the entries of a group that follow a snapshot in a stopped node's log, and how many more are lost.
fn salvaged(disk: &SimDisk, shard: u32, snapshot: Option<LogPosition>) -> Option<(Vec<LogEntry>, u64)> {
    let log = ReadOnlyWal::open(Arc::new(disk.clone()), LOG.into(), ID).expect("damage is no error");
    assert!(log.damage().is_some());
    let (found, mut entries) = (log.after_snapshot(group_id(shard), snapshot)?, Vec::new());
    while let from = found.range.start + entries.len() as u64
        && from < found.range.end
    {
        let more = log.entries(group_id(shard), &found, from..found.range.end).expect("they are intact");
        assert!(!more.is_empty(), "entry {from} is missing");
        entries.extend(more);
    }
    Some((entries, found.lost))
}

#[test]
fn stopped_nodes_log_is_read_up_to_any_damaged_batch_and_after_a_snapshot_beyond_it() {
    simulate(16, async {
        let disk = SimDisk::new(16);
        let node = start_wal(&disk, 1, WalConfig { segments_max: Some(8), ..SMALL }).expect("it opens");
        // Smaller entries would be moved to the last segment.
        let written: Vec<_> = (0..40).map(|index| text_entry(1, index, &format!("entry {index:<2000}"))).collect();
        for entry in &written {
            append_durably(&node.group_log(1), vec![entry.clone()]).await;
        }
        node.stop().await;
        disk.kill_process();
        let (all, mut intact) = (batch_locations(&disk), 0);
        let last_segment = &all.last().expect("there is one").0;
        for (path, offset, len) in &all[..all.len() - 1] {
            let (start, len) = (usize::try_from(*offset).expect("small"), usize::try_from(*len).expect("small"));
            let has_entry = read_file(&disk, path)[start..start + len].windows(6).any(|it| it == b"entry ");
            disk.flip_bit(path, offset + 40).expect("it is there");
            let (entries, lost) = salvaged(&disk, 1, None).unwrap_or((Vec::new(), 40));
            assert_eq!(entries, written[..intact], "at {offset} of {path:?}");
            assert_eq!(lost, 40 - intact as u64 - u64::from(has_entry && intact == 39), "at {offset} of {path:?}");
            let (after_snapshot, _) = salvaged(&disk, 1, Some(log_position(1, 37))).expect("there is the snapshot");
            assert!(path == last_segment || after_snapshot == written[38..], "at {offset} of {path:?}");
            disk.flip_bit(path, offset + 40).expect("it is there");
            intact += usize::from(has_entry);
        }
        assert_eq!(intact, 40);
    });
}
