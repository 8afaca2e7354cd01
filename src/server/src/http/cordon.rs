//! Keeps readers away from a cluster whose keys are incomplete, or a copy of another store.

use std::time::Duration;

use axum::http::Uri;
use axum::response::Response;
use steadfast_client::api::header::STALENESS_MS;
use steadfast_client::api::problem::Problem;
use steadfast_client::api::units::duration_to_ms;
use steadfast_raft::node::api::{ReadConsistency, RequestError, RequestRefusal};
use steadfast_service::Node;
use steadfast_state::permissions::RequiredAccess;

use super::kv::parse_consistency;
use super::problem::{ErrorCode, RequestKind, request_error_to_problem};
use super::query::{QueryParam, QueryParams};
use super::response::HttpHandlerResult;
use super::route::HttpRoute;

/// The routes that need the right to write, and can do nothing but read.
const MIXED_ROUTE_LABELS: [&str; 3] = ["txn", "command", "batch"];

/// A stale read of a copy, which is older than its replica by the copy's lag.
#[derive(Clone, Copy, Debug)]
pub(super) struct ReadOfCopy {
    lag: Duration,
    max_staleness: Duration,
}

/// Refuses a request that would read keys behind a cordon, unless it is a stale read of a copy.
pub(super) fn admit(node: &Node, route: &HttpRoute, uri: &Uri) -> Result<Option<ReadOfCopy>, Box<Problem>> {
    let reads = matches!(route.access, RequiredAccess::Read | RequiredAccess::Watch);
    if node.check_reads_served(false).is_ok() || !reads && !MIXED_ROUTE_LABELS.contains(&route.label) {
        return Ok(None);
    }
    let query = QueryParams::pick(uri, &[QueryParam::Consistency, QueryParam::MaxStaleness])?;
    let max_staleness = match parse_consistency(&query)? {
        ReadConsistency::Stale { max_staleness, .. } => Some(max_staleness.unwrap_or(Duration::MAX)),
        ReadConsistency::Linearizable | ReadConsistency::Lease => None,
    };
    node.check_reads_served(max_staleness.is_some()).map_err(|refusal| {
        let error = RequestError::NotApplied(RequestRefusal::Restore(refusal));
        request_error_to_problem(&error, RequestKind::Read, &node.status().cluster())
    })?;
    Ok(max_staleness.map(|max_staleness| ReadOfCopy { lag: lag(node), max_staleness }))
}

/// Returns how much older the cluster's keys may be than those of the store that it follows.
pub(super) fn lag(node: &Node) -> Duration {
    let is_open = node.check_reads_served(false).is_ok();
    if is_open { Duration::ZERO } else { node.status().following_lag().unwrap_or(Duration::MAX) }
}

impl ReadOfCopy {
    /// Counts the lag into the staleness of a response.
    pub(super) fn add_lag(self, mut response: Response) -> HttpHandlerResult {
        let own_ms = response.headers().get(STALENESS_MS).and_then(|it| it.to_str().ok()?.parse().ok());
        let staleness = self.lag.saturating_add(Duration::from_millis(own_ms.unwrap_or(0)));
        if self.max_staleness < staleness && (own_ms.is_some() || response.status().is_success()) {
            let detail = "the cluster follows another store, and may be further behind it than max_staleness";
            return Err(ErrorCode::TooStale.with_hint(detail, "raise max_staleness, or read from that store"));
        }
        if own_ms.is_some() {
            response.headers_mut().insert(STALENESS_MS, duration_to_ms(staleness).into());
        }
        Ok(response)
    }
}
