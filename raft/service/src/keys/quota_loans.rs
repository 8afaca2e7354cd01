//! A write that its shard's share of a quota refuses borrows from the other shards, and is sent again (decision 36).
//!
//! A refusal names the share that its shard needs. The write borrows all that its refusals have named so far, and each
//! loan adds half of what is free, so few attempts find where it adds, or that it does not fit. A shard of release 0.5
//! names no need, and the write then borrows by an estimate.
//!
//! Only a write that has changed nothing can be sent again, so a pipeline is first tried as a transaction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::Encode;
use steadfast_codec::types::{Key, ShardId};
use steadfast_raft::node::api::{ForwardingMode, RequestError, RequestRefusal, ShardResponse};
use steadfast_raft::routing::quotas::requests::{QuotaLoan, QuotaLoanRequest, QuotaNeedsRequest};
use steadfast_state::entry::call::RedisCall;
use steadfast_state::entry::namespace::{NamespaceConfig, NamespaceLimit};
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_state::failure::{FailureKind, QuotaNeed};
use steadfast_state::keyspace::charge::KEY_OVERHEAD_BYTES_MAX;
use steadfast_state::machine::meta::ClusterMap;
use tokio::time::Instant;

use super::{KeysHandle, LargeReply};
use crate::commands::placement::owners;

/// How long a refusal may wait for a loan: enough for a survey in which a shard is silent, behind another.
const LOAN_TIMEOUT: Duration = Duration::from_secs(3);
/// A write that has borrowed asks for no more in the last 1/N of its timeout, lest its outcome become unknown.
const LAST_ATTEMPT_TIMEOUT_DIVISOR: u32 = 4;
/// An estimate that was too low asks for so many times as much, since a short command may add a lot.
const LOAN_GROWTH_FACTOR: u64 = 8;
/// A pipeline that has used 1/N of its timeout is not split: in an outage, each piece would wait as long for its loan.
const SPLIT_TIMEOUT_DIVISOR: u32 = 8;

type Sent = Result<(ShardResponse<WriteResult>, bool), RequestError>;

impl<'a> KeysHandle<'a> {
    /// Whether calls write to a namespace whose shards lend each other room.
    pub fn may_borrow_for_calls(self, calls: &[RedisCall]) -> bool {
        self.inner.ctx.with_cluster_map(|map| may_borrow_for(map, calls))
    }

    /// Runs several calls that [may borrow](Self::may_borrow_for_calls). If one exceeds a limit, all may be
    /// [undone](WriteResult::Undone): the caller then sends smaller batches, which borrow for themselves.
    pub fn try_pipeline(
        self,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<ShardResponse<WriteResult>, RequestError>> {
        Box::pin(async move {
            let mut batch = WriteRequest::batch(Vec::new(), calls, BatchExecutionContext::default());
            self.write_with(&mut batch, LargeReply::Refused, deadline).await
        })
    }

    pub(super) fn may_borrow_quota(self, request: &WriteRequest) -> bool {
        self.inner.ctx.with_cluster_map(|map| {
            // A script may write keys that it does not declare.
            let may_write_anywhere = || request.calls().any(|call| call.is_write() && call.as_script().is_some());
            has_lending_namespace(map)
                && (request.all_commands().any(|command| may_borrow_for_command(map, command)) || may_write_anywhere())
                || request.modifiers().owner.is_some() && lends_to_ephemeral_keys(map)
        })
    }

    /// Does what [`Self::send_until_final`] does, and borrows while that helps.
    pub(super) async fn send_borrowing_quota(
        self,
        request: &mut WriteRequest,
        large_reply: LargeReply,
        deadline: Instant,
    ) -> Sent {
        if request.batch_options().is_some_and(|options| 0 < options.other_clients) {
            // If it is undone, each client borrows alone, so that none waits for another's loan.
            make_undoable(request);
            return Box::pin(self.send_until_final(request, large_reply, deadline)).await;
        }
        let is_pipeline = request.batch_options().is_some_and(|options| !options.is_transaction);
        if !is_pipeline {
            return self.send_atomically(request, large_reply, deadline).await;
        }
        let split_until = Instant::now() + deadline.duration_since(Instant::now()) / SPLIT_TIMEOUT_DIVISOR;
        let mut transaction = request.clone();
        make_undoable(&mut transaction);
        let (mut response, spans_shards) = self.send_atomically(&mut transaction, large_reply, deadline).await?;
        match &response.body {
            // The calls that exceed no limit must run: in the caller's smaller batches, or else with the room at hand.
            WriteResult::Undone(_) if 1 < request.commands.len() => {
                if large_reply == LargeReply::Allowed || split_until < Instant::now() {
                    return Box::pin(self.send_until_final(request, large_reply, deadline)).await;
                }
            }
            WriteResult::Undone(why) if why.kind() != FailureKind::ReplyTooLarge => {
                response.body = WriteResult::executed([KeyCommandResult::Output(why.clone().into())]);
            }
            WriteResult::Undone(_)
            | WriteResult::Executed { .. }
            | WriteResult::ConditionFailed { .. }
            | WriteResult::Aborted { .. } => {}
        }
        Ok((response, spans_shards))
    }

    async fn send_atomically(self, request: &mut WriteRequest, large_reply: LargeReply, deadline: Instant) -> Sent {
        let borrow_until = deadline - deadline.duration_since(Instant::now()) / LAST_ATTEMPT_TIMEOUT_DIVISOR;
        let (mut loan, mut factor) = (QuotaLoan::Granted, 1_u64);
        let mut needs = BTreeMap::<(String, ShardId), u64>::new();
        loop {
            // A need is that of the shard which had the slot when the write ran, and not of that shard's child.
            let table = self.inner.ctx.routing_table();
            let sent = Box::pin(self.send_until_final(request, large_reply, deadline)).await;
            let is_late = !needs.is_empty() && borrow_until < Instant::now();
            if loan == QuotaLoan::Last || is_late || !is_refused_for_room(&sent) {
                return sent;
            }
            // The write needs time too.
            let loan_deadline = Instant::now() + LOAN_TIMEOUT.min(deadline.duration_since(Instant::now()) / 2);
            let answer = if let Some((name, need)) = need_of(&sent) {
                let Some(shard) = table.shard_for_slot(need.slot) else { return sent };
                needs.retain(|(_, earlier), _| !table.cluster_map().is_past_shard(*earlier));
                let bytes = needs.entry((name, shard)).or_default();
                *bytes = need.share_bytes.max(*bytes);
                let asked = QuotaNeedsRequest { borrowers: needs.clone().into_iter().collect() };
                self.inner.router.send(&asked, ForwardingMode::Proxy, loan_deadline).await
            } else {
                let Some(asked) = self.estimated_loan(request, factor) else { return sent };
                factor = factor.saturating_mul(LOAN_GROWTH_FACTOR);
                self.inner.router.send(&asked, ForwardingMode::Proxy, loan_deadline).await
            };
            loan = answer.unwrap_or_else(|error| {
                tracing::debug!(%error, "no quota could be borrowed, so the refusal stands");
                QuotaLoan::Refused
            });
            if loan == QuotaLoan::Refused {
                return sent;
            }
        }
    }

    /// `None`: the request declares no key that could borrow.
    fn estimated_loan(self, request: &WriteRequest, factor: u64) -> Option<QuotaLoanRequest> {
        let table = self.inner.ctx.routing_table();
        let owner_of = owners(Arc::clone(&table));
        let mut wanted = BTreeMap::<_, u64>::new();
        for (key, bytes) in request.all_commands().flat_map(|command| estimate_growth(command, &owner_of)) {
            let Some(namespace) = namespace_of(table.cluster_map(), &key).filter(|it| it.lends()) else { continue };
            let sum = wanted.entry((namespace.name.clone(), owner_of(key.as_bytes()))).or_default();
            *sum = sum.saturating_add(factor.saturating_mul(bytes as u64 + KEY_OVERHEAD_BYTES_MAX));
        }
        let (bytes, keys) = (request.encoded_len() as u64, request.written_keys().count() as u64);
        (!wanted.is_empty()).then(|| QuotaLoanRequest {
            borrowers: wanted.into_iter().collect(),
            // An overwrite adds less than its size.
            useful_bytes_min: bytes / keys / LOAN_GROWTH_FACTOR,
        })
    }
}

/// Has a refusal undo all calls of a round or a pipeline. The mark says that a split may still come between them.
fn make_undoable(batch: &mut WriteRequest) {
    let has_scripts = batch.has_scripts();
    let options = batch.batch_options_mut().expect("it is a batch");
    options.is_transaction = true;
    options.is_pipeline |= !has_scripts;
}

/// Returns the keys that a command may add to, each with its part of the command's bytes.
fn estimate_growth(command: &KeyCommand, owner_of: &impl Fn(&[u8]) -> ShardId) -> Vec<(Key, usize)> {
    match command {
        KeyCommand::Put { key, value, .. } => vec![(key.clone(), key.as_bytes().len() + value.as_bytes().len())],
        KeyCommand::Increment(increment) => vec![(increment.key.clone(), increment.key.as_bytes().len())],
        KeyCommand::Call(call) if call.is_write() => match call.key_split().and_then(|_| call.split(owner_of)) {
            Some((parts, _)) => parts.iter().flat_map(|(_, part)| estimate_call_growth(part)).collect(),
            None => estimate_call_growth(call),
        },
        KeyCommand::Call(_) | KeyCommand::Get(_) | KeyCommand::Delete(_) | KeyCommand::Session(_) => Vec::new(),
    }
}

fn estimate_call_growth(call: &RedisCall) -> Vec<(Key, usize)> {
    let keys = call.stored_keys();
    // A source needs no room.
    let growing: Vec<_> = match call.name() {
        "DEL" | "UNLINK" => Vec::new(),
        "RENAME" | "RENAMENX" | "COPY" | "SORT" | "SMOVE" | "LMOVE" | "BLMOVE" | "RPOPLPUSH" | "BRPOPLPUSH" => {
            keys.skip(1).collect()
        }
        name if name.ends_with("STORE") || matches!(name, "BITOP" | "PFMERGE") => keys.take(1).collect(),
        _ => keys.collect(),
    };
    let bytes = call.encoded_bytes() / growing.len().max(1);
    growing.into_iter().map(|key| (key, bytes)).collect()
}

pub(super) fn may_borrow_for(map: &ClusterMap, calls: &[RedisCall]) -> bool {
    has_lending_namespace(map) && calls.iter().any(|call| may_borrow_for_call(map, call))
}

fn may_borrow_for_command(map: &ClusterMap, command: &KeyCommand) -> bool {
    match command {
        KeyCommand::Call(call) => may_borrow_for_call(map, call),
        KeyCommand::Put { key, ttl, .. } => lends_to(map, key, |it| ttl.is_some() || it.default_ttl.is_some()),
        KeyCommand::Increment(increment) => lends_to(map, &increment.key, |_| false),
        KeyCommand::Get(_) | KeyCommand::Delete(_) | KeyCommand::Session(_) => false,
    }
}

fn may_borrow_for_call(map: &ClusterMap, call: &RedisCall) -> bool {
    call.is_write() && call.stored_keys().any(|key| lends_to(map, &key, |namespace| pins_nothing(call, namespace)))
}

/// Whether a write of `key` may get a loan. Under a `volatile-*` policy, one that pins nothing gets none.
fn lends_to(map: &ClusterMap, key: &Key, pins_nothing: impl FnOnce(&NamespaceConfig) -> bool) -> bool {
    namespace_of(map, key).is_some_and(|it| it.lends() || it.lends_to_keys_without_ttl() && !pins_nothing(it))
}

/// Whether a call is sure to leave no key without a TTL. Only the usual writes of a cache are known.
fn pins_nothing(call: &RedisCall, namespace: &NamespaceConfig) -> bool {
    match (call.name(), &call.args[..]) {
        ("SETEX" | "PSETEX" | "EXPIRE" | "PEXPIRE" | "DEL" | "UNLINK", _) => true,
        ("SET", [_, _]) => namespace.default_ttl.is_some(),
        ("SET", [_, _, options @ ..]) => options.windows(2).any(|pair| {
            ["EX", "PX", "EXAT", "PXAT"].iter().any(|name| pair[0].eq_ignore_ascii_case(name.as_bytes()))
                && pair[1].first().is_some_and(u8::is_ascii_digit)
        }),
        _ => false,
    }
}

fn has_lending_namespace(map: &ClusterMap) -> bool {
    map.namespaces().list().iter().any(|it| it.lends() || it.lends_to_keys_without_ttl()) && has_several_shards(map)
}

fn lends_to_ephemeral_keys(map: &ClusterMap) -> bool {
    map.namespaces().list().iter().any(NamespaceConfig::divides_pinned_keys) && has_several_shards(map)
}

fn has_several_shards(map: &ClusterMap) -> bool {
    // One of the shards is shard 0.
    2 < map.shards().len()
}

fn namespace_of<'a>(map: &'a ClusterMap, key: &Key) -> Option<&'a NamespaceConfig> {
    let index = map.namespaces().binary_search_by_key_prefix(key.sort_key()).ok()?;
    Some(&map.namespaces().list()[index])
}

/// Returns the name of the namespace that has refused a write, and what its shard needs.
fn need_of(sent: &Sent) -> Option<(String, QuotaNeed)> {
    match sent {
        Ok((response, _)) => {
            let WriteResult::Undone(why) = &response.body else { return None };
            why.quota_need().map(|(name, need)| (name.to_owned(), need))
        }
        Err(RequestError::NotApplied(RequestRefusal::OverLimit(it))) => Some((it.namespace.clone(), it.need?)),
        Err(_) => None,
    }
}

fn is_refused_for_room(sent: &Sent) -> bool {
    match sent {
        Ok((response, _)) => response.body.was_undone_by(FailureKind::OutOfMemory),
        Err(RequestError::NotApplied(RequestRefusal::OverLimit(violation))) => violation.limit == NamespaceLimit::Quota,
        Err(_) => false,
    }
}
