//! Reading sorted sets, member by member.

use super::number;
use crate::commands::args::Args;
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Read, Run, scan};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::map::Pair;
use crate::values::zset::{SortedSet, score_of};

pub(crate) const ZSCORE: Operation = Operation {
    name: "ZSCORE",
    words: "key member",
    summary: "Returns the score of a sorted set member.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| {
        let (key, member) = (args.key()?, args.value()?);
        Ok(Box::new(move |view| {
            let set = view.find::<SortedSet>(&key)?;
            let score = set.and_then(|set| set.score(member.as_bytes()));
            Ok(score.map_or(Output::Nil, number))
        }))
    }),
};

pub(crate) const ZMSCORE: Operation = Operation {
    name: "ZMSCORE",
    words: "key member [member ...]",
    summary: "Returns the scores of multiple sorted set members.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, members) = (args.key()?, args.values()?);
        Ok(Box::new(move |view| {
            let set = view.find::<SortedSet>(&key)?;
            let score = |member: &[u8]| set.and_then(|set| set.score(member));
            let scores = members.iter().map(|it| score(it.as_bytes()).map_or(Output::Nil, number));
            Ok(Output::List(scores.collect()))
        }))
    }),
};

pub(crate) const ZCARD: Operation = Operation {
    name: "ZCARD",
    words: "key",
    summary: "Returns the number of members in a sorted set.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Read(|args| {
        let key = args.key()?;
        Ok(Box::new(move |view| {
            Ok(Output::count(view.find::<SortedSet>(&key)?.map_or(0, SortedSet::len)))
        }))
    }),
};

pub(crate) const ZRANK: Operation = Operation {
    name: "ZRANK",
    summary: "Returns a member's rank by ascending score.",
    cost: Cost::KEYS,
    run: Run::Read(|args| rank(args, |_set, rank| rank)),
    ..ZSCORE
};

pub(crate) const ZREVRANK: Operation = Operation {
    name: "ZREVRANK",
    summary: "Returns a member's rank by descending score.",
    cost: Cost::KEYS,
    run: Run::Read(|args| rank(args, |set, rank| set.len() - 1 - rank)),
    ..ZSCORE
};

pub(crate) const ZRANDMEMBER: Operation = Operation {
    name: "ZRANDMEMBER",
    words: "key [count [WITHSCORES]]",
    summary: "Returns random members of a sorted set. A negative count allows duplicates.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::UNBOUNDED,
    run: Run::Read(|args| scan::random(args, "WITHSCORES", SortedSet::names, score)),
};

pub(crate) const ZSCAN: Operation = Operation {
    name: "ZSCAN",
    words: scan::WORDS,
    summary: "Iterates over a sorted set. The cursor starts and ends at 0.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| scan::scan(args, SortedSet::names, |pair| Some(score(pair)))),
};

fn score(pair: Pair<'_>) -> Output {
    number(score_of(pair.value.bytes()))
}

fn rank(args: &mut Args<'_>, shown: fn(&SortedSet, usize) -> usize) -> Result<Read, Failure> {
    let (key, member) = (args.key()?, args.value()?);
    Ok(Box::new(move |view| {
        let set = view.find::<SortedSet>(&key)?;
        let rank = set.and_then(|set| Some(shown(set, set.rank(member.as_bytes())?)));
        Ok(rank.map_or(Output::Nil, Output::count))
    }))
}
