//! Applies decisions to the cluster map.
//!
//! The proposer has checked, against this same version of the map, that a decision is sensible
//! (reachability, capacity). This module only rejects what would make the map inconsistent.

use steadfast_codec::types::{LogTime, NodeId, OperationId, ReplicaId, ShardId};

use super::{Meta, NodePhase, NodeRecord, OperationRecord};
use crate::entry::membership::{Addresses, Decision, MembershipChange, Request};
use crate::entry::meta::Phase;

impl Meta {
    /// Whether a decision is valid and would change anything.
    pub(super) fn allows(&self, decision: &Decision) -> bool {
        match decision {
            Decision::Begin { request, .. } => self.allows_request(request),
            Decision::Place { shard, nodes } => self.allows_place(*shard, nodes),
            Decision::TakeBack { shard } => {
                self.changes.get(shard).is_some_and(|change| !change.taken_back)
            }
            Decision::Forget { node } => self.can_be_forgotten(*node),
            Decision::End { operation, .. } => {
                self.operations.get(operation).is_some_and(|it| it.ended.is_none())
            }
        }
    }

    fn allows_request(&self, request: &Request) -> bool {
        let phase = |node: &NodeId| self.nodes.get(node).map(|record| record.phase);
        match request {
            Request::Add { addresses, .. } => self.is_free(&addresses.peer, None),
            Request::Replace { node, addresses, .. } => {
                matches!(phase(node), Some(NodePhase::Active | NodePhase::Draining))
                    && self.is_free(&addresses.peer, Some(*node))
            }
            Request::Remove { node } => {
                matches!(phase(node), Some(NodePhase::Active | NodePhase::Draining))
            }
            Request::Drain { node } => phase(node) == Some(NodePhase::Active),
            Request::Undrain { node } => phase(node) == Some(NodePhase::Draining),
            Request::Pause => !self.paused,
            Request::Resume => self.paused,
        }
    }

    /// Whether no node but `except` has the address `peer`.
    fn is_free(&self, peer: &str, except: Option<NodeId>) -> bool {
        self.nodes
            .iter()
            .all(|(node, record)| Some(*node) == except || record.addresses.peer != peer)
    }

    fn allows_place(&self, shard: ShardId, nodes: &[NodeId]) -> bool {
        let Some(record) = self.shards.get(&shard) else { return false };
        let joined = |node: &NodeId| {
            self.nodes.get(node).is_some_and(|record| record.phase != NodePhase::Joining)
        };
        let is_once = |(at, node): (usize, &NodeId)| !nodes[..at].contains(node);
        let now = record.replicas.iter().map(|replica| replica.node());
        record.phase == Phase::Active
            && !self.changes.contains_key(&shard)
            && !nodes.is_empty()
            && nodes.iter().all(joined)
            && nodes.iter().enumerate().all(is_once)
            && !now.eq(nodes.iter().copied())
    }

    /// Whether a leaving node has nothing left, or a node never joined.
    fn can_be_forgotten(&self, node: NodeId) -> bool {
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

    /// Applies a decision that [`Meta::allows`].
    pub(super) fn execute(&mut self, decision: &Decision, now: LogTime) {
        match decision {
            Decision::Begin { request, by, history_max } => {
                let node = self.begin(request);
                let is_done =
                    matches!(request, Request::Undrain { .. } | Request::Pause | Request::Resume);
                let record = OperationRecord {
                    request: request.clone(),
                    node,
                    by: by.clone(),
                    begun: now,
                    ended: is_done.then_some((now, None)),
                    changes_made: 0,
                };
                self.operations.insert(OperationId(self.version.0), record);
                self.forget_operations((*history_max).into());
            }
            Decision::Place { shard, nodes } => self.place(*shard, nodes),
            Decision::TakeBack { shard } => {
                if let Some(change) = self.changes.get_mut(shard) {
                    change.taken_back = true;
                }
            }
            Decision::Forget { node } => self.forget(*node),
            Decision::End { operation, failed } => {
                if let Some(operation) = self.operations.get_mut(operation) {
                    operation.ended = Some((now, failed.clone()));
                }
            }
        }
    }

    /// Starts a requested operation, and returns the node that it concerns.
    fn begin(&mut self, request: &Request) -> Option<NodeId> {
        match request {
            Request::Add { addresses, zone } => Some(self.expect(addresses, zone)),
            Request::Replace { node, addresses, zone } => {
                let heir = self.expect(addresses, zone);
                self.set_phase(*node, NodePhase::Leaving { heir: Some(heir) });
                Some(heir)
            }
            Request::Remove { node } => {
                self.set_phase(*node, NodePhase::Leaving { heir: None });
                Some(*node)
            }
            Request::Drain { node } => {
                self.set_phase(*node, NodePhase::Draining);
                Some(*node)
            }
            Request::Undrain { node } => {
                self.set_phase(*node, NodePhase::Active);
                Some(*node)
            }
            Request::Pause => {
                self.paused = true;
                None
            }
            Request::Resume => {
                self.paused = false;
                None
            }
        }
    }

    /// Gives a new node its id.
    fn expect(&mut self, addresses: &Addresses, zone: &str) -> NodeId {
        self.last_node.0 += 1;
        let record = NodeRecord {
            addresses: addresses.clone(),
            zone: zone.to_owned(),
            counter: 1,
            phase: NodePhase::Joining,
        };
        self.nodes.insert(self.last_node, record);
        self.last_node
    }

    fn place(&mut self, shard: ShardId, nodes: &[NodeId]) {
        let Some(record) = self.shards.get_mut(&shard) else { return };
        let old = record.replicas.clone();
        let mut replica_on = |node: &NodeId| {
            if let Some(replica) = old.iter().find(|replica| replica.node() == *node) {
                return *replica;
            }
            if shard == ShardId::META {
                return ReplicaId::in_meta(*node);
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
        self.changes.insert(shard, MembershipChange { number, replicas, taken_back: false });
    }

    /// Ends the change of a shard's members.
    pub(super) fn end_change(&mut self, shard: ShardId, made: bool) {
        let change = self.changes.remove(&shard).filter(|_| made);
        if let (Some(change), Some(record)) = (change, self.shards.get_mut(&shard)) {
            record.replicas = change.replicas;
            let running = self.operations.values_mut().filter(|it| it.ended.is_none());
            running.for_each(|operation| operation.changes_made += 1);
        }
    }

    /// Removes a node from the map. If it was to replace another, that one reverts to what it was.
    fn forget(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        for record in self.nodes.values_mut() {
            if record.phase == (NodePhase::Leaving { heir: Some(node) }) {
                record.phase = NodePhase::Active;
            }
        }
    }

    /// Forgets the oldest operations that have ended, beyond `kept`.
    fn forget_operations(&mut self, kept: usize) {
        let ended = self.operations.iter().filter(|(_, it)| it.ended.is_some());
        let ended: Vec<OperationId> = ended.map(|(id, _)| *id).collect();
        for operation in &ended[..ended.len().saturating_sub(kept)] {
            self.operations.remove(operation);
        }
    }
}
