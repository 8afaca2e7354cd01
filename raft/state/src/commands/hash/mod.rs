//! Commands on hashes.

pub mod expire;
pub mod get;
pub mod set;

use steadfast_codec::types::{Key, LogTime};

use crate::failure::Failure;
use crate::keyspace::View;
use crate::values::hash::Hash;
use crate::values::map::{Map, Pair};
use crate::values::sequence::Item;

/// A hash as a read sees it.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    hash: &'a Hash,
    view: &'a View<'a>,
}

impl<'a> Seen<'a> {
    /// Finds the hash under a key.
    pub fn find(view: &'a View<'_>, key: &Key) -> Result<Option<Self>, Failure> {
        Ok(view.find::<Hash>(key)?.map(|hash| Self { hash, view }))
    }

    /// Returns all stored fields: [`Seen::has`] says which are unexpired.
    pub fn stored(self) -> &'a Map {
        &self.hash.fields
    }

    /// Whether a stored field is unexpired.
    pub fn has(self, field: &[u8]) -> bool {
        self.hash.end(field).is_none_or(|end| self.view.is_there(end))
    }

    /// Returns the number of unexpired fields.
    pub fn count(self) -> usize {
        let now = self.view.now();
        // The leader's time may be ahead of the log's.
        self.hash.latest_ended(now).map(|end| self.view.is_there(end));
        self.hash.len() - self.hash.ended(now)
    }

    fn end(self, field: &[u8]) -> Option<LogTime> {
        self.hash.end(field)
    }

    /// Returns the value of a field.
    pub fn get(self, field: &[u8]) -> Option<Item<'a>> {
        self.hash.fields.get(field).filter(|_| self.has(field))
    }

    /// Returns the unexpired fields.
    pub fn iter(self) -> impl Iterator<Item = Pair<'a>> {
        self.hash.fields.iter().filter(move |pair| self.has(pair.name.bytes()))
    }
}
