//! How long an entry may take to apply, in the steps of [`crate::commands::cost`].

use super::State;
use crate::commands::cost;
use crate::entry::{Command, Entry};
use crate::keyspace::KEY_OVERHEAD_BYTES;

/// Steps for choosing and evicting a key.
const EVICTION_STEPS: u64 = 4;

impl State {
    /// Returns the steps of applying `entry` now.
    pub fn steps(&self, entry: &Entry) -> u64 {
        let commands: u64 = entry.commands.iter().map(|it| self.command_steps(it)).sum();
        let expired = self.keyspace.count_expired(entry.stamp, entry.expired_max);
        let evicted = entry.eviction.as_ref().map_or(0, |eviction| {
            let over_bytes = self.bytes().saturating_sub(eviction.bytes_max)
                + self.namespaces().bytes_over_quota();
            (over_bytes / KEY_OVERHEAD_BYTES).min(eviction.keys_max.into())
        });
        commands + expired + evicted * EVICTION_STEPS
    }

    /// Returns the steps of applying one command now.
    pub fn command_steps(&self, command: &Command) -> u64 {
        match command {
            Command::Run(batch) => {
                batch.calls.iter().map(|call| cost::steps(call, &self.keyspace)).sum()
            }
            Command::Transact(transaction) => 2 * transaction.items() as u64,
            Command::Put { .. }
            | Command::Delete { .. }
            | Command::Increment { .. }
            | Command::Own { .. }
            | Command::Meta(_) => 2,
        }
    }
}
