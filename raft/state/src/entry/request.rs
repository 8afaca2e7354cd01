//! The one request by which any protocol changes keys.
//!
//! ```text
//!                       conditions           commands            mode
//!   SET k v                                  Call                Batch
//!   WATCH k ... EXEC    k Unchanged          Call, Call, ...     Batch
//!   PUT, If-Match: "7"  k RevisionIs(7)      Put                 Single
//!   POST /v1/txn        any                  Get, Put, ...       Transaction
//! ```

use std::sync::Arc;

use bytes::Bytes;
use smallvec::SmallVec;
use steadfast_codec::SlotSet;
use steadfast_codec::types::{Key, ReleaseVersion, Revision, Slot, TtlMs, Value};

use super::access::UserRights;
use super::call::{RedisCall, ReportedCalls, ScriptTimeLimit};
use super::increment::IncrementCommand;
use super::modifiers::RequestModifiers;
use super::session::{self, SessionCommand};

use crate::rules::Rule;

/// Commands that run in order and without interleaving if all conditions hold.
///
/// What concerns a request as a whole, such as a lock's fencing token, belongs in its modifiers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteRequest {
    /// Evaluated in apply, before any command.
    pub conditions: Vec<Condition>,
    /// Each command sees what those before it did. Most requests have one command, which needs no allocation.
    pub commands: SmallVec<KeyCommand, 1>,
    /// What a failed condition or command means for the others.
    pub mode: Atomicity,
    /// Set if the request is a step of the upload of a larger request. It then has no conditions or commands.
    pub upload: Option<Box<(Upload, UploadStep)>>,
    pub modifiers: Option<Box<RequestModifiers>>,
}

/// The rules that a request runs by. The constructors of [`WriteRequest`] say which commands each takes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Atomicity {
    /// One command, with at most one condition on its key.
    Single,
    /// As etcd's `Txn`: all commands take effect, with one revision, or none does. Before 0.3, all keys are in one slot.
    Transaction {
        /// What runs instead if a condition does not hold.
        otherwise: Vec<KeyCommand>,
        /// Most bytes of values that the transaction may read. Logged, because replicas must agree (decision 2).
        read_bytes_max: u32,
    },
    /// As Redis: each call has its own revision and reply, and one that fails does not undo the others. Only if every
    /// replica runs 0.2 or later.
    Batch(BatchExecutionContext),
}

impl Atomicity {
    /// The mode of the request that commits a transaction which was too large for one entry, and was logged in pieces.
    pub(super) const EMPTY_TRANSACTION: Self = Self::Transaction { otherwise: Vec::new(), read_bytes_max: 0 };
}

/// What the calls of a batch depend on besides the keyspace. It is in the entry because replicas must agree (decision
/// 2).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent of each other")]
pub struct BatchExecutionContext {
    /// A release that all nodes run, as far as the sender knows. A shard applies this batch, and all later entries, by
    /// the rules of that release at least. Before 0.3 this field is not encoded, and neither is `is_transaction`.
    pub release: ReleaseVersion,
    /// Whether a [limit](crate::limit) that one call exceeds undoes all calls of the batch.
    pub is_transaction: bool,
    /// Whether the calls were only sent together, so that their sender divides them if they are undone. Since 0.6.
    pub is_pipeline: bool,
    /// Most bytes of all replies together: a call that would exceed it is not executed.
    pub output_bytes_max: u32,
    /// The least that an item within a reply counts as, since short items take far more memory than their length. Since
    /// 0.6.
    pub item_bytes_min: u8,
    /// Most collection items that each call scans.
    pub visits_max: u32,
    /// The sender's `value_bytes_max`. 0: none, as before 0.3, so that the limits of release 0.2 hold.
    pub value_bytes_max: u32,
    /// The seed for calls that choose at random.
    pub seed: u64,
    /// The permissions of scripts among the calls, for the leader that runs them. `None`: unrestricted.
    pub script_rights: Option<Box<UserRights>>,
    /// The slots that scripts' commands about all keys cover, if the client sees several node groups. Since 0.6.
    pub group_slots: Option<Arc<SlotSet>>,
    /// Whether scripts may use keys of any slot. If one needs another shard, the batch has no effect, and says so.
    pub may_cross_shards: bool,
    /// Whether scripts' replies come [with the keys that they read](super::call::RedisReply::WithReads). Since 0.4.
    pub reports_reads: bool,
    pub reported_calls: ReportedCalls,
    /// How long scripts may run. The leader sets this limit for itself; it is never encoded.
    pub script_time: ScriptTimeLimit,
    /// Whether a script has met a locked slot, so that the batch waits until no slot is locked. Never encoded.
    pub has_met_lock: bool,
    /// For how long scripts of the batch have let blocked clients go first. Never encoded.
    pub yielded_ms: u16,
    /// How many clients besides the first have calls in the batch. If there are any, the leader refuses the batch where
    /// it would otherwise wait for a lock or for memory. Never encoded.
    pub other_clients: u16,
}

/// One command of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyCommand {
    /// Reads a string with its revision.
    Get(Key),
    /// Stores a string.
    Put {
        key: Key,
        value: Value,
        /// Its TTL from the entry's time. `None`: that of its namespace or none, whatever it had before.
        ttl: Option<TtlMs>,
    },
    Delete(Key),
    /// Adds to a number. Boxed, because commands are moved often and few are increments.
    Increment(Box<IncrementCommand>),
    /// Runs an operation of [`crate::commands`].
    Call(RedisCall),
    /// Runs on [sessions](crate::sessions), as the only command of a transaction. Since 0.3.
    Session(Box<SessionCommand>),
}

/// What must hold for a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    /// The key to test.
    pub key: Key,
    /// The test.
    pub predicate: Predicate,
}

/// A test of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Predicate {
    /// There is no such key (`If-None-Match: *`).
    Absent,
    /// The key exists (`If-Match: *`).
    Present,
    /// The key, or the lease on it, has this revision (`If-Match: "7"`).
    RevisionIs(Revision),
    /// The key holds this string.
    ValueIs(Value),
    /// The key is as a read saw it (`WATCH`).
    Unchanged {
        /// The key's revision at the read; 0 if the key was missing.
        revision: Revision,
        /// The shard's revision at the read, which reveals a key that came and went. Since 0.3.
        since: Option<Revision>,
    },
}

/// Names an [upload](super::upload), a request too large for one entry that is logged in pieces, and the slot that
/// routes its steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Upload {
    pub id: u64,
    pub slot: Slot,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UploadStep {
    /// Stages the next bytes of the encoded request. Repeating it changes nothing.
    Piece(UploadPiece),
    /// Applies the staged request, and drops it. A request with scripts may run twice, so it stays until discarded.
    Commit { has_scripts: bool },
    /// Drops what is staged.
    Discard,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UploadPiece {
    pub offset: u32,
    pub total_bytes: u32,
    /// A first piece is refused if the shard's uploads would have more bytes together.
    pub staged_bytes_max: u32,
    pub bytes: Bytes,
}

impl WriteRequest {
    /// Returns a put, delete or increment. `predicate` tests its key for presence or revision.
    pub fn single(command: KeyCommand, predicate: Option<Predicate>) -> Self {
        let condition = predicate
            .map(|predicate| Condition { key: command.key().expect("calls go in batches").clone(), predicate });
        Self { conditions: Vec::from_iter(condition), ..command.into() }
    }

    /// Returns a transaction. It has no calls, and no condition is [`Predicate::Unchanged`].
    pub fn transaction(
        conditions: Vec<Condition>,
        then: Vec<KeyCommand>,
        otherwise: Vec<KeyCommand>,
        read_bytes_max: u32,
    ) -> Self {
        let mode = Atomicity::Transaction { otherwise, read_bytes_max };
        Self { conditions, commands: then.into(), mode, upload: None, modifiers: None }
    }

    pub fn session(command: SessionCommand) -> Self {
        Self::transaction(Vec::new(), vec![KeyCommand::Session(command.into())], Vec::new(), 0)
    }

    /// Returns a batch. Each condition is [`Predicate::Unchanged`].
    pub fn batch(
        conditions: Vec<Condition>,
        calls: impl IntoIterator<Item = RedisCall>,
        options: BatchExecutionContext,
    ) -> Self {
        let commands = calls.into_iter().map(KeyCommand::Call).collect();
        Self { conditions, commands, mode: Atomicity::Batch(options), upload: None, modifiers: None }
    }

    pub fn modifiers(&self) -> &RequestModifiers {
        const NONE: &RequestModifiers = &RequestModifiers::NONE;
        self.modifiers.as_deref().unwrap_or(NONE)
    }

    /// Returns the batch's options, if the request is a batch.
    pub fn batch_options(&self) -> Option<&BatchExecutionContext> {
        if let Atomicity::Batch(options) = &self.mode { Some(options) } else { None }
    }

    pub fn as_session_command(&self) -> Option<&SessionCommand> {
        if let [KeyCommand::Session(command)] = &self.commands[..] { Some(command) } else { None }
    }

    /// Returns the release that the request names, whose rules its shard follows from then on.
    pub fn release(&self) -> Option<ReleaseVersion> {
        let named = self.batch_options().map(|options| options.release).or_else(|| self.as_session_command()?.release);
        named.or_else(|| self.modifiers().has_slotted_record.then_some(Rule::SlottedIdempotencyRecords.release()))
    }

    /// Returns the batch's options mutably, if the request is a batch.
    pub fn batch_options_mut(&mut self) -> Option<&mut BatchExecutionContext> {
        if let Atomicity::Batch(options) = &mut self.mode { Some(options) } else { None }
    }

    /// Returns the request with this time limit for its scripts, if it is a batch.
    pub fn with_script_time(mut self, script_time: ScriptTimeLimit) -> Self {
        if let Some(options) = self.batch_options_mut() {
            options.script_time = script_time;
        }
        self
    }

    /// Returns the commands that may run, whether or not the conditions hold.
    pub fn all_commands(&self) -> impl Iterator<Item = &KeyCommand> {
        let otherwise = match &self.mode {
            Atomicity::Transaction { otherwise, .. } => &otherwise[..],
            Atomicity::Single | Atomicity::Batch(_) => &[],
        };
        self.commands.iter().chain(otherwise)
    }

    /// Returns the calls among the request's commands.
    pub fn calls(&self) -> impl Iterator<Item = &RedisCall> {
        self.commands.iter().filter_map(KeyCommand::as_call)
    }

    /// Counts a transaction's conditions and commands. A single command is 1, and a batch 0: calls count by arguments.
    pub fn transaction_item_count(&self) -> usize {
        match self.mode {
            Atomicity::Single => 1,
            Atomicity::Transaction { .. } => self.conditions.len() + self.all_commands().count(),
            Atomicity::Batch(_) => 0,
        }
    }

    /// Returns the step, if the request is one piece or other step of a larger request that is logged in pieces.
    pub fn upload_step(&self) -> Option<&UploadStep> {
        self.upload.as_deref().map(|(_, step)| step)
    }

    /// Whether the request changes no key, so that an unknown outcome is harmless: a read-only transaction, or a step
    /// of an upload other than its commit.
    pub fn is_read_only(&self) -> bool {
        if let Some(step) = self.upload_step() {
            return !matches!(step, UploadStep::Commit { .. });
        }
        matches!(self.mode, Atomicity::Transaction { .. })
            && !self.all_commands().any(KeyCommand::is_write)
            && self.modifiers().idempotency.is_none()
    }
}

/// A put, delete or increment without a condition.
impl From<KeyCommand> for WriteRequest {
    fn from(command: KeyCommand) -> Self {
        Self {
            conditions: Vec::new(),
            commands: SmallVec::from([command]),
            mode: Atomicity::Single,
            upload: None,
            modifiers: None,
        }
    }
}

impl KeyCommand {
    /// Returns the command's key, unless it is a call, which may have any number of keys.
    pub fn key(&self) -> Option<&Key> {
        match self {
            Self::Get(key) | Self::Put { key, .. } | Self::Delete(key) => Some(key),
            Self::Increment(increment) => Some(&increment.key),
            Self::Session(_) => Some(session::routing_key()),
            Self::Call(_) => None,
        }
    }

    /// Returns the Redis call, if this command is one.
    pub fn as_call(&self) -> Option<&RedisCall> {
        if let Self::Call(call) = self { Some(call) } else { None }
    }

    /// Converts the command into its Redis call, if it is one.
    pub fn into_call(self) -> Option<RedisCall> {
        if let Self::Call(call) = self { Some(call) } else { None }
    }
}
