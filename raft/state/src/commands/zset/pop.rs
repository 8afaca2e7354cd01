//! Taking members from the ends of sorted sets.

use std::ops::Range;

use steadfast_codec::types::Key;

use super::list;
use crate::commands::args::{Args, SYNTAX_ERROR, wait_timeout};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::Edit;
use crate::permissions::Category;
use crate::values::zset::SortedSet;

pub(crate) const ZPOPMIN: Operation = Operation {
    name: "ZPOPMIN",
    words: "key [count]",
    summary: "Removes and returns the lowest-scoring members of a sorted set, with their scores.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::POP,
    run: Run::Write(|args| pop(args, End::Min)),
};

pub(crate) const ZPOPMAX: Operation = Operation {
    name: "ZPOPMAX",
    summary: "Removes and returns the highest-scoring members of a sorted set, with their scores.",
    run: Run::Write(|args| pop(args, End::Max)),
    ..ZPOPMIN
};

pub(crate) const ZMPOP: Operation = Operation {
    name: "ZMPOP",
    words: "numkeys key [key ...] MIN|MAX [COUNT count]",
    summary: "Pops members from the first non-empty sorted set, and returns its key, the members and their scores.",
    category: Category::SortedSet,
    keys: Keys::COUNTED,
    cost: Cost::KEYS,
    run: Run::Write(pop_several),
};

pub(crate) const BZPOPMIN: Operation = Operation {
    name: "BZPOPMIN",
    words: "key [key ...] timeout",
    summary: "Like BZPOPMAX, for the lowest score.",
    category: Category::SortedSet,
    keys: Keys::ALL_BUT_LAST,
    cost: Cost::ARGUMENTS,
    run: Run::Write(|args| pop_one(args, End::Min)),
};

pub(crate) const BZPOPMAX: Operation = Operation {
    name: "BZPOPMAX",
    summary: "Pops the highest-scoring member of the first non-empty sorted set, and returns the key, member and score. Blocks like BLPOP.",
    run: Run::Write(|args| pop_one(args, End::Max)),
    ..BZPOPMIN
};

pub(crate) const BZMPOP: Operation = Operation {
    name: "BZMPOP",
    words: "timeout numkeys key [key ...] MIN|MAX [COUNT count]",
    summary: "Blocking variant of ZMPOP.",
    category: Category::SortedSet,
    keys: Keys::COUNTED_BY_SECOND,
    cost: Cost::KEYS,
    run: Run::Write(|args| {
        let timeout = args.bytes()?;
        let pop = pop_several(args)?;
        wait_timeout(timeout)?;
        Ok(pop)
    }),
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Min,
    Max,
}

fn pop(args: &mut Args<'_>, end: End) -> Result<Write, Failure> {
    let key = args.key()?;
    args.expect_at_most(1)?;
    let count = args.count()?;
    Ok(Box::new(move |edit| {
        if edit.find::<SortedSet>(&key)?.is_none() {
            return Ok(Output::List(Vec::new()));
        }
        let taken = take(edit, &key, end, count.unwrap_or(1))?;
        Ok(match count {
            // Without a count the reply is flat, in both protocol versions.
            None => Output::List(taken.into_iter().flat_map(<[Output; 2]>::from).collect()),
            Some(_) => Output::Pairs(taken),
        })
    }))
}

fn pop_several(args: &mut Args<'_>) -> Result<Write, Failure> {
    let none = "numkeys should be greater than 0";
    let keys = args.counted_keys(none.into(), none.into(), SYNTAX_ERROR)?;
    args.expect_behind(&keys)?;
    let end = match args.option().as_deref() {
        Some("MIN") => End::Min,
        Some("MAX") => End::Max,
        _ => return Err(SYNTAX_ERROR),
    };
    let count = crate::commands::list::pop::count(args)?;
    Ok(Box::new(move |edit| {
        let Some(key) = edit.first::<SortedSet>(&keys)? else { return Ok(Output::Nil) };
        let pair = |(member, score)| Output::List(vec![member, score]);
        let members = take(edit, key, end, count)?.into_iter().map(pair).collect();
        Ok(Output::List(vec![key.into(), Output::List(members)]))
    }))
}

fn pop_one(args: &mut Args<'_>, end: End) -> Result<Write, Failure> {
    let keys = args.awaited_keys()?;
    Ok(Box::new(move |edit| {
        let Some(key) = edit.first::<SortedSet>(&keys)? else { return Ok(Output::Nil) };
        let member = take(edit, key, end, 1)?.into_iter().flat_map(<[Output; 2]>::from);
        Ok(Output::List([key.into()].into_iter().chain(member).collect()))
    }))
}

/// Pops up to this many members from an end of an existing sorted set, outermost first.
fn take(
    edit: &mut Edit<'_>,
    key: &Key,
    end: End,
    count: usize,
) -> Result<Vec<(Output, Output)>, Failure> {
    let room = edit.room();
    edit.by(if end == End::Min { "ZPOPMIN" } else { "ZPOPMAX" }).update(
        key,
        |set: &mut SortedSet| {
            let count = count.min(set.len());
            let ranks: Range<usize> = match end {
                End::Min => 0..count,
                End::Max => set.len() - count..set.len(),
            };
            let mut members: Vec<_> = set.range(ranks.clone()).collect();
            if end == End::Max {
                members.reverse();
            }
            let Output::Pairs(members) = list(members.into_iter(), true, room)? else {
                unreachable!("members come with their scores")
            };
            set.remove_ranks(ranks);
            Ok(members)
        },
    )
}
