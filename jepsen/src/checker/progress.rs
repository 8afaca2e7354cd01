//! The progress checker: while one node is half alive, the others take writes for every shard.
//!
//! It judges the writers that the nemesis runs during such a fault. Only a fault that is alone says anything, because a
//! second one may take the majority away, and only one that outlasts the bound can break it.

use crate::checker::{CheckerFinding, CheckerVerdict};
use crate::history::{FaultInterval, OperationHistory, ProgressWriterRecord, collect_fault_intervals};

/// The one fault that takes nothing away from the cluster.
const HARMLESS_FAULT: &str = "reshard";

/// Returns `None` if no node was half alive.
pub(super) fn check_progress(history: &OperationHistory, bound_ms: u64) -> Option<CheckerFinding> {
    let faults = collect_fault_intervals(history);
    let watched: Vec<_> = faults.iter().filter_map(|fault| Some((fault, fault.progress.as_ref()?))).collect();
    if watched.is_empty() {
        return None;
    }
    let (mut verdict, mut judged, mut longest_ms) = (CheckerVerdict::Valid, 0, 0);
    for (fault, progress) in watched {
        if progress.watched_ms <= bound_ms || !is_alone(fault, &faults) {
            continue;
        }
        let waits = progress.writers.iter().map(|writer| (longest_wait_ms(writer, progress.watched_ms), writer));
        let Some((wait_ms, writer)) = waits.max_by_key(|(wait_ms, _)| *wait_ms) else { continue };
        judged += 1;
        longest_ms = longest_ms.max(wait_ms);
        if bound_ms < wait_ms {
            verdict = verdict.most_severe(CheckerVerdict::Outage(describe_outage(fault, writer, wait_ms)));
        }
    }
    if judged == 0 {
        let why = format!("no node was half alive for more than {bound_ms} ms while all others were well");
        verdict = CheckerVerdict::Unknown(why);
    }
    let evidence = format!("{judged} faults; healthy nodes waited up to {longest_ms} ms, and may wait {bound_ms} ms");
    Some(CheckerFinding { checker: "progress", verdict, evidence })
}

fn is_alone(fault: &FaultInterval, faults: &[FaultInterval]) -> bool {
    let ends_ns = |it: &FaultInterval| it.until_ns.unwrap_or(u64::MAX);
    let mut others = faults.iter().filter(|other| *other != fault && other.name != HARMLESS_FAULT);
    others.all(|other| ends_ns(other) <= fault.from_ns || ends_ns(fault) <= other.from_ns)
}

fn longest_wait_ms(writer: &ProgressWriterRecord, watched_ms: u64) -> u64 {
    let times = [&[0], &writer.acknowledged_ms[..], &[watched_ms]].concat();
    times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or_default()
}

fn describe_outage(fault: &FaultInterval, writer: &ProgressWriterRecord, wait_ms: u64) -> String {
    let ProgressWriterRecord { node, shard, last_error, .. } = writer;
    let hit: String = fault.nodes.iter().map(|node| format!(" of n{node}")).collect();
    let (name, at_ms) = (&fault.name, fault.from_ns / 1_000_000);
    let error = last_error.as_ref().map(|error| format!("; its last error: {error}")).unwrap_or_default();
    format!("n{node} took no write for shard {shard} for {wait_ms} ms during the {name}{hit} at {at_ms} ms{error}")
}
