//! The facts that `steadfast doctor` checks.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/diagnostics`: one node's facts about itself and its machine. It has no secrets, keys or
/// values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Diagnostics {
    /// Its wall clock, in Unix milliseconds.
    pub now_ms: u64,
    /// Whether it was built without optimisation.
    pub unoptimised: bool,
    /// Whether it holds an upgrade open.
    pub holds_upgrade: bool,
    /// Whether a port beyond loopback needs neither a token nor a certificate.
    pub unauthenticated: bool,
    /// The instant of the cluster's latest stored backup, in Unix milliseconds.
    pub last_backup_ms: Option<u64>,
    /// Milliseconds since a change stream last set a mark. Null if none has been heard of for ten minutes.
    pub last_mark_ms_ago: Option<u64>,
    /// The Redis or cluster that this cluster follows. Null if it follows none.
    pub follows: Option<String>,
    /// How far the cluster is behind that, in milliseconds. Null without a whole copy.
    pub follows_lag_ms: Option<u64>,
    /// Its machine.
    pub machine: MachineFacts,
    /// The latest syncs of its log. Null before the first.
    pub syncs: Option<SyncLatency>,
    /// The file system of its log. Null if the system does not say.
    pub mount: Option<MountFacts>,
    /// Its disk.
    pub disk: DiskFacts,
    /// Its file descriptors.
    pub files: FileFacts,
    /// Its memory.
    pub memory: MemoryFacts,
    /// Round trips to the peers that have been connected for a few seconds.
    pub round_trips: Vec<PeerRoundTrip>,
    /// The settings in effect, by name. Empty text means unset.
    pub settings: BTreeMap<String, String>,
}

/// A machine. Fields are null where the system does not say.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MachineFacts {
    /// The kernel's random boot ID: equal for nodes on one machine, even in different containers.
    pub boot_id: Option<String>,
    /// The kernel's release.
    pub kernel: Option<String>,
    /// The processor architecture.
    pub architecture: String,
    /// Its physical memory.
    pub memory_bytes: Option<u64>,
}

/// The latency of recent `fdatasync` calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct SyncLatency {
    /// How many were measured: the latest, up to 512.
    pub count: u64,
    /// The median, in microseconds.
    pub p50_us: u64,
    /// The 99th percentile, in microseconds.
    pub p99_us: u64,
}

/// A mounted file system.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MountFacts {
    /// Its mount point.
    pub path: String,
    /// Its type, such as `ext4`.
    pub file_system: String,
    /// The mount options that bear on durability, such as `nobarrier`.
    pub options: Vec<String>,
}

/// A node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct DiskFacts {
    /// Free bytes.
    pub free_bytes: u64,
    /// Total bytes.
    pub total_bytes: u64,
    /// Free inodes. Null if the file system has no fixed number.
    pub free_inodes: Option<u64>,
    /// Whether the node refuses writes for lack of space.
    pub full: bool,
    /// Diverged replicas, damaged snapshots and damaged logs that scrubbing has found since the node started.
    pub damage_found: u64,
}

/// A node's file descriptors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct FileFacts {
    /// How many are open. Null if the system does not say.
    pub open: Option<u64>,
    /// The limit. Null if unlimited.
    pub limit: Option<u64>,
    /// The lowest limit at which every port serves its most connections.
    pub wanted: u64,
}

/// A node's memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct MemoryFacts {
    /// The resident size of the process.
    pub resident_bytes: u64,
    /// How much of the process is swapped out.
    pub swapped_bytes: u64,
    /// The `memory_limit` in effect, which a cgroup caps. Null if unlimited.
    pub limit_bytes: Option<u64>,
    /// The size of its data.
    pub data_bytes: u64,
    /// The `memory_max` in effect. Null if unlimited.
    pub data_bytes_max: Option<u64>,
    /// Whether the cluster has an eviction policy.
    pub evicts: bool,
    /// Why its settings do not fit within its limit, if so.
    pub overcommit: Option<String>,
}

/// The round trip to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct PeerRoundTrip {
    /// The peer.
    pub node: u32,
    /// The shortest of the last five, in microseconds.
    pub round_trip_us: u64,
    /// Timers that are long enough for it. Null if those in effect are.
    pub timers_wanted: Option<TimerSettings>,
}

/// Values for the settings of these names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct TimerSettings {
    /// The heartbeat interval.
    pub heartbeat_ms: u64,
    /// The minimum election timeout.
    pub election_ms_min: u64,
    /// The maximum election timeout.
    pub election_ms_max: u64,
}
