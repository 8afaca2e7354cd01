//! A request of any of the three protocols, and the call that it becomes.

use std::str::FromStr;

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_state::commands::CommandSpec;
use steadfast_state::commands::key::lease::MISSLEASE;
use steadfast_state::commands::string::memcached::{
    Item, MC_APPEND, MC_CLAIM, MC_DEL, MC_GAT, MC_GET, MC_INCR, MC_SET, MC_TOUCH,
};

use super::response::{MemcachedError, MemcachedResponse};

pub(super) const KEY_BYTES_MAX: usize = 250;
/// The longest expiry that counts as seconds from now. A longer one is a Unix time.
const RELATIVE_EXPIRY_S_MAX: i64 = 30 * 24 * 3600;
/// A Unix time that has passed.
const PAST_S: i64 = 1;

/// A parsed request. Only the fields that its command takes are set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of its own")]
pub(super) struct MemcachedRequest {
    pub(super) command: MemcachedCommand,
    pub(super) format: Format,
    /// Why the request does not run.
    pub(super) error: Option<MemcachedError>,
    /// `noreply`, or a quiet mode. Each protocol has its own rule for what is left out.
    pub(super) is_quiet: bool,
    /// Whether more of its text `get` follows: other keys, or a [`MemcachedCommand::Noop`] for its end.
    pub(super) has_more: bool,
    /// Whether a text `get` returns the CAS value.
    pub(super) returns_cas: bool,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    pub(super) flags: u32,
    pub(super) cas: Option<u64>,
    pub(super) expiry: Option<Expiry>,
    /// What to do on a miss: take a lease, or create the item, for so long.
    pub(super) expiry_on_miss: Option<Expiry>,
    /// An item with fewer seconds left is to be replaced.
    pub(super) recache_s: i64,
    /// Whether a flag of an `mg` asks about the TTL before its flag `T` sets a new one.
    pub(super) reads_old_ttl: bool,
    pub(super) marks_stale: bool,
    pub(super) delta: u64,
    pub(super) initial: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum MemcachedCommand {
    /// With an expiry, the read touches the item too.
    Get,
    Touch,
    Store(StoreMode),
    /// A `set` of a value over the limit. It deletes the old value, which its client means to be gone.
    StoreTooLarge,
    Delete,
    Increment,
    Decrement,
    /// The meta protocol's `me`.
    Describe,
    Flush,
    /// The request's key names the group of statistics.
    Stats,
    Version,
    /// `verbosity` and `cache_memlimit`, which have no effect: a node has its own settings.
    Tune,
    ListMechanisms,
    /// The request's key names the SASL mechanism.
    Authenticate,
    #[default]
    Noop,
    Quit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StoreMode {
    Set,
    Add,
    Replace,
    Append,
    Prepend,
}

/// The protocol of a request (text, meta or binary), with the fields that its response echoes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum Format {
    #[default]
    Text,
    Meta {
        flags: Bytes,
    },
    Binary {
        opcode: u8,
        opaque: u32,
    },
}

/// Memcached's `exptime`: 0 is never, a negative one has passed, up to 30 days it is seconds, and beyond a Unix time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Expiry(pub(super) i64);

/// The start of a request, and what follows it.
#[derive(Debug)]
pub(super) enum RequestHead {
    Whole(MemcachedRequest),
    /// A value of so many bytes follows the request.
    BeforeValue(MemcachedRequest, usize),
    /// The request is to be repeated for each of these keys, and for the rest of their line.
    BeforeKeys(MemcachedRequest, Bytes),
    /// The request has an error that leaves open where it ends. Parsing on could take a value for commands.
    Fatal(MemcachedRequest),
}

/// The binary protocol's set, and its quiet form.
const SET_OPCODES: [u8; 2] = [0x01, 0x11];

pub(super) type OperationCall = (&'static CommandSpec, Vec<Bytes>);

impl MemcachedRequest {
    pub(super) fn new(command: MemcachedCommand, format: Format) -> Self {
        Self { command, format, ..Self::default() }
    }

    pub(super) fn refused(self, error: MemcachedError) -> Self {
        Self { error: Some(error), ..self }
    }

    /// Refuses the request for the size of its value.
    pub(super) fn refuse_value(&mut self) {
        // With a CAS value, `cas` and the binary add and replace run as sets too. As in memcached, they keep the old value.
        let was_sent_as_set = match self.format {
            Format::Text => self.cas.is_none(),
            Format::Meta { .. } => true,
            Format::Binary { opcode, .. } => SET_OPCODES.contains(&opcode),
        };
        if self.command == MemcachedCommand::Store(StoreMode::Set) && was_sent_as_set {
            (self.command, self.marks_stale) = (MemcachedCommand::StoreTooLarge, false);
        } else {
            self.error = Some(MemcachedError::TooLarge);
        }
    }

    /// Whether the request stores its value whatever the key holds.
    pub(super) fn is_plain_set(&self) -> bool {
        self.command == MemcachedCommand::Store(StoreMode::Set) && self.cas.is_none()
    }

    /// Whether the request may take [a second step](Self::recache_call).
    pub(super) fn may_recache(&self) -> bool {
        self.command == MemcachedCommand::Get && matches!(self.format, Format::Meta { .. })
    }

    /// Returns the Redis call that runs the request, if the request is about an item, and moves the value into the
    /// call.
    pub(super) fn take_call(&mut self) -> Option<OperationCall> {
        let mut args = CallArgs(Vec::with_capacity(if self.command == MemcachedCommand::Get { 1 } else { 6 }));
        args.0.push(self.key.clone());
        let (operation, expiry) = match self.command {
            MemcachedCommand::Get if self.expiry.is_some() => {
                args.word_if(self.reads_old_ttl, "OLDTTL");
                args.0.push(Bytes::from_static(b"PAIR"));
                (&MC_GAT, self.expiry)
            }
            MemcachedCommand::Get | MemcachedCommand::Describe => (&MC_GET, None),
            MemcachedCommand::Touch => (&MC_TOUCH, self.expiry),
            MemcachedCommand::Store(mode) => self.push_store_args(mode, &mut args),
            MemcachedCommand::StoreTooLarge => (&MC_DEL, None),
            MemcachedCommand::Delete => {
                args.word_if(self.marks_stale, "STALE");
                (&MC_DEL, self.expiry)
            }
            MemcachedCommand::Increment | MemcachedCommand::Decrement => {
                args.number("BY", Some(self.delta).filter(|delta| *delta != 1));
                args.word_if(self.command == MemcachedCommand::Decrement, "DOWN");
                args.word_if(self.expiry_on_miss.is_some(), "CREATE");
                args.number("INITIAL", Some(self.initial).filter(|initial| *initial != 0));
                args.word_if(self.expiry.is_some(), "RENEW");
                (&MC_INCR, self.expiry.or(self.expiry_on_miss))
            }
            MemcachedCommand::Flush
            | MemcachedCommand::Stats
            | MemcachedCommand::Version
            | MemcachedCommand::Tune
            | MemcachedCommand::ListMechanisms
            | MemcachedCommand::Authenticate
            | MemcachedCommand::Noop
            | MemcachedCommand::Quit => return None,
        };
        args.number(
            "CAS",
            self.cas.filter(|_| {
                !matches!(self.command, MemcachedCommand::Get | MemcachedCommand::Touch | MemcachedCommand::Describe)
            }),
        );
        match expiry {
            None => {}
            Some(Expiry(0)) => args.word_if(true, "PERSIST"),
            Some(Expiry(..0)) => args.number("EXAT", Some(PAST_S)),
            Some(Expiry(seconds @ 1..=RELATIVE_EXPIRY_S_MAX)) => args.number("EX", Some(seconds)),
            Some(Expiry(at_s)) => args.number("EXAT", Some(at_s)),
        }
        Some((operation, args.0))
    }

    /// Returns the operation, and the expiry of a new item. Without an expiry, the item gets its namespace's default.
    fn push_store_args(&mut self, mode: StoreMode, args: &mut CallArgs) -> (&'static CommandSpec, Option<Expiry>) {
        args.0.push(std::mem::take(&mut self.value));
        args.number("FLAGS", Some(self.flags).filter(|flags| *flags != 0));
        let is_set = |expiry: &Expiry| *expiry != Expiry(0);
        if let StoreMode::Append | StoreMode::Prepend = mode {
            args.word_if(mode == StoreMode::Prepend, "FRONT");
            args.word_if(self.expiry_on_miss.is_some(), "CREATE");
            return (&MC_APPEND, self.expiry_on_miss.filter(is_set));
        }
        // As in memcached, an add ignores a CAS value, and a replace with one is a `cas`.
        self.cas = self.cas.filter(|_| mode != StoreMode::Add);
        args.word_if(mode == StoreMode::Add, "NX");
        args.word_if(mode == StoreMode::Replace && self.cas.is_none(), "XX");
        args.word_if(self.marks_stale, "STALE");
        (&MC_SET, self.expiry.filter(is_set))
    }

    /// Whether a meta request has `flag` before the flag `T`. Flags act in their order.
    pub(super) fn precedes_new_ttl(&self, flag: u8) -> bool {
        let Format::Meta { flags } = &self.format else { return false };
        self.expiry.is_some() && words(flags).take_while(|word| word[0] != b'T').any(|word| word[0] == flag)
    }

    /// Returns the seconds that the item of an `mg` has left when `flag` acts.
    pub(super) fn ttl_at_flag(&self, flag: u8, item: &Item, now_ms: impl Fn() -> u64) -> i64 {
        // A lease has no value, and is not touched.
        match self.expiry.filter(|_| self.reads_old_ttl && item.value.is_some() && !self.precedes_new_ttl(flag)) {
            None => item.ttl_s,
            Some(Expiry(0)) => -1,
            Some(expiry) => expiry.ms_after(now_ms()).div_ceil(1_000).cast_signed(),
        }
    }

    /// Returns the call that asks for the right to fetch the item anew, if `mg` has found that someone should. It is a
    /// second step, so that a hit stays a read.
    pub(super) fn recache_call(&self, response: &MemcachedResponse, now_ms: impl Fn() -> u64) -> Option<OperationCall> {
        if !self.may_recache() {
            return None;
        }
        if let MemcachedResponse::Found { item, .. } = response {
            let is_due = item.metadata.is_stale || (0..self.recache_s).contains(&self.ttl_at_flag(b'R', item, &now_ms));
            let args = || vec![self.key.clone(), "CAS".into(), item.cas.0.to_string().into()];
            return (is_due && !item.metadata.is_claimed).then(|| (&MC_CLAIM, args()));
        }
        let lease_ms = self.expiry_on_miss.filter(|_| *response == MemcachedResponse::NotFound)?.lease_ms(now_ms());
        Some((&MISSLEASE, vec![self.key.clone(), lease_ms.to_string().into()]))
    }
}

impl Expiry {
    pub(super) fn parse(word: &[u8]) -> Option<Self> {
        // Far beyond any date, and still a time in milliseconds.
        parse_number::<i64>(word).map(|seconds| Self(seconds.min(1 << 48)))
    }

    /// Returns the expiry as the nearest duration that a lease can last.
    pub(super) fn lease_ms(self, now_ms: u64) -> u64 {
        let ms = if self.0 == 0 { u64::MAX } else { self.ms_after(now_ms) };
        ms.clamp(1, limits::LEASE_MS_MAX)
    }

    /// Returns how long after `now_ms` the expiry is: 0 if it has passed, or is 0 itself.
    pub(super) fn ms_after(self, now_ms: u64) -> u64 {
        match self.0 {
            ..=0 => 0,
            seconds @ 1..=RELATIVE_EXPIRY_S_MAX => 1_000 * seconds.unsigned_abs(),
            at_s => (1_000 * at_s.unsigned_abs()).saturating_sub(now_ms),
        }
    }
}

pub(super) fn parse_number<T: FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// Takes the next word off a line.
pub(super) fn take_word(line: &mut Bytes) -> Option<Bytes> {
    let start = line.iter().position(|byte| *byte != b' ')?;
    let len = line[start..].iter().position(|byte| *byte == b' ').unwrap_or(line.len() - start);
    let word = line.slice(start..start + len);
    bytes::Buf::advance(line, start + len);
    Some(word)
}

pub(super) fn words(line: &[u8]) -> impl Iterator<Item = &[u8]> {
    line.split(|byte| *byte == b' ').filter(|word| !word.is_empty())
}

struct CallArgs(Vec<Bytes>);

impl CallArgs {
    fn word_if(&mut self, is_set: bool, word: &'static str) {
        self.0.extend(is_set.then(|| word.into()));
    }

    fn number(&mut self, name: &'static str, number: Option<impl ToString>) {
        if let Some(number) = number {
            self.0.extend([name.into(), number.to_string().into()]);
        }
    }
}
