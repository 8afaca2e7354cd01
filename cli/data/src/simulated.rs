//! What the simulation needs of streams and restores, without a real network. The commands use none of this.

use std::io::{self, Read};
use std::num::NonZeroU64;

use bytes::Bytes;
use steadfast_backup::format::FileMark;
use steadfast_backup::reader::BackupReader;
use steadfast_client::api::backup::{CheckRestoreRequest, FinishRestoreRequest, StartRestoreRequest};
use steadfast_codec::types::LogTime;

use crate::restore::compose::compose;
use crate::restore::{AnalysedBackup, analyse, transfer};

/// The bodies of the requests that restore a backup, in their order.
#[derive(Debug)]
pub struct RestoreRequests {
    pub check: CheckRestoreRequest,
    pub start: StartRestoreRequest,
    pub imports: Vec<Bytes>,
    /// It has yet to name the attempt that `start` returns.
    pub finish: FinishRestoreRequest,
}

impl RestoreRequests {
    /// Makes both passes over a backup in memory, for a caller that has no real network to send the requests over.
    pub fn new(mut backup: &[u8]) -> io::Result<Self> {
        let AnalysedBackup { checked, request: check, .. } = analyse(&mut &*backup, LogTime(0))?;
        let (mut reader, mut imports) = (BackupReader::new(true), Vec::new());
        while let Some(keys) = reader.read_keys(&mut backup)? {
            imports.extend(transfer::import_bodies(&keys));
        }
        let start = transfer::start_request(&checked, NonZeroU64::MIN);
        Ok(Self { check, start, imports, finish: transfer::finish_request(&checked, 0) })
    }
}

/// Returns the mark of a whole file of a change stream.
pub fn stream_mark(file: &[u8]) -> Option<FileMark> {
    let mut reader = BackupReader::new(false);
    reader.feed(file).and_then(|()| reader.finish()).ok()?.summary.mark
}

/// Returns the backup that the files of a change stream make, of which each continues the one before.
pub fn compose_backup(chain: &[&[u8]]) -> io::Result<Vec<u8>> {
    let (directory, mut backup) = (tempfile::tempdir()?, Vec::new());
    let paths: Vec<_> = (0..chain.len()).map(|index| directory.path().join(index.to_string())).collect();
    paths.iter().zip(chain).try_for_each(|(path, file)| std::fs::write(path, file))?;
    compose(&paths)?.read_to_end(&mut backup).map(|_| backup)
}
