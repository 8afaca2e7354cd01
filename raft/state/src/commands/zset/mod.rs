//! Commands on sorted sets.

use steadfast_codec::types::Key;

use super::number::format_float;
use super::scan::ScannedCollection;
use crate::context::ReplyBudget;
use crate::entry::call::RedisReply;
use crate::failure::Failure;
use crate::keyspace::KeyspaceReadView;
use crate::values::zset::{ScoredMember, SortedSet};

pub mod add;
pub mod bound;
pub mod combine;
pub mod geo;
pub mod get;
pub mod pop;
pub mod range;

const TOO_LARGE_HINT: &str = "ask for fewer members at once";

pub(super) fn score_to_reply(score: f64) -> RedisReply {
    RedisReply::Number(format_float(score))
}

fn members_reply<'a>(
    members: impl Iterator<Item = ScoredMember<'a>>,
    with_scores: bool,
    mut room: ReplyBudget,
) -> Result<RedisReply, Failure> {
    if with_scores {
        let pairs = members.map(|it| {
            let name = room.charge_reply(it.member_reply(), TOO_LARGE_HINT)?;
            Ok((name, room.charge_reply(it.score_reply(), TOO_LARGE_HINT)?))
        });
        return Ok(RedisReply::Pairs(pairs.collect::<Result<_, Failure>>()?));
    }
    let names = members.map(|it| room.charge_reply(it.member_reply(), TOO_LARGE_HINT));
    Ok(RedisReply::List(names.collect::<Result<_, _>>()?))
}

impl SortedSet {
    fn find_zset_for_scan<'a>(
        view: &'a KeyspaceReadView<'_>,
        key: &Key,
    ) -> Result<Option<ScannedCollection<'a>>, Failure> {
        Ok(view.get_typed::<Self>(key)?.map(|set| ScannedCollection::Members(Self::members_of(set))))
    }
}

impl ScoredMember<'_> {
    fn member_reply(self) -> RedisReply {
        RedisReply::Bytes(self.member.to_bytes())
    }

    fn score_reply(self) -> RedisReply {
        score_to_reply(self.score)
    }
}
