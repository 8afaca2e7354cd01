//! A node's report on its own health, and what it knows of the cluster's.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use steadfast_codec::CollectMap;
use steadfast_codec::limits::FREE_MEMORY_DIVISOR;
use steadfast_codec::types::{NodeId, ReplicaId, ShardId};
use steadfast_io::transport::exchange::{NodeHazards, NodeHealthReport};
use steadfast_raft::node::fitness::{Fitness, Impairment};
use steadfast_raft::replica::Shard;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_sys::mutant::Mutant;
use tokio::time::Instant;

use super::StatusMonitor;

/// How long a refused write indicates full memory, unless memory is freed.
const REFUSAL_AGE_MAX: Duration = Duration::from_secs(60);
/// How long after an import evictions are attributed to it: followers request evictions once a second.
const IMPORT_EFFECT_TIME: Duration = Duration::from_secs(3);
/// For how long evictions during an import are reported.
const IMPORT_REPORT_TIME: Duration = Duration::from_secs(600);
/// How long a snapshot that lacked space is reported, unless another succeeds. A snapshot that the log needs is
/// retried.
const SNAPSHOT_FAILURE_REPORT_TIME: Duration = Duration::from_secs(600);

/// How far a cluster is behind the store that it follows.
#[derive(Clone, Debug)]
pub struct FollowingLag {
    pub source: Option<String>,
    /// `None`: the cluster has no whole copy.
    pub lag: Option<Duration>,
}

/// What one node knows of the cluster's health, for the health rules to judge.
#[derive(Clone, Debug, Default)]
pub struct ClusterConditions {
    /// The nodes that are not ready, and why.
    pub unready: BTreeMap<NodeId, String>,
    /// The nodes that are unfit or have a stalled disk, of this one and those that share shards with it.
    pub impaired: BTreeMap<NodeId, Impairment>,
    /// The members that have reported lately.
    pub reports: BTreeMap<NodeId, (NodeHealthReport, NodeHazards)>,
    /// The sets of nodes that host a data shard together.
    pub hosts: BTreeSet<Vec<NodeId>>,
    pub is_restoring: bool,
    pub following: Option<FollowingLag>,
    /// The last violation that this node's probe saw.
    pub probe_violation: Option<String>,
    /// The sizes of the tables of this node's replicas.
    pub tables: Vec<TableSizes>,
    /// The size from which a shard refuses new idempotency keys.
    pub idempotency_bytes_max: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct TableSizes {
    pub shard: ShardId,
    pub session_bytes: u64,
    pub idempotency_bytes: u64,
}

/// A running import of keys. Keys that are evicted while it lives are reported.
#[must_use = "the import ends when this is dropped"]
pub struct RunningImportGuard(Arc<StatusMonitor>);

impl fmt::Debug for RunningImportGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ImportGuard")
    }
}

/// The evictions that coincided with imports of keys.
#[derive(Debug, Default)]
pub(super) struct ImportEvictionTracker {
    running: usize,
    ended: Option<Instant>,
    /// The local replicas' count of evicted keys at the last update.
    evicted_total: u64,
    /// How many keys were evicted during imports, and when the last of them was noticed.
    evicted: Option<(u64, Instant)>,
}

impl ImportEvictionTracker {
    /// Takes in the current count of evicted keys. Returns how many keys recent imports have displaced.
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
    pub fn following(&self) -> Option<FollowingLag> {
        let table = self.ctx.routing_table();
        let (map, now_ms) = (table.cluster_map(), self.ctx.io.clock.wall_ms());
        map.restore_cordon().is_following().then(|| FollowingLag {
            source: map.followed().map(|it| it.source.clone()),
            lag: map.followed().and_then(|it| it.as_of).map(|at| Duration::from_millis(now_ms.saturating_sub(at.0))),
        })
    }

    pub fn begin_import(self: &Arc<Self>) -> RunningImportGuard {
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
            ports: self.ports.get().copied().filter(|_| self.wants_redis_clients()),
            redis_address: self.redis_address.get().filter(|_| self.wants_redis_clients()).cloned(),
        }
    }

    pub(super) fn wants_redis_clients(&self) -> bool {
        !self.ctx.tasks.is_stopping() && !self.sends_clients_away()
    }

    /// Whether this node's Redis clients are better off elsewhere: it has lost its majority, or is unfit.
    pub fn sends_clients_away(&self) -> bool {
        self.is_cut_off.load(Relaxed)
            || matches!(self.fitness.fitness(), Fitness::Unfit(_)) && !Mutant::UnfitNodeKeepsClients.is_enabled()
    }

    /// Returns the health of the members that have reported lately. Their memory limits include what a cache may borrow.
    pub fn health_of_nodes(&self) -> BTreeMap<NodeId, NodeHealthReport> {
        let table = self.ctx.routing_table();
        let terms = self.loan_terms(table.cluster_map());
        let mut nodes = self.peer_reports.recent_health(terms);
        let memory_bytes_max = self.own_ceiling_bytes(terms);
        nodes.insert(self.ctx.node_id(), NodeHealthReport { memory_bytes_max, ..self.own_health() });
        nodes.retain(|node, _| table.cluster_map().nodes().contains_key(node));
        nodes
    }

    pub fn lacks_snapshot_space(&self) -> bool {
        let lacks_space = |shard: &Shard| shard.snapshots().lacked_space_within(SNAPSHOT_FAILURE_REPORT_TIME);
        self.replicas.serving().iter().any(lacks_space)
    }

    pub(super) fn own_hazards(&self) -> NodeHazards {
        NodeHazards {
            holds_upgrade: self.ctx.directory.is_holding_upgrade(),
            lacks_snapshot_space: self.lacks_snapshot_space(),
            token_fingerprints: self.ctx.config.token.fingerprints(),
            connected_peers: self.leaders.connected_peers(),
        }
    }

    pub fn conditions(&self, probe_violation: Option<String>, idempotency_bytes_max: u64) -> ClusterConditions {
        let (me, table) = (self.ctx.node_id(), self.ctx.routing_table());
        let peers = self.ctx.transport().peers().into_iter();
        let peers = peers.filter_map(|peer| Some((peer.node_id(), self.why_peer_unready(&peer)?)));
        let hazards = |node| if node == me { self.own_hazards() } else { self.peer_reports.hazards_of(node) };
        let records = table.cluster_map().shards().values().filter(|it| it.group.shard != ShardId::META);
        let sizes = |shard: &Shard| {
            let applied = shard.read_applied_state();
            let session_bytes = applied.state.sessions().bytes();
            let idempotency_bytes = applied.state.idempotency().own_bytes(applied.state.now());
            TableSizes { shard: shard.group().shard, session_bytes, idempotency_bytes }
        };
        ClusterConditions {
            unready: peers.chain(self.why_not_ready().map(|why| (me, why))).collect_map(),
            impaired: self.fitness.impaired_nodes(),
            reports: self
                .health_of_nodes()
                .into_iter()
                .map(|(node, health)| (node, (health, hazards(node))))
                .collect_map(),
            hosts: records.map(|it| it.replicas.iter().copied().map(ReplicaId::node).collect()).collect(),
            following: self.following(),
            is_restoring: table.cluster_map().has_unfinished_restore(),
            probe_violation,
            tables: self.replicas.serving().iter().map(sizes).collect(),
            idempotency_bytes_max,
        }
    }

    /// Whether writes that add data are refused for lack of memory: one just was, or nearly any would be.
    fn is_memory_full(&self) -> bool {
        let Some(bytes_max) = self.replicas.capacity.bytes_max() else { return false };
        let bytes = self.replicas.state_bytes();
        let policy = self.ctx.routing_table().cluster_map().eviction_policy();
        let bytes_with_margin = bytes + bytes_max / FREE_MEMORY_DIVISOR;
        let has_refused = self.ctx.last_memory_refusal().is_some_and(|refusal| {
            refusal.at.elapsed() < REFUSAL_AGE_MAX
                && refusal.policy == policy
                && refusal.state_bytes <= bytes_with_margin
        });
        let can_evict = |shard: &Shard| {
            let state = &shard.read_applied_state().state;
            // The source of a standby evicts for it.
            policy != EvictionPolicy::NoEviction
                && (state.restore_cordon().is_following() || 0 < state.evictable_bytes(policy))
        };
        has_refused || bytes_max <= bytes_with_margin && !self.replicas.serving().iter().any(can_evict)
    }

    pub(super) fn evicted_by_imports(&self) -> u64 {
        // Locked first, so that counts are taken in in the order in which they were read.
        let mut imports = self.imports.lock();
        imports.tally_evictions_during_import(self.replicas.serving().iter().map(|shard| shard.stats().evicted).sum())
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
