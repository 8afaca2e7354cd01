//! Ephemeral keys: since 0.4 each names the session that it ends with (decision 38).
//!
//! A write on behalf of a session makes that session the owner of what it stores. Any other write that gives a key a new
//! revision leaves it without one. The expiry of a hash field is no write, and keeps the owner.

use std::collections::BTreeSet;

use steadfast_codec::types::Key;

use super::tree::KeyTreeNode;
use super::{AppliedKeyChanges, Keyspace};
use crate::entry::call::RedisCall;
use crate::entry::session::SessionId;
use crate::keyspace::stored::StoredKeyValue;
use crate::rules::Rule;

/// A write that is running on behalf of a session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SessionWrite {
    /// The keys that the session does not own, and from which the write has at most taken items so far.
    foreign_sources: BTreeSet<Key>,
}

/// Returns the keys from which a call can only remove or consume items.
fn sources_of_items(call: &RedisCall) -> impl Iterator<Item = Key> {
    let count = match call.name() {
        "LMOVE" | "BLMOVE" | "RPOPLPUSH" | "BRPOPLPUSH" | "SMOVE" => 1,
        "LPOP" | "RPOP" | "LMPOP" | "BLPOP" | "BRPOP" | "BLMPOP" | "LREM" | "LTRIM" | "SPOP" | "SREM" | "HDEL"
        | "HGETDEL" | "ZPOPMIN" | "ZPOPMAX" | "ZMPOP" | "BZPOPMIN" | "BZPOPMAX" | "BZMPOP" | "ZREM"
        | "ZREMRANGEBYRANK" | "ZREMRANGEBYSCORE" | "ZREMRANGEBYLEX" | "XREADGROUP" | "XACK" | "XNACK" | "XCLAIM"
        | "XAUTOCLAIM" | "XDEL" | "XDELEX" | "XACKDEL" | "XTRIM" => usize::MAX,
        _ => 0,
    };
    call.stored_keys().take(count)
}

/// Adds the ephemeral keys below `node` to `found`, without visiting the branches that have none.
fn find_ephemeral_keys(node: &KeyTreeNode, found: &mut Vec<Key>) {
    match node {
        KeyTreeNode::Leaf(leaf) => {
            found.extend(leaf.items.iter().filter(|stored| stored.owner().is_some()).map(StoredKeyValue::to_key));
        }
        KeyTreeNode::Branch(children) => {
            for child in children.iter().filter(|child| 0 < child.usage.ephemeral_keys) {
                find_ephemeral_keys(&child.node, found);
            }
        }
    }
}

impl Keyspace {
    /// Runs a write on behalf of a session, which then owns the keys that the write has changed. Of the keys from which
    /// its `calls` only take items, the session merely keeps its own.
    pub(crate) fn write_for<'a, T>(
        &mut self,
        session: SessionId,
        calls: impl Iterator<Item = &'a RedisCall>,
        changes: &mut AppliedKeyChanges,
        write: impl FnOnce(&mut Self, &mut AppliedKeyChanges) -> T,
    ) -> T {
        let first = changes.keys.len();
        let is_foreign = |key: &Key| self.get(key).and_then(StoredKeyValue::owner) != Some(session);
        let sources = calls.flat_map(sources_of_items).filter(|_| self.follows(Rule::TakingItemsKeepsOwner));
        self.session_write = Some(SessionWrite { foreign_sources: sources.filter(is_foreign).collect() });
        let result = write(self, changes);
        let SessionWrite { foreign_sources } = self.session_write.take().unwrap_or_default();
        for key in changes.keys[first..].iter().filter(|key| !foreign_sources.contains(*key)) {
            self.set_owner(key, session);
        }
        result
    }

    /// Whether a key that the running write has changed will be ephemeral once that write has ended.
    pub(super) fn is_about_to_be_owned(&self, stored: &StoredKeyValue) -> bool {
        self.session_write.as_ref().is_some_and(|it| !it.foreign_sources.contains(&stored.to_key()))
    }

    /// Notes which keys a call has changed, since a transaction can also store in a key from which it takes.
    pub(crate) fn note_changed_by(&mut self, call: &RedisCall, changed: &[Key]) {
        let Some(write) = self.session_write.as_mut().filter(|it| !it.foreign_sources.is_empty()) else { return };
        for key in changed.iter().filter(|key| sources_of_items(call).all(|source| source != **key)) {
            write.foreign_sources.remove(key);
        }
    }

    /// Gives a key to a session. The key keeps its revision, but the shard counts a mutation so that a commit logs it.
    pub(crate) fn hand_over(&mut self, key: &Key, session: SessionId, changes: &mut AppliedKeyChanges) {
        changes.changed_quietly.push(key.clone());
        self.applied.0 += u64::from(self.set_owner(key, session));
    }

    /// Returns all keys that a session owns, ascending.
    pub(super) fn ephemeral_keys(&self) -> Vec<Key> {
        let mut found = Vec::new();
        find_ephemeral_keys(self.stored.root(), &mut found);
        found
    }

    /// Removes all keys that a session owns, without events for watchers.
    pub(crate) fn remove_ephemeral_keys(&mut self) {
        for key in self.ephemeral_keys() {
            self.remove(key.sort_key());
        }
    }

    /// Makes `session` the owner of `key`. Returns whether the key exists and had another owner, or none.
    fn set_owner(&mut self, key: &Key, session: SessionId) -> bool {
        let stored = self.get(key).filter(|stored| stored.owner() != Some(session)).cloned();
        stored.and_then(|stored| self.store(stored.with_owner(Some(session)))).is_some()
    }
}
