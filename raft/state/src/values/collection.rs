//! The value types other than strings.
//!
//! Each type is one of two structures, or both: an [`ItemSequence`], and a [`super::map::FieldMap`] over one. Clones
//! share unchanged parts, so a view of a collection is free and a change costs only its own size.

use steadfast_codec::types::{LogTime, ReleaseVersion, Value};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, layout};

use super::map::FieldPair;
use super::sequence::{ItemSequence, SequenceItemRef, SequenceIter};
use super::{bloom, stream};
use crate::values::bloom::Bloom;
use crate::values::hash::{FIELD_DEADLINE_MAX, Hash};
use crate::values::list::List;
use crate::values::set::Set;
use crate::values::stream::Stream;
use crate::values::zset::{ScoredMember, SortedSet};

/// The accounted overhead of a collection and of each item: the sizes of the structures that hold them.
const OVERHEAD_BYTES: u64 = 160;
const ITEM_OVERHEAD_BYTES: u64 = 8;
/// Flag in a type number: each item is preceded by its expiry.
const HAS_FIELD_TTLS: u8 = 1 << 7;
/// Flag in a type number: the fields of a hash come in the order in which they were added. Since 0.4.
const IS_ORDERED: u8 = 1 << 6;

/// The types of what a key holds. The numbers are in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ValueType {
    String = 0,
    Hash = 1,
    List = 2,
    Set = 3,
    SortedSet = 4,
    Stream = 5,
    Bloom = 6,
}

/// A value other than a string. Never empty while stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Collection {
    Hash(Hash),
    List(List),
    Set(Set),
    SortedSet(SortedSet),
    Stream(Stream),
    Bloom(Bloom),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyContent {
    Value(Value),
    Collection(Collection),
}

/// A value as reported to a reader: a string's bytes, or else only its type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReportedValue {
    Value(Value),
    Collection(ValueType),
}

impl ValueType {
    const ALL: [Self; 7] =
        [Self::String, Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream, Self::Bloom];

    /// Returns the type's name, as Redis has it.
    pub fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
            Self::Bloom => "MBbloom--",
        }
    }

    /// Whether an export of this type can have `item`: the items of streams and Bloom filters have a format.
    pub fn accepts_item(self, item: &[u8]) -> bool {
        match self {
            Self::Stream => stream::is_valid_record(item),
            Self::Bloom => bloom::is_valid_record(item),
            Self::String | Self::Hash | Self::List | Self::Set | Self::SortedSet => true,
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// A value's stored form: its type, and whether hash fields carry expiry times or have an order. Without either, the
/// format from before them is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredType {
    pub kind: ValueType,
    has_field_ttls: bool,
    pub(crate) is_ordered: bool,
}

/// A collection's items, in the order in which they are written out.
#[derive(Debug)]
pub struct CollectionItems<'a> {
    entries: &'a ItemSequence,
    /// The indexes of the items that come first.
    order: std::slice::Iter<'a, u16>,
    rest: SequenceIter<'a>,
}

impl<'a> Iterator for CollectionItems<'a> {
    type Item = SequenceItemRef<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        self.order.next().map_or_else(|| self.rest.next(), |at| self.entries.get((*at).into()))
    }
}

impl StoredType {
    /// Returns the stored form of a type whose fields have no TTLs, or whose items are not written.
    pub fn without_field_ttls(kind: ValueType) -> Self {
        Self { kind, has_field_ttls: false, is_ordered: false }
    }

    pub(super) fn tag(self) -> u8 {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        self.kind as u8 | flag(self.has_field_ttls, HAS_FIELD_TTLS) | flag(self.is_ordered, IS_ORDERED)
    }
}

layout!(enum ValueType as u8, "type of a value", Self::ALL);
layout!(enum ReportedValue, "value" { 1 => Value(value), 2 => Collection(kind) });

impl Encode for StoredType {
    fn put(&self, out: &mut impl ByteSink) {
        self.tag().put(out);
    }
}

impl Decode for StoredType {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let tag: u8 = input.read()?;
        let kind = ValueType::from_bytes(&[tag & !(HAS_FIELD_TTLS | IS_ORDERED)][..])?;
        let (has_field_ttls, is_ordered) = (tag & HAS_FIELD_TTLS != 0, tag & IS_ORDERED != 0);
        if (has_field_ttls || is_ordered) && kind != ValueType::Hash {
            return Err(DecodeError::UnknownTag { what: "type of a value", tag });
        }
        Ok(Self { kind, has_field_ttls, is_ordered })
    }
}

impl Collection {
    /// Returns an empty collection; `None` for strings.
    pub(crate) fn new(kind: ValueType) -> Option<Self> {
        Some(match kind {
            ValueType::String => return None,
            ValueType::Hash => Self::Hash(Hash::default()),
            ValueType::List => Self::List(List::default()),
            ValueType::Set => Self::Set(Set::default()),
            ValueType::SortedSet => Self::SortedSet(SortedSet::default()),
            ValueType::Stream => Self::Stream(Stream::default()),
            ValueType::Bloom => Self::Bloom(Bloom::default()),
        })
    }

    /// Returns an empty collection, to which items of this form are then added; `None` for strings.
    pub(crate) fn for_form(form: StoredType) -> Option<Self> {
        Self::new(form.kind).map(|empty| if form.is_ordered { empty } else { empty.without_order() })
    }

    /// Returns the collection as releases before 0.4 keep it.
    #[must_use]
    pub fn without_order(mut self) -> Self {
        if let Self::Hash(hash) = &mut self {
            hash.forget_order();
        }
        self
    }

    pub(crate) fn limit_order_to(&mut self, release: ReleaseVersion) {
        if let Self::Hash(hash) = self {
            hash.limit_order_to(release);
        }
    }

    pub fn kind(&self) -> ValueType {
        match self {
            Self::Hash(_) => ValueType::Hash,
            Self::List(_) => ValueType::List,
            Self::Set(_) => ValueType::Set,
            Self::SortedSet(_) => ValueType::SortedSet,
            Self::Stream(_) => ValueType::Stream,
            Self::Bloom(_) => ValueType::Bloom,
        }
    }

    pub fn encoding(&self) -> StoredType {
        let is_ordered = self.as_hash().and_then(Hash::order).is_some();
        StoredType { kind: self.kind(), has_field_ttls: self.first_field_deadline().is_some(), is_ordered }
    }

    pub(crate) fn as_hash(&self) -> Option<&Hash> {
        if let Self::Hash(hash) = self { Some(hash) } else { None }
    }

    pub fn item_deadline(&self, entry: SequenceItemRef<'_>) -> Option<LogTime> {
        self.as_hash()?.field_deadline(FieldPair::decode(entry).name.bytes())
    }

    pub fn first_field_deadline(&self) -> Option<LogTime> {
        self.as_hash()?.first_deadline()
    }

    /// Returns when a hash's last field expires, if all of them do.
    pub(crate) fn last_field_deadline(&self) -> Option<LogTime> {
        self.as_hash()?.last_deadline_if_all_expire()
    }

    /// Returns the most recent expiry of a field, if any has expired.
    pub fn last_passed_deadline(&self, now: LogTime) -> Option<LogTime> {
        self.as_hash()?.last_passed_deadline(now)
    }

    pub(crate) fn without_expired(mut self, now: LogTime) -> Self {
        if let Self::Hash(hash) = &mut self {
            hash.remove_expired(now, usize::MAX);
        }
        self
    }

    /// Replaces every log time that the collection holds. `shift` must keep their order.
    pub fn shift_times(&mut self, shift: impl Fn(LogTime) -> LogTime) {
        match self {
            Self::Hash(hash) => hash.shift_deadlines(shift),
            Self::Stream(stream) => {
                stream.shift_delivery_times(&shift);
                stream.shift_message_times(&shift);
            }
            Self::List(_) | Self::Set(_) | Self::SortedSet(_) | Self::Bloom(_) => {}
        }
    }

    /// Returns the collection's items in storage order: a sorted set's by score, and all records of a stream.
    pub fn entries(&self) -> &ItemSequence {
        match self {
            Self::Hash(hash) => hash.fields().entries(),
            Self::List(list) => list,
            Self::Set(set) => set.entries(),
            Self::SortedSet(set) => set.by_score(),
            Self::Stream(stream) => stream.records(),
            Self::Bloom(filter) => filter.records(),
        }
    }

    /// Returns the items from the one at `start` on: those of a small hash in their order, and others as they are stored.
    pub fn items_from(&self, start: usize) -> CollectionItems<'_> {
        let (entries, order) = (self.entries(), self.as_hash().and_then(Hash::order).unwrap_or_default());
        let rest = entries.range(start.max(order.len())..entries.len());
        CollectionItems { entries, order: order.get(start..).unwrap_or_default().iter(), rest }
    }

    pub fn len(&self) -> usize {
        self.entries().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the collection's accounted size, which depends only on its items, so replicas agree.
    pub fn accounted_bytes(&self) -> u64 {
        let counted = |entries: &ItemSequence| entries.bytes() + ITEM_OVERHEAD_BYTES * entries.len() as u64;
        let by_name = |set: &SortedSet| counted(set.by_name().entries());
        let more = match self {
            Self::SortedSet(set) => by_name(set),
            Self::Hash(hash) => {
                hash.deadlines().map_or(0, |ends| OVERHEAD_BYTES + by_name(ends) + counted(ends.by_score()))
            }
            Self::List(_) | Self::Set(_) | Self::Stream(_) | Self::Bloom(_) => 0,
        };
        OVERHEAD_BYTES + more + counted(self.entries())
    }

    /// Returns and clears the dirty flag, which says whether the collection has changed.
    pub(crate) fn take_dirty_flag(&mut self) -> bool {
        match self {
            Self::Hash(hash) => hash.take_changed(),
            Self::List(list) => list.take_changed(),
            Self::Set(set) => set.take_changed(),
            Self::SortedSet(set) => set.take_changed(),
            Self::Stream(stream) => stream.take_changed(),
            Self::Bloom(filter) => filter.take_changed(),
        }
    }

    /// Appends the item count and all items.
    pub fn encode_into(&self, out: &mut impl ByteSink) {
        out.put_len32(self.len());
        self.items_from(0).for_each(|entry| self.encode_item(out, entry));
    }

    /// Appends one of the collection's items.
    ///
    /// ```text
    ///   hash  option end u64, if one of its fields has any | field | value
    ///   list  item       set  member       zset  score f64 | member       stream, filter  record
    /// ```
    pub(crate) fn encode_item(&self, out: &mut impl ByteSink, entry: SequenceItemRef<'_>) {
        match self {
            Self::List(_) | Self::Stream(_) | Self::Bloom(_) => out.put_bytes32(entry.bytes()),
            Self::Hash(hash) => {
                let FieldPair { name, value } = FieldPair::decode(entry);
                if hash.deadlines().is_some() {
                    hash.field_deadline(name.bytes()).put(out);
                }
                out.put_bytes32(name.bytes());
                out.put_bytes32(value.bytes());
            }
            Self::Set(_) => out.put_bytes32(FieldPair::decode(entry).name.bytes()),
            Self::SortedSet(_) => {
                let ScoredMember { member, score } = ScoredMember::decode(entry);
                score.to_bits().put(out);
                out.put_bytes32(member.bytes());
            }
        }
    }

    /// Decodes what [`Collection::encode_into`] appended.
    pub fn decode_from(form: StoredType, input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let collection = Self::for_form(form);
        let mut collection = collection.ok_or(DecodeError::OutOfBounds { what: "type" })?;
        for _ in 0..input.read::<u32>()? {
            collection.decode_item_and_check_order(form, input)?;
        }
        Ok(collection)
    }

    /// Takes an item off the front of `input`, as [`Collection::encode_item`] appended it. Returns whether it sorts after
    /// all existing items, as it must.
    pub(crate) fn decode_item_and_check_order(
        &mut self,
        form: StoredType,
        input: &mut impl ByteSource,
    ) -> Result<bool, DecodeError> {
        let behind = |at: usize, len: usize| at + 1 == len;
        Ok(match self {
            Self::Hash(hash) => {
                let end = if form.has_field_ttls { input.read::<Option<LogTime>>()? } else { None };
                if end.is_some_and(|end| FIELD_DEADLINE_MAX < end) {
                    return Err(DecodeError::OutOfBounds { what: "end of a field" });
                }
                let (field, value) = (Value::get(input)?, Value::get(input)?);
                hash.restore_field(field.as_bytes(), value.as_bytes(), end)
                    && (form.is_ordered || behind(hash.fields().index_of(field.as_bytes()), hash.len()))
            }
            Self::Set(set) => {
                let member = Value::get(input)?;
                set.set(member.as_bytes(), &[]) && behind(set.index_of(member.as_bytes()), set.len())
            }
            Self::List(list) => {
                let item = Value::get(input)?;
                list.push(item.as_bytes());
                true
            }
            Self::SortedSet(set) => {
                let score = f64::from_bits(input.read()?);
                let member = Value::get(input)?;
                if score.is_nan() {
                    return Err(DecodeError::OutOfBounds { what: "score" });
                }
                set.set(member.as_bytes(), score).is_none()
                    && behind(set.count_before(score, member.as_bytes()), set.len())
            }
            Self::Stream(stream) => stream.append_record_if_valid(Value::get(input)?.as_bytes()),
            Self::Bloom(filter) => filter.load_record(Value::get(input)?.as_bytes()),
        })
    }
}

impl KeyContent {
    pub fn without_expired(self, now: LogTime) -> Self {
        match self {
            Self::Value(_) => self,
            Self::Collection(it) => Self::Collection(it.without_expired(now)),
        }
    }

    /// Replaces every log time that the content holds. `shift` must keep their order.
    pub fn shift_times(&mut self, shift: impl Fn(LogTime) -> LogTime) {
        match self {
            Self::Value(value) => {
                if let Some(shifted) = super::bucket::with_shifted_time(value.as_bytes(), value.metadata(), shift) {
                    *value = shifted;
                }
            }
            Self::Collection(collection) => collection.shift_times(shift),
        }
    }

    pub fn kind(&self) -> ValueType {
        match self {
            Self::Value(_) => ValueType::String,
            Self::Collection(collection) => collection.kind(),
        }
    }
}
