//! The real disk with one directory protected from changes, for reading the data of a stopped node.

use std::fs::{File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use super::real::{RealDisk, RealFile};
use super::{Disk, DiskFile, DiskLatencies, DiskSpace};

/// A disk on which nothing below one directory is changed.
#[derive(Clone, Debug)]
pub struct WriteProtectedDisk {
    protected_dir: PathBuf,
}

impl WriteProtectedDisk {
    pub fn new(kept: &Path) -> Self {
        Self { protected_dir: kept.to_owned() }
    }

    fn disk_if_writable(&self, path: &Path) -> io::Result<RealDisk> {
        if path.starts_with(&self.protected_dir) {
            let what = format!("{} is only read", path.display());
            return Err(io::Error::new(io::ErrorKind::ReadOnlyFilesystem, what));
        }
        Ok(RealDisk)
    }
}

impl Disk for WriteProtectedDisk {
    fn simulated_latencies(&self) -> Option<DiskLatencies> {
        None
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        self.disk_if_writable(path)?.create(path)
    }

    /// Opens protected files read-only, so that permissions and mounts may forbid writes.
    fn open(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        match self.disk_if_writable(path) {
            Ok(disk) => disk.open(path),
            Err(_kept) => Ok(Box::new(RealFile(File::open(path)?))),
        }
    }

    /// Takes a shared lock on an existing file: other readers are allowed, a running node is not.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn DiskFile>> {
        let file = File::open(path)?;
        match file.try_lock_shared() {
            Ok(()) => Ok(Box::new(RealFile(file))),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        RealDisk.list(directory)
    }

    fn create_dir_all(&self, directory: &Path) -> io::Result<()> {
        self.disk_if_writable(directory)?.create_dir_all(directory)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk_if_writable(from).and(self.disk_if_writable(to))?.rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.disk_if_writable(path)?.remove_file(path)
    }

    fn remove_dir_all(&self, directory: &Path) -> io::Result<()> {
        self.disk_if_writable(directory)?.remove_dir_all(directory)
    }

    fn sync_dir(&self, directory: &Path) -> io::Result<()> {
        self.disk_if_writable(directory)?.sync_dir(directory)
    }

    fn disk_space(&self, directory: &Path) -> io::Result<DiskSpace> {
        RealDisk.disk_space(directory)
    }

    fn sector_bytes(&self, directory: &Path) -> io::Result<usize> {
        RealDisk.sector_bytes(directory)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn write_protected_disk_reads_but_never_changes_its_directory() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let (kept, other) = (root.path().join("kept"), root.path().join("other"));
        fs::create_dir(&kept).expect("it is new");
        let file = kept.join("file");
        fs::write(&file, b"bytes").expect("it is new");
        let disk = WriteProtectedDisk::new(&kept);
        let opened = disk.open(&file).expect("it is there");
        let mut bytes = [0; 5];
        assert_eq!((opened.read_at(&mut bytes, 0).ok(), &bytes), (Some(5), b"bytes"));
        assert!(opened.write_at(b"other", 0).is_err());
        let changes = [
            disk.create(&kept.join("new")).map(drop),
            disk.create_dir_all(&kept.join("new")),
            disk.rename(&file, &other),
            disk.remove_file(&file),
            disk.remove_dir_all(&kept),
        ];
        for change in changes {
            let kind = change.expect_err("it is kept").kind();
            assert_eq!(kind, io::ErrorKind::ReadOnlyFilesystem);
        }
        assert_eq!(disk.list(root.path()).expect("it is there"), [kept]);
        disk.create(&other).and_then(|it| it.write_at(b"new", 0)).expect("the rest is free");
    }

    #[test]
    fn directory_lock_excludes_readers_while_a_node_owns_it() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let (path, disk) = (root.path().join("lock"), WriteProtectedDisk::new(root.path()));
        let blocked = |locked: io::Result<Box<dyn DiskFile>>| {
            locked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        };
        assert!(disk.lock(&path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
        let used = RealDisk.lock(&path).expect("nobody has it");
        assert!(blocked(disk.lock(&path)));
        drop(used);
        let read = (disk.lock(&path).expect("free"), disk.lock(&path).expect("readers share it"));
        assert!(blocked(RealDisk.lock(&path)));
        drop(read);
        assert!(!blocked(RealDisk.lock(&path)));
    }
}
