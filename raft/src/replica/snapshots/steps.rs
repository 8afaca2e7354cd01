//! Runs the steps of work on a snapshot off the runtime, and reports their progress.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::types::ShardId;
use steadfast_io::snapshot::SnapshotStore;
use steadfast_sys::progress::{Work, WorkStep};
use tokio::time::sleep;

use crate::replica::work::WorkBoard;

const SIMULATED_SLICE: Duration = Duration::from_secs(1);

/// Work on the snapshots or the first state of one shard. It shows on the node's board until its last clone is dropped.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotWork {
    pub(crate) progress: Work,
    store: Arc<dyn SnapshotStore>,
}

impl SnapshotWork {
    pub(super) fn begin(board: &WorkBoard, shard: ShardId, store: &Arc<dyn SnapshotStore>) -> Self {
        Self { progress: board.begin(shard), store: Arc::clone(store) }
    }

    pub(crate) async fn run<T, E, F>(&self, code: F) -> Result<T, E>
    where
        F: FnOnce() -> Result<T, E> + Send + 'static,
        T: Send + 'static,
        E: From<io::Error> + Send + 'static,
    {
        let progress = self.progress.clone();
        self.store.io_thread_mode().run(move || progress.run(code)).await
    }

    /// On a simulated disk, whose calls take no time, waits for as long as `step` is to take.
    pub(crate) async fn simulate(&self, step: WorkStep) {
        let mut spent = Duration::ZERO;
        loop {
            let time = self.store.simulated_snapshot_time();
            if time <= spent {
                return;
            }
            if spent.is_zero() {
                self.progress.begin_step(step, time.as_secs().min(u16::MAX.into()));
            }
            sleep(SIMULATED_SLICE).await;
            spent += SIMULATED_SLICE;
            if time < Duration::MAX {
                self.progress.advance(SIMULATED_SLICE.as_secs());
            }
        }
    }
}
