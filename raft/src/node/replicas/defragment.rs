//! Empties the allocator's sparse pages (decision 34).
//!
//! A page holds blocks of one [size class](SizeClass). When values change their sizes, the few old ones that are still
//! in use keep nearly all pages of the old class resident.
//!
//! ```text
//!   count    walks through all replicas, and counts their blocks in each page
//!   choose   of each class the emptiest pages, whose blocks the other pages have room for
//!   move     walks again, and copies the blocks out of the chosen pages
//! ```
//!
//! The allocator would as readily put a copy into a chosen page. When it does, that page's free blocks are *plugged*:
//! allocated, and kept until the walk ends.
//!
//! A copy can also get a new page, as when the gaps are in another thread's pages, and the old ones are freed only towards
//! the end of the walk. So a pass takes no more for its copies and its list of plugs than the process has room for, and
//! leaves the rest to the next.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;

use steadfast_state::relocation::{MemoryBlock, Relocator};
use steadfast_sys::memory::SizeClass;

use crate::replica::Shard;
use crate::replica::relocation::SteppedRelocator;

/// Pages are listed by regions of so many bytes.
const REGION_BYTES: usize = 1 << 30;
/// The pages that stay have room for 1/N more blocks, since they also hold some that no replica owns.
const SPARE_DIVISOR: usize = 128;
/// The most that the allocator keeps of a page for itself.
const PAGE_HEADER_BYTES_MAX: usize = 4 << 10;
/// The work of a step, which takes about a millisecond. Looking at a block counts as 1.
const STEP_WORK: usize = 50_000;
const MOVE_WORK: usize = 100;
const MOVED_BYTES_PER_WORK: usize = 64;
/// A step ends only between two keys. Of a huge collection, it moves only a part.
const STEP_WORK_MAX: usize = 32 * STEP_WORK;
/// What the list of plugs takes for each.
const PLUG_BYTES: u64 = size_of::<Plug>() as u64;

/// A block that is allocated only so that no copy gets it.
type Plug = Box<[MaybeUninit<u8>]>;

#[derive(Clone, Copy, Debug, Default)]
struct Page {
    /// The size of its blocks. 0: no replica has a block there.
    block_bytes: u32,
    blocks: u16,
    is_chosen: bool,
}

impl Page {
    fn used_bytes(&self) -> u64 {
        u64::from(self.blocks) * u64::from(self.block_bytes)
    }
}

/// The sizes of the sparse pages that a pass empties, and of those that it leaves.
#[derive(Debug, Default, PartialEq, Eq)]
struct ChosenPages {
    chosen_bytes: u64,
    left_bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Defragmenter {
    /// The pages by the number of their region, and then by their place in it.
    regions: BTreeMap<usize, Vec<Page>>,
    is_moving: bool,
    /// How much more the pass may copy. The chosen pages can have got more blocks since the count.
    copied_bytes_left: u64,
    /// Whether a block has stayed in a chosen page for that reason.
    is_cut_short: bool,
    /// It has room for every block of the chosen pages, since a vector that grows is in memory twice.
    plugs: Vec<Plug>,
    step_work: usize,
}

/// Returns the number of the region in which a block's page lies, and the page's place there.
fn place_of(address: usize, class: SizeClass) -> (usize, usize) {
    (address / REGION_BYTES, ((address % REGION_BYTES) & !(class.page_bytes - 1)) / SizeClass::PAGE_BYTES_MIN)
}

impl Defragmenter {
    /// Empties sparse pages if they have at least `bytes_min`, but takes at most `taken_bytes_max` for that. Returns
    /// whether it has left some for that reason. `None`: a lasting clone or workspace shares a replica's blocks.
    pub(super) async fn run(shards: &[Shard], bytes_min: u64, taken_bytes_max: u64) -> Option<bool> {
        let mut defragmenter = Self::default();
        for shard in shards {
            defragmenter = shard.relocate(defragmenter).await?;
        }
        let ChosenPages { chosen_bytes, left_bytes } = defragmenter.choose_pages(taken_bytes_max);
        tracing::debug!(chosen_bytes, left_bytes, "counted the allocator's sparse pages");
        for shard in shards.iter().filter(|_| bytes_min <= chosen_bytes + left_bytes) {
            defragmenter = shard.relocate(defragmenter).await?;
        }
        Some(bytes_min <= left_bytes || defragmenter.is_cut_short)
    }

    /// Ends the count, and chooses the emptiest of the sparse pages, whose copies and plugs fit into `taken_bytes_max`.
    fn choose_pages(&mut self, taken_bytes_max: u64) -> ChosenPages {
        let mut classes = BTreeMap::<_, Vec<&mut Page>>::new();
        for page in self.regions.values_mut().flatten() {
            if let Some(class) = SizeClass::of(page.block_bytes as usize) {
                classes.entry(class).or_default().push(page);
            }
        }
        let mut sparse = Vec::new();
        for (class, mut pages) in classes {
            pages.sort_unstable_by_key(|page| page.blocks);
            let fullest = pages.last().map_or(0, |page| usize::from(page.blocks));
            let capacity = fullest.max((class.page_bytes - PAGE_HEADER_BYTES_MAX) / class.block_bytes);
            let blocks: usize = pages.iter().map(|page| usize::from(page.blocks)).sum();
            let spare = pages.len().saturating_sub((blocks + blocks / SPARE_DIVISOR).div_ceil(capacity) + 1);
            tracing::trace!(class.block_bytes, pages = pages.len(), spare, "counted a size class");
            sparse.extend(pages.into_iter().take(spare).map(|page| (page, class.page_bytes as u64)));
        }
        sparse.sort_by_key(|(page, page_bytes)| page.used_bytes() * 100 / page_bytes);
        let (mut choice, mut taken_bytes, mut plugs_max) = (ChosenPages::default(), 0, 0);
        for (page, page_bytes) in sparse {
            // A block that has been moved can need a plug too.
            let plugs = page_bytes / u64::from(page.block_bytes);
            taken_bytes += page.used_bytes() + plugs * PLUG_BYTES;
            page.is_chosen = taken_bytes <= taken_bytes_max;
            plugs_max += if page.is_chosen { plugs } else { 0 };
            *if page.is_chosen { &mut choice.chosen_bytes } else { &mut choice.left_bytes } += page_bytes;
        }
        self.plugs = Vec::with_capacity(usize::try_from(plugs_max).expect("the blocks are in memory"));
        (self.is_moving, self.copied_bytes_left) = (true, taken_bytes_max - plugs_max * PLUG_BYTES);
        choice
    }

    fn count(&mut self, block: MemoryBlock) {
        let Some(class) = SizeClass::of(block.bytes) else { return };
        let (region, index) = place_of(block.address, class);
        let new_region = || vec![Page::default(); REGION_BYTES / SizeClass::PAGE_BYTES_MIN];
        let page = &mut self.regions.entry(region).or_insert_with(new_region)[index];
        page.block_bytes = u32::try_from(class.block_bytes).expect("a block is smaller than its page");
        page.blocks = page.blocks.saturating_add(1);
    }

    fn is_in_chosen_page(&self, block: MemoryBlock) -> bool {
        let Some(class) = SizeClass::of(block.bytes) else { return false };
        let (region, index) = place_of(block.address, class);
        let page = self.regions.get(&region).map(|pages| pages[index]);
        page.is_some_and(|page| page.is_chosen && page.block_bytes as usize == class.block_bytes)
    }
}

impl Relocator for Defragmenter {
    fn wants_moved(&mut self, block: MemoryBlock) -> bool {
        self.step_work += 1;
        if !self.is_moving {
            self.count(block);
            return false;
        }
        if STEP_WORK_MAX <= self.step_work || !self.is_in_chosen_page(block) {
            return false;
        }
        let block_bytes = SizeClass::of(block.bytes).map_or(block.bytes, |class| class.block_bytes);
        let Some(left_bytes) = self.copied_bytes_left.checked_sub(block_bytes as u64) else {
            self.is_cut_short = true;
            return false;
        };
        self.copied_bytes_left = left_bytes;
        true
    }

    fn accepts(&mut self, copy: MemoryBlock) -> bool {
        self.step_work += MOVE_WORK + copy.bytes / MOVED_BYTES_PER_WORK;
        if !self.is_in_chosen_page(copy) {
            return true;
        }
        while self.step_work < STEP_WORK_MAX && self.plugs.len() < self.plugs.capacity() {
            let plug: Plug = Box::new_uninit_slice(copy.bytes);
            if !self.is_in_chosen_page(MemoryBlock { address: plug.as_ptr().addr(), ..copy }) {
                return false;
            }
            self.step_work += 1;
            self.plugs.push(plug);
        }
        true
    }

    fn is_step_over(&self) -> bool {
        STEP_WORK <= self.step_work
    }
}

impl SteppedRelocator for Defragmenter {
    fn begin_step(&mut self) {
        self.step_work = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE_BYTES: usize = SizeClass::PAGE_BYTES_MIN;

    fn block(page: usize, index: usize, bytes: usize) -> MemoryBlock {
        MemoryBlock { address: page * PAGE_BYTES + index * bytes, bytes }
    }

    fn count_six_pages() -> Defragmenter {
        let mut defragmenter = Defragmenter::default();
        for (page, blocks) in [32, 3, 20, 1, 2, 4].into_iter().enumerate() {
            assert!((0..blocks).all(|index| !defragmenter.wants_moved(block(page, index, 2_048))));
        }
        defragmenter
    }

    fn emptied_pages(defragmenter: &mut Defragmenter) -> Vec<usize> {
        (0..6).filter(|page| defragmenter.wants_moved(block(*page, 0, 2_048))).collect()
    }

    #[test]
    fn the_emptiest_pages_are_chosen_whose_blocks_fit_into_the_others() {
        let mut defragmenter = count_six_pages();
        // Pages of another class cannot take them, and these are full.
        (0..3 * 64).for_each(|index| _ = defragmenter.wants_moved(block(9, index, 1_024)));
        let choice = defragmenter.choose_pages(u64::MAX);
        assert_eq!(choice, ChosenPages { chosen_bytes: 3 * PAGE_BYTES as u64, left_bytes: 0 });
        assert_eq!(emptied_pages(&mut defragmenter), [1, 3, 4]);
        assert!(!defragmenter.wants_moved(block(1, 0, 1_024)), "the page has gone to another class");
    }

    #[test]
    fn a_pass_copies_no_more_than_it_has_room_for() {
        let mut defragmenter = count_six_pages();
        let choice = defragmenter.choose_pages(5 * 2_048 + 2 * 32 * PLUG_BYTES);
        assert_eq!(choice, ChosenPages { chosen_bytes: 2 * PAGE_BYTES as u64, left_bytes: PAGE_BYTES as u64 });
        assert_eq!(emptied_pages(&mut defragmenter), [3, 4]);
        assert!(!defragmenter.is_cut_short);
    }

    #[test]
    fn blocks_that_the_count_has_missed_take_a_pass_no_further() {
        let mut defragmenter = count_six_pages();
        defragmenter.choose_pages(5 * 2_048 + 2 * 32 * PLUG_BYTES);
        assert_eq!((0..32).filter(|index| defragmenter.wants_moved(block(3, *index, 2_048))).count(), 5);
        assert!(defragmenter.is_cut_short);
    }

    #[test]
    fn the_gaps_between_few_small_blocks_count_against_the_room_of_a_pass() {
        const ROOM_BYTES: u64 = 1 << 20;
        let mut defragmenter = Defragmenter::default();
        (0..1_000).for_each(|page| _ = defragmenter.wants_moved(block(page, 0, 32)));
        let gaps = defragmenter.choose_pages(ROOM_BYTES).chosen_bytes / 32;
        assert!((ROOM_BYTES / 2..=ROOM_BYTES).contains(&(gaps * PLUG_BYTES)), "{gaps} gaps");
    }
}
