//! Changing sets.

use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::map::Pair;
use crate::values::set::Set;

pub(crate) const SADD: Operation = Operation {
    name: "SADD",
    words: "key member [member ...]",
    summary: "Adds members to a set and returns the number added.",
    category: Category::Set,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, members) = (args.key()?, args.values()?);
        Ok(Box::new(move |edit| {
            let added = edit.update(&key, |set: &mut Set| {
                Ok(members.iter().filter(|member| set.add(member.as_bytes())).count())
            });
            Ok(Output::count(added?))
        }))
    }),
};

pub(crate) const SREM: Operation = Operation {
    name: "SREM",
    summary: "Removes members from a set and returns the number removed.",
    run: Run::Write(|args| {
        let (key, members) = (args.key()?, args.values()?);
        Ok(Box::new(move |edit| {
            let removed = edit.update(&key, |set: &mut Set| {
                Ok(members.iter().filter(|member| set.remove(member.as_bytes())).count())
            });
            Ok(Output::count(removed?))
        }))
    }),
    ..SADD
};

pub(crate) const SMOVE: Operation = Operation {
    name: "SMOVE",
    words: "source destination member",
    summary: "Moves a member from one set to another.",
    category: Category::Set,
    keys: Keys::TWO,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let (from, to, member) = (args.key()?, args.key()?, args.value()?);
        let member = member.into_bytes();
        Ok(Box::new(move |edit| {
            let Some(source) = edit.find::<Set>(&from)? else { return Ok(Output::Integer(0)) };
            let is_there = source.contains(&member);
            edit.find::<Set>(&to)?;
            if is_there && from != to {
                edit.by("SREM").update(&from, |set: &mut Set| Ok(set.remove(&member)))?;
                edit.by("SADD").update(&to, |set: &mut Set| Ok(set.add(&member)))?;
            }
            Ok(Output::Integer(is_there.into()))
        }))
    }),
};

pub(crate) const SPOP: Operation = Operation {
    name: "SPOP",
    words: "key [count]",
    summary: "Removes and returns random members of a set.",
    category: Category::Set,
    keys: Keys::FIRST,
    cost: Cost::POP.value_reply(),
    run: Run::Write(|args| {
        let key = args.key()?;
        args.expect_at_most(1)?;
        let count = args.count()?;
        Ok(Box::new(move |edit| {
            let (mut rng, visits, mut room) = (edit.seeded_random(), edit.visits(), edit.room());
            let Some(set) = edit.find::<Set>(&key)? else {
                return Ok(if count.is_some() { Output::Set(Vec::new()) } else { Output::Nil });
            };
            let wanted = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
            let drawn = rng.items(wanted, set.len(), visits)?;
            let members = drawn.iter().filter_map(|at| set.at(*at)).map(|Pair { name, .. }| {
                room.take(Output::Bytes(name.to_bytes()), "take fewer at once")
            });
            let members = members.collect::<Result<Vec<_>, Failure>>()?;
            edit.update(&key, |set: &mut Set| {
                // Back to front, so that the other indexes stay valid.
                drawn.iter().rev().for_each(|at| set.take(*at));
                Ok(())
            })?;
            Ok(match count {
                Some(_) => Output::Set(members),
                None => members.into_iter().next().unwrap_or(Output::Nil),
            })
        }))
    }),
};
