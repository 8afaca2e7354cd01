//! A sequential parser for a call's arguments.
//!
//! A handler takes its arguments, and ends with [`RedisArgParser::read`] or [`RedisArgParser::write`]. The same handler
//! validates a call: the parser then has no data, and these two run nothing.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion, Value};
use steadfast_codec::{Feature, limits};

use super::CommandSpec;
use super::number::{parse_float, parse_long_double};
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::{Failure, FailureKind};
use crate::keyspace::{KeyspaceReadView, KeyspaceWriteView};

#[derive(Debug)]
pub struct RedisArgParser<'a> {
    operation: &'static CommandSpec,
    db: Database,
    args: std::slice::Iter<'a, Bytes>,
    release: ReleaseVersion,
    value_bytes_max: usize,
    target: CommandTarget<'a>,
}

/// The keyspace, if any, that a call runs on.
#[derive(Debug)]
pub(super) enum CommandTarget<'a> {
    /// No keyspace: the call is only validated.
    Nothing,
    Read(&'a KeyspaceReadView<'a>),
    Write(KeyspaceWriteView<'a>),
}

/// The reply of a read. Its type keeps a handler that is declared to read from writing.
#[derive(Debug)]
pub struct ReadReply(RedisReply);

#[derive(Debug)]
pub struct WriteReply(RedisReply);

impl From<ReadReply> for RedisReply {
    fn from(reply: ReadReply) -> Self {
        reply.0
    }
}

impl From<WriteReply> for RedisReply {
    fn from(reply: WriteReply) -> Self {
        reply.0
    }
}

/// How many arguments a command takes after its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommandArity {
    pub required: usize,
    pub is_variadic: bool,
}

impl CommandArity {
    /// Derives a command's arity from a synopsis such as `key value [NX|XX]`.
    pub fn from_synopsis(synopsis: &str) -> Self {
        // Skip optional arguments in brackets, which may nest.
        let mut depth = 0;
        let outside = |part: char| {
            depth += i32::from(part == '[') - i32::from(part == ']');
            if depth == 0 && part != ']' { part } else { ' ' }
        };
        let outside: String = synopsis.chars().map(outside).collect();
        // As in `FROMMEMBER member|FROMLONLAT x y`, where what follows belongs to another alternative.
        let ends_branch = |arg: &str| arg.contains('|') && arg.starts_with(char::is_lowercase);
        let args = outside.split_whitespace();
        let required = args.clone().position(ends_branch).map_or(args.count(), |at| at + 1);
        Self { required, is_variadic: synopsis.contains(['[', '.']) }
    }

    pub fn accepts(self, args: usize) -> bool {
        args == self.required || self.is_variadic && self.required < args
    }
}

/// A time given by a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpiryTime {
    /// Milliseconds from now.
    In(i64),
    /// Milliseconds since the Unix epoch.
    At(i64),
}

/// Longest TTL: its deadline still fits in 64 bits for some centuries.
const TTL_MS_MAX: i64 = i64::MAX - (1 << 44);

/// Most bytes of a client's argument that an error repeats.
pub const ECHOED_BYTES_MAX: usize = 128;

pub(crate) const SECOND_MS: i64 = 1_000;
pub(crate) const MILLISECOND_MS: i64 = 1;

impl ExpiryTime {
    pub(crate) fn to_deadline(self, now: LogTime) -> LogTime {
        LogTime(match self {
            Self::In(ms) => now.0.saturating_add_signed(ms),
            Self::At(ms) => u64::try_from(ms).unwrap_or(0),
        })
    }

    /// Returns the time's milliseconds, whatever they count from.
    pub(crate) fn ms(self) -> i64 {
        match self {
            Self::In(ms) | Self::At(ms) => ms,
        }
    }
}

impl<'a> RedisArgParser<'a> {
    pub(crate) fn new(operation: &'static CommandSpec, call: &'a RedisCall) -> Self {
        let release = ReleaseVersion::FIRST;
        let (value_bytes_max, target) = (limits::LARGE_VALUE_BYTES_MAX, CommandTarget::Nothing);
        Self { operation, db: call.db, args: call.args.iter(), release, value_bytes_max, target }
    }

    pub(super) fn with_target(self, target: CommandTarget<'a>) -> Self {
        Self { target, ..self }
    }

    /// Runs a read, unless the call is only validated. `run` must depend only on its inputs: replicas must agree
    /// (decision 2).
    pub(crate) fn read(
        &self,
        run: impl FnOnce(&KeyspaceReadView<'_>) -> Result<RedisReply, Failure>,
    ) -> Result<ReadReply, Failure> {
        let CommandTarget::Read(view) = self.target else { return Ok(ReadReply(RedisReply::Nil)) };
        run(view).map(ReadReply)
    }

    /// Runs a write, unless the call is only validated. `run` must depend only on its inputs: replicas must agree.
    pub(crate) fn write(
        &mut self,
        run: impl FnOnce(&mut KeyspaceWriteView<'_>) -> Result<RedisReply, Failure>,
    ) -> Result<WriteReply, Failure> {
        let CommandTarget::Write(edit) = &mut self.target else { return Ok(WriteReply(RedisReply::Nil)) };
        run(edit).map(WriteReply)
    }

    /// Returns the database of the call.
    pub(crate) fn db(&self) -> Database {
        self.db
    }

    /// Makes the parser refuse values longer than `value_bytes_max`.
    pub(crate) fn with_value_bytes_max(self, value_bytes_max: usize) -> Self {
        Self { value_bytes_max, ..self }
    }

    pub(crate) fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// Declares that the argument just parsed is new, so that the call is refused until all nodes have `feature`.
    pub(crate) fn require(&mut self, feature: Feature) {
        self.release = self.release.max(feature.release());
    }

    pub(super) fn required_release(&self) -> ReleaseVersion {
        self.release
    }

    pub(crate) fn next_bytes(&mut self) -> Result<&'a Bytes, Failure> {
        self.args.next().ok_or_else(|| self.arity_error())
    }

    pub(crate) fn next_key(&mut self) -> Result<Key, Failure> {
        Ok(Key::new(self.db, self.next_bytes()?.clone())?)
    }

    pub(crate) fn next_db(&mut self) -> Result<Database, Failure> {
        parse_db(self.next_bytes()?)
    }

    pub(crate) fn remaining_keys(&mut self) -> Result<Vec<Key>, Failure> {
        let mut keys = vec![self.next_key()?];
        while 0 < self.remaining() {
            keys.push(self.next_key()?);
        }
        Ok(keys)
    }

    /// Takes at least one key, followed by a blocking command's timeout.
    pub(crate) fn keys_before_timeout(&mut self) -> Result<Vec<Key>, Failure> {
        let mut keys = vec![self.next_key()?];
        while 1 < self.remaining() {
            keys.push(self.next_key()?);
        }
        parse_block_timeout(self.next_bytes()?)?;
        Ok(keys)
    }

    pub(crate) fn next_value(&mut self) -> Result<Value, Failure> {
        Ok(Value::within(self.next_bytes()?.clone(), self.value_bytes_max)?)
    }

    pub(crate) fn remaining_values(&mut self) -> Result<Vec<Value>, Failure> {
        let mut values = vec![self.next_value()?];
        while 0 < self.remaining() {
            values.push(self.next_value()?);
        }
        Ok(values)
    }

    /// Parses the remaining arguments as value pairs, at least one.
    pub(crate) fn remaining_pairs(&mut self) -> Result<Vec<(Value, Value)>, Failure> {
        let mut pairs = vec![(self.next_value()?, self.next_value()?)];
        while 0 < self.remaining() {
            pairs.push((self.next_value()?, self.next_value()?));
        }
        Ok(pairs)
    }

    /// Takes a key count, at least one, and that many keys.
    pub(crate) fn next_counted_keys(
        &mut self,
        no_number: Failure,
        none: Failure,
        too_few: Failure,
    ) -> Result<Vec<Key>, Failure> {
        if self.remaining() < 2 {
            return Err(self.arity_error());
        }
        let count = parse_integer(self.next_bytes()?).ok_or(no_number)?;
        let count = usize::try_from(count).ok().filter(|count| 0 < *count).ok_or(none)?;
        if self.remaining() < count {
            return Err(too_few);
        }
        (0..count).map(|_| self.next_key()).collect()
    }

    /// Checks that an argument follows the keys. Redis checks arity first: with one key and nothing after it, there
    /// were too few arguments; with several, the key count was wrong.
    pub(crate) fn expect_arg_after_keys(&self, keys: &[Key]) -> Result<(), Failure> {
        match (self.remaining(), keys.len()) {
            (0, ..=1) => Err(self.arity_error()),
            (0, _) => Err(SYNTAX_ERROR),
            _ => Ok(()),
        }
    }

    pub(crate) fn next_optional_count(&mut self) -> Result<Option<usize>, Failure> {
        let Some(arg) = self.args.next() else { return Ok(None) };
        let count = parse_integer(arg).and_then(|count| usize::try_from(count).ok());
        count.map(Some).ok_or(NOT_POSITIVE)
    }

    pub(crate) fn next_integer(&mut self) -> Result<i64, Failure> {
        parse_integer(self.next_bytes()?).ok_or(NOT_AN_INTEGER)
    }

    /// Parses the integer value of the option just read.
    pub(crate) fn next_option_integer(&mut self) -> Result<i64, Failure> {
        self.expect_option_args(1)?;
        self.next_integer()
    }

    pub(crate) fn expect_option_args(&self, count: usize) -> Result<(), Failure> {
        if self.remaining() < count { Err(SYNTAX_ERROR) } else { Ok(()) }
    }

    /// Checks that at most `count` optional arguments remain.
    pub(crate) fn expect_at_most(&self, count: usize) -> Result<(), Failure> {
        if count < self.remaining() { Err(SYNTAX_ERROR) } else { Ok(()) }
    }

    /// Takes one of the `known` subcommands, each given with its synopsis, and checks its arity.
    pub(crate) fn next_subcommand(&mut self, known: &[(&'static str, &str)]) -> Result<&'static str, Failure> {
        let (name, arg) = (self.operation.name, self.next_bytes()?);
        let is = |what: &str| arg.eq_ignore_ascii_case(what.as_bytes());
        match known.iter().find(|(what, _)| is(what)) {
            Some((what, synopsis)) if CommandArity::from_synopsis(synopsis).accepts(self.remaining()) => Ok(what),
            None if !is("HELP") => Err(unknown_subcommand(name, arg)),
            // Help would name no key, so no shard could give it.
            None if self.remaining() == 0 => Err(format!("usage: {name} {}", self.operation.synopsis).into()),
            Some(_) | None => Err(subcommand_arity_error(name, arg)),
        }
    }

    /// Takes a time in units of `unit_ms` milliseconds.
    pub(crate) fn next_expiry(&mut self, unit_ms: i64, of: fn(i64) -> ExpiryTime) -> Result<ExpiryTime, Failure> {
        let moment = self.next_integer()?.checked_mul(unit_ms).map(of);
        let is_far = |moment: &ExpiryTime| matches!(moment, ExpiryTime::In(ms) if TTL_MS_MAX < *ms);
        moment.filter(|it| !is_far(it)).ok_or_else(|| self.invalid_expiry_error())
    }

    /// Takes the value of the time option just read, which must be in the future.
    pub(crate) fn next_option_expiry(&mut self, option: &str) -> Result<ExpiryTime, Failure> {
        self.expect_option_args(1)?;
        let moment = match option {
            "EX" => self.next_expiry(SECOND_MS, ExpiryTime::In),
            "PX" => self.next_expiry(MILLISECOND_MS, ExpiryTime::In),
            "EXAT" => self.next_expiry(SECOND_MS, ExpiryTime::At),
            _pxat => self.next_expiry(MILLISECOND_MS, ExpiryTime::At),
        }?;
        if moment.ms() <= 0 { Err(self.invalid_expiry_error()) } else { Ok(moment) }
    }

    /// Takes the next argument if there is one: an option, in capitals.
    pub(crate) fn next_word_uppercased(&mut self) -> Option<String> {
        let arg = self.args.next()?;
        Some(String::from_utf8_lossy(arg).to_ascii_uppercase())
    }

    pub(crate) fn remaining(&self) -> usize {
        self.args.len()
    }

    pub(crate) fn expect_end(&self) -> Result<(), Failure> {
        if self.args.len() == 0 { Ok(()) } else { Err(self.arity_error()) }
    }

    pub(crate) fn command_name(&self) -> String {
        self.operation.name.to_ascii_lowercase()
    }

    pub(crate) fn arity_error(&self) -> Failure {
        wrong_arity_error(self.operation.name)
    }

    pub(crate) fn invalid_expiry_error(&self) -> Failure {
        let name = self.command_name();
        Failure::new(FailureKind::InvalidArgument, format!("invalid expire time in '{name}' command"))
    }
}

pub const SYNTAX_ERROR: Failure = Failure::invalid_argument("syntax error");
pub const NOT_AN_INTEGER: Failure = Failure::invalid_argument("value is not an integer or out of range");

pub(crate) const NOT_POSITIVE: Failure = Failure::invalid_argument("value is out of range, must be positive");

/// Parses a blocking timeout in seconds. 0 means no timeout.
pub(crate) fn parse_block_timeout(text: &[u8]) -> Result<Duration, Failure> {
    /// From this many seconds on, the milliseconds overflow in Redis.
    const TOO_MANY_SECONDS: f64 = i64::MAX as f64 / 1e3;
    let seconds =
        parse_long_double(text).or(Err(Failure::invalid_argument("timeout is not a float or out of range")))?;
    if TOO_MANY_SECONDS <= seconds {
        return Err(Failure::invalid_argument("timeout is out of range"));
    }
    let wait_timeout = Duration::try_from_secs_f64(seconds).ok();
    let wait_timeout = wait_timeout.ok_or(Failure::invalid_argument("timeout is negative"))?;
    // A tiny timeout must not round to none.
    let is_none = parse_float(text) == Ok(0.0);
    Ok(if is_none { wait_timeout } else { wait_timeout.max(Duration::from_millis(1)) })
}

/// Parses a scan's cursor. As in C, an empty one is 0 and a negative one wraps around.
pub fn parse_cursor(text: &[u8]) -> Result<u64, Failure> {
    let unsigned = |text: &[u8]| str::from_utf8(text).ok()?.parse::<u64>().ok();
    let cursor = match text {
        [] => Some(0),
        [b'-', b'0'..=b'9', ..] => unsigned(&text[1..]).map(u64::wrapping_neg),
        _ => unsigned(text),
    };
    cursor.ok_or_else(|| "invalid cursor".into())
}

/// Parses the number of a database.
pub fn parse_db(text: &[u8]) -> Result<Database, Failure> {
    match i32::try_from(parse_integer(text).ok_or(NOT_AN_INTEGER)?) {
        Ok(number) => {
            let db = u8::try_from(number).ok().and_then(Database::new);
            db.ok_or(Failure::invalid_argument("DB index is out of range"))
        }
        Err(_) => {
            Err(Failure::invalid_argument("value is out of range, value must between -2147483648 and 2147483647"))
        }
    }
}

pub fn truncate_for_error(arg: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&arg[..arg.len().min(ECHOED_BYTES_MAX)])
}

pub fn unknown_subcommand(name: &str, arg: &[u8]) -> Failure {
    format!("unknown subcommand '{}'. Try {name} HELP.", truncate_for_error(arg)).into()
}

/// Returns the arity error of a command.
pub fn wrong_arity_error(name: &str) -> Failure {
    let why = format!("wrong number of arguments for '{}' command", name.to_ascii_lowercase());
    Failure::new(FailureKind::WrongArity, why)
}

pub fn subcommand_arity_error(name: &str, arg: &[u8]) -> Failure {
    wrong_arity_error(&format!("{name}|{}", truncate_for_error(arg)))
}

/// Parses an integer in canonical form only: `+7` and `007` are rejected.
#[inline]
pub fn parse_integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        [b'0'] => return Some(0),
        [b'1'..=b'9', ..] => (1, text),
        [b'-', b'1'..=b'9', ..] => (-1, &text[1..]),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |number, digit| {
        let digit = digit.is_ascii_digit().then(|| i64::from(digit - b'0'))?;
        number.checked_mul(10)?.checked_add(sign * digit)
    })
}

/// Returns the index range, within `len` items, from `first` to `last`; negative indexes count from the end.
pub(crate) fn resolve_index_range(first: i64, last: i64, len: usize) -> Range<usize> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let from_front = |at: i64| if at < 0 { at.saturating_add(len) } else { at };
    let (first, last) = (from_front(first).max(0), from_front(last).min(len - 1));
    if last < first {
        return 0..0;
    }
    let place = |at: i64| usize::try_from(at).expect("it is no less than 0");
    place(first)..place(last) + 1
}
