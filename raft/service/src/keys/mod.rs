//! Reads and writes of keys. Every write of every protocol comes through [`KeysHandle::write`]'s checks. Most commands
//! of the Redis port first join a [round](rounds), and come as one request.

use std::borrow::BorrowMut;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rand::RngExt as _;
use steadfast_codec::types::{Database, Key, LeaderTerm, Revision, TtlMs, Value};
use steadfast_codec::{Encode, SlotSet, limits};
use steadfast_raft::node::api::{
    FoundKey, InflightLimitKind, ReadConsistency, RequestError, RequestRefusal, ShardResponse,
};
use steadfast_raft::replica::read::keys::KeysOfSlot;
use steadfast_raft::routing::sessions::session_reply;
use steadfast_state::commands::cross_shard::sessions::sequential_key;
use steadfast_state::entry::access::UserRights;
use steadfast_state::entry::call::{RedisReply, ScriptPublishedMessage};
use steadfast_state::entry::codec::untyped;
use steadfast_state::entry::modifiers::{IdempotencyError, RequestModifiers};
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::{Atomicity, BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::machine::meta::ClusterMap;
use steadfast_state::permissions::{AccessDenied, CommandPermission};
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime;
use tokio::time::Instant;

use super::events::pubsub::SubscriptionKind;
use super::{Node, NodeInner};
use crate::misplaced::retry_misplaced;
use crate::modifiers::check_modifiers_held;

pub mod all_keys;
pub mod blocking;
pub(crate) mod bulk_writes;
mod call;
mod compressor;
pub(crate) mod consumer_polls;
mod cross_shard;
pub mod cursors;
pub(super) mod flush;
pub(crate) mod idle_times;
pub mod large_replies;
mod marks;
mod quota_loans;
pub mod rounds;
mod scan;
pub mod script_calls;
pub(super) mod script_reads;
pub mod sequences;
mod upload;
pub mod views;
pub mod walk;

/// The least time for a write's second attempt: the first may have taken until the deadline to upload the request.
const SECOND_ATTEMPT_TIME_MIN: Duration = Duration::from_secs(1);

/// What becomes of a batch whose replies exceed [`limits::REPLY_BYTES_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LargeReply {
    /// The batch runs again with a higher limit.
    Allowed,
    /// The batch stays undone, because the caller can send smaller batches.
    Refused,
}

/// Reads and writes keys, with the user's rights and the write modifiers of the [`Node`] that lent this handle.
#[derive(Clone, Copy, Debug)]
pub struct KeysHandle<'a> {
    node: &'a Node,
    inner: &'a NodeInner,
}

impl Node {
    pub fn keys(&self) -> KeysHandle<'_> {
        KeysHandle { node: self, inner: &self.inner }
    }
}

impl<'a> KeysHandle<'a> {
    pub fn get(
        self,
        key: Key,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<Option<FoundKey>>, RequestError>> {
        runtime::box_in_place(|| async move {
            let response = self.read_key(key, consistency, deadline).await?;
            self.inner.replicas.hits.add(response.header.hits);
            Ok(response)
        })
    }

    /// Reads keys of one slot at one instant: as many of the first as fit into a response, and at least one.
    pub fn get_some(
        self,
        mut keys: Vec<Key>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<Vec<Option<FoundKey>>>, RequestError>> {
        Box::pin(async move {
            let is_allowed = |key: &Key| {
                self.node
                    .caller_rights_if_restricted()
                    .is_ok_and(|rights| rights.is_none_or(|it| it.check_key(&CommandPermission::GET, key).is_ok()))
            };
            let count = keys.iter().take_while(|key| is_allowed(key)).count();
            if count < 2 || !self.node.cluster_has(steadfast_codec::Feature::KeysOfSlot) {
                let ShardResponse { header, guarantee, body, .. } =
                    self.get(keys.swap_remove(0), consistency, deadline).await?;
                return Ok(ShardResponse::new(header, guarantee, vec![body]));
            }
            keys.truncate(count);
            self.wait_until_readable(&keys[0], consistency, deadline).await?;
            let request = self.inner.router.read_request(KeysOfSlot(keys), consistency);
            let response = self.inner.router.send(&request, self.node.forwarding, deadline).await?;
            self.inner.replicas.hits.add(response.header.hits);
            Ok(response)
        })
    }

    async fn wait_until_readable(
        self,
        key: &Key,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        self.node.authorize(|rights| rights.check_key(&CommandPermission::GET, key))?;
        let awaits = |flushed: &SlotSet| key.db() == Database::ZERO && !flushed.has_key(key.as_bytes());
        self.wait_for_due_flush_to_read(&awaits, consistency, deadline).await
    }

    async fn read_key(
        self,
        key: Key,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ShardResponse<Option<FoundKey>>, RequestError> {
        self.wait_until_readable(&key, consistency, deadline).await?;
        self.inner.router.send(&self.inner.router.read_request(key, consistency), self.node.forwarding, deadline).await
    }

    /// Runs a request, owned or borrowed, on the shards of its keys. Of a batch's options, the caller sets only
    /// `is_transaction`: this method fills in the others.
    ///
    /// # Panics
    ///
    /// If the request names no key.
    pub fn write(
        self,
        mut request: impl BorrowMut<WriteRequest> + Send + 'a,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<WriteResult>, RequestError>> {
        Box::pin(async move { self.write_with(request.borrow_mut(), LargeReply::Allowed, deadline).await })
    }

    /// Checks a request, runs it on its shards, and does what its result leaves to this node.
    fn write_with(
        self,
        request: &'a mut WriteRequest,
        large_reply: LargeReply,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<WriteResult>, RequestError>> {
        runtime::box_in_place(|| async move {
            // A client of HTTP needs its time to try another node, if this one belongs to no cluster.
            if request.batch_options().is_some()
                || request.is_transaction_across_slots() && self.node.cluster_id().is_some()
            {
                self.node.wait_for_supported_release(deadline).await?;
            }
            if self.node.modifiers.is_some() || request.modifiers.is_some() {
                self.node.add_modifiers(request)?;
            }

            // Check the user's rights. A script's calls are known only when it runs, so it takes the rights along.
            let script_rights = self.node.authorize(|rights| {
                rights.check_request(request)?;
                Ok(request.has_scripts().then(|| rights.clone()))
            })?;

            // A delayed flush that is due must run first, or it would delete this write.
            let awaits = |flushed: &SlotSet| flush::request_awaits_flush(request, flushed);
            self.wait_for_due_flush(&awaits, deadline).await?;

            // Send the request. After a split or merge it is placed again, but only if it was not applied.
            self.fill_batch_options(request, script_rights.flatten());
            let (mut response, spans_shards) = retry_misplaced!(
                self.node,
                if self.may_borrow_quota(request) {
                    Box::pin(self.send_borrowing_quota(request, large_reply, deadline)).await
                } else {
                    self.send_until_final(request, large_reply, deadline).await
                },
                after = RequestError::NotApplied(_)
            )?;

            self.inner.feed.note_write(request, &response.header);
            self.inner.channels.note_write(&response.header);

            if request.has_scripts() {
                self.report_script_calls(&mut response.body);
                self.report_script_reads(request, &mut response.body);
                Box::pin(self.publish_script_messages(&mut response.body)).await;
            }
            if request.calls().any(consumer_polls::concerns_polls) {
                let answered = consumer_polls::answered_calls(request, &mut response.body);
                Box::pin(self.account_for_polls(answered)).await;
            }
            self.node.count_idempotency_record(request, &response.body);
            check_modifiers_held(request, &response.body)?;

            // An idempotency record may be of a request that spanned shards before they were merged.
            let is_of_coordinator =
                spans_shards || matches!(response.body.results(), [KeyCommandResult::OfShard { .. }]);
            if is_of_coordinator && request.mode == Atomicity::Single {
                self.restore_single_shard_response(request, &mut response);
            }
            Ok(response)
        })
    }

    /// Sets the rules by which a batch runs. Other requests stay as they are.
    fn fill_batch_options(self, request: &mut WriteRequest, script_rights: Option<UserRights>) {
        // Also on one shard, which may be split before the script runs.
        let may_cross_shards = request.has_scripts() && self.node.commands().may_use_all_shards();
        let may_see_groups = request.has_scripts() && !self.node.sees_all_keys();
        let group_slots = may_see_groups.then(|| self.node.covered_slots()).filter(|slots| !slots.is_all());
        let (reports_reads, reported_calls) = (self.asks_for_script_reads(request), self.wanted_script_calls(request));
        let has_scripts = request.has_scripts();
        let Atomicity::Batch(options) = &mut request.mode else { return };
        *options = BatchExecutionContext {
            is_transaction: options.is_transaction,
            is_pipeline: options.is_pipeline && has_scripts,
            other_clients: options.other_clients,
            script_rights: script_rights.map(Box::new),
            group_slots: group_slots.map(Arc::new),
            may_cross_shards,
            reports_reads,
            reported_calls,
            item_bytes_min: limits::REPLY_ITEM_BYTES,
            ..self.new_batch_context()
        };
    }

    /// Sends a request, and again if it was [undone](WriteResult::Undone) for a reason that another attempt removes.
    /// Each reason is acted on once. Also returns whether the request was placed across shards from the start.
    async fn send_until_final(
        self,
        request: &mut WriteRequest,
        large_reply: LargeReply,
        mut deadline: Instant,
    ) -> Result<(ShardResponse<WriteResult>, bool), RequestError> {
        let is_placed_across_shards =
            request.needs_coordinator() || self.node.commands().spans_shards(request.keys(), request.calls());
        if is_placed_across_shards && request.batch_options().is_some_and(|options| 0 < options.other_clients) {
            // A split has come between the clients of a round, none of which needs a commit across shards. Nothing is
            // overloaded, but after a refusal each of them sends its calls alone.
            return Err(RequestError::NotApplied(RequestRefusal::Overloaded { bound: InflightLimitKind::Commits }));
        }

        // Large writes take turns, which leaves the shards time for other clients.
        let bytes = request.encoded_len();
        let bulk_turn = if let Some(wait_max) = self.bulk_wait_max(request, bytes) {
            Some(Box::pin(self.inner.bulk_writes.wait_for_turn(wait_max, deadline)).await)
        } else {
            self.inner.bulk_writes.count_small_write();
            None
        };

        // Only the coordinator keeps a script from the shards that a due flush has yet to reach.
        let mut spans_shards = is_placed_across_shards
            || request.has_scripts() && self.inner.ctx.with_cluster_map(ClusterMap::is_partly_flushed);
        let mut large_reply_turn = None;
        let mut has_longest_deadline = false;
        loop {
            // Most requests have one shard, and fit into one entry.
            let mut response = if spans_shards {
                Box::pin(self.write_across_shards(request, deadline)).await?
            } else if bytes <= limits::VALUE_BYTES_MAX {
                self.send_write(request, deadline).await?
            } else {
                Box::pin(self.write_large(request, deadline)).await?
            };

            // An undone request has changed nothing, so it may run again: across shards if a script has used other
            // shards' keys, with more time, or with room for a larger reply.
            untyped::restore_undone(&mut response.body, request);
            if response.body.was_undone_by(FailureKind::OtherShards) && !spans_shards {
                self.node.commands().note_rerouted_scripts(request);
                spans_shards = true;
            } else if response.body.was_undone_by(FailureKind::Slow) {
                if std::mem::replace(&mut has_longest_deadline, true) {
                    return Err(RequestError::NotApplied(RequestRefusal::Overloaded {
                        bound: InflightLimitKind::Proposals,
                    }));
                }
                deadline = Instant::now() + limits::TIMEOUT_MAX;
            } else if (response.body.was_undone_by(FailureKind::ReplyTooLarge)
                || Mutant::ErrorTextRerunsWrite.is_enabled() && mutant_reads_as_too_large(request, &response.body))
                && large_reply == LargeReply::Allowed
                && large_reply_turn.is_none()
            {
                deadline = deadline.max(Instant::now() + SECOND_ATTEMPT_TIME_MIN);
                large_reply_turn = Some(Box::pin(self.allow_large_reply(request, deadline)).await?);
            } else if response.body.was_undone_by(FailureKind::ReplyTooLarge)
                && large_reply_turn.is_some()
                && self.recorded_reply_bytes_max(request).is_some()
            {
                return Err(RequestError::NotApplied(RequestRefusal::Idempotency(IdempotencyError::TableFull)));
            } else {
                bulk_turn.into_iter().for_each(bulk_writes::BulkWriteTurn::finish);
                return Ok((response, is_placed_across_shards));
            }
        }
    }

    /// Rewrites the response to a single command that ran across shards only because of its modifiers, such as a
    /// session, as if the key's shard had answered.
    fn restore_single_shard_response(self, request: &WriteRequest, response: &mut ShardResponse<WriteResult>) {
        let header = &mut response.header;
        header.shard = request.slot().and_then(self.node.commands().slot_to_shard_fn()).unwrap_or(header.shard);
        // Those were of the coordinator.
        (header.leader, header.term) = (None, LeaderTerm::default());
        if let WriteResult::Executed { results, .. } = &mut response.body
            && let KeyCommandResult::OfShard { result, revision, log_time } = results[0].clone()
        {
            (results[0], header.applied, header.log_time) = (*result, revision, log_time);
        }
    }

    fn send_write(
        self,
        request: &'a WriteRequest,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<WriteResult>, RequestError>> {
        self.inner.router.send(request, self.node.forwarding, deadline)
    }

    pub(crate) fn new_batch_context(self) -> BatchExecutionContext {
        let value_bytes_max = self.node.tuning().request_limits.value_bytes_max;
        BatchExecutionContext {
            release: self.node.cluster_release(),
            value_bytes_max: u32::try_from(value_bytes_max).expect("the setting is bounded"),
            output_bytes_max: u32::try_from(limits::REPLY_BYTES_MAX).expect("a few MiB"),
            // Long entries are applied in the background, so only memory refuses a write.
            visits_max: u32::MAX,
            seed: runtime::task_rng().random(),
            ..BatchExecutionContext::default()
        }
    }

    /// Reports what scripts were denied, and publishes the messages that no entry holds: those of a script that has only
    /// read several shards, and all until the cluster is upgraded.
    async fn publish_script_messages(self, result: &mut WriteResult) {
        let WriteResult::Executed { results, .. } = result else { return };
        for result in results {
            let KeyCommandResult::Output(output) = result else { continue };
            if output.failed_with(FailureKind::NoPermission) {
                self.node.report_denied(&AccessDenied::Key("EVAL"));
            }
            let RedisReply::WithMessages(reply, messages) = output else { continue };
            for ScriptPublishedMessage { is_sharded, channel, payload } in messages {
                let to = if *is_sharded { SubscriptionKind::ShardChannel } else { SubscriptionKind::Channel };
                // The script is applied, and is answered in any case.
                if let Err(error) = self.node.events().publish(to, channel, payload).await {
                    tracing::warn!(%error, "a script's message may be lost");
                }
            }
            *output = std::mem::replace(reply, RedisReply::Nil);
        }
    }

    /// Whether a key's namespace has a default TTL.
    pub fn has_default_ttl(self, key: &Key) -> bool {
        let has_one =
            |map: &ClusterMap| map.namespaces().for_key(key.sort_key()).is_some_and(|it| it.default_ttl.is_some());
        self.inner.ctx.with_cluster_map(has_one)
    }

    /// Stores a value under `prefix` and a number that is greater than any before. Returns that key and its revision.
    pub fn put_sequential(
        self,
        prefix: Key,
        value: Value,
        ttl: Option<TtlMs>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(Key, Revision), RequestError>> {
        Box::pin(async move {
            let modifiers = RequestModifiers { is_sequential: true, ..RequestModifiers::default() }.boxed();
            let request = WriteRequest { modifiers, ..KeyCommand::Put { key: prefix.clone(), value, ttl }.into() };
            let response = self.write(request, deadline).await?;
            Ok((sequential_key(&prefix, session_reply(&response)?), response.header.applied))
        })
    }
}

/// For a bug that fault tests plant: tells by the text of its first reply whether a batch was undone for its size.
fn mutant_reads_as_too_large(request: &WriteRequest, result: &WriteResult) -> bool {
    const PHRASES: [&str; 3] =
        ["the answer would be too large", "are too large together", "the answer of the script is too large"];
    let is_atomic = request.commands.len() == 1 || request.batch_options().is_some_and(|it| it.is_transaction);
    let Some(text) = result.call_replies().next().and_then(RedisReply::failure).map(Failure::to_string) else {
        return false;
    };
    is_atomic
        && matches!(Failure::parse(&text).kind(), FailureKind::Generic | FailureKind::RolledBack)
        && PHRASES.iter().any(|phrase| text.contains(*phrase))
}
