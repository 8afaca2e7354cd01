//! `SET` and its family: storing values.

use steadfast_codec::types::{Key, LogTime, Value};

use super::delex::ValueCondition;
use crate::commands::args::{ExpiryTime, MILLISECOND_MS, RedisArgParser, SECOND_MS, SYNTAX_ERROR, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::key::lease::revoke_lease_for_missed_update;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, KeySplit, WriteCommandResult};
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::StoredKeyValue;
use crate::permissions::AclCategory;

pub(crate) const SET: CommandSpec = CommandSpec {
    name: "SET",
    synopsis: "key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]",
    summary: "Stores a value, optionally only if the old value or its DIGEST is, or is not, the given one.",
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
        args.write(|edit| {
            let absent = edit.get(&key).is_none();
            if absent {
                edit.put_and_report_if_existed(&key, &value, None);
            }
            Ok(RedisReply::Integer(absent.into()))
        })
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
        args.write(|edit| {
            let before = value_reply(edit, &key)?;
            edit.put_and_report_if_existed(&key, &value, edit.default_deadline(&key));
            Ok(before)
        })
    }),
    ..SETNX
};

pub(crate) const MSET: CommandSpec = CommandSpec {
    name: "MSET",
    synopsis: "key value [key value ...]",
    summary: "Atomically sets multiple keys.",
    category: AclCategory::String,
    keys: KeySpec::PAIRS.split(KeySplit::Sum),
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let pairs = parse_key_value_pairs(args)?;
        args.write(|edit| {
            for (key, value) in &pairs {
                edit.put_and_report_if_existed(key, value, edit.default_deadline(key));
            }
            Ok(RedisReply::Done)
        })
    }),
};

pub(crate) const MSETNX: CommandSpec = CommandSpec {
    name: "MSETNX",
    summary: "Atomically sets multiple keys, only if none exists.",
    keys: KeySpec::PAIRS.split(KeySplit::AllOrNothing),
    handler: CommandHandler::Write(|args| {
        let pairs = parse_key_value_pairs(args)?;
        args.write(|edit| {
            let absent = pairs.iter().all(|(key, _)| edit.get(key).is_none());
            if absent {
                for (key, value) in &pairs {
                    edit.put_and_report_if_existed(key, value, None);
                }
            }
            Ok(RedisReply::Integer(absent.into()))
        })
    }),
    ..MSET
};

pub(crate) const MSETEX: CommandSpec = CommandSpec {
    name: "MSETEX",
    synopsis: "numkeys key value [key value ...] [NX|XX] [EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT unix-time-milliseconds|KEEPTTL]",
    summary: "Atomically sets multiple keys and their expiry: with NX only if none exists, with XX only if all do. Returns whether they were set.",
    keys: KeySpec::COUNTED_PAIRS.split(KeySplit::AllOrNothing),
    handler: CommandHandler::Write(|args| {
        let count = parse_integer(args.next_bytes()?).and_then(|count| usize::try_from(count).ok());
        let count = count
            .filter(|count| (1..1 << 31).contains(count))
            .ok_or(Failure::invalid_argument("invalid numkeys value"))?;
        if args.remaining() / 2 < count {
            return Err(Failure::invalid_argument("wrong number of key-value pairs"));
        }
        let pairs = (0..count).map(|_| Ok((args.next_key()?, args.next_value()?)));
        let pairs = pairs.collect::<Result<Vec<_>, Failure>>()?;
        let options = SetOptions::parse(args)?;
        if options.returns_old || options.condition.is_some() {
            return Err(SYNTAX_ERROR);
        }
        args.write(|edit| {
            let may = pairs.iter().all(|(key, _)| options.allows_existence(edit, key));
            if may {
                for (key, value) in &pairs {
                    edit.put_and_report_if_existed(key, value, options.deadline(edit, key));
                }
            } else if options.must_exist == Some(true) {
                pairs.iter().for_each(|(key, _)| revoke_lease_for_missed_update(edit, key));
            }
            Ok(RedisReply::Integer(may.into()))
        })
    }),
    ..MSET
};

/// Whether a valid call is an `MSETEX` with `XX`.
pub(crate) fn is_msetex_xx(call: &RedisCall) -> bool {
    let mut options = call.args.iter().skip(1 + 2 * call.keys().count());
    call.name() == MSETEX.name && options.any(|option| option.eq_ignore_ascii_case(b"XX"))
}

#[derive(Debug, Default)]
struct SetOptions {
    /// Boxed because few commands have a condition.
    condition: Option<Box<ValueCondition>>,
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
                _ if options.condition.is_none() && 0 < args.remaining() => {
                    let condition = ValueCondition::from_option(&option, args.next_bytes()?).ok_or(SYNTAX_ERROR)?;
                    options.condition = Some(Box::new(condition));
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        if options.condition.is_some() && options.must_exist.is_some() { Err(SYNTAX_ERROR) } else { Ok(options) }
    }

    fn allows_existence(&self, edit: &KeyspaceWriteView<'_>, key: &Key) -> bool {
        self.must_exist.is_none_or(|wanted| wanted == edit.get(key).is_some())
    }

    fn deadline(&self, edit: &KeyspaceWriteView<'_>, key: &Key) -> Option<LogTime> {
        match self.expiry {
            Some(moment) => Some(moment.to_deadline(edit.now())),
            None if self.keeps_ttl => edit.get(key).and_then(StoredKeyValue::deadline),
            None => edit.default_deadline(key),
        }
    }
}

/// Parses the arguments, and runs `args.write`'s closure only when an entry is applied. So the same code checks a
/// command before it is logged.
fn parse_set(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let (key, value) = (args.next_key()?, args.next_value()?);
    let options = SetOptions::parse(args)?;
    args.write(|edit| {
        let returned = if options.returns_old { value_reply(edit, &key)? } else { RedisReply::Done };
        let is_allowed = match &options.condition {
            // GET has counted the key already. As in Redis, a comparison is no miss.
            Some(condition) if options.returns_old || edit.get(&key).is_none() => {
                condition.holds(edit.get_string(&key)?)?
            }
            Some(condition) => condition.holds(edit.read_string(&key)?)?,
            None => options.allows_existence(edit, &key),
        };
        if !is_allowed {
            if options.must_exist != Some(false) {
                revoke_lease_for_missed_update(edit, &key);
            }
            return Ok(if options.returns_old { returned } else { RedisReply::Nil });
        }
        edit.put_and_report_if_existed(&key, &value, options.deadline(edit, &key));
        Ok(returned)
    })
}

fn parse_setex(args: &mut RedisArgParser<'_>, unit_ms: i64) -> WriteCommandResult {
    let key = args.next_key()?;
    let moment = args.next_expiry(unit_ms, ExpiryTime::In)?;
    if moment.ms() <= 0 {
        return Err(args.invalid_expiry_error());
    }
    let value = args.next_value()?;
    args.write(|edit| {
        let deadline = moment.to_deadline(edit.now());
        edit.put_and_report_if_existed(&key, &value, Some(deadline));
        Ok(RedisReply::Done)
    })
}

fn parse_key_value_pairs(args: &mut RedisArgParser<'_>) -> Result<Vec<(Key, Value)>, Failure> {
    let mut pairs = vec![(args.next_key()?, args.next_value()?)];
    while 0 < args.remaining() {
        pairs.push((args.next_key()?, args.next_value()?));
    }
    Ok(pairs)
}

fn value_reply(edit: &KeyspaceWriteView<'_>, key: &Key) -> Result<RedisReply, Failure> {
    let value = edit.read_string(key)?.map(|stored| stored.value().into_bytes());
    Ok(value.map_or(RedisReply::Nil, RedisReply::Bytes))
}
