//! What a command may cost before it is applied: time, in the steps of [`crate::commands::cost`], and memory.

use steadfast_codec::{Encode, limits};

use super::{MemoryGrowth, ShardStateMachine};
use crate::commands::string::increment::SUM_BYTES_MAX;
use crate::entry::call::RedisCall;
use crate::entry::request::{KeyCommand, SingleTxnOrBatchMode, WriteRequest};
use crate::entry::{LogCommand, TimestampedLogCommands};
use crate::keyspace::{AppliedKeyChanges, KEY_OVERHEAD_BYTES};

const STRING_KEY_BYTES_MAX: u64 = (limits::KEY_BYTES_MAX + limits::VALUE_BYTES_MAX) as u64 + KEY_OVERHEAD_BYTES;
/// Steps for a command or condition that is not a call.
const ITEM_STEPS: u64 = 2;
/// Steps for choosing and evicting a key.
const EVICTION_STEPS: u64 = 4;

impl ShardStateMachine {
    pub fn estimate_steps(&self, entry: &TimestampedLogCommands) -> u64 {
        let commands: u64 = entry.commands.iter().map(|it| self.estimate_command_steps(it)).sum();
        let expired = self.keyspace.estimate_expiry_work(entry.stamp, entry.expired_max);
        let evicted = entry.eviction.as_ref().map_or(0, |eviction| {
            let over_bytes = self.bytes().saturating_sub(eviction.bytes_max) + self.namespaces().bytes_over_quota();
            (over_bytes / KEY_OVERHEAD_BYTES).min(eviction.keys_max.into())
        });
        commands + expired + evicted * EVICTION_STEPS
    }

    pub fn estimate_command_steps(&self, command: &LogCommand) -> u64 {
        let Some(request) = command.as_write_request() else { return ITEM_STEPS };
        let calls = request.calls().map(|call| call.estimated_work_steps(&self.keyspace));
        ITEM_STEPS * request.transaction_item_count() as u64 + calls.sum::<u64>()
    }

    pub fn measure_growth_by_dry_run(&self, command: &LogCommand) -> MemoryGrowth {
        let adds_nothing = |request: &WriteRequest| match (&request.mode, &request.commands[..]) {
            (SingleTxnOrBatchMode::Single, [KeyCommand::Delete(_)]) => true,
            // An existing number may gain a digit; that is no reason to reject increments.
            (SingleTxnOrBatchMode::Single, [KeyCommand::Increment(it)]) => self.keyspace.get(&it.key).is_some(),
            _ => false,
        };
        if command.as_write_request().is_none_or(adds_nothing) {
            return MemoryGrowth::default();
        }
        let (mut after, mut changes) = (self.clone(), AppliedKeyChanges::default());
        after.apply_command(command, &mut changes);
        let largest = |state: &Self| {
            let keys = changes.keys.iter().map(|key| state.keyspace.key_and_value_size(key.db(), key.as_bytes()));
            keys.max().unwrap_or(0)
        };
        let (before, now) = (largest(self), largest(&after));
        MemoryGrowth {
            bytes: after.bytes().saturating_sub(self.bytes()),
            key_bytes: if before < now { now } else { 0 },
        }
    }

    /// Returns an upper bound on a command's growth in any state, if there is one. Cheaper.
    pub fn growth_max(command: &LogCommand) -> u64 {
        let Some(request) = command.as_write_request() else { return 0 };
        // Some calls write more than their arguments: a bit set far past the end.
        let more = request.calls().count() as u64 * limits::VALUE_BYTES_MAX as u64;
        stored_bytes_max(request).saturating_add(more)
    }

    /// Returns an upper bound on the accounted size of the largest key that a command writes. Cheaper than
    /// [`ShardStateMachine::measure_growth_by_dry_run`].
    pub fn largest_value_bound_after(&self, command: &LogCommand) -> u64 {
        let Some(batch) = command.as_write_request().filter(|it| it.batch_options().is_some()) else {
            return Self::growth_max(command);
        };
        let collections =
            batch.calls().flat_map(|call| call.keys().map(|key| self.keyspace.collection_bytes(call.db, key)));
        let existing = match collections.max().unwrap_or(0) {
            0 => 0,
            // Data moved between keys is not in the arguments.
            largest => {
                let moves = batch.calls().filter(|call| 1 < call.keys().count()).count();
                largest + moves as u64 * limits::VALUE_BYTES_MAX as u64
            }
        };
        stored_bytes_max(batch).saturating_add(existing).max(STRING_KEY_BYTES_MAX)
    }
}

/// Returns the most that storing all of a request's arguments adds. Unbounded if a call copies other data.
fn stored_bytes_max(request: &WriteRequest) -> u64 {
    if request.calls().any(RedisCall::copies_stored_data) {
        return u64::MAX;
    }
    let args = request.calls().map(|call| call.args.len() as u64).sum::<u64>();
    let items = request.transaction_item_count() as u64 * (KEY_OVERHEAD_BYTES + SUM_BYTES_MAX);
    request.encoded_len() as u64 + args * KEY_OVERHEAD_BYTES + items
}
