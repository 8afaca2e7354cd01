//! Which keys a session's write takes over although it does not change them.
//!
//! A restarted service stores what its former session has stored, and so changes nothing. Its new session must take the
//! keys over all the same, unlike one whose write has a condition that fails.

use bytes::Bytes;
use steadfast_codec::types::Key;

use crate::entry::call::{RedisCall, RedisReply};
use crate::entry::reply::WriteResult;
use crate::entry::request::WriteRequest;

/// Returns the keys in which a request has stored something, through calls that skip a write of what is already there.
pub(super) fn keys_stored_again(request: &WriteRequest, result: &WriteResult) -> impl Iterator<Item = Key> {
    let stored = request.calls().zip(result.call_replies()).filter(|(call, reply)| has_stored(call, reply));
    stored.filter_map(|(call, _)| call.stored_keys().next())
}

fn has_stored(call: &RedisCall, reply: &RedisReply) -> bool {
    let is_one_of = |arg: &Bytes, words: &[&str]| words.iter().any(|word| arg.eq_ignore_ascii_case(word.as_bytes()));
    let args = || call.args.iter().skip(1);
    match call.name() {
        _ if reply.failure().is_some() => false,
        "HSET" | "HMSET" | "HINCRBY" | "HINCRBYFLOAT" | "LSET" | "SADD" | "ZINCRBY" | "PFADD" | "BF.ADD"
        | "BF.MADD" | "BF.INSERT" => true,
        "HSETEX" => *reply == RedisReply::Integer(1),
        "BITFIELD" => args().any(|arg| is_one_of(arg, &["SET", "INCRBY"])),
        "ZADD" | "GEOADD" => !args()
            .find(|arg| !is_one_of(arg, &["CH", "INCR"]))
            .is_some_and(|it| is_one_of(it, &["NX", "XX", "GT", "LT"])),
        _ => false,
    }
}
