//! Where a shard's clients are (decision 15). A request that arrives at a follower costs about half as much again, so the
//! node at which most arrive should lead.
//!
//! Only requests that had to be forwarded draw a leader to a node. Clients that find the leader by themselves therefore
//! move nothing, and leaders stay spread for them. Every replica's node sees the same rates and draws the same
//! conclusion, so a new leader knows why it leads.

use steadfast_codec::types::NodeId;
use steadfast_io::transport::exchange::ArrivalRates;

/// Fewer requests per second say nothing: moving their leader would save too little.
const RATE_MIN: u64 = 50;
/// The share of a shard's requests, in percent, with which a node draws the leader.
const DRAWING_PERCENT: u64 = 75;
/// The share with which it keeps the leader.
const KEEPING_PERCENT: u64 = 50;
/// For how many observations in a row a node must draw the leader. The rates of peers are up to three seconds old, and a
/// client that has followed the leader must not count at the node that it has left.
const DRAWING_OBSERVATIONS: u32 = 5;
/// After how many observations in a row of requests elsewhere a node loses the leader.
const LOSING_OBSERVATIONS: u32 = 10;
/// After how many observations in a row of hardly any requests a node loses the leader.
const IDLE_OBSERVATIONS: u32 = 600;

/// Finds the node that has most clients of one shard, from an observation every second.
#[derive(Debug, Default)]
pub(super) struct ClientLocator {
    node: Option<NodeId>,
    /// The follower that has lately had most requests, and in how many observations.
    drawing: Option<(NodeId, u32)>,
    losing: u32,
    idle: u32,
}

impl ClientLocator {
    /// Returns the node that should lead for the sake of the shard's clients.
    pub(super) fn node(&self) -> Option<NodeId> {
        self.node
    }

    pub(super) fn observe(&mut self, leader: Option<NodeId>, arrivals: &[(NodeId, ArrivalRates)]) {
        let total: u64 = arrivals.iter().map(|(_, it)| u64::from(it.settled) + u64::from(it.routed)).sum();
        let with_share = |percent: u64| {
            let nodes = arrivals.iter().filter(move |(_, it)| percent * total <= 100 * u64::from(it.settled));
            nodes.map(|(node, _)| *node)
        };
        if total < RATE_MIN {
            (self.drawing, self.idle) = (None, self.idle.saturating_add(1));
        } else {
            let follower = with_share(DRAWING_PERCENT).find(|node| leader.is_some_and(|leader| leader != *node));
            let times_of = |node| self.drawing.filter(|(last, _)| *last == node).map_or(0, |(_, times)| times);
            self.drawing = follower.map(|node| (node, times_of(node).saturating_add(1)));
            let keeps = with_share(KEEPING_PERCENT).any(|node| Some(node) == self.node);
            (self.losing, self.idle) = (if keeps { 0 } else { self.losing.saturating_add(1) }, 0);
        }
        if let Some((node, DRAWING_OBSERVATIONS..)) = self.drawing {
            (self.node, self.losing) = (Some(node), 0);
        } else if LOSING_OBSERVATIONS <= self.losing || IDLE_OBSERVATIONS <= self.idle {
            self.node = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A shard that prefers node 1, and whose leader is at once where it should be.
    #[derive(Default)]
    struct Followed {
        locator: ClientLocator,
        moves: usize,
    }

    impl Followed {
        fn leader(&self) -> u32 {
            self.locator.node().map_or(1, |node| node.0)
        }

        /// Passes `seconds` with these settled rates at nodes 1 to 3, and `routed` requests at the leader.
        fn run(&mut self, seconds: u32, settled: [u32; 3], routed: u32) -> u32 {
            for _ in 0..seconds {
                let leader = self.leader();
                let rates = |(node, settled)| {
                    (NodeId(node), ArrivalRates { settled, routed: if node == leader { routed } else { 0 } })
                };
                self.locator.observe(Some(NodeId(leader)), &(1..).zip(settled).map(rates).collect::<Vec<_>>());
                self.moves += usize::from(leader != self.leader());
            }
            self.leader()
        }
    }

    #[test]
    fn a_leader_goes_to_its_clients_and_stays_through_their_pauses() {
        let mut shard = Followed::default();
        assert_eq!(shard.run(4, [0, 1_000, 0], 0), 1);
        assert_eq!(shard.run(1, [0, 1_000, 0], 0), 2);
        assert_eq!(shard.run(599, [1, 1, 1], 0), 2);
        assert_eq!(shard.run(1, [1, 1, 1], 0), 1);
    }

    #[test]
    fn a_leader_returns_once_its_clients_are_spread_or_routed() {
        for (settled, routed) in [([300, 400, 300], 0), ([0, 100, 0], 900)] {
            let mut shard = Followed::default();
            assert_eq!(shard.run(5, [0, 1_000, 0], 0), 2);
            assert_eq!(shard.run(9, settled, routed), 2);
            assert_eq!(shard.run(100, settled, routed), 1);
            assert_eq!(shard.moves, 2);
        }
    }

    #[test]
    fn requests_that_arrive_at_the_leader_do_not_hold_it() {
        let mut locator = ClientLocator::default();
        (0..100)
            .for_each(|_| locator.observe(Some(NodeId(2)), &[(NodeId(2), ArrivalRates { settled: 999, routed: 0 })]));
        assert_eq!(locator.node(), None);
    }

    #[test]
    fn bursts_and_wavering_shares_move_a_leader_once_at_most() {
        let (mut bursts, mut wavering) = (Followed::default(), Followed::default());
        for _ in 0..100 {
            bursts.run(4, [0, 1_000, 0], 0);
            bursts.run(4, [0, 0, 1_000], 0);
            wavering.run(30, [0, 800, 200], 0);
            wavering.run(30, [0, 520, 480], 0);
        }
        assert_eq!((bursts.moves, wavering.moves), (0, 1));
    }
}
