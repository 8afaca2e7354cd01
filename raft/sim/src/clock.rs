//! Simulated clocks.

use std::time::Duration;

use steadfast_sys::clock::Clock;

/// Clocks that follow tokio's, so that a test that pauses time pauses them too. The wall clock is off by `skew_ms` and
/// may run at another rate, as those of real machines do.
#[derive(Debug)]
pub struct SimClock {
    origin: tokio::time::Instant,
    origin_wall_ms: u64,
    /// Milliseconds that the wall clock is ahead of the simulation's true time.
    pub skew_ms: std::sync::atomic::AtomicI64,
    suspended_ms: std::sync::atomic::AtomicU64,
}

impl SimClock {
    /// Returns clocks that start now, at this wall time. Call it inside the runtime.
    pub fn new(origin_wall_ms: u64) -> Self {
        let origin = tokio::time::Instant::now();
        Self { origin, origin_wall_ms, skew_ms: 0.into(), suspended_ms: 0.into() }
    }

    /// Simulates a suspend of `ms` milliseconds: timers stand still, but the boottime advances.
    pub fn simulate_suspend(&self, ms: u64) {
        self.suspended_ms.fetch_add(ms, std::sync::atomic::Ordering::Relaxed);
    }
}

impl Clock for SimClock {
    fn wall_ms(&self) -> u64 {
        let elapsed_ms = u64::try_from(self.origin.elapsed().as_millis()).unwrap_or(u64::MAX);
        let skew_ms = self.skew_ms.load(std::sync::atomic::Ordering::Relaxed);
        self.origin_wall_ms.saturating_add(elapsed_ms).saturating_add_signed(skew_ms)
    }

    fn boottime(&self) -> Duration {
        let slept_ms = self.suspended_ms.load(std::sync::atomic::Ordering::Relaxed);
        self.origin.elapsed() + Duration::from_millis(slept_ms)
    }

    fn monotonic(&self) -> Duration {
        self.origin.elapsed()
    }
}
