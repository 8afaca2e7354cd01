//! Operations called by name. Writes go through the log, reads do not.

use futures_util::future::BoxFuture;
use steadfast_codec::types::{Database, Key, Revision};
use steadfast_codec::{SlotSet, limits};
use steadfast_raft::node::api::{ForwardingMode, ReadConsistency, RequestError, RequestRefusal, ShardResponse};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::permissions::CommandPermission;
use tokio::time::Instant;

use super::consumer_polls::concerns_polls;
use super::flush::call_awaits_flush;
use super::{KeysHandle, LargeReply};
use crate::misplaced::retry_misplaced;

impl<'a> KeysHandle<'a> {
    /// Runs parsed calls atomically, leaving `calls` unchanged. If all are reads, `consistency` applies, and only the
    /// leading calls may run, at least one: as many as fit into one response and could be read at one instant.
    pub fn run_calls(
        self,
        calls: &'a mut Vec<RedisCall>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<Vec<RedisReply>>, RequestError>> {
        Box::pin(async move {
            if calls.iter().any(RedisCall::is_write) {
                return self.log_calls(calls, deadline).await;
            }

            // Reads get the same checks as writes, but bypass the log.
            self.node.wait_for_supported_release(deadline).await?;
            self.node.authorize(|rights| calls.iter().try_for_each(|call| rights.check_call(call)))?;
            let awaits = |flushed: &SlotSet| calls.iter().any(|call| call_awaits_flush(call, flushed));
            self.wait_for_due_flush_to_read(&awaits, consistency, deadline).await?;
            let mut response = retry_misplaced!(self.node, self.read_calls(calls, consistency, deadline).await)?;
            self.inner.replicas.hits.add(response.header.hits);
            if calls.iter().any(concerns_polls) {
                let answered: Vec<_> = calls.iter().zip(&mut response.body).collect();
                Box::pin(self.account_for_polls(answered)).await;
            }
            if calls.iter().any(|call| call.idle_time_key().is_some()) {
                Box::pin(self.fill_in_idle_times(calls, &mut response.body)).await;
            }
            Ok(response)
        })
    }

    /// Returns what each key counts against `memory_max` and quotas. Who may replace or delete a key may know that: the
    /// node's statistics would show it afterwards.
    pub fn sizes_of(self, keys: &'a [Key], deadline: Instant) -> BoxFuture<'a, Result<Vec<u64>, RequestError>> {
        Box::pin(async move {
            self.node.authorize(|rights| {
                keys.iter().try_for_each(|key| {
                    let check = |permission: &CommandPermission| rights.check_key(permission, key);
                    check(&CommandPermission::SET).or_else(|_| check(&CommandPermission::DEL))
                })
            })?;
            let node = self.node.with_full_rights();
            let mut calls = Vec::from_iter(keys.iter().map(RedisCall::bytes_of_key));
            let mut sizes = Vec::with_capacity(keys.len());
            while !calls.is_empty() {
                let replies = node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, deadline).await?.body;
                calls.drain(..replies.len());
                for reply in replies {
                    sizes.push(if let RedisReply::Integer(bytes) = reply { bytes.unsigned_abs() } else { 0 });
                }
            }
            Ok(sizes)
        })
    }

    async fn read_calls(
        self,
        calls: &mut Vec<RedisCall>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ShardResponse<Vec<RedisReply>>, RequestError> {
        if self.node.commands().spans_shards(calls.iter().flat_map(RedisCall::keys), calls.iter()) {
            if let Some(response) = self.read_across_shards(calls, consistency, deadline).await? {
                return Ok(response);
            }
            // Several would share a limit on their replies.
            let count = calls.iter().take_while(|call| call.reply_bytes_max() == 0).count().max(1);
            return Box::pin(self.log_calls(&mut calls[..count].to_vec(), deadline)).await;
        }

        // Reads that exceed a frame cannot be forwarded. A replica here serves them, or else the log.
        let stays_here = self.node.forwarding == ForwardingMode::Proxy
            && limits::FRAME_BYTES_MAX / 2 < calls.iter().map(RedisCall::encoded_bytes).sum();
        let forwarding = if stays_here { ForwardingMode::Local } else { self.node.forwarding };
        let read = self.inner.router.read_request(std::mem::take(calls), consistency);
        let response = self.inner.router.route_and_serve_with_retries(&read, forwarding, deadline).await;
        *calls = read.query;
        if stays_here && matches!(response, Err(RequestError::Redirect(_))) {
            return Box::pin(self.log_calls(calls, deadline)).await;
        }
        response
    }

    pub(super) async fn log_calls(
        self,
        calls: &mut Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<ShardResponse<Vec<RedisReply>>, RequestError> {
        let mut batch = WriteRequest::batch(Vec::new(), calls.drain(..), BatchExecutionContext::default());
        let response = self.write_with(&mut batch, LargeReply::Allowed, deadline).await;
        calls.extend(batch.commands.into_iter().filter_map(KeyCommand::into_call));
        Ok(response?.map(|it| it.into_call_replies().expect("it has no conditions")))
    }

    /// Reads a key linearizably, and returns the condition that the key stays as it is.
    pub fn read_unchanged_condition(
        self,
        key: Key,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Condition, RequestError>> {
        Box::pin(async move {
            let read = self.read_key(key.clone(), ReadConsistency::Linearizable, deadline).await?;
            let revision = read.body.map_or(Revision(0), |found| found.revision);
            let since = Some(read.header.applied);
            Ok(Condition { key, predicate: Predicate::Unchanged { revision, since } })
        })
    }

    /// Runs calls as `EXEC` does: not at all if a watched key has changed, even if it was changed back. Exceeding a
    /// limit [undoes](WriteResult::Undone) all calls.
    pub fn exec_transaction(
        self,
        watched: Vec<Condition>,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<WriteResult, RequestError>> {
        Box::pin(async move { Ok(self.write(transaction_of(watched, calls), deadline).await?.body) })
    }

    /// Returns the recorded result of calls that have run under the handle's idempotency key. It never runs them.
    pub fn find_recorded_result(
        self,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Option<ShardResponse<WriteResult>>, RequestError>> {
        Box::pin(async move {
            if self.node.modifiers.as_ref().is_none_or(|it| it.idempotency_key.is_none()) {
                return Ok(None);
            }
            // A shard looks for the record before it checks the watched keys, and no key has this revision.
            let mut request = transaction_of(Vec::new(), calls);
            let key = Key::new(Database::ZERO, request.record_key().to_vec().into()).expect("its size was checked");
            let predicate = Predicate::Unchanged { revision: Revision(u64::MAX), since: None };
            request.conditions.push(Condition { key, predicate });
            match self.write(request, deadline).await {
                Ok(response) => Ok(Some(response).filter(|it| !matches!(it.body, WriteResult::ConditionFailed { .. }))),
                Err(RequestError::NotApplied(RequestRefusal::Idempotency(_) | RequestRefusal::Session(_))) => Ok(None),
                Err(error) => Err(error),
            }
        })
    }

    /// Runs calls atomically, and undoes them if their replies exceed the ordinary limit on a reply's size: the caller
    /// can then send the calls one by one. So it must if a script would take an item that an earlier call has pushed.
    pub fn run_calls_or_undo(
        self,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<WriteResult, RequestError>> {
        Box::pin(async move {
            let options = BatchExecutionContext { is_transaction: true, is_pipeline: true, ..Default::default() };
            let mut batch = WriteRequest::batch(Vec::new(), calls, options);
            Ok(self.write_with(&mut batch, LargeReply::Refused, deadline).await?.body)
        })
    }
}

fn transaction_of(watched: Vec<Condition>, calls: Vec<RedisCall>) -> WriteRequest {
    WriteRequest::batch(watched, calls, BatchExecutionContext { is_transaction: true, ..Default::default() })
}
