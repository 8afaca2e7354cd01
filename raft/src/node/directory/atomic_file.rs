//! A small file that is always replaced whole: after a crash it holds the old bytes or the new.
//!
//! ```text
//! | magic 8 | version u16 | length u32 | body | crc32 of all before |
//! ```

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use steadfast_codec::types::ReleaseVersion;
use steadfast_codec::{ByteSink, Decode, DecodeError, FileEnvelope, limits};
use steadfast_sys::disk::{Disk, is_out_of_descriptors};

/// Bytes of an atomically replaced file whose body is empty.
const BYTES_MIN: usize = 18;
/// A longer file was not written by this module.
const BYTES_MAX: u64 = 1 << 20;

/// The name and format of a small file that is replaced atomically.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AtomicFileFormat {
    pub(crate) name: &'static str,
    pub(crate) magic: [u8; 8],
    pub(crate) version: u16,
}

#[derive(Debug, thiserror::Error)]
pub enum AtomicFileError {
    /// Nothing was changed.
    #[error("{path} cannot be read: {error}; check the disk, its mount and its permissions")]
    Io { path: PathBuf, error: io::Error },
    /// An earlier build wrote the file, in a version that this build does not read. Nothing was changed.
    #[error(
        "{path} was written by an earlier build: it has version {found}, and this build reads \
         version {known}; nothing was changed; use the build that wrote it, or start on an empty \
         directory"
    )]
    OlderVersion {
        path: PathBuf,
        found: u16,
        /// The version that this build reads.
        known: u16,
    },
    /// A later build wrote the file. Nothing was changed.
    #[error(
        "{path} was written by a later build: it has version {found}, and this build reads version \
         {known}; nothing was changed; upgrade to the build that wrote it"
    )]
    NewerVersion {
        path: PathBuf,
        found: u16,
        /// The version that this build reads.
        known: u16,
    },
    /// A later release has used the data directory. Nothing was changed.
    #[error(
        "{path} says that this directory needs release {needed}, but this build is release \
         {build}; nothing was changed; upgrade to release {needed} or later"
    )]
    NewerRelease {
        path: PathBuf,
        /// The first release that can read all of the data directory.
        needed: ReleaseVersion,
        /// The release of this build.
        build: ReleaseVersion,
    },
    /// The file's bytes are not those that were written.
    #[error("{path} is damaged ({malformed}); {advice}")]
    Damaged { path: PathBuf, malformed: DecodeError, advice: &'static str },
}

impl AtomicFileFormat {
    /// Reads the body of this format's file in `directory`; `None` if the file does not exist.
    pub(crate) fn read(
        self,
        disk: &dyn Disk,
        directory: &Path,
        advice: &'static str,
    ) -> Result<Option<Bytes>, AtomicFileError> {
        let read = self.read_versioned(self.version, disk, directory, advice)?;
        Ok(read.map(|(_version, body)| body))
    }

    /// Reads a file that may be of any version since `oldest`, and returns its version and its body.
    pub(crate) fn read_versioned(
        self,
        oldest: u16,
        disk: &dyn Disk,
        directory: &Path,
        advice: &'static str,
    ) -> Result<Option<(u16, Bytes)>, AtomicFileError> {
        let path = directory.join(self.name);
        let bytes = match read_whole_file(disk, &path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(AtomicFileError::Io { path, error }),
        };
        let damaged = |malformed| AtomicFileError::Damaged { path: path.clone(), malformed, advice };
        let (found, rest) = self.verify_and_unwrap(bytes).map_err(damaged)?;
        let known = self.version;
        if found < oldest {
            return Err(AtomicFileError::OlderVersion { path, found, known });
        }
        if known < found {
            return Err(AtomicFileError::NewerVersion { path, found, known });
        }
        Bytes::from_bytes(rest).map(|body| Some((found, body))).map_err(damaged)
    }

    /// Replaces the file, durably. A transient error ([`steadfast_sys::disk::is_disk_full_or_out_of_fds`]) has changed nothing; after
    /// any other, either version may be on disk, so the node must stop.
    pub(crate) fn replace(self, disk: &dyn Disk, directory: &Path, body: &[u8]) -> io::Result<()> {
        let path = directory.join(self.name);
        let new = directory.join(format!("{}.new", self.name));
        match disk.remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
        let file = disk.create(&new)?;
        file.write_at(&self.encode(body), 0)?;
        file.sync_all()?;
        disk.rename(&new, &path)?;
        loop {
            match disk.sync_dir(directory) {
                // The directory could not even be opened.
                Err(error) if is_out_of_descriptors(&error) => wait_for_file_descriptor(),
                Err(error) => return Err(io::Error::other(error)),
                Ok(()) => return Ok(()),
            }
        }
    }

    fn encode(self, body: &[u8]) -> Bytes {
        self.envelope().encode(|out| out.put_bytes32(body))
    }

    /// Verifies a file's bytes, and returns its version and its body.
    fn verify_and_unwrap(self, bytes: Bytes) -> Result<(u16, Bytes), DecodeError> {
        if bytes.len() < BYTES_MIN {
            return Err(DecodeError::Invalid(format!("{} bytes are too few", bytes.len())));
        }
        self.envelope().decode(bytes)
    }

    fn envelope(self) -> FileEnvelope {
        FileEnvelope { name: self.name, magic: self.magic, version: self.version }
    }
}

#[expect(clippy::disallowed_methods, reason = "whoever writes files is where that holds up nobody")]
fn wait_for_file_descriptor() {
    std::thread::sleep(limits::DESCRIPTOR_RETRY_INTERVAL);
}

fn read_whole_file(disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
    let file = disk.open(path)?;
    let len = file.len_bytes()?.min(BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(usize::MAX)];
    let mut read = 0;
    while read < bytes.len() {
        match file.read_at(&mut bytes[read..], read as u64)? {
            0 => break,
            count => read += count,
        }
    }
    bytes.truncate(read);
    Ok(bytes.into())
}
