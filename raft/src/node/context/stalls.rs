//! Notices that the process has stood still, as under `SIGSTOP` or on a paused virtual machine.
//!
//! The requests that it held then have had no chance to reach a majority, so their deadlines are extended. Otherwise
//! they would all fail at the moment when they could be served.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// A gap between two heartbeats that is this much longer than their interval is a stall.
const STALL_MIN: Duration = Duration::from_secs(2);
/// The time after a stall in which to find the new leaders.
const RECOVERY: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct StallDetector {
    gap_max: Duration,
    state: Mutex<StallState>,
}

#[derive(Debug, Default)]
struct StallState {
    running_at: Option<Instant>,
    resumed_at: Option<Instant>,
}

impl StallDetector {
    pub(super) fn new(heartbeat: Duration) -> Self {
        Self { gap_max: heartbeat + STALL_MIN, state: Mutex::default() }
    }

    /// Notes that the process runs, and returns when its last stall ended. Called at least once per heartbeat.
    pub(crate) fn observe(&self) -> Option<Instant> {
        let (mut state, now) = (self.state.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
        if state.running_at.replace(now).is_some_and(|before| before + self.gap_max < now) {
            state.resumed_at = Some(now);
        }
        state.resumed_at
    }

    /// Returns the deadline of a request, extended if the process has stalled since the request `started`.
    pub(crate) fn extend(&self, started: Instant, deadline: Instant) -> Instant {
        match self.observe() {
            Some(resumed_at) if started < resumed_at => deadline.max(resumed_at + RECOVERY),
            Some(_) | None => deadline,
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_requests_from_before_a_stall_get_more_time() {
        let (stalls, second) = (StallDetector::new(Duration::from_millis(100)), Duration::from_secs(1));
        let started = Instant::now();
        stalls.observe();
        advance(second).await;
        assert_eq!(stalls.extend(started, started + second), started + second);
        advance(6 * second).await;
        let resumed = Instant::now();
        assert_eq!(stalls.extend(started, started + 4 * second), resumed + RECOVERY);
        assert_eq!(stalls.extend(resumed, resumed + second), resumed + second);
    }
}
