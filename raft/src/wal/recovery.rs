//! Recovery: finding the chain of batches at startup, and telling a torn tail from corruption.
//!
//! Batch b follows a when both checksums hold, it lies where a ends (or is the head of the next segment), its sequence
//! is one more and its boot not smaller. The chain is walked from the segment that its last batch names as the first
//! needed. Before its last head nothing may be missing; after its end no valid header may claim that more was synced.
//! Every step is idempotent, so recovery survives a crash at any point.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::Sequence;
use steadfast_codec::{LittleEndian, Source};

use super::batch::{
    BLOCK_BYTES, HEAD_BYTES, HEADER_BYTES, Header, MAGIC, SegmentId, VERSION, head_secret,
};
use super::index::{BatchAt, Index};
use super::record::{Record, records};
use super::secret::Secret;
use super::segment::{LiveSegment, SegmentFile, Segments, failed, open_file};
use super::{Place, WalConfig, WalError};
use crate::mutant::Mutant;

/// Bytes of a closing batch's payload.
const CLOSING_BYTES: usize = 17;

/// A batch as read from disk.
struct Batch {
    header: Header,
    payload: Bytes,
}

impl Batch {
    /// Returns the length of the segment that this is the head of, in bytes.
    fn segment_bytes(&self) -> Option<u64> {
        LittleEndian(self.payload.get(HEAD_BYTES - 8..)?).read().ok()
    }
}

/// Returns the header at `offset`, if it verifies. Its payload may not.
fn header_at(place: &Place, bytes: &[u8], offset: usize, secret: Secret) -> Option<Header> {
    let bytes = bytes.get(offset..)?;
    let header = Header::read(bytes)?;
    let here = header.directory == place.id && header.offset == offset as u64;
    (here && Header::verifies(bytes, secret)).then_some(header)
}

/// The state of recovery.
pub(super) struct Recovery<'a> {
    place: &'a Place,
    files: Vec<SegmentFile>,
    /// The files with intact heads.
    heads: BTreeMap<SegmentId, usize>,
    /// All secrets that were found in clear.
    secrets: BTreeMap<SegmentId, Secret>,
    /// The files already scanned, and their candidate batches that may claim more than the chain.
    seen: BTreeSet<usize>,
    claims: Vec<CandidateHeader>,
}

/// What looks like a header, with as many bytes as a closing batch has.
struct CandidateHeader {
    header: Header,
    bytes: Bytes,
}

/// The last batch of the chain.
pub(super) struct End {
    pub(super) header: Header,
    /// The secret of the next segment, if this is a closing batch.
    pub(super) announced: Option<Secret>,
}

impl<'a> Recovery<'a> {
    /// Reads the head of every file.
    pub(super) fn examine(place: &'a Place) -> Result<Self, WalError> {
        let mut recovery = Self {
            place,
            files: Vec::new(),
            heads: BTreeMap::new(),
            secrets: BTreeMap::new(),
            seen: BTreeSet::new(),
            claims: Vec::new(),
        };
        let paths = place.disk.list(&place.directory);
        for path in paths.map_err(failed("list", &place.directory))? {
            recovery.examine_file(open_file(place, path)?)?;
        }
        Ok(recovery)
    }

    fn examine_file(&mut self, file: SegmentFile) -> Result<(), WalError> {
        let mut bytes = vec![0; BLOCK_BYTES];
        let len = file.file.read_at(&mut bytes, 0).map_err(failed("read", &file.path))?;
        bytes.truncate(len);
        if bytes.starts_with(&MAGIC) && bytes.get(MAGIC.len()).is_some_and(|&v| v != VERSION) {
            return Err(WalError::Version { path: file.path, found: bytes[MAGIC.len()] });
        }
        let secret = head_secret(&bytes).filter(|&secret| Header::verifies(&bytes, secret));
        if let (Some(secret), Some(header)) = (secret, Header::read(&bytes)) {
            if header.directory != self.place.id {
                let (found, expected) = (header.directory, self.place.id);
                return Err(WalError::Foreign { path: file.path, found, expected });
            }
            self.secrets.insert(header.segment, secret);
            bytes.resize(HEADER_BYTES + header.len as usize, 0);
            file.file.read_at(&mut bytes, 0).map_err(failed("read", &file.path))?;
            let whole = header.offset == 0 && header.payload(&bytes, secret).is_some();
            if whole && self.heads.insert(header.segment, self.files.len()).is_some() {
                return Err(self.damaged(format!("two files hold segment {}", header.segment.0)));
            }
        }
        self.files.push(file);
        Ok(())
    }

    fn damaged(&self, what: String) -> WalError {
        WalError::Damaged { directory: self.place.directory.clone(), what }
    }

    /// Returns the batches of a segment, up to the first break in the chain.
    fn chain(&self, segment: SegmentId, bytes: &Bytes) -> Vec<Batch> {
        let secret = self.secrets[&segment];
        let mut batches: Vec<Batch> = Vec::new();
        let mut offset = 0;
        while let Some(header) = header_at(self.place, bytes, offset, secret) {
            let follows = batches.last().is_none_or(|last| follows(&last.header, &header));
            let payload = header.payload(&bytes[offset..], secret);
            let Some(payload) = payload.filter(|_| follows && header.segment == segment) else {
                break;
            };
            batches.push(Batch { header, payload: bytes.slice_ref(payload) });
            let Ok(span) = usize::try_from(header.span()) else { break };
            offset += span;
        }
        batches
    }

    /// Walks the whole chain. Returns the index that it builds, and where it ends.
    pub(super) fn walk(&mut self) -> Result<(Index, End), WalError> {
        let Some((&highest, &file)) = self.heads.last_key_value() else {
            return Err(self.damaged("no segment has a valid header".to_owned()));
        };
        let bytes = read(&self.files[file])?;
        let last = self.chain(highest, &bytes).pop().expect("its head verifies").header;
        let mut segment = last.first;
        let mut index = Index::default();
        let mut end: Option<End> = None;
        loop {
            let Some(&file) = self.heads.get(&segment) else {
                return Err(self.damaged(format!("segment {} is missing", segment.0)));
            };
            let bytes = read(&self.files[file])?;
            self.look_through(file, &bytes, last.sequence);
            let batches = self.chain(segment, &bytes);
            let head = batches.first().expect("its head verifies");
            if head.segment_bytes() != Some(self.files[file].bytes) {
                let path = self.files[file].path.display();
                return Err(self.damaged(format!("{path} does not have its original length")));
            }
            if end.as_ref().is_some_and(|end| !end.leads_to(&head.header, self.secrets[&segment])) {
                return Err(self.damaged(format!("batches before segment {} are gone", segment.0)));
            }
            let announced = self.replay(&mut index, &batches, end.is_none())?;
            let header = batches.last().expect("there is the head").header;
            end = Some(End { header, announced });
            if segment == highest {
                break;
            }
            segment = segment.next();
        }
        match (index.broken(), end) {
            (Some(group), _) => Err(self.damaged(format!("entries of {group} are missing"))),
            (None, None) => unreachable!("the loop saw a segment"),
            (None, Some(end)) => Ok((index, end)),
        }
    }

    /// Replays the records of a segment. Returns the secret that its closing batch announces.
    fn replay(
        &self,
        index: &mut Index,
        batches: &[Batch],
        first: bool,
    ) -> Result<Option<Secret>, WalError> {
        let mut announced = None;
        for batch in batches {
            let Header { segment, offset, sequence, .. } = batch.header;
            let at = BatchAt { segment, offset };
            let skip = if offset == 0 { HEAD_BYTES } else { 0 };
            let read = (skip <= batch.payload.len()).then(|| batch.payload.slice(skip..));
            let read = read.as_ref().and_then(records);
            for record in
                read.ok_or_else(|| self.damaged(format!("batch {sequence} is malformed")))?
            {
                if let Record::Close(secret) = record {
                    announced = Some(secret);
                }
                // A later head repeats what the walk has found so far.
                let agrees = if let (Record::State(group, state), false) = (&record, first) {
                    index.outline(*group).state == *state
                } else {
                    index.apply(&record, at).is_ok()
                };
                if !agrees {
                    return Err(self.damaged(format!("batch {sequence} contradicts earlier ones")));
                }
            }
        }
        Ok(announced)
    }

    /// Scans every file for batches that claim that more was synced than was found.
    ///
    /// Their payloads need not be intact. Closing batches, even those that the chain does not reach, reveal the secrets
    /// of segments with damaged heads.
    pub(super) fn check_rest(&mut self, end: &End) -> Result<(), WalError> {
        let last = end.header.sequence;
        for file in 0..self.files.len() {
            if !self.seen.contains(&file) {
                let bytes = read(&self.files[file])?;
                self.look_through(file, &bytes, last);
            }
        }
        let mut claims = std::mem::take(&mut self.claims);
        claims.sort_by_key(|claim| claim.header.segment);
        for CandidateHeader { header, bytes } in claims {
            let Some(&secret) = self.secrets.get(&header.segment) else { continue };
            if !Header::verifies(&bytes, secret) {
                continue;
            }
            if last < header.synced && !Mutant::DamagedLogAccepted.is_on() {
                return Err(self.damaged(format!(
                    "it ends with batch {last}, but batch {} says that everything up to {} was \
                     durable",
                    header.sequence, header.synced
                )));
            }
            let payload = header.payload(&bytes, secret).map(|payload| bytes.slice_ref(payload));
            if let Some([Record::Close(next)]) = payload.as_ref().and_then(records).as_deref() {
                self.secrets.entry(header.segment.next()).or_insert(*next);
            }
        }
        Ok(())
    }

    /// Collects a file's candidate headers that matter to a chain that ends with `last`: those that claim that more was
    /// synced, and closing batches.
    fn look_through(&mut self, file: usize, bytes: &Bytes, last: Sequence) {
        self.seen.insert(file);
        for offset in (0..bytes.len()).step_by(BLOCK_BYTES) {
            let Some(header) = Header::read(&bytes[offset..]) else { continue };
            let is_here = header.directory == self.place.id && header.offset == offset as u64;
            let matters = last < header.synced || header.len as usize == CLOSING_BYTES;
            if is_here && matters {
                let len = (bytes.len() - offset).min(HEADER_BYTES + CLOSING_BYTES);
                let bytes = Bytes::copy_from_slice(&bytes[offset..offset + len]);
                self.claims.push(CandidateHeader { header, bytes });
            }
        }
    }

    /// Rewrites, unchanged, the batches that may not be durable, and syncs them (invariant 7). They are in the last
    /// segment: everything before its head was synced.
    pub(super) fn rewrite(&self, end: &End) -> Result<(), WalError> {
        let segment = end.header.segment;
        let file = &self.files[self.heads[&segment]];
        let bytes = read(file)?;
        let unsure = self.chain(segment, &bytes).into_iter().map(|batch| batch.header);
        let unsure = unsure.filter(|header| end.header.synced < header.sequence);
        let offset = unsure.map(|header| header.offset).min().unwrap_or(end.header.offset);
        let range = offset..end.header.offset + end.header.span();
        let part = |edge: u64| usize::try_from(edge).expect("a segment fits in memory");
        let part = &bytes[part(range.start)..part(range.end)];
        file.file.write_at(part, offset).map_err(failed("write", &file.path))?;
        file.file.sync_data().map_err(failed("sync", &file.path))
    }

    /// Sorts the files into live and reusable ones.
    pub(super) fn sorted(
        self,
        end: &End,
    ) -> (BTreeMap<SegmentId, Arc<LiveSegment>>, Vec<SegmentFile>) {
        let in_use = end.header.first..=end.header.segment;
        let mut numbers: BTreeMap<usize, SegmentId> =
            self.heads.iter().map(|(segment, file)| (*file, *segment)).collect();
        let (mut live, mut unused) = (BTreeMap::new(), Vec::new());
        for (i, file) in self.files.into_iter().enumerate() {
            match numbers.remove(&i).filter(|segment| in_use.contains(segment)) {
                Some(segment) => {
                    let secret = self.secrets[&segment];
                    live.insert(segment, Arc::new(LiveSegment { file, secret }));
                }
                None => unused.push(file),
            }
        }
        (live, unused)
    }

    /// Takes the files into use, or makes them ready for it.
    pub(super) fn segments(
        self,
        end: &End,
        config: WalConfig,
    ) -> Result<(BTreeMap<SegmentId, Arc<LiveSegment>>, Segments), WalError> {
        let Place { disk, directory, .. } = self.place;
        let mut segments = Segments::new(Arc::clone(disk), directory, config.segment_bytes);
        let (live, unused) = self.sorted(end);
        segments.take_back(Vec::new(), live.len()).map_err(failed("keep", directory))?;
        for file in unused {
            let path = file.path.clone();
            // The process that created it may have died before it was durable.
            file.file.sync_all().map_err(failed("sync", &path))?;
            segments.put_back(file).map_err(failed("remove", &path))?;
        }
        disk.sync_dir(directory).map_err(failed("sync", directory))?;
        Ok((live, segments))
    }
}

impl End {
    /// Returns whether `head`, under `secret`, is what comes after this last batch of a segment.
    fn leads_to(&self, head: &Header, secret: Secret) -> bool {
        self.announced == Some(secret) && follows(&self.header, head)
    }
}

/// Returns whether b can come right after a, wherever they lie.
fn follows(a: &Header, b: &Header) -> bool {
    b.sequence.0 == a.sequence.0 + 1 && a.boot <= b.boot
}

/// Returns all bytes of a file, whose length a segment bounds.
pub(super) fn read(file: &SegmentFile) -> Result<Bytes, WalError> {
    let mut bytes = vec![0; usize::try_from(file.bytes).expect("a segment fits in memory")];
    let len = file.file.read_at(&mut bytes, 0).map_err(failed("read", &file.path))?;
    bytes.truncate(len);
    Ok(bytes.into())
}
