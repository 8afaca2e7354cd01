//! A node's report on its own health, and the conclusions from all nodes' reports.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use steadfast_codec::limits::FREE_MEMORY_DIVISOR;
use steadfast_codec::types::{NodeId, ReplicaId, ShardId};
use steadfast_state::entry::eviction::EvictionPolicy;
use tokio::time::Instant;

use super::StatusMonitor;
use super::warnings::{self, ClusterWarning, ClusterWarningInputs};
use crate::replica::Shard;
use crate::transport::exchange::NodeHealthReport;

/// How long a refused write indicates full memory, unless memory is freed.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(60);
/// How long after an import evictions are attributed to it: followers request them once a second.
const IMPORT_EFFECT_TIME: Duration = Duration::from_secs(3);
/// For how long evictions during an import are reported.
const IMPORT_REPORT_TIME: Duration = Duration::from_secs(600);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnreadyNodesAndWarnings {
    /// The nodes that are not ready, and why. Nodes before release 0.3 do not tell their peers.
    pub unready: BTreeMap<NodeId, String>,
    /// What an operator should fix, although all nodes may be ready.
    pub warnings: Vec<ClusterWarning>,
}

/// A running import. Keys that are evicted while it lives are reported.
#[must_use = "the import ends when this is dropped"]
pub struct RunningImportGuard(Arc<StatusMonitor>);

impl fmt::Debug for RunningImportGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ImportGuard")
    }
}

/// The evictions that coincided with imports.
#[derive(Debug, Default)]
pub(super) struct ImportEvictionTracker {
    running: usize,
    ended: Option<Instant>,
    /// The local replicas' count of evicted keys at the last update.
    evicted_total: u64,
    /// How many were evicted during imports, and when the last of them was noticed.
    evicted: Option<(u64, Instant)>,
}

impl ImportEvictionTracker {
    /// Takes in the current count of evicted keys. Returns how many recent imports have displaced.
    fn tally_evictions_during_import(&mut self, evicted_total: u64) -> u64 {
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

impl Drop for RunningImportGuard {
    fn drop(&mut self) {
        let mut imports = self.0.imports.lock();
        imports.running -= 1;
        imports.ended = Some(Instant::now());
    }
}

impl StatusMonitor {
    pub(crate) fn begin_import(self: &Arc<Self>) -> RunningImportGuard {
        self.evicted_by_imports();
        self.imports.lock().running += 1;
        RunningImportGuard(Arc::clone(self))
    }

    pub(super) fn own_health(&self) -> NodeHealthReport {
        NodeHealthReport {
            unready: self.why_not_ready(),
            memory_bytes: self.replicas.state_bytes(),
            memory_bytes_max: self.ctx.config.settings.memory_bytes_max,
            is_memory_full: self.is_memory_full(),
            import_evicted_keys: self.evicted_by_imports(),
            ports: self.ports.get().copied(),
            redis_address: self.redis_address.get().filter(|_| self.wants_redis_clients()).cloned(),
        }
    }

    pub(super) fn wants_redis_clients(&self) -> bool {
        !self.ctx.tasks.is_stopping() && !self.is_cut_off.load(Relaxed)
    }

    /// Returns the health of the members that have reported lately.
    pub(crate) fn health_of_nodes(&self) -> BTreeMap<NodeId, NodeHealthReport> {
        let table = self.ctx.routing_table();
        let mut nodes = self.peer_reports.recent_health();
        nodes.insert(self.ctx.node_id(), self.own_health());
        nodes.retain(|node, _| table.cluster_map().nodes().contains_key(node));
        nodes
    }

    pub(crate) fn warnings(&self) -> Vec<ClusterWarning> {
        let (table, nodes) = (self.ctx.routing_table(), self.health_of_nodes());
        let records = table.cluster_map().shards().values().filter(|it| it.group.shard != ShardId::META);
        let hosts = records.map(|it| it.replicas.iter().copied().map(ReplicaId::node).collect());
        warnings::find_warnings(&ClusterWarningInputs {
            policy: table.cluster_map().eviction_policy(),
            nodes,
            hosts: hosts.collect(),
            is_restoring: table.cluster_map().has_unfinished_restore(),
        })
    }

    /// Whether writes that add data are refused: one just was, or nearly any would be.
    fn is_memory_full(&self) -> bool {
        let Some(bytes_max) = self.ctx.config.settings.memory_bytes_max else { return false };
        let (bytes, policy) = (self.replicas.state_bytes(), self.ctx.routing_table().cluster_map().eviction_policy());
        let bytes_with_margin = bytes + bytes_max / FREE_MEMORY_DIVISOR;
        let has_refused = self.ctx.last_memory_refusal().is_some_and(|refusal| {
            refusal.at.elapsed() < REFUSAL_AGE_MAX
                && refusal.policy == policy
                && refusal.state_bytes <= bytes_with_margin
        });
        let can_evict = |shard: &Shard| {
            policy != EvictionPolicy::NoEviction && 0 < shard.read_applied_state().state.evictable_bytes(policy)
        };
        has_refused || bytes_max <= bytes_with_margin && !self.replicas.all().iter().any(can_evict)
    }

    pub(super) fn evicted_by_imports(&self) -> u64 {
        // Locked first, so that counts are taken in in the order in which they were read.
        let mut imports = self.imports.lock();
        imports.tally_evictions_during_import(self.replicas.all().iter().map(|shard| shard.stats().evicted).sum())
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn eviction_warning_appears_only_for_a_recent_import() {
        let mut imports = ImportEvictionTracker::default();
        assert_eq!(imports.tally_evictions_during_import(50), 0, "no import runs");
        imports.running = 1;
        assert_eq!(imports.tally_evictions_during_import(80), 30);
        (imports.running, imports.ended) = (0, Some(Instant::now()));
        assert_eq!(imports.tally_evictions_during_import(85), 35, "followers evict a little later");
        advance(IMPORT_EFFECT_TIME).await;
        assert_eq!(imports.tally_evictions_during_import(500), 35);
        advance(IMPORT_REPORT_TIME).await;
        assert_eq!(imports.tally_evictions_during_import(500), 0);
    }
}
