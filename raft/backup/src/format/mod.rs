//! The backup file: the [content stream](steadfast_state::machine::content) of each shard, compressed.
//!
//! ```text
//!   file    "stdf-bak" | version u16 = 1 | header | (shard | content ...) ... | end
//!   block   length u32 | tag u8 | fields | checksum u64
//!
//!   1 header    cluster u128 | release | taken at u64 | shards u32
//!   2 shard     id u32 | keys u64 | bytes u64 | revision u64
//!   3 content   length u32 | uncompressed length u32, little-endian | an LZ4 block
//!   4 end
//!   5 limits    count u16 | (node u32 | memory_max u64) ...      after the header, if the nodes ran; since 0.4
//!   6 mark      id u64 | option base u64                         before the shards, in a change stream; since 0.4
//!   7 changes   as content, but of (length u32 | call) ...       in place of content if the mark has a base
//! ```
//!
//! A file whose mark has a base is an *increment*: it has only what has [changed](steadfast_state::machine::changes)
//! since the file with that mark. Its shard 0 has content only if the settings have changed.
//!
//! A checksum is the xxh3-64 of a block's tag and fields, seeded with the one before. So the last covers the whole file,
//! and identifies it. Shard 0 comes first, then the shard with the sessions, which names the ephemeral keys of the others.
//!
//! No release changes the version, the frame of a block, or the blocks 1, 2, 4 and 6. So an earlier command can check and
//! store a file whose other blocks it cannot read.

use bytes::{Buf, Bytes, BytesMut};
use steadfast_codec::types::{ClusterId, LogTime, NodeId, ReleaseVersion, Revision, ShardId};
use steadfast_codec::{ByteSink, Decode, Encode, layout, limits};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::rules::Rule;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::annex::BackupAnnex;

#[cfg(test)]
mod tests;

/// The last release that changed what a backup holds. Its commands, and all later ones, can read this build's backups.
pub const FORMAT_RELEASE: ReleaseVersion = Rule::ReshardsAndDirectCommits.release();

const MAGIC: [u8; 8] = *b"stdf-bak";
const VERSION: u16 = 1;
const PREAMBLE_BYTES: usize = MAGIC.len() + size_of::<u16>();
const CHUNKS_PER_BLOCK: usize = 8;
const CONTENT_BYTES_MAX: usize = CHUNKS_PER_BLOCK * limits::CHUNK_BYTES;
/// The size limit of a backup file's block. It exceeds that of its content, because content that does not compress
/// grows a little.
const BLOCK_BYTES_MAX: usize = 2 * CONTENT_BYTES_MAX;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupBlock {
    Header(BackupHeader),
    Shard(BackedUpShard),
    /// The next compressed part of the shard that the last `Shard` block named, for [`decompress`].
    Content(Bytes),
    End,
    /// The `memory_max` of each node that had that setting.
    MemoryLimits(Vec<(NodeId, u64)>),
    Mark(FileMark),
    /// The next compressed part of the calls that change the last shard.
    Changes(Bytes),
}

/// The place of a file in a change stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileMark {
    pub id: u64,
    /// The mark of the file that this one continues. `None`: the file is a whole backup.
    pub base: Option<u64>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupHeader {
    pub cluster: ClusterId,
    /// The first release that can read the backup.
    pub release: ReleaseVersion,
    pub taken_at: LogTime,
    /// The number of shards in the backup, including shard 0.
    pub shards: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BackedUpShard {
    pub shard: ShardId,
    pub keys: u64,
    /// The bytes that the shard's keys count against `memory_max`.
    pub bytes: u64,
    pub revision: Revision,
}

layout!(enum BackupBlock, "block of a backup" { 1 => Header(header), 2 => Shard(shard), 3 => Content(bytes), 4 => End, 5 => MemoryLimits(limits), 6 => Mark(mark), 7 => Changes(bytes) });
layout!(struct FileMark { id, base });
layout!(struct BackupHeader { cluster, release, taken_at, shards });
layout!(struct BackedUpShard { shard, keys, bytes, revision });

impl BackedUpShard {
    pub fn of(shard: ShardId, state: &ShardStateMachine) -> Self {
        Self { shard, keys: state.key_count(), bytes: state.bytes(), revision: state.revision() }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupFileError {
    #[error("it is not a backup")]
    NotABackup,
    #[error("it was written by a later release ({0}), and this is {latest}", latest = ReleaseVersion::LATEST)]
    TooNew(String),
    #[error("it has only the changes since an earlier file of its stream")]
    Increment,
    #[error("it is damaged after byte {offset}")]
    Damaged { offset: u64 },
    #[error("it is truncated after byte {offset}")]
    Truncated { offset: u64 },
}

/// Compresses a shard's state into the bytes of its [`BackupBlock::Content`]s.
pub fn compress(state: &ShardStateMachine) -> impl Iterator<Item = Bytes> {
    let mut chunks = state.chunks_for_release(FORMAT_RELEASE);
    let mut content = Vec::new();
    std::iter::from_fn(move || {
        content.clear();
        chunks.by_ref().take(CHUNKS_PER_BLOCK).for_each(|chunk| content.extend_from_slice(&chunk));
        (!content.is_empty()).then(|| compress_block(&content))
    })
}

/// Passes on what [`compress`] makes of the state with its annex, and lets go of the keys as it passes them.
pub fn drain_and_compress<E>(
    mut state: ShardStateMachine,
    mut emit: impl FnMut(Bytes) -> Result<(), E>,
) -> Result<(), E> {
    // Retention tells a flush by the file's size, and the record of a small key's removal can be larger than the key.
    state.forget_removed_keys();
    let mut content = Vec::new();
    BackupAnnex::attach_to(state).drain_into_chunks(FORMAT_RELEASE, &mut |chunk| {
        content.extend_from_slice(&chunk);
        if CHUNKS_PER_BLOCK * limits::CHUNK_BYTES <= content.len() {
            emit(compress_block(&content))?;
            content.clear();
        }
        Ok(())
    })?;
    if content.is_empty() { Ok(()) } else { emit(compress_block(&content)) }
}

/// Passes on the bytes of the [`BackupBlock::Changes`] with the calls that `produce` passes on.
pub fn compress_changes(produce: impl FnOnce(&mut dyn FnMut(RedisCall)), mut emit: impl FnMut(Bytes)) {
    let mut content = BytesMut::new();
    produce(&mut |call| {
        content.put_len32(call.encoded_len());
        call.put(&mut content);
        while CONTENT_BYTES_MAX <= content.len() {
            emit(compress_block(&content.split_to(CONTENT_BYTES_MAX)));
        }
    });
    if !content.is_empty() {
        emit(compress_block(&content));
    }
}

fn compress_block(content: &[u8]) -> Bytes {
    lz4_flex::block::compress_prepend_size(content).into()
}

/// Decompresses one block's content. `None`: `compressed` is not what [`compress`] returns.
pub fn decompress(compressed: &[u8]) -> Option<Vec<u8>> {
    let (len, block) = lz4_flex::block::uncompressed_size(compressed).ok()?;
    (len <= CONTENT_BYTES_MAX).then(|| lz4_flex::block::decompress(block, len).ok())?
}

#[derive(Debug, Default)]
pub struct BackupEncoder {
    checksum: u64,
}

impl BackupEncoder {
    /// Returns the bytes of `block`, which come next in the backup file.
    pub fn encode(&mut self, block: &BackupBlock) -> Bytes {
        let mut out = BytesMut::with_capacity(block.encoded_len() + 32);
        if let BackupBlock::Header(_) = block {
            out.put_raw(&MAGIC);
            VERSION.put(&mut out);
        }
        out.put_len32(block.encoded_len());
        let start = out.len();
        block.put(&mut out);
        self.checksum = xxh3_64_with_seed(&out[start..], self.checksum);
        self.checksum.put(&mut out);
        out.freeze()
    }
}

/// Checks a backup file as its bytes arrive, with a block's worth of memory.
#[derive(Debug, Default)]
pub struct BackupDecoder {
    buffer: BytesMut,
    has_ended: bool,
    accepts_later_releases: bool,
    seen: BackupSummary,
}

/// What the blocks of a backup file have said so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupSummary {
    pub header: BackupHeader,
    /// The `memory_max` of each node that had that setting. `None`: the backup file does not say.
    pub memory_limits: Option<Vec<(NodeId, u64)>>,
    pub mark: Option<FileMark>,
    pub shards: Vec<BackedUpShard>,
    pub file_bytes: u64,
    pub checksum: u64,
}

impl BackupSummary {
    /// Whether only a later release than this build's can read the file's content.
    pub fn is_of_later_release(&self) -> bool {
        ReleaseVersion::LATEST < self.header.release
    }

    pub fn is_increment(&self) -> bool {
        self.mark.is_some_and(|mark| mark.base.is_some())
    }
}

impl BackupDecoder {
    /// Returns a decoder that also takes a later release's file. It checks the blocks that it does not know, and skips them.
    pub fn accepting_later_releases() -> Self {
        Self { accepts_later_releases: true, ..Self::default() }
    }

    pub fn feed(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    pub fn seen(&self) -> &BackupSummary {
        &self.seen
    }

    /// Returns the next block of the backup file. `None`: the decoder needs more bytes.
    pub fn next_block(&mut self) -> Result<Option<BackupBlock>, BackupFileError> {
        if self.seen.file_bytes == 0 && !self.skip_preamble()? {
            return Ok(None);
        }
        loop {
            let offset = self.seen.file_bytes;
            let Some(encoded) = self.next_frame()? else { return Ok(None) };
            match BackupBlock::from_bytes(encoded) {
                Ok(block) if self.may_follow(&block) => return self.note(&block).map(|()| Some(block)),
                Err(_) if self.seen.is_of_later_release() => {}
                Ok(_) | Err(_) => return Err(BackupFileError::Damaged { offset }),
            }
        }
    }

    /// Returns the tag and fields of the next block, once it has arrived and its checksum is right.
    fn next_frame(&mut self) -> Result<Option<Bytes>, BackupFileError> {
        let damaged = BackupFileError::Damaged { offset: self.seen.file_bytes };
        let Some(len) = self.buffer.first_chunk().map(|len| u32::from_be_bytes(*len) as usize) else { return Ok(None) };
        if self.has_ended || BLOCK_BYTES_MAX < len {
            return Err(damaged);
        }
        let framed_len = size_of::<u32>() + len + size_of::<u64>();
        if self.buffer.len() < framed_len {
            return Ok(None);
        }
        self.buffer.advance(size_of::<u32>());
        let encoded = self.buffer.split_to(len).freeze();
        self.seen.checksum = xxh3_64_with_seed(&encoded, self.seen.checksum);
        if self.buffer.get_u64() != self.seen.checksum {
            return Err(damaged);
        }
        self.seen.file_bytes += framed_len as u64;
        Ok(Some(encoded))
    }

    fn note(&mut self, block: &BackupBlock) -> Result<(), BackupFileError> {
        match block {
            BackupBlock::Header(header) if ReleaseVersion::LATEST < header.release && !self.accepts_later_releases => {
                return Err(BackupFileError::TooNew(header.release.to_string()));
            }
            BackupBlock::Header(header) => self.seen.header = *header,
            BackupBlock::Shard(shard) => self.seen.shards.push(*shard),
            BackupBlock::MemoryLimits(limits) => self.seen.memory_limits = Some(limits.clone()),
            BackupBlock::Mark(mark) => self.seen.mark = Some(*mark),
            BackupBlock::Content(_) | BackupBlock::Changes(_) => {}
            BackupBlock::End => self.has_ended = true,
        }
        Ok(())
    }

    /// Checks that the backup file is complete. Call it once [`Self::next_block`] has returned all blocks.
    pub fn finish(self) -> Result<BackupSummary, BackupFileError> {
        let offset = self.seen.file_bytes;
        match (self.has_ended, self.buffer.len()) {
            (true, 0) => Ok(self.seen),
            (true, _) => Err(BackupFileError::Damaged { offset }),
            (false, left) => Err(BackupFileError::Truncated { offset: offset + left as u64 }),
        }
    }

    /// Checks and skips the file's magic and version. Returns whether both had arrived.
    fn skip_preamble(&mut self) -> Result<bool, BackupFileError> {
        if self.buffer.iter().zip(MAGIC).any(|(found, expected)| *found != expected) {
            return Err(BackupFileError::NotABackup);
        }
        if self.buffer.len() < PREAMBLE_BYTES {
            return Ok(false);
        }
        self.buffer.advance(MAGIC.len());
        self.seen.file_bytes = PREAMBLE_BYTES as u64;
        match self.buffer.get_u16() {
            VERSION => Ok(true),
            version => Err(BackupFileError::TooNew(format!("format {version}"))),
        }
    }

    fn may_follow(&self, block: &BackupBlock) -> bool {
        let expected = self.seen.header.shards as usize;
        let found = self.seen.shards.len();
        match block {
            BackupBlock::Header(header) => expected == 0 && (1..=limits::SHARDS_MAX + 1).contains(&header.shards),
            BackupBlock::Shard(shard) => found < expected && (shard.shard == ShardId::META) == (found == 0),
            BackupBlock::MemoryLimits(_) | BackupBlock::Mark(_) => 0 < expected && found == 0,
            BackupBlock::Content(_) => found == 1 || 1 < found && !self.seen.is_increment(),
            BackupBlock::Changes(_) => 1 < found && self.seen.is_increment(),
            BackupBlock::End => 0 < found && found == expected,
        }
    }
}
