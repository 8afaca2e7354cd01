//! Domain types: ids, units and positions, each with one meaning.
//!
//! Every id and unit is a distinct type, so that a shard cannot be mistaken for a node, or
//! milliseconds for seconds. Each has a short display form (`n1`, `s3`, `7@5.2`), which keeps log
//! lines and test scripts readable.

use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;

pub use crate::key::{Database, Key, KeyError, KeyHeader};
use crate::limits;

/// A server process, for the cluster's lifetime. Ids start at 1 and are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u32);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ShardId(pub u32);

/// One Raft group: a shard and its bootstrap attempt.
///
/// A group that fails to bootstrap is abandoned and recreated with the next attempt number, which
/// keeps leftovers of the earlier one from being mistaken for it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct GroupId {
    pub shard: ShardId,
    /// Counts from 1.
    pub attempt: u32,
}

/// One node's copy of one shard, allocated once: `node id << 32 | counter`.
///
/// A replica that left its group and returns with an empty log must count as a new member, so Raft
/// votes with this, never with the bare node id.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReplicaId(pub u64);

/// One of the [`Slot::COUNT`] hash buckets: the unit in which keys move between shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Slot(u16);

/// What a replica is in its group. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum ReplicaRole {
    Leader = 0,
    Follower = 1,
    Candidate = 2,
    /// The replica follows, and does not vote.
    Learner = 3,
    Halted = 4,
}

/// The version of a slot map. Grows with each change of ownership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SlotMapEpoch(pub u64);

/// An operator's request, identified by the map version that started it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MembershipOperationId(pub u64);

/// A count of the mutations that a shard has applied, and the version of a key: the count right
/// after the mutation that wrote it. Per key it only grows (invariant 11).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Revision(pub u64);

/// A time of a shard's own clock, in Unix milliseconds. It comes from log entries alone and never
/// decreases (invariant 6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogTime(pub u64);

/// How long a key lives, in milliseconds. At least 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TtlMs(pub u64);

/// A cluster's id, chosen at random at bootstrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

/// A data directory's id, chosen at random on first use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DirectoryId(pub u128);

/// The number of a start of a node on its data directory. Counts from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BootNumber(pub u64);

/// The number of a batch in a node's log. Grows by one with each batch, for ever.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WalSequence(pub u64);

/// A Raft term and the replica that leads in it. Two replicas may lead in one term number, so the
/// number alone identifies nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaderTerm {
    pub number: u64,
    /// The replica that leads, or wants to.
    pub leader: ReplicaId,
}

/// The position of an entry in a shard's log. Ordered by term, then index, as Raft orders logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogPosition {
    pub term: LeaderTerm,
    /// Counts from 0, as openraft does: entry 0 is the first membership.
    pub index: u64,
}

/// A replica's vote: the term it is in, and whether a majority has confirmed its leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vote {
    pub term: LeaderTerm,
    /// Whether the leader of `term` was elected.
    pub committed: bool,
}

/// A value: at most [`limits::LARGE_VALUE_BYTES_MAX`] bytes, any bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Value {
    bytes: Bytes,
    metadata: ValueMetadata,
}

/// What memcached's clients keep with a value. The default takes no space, in memory or encoded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ValueMetadata {
    /// Opaque. Clients record there how they have serialized the value.
    pub flags: u32,
    /// The value was invalidated, and is served until a client replaces it.
    pub is_stale: bool,
    /// A client has been told to replace the value.
    pub is_claimed: bool,
    /// A memcached client has stored the value. Flags other than 0 say so too, and then this stays unset.
    pub is_item: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the value has {bytes} bytes, and value_bytes_max is {bytes_max}")]
pub struct ValueTooLong {
    pub bytes: usize,
    pub bytes_max: usize,
}

/// A release without its patch number: what nodes must share to interoperate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ReleaseVersion {
    pub major: u16,
    pub minor: u16,
}

impl ReleaseVersion {
    /// The oldest release. Every later one opens its data.
    pub const FIRST: Self = Self { major: 0, minor: 1 };
    pub const V0_2: Self = Self { major: 0, minor: 2 };
    pub const V0_3: Self = Self { major: 0, minor: 3 };
    pub const V0_4: Self = Self { major: 0, minor: 4 };
    pub const V0_5: Self = Self { major: 0, minor: 5 };
    pub const V0_6: Self = Self { major: 0, minor: 6 };
    pub const V0_7: Self = Self { major: 0, minor: 7 };
    /// The only other release beside which this build runs.
    pub const PREVIOUS: Self = Self::V0_6;
    /// The release of this build.
    pub const LATEST: Self = Self::V0_7;

    /// Does what `<` does, in constants.
    pub const fn precedes(self, other: Self) -> bool {
        self.major < other.major || self.major == other.major && self.minor < other.minor
    }

    /// Says why a node of this release cannot be in one cluster with this build, if so, and what to do instead.
    pub fn conflict_with_latest(self) -> Option<String> {
        let (previous, latest) = (Self::PREVIOUS, Self::LATEST);
        (self < previous).then(|| {
            format!(
                "release {self} cannot run beside {latest}; first upgrade all nodes to {previous}, or stop them all \
                 and start them with {latest}"
            )
        })
    }

    /// Parses the release from a version like `0.2.1`.
    pub fn parse(version: &str) -> Option<Self> {
        let mut numbers = version.split('.');
        let mut next = || numbers.next()?.parse().ok();
        Some(Self { major: next()?, minor: next()? })
    }
}

impl Default for ReleaseVersion {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for ReleaseVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

impl ShardId {
    /// The shard that keeps the cluster's map and no keys.
    pub const META: Self = Self(0);
}

impl GroupId {
    pub const fn first_attempt(shard: ShardId) -> Self {
        Self { shard, attempt: 1 }
    }

    /// Returns the form in frames and log records: `shard << 32 | attempt`.
    pub const fn to_bits(self) -> u64 {
        (self.shard.0 as u64) << 32 | self.attempt as u64
    }

    #[expect(clippy::cast_possible_truncation, reason = "the two halves of 64 bits")]
    pub const fn from_bits(bits: u64) -> Self {
        Self { shard: ShardId((bits >> 32) as u32), attempt: bits as u32 }
    }
}

impl ReplicaId {
    /// Returns the replica that `node` was given under `counter`.
    pub const fn new(node: NodeId, counter: u32) -> Self {
        Self((node.0 as u64) << 32 | counter as u64)
    }

    /// Returns the replica that `node` has of the meta shard, from when it joins until it leaves.
    pub const fn in_meta_shard(node: NodeId) -> Self {
        Self::new(node, 1)
    }

    pub const fn node(self) -> NodeId {
        NodeId((self.0 >> 32) as u32)
    }
}

impl Slot {
    /// The number of slots. Fixed for ever: clients hash with it.
    pub const COUNT: u16 = 16_384;

    /// Returns the slot of `key`, as Redis Cluster computes it: CRC16/XMODEM of the key, or of the
    /// first non-empty `{tag}` in it, so that related keys can be kept together. The database does not count.
    #[inline]
    pub fn for_key(key: &Key) -> Self {
        Self::for_key_bytes(key.as_bytes())
    }

    #[inline]
    pub fn for_key_bytes(key: &[u8]) -> Self {
        // Sixteen bytes at a time: each replica hashes each key.
        static CRC16: crc::Crc<u16, crc::Table<16>> = crc::Crc::<u16, crc::Table<16>>::new(&crc::CRC_16_XMODEM);
        Self(CRC16.checksum(hash_tag(key)) % Self::COUNT)
    }

    pub fn new(number: u16) -> Option<Self> {
        (number < Self::COUNT).then_some(Self(number))
    }

    /// Returns the part of a key that decides its slot: its hash tag, or else all of it.
    pub fn hashed_part(key: &[u8]) -> &[u8] {
        hash_tag(key)
    }

    /// Returns how many slots a range has.
    pub fn count_in(slots: &RangeInclusive<Self>) -> u64 {
        u64::from(slots.end().0 + 1 - slots.start().0)
    }

    /// Returns the slot's number, below [`Slot::COUNT`].
    pub fn number(self) -> u16 {
        self.0
    }
}

/// Returns the part of `key` that is hashed.
#[inline]
fn hash_tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&byte| byte == b'{') else { return key };
    let rest = &key[open + 1..];
    match rest.iter().position(|&byte| byte == b'}') {
        None | Some(0) => key,
        Some(close) => &rest[..close],
    }
}

impl Value {
    /// Returns a value of at most `bytes_max` bytes.
    #[inline]
    pub fn within(bytes: Bytes, bytes_max: usize) -> Result<Self, ValueTooLong> {
        let bytes_max = bytes_max.min(limits::LARGE_VALUE_BYTES_MAX);
        if bytes_max < bytes.len() {
            return Err(ValueTooLong { bytes: bytes.len(), bytes_max });
        }
        Ok(Self { bytes, metadata: ValueMetadata::default() })
    }

    pub fn with_metadata(self, metadata: ValueMetadata) -> Self {
        Self { metadata, ..self }
    }

    pub fn metadata(&self) -> ValueMetadata {
        self.metadata
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub fn into_bytes(self) -> Bytes {
        self.bytes
    }
}

impl ValueMetadata {
    pub fn is_default(self) -> bool {
        self == Self::default()
    }

    /// Returns the metadata of a value that was changed in part: it is still serialized the same way.
    pub fn after_change(self) -> Self {
        Self { flags: self.flags, is_item: self.is_item, ..Self::default() }
    }

    /// Whether it needs more than the one bit of `is_item`.
    pub fn has_fields(self) -> bool {
        !Self { is_item: false, ..self }.is_default()
    }

    /// Returns the metadata as backups and change streams hold it. A claim means nothing in another cluster, so its
    /// flag stands for `is_item` there. That keeps them readable by earlier releases.
    pub fn for_backup(self) -> Self {
        Self { is_claimed: self.is_claimed || self.is_item, is_item: false, ..self }
    }

    /// Returns what the metadata becomes in the cluster that it is copied to.
    pub fn restored(self) -> Self {
        Self { is_claimed: false, is_item: (self.is_claimed || self.is_item) && self.flags == 0, ..self }
    }
}

impl TryFrom<Bytes> for Value {
    type Error = ValueTooLong;

    fn try_from(bytes: Bytes) -> Result<Self, ValueTooLong> {
        Self::within(bytes, limits::LARGE_VALUE_BYTES_MAX)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Display for ShardId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s{}", self.0)
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.attempt {
            1 => write!(f, "{}", self.shard),
            attempt => write!(f, "{}#{attempt}", self.shard),
        }
    }
}

impl fmt::Display for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        #[expect(clippy::cast_possible_truncation, reason = "the lower half of 64 bits")]
        let counter = self.0 as u32;
        write!(f, "{}/{counter}", self.node())
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for SlotMapEpoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for MembershipOperationId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for DirectoryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Display for BootNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

impl fmt::Display for WalSequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Prints `term.node`, as `Steadfast-Term` does: `5.2` is term 5 led by node 2.
impl fmt::Display for LeaderTerm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.number, self.leader.node().0)
    }
}

/// Prints `index@term`: `7@5.2`.
impl fmt::Display for LogPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// Prints the term, with a `?` while no majority has confirmed its leader.
impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.term, if self.committed { "" } else { "?" })
    }
}

/// Shows short values whole and long ones by their length: a trace is no place for a megabyte.
impl fmt::Debug for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.bytes.len() {
            ..=32 => write!(f, "{}", self.bytes.escape_ascii())?,
            len => write!(f, "({len} bytes)")?,
        }
        if self.metadata.is_default() { Ok(()) } else { write!(f, " {:?}", self.metadata) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn key(text: &str) -> Key {
        Key::try_from(Bytes::copy_from_slice(text.as_bytes())).expect("a short key")
    }

    #[track_caller]
    fn assert_slot(text: &str, number: u16) {
        assert_eq!(Slot::for_key(&key(text)).number(), number);
    }

    #[test]
    fn slots_match_redis_cluster() {
        assert_slot("123456789", 0x31c3 % Slot::COUNT);
        assert_slot("foo", 12182);
        assert_slot("{foo}.bar", 12182);
        assert_slot("bar", 5061);
    }

    #[test]
    fn slot_hash_uses_only_the_first_non_empty_hash_tag() {
        assert_eq!(Slot::for_key(&key("{user}.name")), Slot::for_key(&key("{user}.mail")));
        assert_eq!(Slot::for_key(&key("a{user}b{x}")), Slot::for_key(&key("{user}")));
        assert_ne!(Slot::for_key(&key("{}whole")), Slot::for_key(&key("{}other")));
        assert_ne!(Slot::for_key(&key("{open.a")), Slot::for_key(&key("{open.b")));
    }

    #[test]
    fn key_and_value_sizes_are_limited() {
        assert_eq!(Key::try_from(Bytes::new()), Err(KeyError::Empty));
        let long = Bytes::from(vec![0; limits::KEY_BYTES_MAX + 1]);
        assert_eq!(Key::try_from(long.clone()), Err(KeyError::TooLong { bytes: long.len() }));
        assert!(Key::try_from(long.slice(1..)).is_ok());
        let long = Bytes::from(vec![0; limits::LARGE_VALUE_BYTES_MAX + 1]);
        assert_eq!(Value::try_from(long.clone()), Err(ValueTooLong { bytes: long.len(), bytes_max: long.len() - 1 }));
        assert!(Value::try_from(long.slice(1..)).is_ok());
    }

    #[test]
    fn ids_display_compactly_and_round_trip_through_bits() {
        let replica = ReplicaId::new(NodeId(2), 1);
        let position = LogPosition { term: LeaderTerm { number: 5, leader: replica }, index: 7 };
        assert_eq!(position.to_string(), "7@5.2");
        assert_eq!(replica.to_string(), "n2/1");
        assert_eq!(replica.0, 2 << 32 | 1);
        let group = GroupId { shard: ShardId(3), attempt: 2 };
        assert_eq!(group.to_string(), "s3#2");
        assert_eq!(GroupId::from_bits(group.to_bits()), group);
    }
}
