//! The handles through which the node and its shards use the log.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use prometheus_client::metrics::histogram::Histogram;
use steadfast_codec::types::{GroupId, LogPosition, Vote, WalSequence};
use steadfast_sys::disk::{Disk, simulate_latency};
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime::watch;
use tokio::sync::{Semaphore, mpsc, oneshot};

use super::archive::{self, WalContents};
use super::group_cache::{GroupLogCache, LogCacheLookup, LogCachesByGroup, lock_or_panic, split_by_bytes};
use super::index::{SnapshotCoverage, index_after};
use super::record::WalRecord;
use super::space::{AppendOrigin, GroupsDueForSnapshot, WalFullError, WalReservation, WalSharedCounters, WalStats};
use super::writer::{WalWriterRequest, WalWriterWakeup};
use super::{DiskWaits, GroupLogStatus, LogEntry, SyncCallback, WalClosedError};

/// The log of a node. Cheap to clone.
///
/// It stops when it is closed, or when all its clones and all [`GroupLog`]s are dropped.
#[derive(Clone, Debug)]
pub struct Wal {
    pub(super) shared: Arc<WalShared>,
}

/// The log of one group. Cheap to clone.
///
/// Changes are visible at once and reach the disk in order. Calls wait only for queue capacity, never for the disk; a
/// caller that needs durability passes a [`SyncCallback`].
#[derive(Clone, Debug)]
pub struct GroupLog {
    pub(super) shared: Arc<WalShared>,
    id: GroupId,
    cache: Arc<Mutex<GroupLogCache>>,
}

#[derive(Debug)]
pub(super) struct WalShared {
    pub(super) caches: Arc<LogCachesByGroup>,
    pub(super) queue: mpsc::Sender<WalWriterRequest>,
    pub(super) wakeup: Arc<WalWriterWakeup>,
    pub(super) gauges: Arc<WalSharedCounters>,
    pub(super) pressure: watch::LatestValueReceiver<GroupsDueForSnapshot>,
    pub(super) append_bytes_max: usize,
    pub(super) archive: Arc<Mutex<WalContents>>,
    pub(super) disk: Arc<dyn Disk>,
    /// The limit on concurrent reads of old entries.
    pub(super) readers: Semaphore,
}

impl Wal {
    pub(super) fn new(shared: WalShared) -> Self {
        Self { shared: Arc::new(shared) }
    }

    /// Returns the log of `group`, which is empty if the group is new.
    pub fn group_log(&self, group: GroupId) -> GroupLog {
        let mut caches = lock_or_panic(&self.shared.caches);
        let cache = Arc::clone(caches.entry(group).or_default());
        GroupLog { shared: Arc::clone(&self.shared), id: group, cache }
    }

    /// Returns the groups found at startup or requested since, in order.
    pub fn group_ids(&self) -> Vec<GroupId> {
        lock_or_panic(&self.shared.caches).keys().copied().collect()
    }

    /// Drops everything of `group` except its vote, which must outlive the group: a replica never votes twice in a
    /// term, whatever happens to its group. Durable once this returns.
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    pub fn drop_group(&self, group: GroupId) -> BoxFuture<'_, Result<(), WalClosedError>> {
        Box::pin(async move {
            let (sender, durable) = oneshot::channel();
            // The waiter may be gone.
            let done = Box::new(move || sender.send(()).unwrap_or_default());
            self.group_log(group).submit_record(WalRecord::Drop(group), Some(done)).await?;
            durable.await.map_err(|_dropped| WalClosedError)
        })
    }

    /// Returns the number of the log's last batch that is known to be durable. Peers remember it, to notice if this
    /// node's disk loses synced writes (decision 18).
    pub fn last_synced(&self) -> WalSequence {
        self.shared.gauges.last_synced()
    }

    /// Reserves space for a proposal with `bytes` of entries. Call it before proposing, and keep the reservation until
    /// they are appended. On error the proposal is not applied.
    pub fn reserve_for_proposal(&self, bytes: u64) -> Result<WalReservation, WalFullError> {
        self.shared.reserve(AppendOrigin::Proposal, bytes)
    }

    /// Reserves space for `bytes` of entries from a leader. Call it before Raft sees them, and keep the reservation
    /// until they are appended. Requests without entries need none. On error the request must not reach Raft.
    pub fn reserve_for_follower_append(&self, bytes: u64) -> Result<WalReservation, WalFullError> {
        self.shared.reserve(AppendOrigin::Leader, bytes)
    }

    /// Watches which groups should snapshot now.
    pub fn watch_snapshot_demand(&self) -> watch::LatestValueReceiver<GroupsDueForSnapshot> {
        self.shared.pressure.clone()
    }

    /// Makes the writer measure free space: it is not notified when others fill the disk.
    pub fn refresh_free_space(&self) {
        self.shared.refresh_free_space();
    }

    /// Reads all of the log that is durable. Fails with [`io::ErrorKind::InvalidData`] if recovery at startup would
    /// find it damaged.
    pub fn verify(&self) -> BoxFuture<'_, io::Result<()>> {
        Box::pin(async move {
            let (archive, synced) = (Arc::clone(&self.shared.archive), self.last_synced());
            self.shared.disk.io_thread_mode().run(move || archive::verify_segments(&archive, synced)).await
        })
    }

    /// Has snapshots replace all segments that are on disk now, because some of the log is damaged.
    pub fn retire_segments(&self) -> BoxFuture<'_, Result<(), WalClosedError>> {
        Box::pin(async move { self.shared.queue.send(WalWriterRequest::RetireSegments).await.or(Err(WalClosedError)) })
    }

    /// Has snapshots replace all segments that are on disk now, and their bytes removed from the log's files.
    pub fn begin_erasure(&self) {
        self.shared.gauges.erasures_requested.fetch_add(1, Ordering::SeqCst);
        self.refresh_free_space();
    }

    /// Whether an erasure has yet to end. An idle writer takes its next step when it measures free space.
    pub fn is_erasing(&self) -> bool {
        let gauges = &self.shared.gauges;
        gauges.erasures_served.load(Ordering::SeqCst) < gauges.erasures_requested.load(Ordering::SeqCst)
    }

    /// Returns whether the disk has no space for the largest entry.
    pub fn is_disk_full(&self) -> bool {
        self.stats().disk_room_bytes == 0
    }

    pub fn stats(&self) -> WalStats {
        self.shared.gauges.stats()
    }

    /// Returns the histogram of sync durations, in seconds. Clones share it.
    pub fn fsync_latency_histogram(&self) -> &Histogram {
        &self.shared.gauges.sync_seconds
    }

    pub fn disk_waits(&self) -> DiskWaits {
        self.shared.gauges.disk_calls.waits()
    }

    pub fn recent_sync_durations(&self) -> Vec<Duration> {
        self.shared.gauges.lock_recent_syncs().iter().copied().collect()
    }

    /// Asks the writer to write and sync what is queued, and stop. Later changes are refused.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // If the writer has stopped already, there is nothing to do.
            if let Ok(permit) = self.shared.queue.reserve().await {
                permit.send(WalWriterRequest::Close);
            }
        })
    }
}

impl WalShared {
    fn reserve(&self, origin: AppendOrigin, bytes: u64) -> Result<WalReservation, WalFullError> {
        let room = self.gauges.reserve(origin, bytes);
        if matches!(room, Err(WalFullError::Disk)) {
            // Space may have been freed; nothing else would make the writer check.
            self.refresh_free_space();
        }
        room
    }

    fn refresh_free_space(&self) {
        // One request is enough, and if the queue is full the writer will measure anyway.
        if !self.gauges.is_refresh_pending.swap(true, Ordering::Relaxed)
            && self.queue.try_send(WalWriterRequest::RefreshFreeSpace).is_err()
        {
            self.gauges.is_refresh_pending.store(false, Ordering::Relaxed);
        }
    }
}

impl GroupLog {
    fn lock_cache(&self) -> MutexGuard<'_, GroupLogCache> {
        lock_or_panic(&self.cache)
    }

    /// Returns the status of the group's log, without its entries, as of the last change.
    pub fn state(&self) -> GroupLogStatus {
        self.lock_cache().summary.group_state()
    }

    /// Returns the payload bytes of the last `entries`. The log knows the sizes of as many entries as the target of a
    /// leadership transfer may lag, and of none from before a restart or a truncation.
    pub fn tail_bytes(&self, entries: u64) -> u64 {
        self.lock_cache().tail_bytes(entries)
    }

    /// Returns whether the next change must wait until the log's writer has taken earlier ones.
    pub fn is_queue_full(&self) -> bool {
        self.shared.queue.capacity() == 0
    }

    /// Returns whether the node's log is low on space, so that purges must not be delayed.
    pub fn is_low_on_space(&self) -> bool {
        self.shared.gauges.is_low_on_space.load(Ordering::Relaxed)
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
            let (wanted, cuts) = match self.lock_cache().lookup(&range, bytes_max) {
                LogCacheLookup::InMemory(entries) => return Ok(entries),
                LogCacheLookup::OnDisk(wanted, cuts) => (wanted, cuts),
            };
            let first = wanted.start;
            let (archive, id) = (Arc::clone(&self.shared.archive), self.id);
            let read = move || archive::read_entries(&archive, id, wanted, bytes_max);
            let turn = self.shared.readers.acquire().await.map_err(io::Error::other)?;
            let (disk, call) = (&self.shared.disk, self.shared.gauges.disk_calls.begin());
            Box::pin(simulate_latency(|| disk.simulated_latencies().unwrap_or_default().read)).await;
            let entries = disk.io_thread_mode().run::<_, io::Error, _>(read).await?;
            drop((turn, call));
            let cache = self.lock_cache();
            match cache.recheck_unless_truncated(&entries, cuts) {
                Some(true) if !entries.is_empty() => return Ok(entries),
                // The entries were purged or replaced meanwhile: retry.
                None => {}
                Some(_) if first < cache.summary.state.first_unpurged_index() => {}
                Some(_) => {
                    let what = format!("{id}: entry {first} of the log is not where it was written");
                    return Err(io::Error::new(io::ErrorKind::InvalidData, what));
                }
            }
        }
    }

    /// Appends entries, which must continue the log. `done` runs once they are durable.
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    ///
    /// # Panics
    ///
    /// If there are no entries, or they do not continue the log.
    pub async fn append(&self, entries: Vec<LogEntry>, done: SyncCallback) -> Result<(), WalClosedError> {
        assert!(!entries.is_empty(), "{}: an append of nothing", self.id);
        let mut pieces = split_by_bytes(entries, self.shared.append_bytes_max).into_iter().peekable();
        let mut done = Some(done);
        while let Some(piece) = pieces.next() {
            let done = if pieces.peek().is_none() { done.take() } else { None };
            self.submit_record(WalRecord::Append(self.id, piece.into()), done).await?;
        }
        Ok(())
    }

    /// Removes the entries with an index above `last`, or all that are not purged. Not synced.
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    ///
    /// # Panics
    ///
    /// If the truncation would remove purged entries.
    pub fn truncate_after(&self, last: Option<u64>) -> BoxFuture<'_, Result<(), WalClosedError>> {
        Box::pin(async move {
            let (purged, next) = {
                let state = self.lock_cache().summary.state;
                (state.first_unpurged_index(), state.next)
            };
            let cut = last.map_or(0, |last| last + 1).max(if last.is_none() { purged } else { 0 });
            assert!(purged <= cut, "{}: truncates purged entries", self.id);
            if next <= cut {
                return Ok(());
            }
            self.submit_record(WalRecord::Truncate(self.id, cut.checked_sub(1)), None).await
        })
    }

    /// Purges the entries up to `upto`. Past the end of the log it empties the log, which then continues after `upto`.
    /// Not synced. Never undoes an earlier purge.
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    pub fn purge(&self, upto: LogPosition) -> BoxFuture<'_, Result<(), WalClosedError>> {
        Box::pin(async move {
            let (purged, next) = {
                let state = self.lock_cache().summary.state;
                (state.first_unpurged_index(), state.next)
            };
            if upto.index < purged {
                return Ok(());
            }
            let record =
                if upto.index < next { WalRecord::Purge(self.id, Some(upto)) } else { WalRecord::Reset(self.id, upto) };
            self.submit_record(record, None).await
        })
    }

    /// Releases purged entries on disk up to `floor`, the position of the older of two verified snapshots. Not synced.
    /// Never decreases.
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    pub fn raise_retention_floor(&self, floor: LogPosition) -> BoxFuture<'_, Result<(), WalClosedError>> {
        Box::pin(async move { self.submit_record(WalRecord::Floor(self.id, floor), None).await })
    }

    /// Saves the vote. `done` runs once it is durable: send no reply before that (design, invariant 1).
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    pub fn save_vote(&self, vote: Vote, done: SyncCallback) -> BoxFuture<'_, Result<(), WalClosedError>> {
        Box::pin(async move {
            if Mutant::VoteNotPersisted.is_enabled() {
                self.submit_record(WalRecord::Vote(self.id, vote), None).await?;
                done();
                return Ok(());
            }
            self.submit_record(WalRecord::Vote(self.id, vote), Some(done)).await
        })
    }

    /// Saves the last position that is known to be committed: a hint for the next start. Not synced.
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    pub async fn save_committed(&self, committed: Option<LogPosition>) -> Result<(), WalClosedError> {
        self.submit_record(WalRecord::Committed(self.id, committed), None).await
    }

    /// Records the position, `snapshot`, and size of the newest snapshot: the log schedules the next one from them.
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    pub fn note_snapshot_index_and_size(
        &self,
        snapshot: Option<LogPosition>,
        bytes: u64,
    ) -> BoxFuture<'_, Result<(), WalClosedError>> {
        Box::pin(async move {
            let Ok(permit) = self.shared.queue.reserve().await else { return Err(WalClosedError) };
            permit.send(WalWriterRequest::SnapshotCoverage(
                self.id,
                SnapshotCoverage { next: index_after(snapshot), bytes },
            ));
            Ok(())
        })
    }

    /// Notes that entries of so many bytes took `time` to apply, as they would again at the next start.
    pub fn record_apply_time(&self, bytes: u64, time: Duration) {
        self.shared.gauges.replay_cost.record(bytes, time);
    }

    /// Returns whether the log continues after `snapshot` without a gap (an empty log does, and so does one that ends
    /// before it), so that the two together are a complete state. Without a snapshot: whether the log still begins with
    /// the group's first entry.
    pub fn has_no_gap_after_snapshot(&self, snapshot: Option<LogPosition>) -> bool {
        self.lock_cache().summary.state.start <= index_after(snapshot)
    }

    /// Makes the log continue after `snapshot`, the one that the replica starts from. The purge point becomes the lower
    /// of the two. If the log ends before the snapshot, or holds another entry there, it is emptied and continues after
    /// the snapshot; the vote stays.
    ///
    /// # Errors
    ///
    /// [`WalClosedError`] if the writer has stopped.
    ///
    /// # Panics
    ///
    /// If the log does not follow `snapshot`.
    pub fn reconcile_with_snapshot(&self, snapshot: Option<LogPosition>) -> BoxFuture<'_, Result<(), WalClosedError>> {
        Box::pin(async move {
            assert!(self.has_no_gap_after_snapshot(snapshot), "{}: a log with a gap after {snapshot:?}", self.id);
            let (rewinds, there) = {
                let cache = self.lock_cache();
                let there = snapshot.and_then(|snapshot| cache.summary.position_at(snapshot.index));
                (index_after(snapshot) < cache.summary.state.first_unpurged_index(), there)
            };
            match snapshot {
                // Among purged entries, the one at the snapshot may be gone while later ones remain.
                Some(snapshot) if there != Some(snapshot) && !(rewinds && there.is_none()) => {
                    self.submit_record(WalRecord::Reset(self.id, snapshot), None).await
                }
                _ if rewinds => self.submit_record(WalRecord::Purge(self.id, snapshot), None).await,
                _ => Ok(()),
            }
        })
    }

    /// Applies a change in memory and queues its record atomically, so that both have the same order.
    async fn submit_record(&self, record: WalRecord, done: Option<SyncCallback>) -> Result<(), WalClosedError> {
        let Ok(permit) = self.shared.queue.reserve().await else { return Err(WalClosedError) };
        let mut cache = self.lock_cache();
        self.shared.gauges.add_queued_bytes(record.encoded_bytes_max());
        let change = cache.apply_returning_change_number(self.id, &record, &self.shared.gauges);
        let is_awaited = done.is_some();
        permit.send(WalWriterRequest::Record(record, change, done));
        drop(cache);
        if is_awaited {
            self.shared.wakeup.signal();
        }
        Ok(())
    }
}
