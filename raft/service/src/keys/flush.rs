//! A flush of memcached's items at a later time.
//!
//! The cluster map records its time, so it outlasts failovers and restarts. The leader of shard 0 then runs it as a commit
//! across shards, whose decision also takes it off the map. If a shard is unavailable, each shard gets a commit of
//! its own, and the map records the slots that are done.
//!
//! # Invariants
//!
//! 1. It runs at most once in each slot: it is decided only while the map has it, and lacks those slots.
//! 2. It deletes nothing that was sent after its time: from then on, requests that may use database 0 wait until it
//!    has run in their slots. A script's slots are known only once it has run. So while some are done, scripts go to
//!    the coordinator, which commits none that has used the others.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use steadfast_codec::types::{Database, LogTime, ShardId, Slot};
use steadfast_codec::{SlotSet, limits};
use steadfast_raft::node::api::{InflightLimitKind, ReadConsistency, RequestError, RequestRefusal};
use steadfast_raft::node::elapsed_ms;
use steadfast_raft::replica::Shard;
use steadfast_raft::routing::cross_shard::queue::FlushAttempt;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::request::{KeyCommand, WriteRequest};
use steadfast_state::machine::meta::ClusterMap;
use tokio::time::{Instant, sleep, timeout_at};

use super::KeysHandle;
use super::all_keys::PrefixDeletion;
use crate::{Node, NodeInner};

const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Longest sleep before a scheduled flush reads the log time again: log time may run faster than this node's clock.
const RECHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Says whether a request must wait for a due flush that has run in these slots.
type AwaitsFlushFn<'a> = dyn Fn(&SlotSet) -> bool + Sync + 'a;

impl<'a> KeysHandle<'a> {
    /// Returns the log time of shard 0 or, until this node has learnt that time, the wall clock.
    pub fn cluster_time(self) -> LogTime {
        let meta = self.inner.replicas.get(ShardId::META);
        meta.and_then(|meta| meta.time().estimate()).unwrap_or_else(|| LogTime(self.node.wall_ms()))
    }

    /// Has memcached's items deleted at `time`, in place of any flush that is still to come.
    pub fn schedule_flush(self, time: LogTime, deadline: Instant) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move {
            self.authorize_delete_prefix(Database::ZERO, b"")?;
            self.wait_for_due_flush(&|_| true, deadline).await?;
            self.inner.router.change_map(MetaCommand::ScheduleFlush(time), deadline).await.map(drop)
        })
    }

    /// Returns the time of the flush that is still to come, at whichever node it was scheduled.
    pub fn scheduled_flush(self, deadline: Instant) -> BoxFuture<'a, Result<Option<LogTime>, RequestError>> {
        Box::pin(async move {
            let started = Instant::now();
            self.node.wait_for_supported_release(deadline).await?;
            if self.inner.router.wait_for_newest_map(deadline).await.is_err() {
                let refusal = RequestRefusal::NoLeader { shard: ShardId::META, waited_ms: elapsed_ms(started) };
                return Err(RequestError::NotApplied(refusal));
            }
            Ok(self.inner.ctx.with_cluster_map(ClusterMap::scheduled_flush))
        })
    }

    /// Drops the flush that is scheduled for `time`, if there still is one.
    pub fn cancel_flush(self, time: LogTime, deadline: Instant) -> BoxFuture<'a, Result<(), RequestError>> {
        Box::pin(async move { self.inner.router.change_map(MetaCommand::EndFlush(time), deadline).await.map(drop) })
    }

    /// Makes a request wait while a scheduled flush is due and the request `awaits` it.
    pub(super) async fn wait_for_due_flush(
        self,
        awaits: &AwaitsFlushFn<'_>,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let scheduled = self.inner.ctx.with_cluster_map(ClusterMap::scheduled_flush);
        let Some(time) = scheduled.filter(|time| *time <= self.cluster_time()) else { return Ok(()) };
        let ended = Box::pin(timeout_at(deadline, self.inner.wait_for_flush(time, awaits))).await;
        ended.or(Err(RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::Locks })))
    }

    /// Does the same for a read, unless it may be stale.
    pub(super) async fn wait_for_due_flush_to_read(
        self,
        awaits: &AwaitsFlushFn<'_>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        if let ReadConsistency::Stale { .. } = consistency {
            return Ok(());
        }
        self.wait_for_due_flush(awaits, deadline).await
    }

    /// Runs the flush that is scheduled for `time`, if this node leads shard 0 by then, and retries until the flush
    /// succeeds.
    async fn flush_at(self, time: LogTime) {
        loop {
            let meta = self.inner.replicas.get(ShardId::META).filter(Shard::is_leader);
            let left = meta.as_ref().and_then(Shard::next_stamp).map(|now| time.0.saturating_sub(now.0));
            match meta.zip(left) {
                Some((meta, 0)) if self.try_flush(&meta, time).await => return,
                Some((_, left_ms @ 1..)) => sleep(Duration::from_millis(left_ms).min(RECHECK_INTERVAL_MAX)).await,
                Some(_) | None => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    /// Runs the flush in all shards at once, or else in each once it is available. Returns whether it did the former.
    async fn try_flush(self, meta: &Shard, time: LogTime) -> bool {
        let whole = FlushAttempt { time, slots: SlotSet::all(), waits_for_shards: false };
        let has_run = self.attempt_flush(meta, &whole).await;
        if !has_run {
            let mut parts = Vec::new();
            for slots in self.inner.ctx.with_cluster_map(unflushed_slots_by_shard) {
                parts.push(self.flush_part(meta, FlushAttempt { time, slots, waits_for_shards: true }));
            }
            join_all(parts).await;
        }
        has_run
    }

    async fn flush_part(self, meta: &Shard, part: FlushAttempt) {
        while meta.is_leader()
            && self.inner.ctx.with_cluster_map(|map| map.awaits_flush_of(part.time, &part.slots))
            && !self.attempt_flush(meta, &part).await
        {
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn attempt_flush(self, meta: &Shard, flush: &FlushAttempt) -> bool {
        let calls = PrefixDeletion::of_items(self.node).calls(Some(&flush.slots).filter(|slots| !slots.is_all()));
        let request = WriteRequest::batch(Vec::new(), calls, self.new_batch_context());
        let deadline = Instant::now() + limits::TIMEOUT_MAX;
        if let Err(error) = self.inner.router.commit_scheduled_flush(meta, &request, flush.clone(), deadline).await {
            tracing::debug!(?error, "the scheduled flush has not run yet");
            return false;
        }
        // A flush that finds nothing to delete has no decision.
        self.inner.router.change_map(MetaCommand::ending_flush(flush.time, &flush.slots), deadline).await.is_ok()
    }

    /// Returns how far the log time of a key's shard is ahead of the wall clock, by which deadlines enter and leave the
    /// cluster. The lead is 0 unless clocks are or were wrong. Without a replica of that shard, shard 0 stands in.
    pub fn log_time_lead_ms(self, key: &[u8]) -> i64 {
        let shard = self.inner.ctx.routing_table().shard_for_slot(Slot::for_key_bytes(key));
        let replica = shard.into_iter().chain([ShardId::META]).find_map(|shard| self.inner.replicas.get(shard));
        let lead_ms = replica.and_then(|it| it.time().current_log_time()?.0.checked_signed_diff(self.node.wall_ms()));
        lead_ms.filter(|ms| limits::SAME_CLOCK_MS_MAX < ms.unsigned_abs()).unwrap_or(0)
    }
}

fn unflushed_slots_by_shard(map: &ClusterMap) -> Vec<SlotSet> {
    let mut by_shard = Vec::new();
    for shard in map.shards().values().filter(|shard| !map.flushed_slots().covers(&shard.slots)) {
        let own: SlotSet = shard.slots.iter().cloned().collect();
        by_shard.push(own.slots().filter(|slot| !map.flushed_slots().contains(*slot)).map(|it| it..=it).collect());
    }
    by_shard
}

/// Whether a request must wait for a due flush that has run in the slots `flushed`.
pub(super) fn request_awaits_flush(request: &WriteRequest, flushed: &SlotSet) -> bool {
    let is_ready = if request.has_scripts() {
        !flushed.is_empty()
    } else {
        request.keys().all(|key| flushed.has_key(key)) && request.calls().all(names_its_slots)
    };
    !is_ready && request_may_use_db_0(request)
}

/// Does the same for a read.
pub(super) fn call_awaits_flush(call: &RedisCall, flushed: &SlotSet) -> bool {
    call_may_use_db_0(call) && !(names_its_slots(call) && call.keys().all(|key| flushed.has_key(key)))
}

fn names_its_slots(call: &RedisCall) -> bool {
    call.keys().next().is_some() && call.as_script().is_none() && !call.has_patterns_across_slots()
}

fn request_may_use_db_0(request: &WriteRequest) -> bool {
    let tested = request.conditions.iter().map(|condition| &condition.key);
    tested.chain(request.all_commands().filter_map(KeyCommand::key)).any(|key| key.db() == Database::ZERO)
        || request.calls().any(call_may_use_db_0)
}

/// A script can select the database, and `MOVE`, `COPY` and `SWAPDB` can name it. In a transaction, `SWAPDB` and the
/// other commands about all keys come as `KEYSPACE`.
fn call_may_use_db_0(call: &RedisCall) -> bool {
    call.db == Database::ZERO
        || call.is_lua()
        || matches!(call.name(), "SWAPDB" | "KEYSPACE")
        || call.stored_keys().any(|key| key.db() == Database::ZERO)
}

impl NodeInner {
    /// Waits until the flush of `time` is off the map, or has come so far that the caller no longer `awaits` it.
    async fn wait_for_flush(&self, time: LogTime, awaits: &AwaitsFlushFn<'_>) {
        let mut tables = self.ctx.watch_routing_table();
        let ended = tables.wait_for(|table| {
            table.cluster_map().scheduled_flush() != Some(time) || !awaits(table.cluster_map().flushed_slots())
        });
        ended.await.expect("the node keeps the sending end");
    }
}

pub(crate) async fn run_scheduled_flushes(inner: Arc<NodeInner>) {
    let mut tables = inner.ctx.watch_routing_table();
    let node = Node::new(inner);
    let is_awaited = |_: &SlotSet| true;
    while let Ok(table) = tables.wait_for(|table| table.cluster_map().scheduled_flush().is_some()).await {
        let time = table.cluster_map().scheduled_flush().expect("it was waited for");
        tokio::select! {
            biased;
            () = node.inner.wait_for_flush(time, &is_awaited) => {}
            () = Box::pin(node.keys().flush_at(time)) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use steadfast_state::commands::script::KEYSPACE;

    use super::*;

    #[test]
    fn a_swap_in_a_transaction_of_another_database_may_use_database_0() {
        let words = vec!["SWAPDB".into(), "0".into(), "1".into()];
        assert!(call_may_use_db_0(&RedisCall::of(&KEYSPACE, Database::new(1).unwrap(), words)));
    }
}
