//! Commands on sets.

pub mod change;
pub mod combine;
pub mod get;

use steadfast_codec::types::{Key, ReleaseVersion};

use super::args::parse_integer;
use super::scan::ScannedCollection;
use crate::entry::call::RedisReply;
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

/// Most members of a set of integers that Redis keeps in numeric order.
pub(super) const INTSET_MEMBERS_MAX: usize = 512;

/// Puts a few members that are all integers into numeric order, as Redis returns them.
pub(super) fn in_redis_order(mut members: Vec<RedisReply>, release: ReleaseVersion) -> Vec<RedisReply> {
    let number = |member: &RedisReply| if let RedisReply::Bytes(name) = member { parse_integer(name) } else { None };
    let is_small = ReleaseVersion::V0_4 <= release && members.len() <= INTSET_MEMBERS_MAX;
    if is_small && members.iter().all(|member| number(member).is_some()) {
        members.sort_by_cached_key(number);
    }
    members
}
