//! The index of the log: each group's state, and where its entries are.
//!
//! The same code applies records when they are written and when they are replayed, so both give the same
//! index. One location per entry would take more memory than many entries do, so the index holds the start
//! of each run of entries, and readers scan forward from there.

use std::collections::{BTreeMap, VecDeque};

use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, LogPosition, Term};

use super::batch::SegmentId;
use super::record::{Record, State, entry_bytes};
use super::{GroupState, LogEntry};

/// A record is inconsistent with the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct RecordMismatch;

/// Where a batch lies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchAt {
    /// The segment.
    pub(super) segment: SegmentId,
    /// The offset in it, in bytes.
    pub(super) offset: u64,
}

/// Returns the index that comes after a position.
pub(super) fn after(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |position| position.index + 1)
}

impl State {
    /// Applies `record`, which belongs to this group.
    pub(super) fn apply(&mut self, record: &Record) -> Result<(), RecordMismatch> {
        match record {
            Record::State(_, state) => *self = *state,
            Record::Append(_, entries) => {
                let from = entries.first().ok_or(RecordMismatch)?.position.index;
                if self.next == 0 && self.purged.is_none() {
                    // A log that was always empty may begin anywhere: whether a snapshot covers the earlier entries is
                    // checked where the two are combined.
                    (self.start, self.next) = (from, from);
                }
                if from != self.next {
                    return Err(RecordMismatch);
                }
                self.next += entries.len() as u64;
            }
            Record::Truncate(_, last) => {
                let next = last.map_or(0, |last| last + 1);
                if next < self.start || self.next < next {
                    return Err(RecordMismatch);
                }
                self.next = next;
            }
            Record::Purge(_, purged) => {
                if self.next < after(*purged) || after(*purged) < self.start {
                    return Err(RecordMismatch);
                }
                self.purged = *purged;
                self.settle();
            }
            Record::Floor(_, floor) => {
                if after(self.floor) <= floor.index {
                    self.floor = Some(*floor);
                }
                self.settle();
            }
            Record::Vote(_, vote) => self.vote = Some(*vote),
            Record::Committed(_, committed) => self.committed = *committed,
            Record::Replace(_, from, entries) => {
                if *from != self.start || from + entries.len() as u64 != self.next {
                    return Err(RecordMismatch);
                }
            }
            Record::Reset(_, purged) => {
                self.purged = Some(*purged);
                (self.start, self.next) = (purged.index + 1, purged.index + 1);
            }
            Record::Drop(_) => *self = Self { vote: self.vote, ..Self::default() },
            Record::Close(_) => return Err(RecordMismatch),
        }
        Ok(())
    }

    /// Releases entries that neither Raft nor the older snapshot needs.
    fn settle(&mut self) {
        self.start = self.start.max(after(self.purged).min(after(self.floor)));
    }

    /// Returns the index of the first entry that Raft has not purged.
    pub(super) fn unpurged(&self) -> u64 {
        after(self.purged)
    }
}

/// The state of a group, and the terms of its entries: few, since each lasts until a leader is lost.
#[derive(Clone, Debug, Default)]
pub(super) struct GroupSummary {
    pub(super) state: State,
    /// The first index of each term, ascending. During a replay from the middle of a log, those of the first entries
    /// may be missing.
    terms: VecDeque<(u64, Term)>,
}

impl GroupSummary {
    /// Applies `record`, which belongs to this group.
    pub(super) fn apply(&mut self, record: &Record) -> Result<(), RecordMismatch> {
        self.state.apply(record)?;
        match record {
            Record::Append(_, entries) => self.push(entries),
            Record::Replace(_, _, entries) => {
                self.terms.clear();
                self.push(entries);
            }
            Record::Truncate(..) => {
                while self.terms.back().is_some_and(|(first, _)| self.state.next <= *first) {
                    self.terms.pop_back();
                }
            }
            Record::Purge(..) | Record::Floor(..) => {
                while self.terms.get(1).is_some_and(|(first, _)| *first <= self.state.start) {
                    self.terms.pop_front();
                }
            }
            Record::Reset(..) | Record::Drop(_) => self.terms.clear(),
            Record::State(..) | Record::Vote(..) | Record::Committed(..) | Record::Close(_) => {}
        }
        Ok(())
    }

    fn push(&mut self, entries: &[LogEntry]) {
        for LogEntry { position, .. } in entries {
            if self.terms.back().is_none_or(|(_, term)| *term != position.term) {
                self.terms.push_back((position.index, position.term));
            }
        }
    }

    /// Returns the position of the entry `index`, if it is on disk or was the last to be purged.
    pub(super) fn position(&self, index: u64) -> Option<LogPosition> {
        if (self.state.start..self.state.next).contains(&index) {
            let count = self.terms.partition_point(|(first, _)| *first <= index);
            let (_, term) = self.terms.get(count.checked_sub(1)?)?;
            return Some(LogPosition { term: *term, index });
        }
        self.state.purged.filter(|purged| purged.index == index)
    }

    /// Returns the last position, purged or not.
    pub(super) fn last(&self) -> Option<LogPosition> {
        self.state.next.checked_sub(1).and_then(|last| self.position(last)).or(self.state.purged)
    }

    /// Returns its public state.
    pub(super) fn group_state(&self) -> GroupState {
        let State { vote, committed, purged, floor, .. } = self.state;
        GroupState { purged, last: self.last(), vote, committed, floor }
    }
}

/// Consecutive entries of one group in one segment. Other groups' entries may be interleaved.
#[derive(Clone, Copy, Debug)]
struct EntryRun {
    /// The index of the first.
    first: u64,
    /// The batch of the first. The others are in it or in later batches.
    at: BatchAt,
    /// How many bytes the group had appended before them.
    before_bytes: u64,
}

/// What is covered by the newest snapshot of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SnapshotCoverage {
    /// The index of the first entry that it does not cover.
    pub(super) next: u64,
    /// Its size.
    pub(super) bytes: u64,
}

/// What the log holds of one group.
#[derive(Debug, Default)]
pub(super) struct GroupIndex {
    /// All but the entries.
    pub(super) outline: GroupSummary,
    /// Where entries `start..next` are. During a replay from the middle of a log, the first ones may be missing until
    /// later records release them.
    runs: VecDeque<EntryRun>,
    /// Whether the next entry replaces a truncated one.
    is_cut: bool,
    /// Bytes that the group has appended.
    bytes: u64,
    /// The newest snapshot. `None` until the shard is open.
    saved: Option<SnapshotCoverage>,
    /// Bytes of the entries above it.
    unsaved_bytes: u64,
}

impl GroupIndex {
    fn apply(&mut self, record: &Record, at: BatchAt) -> Result<(), RecordMismatch> {
        let state = self.outline.state;
        self.outline.apply(record)?;
        match record {
            Record::Append(_, entries) => self.push(entries, at),
            Record::Replace(_, _, entries) => {
                self.clear();
                self.push(entries, at);
                self.measure();
            }
            Record::Truncate(..) if self.outline.state.next < state.next => {
                self.bytes = self.bytes_before(self.outline.state.next, state.next);
                self.trim();
                self.is_cut = true;
                self.measure();
            }
            Record::Purge(..) | Record::Floor(..) => self.trim(),
            Record::Reset(..) | Record::Drop(_) => {
                self.clear();
                self.unsaved_bytes = 0;
                if let Record::Drop(_) = record {
                    self.saved = None;
                }
            }
            Record::State(..)
            | Record::Truncate(..)
            | Record::Vote(..)
            | Record::Committed(..)
            | Record::Close(_) => {}
        }
        Ok(())
    }

    fn push(&mut self, entries: &[LogEntry], at: BatchAt) {
        let goes_on = self.runs.back().is_some_and(|last| {
            last.at.segment == at.segment && at.offset < last.at.offset + limits::LOG_STRETCH_BYTES
        });
        if !goes_on || self.is_cut {
            let first = entries.first().map_or(0, |entry| entry.position.index);
            self.runs.push_back(EntryRun { first, at, before_bytes: self.bytes });
            self.is_cut = false;
        }
        let bytes = entries.iter().map(entry_bytes).sum::<usize>() as u64;
        self.bytes += bytes;
        if self.saved.is_some() {
            self.unsaved_bytes += bytes;
        }
    }

    /// Drops the locations of entries that are no longer kept.
    fn trim(&mut self) {
        let State { start, next, .. } = self.outline.state;
        while self.runs.back().is_some_and(|last| start == next || next <= last.first) {
            self.runs.pop_back();
        }
        while self.runs.get(1).is_some_and(|second| second.first <= start) {
            self.runs.pop_front();
        }
    }

    fn clear(&mut self) {
        self.runs.clear();
        self.is_cut = false;
    }

    /// Counts what the newest snapshot does not cover.
    fn measure(&mut self) {
        let next = self.outline.state.next;
        self.unsaved_bytes = self
            .saved
            .map_or(0, |saved| self.bytes - self.bytes_before(saved.next.min(next), next));
    }

    /// Estimates the bytes that the group had appended before entry `index`, in a log that ends at `next`. The entries
    /// of a run are assumed to be of equal size.
    fn bytes_before(&self, index: u64, next: u64) -> u64 {
        let count = self.runs.partition_point(|run| run.first <= index);
        let Some(run) = count.checked_sub(1).map(|i| self.runs[i]) else {
            return self.runs.front().map_or(self.bytes, |first| first.before_bytes);
        };
        let (end, end_bytes) =
            self.runs.get(count).map_or((next, self.bytes), |run| (run.first, run.before_bytes));
        let entries = u128::from((end - run.first).max(1));
        let bytes = u128::from(end_bytes - run.before_bytes);
        let part = bytes * u128::from(index - run.first) / entries;
        run.before_bytes + u64::try_from(part).expect("a part of what fits")
    }

    /// Returns about how many bytes its entries take on disk.
    pub(super) fn disk_bytes(&self) -> u64 {
        let State { start, next, .. } = self.outline.state;
        self.bytes - self.bytes_before(start, next)
    }

    /// Returns the size of its newest snapshot, and about how many bytes the entries above that take.
    pub(super) fn unsaved(&self) -> (u64, u64) {
        (self.saved.map_or(0, |saved| saved.bytes), self.unsaved_bytes)
    }

    /// Returns whether exactly the expected entries are present.
    fn is_whole(&self) -> bool {
        let State { start, next, .. } = self.outline.state;
        match self.runs.front() {
            Some(run) => run.first <= start && start < next,
            None => start == next,
        }
    }

    /// Returns where to start reading for entry `index`, and up to which index to continue from there.
    pub(super) fn find(&self, index: u64) -> Option<(BatchAt, u64)> {
        let State { start, next, .. } = self.outline.state;
        if !(start..next).contains(&index) {
            return None;
        }
        let count = self.runs.partition_point(|run| run.first <= index);
        let run = self.runs.get(count.checked_sub(1)?)?;
        Some((run.at, self.runs.get(count).map_or(next, |run| run.first)))
    }

    /// Returns the oldest segment that the entries lie in.
    pub(super) fn oldest(&self) -> Option<SegmentId> {
        self.runs.front().map(|run| run.at.segment)
    }
}

/// What the log holds of all groups.
#[derive(Debug, Default)]
pub(super) struct Index {
    /// Ordered, so that heads are deterministic.
    pub(super) groups: BTreeMap<GroupId, GroupIndex>,
}

impl Index {
    /// Applies a record of the batch `at`.
    pub(super) fn apply(&mut self, record: &Record, at: BatchAt) -> Result<(), RecordMismatch> {
        match record.group() {
            Some(group) => self.groups.entry(group).or_default().apply(record, at),
            None => Ok(()),
        }
    }

    /// Notes what the newest snapshot of a group covers.
    pub(super) fn save(&mut self, group: GroupId, saved: SnapshotCoverage) {
        let holding = self.groups.entry(group).or_default();
        holding.saved = Some(saved);
        holding.measure();
    }

    /// Returns how much the newest snapshots of all groups hold. `None` while some are not known.
    pub(super) fn saved_bytes(&self) -> Option<u64> {
        let groups = self.groups.values().filter(|holding| 0 < holding.outline.state.next);
        groups.map(|holding| Some(holding.saved?.bytes)).sum()
    }

    /// Returns the oldest segment that entries lie in.
    pub(super) fn oldest(&self) -> Option<SegmentId> {
        self.groups.values().filter_map(GroupIndex::oldest).min()
    }

    /// Returns a group's state without the locations of its entries.
    pub(super) fn outline(&self, group: GroupId) -> GroupSummary {
        self.groups.get(&group).map(|holding| holding.outline.clone()).unwrap_or_default()
    }

    /// Returns the first group with missing entries.
    pub(super) fn broken(&self) -> Option<GroupId> {
        self.groups.iter().find(|(_, holding)| !holding.is_whole()).map(|(group, _)| *group)
    }
}
