//! Client-side routing: sends a key's request straight to its shard's leader.
//!
//! ```text
//!   key -> slot -> shard -> leader --> answer, which says who leads
//!                     ^       |           |
//!                     |       |           +-- another: that one is next
//!                     |       +-- no answer: any other node, which forwards it
//!                     +---------- refreshed when no node responds, or the slot map has changed
//! ```
//!
//! The routing table is a hint. A former leader forwards the request, so a stale table costs a hop
//! but never fails a request. Retries are in [`failover`](super::failover).

use std::time::Duration;

use tokio::time::timeout;

use super::routing_table::ClientRouter;
use super::{ApiRequest, ApiResponse, Client, ClientError, SyncBoxFuture};
use crate::api::routing::Routing;
use crate::api::slot;

/// A routing table from a node that lost contact with the leader of shard 0 for this long is a last resort.
const TABLE_AGE_MS_MAX: u64 = 2_000;

impl Client {
    /// Returns a client that routes requests to each shard's leader.
    ///
    /// This saves a hop. The first key request fetches the routing table from an endpoint; the
    /// endpoints need not list all nodes.
    #[must_use]
    pub fn routed(self) -> Self {
        Self { router: Some(std::sync::Arc::default()), ..self }
    }

    /// Sends `call` to the leader of `key`, if known.
    pub(super) fn send_routed<'a>(
        &'a self,
        key: &'a [u8],
        call: ApiRequest,
    ) -> SyncBoxFuture<'a, Result<ApiResponse, ClientError>> {
        Box::pin(async move {
            let Some(router) = self.router.as_deref() else { return self.send(call).await };
            let deadline = self.deadline(&call);
            self.refresh_table_if_stale(router, None).await;
            let answered = self.send_preferring(router.leader_for_slot(slot::of(key)), &call, deadline).await;
            match &answered {
                Ok(ApiResponse { headers, .. }) => router.update_from_headers(headers),
                Err(ClientError::Problem { headers, .. }) => router.update_from_headers(headers),
                Err(_) => router.invalidate(),
            }
            answered
        })
    }

    pub(super) fn refresh_table_if_stale<'a>(
        &'a self,
        router: &'a ClientRouter,
        age_max: Option<Duration>,
    ) -> SyncBoxFuture<'a, ()> {
        Box::pin(async move {
            if router.claim_refresh_if_due(age_max) {
                self.fetch_routing_table(router).await;
            }
        })
    }

    /// Fetches the routing table from the first up-to-date node, or else from any.
    async fn fetch_routing_table(&self, router: &ClientRouter) {
        let call = ApiRequest::get_node_local("/v1/routing");
        let mut best: Option<Routing> = None;
        for endpoint in self.endpoints_by_preference(None) {
            let read = self.send_once(&endpoint, &call, self.deadline(&call));
            let Ok(read) = timeout(self.health.hedge_delay(), read).await else {
                self.health.mark_unresponsive(&endpoint);
                continue;
            };
            let routing = read.and_then(|response| response.error_for_status(false)?.parse_json::<Routing>(false));
            let Ok(routing) = routing else { continue };
            let age = |routing: &Routing| routing.age_ms.unwrap_or(u64::MAX);
            if best.as_ref().is_none_or(|best| age(&routing) < age(best)) {
                best = Some(routing);
            }
            if best.as_ref().is_some_and(|best| age(best) <= TABLE_AGE_MS_MAX) {
                break;
            }
        }
        if let Some(routing) = best.filter(|routing| !routing.shards.is_empty()) {
            tracing::debug!(map_epoch = routing.map_epoch, "read the routing table");
            router.replace_table_unless_older(&routing);
        }
    }
}
