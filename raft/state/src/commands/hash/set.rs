//! Changing hashes.

use steadfast_codec::types::Value;

use crate::commands::args::{RedisArgParser, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::number::{add_decimals, parse_long_double};
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;
use crate::values::hash::Hash;
use crate::values::sequence::SequenceItemRef;

pub(crate) const HSET: CommandSpec = CommandSpec {
    name: "HSET",
    synopsis: "key field value [field value ...]",
    summary: "Sets hash fields and returns the number added.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| parse_hset(args, RedisReply::from_count)),
};

pub(crate) const HMSET: CommandSpec = CommandSpec {
    name: "HMSET",
    summary: "Sets hash fields.",
    handler: CommandHandler::Write(|args| parse_hset(args, |_new| RedisReply::Done)),
    ..HSET
};

pub(crate) const HSETNX: CommandSpec = CommandSpec {
    name: "HSETNX",
    synopsis: "key field value",
    summary: "Sets a hash field only if it does not exist.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, field, value) = (args.next_key()?, args.next_value()?, args.next_value()?);
        args.write(|edit| {
            let now = edit.now();
            let is_new = edit.update_collection(&key, |hash: &mut Hash| {
                let is_new = hash.get(field.as_bytes(), now).is_none();
                Ok(is_new && hash.set(field.as_bytes(), value.as_bytes(), now))
            });
            Ok(RedisReply::Integer(is_new?.into()))
        })
    }),
};

pub(crate) const HDEL: CommandSpec = CommandSpec {
    name: "HDEL",
    synopsis: "key field [field ...]",
    summary: "Deletes hash fields and returns the number deleted.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, fields) = (args.next_key()?, args.remaining_values()?);
        args.write(|edit| {
            let now = edit.now();
            let removed = edit.update_collection(&key, |hash: &mut Hash| {
                Ok(fields.iter().filter(|field| hash.remove(field.as_bytes(), now)).count())
            });
            Ok(RedisReply::from_count(removed?))
        })
    }),
};

pub(crate) const HINCRBY: CommandSpec = CommandSpec {
    name: "HINCRBY",
    synopsis: "key field increment",
    summary: "Increments a hash field by an integer.",
    category: AclCategory::Hash,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, field, by) = (args.next_key()?, args.next_value()?, args.next_integer()?);
        args.write(|edit| {
            let now = edit.now();
            let sum = edit.update_collection(&key, |hash: &mut Hash| {
                let before = match hash.get(field.as_bytes(), now) {
                    None => 0,
                    Some(value) => parse_integer(value.bytes()).ok_or("hash value is not an integer")?,
                };
                let overflow = "increment or decrement would overflow";
                let sum = before.checked_add(by).ok_or(overflow)?;
                hash.set_keep_ttl(field.as_bytes(), sum.to_string().as_bytes(), now);
                Ok(sum)
            });
            Ok(RedisReply::Integer(sum?))
        })
    }),
};

pub(crate) const HINCRBYFLOAT: CommandSpec = CommandSpec {
    name: "HINCRBYFLOAT",
    summary: "Increments a hash field by a floating-point number.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (key, field, by) = (args.next_key()?, args.next_value()?, args.next_value()?);
        if parse_long_double(by.as_bytes())?.is_infinite() {
            return Err("value is NaN or Infinity".into());
        }
        args.write(|edit| {
            let (now, release) = (edit.now(), edit.release());
            let sum = edit.update_collection(&key, |hash: &mut Hash| {
                let before = hash.get(field.as_bytes(), now).map_or(&b"0"[..], SequenceItemRef::bytes);
                parse_long_double(before).map_err(|_no_number| "hash value is not a float")?;
                let sum = add_decimals(before, by.as_bytes(), release)?;
                hash.set_keep_ttl(field.as_bytes(), sum.as_bytes(), now);
                Ok(sum)
            });
            Ok(RedisReply::Bytes(sum?.into()))
        })
    }),
    ..HINCRBY
};

fn parse_hset(args: &mut RedisArgParser<'_>, reply: fn(usize) -> RedisReply) -> WriteCommandResult {
    let (key, pairs) = (args.next_key()?, args.remaining_pairs()?);
    args.write(|edit| {
        let now = edit.now();
        let added = edit.update_collection(&key, |hash: &mut Hash| {
            let mut set = |field: &Value, value: &Value| hash.set(field.as_bytes(), value.as_bytes(), now);
            Ok(pairs.iter().filter(|(field, value)| set(field, value)).count())
        });
        Ok(reply(added?))
    })
}
