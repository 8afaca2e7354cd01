//! The handles through which the node and its shards use the log.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};

use prometheus_client::metrics::histogram::Histogram;
use steadfast_codec::types::{GroupId, LogPosition, Sequence, Vote};
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::archive::{self, Archive};
use super::group_cache::{Found, GroupCache, GroupCaches, locked, split};
use super::index::{SnapshotCoverage, after};
use super::record::Record;
use super::space::{Counts, Full, Gauges, Origin, Pressure, Room};
use super::writer::{Wakeup, WriterRequest};
use super::{Done, GroupState, LogClosed, LogEntry};
use crate::mutant::Mutant;
use crate::sys::disk::Thread;
use crate::sys::runtime::watch;

/// The log of a node. Cheap to clone.
///
/// It stops when it is closed, or when this and all [`GroupLog`]s are dropped.
#[derive(Clone, Debug)]
pub struct Wal {
    pub(super) shared: Arc<Shared>,
}

/// The log of one group. Cheap to clone.
///
/// Changes are visible at once and reach the disk in order. Calls wait only for queue capacity, never for the disk; a
/// caller that needs durability passes a [`Done`].
#[derive(Clone, Debug)]
pub struct GroupLog {
    pub(super) shared: Arc<Shared>,
    id: GroupId,
    cache: Arc<Mutex<GroupCache>>,
}

/// What all handles share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) caches: Arc<GroupCaches>,
    pub(super) queue: mpsc::Sender<WriterRequest>,
    pub(super) wakeup: Arc<Wakeup>,
    pub(super) gauges: Arc<Gauges>,
    pub(super) pressure: watch::Receiver<Pressure>,
    pub(super) append_bytes_max: usize,
    pub(super) archive: Arc<Mutex<Archive>>,
    /// Where old entries are read, and the limit on concurrent reads.
    pub(super) thread: Thread,
    pub(super) readers: Semaphore,
}

impl Wal {
    /// Returns the handles of a log.
    pub(super) fn new(shared: Shared) -> Self {
        Self { shared: Arc::new(shared) }
    }

    /// Returns the log of `group`, which is empty if the group is new.
    pub fn group(&self, group: GroupId) -> GroupLog {
        let mut caches = locked(&self.shared.caches);
        let cache = Arc::clone(caches.entry(group).or_default());
        GroupLog { shared: Arc::clone(&self.shared), id: group, cache }
    }

    /// Returns the groups that were found at start or asked for since, in order.
    pub fn groups(&self) -> Vec<GroupId> {
        locked(&self.shared.caches).keys().copied().collect()
    }

    /// Drops everything of `group` except its vote, which must outlive it: a replica never votes twice in a term,
    /// whatever happens to its group. Durable once this returns.
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    pub async fn drop_group(&self, group: GroupId) -> Result<(), LogClosed> {
        let (sender, durable) = oneshot::channel();
        // The waiter may be gone.
        let done = Box::new(move || sender.send(()).unwrap_or_default());
        self.group(group).submit(Record::Drop(group), Some(done)).await?;
        durable.await.map_err(|_dropped| LogClosed)
    }

    /// Returns the last batch that is known to be durable. Peers remember it (D8).
    pub fn synced(&self) -> Sequence {
        self.shared.gauges.synced()
    }

    /// Reserves space for a proposal with `bytes` of entries. Call it before proposing, and keep the [`Room`] until
    /// they are appended.
    ///
    /// # Errors
    ///
    /// [`Full`]: not applied.
    pub fn admit(&self, bytes: u64) -> Result<Room, Full> {
        self.shared.admit(Origin::Proposal, bytes)
    }

    /// Reserves space for `bytes` of entries from a leader. Call it before Raft sees them, and keep the [`Room`] until
    /// they are appended. Requests without entries need none.
    ///
    /// # Errors
    ///
    /// [`Full`]: the request must not reach Raft.
    pub fn admit_append(&self, bytes: u64) -> Result<Room, Full> {
        self.shared.admit(Origin::Leader, bytes)
    }

    /// Watches which groups should snapshot now.
    pub fn pressure(&self) -> watch::Receiver<Pressure> {
        self.shared.pressure.clone()
    }

    /// Makes the writer measure free space: it is not notified when others fill the disk.
    pub fn measure(&self) {
        self.shared.measure();
    }

    /// Returns whether the disk has no room for the largest entry.
    pub fn is_disk_full(&self) -> bool {
        self.counts().disk_room_bytes == 0
    }

    /// Returns the log's statistics.
    pub fn counts(&self) -> Counts {
        self.shared.gauges.counts()
    }

    /// Returns the histogram of sync durations, in seconds. Clones share it.
    pub fn sync_seconds(&self) -> &Histogram {
        &self.shared.gauges.sync_seconds
    }

    /// Asks the writer to write and sync what is queued, and stop. Later changes are refused.
    pub async fn close(&self) {
        // If the writer has stopped already, there is nothing to do.
        if let Ok(permit) = self.shared.queue.reserve().await {
            permit.send(WriterRequest::Close);
        }
    }
}

impl Shared {
    fn admit(&self, origin: Origin, bytes: u64) -> Result<Room, Full> {
        let room = self.gauges.admit(origin, bytes);
        if matches!(room, Err(Full::Disk)) {
            // Space may have been freed; nothing else would make the writer check.
            self.measure();
        }
        room
    }

    fn measure(&self) {
        // One request is enough, and if the queue is full the writer will measure anyway.
        if !self.gauges.is_asked.swap(true, Ordering::Relaxed)
            && self.queue.try_send(WriterRequest::Measure).is_err()
        {
            self.gauges.is_asked.store(false, Ordering::Relaxed);
        }
    }
}

impl GroupLog {
    fn cache(&self) -> MutexGuard<'_, GroupCache> {
        locked(&self.cache)
    }

    /// Returns all but the entries, as of the last change.
    pub fn state(&self) -> GroupState {
        self.cache().outline.group_state()
    }

    /// Returns whether the node's log is low on space, so that purges must not be delayed.
    pub fn is_short(&self) -> bool {
        self.shared.gauges.is_short.load(Ordering::Relaxed)
    }

    /// Returns unpurged entries from the front of `range`: as many as fit in `bytes_max` payload bytes, and at least
    /// one if there is any. They are visible once appended, durable or not. Those no longer in memory are read from
    /// disk, off the runtime.
    ///
    /// # Errors
    ///
    /// If the segments cannot be read, or are damaged.
    pub async fn entries(&self, range: Range<u64>, bytes_max: u64) -> io::Result<Vec<LogEntry>> {
        loop {
            let (wanted, cuts) = match self.cache().find(&range, bytes_max) {
                Found::Here(entries) => return Ok(entries),
                Found::OnDisk(wanted, cuts) => (wanted, cuts),
            };
            let first = wanted.start;
            let (archive, id) = (Arc::clone(&self.shared.archive), self.id);
            let read = move || archive::read(&archive, id, wanted, bytes_max);
            let turn = self.shared.readers.acquire().await.map_err(io::Error::other)?;
            let entries = self.shared.thread.run::<_, io::Error, _>(read).await?;
            drop(turn);
            let cache = self.cache();
            match cache.has(&entries, cuts) {
                Some(true) if !entries.is_empty() => return Ok(entries),
                // The entries were purged or replaced meanwhile: retry.
                None => {}
                Some(_) if first < cache.outline.state.unpurged() => {}
                Some(_) => {
                    let what =
                        format!("{id}: entry {first} of the log is not where it was written");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, what));
                }
            }
        }
    }

    /// Appends entries, which must continue the log. `done` runs once they are durable.
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    ///
    /// # Panics
    ///
    /// If there are none, or they do not continue the log.
    pub async fn append(&self, entries: Vec<LogEntry>, done: Done) -> Result<(), LogClosed> {
        assert!(!entries.is_empty(), "{}: an append of nothing", self.id);
        let mut parts = split(entries, self.shared.append_bytes_max).into_iter().peekable();
        let mut done = Some(done);
        while let Some(part) = parts.next() {
            let done = if parts.peek().is_none() { done.take() } else { None };
            self.submit(Record::Append(self.id, part.into()), done).await?;
        }
        Ok(())
    }

    /// Removes the entries with an index above `last`, or all that are not purged. Not synced.
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    ///
    /// # Panics
    ///
    /// If that would remove purged entries.
    pub async fn truncate_after(&self, last: Option<u64>) -> Result<(), LogClosed> {
        let (purged, next) = {
            let state = self.cache().outline.state;
            (state.unpurged(), state.next)
        };
        let cut = last.map_or(0, |last| last + 1).max(if last.is_none() { purged } else { 0 });
        assert!(purged <= cut, "{}: truncates purged entries", self.id);
        if next <= cut {
            return Ok(());
        }
        self.submit(Record::Truncate(self.id, cut.checked_sub(1)), None).await
    }

    /// Purges the entries up to `upto`. Past the end of the log it empties the log, which then continues after `upto`.
    /// Not synced. Never undoes an earlier purge.
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    pub async fn purge(&self, upto: LogPosition) -> Result<(), LogClosed> {
        let (purged, next) = {
            let state = self.cache().outline.state;
            (state.unpurged(), state.next)
        };
        if upto.index < purged {
            return Ok(());
        }
        let record = if upto.index < next {
            Record::Purge(self.id, Some(upto))
        } else {
            Record::Reset(self.id, upto)
        };
        self.submit(record, None).await
    }

    /// Releases purged entries on disk up to `floor`, the position of the older of two verified snapshots. Not synced.
    /// Never decreases.
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    pub async fn raise_floor(&self, floor: LogPosition) -> Result<(), LogClosed> {
        self.submit(Record::Floor(self.id, floor), None).await
    }

    /// Saves the vote. `done` runs once it is durable: send no reply before that (design, invariant 1).
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    pub async fn save_vote(&self, vote: Vote, done: Done) -> Result<(), LogClosed> {
        if Mutant::VoteNotPersisted.is_on() {
            self.submit(Record::Vote(self.id, vote), None).await?;
            done();
            return Ok(());
        }
        self.submit(Record::Vote(self.id, vote), Some(done)).await
    }

    /// Saves what is known to be committed: a hint for the next start. Not synced.
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    pub async fn save_committed(&self, committed: Option<LogPosition>) -> Result<(), LogClosed> {
        self.submit(Record::Committed(self.id, committed), None).await
    }

    /// Records the position, `snapshot`, and size of the newest snapshot: the log schedules the next one from them.
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    pub async fn note_snapshot(
        &self,
        snapshot: Option<LogPosition>,
        bytes: u64,
    ) -> Result<(), LogClosed> {
        let Ok(permit) = self.shared.queue.reserve().await else { return Err(LogClosed) };
        permit.send(WriterRequest::SnapshotCoverage(
            self.id,
            SnapshotCoverage { next: after(snapshot), bytes },
        ));
        Ok(())
    }

    /// Returns whether the log continues after `snapshot` without a gap (an empty log does, and so does one that ends
    /// before it), so that the two together are a complete state. Without a snapshot: whether the log still begins with
    /// the group's first entry.
    pub fn follows(&self, snapshot: Option<LogPosition>) -> bool {
        self.cache().outline.state.start <= after(snapshot)
    }

    /// Makes the log continue after `snapshot`, the one that the replica starts from. The purge point becomes the lower
    /// of the two. If the log ends before the snapshot, or holds another entry there, it is emptied and continues after
    /// the snapshot; the vote stays.
    ///
    /// # Errors
    ///
    /// [`LogClosed`] if the writer has stopped.
    ///
    /// # Panics
    ///
    /// If the log does not follow `snapshot`.
    pub async fn start_from(&self, snapshot: Option<LogPosition>) -> Result<(), LogClosed> {
        assert!(self.follows(snapshot), "{}: a log with a gap after {snapshot:?}", self.id);
        let (rewinds, there) = {
            let cache = self.cache();
            let there = snapshot.and_then(|snapshot| cache.outline.position(snapshot.index));
            (after(snapshot) < cache.outline.state.unpurged(), there)
        };
        match snapshot {
            // Among purged entries, the one at the snapshot may be gone while later ones remain.
            Some(snapshot) if there != Some(snapshot) && !(rewinds && there.is_none()) => {
                self.submit(Record::Reset(self.id, snapshot), None).await
            }
            _ if rewinds => self.submit(Record::Purge(self.id, snapshot), None).await,
            _ => Ok(()),
        }
    }

    /// Applies a change in memory and queues its record atomically, so that both have the same order.
    async fn submit(&self, record: Record, done: Option<Done>) -> Result<(), LogClosed> {
        let Ok(permit) = self.shared.queue.reserve().await else { return Err(LogClosed) };
        let mut cache = self.cache();
        self.shared.gauges.enqueued(record.bytes());
        let change = cache.apply(self.id, &record, &self.shared.gauges);
        let is_awaited = done.is_some();
        permit.send(WriterRequest::Record(record, change, done));
        drop(cache);
        if is_awaited {
            self.shared.wakeup.signal();
        }
        Ok(())
    }
}
