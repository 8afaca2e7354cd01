//! The contract of both snapshot stores, and samples for all snapshot tests.
//!
//! The bytes of manifests.
//!
//! Power cuts, kills and damage, on the simulated disk.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, RngExt, SeedableRng};
use steadfast_codec::limits::CHUNK_BYTES;
use steadfast_codec::types::{LeaderTerm, NodeId, ReplicaId, ShardId};
use steadfast_sim::disk::SimDisk;
use steadfast_sys::disk::Disk;

use super::manifest::ManifestError;
use super::*;

pub(super) const GROUP: GroupId = GroupId::first_attempt(ShardId(3));

pub(super) fn position_at(index: u64) -> LogPosition {
    LogPosition { term: LeaderTerm { number: 5, leader: ReplicaId::new(NodeId(2), 1) }, index }
}

/// Returns the chunks of the one snapshot that may be at `index`, each of 1 to `bytes_max` bytes.
pub(super) fn sample_chunks(index: u64, bytes_max: usize) -> Vec<Vec<u8>> {
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(index);
    let count = rng.random_range(2..5);
    (0..count)
        .map(|_| {
            let mut chunk = vec![0; rng.random_range(1..=bytes_max)];
            rng.fill_bytes(&mut chunk);
            chunk
        })
        .collect()
}

pub(super) fn publish_snapshot(
    snapshots: &dyn SnapshotStore,
    group: GroupId,
    index: u64,
    chunks: &[Vec<u8>],
) -> io::Result<SnapshotManifest> {
    let mut writer = snapshots.create_writer(group, position_at(index))?;
    let mut tally = SnapshotChunkHasher::default();
    for chunk in chunks {
        writer.write_chunk(chunk)?;
        tally.add_chunk(chunk);
    }
    let manifest = tally.to_manifest(group, position_at(index), Bytes::from_static(b"1 2 3"));
    writer.publish_and_report_if_verified(&manifest)?;
    Ok(manifest)
}

pub(super) fn read_verified_chunks(
    snapshots: &dyn SnapshotStore,
    group: GroupId,
    index: u64,
) -> Result<Vec<Vec<u8>>, SnapshotError> {
    let mut reader = snapshots.open_reader(group, position_at(index))?;
    let mut chunks = Vec::new();
    read_all_chunks(&mut *reader, |chunk| {
        chunks.push(chunk.to_vec());
        Ok::<_, SnapshotError>(())
    })?;
    Ok(chunks)
}

/// Returns the indexes of the listed snapshots, all of which must be intact.
#[track_caller]
pub(super) fn assert_listed_intact(snapshots: &dyn SnapshotStore, bytes_max: usize, context: &str) -> Vec<u64> {
    let positions = snapshots.list(GROUP).expect("a list");
    for position in &positions {
        let found = read_verified_chunks(snapshots, GROUP, position.index);
        let found = found.unwrap_or_else(|error| panic!("{context}: {error}"));
        assert!(found == sample_chunks(position.index, bytes_max), "{context}: wrong at {position}");
    }
    positions.iter().map(|position| position.index).collect()
}

#[track_caller]
pub(super) fn assert_damaged<T>(result: Result<T, SnapshotError>, expected: &str) {
    match result.err().expect("a failure") {
        SnapshotError::Damaged { what, .. } => assert!(what.contains(expected), "{what}"),
        SnapshotError::Io(error) => panic!("not damaged, but {error}"),
    }
}

#[track_caller]
pub(super) fn assert_unreadable<T>(result: Result<T, SnapshotError>, kind: ErrorKind) {
    match result.err().expect("a failure") {
        SnapshotError::Io(error) => assert_eq!(error.kind(), kind, "{error}"),
        SnapshotError::Damaged { what, .. } => panic!("not unreadable, but damaged: {what}"),
    }
}

#[track_caller]
fn assert_io_error<T>(result: io::Result<T>, kind: ErrorKind) {
    let error = result.err().expect("a failure");
    assert_eq!(error.kind(), kind, "{error}");
}

#[test]
fn plain_snapshot_store_meets_the_contract() {
    let disk = Arc::new(SimDisk::new(1));
    assert_store_contract(&PlainSnapshotStore::open(disk, Path::new("/snapshots")).unwrap());
}

#[test]
fn sled_snapshot_store_meets_the_contract() {
    let directory = tempfile::tempdir().unwrap();
    assert_store_contract(&SledSnapshotStore::open(&directory.path().join("snapshots")).unwrap());
}

fn assert_store_contract(snapshots: &dyn SnapshotStore) {
    a_published_snapshot_is_read_back(snapshots);
    unpublished_snapshot_is_not_listed(snapshots);
    manifest_mismatch_is_not_published(snapshots);
    lists_are_per_group_newest_first(snapshots);
    removal_is_idempotent(snapshots);
}

fn a_published_snapshot_is_read_back(snapshots: &dyn SnapshotStore) {
    let chunks = [sample_chunks(1, 100), vec![vec![], vec![7; CHUNK_BYTES]]].concat();
    let manifest = publish_snapshot(snapshots, GROUP, 1, &chunks).unwrap();
    assert_eq!((manifest.chunks, manifest.group), (chunks.len() as u64, GROUP));

    let mut reader = snapshots.open_reader(GROUP, position_at(1)).unwrap();
    assert_eq!(*reader.manifest(), manifest);
    let mut other = snapshots.open_reader(GROUP, position_at(1)).unwrap();
    verify_snapshot(&mut *other).unwrap();
    for (number, chunk) in chunks.iter().enumerate().rev() {
        assert_eq!(reader.read_chunk(number as u64).unwrap(), *chunk);
    }
    assert_damaged(reader.read_chunk(chunks.len() as u64), "missing");
    assert_eq!(read_verified_chunks(snapshots, GROUP, 1).unwrap(), chunks);

    publish_snapshot(snapshots, GROUP, 2, &[]).unwrap();
    assert!(read_verified_chunks(snapshots, GROUP, 2).unwrap().is_empty());
    assert_io_error(snapshots.create_writer(GROUP, position_at(2)).map(drop), ErrorKind::AlreadyExists);
    snapshots.remove(GROUP, position_at(1)).unwrap();
    snapshots.remove(GROUP, position_at(2)).unwrap();
}

fn unpublished_snapshot_is_not_listed(snapshots: &dyn SnapshotStore) {
    let mut writer = snapshots.create_writer(GROUP, position_at(1)).unwrap();
    writer.write_chunk(b"chunk").unwrap();
    assert!(snapshots.list(GROUP).unwrap().is_empty());
    assert_unreadable(snapshots.open_reader(GROUP, position_at(1)).map(drop), ErrorKind::NotFound);
    drop(writer);
    publish_snapshot(snapshots, GROUP, 1, &[b"other".to_vec()]).unwrap();
    snapshots.remove_unpublished().unwrap();
    assert_eq!(read_verified_chunks(snapshots, GROUP, 1).unwrap(), [b"other".to_vec()]);
    snapshots.remove(GROUP, position_at(1)).unwrap();
}

fn manifest_mismatch_is_not_published(snapshots: &dyn SnapshotStore) {
    let mut tally = SnapshotChunkHasher::default();
    tally.add_chunk(b"one");
    tally.add_chunk(b"two");
    let manifest = tally.to_manifest(GROUP, position_at(1), Bytes::new());
    for chunks in [&[&b"one"[..]][..], &[b"one", b"twO"], &[b"onet", b"wo"], &[b"one", b"two", b""]] {
        let mut writer = snapshots.create_writer(GROUP, position_at(1)).unwrap();
        chunks.iter().for_each(|chunk| writer.write_chunk(chunk).unwrap());
        let published = writer.publish_and_report_if_verified(&manifest);
        if chunks == [b"onet", &b"wo"[..]] {
            published.expect("the stream is the same, and so is the number of chunks");
            snapshots.remove(GROUP, position_at(1)).unwrap();
        } else {
            assert_io_error(published, ErrorKind::InvalidData);
        }
        assert!(snapshots.list(GROUP).unwrap().is_empty());
    }
}

fn lists_are_per_group_newest_first(snapshots: &dyn SnapshotStore) {
    let again = GroupId { shard: GROUP.shard, attempt: 2 };
    for (group, index) in [(GROUP, 9), (GROUP, 100), (GROUP, 10), (again, 7)] {
        publish_snapshot(snapshots, group, index, &[vec![1]]).unwrap();
    }
    assert_eq!(snapshots.list(GROUP).unwrap(), [position_at(100), position_at(10), position_at(9)]);
    assert_eq!(snapshots.list(again).unwrap(), [position_at(7)]);
    assert!(snapshots.list(GroupId::first_attempt(ShardId(4))).unwrap().is_empty());
    for index in [100, 10, 9] {
        snapshots.remove(GROUP, position_at(index)).unwrap();
    }
    assert_eq!(snapshots.list(again).unwrap(), [position_at(7)]);
    snapshots.remove(again, position_at(7)).unwrap();
}

fn removal_is_idempotent(snapshots: &dyn SnapshotStore) {
    snapshots.remove(GroupId::first_attempt(ShardId(99)), position_at(1)).unwrap();
    publish_snapshot(snapshots, GROUP, 1, &[vec![1]]).unwrap();
    snapshots.remove(GROUP, position_at(1)).unwrap();
    snapshots.remove(GROUP, position_at(1)).unwrap();
    assert!(snapshots.list(GROUP).unwrap().is_empty());
    publish_snapshot(snapshots, GROUP, 1, &[vec![2]]).unwrap();
    assert_eq!(read_verified_chunks(snapshots, GROUP, 1).unwrap(), [[2]]);
    snapshots.remove(GROUP, position_at(1)).unwrap();
}

fn sample_manifest() -> SnapshotManifest {
    let group = GroupId { shard: ShardId(3), attempt: 2 };
    let membership = Bytes::from_static(b"members");
    let hash = 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100;
    SnapshotManifest { group, position: position_at(7), membership, chunks: 11, bytes: 1_000_000, hash }
}

fn with_crc(mut bytes: Vec<u8>) -> Bytes {
    let crc = crc32fast::hash(&bytes);
    bytes.extend(crc.to_be_bytes());
    bytes.into()
}

#[test]
fn snapshot_manifest_matches_golden_bytes() {
    let golden = [
        &b"sfsnapsh"[..],
        &[0, 1],
        &[0, 0, 0, 3, 0, 0, 0, 2],
        &[0, 0, 0, 0, 0, 0, 0, 5],
        &[0, 0, 0, 2, 0, 0, 0, 1],
        &[0, 0, 0, 0, 0, 0, 0, 7],
        &[0, 0, 0, 0, 0, 0, 0, 11],
        &[0, 0, 0, 0, 0, 0x0f, 0x42, 0x40],
        &[15, 14, 13, 12, 11, 10, 9, 8, 7, 6, 5, 4, 3, 2, 1, 0],
        b"members",
        &[0xa3, 0x71, 0xfe, 0xf0],
    ]
    .concat();
    assert_eq!(sample_manifest().encode(), golden);
    assert_eq!(SnapshotManifest::decode(golden.into()), Ok(sample_manifest()));
    let bare = SnapshotManifest { membership: Bytes::new(), ..sample_manifest() };
    assert_eq!(SnapshotManifest::decode(bare.encode()), Ok(bare));
}

#[test]
fn altered_manifest_bytes_are_reported_as_damaged() {
    let bytes = sample_manifest().encode();
    for length in 0..bytes.len() {
        assert_eq!(SnapshotManifest::decode(bytes.slice(..length)), Err(ManifestError::Damaged));
    }
    for bit in 0..bytes.len() * 8 {
        let mut bytes = bytes.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(SnapshotManifest::decode(bytes.into()), Err(ManifestError::Damaged), "bit {bit}");
    }
    let stranger = with_crc(b"another thing".to_vec());
    assert_eq!(SnapshotManifest::decode(stranger), Err(ManifestError::Damaged));
    let short = with_crc(bytes[..73].to_vec());
    assert_eq!(SnapshotManifest::decode(short), Err(ManifestError::Damaged));
    let shorter = with_crc(bytes[..9].to_vec());
    assert_eq!(SnapshotManifest::decode(shorter), Err(ManifestError::Damaged));
}

#[test]
fn newer_manifest_version_is_refused_and_not_reported_as_damaged() {
    let bytes = with_crc(b"sfsnapsh\x00\x02whatever that version holds".to_vec());
    assert_eq!(SnapshotManifest::decode(bytes.clone()), Err(ManifestError::NewerVersion(2)));
    let opened = manifest::decode_and_check_manifest(bytes, GROUP, position_at(7))
        .map_err(|f| f.into_snapshot_error(GROUP, position_at(7)));
    assert_unreadable(opened, ErrorKind::Unsupported);
}

const ROOT: &str = "/data/snapshots";
const BYTES_MAX: usize = 2_000;

fn open_store(disk: &SimDisk) -> PlainSnapshotStore {
    disk.create_dir_all(Path::new("/data")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    PlainSnapshotStore::open(Arc::new(disk.clone()), Path::new(ROOT)).unwrap()
}

fn write_snapshot(snapshots: &PlainSnapshotStore, index: u64) -> io::Result<()> {
    publish_snapshot(snapshots, GROUP, index, &sample_chunks(index, BYTES_MAX)).map(drop)
}

fn list_files_recursive(disk: &SimDisk, directory: &Path) -> Vec<std::path::PathBuf> {
    let paths = disk.list(directory).unwrap();
    let below = |path: std::path::PathBuf| match disk.list(&path) {
        Ok(_) => list_files_recursive(disk, &path),
        Err(_) => vec![path],
    };
    paths.into_iter().flat_map(below).collect()
}

/// Ends the process at every change it makes to the disk, by a power cut or a kill, and looks at
/// what the next process finds.
#[test]
fn only_published_snapshots_survive_a_crash() {
    for seed in 0..40 {
        for change in 1.. {
            let disk = SimDisk::new(seed * 1000 + change);
            write_snapshot(&open_store(&disk), 1).unwrap();
            disk.die_after(change);
            let (published, removed) = replace_snapshot(&disk);
            if seed % 4 == 0 {
                disk.kill_process()
            } else {
                disk.power_cut()
            }

            let context = format!("seed {seed}, change {change}");
            let snapshots = open_store(&disk);
            let listed = assert_listed_intact(&snapshots, BYTES_MAX, &context);
            assert!(!published || listed.contains(&2), "{context}: lost the new one");
            assert!(published || listed.contains(&1), "{context}: lost the old one");
            assert!(!removed || listed == [2], "{context}: {listed:?}");
            // What was listed once may have been relied on.
            if seed % 2 == 0 {
                disk.power_cut();
            }
            let snapshots = open_store(&disk);
            snapshots.remove_unpublished().unwrap();
            disk.power_cut();
            let snapshots = open_store(&disk);
            assert_eq!(assert_listed_intact(&snapshots, BYTES_MAX, &context), listed, "{context}: lost later");
            snapshots.remove_unpublished().unwrap();
            let group = &disk.list(Path::new(ROOT)).unwrap()[0];
            assert_eq!(disk.list(group).unwrap().len(), listed.len(), "{context}: debris");
            write_snapshot(&snapshots, 3).unwrap();
            if removed {
                break;
            }
        }
    }
}

/// Publishes the snapshot at 2 and removes the one at 1. Returns which of the two completed.
fn replace_snapshot(disk: &SimDisk) -> (bool, bool) {
    let Ok(snapshots) = PlainSnapshotStore::open(Arc::new(disk.clone()), Path::new(ROOT)) else {
        return (false, false);
    };
    if write_snapshot(&snapshots, 2).is_err() {
        return (false, false);
    }
    (true, snapshots.remove(GROUP, position_at(1)).is_ok())
}

#[test]
fn failed_fsync_publishes_no_snapshot() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let snapshots = open_store(&disk);
        let mut writer = snapshots.create_writer(GROUP, position_at(1)).unwrap();
        disk.fail_next_sync();
        assert!(writer.write_chunk(b"chunk").is_err());

        let mut writer = snapshots.create_writer(GROUP, position_at(1)).unwrap();
        writer.write_chunk(b"chunk").unwrap();
        let mut tally = SnapshotChunkHasher::default();
        tally.add_chunk(b"chunk");
        disk.fail_next_sync();
        assert!(
            writer.publish_and_report_if_verified(&tally.to_manifest(GROUP, position_at(1), Bytes::new())).is_err()
        );
        assert!(snapshots.list(GROUP).unwrap().is_empty());
        disk.power_cut();
        assert!(open_store(&disk).list(GROUP).unwrap().is_empty(), "seed {seed}");
    }
}

#[test]
fn every_flipped_bit_in_a_snapshot_is_detected() {
    let disk = SimDisk::new(1);
    let snapshots = open_store(&disk);
    publish_snapshot(&snapshots, GROUP, 1, &[b"some bytes".to_vec(), b"more".to_vec()]).unwrap();
    for path in list_files_recursive(&disk, Path::new(ROOT)) {
        let len_bytes = disk.open(&path).unwrap().len_bytes().unwrap();
        for offset in 0..len_bytes {
            disk.flip_bit(&path, offset).unwrap();
            assert_damaged(read_verified_chunks(&snapshots, GROUP, 1), "");
            disk.flip_bit(&path, offset).unwrap();
        }
        assert!(read_verified_chunks(&snapshots, GROUP, 1).is_ok());
    }
}

#[test]
fn missing_or_misplaced_snapshot_files_are_damage() {
    let disk = SimDisk::new(1);
    let snapshots = open_store(&disk);
    write_snapshot(&snapshots, 1).unwrap();
    let [first, second, .., manifest] = &list_files_recursive(&disk, Path::new(ROOT))[..] else {
        panic!("two chunks and a manifest at least")
    };
    let aside = first.with_extension("aside");

    disk.rename(first, &aside).unwrap();
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 1), "missing");
    disk.rename(second, first).unwrap();
    disk.rename(&aside, second).unwrap();
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 1), "chunk 0 does not match");
    disk.truncate(first, (CHUNK_BYTES + 9) as u64).unwrap();
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 1), "too large");

    let place = manifest.parent().unwrap();
    let redirect = place.to_str().unwrap().replace("0001-0000000000000001", "0001-0000000000000002");
    let redirect = Path::new(&redirect);
    disk.rename(place, redirect).unwrap();
    let position = snapshots.list(GROUP).unwrap()[0];
    assert_damaged(snapshots.open_reader(GROUP, position).map(drop), "it says it is of s3 at 1@5.2");
    disk.remove_file(&redirect.join("manifest")).unwrap();
    assert_damaged(snapshots.open_reader(GROUP, position).map(drop), "manifest is missing");
}

#[test]
fn snapshot_read_io_error_is_not_reported_as_damage() {
    let disk = SimDisk::new(1);
    let snapshots = open_store(&disk);
    write_snapshot(&snapshots, 1).unwrap();
    let mut reader = snapshots.open_reader(GROUP, position_at(1)).unwrap();
    disk.die_after(0);
    assert_unreadable(reader.read_chunk(0), ErrorKind::Other);
    assert_unreadable(snapshots.open_reader(GROUP, position_at(1)).map(drop), ErrorKind::Other);
    assert_io_error(snapshots.list(GROUP), ErrorKind::Other);
}

#[test]
fn wrong_content_with_valid_chunk_hashes_is_detected() {
    let disk = SimDisk::new(1);
    let snapshots = open_store(&disk);
    publish_snapshot(&snapshots, GROUP, 1, &[b"one".to_vec()]).unwrap();
    let [chunk, _] = &list_files_recursive(&disk, Path::new(ROOT))[..] else { panic!("a chunk, a manifest") };
    disk.open(chunk).unwrap().write_at(&manifest::prepend_chunk_checksum(0, b"two"), 0).unwrap();
    assert_eq!(snapshots.open_reader(GROUP, position_at(1)).unwrap().read_chunk(0).unwrap(), b"two"[..]);
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 1), "do not match the manifest");
}
