//! Notices that the process has stood still, as under `SIGSTOP` or on a paused virtual machine.
//!
//! The requests that it held then have had no chance to reach a majority, so their deadlines are extended. Otherwise
//! they would all fail at the moment when they could be served.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// A gap between two heartbeats that is this much longer than their interval means that the process has stalled.
const STALL_MIN: Duration = Duration::from_secs(2);
/// A gap between heartbeats that is this much longer than their interval is a pause of the process, which some clients
/// do not wait out.
const PAUSE_MIN: Duration = Duration::from_millis(500);
/// The time that requests get to find the new leaders after the process has stalled.
const RECOVERY: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub struct StallDetector {
    heartbeat: Duration,
    state: Mutex<StallState>,
}

#[derive(Debug, Default)]
struct StallState {
    running_at: Option<Instant>,
    resumed_at: Option<Instant>,
    pause_ended_at: Option<Instant>,
}

impl StallDetector {
    pub(super) fn new(heartbeat: Duration) -> Self {
        Self { heartbeat, state: Mutex::default() }
    }

    /// Notes that the process runs, and returns when its last stall ended. Called at least once per heartbeat.
    pub(crate) fn observe(&self) -> Option<Instant> {
        let (mut state, now) = (self.state.lock(), Instant::now());
        let late = state.running_at.replace(now).map_or(Duration::ZERO, |before| now - (before + self.heartbeat));
        if PAUSE_MIN < late {
            state.pause_ended_at = Some(now);
        }
        if STALL_MIN < late {
            state.resumed_at = Some(now);
        }
        state.resumed_at
    }

    /// Whether a request that is read now may have lain in its socket during a pause of the process.
    pub fn has_just_paused(&self) -> bool {
        self.observe();
        let state = self.state.lock();
        state.pause_ended_at.is_some_and(|at| at.elapsed() < RECOVERY)
    }

    /// Returns the deadline of a request, extended if the process has stalled since the request `started`.
    pub fn extend(&self, started: Instant, deadline: Instant) -> Instant {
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
    async fn pause_is_noticed_by_the_first_request_after_it_and_then_forgotten() {
        let stalls = StallDetector::new(Duration::from_millis(100));
        stalls.observe();
        for (gap_ms, has_paused) in
            [(600, false), (601, true)].into_iter().chain([(500, true); 5]).chain([(500, false)])
        {
            advance(Duration::from_millis(gap_ms)).await;
            assert_eq!(stalls.has_just_paused(), has_paused);
        }
    }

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
