//! Which nodes have responded lately, and how fast.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Where a node says whether to send it requests.
pub(super) const READY_PATH: &str = "/readyz";

/// Minimum hedging delay: how long to wait before also asking another node. It grows with latency.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(250);
const HEDGE_DELAY_MAX: Duration = Duration::from_secs(1);
/// The hedging delay as a multiple of the usual latency.
const HEDGE_FACTOR: u32 = 4;
/// How long after a response a node gets writes without a probe.
const SKIP_PROBE_PERIOD: Duration = Duration::from_secs(1);
/// How long an unresponsive node is tried last.
const AVOID_PERIOD: Duration = Duration::from_secs(5);

/// Recent health of the nodes, shared by a client's clones.
#[derive(Debug)]
pub(super) struct SharedEndpointHealthTracker(Mutex<HealthState>);

/// What a client has learnt about how fast its endpoints answer.
#[derive(Debug)]
struct HealthState {
    /// The hedging delay.
    hedge_delay: Duration,
    nodes: BTreeMap<String, EndpointResponsiveness>,
}

#[derive(Clone, Copy, Debug)]
enum EndpointResponsiveness {
    Responded { at: Instant },
    Unresponsive { until: Instant },
}

impl Default for SharedEndpointHealthTracker {
    fn default() -> Self {
        Self(Mutex::new(HealthState { hedge_delay: HEDGE_DELAY_MIN, nodes: BTreeMap::new() }))
    }
}

impl SharedEndpointHealthTracker {
    pub(super) fn hedge_delay(&self) -> Duration {
        self.0.lock().hedge_delay
    }

    /// Records a response, with its latency if the request should have been quick.
    pub(super) fn record_response(&self, endpoint: &str, took: Option<Duration>) {
        let mut state = self.0.lock();
        // Only tests set a longer delay, which is kept.
        if let Some(took) = took.filter(|_| state.hedge_delay <= HEDGE_DELAY_MAX) {
            let hedge_delay = (state.hedge_delay * 7 + took * HEDGE_FACTOR) / 8;
            state.hedge_delay = hedge_delay.clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX);
        }
        state.nodes.insert(endpoint.to_owned(), EndpointResponsiveness::Responded { at: Instant::now() });
    }

    pub(super) fn mark_unresponsive(&self, endpoint: &str) {
        let until = Instant::now() + AVOID_PERIOD;
        self.0.lock().nodes.insert(endpoint.to_owned(), EndpointResponsiveness::Unresponsive { until });
    }

    pub(super) fn forget_last_response(&self, endpoint: &str) {
        self.0.lock().nodes.remove(endpoint);
    }

    pub(super) fn can_skip_probe(&self, endpoint: &str) -> bool {
        let last_seen = self.0.lock().nodes.get(endpoint).copied();
        matches!(last_seen, Some(EndpointResponsiveness::Responded { at }) if at.elapsed() < SKIP_PROBE_PERIOD)
    }

    pub(super) fn has_responded_since(&self, endpoint: &str, then: Instant) -> bool {
        let last_seen = self.0.lock().nodes.get(endpoint).copied();
        matches!(last_seen, Some(EndpointResponsiveness::Responded { at }) if then < at)
    }

    /// Sorts unresponsive nodes last. One call at a time probes whether one is back.
    pub(super) fn sort_unresponsive_last(&self, endpoints: &mut [String]) {
        let (mut state, now) = (self.0.lock(), Instant::now());
        endpoints.sort_by_key(|endpoint| {
            matches!(state.nodes.get(endpoint), Some(EndpointResponsiveness::Unresponsive { until }) if now < *until)
        });
        let first = endpoints.first().and_then(|first| state.nodes.get_mut(first));
        if let Some(EndpointResponsiveness::Unresponsive { until }) = first {
            *until = now + AVOID_PERIOD;
        }
    }

    /// Disables hedging for tests that count requests, because a busy machine would trigger it.
    #[cfg(test)]
    pub(super) fn disable_hedging(&self) {
        self.0.lock().hedge_delay = Duration::from_secs(1_000);
    }
}
