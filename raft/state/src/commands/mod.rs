//! Operations on data: one file each, from which everything else is derived.
//!
//! ```text
//!   SET k v EX 60  -->  CommandSpec    -->  RedisArgParser -->  handler      -->  RedisReply
//!   name, arguments     by its number       bad arguments       pure, on every    rendered by HTTP,
//!                       in the log          stop here           replica alike     Redis and the CLI
//! ```
//!
//! An operation is declared once, as a [`CommandSpec`] in a file of its own, and listed in [`OPERATIONS`].
//! How it is stored, forwarded between nodes, counted in metrics and shown in the docs comes from
//! there. `CONTRIBUTING.md` adds one step by step.
//!
//! # Invariants
//!
//! 1. An operation's position in the list is its permanent number: logs store it.
//! 2. An entry has the same results in every later release: replicas of two releases apply the same entries. So a new
//!    operation is listed with its feature, a new option says so with [`RedisArgParser::require`], and a changed limit
//!    or behaviour depends on a [`Rule`].
//! 3. An operation that fails has changed nothing.

use std::sync::LazyLock;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Key, ReleaseVersion};

use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::{Failure, FailureKind};
use crate::permissions::AclCategory;
use crate::rules::Rule;

pub mod args;
pub mod bloom;
pub mod cost;
pub mod cross_shard;
pub mod eval;
pub mod following;
pub mod glob;
pub mod hash;
pub mod item_page;
pub mod key;
pub mod list;
pub mod nulls;
pub mod number;
pub mod paged;
mod permissions;
pub mod prepared;
mod probe;
pub(crate) mod request;
mod run;
pub mod scan;
pub mod script;
mod script_calls;
pub mod script_host;
pub mod set;
pub mod stream;
pub mod string;
pub mod subscriptions;
pub mod wait;
pub mod zset;

#[cfg(test)]
mod tests;

use args::{CommandArity, ReadReply, RedisArgParser, WriteReply};
use cost::CommandCost;
pub use run::ReadAttempt;
use run::run_read_call;
pub(crate) use run::{run_call, run_read_calls};
use script::ScriptScratchKeyspace;

use steadfast_codec::Feature;

use crate::keyspace::Keyspace;

macro_rules! operations {
    ($(&$folder:ident :: $file:ident $(:: $name:ident)* $(if $feature:ident)?,)*) => {
        /// All operations. An operation's number is its position in this list, from 1.
        // A constant would be compiled anew, with all handlers, in each crate that reads it.
        pub static OPERATIONS: &[&CommandSpec] = &[$(&$folder::$file$(::$name)*,)*];
        /// The feature that each of the `OPERATIONS` needs, if any, in the same order.
        static OPERATION_FEATURES: &[&[Feature]] = &[$(&[$(Feature::$feature)?],)*];
    };
}

// New ones come last. One that the previous release lacks names its feature: `&key::copy::COPY if CopyCommand,`.
operations![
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
    &string::incr::INCR,
    &string::incr::DECR,
    &string::incr::INCRBY,
    &string::incr::DECRBY,
    &string::incr::INCRBYFLOAT,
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
    &eval::EVAL,
    &eval::EVALSHA,
    &eval::EVAL_RO,
    &eval::EVALSHA_RO,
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
    &stream::export::XLOAD,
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
    &eval::FCALL,
    &eval::FCALL_RO,
    &string::delifeq::DELIFEQ,
    &key::rename::MOVE,
    &string::delex::DELEX,
    &string::delex::DIGEST,
    &string::set::MSETEX,
    &string::increx::INCREX,
    &stream::delete::XDELEX,
    &stream::delete::XACKDEL,
    &stream::claim::XNACK,
    &stream::idempotent::XCFGSET,
    &script::KEYSPACE,
    &key::exists::KEYVERSION,
    &string::rate_limit::RATELIMIT,
    &string::memcached::MC_GET,
    &string::memcached::MC_GAT,
    &string::memcached::MC_TOUCH,
    &string::memcached::MC_SET,
    &string::memcached::MC_APPEND,
    &string::memcached::MC_DEL,
    &string::memcached::MC_INCR,
    &string::memcached::MC_CLAIM,
    &stream::read::XHASCONSUMER,
    &key::rename::SWAPDB,
];

/// The latest Redis release whose commands on the core types all exist in steadfast. Clients choose commands by it.
pub const REDIS_VERSION: &str = "8.4.0";
/// `REDIS_VERSION` as a number, with a byte for each part.
pub const REDIS_VERSION_NUMBER: u32 = 0x0008_0400;

/// Longest name of an operation.
const NAME_BYTES_MAX: usize = 32;

/// The declaration of a Redis command on data.
#[derive(Debug)]
pub struct CommandSpec {
    /// Its name, in capitals.
    pub name: &'static str,
    pub synopsis: &'static str,
    pub summary: &'static str,
    /// What `ACL CAT` lists the command under.
    pub category: AclCategory,
    pub keys: KeySpec,
    /// How much the command may do and return.
    pub cost: CommandCost,
    pub handler: CommandHandler,
}

/// Which of a command's arguments are keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    /// The position of the first key, counted from 1. 0: no key has a fixed position. Without any keys, the operation
    /// is for one shard, or for all in turn.
    pub first: u8,
    /// The position of the last key, counted from the end if it is negative: with -1 the keys go on to the end.
    pub last: i8,
    /// The distance from one key to the next, in arguments.
    pub step: u8,
    /// The argument that gives the number of keys after it. 0: none.
    pub numkeys_at: u8,
    /// Whether `SORT` options may name more keys.
    pub has_sort_options: bool,
    /// Whether the keys follow `STREAMS`, as half of the remaining arguments.
    pub after_streams: bool,
    /// How the operation may be split among the shards of its keys. `None`: it needs its keys together.
    pub split: Option<KeySplit>,
}

/// How an operation that works key by key makes its reply from those of its parts, each of which has some of its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeySplit {
    /// The reply lists a value for each key, as that of `MGET` does.
    Values,
    /// Every part takes effect, and counts are added, as for `DEL`.
    Sum,
    /// If one part replies 0, no part takes effect, as for `MSETNX`.
    AllOrNothing,
    /// The keys are tried in order until one gives a reply, as for `BLPOP`.
    FirstFound,
}

impl KeySpec {
    const fn range(first: u8, last: i8, step: u8) -> Self {
        Self { first, last, step, numkeys_at: 0, has_sort_options: false, after_streams: false, split: None }
    }

    const fn split(self, split: KeySplit) -> Self {
        Self { split: Some(split), ..self }
    }

    pub const NONE: Self = Self::range(0, 0, 0);
    pub const FIRST: Self = Self::range(1, 1, 1);
    pub(crate) const SECOND: Self = Self::range(2, 2, 1);
    pub(crate) const TWO: Self = Self::range(1, 2, 1);
    pub const ALL: Self = Self::range(1, -1, 1);
    pub(crate) const ALL_BUT_LAST: Self = Self::range(1, -2, 1);
    pub(crate) const ALL_FROM_SECOND: Self = Self::range(2, -1, 1);
    /// Every second argument is a key, from the first on.
    pub(crate) const PAIRS: Self = Self::range(1, -1, 2);
    /// The first argument says how many keys follow it.
    pub(crate) const COUNTED: Self = Self { numkeys_at: 1, ..Self::NONE };
    /// The first argument says how many keys follow it, each before a value.
    pub(crate) const COUNTED_PAIRS: Self = Self { step: 2, ..Self::COUNTED };
    /// The second argument says how many keys follow it.
    pub(crate) const COUNTED_BY_SECOND: Self = Self { numkeys_at: 2, ..Self::NONE };
    /// The first argument is a key, and the options of `SORT` may name more.
    pub(crate) const SORTED: Self = Self { has_sort_options: true, ..Self::FIRST };
    /// The first argument is a key, and the second says how many more follow it.
    pub(crate) const FIRST_AND_COUNTED: Self = Self { numkeys_at: 2, ..Self::FIRST };
    /// The keys are the first half of the arguments after `STREAMS`.
    pub(crate) const AFTER_STREAMS: Self = Self { after_streams: true, ..Self::NONE };
}

/// How an operation parses its arguments and runs: see [`args`].
#[derive(Clone, Copy, Debug)]
pub enum CommandHandler {
    Read(fn(&mut RedisArgParser<'_>) -> ReadCommandResult),
    /// The operation may write, at most its arguments plus one value.
    Write(fn(&mut RedisArgParser<'_>) -> WriteCommandResult),
    /// The operation may write far more than its arguments: other keys' data, packed payloads, or whole blocks.
    Copy(fn(&mut RedisArgParser<'_>) -> WriteCommandResult),
    /// The operation runs a script, of which only the effects are logged: see [`script`].
    Script(fn(&mut RedisArgParser<'_>) -> Result<(), Failure>),
    /// The operation's results may differ between machines, so it is executed like a script.
    Nondeterministic(fn(&mut RedisArgParser<'_>) -> Result<ScratchKeyspaceCommandFn, Failure>),
}

pub type ReadCommandResult = Result<ReadReply, Failure>;
pub type WriteCommandResult = Result<WriteReply, Failure>;

/// The body of a nondeterministic operation, which runs on a copy of the keyspace. It writes through other operations,
/// which are what is logged.
pub type ScratchKeyspaceCommandFn = Box<dyn FnOnce(&mut ScriptScratchKeyspace) -> Result<RedisReply, Failure>>;

impl From<Failure> for RedisReply {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

impl CommandSpec {
    /// Finds an operation by its name, ignoring case, and returns it with its number.
    pub fn by_name(name: &[u8]) -> Option<(u16, &'static Self)> {
        const BUCKETS: usize = 512;
        fn name_bucket(name: &[u8]) -> usize {
            let add = |hash: usize, byte: &u8| 31 * hash + usize::from(byte.to_ascii_uppercase());
            name.iter().fold(0, |hash, byte| add(hash, byte) % BUCKETS)
        }
        static NUMBERS: LazyLock<Vec<Vec<u16>>> = LazyLock::new(|| {
            let mut numbers = vec![Vec::new(); BUCKETS];
            for (operation, number) in OPERATIONS.iter().zip(1..) {
                numbers[name_bucket(operation.name.as_bytes())].push(number);
            }
            numbers
        });
        let numbers = &NUMBERS[name_bucket(&name[..name.len().min(NAME_BYTES_MAX)])];
        let mut operations = numbers.iter().map(|it| (*it, OPERATIONS[usize::from(*it) - 1]));
        operations.find(|(_, operation)| name.eq_ignore_ascii_case(operation.name.as_bytes()))
    }

    #[inline]
    pub fn by_number(number: u16) -> Option<&'static Self> {
        let unnamed = || probe::by_number(number).or_else(|| following::by_number(number));
        OPERATIONS.get(usize::from(number).checked_sub(1)?).copied().or_else(unnamed)
    }

    #[inline]
    pub fn is_write(&self) -> bool {
        !matches!(self.handler, CommandHandler::Read(_))
    }

    /// Whether a subcommand precedes the operation's key.
    #[inline]
    pub fn has_subcommands(&self) -> bool {
        self.keys == KeySpec::SECOND
    }

    pub fn key_args<'a>(&self, args: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> {
        self.keys.select_keys(args)
    }
}

impl KeySpec {
    /// Returns the keys among the arguments. Several steps of each request need them, so the usual cases build no
    /// iterator chain.
    #[inline]
    fn select_keys(self, args: &[Bytes]) -> KeyArgs<'_> {
        if self == Self::FIRST {
            return KeyArgs { run: &args[..args.len().min(1)], stride: 1, scattered: None };
        }
        self.select_several_keys(args)
    }

    #[inline(never)]
    fn select_several_keys(self, args: &[Bytes]) -> KeyArgs<'_> {
        let is_one_run = !self.has_sort_options && !self.after_streams && (self.first == 0 || self.numkeys_at == 0);
        let run = match self {
            _ if !is_one_run => &[],
            Self { numkeys_at: 0, .. } => self.positional_args(args),
            _ => self.counted_args(args),
        };
        let scattered = (!is_one_run).then(|| Box::new(self.select_scattered_keys(args)) as _);
        KeyArgs { run, stride: self.stride(), scattered }
    }

    fn stride(self) -> usize {
        self.step.max(1).into()
    }

    /// Returns the arguments from `first` to `last`.
    fn positional_args(self, args: &[Bytes]) -> &[Bytes] {
        let from_behind = || (args.len() + 1).saturating_sub(self.last.unsigned_abs().into());
        let end = usize::try_from(self.last).unwrap_or_else(|_| from_behind());
        args.get(self.first.saturating_sub(1).into()..end.min(args.len())).unwrap_or_default()
    }

    /// Returns the arguments that `numkeys_at` counts.
    fn counted_args(self, args: &[Bytes]) -> &[Bytes] {
        let at = usize::from(self.numkeys_at).checked_sub(1);
        let Some([count, rest @ ..]) = at.and_then(|at| args.get(at..)) else { return &[] };
        let count = args::parse_integer(count).and_then(|count| usize::try_from(count).ok()).unwrap_or(0);
        &rest[..count.saturating_mul(self.stride()).min(rest.len())]
    }

    fn select_scattered_keys(self, args: &[Bytes]) -> impl Iterator<Item = &Bytes> {
        let Self { has_sort_options, after_streams, .. } = self;
        let [named, more] =
            [self.positional_args(args), self.counted_args(args)].map(|it| it.iter().step_by(self.stride()));
        let sorted = key::sort::option_keys(if has_sort_options { args } else { &[] });
        let of_streams = if after_streams { stream::read::XreadArgPositions::locate(args).keys } else { 0..0 };
        named.chain(more).chain(sorted).chain(&args[of_streams])
    }
}

/// The keys among a call's arguments.
struct KeyArgs<'a> {
    run: &'a [Bytes],
    stride: usize,
    scattered: Option<Box<dyn Iterator<Item = &'a Bytes> + Send + Sync + 'a>>,
}

impl<'a> Iterator for KeyArgs<'a> {
    type Item = &'a Bytes;

    #[inline]
    fn next(&mut self) -> Option<&'a Bytes> {
        let Some(key) = self.run.first() else { return self.scattered.as_mut()?.next() };
        self.run = &self.run[self.stride.min(self.run.len())..];
        Some(key)
    }
}

/// Validates a call within the limits that all settings allow.
pub fn validate_call(call: &RedisCall, release: ReleaseVersion) -> Result<&'static CommandSpec, Failure> {
    validate_call_within(call, release, limits::RequestLimits::LOWEST)
}

/// Validates a client's call, so that nothing is logged that would fail validation when it is applied, or that is not
/// in `release`, which all nodes run.
pub fn validate_call_within(
    call: &RedisCall,
    release: ReleaseVersion,
    limits: limits::RequestLimits,
) -> Result<&'static CommandSpec, Failure> {
    let operation = CommandSpec::by_number(call.operation).ok_or("unknown command")?;
    let (words, words_max) = (call.args.len(), limits.command_args_max);
    if words_max < words {
        let why = format!("the command has {words} words, and command_args_max is {words_max}, so send several");
        return Err(Failure::limit_exceeded(why));
    }
    let mut args = RedisArgParser::new(operation, call).with_value_bytes_max(limits.value_bytes_max);
    let parsed = match operation.handler {
        CommandHandler::Read(parse) => parse(&mut args).map(drop),
        CommandHandler::Write(parse) | CommandHandler::Copy(parse) => parse(&mut args).map(drop),
        CommandHandler::Script(parse) => parse(&mut args),
        CommandHandler::Nondeterministic(parse) => parse(&mut args).map(drop),
    };
    // Redis counts the words before it reads any. A subcommand, which precedes the key, has counted its own.
    let fits = || operation.keys == KeySpec::SECOND || CommandArity::from_synopsis(operation.synopsis).accepts(words);
    // Parsers give our limits a kind of their own, except where a format is not Redis's.
    let is_as_in_redis = || operation.category != AclCategory::Bloom && operation.name != "RESTORE";
    parsed.map_err(|why| {
        if !fits() {
            args.arity_error()
        } else if why.kind() == FailureKind::Generic && is_as_in_redis() {
            Failure::new(FailureKind::InvalidArgument, why.message().to_owned())
        } else {
            why
        }
    })?;
    args.expect_end()?;
    let features = OPERATION_FEATURES.get(usize::from(call.operation) - 1).copied().unwrap_or_default();
    features.iter().for_each(|feature| args.require(*feature));
    let needed = args.required_release();
    if release < needed {
        let why = format!(
            "this use of '{}' needs release {needed} on all nodes; finish the upgrade first",
            args.command_name()
        );
        return Err(why.into());
    }
    Ok(operation)
}

impl RedisCall {
    /// Returns a call of `operation`, which must be listed in `OPERATIONS`.
    pub fn of(operation: &CommandSpec, db: Database, args: Vec<Bytes>) -> Self {
        let (operation, _) = CommandSpec::by_name(operation.name.as_bytes()).expect("it is listed");
        Self::in_db(operation, db, args)
    }

    /// Returns the name of the call's operation, or an empty string if the operation is unknown.
    #[inline]
    pub fn name(&self) -> &'static str {
        CommandSpec::by_number(self.operation).map_or("", |it| it.name)
    }

    /// Whether the call is one of the probe or of the tools, which no client can name.
    pub fn is_unnamed(&self) -> bool {
        OPERATIONS.len() < usize::from(self.operation)
    }

    /// Returns the arguments that are keys.
    #[inline]
    pub fn key_args(&self) -> impl Iterator<Item = &Bytes> {
        CommandSpec::by_number(self.operation).map_or(KeySpec::NONE, |it| it.keys).select_keys(&self.args)
    }

    /// Returns the first argument if it is the call's only key, as it is for most calls.
    #[inline]
    pub fn only_key(&self) -> Option<&[u8]> {
        let keys = CommandSpec::by_number(self.operation)?.keys;
        let is_only = keys == KeySpec::FIRST || keys.first == 1 && keys.last == -1 && self.args.len() == 1;
        self.args.first().filter(|_| is_only).map(|key| &key[..])
    }

    /// Returns the names of the call's keys.
    #[inline]
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.key_args().map(|key| &key[..])
    }

    /// Returns all keys that the call may change, in whichever database.
    pub fn stored_keys(&self) -> impl Iterator<Item = Key> {
        let named = self.key_args().filter_map(|name| Key::new(self.db, name.clone()).ok());
        named.chain(key::rename::destination_key(self))
    }

    #[inline]
    pub fn is_write(&self) -> bool {
        CommandSpec::by_number(self.operation).is_some_and(CommandSpec::is_write)
    }

    /// Whether the call may touch a key that a commit across shards has locked. Every call is put to this test, be it a
    /// read, a write or a script's.
    pub(crate) fn is_locked_in(&self, keyspace: &Keyspace) -> bool {
        let has_patterns = || {
            keyspace.prepared_part().is_none_or(|part| Rule::SortPatternsHeedLocks.holds_in(part.release))
                && self.has_patterns_across_slots()
        };
        keyspace.has_locks()
            && (has_patterns() || self.slot().is_none() || self.keys().any(|key| keyspace.is_locked(key)))
    }

    /// Whether the call stores what it makes of other keys, and so takes longer the larger they are.
    #[inline]
    pub fn derives_from_keys(&self) -> bool {
        self.only_key().is_none() && (self.copies_stored_data() || matches!(self.name(), "BITOP" | "GEOSEARCHSTORE"))
    }

    /// Whether the call may write more than its arguments and a value.
    pub(crate) fn copies_stored_data(&self) -> bool {
        let operation = CommandSpec::by_number(self.operation);
        operation.is_some_and(|it| matches!(it.handler, CommandHandler::Copy(_)))
    }
}
