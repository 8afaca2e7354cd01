//! Commands of the meta shard: the nodes of the cluster and the placement of its shards (decision 17).

use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::types::{
    ClusterId, GroupId, LogTime, MembershipOperationId, NodeId, ReleaseVersion, ReplicaId, Revision, ShardId, Slot,
    SlotMapEpoch,
};
use steadfast_codec::{SlotSet, layout};

use super::access::UserDirectory;
use super::eviction::EvictionPolicy;
use super::jobs::JobReport;
use super::library::FunctionLibraries;
use super::membership::{MembershipOperationStep, NodeAddresses};
use super::namespace::NamespaceTable;
use super::node_groups::NodeGroups;
use crate::failure::Failure;

/// A change of the cluster map. Each is idempotent: a duplicate changes nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaCommand {
    /// Writes the first cluster map. Ignored if there is one.
    Bootstrap(InitialClusterMap),
    /// Records that a group has applied its first `OwnSlots`, and serves. Ignored unless this group is being created
    /// under this epoch.
    Activate {
        group: GroupId,
        /// The epoch in the group's shard record.
        epoch: SlotMapEpoch,
    },
    /// Records a node's current addresses. Ignored if the node is unknown.
    Announce {
        node: NodeId,
        addresses: NodeAddresses,
    },
    /// Records a node's zone. Ignored if the node is unknown.
    SetZone {
        node: NodeId,
        /// The zone's name. Empty: none.
        zone: String,
    },
    /// Records that a new node has joined. Ignored unless it is joining.
    Joined {
        node: NodeId,
    },
    /// Records that a shard's membership change has completed, or was rolled back for good. Ignored unless that change
    /// is pending.
    MembershipChanged {
        shard: ShardId,
        /// The number of the pending change: the version of the cluster map that began it.
        number: u64,
        /// Whether the new members vote now.
        completed: bool,
    },
    /// Records that every node runs this release or a later one, which enables its features. Ignored unless it is later
    /// than the recorded one.
    Release(ReleaseVersion),
    /// Sets the eviction policy for a full node. Only if every replica supports it.
    SetEvictionPolicy(EvictionPolicy),
    /// Replaces users and roles. Ignored unless they are the next version. Only if every replica supports it.
    Users(Arc<UserDirectory>),
    /// Replaces the libraries of functions. Ignored unless they are the next version. Only if every replica supports
    /// it.
    Libraries(Arc<FunctionLibraries>),
    /// Replaces the namespaces. Ignored unless they are newer. Also sent to data shards.
    Namespaces(Arc<NamespaceTable>),
    /// Applies a step of a membership operation. Ignored unless the cluster map still has the version `at`.
    Decide {
        /// The version of the cluster map that the decision was based on.
        at: SlotMapEpoch,
        decision: Box<MembershipOperationStep>,
    },
    /// Records that a backup of this instant was stored. Ignored unless it is the latest. Since 0.3, as are `Restore`,
    /// `RaiseRevision` and `CompareStates`.
    BackupStored(LogTime),
    Restore(RestoreRecord),
    /// Makes a data shard's next revision greater than the given revision. It leaves the cluster map unchanged.
    RaiseRevision(Revision),
    /// Has the replicas of any shard compare their states after this entry. It changes nothing.
    CompareStates,
    /// Names the node that Sentinel clients are sent to. Ignored unless it has the next epoch. Since 0.4.
    SetSentinelMaster(SentinelMaster),
    /// Records when database 0 is to be emptied, in place of any other time. Since 0.4, as is `EndFlush`.
    ScheduleFlush(LogTime),
    /// Records that the flush scheduled for this time has run, or is cancelled. Ignored unless that flush is scheduled.
    EndFlush(LogTime),
    /// Replaces the restore cordon of any shard. Ignored unless its number is higher. Since 0.4, as is `ByRestore`.
    RestoreCordon(RestoreCordon),
    /// Runs `command`, which is not itself a `ByRestore`, if `attempt` holds the restore cordon.
    ByRestore {
        attempt: u64,
        command: Box<Self>,
    },
    /// Ends a data shard for good, so that its children can begin with its state. Since 0.4.
    Seal(Seal),
    /// Has the replicas of any shard keep their state after this entry, for a change stream. It changes nothing. Since 0.4.
    Mark(Mark),
    /// Records how far the cluster has followed its source. Ignored unless it follows. Since 0.4.
    Followed(FollowProgress),
    /// A `Mark` whose reader wants only the changes since its previous one, so that no state need be kept. Since 0.5.
    IncrementalMark(Mark),
    /// A `Seal` that first moves the shard's time, and all its deadlines, forward to the clock of the shard that it is
    /// merged with. Since 0.5, as is `QuotaShares`.
    AlignedSeal {
        seal: Seal,
        clock_lag_ms: u64,
    },
    /// Replaces a data shard's namespaces by a copy with other shares of the quotas. Ignored unless it has that version.
    QuotaShares(Arc<NamespaceTable>),
    /// Replaces the groups that Redis Cluster clients see. Ignored unless they are the next version. Since 0.6.
    SetNodeGroups(Arc<NodeGroups>),
    /// Records `notify-keyspace-events`. Ignored unless it has a higher version. Since 0.6.
    SetNotifyFlags(RecordedNotifyFlags),
    /// Records what a job has stored. Ignored unless that is its latest. Since 0.6, as is `RetireJob`.
    JobReported(JobReport),
    /// Forgets the job with this id.
    RetireJob(u64),
    /// An `EndFlush` for some slots. The flush ends with its last slot. Since 0.6.
    EndFlushIn {
        time: LogTime,
        slots: SlotSet,
    },
    /// A `Bootstrap` of a cluster that splits and merges its shards by itself. Since 0.7.
    BootstrapWithAutoShards(InitialClusterMap),
    /// Replaces the reservations of stops. Ignored unless the map has the version `at`. Since 0.7.
    ReserveStops {
        at: SlotMapEpoch,
        stops: Vec<StopReservation>,
    },
}

/// Says that a node was told that it may stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StopReservation {
    pub node: NodeId,
    /// The start of the node that is meant. A later one is not about to stop.
    pub boot: steadfast_codec::types::BootNumber,
    pub at: LogTime,
}

steadfast_codec::layout!(struct StopReservation { node, boot, at });

/// A value of `notify-keyspace-events`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedNotifyFlags {
    /// At least the wall clock's milliseconds at which the setting was made. 0: it was never made.
    pub version: u64,
    pub letters: String,
}

layout!(struct RecordedNotifyFlags { version, letters });

impl MetaCommand {
    /// Returns the command which records that the flush scheduled for `time` has run in `slots`.
    pub fn ending_flush(time: LogTime, slots: &SlotSet) -> Self {
        if slots.is_all() { Self::EndFlush(time) } else { Self::EndFlushIn { time, slots: slots.clone() } }
    }

    /// Whether the command changes what a restore or a replicator replaces.
    pub fn is_setting(&self) -> bool {
        matches!(
            self,
            Self::Users(_)
                | Self::Libraries(_)
                | Self::Namespaces(_)
                | Self::SetEvictionPolicy(_)
                | Self::SetNotifyFlags(_)
        )
    }

    pub fn as_seal(&self) -> Option<Seal> {
        if let Self::Seal(seal) | Self::AlignedSeal { seal, .. } = self { Some(*seal) } else { None }
    }
}

/// Names the state of all shards at one instant of a change stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    pub id: u64,
    /// The last mark that the stream's reader has stored.
    pub previous: Option<u64>,
}

/// What a replicator has last reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FollowProgress {
    /// The source, as the operator knows it.
    pub source: String,
    /// The time up to which the cluster has all of the source's changes. `None`: it has no whole copy.
    pub as_of: Option<LogTime>,
}

/// The last command of a shard that is split or merged. Nothing changes the shard's state after it, not even time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal {
    pub operation: MembershipOperationId,
    /// The version of the slot map that gave the shard's slots to its children.
    pub epoch: SlotMapEpoch,
}

/// Keeps all writes but those of one restore, or of a replicator, out of a shard. Shard 0 sets the cordon, and the
/// others copy it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RestoreCordon {
    /// Counts the cordon's changes, so of two changes made from the same cordon only one is applied. The writes of the
    /// restore that holds the cordon name this number as their *attempt*.
    pub number: u64,
    /// `None`: the cordon is down.
    pub holder: Option<CordonHolder>,
}

/// Who has raised a [`RestoreCordon`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CordonHolder {
    /// A restore, with the odd number that its process has drawn.
    Restore(u64),
    /// A restore by release 0.3's command, whose requests named no attempt. Only old data has it.
    UnnamedRestore,
    /// `steadfast restore --abandon`, until it has lowered the cordon.
    Abandonment,
    /// The cluster follows another store.
    Replicator,
}

impl CordonHolder {
    /// Returns the holder for a restore that has drawn any number.
    pub fn of_restore(drawn: u64) -> Self {
        Self::from_number(drawn | 1)
    }

    /// Logs and snapshots store a holder as one number.
    pub(crate) fn from_number(number: u64) -> Self {
        match number {
            0 => Self::UnnamedRestore,
            2 => Self::Replicator,
            u64::MAX => Self::Abandonment,
            drawn => Self::Restore(drawn),
        }
    }

    pub(crate) fn number(self) -> u64 {
        match self {
            Self::UnnamedRestore => 0,
            Self::Replicator => 2,
            Self::Abandonment => u64::MAX,
            Self::Restore(drawn) => drawn,
        }
    }
}

/// Why the cordon that guards the restore of a backup refuses a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreRefusal {
    #[error(
        "the cluster serves no keys until its restore has ended; if that was interrupted, repeat `steadfast restore \
         FILE`, or give it up with `steadfast restore --abandon`"
    )]
    InProgress,
    #[error("another restore has taken this one's place, or it was abandoned")]
    Superseded,
    #[error(
        "the cluster takes no writes while it follows another store, and serves only stale reads; use that store, \
         which `steadfast cluster status` names"
    )]
    Following,
}

impl From<RestoreRefusal> for Failure {
    fn from(refusal: RestoreRefusal) -> Self {
        // Clients know these codes from Redis's start and its replicas.
        let code = if refusal == RestoreRefusal::Following { "READONLY" } else { "LOADING" };
        Self::parse(&format!("{code} {refusal}"))
    }
}

impl RestoreCordon {
    #[must_use]
    pub fn next(self, holder: Option<CordonHolder>) -> Self {
        Self { number: self.number + 1, holder }
    }

    pub fn is_up(self) -> bool {
        self.holder.is_some()
    }

    pub fn is_following(self) -> bool {
        self.holder == Some(CordonHolder::Replicator)
    }

    pub fn is_restoring(self) -> bool {
        self.is_up() && !self.is_following()
    }

    /// Admits or refuses a write by this `attempt` of a restore or, for `None`, by a client.
    pub fn admit(self, attempt: Option<u64>) -> Result<(), RestoreRefusal> {
        match attempt {
            _ if attempt == self.holder.map(|_| self.number) => Ok(()),
            Some(_) => Err(RestoreRefusal::Superseded),
            None if self.is_following() => Err(RestoreRefusal::Following),
            None => Err(RestoreRefusal::InProgress),
        }
    }
}

/// The backup that was last restored into a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreRecord {
    /// The checksum of the backup file.
    pub backup: u64,
    pub is_complete: bool,
}

/// The node that Sentinel clients are sent to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SentinelMaster {
    /// Counts the masters so far.
    pub epoch: u64,
    pub node: NodeId,
}

/// The first map of a cluster's nodes and shards. It lists their placement, rather than how to compute it: an entry
/// must mean the same in every release (decision 2).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialClusterMap {
    pub cluster: ClusterId,
    /// Its nodes, by ascending id.
    pub nodes: Vec<(NodeId, NodeAddresses)>,
    /// Its shards, the meta shard included, by ascending id.
    pub shards: Vec<ShardRecord>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardRecord {
    pub group: GroupId,
    pub phase: GroupCreationPhase,
    /// The group's replicas, in order of leader preference: the first that can lead should.
    pub replicas: Vec<ReplicaId>,
    /// The slots that the shard owns. None: the meta shard.
    pub slots: Vec<RangeInclusive<Slot>>,
    /// The version of the slot map under which it owns them.
    pub epoch: SlotMapEpoch,
}

impl ShardRecord {
    /// The version of the slot map under which the shards of a new cluster own their slots.
    pub const FIRST_EPOCH: SlotMapEpoch = SlotMapEpoch(1);

    pub fn id(&self) -> ShardId {
        self.group.shard
    }

    pub fn slot_count(&self) -> u64 {
        self.slots.iter().map(Slot::count_in).sum()
    }

    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.iter().any(|range| range.contains(&slot))
    }

    pub fn shares_slots_with(&self, other: &Self) -> bool {
        let begins_in = |one: &Self, other: &Self| one.slots.iter().any(|range| other.owns(*range.start()));
        begins_in(self, other) || begins_in(other, self)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GroupCreationPhase {
    /// The shard's group may or may not exist yet; it has not been seen to own its slots.
    Creating,
    /// The shard's group exists and owns its slots.
    Active,
}
