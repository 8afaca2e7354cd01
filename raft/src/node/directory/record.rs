//! A small file that is always replaced whole: after a crash it holds the old bytes or the new.
//!
//! ```text
//! | magic 8 | version u16 | length u32 | body | crc32 of all before |
//! ```

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use steadfast_codec::types::Release;
use steadfast_codec::{Decode, DecodeError, Envelope, Sink, limits};

use crate::sys::disk::{Disk, is_short};

/// Bytes of a file with an empty body.
const BYTES_MIN: usize = 18;
/// Longer files were not written here.
const BYTES_MAX: u64 = 1 << 20;

/// Which file it is, and what its bytes mean.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) name: &'static str,
    pub(crate) magic: [u8; 8],
    pub(crate) version: u16,
}

/// Why a file could not be read.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// The disk did not answer. Nothing was changed.
    #[error("{path} cannot be read: {error}; check the disk, its mount and its permissions")]
    Io {
        /// The file.
        path: PathBuf,
        /// What the disk said.
        error: io::Error,
    },
    /// An earlier build wrote it, and this one does not read that form. Nothing was changed.
    #[error(
        "{path} was written by an earlier build: it has version {found}, and this build reads \
         version {known}; nothing was changed; use the build that wrote it, or start on an empty \
         directory"
    )]
    Older {
        /// The file.
        path: PathBuf,
        /// The version it is of.
        found: u16,
        /// The version that is read here.
        known: u16,
    },
    /// A later build wrote it. Nothing was changed.
    #[error(
        "{path} was written by a later build: it has version {found}, and this build reads version \
         {known}; nothing was changed; upgrade to the build that wrote it"
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// The version it is of.
        found: u16,
        /// The version that is read here.
        known: u16,
    },
    /// A later release has used the directory. Nothing was changed.
    #[error(
        "{path} says that this directory needs release {needed}, but this build is release \
         {build}; nothing was changed; upgrade to release {needed} or later"
    )]
    Release {
        /// The file.
        path: PathBuf,
        /// The first release that reads all that is there.
        needed: Release,
        /// The one of this build.
        build: Release,
    },
    /// The bytes are not those that were written.
    #[error("{path} is damaged ({malformed}); {advice}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        malformed: DecodeError,
        /// What to do.
        advice: &'static str,
    },
}

impl Record {
    /// Reads the body; `None` if there is no such file.
    pub(crate) fn read(
        self,
        disk: &dyn Disk,
        directory: &Path,
        advice: &'static str,
    ) -> Result<Option<Bytes>, RecordError> {
        let read = self.read_since(self.version, disk, directory, advice)?;
        Ok(read.map(|(_version, body)| body))
    }

    /// Reads the body of a file that may be of any version since `oldest`, and says of which.
    pub(crate) fn read_since(
        self,
        oldest: u16,
        disk: &dyn Disk,
        directory: &Path,
        advice: &'static str,
    ) -> Result<Option<(u16, Bytes)>, RecordError> {
        let path = directory.join(self.name);
        let bytes = match read_whole(disk, &path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(RecordError::Io { path, error }),
        };
        let damaged = |malformed| RecordError::Damaged { path: path.clone(), malformed, advice };
        let (found, rest) = self.check(bytes).map_err(damaged)?;
        let known = self.version;
        if found < oldest {
            return Err(RecordError::Older { path, found, known });
        }
        if known < found {
            return Err(RecordError::Newer { path, found, known });
        }
        Bytes::from_bytes(rest).map(|body| Some((found, body))).map_err(damaged)
    }

    /// Replaces the file. Once this returns the new bytes are durable. An error that passes
    /// ([`crate::sys::disk::is_passing`]) has changed nothing; after any other either may be there, so the
    /// node must stop.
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
                Err(error) if is_short(&error) => wait_for_descriptor(),
                Err(error) => return Err(io::Error::other(error)),
                Ok(()) => return Ok(()),
            }
        }
    }

    fn encode(self, body: &[u8]) -> Bytes {
        self.envelope().wrap(|out| out.bytes32(body))
    }

    /// Returns the version, and what follows it, of bytes that are whole.
    fn check(self, bytes: Bytes) -> Result<(u16, Bytes), DecodeError> {
        if bytes.len() < BYTES_MIN {
            return Err(DecodeError::Invalid(format!("{} bytes are too few", bytes.len())));
        }
        self.envelope().open(bytes)
    }

    fn envelope(self) -> Envelope {
        Envelope { name: self.name, magic: self.magic, version: self.version }
    }
}

#[expect(clippy::disallowed_methods, reason = "whoever writes files is where that holds up nobody")]
fn wait_for_descriptor() {
    std::thread::sleep(limits::DESCRIPTOR_WAIT);
}

fn read_whole(disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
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
