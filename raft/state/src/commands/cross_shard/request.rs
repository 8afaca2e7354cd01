//! Runs a request across shards, with the results that [`crate::commands::request`] has on one.

use std::collections::BTreeMap;

use steadfast_codec::limits;
use steadfast_codec::types::Slot;

use super::keyspace::{CrossShardKeyspace, Interruption, RequestBudget};
use super::stage::StagedWrite;
use crate::commands::check_reply_size;
use crate::commands::script::{ScriptKeyScope, ScriptRunnerFn, ScriptScratchKeyspace};
use crate::context::CommandLimitsAndSeed;
use crate::entry::call::{RedisReply, ScriptTimeLimit};
use crate::entry::modifiers::IdempotencyRecord;
use crate::entry::namespace::NamespaceViolation;
use crate::entry::reply::{KeyCommandResult, WriteResult};
use crate::entry::request::{BatchExecutionContext, KeyCommand, SingleTxnOrBatchMode, WriteRequest};
use crate::failure::{Failure, FailureKind};
use crate::limit;

/// What a request comes to, if its shards could be reached.
type RequestResult = Result<WriteResult, NamespaceViolation>;

impl CrossShardKeyspace {
    /// Runs a request after those before it. One that is interrupted, or exceeds a limit, leaves no writes.
    pub fn run_request(
        mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> (Self, Result<RequestResult, Interruption>) {
        let is_brief =
            request.has_scripts() && request.batch_options().is_some_and(|it| it.script_time == ScriptTimeLimit::Brief);
        self.budget = RequestBudget {
            round_trips: if is_brief { limits::SCRIPT_BRIEF_ROUND_TRIPS_MAX } else { usize::MAX },
            copied_bytes: 2 * CommandLimitsAndSeed::for_atomicity_mode(&request.mode).value_bytes_max as u64,
        };
        let savepoint = self.savepoint();
        let result;
        (self, result) = self.run_once(request, run);
        if !matches!(result, Ok(Ok(_))) || self.interruption.is_some() {
            self.roll_back_to(savepoint);
        }
        let result = match self.interruption.take() {
            Some(why) => Err(why),
            None => result.or(Err(Interruption::StageLost)),
        };
        (self, result)
    }

    /// Runs a request, unless its idempotency key says that it has run.
    fn run_once(
        mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> (Self, Result<RequestResult, Failure>) {
        let Some(idempotency) = request.modifiers().idempotency else { return self.run_or_undo(request, run) };
        let slot = Slot::for_key_bytes(request.record_key());
        match self.find_record(slot, idempotency) {
            Ok(Ok(None)) => {}
            Ok(Ok(Some(record))) => return (self, Ok(Ok(record.result()))),
            Ok(Err(error)) => return (self, Ok(Ok(WriteResult::refused(error)))),
            Err(why) => return (self, Err(why)),
        }
        let (shard, written_before) = (self.owner_of_slot(slot), self.written_bytes());
        let mut ran;
        (self, ran) = self.run_or_undo(request, run);
        let has_written = written_before < self.written_bytes();
        if let Ok(Ok(result)) = &ran
            && let Some(record) = IdempotencyRecord::of(request, result, has_written, self.revision_and_time(shard))
        {
            ran = self.run_writes(shard, vec![StagedWrite::Record(record)], usize::MAX).and(ran);
        }
        (self, ran)
    }

    /// Runs a request. If it is aborted, it leaves no writes.
    fn run_or_undo(
        mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> (Self, Result<RequestResult, Failure>) {
        let savepoint = self.savepoint();
        let result;
        (self, result) = match self.apply_modifiers_before(request) {
            Ok(Ok(modified)) => {
                let (mut shards, result) = self.run_conditions_and_commands(&modified.request, run);
                let result = match result {
                    Ok(Ok(result)) => shards.apply_modifiers_after(modified, result).map(Ok),
                    failed => failed,
                };
                (shards, result)
            }
            Ok(Err(error)) => (self, Ok(Ok(WriteResult::refused(error)))),
            Err(why) => (self, Err(why)),
        };
        if matches!(result, Ok(Ok(WriteResult::Aborted { .. }))) {
            self.roll_back_to(savepoint);
        }
        (self, result)
    }

    fn run_conditions_and_commands(
        mut self,
        request: &WriteRequest,
        run: &mut ScriptRunnerFn<'_>,
    ) -> (Self, Result<RequestResult, Failure>) {
        if let [KeyCommand::Session(command)] = &request.commands[..] {
            let result = self.run_session_command(command).map(Ok);
            return (self, result);
        }
        if request.mode == SingleTxnOrBatchMode::Single {
            let result = self.run_single(request);
            return (self, result);
        }
        let result = match (self.conditions_hold(request), &request.mode) {
            (Err(why), _) => Err(why),
            (Ok(succeeded), SingleTxnOrBatchMode::Transaction { otherwise, read_bytes_max }) => {
                let commands = if succeeded { &request.commands[..] } else { otherwise };
                self.run_transaction(commands, succeeded, *read_bytes_max)
            }
            (Ok(false), _) => Ok(Ok(WriteResult::ConditionFailed { current: None })),
            (Ok(true), SingleTxnOrBatchMode::Single) => unreachable!("it runs whole on its shard"),
            (Ok(true), SingleTxnOrBatchMode::Batch(options)) => {
                let outcome;
                (self, outcome) = self.run_batch(request, options, run);
                Ok(Ok(options.result(outcome)))
            }
        };
        (self, result)
    }

    /// Runs a single command, whose modifiers are all that concerns another shard.
    fn run_single(&mut self, request: &WriteRequest) -> Result<RequestResult, Failure> {
        let shard = self.owner_of(request.keys().next().expect("it has a key"));
        let result = self.run_part(shard, WriteRequest { modifiers: None, ..request.clone() })?;
        let Ok(WriteResult::Executed { results, .. }) = result else { return Ok(result) };
        let (revision, log_time) = self.revision_and_time(shard);
        let of_shard =
            |result: KeyCommandResult| KeyCommandResult::OfShard { result: result.into(), revision, log_time };
        Ok(Ok(WriteResult::executed(results.into_iter().map(of_shard))))
    }

    fn conditions_hold(&mut self, request: &WriteRequest) -> Result<bool, Failure> {
        for (shard, conditions) in self.group_by_shard(request.conditions.iter().cloned(), |it| it.key.as_bytes()) {
            let check = match request.batch_options() {
                Some(_) => {
                    let options = BatchExecutionContext { release: self.release(), ..BatchExecutionContext::default() };
                    WriteRequest::batch(conditions, [], options)
                }
                None => WriteRequest::transaction(conditions, Vec::new(), Vec::new(), 0),
            };
            if !matches!(self.run_part(shard, check)?, Ok(WriteResult::Executed { succeeded: true, .. })) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Each command has one key, so those of different shards do not depend on each other.
    fn run_transaction(
        &mut self,
        commands: &[KeyCommand],
        succeeded: bool,
        read_bytes_max: u32,
    ) -> Result<RequestResult, Failure> {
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
            match self.run_part(shard, WriteRequest::transaction(Vec::new(), commands, Vec::new(), left_bytes))? {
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
                Err(violation) => violations.push(violation),
            }
        }
        let changed = written_before < self.written_bytes();
        Ok(match (aborts.pop_first(), violations.pop()) {
            (Some((index, reason)), _) => Ok(WriteResult::Aborted { succeeded, index, reason }),
            (None, Some(violation)) => Err(violation),
            (None, None) => Ok(WriteResult::Executed { succeeded, changed, results: results.into_values().collect() }),
        })
    }

    fn run_batch(
        mut self,
        batch: &WriteRequest,
        options: &BatchExecutionContext,
        run: &mut ScriptRunnerFn<'_>,
    ) -> (Self, Result<Vec<RedisReply>, Failure>) {
        if batch.has_scripts() {
            let mut stage = ScriptScratchKeyspace::across_shards(self, options);
            let outcome = stage.run_batch(batch, options, |_| ScriptKeyScope::Everywhere, run);
            let mut shards = stage.into_shards();
            if outcome.as_ref().is_err_and(|why| why.kind() == FailureKind::Slow) {
                shards.interrupt(Interruption::NeedsFullRun);
            }
            return (shards, outcome);
        }
        let savepoint = self.savepoint();
        let outcome = self.run_calls(batch, options).inspect_err(|_| self.roll_back_to(savepoint));
        (self, outcome)
    }

    /// Runs a batch without scripts. After an error it must be undone.
    fn run_calls(&mut self, batch: &WriteRequest, options: &BatchExecutionContext) -> Result<Vec<RedisReply>, Failure> {
        let calls: Vec<_> = batch.calls().collect();
        let (mut context, mut outputs) = (CommandLimitsAndSeed::from_batch(options), Vec::with_capacity(calls.len()));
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
                    reply = check_reply_size(reply, context.reply_bytes_max).unwrap_or_else(RedisReply::from);
                }
                options.undoing_failure(&reply, calls.len()).cloned().map_or(Ok(()), Err)?;
                context = context.for_next_call(context.reply_bytes_max.saturating_sub(reply.approx_bytes()));
                outputs.push(reply);
            }
        }
        Ok(outputs)
    }
}
