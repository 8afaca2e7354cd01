//! Moving and copying what is under a key.

use bytes::Bytes;
use steadfast_codec::types::{Database, Key};

use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_db, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::key::lease::revoke_lease_for_missed_update;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::permissions::AclCategory;

/// Why a `SWAPDB` is refused near the memory limit.
pub const NO_ROOM_FOR_SWAP: &str = "a swap copies the keys of both databases, and memory_limit leaves no room for that";
const SAME_KEY: Failure = Failure::invalid_argument("source and destination objects are the same");

pub(crate) const RENAME: CommandSpec = CommandSpec {
    name: "RENAME",
    synopsis: "key newkey",
    summary: "Renames a key, overwriting the destination.",
    category: AclCategory::Keyspace,
    keys: KeySpec::TWO,
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (from, to) = (args.next_key()?, args.next_key()?);
        args.write(|edit| rename_key(edit, &from, &to, true).map(|_moved| RedisReply::Done))
    }),
};

pub(crate) const RENAMENX: CommandSpec = CommandSpec {
    name: "RENAMENX",
    summary: "Renames a key only if the destination does not exist.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (from, to) = (args.next_key()?, args.next_key()?);
        args.write(|edit| Ok(RedisReply::Integer(rename_key(edit, &from, &to, false)?.into())))
    }),
    ..RENAME
};

pub(crate) const COPY: CommandSpec = CommandSpec {
    name: "COPY",
    synopsis: "source destination [DB db] [REPLACE]",
    summary: "Copies a key. Overwrites the destination only with REPLACE.",
    category: AclCategory::Keyspace,
    keys: KeySpec::TWO,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Copy(|args| {
        let (from, to, replace) = parse_copy(args)?;
        args.write(|edit| {
            let copied =
                edit.read(&from).is_some() && (replace || edit.get(&to).is_none()) && copy_key(edit, &from, &to);
            Ok(RedisReply::Integer(copied.into()))
        })
    }),
};

pub(crate) const MOVE: CommandSpec = CommandSpec {
    name: "MOVE",
    synopsis: "key db",
    summary: "Moves a key to another database, unless it exists there.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::STRINGS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (from, to) = parse_move(args)?;
        args.write(|edit| {
            revoke_lease_for_missed_update(edit, &from);
            let Some(stored) = edit.get(&from).filter(|_| edit.get(&to).is_none()) else {
                return Ok(RedisReply::Integer(0));
            };
            let (content, deadline) = (stored.content(), stored.deadline());
            edit.remove(&from);
            edit.put_content(&to, content, deadline);
            Ok(RedisReply::Integer(1))
        })
    }),
};

pub const SWAPDB: CommandSpec = CommandSpec {
    name: "SWAPDB",
    synopsis: "index1 index2",
    summary: "Swaps a shard's keys of two databases.",
    category: AclCategory::Keyspace,
    keys: KeySpec::NONE,
    cost: CommandCost::UNBOUNDED.short_reply(),
    handler: CommandHandler::Write(|args| {
        let [one, other] = parse_swapped([args.next_bytes()?, args.next_bytes()?])?;
        args.write(|edit| edit.swap_databases(one, other).map(|()| RedisReply::Done))
    }),
};

/// Returns the two databases of a `SWAPDB`.
pub fn parse_swapped([one, other]: [&Bytes; 2]) -> Result<[Database; 2], Failure> {
    parse_integer(one).ok_or("invalid first DB index")?;
    parse_integer(other).ok_or("invalid second DB index")?;
    Ok([parse_db(one)?, parse_db(other)?])
}

/// Returns the destination of a `COPY` or `MOVE`, which may be in another database than the call.
pub(crate) fn destination_key(call: &RedisCall) -> Option<Key> {
    let operation = CommandSpec::by_number(call.operation)?;
    let mut args = RedisArgParser::new(operation, call);
    match operation.name {
        "COPY" => parse_copy(&mut args).ok().map(|(_, to, _)| to),
        "MOVE" => parse_move(&mut args).ok().map(|(_, to)| to),
        _ => None,
    }
}

/// Returns the source, the destination, and whether to replace an existing destination.
fn parse_copy(args: &mut RedisArgParser<'_>) -> Result<(Key, Key, bool), Failure> {
    let (from, mut to, mut replace) = (args.next_key()?, args.next_key()?, false);
    while let Some(option) = args.next_word_uppercased() {
        match &*option {
            "REPLACE" => replace = true,
            "DB" if 0 < args.remaining() => to = to.in_db(args.next_db()?),
            _ => return Err(SYNTAX_ERROR),
        }
    }
    if from == to { Err(SAME_KEY) } else { Ok((from, to, replace)) }
}

fn parse_move(args: &mut RedisArgParser<'_>) -> Result<(Key, Key), Failure> {
    let from = args.next_key()?;
    let to = from.clone().in_db(args.next_db()?);
    if from == to { Err(SAME_KEY) } else { Ok((from, to)) }
}

fn rename_key(edit: &mut KeyspaceWriteView<'_>, from: &Key, to: &Key, replace: bool) -> Result<bool, Failure> {
    if edit.get(from).is_none() {
        return Err("no such key".into());
    }
    if !replace && edit.get(to).is_some() {
        return Ok(false);
    }
    if from != to {
        copy_key(edit, from, to);
        edit.remove(from);
    }
    Ok(true)
}

/// Copies a value with its deadline. Returns whether `from` had a value.
fn copy_key(edit: &mut KeyspaceWriteView<'_>, from: &Key, to: &Key) -> bool {
    let Some(stored) = edit.get(from) else { return false };
    let (content, deadline) = (stored.content(), stored.deadline());
    edit.replace_content(to, content, deadline);
    true
}
