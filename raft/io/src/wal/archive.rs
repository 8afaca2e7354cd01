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
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, WalSequence};

use super::batch::{HEADER_BYTES, SegmentId, WalBatchHeader};
use super::group_cache::lock_or_panic;
use super::index::{WalIndex, WalPosition};
use super::record::collect_group_entries;
use super::segment::LiveWalSegment;
use super::{LogEntry, WalEntryPayload};

/// What the log holds, and the files that hold it.
#[derive(Debug, Default)]
pub(super) struct WalContents {
    pub(super) index: WalIndex,
    /// The segments in use, oldest first.
    pub(super) live: BTreeMap<SegmentId, Arc<LiveWalSegment>>,
    /// A batch of relocated entries, until it is written.
    pub(super) relocating: Option<(WalPosition, Bytes)>,
}

#[derive(Debug)]
pub(super) struct WalReadLocation {
    at: WalPosition,
    live: Arc<LiveWalSegment>,
    /// The batch at `at`, if it is being relocated and is not in the file yet.
    relocating: Option<Bytes>,
    /// The entry index up to which to read.
    end: u64,
}

impl WalContents {
    /// Returns where to read for entry `index` of `group`, if the log holds it.
    pub(super) fn locate(&self, group: GroupId, index: u64) -> Option<WalReadLocation> {
        let (at, end) = self.index.groups.get(&group)?.locate(index)?;
        let live = Arc::clone(self.live.get(&at.segment)?);
        let moving = self.relocating.as_ref().filter(|(moving, _)| *moving == at);
        Some(WalReadLocation { at, live, relocating: moving.map(|(_, batch)| batch.clone()), end })
    }

    /// Returns the oldest segment that is needed while `segment` is written to.
    pub(super) fn oldest_needed_segment(&self, segment: SegmentId) -> SegmentId {
        self.index.oldest_segment().map_or(segment, |oldest| oldest.min(segment))
    }

    pub(super) fn release_before(&mut self, first: SegmentId) -> Vec<Arc<LiveWalSegment>> {
        let kept = self.live.split_off(&first);
        std::mem::replace(&mut self.live, kept).into_values().collect()
    }
}

/// Reads at least one entry from the front of `range`, and as many as fit in `bytes_max` payload bytes. Returns none if
/// the first is not, or no longer, in the log.
pub(super) fn read_entries(
    archive: &Mutex<WalContents>,
    group: GroupId,
    range: Range<u64>,
    bytes_max: u64,
) -> io::Result<Vec<LogEntry>> {
    let mut piece = WalReadProgress { entries: Vec::new(), next: range.start, bytes_left: bytes_max };
    while piece.next < range.end {
        let Some(place) = lock_or_panic(archive).locate(group, piece.next) else { break };
        let end = range.end.min(place.end);
        let mut batches = SegmentBatchReader::new(&place);
        while piece.next < end {
            let mut here = Vec::new();
            let payload = batches.next_payload()?;
            collect_group_entries(&payload, group, &mut here).ok_or_else(|| batches.corruption_error())?;
            here.retain(|entry| (piece.next..end).contains(&entry.position.index));
            for entry in here {
                if entry.position.index != piece.next {
                    return Err(batches.corruption_error());
                }
                if !piece.try_push(entry) {
                    return Ok(piece.entries);
                }
            }
        }
    }
    Ok(piece.entries)
}

/// Reads and checks the log's batches in order, up to batch number `synced`, as recovery at startup would.
pub(super) fn verify_segments(archive: &Mutex<WalContents>, synced: WalSequence) -> io::Result<()> {
    let segments = lock_or_panic(archive).live.clone();
    // The last batch that was read, and why no more follow it in its segment.
    let mut end: Option<(WalSequence, io::Error)> = None;
    for (segment, live) in segments {
        let mut batches = SegmentBatchReader::at_head(segment, &live);
        let (mut last, _) = batches.next_batch()?;
        if let Some((_, damage)) = end.filter(|(before, _)| before.0 + 1 != last.0) {
            return Err(damage);
        }
        end = loop {
            if synced <= last {
                return Ok(());
            }
            match batches.next_batch() {
                Ok((next, _)) => last = next,
                Err(error) => break Some((last, error)),
            }
        };
        live.file.file.release_cache();
    }
    end.map_or(Ok(()), |(_, damage)| Err(damage))
}

struct WalReadProgress {
    entries: Vec<LogEntry>,
    next: u64,
    bytes_left: u64,
}

impl WalReadProgress {
    /// Takes `entry` if it is the first or fits in the bytes left, and returns whether it did.
    fn try_push(&mut self, mut entry: LogEntry) -> bool {
        let left = self.bytes_left.checked_sub(entry.payload.bytes().len() as u64);
        if left.is_none() && !self.entries.is_empty() {
            return false;
        }
        self.bytes_left = left.unwrap_or(0);
        self.next += 1;
        // A slice would keep all that was read with it in memory, which for a quiet group is a thousand times as much.
        if let WalEntryPayload::Normal(bytes) | WalEntryPayload::Membership(bytes) = &mut entry.payload {
            *bytes = Bytes::copy_from_slice(bytes);
        }
        self.entries.push(entry);
        true
    }
}

pub(super) struct SegmentBatchReader<'a> {
    live: &'a LiveWalSegment,
    at: WalPosition,
    /// The bytes that were last read from the segment, and from which offset on.
    window: Bytes,
    window_offset: u64,
}

impl<'a> SegmentBatchReader<'a> {
    pub(super) fn new(place: &'a WalReadLocation) -> Self {
        let WalReadLocation { at, live, relocating, .. } = place;
        Self { live, at: *at, window: relocating.clone().unwrap_or_default(), window_offset: at.offset }
    }

    fn at_head(segment: SegmentId, live: &'a LiveWalSegment) -> Self {
        Self { live, at: WalPosition { segment, offset: 0 }, window: Bytes::new(), window_offset: 0 }
    }

    pub(super) fn next_payload(&mut self) -> io::Result<Bytes> {
        self.next_batch().map(|(_, payload)| payload)
    }

    fn next_batch(&mut self) -> io::Result<(WalSequence, Bytes)> {
        let (secret, WalPosition { segment, offset }) = (self.live.secret, self.at);
        let head = self.read_bytes(HEADER_BYTES)?;
        let header = WalBatchHeader::parse_unverified(&head).filter(|header| {
            (header.segment, header.offset) == (segment, offset) && WalBatchHeader::has_valid_checksum(&head, secret)
        });
        let header = header.ok_or_else(|| self.corruption_error())?;
        let batch = self.read_bytes(HEADER_BYTES + header.len as usize)?;
        let payload = header.verified_payload(&batch, secret).ok_or_else(|| self.corruption_error())?;
        self.at.offset += header.disk_bytes();
        Ok((header.sequence, batch.slice_ref(payload)))
    }

    /// Returns the next `len` bytes; fewer only at the end of the file.
    fn read_bytes(&mut self, len: usize) -> io::Result<Bytes> {
        let skip = usize::try_from(self.at.offset - self.window_offset).expect("a window fits in memory");
        if let Some(rest) = self.window.get(skip..).filter(|rest| len <= rest.len()) {
            return Ok(self.window.slice_ref(&rest[..len]));
        }
        let mut window = vec![0; len.max(limits::LOG_READ_AHEAD_BYTES)];
        let count = self.live.file.file.read_at(&mut window, self.at.offset)?;
        window.truncate(count);
        (self.window, self.window_offset) = (window.into(), self.at.offset);
        Ok(self.window.slice(..len.min(count)))
    }

    fn corruption_error(&self) -> io::Error {
        let WalPosition { segment, offset } = self.at;
        let path = self.live.file.path.display();
        let what = format!("segment {} in {path} is damaged at or before {offset}", segment.0);
        io::Error::new(io::ErrorKind::InvalidData, what)
    }
}
