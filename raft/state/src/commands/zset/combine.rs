//! Union, intersection and difference of sorted sets. A plain set counts as having scores of 1.

use std::borrow::Cow;
use std::collections::BTreeMap;

use steadfast_codec::types::{Key, ReleaseVersion};

use super::members_reply;
use crate::commands::args::{NOT_AN_INTEGER, RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::number::parse_float;
use crate::commands::set::combine::{count_common_members, parse_limit};
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult, WriteCommandResult};
use crate::context::ItemVisitBudget;
use crate::entry::call::RedisReply;
use crate::failure::{Failure, WRONG_TYPE};
use crate::keyspace::stored::{FromStoredValue, StoredKeyValue};
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::collection::KeyContent;
use crate::values::map::FieldMap;
use crate::values::set::Set;
use crate::values::zset::{SortedSet, decode_score};

pub(crate) const ZUNION: CommandSpec = CommandSpec {
    name: "ZUNION",
    synopsis: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX|COUNT] [WITHSCORES]",
    summary: "Returns the union of sorted sets, summing scores by default.",
    category: AclCategory::SortedSet,
    keys: KeySpec::COUNTED,
    cost: CommandCost::KEYS.with_long_search_flag(),
    handler: CommandHandler::Read(|args| parse_combine(args, SetOperator::Union)),
};

pub(crate) const ZINTER: CommandSpec = CommandSpec {
    name: "ZINTER",
    summary: "Returns the intersection of sorted sets, summing scores by default.",
    handler: CommandHandler::Read(|args| parse_combine(args, SetOperator::Intersection)),
    ..ZUNION
};

pub(crate) const ZDIFF: CommandSpec = CommandSpec {
    name: "ZDIFF",
    synopsis: "numkeys key [key ...] [WITHSCORES]",
    summary: "Returns the difference between the first sorted set and the others.",
    category: AclCategory::SortedSet,
    keys: KeySpec::COUNTED,
    cost: CommandCost::KEYS.with_long_search_flag(),
    handler: CommandHandler::Read(|args| parse_combine(args, SetOperator::Difference)),
};

pub(crate) const ZUNIONSTORE: CommandSpec = CommandSpec {
    name: "ZUNIONSTORE",
    synopsis: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE SUM|MIN|MAX|COUNT]",
    summary: "Stores the result of ZUNION and returns its size.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST_AND_COUNTED,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Copy(|args| parse_combine_store(args, SetOperator::Union)),
};

pub(crate) const ZINTERSTORE: CommandSpec = CommandSpec {
    name: "ZINTERSTORE",
    summary: "Stores the result of ZINTER and returns its size.",
    handler: CommandHandler::Copy(|args| parse_combine_store(args, SetOperator::Intersection)),
    ..ZUNIONSTORE
};

pub(crate) const ZDIFFSTORE: CommandSpec = CommandSpec {
    name: "ZDIFFSTORE",
    synopsis: "destination numkeys key [key ...]",
    summary: "Stores the result of ZDIFF and returns its size.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST_AND_COUNTED,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Copy(|args| parse_combine_store(args, SetOperator::Difference)),
};

pub(crate) const ZINTERCARD: CommandSpec = CommandSpec {
    name: "ZINTERCARD",
    synopsis: "numkeys key [key ...] [LIMIT limit]",
    summary: "Returns the size of the intersection of sorted sets, up to a limit.",
    category: AclCategory::SortedSet,
    keys: KeySpec::COUNTED,
    cost: CommandCost::KEYS.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let (keys, limit) = (parse_numkeys_and_keys(args)?, parse_limit(args)?);
        let asked = ZsetCombineArgs::with_defaults(keys, SetOperator::Intersection);
        args.read(|view| {
            let sources = asked.sources(|key| view.get(key))?;
            let sets: Vec<_> = sources.iter().map(|source| source.members.as_deref()).collect();
            count_common_members(&sets, limit, view)
        })
    }),
};

fn parse_numkeys_and_keys(args: &mut RedisArgParser<'_>) -> Result<Vec<Key>, Failure> {
    let none = format!("at least 1 input key is needed for '{}' command", args.command_name());
    args.next_counted_keys(NOT_AN_INTEGER, Failure::from(none), SYNTAX_ERROR)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SetOperator {
    Union,
    Intersection,
    Difference,
}

#[derive(Debug)]
struct ZsetCombineArgs {
    operator: SetOperator,
    /// The input keys, each with its weight.
    keys: Vec<(Key, f64)>,
    aggregate: fn(f64, f64) -> f64,
    /// Whether every score counts as 1.
    counts: bool,
    with_scores: bool,
}

impl ZsetCombineArgs {
    fn with_defaults(keys: Vec<Key>, operator: SetOperator) -> Self {
        let keys = keys.into_iter().map(|key| (key, 1.0)).collect();
        Self { operator, keys, aggregate: |a, b| a + b, counts: false, with_scores: false }
    }

    fn parse(args: &mut RedisArgParser<'_>, how: SetOperator, stores: bool) -> Result<Self, Failure> {
        let mut asked = Self::with_defaults(parse_numkeys_and_keys(args)?, how);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "WITHSCORES" if !stores => asked.with_scores = true,
                "WEIGHTS" if how != SetOperator::Difference && asked.keys.len() <= args.remaining() => {
                    for (_, weight) in &mut asked.keys {
                        let parsed = parse_float(args.next_bytes()?);
                        *weight = parsed.map_err(|_no_number| "weight value is not a float")?;
                    }
                }
                "AGGREGATE" if how != SetOperator::Difference => {
                    let name = args.next_word_uppercased();
                    asked.counts = name.as_deref() == Some("COUNT");
                    asked.aggregate = match name.as_deref() {
                        Some("SUM" | "COUNT") => |a, b| a + b,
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

    fn sources<'a>(&self, get: impl Fn(&Key) -> Option<&'a StoredKeyValue>) -> Result<Vec<WeightedSet<'a>>, Failure> {
        self.keys.iter().map(|(key, weight)| WeightedSet::from_stored(get(key), *weight, self.counts)).collect()
    }

    fn combined_scores<'a>(
        &self,
        sources: &'a [WeightedSet<'_>],
        mut visits: ItemVisitBudget<'_>,
    ) -> Result<BTreeMap<&'a [u8], f64>, Failure> {
        let combined = |a: f64, b: f64| nan_to_zero((self.aggregate)(a, b));
        let mut members = BTreeMap::new();
        if self.operator == SetOperator::Union {
            visits.charge(sources.iter().map(WeightedSet::len).sum())?;
            for (member, score) in sources.iter().flat_map(WeightedSet::members) {
                let before = members.get(member).copied();
                members.insert(member, before.map_or(score, |before| combined(before, score)));
            }
            return Ok(members);
        }
        let first = match self.operator {
            SetOperator::Intersection => (0..sources.len()).min_by_key(|at| sources[*at].len()).unwrap_or(0),
            SetOperator::Union | SetOperator::Difference => 0,
        };
        visits.charge(sources[first].len().saturating_mul(sources.len()))?;
        let others = || sources.iter().enumerate().filter(|(at, _)| *at != first);
        for (member, score) in sources[first].members() {
            let mut scores = others().map(|(_, source)| source.score(member));
            let score = match self.operator {
                SetOperator::Difference => scores.all(|other| other.is_none()).then_some(score),
                SetOperator::Union | SetOperator::Intersection => {
                    scores.try_fold(score, |sum, score| Some(combined(sum, score?)))
                }
            };
            members.extend(score.map(|score| (member, score)));
        }
        Ok(members)
    }

    fn to_sorted_set<'a>(
        &self,
        get: impl Fn(&Key) -> Option<&'a StoredKeyValue>,
        visits: ItemVisitBudget<'_>,
        release: ReleaseVersion,
    ) -> Result<SortedSet, Failure> {
        let (mut set, mut sources) = (SortedSet::default(), self.sources(get)?);
        // A sum of fractions depends on its order, and Redis begins with the smallest set.
        if self.operator != SetOperator::Difference && Rule::ScoresSumFromSmallestSet.holds_in(release) {
            sources.sort_by_key(WeightedSet::len);
        }
        for (member, score) in self.combined_scores(&sources, visits)? {
            set.set(member, score);
        }
        Ok(set)
    }
}

/// An input set with its weight. A missing one is empty.
struct WeightedSet<'a> {
    members: Option<Cow<'a, FieldMap>>,
    has_scores: bool,
    weight: f64,
}

impl<'a> WeightedSet<'a> {
    fn from_stored(stored: Option<&'a StoredKeyValue>, weight: f64, counts: bool) -> Result<Self, Failure> {
        let (members, has_scores) = match stored {
            None => (None, false),
            Some(stored) => match SortedSet::from_stored(stored) {
                Some(set) => (Some(SortedSet::members_of(set)), !counts),
                None => (Some(Set::members_of(Set::from_stored(stored).ok_or(WRONG_TYPE)?)), false),
            },
        };
        Ok(Self { members, has_scores, weight })
    }

    fn len(&self) -> usize {
        self.members.as_deref().map_or(0, FieldMap::len)
    }

    fn members(&self) -> impl Iterator<Item = (&[u8], f64)> {
        let pairs = self.members.as_deref().into_iter().flat_map(FieldMap::iter);
        pairs.map(|pair| (pair.name.bytes(), self.weighted_score(pair.value.bytes())))
    }

    fn score(&self, member: &[u8]) -> Option<f64> {
        Some(self.weighted_score(self.members.as_ref()?.get(member)?.bytes()))
    }

    fn weighted_score(&self, score: &[u8]) -> f64 {
        nan_to_zero(self.weight * if self.has_scores { decode_score(score) } else { 1.0 })
    }
}

/// NaN, such as the sum of opposite infinities, counts as 0.
fn nan_to_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

fn parse_combine(args: &mut RedisArgParser<'_>, how: SetOperator) -> ReadCommandResult {
    let asked = ZsetCombineArgs::parse(args, how, false)?;
    args.read(|view| {
        let set = asked.to_sorted_set(|key| view.get(key), view.visit_budget(), view.release())?;
        members_reply(set.range(0..set.len()), asked.with_scores, view.reply_budget())
    })
}

fn parse_combine_store(args: &mut RedisArgParser<'_>, how: SetOperator) -> WriteCommandResult {
    let destination = args.next_key()?;
    let asked = ZsetCombineArgs::parse(args, how, true)?;
    args.write(|edit| {
        let set = asked.to_sorted_set(|key| edit.read(key), edit.visit_budget(), edit.release())?;
        let count = set.len();
        edit.replace_content(&destination, KeyContent::Collection(set.into()), None);
        Ok(RedisReply::from_count(count))
    })
}
