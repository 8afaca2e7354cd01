//! The only module that reads clocks.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A moment of the system's monotonic clock, or a length of time, in nanoseconds.
pub(crate) type Nanos = u64;

pub(crate) const SECOND: Nanos = 1_000_000_000;
pub(crate) const MILLISECOND: Nanos = 1_000_000;

pub(crate) fn now() -> Nanos {
    read(ClockId::Monotonic)
}

/// Returns the processor time that this process has taken.
pub(crate) fn process_cpu() -> Nanos {
    read(ClockId::ProcessCPUTime)
}

/// Returns the processor time that this thread has taken.
pub(crate) fn thread_cpu() -> Nanos {
    read(ClockId::ThreadCPUTime)
}

fn read(clock: ClockId) -> Nanos {
    let time = clock_gettime(clock);
    time.tv_sec.cast_unsigned() * SECOND + time.tv_nsec.cast_unsigned()
}

pub(crate) fn nanos(duration: Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(crate) fn seconds(nanos: Nanos) -> f64 {
    nanos as f64 / SECOND as f64
}
