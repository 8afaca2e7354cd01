//! Pushing items onto lists.

use crate::commands::args::RedisArgParser;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;
use crate::values::list::{List, ListEnd};

pub(crate) const LPUSH: CommandSpec = CommandSpec {
    name: "LPUSH",
    synopsis: "key item [item ...]",
    summary: "Prepends elements to a list and returns its length.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| parse_push(args, ListEnd::Left, true)),
};

pub(crate) const RPUSH: CommandSpec = CommandSpec {
    name: "RPUSH",
    summary: "Appends elements to a list and returns its length.",
    handler: CommandHandler::Write(|args| parse_push(args, ListEnd::Right, true)),
    ..LPUSH
};

pub(crate) const LPUSHX: CommandSpec = CommandSpec {
    name: "LPUSHX",
    summary: "Like LPUSH, but only if the list exists.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| parse_push(args, ListEnd::Left, false)),
    ..LPUSH
};

pub(crate) const RPUSHX: CommandSpec = CommandSpec {
    name: "RPUSHX",
    summary: "Like RPUSH, but only if the list exists.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| parse_push(args, ListEnd::Right, false)),
    ..RPUSH
};

fn parse_push(args: &mut RedisArgParser<'_>, end: ListEnd, creates: bool) -> WriteCommandResult {
    let (key, items) = (args.next_key()?, args.remaining_values()?);
    args.write(|edit| {
        if !creates && edit.get_typed::<List>(&key)?.is_none() {
            return Ok(RedisReply::Integer(0));
        }
        let len = edit.update_collection(&key, |list: &mut List| {
            items.iter().for_each(|item| list.push_at(end, item.as_bytes()));
            Ok(list.len())
        });
        Ok(RedisReply::from_count(len?))
    })
}
