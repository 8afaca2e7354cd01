//! Expiry of hash fields: the `HEXPIRE` and `HTTL` families, and commands that read or set fields together with their
//! deadlines.

use std::collections::BTreeSet;

use steadfast_codec::types::{LogTime, Value};

use super::HashReadView;
use crate::commands::args::{ExpiryTime, MILLISECOND_MS, NOT_AN_INTEGER, RedisArgParser, SECOND_MS, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::key::expire::ExpireCondition;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::{Failure, FailureKind};
use crate::permissions::AclCategory;
use crate::values::hash::{FIELD_DEADLINE_MAX, Hash};

pub(crate) const HEXPIRE: CommandSpec = CommandSpec {
    name: "HEXPIRE",
    synopsis: "key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
    summary: "Sets the TTL of hash fields in seconds. Returns per field: 1 if set, 0 if the condition failed, 2 if deleted, -2 if missing.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| parse_hexpire(args, SECOND_MS, ExpiryTime::In)),
};

pub(crate) const HPEXPIRE: CommandSpec = CommandSpec {
    name: "HPEXPIRE",
    synopsis: "key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
    summary: "Like HEXPIRE, in milliseconds.",
    handler: CommandHandler::Write(|args| parse_hexpire(args, MILLISECOND_MS, ExpiryTime::In)),
    ..HEXPIRE
};

pub(crate) const HEXPIREAT: CommandSpec = CommandSpec {
    name: "HEXPIREAT",
    synopsis: "key unix-time-seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
    summary: "Like HEXPIRE, with a Unix time in seconds.",
    handler: CommandHandler::Write(|args| parse_hexpire(args, SECOND_MS, ExpiryTime::At)),
    ..HEXPIRE
};

pub(crate) const HPEXPIREAT: CommandSpec = CommandSpec {
    name: "HPEXPIREAT",
    synopsis: "key unix-time-milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
    summary: "Like HEXPIREAT, in milliseconds.",
    handler: CommandHandler::Write(|args| parse_hexpire(args, MILLISECOND_MS, ExpiryTime::At)),
    ..HEXPIREAT
};

pub(crate) const HPERSIST: CommandSpec = CommandSpec {
    name: "HPERSIST",
    synopsis: "key FIELDS numfields field [field ...]",
    summary: "Removes the TTL of hash fields. Returns per field: 1 if removed, -1 if it had none, -2 if missing.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, fields) = (args.next_key()?, parse_trailing_fields(args)?);
        args.write(|edit| {
            let now = edit.now();
            let persisted = edit.update_collection(&key, |hash: &mut Hash| {
                let persist = |field: &Value| match field.as_bytes() {
                    field if hash.get(field, now).is_none() => NO_FIELD,
                    field if hash.persist(field) => DEADLINE_SET,
                    _ => NO_TTL,
                };
                Ok(fields.iter().map(persist).map(RedisReply::Integer).collect())
            });
            Ok(RedisReply::List(persisted?))
        })
    }),
};

pub(crate) const HTTL: CommandSpec = CommandSpec {
    name: "HTTL",
    summary: "Returns the TTL of hash fields in seconds: -1 if none, -2 if missing.",
    cost: HPERSIST.cost.timed_reply(),
    handler: CommandHandler::Read(|args| parse_httl(args, |end, now| end.saturating_sub(now).div_ceil(1_000))),
    ..HPERSIST
};

pub(crate) const HPTTL: CommandSpec = CommandSpec {
    name: "HPTTL",
    summary: "Like HTTL, in milliseconds.",
    handler: CommandHandler::Read(|args| parse_httl(args, u64::saturating_sub)),
    ..HTTL
};

pub(crate) const HEXPIRETIME: CommandSpec = CommandSpec {
    name: "HEXPIRETIME",
    summary: "Returns the expiry of hash fields as a Unix time in seconds: -1 if none, -2 if missing.",
    handler: CommandHandler::Read(|args| parse_httl(args, |end, _now| end.div_ceil(1_000))),
    ..HPERSIST
};

pub(crate) const HPEXPIRETIME: CommandSpec = CommandSpec {
    name: "HPEXPIRETIME",
    summary: "Like HEXPIRETIME, in milliseconds.",
    handler: CommandHandler::Read(|args| parse_httl(args, |end, _now| end)),
    ..HEXPIRETIME
};

pub(crate) const HGETEX: CommandSpec = CommandSpec {
    name: "HGETEX",
    synopsis: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] FIELDS numfields field [field ...]",
    summary: "Returns the values of hash fields and sets their expiry.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, asked) = (args.next_key()?, FieldExpiryOptions::parse(args, HashFieldArgsKind::Names)?);
        args.write(|edit| {
            let (now, mut room) = (edit.now(), edit.reply_budget());
            let values = edit.update_collection(&key, |hash: &mut Hash| {
                let value = |field: &Value| room.charge_reply(field_reply(hash, field, now), TOO_LARGE_HINT);
                let values = asked.fields.iter().map(value).collect::<Result<_, _>>()?;
                for field in asked.fields.iter().map(Value::as_bytes) {
                    if hash.get(field, now).is_some() {
                        asked.expiry.unwrap_or(FieldExpiry::Keep).apply_to_field(hash, field, now);
                    }
                }
                Ok(values)
            })?;
            match asked.expiry {
                Some(FieldExpiry::Persist) => edit.announce_as("hpersist"),
                Some(FieldExpiry::At(moment)) if moment.to_deadline(now) <= now => edit.announce_as("hdel"),
                Some(FieldExpiry::At(_) | FieldExpiry::Keep) | None => {}
            }
            Ok(RedisReply::List(values))
        })
    }),
};

pub(crate) const HGETDEL: CommandSpec = CommandSpec {
    name: "HGETDEL",
    summary: "Returns the values of hash fields and deletes them.",
    handler: CommandHandler::Write(|args| {
        let (key, fields) = (args.next_key()?, parse_trailing_fields(args)?);
        args.write(|edit| {
            let (now, mut room) = (edit.now(), edit.reply_budget());
            let values = edit.update_collection(&key, |hash: &mut Hash| {
                // A field named twice is missing the second time.
                let mut gone = BTreeSet::new();
                let values = fields.iter().map(|field| {
                    let is_there = gone.insert(field.as_bytes());
                    let value = if is_there { field_reply(hash, field, now) } else { RedisReply::Nil };
                    room.charge_reply(value, TOO_LARGE_HINT)
                });
                let values = values.collect::<Result<_, _>>()?;
                for field in &fields {
                    hash.remove(field.as_bytes(), now);
                }
                Ok(values)
            });
            Ok(RedisReply::List(values?))
        })
    }),
    ..HPERSIST
};

pub(crate) const HSETEX: CommandSpec = CommandSpec {
    name: "HSETEX",
    synopsis: "key [NX|XX] [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL] FIELDS numfields field value [field value ...]",
    summary: "Sets hash fields and their expiry: with FNX only if none exists, with FXX only if all do; NX and XX ask the same of the key. Returns whether they were set.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, asked) = (args.next_key()?, FieldExpiryOptions::parse(args, HashFieldArgsKind::Pairs)?);
        args.write(|edit| {
            if let Some(wanted) = asked.key_must_exist
                && wanted != edit.get_typed::<Hash>(&key)?.is_some()
            {
                return Ok(RedisReply::Integer(0));
            }
            let (now, (pairs, _)) = (edit.now(), asked.fields.as_chunks());
            let release = edit.release();
            let may = edit.update_collection(&key, |hash: &mut Hash| {
                let exists = |[field, _]: &[Value; 2]| hash.get(field.as_bytes(), now).is_some();
                if asked.must_exist.is_some_and(|exist| pairs.iter().any(|it| exists(it) != exist)) {
                    return Ok(false);
                }
                for [field, value] in pairs {
                    hash.set_keep_ttl(field.as_bytes(), value.as_bytes(), now);
                    // Here, since a deadline that has passed removes the field again.
                    hash.limit_order_to(release);
                    asked.expiry.unwrap_or(FieldExpiry::Persist).apply_to_field(hash, field.as_bytes(), now);
                }
                Ok(true)
            })?;
            if let Some(FieldExpiry::At(moment)) = asked.expiry {
                edit.announce_as(if moment.to_deadline(now) <= now { "hset,hdel" } else { "hset,hexpire" });
            }
            Ok(RedisReply::Integer(may.into()))
        })
    }),
};

const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;
const CONDITION_FAILED: i64 = 0;
const DEADLINE_SET: i64 = 1;
/// The reply for a field whose new deadline was in the past, so the field was deleted.
const FIELD_DELETED: i64 = 2;

const TOO_LARGE_HINT: &str = "ask for fewer fields at once";
const FIELDS_MISPLACED: &str = "Mandatory argument FIELDS is missing or not at the right position";

fn field_reply(hash: &Hash, field: &Value, now: LogTime) -> RedisReply {
    let value = hash.get(field.as_bytes(), now);
    value.map_or(RedisReply::Nil, |value| RedisReply::Bytes(value.to_bytes()))
}

fn set_deadline_or_delete_field(hash: &mut Hash, field: &[u8], end: LogTime, now: LogTime) -> i64 {
    if now < end {
        hash.set_field_deadline(field, end);
        DEADLINE_SET
    } else {
        hash.remove(field, now);
        FIELD_DELETED
    }
}

fn parse_hexpire(args: &mut RedisArgParser<'_>, unit_ms: i64, of: fn(i64) -> ExpiryTime) -> WriteCommandResult {
    if args.remaining() < 5 {
        return Err(args.arity_error());
    }
    let (key, moment) = (args.next_key()?, parse_expiry(args, unit_ms, of)?);
    let (mut only, mut fields) = (None, None);
    while 0 < args.remaining() {
        let arg = args.next_bytes()?;
        match arg.to_ascii_uppercase().as_slice() {
            b"FIELDS" if fields.is_some() => return Err(FIELDS_TWICE.into()),
            b"FIELDS" if args.remaining() < 2 => {
                return Err("FIELDS requires at least numfields and one field argument".into());
            }
            b"FIELDS" => {
                let none = "Parameter `numFields` should be greater than 0";
                fields = Some(parse_counted_fields(args, none, HashFieldArgsKind::Names)?);
            }
            option => {
                let option = ExpireCondition::from_option(option).ok_or_else(|| unknown_argument_error(arg))?;
                if only.is_some_and(|only| only != option) {
                    return Err("Multiple condition flags specified".into());
                }
                only = Some(option);
            }
        }
    }
    let (only, fields) = (only.unwrap_or_default(), fields.ok_or(FIELDS_MISSING)?);
    args.write(|edit| {
        let now = edit.now();
        let end = moment.to_deadline(now).min(FIELD_DEADLINE_MAX);
        let set = edit.update_collection(&key, |hash: &mut Hash| {
            let expire = |field: &Value| match field.as_bytes() {
                field if hash.get(field, now).is_none() => NO_FIELD,
                field if !only.allows(hash.field_deadline(field), end) => CONDITION_FAILED,
                field => set_deadline_or_delete_field(hash, field, end, now),
            };
            Ok(fields.iter().map(expire).map(RedisReply::Integer).collect())
        })?;
        if end <= now {
            edit.announce_as("hdel");
        }
        Ok(RedisReply::List(set))
    })
}

fn parse_httl(args: &mut RedisArgParser<'_>, show: fn(u64, u64) -> u64) -> ReadCommandResult {
    let (key, fields) = (args.next_key()?, parse_trailing_fields(args)?);
    args.read(|view| {
        let (hash, now) = (HashReadView::find(view, &key)?, view.now());
        let left = |field: &Value| {
            let field = field.as_bytes();
            let Some(hash) = hash.as_ref().filter(|hash| hash.get(field).is_some()) else { return NO_FIELD };
            hash.field_deadline(field).map_or(NO_TTL, |end| show(end.0, now.0).cast_signed())
        };
        Ok(RedisReply::List(fields.iter().map(left).map(RedisReply::Integer).collect()))
    })
}

/// Parses the remaining arguments: `FIELDS`, a count, and that many fields.
fn parse_trailing_fields(args: &mut RedisArgParser<'_>) -> Result<Vec<Value>, Failure> {
    if args.remaining() < 3 {
        return Err(args.arity_error());
    }
    if args.next_word_uppercased().as_deref() != Some("FIELDS") {
        return Err(FIELDS_MISPLACED.into());
    }
    let count = parse_integer(args.next_bytes()?).filter(|count| 0 < *count);
    let count = count.ok_or("Number of fields must be a positive integer")?;
    if usize::try_from(count) != Ok(args.remaining()) {
        return Err("The `numfields` parameter must match the number of arguments".into());
    }
    args.remaining_values()
}

/// What follows the field count in a hash command's arguments.
#[derive(Clone, Copy, Debug)]
enum HashFieldArgsKind {
    Names = 1,
    Pairs = 2,
}

const FIELDS_MISSING: &str = "missing FIELDS argument";
const FIELDS_TWICE: &str = "FIELDS keyword specified multiple times";

fn unknown_argument_error(arg: &[u8]) -> Failure {
    Failure::from(format!("unknown argument: {}", String::from_utf8_lossy(arg)))
}

/// Parses a count and that many fields. Options may follow.
fn parse_counted_fields(
    args: &mut RedisArgParser<'_>,
    none: &'static str,
    width: HashFieldArgsKind,
) -> Result<Vec<Value>, Failure> {
    let count = parse_integer(args.next_bytes()?).filter(|count| 0 < *count).ok_or(none)?;
    let words = usize::try_from(count).unwrap_or(usize::MAX).saturating_mul(width as usize);
    if args.remaining() < words {
        return Err(Failure::new(FailureKind::WrongArity, "wrong number of arguments"));
    }
    (0..words).map(|_| args.next_value()).collect()
}

fn parse_expiry(args: &mut RedisArgParser<'_>, unit_ms: i64, of: fn(i64) -> ExpiryTime) -> Result<ExpiryTime, Failure> {
    let time = parse_integer(args.next_bytes()?).ok_or(NOT_AN_INTEGER)?;
    if time < 0 {
        return Err(Failure::invalid_argument("invalid expire time, must be >= 0"));
    }
    let ms = time.checked_mul(unit_ms).filter(|ms| ms.cast_unsigned() <= FIELD_DEADLINE_MAX.0);
    ms.map(of).ok_or_else(|| args.invalid_expiry_error())
}

/// The expiry of the fields that a command reads or sets.
#[derive(Clone, Copy, Debug)]
enum FieldExpiry {
    Keep,
    Persist,
    At(ExpiryTime),
}

impl FieldExpiry {
    fn apply_to_field(self, hash: &mut Hash, field: &[u8], now: LogTime) {
        match self {
            Self::Keep => {}
            Self::Persist => {
                hash.persist(field);
            }
            Self::At(moment) => {
                set_deadline_or_delete_field(hash, field, moment.to_deadline(now).min(FIELD_DEADLINE_MAX), now);
            }
        }
    }
}

/// The options of `HGETEX` and `HSETEX`, in any order.
#[derive(Debug)]
struct FieldExpiryOptions {
    key_must_exist: Option<bool>,
    /// `Some(true)`: all fields must exist (`FXX`). `Some(false)`: none may (`FNX`).
    must_exist: Option<bool>,
    expiry: Option<FieldExpiry>,
    /// Field names, or alternating names and values.
    fields: Vec<Value>,
}

impl FieldExpiryOptions {
    fn parse(args: &mut RedisArgParser<'_>, width: HashFieldArgsKind) -> Result<Self, Failure> {
        if args.remaining() < 2 + width as usize {
            return Err(args.arity_error());
        }
        let (mut key_must_exist, mut must_exist, mut expiry, mut fields) = (None, None, None, None);
        while 0 < args.remaining() {
            let arg = args.next_bytes()?;
            let option = arg.to_ascii_uppercase();
            let is_end = matches!(&option[..], b"EX" | b"PX" | b"EXAT" | b"PXAT");
            match (option.as_slice(), width) {
                (b"FIELDS", _) if fields.is_some() => return Err(FIELDS_TWICE.into()),
                (b"FIELDS", _) if args.remaining() < 2 => return Err(args.arity_error()),
                (b"FIELDS", _) => {
                    fields = Some(parse_counted_fields(args, "invalid number of fields", width)?);
                }
                (b"FNX" | b"FXX", HashFieldArgsKind::Pairs) if must_exist.is_some() => {
                    return Err("Only one of FXX or FNX arguments can be specified".into());
                }
                (b"NX" | b"XX", HashFieldArgsKind::Pairs) if key_must_exist.is_none() => {
                    key_must_exist = Some(option == b"XX");
                }
                (b"FNX", HashFieldArgsKind::Pairs) => must_exist = Some(false),
                (b"FXX", HashFieldArgsKind::Pairs) => must_exist = Some(true),
                (b"PERSIST", HashFieldArgsKind::Names) if expiry.is_none() => expiry = Some(FieldExpiry::Persist),
                (b"KEEPTTL", HashFieldArgsKind::Pairs) if expiry.is_none() => expiry = Some(FieldExpiry::Keep),
                (b"PERSIST", HashFieldArgsKind::Names) | (b"KEEPTTL", HashFieldArgsKind::Pairs) => {
                    return Err(conflicting_expiry_error(width));
                }
                _ if is_end && expiry.is_some() => return Err(conflicting_expiry_error(width)),
                _ if is_end && args.remaining() == 0 => return Err("missing expire time".into()),
                (b"EX", _) => expiry = Some(FieldExpiry::At(parse_expiry(args, SECOND_MS, ExpiryTime::In)?)),
                (b"PX", _) => expiry = Some(FieldExpiry::At(parse_expiry(args, MILLISECOND_MS, ExpiryTime::In)?)),
                (b"EXAT", _) => expiry = Some(FieldExpiry::At(parse_expiry(args, SECOND_MS, ExpiryTime::At)?)),
                (b"PXAT", _) => expiry = Some(FieldExpiry::At(parse_expiry(args, MILLISECOND_MS, ExpiryTime::At)?)),
                _ => return Err(unknown_argument_error(arg)),
            }
        }
        Ok(Self { key_must_exist, must_exist, expiry, fields: fields.ok_or(FIELDS_MISSING)? })
    }
}

fn conflicting_expiry_error(width: HashFieldArgsKind) -> Failure {
    let last = if matches!(width, HashFieldArgsKind::Names) { "PERSIST" } else { "KEEPTTL" };
    let why = format!("Only one of EX, PX, EXAT, PXAT or {last} arguments can be specified");
    Failure::from(why)
}
