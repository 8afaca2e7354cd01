//! What commands have looked up. Hits and misses, the uses by which keys are evicted, idle times and hot keys all follow
//! from these notes, whichever protocol, script or transaction a command came by.
//!
//! The notes are no part of the state. Whoever runs a command passes them on: a call that reaches the log is noted when
//! it is applied, and any other where it ran. Changing a key is a use too, which [`super::AppliedKeyChanges`] records.

use std::cell::RefCell;
use std::iter::Sum;

use smallvec::SmallVec;
use steadfast_codec::layout;
use steadfast_codec::types::{Database, Key};

use super::Keyspace;
use super::access_stats::key_hash;

/// What a lookup counts as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LookupKind {
    /// A hit or a miss, and a use of the key.
    Read,
    /// A hit or a miss, but no use.
    Inspection,
    /// Only a use: a write has found nothing to change.
    Touch,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLookup {
    /// The [hash](key_hash) of the key's name.
    pub hash: u32,
    /// The index of the key's namespace.
    pub namespace: Option<u8>,
    pub kind: LookupKind,
    pub is_found: bool,
}

/// Lookups in their order. Reads note theirs through a shared reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyLookups(RefCell<SmallVec<KeyLookup, 4>>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HitCounts {
    pub hits: u64,
    pub misses: u64,
}

layout!(struct HitCounts { hits, misses });

impl KeyLookup {
    /// Whether the lookup is a hit or a miss.
    pub fn is_counted(self) -> bool {
        self.kind != LookupKind::Touch
    }

    pub fn is_use(self) -> bool {
        self.is_found && self.kind != LookupKind::Inspection
    }
}

impl KeyLookups {
    pub fn as_slice(&mut self) -> &[KeyLookup] {
        self.0.get_mut()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.borrow().len()
    }

    /// Forgets the later lookups, whose commands were undone or will run again.
    pub(crate) fn truncate(&self, len: usize) {
        self.0.borrow_mut().truncate(len);
    }

    pub(crate) fn extend(&mut self, later: impl IntoIterator<Item = KeyLookup>) {
        self.0.get_mut().extend(later);
    }
}

impl IntoIterator for KeyLookups {
    type Item = KeyLookup;
    type IntoIter = <SmallVec<KeyLookup, 4> as IntoIterator>::IntoIter;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_inner().into_iter()
    }
}

impl HitCounts {
    pub fn of_one(is_hit: bool) -> Self {
        Self { hits: is_hit.into(), misses: (!is_hit).into() }
    }

    pub fn of(lookups: &[KeyLookup]) -> Self {
        lookups.iter().filter(|it| it.is_counted()).map(|it| Self::of_one(it.is_found)).sum()
    }
}

impl Sum for HitCounts {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        parts.fold(Self::default(), |sum, it| Self { hits: sum.hits + it.hits, misses: sum.misses + it.misses })
    }
}

impl Keyspace {
    pub(crate) fn note_lookup(&self, lookups: &KeyLookups, sort_key: &[u8], kind: LookupKind, is_found: bool) {
        let namespace = self.namespaces.settings().binary_search_by_key_prefix(sort_key).ok();
        let namespace = namespace.map(|index| u8::try_from(index).expect("namespaces are few"));
        let hash = key_hash(Key::split_sort_key(sort_key).1);
        lookups.0.borrow_mut().push(KeyLookup { hash, namespace, kind, is_found });
    }

    /// Notes a use of those of these keys that exist.
    pub(crate) fn note_touches<'a>(&self, lookups: &KeyLookups, db: Database, names: impl Iterator<Item = &'a [u8]>) {
        for sort_key in names.map(|name| db.sort_key(name)) {
            if self.stored.get(&sort_key).is_some_and(|it| it.exists_at(self.now)) {
                self.note_lookup(lookups, &sort_key, LookupKind::Touch, true);
            }
        }
    }
}
