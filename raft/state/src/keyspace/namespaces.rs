//! The namespaces of a shard, and what each holds.
//!
//! ```text
//!   keys, ascending   | ... | cart:... | ... | session:... | ... |
//!   segment              0       1        2         3         4
//! ```
//!
//! Prefixes do not overlap, so they cut the keys into segments: the odd ones are namespaces. When the namespaces
//! change, the totals of the segments are read from the branches of the tree, without a scan; writes then keep them
//! current. Without namespaces there are no segments.
//!
//! Keys are given by their sort keys here, so the last segment has all keys of the other databases. What a namespace
//! holds of those is summed apart, and only an eviction looks for where they lie.

use std::sync::Arc;

use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion};

use super::access_stats::{EvictionAccessStats, TrackedKeys, key_hash};
use super::{AppliedKeyChanges, Keyspace, KeyspaceWriteView};
use crate::entry::eviction::{EvictableKeyClass, EvictionAlgorithm, EvictionPolicy};
use crate::entry::namespace::{NamespaceConfig, NamespaceTable};
use crate::keyspace::usage::{KeyTotals, StoredTotals};
use crate::rules::Rule;
use crate::values::collection::KeyContent;

/// Minimum key count assumed when aging a namespace's counters. It may have very few keys in a shard.
const AGING_KEYS_MIN: u64 = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardNamespaces {
    pub(super) settings: Arc<NamespaceTable>,
    segments: Vec<StoredTotals>,
    /// For each namespace, its part of the last segment.
    in_other_databases: Vec<StoredTotals>,
    /// The release of the shard, by whose rules its keys are charged.
    pub(super) release: ReleaseVersion,
    /// One state for each namespace.
    eviction_states: Vec<NamespaceEvictionState>,
}

/// The state of a namespace that does not follow from its keys, and so is in snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NamespaceEvictionState {
    /// How many of its keys were evicted since it was created.
    pub evicted: u64,
    /// How its keys are used, by its own policy.
    pub access_stats: EvictionAccessStats,
}

/// The keys that may be evicted in one namespace, or in one range of keys outside all namespaces.
#[derive(Clone, Copy, Debug)]
pub(super) struct EvictableKeyRange {
    pub(super) scope: EvictableKeyClass,
    /// How many keys of that scope come before the segment, and their bytes.
    pub(super) start: usize,
    pub(super) start_byte: u64,
    pub(super) usage: KeyTotals,
}

impl ShardNamespaces {
    /// Returns the namespaces' settings, with this shard's share of the quotas.
    pub fn settings(&self) -> &NamespaceTable {
        &self.settings
    }

    pub(crate) fn shared_settings(&self) -> Arc<NamespaceTable> {
        Arc::clone(&self.settings)
    }

    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    pub fn usage(&self, index: usize) -> KeyTotals {
        (self.segments[2 * index + 1] + self.in_other_databases[index]).under(self.release)
    }

    /// Returns the bytes that count against the [share](NamespaceTable::share_count) at `index`.
    pub(super) fn share_usage_bytes(&self, index: usize) -> u64 {
        let Some(at) = index.checked_sub(self.settings.list().len()) else { return self.usage(index).bytes };
        let scope = self.settings.list()[at].eviction_policy_at_quota().scope();
        self.usage(at).bytes - self.usage(at).in_scope(scope).bytes
    }

    pub fn eviction_states(&self) -> &[NamespaceEvictionState] {
        &self.eviction_states
    }

    /// Whether any namespace evicts at its quota.
    pub fn any_has_quota_eviction(&self) -> bool {
        self.settings.list().iter().any(|it| it.eviction_policy_at_quota() != EvictionPolicy::NoEviction)
    }

    /// Returns the indexes of the namespaces that are over their quota and have keys to evict.
    pub fn evictable_over_quota_indexes(&self) -> impl Iterator<Item = usize> {
        (0..self.eviction_states.len()).filter(|index| {
            let (namespace, usage) = (&self.settings.list()[*index], self.usage(*index));
            namespace.quota_bytes.is_some_and(|quota| quota < usage.bytes)
                && 0 < usage.in_scope(namespace.eviction_policy_at_quota().scope()).keys
        })
    }

    /// Returns by how many bytes in all the namespaces that have keys to evict exceed their quotas.
    pub(crate) fn bytes_over_quota(&self) -> u64 {
        let quota = |index: usize| self.settings.list()[index].quota_bytes.unwrap_or_default();
        self.evictable_over_quota_indexes().map(|index| self.usage(index).bytes - quota(index)).sum()
    }

    /// Whether the namespace at `index` needs access stats: its policy uses them, and it has a quota. A share of a
    /// quota does not tell how full a namespace is, which only the old rule assumed.
    pub fn needs_access_stats_now(&self, index: usize) -> bool {
        self.settings.list().get(index).is_some_and(|it| {
            it.eviction_policy_at_quota().needs_access_stats()
                && it.quota_bytes.is_some_and(|quota| {
                    Rule::NamespacesAlwaysCountUses.holds_in(self.release) || quota / 2 < self.usage(index).bytes
                })
        })
    }

    pub(super) fn for_key(&self, key: &[u8]) -> Option<&NamespaceConfig> {
        self.settings.for_key(key)
    }

    /// Changes the totals of the namespace of `key`, or of the range outside all namespaces that `key` is in.
    pub(super) fn update_usage(&mut self, key: &[u8], change: impl Fn(StoredTotals) -> StoredTotals) {
        if self.is_empty() {
            return;
        }
        let is_in_other_database = Key::split_sort_key(key).0 != Database::ZERO;
        let segment = match self.settings.binary_search_by_key_prefix(key) {
            Ok(index) if is_in_other_database && self.settings.list()[index].has_range_in_each_database() => {
                self.in_other_databases[index] = change(self.in_other_databases[index]);
                self.segments.len() - 1
            }
            Ok(index) => 2 * index + 1,
            Err(before) => 2 * before,
        };
        self.segments[segment] = change(self.segments[segment]);
    }

    pub(super) fn count_eviction(&mut self, key: &[u8]) {
        if let Ok(index) = self.settings.binary_search_by_key_prefix(key) {
            self.eviction_states[index].evicted += 1;
        }
    }

    pub(super) fn uses_s3_fifo(&self, index: usize) -> bool {
        self.settings.list()[index].eviction_policy_at_quota().order() == Some(EvictionAlgorithm::S3Fifo)
    }

    pub(super) fn access_stats_mut(&mut self, index: usize) -> &mut EvictionAccessStats {
        &mut self.eviction_states[index].access_stats
    }

    pub(super) fn tracked_keys(&self, index: usize) -> TrackedKeys {
        let usage = self.usage(index);
        TrackedKeys { count: usage.keys, bytes: usage.bytes, release: self.release }
    }

    /// Counts the reads that an entry reports, and its writes.
    pub(super) fn record_accesses(&mut self, reads: &[(u8, u32)], changes: &AppliedKeyChanges) {
        if self.is_empty() {
            return;
        }
        for event in &changes.events {
            let index = self.settings.binary_search_by_key_prefix(event.key.sort_key()).ok();
            if let Some(index) = index.filter(|it| self.uses_s3_fifo(*it) && self.needs_access_stats_now(*it)) {
                let keys = self.tracked_keys(index);
                self.eviction_states[index].access_stats.record_s3_fifo_write(event, keys);
            }
        }
        let reads = reads.iter().map(|(index, hash)| (usize::from(*index), *hash));
        let writes = changes.keys.iter().filter_map(|key| {
            let index =
                self.settings.binary_search_by_key_prefix(key.sort_key()).ok().filter(|it| !self.uses_s3_fifo(*it))?;
            Some((index, key_hash(key.as_bytes())))
        });
        let mut uses: Vec<_> = reads.chain(writes).filter(|(index, _)| self.needs_access_stats_now(*index)).collect();
        uses.sort_unstable();
        for group in uses.chunk_by(|a, b| a.0 == b.0) {
            let index = group[0].0;
            let order = self.settings.list()[index].eviction_policy_at_quota().order().expect("it counts uses");
            let (hashes, keys) = (group.iter().map(|(_, hash)| *hash), self.tracked_keys(index));
            self.eviction_states[index].access_stats.record_accesses(order, hashes, keys, AGING_KEYS_MIN);
        }
    }

    /// Whether any namespace protects keys that the cluster's `policy` would evict.
    pub(super) fn any_exempts_keys_from_policy(&self, policy: EvictionPolicy) -> bool {
        self.settings.list().iter().filter_map(|it| it.policy).any(|own| own.scope() < policy.scope())
    }
}

impl Keyspace {
    /// Returns the keys that both `policy` and their namespace allow to be evicted: all, or `only` those of one
    /// namespace.
    pub(super) fn eviction_candidates(&self, policy: EvictionPolicy, only: Option<usize>) -> Vec<EvictableKeyRange> {
        let ShardNamespaces { settings, segments, release, .. } = &self.namespaces;
        let (mut found, mut before) = (Vec::new(), StoredTotals::default());
        let mut add = |index: Option<usize>, end: StoredTotals| {
            if only.is_none() || only == index {
                let own = index.and_then(|index| settings.list()[index].policy);
                let scope = own.unwrap_or(policy).scope().min(policy.scope());
                let [start, usage] = [before, end - before].map(|it| it.under(*release).in_scope(scope));
                found.push(EvictableKeyRange { scope, start: start.keys, start_byte: start.bytes, usage });
            }
            before = end;
        };
        let Some((last, others)) = segments.split_last() else { return Vec::new() };
        let mut end = StoredTotals::default();
        for (segment, usage) in others.iter().enumerate() {
            end = end + *usage;
            add((segment % 2 == 1).then_some(segment / 2), end);
        }
        for (index, [start, end]) in self.namespace_ranges_in_other_databases() {
            add(None, start);
            add(Some(index), end);
        }
        add(None, end + *last);
        found
    }

    /// Returns the ranges that have keys, in order: each namespace's index, and the totals before its start and end.
    fn namespace_ranges_in_other_databases(&self) -> Vec<(usize, [StoredTotals; 2])> {
        let mut ranges = Vec::new();
        for (index, totals) in self.namespaces.in_other_databases.iter().enumerate() {
            let (mut left, mut dbs) = (*totals, Database::all().skip(1));
            while left != StoredTotals::default()
                && let Some(db) = dbs.next()
            {
                let [start, end] = self.totals_around(db, &self.namespaces.settings.list()[index]);
                left = left - (end - start);
                ranges.extend((start != end).then_some((db.number(), index, [start, end])));
            }
        }
        ranges.sort_unstable_by_key(|(db, index, _)| (*db, *index));
        ranges.into_iter().map(|(_, index, bounds)| (index, bounds)).collect()
    }

    /// Returns the totals of the keys before the start and the end of a namespace's range in `db`.
    fn totals_around(&self, db: Database, namespace: &NamespaceConfig) -> [StoredTotals; 2] {
        let range = db.sort_key_range(namespace.prefix.as_bytes());
        [range.start, range.end].map(|bound| self.stored.totals_of_keys_before(&bound))
    }

    pub(crate) fn namespaces(&self) -> &ShardNamespaces {
        &self.namespaces
    }

    /// Returns the bytes that count against each share of `table` here, or would if the shard had that table.
    pub fn quota_usage(&self, table: &Arc<NamespaceTable>) -> Vec<u64> {
        let mut copy = Self { stored: self.stored.clone(), release: self.release, ..Self::default() };
        copy.set_namespaces(Arc::clone(table));
        (0..table.share_count()).map(|index| copy.namespaces.share_usage_bytes(index)).collect()
    }

    /// Replaces the shard's namespaces. Each takes two descents of the key tree in each database that has keys.
    pub(crate) fn set_namespaces(&mut self, settings: Arc<NamespaceTable>) {
        let total = self.stored.root().usage();
        let (mut segments, mut eviction_states, mut before) = (Vec::new(), Vec::new(), StoredTotals::default());
        for namespace in settings.list() {
            let prefix = namespace.prefix.as_bytes();
            let start = self.stored.totals_of_keys_before(prefix);
            // No byte of UTF-8 is 0xff.
            let end = prefix
                .split_last()
                .map_or(total, |(last, rest)| self.stored.totals_of_keys_before(&[rest, &[last + 1]].concat()));
            segments.extend([start - before, end - start]);
            before = end;
            let old = self.namespaces.settings.list().iter().position(|it| it.name == namespace.name);
            eviction_states.push(old.map(|index| self.namespaces.eviction_states[index].clone()).unwrap_or_default());
        }
        if !segments.is_empty() {
            segments.push(total - before);
        }
        let has_keys = |db: &Database| self.iter_prefix(*db, b"", b"").next().is_some();
        let dbs = if segments.is_empty() { Vec::new() } else { Database::all().skip(1).filter(has_keys).collect() };
        let sum = |namespace: &NamespaceConfig| {
            let ranges = dbs.iter().filter(|_| namespace.has_range_in_each_database());
            let totals = ranges.map(|db| self.totals_around(*db, namespace));
            totals.fold(StoredTotals::default(), |sum, [start, end]| sum + (end - start))
        };
        let in_other_databases = settings.list().iter().map(sum).collect();
        self.namespaces =
            ShardNamespaces { settings, segments, in_other_databases, release: self.release, eviction_states };
    }

    /// Adds `bytes` to the shares at their indexes, unless an edit has replaced that `version` of the namespaces. The
    /// shard counts a mutation either way, so that a commit logs this and replays it alike.
    pub(crate) fn move_shares(&mut self, version: u64, bytes: &[i64]) {
        if self.namespaces.settings.version == version {
            let moved = |index: usize, share: u64| share.saturating_add_signed(bytes.get(index).copied().unwrap_or(0));
            self.namespaces.settings = Arc::new(self.namespaces.settings.with_quotas(moved));
        }
        self.applied.0 += 1;
    }

    /// Restores the eviction state of each namespace from a snapshot.
    pub(crate) fn set_namespace_eviction_states(&mut self, activity: Vec<NamespaceEvictionState>) {
        assert_eq!(activity.len(), self.namespaces.eviction_states.len(), "one for each namespace");
        self.namespaces.eviction_states = activity;
    }
}

impl KeyspaceWriteView<'_> {
    /// Returns the default deadline of `key`'s namespace, for values that are set without one. An ephemeral key has none:
    /// its session decides how long it lives.
    pub(crate) fn default_deadline(&self, key: &Key) -> Option<LogTime> {
        let ttl = self.keyspace.namespaces.for_key(key.sort_key())?.default_ttl;
        ttl.filter(|_| {
            self.gives_default_ttls && self.keyspace.session_write.is_none() && !self.keyspace.is_following()
        })
        .map(|ttl| self.deadline_after(ttl))
    }

    /// Stores a key as a backup has it, with `store`.
    pub(crate) fn restore(&mut self, store: impl FnOnce(&mut Self)) {
        self.gives_default_ttls = !self.follows(Rule::RestoredKeysKeepDeadlines);
        store(self);
        self.gives_default_ttls = true;
    }

    /// Overwrites a key with a value of any type. As with `SET`, the default deadline applies even if the key had none.
    pub(crate) fn replace_content(&mut self, key: &Key, content: KeyContent, deadline: Option<LogTime>) {
        let deadline =
            deadline.or_else(|| self.default_deadline(key).filter(|_| self.follows(Rule::ReplacedKeyGetsDefaultTtl)));
        self.put_content(key, content, deadline);
    }

    /// Returns `deadline`, or else the default. A key that exists without a deadline gets none by being modified.
    pub(crate) fn deadline_or_default(&self, key: &Key, deadline: Option<LogTime>) -> Option<LogTime> {
        let is_persistent = || self.get(key).is_some_and(|stored| stored.deadline().is_none());
        deadline.or_else(|| self.default_deadline(key).filter(|_| !is_persistent()))
    }
}
