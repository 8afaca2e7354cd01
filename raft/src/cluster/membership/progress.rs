//! The progress of operators' requests, as any node can tell from the map and its peers' reports.

use steadfast_codec::types::{NodeId, OperationId};
use steadfast_state::entry::membership::Request;
use steadfast_state::machine::meta::{Meta, NodePhase, OperationRecord};

use super::Membership;
use crate::cluster::placement::plan::{self};
use crate::cluster::placement::policy;

/// An operation, and how far it has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Which one.
    pub operation: OperationId,
    /// What the map knows of it.
    pub record: OperationRecord,
    /// Changes of shards' members that are still to come, over all operations. 0 once it has ended.
    pub changes_left: usize,
    /// Bytes that new replicas are still to be sent, over all operations.
    pub bytes_left: u64,
    /// Why it is stalled, if it is.
    pub waits_for: Option<String>,
    /// What should be known before a drained node is stopped.
    pub warnings: Vec<String>,
}

/// What is still to be done, for all operations that go on.
#[derive(Clone, Debug, Default)]
pub(crate) struct RemainingWork {
    changes: usize,
    bytes: u64,
    /// Why the first change that cannot begin does not.
    stuck: Option<String>,
}

impl Membership {
    /// Returns how far an operation has come by this map, if that remembers it.
    pub(crate) fn progress_of(&self, map: &Meta, operation: OperationId) -> Option<Progress> {
        let record = map.operations().get(&operation)?;
        Some(self.progress(map, operation, record, &self.remaining_work(map, [record])))
    }

    /// Returns what is still to be done, if any of these operations goes on.
    pub(crate) fn remaining_work<'a>(
        &self,
        map: &Meta,
        operations: impl IntoIterator<Item = &'a OperationRecord>,
    ) -> RemainingWork {
        if operations.into_iter().all(|record| record.ended.is_some()) {
            return RemainingWork::default();
        }
        let cluster_state = self.monitor.cluster_state();
        let (left, stuck) = plan::remaining(map, &cluster_state);
        let begun = plan::under_way(map, &cluster_state);
        RemainingWork {
            changes: begun.len() + left.len(),
            bytes: begun.iter().chain(&left).map(|change| change.bytes).sum(),
            stuck: match stuck.first() {
                _ if map.is_paused() => Some("placement is paused".to_owned()),
                Some(stuck) => Some(format!("shard {}: {}", stuck.shard, stuck.why)),
                None => None,
            },
        }
    }

    pub(crate) fn progress(
        &self,
        map: &Meta,
        operation: OperationId,
        record: &OperationRecord,
        ahead: &RemainingWork,
    ) -> Progress {
        let drained = if let Request::Drain { node } = record.request { Some(node) } else { None };
        let holds =
            |node: &NodeId| map.nodes().get(node).is_some_and(|it| it.phase == NodePhase::Draining);
        let warnings = drained
            .filter(holds)
            .map(|node| plan::unprotected(map, node, &self.monitor.cluster_state()));
        let mut progress = Progress {
            operation,
            record: record.clone(),
            changes_left: 0,
            bytes_left: 0,
            waits_for: None,
            warnings: warnings.into_iter().flatten().collect(),
        };
        if record.ended.is_none() {
            progress.changes_left = ahead.changes;
            progress.bytes_left = ahead.bytes;
            let joins = record.node.filter(|_| matches!(record.request, Request::Add { .. }));
            let held_up = || policy::held_up(map, &self.monitor.cluster_state(), joins?);
            progress.waits_for = match drained {
                Some(node) => self.still_leads(node),
                None => ahead.stuck.clone().or_else(held_up),
            };
        }
        progress
    }

    fn still_leads(&self, node: NodeId) -> Option<String> {
        let led: Vec<_> = self.monitor.led_by(node).iter().map(ToString::to_string).collect();
        (!led.is_empty()).then(|| format!("{node} still leads {}", led.join(", ")))
    }
}
