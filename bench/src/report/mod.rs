//! The results of a load, as text, JSON and HTML.
//!
//! ```text
//!   mod    the results, as JSON and as a table
//!   page   one HTML page, with SVG plots
//! ```

use std::fmt::Write;

use hdrhistogram::Histogram;
use hdrhistogram::iterators::IterationValue;
use serde::Serialize;
use steadfast_client::api::units;
use steadfast_client::api::units::format_three_digits;

use crate::load::{KeyDistribution, LoadResult, LoadSpec, LoadStopCondition, TimeSeriesPoint};
use crate::numbers::{self, format_with_commas, sanitize_for_terminal};
use crate::target::{LoadRoutingMode, LoadTarget};
use crate::wire::LoadProtocol;
use crate::{clock, machine};

pub(crate) mod page;

/// A generator thread busier than this may have been the bottleneck.
const GENERATOR_BUSY_MAX: f64 = 0.9;
/// Points of the latency curve per halving of the tail.
const CURVE_STEPS: u32 = 5;
const REPORTED_QUANTILES: [f64; 6] = [0.5, 0.9, 0.99, 0.999, 0.9999, 1.0];

#[derive(Clone, Debug, Serialize)]
pub(crate) struct LoadReport {
    pub(crate) version: &'static str,
    pub(crate) load: ReportedLoadParameters,
    /// From the end of the warm-up to the last answer.
    pub(crate) seconds: f64,
    pub(crate) interrupted: bool,
    pub(crate) reads: ResponseSummary,
    pub(crate) writes: ResponseSummary,
    pub(crate) all: ResponseSummary,
    /// Reads that found no key, where that is allowed. They also count as reads.
    pub(crate) absent: u64,
    pub(crate) failures: Vec<LoadFailureSummary>,
    pub(crate) generator: LoadGeneratorCpuUsage,
    /// What was seen over time.
    pub(crate) points: Vec<TimeSeriesPoint>,
}

/// The parameters that a load was run with.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ReportedLoadParameters {
    pub(crate) protocol: LoadProtocol,
    pub(crate) endpoints: Vec<String>,
    pub(crate) route: LoadRoutingMode,
    pub(crate) connections: usize,
    pub(crate) depth: usize,
    pub(crate) threads: usize,
    /// Requests a second in an open loop; null in a closed one.
    pub(crate) rate: Option<f64>,
    pub(crate) keys: u64,
    /// The exponent of Zipf's law; null if all keys are asked for alike.
    pub(crate) zipf: Option<f64>,
    pub(crate) value_bytes: usize,
    pub(crate) read_share: f64,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) warm_up_s: f64,
}

/// Correct responses of a kind.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ResponseSummary {
    pub(crate) count: u64,
    pub(crate) per_second: f64,
    pub(crate) mean_us: f64,
    /// Quantiles, each with the latency that so many were below.
    pub(crate) quantiles: Vec<LatencyQuantile>,
    /// The latency quantiles in many small steps, for plots.
    pub(crate) curve: Vec<LatencyQuantile>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct LatencyQuantile {
    pub(crate) quantile: f64,
    pub(crate) us: f64,
}

/// Failures of a kind.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct LoadFailureSummary {
    pub(crate) what: String,
    pub(crate) count: u64,
    pub(crate) example: String,
}

/// What measuring took of the machine.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct LoadGeneratorCpuUsage {
    /// How many processors this program kept busy.
    pub(crate) processors: f64,
    /// How busy the load generator's busiest thread was. Near 1 the servers may have waited for it.
    pub(crate) busiest_thread: f64,
    /// The machine's processor count, and the fraction that was busy with any process.
    pub(crate) machine_processors: usize,
    pub(crate) machine_busy: f64,
}

impl ResponseSummary {
    fn new(latencies: &Histogram<u64>, seconds: f64) -> Self {
        let at = |quantile| LatencyQuantile { quantile, us: nanos_to_micros(latencies.value_at_quantile(quantile)) };
        let steps = latencies.iter_quantiles(CURVE_STEPS);
        // The maximum has no position on a scale of nines.
        let steps = steps.take_while(|it| it.quantile_iterated_to() < 1.0);
        let step = |it: IterationValue<u64>| LatencyQuantile {
            quantile: it.quantile_iterated_to(),
            us: nanos_to_micros(it.value_iterated_to()),
        };
        Self {
            count: latencies.len(),
            curve: if latencies.is_empty() { Vec::new() } else { steps.map(step).collect() },
            per_second: latencies.len() as f64 / seconds,
            mean_us: latencies.mean() / 1e3,
            quantiles: REPORTED_QUANTILES.map(at).to_vec(),
        }
    }

    fn format_row(&self, name: &str) -> String {
        let mut row = format!("{name:<7} {:>12}", format_with_commas(numbers::round_to_u64(self.per_second)));
        for quantile in &self.quantiles {
            let text = units::format_latency(numbers::round_to_u64(quantile.us * 1e3));
            write!(row, " {text:>9}").expect("a string takes all");
        }
        row + "\n"
    }
}

impl LoadReport {
    pub(crate) fn new(load: &LoadSpec, target: &LoadTarget, outcome: &LoadResult) -> Self {
        let seconds = clock::to_seconds(outcome.elapsed.max(1));
        let tally = &outcome.tally;
        let failures = tally.failures.iter().map(|(what, failure)| LoadFailureSummary {
            what: what.clone(),
            count: failure.count,
            example: failure.example.clone(),
        });
        Self {
            version: env!("CARGO_PKG_VERSION"),
            load: ReportedLoadParameters::new(load, target),
            seconds,
            interrupted: outcome.is_interrupted,
            reads: ResponseSummary::new(&tally.reads, seconds),
            writes: ResponseSummary::new(&tally.writes, seconds),
            all: ResponseSummary::new(&tally.combined_latencies(), seconds),
            absent: tally.misses,
            failures: failures.collect(),
            generator: LoadGeneratorCpuUsage {
                processors: outcome.generator_cpus,
                busiest_thread: outcome.busiest_thread,
                machine_processors: machine::available_cpus(),
                machine_busy: outcome.machine_busy,
            },
            points: outcome.points.clone(),
        }
    }

    pub(crate) fn failed_count(&self) -> u64 {
        self.failures.iter().map(|failure| failure.count).sum()
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = format!("{}\n\n", self.load.to_text());
        text += &format!("{:<7} {:>12}", "", "requests/s");
        for name in ["p50", "p90", "p99", "p99.9", "p99.99", "slowest"] {
            text += &format!(" {name:>9}");
        }
        text += "\n";
        for (name, latencies) in [("reads", &self.reads), ("writes", &self.writes), ("all", &self.all)] {
            if latencies.count != 0 && latencies.count != self.all.count || name == "all" {
                text += &latencies.format_row(name);
            }
        }
        text += &format!("\n{}\n", self.format_totals());
        for failed in &self.failures {
            let (what, example) = (sanitize_for_terminal(&failed.what), sanitize_for_terminal(&failed.example));
            let example = if example.is_empty() { example } else { format!(": {example}") };
            text += &format!("  {:>10}  {what}{example}\n", format_with_commas(failed.count));
        }
        text + &self.generator.to_text()
    }

    fn format_totals(&self) -> String {
        let (right, failed) = (format_with_commas(self.all.count), format_with_commas(self.failed_count()));
        let absent = match self.absent {
            0 => String::new(),
            absent => format!(", {} of them without a value", format_with_commas(absent)),
        };
        let cut = if self.interrupted { "interrupted; until then " } else { "" };
        format!("{cut}{right} correct responses in {} s{absent}; {failed} failed", format_three_digits(self.seconds))
    }
}

impl ReportedLoadParameters {
    fn new(load: &LoadSpec, target: &LoadTarget) -> Self {
        let (keys, zipf) = match &load.distribution {
            KeyDistribution::Uniform(count) => (*count, None),
            KeyDistribution::Zipf(count, exponent) => (*count, Some(*exponent)),
            KeyDistribution::Once(range) => (range.end - range.start, None),
        };
        Self {
            protocol: load.options.protocol,
            endpoints: target.endpoints.iter().map(|endpoint| endpoint.name.clone()).collect(),
            route: if target.leaders.is_some() { LoadRoutingMode::Leader } else { LoadRoutingMode::Any },
            connections: load.connections,
            depth: load.pipeline_depth,
            threads: load.threads,
            rate: load.rate,
            keys,
            zipf,
            value_bytes: load.options.value_bytes,
            read_share: load.read_ratio,
            ttl_ms: load.options.ttl.and_then(|ttl| u64::try_from(ttl.as_millis()).ok()),
            warm_up_s: load.warm_up.as_secs_f64(),
        }
    }

    pub(crate) fn to_text(&self) -> String {
        let protocol = match self.protocol {
            LoadProtocol::Http => "HTTP",
            LoadProtocol::Etcd => "etcd's JSON gateway",
            LoadProtocol::EtcdGrpc => "etcd's gRPC API",
            LoadProtocol::Redis => "the Redis protocol",
            LoadProtocol::Memcached => "the memcached protocol",
        };
        let route = if self.route == LoadRoutingMode::Leader { ", each key at its leader" } else { "" };
        let pace = match self.rate {
            None => "as fast as possible".to_owned(),
            Some(rate) => {
                format!("fixed rate of {} requests/s", format_with_commas(numbers::round_to_u64(rate)))
            }
        };
        let depth = match self.depth {
            1 => String::new(),
            depth => format!(" with {depth} requests at a time"),
        };
        let zipf = self.zipf.map(|zipf| format!(" in a Zipf distribution ({zipf})")).unwrap_or_default();
        format!(
            "{protocol} at {}{route}: {} clients{depth}, {pace}\n{} keys{zipf}, values of {} bytes, {:.0} % \
             reads",
            self.endpoints.join(", "),
            format_with_commas(self.connections as u64),
            format_with_commas(self.keys),
            format_with_commas(self.value_bytes as u64),
            100.0 * self.read_share,
        )
    }
}

impl LoadGeneratorCpuUsage {
    fn to_text(self) -> String {
        let Self { processors, busiest_thread, machine_processors, machine_busy } = self;
        let mut text = format!(
            "the load generator used {} of {machine_processors} processors; this machine was \
             {:.0} % busy\n",
            format_three_digits(processors),
            100.0 * machine_busy
        );
        if GENERATOR_BUSY_MAX < busiest_thread {
            text += "its busiest thread was saturated, so the servers may handle more: try --threads\n";
        }
        text
    }
}

pub(crate) fn format_progress_line(point: &TimeSeriesPoint, length: LoadStopCondition) -> String {
    let whole = match length {
        LoadStopCondition::Time(time) => format!(" of {} s", format_three_digits(time.as_secs_f64())),
        LoadStopCondition::Requests(_) => " s".to_owned(),
    };
    let latency = |us: f64| units::format_latency(numbers::round_to_u64(us * 1e3));
    format!(
        "{:.1}{whole}   {} requests/s   p50 {}   p99 {}   {} failed",
        point.at_s,
        format_with_commas(numbers::round_to_u64(point.requests_per_second)),
        latency(point.p50_us),
        latency(point.p99_us),
        format_with_commas(point.failed),
    )
}

fn nanos_to_micros(nanos: u64) -> f64 {
    nanos as f64 / 1e3
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn sample_report() -> LoadReport {
        let point = |at: u32| TimeSeriesPoint {
            at_s: f64::from(at),
            requests_per_second: 20_000.0 + f64::from(at * 37 % 11) * 500.0,
            failed: u64::from(at == 7),
            p50_us: 900.0 + f64::from(at * 13 % 7) * 30.0,
            p99_us: 3_000.0 + f64::from(at * 29 % 13) * 400.0,
            max_us: 9_000.0 + f64::from(at * 7 % 5) * 9_000.0,
        };
        let mut latencies = Histogram::new_with_bounds(100, 3_600_000_000_000, 3).expect("bounds");
        (1..100_000_u64).for_each(|n| latencies.record(400_000 + n * n / 200).expect("in bounds"));
        let all = ResponseSummary::new(&latencies, 10.0);
        LoadReport {
            version: "0.0.0",
            load: ReportedLoadParameters {
                protocol: LoadProtocol::Http,
                endpoints: vec!["127.0.0.1:7301".to_owned(), "<b>&:7302".to_owned()],
                route: LoadRoutingMode::Leader,
                connections: 64,
                depth: 1,
                threads: 1,
                rate: Some(20_000.0),
                keys: 100_000,
                zipf: Some(0.99),
                value_bytes: 256,
                read_share: 0.9,
                ttl_ms: None,
                warm_up_s: 1.0,
            },
            seconds: 10.0,
            interrupted: false,
            reads: all.clone(),
            writes: ResponseSummary::new(&Histogram::new(3).expect("bounds"), 10.0),
            all,
            absent: 3,
            failures: vec![LoadFailureSummary {
                what: "503 no-leader".to_owned(),
                count: 12,
                example: "shard s3 has \x1b[31m<none>".to_owned(),
            }],
            generator: LoadGeneratorCpuUsage {
                processors: 0.95,
                busiest_thread: 0.95,
                machine_processors: 2,
                machine_busy: 0.98,
            },
            points: (1..=60).map(point).collect(),
        }
    }

    #[test]
    fn text_report_shows_rates_latencies_failures_and_cpu() {
        let text = sample_report().to_text();
        let words = text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
        for part in [
            "HTTP at 127.0.0.1:7301, <b>&:7302, each key at its leader: 64 clients, fixed \
             rate of 20,000",
            "100,000 keys in a Zipf distribution (0.99), values of 256 bytes, 90 % reads",
            "\nall 10,000 ",
            "99,999 correct responses in 10.0 s, 3 of them without a value; 12 failed",
            "12 503 no-leader: shard s3 has \\x1b[31m<none>",
            "the load generator used 0.95 of 2 processors; this machine was 98 % busy",
            "try --threads",
        ] {
            assert!(words.contains(part), "no {part:?} in\n{text}");
        }
        assert!(!text.contains("\nreads") && !text.contains("\nwrites"), "all are reads:\n{text}");
    }

    #[test]
    fn bench_json_report_has_the_figures_of_the_text_report() {
        let report = serde_json::to_value(sample_report()).expect("JSON");
        assert_eq!(report["load"]["protocol"], "http");
        assert_eq!(report["all"]["quantiles"][2]["quantile"], 0.99);
        assert_eq!(report["failures"][0]["count"], 12);
        assert_eq!(report["points"].as_array().map(Vec::len), Some(60));
    }
}
