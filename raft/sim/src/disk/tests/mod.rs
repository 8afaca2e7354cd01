//! The disk can lose everything that it is allowed to lose, and never anything else.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use rand::RngExt;
use rustix::io::Errno;
use steadfast_sys::disk::{DiskIoThreadMode, is_disk_full, is_out_of_descriptors};

use super::*;

mod contract;

const ROOT: &str = "/";
const FILE: &str = "/file";
const SEEDS: u64 = 300;

fn root_path() -> &'static Path {
    Path::new(ROOT)
}

fn file_path(name: &str) -> PathBuf {
    root_path().join(name)
}

/// Returns a disk that holds `bytes`, durably, in one file.
fn disk_with_file(seed: u64, bytes: &[u8]) -> (SimDisk, Box<dyn DiskFile>) {
    let disk = SimDisk::new(seed);
    let file = disk.create(Path::new(FILE)).unwrap();
    file.write_at(bytes, 0).unwrap();
    file.sync_all().unwrap();
    disk.sync_dir(root_path()).unwrap();
    (disk, file)
}

fn read_file(disk: &SimDisk, path: impl AsRef<Path>) -> Vec<u8> {
    let file = disk.open(path.as_ref()).unwrap();
    let mut bytes = vec![0; usize::try_from(file.len_bytes().unwrap()).unwrap()];
    assert_eq!(file.read_at(&mut bytes, 0).unwrap(), bytes.len());
    bytes
}

fn list_names(disk: &SimDisk) -> String {
    let paths = disk.list(root_path()).unwrap();
    let names: Vec<_> = paths.iter().map(|path| path.file_name().unwrap().to_string_lossy()).collect();
    names.join(" ")
}

fn outcomes_over_seeds<T: Ord>(outcome: impl Fn(u64) -> T) -> BTreeSet<T> {
    (0..SEEDS).map(outcome).collect()
}

#[test]
fn sim_disk_power_cut_leaves_each_sector_in_a_state_it_had() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, file) = disk_with_file(seed, &[1; 1024]);
        file.write_at(&[2; 1024], 0).unwrap();
        file.write_at(&[3; 1024], 0).unwrap();
        disk.power_cut();
        let bytes = read_file(&disk, FILE);
        for sector in bytes.chunks(512) {
            assert!(sector.iter().all(|byte| *byte == sector[0]), "seed {seed}: a torn sector");
        }
        (bytes[0], bytes[512])
    });
    let all = (1..=3).flat_map(|a| (1..=3).map(move |b| (a, b))).collect();
    assert_eq!(seen, all);
}

#[test]
fn sim_disk_power_cut_leaves_a_file_length_that_it_had() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, file) = disk_with_file(seed, &[1; 100]);
        file.write_at(&[2; 100], 100).unwrap();
        file.write_at(&[3; 100], 200).unwrap();
        disk.power_cut();
        read_file(&disk, FILE).len()
    });
    assert_eq!(seen, BTreeSet::from([100, 200, 300]));
}

/// Writes at random, syncs now and then, cuts the power and compares each sector with what it may
/// be: the states since the last sync. A kill changes nothing of that.
#[test]
fn sim_disk_keeps_synced_data_across_power_cuts() {
    const SECTORS: usize = 24;
    for seed in 0..SEEDS {
        let (disk, _) = disk_with_file(seed, &[0; SECTORS * 512]);
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut allowed = vec![BTreeSet::from([0]); SECTORS];
        let mut power_was_cut = true;
        for _ in 0..5 {
            let file = disk.open(Path::new(FILE)).unwrap();
            let bytes = read_file(&disk, FILE);
            for (sector, allowed) in allowed.iter_mut().enumerate() {
                assert!(allowed.contains(&bytes[sector * 512]), "seed {seed}: sector {sector}");
                if power_was_cut {
                    *allowed = BTreeSet::from([bytes[sector * 512]]);
                }
            }
            for _ in 0..rng.random_range(0..20) {
                write_or_sync(&*file, &mut allowed, &mut rng);
            }
            power_was_cut = rng.random_bool(0.5);
            if power_was_cut {
                disk.power_cut();
            } else {
                disk.kill_process();
            }
        }
    }
}

fn write_or_sync(file: &dyn DiskFile, allowed: &mut [BTreeSet<u8>], rng: &mut Xoshiro256PlusPlus) {
    if rng.random_bool(0.2) {
        file.sync_data().unwrap();
        let mut bytes = vec![0; allowed.len() * 512];
        file.read_at(&mut bytes, 0).unwrap();
        for (sector, allowed) in allowed.iter_mut().enumerate() {
            *allowed = BTreeSet::from([bytes[sector * 512]]);
        }
    } else {
        let first = rng.random_range(0..allowed.len());
        let last = rng.random_range(first..allowed.len());
        let byte = rng.random();
        file.write_at(&vec![byte; (last - first + 1) * 512], first as u64 * 512).unwrap();
        allowed[first..=last].iter_mut().for_each(|allowed| {
            allowed.insert(byte);
        });
    }
}

#[test]
fn sim_disk_kill_loses_nothing_and_revokes_handles_and_locks() {
    let (disk, file) = disk_with_file(1, b"durable");
    file.write_at(b"written", 0).unwrap();
    let lock = disk.lock(&file_path("lock")).unwrap();
    disk.kill_process();
    assert!(file.write_at(b"late", 0).is_err());
    assert!(file.read_at(&mut [0; 4], 0).is_err());
    assert!(file.sync_data().is_err() && file.sync_all().is_err() && file.len_bytes().is_err());
    assert_eq!(read_file(&disk, FILE), b"written");
    let again = disk.lock(&file_path("lock")).unwrap();
    drop(lock);
    let kind = disk.lock(&file_path("lock")).unwrap_err().kind();
    assert_eq!(kind, ErrorKind::WouldBlock, "a dead process does not free its successor's lock");
    drop(again);
    disk.lock(&file_path("lock")).unwrap();
}

#[test]
fn sim_disk_directory_entries_are_durable_after_a_directory_sync() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, _) = disk_with_file(seed, b"");
        disk.create(&file_path("a")).unwrap().sync_all().unwrap();
        disk.create(&file_path("b")).unwrap().sync_all().unwrap();
        disk.power_cut();
        list_names(&disk)
    });
    assert_eq!(seen, BTreeSet::from(["a b file", "a file", "b file", "file"].map(String::from)));

    let seen = outcomes_over_seeds(|seed| {
        let (disk, _) = disk_with_file(seed, b"");
        disk.create(&file_path("a")).unwrap();
        disk.remove_file(Path::new(FILE)).unwrap();
        disk.sync_dir(root_path()).unwrap();
        disk.power_cut();
        list_names(&disk)
    });
    assert_eq!(seen, BTreeSet::from(["a".to_owned()]));
}

#[test]
fn sim_disk_keeps_a_file_under_one_name_after_an_unsynced_rename() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, _) = disk_with_file(seed, b"old");
        let file = disk.create(&file_path("tmp")).unwrap();
        file.write_at(b"new", 0).unwrap();
        file.sync_all().unwrap();
        disk.sync_dir(root_path()).unwrap();
        disk.rename(&file_path("tmp"), Path::new(FILE)).unwrap();
        disk.power_cut();
        (list_names(&disk), read_file(&disk, FILE))
    });
    let before = ("file tmp".to_owned(), b"old".to_vec());
    let after = ("file".to_owned(), b"new".to_vec());
    assert_eq!(seen, BTreeSet::from([before, after]));
}

#[test]
fn sim_disk_persists_changes_to_one_file_name_in_order() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, _) = disk_with_file(seed, b"");
        disk.create(&file_path("a")).unwrap();
        disk.rename(&file_path("a"), &file_path("b")).unwrap();
        disk.rename(&file_path("b"), &file_path("c")).unwrap();
        disk.create(&file_path("a")).unwrap();
        disk.power_cut();
        list_names(&disk)
    });
    let all = ["file", "a file", "b file", "c file", "a b file", "a c file"];
    assert_eq!(seen, BTreeSet::from(all.map(String::from)));
}

#[test]
fn sim_disk_loses_the_files_below_a_lost_directory() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, _) = disk_with_file(seed, b"");
        disk.create_dir_all(&file_path("dir")).unwrap();
        disk.create(&file_path("dir/file")).unwrap().sync_all().unwrap();
        disk.sync_dir(&file_path("dir")).unwrap();
        disk.power_cut();
        let below = disk.list(&file_path("dir")).map(|paths| paths.len()).unwrap_or_default();
        (list_names(&disk), below)
    });
    assert_eq!(seen, BTreeSet::from([("dir file".to_owned(), 1), ("file".to_owned(), 0)]));
}

#[test]
fn sim_disk_may_partly_undo_an_unsynced_directory_removal() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, _) = disk_with_file(seed, b"");
        disk.create_dir_all(&file_path("dir")).unwrap();
        for name in ["dir/a", "dir/b"] {
            disk.create(&file_path(name)).unwrap();
        }
        disk.sync_dir(&file_path("dir")).unwrap();
        disk.sync_dir(root_path()).unwrap();
        disk.remove_dir_all(&file_path("dir")).unwrap();
        disk.power_cut();
        disk.list(&file_path("dir")).map(|paths| paths.len()).ok()
    });
    assert_eq!(seen, BTreeSet::from([None, Some(0), Some(1), Some(2)]));
}

#[test]
fn sim_disk_garbage_stays_within_the_unit_that_was_being_written() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, file) = disk_with_file(seed, &[1; 3 * 8192]);
        disk.set_sector_bytes(8192);
        disk.set_tearing(TornWriteMode::Garbage);
        file.write_at(&[2; 512], 8192 + 512).unwrap();
        disk.power_cut();
        let bytes = read_file(&disk, FILE);
        assert_eq!(bytes[..8192], [1; 8192], "seed {seed}");
        assert_eq!(bytes[2 * 8192..], [1; 8192], "seed {seed}");
        let written = &bytes[8192 + 512..8192 + 1024];
        if written == [1; 512] {
            1
        } else if written == [2; 512] {
            2
        } else {
            3
        }
    });
    assert_eq!(seen, BTreeSet::from([1, 2, 3]));
}

#[test]
fn sim_disk_sync_after_a_failed_sync_does_not_save_the_lost_data() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, file) = disk_with_file(seed, b"old");
        file.write_at(b"new", 0).unwrap();
        disk.fail_next_sync();
        assert!(file.sync_data().is_err());
        file.sync_data().unwrap();
        assert_eq!(read_file(&disk, FILE), b"new");
        disk.power_cut();
        read_file(&disk, FILE)
    });
    assert_eq!(seen, BTreeSet::from([b"old".to_vec(), b"new".to_vec()]));
}

#[test]
fn sim_disk_syncs_bytes_that_were_rewritten_after_a_kill() {
    for seed in 0..SEEDS {
        let (disk, file) = disk_with_file(seed, b"old");
        file.write_at(b"new", 0).unwrap();
        disk.fail_next_sync();
        assert!(file.sync_data().is_err());
        disk.kill_process();
        let file = disk.open(Path::new(FILE)).unwrap();
        file.write_at(b"new", 0).unwrap();
        file.sync_data().unwrap();
        disk.power_cut();
        assert_eq!(read_file(&disk, FILE), b"new", "seed {seed}");
    }
}

#[test]
fn sim_disk_write_of_a_dying_process_is_partial_and_fails() {
    let seen = outcomes_over_seeds(|seed| {
        let (disk, file) = disk_with_file(seed, b"");
        disk.die_after(2);
        file.write_at(b"1", 0).unwrap();
        assert!(file.write_at(b"23", 1).is_err());
        assert!(file.sync_data().is_err());
        assert!(disk.create(&file_path("late")).is_err() && disk.list(root_path()).is_err());
        disk.kill_process();
        read_file(&disk, FILE)
    });
    assert_eq!(seen, BTreeSet::from([b"1".to_vec(), b"12".to_vec(), b"123".to_vec()]));
}

#[test]
fn full_sim_disk_accepts_writes_that_need_no_new_space() {
    let (disk, file) = disk_with_file(1, b"1234");
    disk.set_free_bytes(2);
    assert_eq!(disk.disk_space(root_path()).unwrap(), DiskSpace { free_bytes: 2, total_bytes: 6 });
    assert_eq!(file.write_at(b"567", 4).unwrap_err().kind(), ErrorKind::StorageFull);
    file.write_at(b"56", 4).unwrap();
    file.write_at(b"over", 0).unwrap();
    assert_eq!(disk.create(&file_path("new")).unwrap_err().kind(), ErrorKind::StorageFull);
    disk.remove_file(Path::new(FILE)).unwrap();
    disk.create(&file_path("new")).unwrap().write_at(b"123456", 0).unwrap();
    assert_eq!(disk.disk_space(root_path()).unwrap().free_bytes, 0);
}

#[test]
fn sim_disk_injected_corruption_survives_a_power_cut() {
    let (disk, _) = disk_with_file(1, &[8; 1000]);
    disk.flip_bit(Path::new(FILE), 600).unwrap();
    disk.truncate(Path::new(FILE), 700).unwrap();
    disk.power_cut();
    let mut expected = vec![8; 700];
    expected[600] = 9;
    assert_eq!(read_file(&disk, FILE), expected);
    disk.garble(Path::new(FILE), 500, 100).unwrap();
    let bytes = read_file(&disk, FILE);
    assert_ne!(bytes[500..600], expected[500..600]);
    assert_eq!(bytes[600..], expected[600..]);
}

#[test]
fn sim_disk_is_deterministic_per_seed_and_counts_calls() {
    let run = || {
        let (disk, file) = disk_with_file(42, &[1; 4096]);
        file.write_at(&[2; 4096], 0).unwrap();
        disk.power_cut();
        (read_file(&disk, FILE), disk.stats())
    };
    assert_eq!(run(), run());
    assert_eq!(run().1, SimDiskStats { reads: 1, writes: 2, bytes: 8192, syncs: 2 });
}

#[test]
fn sim_disk_returns_injected_errors_regardless_of_free_space() {
    let (disk, file) = disk_with_file(1, b"1234");
    disk.set_failure_mode(SimDiskFailureMode::FileCreation(Errno::MFILE.raw_os_error()));
    let error = disk.create(&file_path("new")).unwrap_err();
    assert!(is_out_of_descriptors(&error) && !is_disk_full(&error), "{error}");
    file.write_at(b"5", 4).unwrap();
    disk.set_failure_mode(SimDiskFailureMode::Changes(Errno::ROFS.raw_os_error()));
    let error = file.write_at(b"6", 5).unwrap_err();
    assert!(is_disk_full(&error) && !is_out_of_descriptors(&error), "{error}");
    assert!(disk.remove_file(Path::new(FILE)).is_err());
    disk.set_failure_mode(SimDiskFailureMode::Nothing);
    file.write_at(b"6", 5).unwrap();
    assert_eq!(read_file(&disk, FILE), b"123456");
}

#[test]
fn disk_calls_from_a_forbidden_thread_are_recorded() {
    let (disk, file) = disk_with_file(1, b"1234");
    assert_eq!(disk.io_thread_mode(), DiskIoThreadMode::Runtime);
    disk.require_blocking_io_thread();
    assert_eq!(disk.io_thread_mode(), DiskIoThreadMode::Blocking);
    disk.flag_io_from_current_thread();
    std::thread::scope(|scope| {
        scope.spawn(|| file.sync_data().unwrap());
    });
    assert!(disk.forbidden_io_backtraces().is_empty());
    file.sync_data().unwrap();
    assert!(!disk.forbidden_io_backtraces().is_empty());
}
