//! Recovery of a shard at startup.
//!
//! The log after the snapshot is replayed before the shard serves requests.
//!
//! openraft would do so as well: 64 entries at a time, on the thread that serves requests, and for one shard
//! after the other. Here the shards of a node do it side by side.
//!
//! A stopped node's replica is read the same way: its newest intact snapshot, then the log above it.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};

use steadfast_codec::types::{GroupId, LogPosition, ShardId};
use steadfast_codec::{Encode, Formatted, limits};
use steadfast_io::snapshot::{SnapshotChunkHasher, SnapshotError, SnapshotStore};
use steadfast_io::wal::{LOST_DATA_ADVICE, LogEntry, ReadOnlyWal, WalClosedError, WalEntryPayload};
use steadfast_sys::progress::WorkStep;
use tokio::time::Instant;

use super::{CHILD_START, ShardSnapshots, load_and_verify};
use crate::replica::content::{AppliedReplicaState, CommittedEntry};
use crate::replica::halting::LoggedWrite;
use crate::replica::log::to_raft_entry;
use crate::replica::rpc::RaftWireFormat;
use crate::replica::snapshots::compaction::SnapshotQueue;

#[derive(Debug)]
pub enum RecoveredShardState {
    /// A snapshot, or none where none is needed, and the log that follows it.
    Content(Box<AppliedReplicaState>),
    /// The log was purged, and no matching snapshot is readable: fetch one from a peer.
    SnapshotMissing,
}

/// Why a shard could not be opened. Nothing was deleted.
#[derive(Debug, thiserror::Error)]
pub enum ShardRecoveryError {
    /// An I/O error, possibly transient.
    #[error("the snapshots of {group} cannot be read: {source}; nothing was changed; check the disk and start again")]
    Io { group: GroupId, source: io::Error },
    /// The shard's stored data is unusable by this process; retrying will not help.
    #[error("the stored data of {group} cannot be used: {source}; nothing was changed; {advice}")]
    Unusable { group: GroupId, source: io::Error, advice: &'static str },
    #[error("{0}")]
    Halts(String),
    #[error(
        "{shard} cannot be read up to entry {index}: {why}; nothing was changed; give --stop-before the entry that the \
         node has named"
    )]
    CannotStop { shard: ShardId, index: u64, why: String },
}

impl ShardRecoveryError {
    #[expect(clippy::wildcard_enum_match_arm, reason = "what a system may say has no end")]
    pub(super) fn classify(group: GroupId, source: io::Error) -> Self {
        let advice = match source.kind() {
            io::ErrorKind::Unsupported => "start this node with the build that wrote it",
            io::ErrorKind::InvalidData => LOST_DATA_ADVICE,
            _ if source.get_ref().is_some_and(|inner| inner.is::<WalClosedError>()) => "start the node again",
            _ => return Self::Io { group, source },
        };
        Self::Unusable { group, source, advice }
    }
}

impl ShardSnapshots {
    /// Picks the newest intact snapshot that the log continues from, removes damaged ones, starts the log
    /// there, and applies committed entries. Loads are queued: loading all of a node's snapshots at once
    /// would need far more memory than the resulting states.
    pub(crate) async fn recover(&self, turns: &SnapshotQueue) -> Result<RecoveredShardState, ShardRecoveryError> {
        let refuse = |source| ShardRecoveryError::classify(self.group, source);
        for position in self.list().await.map_err(refuse)? {
            if !self.log.has_no_gap_after_snapshot(Some(position)) {
                continue;
            }
            let work = self.begin_work();
            let turn = turns.acquire_for_load().await;
            let loaded = self.load_at(&work, position).await;
            drop((turn, work));
            match loaded {
                Ok(content) => {
                    return self.start_log_and_replay(content).await.map_err(refuse);
                }
                Err(SnapshotError::Io(source)) => return Err(refuse(source)),
                Err(error @ SnapshotError::Damaged { .. }) => {
                    tracing::error!(%error, "damaged snapshot removed; trying an older one");
                    self.remove(position).await.map_err(refuse)?;
                }
            }
        }
        if !self.log.has_no_gap_after_snapshot(None) {
            return Ok(RecoveredShardState::SnapshotMissing);
        }
        self.log.note_snapshot_index_and_size(None, 0).await.map_err(|closed| refuse(closed.into()))?;
        self.start_log_and_replay(AppliedReplicaState::default()).await.map_err(refuse)
    }

    /// Whether the log still has all entries that follow a child's first state.
    pub(crate) fn can_start_as_child(&self) -> bool {
        self.log.has_no_gap_after_snapshot(Some(CHILD_START))
    }

    /// Starts the log after a child's first state, which has no snapshot yet, and applies committed entries.
    pub(crate) async fn start_as_child(
        &self,
        first: AppliedReplicaState,
    ) -> Result<RecoveredShardState, ShardRecoveryError> {
        let membership = Formatted(RaftWireFormat, &first.membership).to_bytes();
        self.stand_in.get_or_init(|| SnapshotChunkHasher::default().to_manifest(self.group, CHILD_START, membership));
        self.start_log_and_replay(first).await.map_err(|source| ShardRecoveryError::classify(self.group, source))
    }

    async fn start_log_and_replay(&self, content: AppliedReplicaState) -> io::Result<RecoveredShardState> {
        self.log.reconcile_with_snapshot(content.position).await?;
        Ok(RecoveredShardState::Content(Box::new(self.replay_committed(content).await?)))
    }
}

impl AppliedReplicaState {
    /// Applies entries, the first of which has the index `from`. Returns the index after the last.
    pub(super) fn apply_log_entries(&mut self, shard: ShardId, from: u64, entries: Vec<LogEntry>) -> io::Result<u64> {
        visit_log_entries(from, entries, |_, committed| {
            let committed = &committed?;
            committed.command_batch().inspect(|entry| self.state.prefetch(entry));
            committed.named_if_halting(shard, || self.apply_committed_entry(committed, None));
            Ok(())
        })
    }
}

/// Visits entries, the first of which has the index `from`. Returns the index after the last.
fn visit_log_entries(
    from: u64,
    entries: Vec<LogEntry>,
    mut visit: impl FnMut(u64, io::Result<CommittedEntry>) -> io::Result<()>,
) -> io::Result<u64> {
    let mut next = from;
    for entry in entries {
        if entry.position.index != next {
            break;
        }
        visit(next, to_raft_entry(entry).and_then(|it| Ok(CommittedEntry::decode(it.log_id, it.payload, None)?)))?;
        next += 1;
    }
    if next == from {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("entry {from} of the log is missing")));
    }
    Ok(next)
}

impl ShardSnapshots {
    /// Applies the entries after `content` that are known to be committed.
    pub(super) async fn replay_committed(&self, mut content: AppliedReplicaState) -> io::Result<AppliedReplicaState> {
        let (state, budgets) = (self.log.state(), &self.budgets);
        let end = state.committed.min(state.last).map_or(0, |last| last.index + 1);
        let mut next = content.position.map_or(0, |position| position.index + 1);
        let work = self.begin_work();
        work.progress.begin_step(WorkStep::Replaying, end.saturating_sub(next));
        while next < end {
            let entries = self.log.entries(next..end, limits::REPLAY_BYTES).await?;
            let (count, began) = (entries.len() as u64, Instant::now());
            let bytes =
                entries.iter().map(|it| if let WalEntryPayload::Normal(it) = &it.payload { it.len() } else { 0 });
            let bytes = bytes.sum::<usize>() as u64;
            let (shard, budgets) = (self.group.shard, budgets.clone());
            let follow =
                move || budgets.apply(|| content.apply_log_entries(shard, next, entries)).map(|next| (content, next));
            (content, next) = work.run::<_, io::Error, _>(follow).await?;
            work.progress.advance(count);
            self.log.record_apply_time(bytes, began.elapsed());
        }
        Ok(content)
    }
}

/// What a replica held when its node stopped.
#[derive(Debug)]
pub struct OfflineReplica {
    /// The state, and the last entry that it reflects.
    pub content: AppliedReplicaState,
    /// The last entry that the replica knew to be committed.
    pub committed: Option<LogPosition>,
    /// How many entries of the replica's log come after `committed`. They may be on a majority or only on this replica;
    /// some may have been discarded since.
    pub uncommitted: u64,
    /// How many later entries are known to be lost, since damage to the log precedes them.
    pub lost: u64,
    /// The errors of the damaged snapshots that are newer than the one from which `content` was read, if any.
    pub damaged: Vec<String>,
    /// The writes of the entries from the one that reading was to stop before.
    pub left_out: Vec<LoggedWrite>,
}

/// How far a replica can be read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReplicaExtent {
    /// The last entry that is known to be committed.
    pub(crate) committed: Option<LogPosition>,
    pub(crate) last: Option<LogPosition>,
}

impl OfflineReplica {
    /// Returns how far a stopped replica can be read, without loading it.
    pub(crate) fn extent(store: &dyn SnapshotStore, log: &ReadOnlyWal, group: GroupId) -> io::Result<ReplicaExtent> {
        let snapshot = store.list(group)?.first().copied();
        let status = log.after_snapshot(group, snapshot).unwrap_or_default().status;
        Ok(ReplicaExtent { committed: status.committed.max(snapshot), last: status.last.max(snapshot) })
    }

    /// Reads a replica, including entries not known to be committed. `None`: its log continues from a missing or damaged
    /// snapshot. `first` is what its log begins with. The entries from the index `stop_before` on are not applied.
    pub(crate) fn read(
        store: &dyn SnapshotStore,
        log: &ReadOnlyWal,
        (group, first): (GroupId, &AppliedReplicaState),
        stop_before: Option<u64>,
    ) -> Result<Option<Self>, ShardRecoveryError> {
        let refuse = |source| ShardRecoveryError::classify(group, source);
        let mut damaged = Vec::new();
        let listed = store.list(group).map_err(refuse)?;
        let is_early = |at: &LogPosition| stop_before.is_none_or(|stop| at.index < stop);
        let cannot_stop = |index, why| ShardRecoveryError::CannotStop { shard: group.shard, index, why };
        for snapshot in listed.into_iter().filter(is_early).map(Some).chain([None]) {
            let start = snapshot.or(first.position);
            let Some(found) = log.after_snapshot(group, start) else { continue };
            let loaded = snapshot.map(|at| load_and_verify(&mut *store.open_reader(group, at)?)).transpose();
            let mut content = match loaded {
                Ok(content) => content.unwrap_or_else(|| first.clone()),
                Err(SnapshotError::Io(source)) => return Err(refuse(source)),
                Err(error @ SnapshotError::Damaged { .. }) => {
                    damaged.push(error.to_string());
                    continue;
                }
            };
            let (after, committed) = (&found.range, found.status.committed.max(start));
            let known = committed.map_or(0, |at| at.index + 1).clamp(after.start, after.end);
            let (mut next, end, mut left_out) = (after.start, stop_before.unwrap_or(after.end), Vec::new());
            if stop_before.is_some_and(|stop| !after.contains(&stop)) {
                return Err(cannot_stop(end, format!("its log ends before entry {}", after.end)));
            }
            while next < end {
                let entries = log.entries(group, &found, next..end).map_err(refuse)?;
                let applied = catch_unwind(AssertUnwindSafe(|| content.apply_log_entries(group.shard, next, entries)));
                let halts =
                    |why| ShardRecoveryError::Halts(Box::<dyn Any + Send>::downcast(why).map_or_default(|it| *it));
                next = applied.map_err(halts)?.map_err(refuse)?;
            }
            while next < after.end {
                let entries = log.entries(group, &found, next..after.end).map_err(refuse)?;
                let list = |entry, committed: io::Result<CommittedEntry>| {
                    let unread = |_| vec![LoggedWrite::without_keys(entry, "an entry that cannot be read")];
                    left_out.extend(committed.map_or_else(unread, |it| it.writes()));
                    Ok(())
                };
                next = visit_log_entries(next, entries, list).map_err(refuse)?;
            }
            let uncommitted = end.saturating_sub(known);
            return Ok(Some(Self { content, committed, uncommitted, lost: found.lost, damaged, left_out }));
        }
        stop_before.map_or(Ok(None), |stop| Err(cannot_stop(stop, "no snapshot and log reach back so far".to_owned())))
    }
}
