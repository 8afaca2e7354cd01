//! Union, intersection and difference of sets.

use std::borrow::Cow;

use steadfast_codec::types::Key;

use crate::commands::args::{RedisArgParser, SYNTAX_ERROR, parse_integer};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult, WriteCommandResult};
use crate::context::ItemVisitBudget;
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::collection::KeyContent;
use crate::values::map::{FieldMap, FieldPair};
use crate::values::sequence::SequenceItemRef;
use crate::values::set::Set;

pub(crate) const SUNION: CommandSpec = CommandSpec {
    name: "SUNION",
    synopsis: "key [key ...]",
    summary: "Returns the union of sets.",
    category: AclCategory::Set,
    keys: KeySpec::ALL,
    cost: CommandCost::KEYS.with_long_search_flag(),
    handler: CommandHandler::Read(|args| parse_combine(args, union)),
};

pub(crate) const SINTER: CommandSpec = CommandSpec {
    name: "SINTER",
    summary: "Returns the intersection of sets.",
    handler: CommandHandler::Read(|args| parse_combine(args, intersection)),
    ..SUNION
};

pub(crate) const SDIFF: CommandSpec = CommandSpec {
    name: "SDIFF",
    summary: "Returns the difference between the first set and the others.",
    handler: CommandHandler::Read(|args| parse_combine(args, difference)),
    ..SUNION
};

pub(crate) const SUNIONSTORE: CommandSpec = CommandSpec {
    name: "SUNIONSTORE",
    synopsis: "destination key [key ...]",
    summary: "Stores the union of sets and returns its size.",
    category: AclCategory::Set,
    keys: KeySpec::ALL,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Copy(|args| parse_combine_store(args, union)),
};

pub(crate) const SINTERSTORE: CommandSpec = CommandSpec {
    name: "SINTERSTORE",
    summary: "Stores the intersection of sets and returns its size.",
    handler: CommandHandler::Copy(|args| parse_combine_store(args, intersection)),
    ..SUNIONSTORE
};

pub(crate) const SDIFFSTORE: CommandSpec = CommandSpec {
    name: "SDIFFSTORE",
    summary: "Stores the difference of sets and returns its size.",
    handler: CommandHandler::Copy(|args| parse_combine_store(args, difference)),
    ..SUNIONSTORE
};

pub(crate) const SINTERCARD: CommandSpec = CommandSpec {
    name: "SINTERCARD",
    synopsis: "numkeys key [key ...] [LIMIT limit]",
    summary: "Returns the size of the intersection of sets, up to a limit.",
    category: AclCategory::Set,
    keys: KeySpec::COUNTED,
    cost: CommandCost::KEYS.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let too_few = Failure::invalid_argument("Number of keys can't be greater than number of args");
        let none = "numkeys should be greater than 0";
        let (keys, limit) = (args.next_counted_keys(none.into(), none.into(), too_few)?, parse_limit(args)?);
        args.read(|view| {
            let sets = find_sets(&keys, |key| view.get_typed::<Set>(key))?;
            let maps: Vec<_> = sets.iter().map(|set| set.as_deref().map(|set| &**set)).collect();
            count_common_members(&maps, limit, view)
        })
    }),
};

/// Counts the members that all sets have, up to `limit`. A missing set is empty.
pub(crate) fn count_common_members(
    sets: &[Option<&FieldMap>],
    limit: usize,
    view: &KeyspaceReadView<'_>,
) -> Result<RedisReply, Failure> {
    let Some(Some(smallest)) = sets.iter().min_by_key(|set| set.map(FieldMap::len)) else {
        return Ok(RedisReply::Integer(0));
    };
    let mut visits = view.visit_budget();
    let charged =
        if !view.follows(Rule::IntersectionChargedToLimit) { smallest.len() } else { smallest.len().min(limit) };
    visits.charge(charged.saturating_mul(sets.len()))?;
    let mut count = 0;
    for (index, member) in smallest.iter().enumerate() {
        if charged <= index {
            visits.charge(sets.len())?;
        }
        count += usize::from(sets.iter().flatten().all(|set| set.contains(member.name.bytes())));
        if count == limit {
            break;
        }
    }
    Ok(RedisReply::from_count(count))
}

/// Parses the `LIMIT` option of `SINTERCARD` and `ZINTERCARD`.
pub(crate) fn parse_limit(args: &mut RedisArgParser<'_>) -> Result<usize, Failure> {
    let mut limit = 0;
    while let Some(option) = args.next_word_uppercased() {
        if option != "LIMIT" || args.remaining() == 0 {
            return Err(SYNTAX_ERROR);
        }
        let parsed = parse_integer(args.next_bytes()?).and_then(|limit| usize::try_from(limit).ok());
        limit = parsed.ok_or("LIMIT can't be negative")?;
    }
    Ok(if limit == 0 { usize::MAX } else { limit })
}

/// A key's set, if the key exists.
type FoundSet<'a> = Option<Cow<'a, Set>>;

/// Combines several sets, some of which may be missing. Yields each member once.
type SetCombineFn = for<'a> fn(&'a [FoundSet<'_>], ItemVisitBudget<'_>) -> Result<Vec<SequenceItemRef<'a>>, Failure>;

fn parse_combine(args: &mut RedisArgParser<'_>, combine: SetCombineFn) -> ReadCommandResult {
    let keys = args.remaining_keys()?;
    args.read(|view| {
        let sets = find_sets(&keys, |key| view.get_typed::<Set>(key))?;
        members_reply(combine(&sets, view.visit_budget())?, view)
    })
}

fn members_reply(members: Vec<SequenceItemRef<'_>>, view: &KeyspaceReadView<'_>) -> Result<RedisReply, Failure> {
    let mut room = view.reply_budget();
    let instead = "store them with SUNIONSTORE and its like, and read that in parts with SSCAN";
    let members = members.into_iter().map(|member| room.charge_reply(RedisReply::Bytes(member.to_bytes()), instead));
    Ok(RedisReply::Set(super::order::in_redis_order(members.collect::<Result<_, _>>()?, view.release())))
}

fn parse_combine_store(args: &mut RedisArgParser<'_>, combine: SetCombineFn) -> WriteCommandResult {
    let (destination, keys) = (args.next_key()?, args.remaining_keys()?);
    args.write(|edit| {
        let mut set = Set::default();
        let sets = find_sets(&keys, |key| edit.read_typed::<Set>(key))?;
        for member in combine(&sets, edit.visit_budget())? {
            set.add(member.bytes());
        }
        let count = set.len();
        edit.replace_content(&destination, KeyContent::Collection(set.into()), None);
        Ok(RedisReply::from_count(count))
    })
}

fn find_sets<'a>(
    keys: &[Key],
    find: impl Fn(&Key) -> Result<FoundSet<'a>, Failure>,
) -> Result<Vec<FoundSet<'a>>, Failure> {
    keys.iter().map(find).collect()
}

fn iter_members(set: &Set) -> impl Iterator<Item = SequenceItemRef<'_>> {
    set.iter().map(|FieldPair { name, .. }| name)
}

fn union<'a>(sets: &'a [FoundSet<'_>], mut visits: ItemVisitBudget<'_>) -> Result<Vec<SequenceItemRef<'a>>, Failure> {
    let sets = || sets.iter().flatten();
    visits.charge(sets().map(|set| set.len()).sum())?;
    let mut members: Vec<_> = sets().flat_map(|set| iter_members(set)).collect();
    members.sort_unstable_by_key(|member| member.bytes());
    members.dedup_by_key(|member| member.bytes());
    Ok(members)
}

fn intersection<'a>(
    sets: &'a [FoundSet<'_>],
    mut visits: ItemVisitBudget<'_>,
) -> Result<Vec<SequenceItemRef<'a>>, Failure> {
    let all: Option<Vec<&Set>> = sets.iter().map(Option::as_deref).collect();
    let smallest = all.iter().flatten().copied().min_by_key(|set| set.len());
    let Some(smallest) = smallest else { return Ok(Vec::new()) };
    visits.charge(smallest.len().saturating_mul(sets.len()))?;
    let is_common = |member: &SequenceItemRef<'_>| sets.iter().flatten().all(|set| set.contains(member.bytes()));
    Ok(iter_members(smallest).filter(is_common).collect())
}

fn difference<'a>(
    sets: &'a [FoundSet<'_>],
    mut visits: ItemVisitBudget<'_>,
) -> Result<Vec<SequenceItemRef<'a>>, Failure> {
    let Some(first) = sets.first().and_then(Option::as_deref) else { return Ok(Vec::new()) };
    visits.charge(first.len().saturating_mul(sets.len()))?;
    let is_alone = |member: &SequenceItemRef<'_>| !sets[1..].iter().flatten().any(|set| set.contains(member.bytes()));
    Ok(iter_members(first).filter(is_alone).collect())
}
