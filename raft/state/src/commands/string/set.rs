//! `SET` and its family: storing values.

use steadfast_codec::types::{Key, Value};

use crate::commands::args::{ExpiryTime, MILLISECOND_MS, RedisArgParser, SECOND_MS, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandFn};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::StoredKeyValue;
use crate::permissions::AclCategory;

pub(crate) const SET: CommandSpec = CommandSpec {
    name: "SET",
    synopsis: "key value [NX|XX] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]",
    summary: "Stores a value.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.value_reply_if_get_option(),
    handler: CommandHandler::Write(parse_set),
};

pub(crate) const SETNX: CommandSpec = CommandSpec {
    name: "SETNX",
    synopsis: "key value",
    summary: "Stores a value only if the key does not exist.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, value) = (args.next_key()?, args.next_value()?);
        Ok(Box::new(move |edit| {
            let absent = edit.get(&key).is_none();
            if absent {
                edit.put_and_report_if_existed(&key, &value, None);
            }
            Ok(RedisReply::Integer(absent.into()))
        }))
    }),
};

pub(crate) const SETEX: CommandSpec = CommandSpec {
    name: "SETEX",
    synopsis: "key seconds value",
    summary: "Stores a value with a TTL in seconds.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| parse_setex(args, SECOND_MS)),
};

pub(crate) const PSETEX: CommandSpec = CommandSpec {
    name: "PSETEX",
    synopsis: "key milliseconds value",
    summary: "Stores a value with a TTL in milliseconds.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| parse_setex(args, MILLISECOND_MS)),
};

pub(crate) const GETSET: CommandSpec = CommandSpec {
    name: "GETSET",
    summary: "Stores a value and returns the old one.",
    cost: CommandCost::ARGUMENTS.value_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, value) = (args.next_key()?, args.next_value()?);
        Ok(Box::new(move |edit| {
            let before = value_reply(edit, &key)?;
            edit.put_and_report_if_existed(&key, &value, edit.default_deadline(&key));
            Ok(before)
        }))
    }),
    ..SETNX
};

pub(crate) const MSET: CommandSpec = CommandSpec {
    name: "MSET",
    synopsis: "key value [key value ...]",
    summary: "Atomically sets multiple keys.",
    category: AclCategory::String,
    keys: KeySpec::PAIRS,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let pairs = parse_key_value_pairs(args)?;
        Ok(Box::new(move |edit| {
            for (key, value) in &pairs {
                edit.put_and_report_if_existed(key, value, edit.default_deadline(key));
            }
            Ok(RedisReply::Done)
        }))
    }),
};

pub(crate) const MSETNX: CommandSpec = CommandSpec {
    name: "MSETNX",
    summary: "Atomically sets multiple keys, only if none exists.",
    handler: CommandHandler::Write(|args| {
        let pairs = parse_key_value_pairs(args)?;
        Ok(Box::new(move |edit| {
            let absent = pairs.iter().all(|(key, _)| edit.get(key).is_none());
            if absent {
                for (key, value) in &pairs {
                    edit.put_and_report_if_existed(key, value, None);
                }
            }
            Ok(RedisReply::Integer(absent.into()))
        }))
    }),
    ..MSET
};

#[derive(Debug, Default)]
struct SetOptions {
    must_exist: Option<bool>,
    returns_old: bool,
    keeps_ttl: bool,
    expiry: Option<ExpiryTime>,
}

impl SetOptions {
    fn parse(args: &mut RedisArgParser<'_>) -> Result<Self, Failure> {
        let mut options = Self::default();
        while let Some(option) = args.next_word_uppercased() {
            let has_life = options.keeps_ttl || options.expiry.is_some();
            match option.as_str() {
                "NX" if options.must_exist != Some(true) => options.must_exist = Some(false),
                "XX" if options.must_exist != Some(false) => options.must_exist = Some(true),
                "GET" => options.returns_old = true,
                "KEEPTTL" if !has_life => options.keeps_ttl = true,
                "EX" | "PX" | "EXAT" | "PXAT" if !has_life => {
                    options.expiry = Some(args.next_option_expiry(&option)?);
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(options)
    }
}

fn parse_set(args: &mut RedisArgParser<'_>) -> Result<WriteCommandFn, Failure> {
    let (key, value) = (args.next_key()?, args.next_value()?);
    let options = SetOptions::parse(args)?;
    Ok(Box::new(move |edit| {
        let implied = if options.keeps_ttl {
            edit.get(&key).and_then(StoredKeyValue::deadline)
        } else {
            edit.default_deadline(&key)
        };
        let returned = if options.returns_old { value_reply(edit, &key)? } else { RedisReply::Done };
        if options.must_exist.is_some_and(|wanted| wanted != edit.get(&key).is_some()) {
            return Ok(if options.returns_old { returned } else { RedisReply::Nil });
        }
        let deadline = options.expiry.map(|moment| moment.to_deadline(edit.now())).or(implied);
        edit.put_and_report_if_existed(&key, &value, deadline);
        Ok(returned)
    }))
}

fn parse_setex(args: &mut RedisArgParser<'_>, unit_ms: i64) -> Result<WriteCommandFn, Failure> {
    let key = args.next_key()?;
    let moment = args.next_expiry(unit_ms, ExpiryTime::In)?;
    if moment.ms() <= 0 {
        return Err(args.invalid_expiry_error());
    }
    let value = args.next_value()?;
    Ok(Box::new(move |edit| {
        let deadline = moment.to_deadline(edit.now());
        edit.put_and_report_if_existed(&key, &value, Some(deadline));
        Ok(RedisReply::Done)
    }))
}

fn parse_key_value_pairs(args: &mut RedisArgParser<'_>) -> Result<Vec<(Key, Value)>, Failure> {
    let mut pairs = vec![(args.next_key()?, args.next_value()?)];
    while 0 < args.remaining() {
        pairs.push((args.next_key()?, args.next_value()?));
    }
    Ok(pairs)
}

fn value_reply(edit: &KeyspaceWriteView<'_>, key: &Key) -> Result<RedisReply, Failure> {
    let value = edit.get_string(key)?.map(|stored| stored.value().into_bytes());
    Ok(value.map_or(RedisReply::Nil, RedisReply::Bytes))
}
