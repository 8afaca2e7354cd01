//! Hashes: fields with values and optional deadlines.
//!
//! Like an expired key, an expired field is absent at once and removed later, a bounded number per entry. So every
//! lookup passes the time. A hash whose fields have all expired does not exist.
//!
//! As in Redis, a hash keeps its fields in the order in which they were added, until it outgrows [`ORDERED_FIELDS_MAX`].

use smallvec::SmallVec;
use steadfast_codec::types::{LogTime, ReleaseVersion};

use super::map::{FieldMap, FieldPair, ORDERED_NAMES_MAX};
use super::sequence::SequenceItemRef;
use crate::rules::Rule;
use crate::values::zset::SortedSet;

/// The latest field deadline that Redis allows.
pub(crate) const FIELD_DEADLINE_MAX: LogTime = LogTime((1 << 46) - 1);

/// The indexes of a hash's stored fields, in the order in which they were added.
pub(super) type FieldOrder = SmallVec<u16, 16>;

/// Redis's default for `hash-max-listpack-entries`.
const ORDERED_FIELDS_MAX: usize = 512;
/// Its default for `hash-max-listpack-value`. It applies only beyond [`ORDERED_NAMES_MAX`] fields.
const SHORT_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hash {
    pub(super) fields: FieldMap,
    /// `None`: the hash has been large, or was created before release 0.4.
    order: Option<FieldOrder>,
    /// Expiring fields, scored by deadline. `None` if there are none, so few hashes pay for it.
    pub(super) deadlines: Option<Box<SortedSet>>,
}

/// Reinterprets a time's bits as a float, which preserves the order.
fn deadline_to_score(end: LogTime) -> f64 {
    f64::from_bits(end.0)
}

fn score_to_deadline(score: f64) -> LogTime {
    LogTime(score.to_bits())
}

impl Default for Hash {
    fn default() -> Self {
        Self::of(FieldMap::default(), Some(FieldOrder::new()))
    }
}

impl Hash {
    pub(super) fn of(fields: FieldMap, order: Option<FieldOrder>) -> Self {
        Self { fields, order, deadlines: None }
    }

    pub(super) fn order(&self) -> Option<&[u16]> {
        self.order.as_deref()
    }

    pub(crate) fn forget_order(&mut self) {
        self.order = None;
    }

    /// Forgets the order if `release` kept none for so many fields.
    pub(crate) fn limit_order_to(&mut self, release: ReleaseVersion) {
        if !Rule::LargerHashesKeepOrder.holds_in(release) && ORDERED_NAMES_MAX < self.len() {
            self.forget_order();
        }
    }

    /// Returns all stored fields, in the order in which clients get them.
    pub(crate) fn iter(&self) -> impl Iterator<Item = FieldPair<'_>> {
        let added = self.order().unwrap_or_default().iter().filter_map(|at| self.fields.get_at((*at).into()));
        added.chain(self.order.is_none().then(|| self.fields.iter()).into_iter().flatten())
    }

    /// Like [`FieldMap::scan`]. A page that has all fields has them in their order.
    pub(crate) fn scan(&self, cursor: u64, count: usize, bytes: usize) -> (Vec<FieldPair<'_>>, u64) {
        let count = if self.order.is_some() { self.len() } else { count };
        let (page, next) = self.fields.scan(cursor, count, bytes);
        (if self.order.is_some() && page.len() == self.len() { self.iter().collect() } else { page }, next)
    }

    /// Stores a field's value. Returns whether the field is new.
    fn store_field(&mut self, field: &[u8], value: &[u8]) -> bool {
        let is_new = self.fields.set(field, value);
        if self.order.is_some() && self.has_outgrown_order(field.len().max(value.len())) {
            self.order = None;
        }
        if let Some(order) = self.order.as_mut().filter(|_| is_new) {
            let at = u16::try_from(self.fields.index_of(field)).expect("the hash is small");
            order.iter_mut().for_each(|other| *other += u16::from(at <= *other));
            order.push(at);
        }
        is_new
    }

    /// An ordered hash is scanned and streamed whole, so it must stay small.
    fn has_outgrown_order(&self, stored_bytes: usize) -> bool {
        match self.len().saturating_sub(ORDERED_NAMES_MAX) {
            0 => false,
            1 => self.fields.iter().any(|pair| SHORT_BYTES_MAX < pair.name.len().max(pair.value.len())),
            _ => SHORT_BYTES_MAX < stored_bytes || ORDERED_FIELDS_MAX < self.len(),
        }
    }

    fn drop_field(&mut self, field: &[u8]) {
        if self.fields.remove(field)
            && let Some(order) = &mut self.order
        {
            let at = u16::try_from(self.fields.index_of(field)).expect("the hash is small");
            order.retain(|other| *other != at);
            order.iter_mut().for_each(|other| *other -= u16::from(at < *other));
        }
    }

    /// Returns the number of stored fields, including expired ones.
    pub(crate) fn len(&self) -> usize {
        self.fields.len()
    }

    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    pub(crate) fn fields(&self) -> &FieldMap {
        &self.fields
    }

    pub(crate) fn deadlines(&self) -> Option<&SortedSet> {
        self.deadlines.as_deref()
    }

    pub(crate) fn take_changed(&mut self) -> bool {
        self.fields.take_changed()
    }

    pub fn field_deadline(&self, field: &[u8]) -> Option<LogTime> {
        self.deadlines()?.score(field).map(score_to_deadline)
    }

    pub(crate) fn first_deadline(&self) -> Option<LogTime> {
        self.deadline_at_rank(0)
    }

    /// Returns the latest field deadline, if every field has one.
    pub(crate) fn last_deadline_if_all_expire(&self) -> Option<LogTime> {
        let ends = self.deadlines().filter(|ends| ends.len() == self.len())?;
        self.deadline_at_rank(ends.len() - 1)
    }

    fn deadline_at_rank(&self, rank: usize) -> Option<LogTime> {
        self.deadlines()?.range(rank..rank + 1).next().map(|it| score_to_deadline(it.score))
    }

    pub(crate) fn last_passed_deadline(&self, now: LogTime) -> Option<LogTime> {
        self.deadline_at_rank(self.count_expired(now).checked_sub(1)?)
    }

    pub(crate) fn count_expired(&self, now: LogTime) -> usize {
        self.deadlines().map_or(0, |ends| ends.count_below_score(deadline_to_score(now.min(FIELD_DEADLINE_MAX)), true))
    }

    /// Returns the value of an unexpired field.
    pub(crate) fn get(&self, field: &[u8], now: LogTime) -> Option<SequenceItemRef<'_>> {
        self.fields.get(field).filter(|_| self.field_deadline(field).is_none_or(|end| now < end))
    }

    /// Sets a field without a TTL. Returns whether it is new.
    pub(crate) fn set(&mut self, field: &[u8], value: &[u8], now: LogTime) -> bool {
        let is_new = self.set_keep_ttl(field, value, now);
        self.persist(field);
        is_new
    }

    /// Sets a field and keeps its TTL. Returns whether it is new.
    pub(crate) fn set_keep_ttl(&mut self, field: &[u8], value: &[u8], now: LogTime) -> bool {
        let has_ended = self.field_deadline(field).is_some_and(|end| end <= now);
        if has_ended {
            self.persist(field);
        }
        self.store_field(field, value) || has_ended
    }

    /// Adds a field as it was stored elsewhere. Returns whether it is new.
    pub(crate) fn restore_field(&mut self, field: &[u8], value: &[u8], end: Option<LogTime>) -> bool {
        let is_new = self.store_field(field, value);
        if let Some(end) = end {
            self.set_field_deadline(field, end);
        }
        is_new
    }

    pub(crate) fn set_field_deadline(&mut self, field: &[u8], end: LogTime) {
        self.deadlines.get_or_insert_default().set(field, deadline_to_score(end.min(FIELD_DEADLINE_MAX)));
        self.fields.mark_changed();
    }

    pub(super) fn shift_deadlines(&mut self, shift: impl Fn(LogTime) -> LogTime) {
        let Some(ends) = self.deadlines.take() else { return };
        for end in ends.range(0..ends.len()) {
            self.set_field_deadline(end.member.bytes(), shift(score_to_deadline(end.score)));
        }
    }

    /// Removes a field's TTL. Returns whether it had one.
    pub(crate) fn persist(&mut self, field: &[u8]) -> bool {
        let Some(ends) = &mut self.deadlines else { return false };
        let had_end = ends.remove(field);
        if ends.is_empty() {
            self.deadlines = None;
        }
        if had_end {
            self.fields.mark_changed();
        }
        had_end
    }

    /// Removes a field. Returns whether it existed.
    pub(crate) fn remove(&mut self, field: &[u8], now: LogTime) -> bool {
        let was_there = self.get(field, now).is_some();
        self.persist(field);
        self.drop_field(field);
        was_there
    }

    /// Removes up to `count_max` expired fields, in deadline order, and returns how many.
    pub(crate) fn remove_expired(&mut self, now: LogTime, count_max: usize) -> usize {
        let count = self.count_expired(now).min(count_max);
        let Some(mut ends) = self.deadlines.take_if(|_| 0 < count) else { return 0 };
        for ended in ends.range(0..count) {
            self.drop_field(ended.member.bytes());
        }
        ends.remove_ranks(0..count);
        self.deadlines = Some(ends).filter(|ends| !ends.is_empty());
        count
    }
}
