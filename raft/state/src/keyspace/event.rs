//! What an entry did to each key, for watchers.
//!
//! # Invariants
//!
//! 1. Events follow from the entry and the state alone, so all replicas number them alike. Positions of watches
//!    rely on that: a release must not change the number or order of the events of an existing operation.
//! 2. Every key that appears, changes or disappears has an event, unless the changes are marked as incomplete. A lease
//!    is not a key, and has none. A new owner and a consumer's empty read have none either.

use std::borrow::Cow;

use steadfast_codec::types::{Key, Revision};

use super::{AppliedKeyChanges, KeyspaceWriteView};
use crate::keyspace::stored::StoredKeyValue;
use crate::rules::Rule;

/// Begins a key's notification channel, `__keyspace@0__:key`, whose messages are event names.
pub const KEYSPACE_PREFIX: &[u8] = b"__keyspace@";
/// Begins an event's notification channel, `__keyevent@0__:event`, whose messages are keys.
pub const KEYEVENT_PREFIX: &[u8] = b"__keyevent@";
/// Follows the database number in the name of a keyspace or keyevent channel.
pub const DB_SUFFIX: &[u8] = b"__:";

/// The operation of events that the expiry of hash fields causes.
pub const FIELD_EXPIRY: &str = "HEXPIRED";
/// The operation that deletes the ephemeral keys of a session.
pub const SESSION_END: &str = "SESSIONEND";

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyEvent {
    pub key: Key,
    pub effect: KeyEffect,
    /// The operation that caused the event, in capitals. Empty for the expiry or eviction of a key. A colon and
    /// [notifications](Self::notifications) may follow.
    pub operation: Cow<'static, str>,
    /// The shard's revision after the change. The expiry of a key does not increment it.
    pub revision: Revision,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyEffect {
    /// The key's content or its deadline was written.
    Put {
        /// Whether the key did not exist before.
        created: bool,
        /// Whether the key has a deadline that it did not have before.
        new_deadline: bool,
    },
    Deleted,
    /// The key was deleted because its last item was removed.
    Emptied,
    Expired,
    Evicted,
}

impl KeyEvent {
    /// Returns the name of the operation alone.
    pub fn operation_name(&self) -> &str {
        self.operation.split_once(':').map_or(&self.operation, |(name, _)| name)
    }

    /// Returns Redis's names for what the operation did, if they do not follow from the operation's own name.
    pub fn notifications(&self) -> Option<impl Iterator<Item = &str>> {
        Some(self.operation.split_once(':')?.1.split(','))
    }
}

impl KeyspaceWriteView<'_> {
    /// Sets the [notifications](KeyEvent::notifications) of the change that this command has just made, if any.
    pub(crate) fn announce_as(&mut self, notifications: &str) {
        if self.changed
            && self.follows(Rule::EventsNameNotifications)
            && let Some(event) = self.changes.events.last_mut()
        {
            event.operation = format!("{}:{notifications}", self.operation).into();
        }
    }
}

impl KeyEffect {
    /// The effect on a key that changed in place.
    pub(crate) const UPDATED: Self = Self::Put { created: false, new_deadline: false };
}

impl AppliedKeyChanges {
    /// Records the expiry or eviction of `removed`, unless it is only a client's lease to fill a missing key.
    pub(super) fn record_removal(&mut self, removed: &StoredKeyValue, effect: KeyEffect, revision: Revision) {
        if !removed.is_miss_lease() {
            let key = removed.to_key();
            self.events.push(KeyEvent { key, effect, operation: "".into(), revision });
        }
    }
}
