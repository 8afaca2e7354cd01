//! Reads back the entries that the writer is about to relocate.
//!
//! A quiet group's few entries can lie all over a long log, and every write waits while the writer reads. So it reads
//! them a few [runs](super::index) at a time, between its batches.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::Range;
use std::sync::Mutex;

use steadfast_codec::types::GroupId;

use super::LogEntry;
use super::archive::{WalContents, read_entries};
use super::group_cache::lock_or_panic;
use super::record::WalRecord;

/// Some groups, and the indexes of all entries that each keeps.
pub(super) type KeptEntries = BTreeMap<GroupId, Range<u64>>;

#[derive(Debug, Default)]
pub(super) struct EntryCollector {
    /// Consecutive entries, from the first that each group kept at the last read.
    collected: BTreeMap<GroupId, VecDeque<LogEntry>>,
}

impl EntryCollector {
    pub(super) fn is_idle(&self) -> bool {
        self.collected.is_empty()
    }

    /// Must see every record that is written, since other entries can take the indexes of those that one removes.
    pub(super) fn note(&mut self, record: &WalRecord) {
        if let WalRecord::Truncate(group, _) | WalRecord::Reset(group, _) | WalRecord::Drop(group) = record {
            self.collected.entry(*group).and_modify(VecDeque::clear);
        }
    }

    /// Reads one more run of the `wanted` entries. A group's last run is left, since it may still grow.
    pub(super) fn read_one_run(&mut self, archive: &Mutex<WalContents>, wanted: &KeptEntries) -> io::Result<()> {
        self.keep_only(wanted);
        for (group, kept) in wanted {
            if let Some(run) = self.next_run(archive, *group, kept).filter(|run| run.end < kept.end) {
                return self.read(archive, *group, run);
            }
        }
        Ok(())
    }

    /// Reads up to `runs_max` more runs, and returns the records that relocate the `wanted` entries. `None`: some are
    /// still unread.
    pub(super) fn finish(
        &mut self,
        archive: &Mutex<WalContents>,
        wanted: &KeptEntries,
        mut runs_max: usize,
    ) -> io::Result<Option<Vec<WalRecord>>> {
        self.keep_only(wanted);
        for (group, kept) in wanted {
            while let Some(run) = self.next_run(archive, *group, kept) {
                let Some(runs_left) = runs_max.checked_sub(1) else { return Ok(None) };
                runs_max = runs_left;
                self.read(archive, *group, run)?;
            }
        }
        let groups = std::mem::take(&mut self.collected).into_iter();
        let replace = |(group, entries)| WalRecord::Replace(group, wanted[&group].start, Vec::from(entries).into());
        Ok(Some(groups.map(replace).collect()))
    }

    fn keep_only(&mut self, wanted: &KeptEntries) {
        self.collected.retain(|group, _| wanted.contains_key(group));
        for (group, kept) in wanted {
            let entries = self.collected.entry(*group).or_default();
            entries.drain(..entries.partition_point(|entry| entry.position.index < kept.start));
        }
    }

    fn next_run(&self, archive: &Mutex<WalContents>, group: GroupId, kept: &Range<u64>) -> Option<Range<u64>> {
        let next = kept.start + self.collected[&group].len() as u64;
        let (_, end) = lock_or_panic(archive).index.groups.get(&group)?.locate(next)?;
        Some(next..end)
    }

    fn read(&mut self, archive: &Mutex<WalContents>, group: GroupId, run: Range<u64>) -> io::Result<()> {
        self.collected.entry(group).or_default().extend(read_entries(archive, group, run, u64::MAX)?);
        Ok(())
    }
}
