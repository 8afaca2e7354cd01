//! The disk interface, with a real and a simulated implementation.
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

use rustix::io::Errno;
use tokio::runtime::Handle;

use crate::sys::runtime::spawn_blocking;

pub(crate) use protected::WriteProtectedDisk;
pub use real::RealDisk;
pub use sim::SimDisk;

pub mod protected;
pub mod real;
pub mod sim;

pub trait Disk: fmt::Debug + Send + Sync + 'static {
    /// Returns how long a sync of the log takes now, in simulations. `None` on a real disk: its
    /// calls take their time themselves, so the log's writer belongs on a thread of its own.
    fn simulated_sync_latency(&self) -> Option<Duration>;
    /// Returns the thread for all disk calls but those of the log's writer, each of which may block on the device.
    fn io_thread_mode(&self) -> DiskIoThreadMode {
        if self.simulated_sync_latency().is_none() { DiskIoThreadMode::Blocking } else { DiskIoThreadMode::Runtime }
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
pub(crate) fn is_disk_full(error: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, ReadOnlyFilesystem, StorageFull};
    [StorageFull, QuotaExceeded, ReadOnlyFilesystem].contains(&error.kind())
}

/// Returns whether a file was not opened for lack of a descriptor, which says nothing of the disk.
pub(crate) fn is_out_of_descriptors(error: &io::Error) -> bool {
    let codes = [Errno::MFILE, Errno::NFILE].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Returns whether a disk call may be retried after this error. A sync never may: after one fails, the disk's contents
/// are unknown.
pub(crate) fn is_disk_full_or_out_of_fds(error: &io::Error) -> bool {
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
    pub(crate) async fn run<T, E, F>(self, work: F) -> Result<T, E>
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
    pub(crate) fn drop_in_background<T: Send + 'static>(self, value: T) {
        match (self, Handle::try_current()) {
            (Self::Blocking, Ok(_)) => drop(spawn_blocking(|| drop(value))),
            // Without a runtime there is nothing to block.
            (Self::Blocking | Self::Runtime, _) => drop(value),
        }
    }
}

#[cfg(test)]
mod tests {
    //! The contract of both disks.

    use std::io::ErrorKind;
    use std::path::Path;

    use rustix::fs::StatVfs;

    use super::{Disk, RealDisk, SimDisk, real};

    #[test]
    fn real_disk_meets_the_contract() {
        let directory = tempfile::tempdir().unwrap();
        assert_disk_contract(&RealDisk, directory.path());
    }

    #[test]
    fn simulated_disk_meets_the_contract() {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/data")).unwrap();
        assert_disk_contract(&disk, Path::new("/data"));
    }

    fn assert_disk_contract(disk: &dyn Disk, root: &Path) {
        check_write_and_read_back(disk, root);
        check_list_rename_remove(disk, root);
        check_nested_directories(disk, root);
        check_locks_are_exclusive(disk, root);
        check_space_and_sector_size(disk, root);
    }

    #[track_caller]
    fn assert_io_error<T>(result: std::io::Result<T>, kind: ErrorKind) {
        assert_eq!(result.err().expect("a failure").kind(), kind);
    }

    fn check_write_and_read_back(disk: &dyn Disk, root: &Path) {
        let path = root.join("file");
        assert_io_error(disk.open(&path), ErrorKind::NotFound);
        let file = disk.create(&path).unwrap();
        assert_io_error(disk.create(&path), ErrorKind::AlreadyExists);
        assert_eq!(file.len_bytes().unwrap(), 0);
        assert_eq!(file.read_at(&mut [0; 8], 0).unwrap(), 0);

        file.write_at(b"head", 0).unwrap();
        file.write_at(&[7; 1000], 700).unwrap();
        file.write_at(b"over", 2).unwrap();
        file.write_at(b"", 5000).unwrap();
        file.sync_data().unwrap();
        file.sync_all().unwrap();

        let mut expected = vec![0; 1700];
        expected[..6].copy_from_slice(b"heover");
        expected[700..].fill(7);
        for file in [file, disk.open(&path).unwrap()] {
            assert_eq!(file.len_bytes().unwrap(), 1700);
            let mut buffer = vec![9; 2000];
            assert_eq!(file.read_at(&mut buffer, 0).unwrap(), 1700);
            assert_eq!(buffer[..1700], expected);
            assert_eq!(file.read_at(&mut buffer[..10], 699).unwrap(), 10);
            assert_eq!(buffer[..10], expected[699..709]);
            assert_eq!(file.read_at(&mut buffer, 1690).unwrap(), 10);
            assert_eq!(file.read_at(&mut buffer, 9999).unwrap(), 0);
        }
        disk.remove_file(&path).unwrap();
    }

    fn check_list_rename_remove(disk: &dyn Disk, root: &Path) {
        let [a, b, c] = ["a", "b", "c"].map(|name| root.join(name));
        disk.create(&b).unwrap().write_at(b"b", 0).unwrap();
        disk.create(&a).unwrap();
        assert_eq!(disk.list(root).unwrap(), [a.clone(), b.clone()]);

        disk.rename(&b, &c).unwrap();
        assert_io_error(disk.rename(&b, &c), ErrorKind::NotFound);
        disk.rename(&c, &a).unwrap();
        disk.sync_dir(root).unwrap();
        assert_eq!(disk.list(root).unwrap(), std::slice::from_ref(&a));
        assert_eq!(disk.open(&a).unwrap().len_bytes().unwrap(), 1);

        disk.remove_file(&a).unwrap();
        assert_io_error(disk.remove_file(&a), ErrorKind::NotFound);
        assert!(disk.list(root).unwrap().is_empty());
        assert_io_error(disk.list(&a), ErrorKind::NotFound);
    }

    fn check_nested_directories(disk: &dyn Disk, root: &Path) {
        let top = root.join("top");
        let deep = top.join("deep");
        assert_io_error(disk.create(&deep.join("file")), ErrorKind::NotFound);
        assert_io_error(disk.sync_dir(&deep), ErrorKind::NotFound);
        disk.create_dir_all(&deep).unwrap();
        disk.create_dir_all(&deep).unwrap();
        disk.create(&deep.join("file")).unwrap();
        assert_io_error(disk.create_dir_all(&deep.join("file/below")), ErrorKind::NotADirectory);
        assert_io_error(disk.list(&deep.join("file")), ErrorKind::NotADirectory);
        assert_io_error(disk.open(&deep), ErrorKind::IsADirectory);

        let moved = root.join("moved");
        disk.rename(&top, &moved).unwrap();
        assert_eq!(disk.list(&moved.join("deep")).unwrap(), [moved.join("deep/file")]);
        disk.remove_dir_all(&moved).unwrap();
        assert_io_error(disk.remove_dir_all(&moved), ErrorKind::NotFound);
        assert!(disk.list(root).unwrap().is_empty());
    }

    fn check_locks_are_exclusive(disk: &dyn Disk, root: &Path) {
        let path = root.join("lock");
        let first = disk.lock(&path).unwrap();
        first.write_at(b"held", 0).unwrap();
        assert_io_error(disk.lock(&path), ErrorKind::WouldBlock);
        drop(first);
        let second = disk.lock(&path).unwrap();
        assert_eq!(second.len_bytes().unwrap(), 4, "locking does not truncate");
        drop(second);
        disk.remove_file(&path).unwrap();
    }

    fn check_space_and_sector_size(disk: &dyn Disk, root: &Path) {
        let space = disk.disk_space(root).unwrap();
        assert!(0 < space.free_bytes && space.free_bytes <= space.total_bytes, "{space:?}");
        let bytes = disk.sector_bytes(root).unwrap();
        assert!(bytes.is_power_of_two() && 512 <= bytes, "{bytes}");
    }

    #[test]
    fn disk_without_free_inodes_reports_no_free_space() {
        let here = rustix::fs::statvfs("/").unwrap();
        let free = |f_files, f_favail| {
            real::space_from_statvfs(&StatVfs { f_files, f_favail, f_bavail: 7, f_frsize: 4096, ..here }).free_bytes
        };
        assert_eq!([free(1_000, 0), free(1_000, 31), free(1_000, 32)], [0, 0, 7 * 4096]);
        assert_eq!(free(0, 0), 7 * 4096, "it does not count them");
    }
}
