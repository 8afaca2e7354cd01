//! Snapshots as plain files on the [`Disk`] seam, for simulations.
//!
//! A published directory holds `manifest` and one file per chunk, named by its number in
//! hexadecimal: a sealed chunk each. Every file is synced as it is written and the directory
//! before it is published.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::limits::FRAME_BYTES_MAX;
use steadfast_codec::types::{GroupId, LogPosition};
use steadfast_sys::disk::Disk;

use super::folder::{SnapshotDirectory, read_snapshot_file};
use super::manifest::{
    SEALED_BYTES_MAX, check_publishable, decode_and_check_manifest, prepend_chunk_checksum, verify_and_strip_checksum,
};
use super::{
    DiskIoThreadMode, SnapshotChunkHasher, SnapshotError, SnapshotManifest, SnapshotReader, SnapshotStore,
    SnapshotWriter,
};

const MANIFEST_FILE: &str = "manifest";
/// Most bytes of a manifest: it travels in one frame.
const MANIFEST_BYTES_MAX: usize = FRAME_BYTES_MAX;

#[derive(Debug)]
pub struct PlainSnapshotStore {
    directory: SnapshotDirectory,
}

impl PlainSnapshotStore {
    /// Opens the snapshots below `root`, creating that directory if need be.
    pub fn open(disk: Arc<dyn Disk>, root: &Path) -> io::Result<Self> {
        Ok(Self { directory: SnapshotDirectory::open(disk, root)? })
    }
}

impl SnapshotStore for PlainSnapshotStore {
    fn io_thread_mode(&self) -> DiskIoThreadMode {
        DiskIoThreadMode::Runtime
    }

    fn simulated_snapshot_time(&self) -> Duration {
        self.directory.disk().simulated_snapshot_time()
    }

    fn remove_unpublished(&self) -> io::Result<()> {
        self.directory.remove_unpublished()
    }

    fn list(&self, group: GroupId) -> io::Result<Vec<LogPosition>> {
        self.directory.list(group)
    }

    fn create_writer(&self, group: GroupId, position: LogPosition) -> io::Result<Box<dyn SnapshotWriter>> {
        let path = self.directory.create_unpublished_dir(group, position)?;
        let directory = self.directory.clone();
        let tally = SnapshotChunkHasher::default();
        Ok(Box::new(PlainSnapshotWriter { directory, path, group, position, tally }))
    }

    fn open_reader(&self, group: GroupId, position: LogPosition) -> Result<Box<dyn SnapshotReader>, SnapshotError> {
        let path = self.directory.find_published(group, position)?;
        let manifest = read_snapshot_file(self.directory.disk(), &path.join(MANIFEST_FILE), MANIFEST_BYTES_MAX)
            .and_then(|bytes| decode_and_check_manifest(bytes, group, position))
            .map_err(|failure| failure.into_snapshot_error(group, position))?;
        Ok(Box::new(PlainSnapshotReader { directory: self.directory.clone(), path, manifest }))
    }

    fn remove_group(&self, group: GroupId) -> io::Result<()> {
        self.directory.remove_group(group)
    }

    fn remove(&self, group: GroupId, position: LogPosition) -> io::Result<()> {
        self.directory.remove(group, position)
    }
}

#[derive(Debug)]
struct PlainSnapshotWriter {
    directory: SnapshotDirectory,
    path: PathBuf,
    group: GroupId,
    position: LogPosition,
    tally: SnapshotChunkHasher,
}

impl PlainSnapshotWriter {
    fn write_file(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let file = self.directory.disk().create(&self.path.join(name))?;
        file.write_at(bytes, 0)?;
        file.sync_all()
    }
}

impl SnapshotWriter for PlainSnapshotWriter {
    fn write_chunk(&mut self, bytes: &[u8]) -> io::Result<()> {
        let number = self.tally.chunk_count();
        self.write_file(&chunk_file_name(number), &prepend_chunk_checksum(number, bytes))?;
        self.tally.add_chunk(bytes);
        Ok(())
    }

    fn publish_and_report_if_verified(self: Box<Self>, manifest: &SnapshotManifest) -> io::Result<bool> {
        check_publishable(&self.tally, manifest, self.group, self.position)?;
        self.write_file(MANIFEST_FILE, &manifest.encode())?;
        self.directory.disk().sync_dir(&self.path)?;
        self.directory.publish(self.group, self.position)?;
        Ok(false)
    }
}

#[derive(Debug)]
struct PlainSnapshotReader {
    directory: SnapshotDirectory,
    path: PathBuf,
    manifest: SnapshotManifest,
}

impl SnapshotReader for PlainSnapshotReader {
    fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    fn read_chunk(&mut self, number: u64) -> Result<Bytes, SnapshotError> {
        let path = self.path.join(chunk_file_name(number));
        read_snapshot_file(self.directory.disk(), &path, SEALED_BYTES_MAX)
            .and_then(|sealed| verify_and_strip_checksum(number, sealed))
            .map_err(|failure| failure.into_snapshot_error(self.manifest.group, self.manifest.position))
    }
}

fn chunk_file_name(number: u64) -> String {
    format!("{number:016x}")
}
