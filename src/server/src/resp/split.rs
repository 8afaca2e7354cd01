//! Commands such as `MSET` as one atomic subcall per slot, with their replies merged: if `redis_split_multi_key` asks for
//! it, or while a node runs 0.2.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Slot};
use steadfast_state::commands::cross_shard::split::ReplyMerge;
use steadfast_state::commands::{CommandSpec, KeySplit};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::failure::{Failure, FailureKind};

use super::port::RedisPortState;
use super::reply::is_definitely_not_applied;

#[derive(Debug)]
pub(super) struct CrossSlotSplitCommand {
    /// For each slot, the calls to run atomically: several only if one cannot take all its keys.
    pub(super) subcalls: Vec<Vec<RedisCall>>,
    pub(super) merge: CrossSlotReplyMerge,
}

#[derive(Debug)]
pub(super) enum CrossSlotReplyMerge {
    /// The subcalls' replies list values. The vector has each value's position in the merged reply, subcall by subcall.
    Values(Vec<usize>),
    /// The subcalls' replies are counts.
    Counts,
    /// The subcalls are writes, whose replies are counts or `OK`.
    Writes,
}

/// Splits a command, if it may be split and needs to be.
pub(super) fn split_by_slot(
    port: &RedisPortState,
    db: Database,
    (number, operation): (u16, &CommandSpec),
    args: &[Bytes],
) -> Result<Option<CrossSlotSplitCommand>, Failure> {
    let (Some(split @ (KeySplit::Values | KeySplit::Sum)), step) =
        (operation.keys.split, usize::from(operation.keys.step))
    else {
        return Ok(None);
    };
    if !args.len().is_multiple_of(step) {
        return Ok(None);
    }
    let (reads_values, writes_values) = (split == KeySplit::Values, 1 < step);
    let slots = args.iter().step_by(step).map(|key| Slot::for_key_bytes(key));
    let first = slots.clone().next();
    let is_apart = slots.clone().skip(1).any(|slot| Some(slot) != first);
    // Cluster clients split it themselves.
    if is_apart && port.is_for_cluster_clients {
        return Ok(None);
    }
    // Callers of `MSET` count on all or nothing wherever that is possible.
    let is_long = limits::CALL_ARGS_MAX < args.len()
        && port.node.commands().request_limits().command_args_max < args.len()
        && !writes_values;
    let is_whole =
        || port.node.commands().has_one_shard() || port.node.commands().allows_cross_slot() && !port.splits_multi_key;
    if !is_long && (!is_apart || is_whole()) {
        return Ok(None);
    }
    let mut keys: Vec<(Slot, usize)> = slots.zip(0..).collect();
    keys.sort_unstable();
    let call = |keys: &[(Slot, usize)]| {
        let args = keys.iter().flat_map(|(_, at)| &args[at * step..][..step]);
        port.node.commands().validate_call(db, number, args.cloned().collect())
    };
    let mut subcalls = Vec::new();
    let request_limits = port.node.commands().request_limits();
    for keys in keys.chunk_by(|a, b| a.0 == b.0) {
        let calls = keys.chunks(request_limits.command_args_max / step).map(call);
        match calls.collect::<Result<_, _>>().and_then(|it| check_calls_fit(it, request_limits.request_bytes_max)) {
            Ok(calls) => subcalls.push(calls),
            // Torn values would be a wrong result. Programs that clear or count keys in bulk would rather go on.
            Err(why) if reads_values || writes_values => return Err(why),
            Err(_) => {
                for keys in keys.chunks(limits::BATCH_ITEMS_MAX) {
                    subcalls.push(vec![call(keys)?]);
                }
            }
        }
    }
    let merge = if reads_values {
        CrossSlotReplyMerge::Values(keys.into_iter().map(|(_, at)| at).collect())
    } else if operation.is_write() {
        CrossSlotReplyMerge::Writes
    } else {
        CrossSlotReplyMerge::Counts
    };
    Ok(Some(CrossSlotSplitCommand { subcalls, merge }))
}

/// Checks that a slot's calls fit into one request.
fn check_calls_fit(calls: Vec<RedisCall>, bytes_max: usize) -> Result<Vec<RedisCall>, Failure> {
    let bytes = calls.iter().map(RedisCall::encoded_bytes).sum();
    if bytes_max < bytes {
        let why = format!(
            "the command has {bytes} bytes for one slot, and may have {bytes_max}; nothing was changed, so send several"
        );
        return Err(why.into());
    }
    Ok(calls)
}

impl CrossSlotReplyMerge {
    pub(super) fn merge(&self, subcalls: Vec<RedisReply>) -> RedisReply {
        let may_be_written = matches!(self, Self::Writes) && !subcalls.iter().all(is_definitely_not_applied);
        let merge =
            if let Self::Values(positions) = self { ReplyMerge::Values(positions.clone()) } else { ReplyMerge::Sum };
        let merged = merge.merge(subcalls);
        // Any other error would say that nothing was applied.
        let Some(why) = merged.failure().filter(|_| may_be_written) else { return merged };
        Failure::new(FailureKind::OutcomeUnknown, format!("some of the keys may have been written: {why}")).into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partly_applied_multi_slot_write_is_reported_as_unknown() {
        let refused = || RedisReply::Failed(Failure::new(FailureKind::TryAgain, "later"));
        let unknown = || RedisReply::Failed(Failure::new(FailureKind::OutcomeUnknown, "time is up"));
        let is_unknown =
            |subcalls, merge: CrossSlotReplyMerge| merge.merge(subcalls).failed_with(FailureKind::OutcomeUnknown);
        assert!(is_unknown(vec![RedisReply::Done, refused()], CrossSlotReplyMerge::Writes));
        assert!(is_unknown(vec![refused(), unknown()], CrossSlotReplyMerge::Writes));
        assert!(!is_unknown(vec![refused(), refused()], CrossSlotReplyMerge::Writes));
        assert!(!is_unknown(vec![RedisReply::Integer(1), refused()], CrossSlotReplyMerge::Counts));
        assert_eq!(CrossSlotReplyMerge::Writes.merge(vec![RedisReply::Done, RedisReply::Done]), RedisReply::Done);
    }
}
