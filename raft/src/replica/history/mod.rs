//! The recent events of one shard, in memory, for watchers (decision 42).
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
use std::sync::{Mutex, MutexGuard, PoisonError};

use steadfast_codec::limits;
use steadfast_codec::types::LogPosition;
use steadfast_state::keyspace::event::Event;
use tokio::sync::Notify;

mod page;
#[cfg(test)]
mod tests;

pub use page::{Cursor, Page};
use page::{Record, put_record, record_bytes};

/// A chunk's overhead: its slot in a queue that may be half empty, plus allocator overhead.
const CHUNK_OVERHEAD_BYTES: usize = 2 * size_of::<Chunk>() + 16;

/// The recent events of one shard.
#[derive(Debug)]
pub struct History {
    ring: Mutex<Ring>,
    grown: Notify,
}

#[derive(Debug, Default)]
struct Ring {
    start: Cursor,
    end: Cursor,
    chunks: VecDeque<Chunk>,
    bytes: usize,
    bytes_max: usize,
}

/// Consecutive events, all before `end`.
#[derive(Debug)]
struct Chunk {
    end: Cursor,
    records: Box<[u8]>,
}

impl History {
    /// Returns an empty history that begins at `start`.
    pub fn new(start: Cursor, bytes_max: usize) -> Self {
        Self { ring: Mutex::new(Ring::new(start, bytes_max)), grown: Notify::new() }
    }

    /// Appends the events of the log entry at `index`.
    pub fn record(&self, index: u64, events: &[Event]) {
        let mut ring = self.ring();
        let mut cursor = Cursor { index, offset: 0 };
        for events in events.chunks(limits::HISTORY_CHUNK_EVENTS_MAX) {
            let mut records = Vec::with_capacity(events.iter().map(record_bytes).sum());
            for event in events {
                put_record(&mut records, cursor, event);
                cursor = cursor.next();
            }
            ring.push(Chunk { end: cursor, records: records.into() });
        }
        ring.end = Cursor::after_entry(index);
        drop(ring);
        self.grown.notify_waiters();
    }

    /// Appends an unfiltered page that another node read from this history's end.
    pub fn extend(&self, page: &Page) {
        let mut ring = self.ring();
        if ring.end < page.start {
            *ring = Ring::new(page.start, ring.bytes_max);
        }
        if !page.records.is_empty() {
            ring.push(Chunk { end: page.end, records: page.records[..].into() });
        }
        ring.end = page.end;
        drop(ring);
        self.grown.notify_waiters();
    }

    /// Drops everything, because a snapshot as of `applied` has replaced the state.
    pub fn reset(&self, applied: Option<LogPosition>) {
        self.extend(&Page::empty(Cursor::after(applied)));
    }

    /// Returns how much memory it takes.
    pub fn bytes(&self) -> usize {
        self.ring().bytes
    }

    /// Returns the cursor after the newest event.
    pub fn end(&self) -> Cursor {
        self.ring().end
    }

    /// Returns the next events of keys with this prefix. If those at `from` are gone, the page starts later.
    pub fn read(&self, from: Cursor, prefix: &[u8]) -> Page {
        let ring = self.ring();
        let start = from.max(ring.start);
        let (mut records, mut scanned, mut end) = (Vec::new(), 0, start.max(ring.end));
        let first = ring.chunks.partition_point(|chunk| chunk.end <= start);
        for chunk in ring.chunks.range(first..) {
            let mut rest = &chunk.records[..];
            while !rest.is_empty() {
                let record = Record::take(&mut rest).expect("a chunk holds whole records");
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
        Page { start, end, records: records.into() }
    }

    /// Waits until the history extends past `cursor`.
    pub async fn passed(&self, cursor: Cursor) {
        loop {
            let grown = self.grown.notified();
            if cursor < self.end() {
                return;
            }
            grown.await;
        }
    }

    fn ring(&self) -> MutexGuard<'_, Ring> {
        self.ring.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Ring {
    fn new(start: Cursor, bytes_max: usize) -> Self {
        Self { start, end: start, bytes_max, ..Self::default() }
    }

    fn push(&mut self, chunk: Chunk) {
        self.bytes += CHUNK_OVERHEAD_BYTES + chunk.records.len();
        self.chunks.push_back(chunk);
        while self.bytes_max < self.bytes
            && let Some(oldest) = self.chunks.pop_front()
        {
            self.bytes -= CHUNK_OVERHEAD_BYTES + oldest.records.len();
            self.start = oldest.end;
        }
    }
}
