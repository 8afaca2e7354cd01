//! A published snapshot, as openraft hands it around.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use steadfast_io::snapshot::{DiskIoThreadMode, SnapshotError, SnapshotManifest, SnapshotReader, SnapshotStore};

use super::steps::SnapshotWork;
use crate::replica::work::WorkBoard;

/// A published snapshot that can be read chunk by chunk. Cheap to clone.
#[derive(Clone)]
pub struct SnapshotData {
    manifest: Arc<SnapshotManifest>,
    store: Arc<dyn SnapshotStore>,
    reader: Arc<LazySnapshotReader>,
    board: WorkBoard,
}

/// The reader that all clones of a `SnapshotData` share.
struct LazySnapshotReader {
    /// Opened when the first chunk is asked for: opening may cost as much as reading everything.
    /// Reading moves a cursor, so one chunk is read at a time.
    opened: Mutex<Option<Box<dyn SnapshotReader>>>,
    thread: DiskIoThreadMode,
}

impl SnapshotData {
    pub(crate) fn new(manifest: SnapshotManifest, store: Arc<dyn SnapshotStore>, board: WorkBoard) -> Self {
        let reader = LazySnapshotReader { opened: Mutex::default(), thread: store.io_thread_mode() };
        Self { manifest: Arc::new(manifest), store, reader: Arc::new(reader), board }
    }

    pub(crate) fn begin_work(&self) -> SnapshotWork {
        SnapshotWork::begin(&self.board, self.manifest.group.shard, &self.store)
    }

    pub(crate) fn manifest(&self) -> &SnapshotManifest {
        &self.manifest
    }

    /// Reads chunk `number`, counting from 0.
    pub(crate) async fn read_chunk(&self, work: &SnapshotWork, number: u64) -> Result<Bytes, SnapshotError> {
        self.with_reader(work, move |reader| reader.read_chunk(number)).await
    }

    /// Runs `read` on the snapshot's reader, off the runtime.
    pub(crate) async fn with_reader<T, F>(&self, work: &SnapshotWork, read: F) -> Result<T, SnapshotError>
    where
        F: FnOnce(&mut dyn SnapshotReader) -> Result<T, SnapshotError> + Send + 'static,
        T: Send + 'static,
    {
        let Self { manifest, store, reader, .. } = self.clone();
        let open_and_read = move || {
            let mut opened = reader.opened.lock();
            let reader = match &mut *opened {
                Some(reader) => reader,
                closed @ None => closed.insert(store.open_reader(manifest.group, manifest.position)?),
            };
            read(&mut **reader)
        };
        work.run(open_and_read).await
    }
}

impl Drop for LazySnapshotReader {
    /// Closes the snapshot off the runtime: openraft often drops the last clone.
    fn drop(&mut self) {
        let opened = self.opened.get_mut();
        if let Some(opened) = opened.take() {
            self.thread.drop_in_background(opened);
        }
    }
}

impl fmt::Debug for SnapshotData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SnapshotData({} at {})", self.manifest.group, self.manifest.position)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread::{self, ThreadId};

    use super::*;

    /// Says which thread closed it.
    struct DropThreadReporter(mpsc::Sender<ThreadId>);

    impl SnapshotReader for DropThreadReporter {
        fn manifest(&self) -> &SnapshotManifest {
            unreachable!("it is only closed")
        }

        fn read_chunk(&mut self, _number: u64) -> Result<Bytes, SnapshotError> {
            unreachable!("it is only closed")
        }
    }

    impl Drop for DropThreadReporter {
        fn drop(&mut self) {
            self.0.send(thread::current().id()).expect("the test waits");
        }
    }

    #[test]
    fn snapshot_reader_is_closed_off_the_runtime() {
        let (told, closed) = mpsc::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("a runtime needs nothing").block_on(async {
            let opened: Box<dyn SnapshotReader> = Box::new(DropThreadReporter(told));
            drop(LazySnapshotReader { opened: Mutex::new(Some(opened)), thread: DiskIoThreadMode::Blocking });
        });
        assert_ne!(closed.recv(), Ok(thread::current().id()));
    }
}
