//! Scripts: their commands, and what they may do to the data.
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

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{LogTime, Slot};

use super::args::{Args, NOT_AN_INTEGER, integer};
use super::cost::Cost;
use super::{Keys, Operation, Run, read, run_call};
use crate::context::CallContext;
use crate::entry::access::Rights;
use crate::entry::call::{Call, Output, Published, ScriptTime};
use crate::entry::request::BatchOptions;
use crate::failure::{Failure, FailureKind};
use crate::keyspace::undo::Undo;
use crate::keyspace::{Changes, Keyspace, View};
use crate::permissions::{Category, Denied, Permission};

const WORDS: &str = "script numkeys [key ...] [arg ...]";
const HASHED_WORDS: &str = "sha1 numkeys [key ...] [arg ...]";
const FUNCTION_WORDS: &str = "function numkeys [key ...] [arg ...]";

const fn script(name: &'static str, words: &'static str, summary: &'static str) -> Operation {
    Operation {
        name,
        words,
        summary,
        category: Category::Scripting,
        keys: Keys::COUNTED_BY_SECOND,
        cost: Cost::KEYS,
        run: Run::Script(check),
    }
}

pub(crate) const EVAL: Operation =
    script("EVAL", WORDS, "Runs a Lua script atomically: all or nothing.");
pub(crate) const EVALSHA: Operation =
    script("EVALSHA", HASHED_WORDS, "Runs a script cached on this node, by its SHA-1.");
pub(crate) const EVAL_RO: Operation = script("EVAL_RO", WORDS, "Read-only variant of EVAL.");
pub(crate) const EVALSHA_RO: Operation =
    script("EVALSHA_RO", HASHED_WORDS, "Read-only variant of EVALSHA.");
/// Calls a function. The receiving node replaces its name with a script.
pub const FCALL: Operation =
    script("FCALL", FUNCTION_WORDS, "Calls a function loaded by FUNCTION LOAD.");
/// Calls one that only reads.
pub const FCALL_RO: Operation =
    script("FCALL_RO", FUNCTION_WORDS, "Calls a function with the no-writes flag.");

/// Redis's error for an unknown script hash. Clients then send the source.
pub const NO_SCRIPT: Failure = Failure::custom("NOSCRIPT No matching script. Please use EVAL.");
/// Its error for a request to kill a script: each ends by itself, soon.
pub const NOT_BUSY: Failure = Failure::custom("NOTBUSY No scripts in execution right now.");
/// The only reply of a batch with a script that needs more than a brief run. Clients never see it.
pub const SLOW: Failure = Failure::fixed(FailureKind::Slow, "the script needs more time");
const NOT_ALLOWED: &str = "This Redis command is not allowed from script";
const NOT_ALLOWED_HERE: Failure = Failure::fixed(
    FailureKind::Limit,
    "This Redis command is not allowed from script here, though it is in Redis",
);

fn check(args: &mut Args<'_>) -> Result<(), Failure> {
    args.bytes()?;
    let count = integer(args.bytes()?).ok_or_else(|| {
        let is_function = args.name().starts_with("fcall");
        if is_function { Failure::invalid("Bad number of keys provided") } else { NOT_AN_INTEGER }
    })?;
    let count =
        usize::try_from(count).or(Err(Failure::invalid("Number of keys can't be negative")))?;
    if args.left() < count {
        return Err(Failure::invalid("Number of keys can't be greater than number of args"));
    }
    for _ in 0..count {
        args.key()?;
    }
    while 0 < args.left() {
        args.bytes()?;
    }
    Ok(())
}

/// A script that a client asks for.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// Its text, or the SHA-1 of that.
    pub text: &'a Bytes,
    /// Whether it is only the SHA-1: no node on its route had the source.
    pub is_hash: bool,
    /// Whether it must not write.
    pub only_reads: bool,
    /// The keys that it declares.
    pub keys: &'a [Bytes],
    /// Its other arguments.
    pub args: &'a [Bytes],
    /// Set if this is an operation executed like a script, rather than Lua source.
    pub operation: Option<&'a Call>,
}

impl Call {
    /// Returns the script that it asks for, if it does.
    pub fn script(&self) -> Option<Script<'_>> {
        let operation = Operation::numbered(self.operation)?;
        if let Run::Ahead(_) = operation.run {
            let (text, operation) = (self.words.first()?, Some(self));
            let (keys, args) = (&[][..], &[][..]);
            return Some(Script { text, is_hash: false, only_reads: false, keys, args, operation });
        }
        let Run::Script(_) = operation.run else { return None };
        let [text, count, rest @ ..] = &self.words[..] else { return None };
        let count = usize::try_from(integer(count)?).ok()?;
        let (keys, args) = rest.split_at_checked(count)?;
        let is_hash = operation.name.starts_with("EVALSHA");
        let only_reads = operation.name.ends_with("_RO");
        Some(Script { text, is_hash, only_reads, keys, args, operation: None })
    }

    /// Returns the slot that decides where it runs. A script without keys can run anywhere.
    pub fn slot(&self) -> Option<Slot> {
        let slot = self.keys().next().map(Slot::of_bytes);
        slot.or_else(|| self.script().map(|_| Slot::of_bytes(b"")))
    }
}

/// Where the keys of a script must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum KeyScope {
    /// It declared none, and there are other shards: no key is sure to be here.
    #[default]
    Nowhere,
    /// In the slot of those that it named.
    Slot(Slot),
    /// The shard has them all.
    Everywhere,
}

/// A copy of the data on which calls run before they are logged.
#[derive(Debug, Default)]
pub struct Stage {
    keyspace: Keyspace,
    /// The inputs of the next recorded call.
    context: Option<CallContext>,
    /// The inputs of unrecorded calls.
    aside: Option<CallContext>,
    written: Vec<Call>,
    /// What undoes the innermost [`Stage::attempt`], while there is one.
    undo: Option<Undo>,
    /// Messages to publish once the calls are logged.
    published: Vec<Published>,
    bytes: usize,
    /// The accounted size of the largest key that the last script grew.
    grown_key_bytes: u64,
    key_scope: KeyScope,
    only_reads: bool,
    is_brief: bool,
    /// What scripts may do. `None`: everything.
    rights: Option<Rights>,
}

impl Stage {
    /// Begins with this data, for the calls of `batch`.
    pub fn new(keyspace: Keyspace, batch: &BatchOptions) -> Self {
        let context = CallContext::by(batch);
        let aside = context.next(context.answer_bytes_max);
        // The replies to a script's writes are never sent to a client.
        let context = CallContext { answer_bytes_max: limits::SCRIPT_ANSWERS_BYTES_MAX, ..context };
        let (context, aside) = (Some(context), Some(aside));
        let (rights, is_brief) =
            (batch.script_rights.clone(), batch.script_time == ScriptTime::Brief);
        Self { keyspace, context, aside, rights, is_brief, ..Self::default() }
    }

    /// Returns the data as it is now, and the calls that made it so.
    pub fn end(self) -> (Keyspace, Vec<Call>) {
        (self.keyspace, self.written)
    }

    /// Returns the time.
    pub fn now(&self) -> LogTime {
        self.keyspace.now()
    }

    /// Returns the data's accounted bytes.
    pub fn bytes(&self) -> u64 {
        self.keyspace.bytes()
    }

    /// Returns the peak accounted size of the largest key that the last script grew; 0 if it grew none.
    pub fn grown_key_bytes(&self) -> u64 {
        self.grown_key_bytes
    }

    /// Returns the random seed.
    pub fn seed(&self) -> u64 {
        self.aside.map_or(0, |context| context.seed)
    }

    /// Whether scripts get only a brief run.
    pub fn is_brief(&self) -> bool {
        self.is_brief
    }

    /// Makes the script read-only from now on.
    pub fn only_read(&mut self) {
        self.only_reads = true;
    }

    /// Runs a script's command.
    pub fn call(&mut self, name: &[u8], words: Vec<Bytes>) -> Output {
        self.checked(name, words).unwrap_or_else(Output::from)
    }

    /// Whether the caller's rights allow a command.
    pub fn allows(&self, command: &[Bytes]) -> bool {
        command.split_first().is_some_and(|(name, words)| self.permit(name, words).is_ok())
    }

    fn permit(&self, name: &[u8], words: &[Bytes]) -> Result<(), Denied> {
        let Some(rights) = &self.rights else { return Ok(()) };
        if let Some((number, operation)) = Operation::named(name) {
            return rights
                .check(&Permission::of(number), operation.keys(words).map(|key| &key[..]));
        }
        let publishes =
            ["PUBLISH", "SPUBLISH"].into_iter().find(|it| name.eq_ignore_ascii_case(it.as_bytes()));
        let channel = words.first().map(|channel| &channel[..]);
        publishes.map_or(Ok(()), |name| {
            rights.check(&Permission { name, ..Permission::PUBLISH }, channel)
        })
    }

    fn checked(&mut self, name: &[u8], words: Vec<Bytes>) -> Result<Output, Failure> {
        self.permit(name, &words)?;
        let Some((number, operation)) = Operation::named(name) else {
            return self.other(name, &words);
        };
        if operation.keys == Keys::NONE {
            return Err(NOT_ALLOWED_HERE);
        }
        if matches!(operation.run, Run::Script(_)) {
            return Err(NOT_ALLOWED.into());
        }
        let call = Call { operation: number, words };
        super::check(&call, self.keyspace.release()).map_err(|why| {
            let instead = "Wrong number of args calling Redis command from script";
            if why.kind() == FailureKind::WrongArity { instead.into() } else { why }
        })?;
        if self.only_reads && operation.writes() {
            return Err("Write commands are not allowed from read-only scripts.".into());
        }
        let is_here = |key| match self.key_scope {
            KeyScope::Nowhere => false,
            KeyScope::Slot(slot) => Slot::of_bytes(key) == slot,
            KeyScope::Everywhere => true,
        };
        if !call.keys().all(is_here) {
            return Err(Failure::limit(
                "Script attempted to access a key in another slot than those of its KEYS: \
                 give them a common {tag}, and pass one at least",
            ));
        }
        if let Run::Ahead(_) = operation.run {
            // The script may catch its error, and must then find none of it applied.
            return Ok(self.attempt(|stage| stage.lead(&call)));
        }
        Ok(self.execute(&call))
    }

    /// Runs an operation whose writes are logged instead of itself.
    pub fn lead(&mut self, call: &Call) -> Result<Output, Failure> {
        let operation = Operation::numbered(call.operation).ok_or("unknown command")?;
        let Run::Ahead(parse) = operation.run else { return Err(NOT_ALLOWED.into()) };
        parse(&mut Args::new(operation, &call.words))?(self)
    }

    /// Runs a nested call, which must not fail.
    pub fn write(&mut self, operation: &Operation, words: Vec<Bytes>) -> Result<Output, Failure> {
        let (operation, _) = Operation::named(operation.name.as_bytes()).expect("it is listed");
        let output = self.execute(&Call { operation, words });
        if let Output::Failed(why) = output { Err(why) } else { Ok(output) }
    }

    /// Returns what a read would see now.
    pub fn view(&self) -> View<'_> {
        self.keyspace
            .view(self.now(), self.aside.expect("a stage begins with what calls are given"))
    }

    /// Records a message. Its receivers are not known yet.
    fn publish(&mut self, is_sharded: bool, words: &[Bytes; 2]) -> Result<Output, Failure> {
        if self.only_reads {
            return Err("Write commands are not allowed from read-only scripts.".into());
        }
        let [channel, payload] = words.clone();
        if limits::CHANNEL_BYTES_MAX < channel.len() {
            return Err(Failure::limit("the channel's name is too long"));
        }
        let message = Published { is_sharded, channel, payload };
        self.bytes += message.bytes();
        if limits::TRANSACTION_BYTES_MAX < self.bytes {
            return Err(Failure::limit("the script publishes and writes too much"));
        }
        self.published.push(message);
        Ok(Output::Integer(0))
    }

    /// Returns a reply together with the messages published for it.
    pub fn publishing(&mut self, answer: Output) -> Output {
        match std::mem::take(&mut self.published) {
            none if none.is_empty() => answer,
            messages => Output::Publishing(Box::new(answer), messages),
        }
    }

    /// Handles commands that are not data operations.
    fn other(&mut self, name: &[u8], words: &[Bytes]) -> Result<Output, Failure> {
        match (name.to_ascii_uppercase().as_slice(), words) {
            (name @ (b"PUBLISH" | b"SPUBLISH"), [_, _]) => {
                let words = words.first_chunk().expect("there are two");
                self.publish(name == b"SPUBLISH", words)
            }
            (b"TIME", []) => {
                let ms = self.now().0;
                let parts = [ms / 1_000, ms % 1_000 * 1_000];
                Ok(Output::List(parts.map(|it| Output::Bytes(it.to_string().into())).to_vec()))
            }
            (b"PING", []) => Ok(Output::Status("PONG".into())),
            (b"PING" | b"ECHO", [word]) => Ok(Output::Bytes(word.clone())),
            (b"SELECT", [index]) if index == "0" => Ok(Output::Done),
            (b"KEYS" | b"SCAN" | b"FLUSHALL" | b"FLUSHDB", _) => Err(NOT_ALLOWED_HERE),
            (name, _) if ELSEWHERE.contains(&name) => Err(NOT_ALLOWED.into()),
            _ => Err("Unknown Redis command called from script".into()),
        }
    }

    /// Runs a call, and records it if it changed anything.
    pub fn execute(&mut self, call: &Call) -> Output {
        let (Some(context), Some(aside)) = (self.context, self.aside) else {
            unreachable!("a stage begins with what calls are given")
        };
        if !call.writes() {
            self.aside = Some(aside.next(aside.answer_bytes_max));
            return read(call, &self.keyspace.view(self.now(), aside));
        }
        let bytes = self.bytes + call.bytes();
        if limits::TRANSACTION_BYTES_MAX < bytes || self.written.len() == limits::SCRIPT_WRITES_MAX
        {
            let (most, in_all) = (limits::SCRIPT_WRITES_MAX, limits::TRANSACTION_BYTES_MAX);
            let why = format!("a script writes {most} times at most, and {in_all} bytes in all");
            return Failure::limit(why).into();
        }
        if let Some(undo) = &mut self.undo {
            call.keys().for_each(|key| undo.save(&self.keyspace, key));
        }
        let largest =
            |keyspace: &Keyspace| call.keys().map(|key| keyspace.key_bytes(key)).max().unwrap_or(0);
        let (before, largest_before) = (self.keyspace.applied(), largest(&self.keyspace));
        let output = run_call(call, &mut self.keyspace, &mut Changes::default(), context);
        if self.keyspace.applied() != before {
            let largest = Some(largest(&self.keyspace)).filter(|now| largest_before < *now);
            self.grown_key_bytes = self.grown_key_bytes.max(largest.unwrap_or(0));
            self.bytes = bytes;
            self.written.push(call.clone());
            self.context =
                Some(context.next(context.answer_bytes_max.saturating_sub(output.bytes())));
        }
        output
    }

    /// Runs steps atomically, rolling back if they fail.
    pub fn attempt(&mut self, steps: impl FnOnce(&mut Self) -> Result<Output, Failure>) -> Output {
        let (outer, context) = (self.undo.replace(self.keyspace.undo()), self.context);
        let (written, published, bytes) = (self.written.len(), self.published.len(), self.bytes);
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
                self.keyspace.roll_back(undo, &mut Changes::default());
                (self.context, self.bytes) = (context, bytes);
                self.written.truncate(written);
                self.published.truncate(published);
                why.into()
            }
        }
    }

    /// Runs a script whose keys must be within `key_scope`.
    pub fn run(
        &mut self,
        script: &Script<'_>,
        key_scope: KeyScope,
        run: &mut Interpreter<'_>,
    ) -> Result<Output, Failure> {
        (self.key_scope, self.only_reads, self.grown_key_bytes) = (key_scope, script.only_reads, 0);
        let (result, after) = run(script, std::mem::take(self));
        *self = after;
        result
    }
}

/// Runs a script's source, and hands back the stage.
pub type Interpreter<'a> =
    dyn FnMut(&Script<'_>, Stage) -> (Result<Output, Failure>, Stage) + Send + 'a;

/// Connection and node commands, which scripts cannot use.
const ELSEWHERE: &[&[u8]] = &[
    b"ACL",
    b"AUTH",
    b"CLIENT",
    b"CLUSTER",
    b"COMMAND",
    b"CONFIG",
    b"DISCARD",
    b"EXEC",
    b"FUNCTION",
    b"HELLO",
    b"INFO",
    b"MULTI",
    b"PSUBSCRIBE",
    b"QUIT",
    b"RESET",
    b"SCRIPT",
    b"SSUBSCRIBE",
    b"SUBSCRIBE",
    b"UNWATCH",
    b"WAIT",
    b"WATCH",
];
