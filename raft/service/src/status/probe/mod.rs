//! The correctness probe: each node keeps using a counter in each shard as a client would, and checks that the
//! [history] is linearizable (decision 42).
//!
//! ```text
//!   question   1 | the reading of the peer's clock from its last answer
//!   answer     a reading of its clock | its operations since that one
//! ```

use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::registry::Registry;
use rand::RngExt as _;
use steadfast_codec::types::{GroupId, ShardId, Slot};
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::PeerRequestKind;
use steadfast_raft::node::api::ReadConsistency;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_sys::runtime;
use tokio::time::{Instant, sleep};

use self::history::{ClockReading, ProbeHistory, ProbeOperation, ProbeReport};
use super::StatusHandle;
use crate::latency::LatencyHistogram;

pub(crate) mod history;

pub(crate) const PROBE_HISTORY: PeerCall<ClockReading, ProbeReport> =
    PeerCall::new(PeerRequestKind::ProbeHistory).request_version(1).timeout(Duration::from_millis(500));

/// The pause between the linearizability probe's passes, each of which uses one shard and asks one peer.
const INTERVAL: Duration = Duration::from_secs(1);
/// An operation of the linearizability probe that takes longer has failed. A failover takes less.
const TIMEOUT: Duration = Duration::from_secs(2);

/// A node's running check that the cluster is linearizable: what it has seen, and its counts.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// The random number of this run of the probe, and when the run began. Unset while the probe is off.
    origin: OnceLock<(u64, Instant)>,
    history: Mutex<ProbeHistory>,
    stats: Mutex<ProbeStats>,
}

/// What a node's linearizability probe has seen since the node started.
#[derive(Clone, Debug, Default)]
pub struct ProbeStats {
    /// The latency of the probe's operations that were acknowledged.
    pub latency: LatencyHistogram,
    pub failures: u64,
    pub violations: u64,
    pub last_violation: Option<String>,
}

impl StatusHandle<'_> {
    /// Starts the linearizability probe.
    pub fn start_probe(self) {
        self.inner.probe.origin.get_or_init(|| (runtime::task_rng().random(), Instant::now()));
        let node = self.node.clone();
        self.inner.ctx.tasks.add(runtime::spawn(async move {
            let passes = stream::iter(0..).then(async |pass| {
                sleep(INTERVAL).await;
                pass
            });
            // A shard that does not answer must not hold up the others.
            passes.for_each_concurrent(None, |pass| node.status().run_probe_pass(pass)).await;
        }));
    }

    /// Returns what this node's linearizability probe has seen. `None`: the probe is off.
    pub fn probe_stats(self) -> Option<ProbeStats> {
        self.inner.probe.origin.get().map(|_| self.inner.probe.stats.lock().clone())
    }

    async fn run_probe_pass(self, pass: usize) {
        let table = self.inner.ctx.routing_table();
        let shards = table.cluster_map().shards().values().filter(|record| !record.slots.is_empty());
        let shards: Vec<_> = shards.map(|record| record.group.shard).collect();
        if !table.cluster_map().has_supported_release() || shards.is_empty() || self.inner.ctx.tasks.is_stopping() {
            return;
        }
        let shard = shards[(pass + self.inner.ctx.node_id().0 as usize) % shards.len()];
        let mut keys = (0_u32..).map(|number| Bytes::from(number.to_string()));
        let key = keys.find(|key| table.shard_for_slot(Slot::for_key_bytes(key)) == Some(shard));
        let key = key.expect("numbers reach every slot");
        // The first read does not wait for the write: a deposed leader would answer only one of them.
        let write_then_read = async {
            self.run_probe_operation(shard, &key, true).await;
            self.run_probe_operation(shard, &key, false).await;
        };
        tokio::join!(self.run_probe_operation(shard, &key, false), write_then_read, self.fetch_probe_report(pass));
    }

    async fn run_probe_operation(self, shard: ShardId, key: &Bytes, increments: bool) {
        let (probe, mut calls) = (&self.inner.probe, vec![RedisCall::probe(key.clone(), increments)]);
        let started_us = probe.read_clock().now_us;
        let response =
            self.node.keys().run_calls(&mut calls, ReadConsistency::Linearizable, Instant::now() + TIMEOUT).await;
        // The key's shard may have been split or merged meanwhile.
        let Ok((shard, [RedisReply::Integer(value)])) = response.as_ref().map(|it| (it.header.shard, &it.body[..]))
        else {
            tracing::debug!(%shard, increments, ?response, "an operation of the probe failed");
            probe.stats.lock().failures += 1;
            return;
        };
        // The clock is read under the lock, so that no report can pass this operation by.
        let mut history = probe.history.lock();
        let ended_us = probe.read_clock().now_us;
        probe.stats.lock().latency.record(Duration::from_micros(ended_us - started_us));
        let operation = ProbeOperation { shard, increments, value: value.cast_unsigned(), started_us, ended_us };
        probe.record_violations(history.add_own(operation));
    }

    /// Asks the next peer for its probe's operations. A peer that does not answer is asked for the same ones next time.
    async fn fetch_probe_report(self, pass: usize) -> Option<()> {
        let (probe, peers) = (&self.inner.probe, self.inner.ctx.transport().peers());
        let peer = &peers[pass.checked_rem(peers.len())?];
        let last = probe.history.lock().last_report_of(peer.node_id());
        let report = peer.call(PROBE_HISTORY, GroupId::default(), &last).await.ok()?;
        let violations = probe.history.lock().add_report(peer.node_id(), report, probe.read_clock().now_us);
        probe.record_violations(violations);
        Some(())
    }
}

impl Probe {
    /// Returns this node's operations since the report that had the clock reading `last`.
    pub(crate) fn report_since(&self, last: ClockReading) -> ProbeReport {
        let (history, clock) = (self.history.lock(), self.read_clock());
        ProbeReport { clock, operations: history.own_since(if last.run == clock.run { last.now_us } else { 0 }) }
    }

    pub(super) fn register_metrics(&self, registry: &mut Registry) {
        let (registry, stats) = (registry.sub_registry_with_prefix("probe"), self.stats.lock().clone());
        for (name, help, count) in [
            ("operations", "Operations of the correctness probe", stats.latency.count() + stats.failures),
            ("failures", "Those that failed or took over 2 s: the shard was unavailable", stats.failures),
            ("violations", "Stale reads and lost writes that it saw; alert on this", stats.violations),
        ] {
            registry.register(name, help, ConstCounter::new(count));
        }
        registry.register("duration_seconds", "Latency of its acknowledged operations", stats.latency);
    }

    fn record_violations(&self, violations: impl IntoIterator<Item = String>) {
        for violation in violations {
            tracing::error!("the probe saw a stale read or a lost write: {violation}");
            let mut stats = self.stats.lock();
            stats.violations += 1;
            stats.last_violation = Some(violation);
        }
    }

    fn read_clock(&self) -> ClockReading {
        let Some((run, origin)) = self.origin.get() else { return ClockReading::default() };
        ClockReading { run: *run, now_us: origin.elapsed().as_micros().try_into().unwrap_or(u64::MAX) }
    }
}
