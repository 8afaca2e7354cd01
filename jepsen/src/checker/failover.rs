//! The failover checker: a client of a surviving node learns the outcome of every write.
//!
//! That is promised only while a majority is up and the client waits out an election, so it applies to runs with
//! `--failover`.

use crate::checker::{CheckerFinding, CheckerVerdict, CounterExample};
use crate::history::{
    FaultInterval, JepsenClientOperation, JepsenOpOutcome, OperationHistory, collect_fault_intervals,
};

/// How long after its fault a node is excused: a client may still hold a connection to its former process.
const RECOVERY_NS: u64 = 1_000_000_000;

pub(super) fn check_failovers(history: &OperationHistory) -> CheckerFinding {
    let faults = collect_fault_intervals(history);
    let (mut verdict, mut spanning, mut longest_ns) = (CheckerVerdict::Valid, 0, 0);
    for (place, operation) in history.operations.iter().enumerate() {
        let (began_ns, ended_ns) = (operation.call.time_ns, operation.end_time().map_or(u64::MAX, |it| it.time_ns));
        let overlaps = |fault: &&FaultInterval| {
            fault.from_ns <= ended_ns && fault.until_ns.is_none_or(|until_ns| began_ns <= until_ns + RECOVERY_NS)
        };
        if faults.iter().filter(overlaps).any(|fault| hits_node_of(fault, operation)) {
            continue;
        }
        if let JepsenOpOutcome::Open(_, why) = &operation.outcome {
            let why = format!("its node survived, yet its outcome is unknown: {why}");
            verdict = verdict.most_severe(CheckerVerdict::Invalid(CounterExample::new(history, why, vec![place])));
        } else if faults.iter().any(|fault| overlaps(&fault)) {
            spanning += 1;
            longest_ns = longest_ns.max(ended_ns - began_ns);
        }
    }
    if spanning == 0 {
        verdict = verdict.most_severe(CheckerVerdict::Unknown("no operation at a surviving node met a fault".into()));
    }
    let evidence =
        format!("{spanning} operations at surviving nodes met a fault; the longest took {} ms", longest_ns / 1_000_000);
    CheckerFinding { checker: "failover", verdict, evidence }
}

fn hits_node_of(fault: &FaultInterval, operation: &JepsenClientOperation) -> bool {
    operation.node.is_none_or(|node| fault.nodes.contains(&node.into()))
}
