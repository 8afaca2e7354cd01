//! Runs a batch on copies of its shards, off the runtime. A shard is held when the batch first needs it. Its copy comes
//! from the replica here, or else stays at its leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use steadfast_codec::limits;
use steadfast_codec::types::{LeaderTerm, LogTime, ShardId, Slot};
use steadfast_state::commands::cross_shard::keyspace::{CrossShardKeyspace, Interruption, OpenedStage, ShardAccess};
use steadfast_state::commands::key::cursors::ShardScanCursors;
use steadfast_state::entry::namespace::NamespaceViolation;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use tokio::time::Instant;

use super::participant::{ParticipantReply, ParticipantStep};
use crate::node::context::RoutingTable;
use crate::node::elapsed_ms;
use crate::replica::Shard;
use crate::replica::stages::{StageTerms, StageTicket};
use crate::replica::write::scripts::script_runner;
use crate::routing::RequestRouter;
use crate::sys::job::{Job, JobCaller, JobEvent};

/// How long a shard may take to grant a hold, or to confirm one: about a failover.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a release that nothing depends on. The hold lapses anyway.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(100);
/// A batch takes no more requests after this much CPU time.
const BATCH_TIME_MAX: Duration = Duration::from_millis(20);
/// Nor after this many round trips.
const BATCH_ROUND_TRIPS_MAX: usize = 256;

pub(super) struct BatchRun<'a> {
    router: &'a RequestRouter,
    terms: StageTerms,
    began: Instant,
    /// Until when stages on other nodes are asked.
    deadline: Instant,
    pub(super) held: BTreeMap<ShardId, StageTicket>,
}

pub(super) struct RanBatch {
    /// Those of the first requests: at least one.
    pub(super) results: Vec<RanRequest>,
    pub(super) shards: CrossShardKeyspace,
}

pub(super) struct RanRequest {
    pub(super) result: Result<Result<WriteResult, NamespaceViolation>, Interruption>,
    pub(super) has_written: bool,
}

/// What the batch's thread asks of the runtime.
enum ShardQuestion {
    Open(ShardId),
    Send(ShardId, Bytes),
}

enum ShardAnswer {
    Opened(Box<Result<OpenedStage, Interruption>>),
    Sent(Option<Bytes>),
}

struct JobShardAccess {
    table: Arc<RoutingTable>,
    /// The shards that the requests name, which were held all at once.
    opened: BTreeMap<ShardId, Result<OpenedStage, Interruption>>,
    caller: JobCaller<ShardQuestion, ShardAnswer, RanBatch>,
}

impl ShardAccess for JobShardAccess {
    fn owner_of(&self, slot: Slot) -> ShardId {
        self.table.shard_for_slot(slot).expect("a leader of shard 0 has the map")
    }

    fn open(&mut self, shard: ShardId) -> Result<OpenedStage, Interruption> {
        self.opened.remove(&shard).unwrap_or_else(|| match self.caller.ask(ShardQuestion::Open(shard)) {
            Some(ShardAnswer::Opened(opened)) => *opened,
            Some(ShardAnswer::Sent(_)) | None => Err(Interruption::StageLost),
        })
    }

    fn send(&mut self, shard: ShardId, request: Bytes) -> Result<Bytes, Interruption> {
        match self.caller.ask(ShardQuestion::Send(shard, request)) {
            Some(ShardAnswer::Sent(Some(reply))) => Ok(reply),
            Some(ShardAnswer::Sent(None) | ShardAnswer::Opened(_)) | None => Err(Interruption::StageLost),
        }
    }
}

impl<'a> BatchRun<'a> {
    pub(super) fn new(router: &'a RequestRouter, term: LeaderTerm, hold_time: Duration, deadline: Instant) -> Self {
        let release = router.ctx.routing_table().cluster_map().release();
        Self {
            router,
            terms: StageTerms { coordinator: term, release, hold_time },
            began: Instant::now(),
            deadline,
            held: BTreeMap::new(),
        }
    }

    /// Runs requests one after another, until the batch is large enough. `None`: that was not possible.
    pub(super) async fn execute(&mut self, meta: &Shard, requests: Vec<Arc<WriteRequest>>) -> Option<RanBatch> {
        let RequestRouter { ctx, replicas, coordinator, .. } = self.router;
        let (table, shards) = (ctx.routing_table(), replicas.all_data_shard_ids_in_cluster().ok()?);
        let keys = requests.iter().flat_map(|request| request.keys());
        let mut named: BTreeSet<_> = keys.filter_map(|key| table.shard_for_slot(Slot::for_key_bytes(key))).collect();
        if requests.iter().any(|request| request.slot().is_none()) {
            named.extend(&shards);
        }
        let held = join_all(named.into_iter().map(|shard| self.hold(shard))).await;
        let opened = held.into_iter().map(|(shard, held)| (shard, self.keep_ticket(shard, held))).collect();
        let cursors = ShardScanCursors::new(Arc::clone(&replicas.cursors), table.cluster_map().cluster(), &shards);
        let (release, now) = (self.terms.release, meta.time().current_log_time()?);
        let mut job = Job::start(ctx.io.disk.io_thread_mode(), move |caller| {
            let access = Box::new(JobShardAccess { table, opened, caller });
            run_requests(CrossShardKeyspace::new(access, cursors.into(), release, now), &requests)
        });
        loop {
            let answer = match job.next_event().await? {
                JobEvent::Done(ran) => return Some(ran),
                JobEvent::Asked(ShardQuestion::Open(shard)) => {
                    let (_, held) = self.hold(shard).await;
                    ShardAnswer::Opened(self.keep_ticket(shard, held).into())
                }
                JobEvent::Asked(ShardQuestion::Send(shard, request)) => {
                    coordinator.stats.remote_calls.inc();
                    ShardAnswer::Sent(self.ask_stage(shard, request).await)
                }
            };
            job.answer(answer);
        }
    }

    async fn hold(&self, shard: ShardId) -> (ShardId, Option<(StageTicket, OpenedStage)>) {
        let coordinator = &self.router.coordinator;
        if coordinator.unavailable_shards().contains(&shard) {
            return (shard, None);
        }
        let (asked_ms, deadline) = (elapsed_ms(self.began), Instant::now() + HOLD_TIMEOUT);
        let reply = self.router.ask_participant(shard, ParticipantStep::Hold(self.terms), deadline).await;
        let Ok(ParticipantReply::Held(ticket)) = reply else {
            coordinator.unavailable_shards().insert(shard);
            return (shard, None);
        };
        let earlier_by = |ms| LogTime(ticket.time.0.saturating_sub(ms));
        let time_at_start = earlier_by(elapsed_ms(self.began))..=earlier_by(asked_ms);
        let local = match self.router.replicas.get(shard) {
            Some(here) => here.copy_stage(ticket, self.terms.release).await,
            None => None,
        };
        (shard, Some((ticket, OpenedStage { revision: ticket.revision, time: ticket.time, time_at_start, local })))
    }

    fn keep_ticket(
        &mut self,
        shard: ShardId,
        held: Option<(StageTicket, OpenedStage)>,
    ) -> Result<OpenedStage, Interruption> {
        let (ticket, stage) = held.ok_or(Interruption::Unavailable(shard))?;
        self.held.insert(shard, ticket);
        Ok(stage)
    }

    async fn ask_stage(&self, shard: ShardId, request: Bytes) -> Option<Bytes> {
        if self.deadline <= Instant::now() {
            return None;
        }
        let step = ParticipantStep::Ask { token: self.held.get(&shard)?.token, request };
        match self.router.ask_participant(shard, step, self.deadline).await {
            Ok(ParticipantReply::Answered(reply)) => Some(reply),
            Ok(_) | Err(_) => None,
        }
    }

    /// Ends the holds. If that `confirms`, returns whether all shards were as their copies at one instant.
    pub(super) async fn release(self, confirms: bool) -> bool {
        let deadline = Instant::now() + if confirms { HOLD_TIMEOUT } else { RELEASE_TIMEOUT };
        let release = |(shard, ticket): (ShardId, StageTicket)| {
            self.router.ask_participant(shard, ParticipantStep::Release { token: ticket.token, confirms }, deadline)
        };
        join_all(self.held.into_iter().map(release)).await.iter().all(|reply| *reply == Ok(ParticipantReply::Accepted))
    }
}

fn run_requests(mut shards: CrossShardKeyspace, requests: &[Arc<WriteRequest>]) -> RanBatch {
    let mut budget = steadfast_lua::CpuTimeBudget::start_immediately(BATCH_TIME_MAX);
    let (mut results, mut reply_bytes) = (Vec::with_capacity(requests.len()), 0);
    for request in requests {
        let before = shards.written_bytes();
        let result;
        (shards, result) = shards.run_request(request, &mut script_runner());
        let is_lost = result == Err(Interruption::StageLost);
        reply_bytes += result.iter().flatten().map(WriteResult::approx_bytes).sum::<usize>();
        results.push(RanRequest { result, has_written: before < shards.written_bytes() });
        // So that most parts fit into one entry, and so do the replies.
        let is_full = limits::PIECE_BYTES < shards.written_bytes().max(reply_bytes);
        if is_lost || is_full || BATCH_ROUND_TRIPS_MAX < shards.round_trips() || budget.is_exhausted() {
            break;
        }
    }
    RanBatch { results, shards }
}
