//! Mutation testing: deliberately broken nodes, and the runs that must catch them.
//!
//! A passing run means something only if a broken cluster would have failed it. With the feature
//! `mutants`, an environment variable selects a mutant that breaks one guarantee. [`MUTANT_SCENARIOS`] lists
//! the workload and faults under which each must be caught. `jepsen mutants` runs and checks a
//! cluster of mutants and reports what caught it; a control run on unmodified nodes must catch
//! nothing.
//!
//! A mutant is caught by
//!
//! - a checker that says `invalid`;
//! - a node that exited or panicked without being killed, or does not recover: the server itself
//!   noticed the problem;
//! - a node that survives a fault on which it must exit: see [`FaultKind::node_must_exit`].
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
//! [`FaultKind::node_must_exit`]: crate::nemesis::FaultKind::node_must_exit

use std::collections::BTreeSet;

use FaultKind::{
    DamagedLog, Kill, OldDirectory, Partition, Pause, PowerCut, PowerCutAll, SlowSync, Snapshot, SyncError,
};
use WorkloadKind::{Bank, Counter, Election, Ephemeral, Lock, NearCache, Register, Retry, Set, Txn};

use crate::nemesis::{FaultKind, FaultSchedule, FaultSpec, FaultTarget, PartitionShape, ScheduledFault};
use crate::workload::{WorkloadKind, WorkloadProtocol};

pub const MUTANT_ENV_VAR: &str = "STEADFAST_MUTANT";

/// The setting for the longest election timeout, which is also how long a leader's lease is.
pub(crate) const ELECTION_MS_MAX: &str = "STEADFAST_ELECTION_MS_MAX";

const DEFAULT_CLIENTS: usize = 15;

#[derive(Clone, Copy, Debug)]
pub(crate) enum MutantFaults {
    /// Faults of these kinds, drawn from the seed.
    Random(&'static [FaultKind]),
    /// A fixed sequence with this period in milliseconds: start, duration, fault, target.
    Scripted(u64, &'static [(u64, u64, FaultKind, FaultTarget)]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MutantExpectation {
    /// The mutant is caught, as a rule by one of the checks that the text names.
    Caught(&'static str),
    /// The mutant is not caught: `kill -9` takes nothing from a disk.
    Missed,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct MutantScenario {
    pub(crate) mutant: &'static str,
    pub(crate) expected: MutantExpectation,
    pub(crate) workload: WorkloadKind,
    /// `None`: the workload's default.
    pub(crate) protocol: Option<WorkloadProtocol>,
    pub(crate) faults: MutantFaults,
    pub(crate) duration_s: u64,
    pub(crate) shards: u32,
    pub(crate) clients: usize,
    pub(crate) settings: &'static [(&'static str, &'static str)],
    pub(crate) failover: bool,
}

const fn mutant_scenario(
    mutant: &'static str,
    by: &'static str,
    workload: WorkloadKind,
    faults: MutantFaults,
) -> MutantScenario {
    let expected = MutantExpectation::Caught(by);
    let (duration_s, shards, clients) = (10, 3, DEFAULT_CLIENTS);
    MutantScenario {
        mutant,
        expected,
        workload,
        protocol: None,
        faults,
        duration_s,
        shards,
        clients,
        settings: &[],
        failover: false,
    }
}

impl MutantScenario {
    const fn with_duration_s(self, duration_s: u64) -> Self {
        Self { duration_s, ..self }
    }

    const fn with_shards(self, shards: u32) -> Self {
        Self { shards, ..self }
    }

    const fn with_clients(self, clients: usize) -> Self {
        Self { clients, ..self }
    }

    const fn expect_missed(self) -> Self {
        Self { expected: MutantExpectation::Missed, ..self }
    }

    pub(crate) fn fault_schedule(&self, nodes: u32, seed: u64) -> FaultSchedule {
        let main_ms = self.duration_s * 1000;
        match self.faults {
            MutantFaults::Random(kinds) => FaultSchedule::generate(kinds, nodes, self.shards, main_ms, seed),
            MutantFaults::Scripted(period_ms, steps) => {
                let rounds = (0..).map(|round| round * period_ms);
                let rounds = rounds.take_while(|begins| begins + period_ms <= main_ms);
                let steps = rounds.flat_map(|begins| {
                    steps.iter().map(move |&(at_ms, lasts_ms, name, target)| {
                        let shape = (name == Partition).then_some(PartitionShape::Apart);
                        let (part, change, offset_ms) = (None, None, None);
                        let fault = FaultSpec { name, target, shape, part, change, offset_ms, round_trip_ms: None };
                        ScheduledFault { at_ms: begins + at_ms, lasts_ms, fault }
                    })
                });
                FaultSchedule { seed, steps: steps.collect() }
            }
        }
    }
}

/// A leader is cut off for longer than it takes to elect another.
const LEADER_ISOLATED: MutantFaults = MutantFaults::Scripted(5000, &[(500, 3500, Partition, FaultTarget::Leader(1))]);
/// A leader is paused mid-round, with responses in flight, until another is elected; it then sees
/// those responses and the queued reads at once.
const LEADER_PAUSED: MutantFaults = MutantFaults::Scripted(3000, &[(500, 1900, Pause, FaultTarget::Leader(1))]);
const LEADER_KILLED: MutantFaults = MutantFaults::Scripted(4000, &[(500, 1000, Kill, FaultTarget::Leader(1))]);
const KILLED_ONCE: MutantFaults = MutantFaults::Scripted(15_000, &[(500, 1000, Kill, FaultTarget::Leader(1))]);
/// The leader of shard 0, which coordinates cross-shard transactions, dies in the middle of committing them.
const COORDINATOR_KILLED: MutantFaults = MutantFaults::Scripted(2500, &[(500, 500, Kill, FaultTarget::Leader(0))]);
/// The leader of shard 0, which coordinates cross-shard transactions, stands still for longer than other shards pause
/// their writes for it, but mostly stays the leader.
const COORDINATOR_STALLS: MutantFaults = MutantFaults::Scripted(700, &[(100, 350, Pause, FaultTarget::Leader(0))]);
/// A leader is cut off while the others die and come back at once.
const VOTERS_RESTART: MutantFaults = MutantFaults::Scripted(
    7000,
    &[(500, 5000, Partition, FaultTarget::Leader(1)), (510, 30, Kill, FaultTarget::Others(1))],
);
/// All machines lose power, and have time to serve again in between.
const POWER_CUTS: MutantFaults = MutantFaults::Scripted(5000, &[(1500, 100, PowerCutAll, FaultTarget::All)]);
/// All nodes are killed, and have time to serve again in between.
const KILLS: MutantFaults = MutantFaults::Scripted(5000, &[(1500, 100, Kill, FaultTarget::All)]);
/// A leader is partitioned; another is elected on slow disks and paused; one of its voters is
/// cut off from power, restarts and hears from the old leader; then the new leader resumes. This has no twin with
/// `kill -9`: behind a slow sync the vote has not even reached the page cache, so a kill can lose it too.
const VOTER_LOSES_POWER: MutantFaults = MutantFaults::Scripted(
    9000,
    &[
        (500, 2700, Partition, FaultTarget::Leader(1)),
        (700, 2800, SlowSync, FaultTarget::All),
        (2900, 4000, Pause, FaultTarget::Leader(1)),
        (3000, 150, PowerCut, FaultTarget::Follower(1)),
    ],
);

/// What each mutant must be caught under.
///
/// Faults are random where any of a kind will do. If a bug shows only for one order of events, the
/// schedule is fixed and the seed affects only the clients.
pub(crate) const MUTANT_SCENARIOS: &[MutantScenario] = &[
    mutant_scenario("follower-read", "linearizable", Register, LEADER_ISOLATED),
    mutant_scenario("no-read-index", "linearizable", Register, LEADER_ISOLATED),
    // One shard, because a page needs the leaders of all.
    mutant_scenario("no-read-index", "set", Set, LEADER_ISOLATED).with_shards(1),
    // Many clients, so that some have requests queued when it resumes.
    mutant_scenario("read-joins-round", "linearizable", Register, LEADER_PAUSED)
        .with_duration_s(30)
        .with_shards(1)
        .with_clients(45),
    mutant_scenario("lease-too-long", "linearizable", Register, LEADER_ISOLATED),
    MutantScenario {
        settings: &[(ELECTION_MS_MAX, "5000")],
        ..mutant_scenario("no-restart-guard", "linearizable", Register, VOTERS_RESTART).with_duration_s(21)
    },
    mutant_scenario("ack-before-quorum", "set", Set, LEADER_ISOLATED),
    mutant_scenario("ack-before-quorum", "bank", Bank, LEADER_ISOLATED),
    mutant_scenario("ack-before-fsync", "set", Set, POWER_CUTS),
    mutant_scenario("ack-before-fsync", "", Set, KILLS).expect_missed(),
    mutant_scenario("no-fsync", "set", Set, POWER_CUTS),
    mutant_scenario("no-fsync", "", Set, KILLS).expect_missed(),
    mutant_scenario("vote-not-persisted", "set", Set, VOTER_LOSES_POWER).with_duration_s(27).with_shards(1),
    mutant_scenario("snapshot-misses-last", "replicas", Register, MutantFaults::Random(&[Snapshot, Kill])),
    mutant_scenario(
        "snapshot-no-rename",
        "replicas",
        Set,
        MutantFaults::Scripted(
            4000,
            &[
                (500, 10, Snapshot, FaultTarget::All),
                (1500, 10, Snapshot, FaultTarget::All),
                (2500, 10, Snapshot, FaultTarget::All),
                (3000, 100, PowerCutAll, FaultTarget::All),
            ],
        ),
    )
    .with_duration_s(8),
    mutant_scenario("wall-clock-in-apply", "replicas", Register, MutantFaults::Random(&[Kill])),
    mutant_scenario(
        "damaged-log-accepted",
        "damaged-log",
        Set,
        MutantFaults::Scripted(8000, &[(2000, 1000, DamagedLog, FaultTarget::Node(1))]),
    )
    .with_duration_s(14),
    mutant_scenario(
        "fsync-error-ignored",
        "sync-error",
        Set,
        MutantFaults::Scripted(5000, &[(500, 2500, SyncError, FaultTarget::Leader(1))]),
    ),
    mutant_scenario("cas-before-replication", "linearizable", Register, LEADER_ISOLATED),
    mutant_scenario("cas-before-replication", "bank", Bank, LEADER_ISOLATED),
    mutant_scenario("timeout-as-failure", "set", Set, LEADER_ISOLATED),
    MutantScenario {
        failover: true,
        ..mutant_scenario("blind-resend", "counter", Counter, LEADER_KILLED).with_duration_s(20).with_shards(1)
    },
    mutant_scenario(
        "wiped-node-returns",
        "old-directory",
        Set,
        MutantFaults::Scripted(8000, &[(1000, 1000, OldDirectory, FaultTarget::Node(1))]),
    )
    .with_duration_s(14),
    mutant_scenario("prepare-locks-nothing", "txn", Txn, COORDINATOR_KILLED),
    mutant_scenario("commit-without-votes", "txn", Txn, COORDINATOR_STALLS),
    mutant_scenario("prepared-gives-up", "txn", Txn, COORDINATOR_STALLS),
    // Few failovers: each extends the sessions of the clients that pause.
    mutant_scenario("fence-ignored", "counter", Lock, KILLED_ONCE).with_duration_s(15),
    mutant_scenario("waiter-granted", "lock", Lock, LEADER_KILLED),
    mutant_scenario("waiter-granted", "lock", Election, LEADER_KILLED),
    mutant_scenario("ephemeral-key-stays", "ephemeral", Ephemeral, COORDINATOR_KILLED),
    mutant_scenario("idempotency-key-ignored", "counter", Retry, LEADER_KILLED),
    mutant_scenario("unconfirmed-changes", "near-cache", NearCache, LEADER_ISOLATED),
    mutant_scenario("near-cache-ignores-confirmation", "near-cache", NearCache, LEADER_ISOLATED),
    // Over HTTP the reply gives it away, by naming a weaker consistency.
    MutantScenario {
        protocol: Some(WorkloadProtocol::Redis),
        ..mutant_scenario("unverified-multi-read", "bank", Bank, COORDINATOR_KILLED)
    },
];

const SAVED_TOGETHER: &str = "the replicas of small children are saved within milliseconds of each other";
const LAPSED_HOLD_IS_RARE: &str = "it needs a delay between two holds of one batch, which no fault here can aim at";

/// Mutants that the harness's clients do not see, why not, and the test that fails for them: under
/// `STEADFAST_MUTANT=NAME cargo test --lib --features mutants TEST -- --include-ignored`.
pub(crate) const CAUGHT_BY_UNIT_TEST: &[(&str, &str, &str)] = &[
    (
        "no-directory-fsync",
        "ext4 keeps a name with the next fsync of any file, which comes before anybody relies on it",
        "wal_crashes_lose_nothing_durable_and_resurrect_nothing",
    ),
    (
        "deposed-leader-keeps-log",
        "the log must fill between a leader's deposal and the first entry of its successor",
        "a_former_leader_purges_although_it_applies_nothing_more",
    ),
    (
        "sender-is-majority",
        "it needs five replicas, and the scenarios have three",
        "a_forwarded_read_needs_a_quorum_check_unless_sender_and_leader_are_a_majority",
    ),
    (
        "direct-part-gives-up",
        "direct commits need more nodes than replicas, and the scenarios have three of each",
        "a_decided_commit_is_applied_although_its_node_has_gone",
    ),
    (
        "direct-parts-ignore-votes",
        "direct commits need more nodes than replicas, and the scenarios have three of each",
        "a_share_that_disagrees_leaves_all_shards_unchanged",
    ),
    (
        "stale-slot-map",
        "a read must come between a shard's seal and the map that names its children",
        "local_read_of_an_unowned_slot_fails_with_not_owner",
    ),
    ("retire-after-one-snapshot", SAVED_TOGETHER, "parent_stays_until_a_majority_has_saved_each_child"),
    ("retire-after-one-child", SAVED_TOGETHER, "parent_stays_until_a_majority_has_saved_each_child"),
    (
        "outcome-from-child",
        "a reply must be lost in the milliseconds before a seal",
        "write_whose_reply_is_lost_just_before_the_seal_counts_once",
    ),
    (
        "watch-drains-one-parent",
        "a watch must be more than a page behind in one parent only",
        "watch_that_is_behind_gets_the_events_of_both_parents_before_those_of_their_child",
    ),
    ("reads-not-prepared", LAPSED_HOLD_IS_RARE, "a_batch_runs_again_if_one_hold_lapses_before_the_next"),
    ("unconfirmed-release", LAPSED_HOLD_IS_RARE, "a_batch_runs_again_if_one_hold_lapses_before_the_next"),
];

/// Faults of release 0.3, and of splits and merges, which the random simulation must find unaided. The harness does not hunt them.
pub(crate) const CAUGHT_BY_SIMULATION: &[&str] = &[
    "script-ignores-locks",
    "pipeline-reordered",
    "transaction-divided",
    "window-ignored",
    "release-runs-again",
    "ephemeral-keys-not-pruned",
    "tracking-ignores-database",
    "restore-refuses-producers",
    "error-text-reruns-write",
    "derive-before-seal",
    "retire-before-snapshots",
    "child-opens-empty",
    "watch-follows-map",
    "watch-keeps-its-shards",
];

/// Faults of releases 0.4 and 0.5, which the simulation of the tools must find unaided.
pub(crate) const CAUGHT_BY_TOOL_DRILLS: &[&str] = &[
    // One to a line, for `tests/simulation/run`.
    "large-key-not-staged",
    "load-ignores-checkpoint",
    "archive-mixes-clusters",
    "backup-of-half-a-mark",
    "switch-skips-last-mark",
];

/// The mutants that the simulation's seeds of splits and merges find.
pub(crate) const CAUGHT_BY_CHANGE_SEEDS: &[&str] = &[
    "merge-keeps-clocks",
    "deadline-not-shifted",
    "split-awaits-lost-shard",
    "edit-resets-shares",
    "split-renews-sessions",
    "poll-outlives-replica",
];

/// The mutants that the simulation's seeds of lasting faults catch.
pub(crate) const CAUGHT_BY_PROGRESS_SEEDS: &[&str] = &[
    "only-finished-syncs",
    "unfit-leader-stays",
    "blocked-replica-trusted",
    "unfit-node-keeps-clients",
    "slow-link-unnoticed",
    "single-slow-link-ignored",
    "leader-blocks-election",
    "late-heartbeats-ignored",
    "fixed-reply-timeouts",
    "fixed-vote-timeout",
    "elections-overlap",
];

/// The mutants that the simulation's seeds of slow snapshots catch.
#[rustfmt::skip] // tests/simulation/run reads a name a line.
pub(crate) const CAUGHT_BY_COPY_SEEDS: &[&str] = &[
    "load-has-fixed-time",
    "log-outruns-snapshot",
];

pub fn mutant_names() -> BTreeSet<&'static str> {
    let hunted = MUTANT_SCENARIOS.iter().map(|cell| cell.mutant);
    let unit_tested = CAUGHT_BY_UNIT_TEST.iter().map(|(name, ..)| *name);
    hunted
        .chain(unit_tested)
        .chain(CAUGHT_BY_SIMULATION.iter().chain(CAUGHT_BY_TOOL_DRILLS).chain(CAUGHT_BY_CHANGE_SEEDS).copied())
        .chain(CAUGHT_BY_PROGRESS_SEEDS.iter().chain(CAUGHT_BY_COPY_SEEDS).copied())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripted_faults_end_before_the_run_does() {
        for cell in MUTANT_SCENARIOS {
            let schedule = cell.fault_schedule(3, 1);
            assert!(!schedule.steps.is_empty(), "{}: nothing is broken", cell.mutant);
            for step in &schedule.steps {
                let end_ms = step.at_ms + step.lasts_ms;
                assert!(end_ms <= cell.duration_s * 1000, "{}: {step:?}", cell.mutant);
            }
            let begins = schedule.steps.iter().map(|step| step.at_ms);
            assert!(begins.is_sorted(), "{}: out of order", cell.mutant);
        }
    }

    #[test]
    fn disk_mutants_run_with_and_without_power_cuts() {
        for missed in MUTANT_SCENARIOS.iter().filter(|cell| cell.expected == MutantExpectation::Missed) {
            let twin = MUTANT_SCENARIOS
                .iter()
                .find(|cell| cell.mutant == missed.mutant && matches!(cell.expected, MutantExpectation::Caught(_)));
            let twin = twin.expect("it is caught, too");
            let cut = |kind: &FaultKind| matches!(kind, PowerCut | PowerCutAll);
            assert!(twin.fault_schedule(3, 1).fault_kinds().iter().any(cut), "{}", missed.mutant);
            assert!(!missed.fault_schedule(3, 1).fault_kinds().iter().any(cut), "{}", missed.mutant);
            // But for the power the two are the same, step by step.
            assert!(matches!((twin.faults, missed.faults), (MutantFaults::Scripted(..), MutantFaults::Scripted(..))));
            let moments = |cell: &MutantScenario| {
                let steps = cell.fault_schedule(3, 1).steps;
                steps.into_iter().map(|step| (step.at_ms, step.lasts_ms)).collect::<Vec<_>>()
            };
            assert_eq!(moments(twin), moments(missed), "{}", missed.mutant);
        }
    }

    #[test]
    fn every_mutant_has_a_scenario_or_another_test() {
        assert_eq!(mutant_names().len(), 78);
    }
}
