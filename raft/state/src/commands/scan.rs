//! Shared by hashes, sets and sorted sets: incremental scans of a changing collection (`HSCAN` and similar), and
//! random picks (`HRANDFIELD` and similar).

use bytes::Bytes;
use steadfast_codec::types::Key;

use super::Read;
use super::args::{Args, SYNTAX_ERROR, cursor};
use super::hash::Seen;
use super::pattern::matches;
use crate::context::VisitBudget;
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::View;
use crate::values::map::{Map, Pair};

/// The arguments of all these commands.
pub const WORDS: &str = "key cursor [MATCH pattern] [COUNT count]";

#[derive(Debug)]
struct Asked {
    key: Key,
    cursor: u64,
    pattern: Option<Bytes>,
    count: usize,
}

impl Asked {
    fn parse(args: &mut Args<'_>) -> Result<Self, Failure> {
        let (key, cursor) = (args.key()?, cursor(args.bytes()?)?);
        let (mut pattern, mut count) = (None, 10);
        while let Some(option) = args.option() {
            match option.as_str() {
                "MATCH" if 0 < args.left() => pattern = Some(args.bytes()?.clone()),
                "COUNT" if 0 < args.left() => count = args.integer()?,
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let count = usize::try_from(count).ok().filter(|count| 0 < *count).ok_or(SYNTAX_ERROR)?;
        Ok(Self { key, cursor, pattern, count })
    }
}

/// Finds the names of a collection.
type Find = for<'a> fn(&'a View<'_>, &Key) -> Result<Option<Names<'a>>, Failure>;

/// The names of a collection.
#[derive(Clone, Copy, Debug)]
pub enum Names<'a> {
    /// Of a set, or a sorted one.
    Members(&'a Map),
    /// Of a hash, whose fields may have expired.
    Fields(Seen<'a>),
}

impl<'a> Names<'a> {
    fn stored(self) -> &'a Map {
        match self {
            Self::Members(map) => map,
            Self::Fields(fields) => fields.stored(),
        }
    }

    fn has(self, name: &[u8]) -> bool {
        match self {
            Self::Members(_) => true,
            Self::Fields(fields) => fields.has(name),
        }
    }

    /// Returns the live entries, if some stored ones have expired.
    fn left(self, mut visits: VisitBudget<'_>) -> Result<Option<Vec<Pair<'a>>>, Failure> {
        let Self::Fields(fields) = self else { return Ok(None) };
        if fields.count() == fields.stored().len() {
            return Ok(None);
        }
        visits.take(fields.stored().len())?;
        Ok(Some(fields.iter().collect()))
    }
}

/// Returns a part of a collection, each name with what `value` makes of its value.
pub fn scan(
    args: &mut Args<'_>,
    find: Find,
    value: fn(Pair<'_>) -> Option<Output>,
) -> Result<Read, Failure> {
    let Asked { key, cursor, pattern, count } = Asked::parse(args)?;
    Ok(Box::new(move |view| {
        // A name may be as long as a value, and come with one.
        let bytes = view.room().bytes() / 2;
        let found = find(view, &key)?;
        let part = found.map(|names| names.stored().scan(cursor, count, bytes));
        let (page, next) = part.unwrap_or_default();
        let is_wanted = |pair: &Pair<'_>| {
            let name = pair.name.bytes();
            found.is_some_and(|names| names.has(name))
                && pattern.as_ref().is_none_or(|pattern| matches(pattern, name))
        };
        let shown = |pair: Pair<'_>| {
            std::iter::once(Output::Bytes(pair.name.to_bytes())).chain(value(pair))
        };
        let items = page.into_iter().filter(is_wanted).flat_map(shown).collect();
        Ok(Output::List(vec![Output::Bytes(next.to_string().into()), Output::List(items)]))
    }))
}

/// Returns a name that is chosen at random, or several; and with `option` what `value` makes of their values.
pub fn random(
    args: &mut Args<'_>,
    option: &'static str,
    find: Find,
    value: fn(Pair<'_>) -> Output,
) -> Result<Read, Failure> {
    let key = args.key()?;
    let count = if 0 < args.left() { Some(args.integer()?) } else { None };
    if count == Some(i64::MIN) {
        return Err(Failure::invalid(
            "value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        ));
    }
    args.expect_at_most(1)?;
    let with_values = match args.option() {
        None => false,
        Some(word) if word == option => true,
        Some(_) => return Err(SYNTAX_ERROR),
    };
    if with_values && count.is_some_and(|count| i64::MAX / 2 < count.abs()) {
        return Err(Failure::invalid("value is out of range"));
    }
    Ok(Box::new(move |view| {
        let (names, mut room) = (find(view, &key)?, view.room());
        let name = |pair: Pair<'_>| Output::Bytes(pair.name.to_bytes());
        let Some(names) = names else {
            return Ok(if count.is_some() { Output::List(Vec::new()) } else { Output::Nil });
        };
        let left = names.left(view.visits())?;
        let len = left.as_ref().map_or(names.stored().len(), Vec::len);
        let drawn = view.seeded_random().items(count.unwrap_or(1), len, view.visits())?;
        let pairs = drawn.into_iter().filter_map(|at| match &left {
            None => names.stored().at(at),
            Some(left) => left.get(at).copied(),
        });
        let instead = "ask for fewer at once";
        if with_values {
            let both = pairs.map(|pair| {
                Ok((room.take(name(pair), instead)?, room.take(value(pair), instead)?))
            });
            return Ok(Output::Pairs(both.collect::<Result<_, Failure>>()?));
        }
        let mut names = pairs.map(|pair| room.take(name(pair), instead));
        match count {
            None => names.next().unwrap_or(Ok(Output::Nil)),
            Some(_) => Ok(Output::List(names.collect::<Result<_, _>>()?)),
        }
    }))
}
