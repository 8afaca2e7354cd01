//! Checks the bytes of a backup, and takes its keys out of them, a block's worth at a time.

use std::collections::BTreeSet;
use std::io::{self, Read};

use bytes::{Buf, Bytes, BytesMut};
use steadfast_codec::Decode;
use steadfast_codec::types::{Database, LogTime, Revision, ShardId};
use steadfast_state::commands::following::staging::is_staging_key;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::machine::content::SnapshotStateLoader;
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};

use crate::annex::BackupAnnex;
use crate::format::{BackupBlock, BackupDecoder, BackupFileError, BackupSummary, decompress};

const READ_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub struct BackupReader {
    decoder: BackupDecoder,
    /// Whether the keys of data shards are loaded. Otherwise only those shards' checksums are checked.
    loads_data_shards: bool,
    loading: Option<(ShardId, SnapshotStateLoader)>,
    meta: ShardStateMachine,
    annex: BackupAnnex,
    /// The revisions, databases and names of the keys that sessions own. Those of release 0.3 do not name their owner.
    ephemeral: BTreeSet<(Revision, Database, Bytes)>,
    session_count: u64,
    has_settings: bool,
    /// The beginning of a call of an increment.
    changes: BytesMut,
    /// The content that has been decoded since the last whole key.
    pub(crate) pending_bytes: u64,
}

#[derive(Debug)]
pub enum BackupContent {
    Keys(BackedUpKeys),
    /// The next calls of an increment.
    Changes(Vec<RedisCall>),
}

/// The next keys of a backup that a restore stores.
#[derive(Debug)]
pub struct BackedUpKeys {
    pub keys: Vec<StoredKeyValue>,
    /// The keys among them that belong to sessions, and are not restored.
    pub ephemeral: Vec<StoredKeyValue>,
    /// The time of the keys' shard.
    pub now: LogTime,
}

#[derive(Debug)]
pub struct CheckedBackup {
    pub summary: BackupSummary,
    pub meta: ShardStateMachine,
    pub annex: BackupAnnex,
    /// False for an increment that leaves the settings as they were, and for a later release's file. `meta` is empty then.
    pub has_settings: bool,
}

impl BackupReader {
    pub fn new(loads_data_shards: bool) -> Self {
        Self { loads_data_shards, ..Self::default() }
    }

    /// Returns a reader for a file that is only stored, and so may be of a later release.
    pub fn for_storing() -> Self {
        Self { decoder: BackupDecoder::accepting_later_releases(), ..Self::default() }
    }

    pub fn seen(&self) -> &BackupSummary {
        self.decoder.seen()
    }

    /// Returns the state of shard 0, which has the cluster map and precedes all keys in a backup.
    pub fn meta(&self) -> &ShardStateMachine {
        &self.meta
    }

    /// Checks the next bytes of the backup.
    pub fn feed(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.push(bytes);
        while self.next_content()?.is_some() {}
        Ok(())
    }

    /// Adds bytes for [`Self::next_content`] to decode.
    pub fn push(&mut self, bytes: &[u8]) {
        self.decoder.feed(bytes);
    }

    /// Reads the next keys of a whole backup. `None`: `input` has ended.
    pub fn read_keys(&mut self, input: &mut impl Read) -> io::Result<Option<BackedUpKeys>> {
        match self.read_content(input)? {
            _ if self.seen().is_increment() => Err(invalid(BackupFileError::Increment)),
            Some(BackupContent::Keys(keys)) => Ok(Some(keys)),
            Some(BackupContent::Changes(_)) | None => Ok(None),
        }
    }

    /// Reads the next keys or changes. `None`: `input` has ended.
    pub fn read_content(&mut self, input: &mut impl Read) -> io::Result<Option<BackupContent>> {
        let mut bytes = Vec::new();
        loop {
            if let Some(content) = self.next_content()? {
                return Ok(Some(content));
            }
            bytes.clear();
            if input.take(READ_BYTES as u64).read_to_end(&mut bytes)? == 0 {
                return Ok(None);
            }
            self.push(&bytes);
        }
    }

    /// Returns how many sessions the cluster had, once their shard has been read.
    pub fn session_count(&self) -> u64 {
        self.session_count
    }

    pub fn finish(self) -> io::Result<CheckedBackup> {
        Ok(CheckedBackup {
            summary: self.decoder.finish().map_err(invalid)?,
            meta: self.meta,
            annex: self.annex,
            has_settings: self.has_settings,
        })
    }

    /// Decodes the next keys or changes from the bytes so far. `None`: the reader needs more bytes.
    pub fn next_content(&mut self) -> io::Result<Option<BackupContent>> {
        loop {
            let offset = self.seen().file_bytes;
            let damaged = || invalid(BackupFileError::Damaged { offset });
            let next = match self.decoder.next_block().map_err(invalid)? {
                None => return Ok(None),
                Some(_) if self.seen().is_of_later_release() => continue,
                Some(BackupBlock::Content(compressed)) => {
                    let Some((shard, loader)) = &mut self.loading else { continue };
                    let content = decompress(&compressed).ok_or_else(damaged)?;
                    loader.feed(&content).ok().ok_or_else(damaged)?;
                    self.pending_bytes += content.len() as u64;
                    self.has_settings |= *shard == ShardId::META;
                    let Some(state) = loader.take_keys() else { continue };
                    self.pending_bytes = 0;
                    return Ok(Some(BackupContent::Keys(self.restored_keys(&state))));
                }
                Some(BackupBlock::Changes(_)) if !self.loads_data_shards => continue,
                Some(BackupBlock::Changes(compressed)) => {
                    self.changes.extend_from_slice(&decompress(&compressed).ok_or_else(damaged)?);
                    return Ok(Some(BackupContent::Changes(self.take_whole_calls().ok_or_else(damaged)?)));
                }
                Some(_) if !self.changes.is_empty() => return Err(damaged()),
                Some(BackupBlock::Shard(next)) => Some(next.shard)
                    .filter(|it| *it == ShardId::META || self.loads_data_shards && !self.seen().is_increment()),
                Some(
                    BackupBlock::Header(_) | BackupBlock::MemoryLimits(_) | BackupBlock::Mark(_) | BackupBlock::End,
                ) => None,
            };
            let next = next.map(|shard| (shard, SnapshotStateLoader::default()));
            let is_unchanged = self.seen().is_increment() && !self.has_settings;
            if let Some((shard, loader)) = std::mem::replace(&mut self.loading, next).filter(|_| !is_unchanged) {
                let without_keys = loader.finish().map_err(|_incomplete| damaged())?;
                self.note_ephemeral_keys(&without_keys);
                self.session_count += without_keys.sessions().session_count();
                if shard == ShardId::META {
                    self.annex = BackupAnnex::read_from(&without_keys).map_err(|_malformed| damaged())?;
                    self.meta = without_keys;
                }
            }
        }
    }

    /// Takes the calls that have arrived whole. `None`: one is malformed.
    fn take_whole_calls(&mut self) -> Option<Vec<RedisCall>> {
        let mut calls = Vec::new();
        while let Some((len, rest)) = self.changes.split_first_chunk()
            && let len = u32::from_be_bytes(*len) as usize
            && len <= rest.len()
        {
            self.changes.advance(size_of::<u32>());
            calls.push(RedisCall::from_bytes(self.changes.split_to(len).freeze()).ok()?);
        }
        Some(calls)
    }

    /// Notes the keys that sessions own. One shard has all sessions, and it precedes the other data shards.
    fn note_ephemeral_keys(&mut self, state: &ShardStateMachine) {
        if self.ephemeral.is_empty() {
            let owned = state.sessions().ephemeral_keys();
            self.ephemeral
                .extend(owned.map(|it| (it.revision, it.key.db(), Bytes::copy_from_slice(it.key.as_bytes()))));
        }
    }

    fn restored_keys(&mut self, state: &ShardStateMachine) -> BackedUpKeys {
        self.note_ephemeral_keys(state);
        let is_lasting = |stored: &StoredKeyValue| {
            self.ephemeral.is_empty()
                || !self.ephemeral.contains(&(stored.revision(), stored.db(), Bytes::copy_from_slice(stored.key())))
        };
        let keys = Database::all().flat_map(|db| state.scan(db, b"", b"")).filter_map(|(_, stored)| stored);
        let keys = keys.filter(|it| !is_staging_key(it.key()));
        let (keys, ephemeral) = keys.cloned().partition(|it| it.owner().is_none() && is_lasting(it));
        BackedUpKeys { keys, ephemeral, now: state.now() }
    }
}

impl CheckedBackup {
    pub fn highest_revision(&self) -> Revision {
        self.summary.shards.iter().map(|shard| shard.revision).max().unwrap_or_default()
    }
}

fn invalid(error: BackupFileError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
