//! `ITEMS`: paging through any collection, for exports.

use crate::commands::cost::CommandCost;
use crate::commands::{CommandHandler, CommandSpec, KeySpec, number};
use crate::entry::call::RedisReply;
use crate::permissions::AclCategory;
use crate::values::collection::Collection;
use crate::values::map::FieldPair;
use crate::values::sequence::SequenceItemRef;
use crate::values::zset::decode_score;

pub(crate) const ITEMS: CommandSpec = CommandSpec {
    name: "ITEMS",
    synopsis: "key place count",
    summary: "Iterates over a collection. Returns its type, revision, next cursor, a page of elements, and any hash field expiries. The cursor starts and ends at 0.",
    category: AclCategory::Keyspace,
    keys: KeySpec::FIRST,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Read(|args| {
        let (key, place, count) = (args.next_key()?, args.next_integer()?, args.next_integer()?);
        let (place, count) = (place.max(0).cast_unsigned(), usize::try_from(count).unwrap_or(1));
        args.read(|view| {
            let Some(stored) = view.get(&key) else { return Ok(RedisReply::Nil) };
            let Some(collection) = stored.as_collection() else { return Ok(RedisReply::Nil) };
            // Half of the reply budget: a single item may take the other half.
            let bytes = view.reply_budget().remaining_bytes() / 2;
            let count = count.min(view.reply_budget().page_items_max());
            let (items, next) = match &*collection {
                Collection::List(list) => {
                    let start = usize::try_from(place).unwrap_or(usize::MAX).min(list.len());
                    let mut room = bytes;
                    let fits = |item: &SequenceItemRef<'_>| {
                        let fits = 0 < room;
                        room = room.saturating_sub(item.len());
                        fits
                    };
                    let items = list.range(start..list.len()).take(count.max(1)).take_while(fits);
                    let items: Vec<_> = items.map(|item| RedisReply::Bytes(item.to_bytes())).collect();
                    let next = start + items.len();
                    (items, if next == list.len() { 0 } else { next as u64 })
                }
                Collection::Hash(hash) => {
                    let value = |value: SequenceItemRef<'_>| Some(RedisReply::Bytes(value.to_bytes()));
                    let has = |name: &[u8]| {
                        hash.field_deadline(name).is_none_or(|end| view.check_live_noting_if_overdue(end))
                    };
                    scan_page_to_replies(hash.scan(place, count, bytes), has, value)
                }
                Collection::Set(set) => scan_page_to_replies(set.scan(place, count, bytes), |_| true, |_| None),
                Collection::SortedSet(set) => {
                    let score = |score: SequenceItemRef<'_>| number::format_float(decode_score(score.bytes()));
                    let score = |it: SequenceItemRef<'_>| Some(RedisReply::Number(score(it)));
                    scan_page_to_replies(set.by_name().scan(place, count, bytes), |_| true, score)
                }
                Collection::Bloom(filter) => {
                    let (parts, next) = filter.export_page(place, count, bytes);
                    (parts.into_iter().map(|it| RedisReply::Bytes(it.to_bytes())).collect(), next)
                }
                Collection::Stream(stream) => {
                    let (parts, next) = stream.export_page(place, count, bytes, view.release());
                    (parts.into_iter().map(|it| RedisReply::Bytes(it.to_bytes())).collect(), next)
                }
            };
            let number = |number: u64| RedisReply::Integer(number.cast_signed());
            let mut parts =
                vec![RedisReply::Status(stored.kind().name().into()), number(stored.revision().0), number(next)];
            if let Collection::Hash(hash) = &*collection
                && hash.deadlines().is_some()
            {
                let end = |field: &RedisReply| {
                    let RedisReply::Bytes(field) = field else { unreachable!("fields are bytes") };
                    number(hash.field_deadline(field).map_or(0, |end| end.0))
                };
                let ends = items.iter().step_by(2).map(end).collect();
                parts.extend([RedisReply::List(items), RedisReply::List(ends)]);
            } else {
                parts.push(RedisReply::List(items));
            }
            Ok(RedisReply::List(parts))
        })
    }),
};

/// Returns the existing items of a page, with their values, and the next cursor.
fn scan_page_to_replies(
    (page, next): (Vec<FieldPair<'_>>, u64),
    has: impl Fn(&[u8]) -> bool,
    value: impl Fn(SequenceItemRef<'_>) -> Option<RedisReply>,
) -> (Vec<RedisReply>, u64) {
    let shown = |pair: FieldPair<'_>| std::iter::once(RedisReply::Bytes(pair.name.to_bytes())).chain(value(pair.value));
    (page.into_iter().filter(|pair| has(pair.name.bytes())).flat_map(shown).collect(), next)
}
