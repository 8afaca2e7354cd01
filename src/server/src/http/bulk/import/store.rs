//! Writes the keys of an import.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use steadfast_backup::lines::import::{AlreadyExpired, ImportContent, ImportExpiry, ImportRecord};
use steadfast_backup::lines::items::{COMMAND_ARGS_MAX, COMMAND_BYTES_MAX, ImportItems, call_on};
use steadfast_client::api::problem::Problem;
use steadfast_codec::Feature;
use steadfast_codec::types::{Key, Revision, TtlMs, Value};
use steadfast_raft::node::api::{RequestError, RequestRefusal, ShardResponse, ValueType};
use steadfast_service::Node;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::failure::Failure;
use tokio::time::{Instant, sleep};

use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};

/// Back-off when a node is overloaded.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
/// Most commands that add items in one request. Each field with a deadline of its own takes one.
const ADD_CALLS_MAX: usize = 512;

#[derive(Clone, Copy, Debug)]
pub(super) struct ImportWriter<'a> {
    pub(super) node: &'a Node,
    /// Whether existing keys are left unchanged.
    pub(super) if_absent: bool,
    pub(super) deadline: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ImportLineOutcome {
    Stored,
    Kept,
    Expired,
}

#[derive(Clone, Debug)]
pub(super) struct ImportStoreError {
    pub(super) problem: Box<Problem>,
    /// Whether a part of the key is stored.
    pub(super) is_partial: bool,
}

pub(super) type StoreResult = Result<ImportLineOutcome, ImportStoreError>;

impl ImportWriter<'_> {
    /// Stores strings of one shard with one request. Either all have a deadline or none has, and with `if_absent` there
    /// is one string. `None`: they must be stored [one by one](Self::store_key), which tells which is at fault.
    pub(super) async fn store_strings(self, records: &[&ImportRecord]) -> Option<Vec<StoreResult>> {
        if !self.node.cluster_has(Feature::AtomicLimits) {
            return None;
        }
        let now_ms = self.node.wall_ms();
        let (mut puts, mut calls) = (Vec::new(), Vec::new());
        for ImportRecord { key, content, expiry } in records {
            let ImportContent::Value(value) = content else { return None };
            match (expiry, expiry.remaining_ttl(now_ms)) {
                (_, Err(AlreadyExpired)) => {}
                // A put takes a TTL, which would move the deadline by the time that the write takes.
                (ImportExpiry::At(due_ms), Ok(_)) => {
                    calls.extend(set_until(key, value, self.log_time_of(key, *due_ms)))
                }
                (_, Ok(ttl)) => puts.push(KeyCommand::Put { key: key.clone(), value: value.clone(), ttl }),
            }
        }
        let request = match (puts.len(), calls.len()) {
            (0, 1..) => batch(&records[0].key, self.if_absent.then_some(Revision(0)), calls),
            (2.., 0) => WriteRequest::transaction(Vec::new(), puts, Vec::new(), 0),
            _ => return None,
        };
        let result = match self.write(request).await.map(|response| response.body) {
            Ok(WriteResult::ConditionFailed { .. }) => Ok(ImportLineOutcome::Kept),
            Ok(result @ WriteResult::Executed { .. }) if result.call_replies().all(|it| it.failure().is_none()) => {
                Ok(ImportLineOutcome::Stored)
            }
            Err(error @ RequestError::Unknown(_)) => Err(self.to_store_error(&error, false)),
            Ok(_) | Err(_) => return None,
        };
        let has_expired = |record: &ImportRecord| record.expiry.remaining_ttl(now_ms).is_err();
        Some(
            records
                .iter()
                .map(|it| if has_expired(it) { Ok(ImportLineOutcome::Expired) } else { result.clone() })
                .collect(),
        )
    }

    /// With `appends`, the record's items are added to the items that the key already has.
    pub(super) async fn store_key(self, record: &ImportRecord, appends: bool) -> StoreResult {
        let ImportRecord { key, content, expiry } = record;
        if key.is_extended() {
            self.node
                .require(Feature::ExtendedKeys, self.deadline)
                .await
                .map_err(|error| self.to_store_error(&error, false))?;
        }
        if matches!(content, ImportContent::Value(value) if !value.metadata().is_default()) {
            self.node
                .require(Feature::ValueMetadata, self.deadline)
                .await
                .map_err(|error| self.to_store_error(&error, false))?;
        }
        let value = match content {
            ImportContent::Value(value) => value.clone(),
            ImportContent::Items(items) => return self.store_collection(record, items, appends).await,
        };
        let Ok(ttl) = expiry.remaining_ttl(self.node.wall_ms()) else { return Ok(ImportLineOutcome::Expired) };
        let put = KeyCommand::Put { key: key.clone(), value, ttl };
        let written = self.write(WriteRequest::single(put, self.if_absent.then_some(Predicate::Absent))).await;
        let is_kept =
            matches!(written.map_err(|it| self.to_store_error(&it, false))?.body, WriteResult::ConditionFailed { .. });
        Ok(if is_kept { ImportLineOutcome::Kept } else { ImportLineOutcome::Stored })
    }

    /// Stores a collection, a request at a time.
    async fn store_collection(self, record: &ImportRecord, items: &[ImportItems], appends: bool) -> StoreResult {
        let (ImportRecord { key, expiry, .. }, mut in_part) = (record, appends);
        // All earlier fields of a hash may have expired, while later ones live.
        let may_be_empty = items.iter().any(|it| it.kind() == ValueType::Hash && (appends || it.has_field_deadlines()));
        let lead_ms = self.node.keys().log_time_lead_ms(key.as_bytes());
        let (mut lines, mut adds) = (items.iter(), VecDeque::new());
        loop {
            if adds.is_empty() {
                let Some(line) = lines.next() else { return Ok(ImportLineOutcome::Stored) };
                adds.extend(line.add_calls(key, lead_ms));
            }
            let Ok(ttl) = expiry.remaining_ttl(self.node.wall_ms()) else { return Ok(ImportLineOutcome::Expired) };
            let mut calls = vec![call_on(key, if in_part { "EXISTS" } else { "DEL" }, [])];
            for call in adds.drain(..count_for_one_request(&adds)) {
                let call = self.node.commands().validate_call(call.db, call.operation, call.args);
                calls.push(call.map_err(|why| items_refused(&why, in_part))?);
            }
            // Set each time: if the key expires midway, the rest must not live forever.
            calls.extend(ttl.map(|ttl| self.expiry_call(record, ttl)));
            let done = self.write(batch(key, (self.if_absent && !in_part).then_some(Revision(0)), calls)).await;
            let done = done.map_err(|error| self.to_store_error(&error, in_part))?;
            let Some(replies) = done.body.into_call_replies() else { return Ok(ImportLineOutcome::Kept) };
            if in_part && !may_be_empty && replies[0] == RedisReply::Integer(0) {
                // It expired, or was evicted or deleted: the later items must not look like the whole collection.
                let removed = self.write(batch(key, Some(done.header.applied), vec![call_on(key, "DEL", [])])).await;
                return removed.map(|_| ImportLineOutcome::Expired).map_err(|error| self.to_store_error(&error, true));
            }
            if let Some(why) = replies.iter().find_map(RedisReply::failure) {
                return Err(items_refused(why, true));
            }
            in_part = true;
        }
    }

    fn expiry_call(self, ImportRecord { key, expiry, .. }: &ImportRecord, TtlMs(ttl_ms): TtlMs) -> RedisCall {
        match expiry {
            ImportExpiry::At(due_ms) => call_on(key, "PEXPIREAT", [self.log_time_of(key, *due_ms)]),
            ImportExpiry::After(_) | ImportExpiry::Never => call_on(key, "PEXPIRE", [ttl_ms.to_string().into()]),
        }
    }

    /// Returns a time of the wall clock as the argument of a command on `key`.
    fn log_time_of(self, key: &Key, wall_ms: u64) -> Bytes {
        let wall_ms = i64::try_from(wall_ms).unwrap_or(i64::MAX);
        wall_ms.saturating_add(self.node.keys().log_time_lead_ms(key.as_bytes())).max(1).to_string().into()
    }

    /// Backs off while the node is overloaded, because imports have the lowest priority.
    async fn write(self, mut request: WriteRequest) -> Result<ShardResponse<WriteResult>, RequestError> {
        loop {
            match self.node.keys().write(&mut request, self.deadline).await {
                Err(RequestError::NotApplied(RequestRefusal::Overloaded { .. } | RequestRefusal::LogFull { .. }))
                    if Instant::now() + BUSY_PAUSE < self.deadline =>
                {
                    sleep(BUSY_PAUSE).await;
                }
                written => return written,
            }
        }
    }

    fn to_store_error(self, error: &RequestError, is_partial: bool) -> ImportStoreError {
        ImportStoreError {
            problem: request_error_to_problem(error, RequestKind::Write, &self.node.status().cluster()),
            is_partial,
        }
    }
}

/// Returns the calls that store a string until a log time.
fn set_until(key: &Key, value: &Value, deadline: Bytes) -> Vec<RedisCall> {
    let (metadata, bytes) = (value.metadata(), value.clone().into_bytes());
    if metadata.is_default() {
        return vec![call_on(key, "SET", [bytes, "PXAT".into(), deadline])];
    }
    let mut calls = vec![call_on(key, "MC.SET", [bytes, "FLAGS".into(), metadata.flags.to_string().into()])];
    calls.extend(metadata.is_stale.then(|| call_on(key, "MC.DEL", ["STALE".into()])));
    calls.push(call_on(key, "PEXPIREAT", [deadline]));
    calls
}

/// Returns a batch that runs only while `key` has this revision, if one is given. 0 stands for a missing key.
fn batch(key: &Key, revision: Option<Revision>, calls: Vec<RedisCall>) -> WriteRequest {
    let predicate = revision.map(|revision| Predicate::Unchanged { revision, since: None });
    let condition = predicate.map(|predicate| Condition { key: key.clone(), predicate });
    WriteRequest::batch(Vec::from_iter(condition), calls, BatchExecutionContext::default())
}

/// Returns how many of the first calls are together no larger than a single command may be: at least one.
fn count_for_one_request(calls: &VecDeque<RedisCall>) -> usize {
    let (mut args, mut bytes) = (0, 0);
    let fits = |call: &&RedisCall| {
        (args, bytes) = (args + call.args.len(), bytes + call.encoded_bytes());
        args <= COMMAND_ARGS_MAX && bytes <= COMMAND_BYTES_MAX
    };
    calls.iter().take(ADD_CALLS_MAX).take_while(fits).count().max(1)
}

fn items_refused(why: &Failure, is_partial: bool) -> ImportStoreError {
    let state = if is_partial { "its key is now missing or incomplete, since items" } else { "its items" };
    let problem =
        ErrorCode::CommandFailed.with_title("Items were not stored", format!("{state} were refused ({why})"), "");
    ImportStoreError { problem, is_partial }
}
