//! The time for which a request keeps failing.

use std::time::Duration;

use steadfast_client::ClientError;
use tokio::time::{Instant, sleep};

use crate::environment::say;

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// For how long a command waits for its certificate files to be replaced, once the nodes' no longer match them.
const CERTIFICATE_WAIT: Duration = Duration::from_secs(60);

/// Whether a request that has failed for so long will not succeed unless somebody steps in.
pub(crate) fn is_hopeless(error: &ClientError, failed_for: Duration) -> bool {
    error.is_of_certificates() && CERTIFICATE_WAIT < failed_for
}

/// Says once that something fails, and once that it works again.
#[derive(Debug, Default)]
pub(crate) struct Outage {
    since: Option<Instant>,
}

impl Outage {
    /// Notes a failure, and pauses. Returns for how long it has failed.
    pub(crate) async fn pause(&mut self, why: &(dyn std::fmt::Display + Sync)) -> Duration {
        if self.since.is_none() {
            say(&format!("warning: {why}; trying again"));
        }
        sleep(RETRY_PAUSE).await;
        self.since.get_or_insert_with(Instant::now).elapsed()
    }

    pub(crate) fn has_begun(&self) -> bool {
        self.since.is_some()
    }

    pub(crate) fn end(&mut self) {
        self.since.take().inspect(|since| say(&format!("going on after {:.1} s", since.elapsed().as_secs_f64())));
    }
}
