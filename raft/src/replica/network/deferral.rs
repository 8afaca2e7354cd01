//! What a busy leader puts off, so that followers handle several entries at once (decision 14).
//!
//! ```text
//!   entries             7    8    9  |  10   11   12 |        | ends a period
//!   required follower   7    8    9  |  10   11   12 |        told of commits once a period
//!   spare follower                   | 7 to 9        | 10 to 12
//! ```
//!
//! A follower's cost is mostly per request: a read, a sync, a reply and their wake-ups. A quorum needs only the voters
//! that come next after the leader in the order of node ids. The other followers are *spare*, and get their entries
//! once per [`limits::SPARE_FOLLOWER_PERIOD`]. To Raft that is a slow link.
//!
//! # Invariants
//!
//! - A node with few requests defers nothing.
//! - Nobody is spare while a required follower is silent or much slower, or while the membership is joint. So a
//!   follower that fails delays a client by at most two periods.
//! - The [preferred candidate](crate::replica::election::campaign) is never spare, so it can win at once.

use std::sync::Arc;

use parking_lot::Mutex;
use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ReplicaId, Vote};
use tokio::time::Instant;

use super::FollowerAckTimes;
use crate::replica::write::pacer::ProposalPacer;

/// How many times slower a follower that the leader uses for its quorum may answer than a spare follower.
const SLOWDOWN_MAX: u32 = 2;

/// Decides which entries and commits a busy leader may send later. Cheap to clone; clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReplicationDeferral(Arc<Mutex<Option<RequiredFollowers>>>);

#[derive(Debug)]
struct RequiredFollowers {
    nodes: Vec<NodeId>,
    pacer: ProposalPacer,
}

impl ReplicationDeferral {
    /// Takes note of the voters, before `leader` proposes an entry.
    pub(crate) fn set_voters(&self, leader: NodeId, voter_sets: Vec<Vec<NodeId>>, pacer: &ProposalPacer) {
        let only_set = <[_; 1]>::try_from(voter_sets).ok().filter(|[voters]| voters.contains(&leader));
        *self.0.lock() = only_set.map(|[mut nodes]| {
            let count = nodes.len() / 2;
            nodes.sort_unstable_by_key(|node| (*node <= leader, *node));
            nodes.truncate(count);
            RequiredFollowers { nodes, pacer: pacer.clone() }
        });
    }

    /// Returns until when followers need not learn of further commits.
    pub(super) fn defer_commits_until(&self) -> Option<Instant> {
        self.0.lock().as_ref()?.pacer.period_end_if_busy(limits::SPARE_FOLLOWER_PERIOD)
    }

    /// Returns until when `follower` needs no further entries, if the leader has a majority without it.
    pub(super) fn defer_entries_until(
        &self,
        follower: ReplicaId,
        vote: Vote,
        acks: &FollowerAckTimes,
    ) -> Option<Instant> {
        let required = self.0.lock();
        let RequiredFollowers { nodes, pacer } = required.as_ref().filter(|it| !it.nodes.contains(&follower.node()))?;
        let until = pacer.period_end_if_busy(limits::SPARE_FOLLOWER_PERIOD)?;
        let own = acks.of_node(follower.node(), vote)?;
        let keeps_up = |node: &NodeId| {
            acks.of_node(*node, vote).is_some_and(|it| {
                it.sent.at.elapsed() < limits::SPARE_FOLLOWER_PERIOD && it.latency <= SLOWDOWN_MAX * own.latency
            })
        };
        nodes.iter().all(keeps_up).then_some(until)
    }
}
