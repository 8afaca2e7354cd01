//! Keeps readers away from a cluster whose keys are incomplete, or a copy of another store.

use bytes::Bytes;
use steadfast_state::commands::{CommandSpec, KeySpec};
use steadfast_state::entry::meta::RestoreRefusal;
use steadfast_state::failure::Failure;
use steadfast_state::permissions::RequiredAccess;

use super::commands::{COMMANDS, is_keyless_subcommand};
use super::session::RedisSession;

impl RedisSession {
    /// Refuses a command on keys behind a cordon. That includes writes, since a pop that finds nothing only reads.
    #[inline]
    pub(super) fn check_cordon(&self, args: &[Bytes]) -> Result<(), Failure> {
        let Err(refusal) = self.port.node.check_reads_served(self.allows_stale_reads) else { return Ok(()) };
        let has_keys = match COMMANDS.find_by_name(&args[0]) {
            Some(command) => command.permission(b"").access == RequiredAccess::Read,
            None => CommandSpec::by_name(&args[0]).is_some_and(|(_, it)| it.keys != KeySpec::NONE),
        };
        if !has_keys || is_keyless_subcommand(args) || self.needs_login() {
            return Ok(());
        }
        let advice = if refusal == RestoreRefusal::Following { ", or send READONLY for stale reads" } else { "" };
        Err(Failure::from(refusal).with_suffix(advice))
    }
}
