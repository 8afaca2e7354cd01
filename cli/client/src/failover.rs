//! Failover between nodes.
//!
//! A node may refuse connections, be unreachable, or be frozen while its kernel still accepts
//! connections and small requests. Each of these delays a call briefly instead of failing it:
//!
//! ```text
//!   a read     n1 .. no response yet .. n2, too .. n3, too       hedged: the first response wins
//!   a write    a hedged probe of /readyz; then the write, to the node that responded
//! ```
//!
//! So a write goes to one node, and never to one that just timed out: only a write in flight when its
//! node failed must be [repeated](super::idempotency). A node that responded recently is not probed
//! again, and one that timed out or is not ready is tried last for a while. A slow node that answers
//! other calls is merely busy, and hedging would add load.

use std::pin::pin;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, timeout};

use super::health::READY_PATH;
use super::{ApiRequest, ApiResponse, Client, ClientError, SyncBoxFuture};
use crate::api::problem::{Outcome, code};

impl Client {
    /// Sends `call` to a responsive node. Any node accepts any call and forwards it if needed.
    pub(super) async fn send(&self, call: ApiRequest) -> Result<ApiResponse, ClientError> {
        self.send_preferring(None, &call, self.deadline(&call)).await
    }

    /// Sends `call` to the preferred node, or to another if the preferred node does not answer.
    pub(super) fn send_preferring<'a>(
        &'a self,
        best: Option<String>,
        call: &'a ApiRequest,
        deadline: Instant,
    ) -> SyncBoxFuture<'a, Result<ApiResponse, ClientError>> {
        Box::pin(async move {
            let writes_keys = call.mutates && call.takes_db();
            let _write = writes_keys.then(|| self.near_caches.begin_write(call.written_keys.as_deref()));
            if call.takes_modifiers() {
                Box::pin(self.send_write_once(best, call, deadline)).await
            } else {
                self.send_to_responsive_node(best, call, deadline).await
            }
        })
    }

    pub(super) async fn send_to_responsive_node(
        &self,
        best: Option<String>,
        call: &ApiRequest,
        deadline: Instant,
    ) -> Result<ApiResponse, ClientError> {
        let send = |endpoint: String| async move { self.send_following_redirects(&endpoint, call, deadline).await };
        if call.mutates || !call.long_poll_wait.is_zero() {
            self.with_failover(best, deadline, send).await
        } else {
            self.send_hedged(&self.endpoints_by_preference(best), send).await
        }
    }

    /// Tries `take` on one responsive node after another until it succeeds.
    pub(super) async fn with_failover<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        best: Option<String>,
        deadline: Instant,
        take: impl Fn(String) -> F,
    ) -> Result<T, ClientError> {
        let mut endpoints = self.endpoints_by_preference(best);
        let no_choice = endpoints.len() < 2;
        let mut failed = Vec::new();
        while let Some(first) = endpoints.first().cloned() {
            let endpoint = if no_choice || self.health.can_skip_probe(&first) {
                first
            } else {
                match self.find_responsive_node(&endpoints, deadline).await {
                    Ok(endpoint) => endpoint,
                    Err(error) => {
                        failed.push(error);
                        break;
                    }
                }
            };
            endpoints.retain(|other| *other != endpoint);
            let mut taking = pin!(take(endpoint.clone()));
            let taken = match timeout(self.health.hedge_delay(), &mut taking).await {
                Ok(taken) => taken,
                Err(_silent) => {
                    // It may be slow or gone, so the next write probes it first.
                    self.health.forget_last_response(&endpoint);
                    taking.await
                }
            };
            match taken {
                Err(error) if may_fail_over(&error) => failed.push(error),
                taken => return taken,
            }
            // An attempt without time would only turn a refusal into an unknown outcome.
            if deadline <= Instant::now() {
                break;
            }
        }
        Err(node_error_or_unreachable(failed))
    }

    /// A hedged request: asks the next node when one fails or exceeds the hedging delay. The first
    /// response wins.
    pub(super) async fn send_hedged<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        endpoints: &[String],
        ask: impl Fn(String) -> F,
    ) -> Result<T, ClientError> {
        let hedge_delay = self.health.hedge_delay();
        let (mut asked, mut failed) = (FuturesUnordered::new(), Vec::new());
        let mut endpoints = endpoints.iter();
        let (mut last, mut is_busy) = (None, false);
        loop {
            if !is_busy {
                last = endpoints.next();
                asked.extend(last.map(|endpoint| ask(endpoint.clone())));
            }
            let begun = Instant::now();
            is_busy = false;
            match timeout(hedge_delay, asked.next()).await {
                Ok(Some(Err(error))) if may_fail_over(&error) => failed.push(error),
                Ok(Some(answered)) => return answered,
                Ok(None) => return Err(node_error_or_unreachable(failed)),
                Err(_silent) => match last {
                    Some(endpoint) if self.health.has_responded_since(endpoint, begun) => {
                        is_busy = true;
                    }
                    Some(endpoint) => self.health.mark_unresponsive(endpoint),
                    // An explicit error is more useful than a timeout.
                    None if failed.iter().any(is_problem_response) => {
                        return Err(node_error_or_unreachable(failed));
                    }
                    None => {}
                },
            }
        }
    }

    /// Returns a node that answers: one that is ready, if there is any.
    fn find_responsive_node<'a>(
        &'a self,
        endpoints: &'a [String],
        deadline: Instant,
    ) -> SyncBoxFuture<'a, Result<String, ClientError>> {
        Box::pin(async move {
            let question = &ApiRequest::get_node_local(READY_PATH);
            let ask = |endpoint: String| async move {
                match self.send_following_redirects(&endpoint, question, deadline).await {
                    Err(error) if may_fail_over(&error) => Err(error),
                    Ok(_) | Err(_) => Ok(endpoint),
                }
            };
            match self.send_hedged(endpoints, ask).await {
                Err(ClientError::Problem { endpoint, .. }) => Ok(endpoint),
                answered => answered,
            }
        })
    }

    /// Tries a node last if its answer shows that it does not keep up. As any other answer, it would spare the node the
    /// probe before the next write.
    pub(super) fn avoid_node_if_behind(&self, error: &ClientError) {
        if let ClientError::Problem { endpoint, problem, .. } = error
            && [code::NOT_READY, code::TOO_STALE].contains(&problem.code.as_str())
        {
            self.health.mark_unresponsive(endpoint);
        }
    }

    /// Returns the nodes in the order in which to ask them: `best`, the client's configured endpoints, and those that
    /// the client has learnt of besides.
    pub(super) fn endpoints_by_preference(&self, best: Option<String>) -> Vec<String> {
        let mut endpoints: Vec<String> = best.into_iter().collect();
        let known = self.router.iter().flat_map(|router| router.node_endpoints());
        let learnt = self.members.iter().flat_map(|members| members.lock().clone());
        for endpoint in self.endpoints.iter().cloned().chain(known).chain(learnt) {
            if !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
        }
        self.health.sort_unresponsive_last(&mut endpoints);
        endpoints
    }
}

/// Returns whether a node definitely did not apply the request and another one might.
fn may_fail_over(error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable { .. } => true,
        // Reads can always be retried.
        ClientError::NoAnswer { mutates, .. } => !mutates,
        ClientError::Problem { problem, .. } => {
            problem.outcome == Outcome::NotApplied
                && (code::ELSEWHERE.contains(&problem.code.as_str()) || problem.code == code::NOT_READY)
        }
        ClientError::BadEndpoint { .. } | ClientError::Strange { .. } => false,
    }
}

fn is_problem_response(error: &ClientError) -> bool {
    matches!(error, ClientError::Problem { .. })
}

/// Combines the failures of all nodes: an explicit error if there is one, otherwise a list.
fn node_error_or_unreachable(mut failed: Vec<ClientError>) -> ClientError {
    let telling = failed.iter().position(is_problem_response);
    if let Some(at) = telling.or((failed.len() == 1).then_some(0)) {
        return failed.swap_remove(at);
    }
    let seen = |error| match error {
        ClientError::Unreachable { tried } => tried,
        ClientError::NoAnswer { endpoint, why, .. } | ClientError::Strange { endpoint, why, .. } => {
            vec![(endpoint, why)]
        }
        ClientError::BadEndpoint { text, why } => vec![(text, why)],
        ClientError::Problem { endpoint, problem, .. } => vec![(endpoint, problem.title)],
    };
    ClientError::Unreachable { tried: failed.into_iter().flat_map(seen).collect() }
}
