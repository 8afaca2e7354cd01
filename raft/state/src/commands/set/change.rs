//! Changing sets.

use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::values::map::FieldPair;
use crate::values::set::Set;

pub(crate) const SADD: CommandSpec = CommandSpec {
    name: "SADD",
    synopsis: "key member [member ...]",
    summary: "Adds members to a set and returns the number added.",
    category: AclCategory::Set,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Write(|args| {
        let (key, members) = (args.next_key()?, args.remaining_values()?);
        args.write(|edit| {
            let added = edit.update_collection(&key, |set: &mut Set| {
                Ok(members.iter().filter(|member| set.add(member.as_bytes())).count())
            });
            Ok(RedisReply::from_count(added?))
        })
    }),
};

pub(crate) const SREM: CommandSpec = CommandSpec {
    name: "SREM",
    summary: "Removes members from a set and returns the number removed.",
    handler: CommandHandler::Write(|args| {
        let (key, members) = (args.next_key()?, args.remaining_values()?);
        args.write(|edit| {
            let removed = edit.update_collection(&key, |set: &mut Set| {
                Ok(members.iter().filter(|member| set.remove(member.as_bytes())).count())
            });
            Ok(RedisReply::from_count(removed?))
        })
    }),
    ..SADD
};

pub(crate) const SMOVE: CommandSpec = CommandSpec {
    name: "SMOVE",
    synopsis: "source destination member",
    summary: "Moves a member from one set to another.",
    category: AclCategory::Set,
    keys: KeySpec::TWO,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Write(|args| {
        let (from, to, member) = (args.next_key()?, args.next_key()?, args.next_value()?);
        let member = member.into_bytes();
        args.write(|edit| {
            let Some(source) = edit.get_typed::<Set>(&from)? else { return Ok(RedisReply::Integer(0)) };
            let is_there = source.contains(&member);
            edit.get_typed::<Set>(&to)?;
            if is_there && from != to {
                edit.set_event_name("SREM").update_collection(&from, |set: &mut Set| Ok(set.remove(&member)))?;
                edit.set_event_name("SADD").update_collection(&to, |set: &mut Set| Ok(set.add(&member)))?;
            }
            Ok(RedisReply::Integer(is_there.into()))
        })
    }),
};

pub(crate) const SPOP: CommandSpec = CommandSpec {
    name: "SPOP",
    synopsis: "key [count]",
    summary: "Removes and returns random members of a set.",
    category: AclCategory::Set,
    keys: KeySpec::FIRST,
    cost: CommandCost::POP.value_reply(),
    handler: CommandHandler::Write(|args| {
        let key = args.next_key()?;
        args.expect_at_most(1)?;
        let count = args.next_optional_count()?;
        args.write(|edit| {
            let (mut rng, visits, mut room) = (edit.seeded_rng(), edit.visit_budget(), edit.reply_budget());
            let Some(set) = edit.get_typed::<Set>(&key)? else {
                return Ok(if count.is_some() { RedisReply::Set(Vec::new()) } else { RedisReply::Nil });
            };
            let wanted = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
            let drawn = rng.pick_indexes(wanted, set.len(), visits)?;
            let members = drawn.iter().filter_map(|at| set.get_at(*at)).map(|FieldPair { name, .. }| {
                room.charge_reply(RedisReply::Bytes(name.to_bytes()), "take fewer at once")
            });
            let members = members.collect::<Result<Vec<_>, Failure>>()?;
            edit.update_collection(&key, |set: &mut Set| {
                // Back to front, so that the other indexes stay valid.
                drawn.iter().rev().for_each(|at| set.remove_at(*at));
                Ok(())
            })?;
            Ok(match count {
                Some(_) => RedisReply::Set(members),
                None => members.into_iter().next().unwrap_or(RedisReply::Nil),
            })
        })
    }),
};
