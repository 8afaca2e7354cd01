//! Log entries, the commands in them, and the state machine's replies.
//!
//! An [`Entry`] is a timestamp and a list of commands; each command has its own reply. Everything that
//! affects a result is in the entry or in the state, never in configuration (D4).

use std::ops::RangeInclusive;

use steadfast_codec::types::{Epoch, Key, LogTime, Revision, Slot, TtlMs, Value};

pub mod access;
pub mod call;
pub mod codec;
pub mod eviction;
pub mod increment;
pub mod library;
pub mod membership;
pub mod meta;
pub mod namespace;
pub mod transaction;

use self::call::{Batch, Output};
use self::eviction::Eviction;
use self::increment::{Counted, Increment, Uncounted};
use self::meta::MetaCommand;
use self::namespace::Violation;
use self::transaction::{Aborted, Transacted, Transaction};

/// What one log entry holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The leader's log time when it proposed the entry.
    pub stamp: LogTime,
    /// How many expired keys the entry removes at most.
    pub expired_max: u32,
    /// The eviction to run after its commands. Only if every replica supports it.
    pub eviction: Option<Eviction>,
    /// At most [`steadfast_codec::limits::ENTRY_COMMANDS_MAX`], applied in order. None: a tick, which only advances the time.
    pub commands: Vec<Command>,
}

/// One change that a client or the node itself asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Stores a value, and with it a deadline or none.
    Put {
        /// The key to write.
        key: Key,
        /// Its new value.
        value: Value,
        /// Its TTL from the entry's time. `None`: no expiry, whatever it had before.
        ttl: Option<TtlMs>,
        /// What must hold for the key.
        condition: Condition,
    },
    /// Removes a key.
    Delete {
        /// The key to remove.
        key: Key,
        /// What must hold for the key.
        condition: Condition,
    },
    /// Makes the shard the owner of exactly these slots. Ignored unless `epoch` is higher than that of the last one
    /// applied.
    Own {
        /// Ascending, neither empty nor touching ranges.
        slots: Vec<RangeInclusive<Slot>>,
        /// The version of the slot map that says so.
        epoch: Epoch,
    },
    /// Changes the cluster's map, which the meta shard keeps.
    Meta(MetaCommand),
    /// Adds to a number.
    Increment {
        /// The key and the amount. Boxed, because commands are moved often and most are puts.
        increment: Box<Increment>,
        /// What must hold for the key.
        condition: Condition,
    },
    /// Runs several steps atomically.
    Transact(Box<Transaction>),
    /// Runs operations of [`crate::commands`]. Only if every replica supports them.
    Run(Box<Batch>),
}

/// What must hold for a key before a command may change it. Decided in apply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Nothing.
    #[default]
    Always,
    /// There is no such key (`If-None-Match: *`).
    Absent,
    /// There is such a key (`If-Match: *`).
    Present,
    /// The key has this revision (`If-Match: "7"`).
    RevisionIs(Revision),
}

/// The reply to one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// Its result.
    pub result: CommandResult,
    /// The shard's count of mutations right after the command.
    pub applied: Revision,
    /// The shard's time as the command was applied.
    pub log_time: LogTime,
}

/// The result of one command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandResult {
    /// The value was stored. Its revision is the reply's `applied`.
    Stored {
        /// Whether there was no such key before.
        created: bool,
        /// When the key expires, if ever.
        deadline: Option<LogTime>,
    },
    /// There is no such key any more. If it existed, the deletion counts as a mutation.
    Deleted {
        /// Whether there was one before.
        existed: bool,
    },
    /// The condition did not hold, so nothing changed.
    ConditionFailed {
        /// The key's revision, if there is such a key.
        current: Option<Revision>,
    },
    /// The shard does not own the key's slot, so nothing changed.
    WrongShard {
        /// The version of the slot map that the shard knows. 0: it owns nothing yet.
        epoch: Epoch,
    },
    /// The shard owns the slots of its newest `Own`, this one or a later one.
    Owned {
        /// The version of the slot map in force.
        epoch: Epoch,
    },
    /// The cluster map has the requested change, or a state in which it is ignored.
    Meta {
        /// The map's count of changes.
        version: Epoch,
        /// Whether this command was one of them.
        changed: bool,
    },
    /// The sum was stored. Its revision is the reply's `applied`.
    Counted(Counted),
    /// The increment failed, so nothing changed.
    Uncounted(Uncounted),
    /// The transaction was carried out.
    Transacted(Box<Transacted>),
    /// A step of the transaction failed, so nothing changed.
    Aborted(Aborted),
    /// Each operation's reply; `None`: a watched key had changed, so nothing was done.
    Outputs(Option<Vec<Output>>),
    /// It would have exceeded a limit of a namespace, so nothing changed.
    OverLimit(Box<Violation>),
}

impl Command {
    /// Whether it is a read-only transaction, for which an unknown outcome is harmless.
    pub fn only_reads(&self) -> bool {
        let Self::Transact(transaction) = self else { return false };
        let mut steps = transaction.then.iter().chain(&transaction.otherwise);
        steps.all(|step| matches!(step, transaction::Step::Get { .. }))
    }
}
