//! The index of the log: each group's state, and where its entries are.
//!
//! The same code applies records when they are written and when they are replayed, so both give the same
//! index. One location per entry would take more memory than many entries do, so the index holds the start
//! of each run of entries, and readers scan forward from there.

use std::collections::{BTreeMap, VecDeque};

use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, LeaderTerm, LogPosition};

use super::batch::SegmentId;
use super::record::{GroupLogMetadata, WalRecord, entry_bytes};
use super::{GroupLogStatus, LogEntry};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WalRecordMismatch;

/// Where a record is in the log's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WalPosition {
    pub(super) segment: SegmentId,
    /// The offset in the segment, in bytes.
    pub(super) offset: u64,
}

pub(super) fn index_after(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |position| position.index + 1)
}

impl GroupLogMetadata {
    pub(super) fn apply(&mut self, record: &WalRecord) -> Result<(), WalRecordMismatch> {
        match record {
            WalRecord::State(_, state) => *self = *state,
            WalRecord::Append(_, entries) => {
                let from = entries.first().ok_or(WalRecordMismatch)?.position.index;
                if self.next == 0 && self.purged.is_none() {
                    // A log that was always empty may begin anywhere: whether a snapshot covers the earlier entries is
                    // checked where the two are combined.
                    (self.start, self.next) = (from, from);
                }
                if from != self.next {
                    return Err(WalRecordMismatch);
                }
                self.next += entries.len() as u64;
            }
            WalRecord::Truncate(_, last) => {
                let next = last.map_or(0, |last| last + 1);
                if next < self.start || self.next < next {
                    return Err(WalRecordMismatch);
                }
                self.next = next;
            }
            WalRecord::Purge(_, purged) => {
                if self.next < index_after(*purged) || index_after(*purged) < self.start {
                    return Err(WalRecordMismatch);
                }
                self.purged = *purged;
                self.advance_start();
            }
            WalRecord::Floor(_, floor) => {
                if index_after(self.floor) <= floor.index {
                    self.floor = Some(*floor);
                }
                self.advance_start();
            }
            WalRecord::Vote(_, vote) => self.vote = Some(*vote),
            WalRecord::Committed(_, committed) => self.committed = *committed,
            WalRecord::Replace(_, from, entries) => {
                if *from != self.start || from + entries.len() as u64 != self.next {
                    return Err(WalRecordMismatch);
                }
            }
            WalRecord::Reset(_, purged) => {
                self.purged = Some(*purged);
                (self.start, self.next) = (purged.index + 1, purged.index + 1);
            }
            WalRecord::Drop(_) => *self = Self { vote: self.vote, ..Self::default() },
            WalRecord::Close(_) => return Err(WalRecordMismatch),
        }
        Ok(())
    }

    /// Releases entries that Raft has purged and that the older of the group's two kept snapshots covers.
    fn advance_start(&mut self) {
        self.start = self.start.max(index_after(self.purged).min(index_after(self.floor)));
    }

    pub(super) fn first_unpurged_index(&self) -> u64 {
        index_after(self.purged)
    }
}

/// The state of a group, and the terms of its entries: few, since each lasts until a leader is lost.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupLogSummary {
    pub(super) state: GroupLogMetadata,
    /// The first index of each term, ascending. During a replay from the middle of a log, the terms of the first
    /// entries may be missing.
    terms: VecDeque<(u64, LeaderTerm)>,
}

impl GroupLogSummary {
    pub(super) fn apply(&mut self, record: &WalRecord) -> Result<(), WalRecordMismatch> {
        self.state.apply(record)?;
        match record {
            WalRecord::Append(_, entries) => self.record_term_boundaries(entries),
            WalRecord::Replace(_, _, entries) => {
                self.terms.clear();
                self.record_term_boundaries(entries);
            }
            WalRecord::Truncate(..) => {
                while self.terms.back().is_some_and(|(first, _)| self.state.next <= *first) {
                    self.terms.pop_back();
                }
            }
            WalRecord::Purge(..) | WalRecord::Floor(..) => {
                while self.terms.get(1).is_some_and(|(first, _)| *first <= self.state.start) {
                    self.terms.pop_front();
                }
            }
            WalRecord::Reset(..) | WalRecord::Drop(_) => self.terms.clear(),
            WalRecord::State(..) | WalRecord::Vote(..) | WalRecord::Committed(..) | WalRecord::Close(_) => {}
        }
        Ok(())
    }

    fn record_term_boundaries(&mut self, entries: &[LogEntry]) {
        for LogEntry { position, .. } in entries {
            if self.terms.back().is_none_or(|(_, term)| *term != position.term) {
                self.terms.push_back((position.index, position.term));
            }
        }
    }

    /// Returns the position of the entry `index`, if it is on disk or was the last to be purged.
    pub(super) fn position_at(&self, index: u64) -> Option<LogPosition> {
        if (self.state.start..self.state.next).contains(&index) {
            let count = self.terms.partition_point(|(first, _)| *first <= index);
            let (_, term) = self.terms.get(count.checked_sub(1)?)?;
            return Some(LogPosition { term: *term, index });
        }
        self.state.purged.filter(|purged| purged.index == index)
    }

    /// Returns the last position, purged or not.
    pub(super) fn last_position(&self) -> Option<LogPosition> {
        self.state.next.checked_sub(1).and_then(|last| self.position_at(last)).or(self.state.purged)
    }

    pub(super) fn group_state(&self) -> GroupLogStatus {
        let GroupLogMetadata { vote, committed, purged, floor, .. } = self.state;
        GroupLogStatus { purged, last: self.last_position(), vote, committed, floor }
    }
}

/// Consecutive entries of one group in one segment. Other groups' entries may be interleaved.
#[derive(Clone, Copy, Debug)]
struct WalEntryRun {
    /// The index of the run's first entry.
    first: u64,
    /// The batch of the run's first entry. The others are in it or in later batches.
    at: WalPosition,
    /// How many bytes the group had appended before the run.
    before_bytes: u64,
}

/// What is covered by the newest snapshot of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SnapshotCoverage {
    /// The index of the first entry that the snapshot does not cover.
    pub(super) next: u64,
    /// The snapshot's size.
    pub(super) bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct GroupLogIndex {
    /// The group's state and terms, without the locations of its entries.
    pub(super) summary: GroupLogSummary,
    /// Where entries `start..next` are. During a replay from the middle of a log, the first ones may be missing until
    /// later records release them.
    runs: VecDeque<WalEntryRun>,
    /// Whether the next entry replaces a truncated one.
    is_truncated: bool,
    /// Bytes that the group has appended.
    bytes: u64,
    /// The newest snapshot. `None` until the shard is open.
    snapshot: Option<SnapshotCoverage>,
    /// Bytes of the entries after the newest snapshot.
    bytes_since_snapshot: u64,
}

impl GroupLogIndex {
    fn apply(&mut self, record: &WalRecord, at: WalPosition) -> Result<(), WalRecordMismatch> {
        let state = self.summary.state;
        self.summary.apply(record)?;
        match record {
            WalRecord::Append(_, entries) => self.push_entries(entries, at),
            WalRecord::Replace(_, _, entries) => {
                self.clear();
                self.push_entries(entries, at);
                self.recount_bytes_since_snapshot();
            }
            WalRecord::Truncate(..) if self.summary.state.next < state.next => {
                self.bytes = self.bytes_before(self.summary.state.next, state.next);
                self.trim_runs();
                self.is_truncated = true;
                self.recount_bytes_since_snapshot();
            }
            WalRecord::Purge(..) | WalRecord::Floor(..) => self.trim_runs(),
            WalRecord::Reset(..) | WalRecord::Drop(_) => {
                self.clear();
                self.bytes_since_snapshot = 0;
                if let WalRecord::Drop(_) = record {
                    self.snapshot = None;
                }
            }
            WalRecord::State(..)
            | WalRecord::Truncate(..)
            | WalRecord::Vote(..)
            | WalRecord::Committed(..)
            | WalRecord::Close(_) => {}
        }
        Ok(())
    }

    fn push_entries(&mut self, entries: &[LogEntry], at: WalPosition) {
        let goes_on = self.runs.back().is_some_and(|last| {
            last.at.segment == at.segment && at.offset < last.at.offset + limits::LOG_INDEX_SPAN_BYTES
        });
        if !goes_on || self.is_truncated {
            let first = entries.first().map_or(0, |entry| entry.position.index);
            self.runs.push_back(WalEntryRun { first, at, before_bytes: self.bytes });
            self.is_truncated = false;
        }
        let bytes = entries.iter().map(entry_bytes).sum::<usize>() as u64;
        self.bytes += bytes;
        if self.snapshot.is_some() {
            self.bytes_since_snapshot += bytes;
        }
    }

    /// Drops the locations of entries that are no longer kept.
    fn trim_runs(&mut self) {
        let GroupLogMetadata { start, next, .. } = self.summary.state;
        while self.runs.back().is_some_and(|last| start == next || next <= last.first) {
            self.runs.pop_back();
        }
        while self.runs.get(1).is_some_and(|second| second.first <= start) {
            self.runs.pop_front();
        }
    }

    fn clear(&mut self) {
        self.runs.clear();
        self.is_truncated = false;
    }

    /// Counts the bytes of the entries that the newest snapshot does not cover.
    fn recount_bytes_since_snapshot(&mut self) {
        let next = self.summary.state.next;
        self.bytes_since_snapshot =
            self.snapshot.map_or(0, |saved| self.bytes - self.bytes_before(saved.next.min(next), next));
    }

    /// Estimates the bytes that the group had appended before entry `index`, in a log that ends at `next`. The entries
    /// of a run are assumed to be of equal size.
    fn bytes_before(&self, index: u64, next: u64) -> u64 {
        let count = self.runs.partition_point(|run| run.first <= index);
        let Some(run) = count.checked_sub(1).map(|i| self.runs[i]) else {
            return self.runs.front().map_or(self.bytes, |first| first.before_bytes);
        };
        let (end, end_bytes) = self.runs.get(count).map_or((next, self.bytes), |run| (run.first, run.before_bytes));
        let entries = u128::from((end - run.first).max(1));
        let bytes = u128::from(end_bytes - run.before_bytes);
        let part = bytes * u128::from(index - run.first) / entries;
        run.before_bytes + u64::try_from(part).expect("a part of what fits")
    }

    /// Returns about how many bytes the group's entries take on disk.
    pub(super) fn disk_bytes(&self) -> u64 {
        let GroupLogMetadata { start, next, .. } = self.summary.state;
        self.bytes - self.bytes_before(start, next)
    }

    /// Returns the size of the group's newest snapshot, and about how many bytes the entries after it take.
    pub(super) fn snapshot_and_tail_bytes(&self) -> (u64, u64) {
        (self.snapshot.map_or(0, |saved| saved.bytes), self.bytes_since_snapshot)
    }

    /// Returns whether the index has locations for all entries that the group keeps, and none if it keeps no entries.
    fn has_locations_for_all_entries(&self) -> bool {
        let GroupLogMetadata { start, next, .. } = self.summary.state;
        match self.runs.front() {
            Some(run) => run.first <= start && start < next,
            None => start == next,
        }
    }

    /// Returns where to start reading for entry `index`, and up to which index to continue from there.
    pub(super) fn locate(&self, index: u64) -> Option<(WalPosition, u64)> {
        let GroupLogMetadata { start, next, .. } = self.summary.state;
        if !(start..next).contains(&index) {
            return None;
        }
        let count = self.runs.partition_point(|run| run.first <= index);
        let run = self.runs.get(count.checked_sub(1)?)?;
        Some((run.at, self.runs.get(count).map_or(next, |run| run.first)))
    }

    pub(super) fn oldest_segment(&self) -> Option<SegmentId> {
        self.runs.front().map(|run| run.at.segment)
    }
}

#[derive(Debug, Default)]
pub(super) struct WalIndex {
    /// The index of each group. Ordered, so that the heads of segments are deterministic.
    pub(super) groups: BTreeMap<GroupId, GroupLogIndex>,
}

impl WalIndex {
    /// Applies a record of the batch `at`.
    pub(super) fn apply(&mut self, record: &WalRecord, at: WalPosition) -> Result<(), WalRecordMismatch> {
        match record.group() {
            Some(group) => self.groups.entry(group).or_default().apply(record, at),
            None => Ok(()),
        }
    }

    pub(super) fn record_snapshot(&mut self, group: GroupId, saved: SnapshotCoverage) {
        let holding = self.groups.entry(group).or_default();
        holding.snapshot = Some(saved);
        holding.recount_bytes_since_snapshot();
    }

    /// Returns how many bytes the newest snapshots of all groups hold. `None` while some are not known.
    pub(super) fn snapshots_bytes(&self) -> Option<u64> {
        let groups = self.groups.values().filter(|holding| 0 < holding.summary.state.next);
        groups.map(|holding| Some(holding.snapshot?.bytes)).sum()
    }

    pub(super) fn oldest_segment(&self) -> Option<SegmentId> {
        self.groups.values().filter_map(GroupLogIndex::oldest_segment).min()
    }

    /// Returns a group's state without the locations of its entries.
    pub(super) fn group_summary(&self, group: GroupId) -> GroupLogSummary {
        self.groups.get(&group).map(|holding| holding.summary.clone()).unwrap_or_default()
    }

    pub(super) fn first_incomplete_group(&self) -> Option<GroupId> {
        self.groups.iter().find(|(_, holding)| !holding.has_locations_for_all_entries()).map(|(group, _)| *group)
    }
}
