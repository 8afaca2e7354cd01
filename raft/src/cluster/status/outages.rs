//! Log messages for operators, once when a condition begins and once when it ends: a lost peer, a
//! lost quorum, a full disk, a [`ClusterWarning`]. Also warns when a peer's latency is too high for the election
//! timers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::limits::{EXCHANGE_INTERVAL, ROUND_TRIPS_KEPT};
use steadfast_codec::types::{NodeId, ShardId};
use tokio::time::sleep;

use super::StatusMonitor;
use super::warnings::ClusterWarning;
use crate::replica::RaftTimers;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks in a row that a peer must miss to count as lost, rather than restarting.
const MISSES_MIN: u32 = 3;
/// Checks in a row without a warning until it counts as resolved: memory may be full on and off.
const RESOLVED_CHECKS_MIN: u32 = 30;
const NAMED_SHARDS_MAX: usize = 12;

#[derive(Clone, Debug, Default)]
struct AlertInputs {
    /// The peers, and why each that is missing cannot be reached.
    peers: BTreeMap<NodeId, Option<String>>,
    /// Who votes in the shards that have a replica here: one set, or two while the members change.
    voters: BTreeMap<ShardId, Vec<Vec<NodeId>>>,
    is_disk_full: bool,
    warnings: Vec<ClusterWarning>,
}

/// The conditions that were logged and still hold.
#[derive(Debug, Default)]
struct ActiveAlerts {
    /// How many checks in a row each peer has missed.
    missing: BTreeMap<NodeId, u32>,
    /// Shards of which no majority can be reached.
    without_quorum: BTreeSet<ShardId>,
    is_disk_full: bool,
    /// By code: the nodes that were named, and the checks since the warning last applied.
    warnings: BTreeMap<&'static str, (BTreeSet<NodeId>, u32)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum AlertEvent {
    PeerLost(NodeId, String),
    PeerBack(NodeId),
    MajorityLost(AlertShardSet),
    MajorityBack(AlertShardSet),
    DiskFull,
    DiskSpaceRecovered,
    Warning(ClusterWarning),
    Resolved(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct AlertShardSet(BTreeSet<ShardId>);

impl fmt::Display for AlertShardSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(shards) = self;
        if NAMED_SHARDS_MAX < shards.len() {
            return write!(f, "{} shards", shards.len());
        }
        let names: Vec<_> = shards.iter().map(ShardId::to_string).collect();
        f.write_str(&names.join(" "))
    }
}

/// Logs changes once a second, until the node stops.
pub(crate) async fn run_alert_logger(monitor: Arc<StatusMonitor>) {
    let mut reported = ActiveAlerts::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        if monitor.ctx.tasks.is_stopping() {
            return;
        }
        for events in reported.update(monitor.observe_alert_conditions()) {
            events.log();
        }
    }
}

impl ActiveAlerts {
    /// Returns what has changed since the last observation.
    fn update(&mut self, now: AlertInputs) -> Vec<AlertEvent> {
        let mut events = Vec::new();
        self.missing.retain(|node, _| now.peers.contains_key(node));
        for (node, missing) in now.peers {
            let Some(why) = missing else {
                let was_lost = self.missing.remove(&node).is_some_and(|misses| MISSES_MIN <= misses);
                events.extend(was_lost.then_some(AlertEvent::PeerBack(node)));
                continue;
            };
            let misses = self.missing.entry(node).or_default();
            *misses = misses.saturating_add(1);
            if *misses == MISSES_MIN {
                events.push(AlertEvent::PeerLost(node, why));
            }
        }
        let lost = |node: &&NodeId| self.missing.get(node).is_some_and(|misses| MISSES_MIN <= *misses);
        let has_majority = |set: &Vec<NodeId>| set.is_empty() || 2 * set.iter().filter(lost).count() < set.len();
        let without_quorum = now.voters.into_iter().filter(|(_, sets)| !sets.iter().all(has_majority));
        let without_quorum: BTreeSet<_> = without_quorum.map(|(shard, _)| shard).collect();
        let [new, over] = [&without_quorum - &self.without_quorum, &self.without_quorum - &without_quorum];
        events.extend((!new.is_empty()).then_some(AlertEvent::MajorityLost(AlertShardSet(new))));
        events.extend((!over.is_empty()).then_some(AlertEvent::MajorityBack(AlertShardSet(over))));
        self.without_quorum = without_quorum;
        if self.is_disk_full != now.is_disk_full {
            self.is_disk_full = now.is_disk_full;
            events.push(if now.is_disk_full { AlertEvent::DiskFull } else { AlertEvent::DiskSpaceRecovered });
        }
        events.extend(self.update_warnings(now.warnings));
        events
    }

    /// Returns the warnings that are new or name another node, and those that are resolved.
    fn update_warnings(&mut self, warnings: Vec<ClusterWarning>) -> Vec<AlertEvent> {
        let mut events = Vec::new();
        self.warnings.values_mut().for_each(|(_, checks)| *checks += 1);
        for warning in warnings {
            let (named, checks) = self.warnings.entry(warning.code).or_default();
            let before = named.len();
            named.extend(&warning.nodes);
            *checks = 0;
            events.extend((before < named.len()).then_some(AlertEvent::Warning(warning)));
        }
        let resolved = self.warnings.extract_if(.., |_, (_, checks)| RESOLVED_CHECKS_MIN <= *checks);
        events.extend(resolved.map(|(code, _)| AlertEvent::Resolved(code)));
        events
    }
}

impl StatusMonitor {
    fn observe_alert_conditions(&self) -> AlertInputs {
        let peers = self.ctx.transport().peers().into_iter().map(|peer| {
            let why = || peer.unreachable_reason().map_or_else(|| "no answer".to_owned(), |it| it.why);
            (peer.node_id(), (!peer.is_connected()).then(why))
        });
        let voters = self.replicas.all().into_iter().map(|shard| (shard.group().shard, shard.voter_sets()));
        let is_disk_full = self.ctx.directory.wal().is_disk_full();
        let warnings = self.warnings();
        AlertInputs { peers: peers.collect(), voters: voters.collect(), is_disk_full, warnings }
    }
}

impl AlertEvent {
    fn log(&self) {
        match self {
            Self::PeerLost(peer, why) => tracing::warn!(%peer, why, "a node is unreachable"),
            Self::PeerBack(peer) => tracing::info!(%peer, "a node is back"),
            Self::MajorityLost(shards) => tracing::warn!(
                %shards,
                "the majority is lost: these shards serve no writes or linearizable reads here"
            ),
            Self::MajorityBack(shards) => tracing::info!(%shards, "the majority is back"),
            Self::DiskFull => tracing::warn!(
                "the disk is full: this node refuses writes and gives up leadership where it can; \
                 free some space"
            ),
            Self::DiskSpaceRecovered => tracing::info!("the disk has room again"),
            Self::Warning(ClusterWarning { code, message, advice, .. }) => {
                tracing::warn!(code, "{message}; {advice}")
            }
            Self::Resolved(code) => tracing::info!(code, "a warning no longer applies"),
        }
    }
}

/// The peers already warned of for high latency.
#[derive(Debug, Default)]
struct PeersWarnedForHighLatency(BTreeSet<NodeId>);

impl PeersWarnedForHighLatency {
    /// Returns whether the round trip has just become too long.
    fn record_rtt_is_newly_too_slow(&mut self, peer: NodeId, round_trip: Duration, timers: RaftTimers) -> bool {
        if timers_too_short_for(timers, round_trip) {
            return self.0.insert(peer);
        }
        self.0.remove(&peer);
        false
    }
}

/// Whether a round trip takes most of the reply timeout, which must also cover a disk sync.
pub(crate) fn timers_too_short_for(timers: RaftTimers, round_trip: Duration) -> bool {
    3 * timers.reply_timeout() < 5 * round_trip
}

/// Returns settings that are long enough, in milliseconds: the heartbeat, and the bounds of elections.
pub(crate) fn suggested_timers_ms(round_trip: Duration) -> [u128; 3] {
    let ms = round_trip.as_millis() + 1;
    [ms, 5 * ms, 8 * ms]
}

/// Warns when a peer becomes too slow for the timers, until the node stops.
pub(crate) async fn warn_of_high_latency(monitor: Arc<StatusMonitor>) {
    let timers = monitor.ctx.config.settings.timers();
    let mut far = PeersWarnedForHighLatency::default();
    loop {
        sleep(EXCHANGE_INTERVAL * u32::try_from(ROUND_TRIPS_KEPT).expect("a few")).await;
        for peer in monitor.ctx.transport().peers() {
            let Some(round_trip) = peer.min_recent_round_trip() else { continue };
            if far.record_rtt_is_newly_too_slow(peer.node_id(), round_trip, timers) {
                let [heartbeat, min, max] = suggested_timers_ms(round_trip);
                tracing::warn!(
                    peer = %peer.node_id(),
                    "a round trip of {} ms is too long for election_ms_min = {}, and leaders may \
                     be lost: set heartbeat_ms = {heartbeat}, election_ms_min = {min}, \
                     election_ms_max = {max} on all nodes",
                    round_trip.as_millis(),
                    timers.election_min.as_millis(),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::NodeTuning;

    /// Node 1 of three, which misses these peers. Shard 0 is everywhere, shard 1 at nodes 1 and 2 alone.
    fn observation_missing(missing: &[u32]) -> AlertInputs {
        let peer = |id: u32| (NodeId(id), missing.contains(&id).then(|| "refused".to_owned()));
        let all = [1, 2, 3].map(NodeId).to_vec();
        let voters = [(ShardId(0), vec![all.clone()]), (ShardId(1), vec![all[..2].to_vec()])];
        AlertInputs { peers: [2, 3].map(peer).into(), voters: voters.into(), ..AlertInputs::default() }
    }

    fn shard_set<const N: usize>(ids: [u32; N]) -> AlertShardSet {
        AlertShardSet(ids.map(ShardId).into())
    }

    #[test]
    fn each_alert_transition_is_logged_once() {
        let mut reported = ActiveAlerts::default();
        let mut misses = |missing: &[u32], misses: u32| {
            (0..misses).flat_map(|_| reported.update(observation_missing(missing))).collect::<Vec<_>>()
        };
        assert_eq!(misses(&[], 5), []);
        assert_eq!(misses(&[2], MISSES_MIN - 1), [], "it restarts");
        assert_eq!(misses(&[], 1), []);
        let lost = |id| AlertEvent::PeerLost(NodeId(id), "refused".to_owned());
        assert_eq!(misses(&[3], 20), [lost(3)]);
        assert_eq!(misses(&[2, 3], 20), [lost(2), AlertEvent::MajorityLost(shard_set([0, 1]))]);
        let back = [AlertEvent::PeerBack(NodeId(3)), AlertEvent::MajorityBack(shard_set([0]))];
        assert_eq!(misses(&[2], 20), back);
        assert_eq!(misses(&[], 20), [AlertEvent::PeerBack(NodeId(2)), AlertEvent::MajorityBack(shard_set([1]))]);
        // One that leaves the cluster is not lost.
        let gone = AlertInputs { peers: BTreeMap::new(), ..observation_missing(&[]) };
        assert_eq!(reported.update(gone), []);
        let full = || AlertInputs { is_disk_full: true, ..observation_missing(&[]) };
        assert_eq!(reported.update(full()), [AlertEvent::DiskFull]);
        assert_eq!(reported.update(full()), []);
        assert_eq!(reported.update(observation_missing(&[])), [AlertEvent::DiskSpaceRecovered]);
    }

    #[test]
    fn flapping_warning_is_logged_once() {
        let full = |nodes: &[u32]| ClusterWarning {
            code: "memory-full",
            nodes: nodes.iter().copied().map(NodeId).collect(),
            message: String::new(),
            advice: String::new(),
        };
        let mut reported = ActiveAlerts::default();
        let mut checks = |warnings: &[ClusterWarning], count: u32| {
            (0..count).flat_map(|_| reported.update_warnings(warnings.to_vec())).collect::<Vec<_>>()
        };
        assert_eq!(checks(&[full(&[1])], 100), [AlertEvent::Warning(full(&[1]))]);
        assert_eq!(checks(&[], RESOLVED_CHECKS_MIN - 1), []);
        assert_eq!(checks(&[full(&[1])], 1), []);
        assert_eq!(checks(&[full(&[1, 2])], 1), [AlertEvent::Warning(full(&[1, 2]))]);
        assert_eq!(checks(&[full(&[2])], 1), []);
        assert_eq!(checks(&[], 100), [AlertEvent::Resolved("memory-full")]);
    }

    #[test]
    fn long_shard_lists_are_logged_as_a_count() {
        assert_eq!(shard_set([0, 7]).to_string(), "s0 s7");
        assert_eq!(AlertShardSet((0..13).map(ShardId).collect()).to_string(), "13 shards");
    }

    #[test]
    fn alert_names_a_peer_whose_round_trip_nears_the_timeout() {
        let timers = NodeTuning::default().timers();
        let (mut far, mut told) = (PeersWarnedForHighLatency::default(), Vec::new());
        for ms in [1, 100, 120, 121, 150, 400, 100, 150] {
            if far.record_rtt_is_newly_too_slow(NodeId(2), Duration::from_millis(ms), timers) {
                told.push(ms);
            }
        }
        assert_eq!(told, [121, 150], "once, and again after it was near");
        assert!(far.record_rtt_is_newly_too_slow(NodeId(3), Duration::from_millis(150), timers), "each for itself");
    }

    #[test]
    fn suggested_timers_are_long_enough_for_the_round_trip() {
        for us in [120_001, 150_000, 999_999] {
            let round_trip = Duration::from_micros(us);
            let [heartbeat, election_min, election_max] =
                suggested_timers_ms(round_trip).map(|ms| Duration::from_millis(ms.try_into().expect("a short time")));
            let timers = RaftTimers { heartbeat, election_min, election_max };
            assert!(!timers_too_short_for(timers, round_trip), "{timers:?}");
        }
    }
}
