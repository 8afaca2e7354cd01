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
//! copied: `steadfast_raft::replica::write::propose` ensures that, and [`ScriptOutcome::substitute_result_in`] verifies
//! it.

use std::sync::Arc;

use steadfast_codec::types::{ReleaseVersion, Revision, Slot};
use steadfast_codec::{Encode, budget, limits};
use xxhash_rust::xxh3::xxh3_64;

use super::ShardStateMachine;
use crate::commands::script::{ScriptKeyScope, ScriptRunnerFn, ScriptScratchKeyspace};
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::eviction::EVICTION_BYTES;
use crate::entry::modifiers::RequestModifiers;
use crate::entry::reply::{LogCommandReply, LogCommandResult, WriteResult};
use crate::entry::request::{BatchExecutionContext, Upload, WriteRequest};
use crate::entry::session::SessionError;
use crate::entry::{LogCommand, TimestampedLogCommands, codec};
use crate::keyspace::AppliedKeyChanges;
use crate::keyspace::lookups::KeyLookups;
use crate::limit;

/// A log entry whose scripts have been replaced by their writes.
#[derive(Debug)]
pub struct ResolvedEntry {
    /// The upload of a script's writes that exceed an entry. Each piece goes into the log before `entry`, with its
    /// stamp, and with nothing that changes a key.
    pub pieces: Vec<WriteRequest>,
    /// The entry as it goes into the log.
    pub entry: TimestampedLogCommands,
    /// For each command that had scripts, the reply to its client.
    pub script_replies: Vec<Option<ScriptOutcome>>,
    /// The trailing commands that did not fit in the entry. The first always fits.
    pub overflow: Vec<LogCommand>,
    /// What the scripts have looked up, besides in the calls that go into the log.
    pub lookups: KeyLookups,
}

/// A script's reply, and the revision of the state that it ran on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScriptOutcome {
    result: LogCommandResult,
    applied: Revision,
}

impl ScriptOutcome {
    pub fn write_result(&self) -> Option<&WriteResult> {
        if let LogCommandResult::Write(result) = &self.result { Some(result) } else { None }
    }

    pub fn write_result_mut(&mut self) -> Option<&mut WriteResult> {
        if let LogCommandResult::Write(result) = &mut self.result { Some(result) } else { None }
    }

    pub fn call_replies(&self) -> impl Iterator<Item = &RedisReply> {
        self.write_result().into_iter().flat_map(WriteResult::call_replies)
    }

    /// Merges the script's result into the state's reply, unless the state has refused the script's writes.
    ///
    /// # Panics
    ///
    /// If the entry was applied to another state than the scripts ran on.
    pub fn substitute_result_in(self, reply: &LogCommandReply) -> LogCommandReply {
        if !reply.result.is_accepted() {
            return reply.clone();
        }
        assert_eq!(reply.applied, self.applied, "a script ran on another state than its entry met");
        LogCommandReply { result: self.result, ..*reply }
    }
}

impl LogCommand {
    /// Whether the command contains scripts, and so must not be logged as it is.
    pub fn has_scripts(&self) -> bool {
        self.as_write_request().is_some_and(WriteRequest::has_scripts)
    }
}

impl ShardStateMachine {
    /// Runs the scripts of an entry on this copy of the state, and replaces them with their writes. A command that
    /// exceeds the [budget] ruins the copy, and so ends the entry. A script fails for that only if it is the first.
    pub fn expand_scripts_into_writes(
        &mut self,
        entry: TimestampedLogCommands,
        run: &mut ScriptRunnerFn<'_>,
    ) -> ResolvedEntry {
        self.prefetch(&entry);
        let TimestampedLogCommands { stamp, expired_max, eviction, commands } = entry;
        let mut changes = AppliedKeyChanges::default();
        self.keyspace.advance_time_and_expire_keys(stamp, expired_max, &mut changes);
        self.uploads.remove_expired(self.now());
        self.keyspace.defer_writes();
        let (mut pieces, mut lookups) = (Vec::new(), KeyLookups::default());
        let mut scripts = commands.iter().filter(|command| command.has_scripts()).count();
        let (mut done, mut script_replies) = (Vec::with_capacity(commands.len()), Vec::new());
        let mut bytes = codec::ENTRY_HEADER_BYTES + EVICTION_BYTES;
        let (mut commands, mut overflow) = (commands.into_iter(), Vec::new());
        for command in commands.by_ref() {
            let (mut instead, mut reply, mut its_pieces) = (None, None, Vec::new());
            let (noted, mut is_ruined) = (lookups.len(), false);
            if let LogCommand::Write(batch) = &command
                && let Some(options) = batch.batch_options()
                && batch.has_scripts()
            {
                scripts -= 1;
                let before = self.revision();
                let ran = budget::catch(|| self.run_script_batch_into_writes(batch, options, run, &mut lookups));
                is_ruined = ran.is_err();
                let undone = LogCommandResult::Write(WriteResult::Undone(limit::OVER_BUDGET));
                let (calls, result) = ran.unwrap_or_else(|_| (batch_of_writes(Vec::new(), options), undone));
                instead = Some(LogCommand::Write(upload_if_large(calls, batch, &mut its_pieces)));
                reply = Some(ScriptOutcome { result, applied: if is_ruined { before } else { self.revision() } });
            } else if 0 < scripts {
                // Later commands see its effects.
                is_ruined = budget::catch(|| self.apply_command(&command, &mut changes)).is_err();
            }
            bytes += codec::command_encoded_len(instead.as_ref().unwrap_or(&command));
            // An upload ends the entry, so that only one is in memory.
            if (limits::ENTRY_BYTES_MAX < bytes || !pieces.is_empty() || is_ruined) && !done.is_empty() {
                overflow.push(command);
                lookups.truncate(noted);
                break;
            }
            pieces = its_pieces;
            done.push(instead.unwrap_or(command));
            script_replies.push(reply);
            if is_ruined {
                break;
            }
        }
        overflow.extend(commands);
        ResolvedEntry {
            pieces,
            entry: TimestampedLogCommands { stamp, expired_max, eviction, commands: done },
            script_replies,
            overflow,
            lookups,
        }
    }

    /// Runs a batch that contains scripts. Returns an equivalent command without scripts.
    fn run_script_batch_into_writes(
        &mut self,
        batch: &WriteRequest,
        options: &BatchExecutionContext,
        run: &mut ScriptRunnerFn<'_>,
        lookups: &mut KeyLookups,
    ) -> (WriteRequest, LogCommandResult) {
        let instead = |calls| batch_of_writes(calls, options);
        self.keyspace.upgrade_release(release_of_writes(options));
        if self.is_write_blocked(batch) {
            return (instead(Vec::new()), LogCommandResult::Locked);
        }
        let staged = match batch.upload.as_deref().map(|(upload, _)| self.uploads.request(upload.id)) {
            Some(None) => return (instead(Vec::new()), LogCommandResult::NoUpload),
            staged => staged.flatten(),
        };
        let batch = staged.as_deref().unwrap_or(batch);
        if !self.owns_keys(batch.keys()) {
            return (instead(Vec::new()), LogCommandResult::WrongShard { epoch: self.epoch });
        }
        if let Some(reply) = self.replay_or_refuse(batch) {
            return (instead(Vec::new()), reply.result);
        }
        if !batch.fence_holds(&self.keyspace) {
            return (instead(Vec::new()), LogCommandResult::Write(WriteResult::refused(SessionError::Fenced)));
        }
        if !batch.conditions_hold(&self.keyspace) {
            let refused = WriteResult::ConditionFailed { current: None };
            return (instead(Vec::new()), LogCommandResult::Write(refused));
        }
        let before = self.revision();
        let mut stage = ScriptScratchKeyspace::new(std::mem::take(&mut self.keyspace), options);
        let result = options.result(stage.run_batch(batch, options, |call| self.key_scope(call, options), run));
        let (keyspace, calls) = stage.into_keyspace_and_writes(lookups);
        self.keyspace = keyspace;
        let record = self.idempotency_record(batch, &result, before).inspect(|it| self.keyspace.idempotency.put(it));
        let modifiers = RequestModifiers { record, ..RequestModifiers::NONE }.boxed();
        (WriteRequest { modifiers, ..instead(calls) }, LogCommandResult::Write(result))
    }

    fn key_scope(&self, call: &RedisCall, options: &BatchExecutionContext) -> ScriptKeyScope {
        match call.keys().next() {
            _ if self.owns_all_slots() => ScriptKeyScope::Everywhere,
            _ if options.may_cross_shards => ScriptKeyScope::Shard(Arc::clone(&self.slots)),
            Some(key) => ScriptKeyScope::Slot(Slot::for_key_bytes(key)),
            None => ScriptKeyScope::Nowhere,
        }
    }
}

/// The sender's cluster map may lag, and a script's writes follow the rules of no earlier release.
fn release_of_writes(options: &BatchExecutionContext) -> ReleaseVersion {
    options.release.max(ReleaseVersion::PREVIOUS)
}

/// Returns what is logged in place of a batch with these `options`, whose scripts have made these `calls`.
fn batch_of_writes(calls: Vec<RedisCall>, options: &BatchExecutionContext) -> WriteRequest {
    let output_bytes_max = u32::try_from(limits::SCRIPT_REPLIES_BYTES_MAX).expect("some MiB");
    let BatchExecutionContext { item_bytes_min, visits_max, value_bytes_max, seed, .. } = *options;
    let options = BatchExecutionContext {
        release: release_of_writes(options),
        output_bytes_max,
        item_bytes_min,
        visits_max,
        value_bytes_max,
        seed,
        ..Default::default()
    };
    WriteRequest::batch(Vec::new(), calls, options)
}

/// Returns the `writes` of `batch` as they go into an entry. Writes that are too large for an entry are added to
/// `pieces` as an upload, and its commit is returned.
fn upload_if_large(writes: WriteRequest, batch: &WriteRequest, pieces: &mut Vec<WriteRequest>) -> WriteRequest {
    if writes.encoded_len() <= limits::COMMAND_BYTES_MAX {
        return writes;
    }
    let encoded = writes.to_bytes();
    let slot = writes.slot().or_else(|| batch.slot()).expect("a script has a slot");
    // Pieces that an earlier attempt has left are taken for these only if they are the same.
    let upload = Upload { id: xxh3_64(&encoded), slot };
    // They cannot be refused: the client's reply is already made.
    pieces.extend(upload.pieces(encoded, u32::MAX));
    upload.commit(&writes)
}
