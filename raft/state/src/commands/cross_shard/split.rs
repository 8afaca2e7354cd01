//! Calls that work key by key, such as `MGET`, `DEL` and `BLPOP`: each shard gets the same call with its own keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use steadfast_codec::types::ShardId;

use crate::commands::stream::read::XreadArgPositions;
use crate::commands::{CommandSpec, KeySpec, KeySplit};
use crate::entry::call::{RedisCall, RedisReply};

/// How the reply of a call that was split by shard is put together from the replies of its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyMerge {
    /// Each part lists values, as for `MGET`. The numbers are the positions of all those values in the call's reply.
    Values(Vec<usize>),
    /// Counts are added and lists joined. Any other replies are the same for all parts.
    Sum,
    /// Every part replies 1, or else the whole call has no effect and replies 0, as `MSETNX` does.
    AllOrNothing,
    /// Each part lists streams or is nil, as for `XREAD`.
    Streams,
    /// The first reply that is not nil is the call's, as for `BLPOP`. The later parts must not run.
    FirstFound,
}

impl RedisCall {
    /// Returns the shard of the call's keys, if the call has keys and they share one.
    pub fn only_shard(&self, owner_of: impl Fn(&[u8]) -> ShardId) -> Option<ShardId> {
        let mut shards = self.keys().map(owner_of);
        let first = shards.next()?;
        (shards.all(|shard| shard == first) && !self.has_patterns_across_slots()).then_some(first)
    }

    /// Returns how the call may be split among the shards of its keys, if it works key by key.
    pub fn key_split(&self) -> Option<KeySplit> {
        CommandSpec::by_number(self.operation)?.keys.split
    }

    /// Splits a valid call into a call for each shard. `None`: the operation needs its keys together.
    pub fn split(&self, owner_of: impl Fn(&[u8]) -> ShardId) -> Option<(Vec<(ShardId, Self)>, ReplyMerge)> {
        let (operation, args) = (CommandSpec::by_number(self.operation)?, &self.args[..]);
        let part = |key: &Bytes, args: &[&[Bytes]]| (owner_of(key), Self { args: args.concat(), ..*self });
        if operation.keys.after_streams {
            let keys = XreadArgPositions::locate(args).keys;
            let id = |at: usize| &args[at + keys.len()..][..1];
            let parts = keys.clone().map(|at| part(&args[at], &[&args[..keys.start], &args[at..=at], id(at)]));
            return Some((parts.collect(), ReplyMerge::Streams));
        }
        let KeySpec { numkeys_at, step, .. } = operation.keys;
        let (first, step) = (usize::from(numkeys_at), usize::from(step.max(1)));
        let (items, options) = args.get(first..)?.split_at_checked(step * self.keys().count())?;
        let with_items = |items: &[Bytes]| {
            let count = [(items.len() / step).to_string().into()];
            part(&items[0], &[&args[..first.saturating_sub(1)], &count[..first.min(1)], items, options])
        };
        let merge = match operation.keys.split? {
            KeySplit::FirstFound => return Some((items.chunks(1).map(with_items).collect(), ReplyMerge::FirstFound)),
            KeySplit::Values => None,
            KeySplit::Sum => Some(ReplyMerge::Sum),
            KeySplit::AllOrNothing => Some(ReplyMerge::AllOrNothing),
        };
        let mut by_shard = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
        for (position, item) in items.chunks(step).enumerate() {
            let (positions, items) = by_shard.entry(owner_of(&item[0])).or_default();
            positions.push(position);
            items.extend_from_slice(item);
        }
        let parts = by_shard.values().map(|(_, items)| with_items(items)).collect();
        Some((parts, merge.unwrap_or_else(|| ReplyMerge::Values(by_shard.into_values().flat_map(|it| it.0).collect()))))
    }
}

impl ReplyMerge {
    /// Whether one shard's reply to its share of a split call is already the reply of the whole call.
    pub(super) fn ends_at(&self, reply: &RedisReply) -> bool {
        match self {
            _ if reply.failure().is_some() => true,
            Self::AllOrNothing => *reply == RedisReply::Integer(0),
            Self::FirstFound => *reply != RedisReply::Nil,
            Self::Values(_) | Self::Sum | Self::Streams => false,
        }
    }

    pub fn merge(&self, replies: Vec<RedisReply>) -> RedisReply {
        let mut merged = RedisReply::Nil;
        for reply in replies {
            merged = match (merged, reply) {
                (_, reply) if self.ends_at(&reply) => return reply,
                (RedisReply::Nil, reply) => reply,
                (RedisReply::Integer(sum), RedisReply::Integer(count)) if *self == Self::Sum => {
                    RedisReply::Integer(sum + count)
                }
                (RedisReply::List(mut all), RedisReply::List(more)) => {
                    all.extend(more);
                    RedisReply::List(all)
                }
                (RedisReply::Named(mut all), RedisReply::Named(more)) => {
                    all.extend(more);
                    RedisReply::Named(all)
                }
                (merged, _) => merged,
            };
        }
        match (self, merged) {
            (Self::Values(positions), RedisReply::List(values)) => {
                let mut ordered = vec![RedisReply::Nil; positions.len()];
                positions.iter().zip(values).for_each(|(at, value)| ordered[*at] = value);
                RedisReply::List(ordered)
            }
            (_, merged) => merged,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::OPERATIONS;

    /// A spec that is derived from another inherits its split, which may be wrong for it.
    #[test]
    fn only_operations_that_work_key_by_key_are_split() {
        let names = |split| {
            let mut names: Vec<_> =
                OPERATIONS.iter().filter(|it| it.keys.split == Some(split)).map(|it| it.name).collect();
            names.sort_unstable();
            names.join(" ")
        };
        assert_eq!(names(KeySplit::Values), "MGET");
        assert_eq!(names(KeySplit::Sum), "DEL EXISTS MSET TOUCH UNLINK");
        assert_eq!(names(KeySplit::AllOrNothing), "MSETEX MSETNX");
        assert_eq!(names(KeySplit::FirstFound), "BLMPOP BLPOP BRPOP BZMPOP BZPOPMAX BZPOPMIN LMPOP ZMPOP");
    }
}
