//! Checkpoints: small records beside the keys, by which a batch of a tool counts once (decision 49). Each batch replaces a
//! checkpoint on condition of its value, which never recurs.
//!
//! | Numbers | Of | In the shard of | Until |
//! |---|---|---|---|
//! | from 0 | a replicator | the sessions | the following ends |
//! | from `0x4000` | a whole restore, one for each slot | that slot | the cordon changes |
//! | from `0x8000` | a promotion or a handover, and what restores are about | the sessions | they are replaced |
//! | from `0xc000` | partial restores | the sessions | they are replaced |

use std::ops::RangeInclusive;

use steadfast_codec::DecodeError;
use steadfast_codec::types::Slot;

use super::{Keyspace, KeyspaceWriteView};
use crate::entry::session::routing_key;
use crate::rules::Rule;
use crate::values::sequence::{SequenceItemRef, SequenceIter};

/// The checkpoint that every replicator writes before its first key.
pub const MAIN_CHECKPOINT: u16 = 0;
/// What a replicator tells a promotion. The checkpoints before it hold a standby's staged file.
pub const NOTE_CHECKPOINT: u16 = 0x100;
/// Names the source from which the cluster was promoted, or its last handover. While it is set, the cluster does not
/// begin to follow.
pub const PROMOTION_CHECKPOINT: u16 = FIRST_LASTING;

const FIRST_OF_SLOTS: u16 = 0x4000;
const FIRST_LASTING: u16 = 0x8000;
pub const FIRST_OF_PARTIAL_RESTORES: u16 = 0xc000;
const NUMBER_BYTES: usize = size_of::<u16>();

pub fn checkpoint_of_slot(slot: Slot) -> u16 {
    FIRST_OF_SLOTS + slot.number()
}

/// Returns the checkpoint of the partial restores that select keys in this way.
pub fn checkpoint_of_selection(selection: &[u8]) -> u16 {
    let [low, high, ..] = xxhash_rust::xxh3::xxh3_64(selection).to_le_bytes();
    FIRST_OF_PARTIAL_RESTORES | u16::from_le_bytes([low, high])
}

/// Returns the checkpoint that names the instant of the last restore that selected keys in this way.
pub fn checkpoint_of_intent(selection: &[u8]) -> u16 {
    (checkpoint_of_selection(selection) - FIRST_OF_PARTIAL_RESTORES + FIRST_LASTING).max(PROMOTION_CHECKPOINT + 1)
}

/// Returns the slot that a checkpoint is of. `None`: it is kept with the sessions.
pub(crate) fn slot_of_checkpoint(number: u16) -> Option<Slot> {
    Slot::new(number.checked_sub(FIRST_OF_SLOTS)?)
}

impl Keyspace {
    pub fn checkpoint(&self, number: u16) -> Option<SequenceItemRef<'_>> {
        let record = self.checkpoints.find(&number.to_be_bytes())?;
        Some(record.slice(NUMBER_BYTES..record.len()))
    }

    pub(crate) fn checkpoint_records(&self) -> SequenceIter<'_> {
        self.checkpoints.iter()
    }

    /// Stores a checkpoint, or removes it if `value` is empty.
    pub(crate) fn replace_checkpoint(&mut self, number: u16, value: &[u8]) {
        let (checkpoints, number) = (&mut self.checkpoints, number.to_be_bytes());
        match checkpoints.search(&number) {
            _ if !value.is_empty() => drop(checkpoints.upsert_sorted(&[&number, value].concat(), NUMBER_BYTES)),
            (at, Some(_)) => checkpoints.remove(at..at + 1),
            (_, None) => {}
        }
    }

    /// Adds a record of a snapshot.
    pub(crate) fn load_checkpoint(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let is_new = NUMBER_BYTES < record.len() && self.checkpoints.upsert_sorted(record, NUMBER_BYTES);
        if is_new { Ok(()) } else { Err(DecodeError::OutOfBounds { what: "checkpoint" }) }
    }

    /// Removes the checkpoints of whoever has held the cordon, which refuses their late requests from now on.
    pub(crate) fn remove_cordon_holders_checkpoints(&mut self) {
        let count = if !self.follows(Rule::LastingCheckpoints) {
            self.checkpoints.len()
        } else {
            self.checkpoints.search(&FIRST_LASTING.to_be_bytes()).0
        };
        if 0 < count {
            self.checkpoints.remove(0..count);
        }
    }

    /// Takes over the checkpoints of a parent that belong with `slots`.
    pub(super) fn inherit_checkpoints(&mut self, parent: &Self, slots: &RangeInclusive<Slot>) {
        for record in parent.checkpoints.iter().map(SequenceItemRef::bytes) {
            let number = u16::from_be_bytes([record[0], record[1]]);
            if slots.contains(&slot_of_checkpoint(number).unwrap_or_else(|| Slot::for_key(routing_key()))) {
                self.checkpoints.upsert_sorted(record, NUMBER_BYTES);
            }
        }
    }
}

impl KeyspaceWriteView<'_> {
    /// Stores a checkpoint, or removes it if `value` is empty. That counts as a mutation, so that a commit across shards
    /// logs it.
    pub(crate) fn set_checkpoint(&mut self, number: u16, value: &[u8]) {
        self.keyspace.replace_checkpoint(number, value);
        (self.keyspace.applied, self.changed) = (self.revision_for_this_write(), true);
    }
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::ReleaseVersion;

    use super::*;

    #[test]
    fn a_promotion_is_remembered_only_once_no_replica_can_be_of_release_0_4() {
        for (release, is_remembered) in [(ReleaseVersion::V0_4, false), (ReleaseVersion::V0_5, true)] {
            let mut keyspace = Keyspace::default();
            keyspace.upgrade_release(release);
            keyspace.set_following(true);
            let numbers = [MAIN_CHECKPOINT, PROMOTION_CHECKPOINT];
            for number in numbers {
                keyspace.load_checkpoint(&[&number.to_be_bytes()[..], b"source"].concat()).unwrap();
            }
            keyspace.set_following(false);
            assert_eq!(numbers.map(|number| keyspace.checkpoint(number).is_some()), [false, is_remembered]);
        }
    }
}
