//! A node's verdict on itself: a function of measurements and of the time, without I/O.
//!
//! ```text
//!          a symptom              symptoms for 2 s in all
//!   Fit  ------------>  Doubtful  ----------------------->  Unfit
//!        <------------            <-----------------------
//!          no symptom for the probation, which doubles with each relapse
//! ```
//!
//! A *complaint* is a wait that exceeds its limit. It is a *symptom* only if peers are far better off, so equally slow
//! nodes have none. A node without a symptom is fit at once if too few of its peers are well to do without it.

use std::fmt;
use std::time::Duration;

use steadfast_codec::{MILLIS32, layout};
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use crate::replica::RaftTimers;

/// For how long in all a node has symptoms before it sends its clients away. A hiccup then costs no connection.
const DOUBT_TIME_MAX: Duration = Duration::from_secs(2);
/// A call to the disk that is open for this long has stalled: the disk is not merely slow.
pub(super) const STALL_TIME: Duration = Duration::from_secs(5);
const PROBATION_MIN: Duration = Duration::from_secs(5);
/// The longest probation before a node serves clients again.
const CLIENTS_PROBATION_MAX: Duration = Duration::from_secs(20);
/// The longest probation before a node leads again, which clients can do without.
const LEADING_PROBATION_MAX: Duration = Duration::from_secs(80);
/// Symptoms that return within this time of a node's recovery are a relapse.
const RELAPSE_TIME: Duration = Duration::from_secs(60);
/// How many times shorter a peer's wait must be for that peer to be far better off.
const ADVANTAGE_MIN: u32 = 4;

/// The part of a node that is slow. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Impairment {
    /// A read, write or sync of the log takes long, or does not end.
    Disk = 1,
    /// Round trips to a majority take long. A process that gets too little CPU time cannot tell that from the network.
    Link = 2,
    /// A replica does not apply its committed entries, or a script that should have ended keeps it from proposing.
    Replica = 3,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Fitness {
    #[default]
    Fit,
    /// The node leads nothing, but keeps its clients.
    Doubtful(Impairment),
    /// The node leads nothing, is not ready, and sends its clients elsewhere. It still votes and stores entries.
    Unfit(Impairment),
}

/// What a node has measured of itself, and its verdict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeVitals {
    pub fitness: Fitness,
    /// The time of the last sync, or the age of an older open call to the disk.
    pub latest_disk_wait: Duration,
    /// The shorter time of the last two syncs, or the age of an older open call to the disk.
    pub lasting_disk_wait: Duration,
    /// For how long a replica has applied none of its committed entries, or its scripts have been overdue.
    pub apply_wait: Duration,
    /// How long it takes to hear from a majority of the nodes that share shards with this one.
    pub round_trip: Duration,
    /// For how long those round trips have been late. Timely ones wear it down.
    pub lateness: Duration,
    /// Whether the node has just refused a write for lack of room in its log.
    pub is_log_full: bool,
}

layout!(enum Impairment as u8, "node's impairment", Impairment::ALL);
layout!(enum Fitness, "node's fitness" { 0 => Fit, 1 => Doubtful(part), 2 => Unfit(part) });
layout!(struct NodeVitals {
    fitness,
    latest_disk_wait: MILLIS32,
    lasting_disk_wait: MILLIS32,
    apply_wait: MILLIS32,
    round_trip: MILLIS32,
    lateness: MILLIS32,
    is_log_full,
});

/// The waits from which a node complains.
#[derive(Clone, Copy, Debug)]
pub(super) struct WaitLimits {
    /// A round trip that takes longer is late, unless those of the other nodes are long too.
    pub(super) round_trip: Duration,
    /// The limit of all other waits: about the time in which a dead leader is replaced.
    pub(super) wait: Duration,
}

/// How the peers compare with a node, by their last answers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Comparison {
    /// How many nodes share shards with the node, itself included.
    pub(super) nodes: usize,
    /// How many of them are fit, and have no complaint.
    pub(super) well: usize,
    /// How many of them are far better off in what the node complains of.
    pub(super) better: usize,
}

/// Turns a node's symptoms into its fitness.
#[derive(Debug)]
pub(super) struct FitnessJudge {
    fitness: Fitness,
    symptom_time: Duration,
    /// When the node last had a symptom, or last became fit.
    calm_since: Option<Instant>,
    probation: Duration,
}

impl Impairment {
    pub const ALL: [Self; 3] = [Self::Disk, Self::Link, Self::Replica];
}

impl fmt::Display for Impairment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Disk => "disk",
            Self::Link => "link",
            Self::Replica => "replica",
        })
    }
}

impl WaitLimits {
    /// Longer timers, as for distant nodes, raise the limits. Shorter ones do not lower them.
    pub(super) fn new(timers: RaftTimers) -> Self {
        Self {
            round_trip: timers.reply_timeout().max(Duration::from_millis(200)),
            wait: (timers.election_min + timers.election_max).max(Duration::from_secs(1)),
        }
    }
}

impl NodeVitals {
    pub(super) fn complaint(&self, limits: WaitLimits) -> Option<Impairment> {
        let lateness = if Mutant::SlowLinkUnnoticed.is_enabled() { Duration::ZERO } else { self.lateness };
        // Followers commit for a leader with a slow disk, but only while its log has room.
        let disk_wait_max = if self.is_log_full { limits.round_trip } else { limits.wait };
        let waits = [
            (Impairment::Disk, self.lasting_disk_wait, disk_wait_max),
            (Impairment::Replica, self.apply_wait, limits.wait),
            (Impairment::Link, lateness, limits.wait),
        ];
        waits.into_iter().find(|(_, wait, wait_max)| wait_max <= wait).map(|(part, ..)| part)
    }

    pub(super) fn is_well(&self, limits: WaitLimits) -> bool {
        self.can_lead() && self.complaint(limits).is_none()
    }

    fn can_lead(&self) -> bool {
        self.fitness == Fitness::Fit && self.round_trip < STALL_TIME
    }

    /// Whether this peer is far better off in `part` than a node whose vitals were `own` before it asked the peer. A
    /// fault that has begun on all nodes at once therefore shows in the peer's vitals too.
    pub(super) fn is_far_better_than(&self, own: &Self, part: Impairment, limits: WaitLimits) -> bool {
        let is_far_shorter = |theirs: Duration, own: Duration| ADVANTAGE_MIN * theirs <= own;
        // A disk that has stalled is worse than one that is merely slow.
        let is_candidate = if STALL_TIME <= own.lasting_disk_wait { self.can_lead() } else { self.is_well(limits) };
        is_candidate
            && own.complaint(limits) == Some(part)
            && match part {
                Impairment::Disk => is_far_shorter(self.latest_disk_wait, own.lasting_disk_wait),
                Impairment::Replica => is_far_shorter(self.apply_wait, own.apply_wait),
                Impairment::Link => {
                    is_far_shorter(self.lateness, own.lateness)
                        && 2 * self.round_trip <= own.round_trip.max(limits.round_trip)
                }
            }
    }

    /// Returns what operators should hear of: why the node is unfit, or a stalled disk, even if all nodes have one.
    pub fn impairment(&self) -> Option<Impairment> {
        match self.fitness {
            Fitness::Unfit(part) => Some(part),
            Fitness::Fit | Fitness::Doubtful(_) => (STALL_TIME <= self.lasting_disk_wait).then_some(Impairment::Disk),
        }
    }
}

impl Default for FitnessJudge {
    fn default() -> Self {
        Self { fitness: Fitness::Fit, symptom_time: Duration::ZERO, calm_since: None, probation: PROBATION_MIN }
    }
}

impl FitnessJudge {
    pub(super) fn fitness(&self) -> Fitness {
        self.fitness
    }

    /// Takes in the measurements of the last `interval`. Returns the node's symptom, if it has one.
    pub(super) fn judge(
        &mut self,
        own: &NodeVitals,
        complaint: Option<Impairment>,
        peers: Comparison,
        interval: Duration,
    ) -> Option<Impairment> {
        let symptom = complaint.filter(|part| self.better_peers_needed(own, *part, peers.nodes) <= peers.better);
        match symptom {
            Some(part) => self.worsen(part, interval),
            None => self.recover(2 * peers.well < peers.nodes),
        }
        symptom
    }

    /// Keeps the node from leading for longer, because its fault shows only while it leads.
    pub(super) fn lengthen_probation(&mut self) {
        self.probation = self.probation.max(LEADING_PROBATION_MAX / 2);
    }

    /// A slow disk matters to the others only if they can commit without it. A peer whose round trips are quick shows by
    /// itself that a majority can talk.
    fn better_peers_needed(&self, own: &NodeVitals, part: Impairment, nodes: usize) -> usize {
        let is_clear = self.fitness != Fitness::Fit || part == Impairment::Link || STALL_TIME <= own.lasting_disk_wait;
        if is_clear { 1 } else { nodes.div_ceil(2) }
    }

    fn worsen(&mut self, part: Impairment, interval: Duration) {
        if self.fitness == Fitness::Fit {
            let is_relapse = self.calm_since.is_some_and(|since| since.elapsed() < RELAPSE_TIME);
            self.probation = if is_relapse { LEADING_PROBATION_MAX.min(2 * self.probation) } else { PROBATION_MIN };
        }
        self.calm_since = Some(Instant::now());
        self.symptom_time += interval;
        self.fitness = if self.symptom_time < DOUBT_TIME_MAX { Fitness::Doubtful(part) } else { Fitness::Unfit(part) };
    }

    fn recover(&mut self, is_needed: bool) {
        let (Fitness::Doubtful(part) | Fitness::Unfit(part)) = self.fitness else { return };
        let calm = self.calm_since.map_or(Duration::ZERO, |since| since.elapsed());
        if is_needed || self.probation <= calm {
            (self.fitness, self.symptom_time, self.calm_since) = (Fitness::Fit, Duration::ZERO, Some(Instant::now()));
        } else if CLIENTS_PROBATION_MAX <= calm {
            (self.fitness, self.symptom_time) = (Fitness::Doubtful(part), Duration::ZERO);
        }
    }
}
