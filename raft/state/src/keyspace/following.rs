//! A shard that follows another store: a Redis that it is to replace, or the cluster whose standby it is (decision 49).
//!
//! The source's changes arrive late. A key may have passed its deadline here and yet be given a later one by the next
//! change. So changes are *replayed* at time 0, when nothing has expired, and only they remove keys. Reads hide overdue
//! keys as ever.
//!
//! Each replay also advances a *checkpoint*, on condition of the one before, so that it counts once. Checkpoints are kept
//! beside the keys, in the shard of the sessions, and end with the following.

use steadfast_codec::DecodeError;
use steadfast_codec::types::LogTime;

use super::{Keyspace, KeyspaceWriteView};
use crate::values::sequence::{ItemSequence, SequenceItemRef, SequenceIter};

const NUMBER_BYTES: usize = size_of::<u16>();

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Following {
    mode: Mode,
    /// Each record is a number, then a value.
    pub(super) checkpoints: ItemSequence,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Mode {
    #[default]
    Off,
    Idle,
    Replaying,
}

impl Keyspace {
    pub(crate) fn is_following(&self) -> bool {
        self.following.mode != Mode::Off
    }

    /// Whether the running write is one of the source's.
    pub(crate) fn is_replaying_source(&self) -> bool {
        self.following.mode == Mode::Replaying
    }

    pub(crate) fn set_following(&mut self, is_following: bool) {
        if is_following {
            self.following.mode = Mode::Idle;
        } else {
            self.following = Following::default();
        }
    }

    /// Runs `write` as a change of the source, if the shard follows one, and else as any other.
    pub(crate) fn as_source<R>(&mut self, write: impl FnOnce(&mut Self) -> R) -> R {
        let now = self.begin_source_changes();
        let result = write(self);
        self.end_source_changes(now);
        result
    }

    /// The first half of [`Self::as_source`]. Returns what the second takes.
    pub(crate) fn begin_source_changes(&mut self) -> Option<LogTime> {
        (self.following.mode == Mode::Idle).then(|| {
            self.following.mode = Mode::Replaying;
            std::mem::replace(&mut self.now, LogTime(0))
        })
    }

    pub(crate) fn end_source_changes(&mut self, now: Option<LogTime>) {
        if let Some(now) = now {
            (self.now, self.following.mode) = (now, Mode::Idle);
        }
    }

    pub(crate) fn checkpoint(&self, number: u16) -> Option<SequenceItemRef<'_>> {
        let record = self.following.checkpoints.find(&number.to_be_bytes())?;
        Some(record.slice(NUMBER_BYTES..record.len()))
    }

    pub(crate) fn checkpoint_records(&self) -> SequenceIter<'_> {
        self.following.checkpoints.iter()
    }

    /// Adds a record of a snapshot.
    pub(crate) fn load_checkpoint(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let is_new = NUMBER_BYTES < record.len() && self.following.checkpoints.upsert_sorted(record, NUMBER_BYTES);
        if is_new { Ok(()) } else { Err(DecodeError::OutOfBounds { what: "checkpoint" }) }
    }
}

impl KeyspaceWriteView<'_> {
    pub(crate) fn is_replaying_source(&self) -> bool {
        self.keyspace.is_replaying_source()
    }

    /// Stores a checkpoint, or removes it if `value` is empty. That counts as a mutation, so that a commit across shards
    /// logs it.
    pub(crate) fn set_checkpoint(&mut self, number: u16, value: &[u8]) {
        let (checkpoints, number) = (&mut self.keyspace.following.checkpoints, number.to_be_bytes());
        match checkpoints.search(&number) {
            _ if !value.is_empty() => drop(checkpoints.upsert_sorted(&[&number, value].concat(), NUMBER_BYTES)),
            (at, Some(_)) => checkpoints.remove(at..at + 1),
            (_, None) => {}
        }
        (self.keyspace.applied, self.changed) = (self.revision_for_this_write(), true);
    }
}
