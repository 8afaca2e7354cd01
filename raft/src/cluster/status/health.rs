//! A node's report on its own health, and the conclusions from all nodes' reports.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use steadfast_codec::types::{NodeId, ReplicaId, ShardId};
use steadfast_state::entry::eviction::Policy;
use tokio::time::Instant;

use super::Monitor;
use super::warnings::{self, Observed, Warning};
use crate::replica::Shard;
use crate::transport::exchange::Health;

/// Memory is full when less than 1/N of the limit is free.
const FREE_PART: u64 = 64;
/// For how long a refused write counts as a sign of full memory, unless room is made.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(60);
/// How long after an import evictions still count as its effect: followers ask for room once a second.
const IMPORT_EFFECT_TIME: Duration = Duration::from_secs(3);
/// For how long evictions during an import are reported.
const IMPORT_REPORT_TIME: Duration = Duration::from_secs(600);

/// What is wrong in the cluster, as far as one node knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Conditions {
    /// The nodes that are not ready, and why. Nodes before release 0.3 do not tell their peers.
    pub unready: BTreeMap<NodeId, String>,
    /// What an operator should fix, although all nodes may be ready.
    pub warnings: Vec<Warning>,
}

/// A running import. Keys that are evicted while it lives are reported.
#[must_use = "the import ends when this is dropped"]
pub struct ImportGuard(Arc<Monitor>);

impl fmt::Debug for ImportGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ImportGuard")
    }
}

/// The evictions that coincided with imports.
#[derive(Debug, Default)]
pub(super) struct Imports {
    running: usize,
    ended: Option<Instant>,
    /// The local replicas' count of evicted keys at the last update.
    evicted_total: u64,
    /// How many were evicted during imports, and when the last of them was noticed.
    evicted: Option<(u64, Instant)>,
}

impl Imports {
    /// Takes in the current count of evicted keys. Returns how many recent imports have displaced.
    fn update(&mut self, evicted_total: u64) -> u64 {
        let new = evicted_total.saturating_sub(self.evicted_total);
        self.evicted_total = evicted_total;
        self.evicted = self.evicted.filter(|(_, at)| at.elapsed() < IMPORT_REPORT_TIME);
        let has_just_ended = self.ended.is_some_and(|at| at.elapsed() < IMPORT_EFFECT_TIME);
        if 0 < new && (0 < self.running || has_just_ended) {
            self.evicted = Some((self.evicted.map_or(0, |(keys, _)| keys) + new, Instant::now()));
        }
        self.evicted.map_or(0, |(keys, _)| keys)
    }
}

impl Drop for ImportGuard {
    fn drop(&mut self) {
        let mut imports = self.0.imports();
        imports.running -= 1;
        imports.ended = Some(Instant::now());
    }
}

impl Monitor {
    pub(crate) fn begin_import(self: &Arc<Self>) -> ImportGuard {
        self.evicted_by_imports();
        self.imports().running += 1;
        ImportGuard(Arc::clone(self))
    }

    pub(super) fn health(&self) -> Health {
        Health {
            unready: self.unready(),
            memory_bytes: self.replicas.state_bytes(),
            memory_bytes_max: self.ctx.config.settings.memory_bytes_max,
            is_memory_full: self.is_memory_full(),
            import_evicted_keys: self.evicted_by_imports(),
            ports: self.ports.get().copied(),
        }
    }

    pub(crate) fn warnings(&self) -> Vec<Warning> {
        let table = self.ctx.table();
        let mut nodes = self.peer_reports.health();
        nodes.insert(self.ctx.me(), self.health());
        nodes.retain(|node, _| table.meta().nodes().contains_key(node));
        let records = table.meta().shards().values().filter(|it| it.group.shard != ShardId::META);
        let hosts = records.map(|it| it.replicas.iter().copied().map(ReplicaId::node).collect());
        warnings::find(&Observed { policy: table.meta().eviction(), nodes, hosts: hosts.collect() })
    }

    /// Whether writes that add data are refused: one just was, or nearly any would be.
    fn is_memory_full(&self) -> bool {
        let Some(bytes_max) = self.ctx.config.settings.memory_bytes_max else { return false };
        let (bytes, policy) = (self.replicas.state_bytes(), self.ctx.table().meta().eviction());
        let bytes_with_margin = bytes + bytes_max / FREE_PART;
        let has_refused = self.ctx.memory_refusal().is_some_and(|refusal| {
            refusal.at.elapsed() < REFUSAL_AGE_MAX
                && refusal.policy == policy
                && refusal.state_bytes <= bytes_with_margin
        });
        let can_evict = |shard: &Shard| {
            policy != Policy::NoEviction && 0 < shard.content().state.evictable_bytes(policy)
        };
        has_refused || bytes_max <= bytes_with_margin && !self.replicas.all().iter().any(can_evict)
    }

    pub(super) fn evicted_by_imports(&self) -> u64 {
        // Locked first, so that counts are taken in in the order in which they were read.
        let mut imports = self.imports();
        imports.update(self.replicas.all().iter().map(|shard| shard.counts().evicted).sum())
    }

    fn imports(&self) -> MutexGuard<'_, Imports> {
        self.imports.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_evictions_during_an_import_count_and_not_for_ever() {
        let mut imports = Imports::default();
        assert_eq!(imports.update(50), 0, "no import runs");
        imports.running = 1;
        assert_eq!(imports.update(80), 30);
        (imports.running, imports.ended) = (0, Some(Instant::now()));
        assert_eq!(imports.update(85), 35, "followers evict a little later");
        advance(IMPORT_EFFECT_TIME).await;
        assert_eq!(imports.update(500), 35);
        advance(IMPORT_REPORT_TIME).await;
        assert_eq!(imports.update(500), 0);
    }
}
