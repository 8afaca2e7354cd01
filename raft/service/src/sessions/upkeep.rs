//! What the leader of the sessions' shard does by itself: it ends the sessions that have expired or lost their user,
//! and frees the room of ephemeral keys that are gone.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, Key, LeaderTerm, NodeId, Slot};
use steadfast_raft::node::api::ForwardingMode;
use steadfast_raft::replica::Shard;
use steadfast_raft::routing::request::ShardDestination;
use steadfast_raft::routing::write::ShardWriteRequest;
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::session::{ExpiryCheck, SessionId, SessionOperation};
use steadfast_state::sessions::SessionTable;
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, sleep};

use super::SessionsHandle;
use crate::NodeInner;

/// Most sessions that are closed at once, so that one two-phase commit deletes the ephemeral keys of them all.
const CONCURRENT_CLOSES_MAX: usize = 128;
/// Most sessions whose lists of ephemeral keys are pruned at once: each pruning may look at a thousand keys while the
/// cross-shard commits of clients wait.
const CONCURRENT_PRUNES_MAX: usize = 8;
const PRUNE_PAUSE_MIN: Duration = Duration::from_secs(1);
const PRUNE_PAUSE_MAX: Duration = Duration::from_secs(30);
/// Pruning makes sessions forget ephemeral keys that were deleted or overwritten. The pause after a pass of pruning is
/// this many times as long as the pass.
const PRUNE_PAUSE_FACTOR: u32 = 50;
/// Once the table of sessions has grown by this much, deleted and overwritten ephemeral keys are pruned from it without
/// waiting for the next regular pass.
const PRUNE_GROWTH_BYTES: u64 = limits::USER_SESSIONS_BYTES_MAX / 16;

impl NodeInner {
    /// Notes that the leader of a shard is handing over, if that is the shard of the sessions.
    pub(crate) fn note_transfer(&self, group: GroupId, from: NodeId) {
        let leadership = self.sessions_replica().filter(|it| it.group() == group).map(|it| it.leadership());
        if let Some(leadership) = leadership.filter(|it| it.leader.is_some_and(|leader| leader.node() == from)) {
            *self.sessions_transfer_term.lock() = Some((group, leadership.term.number + 1));
        }
    }

    /// Waits for one interval between session checks at least, and until this node leads the sessions' shard and there
    /// are sessions.
    async fn next_check_as_leader(&self) -> (Shard, LeaderTerm) {
        loop {
            sleep(limits::SESSION_CHECK_INTERVAL).await;
            let Some(shard) = self.sessions_replica() else { continue };
            let leadership = shard.leadership();
            if leadership.leader == Some(shard.replica_id()) && 0 < shard.read_applied_state().state.sessions().bytes()
            {
                return (shard, leadership.term);
            }
        }
    }

    /// Returns a clone of the table of sessions, for work that takes too long to hold the shard's lock.
    async fn next_table_as_leader(&self) -> SessionTable {
        self.next_check_as_leader().await.0.read_applied_state().state.sessions().clone()
    }

    /// Whether a local replica says that `session` owns `key`.
    fn is_owned_here(&self, key: &Key, session: SessionId) -> bool {
        let replica = self.router.resolve_target(ShardDestination::OwnerOf(Slot::for_key(key))).local_replica;
        replica.is_some_and(|it| {
            it.read_applied_state().state.keyspace().get(key).is_some_and(|stored| stored.owner() == Some(session))
        })
    }
}

impl SessionsHandle<'_> {
    /// Checks for expired sessions while this node leads their shard. A check goes to no other node or shard, because
    /// it vouches for the leader's term.
    pub(crate) async fn run_expiry_checks(self) {
        let mut last_script_time = None;
        loop {
            let (shard, term) = self.inner.next_check_as_leader().await;
            let Some(sent_at) = shard.next_stamp() else { continue };
            let (group, script_time) = (shard.group(), shard.script_time());
            let before = last_script_time.filter(|(of, _)| *of == group).map_or(Duration::ZERO, |(_, time)| time);
            let script_ms = u64::try_from(script_time.saturating_sub(before).as_millis()).unwrap_or(u64::MAX);
            let is_after_transfer = *self.inner.sessions_transfer_term.lock() == Some((group, term.number));
            let check = if Mutant::SplitRenewsSessions.is_enabled() {
                SessionOperation::Expire(term)
            } else {
                SessionOperation::ExpireAsOf(ExpiryCheck { term, is_after_transfer, sent_at, script_ms })
            };
            let request = ShardWriteRequest { shard: group.shard, request: WriteRequest::session(check.into()) };
            match self.inner.router.send(&request, ForwardingMode::Local, next_deadline()).await {
                Ok(_) => last_script_time = Some((group, script_time)),
                Err(error) => tracing::debug!(%error, "sessions were not checked for expiry"),
            }
        }
    }

    /// Closes the expired sessions that have ephemeral keys, and the sessions of deleted users. Closing may wait for
    /// other shards, which the checks for expiry must not.
    pub(crate) async fn run_session_closing(self) {
        loop {
            let table = self.inner.next_table_as_leader().await;
            let mut closes: Vec<_> = table.expired_with_keys().map(SessionOperation::CloseExpired).collect();
            // The users that this node knows may lack a new one, so shard 0 is asked after the sessions were read.
            if self.node.settings().users().is_ok_and(|users| table.orphans(&users).next().is_some()) {
                match self.node.settings().users_linearizable(next_deadline()).await {
                    Ok(users) => closes.extend(table.orphans(&users).map(SessionOperation::Close)),
                    Err(error) => tracing::debug!(%error, "the sessions of deleted users are closed later"),
                }
            }
            drop(table);
            stream::iter(closes).for_each_concurrent(CONCURRENT_CLOSES_MAX, |close| self.try_with_keys(close)).await;
        }
    }

    /// Has sessions forget their ephemeral keys that were deleted or overwritten. A session is skipped if local
    /// replicas show that it still owns all its keys.
    pub(crate) async fn run_key_pruning(self) {
        let (mut due_at, mut due_bytes) = (Instant::now(), 0);
        loop {
            let table = self.inner.next_table_as_leader().await;
            let started = Instant::now();
            if Mutant::EphemeralKeysNotPruned.is_enabled() || started < due_at && table.bytes() < due_bytes {
                due_bytes = due_bytes.min(table.bytes() + PRUNE_GROWTH_BYTES);
                continue;
            }
            let table = &table;
            let prune = move |id| async move {
                if !table.keys_of(id).all(|it| self.inner.is_owned_here(&it.key, id)) {
                    self.try_with_keys(SessionOperation::PruneKeys(id)).await;
                }
                tokio::task::coop::consume_budget().await;
            };
            let sessions: Vec<_> = table.sessions_with_keys().collect();
            stream::iter(sessions).for_each_concurrent(CONCURRENT_PRUNES_MAX, prune).await;
            due_at = Instant::now() + (PRUNE_PAUSE_FACTOR * started.elapsed()).clamp(PRUNE_PAUSE_MIN, PRUNE_PAUSE_MAX);
            due_bytes = limits::USER_SESSIONS_BYTES_MAX.min(table.bytes() + PRUNE_GROWTH_BYTES);
        }
    }

    /// Runs a session operation across the shards of the session's ephemeral keys. A failure is only logged: the
    /// calling loop finds the same work in its next pass.
    async fn try_with_keys(self, operation: SessionOperation) {
        if let Err(error) = self.commit_with_keys(operation.clone(), next_deadline()).await {
            tracing::debug!(?operation, %error, "a session was left as it is");
        }
    }
}

fn next_deadline() -> Instant {
    Instant::now() + limits::WRITE_TIMEOUT_DEFAULT
}
