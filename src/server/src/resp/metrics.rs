//! What a node's Redis and memcached ports report to Prometheus and to the HTTP API, together.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use steadfast_client::api::activity::{ClientProtocol, ClientView, SlowRequest};
use steadfast_service::latency::LatencyHistogram;

use super::counters::CommandCounters;
use super::port::RedisPortState;

#[derive(Debug, Default)]
pub(crate) struct RedisPorts(pub(crate) Vec<Arc<RedisPortState>>);

/// Counts since the node started, or since `CONFIG RESETSTAT`.
#[derive(Clone, Debug, Default)]
pub(crate) struct RedisTotals {
    pub(crate) commands: u64,
    pub(crate) errors: u64,
    pub(crate) latency: LatencyHistogram,
}

impl RedisPorts {
    pub(crate) fn totals(&self) -> RedisTotals {
        let counters = self.counters();
        let commands = counters.calls_by_name().map(|(_, calls)| calls).sum();
        RedisTotals { commands, errors: counters.failures, latency: counters.data_latency() }
    }

    pub(crate) fn sample(&self) {
        self.0.iter().for_each(|port| port.sample_rates());
    }

    pub(crate) fn clients(&self) -> impl Iterator<Item = ClientView> {
        self.0.iter().flat_map(|port| port.clients.client_views(port.protocol))
    }

    pub(crate) fn slow_requests(&self) -> impl Iterator<Item = SlowRequest> {
        self.0.iter().flat_map(|port| port.slow_commands().slow_requests(port.protocol))
    }

    pub(crate) fn register_metrics(&self, registry: &mut Registry) {
        for (protocol, prefix) in
            [(ClientProtocol::Redis, "steadfast_redis"), (ClientProtocol::Memcached, "steadfast_memcached")]
        {
            let ports = self.0.iter().filter(|port| port.protocol == protocol).cloned();
            Self(ports.collect()).register_sums(registry.sub_registry_with_prefix(prefix));
        }
    }

    fn register_sums(&self, registry: &mut Registry) {
        let counters = self.counters();
        registry.register("commands", "Commands received", labelled("command", counters.calls_by_name()));
        registry.register("errors", "Error replies", labelled("code", counters.failures_by_code.clone()));
        let help = "Latency of commands on data, without the time that they block";
        registry.register("request_duration_seconds", help, counters.data_latency());
        let sum = |count: &dyn Fn(&RedisPortState) -> u64| self.0.iter().map(|port| count(port)).sum::<u64>();
        let open = sum(&|port| port.clients.connected_count() as u64);
        registry.register("connections", "Open client connections", ConstGauge::new(open.cast_signed()));
        let bytes = |counter: &AtomicUsize| counter.load(Relaxed) as u64;
        for (name, help, count) in [
            ("rejected_connections", "Connections refused at the limit", sum(&|it| it.connections.rejected_count())),
            ("received_bytes", "Bytes from clients, after decryption", sum(&|it| bytes(&it.traffic.input_bytes))),
            ("sent_bytes", "Bytes to clients, before encryption", sum(&|it| bytes(&it.traffic.output_bytes))),
        ] {
            registry.register(name, help, ConstCounter::new(count));
        }
    }

    fn counters(&self) -> CommandCounters {
        let mut sum = CommandCounters::default();
        self.0.iter().for_each(|port| sum.add(&port.counters.sum()));
        sum
    }
}

/// Returns a counter for each value of `label`. The values, names of commands and error codes, need no escaping.
fn labelled(
    label: &'static str,
    counts: impl IntoIterator<Item = (String, u64)>,
) -> Family<[(&'static str, String); 1], Counter> {
    let family = Family::<_, Counter>::default();
    for (value, count) in counts {
        family.get_or_create(&[(label, value)]).inc_by(count);
    }
    family
}
