//! Checks an operator's request to split or merge shards. Each error is a sentence that says why nothing was begun.

use steadfast_codec::types::{MembershipOperationId, ShardId};
use steadfast_state::entry::membership::MembershipRequest;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::{ClusterMap, MembershipOperationRecord};

use crate::membership::LocalMembershipReconciler;
use crate::placement::resharding::{SplitMeasure, why_nodes_unfit};

impl LocalMembershipReconciler {
    /// Returns the request that splits `shard` where its bytes are halved, and a warning if they cannot be.
    pub(in crate::membership) async fn resolve_split(
        &self,
        map: &ClusterMap,
        shard: ShardId,
    ) -> Result<(MembershipRequest, Option<String>), String> {
        let record = resting_shard(map, shard)?;
        if record.slot_count() == 1 {
            return Err(format!("shard {shard} has only slot {}, and a slot cannot be split", record.slots[0].start()));
        }
        self.check_nodes_fit(map, &[shard])?;
        let point = self.find_split_point(record, SplitMeasure::Bytes).await;
        let point =
            point.ok_or_else(|| format!("no replica of shard {shard} has said where to split it; try again"))?;
        Ok((MembershipRequest::Split { shard, at: point.at }, point.why_futile(record)))
    }

    pub(in crate::membership) fn resolve_merge(
        &self,
        map: &ClusterMap,
        shards: [ShardId; 2],
    ) -> Result<MembershipRequest, String> {
        let mut records = [resting_shard(map, shards[0])?, resting_shard(map, shards[1])?];
        records.sort_by_key(|record| *record.slots[0].start());
        let [lower, upper] = records;
        let request = MembershipRequest::Merge { lower: lower.id(), upper: upper.id() };
        if lower == upper {
            return Err(format!("shard {} cannot be merged with itself; name two shards", lower.id()));
        }
        if map.slots_of_children(&request).is_none() {
            let follows = |it: &&ShardRecord| {
                it.slots.first().is_some_and(|slots| slots.start().number() == lower.slots[0].end().number() + 1)
            };
            let next = map.shards().values().find(follows).map(ShardRecord::id).unwrap_or_default();
            let (lower, upper) = (lower.id(), upper.id());
            return Err(format!(
                "shards {lower} and {upper} are not neighbours: the slots of shard {next} lie between theirs; merge those \
                 first, with `steadfast shard merge {lower} {next}`"
            ));
        }
        self.check_nodes_fit(map, &shards).map(|()| request)
    }

    fn check_nodes_fit(&self, map: &ClusterMap, parents: &[ShardId]) -> Result<(), String> {
        why_nodes_unfit(map, &self.monitor.placement_observations(), parents).map_or(Ok(()), Err)
    }
}

/// Returns the record of a data shard that owns slots, and is in no other split or merge.
fn resting_shard(map: &ClusterMap, shard: ShardId) -> Result<&ShardRecord, String> {
    if shard == ShardId::META {
        return Err("shard 0 holds the cluster map and no keys; name another shard".to_owned());
    }
    if let Some(operation) = map.operation_resharding(shard) {
        return Err(format!(
            "operation {operation} is splitting or merging shard {shard}; try again when it has ended"
        ));
    }
    find_shard(map, shard)
}

/// Fails for a shard that has ended or never was. The children of a split or merge exist from its start.
pub(in crate::membership) fn check_shard_exists(map: &ClusterMap, shard: ShardId) -> Result<(), String> {
    if map.running_shard(shard).is_some() { Ok(()) } else { find_shard(map, shard).map(|_| ()) }
}

fn find_shard(map: &ClusterMap, shard: ShardId) -> Result<&ShardRecord, String> {
    map.shards().get(&shard).ok_or_else(|| match map.reshard_that_ended(shard) {
        Some(reshard) => {
            format!("shard {shard} has become {}; see `steadfast shard list`", name_shards(&reshard.children))
        }
        None => format!("there is no shard {shard}; see `steadfast shard list`"),
    })
}

/// Says how far an earlier request for the same split or merge has come. `None`: it has failed.
pub(in crate::membership) fn describe_earlier_reshard(
    map: &ClusterMap,
    (operation, record): (MembershipOperationId, &MembershipOperationRecord),
) -> Option<String> {
    let (subject, change) = match record.request.shards_to_replace()[..] {
        [shard] => (format!("shard {shard} is"), "split"),
        [lower, upper] => (format!("shards {lower} and {upper} are"), "merged"),
        _ => return None,
    };
    match (&record.ended, map.reshards().get(&operation)) {
        (None, _) => Some(format!("{subject} already being {change}")),
        (Some((_, None)), Some(reshard)) => {
            Some(format!("{subject} already {change} into {}", name_shards(&reshard.children)))
        }
        (Some(_), _) => None,
    }
}

fn name_shards(records: &[ShardRecord]) -> String {
    let ids: Vec<_> = records.iter().map(|record| record.id().to_string()).collect();
    format!("shard{} {}", if ids.len() == 1 { "" } else { "s" }, ids.join(" and "))
}
