//! What the replicas of a shard do to match the map: activate a new group, and change its members.
//!
//! # Activation
//!
//! The first listed replica initializes the group, if the newest map still says `creating`. The
//! leader proposes `Own{slots, epoch}` to its group, then `Activate` to the meta shard. Each step
//! is idempotent, and only one replica initializes, always with the same list, so crashes cannot
//! make two groups.
//!
//! # Changing members
//!
//! The leader compares the map with Raft's membership and takes the next step
//! ([`crate::replica::membership`]), so an interrupted change resumes by itself. At the end it
//! reports `Changed{number, made}`, on which the old or the new replicas erase their data. So a
//! report must be final:
//!
//! 1. A leader reads its membership, then the newest map, and steps or reports only in the same
//!    term and on the same membership.
//! 2. "Made" is reported once the new voters alone are committed. Nobody goes back from there, even
//!    if the change is cancelled.
//! 3. "Not made" is reported only for a cancelled change, once the old voters alone are committed.
//!    Every later leader reads the newest map, and sees the cancellation.
//! 4. A quorum confirms the leader after it has read the map, so a deposed leader never reports.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, ReplicaId, Role, ShardId};
use steadfast_state::entry::Command;
use steadfast_state::entry::membership::Decision;
use steadfast_state::entry::meta::{MetaCommand, Phase, ShardRecord};
use steadfast_state::machine::meta::{Meta, NodePhase};
use tokio::time::Instant;

use super::Membership;
use crate::node::api::Route;
use crate::node::context::RoutingTable;
use crate::replica::Shard;
use crate::replica::membership::{EffectiveMembership, Members, Step};
use crate::routing::write::ChangeRequest;

/// Time until a step that had to wait is tried again.
const STEP_INTERVAL: Duration = Duration::from_millis(200);
const ACTIVATION_INTERVAL: Duration = Duration::from_millis(500);

/// Takes activation steps until the map says that the group is active.
pub(super) async fn activate(membership: &Membership, shard: &Shard) {
    let group = shard.group();
    let mut tables = membership.ctx.watch_table();
    loop {
        let table = Arc::clone(&tables.borrow_and_update());
        let Some(record) = creating(&table, group) else { return };
        if let Err(why) = membership.activation_step(shard, record).await {
            tracing::info!(%group, why, "not bootstrapped yet");
        }
        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = shard.leadership_changed() => {}
            () = tokio::time::sleep(ACTIVATION_INTERVAL) => {}
        }
    }
}

fn creating(table: &RoutingTable, group: GroupId) -> Option<&ShardRecord> {
    table.record_of(group).filter(|record| record.phase == Phase::Creating)
}

/// Reconciles a shard's members with the map whenever this replica leads.
pub(super) async fn reconcile(membership: &Membership, shard: &Shard) {
    let mut tables = membership.ctx.watch_table();
    let mut silent_since = None;
    loop {
        drop(tables.borrow_and_update());
        let before = shard.leadership();
        let knew_members = shard.in_force().is_some();
        let settled = membership.reconcile_steps(shard).await;
        let is_settled = match &settled {
            // A leader that does not know its membership yet will in a moment.
            Ok(Step::There) => before.leader != Some(shard.me()) || knew_members,
            Ok(waits) => {
                tracing::debug!(
                    group = %shard.group(),
                    ?waits,
                    "the membership change is still pending"
                );
                false
            }
            Err(why) => {
                tracing::info!(group = %shard.group(), why, "the membership change failed");
                false
            }
        };
        match settled {
            Ok(Step::Silent(replica)) => {
                let since: Instant = *silent_since.get_or_insert_with(Instant::now);
                if limits::NEW_NODE_PATIENCE <= since.elapsed() {
                    membership.take_back(shard, replica).await;
                    silent_since = None;
                }
            }
            Ok(_) | Err(_) => silent_since = None,
        }
        tokio::select! {
            biased;
            changed = tables.changed() => if changed.is_err() { return },
            () = shard.leadership_changed_from(&before) => {}
            () = tokio::time::sleep(STEP_INTERVAL), if !is_settled => {}
        }
    }
}

impl Membership {
    /// Takes the step that falls to this replica, if one does.
    async fn activation_step(&self, shard: &Shard, record: &ShardRecord) -> Result<(), String> {
        let deadline = Instant::now() + limits::BOOTSTRAP_TIMEOUT;
        // Not `leads`, which lags behind the event that woke this task.
        if shard.role() == Role::Leader {
            let (slots, epoch) = (record.slots.clone(), record.epoch);
            let own = Command::Own { slots, epoch };
            let own = ChangeRequest { shard: record.group.shard, command: own };
            self.router
                .serve(&own, Route::Proxy, deadline)
                .await
                .map_err(|error| error.to_string())?;
            let activate = MetaCommand::Activate { group: record.group, epoch };
            let activated = self.router.change_map(activate, deadline).await;
            return activated.map(drop).map_err(|error| error.to_string());
        }
        if record.replicas.first() == Some(&shard.me()) && shard.is_blank() {
            self.router.wait_for_newest_map(deadline).await?;
            if creating(&self.ctx.table(), record.group) == Some(record) {
                return shard.found(&record.replicas).await.map_err(|error| error.to_string());
            }
        }
        Ok(())
    }

    /// Takes all steps that can be taken now. Returns the one that has to wait, or [`Step::There`].
    async fn reconcile_steps(&self, shard: &Shard) -> Result<Step, String> {
        let id = shard.group().shard;
        loop {
            let Some(seen) = shard.in_force() else { return Ok(Step::There) };
            if is_at_rest(self.ctx.table().meta(), id, &seen) {
                return Ok(Step::There);
            }
            let deadline = Instant::now() + limits::BOOTSTRAP_TIMEOUT;
            self.router.wait_for_newest_map(deadline).await?;
            let table = self.ctx.table();
            if table.record_of(shard.group()).is_none() {
                return Ok(Step::There);
            }
            match shard.take_step(&seen, &wanted(table.meta(), id, &seen), deadline).await? {
                Step::Taken => {}
                Step::There => self.report(shard, &seen, table.meta(), deadline).await?,
                waits @ (Step::Waits(_) | Step::Silent(_)) => return Ok(waits),
            }
        }
    }

    /// Cancels a change of members because a new replica does not answer.
    async fn take_back(&self, shard: &Shard, silent: ReplicaId) {
        tracing::warn!(group = %shard.group(), %silent, "the membership change was abandoned");
        let (at, shard) = (self.ctx.table().version(), shard.group().shard);
        let decision = Box::new(Decision::TakeBack { shard });
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        // If another decision came first, this is retried while the silence lasts.
        drop(self.router.change_map(MetaCommand::Decide { at, decision }, deadline).await);
    }

    /// Tells the map what came of a change, if there is one.
    async fn report(
        &self,
        shard: &Shard,
        seen: &EffectiveMembership,
        map: &Meta,
        deadline: Instant,
    ) -> Result<(), String> {
        let id = shard.group().shard;
        let Some(change) = map.changes().get(&id) else { return Ok(()) };
        if !shard.is_settled(seen, deadline).await {
            return Err("no majority has confirmed the membership yet".into());
        }
        let made = seen.voters() == Some(set(&change.replicas));
        assert!(made || change.taken_back, "{id}: nobody goes back who was not told to");
        let report = MetaCommand::Changed { shard: id, number: change.number, made };
        self.router.change_map(report, deadline).await.map_err(|error| error.to_string())?;
        tracing::info!(group = %shard.group(), made, "the membership has changed");
        Ok(())
    }
}

/// Whether the members match the local map. If that is stale, its next version wakes the loop.
fn is_at_rest(map: &Meta, shard: ShardId, seen: &EffectiveMembership) -> bool {
    !map.changes().contains_key(&shard) && seen.is(&wanted(map, shard, seen))
}

/// Returns the members that the map asks for, where those in force are `seen`.
fn wanted(map: &Meta, shard: ShardId, seen: &EffectiveMembership) -> Members {
    let old = map.shards().get(&shard).map(|record| set(&record.replicas)).unwrap_or_default();
    let voters = match map.changes().get(&shard) {
        Some(change) => {
            let new = set(&change.replicas);
            // A completed change stands, even if it was cancelled meanwhile.
            if change.taken_back && seen.voters().as_ref() != Some(&new) { old } else { new }
        }
        None => old,
    };
    let joined = map.nodes().iter().filter(|(_, node)| node.phase != NodePhase::Joining);
    let learners = match shard {
        ShardId::META => joined.map(|(node, _)| ReplicaId::in_meta(*node)).collect(),
        _ => BTreeSet::new(),
    };
    Members { learners: learners.difference(&voters).copied().collect(), voters }
}

fn set(replicas: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    replicas.iter().copied().collect()
}
