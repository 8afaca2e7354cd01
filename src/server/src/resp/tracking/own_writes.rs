//! Which events a connection has caused itself, for `NOLOOP`.
//!
//! Events do not name their client, so they are counted. That needs replies which prove a change: after any other
//! write, the one event of its key could be another client's. A script's reply lists its changes.

use std::collections::BTreeSet;

use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::{RedisCall, RedisReply};

/// The reply that proves that a call has changed each of its keys.
#[derive(Clone, Copy, Debug)]
enum ProofOfChange {
    Done,
    AnyInteger,
    PositiveInteger,
}

fn proof_of_change(call: &RedisCall) -> Option<ProofOfChange> {
    // A deadline in the past stores nothing.
    let has_deadline =
        || call.args.iter().skip(2).any(|arg| arg.eq_ignore_ascii_case(b"EXAT") || arg.eq_ignore_ascii_case(b"PXAT"));
    match CommandSpec::by_number(call.operation)?.name {
        "SET" if !has_deadline() => Some(ProofOfChange::Done),
        "SETEX" | "PSETEX" | "MSET" => Some(ProofOfChange::Done),
        "INCR" | "DECR" | "INCRBY" | "DECRBY" => Some(ProofOfChange::AnyInteger),
        "DEL" | "UNLINK" if call.args.len() == 1 => Some(ProofOfChange::PositiveInteger),
        "SETNX" | "HSET" | "HSETNX" | "HDEL" | "SADD" | "SREM" | "ZADD" | "ZREM" | "LPUSH" | "RPUSH" => {
            Some(ProofOfChange::PositiveInteger)
        }
        _ => None,
    }
}

/// Whether some reply to `call` would prove a change.
pub(super) fn may_prove_change(call: &RedisCall) -> bool {
    proof_of_change(call).is_some()
}

/// Returns the keys for which a call with this reply has caused at least one event.
pub(super) fn surely_changed_keys<'a>(call: &'a RedisCall, reply: &RedisReply) -> BTreeSet<&'a [u8]> {
    let is_proven = matches!(
        (proof_of_change(call), reply),
        (Some(ProofOfChange::Done), RedisReply::Done)
            | (Some(ProofOfChange::AnyInteger), RedisReply::Integer(_))
            | (Some(ProofOfChange::PositiveInteger), RedisReply::Integer(1..))
    );
    call.keys().filter(|_| is_proven).collect()
}
