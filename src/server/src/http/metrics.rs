//! HTTP request metrics and process metrics, exposed together with the node's own.
//!
//! Process metrics use the same names as Prometheus' client libraries.
//!
//! Metrics are written as OpenMetrics and converted if the scraper asks for Prometheus' format 0.0.4:
//!
//! ```text
//!   OpenMetrics                    0.0.4
//!   # TYPE x counter               # TYPE x_total counter
//!   # TYPE x info                  # TYPE x_info gauge
//!   # UNIT x seconds, # EOF        nothing
//! ```
//!
//! A client that names neither format may parse either, so it gets what both accept: OpenMetrics
//! without the type `info`. A parser of 0.0.4 takes its counters as untyped.

use std::fmt::Write;
use std::time::Duration;

use axum::http::header::ACCEPT;
use axum::http::{HeaderMap, Method, StatusCode};
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::{encode, encode_registry};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};
use rustix::process::{Resource, getrlimit};

use crate::resp::RedisPorts;
use crate::sys;

/// Request labels. Their cardinality is low, whatever clients send.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    route: &'static str,
    method: &'static str,
}

/// Response labels.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ResponseLabels {
    route: &'static str,
    method: &'static str,
    status: u16,
}

/// Process gauges that the node does not know.
#[derive(Debug, Default)]
pub(super) struct ProcessGauges {
    /// How long the node's certificate is still valid, if it has one.
    pub(super) certificate_s: Option<u64>,
    /// How long the first user's token to expire is still valid, if any expires.
    pub(super) token_s: Option<u64>,
    pub(super) memory_limit_bytes: Option<u64>,
    /// The bytes of each part of the process's memory that is counted.
    pub(super) memory_parts: Vec<(&'static str, u64)>,
    /// The limits of the parts of memory that have a limit.
    pub(super) memory_parts_max: Vec<(&'static str, u64)>,
}

#[derive(Debug)]
pub(super) struct HttpMetrics {
    registry: Registry,
    requests: Family<ResponseLabels, Counter>,
    seconds: Family<RequestLabels, Histogram>,
    pub(super) connections: Gauge,
}

impl HttpMetrics {
    pub(super) fn new() -> Self {
        let mut registry = Registry::with_prefix("steadfast_http");
        let requests = Family::default();
        let seconds = Family::new_with_constructor(latency_histogram as fn() -> Histogram);
        let connections = Gauge::default();
        registry.register("requests", "Requests served", requests.clone());
        registry.register_with_unit(
            "request_duration",
            "Time from request headers to response headers",
            Unit::Seconds,
            seconds.clone(),
        );
        registry.register("connections", "Open client connections", connections.clone());
        Self { registry, requests, seconds, connections }
    }

    pub(super) fn record_request(&self, route: &'static str, method: &Method, status: StatusCode, took: Duration) {
        let method = method_label(method);
        self.requests.get_or_create(&ResponseLabels { route, method, status: status.as_u16() }).inc();
        self.seconds.get_or_create(&RequestLabels { route, method }).observe(took.as_secs_f64());
    }

    /// Returns the metrics of the node, the process, the Redis ports and the HTTP port as one exposition.
    pub(super) fn render(
        &self,
        node: &str,
        holdings: &ProcessGauges,
        redis: &RedisPorts,
        format: MetricsFormat,
    ) -> String {
        let mut text = node.strip_suffix(EOF_LINE).unwrap_or(node).to_owned();
        let mut process = Registry::default();
        register_process_metrics(&mut process, holdings);
        redis.register_metrics(&mut process);
        encode_registry(&mut text, &process)
            .and_then(|()| encode(&mut text, &self.registry))
            .expect("a string takes all that is written to it");
        format.encode_exposition(text)
    }
}

/// Returns the buckets of latencies: from 50 us, doubling, to 13 s.
fn latency_histogram() -> Histogram {
    Histogram::new(exponential_buckets(0.000_05, 2.0, 19))
}

fn method_label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::PUT => "PUT",
        Method::DELETE => "DELETE",
        Method::POST => "POST",
        _ => "other",
    }
}

/// Registers nothing without `/proc`.
fn register_process_metrics(registry: &mut Registry, holdings: &ProcessGauges) {
    let build = Info::new([("version", env!("CARGO_PKG_VERSION"))]);
    registry.register("steadfast_build", "Build information", build);
    let left = holdings.certificate_s.map_or(f64::INFINITY, |seconds| seconds as f64);
    let help = "Seconds until the node's certificate expires; infinite without TLS";
    registry.register("steadfast_certificate_left_seconds", help, ConstGauge::new(left));
    let left = holdings.token_s.map_or(f64::INFINITY, |seconds| seconds as f64);
    let help = "Seconds until the first user's token expires that has no successor; infinite if none will";
    registry.register("steadfast_token_left_seconds", help, ConstGauge::new(left));
    let limit = holdings.memory_limit_bytes.map_or(f64::INFINITY, |bytes| bytes as f64);
    let help = "The memory_limit setting; infinite without a limit";
    registry.register("steadfast_memory_limit_bytes", help, ConstGauge::new(limit));
    if let Some((usage, files)) = sys::process_usage().zip(sys::open_files()) {
        register_usage_metrics(registry, holdings, &usage, files);
    }
}

fn register_usage_metrics(registry: &mut Registry, holdings: &ProcessGauges, usage: &sys::ProcessUsage, files: u64) {
    let files_max = getrlimit(Resource::Nofile).current.map_or(f64::INFINITY, |files| files as f64);
    let counted: u64 = holdings.memory_parts.iter().map(|(_, bytes)| bytes).sum();
    let other = ("other", usage.resident_bytes.saturating_sub(counted));
    let parts = Family::<[(&str, &str); 1], Gauge>::default();
    for (part, bytes) in holdings.memory_parts.iter().chain([&other]) {
        parts.get_or_create(&[("part", part)]).set(bytes.cast_signed());
    }
    let help = "Resident memory by part: data, sessions, idempotency, log, events, requests, and other (connections, snapshots, allocator)";
    registry.register("steadfast_memory_bytes", help, parts);
    let limits = Family::<[(&str, &str); 1], Gauge>::default();
    for (part, bytes) in &holdings.memory_parts_max {
        limits.get_or_create(&[("part", part)]).set(bytes.cast_signed());
    }
    registry.register("steadfast_memory_budget_bytes", "The limit of each of those parts that has one", limits);
    let mut gauge = |name: &str, help: &str, value: f64| {
        registry.register(name, help, ConstGauge::new(value));
    };
    gauge("process_resident_memory_bytes", "Memory in use", usage.resident_bytes as f64);
    gauge("process_open_fds", "Open file descriptors", files as f64);
    gauge("process_max_fds", "Maximum open file descriptors", files_max);
    gauge("process_start_time_seconds", "Process start time, in Unix seconds", usage.started.as_secs_f64());
    registry.register(
        "process_cpu_seconds",
        "CPU time used",
        ConstCounter::new((usage.user_cpu + usage.system_cpu).as_secs_f64()),
    );
}

/// OpenMetrics' terminator, which must appear exactly once.
const EOF_LINE: &str = "# EOF\n";
const OPENMETRICS: &str = "application/openmetrics-text";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::http) enum MetricsFormat {
    OpenMetrics,
    Prometheus,
    /// Valid as both OpenMetrics and Prometheus text.
    Common,
}

impl MetricsFormat {
    pub(in crate::http) fn from_accept_header(headers: &HeaderMap) -> Self {
        let accepted = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
        let (mut openmetrics, mut plain) = (0.0, 0.0);
        for media in accepted.flat_map(|value| value.split(',')) {
            let mut parts = media.split(';').map(str::trim);
            let name = parts.next().unwrap_or_default();
            let weight = parts.find_map(|part| part.strip_prefix("q="));
            let weight = weight.map_or(1.0, |weight| weight.parse().unwrap_or(0.0));
            if name.eq_ignore_ascii_case(OPENMETRICS) {
                openmetrics = f32::max(openmetrics, weight);
            } else if name.eq_ignore_ascii_case("text/plain") {
                plain = f32::max(plain, weight);
            }
        }
        if plain <= 0.0 && openmetrics <= 0.0 {
            Self::Common
        } else if plain <= openmetrics {
            Self::OpenMetrics
        } else {
            Self::Prometheus
        }
    }

    pub(in crate::http) fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Prometheus | Self::Common => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Converts an OpenMetrics exposition to this format.
    fn encode_exposition(self, openmetrics: String) -> String {
        match self {
            Self::OpenMetrics => openmetrics,
            Self::Prometheus | Self::Common => self.convert_from_openmetrics(&openmetrics),
        }
    }

    fn convert_from_openmetrics(self, openmetrics: &str) -> String {
        let mut text = String::with_capacity(openmetrics.len());
        let (mut help, is_common) = ("", self == Self::Common);
        for line in openmetrics.lines() {
            if let Some(described) = line.strip_prefix("# HELP ") {
                help = described.split_once(' ').map_or("", |(_, help)| help);
            } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|typed| typed.split_once(' ')) {
                let (end, kind) = match kind {
                    "info" => ("_info", "gauge"),
                    "counter" if !is_common => ("_total", "counter"),
                    kind => ("", kind),
                };
                writeln!(text, "# HELP {name}{end} {help}\n# TYPE {name}{end} {kind}")
                    .expect("a string takes all that is written to it");
            } else if !line.starts_with('#') {
                text.push_str(line);
                text.push('\n');
            }
        }
        if is_common {
            text.push_str(EOF_LINE);
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_metrics_formats_have_one_eof_line() {
        let metrics = HttpMetrics::new();
        metrics.record_request("kv", &Method::PUT, StatusCode::CREATED, Duration::from_millis(3));
        let node = "# TYPE node_things counter\nnode_things_total 1\n# EOF\n";
        let text = metrics.render(node, &ProcessGauges::default(), &RedisPorts::default(), MetricsFormat::OpenMetrics);
        assert!(text.starts_with("# TYPE node_things counter\n"), "{text}");
        assert_eq!(text.matches("# EOF").count(), 1, "{text}");
        assert!(text.ends_with("# EOF\n"), "{text}");
        let counted = "steadfast_http_requests_total{route=\"kv\",method=\"PUT\",status=\"201\"} 1";
        assert!(text.contains(counted), "{text}");
        let timed = "steadfast_http_request_duration_seconds_count{route=\"kv\",method=\"PUT\"} 1";
        assert!(text.contains(timed), "{text}");
    }

    #[test]
    fn unknown_http_methods_share_one_metrics_label() {
        assert_eq!(method_label(&"BREW".parse().expect("a method")), "other");
    }

    #[test]
    fn process_metrics_come_from_the_os() {
        let text =
            HttpMetrics::new().render("", &ProcessGauges::default(), &RedisPorts::default(), MetricsFormat::Prometheus);
        let value = |name: &str| {
            let sample = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            sample.unwrap_or_else(|| panic!("no {name} in {text}")).parse::<f64>().expect("a number")
        };
        assert!(1e6 < value("process_resident_memory_bytes"));
        assert!(1e9 < value("process_start_time_seconds"));
        assert!(0.0 <= value("process_cpu_seconds_total"));
        assert!((3.0..value("process_max_fds")).contains(&value("process_open_fds")));
        let version = env!("CARGO_PKG_VERSION");
        assert!(text.contains(&format!("steadfast_build_info{{version=\"{version}\"}} 1\n")), "{text}");
    }

    #[test]
    fn accept_header_selects_the_metrics_format() {
        let asked = |accept: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for accept in accept {
                headers.append(ACCEPT, accept.parse().expect("a header value"));
            }
            MetricsFormat::from_accept_header(&headers)
        };
        let prometheus = "application/openmetrics-text;version=1.0.0;escaping=allow-utf-8;q=0.6,\
                          application/openmetrics-text;version=0.0.1;q=0.5,text/plain;version=1.0.0;q=0.4,\
                          text/plain;version=0.0.4;q=0.3,*/*;q=0.2";
        assert_eq!(asked(&[prometheus]), MetricsFormat::OpenMetrics);
        assert_eq!(asked(&["application/openmetrics-text"]), MetricsFormat::OpenMetrics);
        assert_eq!(asked(&["text/plain;q=0.5", "Application/OpenMetrics-Text"]), MetricsFormat::OpenMetrics);
        for plain in [
            &["text/plain;version=0.0.4"][..],
            &["text/plain;version=0.0.4;q=0.6, application/openmetrics-text; q=0.3"],
        ] {
            assert_eq!(asked(plain), MetricsFormat::Prometheus, "{plain:?}");
        }
        for neither in [&[][..], &["*/*"], &["application/openmetrics-text;q=0"]] {
            assert_eq!(asked(neither), MetricsFormat::Common, "{neither:?}");
        }
    }

    #[test]
    fn metric_types_and_names_follow_the_format() {
        let openmetrics = "\
# HELP a Counts.
# TYPE a counter
a_total{x=\"# EOF\"} 1
# HELP b Is.
# TYPE b info
b_info{v=\"1\"} 1
# HELP d_seconds Takes.
# TYPE d_seconds histogram
# UNIT d_seconds seconds
d_seconds_bucket{le=\"+Inf\"} 3
# EOF
";
        let expected = "\
# HELP a_total Counts.
# TYPE a_total counter
a_total{x=\"# EOF\"} 1
# HELP b_info Is.
# TYPE b_info gauge
b_info{v=\"1\"} 1
# HELP d_seconds Takes.
# TYPE d_seconds histogram
d_seconds_bucket{le=\"+Inf\"} 3
";
        assert_eq!(MetricsFormat::Prometheus.encode_exposition(openmetrics.to_owned()), expected);
        assert_eq!(MetricsFormat::OpenMetrics.encode_exposition(openmetrics.to_owned()), openmetrics);
    }
}
