//! A node's answers to the coordinator of a bootstrap.
//!
//! ```text
//!   free -- Claim, durable --> claimed -- join --> has a replica of shard 0, which waits -- Found -->
//!     ^                           |                       |
//!     +---- Release, durable -----+------ leave ----------+      only while Raft has no state
//! ```
//!
//! # Invariants
//!
//! 1. "Done" to a claim: it is durable, and the replica of shard 0 is open.
//! 2. "Done" or "taken" to a release: nothing of that cluster is left here, even on disk. The
//!    coordinator relies on that to drop its own claim, so a node in doubt answers "not now".
//! 3. One call at a time bootstraps through a node or releases it. A release runs to completion.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use steadfast_codec::types::{ClusterId, NodeId, ShardId};
use steadfast_io::transport::bootstrap::{BootstrapClaim, BootstrapClaimResponse};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestRefusal};
use steadfast_raft::node::directory::identity::BootstrapClaimError;
use steadfast_raft::node::replicas::ReplicaAssignment;

use super::{BootstrapLockGuard, ClusterBootstrapper, ONLY_JOINS};
use crate::membership::BootstrapUnclaimError;

impl ClusterBootstrapper {
    pub fn handle_claim(
        &self,
        claim: BootstrapClaim,
    ) -> BoxFuture<'_, Result<BootstrapClaimResponse, PeerRequestRefusal>> {
        Box::pin(async move {
            self.check_node_has_no_fatal_error()?;
            let listed = claim.nodes.iter().find(|(node, _)| *node == claim.node);
            if listed.is_none_or(|(_, address)| *address != self.ctx.config.peer_advertise) {
                return Ok(BootstrapClaimResponse::Refused(format!(
                    "it is advertised as {}, so list it under that address",
                    self.ctx.config.peer_advertise
                )));
            }
            match self.ctx.directory.accept_claim(claim.clone()).await {
                Ok(_) => {}
                Err(BootstrapClaimError::AlreadyClaimed { node, cluster }) if cluster == claim.cluster => {
                    return Ok(BootstrapClaimResponse::Refused(already_member_message(node, cluster)));
                }
                Err(BootstrapClaimError::AlreadyClaimed { node, cluster }) => {
                    return Ok(BootstrapClaimResponse::InOtherCluster(already_member_message(node, cluster)));
                }
                Err(error @ BootstrapClaimError::DiskFull(_)) => return Err(retry_later_refusal(error.to_string())),
                Err(error @ BootstrapClaimError::Io(_)) => {
                    self.ctx.tasks.signal_fatal_node_error(error.to_string());
                    return Err(retry_later_refusal(error.to_string()));
                }
            }
            // The claim is held from here on, whatever becomes of the rest.
            self.membership
                .connect_and_open_meta_replica()
                .await
                .map(|()| BootstrapClaimResponse::Done)
                .map_err(retry_later_refusal)
        })
    }

    pub fn handle_unclaim(
        &self,
        cluster: ClusterId,
    ) -> BoxFuture<'_, Result<BootstrapClaimResponse, PeerRequestRefusal>> {
        Box::pin(async move {
            self.check_node_has_no_fatal_error()?;
            match self.ctx.directory.member() {
                None if self.ctx.directory.has_left_a_cluster => {
                    return Ok(BootstrapClaimResponse::Refused(ONLY_JOINS.into()));
                }
                None => return Ok(BootstrapClaimResponse::Done),
                Some(member) if member.cluster != cluster => {
                    return Ok(BootstrapClaimResponse::InOtherCluster(already_member_message(
                        member.node,
                        member.cluster,
                    )));
                }
                Some(_) => {}
            }
            // A bootstrap running here would go on to claim others, and nobody would release those.
            let Ok(turn) = Arc::clone(&self.lock).try_lock_owned() else {
                return Err(retry_later_refusal("it is still bootstrapping that cluster".into()));
            };
            match self.release_own_claim(cluster, turn).await {
                Ok(()) => Ok(BootstrapClaimResponse::Done),
                Err(error @ BootstrapUnclaimError::Bootstrapped) => {
                    Ok(BootstrapClaimResponse::Refused(error.to_string()))
                }
                Err(BootstrapUnclaimError::Unknown(why)) => Err(retry_later_refusal(why)),
            }
        })
    }

    /// The first founder holds its claim for as long as it may bootstrap. One with Raft state needs the others' votes.
    pub fn handle_is_abandoned(&self, cluster: ClusterId) -> BootstrapClaimResponse {
        match self.ctx.directory.member().filter(|member| member.cluster == cluster) {
            Some(member) if member.node == NodeId(1) || self.ctx.directory.has_raft_state() => {
                BootstrapClaimResponse::Refused(already_member_message(member.node, cluster))
            }
            Some(_) | None => BootstrapClaimResponse::Done,
        }
    }

    pub fn handle_init_meta_shard(
        &self,
        cluster: ClusterId,
    ) -> BoxFuture<'_, Result<BootstrapClaimResponse, PeerRequestRefusal>> {
        Box::pin(async move {
            match self.ctx.directory.member() {
                Some(member) if member.cluster == cluster => Ok(self.initialize_meta_shard().await),
                Some(_) | None => Ok(BootstrapClaimResponse::Refused("this node is not in that cluster".into())),
            }
        })
    }

    /// Creates the meta shard's group, unless it exists.
    pub(super) async fn initialize_meta_shard(&self) -> BootstrapClaimResponse {
        let (Some(claim), Some(shard)) = (self.ctx.directory.current_claim(), self.replicas.get(ShardId::META)) else {
            return BootstrapClaimResponse::Refused("this node belongs to no cluster".into());
        };
        match shard.initialize_group(&ReplicaAssignment::for_meta_shard(&claim).replicas).await {
            Ok(()) => BootstrapClaimResponse::Done,
            Err(error) => BootstrapClaimResponse::Refused(error.to_string()),
        }
    }

    /// Frees this node from the bootstrap that claimed it, if no Raft state was created under that claim.
    pub(super) async fn release_own_claim(
        &self,
        cluster: ClusterId,
        turn: BootstrapLockGuard,
    ) -> Result<(), BootstrapUnclaimError> {
        let membership = Arc::clone(&self.membership);
        let released = self.ctx.run_uncancellable(async move {
            let _turn = turn;
            membership.undo_bootstrap_claim(cluster).await
        });
        released.await.unwrap_or_else(|| Err(BootstrapUnclaimError::Unknown("this node is stopping".into())))
    }

    /// Refuses a peer's request after a fatal error: the disk may not hold what this node believes.
    pub(super) fn check_node_has_no_fatal_error(&self) -> Result<(), PeerRequestRefusal> {
        match &*self.ctx.tasks.watch_failure().borrow() {
            None => Ok(()),
            Some(why) => Err(retry_later_refusal(format!("this node must stop: {why}"))),
        }
    }
}

fn already_member_message(node: NodeId, cluster: ClusterId) -> String {
    format!("it is already {node} of cluster {cluster}")
}

fn retry_later_refusal(why: String) -> PeerRequestRefusal {
    PeerRequestRefusal::new(PeerRefusalReason::NotNow, why)
}
