//! The state as a stream of bytes: what snapshots hold, and what replicas are compared by.
//!
//! ```text
//!   header    version u8 = 3 to 8 | now u64 | applied u64 | epoch u64 | slots | meta | keys u64
//!             since version 5: | uses
//!             for each namespace: | evicted u64 | uses
//!             since version 8: | the release whose rules apply | [`Removals`]
//!   uses      sketch of counts; since version 7: | sketch of ghosts | queued keys u64
//!   sketch    next page u32 | ticks u64 | pages u32
//!   each key, ascending
//!             revision u64 | option deadline u64 | key | type u8, since version 4 | value
//!   for the uses of the shard, then those of each namespace: pages of counts | pages of ghosts | queued keys
//!   value     of a string its bytes; of a collection items u64 | item ...
//!
//!   slots, option, key: as in entries; type: see [`Form`]; item: see [`Collection::put_item`]
//!   meta: the cluster's map
//! ```
//!
//! Version 4 is written only when needed: for a map that records the release that all nodes run, or for a collection,
//! which no log has before that; version 5 when keys are evicted or a policy is set; version 6 once there have been
//! users, functions or namespaces; version 7 for the S3-FIFO queues; version 8 once a batch has named its release.
//! Earlier versions are still read: version 1 had no
//! map, and the map of version 2 had a fixed set of nodes.
//!
//! Everything else is derived: the deadline index and the byte count follow from the keys. Expired keys stay in the
//! stream until an entry removes them, the same entry on all replicas. So two states are equal exactly when their
//! streams are (invariant 3 of the design).
//!
//! Chunk boundaries ignore the content: a long value spans several chunks. Streaming a collection takes at most one
//! chunk of extra memory.

use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use steadfast_codec::limits::CHUNK_BYTES;
use steadfast_codec::types::{Key, LogTime, Release, Revision};
use steadfast_codec::{Decode, DecodeError, Encode, Format, SLOTS, Sink, Source, layout};
use xxhash_rust::xxh3::Xxh3;

use super::State;
use super::meta::Meta;
use crate::entry::eviction::Policy;
use crate::keyspace::namespaces::Activity;
use crate::keyspace::removals::Removals;
use crate::keyspace::sketch::{Page, Sketch};
use crate::keyspace::stored::Stored;
use crate::keyspace::uses::Uses;
use crate::keyspace::{Keyspace, tree};
use crate::values::collection::{Collection, Form, Kind};
use crate::values::sequence;

/// The latest version.
const CONTENT_VERSION: u8 = 8;
/// The last version of release 0.2.
const CONTENT_VERSION_QUEUES: u8 = 7;
/// The version before S3-FIFO.
const CONTENT_VERSION_SETTINGS: u8 = 6;
/// The version before users.
const CONTENT_VERSION_EVICTING: u8 = 5;
/// The version before eviction.
const CONTENT_VERSION_TYPED: u8 = 4;
/// The version that the first release reads.
const CONTENT_VERSION_FIRST: u8 = 3;
/// The version before the cluster's map.
const CONTENT_VERSION_MAPLESS: u8 = 1;

impl State {
    /// Returns the content stream, in chunks of [`CHUNK_BYTES`]; the last may be shorter.
    pub fn chunks(&self) -> impl Iterator<Item = Bytes> {
        let mut buffer = BytesMut::with_capacity(2 * CHUNK_BYTES);
        let is_first = self.meta.release() == Release::FIRST && !self.keyspace.has_collections();
        let uses = self.keyspace.uses();
        let settings = [
            self.meta.users().version,
            self.meta.libraries().version,
            self.meta.namespaces().version,
        ];
        let all_uses =
            [uses].into_iter().chain(self.namespaces().activity().iter().map(|it| &it.uses));
        let version = if Release::V0_3 <= self.keyspace.release() {
            CONTENT_VERSION
        } else if all_uses.clone().any(Uses::has_queues) {
            CONTENT_VERSION_QUEUES
        } else if settings != [0; 3] {
            CONTENT_VERSION_SETTINGS
        } else if self.meta.eviction() != Policy::NoEviction || !uses.counts.pages().is_empty() {
            CONTENT_VERSION_EVICTING
        } else if is_first {
            CONTENT_VERSION_FIRST
        } else {
            CONTENT_VERSION_TYPED
        };
        (version, self.now(), self.applied(), self.epoch).put(&mut buffer);
        SLOTS.put(&self.slots.to_vec(), &mut buffer);
        self.meta.put(&mut buffer, version);
        self.keys().put(&mut buffer);
        if CONTENT_VERSION_EVICTING <= version {
            put_uses(&mut buffer, uses, version);
        }
        for Activity { evicted, uses } in self.namespaces().activity() {
            evicted.put(&mut buffer);
            put_uses(&mut buffer, uses, version);
        }
        if CONTENT_VERSION_QUEUES < version {
            (self.keyspace.release(), self.keyspace.removals()).put(&mut buffer);
        }
        Chunks {
            buffer,
            version,
            keys: self.keyspace.iter(),
            items: None,
            uses: all_uses.flat_map(parts),
        }
    }

    /// Returns xxh3-128 of the content stream.
    pub fn hash(&self) -> u128 {
        let mut hash = Xxh3::new();
        self.chunks().for_each(|chunk| hash.update(&chunk));
        hash.digest128()
    }
}

/// The chunks of a state's content stream.
struct Chunks<'a, U> {
    /// What the next chunk begins with. At most a chunk and one key with its value, or one item.
    buffer: BytesMut,
    version: u8,
    keys: tree::Iter<'a>,
    /// The remaining items of a collection.
    items: Option<(&'a Collection, sequence::Iter<'a>)>,
    uses: U,
}

/// A part of the usage data, which follows the keys.
enum Part<'a> {
    Page(&'a Page),
    Queued(&'a [u8]),
}

fn parts(uses: &Uses) -> impl Iterator<Item = Part<'_>> {
    let pages = uses.counts.pages().iter().chain(uses.ghosts.pages());
    pages.map(|page| Part::Page(page)).chain(uses.small.iter().map(|key| Part::Queued(key.bytes())))
}

impl<'a, U: Iterator<Item = Part<'a>>> Iterator for Chunks<'a, U> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        while self.buffer.len() < CHUNK_BYTES {
            if let Some((collection, items)) = &mut self.items {
                match items.next() {
                    Some(item) => collection.put_item(&mut self.buffer, item),
                    None => self.items = None,
                }
                continue;
            }
            let Some(stored) = self.keys.next() else {
                match self.uses.next() {
                    Some(Part::Page(page)) => self.buffer.extend_from_slice(page),
                    Some(Part::Queued(key)) => self.buffer.bytes16(key),
                    None => break,
                }
                continue;
            };
            (stored.revision(), stored.deadline()).put(&mut self.buffer);
            self.buffer.bytes16(stored.key());
            if CONTENT_VERSION_TYPED <= self.version {
                let form = stored.collection().map(Collection::form);
                form.unwrap_or(Form::of(Kind::String)).put(&mut self.buffer);
            }
            match stored {
                Stored::Plain(plain) => self.buffer.bytes32(plain.value_bytes()),
                Stored::Collected(collected) => {
                    let collection = collected.collection();
                    let items = collection.entries();
                    (items.len() as u64).put(&mut self.buffer);
                    self.items = Some((collection, items.iter()));
                }
            }
        }
        let len = self.buffer.len().min(CHUNK_BYTES);
        (0 < len).then(|| self.buffer.split_to(len).freeze())
    }
}

/// Rebuilds a state from its content stream.
#[derive(Debug, Default)]
pub struct Loader {
    /// The bytes received of the next part. At most a chunk and the header, or a chunk and one key with its value, or
    /// one item.
    buffer: BytesMut,
    version: u8,
    state: State,
    /// The collection whose items are still being read.
    open: Option<Open>,
    /// How many keys are still to come. `None` before the header.
    keys_left: Option<u64>,
    /// The key usage data read so far, and what remains.
    uses: (Uses, Left),
    /// The same for each namespace.
    activity: Vec<(Activity, Left)>,
}

/// The parts of usage data still to be read.
#[derive(Debug, Default, PartialEq, Eq)]
struct Left {
    count_pages: u32,
    ghost_pages: u32,
    queued_keys: u64,
}

impl Left {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Takes the next of them off the front of `input`.
    fn take(&mut self, uses: &mut Uses, input: &mut &[u8]) -> Result<(), DecodeError> {
        let sketches =
            [(&mut uses.counts, &mut self.count_pages), (&mut uses.ghosts, &mut self.ghost_pages)];
        if let Some((sketch, left)) = sketches.into_iter().find(|(_, left)| 0 < **left) {
            sketch.add_page(input.read()?);
            *left -= 1;
        } else {
            uses.small.push(Key::get(input)?.as_bytes());
            self.queued_keys -= 1;
        }
        Ok(())
    }
}

/// A partly read collection.
#[derive(Debug)]
struct Open {
    head: Head,
    form: Form,
    collection: Collection,
    /// How many items are still to come.
    left: u64,
}

/// The header of a value.
#[derive(Debug)]
struct Head {
    revision: Revision,
    deadline: Option<LogTime>,
    key: Key,
}

/// Why a content stream is invalid. Another snapshot may still be usable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// Its bytes are malformed.
    #[error("the content cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    /// A key, or an item of a collection, is out of order.
    #[error("the keys of the content are out of order, or the items of a collection")]
    Disorder,
    /// A key claims a revision that the shard had not reached.
    #[error("a key of the content has revision {found}, yet only {applied} mutations were applied")]
    FromTheFuture {
        /// The key's revision.
        found: Revision,
        /// The count of mutations in the header.
        applied: Revision,
    },
}

impl Loader {
    /// Feeds the next bytes of the stream, split anywhere.
    ///
    /// After an error the loader is unusable.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), LoadError> {
        self.buffer.extend_from_slice(bytes);
        while !self.buffer.is_empty() {
            match self.take_one() {
                Err(LoadError::Malformed(DecodeError::Truncated)) => return Ok(()),
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// Returns the state, if the stream was complete.
    pub fn finish(self) -> Result<State, LoadError> {
        match (self.open, self.keys_left, self.uses) {
            (None, Some(0), (uses, left))
                if left.is_empty() && self.activity.iter().all(|(_, left)| left.is_empty()) =>
            {
                let mut state = self.state;
                state.keyspace.set_uses(uses);
                state.keyspace.set_activity(self.activity.into_iter().map(|(it, _)| it).collect());
                Ok(state)
            }
            _ => Err(DecodeError::Truncated.into()),
        }
    }

    /// Takes the header, one key or one item off the buffer. If truncated, consumes nothing and needs more input.
    fn take_one(&mut self) -> Result<(), LoadError> {
        let mut input = &self.buffer[..];
        match (&mut self.open, self.keys_left) {
            (Some(Open { form, collection, left, .. }), _) => {
                if !collection.get_item(*form, &mut input)? {
                    return Err(LoadError::Disorder);
                }
                *left -= 1;
            }
            (None, None) => {
                let (version, mut state, keys) = get_header(&mut input)?;
                if CONTENT_VERSION_EVICTING <= version {
                    self.uses = get_uses(&mut input, version)?;
                }
                let namespaces = state.meta.namespaces().list().iter();
                self.activity = namespaces
                    .map(|_| get_activity(&mut input, version))
                    .collect::<Result<_, _>>()?;
                if CONTENT_VERSION_QUEUES < version {
                    get_rules(&mut input, &mut state.keyspace)?;
                }
                (self.version, self.state) = (version, state);
                self.keys_left = Some(keys);
            }
            (None, Some(0)) => {
                let of_namespaces = self.activity.iter_mut().map(|(it, left)| (&mut it.uses, left));
                let mut all =
                    [(&mut self.uses.0, &mut self.uses.1)].into_iter().chain(of_namespaces);
                let trailing = DecodeError::Trailing { bytes: input.len() };
                let (uses, left) = all.find(|(_, left)| !left.is_empty()).ok_or(trailing)?;
                left.take(uses, &mut input)?;
            }
            (None, Some(left)) => {
                let head = Head::get(&mut input)?;
                let is_typed = CONTENT_VERSION_TYPED <= self.version;
                let string = Form::of(Kind::String);
                let form = if is_typed { Form::get(&mut input)? } else { string };
                match Collection::new(form.kind) {
                    None => {
                        let value = input.read()?;
                        let Head { revision, deadline, key } = head;
                        self.state.load(Stored::new(&key, &value, revision, deadline))?;
                    }
                    Some(collection) => {
                        let left = input.read()?;
                        // A lease has none.
                        if left == 0 && head.deadline.is_none() {
                            return Err(DecodeError::OutOfBounds { what: "collection" }.into());
                        }
                        self.open = Some(Open { head, form, collection, left });
                    }
                }
                self.keys_left = Some(left - 1);
            }
        }
        if let Some(Open { head, collection, .. }) = self.open.take_if(|it| it.left == 0) {
            let Head { revision, deadline, key } = head;
            self.state.load(Stored::collected(&key, collection, revision, deadline))?;
        }
        let taken = self.buffer.len() - input.len();
        self.buffer.advance(taken);
        Ok(())
    }
}

impl State {
    /// Stores the next key of a content stream.
    fn load(&mut self, stored: Stored) -> Result<(), LoadError> {
        let (found, applied) = (stored.revision(), self.applied());
        if applied < found {
            return Err(LoadError::FromTheFuture { found, applied });
        }
        if self.keyspace.last().is_some_and(|last| stored.key() <= last.key()) {
            return Err(LoadError::Disorder);
        }
        let replaced = self.keyspace.store(stored);
        assert!(replaced.is_none(), "it comes behind all keys");
        Ok(())
    }
}

/// Takes the header off the front of `input`: the version, the state without its keys, and their number.
fn get_header(input: &mut &[u8]) -> Result<(u8, State, u64), DecodeError> {
    let version = input.read()?;
    if !(CONTENT_VERSION_MAPLESS..=CONTENT_VERSION).contains(&version) {
        return Err(DecodeError::UnknownVersion {
            what: "a snapshot",
            found: version,
            known: CONTENT_VERSION,
        });
    }
    let now = input.read()?;
    let mut state = State {
        keyspace: Keyspace::new(now, input.read()?),
        epoch: input.read()?,
        slots: SLOTS.get(input)?.into(),
        ..State::default()
    };
    if version != CONTENT_VERSION_MAPLESS {
        state.meta = Meta::get(input, version)?.into();
        state.keyspace.set_namespaces(Arc::clone(state.meta.namespaces()));
    }
    Ok((version, state, input.read()?))
}

/// Takes the end of the header off the front of `input`.
fn get_rules(input: &mut &[u8], keyspace: &mut Keyspace) -> Result<(), DecodeError> {
    let (release, removals): (Release, Removals) = input.read()?;
    if !(Release::V0_3..=Release::LATEST).contains(&release) {
        return Err(DecodeError::invalid(format!("it is of release {release}: upgrade this node")));
    }
    keyspace.upgrade(release);
    keyspace.set_removals(removals);
    Ok(())
}

/// Appends the header of the uses.
fn put_uses(out: &mut BytesMut, uses: &Uses, version: u8) {
    put_sketch(out, &uses.counts);
    if CONTENT_VERSION_SETTINGS < version {
        put_sketch(out, &uses.ghosts);
        (uses.small.len() as u64).put(out);
    }
}

fn put_sketch(out: &mut BytesMut, sketch: &Sketch) {
    sketch.aging().put(out);
    out.len32(sketch.pages().len());
}

/// Takes the header of a namespace off the front of `input`.
fn get_activity(input: &mut &[u8], version: u8) -> Result<(Activity, Left), DecodeError> {
    let evicted = input.read()?;
    let (uses, left) = get_uses(input, version)?;
    Ok((Activity { evicted, uses }, left))
}

/// Takes the header of the uses off the front of `input`.
fn get_uses(input: &mut &[u8], version: u8) -> Result<(Uses, Left), DecodeError> {
    let (mut uses, mut left) = (Uses::default(), Left::default());
    (uses.counts, left.count_pages) = get_sketch(input)?;
    if CONTENT_VERSION_SETTINGS < version {
        (uses.ghosts, left.ghost_pages) = get_sketch(input)?;
        left.queued_keys = input.read()?;
    }
    Ok((uses, left))
}

/// Takes the header of a sketch off the front of `input`, and returns how many pages come.
fn get_sketch(input: &mut &[u8]) -> Result<(Sketch, u32), DecodeError> {
    let (next, ticks, pages): (u32, u64, u32) = input.read()?;
    // Zero, or a power of two that a hash can address.
    let is_right = pages == 0 || pages.is_power_of_two() && pages <= 1 << 19;
    if is_right && next < pages.max(1) {
        Ok((Sketch::new(next, ticks), pages))
    } else {
        Err(DecodeError::OutOfBounds { what: "number of pages" })
    }
}

layout!(struct Head { revision, deadline, key });
