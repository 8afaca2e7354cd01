//! Commands on sets.

pub mod change;
pub mod combine;
pub mod get;

use steadfast_codec::types::Key;

use super::scan::MemberSource;
use crate::failure::Failure;
use crate::keyspace::ReadView;
use crate::values::set::Set;

impl Set {
    fn find_members<'a>(view: &'a ReadView<'_>, key: &Key) -> Result<Option<MemberSource<'a>>, Failure> {
        Ok(view.get_typed::<Self>(key)?.map(|set| MemberSource::Members(set)))
    }
}
