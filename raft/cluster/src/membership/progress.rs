//! The progress of operators' requests, as any node can tell from the map and its peers' reports.

use steadfast_codec::types::{MembershipOperationId, NodeId, ShardId};
use steadfast_state::entry::membership::MembershipRequest;
use steadfast_state::machine::meta::{ClusterMap, MembershipOperationRecord, NodePhase};

use super::LocalMembershipReconciler;
use crate::placement::plan::{self};
use crate::placement::policy;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipOperationProgress {
    pub operation: MembershipOperationId,
    /// What the cluster map records of the operation.
    pub record: MembershipOperationRecord,
    /// Changes of shards' members that are still to come, over all operations. 0 once this operation has ended.
    pub changes_left: usize,
    /// Bytes that new replicas are still to be sent, over all operations.
    pub bytes_left: u64,
    pub stall_reason: Option<String>,
    /// What should be known before a drained node is stopped.
    pub warnings: Vec<String>,
    /// The shards that a split or merge begins, once they have ids.
    pub children: Vec<ShardId>,
}

/// The remaining work of all running membership operations.
#[derive(Clone, Debug, Default)]
pub struct RemainingPlacementWork {
    changes: usize,
    bytes: u64,
    /// Why the first blocked change cannot start.
    stuck: Option<String>,
}

impl LocalMembershipReconciler {
    /// Returns how far a membership operation has come by `map`, if `map` still records the operation.
    pub fn operation_progress(
        &self,
        map: &ClusterMap,
        operation: MembershipOperationId,
    ) -> Option<MembershipOperationProgress> {
        let record = map.operations().get(&operation)?;
        Some(self.build_progress(map, operation, record, &self.remaining_work(map, [record])))
    }

    /// Returns the remaining work of placing replicas on nodes, if any of `operations` is running.
    pub fn remaining_work<'a>(
        &self,
        map: &ClusterMap,
        operations: impl IntoIterator<Item = &'a MembershipOperationRecord>,
    ) -> RemainingPlacementWork {
        if operations.into_iter().all(|record| record.ended.is_some()) {
            return RemainingPlacementWork::default();
        }
        let cluster_state = self.monitor.placement_observations();
        let (left, stuck) = plan::remaining_changes(map, &cluster_state);
        let begun = plan::changes_in_progress(map, &cluster_state);
        RemainingPlacementWork {
            changes: begun.len() + left.len(),
            bytes: begun.iter().chain(&left).map(|change| change.bytes).sum(),
            stuck: match stuck.first() {
                _ if map.is_paused() => Some("placement is paused".to_owned()),
                Some(stuck) => Some(format!("shard {}: {}", stuck.shard, stuck.why)),
                None => None,
            },
        }
    }

    pub fn build_progress(
        &self,
        map: &ClusterMap,
        operation: MembershipOperationId,
        record: &MembershipOperationRecord,
        ahead: &RemainingPlacementWork,
    ) -> MembershipOperationProgress {
        let drained = if let MembershipRequest::Drain { node } = record.request { Some(node) } else { None };
        let holds = |node: &NodeId| map.nodes().get(node).is_some_and(|it| it.phase == NodePhase::Draining);
        let warnings = drained
            .filter(holds)
            .map(|node| plan::quorum_warnings_if_node_stops(map, node, &self.monitor.placement_observations()));
        let mut progress = MembershipOperationProgress {
            operation,
            record: record.clone(),
            changes_left: 0,
            bytes_left: 0,
            stall_reason: None,
            warnings: warnings.into_iter().flatten().collect(),
            children: map.reshards().get(&operation).iter().flat_map(|it| &it.children).map(|it| it.id()).collect(),
        };
        if record.ended.is_none() {
            progress.changes_left = ahead.changes;
            progress.bytes_left = ahead.bytes;
            let joins = record.node.filter(|_| matches!(record.request, MembershipRequest::Add { .. }));
            let held_up = || policy::why_node_lacks_replicas(map, &self.monitor.placement_observations(), joins?);
            progress.stall_reason = match drained {
                Some(node) => self.describe_remaining_leadership(node),
                None => ahead.stuck.clone().or_else(|| self.describe_running_copy(map)).or_else(held_up),
            };
        }
        progress
    }

    fn describe_remaining_leadership(&self, node: NodeId) -> Option<String> {
        let led: Vec<_> = self.monitor.shards_led_by(node).iter().map(ToString::to_string).collect();
        (!led.is_empty()).then(|| format!("{node} still leads {}", led.join(", ")))
    }
}
