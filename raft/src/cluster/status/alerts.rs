//! Log messages for operators, once when a condition begins and once when it ends: a lost peer, a
//! lost quorum, a full disk, a [`Warning`]. Also warns when a peer's latency is too high for the election timers.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::limits::{EXCHANGE_INTERVAL, ROUND_TRIPS_KEPT};
use steadfast_codec::types::{NodeId, ShardId};
use tokio::time::sleep;

use super::Monitor;
use super::warnings::Warning;
use crate::replica::Timers;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Checks in a row that a peer must miss to count as lost, rather than restarting.
const MISSES_MIN: u32 = 3;
/// Checks in a row without a warning until it counts as resolved: memory may be full on and off.
const RESOLVED_CHECKS_MIN: u32 = 30;
/// Most shards that are named one by one.
const NAMED_MAX: usize = 12;

#[derive(Clone, Debug, Default)]
struct Observation {
    /// The peers, and why each that is missing cannot be reached.
    peers: BTreeMap<NodeId, Option<String>>,
    /// Who votes in the shards that have a replica here: one set, or two while the members change.
    voters: BTreeMap<ShardId, Vec<Vec<NodeId>>>,
    is_disk_full: bool,
    warnings: Vec<Warning>,
}

/// The conditions that were logged and still hold.
#[derive(Debug, Default)]
struct Reported {
    /// How many checks in a row each peer has missed.
    missing: BTreeMap<NodeId, u32>,
    /// Shards of which no majority can be reached.
    without_quorum: BTreeSet<ShardId>,
    is_disk_full: bool,
    /// By code: the nodes that were named, and the checks since the warning last applied.
    warnings: BTreeMap<&'static str, (BTreeSet<NodeId>, u32)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Event {
    PeerLost(NodeId, String),
    PeerBack(NodeId),
    MajorityLost(Shards),
    MajorityBack(Shards),
    DiskFull,
    DiskHasRoom,
    Warning(Warning),
    Resolved(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Shards(BTreeSet<ShardId>);

impl fmt::Display for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(shards) = self;
        if NAMED_MAX < shards.len() {
            return write!(f, "{} shards", shards.len());
        }
        let names: Vec<_> = shards.iter().map(ShardId::to_string).collect();
        f.write_str(&names.join(" "))
    }
}

/// Logs changes once a second, until the node stops.
pub(crate) async fn run(monitor: Arc<Monitor>) {
    let mut reported = Reported::default();
    loop {
        sleep(CHECK_INTERVAL).await;
        if monitor.ctx.tasks.is_stopping() {
            return;
        }
        for events in reported.update(monitor.observe()) {
            events.log();
        }
    }
}

impl Reported {
    /// Returns what has changed since the last observation.
    fn update(&mut self, now: Observation) -> Vec<Event> {
        let mut events = Vec::new();
        self.missing.retain(|node, _| now.peers.contains_key(node));
        for (node, missing) in now.peers {
            let Some(why) = missing else {
                let was_lost =
                    self.missing.remove(&node).is_some_and(|misses| MISSES_MIN <= misses);
                events.extend(was_lost.then_some(Event::PeerBack(node)));
                continue;
            };
            let misses = self.missing.entry(node).or_default();
            *misses = misses.saturating_add(1);
            if *misses == MISSES_MIN {
                events.push(Event::PeerLost(node, why));
            }
        }
        let lost =
            |node: &&NodeId| self.missing.get(node).is_some_and(|misses| MISSES_MIN <= *misses);
        let has_majority =
            |set: &Vec<NodeId>| set.is_empty() || 2 * set.iter().filter(lost).count() < set.len();
        let without_quorum =
            now.voters.into_iter().filter(|(_, sets)| !sets.iter().all(has_majority));
        let without_quorum: BTreeSet<_> = without_quorum.map(|(shard, _)| shard).collect();
        let [new, over] =
            [&without_quorum - &self.without_quorum, &self.without_quorum - &without_quorum];
        events.extend((!new.is_empty()).then_some(Event::MajorityLost(Shards(new))));
        events.extend((!over.is_empty()).then_some(Event::MajorityBack(Shards(over))));
        self.without_quorum = without_quorum;
        if self.is_disk_full != now.is_disk_full {
            self.is_disk_full = now.is_disk_full;
            events.push(if now.is_disk_full { Event::DiskFull } else { Event::DiskHasRoom });
        }
        events.extend(self.update_warnings(now.warnings));
        events
    }

    /// Returns the warnings that are new or name another node, and those that are resolved.
    fn update_warnings(&mut self, warnings: Vec<Warning>) -> Vec<Event> {
        let mut events = Vec::new();
        self.warnings.values_mut().for_each(|(_, checks)| *checks += 1);
        for warning in warnings {
            let (named, checks) = self.warnings.entry(warning.code).or_default();
            let before = named.len();
            named.extend(&warning.nodes);
            *checks = 0;
            events.extend((before < named.len()).then_some(Event::Warning(warning)));
        }
        let resolved =
            self.warnings.extract_if(.., |_, (_, checks)| RESOLVED_CHECKS_MIN <= *checks);
        events.extend(resolved.map(|(code, _)| Event::Resolved(code)));
        events
    }
}

impl Monitor {
    fn observe(&self) -> Observation {
        let peers = self.ctx.transport().peers().into_iter().map(|peer| {
            let why = || peer.unreachable().map_or_else(|| "no answer".to_owned(), |it| it.why);
            (peer.node(), (!peer.is_connected()).then(why))
        });
        let voters =
            self.replicas.all().into_iter().map(|shard| (shard.group().shard, shard.voters()));
        let is_disk_full = self.ctx.directory.wal().is_disk_full();
        let warnings = self.warnings();
        Observation { peers: peers.collect(), voters: voters.collect(), is_disk_full, warnings }
    }
}

impl Event {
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
            Self::DiskHasRoom => tracing::info!("the disk has room again"),
            Self::Warning(Warning { code, what, next, .. }) => {
                tracing::warn!(code, "{what}; {next}")
            }
            Self::Resolved(code) => tracing::info!(code, "a warning no longer applies"),
        }
    }
}

/// The peers that are too far away, each of which was warned of.
#[derive(Debug, Default)]
struct DistantPeers(BTreeSet<NodeId>);

impl DistantPeers {
    /// Records a round trip time. Returns whether it has just become too long.
    fn note(&mut self, peer: NodeId, round_trip: Duration, timers: Timers) -> bool {
        if are_short(timers, round_trip) {
            return self.0.insert(peer);
        }
        self.0.remove(&peer);
        false
    }
}

/// Whether a round trip takes most of the time allowed for an answer, which also waits for a disk.
fn are_short(timers: Timers, round_trip: Duration) -> bool {
    3 * timers.answer() < 5 * round_trip
}

/// Returns settings that are long enough, in milliseconds: the heartbeat, and the bounds of elections.
fn long_enough(round_trip: Duration) -> [u128; 3] {
    let ms = round_trip.as_millis() + 1;
    [ms, 5 * ms, 8 * ms]
}

/// Warns when a peer becomes too slow for the timers, until the node stops.
pub(crate) async fn warn_of_latency(monitor: Arc<Monitor>) {
    let timers = monitor.ctx.config.settings.timers();
    let mut far = DistantPeers::default();
    loop {
        sleep(EXCHANGE_INTERVAL * u32::try_from(ROUND_TRIPS_KEPT).expect("a few")).await;
        for peer in monitor.ctx.transport().peers() {
            let Some(round_trip) = peer.round_trip() else { continue };
            if far.note(peer.node(), round_trip, timers) {
                let [heartbeat, min, max] = long_enough(round_trip);
                tracing::warn!(
                    peer = %peer.node(),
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
    use crate::node::Settings;

    /// Node 1 of three, which misses these peers. Shard 0 is everywhere, shard 1 at nodes 1 and 2 alone.
    fn observation(missing: &[u32]) -> Observation {
        let peer = |id: u32| (NodeId(id), missing.contains(&id).then(|| "refused".to_owned()));
        let all = [1, 2, 3].map(NodeId).to_vec();
        let voters = [(ShardId(0), vec![all.clone()]), (ShardId(1), vec![all[..2].to_vec()])];
        Observation {
            peers: [2, 3].map(peer).into(),
            voters: voters.into(),
            ..Observation::default()
        }
    }

    fn shards<const N: usize>(ids: [u32; N]) -> Shards {
        Shards(ids.map(ShardId).into())
    }

    #[test]
    fn what_changes_is_said_once() {
        let mut reported = Reported::default();
        let mut misses = |missing: &[u32], misses: u32| {
            (0..misses).flat_map(|_| reported.update(observation(missing))).collect::<Vec<_>>()
        };
        assert_eq!(misses(&[], 5), []);
        assert_eq!(misses(&[2], MISSES_MIN - 1), [], "it restarts");
        assert_eq!(misses(&[], 1), []);
        let lost = |id| Event::PeerLost(NodeId(id), "refused".to_owned());
        assert_eq!(misses(&[3], 20), [lost(3)]);
        assert_eq!(misses(&[2, 3], 20), [lost(2), Event::MajorityLost(shards([0, 1]))]);
        let back = [Event::PeerBack(NodeId(3)), Event::MajorityBack(shards([0]))];
        assert_eq!(misses(&[2], 20), back);
        assert_eq!(misses(&[], 20), [Event::PeerBack(NodeId(2)), Event::MajorityBack(shards([1]))]);
        // One that leaves the cluster is not lost.
        let gone = Observation { peers: BTreeMap::new(), ..observation(&[]) };
        assert_eq!(reported.update(gone), []);
        let full = || Observation { is_disk_full: true, ..observation(&[]) };
        assert_eq!(reported.update(full()), [Event::DiskFull]);
        assert_eq!(reported.update(full()), []);
        assert_eq!(reported.update(observation(&[])), [Event::DiskHasRoom]);
    }

    #[test]
    fn a_warning_that_comes_and_goes_is_logged_once() {
        let full = |nodes: &[u32]| Warning {
            code: "memory-full",
            nodes: nodes.iter().copied().map(NodeId).collect(),
            what: String::new(),
            next: String::new(),
        };
        let mut reported = Reported::default();
        let mut checks = |warnings: &[Warning], count: u32| {
            (0..count).flat_map(|_| reported.update_warnings(warnings.to_vec())).collect::<Vec<_>>()
        };
        assert_eq!(checks(&[full(&[1])], 100), [Event::Warning(full(&[1]))]);
        assert_eq!(checks(&[], RESOLVED_CHECKS_MIN - 1), []);
        assert_eq!(checks(&[full(&[1])], 1), []);
        assert_eq!(checks(&[full(&[1, 2])], 1), [Event::Warning(full(&[1, 2]))]);
        assert_eq!(checks(&[full(&[2])], 1), []);
        assert_eq!(checks(&[], 100), [Event::Resolved("memory-full")]);
    }

    #[test]
    fn many_shards_are_counted() {
        assert_eq!(shards([0, 7]).to_string(), "s0 s7");
        assert_eq!(Shards((0..13).map(ShardId).collect()).to_string(), "13 shards");
    }

    #[test]
    fn a_peer_is_far_when_the_timers_hardly_bear_it() {
        let timers = Settings::default().timers();
        let (mut far, mut told) = (DistantPeers::default(), Vec::new());
        for ms in [1, 100, 120, 121, 150, 400, 100, 150] {
            if far.note(NodeId(2), Duration::from_millis(ms), timers) {
                told.push(ms);
            }
        }
        assert_eq!(told, [121, 150], "once, and again after it was near");
        assert!(far.note(NodeId(3), Duration::from_millis(150), timers), "each for itself");
    }

    #[test]
    fn the_settings_that_are_named_are_long_enough() {
        for us in [120_001, 150_000, 999_999] {
            let round_trip = Duration::from_micros(us);
            let [heartbeat, election_min, election_max] = long_enough(round_trip)
                .map(|ms| Duration::from_millis(ms.try_into().expect("a short time")));
            let timers = Timers { heartbeat, election_min, election_max };
            assert!(!are_short(timers, round_trip), "{timers:?}");
        }
    }
}
