//! A disk in memory that loses what a real one may lose.
//!
//! ```text
//!   SimDisk (clones share it) ---+
//!   SimFile (a handle) ----------+--> Machine: process, faults, counts, randomness
//!                                       |
//!                                       +--> tree of names    live | durable | changes since
//!                                              |
//!                                              +--> content   per sector and for the length:
//!                                                             [durable, state, state, live]
//! ```
//!
//! # What it models
//!
//! 1. *Bytes.* Each 512-byte sector keeps every state it had since it was last durable. [`SimDisk::power_cut`] leaves
//!    one of them, chosen for each sector independently, and one of the lengths. A sync leaves only the newest.
//! 2. *Tearing.* Under [`TornWriteMode::Sectors`] a sector is written whole or not at all. Under
//!    [`TornWriteMode::Garbage`] the unit of the device (at least 4 KiB, else
//!    [`SimDisk::set_sector_bytes`]) that was being written may hold garbage afterwards, *with the
//!    durable sectors beside the written one*.
//! 3. *Names.* A creation, removal or rename is durable only after `sync_dir` of its directory; a
//!    power cut keeps any of the others, except those that build on a lost one. A rename is atomic.
//!    What stands below a lost directory is lost, however often it was synced.
//! 4. *Failed syncs.* After [`SimDisk::fail_next_sync`] the unsynced bytes count as clean: a later
//!    sync succeeds and yet does not make them durable, as on Linux.
//! 5. *Processes.* [`SimDisk::kill_process`] ends the process: what it wrote stays, its locks are free, its handles
//!    fail. [`SimDisk::die_after`] ends it in the middle of an operation; a write then reaches the page cache in part.
//! 6. *Full disks.* [`SimDisk::set_free_bytes`] bounds the bytes of all named files, and [`SimDisk::set_failure_mode`] makes
//!    it reject new files, or all changes, whatever space seems free.
//! 7. *Threads.* After [`SimDisk::require_blocking_io_thread`] it is used like a real disk, by threads that may block. Use by a
//!    thread that must not is detected ([`SimDisk::flag_io_from_current_thread`]).
//!
//! Everything random comes from one seed, and nothing depends on the order of a hash map, so the
//! same calls give the same disk.
//!
//! # What it does not model
//!
//! Time, except for the log's calls and for whole snapshots; failed reads; devices that lie about a sync; spontaneous bit rot
//! (see [`SimDisk::flip_bit`] and similar); links; renames across directories, which it refuses; writes that become
//! durable without a sync *and are then seen to be*: a state that survives one power cut is durable from then on.
//! `kill` does not revoke a clone of the disk itself: end the dead process's tasks, or they continue as its successor.

mod content;
mod handle;
mod tree;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::ThreadId;
use std::time::Duration;
use std::{fmt, io};

use parking_lot::Mutex;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{Rng, SeedableRng};
use steadfast_sys::disk::{Disk, DiskFile, DiskLatencies, DiskSpace};
use steadfast_sys::mutant::Mutant;

use self::content::{SECTOR_BYTES, SimFileContent};
use self::handle::SimFile;
use self::tree::{SimDirEntry, SimDirectoryChange, SimDirectoryRef};

/// The smallest unit that is garbled: a memory page, which is the smallest unit written.
const PAGE_BYTES: u64 = 4096;

/// What becomes of a sector that was being written when the power went.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TornWriteMode {
    /// The sector holds one of the states it had.
    #[default]
    Sectors,
    /// The sector, and the device's unit around it, may also hold garbage.
    Garbage,
}

/// What a disk refuses, each with the number of the system's error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SimDiskFailureMode {
    #[default]
    Nothing,
    /// Creating files: no inodes or descriptors are left.
    FileCreation(i32),
    /// Any change: the disk is mounted read-only, or is copy-on-write and full.
    Changes(i32),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SimDiskStats {
    /// Calls that read from a file.
    pub reads: u64,
    /// Calls that wrote to a file.
    pub writes: u64,
    /// Bytes that were written to files.
    pub bytes: u64,
    /// Calls that synced a file or a directory.
    pub syncs: u64,
}

/// A disk in memory. Clones share it.
#[derive(Clone)]
pub struct SimDisk {
    machine: Arc<Mutex<SimDiskState>>,
}

struct SimDiskState {
    root: SimDirectoryRef,
    rng: Xoshiro256PlusPlus,
    /// The number of the process that may use the disk. Handles of earlier ones are revoked.
    process: u64,
    /// How many more changes the simulated process makes to the disk before it dies.
    steps_left: u64,
    sector_bytes: usize,
    tearing: TornWriteMode,
    fail_next_sync: bool,
    latencies: DiskLatencies,
    snapshot_time: Duration,
    bytes_max: u64,
    refused: SimDiskFailureMode,
    /// Whether the disk's calls count as blocking.
    is_blocking: bool,
    /// The thread that must not use the disk, and the call sites where it did.
    forbidden_thread: Option<ThreadId>,
    forbidden_calls: Vec<String>,
    counts: SimDiskStats,
}

impl SimDiskState {
    /// Ends the simulated process; the next one may use the disk.
    fn restart_process(&mut self) {
        self.process += 1;
        self.steps_left = u64::MAX;
    }

    fn check_alive(&mut self) -> io::Result<()> {
        if self.forbidden_thread == Some(std::thread::current().id()) {
            self.forbidden_calls.push(std::backtrace::Backtrace::force_capture().to_string());
        }
        if self.steps_left == 0 {
            return Err(io::Error::other("the simulated process has died"));
        }
        Ok(())
    }

    /// Fails if the disk refuses all changes. Otherwise counts one change towards the death of the simulated process.
    fn check_injected_write_faults(&mut self) -> io::Result<()> {
        if let SimDiskFailureMode::Changes(error) = self.refused {
            return Err(io::Error::from_raw_os_error(error));
        }
        self.count_toward_death()
    }

    fn count_toward_death(&mut self) -> io::Result<()> {
        self.steps_left = self.steps_left.saturating_sub(1);
        self.check_alive()
    }

    /// Counts a sync as a change towards the simulated process's death, and returns whether the sync is to fail.
    fn count_sync_and_check_if_fails(&mut self) -> io::Result<bool> {
        self.count_toward_death()?;
        self.counts.syncs += 1;
        Ok(std::mem::take(&mut self.fail_next_sync))
    }

    fn free_bytes(&self) -> u64 {
        self.bytes_max.saturating_sub(self.root.lock().total_bytes())
    }

    /// Returns the unit that tears: a page, or the sector of the device if that is larger.
    fn tear_unit_bytes(&self) -> u64 {
        PAGE_BYTES.max(self.sector_bytes as u64)
    }

    fn create_file(&mut self, folder: &SimDirectoryRef, name: &std::ffi::OsStr) -> io::Result<tree::SimFileRef> {
        self.check_injected_write_faults()?;
        if let SimDiskFailureMode::FileCreation(error) = self.refused {
            return Err(io::Error::from_raw_os_error(error));
        }
        if self.free_bytes() == 0 {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let file = Arc::new(Mutex::new(SimFileContent::new()));
        let node = SimDirEntry::File(Arc::clone(&file));
        folder.lock().apply_change(SimDirectoryChange::Put(name.to_owned(), node));
        Ok(file)
    }
}

fn injected_sync_error() -> io::Error {
    io::Error::other("the sync failed, as a test asked for")
}

impl SimDisk {
    /// Returns an empty disk. Its power cuts and garbage are drawn from `seed`.
    pub fn new(seed: u64) -> Self {
        let machine = SimDiskState {
            root: SimDirectoryRef::default(),
            rng: Xoshiro256PlusPlus::seed_from_u64(seed),
            process: 1,
            steps_left: u64::MAX,
            sector_bytes: 512,
            tearing: TornWriteMode::default(),
            fail_next_sync: false,
            latencies: DiskLatencies::default(),
            snapshot_time: Duration::ZERO,
            bytes_max: u64::MAX,
            refused: SimDiskFailureMode::default(),
            is_blocking: false,
            forbidden_thread: None,
            forbidden_calls: Vec::new(),
            counts: SimDiskStats::default(),
        };
        Self { machine: Arc::new(Mutex::new(machine)) }
    }

    /// Ends the simulated process: nothing is lost, its handles fail and its locks are free.
    pub fn kill_process(&self) {
        self.machine.lock().restart_process();
    }

    /// Ends the simulated process in the middle of the `changes`-th change that it makes to the disk from now: a
    /// creation, write, sync, rename or removal. That call and all later ones fail, until [`SimDisk::kill_process`] or
    /// [`SimDisk::power_cut`]. At 0 it is dead at once.
    pub fn die_after(&self, changes: u64) {
        self.machine.lock().steps_left = changes;
    }

    /// Ends the simulated process and takes away, at random, what was not synced.
    pub fn power_cut(&self) {
        let machine = &mut *self.machine.lock();
        machine.restart_process();
        let unit_bytes = machine.tear_unit_bytes();
        machine.root.lock().power_cut(&mut machine.rng, machine.tearing, unit_bytes);
    }

    pub fn fail_next_sync(&self) {
        self.machine.lock().fail_next_sync = true;
    }

    /// Leaves `free_bytes` free on the disk. Past them, writes that extend a file fail with
    /// [`io::ErrorKind::StorageFull`]; at 0, so do creations. Removals give bytes back.
    pub fn set_free_bytes(&self, free_bytes: u64) {
        let mut machine = self.machine.lock();
        let used_bytes = machine.root.lock().total_bytes();
        machine.bytes_max = used_bytes.saturating_add(free_bytes);
    }

    /// Makes the disk refuse the calls that `refused` names from now on, whatever space is free.
    pub fn set_failure_mode(&self, refused: SimDiskFailureMode) {
        self.machine.lock().refused = refused;
    }

    /// Makes the disk count as a real, blocking one. Call this before a node starts: its log is then written by a
    /// thread.
    pub fn require_blocking_io_thread(&self) {
        self.machine.lock().is_blocking = true;
    }

    /// Records every disk call that the current thread makes from now on.
    pub fn flag_io_from_current_thread(&self) {
        self.machine.lock().forbidden_thread = Some(std::thread::current().id());
    }

    /// Returns the call sites where the thread that called `flag_io_from_current_thread` used the disk.
    pub fn forbidden_io_backtraces(&self) -> Vec<String> {
        self.machine.lock().forbidden_calls.clone()
    }

    /// Sets how long each sync of the log takes from now on. At first they take no time.
    pub fn set_sync_latency(&self, latency: Duration) {
        self.machine.lock().latencies.sync = latency;
    }

    /// Sets how long the log's calls take, also those that have begun.
    pub fn set_latencies(&self, latencies: DiskLatencies) {
        self.machine.lock().latencies = latencies;
    }

    /// Sets how long it takes to write, store or load a snapshot, also one that has begun.
    pub fn set_snapshot_time(&self, time: Duration) {
        self.machine.lock().snapshot_time = time;
    }

    /// Sets the unit that the device claims to write without tearing: a power of two, at least
    /// 512, which is the default.
    pub fn set_sector_bytes(&self, bytes: usize) {
        assert!(bytes.is_power_of_two() && SECTOR_BYTES <= bytes as u64, "no sector has {bytes}");
        self.machine.lock().sector_bytes = bytes;
    }

    /// Sets what power cuts do to sectors that were being written.
    pub fn set_tearing(&self, tearing: TornWriteMode) {
        self.machine.lock().tearing = tearing;
    }

    pub fn stats(&self) -> SimDiskStats {
        self.machine.lock().counts
    }

    /// Flips the lowest bit of the byte at `offset`, durably.
    pub fn flip_bit(&self, path: &Path, offset: u64) -> io::Result<()> {
        let file = tree::find_file(&self.machine.lock().root, path)?;
        file.lock().corrupt_bytes(offset, 1, |_, byte| *byte ^= 1);
        Ok(())
    }

    /// Puts `count` random bytes at `offset`, durably.
    pub fn garble(&self, path: &Path, offset: u64, count: usize) -> io::Result<()> {
        let mut machine = self.machine.lock();
        let mut garbage = vec![0; count];
        machine.rng.fill_bytes(&mut garbage);
        let file = tree::find_file(&machine.root, path)?;
        file.lock().corrupt_bytes(offset, count, |index, byte| *byte = garbage[index]);
        Ok(())
    }

    /// Cuts the file down to `len_bytes`, or extends it with zeros, durably.
    pub fn truncate(&self, path: &Path, len_bytes: u64) -> io::Result<()> {
        let file = tree::find_file(&self.machine.lock().root, path)?;
        file.lock().truncate(len_bytes);
        Ok(())
    }

    fn open_handle(&self, file: tree::SimFileRef, process: u64) -> Box<dyn DiskFile> {
        Box::new(SimFile::new(Arc::clone(&self.machine), file, process, false))
    }
}

impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimDisk").field("counts", &self.stats()).finish_non_exhaustive()
    }
}

impl Disk for SimDisk {
    fn simulated_latencies(&self) -> Option<DiskLatencies> {
        let machine = self.machine.lock();
        // A dead process waits for nothing.
        let latencies = if machine.steps_left == 0 { DiskLatencies::default() } else { machine.latencies };
        (!machine.is_blocking).then_some(latencies)
    }

    fn simulated_snapshot_time(&self) -> Duration {
        let machine = self.machine.lock();
        if machine.steps_left == 0 { Duration::ZERO } else { machine.snapshot_time }
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut machine = self.machine.lock();
        machine.check_alive()?;
        let (folder, name) = tree::find_parent(&machine.root, path)?;
        if folder.lock().get(name).is_some() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let file = machine.create_file(&folder, name)?;
        Ok(self.open_handle(file, machine.process))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut machine = self.machine.lock();
        machine.check_alive()?;
        Ok(self.open_handle(tree::find_file(&machine.root, path)?, machine.process))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut machine = self.machine.lock();
        machine.check_alive()?;
        let (folder, name) = tree::find_parent(&machine.root, path)?;
        let node = folder.lock().get(name);
        let file = match node {
            Some(SimDirEntry::File(file)) => file,
            Some(SimDirEntry::Directory(_)) => return Err(io::ErrorKind::IsADirectory.into()),
            None => machine.create_file(&folder, name)?,
        };
        let process = machine.process;
        if file.lock().lock_holder.replace(process) == Some(process) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let machine = Arc::clone(&self.machine);
        Ok(Box::new(SimFile::new(machine, file, process, true)))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let mut machine = self.machine.lock();
        machine.check_alive()?;
        let folder = tree::find_directory(&machine.root, directory)?;
        let folder = folder.lock();
        Ok(folder.names().map(|name| directory.join(name)).collect())
    }

    fn create_dir_all(&self, directory: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        machine.check_injected_write_faults()?;
        tree::create_dir_all(&machine.root, directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        machine.check_injected_write_faults()?;
        let (folder, from) = tree::find_parent(&machine.root, from)?;
        let (target, to) = tree::find_parent(&machine.root, to)?;
        if !Arc::ptr_eq(&folder, &target) {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
        let mut folder = folder.lock();
        match (folder.get(from), folder.get(to)) {
            (None, _) => Err(io::ErrorKind::NotFound.into()),
            (Some(SimDirEntry::Directory(_)), Some(SimDirEntry::File(_))) => Err(io::ErrorKind::NotADirectory.into()),
            (Some(_), Some(SimDirEntry::Directory(_))) => Err(io::ErrorKind::IsADirectory.into()),
            (Some(_), Some(SimDirEntry::File(_)) | None) => {
                folder.apply_change(SimDirectoryChange::Rename(from.to_owned(), to.to_owned()));
                Ok(())
            }
        }
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        machine.check_injected_write_faults()?;
        tree::find_file(&machine.root, path)?;
        let (folder, name) = tree::find_parent(&machine.root, path)?;
        folder.lock().apply_change(SimDirectoryChange::Remove(name.to_owned()));
        Ok(())
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        machine.check_injected_write_faults()?;
        let removed = tree::find_directory(&machine.root, directory)?;
        let (folder, name) = tree::find_parent(&machine.root, directory)?;
        removed.lock().clear();
        folder.lock().apply_change(SimDirectoryChange::Remove(name.to_owned()));
        Ok(())
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        let mut machine = self.machine.lock();
        let folder = tree::find_directory(&machine.root, directory)?;
        if machine.count_sync_and_check_if_fails()? {
            return Err(injected_sync_error());
        }
        if !Mutant::NoDirectoryFsync.is_enabled() {
            folder.lock().sync();
        }
        Ok(())
    }

    fn disk_space(&self, directory: &Path) -> io::Result<DiskSpace> {
        let mut machine = self.machine.lock();
        machine.check_alive()?;
        tree::find_directory(&machine.root, directory)?;
        Ok(DiskSpace { free_bytes: machine.free_bytes(), total_bytes: machine.bytes_max })
    }

    fn sector_bytes(&self, directory: &Path) -> io::Result<usize> {
        let mut machine = self.machine.lock();
        machine.check_alive()?;
        tree::find_directory(&machine.root, directory)?;
        Ok(machine.sector_bytes)
    }
}

#[cfg(test)]
mod tests;
