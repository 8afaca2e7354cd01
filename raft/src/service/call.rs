//! Operations called by name. Writes go through the log, reads do not.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use rand::RngExt as _;
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Key, KeyError, ReleaseVersion, Revision, ShardId, Slot};
use steadfast_state::commands;
use steadfast_state::commands::key::delete::DELPREFIX;
use steadfast_state::commands::key::exists::{DBSIZE, RANDOMKEY};
use steadfast_state::commands::key::sort;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::WriteResult;
use steadfast_state::entry::request::{BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::{AccessDenied, CommandPermission, RequiredAccess};
use tokio::time::Instant;

use crate::node::api::{ForwardingMode, ReadConsistency, RequestError, RequestRefusal, ShardResponse};
use crate::routing::read::ReadRequest;
use crate::routing::write::KeylessWriteRequest;
use crate::service::Node;
use crate::service::kv::LargeReply;
use crate::sys::runtime;

pub const CROSSSLOT: Failure =
    Failure::from_static(FailureKind::CrossSlot, "Keys in request don't hash to the same slot");

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeletePrefixResult {
    pub deleted: u64,
    /// Whether every shard had none left. If not, repeating the request continues.
    pub complete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DeletePrefixError {
    /// No step was applied.
    #[error("{0}")]
    NotApplied(RequestError),
    /// A step was applied, or may have been, whatever the error says about the last one (decision 3).
    #[error("{0}")]
    Interrupted(RequestError),
}

impl Node {
    /// Parses and validates a call from an operation's name and arguments.
    pub fn parse_call(&self, db: Database, name: &[u8], args: Vec<Bytes>) -> Result<RedisCall, Failure> {
        let unknown = || {
            let name = name.escape_ascii();
            Failure::from(format!("unknown command '{name}'"))
        };
        let (operation, _) = commands::CommandSpec::by_name(name).ok_or_else(unknown)?;
        self.validate_call(db, operation, args)
    }

    /// Validates a call from an operation's number and arguments.
    pub fn validate_call(&self, db: Database, operation: u16, args: Vec<Bytes>) -> Result<RedisCall, Failure> {
        let call = RedisCall { operation, db, args };
        // A new cluster has yet to record its release. The call waits for that, and is checked again.
        let release = Some(self.cluster_release()).filter(|release| *release != ReleaseVersion::FIRST);
        let release = release.unwrap_or(ReleaseVersion::LATEST);
        let request_limits = self.request_limits_at(release);
        let explain = |why: Failure| {
            if why.kind() == FailureKind::Limit { why.with_suffix(self.request_limits_hint()) } else { why }
        };
        let spec = commands::validate_call_within(&call, release, request_limits).map_err(explain)?;
        call.keys().try_for_each(|name| self.check_key_size(name))?;
        if let Some(args) = call.geosearchstore_args() {
            return self.parse_call(db, b"GEOSEARCHSTORE", args);
        }
        // Before it is measured: a script may be much longer than its name.
        let call = self.fcall_to_script(spec, self.cache_eval_or_expand_evalsha(call))?;
        let (bytes, bytes_max) = (call.encoded_bytes(), request_limits.request_bytes_max);
        if bytes_max < bytes {
            let why = format!("the command has {bytes} bytes, and request_bytes_max is {bytes_max}");
            return Err(explain(Failure::limit_exceeded(why)));
        }
        let Some(first) = call.slot().filter(|_| spec.keys != commands::KeySpec::NONE) else {
            return Err(format!("'{}' names no key", spec.name).into());
        };
        let is_apart = call.keys().skip(1).any(|key| Slot::for_key_bytes(key) != first);
        if (is_apart || spec.keys.has_sort_options) && !self.allows_cross_slot() {
            if spec.keys.has_sort_options {
                sort::check_patterns_stay_in_slot(&call.args, first)?;
            }
            if is_apart {
                return Err(CROSSSLOT.with_suffix(self.cross_slot_hint()));
            }
        }
        Ok(sort::to_sort_ro_unless_store(call))
    }

    /// Returns the call by which a transaction runs a command about all keys in its place among the others.
    pub fn keyspace_call(&self, db: Database, words: Vec<Bytes>) -> Result<RedisCall, Failure> {
        let why = if self.forwarding != ForwardingMode::Proxy {
            "it concerns all keys, which takes the port of --redis"
        } else if self.cluster_release() == ReleaseVersion::V0_2 {
            "that needs release 0.3 on all nodes"
        } else {
            let call = RedisCall::of(&commands::script::KEYSPACE, db, words);
            return commands::validate_call(&call, ReleaseVersion::LATEST).map(|_| call);
        };
        let name = words[0].to_ascii_lowercase();
        Err(format!("'{}' cannot be part of a transaction here: {why}; send it without MULTI", name.escape_ascii())
            .into())
    }

    pub fn check_key_size(&self, name: &[u8]) -> Result<(), KeyError> {
        if name.len() <= self.tuning().key_bytes_max {
            Ok(())
        } else {
            Err(KeyError::OverSetting { bytes: name.len() })
        }
    }

    /// Returns which shard should own each slot, as of now. None does while the map is not known.
    pub fn slot_to_shard_fn(&self) -> impl Fn(Slot) -> Option<ShardId> + use<> {
        let table = self.inner.ctx.routing_table();
        move |slot| table.shard_for_slot(slot)
    }

    /// Runs parsed calls atomically, leaving `calls` unchanged. If all are reads, `consistency` applies, and only the
    /// first may run, at least one: as many as fit into one response and could be read at one instant.
    pub async fn run_calls(
        &self,
        calls: &mut Vec<RedisCall>,
        consistency: ReadConsistency,
        deadline: Instant,
    ) -> Result<ShardResponse<Vec<RedisReply>>, RequestError> {
        if calls.iter().any(RedisCall::is_write) {
            return self.log_calls(calls, deadline).await;
        }
        self.inner.router.wait_for_redis_capable_release(deadline).await.map_err(RequestError::NotApplied)?;
        self.check_calls_supported(calls.iter())?;
        self.authorize(|rights| calls.iter().try_for_each(|call| rights.check_call(call)))?;
        self.wait_for_due_flush_to_read(consistency, deadline).await?;
        if self.spans_shards(calls.iter().flat_map(RedisCall::keys), calls.iter()) {
            if let Some(response) = Box::pin(self.read_across_shards(calls, consistency, deadline)).await? {
                return Ok(response);
            }
            // Several would share a limit on their replies.
            let count = calls.iter().take_while(|call| call.reply_bytes_max() == 0).count().max(1);
            return Box::pin(self.log_calls(&mut calls[..count].to_vec(), deadline)).await;
        }
        // Reads that exceed a frame cannot be forwarded. A replica here serves them, or else the log.
        let stays_here = self.forwarding == ForwardingMode::Proxy
            && limits::FRAME_BYTES_MAX / 2 < calls.iter().map(RedisCall::encoded_bytes).sum();
        let forwarding = if stays_here { ForwardingMode::Local } else { self.forwarding };
        let read = ReadRequest { query: std::mem::take(calls), consistency };
        let response = self.inner.router.route_and_serve_with_retries(&read, forwarding, deadline).await;
        *calls = read.query;
        if stays_here && matches!(response, Err(RequestError::Redirect(_))) {
            return Box::pin(self.log_calls(calls, deadline)).await;
        }
        response
    }

    pub(super) async fn log_calls(
        &self,
        calls: &mut Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<ShardResponse<Vec<RedisReply>>, RequestError> {
        let mut batch = WriteRequest::batch(Vec::new(), calls.drain(..), BatchExecutionContext::default());
        let response = self.write(&mut batch, deadline).await;
        calls.extend(batch.commands.into_iter().filter_map(KeyCommand::into_call));
        Ok(response?.map(|it| it.into_call_replies().expect("it has no conditions")))
    }

    /// Reads a key linearizably, and returns the condition that it stays as it is.
    pub async fn read_unchanged_condition(&self, key: Key, deadline: Instant) -> Result<Condition, RequestError> {
        let read = self.get(key.clone(), ReadConsistency::Linearizable, deadline).await?;
        let revision = read.body.map_or(Revision(0), |found| found.revision);
        let since = Some(read.header.applied);
        Ok(Condition { key, predicate: Predicate::Unchanged { revision, since } })
    }

    /// Runs calls as `EXEC` does: not at all if a watched key has changed, even if it was changed back. A limit
    /// [undoes](WriteResult::Undone) them all.
    pub async fn exec_transaction(
        &self,
        watched: Vec<Condition>,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<WriteResult, RequestError> {
        Ok(self.write(transaction_of(watched, calls), deadline).await?.body)
    }

    /// Does the same within the ordinary limit on replies, for a caller that can send the calls one by one instead.
    pub async fn run_calls_or_undo(
        &self,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<WriteResult, RequestError> {
        Ok(self.write_with(transaction_of(Vec::new(), calls), LargeReply::Refused, deadline).await?.body)
    }

    /// Returns the version of Redis that clients are told.
    pub fn redis_version(&self) -> &'static str {
        commands::redis_version(self.cluster_release())
    }

    /// Whether a limit undoes a whole transaction, which it does once all nodes run 0.3.
    pub fn exceeding_limit_aborts_txn(&self) -> bool {
        ReleaseVersion::V0_3 <= self.cluster_release()
    }

    /// Deletes the keys with `prefix` of one database, or else of all, in one commit. While a node still runs 0.2
    /// it takes many, until no key is left or the deadline is near.
    pub async fn delete_prefix(
        &self,
        db: Option<Database>,
        prefix: &Bytes,
        deadline: Instant,
    ) -> Result<DeletePrefixResult, DeletePrefixError> {
        let refuse = |refusal| DeletePrefixError::NotApplied(RequestError::NotApplied(refusal));
        self.inner.router.wait_for_redis_capable_release(deadline).await.map_err(refuse)?;
        self.check_db_supported(db.unwrap_or_default(), deadline).await.map_err(DeletePrefixError::NotApplied)?;
        let mut shards = self.destinations_for_all_keys().map_err(refuse)?;
        let mut sum = DeletePrefixResult { deleted: 0, complete: true };
        // A step that deletes no key may still revoke miss leases.
        let mut has_applied = false;
        // In rounds, so that a shard that is being written to does not keep the others from their turn.
        while !shards.is_empty() {
            // Report partial progress rather than a timeout.
            if 0 < sum.deleted && deadline <= Instant::now() + Duration::from_millis(500) {
                return Ok(DeletePrefixResult { complete: false, ..sum });
            }
            let step = async |shard| (shard, self.delete_prefix_step(shard, db, prefix, deadline).await);
            let mut failed = None;
            for (shard, step) in join_all(std::mem::take(&mut shards).into_iter().map(step)).await {
                match step {
                    Ok((deleted, more)) => {
                        has_applied = true;
                        sum.deleted += deleted;
                        shards.extend(more.then_some(shard));
                    }
                    Err(error) => {
                        has_applied |= matches!(error, RequestError::Unknown(_));
                        failed.get_or_insert(error);
                    }
                }
            }
            match failed {
                Some(error) if has_applied => return Err(DeletePrefixError::Interrupted(error)),
                Some(error) => return Err(DeletePrefixError::NotApplied(error)),
                None => {}
            }
        }
        Ok(sum)
    }

    /// Checks that the caller may `DEL` every key with `prefix`. The empty prefix is `FLUSHALL`,
    /// which roles allow separately from `DEL`: the protocol checks that command.
    pub fn authorize_delete_prefix(&self, db: Database, prefix: &[u8]) -> Result<(), AccessDenied> {
        if prefix.is_empty() {
            return self.authorize_all_keys(db, &DELPREFIX);
        }
        self.authorize(|rights| rights.in_db(db).check_access(&CommandPermission::DEL, [prefix])).map(drop)
    }

    /// Checks that the caller has the rights that `operation` needs on all keys.
    fn authorize_all_keys(&self, db: Database, operation: &commands::CommandSpec) -> Result<(), AccessDenied> {
        let need = if operation.is_write() { RequiredAccess::Write } else { RequiredAccess::Read };
        let denied = AccessDenied::Key(operation.name);
        self.authorize(|rights| rights.in_db(db).has_prefix_for(need, b"").then_some(()).ok_or(denied)).map(drop)
    }

    pub(super) fn prefix_deletion_calls(&self, db: Option<Database>, prefix: &Bytes) -> Vec<RedisCall> {
        let args = if ReleaseVersion::V0_3 <= self.cluster_release() {
            vec![prefix.clone(), limits::DELETED_WITH_EVENTS_MAX.to_string().into(), "ALL".into()]
        } else {
            vec![prefix.clone(), limits::DELETED_PER_ENTRY_MAX.to_string().into()]
        };
        let dbs = self.databases().filter(|it| db.is_none_or(|db| db == *it));
        dbs.map(|db| RedisCall::of(&DELPREFIX, db, args.clone())).collect()
    }

    async fn delete_prefix_step(
        &self,
        shard: ShardId,
        db: Option<Database>,
        prefix: &Bytes,
        deadline: Instant,
    ) -> Result<(u64, bool), RequestError> {
        self.databases()
            .filter(|it| db.is_none_or(|db| db == *it))
            .try_for_each(|db| self.authorize_delete_prefix(db, prefix))?;
        let calls = self.prefix_deletion_calls(db, prefix);
        let (mut sum, mut has_more) = (0, false);
        for output in self.run_on_shard(shard, calls, deadline).await? {
            let RedisReply::List(list) = &output else { unreachable!("it answers with a list") };
            for of_shard in list.chunks(2) {
                let [RedisReply::Integer(deleted), RedisReply::Integer(more)] = *of_shard else {
                    unreachable!("each shard answers with two numbers")
                };
                sum += u64::try_from(deleted).unwrap_or(0);
                has_more |= more != 0;
            }
        }
        Ok((sum, has_more))
    }

    /// Counts the keys of a database, those that have expired and are still to be removed included.
    pub async fn count_keys(&self, db: Database, deadline: Instant) -> Result<u64, RequestError> {
        self.check_db_supported(db, deadline).await?;
        self.inner.router.wait_for_redis_capable_release(deadline).await.map_err(RequestError::NotApplied)?;
        let shards = self.destinations_for_all_keys().map_err(RequestError::NotApplied)?;
        self.authorize_all_keys(db, &DBSIZE)?;
        let counts =
            shards.into_iter().map(|it| self.run_on_shard(it, vec![RedisCall::of(&DBSIZE, db, Vec::new())], deadline));
        let counts = try_join_all(counts).await?;
        let count = |output: &RedisReply| {
            let RedisReply::Integer(count) = output else { unreachable!("it answers with a number") };
            u64::try_from(*count).unwrap_or(0)
        };
        Ok(counts.iter().flatten().map(count).sum())
    }

    pub async fn random_key(&self, db: Database, deadline: Instant) -> Result<Option<Bytes>, RequestError> {
        self.check_db_supported(db, deadline).await?;
        self.inner.router.wait_for_redis_capable_release(deadline).await.map_err(RequestError::NotApplied)?;
        let mut shards = self.all_or_locally_led_shards().map_err(RequestError::NotApplied)?;
        self.authorize_all_keys(db, &RANDOMKEY)?;
        while !shards.is_empty() {
            let number = runtime::task_rng().random::<u64>();
            let at = usize::try_from(number % shards.len() as u64).expect("a few shards");
            let args = vec![number.cast_signed().to_string().into()];
            let shard = shards.swap_remove(at);
            let calls = vec![RedisCall::of(&RANDOMKEY, db, args)];
            if let Some(RedisReply::Bytes(key)) = self.run_on_shard(shard, calls, deadline).await?.pop() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Returns where calls about all keys go: to shard 0, which runs them on all others at one instant, if it may.
    fn destinations_for_all_keys(&self) -> Result<Vec<ShardId>, RequestRefusal> {
        let shards = self.all_or_locally_led_shards()?;
        Ok(if 1 < shards.len() && self.allows_cross_slot() { vec![ShardId::META] } else { shards })
    }

    /// Runs keyless calls atomically on one shard, or through shard 0 on all. It does not check permissions.
    async fn run_on_shard(
        &self,
        shard: ShardId,
        calls: Vec<RedisCall>,
        deadline: Instant,
    ) -> Result<Vec<RedisReply>, RequestError> {
        let request = WriteRequest::batch(Vec::new(), calls, self.new_batch_context());
        let response = if shard == ShardId::META {
            Box::pin(self.write_across_shards(&request, deadline)).await?
        } else {
            let request = KeylessWriteRequest { shard, request };
            Box::pin(self.inner.router.route_and_serve_with_retries(&request, self.forwarding, deadline)).await?
        };
        Ok(response.body.into_call_replies().expect("it has no conditions"))
    }
}

fn transaction_of(watched: Vec<Condition>, calls: Vec<RedisCall>) -> WriteRequest {
    WriteRequest::batch(watched, calls, BatchExecutionContext { is_transaction: true, ..Default::default() })
}
