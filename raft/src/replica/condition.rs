//! What a node has measured of itself and its peers, as far as its replicas and its timeouts go by it (decision 53).
//! [`crate::node::fitness`] renews it ten times a second.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use steadfast_codec::types::NodeId;
use steadfast_sys::mutant::Mutant;

/// The longest round trip or sync that lengthens a timeout, so that a stall does not lengthen it without end.
pub(crate) const DELAY_MAX: Duration = Duration::from_secs(5);

/// From this round trip or sync on, requests wait longer than they compute, and steps are overlapped (decision 56).
pub(crate) const SLOW_STEP_MIN: Duration = Duration::from_micros(500);

/// The latest [`NodeCondition`]. Every read of a shard may need it, so it has no lock.
pub type SharedCondition = Arc<ArcSwap<NodeCondition>>;

/// The default is a node that has found nothing slow.
#[derive(Clone, Debug, Default)]
pub struct NodeCondition {
    /// Whether the node should leave leading to others.
    pub(crate) declines_leading: bool,
    /// The nodes whose links to this one are too slow for a lease. Each has its witnesses: the nodes that find the same,
    /// are well, and are in touch with this one.
    pub(crate) late_nodes: BTreeMap<NodeId, Vec<NodeId>>,
    /// Whether whatever waits for the node's log should expect to wait long.
    pub(crate) is_disk_stalled: bool,
    /// The delays of the node itself, and of the connected nodes with which it shares a shard.
    pub(crate) delays: BTreeMap<NodeId, NodeDelays>,
    /// The longest round trip to any of those nodes that has lasted.
    pub(crate) slowest_round_trip: Duration,
    pub(crate) slow_step: Option<SlowStep>,
}

/// What takes a majority [`SLOW_STEP_MIN`] or longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlowStep {
    /// Even the quickest recent ping, as between zones. Syncs may be slow too.
    RoundTrip,
    Sync,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct NodeDelays {
    /// The round trip from here, also one that has not ended.
    pub(crate) round_trip: Duration,
    pub(crate) sync: Duration,
}

impl NodeCondition {
    pub(crate) fn are_peers_far(&self) -> bool {
        self.slow_step == Some(SlowStep::RoundTrip)
    }

    /// Lengthens a timeout for a quorum check, which a request may reach by a hop and find behind another.
    pub fn allow_for_round_trips(&self, timeout: Duration) -> Duration {
        if Mutant::FixedReplyTimeouts.is_enabled() {
            return timeout;
        }
        timeout + 3 * self.slowest_round_trip.min(DELAY_MAX)
    }

    /// Lengthens a timeout for a commit.
    pub fn allow_for_commit(&self, timeout: Duration) -> Duration {
        self.allow_for_round_trips(timeout) + 2 * self.majority_delays(self.delays.keys().copied()).sync
    }

    /// Returns how long a majority of `voters` needs at least to store something.
    pub(crate) fn commit_time(&self, voters: impl Iterator<Item = NodeId>) -> Duration {
        let NodeDelays { round_trip, sync } = self.majority_delays(voters);
        round_trip + sync
    }

    /// Returns the delays of the quickest majority of `voters`, or of all that are connected if they are fewer.
    fn majority_delays(&self, voters: impl Iterator<Item = NodeId>) -> NodeDelays {
        let delays: Vec<_> = voters.map(|node| self.delays.get(&node)).collect();
        let of_majority = |delay: fn(&NodeDelays) -> Duration| {
            let mut known: Vec<_> = delays.iter().copied().flatten().map(delay).collect();
            known.sort_unstable();
            known.get(delays.len() / 2).or(known.last()).map_or(Duration::ZERO, |it| DELAY_MAX.min(*it))
        };
        NodeDelays { round_trip: of_majority(|it| it.round_trip), sync: of_majority(|it| it.sync) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_node_lengthens_a_commit_only_if_the_majority_needs_it() {
        let commit_ms = |syncs_ms: &[(u32, u64)]| {
            let delays = |ms| NodeDelays { sync: Duration::from_millis(ms), ..NodeDelays::default() };
            let delays = syncs_ms.iter().map(|&(node, ms)| (NodeId(node), delays(ms))).collect();
            NodeCondition { delays, ..NodeCondition::default() }.commit_time((1..=3).map(NodeId)).as_millis()
        };
        assert_eq!(commit_ms(&[(1, 900), (2, 2), (3, 1)]), 2);
        assert_eq!(commit_ms(&[(1, 900), (2, 2)]), 900, "node 3 is down");
        assert_eq!(commit_ms(&[(1, 900), (2, 2), (4, 1)]), 900, "node 4 has no vote");
        assert_eq!(commit_ms(&[(1, 60_000), (2, 60_000), (3, 1)]), DELAY_MAX.as_millis());
    }
}
