//! The only module that reads clocks.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A moment of the system's monotonic clock, or a length of time, in nanoseconds.
pub(crate) type Nanos = u64;

pub(crate) const SECOND: Nanos = 1_000_000_000;
pub(crate) const MILLISECOND: Nanos = 1_000_000;

pub(crate) fn now() -> Nanos {
    read_clock(ClockId::Monotonic)
}

pub(crate) fn process_cpu_time() -> Nanos {
    read_clock(ClockId::ProcessCPUTime)
}

pub(crate) fn thread_cpu_time() -> Nanos {
    read_clock(ClockId::ThreadCPUTime)
}

fn read_clock(clock: ClockId) -> Nanos {
    let time = clock_gettime(clock);
    time.tv_sec.cast_unsigned() * SECOND + time.tv_nsec.cast_unsigned()
}

pub(crate) fn to_nanos(duration: Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

pub(crate) fn to_seconds(nanos: Nanos) -> f64 {
    nanos as f64 / SECOND as f64
}
