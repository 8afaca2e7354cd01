//! Expiry of hash fields: the `HEXPIRE` and `HTTL` families, and commands that read or set fields together with their
//! deadlines.

use std::collections::BTreeSet;

use steadfast_codec::types::{LogTime, Value};

use super::Seen;
use crate::commands::args::{Args, MILLISECOND, Moment, NOT_AN_INTEGER, SECOND, integer};
use crate::commands::cost::Cost;
use crate::commands::key::expire::Only;
use crate::commands::{Keys, Operation, Read, Run, Write};
use crate::entry::call::Output;
use crate::failure::{Failure, FailureKind};
use crate::permissions::Category;
use crate::values::hash::{END_MAX, Hash};

pub(crate) const HEXPIRE: Operation = Operation {
    name: "HEXPIRE",
    words: "key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
    summary: "Sets the TTL of hash fields in seconds. Returns per field: 1 if set, 0 if the condition failed, 2 if deleted, -2 if missing.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| expire(args, SECOND, Moment::In)),
};

pub(crate) const HPEXPIRE: Operation = Operation {
    name: "HPEXPIRE",
    words: "key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
    summary: "Like HEXPIRE, in milliseconds.",
    run: Run::Write(|args| expire(args, MILLISECOND, Moment::In)),
    ..HEXPIRE
};

pub(crate) const HEXPIREAT: Operation = Operation {
    name: "HEXPIREAT",
    words: "key unix-time-seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
    summary: "Like HEXPIRE, with a Unix time in seconds.",
    run: Run::Write(|args| expire(args, SECOND, Moment::At)),
    ..HEXPIRE
};

pub(crate) const HPEXPIREAT: Operation = Operation {
    name: "HPEXPIREAT",
    words: "key unix-time-milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]",
    summary: "Like HEXPIREAT, in milliseconds.",
    run: Run::Write(|args| expire(args, MILLISECOND, Moment::At)),
    ..HEXPIREAT
};

pub(crate) const HPERSIST: Operation = Operation {
    name: "HPERSIST",
    words: "key FIELDS numfields field [field ...]",
    summary: "Removes the TTL of hash fields. Returns per field: 1 if removed, -1 if it had none, -2 if missing.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, fields) = (args.key()?, fields(args)?);
        Ok(Box::new(move |edit| {
            let now = edit.now();
            let persisted = edit.update(&key, |hash: &mut Hash| {
                let persist = |field: &Value| match field.as_bytes() {
                    field if hash.get(field, now).is_none() => ABSENT,
                    field if hash.persist(field) => SET,
                    _ => FOR_EVER,
                };
                Ok(fields.iter().map(persist).map(Output::Integer).collect())
            });
            Ok(Output::List(persisted?))
        }))
    }),
};

pub(crate) const HTTL: Operation = Operation {
    name: "HTTL",
    summary: "Returns the TTL of hash fields in seconds: -1 if none, -2 if missing.",
    run: Run::Read(|args| ttl(args, |end, now| end.saturating_sub(now).div_ceil(1_000))),
    ..HPERSIST
};

pub(crate) const HPTTL: Operation = Operation {
    name: "HPTTL",
    summary: "Like HTTL, in milliseconds.",
    run: Run::Read(|args| ttl(args, u64::saturating_sub)),
    ..HTTL
};

pub(crate) const HEXPIRETIME: Operation = Operation {
    name: "HEXPIRETIME",
    summary: "Returns the expiry of hash fields as a Unix time in seconds: -1 if none, -2 if missing.",
    run: Run::Read(|args| ttl(args, |end, _now| end.div_ceil(1_000))),
    ..HPERSIST
};

pub(crate) const HPEXPIRETIME: Operation = Operation {
    name: "HPEXPIRETIME",
    summary: "Like HEXPIRETIME, in milliseconds.",
    run: Run::Read(|args| ttl(args, |end, _now| end)),
    ..HEXPIRETIME
};

pub(crate) const HGETEX: Operation = Operation {
    name: "HGETEX",
    words: "key [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|PERSIST] FIELDS numfields field [field ...]",
    summary: "Returns the values of hash fields and sets their expiry.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, asked) = (args.key()?, Asked::parse(args, Width::Names)?);
        Ok(Box::new(move |edit| {
            let (now, mut room) = (edit.now(), edit.room());
            let values = edit.update(&key, |hash: &mut Hash| {
                let value = |field: &Value| room.take(value(hash, field, now), INSTEAD);
                let values = asked.fields.iter().map(value).collect::<Result<_, _>>()?;
                for field in asked.fields.iter().map(Value::as_bytes) {
                    if hash.get(field, now).is_some() {
                        asked.end.unwrap_or(End::Same).set(hash, field, now);
                    }
                }
                Ok(values)
            });
            Ok(Output::List(values?))
        }))
    }),
};

pub(crate) const HGETDEL: Operation = Operation {
    name: "HGETDEL",
    summary: "Returns the values of hash fields and deletes them.",
    run: Run::Write(|args| {
        let (key, fields) = (args.key()?, fields(args)?);
        Ok(Box::new(move |edit| {
            let (now, mut room) = (edit.now(), edit.room());
            let values = edit.update(&key, |hash: &mut Hash| {
                // A field named twice is missing the second time.
                let mut gone = BTreeSet::new();
                let values = fields.iter().map(|field| {
                    let is_there = gone.insert(field.as_bytes());
                    let value = if is_there { value(hash, field, now) } else { Output::Nil };
                    room.take(value, INSTEAD)
                });
                let values = values.collect::<Result<_, _>>()?;
                for field in &fields {
                    hash.remove(field.as_bytes(), now);
                }
                Ok(values)
            });
            Ok(Output::List(values?))
        }))
    }),
    ..HPERSIST
};

pub(crate) const HSETEX: Operation = Operation {
    name: "HSETEX",
    words: "key [FNX|FXX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL] FIELDS numfields field value [field value ...]",
    summary: "Sets hash fields and their expiry: with FNX only if none exists, with FXX only if all do. Returns whether they were set.",
    category: Category::Hash,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (key, asked) = (args.key()?, Asked::parse(args, Width::Pairs)?);
        Ok(Box::new(move |edit| {
            let (now, (pairs, _)) = (edit.now(), asked.fields.as_chunks());
            let may = edit.update(&key, |hash: &mut Hash| {
                let exists = |[field, _]: &[Value; 2]| hash.get(field.as_bytes(), now).is_some();
                if asked.exist.is_some_and(|exist| pairs.iter().any(|it| exists(it) != exist)) {
                    return Ok(false);
                }
                for [field, value] in pairs {
                    hash.keep(field.as_bytes(), value.as_bytes(), now);
                    asked.end.unwrap_or(End::Never).set(hash, field.as_bytes(), now);
                }
                Ok(true)
            });
            Ok(Output::Integer(may?.into()))
        }))
    }),
};

/// There is no such field.
const ABSENT: i64 = -2;
/// The field has no TTL.
const FOR_EVER: i64 = -1;
/// The condition does not hold.
const REFUSED: i64 = 0;
/// The deadline was set.
const SET: i64 = 1;
/// The deadline was in the past, so the field was deleted.
const GONE: i64 = 2;

const INSTEAD: &str = "ask for fewer fields at once";
const NOT_IN_PLACE: &str = "Mandatory argument FIELDS is missing or not at the right position";

fn value(hash: &Hash, field: &Value, now: LogTime) -> Output {
    let value = hash.get(field.as_bytes(), now);
    value.map_or(Output::Nil, |value| Output::Bytes(value.to_bytes()))
}

/// Sets the deadline of an existing field.
fn set_end(hash: &mut Hash, field: &[u8], end: LogTime, now: LogTime) -> i64 {
    if now < end {
        hash.set_end(field, end);
        SET
    } else {
        hash.remove(field, now);
        GONE
    }
}

fn expire(args: &mut Args<'_>, unit_ms: i64, of: fn(i64) -> Moment) -> Result<Write, Failure> {
    if args.left() < 5 {
        return Err(args.wrong_number());
    }
    let (key, moment) = (args.key()?, moment(args, unit_ms, of)?);
    let (mut only, mut fields) = (None, None);
    while 0 < args.left() {
        let word = args.bytes()?;
        match word.to_ascii_uppercase().as_slice() {
            b"FIELDS" if fields.is_some() => return Err(TWICE.into()),
            b"FIELDS" if args.left() < 2 => {
                return Err("FIELDS requires at least numfields and one field argument".into());
            }
            b"FIELDS" => {
                let none = "Parameter `numFields` should be greater than 0";
                fields = Some(some_fields(args, none, Width::Names)?);
            }
            option => {
                let option = Only::of(option).ok_or_else(|| unknown(word))?;
                if only.is_some_and(|only| only != option) {
                    return Err("Multiple condition flags specified".into());
                }
                only = Some(option);
            }
        }
    }
    let (only, fields) = (only.unwrap_or_default(), fields.ok_or(MISSING)?);
    Ok(Box::new(move |edit| {
        let now = edit.now();
        let end = moment.after(now).min(END_MAX);
        let set = edit.update(&key, |hash: &mut Hash| {
            let expire = |field: &Value| match field.as_bytes() {
                field if hash.get(field, now).is_none() => ABSENT,
                field if !only.allows(hash.end(field), end) => REFUSED,
                field => set_end(hash, field, end, now),
            };
            Ok(fields.iter().map(expire).map(Output::Integer).collect())
        });
        Ok(Output::List(set?))
    }))
}

fn ttl(args: &mut Args<'_>, show: fn(u64, u64) -> u64) -> Result<Read, Failure> {
    let (key, fields) = (args.key()?, fields(args)?);
    Ok(Box::new(move |view| {
        let (hash, now) = (Seen::find(view, &key)?, view.now());
        let left = |field: &Value| {
            let field = field.as_bytes();
            let Some(hash) = hash.filter(|hash| hash.get(field).is_some()) else { return ABSENT };
            hash.end(field).map_or(FOR_EVER, |end| show(end.0, now.0).cast_signed())
        };
        Ok(Output::List(fields.iter().map(left).map(Output::Integer).collect()))
    }))
}

/// Parses the remaining arguments: `FIELDS`, a count, and that many fields.
fn fields(args: &mut Args<'_>) -> Result<Vec<Value>, Failure> {
    if args.left() < 3 {
        return Err(args.wrong_number());
    }
    if args.option().as_deref() != Some("FIELDS") {
        return Err(NOT_IN_PLACE.into());
    }
    let count = integer(args.bytes()?).filter(|count| 0 < *count);
    let count = count.ok_or("Number of fields must be a positive integer")?;
    if usize::try_from(count) != Ok(args.left()) {
        return Err("The `numfields` parameter must match the number of arguments".into());
    }
    args.values()
}

/// What follows the field count.
#[derive(Clone, Copy, Debug)]
enum Width {
    Names = 1,
    /// Each with its value.
    Pairs = 2,
}

const MISSING: &str = "missing FIELDS argument";
const TWICE: &str = "FIELDS keyword specified multiple times";

fn unknown(word: &[u8]) -> Failure {
    Failure::from(format!("unknown argument: {}", String::from_utf8_lossy(word)))
}

/// Parses a count and that many fields. Options may follow.
fn some_fields(
    args: &mut Args<'_>,
    none: &'static str,
    width: Width,
) -> Result<Vec<Value>, Failure> {
    let count = integer(args.bytes()?).filter(|count| 0 < *count).ok_or(none)?;
    let words = usize::try_from(count).unwrap_or(usize::MAX).saturating_mul(width as usize);
    if args.left() < words {
        return Err(Failure::new(FailureKind::WrongArity, "wrong number of arguments"));
    }
    (0..words).map(|_| args.value()).collect()
}

/// Parses an expiry argument into a deadline.
fn moment(args: &mut Args<'_>, unit_ms: i64, of: fn(i64) -> Moment) -> Result<Moment, Failure> {
    let time = integer(args.bytes()?).ok_or(NOT_AN_INTEGER)?;
    if time < 0 {
        return Err(Failure::invalid("invalid expire time, must be >= 0"));
    }
    let ms = time.checked_mul(unit_ms).filter(|ms| ms.cast_unsigned() <= END_MAX.0);
    ms.map(of).ok_or_else(|| args.invalid_expiry())
}

/// The expiry of the fields that a command reads or sets.
#[derive(Clone, Copy, Debug)]
enum End {
    Same,
    Never,
    At(Moment),
}

impl End {
    /// Applies it to an existing field.
    fn set(self, hash: &mut Hash, field: &[u8], now: LogTime) {
        match self {
            Self::Same => {}
            Self::Never => {
                hash.persist(field);
            }
            Self::At(moment) => {
                set_end(hash, field, moment.after(now).min(END_MAX), now);
            }
        }
    }
}

/// The options of `HGETEX` and `HSETEX`, in any order.
#[derive(Debug)]
struct Asked {
    /// Whether all fields must exist, or none.
    exist: Option<bool>,
    end: Option<End>,
    /// Field names, or alternating names and values.
    fields: Vec<Value>,
}

impl Asked {
    fn parse(args: &mut Args<'_>, width: Width) -> Result<Self, Failure> {
        if args.left() < 2 + width as usize {
            return Err(args.wrong_number());
        }
        let (mut exist, mut end, mut fields) = (None, None, None);
        while 0 < args.left() {
            let word = args.bytes()?;
            let option = word.to_ascii_uppercase();
            let is_end = matches!(&option[..], b"EX" | b"PX" | b"EXAT" | b"PXAT");
            match (option.as_slice(), width) {
                (b"FIELDS", _) if fields.is_some() => return Err(TWICE.into()),
                (b"FIELDS", _) if args.left() < 2 => return Err(args.wrong_number()),
                (b"FIELDS", _) => {
                    fields = Some(some_fields(args, "invalid number of fields", width)?);
                }
                (b"FNX" | b"FXX", Width::Pairs) if exist.is_some() => {
                    return Err("Only one of FXX or FNX arguments can be specified".into());
                }
                (b"FNX", Width::Pairs) => exist = Some(false),
                (b"FXX", Width::Pairs) => exist = Some(true),
                (b"PERSIST", Width::Names) if end.is_none() => end = Some(End::Never),
                (b"KEEPTTL", Width::Pairs) if end.is_none() => end = Some(End::Same),
                (b"PERSIST", Width::Names) | (b"KEEPTTL", Width::Pairs) => {
                    return Err(one_end(width));
                }
                _ if is_end && end.is_some() => return Err(one_end(width)),
                _ if is_end && args.left() == 0 => return Err("missing expire time".into()),
                (b"EX", _) => end = Some(End::At(moment(args, SECOND, Moment::In)?)),
                (b"PX", _) => end = Some(End::At(moment(args, MILLISECOND, Moment::In)?)),
                (b"EXAT", _) => end = Some(End::At(moment(args, SECOND, Moment::At)?)),
                (b"PXAT", _) => end = Some(End::At(moment(args, MILLISECOND, Moment::At)?)),
                _ => return Err(unknown(word)),
            }
        }
        Ok(Self { exist, end, fields: fields.ok_or(MISSING)? })
    }
}

fn one_end(width: Width) -> Failure {
    let last = if matches!(width, Width::Names) { "PERSIST" } else { "KEEPTTL" };
    let why = format!("Only one of EX, PX, EXAT, PXAT or {last} arguments can be specified");
    Failure::from(why)
}
