//! Generated workloads: the published shapes of Twitter's caches, and the kinds of keys that fill a cache.
//!
//! The sizes, exponents and shares of writes are from `stat/2020Mar.md` in <https://github.com/twitter/cache-trace>
//! (Yang, Yue and Rashmi, OSDI 2020). The rest is our assumption: sizes are log-normal with a sigma of 1, all keys
//! together take four times the memory limit, and TTLs outlast the run.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::request::{CacheOperation, CacheRequest, HASH_BYTES, index_among, scatter};
use crate::keys::{KEYS_MAX, ZipfSampler};
use crate::numbers::round_to_u64;

/// What a key is assumed to take besides its name and value.
const KEY_OVERHEAD_BYTES: usize = 64;
/// This fits an item of memcached.
const DRAWN_VALUE_BYTES_MAX: f64 = 1e6;
const SIZES_COUNT: usize = 1 << 16;
/// TTLs are between this and twice as much.
const TTL_S_MIN: u64 = 6 * 3_600;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum PublishedShape {
    /// Keys of 67 bytes, values of 2,439, Zipf 1.10, 7 % writes
    Cluster4,
    /// Keys of 42 bytes, values of 101, Zipf 0.74, 25 % writes
    Cluster19,
    /// Keys of 122 bytes, values of 1,745, Zipf 0.63, 29 % writes
    Cluster26,
    /// Keys of 72 bytes, values of 20,134, Zipf 0.43, 37 % writes
    Cluster37,
    /// Keys of 18 bytes, values of 67,485, Zipf 1.28, 48 % writes
    Cluster50,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum FillKind {
    /// Keys of 18 bytes, values of 37
    Tiny,
    /// Keys of 20 bytes, values of 273 on average
    String,
    /// Keys of 20 bytes, hashes of five fields and 80 bytes
    Hash,
}

/// A shape, scaled to a memory limit.
#[derive(Debug)]
pub(super) struct ShapedWorkload {
    keys_count: u64,
    key_bytes: usize,
    sizes: Vec<usize>,
    popularity: ZipfSampler,
    write_share: f64,
    seed: u64,
}

impl ShapedWorkload {
    pub(super) fn new(shape: PublishedShape, limit_bytes: u64, seed: u64) -> Self {
        let (key_bytes, value_bytes_mean, exponent, write_share) = match shape {
            PublishedShape::Cluster4 => (67, 2_439, 1.1004, 0.07),
            PublishedShape::Cluster19 => (42, 101, 0.735, 0.25),
            PublishedShape::Cluster26 => (122, 1_745, 0.6299, 0.29),
            PublishedShape::Cluster37 => (72, 20_134, 0.4251, 0.37),
            PublishedShape::Cluster50 => (18, 67_485, 1.2816, 0.48),
        };
        let item_bytes = (key_bytes + value_bytes_mean + KEY_OVERHEAD_BYTES) as u64;
        let keys_count = (limit_bytes.saturating_mul(4) / item_bytes).clamp(1, KEYS_MAX);
        let (sizes, popularity) = (log_normal_sizes(value_bytes_mean), ZipfSampler::new(keys_count, exponent));
        Self { keys_count, key_bytes, sizes, popularity, write_share, seed }
    }

    /// Returns the same endless requests at each call.
    pub(super) fn requests(&self) -> impl Iterator<Item = CacheRequest> {
        self.draws().map(|(number, writes)| {
            let operation = if writes { CacheOperation::Set } else { CacheOperation::Get };
            request_for(operation, number, self.key_bytes, &self.sizes)
        })
    }

    /// Returns how many requests it takes to touch a fifth of the keys, which are worth four fifths of the limit.
    pub(super) fn warm_up_count(&self) -> u64 {
        let mut is_seen = vec![false; usize::try_from(self.keys_count).expect("it is at most a billion")];
        let (mut seen_count, slots_count) = (0, is_seen.len());
        let warming = self.draws().take_while(|(number, _)| {
            seen_count += u64::from(!std::mem::replace(&mut is_seen[index_among(*number, slots_count)], true));
            seen_count < self.keys_count / 5
        });
        warming.count() as u64 + 1
    }

    fn draws(&self) -> impl Iterator<Item = (u64, bool)> {
        let mut random = SmallRng::seed_from_u64(self.seed);
        std::iter::repeat_with(move || (self.popularity.draw_key(&mut random), random.random_bool(self.write_share)))
    }
}

impl FillKind {
    /// Returns endless writes of new keys, each with a TTL.
    pub(super) fn requests(self) -> impl Iterator<Item = CacheRequest> {
        let (operation, key_bytes, sizes) = match self {
            Self::Tiny => (CacheOperation::Set, 18, vec![37]),
            Self::String => (CacheOperation::Set, 20, log_normal_sizes(273)),
            Self::Hash => (CacheOperation::SetHash, 20, vec![HASH_BYTES]),
        };
        (0..u64::MAX).flat_map(move |number| {
            let write = request_for(operation, number, key_bytes, &sizes);
            let expire = CacheRequest { operation: CacheOperation::Expire, ..write };
            std::iter::once(write).chain((self == Self::Hash).then_some(expire))
        })
    }
}

/// A key always has the same size and TTL.
fn request_for(operation: CacheOperation, number: u64, key_bytes: usize, sizes: &[usize]) -> CacheRequest {
    let key = scatter(number);
    let value_bytes = sizes[index_among(key >> 32, sizes.len())];
    CacheRequest { operation, key, key_bytes, value_bytes, ttl_s: TTL_S_MIN + key % TTL_S_MIN }
}

fn log_normal_sizes(mean_bytes: usize) -> Vec<usize> {
    let mut random = SmallRng::seed_from_u64(0);
    let draw = |_| {
        // The Box-Muller transform makes a normal number from two uniform ones.
        let radius = (-2.0 * (1.0 - random.random::<f64>()).ln()).sqrt();
        let normal = radius * (std::f64::consts::TAU * random.random::<f64>()).cos();
        let bytes = (mean_bytes as f64 * (normal - 0.5).exp()).clamp(1.0, DRAWN_VALUE_BYTES_MAX);
        usize::try_from(round_to_u64(bytes)).expect("it is at most a million")
    };
    (0..SIZES_COUNT).map(draw).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_shape_has_its_published_sizes_and_writes() {
        let workload = ShapedWorkload::new(PublishedShape::Cluster26, 16 << 20, 1);
        let mean_bytes = workload.sizes.iter().sum::<usize>() / SIZES_COUNT;
        assert!(mean_bytes.abs_diff(1_745) < 35, "{mean_bytes}");
        let writes = workload.requests().take(20_000).filter(|it| it.operation == CacheOperation::Set).count();
        assert!(writes.abs_diff(5_800) < 200, "{writes}");
    }

    #[test]
    fn the_warm_up_touches_a_fifth_of_the_keys() {
        let workload = ShapedWorkload::new(PublishedShape::Cluster4, 4 << 20, 1);
        let warm_up = workload.requests().take(workload.warm_up_count().try_into().unwrap());
        assert_eq!(warm_up.map(|it| it.key).collect::<BTreeSet<_>>().len() as u64, workload.keys_count / 5);
    }

    #[test]
    fn the_seed_decides_the_requests() {
        let requests = |seed| {
            ShapedWorkload::new(PublishedShape::Cluster4, 4 << 20, seed).requests().take(100).collect::<Vec<_>>()
        };
        assert_eq!(requests(1), requests(1));
        assert_ne!(requests(1), requests(2));
    }

    #[test]
    fn each_hash_is_new_and_gets_a_ttl() {
        let requests: Vec<_> = FillKind::Hash.requests().take(3).collect();
        assert_eq!(requests[1], CacheRequest { operation: CacheOperation::Expire, ..requests[0] });
        assert!(requests[0].key != requests[2].key && requests[0].payload_bytes() == 100 && 0 < requests[0].ttl_s);
    }
}
