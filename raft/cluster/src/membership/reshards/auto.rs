//! The leader of shard 0 begins the splits and merges that the [policy](crate::placement::resharding) asks for.
//!
//! A split for size or room begins at once, and one for load when it has been due for a minute. A merge waits until it has
//! been due for an hour, since a cache that was flushed fills again, and twice as long for each earlier merge of its slots
//! that was undone. It does not wait if an operator has just asked for fewer nodes or for automatic shards.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{LogTime, ShardId};
use steadfast_raft::replica::Shard;
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest};
use steadfast_state::entry::meta::{MetaCommand, ShardRecord};
use steadfast_state::machine::meta::{ClusterMap, MembershipOperationRecord};
use tokio::time::{Instant, sleep};

use crate::membership::LocalMembershipReconciler;
use crate::placement::facts::PlacementFacts;
use crate::placement::policy;
use crate::placement::resharding::{DueReshard, SplitMeasure, due_reshards};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const LOAD_LASTING_TIME: Duration = Duration::from_secs(60);
const MERGE_CALM_TIME: Duration = Duration::from_secs(60 * 60);
/// How long after the end of an operator's request merges still follow at once.
const EAGER_TIME_MS: u64 = 5 * 60 * 1_000;
/// How long a shard is left alone after its split or merge has failed, or was found futile.
const RETRY_PAUSE: Duration = Duration::from_secs(10 * 60);

/// The policy's memory, for one term as leader of shard 0.
pub(in crate::membership) struct AutoSharder<'a> {
    membership: &'a LocalMembershipReconciler,
    meta: &'a Shard,
    /// Since when the split or merge of these shards has been due.
    due_since: Mutex<BTreeMap<Vec<ShardId>, Instant>>,
    /// The shards that are left alone, and until when.
    resting: Mutex<BTreeMap<ShardId, Instant>>,
}

impl<'a> AutoSharder<'a> {
    pub(in crate::membership) fn new(membership: &'a LocalMembershipReconciler, meta: &'a Shard) -> Self {
        Self { membership, meta, due_since: Mutex::default(), resting: Mutex::default() }
    }

    /// Never returns.
    pub(in crate::membership) async fn run(&self) {
        let mut tables = self.membership.ctx.watch_routing_table();
        loop {
            let waited = tables.wait_for(|table| table.cluster_map().has_auto_shards()).await;
            let table = waited.map(|table| Arc::clone(&table)).expect("the node keeps the sending end");
            let map = table.cluster_map();
            let facts = self.membership.monitor.placement_observations();
            if map.pending_changes().is_empty()
                && policy::next_placement_step(map, &facts).decision.is_none()
                && let Some(due) = self.next_reshard(map, &facts)
            {
                self.begin(map, due).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Whether no split or merge is under way or about to begin.
    pub(in crate::membership) fn is_at_rest(&self, map: &ClusterMap, facts: &PlacementFacts) -> bool {
        !map.has_auto_shards()
            || map.shards().keys().all(|shard| map.operation_resharding(*shard).is_none())
                && facts.knows_all_sizes(map)
                && self.next_reshard(map, facts).is_none()
    }

    fn next_reshard(&self, map: &ClusterMap, facts: &PlacementFacts) -> Option<DueReshard> {
        let (due, now) = (due_reshards(map, facts), self.meta.time().estimate()?);
        let (mut due_since, mut resting) = (self.due_since.lock(), self.resting.lock());
        resting.retain(|_, until| Instant::now() < *until);
        // While one is under way, those on the same nodes are not listed.
        if facts.knows_all_sizes(map) && map.shards().keys().all(|shard| map.operation_resharding(*shard).is_none()) {
            due_since.retain(|parents, _| due.iter().any(|it| it.parents() == *parents));
        }
        let rests = |shard: &ShardId| resting.contains_key(shard) || has_failed_lately(map, *shard, now);
        let mut ready = due.into_iter().filter(|it| {
            let due_for = due_since.entry(it.parents()).or_insert_with(Instant::now).elapsed();
            waiting_time(map, it, now) <= due_for && !it.parents().iter().any(rests)
        });
        // All are looked at, so that the time of each is noted.
        let first = ready.next();
        ready.for_each(drop);
        first
    }

    async fn begin(&self, map: &ClusterMap, due: DueReshard) {
        let (request, why) = match due {
            DueReshard::Merge { lower, upper, why } => (MembershipRequest::Merge { lower, upper }, why),
            DueReshard::Cut { shard, at, why } => (MembershipRequest::Split { shard, at }, why),
            DueReshard::Split { shard, by, why } => {
                let record = &map.shards()[&shard];
                let Some(point) = self.membership.find_split_point(record, by).await else { return };
                if let Some(futile) = point.why_futile(record) {
                    tracing::warn!("{why}, but {futile}");
                    self.resting.lock().insert(shard, Instant::now() + RETRY_PAUSE);
                    return;
                }
                (MembershipRequest::Split { shard, at: point.at }, why)
            }
        };
        tracing::info!(?request, why, "the shards change by themselves");
        let requested_by = format!("policy {why}");
        let history_max = limits::OPERATIONS_KEPT_MAX;
        let decision = Box::new(MembershipOperationStep::Begin { request, requested_by, history_max });
        let command = MetaCommand::Decide { at: map.version(), decision };
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        if let Err(error) = self.membership.router.change_map(command, deadline).await {
            tracing::info!(%error, "the cluster map was not updated");
        }
    }
}

/// Returns how long a split or merge must have been due before it begins.
fn waiting_time(map: &ClusterMap, due: &DueReshard, now: LogTime) -> Duration {
    match due {
        DueReshard::Split { by: SplitMeasure::Bytes, .. } | DueReshard::Cut { .. } => Duration::ZERO,
        DueReshard::Split { by: SplitMeasure::Writes, .. } => LOAD_LASTING_TIME,
        DueReshard::Merge { .. } if due.parents().iter().all(|it| is_merge_wanted_now(map, *it, now)) => Duration::ZERO,
        DueReshard::Merge { upper, .. } => MERGE_CALM_TIME * (1 << undone_merges(map, *upper).min(4)),
    }
}

/// Counts the merges around the first slot of `shard` whose children were split again, as far as the map remembers.
fn undone_merges(map: &ClusterMap, shard: ShardId) -> usize {
    let slot = map.shards()[&shard].slots[0].start();
    let merged = map.reshards().values().filter(|it| 1 < it.parents.len()).flat_map(|it| &it.children);
    let is_split = |child: &ShardRecord| map.reshard_that_ended(child.id()).is_some_and(|it| 1 < it.children.len());
    merged.filter(|child| child.slots[0].contains(slot) && is_split(child)).count()
}

fn has_failed_lately(map: &ClusterMap, shard: ShardId, now: LogTime) -> bool {
    let is_recent = |at: LogTime| u128::from(now.0.saturating_sub(at.0)) < RETRY_PAUSE.as_millis();
    map.operations().values().any(|record| {
        record.ended.as_ref().is_some_and(|(at, failed)| failed.is_some() && is_recent(*at))
            && record.request.shards_to_replace().contains(&shard)
    })
}

/// Whether an operator has lately asked for something that merges should follow, and has not split `shard` since.
fn is_merge_wanted_now(map: &ClusterMap, shard: ShardId, now: LogTime) -> bool {
    let invites_merges = |record: &MembershipOperationRecord| {
        matches!(record.request, MembershipRequest::Remove { .. } | MembershipRequest::SetAutoShards { is_on: true })
            && record.ended.as_ref().is_none_or(|(at, _)| now.0 < at.0 + EAGER_TIME_MS)
    };
    let split = map.reshards().values().find(|it| 1 < it.children.len() && it.child(shard).is_some());
    let mut invitations = map.operations().iter().filter(|(_, record)| invites_merges(record));
    invitations.any(|(operation, _)| split.is_none_or(|split| split.operation < *operation))
}
