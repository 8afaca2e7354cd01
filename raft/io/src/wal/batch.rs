//! Batches: the header, its checksums, and the buffer that batches are composed in.
//!
//! ```text
//!   0 magic, then the version (1 byte)    56 synced
//!   8 directory id                        64 first
//!  24 segment                             72 blocks: length on disk in 4096 bytes
//!  32 offset in the segment               76 len of the payload
//!  40 boot                                80 crc of the payload
//!  48 sequence                            84 crc of bytes 0..84
//! ```
//!
//! Every integer is little-endian. Both checksums are CRC-32 of the segment's secret followed by
//! the bytes. The payload of a head begins with the secret, 16 bytes, and the length of the
//! segment in bytes, 8; then come records, as in every other batch. Zeros pad a batch to its
//! length.

use steadfast_codec::types::{BootNumber, DirectoryId, WalSequence};
use steadfast_codec::{ByteSource, Encode, LittleEndian, layout};

use super::record::WalRecord;
use super::secret::{ChecksumSeed, SECRET_BYTES};

/// The unit of lengths on disk, and the grid on which recovery looks for headers.
pub(super) const BLOCK_BYTES: usize = 4096;
static ZERO_BLOCK: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];
pub(super) const HEADER_BYTES: usize = 88;
/// Bytes before the records in the payload of a segment's first batch: the checksum seed and the segment length.
pub(super) const HEAD_BYTES: usize = SECRET_BYTES + 8;
/// How every batch header begins; the version of the format follows.
pub(super) const MAGIC: [u8; 7] = *b"sfwal\r\n";
/// The version of the log's format that this program reads and writes.
pub(super) const VERSION: u8 = 1;

/// The number of a segment. Counts from 1; each rotation takes the next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SegmentId(pub(super) u64);

impl SegmentId {
    pub(super) fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WalBatchHeader {
    /// The data directory that the log belongs to.
    pub(super) directory: DirectoryId,
    pub(super) segment: SegmentId,
    /// Where in the segment the batch lies, in bytes. A segment's head lies at 0.
    pub(super) offset: u64,
    /// The boot that wrote the batch.
    pub(super) boot: BootNumber,
    pub(super) sequence: WalSequence,
    /// The last batch for which a sync had returned when this one was composed.
    pub(super) synced: WalSequence,
    /// The oldest segment that is still needed once this batch is written.
    pub(super) oldest_needed: SegmentId,
    /// Its length on disk, padding included, in units of [`BLOCK_BYTES`].
    pub(super) blocks: u32,
    pub(super) len: u32,
    pub(super) payload_crc: u32,
}

layout!(struct SegmentId { 0 });
layout!(struct WalBatchHeader {
    directory, segment, offset, boot, sequence, synced, oldest_needed, blocks, len, payload_crc,
});

impl WalBatchHeader {
    /// Returns the batch's length on disk in bytes, padding included.
    pub(super) fn disk_bytes(&self) -> u64 {
        u64::from(self.blocks) * BLOCK_BYTES as u64
    }

    fn encode(&self, secret: ChecksumSeed) -> [u8; HEADER_BYTES] {
        let mut out = Vec::with_capacity(HEADER_BYTES);
        (MAGIC, VERSION, self).put(&mut LittleEndian(&mut out));
        secret.crc(&out).put(&mut LittleEndian(&mut out));
        out.try_into().expect("the fields add up to the header")
    }

    /// Reads the header that begins `bytes`, whose checksum is not yet verified. `None` if these
    /// bytes are no header of this version.
    pub(super) fn parse_unverified(bytes: &[u8]) -> Option<Self> {
        let mut input = LittleEndian(bytes.get(..HEADER_BYTES)?);
        if input.read() != Ok((MAGIC, VERSION)) {
            return None;
        }
        input.read().ok()
    }

    /// Whether the header at the start of `bytes` verifies with seed `secret`.
    pub(super) fn has_valid_checksum(bytes: &[u8], secret: ChecksumSeed) -> bool {
        let body = HEADER_BYTES - 4;
        bytes.len() >= HEADER_BYTES && secret.crc(&bytes[..body]).to_le_bytes() == bytes[body..HEADER_BYTES]
    }

    /// Returns the payload of the batch that begins `bytes`, if it is whole and as written.
    pub(super) fn verified_payload<'a>(&self, bytes: &'a [u8], secret: ChecksumSeed) -> Option<&'a [u8]> {
        let payload = bytes.get(HEADER_BYTES..)?.get(..self.len as usize)?;
        let fits = HEADER_BYTES as u64 + u64::from(self.len) <= self.disk_bytes();
        (fits && secret.crc(payload) == self.payload_crc).then_some(payload)
    }
}

/// Returns the checksum seed that is stored, in the clear, in the segment's first batch at the start of `bytes`.
pub(super) fn read_segment_checksum_seed(bytes: &[u8]) -> Option<ChecksumSeed> {
    bytes.get(HEADER_BYTES..)?.read().ok()
}

/// The one buffer that batches are composed in. Payloads are copied once, into it.
#[derive(Debug, Default)]
pub(super) struct WalBatchBuffer {
    bytes: Vec<u8>,
}

impl WalBatchBuffer {
    pub(super) fn begin_batch(&mut self) {
        self.bytes.clear();
        self.bytes.resize(HEADER_BYTES, 0);
    }

    pub(super) fn begin_segment_head(&mut self, secret: ChecksumSeed, segment_bytes: u64) {
        self.begin_batch();
        (secret, segment_bytes).put(&mut LittleEndian(&mut self.bytes));
    }

    pub(super) fn push(&mut self, record: &WalRecord) {
        record.encode(&mut self.bytes);
    }

    /// Pads the batch to `align` bytes and completes `header` with its lengths and checksums.
    pub(super) fn seal(&mut self, mut header: WalBatchHeader, secret: ChecksumSeed, align: usize) {
        let payload = &self.bytes[HEADER_BYTES..];
        header.len = u32::try_from(payload.len()).expect("a batch is bounded");
        header.payload_crc = secret.crc(payload);
        let span = self.bytes.len().next_multiple_of(align);
        header.blocks = u32::try_from(span / BLOCK_BYTES).expect("a batch is bounded");
        // Not `resize`, which takes a step for each byte in the unoptimised builds of tests.
        while self.bytes.len() < span {
            let missing = span - self.bytes.len();
            self.bytes.extend_from_slice(&ZERO_BLOCK[..missing.min(BLOCK_BYTES)]);
        }
        self.bytes[..HEADER_BYTES].copy_from_slice(&header.encode(secret));
    }

    pub(super) fn sealed_bytes(&self) -> &[u8] {
        &self.bytes
    }
}
