//! `SORT`: sorting the items of a list or a set, optionally by other keys.
//!
//! ```text
//!   SORT {game}players BY {game}level:* GET # GET {game}name:*->first
//!                         the item takes the place of the star     the item itself, a field of a hash
//! ```
//!
//! A pattern's hash tag determines the slot of the keys that it names. Without one, they may be on any shard.

use std::cmp::Ordering;
use std::ops::Range;

use bytes::Bytes;
use steadfast_codec::types::{Database, Key, Slot};

use crate::commands::args::{RedisArgParser, SYNTAX_ERROR};
use crate::commands::cost::CommandCost;
use crate::commands::hash::HashReadView;
use crate::commands::number::parse_float;
use crate::commands::{CommandHandler, CommandSpec, KeySpec};
use crate::entry::call::{RedisCall, RedisReply};
use crate::failure::{Failure, WRONG_TYPE};
use crate::keyspace::KeyspaceReadView;
use crate::permissions::AclCategory;
use crate::rules::Rule;
use crate::values::collection::{Collection, KeyContent};
use crate::values::list::List;

pub(crate) const SORT: CommandSpec = CommandSpec {
    name: "SORT",
    synopsis: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA] [STORE destination]",
    summary: "Sorts a list, set or sorted set, by its elements or by external keys. Returns the result, or stores it as a list and returns its length.",
    category: AclCategory::Keyspace,
    keys: KeySpec::SORTED,
    cost: CommandCost::KEYS,
    handler: CommandHandler::Copy(|args| {
        let mut sort = SortArgs::parse(args, true)?;
        let destination = sort.destination.take();
        args.write(|edit| {
            let Some(destination) = destination else { return sort.build_reply(&edit.read_view()) };
            let items = sort.sorted_items(&edit.read_view(), true)?;
            let bytes = sort.stored_values(&edit.read_view().without_notes(), &items).map(|it| it.len() as u64).sum();
            edit.check_room_for(&destination, bytes)?;
            let mut list = List::default();
            sort.stored_values(&edit.read_view(), &items).for_each(|value| list.push(&value));
            let count = list.len();
            edit.replace_content(&destination, KeyContent::Collection(list.into()), None);
            Ok(RedisReply::from_count(count))
        })
    }),
};

/// Sorts without storing. A [`SORT`] call that stores nothing is turned into this command.
pub(crate) const SORT_RO: CommandSpec = CommandSpec {
    name: "SORT_RO",
    synopsis: "key [BY pattern] [LIMIT offset count] [GET pattern [GET pattern ...]] [ASC|DESC] [ALPHA]",
    summary: "Read-only variant of SORT.",
    cost: CommandCost::UNBOUNDED.with_long_search_flag(),
    handler: CommandHandler::Read(|args| {
        let sort = SortArgs::parse(args, false)?;
        args.read(|view| sort.build_reply(view))
    }),
    ..SORT
};

/// The `SORT` pattern that stands for the item itself.
const SELF_PATTERN: &[u8] = b"#";

fn by_get_store_options(args: &[Bytes]) -> impl Iterator<Item = (Vec<u8>, &Bytes)> {
    let mut rest = args.get(1..).unwrap_or_default().iter();
    std::iter::from_fn(move || {
        loop {
            let option = rest.next()?.to_ascii_uppercase();
            match option.as_slice() {
                b"LIMIT" => drop(rest.nth(1)),
                b"BY" | b"GET" | b"STORE" => return Some((option, rest.next()?)),
                _ => {}
            }
        }
    })
}

/// Returns the keys that the options of `SORT` name, and the patterns of keys.
pub(crate) fn option_keys(args: &[Bytes]) -> impl Iterator<Item = &Bytes> {
    let is_key = |(option, arg): &(Vec<u8>, &Bytes)| option == b"STORE" || arg.contains(&b'*');
    by_get_store_options(args).filter(is_key).map(|(_, arg)| arg)
}

/// Returns the key at which a `SORT` stores its result.
pub fn destination_arg(args: &[Bytes]) -> Option<&Bytes> {
    by_get_store_options(args).filter(|(option, _)| option == b"STORE").last().map(|(_, arg)| arg)
}

/// Turns a `SORT` call that stores nothing into the read `SORT_RO`, which needs no log entry.
pub fn to_sort_ro_unless_store(mut call: RedisCall) -> RedisCall {
    let is_sort = CommandSpec::by_number(call.operation).is_some_and(|it| it.name == SORT.name);
    if is_sort && by_get_store_options(&call.args).all(|(option, _)| option != b"STORE") {
        call.operation = CommandSpec::by_name(SORT_RO.name.as_bytes()).expect("it is listed").0;
    }
    call
}

/// Checks that the patterns of a `SORT` name only keys of `slot`, with Redis Cluster's errors.
pub fn check_patterns_stay_in_slot(args: &[Bytes], slot: Slot) -> Result<(), Failure> {
    for (option, pattern) in by_get_store_options(args) {
        if option == b"STORE" || !pattern.contains(&b'*') {
            continue;
        }
        // Another item in place of the star changes the slot, unless the star is outside the hash tag.
        let other = pattern.iter().map(|byte| if *byte == b'*' { b'+' } else { *byte });
        let slots = [Slot::for_key_bytes(pattern), Slot::for_key_bytes(&other.collect::<Vec<_>>())];
        if slots != [slot; 2] {
            let option = String::from_utf8_lossy(&option);
            return Err(format!("{option} option of SORT denied in cluster mode when keys formed by the pattern may be in different slots.").into());
        }
    }
    Ok(())
}

impl RedisCall {
    /// Whether the call is a `SORT` whose patterns may name keys outside the slot of its first key.
    pub fn has_patterns_across_slots(&self) -> bool {
        CommandSpec::by_number(self.operation).is_some_and(|it| it.keys.has_sort_options)
            && self.slot().is_some_and(|slot| check_patterns_stay_in_slot(&self.args, slot).is_err())
    }
}

/// Returns the keys that a `SORT` call's patterns name for the items of its first key. Other calls have none.
pub(crate) fn pattern_keys(call: &RedisCall, view: &KeyspaceReadView<'_>) -> Result<Vec<Key>, Failure> {
    let Some(operation) = CommandSpec::by_number(call.operation).filter(|it| it.keys.has_sort_options) else {
        return Ok(Vec::new());
    };
    let sort = SortArgs::parse(&mut RedisArgParser::new(operation, call), true)?;
    let Some(collection) = view.get(&sort.key).and_then(|stored| stored.as_collection()) else { return Ok(Vec::new()) };
    let patterns = || sort.by.iter().chain(&sort.get);
    let items = if sort.keeps_stored_order(&collection, sort.destination.is_some(), view) {
        sort.unsorted_page(&collection, view)?
    } else {
        view.visit_budget().charge(collection.len().saturating_mul(1 + patterns().count()))?;
        items_of(&collection, 0..collection.len())?
    };
    let named = items.iter().flat_map(|item| patterns().filter_map(|it| resolve_pattern(call.db, it, item)));
    Ok(named.map(|(key, _)| key).collect())
}

fn items_of(collection: &Collection, indexes: Range<usize>) -> Result<Vec<Bytes>, Failure> {
    Ok(match collection {
        Collection::List(list) => list.range(indexes).map(|item| item.to_bytes()).collect(),
        Collection::Set(set) => set.iter().take(indexes.end).skip(indexes.start).map(|it| it.name.to_bytes()).collect(),
        Collection::SortedSet(set) => set.range(indexes).map(|it| it.member.to_bytes()).collect(),
        Collection::Hash(_) | Collection::Stream(_) | Collection::Bloom(_) => return Err(WRONG_TYPE),
    })
}

#[derive(Debug)]
struct SortArgs {
    key: Key,
    /// The pattern to sort by, if not the items themselves.
    by: Option<Bytes>,
    /// The patterns to return for each item, if not the item itself.
    get: Vec<Bytes>,
    limit: Option<(i64, i64)>,
    descending: bool,
    alpha: bool,
    destination: Option<Key>,
}

/// An item with its sort key. Items without one come first.
struct SortItem {
    item: Bytes,
    number: f64,
    text: Option<Bytes>,
}

impl SortArgs {
    fn parse(args: &mut RedisArgParser<'_>, may_store: bool) -> Result<Self, Failure> {
        let (key, by, get) = (args.next_key()?, None, Vec::new());
        let (limit, destination) = (None, None);
        let mut sort = Self { key, by, get, limit, descending: false, alpha: false, destination };
        while let Some(option) = args.next_word_uppercased() {
            match option.as_str() {
                "ASC" => sort.descending = false,
                "DESC" => sort.descending = true,
                "ALPHA" => sort.alpha = true,
                "LIMIT" if 1 < args.remaining() => {
                    sort.limit = Some((args.next_integer()?, args.next_integer()?));
                }
                "BY" if 0 < args.remaining() => sort.by = Some(args.next_bytes()?.clone()),
                "GET" if 0 < args.remaining() => sort.get.push(args.next_bytes()?.clone()),
                "STORE" if may_store && 0 < args.remaining() => sort.destination = Some(args.next_key()?),
                _ => return Err(SYNTAX_ERROR),
            }
        }
        Ok(sort)
    }

    fn build_reply(&self, view: &KeyspaceReadView<'_>) -> Result<RedisReply, Failure> {
        let (mut room, mut told) = (view.reply_budget(), Vec::new());
        for item in self.sorted_items(view, false)? {
            for it in self.apply_get_patterns(view, &item) {
                let it = it.map_or(RedisReply::Nil, RedisReply::Bytes);
                told.push(room.charge_reply(it, "ask for a part with LIMIT")?);
            }
        }
        Ok(RedisReply::List(told))
    }

    /// Returns the reply for an item: itself, or the value of each pattern.
    fn apply_get_patterns(&self, view: &KeyspaceReadView<'_>, item: &Bytes) -> Vec<Option<Bytes>> {
        if self.get.is_empty() {
            return vec![Some(item.clone())];
        }
        self.get.iter().map(|pattern| lookup_pattern(view, self.key.db(), pattern, item)).collect()
    }

    fn sorted_items(&self, view: &KeyspaceReadView<'_>, stores: bool) -> Result<Vec<Bytes>, Failure> {
        let Some(stored) = view.get(&self.key) else { return Ok(Vec::new()) };
        let collection = stored.as_collection().ok_or(WRONG_TYPE)?;
        if self.keeps_stored_order(&collection, stores, view) {
            return self.unsorted_page(&collection, view);
        }
        // A pattern without a star disables sorting. A stored result still has a defined order.
        let is_set = matches!(*collection, Collection::Set(_));
        let by = self.by.as_ref();
        let any_order = by.is_some_and(|by| !by.contains(&b'*'));
        let (by, any_order, alpha) = match any_order {
            true if is_set && stores => (None, false, true),
            _ => (by.filter(|_| !any_order), any_order, self.alpha),
        };
        let patterns = usize::from(by.is_some()) + self.get.len();
        view.visit_budget().charge(collection.len().saturating_mul(1 + patterns))?;
        let mut items = items_of(&collection, 0..collection.len())?;
        if !any_order {
            let weighed = items.into_iter().map(|item| to_sort_item(view, self.key.db(), by, alpha, item));
            let mut weighed = weighed.collect::<Result<Vec<_>, Failure>>()?;
            weighed.sort_by(|a, b| a.compare(b, alpha, by.is_some()));
            items = weighed.into_iter().map(|it| it.item).collect();
        }
        if self.descending && (!any_order || matches!(*collection, Collection::SortedSet(_))) {
            items.reverse();
        }
        Ok(items.drain(self.page_among(items.len())).collect())
    }

    /// Whether only the requested page need be read.
    fn keeps_stored_order(&self, collection: &Collection, stores: bool, view: &KeyspaceReadView<'_>) -> bool {
        self.by.as_ref().is_some_and(|by| !by.contains(&b'*'))
            && !(stores && matches!(collection, Collection::Set(_)))
            && view.follows(Rule::UnsortedSortChargedByPage)
    }

    fn unsorted_page(&self, collection: &Collection, view: &KeyspaceReadView<'_>) -> Result<Vec<Bytes>, Failure> {
        let len = collection.len();
        let page = self.page_among(len);
        let is_set = matches!(collection, Collection::Set(_));
        let skipped = if is_set { page.start } else { 0 };
        view.visit_budget().charge(page.len().saturating_mul(1 + self.get.len()).saturating_add(skipped))?;
        if !self.descending || is_set {
            return items_of(collection, page);
        }
        Ok(items_of(collection, len - page.end..len - page.start)?.into_iter().rev().collect())
    }

    fn page_among(&self, len: usize) -> Range<usize> {
        let (offset, count) = self.limit.unwrap_or((0, -1));
        let start = usize::try_from(offset).unwrap_or(0).min(len);
        start..start + usize::try_from(count).unwrap_or(usize::MAX).min(len - start)
    }

    fn stored_values(&self, view: &KeyspaceReadView<'_>, items: &[Bytes]) -> impl Iterator<Item = Bytes> {
        items.iter().flat_map(|item| self.apply_get_patterns(view, item)).map(Option::unwrap_or_default)
    }
}

fn to_sort_item(
    view: &KeyspaceReadView<'_>,
    db: Database,
    by: Option<&Bytes>,
    alpha: bool,
    item: Bytes,
) -> Result<SortItem, Failure> {
    let text = match by {
        Some(by) => lookup_pattern(view, db, by, &item),
        None => Some(item.clone()),
    };
    let number = match &text {
        // As in C, an empty string parses as 0.
        Some(text) if !alpha && !text.is_empty() => {
            parse_float(text).or(Err("One or more scores can't be converted into double"))?
        }
        _ => 0.0,
    };
    Ok(SortItem { item, number, text })
}

impl SortItem {
    fn compare(&self, other: &Self, alpha: bool, has_pattern: bool) -> Ordering {
        if alpha && has_pattern {
            return self.text.cmp(&other.text);
        }
        let by_number = if alpha { Ordering::Equal } else { self.number.total_cmp(&other.number) };
        by_number.then_with(|| self.item.cmp(&other.item))
    }
}

/// Resolves a pattern for an item, to a value or a hash field.
fn lookup_pattern(view: &KeyspaceReadView<'_>, db: Database, pattern: &Bytes, item: &Bytes) -> Option<Bytes> {
    if pattern == SELF_PATTERN {
        return Some(item.clone());
    }
    let (key, field) = resolve_pattern(db, pattern, item)?;
    match field {
        None => Some(view.get_string(&key).ok()??.value().into_bytes()),
        Some(field) => Some(HashReadView::find(view, &key).ok()??.get(field)?.to_bytes()),
    }
}

/// Returns the key, and the field if any, that a pattern names for an item.
fn resolve_pattern<'a>(db: Database, pattern: &'a [u8], item: &[u8]) -> Option<(Key, Option<&'a [u8]>)> {
    let star = pattern.iter().position(|byte| *byte == b'*')?;
    let (before, behind) = (&pattern[..star], &pattern[star + 1..]);
    let arrow = behind.windows(2).position(|two| two == b"->").filter(|at| at + 2 < behind.len());
    let (behind, field) = match arrow {
        Some(at) => (&behind[..at], Some(&behind[at + 2..])),
        None => (behind, None),
    };
    // No key is as long as that.
    Some((Key::new(db, Bytes::from([before, item, behind].concat())).ok()?, field))
}
