//! Applies decisions to the cluster map.
//!
//! The proposer has checked, against this same version of the map, that a decision is sensible
//! (reachability, capacity). This module only rejects what would make the map inconsistent.

use steadfast_codec::types::{LogTime, MembershipOperationId, NodeId, ReplicaId, ShardId};

use super::{ClusterMap, MembershipOperationRecord, NodePhase, NodeRecord};
use crate::entry::membership::{
    MembershipOperationStep, MembershipRequest, NodeAddresses, PendingShardReplicaChange, ReshardPhase,
};
use crate::entry::meta::GroupCreationPhase;
use crate::rules::Rule;

impl ClusterMap {
    /// Whether a step of a membership operation is valid and would change the cluster map.
    pub(super) fn is_valid_decision(&self, decision: &MembershipOperationStep) -> bool {
        match decision {
            MembershipOperationStep::Begin { request, .. } => self.is_valid_request(request),
            MembershipOperationStep::BeginAll { requests, .. } => self.are_valid_requests(requests),
            MembershipOperationStep::Place { shard, nodes } => self.is_valid_placement(*shard, nodes),
            MembershipOperationStep::RollBack { shard } => {
                self.changes.get(shard).is_some_and(|change| !change.is_rolling_back)
            }
            MembershipOperationStep::RemoveNode { node } => self.can_remove_node(*node),
            MembershipOperationStep::End { operation, .. } => {
                self.operations.get(operation).is_some_and(|it| it.ended.is_none())
                    && self.reshards.get(operation).is_none_or(|it| it.phase == ReshardPhase::Drafting)
            }
            MembershipOperationStep::Reshard { operation, phase } => self.is_valid_reshard_step(*operation, *phase),
        }
    }

    fn are_valid_requests(&self, requests: &[MembershipRequest]) -> bool {
        let mut map = self.clone();
        for request in requests {
            if !map.is_valid_request(request) {
                return false;
            }
            map.version.0 += 1;
            map.begin_operation(request, "", LogTime::default());
        }
        !requests.is_empty()
    }

    fn is_valid_request(&self, request: &MembershipRequest) -> bool {
        let phase = |node: &NodeId| self.nodes.get(node).map(|record| record.phase);
        match request {
            MembershipRequest::Add { addresses, .. } => self.is_address_free(&addresses.peer, None),
            MembershipRequest::Replace { node, addresses, .. } => {
                matches!(phase(node), Some(NodePhase::Active | NodePhase::Draining))
                    && self.is_address_free(&addresses.peer, Some(*node))
            }
            MembershipRequest::Remove { node } => {
                matches!(phase(node), Some(NodePhase::Active | NodePhase::Draining))
            }
            MembershipRequest::Drain { node } => phase(node) == Some(NodePhase::Active),
            MembershipRequest::Undrain { node } => phase(node) == Some(NodePhase::Draining),
            MembershipRequest::Pause => !self.paused,
            MembershipRequest::Resume => self.paused,
            MembershipRequest::SetReplicas { count } => 0 < *count,
            MembershipRequest::Split { .. } | MembershipRequest::Merge { .. } => self.is_valid_reshard_request(request),
            MembershipRequest::SetAutoShards { is_on } => self.has_auto_shards != *is_on,
        }
    }

    /// Whether no node but `except` has the address `peer`.
    fn is_address_free(&self, peer: &str, except: Option<NodeId>) -> bool {
        self.nodes.iter().all(|(node, record)| Some(*node) == except || record.addresses.peer != peer)
    }

    fn is_valid_placement(&self, shard: ShardId, nodes: &[NodeId]) -> bool {
        let Some(record) = self.shards.get(&shard) else { return false };
        let joined = |node: &NodeId| self.nodes.get(node).is_some_and(|record| record.phase != NodePhase::Joining);
        let is_once = |(at, node): (usize, &NodeId)| !nodes[..at].contains(node);
        let now = record.replicas.iter().map(|replica| replica.node());
        record.phase == GroupCreationPhase::Active
            && !self.changes.contains_key(&shard)
            && self.unfinished_reshard_of(shard).is_none()
            && !nodes.is_empty()
            && nodes.iter().all(joined)
            && nodes.iter().enumerate().all(is_once)
            && !now.eq(nodes.iter().copied())
    }

    /// Whether `node` is leaving and has no replicas left, or has not finished joining.
    fn can_remove_node(&self, node: NodeId) -> bool {
        match self.nodes.get(&node).map(|record| record.phase) {
            Some(NodePhase::Joining) => true,
            Some(NodePhase::Leaving { .. }) => {
                let changes = self.changes.values().map(|change| &change.replicas);
                let replicas = self.shards.values().map(|record| &record.replicas).chain(changes);
                replicas.flatten().all(|replica| replica.node() != node)
            }
            Some(NodePhase::Active | NodePhase::Draining) | None => false,
        }
    }

    /// Applies a decision that [`ClusterMap::is_valid_decision`] accepted.
    pub(super) fn apply_decision(&mut self, decision: &MembershipOperationStep, now: LogTime) {
        match decision {
            MembershipOperationStep::Begin { request, requested_by, history_max } => {
                self.begin_operation(request, requested_by, now);
                self.prune_operations((*history_max).into());
            }
            MembershipOperationStep::BeginAll { requests, requested_by, history_max } => {
                for (version, request) in (self.version.0..).zip(requests) {
                    self.version.0 = version;
                    self.begin_operation(request, requested_by, now);
                }
                self.prune_operations((*history_max).into());
            }
            MembershipOperationStep::Place { shard, nodes } => self.place_replicas(*shard, nodes),
            MembershipOperationStep::RollBack { shard } => {
                if let Some(change) = self.changes.get_mut(shard) {
                    change.is_rolling_back = true;
                }
            }
            MembershipOperationStep::RemoveNode { node } => self.remove_node(*node),
            MembershipOperationStep::End { operation, failed } => {
                self.cancel_reshard(*operation);
                if let Some(operation) = self.operations.get_mut(operation) {
                    operation.ended = Some((now, failed.clone()));
                }
            }
            MembershipOperationStep::Reshard { operation, phase } => self.apply_reshard_step(*operation, *phase, now),
        }
    }

    fn begin_operation(&mut self, request: &MembershipRequest, requested_by: &str, now: LogTime) {
        let node = self.apply_membership_request(request);
        let is_done = matches!(
            request,
            MembershipRequest::Undrain { .. }
                | MembershipRequest::Pause
                | MembershipRequest::Resume
                | MembershipRequest::SetAutoShards { is_on: false }
        );
        let record = MembershipOperationRecord {
            request: request.clone(),
            node,
            requested_by: requested_by.to_owned(),
            started_at: now,
            ended: is_done.then_some((now, None)),
            changes_made: 0,
        };
        self.operations.insert(MembershipOperationId(self.version.0), record);
    }

    /// Starts a requested membership operation, and returns the node that it concerns.
    fn apply_membership_request(&mut self, request: &MembershipRequest) -> Option<NodeId> {
        match request {
            MembershipRequest::Add { addresses, zone } => Some(self.add_joining_node(addresses, zone)),
            MembershipRequest::Replace { node, addresses, zone } => {
                let heir = self.add_joining_node(addresses, zone);
                self.set_phase(*node, NodePhase::Leaving { replacement: Some(heir) });
                Some(heir)
            }
            MembershipRequest::Remove { node } => {
                self.set_phase(*node, NodePhase::Leaving { replacement: None });
                Some(*node)
            }
            MembershipRequest::Drain { node } => {
                self.set_phase(*node, NodePhase::Draining);
                Some(*node)
            }
            MembershipRequest::Undrain { node } => {
                self.set_phase(*node, NodePhase::Active);
                Some(*node)
            }
            MembershipRequest::Pause => {
                self.paused = true;
                None
            }
            MembershipRequest::Resume => {
                self.paused = false;
                None
            }
            MembershipRequest::SetReplicas { count } => {
                self.replica_count = Some(*count);
                None
            }
            MembershipRequest::SetAutoShards { is_on } => {
                self.has_auto_shards = *is_on;
                None
            }
            MembershipRequest::Split { .. } | MembershipRequest::Merge { .. } => None,
        }
    }

    /// Adds a new node to the cluster map as joining, and returns its id.
    fn add_joining_node(&mut self, addresses: &NodeAddresses, zone: &str) -> NodeId {
        self.last_node.0 += 1;
        let record =
            NodeRecord { addresses: addresses.clone(), zone: zone.to_owned(), counter: 1, phase: NodePhase::Joining };
        self.nodes.insert(self.last_node, record);
        self.last_node
    }

    fn place_replicas(&mut self, shard: ShardId, nodes: &[NodeId]) {
        let Some(record) = self.shards.get_mut(&shard) else { return };
        let old = record.replicas.clone();
        let mut replica_on = |node: &NodeId| {
            if let Some(replica) = old.iter().find(|replica| replica.node() == *node) {
                return *replica;
            }
            if shard == ShardId::META {
                return ReplicaId::in_meta_shard(*node);
            }
            let counter = self.nodes.get_mut(node).map_or(1, |record| {
                record.counter += 1;
                record.counter
            });
            ReplicaId::new(*node, counter)
        };
        let replicas: Vec<ReplicaId> = nodes.iter().map(&mut replica_on).collect();
        if replicas.len() == old.len() && replicas.iter().all(|replica| old.contains(replica)) {
            record.replicas = replicas;
            return;
        }
        let number = self.version.0;
        self.changes.insert(shard, PendingShardReplicaChange { number, replicas, is_rolling_back: false });
    }

    pub(super) fn end_membership_change(&mut self, shard: ShardId, made: bool) {
        let change = self.changes.remove(&shard).filter(|_| made);
        if let (Some(change), Some(record)) = (change, self.shards.get_mut(&shard)) {
            record.replicas = change.replicas;
            let running = self.operations.values_mut().filter(|it| it.ended.is_none());
            running.for_each(|operation| operation.changes_made += 1);
        }
    }

    /// Removes a node from the cluster map. If it was to replace another node, its own replacement takes that over.
    /// Without one, and before release 0.6, the other node becomes active.
    fn remove_node(&mut self, node: NodeId) {
        let next_phase = match self.nodes.remove(&node).map(|record| record.phase) {
            Some(phase @ NodePhase::Leaving { replacement: Some(_) })
                if Rule::ReplacementsAreInherited.holds_in(self.release) =>
            {
                phase
            }
            Some(_) | None => NodePhase::Active,
        };
        for record in self.nodes.values_mut() {
            if record.phase == (NodePhase::Leaving { replacement: Some(node) }) {
                record.phase = next_phase;
            }
        }
    }

    /// Forgets the oldest membership operations that have ended, beyond `kept`.
    fn prune_operations(&mut self, kept: usize) {
        let ended = self.operations.iter().filter(|(_, it)| it.ended.is_some());
        let ended: Vec<MembershipOperationId> = ended.map(|(id, _)| *id).collect();
        for operation in &ended[..ended.len().saturating_sub(kept)] {
            self.operations.remove(operation);
        }
    }
}
