//! A key and its value in one shared allocation.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use steadfast_codec::types::{Database, Key, LogTime, Revision, Value, ValueMetadata};

use crate::entry::session::SessionId;
use crate::values::bloom::Bloom;
use crate::values::collection::{Collection, KeyContent, ReportedValue, ValueType};
use crate::values::hash::Hash;
use crate::values::list::List;
use crate::values::sequence::prefetch_bytes;
use crate::values::set::Set;
use crate::values::stream::Stream;
use crate::values::zset::SortedSet;

/// A key with all that is stored under it. Clones share the allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredKeyValue {
    String(StoredString),
    Collection(Arc<StoredCollection>),
}

// The tree of keys has one of these for each.
const _: () = assert!(size_of::<StoredKeyValue>() == 16);

/// A key with plain bytes.
///
/// ```text
///   0      2          10
///   | head | revision | deadline | metadata | owner | key | value |
/// ```
///
/// `key` is the sort key. `head` has its length (see also [`LONG_KEY`]), and says whether there is a [deadline](HAS_DEADLINE),
/// [metadata](HAS_METADATA) and an [owner](HAS_OWNER). One allocation instead of three, and 16
/// bytes to point to it instead of 88, is what makes many small keys fit.
#[derive(Clone, PartialEq, Eq)]
pub struct StoredString(pub(crate) Arc<[u8]>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredCollection {
    pub(crate) sort_key: Box<[u8]>,
    pub(crate) revision: Revision,
    pub(crate) deadline: Option<LogTime>,
    pub(crate) collection: Collection,
    /// The session that owns the key. Boxed, because few collections have an owner.
    pub(super) owner: Option<Box<SessionId>>,
}

impl StoredCollection {
    pub(crate) fn collection(&self) -> &Collection {
        &self.collection
    }
}

pub(crate) trait FromStoredValue {
    fn from_stored(stored: &StoredKeyValue) -> Option<&Self>;
}

pub(crate) trait CollectionDowncast: FromStoredValue + Default + Into<Collection> {
    fn from_collection_mut(collection: &mut Collection) -> Option<&mut Self>;
}

impl FromStoredValue for StoredString {
    fn from_stored(stored: &StoredKeyValue) -> Option<&Self> {
        match stored {
            StoredKeyValue::String(plain) => Some(plain),
            StoredKeyValue::Collection(_) => None,
        }
    }
}

macro_rules! collections {
    ($($name:ident)*) => {$(
        impl FromStoredValue for $name {
            fn from_stored(stored: &StoredKeyValue) -> Option<&Self> {
                let collection = stored.as_collection()?;
                if let Collection::$name(it) = collection { Some(it) } else { None }
            }
        }

        impl CollectionDowncast for $name {
            fn from_collection_mut(collection: &mut Collection) -> Option<&mut Self> {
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

impl StoredKeyValue {
    /// Copies a key and plain bytes into one allocation.
    pub(crate) fn new(key: &Key, value: &Value, revision: Revision, deadline: Option<LogTime>) -> Self {
        Self::String(StoredString::new(
            key.sort_key(),
            value.as_bytes(),
            value.metadata(),
            revision,
            Lifetime::until(deadline),
        ))
    }

    pub(crate) fn from_collection(
        key: &Key,
        mut collection: Collection,
        revision: Revision,
        deadline: Option<LogTime>,
    ) -> Self {
        // Track changes from here on, also for a collection loaded from a snapshot.
        collection.take_dirty_flag();
        let sort_key = key.sort_key().into();
        Self::Collection(Arc::new(StoredCollection { sort_key, revision, deadline, collection, owner: None }))
    }

    /// Returns a client's lease to fill a missing key. It is stored as a collection without items, which no key holds.
    pub(crate) fn new_miss_lease(key: &Key, revision: Revision, deadline: LogTime) -> Self {
        Self::from_collection(key, List::default().into(), revision, Some(deadline))
    }

    pub fn is_miss_lease(&self) -> bool {
        self.as_collection().is_some_and(Collection::is_empty)
    }

    /// Returns this key's entry for the deadline index. A collection gets a placeholder: otherwise the index would
    /// share it, and each change would copy it.
    pub(crate) fn to_deadline_index_entry(&self) -> Self {
        match self {
            Self::String(_) => self.clone(),
            Self::Collection(it) => Self::placeholder(&it.sort_key, it.deadline),
        }
    }

    /// Returns a hash's placeholder in the index of earliest field expiries.
    pub(crate) fn field_deadline_entry(sort_key: &[u8], end: LogTime) -> Self {
        Self::placeholder(sort_key, Some(end))
    }

    fn placeholder(sort_key: &[u8], deadline: Option<LogTime>) -> Self {
        Self::String(StoredString::new(
            sort_key,
            &[],
            ValueMetadata::default(),
            Revision::default(),
            Lifetime::until(deadline),
        ))
    }

    pub(crate) fn first_field_deadline(&self) -> Option<LogTime> {
        self.as_collection().and_then(Collection::first_field_deadline)
    }

    /// Returns the key's name, without its database.
    pub fn key(&self) -> &[u8] {
        Key::split_sort_key(self.sort_key()).1
    }

    pub fn db(&self) -> Database {
        Key::split_sort_key(self.sort_key()).0
    }

    pub fn sort_key(&self) -> &[u8] {
        match self {
            Self::String(plain) => plain.sort_key(),
            Self::Collection(collected) => &collected.sort_key,
        }
    }

    /// Brings what a command reads first into the processor's cache.
    pub(super) fn prefetch(&self) {
        match self {
            Self::String(plain) => prefetch_bytes(&plain.0),
            Self::Collection(collected) => {
                prefetch_bytes(&collected.sort_key);
                collected.collection.entries().prefetch();
                if let Collection::SortedSet(set) = &collected.collection {
                    set.by_name().entries().prefetch();
                }
            }
        }
    }

    pub fn to_key(&self) -> Key {
        Key::from_sort_key(self.sort_key())
    }

    pub fn kind(&self) -> ValueType {
        match self {
            Self::String(_) => ValueType::String,
            Self::Collection(collected) => collected.collection.kind(),
        }
    }

    /// Returns the content without copying it.
    pub fn content(&self) -> KeyContent {
        match self {
            Self::String(plain) => KeyContent::Value(plain.value()),
            Self::Collection(collected) => KeyContent::Collection(collected.collection.clone()),
        }
    }

    pub fn value_or_type(&self) -> ReportedValue {
        match self {
            Self::String(plain) => ReportedValue::Value(plain.value()),
            Self::Collection(_) => ReportedValue::Collection(self.kind()),
        }
    }

    pub fn as_collection(&self) -> Option<&Collection> {
        match self {
            Self::String(_) => None,
            Self::Collection(collected) => Some(&collected.collection),
        }
    }

    pub fn as_string(&self) -> Option<&StoredString> {
        StoredString::from_stored(self)
    }

    /// Returns the shard's revision right after the key's last change.
    pub fn revision(&self) -> Revision {
        match self {
            Self::String(plain) => plain.revision(),
            Self::Collection(collected) => collected.revision,
        }
    }

    pub fn deadline(&self) -> Option<LogTime> {
        match self {
            Self::String(plain) => plain.deadline(),
            Self::Collection(collected) => collected.deadline,
        }
    }

    /// Returns the session that owns the key, if it is ephemeral. Release 0.3 stored owners only in the session table.
    pub fn owner(&self) -> Option<SessionId> {
        match self {
            Self::String(plain) => plain.owner(),
            Self::Collection(collected) => collected.owner.as_deref().copied(),
        }
    }

    pub(crate) fn with_owner(mut self, owner: Option<SessionId>) -> Self {
        match &mut self {
            Self::String(plain) if plain.owner() == owner => {}
            Self::String(plain) => *plain = plain.copy_with(plain.revision(), plain.deadline(), owner),
            Self::Collection(collected) => Arc::make_mut(collected).owner = owner.map(Box::new),
        }
        self
    }

    /// Changes the key's deadline; with a new revision the key no longer belongs to a session. A string is copied if it
    /// is shared, or gains or loses a field of its layout.
    pub(super) fn set_deadline(&mut self, deadline: Option<LogTime>, revision: Revision) {
        let owner = self.owner().filter(|_| revision == self.revision());
        match self {
            Self::Collection(collected) => {
                let collected = Arc::make_mut(collected);
                (collected.deadline, collected.revision, collected.owner) = (deadline, revision, owner.map(Box::new));
            }
            Self::String(plain) => {
                match (deadline.filter(|_| plain.has_deadline() && !plain.has_owner()), Arc::get_mut(&mut plain.0)) {
                    (Some(deadline), Some(bytes)) => {
                        bytes[REVISION_AT..FIXED_BYTES].copy_from_slice(&revision.0.to_be_bytes());
                        bytes[FIXED_BYTES..][..DEADLINE_BYTES].copy_from_slice(&deadline.0.to_be_bytes());
                    }
                    _ => *plain = plain.copy_with(revision, deadline, owner),
                }
            }
        }
    }

    /// Returns when the key ceases to exist: its deadline, or when a hash's last field expires.
    pub fn effective_deadline(&self) -> Option<LogTime> {
        let last = self.as_collection().and_then(Collection::last_field_deadline);
        self.deadline().into_iter().chain(last).min()
    }

    pub fn exists_at(&self, now: LogTime) -> bool {
        self.is_unexpired_at(now) && !self.is_miss_lease()
    }

    pub(crate) fn is_unexpired_at(&self, now: LogTime) -> bool {
        self.effective_deadline().is_none_or(|end| now < end)
    }
}

/// A flag in a stored string's head: the key has a deadline.
const HAS_DEADLINE: u16 = 1 << 15;
/// A flag in a stored string's head: the value has metadata other than the default.
const HAS_METADATA: u16 = 1 << 14;
/// A flag in a stored string's head: the key belongs to a session.
const HAS_OWNER: u16 = 1 << 13;
/// In a stored string's head, in place of a key length that does not fit: a `u64` in front of the key has the length.
const LONG_KEY: u16 = HAS_OWNER - 1;
const REVISION_AT: usize = 2;
/// Bytes of a stored string's head and revision, which precede its deadline or its key.
const FIXED_BYTES: usize = 10;
const DEADLINE_BYTES: usize = 8;
const METADATA_BYTES: usize = 6;
const OWNER_BYTES: usize = 8;

/// What ends a key besides a write: its deadline, and the session that owns it.
struct Lifetime {
    deadline: Option<LogTime>,
    owner: Option<SessionId>,
}

impl Lifetime {
    fn until(deadline: Option<LogTime>) -> Self {
        Self { deadline, owner: None }
    }
}

impl StoredString {
    fn new(
        key: &[u8],
        value: &[u8],
        metadata: ValueMetadata,
        revision: Revision,
        Lifetime { deadline, owner }: Lifetime,
    ) -> Self {
        let flag = if deadline.is_some() { HAS_DEADLINE } else { 0 }
            | if metadata.is_default() { 0 } else { HAS_METADATA }
            | if owner.is_some() { HAS_OWNER } else { 0 };
        let [a, b, c, d] = metadata.flags.to_be_bytes();
        let packed: [u8; METADATA_BYTES] = [a, b, c, d, metadata.is_stale.into(), metadata.is_claimed.into()];
        let metadata = if metadata.is_default() { &[] } else { &packed[..] };
        let short_len = u16::try_from(key.len()).unwrap_or(LONG_KEY).min(LONG_KEY);
        let (head, long_len) = (flag | short_len, (key.len() as u64).to_be_bytes());
        let long_len = if short_len == LONG_KEY { &long_len[..] } else { &[] };
        let deadline = deadline.map(|deadline| deadline.0.to_be_bytes());
        let deadline = deadline.as_ref().map_or(&[][..], <[u8; DEADLINE_BYTES]>::as_slice);
        let owner = owner.map(|owner| owner.0.to_be_bytes());
        let owner = owner.as_ref().map_or(&[][..], <[u8; OWNER_BYTES]>::as_slice);
        let parts =
            [&head.to_be_bytes()[..], &revision.0.to_be_bytes(), deadline, metadata, owner, long_len, key, value];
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

    fn copy_with(&self, revision: Revision, deadline: Option<LogTime>, owner: Option<SessionId>) -> Self {
        Self::new(self.sort_key(), self.value_bytes(), self.metadata(), revision, Lifetime { deadline, owner })
    }

    /// Replaces the string's value with one of the same length and metadata, unless the string has a deadline or an
    /// owner, or is shared. Returns whether the value was replaced.
    pub(super) fn try_overwrite(&mut self, value: &Value, revision: Revision) -> bool {
        let (start, metadata, value) = (self.key_range().end, value.metadata(), value.as_bytes());
        let fits = !self.has_deadline()
            && !self.has_owner()
            && self.0.len() == start + value.len()
            && self.metadata() == metadata;
        let Some(bytes) = Arc::get_mut(&mut self.0).filter(|_| fits) else { return false };
        bytes[REVISION_AT..FIXED_BYTES].copy_from_slice(&revision.0.to_be_bytes());
        bytes[start..].copy_from_slice(value);
        true
    }

    pub fn value_bytes(&self) -> &[u8] {
        &self.0[self.key_range().end..]
    }

    /// Returns the value, sharing its bytes without a copy.
    pub fn value(&self) -> Value {
        let bytes = Bytes::from_owner(StringValueOwner(self.clone()));
        Value::try_from(bytes).expect("what was a value is one").with_metadata(self.metadata())
    }

    pub fn metadata(&self) -> ValueMetadata {
        if !self.has_metadata() {
            return ValueMetadata::default();
        }
        let packed: &[u8; METADATA_BYTES] = self.0[self.metadata_at()..].first_chunk().expect("its head says so");
        let [flags @ .., is_stale, is_claimed] = *packed;
        ValueMetadata { flags: u32::from_be_bytes(flags), is_stale: is_stale != 0, is_claimed: is_claimed != 0 }
    }

    pub(crate) fn deadline(&self) -> Option<LogTime> {
        self.has_deadline().then(|| LogTime(self.read_u64_at(FIXED_BYTES)))
    }

    fn owner(&self) -> Option<SessionId> {
        self.has_owner().then(|| SessionId(self.read_u64_at(self.owner_at())))
    }

    fn sort_key(&self) -> &[u8] {
        &self.0[self.key_range()]
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision(self.read_u64_at(REVISION_AT))
    }

    fn header(&self) -> u16 {
        u16::from_be_bytes([self.0[0], self.0[1]])
    }

    fn has_deadline(&self) -> bool {
        self.header() & HAS_DEADLINE != 0
    }

    fn has_metadata(&self) -> bool {
        self.header() & HAS_METADATA != 0
    }

    fn has_owner(&self) -> bool {
        self.header() & HAS_OWNER != 0
    }

    fn metadata_at(&self) -> usize {
        FIXED_BYTES + DEADLINE_BYTES * usize::from(self.has_deadline())
    }

    fn owner_at(&self) -> usize {
        self.metadata_at() + METADATA_BYTES * usize::from(self.has_metadata())
    }

    fn key_range(&self) -> Range<usize> {
        let start = self.owner_at() + OWNER_BYTES * usize::from(self.has_owner());
        let (start, len) = match self.header() & LONG_KEY {
            LONG_KEY => (start + size_of::<u64>(), usize::try_from(self.read_u64_at(start)).expect("it was a length")),
            len => (start, len.into()),
        };
        start..start + len
    }

    fn read_u64_at(&self, at: usize) -> u64 {
        let bytes = self.0[at..].first_chunk();
        u64::from_be_bytes(*bytes.expect("it was made with all its parts"))
    }
}

impl fmt::Debug for StoredString {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Plain")
            .field("key", &Key::from_sort_key(self.sort_key()))
            .field("value", &self.value())
            .field("revision", &self.revision())
            .field("deadline", &self.deadline())
            .field("owner", &self.owner())
            .finish()
    }
}

/// Owns a stored string and exposes its value.
struct StringValueOwner(StoredString);

impl AsRef<[u8]> for StringValueOwner {
    fn as_ref(&self) -> &[u8] {
        self.0.value_bytes()
    }
}
