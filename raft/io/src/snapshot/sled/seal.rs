//! The seal of a database: a hash of all its files, as they were when it was published.
//!
//! Layout of the file `seal`, all numbers big-endian:
//!
//! ```text
//!   0  magic "sfsnseal"     8  version  u16     10  hash  u128     26  crc  u32, of all before it
//! ```
//!
//! The hash is the xxh3-128 of, for each file in the order of its path: the path, a zero byte, the
//! length as u64, the bytes.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use bytes::Bytes;
use steadfast_codec::limits::SNAPSHOT_COPY_BYTES;
use steadfast_codec::{ByteSource, Encode, FileEnvelope};
use steadfast_sys::disk::{Disk, DiskFile};
use steadfast_sys::progress::{self, WorkStep};
use xxhash_rust::xxh3::Xxh3;

use crate::snapshot::SnapshotReadFailure;
use crate::snapshot::folder::read_snapshot_file;

pub(super) const SEAL_FILE: &str = "seal";
const VERSION: u16 = 1;
const ENVELOPE: FileEnvelope = FileEnvelope { name: "seal", magic: *b"sfsnseal", version: VERSION };
const SEAL_FILE_BYTES: usize = 30;

/// Writes the checksum file (the seal) of the closed database in `directory`, and makes all its files durable.
pub(super) fn write_checksum_file_and_sync(disk: &dyn Disk, directory: &Path) -> io::Result<()> {
    let found = SledFileList::scan_dir(disk, directory)?;
    let hash = hash_and_copy_files(disk, directory, &found.files, None)?;
    let file = disk.create(&directory.join(SEAL_FILE))?;
    file.write_at(&encode_seal(hash), 0)?;
    file.sync_all()?;
    for path in &found.files {
        disk.open(path)?.sync_all()?;
    }
    for path in &found.directories {
        disk.sync_dir(path)?;
    }
    disk.sync_dir(directory)
}

/// Checks that the files of the database at `from` still match its checksum file, and copies them into the new directory
/// `to`, if that is given.
pub(super) fn check_and_copy(disk: &dyn Disk, from: &Path, to: Option<&Path>) -> Result<(), SnapshotReadFailure> {
    let sealed = decode_seal(read_snapshot_file(disk, &from.join(SEAL_FILE), SEAL_FILE_BYTES)?)?;
    let found = SledFileList::scan_dir(disk, from)?;
    let bytes = found.total_bytes(disk)?;
    progress::begin_step(if to.is_some() { WorkStep::Opening } else { WorkStep::Checking }, bytes);
    if let Some(to) = to {
        check_free_space(disk, to.parent().unwrap_or(from), bytes)?;
        for path in &found.directories {
            disk.create_dir_all(&to.join(relative_path(from, path)))?;
        }
        disk.create_dir_all(to)?;
    }
    if hash_and_copy_files(disk, from, &found.files, to)? != sealed {
        return Err(SnapshotReadFailure::Damaged("its files do not match its seal".to_owned()));
    }
    Ok(())
}

/// Copies the database at `from` to `to`, with its checksum file, and syncs nothing. This deliberate bug replaces the
/// rename in builds that check whether the fault tests catch it.
pub(super) fn mutant_copy_unsynced(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let found = SledFileList::scan_dir(disk, from)?;
    for path in &found.directories {
        disk.create_dir_all(&to.join(relative_path(from, path)))?;
    }
    disk.create_dir_all(to)?;
    let hash = hash_and_copy_files(disk, from, &found.files, Some(to))?;
    disk.create(&to.join(SEAL_FILE))?.write_at(&encode_seal(hash), 0)
}

/// Refuses a snapshot's copy that would fill the disk: the log needs the space more than a reader does.
fn check_free_space(disk: &dyn Disk, directory: &Path, needed_bytes: u64) -> io::Result<()> {
    let free_bytes = disk.disk_space(directory)?.free_bytes;
    if free_bytes < needed_bytes {
        let what = format!("reading it takes {needed_bytes} bytes of disk, {free_bytes} are free");
        return Err(io::Error::new(io::ErrorKind::StorageFull, what));
    }
    Ok(())
}

/// Returns the hash of `files` below `directory`, and copies each to `to` on the way.
fn hash_and_copy_files(disk: &dyn Disk, directory: &Path, files: &[PathBuf], to: Option<&Path>) -> io::Result<u128> {
    let mut hasher = Xxh3::new();
    for path in files {
        let name = relative_path(directory, path);
        let file = disk.open(path)?;
        hasher.update(name.as_os_str().as_encoded_bytes());
        hasher.update(&[0]);
        hasher.update(&file.len_bytes()?.to_be_bytes());
        let copy = to.map(|to| disk.create(&to.join(name))).transpose()?;
        hash_and_copy_file(&mut hasher, &*file, copy.as_deref())?;
    }
    Ok(hasher.digest128())
}

fn hash_and_copy_file(hasher: &mut Xxh3, file: &dyn DiskFile, copy: Option<&dyn DiskFile>) -> io::Result<()> {
    let mut block = vec![0; SNAPSHOT_COPY_BYTES];
    let mut offset = 0;
    loop {
        let count = file.read_at(&mut block, offset)?;
        hasher.update(&block[..count]);
        if let Some(copy) = copy {
            copy.write_at(&block[..count], offset)?;
            // sled syncs the copy when it opens it. All at once, that would hold up the log.
            copy.sync_data()?;
        }
        offset += count as u64;
        progress::advance(count as u64);
        if count < block.len() {
            return Ok(());
        }
    }
}

/// The files of a database, sorted by path.
#[derive(PartialEq, Eq)]
pub(super) struct SledFileList {
    files: Vec<PathBuf>,
    directories: Vec<PathBuf>,
}

impl SledFileList {
    /// Finds sled's files in `directory` and in the directories in it: sled makes one, for large
    /// values, and none below that.
    pub(super) fn scan_dir(disk: &dyn Disk, directory: &Path) -> io::Result<Self> {
        let mut files = Vec::new();
        let mut directories = Vec::new();
        for path in disk.list(directory)? {
            match disk.list(&path) {
                Ok(below) => {
                    files.extend(below);
                    directories.push(path);
                }
                Err(error) if error.kind() == io::ErrorKind::NotADirectory => files.push(path),
                Err(error) => return Err(error),
            }
        }
        files.retain(|path| is_database_file(path));
        files.sort();
        Ok(Self { files, directories })
    }

    pub(super) fn total_bytes(&self, disk: &dyn Disk) -> io::Result<u64> {
        self.files.iter().map(|path| disk.open(path)?.len_bytes()).sum()
    }

    /// Runs `work`, and returns whether none of the files was written meanwhile. Times of modification are too coarse to
    /// tell that, so they are set back for as long.
    pub(super) fn stay_unwritten_during(&self, work: impl FnOnce() -> io::Result<()>) -> io::Result<bool> {
        let replace_time = |path: &PathBuf, time| {
            let file = File::options().write(true).open(path)?;
            let before = file.metadata()?.modified()?;
            file.set_modified(time).map(|()| before)
        };
        let times = self.files.iter().map(|path| replace_time(path, UNIX_EPOCH));
        let times = times.collect::<io::Result<Vec<_>>>()?;
        work()?;
        let mut files = self.files.iter().zip(times);
        files.try_fold(true, |all, (path, time)| Ok(all & (replace_time(path, time)? == UNIX_EPOCH)))
    }
}

/// Returns whether the file is part of the database. One that sled was still generating is not: it only prevents the
/// database from opening.
fn is_database_file(path: &Path) -> bool {
    let is_seal = path.file_name().is_some_and(|name| name == SEAL_FILE);
    let is_unfinished = path.extension().is_some_and(|suffix| suffix == "generating");
    !is_seal && !is_unfinished
}

fn relative_path<'a>(directory: &Path, path: &'a Path) -> &'a Path {
    path.strip_prefix(directory).expect("it was found below")
}

fn encode_seal(hash: u128) -> Bytes {
    ENVELOPE.encode(|out| hash.put(out))
}

fn decode_seal(bytes: Bytes) -> Result<u128, SnapshotReadFailure> {
    let damaged = |why| SnapshotReadFailure::Damaged(format!("its seal is damaged: {why}"));
    let (version, mut body) = ENVELOPE.decode(bytes).map_err(damaged)?;
    if version != VERSION {
        let what = format!("the seal has version {version}; this program knows {VERSION}");
        return Err(io::Error::new(io::ErrorKind::Unsupported, what).into());
    }
    body.read().map_err(damaged)
}
