//! Where nil stands for a missing array, which RESP2 tells apart from a missing string.
//!
//! Operations reply with one nil, as they do in released entries and to peers. The Redis port marks the arrays.

use super::CommandSpec;
use crate::entry::call::{RedisCall, RedisReply};

/// Which nils in the reply of a call are arrays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NullArrays {
    None,
    All,
    /// Only the last item of the reply's list.
    Last,
}

impl NullArrays {
    /// Replaces the nils of `reply` that stand for arrays by [`RedisReply::NilList`].
    #[inline]
    pub fn mark(self, reply: &mut RedisReply) {
        match (self, reply) {
            (Self::All, reply) => mark_all(reply),
            (Self::Last, RedisReply::List(items)) => items.last_mut().into_iter().for_each(mark_all),
            (Self::None | Self::Last, _) => {}
        }
    }
}

fn mark_all(reply: &mut RedisReply) {
    if let RedisReply::List(items) = reply {
        items.iter_mut().for_each(mark_all);
    } else if let RedisReply::Named(pairs) = reply {
        pairs.iter_mut().for_each(|(_, item)| mark_all(item));
    } else if *reply == RedisReply::Nil {
        *reply = RedisReply::NilList;
    }
}

impl RedisCall {
    /// Returns which nils of the call's reply are arrays, unless the call waited: a wait that ends without data always
    /// gives a nil array.
    pub fn null_arrays(&self) -> NullArrays {
        match CommandSpec::by_number(self.operation).map_or("", |it| it.name) {
            "LPOP" | "RPOP" if 1 < self.args.len() => NullArrays::All,
            "ZRANK" | "ZREVRANK" if 2 < self.args.len() => NullArrays::All,
            "LMPOP" | "ZMPOP" | "BLPOP" | "BRPOP" | "BLMPOP" | "BZPOPMIN" | "BZPOPMAX" | "BZMPOP" | "GEOPOS"
            | "XRANGE" | "XREVRANGE" | "XREAD" | "XREADGROUP" => NullArrays::All,
            "XPENDING" if self.args.len() == 2 => NullArrays::Last,
            _ => NullArrays::None,
        }
    }
}
