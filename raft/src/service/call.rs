//! Operations called by name. Writes go through the log, reads do not.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use rand::RngExt as _;
use steadfast_codec::limits;
use steadfast_codec::types::{Key, Release, Revision, ShardId, Slot};
use steadfast_state::commands;
use steadfast_state::commands::key::delete::DELPREFIX;
use steadfast_state::commands::key::exists::{DBSIZE, RANDOMKEY};
use steadfast_state::commands::key::sort;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::request::{
    BatchOptions, Condition, KeyCommand, Predicate, WriteRequest,
};
use steadfast_state::failure::{Failure, FailureKind};
use steadfast_state::permissions::{Denied, Need, Permission};
use tokio::time::Instant;

use crate::node::api::{Consistency, RequestError, Route, ShardResponse};
use crate::routing::read::ReadRequest;
use crate::routing::write::KeylessRequest;
use crate::service::Node;
use crate::sys::runtime;

/// Redis's error for keys in different slots.
pub const CROSSSLOT: Failure =
    Failure::fixed(FailureKind::CrossSlot, "Keys in request don't hash to the same slot");

/// How many keys with a prefix were deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrefixDeleted {
    /// So many in all.
    pub deleted: u64,
    /// Whether none was left when each shard was last asked. If not, the same request goes on.
    pub complete: bool,
}

/// Why a deletion by prefix failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrefixError {
    /// No step was applied.
    #[error("{0}")]
    NotApplied(RequestError),
    /// A step was applied, or may have been, whatever the error says about the last one (D7).
    #[error("{0}")]
    Interrupted(RequestError),
}

impl Node {
    /// Parses and validates a call from an operation's name and arguments.
    pub fn parse(&self, name: &[u8], words: Vec<Bytes>) -> Result<Call, Failure> {
        let unknown = || {
            let name = name.escape_ascii();
            Failure::from(format!("unknown command '{name}'"))
        };
        let (operation, _) = commands::Operation::named(name).ok_or_else(unknown)?;
        self.call(operation, words)
    }

    /// Validates a call from an operation's number and arguments.
    pub fn call(&self, operation: u16, words: Vec<Bytes>) -> Result<Call, Failure> {
        let call = Call { operation, words };
        let spec = commands::check(&call, self.release())?;
        // Before it is measured: a script may be much longer than its name.
        let call = self.with_function(spec, self.inner.scripts.complete(call))?;
        let (bytes, bytes_max) = (call.bytes(), limits::TRANSACTION_BYTES_MAX);
        if bytes_max < bytes {
            let why = format!("the command has {bytes} bytes; one has at most {bytes_max}");
            return Err(Failure::limit(why));
        }
        let Some(first) = call.slot() else {
            return Err(format!("'{}' names no key", spec.name).into());
        };
        let is_apart = call.keys().skip(1).any(|key| Slot::of_bytes(key) != first);
        if (is_apart || spec.keys.sorts) && !self.keeps_keys_together() {
            if spec.keys.sorts {
                sort::check_patterns(&call.words, first)?;
            }
            if is_apart {
                return Err(CROSSSLOT);
            }
        }
        Ok(sort::reading(call))
    }

    /// Whether one shard has all keys, so that any can change atomically. False for clients that
    /// route by slot themselves.
    pub fn keeps_keys_together(&self) -> bool {
        self.route == Route::Proxy
            && self.inner.replicas.data_shards().is_ok_and(|shards| shards.len() == 1)
    }

    /// Returns which shard should own each slot, as of now. None does while the map is not known.
    pub fn slot_map(&self) -> impl Fn(Slot) -> Option<ShardId> + use<> {
        let table = self.inner.ctx.table();
        move |slot| table.shard_of(slot)
    }

    /// Runs parsed calls atomically on one shard, and leaves `calls` as it was. If all are reads,
    /// `consistency` applies, and as many are answered as fit into one answer, at least one.
    pub async fn run(
        &self,
        calls: &mut Vec<Call>,
        consistency: Consistency,
        deadline: Instant,
    ) -> Result<ShardResponse<Vec<Output>>, RequestError> {
        if calls.iter().any(Call::writes) {
            let mut batch =
                WriteRequest::batch(Vec::new(), calls.drain(..), BatchOptions::default());
            let response = self.write(&mut batch, deadline).await;
            calls.extend(batch.commands.into_iter().filter_map(KeyCommand::into_call));
            return Ok(response?.map(|it| it.into_outputs().expect("it has no conditions")));
        }
        self.inner.router.knows_operations(deadline).await.map_err(RequestError::NotApplied)?;
        self.permit(|rights| calls.iter().try_for_each(|call| rights.check_call(call)))?;
        let read = ReadRequest { query: std::mem::take(calls), consistency };
        let response = self.inner.router.serve(&read, self.route, deadline).await;
        *calls = read.query;
        response
    }

    /// Reads a key linearizably, and returns the condition that it stays as it is.
    pub async fn watch_key(&self, key: Key, deadline: Instant) -> Result<Condition, RequestError> {
        let read = self.get(key.clone(), Consistency::Linearizable, deadline).await?;
        let revision = read.body.map_or(Revision(0), |found| found.revision);
        let since = Some(read.header.applied);
        Ok(Condition { key, predicate: Predicate::Unchanged { revision, since } })
    }

    /// Runs calls of one shard as `EXEC` does. `None`: a watched key has changed, even if it was changed back.
    /// If a limit undid them, there is one reply for all: see [`limit::aborted`].
    pub async fn transact(
        &self,
        watched: Vec<Condition>,
        calls: Vec<Call>,
        deadline: Instant,
    ) -> Result<Option<Vec<Output>>, RequestError> {
        let options = BatchOptions { is_transaction: true, ..BatchOptions::default() };
        let mut batch = WriteRequest::batch(watched, calls, options);
        Ok(self.write(&mut batch, deadline).await?.body.into_outputs())
    }

    /// Whether a limit undoes a whole transaction, which it does once all nodes run 0.3.
    pub fn aborts_transactions(&self) -> bool {
        Release::V0_3 <= self.release()
    }

    /// Deletes the keys with `prefix`, in one step on each shard. While a node still runs 0.2 it takes many, until no key
    /// is left or the deadline is near.
    pub async fn delete_prefix(
        &self,
        prefix: &Bytes,
        deadline: Instant,
    ) -> Result<PrefixDeleted, PrefixError> {
        let refuse = |refusal| PrefixError::NotApplied(RequestError::NotApplied(refusal));
        self.inner.router.knows_operations(deadline).await.map_err(refuse)?;
        let mut shards = self.asked_shards().map_err(refuse)?;
        let mut sum = PrefixDeleted { deleted: 0, complete: true };
        // A step that deletes no key may still revoke miss leases.
        let mut has_applied = false;
        // In rounds, so that a shard that is being written to does not keep the others from their turn.
        while !shards.is_empty() {
            // Report partial progress rather than a timeout.
            if 0 < sum.deleted && deadline <= Instant::now() + Duration::from_millis(500) {
                return Ok(PrefixDeleted { complete: false, ..sum });
            }
            let step = async |shard| (shard, self.delete_some(shard, prefix, deadline).await);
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
                Some(error) if has_applied => return Err(PrefixError::Interrupted(error)),
                Some(error) => return Err(PrefixError::NotApplied(error)),
                None => {}
            }
        }
        Ok(sum)
    }

    /// Checks that the caller may `DEL` every key with `prefix`. The empty prefix is `FLUSHALL`,
    /// which roles allow separately from `DEL`: the protocol checks that command.
    pub fn permit_delete_prefix(&self, prefix: &[u8]) -> Result<(), Denied> {
        if prefix.is_empty() {
            return self.permit_all_keys(&DELPREFIX);
        }
        self.permit(|rights| rights.check(&Permission::DEL, [prefix])).map(drop)
    }

    /// Checks that the caller has the rights that `operation` needs on all keys.
    fn permit_all_keys(&self, operation: &commands::Operation) -> Result<(), Denied> {
        let need = if operation.writes() { Need::Write } else { Need::Read };
        let denied = Denied::Key(operation.name);
        self.permit(|rights| rights.covers(need, b"").then_some(()).ok_or(denied)).map(drop)
    }

    async fn delete_some(
        &self,
        shard: ShardId,
        prefix: &Bytes,
        deadline: Instant,
    ) -> Result<(u64, bool), RequestError> {
        self.permit_delete_prefix(prefix)?;
        let words = if Release::V0_3 <= self.release() {
            vec![prefix.clone(), limits::DELETED_WITH_EVENTS_MAX.to_string().into(), "ALL".into()]
        } else {
            vec![prefix.clone(), limits::DELETED_PER_ENTRY_MAX.to_string().into()]
        };
        let output = self.run_at(shard, &DELPREFIX, words, deadline).await?;
        let Output::List(list) = &output else { unreachable!("it answers with a list") };
        match list[..] {
            [Output::Integer(deleted), Output::Integer(more)] => {
                Ok((u64::try_from(deleted).unwrap_or(0), more != 0))
            }
            _ => unreachable!("it answers with two numbers"),
        }
    }

    /// Counts the keys of all shards, those that have expired and are still to be removed included.
    pub async fn count_keys(&self, deadline: Instant) -> Result<u64, RequestError> {
        self.inner.router.knows_operations(deadline).await.map_err(RequestError::NotApplied)?;
        let shards = self.asked_shards().map_err(RequestError::NotApplied)?;
        self.permit_all_keys(&DBSIZE)?;
        let counts = shards.into_iter().map(|it| self.run_at(it, &DBSIZE, Vec::new(), deadline));
        let counts = try_join_all(counts).await?;
        let count = |output: &Output| {
            let Output::Integer(count) = output else { unreachable!("it answers with a number") };
            u64::try_from(*count).unwrap_or(0)
        };
        Ok(counts.iter().map(count).sum())
    }

    /// Returns some key, if there is one.
    pub async fn any_key(&self, deadline: Instant) -> Result<Option<Bytes>, RequestError> {
        self.inner.router.knows_operations(deadline).await.map_err(RequestError::NotApplied)?;
        let mut shards = self.asked_shards().map_err(RequestError::NotApplied)?;
        self.permit_all_keys(&RANDOMKEY)?;
        while !shards.is_empty() {
            let number = runtime::random().random::<u64>();
            let at = usize::try_from(number % shards.len() as u64).expect("a few shards");
            let words = vec![number.cast_signed().to_string().into()];
            let shard = shards.swap_remove(at);
            if let Output::Bytes(key) = self.run_at(shard, &RANDOMKEY, words, deadline).await? {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Runs a keyless operation on one shard. It does not check permissions.
    async fn run_at(
        &self,
        shard: ShardId,
        operation: &commands::Operation,
        words: Vec<Bytes>,
        deadline: Instant,
    ) -> Result<Output, RequestError> {
        let (operation, _) =
            commands::Operation::named(operation.name.as_bytes()).expect("it is listed");
        let calls = [Call { operation, words }];
        let request = WriteRequest::batch(Vec::new(), calls, self.batch_options());
        let request = KeylessRequest { shard, request };
        let response = Box::pin(self.inner.router.serve(&request, self.route, deadline)).await?;
        let answered = response.body.into_outputs().and_then(|mut outputs| outputs.pop());
        Ok(answered.expect("one call has one answer"))
    }
}
