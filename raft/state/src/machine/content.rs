//! The state as a stream of bytes: what snapshots hold, and what replicas are compared by.
//!
//! ```text
//!   header    version u8 = 3 to 12 | now u64 | applied u64 | epoch u64 | slots | meta | keys u64
//!             since version 5: | uses
//!             for each namespace: | evicted u64 | uses
//!             since version 8: | the release whose rules apply | [`RemovedKeyTable`] | pieces u32
//!             | last commit id | commits of shard 0 | option prepared part | its pieces u32
//!             since version 9: | last session id | last check for expiry: time, term | available since | records u32
//!             | idempotency records u32 | the probe's counter u64
//!             since version 10: | option seal | inherited idempotency records: bytes u64, last deadline u64
//!             | direct commits: parts, decisions, the latest that is refused of each node | checkpoints u32
//!             since version 12: | messages u64 | list of unmarked strings: revision u64, slots
//!   uses      sketch of counts; since version 7: | sketch of ghosts | queued keys u64
//!   sketch    next page u32 | ticks u64 | pages u32
//!   each piece of an upload
//!             id u64 | total bytes u32 | deadline u64 | bytes
//!   each piece of the prepared part
//!             bytes
//!   each record of [sessions](crate::sessions::records), then of [idempotency keys](crate::idempotency), then of
//!   [checkpoints](crate::keyspace::following), ascending
//!             bytes
//!   each key, ascending by database and name
//!             revision u64 | has deadline: 1, has owner: 2 | deadline u64 | owner u64, since version 10
//!             | key | type u8, since version 4 | value
//!   for the uses of the shard, then those of each namespace: pages of counts | pages of ghosts | queued keys
//!   value     of a string as in entries; of a collection items u64 | item ...
//!
//!   slots, option, key: as in entries; type: see [`StoredType`]; item: see [`Collection::encode_item`]
//!   meta: the cluster's map
//! ```
//!
//! Version 4 is written only when needed: for a map that records the release that all nodes run, or for a collection,
//! which no log has before that; version 5 when keys are evicted or a policy is set; version 6 once there have been
//! users, functions or namespaces; version 7 for the S3-FIFO queues; version 8 once a batch has named its release,
//! while an upload is staged, or after a commit across shards; version 9 once there has been a session, a probe, a backup, a restore or a
//! change of the replica count, and while there are idempotency records; version 10 once the shard follows release 0.4;
//! version 11 for a map with node groups or notifications; version 12 while a cordon refuses reads or a namespace covers
//! all databases, and once the shard has published or has brought strings from before 0.7. Earlier versions are still read: version 1 had no map, and the map of version 2 had a fixed set of nodes.
//!
//! Everything else is derived: the deadline index and the byte count follow from the keys. Expired keys stay in the
//! stream until an entry removes them, the same entry on all replicas. So two states are equal exactly when their
//! streams are (invariant 3 of the design).
//!
//! Chunk boundaries ignore the content: a long value spans several chunks. Streaming takes about two chunks of extra
//! memory, however large the values are.

use std::borrow::Cow;
use std::ops::Range;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use steadfast_codec::limits::CHUNK_BYTES;
use steadfast_codec::types::{Key, LogTime, ReleaseVersion, Revision, Value, ValueMetadata};
use steadfast_codec::{ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, SLOTS};
use xxhash_rust::xxh3::Xxh3;

use super::ShardStateMachine;
use super::meta::ClusterMap;
use super::uploads::StagedPiece;
use crate::entry::eviction::EvictionPolicy;
use crate::entry::session::SessionId;
use crate::keyspace::access_stats::EvictionAccessStats;
use crate::keyspace::namespaces::NamespaceEvictionState;
use crate::keyspace::order::KeyOrder;
use crate::keyspace::removals::RemovedKeyTable;
use crate::keyspace::sketch::{FrequencySketch, SketchPage};
use crate::keyspace::sorted::SortedItems;
use crate::keyspace::stored::StoredKeyValue;
use crate::keyspace::{Keyspace, tree};
use crate::rules::Rule;
use crate::values::collection::{Collection, CollectionItems, StoredType, ValueType};
use crate::values::sequence;

const CONTENT_VERSION: u8 = 12;
/// The last snapshot version of release 0.6.
const CONTENT_VERSION_GROUPS: u8 = 11;
/// The last snapshot version of releases 0.4 and 0.5.
const CONTENT_VERSION_RESHARDS: u8 = 10;
/// The last snapshot version of release 0.3.
const CONTENT_VERSION_SESSIONS: u8 = 9;
/// The snapshot version before sessions.
const CONTENT_VERSION_TWO_PHASE: u8 = 8;
/// The last snapshot version of release 0.2.
const CONTENT_VERSION_QUEUES: u8 = 7;
/// The snapshot version before S3-FIFO.
const CONTENT_VERSION_SETTINGS: u8 = 6;
/// The snapshot version before users.
const CONTENT_VERSION_EVICTING: u8 = 5;
/// The snapshot version before eviction.
const CONTENT_VERSION_TYPED: u8 = 4;
/// The snapshot version that the first release reads.
const CONTENT_VERSION_FIRST: u8 = 3;
/// The snapshot version before the cluster's map.
const CONTENT_VERSION_MAPLESS: u8 = 1;

impl ShardStateMachine {
    /// Returns the state as a snapshot's stream of bytes, in chunks of [`CHUNK_BYTES`]; the last may be shorter.
    pub fn snapshot_chunks(&self) -> impl Iterator<Item = Bytes> {
        self.chunks_for_release(ReleaseVersion::LATEST)
    }

    /// Returns the same, but names no later release than `reader`, which would refuse it. That suits only a reader that
    /// applies no log to the state, and that knows its format.
    pub fn chunks_for_release(&self, reader: ReleaseVersion) -> impl Iterator<Item = Bytes> {
        let first = self.encoder_before_keys(self.encode_header(reader), reader);
        SnapshotChunkEncoder { keys: self.keyspace.iter(), uses: self.access_stats_sections(), ..first }
    }

    /// Passes on the same chunks, and lets go of the keys as it passes them. Writes to the shard then keep old values
    /// alive only in the part that is still to come.
    pub fn drain_into_chunks<E>(
        mut self,
        reader: ReleaseVersion,
        write: &mut dyn FnMut(Bytes) -> Result<(), E>,
    ) -> Result<(), E> {
        let (header, version) = (self.encode_header(reader), self.content_version(reader));
        let mut nodes = vec![self.keyspace.take_keys()];
        let mut buffer = self.encoder_before_keys(header, reader).write_full_chunks(write)?;
        while let Some(node) = nodes.pop() {
            match &*node {
                tree::KeyTreeNode::Branch(children) => {
                    nodes.extend(children.iter().rev().map(|it| Arc::clone(&it.node)))
                }
                tree::KeyTreeNode::Leaf(leaf) => {
                    tree::prefetch_items(leaf.items.iter());
                    let keys = tree::KeyTreeIter::of(&leaf.items);
                    buffer = SnapshotChunkEncoder { keys, ..SnapshotChunkEncoder::new(buffer, version, reader) }
                        .write_full_chunks(write)?;
                }
            }
        }
        SnapshotChunkEncoder {
            uses: self.access_stats_sections(),
            ..SnapshotChunkEncoder::new(buffer, version, reader)
        }
        .try_for_each(write)
    }

    fn encode_header(&self, reader: ReleaseVersion) -> BytesMut {
        let mut buffer = BytesMut::with_capacity(2 * CHUNK_BYTES);
        let (version, pieces) = (self.content_version(reader), self.uploads.pieces());
        let (access_stats, sessions) = (self.keyspace.access_stats(), &self.keyspace.sessions);
        let idempotency_records = self.keyspace.idempotency.encoded_records_for(reader);
        let checkpoints = self.keyspace.checkpoint_records();
        (version, self.now(), self.revision(), self.epoch).put(&mut buffer);
        SLOTS.put(&self.slots.to_vec(), &mut buffer);
        self.meta.put(&mut buffer, version);
        self.key_count().put(&mut buffer);
        if CONTENT_VERSION_EVICTING <= version {
            encode_access_stats_header(&mut buffer, access_stats, version);
        }
        for NamespaceEvictionState { evicted, access_stats } in self.namespaces().eviction_states() {
            evicted.put(&mut buffer);
            encode_access_stats_header(&mut buffer, access_stats, version);
        }
        if CONTENT_VERSION_QUEUES < version {
            (self.keyspace.release().min(reader), self.keyspace.removals()).put(&mut buffer);
            buffer.put_len32(pieces.len());
            self.two_phase_snapshot().put(&mut buffer);
            buffer.put_len32(self.two_phase.writes.len());
        }
        if CONTENT_VERSION_TWO_PHASE < version {
            sessions.header.put(&mut buffer);
            buffer.put_len32(sessions.records.iter().len());
            buffer.put_len32(idempotency_records.len());
            self.keyspace.probe_counter.put(&mut buffer);
        }
        if CONTENT_VERSION_SESSIONS < version {
            (self.seal, self.keyspace.idempotency.inherited, &self.direct).put(&mut buffer);
            buffer.put_len32(checkpoints.len());
        }
        if CONTENT_VERSION_GROUPS < version {
            (self.message_count, &self.keyspace.unmarked_strings).put(&mut buffer);
        }
        buffer
    }

    /// Returns an encoder of the header, and of what lies between that and the keys.
    fn encoder_before_keys(&self, header: BytesMut, reader: ReleaseVersion) -> SnapshotChunkEncoder<'_> {
        let records = [
            self.keyspace.sessions.records.iter(),
            self.keyspace.idempotency.encoded_records_for(reader),
            self.keyspace.checkpoint_records(),
        ];
        SnapshotChunkEncoder {
            pieces: self.uploads.pieces().into_iter(),
            prepared_writes: self.two_phase.writes.iter(),
            records: Some(records.into_iter().flatten()),
            ..SnapshotChunkEncoder::new(header, self.content_version(reader), reader)
        }
    }

    fn access_stats_sections(&self) -> AccessStatsSections<'_> {
        Box::new(self.all_access_stats().flat_map(access_stats_sections))
    }

    /// Returns the earliest version of the format that can hold the state.
    fn content_version(&self, reader: ReleaseVersion) -> u8 {
        let (keyspace, meta) = (&self.keyspace, &self.meta);
        let settings = [meta.users().version, meta.libraries().version, meta.namespaces().version];
        let has_tables = !keyspace.sessions.is_unused()
            || 0 < keyspace.idempotency.encoded_records().len()
            || 0 < keyspace.probe_counter;
        let needs_version_12 =
            meta.needs_version_12() || 0 < self.message_count || !keyspace.unmarked_strings.is_empty();
        if needs_version_12 && Rule::CordonRefusesReads.holds_in(reader) {
            CONTENT_VERSION
        } else if meta.needs_version_11() && Rule::ExtendedClusterMap.holds_in(reader) {
            CONTENT_VERSION_GROUPS
        } else if 0 < meta.restore_cordon().number
            // A new cluster has them before it has logged its release.
            || meta.has_auto_shards()
            || Rule::ReshardsAndDirectCommits.holds_in(keyspace.release().max(meta.recorded_release()))
        {
            CONTENT_VERSION_RESHARDS
        } else if has_tables || meta.needs_version_9() {
            CONTENT_VERSION_SESSIONS
        } else if keyspace.follows(Rule::NamedReleases) || !self.uploads.is_empty() || !self.two_phase.is_unused() {
            CONTENT_VERSION_TWO_PHASE
        } else if self.all_access_stats().any(EvictionAccessStats::has_s3_fifo_state) {
            CONTENT_VERSION_QUEUES
        } else if settings != [0; 3] {
            CONTENT_VERSION_SETTINGS
        } else if meta.eviction_policy() != EvictionPolicy::NoEviction
            || !keyspace.access_stats().counts.pages().is_empty()
        {
            CONTENT_VERSION_EVICTING
        } else if meta.recorded_release() == ReleaseVersion::FIRST && !keyspace.has_collections() {
            CONTENT_VERSION_FIRST
        } else {
            CONTENT_VERSION_TYPED
        }
    }

    /// Returns the shard's access statistics, and then those of each namespace.
    fn all_access_stats(&self) -> impl Iterator<Item = &EvictionAccessStats> {
        let of_namespaces = self.namespaces().eviction_states().iter().map(|it| &it.access_stats);
        std::iter::once(self.keyspace.access_stats()).chain(of_namespaces)
    }

    /// Returns xxh3-128 of the state's snapshot bytes.
    pub fn content_hash(&self) -> u128 {
        self.content_hash_in_steps(|| {})
    }

    /// Returns roughly how many bytes a snapshot takes.
    pub fn estimate_snapshot_bytes(&self) -> u64 {
        const SAVED_PER_KEY_BYTES: u64 = 72;
        self.keyspace.highest_bytes().saturating_sub(SAVED_PER_KEY_BYTES * self.key_count())
    }

    /// Returns [`Self::content_hash`], and calls `between` after each chunk.
    pub fn content_hash_in_steps(&self, mut between: impl FnMut()) -> u128 {
        let mut hash = Xxh3::new();
        for chunk in self.snapshot_chunks() {
            hash.update(&chunk);
            between();
        }
        hash.digest128()
    }

    /// Drops the state, and calls `between` after every few keys.
    pub fn free_in_steps(self, mut between: impl FnMut()) {
        self.keyspace.free_in_steps(&mut between);
    }
}

struct SnapshotChunkEncoder<'a> {
    /// What the next chunk begins with. At most two chunks and one key.
    buffer: BytesMut,
    version: u8,
    reader: ReleaseVersion,
    pieces: std::vec::IntoIter<StagedPiece>,
    prepared_writes: std::slice::Iter<'a, Bytes>,
    records: Option<std::iter::Flatten<std::array::IntoIter<sequence::SequenceIter<'a>, 3>>>,
    keys: tree::KeyTreeIter<'a>,
    /// The remaining items of a collection.
    items: Option<(&'a Collection, CollectionItems<'a>)>,
    /// What is longer than a chunk, and the range of its encoding that is still to come.
    long: Option<(Payload<'a>, Range<usize>)>,
    uses: AccessStatsSections<'a>,
}

type AccessStatsSections<'a> = Box<dyn Iterator<Item = AccessStatsSection<'a>> + Send + 'a>;

/// The parts of a snapshot that hold what clients have sent, and so may be large.
enum Payload<'a> {
    Piece(StagedPiece),
    Value(&'a [u8], ValueMetadata),
    Item(&'a Collection, sequence::SequenceItemRef<'a>),
}

impl Encode for Payload<'_> {
    fn put(&self, out: &mut impl ByteSink) {
        match self {
            Self::Piece(piece) => piece.put(out),
            Self::Value(bytes, metadata) => Value::encode_parts(bytes, *metadata, out),
            Self::Item(collection, item) => collection.encode_item(out, *item),
        }
    }
}

impl<'a> SnapshotChunkEncoder<'a> {
    /// Returns an encoder of nothing but the bytes in `buffer`.
    fn new(buffer: BytesMut, version: u8, reader: ReleaseVersion) -> Self {
        Self {
            buffer,
            version,
            reader,
            pieces: Vec::new().into_iter(),
            prepared_writes: [].iter(),
            records: None,
            keys: tree::KeyTreeIter::of(&[]),
            items: None,
            long: None,
            uses: Box::new(std::iter::empty()),
        }
    }

    /// Passes on all chunks but an incomplete last one, and returns the bytes of that.
    fn write_full_chunks<E>(mut self, write: &mut dyn FnMut(Bytes) -> Result<(), E>) -> Result<BytesMut, E> {
        loop {
            self.fill_buffer();
            if self.buffer.len() < CHUNK_BYTES {
                return Ok(self.buffer);
            }
            write(self.buffer.split_to(CHUNK_BYTES).freeze())?;
        }
    }

    fn add(&mut self, payload: Payload<'a>) {
        match payload.encoded_len() {
            ..=CHUNK_BYTES => payload.put(&mut self.buffer),
            bytes => self.long = Some((payload, 0..bytes)),
        }
    }
}

/// A section of the access statistics for eviction, which follow the keys in a snapshot.
enum AccessStatsSection<'a> {
    Page(&'a SketchPage),
    Queued(&'a [u8]),
}

fn access_stats_sections(uses: &EvictionAccessStats) -> impl Iterator<Item = AccessStatsSection<'_>> {
    let pages = uses.counts.pages().iter().chain(uses.ghosts.pages());
    pages
        .map(|page| AccessStatsSection::Page(page))
        .chain(uses.small_queue.iter().map(|key| AccessStatsSection::Queued(key.bytes())))
}

impl Iterator for SnapshotChunkEncoder<'_> {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        self.fill_buffer();
        let len = self.buffer.len().min(CHUNK_BYTES);
        (0 < len).then(|| self.buffer.split_to(len).freeze())
    }
}

impl SnapshotChunkEncoder<'_> {
    /// Encodes until the buffer has a chunk, or nothing is left.
    fn fill_buffer(&mut self) {
        while self.buffer.len() < CHUNK_BYTES {
            if let Some((payload, rest)) = self.long.take() {
                let end = rest.end.min(rest.start + CHUNK_BYTES);
                payload.put_range(rest.start..end, &mut self.buffer);
                self.long = (end < rest.end).then_some((payload, end..rest.end));
                continue;
            }
            if let Some((collection, ref mut items)) = self.items {
                match items.next() {
                    Some(item) => self.add(Payload::Item(collection, item)),
                    None => self.items = None,
                }
                continue;
            }
            if let Some(piece) = self.pieces.next() {
                self.add(Payload::Piece(piece));
                continue;
            }
            if let Some(writes) = self.prepared_writes.next() {
                writes.put(&mut self.buffer);
                continue;
            }
            if let Some(record) = self.records.as_mut().and_then(Iterator::next) {
                self.buffer.put_bytes32(record.bytes());
                continue;
            }
            let Some(stored) = self.keys.next() else {
                match self.uses.next() {
                    Some(AccessStatsSection::Page(page)) => self.buffer.extend_from_slice(page),
                    Some(AccessStatsSection::Queued(key)) => Key::encode_sort_key(key, &mut self.buffer),
                    None => break,
                }
                continue;
            };
            SnapshotKeyHeader::encode_before_key(stored, &mut self.buffer);
            Key::encode_sort_key(stored.sort_key(), &mut self.buffer);
            let collection = stored.as_collection();
            if CONTENT_VERSION_TYPED <= self.version {
                let form = collection.as_deref().map(Collection::encoding);
                form.unwrap_or(StoredType::without_field_ttls(ValueType::String)).put(&mut self.buffer);
            }
            if let Some(string) = stored.as_string() {
                let (metadata, knows_marks) = (string.metadata(), Rule::MemcachedItemsAreMarked.holds_in(self.reader));
                self.add(Payload::Value(
                    string.value_bytes(),
                    if knows_marks { metadata } else { metadata.for_backup() },
                ));
            } else if let Some(collection) = collection {
                (collection.len() as u64).put(&mut self.buffer);
                match collection {
                    Cow::Borrowed(large) => self.items = Some((large, large.items_from(0))),
                    Cow::Owned(small) => small.items_from(0).for_each(|it| small.encode_item(&mut self.buffer, it)),
                }
            }
        }
    }
}

/// Rebuilds a shard's state from a snapshot's stream of bytes.
#[derive(Debug, Default)]
pub struct SnapshotStateLoader {
    /// The bytes received of the next part. At most a chunk and the header, or a chunk and one key with its value, or
    /// one item.
    buffer: BytesMut,
    version: u8,
    /// The state without its keys.
    state: ShardStateMachine,
    keys: SortedItems<KeyOrder>,
    /// The collection whose items are still being read.
    partial: Option<PartialCollection>,
    /// How many keys are still to come. `None` before the header.
    keys_left: Option<u64>,
    /// How many pieces of uploads come before the keys.
    pieces_left: u32,
    /// How many pieces of the prepared part come before the keys.
    prepared_pieces_left: u32,
    session_records_left: u32,
    idempotency_records_left: u32,
    checkpoints_left: u32,
    /// The shard's access stats read so far, and how much of them remains.
    uses: (EvictionAccessStats, AccessStatsLeftToLoad),
    /// Each namespace's eviction state read so far, and how much of its access stats remains.
    activity: Vec<(NamespaceEvictionState, AccessStatsLeftToLoad)>,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct AccessStatsLeftToLoad {
    count_pages: u32,
    ghost_pages: u32,
    queued_keys: u64,
}

impl AccessStatsLeftToLoad {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    fn decode_next(&mut self, uses: &mut EvictionAccessStats, input: &mut &[u8]) -> Result<(), DecodeError> {
        let sketches = [(&mut uses.counts, &mut self.count_pages), (&mut uses.ghosts, &mut self.ghost_pages)];
        if let Some((sketch, left)) = sketches.into_iter().find(|(_, left)| 0 < **left) {
            sketch.add_page(input.read()?);
            *left -= 1;
        } else {
            uses.small_queue.push(Key::get(input)?.sort_key());
            self.queued_keys -= 1;
        }
        Ok(())
    }
}

#[derive(Debug)]
struct PartialCollection {
    head: SnapshotKeyHeader,
    form: StoredType,
    collection: Collection,
    left: u64,
}

#[derive(Debug)]
struct SnapshotKeyHeader {
    revision: Revision,
    deadline: Option<LogTime>,
    owner: Option<SessionId>,
    key: Key,
}

/// Why a snapshot's stream of bytes is invalid. Another snapshot may still be usable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StateLoadError {
    #[error("the content cannot be read: {0}")]
    Malformed(#[from] DecodeError),
    /// A key, or an item of a collection, is out of order.
    #[error("the keys of the content are out of order, or the items of a collection")]
    OutOfOrder,
    /// A key claims a revision that the shard had not reached.
    #[error("a key of the content has revision {found}, yet only {applied} mutations were applied")]
    FutureRevision {
        found: Revision,
        /// The revision in the snapshot's header.
        applied: Revision,
    },
}

impl SnapshotStateLoader {
    /// Feeds the next bytes of the stream, split anywhere.
    ///
    /// After an error the loader is unusable.
    pub fn feed(&mut self, bytes: &[u8]) -> Result<(), StateLoadError> {
        self.buffer.extend_from_slice(bytes);
        while !self.buffer.is_empty() {
            match self.decode_next() {
                Err(StateLoadError::Malformed(DecodeError::Truncated)) => return Ok(()),
                outcome => outcome?,
            }
        }
        Ok(())
    }

    /// Returns the state with the keys that have come since the last call, if there are any, and forgets those. So a
    /// stream can be read with memory for a few keys.
    pub fn take_keys(&mut self) -> Option<ShardStateMachine> {
        self.keys.last()?;
        let mut state = self.state.clone();
        state.keyspace.store_sorted(std::mem::take(&mut self.keys));
        Some(state)
    }

    /// Returns the state, if the stream was complete.
    pub fn finish(self) -> Result<ShardStateMachine, StateLoadError> {
        match (self.partial, self.keys_left, self.uses) {
            (None, Some(0), (uses, left))
                if (self.pieces_left, self.prepared_pieces_left) == (0, 0)
                    && (self.session_records_left, self.idempotency_records_left, self.checkpoints_left)
                        == (0, 0, 0)
                    && left.is_empty()
                    && self.activity.iter().all(|(_, left)| left.is_empty()) =>
            {
                let mut state = self.state;
                state.keyspace.store_sorted(self.keys);
                state.keyspace.set_access_stats(uses);
                state.keyspace.set_namespace_eviction_states(self.activity.into_iter().map(|(it, _)| it).collect());
                Ok(state)
            }
            _ => Err(DecodeError::Truncated.into()),
        }
    }

    fn decode_header(&mut self) -> Result<(), StateLoadError> {
        let mut input = &self.buffer[..];
        let (version, mut state, keys) = decode_snapshot_header(&mut input)?;
        if CONTENT_VERSION_EVICTING <= version {
            self.uses = decode_access_stats_header(&mut input, version)?;
        }
        let namespaces = state.meta.namespaces().list().iter();
        self.activity =
            namespaces.map(|_| decode_namespace_evict_state(&mut input, version)).collect::<Result<_, _>>()?;
        if CONTENT_VERSION_QUEUES < version {
            decode_release_and_removals(&mut input, &mut state.keyspace)?;
            self.pieces_left = input.read()?;
            state.restore_two_phase(input.read()?);
            self.prepared_pieces_left = input.read()?;
        }
        if CONTENT_VERSION_TWO_PHASE < version {
            (state.keyspace.sessions.header, self.session_records_left, self.idempotency_records_left) =
                input.read()?;
            state.keyspace.probe_counter = input.read()?;
        }
        if CONTENT_VERSION_SESSIONS < version {
            (state.seal, state.keyspace.idempotency.inherited) = input.read()?;
            state.restore_direct_commits(input.read()?);
            self.checkpoints_left = input.read()?;
            state.heed_cordon();
        }
        if CONTENT_VERSION_GROUPS < version {
            (state.message_count, state.keyspace.unmarked_strings) = input.read()?;
        }
        (self.version, self.state, self.keys_left) = (version, state, Some(keys));
        let taken = self.buffer.len() - input.len();
        self.buffer.advance(taken);
        Ok(())
    }

    /// Takes the header, one key or one item off the buffer. If truncated, consumes nothing and needs more input.
    fn decode_next(&mut self) -> Result<(), StateLoadError> {
        let mut input = &self.buffer[..];
        match (&mut self.partial, self.keys_left) {
            (Some(PartialCollection { form, collection, left, .. }), _) => {
                if !collection.decode_item_and_check_order(*form, &mut input)? {
                    return Err(StateLoadError::OutOfOrder);
                }
                *left -= 1;
            }
            (None, None) => return self.decode_header(),
            (None, Some(_)) if 0 < self.pieces_left => {
                self.state.uploads.append(input.read()?);
                self.pieces_left -= 1;
            }
            (None, Some(_)) if 0 < self.prepared_pieces_left => {
                self.state.two_phase.append(&input.read::<Bytes>()?);
                self.prepared_pieces_left -= 1;
            }
            (None, Some(_)) if 0 < self.session_records_left => {
                self.state.keyspace.sessions.records.load(&input.read::<Bytes>()?).map_err(|it| invalid_record(&it))?;
                self.session_records_left -= 1;
            }
            (None, Some(_)) if 0 < self.idempotency_records_left => {
                self.state.keyspace.idempotency.load(&input.read::<Bytes>()?).map_err(|it| invalid_record(&it))?;
                self.idempotency_records_left -= 1;
            }
            (None, Some(_)) if 0 < self.checkpoints_left => {
                self.state.keyspace.load_checkpoint(&input.read::<Bytes>()?).map_err(|it| invalid_record(&it))?;
                self.checkpoints_left -= 1;
            }
            (None, Some(0)) => {
                let of_namespaces = self.activity.iter_mut().map(|(it, left)| (&mut it.access_stats, left));
                let mut all = [(&mut self.uses.0, &mut self.uses.1)].into_iter().chain(of_namespaces);
                let trailing = DecodeError::TrailingBytes { bytes: input.len() };
                let (uses, left) = all.find(|(_, left)| !left.is_empty()).ok_or(trailing)?;
                left.decode_next(uses, &mut input)?;
            }
            (None, Some(left)) => {
                let head = SnapshotKeyHeader::decode(&mut input, self.version)?;
                let is_typed = CONTENT_VERSION_TYPED <= self.version;
                let string = StoredType::without_field_ttls(ValueType::String);
                let form = if is_typed { StoredType::get(&mut input)? } else { string };
                match Collection::for_form(form) {
                    None => {
                        let value = input.read()?;
                        let SnapshotKeyHeader { revision, deadline, owner, key } = head;
                        let stored = StoredKeyValue::new(&key, &value, revision, deadline);
                        add_key(&mut self.keys, stored.with_owner(owner), self.state.revision())?;
                    }
                    Some(collection) => {
                        let left = input.read()?;
                        // A lease has none.
                        if left == 0 && head.deadline.is_none() {
                            return Err(DecodeError::OutOfBounds { what: "collection" }.into());
                        }
                        self.partial = Some(PartialCollection { head, form, collection, left });
                    }
                }
                self.keys_left = Some(left - 1);
            }
        }
        if let Some(PartialCollection { head, collection, .. }) = self.partial.take_if(|it| it.left == 0) {
            let SnapshotKeyHeader { revision, deadline, owner, key } = head;
            let stored = StoredKeyValue::from_collection(&key, collection, revision, deadline);
            add_key(&mut self.keys, stored.with_owner(owner), self.state.revision())?;
        }
        let taken = self.buffer.len() - input.len();
        self.buffer.advance(taken);
        Ok(())
    }
}

/// Adds the next key of a snapshot whose shard has the revision `applied`.
fn add_key(keys: &mut SortedItems<KeyOrder>, stored: StoredKeyValue, applied: Revision) -> Result<(), StateLoadError> {
    if applied < stored.revision() {
        return Err(StateLoadError::FutureRevision { found: stored.revision(), applied });
    }
    if keys.last().is_some_and(|last| stored.sort_key() <= last.sort_key()) {
        return Err(StateLoadError::OutOfOrder);
    }
    keys.push(stored);
    Ok(())
}

/// Takes a snapshot's header off the front of `input`: the version, the state without its keys, and their number.
fn decode_snapshot_header(input: &mut &[u8]) -> Result<(u8, ShardStateMachine, u64), DecodeError> {
    let version = input.read()?;
    if !(CONTENT_VERSION_MAPLESS..=CONTENT_VERSION).contains(&version) {
        return Err(DecodeError::UnknownVersion { what: "a snapshot", found: version, known: CONTENT_VERSION });
    }
    let now = input.read()?;
    let mut state = ShardStateMachine {
        keyspace: Keyspace::new(now, input.read()?),
        epoch: input.read()?,
        slots: SLOTS.get(input)?.into(),
        ..ShardStateMachine::default()
    };
    if version != CONTENT_VERSION_MAPLESS {
        state.meta = ClusterMap::get(input, version)?.into();
        state.keyspace.set_namespaces(Arc::clone(state.meta.namespaces()));
    }
    Ok((version, state, input.read()?))
}

/// Decodes the release and the table of removed keys from a snapshot's header into `keyspace`.
fn decode_release_and_removals(input: &mut &[u8], keyspace: &mut Keyspace) -> Result<(), DecodeError> {
    let (release, removals): (ReleaseVersion, RemovedKeyTable) = input.read()?;
    if ReleaseVersion::LATEST < release {
        return Err(DecodeError::invalid(format!("it is of release {release}: upgrade this node")));
    }
    keyspace.upgrade_release(release);
    keyspace.set_removals(removals);
    Ok(())
}

/// Appends the header of the access statistics that eviction uses.
fn encode_access_stats_header(out: &mut BytesMut, uses: &EvictionAccessStats, version: u8) {
    encode_sketch_header(out, &uses.counts);
    if CONTENT_VERSION_SETTINGS < version {
        encode_sketch_header(out, &uses.ghosts);
        (uses.small_queue.len() as u64).put(out);
    }
}

fn encode_sketch_header(out: &mut BytesMut, sketch: &FrequencySketch) {
    sketch.aging_state().put(out);
    out.put_len32(sketch.pages().len());
}

/// Decodes a namespace's eviction state from a snapshot's header, with how much of its access stats is still to load.
fn decode_namespace_evict_state(
    input: &mut &[u8],
    version: u8,
) -> Result<(NamespaceEvictionState, AccessStatsLeftToLoad), DecodeError> {
    let evicted = input.read()?;
    let (access_stats, left) = decode_access_stats_header(input, version)?;
    Ok((NamespaceEvictionState { evicted, access_stats }, left))
}

/// Decodes from `input` the header of the access statistics that eviction uses.
fn decode_access_stats_header(
    input: &mut &[u8],
    version: u8,
) -> Result<(EvictionAccessStats, AccessStatsLeftToLoad), DecodeError> {
    let (mut uses, mut left) = (EvictionAccessStats::default(), AccessStatsLeftToLoad::default());
    (uses.counts, left.count_pages) = decode_sketch_header(input)?;
    if CONTENT_VERSION_SETTINGS < version {
        (uses.ghosts, left.ghost_pages) = decode_sketch_header(input)?;
        left.queued_keys = input.read()?;
    }
    Ok((uses, left))
}

/// Decodes a frequency sketch's header from `input`, and returns its page count.
fn decode_sketch_header(input: &mut &[u8]) -> Result<(FrequencySketch, u32), DecodeError> {
    let (next, ticks, pages): (u32, u64, u32) = input.read()?;
    // Zero, or a power of two that a hash can address.
    let is_right = pages == 0 || pages.is_power_of_two() && pages <= 1 << 19;
    if is_right && next < pages.max(1) {
        Ok((FrequencySketch::new(next, ticks), pages))
    } else {
        Err(DecodeError::OutOfBounds { what: "number of pages" })
    }
}

impl SnapshotKeyHeader {
    const HAS_DEADLINE: u8 = 1;
    const HAS_OWNER: u8 = 2;

    fn encode_before_key(stored: &StoredKeyValue, out: &mut BytesMut) {
        let (deadline, owner) = (stored.deadline(), stored.owner());
        (stored.revision(), deadline.map_or(0, |_| Self::HAS_DEADLINE) | owner.map_or(0, |_| Self::HAS_OWNER)).put(out);
        deadline.iter().for_each(|deadline| deadline.put(out));
        owner.iter().for_each(|owner| owner.put(out));
    }

    fn decode(input: &mut &[u8], version: u8) -> Result<Self, DecodeError> {
        let (revision, flags): (_, u8) = input.read()?;
        let known = Self::HAS_DEADLINE | if CONTENT_VERSION_SESSIONS < version { Self::HAS_OWNER } else { 0 };
        if flags & !known != 0 {
            return Err(DecodeError::UnknownTag { what: "flag", tag: flags });
        }
        let deadline = (flags & Self::HAS_DEADLINE != 0).then(|| input.read()).transpose()?;
        let owner = (flags & Self::HAS_OWNER != 0).then(|| input.read()).transpose()?;
        Ok(Self { revision, deadline, owner, key: input.read()? })
    }
}

/// Reports a malformed record as invalid, never as truncated: the record is whole, so more input would not help.
fn invalid_record(error: &DecodeError) -> DecodeError {
    DecodeError::invalid(format!("a record of a session, an idempotency key or a checkpoint: {error}"))
}
