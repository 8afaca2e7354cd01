//! Exporting a stream in parts, and reassembling it.
//!
//! The parts are its records, except derived ones. A client may have altered them, or send some twice. So each is
//! inserted at its own position, and the stream's invariants are re-established.

use std::ops::Range;

use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::permissions::Category;
use crate::values::sequence::Item;
use crate::values::stream::group::{Group, Pending};
use crate::values::stream::id::{ID_BYTES, Id};
use crate::values::stream::{ENTRY, HEAD, Head, PENDING, Stream, TAKEN, is_record};

pub(crate) const XLOAD: Operation = Operation {
    name: "XLOAD",
    words: "key item [item ...]",
    summary: "Restores a stream from the output of ITEMS.",
    category: Category::Stream,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, items) = (args.key()?, args.values()?);
        if !items.iter().all(|item| is_record(item.as_bytes())) {
            return Err("an item is no part of a stream, as ITEMS returns them".into());
        }
        Ok(Box::new(move |edit| {
            edit.update(&key, |stream: &mut Stream| {
                stream.restore(items.iter().map(|item| item.as_bytes()));
                Ok(Output::Done)
            })
        }))
    }),
};

/// Flags a cursor that points at an entry, counted among all entries ever added.
const IS_ENTRY: u64 = 1 << 62;

impl Stream {
    /// Returns about `count` records or this many bytes, omitting derived records, and the next cursor. Cursor 0 is
    /// both start and end. An entry that exists throughout the scan is returned, whatever is added or trimmed
    /// meanwhile.
    pub fn part(&self, place: u64, count: usize, bytes: usize) -> (Vec<Item<'_>>, u64) {
        let (entries, added) = (self.all(), self.head().added);
        let taken = self.with(&[TAKEN]);
        let at = |place: u64| usize::try_from(place).unwrap_or(usize::MAX);
        let places: Range<usize> = if place < IS_ENTRY {
            at(place).min(taken.start)..taken.start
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
            ..IS_ENTRY if next < taken.start => next as u64,
            _ if left == 0 => 0,
            _ => IS_ENTRY + added.saturating_sub(left as u64),
        };
        (items, next)
    }

    /// Loads what [`Stream::part`] returned.
    pub fn restore<'a>(&mut self, records: impl Iterator<Item = &'a [u8]>) {
        let mut head = self.head();
        if self.records().is_empty() {
            self.set_head(&head);
        }
        for record in records {
            let numbers = |at: usize| record.get(at..).and_then(|it| it.first_chunk());
            match record[0] {
                HEAD => {
                    let given = Head::of(record);
                    head = Head {
                        last: head.last.max(given.last),
                        deleted: head.deleted.max(given.deleted),
                        added: head.added.max(given.added),
                        numbers: head.numbers.max(given.numbers),
                    };
                }
                PENDING => {
                    let group = numbers(1).map_or(0, |number| u64::from_be_bytes(*number));
                    let group = Group { number: group, last: Id::ZERO, read: None };
                    let (id, pending) = (Id::of(&record[9..]), &record[9 + ID_BYTES..]);
                    self.give(group, id, Pending::of(pending));
                }
                TAKEN => {}
                ENTRY => {
                    self.0.settle(record, 1 + ID_BYTES);
                    head.last = head.last.max(Id::of(&record[1..]));
                }
                _ => self.settle_named(record),
            }
        }
        let len = self.len() as u64;
        self.set_head(&Head { added: head.added.max(len), ..head });
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use steadfast_codec::types::LogTime;

    use super::*;

    fn stream() -> Stream {
        let mut stream = Stream::default();
        for ms in 1..=1_000 {
            stream.add(Id::new(ms, 0), &[Bytes::from_static(b"f"), Bytes::from_static(b"v")]);
        }
        stream.add_group(b"g", Id::new(3, 0), Some(3));
        let group = stream.group(b"g").expect("it was just made");
        let consumer = stream.see(group, b"c", LogTime(5)).number;
        for ms in 1..=3 {
            stream.give(
                group,
                Id::new(ms, 0),
                Pending { consumer, delivered_at: LogTime(5), times: ms },
            );
        }
        stream
    }

    #[test]
    fn streams_are_put_together_from_their_parts() {
        let whole = stream();
        let mut copy = Stream::default();
        let (groups, next) = whole.part(0, usize::MAX, usize::MAX);
        let (entries, end) = whole.part(next, usize::MAX, usize::MAX);
        assert_eq!((groups.len(), entries.len(), end), (6, 1_000, 0));
        let parts = || groups.iter().chain(&entries).map(|item| item.bytes());
        copy.restore(parts());
        assert!(copy == whole, "it is too long to print");
        // Restoring is idempotent.
        copy.restore(parts());
        assert!(copy == whole);
    }

    #[test]
    fn parts_miss_no_entry_while_a_stream_moves() {
        let (mut moving, mut copy) = (stream(), Stream::default());
        let (mut place, mut parts) = (0, 0);
        loop {
            let (items, next) = moving.part(place, 100, 1 << 20);
            let items: Vec<_> = items.into_iter().map(|item| item.bytes().to_vec()).collect();
            copy.restore(items.iter().map(Vec::as_slice));
            (place, parts) = (next, parts + 1);
            if next == 0 {
                break;
            }
            let all = moving.all();
            moving.0.remove(all.start..all.start + 10);
            moving.add(Id::new(2_000 + parts, 0), &[Bytes::from_static(b"f")]);
        }
        let ids =
            |stream: &Stream| stream.entries(stream.all()).map(|it| it.id).collect::<Vec<_>>();
        let copied = ids(&copy);
        assert!(ids(&moving).iter().all(|id| copied.contains(id)));
        assert!((10..20).contains(&parts));
    }
}
