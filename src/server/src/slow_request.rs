//! What the slow logs of all protocols record of a request's duration.

use std::time::Duration;

use steadfast_client::api::activity::{ClientProtocol, SlowRequest};
use steadfast_raft::node::api::WriteTimings;

/// A request is slow from this duration on, unless a Redis port is told otherwise.
pub(crate) const SLOW_FROM: Duration = Duration::from_millis(10);
pub(crate) const SLOWLOG_LEN_DEFAULT: usize = 128;

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RequestTiming {
    /// When the request ended, in Unix milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) took: Duration,
    pub(crate) stages: Option<WriteTimings>,
}

impl RequestTiming {
    pub(crate) fn to_wire(self, protocol: ClientProtocol, request: Vec<String>, client: String) -> SlowRequest {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let (queue_us, commit_us) = self.stages.map(|it| (micros(it.queue), micros(it.commit))).unzip();
        SlowRequest { at_ms: self.at_ms, protocol, request, client, total_us: micros(self.took), queue_us, commit_us }
    }
}
