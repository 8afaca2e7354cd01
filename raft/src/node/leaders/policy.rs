//! The leader balancing policy: a pure function of a [`LeaderBalancerInput`], so tests can run years of faults.
//!
//! ```text
//!   nodes of the shard, in order of preference      n2        n3        n1
//!                                                   away      stable    leads (me)
//!     those that are away are passed over                     ^ transfer
//!     one that has only just come, or lags, is waited for
//!     the first that is left is me: stay
//! ```
//!
//! Going to the next best while a better one is about to be back would move the shard twice.
//!
//! The orders are made so that leaders are even with all nodes up, and with any one down. So each leader looks at its
//! own shard alone, and yet the whole comes out even; no two nodes have to agree on anything.
//!
//! # What is kept from moving
//!
//! - A shard goes only to a node that is [`LeaderEligibility::Ready`], has been connected without a break
//!   for [`limits::LEADER_STABLE_MIN`], votes, has answered lately and is caught up.
//! - It stays where it is for [`limits::LEADER_STABLE_MIN`] after each change of leader, and for
//!   [`limits::MANUAL_LEADER_HOLD`] where an operator chose.
//! - It stays while a commit takes more than [`COMMIT_TIME_MAX`].
//! - It moves at most [`limits::TRANSFERS_MAX`] times in [`limits::TRANSFERS_WINDOW`], whoever led
//!   it meanwhile ([`crate::node::leaders`]).
//! - A node transfers one shard at a time, because a decision is one shard; and none while it is
//!   about to stop, cannot write, has a broken link or is not fit: then it gives away all it leads, by [`pick_successor`].
//!   Only a node that stops, or whose disk has stalled, considers the followers whose logs are far behind.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ShardId};
use steadfast_io::transport::exchange::LeaderEligibility;

/// A transfer pauses writes for the time of four or five commits. With slower ones, that costs more than an even spread
/// gains.
const COMMIT_TIME_MAX: Duration = Duration::from_millis(200);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaderBalancerInput {
    pub(super) me: NodeId,
    pub(super) eligibility: LeaderEligibility,
    /// The other nodes that this node is connected to.
    pub(super) nodes: BTreeMap<NodeId, LeaderBalancerNodeInput>,
    /// The shards that this node knows of, by id.
    pub(super) shards: Vec<LeaderBalancerShardInput>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LeaderBalancerNodeInput {
    pub(super) eligibility: LeaderEligibility,
    /// How long the node has been connected without a break.
    pub(super) connected_for: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaderBalancerShardInput {
    pub(super) shard: ShardId,
    /// The nodes of the shard's replicas, in the order in which they should lead.
    pub(super) preferred: Vec<NodeId>,
    /// Who leads the shard, as far as this node knows.
    pub(super) leader: Option<NodeId>,
    /// What this node knows of the shard as its leader. `None`: this node does not lead it.
    pub(super) leader_view: Option<Leadership>,
    /// How many leadership transfers the shard had in the last [`limits::TRANSFERS_WINDOW`].
    pub(super) transfers: usize,
    pub(super) is_operator_choice: bool,
}

/// What leader balancing knows of a shard that this node leads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Leadership {
    pub(super) leading_for: Duration,
    /// Whether the voters are being changed.
    pub(super) joint: bool,
    /// How long a majority of the voters needs at least to store something.
    pub(super) commit_time: Duration,
    /// The other voters that responded recently, and whether they are caught up.
    pub(super) followers: BTreeMap<NodeId, bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PeerPresence {
    /// The peer has been connected long enough to be asked to lead.
    Stable,
    JustConnected,
    /// The peer is not connected, or declines to lead.
    Unavailable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PlannedLeaderTransfer {
    pub(super) shard: ShardId,
    pub(super) to: NodeId,
}

pub(super) fn next_leader_transfer(view: &LeaderBalancerInput) -> Option<PlannedLeaderTransfer> {
    if view.eligibility != LeaderEligibility::Ready {
        return None;
    }
    view.shards.iter().find_map(|shard| transfer_to_better_leader(view, shard))
}

fn transfer_to_better_leader(
    view: &LeaderBalancerInput,
    shard: &LeaderBalancerShardInput,
) -> Option<PlannedLeaderTransfer> {
    let led = shard.leader_view.as_ref()?;
    let settled = limits::LEADER_STABLE_MIN <= led.leading_for && !led.joint && !shard.is_operator_choice;
    if !settled || limits::TRANSFERS_MAX <= shard.transfers || COMMIT_TIME_MAX < led.commit_time {
        return None;
    }
    for &node in &shard.preferred {
        if node == view.me {
            return None;
        }
        match (view.presence(node), led.followers.get(&node)) {
            (PeerPresence::Unavailable, _) | (PeerPresence::Stable, None) => {}
            (PeerPresence::JustConnected, _) | (PeerPresence::Stable, Some(false)) => return None,
            (PeerPresence::Stable, Some(true)) => {
                return Some(PlannedLeaderTransfer { shard: shard.shard, to: node });
            }
        }
    }
    None
}

/// Picks a shard's next leader: the eligible node that leads the fewest shards, then the preferred one. Nodes that lag
/// or have just connected are a last resort. `given`: handovers that are under way.
pub(super) fn pick_successor(
    view: &LeaderBalancerInput,
    shard: &LeaderBalancerShardInput,
    given: &BTreeMap<ShardId, NodeId>,
) -> Option<NodeId> {
    let led = shard.leader_view.as_ref().filter(|led| !led.joint)?;
    let leader = |it: &LeaderBalancerShardInput| given.get(&it.shard).copied().or(it.leader);
    let leads = |node| view.shards.iter().filter(|it| leader(it) == Some(node)).count();
    let rank = |node: NodeId| shard.preferred.iter().position(|it| *it == node);
    let able = led.followers.iter().filter(|(node, _)| view.presence(**node) != PeerPresence::Unavailable);
    let of = |(&node, &caught_up): (&NodeId, &bool)| {
        let unfit = (!caught_up, view.presence(node));
        (unfit, leads(node), rank(node).unwrap_or(usize::MAX), node)
    };
    able.map(of).min().map(|(.., node)| node)
}

/// Whether this node cannot reach one of `others` although most of its connected peers do. `links` has those peers, each
/// with its own connected peers. A node that few can reach is at fault itself.
pub(super) fn has_broken_link(
    mut others: impl Iterator<Item = NodeId>,
    links: &BTreeMap<NodeId, BTreeSet<NodeId>>,
) -> bool {
    let reaching = |node: NodeId| links.values().filter(|its_peers| its_peers.contains(&node)).count();
    others.any(|node| !links.contains_key(&node) && links.len() < 2 * reaching(node))
}

impl LeaderBalancerInput {
    fn presence(&self, node: NodeId) -> PeerPresence {
        match self.nodes.get(&node) {
            Some(it) if it.eligibility != LeaderEligibility::Ready => PeerPresence::Unavailable,
            Some(it) if it.connected_for < limits::LEADER_STABLE_MIN => PeerPresence::JustConnected,
            Some(_) => PeerPresence::Stable,
            None => PeerPresence::Unavailable,
        }
    }
}
