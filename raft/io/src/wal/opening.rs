//! Creating a log, and opening an existing one.

use std::io;
use std::sync::{Arc, Mutex};

use steadfast_codec::types::WalSequence;
use steadfast_codec::{CollectMap, limits};
use steadfast_sys::disk::Disk;
use steadfast_sys::runtime::watch;
use tokio::sync::{Semaphore, mpsc};

use super::archive::WalContents;
use super::batch::{BLOCK_BYTES, HEADER_BYTES, SegmentId, WalBatchBuffer, WalBatchHeader, read_segment_checksum_seed};
use super::collector::EntryCollector;
use super::group::{Wal, WalShared};
use super::group_cache::{GroupLogCache, LogCachesByGroup, lock_or_panic};
use super::recovery::{LastValidWalBatch, WalRecovery, read_whole_file};
use super::secret::ChecksumSeed;
use super::segment::{LiveWalSegment, SegmentFilePool, map_io_error, open_if_segment};
use super::space::{GroupsDueForSnapshot, WalSegmentCountLimits, WalSharedCounters};
use super::tail::WalSegmentAppender;
use super::writer::WalWriter;
use super::{WalConfig, WalError, WalHome, WalOpenMode};

/// Opens or creates the log of a directory.
///
/// [`WalOpenMode::Create`] durably creates an empty log and its directory; it erases a log with only its initial batch,
/// which an interrupted first start may have left. [`WalOpenMode::Reopen`] recovers all that was durable, and syncs
/// whatever it exposes.
///
/// # Errors
///
/// [`WalError`]: the node must not start.
///
/// # Panics
///
/// If `config` is out of its bounds.
pub fn open_wal(place: &WalHome, start: WalOpenMode, config: WalConfig) -> Result<(Wal, WalWriter), WalError> {
    assert!(config.segment_bytes.is_multiple_of(BLOCK_BYTES as u64), "segments are whole blocks");
    assert!(16 * BLOCK_BYTES as u64 <= config.segment_bytes, "a segment has sixteen blocks");
    assert!(2 <= config.segments_max_for(0), "the log has two segments");
    let directory = place.directory.clone();
    let failed = |action| map_io_error(action, &directory);
    place.disk.create_dir_all(&directory).map_err(failed("create"))?;
    let sector_bytes = place.disk.sector_bytes(&directory).map_err(failed("examine"))?;
    let align = BLOCK_BYTES.max(sector_bytes);
    let mut tail = match start {
        WalOpenMode::Create => create_empty(place, config, align)?,
        WalOpenMode::Reopen => recover_existing(place, config, align)?,
    };
    let pressure = tail.update_gauges_get_snapshot_due().map_err(failed("examine"))?;
    Ok(create_wal_and_writer(tail, pressure, Arc::clone(&place.disk)))
}

fn create_wal_and_writer(
    tail: WalSegmentAppender,
    pressure: GroupsDueForSnapshot,
    disk: Arc<dyn Disk>,
) -> (Wal, WalWriter) {
    let (queue, queued) = mpsc::channel(limits::LOG_QUEUE_MAX);
    let (pressure, watched) = watch::channel(pressure);
    let caches = {
        let archive = lock_or_panic(&tail.archive);
        let groups = archive.index.groups.iter();
        let caches =
            groups.map(|(group, holding)| (*group, Arc::new(Mutex::new(GroupLogCache::new(holding.summary.clone())))));
        Arc::new(LogCachesByGroup::new(caches.collect_map()))
    };
    let writer = WalWriter::new(tail, queued, pressure, Arc::clone(&caches));
    let tail = &writer.tail;
    let wal = Wal::new(WalShared {
        caches,
        wakeup: Arc::clone(&writer.wakeup),
        queue,
        gauges: Arc::clone(&tail.gauges),
        pressure: watched,
        append_bytes_max: tail.batch_bytes_max(),
        archive: Arc::clone(&tail.archive),
        disk,
        readers: Semaphore::new(limits::LOG_READERS_MAX),
    });
    (wal, writer)
}

fn create_empty(place: &WalHome, config: WalConfig, align: usize) -> Result<WalSegmentAppender, WalError> {
    let directory = place.directory.clone();
    for path in place.disk.list(&directory).map_err(map_io_error("list", &directory))? {
        let Some((file, _)) = open_if_segment(place, path.clone())? else { continue };
        let bytes = read_whole_file(&file)?;
        let head = WalBatchHeader::parse_unverified(&bytes).filter(|_| {
            read_segment_checksum_seed(&bytes).is_some_and(|secret| WalBatchHeader::has_valid_checksum(&bytes, secret))
        });
        let beyond = bytes.iter().skip(BLOCK_BYTES).any(|&byte| byte != 0);
        if beyond || head.is_some_and(|head| head.sequence != WalSequence(1)) {
            return Err(WalError::Orphaned { path });
        }
        place.disk.remove_file(&path).map_err(map_io_error("remove", &path))?;
    }
    for directory in [Some(directory.as_path()), directory.parent()].into_iter().flatten() {
        place.disk.sync_dir(directory).map_err(map_io_error("sync", directory))?;
    }
    let mut segments = SegmentFilePool::new(Arc::clone(&place.disk), &directory, config.segment_bytes);
    let secret = ChecksumSeed::random().map_err(map_io_error("generate a secret for", &directory))?;
    let file = segments.take_file().map_err(map_io_error("create a log in", &directory))?;
    let live = Arc::new(LiveWalSegment { file, secret });
    let mut tail = new_tail(place, config, align, segments, WalContents::default(), live);
    tail.begin_segment(SegmentId(1)).map_err(map_io_error("create a log in", &directory))?;
    tail.fsync_and_retire_old_segments().map_err(map_io_error("sync", &directory))?;
    Ok(tail)
}

fn recover_existing(place: &WalHome, config: WalConfig, align: usize) -> Result<WalSegmentAppender, WalError> {
    let mut recovery = WalRecovery::read_segment_heads(place)?;
    let (index, end) = recovery.replay_all_segments()?;
    recovery.check_no_synced_batch_lost(&end)?;
    if place.boot <= end.header.boot {
        return Err(WalError::Restored { boot: place.boot, last: end.header.boot });
    }
    recovery.rewrite_unsynced(&end)?;
    let (live, segments) = recovery.into_live_segments_and_pool(&end, config)?;
    let last = Arc::clone(&live[&end.header.segment]);
    let archive = WalContents { index, live, relocating: None };
    let mut tail = new_tail(place, config, align, segments, archive, last);
    let LastValidWalBatch { header, next_seed } = end;
    (tail.segment, tail.offset) = (header.segment, header.offset + header.disk_bytes());
    (tail.sequence, tail.synced) = (header.sequence, header.sequence);
    tail.next_seed = next_seed;
    write_first_batch_after_boot(&mut tail).map_err(map_io_error("resume the log in", &place.directory))?;
    Ok(tail)
}

/// Writes and syncs the first batch since this start of the node: an empty batch or, if that does not fit, the batch
/// that begins the next segment.
fn write_first_batch_after_boot(tail: &mut WalSegmentAppender) -> io::Result<()> {
    if tail.fits_in_segment(HEADER_BYTES) && tail.offset.is_multiple_of(tail.align as u64) {
        tail.write_sync_marker()?;
    } else {
        tail.rotate_segment()?;
    }
    tail.fsync_and_retire_old_segments()
}

/// Returns the appender of a log that has no batches yet.
#[expect(clippy::too_many_arguments, reason = "they are what the two ways to open a log differ in")]
fn new_tail(
    place: &WalHome,
    config: WalConfig,
    align: usize,
    segments: SegmentFilePool,
    archive: WalContents,
    live: Arc<LiveWalSegment>,
) -> WalSegmentAppender {
    WalSegmentAppender {
        id: place.id,
        boot: place.boot,
        config,
        align,
        segments,
        limits: WalSegmentCountLimits::new(&config, archive.live.len()),
        archive: Arc::new(Mutex::new(archive)),
        gauges: Arc::new(WalSharedCounters::new(&config, 2 * align as u64)),
        segment: SegmentId(0),
        live,
        offset: 0,
        sequence: WalSequence(0),
        synced: WalSequence(0),
        next_seed: None,
        buffer: WalBatchBuffer::default(),
        has_unwritten_batch: false,
        retired_through: None,
        erasure: None,
        collector: EntryCollector::default(),
    }
}
