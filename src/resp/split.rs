//! Commands whose keys may be in several slots, such as `MGET`: one atomic part per slot, and their replies merged.

use bytes::Bytes;
use steadfast_codec::limits;
use steadfast_codec::types::Slot;
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::failure::{Failure, FailureKind};

use super::port::Port;
use super::reply::is_refusal;

/// A command in parts.
#[derive(Debug)]
pub(super) struct Split {
    /// For each slot, the calls to run atomically: several only if one cannot take all its keys.
    pub(super) parts: Vec<Vec<Call>>,
    pub(super) merge: Merge,
}

/// How the replies of the parts are merged.
#[derive(Debug)]
pub(super) enum Merge {
    /// They list values. For each of these, in the order of the parts, this has its position in the reply.
    Values(Vec<usize>),
    /// They are counts.
    Counts,
    /// They are counts, or `OK`, of writes.
    Writes,
}

/// Splits a command, if it may be split and needs to be.
pub(super) fn split(
    port: &Port,
    (number, operation): (u16, &Operation),
    words: &[Bytes],
) -> Result<Option<Split>, Failure> {
    let step = match operation.name {
        "MGET" | "DEL" | "UNLINK" | "EXISTS" | "TOUCH" => 1,
        "MSET" if words.len().is_multiple_of(2) => 2,
        _ => return Ok(None),
    };
    let slots = words.iter().step_by(step).map(|key| Slot::of_bytes(key));
    let first = slots.clone().next();
    let is_apart = slots.clone().skip(1).any(|slot| Some(slot) != first);
    // Cluster clients split it themselves.
    if is_apart && port.cluster.is_some() {
        return Ok(None);
    }
    // Callers of `MSET` count on all or nothing wherever that is possible.
    let is_long = limits::CALL_WORDS_MAX < words.len() && operation.name != "MSET";
    if !is_long && (!is_apart || port.node.keeps_keys_together()) {
        return Ok(None);
    }
    let mut keys: Vec<(Slot, usize)> = slots.zip(0..).collect();
    keys.sort_unstable();
    let call = |keys: &[(Slot, usize)]| {
        let words = keys.iter().flat_map(|(_, at)| &words[at * step..][..step]);
        port.node.call(number, words.cloned().collect())
    };
    let mut parts = Vec::new();
    for keys in keys.chunk_by(|a, b| a.0 == b.0) {
        let calls = keys.chunks(limits::CALL_WORDS_MAX / step).map(call);
        match calls.collect::<Result<_, _>>().and_then(check_size) {
            Ok(calls) => parts.push(calls),
            // Torn values would be a wrong result. Programs that clear or count keys in bulk would rather go on.
            Err(why) if matches!(operation.name, "MGET" | "MSET") => return Err(why),
            Err(_) => {
                for keys in keys.chunks(limits::BATCH_ITEMS_MAX) {
                    parts.push(vec![call(keys)?]);
                }
            }
        }
    }
    let merge = match operation.name {
        "MGET" => Merge::Values(keys.into_iter().map(|(_, at)| at).collect()),
        _ if operation.writes() => Merge::Writes,
        _ => Merge::Counts,
    };
    Ok(Some(Split { parts, merge }))
}

/// Checks that a slot's calls fit into one log entry.
fn check_size(calls: Vec<Call>) -> Result<Vec<Call>, Failure> {
    let (bytes, bytes_max) = (calls.iter().map(Call::bytes).sum(), limits::TRANSACTION_BYTES_MAX);
    if bytes_max < bytes {
        let why = format!(
            "the command has {bytes} bytes for one slot, and may have {bytes_max}; nothing was changed, so send several"
        );
        return Err(why.into());
    }
    Ok(calls)
}

impl Merge {
    /// Returns the command's reply.
    pub(super) fn of(&self, parts: Vec<Output>) -> Output {
        let may_be_written = matches!(self, Self::Writes) && !parts.iter().all(is_refusal);
        match (self, concatenate(parts)) {
            // Any other error would say that nothing was applied.
            (_, Output::Failed(why)) if may_be_written => Output::Failed(Failure::new(
                FailureKind::OutcomeUnknown,
                format!("some of the keys may have been written: {why}"),
            )),
            (Self::Values(positions), Output::List(values)) => {
                let mut ordered = vec![Output::Nil; positions.len()];
                positions.iter().zip(values).for_each(|(at, value)| ordered[*at] = value);
                Output::List(ordered)
            }
            (_, merged) => merged,
        }
    }
}

/// Merges the replies of calls of one operation: lists are concatenated, counts added, and the first error wins.
pub(super) fn concatenate(outputs: Vec<Output>) -> Output {
    let merged = outputs.into_iter().reduce(|merged, next| match (merged, next) {
        (Output::Failed(why), _) | (_, Output::Failed(why)) => Output::Failed(why),
        (Output::Integer(sum), Output::Integer(count)) => Output::Integer(sum + count),
        (Output::List(mut all), Output::List(more)) => {
            all.extend(more);
            Output::List(all)
        }
        (done, _) => done,
    });
    merged.expect("a command has a part")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_be_written_in_part_is_not_called_refused() {
        let refused = || Output::Failed(Failure::new(FailureKind::TryAgain, "later"));
        let unknown = || Output::Failed(Failure::new(FailureKind::OutcomeUnknown, "time is up"));
        let is_unknown =
            |parts, merge: Merge| merge.of(parts).failed_with(FailureKind::OutcomeUnknown);
        assert!(is_unknown(vec![Output::Done, refused()], Merge::Writes));
        assert!(is_unknown(vec![refused(), unknown()], Merge::Writes));
        assert!(!is_unknown(vec![refused(), refused()], Merge::Writes));
        assert!(!is_unknown(vec![Output::Integer(1), refused()], Merge::Counts));
        assert_eq!(Merge::Writes.of(vec![Output::Done, Output::Done]), Output::Done);
    }
}
