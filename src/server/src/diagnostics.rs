//! Gathers a node's facts for `steadfast doctor`, which judges them. None needs a quorum.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::{Resource, getrlimit};
use steadfast_client::api::diagnostics::{
    Diagnostics, DiskFacts, FileFacts, MachineFacts, MemoryFacts, PeerRoundTrip, SyncLatency, TimerSettings,
};
use steadfast_client::api::units::duration_to_ms;
use steadfast_config::ValidatedConfig;
use steadfast_service::Node;
use steadfast_service::status::diagnostics::MeasuredRoundTrip;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_sys::clock::{Clock, SystemClock};
use steadfast_sys::runtime::spawn_blocking;

use crate::{memory, sys};

/// The part of a node's settings that its diagnostics report needs.
#[derive(Debug, Default)]
pub(crate) struct DiagnosticsSource {
    log_directory: PathBuf,
    settings: BTreeMap<String, String>,
    is_unauthenticated: bool,
    memory_limit_bytes: Option<u64>,
    files_wanted: u64,
}

impl DiagnosticsSource {
    pub(crate) fn new(config: &ValidatedConfig, files_wanted: u64) -> Self {
        Self {
            log_directory: config.data.join("log"),
            settings: config.effective_settings(),
            is_unauthenticated: config.is_unauthenticated(),
            memory_limit_bytes: config.memory_limit,
            files_wanted,
        }
    }

    pub(crate) async fn gather(&self, node: &Node) -> Diagnostics {
        let directory = self.log_directory.clone();
        let from_disk = spawn_blocking(move || (sys::find_mount(&directory), free_inodes(&directory)));
        // It is cancelled only if the runtime shuts down.
        let (mount, free_inodes) = from_disk.await.unwrap_or_default();
        let mut facts = self.measured_by(node);
        (facts.machine, facts.mount, facts.disk.free_inodes) = (describe_machine(), mount, free_inodes);
        facts.memory.resident_bytes = sys::resident_bytes();
        facts.memory.swapped_bytes = sys::process_usage().map_or(0, |it| it.swapped_bytes);
        facts.files.open = sys::open_files();
        facts
    }

    /// Returns the facts that the node has at hand, without those that take reading files.
    pub(crate) fn measured_by(&self, node: &Node) -> Diagnostics {
        let measured = node.status().measurements();
        let following = node.status().conditions().following;
        Diagnostics {
            now_ms: SystemClock.wall_ms(),
            unoptimised: cfg!(debug_assertions),
            holds_upgrade: measured.holds_upgrade,
            unauthenticated: self.is_unauthenticated,
            last_backup_ms: measured.last_backup_at.map(|at| at.0),
            last_mark_ms_ago: measured.time_since_last_mark.map(duration_to_ms),
            follows_lag_ms: following.as_ref().and_then(|it| it.lag).map(duration_to_ms),
            follows: following.map(|it| it.source.unwrap_or_else(|| "another store".to_owned())),
            machine: MachineFacts::default(),
            syncs: summarize_syncs(&measured.syncs),
            mount: None,
            disk: DiskFacts {
                free_bytes: measured.disk_free_bytes,
                total_bytes: measured.disk_total_bytes,
                free_inodes: None,
                full: measured.is_disk_full,
                damage_found: measured.damage_found,
            },
            files: FileFacts { open: None, limit: getrlimit(Resource::Nofile).current, wanted: self.files_wanted },
            memory: MemoryFacts {
                resident_bytes: 0,
                swapped_bytes: 0,
                limit_bytes: self.memory_limit_bytes,
                data_bytes: measured.data_bytes,
                data_bytes_max: node.data_bytes_max(),
                evicts: node.settings().eviction_policy() != EvictionPolicy::NoEviction,
                overcommit: self.memory_limit_bytes.and_then(|limit| memory::explain_overcommit(limit, node.tuning())),
            },
            round_trips: measured.round_trips.iter().map(round_trip_to_wire).collect(),
            settings: self.settings.clone(),
        }
    }
}

fn describe_machine() -> MachineFacts {
    MachineFacts {
        boot_id: sys::boot_id(),
        kernel: rustix::system::uname().release().to_str().ok().map(str::to_owned),
        architecture: std::env::consts::ARCH.to_owned(),
        memory_bytes: sys::machine_memory_bytes(),
    }
}

fn free_inodes(directory: &Path) -> Option<u64> {
    rustix::fs::statvfs(directory).ok().filter(|it| 0 < it.f_files).map(|it| it.f_favail)
}

fn summarize_syncs(sorted: &[Duration]) -> Option<SyncLatency> {
    let last = sorted.len().checked_sub(1)?;
    let percentile_us = |percent: usize| saturate(sorted[last * percent / 100].as_micros());
    Some(SyncLatency { count: sorted.len() as u64, p50_us: percentile_us(50), p99_us: percentile_us(99) })
}

fn round_trip_to_wire(measured: &MeasuredRoundTrip) -> PeerRoundTrip {
    let timers_wanted = measured.timers_wanted_ms.map(|timers| {
        let [heartbeat_ms, election_ms_min, election_ms_max] = timers.map(saturate);
        TimerSettings { heartbeat_ms, election_ms_min, election_ms_max }
    });
    PeerRoundTrip { node: measured.peer.0, round_trip_us: saturate(measured.duration.as_micros()), timers_wanted }
}

fn saturate(number: u128) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_sync_in_a_hundred_is_not_the_99th_percentile() {
        let mut syncs = vec![Duration::from_millis(1); 99];
        syncs.push(Duration::from_secs(1));
        assert_eq!(summarize_syncs(&syncs), Some(SyncLatency { count: 100, p50_us: 1_000, p99_us: 1_000 }));
        syncs.push(Duration::from_secs(1));
        assert_eq!(summarize_syncs(&syncs).map(|it| it.p99_us), Some(1_000_000));
        assert_eq!(summarize_syncs(&[]), None);
    }
}
