//! Creating a log, opening an existing one, and reading the log of a stopped node.

use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use steadfast_codec::limits;
use steadfast_codec::types::{Boot, DirectoryId, GroupId, LogPosition, Sequence};
use tokio::sync::{Semaphore, mpsc};

use super::archive::{self, Archive};
use super::batch::{BLOCK_BYTES, BatchBuffer, HEADER_BYTES, Header, SegmentId, head_secret};
use super::group::{Shared, Wal};
use super::group_cache::{GroupCache, GroupCaches};
use super::recovery::{End, Recovery, read};
use super::secret::Secret;
use super::segment::{LiveSegment, Segments, failed, open_file};
use super::space::{Gauges, Pressure, SegmentLimits};
use super::tail::Tail;
use super::writer::Writer;
use super::{GroupState, LogEntry, Place, Start, WalConfig, WalError};
use crate::sys::disk::{Disk, Thread};
use crate::sys::runtime::watch;

/// Opens or creates the log of a directory.
///
/// [`Start::First`] durably creates an empty log and its directory; it erases a log with only its first head, which an
/// interrupted first start may have left. [`Start::Again`] recovers all that was durable, and syncs whatever it
/// exposes.
///
/// # Errors
///
/// [`WalError`]: the node must not start.
///
/// # Panics
///
/// If `config` is out of its bounds.
pub fn open(place: &Place, start: Start, config: WalConfig) -> Result<(Wal, Writer), WalError> {
    assert!(config.segment_bytes.is_multiple_of(BLOCK_BYTES as u64), "segments are whole blocks");
    assert!(16 * BLOCK_BYTES as u64 <= config.segment_bytes, "a segment has sixteen blocks");
    assert!(2 <= config.segments_max, "the log has two segments");
    let directory = place.directory.clone();
    let failed = |action| failed(action, &directory);
    place.disk.create_dir_all(&directory).map_err(failed("create"))?;
    let sector_bytes = place.disk.sector_bytes(&directory).map_err(failed("examine"))?;
    let align = BLOCK_BYTES.max(sector_bytes);
    let mut tail = match start {
        Start::First => found(place, config, align)?,
        Start::Again => recover(place, config, align)?,
    };
    let pressure = tail.measure().map_err(failed("examine"))?;
    Ok(handles(tail, pressure, place.disk.thread()))
}

fn handles(tail: Tail, pressure: Pressure, thread: Thread) -> (Wal, Writer) {
    let (queue, queued) = mpsc::channel(limits::LOG_QUEUE_MAX);
    let (pressure, watched) = watch::channel(pressure);
    let caches = {
        let archive = archive::lock(&tail.archive);
        let groups = archive.index.groups.iter();
        let caches = groups.map(|(group, holding)| {
            (*group, Arc::new(Mutex::new(GroupCache::new(holding.outline.clone()))))
        });
        Arc::new(GroupCaches::new(caches.collect()))
    };
    let writer = Writer::new(tail, queued, pressure, Arc::clone(&caches));
    let tail = &writer.tail;
    let wal = Wal::new(Shared {
        caches,
        wakeup: Arc::clone(&writer.wakeup),
        queue,
        gauges: Arc::clone(&tail.gauges),
        pressure: watched,
        append_bytes_max: tail.batch_bytes_max(),
        archive: Arc::clone(&tail.archive),
        thread,
        readers: Semaphore::new(limits::LOG_READERS_MAX),
    });
    (wal, writer)
}

/// Creates an empty log.
fn found(place: &Place, config: WalConfig, align: usize) -> Result<Tail, WalError> {
    let directory = place.directory.clone();
    for path in place.disk.list(&directory).map_err(failed("list", &directory))? {
        let bytes = read(&open_file(place, path.clone())?)?;
        let head = Header::read(&bytes)
            .filter(|_| head_secret(&bytes).is_some_and(|secret| Header::verifies(&bytes, secret)));
        let beyond = bytes.iter().skip(BLOCK_BYTES).any(|&byte| byte != 0);
        if beyond || head.is_some_and(|head| head.sequence != Sequence(1)) {
            return Err(WalError::Orphaned { path });
        }
        place.disk.remove_file(&path).map_err(failed("remove", &path))?;
    }
    for directory in [Some(directory.as_path()), directory.parent()].into_iter().flatten() {
        place.disk.sync_dir(directory).map_err(failed("sync", directory))?;
    }
    let mut segments = Segments::new(Arc::clone(&place.disk), &directory, config.segment_bytes);
    let secret = Secret::random().map_err(failed("generate a secret for", &directory))?;
    let file = segments.take().map_err(failed("create a log in", &directory))?;
    let live = Arc::new(LiveSegment { file, secret });
    let mut tail = new_tail(place, config, align, segments, Archive::default(), live);
    tail.begin(SegmentId(1)).map_err(failed("create a log in", &directory))?;
    tail.sync().map_err(failed("sync", &directory))?;
    Ok(tail)
}

/// Recovers an existing log.
fn recover(place: &Place, config: WalConfig, align: usize) -> Result<Tail, WalError> {
    let mut recovery = Recovery::examine(place)?;
    let (index, end) = recovery.walk()?;
    recovery.check_rest(&end)?;
    if place.boot <= end.header.boot {
        return Err(WalError::Restored { boot: place.boot, last: end.header.boot });
    }
    recovery.rewrite(&end)?;
    let (live, segments) = recovery.segments(&end, config)?;
    let last = Arc::clone(&live[&end.header.segment]);
    let archive = Archive { index, live, moving: None };
    let mut tail = new_tail(place, config, align, segments, archive, last);
    let End { header, announced } = end;
    (tail.segment, tail.offset) = (header.segment, header.offset + header.span());
    (tail.sequence, tail.synced) = (header.sequence, header.sequence);
    tail.announced = announced;
    resume(&mut tail).map_err(failed("resume the log in", &place.directory))?;
    Ok(tail)
}

/// Writes and syncs a batch under the new boot: a marker, or where there is no room for one the
/// next head.
fn resume(tail: &mut Tail) -> io::Result<()> {
    if tail.fits(HEADER_BYTES) && tail.offset.is_multiple_of(tail.align as u64) {
        tail.mark()?;
    } else {
        tail.rotate()?;
    }
    tail.sync()
}

/// Returns the tail of a log without batches.
#[expect(clippy::too_many_arguments, reason = "they are what the two ways to open a log differ in")]
fn new_tail(
    place: &Place,
    config: WalConfig,
    align: usize,
    segments: Segments,
    archive: Archive,
    live: Arc<LiveSegment>,
) -> Tail {
    Tail {
        id: place.id,
        boot: place.boot,
        config,
        align,
        segments,
        archive: Arc::new(Mutex::new(archive)),
        allowed: SegmentLimits::new(&config),
        gauges: Arc::new(Gauges::new(&config, 2 * align as u64)),
        segment: SegmentId(0),
        live,
        offset: 0,
        sequence: Sequence(0),
        synced: Sequence(0),
        announced: None,
        buffer: BatchBuffer::default(),
        is_owed: false,
    }
}

/// The log of a stopped node.
#[derive(Debug)]
pub struct StoredLog {
    archive: Mutex<Archive>,
}

impl StoredLog {
    /// Recovers the log of a data directory as its node would, but read-only.
    ///
    /// # Errors
    ///
    /// [`WalError`]: the node would not start with it either.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: PathBuf,
        id: DirectoryId,
    ) -> Result<Self, WalError> {
        let place = Place { disk, directory, id, boot: Boot::default() };
        let mut recovery = Recovery::examine(&place)?;
        let (index, end) = recovery.walk()?;
        recovery.check_rest(&end)?;
        let (live, _unused) = recovery.sorted(&end);
        Ok(Self { archive: Mutex::new(Archive { index, live, moving: None }) })
    }

    /// Returns the groups that it holds anything of, in order.
    pub fn groups(&self) -> Vec<GroupId> {
        archive::lock(&self.archive).index.groups.keys().copied().collect()
    }

    /// Returns what it holds of `group` besides entries.
    pub fn state(&self, group: GroupId) -> GroupState {
        archive::lock(&self.archive).index.outline(group).group_state()
    }

    /// Returns the range of entries after `snapshot`, for a log that starts from it. `None`: there is a gap, so the two
    /// are not a complete state.
    pub fn after(&self, group: GroupId, snapshot: Option<LogPosition>) -> Option<Range<u64>> {
        let outline = archive::lock(&self.archive).index.outline(group);
        let (from, next) = (snapshot.map_or(0, |snapshot| snapshot.index + 1), outline.state.next);
        if from < outline.state.start {
            return None;
        }
        // A log with another entry there belongs to an overwritten history.
        let there = snapshot.and_then(|snapshot| outline.position(snapshot.index));
        let is_other = there.is_some_and(|there| Some(there) != snapshot);
        Some(from..if is_other { from } else { next.max(from) })
    }

    /// Returns at least one entry from the front of `range`, and as many as fit in `bytes_max` payload bytes.
    ///
    /// # Errors
    ///
    /// If the segments cannot be read.
    pub fn entries(
        &self,
        group: GroupId,
        range: Range<u64>,
        bytes_max: u64,
    ) -> io::Result<Vec<LogEntry>> {
        archive::read(&self.archive, group, range, bytes_max)
    }
}
