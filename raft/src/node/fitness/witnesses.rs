//! Whose fault a slow link is, by what third nodes find of their own links to its ends.

use std::collections::BTreeMap;
use std::time::Duration;

use steadfast_codec::CollectMap;
use steadfast_codec::types::NodeId;
use tokio::time::Instant;

use super::PingAnswer;
use super::verdict::WaitLimits;

/// For how long a node leaves leading to others after one of its links was slow. Congestion ends when its leaders go.
const SLOW_LINK_PROBATION: Duration = Duration::from_secs(20);

/// What a node has found, and the last answers of its connected neighbours.
pub(super) struct LinkFindings<'a> {
    pub(super) me: NodeId,
    pub(super) own: &'a PingAnswer,
    pub(super) peers: BTreeMap<NodeId, Option<&'a PingAnswer>>,
    pub(super) limits: WaitLimits,
}

/// Decides whether a node leaves leading to others because of one slow link.
#[derive(Debug, Default)]
pub(super) struct SlowLinkJudge {
    /// For how long there has been a better placed peer, without a break.
    found_for: Duration,
    /// The peer that was last better placed for long enough, and when.
    better_placed: Option<(NodeId, Instant)>,
}

impl SlowLinkJudge {
    /// Takes in the findings of the last `interval`, and returns whether the node has a slow link.
    pub(super) fn judge(&mut self, findings: &LinkFindings<'_>, interval: Duration) -> bool {
        let found = findings.better_placed_peer();
        self.found_for = if found.is_some() { self.found_for + interval } else { Duration::ZERO };
        // A pause of either end delays whichever ping is open. That lateness wears off within `wait`; a slow link's lasts.
        let lasting = found.filter(|_| findings.limits.wait * 3 / 2 <= self.found_for);
        let still_holds =
            |(peer, at): &(NodeId, Instant)| at.elapsed() < SLOW_LINK_PROBATION && findings.is_well(*peer);
        self.better_placed = lasting.map(|peer| (peer, Instant::now())).or(self.better_placed.filter(still_holds));
        self.better_placed.is_some()
    }
}

/// One of the lists of neighbours in a [`PingAnswer`].
type ListOfNodes = fn(&PingAnswer) -> &Vec<NodeId>;

impl LinkFindings<'_> {
    /// Returns each peer whose link to this node is late, and its witnesses: the nodes that have a late link to it too,
    /// are well, and are in touch with this one.
    pub(super) fn witnesses_of_late_nodes(&self) -> BTreeMap<NodeId, Vec<NodeId>> {
        let is_late = |one, other| self.either_lists(|it| &it.late_nodes, one, other);
        let nodes = self.peers.keys().copied().chain([self.me]);
        let (late, timely): (Vec<_>, Vec<_>) = nodes.partition(|node| is_late(self.me, *node));
        let well = timely.into_iter().filter(|node| self.is_well(*node));
        late.into_iter().map(|node| (node, well.clone().filter(|it| is_late(*it, node)).collect())).collect_map()
    }

    /// Returns a peer that would make a better leader: it is well, and has quick links both to this node and to one that
    /// this node reaches slowly.
    pub(super) fn better_placed_peer(&self) -> Option<NodeId> {
        let is_quick = |from, to| self.lists(|it| &it.quick_nodes, from, to);
        let slow = self.peers.keys().copied().filter(|node| self.either_lists(|it| &it.slow_nodes, self.me, *node));
        let mut near = self.peers.keys().copied().filter(|node| is_quick(self.me, *node) && self.is_well(*node));
        near.find(|near| slow.clone().any(|slow| is_quick(*near, slow)))
    }

    fn is_well(&self, node: NodeId) -> bool {
        self.answer_of(node).is_some_and(|it| it.vitals.is_well(self.limits))
    }

    fn answer_of(&self, node: NodeId) -> Option<&PingAnswer> {
        if node == self.me { Some(self.own) } else { *self.peers.get(&node)? }
    }

    fn lists(&self, list: ListOfNodes, from: NodeId, to: NodeId) -> bool {
        self.answer_of(from).is_some_and(|it| list(it).contains(&to))
    }

    /// Each end of a link has a connection of its own, and only one of them may be congested.
    fn either_lists(&self, list: ListOfNodes, one: NodeId, other: NodeId) -> bool {
        self.lists(list, one, other) || self.lists(list, other, one)
    }
}
