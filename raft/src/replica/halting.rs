//! Names the entry at which a replica halts, and the writes that are lost without it (decision 2).

use std::panic::{AssertUnwindSafe, catch_unwind, panic_any};

use steadfast_codec::types::ShardId;
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::request::KeyCommand;

use super::content::CommittedEntry;

/// How many of an entry's writes its replica names.
const NAMED_WRITES_MAX: usize = 8;

/// A write in a log. Its values are left out, since they may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedWrite {
    pub entry: u64,
    pub command: &'static str,
    /// The number of the keys' database, and their names.
    pub db: u8,
    pub keys: Vec<Vec<u8>>,
}

impl LoggedWrite {
    pub(super) fn without_keys(entry: u64, command: &'static str) -> Self {
        Self { entry, command, db: 0, keys: Vec::new() }
    }
}

impl CommittedEntry {
    /// Applies the entry by `apply`. If that panics, so does this, with a text that says how to get past the entry.
    pub(super) fn named_if_halting<T>(&self, shard: ShardId, apply: impl FnOnce() -> T) -> T {
        let apply = || {
            if let Some(planted) = steadfast_sys::mutant::key_of_planted_panic() {
                assert!(self.writes().iter().flat_map(|it| &it.keys).all(|key| key != planted), "a planted panic");
            }
            apply()
        };
        catch_unwind(AssertUnwindSafe(apply)).unwrap_or_else(|_reported| panic_any(self.describe_halt(shard)))
    }

    fn describe_halt(&self, shard: ShardId) -> String {
        let (index, writes) = (self.position().index, self.writes());
        let name = |it: &LoggedWrite| match it.keys.first() {
            Some(key) => format!("{} \"{}\"", it.command, key.escape_ascii()),
            None => it.command.to_owned(),
        };
        let mut names = Vec::from_iter(writes.iter().take(NAMED_WRITES_MAX).map(name));
        names.extend(writes.len().checked_sub(NAMED_WRITES_MAX + 1).map(|more| format!("{} more", more + 1)));
        format!(
            "entry {shard}:{index} ({}) cannot be applied, because of a bug; no stored data was changed; if it halts \
             every replica, give `steadfast cluster recover`, `backup --data` or `export --data` the flag --stop-before \
             {shard}:{index}, as docs/operate/recovery.md describes",
            names.join(", ")
        )
    }

    pub(super) fn writes(&self) -> Vec<LoggedWrite> {
        let entry = self.position().index;
        let without_keys = |command| vec![LoggedWrite::without_keys(entry, command)];
        let of_command = |command: &KeyCommand| {
            let (db, keys) = match (command.as_call(), command.key()) {
                (Some(call), _) => (call.db.number(), call.keys().map(<[u8]>::to_vec).collect()),
                (None, Some(key)) => (key.db().number(), vec![key.as_bytes().to_vec()]),
                (None, None) => (0, Vec::new()),
            };
            let command = match command {
                KeyCommand::Get(_) => return None,
                KeyCommand::Put { .. } => "PUT",
                KeyCommand::Delete(_) => "DELETE",
                KeyCommand::Increment(_) => "INCR",
                KeyCommand::Session(_) => "a step of a session",
                KeyCommand::Call(call) => call.is_write().then(|| call.name())?,
            };
            Some(LoggedWrite { entry, command, db, keys })
        };
        let commands = self.command_batch().into_iter().flat_map(|it| &it.commands);
        let writes = commands.flat_map(|command| match command {
            LogCommand::Write(request) if request.upload.is_some() => without_keys("a piece of a large write"),
            LogCommand::Write(request) => request.all_commands().filter_map(of_command).collect(),
            LogCommand::TwoPhase(_) => without_keys("a step of a write across shards"),
            LogCommand::Meta(_) | LogCommand::OwnSlots { .. } => without_keys("a change of the cluster"),
        });
        writes.collect()
    }
}
