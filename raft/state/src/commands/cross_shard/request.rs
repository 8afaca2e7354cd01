//! Runs a request across shards, with the results that [`crate::commands::request`] has on one.

use std::collections::BTreeMap;

use steadfast_codec::limits;
use steadfast_codec::types::Slot;

use super::keyspace::{CrossShardError, CrossShardKeyspace, CrossShardStepError, Interruption, TrafficBudget};
use super::workspace::PartWrite;
use crate::commands::request::begins_with_checkpoint;
use crate::commands::script::{ScriptKeyScope, ScriptRunnerFn, ScriptScratchKeyspace};
use crate::context::CommandContext;
use crate::entry::call::{RedisReply, ScriptTimeLimit};
use crate::entry::modifiers::IdempotencyRecord;
use crate::entry::namespace::NamespaceLimit;
use crate::entry::reply::{KeyCommandResult, WriteResult};
use crate::entry::request::{Atomicity, BatchExecutionContext, KeyCommand, WriteRequest};
use crate::failure::{Failure, FailureKind};
use crate::limit;

impl CrossShardKeyspace {
    /// Runs a request on top of the writes of the batch's earlier requests.
    pub fn run_request(
        &mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<WriteResult, CrossShardError> {
        let is_brief =
            request.has_scripts() && request.batch_options().is_some_and(|it| it.script_time == ScriptTimeLimit::Brief);
        self.budget = TrafficBudget {
            round_trips: if is_brief { limits::SCRIPT_BRIEF_ROUND_TRIPS_MAX } else { usize::MAX },
            copied_bytes: self.copied_bytes_max(CommandContext::for_atomicity_mode(&request.mode).value_bytes_max),
        };
        let savepoint = self.savepoint();
        self.is_replay = request.modifiers().restore_attempt.is_some();
        let result = self.run_pooling_shares(request, |shards| shards.run_idempotently(request, run));
        if result.is_err() || self.interruption.is_some() {
            self.roll_back_to(savepoint);
        }
        match (self.interruption.take(), result) {
            (None, Ok(result)) => Ok(result),
            (None, Err(CrossShardStepError::OverLimit(violation))) => Err(CrossShardError::OverLimit(violation)),
            (why, _) => Err(CrossShardError::Interrupted(why.unwrap_or(Interruption::WorkspaceLost))),
        }
    }

    /// Runs a request and records its result, unless its idempotency key says that the request has run before.
    fn run_idempotently(
        &mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<WriteResult, CrossShardStepError> {
        let Some(idempotency) = request.modifiers().idempotency else { return self.run_or_abort(request, run) };
        let slot = Slot::for_key_bytes(request.record_key());
        if let Some(result) = self.recorded_result(slot, idempotency)? {
            return Ok(result);
        }
        let (shard, written_before) = (self.owner_of_slot(slot), self.written_bytes());
        let result = self.run_or_abort(request, run)?;
        let (has_written, (revision, time)) = (written_before < self.written_bytes(), self.revision_and_time(shard));
        if let Some(record) =
            IdempotencyRecord::of(idempotency, request, &result, has_written, (revision, time, self.release()))
        {
            self.run_writes(shard, vec![PartWrite::Record(record)], usize::MAX)?;
        }
        Ok(result)
    }

    /// Runs a request with its modifiers, such as a fencing token or an owning session. A request that is aborted, also
    /// because its session or lock refuses it, leaves no writes.
    fn run_or_abort(
        &mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<WriteResult, CrossShardStepError> {
        let savepoint = self.savepoint();
        let mut ran = self.run_with_modifiers(request, run);
        if matches!(&ran, Err(CrossShardStepError::OverLimit(it)) if it.limit == NamespaceLimit::Quota)
            && request.modifiers().is_sequential
            && let [KeyCommand::Put { key: prefix, .. }] = &request.commands[..]
        {
            // The refused put has only used up a number. Its node borrows room for the shard of the prefix.
            ran = self.skip_numbers_of_other_shards(prefix).and_then(|()| self.run_with_modifiers(request, run));
        }
        let result = match ran {
            Err(CrossShardStepError::Session(error)) => WriteResult::refused(error),
            ran => ran?,
        };
        if matches!(result, WriteResult::Aborted { .. }) {
            self.roll_back_to(savepoint);
        }
        Ok(result)
    }

    fn run_with_modifiers(
        &mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<WriteResult, CrossShardStepError> {
        let modified = self.apply_modifiers_before(request)?;
        let result = self.run_conditions_and_commands(&modified.request, run)?;
        self.apply_modifiers_after(modified, result)
    }

    fn run_conditions_and_commands(
        &mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<WriteResult, CrossShardStepError> {
        if let [KeyCommand::Session(command)] = &request.commands[..] {
            return self.run_session_command(command);
        }
        match &request.mode {
            Atomicity::Single => self.run_single(request),
            Atomicity::Transaction { otherwise, read_bytes_max } => {
                let succeeded = self.conditions_hold(request)?;
                self.revoke_leases_of_missed_updates(request, succeeded)?;
                let commands = if succeeded { &request.commands[..] } else { otherwise };
                self.run_transaction(commands, succeeded, *read_bytes_max)
            }
            Atomicity::Batch(options) if self.is_replay || begins_with_checkpoint(&request.commands) => {
                Ok(options.result(self.replay_calls(request, options, run)))
            }
            Atomicity::Batch(options) => Ok(if self.conditions_hold(request)? {
                options.result(self.run_calls_or_undo(request, options, run))
            } else {
                WriteResult::ConditionFailed { current: None }
            }),
        }
    }

    /// Runs a single command on its key's shard. Only the request's modifiers, such as a fencing token, concern another
    /// shard.
    fn run_single(&mut self, request: &WriteRequest) -> Result<WriteResult, CrossShardStepError> {
        let shard = self.owner_of(request.keys().next().expect("it has a key"));
        let result = self.run_on_shard(shard, WriteRequest { modifiers: None, ..request.clone() })?;
        let WriteResult::Executed { results, .. } = result else { return Ok(result) };
        let (revision, log_time) = self.revision_and_time(shard);
        let of_shard =
            |result: KeyCommandResult| KeyCommandResult::OfShard { result: result.into(), revision, log_time };
        Ok(WriteResult::executed(results.into_iter().map(of_shard)))
    }

    fn conditions_hold(&mut self, request: &WriteRequest) -> Result<bool, CrossShardStepError> {
        for (shard, conditions) in self.group_by_shard(request.conditions.iter().cloned(), |it| it.key.as_bytes()) {
            let check = match request.batch_options() {
                Some(_) => {
                    let options = BatchExecutionContext { release: self.release(), ..BatchExecutionContext::default() };
                    WriteRequest::batch(conditions, [], options)
                }
                None => WriteRequest::transaction(conditions, Vec::new(), Vec::new(), 0),
            };
            if !self.check_on_shard(shard, check)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Deletes the missing keys that a transaction leaves alone. That revokes their miss leases, and changes nothing else.
    fn revoke_leases_of_missed_updates(&mut self, request: &WriteRequest, succeeded: bool) -> Result<(), Failure> {
        let revocation = |key| PartWrite::Request(WriteRequest::lease_revocation(key));
        for (shard, keys) in self.group_by_shard(request.keys_left_alone(succeeded), |key| key.as_bytes()) {
            self.run_writes(shard, keys.into_iter().map(revocation).collect(), usize::MAX)?;
        }
        Ok(())
    }

    /// Runs a transaction's commands shard by shard: each has one key, so no command depends on another shard's.
    fn run_transaction(
        &mut self,
        commands: &[KeyCommand],
        succeeded: bool,
        read_bytes_max: u32,
    ) -> Result<WriteResult, CrossShardStepError> {
        let mut by_shard = BTreeMap::<_, (Vec<u16>, Vec<_>)>::new();
        for (index, command) in (0..).zip(commands) {
            let key = command.key().expect("calls go in batches");
            let (indexes, commands) = by_shard.entry(self.owner_of(key.as_bytes())).or_default();
            indexes.push(index);
            commands.push(command.clone());
        }
        let (mut results, mut aborts, mut violations) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        let (mut left_bytes, written_before) = (read_bytes_max, self.written_bytes());
        for (shard, (indexes, commands)) in by_shard {
            match self.run_on_shard(shard, WriteRequest::transaction(Vec::new(), commands, Vec::new(), left_bytes)) {
                Ok(WriteResult::Executed { results: of_shard, .. }) => {
                    let (revision, log_time) = self.revision_and_time(shard);
                    for (index, result) in indexes.into_iter().zip(of_shard) {
                        if let KeyCommandResult::Found(Some(found)) = &result {
                            left_bytes -= u32::try_from(found.value.as_bytes().len()).expect("it was within the limit");
                        }
                        results.insert(index, KeyCommandResult::OfShard { result: result.into(), revision, log_time });
                    }
                }
                Ok(WriteResult::Aborted { index, reason, .. }) => {
                    aborts.insert(indexes[usize::from(index)], reason);
                }
                Ok(WriteResult::ConditionFailed { .. } | WriteResult::Undone(_)) => {
                    unreachable!("it has no conditions or calls")
                }
                Err(CrossShardStepError::OverLimit(violation)) => violations.push(violation),
                Err(error) => return Err(error),
            }
        }
        let changed = written_before < self.written_bytes();
        match (aborts.pop_first(), violations.pop()) {
            (Some((index, reason)), _) => Ok(WriteResult::Aborted { succeeded, index, reason }),
            (None, Some(violation)) => Err(CrossShardStepError::OverLimit(violation)),
            (None, None) => Ok(WriteResult::Executed { succeeded, changed, results: results.into_values().collect() }),
        }
    }

    /// Runs the calls of a replicator or a restore: all of them, or none if one fails.
    fn replay_calls(
        &mut self,
        request: &WriteRequest,
        options: &BatchExecutionContext,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<Vec<RedisReply>, Failure> {
        let savepoint = self.savepoint();
        let replies = self.run_calls_or_undo(request, options, run)?;
        let Some(why) = replies.iter().find_map(RedisReply::failure).cloned() else { return Ok(replies) };
        self.roll_back_to(savepoint);
        Err(why)
    }

    /// Runs a request's calls, scripts among them. After a failure of the whole request, none of its writes is left.
    fn run_calls_or_undo(
        &mut self,
        request: &WriteRequest,
        options: &BatchExecutionContext,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<Vec<RedisReply>, Failure> {
        if request.has_scripts() {
            let outcome = self.run_with_mirrors(request, |shards| {
                let mut scratch = ScriptScratchKeyspace::across_shards(shards.take(), options);
                let outcome = scratch.run_batch(request, options, |_| ScriptKeyScope::Everywhere, run);
                *shards = scratch.into_shards();
                outcome
            });
            if outcome.as_ref().is_err_and(|why| why.kind() == FailureKind::Slow) {
                self.interrupt(Interruption::SlowScript);
            }
            return outcome;
        }
        let savepoint = self.savepoint();
        self.run_calls(request, options).inspect_err(|_| self.roll_back_to(savepoint))
    }

    /// Runs a request's calls, none of which is a script. After an error, the caller must undo their writes.
    fn run_calls(
        &mut self,
        request: &WriteRequest,
        options: &BatchExecutionContext,
    ) -> Result<Vec<RedisReply>, Failure> {
        let calls: Vec<_> = request.calls().collect();
        let (mut context, mut outputs) = (CommandContext::from_batch(options), Vec::with_capacity(calls.len()));
        let copied_bytes = self.budget.copied_bytes;
        while let rest @ [next, ..] = &calls[outputs.len()..] {
            if !options.is_transaction {
                self.budget.copied_bytes = copied_bytes;
            }
            // Only a transaction can take back the calls after one whose reply is too large.
            let candidates = rest.iter().take_while(|call| options.is_transaction || call.reply_bytes_max() == 0);
            let side_by_side: Vec<_> =
                candidates.map_while(|call| Some((call.only_shard(|key| self.owner_of(key))?, *call))).collect();
            let replies = match side_by_side[..] {
                [] => vec![Some(self.run_call(next, context))],
                _ => self.run_side_by_side(&side_by_side, context)?,
            };
            for reply in replies {
                let mut reply = reply.unwrap_or_else(|| limit::REPLIES_TOO_LARGE.into());
                if options.is_transaction {
                    reply = context.reply_budget().check(reply).unwrap_or_else(RedisReply::from);
                }
                options.undoing_failure(&reply, calls.len()).cloned().map_or(Ok(()), Err)?;
                context = context.for_next_call(context.bytes_left_after(&reply));
                outputs.push(reply);
            }
        }
        Ok(outputs)
    }
}
