//! Ranges of sorted sets: by rank, by score, by name.

use std::ops::Range;

use super::bound::{self, LexBound, RangeBound};
use super::members_reply;
use crate::commands::args::{NOT_AN_INTEGER, RedisArgParser, SYNTAX_ERROR, parse_integer, resolve_index_range};
use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, ReadCommandResult, WriteCommandResult};
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::collection::KeyContent;
use crate::values::range::ItemForm;
use crate::values::zset::SortedSet;

pub(crate) const ZRANGE: CommandSpec = CommandSpec {
    name: "ZRANGE",
    synopsis: "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
    summary: "Returns sorted set members in a rank, score or lexicographical range.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_zrange(args, ZrangeSyntax::Any)),
};

pub(crate) const ZRANGESTORE: CommandSpec = CommandSpec {
    name: "ZRANGESTORE",
    synopsis: "destination source start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
    summary: "Stores the result of ZRANGE and returns its size.",
    category: AclCategory::SortedSet,
    keys: KeySpec::TWO,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Copy(|args| {
        let (destination, source) = (args.next_key()?, args.next_key()?);
        let range = ZrangeArgs::parse(args, ZrangeSyntax::Any)?;
        if range.with_scores {
            return Err(SYNTAX_ERROR);
        }
        args.write(|edit| {
            let mut copy = SortedSet::default();
            if let Some(set) = edit.read_typed::<SortedSet>(&source)? {
                let ranks = range.selected_ranks(&set);
                edit.visit_budget().charge(ranks.len())?;
                for it in set.range(ranks) {
                    copy.set(it.member.bytes(), it.score);
                }
            }
            let count = copy.len();
            edit.replace_content(&destination, KeyContent::Collection(copy.into()), None);
            Ok(RedisReply::from_count(count))
        })
    }),
};

pub(crate) const ZREVRANGE: CommandSpec = CommandSpec {
    name: "ZREVRANGE",
    synopsis: "key start stop [WITHSCORES]",
    summary: "Returns sorted set members in a rank range, in reverse order.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_zrange(args, ZrangeSyntax::Ranks)),
};

pub(crate) const ZRANGEBYSCORE: CommandSpec = CommandSpec {
    name: "ZRANGEBYSCORE",
    synopsis: "key min max [WITHSCORES] [LIMIT offset count]",
    summary: "Returns sorted set members in a score range; ( excludes a score.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_zrange(args, ZrangeSyntax::Scores { reversed: false })),
};

pub(crate) const ZREVRANGEBYSCORE: CommandSpec = CommandSpec {
    name: "ZREVRANGEBYSCORE",
    synopsis: "key max min [WITHSCORES] [LIMIT offset count]",
    summary: "Like ZRANGEBYSCORE, in reverse order.",
    handler: CommandHandler::Read(|args| parse_zrange(args, ZrangeSyntax::Scores { reversed: true })),
    ..ZRANGEBYSCORE
};

pub(crate) const ZRANGEBYLEX: CommandSpec = CommandSpec {
    name: "ZRANGEBYLEX",
    synopsis: "key min max [LIMIT offset count]",
    summary: "Returns equal-score members in a lexicographical range. - and + are unbounded, [a is inclusive and (a exclusive.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_zrange(args, ZrangeSyntax::Lex { reversed: false })),
};

pub(crate) const ZREVRANGEBYLEX: CommandSpec = CommandSpec {
    name: "ZREVRANGEBYLEX",
    synopsis: "key max min [LIMIT offset count]",
    summary: "Like ZRANGEBYLEX, in reverse order.",
    handler: CommandHandler::Read(|args| parse_zrange(args, ZrangeSyntax::Lex { reversed: true })),
    ..ZRANGEBYLEX
};

pub(crate) const ZCOUNT: CommandSpec = CommandSpec {
    name: "ZCOUNT",
    synopsis: "key min max",
    summary: "Counts the sorted set members in a score range.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| parse_zcount(args, ZrangeSyntax::Scores { reversed: false })),
};

pub(crate) const ZLEXCOUNT: CommandSpec = CommandSpec {
    name: "ZLEXCOUNT",
    summary: "Counts the members in a lexicographical range.",
    handler: CommandHandler::Read(|args| parse_zcount(args, ZrangeSyntax::Lex { reversed: false })),
    ..ZCOUNT
};

pub(crate) const ZREMRANGEBYRANK: CommandSpec = CommandSpec {
    name: "ZREMRANGEBYRANK",
    synopsis: "key start stop",
    summary: "Removes the members in a rank range and returns the number removed.",
    category: AclCategory::SortedSet,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Write(|args| parse_zremrange(args, ZrangeSyntax::Any)),
};

pub(crate) const ZREMRANGEBYSCORE: CommandSpec = CommandSpec {
    name: "ZREMRANGEBYSCORE",
    summary: "Removes the members in a score range and returns the number removed.",
    cost: CommandCost::KEYS.short_reply(),
    handler: CommandHandler::Write(|args| parse_zremrange(args, ZrangeSyntax::Scores { reversed: false })),
    ..ZCOUNT
};

pub(crate) const ZREMRANGEBYLEX: CommandSpec = CommandSpec {
    name: "ZREMRANGEBYLEX",
    summary: "Removes the members in a lexicographical range and returns the number removed.",
    handler: CommandHandler::Write(|args| parse_zremrange(args, ZrangeSyntax::Lex { reversed: false })),
    ..ZCOUNT
};

/// How a command names a range.
#[derive(Clone, Copy, Debug)]
enum ZrangeSyntax {
    /// By ranks, unless its options say otherwise.
    Any,
    /// By ranks in reverse.
    Ranks,
    Scores {
        reversed: bool,
    },
    Lex {
        reversed: bool,
    },
}

/// The bounds of a range, lower first except for ranks.
#[derive(Debug)]
enum ZrangeBounds {
    Ranks(i64, i64),
    Scores(RangeBound<f64>, RangeBound<f64>),
    Lex(LexBound, LexBound),
}

#[derive(Debug)]
struct ZrangeArgs {
    bounds: ZrangeBounds,
    reversed: bool,
    /// The offset and count of the `LIMIT` option.
    limit: Option<(i64, i64)>,
    with_scores: bool,
}

impl ZrangeArgs {
    fn parse_without_options(args: &mut RedisArgParser<'_>, form: ZrangeSyntax) -> Result<Self, Failure> {
        if args.remaining() == 2 { Self::parse(args, form) } else { Err(args.arity_error()) }
    }

    fn parse(args: &mut RedisArgParser<'_>, mut form: ZrangeSyntax) -> Result<Self, Failure> {
        let (first, second) = (args.next_bytes()?, args.next_bytes()?);
        let is_any = matches!(form, ZrangeSyntax::Any);
        let (mut limit, mut with_scores, mut reversed) = (None, false, false);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "WITHSCORES" => with_scores = true,
                "LIMIT" if 1 < args.remaining() => limit = Some((args.next_integer()?, args.next_integer()?)),
                "REV" if is_any => reversed = true,
                "BYSCORE" if is_any => form = ZrangeSyntax::Scores { reversed },
                "BYLEX" if is_any => form = ZrangeSyntax::Lex { reversed },
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let reversed = reversed
            || matches!(
                form,
                ZrangeSyntax::Ranks | ZrangeSyntax::Scores { reversed: true } | ZrangeSyntax::Lex { reversed: true }
            );
        if limit.is_some() && matches!(form, ZrangeSyntax::Any | ZrangeSyntax::Ranks) {
            return Err(Failure::invalid_argument(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && matches!(form, ZrangeSyntax::Lex { .. }) {
            return Err(Failure::invalid_argument("syntax error, WITHSCORES not supported in combination with BYLEX"));
        }
        let (min, max) = if reversed { (second, first) } else { (first, second) };
        let bounds = match form {
            ZrangeSyntax::Any | ZrangeSyntax::Ranks => {
                let rank = |arg| parse_integer(arg).ok_or(NOT_AN_INTEGER);
                ZrangeBounds::Ranks(rank(first)?, rank(second)?)
            }
            ZrangeSyntax::Scores { .. } => {
                ZrangeBounds::Scores(bound::parse_score_bound(min)?, bound::parse_score_bound(max)?)
            }
            ZrangeSyntax::Lex { .. } => ZrangeBounds::Lex(bound::parse_lex_bound(min)?, bound::parse_lex_bound(max)?),
        };
        Ok(Self { bounds, reversed, limit, with_scores })
    }

    fn selected_ranks(&self, set: &SortedSet) -> Range<usize> {
        let Range { start, end } = match &self.bounds {
            ZrangeBounds::Ranks(first, last) => {
                let Range { start, end } = resolve_index_range(*first, *last, set.len());
                if self.reversed { set.len() - end..set.len() - start } else { start..end }
            }
            ZrangeBounds::Scores(min, max) => set.ranks_by_score(min, max),
            ZrangeBounds::Lex(min, max) => set.ranks_by_lex(min, max),
        };
        let Some((passed_over, count)) = self.limit else { return start..end };
        // Negative means unlimited.
        let all = |number: i64| usize::try_from(number).unwrap_or(usize::MAX);
        let passed_over = all(passed_over).min(end - start);
        let count = all(count).min(end - start - passed_over);
        if self.reversed {
            end - passed_over - count..end - passed_over
        } else {
            start + passed_over..start + passed_over + count
        }
    }
}

fn parse_zrange(args: &mut RedisArgParser<'_>, form: ZrangeSyntax) -> ReadCommandResult {
    let key = args.next_key()?;
    let asked = ZrangeArgs::parse(args, form)?;
    args.read(|view| {
        let set = view.get_typed::<SortedSet>(&key)?;
        let set = set.as_deref();
        let ranks = set.map_or(0..0, |set| asked.selected_ranks(set));
        let form = if asked.with_scores { ItemForm::MemberAndScore } else { ItemForm::Member };
        let set = set.filter(|_| !view.defer_items(&key, ranks.clone(), asked.reversed, form));
        let members = set.into_iter().flat_map(|set| set.range(ranks.clone()));
        if !asked.reversed {
            return members_reply(members, asked.with_scores, view.reply_budget());
        }
        let mut output = members_reply(members, asked.with_scores, view.reply_budget())?;
        if let RedisReply::Pairs(pairs) = &mut output {
            pairs.reverse();
        } else if let RedisReply::List(members) = &mut output {
            members.reverse();
        }
        Ok(output)
    })
}

fn parse_zcount(args: &mut RedisArgParser<'_>, form: ZrangeSyntax) -> ReadCommandResult {
    let key = args.next_key()?;
    let asked = ZrangeArgs::parse_without_options(args, form)?;
    args.read(|view| {
        let set = view.get_typed::<SortedSet>(&key)?;
        Ok(RedisReply::from_count(set.map_or(0, |set| asked.selected_ranks(&set).len())))
    })
}

fn parse_zremrange(args: &mut RedisArgParser<'_>, form: ZrangeSyntax) -> WriteCommandResult {
    let key = args.next_key()?;
    let asked = ZrangeArgs::parse_without_options(args, form)?;
    args.write(|edit| {
        let (mut visits, is_limited) = (edit.visit_budget(), !edit.follows(Rule::UnlimitedRangeRemoval));
        let removed = edit.update_collection(&key, |set: &mut SortedSet| {
            let ranks = asked.selected_ranks(set);
            if is_limited {
                visits.charge(ranks.len())?;
            }
            let count = ranks.len();
            set.remove_ranks(ranks);
            Ok(count)
        });
        Ok(RedisReply::from_count(removed?))
    })
}
