//! The in-memory view of a group: its newest entries, and changes that are not written yet.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use steadfast_codec::limits::TRANSFER_LAG_ENTRIES_MAX;
use steadfast_codec::types::GroupId;

use super::LogEntry;
use super::index::GroupLogSummary;
use super::record::{WalRecord, entry_bytes};
use super::space::{EntryMemoryGuard, WalSharedCounters};

/// How many of a cache's newest appends a lookup checks before a full search.
const NEWEST_APPENDS: usize = 4;

pub(super) type LogCachesByGroup = Mutex<BTreeMap<GroupId, Arc<Mutex<GroupLogCache>>>>;

/// Locks a group's cache or the log's index. Their mutexes are those of `std`, which a panic poisons, so that no later
/// write builds on half a change.
pub(super) fn lock_or_panic<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("nothing panics in the middle of a change")
}

/// A group's visible state, including all queued changes, and its last entries.
#[derive(Debug, Default)]
pub(super) struct GroupLogCache {
    pub(super) summary: GroupLogSummary,
    /// The cached tail of the log, oldest first: all entries not yet written, and some before them.
    appends: VecDeque<CachedAppend>,
    /// The payload bytes of each of the last entries, oldest first, cached or not.
    last_entry_bytes: VecDeque<u64>,
    /// How many changes to the group's log were queued.
    changes: u64,
    /// How many of the queued changes truncated the log.
    truncations: u64,
}

/// Entries that were appended together.
#[derive(Debug)]
struct CachedAppend {
    /// The number of the change that appended the entries.
    change: u64,
    /// The appended entries: at least one.
    entries: Arc<[LogEntry]>,
    _memory: EntryMemoryGuard,
}

impl CachedAppend {
    fn first_index(&self) -> u64 {
        self.entries[0].position.index
    }

    fn next_index(&self) -> u64 {
        self.first_index() + self.entries.len() as u64
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogCacheLookup {
    /// In memory: the requested entries, possibly none.
    InMemory(Vec<LogEntry>),
    /// The first of the requested entries are only on disk. Carries the truncation count at the time of the lookup.
    OnDisk(Range<u64>, u64),
}

impl GroupLogCache {
    /// Returns the cache of a group whose entries are on disk.
    pub(super) fn new(summary: GroupLogSummary) -> Self {
        Self { summary, ..Self::default() }
    }

    /// Applies a record that is being queued for the writer, and returns its number among the group's changes.
    ///
    /// # Panics
    ///
    /// If the record does not follow the log's state: the caller would leave a hole in the log.
    pub(super) fn apply_returning_change_number(
        &mut self,
        id: GroupId,
        record: &WalRecord,
        gauges: &Arc<WalSharedCounters>,
    ) -> u64 {
        let next = self.summary.state.next;
        let fits = self.summary.apply(record);
        let state = self.summary.state;
        assert!(fits.is_ok(), "{id}: {record:?} does not follow {state:?}");
        self.changes += 1;
        if let WalRecord::Append(_, entries) = record {
            entries.iter().for_each(|entry| self.record_entry_bytes(entry));
            let entries = Arc::clone(entries);
            let _memory = gauges.track_memory(record.encoded_bytes_max());
            self.appends.push_back(CachedAppend { change: self.changes, entries, _memory });
            return self.changes;
        }
        if let WalRecord::Truncate(..) | WalRecord::Reset(..) | WalRecord::Drop(_) = record {
            self.truncations += 1;
            self.last_entry_bytes.clear();
        }
        if let WalRecord::Reset(..) | WalRecord::Drop(_) = record {
            self.appends.clear();
        }
        if state.next < next {
            self.truncate_from(state.next);
        }
        while self.appends.front().is_some_and(|append| append.next_index() <= state.first_unpurged_index()) {
            self.appends.pop_front();
        }
        self.changes
    }

    fn record_entry_bytes(&mut self, entry: &LogEntry) {
        if self.last_entry_bytes.len() as u64 == TRANSFER_LAG_ENTRIES_MAX {
            self.last_entry_bytes.pop_front();
        }
        self.last_entry_bytes.push_back(entry.payload.bytes().len() as u64);
    }

    pub(super) fn tail_bytes(&self, entries: u64) -> u64 {
        (0..entries).zip(self.last_entry_bytes.iter().rev()).map(|(_, bytes)| bytes).sum()
    }

    fn truncate_from(&mut self, next: u64) {
        while self.appends.back().is_some_and(|append| next <= append.first_index()) {
            self.appends.pop_back();
        }
        if let Some(append) = self.appends.back_mut().filter(|append| next < append.next_index()) {
            let kept = append.entries.iter().take_while(|entry| entry.position.index < next);
            append.entries = kept.cloned().collect();
        }
    }

    /// Forgets entries that are on disk: those of the change with this number, and of all before it.
    pub(super) fn evict_through_change_number(&mut self, change: u64) {
        while self.appends.front().is_some_and(|append| append.change <= change) {
            self.appends.pop_front();
        }
    }

    /// Looks up unpurged entries from the front of `range`: as many as fit in `bytes_max` payload bytes, and at least
    /// one.
    pub(super) fn lookup(&self, range: &Range<u64>, bytes_max: u64) -> LogCacheLookup {
        let state = self.summary.state;
        let first = state.start.max(state.first_unpurged_index());
        let range = range.start.max(first)..range.end.min(state.next);
        let in_memory = self.appends.front().map_or(state.next, CachedAppend::first_index);
        if range.start < in_memory.min(range.end) {
            return LogCacheLookup::OnDisk(range.start..in_memory.min(range.end), self.truncations);
        }
        // Most lookups are for the newest entries, and a search would miss the CPU cache at each step.
        let is_before = |append: &CachedAppend| append.next_index() <= range.start;
        let before = match self.appends.iter().rev().take(NEWEST_APPENDS).position(is_before) {
            Some(behind) => self.appends.len() - behind,
            None => self.appends.partition_point(is_before),
        };
        let entries = self.appends.range(before..).flat_map(|append| append.entries.iter());
        let mut bytes: u64 = 0;
        let fits = entries.skip_while(|entry| entry.position.index < range.start);
        let fits = fits.take_while(|entry| {
            let is_first = bytes == 0;
            bytes += entry.payload.bytes().len() as u64;
            entry.position.index < range.end && (is_first || bytes <= bytes_max)
        });
        LogCacheLookup::InMemory(fits.cloned().collect())
    }

    /// Returns whether `entries`, read from disk when the log had been truncated `cuts` times, are still in the log.
    /// `None`: the log was truncated since.
    pub(super) fn recheck_unless_truncated(&self, entries: &[LogEntry], cuts: u64) -> Option<bool> {
        // After a truncation they may have been replaced.
        (self.truncations == cuts).then(|| {
            let mut positions = entries.iter().map(|entry| entry.position);
            let start = self.summary.state.start;
            positions.all(|at| at.index < start || self.summary.position_at(at.index) == Some(at))
        })
    }
}

/// Splits entries into appends of at most `bytes_max` bytes, larger ones alone.
pub(super) fn split_by_bytes(entries: Vec<LogEntry>, bytes_max: usize) -> Vec<Vec<LogEntry>> {
    let mut appends: Vec<Vec<LogEntry>> = Vec::new();
    let mut bytes = usize::MAX;
    for entry in entries {
        let more = entry_bytes(&entry);
        if bytes.saturating_add(more) <= bytes_max {
            bytes += more;
            appends.last_mut().expect("an append was begun").push(entry);
        } else {
            bytes = more;
            appends.push(vec![entry]);
        }
    }
    appends
}
