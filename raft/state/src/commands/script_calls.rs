//! Collects the commands that a script runs, for `MONITOR`, `INFO`, the audit log and the idle times of consumers. Only
//! the leader that runs it sees them.

use bytes::Bytes;
use steadfast_codec::types::Database;

use super::CommandSpec;
use super::key::keyspace::KeyspaceCommand;
use super::script_host::NON_DATA_COMMANDS;
use crate::entry::call::{RedisCall, RedisReply, ReportedCalls, ScriptCall, ScriptCallReport};

/// Most bytes that the scripts of a batch report. Beyond them, each script reports only its first audited command.
const BYTES_MAX: usize = 1 << 20;
/// A word is cut to this length, which is one more than `MONITOR` shows.
const WORD_BYTES_MAX: usize = (1 << 10) + 1;

#[derive(Debug, Default)]
pub(super) struct ScriptCallLog {
    pub(super) wanted: ReportedCalls,
    /// What the running script has run.
    report: ScriptCallReport,
    bytes: usize,
}

impl ScriptCall {
    /// Returns the name under which the audit log records the command, if it does.
    pub fn audit_action(&self) -> Option<&'static str> {
        audit_action(self.words.first()?)
    }

    /// Returns the command as a call, if it is a consumer's read or claim.
    pub fn to_poll(&self) -> Option<RedisCall> {
        let (name, args) = self.words.split_first().filter(|(name, _)| is_poll(name))?;
        let ((operation, _), db) = (CommandSpec::by_name(name)?, Database::new(self.db)?);
        Some(RedisCall::in_db(operation, db, args.to_vec()))
    }
}

impl ScriptCallReport {
    /// Returns the counts of the commands that this release knows, by their names in upper case.
    pub fn known_counts(&self) -> impl Iterator<Item = (&'static str, u32)> {
        self.counts.iter().filter_map(|(name, count)| Some((command_name(name)?, *count)))
    }
}

/// Returns the name of a command that scripts can use, in upper case.
fn command_name(name: &[u8]) -> Option<&'static str> {
    let operation = CommandSpec::by_name(name).map(|(_, it)| it.name);
    operation.or_else(|| KeyspaceCommand::by_name(name).map(KeyspaceCommand::name)).or_else(|| {
        let known = NON_DATA_COMMANDS.iter().copied().find(|it| it.eq_ignore_ascii_case(name))?;
        std::str::from_utf8(known).ok()
    })
}

fn is_poll(name: &[u8]) -> bool {
    ["XREADGROUP", "XCLAIM", "XAUTOCLAIM"].iter().any(|poll| name.eq_ignore_ascii_case(poll.as_bytes()))
}

fn audit_action(name: &[u8]) -> Option<&'static str> {
    use KeyspaceCommand::{FlushAll, FlushDb, SwapDb};
    KeyspaceCommand::by_name(name).filter(|it| matches!(it, FlushAll | FlushDb | SwapDb)).map(KeyspaceCommand::name)
}

impl ScriptCallLog {
    /// Returns a command as it is to be noted once it has succeeded, if it is wanted.
    pub(super) fn select(&self, db: Database, name: &[u8], args: &[Bytes]) -> Option<ScriptCall> {
        let has_room = self.bytes < BYTES_MAX;
        let is_wanted = match self.wanted {
            ReportedCalls::None => false,
            ReportedCalls::All if has_room => true,
            ReportedCalls::Audited if has_room && is_poll(name) => true,
            ReportedCalls::All | ReportedCalls::Audited => {
                audit_action(name).is_some()
                    && (has_room || self.report.calls.iter().all(|it| it.audit_action().is_none()))
            }
        };
        is_wanted.then(|| {
            let words = [name].into_iter().chain(args.iter().map(|arg| &arg[..])).take(BYTES_MAX / WORD_BYTES_MAX);
            let words = words.map(|word| Bytes::copy_from_slice(&word[..word.len().min(WORD_BYTES_MAX)]));
            ScriptCall { db: db.number(), words: words.collect() }
        })
    }

    /// Counts a command that has succeeded, and notes it if it was [selected](Self::select).
    pub(super) fn note(&mut self, name: &[u8], selected: Option<ScriptCall>, reply: &RedisReply) {
        if self.wanted == ReportedCalls::None || reply.failure().is_some() {
            return;
        }
        if let Some((_, count)) = self.report.counts.iter_mut().find(|(known, _)| known.eq_ignore_ascii_case(name)) {
            *count = count.saturating_add(1);
        } else if let Some(name) = command_name(name) {
            self.report.counts.push((Bytes::from_static(name.as_bytes()), 1));
        }
        if let Some(call) = selected {
            self.bytes += call.words.iter().map(|word| size_of::<Bytes>() + word.len()).sum::<usize>();
            self.report.calls.push(call);
        }
    }

    /// Attaches the commands noted since the last script to a reply. Those of a failed script were undone.
    pub(super) fn attach_to(&mut self, reply: RedisReply) -> RedisReply {
        let report = std::mem::take(&mut self.report);
        if report.counts.is_empty() || reply.failure().is_some() {
            reply
        } else {
            RedisReply::WithCalls(reply.into(), report.into())
        }
    }
}
