//! Splits and merges in the cluster map (decision 46). Each replaces its *parents* by *children* on the same nodes.
//!
//! ```text
//!   drafting ----------> decided ----------------------> retired
//!   may be cancelled     the children have the slots,    the parents are erased; the record
//!                        and the parents are sealed      stays, as the shards' lineage
//! ```
//!
//! # Invariants
//!
//! 1. A shard's slots never change, and its id is given out once.
//! 2. A shard is in at most one reshard that is not retired, and meanwhile its replicas stay where they are.
//! 3. A reshard that is decided is never cancelled.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use steadfast_codec::types::{GroupId, LogTime, MembershipOperationId, NodeId, ShardId, Slot, SlotMapEpoch};
use steadfast_codec::{CollectMap, limits};

use super::ClusterMap;
use crate::entry::membership::{MembershipRequest, ReshardPhase};
use crate::entry::meta::{GroupCreationPhase, Seal, ShardRecord};

/// How many retired reshards the map remembers. A watch that is further behind has a gap. Replicas must agree on it.
const RETIRED_KEPT_MAX: usize = 256;

/// A split or a merge.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reshard {
    pub operation: MembershipOperationId,
    pub phase: ReshardPhase,
    /// When it entered its phase.
    pub since: LogTime,
    /// By ascending slots, as are the children.
    pub parents: Vec<ShardRecord>,
    pub children: Vec<ShardRecord>,
}

impl Reshard {
    /// Returns what ends the parents, once that is decided.
    pub fn seal(&self) -> Option<Seal> {
        let epoch = self.children.first().filter(|_| self.phase != ReshardPhase::Drafting)?.epoch;
        Some(Seal { operation: self.operation, epoch })
    }

    pub fn parent(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.parents.iter().find(|record| record.id() == shard)
    }

    pub fn child(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.children.iter().find(|record| record.id() == shard)
    }

    fn record(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.parent(shard).or_else(|| self.child(shard))
    }
}

impl ClusterMap {
    /// Whether the cluster splits and merges its shards by itself.
    pub fn has_auto_shards(&self) -> bool {
        self.has_auto_shards
    }

    /// Returns the splits and merges that are under way or remembered, by their operations.
    pub fn reshards(&self) -> &BTreeMap<MembershipOperationId, Reshard> {
        &self.reshards
    }

    pub fn unfinished_reshards(&self) -> impl Iterator<Item = &Reshard> {
        self.reshards.values().filter(|it| it.phase != ReshardPhase::Retired)
    }

    /// Returns the split or merge under way of which `shard` is a parent or a child.
    pub fn unfinished_reshard_of(&self, shard: ShardId) -> Option<&Reshard> {
        self.unfinished_reshards().find(|it| it.record(shard).is_some())
    }

    /// Returns the split or merge that has taken the slots of `shard`.
    pub fn reshard_that_ended(&self, shard: ShardId) -> Option<&Reshard> {
        self.reshards.values().find(|it| it.phase != ReshardPhase::Drafting && it.parent(shard).is_some())
    }

    /// Returns the record of a shard that has replicas: one that owns slots, or a parent or child of a reshard under way.
    pub fn running_shard(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.shards.get(&shard).or_else(|| self.unfinished_reshard_of(shard)?.record(shard))
    }

    /// Returns the records for which [`Self::running_shard`] holds.
    pub fn running_shards(&self) -> impl Iterator<Item = &ShardRecord> {
        let without_slots = self.unfinished_reshards().flat_map(|it| match it.phase {
            ReshardPhase::Drafting => &it.children,
            ReshardPhase::Decided | ReshardPhase::Retired => &it.parents,
        });
        self.shards.values().chain(without_slots)
    }

    /// Returns the record of a shard that owns slots, or did so not too many reshards ago.
    pub fn present_or_past_shard(&self, shard: ShardId) -> Option<&ShardRecord> {
        self.shards.get(&shard).or_else(|| self.reshard_that_ended(shard)?.parent(shard))
    }

    /// Whether a shard has been split or merged, or was to be the child of a reshard that was cancelled.
    pub fn is_past_shard(&self, shard: ShardId) -> bool {
        let is_to_come = || self.unfinished_reshards().any(|it| it.child(shard).is_some());
        shard <= self.last_shard && !self.shards.contains_key(&shard) && !is_to_come()
    }

    /// Whether the shard is past, and is known to be sealed.
    pub fn is_retired_shard(&self, shard: ShardId) -> bool {
        self.is_past_shard(shard)
            && self.unfinished_reshard_of(shard).is_none_or(|it| it.phase == ReshardPhase::Retired)
    }

    /// Returns the ids of the data shards, ascending: those of today, and then those before each reshard, latest first.
    pub fn shard_lists(&self) -> impl Iterator<Item = BTreeSet<ShardId>> + use<> {
        let mut decided: Vec<_> =
            self.reshards.values().filter_map(|it| Some((it.seal()?.epoch, it.operation))).collect();
        decided.sort_unstable();
        let (reshards, today) =
            (Arc::clone(&self.reshards), self.shards.keys().copied().filter(|it| *it != ShardId::META));
        std::iter::successors(Some(today.collect()), move |later: &BTreeSet<_>| {
            let undone = &reshards[&decided.pop()?.1];
            let others = later.iter().copied().filter(|shard| undone.child(*shard).is_none());
            Some(others.chain(undone.parents.iter().map(ShardRecord::id)).collect())
        })
    }

    /// Returns the version of the slot map, which grows whenever slots change their shard.
    pub fn slot_map_epoch(&self) -> SlotMapEpoch {
        self.shards.values().map(|record| record.epoch).max().unwrap_or_default()
    }

    /// Returns the running operation that splits or merges `shard`, or is about to.
    pub fn operation_resharding(&self, shard: ShardId) -> Option<MembershipOperationId> {
        let mut running = self.operations.iter().filter(|(_, record)| record.ended.is_none());
        let asked = running.find(|(_, record)| record.request.shards_to_replace().contains(&shard));
        asked.map(|(id, _)| *id).or_else(|| Some(self.unfinished_reshard_of(shard)?.operation))
    }

    /// Returns the slots of the children that `request` asks for. `None`: it is no split or merge that the shards allow.
    pub fn slots_of_children(&self, request: &MembershipRequest) -> Option<Vec<RangeInclusive<Slot>>> {
        let slots = |shard: &ShardId| match &self.shards.get(shard)?.slots[..] {
            [only] => Some((*only.start(), *only.end())),
            _ => None,
        };
        if let MembershipRequest::Split { shard, at } = request {
            let (first, last) = slots(shard).filter(|(first, last)| first < at && at <= last)?;
            let has_room = self.running_shards().count() <= limits::SHARDS_MAX as usize;
            has_room.then_some(vec![first..=Slot::new(at.number() - 1)?, *at..=last])
        } else if let MembershipRequest::Merge { lower, upper } = request {
            let (lower, upper) = (slots(lower)?, slots(upper)?);
            (lower.1.number() + 1 == upper.0.number()).then(|| vec![lower.0..=upper.1])
        } else {
            None
        }
    }

    pub(super) fn is_valid_reshard_request(&self, request: &MembershipRequest) -> bool {
        self.slots_of_children(request).is_some()
            && request.shards_to_replace().iter().all(|shard| self.operation_resharding(*shard).is_none())
    }

    /// Whether the reshard of `operation` may enter `phase`.
    pub(super) fn is_valid_reshard_step(&self, operation: MembershipOperationId, phase: ReshardPhase) -> bool {
        let now = self.reshards.get(&operation).map(|it| it.phase);
        match phase {
            ReshardPhase::Drafting => now.is_none() && self.draft_reshard(operation).is_some(),
            ReshardPhase::Decided => now == Some(ReshardPhase::Drafting),
            ReshardPhase::Retired => now == Some(ReshardPhase::Decided),
        }
    }

    /// Returns the reshard that a running operation asks for, if its parents rest on the same nodes.
    fn draft_reshard(&self, operation: MembershipOperationId) -> Option<Reshard> {
        let request = &self.operations.get(&operation).filter(|it| it.ended.is_none())?.request;
        let slots = self.slots_of_children(request)?;
        let parents: Vec<_> = request.shards_to_replace().iter().map(|shard| self.shards[shard].clone()).collect();
        let nodes = |record: &ShardRecord| record.replicas.iter().map(|it| it.node()).collect::<BTreeSet<NodeId>>();
        let rests = |record: &ShardRecord| {
            record.phase == GroupCreationPhase::Active
                && !self.changes.contains_key(&record.id())
                && nodes(record) == nodes(&parents[0])
        };
        let child = |(slots, id)| ShardRecord {
            group: GroupId::first_attempt(ShardId(id)),
            slots: vec![slots],
            ..parents[0].clone()
        };
        let last = self.shards.keys().copied().fold(self.last_shard, ShardId::max);
        let children = slots.into_iter().zip(last.0 + 1..).map(child).collect();
        let (phase, since) = (ReshardPhase::Drafting, LogTime::default());
        parents.iter().all(rests).then_some(Reshard { operation, phase, since, parents, children })
    }

    pub(super) fn apply_reshard_step(&mut self, operation: MembershipOperationId, phase: ReshardPhase, now: LogTime) {
        let found = self.reshards.get(&operation).cloned().or_else(|| self.draft_reshard(operation));
        let Some(mut reshard) = found else { return };
        (reshard.phase, reshard.since) = (phase, now);
        match phase {
            ReshardPhase::Drafting => {
                self.last_shard = reshard.children.iter().map(ShardRecord::id).fold(self.last_shard, ShardId::max);
            }
            ReshardPhase::Decided => {
                self.shards.retain(|shard, _| reshard.parent(*shard).is_none());
                reshard.children.iter_mut().for_each(|child| child.epoch = self.version);
                self.shards.extend(reshard.children.iter().map(|child| (child.id(), child.clone())));
            }
            ReshardPhase::Retired => {
                self.operations.entry(operation).and_modify(|record| record.ended = Some((now, None)));
            }
        }
        let reshards = Arc::make_mut(&mut self.reshards);
        reshards.insert(operation, reshard);
        // The earliest decision goes first, so that what is left leads to today's shards without a gap.
        let earliest = reshards.values().filter_map(|it| Some((it.seal()?.epoch, it.operation, it.phase))).min();
        let retired_count = reshards.values().filter(|it| it.phase == ReshardPhase::Retired).count();
        if let Some((_, operation, ReshardPhase::Retired)) = earliest.filter(|_| RETIRED_KEPT_MAX < retired_count) {
            reshards.remove(&operation);
        }
    }

    pub(super) fn cancel_reshard(&mut self, operation: MembershipOperationId) {
        if self.reshards.contains_key(&operation) {
            Arc::make_mut(&mut self.reshards).remove(&operation);
        }
    }

    /// Returns the reshards as a recovered cluster has them: each of its shards has a snapshot, so none is under way.
    pub(super) fn finished_reshards(&self) -> BTreeMap<MembershipOperationId, Reshard> {
        let decided = self.reshards.iter().filter(|(_, it)| it.phase != ReshardPhase::Drafting);
        decided.map(|(id, it)| (*id, Reshard { phase: ReshardPhase::Retired, ..it.clone() })).collect_map()
    }
}
