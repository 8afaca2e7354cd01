//! `TTL` and its family: reading a key's deadline.

use steadfast_codec::types::LogTime;

use crate::commands::args::RedisArgParser;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;

const NO_KEY: i64 = -2;
const NO_TTL: i64 = -1;

pub(crate) const TTL: CommandSpec = CommandSpec {
    name: "TTL",
    synopsis: "key",
    summary: "Returns a key's TTL in seconds: -1 if none, -2 if the key is missing.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply().timed_reply(),
    handler: CommandHandler::Read(|args| parse_ttl(args, |deadline, now| round_to_seconds(deadline - now))),
};

pub(crate) const PTTL: CommandSpec = CommandSpec {
    name: "PTTL",
    summary: "Like TTL, in milliseconds.",
    handler: CommandHandler::Read(|args| parse_ttl(args, |deadline, now| deadline - now)),
    ..TTL
};

pub(crate) const EXPIRETIME: CommandSpec = CommandSpec {
    name: "EXPIRETIME",
    synopsis: "key",
    summary: "Returns a key's expiry as a Unix time in seconds: -1 if none, -2 if missing.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_ttl(args, |deadline, _now| round_to_seconds(deadline))),
};

pub(crate) const PEXPIRETIME: CommandSpec = CommandSpec {
    name: "PEXPIRETIME",
    summary: "Like EXPIRETIME, in milliseconds.",
    handler: CommandHandler::Read(|args| parse_ttl(args, |deadline, _now| deadline)),
    ..EXPIRETIME
};

fn parse_ttl(args: &mut RedisArgParser<'_>, show: fn(i64, i64) -> i64) -> ReadCommandResult {
    let key = args.next_key()?;
    args.read(|view| {
        let ms = |time: LogTime| i64::try_from(time.0).unwrap_or(i64::MAX);
        Ok(RedisReply::Integer(match view.get(&key).map(|stored| stored.deadline()) {
            None => NO_KEY,
            Some(None) => NO_TTL,
            Some(Some(deadline)) => show(ms(deadline), ms(view.now())),
        }))
    })
}

/// Turns milliseconds into seconds, as Redis does.
fn round_to_seconds(ms: i64) -> i64 {
    ms.saturating_add(500) / 1_000
}
