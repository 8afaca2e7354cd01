//! Namespaces: key prefixes with settings of their own.
//!
//! ```text
//!   table   version u64 | namespaces u16 | namespace ...
//!           or, since 0.6: version u64 | 0xffff | pinned shares u16 | u64 ... | namespaces u16 | namespace ...
//!           since 0.7 with, after the version: 0xfffe | a bit for each namespace that covers all databases u64
//! ```

use std::fmt;

use steadfast_codec::limits::{NAMESPACE_NAME_BYTES_MAX, NAMESPACES_MAX};
use steadfast_codec::types::{Database, Key, ReleaseVersion, TtlMs};
use steadfast_codec::{ByteSink, ByteSource, Decode, DecodeError, Encode, layout};

use super::eviction::EvictionPolicy;
use crate::failure::{Failure, FailureKind, QuotaNeed};
use crate::rules::Rule;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceTable {
    /// Incremented by every change.
    pub version: u64,
    /// Ascending by prefix. No prefix starts with another.
    list: Vec<NamespaceConfig>,
    /// For each namespace, the most bytes of pinned keys that a data shard may hold, if it
    /// [divides them](NamespaceConfig::divides_pinned_keys). Empty in the cluster's table, and before release 0.6.
    pinned_shares: Vec<u64>,
}

/// No table has so many namespaces.
const PINNED_SHARES_MARK: u16 = u16::MAX;
const ALL_DATABASES_MARK: u16 = u16::MAX - 1;
const _: () = assert!(NAMESPACES_MAX <= u64::BITS as usize);

/// The settings of the keys that start with a prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceConfig {
    /// Its name in metrics and errors.
    pub name: String,
    pub prefix: String,
    /// Most accounted bytes of the namespace's keys. In a data shard's table, this is that shard's share.
    pub quota_bytes: Option<u64>,
    /// Which of its keys may be evicted. `None`: none at the quota, and on a full node as the cluster's policy says.
    pub policy: Option<EvictionPolicy>,
    /// The time to live of keys that are written without one.
    pub default_ttl: Option<TtlMs>,
    /// Most bytes of a string, or of a whole collection.
    pub value_bytes_max: Option<u64>,
    /// Otherwise only keys of database 0 belong to it, as in one from before 0.7. An empty prefix always covers all.
    pub covers_all_databases: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NamespaceError {
    #[error(
        "a name is a letter or digit followed by letters, digits and . _ @ -, up to {NAMESPACE_NAME_BYTES_MAX} in all"
    )]
    BadName,
    /// A key would belong to the named namespace, too.
    #[error("the prefix overlaps that of the namespace {0}, and a key can belong to only one")]
    Overlaps(String),
    #[error("a cluster has at most {NAMESPACES_MAX} namespaces")]
    TooMany,
    #[error("there is no namespace {0:?}")]
    NotFound(String),
}

impl NamespaceConfig {
    /// Returns the policy that applies when the namespace is at its quota.
    pub(crate) fn eviction_policy_at_quota(&self) -> EvictionPolicy {
        self.quota_bytes.and(self.policy).unwrap_or(EvictionPolicy::NoEviction)
    }

    /// Returns the quota, if shards divide it.
    pub fn divided_quota_bytes(&self) -> Option<u64> {
        self.quota_bytes.filter(|_| !self.has_hash_tag())
    }

    /// Whether a shard may borrow room for a write that its share has refused. An eviction cannot be taken back.
    pub fn lends(&self) -> bool {
        self.divided_quota_bytes().is_some() && self.eviction_policy_at_quota() == EvictionPolicy::NoEviction
    }

    /// Whether each shard has a second share, for *pinned* keys: those that the policy may not evict, because they are
    /// ephemeral or lack a TTL. Nothing undoes an excess of those, so these shares add up to the quota, and are lent.
    pub fn divides_pinned_keys(&self) -> bool {
        self.divided_quota_bytes().is_some() && self.eviction_policy_at_quota() != EvictionPolicy::NoEviction
    }

    /// Whether a shard may borrow for a write that leaves a key without a TTL, once it has a share for pinned keys.
    pub fn lends_to_keys_without_ttl(&self) -> bool {
        self.divides_pinned_keys() && !self.eviction_policy_at_quota().evicts_all_keys()
    }

    /// Whether the namespace has a range of sort keys in each database.
    pub(crate) fn has_range_in_each_database(&self) -> bool {
        self.covers_all_databases && !self.prefix.is_empty()
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.prefix.starts_with(&other.prefix) || other.prefix.starts_with(&self.prefix)
    }

    /// Whether the prefix has a hash tag, which puts all its keys into one shard.
    fn has_hash_tag(&self) -> bool {
        let tag = self.prefix.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
        tag.is_some_and(|(tag, _)| !tag.is_empty())
    }
}

impl NamespaceTable {
    pub fn for_key(&self, sort_key: &[u8]) -> Option<&NamespaceConfig> {
        self.binary_search_by_key_prefix(sort_key).ok().map(|index| &self.list()[index])
    }

    /// Returns the namespaces, ascending by prefix.
    pub fn list(&self) -> &[NamespaceConfig] {
        &self.list
    }

    /// Returns the index of the namespace of a key. The error is the number of prefixes before its sort key.
    pub fn binary_search_by_key_prefix(&self, sort_key: &[u8]) -> Result<usize, usize> {
        let search = |key: &[u8]| {
            self.list.binary_search_by(|it| it.prefix.as_bytes().cmp(key.get(..it.prefix.len()).unwrap_or(key)))
        };
        let (db, name) = Key::split_sort_key(sort_key);
        if db != Database::ZERO
            && let Ok(index) = search(name)
            && self.list[index].covers_all_databases
        {
            return Ok(index);
        }
        search(sort_key)
    }

    /// Returns the table in which just those namespaces cover all databases whose names are `is_chosen`.
    #[must_use]
    pub fn in_all_databases(mut self, is_chosen: impl Fn(&str) -> bool) -> Self {
        self.list.iter_mut().for_each(|it| it.covers_all_databases = is_chosen(&it.name));
        self
    }

    /// Adds a namespace, or replaces the one of the same name.
    pub fn set(&mut self, new: NamespaceConfig) -> Result<(), NamespaceError> {
        let is_valid = new.name.len() <= NAMESPACE_NAME_BYTES_MAX
            && new.name.starts_with(|it: char| it.is_ascii_alphanumeric())
            && new.name.chars().all(|it| it.is_ascii_alphanumeric() || "._@-".contains(it));
        if !is_valid {
            return Err(NamespaceError::BadName);
        }
        let others = || self.list.iter().filter(|it| it.name != new.name);
        if let Some(other) = others().find(|it| it.overlaps(&new)) {
            return Err(NamespaceError::Overlaps(other.name.clone()));
        }
        if others().count() == NAMESPACES_MAX {
            return Err(NamespaceError::TooMany);
        }
        self.list.retain(|it| it.name != new.name);
        self.list.insert(self.list.partition_point(|it| it.prefix < new.prefix), new);
        Ok(())
    }

    /// Removes a namespace. Its keys stay.
    pub fn delete(&mut self, name: &str) -> Result<(), NamespaceError> {
        let index = self.list.iter().position(|it| it.name == name);
        self.list.remove(index.ok_or_else(|| NamespaceError::NotFound(name.to_owned()))?);
        Ok(())
    }

    /// Returns the table for a data shard that gets `part` out of `whole` parts of the quotas.
    pub fn with_fraction_of_quotas(&self, part: u64, whole: u64) -> Self {
        self.with_quotas(|_, quota| Self::fraction_of_quota(quota, part, whole))
    }

    /// Returns the table with other shares of the quotas that shards divide. `share` gets a share's index and bytes.
    pub fn with_quotas(&self, share: impl Fn(usize, u64) -> u64) -> Self {
        let mut table = self.clone();
        for (index, namespace) in table.list.iter_mut().enumerate().filter(|(_, it)| !it.has_hash_tag()) {
            namespace.quota_bytes = namespace.quota_bytes.map(|quota| share(index, quota));
        }
        for (index, bytes) in (self.list.len()..).zip(&mut table.pinned_shares) {
            *bytes = self.share_bytes(index).map_or(0, |quota| share(index, quota));
        }
        table
    }

    /// Returns the table with shares for pinned keys, if it needs any. New ones allow what the other shares do.
    pub fn with_pinned_shares(&self) -> Self {
        let mut table = self.clone();
        if !self.has_pinned_shares() && self.list.iter().any(NamespaceConfig::divides_pinned_keys) {
            let bytes = |it: &NamespaceConfig| it.quota_bytes.filter(|_| it.divides_pinned_keys()).unwrap_or(0);
            table.pinned_shares = self.list.iter().map(bytes).collect();
        }
        table
    }

    pub(crate) fn without_pinned_shares(&self) -> Self {
        Self { pinned_shares: Vec::new(), ..self.clone() }
    }

    pub fn has_pinned_shares(&self) -> bool {
        !self.pinned_shares.is_empty()
    }

    /// Returns how many indexes of shares there are. The first are those of the namespaces, and the shares for
    /// pinned keys follow in the same order.
    pub fn share_count(&self) -> usize {
        self.list.len() + self.pinned_shares.len()
    }

    pub fn namespace_of_share(&self, index: usize) -> &NamespaceConfig {
        &self.list[index % self.list.len()]
    }

    /// Returns the index of the share for pinned keys, if the namespace at `index` has one.
    pub fn pinned_share_index(&self, index: usize) -> Option<usize> {
        Some(self.list.len() + index).filter(|it| self.share_bytes(*it).is_some())
    }

    /// Returns the bytes of the share at `index`, which in the cluster's table are the whole quota.
    pub fn share_bytes(&self, index: usize) -> Option<u64> {
        let Some(at) = index.checked_sub(self.list.len()) else { return self.list[index].quota_bytes };
        self.pinned_shares.get(at).copied().filter(|_| self.list[at].divides_pinned_keys())
    }

    /// Whether a shard may borrow for the share at `index`.
    pub fn share_lends(&self, index: usize) -> bool {
        self.list.get(index).map_or_else(|| self.share_bytes(index).is_some(), NamespaceConfig::lends)
    }

    /// Whether the shards' shares at `index` may add up to more than the quota, because eviction can undo an excess.
    pub fn share_overlaps(&self, index: usize) -> bool {
        self.list.get(index).is_some_and(|it| {
            it.eviction_policy_at_quota().evicts_all_keys() || self.pinned_share_index(index).is_some()
        })
    }

    pub fn fraction_of_quota(bytes: u64, part: u64, whole: u64) -> u64 {
        u64::try_from(u128::from(bytes) * u128::from(part) / u128::from(whole)).unwrap_or(u64::MAX)
    }

    pub fn encoded_bytes(&self) -> usize {
        self.encoded_len()
    }
}

/// A limit of a namespace that a write would have exceeded. The write has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamespaceViolation {
    pub limit: NamespaceLimit,
    pub bytes_max: u64,
    pub namespace: String,
    /// Set if a loan from other shards could help. Since 0.6.
    pub need: Option<QuotaNeed>,
}

/// The limits of a namespace. The numbers are sent between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum NamespaceLimit {
    /// The shard's share of the quota.
    Quota = 0,
    /// The largest value.
    ValueSize = 1,
}

const ADVICE: &str = "the command changed nothing, see `steadfast namespace list`";

impl NamespaceViolation {
    /// Returns the failure of a logged call. Idempotency records hold its text, so earlier releases keep theirs.
    pub(crate) fn to_failure(&self, release: ReleaseVersion) -> Failure {
        let Self { limit, bytes_max, namespace, .. } = self;
        if Rule::QuotaErrorNamesWholeQuota.holds_in(release) || *limit != NamespaceLimit::Quota {
            return self.into();
        }
        let why = format!("the namespace {namespace} would exceed {bytes_max} bytes, this shard's share of its quota");
        Failure::new(FailureKind::OutOfMemory, format!("{why}; {ADVICE}"))
    }
}

impl From<&NamespaceViolation> for Failure {
    fn from(violation: &NamespaceViolation) -> Self {
        let kind = match violation.limit {
            NamespaceLimit::Quota => FailureKind::OutOfMemory,
            NamespaceLimit::ValueSize => FailureKind::Limit,
        };
        let failure = Self::new(kind, format!("{violation}; {ADVICE}"));
        match violation.need {
            Some(need) => failure.with_quota_need(violation.namespace.clone(), need),
            None => failure,
        }
    }
}

impl fmt::Display for NamespaceViolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { limit, bytes_max, namespace, .. } = self;
        match limit {
            NamespaceLimit::Quota => {
                write!(f, "the namespace {namespace} would exceed its quota, or the part that this shard can get")
            }
            NamespaceLimit::ValueSize => {
                write!(f, "values in the namespace {namespace} have at most {bytes_max} bytes")
            }
        }
    }
}

impl Encode for NamespaceTable {
    fn put(&self, out: &mut impl ByteSink) {
        self.version.put(out);
        let bits = self.list.iter().rev().fold(0, |bits, it| bits << 1 | u64::from(it.covers_all_databases));
        if bits != 0 {
            (ALL_DATABASES_MARK, bits).put(out);
        }
        if self.has_pinned_shares() {
            (PINNED_SHARES_MARK, &self.pinned_shares).put(out);
        }
        self.list.put(out);
    }
}

impl Decode for NamespaceTable {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let version: u64 = input.read()?;
        let has_bits = input.remaining_bytes().starts_with(&ALL_DATABASES_MARK.to_be_bytes());
        let mut bits = if has_bits { input.read::<(u16, u64)>()?.1 } else { 0 };
        let is_marked = input.remaining_bytes().starts_with(&PINNED_SHARES_MARK.to_be_bytes());
        let pinned_shares = if is_marked { input.read::<(u16, Vec<u64>)>()?.1 } else { Vec::new() };
        let mut list: Vec<NamespaceConfig> = input.read()?;
        let has_no_bit = bits == 0;
        for namespace in &mut list {
            (namespace.covers_all_databases, bits) = (bits & 1 == 1, bits >> 1);
        }
        if has_bits && (has_no_bit || bits != 0) {
            return Err(DecodeError::OutOfBounds { what: "list of namespaces in all databases" });
        }
        if is_marked && pinned_shares.len() != list.len() {
            return Err(DecodeError::OutOfBounds { what: "list of shares for pinned keys" });
        }
        if NAMESPACES_MAX < list.len() || !list.is_sorted_by(|a, b| a.prefix < b.prefix && !a.overlaps(b)) {
            return Err(DecodeError::OutOfBounds { what: "list of namespaces" });
        }
        Ok(Self { version, list, pinned_shares })
    }
}

/// Precedes a need and its violation, in the place of a [`NamespaceLimit`].
const NEED_TAG: u8 = 2;

impl Encode for NamespaceViolation {
    fn put(&self, out: &mut impl ByteSink) {
        if let Some(need) = self.need {
            (NEED_TAG, need).put(out);
        }
        (self.limit, self.bytes_max, &self.namespace).put(out);
    }
}

impl Decode for NamespaceViolation {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let has_need = input.remaining_bytes().starts_with(&[NEED_TAG]);
        let need = if has_need { Some(input.read::<(u8, QuotaNeed)>()?.1) } else { None };
        let (limit, bytes_max, namespace) = input.read()?;
        Ok(Self { limit, bytes_max, namespace, need })
    }
}

/// The table says which namespaces cover all databases.
impl Encode for NamespaceConfig {
    fn put(&self, out: &mut impl ByteSink) {
        ((&self.name, &self.prefix), (self.quota_bytes, self.policy, self.default_ttl, self.value_bytes_max)).put(out);
    }
}

impl Decode for NamespaceConfig {
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        let ((name, prefix), (quota_bytes, policy, default_ttl, value_bytes_max)) = input.read()?;
        Ok(Self { name, prefix, quota_bytes, policy, default_ttl, value_bytes_max, covers_all_databases: false })
    }
}

layout!(enum NamespaceLimit as u8, "limit", [Self::Quota, Self::ValueSize]);

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use steadfast_codec::types::Slot;

    use super::*;

    fn test_namespace(name: &str, prefix: &str) -> NamespaceConfig {
        NamespaceConfig { name: name.into(), prefix: prefix.into(), quota_bytes: Some(8), ..NamespaceConfig::default() }
    }

    /// These bytes are on users' disks.
    #[test]
    fn namespaces_encoding_is_stable() {
        let golden = b"\0\0\0\0\0\0\0\x02\0\x01\0\x01n\0\x01p\x01\0\0\0\0\0\0\0\x08\x01\x04\x01\0\0\0\0\0\0\0\x05\0";
        let (policy, default_ttl) = (Some(EvictionPolicy::AllKeysLru), Some(TtlMs(5)));
        let all = NamespaceTable {
            version: 2,
            list: vec![NamespaceConfig { policy, default_ttl, ..test_namespace("n", "p") }],
            pinned_shares: Vec::new(),
        };
        let mut out = BytesMut::new();
        all.put(&mut out);
        assert_eq!(out, golden[..]);
        let of_shard = all.with_pinned_shares().with_quotas(|index, bytes| bytes - index as u64);
        let marked = [&golden[..8], &b"\xff\xff\0\x01\0\0\0\0\0\0\0\x07"[..], &golden[8..]].concat();
        assert_eq!(of_shard.to_bytes(), marked);
        assert_eq!(NamespaceTable::get(&mut &marked[..]), Ok(of_shard));
        let everywhere = all.clone().in_all_databases(|_| true);
        let marked = [&golden[..8], &b"\xff\xfe\0\0\0\0\0\0\0\x01"[..], &golden[8..]].concat();
        assert_eq!(everywhere.to_bytes(), marked);
        assert_eq!(NamespaceTable::get(&mut &marked[..]), Ok(everywhere));
        assert_eq!(NamespaceTable::get(&mut out), Ok(all));
        assert!((0..golden.len()).all(|end| NamespaceTable::get(&mut &golden[..end]).is_err()));
    }

    #[test]
    fn a_need_travels_in_a_violation_and_in_its_failure() {
        let need = QuotaNeed { slot: Slot::new(7).unwrap(), share_bytes: 9 };
        for (need, start) in [(None, &b""[..]), (Some(need), &b"\x02\0\x07\0\0\0\0\0\0\0\x09"[..])] {
            let violation =
                NamespaceViolation { limit: NamespaceLimit::Quota, bytes_max: 8, namespace: "n".into(), need };
            let golden = [start, &b"\0\0\0\0\0\0\0\0\x08\0\x01n"[..]].concat();
            assert_eq!(violation.to_bytes(), golden);
            assert_eq!(NamespaceViolation::get(&mut &golden[..]), Ok(violation.clone()));
            let failure = Failure::from(&violation).with_suffix(" script: 1f, on @user_script:1.");
            assert_eq!(failure.quota_need(), need.map(|it| ("n", it)));
        }
    }

    #[test]
    fn namespace_count_overlap_and_names_are_validated() {
        let mut all = NamespaceTable::default();
        all.set(test_namespace("n", "ab")).unwrap();
        for prefix in ["", "a", "ab", "abc"] {
            assert_eq!(all.set(test_namespace("m", prefix)), Err(NamespaceError::Overlaps("n".into())));
        }
        assert_eq!(
            ["a", "ab", "abc", "b"].map(|key| all.binary_search_by_key_prefix(key.as_bytes())),
            [Err(0), Ok(0), Ok(0), Err(1)]
        );
        for name in ["", "..", "a\"", "a\n", &"a".repeat(NAMESPACE_NAME_BYTES_MAX + 1)] {
            assert_eq!(all.set(test_namespace(name, "z")), Err(NamespaceError::BadName));
        }
        for number in 1..NAMESPACES_MAX {
            all.set(test_namespace(&number.to_string(), &format!("{number}:"))).unwrap();
        }
        assert_eq!(all.set(test_namespace("m", "z")), Err(NamespaceError::TooMany));
        assert_eq!(all.set(test_namespace("n", "a")), Ok(()));
    }

    #[test]
    fn quota_is_divided_unless_the_prefix_has_a_hash_tag() {
        for (prefix, share) in [("a", 2), ("a{", 2), ("{}{a}", 2), ("a{b}", 8)] {
            let all =
                NamespaceTable { version: 1, list: vec![test_namespace("n", prefix)], ..NamespaceTable::default() };
            assert_eq!(all.with_fraction_of_quotas(1, 4).list[0].quota_bytes, Some(share), "{prefix}");
        }
    }
}
