//! How often keys are used, or how lately: what [`super::eviction`] goes by.
//!
//! ```text
//!   hash of a key --> two of the counters, 0..=15 --> the lower one: its own, or a little more
//!
//!              a use         now and then, page by page
//!   lfu        one more      half as many
//!   lru        15            one fewer
//! ```
//!
//! It is the sketch of [TinyLFU](https://arxiv.org/abs/1512.00727). Keys share counters, so it takes some four
//! bytes for each key that is stored, and also knows those that went. It is a part of the state and of its snapshots, for
//! replicas must agree on it; clones share its pages until one of them changes.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use crate::command::eviction::Order;

/// Bytes of a page. Each has two counters.
pub const PAGE_BYTES: usize = 4_096;
/// Counters for each key that is stored.
const COUNTERS_PER_KEY: usize = 8;
/// Highest count.
const COUNT_MAX: u8 = 15;
/// Uses for each key that is stored after which all counts are halved.
const HALVED_AFTER: u64 = 16;
/// Times that all counts are lowered while each key that is stored is used once.
const LOWERED_TIMES: u64 = 2;
/// Fewest keys that it is made for.
const KEYS_MIN: u64 = 1_024;

/// A part of the counters.
pub type Page = [u8; PAGE_BYTES];

/// How often keys are used, or how lately.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Uses {
    /// As many as a power of two, or none.
    pages: Arc<Vec<Arc<Page>>>,
    /// The page that ages next.
    next: u32,
    /// Uses since one did.
    counted: u64,
}

/// Returns what a key is known by here.
#[expect(clippy::cast_possible_truncation, reason = "half of a hash is enough")]
pub fn hash(key: &[u8]) -> u32 {
    xxh3_64(key) as u32
}

impl Uses {
    /// Returns one without pages: [`Uses::add_page`] adds them.
    pub fn new(next: u32, counted: u64) -> Self {
        Self { pages: Arc::default(), next, counted }
    }

    /// Adds a page that [`Uses::pages`] returned.
    pub fn add_page(&mut self, page: Page) {
        Arc::make_mut(&mut self.pages).push(Arc::new(page));
    }

    /// Returns its pages.
    pub fn pages(&self) -> &[Arc<Page>] {
        &self.pages
    }

    /// Returns which page ages next, and how many uses were counted since one did.
    pub fn aging(&self) -> (u32, u64) {
        (self.next, self.counted)
    }

    /// Returns how often the key with this hash was used of late, or how lately.
    pub fn of(&self, hash: u32) -> u8 {
        if self.pages.is_empty() {
            return 0;
        }
        let [first, second] = self.places(hash);
        self.count(first).min(self.count(second))
    }

    /// Counts a use of each of these keys, where so many are stored.
    pub fn add(&mut self, order: Order, hashes: impl Iterator<Item = u32>, keys: usize) {
        self.add_aging_for(order, hashes, keys, KEYS_MIN);
    }

    /// Does the same, and ages the counts as if at least `keys_min` keys were stored.
    pub fn add_aging_for(
        &mut self,
        order: Order,
        hashes: impl Iterator<Item = u32>,
        keys: usize,
        keys_min: u64,
    ) {
        while self.pages.len() * 2 * PAGE_BYTES < keys * COUNTERS_PER_KEY || self.pages.is_empty() {
            self.widen();
        }
        for hash in hashes {
            let before = self.of(hash);
            let count = if order == Order::Lru { COUNT_MAX } else { COUNT_MAX.min(before + 1) };
            for place in self.places(hash) {
                if self.count(place) < count {
                    self.set(place, count);
                }
            }
            self.counted += 1;
        }
        let (keys, pages) = (keys_min.max(keys as u64), self.pages.len() as u64);
        let all = if order == Order::Lru { keys / LOWERED_TIMES } else { keys * HALVED_AFTER };
        let each = (all / pages).max(1);
        let due = (self.counted / each).min(pages);
        self.counted %= each;
        (0..due).for_each(|_| self.age(order));
    }

    /// Makes room for twice as many counters. Each key finds the counts that it had.
    fn widen(&mut self) {
        let pages = Arc::make_mut(&mut self.pages);
        match pages.len() {
            0 => pages.push(Arc::new([0; PAGE_BYTES])),
            _ => pages.extend_from_within(..),
        }
    }

    /// Has the next page forget a part of what it knows: what was long ago counts less.
    fn age(&mut self, order: Order) {
        let pages = Arc::make_mut(&mut self.pages);
        let page = Arc::make_mut(&mut pages[self.next as usize]);
        let lowered = |pair: u8| {
            let (low, high) = (pair & COUNT_MAX, pair >> 4);
            low.saturating_sub(1) | high.saturating_sub(1) << 4
        };
        for pair in page {
            *pair = if order == Order::Lru { lowered(*pair) } else { *pair >> 1 & 0x77 };
        }
        self.next = (self.next + 1) % u32::try_from(pages.len()).expect("a hash has fewer places");
    }

    /// Returns where the two counters of a key are.
    fn places(&self, hash: u32) -> [usize; 2] {
        let mask = self.pages.len() * 2 * PAGE_BYTES - 1;
        let other = (hash ^ hash >> 15).wrapping_mul(0x9e37_79b1);
        [hash, other ^ other >> 16].map(|place| place as usize & mask)
    }

    fn count(&self, place: usize) -> u8 {
        let pair = self.pages[place / (2 * PAGE_BYTES)][place / 2 % PAGE_BYTES];
        if place.is_multiple_of(2) { pair & COUNT_MAX } else { pair >> 4 }
    }

    fn set(&mut self, place: usize, count: u8) {
        let page = &mut Arc::make_mut(&mut self.pages)[place / (2 * PAGE_BYTES)];
        let pair = &mut Arc::make_mut(page)[place / 2 % PAGE_BYTES];
        let other = if place.is_multiple_of(2) { *pair & !COUNT_MAX } else { *pair & COUNT_MAX };
        *pair = other | if place.is_multiple_of(2) { count } else { count << 4 };
    }
}
