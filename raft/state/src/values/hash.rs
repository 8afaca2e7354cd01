//! Hashes: fields with values and optional deadlines.
//!
//! Like an expired key, an expired field is absent at once and removed later, a bounded number per entry. So every
//! lookup passes the time. A hash whose fields have all expired does not exist.

use steadfast_codec::types::LogTime;

use super::map::Map;
use super::sequence::Item;
use crate::values::zset::SortedSet;

/// The latest field deadline that Redis allows.
pub const END_MAX: LogTime = LogTime((1 << 46) - 1);

/// Fields with their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hash {
    pub(crate) fields: Map,
    /// Expiring fields, scored by deadline. `None` if there are none, so few hashes pay for it.
    ends: Option<Box<SortedSet>>,
}

/// Reinterprets a time's bits as a float, which preserves the order.
fn score(end: LogTime) -> f64 {
    f64::from_bits(end.0)
}

fn time(score: f64) -> LogTime {
    LogTime(score.to_bits())
}

impl Hash {
    /// Returns the number of stored fields, including expired ones.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Whether none is stored.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Returns all that are stored.
    pub fn fields(&self) -> &Map {
        &self.fields
    }

    /// Returns the expiring fields, if there are any.
    pub fn ends(&self) -> Option<&SortedSet> {
        self.ends.as_deref()
    }

    /// Returns and clears the changed flag.
    pub fn take_changed(&mut self) -> bool {
        self.fields.take_changed()
    }

    /// Returns a field's deadline, if it has one.
    pub fn end(&self, field: &[u8]) -> Option<LogTime> {
        self.ends()?.score(field).map(time)
    }

    /// Returns the earliest field deadline.
    pub fn first_end(&self) -> Option<LogTime> {
        self.end_at(0)
    }

    /// Returns the latest field deadline, if every field has one.
    pub fn last_end(&self) -> Option<LogTime> {
        let ends = self.ends().filter(|ends| ends.len() == self.len())?;
        self.end_at(ends.len() - 1)
    }

    fn end_at(&self, rank: usize) -> Option<LogTime> {
        self.ends()?.range(rank..rank + 1).next().map(|it| time(it.score))
    }

    /// Returns the latest field deadline that has passed.
    pub fn latest_ended(&self, now: LogTime) -> Option<LogTime> {
        self.end_at(self.ended(now).checked_sub(1)?)
    }

    /// Returns how many fields have expired.
    pub fn ended(&self, now: LogTime) -> usize {
        self.ends().map_or(0, |ends| ends.ranks_below(score(now.min(END_MAX)), true))
    }

    /// Returns the value of an unexpired field.
    pub fn get(&self, field: &[u8], now: LogTime) -> Option<Item<'_>> {
        self.fields.get(field).filter(|_| self.end(field).is_none_or(|end| now < end))
    }

    /// Sets a field without a TTL. Returns whether it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8], now: LogTime) -> bool {
        let is_new = self.keep(field, value, now);
        self.persist(field);
        is_new
    }

    /// Sets a field and keeps its TTL. Returns whether it is new.
    pub fn keep(&mut self, field: &[u8], value: &[u8], now: LogTime) -> bool {
        let has_ended = self.end(field).is_some_and(|end| end <= now);
        if has_ended {
            self.persist(field);
        }
        self.fields.set(field, value) || has_ended
    }

    /// Adds a field as it was stored elsewhere. Returns whether it is new.
    pub fn add(&mut self, field: &[u8], value: &[u8], end: Option<LogTime>) -> bool {
        let is_new = self.fields.set(field, value);
        if let Some(end) = end {
            self.set_end(field, end);
        }
        is_new
    }

    /// Sets the deadline of an existing field.
    pub fn set_end(&mut self, field: &[u8], end: LogTime) {
        self.ends.get_or_insert_default().set(field, score(end.min(END_MAX)));
        self.fields.touch();
    }

    /// Removes a field's TTL. Returns whether it had one.
    pub fn persist(&mut self, field: &[u8]) -> bool {
        let Some(ends) = &mut self.ends else { return false };
        let had_end = ends.remove(field);
        if ends.is_empty() {
            self.ends = None;
        }
        if had_end {
            self.fields.touch();
        }
        had_end
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, field: &[u8], now: LogTime) -> bool {
        let was_there = self.get(field, now).is_some();
        self.persist(field);
        self.fields.remove(field);
        was_there
    }

    /// Removes up to `count_max` expired fields, in deadline order, and returns how many.
    pub fn take_ended(&mut self, now: LogTime, count_max: usize) -> usize {
        let count = self.ended(now).min(count_max);
        let Some(ends) = self.ends.as_mut().filter(|_| 0 < count) else { return 0 };
        for ended in ends.range(0..count) {
            self.fields.remove(ended.member.bytes());
        }
        ends.remove_ranks(0..count);
        if ends.is_empty() {
            self.ends = None;
        }
        count
    }
}
