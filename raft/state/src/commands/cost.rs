//! How long a call may take and how large its reply may be, judged before it runs: slow work stays off the threads that
//! serve other shards, and large replies out of shared batches.
//!
//! A *step* is about one lookup and change in a tree: a microsecond or two. Estimates are generous and affect no
//! result.

use bytes::Bytes;
use steadfast_codec::limits;

use super::CommandSpec;
use super::args::parse_integer;
use crate::entry::call::RedisCall;
use crate::keyspace::Keyspace;

/// The estimated work of a command that nothing bounds but the limits on every call, in steps of about a microsecond.
const UNBOUNDED_STEPS: u64 = u32::MAX as u64;

/// Visiting all items of a collection is estimated at one step (about a microsecond) per this many of its bytes.
const COLLECTION_BYTES_PER_STEP: u64 = 32;
/// Bytes of a string that are copied or counted in one step of work, about a microsecond.
const STRING_BYTES_PER_STEP: u64 = 4 << 10;
/// Estimated work, in steps of about a microsecond, for the longest string that release 0.2 allows.
const STRING_STEPS_MAX: u64 = limits::VALUE_BYTES_MAX as u64 / STRING_BYTES_PER_STEP;
/// Estimated work, in steps of about a microsecond, for decoding and merging a HyperLogLog.
const SKETCH_STEPS: u64 = 32;
/// More than a new collection of a few items takes besides them.
const COLLECTION_OVERHEAD_BYTES_MAX: u64 = 2 << 10;
/// Most arguments of a call that counts as constant in time.
const FEW_ARGS_MAX: usize = 16;
/// Estimated work, in steps of about a microsecond, for filling the largest table of subsequence lengths in `LCS`.
const LCS_STEPS: u64 = 1 << 14;

/// What an operation declares of its work and its reply. [`CommandCost::KEYS`] is safe for most; a closer one is faster.
#[derive(Clone, Copy, Debug)]
pub struct CommandCost {
    work: CommandWorkFormula,
    reply: ReplySizeClass,
    searches: bool,
    reports_time: bool,
}

/// What the estimated work of a call depends on besides its arguments.
#[derive(Clone, Copy, Debug)]
enum CommandWorkFormula {
    Fixed(u64),
    /// The zeros with which the call pads a string, and the string unless it is changed in place.
    Padded,
    /// The string at the call's key, unless a deadline is replaced in place.
    Deadline,
    /// The strings at the call's keys.
    Strings,
    /// All that the call's keys hold.
    Keys,
    /// The bytes of the arguments, which hold many items.
    PackedArguments,
    /// Nothing if the call has no count, and else all that its keys hold.
    Pop,
    /// Nothing, unless an option makes the call trim a stream entry by entry: then all that its key holds.
    Trim,
    /// All that the call's keys hold, and a scan of strings.
    Scan {
        steps: u64,
        steps_per_word: u64,
    },
}

#[derive(Clone, Copy, Debug)]
enum ReplySizeClass {
    Short,
    ValueWithGet,
    Value,
    Any,
}

impl CommandCost {
    /// The command may visit all that its keys hold.
    pub(crate) const KEYS: Self = Self::of(CommandWorkFormula::Keys);
    /// The command visits about one item for each argument.
    pub(crate) const ARGUMENTS: Self = Self::of(CommandWorkFormula::Fixed(0));
    /// The command visits the items that are packed into its arguments.
    pub(crate) const PATCH: Self = Self::of(CommandWorkFormula::PackedArguments);
    /// The command takes one item, unless a count follows its key.
    pub(crate) const POP: Self = Self::of(CommandWorkFormula::Pop);
    /// The command trims a stream.
    pub(crate) const TRIM: Self = Self::of(CommandWorkFormula::Trim);
    /// The command stores a string again, but leaves a collection in place.
    pub(crate) const STRINGS: Self = Self::of(CommandWorkFormula::Strings);
    /// The command sets a key's deadline.
    pub(crate) const DEADLINE: Self = Self::of(CommandWorkFormula::Deadline);
    /// The command changes a string, and may pad it to any length.
    pub(crate) const LONGEST_STRING: Self = Self::of(CommandWorkFormula::Padded);
    /// The command changes one HyperLogLog.
    pub(crate) const SKETCH: Self = Self::of(CommandWorkFormula::Fixed(SKETCH_STEPS));
    /// The command merges one HyperLogLog for each argument.
    pub(crate) const SKETCHES: Self = Self::of(CommandWorkFormula::Scan { steps: 0, steps_per_word: SKETCH_STEPS });
    /// The command scans the bits of a string.
    pub(crate) const BIT_SCAN: Self = Self::of(CommandWorkFormula::Scan { steps: STRING_STEPS_MAX, steps_per_word: 0 });
    /// The command fills a table of subsequence lengths, as `LCS` does.
    pub(crate) const LCS: Self = Self::of(CommandWorkFormula::Scan { steps: LCS_STEPS, steps_per_word: 0 });
    /// The command's work does not depend on the size of its keys alone.
    pub(crate) const UNBOUNDED: Self = Self::of(CommandWorkFormula::Fixed(UNBOUNDED_STEPS));

    const fn of(work: CommandWorkFormula) -> Self {
        Self { work, reply: ReplySizeClass::Any, searches: false, reports_time: false }
    }

    /// Declares that the command's reply takes a few bytes.
    pub(crate) const fn short_reply(self) -> Self {
        Self { reply: ReplySizeClass::Short, ..self }
    }

    /// Declares that the command's reply is one value; for a pop, unless it has a count.
    pub(crate) const fn value_reply(self) -> Self {
        Self { reply: ReplySizeClass::Value, ..self }
    }

    /// Declares that the command's reply is one value with the option `GET`, and else short.
    pub(crate) const fn value_reply_if_get_option(self) -> Self {
        Self { reply: ReplySizeClass::ValueWithGet, ..self }
    }

    /// Declares that the command, as a read, may visit far more items than it returns.
    pub(crate) const fn with_long_search_flag(self) -> Self {
        Self { searches: true, ..self }
    }

    /// Declares that the command's reply counts time from or until now, so it needs the leader's clock.
    pub(crate) const fn timed_reply(self) -> Self {
        Self { reports_time: true, ..self }
    }
}

impl RedisCall {
    fn cost(&self) -> CommandCost {
        CommandSpec::by_number(self.operation).map_or(CommandCost::KEYS, |operation| operation.cost)
    }

    /// Returns the part of [`Self::estimated_work_steps`] that does not depend on what the keys hold.
    pub(crate) fn steps_by_arguments(&self) -> u64 {
        let own_steps = match self.cost().work {
            CommandWorkFormula::Fixed(steps) => steps,
            CommandWorkFormula::PackedArguments => self.encoded_bytes() as u64 / COLLECTION_BYTES_PER_STEP,
            CommandWorkFormula::Padded
            | CommandWorkFormula::Deadline
            | CommandWorkFormula::Strings
            | CommandWorkFormula::Keys
            | CommandWorkFormula::Pop
            | CommandWorkFormula::Trim
            | CommandWorkFormula::Scan { .. } => 0,
        };
        self.args.len() as u64 + own_steps
    }

    /// Returns the estimated work, in steps of about a microsecond, that the call takes when its log entry is applied.
    /// `is_shared`: a view or an undo log may hold the keys, so that a change copies a string.
    pub(crate) fn estimated_work_steps(&self, keyspace: &Keyspace, is_shared: bool) -> u64 {
        let string = |key| keyspace.string_bytes(self.db, key) / STRING_BYTES_PER_STEP;
        let collection = |key| keyspace.collection_bytes(self.db, key) / COLLECTION_BYTES_PER_STEP;
        let heeds_groups = |arg: &Bytes| arg.eq_ignore_ascii_case(b"ACKED") || arg.eq_ignore_ascii_case(b"DELREF");
        let data_steps = match self.cost().work {
            CommandWorkFormula::Fixed(_) | CommandWorkFormula::PackedArguments => 0,
            CommandWorkFormula::Padded if !is_shared => {
                (self.padded_bytes_max() - self.present_padding_bytes(keyspace)) / STRING_BYTES_PER_STEP
            }
            CommandWorkFormula::Deadline => {
                let has_deadline = |key| keyspace.get(&key).is_some_and(|stored| stored.deadline().is_some());
                let steps = self.keys().map(string).sum();
                if 0 < steps && !is_shared && self.stored_keys().all(has_deadline) { 0 } else { steps }
            }
            CommandWorkFormula::Padded => {
                self.keys().map(string).sum::<u64>() + self.padded_bytes_max() / STRING_BYTES_PER_STEP
            }
            CommandWorkFormula::Strings => self.keys().map(string).sum(),
            CommandWorkFormula::Pop if self.args.len() == 1 => 0,
            CommandWorkFormula::Trim if !self.args.iter().any(heeds_groups) => 0,
            _ if self.copies_stored_data() => UNBOUNDED_STEPS,
            CommandWorkFormula::Keys
            | CommandWorkFormula::Pop
            | CommandWorkFormula::Trim
            | CommandWorkFormula::Scan { .. } => self.keys().map(|key| string(key) + collection(key)).sum(),
        };
        self.steps_by_arguments() + data_steps + self.string_scan_work_estimate()
    }

    /// Returns the key whose string the call may store again, if any.
    pub(crate) fn rewritten_key(&self) -> Option<&[u8]> {
        use CommandWorkFormula::{Deadline, Padded, Strings};
        let rewrites = matches!(self.cost().work, Padded | Deadline | Strings)
            || matches!(self.name(), "RENAME" | "RENAMENX" | "GETEX");
        self.args.first().filter(|_| rewrites).map(|key| &key[..])
    }

    /// Returns how much of [`Self::padded_bytes_max`] the string that the call changes has already.
    pub(crate) fn present_padding_bytes(&self, keyspace: &Keyspace) -> u64 {
        match (self.cost().work, self.args.first()) {
            (CommandWorkFormula::Padded, Some(key)) => keyspace.string_bytes(self.db, key).min(self.padded_bytes_max()),
            _ => 0,
        }
    }

    /// Returns an upper bound on the length of a string that the call may create besides its arguments.
    pub fn padded_bytes_max(&self) -> u64 {
        let number = |word: &[u8]| parse_integer(word).map_or(0, i64::unsigned_abs);
        // A bit field has up to 8 bytes, and `#` counts in fields.
        let bits = |word: &[u8]| word.strip_prefix(b"#").map_or(number(word) / 8, |it| number(it).saturating_mul(8));
        let bytes = match (CommandSpec::by_number(self.operation).map(|it| it.name), &self.args[..]) {
            (Some("SETRANGE"), [_, offset, ..]) => number(offset),
            (Some("SETBIT"), [_, offset, ..]) => bits(offset),
            (Some("BITFIELD"), args) => {
                let is_write = |word: &[u8]| word.eq_ignore_ascii_case(b"SET") || word.eq_ignore_ascii_case(b"INCRBY");
                args.windows(3).filter(|it| is_write(&it[0])).map(|it| bits(&it[2])).max().unwrap_or(0)
            }
            (Some("BITOP"), _) => u64::MAX,
            _ => 0,
        };
        bytes.min(limits::LARGE_VALUE_BYTES_MAX as u64)
    }

    /// Returns the call's estimated work of scanning strings, which the limit on visited items does not bound. A read
    /// with very many arguments gets an estimate high enough to run in the background.
    pub(super) fn string_scan_work_estimate(&self) -> u64 {
        let CommandWorkFormula::Scan { steps, steps_per_word } = self.cost().work else {
            return if limits::QUICK_VISITS_MAX < self.args.len() { limits::QUICK_VISITS_MAX as u64 + 1 } else { 0 };
        };
        steps + steps_per_word * self.args.len() as u64
    }

    /// Returns about how large the call's reply can be; 0 if it takes a few bytes.
    pub fn reply_bytes_max(&self) -> usize {
        let CommandCost { work, reply, .. } = self.cost();
        let gets = || self.args.iter().skip(2).any(|option| option.eq_ignore_ascii_case(b"GET"));
        let has_count = matches!(work, CommandWorkFormula::Pop) && self.args.len() != 1;
        match reply {
            ReplySizeClass::ValueWithGet if gets() => limits::VALUE_BYTES_MAX,
            ReplySizeClass::Value if !has_count => limits::VALUE_BYTES_MAX,
            ReplySizeClass::Short | ReplySizeClass::ValueWithGet => 0,
            ReplySizeClass::Value | ReplySizeClass::Any => limits::REPLY_BYTES_MAX,
        }
    }

    /// Returns an upper bound on what the call stores besides its arguments, such as the registers of a HyperLogLog or a
    /// stream's pending entries. It is close for the commonest writes, of which a batch may have hundreds.
    pub(crate) fn added_bytes_max(&self) -> u64 {
        match self.name() {
            "SET" | "SETEX" | "PSETEX" | "SETNX" | "MC.SET" | "INCR" | "INCRBY" | "DECR" | "DECRBY" | "DEL"
            | "UNLINK" | "EXPIRE" | "PEXPIRE" | "HSET" | "HDEL" | "HINCRBY" | "LPUSH" | "RPUSH" | "SADD" | "SREM"
            | "ZREM" | "ZADD"
                if self.args.len() <= FEW_ARGS_MAX =>
            {
                // A sorted set has each member twice.
                COLLECTION_OVERHEAD_BYTES_MAX + self.encoded_bytes() as u64
            }
            _ => limits::VALUE_BYTES_MAX as u64,
        }
    }

    /// Whether the call takes only a few tree lookups, whatever its keys hold.
    pub fn is_constant_time(&self) -> bool {
        matches!(self.cost().work, CommandWorkFormula::Fixed(0)) && self.args.len() <= FEW_ARGS_MAX
    }

    /// Whether nothing in the call's arguments bounds the memory or the time that it takes.
    pub fn may_take_much_memory(&self) -> bool {
        self.copies_stored_data() || self.may_search_long() || self.as_script().is_some()
    }

    /// Whether the call is a read that may visit far more items than it returns. Readers run it in the background; in
    /// the log it would block the shard.
    pub fn may_search_long(&self) -> bool {
        self.cost().searches
    }

    /// Whether the call's reply counts time from or until now, which a follower can only estimate.
    pub fn reports_time(&self) -> bool {
        self.cost().reports_time
    }
}
