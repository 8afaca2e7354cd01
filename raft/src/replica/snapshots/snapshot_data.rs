//! A published snapshot, as openraft hands it around.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

use crate::snapshot::{Manifest, SnapshotError, SnapshotReader, Snapshots, Thread};

/// A published snapshot that can be read chunk by chunk. Cheap to clone.
#[derive(Clone)]
pub struct SnapshotData {
    manifest: Arc<Manifest>,
    store: Arc<dyn Snapshots>,
    reader: Arc<Reader>,
}

/// What all clones read from.
struct Reader {
    /// Opened when the first chunk is asked for: opening may cost as much as reading everything.
    /// Reading moves a cursor, so one chunk is read at a time.
    opened: Mutex<Option<Box<dyn SnapshotReader>>>,
    thread: Thread,
}

impl SnapshotData {
    /// Returns the snapshot in `store` that `manifest` describes.
    pub fn new(manifest: Manifest, store: Arc<dyn Snapshots>) -> Self {
        let reader = Reader { opened: Mutex::default(), thread: store.thread() };
        Self { manifest: Arc::new(manifest), store, reader: Arc::new(reader) }
    }

    /// Returns the manifest.
    pub fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    /// Reads chunk `number`, counting from 0.
    pub async fn chunk(&self, number: u64) -> Result<Bytes, SnapshotError> {
        self.read(move |reader| reader.chunk(number)).await
    }

    /// Runs `work` on the reader, off the runtime.
    pub async fn read<T, F>(&self, work: F) -> Result<T, SnapshotError>
    where
        F: FnOnce(&mut dyn SnapshotReader) -> Result<T, SnapshotError> + Send + 'static,
        T: Send + 'static,
    {
        let Self { manifest, store, reader } = self.clone();
        let thread = self.store.thread();
        let read = move || {
            let mut opened = reader.opened.lock().unwrap_or_else(PoisonError::into_inner);
            let reader = match &mut *opened {
                Some(reader) => reader,
                closed @ None => closed.insert(store.read(manifest.group, manifest.position)?),
            };
            work(&mut **reader)
        };
        thread.run(read).await
    }
}

impl Drop for Reader {
    /// Closes the snapshot off the runtime: openraft often drops the last clone.
    fn drop(&mut self) {
        let opened = self.opened.get_mut().unwrap_or_else(PoisonError::into_inner);
        if let Some(opened) = opened.take() {
            self.thread.discard(opened);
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
    struct Told(mpsc::Sender<ThreadId>);

    impl SnapshotReader for Told {
        fn manifest(&self) -> &Manifest {
            unreachable!("it is only closed")
        }

        fn chunk(&mut self, _number: u64) -> Result<Bytes, SnapshotError> {
            unreachable!("it is only closed")
        }
    }

    impl Drop for Told {
        fn drop(&mut self) {
            self.0.send(thread::current().id()).expect("the test waits");
        }
    }

    #[test]
    fn the_runtime_does_not_wait_until_a_snapshot_is_closed() {
        let (told, closed) = mpsc::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        runtime.expect("a runtime needs nothing").block_on(async {
            let opened: Box<dyn SnapshotReader> = Box::new(Told(told));
            drop(Reader { opened: Mutex::new(Some(opened)), thread: Thread::Blocking });
        });
        assert_ne!(closed.recv(), Ok(thread::current().id()));
    }
}
