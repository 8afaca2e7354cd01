//! Cache statistics: hits, misses, removed keys, and the largest or most used keys.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use steadfast_codec::types::{Key, ShardId};
use tokio::time::sleep;

use crate::replica::Shard;
use crate::replica::namespaces::NamespaceCounts;
use crate::service::Node;

/// Keys examined per step, during which nothing else is served.
const KEYS_PER_STEP: usize = 2_048;
const PAUSE: Duration = Duration::from_millis(2);

/// A node's cache statistics. Summed over all nodes they are the cluster's.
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

/// How many keys were removed that nobody deleted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Removed {
    /// To make room.
    pub evicted: u64,
    /// Because their time was over.
    pub expired: u64,
}

impl Node {
    /// Returns this node's cache statistics.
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

    /// Returns the `count` top keys of the shards led here, highest first. Scans all keys, in
    /// steps.
    pub async fn top_keys(&self, rank: Rank, count: usize) -> Vec<TopKey> {
        let mut top = BTreeSet::new();
        for shard in self.data_shards_here().into_iter().filter(Shard::leads) {
            let mut from = Some(Vec::new());
            while let Some(key) = from {
                from = shard.content().state.weigh(&key, KEYS_PER_STEP, |stored, bytes, uses| {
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

    /// Returns how many keys the local replicas have evicted or expired since the start.
    pub fn removed(&self) -> Removed {
        let mut sum = Removed::default();
        for counts in self.inner.replicas.all().iter().map(Shard::counts) {
            sum.evicted += counts.evicted;
            sum.expired += counts.expired;
        }
        sum
    }

    /// Returns per namespace this node's reads, and the keys of the shards that it leads.
    pub fn namespace_counts(&self) -> BTreeMap<String, NamespaceCounts> {
        let mut sums = BTreeMap::<String, NamespaceCounts>::new();
        for shard in self.data_shards_here() {
            for (name, counts) in shard.namespace_counts() {
                let sum = sums.entry(name).or_default();
                sum.hits += counts.hits;
                sum.misses += counts.misses;
                if shard.leads() {
                    sum.keys += counts.keys;
                    sum.bytes += counts.bytes;
                    sum.evicted += counts.evicted;
                }
            }
        }
        sums
    }

    /// Returns how many keys here have a deadline, whoever leads their shards.
    pub fn expiring_keys(&self) -> u64 {
        self.inner.replicas.all().iter().map(|shard| shard.content().state.expiring_keys()).sum()
    }

    pub(super) fn data_shards_here(&self) -> Vec<Shard> {
        let mut shards = self.inner.replicas.all();
        shards.retain(|shard| shard.group().shard != ShardId::META);
        shards
    }
}
