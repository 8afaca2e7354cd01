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
use steadfast_codec::types::{NodeId, ReplicaId, ShardId, Term};

use super::manifest::ManifestError;
use super::*;
use crate::sys::disk::{Disk, SimDisk};

pub(super) const GROUP: GroupId = GroupId::first(ShardId(3));

pub(super) fn at(index: u64) -> LogPosition {
    LogPosition { term: Term { number: 5, leader: ReplicaId::new(NodeId(2), 1) }, index }
}

/// Returns the chunks of the one snapshot that may be at `index`, each of 1 to `bytes_max` bytes.
pub(super) fn chunks(index: u64, bytes_max: usize) -> Vec<Vec<u8>> {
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

/// Writes and publishes the snapshot at `index`.
pub(super) fn publish(
    snapshots: &dyn Snapshots,
    group: GroupId,
    index: u64,
    chunks: &[Vec<u8>],
) -> io::Result<Manifest> {
    let mut writer = snapshots.write(group, at(index))?;
    let mut tally = Tally::default();
    for chunk in chunks {
        writer.chunk(chunk)?;
        tally.add(chunk);
    }
    let manifest = tally.manifest(group, at(index), Bytes::from_static(b"1 2 3"));
    writer.publish(&manifest)?;
    Ok(manifest)
}

/// Reads all chunks of the snapshot at `index`, verified.
pub(super) fn contents(
    snapshots: &dyn Snapshots,
    group: GroupId,
    index: u64,
) -> Result<Vec<Vec<u8>>, SnapshotError> {
    let mut reader = snapshots.read(group, at(index))?;
    let mut chunks = Vec::new();
    load(&mut *reader, |chunk| {
        chunks.push(chunk.to_vec());
        Ok::<_, SnapshotError>(())
    })?;
    Ok(chunks)
}

/// Returns the indexes of the listed snapshots, all of which must be intact.
#[track_caller]
pub(super) fn whole(snapshots: &dyn Snapshots, bytes_max: usize, context: &str) -> Vec<u64> {
    let positions = snapshots.list(GROUP).expect("a list");
    for position in &positions {
        let found = contents(snapshots, GROUP, position.index);
        let found = found.unwrap_or_else(|error| panic!("{context}: {error}"));
        assert!(found == chunks(position.index, bytes_max), "{context}: wrong at {position}");
    }
    positions.iter().map(|position| position.index).collect()
}

#[track_caller]
pub(super) fn damaged<T>(result: Result<T, SnapshotError>, expected: &str) {
    match result.err().expect("a failure") {
        SnapshotError::Damaged { what, .. } => assert!(what.contains(expected), "{what}"),
        SnapshotError::Io(error) => panic!("not damaged, but {error}"),
    }
}

#[track_caller]
pub(super) fn unreadable<T>(result: Result<T, SnapshotError>, kind: ErrorKind) {
    match result.err().expect("a failure") {
        SnapshotError::Io(error) => assert_eq!(error.kind(), kind, "{error}"),
        SnapshotError::Damaged { what, .. } => panic!("not unreadable, but damaged: {what}"),
    }
}

#[track_caller]
fn fails<T>(result: io::Result<T>, kind: ErrorKind) {
    let error = result.err().expect("a failure");
    assert_eq!(error.kind(), kind, "{error}");
}

#[test]
fn plain_snapshots_conform() {
    let disk = Arc::new(SimDisk::new(1));
    conforms(&PlainSnapshots::open(disk, Path::new("/snapshots")).unwrap());
}

#[test]
fn sled_snapshots_conform() {
    let directory = tempfile::tempdir().unwrap();
    conforms(&SledSnapshots::open(&directory.path().join("snapshots")).unwrap());
}

fn conforms(snapshots: &dyn Snapshots) {
    a_published_snapshot_is_read_back(snapshots);
    nothing_shows_until_it_is_published(snapshots);
    what_its_manifest_does_not_describe_is_not_published(snapshots);
    groups_are_apart_and_lists_start_with_the_newest(snapshots);
    removal_can_be_repeated(snapshots);
}

fn a_published_snapshot_is_read_back(snapshots: &dyn Snapshots) {
    let chunks = [chunks(1, 100), vec![vec![], vec![7; CHUNK_BYTES]]].concat();
    let manifest = publish(snapshots, GROUP, 1, &chunks).unwrap();
    assert_eq!((manifest.chunks, manifest.group), (chunks.len() as u64, GROUP));

    let mut reader = snapshots.read(GROUP, at(1)).unwrap();
    assert_eq!(*reader.manifest(), manifest);
    let mut other = snapshots.read(GROUP, at(1)).unwrap();
    verify(&mut *other).unwrap();
    for (number, chunk) in chunks.iter().enumerate().rev() {
        assert_eq!(reader.chunk(number as u64).unwrap(), *chunk);
    }
    damaged(reader.chunk(chunks.len() as u64), "missing");
    assert_eq!(contents(snapshots, GROUP, 1).unwrap(), chunks);

    publish(snapshots, GROUP, 2, &[]).unwrap();
    assert!(contents(snapshots, GROUP, 2).unwrap().is_empty());
    fails(snapshots.write(GROUP, at(2)).map(drop), ErrorKind::AlreadyExists);
    snapshots.remove(GROUP, at(1)).unwrap();
    snapshots.remove(GROUP, at(2)).unwrap();
}

fn nothing_shows_until_it_is_published(snapshots: &dyn Snapshots) {
    let mut writer = snapshots.write(GROUP, at(1)).unwrap();
    writer.chunk(b"chunk").unwrap();
    assert!(snapshots.list(GROUP).unwrap().is_empty());
    unreadable(snapshots.read(GROUP, at(1)).map(drop), ErrorKind::NotFound);
    drop(writer);
    publish(snapshots, GROUP, 1, &[b"other".to_vec()]).unwrap();
    snapshots.clean().unwrap();
    assert_eq!(contents(snapshots, GROUP, 1).unwrap(), [b"other".to_vec()]);
    snapshots.remove(GROUP, at(1)).unwrap();
}

fn what_its_manifest_does_not_describe_is_not_published(snapshots: &dyn Snapshots) {
    let mut tally = Tally::default();
    tally.add(b"one");
    tally.add(b"two");
    let manifest = tally.manifest(GROUP, at(1), Bytes::new());
    for chunks in [&[&b"one"[..]][..], &[b"one", b"twO"], &[b"onet", b"wo"], &[b"one", b"two", b""]]
    {
        let mut writer = snapshots.write(GROUP, at(1)).unwrap();
        chunks.iter().for_each(|chunk| writer.chunk(chunk).unwrap());
        let published = writer.publish(&manifest);
        if chunks == [b"onet", &b"wo"[..]] {
            published.expect("the stream is the same, and so is the number of chunks");
            snapshots.remove(GROUP, at(1)).unwrap();
        } else {
            fails(published, ErrorKind::InvalidData);
        }
        assert!(snapshots.list(GROUP).unwrap().is_empty());
    }
}

fn groups_are_apart_and_lists_start_with_the_newest(snapshots: &dyn Snapshots) {
    let again = GroupId { shard: GROUP.shard, attempt: 2 };
    for (group, index) in [(GROUP, 9), (GROUP, 100), (GROUP, 10), (again, 7)] {
        publish(snapshots, group, index, &[vec![1]]).unwrap();
    }
    assert_eq!(snapshots.list(GROUP).unwrap(), [at(100), at(10), at(9)]);
    assert_eq!(snapshots.list(again).unwrap(), [at(7)]);
    assert!(snapshots.list(GroupId::first(ShardId(4))).unwrap().is_empty());
    for index in [100, 10, 9] {
        snapshots.remove(GROUP, at(index)).unwrap();
    }
    assert_eq!(snapshots.list(again).unwrap(), [at(7)]);
    snapshots.remove(again, at(7)).unwrap();
}

fn removal_can_be_repeated(snapshots: &dyn Snapshots) {
    snapshots.remove(GroupId::first(ShardId(99)), at(1)).unwrap();
    publish(snapshots, GROUP, 1, &[vec![1]]).unwrap();
    snapshots.remove(GROUP, at(1)).unwrap();
    snapshots.remove(GROUP, at(1)).unwrap();
    assert!(snapshots.list(GROUP).unwrap().is_empty());
    publish(snapshots, GROUP, 1, &[vec![2]]).unwrap();
    assert_eq!(contents(snapshots, GROUP, 1).unwrap(), [[2]]);
    snapshots.remove(GROUP, at(1)).unwrap();
}

fn manifest() -> Manifest {
    let group = GroupId { shard: ShardId(3), attempt: 2 };
    let membership = Bytes::from_static(b"members");
    let hash = 0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100;
    Manifest { group, position: at(7), membership, chunks: 11, bytes: 1_000_000, hash }
}

fn with_crc(mut bytes: Vec<u8>) -> Bytes {
    let crc = crc32fast::hash(&bytes);
    bytes.extend(crc.to_be_bytes());
    bytes.into()
}

#[test]
fn the_bytes_are_a_promise() {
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
    assert_eq!(manifest().encode(), golden);
    assert_eq!(Manifest::decode(golden.into()), Ok(manifest()));
    let bare = Manifest { membership: Bytes::new(), ..manifest() };
    assert_eq!(Manifest::decode(bare.encode()), Ok(bare));
}

#[test]
fn any_other_bytes_are_damaged() {
    let bytes = manifest().encode();
    for length in 0..bytes.len() {
        assert_eq!(Manifest::decode(bytes.slice(..length)), Err(ManifestError::Damaged));
    }
    for bit in 0..bytes.len() * 8 {
        let mut bytes = bytes.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        assert_eq!(Manifest::decode(bytes.into()), Err(ManifestError::Damaged), "bit {bit}");
    }
    let stranger = with_crc(b"another thing".to_vec());
    assert_eq!(Manifest::decode(stranger), Err(ManifestError::Damaged));
    let short = with_crc(bytes[..73].to_vec());
    assert_eq!(Manifest::decode(short), Err(ManifestError::Damaged));
    let shorter = with_crc(bytes[..9].to_vec());
    assert_eq!(Manifest::decode(shorter), Err(ManifestError::Damaged));
}

#[test]
fn a_newer_version_is_refused_and_not_called_damaged() {
    let bytes = with_crc(b"sfsnapsh\x00\x02whatever that version holds".to_vec());
    assert_eq!(Manifest::decode(bytes.clone()), Err(ManifestError::Version(2)));
    let opened = manifest::open_manifest(bytes, GROUP, at(7)).map_err(|f| f.of(GROUP, at(7)));
    unreadable(opened, ErrorKind::Unsupported);
}

const ROOT: &str = "/data/snapshots";
const BYTES_MAX: usize = 2_000;

fn open(disk: &SimDisk) -> PlainSnapshots {
    disk.create_dir_all(Path::new("/data")).unwrap();
    disk.sync_dir(Path::new("/")).unwrap();
    PlainSnapshots::open(Arc::new(disk.clone()), Path::new(ROOT)).unwrap()
}

fn write(snapshots: &PlainSnapshots, index: u64) -> io::Result<()> {
    publish(snapshots, GROUP, index, &chunks(index, BYTES_MAX)).map(drop)
}

/// Returns the paths of all files below `directory`.
fn files(disk: &SimDisk, directory: &Path) -> Vec<std::path::PathBuf> {
    let paths = disk.list(directory).unwrap();
    let below = |path: std::path::PathBuf| match disk.list(&path) {
        Ok(_) => files(disk, &path),
        Err(_) => vec![path],
    };
    paths.into_iter().flat_map(below).collect()
}

/// Ends the process at every change it makes to the disk, by a power cut or a kill, and looks at
/// what the next process finds.
#[test]
fn published_snapshots_survive_and_others_never_show() {
    for seed in 0..40 {
        for change in 1.. {
            let disk = SimDisk::new(seed * 1000 + change);
            write(&open(&disk), 1).unwrap();
            disk.die_after(change);
            let (published, removed) = replace(&disk);
            if seed % 4 == 0 {
                disk.kill()
            } else {
                disk.power_cut()
            }

            let context = format!("seed {seed}, change {change}");
            let snapshots = open(&disk);
            let listed = whole(&snapshots, BYTES_MAX, &context);
            assert!(!published || listed.contains(&2), "{context}: lost the new one");
            assert!(published || listed.contains(&1), "{context}: lost the old one");
            assert!(!removed || listed == [2], "{context}: {listed:?}");
            // What was listed once may have been relied on.
            if seed % 2 == 0 {
                disk.power_cut();
            }
            let snapshots = open(&disk);
            snapshots.clean().unwrap();
            disk.power_cut();
            let snapshots = open(&disk);
            assert_eq!(whole(&snapshots, BYTES_MAX, &context), listed, "{context}: lost later");
            snapshots.clean().unwrap();
            let group = &disk.list(Path::new(ROOT)).unwrap()[0];
            assert_eq!(disk.list(group).unwrap().len(), listed.len(), "{context}: debris");
            write(&snapshots, 3).unwrap();
            if removed {
                break;
            }
        }
    }
}

/// Publishes the snapshot at 2 and removes the one at 1. Returns which of the two completed.
fn replace(disk: &SimDisk) -> (bool, bool) {
    let Ok(snapshots) = PlainSnapshots::open(Arc::new(disk.clone()), Path::new(ROOT)) else {
        return (false, false);
    };
    if write(&snapshots, 2).is_err() {
        return (false, false);
    }
    (true, snapshots.remove(GROUP, at(1)).is_ok())
}

#[test]
fn a_failed_sync_publishes_nothing() {
    for seed in 0..20 {
        let disk = SimDisk::new(seed);
        let snapshots = open(&disk);
        let mut writer = snapshots.write(GROUP, at(1)).unwrap();
        disk.fail_next_sync();
        assert!(writer.chunk(b"chunk").is_err());

        let mut writer = snapshots.write(GROUP, at(1)).unwrap();
        writer.chunk(b"chunk").unwrap();
        let mut tally = Tally::default();
        tally.add(b"chunk");
        disk.fail_next_sync();
        assert!(writer.publish(&tally.manifest(GROUP, at(1), Bytes::new())).is_err());
        assert!(snapshots.list(GROUP).unwrap().is_empty());
        disk.power_cut();
        assert!(open(&disk).list(GROUP).unwrap().is_empty(), "seed {seed}");
    }
}

#[test]
fn every_flipped_bit_is_found() {
    let disk = SimDisk::new(1);
    let snapshots = open(&disk);
    publish(&snapshots, GROUP, 1, &[b"some bytes".to_vec(), b"more".to_vec()]).unwrap();
    for path in files(&disk, Path::new(ROOT)) {
        let len_bytes = disk.open(&path).unwrap().len_bytes().unwrap();
        for offset in 0..len_bytes {
            disk.flip_bit(&path, offset).unwrap();
            damaged(contents(&snapshots, GROUP, 1), "");
            disk.flip_bit(&path, offset).unwrap();
        }
        assert!(contents(&snapshots, GROUP, 1).is_ok());
    }
}

#[test]
fn what_is_missing_or_misplaced_is_damage() {
    let disk = SimDisk::new(1);
    let snapshots = open(&disk);
    write(&snapshots, 1).unwrap();
    let [first, second, .., manifest] = &files(&disk, Path::new(ROOT))[..] else {
        panic!("two chunks and a manifest at least")
    };
    let aside = first.with_extension("aside");

    disk.rename(first, &aside).unwrap();
    damaged(contents(&snapshots, GROUP, 1), "missing");
    disk.rename(second, first).unwrap();
    disk.rename(&aside, second).unwrap();
    damaged(contents(&snapshots, GROUP, 1), "chunk 0 does not match");
    disk.truncate(first, (CHUNK_BYTES + 9) as u64).unwrap();
    damaged(contents(&snapshots, GROUP, 1), "too large");

    let place = manifest.parent().unwrap();
    let elsewhere =
        place.to_str().unwrap().replace("0001-0000000000000001", "0001-0000000000000002");
    let elsewhere = Path::new(&elsewhere);
    disk.rename(place, elsewhere).unwrap();
    let position = snapshots.list(GROUP).unwrap()[0];
    damaged(snapshots.read(GROUP, position).map(drop), "it says it is of s3 at 1@5.2");
    disk.remove_file(&elsewhere.join("manifest")).unwrap();
    damaged(snapshots.read(GROUP, position).map(drop), "manifest is missing");
}

#[test]
fn a_dead_disk_is_not_damage() {
    let disk = SimDisk::new(1);
    let snapshots = open(&disk);
    write(&snapshots, 1).unwrap();
    let mut reader = snapshots.read(GROUP, at(1)).unwrap();
    disk.die_after(0);
    unreadable(reader.chunk(0), ErrorKind::Other);
    unreadable(snapshots.read(GROUP, at(1)).map(drop), ErrorKind::Other);
    fails(snapshots.list(GROUP), ErrorKind::Other);
}

#[test]
fn wrong_content_under_right_chunk_hashes_is_found() {
    let disk = SimDisk::new(1);
    let snapshots = open(&disk);
    publish(&snapshots, GROUP, 1, &[b"one".to_vec()]).unwrap();
    let [chunk, _] = &files(&disk, Path::new(ROOT))[..] else { panic!("a chunk, a manifest") };
    disk.open(chunk).unwrap().write_at(&manifest::seal_chunk(0, b"two"), 0).unwrap();
    assert_eq!(snapshots.read(GROUP, at(1)).unwrap().chunk(0).unwrap(), b"two"[..]);
    damaged(contents(&snapshots, GROUP, 1), "do not match the manifest");
}
