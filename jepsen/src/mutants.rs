//! Mutation testing: deliberately broken nodes, and the runs that must catch them.
//!
//! A passing run means something only if a broken cluster would have failed it. With the feature
//! `mutants`, an environment variable selects a mutant that breaks one guarantee. [`MATRIX`] lists
//! the workload and faults under which each must be caught. `jepsen mutants` runs and checks a
//! cluster of mutants and reports what caught it; a control run on unmodified nodes must catch
//! nothing.
//!
//! A mutant is caught by
//!
//! - a checker that says `invalid`;
//! - a node that exited or panicked without being killed, or does not recover: the server itself
//!   noticed the problem;
//! - a node that survives a fault on which it must exit: see [`Nemesis::must_end`].
//!
//! `unknown` catches nothing.
//!
//! Durability mutants run twice: power cuts must catch them, and `kill -9` must not, because the
//! page cache survives a process. That shows that the missing sync is what was caught, and that
//! `kill -9` proves nothing about durability.
//!
//! The harness knows a mutant only by name. A test in the crate that links both checks that the
//! names match the server's.
//!
//! [`Nemesis::must_end`]: crate::nemesis::Nemesis::must_end

use std::collections::BTreeSet;

use crate::nemesis::{Fault, Nemesis, Schedule, Shape, Step, Target};
use crate::workload::Workload;

use Nemesis::{
    DamagedLog, Kill, OldDirectory, Partition, Pause, PowerCut, PowerCutAll, SlowSync, Snapshot,
    SyncError,
};
use Workload::{Bank, Register, Set};

/// The environment variable that names the mutant that a node is to be.
pub const ENV: &str = "STEADFAST_MUTANT";

/// The setting that says how long a lease is.
pub(crate) const ELECTION_MS_MAX: &str = "STEADFAST_ELECTION_MS_MAX";

/// How many clients there are as a rule.
const CLIENTS: usize = 15;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Faults {
    /// Faults of these kinds, drawn from the seed.
    Drawn(&'static [Nemesis]),
    /// A fixed sequence with this period in milliseconds: start, duration, fault, target.
    Laid(u64, &'static [(u64, u64, Nemesis, Target)]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expected {
    /// It is caught: by one of these, as a rule.
    Caught(&'static str),
    /// It is not: `kill -9` takes nothing from a disk.
    Missed,
}

/// One test of a mutant.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cell {
    pub(crate) mutant: &'static str,
    pub(crate) expected: Expected,
    pub(crate) workload: Workload,
    pub(crate) faults: Faults,
    pub(crate) time_s: u64,
    pub(crate) shards: u32,
    pub(crate) clients: usize,
    pub(crate) settings: &'static [(&'static str, &'static str)],
}

const fn cell(mutant: &'static str, by: &'static str, workload: Workload, faults: Faults) -> Cell {
    let expected = Expected::Caught(by);
    let (time_s, shards, clients) = (10, 3, CLIENTS);
    Cell { mutant, expected, workload, faults, time_s, shards, clients, settings: &[] }
}

impl Cell {
    const fn for_s(self, time_s: u64) -> Self {
        Self { time_s, ..self }
    }

    const fn on_shards(self, shards: u32) -> Self {
        Self { shards, ..self }
    }

    const fn with_clients(self, clients: usize) -> Self {
        Self { clients, ..self }
    }

    const fn missed(self) -> Self {
        Self { expected: Expected::Missed, ..self }
    }

    pub(crate) fn schedule(&self, nodes: u32, seed: u64) -> Schedule {
        let main_ms = self.time_s * 1000;
        match self.faults {
            Faults::Drawn(kinds) => Schedule::draw(kinds, nodes, self.shards, main_ms, seed),
            Faults::Laid(period_ms, steps) => {
                let rounds = (0..).map(|round| round * period_ms);
                let rounds = rounds.take_while(|begins| begins + period_ms <= main_ms);
                let steps = rounds.flat_map(|begins| {
                    steps.iter().map(move |&(at_ms, lasts_ms, name, target)| {
                        let shape = (name == Partition).then_some(Shape::Apart);
                        let (part, change, offset_ms) = (None, None, None);
                        let fault = Fault { name, target, shape, part, change, offset_ms };
                        Step { at_ms: begins + at_ms, lasts_ms, fault }
                    })
                });
                Schedule { seed, steps: steps.collect() }
            }
        }
    }
}

/// A leader is cut off for longer than it takes to elect another.
const LEADER_ISOLATED: Faults = Faults::Laid(5000, &[(500, 3500, Partition, Target::Leader(1))]);
/// A leader is paused mid-round, with responses in flight, until another is elected; it then sees
/// those responses and the queued reads at once.
const LEADER_PAUSED: Faults = Faults::Laid(3000, &[(500, 1900, Pause, Target::Leader(1))]);
/// A leader is cut off while the others die and come back at once.
const VOTERS_RESTART: Faults = Faults::Laid(
    7000,
    &[(500, 5000, Partition, Target::Leader(1)), (510, 30, Kill, Target::Others(1))],
);
/// All machines lose power, and have time to serve again in between.
const POWER: Faults = Faults::Laid(5000, &[(1500, 100, PowerCutAll, Target::All)]);
/// The same, but it is only processes that end.
const KILLS: Faults = Faults::Laid(5000, &[(1500, 100, Kill, Target::All)]);
/// A leader is partitioned; another is elected on slow disks and paused; one of its voters is
/// killed, restarts and hears from the old leader; then the new leader resumes.
const fn forgets_a_vote(strike: Nemesis) -> [(u64, u64, Nemesis, Target); 4] {
    [
        (500, 2700, Partition, Target::Leader(1)),
        (700, 2800, SlowSync, Target::All),
        (2900, 4000, Pause, Target::Leader(1)),
        (3000, 150, strike, Target::Follower(1)),
    ]
}
const VOTER_LOSES_POWER: Faults = Faults::Laid(9000, &forgets_a_vote(PowerCut));
const VOTER_DIES: Faults = Faults::Laid(9000, &forgets_a_vote(Kill));

/// What each mutant must be caught under.
///
/// Faults are random where any of a kind will do. If a bug shows only for one order of events, the
/// schedule is fixed and the seed affects only the clients.
pub(crate) const MATRIX: &[Cell] = &[
    cell("follower-read", "linearizable", Register, LEADER_ISOLATED),
    cell("no-read-index", "linearizable", Register, LEADER_ISOLATED),
    // One shard, because a page needs the leaders of all.
    cell("no-read-index", "set", Set, LEADER_ISOLATED).on_shards(1),
    // Many clients, so that some have requests queued when it resumes.
    cell("read-joins-round", "linearizable", Register, LEADER_PAUSED)
        .for_s(30)
        .on_shards(1)
        .with_clients(45),
    cell("lease-too-long", "linearizable", Register, LEADER_ISOLATED),
    Cell {
        settings: &[(ELECTION_MS_MAX, "5000")],
        ..cell("no-restart-guard", "linearizable", Register, VOTERS_RESTART).for_s(21)
    },
    cell("ack-before-quorum", "set", Set, LEADER_ISOLATED),
    cell("ack-before-quorum", "bank", Bank, LEADER_ISOLATED),
    cell("ack-before-fsync", "set", Set, POWER),
    cell("ack-before-fsync", "", Set, KILLS).missed(),
    cell("no-fsync", "set", Set, POWER),
    cell("no-fsync", "", Set, KILLS).missed(),
    cell("vote-not-persisted", "set", Set, VOTER_LOSES_POWER).for_s(27).on_shards(1),
    cell("vote-not-persisted", "", Set, VOTER_DIES).for_s(27).on_shards(1).missed(),
    cell("snapshot-misses-last", "replicas", Register, Faults::Drawn(&[Snapshot, Kill])),
    cell(
        "snapshot-no-rename",
        "replicas",
        Set,
        Faults::Laid(
            4000,
            &[
                (500, 10, Snapshot, Target::All),
                (1500, 10, Snapshot, Target::All),
                (2500, 10, Snapshot, Target::All),
                (3000, 100, PowerCutAll, Target::All),
            ],
        ),
    )
    .for_s(8),
    cell("wall-clock-in-apply", "replicas", Register, Faults::Drawn(&[Kill])),
    cell(
        "damaged-log-accepted",
        "damaged-log",
        Set,
        Faults::Laid(8000, &[(2000, 1000, DamagedLog, Target::Node(1))]),
    )
    .for_s(14),
    cell(
        "fsync-error-ignored",
        "sync-error",
        Set,
        Faults::Laid(5000, &[(500, 2500, SyncError, Target::Leader(1))]),
    ),
    cell("cas-before-replication", "linearizable", Register, LEADER_ISOLATED),
    cell("cas-before-replication", "bank", Bank, LEADER_ISOLATED),
    cell("timeout-as-failure", "set", Set, LEADER_ISOLATED),
    cell(
        "wiped-node-returns",
        "old-directory",
        Set,
        Faults::Laid(8000, &[(1000, 1000, OldDirectory, Target::Node(1))]),
    )
    .for_s(14),
];

/// Mutants that clients do not see, why not, and the test that fails for them: under
/// `STEADFAST_MUTANT=NAME cargo test -p steadfast-raft --features mutants TEST`.
pub(crate) const BY_TEST: &[(&str, &str, &str)] = &[
    (
        "no-directory-fsync",
        "ext4 keeps a name with the next fsync of any file, which comes before anybody relies on it",
        "nothing_durable_is_lost_and_nothing_else_comes_back",
    ),
    (
        "stale-slot-map",
        "no slot moves yet, so no request comes to a shard that does not own its slot",
        "a_slot_that_is_not_owned_is_not_looked_up",
    ),
];

/// Returns the names of all mutants.
pub fn names() -> BTreeSet<&'static str> {
    let hunted = MATRIX.iter().map(|cell| cell.mutant);
    hunted.chain(BY_TEST.iter().map(|(name, ..)| *name)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn faults_that_are_laid_out_end_before_the_run_does() {
        for cell in MATRIX {
            let schedule = cell.schedule(3, 1);
            assert!(!schedule.steps.is_empty(), "{}: nothing is broken", cell.mutant);
            for step in &schedule.steps {
                let end_ms = step.at_ms + step.lasts_ms;
                assert!(end_ms <= cell.time_s * 1000, "{}: {step:?}", cell.mutant);
            }
            let begins = schedule.steps.iter().map(|step| step.at_ms);
            assert!(begins.is_sorted(), "{}: out of order", cell.mutant);
        }
    }

    #[test]
    fn disk_mutants_run_with_and_without_power_cuts() {
        for missed in MATRIX.iter().filter(|cell| cell.expected == Expected::Missed) {
            let twin = MATRIX.iter().find(|cell| {
                cell.mutant == missed.mutant && matches!(cell.expected, Expected::Caught(_))
            });
            let twin = twin.expect("it is caught, too");
            let cut = |kind: &Nemesis| matches!(kind, PowerCut | PowerCutAll);
            assert!(twin.schedule(3, 1).kinds().iter().any(cut), "{}", missed.mutant);
            assert!(!missed.schedule(3, 1).kinds().iter().any(cut), "{}", missed.mutant);
            // But for the power the two are the same, step by step.
            assert!(matches!((twin.faults, missed.faults), (Faults::Laid(..), Faults::Laid(..))));
            let moments = |cell: &Cell| {
                let steps = cell.schedule(3, 1).steps;
                steps.into_iter().map(|step| (step.at_ms, step.lasts_ms)).collect::<Vec<_>>()
            };
            assert_eq!(moments(twin), moments(missed), "{}", missed.mutant);
        }
    }

    #[test]
    fn a_mutant_is_hunted_or_has_a_test() {
        assert_eq!(names().len(), 19);
    }
}
