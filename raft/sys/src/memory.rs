//! The memory of the process, and its limit.

#[derive(Clone, Copy, Debug)]
pub struct ProcessMemory {
    pub limit_bytes: u64,
    /// Measures the resident size of the process. The function must not block.
    pub resident_bytes: fn() -> u64,
}
