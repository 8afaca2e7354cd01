//! Keeps a script from taking an item that was pushed for a blocked client.
//!
//! Which keys a script takes from is known only once it runs. So it is undone when it is about to take such an item,
//! and runs again after a pause. A script that only adds or reads never waits.

use super::ScriptScratchKeyspace;
use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::request::BatchExecutionContext;
use crate::failure::Failure;
use crate::limit::{NEEDS_OWN_BATCH, NEEDS_WAITERS_SERVED};

/// What decides whether the running script lets blocked clients go first.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ScriptTurn {
    yielded_ms: u16,
    /// How many of the batch's writes may be committed without the script.
    separable_writes: usize,
}

impl ScriptTurn {
    pub(super) fn new(batch: &BatchExecutionContext, earlier_writes: usize) -> Self {
        Self { yielded_ms: batch.yielded_ms, separable_writes: if batch.is_pipeline { earlier_writes } else { 0 } }
    }
}

impl ScriptScratchKeyspace {
    /// Whether the script was ended only so that its batch can run again.
    pub fn must_run_again(&self) -> bool {
        self.unmet_need.is_some()
    }

    /// Ends the script, by a failure that it cannot catch, if `call` could take an item from a blocked client.
    pub(super) fn yield_to_blocked_clients(&mut self, call: &RedisCall) -> Result<(), Failure> {
        let Some(find) = self.host.as_ref().and_then(|host| host.find_waiters.get()) else { return Ok(()) };
        let probes = find(call, self.turn.yielded_ms);
        for probe in probes {
            if !matches!(self.read(&probe, 0), RedisReply::Integer(1..)) {
                continue;
            }
            let key = probe.keys().next();
            let names_key = |write: &RedisCall| write.db == probe.db && write.keys().any(|it| Some(it) == key);
            let need = match self.written.iter().position(names_key) {
                None => NEEDS_WAITERS_SERVED,
                Some(first) if first < self.turn.separable_writes => NEEDS_OWN_BATCH,
                // As in Redis, nobody comes between the writes of a script or a transaction.
                Some(_) => continue,
            };
            let give_up = self.host.as_ref().and_then(|host| host.give_up_on_waiters.get());
            if give_up.is_some_and(|give_up| give_up(&probe, self.turn.yielded_ms)) {
                continue;
            }
            self.unmet_need = Some(need);
            return Err(Failure::limit_exceeded("blocked clients go first"));
        }
        Ok(())
    }
}
