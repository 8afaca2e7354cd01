//! Union, intersection and difference of sorted sets. A plain set counts as having scores of 1.

use std::collections::BTreeMap;

use steadfast_codec::types::Key;

use super::list;
use crate::commands::args::{Args, NOT_AN_INTEGER, SYNTAX_ERROR};
use crate::commands::cost::Cost;
use crate::commands::number::float;
use crate::commands::set::combine::limit;
use crate::commands::{Keys, Operation, Read, Run, Write};
use crate::context::VisitBudget;
use crate::entry::call::Output;
use crate::failure::{Failure, WRONG_TYPE};
use crate::keyspace::stored::{Stored, Typed};
use crate::permissions::Category;
use crate::values::collection::Content;
use crate::values::map::Map;
use crate::values::set::Set;
use crate::values::zset::{SortedSet, score_of};

pub(crate) const ZUNION: Operation = Operation {
    name: "ZUNION",
    words: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]",
    summary: "Returns the union of sorted sets, summing scores by default.",
    category: Category::SortedSet,
    keys: Keys::COUNTED,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| read(args, How::Any)),
};

pub(crate) const ZINTER: Operation = Operation {
    name: "ZINTER",
    summary: "Returns the intersection of sorted sets, summing scores by default.",
    run: Run::Read(|args| read(args, How::All)),
    ..ZUNION
};

pub(crate) const ZDIFF: Operation = Operation {
    name: "ZDIFF",
    words: "numkeys key [key ...] [WITHSCORES]",
    summary: "Returns the difference between the first sorted set and the others.",
    category: Category::SortedSet,
    keys: Keys::COUNTED,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| read(args, How::First)),
};

pub(crate) const ZUNIONSTORE: Operation = Operation {
    name: "ZUNIONSTORE",
    words: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX]",
    summary: "Stores the result of ZUNION and returns its size.",
    category: Category::SortedSet,
    keys: Keys::FIRST_AND_COUNTED,
    cost: Cost::KEYS,
    run: Run::Copy(|args| store(args, How::Any)),
};

pub(crate) const ZINTERSTORE: Operation = Operation {
    name: "ZINTERSTORE",
    summary: "Stores the result of ZINTER and returns its size.",
    run: Run::Copy(|args| store(args, How::All)),
    ..ZUNIONSTORE
};

pub(crate) const ZDIFFSTORE: Operation = Operation {
    name: "ZDIFFSTORE",
    words: "destination numkeys key [key ...]",
    summary: "Stores the result of ZDIFF and returns its size.",
    category: Category::SortedSet,
    keys: Keys::FIRST_AND_COUNTED,
    cost: Cost::KEYS,
    run: Run::Copy(|args| store(args, How::First)),
};

pub(crate) const ZINTERCARD: Operation = Operation {
    name: "ZINTERCARD",
    words: "numkeys key [key ...] [LIMIT limit]",
    summary: "Returns the size of the intersection of sorted sets, up to a limit.",
    category: Category::SortedSet,
    keys: Keys::COUNTED,
    cost: Cost::KEYS.searching(),
    run: Run::Read(|args| {
        let (keys, limit) = (keys(args)?, limit(args)?);
        let asked = Asked::of(keys, How::All);
        Ok(Box::new(move |view| {
            let members = asked.scores(|key| view.get(key), view.visits())?;
            Ok(Output::count(members.len().min(limit)))
        }))
    }),
};

fn keys(args: &mut Args<'_>) -> Result<Vec<Key>, Failure> {
    let none = format!("at least 1 input key is needed for '{}' command", args.name());
    args.counted_keys(NOT_AN_INTEGER, Failure::from(none), SYNTAX_ERROR)
}

/// Which members are wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum How {
    Any,
    All,
    First,
}

#[derive(Debug)]
struct Asked {
    how: How,
    /// Each with its weight.
    keys: Vec<(Key, f64)>,
    /// How two scores are aggregated.
    combine: fn(f64, f64) -> f64,
    with_scores: bool,
}

impl Asked {
    fn of(keys: Vec<Key>, how: How) -> Self {
        let keys = keys.into_iter().map(|key| (key, 1.0)).collect();
        Self { how, keys, combine: |a, b| a + b, with_scores: false }
    }

    fn parse(args: &mut Args<'_>, how: How, stores: bool) -> Result<Self, Failure> {
        let mut asked = Self::of(keys(args)?, how);
        while let Some(option) = args.option() {
            match option.as_str() {
                "WITHSCORES" if !stores => asked.with_scores = true,
                "WEIGHTS" if how != How::First && asked.keys.len() <= args.left() => {
                    for (_, weight) in &mut asked.keys {
                        let parsed = float(args.bytes()?);
                        *weight = parsed.map_err(|_no_number| "weight value is not a float")?;
                    }
                }
                "AGGREGATE" if how != How::First => {
                    asked.combine = match args.option().as_deref() {
                        Some("SUM") => |a, b| a + b,
                        Some("MIN") => f64::min,
                        Some("MAX") => f64::max,
                        _ => return Err(SYNTAX_ERROR),
                    }
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(asked)
    }

    /// Returns the members that are wanted, with their scores.
    fn scores<'a>(
        &self,
        get: impl Fn(&Key) -> Option<&'a Stored>,
        mut visits: VisitBudget<'_>,
    ) -> Result<BTreeMap<&'a [u8], f64>, Failure> {
        let sources = self.keys.iter().map(|(key, weight)| Source::of(get(key), *weight));
        let sources = sources.collect::<Result<Vec<_>, _>>()?;
        let combined = |a: f64, b: f64| number((self.combine)(a, b));
        let mut members = BTreeMap::new();
        if self.how == How::Any {
            visits.take(sources.iter().map(Source::len).sum())?;
            for (member, score) in sources.iter().flat_map(Source::members) {
                let before = members.get(member).copied();
                members.insert(member, before.map_or(score, |before| combined(before, score)));
            }
            return Ok(members);
        }
        let first = match self.how {
            How::All => (0..sources.len()).min_by_key(|at| sources[*at].len()).unwrap_or(0),
            How::Any | How::First => 0,
        };
        visits.take(sources[first].len().saturating_mul(sources.len()))?;
        let others = || sources.iter().enumerate().filter(|(at, _)| *at != first);
        for (member, score) in sources[first].members() {
            let mut scores = others().map(|(_, source)| source.score(member));
            let score = match self.how {
                How::First => scores.all(|other| other.is_none()).then_some(score),
                How::Any | How::All => {
                    scores.try_fold(score, |sum, score| Some(combined(sum, score?)))
                }
            };
            members.extend(score.map(|score| (member, score)));
        }
        Ok(members)
    }

    fn combined<'a>(
        &self,
        get: impl Fn(&Key) -> Option<&'a Stored>,
        visits: VisitBudget<'_>,
    ) -> Result<SortedSet, Failure> {
        let mut set = SortedSet::default();
        for (member, score) in self.scores(get, visits)? {
            set.set(member, score);
        }
        Ok(set)
    }
}

/// An input set with its weight. A missing one is empty.
struct Source<'a> {
    members: Option<&'a Map>,
    has_scores: bool,
    weight: f64,
}

impl<'a> Source<'a> {
    fn of(stored: Option<&'a Stored>, weight: f64) -> Result<Self, Failure> {
        let (members, has_scores) = match stored {
            None => (None, false),
            Some(stored) => match (SortedSet::of(stored), Set::of(stored)) {
                (Some(set), _) => (Some(set.by_name()), true),
                (None, Some(set)) => (Some(&**set), false),
                (None, None) => return Err(WRONG_TYPE),
            },
        };
        Ok(Self { members, has_scores, weight })
    }

    fn len(&self) -> usize {
        self.members.map_or(0, Map::len)
    }

    fn members(&self) -> impl Iterator<Item = (&'a [u8], f64)> {
        let pairs = self.members.into_iter().flat_map(Map::iter);
        pairs.map(|pair| (pair.name.bytes(), self.weighted(pair.value.bytes())))
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        Some(self.weighted(self.members?.get(member)?.bytes()))
    }

    fn weighted(&self, score: &[u8]) -> f64 {
        number(self.weight * if self.has_scores { score_of(score) } else { 1.0 })
    }
}

/// NaN, such as the sum of opposite infinities, counts as 0.
fn number(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

fn read(args: &mut Args<'_>, how: How) -> Result<Read, Failure> {
    let asked = Asked::parse(args, how, false)?;
    Ok(Box::new(move |view| {
        let set = asked.combined(|key| view.get(key), view.visits())?;
        list(set.range(0..set.len()), asked.with_scores, view.room())
    }))
}

fn store(args: &mut Args<'_>, how: How) -> Result<Write, Failure> {
    let destination = args.key()?;
    let asked = Asked::parse(args, how, true)?;
    Ok(Box::new(move |edit| {
        let set = asked.combined(|key| edit.get(key), edit.visits())?;
        let count = set.len();
        edit.put_content(&destination, Content::Collection(set.into()), None);
        Ok(Output::count(count))
    }))
}
