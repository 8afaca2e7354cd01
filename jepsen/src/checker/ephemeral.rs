//! The checker of ephemeral keys. A look-up of a group finds all of its keys or none:
//!
//! - all, from when it was registered until its TTL may have passed since that was invoked, or a close is invoked;
//! - none, before it is registered, if that failed, and once it was closed or was seen to have vanished.

use crate::checker::{CheckerFinding, Violation, check_each_key};
use crate::history::JepsenOpFunction::{Close, LookUp, Register};
use crate::history::{HistoryValue, JepsenClientOperation, JepsenOpOutcome, OperationHistory};

/// How fast log time may run, in percent of true time.
const LOG_TIME_PERCENT_MAX: u64 = 105;
/// How much a change of leader may shorten a TTL besides.
const LEADER_CHANGE_MS_MAX: u64 = 50;

pub(super) fn check_ephemeral_keys(history: &OperationHistory) -> Option<CheckerFinding> {
    let (verdict, groups) = check_each_key(history, &[Register, LookUp, Close], check_group)?;
    let counts = history.operations.iter().filter(|it| it.function == LookUp).filter_map(found_keys);
    let (present, absent): (Vec<_>, Vec<_>) = counts.partition(|count| 0 < *count);
    let evidence = format!("{groups} groups, found {} times and missed {}", present.len(), absent.len());
    Some(CheckerFinding { checker: "ephemeral", verdict, evidence })
}

fn found_keys(look_up: &JepsenClientOperation) -> Option<u64> {
    if let HistoryValue::One(count) = look_up.ok_payload()?.value { Some(count) } else { None }
}

fn check_group(operations: &[(usize, &JepsenClientOperation)]) -> Result<(), Violation> {
    let of = |function| operations.iter().copied().filter(move |(_, it)| it.function == function);
    let look_ups: Vec<_> = of(LookUp).filter_map(|(place, it)| Some((place, it, found_keys(it)?))).collect();
    let register = of(Register).find(|(_, it)| !matches!(it.outcome, JepsenOpOutcome::Fail(..)));
    let found = look_ups.iter().filter(|(.., count)| 0 < *count);
    // When the keys are first known to have existed, and then to be gone.
    let existed = register.iter().map(|(_, it)| *it).chain(found.map(|(_, it, _)| *it));
    let existed_at = existed.map(JepsenClientOperation::end_index).min().unwrap_or(u64::MAX);
    let missed = look_ups.iter().filter(|(_, it, count)| *count == 0 && existed_at < it.call.index);
    let closed = of(Close).filter(|(_, it)| it.ok_payload().is_some());
    let gone = missed.map(|(place, it, _)| (*place, *it)).chain(closed).min_by_key(|(_, it)| it.end_index());
    for &(place, look_up, count) in &look_ups {
        let Some((registered, register)) = register.filter(|(_, it)| it.call.index < look_up.end_index()) else {
            if count == 0 {
                continue;
            }
            return Err(("it found keys that were not registered".to_owned(), vec![place]));
        };
        let life_ms = register.ttl_ms.unwrap_or(0) * 100 / LOG_TIME_PERCENT_MAX;
        let expires_ns = register.call.time_ns + life_ms.saturating_sub(LEADER_CHANGE_MS_MAX) * 1_000_000;
        let may_have_ended = look_up.end_time().is_some_and(|end| expires_ns <= end.time_ns)
            || of(Close).any(|(_, close)| close.call.index < look_up.end_index());
        if count == 0 && existed_at < look_up.call.index && !may_have_ended {
            return Err((
                "the keys vanished before their session's TTL had passed".to_owned(),
                vec![registered, place],
            ));
        }
        if count != 0 && register.value != HistoryValue::One(count) {
            return Err((format!("it found {count} of the keys: neither all nor none"), vec![registered, place]));
        }
        if let Some((ended, _)) = gone.filter(|(_, it)| count != 0 && it.end_index() < look_up.call.index) {
            return Err(("it found the keys after their session had ended".to_owned(), vec![ended, place]));
        }
    }
    Ok(())
}
