//! How `memory_limit`, the memory of the whole process, is divided (decision 34).
//!
//! ```text
//!   | base | clients | log | data: four fifths of the rest | snapshots, the allocator |
//! ```

/// What the host of a node allows it.
#[derive(Clone, Copy, Debug, Default)]
pub struct HostMemory {
    /// The memory limit of the process's cgroup.
    pub container_bytes: Option<u64>,
    pub machine_bytes: Option<u64>,
}

impl HostMemory {
    /// Returns the limit of a node that sets none. It leaves a quarter of a machine to the kernel and other programs.
    pub fn default_limit_bytes(self) -> Option<u64> {
        self.container_bytes.or(self.machine_bytes.map(|bytes| bytes / 4 * 3))
    }
}

/// Memory set aside for the program, the history for watches, and the buffers of snapshots.
pub const BASE_BYTES: u64 = 96 << 20;
/// The limits on connections and their requests add up to 1/N of the memory limit. Half as much is set aside for them,
/// since few connections hold what they may.
const CLIENTS_DIVISOR: u64 = 4;
pub const CLIENTS_BYTES_MAX: u64 = 1 << 30;
/// What the smallest pools for large requests and replies hold together.
const CLIENTS_BYTES_MIN: u64 = 96 << 20;
/// Of the memory limit that is left for data, 1/N is kept for the allocator's waste, what snapshots retain, sessions
/// and the replies kept for idempotency keys. Writes slow down if that runs out.
const SLACK_DIVISOR: u64 = 5;
/// Stored data gets at least 1/N of the memory limit, even if the memory set aside for other uses leaves less.
const DATA_MIN_DIVISOR: u64 = 8;

pub fn client_budget_bytes(limit_bytes: u64) -> u64 {
    CLIENTS_BYTES_MAX.min(limit_bytes / CLIENTS_DIVISOR)
}

/// Returns the part of the limit that is set aside for clients.
pub fn bytes_for_clients(limit_bytes: u64) -> u64 {
    client_budget_bytes(limit_bytes / 2).max(CLIENTS_BYTES_MIN)
}

pub fn available_data_bytes(limit_bytes: u64, log_bytes: u64) -> u64 {
    let rest_bytes = limit_bytes.saturating_sub(BASE_BYTES + bytes_for_clients(limit_bytes)).saturating_sub(log_bytes);
    // At the smallest limits, the least share of the data takes the slack.
    (rest_bytes - rest_bytes / SLACK_DIVISOR).max(rest_bytes.min(limit_bytes / DATA_MIN_DIVISOR))
}

pub fn default_memory_max(limit_bytes: u64, log_bytes: u64) -> u64 {
    available_data_bytes(limit_bytes, log_bytes).max(limit_bytes / DATA_MIN_DIVISOR)
}

/// What a burst of large requests can take before a cache has given anything back.
const UNLENT_BYTES: u64 = 128 << 20;

/// Returns how much a cache may borrow beyond the default `memory_max`: the reserves for clients and the log.
pub fn lendable_bytes(limit_bytes: u64, log_bytes: u64) -> u64 {
    let rest_bytes = limit_bytes.saturating_sub(BASE_BYTES + UNLENT_BYTES + default_memory_max(limit_bytes, log_bytes));
    rest_bytes.min(bytes_for_clients(limit_bytes) + log_bytes)
}
