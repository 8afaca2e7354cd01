//! A snapshot takes little memory, whatever its size: on writing, and on reading back.
//!
//! It has its own test binary, because it measures the whole process.

use std::fs;

use steadfast_codec::limits::CHUNK_BYTES;
use steadfast_codec::types::{GroupId, LogPosition, ShardId};
use steadfast_io::snapshot::{SledSnapshotStore, SnapshotChunkHasher, SnapshotStore, verify_snapshot};

/// What a snapshot of 192 MiB may add to the process.
const MEMORY_BYTES_MAX: u64 = 72 << 20;
const CHUNKS: usize = (192 << 20) / CHUNK_BYTES;

fn peak_memory_bytes() -> u64 {
    let status = fs::read_to_string("/proc/self/status").expect("Linux says");
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).expect("it is there");
    let kib = line.trim().trim_end_matches(" kB");
    kib.parse::<u64>().expect("a number") << 10
}

#[test]
fn memory_use_does_not_grow_with_snapshot_size() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let store = SledSnapshotStore::open(directory.path()).expect("an empty directory");
    let (group, position) = (GroupId::first_attempt(ShardId(1)), LogPosition::default());
    let before = peak_memory_bytes();
    let mut writer = store.create_writer(group, position).expect("a fresh place");
    let mut tally = SnapshotChunkHasher::default();
    for number in 0..CHUNKS {
        let byte = u8::try_from(number % 251).expect("it fits");
        let chunk = vec![byte; CHUNK_BYTES];
        tally.add_chunk(&chunk);
        writer.write_chunk(&chunk).expect("room on the disk");
    }
    writer
        .publish_and_report_if_verified(&tally.to_manifest(group, position, bytes::Bytes::new()))
        .expect("it is whole");
    let written = peak_memory_bytes() - before;
    assert!(written < MEMORY_BYTES_MAX, "writing took {} MiB", written >> 20);
    verify_snapshot(&mut *store.open_reader(group, position).expect("it is there")).expect("it is whole");
    let read = peak_memory_bytes() - before;
    assert!(read < MEMORY_BYTES_MAX, "reading took {} MiB", read >> 20);
}
