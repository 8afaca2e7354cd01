//! openraft's log storage for a shard: a thin adapter over [`GroupLog`].
//!
//! Entries are readable once appended, and durable when openraft is notified. The log's queue preserves the
//! order of votes and entries, which openraft's safety depends on. Old entries are read from disk in
//! batches: a replica may have far more to apply than fits in memory.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, Range, RangeBounds};

use bytes::Bytes;
use futures_util::{Stream, StreamExt, TryStreamExt, future, stream};
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage};
use openraft::{EntryPayload, OptionalSend, RaftLogReader};
use steadfast_codec::limits;
use steadfast_codec::types::Vote;
use steadfast_io::wal::{GroupLog, LogEntry, WalEntryPayload};
use tokio::sync::oneshot;

use super::election::campaign::honours_earlier_leases;
use super::election::gate::ElectionGate;
use super::rpc::{PayloadKind, join_entry, split_entry};
use super::types::{
    EncodedEntry, OpenraftTypeConfig, RaftEntry, RaftLogId, RaftVote, from_raft_vote, to_log_position, to_raft_log_id,
    to_raft_vote,
};

/// One group's log, given to openraft.
#[derive(Clone, Debug)]
pub struct RaftLogStore {
    pub log: GroupLog,
    /// Is told when a vote is saved.
    pub gate: ElectionGate,
}

const READ_BYTES_MAX: u64 = limits::APPEND_BYTES_MAX as u64;

/// A placeholder for an entry's commands, which are read from the log only when the entry is applied. No real entry is
/// empty.
const LEFT_IN_LOG: EncodedEntry = EncodedEntry(Bytes::new());

impl RaftLogStore {
    fn read_in_pieces(&self, range: Range<u64>) -> impl Stream<Item = io::Result<RaftEntry>> + use<> {
        let pieces = stream::try_unfold((self.log.clone(), range), async |(log, range)| {
            let entries = log.entries(range.clone(), READ_BYTES_MAX).await?;
            let Some(last) = entries.last() else { return Ok::<_, io::Error>(None) };
            let rest = last.position.index + 1..range.end;
            Ok(Some((stream::iter(entries.into_iter().map(to_raft_entry)), (log, rest))))
        });
        pieces.try_flatten()
    }

    /// Reads `range`, or its front up to the end of the log, and fails if an entry is missing. openraft would count that
    /// entry as applied, and its worker can outlive a stopped replica, whose log may be erased.
    fn read_without_gaps(&self, range: Range<u64>) -> impl Stream<Item = io::Result<RaftEntry>> + use<> {
        let (log, mut next) = (self.log.clone(), range.start);
        let entries_then_end = self.read_in_pieces(range.clone()).map(Some).chain(stream::iter([None]));
        entries_then_end.filter_map(move |item| {
            future::ready(match item {
                Some(Ok(entry)) if entry.log_id.index == next => {
                    next += 1;
                    Some(Ok(entry))
                }
                Some(Err(error)) => Some(Err(error)),
                None if range.end <= next || log.state().last.is_some_and(|last| last.index + 1 == next) => None,
                Some(Ok(_)) | None => Some(Err(left_the_log(next))),
            })
        })
    }

    /// Gives committed entries the commands that [`RaftLogReader::entries_stream`] left in the log.
    pub(super) fn with_commands<S>(&self, entries: S) -> impl Stream<Item = S::Item>
    where
        S: Stream<Item = io::Result<EntryResponder<OpenraftTypeConfig>>> + Unpin,
    {
        stream::try_unfold((entries, Vec::new().into_iter()), move |(mut entries, mut piece)| async move {
            let Some((mut entry, responder)) = entries.try_next().await? else { return Ok(None) };
            if entry.payload == EntryPayload::Normal(LEFT_IN_LOG) {
                let position = to_log_position(&entry.log_id);
                let is_wanted = |it: &LogEntry| it.position == position;
                let mut whole = piece.find(is_wanted);
                if whole.is_none() {
                    let end = position.index + 1 + entries.size_hint().0 as u64;
                    piece = self.log.entries(position.index..end, READ_BYTES_MAX).await?.into_iter();
                    whole = piece.find(is_wanted);
                }
                entry = to_raft_entry(whole.ok_or_else(|| left_the_log(position.index))?)?;
            }
            Ok(Some(((entry, responder), (entries, piece))))
        })
    }
}

impl RaftLogReader<OpenraftTypeConfig> for RaftLogStore {
    /// Returns entries to be applied, without their commands: openraft collects them all, however large they are,
    /// before it applies the first. [`RaftLogStore::with_commands`] completes each in its turn.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read_without_gaps(to_index_range(&range)).map_ok(|mut entry| {
            if let EntryPayload::Normal(commands) = &mut entry.payload {
                *commands = LEFT_IN_LOG;
            }
            entry
        })
    }

    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read_in_pieces(to_index_range(&range)).try_collect().await
    }

    async fn limited_get_log_entries(&mut self, first: u64, end: u64) -> io::Result<Vec<RaftEntry>> {
        let entries = self.log.entries(first..end, READ_BYTES_MAX).await?;
        // Entries after a gap must not be mistaken for contiguous ones.
        let is_purged = entries.first().is_some_and(|entry| first < entry.position.index);
        if is_purged {
            return Ok(Vec::new());
        }
        entries.into_iter().map(to_raft_entry).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<RaftVote>> {
        // openraft renews the lease of a committed vote.
        let vote = self.log.state().vote.map(|it| Vote { committed: it.committed && honours_earlier_leases(), ..it });
        Ok(vote.map(to_raft_vote))
    }
}

impl RaftLogStorage<OpenraftTypeConfig> for RaftLogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<OpenraftTypeConfig>> {
        let state = self.log.state();
        Ok(LogState {
            last_purged_log_id: state.purged.map(to_raft_log_id),
            last_log_id: state.last.map(to_raft_log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    /// Returns once the vote is on disk.
    async fn save_vote(&mut self, new: &RaftVote) -> io::Result<()> {
        let (done, synced) = oneshot::channel();
        self.gate.begin_saving_vote();
        self.log.save_vote(from_raft_vote(new), completion_callback(done)).await?;
        synced.await.map_err(|_closed| io::Error::other("the log was closed while saving a vote"))?;
        self.gate.end_saving_vote();
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<RaftLogId>) -> io::Result<()> {
        Ok(self.log.save_committed(committed.as_ref().map(to_log_position)).await?)
    }

    async fn read_committed(&mut self) -> io::Result<Option<RaftLogId>> {
        Ok(self.log.state().committed.map(to_raft_log_id))
    }

    /// Queues entries for the log's writer, and returns. openraft counts this replica towards their majority, or
    /// answers the leader, only once `flushed` is called after the sync.
    async fn append<I>(&mut self, entries: I, flushed: IOFlushed<OpenraftTypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter().map(|entry| from_raft_entry(&entry)).collect();
        Ok(self.log.append(entries, Box::new(move || flushed.io_completed(Ok(())))).await?)
    }

    async fn truncate_after(&mut self, last: Option<RaftLogId>) -> io::Result<()> {
        Ok(self.log.truncate_after(last.map(|id| id.index)).await?)
    }

    async fn purge(&mut self, upto: RaftLogId) -> io::Result<()> {
        Ok(self.log.purge(to_log_position(&upto)).await?)
    }
}

fn left_the_log(index: u64) -> io::Error {
    io::Error::other(format!("entry {index} left the log before it was applied"))
}

fn to_index_range(range: &impl RangeBounds<u64>) -> Range<u64> {
    let first = match range.start_bound() {
        Bound::Included(&index) => index,
        Bound::Excluded(&index) => index + 1,
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&index) => index + 1,
        Bound::Excluded(&index) => index,
        Bound::Unbounded => u64::MAX,
    };
    first..end
}

/// Returns a callback for a log sync that wakes the receiver of `done`, if it still waits.
fn completion_callback(done: oneshot::Sender<()>) -> steadfast_io::wal::SyncCallback {
    Box::new(move || done.send(()).unwrap_or(()))
}

fn from_raft_entry(entry: &RaftEntry) -> LogEntry {
    let (position, kind, bytes) = split_entry(entry);
    let payload = match kind {
        PayloadKind::Blank => WalEntryPayload::Blank,
        PayloadKind::Commands => WalEntryPayload::Normal(bytes),
        PayloadKind::Membership => WalEntryPayload::Membership(bytes),
    };
    LogEntry { position, payload }
}

pub(super) fn to_raft_entry(entry: LogEntry) -> io::Result<RaftEntry> {
    let (kind, bytes) = match entry.payload {
        WalEntryPayload::Blank => (PayloadKind::Blank, Bytes::new()),
        WalEntryPayload::Normal(bytes) => (PayloadKind::Commands, bytes),
        WalEntryPayload::Membership(bytes) => (PayloadKind::Membership, bytes),
    };
    join_entry(entry.position, kind, bytes).map_err(io::Error::other)
}
