//! Exporting a stream in parts, and reassembling it.
//!
//! The parts are its records, except derived ones. A client may have altered them, or send some twice. So each is
//! inserted at its own position, and the stream's invariants are re-established.

use std::ops::Range;

use steadfast_codec::types::ReleaseVersion;

use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::sequence::SequenceItemRef;
use crate::values::stream::group::{ConsumerGroup, PendingEntry};
use crate::values::stream::id::{ID_BYTES, StreamEntryId};
use crate::values::stream::producers::is_producer_record;
use crate::values::stream::{CONSUMER_PENDING, ENTRY, METADATA, PENDING, Stream, StreamMetadata, is_valid_record};

pub(crate) const XLOAD: CommandSpec = CommandSpec {
    name: "XLOAD",
    synopsis: "key item [item ...]",
    summary: "Restores a stream from the output of ITEMS.",
    category: AclCategory::Stream,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, items) = (args.next_key()?, args.remaining_values()?);
        if !items.iter().all(|item| is_valid_record(item.as_bytes())) {
            return Err("an item is no part of a stream, as ITEMS returns them".into());
        }
        args.write(|edit| {
            edit.update_collection(&key, |stream: &mut Stream| {
                stream.import_records(items.iter().map(|item| item.as_bytes()));
                Ok(RedisReply::Done)
            })
        })
    }),
};

/// Flags a cursor of a stream's export that points at an entry, counted among all entries ever added.
const IS_ENTRY: u64 = 1 << 62;

impl Stream {
    /// Returns a page of the stream's export, and the next cursor: about `count` of its stored records or `bytes`
    /// bytes, without the records that an import can rebuild. Cursor 0 is both start and end. An entry that exists
    /// throughout the scan is returned, whatever is added or trimmed meanwhile.
    pub(crate) fn export_page(
        &self,
        place: u64,
        count: usize,
        bytes: usize,
        release: ReleaseVersion,
    ) -> (Vec<SequenceItemRef<'_>>, u64) {
        let (entries, added) = (self.all_entry_positions(), self.metadata().entries_added);
        let derived_start = if !Rule::ProducersAreExported.holds_in(release) {
            self.prefix_range(&[CONSUMER_PENDING]).start
        } else {
            self.producer_records_end()
        };
        let at = |place: u64| usize::try_from(place).unwrap_or(usize::MAX);
        let places: Range<usize> = if place < IS_ENTRY {
            at(place).min(derived_start)..derived_start
        } else {
            let behind = at(added.saturating_sub(place - IS_ENTRY)).min(entries.len());
            entries.end - behind..entries.end
        };
        let (mut items, mut room) = (Vec::new(), bytes);
        for item in self.records().range(places.clone()).take(count.max(1)) {
            if room == 0 {
                break;
            }
            room = room.saturating_sub(item.len());
            items.push(item);
        }
        let next = places.start + items.len();
        let left = entries.end - next.max(entries.start);
        let next = match place {
            ..IS_ENTRY if next < derived_start => next as u64,
            _ if left == 0 => 0,
            _ => IS_ENTRY + added.saturating_sub(left as u64),
        };
        (items, next)
    }

    /// Loads what [`Stream::export_page`] returned.
    pub(crate) fn import_records<'a>(&mut self, records: impl Iterator<Item = &'a [u8]>) {
        let mut head = self.metadata();
        if self.records().is_empty() {
            self.set_metadata(&head);
        }
        for record in records {
            let numbers = |at: usize| record.get(at..).and_then(|it| it.first_chunk());
            match record[0] {
                METADATA => {
                    let given = StreamMetadata::decode(record);
                    head = StreamMetadata {
                        last_id: head.last_id.max(given.last_id),
                        max_deleted_id: head.max_deleted_id.max(given.max_deleted_id),
                        entries_added: head.entries_added.max(given.entries_added),
                        last_number: head.last_number.max(given.last_number),
                    };
                }
                PENDING => {
                    let group = numbers(1).map_or(0, |number| u64::from_be_bytes(*number));
                    let group =
                        ConsumerGroup { number: group, last_delivered: StreamEntryId::ZERO, entries_read: None };
                    let (id, pending) = (StreamEntryId::decode_leading_bytes(&record[9..]), &record[9 + ID_BYTES..]);
                    self.assign_pending(group, id, PendingEntry::decode(pending));
                }
                CONSUMER_PENDING if is_producer_record(record) => self.import_producer_record(record),
                CONSUMER_PENDING => {}
                ENTRY => {
                    self.0.upsert_sorted(record, 1 + ID_BYTES);
                    head.last_id = head.last_id.max(StreamEntryId::decode_leading_bytes(&record[1..]));
                }
                _ => self.upsert_named_record(record),
            }
        }
        let len = self.len() as u64;
        self.set_metadata(&StreamMetadata { entries_added: head.entries_added.max(len), ..head });
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::LogTime;

    use super::*;
    use crate::values::stream::producers::MessageId;

    fn sample_stream() -> Stream {
        let mut stream = Stream::default();
        for ms in 1..=1_000 {
            stream.append_entry(StreamEntryId::new(ms, 0), &[Bytes::from_static(b"f"), Bytes::from_static(b"v")]);
        }
        stream.add_group(b"g", StreamEntryId::new(3, 0), Some(3));
        let group = stream.group(b"g").expect("it was just made");
        let consumer = stream.touch_consumer(group, b"c", LogTime(5)).number;
        for ms in 1..=3 {
            stream.assign_pending(
                group,
                StreamEntryId::new(ms, 0),
                PendingEntry { consumer, delivered_at: LogTime(5), delivery_count: ms },
            );
        }
        stream
    }

    #[test]
    fn streams_round_trip_through_paged_export() {
        let mut whole = sample_stream();
        whole.note_message(MessageId { producer: 1, message: 2 }, StreamEntryId::new(9, 0), LogTime(5));
        assert_eq!(whole.export_page(0, usize::MAX, usize::MAX, ReleaseVersion::V0_3).0.len(), 6);
        let mut copy = Stream::default();
        let (groups, next) = whole.export_page(0, usize::MAX, usize::MAX, ReleaseVersion::LATEST);
        let (entries, end) = whole.export_page(next, usize::MAX, usize::MAX, ReleaseVersion::LATEST);
        assert_eq!((groups.len(), entries.len(), end), (10, 1_000, 0));
        let parts = || groups.iter().chain(&entries).map(|item| item.bytes());
        copy.import_records(parts());
        assert!(copy == whole, "it is too long to print");
        // Restoring is idempotent.
        copy.import_records(parts());
        assert!(copy == whole);
    }

    #[test]
    fn paged_export_misses_no_entry_while_a_stream_changes() {
        let (mut moving, mut copy) = (sample_stream(), Stream::default());
        let (mut place, mut parts) = (0, 0);
        loop {
            let (items, next) = moving.export_page(place, 100, 1 << 20, ReleaseVersion::LATEST);
            let items: Vec<_> = items.into_iter().map(|item| item.bytes().to_vec()).collect();
            copy.import_records(items.iter().map(Vec::as_slice));
            (place, parts) = (next, parts + 1);
            if next == 0 {
                break;
            }
            let all = moving.all_entry_positions();
            moving.0.remove(all.start..all.start + 10);
            moving.append_entry(StreamEntryId::new(2_000 + parts, 0), &[Bytes::from_static(b"f")]);
        }
        let ids = |stream: &Stream| stream.entries(stream.all_entry_positions()).map(|it| it.id).collect::<Vec<_>>();
        let copied = ids(&copy);
        assert!(ids(&moving).iter().all(|id| copied.contains(id)));
        assert!((10..20).contains(&parts));
    }
}
