//! What scripts may do to the data.
//!
//! ```text
//!   EVAL text 1 k 5  -->  the leader runs the text on a copy of the data  -->  its writes, as calls, in the log
//!                             redis.call(...) = Stage::call                    SET k 5 | EXPIRE k 60
//! ```
//!
//! The log holds only a script's effects. The code that runs it is [above](crate::machine::effects): the state knows
//! nothing of interpreters.
//!
//! # Invariants
//!
//! 1. Replaying the recorded calls on the earlier data has the same outcome: each call gets the
//!    same inputs.
//! 2. A script that fails changes nothing and records nothing.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::limits::{self, RequestLimits, ScriptLimits};
use steadfast_codec::types::{Database, LogTime, ReleaseVersion, Slot};
use steadfast_codec::{Feature, SlotSet, budget};

use super::args::{RedisArgParser, parse_db, parse_integer};
use super::cost::CommandCost;
use super::cross_shard::keyspace::CrossShardKeyspace;
use super::key::cursors::ShardScanCursors;
use super::key::delete::DELPREFIX;
use super::key::keyspace::KeyspaceCommand;
use super::script_calls::ScriptCallLog;
use super::script_host::{FORBIDDEN_COMMANDS, NON_DATA_COMMANDS, ScriptHost};
use super::subscriptions::SubscriptionKind;
use super::{CommandHandler, CommandSpec, KeySpec, run_call, run_read_call};
use crate::context::CommandContext;
use crate::entry::access::UserRights;
use crate::entry::call::{
    LookupMode, RedisCall, RedisReply, ScriptKeyChange, ScriptKeyUse, ScriptPublishedMessage, ScriptTimeLimit,
};
use crate::entry::request::{BatchExecutionContext, WriteRequest};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::event::{FIELD_EXPIRY, KeyEvent};
use crate::keyspace::lookups::{KeyLookups, LookupKind};
use crate::keyspace::undo::UndoLog;
use crate::keyspace::{AppliedKeyChanges, Keyspace, KeyspaceReadView};
use crate::limit::{NEEDS_FULL_RUN, NEEDS_LOCKED_KEYS, NEEDS_OTHER_SHARDS};
use crate::permissions::{AccessDenied, AclCategory, CommandPermission, RequiredAccess};

mod all_keys;
mod precedence;

/// Redis's error for a request to kill a script while none runs.
pub const NOT_BUSY: Failure = Failure::custom("NOTBUSY No scripts in execution right now.");

/// Most bytes of the keys that the scripts of a batch report as read, each counted with its place in a list.
const REPORTED_READS_BYTES_MAX: usize = 1 << 20;

/// Most events of a script that are reported with its reads.
const REPORTED_CHANGES_MAX: usize = 64;

const NOT_ALLOWED: &str = "This Redis command is not allowed from script";
const SEVERAL_SHARDS: Failure = Failure::from_static(
    FailureKind::Limit,
    "This Redis command is not allowed from script here: it concerns all keys, and a script sees only one of \
     this cluster's shards. Send it by itself, or to the port of --redis",
);
const READ_ONLY: &str = "Write commands are not allowed from read-only scripts.";
const WRONG_ARITY: &str = "Wrong number of args calling Redis command from script";

/// What a transaction sends for `KEYS`, `FLUSHDB`, `PUBLISH` and the like. It runs as a script's call does, with the same checks.
pub const KEYSPACE: CommandSpec = CommandSpec {
    name: "KEYSPACE",
    synopsis: "command [arg ...]",
    summary: "Runs a command that names no key, as a transaction does.",
    category: AclCategory::Keyspace,
    keys: KeySpec::NONE,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Nondeterministic(|args| {
        let (name, mut rest) = (args.next_bytes()?.clone(), Vec::new());
        while 0 < args.remaining() {
            rest.push(args.next_bytes()?.clone());
        }
        if name.eq_ignore_ascii_case(b"PUBLISH") || name.eq_ignore_ascii_case(b"SPUBLISH") {
            args.require(Feature::LoggedMessages);
            return Ok(Box::new(move |stage| stage.validate_and_execute(&name, rest)));
        }
        Ok(Box::new(move |stage| {
            let command = KeyspaceCommand::by_name(&name).ok_or(NOT_ALLOWED)?;
            stage.run_keyspace_command(command, &rest)
        }))
    }),
};

#[derive(Clone, Copy, Debug)]
pub struct ScriptInvocation<'a> {
    /// The script's source text, or the SHA-1 of that text.
    pub text: &'a Bytes,
    /// Whether `text` is only the SHA-1: no node on the call's route had the source.
    pub is_hash: bool,
    pub is_read_only: bool,
    pub db: Database,
    pub keys: &'a [Bytes],
    pub args: &'a [Bytes],
    /// Set if the call is an operation executed like a script, rather than Lua source.
    pub operation: Option<&'a RedisCall>,
}

impl RedisCall {
    #[inline]
    pub fn as_script(&self) -> Option<ScriptInvocation<'_>> {
        let operation = CommandSpec::by_number(self.operation)?;
        if let CommandHandler::Nondeterministic(_) = operation.handler {
            let (text, operation) = (self.args.first()?, Some(self));
            let (keys, args) = (&[][..], &[][..]);
            return Some(ScriptInvocation {
                text,
                is_hash: false,
                is_read_only: false,
                db: self.db,
                keys,
                args,
                operation,
            });
        }
        let CommandHandler::Script(_) = operation.handler else { return None };
        let [text, count, rest @ ..] = &self.args[..] else { return None };
        let count = usize::try_from(parse_integer(count)?).ok()?;
        let (keys, args) = rest.split_at_checked(count)?;
        let is_hash = operation.name.starts_with("EVALSHA");
        let is_read_only = operation.name.ends_with("_RO");
        Some(ScriptInvocation { text, is_hash, is_read_only, db: self.db, keys, args, operation: None })
    }

    /// Whether the call runs a script or function, rather than an operation that is executed like one.
    pub fn is_lua(&self) -> bool {
        self.as_script().is_some_and(|script| script.operation.is_none())
    }

    /// Returns the slot that decides where the call runs. A script without keys can run anywhere.
    #[inline]
    pub fn slot(&self) -> Option<Slot> {
        let slot = self.keys().next().map(Slot::for_key_bytes);
        slot.or_else(|| self.as_script().map(|_| Slot::for_key_bytes(b"")))
    }
}

/// Where the keys of a script must be.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum ScriptKeyScope {
    /// The script declared no keys, and there are other shards: no key is sure to be on this shard.
    #[default]
    Nowhere,
    /// In the slot of the keys that the script declared.
    Slot(Slot),
    /// In these slots, those of the shard. For other slots, the script must run again across shards.
    Shard(Arc<[RangeInclusive<Slot>]>),
    /// Anywhere: the shard has all slots, or the script runs across shards.
    Everywhere,
}

/// A copy of a shard's keyspace on which calls run before they are logged.
#[derive(Debug, Default)]
pub struct ScriptScratchKeyspace {
    /// Names the running script alike in each run of its request, at any leader: the batch's seed plus its position.
    pub script_id: u64,
    /// The copied keyspace. If `shards` is set, it has only the keys of the running nondeterministic operation.
    keyspace: Keyspace,
    /// Set if calls run across shards.
    shards: Option<Box<CrossShardKeyspace>>,
    /// Set once a script has asked for keys that the batch can only have if it runs again.
    unmet_need: Option<Failure>,
    /// The context of the next recorded call.
    context: Option<CommandContext>,
    unlogged_context: Option<CommandContext>,
    written: Vec<RedisCall>,
    /// What undoes the innermost [`ScriptScratchKeyspace::run_atomically`], while there is one.
    undo: Option<UndoLog>,
    /// What the calls that are not recorded have looked up.
    lookups: KeyLookups,
    /// Whether the running script is no use of the keys that it reads.
    lookup_mode: LookupMode,
    /// Messages to publish once the calls are logged.
    published: Vec<ScriptPublishedMessage>,
    /// The keys that the running script has read. `None`: they are not asked for, or are too many.
    reads: Option<BTreeSet<Bytes>>,
    /// Events that the running script has caused, while its reads are asked for.
    changes: Vec<ScriptKeyChange>,
    read_bytes: usize,
    calls: ScriptCallLog,
    bytes: usize,
    /// The accounted size of the largest key that the last script grew.
    largest_grown_key_size: u64,
    key_scope: ScriptKeyScope,
    group_slots: Option<Arc<SlotSet>>,
    /// The database of the running script. Its `SELECT` does not outlast it.
    db: Database,
    /// What `TIME` has told the running script. A shard that the script reaches afterwards may have a later time.
    reported_time: Option<LogTime>,
    is_read_only: bool,
    is_brief: bool,
    limits: ScriptLimits,
    /// The rights of the scripts' caller. `None`: everything.
    rights: Option<UserRights>,
    /// The `SCAN` cursors that are shared with the node. `None`: no cursor outlasts its `SCAN`, so the next one
    /// searches for its key.
    cursors: Option<Arc<ShardScanCursors>>,
    /// `None`: the node is alone, and has no subscribers.
    host: Option<Arc<ScriptHost>>,
    turn: precedence::ScriptTurn,
}

impl ScriptScratchKeyspace {
    /// Returns a scratch keyspace in which the calls of `batch` run on `keyspace`.
    pub fn new(keyspace: Keyspace, batch: &BatchExecutionContext) -> Self {
        let context = CommandContext::from_batch(batch);
        let unlogged_context = context.for_next_call(context.reply_bytes_max);
        // The replies to a script's writes are never sent to a client.
        let context = CommandContext { reply_bytes_max: limits::SCRIPT_REPLIES_BYTES_MAX, ..context };
        let (context, unlogged_context) = (Some(context), Some(unlogged_context));
        let (rights, group_slots) = (batch.script_rights.as_deref().cloned(), batch.group_slots.clone());
        let (is_brief, script_id) = (batch.script_time == ScriptTimeLimit::Brief, batch.seed);
        Self { keyspace, context, unlogged_context, rights, group_slots, is_brief, script_id, ..Self::default() }
    }

    /// Returns a scratch keyspace in which the calls of `batch` run on `shards`. [`ScriptScratchKeyspace::into_shards`]
    /// gives `shards` back.
    pub(crate) fn across_shards(shards: CrossShardKeyspace, batch: &BatchExecutionContext) -> Self {
        let (keyspace, cursors) = (shards.empty_keyspace(), Some(Arc::clone(shards.cursors())));
        Self { shards: Some(shards.into()), cursors, ..Self::new(keyspace, batch) }
    }

    pub(crate) fn into_shards(self) -> CrossShardKeyspace {
        *self.shards.expect("it was made with them")
    }

    /// Makes `SCAN` share its cursors with the node.
    pub fn with_cursors(mut self, cursors: &Arc<ShardScanCursors>) -> Self {
        self.cursors.get_or_insert_with(|| Arc::clone(cursors));
        self
    }

    pub fn set_host(&mut self, host: &Arc<ScriptHost>) {
        self.host.get_or_insert_with(|| Arc::clone(host));
    }

    /// Whether `bytes` more fit within the process's memory limit.
    pub fn process_has_room_for(&self, bytes: u64) -> bool {
        (self.host().has_room_for)(bytes)
    }

    fn host(&self) -> Arc<ScriptHost> {
        self.host.clone().unwrap_or_default()
    }

    /// Has scripts run within `limits` instead of the lowest ones.
    pub fn set_script_limits(&mut self, limits: ScriptLimits) {
        self.limits = limits;
    }

    pub fn script_limits(&self) -> ScriptLimits {
        self.limits
    }

    /// Refuses calls that write while the copied keyspace has more than `bytes_max`.
    pub fn limit_data_bytes(&mut self, bytes_max: u64) {
        self.keyspace.limit_trial_bytes(Some(bytes_max));
    }

    /// Returns the resulting keyspace and the recorded calls, and adds the lookups of the other calls to `lookups`.
    pub(crate) fn into_keyspace_and_writes(mut self, lookups: &mut KeyLookups) -> (Keyspace, Vec<RedisCall>) {
        self.keyspace.remove_trial_limit();
        lookups.extend(self.lookups);
        (self.keyspace, self.written)
    }

    /// Returns what a script may write. Two of the longest values always fit.
    fn write_limits(&self) -> RequestLimits {
        let value_bytes_max = self.context.map_or(0, |context| context.value_bytes_max);
        RequestLimits {
            value_bytes_max,
            request_bytes_max: self.limits.bytes_max.max(2 * value_bytes_max),
            transaction_commands_max: self.limits.writes_max,
            ..RequestLimits::DEFAULT
        }
    }

    pub(crate) fn now(&self) -> LogTime {
        self.shards.as_ref().map_or(self.keyspace.now(), |shards| shards.now())
    }

    /// Returns a release that all nodes run.
    pub fn release(&self) -> ReleaseVersion {
        self.keyspace.release()
    }

    pub fn data_bytes(&self) -> u64 {
        self.keyspace.bytes()
    }

    /// Returns the part of [`Self::data_bytes`] that is charged for deadlines.
    pub fn deadline_bytes(&self) -> u64 {
        self.keyspace.deadline_bytes()
    }

    /// Returns the peak accounted size of the largest key that the last script grew; 0 if it grew none.
    pub fn largest_grown_key_size(&self) -> u64 {
        self.largest_grown_key_size
    }

    pub fn seed(&self) -> u64 {
        self.unlogged_context.map_or(0, |context| context.seed)
    }

    /// Returns the limit on the replies of the running batch.
    pub fn reply_bytes_max(&self) -> usize {
        self.unlogged_context.map_or(0, |context| context.reply_bytes_max)
    }

    /// Returns the least that an item within a reply counts as.
    pub fn item_bytes_min(&self) -> u8 {
        self.unlogged_context.map_or(0, |context| context.item_bytes_min)
    }

    pub fn has_brief_time_limit(&self) -> bool {
        self.is_brief
    }

    pub fn set_read_only(&mut self) {
        self.is_read_only = true;
    }

    pub fn redis_call(&mut self, name: &[u8], args: Vec<Bytes>) -> RedisReply {
        let reported = self.calls.select(self.db, name, &args);
        // The interpreter must not be unwound. No script catches a limit, and `run_any` then unwinds anew.
        let reply = budget::catch(|| self.validate_and_execute(name, args));
        let reply =
            reply.unwrap_or_else(|_| Err(Failure::limit_exceeded("no memory"))).unwrap_or_else(RedisReply::from);
        self.calls.note(name, reported, &reply);
        reply
    }

    /// Whether the caller's rights allow a command.
    pub fn is_permitted(&self, command: &[Bytes]) -> Result<bool, Failure> {
        let (name, args) =
            command.split_first().ok_or("Please specify at least one argument for this redis lib call")?;
        let is_known = CommandSpec::by_name(name).is_some()
            || KeyspaceCommand::by_name(name).is_some()
            || NON_DATA_COMMANDS.iter().chain(FORBIDDEN_COMMANDS).any(|it| name.eq_ignore_ascii_case(it));
        if !is_known {
            return Err("Invalid command passed to redis.acl_check_cmd()".into());
        }
        Ok(self.check_permission(name, args).is_ok())
    }

    fn check_permission(&self, name: &[u8], args: &[Bytes]) -> Result<(), AccessDenied> {
        let Some(rights) = &self.rights else { return Ok(()) };
        if let Some(command) = KeyspaceCommand::by_name(name) {
            return command.check_rights(rights, self.db, args);
        }
        if let Some((operation, _)) = CommandSpec::by_name(name) {
            let call = RedisCall::in_db(operation, self.db, args.to_vec());
            rights.check_call(&call)?;
            return call.geosearchstore_args().map_or(Ok(()), |args| self.check_permission(b"GEOSEARCHSTORE", &args));
        }
        let on_channels = |name| CommandPermission { name, ..CommandPermission::PUBLISH };
        let on_connection = |name| CommandPermission::new(name, AclCategory::Connection, RequiredAccess::Login);
        let channel = args.first().map(|channel| &channel[..]);
        match name.to_ascii_uppercase().as_slice() {
            b"PUBLISH" => rights.check_access(&on_channels("PUBLISH"), channel),
            b"SPUBLISH" => rights.check_access(&on_channels("SPUBLISH"), channel),
            b"PUBSUB" => rights.check_access(&on_channels("PUBSUB"), []),
            b"COMMAND" => rights.check_access(&on_connection("COMMAND"), []),
            _ => Ok(()),
        }
    }

    fn validate_and_execute(&mut self, name: &[u8], args: Vec<Bytes>) -> Result<RedisReply, Failure> {
        if let Some(command) = KeyspaceCommand::by_name(name) {
            return self.run_keyspace_command(command, &args);
        }
        self.check_permission(name, &args)?;
        let Some((number, operation)) = CommandSpec::by_name(name) else {
            return self.run_non_data_command(name, &args);
        };
        if operation.keys == KeySpec::NONE || matches!(operation.handler, CommandHandler::Script(_)) {
            return Err(NOT_ALLOWED.into());
        }
        let call = RedisCall { operation: number, db: self.db, args, lookup_mode: self.lookup_mode };
        let limits = RequestLimits { value_bytes_max: self.write_limits().value_bytes_max, ..RequestLimits::LOWEST };
        super::validate_call_within(&call, self.keyspace.release(), limits)
            .map_err(|why| if why.kind() == FailureKind::WrongArity { WRONG_ARITY.into() } else { why })?;
        if let Some(args) = call.geosearchstore_args() {
            return self.validate_and_execute(b"GEOSEARCHSTORE", args);
        }
        if self.is_read_only && operation.is_write() {
            return Err(READ_ONLY.into());
        }
        self.check_key_scope(&call)?;
        if !operation.is_write() {
            call.keys().for_each(|key| self.note_read(key));
        }
        if call.is_locked_in(&self.keyspace) {
            return Err(self.locked_out());
        }
        self.yield_to_blocked_clients(&call)?;
        if let CommandHandler::Nondeterministic(_) = operation.handler {
            // The script may catch its error, and must then find none of it applied.
            return Ok(self.run_atomically(|stage| stage.run_nondeterministic(&call)));
        }
        Ok(if operation.is_write() { self.execute_and_record(&call) } else { self.read_for_script(&call) })
    }

    /// Runs a script's read, whose reply no client gets. One that is too large for a brief run asks for a full run.
    fn read_for_script(&mut self, call: &RedisCall) -> RedisReply {
        let output = self.read(call, if self.is_brief { 0 } else { self.limits.bytes_max });
        if !output.is_too_large() {
            return output;
        }
        self.unmet_need = self.unmet_need.take().or(self.is_brief.then_some(NEEDS_FULL_RUN));
        self.ask_for_second_attempt();
        Failure::limit_exceeded("the script reads more than script_bytes_max in one call").into()
    }

    /// After a call's reply was too large, has the batch undone if this is its first attempt: at the second, items
    /// count as no more than the node's memory requires.
    fn ask_for_second_attempt(&mut self) {
        if self.unlogged_context.is_some_and(|context| context.reply_budget().has_second_attempt()) {
            self.unmet_need.get_or_insert(crate::limit::REPLIES_TOO_LARGE);
        }
    }

    /// Runs a read. Its reply may have `bytes_max`, or what the batch's replies may have if that is more.
    fn read(&mut self, call: &RedisCall, bytes_max: usize) -> RedisReply {
        let aside = self.unlogged_context.expect("a stage begins with what calls are given");
        self.unlogged_context = Some(aside.for_next_call(aside.reply_bytes_max));
        let now = self.now();
        // A reply that only the script gets is in memory once.
        let aside = CommandContext { item_bytes_min: aside.item_bytes_min.min(limits::REPLY_ITEM_BYTES), ..aside };
        let context = CommandContext { reply_bytes_max: aside.reply_bytes_max.max(bytes_max), ..aside };
        // A script may read any string whole.
        let reply_bytes_max = context.reply_bytes_max.max(aside.value_bytes_max + limits::COMMAND_HEADER_BYTES_MAX);
        match &mut self.shards {
            Some(shards) => shards.run_call(call, CommandContext { reply_bytes_max, ..aside }),
            None => {
                run_read_call(call, &self.keyspace.read_view(now, context).noting(&self.lookups, call.lookup_kind()))
            }
        }
    }

    fn note_read(&mut self, key: &[u8]) {
        if self.reads.as_mut().is_some_and(|reads| reads.insert(Bytes::copy_from_slice(key))) {
            self.read_bytes += key.len() + size_of::<Bytes>();
            self.reads.take_if(|_| REPORTED_READS_BYTES_MAX < self.read_bytes);
        }
    }

    fn note_changes(&mut self, events: Vec<KeyEvent>) {
        let Some(reads) = &self.reads else { return };
        // Whether a key or field expires within this call or just before it is for the log to say.
        let caused =
            events.into_iter().filter(|event| !["", FIELD_EXPIRY, DELPREFIX.name].contains(&&*event.operation));
        let changes = caused.map(|event| event.key.into_bytes()).filter(|key| key.len() <= limits::KEY_BYTES_MAX);
        let changes = changes.map(|key| ScriptKeyChange { was_read_before: reads.contains(&key), key });
        self.changes.extend(changes.take(REPORTED_CHANGES_MAX - self.changes.len()));
    }

    /// Attaches the keys that the script has read to its reply. A failure stays as it is: others act on its kind.
    fn attach_reads(&mut self, reply: RedisReply) -> RedisReply {
        let changes = std::mem::take(&mut self.changes);
        match self.reads.take().filter(|_| reply.failure().is_none()) {
            Some(keys) => {
                RedisReply::WithReads(reply.into(), ScriptKeyUse { reads: Vec::from_iter(keys), changes }.into())
            }
            None => reply,
        }
    }

    fn check_key_scope(&mut self, call: &RedisCall) -> Result<(), Failure> {
        let is_here = |key| match &self.key_scope {
            ScriptKeyScope::Nowhere => false,
            ScriptKeyScope::Slot(slot) => Slot::for_key_bytes(key) == *slot,
            ScriptKeyScope::Shard(slots) => slots.iter().any(|range| range.contains(&Slot::for_key_bytes(key))),
            ScriptKeyScope::Everywhere => true,
        };
        if self.key_scope == ScriptKeyScope::Everywhere || call.keys().all(is_here) && !call.has_patterns_across_slots()
        {
            return Ok(());
        }
        Err(self.out_of_scope(Failure::limit_exceeded(
            "Script attempted to access a key in another slot than those of its KEYS: \
             give them a common {tag}, and pass one at least",
        )))
    }

    /// Notes that the script needs keys outside the slot or shard that it may use. `why` is a failure of the kind
    /// `Limit`, so that the script cannot catch it.
    fn out_of_scope(&mut self, why: Failure) -> Failure {
        self.unmet_need = matches!(self.key_scope, ScriptKeyScope::Shard(_)).then_some(NEEDS_OTHER_SHARDS);
        why
    }

    /// Notes that the script needs keys that a cross-shard commit has locked, and returns a failure of the kind
    /// `Limit`, which ends the script.
    fn locked_out(&mut self) -> Failure {
        self.unmet_need = Some(NEEDS_LOCKED_KEYS);
        Failure::limit_exceeded("the key is locked")
    }

    /// Runs an operation whose writes are logged instead of itself.
    pub fn run_nondeterministic(&mut self, call: &RedisCall) -> Result<RedisReply, Failure> {
        let operation = CommandSpec::by_number(call.operation).ok_or("unknown command")?;
        let CommandHandler::Nondeterministic(parse) = operation.handler else { return Err(NOT_ALLOWED.into()) };
        let run = parse(&mut RedisArgParser::new(operation, call))?;
        if let Some(shards) = &mut self.shards {
            self.keyspace = shards.gather(call.stored_keys())?;
        }
        run(self)
    }

    /// Runs a nested call, which must not fail.
    pub(crate) fn run_and_record_write_command(
        &mut self,
        operation: &CommandSpec,
        args: Vec<Bytes>,
    ) -> Result<RedisReply, Failure> {
        let output = self.execute_and_record(&RedisCall::of(operation, self.db, args));
        if let RedisReply::Failed(why) = output { Err(why) } else { Ok(output) }
    }

    /// Returns what a read would see now.
    pub(crate) fn view(&self) -> KeyspaceReadView<'_> {
        let context = self.unlogged_context.expect("a stage begins with what calls are given");
        self.keyspace.read_view(self.keyspace.now(), context).noting(&self.lookups, Some(LookupKind::Read))
    }

    /// Queues a message that a script publishes, and returns how many would receive it now.
    fn queue_publish(&mut self, is_sharded: bool, args: &[Bytes; 2]) -> Result<RedisReply, Failure> {
        if self.is_read_only {
            return Err(READ_ONLY.into());
        }
        let [channel, payload] = args.clone();
        if limits::CHANNEL_BYTES_MAX < channel.len() {
            return Err(Failure::limit_exceeded("the channel's name is too long"));
        }
        let kind = if is_sharded { SubscriptionKind::ShardChannel } else { SubscriptionKind::Channel };
        let receivers = self.host.as_ref().map_or(0, |host| host.subscribers.receivers(kind, &channel));
        let message = ScriptPublishedMessage { is_sharded, channel, payload };
        self.bytes += message.encoded_size();
        if self.write_limits().request_bytes_max < self.bytes {
            return Err(Failure::limit_exceeded("the script publishes and writes more than script_bytes_max"));
        }
        self.published.push(message);
        Ok(RedisReply::from_count(receivers))
    }

    fn run_non_data_command(&mut self, name: &[u8], args: &[Bytes]) -> Result<RedisReply, Failure> {
        match (name.to_ascii_uppercase().as_slice(), args) {
            (name @ (b"PUBLISH" | b"SPUBLISH"), [_, _]) => {
                let args = args.first_chunk().expect("there are two");
                self.queue_publish(name == b"SPUBLISH", args)
            }
            (b"PUBSUB", _) => {
                let reply = self.host().pubsub(args, self.rights.as_ref());
                reply.ok_or_else(|| "Unknown PUBSUB subcommand, or wrong number of args, from script".into())
            }
            (b"WAIT", [_, _]) => self.host().wait(args),
            (b"WAITAOF", [_, _, _]) => self.host().wait_for_disks(args),
            (b"COMMAND", _) => self.host().command(args),
            (b"TIME", []) => {
                let now = self.now();
                let ms = self.reported_time.get_or_insert(now).0;
                let parts = [ms / 1_000, ms % 1_000 * 1_000];
                Ok(RedisReply::List(parts.map(|it| RedisReply::Bytes(it.to_string().into())).to_vec()))
            }
            (b"PING", []) => Ok(RedisReply::Status("PONG".into())),
            (b"PING" | b"ECHO", [arg]) => Ok(RedisReply::Bytes(arg.clone())),
            (b"SELECT", [index]) => {
                self.db = parse_db(index)?;
                Ok(RedisReply::Done)
            }
            (name, _) if NON_DATA_COMMANDS.contains(&name) => Err(WRONG_ARITY.into()),
            (name, _) if FORBIDDEN_COMMANDS.contains(&name) => Err(NOT_ALLOWED.into()),
            _ => Err("Unknown Redis command called from script".into()),
        }
    }

    /// Runs a call, and records it if it changed anything.
    fn execute_and_record(&mut self, call: &RedisCall) -> RedisReply {
        if !call.is_write() {
            return self.read(call, 0);
        }
        let context = self.context.expect("a stage begins with what calls are given");
        let bytes = self.bytes + call.encoded_bytes();
        let RequestLimits { transaction_commands_max: most, request_bytes_max: in_all, .. } = self.write_limits();
        if in_all < bytes || most <= self.written.len() {
            let why = format!(
                "a script writes {most} times at most (script_writes_max), and {in_all} bytes in all (script_bytes_max)"
            );
            return Failure::limit_exceeded(why).into();
        }
        let (output, has_changed) = match &mut self.shards {
            Some(shards) => {
                let before = shards.written_bytes();
                (shards.run_call(call, context), before < shards.written_bytes())
            }
            None => self.write_locally(call, context),
        };
        if has_changed {
            self.bytes = bytes;
            self.written.push(call.clone());
            self.context = Some(context.for_next_call(context.bytes_left_after(&output)));
        } else if output.is_too_large() {
            self.ask_for_second_attempt();
        }
        output
    }

    /// Runs a write on the local copy of the keyspace. Returns its reply, and whether anything changed.
    fn write_locally(&mut self, call: &RedisCall, context: CommandContext) -> (RedisReply, bool) {
        if let Some(undo) = &mut self.undo {
            call.stored_keys().for_each(|key| undo.save(&self.keyspace, &key));
        }
        let largest =
            |keyspace: &Keyspace| call.keys().map(|key| keyspace.key_and_value_size(call.db, key)).max().unwrap_or(0);
        let (before, largest_before) = (self.keyspace.revision(), largest(&self.keyspace));
        let mut changes = AppliedKeyChanges::default();
        let output = run_call(call, &mut self.keyspace, &mut changes, context);
        self.note_changes(changes.events);
        let largest = Some(largest(&self.keyspace)).filter(|now| largest_before < *now);
        self.largest_grown_key_size = self.largest_grown_key_size.max(largest.unwrap_or(0));
        let has_changed = self.keyspace.revision() != before;
        if !has_changed {
            self.lookups.extend(changes.lookups);
        }
        (output, has_changed)
    }

    /// Runs the calls of a batch with scripts, and returns their replies, or the failure that has undone them all.
    pub(crate) fn run_batch(
        &mut self,
        batch: &WriteRequest,
        options: &BatchExecutionContext,
        key_scope: impl Fn(&RedisCall) -> ScriptKeyScope,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<Vec<RedisReply>, Failure> {
        let mut outputs = Vec::with_capacity(batch.commands.len());
        self.calls.wanted = options.reported_calls;
        let whole = self.run_atomically(|stage| {
            let mut room = CommandContext::from_batch(options);
            for (at, call) in batch.calls().enumerate() {
                stage.script_id = options.seed.wrapping_add(at as u64);
                stage.turn = precedence::ScriptTurn::new(options, stage.written.len());
                stage.reads = (options.reports_reads && call.is_lua()).then(BTreeSet::new);
                let output = match options.script_time.trial_run_failure_of_call(at) {
                    Some(why) => why.clone().into(),
                    None => stage.run_atomically(|stage| {
                        room.reply_budget().check(stage.run_any(call, key_scope(call), run)?)
                    }),
                };
                if let Some(need) = stage.unmet_need.take() {
                    return Err(need);
                }
                if stage.is_brief && output.failed_with(FailureKind::Slow) {
                    return Err(NEEDS_FULL_RUN);
                }
                if let Some(why) = options.undoing_failure(&output, batch.commands.len()) {
                    return Err(batch.undone_at(at, why));
                }
                room.reply_bytes_max = room.bytes_left_after(&output);
                let output = stage.attach_reads(output);
                outputs.push(stage.calls.attach_to(output));
            }
            Ok(RedisReply::Done)
        });
        let RedisReply::Failed(why) = whole else { return Ok(outputs) };
        self.lookups.truncate(0);
        Err(why)
    }

    /// Runs steps atomically, rolling back if they fail.
    fn run_atomically(&mut self, steps: impl FnOnce(&mut Self) -> Result<RedisReply, Failure>) -> RedisReply {
        let (outer, context) = (self.undo.replace(self.keyspace.begin_undo_log()), self.context);
        let (written, published, bytes) = (self.written.len(), self.published.len(), self.bytes);
        let savepoint = self.shards.as_mut().map(|shards| shards.savepoint());
        let result = steps(self);
        let undo = std::mem::replace(&mut self.undo, outer).expect("the attempt has its own");
        match result {
            Ok(output) => {
                if let Some(outer) = &mut self.undo {
                    outer.extend(undo);
                }
                output
            }
            Err(why) => {
                self.keyspace.roll_back(undo, &mut AppliedKeyChanges::default());
                if let Some((shards, savepoint)) = self.shards.as_mut().zip(savepoint) {
                    shards.roll_back_to(savepoint);
                }
                (self.context, self.bytes) = (context, bytes);
                self.written.truncate(written);
                self.published.truncate(published);
                self.changes.clear();
                why.into()
            }
        }
    }

    /// Runs a call of a batch. If it is a script, its keys must be within `key_scope`.
    fn run_any(
        &mut self,
        call: &RedisCall,
        key_scope: ScriptKeyScope,
        run: &mut ScriptRunnerFn<'_>,
    ) -> Result<RedisReply, Failure> {
        let Some(script) = call.as_script() else { return Ok(self.execute_and_record(call)) };
        (self.key_scope, self.is_read_only, self.largest_grown_key_size) = (key_scope, script.is_read_only, 0);
        (self.db, self.reported_time, self.lookup_mode) = (script.db, None, call.lookup_mode);
        // Each script draws its own random numbers.
        self.unlogged_context = self.unlogged_context.map(|it| it.for_next_call(it.reply_bytes_max));
        let (result, after) = run(&script, std::mem::take(self));
        budget::check();
        *self = after;
        let reply = result?;
        Ok(match std::mem::take(&mut self.published) {
            none if none.is_empty() => reply,
            messages => RedisReply::WithMessages(Box::new(reply), messages),
        })
    }
}

/// Runs a script's source, and hands back the scratch keyspace.
pub type ScriptRunnerFn<'a> = dyn FnMut(&ScriptInvocation<'_>, ScriptScratchKeyspace) -> (Result<RedisReply, Failure>, ScriptScratchKeyspace)
    + Send
    + 'a;
