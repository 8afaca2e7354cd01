//! A key and its value in one shared allocation.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{Key, LogTime, Revision, Value};

use crate::values::bloom::Bloom;
use crate::values::collection::{Collection, Content, Held, Kind};
use crate::values::hash::Hash;
use crate::values::list::List;
use crate::values::set::Set;
use crate::values::stream::Stream;
use crate::values::zset::SortedSet;

/// A key with all that is stored under it. Clones share the allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stored {
    /// Plain bytes.
    Plain(Plain),
    /// Anything else.
    Collected(Arc<Collected>),
}

// The tree of keys has one of these for each.
const _: () = assert!(size_of::<Stored>() == 16);

/// A key with plain bytes.
///
/// ```text
///   0       2          10                            key length + 10 or 18
///   | head  | revision | deadline, if head says so | key | value |
/// ```
///
/// `head` is the length of the key, and [`HAS_DEADLINE`]. One allocation instead of three, and 16
/// bytes to point to it instead of 88, is what makes many small keys fit.
#[derive(Clone, PartialEq, Eq)]
pub struct Plain(pub(crate) Arc<[u8]>);

/// A key with a collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Collected {
    pub(crate) key: Box<[u8]>,
    pub(crate) revision: Revision,
    pub(crate) deadline: Option<LogTime>,
    pub(crate) collection: Collection,
}

impl Collected {
    /// Returns the collection.
    pub fn collection(&self) -> &Collection {
        &self.collection
    }
}

/// A type that a stored value may have.
pub trait Typed {
    /// Returns what is stored, if it has this type.
    fn of(stored: &Stored) -> Option<&Self>;
}

/// A type of collections.
pub trait Collects: Typed + Default + Into<Collection> {
    /// Returns the collection, if it has this type.
    fn of_mut(collection: &mut Collection) -> Option<&mut Self>;
}

impl Typed for Plain {
    fn of(stored: &Stored) -> Option<&Self> {
        match stored {
            Stored::Plain(plain) => Some(plain),
            Stored::Collected(_) => None,
        }
    }
}

macro_rules! collections {
    ($($name:ident)*) => {$(
        impl Typed for $name {
            fn of(stored: &Stored) -> Option<&Self> {
                let collection = stored.collection()?;
                if let Collection::$name(it) = collection { Some(it) } else { None }
            }
        }

        impl Collects for $name {
            fn of_mut(collection: &mut Collection) -> Option<&mut Self> {
                if let Collection::$name(it) = collection { Some(it) } else { None }
            }
        }

        impl From<$name> for Collection {
            fn from(it: $name) -> Self {
                Self::$name(it)
            }
        }
    )*};
}

collections! { Hash List Set SortedSet Stream Bloom }

impl Stored {
    /// Copies a key and plain bytes into one allocation.
    pub fn new(key: &Key, value: &Value, revision: Revision, deadline: Option<LogTime>) -> Self {
        Self::Plain(Plain::new(key.as_bytes(), value.as_bytes(), revision, deadline))
    }

    /// Puts a collection under a key.
    pub fn collected(
        key: &Key,
        mut collection: Collection,
        revision: Revision,
        deadline: Option<LogTime>,
    ) -> Self {
        // Track changes from here on, also for a collection loaded from a snapshot.
        collection.take_changed();
        let key = key.as_bytes().into();
        Self::Collected(Arc::new(Collected { key, revision, deadline, collection }))
    }

    /// Returns a lease on a key that does not exist: a collection without items, which no key holds.
    pub fn lease(key: &Key, revision: Revision, deadline: LogTime) -> Self {
        Self::collected(key, List::default().into(), revision, Some(deadline))
    }

    /// Whether it is a lease.
    pub fn is_lease(&self) -> bool {
        self.collection().is_some_and(Collection::is_empty)
    }

    /// Returns its placeholder in the deadline index. The collection itself would then have two owners, and be
    /// copied on each change.
    pub(crate) fn due(&self) -> Self {
        match self {
            Self::Plain(_) => self.clone(),
            Self::Collected(it) => {
                Self::Plain(Plain::new(&it.key, &[], Revision::default(), it.deadline))
            }
        }
    }

    /// Returns a hash's placeholder in the index of earliest field expiries.
    pub(crate) fn due_at(key: &[u8], end: LogTime) -> Self {
        Self::Plain(Plain::new(key, &[], Revision::default(), Some(end)))
    }

    /// Returns when the first of its fields expires, if it is a hash with such fields.
    pub(crate) fn first_end(&self) -> Option<LogTime> {
        self.collection().and_then(Collection::first_end)
    }

    /// Returns the bytes of the key.
    pub fn key(&self) -> &[u8] {
        match self {
            Self::Plain(plain) => plain.key(),
            Self::Collected(collected) => &collected.key,
        }
    }

    /// Returns a copy of the key.
    pub fn to_key(&self) -> Key {
        Key::try_from(Bytes::copy_from_slice(self.key())).expect("what was a key is one")
    }

    /// Returns the type of what is stored.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Plain(_) => Kind::String,
            Self::Collected(collected) => collected.collection.kind(),
        }
    }

    /// Returns what is stored, as a view that costs nothing.
    pub fn content(&self) -> Content {
        match self {
            Self::Plain(plain) => Content::Value(plain.value()),
            Self::Collected(collected) => Content::Collection(collected.collection.clone()),
        }
    }

    /// Returns what a reader of the key gets.
    pub fn held(&self) -> Held {
        match self {
            Self::Plain(plain) => Held::Value(plain.value()),
            Self::Collected(_) => Held::Collection(self.kind()),
        }
    }

    /// Returns the collection, if it is one.
    pub fn collection(&self) -> Option<&Collection> {
        match self {
            Self::Plain(_) => None,
            Self::Collected(collected) => Some(&collected.collection),
        }
    }

    /// Returns the plain bytes, if it is those.
    pub fn plain(&self) -> Option<&Plain> {
        Plain::of(self)
    }

    /// Returns the shard's count of mutations right after the one that last changed it.
    pub fn revision(&self) -> Revision {
        match self {
            Self::Plain(plain) => plain.revision(),
            Self::Collected(collected) => collected.revision,
        }
    }

    /// Returns the key's expiry time, if it has one.
    pub fn deadline(&self) -> Option<LogTime> {
        match self {
            Self::Plain(plain) => plain.deadline(),
            Self::Collected(collected) => collected.deadline,
        }
    }

    /// Returns when it ceases to exist: its deadline, or when a hash's last field expires.
    pub fn end(&self) -> Option<LogTime> {
        let last = self.collection().and_then(Collection::last_end);
        self.deadline().into_iter().chain(last).min()
    }

    /// Whether the key exists at this time.
    pub fn exists_at(&self, now: LogTime) -> bool {
        self.lasts_at(now) && !self.is_lease()
    }

    /// Whether its end, if it has one, is later than this.
    pub fn lasts_at(&self, now: LogTime) -> bool {
        self.end().is_none_or(|end| now < end)
    }
}

/// In the head: the key has a deadline.
const HAS_DEADLINE: u16 = 1 << 15;
/// Bytes in front of the deadline or the key.
const FIXED_BYTES: usize = 10;
const DEADLINE_BYTES: usize = 8;

impl Plain {
    fn new(key: &[u8], value: &[u8], revision: Revision, deadline: Option<LogTime>) -> Self {
        let flag = if deadline.is_some() { HAS_DEADLINE } else { 0 };
        let head = flag | u16::try_from(key.len()).expect("a key is within its bound");
        let deadline = deadline.map(|deadline| deadline.0.to_be_bytes());
        let deadline = deadline.as_ref().map_or(&[][..], <[u8; DEADLINE_BYTES]>::as_slice);
        let parts = [&head.to_be_bytes()[..], &revision.0.to_be_bytes(), deadline, key, value];
        let len = parts.iter().map(|part| part.len()).sum();
        let mut bytes: Arc<[u8]> = std::iter::repeat_n(0, len).collect();
        let mut rest = Arc::get_mut(&mut bytes).expect("nobody else has it yet");
        for part in parts {
            let (place, behind) = rest.split_at_mut(part.len());
            place.copy_from_slice(part);
            rest = behind;
        }
        Self(bytes)
    }

    /// Returns the bytes of the value.
    pub fn value_bytes(&self) -> &[u8] {
        &self.0[self.value_start()..]
    }

    /// Returns the value. Its bytes are not copied: it holds on to them.
    pub fn value(&self) -> Value {
        let bytes = Bytes::from_owner(ValueOf(self.clone()));
        Value::try_from(bytes).expect("what was a value is one")
    }

    /// Returns the key's expiry time.
    pub fn deadline(&self) -> Option<LogTime> {
        self.has_deadline().then(|| LogTime(self.number(FIXED_BYTES)))
    }

    fn key(&self) -> &[u8] {
        &self.0[self.key_start()..self.value_start()]
    }

    fn revision(&self) -> Revision {
        Revision(self.number(2))
    }

    fn head(&self) -> u16 {
        u16::from_be_bytes([self.0[0], self.0[1]])
    }

    fn has_deadline(&self) -> bool {
        self.head() & HAS_DEADLINE != 0
    }

    fn key_start(&self) -> usize {
        if self.has_deadline() { FIXED_BYTES + DEADLINE_BYTES } else { FIXED_BYTES }
    }

    fn value_start(&self) -> usize {
        self.key_start() + usize::from(self.head() & !HAS_DEADLINE)
    }

    fn number(&self, at: usize) -> u64 {
        let bytes = self.0[at..].first_chunk();
        u64::from_be_bytes(*bytes.expect("it was made with all its parts"))
    }
}

impl fmt::Debug for Plain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plain")
            .field("key", &self.key().escape_ascii().to_string())
            .field("value", &self.value())
            .field("revision", &self.revision())
            .field("deadline", &self.deadline())
            .finish()
    }
}

/// The value of what is stored, as its own owner.
struct ValueOf(Plain);

impl AsRef<[u8]> for ValueOf {
    fn as_ref(&self) -> &[u8] {
        self.0.value_bytes()
    }
}
