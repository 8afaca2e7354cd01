//! Logs when this node loses a peer or a quorum, and when it has them back.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use steadfast_codec::CollectMap;
use steadfast_codec::types::{NodeId, ShardId};
use tokio::time::{Instant, sleep};

use super::StatusMonitor;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Connectivity checks in a row, one a second, that a peer must miss to count as lost, rather than restarting.
const MISSES_MIN: u32 = 3;
const KEPT_EVENTS_MAX: usize = 100;
const NAMED_SHARDS_MAX: usize = 12;

#[derive(Clone, Debug)]
struct Connectivity {
    /// The peers, and why each that is missing cannot be reached.
    peers: BTreeMap<NodeId, Option<String>>,
    /// Who votes in each shard that has a replica on this node: one set, or two while the members change.
    voters: BTreeMap<ShardId, Vec<Vec<NodeId>>>,
}

/// The outages that were logged and still last.
#[derive(Debug, Default)]
struct Outages {
    /// How many checks in a row each peer has missed.
    missing: BTreeMap<NodeId, u32>,
    /// Shards of which no majority can be reached.
    without_quorum: BTreeSet<ShardId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OutageEvent {
    PeerLost(NodeId, String),
    PeerBack(NodeId),
    MajorityLost(ShardList),
    MajorityBack(ShardList),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardList(pub BTreeSet<ShardId>);

impl fmt::Display for ShardList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(shards) = self;
        if NAMED_SHARDS_MAX < shards.len() {
            return write!(f, "{} shards", shards.len());
        }
        let names: Vec<_> = shards.iter().map(ShardId::to_string).collect();
        f.write_str(&names.join(" "))
    }
}

/// Logs, once a second, the peers and quorums that were lost or came back, until the node stops.
pub fn log_outages(monitor: Arc<StatusMonitor>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut reported = Outages::default();
        loop {
            sleep(CHECK_INTERVAL).await;
            if monitor.ctx.tasks.is_stopping() {
                return;
            }
            for event in reported.update(monitor.connectivity()) {
                event.log();
                let mut kept = monitor.outages.lock();
                kept.push_back((Instant::now(), event));
                if KEPT_EVENTS_MAX < kept.len() {
                    kept.pop_front();
                }
            }
        }
    })
}

impl Outages {
    /// Returns the outages that have begun or ended since the last update.
    fn update(&mut self, now: Connectivity) -> Vec<OutageEvent> {
        let mut events = Vec::new();
        self.missing.retain(|node, _| now.peers.contains_key(node));
        for (node, missing) in now.peers {
            let Some(why) = missing else {
                let was_lost = self.missing.remove(&node).is_some_and(|misses| MISSES_MIN <= misses);
                events.extend(was_lost.then_some(OutageEvent::PeerBack(node)));
                continue;
            };
            let misses = self.missing.entry(node).or_default();
            *misses = misses.saturating_add(1);
            if *misses == MISSES_MIN {
                events.push(OutageEvent::PeerLost(node, why));
            }
        }
        let lost = |node: &&NodeId| self.missing.get(node).is_some_and(|misses| MISSES_MIN <= *misses);
        let has_majority = |set: &Vec<NodeId>| set.is_empty() || 2 * set.iter().filter(lost).count() < set.len();
        let without_quorum = now.voters.into_iter().filter(|(_, sets)| !sets.iter().all(has_majority));
        let without_quorum: BTreeSet<_> = without_quorum.map(|(shard, _)| shard).collect();
        let [new, over] = [&without_quorum - &self.without_quorum, &self.without_quorum - &without_quorum];
        events.extend((!new.is_empty()).then_some(OutageEvent::MajorityLost(ShardList(new))));
        events.extend((!over.is_empty()).then_some(OutageEvent::MajorityBack(ShardList(over))));
        self.without_quorum = without_quorum;
        events
    }
}

impl StatusMonitor {
    fn connectivity(&self) -> Connectivity {
        let peers = self.ctx.transport().peers().into_iter().map(|peer| {
            let why = || peer.unreachable_reason().map_or_else(|| "no answer".to_owned(), |it| it.why);
            (peer.node_id(), (!peer.is_connected()).then(why))
        });
        let voters = self.replicas.serving().into_iter().map(|shard| (shard.group().shard, shard.voter_sets()));
        Connectivity { peers: peers.collect_map(), voters: voters.collect_map() }
    }
}

impl OutageEvent {
    fn log(&self) {
        match self {
            Self::PeerLost(peer, why) => tracing::warn!(%peer, why, "a node is unreachable"),
            Self::PeerBack(peer) => tracing::info!(%peer, "a node is back"),
            Self::MajorityLost(shards) => tracing::warn!(
                %shards,
                "the majority is lost: these shards serve no writes or linearizable reads here"
            ),
            Self::MajorityBack(shards) => tracing::info!(%shards, "the majority is back"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Node 1 of three, which misses these peers. Shard 0 is everywhere, shard 1 at nodes 1 and 2 alone.
    fn observation_missing(missing: &[u32]) -> Connectivity {
        let peer = |id: u32| (NodeId(id), missing.contains(&id).then(|| "refused".to_owned()));
        let all = [1, 2, 3].map(NodeId).to_vec();
        let voters = [(ShardId(0), vec![all.clone()]), (ShardId(1), vec![all[..2].to_vec()])];
        Connectivity { peers: [2, 3].map(peer).into(), voters: voters.into() }
    }

    fn shard_set<const N: usize>(ids: [u32; N]) -> ShardList {
        ShardList(ids.map(ShardId).into())
    }

    #[test]
    fn each_outage_transition_is_logged_once() {
        let mut reported = Outages::default();
        let mut misses = |missing: &[u32], misses: u32| {
            (0..misses).flat_map(|_| reported.update(observation_missing(missing))).collect::<Vec<_>>()
        };
        assert_eq!(misses(&[], 5), []);
        assert_eq!(misses(&[2], MISSES_MIN - 1), [], "it restarts");
        assert_eq!(misses(&[], 1), []);
        let lost = |id| OutageEvent::PeerLost(NodeId(id), "refused".to_owned());
        assert_eq!(misses(&[3], 20), [lost(3)]);
        assert_eq!(misses(&[2, 3], 20), [lost(2), OutageEvent::MajorityLost(shard_set([0, 1]))]);
        let back = [OutageEvent::PeerBack(NodeId(3)), OutageEvent::MajorityBack(shard_set([0]))];
        assert_eq!(misses(&[2], 20), back);
        assert_eq!(misses(&[], 20), [OutageEvent::PeerBack(NodeId(2)), OutageEvent::MajorityBack(shard_set([1]))]);
        // One that leaves the cluster is not lost.
        let gone = Connectivity { peers: BTreeMap::new(), ..observation_missing(&[]) };
        assert_eq!(reported.update(gone), []);
    }

    #[test]
    fn long_shard_lists_are_logged_as_a_count() {
        assert_eq!(shard_set([0, 7]).to_string(), "s0 s7");
        assert_eq!(ShardList((0..13).map(ShardId).collect()).to_string(), "13 shards");
    }
}
