//! Commands on sets.

pub mod change;
pub mod combine;
pub mod get;

use steadfast_codec::types::Key;

use super::scan::Names;
use crate::failure::Failure;
use crate::keyspace::View;
use crate::values::set::Set;

impl Set {
    /// Finds the members of the set under a key.
    fn names<'a>(view: &'a View<'_>, key: &Key) -> Result<Option<Names<'a>>, Failure> {
        Ok(view.find::<Self>(key)?.map(|set| Names::Members(set)))
    }
}
