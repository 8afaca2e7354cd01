//! The recent events of one shard, in memory, for watchers (decision 26).
//!
//! ```text
//!   dropped | chunk | chunk | chunk |  <-- apply appends the events of each entry
//!         start          ^         end
//!                        a watcher's cursor
//! ```
//!
//! # Invariants
//!
//! 1. Every event from `start` up to `end` is held. A read from before `start` reports a gap.
//! 2. The chunks never exceed the bound. Readers get copies, so they neither hold history back nor delay apply.

use std::collections::VecDeque;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::LogPosition;
use steadfast_state::keyspace::event::KeyEvent;
use tokio::sync::Notify;

mod page;
#[cfg(test)]
mod tests;

use page::{EncodedEventRef, encode_event, encoded_event_bytes};
pub use page::{WatchEventCursor, WatchEventPage};

/// The overhead of a chunk of watch events: its slot in a queue that may be half empty, plus allocator overhead.
const CHUNK_OVERHEAD_BYTES: usize = 2 * size_of::<WatchEventChunk>() + 16;

#[derive(Debug)]
pub struct ShardEventHistory {
    ring: Mutex<WatchEventRing>,
    grown: Notify,
}

#[derive(Debug, Default)]
struct WatchEventRing {
    start: WatchEventCursor,
    end: WatchEventCursor,
    chunks: VecDeque<WatchEventChunk>,
    bytes: usize,
    bytes_max: usize,
}

/// Consecutive watch events, all before `end`.
#[derive(Debug)]
struct WatchEventChunk {
    end: WatchEventCursor,
    records: Box<[u8]>,
}

impl ShardEventHistory {
    pub fn new(start: WatchEventCursor, bytes_max: usize) -> Self {
        Self { ring: Mutex::new(WatchEventRing::new(start, bytes_max)), grown: Notify::new() }
    }

    pub(crate) fn set_bytes_max(&self, bytes_max: usize) {
        let mut ring = self.ring.lock();
        ring.bytes_max = bytes_max;
        ring.drop_excess();
    }

    pub(crate) fn append_entry_events(&self, index: u64, events: &[KeyEvent]) {
        let mut ring = self.ring.lock();
        let mut cursor = WatchEventCursor { index, offset: 0 };
        // A page takes whole chunks, and must fit into a frame.
        let has_long_keys = events.iter().any(|event| limits::KEY_BYTES_MAX < event.key.as_bytes().len());
        for events in events.chunks(if has_long_keys { 1 } else { limits::HISTORY_CHUNK_EVENTS_MAX }) {
            let mut records = Vec::with_capacity(events.iter().map(encoded_event_bytes).sum());
            for event in events {
                encode_event(&mut records, cursor, event);
                cursor = cursor.next();
            }
            ring.push(WatchEventChunk { end: cursor, records: records.into() });
        }
        ring.end = ring.end.max(WatchEventCursor::after_entry(index));
        drop(ring);
        self.grown.notify_waiters();
    }

    /// Appends an unfiltered page of watch events that another node read from this history's end.
    pub fn append_page(&self, page: &WatchEventPage) {
        let mut ring = self.ring.lock();
        if ring.end < page.start {
            *ring = WatchEventRing::new(page.start, ring.bytes_max);
        }
        if !page.records.is_empty() {
            ring.push(WatchEventChunk { end: page.end, records: page.records[..].into() });
        }
        ring.end = ring.end.max(page.end);
        drop(ring);
        self.grown.notify_waiters();
    }

    /// Drops all watch events, because a snapshot as of `applied` has replaced the shard's state.
    pub(crate) fn reset(&self, applied: Option<LogPosition>) {
        self.append_page(&WatchEventPage::empty(WatchEventCursor::after_applied(applied)));
    }

    /// Notes that no event will follow, because the shard is sealed.
    pub(crate) fn seal(&self) {
        self.ring.lock().end = WatchEventCursor::SEALED;
        self.grown.notify_waiters();
    }

    pub fn is_sealed(&self) -> bool {
        self.end_cursor() == WatchEventCursor::SEALED
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.ring.lock().bytes
    }

    /// Returns the cursor after the newest event.
    pub fn end_cursor(&self) -> WatchEventCursor {
        self.ring.lock().end
    }

    /// Returns the events from `from` on of keys with `prefix`, in any database. If the first are gone, the page starts
    /// later.
    pub fn read_page(&self, from: WatchEventCursor, prefix: &[u8]) -> WatchEventPage {
        let ring = self.ring.lock();
        let start = from.max(ring.start);
        let (mut records, mut scanned, mut end) = (Vec::new(), 0, start.max(ring.end));
        let first = ring.chunks.partition_point(|chunk| chunk.end <= start);
        for chunk in ring.chunks.range(first..) {
            let mut rest = &chunk.records[..];
            while !rest.is_empty() {
                let record = EncodedEventRef::decode_next(&mut rest).expect("a chunk holds whole records");
                if start <= record.cursor && record.key.starts_with(prefix) {
                    records.extend_from_slice(record.bytes);
                }
            }
            scanned += chunk.records.len();
            if limits::HISTORY_PAGE_BYTES <= scanned {
                end = chunk.end;
                break;
            }
        }
        WatchEventPage { start, end, records: records.into() }
    }

    pub fn wait_for_events_after(&self, cursor: WatchEventCursor) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            loop {
                let grown = self.grown.notified();
                if cursor < self.end_cursor() {
                    return;
                }
                grown.await;
            }
        })
    }
}

impl WatchEventRing {
    fn new(start: WatchEventCursor, bytes_max: usize) -> Self {
        Self { start, end: start, bytes_max, ..Self::default() }
    }

    fn push(&mut self, chunk: WatchEventChunk) {
        self.bytes += CHUNK_OVERHEAD_BYTES + chunk.records.len();
        self.chunks.push_back(chunk);
        self.drop_excess();
    }

    fn drop_excess(&mut self) {
        while self.bytes_max < self.bytes
            && let Some(oldest) = self.chunks.pop_front()
        {
            self.bytes -= CHUNK_OVERHEAD_BYTES + oldest.records.len();
            self.start = oldest.end;
        }
    }
}
