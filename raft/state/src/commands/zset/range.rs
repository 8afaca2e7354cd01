//! Ranges of sorted sets: by rank, by score, by name.

use std::ops::Range;

use steadfast_codec::types::Release;

use super::bound::{self, Bound, Name};
use super::list;
use crate::commands::args::{Args, NOT_AN_INTEGER, SYNTAX_ERROR, integer, positions};
use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Read, Run, Write};
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::permissions::Category;
use crate::values::collection::Content;
use crate::values::zset::SortedSet;

pub(crate) const ZRANGE: Operation = Operation {
    name: "ZRANGE",
    words: "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
    summary: "Returns sorted set members in a rank, score or lexicographical range.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| read(args, Form::Any)),
};

pub(crate) const ZRANGESTORE: Operation = Operation {
    name: "ZRANGESTORE",
    words: "destination source start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
    summary: "Stores the result of ZRANGE and returns its size.",
    category: Category::SortedSet,
    keys: Keys::TWO,
    cost: Cost::KEYS,
    run: Run::Copy(|args| {
        let (destination, source) = (args.key()?, args.key()?);
        let range = Asked::parse(args, Form::Any)?;
        if range.with_scores {
            return Err(SYNTAX_ERROR);
        }
        Ok(Box::new(move |edit| {
            let mut copy = SortedSet::default();
            if let Some(set) = edit.find::<SortedSet>(&source)? {
                let ranks = range.ranks(set);
                edit.visits().take(ranks.len())?;
                for it in set.range(ranks) {
                    copy.set(it.member.bytes(), it.score);
                }
            }
            let count = copy.len();
            edit.put_content(&destination, Content::Collection(copy.into()), None);
            Ok(Output::count(count))
        }))
    }),
};

pub(crate) const ZREVRANGE: Operation = Operation {
    name: "ZREVRANGE",
    words: "key start stop [WITHSCORES]",
    summary: "Returns sorted set members in a rank range, in reverse order.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| read(args, Form::Ranks)),
};

pub(crate) const ZRANGEBYSCORE: Operation = Operation {
    name: "ZRANGEBYSCORE",
    words: "key min max [WITHSCORES] [LIMIT offset count]",
    summary: "Returns sorted set members in a score range; ( excludes a score.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| read(args, Form::Scores { reversed: false })),
};

pub(crate) const ZREVRANGEBYSCORE: Operation = Operation {
    name: "ZREVRANGEBYSCORE",
    words: "key max min [WITHSCORES] [LIMIT offset count]",
    summary: "Like ZRANGEBYSCORE, in reverse order.",
    run: Run::Read(|args| read(args, Form::Scores { reversed: true })),
    ..ZRANGEBYSCORE
};

pub(crate) const ZRANGEBYLEX: Operation = Operation {
    name: "ZRANGEBYLEX",
    words: "key min max [LIMIT offset count]",
    summary: "Returns equal-score members in a lexicographical range. - and + are unbounded, [a is inclusive and (a exclusive.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| read(args, Form::Names { reversed: false })),
};

pub(crate) const ZREVRANGEBYLEX: Operation = Operation {
    name: "ZREVRANGEBYLEX",
    words: "key max min [LIMIT offset count]",
    summary: "Like ZRANGEBYLEX, in reverse order.",
    run: Run::Read(|args| read(args, Form::Names { reversed: true })),
    ..ZRANGEBYLEX
};

pub(crate) const ZCOUNT: Operation = Operation {
    name: "ZCOUNT",
    words: "key min max",
    summary: "Counts the sorted set members in a score range.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| count(args, Form::Scores { reversed: false })),
};

pub(crate) const ZLEXCOUNT: Operation = Operation {
    name: "ZLEXCOUNT",
    summary: "Counts the members in a lexicographical range.",
    run: Run::Read(|args| count(args, Form::Names { reversed: false })),
    ..ZCOUNT
};

pub(crate) const ZREMRANGEBYRANK: Operation = Operation {
    name: "ZREMRANGEBYRANK",
    words: "key start stop",
    summary: "Removes the members in a rank range and returns the number removed.",
    category: Category::SortedSet,
    keys: Keys::FIRST,
    cost: Cost::KEYS.short_reply(),
    run: Run::Write(|args| remove(args, Form::Any)),
};

pub(crate) const ZREMRANGEBYSCORE: Operation = Operation {
    name: "ZREMRANGEBYSCORE",
    summary: "Removes the members in a score range and returns the number removed.",
    cost: Cost::KEYS.short_reply(),
    run: Run::Write(|args| remove(args, Form::Scores { reversed: false })),
    ..ZCOUNT
};

pub(crate) const ZREMRANGEBYLEX: Operation = Operation {
    name: "ZREMRANGEBYLEX",
    summary: "Removes the members in a lexicographical range and returns the number removed.",
    run: Run::Write(|args| remove(args, Form::Names { reversed: false })),
    ..ZCOUNT
};

/// How a command names a range.
#[derive(Clone, Copy, Debug)]
enum Form {
    /// By ranks, unless its options say otherwise.
    Any,
    /// By ranks in reverse.
    Ranks,
    Scores {
        reversed: bool,
    },
    Names {
        reversed: bool,
    },
}

/// The bounds of a range, lower first except for ranks.
#[derive(Debug)]
enum Ends {
    Ranks(i64, i64),
    Scores(Bound<f64>, Bound<f64>),
    Names(Name, Name),
}

#[derive(Debug)]
struct Asked {
    ends: Ends,
    reversed: bool,
    /// Offset and count.
    limit: Option<(i64, i64)>,
    with_scores: bool,
}

impl Asked {
    /// Takes a range without options.
    fn plain(args: &mut Args<'_>, form: Form) -> Result<Self, Failure> {
        if args.left() == 2 { Self::parse(args, form) } else { Err(args.wrong_number()) }
    }

    fn parse(args: &mut Args<'_>, mut form: Form) -> Result<Self, Failure> {
        let (first, second) = (args.bytes()?, args.bytes()?);
        let is_any = matches!(form, Form::Any);
        let (mut limit, mut with_scores, mut reversed) = (None, false, false);
        while let Some(option) = args.option() {
            match option.as_str() {
                "WITHSCORES" => with_scores = true,
                "LIMIT" if 1 < args.left() => limit = Some((args.integer()?, args.integer()?)),
                "REV" if is_any => reversed = true,
                "BYSCORE" if is_any => form = Form::Scores { reversed },
                "BYLEX" if is_any => form = Form::Names { reversed },
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let reversed = reversed
            || matches!(
                form,
                Form::Ranks | Form::Scores { reversed: true } | Form::Names { reversed: true }
            );
        if limit.is_some() && matches!(form, Form::Any | Form::Ranks) {
            return Err(Failure::invalid(
                "syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && matches!(form, Form::Names { .. }) {
            return Err(Failure::invalid(
                "syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (min, max) = if reversed { (second, first) } else { (first, second) };
        let ends = match form {
            Form::Any | Form::Ranks => {
                let rank = |word| integer(word).ok_or(NOT_AN_INTEGER);
                Ends::Ranks(rank(first)?, rank(second)?)
            }
            Form::Scores { .. } => Ends::Scores(bound::score(min)?, bound::score(max)?),
            Form::Names { .. } => Ends::Names(bound::name(min)?, bound::name(max)?),
        };
        Ok(Self { ends, reversed, limit, with_scores })
    }

    /// Returns the ranks of the members that are asked for.
    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let Range { start, end } = match &self.ends {
            Ends::Ranks(first, last) => {
                let Range { start, end } = positions(*first, *last, set.len());
                if self.reversed { set.len() - end..set.len() - start } else { start..end }
            }
            Ends::Scores(min, max) => set.within_scores(min, max),
            Ends::Names(min, max) => set.within_names(min, max),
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

fn read(args: &mut Args<'_>, form: Form) -> Result<Read, Failure> {
    let key = args.key()?;
    let asked = Asked::parse(args, form)?;
    Ok(Box::new(move |view| {
        let set = view.find::<SortedSet>(&key)?;
        let members = set.into_iter().flat_map(|set| set.range(asked.ranks(set)));
        if !asked.reversed {
            return list(members, asked.with_scores, view.room());
        }
        let mut output = list(members, asked.with_scores, view.room())?;
        if let Output::Pairs(pairs) = &mut output {
            pairs.reverse();
        } else if let Output::List(members) = &mut output {
            members.reverse();
        }
        Ok(output)
    }))
}

fn count(args: &mut Args<'_>, form: Form) -> Result<Read, Failure> {
    let key = args.key()?;
    let asked = Asked::plain(args, form)?;
    Ok(Box::new(move |view| {
        let set = view.find::<SortedSet>(&key)?;
        Ok(Output::count(set.map_or(0, |set| asked.ranks(set).len())))
    }))
}

fn remove(args: &mut Args<'_>, form: Form) -> Result<Write, Failure> {
    let key = args.key()?;
    let asked = Asked::plain(args, form)?;
    Ok(Box::new(move |edit| {
        let (mut visits, is_limited) = (edit.visits(), edit.release() < Release::V0_3);
        let removed = edit.update(&key, |set: &mut SortedSet| {
            let ranks = asked.ranks(set);
            if is_limited {
                visits.take(ranks.len())?;
            }
            let count = ranks.len();
            set.remove_ranks(ranks);
            Ok(count)
        });
        Ok(Output::count(removed?))
    }))
}
