//! Reading sets.

use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, scan};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::set::Set;

pub(crate) const SISMEMBER: Operation = Operation {
    name: "SISMEMBER",
    words: "key member",
    summary: "Returns whether a set has a member.",
    category: Category::Set,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| {
        let (key, member) = (args.key()?, args.value()?);
        Ok(Box::new(move |view| {
            let set = view.find::<Set>(&key)?;
            let is_member = set.is_some_and(|set| set.contains(member.as_bytes()));
            Ok(Output::Integer(is_member.into()))
        }))
    }),
};

pub(crate) const SMISMEMBER: Operation = Operation {
    name: "SMISMEMBER",
    words: "key member [member ...]",
    summary: "Like SISMEMBER, for multiple members.",
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, members) = (args.key()?, args.values()?);
        Ok(Box::new(move |view| {
            let set = view.find::<Set>(&key)?;
            let are_members = members.iter().map(|member| {
                let is_member = set.is_some_and(|set| set.contains(member.as_bytes()));
                Output::Integer(is_member.into())
            });
            Ok(Output::List(are_members.collect()))
        }))
    }),
    ..SISMEMBER
};

pub(crate) const SCARD: Operation = Operation {
    name: "SCARD",
    words: "key",
    summary: "Returns the number of members in a set.",
    category: Category::Set,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            Ok(Output::count(view.find::<Set>(&key)?.map_or(0, |set| set.len())))
        }))
    }),
};

pub(crate) const SMEMBERS: Operation = Operation {
    name: "SMEMBERS",
    words: "key",
    summary: "Returns all members of a set.",
    category: Category::Set,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            let (set, mut room) = (view.find::<Set>(&key)?, view.room());
            let members = set.into_iter().flat_map(|set| set.iter()).map(|pair| {
                room.take(Output::Bytes(pair.name.to_bytes()), "read it in parts with SSCAN")
            });
            Ok(Output::Set(members.collect::<Result<_, Failure>>()?))
        }))
    }),
};

pub(crate) const SRANDMEMBER: Operation = Operation {
    name: "SRANDMEMBER",
    words: "key [count]",
    summary: "Returns random members of a set. A negative count allows duplicates.",
    category: Category::Set,
    keys: Keys::FIRST,
    cost: Cost::UNBOUNDED,
    run: Run::Read(|args| scan::random(args, "", Set::names, |_pair| Output::Nil)),
};

pub(crate) const SSCAN: Operation = Operation {
    name: "SSCAN",
    words: scan::WORDS,
    summary: "Iterates over a set. The cursor starts and ends at 0.",
    category: Category::Set,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| scan::scan(args, Set::names, |_pair| None)),
};
