//! Commands on hashes.

pub mod expire;
pub mod get;
pub mod set;

use std::borrow::Cow;

use steadfast_codec::types::{Key, LogTime};

use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::values::hash::Hash;
use crate::values::map::{FieldMap, FieldPair};
use crate::values::sequence::SequenceItemRef;

#[derive(Debug)]
pub struct HashReadView<'a> {
    hash: Cow<'a, Hash>,
    view: &'a KeyspaceReadView<'a>,
}

impl<'a> HashReadView<'a> {
    pub(crate) fn find(view: &'a KeyspaceReadView<'_>, key: &Key) -> Result<Option<Self>, Failure> {
        Ok(view.get_typed::<Hash>(key)?.map(|hash| Self { hash, view }))
    }

    /// Returns all stored fields: [`HashReadView::is_live`] says which are unexpired.
    pub(crate) fn stored_fields(&self) -> &FieldMap {
        self.hash.fields()
    }

    pub(crate) fn scan(&self, cursor: u64, count: usize, bytes: usize) -> (Vec<FieldPair<'_>>, u64) {
        self.hash.scan(cursor, count, bytes)
    }

    /// Whether a stored field is unexpired.
    pub(crate) fn is_live(&self, field: &[u8]) -> bool {
        self.hash.field_deadline(field).is_none_or(|end| self.view.check_live_noting_if_overdue(end))
    }

    pub(crate) fn live_count(&self) -> usize {
        let now = self.view.now();
        // The leader's time may be ahead of the log's.
        self.hash.last_passed_deadline(now).map(|end| self.view.check_live_noting_if_overdue(end));
        self.hash.len() - self.hash.count_expired(now)
    }

    fn field_deadline(&self, field: &[u8]) -> Option<LogTime> {
        self.hash.field_deadline(field)
    }

    pub(crate) fn get(&self, field: &[u8]) -> Option<SequenceItemRef<'_>> {
        self.hash.fields().get(field).filter(|_| self.is_live(field))
    }

    /// Returns the unexpired fields.
    pub(crate) fn iter(&self) -> impl Iterator<Item = FieldPair<'_>> {
        self.hash.iter().filter(move |pair| self.is_live(pair.name.bytes()))
    }
}
