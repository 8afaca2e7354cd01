//! What a [`Node`] reports of itself and of the cluster, from local knowledge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::BoxFuture;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Registry;
use steadfast_cluster::status::cache::{KEYS_PER_STEP, NodeCacheStats, RankedKey, SCAN_PAUSE, TopKeysMetric};
use steadfast_cluster::status::health::{ClusterConditions, RunningImportGuard};
use steadfast_cluster::status::metrics::TwoMetricLabels;
use steadfast_codec::CollectMap;
use steadfast_codec::types::{Database, LeaderTerm, ShardId};
use steadfast_io::transport::exchange::ClientPorts;
use steadfast_raft::node::api::{
    ClientRoutingTable, LocalClusterStatus, NodeReport, RedisNode, ShardReport, ShardRoute,
};
use steadfast_raft::node::fitness::Fitness;
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::counts::EvictedExpiredCounts;
use steadfast_raft::replica::namespaces::NamespaceCacheStats;
use steadfast_state::entry::eviction::EvictionPolicy;
use steadfast_state::keyspace::access_stats::key_hash;
use steadfast_state::keyspace::usage::KeyTotals;
use steadfast_state::machine::meta::ClusterMap;
use tokio::time::{Instant, sleep};

use super::{Node, NodeInner};

pub mod diagnostics;
pub mod inspect;
pub mod key_counts;
pub(super) mod masters;
pub mod probe;

const RESTORING_REASON: &str = "a restore has not ended; wait for it, repeat it, or run `steadfast restore --abandon`";

/// Reports on this node and its cluster, and tells the peers how this node is reached.
#[derive(Clone, Copy, Debug)]
pub struct StatusHandle<'a> {
    node: &'a Node,
    inner: &'a NodeInner,
}

impl Node {
    pub fn status(&self) -> StatusHandle<'_> {
        StatusHandle { node: self, inner: &self.inner }
    }
}

impl<'a> StatusHandle<'a> {
    /// Returns what this node knows of the cluster's nodes and shards, without asking anyone.
    pub fn cluster(self) -> LocalClusterStatus {
        let inner = self.inner;
        let table = inner.ctx.routing_table();
        LocalClusterStatus {
            member: inner.ctx.directory.member().map(|member| (member.cluster, member.node)),
            formation_wait: inner.monitor.why_outside_cluster(),
            stopping: inner.ctx.tasks.is_stopping(),
            map_version: table.version(),
            paused: table.cluster_map().is_paused(),
            has_auto_shards: table.cluster_map().has_auto_shards(),
            slots: table.slot_ranges().to_vec(),
            nodes: inner.monitor.node_statuses(),
            shards: inner.monitor.shard_statuses(),
        }
    }

    /// Returns why this node should not be sent requests, or `None` if it may.
    pub fn why_not_ready(self) -> Option<String> {
        // Peers are not told of a restore: they know, and changes of membership must go on.
        let is_restoring = || {
            let is_closed =
                |it: &Shard| it.is_leader() && it.read_applied_state().state.restore_cordon().is_restoring();
            self.inner.ctx.with_cluster_map(ClusterMap::restore_cordon).is_restoring()
                || self.node.local_data_shards().iter().any(is_closed)
        };
        self.inner.monitor.why_not_ready().or_else(|| is_restoring().then(|| RESTORING_REASON.to_owned()))
    }

    /// Returns how far the cluster is behind the store that it follows. `None`: it has no whole copy, or follows none.
    pub fn following_lag(self) -> Option<Duration> {
        self.inner.monitor.following()?.lag
    }

    pub fn fitness(self) -> Fitness {
        self.inner.monitor.fitness.fitness()
    }

    /// Returns which shards and nodes serve which keys, as this node knows it, without asking anyone.
    pub fn routing_info(self) -> ClientRoutingTable {
        let inner = self.inner;
        let table = inner.ctx.routing_table();
        let records = table.cluster_map().shards().values();
        let nodes = self.cluster().nodes.into_iter();
        ClientRoutingTable {
            cluster: inner.ctx.directory.member().map(|member| member.cluster),
            epoch: table.slot_map_epoch(),
            age_ms: inner.monitor.leader_and_ms_since_contact(ShardId::META).and_then(|(_, age_ms)| age_ms),
            nodes: nodes.filter_map(|node| Some((node.node, node.http?))).collect(),
            shards: records
                .filter(|record| !record.slots.is_empty())
                .map(|record| inner.monitor.shard_route(record))
                .collect(),
        }
    }

    /// Returns the latest report of every node, by id.
    pub fn node_reports(self) -> Vec<NodeReport> {
        self.inner.monitor.node_reports()
    }

    /// Returns what the nodes last reported of every shard, by id.
    pub fn shard_reports(self) -> Vec<ShardReport> {
        self.inner.monitor.shard_reports()
    }

    /// Returns what this node knows of the cluster's health, without asking anyone.
    pub fn conditions(self) -> ClusterConditions {
        let probe_violation = self.probe_stats().and_then(|stats| stats.last_violation);
        self.inner.monitor.conditions(probe_violation, self.node.idempotency_bytes_per_shard())
    }

    /// Returns the latest changes of leader that the local replicas have seen, oldest first.
    pub fn recent_elections(self) -> Vec<(Instant, ShardId, LeaderTerm)> {
        let of_shard = |shard: &Shard| {
            let id = shard.group().shard;
            shard.recent_elections().into_iter().map(move |(at, term)| (at, id, term))
        };
        let mut elections: Vec<_> = self.inner.replicas.all().iter().flat_map(of_shard).collect();
        elections.sort();
        elections
    }

    /// Tells the peers at which ports this node serves clients. Only the first call counts.
    pub fn set_advertised_client_ports(self, ports: ClientPorts) {
        self.inner.monitor.ports.get_or_init(|| ports);
        self.inner.ctx.transport().trigger_status_exchange();
    }

    /// Tells the peers the `host:port` at which clients reach the plain Redis port, and how far the Sentinel port is
    /// from that. Only the first call counts.
    pub fn advertise_redis_address(self, address: String, sentinel_offset: u16) {
        self.inner.monitor.sentinel_offset.get_or_init(|| sentinel_offset);
        self.inner.monitor.redis_address.get_or_init(|| address);
        self.inner.ctx.transport().trigger_status_exchange();
    }

    /// Returns the nodes of the cluster, by id, without asking anyone.
    pub fn redis_nodes(self) -> Vec<RedisNode> {
        self.inner.monitor.redis_nodes()
    }

    /// Returns the routes of all data shards. If this node has no replica of a shard, its leader is the node that reports
    /// leading it.
    pub fn shard_routes(self) -> Vec<ShardRoute> {
        let (table, monitor) = (self.inner.ctx.routing_table(), &self.inner.monitor);
        let records = table.cluster_map().shards().values().filter(|record| !record.slots.is_empty());
        let routes = records.map(|record| {
            let mut route = monitor.shard_route(record);
            if self.inner.replicas.get(route.shard).is_none_or(|replica| replica.is_blocked()) {
                route.leader = monitor.peer_reports.latest_leader(record.group);
            }
            route
        });
        routes.collect()
    }

    /// Returns the route of the shard that owns the first slot.
    pub fn first_shard_route(self) -> Option<ShardRoute> {
        self.shard_routes().into_iter().find(|route| route.slots.iter().any(|range| range.start().number() == 0))
    }

    pub fn track_running_import(self) -> RunningImportGuard {
        self.inner.monitor.begin_import()
    }

    pub fn cache_stats(self) -> NodeCacheStats {
        let mut sum = NodeCacheStats::default();
        for shard in self.node.local_data_shards() {
            let counts = shard.stats();
            sum.hits += counts.hits;
            sum.misses += counts.misses;
            if shard.is_leader() {
                sum.keys += shard.read_applied_state().state.key_count();
                sum.bytes += shard.state_bytes();
                sum.evicted += counts.evicted;
                sum.expired += counts.expired;
            }
        }
        sum
    }

    /// Returns the `count` top keys by `rank` of the shards that this node leads, highest first. Scans all their keys,
    /// in steps.
    pub fn top_keys(self, rank: TopKeysMetric, count: usize) -> BoxFuture<'a, Vec<RankedKey>> {
        Box::pin(async move {
            let mut top = BTreeSet::new();
            for shard in self.node.local_data_shards().into_iter().filter(Shard::is_leader) {
                let (mut from, counts) = (Some(Vec::new()), shard.hot_keys().recent_uses());
                while let Some(key) = from {
                    from =
                        shard.read_applied_state().state.visit_key_sizes(&key, KEYS_PER_STEP, |stored, bytes, uses| {
                            let recent_uses = counts.get(&key_hash(stored.key())).copied().unwrap_or(0);
                            let weight = match rank {
                                TopKeysMetric::Bytes => (bytes, recent_uses, uses.into()),
                                TopKeysMetric::Uses => (recent_uses, uses.into(), bytes),
                            };
                            let last = top.first().map(|it: &RankedKey| it.weight);
                            if top.len() < count || last < Some(weight) {
                                top.insert(RankedKey { weight, key: stored.to_key(), bytes, uses, recent_uses });
                            }
                            if count < top.len() {
                                top.pop_first();
                            }
                        });
                    sleep(SCAN_PAUSE).await;
                }
            }
            top.into_iter().rev().collect()
        })
    }

    /// Returns how many keys the local replicas have evicted or expired since the node started.
    pub fn removed_key_counts(self) -> EvictedExpiredCounts {
        self.inner.replicas.removed_key_counts()
    }

    /// Returns for each local replica whether it leads, and how many keys it has evicted since the node started.
    pub fn evictions_by_shard(self) -> BTreeMap<ShardId, (bool, u64)> {
        self.node
            .local_data_shards()
            .iter()
            .map(|it| (it.group().shard, (it.is_leader(), it.stats().evicted)))
            .collect_map()
    }

    /// Returns the size of the data in all local replicas.
    pub fn data_bytes(self) -> u64 {
        self.inner.replicas.state_bytes()
    }

    /// Returns per namespace this node's reads, and the keys of the shards that it leads.
    pub fn namespace_counts(self) -> BTreeMap<String, NamespaceCacheStats> {
        let mut sums = BTreeMap::<String, NamespaceCacheStats>::new();
        for shard in self.node.local_data_shards() {
            for (name, counts) in shard.namespace_counts() {
                let sum = sums.entry(name).or_default();
                sum.hits += counts.hits;
                sum.misses += counts.misses;
                if shard.is_leader() {
                    sum.keys += counts.keys;
                    sum.bytes += counts.bytes;
                    sum.evicted += counts.evicted;
                }
            }
        }
        sums
    }

    /// Returns what each local replica holds of each namespace, by the namespace's name and the shard's number.
    pub fn namespace_bytes_by_shard(self) -> BTreeMap<String, BTreeMap<u32, u64>> {
        let mut all = BTreeMap::<String, BTreeMap<u32, u64>>::new();
        for shard in self.node.local_data_shards() {
            for (name, counts) in shard.namespace_counts() {
                all.entry(name).or_default().insert(shard.group().shard.0, counts.bytes);
            }
        }
        all
    }

    /// Returns the totals of a database's keys in the local replicas, whoever leads their shards.
    pub fn local_db_totals(self, db: Database) -> KeyTotals {
        self.node
            .local_data_shards()
            .iter()
            .map(|shard| shard.read_applied_state().state.keyspace().db_totals(db))
            .sum()
    }

    /// Whether the log takes no entries, because the disk is full.
    pub fn is_disk_full(self) -> bool {
        self.inner.ctx.directory.wal().is_disk_full()
    }

    /// Whether a snapshot has lately failed for lack of disk space.
    pub fn lacks_snapshot_space(self) -> bool {
        self.inner.monitor.lacks_snapshot_space()
    }

    pub fn memory_usage_by_part(self) -> Vec<(&'static str, u64)> {
        let shards = self.node.local_data_shards();
        vec![
            ("data", self.data_bytes()),
            ("sessions", shards.iter().map(|it| it.read_applied_state().state.sessions().bytes()).sum()),
            ("idempotency", shards.iter().map(|it| it.read_applied_state().state.idempotency().bytes()).sum()),
            ("log", self.inner.ctx.directory.wal().stats().memory_bytes),
            ("events", self.inner.replicas.all().iter().map(Shard::watch_history_bytes).sum()),
        ]
    }

    /// Returns the limit of each part of [`StatusHandle::memory_usage_by_part`] that has one.
    pub fn memory_max_by_part(self) -> Vec<(&'static str, u64)> {
        let data_shards = self.node.local_data_shards().len() as u64;
        let history_bytes_max = self.inner.replicas.watch_history_bytes_max() as u64;
        let others = [
            ("sessions", steadfast_codec::limits::USER_SESSIONS_BYTES_MAX),
            ("idempotency", data_shards * self.node.idempotency_bytes_per_shard()),
            ("log", self.node.tuning().log_memory_bytes_max),
            ("events", data_shards * history_bytes_max),
        ];
        self.node.data_bytes_max().map(|bytes| ("data", bytes)).into_iter().chain(others).collect()
    }

    /// Returns the metrics in the OpenMetrics text format, without the closing `# EOF`.
    pub fn render_metrics(self) -> String {
        let mut registry = Registry::with_prefix("steadfast");
        self.inner.monitor.register_log_metrics(&mut registry);
        self.inner.monitor.register_fitness_metrics(&mut registry);
        self.inner.monitor.register_shard_metrics(&mut registry);
        self.inner.monitor.register_shard_counters(&mut registry);
        self.inner.monitor.register_snapshot_counters(&mut registry);
        self.inner.monitor.register_peer_metrics(&mut registry);
        self.inner.membership.scrubber.register(&mut registry);
        let active_threads = ConstGauge::new(self.inner.ctx.io.threads.active_count() as f64);
        registry.register("active_threads", "Threads that serve connections and replicas now", active_threads);
        let memory_max = self.node.data_bytes_max().map_or(f64::INFINITY, |bytes| bytes as f64);
        registry.register(
            "memory_max_bytes",
            "The memory_max in effect; infinite without a limit",
            ConstGauge::new(memory_max),
        );
        let evicts = self.node.settings().eviction_policy() != EvictionPolicy::NoEviction;
        let help = "1 if the cluster has an eviction policy, so that full memory is normal";
        registry.register("eviction_enabled", help, ConstGauge::new(i64::from(evicts)));
        let backup_at = self.inner.ctx.routing_table().cluster_map().last_backup_at().unwrap_or_default();
        let help = "When the latest stored backup was taken, or 0; alert on its age";
        registry.register("last_backup_timestamp_seconds", help, ConstGauge::new(backup_at.0 / 1_000));
        let lag = self.inner.monitor.following().map(|it| it.lag.map_or(f64::INFINITY, |lag| lag.as_secs_f64()));
        let help = "How far a standby, or a cluster that follows a Redis, is behind; infinite without a whole copy, and 0 \
                    if it follows nothing";
        registry.register("follow_lag_seconds", help, ConstGauge::new(lag.unwrap_or(0.0)));
        self.inner.monitor.register_histograms(&mut registry);
        self.inner.router.coordinator.stats.register(&mut registry);
        self.inner.probe.register_metrics(&mut registry);
        self.register_namespace_metrics(&mut registry);
        self.node.admin().register_job_metrics(&mut registry);
        let mut text = String::new();
        encode(&mut text, &registry).expect("a string takes what is written to it");
        text.trim_end().trim_end_matches("# EOF").to_owned()
    }

    /// Registers the metrics of namespaces, if there are any. Their names need no escaping.
    fn register_namespace_metrics(self, registry: &mut Registry) {
        if self.inner.ctx.routing_table().cluster_map().namespaces().list().is_empty() {
            return;
        }
        let [hits, misses, evicted]: [Family<TwoMetricLabels, Counter>; 3] = Default::default();
        let [keys, bytes]: [Family<TwoMetricLabels, Gauge>; 2] = Default::default();
        for shard in self.node.local_data_shards() {
            for (name, counts) in shard.namespace_counts() {
                let labels = [("namespace", name), ("shard", shard.group().shard.0.to_string())];
                hits.get_or_create(&labels).inc_by(counts.hits);
                misses.get_or_create(&labels).inc_by(counts.misses);
                evicted.get_or_create(&labels).inc_by(counts.evicted);
                keys.get_or_create(&labels).set(counts.keys.cast_signed());
                bytes.get_or_create(&labels).set(counts.bytes.cast_signed());
            }
        }
        registry.register("namespace_read_hits", "Read hits on this replica", hits);
        registry.register("namespace_read_misses", "Read misses on this replica", misses);
        registry.register("namespace_evicted_keys", "Keys evicted since the namespace was created", evicted);
        registry.register("namespace_keys", "Keys in this replica", keys);
        registry.register("namespace_bytes", "Data size in this replica", bytes);
    }
}
