//! Reading sets.

use super::order::in_redis_order;
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, scan};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::values::range::ItemForm;
use crate::values::set::Set;

pub(crate) const SISMEMBER: CommandSpec = CommandSpec {
    name: "SISMEMBER",
    synopsis: "key member",
    summary: "Returns whether a set has a member.",
    category: AclCategory::Set,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let (key, member) = (args.next_key()?, args.next_value()?);
        args.read(|view| {
            let set = view.get_typed::<Set>(&key)?;
            let is_member = set.as_ref().is_some_and(|set| set.contains(member.as_bytes()));
            Ok(RedisReply::Integer(is_member.into()))
        })
    }),
};

pub(crate) const SMISMEMBER: CommandSpec = CommandSpec {
    name: "SMISMEMBER",
    synopsis: "key member [member ...]",
    summary: "Like SISMEMBER, for multiple members.",
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, members) = (args.next_key()?, args.remaining_values()?);
        args.read(|view| {
            let set = view.get_typed::<Set>(&key)?;
            let are_members = members.iter().map(|member| {
                let is_member = set.as_ref().is_some_and(|set| set.contains(member.as_bytes()));
                RedisReply::Integer(is_member.into())
            });
            Ok(RedisReply::List(are_members.collect()))
        })
    }),
    ..SISMEMBER
};

pub(crate) const SCARD: CommandSpec = CommandSpec {
    name: "SCARD",
    synopsis: "key",
    summary: "Returns the number of members in a set.",
    category: AclCategory::Set,
    keys: KeySpec::FIRST,
    cost: CommandCost::ARGUMENTS.short_reply(),
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| Ok(RedisReply::from_count(view.get_typed::<Set>(&key)?.map_or(0, |set| set.len()))))
    }),
};

pub(crate) const SMEMBERS: CommandSpec = CommandSpec {
    name: "SMEMBERS",
    synopsis: "key",
    summary: "Returns all members of a set.",
    category: AclCategory::Set,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let key = args.next_key()?;
        args.read(|view| {
            let (set, mut room) = (view.get_typed::<Set>(&key)?, view.reply_budget());
            if view.defer_items(&key, 0..set.as_ref().map_or(0, |set| set.len()), false, ItemForm::Name) {
                return Ok(RedisReply::Set(Vec::new()));
            }
            let members = set
                .iter()
                .flat_map(|set| set.iter())
                .map(|pair| room.charge_reply(RedisReply::Bytes(pair.name.to_bytes()), "read it in parts with SSCAN"));
            Ok(RedisReply::Set(in_redis_order(members.collect::<Result<_, Failure>>()?, view.release())))
        })
    }),
};

pub(crate) const SRANDMEMBER: CommandSpec = CommandSpec {
    name: "SRANDMEMBER",
    synopsis: "key [count]",
    summary: "Returns random members of a set. A negative count allows duplicates.",
    category: AclCategory::Set,
    keys: KeySpec::FIRST,
    cost: CommandCost::UNBOUNDED,
    handler: CommandHandler::Read(|args| {
        scan::parse_random_member(args, "", Set::find_set_for_scan, |_pair| RedisReply::Nil)
    }),
};

pub(crate) const SSCAN: CommandSpec = CommandSpec {
    name: "SSCAN",
    synopsis: "key cursor [MATCH pattern] [COUNT count]",
    summary: "Iterates over a set. The cursor starts and ends at 0.",
    category: AclCategory::Set,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| scan::parse_collection_scan(args, None, Set::find_set_for_scan, |_, _| None)),
};
