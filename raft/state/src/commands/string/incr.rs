//! `INCR` and its family: numbers, stored as their decimal text.

use steadfast_codec::types::Key;

use super::increment::apply_increment;
use super::replace_keep_ttl;
use crate::commands::args::NOT_AN_INTEGER;
use crate::commands::args::RedisArgParser;
use crate::commands::cost::CommandCost;
use crate::commands::number::{add_decimals, parse_long_double};
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::entry::increment::{IncrementCommand, IncrementError, IncrementTtlPolicy};
use crate::keyspace::stored::StoredString;
use crate::permissions::AclCategory;

pub(crate) const INCR: CommandSpec = CommandSpec {
    name: "INCR",
    synopsis: "key",
    summary: "Increments an integer by one.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        increment_by(args, key, 1)
    }),
};

pub(crate) const DECR: CommandSpec = CommandSpec {
    name: "DECR",
    synopsis: "key",
    summary: "Decrements an integer by one.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        increment_by(args, key, -1)
    }),
};

pub(crate) const INCRBY: CommandSpec = CommandSpec {
    name: "INCRBY",
    synopsis: "key increment",
    summary: "Increments an integer.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, by) = (args.next_key()?, args.next_integer()?);
        increment_by(args, key, by)
    }),
};

pub(crate) const DECRBY: CommandSpec = CommandSpec {
    name: "DECRBY",
    synopsis: "key decrement",
    summary: "Decrements an integer.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, by) = (args.next_key()?, args.next_integer()?);
        increment_by(args, key, by.checked_neg().ok_or("decrement would overflow")?)
    }),
};

pub(crate) const INCRBYFLOAT: CommandSpec = CommandSpec {
    name: "INCRBYFLOAT",
    synopsis: "key increment",
    summary: "Increments a floating-point number.",
    category: AclCategory::String,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, by) = (args.next_key()?, args.next_bytes()?.clone());
        parse_long_double(&by)?;
        args.write(|edit| {
            let before = edit.get_string(&key)?.map_or(&b"0"[..], StoredString::value_bytes);
            let text = add_decimals(before, &by, edit.release())?.into_bytes();
            replace_keep_ttl(edit, &key, text.clone())?;
            Ok(RedisReply::Bytes(text.into()))
        })
    }),
};

fn increment_by(args: &mut RedisArgParser<'_>, key: Key, by: i64) -> WriteCommandResult {
    let asked = IncrementCommand { key, by, initial: 0, min: None, max: None, ttl_policy: IncrementTtlPolicy::Keep };
    args.write(|edit| match apply_increment(edit, &asked) {
        Ok(sum) => Ok(RedisReply::Integer(sum.value)),
        // Redis tells a key of another type from a string that is no number.
        Err(IncrementError::NotANumber) => edit.get_string(&asked.key).and(Err(NOT_AN_INTEGER)),
        Err(IncrementError::Overflow { .. } | IncrementError::OutOfBounds { .. }) => {
            Err("increment or decrement would overflow".into())
        }
    })
}
