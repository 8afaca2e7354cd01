//! How long a call may take, judged before it runs, so that slow work stays off the threads that serve other shards.
//!
//! A *step* is about one lookup and change in a tree: a microsecond or two. Estimates are generous and affect no result.

use super::{Operation, Run};
use crate::entry::call::Call;
use crate::keyspace::Keyspace;

/// The estimate for work that only the limits of a call bound.
pub const UNBOUNDED: u64 = u32::MAX as u64;

/// Accounted bytes of a collection for each step of visiting all its items.
const COLLECTION_BYTES_PER_STEP: u64 = 32;
/// Bytes of a string that one step copies or counts.
const STRING_BYTES_PER_STEP: u64 = 4 << 10;
/// Steps for the longest string.
const STRING_STEPS_MAX: u64 =
    steadfast_codec::limits::VALUE_BYTES_MAX as u64 / STRING_BYTES_PER_STEP;
/// Steps for decoding and merging a HyperLogLog.
const SKETCH_STEPS: u64 = 32;
/// Steps for the largest table of `LCS`.
const LCS_STEPS: u64 = 1 << 14;

/// Returns the steps of a call in an entry. Operations that are not named here may visit all that their keys hold.
pub fn steps(call: &Call, keyspace: &Keyspace) -> u64 {
    let Some(operation) = Operation::numbered(call.operation) else { return 0 };
    let string = |key| {
        keyspace.key_bytes(key).saturating_sub(keyspace.collection_bytes(key))
            / STRING_BYTES_PER_STEP
    };
    let collection = |key| keyspace.collection_bytes(key) / COLLECTION_BYTES_PER_STEP;
    let data_steps = match operation.name {
        "SET" | "SETEX" | "PSETEX" | "SETNX" | "GETSET" | "GETDEL" | "MSET" | "MSETNX" | "GET"
        | "MGET" | "DEL" | "UNLINK" | "EXISTS" | "TYPE" | "TTL" | "PTTL" | "INCR" | "INCRBY"
        | "DECR" | "DECRBY" | "HSET" | "HMSET" | "HSETNX" | "HDEL" | "HINCRBY" | "HGET"
        | "HMGET" | "HLEN" | "SADD" | "SREM" | "SISMEMBER" | "SCARD" | "LPUSH" | "RPUSH"
        | "LLEN" | "LMOVE" | "RPOPLPUSH" | "BLPOP" | "BRPOP" | "BLMOVE" | "BRPOPLPUSH"
        | "LTRIM" | "ZADD" | "ZINCRBY" | "ZREM" | "ZSCORE" | "ZCARD" | "BZPOPMIN" | "BZPOPMAX"
        | "XADD" | "XTRIM" | "XACK" | "XLEN" => 0,
        "LPOP" | "RPOP" | "SPOP" | "ZPOPMIN" | "ZPOPMAX" if call.words.len() == 1 => 0,
        // A string is stored again with its new deadline.
        "EXPIRE" | "PEXPIRE" | "EXPIREAT" | "PEXPIREAT" | "PERSIST" => {
            call.keys().map(string).sum()
        }
        "SETBIT" | "SETRANGE" | "BITFIELD" => STRING_STEPS_MAX,
        "PFADD" => SKETCH_STEPS,
        // Their work does not depend on the size of their keys alone.
        "DELPREFIX" | "SORT_RO" | "SRANDMEMBER" | "HRANDFIELD" | "ZRANDMEMBER" => UNBOUNDED,
        _ if matches!(operation.run, Run::Copy(_)) => UNBOUNDED,
        _ => call.keys().map(|key| string(key) + collection(key)).sum(),
    };
    call.words.len() as u64 + data_steps + string_steps(call)
}

/// Returns the steps of a call that scans strings, which its budget of items does not bound.
pub fn string_steps(call: &Call) -> u64 {
    match Operation::numbered(call.operation).map(|it| it.name) {
        Some("LCS") => LCS_STEPS,
        Some("PFCOUNT" | "PFMERGE") => call.words.len() as u64 * SKETCH_STEPS,
        Some("BITCOUNT" | "BITPOS") => STRING_STEPS_MAX,
        _ => 0,
    }
}
