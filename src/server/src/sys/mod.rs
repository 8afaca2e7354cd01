//! What only Linux tells about a process, or takes from it. Other systems, which are for development, tell nothing.

use std::time::Duration;

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "other.rs")]
mod system;

pub(crate) use self::system::{
    boot_id, find_mount, machine_memory_bytes, network_bytes, notify_ready, notify_stopping, open_files,
    prepare_measuring, process_usage, resident_bytes,
};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ProcessUsage {
    pub(crate) user_cpu: Duration,
    pub(crate) system_cpu: Duration,
    /// The time from the Unix epoch to the start of the process.
    pub(crate) started: Duration,
    pub(crate) resident_bytes: u64,
    pub(crate) peak_resident_bytes: Option<u64>,
    pub(crate) swapped_bytes: u64,
}
