//! `steadfast bench grow`: a cluster's resource use and latency as it fills up.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde::Serialize;
use steadfast_client::api::units;
use steadfast_client::api::units::format_three_digits;

use crate::clock;
use crate::compare::request_options;
use crate::error::BenchError;
use crate::load::{KeyDistribution, LoadResult, LoadSpec, LoadStopCondition};
use crate::numbers::{self, format_with_commas};
use crate::servers::{BenchScratchSpace, BenchServerFleet, BenchServerSpec, BenchedSystemKind, start_server_group};
use crate::target::LoadRoutingMode;
use crate::wire::LoadProtocol;

pub(crate) const HELP: &str = "\
Fills a cluster in steps, measuring resource use and performance after each.

Examples:
  steadfast bench grow
  steadfast bench grow --keys 30,000,000 --step 10,000,000 --pipelined
  steadfast bench grow --with steadfast:shards=6 --value-size 256

Starts a temporary cluster, like `steadfast bench compare`. After each step, 64 clients write and
read random keys. Writes then run at a fixed rate of half the measured throughput, to show the
effect of snapshots on latency. Finally, one node is restarted.";

const CONNECTIONS: usize = 64;
/// Maximum keys in the first step, which measures an almost empty cluster.
const FIRST_STEP_KEYS: u64 = 100_000;
const WARM_UP: Duration = Duration::from_millis(500);

/// The flags of `steadfast bench grow`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BenchGrowFlags {
    /// Final number of keys
    #[arg(long, value_name = "COUNT", default_value = "10,000,000", value_parser = crate::keys::parse_key_count)]
    keys: u64,

    /// Keys added per step, after the first 100,000
    #[arg(long, value_name = "COUNT", default_value = "1,000,000", value_parser = crate::keys::parse_key_count)]
    step: u64,

    /// Value size in bytes
    #[arg(long, value_name = "SIZE", default_value = "64", value_parser = numbers::parse_value_size)]
    value_size: usize,

    /// Duration of the measurement after each step
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = units::parse_duration)]
    time: Duration,

    /// Load keys with Redis pipelining, several times faster than HTTP
    #[arg(long)]
    pipelined: bool,

    /// Cluster settings, such as steadfast:shards=6
    #[arg(long, value_name = "SERVERS", default_value = "steadfast")]
    with: BenchServerSpec,

    /// Parent of the temporary directory; must be on a disk
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
}

/// How a cluster grew.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct DatasetGrowthReport {
    pub(crate) version: &'static str,
    pub(crate) value_bytes: usize,
    pub(crate) steps: Vec<DatasetGrowthStep>,
    /// From the start of a node that has everything until it was ready.
    pub(crate) restart_s: f64,
}

/// What was seen after a step.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct DatasetGrowthStep {
    pub(crate) keys: u64,
    /// Keys a second, while the step's new keys were written for the first time.
    pub(crate) filled_per_second: f64,
    /// What a node wrote to its device for each of the step's new keys.
    pub(crate) written_per_key: f64,
    /// The memory of a node, and how much more that is than at the beginning, for each key.
    pub(crate) memory_bytes: f64,
    pub(crate) memory_per_key: f64,
    pub(crate) writes_per_second: f64,
    pub(crate) reads_per_second: f64,
    /// Write latencies at half of the maximum throughput.
    pub(crate) half_p50_us: f64,
    pub(crate) half_p99_us: f64,
    pub(crate) failed: u64,
}

impl BenchGrowFlags {
    /// Fills a cluster, reporting progress through the callback.
    pub(crate) fn run(&self, stop: &AtomicBool, mut say: impl FnMut(&str)) -> Result<DatasetGrowthReport, BenchError> {
        if self.with.kind != BenchedSystemKind::Steadfast {
            let what = "this benchmark supports only steadfast";
            return Err(BenchError::usage(what, "use `steadfast bench compare` for other servers"));
        }
        let site = BenchScratchSpace::new(&self.dir, stop)?;
        say(&format!("starting {}", self.with.name));
        let mut fleet = start_server_group(&self.with, &site)?;
        let empty = fleet.resource_usage()?.memory_bytes as f64;
        let (mut steps, mut keys) = (Vec::new(), 0);
        while keys < self.keys {
            let next = if keys == 0 { FIRST_STEP_KEYS } else { (keys / self.step + 1) * self.step };
            let next = next.min(self.keys);
            let step = self.fill_and_measure(&fleet, &site, keys..next, empty)?;
            say(&format!(
                "{} keys, {} writes/s",
                format_with_commas(next),
                format_with_commas(numbers::round_to_u64(step.writes_per_second))
            ));
            steps.push(step);
            keys = next;
        }
        say("restarting a node");
        let restart_s = clock::to_seconds(fleet.measure_server_restart_time(&site)?);
        Ok(DatasetGrowthReport { version: env!("CARGO_PKG_VERSION"), value_bytes: self.value_size, steps, restart_s })
    }

    fn fill_and_measure(
        &self,
        fleet: &BenchServerFleet,
        site: &BenchScratchSpace<'_>,
        new: std::ops::Range<u64>,
        empty: f64,
    ) -> Result<DatasetGrowthStep, BenchError> {
        let options = request_options(self.value_size);
        let (target, options) = fleet.target_for(&[LoadProtocol::Http], LoadRoutingMode::Leader, &options)?;
        let writes = LoadSpec {
            options,
            connections: CONNECTIONS,
            pipeline_depth: 1,
            threads: 1,
            distribution: KeyDistribution::Uniform(new.end),
            read_ratio: 0.0,
            rate: None,
            arrives_at_random: false,
            warm_up: WARM_UP,
            limit: LoadStopCondition::Time(self.time),
            allow_misses: false,
            locks: None,
        };
        let before = fleet.resource_usage()?;
        let (count, keys) = ((new.end - new.start) as f64, new.end);
        let protocol = if self.pipelined { LoadProtocol::Redis } else { LoadProtocol::Http };
        let (filled_at, options) = fleet.target_for(&[protocol], LoadRoutingMode::Leader, &writes.options)?;
        let filled = LoadSpec { options, ..writes.clone() }.prefill(new, &filled_at, site.stop)?;
        site.check_interrupted()?;
        let used = fleet.resource_usage()?.since(&before);
        let run = |load: &LoadSpec| -> Result<LoadResult, BenchError> {
            let outcome = load.run(&target, site.stop, |_| {})?;
            site.check_interrupted()?;
            Ok(outcome)
        };
        let written = run(&writes)?;
        let read = run(&LoadSpec { read_ratio: 1.0, ..writes.clone() })?;
        let half = run(&LoadSpec { rate: Some((written.throughput() / 2.0).max(1.0)), ..writes.clone() })?;
        let us = |quantile| half.tally.writes.value_at_quantile(quantile) as f64 / 1e3;
        let (nodes, memory) = (fleet.server_count() as f64, used.memory_bytes as f64);
        Ok(DatasetGrowthStep {
            keys,
            filled_per_second: filled.throughput(),
            written_per_key: used.disk_written_bytes as f64 / nodes / count,
            memory_bytes: memory / nodes,
            memory_per_key: (memory - empty).max(0.0) / nodes / keys as f64,
            writes_per_second: written.throughput(),
            reads_per_second: read.throughput(),
            half_p50_us: us(0.5),
            half_p99_us: us(0.99),
            failed: [&written, &read, &half].map(|it| it.tally.failure_count()).iter().sum(),
        })
    }
}

impl DatasetGrowthReport {
    pub(crate) fn failed_count(&self) -> u64 {
        self.steps.iter().map(|step| step.failed).sum()
    }

    pub(crate) fn to_text(&self) -> String {
        let latency = |us: f64| units::format_latency(numbers::round_to_u64(us * 1e3));
        let rate = |rate: f64| format_with_commas(numbers::round_to_u64(rate));
        let mut text = format!(
            "values of {} bytes; disk and memory per node; write latency at half the peak \
             rate\n\n{:>11} {:>9} {:>13} {:>10} {:>9} {:>9} {:>9} {:>9} {:>9}\n",
            self.value_bytes,
            "keys",
            "filled/s",
            "disk/new key",
            "memory",
            "per key",
            "writes/s",
            "reads/s",
            "p50",
            "p99"
        );
        for step in &self.steps {
            text += &format!(
                "{:>11} {:>9} {:>13} {:>10} {:>9} {:>9} {:>9} {:>9} {:>9}\n",
                format_with_commas(step.keys),
                rate(step.filled_per_second),
                units::format_measured_size(step.written_per_key),
                units::format_measured_size(step.memory_bytes),
                units::format_measured_size(step.memory_per_key),
                rate(step.writes_per_second),
                rate(step.reads_per_second),
                latency(step.half_p50_us),
                latency(step.half_p99_us),
            );
        }
        let failed = format_with_commas(self.failed_count());
        text + &format!(
            "\nafter a clean shutdown, a node was ready {} s after its start; {failed} \
             requests failed\n",
            format_three_digits(self.restart_s)
        )
    }
}
