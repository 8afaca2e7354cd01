//! The clock interface (a seam). Nothing else in the workspace reads the wall clock.
//!
//! | clock     | counts during suspend | can be set | used for                                  |
//! |-----------|-----------------------|------------|-------------------------------------------|
//! | wall      | yes                   | yes        | samples for log time; deadlines in exports |
//! | boottime  | yes                   | no         | how long ago something was seen (decisions 5 and 13)  |
//! | monotonic | no                    | no         | with boottime: has the machine slept?     |
//!
//! Deadlines and timers are tokio's, which simulations pause.

use std::fmt;
use std::time::Duration;

use rustix::time::ClockId;

pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the wall clock, in Unix milliseconds.
    fn wall_ms(&self) -> u64;
    /// Returns the time since some fixed instant, including time spent suspended.
    fn boottime(&self) -> Duration;
    /// Returns the time since some fixed instant, excluding time spent suspended.
    fn monotonic(&self) -> Duration;
}

#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn wall_ms(&self) -> u64 {
        #[expect(clippy::disallowed_methods, reason = "this is the one door")]
        let now = std::time::SystemTime::now();
        let since = now.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    #[cfg(target_os = "linux")]
    fn boottime(&self) -> Duration {
        read_clock(ClockId::Boottime)
    }

    #[cfg(target_os = "linux")]
    fn monotonic(&self) -> Duration {
        read_clock(ClockId::Monotonic)
    }

    /// On macOS, it is the monotonic clock that goes on during sleep.
    #[cfg(not(target_os = "linux"))]
    fn boottime(&self) -> Duration {
        read_clock(ClockId::Monotonic)
    }

    #[cfg(not(target_os = "linux"))]
    fn monotonic(&self) -> Duration {
        static FIRST_READ: std::sync::LazyLock<std::time::Instant> = std::sync::LazyLock::new(std::time::Instant::now);
        FIRST_READ.elapsed()
    }
}

fn read_clock(clock: ClockId) -> Duration {
    Duration::try_from(rustix::time::clock_gettime(clock)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_clock_provides_wall_boot_and_monotonic_time() {
        let clock = SystemClock;
        assert!(clock.wall_ms() > 1_700_000_000_000);
        let monotonic = clock.monotonic();
        assert!(Duration::ZERO < monotonic);
        assert!(monotonic <= clock.boottime());
    }
}
