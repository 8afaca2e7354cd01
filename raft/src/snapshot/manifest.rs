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
use steadfast_codec::{Encode, Envelope, Source};
use xxhash_rust::xxh3::{Xxh3, xxh3_64_with_seed};

use super::{ReadFailure, SnapshotError, SnapshotReader};

const VERSION: u16 = 1;
const ENVELOPE: Envelope = Envelope { name: "manifest", magic: *b"sfsnapsh", version: VERSION };

/// Describes a snapshot. Written after all chunks, so its presence says that they are there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    /// The group whose state this is.
    pub group: GroupId,
    /// The last entry that the state reflects.
    pub position: LogPosition,
    /// The membership in force there, as the shard layer encodes it.
    pub membership: Bytes,
    /// How many chunks there are.
    pub chunks: u64,
    /// How many bytes they hold.
    pub bytes: u64,
    /// xxh3-128 of the content stream: of all chunks, end to end.
    pub hash: u128,
}

/// Why bytes are not a valid manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    /// They are no manifest, or are truncated or altered.
    #[error("the manifest is damaged")]
    Damaged,
    /// They are a manifest that a newer version of this program wrote.
    #[error("the manifest has version {0}; this build supports up to {VERSION}: run a newer one")]
    Version(u16),
}

impl Manifest {
    /// Returns the bytes of the manifest.
    pub fn encode(&self) -> Bytes {
        ENVELOPE.wrap(|out| {
            (self.group, self.position, self.chunks, self.bytes, self.hash).put(out);
            out.extend_from_slice(&self.membership);
        })
    }

    /// Reads what [`Manifest::encode`] returned.
    pub fn decode(bytes: Bytes) -> Result<Self, ManifestError> {
        let damaged = |_why| ManifestError::Damaged;
        let (version, mut body) = ENVELOPE.open(bytes).map_err(damaged)?;
        if version != VERSION {
            return Err(ManifestError::Version(version));
        }
        let (group, position, chunks, bytes, hash) = body.read().map_err(damaged)?;
        Ok(Self { group, position, membership: body, chunks, bytes, hash })
    }
}

/// Bytes that a seal adds to a chunk.
const SEAL_BYTES: usize = 8;
/// Most bytes of a sealed chunk.
pub(super) const SEALED_BYTES_MAX: usize = SEAL_BYTES + CHUNK_BYTES;

/// Counts and hashes the chunks of a content stream, in order.
#[derive(Clone, Default)]
pub struct Tally {
    chunks: u64,
    bytes: u64,
    hasher: Xxh3,
}

impl Tally {
    /// Adds the next chunk.
    pub fn add(&mut self, chunk: &[u8]) {
        self.chunks += 1;
        self.bytes += chunk.len() as u64;
        self.hasher.update(chunk);
    }

    /// Returns the number of chunks so far.
    pub fn chunks(&self) -> u64 {
        self.chunks
    }

    /// Returns the manifest of the chunks so far.
    pub fn manifest(&self, group: GroupId, position: LogPosition, membership: Bytes) -> Manifest {
        let hash = self.hasher.digest128();
        Manifest { group, position, membership, chunks: self.chunks, bytes: self.bytes, hash }
    }

    /// Returns whether `manifest` describes the chunks so far.
    pub fn matches(&self, manifest: &Manifest) -> bool {
        (self.chunks, self.bytes, self.hasher.digest128())
            == (manifest.chunks, manifest.bytes, manifest.hash)
    }
}

impl fmt::Debug for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Tally({} chunks, {} bytes)", self.chunks, self.bytes)
    }
}

/// Reads all chunks in order, gives them to `each`, and checks the whole against the manifest.
///
/// The chunks passed to `each` are valid only once this returns `Ok`: discard them otherwise.
pub fn load<E: From<SnapshotError>>(
    reader: &mut dyn SnapshotReader,
    mut each: impl FnMut(Bytes) -> Result<(), E>,
) -> Result<(), E> {
    let mut tally = Tally::default();
    while tally.chunks < reader.manifest().chunks {
        let chunk = reader.chunk(tally.chunks)?;
        tally.add(&chunk);
        each(chunk)?;
    }
    let manifest = reader.manifest();
    if !tally.matches(manifest) {
        let failure = ReadFailure::Damaged("the chunks do not match the manifest".to_owned());
        return Err(failure.of(manifest.group, manifest.position).into());
    }
    Ok(())
}

/// Reads everything, and checks all of it.
pub fn verify(reader: &mut dyn SnapshotReader) -> Result<(), SnapshotError> {
    load(reader, |_| Ok(()))
}

/// Returns `chunk` with a hash that is valid only for this chunk number.
pub(super) fn seal_chunk(number: u64, chunk: &[u8]) -> Vec<u8> {
    assert!(chunk.len() <= CHUNK_BYTES, "a chunk of {} bytes", chunk.len());
    let mut sealed = Vec::with_capacity(SEAL_BYTES + chunk.len());
    xxh3_64_with_seed(chunk, number).put(&mut sealed);
    sealed.extend_from_slice(chunk);
    sealed
}

/// Returns the chunk that was sealed under this number.
pub(super) fn open_chunk(number: u64, mut sealed: Bytes) -> Result<Bytes, ReadFailure> {
    let hash = sealed.read();
    if hash != Ok(xxh3_64_with_seed(&sealed, number)) || CHUNK_BYTES < sealed.len() {
        return Err(ReadFailure::Damaged(format!("chunk {number} does not match its hash")));
    }
    Ok(sealed)
}

/// Checks what is about to be published.
pub(super) fn check_publishable(
    tally: &Tally,
    manifest: &Manifest,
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

/// Reads the manifest of the snapshot that was found at this place.
pub(super) fn open_manifest(
    bytes: Bytes,
    group: GroupId,
    position: LogPosition,
) -> Result<Manifest, ReadFailure> {
    let manifest = Manifest::decode(bytes).map_err(|error| match error {
        ManifestError::Damaged => ReadFailure::Damaged(error.to_string()),
        ManifestError::Version(_) => io::Error::new(io::ErrorKind::Unsupported, error).into(),
    })?;
    if (manifest.group, manifest.position) != (group, position) {
        let what = format!("it says it is of {} at {}", manifest.group, manifest.position);
        return Err(ReadFailure::Damaged(what));
    }
    Ok(manifest)
}
