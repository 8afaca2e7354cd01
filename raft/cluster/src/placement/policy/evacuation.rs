//! Moves the replicas of leaving nodes to nodes that have the memory for them, and makes room where none has.
//!
//! Free memory is either on nodes without the shard, which can take a part of it after a split, or on nodes with it. Those
//! can take other shards, or parts of them, from the first kind. So data whose slots are small is placed whenever it
//! fits. Each move to make room gives the nodes without the shard more room, or the roomiest of them, so the moves end.
//!
//! If nothing makes room, a node is overfilled. A [plan](crate::placement::plan) that comes to that is refused, unless
//! the operator allows eviction.

use std::cmp::Reverse;

use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ShardId};
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest};
use steadfast_state::machine::meta::{MembershipOperationRecord, NodePhase};

use super::{BlockedReplicaMove, COMFORTABLE_PERMILLE, PlacementPlannerState, TIGHT_PERMILLE, with_node_replaced};
use crate::placement::memory::heir_overdraft_bytes;
use crate::placement::resharding::why_nodes_unfit;

/// Room is made only if so much stays free on average, or the parts would get ever smaller.
const SLACK_PERMILLE: u64 = 30;
/// No shard is split for less room.
const ROOM_PERMILLE_MIN: u64 = 10;
const SPLIT_RETRY_PAUSE_MS: u64 = 20_000;

pub(super) enum Evacuation {
    Step(MembershipOperationStep),
    /// A replica waits for its turn, so nothing should take its room.
    Waits,
    Rests,
}

#[derive(Clone, Copy, Debug)]
struct ReplicaMove {
    shard: ShardId,
    from: NodeId,
    to: NodeId,
}

impl PlacementPlannerState<'_> {
    pub(super) fn evacuate_leaving_nodes(&self, stuck: &mut Vec<BlockedReplicaMove>) -> Evacuation {
        let due =
            self.data_shards_not_being_changed().filter_map(|(shard, _)| self.move_from_leaving_node(shard, stuck));
        let due: Vec<_> = due.collect();
        if due.is_empty() {
            return Evacuation::Rests;
        }
        if self.cluster_state.awaits_sizes(self.map) {
            return Evacuation::Waits;
        }
        let takers: Vec<_> = self.eligible_targets().collect();
        let ceiling = [COMFORTABLE_PERMILLE, TIGHT_PERMILLE]
            .into_iter()
            .find(|it| self.hold_all_data(&takers, it - SLACK_PERMILLE));
        let fitting: Vec<_> = due.iter().filter_map(|it| self.with_roomy_target(*it, ceiling)).collect();
        if !fitting.is_empty() {
            return self.first_that_may_start(&fitting);
        }
        let why = if let Some(failure) = self.recent_failure_of_split() {
            format!("it fits on no other node, and a split has just failed: {failure}")
        } else if let Some(next) = ceiling.and_then(|ceiling| self.make_room(&due, ceiling)) {
            return next;
        } else if let Some(awaited) = self.node_worth_waiting_for(&due) {
            format!(
                "no node has the memory for it while {awaited} is down, is drained or has a full disk; bring that node \
                 back, replace it, or take it out too with `steadfast node shrink`"
            )
        } else {
            return self.first_that_may_start(&due);
        };
        stuck.push(BlockedReplicaMove { shard: due[0].shard, why, needs_another_node: false });
        Evacuation::Rests
    }

    /// Returns a node that takes no replica now, but with which no node would be overfilled. A restart must not cost keys.
    fn node_worth_waiting_for(&self, due: &[ReplicaMove]) -> Option<NodeId> {
        let shard = due.iter().find(|it| !self.has_memory_for(it.to, it.shard))?.shard;
        let staying: Vec<_> = self.map.nodes().keys().copied().filter(|node| !self.is_leaving(*node)).collect();
        let is_away = |node: &NodeId| {
            !self.eligible_targets().any(|it| it == *node) || !self.cluster_state.has_disk_space_for(*node, shard)
        };
        let mut awaited = staying.iter().copied().filter(|node| !self.was_drained_before_removals(*node));
        awaited.find(is_away).filter(|_| self.hold_all_data(&staying, 1_000))
    }

    /// The plans of the running removals have then done without the node, and the operator has accepted them.
    fn was_drained_before_removals(&self, node: NodeId) -> bool {
        let is_removal = |it: &MembershipOperationRecord| {
            it.ended.is_none() && matches!(it.request, MembershipRequest::Remove { .. })
        };
        let mut since = self.map.operations().values().skip_while(|it| !is_removal(it)).peekable();
        self.phase(node) == Some(NodePhase::Draining)
            && since.peek().is_some()
            && since.all(|it| it.request != MembershipRequest::Drain { node })
    }

    fn recent_failure_of_split(&self) -> Option<&String> {
        let latest =
            self.map.operations().values().rfind(|it| matches!(it.request, MembershipRequest::Split { .. }))?;
        let (ended_at, failure) = latest.ended.as_ref()?;
        failure.as_ref().filter(|_| self.cluster_state.now.is_some_and(|now| now.0 < ended_at.0 + SPLIT_RETRY_PAUSE_MS))
    }

    /// Returns the move that is made if memory does not speak against it.
    fn move_from_leaving_node(&self, shard: ShardId, stuck: &mut Vec<BlockedReplicaMove>) -> Option<ReplicaMove> {
        let (old, facts) = (&self.target_nodes[&shard], self.cluster_state);
        let from = old.iter().copied().filter(|it| self.is_leaving(*it)).min_by_key(|it| facts.is_fit(*it))?;
        let heir = self.heir_of(from).filter(|heir| !old.contains(heir));
        if heir.is_some_and(|heir| self.phase(heir) == Some(NodePhase::Joining)) {
            return None;
        }
        let heir = heir.filter(|heir| self.takers_of(shard).any(|taker| taker == *heir));
        let Some(to) = heir.or_else(|| self.best_target_node(shard, &self.nodes_besides(shard, from))) else {
            let count = old.len();
            let fewer = if 3 < count { ", or keep fewer replicas with `steadfast cluster replicas 3`" } else { "" };
            let why = format!(
                "no other node can take the replica on {from}: each has one, is draining, has no room on its disk, or \
                 cannot be reached; add a node first{fewer}"
            );
            stuck.push(BlockedReplicaMove { shard, why, needs_another_node: true });
            return None;
        };
        self.place_or_record_block(shard, old, with_node_replaced(old, from, to), stuck)?;
        Some(ReplicaMove { shard, from, to })
    }

    fn heir_of(&self, node: NodeId) -> Option<NodeId> {
        if let NodePhase::Leaving { replacement } = self.phase(node)? { replacement } else { None }
    }

    fn nodes_besides(&self, shard: ShardId, node: NodeId) -> Vec<NodeId> {
        self.target_nodes[&shard].iter().copied().filter(|it| *it != node).collect()
    }

    /// Returns the nodes that could take a replica of a shard, if they had the memory.
    fn takers_of(&self, shard: ShardId) -> impl Iterator<Item = NodeId> {
        let others = self.eligible_targets().filter(move |node| !self.target_nodes[&shard].contains(node));
        others.filter(move |node| self.cluster_state.has_disk_space_for(*node, shard))
    }

    /// Whether these nodes hold all their replicas and those of the leaving nodes, if each is so full.
    fn hold_all_data(&self, nodes: &[NodeId], permille: u64) -> bool {
        let facts = self.cluster_state;
        let one_copy_bytes = facts.data_bytes(self.target_nodes.keys().copied());
        let leaving = self.map.nodes().keys().copied().filter(|node| self.is_leaving(*node));
        let needed = leaving.chain(nodes.iter().copied()).map(|node| facts.data_bytes(self.shards_on(node)));
        let offered = nodes.iter().copied().map(|node| facts.memory_bytes(node, permille).min(one_copy_bytes));
        needed.sum::<u64>() <= offered.sum()
    }

    fn with_roomy_target(&self, due: ReplicaMove, ceiling: Option<u64>) -> Option<ReplicaMove> {
        let (ReplicaMove { shard, from, to }, facts) = (due, self.cluster_state);
        // The heir of a full node is as full.
        let full_bytes = facts.memory_bytes(to, 1_000);
        let heir_bytes_max = match ceiling {
            Some(_) => facts.memory_bytes(to, TIGHT_PERMILLE),
            None => full_bytes.saturating_add(heir_overdraft_bytes(full_bytes)),
        };
        if self.heir_of(from) == Some(to) && self.held_bytes[&to] + self.bytes(shard) <= heir_bytes_max {
            return Some(due);
        }
        let (staying, weighs_bytes) = (self.nodes_besides(shard, from), self.weighs_bytes());
        let fits = |node: &NodeId| self.bytes(shard) <= self.room_bytes(*node, ceiling.unwrap_or(TIGHT_PERMILLE));
        let to = self.takers_of(shard).filter(fits).min_by_key(|&node| {
            let fullness = self.permille_full(node, self.bytes(shard)).filter(|_| weighs_bytes);
            (self.count_in_same_zone(node, &staying), fullness, self.load(node, 1), node)
        })?;
        Some(ReplicaMove { to, ..due })
    }

    fn first_that_may_start(&self, moves: &[ReplicaMove]) -> Evacuation {
        let mut ready = moves.iter().filter(|it| self.can_start_move_to(it.shard, it.to));
        ready.find_map(|it| self.step_for(*it)).map_or(Evacuation::Waits, Evacuation::Step)
    }

    fn step_for(&self, ReplicaMove { shard, from, to }: ReplicaMove) -> Option<MembershipOperationStep> {
        let old = &self.target_nodes[&shard];
        self.place_if_safe(shard, old, with_node_replaced(old, from, to))
    }

    /// `None`: nothing helps.
    fn make_room(&self, due: &[ReplicaMove], ceiling: u64) -> Option<Evacuation> {
        if self.target_nodes.keys().any(|shard| *shard != ShardId::META && self.is_changing(*shard)) {
            return Some(Evacuation::Waits);
        }
        let Some(operation) = self.target_nodes.keys().find_map(|shard| self.map.operation_resharding(*shard)) else {
            // Moves for one shard could undo those for another.
            let largest = due.iter().map(|it| it.shard).max_by_key(|shard| self.bytes(*shard))?;
            return self.make_room_for(largest, ceiling).map(Evacuation::Step);
        };
        if let MembershipRequest::Merge { .. } = self.map.operations()[&operation].request {
            let failed = Some("a node is leaving, and its data needs the room; the shards are unchanged".to_owned());
            return Some(Evacuation::Step(MembershipOperationStep::End { operation, failed }));
        }
        Some(Evacuation::Waits)
    }

    fn make_room_for(&self, shard: ShardId, ceiling: u64) -> Option<MembershipOperationStep> {
        let room = |node: NodeId| self.room_bytes(node, ceiling);
        let roomiest = self.takers_of(shard).max_by_key(|node| room(*node))?;
        let mut moves = self.moves_that_make_room(shard, roomiest);
        let in_same_zone = |it: &ReplicaMove| self.count_in_same_zone(it.to, &self.nodes_besides(it.shard, it.from));
        moves.sort_by_key(|it| (in_same_zone(it), Reverse((room(it.to), room(it.from), self.bytes(it.shard)))));
        let whole = || moves.iter().filter(|it| self.bytes(it.shard) <= room(it.to));
        let suffices = |it: &&ReplicaMove| self.bytes(shard) <= room(it.from) + self.bytes(it.shard);
        let split_itself = || self.split_for(shard, roomiest, ceiling);
        let has_most_room = moves.first().is_none_or(|it| room(it.to) <= room(roomiest));

        let mut step = whole().filter(suffices).find_map(|it| self.step_for(*it));
        step = step.or_else(|| split_itself().filter(|_| has_most_room));
        step = step.or_else(|| whole().find_map(|it| self.step_for(*it)));
        step = step.or_else(|| moves.iter().find_map(|it| self.split_for(it.shard, it.to, ceiling)));
        step.or_else(split_itself)
    }

    /// Returns the moves of other shards from the nodes without `wanting` to those with it, and from `roomiest` to any.
    fn moves_that_make_room(&self, wanting: ShardId, roomiest: NodeId) -> Vec<ReplicaMove> {
        let mut moves = Vec::new();
        for from in self.takers_of(wanting) {
            let helps = |to: &NodeId| from == roomiest || self.target_nodes[&wanting].contains(to);
            for shard in self.shards_on(from).filter(|shard| 0 < self.bytes(*shard)) {
                moves.extend(self.takers_of(shard).filter(helps).map(|to| ReplicaMove { shard, from, to }));
            }
        }
        moves
    }

    /// Splits a shard so that one child fits on a node.
    fn split_for(&self, shard: ShardId, node: NodeId, ceiling: u64) -> Option<MembershipOperationStep> {
        let (facts, room_bytes) = (self.cluster_state, self.room_bytes(node, ceiling));
        if room_bytes < facts.memory_bytes(node, ROOM_PERMILLE_MIN)
            || why_nodes_unfit(self.map, facts, &[shard]).is_some()
        {
            return None;
        }
        // Samples are not exact, and the shard may grow.
        let child_bytes = (self.bytes(shard) / 2).min(room_bytes - room_bytes / 5);
        let at = facts.slot_after_bytes(&self.map.shards()[&shard], child_bytes)?;
        let request = MembershipRequest::Split { shard, at };
        self.map.slots_of_children(&request)?;
        let requested_by = format!("policy a node is leaving, and {node} has room for only a part of shard {shard}");
        Some(MembershipOperationStep::Begin { request, requested_by, history_max: limits::OPERATIONS_KEPT_MAX })
    }
}
