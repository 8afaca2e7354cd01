//! The log of a stopped node, which may be the last copy of its cluster's data.
//!
//! Damage cuts a log into *stretches*. Each begins with a segment's head and ends before a damaged batch, so it is the
//! log as it once was. An intact log is one stretch.
//!
//! ```text
//!   head b b b c | head b X b c | head b b c | head b m
//!   +-------------------+         +-------------------+
//! ```
//!
//! A shard is read from the last stretch that has the entries after its snapshot, and never across a gap.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use steadfast_codec::types::{BootNumber, DirectoryId, GroupId, LogPosition};
use steadfast_sys::disk::Disk;

use super::archive::{self, WalContents};
use super::group_cache::lock_or_panic;
use super::index::index_after;
use super::recovery::{SalvagedWal, WalRecovery};
use super::{GroupLogStatus, LogEntry, WalError, WalHome};

#[derive(Debug)]
pub struct ReadOnlyWal {
    /// The stretches of the log that damage does not interrupt, oldest first. An intact log is one stretch.
    stretches: Vec<Mutex<WalContents>>,
    damage: Option<String>,
    /// In a damaged log: the index after the last entry of each group in any intact batch.
    seen_ends: BTreeMap<GroupId, u64>,
}

/// The entries that follow a snapshot without a gap.
#[derive(Debug, Default)]
pub struct EntriesAfterSnapshot {
    pub range: Range<u64>,
    pub status: GroupLogStatus,
    /// How many entries after `range` the log is known to have had.
    pub lost: u64,
    stretch: usize,
}

impl ReadOnlyWal {
    /// Recovers the log of a data directory as its node would, or else what is left of it.
    pub fn open(disk: Arc<dyn Disk>, directory: PathBuf, id: DirectoryId) -> Result<Self, WalError> {
        let place = WalHome { disk, directory, id, boot: BootNumber::default() };
        let mut recovery = WalRecovery::read_segment_heads(&place)?;
        let replayed = recovery.replay_all_segments();
        match replayed.and_then(|(index, end)| recovery.check_no_synced_batch_lost(&end).map(|()| (index, end))) {
            Ok((index, end)) => {
                let (live, _unused) = recovery.split_live_and_unused_files(&end);
                let stretches = vec![Mutex::new(WalContents { index, live, relocating: None })];
                Ok(Self { stretches, damage: None, seen_ends: BTreeMap::new() })
            }
            Err(WalError::Damaged { what, .. }) => {
                let SalvagedWal { stretches, segments, seen_ends } = recovery.salvage()?;
                let open = |index| Mutex::new(WalContents { index, live: segments.clone(), relocating: None });
                Ok(Self { stretches: stretches.into_iter().map(open).collect(), damage: Some(what), seen_ends })
            }
            Err(error) => Err(error),
        }
    }

    /// Returns why the log's node would not start with this log, if it is damaged.
    pub fn damage(&self) -> Option<&str> {
        self.damage.as_deref()
    }

    pub fn group_ids(&self) -> BTreeSet<GroupId> {
        let groups = |stretch: &Mutex<WalContents>| Vec::from_iter(lock_or_panic(stretch).index.groups.keys().copied());
        self.stretches.iter().flat_map(groups).collect()
    }

    /// Returns the entries of `group` that follow `snapshot`. `None`: the snapshot and the log together are not a state
    /// that the replica had.
    pub fn after_snapshot(&self, group: GroupId, snapshot: Option<LogPosition>) -> Option<EntriesAfterSnapshot> {
        let from = index_after(snapshot);
        let found = (0..self.stretches.len()).rev().find_map(|stretch| self.find_in(stretch, group, snapshot));
        let alone = || EntriesAfterSnapshot { range: from..from, ..EntriesAfterSnapshot::default() };
        let found = found.or_else(|| (self.damage.is_some() && snapshot.is_some()).then(alone))?;
        let lost = self.seen_ends.get(&group).map_or(0, |end| end.saturating_sub(found.range.end));
        Some(EntriesAfterSnapshot { lost, ..found })
    }

    fn find_in(&self, stretch: usize, group: GroupId, snapshot: Option<LogPosition>) -> Option<EntriesAfterSnapshot> {
        let archive = lock_or_panic(&self.stretches[stretch]);
        let outline = archive.index.group_summary(group);
        let (from, next) = (index_after(snapshot), outline.state.next);
        if from < next && archive.locate(group, from).is_none() {
            return None;
        }
        // A log with another entry there belongs to an overwritten history.
        let there = snapshot.and_then(|snapshot| outline.position_at(snapshot.index));
        let is_other = there.is_some_and(|there| Some(there) != snapshot);
        let range = from..if is_other { from } else { next.max(from) };
        Some(EntriesAfterSnapshot { range, status: outline.group_state(), lost: 0, stretch })
    }

    /// Returns at least one entry from the front of `range`, which lies within `found`, and up to a few MiB.
    pub fn entries(
        &self,
        group: GroupId,
        found: &EntriesAfterSnapshot,
        range: Range<u64>,
    ) -> io::Result<Vec<LogEntry>> {
        archive::read_entries(&self.stretches[found.stretch], group, range, steadfast_codec::limits::REPLAY_BYTES)
    }
}
