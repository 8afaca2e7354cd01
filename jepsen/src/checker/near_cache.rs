//! The near cache checker. A read returns a value that was written, and misses no later write that was acknowledged
//!
//! - more than its bound before the read was invoked, where a read that was no hit has a bound of zero, or
//! - to the same client before that.
//!
//! Revisions say which write is later, and `certificate` checks them. A write of unknown outcome has none, and may be the
//! latest. One process has the clients and the history, so no allowance is made for clocks.

use std::collections::{BTreeMap, BTreeSet};

use crate::checker::{CheckerFinding, CheckerVerdict, Violation, check_each_key};
use crate::history::JepsenOpFunction::{NearRead, Write};
use crate::history::{HistoryValue, JepsenClientOperation, JepsenOpOutcome, OperationHistory};

pub(super) fn check_near_caches(history: &OperationHistory) -> Option<CheckerFinding> {
    let reads = || history.operations.iter().filter(|it| it.function == NearRead);
    reads().next()?;
    let (mut verdict, _) = check_each_key(history, &[NearRead, Write], check_key)?;
    // Other workloads of the same run may write too.
    let keys = reads().map(|it| it.key).collect::<BTreeSet<_>>().len();
    let answers = || reads().filter_map(JepsenClientOperation::ok_payload);
    let hits = answers().filter(|answer| answer.staleness_ms.is_some()).count();
    if hits == 0 {
        verdict = verdict.most_severe(CheckerVerdict::Unknown("no read was a local hit".to_owned()));
    }
    let evidence = format!("{keys} keys, {} reads, {hits} local hits", answers().count());
    Some(CheckerFinding { checker: "near-cache", verdict, evidence })
}

fn check_key(operations: &[(usize, &JepsenClientOperation)]) -> Result<(), Violation> {
    let of = |function| operations.iter().copied().filter(move |(_, it)| it.function == function);
    let (mut by_value, mut by_revision) = (BTreeMap::new(), BTreeMap::new());
    for (place, write) in of(Write).filter(|(_, it)| !matches!(it.outcome, JepsenOpOutcome::Fail(..))) {
        if let HistoryValue::One(value) = write.value {
            by_value.insert(value, write);
        }
        if let Some((revision, end)) = revision_of(write).zip(write.end_time()) {
            by_revision.insert(revision, (place, write.process, end));
        }
    }
    for (place, read) in of(NearRead) {
        let Some(answer) = read.ok_payload() else { continue };
        let seen = if let HistoryValue::One(value) = answer.value {
            let write = by_value.get(&value).filter(|write| write.call.index < read.end_index());
            revision_of(write.ok_or_else(|| ("a value was read that nobody had written".to_owned(), vec![place]))?)
        } else {
            Some(0)
        };
        let Some(seen) = seen else { continue };
        let bound_ms = answer.staleness_ms.unwrap_or(0);
        for &(missed, process, end) in by_revision.range(seen.saturating_add(1)..).map(|(_, write)| write) {
            let age_ns = read.call.time_ns.saturating_sub(end.time_ns);
            if process == read.process && end.index < read.call.index {
                return Err(("a client did not read its own write".to_owned(), vec![missed, place]));
            }
            if bound_ms.saturating_mul(1_000_000) < age_ns {
                let age_ms = age_ns / 1_000_000;
                let why = format!("a read with a bound of {bound_ms} ms misses a write of {age_ms} ms before");
                return Err((why, vec![missed, place]));
            }
        }
    }
    Ok(())
}

fn revision_of(write: &JepsenClientOperation) -> Option<u64> {
    write.ok_payload()?.revision
}
