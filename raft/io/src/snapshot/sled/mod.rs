//! Snapshots as sled databases: one fresh database per snapshot (decision 10).
//!
//! ```text
//!   <position>/             db, conf, blobs/ ...   sled's files, as it left them
//!              seal         our hash of all those bytes
//!
//!   in the database:        chunk u64               ->  row 0: bytes of the sealed chunk
//!                           chunk u64 | row u32     ->  rows 1, 2, ...: the bytes that follow
//!                           "manifest"              ->  manifest, put in last
//! ```
//!
//! Numbers are big-endian. All rows of a chunk but the last have [`SLED_ROW_BYTES`]; a shorter one,
//! or none, ends it.
//!
//! # What sled writes
//!
//! sled keeps up to 16 rows in a page, and rewrites a page after ten changes, and both halves on a split. Sequential
//! inserts are thus written almost four times. So each row is first inserted with an empty value, and filled once
//! [`ROWS_BEHIND`] keys have followed: its page has split by then and has eight keys, so eight changes complete it.
//! That writes a tenth more than the rows.
//!
//! sled 0.34.7 needs five workarounds, each for behaviour seen in its source and some also in runs:
//!
//! 1. Its `flush` is no fsync. So once a database is written and closed, we fsync each of its
//!    files and directories ourselves, and publish only then.
//! 2. Opening a database writes to it. sled zeroes what it considers a torn tail, including what it merely failed to
//!    read; a process killed in the middle leaves a `*.generating` file with which no later open succeeds. So a
//!    published database is never opened. Its files are copied, without any `*.generating`, and sled gets the copy,
//!    which is removed with the reader. That also lets two readers share a snapshot.
//! 3. Damaged files make it panic, also on its own threads, which the process then loses for good. So the seal is
//!    checked during the copy, and sled never sees a damaged byte. Any remaining panic therefore does not indicate
//!    damage: it is reported as [`SnapshotError::Io`], and nothing is removed for it.
//! 4. Its threads may write on after its last handle is dropped. So we wait until its lock on the
//!    database is free before we seal.
//! 5. Its cache size does not bound its memory. It keeps at least 256 pages of up to 16 values each, and evicts only
//!    after 16,384 lookups: with one chunk per value it would hold whole snapshots. So chunks are split into rows,
//!    which keeps those pages small, and readers and writers look each row up several times.
//!
//! Reading thus takes as much disk again as the snapshot has, and fails with
//! [`io::ErrorKind::StorageFull`] where that is not free.
//!
//! A database may be opened before it is published, so that is when it is read back. The first open scans the whole
//! database, and saves where its pages are. That file is kept, so no later open scans. The check counts only if sled has
//! left the files unchanged since opening them: then what was read is what is sealed.
//!
//! # Sharing the device with the log
//!
//! The log's syncs queue behind all other I/O, and a snapshot is large, so it never goes to the device all at once.
//! sled writes a database in pieces of 512 KiB and waits for each. It syncs a copy when it opens it, but each piece was
//! already synced before the next was copied. Files are truncated gradually before they are unlinked ([`RealDisk`]).

mod database;
mod seal;

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Bytes, BytesMut};
use parking_lot::{Mutex, RwLock};
use steadfast_codec::limits::SLED_ROW_BYTES;
use steadfast_codec::types::{GroupId, LogPosition};
use steadfast_sys::disk::{Disk, RealDisk, WriteProtectedDisk};
use steadfast_sys::mutant::Mutant;
use steadfast_sys::progress::{self, WorkStep};
use steadfast_sys::runtime::BackgroundPace;

use self::database::SledDatabase;
use self::seal::SledFileList;
use super::folder::{SnapshotDirectory, with_extension};
use super::manifest::{
    SEALED_BYTES_MAX, check_publishable, decode_and_check_manifest, prepend_chunk_checksum, verify_and_strip_checksum,
};
use super::{
    DiskIoThreadMode, SnapshotChunkHasher, SnapshotError, SnapshotManifest, SnapshotReadFailure, SnapshotReader,
    SnapshotStore, SnapshotWriter, read_all_chunks,
};

/// The key of the manifest. It sorts after all chunks.
const MANIFEST_KEY: &[u8] = b"manifest";

/// A row (a piece of a chunk) is first inserted empty, and gets its value once this many later rows have been inserted:
/// more than sled keeps in a page.
const ROWS_BEHIND: usize = 17;

/// Returns the sled key of one piece (row) of a snapshot's chunk. Rows sort by chunk, then by number.
fn row_key(chunk: u64, row: u32) -> Vec<u8> {
    let mut key = chunk.to_be_bytes().to_vec();
    if 0 < row {
        key.extend(row.to_be_bytes());
    }
    key
}

#[derive(Debug)]
pub struct SledSnapshotStore {
    directory: SnapshotDirectory,
    /// Where snapshots are copied for reading, if not beside the originals.
    scratch: Option<PathBuf>,
    /// Numbers the copies of snapshots, so that readers do not share them.
    copies: AtomicU64,
    /// Held for reading while a snapshot is copied, and for writing while one is removed: a copy must not mistake a
    /// truncated original for a damaged one.
    copying: RwLock<()>,
    /// Held while a snapshot's copy is written: two at once could both pass the space check when only one fits.
    one_copy: Mutex<()>,
}

impl SledSnapshotStore {
    /// Opens the snapshots below `root`, creating that directory if need be.
    pub fn open(root: &Path) -> io::Result<Self> {
        let directory = SnapshotDirectory::open(Arc::new(RealDisk), root)?;
        let (copies, copying) = (AtomicU64::new(0), RwLock::default());
        Ok(Self { directory, scratch: None, copies, copying, one_copy: Mutex::default() })
    }

    /// Returns the snapshots below `root`, read-only. Nothing there changes: copies are made in the directory
    /// `scratch`.
    pub fn open_read_only(root: &Path, scratch: &Path) -> Self {
        let directory = SnapshotDirectory::open_read_only(Arc::new(WriteProtectedDisk::new(root)), root);
        let (copies, copying) = (AtomicU64::new(0), RwLock::default());
        Self { directory, scratch: Some(scratch.to_owned()), copies, copying, one_copy: Mutex::default() }
    }

    /// Returns the groups that have had snapshots.
    pub fn groups(&self) -> io::Result<Vec<GroupId>> {
        self.directory.groups()
    }

    /// Copies the published snapshot at `place` and opens the copy.
    fn open_copy(
        &self,
        place: &Path,
        group: GroupId,
        position: LogPosition,
    ) -> Result<SledSnapshotReader, SnapshotReadFailure> {
        let number = self.copies.fetch_add(1, Ordering::Relaxed);
        let copy = TempSnapshotDir(match &self.scratch {
            Some(scratch) => scratch.join(format!("copy{number}")),
            None => with_extension(place, &format!("copy{number}")),
        });
        copy.remove()?;
        progress::begin_step(WorkStep::Queued, 0);
        let alone = self.one_copy.lock();
        seal::check_and_copy(self.directory.disk(), place, Some(&copy.0))?;
        drop(alone);
        let place = copy.0.clone();
        SledSnapshotReader::open(&place, group, position, Some(copy))
    }
}

impl SnapshotStore for SledSnapshotStore {
    fn io_thread_mode(&self) -> DiskIoThreadMode {
        DiskIoThreadMode::Blocking
    }

    fn remove_unpublished(&self) -> io::Result<()> {
        self.directory.remove_unpublished()
    }

    fn list(&self, group: GroupId) -> io::Result<Vec<LogPosition>> {
        self.directory.list(group)
    }

    fn create_writer(&self, group: GroupId, position: LogPosition) -> io::Result<Box<dyn SnapshotWriter>> {
        let temp_dir = TempSnapshotDir(self.directory.create_unpublished_dir(group, position)?);
        let database = SledDatabase::create(&temp_dir.0)?;
        let directory = self.directory.clone();
        let tally = SnapshotChunkHasher::default();
        let rows = VecDeque::new();
        Ok(Box::new(SledSnapshotWriter { database, temp_dir, directory, group, position, tally, rows }))
    }

    fn open_reader(&self, group: GroupId, position: LogPosition) -> Result<Box<dyn SnapshotReader>, SnapshotError> {
        let copying = self.copying.read();
        let place = self.directory.find_published(group, position)?;
        let opened = self.open_copy(&place, group, position);
        drop(copying);
        match opened {
            Ok(reader) => Ok(Box::new(reader)),
            Err(failure) => Err(failure.into_snapshot_error(group, position)),
        }
    }

    /// The database was read back before it was sealed, so the seal vouches for it.
    fn check(&self, group: GroupId, position: LogPosition) -> Result<(), SnapshotError> {
        let _nobody_removes = self.copying.read();
        let place = self.directory.find_published(group, position)?;
        seal::check_and_copy(self.directory.disk(), &place, None).map_err(|it| it.into_snapshot_error(group, position))
    }

    fn remove_group(&self, group: GroupId) -> io::Result<()> {
        let _nobody_copies = self.copying.write();
        self.directory.remove_group(group)
    }

    fn remove(&self, group: GroupId, position: LogPosition) -> io::Result<()> {
        let _nobody_copies = self.copying.write();
        self.directory.remove(group, position)
    }

    fn scratch_space_needed_to_read(&self) -> io::Result<Option<u64>> {
        let _nobody_removes = self.copying.read();
        let mut largest = 0;
        for place in self.directory.published_paths()? {
            let files = SledFileList::scan_dir(self.directory.disk(), &place)?;
            largest = largest.max(files.total_bytes(self.directory.disk())?);
        }
        Ok(Some(largest))
    }
}

#[derive(Debug)]
struct SledSnapshotWriter {
    // Fields are dropped in order: the database before its directory.
    database: SledDatabase,
    temp_dir: TempSnapshotDir,
    directory: SnapshotDirectory,
    group: GroupId,
    position: LogPosition,
    tally: SnapshotChunkHasher,
    /// Rows whose keys are inserted, but not yet their values.
    rows: VecDeque<(Vec<u8>, Vec<u8>)>,
}

impl SledSnapshotWriter {
    /// Inserts the oldest queued rows, until at most `left` remain queued.
    fn insert_queued_rows_leaving(&mut self, left: usize) -> io::Result<()> {
        while left < self.rows.len()
            && let Some((key, bytes)) = self.rows.pop_front()
        {
            self.database.fill(&key, bytes)?;
        }
        Ok(())
    }
}

impl SnapshotWriter for SledSnapshotWriter {
    fn write_chunk(&mut self, bytes: &[u8]) -> io::Result<()> {
        let number = self.tally.chunk_count();
        for (row, bytes) in (0..).zip(prepend_chunk_checksum(number, bytes).chunks(SLED_ROW_BYTES)) {
            let key = row_key(number, row);
            self.database.insert(&key, Vec::new())?;
            self.rows.push_back((key, bytes.to_vec()));
            self.insert_queued_rows_leaving(ROWS_BEHIND)?;
        }
        self.tally.add_chunk(bytes);
        Ok(())
    }

    fn publish_and_report_if_verified(mut self: Box<Self>, manifest: &SnapshotManifest) -> io::Result<bool> {
        check_publishable(&self.tally, manifest, self.group, self.position)?;
        self.insert_queued_rows_leaving(0)?;
        self.database.insert(MANIFEST_KEY, manifest.encode().into())?;
        let Self { database, temp_dir, directory, group, position, .. } = *self;
        database.close()?;
        let is_verified = verify_in_place(directory.disk(), &temp_dir.0, manifest)?;
        seal::write_checksum_file_and_sync(directory.disk(), &temp_dir.0)?;
        if Mutant::SnapshotNoRename.is_enabled() {
            seal::mutant_copy_unsynced(directory.disk(), &temp_dir.0, &directory.snapshot_path(group, position))?;
        } else {
            directory.publish(group, position)?;
        }
        Ok(is_verified)
    }
}

/// Reads a closed database in place, and checks all of it. Returns whether its files are still those that were read.
fn verify_in_place(disk: &dyn Disk, place: &Path, manifest: &SnapshotManifest) -> io::Result<bool> {
    let open = || {
        let opened = SledSnapshotReader::open(place, manifest.group, manifest.position, None);
        opened.map_err(|failure| failure.into_snapshot_error(manifest.group, manifest.position))
    };
    // On the first open, sled clears what it left past the end, and may split the last page. The second notes that split.
    for _ in 0..2 {
        open()?.database.close()?;
    }
    let files = SledFileList::scan_dir(disk, place)?;
    let (mut reader, mut pace) = (open()?, BackgroundPace::begin(DiskIoThreadMode::Blocking));
    let is_same = SledFileList::scan_dir(disk, place)? == files;
    let read = || {
        read_all_chunks(&mut reader, |_| {
            pace.give_way();
            Ok::<_, SnapshotError>(())
        })?;
        reader.database.close()
    };
    let is_unwritten = SledFileList::scan_dir(disk, place)?.stay_unwritten_during(read)?;
    Ok(is_same && is_unwritten && SledFileList::scan_dir(disk, place)? == files)
}

#[derive(Debug)]
struct SledSnapshotReader {
    // Fields are dropped in order: the database before its directory.
    database: SledDatabase,
    manifest: SnapshotManifest,
    _copy: Option<TempSnapshotDir>,
}

impl SledSnapshotReader {
    fn open(
        place: &Path,
        group: GroupId,
        position: LogPosition,
        copy: Option<TempSnapshotDir>,
    ) -> Result<Self, SnapshotReadFailure> {
        let database = SledDatabase::open(place)?;
        let manifest = database.get(MANIFEST_KEY)?;
        let manifest = manifest.ok_or_else(|| SnapshotReadFailure::Damaged("it has no manifest".to_owned()))?;
        let manifest = decode_and_check_manifest(manifest, group, position)?;
        Ok(Self { database, manifest, _copy: copy })
    }

    fn read_chunk_rows(&self, number: u64) -> Result<Bytes, SnapshotReadFailure> {
        let missing = || SnapshotReadFailure::Damaged(format!("chunk {number} is missing"));
        let mut row = self.database.get(&row_key(number, 0))?.ok_or_else(missing)?;
        let mut sealed = BytesMut::with_capacity(SEALED_BYTES_MAX);
        let mut rows = 1;
        loop {
            sealed.extend_from_slice(&row);
            if SEALED_BYTES_MAX < sealed.len() {
                return Err(SnapshotReadFailure::Damaged(format!("chunk {number} is too large")));
            }
            if row.len() != SLED_ROW_BYTES {
                break;
            }
            let Some(next) = self.database.get(&row_key(number, rows))? else { break };
            row = next;
            rows += 1;
        }
        verify_and_strip_checksum(number, sealed.freeze())
    }
}

impl SnapshotReader for SledSnapshotReader {
    fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    fn read_chunk(&mut self, number: u64) -> Result<Bytes, SnapshotError> {
        let chunk = self.read_chunk_rows(number);
        chunk.map_err(|failure| failure.into_snapshot_error(self.manifest.group, self.manifest.position))
    }
}

/// A directory that is removed on drop, unless it was renamed by then.
#[derive(Debug)]
struct TempSnapshotDir(PathBuf);

impl TempSnapshotDir {
    fn remove(&self) -> io::Result<()> {
        match RealDisk.remove_dir_all(&self.0) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

impl Drop for TempSnapshotDir {
    fn drop(&mut self) {
        if let Err(error) = self.remove() {
            let path = self.0.display();
            tracing::warn!(%path, %error, "leftover snapshot files stay until the next start");
        }
    }
}

#[cfg(test)]
mod tests;
