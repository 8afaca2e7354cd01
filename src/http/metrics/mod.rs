//! Counts and times of requests, beside the node's own metrics.
//!
//! What the system says of this process, under the names that Prometheus' own clients use.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use format::END;
use procfs::process::{LimitValue, Process};
use procfs::{ProcResult, WithCurrentSystemInfo, boot_time_secs, ticks_per_second};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};

pub(super) use format::Format;

mod format;

/// What a request is counted under. Each label has few values, whatever clients send.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    route: &'static str,
    method: &'static str,
}

/// What an answer is counted under.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Answered {
    route: &'static str,
    method: &'static str,
    status: u16,
}

/// What the process holds beside its node.
#[derive(Debug, Default)]
pub(super) struct Holdings {
    /// How long its certificate is still valid, if it has one.
    pub(super) certificate_s: Option<u64>,
    pub(super) memory_limit_bytes: Option<u64>,
    /// The bytes of each part of its memory that is counted.
    pub(super) memory_parts: Vec<(&'static str, u64)>,
}

/// The metrics of the server.
#[derive(Debug)]
pub(super) struct Metrics {
    registry: Registry,
    requests: Family<Answered, Counter>,
    seconds: Family<RequestLabels, Histogram>,
    /// Open connections of clients.
    pub(super) connections: Gauge,
}

impl Metrics {
    pub(super) fn new() -> Self {
        let mut registry = Registry::with_prefix("steadfast_http");
        let requests = Family::default();
        let seconds = Family::new_with_constructor(latencies as fn() -> Histogram);
        let connections = Gauge::default();
        registry.register("requests", "Requests answered", requests.clone());
        registry.register_with_unit(
            "request_duration",
            "Time from a request's head to its answer's",
            Unit::Seconds,
            seconds.clone(),
        );
        registry.register("connections", "Open connections of clients", connections.clone());
        Self { registry, requests, seconds, connections }
    }

    /// Counts one request.
    pub(super) fn count(
        &self,
        route: &'static str,
        method: &Method,
        status: StatusCode,
        took: Duration,
    ) {
        let method = label(method);
        self.requests.get_or_create(&Answered { route, method, status: status.as_u16() }).inc();
        self.seconds.get_or_create(&RequestLabels { route, method }).observe(took.as_secs_f64());
    }

    /// Returns the node's metrics, the system's and these as one exposition.
    pub(super) fn expose(&self, node: &str, holdings: &Holdings, format: Format) -> String {
        let mut text = node.strip_suffix(END).unwrap_or(node).to_owned();
        let mut process = Registry::default();
        register(&mut process, holdings);
        encode_registry(&mut text, &process)
            .and_then(|()| encode(&mut text, &self.registry))
            .expect("a string takes all that is written to it");
        format.of(text)
    }
}

/// Returns the buckets of latencies: from 50 us, doubling, to 13 s.
fn latencies() -> Histogram {
    Histogram::new(exponential_buckets(0.000_05, 2.0, 19))
}

fn label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        Method::POST => "POST",
        _ => "other",
    }
}

/// Registers them. Without `/proc` there are none.
fn register(registry: &mut Registry, holdings: &Holdings) {
    let build = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
    registry.register("steadfast_build", "The node's program", build);
    let left = holdings.certificate_s.map_or(f64::INFINITY, |seconds| seconds as f64);
    let help = "Seconds until the node's certificate expires; infinite without TLS";
    registry.register("steadfast_certificate_left_seconds", help, ConstGauge::new(left));
    let limit = holdings.memory_limit_bytes.map_or(f64::INFINITY, |bytes| bytes as f64);
    let help = "What memory_limit allows the process; infinite without a limit";
    registry.register("steadfast_memory_limit_bytes", help, ConstGauge::new(limit));
    if let Err(error) = of_system(registry, holdings) {
        tracing::debug!(%error, "the system says nothing of this process");
    }
}

fn of_system(registry: &mut Registry, holdings: &Holdings) -> ProcResult<()> {
    let process = Process::myself()?;
    let stat = process.stat()?;
    let seconds = |ticks: u64| ticks as f64 / ticks_per_second() as f64;
    let cpu = seconds(stat.utime + stat.stime);
    let started = boot_time_secs()? as f64 + seconds(stat.starttime);
    let files_max = match process.limits()?.max_open_files.soft_limit {
        LimitValue::Value(files) => files as f64,
        LimitValue::Unlimited => f64::INFINITY,
    };
    let counted: u64 = holdings.memory_parts.iter().map(|(_, bytes)| bytes).sum();
    let other = ("other", stat.rss_bytes().get().saturating_sub(counted));
    let parts = Family::<[(&str, &str); 1], Gauge>::default();
    for (part, bytes) in holdings.memory_parts.iter().chain([&other]) {
        parts.get_or_create(&[("part", part)]).set(bytes.cast_signed());
    }
    let help = "Resident memory by part: data, log, events, requests, and other (connections, snapshots, allocator)";
    registry.register("steadfast_memory_bytes", help, parts);
    let mut gauge = |name: &str, help: &str, value: f64| {
        registry.register(name, help, ConstGauge::new(value));
    };
    gauge("process_resident_memory_bytes", "Memory in use", stat.rss_bytes().get() as f64);
    gauge("process_open_fds", "Open file descriptors", process.fd_count()? as f64);
    gauge("process_max_fds", "Most file descriptors that may be open", files_max);
    gauge("process_start_time_seconds", "When the process started, in Unix time", started);
    registry.register("process_cpu_seconds", "Processor time used", ConstCounter::new(cpu));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_expositions_end_once() {
        let metrics = Metrics::new();
        metrics.count("kv", &Method::PUT, StatusCode::CREATED, Duration::from_millis(3));
        let node = "# TYPE node_things counter\nnode_things_total 1\n# EOF\n";
        let text = metrics.expose(node, &Holdings::default(), Format::OpenMetrics);
        assert!(text.starts_with("# TYPE node_things counter\n"), "{text}");
        assert_eq!(text.matches("# EOF").count(), 1, "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
        let counted = "steadfast_http_requests_total{route=\"kv\",method=\"PUT\",status=\"201\"} 1";
        assert!(text.contains(counted), "{text}");
        let timed = "steadfast_http_request_duration_seconds_count{route=\"kv\",method=\"PUT\"} 1";
        assert!(text.contains(timed), "{text}");
    }

    #[test]
    fn clients_cannot_invent_labels() {
        assert_eq!(label(&"BREW".parse().expect("a method")), "other");
    }

    #[test]
    fn the_system_says_what_the_process_uses() {
        let text = Metrics::new().expose("", &Holdings::default(), Format::Prometheus);
        let value = |name: &str| {
            let sample = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            sample
                .unwrap_or_else(|| panic!("no {name} in {text}"))
                .parse::<f64>()
                .expect("a number")
        };
        assert!(1e6 < value("process_resident_memory_bytes"));
        assert!(1e9 < value("process_start_time_seconds"));
        assert!(0.0 <= value("process_cpu_seconds_total"));
        assert!((3.0..value("process_max_fds")).contains(&value("process_open_fds")));
        let version = env!("CARGO_PKG_VERSION");
        assert!(
            text.contains(&format!("steadfast_build_info{{version=\"{version}\"}} 1\n")),
            "{text}"
        );
    }
}
