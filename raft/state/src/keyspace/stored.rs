//! A key and its value in one shared allocation.

use std::borrow::Cow;
use std::fmt;
use std::ops::{Deref, Range};

use bytes::Bytes;
use steadfast_codec::types::{Database, Key, LogTime, Revision, Value, ValueMetadata};
use triomphe::Arc;

use crate::entry::session::SessionId;
use crate::failure::{Failure, WRONG_TYPE};
use crate::values::bloom::Bloom;
use crate::values::bucket;
use crate::values::collection::{Collection, KeyContent, ReportedValue, ValueType};
use crate::values::hash::Hash;
use crate::values::list::List;
use crate::values::packed::{self, PackedCollection};
use crate::values::sequence::prefetch_bytes;
use crate::values::set::Set;
use crate::values::stream::Stream;
use crate::values::zset::SortedSet;

/// Begins the name of a key under which an import or a restore builds a collection.
pub(crate) const STAGING_PREFIX: &str = "\0steadfast:staging:";

/// A key with all that is stored under it. Clones share the allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredKeyValue {
    /// A string, or a [packed] collection.
    Flat(StoredString),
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
/// `key` is the sort key. `head` has its length (see also [`LONG_KEY`]), and says whether there is a
/// [deadline](HAS_DEADLINE), [metadata](HAS_METADATA) and an [owner](HAS_OWNER), and whether the value
/// [is a collection](IS_PACKED). One allocation instead of three, without the weak count of the standard library's `Arc`,
/// is what makes many small keys fit. A long string that has grown is followed by [room to grow](HAS_SPARE).
#[derive(Clone, Eq)]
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

pub(crate) trait FromStoredValue {
    /// A reference, or for the types that can be packed a [`Cow`].
    type Ref<'a>: Deref<Target = Self>;

    fn from_stored(stored: &StoredKeyValue) -> Option<Self::Ref<'_>>;
}

pub(crate) trait CollectionDowncast: Default + Into<Collection> {
    fn from_collection_mut(collection: &mut Collection) -> Option<&mut Self>;
}

impl FromStoredValue for StoredString {
    type Ref<'a> = &'a Self;

    fn from_stored(stored: &StoredKeyValue) -> Option<&Self> {
        match stored {
            StoredKeyValue::Flat(flat) if flat.header() & IS_PACKED == 0 => Some(flat),
            StoredKeyValue::Flat(_) | StoredKeyValue::Collection(_) => None,
        }
    }
}

macro_rules! collections {
    (packed: $($packed:ident)*; unpacked: $($unpacked:ident)*) => {
        $(impl FromStoredValue for $packed {
            type Ref<'a> = Cow<'a, Self>;

            fn from_stored(stored: &StoredKeyValue) -> Option<Cow<'_, Self>> {
                match stored.as_collection()? {
                    Cow::Borrowed(Collection::$packed(it)) => Some(Cow::Borrowed(it)),
                    Cow::Owned(Collection::$packed(it)) => Some(Cow::Owned(it)),
                    _ => None,
                }
            }
        })*

        $(impl FromStoredValue for $unpacked {
            type Ref<'a> = &'a Self;

            fn from_stored(stored: &StoredKeyValue) -> Option<&Self> {
                if let Collection::$unpacked(it) = stored.as_unpacked()? { Some(it) } else { None }
            }
        })*

        collections! { $($packed)* $($unpacked)* }
    };
    ($($name:ident)*) => {$(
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

collections! { packed: Hash List Set SortedSet; unpacked: Stream Bloom }

impl StoredKeyValue {
    /// Copies a key and plain bytes into one allocation.
    pub(crate) fn new(key: &Key, value: &Value, revision: Revision, deadline: Option<LogTime>) -> Self {
        let value = FlatValue::String(value.as_bytes(), value.metadata());
        Self::Flat(StoredString::new(key.sort_key(), value, revision, Lifetime::until(deadline)))
    }

    pub(crate) fn from_collection(
        key: &Key,
        collection: Collection,
        revision: Revision,
        deadline: Option<LogTime>,
    ) -> Self {
        Self::pack_if_small(key.sort_key(), collection, revision, Lifetime::until(deadline))
    }

    fn pack_if_small(sort_key: &[u8], mut collection: Collection, revision: Revision, lifetime: Lifetime) -> Self {
        if let Some(bytes) = packed::pack(&collection) {
            return Self::Flat(StoredString::new(
                sort_key,
                FlatValue::Packed(PackedCollection(&bytes)),
                revision,
                lifetime,
            ));
        }
        // Track changes from here on, also for a collection loaded from a snapshot.
        collection.take_dirty_flag();
        let (sort_key, deadline, owner) = (sort_key.into(), lifetime.deadline, lifetime.owner.map(Box::new));
        Self::Collection(Arc::new(StoredCollection { sort_key, revision, deadline, collection, owner }))
    }

    /// Runs `update` on the key's collection, and returns whether it has changed anything. Only then does the
    /// key get this revision and owner.
    pub(super) fn update_collection(
        &mut self,
        revision: Revision,
        owner: Option<SessionId>,
        update: &mut dyn FnMut(&mut Collection) -> Result<(), Failure>,
    ) -> Result<bool, Failure> {
        let (lifetime, mut unpacked) = (Lifetime { deadline: self.deadline(), owner }, None);
        let collection = match self {
            Self::Flat(flat) => unpacked.insert(flat.packed().ok_or(WRONG_TYPE)?.unpack()),
            Self::Collection(collected) => &mut Arc::make_mut(collected).collection,
        };
        update(collection)?;
        if !collection.take_dirty_flag() {
            return Ok(false);
        }
        if let Self::Collection(collected) = self {
            let collected = Arc::make_mut(collected);
            (collected.revision, collected.owner) = (revision, owner.map(Box::new));
            unpacked = packed::pack(&collected.collection).map(|_| collected.collection.clone());
        }
        if let Some(collection) = unpacked {
            *self = Self::pack_if_small(self.sort_key(), collection, revision, lifetime);
        }
        Ok(true)
    }

    /// Returns a client's lease to fill a missing key. It is stored as a collection without items, which no key holds.
    pub(crate) fn new_miss_lease(key: &Key, revision: Revision, deadline: LogTime) -> Self {
        Self::from_collection(key, List::default().into(), revision, Some(deadline))
    }

    pub fn is_miss_lease(&self) -> bool {
        self.as_unpacked().is_some_and(Collection::is_empty)
    }

    /// Returns this key's entry for the deadline index. An unpacked collection gets a placeholder: otherwise the index would
    /// share it, and each change would copy it.
    pub(crate) fn to_deadline_index_entry(&self) -> Self {
        match self {
            Self::Flat(_) => self.clone(),
            Self::Collection(it) => Self::placeholder(&it.sort_key, it.deadline),
        }
    }

    /// Returns a hash's placeholder in the index of earliest field expiries.
    pub(crate) fn field_deadline_entry(sort_key: &[u8], end: LogTime) -> Self {
        Self::placeholder(sort_key, Some(end))
    }

    fn placeholder(sort_key: &[u8], deadline: Option<LogTime>) -> Self {
        let nothing = FlatValue::String(&[], ValueMetadata::default());
        Self::Flat(StoredString::new(sort_key, nothing, Revision::default(), Lifetime::until(deadline)))
    }

    pub(crate) fn first_field_deadline(&self) -> Option<LogTime> {
        self.as_unpacked().and_then(Collection::first_field_deadline)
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
            Self::Flat(flat) => flat.sort_key(),
            Self::Collection(collected) => &collected.sort_key,
        }
    }

    /// Brings what a command reads first into the processor's cache.
    pub(super) fn prefetch(&self) {
        match self {
            Self::Flat(flat) => prefetch_bytes(&flat.0),
            Self::Collection(collected) => {
                prefetch_bytes(&collected.sort_key);
                collected.collection.entries().prefetch();
                if let Collection::SortedSet(set) = &collected.collection {
                    set.by_name().entries().prefetch();
                }
            }
        }
    }

    pub(super) fn reference_count(&self) -> usize {
        match self {
            Self::Flat(flat) => Arc::strong_count(&flat.0),
            Self::Collection(collected) => Arc::strong_count(collected),
        }
    }

    pub fn to_key(&self) -> Key {
        Key::from_sort_key(self.sort_key())
    }

    pub fn kind(&self) -> ValueType {
        match self {
            Self::Flat(flat) => flat.packed().map_or(ValueType::String, PackedCollection::kind),
            Self::Collection(collected) => collected.collection.kind(),
        }
    }

    /// Returns the content. Only a small collection is copied.
    pub fn content(&self) -> KeyContent {
        match self {
            Self::Flat(flat) => match flat.packed() {
                Some(packed) => KeyContent::Collection(packed.unpack()),
                None => KeyContent::Value(flat.value()),
            },
            Self::Collection(collected) => KeyContent::Collection(collected.collection.clone()),
        }
    }

    pub fn value_or_type(&self) -> ReportedValue {
        self.as_string().map_or_else(|| ReportedValue::Collection(self.kind()), |it| ReportedValue::Value(it.value()))
    }

    /// Returns the key's collection, which is unpacked for the caller if it is small.
    pub fn as_collection(&self) -> Option<Cow<'_, Collection>> {
        match self {
            Self::Flat(flat) => Some(Cow::Owned(flat.packed()?.unpack())),
            Self::Collection(collected) => Some(Cow::Borrowed(&collected.collection)),
        }
    }

    /// Returns the key's collection unless it is packed, as none is that is large or empty, or has fields that expire.
    pub fn as_unpacked(&self) -> Option<&Collection> {
        match self {
            Self::Flat(_) => None,
            Self::Collection(collected) => Some(&collected.collection),
        }
    }

    pub(crate) fn is_collection(&self) -> bool {
        self.as_string().is_none()
    }

    /// Returns the length of a string, or the accounted bytes of a collection.
    pub fn value_bytes(&self) -> u64 {
        self.packed_and_unpacked_bytes().1
    }

    /// Returns the bytes of the value as it is stored, and its [`Self::value_bytes`].
    pub(super) fn packed_and_unpacked_bytes(&self) -> (u64, u64) {
        match self {
            Self::Flat(flat) => {
                let bytes = flat.value_bytes().len() as u64;
                (bytes, flat.packed().map_or(bytes, PackedCollection::accounted_bytes))
            }
            Self::Collection(collected) => {
                let bytes = collected.collection.accounted_bytes();
                (bytes, bytes)
            }
        }
    }

    pub fn as_string(&self) -> Option<&StoredString> {
        StoredString::from_stored(self)
    }

    /// Returns the shard's revision right after the key's last change.
    pub fn revision(&self) -> Revision {
        match self {
            Self::Flat(flat) => flat.revision(),
            Self::Collection(collected) => collected.revision,
        }
    }

    pub fn deadline(&self) -> Option<LogTime> {
        match self {
            Self::Flat(flat) => flat.deadline(),
            Self::Collection(collected) => collected.deadline,
        }
    }

    /// Returns the session that owns the key, if it is ephemeral. Release 0.3 stored owners only in the session table.
    pub fn owner(&self) -> Option<SessionId> {
        match self {
            Self::Flat(flat) => flat.owner(),
            Self::Collection(collected) => collected.owner.as_deref().copied(),
        }
    }

    pub(crate) fn with_owner(mut self, owner: Option<SessionId>) -> Self {
        match &mut self {
            Self::Flat(flat) if flat.owner() == owner => {}
            Self::Flat(flat) => *flat = flat.copy_with(flat.revision(), flat.deadline(), owner),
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
            Self::Flat(flat) => {
                match (deadline.filter(|_| flat.has_deadline() && !flat.has_owner()), Arc::get_mut(&mut flat.0)) {
                    (Some(deadline), Some(bytes)) => {
                        bytes[REVISION_AT..FIXED_BYTES].copy_from_slice(&revision.0.to_be_bytes());
                        bytes[FIXED_BYTES..][..DEADLINE_BYTES].copy_from_slice(&deadline.0.to_be_bytes());
                    }
                    _ => *flat = flat.copy_with(revision, deadline, owner),
                }
            }
        }
    }

    /// Returns a copy in which every log time is replaced. `None`: the key holds none.
    pub(super) fn with_shifted_times(&self, shift: impl Fn(LogTime) -> LogTime) -> Option<Self> {
        let deadline = self.deadline().map(&shift);
        if self.kind() == ValueType::Stream || self.first_field_deadline().is_some() {
            let mut collection = self.as_collection()?.into_owned();
            collection.shift_times(shift);
            let lifetime = Lifetime { deadline, owner: self.owner() };
            return Some(Self::pack_if_small(self.sort_key(), collection, self.revision(), lifetime));
        }
        let string = self.as_string();
        if let Some(bucket) = string.and_then(|it| bucket::with_shifted_time(it.value_bytes(), it.metadata(), shift)) {
            let value = FlatValue::String(bucket.as_bytes(), bucket.metadata());
            let lifetime = Lifetime { deadline, owner: self.owner() };
            return Some(Self::Flat(StoredString::new(self.sort_key(), value, self.revision(), lifetime)));
        }
        let mut copy = deadline.map(|_| self.clone())?;
        copy.set_deadline(deadline, self.revision());
        Some(copy)
    }

    /// Returns when the key ceases to exist: its deadline, or when a hash's last field expires.
    pub fn effective_deadline(&self) -> Option<LogTime> {
        let last = self.as_unpacked().and_then(Collection::last_field_deadline);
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
/// A flag in a stored string's head: the value is a packed collection.
const IS_PACKED: u16 = 1 << 12;
/// A flag in a stored string's head: zeros follow the value, and then a `u64` that says where the value ends.
const HAS_SPARE: u16 = 1 << 11;
/// A flag in a stored string's head: [`ValueMetadata::is_item`], which so takes no space.
const IS_ITEM: u16 = 1 << 10;
/// A string that outgrows its allocation gets 1/N more, so that appending takes amortized constant time.
const SPARE_DIVISOR: usize = 16;
/// In a stored string's head, in place of a key length that does not fit: a `u64` in front of the key has the length.
const LONG_KEY: u16 = IS_ITEM - 1;
const REVISION_AT: usize = 2;
/// Bytes of a stored string's head and revision, which precede its deadline or its key.
const FIXED_BYTES: usize = 10;
const DEADLINE_BYTES: usize = 8;
const METADATA_BYTES: usize = 6;
const OWNER_BYTES: usize = 8;

#[derive(Clone, Copy)]
enum FlatValue<'a> {
    String(&'a [u8], ValueMetadata),
    Packed(PackedCollection<'a>),
}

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
    fn new(key: &[u8], value: FlatValue<'_>, revision: Revision, Lifetime { deadline, owner }: Lifetime) -> Self {
        steadfast_codec::budget::check();
        let (value, metadata, form) = match value {
            FlatValue::String(bytes, metadata) => (bytes, metadata, 0),
            FlatValue::Packed(packed) => (packed.0, ValueMetadata::default(), IS_PACKED),
        };
        let flag = form
            | if deadline.is_some() { HAS_DEADLINE } else { 0 }
            | if metadata.has_fields() { HAS_METADATA } else { 0 }
            | if metadata.is_item { IS_ITEM } else { 0 }
            | if owner.is_some() { HAS_OWNER } else { 0 };
        let [a, b, c, d] = metadata.flags.to_be_bytes();
        let packed: [u8; METADATA_BYTES] = [a, b, c, d, metadata.is_stale.into(), metadata.is_claimed.into()];
        let metadata = if metadata.has_fields() { &packed[..] } else { &[] };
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
        let value = self.packed().map_or(FlatValue::String(self.value_bytes(), self.metadata()), FlatValue::Packed);
        Self::new(self.sort_key(), value, revision, Lifetime { deadline, owner })
    }

    fn packed(&self) -> Option<PackedCollection<'_>> {
        (self.header() & IS_PACKED != 0).then(|| PackedCollection(self.value_bytes()))
    }

    /// Replaces the string's value with one of the same length and metadata, unless the string has a deadline or an
    /// owner, or is shared. Returns whether the value was replaced.
    pub(super) fn try_overwrite(&mut self, value: &Value, revision: Revision) -> bool {
        let (start, metadata, value) = (self.key_range().end, value.metadata(), value.as_bytes());
        let fits = self.header() & (HAS_DEADLINE | HAS_OWNER | IS_PACKED | HAS_SPARE) == 0
            && self.0.len() == start + value.len()
            && self.metadata() == metadata;
        let Some(bytes) = Arc::get_mut(&mut self.0).filter(|_| fits) else { return false };
        bytes[REVISION_AT..FIXED_BYTES].copy_from_slice(&revision.0.to_be_bytes());
        bytes[start..].copy_from_slice(value);
        true
    }

    /// Gives the string this revision, pads it with zeros to `len_min` bytes, and returns its value to be changed. The
    /// string is copied only if it is shared or has no room.
    pub(super) fn value_mut(&mut self, len_min: usize, revision: Revision) -> &mut [u8] {
        let start = self.key_range().end;
        let end = self.value_end().max(start + len_min);
        let capacity = self.0.len() - if self.has_spare() { size_of::<u64>() } else { 0 };
        if capacity < end {
            *self = self.copy_with_capacity(end + end / SPARE_DIVISOR);
        } else if !self.0.is_unique() {
            self.0 = Arc::from(&self.0[..]);
        }
        let has_spare = self.has_spare();
        let bytes = Arc::get_mut(&mut self.0).expect("a shared one was copied");
        bytes[REVISION_AT..FIXED_BYTES].copy_from_slice(&revision.0.to_be_bytes());
        if has_spare {
            *bytes.last_chunk_mut().expect("its head says so") = (end as u64).to_be_bytes();
        }
        &mut bytes[start..end]
    }

    fn copy_with_capacity(&self, capacity: usize) -> Self {
        let end = self.value_end();
        let mut copy: Arc<[u8]> = std::iter::repeat_n(0, capacity + size_of::<u64>()).collect();
        let bytes = Arc::get_mut(&mut copy).expect("nobody else has it yet");
        bytes[..end].copy_from_slice(&self.0[..end]);
        bytes[..REVISION_AT].copy_from_slice(&(self.header() | HAS_SPARE).to_be_bytes());
        bytes[capacity..].copy_from_slice(&(end as u64).to_be_bytes());
        Self(copy)
    }

    pub fn value_bytes(&self) -> &[u8] {
        &self.0[self.key_range().end..self.value_end()]
    }

    fn value_end(&self) -> usize {
        if !self.has_spare() {
            return self.0.len();
        }
        usize::try_from(self.read_u64_at(self.0.len() - size_of::<u64>())).expect("it was a length")
    }

    fn has_spare(&self) -> bool {
        self.header() & HAS_SPARE != 0
    }

    /// Returns the value, sharing its bytes without a copy.
    pub fn value(&self) -> Value {
        let bytes = Bytes::from_owner(StringValueOwner(self.clone()));
        Value::try_from(bytes).expect("what was a value is one").with_metadata(self.metadata())
    }

    pub fn metadata(&self) -> ValueMetadata {
        let is_item = self.header() & IS_ITEM != 0;
        if !self.has_metadata() {
            return ValueMetadata { is_item, ..ValueMetadata::default() };
        }
        let packed: &[u8; METADATA_BYTES] = self.0[self.metadata_at()..].first_chunk().expect("its head says so");
        let [flags @ .., is_stale, is_claimed] = *packed;
        ValueMetadata {
            flags: u32::from_be_bytes(flags),
            is_stale: is_stale != 0,
            is_claimed: is_claimed != 0,
            is_item,
        }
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

/// Room to grow makes no difference.
impl PartialEq for StoredString {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || self.header() | HAS_SPARE == other.header() | HAS_SPARE
                && self.0[REVISION_AT..self.value_end()] == other.0[REVISION_AT..other.value_end()]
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
