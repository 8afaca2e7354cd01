//! The write-ahead log, shared by all groups of a node: one write and one fdatasync per batch.
//!
//! ```text
//!   GroupLog s0 --+                                     +-- segment 7 --+  +-- segment 8 --+
//!   GroupLog s1 --+--> queue --> Writer --> one batch --> head b b b b c |  | head b b m    |
//!   GroupLog s2 --+             (index)                 +---------------+  +---------------+
//!      |  the last entries stay here, in memory;           b  batch of records
//!      +- older ones are read back from the segments       c  closing batch   m  marker
//! ```
//!
//! A [`GroupLog`] updates its in-memory view at once and queues a record of the change. The [`WalWriter`] drains the
//! queue into one batch, writes it, syncs it if there are waiters, and then calls them back. The queue fills during the
//! sync, so the disk's speed sets the batch size (group commit).
//!
//! So Raft applies and replicates from memory. Older entries, for a lagging follower or after a restart, are read from
//! disk, off the threads that serve requests (`archive.rs`). The log can thus grow with the data, which keeps snapshots
//! rare (`space.rs`).
//!
//! # Segments
//!
//! The log is a chain of batches in fixed-length segments. A segment is a file that is zero-filled and synced before
//! its first use, and reused once it is no longer needed; its name has no meaning. It begins with a *head*: a batch
//! with the state of every group at exactly this point, so that only entries are needed from earlier segments. It ends
//! with a *closing batch*, for which there is always room. Each segment has a random secret that seeds its checksums;
//! the preceding closing batch announces the secret and the head repeats it.
//!
//! A file that neither begins like a segment nor is named like one belongs to someone else, and is left alone.
//!
//! # Invariants
//!
//! 1. Sequences grow by one per batch, for ever; boots never decrease along the chain.
//! 2. A callback runs only after a sync has returned for its batch and all before it.
//! 3. The old segment is synced before the next head is written.
//! 4. A header's `first` names the oldest segment needed once the batch is written. A file is reused only when the
//!    `first` of a *synced* batch is past its segment.
//! 5. A header's `synced` proves that everything up to that sequence was once durable: if the chain ends before it, the
//!    disk has lost synced bytes and the log refuses to open.
//! 6. A sync that no batch follows within 5 ms, and a clean stop, are followed by a *marker*, an empty
//!    batch, so that what was synced last is covered by 5 as well.
//! 7. Nothing recovered at startup is visible before it is durable again: batches that may not have been synced are
//!    rewritten and synced, followed by a marker under the new boot.
//! 8. Bytes in memory, in the queue and on disk are bounded ([`Wal::reserve_for_proposal`]); one segment is
//!    reserved for what cannot be refused: votes, purges, heads.
//! 9. After a failed sync nothing more is written and no callback runs: the process exits. The same holds for a failed
//!    write, unless it lacked space: that write is retried, with the same bytes at the same offset, until there is
//!    space.
//!
//! Limits: until a later header is on disk, damage to the last synced write cannot be told from a write torn by a power
//! cut. A marker narrows that window, and the peers' memory of [`Wal::last_synced`] catches most of the rest (decision
//! 18). And the rewrite at startup (7) is assumed not to turn to garbage if a power cut interrupts it, since the bytes
//! are the same.

mod archive;
mod batch;
mod collector;
mod disk_waits;
mod erasure;
mod group;
mod group_cache;
mod index;
mod opening;
mod read_only;
mod record;
mod recovery;
mod replay_cost;
mod secret;
mod segment;
mod space;
mod tail;
mod writer;

#[cfg(test)]
mod tests;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
pub use disk_waits::DiskWaits;
pub use group::{GroupLog, Wal};
pub use opening::open_wal;
pub use read_only::ReadOnlyWal;
pub use space::{GroupsDueForSnapshot, WalFullError, WalReservation, WalStats};
use steadfast_codec::types::{BootNumber, DirectoryId, LogPosition, Vote};
use steadfast_sys::disk::Disk;
pub use writer::WalWriter;

#[derive(Clone, Copy, Debug)]
pub struct WalConfig {
    /// Bytes of a segment: a multiple of 4096. Must hold the largest entry four times over.
    pub segment_bytes: u64,
    /// The number of segments past which the groups that pin the oldest are made to snapshot. At twice as many, entries
    /// are refused. At least 2. `None`: it grows with the data.
    pub segments_max: Option<usize>,
    /// Most bytes of entries in memory. Entries already on disk use only a small part.
    pub memory_bytes_max: u64,
}

impl WalConfig {
    fn segments_max_for(&self, data_bytes: u64) -> usize {
        self.segments_max
            .unwrap_or_else(|| steadfast_codec::limits::default_segments_max(data_bytes, self.segment_bytes))
    }
}

/// One entry of a group's log. Cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub position: LogPosition,
    pub payload: WalEntryPayload,
}

/// The content of an entry. Opaque to the log.
#[derive(Clone, PartialEq, Eq)]
pub enum WalEntryPayload {
    /// Nothing: a leader's first entry.
    Blank,
    Normal(Bytes),
    Membership(Bytes),
}

impl WalEntryPayload {
    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Self::Blank => &[],
            Self::Normal(bytes) | Self::Membership(bytes) => bytes,
        }
    }
}

/// Shows the payload's kind and length, but not its bytes.
impl fmt::Debug for WalEntryPayload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => write!(f, "Blank"),
            Self::Normal(bytes) => write!(f, "Normal({} bytes)", bytes.len()),
            Self::Membership(bytes) => write!(f, "Membership({} bytes)", bytes.len()),
        }
    }
}

/// What the log holds of a group, besides its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GroupLogStatus {
    pub purged: Option<LogPosition>,
    /// The last entry, or `purged` if there are none after it.
    pub last: Option<LogPosition>,
    pub vote: Option<Vote>,
    /// The last commit position from Raft.
    pub committed: Option<LogPosition>,
    /// The position of the older of the group's two snapshots: entries above it stay on disk.
    pub floor: Option<LogPosition>,
}

/// A callback for a change to the log: called once, after the fdatasync that covers the change. Dropped uncalled if the
/// log fails.
pub type SyncCallback = Box<dyn FnOnce() + Send>;

/// Where a log lives, and who opens it.
#[derive(Clone, Debug)]
pub struct WalHome {
    pub disk: Arc<dyn Disk>,
    /// The log's directory, which holds nothing but the log. The first start makes it.
    pub directory: PathBuf,
    /// The data directory that the log belongs to.
    pub id: DirectoryId,
    /// This boot of the node, already recorded in the data directory's identity.
    pub boot: BootNumber,
}

/// Whether the data directory has been used before, which it has if it stores an identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WalOpenMode {
    /// The data directory has no identity yet, so there must be no log yet either.
    Create,
    /// The data directory has an identity, so there must be a log.
    Reopen,
}

/// The log's writer has stopped: the node is going down. Changes not yet called back may or may not become durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the log has stopped; the node is shutting down, restart it")]
pub struct WalClosedError;

impl From<WalClosedError> for std::io::Error {
    fn from(closed: WalClosedError) -> Self {
        Self::other(closed)
    }
}

/// What to do with a directory that has lost durable data. Its node cannot know whether other copies exist.
pub const LOST_DATA_ADVICE: &str = "keep the directory; if the other nodes serve, start a new node on another one \
    and run `steadfast node replace`; if this is the last copy, `steadfast cluster recover --data DIR --plan` shows what \
    can be saved";

/// Why a log does not open. The failed attempt has changed nothing that a retry would need.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    #[error(
        "cannot {action} {path}: {source}; the log is unchanged; check the disk and its \
         permissions, then start again"
    )]
    Io { action: &'static str, path: PathBuf, source: std::io::Error },
    /// Bytes that were durable are gone or changed.
    #[error(
        "the log in {directory} is damaged: {what}; acknowledged writes may be missing, so this \
         node must not vote with it, and nothing was changed; {LOST_DATA_ADVICE}"
    )]
    Damaged { directory: PathBuf, what: String },
    /// The log belongs to another data directory.
    #[error(
        "{path} belongs to the log of directory {found}, not {expected}; nothing was changed; \
         restore this directory's own files, or start with the other directory"
    )]
    Foreign { path: PathBuf, found: DirectoryId, expected: DirectoryId },
    /// The log was written by a version that this program does not know.
    #[error(
        "{path} is in a format that this version does not read (format {found}); nothing was \
         changed; start the version that wrote it, or a newer one"
    )]
    Version { path: PathBuf, found: u8 },
    /// There is a log, but the data directory has no identity.
    #[error(
        "{path} holds a log that was in use, but the directory has no identity; nothing was \
         changed; restore the identity beside it, or start a new node on another directory"
    )]
    Orphaned { path: PathBuf },
    /// The data directory's identity is older than the log.
    #[error(
        "the log was last written by start {last} of this node, but its identity says that this \
         is only start {boot}: the identity was restored from an older copy; nothing was changed; \
         {LOST_DATA_ADVICE}"
    )]
    Restored {
        boot: BootNumber,
        /// The number of the boot that wrote to the log last.
        last: BootNumber,
    },
}
