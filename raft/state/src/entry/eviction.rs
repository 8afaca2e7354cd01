//! Eviction policies, and the eviction that an entry performs after its commands.
//!
//! ```text
//!   eviction   policy u8 | bytes max u64 | keys max u32 | reads u16 | hash u32 ...
//!              if there are any: | reads of namespaces u16 | (index u8 | hash u32) ...
//! ```

use std::fmt;
use std::str::FromStr;

use steadfast_codec::{ByteSink, ByteSource, DecodeError, Encode, layout};

/// Eviction policies, named as in Redis. The numbers are in logs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum EvictionPolicy {
    /// Evicts nothing: writes that grow the stored data are refused.
    #[default]
    NoEviction = 0,
    AllKeysLfu = 1,
    VolatileLfu = 2,
    VolatileTtl = 3,
    AllKeysLru = 4,
    VolatileLru = 5,
    AllKeysRandom = 6,
    VolatileRandom = 7,
    /// Evicts unused new keys first. Redis has no such policy.
    AllKeysS3Fifo = 8,
    /// Evicts unused new keys first, among keys with a TTL.
    VolatileS3Fifo = 9,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionAlgorithm {
    Lfu,
    Lru,
    /// Ranks keys by whether they were used soon after they were created, and since.
    S3Fifo,
    Random,
    Ttl,
}

/// Which keys a policy may evict. Each class includes the classes before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvictableKeyClass {
    Nothing,
    /// Keys with a time to live.
    Expiring,
    All,
}

impl EvictionPolicy {
    pub const ALL: [Self; 10] = [
        Self::NoEviction,
        Self::AllKeysLfu,
        Self::AllKeysLru,
        Self::AllKeysRandom,
        Self::AllKeysS3Fifo,
        Self::VolatileLfu,
        Self::VolatileLru,
        Self::VolatileRandom,
        Self::VolatileS3Fifo,
        Self::VolatileTtl,
    ];

    /// The short names of some policies.
    pub const ALIASES: [(&str, Self); 4] = [
        ("lfu", Self::AllKeysLfu),
        ("lru", Self::AllKeysLru),
        ("s3-fifo", Self::AllKeysS3Fifo),
        ("ttl", Self::VolatileTtl),
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::NoEviction => "noeviction",
            Self::AllKeysLfu => "allkeys-lfu",
            Self::AllKeysLru => "allkeys-lru",
            Self::AllKeysRandom => "allkeys-random",
            Self::AllKeysS3Fifo => "allkeys-s3-fifo",
            Self::VolatileLfu => "volatile-lfu",
            Self::VolatileLru => "volatile-lru",
            Self::VolatileRandom => "volatile-random",
            Self::VolatileS3Fifo => "volatile-s3-fifo",
            Self::VolatileTtl => "volatile-ttl",
        }
    }

    /// Returns the algorithm by which the policy orders keys for eviction. `None`: the policy evicts nothing.
    pub fn order(self) -> Option<EvictionAlgorithm> {
        match self {
            Self::NoEviction => None,
            Self::AllKeysLfu | Self::VolatileLfu => Some(EvictionAlgorithm::Lfu),
            Self::AllKeysLru | Self::VolatileLru => Some(EvictionAlgorithm::Lru),
            Self::AllKeysRandom | Self::VolatileRandom => Some(EvictionAlgorithm::Random),
            Self::AllKeysS3Fifo | Self::VolatileS3Fifo => Some(EvictionAlgorithm::S3Fifo),
            Self::VolatileTtl => Some(EvictionAlgorithm::Ttl),
        }
    }

    /// Whether the policy also evicts keys without a TTL.
    pub fn evicts_all_keys(self) -> bool {
        matches!(self, Self::AllKeysLfu | Self::AllKeysLru | Self::AllKeysRandom | Self::AllKeysS3Fifo)
    }

    pub fn scope(self) -> EvictableKeyClass {
        match self.order() {
            None => EvictableKeyClass::Nothing,
            Some(_) if self.evicts_all_keys() => EvictableKeyClass::All,
            Some(_) => EvictableKeyClass::Expiring,
        }
    }

    pub fn needs_access_stats(self) -> bool {
        matches!(self.order(), Some(EvictionAlgorithm::Lfu | EvictionAlgorithm::Lru | EvictionAlgorithm::S3Fifo))
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("there is no such policy; there are {}", EvictionPolicy::ALL.map(EvictionPolicy::name).join(", "))]
pub struct UnknownPolicyError;

impl FromStr for EvictionPolicy {
    type Err = UnknownPolicyError;

    fn from_str(name: &str) -> Result<Self, UnknownPolicyError> {
        let mut names = Self::ALL.into_iter().map(|it| (it.name(), it)).chain(Self::ALIASES);
        names.find(|(it, _)| it.eq_ignore_ascii_case(name)).map(|(_, policy)| policy).ok_or(UnknownPolicyError)
    }
}

/// A leader's order to evict keys, with the keys that clients have read, which replicas cannot learn from other
/// entries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvictionRequest {
    /// The policy for a full node. Namespaces over their quota evict by their own policies in any case.
    pub policy: EvictionPolicy,
    /// The shard's byte limit after the entry is applied.
    pub bytes_max: u64,
    /// How many keys the eviction removes at most. Replicas of different versions must agree on this limit.
    pub keys_max: u32,
    /// The hashes of keys that clients have read since the last report, from
    /// [`crate::keyspace::access_stats::key_hash`].
    pub reads: Vec<u32>,
    /// The hashes of keys read in namespaces that count uses, each with the index of its namespace.
    pub namespace_reads: Vec<(u8, u32)>,
}

/// Bytes of an [`EvictionRequest`] without reads.
pub const EVICTION_BYTES: usize = 1 + 8 + 4 + 2;
/// Encoded bytes of one read of a key in a namespace: the namespace's index and the key's hash.
pub const NAMESPACE_READ_BYTES: usize = 1 + 4;

layout!(enum EvictionPolicy as u8, "policy", Self::ALL);

impl Encode for EvictionRequest {
    fn put(&self, out: &mut impl ByteSink) {
        (self.policy, self.bytes_max, self.keys_max, &self.reads).put(out);
        if !self.namespace_reads.is_empty() {
            self.namespace_reads.put(out);
        }
    }
}

impl EvictionRequest {
    /// Decodes an eviction request. `has_namespaces`: whether the entry's version includes reads of namespaces.
    pub(super) fn get(input: &mut impl ByteSource, has_namespaces: bool) -> Result<Self, DecodeError> {
        let (policy, bytes_max, keys_max, reads) = input.read()?;
        let namespace_reads = if has_namespaces { input.read()? } else { Vec::new() };
        if has_namespaces && namespace_reads.is_empty() {
            return Err(DecodeError::OutOfBounds { what: "number of reads" });
        }
        Ok(Self { policy, bytes_max, keys_max, reads, namespace_reads })
    }
}
