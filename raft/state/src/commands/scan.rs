//! Shared by hashes, sets and sorted sets: incremental scans of a changing collection (`HSCAN` and similar), and
//! random picks (`HRANDFIELD` and similar).

use std::borrow::Cow;

use bytes::Bytes;
use steadfast_codec::types::{Key, ReleaseVersion};

use super::ReadCommandResult;
use super::args::{RedisArgParser, SYNTAX_ERROR, parse_cursor};
use super::glob::glob_matches;
use super::hash::HashReadView;
use super::set::order::in_redis_order;
use crate::context::ItemVisitBudget;
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::limit::TOO_MANY_VISITS;
use crate::rules::Rule;
use crate::values::map::{FieldMap, FieldPair};

#[derive(Debug)]
struct CollectionScanArgs {
    key: Key,
    cursor: u64,
    pattern: Option<Bytes>,
    count: usize,
    with_values: bool,
}

impl CollectionScanArgs {
    fn parse(args: &mut RedisArgParser<'_>, names_only: Option<&str>) -> Result<Self, Failure> {
        let (key, cursor) = (args.next_key()?, parse_cursor(args.next_bytes()?)?);
        let (mut pattern, mut count, mut with_values) = (None, 10, true);
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "MATCH" if 0 < args.remaining() => pattern = Some(args.next_bytes()?.clone()),
                "COUNT" if 0 < args.remaining() => count = args.next_integer()?,
                option if Some(option) == names_only => {
                    with_values = false;
                }
                _ => return Err(SYNTAX_ERROR),
            }
        }
        let count = usize::try_from(count).ok().filter(|count| 0 < *count).ok_or(SYNTAX_ERROR)?;
        Ok(Self { key, cursor, pattern, count, with_values })
    }
}

type ScanCollectionLookupFn =
    for<'a> fn(&'a KeyspaceReadView<'_>, &Key) -> Result<Option<ScannedCollection<'a>>, Failure>;

#[derive(Debug)]
pub enum ScannedCollection<'a> {
    /// The members of a set or a sorted set.
    Members(Cow<'a, FieldMap>),
    /// The fields of a hash, some of which may have expired.
    Fields(HashReadView<'a>),
}

impl ScannedCollection<'_> {
    fn stored_map(&self) -> &FieldMap {
        match self {
            Self::Members(map) => map,
            Self::Fields(fields) => fields.stored_fields(),
        }
    }

    fn is_live(&self, name: &[u8]) -> bool {
        match self {
            Self::Members(_) => true,
            Self::Fields(fields) => fields.is_live(name),
        }
    }

    /// Returns a hash's unexpired fields, if some stored ones have expired.
    fn live_fields_if_any_expired(
        &self,
        mut visits: ItemVisitBudget<'_>,
    ) -> Result<Option<Vec<FieldPair<'_>>>, Failure> {
        let Self::Fields(fields) = self else { return Ok(None) };
        if fields.live_count() == fields.stored_fields().len() {
            return Ok(None);
        }
        visits.charge(fields.stored_fields().len())?;
        Ok(Some(fields.iter().collect()))
    }
}

/// Parses `HSCAN`, `SSCAN` or `ZSCAN`. `value` renders the value of each returned field or member, unless the option
/// `names_only` is given.
pub(crate) fn parse_collection_scan(
    args: &mut RedisArgParser<'_>,
    names_only: Option<&str>,
    find: ScanCollectionLookupFn,
    value: fn(FieldPair<'_>, ReleaseVersion) -> Option<RedisReply>,
) -> ReadCommandResult {
    let CollectionScanArgs { key, cursor, pattern, count, with_values } = CollectionScanArgs::parse(args, names_only)?;
    args.read(|view| {
        // A name may be as long as a value, and come with one.
        let bytes = view.reply_budget().remaining_bytes() / 2;
        let count = count.min(view.reply_budget().page_items_max());
        let found = find(view, &key)?;
        let found = found.as_ref();
        let part = found.map(|names| match names {
            ScannedCollection::Members(map) => map.scan(cursor, count, bytes),
            ScannedCollection::Fields(fields) => fields.scan(cursor, count, bytes),
        });
        let (page, next) = part.unwrap_or_default();
        let is_wanted = |pair: &FieldPair<'_>| {
            let name = pair.name.bytes();
            found.is_some_and(|names| names.is_live(name))
                && pattern.as_ref().is_none_or(|pattern| glob_matches(pattern, name))
        };
        let value = |pair: FieldPair<'_>| with_values.then(|| value(pair, view.release())).flatten();
        let shown = |pair: FieldPair<'_>| std::iter::once(RedisReply::Bytes(pair.name.to_bytes())).chain(value(pair));
        let items = page.into_iter().filter(is_wanted).flat_map(shown).collect();
        // Only a set has no option to leave values out.
        let items = if names_only.is_none() { in_redis_order(items, view.release()) } else { items };
        Ok(RedisReply::List(vec![RedisReply::Bytes(next.to_string().into()), RedisReply::List(items)]))
    })
}

/// Parses a request for one or more random fields or members. With `option`, `value` renders their values.
pub(crate) fn parse_random_member(
    args: &mut RedisArgParser<'_>,
    option: &'static str,
    find: ScanCollectionLookupFn,
    value: fn(FieldPair<'_>) -> RedisReply,
) -> ReadCommandResult {
    let key = args.next_key()?;
    let count = if 0 < args.remaining() { Some(args.next_integer()?) } else { None };
    if count == Some(i64::MIN) {
        return Err(Failure::invalid_argument(
            "value is out of range, value must between -9223372036854775807 and 9223372036854775807",
        ));
    }
    args.expect_at_most(1)?;
    let with_values = match args.next_word_uppercased() {
        None => false,
        Some(arg) if arg == option => true,
        Some(_) => return Err(SYNTAX_ERROR),
    };
    if with_values && count.is_some_and(|count| i64::MAX / 2 < count.abs()) {
        return Err(Failure::invalid_argument("value is out of range"));
    }
    args.read(|view| {
        let (names, mut room) = (find(view, &key)?, view.reply_budget());
        let name = |pair: FieldPair<'_>| RedisReply::Bytes(pair.name.to_bytes());
        let Some(names) = names else {
            return Ok(if count.is_some() { RedisReply::List(Vec::new()) } else { RedisReply::Nil });
        };
        let left = names.live_fields_if_any_expired(view.visit_budget())?;
        let len = left.as_ref().map_or(names.stored_map().len(), Vec::len);
        let instead = "ask for fewer at once";
        let repeats =
            count.filter(|count| *count < 0 && 0 < len).map_or(0, |it| it.unsigned_abs().saturating_sub(len as u64));
        if (view.context.repeats_max() as u64) < repeats
            && !view.is_paged()
            && view.follows(Rule::RandomRepeatsAreLimited)
        {
            return Err(TOO_MANY_VISITS);
        }
        let drawn = view.seeded_rng().pick_indexes(count.unwrap_or(1), len, view.visit_budget())?;
        let pairs = drawn.into_iter().filter_map(|at| match &left {
            None => names.stored_map().get_at(at),
            Some(left) => left.get(at).copied(),
        });
        if with_values {
            let both = pairs
                .map(|pair| Ok((room.charge_reply(name(pair), instead)?, room.charge_reply(value(pair), instead)?)));
            return Ok(RedisReply::Pairs(both.collect::<Result<_, Failure>>()?));
        }
        let mut names = pairs.map(|pair| room.charge_reply(name(pair), instead));
        match count {
            None => names.next().unwrap_or(Ok(RedisReply::Nil)),
            Some(_) => Ok(RedisReply::List(names.collect::<Result<_, _>>()?)),
        }
    })
}
