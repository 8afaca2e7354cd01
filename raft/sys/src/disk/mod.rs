//! The disk interface, and its real implementation.
//!
//! The assumptions behind crash safety, which also bound what a simulated disk may lose:
//!
//! 1. Bytes written are in the page cache until `sync_data`; a power cut keeps any subset of the
//!    unsynced sectors, in any order, each at any state it had since the last sync.
//! 2. A file's length and existence are metadata: `sync_all` makes the length durable, and
//!    [`Disk::sync_dir`] of its directory the entry (creation, rename, removal).
//! 3. After a failed sync nothing is known of the unsynced bytes. The process ends; it never tries
//!    again.
//!
//! Calls that may block on the device never run on threads that serve requests.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, io};

pub use protected::WriteProtectedDisk;
pub use real::RealDisk;
use rustix::io::Errno;
use tokio::runtime::Handle;

use crate::runtime::spawn_blocking;

pub mod protected;
pub mod real;

pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Returns how long the log's calls take now, in simulations. `None` on a real disk: its
    /// calls take their time themselves, so the log's writer belongs on a thread of its own.
    fn simulated_latencies(&self) -> Option<DiskLatencies>;
    /// Returns how long a simulated disk takes to write, store or load a snapshot. At [`Duration::MAX`] that stalls.
    fn simulated_snapshot_time(&self) -> Duration {
        Duration::ZERO
    }
    /// Returns the thread for all disk calls but those of the log's writer, each of which may block on the device.
    fn io_thread_mode(&self) -> DiskIoThreadMode {
        if self.simulated_latencies().is_none() { DiskIoThreadMode::Blocking } else { DiskIoThreadMode::Runtime }
    }
    /// Creates an empty file for reading and writing. Fails if it exists.
    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens a file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Opens a file and locks it exclusively, creating it if need be. Closing it releases the lock. Fails with
    /// [`io::ErrorKind::WouldBlock`] while another process holds it.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskFile>>;
    /// Returns the paths of the files and directories in `directory`, sorted.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;
    fn create_dir_all(&self, directory: &Path) -> io::Result<()>;
    /// Renames a file or directory, replacing a file at `to`.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    fn remove_file(&self, path: &Path) -> io::Result<()>;
    fn remove_dir_all(&self, directory: &Path) -> io::Result<()>;
    fn sync_dir(&self, directory: &Path) -> io::Result<()>;
    fn disk_space(&self, directory: &Path) -> io::Result<DiskSpace>;
    /// Returns the unit in which the device below `directory` writes without tearing, at least
    /// 512; 4096 where it cannot be learnt.
    fn sector_bytes(&self, directory: &Path) -> io::Result<usize>;
}

/// How long a simulated disk takes for each kind of call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskLatencies {
    pub read: Duration,
    pub write: Duration,
    pub sync: Duration,
}

impl DiskLatencies {
    /// Returns the latencies of a disk on which only syncs take time.
    pub fn of_syncs(sync: Duration) -> Self {
        Self { sync, ..Self::default() }
    }
}

/// Lets a simulated call take its time. It asks `latency` again while it waits, so that a stall can end.
pub async fn simulate_latency(latency: impl Fn() -> Duration) {
    const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
    let began = tokio::time::Instant::now();
    while let Some(left) = latency().checked_sub(began.elapsed()).filter(|left| !left.is_zero()) {
        tokio::time::sleep(left.min(RECHECK_INTERVAL)).await;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskSpace {
    pub free_bytes: u64,
    pub total_bytes: u64,
}

pub trait DiskFile: fmt::Debug + Send + Sync {
    /// Reads up to `buffer.len()` bytes at `offset`; fewer only at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `bytes` at `offset`, extending the file if need be.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Makes the file's written bytes durable, and the length where reading them back needs it.
    fn sync_data(&self) -> io::Result<()>;
    fn sync_all(&self) -> io::Result<()>;
    fn len_bytes(&self) -> io::Result<u64>;
    /// Preallocates the file up to this many bytes. Their contents are unspecified.
    fn allocate(&self, bytes: u64) -> io::Result<()>;
    /// Advises that the synced bytes need not stay in the page cache.
    fn release_cache(&self) {}
}

/// Returns whether a call failed for lack of space or inodes, by a quota, or because the file system is read-only. It
/// may succeed once space is freed.
pub fn is_disk_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    [StorageFull, QuotaExceeded, ReadOnlyFilesystem].contains(&error.kind())
}

/// Returns whether a file was not opened for lack of a descriptor, which says nothing of the disk.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    let codes = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Returns whether a disk call may be retried after this error. A sync never may: after one fails, the disk's contents
/// are unknown.
pub fn is_disk_full_or_out_of_fds(error: &io::Error) -> bool {
    is_disk_full(error) || is_out_of_descriptors(error)
}

/// Which thread may wait for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskIoThreadMode {
    /// A thread outside the runtime: a sync can block indefinitely.
    Blocking,
    /// The runtime's own thread: in simulations, which must be deterministic.
    Runtime,
}

impl DiskIoThreadMode {
    pub async fn run<T, E, F>(self, work: F) -> Result<T, E>
    where
        F: FnOnce() -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        match self {
            Self::Runtime => work(),
            Self::Blocking => match spawn_blocking(work).await {
                Ok(done) => done,
                Err(panicked) => Err(io::Error::other(panicked).into()),
            },
        }
    }

    /// Drops `value` on this mode's thread, without waiting. For values that are slow to drop: a shard's state has an
    /// allocation per key, and an open snapshot has files to remove.
    pub fn drop_in_background<T: Send + 'static>(self, value: T) {
        match (self, Handle::try_current()) {
            (Self::Blocking, Ok(_)) => drop(spawn_blocking(|| drop(value))),
            // Without a runtime there is nothing to block.
            (Self::Blocking | Self::Runtime, _) => drop(value),
        }
    }
}
