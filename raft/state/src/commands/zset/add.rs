//! Adding members to sorted sets, and changing their scores.

use steadfast_codec::types::{Key, Value};

use super::number;
use crate::commands::args::{Args, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::number::float;
use crate::commands::{Keys, Operation, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::zset::SortedSet;

pub(crate) const ZADD: Operation = Operation {
    name: "ZADD",
    words: "key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]",
    summary: "Adds members to a sorted set or updates their scores. Returns the number added, or with CH changed.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(add),
};

pub(crate) const ZINCRBY: Operation = Operation {
    name: "ZINCRBY",
    words: "key increment member",
    summary: "Increments the score of a sorted set member.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, by) = (args.key()?, float(args.bytes()?)?);
        let member = args.value()?;
        Ok(Box::new(move |edit| {
            edit.update(&key, |set: &mut SortedSet| {
                let sum = sum(set.score(member.as_bytes()), by)?;
                set.set(member.as_bytes(), sum);
                Ok(number(sum))
            })
        }))
    }),
};

pub(crate) const ZREM: Operation = Operation {
    name: "ZREM",
    words: "key member [member ...]",
    summary: "Removes members from a sorted set and returns the number removed.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::ARGUMENTS.short_reply(),
    run: Run::Write(|args| {
        let (key, members) = (args.key()?, args.values()?);
        Ok(Box::new(move |edit| {
            let removed = edit.update(&key, |set: &mut SortedSet| {
                Ok(members.iter().filter(|member| set.remove(member.as_bytes())).count())
            });
            Ok(Output::count(removed?))
        }))
    }),
};

/// What must hold for a member to be added, or its score to be changed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Only {
    /// Whether the member must be there.
    pub(super) exists: Option<bool>,
    greater: bool,
    less: bool,
}

impl Only {
    fn allows(self, before: Option<f64>, after: f64) -> bool {
        let is_greater = before.is_none_or(|before| before < after);
        let is_less = before.is_none_or(|before| after < before);
        self.exists.is_none_or(|exists| exists == before.is_some())
            && (!self.greater || is_greater)
            && (!self.less || is_less)
    }
}

fn add(args: &mut Args<'_>) -> Result<Write, Failure> {
    let key = args.key()?;
    if args.left() < 2 {
        return Err(args.wrong_number());
    }
    let (mut only, mut changes_count, mut adds) = (Only::default(), false, false);
    let first = loop {
        args.expect_for_option(1)?;
        let word = args.value()?;
        match word.as_bytes().to_ascii_uppercase().as_slice() {
            b"NX" if only.exists == Some(true) => return Err(XX_AND_NX.into()),
            b"XX" if only.exists == Some(false) => return Err(XX_AND_NX.into()),
            b"NX" => only.exists = Some(false),
            b"XX" => only.exists = Some(true),
            b"GT" => only.greater = true,
            b"LT" => only.less = true,
            b"CH" => changes_count = true,
            b"INCR" => adds = true,
            _ => break word,
        }
    };
    if args.left().is_multiple_of(2) {
        return Err(SYNTAX_ERROR);
    }
    if only.greater && only.less || only.exists == Some(false) && (only.greater || only.less) {
        return Err("GT, LT, and/or NX options at the same time are not compatible".into());
    }
    if adds && 1 < args.left() {
        return Err("INCR option supports a single increment-element pair".into());
    }
    let mut members = vec![(float(first.as_bytes())?, args.value()?)];
    while 0 < args.left() {
        members.push((float(args.bytes()?)?, args.value()?));
    }
    if !adds {
        return Ok(write(key, members, only, changes_count));
    }
    Ok(Box::new(move |edit| {
        let (by, member) = &members[0];
        edit.by("ZINCRBY").update(&key, |set: &mut SortedSet| add_to(set, *by, member, only))
    }))
}

/// Gives members their scores, and counts those that are new or, if `changes_count`, those that changed.
pub(super) fn write(
    key: Key,
    members: Vec<(f64, Value)>,
    only: Only,
    changes_count: bool,
) -> Write {
    Box::new(move |edit| {
        edit.update(&key, |set: &mut SortedSet| {
            let (mut added, mut changed) = (0, 0);
            for (score, member) in &members {
                let before = set.score(member.as_bytes());
                if only.allows(before, *score) && before != Some(*score) {
                    set.set(member.as_bytes(), *score);
                    added += usize::from(before.is_none());
                    changed += 1;
                }
            }
            Ok(Output::count(if changes_count { changed } else { added }))
        })
    })
}

const XX_AND_NX: &str = "XX and NX options at the same time are not compatible";

fn add_to(set: &mut SortedSet, by: f64, member: &Value, only: Only) -> Result<Output, Failure> {
    let before = set.score(member.as_bytes());
    let sum = sum(before, by)?;
    if !only.allows(before, sum) {
        return Ok(Output::Nil);
    }
    set.set(member.as_bytes(), sum);
    Ok(number(sum))
}

fn sum(before: Option<f64>, by: f64) -> Result<f64, Failure> {
    let sum = before.unwrap_or(0.0) + by;
    if sum.is_nan() { Err("resulting score is not a number (NaN)".into()) } else { Ok(sum) }
}
