//! Taking items from the ends of lists.

use steadfast_codec::types::Key;

use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_block_timeout, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::key::expire::set_deadline;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, KeySplit, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::keyspace::stored::StoredKeyValue;
use crate::permissions::AclCategory;
use crate::values::list::{List, ListEnd};

pub(crate) const LPOP: CommandSpec = CommandSpec {
    name: "LPOP",
    synopsis: "key [count]",
    summary: "Removes and returns the first elements of a list.",
    category: AclCategory::List,
    keys: KeySpec::FIRST,
    cost: CommandCost::POP.value_reply(),
    handler: CommandHandler::Write(|args| parse_pop(args, ListEnd::Left)),
};

pub(crate) const RPOP: CommandSpec = CommandSpec {
    name: "RPOP",
    summary: "Removes and returns the last elements of a list.",
    handler: CommandHandler::Write(|args| parse_pop(args, ListEnd::Right)),
    ..LPOP
};

pub(crate) const LMPOP: CommandSpec = CommandSpec {
    name: "LMPOP",
    synopsis: "numkeys key [key ...] LEFT|RIGHT [COUNT count]",
    summary: "Pops elements from the first non-empty list, and returns its key and the elements.",
    category: AclCategory::List,
    keys: KeySpec::COUNTED.split(KeySplit::FirstFound),
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(parse_lmpop),
};

pub(crate) const BLPOP: CommandSpec = CommandSpec {
    name: "BLPOP",
    synopsis: "key [key ...] timeout",
    summary: "Pops the head of the first non-empty list, and returns its key and the element. Blocks for up to timeout seconds; 0 means forever.",
    category: AclCategory::List,
    keys: KeySpec::ALL_BUT_LAST.split(KeySplit::FirstFound),
    cost: CommandCost::ARGUMENTS,
    handler: CommandHandler::Write(|args| parse_blocking_pop(args, ListEnd::Left)),
};

pub(crate) const BRPOP: CommandSpec = CommandSpec {
    name: "BRPOP",
    summary: "Like BLPOP, from the tail.",
    handler: CommandHandler::Write(|args| parse_blocking_pop(args, ListEnd::Right)),
    ..BLPOP
};

pub(crate) const BLMPOP: CommandSpec = CommandSpec {
    name: "BLMPOP",
    synopsis: "timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]",
    summary: "Blocking variant of LMPOP.",
    category: AclCategory::List,
    keys: KeySpec::COUNTED_BY_SECOND.split(KeySplit::FirstFound),
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let timeout = args.next_bytes()?;
        let pop = parse_lmpop(args)?;
        parse_block_timeout(timeout)?;
        Ok(pop)
    }),
};

pub(crate) const LMOVE: CommandSpec = CommandSpec {
    name: "LMOVE",
    synopsis: "source destination LEFT|RIGHT LEFT|RIGHT",
    summary: "Pops an element from one list, pushes it to another, and returns it.",
    category: AclCategory::List,
    keys: KeySpec::TWO,
    cost: CommandCost::ARGUMENTS.value_reply(),
    handler: CommandHandler::Write(parse_lmove),
};

pub(crate) const BLMOVE: CommandSpec = CommandSpec {
    name: "BLMOVE",
    synopsis: "source destination LEFT|RIGHT LEFT|RIGHT timeout",
    summary: "Blocking variant of LMOVE.",
    cost: CommandCost::ARGUMENTS,
    handler: CommandHandler::Write(|args| {
        let moves = parse_lmove(args)?;
        parse_block_timeout(args.next_bytes()?)?;
        Ok(moves)
    }),
    ..LMOVE
};

pub(crate) const RPOPLPUSH: CommandSpec = CommandSpec {
    name: "RPOPLPUSH",
    synopsis: "source destination",
    summary: "Moves the tail of one list to the head of another, and returns it.",
    category: AclCategory::List,
    keys: KeySpec::TWO,
    cost: CommandCost::ARGUMENTS.value_reply(),
    handler: CommandHandler::Write(parse_rpoplpush),
};

pub(crate) const BRPOPLPUSH: CommandSpec = CommandSpec {
    name: "BRPOPLPUSH",
    synopsis: "source destination timeout",
    summary: "Blocking variant of RPOPLPUSH.",
    cost: CommandCost::ARGUMENTS,
    handler: CommandHandler::Write(|args| {
        let moves = parse_rpoplpush(args)?;
        parse_block_timeout(args.next_bytes()?)?;
        Ok(moves)
    }),
    ..RPOPLPUSH
};

/// Parses an optional `COUNT` and its number.
pub(crate) fn parse_count(args: &mut RedisArgParser<'_>) -> Result<usize, Failure> {
    match args.next_word_uppercased().as_deref() {
        None => Ok(1),
        Some("COUNT") if 0 < args.remaining() => {
            let count = parse_integer(args.next_bytes()?).and_then(|count| usize::try_from(count).ok());
            let count = count.filter(|count| 0 < *count);
            let count = count.ok_or("count should be greater than 0")?;
            if args.remaining() == 0 { Ok(count) } else { Err(SYNTAX_ERROR) }
        }
        Some(_) => Err(SYNTAX_ERROR),
    }
}

fn parse_pop(args: &mut RedisArgParser<'_>, end: ListEnd) -> WriteCommandResult {
    let (key, count) = (args.next_key()?, args.next_optional_count()?);
    args.write(|edit| {
        if edit.get_typed::<List>(&key)?.is_none() {
            return Ok(RedisReply::Nil);
        }
        let items = pop_items(edit, &key, end, count.unwrap_or(1))?;
        Ok(match count {
            Some(_) => RedisReply::List(items),
            None => items.into_iter().next().unwrap_or(RedisReply::Nil),
        })
    })
}

fn parse_lmpop(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let none = "numkeys should be greater than 0";
    let keys = args.next_counted_keys(none.into(), none.into(), SYNTAX_ERROR)?;
    args.expect_arg_after_keys(&keys)?;
    let end = ListEnd::parse(args)?;
    let count = parse_count(args)?;
    args.write(|edit| {
        let Some(key) = edit.first_existing_key::<List>(&keys)? else { return Ok(RedisReply::Nil) };
        let items = pop_items(edit, key, end, count)?;
        Ok(RedisReply::List(vec![key.into(), RedisReply::List(items)]))
    })
}

fn parse_blocking_pop(args: &mut RedisArgParser<'_>, end: ListEnd) -> WriteCommandResult {
    let keys = args.keys_before_timeout()?;
    args.write(|edit| {
        let Some(key) = edit.first_existing_key::<List>(&keys)? else { return Ok(RedisReply::Nil) };
        let item = pop_items(edit, key, end, 1)?;
        Ok(RedisReply::List([key.into()].into_iter().chain(item).collect()))
    })
}

/// Pops up to this many items from an end of an existing list, outermost first.
fn pop_items(
    edit: &mut KeyspaceWriteView<'_>,
    key: &Key,
    end: ListEnd,
    count: usize,
) -> Result<Vec<RedisReply>, Failure> {
    let mut room = edit.reply_budget();
    edit.set_event_name(if end == ListEnd::Left { "LPOP" } else { "RPOP" }).update_collection(key, |list: &mut List| {
        let taken = list.range_at_end(end, count);
        let items = list.range(taken.clone());
        let items = items.map(|it| room.charge_reply(RedisReply::Bytes(it.to_bytes()), "take fewer at once"));
        let mut items = items.collect::<Result<Vec<_>, _>>()?;
        if end == ListEnd::Right {
            items.reverse();
        }
        list.remove(taken);
        Ok(items)
    })
}

fn parse_lmove(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let (from, to) = (args.next_key()?, args.next_key()?);
    let (first, second) = (ListEnd::parse(args)?, ListEnd::parse(args)?);
    args.write(|edit| move_item(edit, (&from, first), (&to, second)))
}

fn parse_rpoplpush(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let (from, to) = (args.next_key()?, args.next_key()?);
    args.write(|edit| move_item(edit, (&from, ListEnd::Right), (&to, ListEnd::Left)))
}

fn move_item(
    edit: &mut KeyspaceWriteView<'_>,
    (from, first): (&Key, ListEnd),
    (to, second): (&Key, ListEnd),
) -> Result<RedisReply, Failure> {
    if edit.get_typed::<List>(from)?.is_none() {
        return Ok(RedisReply::Nil);
    }
    let is_only_item = edit.get_typed::<List>(to)?.is_some_and(|list| from == to && list.len() == 1);
    let deadline = edit.get(to).and_then(StoredKeyValue::deadline);
    let Some(RedisReply::Bytes(item)) = pop_items(edit, from, first, 1)?.pop() else {
        return Ok(RedisReply::Nil);
    };
    edit.set_event_name(if second == ListEnd::Left { "LPUSH" } else { "RPUSH" }).update_collection(
        to,
        |list: &mut List| {
            list.push_at(second, &item);
            Ok(())
        },
    )?;
    // The key was gone for a moment, and its time to live with it.
    if is_only_item && edit.get(to).and_then(StoredKeyValue::deadline) != deadline {
        set_deadline(edit, to, deadline);
    }
    Ok(RedisReply::Bytes(item))
}
