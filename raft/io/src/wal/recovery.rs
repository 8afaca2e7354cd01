//! Recovery: finding the chain of batches at startup, and telling a torn tail from corruption.
//!
//! Batch b follows a when both checksums hold, it lies where a ends (or is the head of the next segment), its sequence
//! is one more and its boot not smaller. The chain is walked from the segment that its last batch names as the first
//! needed. Before its last head nothing may be missing; after its end no valid header may claim that more was synced.
//! Every step is idempotent, so recovery survives a crash at any point.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{GroupId, WalSequence};
use steadfast_codec::{ByteSource, CollectMap, LittleEndian};
use steadfast_sys::mutant::Mutant;

use super::batch::{
    BLOCK_BYTES, HEAD_BYTES, HEADER_BYTES, MAGIC, SegmentId, VERSION, WalBatchHeader, read_segment_checksum_seed,
};
use super::index::{WalIndex, WalPosition, index_after};
use super::record::{WalRecord, decode_records};
use super::secret::ChecksumSeed;
use super::segment::{LiveWalSegment, SegmentFile, SegmentFilePool, map_io_error, open_if_segment};
use super::{WalConfig, WalError, WalHome};

/// Bytes of the payload of the batch that closes a segment.
const CLOSING_BYTES: usize = 17;

struct RecoveredBatch {
    header: WalBatchHeader,
    payload: Bytes,
}

impl RecoveredBatch {
    /// Returns the length of the segment that this batch begins, in bytes.
    fn declared_segment_size(&self) -> Option<u64> {
        LittleEndian(self.payload.get(HEAD_BYTES - 8..)?).read().ok()
    }
}

/// Returns the batch header at `offset`, if it verifies. Its payload may not.
fn verified_header_at(place: &WalHome, bytes: &[u8], offset: usize, secret: ChecksumSeed) -> Option<WalBatchHeader> {
    let bytes = bytes.get(offset..)?;
    let header = WalBatchHeader::parse_unverified(bytes)?;
    let here = header.directory == place.id && header.offset == offset as u64;
    (here && WalBatchHeader::has_valid_checksum(bytes, secret)).then_some(header)
}

pub(super) struct WalRecovery<'a> {
    location: &'a WalHome,
    files: Vec<SegmentFile>,
    /// For each segment with an intact head, the index of its file in `files`.
    heads: BTreeMap<SegmentId, usize>,
    /// The checksum seeds of segments, as found in plaintext.
    secrets: BTreeMap<SegmentId, ChecksumSeed>,
    /// The files already scanned, and their candidate batches that may claim more than the chain of batches holds.
    scanned: BTreeSet<usize>,
    candidates: Vec<CandidateWalBatchHeader>,
}

/// Bytes that look like a batch header, followed by as many bytes as the batch that closes a segment has.
struct CandidateWalBatchHeader {
    header: WalBatchHeader,
    bytes: Bytes,
}

/// The last batch of the log's unbroken chain of batches.
pub(super) struct LastValidWalBatch {
    pub(super) header: WalBatchHeader,
    /// The next segment's checksum seed, if this is a closing batch.
    pub(super) next_seed: Option<ChecksumSeed>,
}

/// What can be [read](super::read_only) of a damaged log.
#[derive(Default)]
pub(super) struct SalvagedWal {
    pub(super) stretches: Vec<WalIndex>,
    pub(super) segments: BTreeMap<SegmentId, Arc<LiveWalSegment>>,
    /// The index after the last entry of each group in any intact batch.
    pub(super) seen_ends: BTreeMap<GroupId, u64>,
}

impl<'a> WalRecovery<'a> {
    pub(super) fn read_segment_heads(location: &'a WalHome) -> Result<Self, WalError> {
        let mut recovery = Self {
            location,
            files: Vec::new(),
            heads: BTreeMap::new(),
            secrets: BTreeMap::new(),
            scanned: BTreeSet::new(),
            candidates: Vec::new(),
        };
        let paths = location.disk.list(&location.directory);
        for path in paths.map_err(map_io_error("list", &location.directory))? {
            if let Some((file, start)) = open_if_segment(location, path)? {
                recovery.read_segment_head(file, start)?;
            }
        }
        Ok(recovery)
    }

    fn read_segment_head(&mut self, file: SegmentFile, mut bytes: Vec<u8>) -> Result<(), WalError> {
        if bytes.starts_with(&MAGIC) && bytes.get(MAGIC.len()).is_some_and(|&v| v != VERSION) {
            return Err(WalError::Version { path: file.path, found: bytes[MAGIC.len()] });
        }
        let secret =
            read_segment_checksum_seed(&bytes).filter(|&secret| WalBatchHeader::has_valid_checksum(&bytes, secret));
        if let (Some(secret), Some(header)) = (secret, WalBatchHeader::parse_unverified(&bytes)) {
            if header.directory != self.location.id {
                let (found, expected) = (header.directory, self.location.id);
                return Err(WalError::Foreign { path: file.path, found, expected });
            }
            self.secrets.insert(header.segment, secret);
            bytes.resize(HEADER_BYTES + header.len as usize, 0);
            file.file.read_at(&mut bytes, 0).map_err(map_io_error("read", &file.path))?;
            let whole = header.offset == 0 && header.verified_payload(&bytes, secret).is_some();
            if whole && self.heads.insert(header.segment, self.files.len()).is_some() {
                return Err(self.corruption_error(format!("two files hold segment {}", header.segment.0)));
            }
        }
        self.files.push(file);
        Ok(())
    }

    fn corruption_error(&self, what: String) -> WalError {
        WalError::Damaged { directory: self.location.directory.clone(), what }
    }

    /// Returns the batches of a segment, up to the first that is damaged or does not follow the one before it.
    fn read_batch_chain(&self, segment: SegmentId, bytes: &Bytes) -> Vec<RecoveredBatch> {
        let secret = self.secrets[&segment];
        let mut batches: Vec<RecoveredBatch> = Vec::new();
        let mut offset = 0;
        while let Some(header) = verified_header_at(self.location, bytes, offset, secret) {
            let follows = batches.last().is_none_or(|last| is_successor(&last.header, &header));
            let payload = header.verified_payload(&bytes[offset..], secret);
            let Some(payload) = payload.filter(|_| follows && header.segment == segment) else {
                break;
            };
            batches.push(RecoveredBatch { header, payload: bytes.slice_ref(payload) });
            let Ok(span) = usize::try_from(header.disk_bytes()) else { break };
            offset += span;
        }
        batches
    }

    /// Walks the log's whole chain of batches. Returns the index that it builds, and the chain's last batch.
    pub(super) fn replay_all_segments(&mut self) -> Result<(WalIndex, LastValidWalBatch), WalError> {
        let Some((&highest, &file)) = self.heads.last_key_value() else {
            return Err(self.corruption_error("no segment has a valid header".to_owned()));
        };
        let bytes = read_whole_file(&self.files[file])?;
        let last = self.read_batch_chain(highest, &bytes).pop().expect("its head verifies").header;
        let mut segment = last.oldest_needed;
        let mut index = WalIndex::default();
        let mut end: Option<LastValidWalBatch> = None;
        loop {
            let Some(&file) = self.heads.get(&segment) else {
                return Err(self.corruption_error(format!("segment {} is missing", segment.0)));
            };
            let bytes = read_whole_file(&self.files[file])?;
            self.scan_for_headers(file, &bytes, last.sequence);
            let batches = self.read_batch_chain(segment, &bytes);
            let head = batches.first().expect("its head verifies");
            if head.declared_segment_size() != Some(self.files[file].bytes) {
                let path = self.files[file].path.display();
                return Err(self.corruption_error(format!("{path} does not have its original length")));
            }
            if end.as_ref().is_some_and(|end| !end.is_followed_by(&head.header, self.secrets[&segment])) {
                return Err(self.corruption_error(format!("batches before segment {} are gone", segment.0)));
            }
            let next_seed = self.replay_returning_next_seed(&mut index, &batches, end.is_none())?;
            let header = batches.last().expect("there is the head").header;
            end = Some(LastValidWalBatch { header, next_seed });
            if segment == highest {
                break;
            }
            segment = segment.next();
        }
        match (index.first_incomplete_group(), end) {
            (Some(group), _) => Err(self.corruption_error(format!("entries of {group} are missing"))),
            (None, None) => unreachable!("the loop saw a segment"),
            (None, Some(end)) => Ok((index, end)),
        }
    }

    /// Replays a segment's records. Returns the next segment's checksum seed, as announced by its closing batch.
    fn replay_returning_next_seed(
        &self,
        index: &mut WalIndex,
        batches: &[RecoveredBatch],
        first: bool,
    ) -> Result<Option<ChecksumSeed>, WalError> {
        let mut announced = None;
        for batch in batches {
            let WalBatchHeader { segment, offset, sequence, .. } = batch.header;
            let at = WalPosition { segment, offset };
            let skip = if offset == 0 { HEAD_BYTES } else { 0 };
            let read = (skip <= batch.payload.len()).then(|| batch.payload.slice(skip..));
            let read = read.as_ref().and_then(decode_records);
            for record in read.ok_or_else(|| self.corruption_error(format!("batch {sequence} is malformed")))? {
                if let WalRecord::Close(secret) = record {
                    announced = Some(secret);
                }
                // A later head repeats what the walk has found so far.
                let agrees = if let (WalRecord::State(group, state), false) = (&record, first) {
                    index.group_summary(*group).state == *state
                } else {
                    index.apply(&record, at).is_ok()
                };
                if !agrees {
                    return Err(self.corruption_error(format!("batch {sequence} contradicts earlier ones")));
                }
            }
        }
        Ok(announced)
    }

    /// Scans every file for batches that claim that more was synced than was found.  Their payloads need not be intact.
    /// Closing batches, even those that the chain does not reach, reveal the seeds of segments with damaged heads.
    pub(super) fn check_no_synced_batch_lost(&mut self, end: &LastValidWalBatch) -> Result<(), WalError> {
        let last = end.header.sequence;
        for file in 0..self.files.len() {
            if !self.scanned.contains(&file) {
                let bytes = read_whole_file(&self.files[file])?;
                self.scan_for_headers(file, &bytes, last);
            }
        }
        let mut claims = std::mem::take(&mut self.candidates);
        claims.sort_by_key(|claim| claim.header.segment);
        for CandidateWalBatchHeader { header, bytes } in claims {
            let Some(&secret) = self.secrets.get(&header.segment) else { continue };
            if !WalBatchHeader::has_valid_checksum(&bytes, secret) {
                continue;
            }
            if last < header.synced && !Mutant::DamagedLogAccepted.is_enabled() {
                return Err(self.corruption_error(format!(
                    "it ends with batch {last}, but batch {} says that everything up to {} was \
                     durable",
                    header.sequence, header.synced
                )));
            }
            let payload = header.verified_payload(&bytes, secret).map(|payload| bytes.slice_ref(payload));
            if let Some([WalRecord::Close(next)]) = payload.as_ref().and_then(decode_records).as_deref() {
                self.secrets.entry(header.segment.next()).or_insert(*next);
            }
        }
        Ok(())
    }

    /// Collects a file's unverified batch headers that matter if recovery ends at batch `last`: those that claim that a
    /// later batch was synced, and those of batches that close a segment.
    fn scan_for_headers(&mut self, file: usize, bytes: &Bytes, last: WalSequence) {
        self.scanned.insert(file);
        for offset in (0..bytes.len()).step_by(BLOCK_BYTES) {
            let Some(header) = WalBatchHeader::parse_unverified(&bytes[offset..]) else { continue };
            let is_here = header.directory == self.location.id && header.offset == offset as u64;
            let matters = last < header.synced || header.len as usize == CLOSING_BYTES;
            if is_here && matters {
                let len = (bytes.len() - offset).min(HEADER_BYTES + CLOSING_BYTES);
                let bytes = Bytes::copy_from_slice(&bytes[offset..offset + len]);
                self.candidates.push(CandidateWalBatchHeader { header, bytes });
            }
        }
    }

    /// Reads what is left of a damaged log: every unbroken run of batches that begins at an intact start of a segment.
    pub(super) fn salvage(mut self) -> Result<SalvagedWal, WalError> {
        let mut salvaged = SalvagedWal::default();
        let mut end = None::<LastValidWalBatch>;
        for (&segment, &file) in &self.heads {
            let batches = self.read_batch_chain(segment, &read_whole_file(&self.files[file])?);
            let (Some(head), Some(last)) = (batches.first(), batches.last()) else { continue };
            let is_first = end.is_none_or(|end| !end.is_followed_by(&head.header, self.secrets[&segment]));
            salvaged.stretches.extend(is_first.then(WalIndex::default));
            let index = salvaged.stretches.last_mut().expect("the first segment begins one");
            let next_seed = self.replay_returning_next_seed(index, &batches, is_first)?;
            self.secrets.extend(next_seed.map(|seed| (segment.next(), seed)));
            end = Some(LastValidWalBatch { header: last.header, next_seed });
        }
        for file in &self.files {
            let bytes = read_whole_file(file)?;
            for record in (0..bytes.len()).step_by(BLOCK_BYTES).filter_map(|at| self.records_at(&bytes, at)).flatten() {
                if let WalRecord::Append(group, entries) = record {
                    let end = salvaged.seen_ends.entry(group).or_default();
                    *end = index_after(entries.last().map(|entry| entry.position)).max(*end);
                }
            }
        }
        for (at, file) in self.files.into_iter().enumerate() {
            if let Some((&segment, _)) = self.heads.iter().find(|(_, its)| **its == at) {
                salvaged.segments.insert(segment, Arc::new(LiveWalSegment { file, secret: self.secrets[&segment] }));
            }
        }
        Ok(salvaged)
    }

    /// Returns the records of an intact batch that is not its segment's first, even if batches before it are damaged.
    fn records_at(&self, bytes: &Bytes, offset: usize) -> Option<Vec<WalRecord>> {
        let secret = *self.secrets.get(&WalBatchHeader::parse_unverified(&bytes[offset..])?.segment)?;
        let header = verified_header_at(self.location, bytes, offset, secret).filter(|_| 0 < offset)?;
        decode_records(&bytes.slice_ref(header.verified_payload(&bytes[offset..], secret)?))
    }

    /// Rewrites, unchanged, the batches that may not be durable, and syncs them (invariant 7). They are in the last
    /// segment: everything before its head was synced.
    pub(super) fn rewrite_unsynced(&self, end: &LastValidWalBatch) -> Result<(), WalError> {
        let segment = end.header.segment;
        let file = &self.files[self.heads[&segment]];
        let bytes = read_whole_file(file)?;
        let unsure = self.read_batch_chain(segment, &bytes).into_iter().map(|batch| batch.header);
        let unsure = unsure.filter(|header| end.header.synced < header.sequence);
        let offset = unsure.map(|header| header.offset).min().unwrap_or(end.header.offset);
        let range = offset..end.header.offset + end.header.disk_bytes();
        let part = |edge: u64| usize::try_from(edge).expect("a segment fits in memory");
        let part = &bytes[part(range.start)..part(range.end)];
        file.file.write_at(part, offset).map_err(map_io_error("write", &file.path))?;
        file.file.sync_data().map_err(map_io_error("sync", &file.path))
    }

    /// Sorts the log's files into live and reusable ones.
    pub(super) fn split_live_and_unused_files(
        self,
        end: &LastValidWalBatch,
    ) -> (BTreeMap<SegmentId, Arc<LiveWalSegment>>, Vec<SegmentFile>) {
        let in_use = end.header.oldest_needed..=end.header.segment;
        let mut numbers: BTreeMap<usize, SegmentId> =
            self.heads.iter().map(|(segment, file)| (*file, *segment)).collect_map();
        let (mut live, mut unused) = (BTreeMap::new(), Vec::new());
        for (i, file) in self.files.into_iter().enumerate() {
            match numbers.remove(&i).filter(|segment| in_use.contains(segment)) {
                Some(segment) => {
                    let secret = self.secrets[&segment];
                    live.insert(segment, Arc::new(LiveWalSegment { file, secret }));
                }
                None => unused.push(file),
            }
        }
        (live, unused)
    }

    /// Returns the log's live segments, and a pool of its other files, which are synced and then kept or deleted.
    pub(super) fn into_live_segments_and_pool(
        self,
        end: &LastValidWalBatch,
        config: WalConfig,
    ) -> Result<(BTreeMap<SegmentId, Arc<LiveWalSegment>>, SegmentFilePool), WalError> {
        let WalHome { disk, directory, .. } = self.location;
        let mut segments = SegmentFilePool::new(Arc::clone(disk), directory, config.segment_bytes);
        let (live, unused) = self.split_live_and_unused_files(end);
        segments.retire_segments(Vec::new(), live.len()).map_err(map_io_error("keep", directory))?;
        for file in unused {
            let path = file.path.clone();
            // The process that created it may have died before it was durable.
            file.file.sync_all().map_err(map_io_error("sync", &path))?;
            segments.recycle_or_delete(file).map_err(map_io_error("remove", &path))?;
        }
        disk.sync_dir(directory).map_err(map_io_error("sync", directory))?;
        Ok((live, segments))
    }
}

impl LastValidWalBatch {
    /// Whether `head`, the first batch of a segment with checksum seed `secret`, follows this last batch of a segment.
    fn is_followed_by(&self, head: &WalBatchHeader, secret: ChecksumSeed) -> bool {
        self.next_seed == Some(secret) && is_successor(&self.header, head)
    }
}

/// Returns whether batch `b` can come right after batch `a`, wherever they lie.
fn is_successor(a: &WalBatchHeader, b: &WalBatchHeader) -> bool {
    b.sequence.0 == a.sequence.0 + 1 && a.boot <= b.boot
}

/// Returns all bytes of a file, whose length a segment bounds.
pub(super) fn read_whole_file(file: &SegmentFile) -> Result<Bytes, WalError> {
    let mut bytes = vec![0; usize::try_from(file.bytes).expect("a segment fits in memory")];
    let len = file.file.read_at(&mut bytes, 0).map_err(map_io_error("read", &file.path))?;
    bytes.truncate(len);
    Ok(bytes.into())
}
