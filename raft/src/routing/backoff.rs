//! The pauses between the attempts of a request.

use std::time::Duration;

use tokio::time::Instant;

const RETRY_BACKOFF_MIN: Duration = Duration::from_millis(1);
pub(super) const RETRY_BACKOFF_MAX: Duration = Duration::from_millis(50);

/// A pause that doubles with each retry.
pub(super) struct RetryBackoff {
    pause: Duration,
}

impl RetryBackoff {
    pub(super) fn new() -> Self {
        Self { pause: RETRY_BACKOFF_MIN }
    }

    /// Returns when the next attempt is due, which is at `deadline` at the latest.
    pub(super) fn next_attempt_at(&mut self, deadline: Instant) -> Instant {
        let due = Instant::now() + self.pause;
        self.pause = RETRY_BACKOFF_MAX.min(2 * self.pause);
        due.min(deadline)
    }
}
