//! The disk of this machine.
//!
//! Every sync goes through the standard library, which on macOS asks for `F_FULLFSYNC`: there, `fsync` leaves the data in
//! the drive's cache.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{FallocateFlags, StatVfs};
use rustix::io::Errno;
use steadfast_codec::limits::{self, FREED_BYTES_MAX};

use super::{Disk, DiskFile, DiskLatencies, DiskSpace};
use crate::mutant::Mutant;

/// The sector size assumed where the device reports none. No device in use has a larger one.
const SECTOR_BYTES_UNKNOWN: usize = 4096;
/// How many bytes every device writes without tearing, whatever it reports.
const SECTOR_BYTES_MIN: usize = 512;

#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Disk for RealDisk {
    fn simulated_latencies(&self) -> Option<DiskLatencies> {
        None
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).create_new(true).open(path)?;
        Ok(Box::new(RealFile(file)))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        Ok(Box::new(RealFile(file)))
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(false).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(RealFile(file))),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(directory)?;
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<PathBuf>>>()?;
        paths.sort();
        Ok(paths)
    }

    fn create_dir_all(&self, directory: &Path) -> io::Result<()> {
        fs::create_dir_all(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        if let Err(error) = truncate_tree_gradually(directory) {
            // Shrinking only spares the device. What matters is that the files are removed.
            tracing::debug!(directory = %directory.display(), %error, "removed without being shortened");
        }
        fs::remove_dir_all(directory)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        if Mutant::NoDirectoryFsync.is_enabled() {
            return Ok(());
        }
        let directory = File::open(directory)?;
        mutant_ignore_fsync_error(directory.sync_all(), || directory.sync_all())
    }

    fn disk_space(&self, directory: &Path) -> io::Result<DiskSpace> {
        Ok(space_from_statvfs(&rustix::fs::statvfs(directory)?))
    }

    fn sector_bytes(&self, directory: &Path) -> io::Result<usize> {
        let device = fs::metadata(directory)?.dev();
        Ok(physical_block_bytes(device).unwrap_or(SECTOR_BYTES_UNKNOWN))
    }
}

/// Returns a disk's space. Counts as free what an unprivileged process may use, and nothing if inodes are nearly
/// exhausted: the last ones are kept for the files that startup rewrites.
pub(super) fn space_from_statvfs(stat: &StatVfs) -> DiskSpace {
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    // Some file systems do not count files.
    let has_files = stat.f_files == 0 || limits::FILES_FREE_MIN <= stat.f_favail;
    let free_bytes = if has_files { bytes(stat.f_bavail) } else { 0 };
    DiskSpace { free_bytes, total_bytes: bytes(stat.f_blocks) }
}

/// Shortens the files below `directory`, piece by piece.
///
/// With online discard (`mount -o discard`), the device does nothing else while it trims freed blocks: freeing 100 MiB
/// at once stalls the log for 90 ms.
fn truncate_tree_gradually(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        if kind.is_dir() {
            truncate_tree_gradually(&entry.path())?;
        } else if kind.is_file() {
            truncate_gradually(&entry.path())?;
        }
    }
    Ok(())
}

fn truncate_gradually(path: &Path) -> io::Result<()> {
    let mut len_bytes = fs::metadata(path)?.len();
    if len_bytes <= FREED_BYTES_MAX {
        return Ok(());
    }
    let file = OpenOptions::new().write(true).open(path)?;
    while FREED_BYTES_MAX < len_bytes {
        len_bytes -= FREED_BYTES_MAX;
        file.set_len(len_bytes)?;
        // A file system with a journal would gather the pieces until its next commit.
        file.sync_all()?;
        crate::progress::advance(0);
    }
    Ok(())
}

/// Asks the kernel for the physical block size of `device`. A partition has its queue one level
/// up, and a network or memory file system has none.
fn physical_block_bytes(device: u64) -> Option<usize> {
    let device = rustix::fs::Dev::try_from(device).ok()?;
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let node = PathBuf::from(format!("/sys/dev/block/{major}:{minor}"));
    let text = ["queue/physical_block_size", "../queue/physical_block_size"]
        .iter()
        .find_map(|queue| fs::read_to_string(node.join(queue)).ok())?;
    let bytes: usize = text.trim().parse().ok()?;
    (bytes.is_power_of_two() && SECTOR_BYTES_MIN <= bytes).then_some(bytes)
}

/// Returns the result of a sync. With the deliberate bug `FsyncErrorIgnored`, which the fault tests must catch, it
/// retries a failed sync and reports success.
fn mutant_ignore_fsync_error(synced: io::Result<()>, again: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    if synced.is_err() && Mutant::FsyncErrorIgnored.is_enabled() {
        drop(again());
        return Ok(());
    }
    synced
}

/// An open file. Its lock, if any, is released with the descriptor.
#[derive(Debug)]
pub(super) struct RealFile(pub(super) File);

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.0.read_at(&mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_all_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        mutant_ignore_fsync_error(self.0.sync_data(), || self.0.sync_data())
    }

    fn sync_all(&self) -> io::Result<()> {
        mutant_ignore_fsync_error(self.0.sync_all(), || self.0.sync_all())?;
        // The caller has a complete file that is not read again soon. A large write is cached in pages of up to 2 MiB,
        // and changing a few bytes in one, as in a log segment, would make the kernel scan all of it.
        self.release_cache();
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn release_cache(&self) {
        // It is only advice.
        rustix::fs::fadvise(&self.0, 0, None, rustix::fs::Advice::DontNeed).unwrap_or_default();
    }

    fn len_bytes(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn allocate(&self, bytes: u64) -> io::Result<()> {
        // If the file system cannot, the C library's fallback would write all those bytes: a reserve is not worth that.
        match rustix::fs::fallocate(&self.0, FallocateFlags::empty(), 0, bytes) {
            Err(Errno::OPNOTSUPP) => self.write_at(&vec![0; limits::START_RESERVE_BYTES], 0),
            allocated => Ok(allocated?),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn disk_without_free_inodes_reports_no_free_space() {
        let here = rustix::fs::statvfs("/").unwrap();
        let free = |f_files, f_favail| {
            space_from_statvfs(&StatVfs { f_files, f_favail, f_bavail: 7, f_frsize: 4096, ..here }).free_bytes
        };
        assert_eq!([free(1_000, 0), free(1_000, 31), free(1_000, 32)], [0, 0, 7 * 4096]);
        assert_eq!(free(0, 0), 7 * 4096, "it does not count them");
    }
}
