//! Writes the keys of an import.
//!
//! A collection that takes several writes is built under a [staging key](steadfast_state::commands::following::staging),
//! as in a restore, so that it appears whole or not at all.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use steadfast_backup::lines::import::{AlreadyExpired, ImportContent, ImportExpiry, ImportRecord};
use steadfast_backup::lines::items::{COMMAND_ARGS_MAX, COMMAND_BYTES_MAX, ImportItems, call_on};
use steadfast_client::api::problem::{Outcome, Problem};
use steadfast_codec::Feature;
use steadfast_codec::types::{Key, LogTime, Revision, TtlMs, Value, ValueMetadata};
use steadfast_raft::node::api::{ReadConsistency, RequestError, RequestRefusal, ShardResponse};
use steadfast_service::Node;
use steadfast_state::commands::following::staging::{STAGING_TTL, staging_key};
use steadfast_state::entry::access::UserRights;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::failure::Failure;
use steadfast_state::permissions::AccessDenied;
use steadfast_state::values::bucket;
use tokio::time::{Instant, sleep};

use super::revisions::{KeyRevisions, ResentLineVerdict, ShardRevisions};
use crate::http::problem::{ErrorCode, RequestKind, request_error_to_problem};

/// Back-off when a node is overloaded.
const BUSY_PAUSE: Duration = Duration::from_millis(50);
const STAGED_ITEMS_ARE_GONE: Failure =
    Failure::custom("ERR its first items were evicted, or have waited too long for the rest");

/// A field that keeps a staged hash in being while its own fields expire, so that a missing one has been lost.
const PLACEHOLDER_FIELD: &str = "\0steadfast:staged";

/// Most commands that add items in one request. Each field with a deadline of its own takes one.
const ADD_CALLS_MAX: usize = 512;

#[derive(Clone, Copy, Debug)]
pub(super) struct ImportWriter<'a> {
    pub(super) node: &'a Node,
    /// Whether existing keys are left unchanged.
    pub(super) if_absent: bool,
    /// Whether a key without a TTL gets none from its namespace.
    pub(super) keeps_expiry: bool,
    /// Keeps this import's staging keys apart from others.
    pub(super) staging_id: u16,
    /// The revisions before the lines were first sent, if they have been.
    pub(super) since: Option<&'a ShardRevisions>,
    pub(super) deadline: Instant,
}

/// Where a record's items stand within their collection.
#[derive(Clone, Copy, Debug)]
pub(super) struct CollectionPart {
    pub(super) earlier: EarlierItems,
    /// Whether the collection is whole with these items.
    pub(super) is_last: bool,
    /// Whether all earlier items may have been fields that have expired.
    pub(super) may_be_empty: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EarlierItems {
    None,
    Staged,
    /// They are under the key itself, because they came with a request that did not say that more would follow.
    Stored,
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
    /// Stores strings of one shard with one request. Either all have a deadline or none has, and with `if_absent` or
    /// `since` there is one string.
    ///
    /// `None`: they must be stored [one by one](Self::store_key), which tells which is at fault.
    pub(super) async fn store_strings(self, records: &[&ImportRecord]) -> Option<Vec<StoreResult>> {
        let now_ms = self.node.wall_ms();
        let (mut puts, mut calls) = (Vec::new(), Vec::new());
        let is_lasting = records.iter().any(|it| self.must_persist(it));
        for ImportRecord { key, content, expiry } in records {
            let ImportContent::Value(value) = content else { return None };
            let value = self.value_in_log_time(key, value);
            match (expiry, expiry.remaining_ttl(now_ms)) {
                (_, Err(AlreadyExpired)) => {}
                // A put takes a TTL, which would move the deadline by the time that the write takes.
                (ImportExpiry::At(due_ms), Ok(_)) => {
                    calls.extend(set_until(key, &value, Some(self.log_time_of(key, *due_ms))))
                }
                (ImportExpiry::Never, _) if is_lasting => calls.extend(set_until(key, &value, None)),
                (_, Ok(ttl)) => puts.push(KeyCommand::Put { key: key.clone(), value, ttl }),
            }
        }
        let request = match (puts.len(), calls.len()) {
            (0, 1..) => batch(&records[0].key, self.if_absent.then_some(Revision(0)), calls),
            (2.., 0) => WriteRequest::transaction(Vec::new(), puts, Vec::new(), 0),
            _ => return None,
        };
        let result = match self.replace_key(&records[0].key, request).await.map(|response| response.body) {
            Ok(WriteResult::ConditionFailed { .. }) => Ok(ImportLineOutcome::Kept),
            Ok(result @ WriteResult::Executed { .. }) if result.call_replies().all(|it| it.failure().is_none()) => {
                Ok(ImportLineOutcome::Stored)
            }
            Err(error) if error.problem.outcome == Outcome::Unknown => Err(error),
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

    pub(super) async fn store_key(self, record: &ImportRecord, part: CollectionPart) -> StoreResult {
        let ImportRecord { key, content, expiry } = record;
        let value = match content {
            ImportContent::Value(value) => self.value_in_log_time(key, value),
            ImportContent::Items(items) => return self.store_collection(record, items, part).await,
        };
        let Ok(ttl) = expiry.remaining_ttl(self.node.wall_ms()) else { return Ok(ImportLineOutcome::Expired) };
        let must_persist = self.must_persist(record);
        let request = if must_persist {
            batch(key, self.if_absent.then_some(Revision(0)), set_until(key, &value, None))
        } else {
            let put = KeyCommand::Put { key: key.clone(), value, ttl };
            WriteRequest::single(put, self.if_absent.then_some(Predicate::Absent))
        };
        let result = self.replace_key(key, request).await?.body;
        if !must_persist && matches!(result, WriteResult::Executed { .. }) {
            return Ok(ImportLineOutcome::Stored);
        }
        let Some(replies) = replies_of(result, false)? else { return Ok(ImportLineOutcome::Kept) };
        replies
            .iter()
            .find_map(RedisReply::failure)
            .map_or(Ok(ImportLineOutcome::Stored), |why| Err(items_refused(why, false)))
    }

    /// Whether a key has no TTL, and its namespace's default must be taken off it.
    fn must_persist(self, ImportRecord { key, expiry, .. }: &ImportRecord) -> bool {
        self.keeps_expiry && *expiry == ImportExpiry::Never && self.node.keys().has_default_ttl(key)
    }

    /// Returns a value as the cluster stores it.
    fn value_in_log_time(self, key: &Key, value: &Value) -> Value {
        let is_item = value.metadata().is_item && self.node.cluster_has(Feature::MemcachedItems);
        let value = bucket::on_clock(value, || self.node.keys().log_time_lead_ms(key.as_bytes()));
        let metadata = ValueMetadata { is_item, ..value.metadata() };
        value.with_metadata(metadata)
    }

    async fn store_collection(self, record: &ImportRecord, items: &[ImportItems], part: CollectionPart) -> StoreResult {
        let is_whole = part.earlier == EarlierItems::None && part.is_last;
        let now_ms = self.node.wall_ms();
        if record.expiry.remaining_ttl(now_ms).is_err()
            || is_whole && items.iter().all(|it| it.has_only_expired_fields(now_ms))
        {
            return Ok(ImportLineOutcome::Expired);
        }
        let takes_one_write = || {
            let [line] = items else { return false };
            let calls: VecDeque<_> = line.add_calls(&record.key, 0).take(ADD_CALLS_MAX + 1).collect();
            count_for_one_request(&calls) == calls.len()
        };
        if part.earlier == EarlierItems::Stored || is_whole && takes_one_write() {
            return self.add_items(record, &record.key, items, part).await;
        }
        self.authorize_items(&record.key, items).map_err(|denied| self.to_store_error(&denied.into(), false))?;
        let staging = ImportRecord {
            key: staging_key(&record.key, self.staging_id),
            content: ImportContent::Items(Vec::new()),
            expiry: ImportExpiry::After(STAGING_TTL),
        };
        let loader = ImportWriter { node: &self.node.with_full_rights(), ..self };
        let result = match loader.add_items(&staging, &record.key, items, part).await {
            Ok(ImportLineOutcome::Stored) if part.is_last => loader.name_staged(record, &staging.key, part).await,
            Ok(ImportLineOutcome::Expired) => Err(items_refused(&STAGED_ITEMS_ARE_GONE, false)),
            Err(error) => Err(ImportStoreError { is_partial: false, ..error }),
            added => return added,
        };
        if !matches!(result, Ok(ImportLineOutcome::Stored)) {
            self.discard_staged(&record.key).await;
        }
        result
    }

    /// Deletes what this import has staged of `key`.
    pub(super) async fn discard_staged(self, key: &Key) {
        let (staging, node) = (staging_key(key, self.staging_id), self.node.with_full_rights());
        let request = batch(&staging, None, vec![call_on(&staging, "DEL", [])]);
        let loader = ImportWriter { node: &node, ..self };
        if let Err(error) = loader.write(request).await {
            tracing::debug!(%error, "a staging key is left to expire");
        }
    }

    /// Checks the caller's rights for the commands that would store these items in place.
    fn authorize_items(self, key: &Key, items: &[ImportItems]) -> Result<(), AccessDenied> {
        let check = |rights: &UserRights| {
            let mut calls = items.iter().flat_map(|line| line.add_calls(key, 0)).chain([call_on(key, "DEL", [])]);
            calls.try_for_each(|call| rights.check_call(&call))
        };
        self.node.authorize(check).map(drop)
    }

    async fn name_staged(self, record: &ImportRecord, staging: &Key, part: CollectionPart) -> StoreResult {
        let (key, now_ms) = (&record.key, self.node.wall_ms());
        let Ok(ttl) = record.expiry.remaining_ttl(now_ms) else { return Ok(ImportLineOutcome::Expired) };
        let lead_ms = self.node.keys().log_time_lead_ms(key.as_bytes());
        // A TTL has a maximum, which a deadline may exceed.
        let due_ms = |TtlMs(ms)| if let ImportExpiry::At(due_ms) = record.expiry { due_ms } else { now_ms + ms };
        let deadline = ttl.map(|ttl| LogTime(due_ms(ttl).saturating_add_signed(lead_ms).min(i64::MAX.unsigned_abs())));
        let mut calls = vec![call_on(staging, "EXISTS", [])];
        if part.may_be_empty {
            calls.extend([call_on(staging, "HDEL", [PLACEHOLDER_FIELD.into()]), call_on(staging, "EXISTS", [])]);
        }
        calls.push(RedisCall::name_staged(staging, key, deadline, false));
        let done = self.replace_key(key, batch(key, self.if_absent.then_some(Revision(0)), calls)).await?;
        match replies_of(done.body, false)?.as_deref() {
            None => Ok(ImportLineOutcome::Kept),
            Some([RedisReply::Integer(0), ..]) => Err(items_refused(&STAGED_ITEMS_ARE_GONE, false)),
            Some([.., RedisReply::Integer(0), _]) => Ok(ImportLineOutcome::Expired),
            Some([.., RedisReply::Failed(why)]) => Err(items_refused(why, false)),
            Some(_) => Ok(ImportLineOutcome::Stored),
        }
    }

    /// Adds items to the key of `record`, a request at a time. They are those of the key `named`, or of its staging key.
    async fn add_items(
        self,
        record: &ImportRecord,
        named: &Key,
        items: &[ImportItems],
        part: CollectionPart,
    ) -> StoreResult {
        let (ImportRecord { key, expiry, .. }, mut in_part) = (record, part.earlier != EarlierItems::None);
        let is_in_place = key == named;
        let lead_ms = self.node.keys().log_time_lead_ms(key.as_bytes());
        let (mut lines, mut adds) = (items.iter(), VecDeque::new());
        loop {
            if adds.is_empty() {
                let Some(line) = lines.next() else { return Ok(ImportLineOutcome::Stored) };
                adds.extend(line.add_calls(key, lead_ms));
            }
            let Ok(ttl) = expiry.remaining_ttl(self.node.wall_ms()) else { return Ok(ImportLineOutcome::Expired) };
            let mut calls = vec![call_on(key, if in_part { "EXISTS" } else { "DEL" }, [])];
            if part.may_be_empty && !in_part && !is_in_place {
                calls.push(call_on(key, "HSET", [PLACEHOLDER_FIELD.into(), Bytes::new()]));
            }
            for call in adds.drain(..count_for_one_request(&adds)) {
                let call = self.node.commands().validate_call(call.db, call.operation, call.args);
                calls.push(call.map_err(|why| items_refused(&why, in_part && is_in_place))?);
            }
            // Set each time: if the key expires midway, the rest must not live forever.
            calls.extend(ttl.map(|ttl| self.expiry_call(record, ttl)));
            calls.extend(self.must_persist(record).then(|| call_on(key, "PERSIST", [])));
            let request = batch(named, (self.if_absent && !in_part).then_some(Revision(0)), calls);
            let done = if is_in_place && !in_part {
                self.replace_key(key, request).await
            } else {
                self.write(request).await.map_err(|error| self.to_store_error(&error, false))
            };
            let done = done.map_err(|error| ImportStoreError { is_partial: in_part, ..error })?;
            let Some(replies) = replies_of(done.body, in_part && is_in_place)? else {
                return Ok(ImportLineOutcome::Kept);
            };
            if in_part && !(part.may_be_empty && is_in_place) && replies[0] == RedisReply::Integer(0) {
                // It expired, or was evicted or deleted: the later items must not look like the whole collection.
                let removed = self.write(batch(key, Some(done.header.applied), vec![call_on(key, "DEL", [])])).await;
                return removed.map(|_| ImportLineOutcome::Expired).map_err(|error| self.to_store_error(&error, true));
            }
            if let Some(why) = replies.iter().find_map(RedisReply::failure) {
                return Err(items_refused(why, is_in_place));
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

    /// Sends a write that readers of `key` see, unless it is a repeat.
    async fn replace_key(
        self,
        key: &Key,
        request: WriteRequest,
    ) -> Result<ShardResponse<WriteResult>, ImportStoreError> {
        let written = match self.since {
            Some(since) => Box::pin(self.write_unless_newer(key, request, since)).await,
            None => self.write(request).await,
        };
        written.map_err(|error| self.to_store_error(&error, false))
    }

    /// Sends a write whose condition fails if `key` has been written since its shard had the revision in `since`.
    async fn write_unless_newer(
        self,
        key: &Key,
        mut request: WriteRequest,
        since: &ShardRevisions,
    ) -> Result<ShardResponse<WriteResult>, RequestError> {
        loop {
            let revisions = self.read_revisions(key).await?;
            let is_kept = self.if_absent && 0 < revisions.present;
            let verdict = if is_kept { ResentLineVerdict::Keep } else { since.judge(key, revisions) };
            let may_replace = verdict == ResentLineVerdict::Store;
            // The write is sent in any case, to be checked as the caller's. No key has the highest revision.
            let revision = Revision(if may_replace { revisions.present } else { u64::MAX });
            let predicate = if request.batch_options().is_some() {
                Predicate::Unchanged { revision, since: None }
            } else if revision == Revision(0) {
                Predicate::Absent
            } else {
                Predicate::RevisionIs(revision)
            };
            request.conditions.clear();
            request.conditions.push(Condition { key: key.clone(), predicate });
            let response = self.write(request.clone()).await?;
            if !matches!(response.body, WriteResult::ConditionFailed { .. }) {
                return Ok(response);
            }
            // An older key may have expired just now.
            if !may_replace || revisions.present == 0 {
                since.note_left_out(key, verdict);
                return Ok(response);
            }
        }
    }

    async fn read_revisions(self, key: &Key) -> Result<KeyRevisions, RequestError> {
        // The caller may lack the right to read.
        let (reader, mut calls) = (self.node.with_full_rights(), vec![RedisCall::revisions_of_key(key)]);
        let read = reader.keys().run_calls(&mut calls, ReadConsistency::Linearizable, self.deadline).await?;
        if let [RedisReply::List(numbers)] = &read.body[..]
            && let [RedisReply::Integer(present), RedisReply::Integer(known), RedisReply::Integer(bound)] = &numbers[..]
        {
            let [present, known, bound] = [present, known, bound].map(|it| it.cast_unsigned());
            return Ok(KeyRevisions { present, known, bound });
        }
        // Such a key is undecided.
        Ok(KeyRevisions { present: 0, known: 0, bound: u64::MAX })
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

/// Returns the calls that store a string until a log time, or else for ever.
fn set_until(key: &Key, value: &Value, deadline: Option<Bytes>) -> Vec<RedisCall> {
    let (metadata, bytes) = (value.metadata(), value.clone().into_bytes());
    let store = match &deadline {
        Some(deadline) if metadata.is_default() => {
            return vec![call_on(key, "SET", [bytes, "PXAT".into(), deadline.clone()])];
        }
        Some(_) | None if !metadata.is_item && metadata.flags == 0 => call_on(key, "SET", [bytes]),
        Some(_) | None => call_on(key, "MC.SET", [bytes, "FLAGS".into(), metadata.flags.to_string().into()]),
    };
    let expire = deadline.map_or_else(|| call_on(key, "PERSIST", []), |deadline| call_on(key, "PEXPIREAT", [deadline]));
    let mark_stale = metadata.is_stale.then(|| call_on(key, "MC.DEL", ["STALE".into()]));
    [store].into_iter().chain(mark_stale).chain([expire]).collect()
}

/// Returns a batch that runs only while `key` has this revision, if one is given. 0 stands for a missing key.
fn batch(key: &Key, revision: Option<Revision>, calls: Vec<RedisCall>) -> WriteRequest {
    let predicate = revision.map(|revision| Predicate::Unchanged { revision, since: None });
    let condition = predicate.map(|predicate| Condition { key: key.clone(), predicate });
    // A limit then undoes the deletion of the old key too.
    let options = BatchExecutionContext { is_transaction: true, ..BatchExecutionContext::default() };
    WriteRequest::batch(Vec::from_iter(condition), calls, options)
}

/// Returns the replies of a batch. `None`: its condition has failed.
fn replies_of(result: WriteResult, is_partial: bool) -> Result<Option<Vec<RedisReply>>, ImportStoreError> {
    if let WriteResult::Undone(why) = &result {
        Err(items_refused(why, is_partial))
    } else {
        Ok(result.into_call_replies())
    }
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
