//! The limit on a copy of a keyspace on which a leader tries writes: to measure their growth, to run a script, or for a
//! request across shards. It bounds the data. What a trial takes besides has its [budget](steadfast_codec::budget).
//!
//! The keyspace to which log entries are applied never has this limit, which depends on one node's memory.

use steadfast_codec::types::Key;

use super::{Keyspace, KeyspaceWriteView};
use crate::failure::{Failure, FailureKind};

const OUT_OF_MEMORY: Failure = Failure::from_static(
    FailureKind::OutOfMemory,
    "the request would add more data than memory_max or memory_limit has room for",
);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TrialLimit {
    /// `None`: other copies have used up more than this one's size, so any size is too much.
    bytes_max: Option<u64>,
    /// Whether a call was refused. A transaction is then undone, so the keyspace's size no longer tells.
    has_refused: bool,
}

impl Keyspace {
    /// Has this copy refuse calls that write while it has grown by more than `growth_max` from now.
    pub(crate) fn limit_trial_growth(&mut self, growth_max: u64) {
        self.limit_trial_bytes(Some(self.bytes().saturating_add(growth_max)));
    }

    pub(crate) fn limit_trial_bytes(&mut self, bytes_max: Option<u64>) {
        self.trial = Some(TrialLimit { bytes_max, has_refused: false });
    }

    pub(crate) fn remove_trial_limit(&mut self) {
        self.trial = None;
    }

    pub(crate) fn has_ended_trial(&self) -> bool {
        self.trial.is_some_and(|trial| trial.has_refused)
    }

    /// Fails if this is a copy that has no room for `added_bytes` more.
    pub(crate) fn check_trial_limit(&mut self, added_bytes: u64) -> Result<(), Failure> {
        let bytes = self.bytes().saturating_add(added_bytes);
        let Some(trial) = self.trial.as_mut().filter(|trial| trial.bytes_max < Some(bytes)) else { return Ok(()) };
        trial.has_refused = true;
        Err(OUT_OF_MEMORY)
    }
}

impl KeyspaceWriteView<'_> {
    /// Ends a trial that has no room to replace `key` by so many bytes. A command whose result can be much larger than its
    /// arguments and its keys asks before it builds the result.
    pub(crate) fn check_room_for(&mut self, key: &Key, bytes: u64) -> Result<(), Failure> {
        let replaced_bytes = self.keyspace.key_and_value_size(key.db(), key.as_bytes());
        self.keyspace.check_trial_limit(bytes.saturating_sub(replaced_bytes))
    }
}
