//! The order in which a set's members are returned.

use steadfast_codec::types::ReleaseVersion;

use crate::commands::args::parse_integer;
use crate::entry::call::RedisReply;
use crate::rules::Rule;

/// Most members of a set of integers that Redis keeps in numeric order.
pub(crate) const INTSET_MEMBERS_MAX: usize = 512;

/// Puts a few members that are all integers into numeric order, as Redis returns them.
pub(crate) fn in_redis_order(mut members: Vec<RedisReply>, release: ReleaseVersion) -> Vec<RedisReply> {
    let number = |member: &RedisReply| if let RedisReply::Bytes(name) = member { parse_integer(name) } else { None };
    let is_small = Rule::IntegerSetsAreSorted.holds_in(release) && members.len() <= INTSET_MEMBERS_MAX;
    if is_small && members.iter().all(|member| number(member).is_some()) {
        members.sort_by_cached_key(number);
    }
    members
}
