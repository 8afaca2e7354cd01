//! Operations on data: one file each, from which everything else is derived.
//!
//! ```text
//!   SET k v EX 60  -->  Operation "SET"  -->  parse: Args --> run: Edit or View --> Output
//!    name, arguments    by its number         bad arguments   pure, on every       rendered by HTTP,
//!                       in the log            stop here       replica alike        Redis and the CLI
//! ```
//!
//! An operation is declared once, as an [`Operation`] in a file of its own, and listed in [`OPERATIONS`].
//! How it is stored, forwarded between nodes, counted in metrics and shown in the docs comes from
//! there. `CONTRIBUTING.md` adds one step by step.
//!
//! # Invariants
//!
//! 1. An operation's position in the list is its permanent number: logs store it.
//! 2. An entry has the same results in every later release: replicas of two releases apply the same entries. So each
//!    operation is listed under the release that brought it, a later option says so with [`Args::since`], and a changed
//!    limit or behaviour depends on [`Edit::release`].
//! 3. An operation that fails has changed nothing.

use std::sync::LazyLock;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{LogTime, Release};

use crate::entry::call::{Call, Output};
use crate::failure::{Failure, FailureKind};

pub mod args;
pub mod bloom;
pub mod cost;
pub mod hash;
pub mod key;
pub mod list;
pub mod number;
pub mod pattern;
mod permissions;
pub(crate) mod request;
pub mod scan;
pub mod script;
pub mod set;
pub mod stream;
pub mod string;
pub mod wait;
pub mod zset;

#[cfg(test)]
mod tests;

use crate::context::CallContext;
use crate::keyspace::{Changes, Edit, Keyspace, View};
use args::{Args, Arity};
use cost::Cost;
use script::Stage;

macro_rules! operations {
    ($($release:ident: [$(&$folder:ident :: $file:ident $(:: $name:ident)*,)*],)*) => {
        /// All operations. The first has number 1.
        pub const OPERATIONS: &[&Operation] = &[$($(&$folder::$file$(::$name)*,)*)*];
        /// The release that brought each.
        const OPERATION_RELEASES: &[Release] = &[$($((Release::$release, stringify!($file)).0,)*)*];
    };
}

// New ones come last, under the release that will bring them.
operations![V0_2: [
    &key::delete::DELPREFIX,
    &key::expire::EXPIRE,
    &key::expire::PEXPIRE,
    &key::expire::EXPIREAT,
    &key::expire::PEXPIREAT,
    &key::persist::PERSIST,
    &key::ttl::TTL,
    &key::ttl::PTTL,
    &key::ttl::EXPIRETIME,
    &key::ttl::PEXPIRETIME,
    &string::getdel::GETDEL,
    &string::getex::GETEX,
    &string::get::GET,
    &string::get::STRLEN,
    &string::get::GETRANGE,
    &string::get::SUBSTR,
    &string::get::MGET,
    &string::set::SET,
    &string::set::SETNX,
    &string::set::SETEX,
    &string::set::PSETEX,
    &string::set::GETSET,
    &string::set::MSET,
    &string::set::MSETNX,
    &string::append::APPEND,
    &string::append::SETRANGE,
    &string::count::INCR,
    &string::count::DECR,
    &string::count::INCRBY,
    &string::count::DECRBY,
    &string::count::INCRBYFLOAT,
    &string::bits::GETBIT,
    &string::bits::SETBIT,
    &string::bits::BITCOUNT,
    &string::bits::BITPOS,
    &string::bits::BITOP,
    &key::delete::DEL,
    &key::exists::EXISTS,
    &key::exists::TYPE,
    &key::rename::RENAME,
    &key::rename::RENAMENX,
    &key::rename::COPY,
    &key::exists::DBSIZE,
    &key::delete::UNLINK,
    &key::exists::TOUCH,
    &key::exists::RANDOMKEY,
    &key::object::OBJECT,
    &key::object::MEMORY,
    &key::dump::DUMP,
    &key::dump::RESTORE,
    &string::lcs::LCS,
    &string::bitfield::BITFIELD,
    &string::bitfield::BITFIELD_RO,
    &key::items::ITEMS,
    &hash::set::HSET,
    &hash::set::HMSET,
    &hash::set::HSETNX,
    &hash::set::HDEL,
    &hash::set::HINCRBY,
    &hash::set::HINCRBYFLOAT,
    &hash::get::HGET,
    &hash::get::HMGET,
    &hash::get::HGETALL,
    &hash::get::HKEYS,
    &hash::get::HVALS,
    &hash::get::HLEN,
    &hash::get::HEXISTS,
    &hash::get::HSTRLEN,
    &hash::get::HRANDFIELD,
    &hash::get::HSCAN,
    &set::change::SADD,
    &set::change::SREM,
    &set::change::SMOVE,
    &set::change::SPOP,
    &set::get::SISMEMBER,
    &set::get::SMISMEMBER,
    &set::get::SCARD,
    &set::get::SMEMBERS,
    &set::get::SRANDMEMBER,
    &set::get::SSCAN,
    &set::combine::SUNION,
    &set::combine::SINTER,
    &set::combine::SDIFF,
    &set::combine::SUNIONSTORE,
    &set::combine::SINTERSTORE,
    &set::combine::SDIFFSTORE,
    &set::combine::SINTERCARD,
    &list::push::LPUSH,
    &list::push::RPUSH,
    &list::push::LPUSHX,
    &list::push::RPUSHX,
    &list::pop::LPOP,
    &list::pop::RPOP,
    &list::pop::LMPOP,
    &list::pop::LMOVE,
    &list::pop::RPOPLPUSH,
    &list::get::LLEN,
    &list::get::LINDEX,
    &list::get::LRANGE,
    &list::get::LPOS,
    &list::change::LSET,
    &list::change::LINSERT,
    &list::change::LREM,
    &list::change::LTRIM,
    &zset::add::ZADD,
    &zset::add::ZINCRBY,
    &zset::add::ZREM,
    &zset::get::ZSCORE,
    &zset::get::ZMSCORE,
    &zset::get::ZCARD,
    &zset::get::ZRANK,
    &zset::get::ZREVRANK,
    &zset::get::ZRANDMEMBER,
    &zset::get::ZSCAN,
    &zset::range::ZRANGE,
    &zset::range::ZRANGESTORE,
    &zset::range::ZREVRANGE,
    &zset::range::ZRANGEBYSCORE,
    &zset::range::ZREVRANGEBYSCORE,
    &zset::range::ZRANGEBYLEX,
    &zset::range::ZREVRANGEBYLEX,
    &zset::range::ZCOUNT,
    &zset::range::ZLEXCOUNT,
    &zset::range::ZREMRANGEBYRANK,
    &zset::range::ZREMRANGEBYSCORE,
    &zset::range::ZREMRANGEBYLEX,
    &zset::pop::ZPOPMIN,
    &zset::pop::ZPOPMAX,
    &zset::pop::ZMPOP,
    &zset::combine::ZUNION,
    &zset::combine::ZINTER,
    &zset::combine::ZDIFF,
    &zset::combine::ZUNIONSTORE,
    &zset::combine::ZINTERSTORE,
    &zset::combine::ZDIFFSTORE,
    &zset::combine::ZINTERCARD,
    &list::pop::BLPOP,
    &list::pop::BRPOP,
    &list::pop::BLMPOP,
    &list::pop::BLMOVE,
    &list::pop::BRPOPLPUSH,
    &zset::pop::BZPOPMIN,
    &zset::pop::BZPOPMAX,
    &zset::pop::BZMPOP,
    &script::EVAL,
    &script::EVALSHA,
    &script::EVAL_RO,
    &script::EVALSHA_RO,
    &zset::geo::GEOADD,
    &zset::geo::GEOPOS,
    &zset::geo::GEOHASH,
    &zset::geo::GEODIST,
    &zset::geo::GEOSEARCH,
    &zset::geo::GEORADIUS,
    &zset::geo::GEORADIUS_RO,
    &zset::geo::GEORADIUSBYMEMBER,
    &zset::geo::GEORADIUSBYMEMBER_RO,
    &hash::expire::HEXPIRE,
    &hash::expire::HPEXPIRE,
    &hash::expire::HEXPIREAT,
    &hash::expire::HPEXPIREAT,
    &hash::expire::HPERSIST,
    &hash::expire::HTTL,
    &hash::expire::HPTTL,
    &hash::expire::HEXPIRETIME,
    &hash::expire::HPEXPIRETIME,
    &hash::expire::HGETEX,
    &hash::expire::HGETDEL,
    &hash::expire::HSETEX,
    &key::sort::SORT,
    &key::sort::SORT_RO,
    &zset::geo::GEOSEARCHSTORE,
    &stream::add::XADD,
    &stream::add::XTRIM,
    &stream::add::XDEL,
    &stream::add::XSETID,
    &stream::range::XLEN,
    &stream::range::XRANGE,
    &stream::range::XREVRANGE,
    &stream::read::XREAD,
    &stream::read::XREADGROUP,
    &stream::read::XUNREAD,
    &stream::manage::XGROUP,
    &stream::claim::XACK,
    &stream::claim::XPENDING,
    &stream::claim::XCLAIM,
    &stream::claim::XAUTOCLAIM,
    &stream::info::XINFO,
    &stream::parts::XLOAD,
    &key::lease::MISSLEASE,
    &string::hyperloglog::PFADD,
    &string::hyperloglog::PFCOUNT,
    &bloom::add::BF_RESERVE,
    &bloom::add::BF_ADD,
    &bloom::add::BF_MADD,
    &bloom::add::BF_INSERT,
    &bloom::add::BF_LOAD,
    &bloom::get::BF_EXISTS,
    &bloom::get::BF_MEXISTS,
    &bloom::get::BF_CARD,
    &bloom::get::BF_INFO,
    &string::hyperloglog::PFMERGE,
    &script::FCALL,
    &script::FCALL_RO,
    &string::delifeq::DELIFEQ,
], V0_3: [
],];

/// Longest name of an operation.
const NAME_BYTES_MAX: usize = 32;

/// An operation on data.
#[derive(Debug)]
pub struct Operation {
    /// Its name, in capitals.
    pub name: &'static str,
    /// Its argument syntax.
    pub words: &'static str,
    /// What it does, in a sentence.
    pub summary: &'static str,
    /// What `ACL CAT` lists it under.
    pub category: crate::permissions::Category,
    /// Which of its arguments are keys.
    pub keys: Keys,
    /// How much it may do and return.
    pub cost: Cost,
    /// What it does.
    pub run: Run,
}

/// Which arguments are keys. All must be in one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keys {
    /// The first, counted from 1. 0: there are none, and the operation is for one shard, or for all in turn.
    pub first: u8,
    /// The last, counted from the end if it is negative: with -1 they go on to the end.
    pub last: i8,
    /// From one to the next.
    pub step: u8,
    /// The argument that gives the number of keys after it. 0: none.
    pub counted: u8,
    /// Whether the options of `SORT` may name more.
    pub sorts: bool,
    /// Whether they follow `STREAMS`, as half of the remaining arguments.
    pub after_streams: bool,
}

impl Keys {
    const fn of(first: u8, last: i8, step: u8) -> Self {
        Self { first, last, step, counted: 0, sorts: false, after_streams: false }
    }

    /// None of them.
    pub const NONE: Self = Self::of(0, 0, 0);
    /// The first.
    pub const FIRST: Self = Self::of(1, 1, 1);
    /// The second.
    pub const SECOND: Self = Self::of(2, 2, 1);
    /// The first two.
    pub const TWO: Self = Self::of(1, 2, 1);
    /// All.
    pub const ALL: Self = Self::of(1, -1, 1);
    /// All but the last.
    pub const ALL_BUT_LAST: Self = Self::of(1, -2, 1);
    /// All but the first.
    pub const ALL_FROM_SECOND: Self = Self::of(2, -1, 1);
    /// Every other one, from the first.
    pub const PAIRS: Self = Self::of(1, -1, 2);
    /// As many as the first says.
    pub const COUNTED: Self = Self { counted: 1, ..Self::NONE };
    /// As many as the second says.
    pub const COUNTED_BY_SECOND: Self = Self { counted: 2, ..Self::NONE };
    /// The first, and those of the options of `SORT`.
    pub const SORTED: Self = Self { sorts: true, ..Self::FIRST };
    /// The first, and as many more as the second says.
    pub const FIRST_AND_COUNTED: Self = Self { counted: 2, ..Self::FIRST };
    /// Those of streams.
    pub const AFTER_STREAMS: Self = Self { after_streams: true, ..Self::NONE };
}

/// How an operation parses its arguments: it returns the action to run on the data.
#[derive(Clone, Copy, Debug)]
pub enum Run {
    /// It reads.
    Read(fn(&mut Args<'_>) -> Result<Read, Failure>),
    /// It may write, at most its arguments plus one value.
    Write(fn(&mut Args<'_>) -> Result<Write, Failure>),
    /// It may write far more than its arguments: other keys' data, packed payloads, or whole blocks.
    Copy(fn(&mut Args<'_>) -> Result<Write, Failure>),
    /// It runs a script, of which only the effects are logged: see [`script`].
    Script(fn(&mut Args<'_>) -> Result<(), Failure>),
    /// Its results may differ between machines, so it is executed like a script.
    Ahead(fn(&mut Args<'_>) -> Result<Ahead, Failure>),
}

/// Reads. It depends only on its inputs: replicas must agree (D4).
pub type Read = Box<dyn FnOnce(&View<'_>) -> Result<Output, Failure>>;
/// Writes, under the same rule.
pub type Write = Box<dyn FnOnce(&mut Edit<'_>) -> Result<Output, Failure>>;

/// Writes through other operations, which are what is logged.
pub type Ahead = Box<dyn FnOnce(&mut Stage) -> Result<Output, Failure>>;

impl From<Failure> for Output {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl Operation {
    /// Finds an operation by its name, ignoring case, and returns it with its number.
    pub fn named(name: &[u8]) -> Option<(u16, &'static Self)> {
        const BUCKETS: usize = 512;
        fn bucket(name: &[u8]) -> usize {
            let add = |hash: usize, byte: &u8| 31 * hash + usize::from(byte.to_ascii_uppercase());
            name.iter().fold(0, |hash, byte| add(hash, byte) % BUCKETS)
        }
        static NUMBERS: LazyLock<Vec<Vec<u16>>> = LazyLock::new(|| {
            let mut numbers = vec![Vec::new(); BUCKETS];
            for (operation, number) in OPERATIONS.iter().zip(1..) {
                numbers[bucket(operation.name.as_bytes())].push(number);
            }
            numbers
        });
        let numbers = &NUMBERS[bucket(&name[..name.len().min(NAME_BYTES_MAX)])];
        let mut operations = numbers.iter().map(|it| (*it, OPERATIONS[usize::from(*it) - 1]));
        operations.find(|(_, operation)| name.eq_ignore_ascii_case(operation.name.as_bytes()))
    }

    /// Finds an operation by its number.
    pub fn numbered(number: u16) -> Option<&'static Self> {
        OPERATIONS.get(usize::from(number).checked_sub(1)?).copied()
    }

    /// Whether it may change anything.
    pub fn writes(&self) -> bool {
        !matches!(self.run, Run::Read(_))
    }

    /// Returns the keys among its arguments.
    pub fn keys<'a>(&self, words: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        self.keys.among(words)
    }
}

impl Keys {
    /// Returns the keys among `words`. Several steps of each request ask, so the usual case needs no iterator chain.
    fn among(self, words: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let mut first = words.first().filter(|_| self == Self::FIRST);
        let mut others = (self != Self::FIRST).then(|| Box::new(self.search(words)));
        std::iter::from_fn(move || first.take().or_else(|| others.as_mut()?.next()))
    }

    fn search(self, words: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let Self { first, last, step, counted, sorts, after_streams } = self;
        let from_behind = || (words.len() + 1).saturating_sub(last.unsigned_abs().into());
        let end = usize::try_from(last).unwrap_or_else(|_| from_behind());
        let skipped = usize::from(first.saturating_sub(1));
        let count = usize::from(counted).checked_sub(1).and_then(|at| words.get(at));
        let count = count.and_then(|count| args::integer(count)).unwrap_or(0);
        let more = words.iter().skip(counted.into()).take(usize::try_from(count).unwrap_or(0));
        let named = words.iter().take(end).skip(skipped).step_by(usize::from(step.max(1)));
        let sorted = key::sort::keys(if sorts { words } else { &[] });
        let of_streams = if after_streams { stream::read::Places::of(words).keys } else { 0..0 };
        named.chain(more).chain(sorted).chain(&words[of_streams])
    }
}

/// Validates a client's call, so that nothing is logged that would fail there, or that is not in `release`, which all
/// nodes run.
pub fn check(call: &Call, release: Release) -> Result<&'static Operation, Failure> {
    let operation = Operation::numbered(call.operation).ok_or("unknown command")?;
    let (words, words_max) = (call.words.len(), limits::CALL_WORDS_MAX);
    if words_max < words {
        let why =
            format!("the command has {words} words; one has at most {words_max}, so send several");
        return Err(Failure::limit(why));
    }
    let mut args = Args::new(operation, &call.words);
    let parsed = match operation.run {
        Run::Read(parse) => parse(&mut args).map(drop),
        Run::Write(parse) | Run::Copy(parse) => parse(&mut args).map(drop),
        Run::Script(parse) => parse(&mut args),
        Run::Ahead(parse) => parse(&mut args).map(drop),
    };
    // Redis counts the words before it reads any. A subcommand, which precedes the key, has counted its own.
    let fits = || operation.keys == Keys::SECOND || Arity::of(operation.words).allows(words);
    parsed.map_err(|why| if fits() { why } else { args.wrong_number() })?;
    args.end()?;
    let needed = OPERATION_RELEASES[usize::from(call.operation) - 1].max(args.release());
    // Requests wait for 0.2 by themselves, since a new cluster begins without it.
    if release.max(Release::V0_2) < needed {
        let why = format!(
            "this use of '{}' needs release {needed} on all nodes; finish the upgrade first",
            args.name()
        );
        return Err(why.into());
    }
    Ok(operation)
}

/// Runs read-only calls until together they exceed one call's reply or item budget, or one exceeds its own item budget.
/// The first always gets a result; the caller must retry the rest.
pub fn look(calls: &[Call], keyspace: &Keyspace, now: LogTime, mut context: CallContext) -> Looked {
    let (mut outputs, mut bytes, mut due) = (Vec::with_capacity(calls.len()), 0, None);
    let (mut visited, mut built) = (0, 0);
    for call in calls {
        let view = keyspace.view(now, context);
        let steps = usize::try_from(call.string_steps()).unwrap_or(usize::MAX);
        let output = view.visits().take(steps).map_or_else(Output::from, |()| read(call, &view));
        (bytes, visited) = (bytes + output.bytes(), visited + view.visited());
        let ran_out = output.failed_with(FailureKind::TooManyVisits);
        if (context.answer_bytes_max < bytes || ran_out) && !outputs.is_empty() {
            break;
        }
        // A single value is shared, not built.
        built += if matches!(output, Output::Bytes(_)) { 0 } else { output.bytes() };
        outputs.push(output);
        due = due.max(view.due());
        if context.visits_max <= visited || context.built_bytes_max <= built || ran_out {
            break;
        }
        context = context.next(context.answer_bytes_max);
    }
    due.map_or(Ok(outputs), Err)
}

/// The results of read-only calls; or the deadline of a key that is still in the state but expired by the reader's
/// time. The state's time must then advance first, or a key could be absent in one reply and present in the next.
pub type Looked = Result<Vec<Output>, LogTime>;

/// Runs a call that reads.
fn read(call: &Call, view: &View<'_>) -> Output {
    let run = || {
        let operation = Operation::numbered(call.operation).ok_or("unknown command")?;
        let Run::Read(parse) = operation.run else { return Err("this command writes".into()) };
        parse(&mut Args::new(operation, &call.words))?(view)
    };
    run().unwrap_or_else(Output::from)
}

/// Runs a call of an entry.
fn run_call(
    call: &Call,
    keyspace: &mut Keyspace,
    changes: &mut Changes,
    context: CallContext,
) -> Output {
    if !call.writes() {
        let output = read(call, &keyspace.view(keyspace.now(), context));
        return fit(output, context.answer_bytes_max).unwrap_or_else(Output::from);
    }
    let checkpoint = keyspace.checkpoint(|| limited_keys(call), changes);
    let output = write_if_answer_fits(call, keyspace, changes, context);
    match keyspace.enforce_limits(checkpoint, changes) {
        Ok(()) => output,
        Err(violation) => Failure::from(&violation).into(),
    }
}

/// Returns the keys for which a call is checked against the limits of namespaces. A consumer group records what it
/// delivers, and must be able to drain a stream that is full.
fn limited_keys(call: &Call) -> Vec<&[u8]> {
    match Operation::numbered(call.operation).map(|it| it.name) {
        Some("XREADGROUP" | "XCLAIM" | "XAUTOCLAIM") => Vec::new(),
        _ => call.keys().collect(),
    }
}

fn write_if_answer_fits(
    call: &Call,
    keyspace: &mut Keyspace,
    changes: &mut Changes,
    context: CallContext,
) -> Output {
    if limits::VALUE_BYTES_MAX < context.answer_bytes_max {
        // A write's reply is at most one value or its budget, so it is never undone.
        return write(call, &mut keyspace.edit(changes, context));
    }
    let mut start = keyspace.savepoint(changes);
    call.keys().for_each(|key| start.undo.save(keyspace, key));
    let output = write(call, &mut keyspace.edit(changes, context));
    fit(output, context.answer_bytes_max).unwrap_or_else(|failure| {
        keyspace.restore(start, changes);
        failure.into()
    })
}

/// Returns a reply if it fits the budget. An error always fits.
pub fn fit(output: Output, bytes_max: usize) -> Result<Output, Failure> {
    let fits =
        output.bytes() <= bytes_max || matches!(output, Output::Failed(_) | Output::Error(_));
    if fits {
        Ok(output)
    } else {
        Err(Failure::limit("the answers are too large together; this command was not carried out"))
    }
}

/// Runs a writing call from an entry.
fn write(call: &Call, edit: &mut Edit<'_>) -> Output {
    let mut run = || {
        let operation = Operation::numbered(call.operation).ok_or("unknown command")?;
        let (Run::Write(parse) | Run::Copy(parse)) = operation.run else {
            return Err("this command does not write".into());
        };
        parse(&mut Args::new(operation, &call.words))?(edit.by(operation.name))
    };
    run().unwrap_or_else(Output::from)
}

impl Call {
    /// Returns the keys that it names.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let keys = Operation::numbered(self.operation).map_or(Keys::NONE, |it| it.keys);
        keys.among(&self.words).map(|key| &key[..])
    }

    /// Whether it may change anything.
    pub fn writes(&self) -> bool {
        Operation::numbered(self.operation).is_some_and(Operation::writes)
    }

    /// Whether nil from it stands for a missing array, which RESP2 tells from a missing string.
    pub fn returns_array(&self) -> bool {
        Operation::numbered(self.operation).is_some_and(|it| match it.name {
            "LPOP" | "RPOP" => 1 < self.words.len(),
            name => matches!(name, "LMPOP" | "ZMPOP" | "XREAD" | "XREADGROUP"),
        })
    }

    /// Whether it may write more than its arguments and a value.
    pub fn copies(&self) -> bool {
        let operation = Operation::numbered(self.operation);
        operation.is_some_and(|it| matches!(it.run, Run::Copy(_)))
    }
}
