//! `steadfast bench grow`: a cluster's resource use and latency as it fills up.

use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use serde::Serialize;

use crate::clock;
use crate::compare::shape;
use crate::error::BenchError;
use crate::load::{Choice, Length, Load, Outcome};
use crate::servers::{Fleet, Kind, Site, Spec, start_fleet};
use crate::target::Route;
use crate::units::{self, digits3, grouped};
use crate::wire::Protocol;

pub(crate) const HELP: &str = "\
Fills a cluster in steps, measuring resource use and performance after each.

Examples:
  steadfast bench grow
  steadfast bench grow --keys 30,000,000 --step 10,000,000 --pipelined
  steadfast bench grow --with steadfast:shards=1 --value-size 256

Starts a temporary cluster, like `steadfast bench compare`. After each step, 64 clients write and
read random keys. Writes then run at a fixed rate of half the measured throughput, to show the
effect of snapshots on latency. Finally, one node is restarted.";

/// Clients of all loads.
const CONNECTIONS: usize = 64;
/// How many keys the first step has, at most: how a cluster answers that is almost empty.
const FIRST_STEP: u64 = 100_000;
const WARM_UP: Duration = Duration::from_millis(500);

/// The flags of `steadfast bench grow`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Flags {
    /// Final number of keys
    #[arg(long, value_name = "COUNT", default_value = "10,000,000", value_parser = crate::keys::parse_count)]
    keys: u64,

    /// Keys added per step
    #[arg(long, value_name = "COUNT", default_value = "1,000,000", value_parser = crate::keys::parse_count)]
    step: u64,

    /// Value size in bytes
    #[arg(long, value_name = "SIZE", default_value = "64", value_parser = units::value_size)]
    value_size: usize,

    /// Duration of the measurement after each step
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = units::time)]
    time: Duration,

    /// Load keys with Redis pipelining, several times faster than HTTP
    #[arg(long)]
    pipelined: bool,

    /// Cluster settings, such as steadfast:shards=1
    #[arg(long, value_name = "SERVERS", default_value = "steadfast")]
    with: Spec,

    /// Parent of the temporary directory; must be on a disk
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
}

/// How a cluster grew.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Growth {
    pub(crate) version: &'static str,
    pub(crate) value_bytes: usize,
    pub(crate) steps: Vec<Step>,
    /// From the start of a node that has everything until it was ready.
    pub(crate) restart_s: f64,
}

/// What was seen after a step.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Step {
    pub(crate) keys: u64,
    /// Keys a second, while they were written for the first time.
    pub(crate) filled_per_second: f64,
    /// What a node wrote to its device for each of these keys.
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

impl Flags {
    /// Fills a cluster. `say` is told what is going on.
    pub(crate) fn run(
        &self,
        stop: &AtomicBool,
        mut say: impl FnMut(&str),
    ) -> Result<Growth, BenchError> {
        if self.with.kind != Kind::Steadfast {
            let what = "this benchmark supports only steadfast";
            return Err(BenchError::usage(what, "use `steadfast bench compare` for other servers"));
        }
        let site = Site::new(&self.dir, stop)?;
        say(&format!("starting {}", self.with.name));
        let mut fleet = start_fleet(&self.with, &site)?;
        let empty = fleet.usage()?.memory as f64;
        let (mut steps, mut keys) = (Vec::new(), 0);
        while keys < self.keys {
            let next = if keys == 0 { FIRST_STEP } else { (keys / self.step + 1) * self.step };
            let next = next.min(self.keys);
            let step = self.step(&fleet, &site, keys..next, empty)?;
            say(&format!(
                "{} keys, {} writes/s",
                grouped(next),
                grouped(units::whole(step.writes_per_second))
            ));
            steps.push(step);
            keys = next;
        }
        say("restarting a node");
        let restart_s = clock::seconds(fleet.restart(&site)?);
        Ok(Growth {
            version: env!("CARGO_PKG_VERSION"),
            value_bytes: self.value_size,
            steps,
            restart_s,
        })
    }

    fn step(
        &self,
        fleet: &Fleet,
        site: &Site<'_>,
        new: std::ops::Range<u64>,
        empty: f64,
    ) -> Result<Step, BenchError> {
        let shape = shape(self.value_size);
        let (target, shape) = fleet.target(&[Protocol::Http], Route::Leader, &shape)?;
        let writes = Load {
            shape,
            connections: CONNECTIONS,
            depth: 1,
            threads: 1,
            choice: Choice::Uniform(new.end),
            reads: 0.0,
            rate: None,
            warm_up: WARM_UP,
            length: Length::Time(self.time),
            may_miss: false,
        };
        let before = fleet.usage()?;
        let (count, keys) = ((new.end - new.start) as f64, new.end);
        let protocol = if self.pipelined { Protocol::Redis } else { Protocol::Http };
        let (filled_at, shape) = fleet.target(&[protocol], Route::Leader, &writes.shape)?;
        let filled = Load { shape, ..writes.clone() }.fill(new, &filled_at, site.stop)?;
        site.check_interrupted()?;
        let used = fleet.usage()?.since(before);
        let run = |load: &Load| -> Result<Outcome, BenchError> {
            let outcome = load.run(&target, site.stop, |_| {})?;
            site.check_interrupted()?;
            Ok(outcome)
        };
        let written = run(&writes)?;
        let read = run(&Load { reads: 1.0, ..writes.clone() })?;
        let half = run(&Load { rate: Some((written.rate() / 2.0).max(1.0)), ..writes.clone() })?;
        let us = |quantile| half.tally.writes.value_at_quantile(quantile) as f64 / 1e3;
        let (nodes, memory) = (fleet.size() as f64, used.memory as f64);
        Ok(Step {
            keys,
            filled_per_second: filled.rate(),
            written_per_key: used.written as f64 / nodes / count,
            memory_bytes: memory / nodes,
            memory_per_key: (memory - empty).max(0.0) / nodes / keys as f64,
            writes_per_second: written.rate(),
            reads_per_second: read.rate(),
            half_p50_us: us(0.5),
            half_p99_us: us(0.99),
            failed: [&written, &read, &half].map(|it| it.tally.wrong()).iter().sum(),
        })
    }
}

impl Growth {
    pub(crate) fn failed(&self) -> u64 {
        self.steps.iter().map(|step| step.failed).sum()
    }

    pub(crate) fn to_text(&self) -> String {
        let latency = |us: f64| units::latency(units::whole(us * 1e3));
        let rate = |rate: f64| grouped(units::whole(rate));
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
                grouped(step.keys),
                rate(step.filled_per_second),
                units::bytes(step.written_per_key),
                units::bytes(step.memory_bytes),
                units::bytes(step.memory_per_key),
                rate(step.writes_per_second),
                rate(step.reads_per_second),
                latency(step.half_p50_us),
                latency(step.half_p99_us),
            );
        }
        let failed = grouped(self.failed());
        text + &format!(
            "\nafter a clean shutdown, a node was ready {} s after its start; {failed} \
             requests failed\n",
            digits3(self.restart_s)
        )
    }
}
