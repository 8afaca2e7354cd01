//! The memory of the process, and its limit.

#[derive(Clone, Copy, Debug)]
pub struct ProcessMemory {
    pub limit_bytes: u64,
    /// Measures the resident size of the process. The function must not block.
    pub resident_bytes: fn() -> u64,
    /// Returns how much of the limit must be left free for now.
    pub margin_bytes: fn() -> u64,
}

impl ProcessMemory {
    /// Returns a limit without a margin.
    pub fn new(limit_bytes: u64, resident_bytes: fn() -> u64) -> Self {
        Self { limit_bytes, resident_bytes, margin_bytes: || 0 }
    }
}
