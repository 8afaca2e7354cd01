//! The slots that a commit across shards has locked. No key in them is served, changed, removed at its deadline or
//! evicted, so the commit's writes find them as they were when it ran.

use std::sync::Arc;

use steadfast_codec::types::Revision;

use super::Keyspace;
use crate::entry::two_phase::PartHeader;

impl Keyspace {
    /// Returns this shard's share of a prepared two-phase commit, which holds the slot locks, if there is one.
    pub(crate) fn prepared_part(&self) -> Option<&Arc<PartHeader>> {
        self.prepared.as_ref()
    }

    pub(crate) fn is_locked(&self, name: &[u8]) -> bool {
        self.prepared.as_ref().is_some_and(|part| part.slots.contains_key(name))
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

    /// Unlocks a copy for reading, and takes its revision back to that before the prepared part.
    pub(crate) fn forget_prepared_part(&mut self) {
        self.applied = self.prepared.take().map_or(self.applied, |part| part.revision_before);
    }

    /// Runs the writes of this shard's prepared part of a two-phase commit at its time, with its revisions and by its
    /// release's rules. The writes have passed the limits of namespaces, and must not fail now. Returns the revision
    /// that they end with.
    pub(crate) fn replay_prepared_part(&mut self, write: impl FnOnce(&mut Self)) -> Revision {
        let part = self.prepared.as_ref().expect("a part is prepared");
        let (now, applied, release) = (self.now, self.applied, std::mem::replace(&mut self.release, part.release));
        (self.now, self.applied, self.is_replaying) = (part.time, part.revision_before, true);
        write(self);
        (self.now, self.release, self.is_replaying) = (now, release, false);
        std::mem::replace(&mut self.applied, applied)
    }
}
