//! Runs a request: its conditions, then its commands.

use std::borrow::Cow;
use std::ops::RangeInclusive;
use std::slice;

use smallvec::SmallVec;
use steadfast_codec::types::{Key, Revision, Slot};

use super::key::lease::revoke_lease_for_missed_update;
use super::run_call;
use super::string::increment::apply_increment;
use crate::context::CommandContext;
use crate::entry::LogCommand;
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::codec::untyped;
use crate::entry::namespace::NamespaceViolation;
use crate::entry::reply::{AbortReason, KeyCommandResult, VersionedValue, WriteResult};
use crate::entry::request::{
    Atomicity, BatchExecutionContext, Condition, KeyCommand, Predicate, UploadStep, WriteRequest,
};
use crate::entry::session::{self, SessionError};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::lookups::LookupKind;
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::undo::Savepoint;
use crate::keyspace::{AppliedKeyChanges, Keyspace, KeyspaceWriteView};
use crate::limit;
use crate::rules::Rule;

impl WriteRequest {
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let tested = self.conditions.iter().map(|condition| condition.key.as_bytes());
        let sessions = self.modifiers().needs_sessions().then(|| session::routing_key().as_bytes());
        let record = self.modifiers().idempotency.map(|_| self.record_key());
        tested.chain(self.all_commands().flat_map(KeyCommand::keys)).chain(sessions).chain(record)
    }

    /// Returns the lowest and highest slot of keys that must be written together. A pipeline has many such writes, of
    /// which `pick` chooses one. Only the first keys are looked at.
    pub fn slots_of_one_write(&self, pick: usize) -> Option<RangeInclusive<Slot>> {
        const KEYS_MAX: usize = 16;
        let commands = match self.batch_options() {
            // A pipeline with scripts may have transactions too.
            Some(batch) if !batch.is_transaction || batch.is_pipeline && !self.has_scripts() => {
                slice::from_ref(&self.commands[pick.checked_rem(self.commands.len())?])
            }
            Some(_) | None => &self.commands,
        };
        let mut slots = commands.iter().flat_map(KeyCommand::keys).take(KEYS_MAX).map(Slot::for_key_bytes);
        let first = slots.next()?;
        Some(slots.fold(first..=first, |range, slot| slot.min(*range.start())..=slot.max(*range.end())))
    }

    /// Returns the key whose shard has the request's idempotency record. It is not a watched key, since a repeat may
    /// watch others.
    pub fn record_key(&self) -> &[u8] {
        let tested = self.conditions.iter().filter(|_| self.batch_options().is_none()).map(|it| it.key.as_bytes());
        self.all_commands().flat_map(KeyCommand::keys).chain(tested).next().unwrap_or_default()
    }

    /// Returns the keys that the request names and may change.
    pub fn written_keys(&self) -> impl Iterator<Item = Key> {
        self.all_commands().filter(|command| command.is_write()).flat_map(KeyCommand::stored_keys)
    }

    /// Returns the slot that decides where the request runs. `None`: the request is for a shard as a whole.
    pub fn slot(&self) -> Option<Slot> {
        let slot = self.keys().next().map(Slot::for_key_bytes);
        slot.or_else(|| self.calls().find_map(RedisCall::slot)).or_else(|| Some(self.upload.as_ref()?.0.slot))
    }

    /// Whether a condition, or a command other than a Redis call, has a key of a kind that release 0.2 lacks.
    pub fn has_extended_key(&self) -> bool {
        let tested = self.conditions.iter().map(|condition| &condition.key);
        tested.chain(self.all_commands().filter_map(KeyCommand::key)).any(Key::is_extended)
    }

    /// Whether the request is a transaction with keys of several slots.
    pub fn is_transaction_across_slots(&self) -> bool {
        let mut slots = self.keys().map(Slot::for_key_bytes);
        matches!(self.mode, Atomicity::Transaction { .. })
            && slots.next().is_some_and(|first| slots.any(|slot| slot != first))
    }

    /// Whether the request contains scripts, and so must not be logged as it is.
    pub fn has_scripts(&self) -> bool {
        self.calls().any(|call| call.as_script().is_some())
            || matches!(self.upload_step(), Some(UploadStep::Commit { has_scripts: true }))
    }

    /// Whether only a coordinator runs the request, wherever its keys are. A replicator's changes must be undone whole if
    /// one fails, which a shard alone cannot do for a script or a flush.
    pub fn needs_coordinator(&self) -> bool {
        let is_hard_to_undo = |call: &RedisCall| call.as_script().is_some() || call.slot().is_none();
        self.modifiers().needs_coordinator()
            || self.modifiers().restore_attempt.is_some() && self.calls().any(is_hard_to_undo)
    }

    /// Whether the request is a batch of reads and read-only scripts that leaves no record, so that any run of it on a
    /// current copy of the data is its answer.
    pub fn can_run_on_views(&self) -> bool {
        let only_reads = |call: &RedisCall| call.as_script().map_or(!call.is_write(), |script| script.is_read_only);
        self.batch_options().is_some()
            && self.upload.is_none()
            && self.modifiers.is_none()
            && self.calls().all(only_reads)
    }

    /// Returns the failure of a batch that the call at `position` has undone by `why`. A kill names the script if there
    /// are several, so that a pipeline can send the others again.
    pub fn undone_at(&self, position: usize, why: &Failure) -> Failure {
        let names_script = *why == limit::KILLED && 1 < self.calls().filter(|call| call.as_script().is_some()).count();
        if names_script { limit::killed_at(position) } else { why.clone() }
    }

    /// Returns the keys that a transaction tests, and would have written in its other branch only. It revokes the miss
    /// leases of those that are missing, unless it names their revision, which may be an earlier holder's.
    pub(crate) fn keys_left_alone(&self, succeeded: bool) -> impl Iterator<Item = &Key> {
        let (tests, taken, skipped) = match &self.mode {
            Atomicity::Transaction { otherwise, .. } if succeeded => {
                (&self.conditions[..], &self.commands[..], &otherwise[..])
            }
            Atomicity::Transaction { otherwise, .. } => (&self.conditions[..], &otherwise[..], &self.commands[..]),
            Atomicity::Single | Atomicity::Batch(_) => Default::default(),
        };
        // A key that may be missing in the other branch too is not the reason why that was skipped.
        let needs_key = move |it: &&Condition| match it.predicate {
            Predicate::Absent => succeeded,
            Predicate::Present | Predicate::ValueIs(_) => !succeeded,
            Predicate::RevisionIs(_) | Predicate::Unchanged { .. } => false,
        };
        let writes = |branch: &[KeyCommand], key: &Key| branch.iter().any(|it| it.is_write() && it.key() == Some(key));
        let has_revision =
            move |key: &Key| tests.iter().any(|it| it.key == *key && matches!(it.predicate, Predicate::RevisionIs(_)));
        let tested = tests.iter().filter(needs_key).map(|it| &it.key);
        tested.filter(move |key| writes(skipped, key) && !writes(taken, key) && !has_revision(key))
    }

    /// Returns a request that revokes the miss lease of `key`, and changes nothing else. It succeeds if the key is missing.
    pub fn lease_revocation(key: &Key) -> Self {
        let is_missing = Condition { key: key.clone(), predicate: Predicate::Absent };
        Self::transaction(vec![is_missing], vec![KeyCommand::Delete(key.clone())], Vec::new(), 0)
    }

    pub(crate) fn fence_holds(&self, keyspace: &Keyspace) -> bool {
        self.modifiers().fences().all(|fence| keyspace.sessions.check_fence(fence).is_ok())
    }

    pub(crate) fn conditions_hold(&self, keyspace: &Keyspace) -> bool {
        self.conditions.iter().all(|condition| condition.holds(keyspace))
    }
}

impl LogCommand {
    /// Returns how many clients wait for the command.
    #[inline]
    pub fn client_count(&self) -> usize {
        1 + self.as_write_request().and_then(WriteRequest::batch_options).map_or(0, |it| usize::from(it.other_clients))
    }
}

impl BatchExecutionContext {
    /// Returns the failure in `output` if it undoes the whole batch, which has `calls` calls.
    pub(crate) fn undoing_failure<'a>(&self, output: &'a RedisReply, calls: usize) -> Option<&'a Failure> {
        limit::as_limit_failure(output).filter(|_| self.is_transaction || calls == 1 && output.is_too_large())
    }

    /// Returns the result of a batch that has these replies, or that a failure has undone.
    pub(crate) fn result(&self, outcome: Result<Vec<RedisReply>, Failure>) -> WriteResult {
        match outcome {
            Ok(outputs) => WriteResult::executed(outputs.into_iter().map(KeyCommandResult::Output)),
            // These are in no log: the leader acts on them itself.
            Err(why) if matches!(why.kind(), FailureKind::Slow | FailureKind::Locked) => WriteResult::Undone(why),
            Err(why) if !Rule::TypedUndoneResults.holds_in(self.release) => untyped::undone_as_reply(why, self),
            Err(why) => WriteResult::Undone(why),
        }
    }
}

impl KeyCommand {
    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.key().map(Key::as_bytes).into_iter().chain(self.as_call().into_iter().flat_map(RedisCall::keys))
    }

    pub(crate) fn first_sort_key(&self) -> Option<Cow<'_, [u8]>> {
        match self.as_call() {
            Some(call) => call.keys().next().map(|name| call.db.sort_key(name)),
            None => self.key().map(|key| key.sort_key().into()),
        }
    }

    pub(super) fn stored_keys(&self) -> impl Iterator<Item = Key> {
        self.key().cloned().into_iter().chain(self.as_call().into_iter().flat_map(RedisCall::stored_keys))
    }

    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Get(_) => false,
            Self::Put { .. } | Self::Delete(_) | Self::Increment(_) => true,
            Self::Call(call) => call.is_write(),
            Self::Session(command) => !command.operation.is_read_only(),
        }
    }
}

impl Condition {
    fn holds(&self, keyspace: &Keyspace) -> bool {
        let stored = || keyspace.get(&self.key);
        match &self.predicate {
            Predicate::Absent => stored().is_none(),
            Predicate::Present => stored().is_some(),
            Predicate::RevisionIs(revision) => keyspace.key_or_miss_lease_revision(&self.key) == Some(*revision),
            Predicate::ValueIs(value) => {
                let plain = stored().and_then(StoredKeyValue::as_string);
                plain.is_some_and(|plain| plain.value_bytes() == value.as_bytes())
            }
            Predicate::Unchanged { revision, since } => {
                stored().map_or(Revision(0), StoredKeyValue::revision) == *revision
                    && !since.is_some_and(|since| keyspace.has_changed_since(&self.key, since))
            }
        }
    }
}

/// Whether commands are a batch of a tool, which any failure undoes.
pub(crate) fn begins_with_checkpoint(commands: &[KeyCommand]) -> bool {
    commands.first().and_then(KeyCommand::as_call).is_some_and(RedisCall::sets_checkpoint)
}

/// Runs a request whose keys the shard owns. Its idempotency key is the caller's concern.
pub(crate) fn execute(
    request: &WriteRequest,
    keyspace: &mut Keyspace,
    changes: &mut AppliedKeyChanges,
) -> Result<WriteResult, NamespaceViolation> {
    // A replicator repeats another store's writes, for which no key has expired until that store says so.
    if request.modifiers().restore_attempt.is_some() && keyspace.is_following() && !keyspace.is_replaying_source() {
        return keyspace.as_source(|keyspace| execute(request, keyspace, changes));
    }

    // The fence and the conditions are checked in the step that writes, so no other write can come between.
    if !request.fence_holds(keyspace) {
        return Ok(WriteResult::refused(SessionError::Fenced));
    }
    let succeeded = request.conditions_hold(keyspace);
    let commands = match &request.mode {
        _ if succeeded => &request.commands[..],
        Atomicity::Transaction { otherwise, .. } => &otherwise[..],
        Atomicity::Single => {
            // One that names a revision may be from an earlier lease's holder, which must not harm a later one.
            if let [Condition { key, predicate: Predicate::Present }] = &request.conditions[..] {
                let context = CommandContext::for_atomicity_mode(&request.mode);
                revoke_lease_for_missed_update(&mut keyspace.begin_write(changes, context), key);
            }
            let stored = request.conditions.first().and_then(|it| keyspace.get(&it.key));
            return Ok(WriteResult::ConditionFailed { current: stored.map(StoredKeyValue::revision) });
        }
        Atomicity::Batch(_) => return Ok(WriteResult::ConditionFailed { current: None }),
    };
    let leased = revoke_leases_of_missed_updates(request, succeeded, keyspace, changes);

    // Only running the commands shows whether they exceed a namespace's limit. If they do, they are undone.
    let savepoint = keyspace.savepoint_for_limits(|| namespace_limited_keys(commands), changes);
    let result = run_commands(commands, &request.mode, succeeded, keyspace, changes);
    let result = keyspace.roll_back_if_over_limits(savepoint, changes).map(|()| result);
    if let Some(leased) = leased.filter(|_| !matches!(result, Ok(WriteResult::Executed { .. }))) {
        keyspace.roll_back_to(*leased, changes);
    }
    result
}

/// Revokes the miss leases of the missing keys that a transaction leaves alone. Returns what restores them.
fn revoke_leases_of_missed_updates(
    request: &WriteRequest,
    succeeded: bool,
    keyspace: &mut Keyspace,
    changes: &mut AppliedKeyChanges,
) -> Option<Box<Savepoint>> {
    let mut leased = None;
    for key in request.keys_left_alone(succeeded) {
        if keyspace.get(key).is_none() {
            leased.get_or_insert_with(|| Box::new(keyspace.savepoint(changes))).undo.save(keyspace, key);
            let context = CommandContext::for_atomicity_mode(&request.mode);
            revoke_lease_for_missed_update(&mut keyspace.begin_write(changes, context), key);
        }
    }
    leased
}

/// Returns the keys for which commands are checked together against the limits of namespaces. Calls are checked one by
/// one.
fn namespace_limited_keys(commands: &[KeyCommand]) -> Vec<Key> {
    match commands {
        [KeyCommand::Delete(_) | KeyCommand::Session(_)] => Vec::new(),
        _ => commands.iter().filter_map(KeyCommand::key).cloned().collect(),
    }
}

/// Runs commands in order. If one aborts the request, undoes those before it. `succeeded`: the conditions have held.
fn run_commands(
    commands: &[KeyCommand],
    mode: &Atomicity,
    succeeded: bool,
    keyspace: &mut Keyspace,
    changes: &mut AppliedKeyChanges,
) -> WriteResult {
    let aborts_at_limit = matches!(mode, Atomicity::Batch(options) if options.is_transaction);
    let may_abort = |command: &KeyCommand| match command {
        KeyCommand::Get(_) | KeyCommand::Increment(_) | KeyCommand::Session(_) => true,
        KeyCommand::Put { .. } | KeyCommand::Delete(_) => false,
        KeyCommand::Call(_) => aborts_at_limit,
    };
    // A command that fails has changed nothing, so only those before the last that may abort are ever undone.
    let undoable = commands.iter().rposition(may_abort).unwrap_or(0);
    let mut start = (0 < undoable).then(|| keyspace.savepoint(changes));

    let before = keyspace.revision();
    let mut context = CommandContext::for_atomicity_mode(mode);
    let mut results = SmallVec::with_capacity(commands.len());
    for (index, command) in commands.iter().enumerate() {
        if let Some(start) = start.as_mut().filter(|_| index < undoable && command.is_write()) {
            command.stored_keys().for_each(|key| start.undo.save(keyspace, &key));
        }

        // As in Redis, a call's failure is usually just its reply. It undoes a tool's batch, or one that exceeds a
        // limit.
        let aborted = match run_command(command, before, keyspace, changes, &mut context) {
            Ok(KeyCommandResult::Output(ref output))
                if let Atomicity::Batch(options) = mode
                    && let Some(why) = output.failure()
                    && (keyspace.is_replaying_source()
                        || begins_with_checkpoint(commands)
                        || options.undoing_failure(output, commands.len()).is_some()) =>
            {
                options.result(Err(why.clone()))
            }
            Ok(result) => {
                results.push(result);
                continue;
            }
            Err(reason) => {
                let index = u16::try_from(index).expect("the number of commands is bounded");
                WriteResult::Aborted { succeeded, index, reason }
            }
        };
        if let Some(start) = start {
            keyspace.roll_back_to(start, changes);
        }
        return aborted;
    }

    let changed = matches!(mode, Atomicity::Transaction { .. }) && before < keyspace.revision();
    WriteResult::Executed { succeeded, changed, results }
}

/// Runs one command and charges its reply to `context`. Commands other than calls share the revision after `before`.
fn run_command(
    command: &KeyCommand,
    before: Revision,
    keyspace: &mut Keyspace,
    changes: &mut AppliedKeyChanges,
    context: &mut CommandContext,
) -> Result<KeyCommandResult, AbortReason> {
    let room = context.reply_bytes_max;
    let edit = keyspace.begin_write(changes, *context).share_revision_if_advanced(before);
    let mut edit = edit.noting_reads_as(Some(LookupKind::Read));
    Ok(match command {
        KeyCommand::Get(key) => {
            let found = get_versioned_value(&edit, key)?;
            let bytes = found.as_ref().map_or(0, |found| found.value.as_bytes().len());
            context.reply_bytes_max = room.checked_sub(bytes).ok_or(AbortReason::ReadTooLarge)?;
            KeyCommandResult::Found(found)
        }
        KeyCommand::Put { key, value, ttl } => {
            let deadline = ttl.map(|ttl| edit.deadline_after(ttl)).or_else(|| edit.default_deadline(key));
            KeyCommandResult::Stored {
                created: !edit.set_event_name("SET").put_and_report_if_existed(key, value, deadline),
                deadline,
            }
        }
        KeyCommand::Delete(key) => KeyCommandResult::Deleted { existed: edit.set_event_name("DEL").remove(key) },
        KeyCommand::Increment(asked) => {
            KeyCommandResult::Incremented(apply_increment(edit.set_event_name("INCRBY"), asked)?)
        }
        KeyCommand::Session(command) => {
            KeyCommandResult::Session(keyspace.run_session_command(command, changes)?.into())
        }
        KeyCommand::Call(call) => {
            let output = run_call(call, keyspace, changes, *context);
            *context = context.for_next_call(context.bytes_left_after(&output));
            KeyCommandResult::Output(output)
        }
    })
}

fn get_versioned_value(edit: &KeyspaceWriteView<'_>, key: &Key) -> Result<Option<VersionedValue>, AbortReason> {
    let Some(stored) = edit.read(key) else { return Ok(None) };
    let value = stored.as_string().ok_or(AbortReason::WrongType)?.value();
    Ok(Some(VersionedValue { value, revision: stored.revision(), deadline: stored.deadline() }))
}
