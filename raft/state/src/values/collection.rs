//! The value types other than strings.
//!
//! Each type is one of two structures, or both: a [`Sequence`], and a [`super::map::Map`] over one. Clones share
//! unchanged parts, so a view of a collection is free and a change costs only its own size.

use steadfast_codec::types::{LogTime, Value};
use steadfast_codec::{Decode, DecodeError, Encode, Sink, Source, layout};

use super::map::Pair;
use super::sequence::{Item, Sequence};
use super::{bloom, stream};
use crate::values::bloom::Bloom;
use crate::values::hash::{END_MAX, Hash};
use crate::values::list::List;
use crate::values::set::Set;
use crate::values::stream::Stream;
use crate::values::zset::{Scored, SortedSet};

/// The accounted overhead of a collection and of each item: the sizes of the structures that hold them.
const OVERHEAD_BYTES: u64 = 160;
const ITEM_OVERHEAD_BYTES: u64 = 8;
/// Flag in a type number: each item is preceded by its expiry.
const WITH_ENDS: u8 = 1 << 7;

/// The types of what a key holds. The numbers are in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Plain bytes.
    String = 0,
    /// Fields with values.
    Hash = 1,
    /// Items in an order.
    List = 2,
    /// Members.
    Set = 3,
    /// Members with scores.
    SortedSet = 4,
    /// Entries in the order of their ids, and groups that read them.
    Stream = 5,
    /// A Bloom filter.
    Bloom = 6,
}

/// A value other than a string. Never empty while stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Collection {
    /// Fields with values.
    Hash(Hash),
    /// Items in an order.
    List(List),
    /// Members.
    Set(Set),
    /// Members with scores.
    SortedSet(SortedSet),
    /// Entries in the order of their ids, and groups that read them.
    Stream(Stream),
    /// A Bloom filter.
    Bloom(Bloom),
}

/// What a key holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// Plain bytes.
    Value(Value),
    /// Anything else.
    Collection(Collection),
}

/// A value as reported to a reader: a string's bytes, or else only its type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Held {
    /// Plain bytes.
    Value(Value),
    /// A collection of this type.
    Collection(Kind),
}

impl Kind {
    const ALL: [Self; 7] = [
        Self::String,
        Self::Hash,
        Self::List,
        Self::Set,
        Self::SortedSet,
        Self::Stream,
        Self::Bloom,
    ];

    /// Returns its name, as Redis has it.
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

    /// Whether an export can have this item: those of streams and filters have a format.
    pub fn accepts(self, item: &[u8]) -> bool {
        match self {
            Self::Stream => stream::is_record(item),
            Self::Bloom => bloom::is_record(item),
            Self::String | Self::Hash | Self::List | Self::Set | Self::SortedSet => true,
        }
    }

    /// Finds it by its name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// A value's stored form: its type, and whether hash fields carry expiry times. Without expiring fields, the format
/// from before field expiry is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Form {
    /// Its type.
    pub kind: Kind,
    with_ends: bool,
}

impl Form {
    /// Returns the form of a type whose items do not expire, or are not written.
    pub fn of(kind: Kind) -> Self {
        Self { kind, with_ends: false }
    }
}

layout!(enum Kind as u8, "type of a value", Self::ALL);
layout!(enum Held, "value" { 1 => Value(value), 2 => Collection(kind) });

impl Encode for Form {
    fn put(&self, out: &mut impl Sink) {
        (self.kind as u8 | if self.with_ends { WITH_ENDS } else { 0 }).put(out);
    }
}

impl Decode for Form {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        let tag: u8 = input.read()?;
        let kind = Kind::from_bytes(&[tag & !WITH_ENDS][..])?;
        let with_ends = tag & WITH_ENDS != 0;
        if with_ends && kind != Kind::Hash {
            return Err(DecodeError::UnknownTag { what: "type of a value", tag });
        }
        Ok(Self { kind, with_ends })
    }
}

impl Collection {
    /// Returns an empty one. `None`: it would be plain bytes.
    pub fn new(kind: Kind) -> Option<Self> {
        Some(match kind {
            Kind::String => return None,
            Kind::Hash => Self::Hash(Hash::default()),
            Kind::List => Self::List(List::default()),
            Kind::Set => Self::Set(Set::default()),
            Kind::SortedSet => Self::SortedSet(SortedSet::default()),
            Kind::Stream => Self::Stream(Stream::default()),
            Kind::Bloom => Self::Bloom(Bloom::default()),
        })
    }

    /// Returns its type.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Hash(_) => Kind::Hash,
            Self::List(_) => Kind::List,
            Self::Set(_) => Kind::Set,
            Self::SortedSet(_) => Kind::SortedSet,
            Self::Stream(_) => Kind::Stream,
            Self::Bloom(_) => Kind::Bloom,
        }
    }

    /// Returns how it is written.
    pub fn form(&self) -> Form {
        Form { kind: self.kind(), with_ends: self.first_end().is_some() }
    }

    /// Returns it as a hash, if it is one.
    fn hash(&self) -> Option<&Hash> {
        if let Self::Hash(hash) = self { Some(hash) } else { None }
    }

    /// Returns when one of its items expires, if it does.
    pub fn end(&self, entry: Item<'_>) -> Option<LogTime> {
        self.hash()?.end(Pair::of(entry).name.bytes())
    }

    /// Returns when the first of its fields expires.
    pub fn first_end(&self) -> Option<LogTime> {
        self.hash()?.first_end()
    }

    /// Returns when its last field expires, if all of them do.
    pub fn last_end(&self) -> Option<LogTime> {
        self.hash()?.last_end()
    }

    /// Returns the most recent expiry of a field, if any has expired.
    pub fn latest_ended(&self, now: LogTime) -> Option<LogTime> {
        self.hash()?.latest_ended(now)
    }

    /// Returns it without the fields that have expired.
    pub fn without_ended(mut self, now: LogTime) -> Self {
        if let Self::Hash(hash) = &mut self {
            hash.take_ended(now, usize::MAX);
        }
        self
    }

    /// Returns its items in storage order: a sorted set's by score, and all records of a stream.
    pub fn entries(&self) -> &Sequence {
        match self {
            Self::Hash(hash) => hash.fields().entries(),
            Self::List(list) => list,
            Self::Set(set) => set.entries(),
            Self::SortedSet(set) => set.by_score(),
            Self::Stream(stream) => stream.records(),
            Self::Bloom(filter) => filter.records(),
        }
    }

    /// Returns how many items it has.
    pub fn len(&self) -> usize {
        self.entries().len()
    }

    /// Whether it has none.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns its accounted size, which depends only on its items, so replicas agree.
    pub fn counted_bytes(&self) -> u64 {
        let counted =
            |entries: &Sequence| entries.bytes() + ITEM_OVERHEAD_BYTES * entries.len() as u64;
        let by_name = |set: &SortedSet| counted(set.by_name().entries());
        let more = match self {
            Self::SortedSet(set) => by_name(set),
            Self::Hash(hash) => hash
                .ends()
                .map_or(0, |ends| OVERHEAD_BYTES + by_name(ends) + counted(ends.by_score())),
            Self::List(_) | Self::Set(_) | Self::Stream(_) | Self::Bloom(_) => 0,
        };
        OVERHEAD_BYTES + more + counted(self.entries())
    }

    /// Whether it has changed since this was last asked.
    pub fn take_changed(&mut self) -> bool {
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
    pub fn put(&self, out: &mut impl Sink) {
        out.len32(self.len());
        self.entries().iter().for_each(|entry| self.put_item(out, entry));
    }

    /// Appends one of its items.
    ///
    /// ```text
    ///   hash  option end u64, if one of its fields has any | field | value
    ///   list  item       set  member       zset  score f64 | member       stream, filter  record
    /// ```
    pub fn put_item(&self, out: &mut impl Sink, entry: Item<'_>) {
        match self {
            Self::List(_) | Self::Stream(_) | Self::Bloom(_) => out.bytes32(entry.bytes()),
            Self::Hash(hash) => {
                let Pair { name, value } = Pair::of(entry);
                if hash.ends().is_some() {
                    hash.end(name.bytes()).put(out);
                }
                out.bytes32(name.bytes());
                out.bytes32(value.bytes());
            }
            Self::Set(_) => out.bytes32(Pair::of(entry).name.bytes()),
            Self::SortedSet(_) => {
                let Scored { member, score } = Scored::of(entry);
                score.to_bits().put(out);
                out.bytes32(member.bytes());
            }
        }
    }

    /// Decodes what [`Collection::put`] appended.
    pub fn get(form: Form, input: &mut impl Source) -> Result<Self, DecodeError> {
        let collection = Self::new(form.kind);
        let mut collection = collection.ok_or(DecodeError::OutOfBounds { what: "type" })?;
        for _ in 0..input.read::<u32>()? {
            collection.get_item(form, input)?;
        }
        Ok(collection)
    }

    /// Takes an item off the front of `input`, as [`Collection::put_item`] appended it. Returns whether it sorts after
    /// all existing items, as it must.
    pub fn get_item(&mut self, form: Form, input: &mut impl Source) -> Result<bool, DecodeError> {
        let behind = |at: usize, len: usize| at + 1 == len;
        Ok(match self {
            Self::Hash(hash) => {
                let end = if form.with_ends { input.read::<Option<LogTime>>()? } else { None };
                if end.is_some_and(|end| END_MAX < end) {
                    return Err(DecodeError::OutOfBounds { what: "end of a field" });
                }
                let (field, value) = (Value::get(input)?, Value::get(input)?);
                hash.add(field.as_bytes(), value.as_bytes(), end)
                    && behind(hash.fields().place(field.as_bytes()), hash.len())
            }
            Self::Set(set) => {
                let member = Value::get(input)?;
                set.set(member.as_bytes(), &[]) && behind(set.place(member.as_bytes()), set.len())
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
                    && behind(set.below(score, member.as_bytes()), set.len())
            }
            Self::Stream(stream) => stream.load(Value::get(input)?.as_bytes()),
            Self::Bloom(filter) => filter.load(Value::get(input)?.as_bytes()),
        })
    }
}

impl Content {
    /// Returns it without the fields of a hash that have expired.
    pub fn without_ended(self, now: LogTime) -> Self {
        match self {
            Self::Value(_) => self,
            Self::Collection(it) => Self::Collection(it.without_ended(now)),
        }
    }

    /// Returns its type.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Value(_) => Kind::String,
            Self::Collection(collection) => collection.kind(),
        }
    }
}
