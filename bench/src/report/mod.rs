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

use crate::clock;
use crate::load::{Choice, Length, Load, Outcome, Point};
use crate::machine;
use crate::target::{Route, Target};
use crate::units::{self, digits3, grouped, shown};
use crate::wire::Protocol;

pub(crate) mod page;

/// A generator thread busier than this may have been the bottleneck.
const BUSY_MAX: f64 = 0.9;
/// Points of the latency curve per halving of the tail.
const CURVE_STEPS: u32 = 5;
/// The quantiles that are told.
const QUANTILES: [f64; 6] = [0.5, 0.9, 0.99, 0.999, 0.9999, 1.0];

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Report {
    pub(crate) version: &'static str,
    pub(crate) load: Asked,
    /// From the end of the warm-up to the last answer.
    pub(crate) seconds: f64,
    pub(crate) interrupted: bool,
    pub(crate) reads: Latencies,
    pub(crate) writes: Latencies,
    pub(crate) all: Latencies,
    /// Reads that found no key, where that may be. They are among the reads.
    pub(crate) absent: u64,
    pub(crate) failures: Vec<Failed>,
    pub(crate) generator: Generator,
    /// What was seen over time.
    pub(crate) points: Vec<Point>,
}

/// What was asked for.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Asked {
    pub(crate) protocol: Protocol,
    pub(crate) endpoints: Vec<String>,
    pub(crate) route: Route,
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
pub(crate) struct Latencies {
    pub(crate) count: u64,
    pub(crate) per_second: f64,
    pub(crate) mean_us: f64,
    /// Quantiles, each with the latency that so many were below.
    pub(crate) quantiles: Vec<Quantile>,
    /// The same in many small steps, for plots.
    pub(crate) curve: Vec<Quantile>,
}

#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Quantile {
    pub(crate) quantile: f64,
    pub(crate) us: f64,
}

/// Failures of a kind.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Failed {
    pub(crate) what: String,
    pub(crate) count: u64,
    pub(crate) example: String,
}

/// What measuring took of the machine.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Generator {
    /// How many processors this program kept busy.
    pub(crate) processors: f64,
    /// How busy its busiest thread was. Near 1 the servers may have waited for it.
    pub(crate) busiest_thread: f64,
    /// The machine's processor count, and the fraction that was busy with any process.
    pub(crate) machine_processors: usize,
    pub(crate) machine_busy: f64,
}

impl Latencies {
    fn new(latencies: &Histogram<u64>, seconds: f64) -> Self {
        let at = |quantile| Quantile { quantile, us: us(latencies.value_at_quantile(quantile)) };
        let steps = latencies.iter_quantiles(CURVE_STEPS);
        // The maximum has no position on a scale of nines.
        let steps = steps.take_while(|it| it.quantile_iterated_to() < 1.0);
        let step = |it: IterationValue<u64>| Quantile {
            quantile: it.quantile_iterated_to(),
            us: us(it.value_iterated_to()),
        };
        Self {
            count: latencies.len(),
            curve: if latencies.is_empty() { Vec::new() } else { steps.map(step).collect() },
            per_second: latencies.len() as f64 / seconds,
            mean_us: latencies.mean() / 1e3,
            quantiles: QUANTILES.map(at).to_vec(),
        }
    }

    fn row(&self, name: &str) -> String {
        let mut row = format!("{name:<7} {:>12}", grouped(units::whole(self.per_second)));
        for quantile in &self.quantiles {
            let text = units::latency(units::whole(quantile.us * 1e3));
            write!(row, " {text:>9}").expect("a string takes all");
        }
        row + "\n"
    }
}

impl Report {
    pub(crate) fn new(load: &Load, target: &Target, outcome: &Outcome) -> Self {
        let seconds = clock::seconds(outcome.took.max(1));
        let tally = &outcome.tally;
        let failures = tally.failures.iter().map(|(what, failure)| Failed {
            what: what.clone(),
            count: failure.count,
            example: failure.example.clone(),
        });
        Self {
            version: env!("CARGO_PKG_VERSION"),
            load: Asked::new(load, target),
            seconds,
            interrupted: outcome.is_cut,
            reads: Latencies::new(&tally.reads, seconds),
            writes: Latencies::new(&tally.writes, seconds),
            all: Latencies::new(&tally.all(), seconds),
            absent: tally.absent,
            failures: failures.collect(),
            generator: Generator {
                processors: outcome.generator,
                busiest_thread: outcome.busiest,
                machine_processors: machine::processors(),
                machine_busy: outcome.machine,
            },
            points: outcome.points.clone(),
        }
    }

    pub(crate) fn failed(&self) -> u64 {
        self.failures.iter().map(|failure| failure.count).sum()
    }

    pub(crate) fn to_text(&self) -> String {
        let mut text = format!("{}\n\n", self.load.to_text());
        text += &format!("{:<7} {:>12}", "", "requests/s");
        for name in ["p50", "p90", "p99", "p99.9", "p99.99", "slowest"] {
            text += &format!(" {name:>9}");
        }
        text += "\n";
        for (name, latencies) in
            [("reads", &self.reads), ("writes", &self.writes), ("all", &self.all)]
        {
            if latencies.count != 0 && latencies.count != self.all.count || name == "all" {
                text += &latencies.row(name);
            }
        }
        text += &format!("\n{}\n", self.sum());
        for failed in &self.failures {
            let (what, example) = (shown(&failed.what), shown(&failed.example));
            let example = if example.is_empty() { example } else { format!(": {example}") };
            text += &format!("  {:>10}  {what}{example}\n", grouped(failed.count));
        }
        text + &self.generator.to_text()
    }

    /// Returns how many requests there were, and how many of them failed.
    fn sum(&self) -> String {
        let (right, failed) = (grouped(self.all.count), grouped(self.failed()));
        let absent = match self.absent {
            0 => String::new(),
            absent => format!(", {} of them without a value", grouped(absent)),
        };
        let cut = if self.interrupted { "interrupted; until then " } else { "" };
        format!(
            "{cut}{right} correct responses in {} s{absent}; {failed} failed",
            digits3(self.seconds)
        )
    }
}

impl Asked {
    fn new(load: &Load, target: &Target) -> Self {
        let (keys, zipf) = match &load.choice {
            Choice::Uniform(count) => (*count, None),
            Choice::Zipf(count, exponent) => (*count, Some(*exponent)),
            Choice::Once(range) => (range.end - range.start, None),
        };
        Self {
            protocol: load.shape.protocol,
            endpoints: target.endpoints.iter().map(|endpoint| endpoint.name.clone()).collect(),
            route: if target.leaders.is_some() { Route::Leader } else { Route::Any },
            connections: load.connections,
            depth: load.depth,
            threads: load.threads,
            rate: load.rate,
            keys,
            zipf,
            value_bytes: load.shape.value_bytes,
            read_share: load.reads,
            ttl_ms: load.shape.ttl.and_then(|ttl| u64::try_from(ttl.as_millis()).ok()),
            warm_up_s: load.warm_up.as_secs_f64(),
        }
    }

    /// Returns the load in two lines.
    pub(crate) fn to_text(&self) -> String {
        let protocol = match self.protocol {
            Protocol::Http => "HTTP",
            Protocol::Etcd => "etcd's JSON gateway",
            Protocol::Redis => "the Redis protocol",
        };
        let route = if self.route == Route::Leader { ", each key at its leader" } else { "" };
        let pace = match self.rate {
            None => "as fast as possible".to_owned(),
            Some(rate) => {
                format!("fixed rate of {} requests/s", grouped(units::whole(rate)))
            }
        };
        let depth = match self.depth {
            1 => String::new(),
            depth => format!(" with {depth} requests at a time"),
        };
        let zipf =
            self.zipf.map(|zipf| format!(" in a Zipf distribution ({zipf})")).unwrap_or_default();
        format!(
            "{protocol} at {}{route}: {} clients{depth}, {pace}\n{} keys{zipf}, values of {} bytes, {:.0} % \
             reads",
            self.endpoints.join(", "),
            grouped(self.connections as u64),
            grouped(self.keys),
            grouped(self.value_bytes as u64),
            100.0 * self.read_share,
        )
    }
}

impl Generator {
    fn to_text(self) -> String {
        let Self { processors, busiest_thread, machine_processors, machine_busy } = self;
        let mut text = format!(
            "the load generator used {} of {machine_processors} processors; this machine was \
             {:.0} % busy\n",
            digits3(processors),
            100.0 * machine_busy
        );
        if BUSY_MAX < busiest_thread {
            text +=
                "its busiest thread was saturated, so the servers may handle more: try --threads\n";
        }
        text
    }
}

/// Returns the line that is shown while a load runs.
pub(crate) fn live(point: &Point, length: Length) -> String {
    let whole = match length {
        Length::Time(time) => format!(" of {} s", digits3(time.as_secs_f64())),
        Length::Requests(_) => " s".to_owned(),
    };
    let latency = |us: f64| units::latency(units::whole(us * 1e3));
    format!(
        "{:.1}{whole}   {} requests/s   p50 {}   p99 {}   {} failed",
        point.at_s,
        grouped(units::whole(point.requests_per_second)),
        latency(point.p50_us),
        latency(point.p99_us),
        grouped(point.failed),
    )
}

fn us(nanos: u64) -> f64 {
    nanos as f64 / 1e3
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A report with something of everything.
    pub(crate) fn example() -> Report {
        let point = |at: u32| Point {
            at_s: f64::from(at),
            requests_per_second: 20_000.0 + f64::from(at * 37 % 11) * 500.0,
            failed: u64::from(at == 7),
            p50_us: 900.0 + f64::from(at * 13 % 7) * 30.0,
            p99_us: 3_000.0 + f64::from(at * 29 % 13) * 400.0,
            max_us: 9_000.0 + f64::from(at * 7 % 5) * 9_000.0,
        };
        let mut latencies = Histogram::new_with_bounds(100, 3_600_000_000_000, 3).expect("bounds");
        (1..100_000_u64).for_each(|n| latencies.record(400_000 + n * n / 200).expect("in bounds"));
        let all = Latencies::new(&latencies, 10.0);
        Report {
            version: "0.0.0",
            load: Asked {
                protocol: Protocol::Http,
                endpoints: vec!["127.0.0.1:7301".to_owned(), "<b>&:7302".to_owned()],
                route: Route::Leader,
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
            writes: Latencies::new(&Histogram::new(3).expect("bounds"), 10.0),
            all,
            absent: 3,
            failures: vec![Failed {
                what: "503 no-leader".to_owned(),
                count: 12,
                example: "shard s3 has \x1b[31m<none>".to_owned(),
            }],
            generator: Generator {
                processors: 0.95,
                busiest_thread: 0.95,
                machine_processors: 2,
                machine_busy: 0.98,
            },
            points: (1..=60).map(point).collect(),
        }
    }

    #[test]
    fn people_read_rates_latencies_failures_and_the_cost() {
        let text = example().to_text();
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
    fn programs_read_the_same_as_json() {
        let report = serde_json::to_value(example()).expect("JSON");
        assert_eq!(report["load"]["protocol"], "http");
        assert_eq!(report["all"]["quantiles"][2]["quantile"], 0.99);
        assert_eq!(report["failures"][0]["count"], 12);
        assert_eq!(report["points"].as_array().map(Vec::len), Some(60));
    }
}
