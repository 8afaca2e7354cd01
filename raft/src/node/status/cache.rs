//! How the shards that a node leads do as a cache: what was found, what went, and which keys are largest or used most.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::Node;
use crate::shard::Shard;
use crate::types::{Key, ShardId};

/// Keys that are looked at at a time, while nothing else is served.
const LOOKS: usize = 2_048;
/// Time between two such looks.
const PAUSE: Duration = Duration::from_millis(2);

/// What a node knows of the cluster as a cache. Sums over all nodes are those of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheCounts {
    /// Reads that it has answered since it started and that found something.
    pub hits: u64,
    /// Those that found nothing.
    pub misses: u64,
    /// Keys of the shards that it leads.
    pub keys: u64,
    /// Bytes that these count for.
    pub bytes: u64,
    /// How many of them it has removed since it started to make room.
    pub evicted: u64,
    /// How many because their time was over.
    pub expired: u64,
}

/// What makes keys stand out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// The bytes that they count for.
    Bytes,
    /// How often they were used of late, as far as that was counted.
    Uses,
}

/// A key that stands out.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TopKey {
    /// What it was ranked by.
    weight: (u64, u64),
    /// Which one.
    pub key: Key,
    /// The bytes that it counts for.
    pub bytes: u64,
    /// How often it was used of late: 15 at most.
    pub uses: u8,
}

impl Node {
    /// Returns how the shards that are led here do as a cache.
    pub fn cache_counts(&self) -> CacheCounts {
        let mut sum = CacheCounts::default();
        for shard in self.data_shards_here() {
            let counts = shard.counts();
            sum.hits += counts.hits;
            sum.misses += counts.misses;
            if shard.leads() {
                sum.keys += shard.content().state.keys();
                sum.bytes += shard.state_bytes();
                sum.evicted += counts.evicted;
                sum.expired += counts.expired;
            }
        }
        sum
    }

    /// Returns so many keys of the shards that are led here: those that rank highest, the first first. It looks at all of
    /// them, a few at a time.
    pub async fn top_keys(&self, rank: Rank, count: usize) -> Vec<TopKey> {
        let mut top = BTreeSet::new();
        for shard in self.data_shards_here().into_iter().filter(Shard::leads) {
            let mut from = Some(Vec::new());
            while let Some(key) = from {
                from = shard.content().state.weigh(&key, LOOKS, |stored, bytes, uses| {
                    let weight = match rank {
                        Rank::Bytes => (bytes, uses.into()),
                        Rank::Uses => (uses.into(), bytes),
                    };
                    let last = top.first().map(|it: &TopKey| it.weight);
                    if top.len() < count || last < Some(weight) {
                        top.insert(TopKey { weight, key: stored.to_key(), bytes, uses });
                    }
                    if count < top.len() {
                        top.pop_first();
                    }
                });
                sleep(PAUSE).await;
            }
        }
        top.into_iter().rev().collect()
    }

    pub(super) fn data_shards_here(&self) -> Vec<Shard> {
        let mut shards = self.inner.shards();
        shards.retain(|shard| shard.group().shard != ShardId::META);
        shards
    }
}
