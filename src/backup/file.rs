//! Checks the bytes of a backup, and takes its keys out of them, a block's worth at a time.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::path::Path;

use bytes::Bytes;
use steadfast_cli::output::backup::BackupDescription;
use steadfast_codec::types::{Database, LogTime, Revision, ShardId};
use steadfast_raft::backup::{BackupBlock, BackupDecoder, BackupFileError, BackupSummary, decompress};
use steadfast_state::machine::content::SnapshotStateLoader;
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};

const READ_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct BackupReader {
    decoder: BackupDecoder,
    /// Whether the keys of data shards are loaded. Otherwise only those shards' checksums are checked.
    loads_data_shards: bool,
    loading: Option<(ShardId, SnapshotStateLoader)>,
    meta: ShardStateMachine,
    /// The revisions, databases and names of the keys that sessions own. Those of release 0.3 do not name their owner.
    ephemeral: BTreeSet<(Revision, Database, Bytes)>,
}

/// The next keys of a backup that a restore stores.
#[derive(Debug)]
pub(super) struct BackedUpKeys {
    pub(super) keys: Vec<StoredKeyValue>,
    /// The time of the keys' shard.
    pub(super) now: LogTime,
}

#[derive(Debug)]
pub(super) struct CheckedBackup {
    pub(super) summary: BackupSummary,
    pub(super) meta: ShardStateMachine,
}

impl BackupReader {
    pub(super) fn new(loads_data_shards: bool) -> Self {
        Self { loads_data_shards, ..Self::default() }
    }

    pub(super) fn seen(&self) -> &BackupSummary {
        self.decoder.seen()
    }

    /// Returns the state of shard 0, which has the cluster map and precedes all keys in a backup.
    pub(super) fn meta(&self) -> &ShardStateMachine {
        &self.meta
    }

    /// Checks the next bytes of the backup.
    pub(super) fn feed(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.decoder.feed(bytes);
        while self.decode_keys()?.is_some() {}
        Ok(())
    }

    /// Reads the backup's next keys. `None`: `input` has ended.
    pub(super) fn read_keys(&mut self, input: &mut impl Read) -> io::Result<Option<BackedUpKeys>> {
        let mut bytes = Vec::new();
        loop {
            if let Some(keys) = self.decode_keys()? {
                return Ok(Some(keys));
            }
            bytes.clear();
            if input.take(READ_BYTES as u64).read_to_end(&mut bytes)? == 0 {
                return Ok(None);
            }
            self.decoder.feed(&bytes);
        }
    }

    pub(super) fn finish(self) -> io::Result<CheckedBackup> {
        Ok(CheckedBackup { summary: self.decoder.finish().map_err(invalid)?, meta: self.meta })
    }

    /// Decodes the next keys from the bytes fed so far. `None`: the reader needs more bytes.
    fn decode_keys(&mut self) -> io::Result<Option<BackedUpKeys>> {
        loop {
            let offset = self.seen().file_bytes;
            let damaged = || invalid(BackupFileError::Damaged { offset });
            let next = match self.decoder.next_block().map_err(invalid)? {
                None => return Ok(None),
                Some(BackupBlock::Content(compressed)) => {
                    let Some((_, loader)) = &mut self.loading else { continue };
                    decompress(&compressed).and_then(|content| loader.feed(&content).ok()).ok_or_else(damaged)?;
                    let Some(state) = loader.take_keys() else { continue };
                    return Ok(Some(self.restored_keys(&state)));
                }
                Some(BackupBlock::Shard(next)) => {
                    Some(next.shard).filter(|it| *it == ShardId::META || self.loads_data_shards)
                }
                Some(BackupBlock::Header(_) | BackupBlock::MemoryLimits(_) | BackupBlock::End) => None,
            };
            let next = next.map(|shard| (shard, SnapshotStateLoader::default()));
            if let Some((shard, loader)) = std::mem::replace(&mut self.loading, next) {
                let without_keys = loader.finish().map_err(|_incomplete| damaged())?;
                self.note_ephemeral_keys(&without_keys);
                if shard == ShardId::META {
                    self.meta = without_keys;
                }
            }
        }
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
        let is_lasting = |stored: &&StoredKeyValue| {
            self.ephemeral.is_empty()
                || !self.ephemeral.contains(&(stored.revision(), stored.db(), Bytes::copy_from_slice(stored.key())))
        };
        let keys = Database::all().flat_map(|db| state.scan(db, b"", b"")).filter_map(|(_, stored)| stored);
        BackedUpKeys {
            keys: keys.filter(|it| it.owner().is_none()).filter(is_lasting).cloned().collect(),
            now: state.now(),
        }
    }
}

impl CheckedBackup {
    pub(super) fn describe(&self, file: Option<&Path>) -> BackupDescription {
        let (BackupSummary { header, shards, file_bytes, .. }, map) = (&self.summary, self.meta.cluster_map());
        BackupDescription {
            file: file.map(Path::to_owned),
            file_bytes: *file_bytes,
            cluster: header.cluster.to_string(),
            release: header.release.to_string(),
            taken_at_ms: header.taken_at.0,
            shards: shards.len() - 1,
            keys: shards.iter().fold(0, |sum, shard| shard.keys.saturating_add(sum)),
            memory_bytes: shards.iter().fold(0, |sum, shard| shard.bytes.saturating_add(sum)),
            users: map.users().users.len(),
            namespaces: map.namespaces().list().len(),
            libraries: map.libraries().by_name.len(),
            has_unfinished_restore: map.has_unfinished_restore(),
        }
    }
}

fn invalid(error: BackupFileError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
