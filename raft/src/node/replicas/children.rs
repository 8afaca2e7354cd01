//! How the child of a split or merge gets its first state on this node, and what is left of its parents (decision 46).
//!
//! A child opens from its own snapshot if it has one. Otherwise it is drafted from the parents' replicas here, until
//! those are sealed. Once the parents are retired, it gets a peer's snapshot as any new replica does.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, ShardId};
use steadfast_codec::{layout, limits};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::machine::draft::ChildDraft;
use steadfast_state::machine::meta::reshards::Reshard;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::progress::{self, WorkStep};
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep, timeout};

use super::LocalReplicas;
use crate::replica::Shard;
use crate::replica::content::AppliedReplicaState;
use crate::replica::sealed::SealedReplica;
use crate::replica::snapshots::{ShardSnapshots, first_content_of_child};
use crate::replica::write::headroom::MemoryHeadroom;

pub const CHILD_PROGRESS: PeerCall<(), ChildProgress> =
    PeerCall::new(PeerRequestKind::ChildProgress).timeout(Duration::from_secs(1));

/// How often a draft follows its parents' changes.
const FOLLOW_INTERVAL: Duration = Duration::from_millis(10);
/// A draft is ready once it follows no more keys at a time. Requests wait for as many after the seal.
const READY_CHANGES_MAX: usize = 4_096;
/// The memory that the trees of all children take for each key of their parents.
const DRAFT_BYTES_PER_KEY: u64 = 32;
/// How long a closed replica of a sealed shard is asked for outcomes, and by the watches that were open.
const SEALED_KEPT_TIME: Duration = limits::TIMEOUT_MAX.saturating_mul(2);

/// How far a node has come with the child of a split or merge.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChildProgress {
    #[default]
    NotReady,
    /// A draft would take the process past its memory limit.
    LacksMemory,
    /// The child could serve within milliseconds of its parents' seals.
    Drafted,
    /// The child has a verified snapshot, and so needs its parents no more.
    Saved,
    /// A parent has a direct commit that is not finished. Since 0.5.
    WaitsForOtherShard,
}

layout!(enum ChildProgress, "progress of a child" {
    0 => NotReady,
    1 => LacksMemory,
    2 => Drafted,
    3 => Saved,
    4 => WaitsForOtherShard,
});

/// The children that this node is drafting, and the sealed replicas that it has lately closed.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    drafts: Mutex<BTreeMap<GroupId, ChildProgress>>,
    /// Oldest first, each with the time at which it was closed.
    closed: Mutex<VecDeque<(ShardId, SealedReplica, Instant)>>,
}

/// A child's first state, and the replicas that it was derived from.
pub(super) struct DerivedChild {
    pub(super) content: AppliedReplicaState,
    pub(super) parents: Vec<Shard>,
}

impl LocalReplicas {
    pub fn child_progress(&self, group: GroupId) -> ChildProgress {
        match self.get_by_group(group) {
            Some(child) if child.snapshots().has_verified() => ChildProgress::Saved,
            Some(_) | None => self.lineage.drafts.lock().get(&group).copied().unwrap_or_default(),
        }
    }

    /// Returns what this node has of a sealed shard, whether its replica is still open or not.
    pub fn sealed(&self, shard: ShardId) -> Option<SealedReplica> {
        self.get(shard).and_then(|open| open.as_sealed()).or_else(|| {
            self.lineage.closed.lock().iter().find(|(id, ..)| *id == shard).map(|(_, sealed, _)| sealed.clone())
        })
    }

    pub(super) fn keep_if_sealed(&self, closing: &Shard) {
        let kept = closing.as_sealed().map(|sealed| (closing.group().shard, sealed, Instant::now()));
        if kept.is_some() {
            self.ctx.tasks.add(runtime::spawn(closing.free_in_turn()));
        }
        self.lineage.closed.lock().extend(kept);
    }

    /// Drops the oldest events of sealed shards, as those of their successors need the memory.
    pub(super) fn forget_old_sealed(&self) {
        let mut closed = self.lineage.closed.lock();
        if closed.is_empty() {
            return;
        }
        let serving_bytes: u64 = self.serving().iter().map(Shard::watch_history_bytes).sum();
        let serving_bytes = usize::try_from(serving_bytes).expect("they are in memory");
        let mut left_bytes = limits::HISTORY_BYTES_MAX;
        for (_, sealed, closed_at) in closed.iter_mut().rev() {
            if SEALED_KEPT_TIME <= closed_at.elapsed() {
                sealed.forget_outcomes();
                sealed.history.set_bytes_max(left_bytes.saturating_sub(serving_bytes));
            } else {
                sealed.history.set_bytes_max(left_bytes);
            }
            left_bytes = left_bytes.saturating_sub(sealed.history.memory_bytes());
        }
        // No position leads on from a shard that the map has forgotten.
        let is_forgotten = |shard| self.ctx.with_cluster_map(|map| map.present_or_past_shard(shard).is_none());
        while closed.front().is_some_and(|(shard, ..)| is_forgotten(*shard)) {
            closed.pop_front();
        }
    }

    /// Drafts the child `group` until its parents are sealed here. `None`: it is not the child of a reshard under way,
    /// or has ceased to be.
    pub(super) async fn derive_child(
        &self,
        group: GroupId,
        snapshots: &ShardSnapshots,
    ) -> io::Result<Option<DerivedChild>> {
        let Some((reshard, child)) = self.reshard_of_child(group) else { return Ok(None) };
        let derived = self.follow_parents(&reshard, &child, snapshots).await;
        self.lineage.drafts.lock().remove(&group);
        derived
    }

    fn reshard_of_child(&self, group: GroupId) -> Option<(Reshard, ShardRecord)> {
        self.ctx.with_cluster_map(|map| {
            let reshard = map.unfinished_reshard_of(group.shard)?;
            Some((reshard.clone(), reshard.child(group.shard)?.clone()))
        })
    }

    /// The seals of a merge compare the parents' times, which a replica learns up to a second after it has opened.
    fn knows_clocks_of(&self, parents: &[Shard]) -> bool {
        let [lower, upper] = parents else { return true };
        // An idle leader that has restarted has no time to announce until it is asked for one.
        let times = [lower, upper].map(|it| if it.is_leader() { it.next_stamp() } else { it.time().estimate() });
        !times.contains(&None) || !self.ctx.routing_table().is_draining(lower.group().shard)
    }

    fn waits_for_other_shard(&self, parent: &Shard) -> bool {
        let state = &parent.read_applied_state().state;
        let has_direct_commits = state.direct_parts().next().is_some() || !state.direct_decisions().is_empty();
        has_direct_commits
            && !Mutant::SplitAwaitsLostShard.is_enabled()
            && self.ctx.routing_table().is_draining(parent.group().shard)
    }

    /// Whether the process has the `bytes` that all children's drafts need. Notes that as the child's progress.
    fn may_begin_draft(&self, reshard: &Reshard, child: &ShardRecord, bytes: u64) -> bool {
        let mut drafts = self.lineage.drafts.lock();
        // A sibling that has begun has found the room for both, and its clone would keep the node from making more.
        let has_begun = |it: &ShardRecord| drafts.get(&it.group).is_some_and(|it| *it != ChildProgress::LacksMemory);
        let may_begin = reshard.seal().is_some()
            || reshard.children.iter().any(has_begun)
            || MemoryHeadroom(self.ctx.io.memory).has_room_or_asks(bytes);
        drafts.insert(child.group, if may_begin { ChildProgress::NotReady } else { ChildProgress::LacksMemory });
        may_begin
    }

    async fn follow_parents(
        &self,
        reshard: &Reshard,
        child: &ShardRecord,
        snapshots: &ShardSnapshots,
    ) -> io::Result<Option<DerivedChild>> {
        let thread = self.ctx.io.disk.io_thread_mode();
        let mut draft = ChildDraft::new(reshard.operation, child.slots[0].clone());
        let mut has_begun = false;
        while let Some((reshard, _)) = self.reshard_of_child(child.group) {
            let parents: Option<Vec<_>> = reshard.parents.iter().map(|it| self.get_by_group(it.group)).collect();
            let Some(parents) = parents else {
                sleep(FOLLOW_INTERVAL).await;
                continue;
            };
            let mut states: Vec<_> = parents.iter().map(|parent| parent.read_applied_state().state.clone()).collect();
            if !has_begun && !self.may_begin_draft(&reshard, child, draft_bytes(&parents)) {
                drop(states);
                sleep(FOLLOW_INTERVAL).await;
                continue;
            }
            if let Some(seal) = reshard.seal().filter(|_| Mutant::DeriveBeforeSeal.is_enabled()) {
                states.iter_mut().for_each(|state| state.seal_here(seal));
            }
            let key_count = states.iter().map(ShardStateMachine::key_count).sum();
            let follow =
                move || Ok::<_, io::Error>((draft.follow(states, || progress::advance(1)), draft.first_state(), draft));
            let (changes, first_state);
            // Later passes are not reported as progress: a draft that cannot keep up would make them for ever.
            (changes, first_state, draft) = if has_begun {
                thread.run(follow).await?
            } else {
                let work = snapshots.begin_work();
                work.simulate(WorkStep::Drafting).await;
                work.progress.begin_step(WorkStep::Drafting, key_count);
                work.run(follow).await?
            };
            if let Some(state) = first_state {
                thread.drop_in_background(draft);
                return Ok(Some(DerivedChild { content: first_content_of_child(state, &child.replicas), parents }));
            }
            let is_ready = changes <= READY_CHANGES_MAX && parents.iter().all(Shard::is_leader_or_barely_stale);
            let progress = if parents.iter().any(|parent| self.waits_for_other_shard(parent)) {
                ChildProgress::WaitsForOtherShard
            } else if is_ready && self.knows_clocks_of(&parents) {
                ChildProgress::Drafted
            } else {
                ChildProgress::NotReady
            };
            self.lineage.drafts.lock().insert(child.group, progress);
            has_begun = true;
            if parents
                .iter()
                .all(|it| it.read_applied_state().state.seal().is_some_and(|it| it.operation != reshard.operation))
            {
                // This reshard was cancelled, which the map here has yet to say.
                sleep(FOLLOW_INTERVAL).await;
            } else if changes <= READY_CHANGES_MAX {
                drop(timeout(FOLLOW_INTERVAL, join_all(parents.iter().map(Shard::wait_until_sealed))).await);
            }
        }
        thread.drop_in_background(draft);
        Ok(None)
    }
}

/// Returns the memory that a split or merge takes until its parents are erased.
fn draft_bytes(parents: &[Shard]) -> u64 {
    let of_parent = |parent: &Shard| {
        let is_behind = parents.iter().any(|other| Some(0) < parent.clock_lag_ms(other));
        let state = &parent.read_applied_state().state;
        // A string is copied to move its deadline.
        let copied_bytes = if is_behind { state.keyspace().expiring_bytes() } else { 0 };
        DRAFT_BYTES_PER_KEY * state.key_count() + copied_bytes
    };
    parents.iter().map(of_parent).sum()
}
