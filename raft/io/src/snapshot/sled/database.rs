//! The only place that calls sled.

use std::fs::File;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::{fmt, io};

use bytes::Bytes;
use steadfast_codec::limits::SLED_CACHE_BYTES;

use crate::snapshot::SnapshotReadFailure;

/// Each of the 256 shards of sled's cache evicts only after 64 lookups. At one lookup per row (a piece of a snapshot's
/// chunk) and eight rows per page, a reader would hold 64 MiB more than the cache's size; at eight, each page evicts
/// the one before it.
const LOOKUPS_PER_ROW: usize = 8;
/// A writer inserts each row twice, and each insert counts as two lookups.
const LOOKUPS_PER_INSERTED_ROW: usize = 4;

/// A sled database, with sled's panics turned into errors.
pub(super) struct SledDatabase {
    path: PathBuf,
    /// sled's handle. `None` once the database is closed.
    db: Option<sled::Db>,
}

impl SledDatabase {
    /// Creates a database in an empty directory.
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        Self::open_with_config(path, &sled_config(path).create_new(true)).map_err(to_io_error)
    }

    /// Opens an unpublished database: one that was just written, or a copy. Not as `temporary`: sled would remove it
    /// all at once, which would stall the log.
    pub(super) fn open(path: &Path) -> Result<Self, SnapshotReadFailure> {
        Self::open_with_config(path, &sled_config(path))
    }

    fn open_with_config(path: &Path, config: &sled::Config) -> Result<Self, SnapshotReadFailure> {
        let db = catch_sled_panic(|| config.open())?;
        Ok(Self { path: path.to_owned(), db: Some(db) })
    }

    pub(super) fn insert(&self, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        catch_sled_panic(|| self.db().insert(key, value)).map_err(to_io_error)?;
        Ok(())
    }

    /// Gives a row that was inserted empty its value, and has sled evict earlier rows.
    pub(super) fn fill(&self, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        self.insert(key, value)?;
        for _ in LOOKUPS_PER_INSERTED_ROW..LOOKUPS_PER_ROW {
            catch_sled_panic(|| self.db().contains_key(key)).map_err(to_io_error)?;
        }
        Ok(())
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Bytes>, SnapshotReadFailure> {
        let value = catch_sled_panic(|| {
            for _ in 1..LOOKUPS_PER_ROW {
                self.db().contains_key(key)?;
            }
            self.db().get(key)
        })?;
        Ok(value.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// Hands all of the database's writes to the operating system, and returns once sled is done with the files. What
    /// they hold is not durable yet.
    pub(super) fn close(mut self) -> io::Result<()> {
        catch_sled_panic(|| self.db().flush()).map_err(to_io_error)?;
        self.drop_db().map_err(to_io_error)?;
        // A sled thread that is still working on the files keeps the locked descriptor open.
        File::open(self.path.join("db"))?.lock()
    }

    fn db(&self) -> &sled::Db {
        self.db.as_ref().expect("only close and drop take it, and nothing is called after")
    }

    /// Drops sled's handle, which syncs, and panics where it cannot.
    fn drop_db(&mut self) -> Result<(), SnapshotReadFailure> {
        let db = self.db.take();
        catch_sled_panic(|| {
            drop(db);
            Ok(())
        })
    }
}

impl Drop for SledDatabase {
    fn drop(&mut self) {
        if let Err(failure) = self.drop_db() {
            let path = self.path.display();
            tracing::warn!(%path, ?failure, "an unused database did not close");
        }
    }
}

impl fmt::Debug for SledDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("path", &self.path).finish_non_exhaustive()
    }
}

/// Returns how all databases are opened: with a small cache, since each chunk is touched once, and without the periodic
/// flush thread.
fn sled_config(path: &Path) -> sled::Config {
    sled::Config::new()
        .path(path)
        .cache_capacity(SLED_CACHE_BYTES)
        .flush_every_ms(None)
        .mode(sled::Mode::HighThroughput)
}

/// Calls sled, which panics on files and I/O errors that it does not expect.
///
/// A node must survive that: a snapshot that cannot be written or read is an error like others.
/// What sled leaves behind after a panic is not used again: writers and readers give up on their
/// first error.
pub(super) fn catch_sled_panic<T>(call: impl FnOnce() -> sled::Result<T>) -> Result<T, SnapshotReadFailure> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(error)) => Err(classify_sled_error(error)),
        Err(_panic) => Err(SnapshotReadFailure::Io(io::Error::other("sled panicked; see standard error"))),
    }
}

/// Classifies sled's errors. Only `Corruption` indicates damage.
pub(super) fn classify_sled_error(error: sled::Error) -> SnapshotReadFailure {
    match error {
        sled::Error::Corruption { .. } => SnapshotReadFailure::Damaged(error.to_string()),
        sled::Error::Io(error) => SnapshotReadFailure::Io(error),
        sled::Error::CollectionNotFound(_) | sled::Error::Unsupported(_) | sled::Error::ReportableBug(_) => {
            SnapshotReadFailure::Io(io::Error::other(error))
        }
    }
}

/// Converts the failure of a sled call that reads nothing back into an I/O error.
fn to_io_error(failure: SnapshotReadFailure) -> io::Error {
    match failure {
        SnapshotReadFailure::Damaged(what) => io::Error::other(what),
        SnapshotReadFailure::Io(error) => error,
    }
}
