//! Key names and key distributions.
//!
//! A key is `bench:` and ten digits, sixteen bytes in all.

use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU8, Ordering};

use rand::RngExt;
use rand::rngs::SmallRng;
use steadfast_client::api::slot;

use crate::numbers::{self, format_with_commas};

pub(crate) const KEY_PREFIX: &str = "bench:";
pub(crate) const KEY_DIGITS: usize = 10;
pub(crate) const KEYS_MAX: u64 = 1_000_000_000;
/// The factor that scatters popular keys. It is prime and larger than [`KEYS_MAX`], so that multiplying by it modulo
/// any count leaves out no key.
const SCATTER: u64 = 2_654_435_761;
/// Maximum draws to find a key that a given node leads; far more than needed if it leads any.
const DRAWS_MAX: usize = 10_000;

pub(crate) type KeyDigits = [u8; KEY_DIGITS];

pub(crate) fn key_digits(mut number: u64) -> KeyDigits {
    let mut digits = [b'0'; KEY_DIGITS];
    for digit in digits.iter_mut().rev() {
        *digit += (number % 10) as u8;
        number /= 10;
    }
    digits
}

pub(crate) fn key_slot(digits: &KeyDigits) -> u16 {
    let mut name = [0; KEY_PREFIX.len() + KEY_DIGITS];
    name[..KEY_PREFIX.len()].copy_from_slice(KEY_PREFIX.as_bytes());
    name[KEY_PREFIX.len()..].copy_from_slice(digits);
    slot::of(&name)
}

pub(crate) fn parse_key_count(text: &str) -> Result<u64, String> {
    let is_good = |count: &u64| (1..=KEYS_MAX).contains(count);
    let bound = || format!("it must be 1 to {}", format_with_commas(KEYS_MAX));
    numbers::parse_integer(text).and_then(|count| Some(count).filter(is_good).ok_or_else(bound))
}

/// For each slot the number of the server that leads it. Changes while it is used.
#[derive(Debug)]
pub(crate) struct SlotLeaders(Box<[AtomicU8]>);

impl SlotLeaders {
    pub(crate) fn new() -> Self {
        Self((0..slot::COUNT).map(|_| AtomicU8::new(0)).collect())
    }

    pub(crate) fn leader_of(&self, digits: &KeyDigits) -> usize {
        self.leader_of_slot(key_slot(digits))
    }

    pub(crate) fn leader_of_slot(&self, slot: u16) -> usize {
        self.0[usize::from(slot)].load(Ordering::Relaxed).into()
    }

    pub(crate) fn set_leader(&self, slots: RangeInclusive<u16>, server: usize) {
        // Nobody names more servers than this on a command line.
        let server = u8::try_from(server).unwrap_or(u8::MAX);
        for slot in slots {
            if let Some(leader) = self.0.get(usize::from(slot)) {
                leader.store(server, Ordering::Relaxed);
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) enum KeyGenerator {
    /// Uniform over this many keys.
    Uniform(u64),
    Zipf(ZipfSampler),
    Sequential(SequentialKeys),
}

impl KeyGenerator {
    /// Draws a key, or returns `None` when each key has had its turn.
    fn draw(&mut self, random: &mut SmallRng) -> Option<KeyDigits> {
        match self {
            Self::Uniform(count) => Some(key_digits(random.random_range(0..*count))),
            Self::Zipf(zipf) => Some(key_digits(zipf.draw_key(random))),
            Self::Sequential(order) => order.next_for_node(0, |_| true),
        }
    }

    /// Draws a key and the node that leads it; `node`: only keys that this node leads.  A pipelining client sends a
    /// batch to one node, chosen by its first key, so each key is requested as often as without pipelining.
    fn draw_key_led_by_node(
        &mut self,
        random: &mut SmallRng,
        leaders: &SlotLeaders,
        node: Option<usize>,
    ) -> Option<(KeyDigits, usize)> {
        if let Self::Sequential(order) = self {
            let nodes = node.map_or_else(|| order.nodes_by_progress(), |node| vec![node]);
            return nodes
                .into_iter()
                .find_map(|node| Some((order.next_for_node(node, |digits| leaders.leader_of(digits) == node)?, node)));
        }
        for _ in 0..DRAWS_MAX {
            let digits = self.draw(random)?;
            let leader = leaders.leader_of(&digits);
            if node.is_none_or(|node| node == leader) {
                return Some((digits, leader));
            }
        }
        // It no longer leads anything; the server will say so.
        Some((self.draw(random)?, node.unwrap_or_default()))
    }

    /// Draws a key and where to send the request for it: to its leader where `leaders` are known, to that
    /// of the keys before it in the same batch, or to `home`.
    pub(crate) fn next_key_and_server(
        &mut self,
        random: &mut SmallRng,
        leaders: Option<&SlotLeaders>,
        batch: Option<usize>,
        home: usize,
    ) -> Option<(KeyDigits, usize)> {
        match leaders {
            Some(leaders) => self.draw_key_led_by_node(random, leaders, batch),
            None => Some((self.draw(random)?, home)),
        }
    }
}

/// Yields each key of a range once, split over threads and nodes.
#[derive(Clone, Debug)]
pub(crate) struct SequentialKeys {
    /// For each node, the next key to consider.
    next: Vec<u64>,
    end: u64,
    step: u64,
}

impl SequentialKeys {
    /// Returns the part of `range` that thread number `thread` of `threads` takes.
    pub(crate) fn new(range: std::ops::Range<u64>, thread: usize, threads: usize, nodes: usize) -> Self {
        let first = range.start + thread as u64;
        Self { next: vec![first; nodes.max(1)], end: range.end, step: threads as u64 }
    }

    /// Returns the next key for `node` that `is_own` accepts.
    fn next_for_node(&mut self, node: usize, is_own: impl Fn(&KeyDigits) -> bool) -> Option<KeyDigits> {
        let next = &mut self.next[node];
        while *next < self.end {
            let digits = key_digits(*next);
            *next += self.step;
            if is_own(&digits) {
                return Some(digits);
            }
        }
        None
    }

    fn nodes_by_progress(&self) -> Vec<usize> {
        let mut nodes: Vec<_> = (0..self.next.len()).collect();
        nodes.sort_by_key(|node| self.next[*node]);
        nodes
    }
}

/// Draws keys by Zipf's law: the k-th most popular with a probability proportional to `k^-exponent`.
///
/// By rejection-inversion (Hormann and Derflinger, 1996): a point below the curve `x^-exponent` is drawn by
/// the inverse of the curve's integral, and its `x` rounded to a rank. That takes no table and, on average,
/// little more than one draw, whatever the number of keys.
#[derive(Clone, Debug)]
pub(crate) struct ZipfSampler {
    count: u64,
    exponent: f64,
    /// The integral where the first rank begins, and where the last one ends.
    area: (f64, f64),
    /// A point within this distance before its rank is always accepted.
    squeeze: f64,
}

impl ZipfSampler {
    pub(crate) fn new(count: u64, exponent: f64) -> Self {
        let mut zipf = Self { count, exponent, area: (0.0, 0.0), squeeze: 0.0 };
        zipf.area = (zipf.integral(1.5) - 1.0, zipf.integral(count as f64 + 0.5));
        zipf.squeeze = 2.0 - zipf.inverse_integral(zipf.integral(2.5) - zipf.density(2.0));
        zipf
    }

    fn density(&self, x: f64) -> f64 {
        x.powf(-self.exponent)
    }

    /// Returns the integral of the curve from 1 to `x`.
    fn integral(&self, x: f64) -> f64 {
        let power = 1.0 - self.exponent;
        if power.abs() < 1e-6 { x.ln() } else { (x.powf(power) - 1.0) / power }
    }

    fn inverse_integral(&self, area: f64) -> f64 {
        let power = 1.0 - self.exponent;
        if power.abs() < 1e-6 { area.exp() } else { (1.0 + area * power).powf(power.recip()) }
    }

    /// Ranks start at 1.
    fn draw_rank(&self, random: &mut SmallRng) -> u64 {
        let (from, to) = self.area;
        loop {
            let area = from + random.random::<f64>() * (to - from);
            let x = self.inverse_integral(area);
            let rank = x.round().clamp(1.0, self.count as f64);
            if rank - x <= self.squeeze || self.integral(rank + 0.5) - self.density(rank) <= area {
                return numbers::round_to_u64(rank);
            }
        }
    }

    /// Draws a key. The popular ones are scattered across the key space.
    pub(crate) fn draw_key(&self, random: &mut SmallRng) -> u64 {
        (self.draw_rank(random) - 1) * SCATTER % self.count
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use rand::SeedableRng;

    use super::*;

    fn digits_to_string(digits: KeyDigits) -> String {
        String::from_utf8(digits.to_vec()).expect("digits")
    }

    #[test]
    fn bench_keys_have_ten_digits_and_hash_to_redis_slots() {
        assert_eq!(digits_to_string(key_digits(0)), "0000000000");
        assert_eq!(digits_to_string(key_digits(1_234_567_890)), "1234567890");
        assert_eq!(key_slot(&key_digits(7)), slot::of(b"bench:0000000007"));
    }

    #[test]
    fn zipf_rank_frequencies_match_the_distribution() {
        const DRAWS: u32 = 50_000;
        for exponent in [0.5, 0.99, 1.0, 1.5] {
            let (zipf, mut random) = (ZipfSampler::new(50, exponent), SmallRng::seed_from_u64(1));
            let mut seen = BTreeMap::<u64, f64>::new();
            (0..DRAWS).for_each(|_| *seen.entry(zipf.draw_rank(&mut random)).or_default() += 1.0);
            let weight = |rank: u64| (rank as f64).powf(-exponent);
            let all: f64 = (1..=50).map(weight).sum();
            for rank in 1..=50 {
                let expected = f64::from(DRAWS) * weight(rank) / all;
                let off = (seen[&rank] - expected).abs();
                // Five standard deviations.
                assert!(off < 5.0 * expected.sqrt(), "{exponent}: rank {rank} is {off} off");
            }
            assert_eq!(seen.len(), 50, "{exponent}: no other ranks");
        }
    }

    #[test]
    fn zipf_scatters_ranks_over_all_keys() {
        for count in [1, 2, 10, 997, 1_000] {
            let keys: BTreeSet<_> = (0..count).map(|rank| rank * SCATTER % count).collect();
            assert_eq!(keys.len() as u64, count);
        }
        let (zipf, mut random) = (ZipfSampler::new(KEYS_MAX, 0.99), SmallRng::seed_from_u64(1));
        assert!((0..1_000).all(|_| zipf.draw_key(&mut random) < KEYS_MAX));
    }

    #[test]
    fn bench_draws_each_sequential_key_once_grouped_by_leader() {
        let leaders = SlotLeaders::new();
        (0..slot::COUNT).for_each(|slot| leaders.set_leader(slot..=slot, usize::from(slot % 3)));
        let (mut random, mut seen) = (SmallRng::seed_from_u64(1), Vec::new());
        for thread in 0..2 {
            let mut keys = KeyGenerator::Sequential(SequentialKeys::new(5..1_000, thread, 2, 3));
            while let Some((first, node)) = keys.next_key_and_server(&mut random, Some(&leaders), None, 0) {
                seen.push(first);
                // What is sent together goes to one node.
                if let Some((next, same)) = keys.next_key_and_server(&mut random, Some(&leaders), Some(node), 0) {
                    assert_eq!((same, leaders.leader_of(&next)), (node, node));
                    seen.push(next);
                }
            }
        }
        seen.sort_unstable();
        assert_eq!(seen, (5..1_000).map(key_digits).collect::<Vec<_>>());
    }
}
