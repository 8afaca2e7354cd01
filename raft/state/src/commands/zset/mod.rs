//! Commands on sorted sets.

use steadfast_codec::types::Key;

use super::number::shown;
use super::scan::Names;
use crate::context::ReplyBudget;
use crate::entry::call::Output;
use crate::failure::Failure;
use crate::keyspace::View;
use crate::values::zset::{Scored, SortedSet};

pub mod add;
pub mod bound;
pub mod combine;
pub mod geo;
pub mod get;
pub mod pop;
pub mod range;

/// The hint in errors for sorted-set replies that are too large.
const INSTEAD: &str = "ask for fewer members at once";

/// Returns a score as a reply.
fn number(score: f64) -> Output {
    Output::Number(shown(score))
}

/// Returns members as a reply, with or without scores.
fn list<'a>(
    members: impl Iterator<Item = Scored<'a>>,
    with_scores: bool,
    mut room: ReplyBudget,
) -> Result<Output, Failure> {
    if with_scores {
        let pairs = members.map(|it| {
            let name = room.take(it.name(), INSTEAD)?;
            Ok((name, room.take(it.number(), INSTEAD)?))
        });
        return Ok(Output::Pairs(pairs.collect::<Result<_, Failure>>()?));
    }
    let names = members.map(|it| room.take(it.name(), INSTEAD));
    Ok(Output::List(names.collect::<Result<_, _>>()?))
}

impl SortedSet {
    /// Finds the members of the sorted set under a key.
    fn names<'a>(view: &'a View<'_>, key: &Key) -> Result<Option<Names<'a>>, Failure> {
        Ok(view.find::<Self>(key)?.map(|set| Names::Members(&set.scores)))
    }
}

impl Scored<'_> {
    /// Returns the member as a reply.
    fn name(self) -> Output {
        Output::Bytes(self.member.to_bytes())
    }

    /// Returns the score as a reply.
    fn number(self) -> Output {
        number(self.score)
    }
}
