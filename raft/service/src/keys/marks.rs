//! What a node can contribute to a file of a change stream, from what its replicas have kept at marks.

use std::time::Duration;

use steadfast_backup::checkpoint::shows_partial_copy;
use steadfast_backup::format::{BackedUpShard, FileMark};
use steadfast_codec::types::ShardId;
use steadfast_raft::node::replicas::LocalReplicas;
use steadfast_raft::replica::marks::ShardChanges;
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
    let find = || replicas.marks.content_at(shard, mark.id);
    if let Some(replica) = replicas.get(shard) {
        let mut progress = replica.watch_progress();
        drop(timeout(CATCH_UP_TIMEOUT, progress.wait_for(|_| find().is_some())).await);
    }
    let content = find().filter(|it| !shows_partial_copy(&it.state))?;
    let summary = BackedUpShard { keys: content.key_count, ..BackedUpShard::of(shard, &content.state) };
    let Some(base) = mark.base else { return content.has_keys.then_some((summary, ShardPages::Whole(content.state))) };
    if shard == ShardId::META {
        let is_unchanged = replicas.marks.meta_at(base).is_some_and(|it| have_same_settings(&it, &content.state));
        return Some((summary, if is_unchanged { ShardPages::Unchanged } else { ShardPages::Whole(content.state) }));
    }
    let known = replicas.marks.changes_since(base, &content);
    let changes = known.or_else(|| may_be_whole.then(|| ShardChanges::replacing_all(content.state)))?;
    Some((summary, ShardPages::Changes(changes)))
}

fn have_same_settings(one: &ShardStateMachine, other: &ShardStateMachine) -> bool {
    let [one, other] = [one, other].map(|state| {
        let map = state.cluster_map();
        let versions =
            [map.users().version, map.libraries().version, map.namespaces().version, map.notify_flags().version];
        (versions, map.eviction_policy())
    });
    one == other
}
