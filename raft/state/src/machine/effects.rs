//! Effects replication: scripts run before their entry is logged, on a copy of the leader's state, which nothing
//! else can change meanwhile.
//!
//! ```text
//!   entry        SET a 1 | EVAL "..." 1 k | GETDEL b
//!                   |           |
//!   copy         applied     run, its writes noted
//!                               |
//!   into the log SET a 1 | INCR k, EXPIRE k 60 | GETDEL b        every replica applies this, as any entry
//! ```
//!
//! The client gets the script's result once the entry is applied. It must be applied to exactly the state that was
//! copied: `steadfast_raft::replica::write::propose` ensures that, and [`ScriptResultAndRevision::substitute_result_in`] verifies
//! it.

use steadfast_codec::limits;
use steadfast_codec::types::{Revision, Slot};

use super::ShardStateMachine;
use crate::commands::check_reply_size;
use crate::commands::script::{NEEDS_FULL_RUN, ScriptKeyScope, ScriptRunnerFn, ScriptScratchKeyspace};
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::eviction::EVICTION_BYTES;
use crate::entry::reply::{KeyCommandResult, LogCommandReply, LogCommandResult, WriteResult};
use crate::entry::request::{BatchExecutionContext, WriteRequest};
use crate::entry::{LogCommand, TimestampedLogCommands, codec};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::AppliedKeyChanges;
use crate::limit;

#[derive(Debug)]
pub struct EntryWithScriptsResolved {
    /// The entry as it goes into the log.
    pub entry: TimestampedLogCommands,
    /// For each command that had scripts, the reply to its client.
    pub script_replies: Vec<Option<ScriptResultAndRevision>>,
    /// The trailing commands that did not fit in the entry. The first always fits.
    pub overflow: Vec<LogCommand>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptResultAndRevision {
    result: LogCommandResult,
    applied: Revision,
}

impl ScriptResultAndRevision {
    pub fn write_result(&self) -> Option<&WriteResult> {
        if let LogCommandResult::Write(result) = &self.result { Some(result) } else { None }
    }

    pub fn call_replies(&self) -> impl Iterator<Item = &RedisReply> {
        self.write_result().into_iter().flat_map(WriteResult::call_replies)
    }

    /// Merges the script's result into the state's reply.
    ///
    /// # Panics
    ///
    /// If the entry was applied to another state than the scripts ran on.
    pub fn substitute_result_in(self, reply: &LogCommandReply) -> LogCommandReply {
        assert_eq!(reply.applied, self.applied, "a script ran on another state than its entry met");
        LogCommandReply { result: self.result, ..*reply }
    }
}

impl LogCommand {
    /// Whether it contains scripts, and so must not be logged as it is.
    pub fn has_scripts(&self) -> bool {
        self.as_write_request().is_some_and(WriteRequest::has_scripts)
    }
}

impl ShardStateMachine {
    /// Runs the scripts of an entry on this copy of the state, and replaces them with their writes.
    pub fn expand_scripts_into_writes(
        &mut self,
        entry: TimestampedLogCommands,
        run: &mut ScriptRunnerFn<'_>,
    ) -> EntryWithScriptsResolved {
        let TimestampedLogCommands { stamp, expired_max, eviction, commands } = entry;
        let mut changes = AppliedKeyChanges::default();
        self.keyspace.advance_time_and_expire_keys(stamp, expired_max, &mut changes);
        let mut scripts = commands.iter().filter(|command| command.has_scripts()).count();
        let (mut done, mut script_replies) = (Vec::with_capacity(commands.len()), Vec::new());
        let mut bytes = codec::ENTRY_HEADER_BYTES + EVICTION_BYTES;
        let mut commands = commands.into_iter();
        while let Some(command) = commands.next() {
            let (mut instead, mut reply) = (None, None);
            if let LogCommand::Write(batch) = &command
                && let Some(options) = batch.batch_options()
                && batch.has_scripts()
            {
                scripts -= 1;
                let (calls, result) = self.run_script_batch_into_writes(batch, options, run);
                instead = Some(calls);
                reply = Some(ScriptResultAndRevision { result, applied: self.revision() });
            } else if 0 < scripts {
                // Later commands see its effects.
                self.apply_command(&command, &mut changes);
            }
            bytes += codec::command_encoded_len(instead.as_ref().unwrap_or(&command));
            if limits::ENTRY_BYTES_MAX < bytes && !done.is_empty() {
                let overflow = [command].into_iter().chain(commands).collect();
                return EntryWithScriptsResolved {
                    entry: TimestampedLogCommands { stamp, expired_max, eviction, commands: done },
                    script_replies,
                    overflow,
                };
            }
            done.push(instead.unwrap_or(command));
            script_replies.push(reply);
        }
        EntryWithScriptsResolved {
            entry: TimestampedLogCommands { stamp, expired_max, eviction, commands: done },
            script_replies,
            overflow: Vec::new(),
        }
    }

    /// Runs a batch that contains scripts. Returns an equivalent command without scripts.
    fn run_script_batch_into_writes(
        &mut self,
        batch: &WriteRequest,
        options: &BatchExecutionContext,
        run: &mut ScriptRunnerFn<'_>,
    ) -> (LogCommand, LogCommandResult) {
        let instead = |calls: Vec<RedisCall>| {
            let output_bytes_max = u32::try_from(limits::SCRIPT_REPLIES_BYTES_MAX).expect("some MiB");
            let BatchExecutionContext { release, visits_max, seed, .. } = *options;
            let options = BatchExecutionContext { release, output_bytes_max, visits_max, seed, ..Default::default() };
            LogCommand::Write(WriteRequest::batch(Vec::new(), calls, options))
        };
        self.keyspace.upgrade_release(options.release);
        if !self.owns_keys(batch.keys()) {
            return (instead(Vec::new()), LogCommandResult::WrongShard { epoch: self.epoch });
        }
        if !batch.conditions_hold(&self.keyspace) {
            let refused = WriteResult::ConditionFailed { current: None };
            return (instead(Vec::new()), LogCommandResult::Write(refused));
        }
        let mut stage = ScriptScratchKeyspace::new(std::mem::take(&mut self.keyspace), options);
        let mut outputs = Vec::with_capacity(batch.commands.len());
        let whole = stage.run_atomically(|stage| {
            let mut room = usize::try_from(options.output_bytes_max).unwrap_or(usize::MAX);
            for (at, call) in batch.calls().enumerate() {
                let output = match options.script_time.trial_run_failure_of_call(at) {
                    Some(why) => why.clone().into(),
                    None => {
                        stage.run_atomically(|stage| check_reply_size(self.run_staged_call(call, stage, run)?, room))
                    }
                };
                if stage.has_brief_time_limit() && output.failed_with(FailureKind::Slow) {
                    return Err(NEEDS_FULL_RUN);
                }
                if let Some(why) = limit::abort_error_for(&output).filter(|_| options.is_transaction) {
                    return Err(why);
                }
                room = room.saturating_sub(output.approx_bytes());
                outputs.push(output);
            }
            Ok(RedisReply::Done)
        });
        let outputs = if whole == RedisReply::Done { outputs } else { vec![whole] };
        let (keyspace, calls) = stage.into_keyspace_and_writes();
        self.keyspace = keyspace;
        let result = WriteResult::executed(outputs.into_iter().map(KeyCommandResult::Output));
        (instead(calls), LogCommandResult::Write(result))
    }

    fn run_staged_call(
        &self,
        call: &RedisCall,
        stage: &mut ScriptScratchKeyspace,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<RedisReply, Failure> {
        let Some(script) = call.as_script() else { return Ok(stage.execute_and_record(call)) };
        let reply = stage.run_script(&script, self.key_scope(call), run)?;
        Ok(stage.attach_published_messages(reply))
    }

    fn key_scope(&self, call: &RedisCall) -> ScriptKeyScope {
        let all = [0, Slot::COUNT - 1].map(Slot::new);
        match (&self.slots[..], call.keys().next()) {
            ([slots], _) if [Some(*slots.start()), Some(*slots.end())] == all => ScriptKeyScope::Everywhere,
            (_, Some(key)) => ScriptKeyScope::Slot(Slot::for_key_bytes(key)),
            (_, None) => ScriptKeyScope::Nowhere,
        }
    }
}
