//! What the replicas of a parent and of a child do in a split or merge.

use std::time::Duration;

use steadfast_codec::limits;
use steadfast_raft::node::context::RoutingTable;
use steadfast_raft::replica::Shard;
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::reshards::Reshard;
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, sleep};

use crate::membership::LocalMembershipReconciler;

const SEAL_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// How long a seal waits for a replica that has just started to learn its shard's time, which peers send every second.
const CLOCK_WAIT_MAX: Duration = Duration::from_secs(2);
const SNAPSHOT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl LocalMembershipReconciler {
    /// Sees a new child through to its first snapshot, and seals the shard once it is a parent in turn.
    pub(in crate::membership) async fn take_part_in_reshards(&self, shard: &Shard) {
        tokio::join!(
            self.settle_child(shard),
            self.close_decisions_while_drafting(shard),
            self.seal_when_decided(shard)
        );
    }

    async fn settle_child(&self, shard: &Shard) {
        let id = shard.group().shard;
        let is_child = |table: &RoutingTable| {
            table.cluster_map().unfinished_reshard_of(id).is_some_and(|reshard| reshard.child(id).is_some())
        };
        if !shard.read_applied_state().state.has_parents() || shard.snapshots().has_verified() {
            return;
        }
        // The parents keep the values that the child replaces, so writes must slow down near the memory limit.
        let _view = shard.read_applied_state().state.view_marker();
        let first_parent = self.ctx.with_cluster_map(|map| Some(map.unfinished_reshard_of(id)?.parents[0].group));
        if first_parent.and_then(|group| self.replicas.get_by_group(group)).is_some_and(|it| it.is_leader()) {
            shard.campaign_as_new_child().await;
        }
        while !shard.snapshots().has_verified() {
            // Not before the first commit, for which requests are waiting.
            sleep(SNAPSHOT_RETRY_INTERVAL).await;
            if let Some(request) = shard.request_snapshot() {
                // The shard logs a failure.
                drop(request.saved.await);
            }
        }
        // That checks every replica's draft.
        self.scrubber.ask_for_comparison(shard).await;
        let retired = self.ctx.watch_routing_table().wait_for(|table| !is_child(table)).await.map(drop);
        retired.expect("the node keeps the sending end");
    }

    /// The drafts are not ready while a parent has decisions, which would otherwise stay for seconds.
    async fn close_decisions_while_drafting(&self, shard: &Shard) {
        let mut tables = self.ctx.watch_routing_table();
        while !shard.is_sealed() {
            let draining = tables.wait_for(|table| table.is_draining(shard.group().shard)).await.map(drop);
            draining.expect("the node keeps the sending end");
            if shard.is_leader() {
                self.router.close_all_decisions(shard).await;
            }
            sleep(SEAL_RETRY_INTERVAL).await;
        }
    }

    async fn seal_when_decided(&self, shard: &Shard) {
        let reshard_in = |table: &RoutingTable| table.cluster_map().reshard_that_ended(shard.group().shard).cloned();
        let mut tables = self.ctx.watch_routing_table();
        let decided = tables.wait_for(|table| reshard_in(table).is_some()).await;
        let reshard = decided.ok().and_then(|table| reshard_in(&table)).expect("the node keeps the sending end");
        let mut waiting_since = None;
        while !shard.is_sealed() {
            if shard.is_leader()
                && let waited = waiting_since.get_or_insert_with(Instant::now).elapsed()
                && let Some(seal) = self.seal_command(shard, &reshard, waited < CLOCK_WAIT_MAX)
                && self.router.seal(shard, seal, Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await
            {
                return;
            }
            sleep(SEAL_RETRY_INTERVAL).await;
        }
    }

    /// `None`: the clock of the other parent is not known yet.
    fn seal_command(&self, shard: &Shard, reshard: &Reshard, may_wait: bool) -> Option<MetaCommand> {
        let seal = reshard.seal()?;
        let lag_ms = match reshard.parents.iter().find(|it| it.group != shard.group()) {
            Some(_) if Mutant::MergeKeepsClocks.is_enabled() => Some(0),
            Some(other) => self.replicas.get_by_group(other.group).and_then(|other| shard.clock_lag_ms(&other)),
            None => Some(0),
        };
        Some(MetaCommand::AlignedSeal { seal, clock_lag_ms: if may_wait { lag_ms? } else { lag_ms.unwrap_or(0) } })
    }
}
