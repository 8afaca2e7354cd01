//! What an operator must know of a node's surroundings, said once when it begins and once when it is over: a
//! peer is lost, or a majority, or the disk is full.
//!
//! The node looks once a second. A peer that is back within [`LOOKS_MIN`] looks was not lost, but restarted.
//!
//! Warns of peers that are nearly too far away for the timers: beyond, no leader stays one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Inner;
use crate::limits::{EXCHANGE_INTERVAL, ROUND_TRIPS_KEPT};
use crate::shard::Timers;
use crate::types::{NodeId, ShardId};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);
/// Looks in a row at which a peer is missing before it counts as lost.
const LOOKS_MIN: u32 = 3;
/// Most shards that are named one by one.
const NAMED_MAX: usize = 12;

/// What a node sees at one moment.
#[derive(Clone, Debug, Default)]
struct Surroundings {
    /// The peers, and why each that is missing cannot be reached.
    peers: BTreeMap<NodeId, Option<String>>,
    /// Who votes in the shards that have a replica here: one set, or two while the members change.
    voters: BTreeMap<ShardId, Vec<Vec<NodeId>>>,
    is_disk_full: bool,
}

/// What was said and is not over yet.
#[derive(Debug, Default)]
struct Reported {
    /// At how many looks in a row each of these was missing.
    missing: BTreeMap<NodeId, u32>,
    /// Shards of which no majority can be reached.
    stranded: BTreeSet<ShardId>,
    is_disk_full: bool,
}

/// Something that has just changed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Event {
    PeerLost(NodeId, String),
    PeerBack(NodeId),
    MajorityLost(Shards),
    MajorityBack(Shards),
    DiskFull,
    DiskHasRoom,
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

/// Looks around until the node stops.
pub(super) async fn run(inner: Arc<Inner>) {
    let mut said = Reported::default();
    loop {
        sleep(LOOK_INTERVAL).await;
        if inner.is_stopping() {
            return;
        }
        for news in said.update(inner.look_around()) {
            news.tell();
        }
    }
}

impl Reported {
    /// Takes note of what is seen now, and returns what is new.
    fn update(&mut self, now: Surroundings) -> Vec<Event> {
        let mut news = Vec::new();
        self.missing.retain(|node, _| now.peers.contains_key(node));
        for (node, missing) in now.peers {
            let Some(why) = missing else {
                let was_lost = self.missing.remove(&node).is_some_and(|looks| LOOKS_MIN <= looks);
                news.extend(was_lost.then_some(Event::PeerBack(node)));
                continue;
            };
            let looks = self.missing.entry(node).or_default();
            *looks = looks.saturating_add(1);
            if *looks == LOOKS_MIN {
                news.push(Event::PeerLost(node, why));
            }
        }
        let lost = |node: &&NodeId| self.missing.get(node).is_some_and(|looks| LOOKS_MIN <= *looks);
        let has_majority =
            |set: &Vec<NodeId>| set.is_empty() || 2 * set.iter().filter(lost).count() < set.len();
        let stranded = now.voters.into_iter().filter(|(_, sets)| !sets.iter().all(has_majority));
        let stranded: BTreeSet<_> = stranded.map(|(shard, _)| shard).collect();
        let [new, over] = [&stranded - &self.stranded, &self.stranded - &stranded];
        news.extend((!new.is_empty()).then_some(Event::MajorityLost(Shards(new))));
        news.extend((!over.is_empty()).then_some(Event::MajorityBack(Shards(over))));
        self.stranded = stranded;
        if self.is_disk_full != now.is_disk_full {
            self.is_disk_full = now.is_disk_full;
            news.push(if now.is_disk_full { Event::DiskFull } else { Event::DiskHasRoom });
        }
        news
    }
}

impl Inner {
    fn look_around(&self) -> Surroundings {
        let peers = self.transport().peers().into_iter().map(|peer| {
            let why = || peer.unreachable().map_or_else(|| "no answer".to_owned(), |it| it.why);
            (peer.node(), (!peer.is_connected()).then(why))
        });
        let voters = self.shards().into_iter().map(|shard| (shard.group().shard, shard.voters()));
        let is_disk_full = self.directory.wal().is_disk_full();
        Surroundings { peers: peers.collect(), voters: voters.collect(), is_disk_full }
    }
}

impl Event {
    fn tell(&self) {
        match self {
            Self::PeerLost(peer, why) => tracing::warn!(%peer, why, "a node is lost"),
            Self::PeerBack(peer) => tracing::info!(%peer, "a node is back"),
            Self::MajorityLost(shards) => tracing::warn!(
                %shards,
                "the majority is lost: these take neither writes nor linearizable reads here"
            ),
            Self::MajorityBack(shards) => tracing::info!(%shards, "the majority is back"),
            Self::DiskFull => tracing::warn!(
                "the disk is full: writes are refused here, and others lead as far as they can; make room"
            ),
            Self::DiskHasRoom => tracing::info!("the disk has room again"),
        }
    }
}

/// The peers that are too far away, each of which was warned of.
#[derive(Debug, Default)]
struct DistantPeers(BTreeSet<NodeId>);

impl DistantPeers {
    /// Takes note of how long a message takes to a peer and back. Returns whether that is too long, and was
    /// not when last looked.
    fn note(&mut self, peer: NodeId, round_trip: Duration, timers: Timers) -> bool {
        if are_short(timers, round_trip) {
            return self.0.insert(peer);
        }
        self.0.remove(&peer);
        false
    }
}

/// Returns whether timers are too short for a way there and back: a heartbeat's answer, which also
/// waits for a disk, would take most of its time on the way.
fn are_short(timers: Timers, round_trip: Duration) -> bool {
    3 * timers.answer() < 5 * round_trip
}

/// Returns settings that are long enough, in milliseconds: the heartbeat, and the bounds of elections.
fn long_enough(round_trip: Duration) -> [u128; 3] {
    let ms = round_trip.as_millis() + 1;
    [ms, 5 * ms, 8 * ms]
}

/// Warns of each such peer once, and again if it was near in between, until the node stops.
pub(super) async fn watch(inner: Arc<Inner>) {
    let timers = inner.config.settings.timers();
    let mut far = DistantPeers::default();
    loop {
        sleep(EXCHANGE_INTERVAL * u32::try_from(ROUND_TRIPS_KEPT).expect("a few")).await;
        for peer in inner.transport().peers() {
            let Some(round_trip) = peer.round_trip() else { continue };
            if far.note(peer.node(), round_trip, timers) {
                let [heartbeat, min, max] = long_enough(round_trip);
                tracing::warn!(
                    peer = %peer.node(),
                    "{} ms there and back are too long for election_ms_min = {}, and leaders may be \
                     lost: set heartbeat_ms = {heartbeat}, election_ms_min = {min}, election_ms_max = \
                     {max} on all nodes",
                    round_trip.as_millis(),
                    timers.election_min.as_millis(),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::Settings;
    use super::*;

    /// Node 1 of three, which misses these peers. Shard 0 is everywhere, shard 1 at nodes 1 and 2 alone.
    fn sight(missing: &[u32]) -> Surroundings {
        let peer = |id: u32| (NodeId(id), missing.contains(&id).then(|| "refused".to_owned()));
        let all = [1, 2, 3].map(NodeId).to_vec();
        let voters = [(ShardId(0), vec![all.clone()]), (ShardId(1), vec![all[..2].to_vec()])];
        Surroundings { peers: [2, 3].map(peer).into(), voters: voters.into(), is_disk_full: false }
    }

    fn shards<const N: usize>(ids: [u32; N]) -> Shards {
        Shards(ids.map(ShardId).into())
    }

    #[test]
    fn what_changes_is_said_once() {
        let mut said = Reported::default();
        let mut looks = |missing: &[u32], looks: u32| {
            (0..looks).flat_map(|_| said.update(sight(missing))).collect::<Vec<_>>()
        };
        assert_eq!(looks(&[], 5), []);
        assert_eq!(looks(&[2], LOOKS_MIN - 1), [], "it restarts");
        assert_eq!(looks(&[], 1), []);
        let lost = |id| Event::PeerLost(NodeId(id), "refused".to_owned());
        assert_eq!(looks(&[3], 20), [lost(3)]);
        assert_eq!(looks(&[2, 3], 20), [lost(2), Event::MajorityLost(shards([0, 1]))]);
        let back = [Event::PeerBack(NodeId(3)), Event::MajorityBack(shards([0]))];
        assert_eq!(looks(&[2], 20), back);
        assert_eq!(looks(&[], 20), [Event::PeerBack(NodeId(2)), Event::MajorityBack(shards([1]))]);
        // One that leaves the cluster is not lost.
        let gone = Surroundings { peers: BTreeMap::new(), ..sight(&[]) };
        assert_eq!(said.update(gone), []);
        let full = || Surroundings { is_disk_full: true, ..sight(&[]) };
        assert_eq!(said.update(full()), [Event::DiskFull]);
        assert_eq!(said.update(full()), []);
        assert_eq!(said.update(sight(&[])), [Event::DiskHasRoom]);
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
