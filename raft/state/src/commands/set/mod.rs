//! Commands on sets.

pub mod change;
pub mod combine;
pub mod get;
pub(super) mod order;

use steadfast_codec::types::Key;

use super::scan::ScannedCollection;
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::values::set::Set;

impl Set {
    fn find_set_for_scan<'a>(
        view: &'a KeyspaceReadView<'_>,
        key: &Key,
    ) -> Result<Option<ScannedCollection<'a>>, Failure> {
        Ok(view.get_typed::<Self>(key)?.map(|set| ScannedCollection::Members(Self::members_of(set))))
    }
}
