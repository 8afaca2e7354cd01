//! Consumer groups, which share the entries of a stream, and their pending (unacknowledged) entries.

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut};
use steadfast_codec::types::LogTime;

use super::id::{ID_BYTES, Id};
use crate::context::VisitBudget;
use crate::failure::Failure;
use crate::values::map::{put_text, text_at};
use crate::values::sequence::Item;
use crate::values::stream::{CONSUMER, GROUP, Head, PENDING, Stream, TAKEN};

/// A group.
#[derive(Clone, Copy, Debug)]
pub struct Group {
    pub(crate) number: u64,
    /// The last delivered id.
    pub last: Id,
    /// How many entries it has read since the stream began, if that is known.
    pub read: Option<u64>,
}

/// A member of a group.
#[derive(Clone, Copy, Debug)]
pub struct Consumer {
    /// The number by which its pending entries refer to it.
    pub number: u64,
    /// When it was last seen.
    pub seen: LogTime,
}

/// An entry that was delivered but not acknowledged.
#[derive(Clone, Copy, Debug)]
pub struct Pending {
    /// The number of that consumer.
    pub consumer: u64,
    /// The last delivery time.
    pub delivered_at: LogTime,
    /// The delivery count.
    pub times: u64,
}

impl Group {
    /// What stands for an unknown number of entries.
    const UNKNOWN: u64 = u64::MAX;

    fn of(mut value: &[u8]) -> Self {
        let (number, last) = (value.get_u64(), Id::of(value));
        value.advance(ID_BYTES);
        let read = Some(value.get_u64()).filter(|read| *read != Self::UNKNOWN);
        Self { number, last, read }
    }
}

impl Consumer {
    fn of(mut value: &[u8]) -> Self {
        Self { number: value.get_u64(), seen: LogTime(value.get_u64()) }
    }
}

impl Pending {
    pub(crate) fn of(mut value: &[u8]) -> Self {
        Self {
            consumer: value.get_u64(),
            delivered_at: LogTime(value.get_u64()),
            times: value.get_u64(),
        }
    }
}

/// Returns the prefix of a record that is keyed by name.
fn named(kind: u8, of: &[u8], name: &[u8]) -> Vec<u8> {
    let mut place = [&[kind], of].concat();
    put_text(&mut place, name);
    place
}

/// Returns the prefix of records that are keyed by number.
fn numbered(kind: u8, number: u64) -> [u8; 9] {
    let mut place = [kind; 9];
    place[1..].copy_from_slice(&number.to_be_bytes());
    place
}

/// Returns the name in a record, and its data.
fn named_in(record: Item<'_>, at: usize) -> (Item<'_>, &[u8]) {
    let name = text_at(record.bytes(), at);
    let value = &record.bytes()[name.end..];
    (record.part(name), value)
}

impl Stream {
    /// Returns a group.
    pub fn group(&self, name: &[u8]) -> Option<Group> {
        let place = named(GROUP, &[], name);
        self.0.find(&place).1.map(|record| Group::of(&record.bytes()[place.len()..]))
    }

    /// Returns all groups with their names, in name order.
    pub fn groups(&self) -> Vec<(Item<'_>, Group)> {
        let records = self.0.range(self.with(&[GROUP]));
        let groups = records.map(|record| named_in(record, 1));
        let mut groups: Vec<_> = groups.map(|(name, value)| (name, Group::of(value))).collect();
        groups.sort_unstable_by_key(|(name, _)| name.bytes());
        groups
    }

    /// Creates a group. The name must be unused.
    pub fn add_group(&mut self, name: &[u8], last: Id, read: Option<u64>) -> Group {
        let group = Group { number: self.next_number(), last, read };
        self.set_group(name, group);
        group
    }

    pub(crate) fn set_group(&mut self, name: &[u8], group: Group) {
        let mut record = named(GROUP, &[], name);
        let place = record.len();
        record.put_u64(group.number);
        record.put_slice(&group.last.to_bytes());
        record.put_u64(group.read.unwrap_or(Group::UNKNOWN));
        self.0.settle(&record, place);
    }

    /// Removes a group with all that it has.
    pub(crate) fn remove_group(&mut self, name: &[u8], group: Group) {
        let consumers: Vec<_> = self.consumers(group).into_iter().map(|(_, it)| it).collect();
        for consumer in consumers {
            self.0.remove(self.with(&numbered(TAKEN, consumer.number)));
        }
        self.0.remove(self.with(&numbered(PENDING, group.number)));
        self.0.remove(self.with(&numbered(CONSUMER, group.number)));
        self.0.remove(self.with(&named(GROUP, &[], name)));
    }

    /// Returns a member of a group.
    pub fn consumer(&self, group: Group, name: &[u8]) -> Option<Consumer> {
        let place = named(CONSUMER, &group.number.to_be_bytes(), name);
        self.0.find(&place).1.map(|record| Consumer::of(&record.bytes()[place.len()..]))
    }

    /// Returns all consumers of a group with their names, in name order.
    pub fn consumers(&self, group: Group) -> Vec<(Item<'_>, Consumer)> {
        let records = self.0.range(self.with(&numbered(CONSUMER, group.number)));
        let consumers = records.map(|record| named_in(record, 9));
        let mut all: Vec<_> = consumers.map(|(name, it)| (name, Consumer::of(it))).collect();
        all.sort_unstable_by_key(|(name, _)| name.bytes());
        all
    }

    /// Records a consumer's activity, and creates it if it is new.
    pub fn see(&mut self, group: Group, name: &[u8], seen: LogTime) -> Consumer {
        let known = self.consumer(group, name).map(|it| it.number);
        let number = known.unwrap_or_else(|| self.next_number());
        let mut record = named(CONSUMER, &group.number.to_be_bytes(), name);
        let place = record.len();
        record.put_u64(number);
        record.put_u64(seen.0);
        self.0.settle(&record, place);
        Consumer { number, seen }
    }

    /// Removes a consumer and its pending entries. Returns their number.
    pub(crate) fn remove_consumer(
        &mut self,
        group: Group,
        name: &[u8],
        mut visits: VisitBudget<'_>,
    ) -> Result<usize, Failure> {
        let Some(consumer) = self.consumer(group, name) else { return Ok(0) };
        let places = self.taken_by(consumer, &(Id::ZERO..=Id::MAX));
        visits.take(places.len())?;
        let ids: Vec<_> = self.taken(places.clone()).collect();
        self.0.remove(places);
        for id in &ids {
            self.0.remove(
                self.with(&[&numbered(PENDING, group.number), &id.to_bytes()[..]].concat()),
            );
        }
        self.0.remove(self.with(&named(CONSUMER, &group.number.to_be_bytes(), name)));
        Ok(ids.len())
    }

    /// Returns a pending entry of the group.
    pub(crate) fn pending_entry(&self, group: Group, id: Id) -> Option<Pending> {
        let place = [&numbered(PENDING, group.number), &id.to_bytes()[..]].concat();
        self.0.find(&place).1.map(|record| Pending::of(&record.bytes()[place.len()..]))
    }

    /// Returns the positions of the group's pending entries with these ids.
    pub fn pending(&self, group: Group, ids: &RangeInclusive<Id>) -> Range<usize> {
        self.places(&numbered(PENDING, group.number), ids)
    }

    /// Returns what [`Stream::pending`] found.
    pub fn all_pending(
        &self,
        places: Range<usize>,
    ) -> impl ExactSizeIterator<Item = (Id, Pending)> {
        self.0.range(places).map(|record| {
            let bytes = &record.bytes()[9..];
            (Id::of(bytes), Pending::of(&bytes[ID_BYTES..]))
        })
    }

    /// Returns the positions of a consumer's pending entries with these ids.
    pub fn taken_by(&self, consumer: Consumer, ids: &RangeInclusive<Id>) -> Range<usize> {
        self.places(&numbered(TAKEN, consumer.number), ids)
    }

    /// Returns what [`Stream::taken_by`] found.
    pub fn taken(&self, places: Range<usize>) -> impl ExactSizeIterator<Item = Id> {
        self.0.range(places).map(|record| Id::of(&record.bytes()[9..]))
    }

    /// Assigns an entry to a consumer, replacing any previous owner.
    pub fn give(&mut self, group: Group, id: Id, pending: Pending) {
        let taken = |consumer| [&numbered(TAKEN, consumer), &id.to_bytes()[..]].concat();
        let before = self.pending_entry(group, id).map(|it| it.consumer);
        if before != Some(pending.consumer) {
            if let Some(before) = before {
                self.0.remove(self.with(&taken(before)));
            }
            self.0.add(&taken(pending.consumer));
        }
        let mut record = [&numbered(PENDING, group.number), &id.to_bytes()[..]].concat();
        let place = record.len();
        record.put_u64(pending.consumer);
        record.put_u64(pending.delivered_at.0);
        record.put_u64(pending.times);
        self.0.settle(&record, place);
    }

    /// Acknowledges an entry. Returns whether it was pending.
    pub(crate) fn acknowledge(&mut self, group: Group, id: Id) -> bool {
        let Some(pending) = self.pending_entry(group, id) else { return false };
        for number in [numbered(PENDING, group.number), numbered(TAKEN, pending.consumer)] {
            self.0.remove(self.with(&[&number, &id.to_bytes()[..]].concat()));
        }
        true
    }

    /// Inserts or replaces the record of a group or a consumer.
    pub(crate) fn settle_named(&mut self, record: &[u8]) {
        let name = text_at(record, if record[0] == GROUP { 1 } else { 9 });
        self.0.settle(record, name.end);
    }

    fn next_number(&mut self) -> u64 {
        let head = self.head();
        let numbers = head.numbers.saturating_add(1);
        self.set_head(&Head { numbers, ..head });
        numbers
    }

    /// Returns how many entries were ever added up to this one, unless deletions make that unknown.
    pub fn read_upto(&self, id: Id) -> Option<u64> {
        let (head, len) = (self.head(), self.len() as u64);
        if head.added == 0 {
            return Some(0);
        }
        if len == 0 && id <= head.last || id == head.last {
            return Some(head.added);
        }
        let first = self.first().map_or(Id::ZERO, |it| it.id);
        let is_whole = head.deleted == Id::ZERO || head.deleted < first;
        let gone = head.added.saturating_sub(len);
        match id {
            _ if head.last < id || !is_whole => None,
            id if id < first => Some(gone),
            id if id == first => Some(gone.saturating_add(1)),
            _ => None,
        }
    }

    /// Whether entries after this one were deleted, other than the oldest.
    pub(crate) fn has_gaps(&self, from: Id) -> bool {
        let deleted = self.head().deleted;
        !self.is_empty() && deleted != Id::ZERO && from <= deleted
    }

    /// Returns how many entries a group has yet to read, if Redis's method can compute that.
    pub(crate) fn lag(&self, group: Group) -> Option<u64> {
        let added = self.head().added;
        let read = group.read.filter(|_| !self.has_gaps(group.last));
        let read = read.or_else(|| self.read_upto(group.last));
        if added == 0 { Some(0) } else { read.map(|read| added.saturating_sub(read)) }
    }
}
