//! The NDJSON encoding of keys and collections in exports.

use std::borrow::Borrow;

use steadfast_client::api::bulk::Line;
use steadfast_client::api::command::Word;
use steadfast_codec::limits;
use steadfast_codec::types::{LogTime, TtlMs, Value, ValueMetadata};
use steadfast_state::commands::item_page::CollectionItemPage;
use steadfast_state::machine::StoredKeyValue;
use steadfast_state::values::collection::{Collection, ValueType};

/// Returns how many words make one item: a field has its value, and a member its score.
pub fn words_per_item(kind: ValueType) -> usize {
    if matches!(kind, ValueType::Hash | ValueType::SortedSet) { 2 } else { 1 }
}

/// Makes the export lines of one collection: a first one, then continuation lines.
#[derive(Debug)]
pub struct CollectionExportEncoder {
    /// The next line, without its items.
    next: Line,
}

impl CollectionExportEncoder {
    /// Starts with a key's line, which has no items yet.
    pub fn new(line: Line, kind: ValueType) -> Self {
        Self { next: Line { kind: Some(kind.name().to_owned()), ..line } }
    }

    /// Returns the export line of a page of the collection's items, unless the page is empty: an import would reject
    /// it.
    pub fn line_for_page(&mut self, page: CollectionItemPage) -> Option<Line> {
        let items: Vec<_> = page.elements.iter().map(|word| Word::of(word)).collect();
        if items.is_empty() {
            return None;
        }
        // Each line has the deadline, since it may be the first of a request, or the first whose fields still live.
        let more = Line { more: true, ttl_ms: None, ..self.next.clone() };
        let line = std::mem::replace(&mut self.next, more);
        Some(Line { items: Some(items), fields_expire_at_ms: page.field_deadlines, ..line })
    }
}

/// Returns the export line of a string, without its TTL, and without the mark that a client is fetching it anew.
pub fn string_line(key: &[u8], value: &Value) -> Line {
    let ValueMetadata { flags, is_stale, is_item, is_claimed: _ } = value.metadata().restored();
    Line { flags, stale: is_stale, memcached: is_item, ..Line::of(key, value.as_bytes()) }
}

/// Returns a line with the expiry of a key that has `ttl` left at `now_ms`. If the `deadline` in the key's shard is
/// about the same, the line gets that deadline, which includes no delay.
pub fn with_expiry(line: Line, ttl: Option<TtlMs>, now_ms: u64, deadline: Option<u64>) -> Line {
    let by_wall_clock = ttl.map(|ttl| now_ms.saturating_add(ttl.0));
    let is_same = |deadline: &u64| by_wall_clock.is_some_and(|ms| ms.abs_diff(*deadline) <= limits::SAME_CLOCK_MS_MAX);
    Line { ttl_ms: ttl.map(|ttl| ttl.0), expires_at_ms: deadline.filter(is_same).or(by_wall_clock), ..line }
}

/// Moves the deadline of a hash field to another clock. 0 stays: it is never.
pub fn shift_field_deadline(deadline_ms: u64, by_ms: i64) -> u64 {
    if deadline_ms == 0 { 0 } else { deadline_ms.saturating_add_signed(by_ms).max(1) }
}

/// Returns the lines of a key, with its TTL as of `now`.
pub fn key_lines(stored: &StoredKeyValue, now: LogTime) -> impl Iterator<Item = Line> {
    let expires_at_ms = stored.deadline().map(|deadline| deadline.0);
    let ttl_ms = expires_at_ms.map(|at_ms| at_ms.saturating_sub(now.0));
    let complete = |line| Line { db: stored.db().number(), ttl_ms, expires_at_ms, ..line };
    let string = stored.as_string().map(|plain| complete(string_line(stored.key(), &plain.value())));
    let collection = stored.as_collection().map(|it| collection_lines(complete(Line::of_key(stored.key())), it));
    string.into_iter().chain(collection.into_iter().flatten())
}

/// Returns all lines of a collection, with its expired fields too.
pub fn collection_lines(line: Line, collection: impl Borrow<Collection>) -> impl Iterator<Item = Line> {
    let (mut lines, mut start) = (CollectionExportEncoder::new(line, collection.borrow().kind()), Some(0));
    std::iter::from_fn(move || {
        let page = CollectionItemPage::from_collection(collection.borrow(), start?, LogTime(0));
        start = page.next;
        lines.line_for_page(page)
    })
}
