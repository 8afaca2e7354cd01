//! The manifest: a snapshot's metadata.
//!
//! Layout, all numbers big-endian:
//!
//! ```text
//!   0  magic "sfsnapsh"              42  chunks       u64
//!   8  version       u16             50  bytes        u64
//!  10  group         u64             58  hash         u128
//!  18  term number   u64             74  membership   to the end but for
//!  26  term leader   u64                 crc          u32, CRC-32 of all before it
//!  34  index         u64
//! ```
//!
//! The magic, the version and the CRC keep their places in every version, so that a damaged
//! manifest can be told from one of a version that is not known here.
//!
//! The content of snapshots: chunks, each with its own checksum, and the stream that they form.

use std::{fmt, io};

use bytes::Bytes;
use steadfast_codec::limits::CHUNK_BYTES;
use steadfast_codec::types::{GroupId, LogPosition};
use steadfast_codec::{ByteSource, Encode, FileEnvelope};
use steadfast_sys::progress;
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::{SnapshotError, SnapshotReadFailure, SnapshotReader};

const VERSION: u16 = 1;
const ENVELOPE: FileEnvelope = FileEnvelope { name: "manifest", magic: *b"sfsnapsh", version: VERSION };

/// Describes a snapshot. The manifest is written after all chunks, so its presence says that they exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotManifest {
    pub group: GroupId,
    /// The last entry that the snapshot's state reflects.
    pub position: LogPosition,
    /// The membership in force at `position`, as the shard layer encodes it.
    pub membership: Bytes,
    pub chunks: u64,
    pub bytes: u64,
    /// xxh3-128 of the content stream: of all chunks, end to end.
    pub hash: u128,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ManifestError {
    /// The bytes are not a manifest, or are truncated or altered.
    #[error("the manifest is damaged")]
    Damaged,
    #[error("the manifest has version {0}; this build supports up to {VERSION}: run a newer one")]
    NewerVersion(u16),
}

impl SnapshotManifest {
    pub(crate) fn encode(&self) -> Bytes {
        ENVELOPE.encode(|out| {
            (self.group, self.position, self.chunks, self.bytes, self.hash).put(out);
            out.extend_from_slice(&self.membership);
        })
    }

    pub(crate) fn decode(bytes: Bytes) -> Result<Self, ManifestError> {
        let damaged = |_why| ManifestError::Damaged;
        let (version, mut body) = ENVELOPE.decode(bytes).map_err(damaged)?;
        if version != VERSION {
            return Err(ManifestError::NewerVersion(version));
        }
        let (group, position, chunks, bytes, hash) = body.read().map_err(damaged)?;
        Ok(Self { group, position, membership: body, chunks, bytes, hash })
    }
}

/// Bytes that sealing, which prepends a checksum, adds to a chunk.
const SEAL_BYTES: usize = 8;
/// Most bytes of a chunk with its checksum.
pub(super) const SEALED_BYTES_MAX: usize = SEAL_BYTES + CHUNK_BYTES;

/// Counts and hashes the chunks of a content stream, in order.
#[derive(Clone, Default)]
pub struct SnapshotChunkHasher {
    chunks: u64,
    bytes: u64,
    hasher: Xxh3,
}

impl SnapshotChunkHasher {
    pub fn add_chunk(&mut self, chunk: &[u8]) {
        self.chunks += 1;
        self.bytes += chunk.len() as u64;
        self.hasher.update(chunk);
    }

    pub fn chunk_count(&self) -> u64 {
        self.chunks
    }

    pub fn to_manifest(&self, group: GroupId, position: LogPosition, membership: Bytes) -> SnapshotManifest {
        let hash = self.hasher.digest128();
        SnapshotManifest { group, position, membership, chunks: self.chunks, bytes: self.bytes, hash }
    }

    pub(crate) fn matches(&self, manifest: &SnapshotManifest) -> bool {
        (self.chunks, self.bytes, self.hasher.digest128()) == (manifest.chunks, manifest.bytes, manifest.hash)
    }
}

impl fmt::Debug for SnapshotChunkHasher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tally({} chunks, {} bytes)", self.chunks, self.bytes)
    }
}

/// Reads all chunks in order, gives them to `each`, and checks the whole against the manifest.
///
/// The chunks passed to `each` are valid only once this returns `Ok`: discard them otherwise.
pub fn read_all_chunks<E: From<SnapshotError>>(
    reader: &mut dyn SnapshotReader,
    mut each: impl FnMut(Bytes) -> Result<(), E>,
) -> Result<(), E> {
    let mut tally = SnapshotChunkHasher::default();
    while tally.chunks < reader.manifest().chunks {
        let chunk = reader.read_chunk(tally.chunks)?;
        tally.add_chunk(&chunk);
        progress::advance(chunk.len() as u64);
        each(chunk)?;
    }
    let manifest = reader.manifest();
    if !tally.matches(manifest) {
        let failure = SnapshotReadFailure::Damaged("the chunks do not match the manifest".to_owned());
        return Err(failure.into_snapshot_error(manifest.group, manifest.position).into());
    }
    Ok(())
}

pub fn verify_snapshot(reader: &mut dyn SnapshotReader) -> Result<(), SnapshotError> {
    progress::begin_step(progress::WorkStep::Checking, reader.manifest().bytes);
    read_all_chunks(reader, |_| Ok(()))
}

/// Returns `chunk` after a checksum that is valid only for this chunk number.
pub(super) fn prepend_chunk_checksum(number: u64, chunk: &[u8]) -> Vec<u8> {
    assert!(chunk.len() <= CHUNK_BYTES, "a chunk of {} bytes", chunk.len());
    let mut sealed = Vec::with_capacity(SEAL_BYTES + chunk.len());
    xxh3_64_with_seed(chunk, number).put(&mut sealed);
    sealed.extend_from_slice(chunk);
    sealed
}

/// Returns the chunk in `sealed` without its checksum, if the checksum is valid for chunk `number`.
pub(super) fn verify_and_strip_checksum(number: u64, mut sealed: Bytes) -> Result<Bytes, SnapshotReadFailure> {
    let hash = sealed.read();
    if hash != Ok(xxh3_64_with_seed(&sealed, number)) || CHUNK_BYTES < sealed.len() {
        return Err(SnapshotReadFailure::Damaged(format!("chunk {number} does not match its hash")));
    }
    Ok(sealed)
}

pub(super) fn check_publishable(
    tally: &SnapshotChunkHasher,
    manifest: &SnapshotManifest,
    group: GroupId,
    position: LogPosition,
) -> io::Result<()> {
    let place = (group, position);
    assert_eq!((manifest.group, manifest.position), place, "the manifest of another snapshot");
    if !tally.matches(manifest) {
        let what = format!("{manifest:?} does not describe the {tally:?} that were written");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    Ok(())
}

/// Decodes a snapshot's manifest, and checks that it names `group` and `position`.
pub(super) fn decode_and_check_manifest(
    bytes: Bytes,
    group: GroupId,
    position: LogPosition,
) -> Result<SnapshotManifest, SnapshotReadFailure> {
    let manifest = SnapshotManifest::decode(bytes).map_err(|error| match error {
        ManifestError::Damaged => SnapshotReadFailure::Damaged(error.to_string()),
        ManifestError::NewerVersion(_) => io::Error::new(io::ErrorKind::Unsupported, error).into(),
    })?;
    if (manifest.group, manifest.position) != (group, position) {
        let what = format!("it says it is of {} at {}", manifest.group, manifest.position);
        return Err(SnapshotReadFailure::Damaged(what));
    }
    Ok(manifest)
}
