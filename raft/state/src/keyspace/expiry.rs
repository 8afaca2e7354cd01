//! The removal of keys and hash fields whose deadlines have passed.

use steadfast_codec::types::{LogTime, Revision};

use super::event::{FIELD_EXPIRY, KeyEffect, KeyEvent};
use super::stored::StoredKeyValue;
use super::{AppliedKeyChanges, Keyspace, UpdateOutcome};
use crate::rules::Rule;
use crate::values::hash::Hash;

impl Keyspace {
    /// Returns the earliest deadline of any stored key or hash field. It is in the past while expired ones await
    /// removal.
    pub(crate) fn next_deadline(&self) -> Option<LogTime> {
        let first = [self.deadlines.first(), self.field_deadlines.first()];
        first.into_iter().flatten().filter_map(StoredKeyValue::deadline).min()
    }

    /// Returns how many keys and fields [`Keyspace::advance_time_and_expire_keys`] would remove at most.
    pub(crate) fn estimate_expiry_work(&self, now: LogTime, count_max: u32) -> u64 {
        let is_due = |due: &StoredKeyValue| !due.exists_at(now) && !self.is_following();
        let fields = if self.field_deadlines.first().is_some_and(is_due) { count_max } else { 0 };
        let keys = if self.deadlines.first().is_some_and(is_due) {
            self.deadlines.iter().take(count_max as usize).take_while(|it| is_due(it)).count()
        } else {
            0
        };
        keys as u64 + u64::from(fields)
    }

    /// Advances the time, never backwards, and removes up to `count_max` expired keys, ordered by deadline and then by
    /// key, and as many expired fields. It stops at a locked key.
    pub fn advance_time_and_expire_keys(&mut self, now: LogTime, count_max: u32, changes: &mut AppliedKeyChanges) {
        let before = self.now;
        self.now = before.max(now);
        self.idempotency.remove_expired(self.now);
        if self.is_following() {
            return self.report_overdue(before, changes);
        }
        for _ in 0..count_max {
            match self.deadlines.first() {
                Some(stored) if !stored.exists_at(self.now) && !self.is_locked(stored.key()) => {
                    let stored = stored.clone();
                    let removed = self.remove(stored.sort_key()).expect("what has a deadline is stored");
                    changes.record_removal(&removed, KeyEffect::Expired, self.applied);
                    changes.defer_free_if_large(Some(removed));
                    changes.expired += 1;
                }
                Some(_) | None => break,
            }
        }
        self.expire_fields(usize::try_from(count_max).unwrap_or(usize::MAX), changes);
    }

    /// Removes up to `count_max` fields that have expired, one hash after the other.
    fn expire_fields(&mut self, mut count_max: usize, changes: &mut AppliedKeyChanges) {
        while 0 < count_max
            && let Some(due) = self.field_deadlines.first()
            && !due.exists_at(self.now)
            && !self.is_locked(due.key())
        {
            let (key, now) = (due.to_key(), self.now);
            let stored = self.stored.get(key.sort_key()).expect("the index holds what is stored");
            changes.keep_earlier_version(|| Some(stored));
            let (mut revision, owner) = (stored.revision(), stored.owner());
            if self.follows(Rule::FieldExpiryRaisesRevision) {
                // The key stays and its content changes: `WATCH` and ETags must tell.
                revision = Revision(self.applied.0 + 1);
                self.applied = revision;
            }
            if self.follows(Rule::FieldExpiryIsRecorded) {
                self.removals.record_field_expiry(key.sort_key(), revision);
            }
            let ended = self.update_collection_in_place(&key, revision, owner, |hash: &mut Hash| {
                Ok(hash.remove_expired(now, count_max))
            });
            let (count, outcome) = ended.expect("only hashes have fields");
            count_max -= count;
            changes.expired_fields += count as u64;
            let effect = if matches!(outcome, UpdateOutcome::Empty) {
                self.remove(key.sort_key());
                changes.expired += 1;
                KeyEffect::Expired
            } else {
                KeyEffect::UPDATED
            };
            let (operation, revision) = (FIELD_EXPIRY.into(), self.applied);
            changes.events.push(KeyEvent { key, effect, operation, revision });
        }
    }
}
