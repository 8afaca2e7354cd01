//! The writer: drains the queue, writes one batch, syncs it, calls back. The invariants that it cites are
//! [the log's](super), not the design's.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{JoinHandle, Thread};
use std::time::Duration;
use std::{fmt, io};

use steadfast_codec::limits;
use steadfast_codec::types::GroupId;
use steadfast_sys::disk::{DiskLatencies, is_disk_full, is_disk_full_or_out_of_fds, simulate_latency};
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime::watch;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::SyncCallback;
use super::disk_waits::OpenDiskCall;
use super::group_cache::{LogCachesByGroup, lock_or_panic};
use super::index::SnapshotCoverage;
use super::record::WalRecord;
use super::space::GroupsDueForSnapshot;
use super::tail::WalSegmentAppender;

/// Before a sync that takes this long, the writer waits for other groups' entries.
const SLOW_SYNC_MIN: Duration = Duration::from_millis(1);
/// It waits so long, and again while further records come.
const GROUP_WAIT: Duration = Duration::from_micros(50);
const GROUP_WAITS_MAX: usize = 4;

/// Owns the files of a log. Runs as a thread in production and as a task in simulation, until the log is closed or its
/// last handle is dropped; then it writes and syncs what is queued, and an empty batch that records that sync.
pub struct WalWriter {
    pub(super) tail: WalSegmentAppender,
    queue: mpsc::Receiver<WalWriterRequest>,
    /// A request that did not go with the last batch.
    carried_over: Option<WalWriterRequest>,
    records: Vec<WalRecord>,
    /// Bytes that are written and still count as queued, until free space is measured again.
    written_bytes: usize,
    callbacks: Vec<SyncCallback>,
    /// A bit for each of the last syncs, which is set if it had entries of several groups.
    shared_syncs: u8,
    /// Whether the last write failed for lack of space.
    is_stuck: bool,
    snapshot_demand: watch::LatestValueSender<GroupsDueForSnapshot>,
    caches: Arc<LogCachesByGroup>,
    /// The changes whose entries may still be cached, in log order, and when they came. The last ones are being written.
    appended: VecDeque<(GroupId, u64, Instant)>,
    pub(super) wakeup: Arc<WalWriterWakeup>,
}

/// Wakes the log writer's thread when a record whose sync someone waits for is queued.
#[derive(Debug, Default)]
pub(super) struct WalWriterWakeup {
    is_signalled: AtomicBool,
    thread: OnceLock<Thread>,
}

impl WalWriterWakeup {
    pub(super) fn signal(&self) {
        self.is_signalled.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.get() {
            thread.unpark();
        }
    }

    fn wait(&self, time: Duration) {
        let began = Instant::now();
        while !self.is_signalled.load(Ordering::SeqCst)
            && let Some(left) = time.checked_sub(began.elapsed())
        {
            std::thread::park_timeout(left);
        }
    }
}

impl fmt::Debug for WalWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Writer").field("sequence", &self.tail.sequence).finish_non_exhaustive()
    }
}

impl WalWriter {
    pub(super) fn new(
        tail: WalSegmentAppender,
        queue: mpsc::Receiver<WalWriterRequest>,
        snapshot_demand: watch::LatestValueSender<GroupsDueForSnapshot>,
        caches: Arc<LogCachesByGroup>,
    ) -> Self {
        Self {
            tail,
            queue,
            carried_over: None,
            records: Vec::new(),
            written_bytes: 0,
            callbacks: Vec::new(),
            shared_syncs: 0,
            is_stuck: false,
            snapshot_demand,
            caches,
            appended: VecDeque::new(),
            wakeup: Arc::default(),
        }
    }

    /// Runs the writer in its own thread. A failed sync aborts the process: the disk's contents are then unknown, and a
    /// retry would only appear to succeed (invariant 9). So does a write that a broken disk rejects; one that lacks
    /// space waits for space.
    ///
    /// # Panics
    ///
    /// If the thread cannot be spawned.
    pub fn spawn_thread(self) -> JoinHandle<()> {
        let run = || match self.run() {
            Ok(()) => tracing::info!("the log is closed"),
            Err(error) => {
                tracing::error!(
                    %error,
                    "the log cannot be written; unacknowledged writes may be lost; aborting: check \
                     the disk, then start again"
                );
                std::process::abort();
            }
        };
        let thread = std::thread::Builder::new().name("log".to_owned());
        thread.spawn(run).expect("the system has a thread for the log")
    }

    fn run(mut self) -> io::Result<()> {
        self.wakeup.thread.get_or_init(std::thread::current);
        loop {
            // Take the next request. While the last sync ran, the queue has usually filled.
            let item = match self.next_request_or_preallocate()? {
                Some(item) => item,
                None => match self.queue.blocking_recv() {
                    Some(item) => {
                        self.wait_for_other_groups(&item);
                        item
                    }
                    None => return self.shutdown(),
                },
            };

            // Write it with all records that are queued behind it, of whichever shard. A full disk is waited out.
            self.wakeup.is_signalled.store(false, Ordering::SeqCst);
            let drains_queue = matches!(item, WalWriterRequest::Record(..));
            self.handle_request(item);
            let mut call = self.begin_disk_call();
            while !self.try_write_gathered_batch()? {
                sleep_before_retry();
                call = self.begin_disk_call();
            }

            // One sync makes the whole batch durable.
            if self.sync_and_notify(call)? {
                // The marker and commit hints would each cost a write, so both go with the next entries.
                if drains_queue && self.carried_over.is_none() {
                    self.wakeup.wait(limits::LOG_LINGER);
                }
                self.write_sync_marker_if_idle()?;
            }
        }
    }

    /// Runs the writer as a task. A sync's latency passes between the write and the sync, so that a simulated crash can
    /// fall between.
    ///
    /// # Errors
    ///
    /// If a write or sync fails: the simulated node dies of it. No callback runs after that.
    pub async fn run_simulated(mut self, latencies: impl Fn() -> DiskLatencies) -> io::Result<()> {
        loop {
            let item = match self.next_request_or_preallocate()? {
                Some(item) => item,
                None => match self.queue.recv().await {
                    Some(item) => item,
                    None => return self.shutdown(),
                },
            };
            self.handle_request(item);
            let mut call = self.begin_disk_call();
            simulate_latency(|| latencies().write).await;
            while !self.try_write_gathered_batch()? {
                tokio::time::sleep(limits::LOG_RETRY_INTERVAL).await;
                call = self.begin_disk_call();
            }
            if !self.callbacks.is_empty() {
                tokio::task::yield_now().await;
                simulate_latency(|| latencies().sync).await;
            }
            if self.sync_and_notify(call)? {
                self.write_sync_marker_if_idle()?;
            }
        }
    }

    /// Lets the entries that several shards propose together share a slow sync, although the first has woken the writer.
    #[expect(clippy::disallowed_methods, reason = "it is the log's own thread")]
    fn wait_for_other_groups(&self, first: &WalWriterRequest) {
        let is_awaited = matches!(first, WalWriterRequest::Record(_, _, Some(_)));
        if !is_awaited || self.shared_syncs == 0 || self.tail.gauges.disk_calls.waits().lasting < SLOW_SYNC_MIN {
            return;
        }
        for _ in 0..GROUP_WAITS_MAX {
            let queued = self.queue.len();
            std::thread::sleep(GROUP_WAIT);
            if self.queue.len() == queued {
                return;
            }
        }
    }

    fn begin_disk_call(&self) -> OpenDiskCall {
        self.tail.gauges.disk_calls.begin()
    }

    /// Returns the next request, if there is one. While there is none, preallocates a spare segment file.
    fn next_request_or_preallocate(&mut self) -> io::Result<Option<WalWriterRequest>> {
        loop {
            if let Some(item) = self.carried_over.take() {
                return Ok(Some(item));
            }
            if let Ok(item) = self.queue.try_recv() {
                return Ok(Some(item));
            }
            let _call = self.begin_disk_call();
            if !self.tail.segments.preallocate_step()? {
                self.publish_space_and_snapshot_due()?;
                return Ok(None);
            }
        }
    }

    /// Handles `item`. A record is gathered for the next write, together with those queued behind it.
    fn handle_request(&mut self, item: WalWriterRequest) {
        match item {
            WalWriterRequest::Record(record, change, done) => {
                self.written_bytes = self.gather_batch(record, change, done);
                let group_of = |it: &WalRecord| if let WalRecord::Append(group, _) = it { Some(*group) } else { None };
                let mut groups = self.records.iter().filter_map(group_of);
                if let Some(first) = groups.next() {
                    self.shared_syncs = self.shared_syncs << 1 | u8::from(groups.any(|other| other != first));
                }
            }
            WalWriterRequest::SnapshotCoverage(group, saved) => {
                lock_or_panic(&self.tail.archive).index.record_snapshot(group, saved);
            }
            WalWriterRequest::RefreshFreeSpace => {
                self.tail.gauges.is_refresh_pending.store(false, Ordering::Relaxed);
                self.tail.segments.invalidate_cached_free_space();
            }
            WalWriterRequest::RetireSegments => self.tail.retired_through = Some(self.tail.segment),
            WalWriterRequest::Close => self.queue.close(),
        }
    }

    /// Writes the gathered records. Returns `false` if there is no space now: entries are then refused, and the next
    /// call resumes the write.
    fn try_write_gathered_batch(&mut self) -> io::Result<bool> {
        let was_stuck = self.is_stuck;
        let written = self.tail.write_batch(&mut self.records);
        self.is_stuck = written.as_ref().is_err_and(is_disk_full_or_out_of_fds);
        match written {
            Err(error) if self.is_stuck => {
                self.tail.gauges.mark_full(is_disk_full(&error));
                if !was_stuck {
                    tracing::error!(%error, "the log cannot be written now; waiting until it can");
                }
                Ok(false)
            }
            Err(error) => Err(error),
            Ok(()) => {
                if was_stuck {
                    tracing::info!("the log can be written again");
                }
                Ok(true)
            }
        }
    }

    /// Takes records off the queue while they fit into one batch. Returns their bytes.
    fn gather_batch(&mut self, record: WalRecord, change: u64, done: Option<SyncCallback>) -> usize {
        let bytes_max = self.tail.batch_bytes_max();
        let mut bytes = self.add_record(record, change, done);
        while let Ok(item) = self.queue.try_recv() {
            match item {
                WalWriterRequest::Record(record, change, done) if bytes + record.encoded_bytes_max() <= bytes_max => {
                    bytes += self.add_record(record, change, done);
                }
                WalWriterRequest::Record(..)
                | WalWriterRequest::SnapshotCoverage(..)
                | WalWriterRequest::RefreshFreeSpace
                | WalWriterRequest::RetireSegments
                | WalWriterRequest::Close => {
                    self.carried_over = Some(item);
                    break;
                }
            }
        }
        bytes
    }

    fn add_record(&mut self, record: WalRecord, change: u64, done: Option<SyncCallback>) -> usize {
        let bytes = record.encoded_bytes_max();
        if let WalRecord::Append(group, _) = record {
            self.appended.push_back((group, change, Instant::now()));
        }
        self.records.push(record);
        self.callbacks.extend(done);
        bytes
    }

    /// Drops the oldest cached entries while the cache is too large, or holds many that only a lagging follower would
    /// need. All dequeued entries are in their segments, and can be read from there.
    fn trim_caches(&mut self) {
        let (gauges, now) = (&self.tail.gauges, Instant::now());
        while let Some(&(group, change, came)) = self.appended.front()
            && (gauges.is_cache_too_large(now - came) || limits::LOG_APPENDS_KEPT < self.appended.len())
        {
            self.appended.pop_front();
            let cache = lock_or_panic(&self.caches).get(&group).map(Arc::clone);
            if let Some(cache) = cache {
                lock_or_panic(&cache).evict_through_change_number(change);
            }
        }
    }

    /// Syncs if callers wait for durability, calls them back, and publishes the log's state. `call` began with the
    /// write. Returns whether it synced.
    ///
    /// Unneeded segments count as waiters too (invariant 4): at the bound nothing can be appended, so nothing else
    /// would trigger a sync.
    fn sync_and_notify(&mut self, call: OpenDiskCall) -> io::Result<bool> {
        let mut has_synced = false;
        self.tail.gauges.throttle_after(self.written_bytes);
        if Mutant::AckBeforeFsync.is_enabled() {
            self.callbacks.drain(..).for_each(|done| done());
            if 32 <= self.tail.sequence.0 - self.tail.synced.0 {
                self.tail.fsync_and_retire_old_segments()?;
            }
        } else if !self.callbacks.is_empty() || self.tail.has_segments_to_release() {
            self.tail.fsync_and_retire_old_segments()?;
            call.end_as_sync();
            debug_assert!(
                self.records.is_empty() && self.tail.synced == self.tail.sequence,
                "a callback runs only after its batch is written and synced (invariant 2)"
            );
            self.callbacks.drain(..).for_each(|done| done());
            has_synced = true;
        }

        // Upkeep comes after the callbacks, so that no client waits for it.
        let _call = self.begin_disk_call();
        self.preallocate_ahead()?;
        self.tail.collect_entries_to_rewrite(self.written_bytes)?;
        self.publish_space_and_snapshot_due()?;
        self.tail.gauges.subtract_queued_bytes(std::mem::take(&mut self.written_bytes));
        self.trim_caches();
        Ok(has_synced)
    }

    /// Writes an empty batch that records what was synced, unless another batch is about to follow (invariant 6).
    fn write_sync_marker_if_idle(&mut self) -> io::Result<()> {
        self.carried_over = self.carried_over.take().or_else(|| self.queue.try_recv().ok());
        if matches!(self.carried_over, Some(WalWriterRequest::Record(..))) { Ok(()) } else { self.write_sync_marker() }
    }

    /// Publishes the free space, and the groups that should snapshot.
    fn publish_space_and_snapshot_due(&mut self) -> io::Result<()> {
        self.tail.advance_erasure()?;
        let pressure = self.tail.update_gauges_get_snapshot_due()?;
        self.snapshot_demand.send_if_modified(|before| {
            let differs = *before != pressure;
            *before = pressure;
            differs
        });
        Ok(())
    }

    /// Prepares the next segment twice as fast as the current one is written, so that it is ready in time and the spare
    /// file is really allocated. No faster, because batches wait while a part is filled.
    fn preallocate_ahead(&mut self) -> io::Result<()> {
        let parts = 1 + 2 * self.written_bytes / limits::SEGMENT_FILL_BYTES;
        for _ in 0..parts {
            let is_ahead = 2 * self.tail.offset <= self.tail.segments.zero_filled_bytes();
            if is_ahead || !self.tail.segments.preallocate_step()? {
                break;
            }
        }
        Ok(())
    }

    /// Shuts the log down cleanly: everything is durable, and an empty batch records that.
    fn shutdown(mut self) -> io::Result<()> {
        self.tail.fsync_and_retire_old_segments()?;
        self.write_sync_marker()?;
        self.tail.fsync_and_retire_old_segments()
    }

    /// Records in the log what was synced. If there is no space now, the next write writes this empty batch first.
    fn write_sync_marker(&mut self) -> io::Result<()> {
        let _call = self.begin_disk_call();
        match self.tail.write_sync_marker() {
            Err(error) if is_disk_full_or_out_of_fds(&error) => Ok(()),
            marked => marked,
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "it is the log's own thread")]
fn sleep_before_retry() {
    std::thread::sleep(limits::LOG_RETRY_INTERVAL);
}

pub(super) enum WalWriterRequest {
    /// Write a record, with its group's change number. A batch is synced if it has a waiter.
    Record(WalRecord, u64, Option<SyncCallback>),
    SnapshotCoverage(GroupId, SnapshotCoverage),
    RefreshFreeSpace,
    /// Write what is queued, and stop.
    Close,
    /// Stop needing the segments that exist now, because some may be damaged.
    RetireSegments,
}

impl fmt::Debug for WalWriterRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Record(record, change, done) => {
                f.debug_tuple("Record").field(record).field(change).field(&done.is_some()).finish()
            }
            Self::SnapshotCoverage(group, saved) => {
                f.debug_tuple("SnapshotCoverage").field(group).field(saved).finish()
            }
            Self::RefreshFreeSpace => f.write_str("Measure"),
            Self::Close => f.write_str("Close"),
            Self::RetireSegments => f.write_str("RetireSegments"),
        }
    }
}
