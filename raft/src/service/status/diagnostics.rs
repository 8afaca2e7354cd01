//! What a [`Node`] has measured of its disk and its peers, for `steadfast doctor`.

use std::time::Duration;

use steadfast_codec::types::{LogTime, NodeId};

use super::Status;
use crate::cluster::status::alerts::{suggested_timers_ms, timers_too_short_for};
use crate::transport::peer::PeerHandle;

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
    pub holds_upgrade: bool,
}

#[derive(Clone, Copy, Debug)]
pub struct MeasuredRoundTrip {
    pub peer: NodeId,
    pub duration: Duration,
    /// The heartbeat and the bounds of elections that it needs, if those in effect are too short.
    pub timers_wanted_ms: Option<[u128; 3]>,
}

impl Status<'_> {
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
        NodeMeasurements {
            syncs,
            disk_free_bytes: space.free_bytes,
            disk_total_bytes: space.total_bytes,
            is_disk_full: wal.is_disk_full(),
            damage_found: self.inner.membership.scrubber.damage_found(),
            data_bytes: self.inner.replicas.state_bytes(),
            round_trips: ctx.transport().peers().into_iter().filter_map(round_trip).collect(),
            last_backup_at: ctx.routing_table().cluster_map().last_backup_at(),
            holds_upgrade: ctx.directory.is_holding_upgrade(),
        }
    }
}
