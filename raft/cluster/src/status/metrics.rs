//! Metrics in the OpenMetrics text format. They are collected on request, off the hot path.

use std::fmt;
use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::{EncodeMetric, MetricEncoder};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_raft::node::fitness::Impairment;
use steadfast_raft::replica::Shard;
use steadfast_raft::replica::snapshots::SnapshotMetrics;
use steadfast_state::sessions::SessionTable;

use super::StatusMonitor;

type OneMetricLabel = [(&'static str, String); 1];
type PerShardGauges = Family<OneMetricLabel, Gauge>;
pub type TwoMetricLabels = [(&'static str, String); 2];

#[derive(Debug)]
struct PerShardHistograms(Vec<(u32, Histogram)>);

impl EncodeMetric for PerShardHistograms {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        for (shard, histogram) in &self.0 {
            let label = [("shard", shard.to_string())];
            histogram.encode(encoder.encode_family(&label)?)?;
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        MetricType::Histogram
    }
}

impl StatusMonitor {
    pub fn register_fitness_metrics(&self, registry: &mut Registry) {
        let (vitals, impaired) = (self.fitness.own_vitals(), Family::<OneMetricLabel, Gauge>::default());
        for part in Impairment::ALL {
            impaired.get_or_create(&[("part", part.to_string())]).set((vitals.impairment() == Some(part)).into());
        }
        registry.register("impaired", "1 for the part that makes this node unfit, and for a stalled disk", impaired);
        let help = "The time of the log's last sync, or the age of an older open call to the disk";
        registry.register("disk_wait_seconds", help, ConstGauge::new(vitals.latest_disk_wait.as_secs_f64()));
    }

    pub fn register_log_metrics(&self, registry: &mut Registry) {
        let counts = self.ctx.directory.wal().stats();
        let mut counter = |name: &str, help: &str, value: u64| {
            registry.register(name, help, ConstCounter::new(value));
        };
        counter("log_batches", "Batches written to the log", counts.batches);
        counter("log_written_bytes", "Bytes written to the log, padding included", counts.bytes);
        counter("log_syncs", "Log fdatasync calls; fewer per write means better group commit", counts.syncs);
        counter("log_records", "Records written for shards", counts.records);
        let mut gauge = |name: &str, help: &str, value: u64| {
            registry.register(name, help, gauge_with_value(value));
        };
        gauge("log_segments", "Segments in use", counts.segments);
        gauge("log_disk_bytes", "Size of the log files", counts.disk_bytes);
        gauge("log_memory_bytes", "Bytes of log entries in memory", counts.memory_bytes);
        gauge("log_queued_bytes", "Bytes queued for the log writer", counts.queued_bytes);
        gauge(
            "log_room_bytes",
            "Bytes left until the log is full and writes are refused; alert on this",
            counts.log_room_bytes,
        );
        gauge(
            "disk_room_bytes",
            "Bytes left until the disk is full and writes are refused; alert on this",
            counts.disk_room_bytes,
        );
        gauge(
            "log_synced_sequence",
            "Sequence number of the last durable batch",
            self.ctx.directory.wal().last_synced().0,
        );
    }

    pub fn register_shard_metrics(&self, registry: &mut Registry) {
        let shards = self.replicas.serving();
        let mut family = |name: &str, help: &str, value: &dyn Fn(&Shard) -> u64| {
            let family = PerShardGauges::default();
            for shard in &shards {
                let label = [("shard", shard.group().shard.0.to_string())];
                family.get_or_create(&label).set(clamp_to_i64(value(shard)));
            }
            registry.register(name, help, family);
        };
        family("shard_leads", "1 if this replica is the shard's leader and a majority confirms that, else 0", &|it| {
            self.replicas.is_confirmed_leader(it).into()
        });
        family("shard_term", "The replica's term", &|it| it.leadership().term.number);
        family("shard_applied_index", "Index of the last applied entry", &|it| {
            it.read_applied_state().position.map_or(0, |position| position.index)
        });
        family("shard_last_index", "Index of the last log entry", &|it| {
            it.log().state().last.map_or(0, |position| position.index)
        });
        family("shard_keys", "Keys stored, including expired ones", &|it| it.read_applied_state().state.key_count());
        family("shard_state_bytes", "Data size counted against memory_max", &|it| {
            it.read_applied_state().state.bytes()
        });
        family("shard_sessions", "Open sessions, which one shard keeps", &|it| {
            it.read_applied_state().state.sessions().session_count()
        });
        // A clone is free, and the count then holds no lock.
        let claims = |it: &Shard| SessionTable::clone(it.read_applied_state().state.sessions());
        family("shard_lock_holders", "Grants of locks that still hold", &|it| claims(it).holder_and_waiter_counts().0);
        family("shard_lock_waiters", "Places in the queues of locks", &|it| claims(it).holder_and_waiter_counts().1);
        family(
            "shard_key_waits",
            "Requests blocked on a key change; Redis clients blocked on the same key count as one",
            &|it| it.key_waiter_count(),
        );
        family("shard_snapshot_bytes", "Size of the snapshot that was last written or read", &|it| {
            it.snapshots().metrics.bytes.get().cast_unsigned()
        });
    }

    pub fn register_snapshot_counters(&self, registry: &mut Registry) {
        let shards = self.replicas.serving();
        let mut count = |name: &str, help: &str, of: fn(&SnapshotMetrics) -> &Counter| {
            let counts = shards.iter().map(|it| (it.group().shard.0, of(&it.snapshots().metrics).get()));
            registry.register(name, help, labelled_counters("shard", counts));
        };
        count("shard_snapshots_taken", "Snapshots written by this replica", |it| &it.taken);
        count("shard_snapshots_failed", "Attempts at one that failed; the log grows until one succeeds", |it| {
            &it.failed
        });
        count("shard_snapshots_installed", "Snapshots from the leader that replaced this replica's state", |it| {
            &it.installed
        });
    }

    pub fn register_peer_metrics(&self, registry: &mut Registry) {
        let peers = self.ctx.transport().peers();
        let mut gauge = |name: &str, help: &str, value: fn(&PeerHandle) -> f64| {
            let family = Family::<OneMetricLabel, Gauge<f64, AtomicU64>>::default();
            for peer in &peers {
                family.get_or_create(&[("peer", peer.node_id().0.to_string())]).set(value(peer));
            }
            registry.register(name, help, family);
        };
        gauge("peer_connected", "1 if this node can send requests to the peer, else 0", |it| it.is_connected().into());
        gauge("peer_round_trip_seconds", "Duration of the last status exchange; NaN without a connection", |it| {
            it.last_round_trip().filter(|_| it.is_connected()).map_or(f64::NAN, |took| took.as_secs_f64())
        });
        let mut count = |name: &str, help: &str, value: fn(&PeerHandle) -> u64| {
            let counts = peers.iter().map(|it| (it.node_id().0, value(it)));
            registry.register(name, help, labelled_counters("peer", counts));
        };
        count("peer_reconnects", "Connections to the peer after the first", |it| {
            it.counters().connections.get().saturating_sub(1)
        });
        count("peer_sent_bytes", "Bytes sent to the peer, updated each second", |it| it.counters().sent_bytes.get());
        count("peer_received_bytes", "Bytes received from the peer, updated each second", |it| {
            it.counters().received_bytes.get()
        });
        count("peer_snapshots_sent", "Snapshots that leaders here sent to the peer", |it| {
            it.counters().sent_snapshots.get()
        });
    }

    pub fn register_shard_counters(&self, registry: &mut Registry) {
        let shards = self.replicas.serving();
        let mut count = |name: &str, help: &str, value: &dyn Fn(&Shard) -> u64| {
            let counts = shards.iter().map(|it| (it.group().shard.0, value(it)));
            registry.register(name, help, labelled_counters("shard", counts));
        };
        count("shard_mutations", "Mutations applied: the shard's revision", &|it| {
            it.read_applied_state().state.revision().0
        });
        count("shard_proposals", "Entries proposed by this replica", &|it| it.stats().entries);
        count("shard_proposed_commands", "Commands in proposed entries", &|it| it.stats().commands);
        count("shard_read_rounds", "Quorum confirmation rounds for reads", &|it| it.stats().quorum_checks);
        count(
            "shard_read_fallbacks",
            "Read rounds that fell back to shard heartbeats: unresponsive peer or new leader",
            &|it| it.stats().fallbacks,
        );
        count("shard_confirmed_reads", "Reads served by confirmation rounds", &|it| it.stats().reads);
        count("shard_read_hits", "Read hits on this replica", &|it| it.stats().hits);
        count("shard_read_misses", "Read misses on this replica", &|it| it.stats().misses);
        count("shard_evicted_keys", "Keys evicted", &|it| it.stats().evicted);
        count("shard_expired_keys", "Keys removed on expiry", &|it| it.stats().expired);
        count("shard_leader_changes", "Leader changes seen by this replica", &|it| it.stats().leader_changes);
    }

    pub fn register_histograms(&self, registry: &mut Registry) {
        let help = "Log fdatasync latency";
        registry.register("log_sync_seconds", help, self.ctx.directory.wal().fsync_latency_histogram().clone());
        let shards = self.replicas.serving();
        let mut family = |name: &str, help: &str, of: &dyn Fn(&Shard) -> &Histogram| {
            let histograms = shards.iter().map(|it| (it.group().shard.0, of(it).clone()));
            registry.register(name, help, PerShardHistograms(histograms.collect()));
        };
        family("shard_entry_commands", "Commands per proposed entry (batch size)", &|it| {
            &it.histograms().entry_commands
        });
        family("shard_queue_seconds", "Queueing time of an entry's first command", &|it| {
            &it.histograms().queue_seconds
        });
        family("shard_apply_seconds", "Time that applying entries blocked readers", &Shard::apply_seconds);
        family("shard_entry_seconds", "Seconds from proposing an entry to applying it", &|it| {
            &it.histograms().entry_seconds
        });
        family("shard_read_round_seconds", "Latency of a read confirmation round", &|it| {
            &it.histograms().quorum_check_seconds
        });
        family("shard_snapshot_seconds", "Time to write a snapshot", &|it| &it.snapshots().metrics.seconds);
    }
}

fn labelled_counters(label: &'static str, counts: impl Iterator<Item = (u32, u64)>) -> Family<OneMetricLabel, Counter> {
    let family = Family::<OneMetricLabel, Counter>::default();
    for (id, count) in counts {
        family.get_or_create(&[(label, id.to_string())]).inc_by(count);
    }
    family
}

fn gauge_with_value(value: u64) -> Gauge {
    let gauge = Gauge::default();
    gauge.set(clamp_to_i64(value));
    gauge
}

fn clamp_to_i64(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}
