//! A shard that follows another store: a Redis that it is to replace, or the cluster whose standby it is (decision 49).
//!
//! The source's changes arrive late. A key may have passed its deadline here and yet be given a later one by the next
//! change. So changes are *replayed* at time 0, when nothing has expired, and only they remove keys. Reads hide overdue
//! keys as ever, and watchers hear of that.

use steadfast_codec::limits;
use steadfast_codec::types::LogTime;

use super::event::{FIELD_EXPIRY, KeyEffect, KeyEvent, SESSION_END};
use super::stored::StoredKeyValue;
use super::{AppliedKeyChanges, Keyspace, KeyspaceWriteView};
use crate::idempotency::IdempotencyTable;
use crate::rules::Rule;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Following {
    #[default]
    Off,
    Idle,
    /// A change of the source runs. The shard's own time is put aside here.
    Replaying(LogTime),
}

impl Keyspace {
    pub(crate) fn is_following(&self) -> bool {
        self.following != Following::Off
    }

    /// Whether the running write is one of the source's.
    pub(crate) fn is_replaying_source(&self) -> bool {
        matches!(self.following, Following::Replaying(_))
    }

    pub(crate) fn set_following(&mut self, is_following: bool) {
        if self.is_following() && !is_following {
            self.remove_cordon_holders_checkpoints();
        }
        self.following = if is_following { Following::Idle } else { Following::Off };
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
        (self.following == Following::Idle).then(|| {
            self.following = Following::Replaying(self.now);
            std::mem::replace(&mut self.now, LogTime(0))
        })
    }

    pub(crate) fn end_source_changes(&mut self, now: Option<LogTime>) {
        if let Some(now) = now {
            (self.now, self.following) = (now, Following::Idle);
        }
    }

    /// Records events for the keys and fields that have become overdue after `since`. If they are too many to visit, the
    /// changes are incomplete instead.
    pub(super) fn report_overdue(&self, since: LogTime, changes: &mut AppliedKeyChanges) {
        if !self.follows(Rule::OverdueKeysAreReported) || self.now <= since {
            return;
        }
        let is_due = |due: &&StoredKeyValue| due.deadline() <= Some(self.now);
        let mut keys = self.deadlines.iter_from(&(since.0 + 1).to_be_bytes()).take_while(is_due);
        for due in keys.by_ref().take(limits::SCAN_VISITS_MAX) {
            changes.record_removal(due, KeyEffect::Expired, self.applied);
        }
        // The index has only the first deadline of each hash, which stays there once it has passed.
        let mut hashes = self.field_deadlines.iter().take_while(is_due);
        for due in hashes.by_ref().take(limits::SCAN_VISITS_MAX) {
            let hash = self.stored.get(due.sort_key()).expect("the index holds what is stored");
            if Some(since) < hash.as_unpacked().and_then(|it| it.last_passed_deadline(self.now)) {
                let effect = if hash.exists_at(self.now) { KeyEffect::UPDATED } else { KeyEffect::Expired };
                let operation = FIELD_EXPIRY.into();
                changes.events.push(KeyEvent { key: hash.to_key(), effect, operation, revision: self.applied });
            }
        }
        changes.is_incomplete |= keys.chain(hashes).next().is_some();
    }
}

impl KeyspaceWriteView<'_> {
    pub(crate) fn is_replaying_source(&self) -> bool {
        self.keyspace.is_replaying_source()
    }

    /// Returns the time that a write records as its own. In a replay, that is when it has arrived.
    pub(crate) fn time_of_arrival(&self) -> LogTime {
        match self.keyspace.following {
            Following::Replaying(now) if self.follows(Rule::ReplayRecordsArrivalTime) => now,
            Following::Replaying(_) | Following::Idle | Following::Off => self.now(),
        }
    }

    /// Drops the sessions, locks and idempotency records of the cluster's own clients, and wakes whoever waits for them.
    /// Since 0.6, the sessions' ephemeral keys go too: a cluster that hands over to its standby keeps its other keys.
    pub(crate) fn forget_clients(&mut self) {
        if self.follows(Rule::FollowingDropsEphemeralKeys) {
            self.set_event_name(SESSION_END);
            for key in self.keyspace.ephemeral_keys() {
                // The cordon has waited for the clients' commits. A later part must still find its keys as they were.
                if !self.keyspace.is_locked(key.as_bytes()) {
                    self.remove(&key);
                }
            }
        }
        self.changes.has_dropped_sessions |= 0 < self.keyspace.sessions.session_count();
        self.keyspace.sessions.clear();
        self.keyspace.idempotency = IdempotencyTable::default();
    }
}
