//! How long the log waits for its disk. A disk that has stalled finishes no call, so the open calls count too.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

/// For how long finished syncs show that a disk is slow. An idle log has no later ones to show that it has recovered.
const SYNC_AGE_MAX: Duration = Duration::from_secs(10);

/// How slow the log's disk is now. Both times are at least the age of the oldest open call.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskWaits {
    /// The time of the last sync: what to expect of the next.
    pub latest: Duration,
    /// The shorter time of the last two syncs, so that a single slow one is forgotten when it ends.
    pub lasting: Duration,
}

/// The log's open calls to the disk, and its last syncs. Cheap to clone; clones share state.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskCalls(Arc<Mutex<DiskCallTimes>>);

#[derive(Debug, Default)]
struct DiskCallTimes {
    /// When each open call began, the oldest first.
    open: Vec<Instant>,
    /// How long the last two syncs took, the later one last.
    syncs: [Duration; 2],
    synced_at: Option<Instant>,
}

/// A call to the disk, which is open until this is dropped.
#[derive(Debug)]
pub(super) struct OpenDiskCall {
    calls: DiskCalls,
    began: Instant,
}

impl DiskCalls {
    pub(super) fn begin(&self) -> OpenDiskCall {
        let (mut times, began) = (self.0.lock(), Instant::now());
        times.open.push(began);
        OpenDiskCall { calls: self.clone(), began }
    }

    pub(super) fn waits(&self) -> DiskWaits {
        let times = self.0.lock();
        let oldest = times.open.first().filter(|_| !Mutant::OnlyFinishedSyncs.is_enabled());
        let (open, [before, last]) = (oldest.map_or(Duration::ZERO, Instant::elapsed), times.syncs);
        let is_recent = times.synced_at.is_some_and(|at| at.elapsed() < SYNC_AGE_MAX);
        DiskWaits { latest: open.max(last), lasting: if is_recent { open.max(before.min(last)) } else { open } }
    }
}

impl OpenDiskCall {
    /// Ends a call that has written a batch and synced it.
    pub(super) fn end_as_sync(self) {
        let (mut times, now) = (self.calls.0.lock(), Instant::now());
        (times.syncs, times.synced_at) = ([times.syncs[1], now - self.began], Some(now));
    }
}

impl Drop for OpenDiskCall {
    fn drop(&mut self) {
        let open = &mut self.calls.0.lock().open;
        open.remove(open.iter().position(|began| *began == self.began).expect("it is open"));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn oldest_open_call_counts_before_it_ends() {
        let calls = DiskCalls::default();
        let read = calls.begin();
        advance(3 * SECOND).await;
        calls.begin().end_as_sync();
        assert_eq!(calls.waits(), DiskWaits { latest: 3 * SECOND, lasting: 3 * SECOND });
        drop(read);
        assert_eq!(calls.waits(), DiskWaits::default());
    }

    #[tokio::test(start_paused = true)]
    async fn slowness_lasts_from_the_second_slow_sync_until_the_log_is_idle() {
        let calls = DiskCalls::default();
        for lasting in [Duration::ZERO, 2 * SECOND] {
            let sync = calls.begin();
            advance(2 * SECOND).await;
            sync.end_as_sync();
            assert_eq!(calls.waits(), DiskWaits { latest: 2 * SECOND, lasting });
        }
        advance(SYNC_AGE_MAX).await;
        assert_eq!(calls.waits(), DiskWaits { latest: 2 * SECOND, lasting: Duration::ZERO });
    }
}
