//! The numbers of keys in each database, for monitors. They come from any replica, which first tries to catch up, so they
//! are current while there is a majority, and need none.

use std::time::Duration;

use futures_util::future::{BoxFuture, join, join_all};
use steadfast_codec::layout;
use steadfast_codec::types::{Database, ShardId};
use steadfast_io::transport::call::{PeerCall, Repeated};
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_raft::replica::Shard;
use steadfast_state::entry::meta::ShardRecord;
use tokio::time::{Instant, sleep, timeout_at};

use super::StatusHandle;
use crate::node_groups::CoveredShard;

/// Asks a replica for the counts of its databases, in their order.
pub(crate) const KEY_COUNTS: PeerCall<(), Repeated<KeyCounts>> =
    PeerCall::new(PeerRequestKind::KeyCounts).timeout(PEER_TIMEOUT);

const PEER_TIMEOUT: Duration = Duration::from_millis(300);
/// How long a replica tries to catch up before it counts.
const CATCH_UP_TIME_MAX: Duration = Duration::from_millis(200);
/// How long a count waits for the children of a split or merge to open.
const CHILD_WAIT_MAX: Duration = Duration::from_secs(1);
const RECOUNT_INTERVAL: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyCounts {
    pub keys: u64,
    pub expiring_keys: u64,
    /// How many hashes have a field with a deadline.
    pub expiring_hashes: u64,
}

layout!(struct KeyCounts { keys, expiring_keys, expiring_hashes });

/// Some shards, and for each prefix the number and bytes of their keys with it.
type LedPrefixTotals = (Vec<ShardId>, Vec<(u64, u64)>);

impl<'a> StatusHandle<'a> {
    /// Returns the counts of all databases, in their order, without the shards of which no replica answers. A client
    /// of Redis Cluster gets those of this node's group, which has its share of a shard that it covers in part.
    pub fn key_counts(self) -> BoxFuture<'a, Vec<KeyCounts>> {
        Box::pin(async move {
            let deadline = Instant::now() + CHILD_WAIT_MAX;
            let of_shards = loop {
                let shards = self.node.shards_covering(&self.node.counted_slots()).unwrap_or_default();
                let counts = join_all(shards.iter().map(|covered| self.key_counts_in(covered))).await;
                let awaits_child =
                    shards.iter().zip(&counts).any(|(it, count)| count.is_none() && self.is_resharded(it.shard));
                if !awaits_child || deadline <= Instant::now() {
                    break counts;
                }
                sleep(RECOUNT_INTERVAL).await;
            };
            let mut sums: Vec<_> = Database::all().map(|_| KeyCounts::default()).collect();
            for counts in of_shards.into_iter().flatten() {
                for (sum, count) in sums.iter_mut().zip(counts) {
                    sum.keys = sum.keys.saturating_add(count.keys);
                    sum.expiring_keys = sum.expiring_keys.saturating_add(count.expiring_keys);
                    sum.expiring_hashes = sum.expiring_hashes.saturating_add(count.expiring_hashes);
                }
            }
            sums
        })
    }

    /// Waits briefly until this node's replicas have applied what was acknowledged before the call.
    pub fn catch_up_briefly(self) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let replicas = self.node.local_data_shards();
            join_all(replicas.iter().map(catch_up_briefly)).await;
        })
    }

    async fn key_counts_in(self, covered: &CoveredShard) -> Option<Vec<KeyCounts>> {
        let record = self.inner.ctx.with_cluster_map(|map| map.shards().get(&covered.shard).cloned())?;
        // Rounded at the borders, so that the groups' shares add up.
        let share = |count: u64| {
            let below = |slot: u16| {
                count.saturating_mul((slot - record.slots[0].start().number()).into()) / record.slot_count()
            };
            let parts =
                covered.slots.ranges().iter().map(|it| below(it.end().number() + 1) - below(it.start().number()));
            if covered.is_whole { count } else { parts.sum() }
        };
        let counts = self.key_counts_of(&record).await?.into_iter();
        let shares = counts.map(|it| KeyCounts {
            keys: share(it.keys),
            expiring_keys: share(it.expiring_keys),
            expiring_hashes: share(it.expiring_hashes),
        });
        Some(shares.collect())
    }

    /// Returns the data shards that this node leads, and the number and bytes of their keys with each prefix.
    pub fn prefix_totals(self, db: Database, prefixes: &'a [Vec<u8>]) -> BoxFuture<'a, LedPrefixTotals> {
        Box::pin(async move {
            let led: Vec<_> = self.node.local_data_shards().into_iter().filter(Shard::is_leader).collect();
            join_all(led.iter().map(Shard::wait_briefly_for_finish)).await;
            let mut sums = vec![(0, 0); prefixes.len()];
            for shard in &led {
                for (sum, prefix) in sums.iter_mut().zip(prefixes) {
                    let totals = shard.read_applied_state().state.keyspace().prefix_totals(db, prefix);
                    *sum = (sum.0 + totals.keys as u64, sum.1 + totals.bytes);
                }
            }
            (led.iter().map(|shard| shard.group().shard).collect(), sums)
        })
    }

    /// Whether a split or merge is at work on `shard`, or has ended it.
    fn is_resharded(self, shard: ShardId) -> bool {
        let ctx = &self.inner.ctx;
        ctx.with_cluster_map(|map| map.unfinished_reshard_of(shard).is_some() || !map.shards().contains_key(&shard))
    }

    async fn key_counts_of(self, record: &ShardRecord) -> Option<Vec<KeyCounts>> {
        let (local, group) = (self.inner.replicas.get(record.id()), record.group);
        let nodes: Vec<_> = record.replicas.iter().map(|replica| replica.node()).collect();
        if let Some(replica) = local.filter(|_| nodes.contains(&self.node.id())) {
            return Some(count_keys(&replica).await);
        }
        for peer in nodes.into_iter().filter_map(|node| self.inner.ctx.transport().peer(node)) {
            if let Ok(counts) = peer.call(KEY_COUNTS, group, &()).await {
                return Some(counts.0);
            }
        }
        None
    }
}

async fn catch_up_briefly(replica: &Shard) {
    let deadline = Instant::now() + CATCH_UP_TIME_MAX;
    let (_cursor, _is_finished) =
        join(timeout_at(deadline, replica.settled_cursor(deadline)), replica.wait_briefly_for_finish()).await;
}

pub(crate) async fn count_keys(replica: &Shard) -> Vec<KeyCounts> {
    catch_up_briefly(replica).await;
    let applied = replica.read_applied_state();
    let keyspace = applied.state.keyspace();
    let counts = Database::all().zip(keyspace.count_expiring_hashes()).map(|(db, expiring_hashes)| {
        let (keys, expiring_keys) = keyspace.count_keys(db);
        KeyCounts { keys: keys as u64, expiring_keys: expiring_keys as u64, expiring_hashes }
    });
    counts.collect()
}
