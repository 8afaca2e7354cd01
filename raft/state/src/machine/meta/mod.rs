//! The cluster map: nodes, shards and replica placement (decision 17).
//!
//! ```text
//!   Bootstrap --> shard 0   creating         Activate --> shard s   active
//!                 shard 1.. creating         Announce --> node n    its addresses
//!
//!   Begin{add}   --> node joining -- Joined --> active <--drain, undrain--> draining
//!   Begin{remove, replace}                         \---> leaving -- Forget --> gone, its id for ever
//!
//!   Place{shard, nodes} --> the shard has a change in progress - Changed --> new replicas, or the old
//! ```
//!
//! The map is part of the state of shard 0, the *meta* shard; in other shards it holds only namespaces and the cordon.
//! All nodes follow it: it lists the replicas that a node must have and the preferred leaders. It is not authoritative
//! for slot ownership, which each shard records itself, and the map may lag. Nor for voters: it gives the target, which
//! each shard's leader carries out and reports.
//!
//! # Invariants
//!
//! 1. `version` counts the commands that changed anything, and nothing else. 0: the map is empty.
//! 2. Commands are idempotent: a repeated one has no effect.
//! 3. A replica's id is given out once: `counter` of its node has reached it and never decreases.
//!    In the meta shard a node has the same replica from when it joins to when it is forgotten.
//! 4. A node's id is given out once: `last_node` has reached it and never decreases.
//! 5. A shard has at most one membership change in progress (invariant 9 of the design).

use std::collections::BTreeMap;
use std::sync::Arc;

use steadfast_codec::types::{
    ClusterId, GroupId, LogTime, MembershipOperationId, NodeId, ReleaseVersion, ReplicaId, ShardId, Slot, SlotMapEpoch,
};
use steadfast_codec::{CollectMap, SlotSet, limits};

use self::reshards::Reshard;
use crate::entry::access::UserDirectory;
use crate::entry::eviction::EvictionPolicy;
use crate::entry::jobs::{JobKind, JobTable};
use crate::entry::library::FunctionLibraries;
use crate::entry::membership::{MembershipRequest, NodeAddresses, PendingShardReplicaChange};
use crate::entry::meta::{
    FollowProgress, GroupCreationPhase, InitialClusterMap, MetaCommand, RecordedNotifyFlags, RestoreCordon,
    RestoreRecord, RestoreRefusal, SentinelMaster, ShardRecord, StopReservation,
};
use crate::entry::namespace::NamespaceTable;
use crate::entry::node_groups::NodeGroups;
use crate::entry::session::routing_key;
use crate::rules::Rule;

mod bytes;
mod decide;
pub mod reshards;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterMap {
    version: SlotMapEpoch,
    cluster: ClusterId,
    nodes: BTreeMap<NodeId, NodeRecord>,
    /// The highest id that a node was given.
    last_node: NodeId,
    shards: BTreeMap<ShardId, ShardRecord>,
    changes: BTreeMap<ShardId, PendingShardReplicaChange>,
    paused: bool,
    operations: BTreeMap<MembershipOperationId, MembershipOperationRecord>,
    /// The minimum release that all nodes run.
    release: ReleaseVersion,
    eviction: EvictionPolicy,
    users: Arc<UserDirectory>,
    libraries: Arc<FunctionLibraries>,
    namespaces: Arc<NamespaceTable>,
    /// The number of replicas of each data shard. `None`: as many as at bootstrap.
    replica_count: Option<u16>,
    sentinel_master: Option<SentinelMaster>,
    node_groups: Option<Arc<NodeGroups>>,
    notify_flags: RecordedNotifyFlags,
    scheduled_flush: Option<LogTime>,
    flushed_slots: SlotSet,
    last_backup_at: Option<LogTime>,
    jobs: Arc<JobTable>,
    /// The cluster from whose survivors this one was made.
    recovered_from: Option<ClusterId>,
    restore: Option<RestoreRecord>,
    pub(super) restore_cordon: RestoreCordon,
    /// A cordon from before an upgrade keeps serving the readers that it has.
    cordon_refuses_reads: bool,
    /// The latest reservations of stops, some of which may have ended.
    stops: Vec<StopReservation>,
    followed: Option<FollowProgress>,
    has_auto_shards: bool,
    /// The highest id that a reshard has given to a shard. 0: there has been none.
    last_shard: ShardId,
    reshards: Arc<BTreeMap<MembershipOperationId, Reshard>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeRecord {
    pub addresses: NodeAddresses,
    /// The node's zone. Empty: none.
    pub zone: String,
    /// The highest counter that a replica on this node was given.
    pub counter: u32,
    pub phase: NodePhase,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NodePhase {
    /// The node was added, and has not been seen in the cluster yet.
    Joining,
    /// The node has replicas, and gets its share of new ones.
    #[default]
    Active,
    /// The node leads nothing and gets no more replicas.
    Draining,
    /// The node's replicas are moving away; then the node is removed.
    Leaving { replacement: Option<NodeId> },
}

/// An operator's request to change the cluster's membership, and its progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipOperationRecord {
    pub request: MembershipRequest,
    /// The node concerned (for a new one, its new id). `None`: all nodes.
    pub node: Option<NodeId>,
    /// Who requested the operation and why: free text from the operator.
    pub requested_by: String,
    pub started_at: LogTime,
    /// When the operation ended, and why it failed if it did.
    pub ended: Option<(LogTime, Option<String>)>,
    /// Membership changes made while the operation ran.
    pub changes_made: u32,
}

impl ClusterMap {
    /// Returns the number of changes to the cluster map so far. 0: the cluster is not bootstrapped yet.
    pub fn version(&self) -> SlotMapEpoch {
        self.version
    }

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    pub fn nodes(&self) -> &BTreeMap<NodeId, NodeRecord> {
        &self.nodes
    }

    /// Returns the release whose features may be used. No connected node runs one below the previous release, and
    /// requests wait until the map [has recorded that](Self::has_supported_release).
    pub fn release(&self) -> ReleaseVersion {
        self.release.max(ReleaseVersion::PREVIOUS)
    }

    /// Returns the latest release that the log of shard 0 has named.
    pub fn recorded_release(&self) -> ReleaseVersion {
        self.release
    }

    /// Whether the map has recorded a release by whose rules this build can write. That of a new cluster has yet to, and
    /// so has one that an old release has left.
    #[inline]
    pub fn has_supported_release(&self) -> bool {
        ReleaseVersion::PREVIOUS <= self.release
    }

    pub fn stops(&self) -> &[StopReservation] {
        &self.stops
    }

    pub fn eviction_policy(&self) -> EvictionPolicy {
        self.eviction
    }

    pub fn notify_flags(&self) -> &RecordedNotifyFlags {
        &self.notify_flags
    }

    pub fn users(&self) -> &Arc<UserDirectory> {
        &self.users
    }

    pub fn libraries(&self) -> &Arc<FunctionLibraries> {
        &self.libraries
    }

    pub fn namespaces(&self) -> &Arc<NamespaceTable> {
        &self.namespaces
    }

    /// Returns how many replicas each data shard should have, once there are enough nodes.
    pub fn replica_count(&self) -> usize {
        let data_shards = self.shards.values().filter(|record| record.group.shard != ShardId::META);
        let at_bootstrap = || data_shards.map(|it| it.replicas.len()).fold(limits::REPLICAS_MIN as usize, usize::max);
        self.replica_count.map_or_else(at_bootstrap, usize::from)
    }

    /// Returns when database 0 is to be emptied. `None` while the restore of a backup blocks other writes: the flush
    /// would be refused while requests wait for it.
    pub fn scheduled_flush(&self) -> Option<LogTime> {
        self.scheduled_flush.filter(|_| !self.restore_cordon.is_up())
    }

    /// Returns the slots in which the scheduled flush has run already, because it could not reach all shards.
    pub fn flushed_slots(&self) -> &SlotSet {
        &self.flushed_slots
    }

    /// Whether a flush is scheduled for `time`, and has run in none of `slots`.
    pub fn awaits_flush_of(&self, time: LogTime, slots: &SlotSet) -> bool {
        self.scheduled_flush() == Some(time) && self.flushed_slots.within(slots.ranges()).is_empty()
    }

    /// Whether the scheduled flush has run in some slots, and has yet to run in the others.
    pub fn is_partly_flushed(&self) -> bool {
        self.scheduled_flush().is_some() && !self.flushed_slots.is_empty()
    }

    pub fn sentinel_master(&self) -> Option<SentinelMaster> {
        self.sentinel_master
    }

    /// Returns the groups that Redis Cluster clients see. `None`: some node runs 0.5, or none has opened their port.
    pub fn node_groups(&self) -> Option<&Arc<NodeGroups>> {
        self.node_groups.as_ref()
    }

    /// Returns the instant of the latest backup that was stored.
    pub fn last_backup_at(&self) -> Option<LogTime> {
        self.last_backup_at
    }

    pub fn jobs(&self) -> &JobTable {
        &self.jobs
    }

    pub fn recovered_from(&self) -> Option<ClusterId> {
        self.recovered_from
    }

    pub fn restore(&self) -> Option<RestoreRecord> {
        self.restore
    }

    pub fn restore_cordon(&self) -> RestoreCordon {
        self.restore_cordon
    }

    /// Admits or refuses a client's read. Keys that a restore has yet to bring would be missing, and a copy is behind.
    #[inline]
    pub fn admit_read(&self, accepts_stale: bool) -> Result<(), RestoreRefusal> {
        let is_served = !self.cordon_refuses_reads || accepts_stale && self.restore_cordon.is_following();
        if is_served { Ok(()) } else { self.restore_cordon.admit(None) }
    }

    /// Returns all shards in the order of a backup: shard 0, the shard with the sessions, and then the others.
    pub fn shards_in_backup_order(&self) -> Vec<ShardId> {
        let sessions_slot = Slot::for_key_bytes(routing_key().as_bytes());
        let has_sessions = |shard: &ShardId| self.shards()[shard].slots.iter().any(|it| it.contains(&sessions_slot));
        let mut shards: Vec<_> = self.shards().keys().copied().collect();
        shards.sort_by_key(|shard| (*shard != ShardId::META, !has_sessions(shard)));
        shards
    }

    /// Whether a restore of a backup has begun, and has neither ended nor been abandoned. In release 0.3 a restore does
    /// not block other writes.
    pub fn has_unfinished_restore(&self) -> bool {
        self.restore_cordon.is_restoring() || self.restore.is_some_and(|record| !record.is_complete)
    }

    /// Returns what the replicator has last reported, if the cluster follows another store.
    pub fn followed(&self) -> Option<&FollowProgress> {
        self.followed.as_ref()
    }

    /// Returns the map of a new cluster with the same shards and settings, all of them on `node`.
    pub(super) fn for_sole_survivor(&self, cluster: ClusterId, node: NodeId) -> Option<Self> {
        let record = NodeRecord { phase: NodePhase::Active, ..self.nodes.get(&node)?.clone() };
        let mut shards = self.shards.clone();
        for (shard, placed) in &mut shards {
            let is_meta = *shard == ShardId::META;
            placed.replicas =
                vec![if is_meta { ReplicaId::in_meta_shard(node) } else { ReplicaId::new(node, record.counter) }];
        }
        Some(Self {
            cluster,
            nodes: [(node, record)].into(),
            shards,
            changes: BTreeMap::new(),
            paused: false,
            node_groups: None,
            recovered_from: (Rule::ExtendedClusterMap.holds_in(self.release)).then_some(self.cluster),
            operations: BTreeMap::new(),
            replica_count: u16::try_from(self.replica_count()).ok(),
            reshards: self.finished_reshards().into(),
            ..self.clone()
        })
    }

    /// Returns what a data shard has of the map when it begins as the child of shards with these maps.
    pub(super) fn of_child<'a>(parents: impl Iterator<Item = &'a Self>, namespaces: Arc<NamespaceTable>) -> Self {
        let cordon = parents.map(|it| it.restore_cordon).max_by_key(|cordon| cordon.number);
        Self { namespaces, restore_cordon: cordon.unwrap_or_default(), ..Self::default() }
    }

    pub fn last_node_id(&self) -> NodeId {
        self.last_node
    }

    /// Whether a node was on the map and was removed.
    pub fn has_left(&self, node: NodeId) -> bool {
        node <= self.last_node && !self.nodes.contains_key(&node)
    }

    /// Returns the shards that own slots, and the meta shard.
    pub fn shards(&self) -> &BTreeMap<ShardId, ShardRecord> {
        &self.shards
    }

    pub fn pending_changes(&self) -> &BTreeMap<ShardId, PendingShardReplicaChange> {
        &self.changes
    }

    pub fn is_paused(&self) -> bool {
        self.paused
    }

    pub fn operations(&self) -> &BTreeMap<MembershipOperationId, MembershipOperationRecord> {
        &self.operations
    }

    /// Returns the replicas of `shard` in the map: current ones (staying or leaving), then incoming ones.
    /// In the meta shard every node that has joined has one.
    pub fn current_and_pending_replicas(&self, shard: ShardId) -> Vec<ReplicaId> {
        let old = self.running_shard(shard).map(|record| &record.replicas[..]).unwrap_or_default();
        let new = self.changes.get(&shard).map(|change| &change.replicas[..]).unwrap_or_default();
        let mut replicas = old.to_vec();
        replicas.extend(new.iter().filter(|replica| !old.contains(replica)));
        if shard == ShardId::META {
            let joined = self.nodes.iter().filter(|(_, node)| node.phase != NodePhase::Joining);
            let all = joined.map(|(node, _)| ReplicaId::in_meta_shard(*node));
            replicas.extend(all.filter(|it| !old.contains(it) && !new.contains(it)));
        }
        replicas
    }

    /// Returns the map after `command`, for planning.
    pub fn preview(&self, command: &MetaCommand) -> Option<Self> {
        self.is_changed_by(command).then(|| {
            let mut after = self.clone();
            after.apply(command, LogTime::default());
            after
        })
    }

    /// Whether `command` would change anything.
    pub(super) fn is_changed_by(&self, command: &MetaCommand) -> bool {
        match command {
            MetaCommand::Bootstrap(_) | MetaCommand::BootstrapWithAutoShards(_) => self.version == SlotMapEpoch(0),
            MetaCommand::Activate { group, epoch } => self.is_creating(*group, *epoch),
            MetaCommand::Announce { node, addresses } => {
                self.nodes.get(node).is_some_and(|record| record.addresses != *addresses)
            }
            MetaCommand::SetZone { node, zone } => self.nodes.get(node).is_some_and(|record| record.zone != *zone),
            MetaCommand::Joined { node } => {
                self.nodes.get(node).is_some_and(|record| record.phase == NodePhase::Joining)
            }
            MetaCommand::MembershipChanged { shard, number, completed: _ } => {
                self.changes.get(shard).is_some_and(|change| change.number == *number)
            }
            MetaCommand::Release(release) => self.release < *release,
            MetaCommand::SetEvictionPolicy(policy) => self.eviction != *policy,
            MetaCommand::ScheduleFlush(time) => self.scheduled_flush != Some(*time),
            MetaCommand::EndFlush(time) => self.scheduled_flush == Some(*time),
            MetaCommand::EndFlushIn { time, slots } => {
                self.scheduled_flush == Some(*time) && !self.flushed_slots.covers(slots.ranges())
            }
            MetaCommand::SetSentinelMaster(master) => master.epoch == self.sentinel_master.map_or(0, |it| it.epoch) + 1,
            MetaCommand::SetNodeGroups(new) => new.version == self.node_groups.as_ref().map_or(0, |it| it.version) + 1,
            MetaCommand::SetNotifyFlags(flags) => self.notify_flags.version < flags.version,
            MetaCommand::Users(users) => users.version == self.users.version + 1,
            MetaCommand::Libraries(libraries) => libraries.version == self.libraries.version + 1,
            MetaCommand::Namespaces(namespaces) => self.namespaces.version < namespaces.version,
            MetaCommand::QuotaShares(shares) => self.namespaces.version == shares.version,
            MetaCommand::Decide { at, decision } => *at == self.version && self.is_valid_decision(decision),
            MetaCommand::BackupStored(taken_at) => self.last_backup_at < Some(*taken_at),
            MetaCommand::JobReported(report) => self.jobs.is_changed_by(report),
            MetaCommand::ReserveStops { at, .. } => *at == self.version,
            MetaCommand::RetireJob(id) => self.jobs.by_id().contains_key(id),
            MetaCommand::Restore(record) => self.restore != Some(*record),
            MetaCommand::RestoreCordon(cordon) => self.restore_cordon.number < cordon.number,
            MetaCommand::Followed(it) => self.restore_cordon.is_following() && self.followed.as_ref() != Some(it),
            MetaCommand::RaiseRevision(_)
            | MetaCommand::CompareStates
            | MetaCommand::Mark(_)
            | MetaCommand::IncrementalMark(_)
            | MetaCommand::ByRestore { .. }
            | MetaCommand::AlignedSeal { .. }
            | MetaCommand::Seal(_) => false,
        }
    }

    fn is_creating(&self, group: GroupId, epoch: SlotMapEpoch) -> bool {
        self.shards.get(&group.shard).is_some_and(|record| {
            record.group == group && record.epoch == epoch && record.phase == GroupCreationPhase::Creating
        })
    }

    /// Applies a change that [`ClusterMap::is_changed_by`] accepted, at the shard's time `now`.
    pub(super) fn apply(&mut self, command: &MetaCommand, now: LogTime) {
        self.version.0 += 1;
        let scheduled_flush = self.scheduled_flush;
        match command {
            MetaCommand::Bootstrap(first) => self.bootstrap(first),
            MetaCommand::BootstrapWithAutoShards(first) => {
                self.bootstrap(first);
                self.has_auto_shards = true;
            }
            MetaCommand::Activate { group, .. } => {
                if let Some(record) = self.shards.get_mut(&group.shard) {
                    record.phase = GroupCreationPhase::Active;
                }
            }
            MetaCommand::Announce { node, addresses } => {
                if let Some(record) = self.nodes.get_mut(node) {
                    record.addresses = addresses.clone();
                }
            }
            MetaCommand::SetZone { node, zone } => {
                if let Some(record) = self.nodes.get_mut(node) {
                    record.zone.clone_from(zone);
                }
            }
            MetaCommand::Joined { node } => self.set_phase(*node, NodePhase::Active),
            MetaCommand::MembershipChanged { shard, completed, .. } => self.end_membership_change(*shard, *completed),
            MetaCommand::Release(release) => self.release = *release,
            MetaCommand::SetEvictionPolicy(policy) => self.eviction = *policy,
            MetaCommand::ScheduleFlush(time) => self.scheduled_flush = Some(*time),
            MetaCommand::EndFlush(_) => self.scheduled_flush = None,
            MetaCommand::EndFlushIn { slots, .. } => {
                self.flushed_slots = self.flushed_slots.ranges().iter().chain(slots.ranges()).cloned().collect();
                self.scheduled_flush = scheduled_flush.filter(|_| !self.flushed_slots.is_all());
            }
            MetaCommand::SetSentinelMaster(master) => self.sentinel_master = Some(*master),
            MetaCommand::SetNodeGroups(groups) => self.node_groups = Some(Arc::clone(groups)),
            MetaCommand::SetNotifyFlags(flags) => self.notify_flags.clone_from(flags),
            MetaCommand::Users(users) => self.users = Arc::clone(users),
            MetaCommand::Libraries(libraries) => self.libraries = Arc::clone(libraries),
            MetaCommand::Namespaces(namespaces) | MetaCommand::QuotaShares(namespaces) => {
                self.namespaces = Arc::clone(namespaces)
            }
            MetaCommand::Decide { decision, .. } => self.apply_decision(decision, now),
            MetaCommand::BackupStored(taken_at) => self.last_backup_at = Some(*taken_at),
            MetaCommand::JobReported(report) => {
                Arc::make_mut(&mut self.jobs).record(report, self.version.0);
                let stored_at = (report.job.kind != JobKind::Standby).then_some(report.protects_until);
                self.last_backup_at = self.last_backup_at.max(stored_at);
            }
            MetaCommand::ReserveStops { stops, .. } => self.stops.clone_from(stops),
            MetaCommand::RetireJob(id) => Arc::make_mut(&mut self.jobs).retire(*id),
            MetaCommand::Restore(record) if record.is_complete => self.restore = Some(*record),
            // The cluster was empty, and a flush was not meant for the backup's keys.
            MetaCommand::Restore(record) => (self.restore, self.scheduled_flush) = (Some(*record), None),
            MetaCommand::RestoreCordon(cordon) => {
                self.scheduled_flush.take_if(|_| cordon.is_following());
                (self.restore_cordon, self.followed) = (*cordon, None);
                self.cordon_refuses_reads = cordon.is_up() && Rule::CordonRefusesReads.holds_in(self.release);
            }
            MetaCommand::Followed(progress) => self.followed = Some(progress.clone()),
            MetaCommand::RaiseRevision(_)
            | MetaCommand::CompareStates
            | MetaCommand::Mark(_)
            | MetaCommand::IncrementalMark(_)
            | MetaCommand::ByRestore { .. }
            | MetaCommand::AlignedSeal { .. }
            | MetaCommand::Seal(_) => {}
        }
        if self.scheduled_flush != scheduled_flush {
            self.flushed_slots = SlotSet::default();
        }
    }

    fn bootstrap(&mut self, first: &InitialClusterMap) {
        self.cluster = first.cluster;
        let record = |addresses: &NodeAddresses| NodeRecord {
            addresses: addresses.clone(),
            zone: String::new(),
            counter: 1,
            phase: NodePhase::Active,
        };
        self.nodes = first.nodes.iter().map(|(node, it)| (*node, record(it))).collect_map();
        self.last_node = self.nodes.keys().copied().max().unwrap_or_default();
        self.shards = first.shards.iter().map(|it| (it.group.shard, it.clone())).collect_map();
    }

    fn set_phase(&mut self, node: NodeId, phase: NodePhase) {
        if let Some(record) = self.nodes.get_mut(&node) {
            record.phase = phase;
        }
    }
}
