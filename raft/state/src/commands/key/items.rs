//! `ITEMS`: paging through any collection, for exports.

use crate::commands::cost::Cost;
use crate::commands::{Keys, Operation, Run, number};
use crate::entry::call::Output;
use crate::permissions::Category;
use crate::values::collection::Collection;
use crate::values::map::Pair;
use crate::values::sequence::Item;
use crate::values::zset::score_of;

pub(crate) const ITEMS: Operation = Operation {
    name: "ITEMS",
    words: "key place count",
    summary: "Iterates over a collection. Returns its type, revision, next cursor, a page of elements, and any hash field expiries. The cursor starts and ends at 0.",
    category: Category::Keyspace,
    keys: Keys::FIRST,
    cost: Cost::KEYS,
    run: Run::Read(|args| {
        let (key, place, count) = (args.key()?, args.integer()?, args.integer()?);
        let (place, count) = (place.max(0).cast_unsigned(), usize::try_from(count).unwrap_or(1));
        Ok(Box::new(move |view| {
            let Some(stored) = view.get(&key) else { return Ok(Output::Nil) };
            let Some(collection) = stored.collection() else { return Ok(Output::Nil) };
            // Half of the reply budget: a single item may take the other half.
            let bytes = view.room().bytes() / 2;
            let (items, next) = match collection {
                Collection::List(list) => {
                    let start = usize::try_from(place).unwrap_or(usize::MAX).min(list.len());
                    let mut room = bytes;
                    let fits = |item: &Item<'_>| {
                        let fits = 0 < room;
                        room = room.saturating_sub(item.len());
                        fits
                    };
                    let items = list.range(start..list.len()).take(count.max(1)).take_while(fits);
                    let items: Vec<_> = items.map(|item| Output::Bytes(item.to_bytes())).collect();
                    let next = start + items.len();
                    (items, if next == list.len() { 0 } else { next as u64 })
                }
                Collection::Hash(hash) => {
                    let value = |value: Item<'_>| Some(Output::Bytes(value.to_bytes()));
                    let has = |name: &[u8]| hash.end(name).is_none_or(|end| view.is_there(end));
                    shown(hash.fields().scan(place, count, bytes), has, value)
                }
                Collection::Set(set) => shown(set.scan(place, count, bytes), |_| true, |_| None),
                Collection::SortedSet(set) => {
                    let score = |score: Item<'_>| number::shown(score_of(score.bytes()));
                    let score = |it: Item<'_>| Some(Output::Number(score(it)));
                    shown(set.by_name().scan(place, count, bytes), |_| true, score)
                }
                Collection::Bloom(filter) => {
                    let (parts, next) = filter.part(place, count, bytes);
                    (parts.into_iter().map(|it| Output::Bytes(it.to_bytes())).collect(), next)
                }
                Collection::Stream(stream) => {
                    let (parts, next) = stream.part(place, count, bytes);
                    (parts.into_iter().map(|it| Output::Bytes(it.to_bytes())).collect(), next)
                }
            };
            let number = |number: u64| Output::Integer(number.cast_signed());
            let mut parts = vec![
                Output::Status(stored.kind().name().into()),
                number(stored.revision().0),
                number(next),
            ];
            if let Collection::Hash(hash) = collection
                && hash.ends().is_some()
            {
                let end = |field: &Output| {
                    let Output::Bytes(field) = field else { unreachable!("fields are bytes") };
                    number(hash.end(field).map_or(0, |end| end.0))
                };
                let ends = items.iter().step_by(2).map(end).collect();
                parts.extend([Output::List(items), Output::List(ends)]);
            } else {
                parts.push(Output::List(items));
            }
            Ok(Output::List(parts))
        }))
    }),
};

/// Returns the existing items of a page, with their values, and the next cursor.
fn shown(
    (page, next): (Vec<Pair<'_>>, u64),
    has: impl Fn(&[u8]) -> bool,
    value: impl Fn(Item<'_>) -> Option<Output>,
) -> (Vec<Output>, u64) {
    let shown = |pair: Pair<'_>| {
        std::iter::once(Output::Bytes(pair.name.to_bytes())).chain(value(pair.value))
    };
    (page.into_iter().filter(|pair| has(pair.name.bytes())).flat_map(shown).collect(), next)
}
