//! Checks the bytes of a backup, and rebuilds shards from them.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use steadfast_cli::output::backup::BackupDescription;
use steadfast_codec::types::ShardId;
use steadfast_raft::backup::{BackupBlock, BackupDecoder, BackupFileError, BackupSummary, decompress};
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::content::SnapshotStateLoader;

const READ_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct BackupReader {
    decoder: BackupDecoder,
    /// Otherwise only their checksums are checked.
    loads_data_shards: bool,
    loading: Option<(ShardId, SnapshotStateLoader)>,
    meta: ShardStateMachine,
}

#[derive(Debug)]
pub(super) struct CheckedBackup {
    pub(super) summary: BackupSummary,
    pub(super) meta: ShardStateMachine,
}

impl BackupReader {
    pub(super) fn new(loads_data_shards: bool) -> Self {
        Self { decoder: BackupDecoder::default(), loads_data_shards, loading: None, meta: ShardStateMachine::default() }
    }

    pub(super) fn seen(&self) -> &BackupSummary {
        self.decoder.seen()
    }

    /// Passes each data shard to `visit` once it is whole.
    pub(super) fn feed(
        &mut self,
        bytes: &[u8],
        mut visit: impl FnMut(&ShardStateMachine) -> io::Result<()>,
    ) -> io::Result<()> {
        self.decoder.feed(bytes);
        loop {
            let offset = self.seen().file_bytes;
            let damaged = || invalid(BackupFileError::Damaged { offset });
            let next = match self.decoder.next_block().map_err(invalid)? {
                None => return Ok(()),
                Some(BackupBlock::Content(compressed)) => {
                    if let Some((_, loader)) = &mut self.loading {
                        decompress(&compressed).and_then(|content| loader.feed(&content).ok()).ok_or_else(damaged)?;
                    }
                    continue;
                }
                Some(BackupBlock::Shard(next)) => {
                    Some(next.shard).filter(|it| *it == ShardId::META || self.loads_data_shards)
                }
                Some(BackupBlock::Header(_) | BackupBlock::End) => None,
            };
            let next = next.map(|shard| (shard, SnapshotStateLoader::default()));
            if let Some((shard, loader)) = std::mem::replace(&mut self.loading, next) {
                let state = loader.finish().map_err(|_incomplete| damaged())?;
                if shard == ShardId::META { self.meta = state } else { visit(&state)? }
            }
        }
    }

    pub(super) fn finish(self) -> io::Result<CheckedBackup> {
        Ok(CheckedBackup { summary: self.decoder.finish().map_err(invalid)?, meta: self.meta })
    }

    pub(super) fn read_file(
        mut self,
        path: &Path,
        mut visit: impl FnMut(&ShardStateMachine) -> io::Result<()>,
    ) -> io::Result<CheckedBackup> {
        let (mut file, mut buffer) = (File::open(path)?, vec![0; READ_BYTES]);
        loop {
            match file.read(&mut buffer)? {
                0 => return self.finish(),
                len => self.feed(&buffer[..len], &mut visit)?,
            }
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
            has_unfinished_restore: map.restore().is_some_and(|restore| !restore.is_complete),
        }
    }
}

fn invalid(error: BackupFileError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
