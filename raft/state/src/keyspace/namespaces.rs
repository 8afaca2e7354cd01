//! The namespaces of a shard, and what each holds.
//!
//! ```text
//!   keys, ascending   | ... | cart:... | ... | session:... | ... |
//!   segment              0       1        2         3         4
//! ```
//!
//! Prefixes do not overlap, so they cut the keys into segments: the odd ones are namespaces. When the namespaces change,
//! the totals of the segments are read from the branches of the tree, without a scan; writes then keep them current.
//! Without namespaces there are no segments.

use std::sync::Arc;

use steadfast_codec::types::{Key, LogTime};

use super::uses::{Uses, hash};
use super::{Changes, Edit, Keyspace};
use crate::entry::eviction::{Order, Policy, Scope};
use crate::entry::namespace::{Namespace, Namespaces};
use crate::keyspace::stored::Stored;
use crate::keyspace::usage::Usage;
use crate::values::collection::Content;

/// Minimum key count assumed when aging a namespace's counters. It may have very few keys in a shard.
const AGING_KEYS_MIN: u64 = 16;

/// The namespaces of a shard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShardNamespaces {
    pub(super) settings: Arc<Namespaces>,
    segments: Vec<Usage>,
    /// One for each namespace.
    activity: Vec<Activity>,
}

/// The state of a namespace that does not follow from its keys, and so is in snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Activity {
    /// How many of its keys were evicted since it was created.
    pub evicted: u64,
    /// How its keys are used, by its own policy.
    pub uses: Uses,
}

/// The keys of one segment that may be evicted.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidates {
    pub(super) scope: Scope,
    /// How many keys of that scope come before the segment.
    pub(super) start: usize,
    pub(super) usage: Usage,
}

impl ShardNamespaces {
    /// Returns their settings, with this shard's share of the quotas.
    pub fn settings(&self) -> &Namespaces {
        &self.settings
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.segments.is_empty()
    }

    /// Returns what the namespace at `index` holds.
    pub fn usage(&self, index: usize) -> Usage {
        self.segments[2 * index + 1]
    }

    /// Returns the activity of each.
    pub fn activity(&self) -> &[Activity] {
        &self.activity
    }

    /// Whether any of them evicts at its quota.
    pub fn any_evicts(&self) -> bool {
        self.settings.list().iter().any(|it| it.quota_policy() != Policy::NoEviction)
    }

    /// Returns the indexes of those that are over their quota and have keys to evict.
    pub fn over_quota(&self) -> impl Iterator<Item = usize> {
        (0..self.activity.len()).filter(|index| {
            let (namespace, usage) = (&self.settings.list()[*index], self.usage(*index));
            namespace.quota_bytes.is_some_and(|quota| quota < usage.bytes)
                && 0 < usage.within(namespace.quota_policy().scope()).keys
        })
    }

    /// Returns by how many bytes they are over it in all.
    pub fn bytes_over_quota(&self) -> u64 {
        let quota = |index: usize| self.settings.list()[index].quota_bytes.unwrap_or_default();
        self.over_quota().map(|index| self.usage(index).bytes - quota(index)).sum()
    }

    /// Whether the namespace at `index` tracks key usage: its policy needs them, and it is half full.
    pub fn counts_uses(&self, index: usize) -> bool {
        self.settings.list().get(index).is_some_and(|it| {
            it.quota_policy().counts_uses()
                && it.quota_bytes.is_some_and(|quota| quota / 2 < self.usage(index).bytes)
        })
    }

    pub(super) fn of(&self, key: &[u8]) -> Option<&Namespace> {
        self.settings.search(key).ok().map(|index| &self.settings.list()[index])
    }

    /// Changes the totals of the segment of `key`.
    pub(super) fn account(&mut self, key: &[u8], change: impl FnOnce(Usage) -> Usage) {
        if !self.is_empty() {
            let segment =
                self.settings.search(key).map_or_else(|before| 2 * before, |index| 2 * index + 1);
            self.segments[segment] = change(self.segments[segment]);
        }
    }

    pub(super) fn count_eviction(&mut self, key: &[u8]) {
        if let Ok(index) = self.settings.search(key) {
            self.activity[index].evicted += 1;
        }
    }

    /// Whether the namespace at `index` evicts by S3-FIFO.
    pub(super) fn is_fifo(&self, index: usize) -> bool {
        self.settings.list()[index].quota_policy().order() == Some(Order::S3Fifo)
    }

    pub(super) fn uses_mut(&mut self, index: usize) -> &mut Uses {
        &mut self.activity[index].uses
    }

    /// Counts the reads that an entry reports, and its writes.
    pub(super) fn count_uses(&mut self, reads: &[(u8, u32)], changes: &Changes) {
        if self.is_empty() {
            return;
        }
        for event in &changes.events {
            let index = self.settings.search(event.key.as_bytes()).ok();
            if let Some(index) = index.filter(|it| self.is_fifo(*it) && self.counts_uses(*it)) {
                let keys = self.usage(index).keys;
                self.activity[index].uses.note_write(event, keys);
            }
        }
        let reads = reads.iter().map(|(index, hash)| (usize::from(*index), *hash));
        let writes = changes.keys.iter().filter_map(|key| {
            let index =
                self.settings.search(key.as_bytes()).ok().filter(|it| !self.is_fifo(*it))?;
            Some((index, hash(key.as_bytes())))
        });
        let mut uses: Vec<_> =
            reads.chain(writes).filter(|(index, _)| self.counts_uses(*index)).collect();
        uses.sort_unstable();
        for group in uses.chunk_by(|a, b| a.0 == b.0) {
            let index = group[0].0;
            let order = self.settings.list()[index].quota_policy().order().expect("it counts uses");
            let (hashes, keys) = (group.iter().map(|(_, hash)| *hash), self.usage(index).keys);
            self.activity[index].uses.add(order, hashes, keys, AGING_KEYS_MIN);
        }
    }

    /// Whether any of them protects keys that the cluster's `policy` would evict.
    pub(super) fn protect_from(&self, policy: Policy) -> bool {
        self.settings
            .list()
            .iter()
            .filter_map(|it| it.policy)
            .any(|own| own.scope() < policy.scope())
    }

    /// Returns the keys that both `policy` and their namespace allow to be evicted: all, or `only` those of one namespace.
    pub(super) fn candidates(&self, policy: Policy, only: Option<usize>) -> Vec<Candidates> {
        let (mut found, mut before) = (Vec::new(), Usage::default());
        for (segment, usage) in self.segments.iter().enumerate() {
            let index = (segment % 2 == 1).then_some(segment / 2);
            if only.is_none() || only == index {
                let own = index.and_then(|index| self.settings.list()[index].policy);
                let scope = own.unwrap_or(policy).scope().min(policy.scope());
                found.push(Candidates {
                    scope,
                    start: before.within(scope).keys,
                    usage: usage.within(scope),
                });
            }
            before = before + *usage;
        }
        found
    }
}

impl Keyspace {
    /// Returns its namespaces.
    pub fn namespaces(&self) -> &ShardNamespaces {
        &self.namespaces
    }

    /// Replaces its namespaces. That takes two descents of the tree for each, however many keys they have.
    pub fn set_namespaces(&mut self, settings: Arc<Namespaces>) {
        let total = self.stored.root.usage();
        let (mut segments, mut activity, mut before) = (Vec::new(), Vec::new(), Usage::default());
        for namespace in settings.list() {
            let prefix = namespace.prefix.as_bytes();
            let start = self.stored.usage_below(prefix);
            // No byte of UTF-8 is 0xff.
            let end = prefix.split_last().map_or(total, |(last, rest)| {
                self.stored.usage_below(&[rest, &[last + 1]].concat())
            });
            segments.extend([start - before, end - start]);
            before = end;
            let old =
                self.namespaces.settings.list().iter().position(|it| it.name == namespace.name);
            activity
                .push(old.map(|index| self.namespaces.activity[index].clone()).unwrap_or_default());
        }
        if !segments.is_empty() {
            segments.push(total - before);
        }
        self.namespaces = ShardNamespaces { settings, segments, activity };
    }

    /// Restores the activity of each namespace from a snapshot.
    pub fn set_activity(&mut self, activity: Vec<Activity>) {
        assert_eq!(activity.len(), self.namespaces.activity.len(), "one for each namespace");
        self.namespaces.activity = activity;
    }
}

impl Edit<'_> {
    /// Returns the default deadline of `key`'s namespace, for values that are set without one.
    pub fn default_deadline(&self, key: &Key) -> Option<LogTime> {
        self.keyspace.namespaces.of(key.as_bytes())?.default_ttl.map(|ttl| self.deadline(ttl))
    }

    /// Returns `deadline`, or else the default. A key that exists without a deadline gets none by being modified.
    pub fn or_default_deadline(&self, key: &Key, deadline: Option<LogTime>) -> Option<LogTime> {
        let is_persistent = || self.get(key).is_some_and(|stored| stored.deadline().is_none());
        deadline.or_else(|| self.default_deadline(key).filter(|_| !is_persistent()))
    }

    /// Removes the deadline of a key, even if its namespace has a default.
    pub fn persist(&mut self, key: &Key) {
        let Some(content) = self.get(key).map(Stored::content) else { return };
        let revision = self.note(key);
        let stored = match content {
            Content::Value(value) => Stored::new(key, &value, revision, None),
            Content::Collection(collection) => Stored::collected(key, collection, revision, None),
        };
        self.store(key, stored);
    }
}
