//! Entries read back from the segments.
//!
//! Only the tail of the log is in memory. Older entries are read here, concurrently with the writer, which keeps
//! writing, purging and reusing files:
//!
//! ```text
//!   reader   find: where is entry 7?  read ............ read ........  drop
//!                    | segment 3, held by the reader                    |
//!   writer               purge up to 9, segment 3 is not needed         its file may be used again
//! ```
//!
//! 1. A reader pins the segments that it reads. Their files are not overwritten until it releases them.
//! 2. What is read must be the batch that the index names: its segment, offset and checksums. The checksums include the
//!    segment's secret, so data from a later use of the file cannot match.
//! 3. Entries that are relocated to free a segment are indexed at their new position as soon as the write begins. Until
//!    it completes, which may take long on a full disk, readers get them from memory.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::GroupId;

use super::LogEntry;
use super::batch::{HEADER_BYTES, Header, SegmentId};
use super::index::{BatchAt, Index};
use super::record::find_entries;
use super::segment::LiveSegment;

/// What the log holds, and the files that hold it.
#[derive(Debug, Default)]
pub(super) struct Archive {
    pub(super) index: Index,
    /// The segments in use, oldest first.
    pub(super) live: BTreeMap<SegmentId, Arc<LiveSegment>>,
    /// A batch of relocated entries, until it is written.
    pub(super) moving: Option<(BatchAt, Bytes)>,
}

/// Where to read.
#[derive(Debug)]
pub(super) struct Place {
    at: BatchAt,
    live: Arc<LiveSegment>,
    /// The batch there, if it is not in the file yet.
    moving: Option<Bytes>,
    /// The index up to which to read on.
    end: u64,
}

pub(super) fn lock(archive: &Mutex<Archive>) -> MutexGuard<'_, Archive> {
    archive.lock().expect("nothing panics in the middle of a change")
}

impl Archive {
    /// Returns where to read for an entry, if it is there.
    pub(super) fn find(&self, group: GroupId, index: u64) -> Option<Place> {
        let (at, end) = self.index.groups.get(&group)?.find(index)?;
        let live = Arc::clone(self.live.get(&at.segment)?);
        let moving = self.moving.as_ref().filter(|(moving, _)| *moving == at);
        Some(Place { at, live, moving: moving.map(|(_, batch)| batch.clone()), end })
    }

    /// Returns the oldest segment that is needed while `segment` is written to.
    pub(super) fn first(&self, segment: SegmentId) -> SegmentId {
        self.index.oldest().map_or(segment, |oldest| oldest.min(segment))
    }

    /// Releases the segments before `first`.
    pub(super) fn release(&mut self, first: SegmentId) -> Vec<Arc<LiveSegment>> {
        let kept = self.live.split_off(&first);
        std::mem::replace(&mut self.live, kept).into_values().collect()
    }
}

/// Reads at least one entry from the front of `range`, and as many as fit in `bytes_max` payload bytes. None: the first
/// is not, or no longer, in the log.
pub(super) fn read(
    archive: &Mutex<Archive>,
    group: GroupId,
    range: Range<u64>,
    bytes_max: u64,
) -> io::Result<Vec<LogEntry>> {
    let mut piece = Piece { entries: Vec::new(), next: range.start, bytes_left: bytes_max };
    while piece.next < range.end {
        let Some(place) = lock(archive).find(group, piece.next) else { break };
        let end = range.end.min(place.end);
        let mut batches = Batches::new(&place);
        while piece.next < end {
            let mut here = Vec::new();
            let payload = batches.next()?;
            find_entries(&payload, group, &mut here).ok_or_else(|| batches.damaged())?;
            here.retain(|entry| (piece.next..end).contains(&entry.position.index));
            for entry in here {
                if entry.position.index != piece.next {
                    return Err(batches.damaged());
                }
                if !piece.take(entry) {
                    return Ok(piece.entries);
                }
            }
        }
    }
    Ok(piece.entries)
}

/// What was read so far.
struct Piece {
    entries: Vec<LogEntry>,
    next: u64,
    bytes_left: u64,
}

impl Piece {
    /// Takes the next entry, if there is room for it.
    fn take(&mut self, entry: LogEntry) -> bool {
        let left = self.bytes_left.checked_sub(entry.payload.bytes().len() as u64);
        if left.is_none() && !self.entries.is_empty() {
            return false;
        }
        self.bytes_left = left.unwrap_or(0);
        self.next += 1;
        self.entries.push(entry);
        true
    }
}

/// Reads one batch after the other.
pub(super) struct Batches<'a> {
    live: &'a LiveSegment,
    at: BatchAt,
    /// What was read last, and from which offset on.
    window: Bytes,
    from: u64,
}

impl<'a> Batches<'a> {
    pub(super) fn new(place: &'a Place) -> Self {
        let Place { at, live, moving, .. } = place;
        Self { live, at: *at, window: moving.clone().unwrap_or_default(), from: at.offset }
    }

    /// Returns the payload of the next batch.
    pub(super) fn next(&mut self) -> io::Result<Bytes> {
        let (secret, BatchAt { segment, offset }) = (self.live.secret, self.at);
        let head = self.bytes(HEADER_BYTES)?;
        let header = Header::read(&head).filter(|header| {
            (header.segment, header.offset) == (segment, offset) && Header::verifies(&head, secret)
        });
        let header = header.ok_or_else(|| self.damaged())?;
        let batch = self.bytes(HEADER_BYTES + header.len as usize)?;
        let payload = header.payload(&batch, secret).ok_or_else(|| self.damaged())?;
        self.at.offset += header.span();
        Ok(batch.slice_ref(payload))
    }

    /// Returns the next `len` bytes; fewer only at the end of the file.
    fn bytes(&mut self, len: usize) -> io::Result<Bytes> {
        let skip = usize::try_from(self.at.offset - self.from).expect("a window fits in memory");
        if let Some(rest) = self.window.get(skip..).filter(|rest| len <= rest.len()) {
            return Ok(self.window.slice_ref(&rest[..len]));
        }
        let mut window = vec![0; len.max(limits::LOG_READ_AHEAD_BYTES)];
        let count = self.live.file.file.read_at(&mut window, self.at.offset)?;
        window.truncate(count);
        (self.window, self.from) = (window.into(), self.at.offset);
        Ok(self.window.slice(..len.min(count)))
    }

    fn damaged(&self) -> io::Error {
        let BatchAt { segment, offset } = self.at;
        let path = self.live.file.path.display();
        let what = format!("segment {} in {path} is damaged at or before {offset}", segment.0);
        io::Error::new(io::ErrorKind::InvalidData, what)
    }
}
