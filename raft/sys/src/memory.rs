//! The memory of the process, its limit, and how the allocator lays it out.

use std::sync::atomic::AtomicU64;

#[derive(Clone, Copy, Debug)]
pub struct ProcessMemory {
    pub limit_bytes: u64,
    /// Measures the resident size of the process. The function must not block.
    pub resident_bytes: fn() -> u64,
    /// The most free memory that something has lacked since the node last made room.
    pub wanted_bytes: &'static AtomicU64,
    /// Returns the calling thread's empty pages to the system. `None`: the allocator has no [`SizeClass`]es.
    pub release_empty_pages: Option<fn()>,
}

impl ProcessMemory {
    /// Call it once for a node: a few bytes are never freed.
    pub fn new(limit_bytes: u64, resident_bytes: fn() -> u64) -> Self {
        Self { limit_bytes, resident_bytes, wanted_bytes: Box::leak(Box::default()), release_empty_pages: None }
    }
}

/// The allocator, mimalloc, rounds a size up to a class. Each of its pages has blocks of one class, and stays resident
/// while one of them is in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SizeClass {
    pub block_bytes: usize,
    /// The size of a page, and its alignment.
    pub page_bytes: usize,
}

impl SizeClass {
    pub const PAGE_BYTES_MIN: usize = 64 << 10;

    /// Returns the class of an allocation. `None`: it is empty, or so large that it has a page of its own.
    #[inline]
    pub fn of(bytes: usize) -> Option<Self> {
        // Each doubling has four classes.
        let step_bytes = if bytes <= 8 { 8 } else { (bytes.checked_next_power_of_two()? / 8).max(16) };
        let block_bytes = (bytes + step_bytes - 1) & !(step_bytes - 1);
        let page_bytes = match block_bytes {
            1..=10_240 => Self::PAGE_BYTES_MIN,
            10_241..=81_920 => 512 << 10,
            _ => return None,
        };
        Some(Self { block_bytes, page_bytes })
    }
}
