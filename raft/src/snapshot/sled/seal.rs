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

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use steadfast_codec::limits::SNAPSHOT_COPY_BYTES;
use steadfast_codec::{Encode, Envelope, Source};
use xxhash_rust::xxh3::Xxh3;

use crate::snapshot::ReadFailure;
use crate::snapshot::folder::read_file;
use crate::sys::disk::{Disk, DiskFile};

/// The name of the file that holds the seal.
pub(super) const SEAL: &str = "seal";
const VERSION: u16 = 1;
const ENVELOPE: Envelope = Envelope { name: "seal", magic: *b"sfsnseal", version: VERSION };
const BYTES: usize = 30;

/// Seals the closed database in `directory`, and makes all of it durable. Returns the hash.
pub(super) fn seal(disk: &dyn Disk, directory: &Path) -> io::Result<u128> {
    let found = Files::below(disk, directory)?;
    let hash = found.hash(disk, directory)?;
    let file = disk.create(&directory.join(SEAL))?;
    file.write_at(&encode(hash), 0)?;
    file.sync_all()?;
    for path in &found.files {
        disk.open(path)?.sync_all()?;
    }
    for path in &found.directories {
        disk.sync_dir(path)?;
    }
    disk.sync_dir(directory)?;
    Ok(hash)
}

/// Copies the sealed database at `from` into a new directory, if it is as it was sealed.
pub(super) fn copy(disk: &dyn Disk, from: &Path, to: &Path) -> Result<(), ReadFailure> {
    let sealed = decode(read_file(disk, &from.join(SEAL), BYTES)?)?;
    let found = Files::below(disk, from)?;
    check_room(disk, to.parent().unwrap_or(from), found.len_bytes(disk)?)?;
    for path in &found.directories {
        disk.create_dir_all(&to.join(within(from, path)))?;
    }
    disk.create_dir_all(to)?;
    if hash(disk, from, &found.files, Some(to))? != sealed {
        return Err(ReadFailure::Damaged("its files do not match its seal".to_owned()));
    }
    Ok(())
}

/// Copies the sealed database at `from` to `to`, its seal included, and syncs nothing: what a mutant
/// does instead of renaming it.
pub(super) fn copy_unsynced(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    let found = Files::below(disk, from)?;
    for path in &found.directories {
        disk.create_dir_all(&to.join(within(from, path)))?;
    }
    disk.create_dir_all(to)?;
    let hash = hash(disk, from, &found.files, Some(to))?;
    disk.create(&to.join(SEAL))?.write_at(&encode(hash), 0)
}

/// Refuses a copy that would fill the disk: the log needs the space more than a reader does.
fn check_room(disk: &dyn Disk, directory: &Path, needed_bytes: u64) -> io::Result<()> {
    let free_bytes = disk.space(directory)?.free_bytes;
    if free_bytes < needed_bytes {
        let what = format!("reading it takes {needed_bytes} bytes of disk, {free_bytes} are free");
        return Err(io::Error::new(io::ErrorKind::StorageFull, what));
    }
    Ok(())
}

/// Returns the hash of `files` below `directory`, and copies each to `to` on the way.
fn hash(
    disk: &dyn Disk,
    directory: &Path,
    files: &[PathBuf],
    to: Option<&Path>,
) -> io::Result<u128> {
    let mut hasher = Xxh3::new();
    for path in files {
        let name = within(directory, path);
        let file = disk.open(path)?;
        hasher.update(name.as_os_str().as_encoded_bytes());
        hasher.update(&[0]);
        hasher.update(&file.len_bytes()?.to_be_bytes());
        let copy = to.map(|to| disk.create(&to.join(name))).transpose()?;
        hash_bytes(&mut hasher, &*file, copy.as_deref())?;
    }
    Ok(hasher.digest128())
}

fn hash_bytes(
    hasher: &mut Xxh3,
    file: &dyn DiskFile,
    copy: Option<&dyn DiskFile>,
) -> io::Result<()> {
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
        if count < block.len() {
            return Ok(());
        }
    }
}

/// The files of a database, sorted by path.
pub(super) struct Files {
    files: Vec<PathBuf>,
    directories: Vec<PathBuf>,
}

impl Files {
    /// Finds sled's files in `directory` and in the directories in it: sled makes one, for large
    /// values, and none below that.
    pub(super) fn below(disk: &dyn Disk, directory: &Path) -> io::Result<Self> {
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
        files.retain(|path| is_part(path));
        files.sort();
        Ok(Self { files, directories })
    }

    /// Returns how many bytes they have together.
    pub(super) fn len_bytes(&self, disk: &dyn Disk) -> io::Result<u64> {
        self.files.iter().map(|path| disk.open(path)?.len_bytes()).sum()
    }

    /// Returns the hash of what they hold now.
    pub(super) fn hash(&self, disk: &dyn Disk, directory: &Path) -> io::Result<u128> {
        hash(disk, directory, &self.files, None)
    }

    /// Removes files added since: sled saves its page locations to speed up the next open.
    pub(super) fn keep_alone(&self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        let now = Self::below(disk, directory)?.files.into_iter();
        now.filter(|path| !self.files.contains(path)).try_for_each(|path| disk.remove_file(&path))
    }
}

/// Returns whether the file is part of the database. One that sled was still generating is not: it only prevents the
/// database from opening.
fn is_part(path: &Path) -> bool {
    let is_seal = path.file_name().is_some_and(|name| name == SEAL);
    let is_unfinished = path.extension().is_some_and(|suffix| suffix == "generating");
    !is_seal && !is_unfinished
}

fn within<'a>(directory: &Path, path: &'a Path) -> &'a Path {
    path.strip_prefix(directory).expect("it was found below")
}

fn encode(hash: u128) -> Bytes {
    ENVELOPE.wrap(|out| hash.put(out))
}

fn decode(bytes: Bytes) -> Result<u128, ReadFailure> {
    let damaged = |why| ReadFailure::Damaged(format!("its seal is damaged: {why}"));
    let (version, mut body) = ENVELOPE.open(bytes).map_err(damaged)?;
    if version != VERSION {
        let what = format!("the seal has version {version}; this program knows {VERSION}");
        return Err(io::Error::new(io::ErrorKind::Unsupported, what).into());
    }
    body.read().map_err(damaged)
}
