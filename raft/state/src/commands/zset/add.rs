//! Adding members to sorted sets, and changing their scores.

use steadfast_codec::types::{Key, Value};

use super::score_to_reply;
use crate::commands::args::{RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::number::parse_float;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::values::zset::SortedSet;

pub(crate) const ZADD: CommandSpec = CommandSpec {
    name: "ZADD",
    synopsis: "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]",
    summary: "Adds members to a sorted set or updates their scores. Returns the number added, or with CH changed.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(parse_zadd),
};

pub(crate) const ZINCRBY: CommandSpec = CommandSpec {
    name: "ZINCRBY",
    synopsis: "key increment member",
    summary: "Increments the score of a sorted set member.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, by) = (args.next_key()?, parse_float(args.next_bytes()?)?);
        let member = args.next_value()?;
        args.write(|edit| {
            edit.update_collection(&key, |set: &mut SortedSet| {
                increment_member(set, by, &member, ZaddCondition::default())
            })
        })
    }),
};

pub(crate) const ZREM: CommandSpec = CommandSpec {
    name: "ZREM",
    synopsis: "key member [member ...]",
    summary: "Removes members from a sorted set and returns the number removed.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, members) = (args.next_key()?, args.remaining_values()?);
        args.write(|edit| {
            let removed = edit.update_collection(&key, |set: &mut SortedSet| {
                Ok(members.iter().filter(|member| set.remove(member.as_bytes())).count())
            });
            Ok(RedisReply::from_count(removed?))
        })
    }),
};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ZaddCondition {
    pub(super) must_exist: Option<bool>,
    greater: bool,
    less: bool,
}

impl ZaddCondition {
    fn allows(self, before: Option<f64>, after: f64) -> bool {
        let is_greater = before.is_none_or(|before| before < after);
        let is_less = before.is_none_or(|before| after < before);
        self.must_exist.is_none_or(|exists| exists == before.is_some())
            && (!self.greater || is_greater)
            && (!self.less || is_less)
    }
}

fn parse_zadd(args: &mut RedisArgParser<'_>) -> WriteCommandResult {
    let key = args.next_key()?;
    if args.remaining() < 2 {
        return Err(args.arity_error());
    }
    let (mut only, mut changes_count, mut adds) = (ZaddCondition::default(), false, false);
    let first = loop {
        args.expect_option_args(1)?;
        let arg = args.next_value()?;
        match arg.as_bytes().to_ascii_uppercase().as_slice() {
            b"NX" if only.must_exist == Some(true) => return Err(XX_AND_NX.into()),
            b"XX" if only.must_exist == Some(false) => return Err(XX_AND_NX.into()),
            b"NX" => only.must_exist = Some(false),
            b"XX" => only.must_exist = Some(true),
            b"GT" => only.greater = true,
            b"LT" => only.less = true,
            b"CH" => changes_count = true,
            b"INCR" => adds = true,
            _ => break arg,
        }
    };
    if args.remaining().is_multiple_of(2) {
        return Err(SYNTAX_ERROR);
    }
    if only.greater && only.less || only.must_exist == Some(false) && (only.greater || only.less) {
        return Err("GT, LT, and/or NX options at the same time are not compatible".into());
    }
    if adds && 1 < args.remaining() {
        return Err("INCR option supports a single increment-element pair".into());
    }
    let mut members = vec![(parse_float(first.as_bytes())?, args.next_value()?)];
    while 0 < args.remaining() {
        members.push((parse_float(args.next_bytes()?)?, args.next_value()?));
    }
    if !adds {
        return add_members(args, &key, &members, only, changes_count);
    }
    args.write(|edit| {
        let (by, member) = &members[0];
        edit.set_event_name("ZINCRBY")
            .update_collection(&key, |set: &mut SortedSet| increment_member(set, *by, member, only))
    })
}

/// Gives members their scores, and counts those that are new or, if `changes_count`, those that changed.
pub(super) fn add_members(
    args: &mut RedisArgParser<'_>,
    key: &Key,
    members: &[(f64, Value)],
    only: ZaddCondition,
    changes_count: bool,
) -> WriteCommandResult {
    args.write(|edit| {
        edit.update_collection(key, |set: &mut SortedSet| {
            let (mut added, mut changed) = (0, 0);
            for (score, member) in members {
                let before = set.score(member.as_bytes());
                if only.allows(before, *score) && before != Some(*score) {
                    set.replace_score(member.as_bytes(), before, *score);
                    added += usize::from(before.is_none());
                    changed += 1;
                }
            }
            Ok(RedisReply::from_count(if changes_count { changed } else { added }))
        })
    })
}

const XX_AND_NX: &str = "XX and NX options at the same time are not compatible";

fn increment_member(set: &mut SortedSet, by: f64, member: &Value, only: ZaddCondition) -> Result<RedisReply, Failure> {
    let before = set.score(member.as_bytes());
    let sum = add_to_score(before, by)?;
    if !only.allows(before, sum) {
        return Ok(RedisReply::Nil);
    }
    set.replace_score(member.as_bytes(), before, sum);
    Ok(score_to_reply(sum))
}

fn add_to_score(before: Option<f64>, by: f64) -> Result<f64, Failure> {
    let sum = before.unwrap_or(0.0) + by;
    if sum.is_nan() { Err("resulting score is not a number (NaN)".into()) } else { Ok(sum) }
}
