//! Consumer groups, which share the entries of a stream, and their pending (unacknowledged) entries.

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut};
use steadfast_codec::limits::POLL_PERIOD_MS;
use steadfast_codec::types::{LogTime, ReleaseVersion};

use super::id::{ID_BYTES, StreamEntryId};
use crate::context::ItemVisitBudget;
use crate::failure::Failure;
use crate::rules::Rule;
use crate::values::map::{length_prefixed_range, put_length_prefixed};
use crate::values::sequence::SequenceItemRef;
use crate::values::stream::{CONSUMER, CONSUMER_PENDING, GROUP, PENDING, Stream, StreamMetadata};

/// The delivery time of a pending entry that its consumer gave back, so that it is idle enough for any claim.
pub(crate) const NEVER: LogTime = LogTime(0);

/// Set in a consumer's stored time until its first delivery, since 0.6. So the record keeps the length that earlier
/// releases expect in a backup.
const AWAITS_FIRST_DELIVERY: u64 = 1 << 63;

/// The lowest bits of a consumer's stored time, which last until the year 2109. Its periods of empty reads lie above
/// them, so recording those takes no memory, and a release that shifts the whole number keeps them.
const TIME_BITS: u32 = 42;
const TIME_MASK: u64 = (1 << TIME_BITS) - 1;
/// These periods make 121 days.
const POLL_PERIODS_MAX: u64 = (AWAITS_FIRST_DELIVERY >> TIME_BITS) - 1;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ConsumerGroup {
    pub(crate) number: u64,
    pub last_delivered: StreamEntryId,
    /// How many entries the group has read since the stream began, if that is known.
    pub entries_read: Option<u64>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StreamConsumer {
    /// The number by which the consumer's pending entries refer to it.
    pub number: u64,
    /// When it was created, or last got an entry or read its pending ones.
    pub active_at: LogTime,
    /// The whole periods from then to its last read or claim that found nothing.
    poll_periods: u64,
    /// Whether the consumer is known never to have got an entry.
    pub awaits_first_delivery: bool,
}

/// An entry that was delivered but not acknowledged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingEntry {
    /// The number of the consumer that the entry was delivered to.
    pub consumer: u64,
    pub delivered_at: LogTime,
    pub delivery_count: u64,
}

impl ConsumerGroup {
    const ENTRIES_READ_UNKNOWN: u64 = u64::MAX;

    fn decode(mut value: &[u8]) -> Self {
        let (number, last_delivered) = (value.get_u64(), StreamEntryId::decode_leading_bytes(value));
        value.advance(ID_BYTES);
        let entries_read = Some(value.get_u64()).filter(|entries_read| *entries_read != Self::ENTRIES_READ_UNKNOWN);
        Self { number, last_delivered, entries_read }
    }
}

impl StreamConsumer {
    fn decode(mut value: &[u8]) -> Self {
        let (number, time) = (value.get_u64(), value.get_u64());
        let awaits_first_delivery = time & AWAITS_FIRST_DELIVERY != 0;
        let poll_periods = (time >> TIME_BITS) & POLL_PERIODS_MAX;
        Self { number, active_at: LogTime(time & TIME_MASK), poll_periods, awaits_first_delivery }
    }

    /// Returns when the consumer last read or claimed. If it found nothing, that is early by less than a period.
    pub(crate) fn seen_at(self) -> LogTime {
        LogTime(self.active_at.0.saturating_add(self.poll_periods * POLL_PERIOD_MS))
    }

    /// Returns the consumer after a read or a claim that has found nothing. `None`: its record stays as it is.
    pub(crate) fn after_empty_poll(self, now: LogTime) -> Option<Self> {
        let periods = now.0.saturating_sub(self.active_at.0) / POLL_PERIOD_MS;
        let poll_periods = periods.min(POLL_PERIODS_MAX);
        // Once the count is full, the time from which it counts moves on.
        let active_at = LogTime(self.active_at.0 + (periods - poll_periods) * POLL_PERIOD_MS);
        (self.poll_periods < periods && self.active_at != NEVER).then_some(Self { active_at, poll_periods, ..self })
    }
}

impl PendingEntry {
    pub(crate) fn decode(mut value: &[u8]) -> Self {
        Self { consumer: value.get_u64(), delivered_at: LogTime(value.get_u64()), delivery_count: value.get_u64() }
    }
}

/// Returns the prefix of a record that is keyed by name.
fn encode_named_record_key(kind: u8, of: &[u8], name: &[u8]) -> Vec<u8> {
    let mut place = [&[kind], of].concat();
    put_length_prefixed(&mut place, name);
    place
}

/// Returns the prefix of records that are keyed by number.
fn number_prefix(kind: u8, number: u64) -> [u8; 9] {
    let mut place = [kind; 9];
    place[1..].copy_from_slice(&number.to_be_bytes());
    place
}

fn split_named_record(record: SequenceItemRef<'_>, at: usize) -> (SequenceItemRef<'_>, &[u8]) {
    let name = length_prefixed_range(record.bytes(), at);
    let value = &record.bytes()[name.end..];
    (record.slice(name), value)
}

impl Stream {
    pub(crate) fn group(&self, name: &[u8]) -> Option<ConsumerGroup> {
        let place = encode_named_record_key(GROUP, &[], name);
        self.0.find(&place).map(|record| ConsumerGroup::decode(&record.bytes()[place.len()..]))
    }

    /// Returns all groups with their names, in name order.
    pub(crate) fn groups(&self) -> Vec<(SequenceItemRef<'_>, ConsumerGroup)> {
        let records = self.0.range(self.prefix_range(&[GROUP]));
        let groups = records.map(|record| split_named_record(record, 1));
        let mut groups: Vec<_> = groups.map(|(name, value)| (name, ConsumerGroup::decode(value))).collect();
        groups.sort_unstable_by_key(|(name, _)| name.bytes());
        groups
    }

    /// Creates a group. The name must be unused.
    pub(crate) fn add_group(
        &mut self,
        name: &[u8],
        last_delivered: StreamEntryId,
        entries_read: Option<u64>,
    ) -> ConsumerGroup {
        let group = ConsumerGroup { number: self.allocate_group_or_consumer_id(), last_delivered, entries_read };
        self.set_group(name, group);
        group
    }

    pub(crate) fn set_group(&mut self, name: &[u8], group: ConsumerGroup) {
        let mut record = encode_named_record_key(GROUP, &[], name);
        let place = record.len();
        record.put_u64(group.number);
        record.put_slice(&group.last_delivered.to_bytes());
        record.put_u64(group.entries_read.unwrap_or(ConsumerGroup::ENTRIES_READ_UNKNOWN));
        self.0.upsert_sorted(&record, place);
    }

    /// Removes a group with its consumers and pending entries.
    pub(crate) fn remove_group(&mut self, name: &[u8], group: ConsumerGroup) {
        let consumers: Vec<_> = self.consumers(group).into_iter().map(|(_, it)| it).collect();
        for consumer in consumers {
            self.0.remove(self.prefix_range(&number_prefix(CONSUMER_PENDING, consumer.number)));
        }
        self.0.remove(self.prefix_range(&number_prefix(PENDING, group.number)));
        self.0.remove(self.prefix_range(&number_prefix(CONSUMER, group.number)));
        self.0.remove(self.prefix_range(&encode_named_record_key(GROUP, &[], name)));
    }

    pub(crate) fn consumer(&self, group: ConsumerGroup, name: &[u8]) -> Option<StreamConsumer> {
        let place = encode_named_record_key(CONSUMER, &group.number.to_be_bytes(), name);
        self.0.find(&place).map(|record| StreamConsumer::decode(&record.bytes()[place.len()..]))
    }

    /// Returns all consumers of a group with their names, in name order.
    pub(crate) fn consumers(&self, group: ConsumerGroup) -> Vec<(SequenceItemRef<'_>, StreamConsumer)> {
        let records = self.0.range(self.prefix_range(&number_prefix(CONSUMER, group.number)));
        let consumers = records.map(|record| split_named_record(record, 9));
        let mut all: Vec<_> = consumers.map(|(name, it)| (name, StreamConsumer::decode(it))).collect();
        all.sort_unstable_by_key(|(name, _)| name.bytes());
        all
    }

    /// Returns the consumers that clients have created in a group: all but the nameless holder of entries given back.
    pub(crate) fn listed_consumers(&self, group: ConsumerGroup) -> Vec<(SequenceItemRef<'_>, StreamConsumer)> {
        let mut all = self.consumers(group);
        all.retain(|(name, consumer)| !name.bytes().is_empty() || consumer.seen_at() != NEVER);
        all
    }

    /// Returns the consumer that holds the entries which others gave back: it has no name, and was never seen. So every
    /// pending entry has a consumer, as dumps and exports need.
    pub(crate) fn holder_of_released(&mut self, group: ConsumerGroup) -> StreamConsumer {
        self.consumer(group, b"").unwrap_or_else(|| self.touch_consumer(group, b"", NEVER))
    }

    /// Records a delivery to a consumer, and creates it if it is new.
    pub(crate) fn touch_consumer(&mut self, group: ConsumerGroup, name: &[u8], seen_at: LogTime) -> StreamConsumer {
        self.put_consumer(group, name, seen_at, false)
    }

    /// Records that a consumer was seen without getting a new entry, and creates it if it is new.
    pub(crate) fn touch_consumer_without_delivery(
        &mut self,
        group: ConsumerGroup,
        name: &[u8],
        seen_at: LogTime,
        release: ReleaseVersion,
    ) -> StreamConsumer {
        let awaits_first_delivery = self.consumer(group, name).is_none_or(|it| it.awaits_first_delivery);
        self.put_consumer(group, name, seen_at, awaits_first_delivery && Rule::PollsAreRecorded.holds_in(release))
    }

    fn put_consumer(
        &mut self,
        group: ConsumerGroup,
        name: &[u8],
        seen_at: LogTime,
        awaits_first_delivery: bool,
    ) -> StreamConsumer {
        let known = self.consumer(group, name).map(|it| it.number);
        let number = known.unwrap_or_else(|| self.allocate_group_or_consumer_id());
        let consumer = StreamConsumer { number, active_at: seen_at, poll_periods: 0, awaits_first_delivery };
        self.set_consumer(group, name, consumer);
        consumer
    }

    pub(crate) fn set_consumer(&mut self, group: ConsumerGroup, name: &[u8], consumer: StreamConsumer) {
        let mut record = encode_named_record_key(CONSUMER, &group.number.to_be_bytes(), name);
        let place = record.len();
        let mark = if consumer.awaits_first_delivery { AWAITS_FIRST_DELIVERY } else { 0 };
        record.put_u64(consumer.number);
        record.put_u64(mark | (consumer.poll_periods << TIME_BITS) | consumer.active_at.0);
        self.0.upsert_sorted(&record, place);
    }

    /// Removes a consumer and its pending entries. Returns their number.
    pub(crate) fn remove_consumer(
        &mut self,
        group: ConsumerGroup,
        name: &[u8],
        mut visits: ItemVisitBudget<'_>,
    ) -> Result<usize, Failure> {
        let Some(consumer) = self.consumer(group, name) else { return Ok(0) };
        let places = self.consumer_pending_range(consumer, &(StreamEntryId::ZERO..=StreamEntryId::MAX));
        visits.charge(places.len())?;
        let ids: Vec<_> = self.consumer_pending_ids(places.clone()).collect();
        self.0.remove(places);
        for id in &ids {
            self.0.remove(self.prefix_range(&[&number_prefix(PENDING, group.number), &id.to_bytes()[..]].concat()));
        }
        self.0.remove(self.prefix_range(&encode_named_record_key(CONSUMER, &group.number.to_be_bytes(), name)));
        Ok(ids.len())
    }

    pub(crate) fn pending_entry(&self, group: ConsumerGroup, id: StreamEntryId) -> Option<PendingEntry> {
        let place = [&number_prefix(PENDING, group.number), &id.to_bytes()[..]].concat();
        self.0.find(&place).map(|record| PendingEntry::decode(&record.bytes()[place.len()..]))
    }

    /// Returns the positions of the group's pending entries with these ids.
    pub(crate) fn pending_range(&self, group: ConsumerGroup, ids: &RangeInclusive<StreamEntryId>) -> Range<usize> {
        self.prefix_id_range(&number_prefix(PENDING, group.number), ids)
    }

    pub(crate) fn pending_entries(
        &self,
        places: Range<usize>,
    ) -> impl ExactSizeIterator<Item = (StreamEntryId, PendingEntry)> {
        self.0.range(places).map(|record| {
            let bytes = &record.bytes()[9..];
            (StreamEntryId::decode_leading_bytes(bytes), PendingEntry::decode(&bytes[ID_BYTES..]))
        })
    }

    /// Returns the positions of a consumer's pending entries with these ids.
    pub(crate) fn consumer_pending_range(
        &self,
        consumer: StreamConsumer,
        ids: &RangeInclusive<StreamEntryId>,
    ) -> Range<usize> {
        self.prefix_id_range(&number_prefix(CONSUMER_PENDING, consumer.number), ids)
    }

    pub(crate) fn consumer_pending_ids(&self, places: Range<usize>) -> impl ExactSizeIterator<Item = StreamEntryId> {
        self.0.range(places).map(|record| StreamEntryId::decode_leading_bytes(&record.bytes()[9..]))
    }

    /// Replaces the times at which consumers were seen and entries delivered.
    pub(crate) fn shift_delivery_times(&mut self, shift: impl Fn(LogTime) -> LogTime) {
        let shift = |time| if time == NEVER { NEVER } else { shift(time) };
        let before = self.clone();
        for (_, group) in before.groups() {
            for (name, consumer) in before.consumers(group) {
                let shifted = StreamConsumer { active_at: shift(consumer.active_at), ..consumer };
                self.set_consumer(group, name.bytes(), shifted);
            }
            for (id, pending) in before.pending_entries(before.prefix_range(&number_prefix(PENDING, group.number))) {
                self.assign_pending(group, id, PendingEntry { delivered_at: shift(pending.delivered_at), ..pending });
            }
        }
    }

    /// Assigns an entry to a consumer, replacing any previous owner.
    pub(crate) fn assign_pending(&mut self, group: ConsumerGroup, id: StreamEntryId, pending: PendingEntry) {
        let taken = |consumer| [&number_prefix(CONSUMER_PENDING, consumer), &id.to_bytes()[..]].concat();
        let before = self.pending_entry(group, id).map(|it| it.consumer);
        if before != Some(pending.consumer) {
            if let Some(before) = before {
                self.0.remove(self.prefix_range(&taken(before)));
            }
            // `XLOAD` can mix streams whose groups share a consumer, and no snapshot may hold a record twice.
            let record = taken(pending.consumer);
            self.0.upsert_sorted(&record, record.len());
        }
        let mut record = [&number_prefix(PENDING, group.number), &id.to_bytes()[..]].concat();
        let place = record.len();
        record.put_u64(pending.consumer);
        record.put_u64(pending.delivered_at.0);
        record.put_u64(pending.delivery_count);
        self.0.upsert_sorted(&record, place);
    }

    /// Acknowledges an entry. Returns whether it was pending.
    pub(crate) fn acknowledge(&mut self, group: ConsumerGroup, id: StreamEntryId) -> bool {
        let Some(pending) = self.pending_entry(group, id) else { return false };
        for number in [number_prefix(PENDING, group.number), number_prefix(CONSUMER_PENDING, pending.consumer)] {
            self.0.remove(self.prefix_range(&[&number, &id.to_bytes()[..]].concat()));
        }
        true
    }

    /// Inserts or replaces the record of a group or a consumer.
    pub(crate) fn upsert_named_record(&mut self, record: &[u8]) {
        let name = length_prefixed_range(record, if record[0] == GROUP { 1 } else { 9 });
        self.0.upsert_sorted(record, name.end);
    }

    fn allocate_group_or_consumer_id(&mut self) -> u64 {
        let head = self.metadata();
        let last_number = head.last_number.saturating_add(1);
        self.set_metadata(&StreamMetadata { last_number, ..head });
        last_number
    }

    /// Returns how many entries were ever added up to the entry `id`, unless deletions make that unknown.
    pub(crate) fn entries_added_up_to(&self, id: StreamEntryId) -> Option<u64> {
        let (head, len) = (self.metadata(), self.len() as u64);
        if head.entries_added == 0 {
            return Some(0);
        }
        if len == 0 && id <= head.last_id || id == head.last_id {
            return Some(head.entries_added);
        }
        let first = self.first_entry().map_or(StreamEntryId::ZERO, |it| it.id);
        let is_whole = head.max_deleted_id == StreamEntryId::ZERO || head.max_deleted_id < first;
        let gone = head.entries_added.saturating_sub(len);
        match id {
            _ if head.last_id < id || !is_whole => None,
            id if id < first => Some(gone),
            id if id == first => Some(gone.saturating_add(1)),
            _ => None,
        }
    }

    /// Whether entries after the id `from` were deleted, other than the oldest.
    pub(crate) fn has_tombstones_after(&self, from: StreamEntryId) -> bool {
        let deleted = self.metadata().max_deleted_id;
        !self.is_empty() && deleted != StreamEntryId::ZERO && from <= deleted
    }

    /// Returns how many entries a group has yet to read, if Redis's method can compute that.
    pub(crate) fn group_lag(&self, group: ConsumerGroup, release: ReleaseVersion) -> Option<u64> {
        if Rule::GroupLagHeedsTrimming.holds_in(release) {
            let passed = group.last_delivered.max(self.metadata().max_deleted_id);
            if self.first_entry().is_none_or(|first| passed < first.id) {
                return Some(self.len() as u64);
            }
        }
        let added = self.metadata().entries_added;
        let read = group.entries_read.filter(|_| !self.has_tombstones_after(group.last_delivered));
        let read = read.or_else(|| self.entries_added_up_to(group.last_delivered));
        if added == 0 { Some(0) } else { read.map(|read| added.saturating_sub(read)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// These bytes are on users' disks.
    #[test]
    fn a_consumer_without_a_delivery_is_marked_only_since_0_6() {
        for (release, mark) in [(ReleaseVersion::V0_5, 0), (ReleaseVersion::V0_6, 0x80)] {
            let mut stream = Stream::default();
            let group = stream.add_group(b"g", StreamEntryId::ZERO, None);
            stream.touch_consumer_without_delivery(group, b"c", LogTime(5), release);
            stream.shift_delivery_times(|time| LogTime(time.0 + 1));
            let place = encode_named_record_key(CONSUMER, &group.number.to_be_bytes(), b"c");
            let record = stream.0.find(&place).expect("it was just made");
            assert!(record.bytes().ends_with(&[mark, 0, 0, 0, 0, 0, 0, 6]), "{:?}", record.bytes());
        }
    }

    /// These bytes are on users' disks.
    #[test]
    fn empty_reads_are_recorded_by_periods_above_the_time_of_the_last_delivery() {
        let mut stream = Stream::default();
        let group = stream.add_group(b"g", StreamEntryId::ZERO, None);
        let consumer = stream.touch_consumer(group, b"c", LogTime(5));
        assert!(consumer.after_empty_poll(LogTime(5_004)).is_none());
        stream.set_consumer(group, b"c", consumer.after_empty_poll(LogTime(17_000)).expect("three periods are over"));
        stream.shift_delivery_times(|time| LogTime(time.0 + 1));
        let place = encode_named_record_key(CONSUMER, &group.number.to_be_bytes(), b"c");
        let record = stream.0.find(&place).expect("it was just made");
        assert!(record.bytes().ends_with(&[0, 0, 0x0c, 0, 0, 0, 0, 6]), "{:?}", record.bytes());

        let consumer = stream.consumer(group, b"c").expect("it was just made");
        assert_eq!((consumer.active_at, consumer.seen_at()), (LogTime(6), LogTime(15_006)));
        let year_later = LogTime(6 + 365 * 86_400_000);
        stream.set_consumer(group, b"c", consumer.after_empty_poll(year_later).expect("many periods are over"));
        let consumer = stream.consumer(group, b"c").expect("it was just made");
        assert_eq!((consumer.seen_at(), (year_later.0 - consumer.active_at.0) / 86_400_000), (year_later, 121));
        assert!(!consumer.awaits_first_delivery && consumer.after_empty_poll(year_later).is_none());
    }
}
