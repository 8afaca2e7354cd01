//! What operators ask of a [`Node`]: bootstrap, membership changes, leader transfers and snapshots.

use steadfast_codec::limits;
use steadfast_codec::types::{Epoch, LogPosition, NodeId, OperationId, ShardId};
use steadfast_state::entry::membership::Decision;
use steadfast_state::entry::meta::MetaCommand;
use tokio::time::{Instant, timeout_at};

use super::Node;
use crate::cluster::membership::changes::{ChangeError, ChangeRequest, not_begun};
use crate::cluster::membership::progress::Progress;
use crate::cluster::placement::plan;
use crate::cluster::placement::plan::{Plan, PlannedChange};
use crate::node::api::{InitAnswer, InitError, InitRequest, ShardHash};
use crate::node::leaders::transfer::TransferError;
use crate::node::replicas::snapshot::SnapshotFailure;

/// How often a request is planned anew because the map has changed meanwhile.
const TRIES_MAX: usize = 8;

impl Node {
    /// Creates a cluster of the listed nodes, which include this one, or resumes an earlier call.
    pub async fn init(
        &self,
        request: InitRequest,
        deadline: Instant,
    ) -> Result<InitAnswer, InitError> {
        self.inner.bootstrap.init(request, deadline).await
    }

    /// Plans a request without beginning it. `planned`: as in [`Node::begin`].
    pub async fn plan(
        &self,
        asked: &ChangeRequest,
        planned: Option<Epoch>,
        deadline: Instant,
    ) -> Result<Plan, ChangeError> {
        let (_, plan) = self.inner.membership.plan(asked, planned, deadline).await?;
        Ok(plan)
    }

    /// Begins a request if its plan is safe. `by`: who asks, and why. `planned`: the version of the
    /// map whose plan the operator saw; on any other version nothing begins.
    pub async fn begin(
        &self,
        asked: &ChangeRequest,
        by: &str,
        planned: Option<Epoch>,
        deadline: Instant,
    ) -> Result<Progress, ChangeError> {
        for _ in 0..TRIES_MAX {
            let (request, plan) = self.inner.membership.plan(asked, planned, deadline).await?;
            if !plan.blocked.is_empty() {
                return Err(ChangeError::Unsafe(plan));
            }
            let history_max = limits::OPERATIONS_KEPT_MAX;
            let decision = Decision::Begin { request, by: by.to_owned(), history_max };
            let command = MetaCommand::Decide { at: plan.at, decision: Box::new(decision) };
            let begun = self.inner.router.change_map(command, deadline).await;
            let (version, changed) = begun.map_err(|error| not_begun(&error))?;
            if changed {
                return self.progress(OperationId(version.0)).ok_or_else(|| {
                    ChangeError::Unknown(format!("operation {version} has probably started"))
                });
            }
        }
        Err(ChangeError::Unavailable(
            "the cluster map keeps changing; nothing was started; try again in a moment".into(),
        ))
    }

    /// Returns the recent operations, oldest first, as far as this node knows.
    pub fn operations(&self) -> Vec<Progress> {
        let inner = &self.inner;
        let table = inner.ctx.table();
        let records = table.meta().operations();
        // It is the same for all of them, and takes a while to find out.
        let ahead = inner.membership.remaining_work(table.meta(), records.values());
        records
            .iter()
            .map(|(id, record)| inner.membership.progress(table.meta(), *id, record, &ahead))
            .collect()
    }

    /// Returns how far an operation has come, as far as this node knows.
    pub fn progress(&self, operation: OperationId) -> Option<Progress> {
        self.inner.membership.progress_of(self.inner.ctx.table().meta(), operation)
    }

    /// Returns the changes of shards' members that are still to begin, as far as this node knows.
    pub fn changes_to_come(&self) -> Vec<PlannedChange> {
        plan::remaining(self.inner.ctx.table().meta(), &self.inner.monitor.cluster_state()).0
    }

    /// Makes `to` the leader of `shard`. Balancing leaves it there for
    /// [`limits::OPERATOR_CHOICE_STANDS`], or until that leader's term ends.
    pub async fn transfer_leader(
        &self,
        shard: ShardId,
        to: NodeId,
        deadline: Instant,
    ) -> Result<(), TransferError> {
        self.inner.leaders.transfer_leader(shard, to, deadline).await
    }

    /// Snapshots the local replica and compacts its log. Returns the last entry covered.
    pub async fn snapshot(
        &self,
        shard: ShardId,
        deadline: Instant,
    ) -> Result<LogPosition, SnapshotFailure> {
        let replica = self.inner.replicas.get(shard).ok_or(SnapshotFailure::NoReplica { shard })?;
        if replica.content().position.is_none() {
            return Err(SnapshotFailure::Nothing { shard });
        }
        let mut asked = replica.ask_snapshot().ok_or(SnapshotFailure::Overloaded { shard })?;
        match timeout_at(deadline, &mut asked.saved).await {
            Ok(Ok(Ok(position))) => Ok(position),
            Ok(Ok(Err(why))) => Err(SnapshotFailure::Failed { shard, why: why.to_string() }),
            Ok(Err(_stopped)) => {
                Err(SnapshotFailure::Failed { shard, why: "the replica stopped".into() })
            }
            Err(_elapsed) if asked.has_begun() => Err(SnapshotFailure::Unfinished { shard }),
            Err(_elapsed) => Err(SnapshotFailure::Waiting { shard }),
        }
    }

    /// Returns the hash of the state of the replica here, if there is one.
    pub async fn hash(&self, shard: ShardId) -> Option<ShardHash> {
        let content = self.inner.replicas.get(shard)?.content().clone();
        let thread = self.inner.ctx.seams.snapshots.thread();
        let hashed = thread.run(move || {
            let applied = content.position;
            Ok::<_, std::io::Error>(ShardHash { shard, applied, hash: content.state.hash() })
        });
        hashed.await.ok()
    }
}
