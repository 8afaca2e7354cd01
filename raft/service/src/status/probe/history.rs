//! Checks the probe's operations against each other, on this node and across nodes.
//!
//! A counter is linearizable only if each operation returns at least what any operation had returned before it began, an
//! increment returns more, and no two increments return the same. A node judges its own operations by all that it knows.
//! No two clocks are compared: a peer's operation counts as ending at the latest moment at which it can have.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use steadfast_codec::layout;
use steadfast_codec::types::{NodeId, ShardId};

/// Most operations in the linearizability probe's history: about eight minutes of three nodes.
const OPERATIONS_MAX: usize = 4_096;
/// Clocks are assumed to run at the same rate, give or take 1/N.
const CLOCK_DRIFT_DIVISOR: u64 = 10;

/// An acknowledged read or increment of the counter that the linearizability probe keeps in one shard. Times are in
/// microseconds, on the clock of the process that made the operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProbeOperation {
    pub(crate) shard: ShardId,
    pub(crate) increments: bool,
    pub(crate) value: u64,
    pub(crate) started_us: u64,
    pub(crate) ended_us: u64,
}

layout!(struct ProbeOperation { shard, increments, value, started_us, ended_us });

/// What a node's linearizability probe read on its own clock when it reported to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ClockReading {
    /// Tells the starts of a node apart.
    pub(crate) run: u64,
    pub(crate) now_us: u64,
}

layout!(struct ClockReading { run, now_us });

/// The operations that a node's linearizability probe has made since its last report, with times on that node's clock.
#[derive(Debug)]
pub(crate) struct ProbeReport {
    pub(crate) clock: ClockReading,
    pub(crate) operations: Vec<ProbeOperation>,
}

layout!(struct ProbeReport { clock, operations: steadfast_codec::LIST32 });

/// The recent operations of the linearizability probes of this node and its peers, against which each new one is
/// checked.
#[derive(Debug, Default)]
pub(super) struct ProbeHistory {
    /// The operations, with times on this node's clock, each after the peer that made it. `None`: this node made it.
    operations: VecDeque<(Option<NodeId>, ProbeOperation)>,
    /// The clock reading of each peer's last report, and when that report arrived.
    reports: BTreeMap<NodeId, (ClockReading, u64)>,
}

impl ProbeHistory {
    /// Adds an operation of this node, and describes the violation of linearizability that it reveals, if any.
    pub(super) fn add_own(&mut self, operation: ProbeOperation) -> Option<String> {
        self.add(None, operation)
    }

    /// Returns this node's operations that have ended since a time on its clock.
    pub(super) fn own_since(&self, since_us: u64) -> Vec<ProbeOperation> {
        let recent = self.operations.iter().filter(|(peer, it)| peer.is_none() && since_us <= it.ended_us);
        recent.map(|(_, operation)| *operation).collect()
    }

    pub(super) fn last_report_of(&self, peer: NodeId) -> ClockReading {
        self.reports.get(&peer).map(|(clock, _)| *clock).unwrap_or_default()
    }

    /// Adds the operations that a peer has reported just now, and describes the violations that they reveal.
    pub(super) fn add_report(
        &mut self,
        peer: NodeId,
        ProbeReport { clock, operations }: ProbeReport,
        now_us: u64,
    ) -> Vec<String> {
        let previous = self.reports.insert(peer, (clock, now_us)).filter(|(it, _)| it.run == clock.run);
        let ended_by_us = |ended_us: u64| {
            let Some((before, received_us)) = previous else { return now_us };
            let (since, until) = (ended_us.saturating_sub(before.now_us), clock.now_us.saturating_sub(ended_us));
            // Either clock may have stood still, as in a suspended machine. That makes only one estimate too early.
            let forward = received_us + since + since / CLOCK_DRIFT_DIVISOR;
            let backward = now_us.saturating_sub(until - until / CLOCK_DRIFT_DIVISOR);
            forward.max(backward).min(now_us)
        };
        let local = operations.into_iter().map(|it| ProbeOperation { ended_us: ended_by_us(it.ended_us), ..it });
        local.filter_map(|operation| self.add(Some(peer), operation)).collect()
    }

    fn add(&mut self, peer: Option<NodeId>, new: ProbeOperation) -> Option<String> {
        let mut of_shard = self.operations.iter().rev().filter(|(_, known)| known.shard == new.shard);
        let violation = of_shard.find_map(|(by, known)| match (peer, *by) {
            (None, None) => describe_violation(&new, known, None).or_else(|| describe_violation(known, &new, None)),
            (None, by) => describe_violation(&new, known, by),
            (peer, None) => describe_violation(known, &new, peer),
            (Some(_), Some(_)) => None,
        });
        if self.operations.len() == OPERATIONS_MAX {
            self.operations.pop_front();
        }
        self.operations.push_back((peer, new));
        violation
    }
}

fn describe_violation(own: &ProbeOperation, other: &ProbeOperation, by: Option<NodeId>) -> Option<String> {
    let follows = other.ended_us < own.started_us;
    let is_repeated = own.increments && own.value == other.value && (follows || other.increments);
    (is_repeated || follows && own.value < other.value).then(|| {
        let name = |it: &ProbeOperation| if it.increments { "an increment" } else { "a read" };
        let place = by.map_or_else(|| "here".to_owned(), |node| format!("at {node}"));
        let earlier = Duration::from_micros(own.started_us.saturating_sub(other.ended_us)).as_millis();
        let when = if follows { format!("{earlier} ms earlier") } else { "too".to_owned() };
        let (shard, own_name, other_name) = (own.shard, name(own), name(other));
        format!(
            "in shard {shard}, {own_name} returned {}, but {other_name} {place} returned {} {when}",
            own.value, other.value
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);
    const SECOND: u64 = 1_000_000;

    fn read(value: u64, started_s: u64, ended_s: u64) -> ProbeOperation {
        let (started_us, ended_us) = (started_s * SECOND, ended_s * SECOND);
        ProbeOperation { shard: ShardId(1), increments: false, value, started_us, ended_us }
    }

    fn increment(value: u64, started_s: u64, ended_s: u64) -> ProbeOperation {
        ProbeOperation { increments: true, ..read(value, started_s, ended_s) }
    }

    #[test]
    fn own_operations_must_see_earlier_ones_but_not_concurrent_ones() {
        for (first, second, is_violation) in [
            (increment(5, 1, 2), read(4, 3, 4), true),
            (read(5, 1, 2), read(4, 3, 4), true),
            (read(5, 1, 2), increment(5, 3, 4), true),
            (increment(5, 1, 4), increment(5, 2, 3), true),
            (increment(5, 1, 3), read(4, 2, 4), false),
            (read(5, 1, 3), increment(5, 2, 4), false),
            (increment(5, 1, 2), read(5, 3, 4), false),
            (increment(5, 1, 2), ProbeOperation { shard: ShardId(2), ..read(4, 3, 4) }, false),
        ] {
            for order in [[first, second], [second, first]] {
                let mut history = ProbeHistory::default();
                assert_eq!(order.map(|it| history.add_own(it).is_some()), [false, is_violation], "{order:?}");
            }
        }
    }

    /// The peer last reported at second 100 here and 500 there, and does again at `now_s`.
    fn judge_after_partition(own: ProbeOperation, theirs: ProbeOperation, run: u64, now_s: [u64; 2]) -> Vec<String> {
        let mut history = ProbeHistory::default();
        history.add_report(
            PEER,
            ProbeReport { clock: ClockReading { run: 1, now_us: 500 * SECOND }, operations: Vec::new() },
            100 * SECOND,
        );
        assert_eq!(history.add_own(own), None);
        history.add_report(
            PEER,
            ProbeReport { clock: ClockReading { run, now_us: now_s[1] * SECOND }, operations: vec![theirs] },
            now_s[0] * SECOND,
        )
    }

    #[test]
    fn stale_read_during_a_partition_is_found_afterwards() {
        let found = judge_after_partition(read(4, 110, 111), increment(5, 501, 502), 1, [120, 520]);
        assert_eq!(found, ["in shard s1, a read returned 4, but an increment at n2 returned 5 6200 ms earlier"]);
        assert_eq!(judge_after_partition(increment(5, 101, 102), increment(5, 518, 519), 2, [120, 520]).len(), 1);
    }

    #[test]
    fn suspended_or_restarted_nodes_raise_no_alarm() {
        let none: [&str; 0] = [];
        assert_eq!(judge_after_partition(read(4, 101, 101), increment(5, 510, 511), 1, [102, 560]), none);
        assert_eq!(judge_after_partition(read(4, 130, 131), increment(5, 501, 501), 1, [160, 502]), none);
        assert_eq!(judge_after_partition(read(4, 110, 111), increment(5, 1, 2), 2, [120, 9]), none);
    }
}
