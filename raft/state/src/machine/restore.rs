//! What a shard refuses while the [cordon](RestoreCordon) of a restore is up: the writes of clients, of other restores
//! and of commits across shards, and in shard 0 the settings that the restore will replace. It evicts nothing
//! meanwhile.
//!
//! A [replicator](crate::keyspace::following) has the same cordon, but its writes may cross shards. Since 0.6, a change
//! of settings must name that cordon too, so that none which began before a switch is applied after its last mark.

use std::sync::Arc;

use super::ShardStateMachine;
use crate::entry::call::RedisCall;
use crate::entry::meta::{MetaCommand, RestoreCordon, RestoreRefusal};
use crate::entry::request::{KeyCommand, WriteRequest};
use crate::rules::Rule;

impl ShardStateMachine {
    pub fn restore_cordon(&self) -> RestoreCordon {
        self.meta.restore_cordon()
    }

    /// Copies the cordon that blocks writes during a restore from shard 0 of a recovered cluster, which may have been
    /// read at another moment than this shard.
    pub fn copy_restore_cordon(&mut self, meta: &Self) {
        Arc::make_mut(&mut self.meta).restore_cordon = meta.restore_cordon();
        self.heed_cordon();
    }

    /// Tells the keyspace whether the cordon is a replicator's.
    pub(super) fn heed_cordon(&mut self) {
        self.keyspace.set_following(self.restore_cordon().is_following());
    }

    pub fn check_restore_cordon(&self, request: &WriteRequest) -> Result<(), RestoreRefusal> {
        match self.restore_cordon().admit(request.modifiers().restore_attempt) {
            Err(RestoreRefusal::InProgress | RestoreRefusal::Following)
                if !request.all_commands().any(changes_data) =>
            {
                Ok(())
            }
            admitted => admitted,
        }
    }

    /// Returns the command to apply, which for `ByRestore` is the inner one, unless a backup's restore blocks it.
    pub(super) fn admit_meta_command<'a>(&self, command: &'a MetaCommand) -> Result<&'a MetaCommand, RestoreRefusal> {
        if let MetaCommand::ByRestore { attempt, command } = command {
            return self.restore_cordon().admit(Some(*attempt)).map(|()| &**command);
        }
        let cordon = self.restore_cordon();
        let guards_settings =
            cordon.is_restoring() || Rule::FollowingGuardsSettings.holds_in(self.meta.recorded_release());
        let is_cordoned_off = command.is_setting() && guards_settings
            || matches!(command, MetaCommand::ScheduleFlush(_) | MetaCommand::Restore(_));
        // A data shard only gets copies of what shard 0 has admitted.
        if is_cordoned_off && !self.meta.shards().is_empty() {
            cordon.admit(None)?;
        }
        Ok(command)
    }
}

fn changes_data(command: &KeyCommand) -> bool {
    command.as_call().map_or_else(|| command.is_write(), RedisCall::changes_data)
}

impl RedisCall {
    /// Whether a cordon refuses the call. Probes and read-only scripts pass, although they go through the log.
    pub fn changes_data(&self) -> bool {
        self.is_write() && !self.is_probe() && self.as_script().is_none_or(|script| !script.is_read_only)
    }
}
