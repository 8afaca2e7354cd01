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

use bytes::Bytes;
use steadfast_codec::types::{ClusterId, NodeId, ShardId};

use super::{Bootstrap, Turn};
use crate::cluster::membership::ReleaseError;
use crate::node::directory::identity::ClaimError;
use crate::node::replicas::Assignment;
use crate::transport::bootstrap::{Claim, Release, Verdict};
use crate::transport::frame::{Reason, Refused};

impl Bootstrap {
    pub(crate) async fn handle_claim(&self, body: Bytes) -> Result<Verdict, Refused> {
        let claim = Claim::decode(body)?;
        self.check_not_failed()?;
        let listed = claim.nodes.iter().find(|(node, _)| *node == claim.node);
        if listed.is_none_or(|(_, address)| *address != self.ctx.config.peer_advertise) {
            return Ok(Verdict::Refused(format!(
                "it is advertised as {}, so list it under that address",
                self.ctx.config.peer_advertise
            )));
        }
        match self.ctx.directory.claim(claim.clone()).await {
            Ok(_) => {}
            Err(ClaimError::Taken { node, cluster }) if cluster == claim.cluster => {
                return Ok(Verdict::Refused(held(node, cluster)));
            }
            Err(ClaimError::Taken { node, cluster }) => {
                return Ok(Verdict::Taken(held(node, cluster)));
            }
            Err(error @ ClaimError::NoRoom(_)) => return Err(not_now(error.to_string())),
            Err(error @ ClaimError::Io(_)) => {
                self.ctx.tasks.fail(error.to_string());
                return Err(not_now(error.to_string()));
            }
        }
        // The claim is held from here on, whatever becomes of the rest.
        self.membership.join().await.map(|()| Verdict::Done).map_err(not_now)
    }

    pub(crate) async fn handle_release(&self, body: Bytes) -> Result<Verdict, Refused> {
        let Release { cluster } = Release::decode(body)?;
        self.check_not_failed()?;
        match self.ctx.directory.member() {
            None => return Ok(Verdict::Done),
            Some(member) if member.cluster != cluster => {
                return Ok(Verdict::Taken(held(member.node, member.cluster)));
            }
            Some(_) => {}
        }
        // A bootstrap running here would go on to claim others, and nobody would release those.
        let Ok(turn) = Arc::clone(&self.turn).try_lock_owned() else {
            return Err(not_now("it is still bootstrapping that cluster".into()));
        };
        match self.release(cluster, turn).await {
            Ok(()) => Ok(Verdict::Done),
            Err(error @ ReleaseError::Bootstrapped) => Ok(Verdict::Refused(error.to_string())),
            Err(ReleaseError::Unknown(why)) => Err(not_now(why)),
        }
    }

    /// Answers the request to create the meta shard's group.
    pub(crate) async fn handle_initialize(&self, body: Bytes) -> Result<Verdict, Refused> {
        let Release { cluster } = Release::decode(body)?;
        match self.ctx.directory.member() {
            Some(member) if member.cluster == cluster => Ok(self.initialize_meta().await),
            Some(_) | None => Ok(Verdict::Refused("this node is not in that cluster".into())),
        }
    }

    /// Creates the meta shard's group, unless it exists.
    pub(super) async fn initialize_meta(&self) -> Verdict {
        let (Some(claim), Some(shard)) =
            (self.ctx.directory.claimed(), self.replicas.get(ShardId::META))
        else {
            return Verdict::Refused("this node belongs to no cluster".into());
        };
        match shard.found(&Assignment::in_meta(&claim).replicas).await {
            Ok(()) => Verdict::Done,
            Err(error) => Verdict::Refused(error.to_string()),
        }
    }

    /// Takes this node's claim back, if no Raft state was made under it.
    pub(super) async fn release(&self, cluster: ClusterId, turn: Turn) -> Result<(), ReleaseError> {
        let membership = Arc::clone(&self.membership);
        let released = self.ctx.run_to_completion(async move {
            let _turn = turn;
            membership.release_claim(cluster).await
        });
        released.await.unwrap_or_else(|| Err(ReleaseError::Unknown("this node is stopping".into())))
    }

    /// Refuses after a fatal error: the disk may not hold what the node believes.
    pub(super) fn check_not_failed(&self) -> Result<(), Refused> {
        match &*self.ctx.tasks.failure().borrow() {
            None => Ok(()),
            Some(why) => Err(not_now(format!("this node must stop: {why}"))),
        }
    }
}

fn held(node: NodeId, cluster: ClusterId) -> String {
    format!("it is already {node} of cluster {cluster}")
}

fn not_now(why: String) -> Refused {
    Refused::new(Reason::NotNow, why)
}
