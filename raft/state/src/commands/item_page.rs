//! The items of a collection, a page at a time, for exports.

use bytes::Bytes;
use steadfast_codec::types::LogTime;
use steadfast_codec::{LIST32, OptionalValueCodec, layout};

use super::number;
use crate::values::collection::{Collection, ValueType};
use crate::values::map::FieldPair;
use crate::values::zset::ScoredMember;

const ITEM_PAGE_ELEMENTS: usize = 4_096;
const ITEM_PAGE_BYTES: usize = 256 << 10;

/// Consecutive items of a collection, as an export has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CollectionItemPage {
    /// The items: fields alternate with values, and members with scores.
    pub elements: Vec<Bytes>,
    /// When each field expires, if any field of the hash has a deadline. 0 is never.
    pub field_deadlines: Option<Vec<u64>>,
    /// The index of the next item. `None`: there are no more.
    pub next: Option<u64>,
}

layout!(struct CollectionItemPage { next, elements: LIST32, field_deadlines: OptionalValueCodec(LIST32) });

impl CollectionItemPage {
    /// Returns the items from index `start` on, without fields that have expired by `now`. So a page may be empty
    /// without being the last.
    pub fn from_collection(collection: &Collection, start: u64, now: LogTime) -> Self {
        let len = collection.len();
        let start = usize::try_from(start).unwrap_or(usize::MAX).min(len);
        let mut page =
            Self { field_deadlines: collection.first_field_deadline().map(|_| Vec::new()), ..Self::default() };
        let (words, mut bytes) = (&mut page.elements, 0);
        for (index, entry) in (start..).zip(collection.items_from(start)) {
            if ITEM_PAGE_ELEMENTS <= words.len() || ITEM_PAGE_BYTES <= bytes {
                page.next = Some(index as u64);
                break;
            }
            bytes += entry.len();
            if let Some(ends) = &mut page.field_deadlines {
                match collection.item_deadline(entry) {
                    Some(end) if end <= now => continue,
                    end => ends.push(end.map_or(0, |end| end.0)),
                }
            }
            match collection.kind() {
                ValueType::String | ValueType::List | ValueType::Stream | ValueType::Bloom => {
                    words.push(entry.to_bytes());
                }
                ValueType::Hash => {
                    let FieldPair { name, value } = FieldPair::decode(entry);
                    words.extend([name.to_bytes(), value.to_bytes()]);
                }
                ValueType::Set => words.push(FieldPair::decode(entry).name.to_bytes()),
                ValueType::SortedSet => {
                    let ScoredMember { member, score } = ScoredMember::decode(entry);
                    words.extend([member.to_bytes(), number::format_float(score).into()]);
                }
            }
        }
        page
    }
}
