//! Which nodes have responded lately, and how fast.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// Where a node says whether to send it requests.
pub(super) const READY_PATH: &str = "/readyz";

/// Minimum hedging delay: how long to wait before also asking another node. It grows with latency.
const HEDGE_DELAY_MIN: Duration = Duration::from_millis(250);
const HEDGE_DELAY_MAX: Duration = Duration::from_secs(1);
/// The hedging delay as a multiple of the usual latency.
const HEDGE_FACTOR: u32 = 4;
/// How long after a response a node gets writes without a probe.
const TRUSTED: Duration = Duration::from_secs(1);
/// How long an unresponsive node is tried last.
const AVOIDED: Duration = Duration::from_secs(5);

/// Recent health of the nodes, shared by a client's clones.
#[derive(Debug)]
pub(super) struct NodeHealth(Mutex<State>);

#[derive(Debug)]
struct State {
    /// The hedging delay.
    hedge_delay: Duration,
    nodes: BTreeMap<String, LastSeen>,
}

#[derive(Clone, Copy, Debug)]
enum LastSeen {
    Answered { at: Instant },
    Silent { until: Instant },
}

impl Default for NodeHealth {
    fn default() -> Self {
        Self(Mutex::new(State { hedge_delay: HEDGE_DELAY_MIN, nodes: BTreeMap::new() }))
    }
}

impl NodeHealth {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn hedge_delay(&self) -> Duration {
        self.state().hedge_delay
    }

    /// Records a response, with its latency if the request should have been quick.
    pub(super) fn answered(&self, endpoint: &str, took: Option<Duration>) {
        let mut state = self.state();
        // Only tests set a longer delay, which is kept.
        if let Some(took) = took.filter(|_| state.hedge_delay <= HEDGE_DELAY_MAX) {
            let hedge_delay = (state.hedge_delay * 7 + took * HEDGE_FACTOR) / 8;
            state.hedge_delay = hedge_delay.clamp(HEDGE_DELAY_MIN, HEDGE_DELAY_MAX);
        }
        state.nodes.insert(endpoint.to_owned(), LastSeen::Answered { at: Instant::now() });
    }

    pub(super) fn silent(&self, endpoint: &str) {
        let until = Instant::now() + AVOIDED;
        self.state().nodes.insert(endpoint.to_owned(), LastSeen::Silent { until });
    }

    pub(super) fn forget(&self, endpoint: &str) {
        self.state().nodes.remove(endpoint);
    }

    pub(super) fn is_trusted(&self, endpoint: &str) -> bool {
        let last_seen = self.state().nodes.get(endpoint).copied();
        matches!(last_seen, Some(LastSeen::Answered { at }) if at.elapsed() < TRUSTED)
    }

    pub(super) fn has_answered_since(&self, endpoint: &str, then: Instant) -> bool {
        let last_seen = self.state().nodes.get(endpoint).copied();
        matches!(last_seen, Some(LastSeen::Answered { at }) if then < at)
    }

    /// Sorts unresponsive nodes last. One call at a time probes whether one is back.
    pub(super) fn sort(&self, endpoints: &mut [String]) {
        let (mut state, now) = (self.state(), Instant::now());
        endpoints.sort_by_key(|endpoint| {
            matches!(state.nodes.get(endpoint), Some(LastSeen::Silent { until }) if now < *until)
        });
        let first = endpoints.first().and_then(|first| state.nodes.get_mut(first));
        if let Some(LastSeen::Silent { until }) = first {
            *until = now + AVOIDED;
        }
    }

    /// Disables hedging for tests that count requests, because a busy machine would trigger it.
    #[cfg(test)]
    pub(super) fn disable_hedging(&self) {
        self.state().hedge_delay = Duration::from_secs(1_000);
    }
}
