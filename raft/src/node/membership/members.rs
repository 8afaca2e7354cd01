//! The leader of each shard sees to it that its members are those that the map asks for.
//!
//! ```text
//!   map   change 17: replicas n1 n2 n4 ----+
//!                                          v
//!   leader   learner n4 ... joint ... uniform --- Changed{17, made} ---> map   replicas n1 n2 n4
//! ```
//!
//! The map says what should be, Raft's own membership what is. Whoever leads compares the two and
//! takes the next step ([`crate::shard::membership`]), so a change goes on wherever it was cut off,
//! and nobody has to remember how far it was.
//!
//! # Why it never ends half done
//!
//! When the map hears that a change was made, the old replicas erase what they have; when it hears
//! that it was not, the new ones do. So what is said must be so for good:
//!
//! 1. A leader reads its membership, then the newest map, and then steps or reports, each only in
//!    the same term and on the same membership.
//! 2. "Made" is said once the new voters are committed, alone. From there nobody goes back, also not
//!    once the change is taken back.
//! 3. "Not made" is said only of a change that was taken back, once the old voters are committed,
//!    alone. From there nobody goes on: each later leader reads the newest map, which says so.
//! 4. Before a report the leader has a majority confirm it, after it has read the map: so a former
//!    leader never reports what was so in its time.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::Inner;
use crate::command::membership::Decision;
use crate::command::meta::MetaCommand;
use crate::limits;
use crate::shard::Shard;
use crate::shard::membership::{EffectiveMembership, Members, Step};
use crate::state::meta::{Meta, NodePhase};
use crate::types::{ReplicaId, ShardId};

/// Time until a step that had to wait is tried again.
const STEP_INTERVAL: Duration = Duration::from_millis(200);

/// Keeps the members of a shard what the map asks for, while this replica leads it.
pub(super) async fn keep(inner: &Inner, shard: &Shard) {
    let mut tables = inner.table.subscribe();
    let mut silent_since = None;
    loop {
        tables.borrow_and_update();
        let before = shard.leadership();
        let knew_members = shard.in_force().is_some();
        let settled = inner.settle(shard).await;
        let is_settled = match &settled {
            // A leader that does not know its membership yet will in a moment.
            Ok(Step::There) => before.leader != Some(shard.me()) || knew_members,
            Ok(waits) => {
                tracing::debug!(group = %shard.group(), ?waits, "the members are not changed yet");
                false
            }
            Err(why) => {
                tracing::info!(group = %shard.group(), why, "the members are not changed");
                false
            }
        };
        match settled {
            Ok(Step::Silent(replica)) => {
                let since: Instant = *silent_since.get_or_insert_with(Instant::now);
                if limits::NEW_NODE_PATIENCE <= since.elapsed() {
                    inner.take_back(shard, replica).await;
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

impl Inner {
    /// Takes all steps that can be taken now. Returns the one that has to wait, or [`Step::There`].
    async fn settle(&self, shard: &Shard) -> Result<Step, String> {
        let id = shard.group().shard;
        loop {
            let Some(seen) = shard.in_force() else { return Ok(Step::There) };
            if is_at_rest(self.table().meta(), id, &seen) {
                return Ok(Step::There);
            }
            let deadline = Instant::now() + limits::BOOTSTRAP_TIMEOUT;
            self.wait_for_newest_map(deadline).await?;
            let table = self.table();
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

    /// Has the change of a shard's members be taken back, for a newcomer does not answer.
    async fn take_back(&self, shard: &Shard, silent: ReplicaId) {
        tracing::warn!(group = %shard.group(), %silent, "the change of members is given up");
        let (at, shard) = (self.table().version(), shard.group().shard);
        let decision = Box::new(Decision::TakeBack { shard });
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        // Should another decision have come first, the silence lasts, and it is tried again.
        drop(self.change_map(MetaCommand::Decide { at, decision }, deadline).await);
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
            return Err("no majority confirms the members yet".into());
        }
        let made = seen.voters() == Some(set(&change.replicas));
        assert!(made || change.taken_back, "{id}: nobody goes back who was not told to");
        let report = MetaCommand::Changed { shard: id, number: change.number, made };
        self.change_map(report, deadline).await.map_err(|error| error.to_string())?;
        tracing::info!(group = %shard.group(), made, "the members have changed");
        Ok(())
    }
}

/// Whether the map, as far as it is known here, asks for nothing else than there is. If it is out of
/// date, its next version will say so.
fn is_at_rest(map: &Meta, shard: ShardId, seen: &EffectiveMembership) -> bool {
    !map.changes().contains_key(&shard) && seen.is(&wanted(map, shard, seen))
}

/// Returns the members that the map asks for, where those in force are `seen`.
fn wanted(map: &Meta, shard: ShardId, seen: &EffectiveMembership) -> Members {
    let old = map.shards().get(&shard).map(|record| set(&record.replicas)).unwrap_or_default();
    let voters = match map.changes().get(&shard) {
        Some(change) => {
            let new = set(&change.replicas);
            // What has come to its end stays, also if it was taken back meanwhile.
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
