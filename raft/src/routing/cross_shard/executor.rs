//! Runs a batch on workspaces, on a worker thread. A shard is held when the batch first needs it. The shard's workspace
//! is copied from the replica here, or else stays at the shard's leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use steadfast_codec::types::{LeaderTerm, LogTime, ShardId, Slot};
use steadfast_codec::{CollectMap, limits};
use steadfast_state::commands::cross_shard::keyspace::{
    CrossShardError, CrossShardKeyspace, Interruption, ParticipantClient, WorkspaceHandle,
};
use steadfast_state::commands::key::cursors::ShardScanCursors;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use steadfast_sys::job::{Job, JobCaller, JobEvent};
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::participant::{ParticipantReply, ParticipantStep};
use crate::node::context::RoutingTable;
use crate::node::elapsed_ms;
use crate::replica::Shard;
use crate::replica::workspaces::{HoldGrant, HoldOptions};
use crate::replica::write::budget::WorkBudgets;
use crate::replica::write::script_runner::{ScriptRunner, TrialControl};
use crate::routing::RequestRouter;

/// How long a shard may take to pause its writes, or to confirm that they stayed paused: about a failover.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a shard to resume its writes, if nothing depends on that. The pause lapses anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(100);
/// A batch of requests across shards takes no more requests after this much CPU time.
const BATCH_TIME_MAX: Duration = Duration::from_millis(20);
/// A batch takes no more requests across shards after this many round trips to shards' copies on other nodes.
const BATCH_ROUND_TRIPS_MAX: usize = 256;

/// The workspace of each shard that was asked for a hold, or why it has none.
type OpenedWorkspaces = BTreeMap<ShardId, Result<WorkspaceHandle, Interruption>>;

/// Runs one batch of requests across shards, and keeps the writes of the batch's shards paused.
pub(super) struct BatchExecutor<'a> {
    router: &'a RequestRouter,
    pub(super) options: HoldOptions,
    began: Instant,
    /// Until when workspaces on other nodes are asked.
    deadline: Instant,
    /// Set if the batch is the trial of a slow script.
    pub(super) trial: Option<TrialControl>,
    /// Whether the batch has the turn to move shares of quotas.
    pub(super) may_move_shares: bool,
    pub(super) held: BTreeMap<ShardId, HoldGrant>,
    /// When each grant arrived. Its hold had begun by then.
    granted_at: BTreeMap<ShardId, Instant>,
}

/// A batch of requests that has run on copies of its shards, and is not committed yet.
pub(super) struct ExecutedBatch {
    /// The results of the requests that the batch had room for: the first ones, and at least one.
    pub(super) results: Vec<ExecutedRequest>,
    /// What the batch's requests have read and written on each shard.
    pub(super) shards: CrossShardKeyspace,
}

/// A request that has run on copies of its shards. Its result counts only if its batch is committed.
pub(super) struct ExecutedRequest {
    pub(super) result: Result<WriteResult, CrossShardError>,
    pub(super) has_written: bool,
}

impl ExecutedRequest {
    pub(super) fn has_lost_workspace(&self) -> bool {
        matches!(self.result, Err(CrossShardError::Interrupted(why)) if Interruption::WorkspaceLost <= why)
    }
}

/// A shard that a batch of requests across shards has paused, and the copy of it on which the batch runs.
struct HeldShard {
    grant: HoldGrant,
    granted_at: Instant,
    workspace: WorkspaceHandle,
}

/// What the worker thread that runs a batch asks of the async runtime, which alone can reach other nodes.
enum WorkerRequest {
    /// Holds a shard, and opens its workspace.
    Open(ShardId),
    /// Sends an encoded request to a shard's workspace on another node.
    Send(ShardId, Bytes),
}

/// The runtime's answer to a [`WorkerRequest`].
enum WorkerReply {
    Opened(Box<Result<WorkspaceHandle, Interruption>>),
    /// The workspace's encoded reply. `None`: the workspace is lost.
    Sent(Option<Bytes>),
}

/// Reaches a batch's shards from the worker thread, by asking the runtime and blocking for its answer.
struct WorkerClient {
    table: Arc<RoutingTable>,
    /// The workspaces of the shards that the batch's requests name, which were held in parallel before it began.
    opened: OpenedWorkspaces,
    caller: JobCaller<WorkerRequest, WorkerReply, ExecutedBatch>,
}

impl ParticipantClient for WorkerClient {
    fn owner_of(&self, slot: Slot) -> ShardId {
        self.table.shard_for_slot(slot).expect("a leader of shard 0 has the map")
    }

    fn open(&mut self, shard: ShardId) -> Result<WorkspaceHandle, Interruption> {
        self.opened.remove(&shard).unwrap_or_else(|| match self.caller.ask(WorkerRequest::Open(shard)) {
            Some(WorkerReply::Opened(opened)) => *opened,
            Some(WorkerReply::Sent(_)) | None => Err(Interruption::WorkspaceLost),
        })
    }

    fn send(&mut self, shard: ShardId, request: Bytes) -> Result<Bytes, Interruption> {
        match self.caller.ask(WorkerRequest::Send(shard, request)) {
            Some(WorkerReply::Sent(Some(reply))) => Ok(reply),
            Some(WorkerReply::Sent(None) | WorkerReply::Opened(_)) | None => Err(Interruption::WorkspaceLost),
        }
    }
}

impl<'a> BatchExecutor<'a> {
    pub(super) fn new(router: &'a RequestRouter, term: LeaderTerm, hold_time: Duration, deadline: Instant) -> Self {
        let release = router.ctx.routing_table().cluster_map().release();
        Self {
            router,
            options: HoldOptions { coordinator: term, release, hold_time, may_look_ahead: false },
            began: Instant::now(),
            deadline,
            trial: None,
            may_move_shares: false,
            held: BTreeMap::new(),
            granted_at: BTreeMap::new(),
        }
    }

    /// Runs requests one after another, until the batch is large enough. `None`: the coordinator lacks the cluster
    /// map or the time, or the worker has failed.
    pub(super) async fn execute(&mut self, meta: &Shard, requests: Vec<Arc<WriteRequest>>) -> Option<ExecutedBatch> {
        let table = Some(self.router.ctx.routing_table()).filter(|table| table.has_cluster_map())?;
        let keys = requests.iter().flat_map(|request| request.keys());
        let mut named: BTreeSet<_> = keys.filter_map(|key| table.shard_for_slot(Slot::for_key_bytes(key))).collect();
        let is_limited = |request: &WriteRequest| request.calls().any(|call| call.deleted_slots().is_some());
        if requests.iter().any(|request| request.slot().is_none() && !is_limited(request)) {
            named.extend(table.data_shards());
        }
        let opened = self.hold_all(named).await;
        self.run(meta, requests, table, opened).await
    }

    /// Runs a read-only request on copies of all shards as of one instant. The shards pause only until they are copied.
    /// `None`: a hold has lapsed, or as for [`Self::execute`].
    pub(super) async fn execute_on_views(&mut self, meta: &Shard, request: Arc<WriteRequest>) -> Option<ExecutedBatch> {
        let router = self.router;
        let turn = router.coordinator.turn.lock().await;
        let table = Some(router.ctx.routing_table()).filter(|table| table.has_cluster_map())?;
        let opened = self.hold_all(table.data_shards().into_iter().collect()).await;
        let are_current = self.ask_held(|token| ParticipantStep::KeepForReads { token }).await;
        drop(turn);
        if are_current { self.run(meta, vec![request], table, opened).await } else { None }
    }

    async fn hold_all(&mut self, shards: BTreeSet<ShardId>) -> OpenedWorkspaces {
        let held = join_all(shards.iter().map(|shard| self.hold(*shard))).await;
        shards.into_iter().zip(held).map(|(shard, held)| (shard, self.keep_grant(shard, held))).collect_map()
    }

    async fn run(
        &mut self,
        meta: &Shard,
        requests: Vec<Arc<WriteRequest>>,
        table: Arc<RoutingTable>,
        opened: OpenedWorkspaces,
    ) -> Option<ExecutedBatch> {
        let RequestRouter { ctx, replicas, coordinator, .. } = self.router;
        let shards = table.data_shards();
        let runner = replicas.script_runner.clone();
        let trial = self.trial.clone();
        let is_final = trial.is_none() || requests.iter().all(|it| it.can_run_on_views());
        let (growth_max, budgets) = (replicas.trial_growth_max(), replicas.work_budgets());
        let cursors = ShardScanCursors::new(Arc::clone(&replicas.cursors), table.cluster_map().cluster(), &shards);
        let (release, now) = (self.options.release, meta.time().current_log_time()?);
        let namespaces = Arc::clone(table.cluster_map().namespaces());
        // A trial is never committed.
        let may_move_shares = self.may_move_shares || trial.is_some();
        let mut job = Job::start(ctx.io.disk.io_thread_mode(), move |caller| {
            let client = Box::new(WorkerClient { table, opened, caller });
            let shards = CrossShardKeyspace::new(client, cursors.into(), release, now).with_growth_max(growth_max);
            run_requests(
                shards.with_quotas(namespaces, may_move_shares),
                &requests,
                (&runner, &budgets),
                trial.as_ref(),
            )
        });
        loop {
            let answer = match job.next_event().await? {
                JobEvent::Done(mut ran) => {
                    // A trial that is not the answer runs again.
                    if is_final {
                        ran.shards.take_lookups().into_iter().for_each(|(shard, it)| replicas.count_lookups(shard, it));
                    }
                    return Some(ran);
                }
                JobEvent::Asked(WorkerRequest::Open(shard)) => {
                    let held = self.hold(shard).await;
                    WorkerReply::Opened(self.keep_grant(shard, held).into())
                }
                JobEvent::Asked(WorkerRequest::Send(shard, request)) => {
                    coordinator.stats.remote_calls.inc();
                    WorkerReply::Sent(self.execute_in_workspace(shard, request).await)
                }
            };
            job.answer(answer);
        }
    }

    async fn hold(&self, shard: ShardId) -> Option<HeldShard> {
        let coordinator = &self.router.coordinator;
        if coordinator.unavailable_shards().contains(&shard) {
            return None;
        }
        let asked_ms = elapsed_ms(self.began);
        let deadline = Instant::now() + self.router.ctx.allow_for_commit(HOLD_TIMEOUT);
        let reply = self.router.ask_participant(shard, ParticipantStep::Hold(self.options), deadline).await;
        let Ok(ParticipantReply::Held(grant)) = reply else {
            coordinator.unavailable_shards().insert(shard);
            return None;
        };
        let granted_at = Instant::now();
        let time = if Mutant::DeadlineNotShifted.is_enabled() { LogTime(0) } else { grant.time };
        let earlier_by = |ms| LogTime(time.0.saturating_sub(ms));
        let time_at_start = earlier_by(elapsed_ms(self.began))..=earlier_by(asked_ms);
        let local = match self.router.replicas.get(shard) {
            Some(here) => here.copy_workspace(grant, self.options.release).await,
            None => None,
        };
        let workspace = WorkspaceHandle { revision: grant.revision, time: grant.time, time_at_start, local };
        Some(HeldShard { grant, granted_at, workspace })
    }

    fn keep_grant(&mut self, shard: ShardId, held: Option<HeldShard>) -> Result<WorkspaceHandle, Interruption> {
        let HeldShard { grant, granted_at, workspace } = held.ok_or(Interruption::Unavailable(shard))?;
        self.held.insert(shard, grant);
        self.granted_at.insert(shard, granted_at);
        Ok(workspace)
    }

    /// Whether the time for which a shard was held is over, as when another shard has granted its hold late.
    pub(super) fn has_lapsed(&self, shard: ShardId) -> bool {
        self.granted_at.get(&shard).is_some_and(|at| self.options.hold_time < at.elapsed())
    }

    async fn execute_in_workspace(&self, shard: ShardId, request: Bytes) -> Option<Bytes> {
        if self.deadline <= Instant::now() {
            return None;
        }
        let step = ParticipantStep::Execute { token: self.held.get(&shard)?.token, request };
        match self.router.ask_participant(shard, step, self.deadline).await {
            Ok(ParticipantReply::Executed(reply)) => Some(reply),
            Ok(_) | Err(_) => None,
        }
    }

    /// Has the shards that the batch still keeps paused resume their writes.
    pub(super) async fn release(self) {
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        let release = |(shard, grant): (&ShardId, &HoldGrant)| {
            self.router.ask_participant(
                *shard,
                ParticipantStep::Release { token: grant.token, validates: false },
                deadline,
            )
        };
        join_all(self.held.iter().map(release)).await;
    }

    /// Returns whether the entries that were in flight when the shards were held are applied. No shard may resume before
    /// that, or a later write of its own could precede such an entry of another.
    pub(super) async fn wait_for_held_entries(&self) -> bool {
        let deadline = Instant::now() + self.router.ctx.allow_for_commit(HOLD_TIMEOUT);
        let here = self.held.iter().filter_map(|(shard, grant)| Some((self.router.replicas.get(*shard)?, grant)));
        let applied = here.map(|(replica, grant)| async move { replica.wait_for_held_entries(grant, deadline).await });
        !join_all(applied).await.contains(&false)
    }

    /// Resumes the shards of a batch that wrote nothing. Returns whether there was an instant at which every shard
    /// equalled the copy on which the batch ran, so that the batch's replies may be given.
    pub(super) async fn validate(self) -> bool {
        self.ask_held(|token| ParticipantStep::Release { token, validates: true }).await
    }

    /// Asks each held shard for the step with its hold's token, and returns whether all have accepted.
    async fn ask_held(&self, step: fn(u64) -> ParticipantStep) -> bool {
        let deadline = Instant::now() + self.router.ctx.allow_for_commit(HOLD_TIMEOUT);
        let ask =
            |(shard, grant): (&ShardId, &HoldGrant)| self.router.ask_or_leave_out(*shard, step(grant.token), deadline);
        join_all(self.held.iter().map(ask)).await.iter().all(|reply| *reply == Ok(ParticipantReply::Accepted))
    }
}

fn run_requests(
    mut shards: CrossShardKeyspace,
    requests: &[Arc<WriteRequest>],
    (runner, budgets): (&ScriptRunner, &WorkBudgets),
    trial: Option<&TrialControl>,
) -> ExecutedBatch {
    let mut budget = steadfast_lua::CpuTimeBudget::start_immediately(BATCH_TIME_MAX);
    let (mut results, mut reply_bytes) = (Vec::with_capacity(requests.len()), 0);
    for request in requests {
        let before = shards.written_bytes();
        let result = budgets.try_work(|| shards.run_request(request, &mut runner.for_batch(trial.cloned())));
        let result = result.unwrap_or(Err(CrossShardError::Interrupted(Interruption::OverBudget)));
        reply_bytes += result.as_ref().map_or(0, |it| it.weighed_bytes(limits::REPLY_ITEM_BYTES));
        let executed = ExecutedRequest { result, has_written: before < shards.written_bytes() };
        let is_lost = executed.has_lost_workspace();
        results.push(executed);
        // So that most parts fit into one entry, and so do the replies.
        let is_full = limits::PIECE_BYTES < shards.written_bytes().max(reply_bytes);
        if is_lost || is_full || BATCH_ROUND_TRIPS_MAX < shards.round_trips() || budget.is_exhausted() {
            break;
        }
    }
    ExecutedBatch { results, shards }
}
