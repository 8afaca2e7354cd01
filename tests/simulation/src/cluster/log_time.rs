//! When decision 5's guarantee on TTLs holds.
//!
//! The guarantee rests on a chain: each new leader gets log time from a process that had it. If a majority of a shard's
//! machines restarts before its processes have learnt the time, the chain is broken, and log time restarts from the
//! wall clocks, which may be arbitrary.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::machine::ServerMachine;
use super::network::FaultyNetwork;

/// How long two processes must be connected to have exchanged the time: a redial, a handshake, an exchange.
const HEARD_AFTER: Duration = Duration::from_secs(5);
/// Margin on both sides of an interval, in milliseconds: it is noticed late.
const MARGIN_MS: u64 = 300;

/// Tracks which processes have the log time of one shard.
#[derive(Debug)]
pub(crate) struct LogTimeTracker {
    /// The machines that keep the shard.
    members: Vec<usize>,
    /// The processes that have its time: machine, number of the start.
    having: BTreeMap<usize, u64>,
    /// Since when the chain is broken, in milliseconds.
    broken_since: Option<u64>,
    stretches: Vec<(u64, u64)>,
}

impl LogTimeTracker {
    /// Returns what is known of a shard that is new at this time.
    pub(crate) fn new(members: Vec<usize>, now_ms: u64) -> Self {
        let (having, stretches) = (BTreeMap::new(), Vec::new());
        Self { members, having, broken_since: Some(now_ms), stretches }
    }

    pub(crate) fn sample(&mut self, now_ms: u64, machines: &[ServerMachine], network: &FaultyNetwork) {
        let number = |&machine: &usize| Some((machine, machines[machine].process()?.number));
        let numbers: BTreeMap<_, _> = self.members.iter().filter_map(number).collect();
        let in_touch = |one: usize, other: usize| are_stably_connected(&machines[one], &machines[other], network);
        self.propagate(&numbers, in_touch);
        let pairs = self.members.iter().flat_map(|one| self.members.iter().map(move |it| (one, it)));
        let whole = pairs.filter(|(one, other)| one < other).all(|(one, it)| in_touch(*one, *it));
        match self.broken_since {
            Some(since) if whole => {
                self.stretches.push((since.saturating_sub(MARGIN_MS), now_ms + MARGIN_MS));
                self.broken_since = None;
                self.having = numbers;
            }
            None if 2 * self.having.len() <= self.members.len() => self.broken_since = Some(now_ms),
            Some(_) | None => {}
        }
    }

    /// Processes that ended lose the time; those connected to one that has it get it.
    fn propagate(&mut self, numbers: &BTreeMap<usize, u64>, in_touch: impl Fn(usize, usize) -> bool) {
        self.having.retain(|machine, number| numbers.get(machine) == Some(number));
        for (&one, &number) in numbers {
            if self.having.keys().any(|&other| other != one && in_touch(one, other)) {
                self.having.insert(one, number);
            }
        }
    }

    /// Returns the intervals, in milliseconds, in which TTLs are not guaranteed.
    pub(crate) fn unguaranteed_intervals(&self, now_ms: u64) -> Vec<(u64, u64)> {
        let open = self.broken_since.map(|since| (since.saturating_sub(MARGIN_MS), now_ms));
        self.stretches.iter().copied().chain(open).collect()
    }
}

/// Returns whether two processes have been connected long enough.
fn are_stably_connected(one: &ServerMachine, other: &ServerMachine, network: &FaultyNetwork) -> bool {
    let (Some(this), Some(that)) = (one.process(), other.process()) else { return false };
    let Some(linked) = network.connected_since(one.index, other.index) else { return false };
    let (Some(one), Some(other)) = (one.unfrozen_since(), other.unfrozen_since()) else { return false };
    let since = [Some(that.since), linked, one, other].into_iter().flatten();
    let since = since.fold(this.since, Instant::max);
    HEARD_AFTER <= Instant::now().duration_since(since)
}
