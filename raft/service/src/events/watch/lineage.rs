//! How readers of events follow splits and merges: they read all parents to their seals, and then the children from
//! their first entries. So the events of a slot stay in order.

use std::collections::BTreeSet;

use futures_util::StreamExt;
use futures_util::future::try_join_all;
use futures_util::stream::FuturesUnordered;
use steadfast_codec::CollectMap;
use steadfast_codec::types::{ShardId, Slot};
use steadfast_raft::node::api::RequestRefusal;
use steadfast_raft::node::elapsed_ms;
use steadfast_raft::replica::history::WatchEventCursor;
use steadfast_raft::replica::snapshots::CHILD_START;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::ClusterMap;
use steadfast_state::machine::meta::reshards::Reshard;
use steadfast_sys::mutant::Mutant;
use tokio::time::{Instant, timeout_at};

use super::ChangeFeed;
use super::position::Cursors;
use super::remote::HistoryRequest;

/// The cursor before all events of a split's or merge's child.
pub(super) fn first_cursor_of_child() -> WatchEventCursor {
    WatchEventCursor::after_applied(Some(CHILD_START))
}

/// Returns the reshard that has ended `shard`, once all its parents are read to their seals.
pub(super) fn drained_reshard(
    map: &ClusterMap,
    shard: ShardId,
    is_drained: impl Fn(ShardId) -> bool,
) -> Option<&Reshard> {
    let reshard = map.reshard_that_ended(shard).filter(|_| !Mutant::WatchKeepsItsShards.is_enabled())?;
    let are_drained = reshard.parents.iter().all(|parent| is_drained(parent.id()));
    (are_drained || Mutant::WatchDrainsOneParent.is_enabled() || Mutant::WatchFollowsMap.is_enabled())
        .then_some(reshard)
}

/// Whether a reader can go on from `position`, where today's shards end at `heads`: its shards have all slots between
/// them, and it is not in the future, which would skip events.
pub(super) fn leads_to(map: &ClusterMap, position: &Cursors, heads: &Cursors) -> bool {
    let slots = position.keys().map(|shard| map.present_or_past_shard(*shard).map(ShardRecord::slot_count));
    slots.sum::<Option<u64>>() == Some(Slot::COUNT.into())
        && position.iter().all(|(shard, cursor)| heads.get(shard).is_none_or(|head| cursor <= head))
}

impl ChangeFeed {
    /// Returns the shards that own slots now and are chosen, each with the answer to `request`: the end of its log.
    pub(super) async fn heads(
        &self,
        is_chosen: impl Fn(&ShardRecord) -> bool,
        request: &HistoryRequest,
        deadline: Instant,
    ) -> Result<Cursors, RequestRefusal> {
        let (started, mut tables) = (Instant::now(), self.ctx.watch_routing_table());
        loop {
            let table = self.ctx.routing_table();
            if !table.has_cluster_map() {
                return Err(self.replicas.no_map_refusal());
            }
            let chosen = table.cluster_map().shards().values().filter(|it| !it.slots.is_empty() && is_chosen(it));
            let shards: Vec<_> = chosen.map(ShardRecord::id).collect();
            let heads = try_join_all(shards.iter().map(|shard| self.find_head(*shard, request, deadline))).await?;
            let Some(sealed) = heads.iter().position(|head| *head == WatchEventCursor::SEALED) else {
                return Ok(shards.into_iter().zip(heads).collect_map());
            };
            let shard = shards[sealed];
            let replaced = timeout_at(deadline, tables.wait_for(|it| it.cluster_map().is_past_shard(shard))).await;
            replaced
                .map(drop)
                .map_err(|_elapsed| RequestRefusal::NoLeader { shard, waited_ms: elapsed_ms(started) })?;
        }
    }

    /// Runs `follow` for each of `shards`, which returns at the shard's seal, and then for their children, for ever.
    /// `follow` is told where a child's events begin. Returns only if it has fallen so far behind that the map has
    /// forgotten a shard's children.
    pub(crate) async fn follow_all<F: Future<Output = ()>>(
        &self,
        shards: Vec<ShardId>,
        follow: impl Fn(ShardId, Option<WatchEventCursor>) -> F,
    ) {
        let drain = |shard, start| {
            let following = follow(shard, start);
            async move {
                following.await;
                let mut tables = self.ctx.watch_routing_table();
                let known = tables.wait_for(|table| table.cluster_map().is_past_shard(shard)).await;
                known.map(|_| shard).expect("the node keeps the sending end")
            }
        };
        let (mut running, mut drained) = (FuturesUnordered::new(), BTreeSet::new());
        for shard in shards {
            running.push(drain(shard, None));
        }
        loop {
            let Some(shard) = running.next().await else { return std::future::pending().await };
            let table = self.ctx.routing_table();
            if table.cluster_map().reshard_that_ended(shard).is_none() {
                return;
            }
            drained.insert(shard);
            if let Some(reshard) = drained_reshard(table.cluster_map(), shard, |it| drained.contains(&it)) {
                drained.retain(|it| reshard.parent(*it).is_none());
                for child in &reshard.children {
                    running.push(drain(child.id(), Some(first_cursor_of_child())));
                }
            }
        }
    }
}
