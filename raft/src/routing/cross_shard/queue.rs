//! The requests that wait for the coordinator on this node, and the coordinator's metrics.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use steadfast_codec::types::{LogTime, ShardId};
use steadfast_codec::{SlotSet, limits};
use steadfast_state::commands::cross_shard::keyspace::Interruption;
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::WriteRequest;
use tokio::sync::{Notify, oneshot};

use crate::replica::counts::new_latency_histogram;
use crate::replica::write::pacer::ProposalPacer;
use crate::replica::write::propose::ProposalWithdrawalFlag;
use crate::replica::write::tags::TermTag;
use crate::routing::request::ServeAttemptError;

/// Longest wait for the clients of the last commit across shards to send their next requests. A commit costs several
/// entries, so a fuller batch is worth a longer wait.
const BATCH_WAIT_MAX: Duration = limits::TURN_WAIT_MAX.saturating_mul(4);

/// The requests across shards that wait for a batch while this node is the coordinator.
#[derive(Debug)]
pub struct CoordinatorQueue {
    waiting: Mutex<VecDeque<QueuedRequest>>,
    arrived: Notify,
    /// Gathers the clients that were just answered into one batch.
    pub(super) pacer: ProposalPacer,
    /// Shards that did not grant a hold. Requests for them wait outside the batches.
    unavailable: Mutex<BTreeSet<ShardId>>,
    /// Locked by the running batch or cut. If a batch and a cut held shards at once, each would wait for the other.
    pub(in crate::routing) turn: tokio::sync::Mutex<()>,
    /// Locked while a request's slow scripts are tried, so that one trial runs at a time.
    pub(super) trial: tokio::sync::Mutex<()>,
    pub stats: CrossShardStats,
}

/// One attempt of a request across shards, which waits for the coordinator's next batch.
#[derive(Debug)]
pub(super) struct QueuedRequest {
    pub(super) request: Arc<WriteRequest>,
    pub(super) origin: RequestOrigin,
    pub(super) plan: RetryPlan,
    /// Claimed by the coordinator just before it decides to commit, or by the client's side when it gives up.
    pub(super) withdrawal: ProposalWithdrawalFlag,
    pub(super) outcome: oneshot::Sender<AttemptOutcome>,
}

/// Who is waiting for a request across shards. The request commits only while it is still wanted.
#[derive(Clone, Debug)]
pub(in crate::routing) struct RequestOrigin {
    /// The sender's tag, which becomes invalid once the sender has asked for the request's outcome.
    pub(in crate::routing) tag: TermTag,
    /// If set, the request is the flush that the cluster map schedules. Its commit records that it has run.
    pub(in crate::routing) scheduled_flush: Option<FlushAttempt>,
}

/// An attempt to run the flush that is scheduled for `time`, in `slots`.
#[derive(Clone, Debug)]
pub struct FlushAttempt {
    pub time: LogTime,
    pub slots: SlotSet,
    /// Whether it waits for a shard that is unavailable, instead of failing.
    pub waits_for_shards: bool,
}

/// How the coordinator should run the next attempt of a request across shards, given why its earlier attempts were
/// aborted.
#[derive(Clone, Copy, Debug)]
pub(super) struct RetryPlan {
    /// Whether the request gets a batch of its own, so that it neither fails other requests nor fails because of them.
    pub(super) runs_alone: bool,
    /// How long the request needs its shards to pause their writes.
    pub(super) hold_time: Duration,
    /// Whether the attempt has the turn to move shares of quotas. It then runs alone.
    pub(super) may_move_shares: bool,
}

/// What became of one attempt of a request across shards in the coordinator's batch.
#[derive(Clone, Debug)]
pub(super) enum AttemptOutcome {
    Done(WriteResult),
    /// The coordinator does not try the request again.
    Failed(ServeAttemptError),
    /// The request could not run to its end, and had no effect.
    Interrupted(Interruption),
    /// The request's whole batch was aborted, and had no effect.
    Aborted(RetryPlan),
}

impl Default for CoordinatorQueue {
    fn default() -> Self {
        Self {
            waiting: Mutex::default(),
            arrived: Notify::new(),
            pacer: ProposalPacer::new(BATCH_WAIT_MAX, limits::BUSY_REQUESTS_MIN),
            unavailable: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            trial: tokio::sync::Mutex::default(),
            stats: CrossShardStats::default(),
        }
    }
}

impl CoordinatorQueue {
    /// Queues a request, and returns whether there was room for it.
    pub(super) fn push(&self, request: QueuedRequest) -> bool {
        let mut waiting = self.waiting.lock();
        let has_room = waiting.len() < limits::PROPOSALS_INFLIGHT_MAX;
        if has_room {
            waiting.push_back(request);
            self.pacer.record_queued(1);
            self.arrived.notify_one();
        }
        has_room
    }

    /// Puts back the requests that were taken for a batch but did not run.
    pub(super) fn push_front(&self, requests: Vec<QueuedRequest>) {
        let mut waiting = self.waiting.lock();
        for request in requests.into_iter().rev() {
            waiting.push_front(request);
            self.pacer.record_queued(1);
        }
    }

    pub(super) async fn wait_until_not_empty(&self) {
        while self.waiting.lock().is_empty() {
            self.arrived.notified().await;
        }
    }

    /// Takes the next requests, without those whose clients have given up.
    pub(super) fn take_batch(&self) -> Vec<QueuedRequest> {
        let mut waiting = self.waiting.lock();
        let shared = waiting.iter().take(limits::COMMIT_REQUESTS_MAX).take_while(|it| !it.plan.runs_alone);
        let count = shared.count().max(1).min(waiting.len());
        self.pacer.record_dequeued(count);
        waiting.drain(..count).filter(|it| !it.outcome.is_closed()).collect()
    }

    pub(super) fn unavailable_shards(&self) -> MutexGuard<'_, BTreeSet<ShardId>> {
        self.unavailable.lock()
    }
}

/// A node's metrics of requests across shards. Clones share state.
#[derive(Clone, Debug)]
pub struct CrossShardStats {
    /// The latency of the requests that this node took from its clients.
    pub(crate) request_seconds: Histogram,
    pub rerouted_scripts: Counter,
    pub reads: Counter,
    pub read_retries: Counter,
    pub direct_commits: Counter,
    pub(crate) direct_retries: Counter,
    pub direct_fallbacks: Counter,
    /// The sizes of the batches that this node coordinated. The fields below also count only those batches.
    pub(super) batch_requests: Histogram,
    pub(super) hold_seconds: Histogram,
    pub(super) commits: Counter,
    pub(super) prepared_parts: Counter,
    pub(super) aborts: Counter,
    pub(super) remote_calls: Counter,
}

impl Default for CrossShardStats {
    fn default() -> Self {
        Self {
            request_seconds: new_latency_histogram(),
            rerouted_scripts: Counter::default(),
            reads: Counter::default(),
            read_retries: Counter::default(),
            direct_commits: Counter::default(),
            direct_retries: Counter::default(),
            direct_fallbacks: Counter::default(),
            batch_requests: Histogram::new(exponential_buckets(1.0, 2.0, 11)),
            hold_seconds: new_latency_histogram(),
            commits: Counter::default(),
            prepared_parts: Counter::default(),
            aborts: Counter::default(),
            remote_calls: Counter::default(),
        }
    }
}

impl CrossShardStats {
    pub fn register(&self, registry: &mut Registry) {
        let registry = registry.sub_registry_with_prefix("cross_shard");
        for (name, help, histogram) in [
            (
                "request_seconds",
                "Latency of the requests that this node sent to the coordinator",
                &self.request_seconds,
            ),
            ("batch_requests", "Requests per batch coordinated here", &self.batch_requests),
            ("hold_seconds", "Time for which a batch coordinated here paused its shards' writes", &self.hold_seconds),
        ] {
            registry.register(name, help, histogram.clone());
        }
        for (name, help, counter) in [
            ("rerouted_scripts", "Scripts that began on one shard and needed others", &self.rerouted_scripts),
            ("reads", "Reads of several shards that began without the coordinator", &self.reads),
            ("read_retries", "Attempts of those that met a concurrent write or a lagging replica", &self.read_retries),
            ("direct_commits", "Requests that this node committed without the coordinator", &self.direct_commits),
            ("direct_retries", "Attempts at that which met a locked slot or a paused shard", &self.direct_retries),
            ("direct_fallbacks", "Requests that went to the coordinator after such attempts", &self.direct_fallbacks),
            ("commits", "Two-phase commits coordinated here", &self.commits),
            ("prepared_parts", "Shards that took part in them; each logs two entries", &self.prepared_parts),
            ("aborts", "Batches coordinated here that were aborted and ran again", &self.aborts),
            ("remote_calls", "Round trips from batches to shards without a replica here", &self.remote_calls),
        ] {
            registry.register(name, help, counter.clone());
        }
    }
}
