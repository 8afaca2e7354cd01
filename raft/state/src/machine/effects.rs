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
//! copied: [`steadfast_raft::replica::write::propose`] ensures that, and [`ScriptReply::check`] verifies it.

use steadfast_codec::limits;
use steadfast_codec::types::{Revision, Slot};

use super::State;
use crate::commands::fit;
use crate::commands::script::{Interpreter, KeyScope, SLOW, Stage};
use crate::entry::call::{Call, Output};
use crate::entry::eviction::EVICTION_BYTES;
use crate::entry::reply::{CommandResult, KeyResult, Reply, WriteResult};
use crate::entry::request::{BatchOptions, WriteRequest};
use crate::entry::{Command, Entry, codec};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::Changes;
use crate::limit;

/// The result of running an entry's scripts.
#[derive(Debug)]
pub struct Effects {
    /// The entry as it goes into the log.
    pub entry: Entry,
    /// For each command that had scripts, the reply to its client.
    pub script_replies: Vec<Option<ScriptReply>>,
    /// The trailing commands that did not fit in the entry. The first always fits.
    pub rest: Vec<Command>,
}

/// The reply to a script's client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptReply {
    result: CommandResult,
    applied: Revision,
}

impl ScriptReply {
    /// Returns the replies of the calls, if they ran.
    pub fn outputs(&self) -> impl Iterator<Item = &Output> {
        let result =
            if let CommandResult::Write(result) = &self.result { Some(result) } else { None };
        result.into_iter().flat_map(WriteResult::outputs)
    }

    /// Merges the script's result into the state's reply.
    ///
    /// # Panics
    ///
    /// If the entry was applied to another state than the scripts ran on.
    pub fn check(self, reply: &Reply) -> Reply {
        assert_eq!(reply.applied, self.applied, "a script ran on another state than its entry met");
        Reply { result: self.result, ..*reply }
    }
}

impl Command {
    /// Whether it contains scripts, and so must not be logged as it is.
    pub fn has_scripts(&self) -> bool {
        self.request().is_some_and(WriteRequest::has_scripts)
    }
}

impl State {
    /// Runs the scripts of an entry on this copy of the state, and replaces them with their writes.
    pub fn run_scripts(&mut self, entry: Entry, run: &mut Interpreter<'_>) -> Effects {
        let Entry { stamp, expired_max, eviction, commands } = entry;
        let mut changes = Changes::default();
        self.keyspace.pass(stamp, expired_max, &mut changes);
        let mut scripts = commands.iter().filter(|command| command.has_scripts()).count();
        let (mut done, mut script_replies) = (Vec::with_capacity(commands.len()), Vec::new());
        let mut bytes = codec::ENTRY_HEADER_BYTES + EVICTION_BYTES;
        let mut commands = commands.into_iter();
        while let Some(command) = commands.next() {
            let (mut instead, mut answer) = (None, None);
            if let Command::Write(batch) = &command
                && let Some(options) = batch.batch_options()
                && batch.has_scripts()
            {
                scripts -= 1;
                let (calls, result) = self.run_ahead(batch, options, run);
                instead = Some(calls);
                answer = Some(ScriptReply { result, applied: self.applied() });
            } else if 0 < scripts {
                // Later commands see its effects.
                self.execute(&command, &mut changes);
            }
            bytes += codec::command_bytes(instead.as_ref().unwrap_or(&command));
            if limits::ENTRY_BYTES_MAX < bytes && !done.is_empty() {
                let rest = [command].into_iter().chain(commands).collect();
                return Effects {
                    entry: Entry { stamp, expired_max, eviction, commands: done },
                    script_replies,
                    rest,
                };
            }
            done.push(instead.unwrap_or(command));
            script_replies.push(answer);
        }
        Effects {
            entry: Entry { stamp, expired_max, eviction, commands: done },
            script_replies,
            rest: Vec::new(),
        }
    }

    /// Runs a batch that contains scripts. Returns an equivalent command without scripts.
    fn run_ahead(
        &mut self,
        batch: &WriteRequest,
        options: &BatchOptions,
        run: &mut Interpreter<'_>,
    ) -> (Command, CommandResult) {
        let instead = |calls: Vec<Call>| {
            let output_bytes_max =
                u32::try_from(limits::SCRIPT_ANSWERS_BYTES_MAX).expect("some MiB");
            let BatchOptions { release, visits_max, seed, .. } = *options;
            let options =
                BatchOptions { release, output_bytes_max, visits_max, seed, ..Default::default() };
            Command::Write(WriteRequest::batch(Vec::new(), calls, options))
        };
        self.keyspace.upgrade(options.release);
        if !self.owns_keys(batch.keys()) {
            return (instead(Vec::new()), CommandResult::WrongShard { epoch: self.epoch });
        }
        if !batch.conditions_hold(&self.keyspace) {
            let refused = WriteResult::ConditionFailed { current: None };
            return (instead(Vec::new()), CommandResult::Write(refused));
        }
        let mut stage = Stage::new(std::mem::take(&mut self.keyspace), options);
        let mut outputs = Vec::with_capacity(batch.commands.len());
        let whole = stage.attempt(|stage| {
            let mut room = usize::try_from(options.output_bytes_max).unwrap_or(usize::MAX);
            for (at, call) in batch.calls().enumerate() {
                let output = match options.script_time.failure(at) {
                    Some(why) => why.clone().into(),
                    None => stage.attempt(|stage| fit(self.run_call(call, stage, run)?, room)),
                };
                if stage.is_brief() && output.failed_with(FailureKind::Slow) {
                    return Err(SLOW);
                }
                if let Some(why) = limit::aborting(&output).filter(|_| options.is_transaction) {
                    return Err(why);
                }
                room = room.saturating_sub(output.bytes());
                outputs.push(output);
            }
            Ok(Output::Done)
        });
        let outputs = if whole == Output::Done { outputs } else { vec![whole] };
        let (keyspace, calls) = stage.end();
        self.keyspace = keyspace;
        let result = WriteResult::executed(outputs.into_iter().map(KeyResult::Output));
        (instead(calls), CommandResult::Write(result))
    }

    fn run_call(
        &self,
        call: &Call,
        stage: &mut Stage,
        run: &mut Interpreter<'_>,
    ) -> Result<Output, Failure> {
        let Some(script) = call.script() else { return Ok(stage.execute(call)) };
        let reply = stage.run(&script, self.key_scope(call), run)?;
        Ok(stage.publishing(reply))
    }

    /// Returns where the keys of a script must be.
    fn key_scope(&self, call: &Call) -> KeyScope {
        let all = [0, Slot::COUNT - 1].map(Slot::new);
        match (&self.slots[..], call.keys().next()) {
            ([slots], _) if [Some(*slots.start()), Some(*slots.end())] == all => {
                KeyScope::Everywhere
            }
            (_, Some(key)) => KeyScope::Slot(Slot::of_bytes(key)),
            (_, None) => KeyScope::Nowhere,
        }
    }
}
