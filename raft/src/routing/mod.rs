//! Request routing. [`RequestRouter::send`] takes a [request](request::ShardRequest) to the leader of its shard, here
//! or on a peer. [`resend`] takes a write across a failover, and [`confirm`] batches the quorum checks of reads.
//! [`cross_shard`] commits requests whose keys are on several shards.
//!
//! This file has the requests to the meta shard. They return once the local table has caught up.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use steadfast_codec::limits;
use steadfast_codec::types::{ShardId, SlotMapEpoch};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::meta::MetaCommand;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use self::cross_shard::direct::DirectCommitter;
use self::cross_shard::queue::CoordinatorQueue;
use self::forward::pieces::RequestJoiner;
use self::leader::RemoteLeaders;
use self::read::ClusterMapVersionRequest;
use self::resend::PendingWrites;
use self::write::ShardAdminCommandRequest;
use crate::node::api::{ForwardingMode, RequestError, RequestRefusal};
use crate::node::context::NodeContext;
use crate::node::elapsed_ms;
use crate::node::leaders::LeaderBalancer;
use crate::node::replicas::LocalReplicas;

mod backoff;
pub mod confirm;
pub mod cross_shard;
pub mod final_outcome;
pub mod forward;
mod incoming;
mod leader;
pub mod quotas;
pub mod read;
pub mod request;
pub mod resend;
mod router;
mod sealing;
pub mod send;
pub mod sessions;
pub mod write;

#[cfg(test)]
mod tests;

pub struct RequestRouter {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    leaders: Arc<LeaderBalancer>,
    remote_leaders: RemoteLeaders,
    pending_writes: PendingWrites,
    pub coordinator: CoordinatorQueue,
    direct: DirectCommitter,
    quota_turn: tokio::sync::Mutex<quotas::QuotaTurn>,
    /// Locked by the one commit that waits for `quota_turn`, so that no loan or pass has to wait for all of them.
    next_share_mover: tokio::sync::Mutex<()>,
    large_requests: RequestJoiner,
    /// A permit for each response to a peer that exceeds a frame.
    large_responses: Arc<Semaphore>,
}

impl RequestRouter {
    pub fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>, leaders: Arc<LeaderBalancer>) -> Self {
        let large_responses = Arc::new(Semaphore::new(limits::LARGE_RESPONSES_MAX));
        let pending_writes = PendingWrites::new(ctx.directory.current_boot());
        let large_requests = RequestJoiner::new(ctx.config.settings.request_limits);
        let (remote_leaders, coordinator, direct, quota_turn, next_share_mover) = Default::default();
        Self {
            ctx,
            replicas,
            leaders,
            remote_leaders,
            pending_writes,
            coordinator,
            direct,
            quota_turn,
            next_share_mover,
            large_requests,
            large_responses,
        }
    }

    /// Waits until this node's cluster map is at least as new as the meta shard's was when the wait began.
    pub fn wait_for_newest_map(&self, deadline: Instant) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let asked = self.send(&ClusterMapVersionRequest, ForwardingMode::Proxy, deadline).await;
            let version = asked.map_err(|error| error.to_string())?;
            if self.wait_for_map(version, deadline).await {
                return Ok(());
            }
            Err(format!("version {version} of the map has not reached this node yet"))
        })
    }

    /// Changes the cluster map and waits for this node's routing table. Returns the map's version, and whether it
    /// changed.
    pub fn change_map(
        &self,
        command: MetaCommand,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<(SlotMapEpoch, bool), RequestError>> {
        Box::pin(async move {
            let change = ShardAdminCommandRequest { shard: ShardId::META, command: LogCommand::Meta(command) };
            let (version, changed) = self.send(&change, ForwardingMode::Proxy, deadline).await?;
            // The change stands even if the local table does not catch up in time.
            self.wait_for_map(version, deadline).await;
            Ok((version, changed))
        })
    }

    /// Waits until this node's cluster map is of `version` or newer. Returns `false` if the deadline passes first.
    pub fn wait_for_map(&self, version: SlotMapEpoch, deadline: Instant) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let mut tables = self.ctx.watch_routing_table();
            let known = tables.wait_for(|table| version <= table.version());
            timeout_at(deadline, known).await.is_ok()
        })
    }

    /// Waits until this node has a cluster map that has recorded a supported release.
    pub fn wait_for_supported_release(&self, deadline: Instant) -> BoxFuture<'_, Result<(), RequestError>> {
        Box::pin(async move {
            let (mut tables, started) = (self.ctx.watch_routing_table(), Instant::now());
            let reached = tables.wait_for(|table| table.cluster_map().has_supported_release());
            if timeout_at(deadline, reached).await.is_ok_and(|reached| reached.is_ok()) {
                return Ok(());
            }
            Err(RequestError::NotApplied(if self.ctx.release_conflict().is_some() {
                RequestRefusal::OldRelease
            } else if self.ctx.routing_table().has_cluster_map() {
                RequestRefusal::NoLeader { shard: ShardId::META, waited_ms: elapsed_ms(started) }
            } else {
                self.replicas.no_map_refusal()
            }))
        })
    }
}

impl fmt::Debug for RequestRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestRouter").finish_non_exhaustive()
    }
}
