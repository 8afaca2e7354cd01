//! The `reserve` file: disk space that lets a node start on a full disk.
//!
//! A start rewrites the identity and copies each snapshot to read it. It frees the reserve for that, and takes it back
//! as early as it can, because whatever filled the disk may still be writing:
//!
//! ```text
//!   free all --> write the identity --> take back enough for the next identity --> open the replicas --> take back all
//! ```

use std::io;
use std::path::Path;

use steadfast_sys::disk::{Disk, is_disk_full, is_disk_full_or_out_of_fds};

const RESERVE_FILE: &str = "reserve";
/// The disk space that stays reserved for the next identity file while the replicas are opened.
pub(super) const IDENTITY_BYTES: u64 = 256 << 10;
/// The smallest step by which the disk space reserved for the next start is worth growing: a disk block.
const STEP_BYTES_MIN: u64 = 4 << 10;

/// Frees the disk space that the node's previous start reserved for this start.
pub(super) fn free_reserve(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    match disk.remove_file(&directory.join(RESERVE_FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Grows the disk space reserved for the next start to `bytes`, or as far as the disk allows. Returns whether it has
/// that size.
pub(super) fn grow_reserve(disk: &dyn Disk, directory: &Path, bytes: u64) -> io::Result<bool> {
    match try_allocate(disk, &directory.join(RESERVE_FILE), bytes) {
        Err(error) if is_disk_full_or_out_of_fds(&error) => Ok(false),
        grown => grown,
    }
}

fn try_allocate(disk: &dyn Disk, path: &Path, bytes: u64) -> io::Result<bool> {
    let file = match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => disk.create(path)?,
        opened => opened?,
    };
    let before = file.len_bytes()?;
    let (mut kept, mut step) = (before, bytes.saturating_sub(before));
    // By trial: free space says nothing of quotas or of the file system's overhead.
    while kept < bytes {
        let next = bytes.min(kept + step);
        match file.allocate(next) {
            Ok(()) => kept = next,
            Err(error) if !is_disk_full(&error) => return Err(error),
            Err(_) if step <= STEP_BYTES_MIN => break,
            Err(_) => step /= 2,
        }
    }
    if before < kept {
        file.sync_all()?;
    }
    Ok(bytes <= kept)
}

#[cfg(test)]
mod tests {
    use steadfast_sim::disk::SimDisk;

    use super::*;

    #[test]
    fn reserve_file_takes_the_remaining_space_of_a_full_disk() {
        let (disk, directory) = (SimDisk::new(1), Path::new("/data"));
        disk.create_dir_all(directory).expect("there is room");
        disk.set_free_bytes(100 << 10);
        assert!(!grow_reserve(&disk, directory, 1 << 20).expect("a full disk is no error"));
        let kept = || disk.open(&directory.join(RESERVE_FILE)).and_then(|file| file.len_bytes());
        assert!(92 << 10 <= kept().expect("it exists"), "{:?}", kept());
        disk.set_free_bytes(8 << 20);
        assert!(grow_reserve(&disk, directory, 1 << 20).expect("there is room"));
        assert_eq!(kept().expect("it exists"), 1 << 20);
    }
}
