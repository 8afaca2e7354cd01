//! The snapshot store: one directory per snapshot of a shard.
//!
//! A snapshot is a list of chunks and a manifest that is written last. It exists from the moment
//! it is published; what was not published is removed at the next start. Writing and
//! reading block, so they run on blocking threads.
//!
//! ```text
//!   <root>/<group>/<position>.tmp     begin: an empty directory, filled by the writer
//!                    |                every file in it and the directory itself fsynced
//!                    v  rename, then fsync of <group>
//!   <root>/<group>/<position>         published: never written to again
//!                    |
//!                    v  rename, then fsync of <group>
//!   <root>/<group>/<position>.gone    no longer listed; now its files go
//! ```
//!
//! 1. A listed snapshot was complete and durable before it was listed.
//! 2. A listed snapshot is never modified, not even by reading it.
//! 3. [`SnapshotError::Damaged`] means that the bytes were read and are not those that were written. A disk error or an
//!    unknown format is [`SnapshotError::Io`]: it never leads to a removal.
//!
//! [`SledSnapshotStore`] keeps each snapshot as a sled database of its own; [`PlainSnapshotStore`] as plain
//! files on the [`steadfast_sys::disk::Disk`] seam, for simulations, where sled cannot run. Both share the
//! directory layout above, the checksummed chunks and the manifest.

use std::time::Duration;
use std::{fmt, io};

use bytes::Bytes;
use steadfast_codec::types::{GroupId, LogPosition};

mod folder;
pub mod manifest;
pub mod plain;
pub mod sled;

pub use steadfast_sys::disk::DiskIoThreadMode;

pub use self::manifest::{SnapshotChunkHasher, SnapshotManifest, read_all_chunks, verify_snapshot};
pub use self::plain::PlainSnapshotStore;
pub use self::sled::SledSnapshotStore;

pub trait SnapshotStore: fmt::Debug + Send + Sync + 'static {
    /// Returns the thread for the calls of this store, and of its writers and readers.
    fn io_thread_mode(&self) -> DiskIoThreadMode;
    /// Removes what a crash left half written, in all groups. It would also remove snapshots being written or read, so
    /// call it at startup, before either.
    fn remove_unpublished(&self) -> io::Result<()>;
    /// Returns the positions of the published snapshots of `group`, newest first.
    fn list(&self, group: GroupId) -> io::Result<Vec<LogPosition>>;
    /// Starts to write the snapshot of `group` as of `position`, over any debris of an earlier try. Fails with
    /// [`io::ErrorKind::AlreadyExists`] if that snapshot is published: remove it first. A position has one writer at a
    /// time.
    fn create_writer(&self, group: GroupId, position: LogPosition) -> io::Result<Box<dyn SnapshotWriter>>;
    /// Opens a published snapshot, with its manifest. Fails with [`io::ErrorKind::NotFound`] if
    /// it is not published.
    fn open_reader(&self, group: GroupId, position: LogPosition) -> Result<Box<dyn SnapshotReader>, SnapshotError>;
    /// Checks that a published snapshot still has the bytes that were written. It writes nothing.
    fn check(&self, group: GroupId, position: LogPosition) -> Result<(), SnapshotError> {
        verify_snapshot(&mut *self.open_reader(group, position)?)
    }
    /// See [`steadfast_sys::disk::Disk::simulated_snapshot_time`].
    fn simulated_snapshot_time(&self) -> Duration {
        Duration::ZERO
    }
    /// Removes a snapshot, published or not. A missing one is no error.
    fn remove(&self, group: GroupId, position: LogPosition) -> io::Result<()>;
    /// Removes all that a group has, which nobody may be writing.
    fn remove_group(&self, group: GroupId) -> io::Result<()>;
    /// Returns how many bytes of disk it takes to read the largest published snapshot, if reading takes any.
    fn scratch_space_needed_to_read(&self) -> io::Result<Option<u64>> {
        Ok(None)
    }
}

pub trait SnapshotWriter: Send {
    /// Adds the next chunk, of at most [`steadfast_codec::limits::CHUNK_BYTES`].
    fn write_chunk(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Makes all chunks and then the manifest durable, and the snapshot visible. Returns only once both are. Fails with
    /// [`io::ErrorKind::InvalidData`] if the chunks are not those that the manifest describes. After an error the
    /// snapshot may be listed, and is complete then, but a power cut may still lose it: do not rely on it before the
    /// next start.
    ///
    /// Returns whether the whole snapshot was also read back and verified.
    fn publish_and_report_if_verified(self: Box<Self>, manifest: &SnapshotManifest) -> io::Result<bool>;
}

pub trait SnapshotReader: Send {
    fn manifest(&self) -> &SnapshotManifest;
    /// Returns chunk `number`, counting from 0, whose hash was checked.
    fn read_chunk(&mut self, number: u64) -> Result<Bytes, SnapshotError>;
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot's bytes are not those that were written. Another snapshot may serve.
    #[error("the snapshot of {group} at {position} is damaged: {what}")]
    Damaged { group: GroupId, position: LogPosition, what: String },
    /// An I/O error. Nothing is known of the snapshot, so nothing may be deleted.
    #[error("the snapshots cannot be read or written: {0}")]
    Io(#[from] io::Error),
}

/// A read failure that is not yet attributed to a snapshot.
#[derive(Debug)]
enum SnapshotReadFailure {
    /// The bytes were read and are not those that were written; the text says what does not match.
    Damaged(String),
    /// The bytes were not read, or not understood.
    Io(io::Error),
}

impl SnapshotReadFailure {
    fn into_snapshot_error(self, group: GroupId, position: LogPosition) -> SnapshotError {
        match self {
            Self::Damaged(what) => SnapshotError::Damaged { group, position, what },
            Self::Io(error) => SnapshotError::Io(error),
        }
    }
}

impl From<SnapshotError> for io::Error {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Damaged { .. } => Self::new(io::ErrorKind::InvalidData, error),
            SnapshotError::Io(error) => error,
        }
    }
}

impl From<io::Error> for SnapshotReadFailure {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

#[cfg(test)]
mod tests;
