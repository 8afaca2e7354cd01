//! Reservations of nodes that were told that they may stop, so that no two hear it whom a majority needs (decision 55).

use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::Feature;
use steadfast_codec::types::{BootNumber, LogTime, NodeId};
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::meta::{MetaCommand, StopReservation};
use tokio::time::Instant;

use super::AdminHandle;

/// How long a reservation lasts, unless its node starts again before. A node that has begun to stop shows that itself.
pub const STOP_RESERVATION_TIME: Duration = Duration::from_secs(30);

impl<'a> AdminHandle<'a> {
    /// Reserves the stop of `node`, unless another node has a reservation that is not among those of `beside`. Returns
    /// the other nodes that have one.
    pub fn reserve_stop(
        self,
        node: NodeId,
        beside: &'a [NodeId],
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Vec<NodeId>, RequestError>> {
        Box::pin(async move {
            self.node.require(Feature::StopReservations)?;
            loop {
                let table = self.node.settings().routing_table_linearizable(deadline).await?;
                let (map, now_ms) = (table.cluster_map(), self.node.wall_ms());
                // A clock that was far ahead must not block stops for good.
                let is_recent = |at: LogTime| Duration::from_millis(at.0.abs_diff(now_ms)) < STOP_RESERVATION_TIME;
                let holds = |it: &&StopReservation| is_recent(it.at) && self.last_boot_of(it.node) <= it.boot;
                let mut stops = Vec::from_iter(map.stops().iter().filter(holds).filter(|it| it.node != node).copied());
                let others = Vec::from_iter(stops.iter().map(|it| it.node));
                stops.push(StopReservation { node, boot: self.last_boot_of(node), at: LogTime(now_ms) });
                let command = MetaCommand::ReserveStops { at: map.version(), stops };
                if others.iter().any(|it| !beside.contains(it))
                    || self.inner.router.change_map(command, deadline).await?.1
                {
                    return Ok(others);
                }
            }
        })
    }

    fn last_boot_of(self, node: NodeId) -> BootNumber {
        let ctx = &self.inner.ctx;
        if node == ctx.node_id() {
            return ctx.directory.current_boot();
        }
        ctx.transport().peer(node).map(|peer| peer.last_boot()).unwrap_or_default()
    }
}
