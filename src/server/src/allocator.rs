//! The memory allocator: mimalloc, for Rust's allocations only.
//!
//! A node's state is millions of small allocations, beside the large, short-lived ones of its log and snapshots.
//! glibc keeps what those leave behind; mimalloc returns it. Each block is charged to its thread's [`budget`].
//!
//! Neither way that the `mimalloc` crate offers will do. As a replacement of `malloc`, it is called by preloaded
//! libraries such as libfaketime before it is initialised, and crashes. Its global allocator always asks for an
//! alignment, and mimalloc then rounds many sizes up to the next class.

#![expect(unsafe_code, reason = "an allocator cannot be written without")]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_long;
use std::ops::Range;

use libmimalloc_sys::{
    mi_collect, mi_free, mi_malloc, mi_malloc_aligned, mi_option_arena_purge_mult, mi_option_get,
    mi_option_purge_delay, mi_option_set, mi_realloc, mi_realloc_aligned, mi_zalloc, mi_zalloc_aligned,
};
use steadfast_codec::budget;
use steadfast_sys::memory::SizeClass;

/// The alignment that `mi_malloc` gives every block of at least this size.
const NATURAL_ALIGN_BYTES: usize = 16;

/// How long mimalloc keeps freed pages, far from the memory limit.
const PURGE_DELAY_DEFAULT_MS: c_long = 1_000;
/// Long enough that the buffers of one log entry serve the next.
const PURGE_DELAY_PROMPT_MS: c_long = 2;

/// Near the memory limit, a zeroed block of at least this size takes memory only where it is written to.
const SPARSE_BYTES_MIN: usize = 512 << 10;
/// A block of these sizes gets whole slices, and much of the last one may stay unused.
const TRIMMED_BYTES: Range<usize> = 81_921..SPARSE_BYTES_MIN;
/// The unit in which mimalloc hands out memory for its pages.
const SLICE_BYTES: usize = SizeClass::PAGE_BYTES_MIN;
/// mimalloc begins a large block less than this far into its first slice, to spread blocks over the processor's cache.
const OFFSET_BYTES_MAX: usize = 4 << 10;
/// A multiple of the system's page size.
const PAGE_BYTES_MAX: usize = 64 << 10;

#[cfg(test)]
#[global_allocator]
static ALLOCATOR: Mimalloc = Mimalloc;

/// The allocator that a program must install to run a node, whose memory limit relies on it.
#[derive(Debug)]
pub struct Mimalloc;

#[cfg(test)]
thread_local!(static ALLOCATIONS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) });

/// Returns how often this thread has allocated or resized a block.
#[cfg(test)]
pub(crate) fn allocation_count() -> u64 {
    ALLOCATIONS.get()
}

#[inline]
fn count_allocation(added_bytes: isize) {
    budget::charge(added_bytes);
    #[cfg(test)]
    ALLOCATIONS.set(ALLOCATIONS.get() + 1);
}

/// Returns freed pages to the system now. Otherwise mimalloc keeps them for a while, to use them again.
pub(crate) fn release_freed_pages() {
    // SAFETY: it may be called at any time, from any thread.
    unsafe { mi_collect(true) }
}

/// Returns the pages that were freed longer ago than their delay. mimalloc itself looks only after many allocations,
/// which a quiet node, or one with large values, takes long to make.
pub(crate) fn release_expired_pages() {
    // SAFETY: it may be called at any time, from any thread.
    unsafe { mi_collect(false) }
}

/// Chooses between returning freed pages to the system within milliseconds, and keeping them for a second.
pub(crate) fn set_prompt_release(is_prompt: bool) {
    // SAFETY: each stores one word, which other threads only read, and either value will do for them.
    unsafe {
        // By default, mimalloc waits for a multiple of the delay.
        mi_option_set(mi_option_arena_purge_mult, 1);
        mi_option_set(mi_option_purge_delay, if is_prompt { PURGE_DELAY_PROMPT_MS } else { PURGE_DELAY_DEFAULT_MS });
    }
}

fn is_release_prompt() -> bool {
    // SAFETY: it reads one word, and either value will do.
    unsafe { mi_option_get(mi_option_purge_delay) == PURGE_DELAY_PROMPT_MS }
}

/// Allocates zeros without touching most of their pages. mimalloc writes to all of a block that was used before, which
/// makes it resident, though sled's tables and the padding of a new string are hardly written to afterwards.
#[cold]
fn alloc_sparse(layout: Layout) -> *mut u8 {
    // SAFETY: the three parts make up the new block, which nobody else has. The second one consists of whole pages.
    unsafe {
        let block: *mut u8 = mi_malloc_aligned(layout.size(), layout.align()).cast();
        if block.is_null() {
            return block;
        }
        let head_bytes = block.align_offset(PAGE_BYTES_MAX).min(layout.size());
        let page_bytes = (layout.size() - head_bytes) / PAGE_BYTES_MAX * PAGE_BYTES_MAX;
        block.write_bytes(0, head_bytes);
        zero_pages(block.add(head_bytes), page_bytes);
        block.add(head_bytes + page_bytes).write_bytes(0, layout.size() - head_bytes - page_bytes);
        block
    }
}

/// Allocates a block, and returns the rest of its last slice to the system. An earlier block may have made that resident,
/// and nothing else can use it.
#[cold]
fn alloc_trimmed(layout: Layout) -> *mut u8 {
    let whole_bytes = (layout.size() + OFFSET_BYTES_MAX).next_multiple_of(SLICE_BYTES) - OFFSET_BYTES_MAX;
    let page_bytes = rustix::param::page_size();
    // SAFETY: the rest lies within the new block, which nobody else has, and consists of whole pages.
    unsafe {
        let block: *mut u8 = mi_malloc_aligned(whole_bytes, layout.align()).cast();
        let start = (block.addr() + layout.size()).next_multiple_of(page_bytes);
        let end = (block.addr() + whole_bytes) / page_bytes * page_bytes;
        if !block.is_null() && start < end {
            zero_pages(block.with_addr(start), end - start);
        }
        block
    }
}

/// Zeroes pages, if possible by returning them to the system.
///
/// # Safety
///
/// They must be whole pages of a block that only the caller has.
unsafe fn zero_pages(start: *mut u8, bytes: usize) {
    // mimalloc's mappings are private and anonymous, so Linux refills them with zeros.
    #[cfg(target_os = "linux")]
    if unsafe { rustix::mm::madvise(start.cast(), bytes, rustix::mm::Advice::LinuxDontNeed) }.is_ok() {
        return;
    }
    unsafe { start.write_bytes(0, bytes) }
}

/// Returns whether a block of this size has the alignment without asking for it.
#[inline]
fn is_naturally_aligned(size: usize, align: usize) -> bool {
    align <= NATURAL_ALIGN_BYTES && align <= size
}

impl Mimalloc {
    /// # Safety
    ///
    /// As for [`GlobalAlloc::realloc`], and `size` must be less than that of `layout`.
    unsafe fn move_to_smaller_block(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: both blocks have at least `size` bytes, and the old one is freed only once it has been copied.
        unsafe {
            let smaller = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !smaller.is_null() {
                smaller.copy_from_nonoverlapping(block, size);
                self.dealloc(block, layout);
            }
            smaller
        }
    }
}

// SAFETY: mimalloc is thread-safe and never unwinds. It returns null, or a block of the size and alignment asked for.
// Callers promise that each pointer they pass came from this allocator and is still allocated.
unsafe impl GlobalAlloc for Mimalloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size().cast_signed());
        if TRIMMED_BYTES.contains(&layout.size()) && is_release_prompt() {
            alloc_trimmed(layout)
        } else if is_naturally_aligned(layout.size(), layout.align()) {
            unsafe { mi_malloc(layout.size()).cast() }
        } else {
            unsafe { mi_malloc_aligned(layout.size(), layout.align()).cast() }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count_allocation(layout.size().cast_signed());
        if SPARSE_BYTES_MIN <= layout.size() && is_release_prompt() {
            alloc_sparse(layout)
        } else if is_naturally_aligned(layout.size(), layout.align()) {
            unsafe { mi_zalloc(layout.size()).cast() }
        } else {
            unsafe { mi_zalloc_aligned(layout.size(), layout.align()).cast() }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // mimalloc would keep a block that shrinks by up to half, which wastes the rest and hides its size class.
        if size < layout.size() && SizeClass::of(size) != SizeClass::of(layout.size()) {
            return unsafe { self.move_to_smaller_block(block, layout, size) };
        }
        count_allocation(size.cast_signed() - layout.size().cast_signed());
        if is_naturally_aligned(size, layout.align()) {
            unsafe { mi_realloc(block.cast(), size).cast() }
        } else {
            unsafe { mi_realloc_aligned(block.cast(), size, layout.align()).cast() }
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        budget::charge(-layout.size().cast_signed());
        unsafe { mi_free(block.cast()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_classes_are_those_that_the_defragmenter_expects() {
        for bytes in (1..3_000).chain((3_000..=81_920).step_by(499)) {
            assert_eq!(SizeClass::of(bytes).unwrap().block_bytes, unsafe { libmimalloc_sys::mi_good_size(bytes) });
        }
        // A larger block has a page of its own, so it is rounded up only to the system's pages.
        assert!(SizeClass::of(81_921).is_none() && unsafe { libmimalloc_sys::mi_good_size(270_000) } < 320 << 10);
        for bytes in [96, 10_240, 10_241, 81_920] {
            let SizeClass { block_bytes, page_bytes } = SizeClass::of(bytes).unwrap();
            let blocks: Vec<_> = (0..8 * page_bytes / bytes).map(|_| Vec::<u8>::with_capacity(bytes)).collect();
            let mut addresses: Vec<_> = blocks.iter().map(|it| it.as_ptr().addr()).collect();
            addresses.sort_unstable();
            let pages = addresses.chunk_by(|one, next| one / page_bytes == next / page_bytes);
            assert!(pages.clone().any(|page| page_bytes / block_bytes * 7 / 8 <= page.len()), "{bytes}");
            assert!(pages.into_iter().all(|page| page.iter().all(|it| (it - page[0]) % block_bytes == 0)), "{bytes}");
        }
    }

    #[test]
    fn a_block_that_shrinks_moves_to_the_class_of_its_new_size() {
        let mut block = vec![7_u8; 1_024];
        block.truncate(640);
        block.shrink_to_fit();
        assert_eq!(unsafe { libmimalloc_sys::mi_usable_size(block.as_ptr().cast()) }, 640);
        assert_eq!(block, [7; 640]);
    }

    #[test]
    fn sparse_blocks_are_zeroed_when_reused_and_leave_their_neighbours_alone() {
        for size in [100, 150_000, SPARSE_BYTES_MIN, SPARSE_BYTES_MIN + 1, 3_000_001] {
            let (zeros, ones) = (vec![0_u8; size], vec![1_u8; size]);
            let mut blocks = vec![ones.clone(); 4];
            for _ in 0..8 {
                blocks.remove(0);
                let mut block = unsafe { Vec::from_raw_parts(alloc_sparse(Layout::for_value(&*zeros)), size, size) };
                assert!(block == zeros && blocks.iter().all(|other| *other == ones), "{size} bytes");
                block.copy_from_slice(&ones);
                blocks.push(block);
            }
        }
    }

    #[test]
    fn a_trimmed_block_keeps_nothing_of_a_larger_one_resident_and_leaves_its_neighbours_alone() {
        let (size, ones) = (TRIMMED_BYTES.start, vec![1_u8; 2 * SLICE_BYTES - OFFSET_BYTES_MAX]);
        assert!(SizeClass::of(size - 1).is_some() && SizeClass::of(size).is_none());
        let mut blocks = vec![ones.clone(); 4];
        for _ in 0..8 {
            blocks.remove(0);
            let start = alloc_trimmed(Layout::for_value(&ones[..size]));
            assert_eq!(unsafe { libmimalloc_sys::mi_usable_size(start.cast()) }, ones.len());
            let mut block = unsafe { Vec::from_raw_parts(start, ones.len(), ones.len()) };
            assert!(start.addr() % SLICE_BYTES < OFFSET_BYTES_MAX);
            let kept_bytes = block[size..].iter().filter(|byte| **byte != 0).count();
            assert!(kept_bytes < 2 * rustix::param::page_size(), "{kept_bytes}");
            assert!(blocks.iter().all(|other| *other == ones));
            block.copy_from_slice(&ones);
            blocks.push(block);
        }
    }

    #[test]
    fn allocator_honours_alignment_for_every_size() {
        for align in [1, 2, 4, 8, 16, 32, 64, 4096] {
            for size in 1..=300 {
                let layout = |size| Layout::from_size_align(size, align).unwrap();
                // Several at once: the first block of a page is aligned to everything.
                let blocks = [(); 4].map(|()| unsafe { ALLOCATOR.alloc_zeroed(layout(size)) });
                for block in blocks {
                    assert_eq!(block.addr() % align, 0, "{size} bytes at {align}");
                    let grown = unsafe { ALLOCATOR.realloc(block, layout(size), size + 24) };
                    assert_eq!(grown.addr() % align, 0, "{size} + 24 bytes at {align}");
                    assert_eq!(unsafe { grown.add(size - 1).read() }, 0);
                    unsafe { ALLOCATOR.dealloc(grown, layout(size + 24)) };
                }
            }
        }
    }
}
