//! What the steps of a request need to know of a call, worked out once when it is parsed.

use steadfast_codec::types::Slot;

use super::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisCall;

/// A valid call that names a key, with its summary.
#[derive(Debug)]
pub struct PreparedCall {
    pub call: RedisCall,
    pub summary: CallSummary,
}

#[derive(Clone, Copy, Debug)]
pub struct CallSummary {
    /// The slot of the first key.
    pub slot: Slot,
    pub encoded_bytes: usize,
    pub is_write: bool,
    /// Whether the call may run in one batch with other clients' calls. It has one key, and uses up no limit of the
    /// batch: a read neither searches long nor asks other nodes, and a write has a short reply and adds little more
    /// than its arguments.
    pub is_ordinary: bool,
}

impl PreparedCall {
    /// Returns `None` if the call is for a shard as a whole.
    #[inline]
    pub fn new(call: RedisCall) -> Option<Self> {
        let spec = CommandSpec::by_number(call.operation).filter(|spec| spec.keys != KeySpec::NONE)?;
        let only_key = call.only_key();
        let slot = only_key.map(Slot::for_key_bytes).or_else(|| call.slot())?;
        let is_ordinary = only_key.is_some()
            && match spec.handler {
                CommandHandler::Read(_) => !call.may_search_long() && call.idle_time_key().is_none(),
                CommandHandler::Write(_) => call.reply_bytes_max() == 0 && call.padded_bytes_max() == 0,
                CommandHandler::Copy(_) | CommandHandler::Script(_) | CommandHandler::Nondeterministic(_) => false,
            };
        let summary = CallSummary { slot, encoded_bytes: call.encoded_bytes(), is_write: spec.is_write(), is_ordinary };
        Some(Self { call, summary })
    }
}
