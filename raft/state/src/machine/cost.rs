//! What a command may cost before it is applied: time, in the steps of [`crate::commands::cost`], and memory.

use std::collections::BTreeSet;

use steadfast_codec::{Encode, limits};

use super::locks::PartId;
use super::{MemoryGrowth, ShardStateMachine};
use crate::commands::string::increment::SUM_BYTES_MAX;
use crate::context::CommandContext;
use crate::entry::call::RedisCall;
use crate::entry::meta::MetaCommand;
use crate::entry::request::{Atomicity, KeyCommand, UploadStep, WriteRequest};
use crate::entry::two_phase::TwoPhaseStep;
use crate::entry::{LogCommand, TimestampedLogCommands};
use crate::keyspace::AppliedKeyChanges;
use crate::keyspace::charge::{KEY_OVERHEAD_BYTES, KEY_OVERHEAD_BYTES_MAX};

const STRING_KEY_BYTES_MAX: u64 = (limits::KEY_BYTES_MAX + limits::VALUE_BYTES_MAX) as u64 + KEY_OVERHEAD_BYTES_MAX;
/// Estimated steps of work for a condition, or for a command that is not a Redis call.
const ITEM_STEPS: u64 = 2;
/// Estimated steps of work to join or apply an upload (a request sent in pieces): enough to do it off the runtime.
const UPLOAD_STEPS: u64 = limits::QUICK_STEPS_MAX + 1;
/// Estimated steps of work to stage a piece, other than the last, of a request that is logged in pieces.
const PIECE_STEPS: u64 = 256;
/// Bytes of a shard's prepared writes in a two-phase commit that take one step of work to decode.
const PART_BYTES_PER_STEP: u64 = 64;
/// How many times its size a call may take to work on a collection: a short item takes a tree's node and a reply.
const COLLECTION_WORK_FACTOR: u64 = 16;
/// Estimated steps of work to choose and evict a key.
const EVICTION_STEPS: u64 = 4;

impl ShardStateMachine {
    pub fn estimate_steps(&self, entry: &TimestampedLogCommands) -> u64 {
        let commands: u64 = entry.commands.iter().map(|it| self.estimate_command_steps(it)).sum();
        let expired = self.keyspace.estimate_expiry_work(entry.stamp, entry.expired_max);
        commands + expired + self.estimate_evictions(entry, 0) * EVICTION_STEPS
    }

    /// Returns about how many keys an entry evicts, if its own commands add so many bytes.
    pub fn estimate_evictions(&self, entry: &TimestampedLogCommands, added_bytes: u64) -> u64 {
        entry.eviction.as_ref().map_or(0, |eviction| {
            let over_bytes = (self.bytes() + added_bytes).saturating_sub(eviction.bytes_max);
            ((over_bytes + self.namespaces().bytes_over_quota()) / self.mean_key_bytes()).min(eviction.keys_max.into())
        })
    }

    pub fn mean_key_bytes(&self) -> u64 {
        (self.bytes() / self.key_count().max(1)).max(KEY_OVERHEAD_BYTES)
    }

    pub fn estimate_command_steps(&self, command: &LogCommand) -> u64 {
        if let LogCommand::TwoPhase(TwoPhaseStep::Finish { is_committed: true, .. }) = command {
            let steps = self.prepared_part().map(|it| it.steps + u64::from(it.write_bytes) / PART_BYTES_PER_STEP);
            return steps.unwrap_or(ITEM_STEPS);
        }
        if let LogCommand::Meta(MetaCommand::AlignedSeal { clock_lag_ms: 1.., .. }) = command {
            return ITEM_STEPS * (self.bytes() + self.idempotency().bytes()) / KEY_OVERHEAD_BYTES;
        }
        let request = match command.finished_part() {
            Some(PartId::Direct(id)) => self.direct.part(id).and_then(|part| part.writes.as_ref()),
            Some(PartId::Coordinated(_)) | None => command.as_write_request(),
        };
        let Some(request) = request else { return ITEM_STEPS };
        match request.upload_step() {
            None | Some(UploadStep::Discard) => {}
            Some(UploadStep::Piece(it)) if it.offset as usize + it.bytes.len() < it.total_bytes as usize => {
                return PIECE_STEPS;
            }
            Some(UploadStep::Piece(_) | UploadStep::Commit { .. }) => return UPLOAD_STEPS,
        }
        let may_be_undone =
            request.batch_options().is_some_and(|it| it.is_transaction) || !self.namespaces().is_empty();
        let is_shared = may_be_undone || self.has_views();
        let calls = request.calls().map(|call| call.estimated_work_steps(&self.keyspace, is_shared));
        ITEM_STEPS * request.transaction_item_count() as u64 + calls.sum::<u64>()
    }

    /// Returns the steps that a command takes for its arguments alone, whatever its keys hold.
    pub fn estimate_steps_by_arguments(command: &LogCommand) -> u64 {
        let Some(request) = command.as_write_request() else { return ITEM_STEPS };
        let calls = request.calls().map(RedisCall::steps_by_arguments);
        ITEM_STEPS * request.transaction_item_count() as u64 + calls.sum::<u64>()
    }

    /// Tries a command on a copy of the state. The trial ends once the copy has grown by more than `growth_max`, and
    /// the growth then counts as `u64::MAX`.
    pub fn measure_growth_by_dry_run(&self, command: &LogCommand, growth_max: u64) -> MemoryGrowth {
        let adds_nothing = |request: &WriteRequest| match (&request.mode, &request.commands[..]) {
            (Atomicity::Single, [KeyCommand::Delete(_)]) => true,
            // An existing number may gain a digit; that is no reason to reject increments.
            (Atomicity::Single, [KeyCommand::Increment(it)]) => self.keyspace.get(&it.key).is_some(),
            _ => request.is_read_only() && self.estimate_command_steps(command) <= limits::QUICK_TRIAL_STEPS_MAX,
        };
        if command.as_write_request().is_none_or(adds_nothing) {
            return MemoryGrowth::default();
        }
        let (mut after, mut changes) = (self.clone(), AppliedKeyChanges::default());
        after.keyspace.limit_trial_growth(growth_max);
        // A part of a direct commit would be undone.
        let share = command.as_write_request().filter(|_| command.direct_role().is_some());
        let applied = share.map(|it| LogCommand::Write(WriteRequest { modifiers: None, ..it.clone() }));
        after.apply_command(applied.as_ref().unwrap_or(command), &mut changes);
        if after.keyspace.has_ended_trial() {
            return MemoryGrowth { bytes: u64::MAX, ..MemoryGrowth::default() };
        }
        let largest = |state: &Self| {
            let keys = changes.keys.iter().map(|key| state.keyspace.key_and_value_size(key.db(), key.as_bytes()));
            keys.max().unwrap_or(0)
        };
        let (before, now) = (largest(self), largest(&after));
        MemoryGrowth {
            bytes: after.bytes().saturating_sub(self.bytes()),
            deadline_bytes: after.deadline_bytes().saturating_sub(self.deadline_bytes()),
            key_bytes: if before < now { now } else { 0 },
        }
    }

    /// Returns an upper bound on the bytes that a command adds in any state, or `u64::MAX`. Cheaper than a dry run.
    pub fn growth_max(command: &LogCommand) -> u64 {
        let calls = command.as_write_request().into_iter().flat_map(WriteRequest::calls);
        Self::growth_by_arguments(command).saturating_add(calls.map(RedisCall::added_bytes_max).sum())
    }

    /// Returns the bytes that a command's arguments add, with the padding that they ask for, or `u64::MAX`.
    pub fn growth_by_arguments(command: &LogCommand) -> u64 {
        let Some(request) = command.as_write_request() else { return 0 };
        stored_bytes_max(request).saturating_add(request.calls().map(RedisCall::padded_bytes_max).sum())
    }

    /// Returns the bytes of the strings that a command may copy without adding data, except the largest.
    pub fn rewritten_string_bytes(&self, request: &WriteRequest) -> u64 {
        let keys: BTreeSet<_> = request.calls().filter_map(|call| Some((call.db, call.rewritten_key()?))).collect();
        let sizes = keys.into_iter().map(|(db, key)| self.keyspace.string_bytes(db, key));
        let (sum, largest) = sizes.fold((0, 0), |(sum, largest), bytes| (sum + bytes, bytes.max(largest)));
        sum - largest
    }

    /// Returns the most that a request takes while it works on its collections, whose leaves it may copy.
    pub fn collection_work_bytes_max(&self, request: &WriteRequest) -> u64 {
        let keys: BTreeSet<_> = request.calls().flat_map(|call| call.keys().map(|key| (call.db, key))).collect();
        COLLECTION_WORK_FACTOR * keys.into_iter().map(|(db, key)| self.keyspace.collection_bytes(db, key)).sum::<u64>()
    }

    /// Returns how much of the padding in [`Self::growth_by_arguments`] the strings have already.
    pub fn present_padding_bytes(&self, command: &LogCommand) -> u64 {
        let calls = || command.as_write_request().into_iter().flat_map(WriteRequest::calls);
        // A string that has been moved away is padded anew.
        if calls().any(|call| call.stored_keys().count() != 1) {
            return 0;
        }
        calls().map(|call| call.present_padding_bytes(&self.keyspace)).sum()
    }

    /// Counts a command's calls that store what they make of other keys, and so add more if those keys grow first.
    pub fn copying_call_count(command: &LogCommand) -> u64 {
        let calls = command.as_write_request().into_iter().flat_map(WriteRequest::calls);
        let copies = |call: &&RedisCall| call.copies_stored_data() || 0 < call.padded_bytes_max();
        calls.filter(copies).filter(|call| 1 < call.keys().count()).count() as u64
    }

    /// Returns an upper bound on the accounted size of the largest key that a command writes. Cheaper than
    /// [`ShardStateMachine::measure_growth_by_dry_run`].
    pub fn largest_value_bound_after(&self, command: &LogCommand) -> u64 {
        let Some(batch) = command.as_write_request().filter(|it| it.batch_options().is_some()) else {
            return Self::growth_max(command);
        };
        let largest = batch
            .calls()
            .flat_map(|call| call.keys().map(|key| self.keyspace.key_and_value_size(call.db, key)))
            .max()
            .unwrap_or(0);
        // Data moved between keys is not in the arguments, and neither is padding.
        let moves = batch.calls().filter(|call| 1 < call.keys().count()).count();
        let moved = moves as u64 * largest.min(CommandContext::for_atomicity_mode(&batch.mode).value_bytes_max as u64);
        let padded = batch.calls().map(RedisCall::padded_bytes_max).max().unwrap_or(0);
        stored_bytes_max(batch).saturating_add(largest + moved + padded).max(STRING_KEY_BYTES_MAX)
    }
}

/// Returns the most bytes that storing all of a request's arguments adds. Unbounded if a call copies other data, or if
/// the arguments were logged earlier, as an upload in pieces.
fn stored_bytes_max(request: &WriteRequest) -> u64 {
    if request.upload.is_some() {
        return if request.is_read_only() { 0 } else { u64::MAX };
    }
    if request.calls().any(RedisCall::copies_stored_data) {
        return u64::MAX;
    }
    let args = request.calls().map(|call| call.args.len() as u64).sum::<u64>();
    let items = request.transaction_item_count() as u64 * (KEY_OVERHEAD_BYTES_MAX + SUM_BYTES_MAX);
    request.encoded_len() as u64 + args * KEY_OVERHEAD_BYTES_MAX + items
}
