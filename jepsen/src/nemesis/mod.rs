//! The nemesis: kinds of faults and their schedule.
//!
//! | Nemesis | It does | Evidence that it took effect |
//! |---|---|---|
//! | `kill` | `kill -9`; started again when it ends | the process is gone |
//! | `pause` | SIGSTOP, then SIGCONT | the state of the process is T |
//! | `partition` | loses what nodes send each other; clients still reach all | packets that met the rule, or bytes that the proxy held |
//! | `power-cut`, `power-cut-all` | kill, then the disk forgets what was not synced | bytes that were written and are gone |
//! | `transfer` | moves leaders, one after another | the cluster says who leads now |
//! | `snapshot` | all nodes snapshot all shards | the entry that the snapshot covers |
//! | `disk-full` | fills the disk | bytes that it took |
//! | `disk-freeze` | the disk answers no write | it says that it is frozen |
//! | `bit-flip`, `truncate` | kill, then a bit of the log or of the newest snapshot is flipped, or its file ends early; one node a run | the bytes that are not what they were; and what the node says and does then |
//! | `sync-error` | `fdatasync` fails with EIO | the process ended, as it must |
//! | `slow-sync` | `fdatasync` takes seconds | strace holds the process |
//! | `disk-stall` | one node's disk answers no write for longer than clients may wait; on loopback, no sync | threads of the node that stay blocked |
//! | `slow-link` | delays all that one node and the others send each other, for as long | packets that met the rule, or bytes that the proxy delayed |
//! | `old-directory` | puts a node's directory back as it was at bootstrap | the node ended, as it must |
//! | `damaged-log` | damages the middle of a log and starts its node alone | the node ended, as it must |
//! | `clock-jump`, `clock-strobe` | sets wall clocks ahead or back, or flips them between wrong and right | libfaketime is in the process, and a program reads the wrong time by it |
//! | `membership` | a spare machine joins, a node leaves, one takes the place of another, dead or alive, or one is drained; the others go on meanwhile | changes of shards' members that the cluster made |
//! | `reshard` | a shard is split, or two are merged, every two seconds; the others go on meanwhile | the shards that ended, and those that began |
//!
//! ```text
//!   [Schedule]     what happens when, generated from a seed
//!   driver         executes it and records each fault and heal in the history
//!   inject         single faults and their evidence
//!   directories    faults of a data directory         members    membership changes
//!   clocks         faults of wall clocks             half_alive a stalled disk, a slow link
//!   testbed        the cluster that all of them act on
//! ```

use std::collections::BTreeSet;
use std::ops::Range;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use crate::env::disk::CorruptionTarget;

mod clocks;
mod directories;
pub(crate) mod driver;
pub(crate) mod half_alive;
pub(crate) mod inject;
mod members;
pub(crate) mod testbed;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultKind {
    /// Nodes are killed: one, the leader, a majority, all.
    Kill,
    /// Nodes stop in their tracks and go on.
    Pause,
    /// Nodes do not hear one another.
    Partition,
    /// Machines lose power, with all that was not on disk.
    PowerCut,
    /// The same of all machines at once.
    PowerCutAll,
    /// Leaders are moved about.
    Transfer,
    /// Snapshots are taken.
    Snapshot,
    /// A disk has no room.
    DiskFull,
    /// A disk answers no write.
    DiskFreeze,
    /// A sync fails.
    SyncError,
    /// Syncs take seconds.
    SlowSync,
    /// The disk of one node stalls, while the others must serve.
    DiskStall,
    /// The round trips of one node take up to 700 ms, while the others must serve.
    SlowLink,
    /// A node comes back on its directory as it was when the cluster was founded.
    OldDirectory,
    /// A node is started, alone, on a log that was damaged in the middle.
    DamagedLog,
    /// A bit on a disk is not what it was.
    BitFlip,
    /// A file ends before its time.
    Truncate,
    /// Wall clocks jump ahead or back.
    ClockJump,
    /// Wall clocks flip between wrong and right.
    ClockStrobe,
    /// Nodes join, leave, and take each other's place.
    Membership,
    /// Shards are split and merged.
    Reshard,
}

pub(crate) const SPARE_MACHINES: u32 = 2;

struct FaultKindProperties {
    name: &'static str,
    /// For how many milliseconds a fault of this kind lasts. A membership change lasts until the cluster is done with
    /// it.
    duration_ms: Range<u64>,
    /// Whether a fault of this kind is expected to change leaders.
    moves_leaders: bool,
    needs_disk: bool,
}

impl FaultKind {
    fn properties(self) -> FaultKindProperties {
        let of = |name, duration_ms, moves_leaders, needs_disk| FaultKindProperties {
            name,
            duration_ms,
            moves_leaders,
            needs_disk,
        };
        match self {
            Self::Kill => of("kill", 300..3000, true, false),
            Self::Pause => of("pause", 500..4000, false, false),
            Self::Partition => of("partition", 1500..5000, true, false),
            Self::PowerCut => of("power-cut", 100..600, true, true),
            Self::PowerCutAll => of("power-cut-all", 100..600, true, true),
            Self::Transfer => of("transfer", 500..1000, true, false),
            Self::Snapshot => of("snapshot", 500..1000, false, false),
            Self::DiskFull => of("disk-full", 1000..3000, false, true),
            Self::DiskFreeze => of("disk-freeze", 500..4000, false, true),
            Self::SyncError => of("sync-error", 1500..2500, false, true),
            Self::SlowSync => of("slow-sync", 1000..4000, false, true),
            Self::DiskStall => of("disk-stall", HALF_ALIVE_MS, false, false),
            Self::SlowLink => of("slow-link", HALF_ALIVE_MS, false, false),
            Self::OldDirectory => of("old-directory", 1000..3000, false, false),
            Self::DamagedLog => of("damaged-log", 1000..3000, false, false),
            Self::BitFlip => of("bit-flip", 100..600, false, false),
            Self::Truncate => of("truncate", 100..600, false, false),
            Self::ClockJump => of("clock-jump", 1500..3000, false, false),
            Self::ClockStrobe => of("clock-strobe", 1000..2000, false, false),
            Self::Membership => of("membership", 0..1, false, false),
            Self::Reshard => of("reshard", 0..1, false, false),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.properties().name
    }

    /// Returns whether a fault of this kind is expected to change leaders.
    pub(crate) fn moves_leaders(self) -> bool {
        self.properties().moves_leaders
    }

    /// Returns whether this is an operation of the cluster, which runs beside the other faults until it is done.
    pub(crate) fn is_operation(self) -> bool {
        matches!(self, Self::Membership | Self::Reshard)
    }

    pub(crate) fn needs_private_disk(self) -> bool {
        self.properties().needs_disk
    }

    pub(crate) fn needs_fake_clock(self) -> bool {
        matches!(self, Self::ClockJump | Self::ClockStrobe)
    }

    /// Returns whether the other nodes must go on serving during the fault.
    pub(crate) fn leaves_half_alive(self) -> bool {
        matches!(self, Self::DiskStall | Self::SlowLink)
    }

    pub(crate) fn node_must_exit(name: &str) -> bool {
        [Self::SyncError, Self::OldDirectory, Self::DamagedLog].iter().any(|it| it.name() == name)
    }

    /// Returns whether a fault of kind `other` may start during one of this kind. Faults that could mask each other
    /// would leave no evidence.
    fn may_overlap(self, other: Self) -> bool {
        let lasting = matches!(self, Self::Kill | Self::Pause | Self::Partition) || self.needs_fake_clock();
        lasting && matches!(other, Self::Kill | Self::Pause) && self != other
    }

    /// Returns whether the fault needs fixed membership: it uses a machine's data from bootstrap, may leave a node
    /// that refuses to start, or counts on all other nodes to serve.
    pub(crate) fn needs_fixed_membership(self) -> bool {
        self.is_bit_flip_or_truncate() || self == Self::OldDirectory || self.leaves_half_alive()
    }

    pub(crate) fn is_bit_flip_or_truncate(self) -> bool {
        matches!(self, Self::BitFlip | Self::Truncate)
    }
}

/// When a fault may begin at the latest, and how long it may last: a day.
const SCHEDULE_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// How far a clock may be off: ten years.
const OFFSET_MS_MAX: u64 = 3_650 * SCHEDULE_MS_MAX;
/// The fault-free time before the first fault.
const QUIET_MS: u64 = 500;
/// The fault-free time between two faults.
const GAP_MS: Range<u64> = 1500..3500;
/// Interval between moments at which a membership change may begin: less than most take.
const CHANGE_INTERVAL_MS: Range<u64> = 500..2000;
const RESHARD_INTERVAL_MS: Range<u64> = 2000..2001;
/// A wrong clock is off by two to such a power of milliseconds: from an eighth of a second to a day and a half.
const OFFSET_POWERS: Range<u32> = 7..28;
/// How long a node is half alive: well beyond the time for which the others may take no write.
const HALF_ALIVE_MS: Range<u64> = 13_500..14_000;
/// The round trip of a slow link, unless its schedule names one. It is longer than a leader's lease.
const ROUND_TRIP_MS_DEFAULT: u16 = 700;
const ROUND_TRIPS_MS: [u16; 4] = [250, 450, ROUND_TRIP_MS_DEFAULT, ROUND_TRIP_MS_DEFAULT];
/// The probability that a fault begins while the one before it lasts, if their kinds may overlap.
const OVERLAP_PROBABILITY: f64 = 0.25;

/// A fault schedule: generated from a seed before the run, stored with its history, and exactly
/// replayable.
///
/// A target is a node number or a role resolved at injection time, such as a shard's leader.
///
/// Membership changes are scheduled independently, so other faults overlap them. Each starts on
/// time, or as soon as the previous one finishes:
///
/// ```text
///   drawn      1  2  3  4  5  6        kill    partition     kill
///   members    [-1--][--2---][3][-----4-----][-5-]
///   others              [=]       [=====]      [==]
/// ```
///
/// All faults of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FaultSchedule {
    /// The seed that the schedule was drawn from.
    pub(crate) seed: u64,
    /// The faults, by when they begin.
    pub(crate) steps: Vec<ScheduledFault>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScheduledFault {
    /// When the fault begins, in milliseconds from the beginning of the main phase.
    pub(crate) at_ms: u64,
    /// How long the fault lasts. A membership change ends when the cluster is done with it.
    pub(crate) lasts_ms: u64,
    #[serde(flatten)]
    pub(crate) fault: FaultSpec,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FaultSpec {
    pub(crate) name: FaultKind,
    #[serde(rename = "whom")]
    pub(crate) target: FaultTarget,
    /// For a partition: its topology.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) shape: Option<PartitionShape>,
    /// For corruption: the part that is damaged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) part: Option<CorruptionTarget>,
    /// For a membership change: its kind.
    #[serde(rename = "turn", default, skip_serializing_if = "Option::is_none")]
    pub(crate) change: Option<MembershipFaultKind>,
    /// For a wrong clock: how far it is ahead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) offset_ms: Option<i64>,
    /// For a slow link: how long its round trips take.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) round_trip_ms: Option<u16>,
}

/// The nodes that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum FaultTarget {
    Node(u32),
    /// Whichever node leads this shard. After splits and merges, shards count by their slots, round and round.
    Leader(u32),
    /// All nodes but whichever leads this shard.
    Others(u32),
    /// Whichever node follows whoever leads this shard in the highest term.
    Follower(u32),
    /// A majority, counted from this node on.
    Majority(u32),
    All,
}

/// A kind of membership change. If it is impossible (no spare machine, or only three nodes), a
/// possible one is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MembershipFaultKind {
    Grow,
    /// The node that is hit leaves.
    Shrink,
    /// A new node takes the place of the one that is hit, which runs.
    Replace,
    /// A new node takes the place of the one that is hit, which is killed first.
    ReplaceDead,
    /// The node that is hit leads nothing for a while.
    Drain,
    /// A shard is split. Shards are merged instead if there are many.
    Split,
    /// Two shards are merged. The only shard is split instead.
    Merge,
}

/// The topology of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum PartitionShape {
    /// The nodes that are hit are cut off from the others.
    Apart,
    /// One-way: the targets' outgoing traffic is dropped.
    Mute,
    /// One-way: the targets' incoming traffic is dropped.
    Deaf,
    /// The target reaches all others, which cannot reach each other.
    Bridge,
    /// Each node reaches only its neighbours in a ring.
    Ring,
}

impl FaultSchedule {
    /// Draws faults of these kinds, in turn, for this long. At most two last at a time, of two
    /// kinds, beside a membership change.
    pub(crate) fn generate(kinds: &[FaultKind], nodes: u32, shards: u32, main_ms: u64, seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let (changes, kinds): (Vec<FaultKind>, Vec<_>) = kinds.iter().partition(|kind| kind.is_operation());
        let mut steps = Self::generate_fault_steps(&kinds, (nodes, shards), main_ms, &mut random);
        for kind in changes {
            let mut at_ms = QUIET_MS;
            while at_ms < main_ms {
                let fault = FaultSpec::random(kind, nodes, shards, &mut random);
                let lasts_ms = random.random_range(kind.properties().duration_ms);
                steps.push(ScheduledFault { at_ms, lasts_ms, fault });
                at_ms += random.random_range(if kind == FaultKind::Reshard {
                    RESHARD_INTERVAL_MS
                } else {
                    CHANGE_INTERVAL_MS
                });
            }
        }
        steps.sort_by_key(|step| step.at_ms);
        Self { seed, steps }
    }

    /// Aims each fault at the leader of a data shard, and drops those that would overlap the one before.
    pub(crate) fn aimed_at_single_leaders(mut self, shards: u32) -> Self {
        self.steps.dedup_by(|step, before| step.at_ms < before.at_ms + before.lasts_ms + GAP_MS.start);
        for (step, shard) in self.steps.iter_mut().zip((1..=shards).cycle()) {
            step.fault.target = FaultTarget::Leader(shard);
        }
        self
    }

    fn generate_fault_steps(
        kinds: &[FaultKind],
        (nodes, shards): (u32, u32),
        main_ms: u64,
        random: &mut StdRng,
    ) -> Vec<ScheduledFault> {
        let mut steps: Vec<ScheduledFault> = Vec::new();
        let (mut order, mut at_ms) = (Vec::new(), QUIET_MS);
        loop {
            if order.is_empty() {
                order = kinds.to_vec();
                order.shuffle(random);
            }
            let Some(name) = order.pop() else { break };
            let lasts_ms = random.random_range(name.properties().duration_ms);
            let overlaps = random.random_bool(OVERLAP_PROBABILITY);
            let begins_ms = match &steps[..] {
                [before @ .., last] if overlaps && last.fault.name.may_overlap(name) => {
                    let amid_ms = last.at_ms + last.lasts_ms / 2;
                    // Not where the one before it lasts, too.
                    let alone = before.iter().all(|step| step.at_ms + step.lasts_ms < amid_ms);
                    if alone { amid_ms } else { at_ms }
                }
                _ => at_ms,
            };
            if main_ms < begins_ms + lasts_ms {
                break;
            }
            let fault = FaultSpec::random(name, nodes, shards, random);
            steps.push(ScheduledFault { at_ms: begins_ms, lasts_ms, fault });
            at_ms = at_ms.max(begins_ms + lasts_ms) + random.random_range(GAP_MS);
        }
        steps
    }
}

impl FaultSchedule {
    /// Returns what is wrong with a schedule that somebody wrote, for a cluster of this many nodes
    /// and shards.
    pub(crate) fn validation_error(&self, nodes: u32, shards: u32) -> Option<String> {
        self.steps.iter().enumerate().find_map(|(number, step)| {
            let (what, least, most) = match step.fault.target {
                // Shard 0 has no keys, but its leader coordinates requests across shards.
                FaultTarget::Leader(0) => ("shard", 1, shards),
                FaultTarget::Node(node) | FaultTarget::Majority(node) => ("node", node, nodes),
                FaultTarget::Leader(shard) | FaultTarget::Others(shard) | FaultTarget::Follower(shard) => {
                    ("shard", shard, shards)
                }
                FaultTarget::All => ("node", 1, nodes),
            };
            let name = step.fault.name.name();
            if !(1..=most).contains(&least) {
                return Some(format!(
                    "step {number} ({name}) is of {what} {least}, where there are 1 to {most}: give \
                     --{what}s as in the run that it is of"
                ));
            }
            let offset_ms = step.fault.offset_ms.unwrap_or(0);
            if OFFSET_MS_MAX < offset_ms.unsigned_abs() {
                return Some(format!(
                    "step {number} ({name}) sets a clock off by {offset_ms} ms, where \
                     {OFFSET_MS_MAX}, ten years, is the most"
                ));
            }
            let late_ms = step.at_ms.max(step.lasts_ms);
            (SCHEDULE_MS_MAX < late_ms).then(|| {
                format!("step {number} ({name}) says {late_ms} ms, where {SCHEDULE_MS_MAX}, a day, is the most")
            })
        })
    }

    pub(crate) fn fault_kinds(&self) -> Vec<FaultKind> {
        let kinds: BTreeSet<_> = self.steps.iter().map(|step| step.fault.name).collect();
        kinds.into_iter().collect()
    }
}

impl FaultSpec {
    fn random(name: FaultKind, nodes: u32, shards: u32, random: &mut StdRng) -> Self {
        let node = random.random_range(1..=nodes);
        let shard = random.random_range(1..=shards.max(1));
        let one = [FaultTarget::Node(node), FaultTarget::Leader(shard), FaultTarget::Leader(shard)];
        let one = one[random.random_range(0..one.len())];
        let many = [one, one, FaultTarget::Majority(node), FaultTarget::All];
        let many = many[random.random_range(0..many.len())];
        let shapes = [
            (PartitionShape::Apart, one),
            (PartitionShape::Apart, FaultTarget::Majority(node)),
            (PartitionShape::Mute, one),
            (PartitionShape::Deaf, one),
            (PartitionShape::Bridge, one),
            (PartitionShape::Ring, FaultTarget::All),
        ];
        // With three nodes everybody is a neighbour, so a ring cuts nothing.
        let usable = if nodes < 4 { shapes.len() - 1 } else { shapes.len() };
        let (shape, apart) = shapes[random.random_range(0..usable)];
        let of =
            |target| Self { name, target, shape: None, part: None, change: None, offset_ms: None, round_trip_ms: None };
        match name {
            FaultKind::Partition => Self { shape: Some(shape), ..of(apart) },
            FaultKind::Kill | FaultKind::Pause | FaultKind::PowerCut => of(many),
            FaultKind::Transfer | FaultKind::Snapshot | FaultKind::PowerCutAll | FaultKind::SlowSync => {
                of(FaultTarget::All)
            }
            FaultKind::ClockJump | FaultKind::ClockStrobe => {
                let sign = if random.random() { 1 } else { -1 };
                Self { offset_ms: Some(sign << random.random_range(OFFSET_POWERS)), ..of(many) }
            }
            FaultKind::Membership => {
                use MembershipFaultKind::{Drain, Grow, Replace, ReplaceDead, Shrink};
                let changes = [Grow, Shrink, Replace, ReplaceDead, Drain];
                let change = Some(changes[random.random_range(0..changes.len())]);
                Self { change, ..of(one) }
            }
            FaultKind::Reshard => {
                let change =
                    Some(if random.random() { MembershipFaultKind::Split } else { MembershipFaultKind::Merge });
                Self { change, ..of(one) }
            }
            FaultKind::SlowLink => {
                Self { round_trip_ms: Some(ROUND_TRIPS_MS[random.random_range(0..ROUND_TRIPS_MS.len())]), ..of(one) }
            }
            FaultKind::DiskFull
            | FaultKind::DiskStall
            | FaultKind::DiskFreeze
            | FaultKind::SyncError
            | FaultKind::OldDirectory
            | FaultKind::DamagedLog => of(one),
            FaultKind::BitFlip | FaultKind::Truncate => {
                let parts = [
                    CorruptionTarget::Snapshot,
                    CorruptionTarget::Tail,
                    CorruptionTarget::Middle,
                    CorruptionTarget::Header,
                ];
                // A file that ends within a header ends before its payload, too.
                let usable = if name == FaultKind::Truncate { parts.len() - 1 } else { parts.len() };
                let part = Some(parts[random.random_range(0..usable)]);
                Self { part, ..of(FaultTarget::Node(node)) }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    fn generate_schedule(seed: u64) -> FaultSchedule {
        FaultSchedule::generate(FaultKind::value_variants(), 5, 6, 150_000, seed)
    }

    #[test]
    fn fault_schedule_is_determined_by_its_seed() {
        assert_eq!(generate_schedule(1), generate_schedule(1));
        assert_ne!(generate_schedule(1), generate_schedule(2));
    }

    #[test]
    fn schedule_has_every_fault_kind_and_ends_in_time() {
        for seed in 0..100 {
            let schedule = generate_schedule(seed);
            for kind in FaultKind::value_variants() {
                assert!(schedule.steps.iter().any(|step| step.fault.name == *kind), "{seed} {kind:?}");
            }
            for step in &schedule.steps {
                assert!(step.at_ms + step.lasts_ms <= 150_000, "{seed} {step:?}");
            }
        }
    }

    #[test]
    fn at_most_two_faults_overlap_and_their_kinds_differ() {
        let (mut pairs, mut alone) = (0, 0);
        for seed in 0..200 {
            let often = [FaultKind::Kill, FaultKind::Pause, FaultKind::Partition];
            for mut schedule in [generate_schedule(seed), FaultSchedule::generate(&often, 5, 6, 600_000, seed)] {
                schedule.steps.retain(|step| !step.fault.name.is_operation());
                for (i, one) in schedule.steps.iter().enumerate() {
                    let lasts = |other: &&ScheduledFault| one.at_ms <= other.at_ms + other.lasts_ms;
                    let with: Vec<_> = schedule.steps[..i].iter().filter(lasts).collect();
                    assert!(with.len() < 2, "{seed}: {with:?} {one:?}");
                    let same = with.iter().any(|other| other.fault.name == one.fault.name);
                    assert!(!same, "{seed}: {with:?} {one:?}");
                    pairs += with.len();
                    alone += usize::from(with.is_empty());
                }
            }
        }
        assert!(0 < pairs && pairs < alone, "some overlap: {pairs}, {alone}");
    }

    #[test]
    fn fault_schedule_keeps_other_faults_when_members_change() {
        let others = [FaultKind::Kill, FaultKind::Partition];
        let all = [FaultKind::Membership, FaultKind::Kill, FaultKind::Partition];
        for seed in 0..20 {
            let mut steps = FaultSchedule::generate(&all, 3, 6, 120_000, seed).steps;
            assert!(steps.is_sorted_by_key(|step| step.at_ms), "{seed}");
            let changes = steps.extract_if(.., |step| step.fault.name == FaultKind::Membership);
            let turns: Vec<_> = changes.map(|step| step.fault.change.expect("it has one")).collect();
            assert!(60 <= turns.len(), "{seed}: {turns:?}");
            assert!(
                turns.contains(&MembershipFaultKind::ReplaceDead) && turns.contains(&MembershipFaultKind::Drain),
                "{seed}"
            );
            assert_eq!(steps, FaultSchedule::generate(&others, 3, 6, 120_000, seed).steps);
        }
    }

    #[test]
    fn one_node_at_a_time_is_half_alive_for_longer_than_clients_may_wait() {
        let bound_ms = crate::checker::CheckerSettings::default().progress_ms;
        let (mut leaders, mut others) = (0, 0);
        for seed in 0..100 {
            let mut steps = generate_schedule(seed).steps;
            steps.retain(|step| !step.fault.name.is_operation());
            for step in steps.iter().filter(|step| step.fault.name.leaves_half_alive()) {
                let meets = |it: &&ScheduledFault| {
                    it.at_ms <= step.at_ms + step.lasts_ms && step.at_ms <= it.at_ms + it.lasts_ms
                };
                assert!(bound_ms < step.lasts_ms && steps.iter().filter(meets).count() == 1, "{seed}: {step:?}");
                assert!(matches!(step.fault.target, FaultTarget::Leader(_) | FaultTarget::Node(_)), "{seed}: {step:?}");
                *if matches!(step.fault.target, FaultTarget::Leader(_)) { &mut leaders } else { &mut others } += 1;
            }
        }
        assert!(0 < others && others < leaders, "{others}, {leaders}");
    }

    #[test]
    fn fault_schedule_round_trips_through_json() {
        let schedule = generate_schedule(7);
        let text = serde_json::to_string(&schedule).expect("it becomes JSON");
        assert_eq!(serde_json::from_str::<FaultSchedule>(&text).expect("it was just written"), schedule);
    }

    #[test]
    fn schedule_without_fault_kinds_is_empty() {
        assert_eq!(FaultSchedule::generate(&[], 3, 6, 60_000, 1).steps, []);
    }

    #[test]
    fn schedule_with_out_of_range_targets_or_times_is_refused() {
        let schedule = |step: &str| -> FaultSchedule {
            serde_json::from_str(&format!("{{\"seed\":1,\"steps\":[{step}]}}")).expect(step)
        };
        let mistake = |whom: &str, at_ms: u64, lasts_ms: u64| {
            let times = format!("\"at_ms\":{at_ms},\"lasts_ms\":{lasts_ms}");
            schedule(&format!("{{{times},\"name\":\"kill\",\"whom\":{whom}}}")).validation_error(3, 6)
        };
        let day_ms = 86_400_000;
        for right in [r#"{"node":3}"#, r#"{"majority":1}"#, r#"{"leader":6}"#, "\"all\""] {
            assert_eq!(mistake(right, day_ms, day_ms), None, "{right}");
        }
        for (wrong, why) in [
            (r#"{"node":4}"#, "step 0 (kill) is of node 4, where there are 1 to 3"),
            (r#"{"node":0}"#, "of node 0"),
            (r#"{"majority":4}"#, "of node 4"),
            (r#"{"leader":7}"#, "of shard 7, where there are 1 to 6: give --shards"),
            (r#"{"others":0}"#, "of shard 0"),
            (r#"{"follower":7}"#, "of shard 7"),
        ] {
            let said = mistake(wrong, 1, 1).expect(wrong);
            assert!(said.contains(why), "{said}");
        }
        let late = mistake("\"all\"", day_ms + 1, 1).expect("too late");
        assert!(late.contains("86400001 ms"), "{late}");
        assert!(mistake("\"all\"", 1, u64::MAX).is_some());
        let far = r#"{"at_ms":1,"lasts_ms":1,"name":"clock-jump","whom":"all","offset_ms":-999999999999}"#;
        assert!(schedule(far).validation_error(3, 6).is_some_and(|said| said.contains("ten years")));
        assert_eq!(generate_schedule(1).validation_error(5, 6), None);
    }
}
