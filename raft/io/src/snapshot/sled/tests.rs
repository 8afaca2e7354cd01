//! Kills, damage and sled's quirks.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};
use steadfast_codec::limits::{CHUNK_BYTES, FREED_BYTES_MAX, SNAPSHOT_COPY_BYTES};
use steadfast_sim::disk::SimDisk;
use steadfast_sys::disk::Disk;

use super::*;
use crate::snapshot::tests::{
    GROUP, assert_damaged, assert_listed_intact, assert_unreadable, position_at, publish_snapshot,
    read_verified_chunks, sample_chunks,
};
use crate::snapshot::verify_snapshot;

/// Names the directory that the child of the kill test works in.
const CHILD_ROOT: &str = "STEADFAST_TEST_SNAPSHOTS";
const KILLS: u64 = 8;
const BYTES_MAX: usize = 40_000;

fn write_snapshot(snapshots: &SledSnapshotStore, index: u64) {
    publish_snapshot(snapshots, GROUP, index, &sample_chunks(index, BYTES_MAX)).unwrap();
}

fn snapshot_path(snapshots: &SledSnapshotStore, index: u64) -> PathBuf {
    snapshots.directory.snapshot_path(GROUP, position_at(index))
}

/// Publishes a sealed database with whatever `fill` puts in.
fn publish_forged(snapshots: &SledSnapshotStore, index: u64, fill: impl FnOnce(&SledDatabase)) {
    let begun = snapshots.directory.create_unpublished_dir(GROUP, position_at(index)).unwrap();
    let database = SledDatabase::create(&begun).unwrap();
    fill(&database);
    database.close().unwrap();
    seal::write_checksum_file_and_sync(&RealDisk, &begun).unwrap();
    snapshots.directory.publish(GROUP, position_at(index)).unwrap();
}

/// Returns the names beside the published snapshots.
fn leftover_names(snapshots: &SledSnapshotStore) -> Vec<String> {
    let group = snapshot_path(snapshots, 1).parent().unwrap().to_owned();
    let names = fs::read_dir(group).unwrap();
    let names = names.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.filter(|name| name.contains('.')).collect()
}

fn snapshot_file_contents(place: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files: Vec<_> = fs::read_dir(place).unwrap().map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files.retain(|path| path.is_file());
    files.into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn reading_a_snapshot_changes_no_files_and_leaves_no_copy() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    write_snapshot(&snapshots, 1);
    let before = snapshot_file_contents(&snapshot_path(&snapshots, 1));
    let mut readers: Vec<_> = (0..3).map(|_| snapshots.open_reader(GROUP, position_at(1)).unwrap()).collect();
    readers.iter_mut().for_each(|reader| verify_snapshot(&mut **reader).unwrap());
    assert_eq!(leftover_names(&snapshots).len(), 3);
    drop(readers);
    assert!(leftover_names(&snapshots).is_empty(), "{:?}", leftover_names(&snapshots));
    assert_eq!(snapshot_file_contents(&snapshot_path(&snapshots, 1)), before);

    drop(snapshots.create_writer(GROUP, position_at(2)).unwrap());
    assert!(leftover_names(&snapshots).is_empty(), "a writer that gives up leaves nothing either");
}

#[test]
fn sled_snapshot_has_little_overhead_and_is_verified() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    let (mut writer, mut tally) =
        (snapshots.create_writer(GROUP, position_at(1)).unwrap(), SnapshotChunkHasher::default());
    for byte in 0..100 {
        let chunk = vec![byte; CHUNK_BYTES];
        tally.add_chunk(&chunk);
        writer.write_chunk(&chunk).unwrap();
    }
    let manifest = tally.to_manifest(GROUP, position_at(1), Bytes::new());
    assert!(writer.publish_and_report_if_verified(&manifest).unwrap(), "it was read back");
    let files = snapshot_file_contents(&snapshot_path(&snapshots, 1));
    assert_eq!(files.len(), 4, "a database, its settings, its table of pages and the seal");
    let bytes = files.iter().map(|(_, bytes)| bytes.len() as u64).sum::<u64>();
    assert!(5 * bytes < 6 * manifest.bytes, "{bytes} bytes for {}", manifest.bytes);
    verify_snapshot(&mut *snapshots.open_reader(GROUP, position_at(1)).unwrap()).unwrap();
}

/// sled cannot recover from such a file by itself.
#[test]
fn half_written_sled_file_does_not_make_the_snapshot_unreadable() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    write_snapshot(&snapshots, 1);
    let planted = snapshot_path(&snapshots, 1).join("snap.7FFFFFFFFFFFFFFF.generating");
    fs::write(&planted, b"").unwrap();
    assert_eq!(assert_listed_intact(&snapshots, BYTES_MAX, "planted"), [1]);

    let copy = directory.path().join("copy");
    seal::check_and_copy(&RealDisk, &snapshot_path(&snapshots, 1), Some(&copy)).unwrap();
    fs::write(copy.join(planted.file_name().unwrap()), b"").unwrap();
    assert!(SledDatabase::open(&copy).is_err(), "so this is worth the trouble");
}

#[test]
fn sled_snapshot_check_finds_every_flipped_bit_and_missing_file() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    write_snapshot(&snapshots, 1);
    let seed = steadfast_sim::test_seed();
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    for (path, bytes) in snapshot_file_contents(&snapshot_path(&snapshots, 1)) {
        for _ in 0..20 {
            let mut flipped = bytes.clone();
            flipped[rng.random_range(0..bytes.len())] ^= 1 << rng.random_range(0..8);
            fs::write(&path, &flipped).unwrap();
            assert_damaged(snapshots.open_reader(GROUP, position_at(1)).map(drop), "seal");
        }
        fs::write(&path, &bytes[..rng.random_range(0..bytes.len())]).unwrap();
        assert_damaged(snapshots.open_reader(GROUP, position_at(1)).map(drop), "seal");
        fs::remove_file(&path).unwrap();
        assert_damaged(snapshots.open_reader(GROUP, position_at(1)).map(drop), "seal");
        fs::write(&path, &bytes).unwrap();
        assert_eq!(assert_listed_intact(&snapshots, BYTES_MAX, &format!("seed {seed}")), [1]);
    }
    fs::write(snapshot_path(&snapshots, 1).join("stranger"), b"").unwrap();
    assert_damaged(snapshots.open_reader(GROUP, position_at(1)).map(drop), "seal");
}

/// Chunks of one row each, as written before rows existed, are still readable. With many of them, sled puts some pages
/// into separate files.
#[test]
fn sled_snapshot_seal_also_covers_large_values() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    let chunks: Vec<_> = (0..60).map(|byte| vec![byte; CHUNK_BYTES]).collect();
    let mut tally = SnapshotChunkHasher::default();
    chunks.iter().for_each(|chunk| tally.add_chunk(chunk));
    let manifest = tally.to_manifest(GROUP, position_at(1), Bytes::new());
    publish_forged(&snapshots, 1, |database| {
        for (number, chunk) in (0..).zip(&chunks) {
            database.insert(&row_key(number, 0), prepend_chunk_checksum(number, chunk)).unwrap();
        }
        database.insert(MANIFEST_KEY, manifest.encode().into()).unwrap();
    });
    assert!(read_verified_chunks(&snapshots, GROUP, 1).unwrap() == chunks);

    let blobs = snapshot_file_contents(&snapshot_path(&snapshots, 1).join("blobs"));
    let (path, bytes) = blobs.first().expect("sled makes some");
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 1;
    fs::write(path, flipped).unwrap();
    assert_damaged(snapshots.open_reader(GROUP, position_at(1)).map(drop), "seal");
    fs::remove_file(path).unwrap();
    assert_damaged(snapshots.open_reader(GROUP, position_at(1)).map(drop), "seal");
}

#[test]
fn sealed_sled_snapshot_with_the_wrong_content_is_damaged() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    let mut tally = SnapshotChunkHasher::default();
    tally.add_chunk(b"one");
    let manifest = |index| tally.to_manifest(GROUP, position_at(index), Bytes::new()).encode().to_vec();
    let key = 0u64.to_be_bytes();

    publish_forged(&snapshots, 1, |_| ());
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 1), "no manifest");
    publish_forged(&snapshots, 2, |database| database.insert(MANIFEST_KEY, b"junk".to_vec()).unwrap());
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 2), "the manifest is damaged");
    publish_forged(&snapshots, 3, |database| database.insert(MANIFEST_KEY, manifest(4)).unwrap());
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 3), "it says it is of s3 at 4@5.2");
    publish_forged(&snapshots, 5, |database| database.insert(MANIFEST_KEY, manifest(5)).unwrap());
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 5), "chunk 0 is missing");
    for (index, chunk) in [(6, prepend_chunk_checksum(1, b"one")), (7, vec![1; SEALED_BYTES_MAX + 1])] {
        publish_forged(&snapshots, index, |database| {
            database.insert(&key, chunk).unwrap();
            database.insert(MANIFEST_KEY, manifest(index)).unwrap();
        });
        assert_damaged(read_verified_chunks(&snapshots, GROUP, index), "chunk 0");
    }
    publish_forged(&snapshots, 8, |database| {
        database.insert(&key, prepend_chunk_checksum(0, b"two")).unwrap();
        database.insert(MANIFEST_KEY, manifest(8)).unwrap();
    });
    assert_damaged(read_verified_chunks(&snapshots, GROUP, 8), "do not match the manifest");
}

#[test]
fn failure_to_open_a_snapshot_is_not_reported_as_damage() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    write_snapshot(&snapshots, 1);
    let place = snapshot_path(&snapshots, 1);
    let kept = fs::read(place.join(seal::SEAL_FILE)).unwrap();

    let mut newer = kept[..26].to_vec();
    newer[9] = 2;
    let crc = crc32fast::hash(&newer);
    newer.extend(crc.to_be_bytes());
    fs::write(place.join(seal::SEAL_FILE), newer).unwrap();
    assert_unreadable(snapshots.open_reader(GROUP, position_at(1)).map(drop), io::ErrorKind::Unsupported);

    fs::remove_file(place.join(seal::SEAL_FILE)).unwrap();
    fs::create_dir(place.join(seal::SEAL_FILE)).unwrap();
    assert_unreadable(snapshots.open_reader(GROUP, position_at(1)).map(drop), io::ErrorKind::IsADirectory);
    fs::remove_dir(place.join(seal::SEAL_FILE)).unwrap();
    fs::write(place.join(seal::SEAL_FILE), kept).unwrap();
    assert_eq!(assert_listed_intact(&snapshots, BYTES_MAX, "as before"), [1]);
}

#[test]
fn sled_errors_are_classified_as_damage_or_io() {
    let of = |error| failure_kind(database::classify_sled_error(error));
    assert_eq!(of(sled::Error::Corruption { at: None, bt: () }), "damaged");
    assert_eq!(of(sled::Error::Io(io::ErrorKind::Other.into())), "io");
    assert_eq!(of(sled::Error::Unsupported(String::new())), "io");
    assert_eq!(of(sled::Error::ReportableBug(String::new())), "io");
    let panicked = database::catch_sled_panic::<()>(|| panic!("as sled does"));
    assert_eq!(failure_kind(panicked.unwrap_err()), "io");
}

fn failure_kind(failure: SnapshotReadFailure) -> &'static str {
    match failure.into_snapshot_error(GROUP, position_at(1)) {
        SnapshotError::Damaged { .. } => "damaged",
        SnapshotError::Io(_) => "io",
    }
}

/// sled needs a real disk, but publishing a closed database does not.
#[test]
fn sealed_sled_snapshot_survives_a_power_cut() {
    for seed in 0..200 {
        let disk = Arc::new(SimDisk::new(seed));
        let directory = SnapshotDirectory::open(Arc::<SimDisk>::clone(&disk), Path::new("/")).unwrap();
        let begun = directory.create_unpublished_dir(GROUP, position_at(1)).unwrap();
        disk.create_dir_all(&begun.join("blobs")).unwrap();
        for name in ["conf", "db", "blobs/large"] {
            disk.create(&begun.join(name)).unwrap().write_at(&[7; 5000], 0).unwrap();
        }
        seal::write_checksum_file_and_sync(&*disk, &begun).unwrap();
        directory.publish(GROUP, position_at(1)).unwrap();
        disk.power_cut();
        assert_eq!(directory.list(GROUP).unwrap(), [position_at(1)], "seed {seed}");
        let copied =
            seal::check_and_copy(&*disk, &directory.snapshot_path(GROUP, position_at(1)), Some(Path::new("/copy")));
        assert!(copied.is_ok(), "seed {seed}: {copied:?}");
        assert_eq!(disk.open(Path::new("/copy/blobs/large")).unwrap().len_bytes().unwrap(), 5000);
    }
}

/// A device that is busy writing or trimming stalls the log.
#[test]
fn snapshot_copy_is_written_incrementally() {
    const PIECES: usize = 5;
    let disk = SimDisk::new(1);
    disk.create_dir_all(Path::new("/database")).unwrap();
    let database = disk.create(Path::new("/database/db")).unwrap();
    database.write_at(&vec![7; PIECES * SNAPSHOT_COPY_BYTES], 0).unwrap();
    seal::write_checksum_file_and_sync(&disk, Path::new("/database")).unwrap();
    let before = disk.stats().syncs;
    seal::check_and_copy(&disk, Path::new("/database"), Some(Path::new("/copy"))).unwrap();
    assert!(before + PIECES as u64 <= disk.stats().syncs);
}

#[test]
fn removed_snapshots_free_disk_space_piece_by_piece() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    let chunks: Vec<_> = (0..60).map(|byte| vec![byte; CHUNK_BYTES]).collect();
    publish_snapshot(&snapshots, GROUP, 1, &chunks).unwrap();
    let place = snapshot_path(&snapshots, 1);

    let reader = snapshots.open_reader(GROUP, position_at(1)).unwrap();
    let copy = place.with_file_name(leftover_names(&snapshots).remove(0));
    // An open handle shows what happened to a file before it was unlinked.
    let [copy, published] = [copy, place].map(|place| fs::File::open(place.join("db")).unwrap());
    let len_bytes = |file: &fs::File| file.metadata().unwrap().len();
    assert!(FREED_BYTES_MAX < len_bytes(&copy));
    drop(reader);
    assert!(len_bytes(&copy) <= FREED_BYTES_MAX);
    assert!(FREED_BYTES_MAX < len_bytes(&published));
    snapshots.remove(GROUP, position_at(1)).unwrap();
    assert!(len_bytes(&published) <= FREED_BYTES_MAX);
}

/// What is removed is shortened first: a copy that is made meanwhile would look damaged.
#[test]
fn snapshot_removed_during_open_is_intact_or_missing() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    let bytes = usize::try_from(3 * FREED_BYTES_MAX).unwrap();
    let content: Vec<_> = (0..bytes / CHUNK_BYTES).map(|_| vec![7; CHUNK_BYTES]).collect();
    for round in 1..=8 {
        publish_snapshot(&snapshots, GROUP, round, &content).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| snapshots.remove(GROUP, position_at(round)).unwrap());
            match snapshots.open_reader(GROUP, position_at(round)) {
                Ok(mut reader) => verify_snapshot(&mut *reader).unwrap(),
                Err(SnapshotError::Io(error)) => assert_eq!(error.kind(), io::ErrorKind::NotFound),
                Err(error) => panic!("round {round}: {error}"),
            }
        });
    }
}

#[test]
fn snapshot_is_not_copied_without_enough_disk_space() {
    let disk = SimDisk::new(1);
    disk.create_dir_all(Path::new("/database")).unwrap();
    disk.create(Path::new("/database/db")).unwrap().write_at(&[7; 5000], 0).unwrap();
    seal::write_checksum_file_and_sync(&disk, Path::new("/database")).unwrap();
    disk.set_free_bytes(4999);
    let copied = seal::check_and_copy(&disk, Path::new("/database"), Some(Path::new("/copy")));
    assert_unreadable(
        copied.map_err(|failure| failure.into_snapshot_error(GROUP, position_at(1))),
        io::ErrorKind::StorageFull,
    );
    assert_eq!(disk.disk_space(Path::new("/")).unwrap().free_bytes, 4999);
    disk.set_free_bytes(5000);
    seal::check_and_copy(&disk, Path::new("/database"), Some(Path::new("/copy"))).unwrap();
}

#[test]
fn read_scratch_space_equals_the_largest_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
    assert_eq!(snapshots.scratch_space_needed_to_read().unwrap(), Some(0));
    for (index, count) in [(1, 1), (2, 20), (3, 2)] {
        publish_snapshot(&snapshots, GROUP, index, &vec![vec![7; CHUNK_BYTES]; count]).unwrap();
    }
    let largest = 20 * CHUNK_BYTES as u64;
    let needed_bytes = snapshots.scratch_space_needed_to_read().unwrap().unwrap();
    assert!((largest..2 * largest).contains(&needed_bytes), "{needed_bytes}");
}

/// Kills a process that writes, publishes, opens and removes snapshots, again and again at random
/// moments, and looks at what it left.
#[test]
fn a_kill_at_any_moment_leaves_whole_snapshots() {
    if let Some(root) = std::env::var_os(CHILD_ROOT) {
        return child_process_main(Path::new(&root));
    }
    let directory = tempfile::tempdir().unwrap();
    let seed = steadfast_sim::test_seed();
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut newest = 0;
    for kill in 0..steadfast_sim::test_rounds(KILLS) {
        let context = format!("seed {seed}, kill {kill}");
        newest = run_and_kill_child(directory.path(), &mut rng, &context).unwrap_or(newest);
        let snapshots = SledSnapshotStore::open(directory.path()).unwrap();
        let listed = assert_listed_intact(&snapshots, BYTES_MAX, &context);
        assert!(newest == 0 || listed.contains(&newest), "{context}: lost {newest}: {listed:?}");
        if kill % 3 == 0 {
            snapshots.remove_unpublished().unwrap();
            assert!(listed.is_empty() || leftover_names(&snapshots).is_empty(), "{context}: debris");
        }
    }
    assert!(0 < newest, "seed {seed}: no child got anywhere");
}

/// Starts the child, kills it after some of the steps that it reports, and returns the last
/// snapshot that it says it published.
fn run_and_kill_child(root: &Path, rng: &mut Xoshiro256PlusPlus, context: &str) -> Option<u64> {
    let test = "snapshot::sled::tests::a_kill_at_any_moment_leaves_whole_snapshots";
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .env(CHILD_ROOT, root)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut seen: Vec<String> = lines.by_ref().take(rng.random_range(3..20)).collect();
    for _ in 0..rng.random_range(0..200_000) {
        std::hint::spin_loop();
    }
    child.kill().unwrap();
    seen.extend(lines);
    let status = child.wait().unwrap();
    assert_eq!(status.signal(), Some(9), "{context}: the child failed by itself: {seen:?}");
    seen.iter().rev().find_map(|line| line.strip_prefix("published ")?.parse().ok())
}

/// The process that is killed.
fn child_process_main(root: &Path) {
    let snapshots = SledSnapshotStore::open(root).unwrap();
    snapshots.remove_unpublished().unwrap();
    let listed = snapshots.list(GROUP).unwrap();
    for index in listed.first().map_or(1, |newest| newest.index + 1)..u64::MAX {
        let mut writer = snapshots.create_writer(GROUP, position_at(index)).unwrap();
        println!("begun");
        let mut tally = SnapshotChunkHasher::default();
        for chunk in sample_chunks(index, BYTES_MAX) {
            writer.write_chunk(&chunk).unwrap();
            tally.add_chunk(&chunk);
            println!("chunk");
        }
        writer.publish_and_report_if_verified(&tally.to_manifest(GROUP, position_at(index), Bytes::new())).unwrap();
        println!("published {index}");
        assert_listed_intact(&snapshots, BYTES_MAX, "in the child");
        println!("read");
        for old in snapshots.list(GROUP).unwrap().into_iter().skip(2) {
            snapshots.remove(GROUP, old).unwrap();
            println!("removed");
        }
    }
}
