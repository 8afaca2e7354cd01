//! A sequential parser for a call's arguments.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime, Release, Value};

use super::Operation;
use super::number::{float, long_float};
use crate::failure::{Failure, FailureKind};

/// A call's remaining arguments.
#[derive(Debug)]
pub struct Args<'a> {
    operation: &'static Operation,
    words: std::slice::Iter<'a, Bytes>,
    release: Release,
}

/// How many words a command takes behind its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arity {
    /// So many at least.
    pub required: usize,
    /// Whether there may be more.
    pub is_open: bool,
}

impl Arity {
    /// Derives it from a synopsis such as `key value [NX|XX]`.
    pub fn of(synopsis: &str) -> Self {
        // Skip optional arguments in brackets, which may nest.
        let mut depth = 0;
        let outside = |part: char| {
            depth += i32::from(part == '[') - i32::from(part == ']');
            if depth == 0 && part != ']' { part } else { ' ' }
        };
        let outside: String = synopsis.chars().map(outside).collect();
        // As in `FROMMEMBER member|FROMLONLAT x y`, where what follows belongs to another alternative.
        let ends_branch = |word: &str| word.contains('|') && word.starts_with(char::is_lowercase);
        let words = outside.split_whitespace();
        let required = words.clone().position(ends_branch).map_or(words.count(), |at| at + 1);
        Self { required, is_open: synopsis.contains(['[', '.']) }
    }

    /// Whether so many words may be right.
    pub fn allows(self, words: usize) -> bool {
        words == self.required || self.is_open && self.required < words
    }
}

/// A time given by a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// Milliseconds from now.
    In(i64),
    /// Milliseconds since the Unix epoch.
    At(i64),
}

/// Longest TTL: its deadline still fits in 64 bits for some centuries.
const FARTHEST_MS: i64 = i64::MAX - (1 << 44);

/// Most bytes of a client's word that an error repeats.
pub const ECHOED_BYTES_MAX: usize = 128;

pub(crate) const SECOND: i64 = 1_000;
pub(crate) const MILLISECOND: i64 = 1;

impl Moment {
    /// Returns it in log time.
    pub fn after(self, now: LogTime) -> LogTime {
        LogTime(match self {
            Self::In(ms) => now.0.saturating_add_signed(ms),
            Self::At(ms) => u64::try_from(ms).unwrap_or(0),
        })
    }

    /// Returns its milliseconds, whatever they count from.
    pub fn ms(self) -> i64 {
        match self {
            Self::In(ms) | Self::At(ms) => ms,
        }
    }
}

impl<'a> Args<'a> {
    pub(crate) fn new(operation: &'static Operation, words: &'a [Bytes]) -> Self {
        Self { operation, words: words.iter(), release: Release::FIRST }
    }

    /// Declares that `release` brought the option just read.
    pub fn since(&mut self, release: Release) {
        self.release = self.release.max(release);
    }

    /// Returns the release that has all options read so far.
    pub(super) fn release(&self) -> Release {
        self.release
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a Bytes, Failure> {
        self.words.next().ok_or_else(|| self.wrong_number())
    }

    pub(crate) fn key(&mut self) -> Result<Key, Failure> {
        Ok(Key::try_from(self.bytes()?.clone())?)
    }

    pub(crate) fn keys(&mut self) -> Result<Vec<Key>, Failure> {
        let mut keys = vec![self.key()?];
        while 0 < self.left() {
            keys.push(self.key()?);
        }
        Ok(keys)
    }

    /// Takes at least one key, followed by the timeout.
    pub(crate) fn awaited_keys(&mut self) -> Result<Vec<Key>, Failure> {
        let mut keys = vec![self.key()?];
        while 1 < self.left() {
            keys.push(self.key()?);
        }
        wait_timeout(self.bytes()?)?;
        Ok(keys)
    }

    pub(crate) fn value(&mut self) -> Result<Value, Failure> {
        Ok(Value::try_from(self.bytes()?.clone())?)
    }

    pub(crate) fn values(&mut self) -> Result<Vec<Value>, Failure> {
        let mut values = vec![self.value()?];
        while 0 < self.left() {
            values.push(self.value()?);
        }
        Ok(values)
    }

    /// Takes all that is left as pairs of values: one at least.
    pub(crate) fn pairs(&mut self) -> Result<Vec<(Value, Value)>, Failure> {
        let mut pairs = vec![(self.value()?, self.value()?)];
        while 0 < self.left() {
            pairs.push((self.value()?, self.value()?));
        }
        Ok(pairs)
    }

    /// Takes a key count, at least one, and that many keys.
    pub(crate) fn counted_keys(
        &mut self,
        no_number: Failure,
        none: Failure,
        too_few: Failure,
    ) -> Result<Vec<Key>, Failure> {
        if self.left() < 2 {
            return Err(self.wrong_number());
        }
        let count = integer(self.bytes()?).ok_or(no_number)?;
        let count = usize::try_from(count).ok().filter(|count| 0 < *count).ok_or(none)?;
        if self.left() < count {
            return Err(too_few);
        }
        (0..count).map(|_| self.key()).collect()
    }

    /// Checks that an argument follows the keys. Redis checks arity first: with one key and nothing after it, there
    /// were too few arguments; with several, the key count was wrong.
    pub(crate) fn expect_behind(&self, keys: &[Key]) -> Result<(), Failure> {
        match (self.left(), keys.len()) {
            (0, ..=1) => Err(self.wrong_number()),
            (0, _) => Err(SYNTAX_ERROR),
            _ => Ok(()),
        }
    }

    /// Takes the item count, if another argument remains.
    pub(crate) fn count(&mut self) -> Result<Option<usize>, Failure> {
        let Some(word) = self.words.next() else { return Ok(None) };
        let count = integer(word).and_then(|count| usize::try_from(count).ok());
        count.map(Some).ok_or(NOT_POSITIVE)
    }

    pub(crate) fn integer(&mut self) -> Result<i64, Failure> {
        integer(self.bytes()?).ok_or(NOT_AN_INTEGER)
    }

    /// Takes the whole number that the option just read needs.
    pub(crate) fn option_integer(&mut self) -> Result<i64, Failure> {
        self.expect_for_option(1)?;
        self.integer()
    }

    /// Checks that the option just read has its arguments.
    pub(crate) fn expect_for_option(&self, count: usize) -> Result<(), Failure> {
        if self.left() < count { Err(SYNTAX_ERROR) } else { Ok(()) }
    }

    /// Checks that at most so many optional arguments remain.
    pub(crate) fn expect_at_most(&self, count: usize) -> Result<(), Failure> {
        if count < self.left() { Err(SYNTAX_ERROR) } else { Ok(()) }
    }

    /// Takes one of these subcommands, each given with its synopsis, and checks its arity.
    pub(crate) fn subcommand(
        &mut self,
        known: &[(&'static str, &str)],
    ) -> Result<&'static str, Failure> {
        let (name, word) = (self.operation.name, self.bytes()?);
        let is = |what: &str| word.eq_ignore_ascii_case(what.as_bytes());
        match known.iter().find(|(what, _)| is(what)) {
            Some((what, synopsis)) if Arity::of(synopsis).allows(self.left()) => Ok(what),
            None if !is("HELP") => Err(unknown_subcommand(name, word)),
            // Help would name no key, so no shard could give it.
            None if self.left() == 0 => {
                Err(format!("usage: {name} {}", self.operation.words).into())
            }
            Some(_) | None => Err(wrong_number_for(name, word)),
        }
    }

    /// Takes a time in units of `unit_ms` milliseconds.
    pub(crate) fn moment(
        &mut self,
        unit_ms: i64,
        of: fn(i64) -> Moment,
    ) -> Result<Moment, Failure> {
        let moment = self.integer()?.checked_mul(unit_ms).map(of);
        let is_far = |moment: &Moment| matches!(moment, Moment::In(ms) if FARTHEST_MS < *ms);
        moment.filter(|it| !is_far(it)).ok_or_else(|| self.invalid_expiry())
    }

    /// Takes the value of the time option just read, which must be in the future.
    pub(crate) fn option_moment(&mut self, option: &str) -> Result<Moment, Failure> {
        self.expect_for_option(1)?;
        let moment = match option {
            "EX" => self.moment(SECOND, Moment::In),
            "PX" => self.moment(MILLISECOND, Moment::In),
            "EXAT" => self.moment(SECOND, Moment::At),
            _pxat => self.moment(MILLISECOND, Moment::At),
        }?;
        if moment.ms() <= 0 { Err(self.invalid_expiry()) } else { Ok(moment) }
    }

    /// Takes the next argument if there is one: an option, in capitals.
    pub(crate) fn option(&mut self) -> Option<String> {
        let word = self.words.next()?;
        Some(String::from_utf8_lossy(word).to_ascii_uppercase())
    }

    pub(crate) fn left(&self) -> usize {
        self.words.len()
    }

    pub(crate) fn end(&self) -> Result<(), Failure> {
        if self.words.len() == 0 { Ok(()) } else { Err(self.wrong_number()) }
    }

    /// Returns the name of the command, as errors have it.
    pub(crate) fn name(&self) -> String {
        self.operation.name.to_ascii_lowercase()
    }

    pub(crate) fn wrong_number(&self) -> Failure {
        wrong_arity(self.operation.name)
    }

    pub(crate) fn invalid_expiry(&self) -> Failure {
        let name = self.name();
        Failure::new(
            FailureKind::InvalidArgument,
            format!("invalid expire time in '{name}' command"),
        )
    }
}

/// Redis's error for unknown or conflicting options.
pub const SYNTAX_ERROR: Failure = Failure::invalid("syntax error");
/// Its error for text that is not a 64-bit integer.
pub const NOT_AN_INTEGER: Failure = Failure::invalid("value is not an integer or out of range");

pub(crate) const NOT_POSITIVE: Failure =
    Failure::invalid("value is out of range, must be positive");

/// Parses a blocking timeout in seconds. 0 means no timeout.
pub fn wait_timeout(text: &[u8]) -> Result<Duration, Failure> {
    /// From here on, the milliseconds overflow in Redis 7.0, which then finds them negative.
    const TOO_MANY_SECONDS: f64 = i64::MAX as f64 / 1e3;
    let seconds =
        long_float(text).or(Err(Failure::invalid("timeout is not a float or out of range")))?;
    let wait_timeout = Duration::try_from_secs_f64(seconds).ok();
    let wait_timeout = wait_timeout.filter(|_| (0.0..TOO_MANY_SECONDS).contains(&seconds));
    let wait_timeout = wait_timeout.ok_or(Failure::invalid("timeout is negative"))?;
    // A tiny timeout must not round to none.
    let is_none = float(text) == Ok(0.0);
    Ok(if is_none { wait_timeout } else { wait_timeout.max(Duration::from_millis(1)) })
}

/// Parses a scan's cursor. As in C, an empty one is 0 and a negative one wraps around.
pub fn cursor(text: &[u8]) -> Result<u64, Failure> {
    let unsigned = |text: &[u8]| str::from_utf8(text).ok()?.parse::<u64>().ok();
    let cursor = match text {
        [] => Some(0),
        [b'-', b'0'..=b'9', ..] => unsigned(&text[1..]).map(u64::wrapping_neg),
        _ => unsigned(text),
    };
    cursor.ok_or_else(|| "invalid cursor".into())
}

/// Checks the number of a database: only 0 exists.
pub fn database(text: &[u8]) -> Result<(), Failure> {
    match i32::try_from(integer(text).ok_or(NOT_AN_INTEGER)?) {
        Ok(0) => Ok(()),
        Ok(_) => Err("DB index is out of range".into()),
        Err(_) => Err(Failure::invalid(
            "value is out of range, value must between -2147483648 and 2147483647",
        )),
    }
}

/// Returns a client's word as an error repeats it.
pub fn echoed(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(ECHOED_BYTES_MAX)])
}

/// Returns the error for a subcommand that the command lacks.
pub fn unknown_subcommand(name: &str, word: &[u8]) -> Failure {
    format!("unknown subcommand '{}'. Try {name} HELP.", echoed(word)).into()
}

/// Returns the arity error of a command.
pub fn wrong_arity(name: &str) -> Failure {
    let why = format!("wrong number of arguments for '{}' command", name.to_ascii_lowercase());
    Failure::new(FailureKind::WrongArity, why)
}

/// Returns the arity error of a subcommand.
pub fn wrong_number_for(name: &str, word: &[u8]) -> Failure {
    wrong_arity(&format!("{name}|{}", echoed(word)))
}

/// Parses an integer in canonical form only: `+7` and `007` are rejected.
pub fn integer(text: &[u8]) -> Option<i64> {
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    let canonical = match digits {
        [b'0'] => text.len() == 1,
        [b'1'..=b'9', ..] => digits.iter().all(u8::is_ascii_digit),
        _ => false,
    };
    if canonical { str::from_utf8(text).ok()?.parse().ok() } else { None }
}

/// Returns the index range, within `len` items, from `first` to `last`; negative indexes count from the end.
pub fn positions(first: i64, last: i64, len: usize) -> Range<usize> {
    let len = i64::try_from(len).unwrap_or(i64::MAX);
    let from_front = |at: i64| if at < 0 { at.saturating_add(len) } else { at };
    let (first, last) = (from_front(first).max(0), from_front(last).min(len - 1));
    if last < first {
        return 0..0;
    }
    let place = |at: i64| usize::try_from(at).expect("it is no less than 0");
    place(first)..place(last) + 1
}
