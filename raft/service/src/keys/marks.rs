//! What a node can contribute to a file of a change stream, from the states that its replicas have kept at marks.

use std::time::Duration;

use steadfast_backup::format::{BackedUpShard, FileMark};
use steadfast_codec::types::ShardId;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_state::machine::ShardStateMachine;
use tokio::time::timeout;

use super::compressor::ShardPages;

/// How long a follower may take to apply a mark that its leader has committed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns a shard's part of the file with this mark. `None`: this node lacks the mark, or its base while the part may
/// not be whole.
pub(super) async fn find_pages(
    replicas: &LocalReplicas,
    shard: ShardId,
    mark: FileMark,
    may_be_whole: bool,
) -> Option<(BackedUpShard, ShardPages)> {
    let at = |mark| replicas.marks.at(mark).into_iter();
    let find = || at(mark.id).find_map(|(its, state)| (its == shard).then_some(state));
    if let Some(replica) = replicas.get(shard) {
        let mut progress = replica.watch_progress();
        drop(timeout(CATCH_UP_TIMEOUT, progress.wait_for(|_| find().is_some())).await);
    }
    let state = find()?;
    let summary = BackedUpShard::of(shard, &state);
    let Some(base) = mark.base else { return Some((summary, ShardPages::Whole(state))) };
    if shard == ShardId::META {
        let is_unchanged = at(base).any(|(its, earlier)| its == shard && have_same_settings(&earlier, &state));
        return Some((summary, if is_unchanged { ShardPages::Unchanged } else { ShardPages::Whole(state) }));
    }
    let earlier: Vec<_> = at(base).map(|(_, earlier)| earlier).collect();
    (may_be_whole || state.is_covered_by(&earlier)).then_some((summary, ShardPages::Since(state, earlier)))
}

fn have_same_settings(one: &ShardStateMachine, other: &ShardStateMachine) -> bool {
    let [one, other] = [one, other].map(|state| {
        let map = state.cluster_map();
        (map.users().version, map.libraries().version, map.namespaces().version, map.eviction_policy())
    });
    one == other
}
