//! The slots that a commit across shards has locked. No key in them is served, changed, removed at its deadline or
//! evicted, so the commit's writes find them as they were when it ran.

use std::collections::BTreeSet;
use std::sync::Arc;

use steadfast_codec::types::{LogTime, ReleaseVersion, Revision, Slot};

use super::Keyspace;
use crate::entry::two_phase::PartHeader;

impl Keyspace {
    /// Returns this shard's share of a prepared two-phase commit, which holds the slot locks, if there is one.
    pub(crate) fn prepared_part(&self) -> Option<&Arc<PartHeader>> {
        self.prepared.as_ref()
    }

    pub(crate) fn has_locks(&self) -> bool {
        self.prepared.is_some() || !self.locked_slots.is_empty()
    }

    pub(crate) fn is_locked(&self, name: &[u8]) -> bool {
        self.prepared.as_ref().is_some_and(|part| part.slots.contains_key(name))
            || !self.locked_slots.is_empty() && self.locked_slots.contains(&Slot::for_key_bytes(name))
    }

    /// Locks the slots of this shard's part of a two-phase commit. Other writes skip the part's revisions, so those are
    /// known in advance.
    pub(crate) fn lock(&mut self, part: Arc<PartHeader>) {
        self.upgrade_release(part.release);
        self.applied = self.applied.max(part.revision_after);
        self.prepared = Some(part);
    }

    pub(crate) fn unlock(&mut self) {
        self.prepared = None;
    }

    /// Like [`Self::lock`], for a part of a direct commit.
    pub(crate) fn lock_slots(&mut self, slots: &BTreeSet<Slot>, revision_after: Revision) {
        self.applied = self.applied.max(revision_after);
        Arc::make_mut(&mut self.locked_slots).extend(slots);
    }

    pub(crate) fn unlock_slots(&mut self, slots: &BTreeSet<Slot>) {
        let locked = Arc::make_mut(&mut self.locked_slots);
        for slot in slots {
            locked.remove(slot);
        }
    }

    /// Unlocks a copy for reading, and takes its revision back to that before the prepared parts.
    pub(crate) fn forget_locks(&mut self, revision_before: Revision) {
        (self.prepared, self.locked_slots, self.applied) = (None, Arc::default(), revision_before);
    }

    /// Runs the writes of a prepared part by the rules, at the time and from the revision with which they first ran. They
    /// have passed the limits of namespaces, and must not fail now. Returns the revision that they end with.
    pub(crate) fn replay(
        &mut self,
        as_of: (ReleaseVersion, LogTime, Revision),
        write: impl FnOnce(&mut Self),
    ) -> Revision {
        let present = (self.release, self.now, self.applied);
        ((self.release, self.now, self.applied), self.is_replaying) = (as_of, true);
        self.as_source(write);
        let revision = self.applied;
        ((self.release, self.now, self.applied), self.is_replaying) = (present, false);
        revision
    }
}
