//! Long work that gives way to requests (decision 10).
//!
//! A thread that never sleeps keeps its core for milliseconds at a time, and a write passes through several threads, each
//! of which may have to wait for that. A lower priority would starve the work on a busy node, until the log is full.

use std::time::Duration;

use super::scaling::{ThreadStatistics, ThreadTimes};
use crate::clock::{Clock, SystemClock};
use crate::disk::DiskIoThreadMode;

/// For how long the work runs before it looks whether others want its core.
const SLICE: Duration = Duration::from_micros(500);
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// Pauses work on a blocking thread for about as long as it has run, while threads wait for cores.
#[derive(Debug)]
pub struct BackgroundPace {
    /// `None`: the work must not pause, or the system does not tell whether cores are short.
    thread: Option<(ThreadStatistics, ThreadTimes)>,
    slice_began: Duration,
}

impl BackgroundPace {
    /// Begins work on the caller's thread, which is of this `mode`.
    pub fn begin(mode: DiskIoThreadMode) -> Self {
        let statistics = (mode == DiskIoThreadMode::Blocking).then(ThreadStatistics::of_this_thread);
        let thread = statistics.and_then(Result::ok).and_then(|it| it.read().ok().map(|times| (it, times)));
        Self { thread, slice_began: SystemClock.monotonic() }
    }

    /// Call this between steps of a fraction of a millisecond.
    #[expect(clippy::disallowed_methods, reason = "it is on a blocking thread, so nobody waits for it")]
    pub fn give_way(&mut self) {
        let Some((statistics, before)) = &mut self.thread else { return };
        let ran = SystemClock.monotonic() - self.slice_began;
        if ran < SLICE {
            return;
        }
        let now = statistics.read().unwrap_or(*before);
        if now.has_waited_since(std::mem::replace(before, now)) {
            std::thread::sleep(ran.min(PAUSE_MAX));
        }
        self.slice_began = SystemClock.monotonic();
    }
}
