//! What a node has measured of its disk and its peers, for `steadfast doctor`.

use std::time::Duration;

use steadfast_cluster::status::outages::OutageEvent;
use steadfast_codec::types::{LogTime, NodeId};
use steadfast_io::transport::peer::PeerHandle;
use steadfast_raft::node::fitness::{Fitness, Impairment};
use steadfast_raft::replica::RaftTimers;
use tokio::time::Instant;

use super::StatusHandle;

/// What a node has measured of its disk and its peers, for `steadfast doctor`.
#[derive(Clone, Debug)]
pub struct NodeMeasurements {
    /// How long the latest syncs of the log took, the shortest first.
    pub syncs: Vec<Duration>,
    pub disk_free_bytes: u64,
    pub disk_total_bytes: u64,
    pub is_disk_full: bool,
    /// How often scrubbing has found damage since the node started.
    pub damage_found: u64,
    pub data_bytes: u64,
    pub round_trips: Vec<MeasuredRoundTrip>,
    pub last_backup_at: Option<LogTime>,
    pub time_since_last_mark: Option<Duration>,
    pub holds_upgrade: bool,
}

/// The shortest recent round trip to one peer.
#[derive(Clone, Copy, Debug)]
pub struct MeasuredRoundTrip {
    pub peer: NodeId,
    pub duration: Duration,
    /// The heartbeat interval and the bounds of the election timeout that this round trip needs, if the timers in
    /// effect are too short for it, and this node has no majority that is nearer.
    pub timers_wanted_ms: Option<[u128; 3]>,
}

impl StatusHandle<'_> {
    /// Returns the latest outages that this node has logged, oldest first.
    pub fn recent_outages(self) -> Vec<(Instant, OutageEvent)> {
        self.inner.monitor.outages.lock().iter().cloned().collect()
    }

    /// Whether the node runs in a simulation, to which the real machine's figures do not belong.
    pub fn is_simulated(self) -> bool {
        self.inner.ctx.io.disk.simulated_latencies().is_some()
    }

    pub fn measurements(self) -> NodeMeasurements {
        let ctx = &self.inner.ctx;
        let (wal, space) = (ctx.directory.wal(), ctx.directory.disk_space());
        let mut syncs = wal.recent_sync_durations();
        syncs.sort_unstable();
        let round_trip = |peer: PeerHandle| {
            let duration = peer.min_recent_round_trip().filter(|_| peer.is_connected())?;
            let is_too_long = timers_too_short_for(ctx.config.settings.timers(), duration);
            let timers_wanted_ms = is_too_long.then(|| suggested_timers_ms(duration));
            Some(MeasuredRoundTrip { peer: peer.node_id(), duration, timers_wanted_ms })
        };
        let peers = ctx.transport().peers();
        let nodes = peers.len() + 1;
        let mut round_trips: Vec<_> = peers.into_iter().filter_map(round_trip).collect();
        let near_nodes = 1 + round_trips.iter().filter(|it| it.timers_wanted_ms.is_none()).count();
        let is_own_link_slow =
            matches!(self.fitness(), Fitness::Doubtful(Impairment::Link) | Fitness::Unfit(Impairment::Link));
        // Leadership moves away from a slow link, whereas longer timers would slow every failover.
        if nodes / 2 < near_nodes || is_own_link_slow {
            round_trips.iter_mut().for_each(|it| it.timers_wanted_ms = None);
        }
        NodeMeasurements {
            syncs,
            time_since_last_mark: self.inner.replicas.marks.time_since_last(),
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            is_disk_full: wal.is_disk_full(),
            damage_found: self.inner.membership.scrubber.damage_found(),
            data_bytes: self.inner.replicas.state_bytes(),
            round_trips,
            last_backup_at: ctx.routing_table().cluster_map().last_backup_at(),
            holds_upgrade: ctx.directory.is_holding_upgrade(),
        }
    }
}

/// Whether a round trip takes most of the reply timeout, which must also cover a disk sync.
fn timers_too_short_for(timers: RaftTimers, round_trip: Duration) -> bool {
    3 * timers.reply_timeout() < 5 * round_trip
}

/// Returns timers that suit `round_trip`, in milliseconds: the heartbeat interval, and the election timeout's bounds.
fn suggested_timers_ms(round_trip: Duration) -> [u128; 3] {
    let ms = round_trip.as_millis() + 1;
    [ms, 5 * ms, 8 * ms]
}

#[cfg(test)]
mod tests {
    use steadfast_raft::node::NodeTuning;

    use super::*;

    #[test]
    fn timers_are_too_short_once_a_round_trip_nears_the_timeout() {
        let is_too_short = |ms| timers_too_short_for(NodeTuning::default().timers(), Duration::from_millis(ms));
        assert_eq!([1, 120, 121, 400].map(is_too_short), [false, false, true, true]);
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
