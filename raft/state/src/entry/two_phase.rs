//! The steps of a two-phase commit, by which requests take effect on several shards at once (decision 37).
//!
//! ```text
//!   each participant   Prepare | Append ... |          | Finish
//!   shard 0                                 | Decide |
//! ```
//!
//! Only if every replica runs 0.3 or later.

use std::collections::BTreeSet;

use bytes::Bytes;
use steadfast_codec::layout;
use steadfast_codec::types::{LeaderTerm, LogTime, ReleaseVersion, Revision, ShardId, Slot};

use super::direct::DirectStep;

/// Names a two-phase commit. Later ones have greater ids.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CommitId {
    /// The term of shard 0, whose leader coordinates the commit. The commit can be decided in no other term.
    pub term: LeaderTerm,
    pub sequence: u64,
}

/// One step of a two-phase commit, as a shard logs it. Each step is idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TwoPhaseStep {
    /// Locks a part's slots and reserves its revisions. Refused unless the shard is as the part found it.
    Prepare {
        part: Box<PartHeader>,
        /// The first bytes of the part's writes: for most parts, all.
        writes: Bytes,
    },
    /// Adds the next bytes of the prepared part's writes. One without bytes changes nothing: it *announces* the piece
    /// that a later commit will have at this offset, so that the leader pauses for it while nothing is locked.
    Append { id: CommitId, offset: u32, writes: Bytes },
    /// The commit point, in shard 0. It aborts every earlier commit that is undecided.
    Decide {
        id: CommitId,
        /// The shards that must apply their parts. If there are none, the commit is aborted.
        participants: Vec<ShardId>,
    },
    /// Applies or drops the prepared part, and unlocks its slots.
    Finish { id: CommitId, is_committed: bool },
    /// A step of a commit without the coordinator. Since 0.4.
    Direct(DirectStep),
}

/// One shard's share of a two-phase commit, without its writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartHeader {
    pub id: CommitId,
    /// The release by whose rules the part ran.
    pub release: ReleaseVersion,
    /// The shard's time when the part ran. The writes are applied as of that time.
    pub time: LogTime,
    /// The shard's revision before the part's writes.
    pub revision_before: Revision,
    pub revision_after: Revision,
    /// The slots that the part read or wrote.
    pub slots: SlotSet,
    /// The length of the part's encoded writes.
    pub write_bytes: u32,
    /// The estimated work of applying the writes.
    pub steps: u64,
}

/// Some slots, or all of them: what a shard locks while it is prepared for a two-phase commit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SlotSet {
    has_all: bool,
    listed: BTreeSet<Slot>,
}

impl TwoPhaseStep {
    /// Returns the offset of the piece that this step announces.
    pub fn announced_offset(&self) -> Option<u32> {
        let Self::Append { offset, writes, .. } = self else { return None };
        writes.is_empty().then_some(*offset)
    }

    /// Whether the step brings a further piece of a prepared part.
    pub fn is_piece(&self) -> bool {
        matches!(self, Self::Append { writes, .. } if !writes.is_empty())
    }
}

impl SlotSet {
    pub const ALL: Self = Self { has_all: true, listed: BTreeSet::new() };

    pub fn insert_key(&mut self, name: &[u8]) {
        self.insert(Slot::for_key_bytes(name));
    }

    pub(crate) fn insert(&mut self, slot: Slot) {
        if !self.has_all {
            self.listed.insert(slot);
        }
    }

    pub fn contains_key(&self, name: &[u8]) -> bool {
        self.has_all || self.listed.contains(&Slot::for_key_bytes(name))
    }
}

layout!(struct CommitId { term, sequence });
layout!(struct SlotSet { has_all, listed });
layout!(struct PartHeader { id, release, time, revision_before, revision_after, slots, write_bytes, steps });
layout!(enum TwoPhaseStep, "step of a commit" {
    1 => Prepare { part, writes },
    2 => Append { id, offset, writes },
    3 => Decide { id, participants },
    4 => Finish { id, is_committed },
    5 => Direct(step),
});
