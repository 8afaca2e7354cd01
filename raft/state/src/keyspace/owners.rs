//! Ephemeral keys: since 0.4 each names the session that it ends with (decision 38).
//!
//! A write on behalf of a session makes that session the owner of what it stores. Any other write that gives a key a new
//! revision leaves it without one. The expiry of a hash field is no write, and keeps the owner.

use steadfast_codec::types::Key;

use super::{AppliedKeyChanges, Keyspace};
use crate::entry::session::SessionId;

impl Keyspace {
    /// Runs a write on behalf of a session, which then owns the keys that the write has changed.
    pub(crate) fn write_for<T>(
        &mut self,
        session: SessionId,
        changes: &mut AppliedKeyChanges,
        write: impl FnOnce(&mut Self, &mut AppliedKeyChanges) -> T,
    ) -> T {
        let first = changes.keys.len();
        self.is_writing_for_session = true;
        let result = write(self, changes);
        self.is_writing_for_session = false;
        for key in &changes.keys[first..] {
            self.set_owner(key, session);
        }
        result
    }

    /// Gives a key to a session. The key keeps its revision, but the shard counts a mutation so that a commit logs it.
    pub(crate) fn hand_over(&mut self, key: &Key, session: SessionId, changes: &mut AppliedKeyChanges) {
        changes.handed_over.push(key.clone());
        self.applied.0 += u64::from(self.set_owner(key, session));
    }

    /// Removes all keys that a session owns, without events for watchers.
    pub(crate) fn remove_ephemeral_keys(&mut self) {
        let owned = self.iter().filter(|stored| stored.owner().is_some()).take(self.totals.ephemeral_keys);
        for stored in owned.cloned().collect::<Vec<_>>() {
            self.remove(stored.sort_key());
        }
    }

    /// Makes `session` the owner of `key`. Returns whether the key exists and had another owner, or none.
    fn set_owner(&mut self, key: &Key, session: SessionId) -> bool {
        let stored = self.get(key).filter(|stored| stored.owner() != Some(session)).cloned();
        stored.and_then(|stored| self.store(stored.with_owner(Some(session)))).is_some()
    }
}
