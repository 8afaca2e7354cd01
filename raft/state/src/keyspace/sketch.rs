//! A count from 0 to 15 per key, in a few bytes each: the sketch of [TinyLFU](https://arxiv.org/abs/1512.00727).
//!
//! ```text
//!   hash of a key --> two of the counters --> the lower one: its own count, or a little more
//! ```
//!
//! Counts decay page by page. Clones share pages until one of them changes.

use std::sync::Arc;

/// Bytes of a page of the frequency sketch. Each byte holds two counters.
pub const PAGE_BYTES: usize = 4_096;
pub const COUNT_MAX: u8 = 15;

pub type SketchPage = [u8; PAGE_BYTES];

#[derive(Clone, Copy, Debug)]
pub(super) enum SketchDecayMode {
    Halve,
    Decrement,
}

/// Approximate counts of how often keys are used, by the hash of a key, as in TinyLFU.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FrequencySketch {
    /// Empty, or a power of two in length.
    pages: Arc<Vec<Arc<SketchPage>>>,
    /// The page that ages next.
    next: u32,
    /// Ticks since a page last aged.
    ticks: u64,
}

impl FrequencySketch {
    /// Returns a sketch without pages: [`FrequencySketch::add_page`] adds them.
    pub(crate) fn new(next: u32, ticks: u64) -> Self {
        Self { pages: Arc::default(), next, ticks }
    }

    /// Adds a page that [`FrequencySketch::pages`] returned.
    pub fn add_page(&mut self, page: SketchPage) {
        Arc::make_mut(&mut self.pages).push(Arc::new(page));
    }

    pub(crate) fn pages(&self) -> &[Arc<SketchPage>] {
        &self.pages
    }

    /// Returns which page of counters decays next, and the ticks since a page last decayed.
    pub(crate) fn aging_state(&self) -> (u32, u64) {
        (self.next, self.ticks)
    }

    /// Returns the count of the key with this hash.
    pub(crate) fn estimate(&self, hash: u32) -> u8 {
        if self.pages.is_empty() {
            return 0;
        }
        let [first, second] = self.counter_indexes(hash);
        self.counter_at(first).min(self.counter_at(second))
    }

    /// Reserves this many counters, at least one.
    pub(super) fn reserve(&mut self, counters: usize) {
        while self.pages.len() * 2 * PAGE_BYTES < counters.max(1) {
            self.double_width();
        }
    }

    /// Raises the count of a key to at least `count`, after [`FrequencySketch::reserve`].
    pub(super) fn raise_to(&mut self, hash: u32, count: u8) {
        for place in self.counter_indexes(hash) {
            if self.counter_at(place) < count.min(COUNT_MAX) {
                self.set_counter(place, count.min(COUNT_MAX));
            }
        }
    }

    /// Advances time, so that every count decays once in `period` ticks.
    pub(super) fn age(&mut self, ticks: u64, period: u64, decay: SketchDecayMode) {
        let pages = self.pages.len() as u64;
        let Some(each) = period.checked_div(pages).map(|each| each.max(1)) else { return };
        self.ticks += ticks;
        let due = (self.ticks / each).min(pages);
        self.ticks %= each;
        (0..due).for_each(|_| self.age_page(decay));
    }

    fn age_page(&mut self, decay: SketchDecayMode) {
        let pages = Arc::make_mut(&mut self.pages);
        for pair in Arc::make_mut(&mut pages[self.next as usize]) {
            *pair = match decay {
                SketchDecayMode::Halve => *pair >> 1 & 0x77,
                SketchDecayMode::Decrement => {
                    (*pair & COUNT_MAX).saturating_sub(1) | (*pair >> 4).saturating_sub(1) << 4
                }
            };
        }
        self.next = (self.next + 1) % u32::try_from(pages.len()).expect("a hash has fewer places");
    }

    /// Doubles the number of counters. Each key keeps its count.
    fn double_width(&mut self) {
        let pages = Arc::make_mut(&mut self.pages);
        match pages.len() {
            0 => pages.push(Arc::new([0; PAGE_BYTES])),
            _ => pages.extend_from_within(..),
        }
    }

    fn counter_indexes(&self, hash: u32) -> [usize; 2] {
        let mask = self.pages.len() * 2 * PAGE_BYTES - 1;
        let other = (hash ^ hash >> 15).wrapping_mul(0x9e37_79b1);
        [hash, other ^ other >> 16].map(|place| place as usize & mask)
    }

    fn counter_at(&self, place: usize) -> u8 {
        let pair = self.pages[place / (2 * PAGE_BYTES)][place / 2 % PAGE_BYTES];
        if place.is_multiple_of(2) { pair & COUNT_MAX } else { pair >> 4 }
    }

    fn set_counter(&mut self, place: usize, count: u8) {
        let page = &mut Arc::make_mut(&mut self.pages)[place / (2 * PAGE_BYTES)];
        let pair = &mut Arc::make_mut(page)[place / 2 % PAGE_BYTES];
        let other = if place.is_multiple_of(2) { *pair & !COUNT_MAX } else { *pair & COUNT_MAX };
        *pair = other | if place.is_multiple_of(2) { count } else { count << 4 };
    }
}
