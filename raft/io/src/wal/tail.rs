//! The tail of the log: the segment being appended to, and the owner of the files.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{BootNumber, DirectoryId, WalSequence};
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::WalConfig;
use super::archive::WalContents;
use super::batch::{HEAD_BYTES, HEADER_BYTES, SegmentId, WalBatchBuffer, WalBatchHeader};
use super::collector::{EntryCollector, KeptEntries};
use super::group_cache::lock_or_panic;
use super::index::WalPosition;
use super::record::{STATE_BYTES_MAX, WalRecord};
use super::secret::ChecksumSeed;
use super::segment::{LiveWalSegment, SegmentFilePool};
use super::space::{GroupsDueForSnapshot, WalSegmentCountLimits, WalSharedCounters, snapshot_demand};

/// How much of the log stays in the page cache. It is rarely read back, and writing to pages that were just freed costs
/// far less than to cold ones, above all in a virtual machine.
const CACHED_BYTES_MAX: u64 = 2 << 20;

#[derive(Debug)]
pub(super) struct WalSegmentAppender {
    pub(super) id: DirectoryId,
    pub(super) boot: BootNumber,
    pub(super) config: WalConfig,
    /// What batches are aligned to: a block, or the device's sector if that is larger.
    pub(super) align: usize,
    pub(super) segments: SegmentFilePool,
    /// What the log holds. It is locked for moments only, and never while the disk is busy.
    pub(super) archive: Arc<Mutex<WalContents>>,
    pub(super) limits: WalSegmentCountLimits,
    pub(super) gauges: Arc<WalSharedCounters>,
    /// The segment that is written to, and where in it the next batch goes.
    pub(super) segment: SegmentId,
    pub(super) live: Arc<LiveWalSegment>,
    pub(super) offset: u64,
    /// The last batch written, and the last for which a sync has returned.
    pub(super) sequence: WalSequence,
    pub(super) synced: WalSequence,
    /// The next segment's checksum seed, once the closing batch has announced it.
    pub(super) next_seed: Option<ChecksumSeed>,
    pub(super) buffer: WalBatchBuffer,
    /// Whether the buffered batch is sealed but unwritten, for lack of space.
    pub(super) has_unwritten_batch: bool,
    /// Segments up to this id may be damaged, or are to be erased, so they are freed as soon as snapshots allow.
    pub(super) retired_through: Option<SegmentId>,
    pub(super) erasure: Option<Erasure>,
    pub(super) collector: EntryCollector,
}

/// An [erasure](super::erasure) that has begun.
#[derive(Clone, Copy, Debug)]
pub(super) struct Erasure {
    /// It serves the requests up to this one. Later ones wait, so that they cannot fill a log that does not shrink.
    pub(super) request: u64,
    pub(super) has_retired_segments: bool,
}

impl WalSegmentAppender {
    fn lock_archive(&self) -> MutexGuard<'_, WalContents> {
        lock_or_panic(&self.archive)
    }

    /// Returns the most bytes of records in one batch, but for a single larger record.
    pub(super) fn batch_bytes_max(&self) -> usize {
        let quarter = usize::try_from(self.config.segment_bytes / 4).unwrap_or(usize::MAX);
        quarter.min(limits::BATCH_BYTES_MAX)
    }

    /// Writes a batch, in the next segment if the current one is full. Does not sync it.  After a transient error
    /// ([`steadfast_sys::disk::is_disk_full_or_out_of_fds`]) the same call resumes where it stopped. `records` are those
    /// not yet in a batch.
    pub(super) fn write_batch(&mut self, records: &mut Vec<WalRecord>) -> io::Result<()> {
        self.write_sealed_batch()?;
        let is_retired = Some(self.segment) <= self.retired_through;
        if records.is_empty() {
            return if is_retired { self.rotate_segment() } else { Ok(()) };
        }
        let bytes = HEADER_BYTES + records.iter().map(WalRecord::encoded_bytes_max).sum::<usize>();
        if !self.fits_in_segment(bytes) || is_retired {
            self.rotate_segment()?;
            self.rewrite_oldest_segment_entries()?;
        }
        if !self.fits_in_segment(bytes) {
            self.rotate_segment()?;
        }
        assert!(self.fits_in_segment(bytes), "a batch of {bytes} bytes fits into no segment");
        self.gauges.records.fetch_add(records.len() as u64, Ordering::Relaxed);
        self.encode_index_and_seal_batch(records);
        records.clear();
        self.write_sealed_batch()
    }

    /// Returns whether a batch of `bytes` bytes leaves room in the current segment for the batch that closes it.
    pub(super) fn fits_in_segment(&self, bytes: usize) -> bool {
        let span = bytes.next_multiple_of(self.align) as u64;
        self.next_seed.is_none() && self.offset + span + self.align as u64 <= self.segment_bytes()
    }

    fn segment_bytes(&self) -> u64 {
        self.live.file.bytes
    }

    /// Writes an empty batch that records what was synced (invariant 6), if it fits. Otherwise the next segment's first
    /// batch records that.
    pub(super) fn write_sync_marker(&mut self) -> io::Result<()> {
        self.write_sealed_batch()?;
        if self.fits_in_segment(HEADER_BYTES) { self.compose_and_write(&[]) } else { Ok(()) }
    }

    pub(super) fn fsync_and_retire_old_segments(&mut self) -> io::Result<()> {
        let began = Instant::now();
        if !Mutant::NoFsync.is_enabled() {
            // Never retried, whatever the error (invariant 9).
            let synced = self.live.file.file.sync_data();
            synced.map_err(|error| io::Error::other(format!("a sync failed: {error}")))?;
        }
        self.gauges.record_sync(began.elapsed());
        self.synced = self.sequence;
        self.gauges.set_last_synced(self.synced);
        // Every batch is synced now, so its `first` is valid (invariant 4).
        let mut archive = lock_or_panic(&self.archive);
        let first = archive.oldest_needed_segment(self.segment);
        let unneeded = archive.release_before(first);
        let used = archive.live.len();
        drop(archive);
        if self.retired_through.take_if(|last| *last < first).is_some() {
            tracing::info!("snapshots have replaced the retired part of the log");
        }
        self.segments.retire_segments(unneeded, used)
    }

    /// Returns whether unneeded segments are waiting only for a sync.
    pub(super) fn has_segments_to_release(&self) -> bool {
        let archive = self.lock_archive();
        let oldest = archive.live.first_key_value();
        oldest.is_some_and(|(&oldest, _)| oldest < archive.oldest_needed_segment(self.segment))
    }

    fn compose_and_write(&mut self, records: &[WalRecord]) -> io::Result<()> {
        self.encode_index_and_seal_batch(records);
        self.write_sealed_batch()
    }

    /// Makes a batch of `records`, which count as part of the log from now on.
    fn encode_index_and_seal_batch(&mut self, records: &[WalRecord]) {
        let at = WalPosition { segment: self.segment, offset: self.offset };
        self.buffer.begin_batch();
        records.iter().for_each(|record| self.buffer.push(record));
        let shared = Arc::clone(&self.archive);
        let mut archive = lock_or_panic(&shared);
        for record in records {
            self.collector.note(record);
            let fits = archive.index.apply(record, at);
            assert!(fits.is_ok(), "the handles let only records pass that fit: {record:?}");
        }
        self.seal_batch(archive.oldest_needed_segment(self.segment));
        if records.iter().any(|record| matches!(record, WalRecord::Replace(..))) {
            archive.relocating = Some((at, Bytes::copy_from_slice(self.buffer.sealed_bytes())));
        }
    }

    /// Seals the buffered batch, recording `oldest_needed` in its header.
    fn seal_batch(&mut self, oldest_needed: SegmentId) {
        assert!(!self.has_unwritten_batch, "a batch takes the place of one that was not written");
        debug_assert!(oldest_needed <= self.segment, "a batch needs its own segment (invariant 4)");
        let header = WalBatchHeader {
            directory: self.id,
            segment: self.segment,
            offset: self.offset,
            boot: self.boot,
            sequence: WalSequence(self.sequence.0 + 1),
            synced: self.synced,
            oldest_needed,
            blocks: 0,
            len: 0,
            payload_crc: 0,
        };
        self.buffer.seal(header, self.live.secret, self.align);
        self.has_unwritten_batch = true;
    }

    /// Writes the buffered batch, unless it is written already. Writing it twice is harmless: the bytes are the same,
    /// and nothing was written after them.
    fn write_sealed_batch(&mut self) -> io::Result<()> {
        if !self.has_unwritten_batch {
            return Ok(());
        }
        let bytes = self.buffer.sealed_bytes();
        let end = self.offset + bytes.len() as u64;
        if self.offset / CACHED_BYTES_MAX < end / CACHED_BYTES_MAX {
            self.live.file.file.release_cache();
        }
        self.live.file.file.write_at(bytes, self.offset)?;
        self.has_unwritten_batch = false;
        self.offset = end;
        self.sequence = WalSequence(self.sequence.0 + 1);
        self.gauges.batches.fetch_add(1, Ordering::Relaxed);
        self.gauges.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.lock_archive().relocating = None;
        Ok(())
    }

    pub(super) fn rotate_segment(&mut self) -> io::Result<()> {
        let secret = match self.next_seed {
            Some(secret) => secret,
            None => {
                let secret = ChecksumSeed::random()?;
                self.next_seed = Some(secret);
                self.compose_and_write(&[WalRecord::Close(secret)])?;
                secret
            }
        };
        // Before the next head is written, all before it is durable (invariant 3).
        self.fsync_and_retire_old_segments()?;
        self.live = Arc::new(LiveWalSegment { file: self.segments.take_file()?, secret });
        self.begin_segment(self.segment.next())
    }

    /// Begins `segment` in the file of `self.live`, by writing the segment's first batch.
    pub(super) fn begin_segment(&mut self, segment: SegmentId) -> io::Result<()> {
        (self.segment, self.offset, self.next_seed) = (segment, 0, None);
        self.buffer.begin_segment_head(self.live.secret, self.live.file.bytes);
        let shared = Arc::clone(&self.archive);
        let mut archive = lock_or_panic(&shared);
        archive.live.insert(segment, Arc::clone(&self.live));
        for (group, holding) in &archive.index.groups {
            self.buffer.push(&WalRecord::State(*group, holding.summary.state));
        }
        self.seal_batch(archive.oldest_needed_segment(segment));
        drop(archive);
        self.write_sealed_batch()
    }

    /// Frees the oldest segments if only a few entries of idle groups pin them, by relocating those groups' entries.
    /// Groups with more entries are made to snapshot instead.
    fn rewrite_oldest_segment_entries(&mut self) -> io::Result<()> {
        let wanted = self.entries_to_rewrite();
        let runs = self.config.segment_bytes / limits::LOG_REWRITE_DIVISOR / limits::LOG_INDEX_SPAN_BYTES;
        // A pause is better than a full log, which begins no further segment.
        let is_urgent = self.limits.is_well_over_soft_limit(self.lock_archive().live.len())
            || self.gauges.disk_room_bytes.load(Ordering::Relaxed) < 2 * self.config.segment_bytes;
        let runs_max = if is_urgent { usize::MAX } else { wanted.len() + usize::try_from(runs).expect("few") };
        match self.collector.finish(&self.archive, &wanted, runs_max)? {
            Some(records) if !records.is_empty() => self.compose_and_write(&records),
            Some(_) | None => Ok(()),
        }
    }

    /// Reads a little of what the last segment's start has left unread, so that the next one's can relocate it. It
    /// reads more after more `written_bytes`, among which new runs begin.
    pub(super) fn collect_entries_to_rewrite(&mut self, written_bytes: usize) -> io::Result<()> {
        if self.collector.is_idle() {
            return Ok(());
        }
        let wanted = self.entries_to_rewrite();
        let spans = written_bytes as u64 / limits::LOG_INDEX_SPAN_BYTES;
        (0..=spans).try_for_each(|_| self.collector.read_one_run(&self.archive, &wanted))
    }

    /// Returns the entries of the groups that pin the oldest segment, or none if they are not worth relocating.
    fn entries_to_rewrite(&self) -> KeptEntries {
        let archive = self.lock_archive();
        let oldest = archive.index.oldest_segment();
        let is_long = 2.max(self.limits.soft_max / 2) < archive.live.len();
        if !is_long || oldest <= self.retired_through || oldest == Some(self.segment) {
            return KeptEntries::new();
        }
        let pinning = archive.index.groups.iter().filter(|(_, holding)| holding.oldest_segment() == oldest);
        let bytes: u64 = pinning.clone().map(|(_, holding)| holding.disk_bytes()).sum();
        if self.config.segment_bytes / limits::LOG_REWRITE_DIVISOR < bytes {
            return KeptEntries::new();
        }
        pinning.map(|(group, it)| (*group, it.summary.state.start..it.summary.state.next)).collect()
    }

    /// Publishes the free space, and returns the groups that should snapshot.
    pub(super) fn update_gauges_get_snapshot_due(&mut self) -> io::Result<GroupsDueForSnapshot> {
        let files = self.segments.ready_count().saturating_add(self.segments.creatable_count()?);
        let (groups, used, live_bytes, pressure) = {
            let archive = lock_or_panic(&self.archive);
            let (index, used) = (&archive.index, archive.live.len());
            self.limits.adapt(&self.config, index, used, self.segments.space.free_bytes);
            let bytes = archive.live.values().map(|live| live.file.bytes).sum::<u64>();
            let in_time = self.gauges.replay_cost.bytes_in_replay_time();
            let pressure = snapshot_demand(&self.config, self.limits, index, (used, self.retired_through), in_time);
            (index.groups.len(), used, bytes, pressure)
        };
        let align = self.align as u64;
        let head = (HEADER_BYTES + HEAD_BYTES + groups * STATE_BYTES_MAX).next_multiple_of(self.align);
        let capacity = self.config.segment_bytes - align - head as u64;
        let left = self.segment_bytes().saturating_sub(self.offset + align);
        let more = self.limits.hard_max.saturating_sub(used) as u64;
        // One segment stays in reserve.
        let disk_room = left.saturating_add(files.saturating_mul(capacity)).saturating_sub(capacity);
        let set = |gauge: &AtomicU64, value| gauge.store(value, Ordering::Relaxed);
        set(&self.gauges.log_room_bytes, left + more * capacity);
        set(&self.gauges.disk_room_bytes, disk_room);
        set(&self.gauges.disk_free_bytes, self.segments.space.free_bytes);
        set(&self.gauges.disk_total_bytes, self.segments.space.total_bytes);
        set(&self.gauges.segments, used as u64);
        set(&self.gauges.disk_bytes, live_bytes + self.segments.non_live_file_bytes());
        self.gauges.is_low_on_space.store(self.limits.is_well_over_soft_limit(used), Ordering::Relaxed);
        Ok(pressure)
    }
}
