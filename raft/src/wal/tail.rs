//! The tail of the log: the segment being appended to, and the owner of the files.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Boot, DirectoryId, Sequence};
use tokio::time::Instant;

use super::WalConfig;
use super::archive::{self, Archive};
use super::batch::{BatchBuffer, HEAD_BYTES, HEADER_BYTES, Header, SegmentId};
use super::index::BatchAt;
use super::record::{Record, STATE_BYTES_MAX};
use super::secret::Secret;
use super::segment::{LiveSegment, Segments};
use super::space::{Gauges, Pressure, SegmentLimits, pressure};
use crate::mutant::Mutant;

/// The log as its writer sees it.
#[derive(Debug)]
pub(super) struct Tail {
    pub(super) id: DirectoryId,
    pub(super) boot: Boot,
    pub(super) config: WalConfig,
    /// What batches are aligned to: a block, or the device's sector if that is larger.
    pub(super) align: usize,
    pub(super) segments: Segments,
    /// What the log holds. It is locked for moments only, and never while the disk is busy.
    pub(super) archive: Arc<Mutex<Archive>>,
    pub(super) allowed: SegmentLimits,
    pub(super) gauges: Arc<Gauges>,
    /// The segment that is written to, and where in it the next batch goes.
    pub(super) segment: SegmentId,
    pub(super) live: Arc<LiveSegment>,
    pub(super) offset: u64,
    /// The last batch written, and the last for which a sync has returned.
    pub(super) sequence: Sequence,
    pub(super) synced: Sequence,
    /// The secret of the next segment, once the closing batch has announced it.
    pub(super) announced: Option<Secret>,
    pub(super) buffer: BatchBuffer,
    /// Whether the buffered batch is sealed but unwritten, for lack of space.
    pub(super) is_owed: bool,
}

impl Tail {
    fn archive(&self) -> MutexGuard<'_, Archive> {
        archive::lock(&self.archive)
    }

    /// Returns the most bytes of records in one batch, but for a single larger record.
    pub(super) fn batch_bytes_max(&self) -> usize {
        let quarter = usize::try_from(self.config.segment_bytes / 4).unwrap_or(usize::MAX);
        quarter.min(limits::BATCH_BYTES_MAX)
    }

    /// Writes a batch, in the next segment if this one has no room. Does not sync it.
    ///
    /// After a transient error ([`crate::sys::disk::is_passing`]) the same call resumes where this one stopped. `records`
    /// are those not yet in a batch.
    pub(super) fn write(&mut self, records: &mut Vec<Record>) -> io::Result<()> {
        self.pay()?;
        if records.is_empty() {
            return Ok(());
        }
        let bytes = HEADER_BYTES + records.iter().map(Record::bytes).sum::<usize>();
        if !self.fits(bytes) {
            self.rotate()?;
            self.relieve()?;
        }
        if !self.fits(bytes) {
            self.rotate()?;
        }
        assert!(self.fits(bytes), "a batch of {bytes} bytes fits into no segment");
        self.gauges.records.fetch_add(records.len() as u64, Ordering::Relaxed);
        self.compose(records);
        records.clear();
        self.pay()
    }

    /// Returns whether a batch of `bytes` bytes leaves room for the closing batch.
    pub(super) fn fits(&self, bytes: usize) -> bool {
        let span = bytes.next_multiple_of(self.align) as u64;
        self.announced.is_none() && self.offset + span + self.align as u64 <= self.capacity()
    }

    /// Returns the bytes of the segment that is written to.
    fn capacity(&self) -> u64 {
        self.live.file.bytes
    }

    /// Writes an empty batch that records what was synced before it (invariant 6), if there is room. Otherwise the next
    /// head records that.
    pub(super) fn mark(&mut self) -> io::Result<()> {
        self.pay()?;
        if self.fits(HEADER_BYTES) { self.put(&[]) } else { Ok(()) }
    }

    /// Makes all that was written durable.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        let began = Instant::now();
        if !Mutant::NoFsync.is_on() {
            // Never retried, whatever the error (invariant 9).
            let synced = self.live.file.file.sync_data();
            synced.map_err(|error| io::Error::other(format!("a sync failed: {error}")))?;
        }
        self.gauges.sync_seconds.observe(began.elapsed().as_secs_f64());
        self.gauges.syncs.fetch_add(1, Ordering::Relaxed);
        self.synced = self.sequence;
        self.gauges.set_synced(self.synced);
        // Every batch is synced now, so its `first` is valid (invariant 4).
        let mut archive = archive::lock(&self.archive);
        let first = archive.first(self.segment);
        let unneeded = archive.release(first);
        let used = archive.live.len();
        drop(archive);
        self.segments.take_back(unneeded, used)
    }

    /// Returns whether unneeded segments are waiting only for a sync.
    pub(super) fn retains(&self) -> bool {
        let archive = self.archive();
        let oldest = archive.live.first_key_value();
        oldest.is_some_and(|(&oldest, _)| oldest < archive.first(self.segment))
    }

    fn put(&mut self, records: &[Record]) -> io::Result<()> {
        self.compose(records);
        self.pay()
    }

    /// Makes a batch of `records`, which count as part of the log from here on.
    fn compose(&mut self, records: &[Record]) {
        let at = BatchAt { segment: self.segment, offset: self.offset };
        self.buffer.begin();
        records.iter().for_each(|record| self.buffer.push(record));
        let shared = Arc::clone(&self.archive);
        let mut archive = archive::lock(&shared);
        for record in records {
            let fits = archive.index.apply(record, at);
            assert!(fits.is_ok(), "the handles let only records pass that fit: {record:?}");
        }
        self.seal(archive.first(self.segment));
        if records.iter().any(|record| matches!(record, Record::Replace(..))) {
            archive.moving = Some((at, Bytes::copy_from_slice(self.buffer.bytes())));
        }
    }

    /// Seals the batch in the buffer, after which `first` is the oldest segment that is needed.
    fn seal(&mut self, first: SegmentId) {
        assert!(!self.is_owed, "a batch takes the place of one that was not written");
        let header = Header {
            directory: self.id,
            segment: self.segment,
            offset: self.offset,
            boot: self.boot,
            sequence: Sequence(self.sequence.0 + 1),
            synced: self.synced,
            first,
            blocks: 0,
            len: 0,
            payload_crc: 0,
        };
        self.buffer.seal(header, self.live.secret, self.align);
        self.is_owed = true;
    }

    /// Writes the buffered batch, unless that is done. Writing it twice is harmless: the bytes are the same, and
    /// nothing was written after them.
    fn pay(&mut self) -> io::Result<()> {
        if !self.is_owed {
            return Ok(());
        }
        let bytes = self.buffer.bytes();
        self.live.file.file.write_at(bytes, self.offset)?;
        self.is_owed = false;
        self.offset += bytes.len() as u64;
        self.sequence = Sequence(self.sequence.0 + 1);
        self.gauges.batches.fetch_add(1, Ordering::Relaxed);
        self.gauges.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        self.archive().moving = None;
        Ok(())
    }

    /// Ends this segment and begins the next.
    pub(super) fn rotate(&mut self) -> io::Result<()> {
        let secret = match self.announced {
            Some(secret) => secret,
            None => {
                let secret = Secret::random()?;
                self.announced = Some(secret);
                self.put(&[Record::Close(secret)])?;
                secret
            }
        };
        // Before the next head is written, all before it is durable (invariant 3).
        self.sync()?;
        self.live = Arc::new(LiveSegment { file: self.segments.take()?, secret });
        self.begin(self.segment.next())
    }

    /// Begins a segment, in the file that is live, with its head.
    pub(super) fn begin(&mut self, segment: SegmentId) -> io::Result<()> {
        (self.segment, self.offset, self.announced) = (segment, 0, None);
        self.buffer.begin_head(self.live.secret, self.live.file.bytes);
        let shared = Arc::clone(&self.archive);
        let mut archive = archive::lock(&shared);
        archive.live.insert(segment, Arc::clone(&self.live));
        for (group, holding) in &archive.index.groups {
            self.buffer.push(&Record::State(*group, holding.outline.state));
        }
        self.seal(archive.first(segment));
        drop(archive);
        self.pay()
    }

    /// Frees the oldest segments if only a few entries of idle groups pin them, by relocating those groups' entries.
    /// Groups with more entries are made to snapshot instead.
    fn relieve(&mut self) -> io::Result<()> {
        let pinning: Vec<_> = {
            let archive = self.archive();
            let oldest = archive.index.oldest();
            let is_long = 2.max(self.allowed.max / 2) < archive.live.len();
            if !is_long || oldest.is_none_or(|oldest| oldest == self.segment) {
                return Ok(());
            }
            let groups = archive.index.groups.iter();
            let pinning = groups.filter(|(_, holding)| holding.oldest() == oldest);
            pinning.map(|(group, it)| (*group, it.outline.state, it.disk_bytes())).collect()
        };
        let bytes = pinning.iter().map(|(.., bytes)| bytes).sum::<u64>();
        if self.config.segment_bytes / limits::LOG_REPLACE_PART < bytes {
            return Ok(());
        }
        let mut records = Vec::with_capacity(pinning.len());
        for (group, state, _) in pinning {
            let entries = archive::read(&self.archive, group, state.start..state.next, u64::MAX)?;
            records.push(Record::Replace(group, state.start, entries.into()));
        }
        self.put(&records)
    }

    /// Publishes the free space, and returns the groups that should snapshot.
    pub(super) fn measure(&mut self) -> io::Result<Pressure> {
        let files = self.segments.ready().saturating_add(self.segments.creatable()?);
        let (groups, used, live_bytes, pressure) = {
            let archive = archive::lock(&self.archive);
            let (index, used) = (&archive.index, archive.live.len());
            self.allowed.follow(&self.config, index, used, self.segments.space.free_bytes);
            let bytes = archive.live.values().map(|live| live.file.bytes).sum::<u64>();
            let pressure = pressure(&self.config, self.allowed, index, used);
            (index.groups.len(), used, bytes, pressure)
        };
        let align = self.align as u64;
        let head =
            (HEADER_BYTES + HEAD_BYTES + groups * STATE_BYTES_MAX).next_multiple_of(self.align);
        let capacity = self.config.segment_bytes - align - head as u64;
        let left = self.capacity().saturating_sub(self.offset + align);
        let more = self.allowed.bound.saturating_sub(used) as u64;
        // One segment stays in reserve.
        let disk_room =
            left.saturating_add(files.saturating_mul(capacity)).saturating_sub(capacity);
        let set = |gauge: &AtomicU64, value| gauge.store(value, Ordering::Relaxed);
        set(&self.gauges.log_room_bytes, left + more * capacity);
        set(&self.gauges.disk_room_bytes, disk_room);
        set(&self.gauges.disk_free_bytes, self.segments.space.free_bytes);
        set(&self.gauges.disk_total_bytes, self.segments.space.total_bytes);
        set(&self.gauges.segments, used as u64);
        set(&self.gauges.disk_bytes, live_bytes + self.segments.disk_bytes());
        self.gauges.is_short.store(self.allowed.is_short(used), Ordering::Relaxed);
        Ok(pressure)
    }
}
