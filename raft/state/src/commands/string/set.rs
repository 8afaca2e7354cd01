//! `SET` and its family: storing values.

use steadfast_codec::types::{Key, Value};

use crate::commands::args::{Args, MILLISECOND, Moment, SECOND, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::Edit;
use crate::keyspace::stored::Stored;
use crate::permissions::Category;

pub(crate) const SET: Operation = Operation {
    name: "SET",
    words: "key value [NX|XX] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]",
    summary: "Stores a value.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.value_reply_with_get(),
    run: Run::Write(set),
};

pub(crate) const SETNX: Operation = Operation {
    name: "SETNX",
    words: "key value",
    summary: "Stores a value only if the key does not exist.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, value) = (args.key()?, args.value()?);
        Ok(Box::new(move |edit| {
            let absent = edit.get(&key).is_none();
            if absent {
                edit.put(&key, &value, None);
            }
            Ok(Output::Integer(absent.into()))
        }))
    }),
};

pub(crate) const SETEX: Operation = Operation {
    name: "SETEX",
    words: "key seconds value",
    summary: "Stores a value with a TTL in seconds.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| set_for(args, SECOND)),
};

pub(crate) const PSETEX: Operation = Operation {
    name: "PSETEX",
    words: "key milliseconds value",
    summary: "Stores a value with a TTL in milliseconds.",
    category: Category::String,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| set_for(args, MILLISECOND)),
};

pub(crate) const GETSET: Operation = Operation {
    name: "GETSET",
    summary: "Stores a value and returns the old one.",
    cost: Cost::ARGUMENTS.value_reply(),
    run: Run::Write(|args| {
        let (key, value) = (args.key()?, args.value()?);
        Ok(Box::new(move |edit| {
            let before = value_of(edit, &key)?;
            edit.put(&key, &value, edit.default_deadline(&key));
            Ok(before)
        }))
    }),
    ..SETNX
};

pub(crate) const MSET: Operation = Operation {
    name: "MSET",
    words: "key value [key value ...]",
    summary: "Atomically sets multiple keys.",
    category: Category::String,
    keys: Keys::PAIRS,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let pairs = pairs(args)?;
        Ok(Box::new(move |edit| {
            for (key, value) in &pairs {
                edit.put(key, value, edit.default_deadline(key));
            }
            Ok(Output::Done)
        }))
    }),
};

pub(crate) const MSETNX: Operation = Operation {
    name: "MSETNX",
    summary: "Atomically sets multiple keys, only if none exists.",
    run: Run::Write(|args| {
        let pairs = pairs(args)?;
        Ok(Box::new(move |edit| {
            let absent = pairs.iter().all(|(key, _)| edit.get(key).is_none());
            if absent {
                for (key, value) in &pairs {
                    edit.put(key, value, None);
                }
            }
            Ok(Output::Integer(absent.into()))
        }))
    }),
    ..MSET
};

#[derive(Debug, Default)]
struct Options {
    /// Whether the key must exist.
    exists: Option<bool>,
    returns: bool,
    keeps_ttl: bool,
    expires: Option<Moment>,
}

impl Options {
    fn parse(args: &mut Args<'_>) -> Result<Self, Failure> {
        let mut options = Self::default();
        while let Some(option) = args.option() {
            let has_life = options.keeps_ttl || options.expires.is_some();
            match option.as_str() {
                "NX" if options.exists != Some(true) => options.exists = Some(false),
                "XX" if options.exists != Some(false) => options.exists = Some(true),
                "GET" => options.returns = true,
                "KEEPTTL" if !has_life => options.keeps_ttl = true,
                "EX" | "PX" | "EXAT" | "PXAT" if !has_life => {
                    options.expires = Some(args.option_moment(&option)?);
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(options)
    }
}

fn set(args: &mut Args<'_>) -> Result<Write, Failure> {
    let (key, value) = (args.key()?, args.value()?);
    let options = Options::parse(args)?;
    Ok(Box::new(move |edit| {
        let implied = if options.keeps_ttl {
            edit.get(&key).and_then(Stored::deadline)
        } else {
            edit.default_deadline(&key)
        };
        let returned = if options.returns { value_of(edit, &key)? } else { Output::Done };
        if options.exists.is_some_and(|wanted| wanted != edit.get(&key).is_some()) {
            return Ok(if options.returns { returned } else { Output::Nil });
        }
        let deadline = options.expires.map(|moment| moment.after(edit.now())).or(implied);
        edit.put(&key, &value, deadline);
        Ok(returned)
    }))
}

fn set_for(args: &mut Args<'_>, unit_ms: i64) -> Result<Write, Failure> {
    let key = args.key()?;
    let moment = args.moment(unit_ms, Moment::In)?;
    if moment.ms() <= 0 {
        return Err(args.invalid_expiry());
    }
    let value = args.value()?;
    Ok(Box::new(move |edit| {
        let deadline = moment.after(edit.now());
        edit.put(&key, &value, Some(deadline));
        Ok(Output::Done)
    }))
}

fn pairs(args: &mut Args<'_>) -> Result<Vec<(Key, Value)>, Failure> {
    let mut pairs = vec![(args.key()?, args.value()?)];
    while 0 < args.left() {
        pairs.push((args.key()?, args.value()?));
    }
    Ok(pairs)
}

fn value_of(edit: &Edit<'_>, key: &Key) -> Result<Output, Failure> {
    let value = edit.string(key)?.map(|stored| stored.value().into_bytes());
    Ok(value.map_or(Output::Nil, Output::Bytes))
}
