//! Walks through a replica's memory for the [defragmenter](crate::node::replicas::defragment), in short steps.

use std::time::Duration;

use steadfast_state::relocation::{RelocationCursor, RelocationStep, Relocator};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::Shard;

/// How long a walk waits for a clone of the state to end. Those of scripts end soon, and that of a backup does not.
const CLONE_WAIT_MAX: Duration = Duration::from_millis(500);
const CLONE_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A [`Relocator`] that is told where the steps of a walk begin.
pub(crate) trait SteppedRelocator: Relocator + Send + 'static {
    fn begin_step(&mut self);
}

impl Shard {
    pub(crate) fn has_clones(&self) -> bool {
        self.read_applied_state().state.has_clones()
    }

    /// Offers all blocks of the state to `relocator`, and hands that back. `None`: the walk could not be finished.
    pub(crate) async fn relocate<R: SteppedRelocator>(&self, mut relocator: R) -> Option<R> {
        let replica = std::sync::Arc::clone(&self.inner.replica);
        // On the thread that applies entries, to which the allocator has given most of the pages.
        let walk = self.inner.load.tasks.spawn(async move {
            let (mut cursor, mut stepped_at) = (RelocationCursor::default(), Instant::now());
            loop {
                relocator.begin_step();
                let step = replica.write_content().state.relocate(&mut cursor, &mut relocator);
                match step {
                    RelocationStep::Done => return Some(relocator),
                    RelocationStep::Shared if CLONE_WAIT_MAX < stepped_at.elapsed() => return None,
                    RelocationStep::Shared => sleep(CLONE_POLL_INTERVAL).await,
                    RelocationStep::Paused => {
                        yield_now().await;
                        stepped_at = Instant::now();
                    }
                }
            }
        });
        walk.await.ok()?
    }
}
