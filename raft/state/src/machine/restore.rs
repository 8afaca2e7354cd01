//! What a shard refuses while the [fence](RestoreFence) of a restore is up: the writes of clients, of other restores and
//! of commits across shards, and in shard 0 the settings that the restore will replace. It evicts nothing meanwhile.
//!
//! A [replicator](crate::keyspace::following) has the same fence, but its writes may cross shards, and settings stay open.

use std::sync::Arc;

use super::ShardStateMachine;
use crate::entry::call::RedisCall;
use crate::entry::meta::{MetaCommand, RestoreFence, RestoreRefusal};
use crate::entry::request::{KeyCommand, WriteRequest};

impl ShardStateMachine {
    pub fn restore_fence(&self) -> RestoreFence {
        self.meta.restore_fence()
    }

    /// Copies the fence that blocks writes during a restore from shard 0 of a recovered cluster, which may have been
    /// read at another moment than this shard.
    pub fn copy_restore_fence(&mut self, meta: &Self) {
        Arc::make_mut(&mut self.meta).restore_fence = meta.restore_fence();
        self.heed_fence();
    }

    /// Tells the keyspace whether the fence is a replicator's.
    pub(super) fn heed_fence(&mut self) {
        self.keyspace.set_following(self.restore_fence().is_following());
    }

    pub fn check_restore_fence(&self, request: &WriteRequest) -> Result<(), RestoreRefusal> {
        match self.restore_fence().admit(request.modifiers().restore_attempt) {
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
            return self.restore_fence().admit(Some(*attempt)).map(|()| &**command);
        }
        let is_setting = matches!(
            command,
            MetaCommand::Users(_)
                | MetaCommand::Libraries(_)
                | MetaCommand::Namespaces(_)
                | MetaCommand::SetEvictionPolicy(_)
                | MetaCommand::SetNotifyFlags(_)
        );
        let is_fenced = is_setting && self.restore_fence().is_restoring()
            || matches!(command, MetaCommand::ScheduleFlush(_) | MetaCommand::Restore(_));
        // A data shard only gets copies of what shard 0 has admitted.
        if is_fenced && !self.meta.shards().is_empty() {
            self.restore_fence().admit(None)?;
        }
        Ok(command)
    }
}

fn changes_data(command: &KeyCommand) -> bool {
    let is_harmless = |call: &RedisCall| call.is_probe() || call.as_script().is_some_and(|script| script.is_read_only);
    command.is_write() && !command.as_call().is_some_and(is_harmless)
}
