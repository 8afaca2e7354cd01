//! Taking members from the ends of sorted sets.

use std::ops::Range;

use steadfast_codec::types::Key;

use super::members_reply;
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_block_timeout};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, KeySplit, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceWriteView;
use crate::permissions::AclCategory;
use crate::values::zset::SortedSet;

pub(crate) const ZPOPMIN: CommandSpec = CommandSpec {
    name: "ZPOPMIN",
    synopsis: "key [count]",
    summary: "Removes and returns the lowest-scoring members of a sorted set, with their scores.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::POP,
    handler: CommandHandler::Write(|args| parse_zpop(args, ZsetEnd::Min)),
};

pub(crate) const ZPOPMAX: CommandSpec = CommandSpec {
    name: "ZPOPMAX",
    summary: "Removes and returns the highest-scoring members of a sorted set, with their scores.",
    handler: CommandHandler::Write(|args| parse_zpop(args, ZsetEnd::Max)),
    ..ZPOPMIN
};

pub(crate) const ZMPOP: CommandSpec = CommandSpec {
    name: "ZMPOP",
    synopsis: "numkeys key [key ...] MIN|MAX [COUNT count]",
    summary: "Pops members from the first non-empty sorted set, and returns its key, the members and their scores.",
    category: AclCategory::SortedSet,
    keys: KeySpec::COUNTED.split(KeySplit::FirstFound),
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(parse_zmpop),
};

pub(crate) const BZPOPMIN: CommandSpec = CommandSpec {
    name: "BZPOPMIN",
    synopsis: "key [key ...] timeout",
    summary: "Like BZPOPMAX, for the lowest score.",
    category: AclCategory::SortedSet,
    keys: KeySpec::ALL_BUT_LAST.split(KeySplit::FirstFound),
    cost: CommandCost::ARGUMENTS,
    handler: CommandHandler::Write(|args| parse_blocking_zpop(args, ZsetEnd::Min)),
};

pub(crate) const BZPOPMAX: CommandSpec = CommandSpec {
    name: "BZPOPMAX",
    summary: "Pops the highest-scoring member of the first non-empty sorted set, and returns the key, member and score. Blocks like BLPOP.",
    handler: CommandHandler::Write(|args| parse_blocking_zpop(args, ZsetEnd::Max)),
    ..BZPOPMIN
};

pub(crate) const BZMPOP: CommandSpec = CommandSpec {
    name: "BZMPOP",
    synopsis: "timeout numkeys key [key ...] MIN|MAX [COUNT count]",
    summary: "Blocking variant of ZMPOP.",
    category: AclCategory::SortedSet,
    keys: KeySpec::COUNTED_BY_SECOND.split(KeySplit::FirstFound),
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let timeout = args.next_bytes()?;
        let pop = parse_zmpop(args)?;
        parse_block_timeout(timeout)?;
        Ok(pop)
    }),
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ZsetEnd {
    Min,
    Max,
}

fn parse_zpop(args: &mut RedisArgParser<'_>, end: ZsetEnd) -> WriteCommandResult {
    let key = args.next_key()?;
    args.expect_at_most(1)?;
    let count = args.next_optional_count()?;
    args.write(|edit| {
        if edit.get_typed::<SortedSet>(&key)?.is_none() {
            return Ok(RedisReply::List(Vec::new()));
        }
        let taken = pop_members(edit, &key, end, count.unwrap_or(1))?;
        Ok(match count {
            // Without a count the reply is flat, in both protocol versions.
            None => RedisReply::List(taken.into_iter().flat_map(<[RedisReply; 2]>::from).collect()),
            Some(_) => RedisReply::Pairs(taken),
        })
    })
}

fn parse_zmpop(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let none = "numkeys should be greater than 0";
    let keys = args.next_counted_keys(none.into(), none.into(), SYNTAX_ERROR)?;
    args.expect_arg_after_keys(&keys)?;
    let end = match args.next_word_uppercased().as_deref() {
        Some("MIN") => ZsetEnd::Min,
        Some("MAX") => ZsetEnd::Max,
        _ => return Err(SYNTAX_ERROR),
    };
    let count = crate::commands::list::pop::parse_count(args)?;
    args.write(|edit| {
        let Some(key) = edit.first_existing_key::<SortedSet>(&keys)? else { return Ok(RedisReply::Nil) };
        let pair = |(member, score)| RedisReply::List(vec![member, score]);
        let members = pop_members(edit, key, end, count)?.into_iter().map(pair).collect();
        Ok(RedisReply::List(vec![key.into(), RedisReply::List(members)]))
    })
}

fn parse_blocking_zpop(args: &mut RedisArgParser<'_>, end: ZsetEnd) -> WriteCommandResult {
    let keys = args.keys_before_timeout()?;
    args.write(|edit| {
        let Some(key) = edit.first_existing_key::<SortedSet>(&keys)? else { return Ok(RedisReply::Nil) };
        let member = pop_members(edit, key, end, 1)?.into_iter().flat_map(<[RedisReply; 2]>::from);
        Ok(RedisReply::List([key.into()].into_iter().chain(member).collect()))
    })
}

/// Pops up to `count` members from an end of an existing sorted set, outermost first.
fn pop_members(
    edit: &mut KeyspaceWriteView<'_>,
    key: &Key,
    end: ZsetEnd,
    count: usize,
) -> Result<Vec<(RedisReply, RedisReply)>, Failure> {
    let room = edit.reply_budget();
    edit.set_event_name(if end == ZsetEnd::Min { "ZPOPMIN" } else { "ZPOPMAX" }).update_collection(
        key,
        |set: &mut SortedSet| {
            let count = count.min(set.len());
            let ranks: Range<usize> = match end {
                ZsetEnd::Min => 0..count,
                ZsetEnd::Max => set.len() - count..set.len(),
            };
            let mut members: Vec<_> = set.range(ranks.clone()).collect();
            if end == ZsetEnd::Max {
                members.reverse();
            }
            let RedisReply::Pairs(members) = members_reply(members.into_iter(), true, room)? else {
                unreachable!("members come with their scores")
            };
            set.remove_ranks(ranks);
            Ok(members)
        },
    )
}
