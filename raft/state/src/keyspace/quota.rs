//! Writes that exceed a limit of a namespace are undone.
//!
//! A write is applied first and checked afterwards, so no operation has to predict its size. Operations store only
//! under the keys that they declare: putting those back undoes the write. A write that grows nothing always passes, so
//! a namespace that is over a lowered limit can shrink.

use std::collections::BTreeMap;

use steadfast_codec::types::{Key, Slot};

use super::charge::Charge;
use super::undo::Savepoint;
use super::{AppliedKeyChanges, Keyspace};
use crate::entry::namespace::{NamespaceLimit, NamespaceViolation};
use crate::failure::QuotaNeed;
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::usage::{KeyTotals, StoredTotals};
use crate::rules::Rule;

#[derive(Default)]
struct NamespaceDelta<'a> {
    /// The name of one of the written keys.
    key: &'a [u8],
    written: KeyTotals,
    /// What was removed and what was written, without the charge for deadlines: a full namespace takes `EXPIRE`.
    bare: [KeyTotals; 2],
    /// The written bytes that the policy may not evict, without and with the charge for deadlines.
    kept_bytes: [u64; 2],
}

impl Keyspace {
    /// Returns a savepoint for a write of `keys`. `None`: no limit of a namespace applies to them.
    pub(crate) fn savepoint_for_limits(
        &self,
        keys: impl FnOnce() -> Vec<Key>,
        changes: &AppliedKeyChanges,
    ) -> Option<Savepoint> {
        if self.namespaces.is_empty() || self.is_replaying || self.is_following() {
            return None;
        }
        let keys = keys();
        let mut namespaces = keys.iter().filter_map(|key| self.namespaces.for_key(key.sort_key()));
        let is_limited = namespaces.any(|it| it.quota_bytes.or(it.value_bytes_max).is_some());
        is_limited.then(|| {
            let mut savepoint = self.savepoint(changes);
            keys.iter().for_each(|key| savepoint.undo.save(self, key));
            savepoint
        })
    }

    /// Undoes the write since `checkpoint` if it exceeds a limit of a namespace.
    pub(crate) fn roll_back_if_over_limits(
        &mut self,
        checkpoint: Option<Savepoint>,
        changes: &mut AppliedKeyChanges,
    ) -> Result<(), NamespaceViolation> {
        let Some(checkpoint) = checkpoint else { return Ok(()) };
        let Some(violation) = self.find_violation(&checkpoint) else { return Ok(()) };
        self.roll_back_to(checkpoint, changes);
        Err(violation)
    }

    fn find_violation(&self, checkpoint: &Savepoint) -> Option<NamespaceViolation> {
        let settings = self.namespaces.settings();
        let violation = |index: usize, limit, bytes_max| NamespaceViolation {
            limit,
            bytes_max,
            namespace: settings.list()[index].name.clone(),
            need: None,
        };
        let counts = |stored: &StoredKeyValue| {
            stored.is_unexpired_at(self.now)
                && (self.follows(Rule::MissLeasesCountAgainstQuota) || !stored.is_miss_lease())
        };
        let mut deltas = BTreeMap::<usize, NamespaceDelta<'_>>::new();
        for (key, before) in &checkpoint.undo.stored {
            let Ok(index) = settings.binary_search_by_key_prefix(key) else { continue };
            let [before, after] = [before.as_ref(), self.stored.get(key)].map(|stored| stored.filter(|it| counts(it)));
            // Memcached's `touch` changes a deadline, but no revision.
            let version = |stored: &StoredKeyValue| (stored.revision(), stored.deadline());
            if before.map(version) == after.map(version) {
                continue;
            }
            if let Some(bytes_max) = settings.list()[index].value_bytes_max
                && bytes_max.max(value_bytes(before)) < value_bytes(after)
            {
                return Some(violation(index, NamespaceLimit::ValueSize, bytes_max));
            }
            let delta = deltas.entry(index).or_default();
            delta.key = after.map_or(delta.key, StoredKeyValue::key);
            let totals = |stored: Option<&StoredKeyValue>, charge: fn(&StoredKeyValue) -> Charge| {
                stored.map(|it| StoredTotals::for_key_charged(it, charge(it))).unwrap_or_default().under(self.release)
            };
            delta.written = delta.written + totals(after, Charge::of);
            let scope = settings.list()[index].eviction_policy_at_quota().scope();
            let is_kept = |it: &StoredKeyValue| !it.is_in_scope(scope) || self.is_about_to_be_owned(it);
            let kept = after.filter(|it| settings.pinned_share_index(index).is_some() && is_kept(it));
            if kept.is_some() {
                delta.kept_bytes[0] += totals(kept, Charge::without_deadline).bytes;
                delta.kept_bytes[1] += totals(kept, Charge::of).bytes;
            }
            for (sum, stored) in delta.bare.iter_mut().zip([before, after]) {
                *sum = *sum + totals(stored, Charge::without_deadline);
            }
        }
        deltas.into_iter().find_map(|(index, delta)| {
            let NamespaceDelta { key, written, bare: [before, after], kept_bytes: [bare_kept, kept] } = delta;
            let (namespace, usage) = (&settings.list()[index], self.namespaces.usage(index));
            let quota = namespace.quota_bytes?;
            let scope = namespace.eviction_policy_at_quota().scope();
            let pinned = |usage: KeyTotals| usage.bytes - usage.in_scope(scope).bytes;
            let pinned_share = settings.pinned_share_index(index).and_then(|it| settings.share_bytes(it));
            let (quota, grows, added_bytes, lends) = match pinned_share.filter(|_| 0 < kept) {
                // Other keys are evicted to make room for these, in any shard.
                Some(share) => (share, pinned(before) < bare_kept, kept, true),
                None => {
                    let grows = before.bytes < after.bytes || pinned(before) < pinned(after);
                    // A loan for pinned keys raises the other share only with the next pass.
                    (quota.max(pinned_share.unwrap_or(0)), grows, written.bytes, namespace.lends())
                }
            };
            let share_bytes = pinned(usage - written) + added_bytes;
            (grows && quota < share_bytes).then(|| {
                // Only batches tell a shard the release, but shares for pinned keys imply it.
                let may_borrow = lends && (self.follows(Rule::QuotaNeeds) || settings.has_pinned_shares());
                let need = may_borrow.then(|| QuotaNeed { slot: Slot::for_key_bytes(key), share_bytes });
                NamespaceViolation { need, ..violation(index, NamespaceLimit::Quota, quota) }
            })
        })
    }
}

fn value_bytes(stored: Option<&StoredKeyValue>) -> u64 {
    stored.filter(|it| !it.is_miss_lease()).map_or(0, StoredKeyValue::value_bytes)
}
