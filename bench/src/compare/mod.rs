//! `steadfast bench compare`: servers side by side on one machine, with the same work.
//!
//! All servers stay running and are measured in turns, so background noise affects them equally.
//! Each ratio compares two consecutive measurements; the report gives the median and range over all
//! rounds.

use std::fmt::Write;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Serialize;
use steadfast_client::api::units;
use steadfast_client::api::units::format_three_digits;

use self::case::{BenchProtocolFamily, BenchmarkCase};
use self::memory::KeyMemoryRow;
use crate::error::BenchError;
use crate::load::{KeyDistribution, LoadResult, LoadSpec, LoadStopCondition};
use crate::machine::ProcessUsage;
use crate::numbers::{self, format_with_commas, sanitize_for_terminal};
use crate::servers::{
    BenchScratchSpace, BenchServerFleet, BenchServerSpec, BenchedSystemKind, DiskSyncProbePercentiles, ZoneDelays,
    start_server_group,
};
use crate::target::LoadRoutingMode;
use crate::wire::{LoadProtocol, LoadRequestOptions};

pub(crate) mod case;
mod memory;

pub(crate) const HELP: &str = "\
Benchmarks steadfast against other servers on this machine, with the same workloads.

Examples:
  steadfast bench compare --with etcd
  steadfast bench compare --with valkey --only redis-set,redis-get --rounds 3 --time 2s
  steadfast bench compare --with steadfast:shards=1 --with steadfast:shards=48
  steadfast bench compare --with steadfast --with steadfast:binary=/old/steadfast
  steadfast bench compare --with valkey --only redis-set,redis-get --round-trip 2ms --sync-time 2ms

Servers run on free loopback ports in a temporary directory, and stop afterwards. A three-node
steadfast cluster always runs first, with default settings, and its clients know only the first node.
Name it to change that: shards (a fixed number), nodes (1, or 3 to 9), binary, tls (true), eviction
(a policy), one_address (false: clients ask each key's leader), or any settings file key of
`steadfast start`, such as steadfast:shards=3,threads=2.

  etcd       three members, over gRPC
  valkey     for writes, a primary and two replicas with appendfsync always, and WAIT 1 after each
             pipeline; for reads, a single server without persistence
  redis      the same with redis-server
  memcached  a single server; steadfast's memcached port is also compared with its Redis port
  bare       a minimal HTTP server over a map (examples/bare.rs), to show the cost of HTTP alone

--round-trip and --sync-time imitate three zones and cloud disks, for all servers alike. Requests or
pipelines then arrive at random, and the column `floors` divides their latency by its floor: one round
trip for a read, and one round trip and one sync for a write. Lone clients and locks still loop.

The servers and the load generator share the same CPUs, so compare ratios, not absolute rates.
CPU/req sums all servers. On a machine each, the limit would be the busiest one.";

pub(crate) fn long_help() -> String {
    format!("Loads:\n{}", format_case_list())
}

const WARM_UP: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const PREFILL_CLIENTS: usize = 64;
/// Enough for requests to meet each other, and few enough to leave the cores idle.
const ZONES_RATE: f64 = 700.0;

/// The flags of `steadfast bench compare`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct BenchCompareFlags {
    /// Server to compare with: etcd, valkey, redis, memcached, bare, or steadfast with settings; repeatable
    #[arg(long = "with", value_name = "SERVERS")]
    with: Vec<BenchServerSpec>,

    /// Comma-separated workloads to measure [default: all that apply]
    #[arg(long, value_name = "LOAD", value_delimiter = ',')]
    only: Vec<String>,

    /// Number of rounds per workload
    #[arg(long, value_name = "COUNT", default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rounds: u32,

    /// Duration of each round
    #[arg(long, value_name = "DURATION", default_value = "4s", value_parser = units::parse_duration)]
    time: Duration,

    /// Number of keys
    #[arg(long, value_name = "COUNT", default_value = "10,000", value_parser = crate::keys::parse_key_count)]
    keys: u64,

    /// Value size in bytes
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = numbers::parse_value_size)]
    value_size: usize,

    #[command(flatten)]
    delays: ZoneDelays,

    /// Requests or pipelines per second, which arrive at random [default: 700 with a delay; else clients loop]
    #[arg(long, value_name = "COUNT", value_parser = numbers::parse_rate)]
    rate: Option<f64>,

    /// Also measure bytes per key, by writing twice this many strings and hashes; use a million or more
    #[arg(long, value_name = "COUNT", value_parser = crate::keys::parse_key_count)]
    memory: Option<u64>,

    /// Parent of the temporary directory; must be on a disk
    #[arg(long, value_name = "DIR", default_value = "/var/tmp")]
    dir: PathBuf,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct ComparisonReport {
    pub(crate) version: &'static str,
    pub(crate) interrupted: bool,
    pub(crate) disk: DiskSyncProbePercentiles,
    /// The median round trip between servers, if round trips or syncs are delayed.
    pub(crate) round_trip_us: Option<f64>,
    /// The requests or pipelines per second that arrive at random. `None`: clients loop.
    pub(crate) rate: Option<f64>,
    pub(crate) keys: u64,
    pub(crate) value_bytes: usize,
    pub(crate) seconds_each: f64,
    /// A row for each load and each of the servers that took part, the first servers first.
    pub(crate) rows: Vec<ComparisonRow>,
    pub(crate) memory: Vec<KeyMemoryRow>,
}

/// The measurements of one system's servers under one load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct ComparisonRow {
    pub(crate) load: &'static str,
    pub(crate) servers: String,
    /// The least latency that the delays leave to a linearizable, durable store, if there are delays.
    pub(crate) floor_us: Option<f64>,
    #[serde(skip)]
    fleet: usize,
    /// Whether the row does the work of a memcached load through the Redis port.
    #[serde(skip)]
    is_over_redis: bool,
    /// Whether the servers are steadfast's, so that the row is compared with the later rows of its load.
    #[serde(skip)]
    is_steadfast: bool,
    pub(crate) rounds: Vec<BenchRoundMeasurement>,
}

/// One measurement.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct BenchRoundMeasurement {
    pub(crate) requests_per_second: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    /// Correct responses, including the warm-up, which the resource figures also cover.
    pub(crate) answers: u64,
    /// The processor time of all servers together.
    pub(crate) cpu_s: f64,
    /// The processor time of the server that used most.
    pub(crate) busiest_cpu_s: f64,
    pub(crate) written_bytes: u64,
    /// How often the servers synced their logs, if they say so.
    pub(crate) syncs: Option<f64>,
    /// How many processors the load generator kept busy, and how busy the machine was.
    pub(crate) generator: f64,
    pub(crate) machine_busy: f64,
    pub(crate) failures: Vec<(String, u64)>,
}

/// The running servers and their measurements.
#[derive(Debug)]
struct BenchComparisonSession<'a> {
    flags: BenchCompareFlags,
    cases: Vec<BenchmarkCase>,
    rows: Vec<ComparisonRow>,
    // The servers end before their directory goes.
    fleets: Vec<BenchServerFleet>,
    site: BenchScratchSpace<'a>,
}

impl BenchCompareFlags {
    /// Runs the comparison, reporting progress through the callback.
    pub(crate) fn run(self, stop: &AtomicBool, mut say: impl FnMut(&str)) -> Result<ComparisonReport, BenchError> {
        let (specs, cases) = self.select_servers_and_cases()?;
        for idle in self.with.iter().filter(|named| !specs.iter().any(|spec| spec.name.starts_with(&named.name))) {
            say(&format!("skipping {}: none of these loads applies to it", idle.name));
        }
        let mut site = BenchScratchSpace::new(&self.dir, stop)?;
        site.delays = self.delays;
        let disk = site.measure_disk_sync()?;
        let round_trip_us = self.delays.is_set().then(|| self.delays.measure_round_trip_us()).transpose();
        let round_trip_us = round_trip_us.map_err(|error| {
            BenchError::unexpected(format!("a round trip cannot be measured: {error}"), "try again")
        })?;
        let (rows, fleets) = (Vec::new(), Vec::new());
        let mut contest = BenchComparisonSession { flags: self, cases, rows, fleets, site };
        contest.start_and_prefill(&specs, &mut say)?;
        let cases = contest.cases.clone();
        for round in 0..contest.flags.rounds {
            cases.iter().try_for_each(|case| contest.run_case_on_each_system(round, case, &mut say))?;
        }
        let memory = contest.measure_memory(&mut say)?;
        contest.fleets.iter_mut().for_each(BenchServerFleet::stop_nodes);
        contest.rows.retain(|row| !row.rounds.is_empty());
        for row in &mut contest.rows {
            let case = cases.iter().find(|case| case.name == row.load);
            row.floor_us = case.zip(round_trip_us).and_then(|(case, trip_us)| case.floor_us(trip_us, disk.sync_p50_us));
        }
        if contest.rows.is_empty() {
            contest.site.check_interrupted()?;
        }
        Ok(ComparisonReport {
            version: env!("CARGO_PKG_VERSION"),
            interrupted: stop.load(Ordering::Relaxed),
            disk,
            round_trip_us,
            rate: contest.flags.arrival_rate(),
            keys: contest.flags.keys,
            value_bytes: contest.flags.value_size,
            seconds_each: contest.flags.time.as_secs_f64(),
            rows: std::mem::take(&mut contest.rows),
            memory,
        })
    }

    /// Returns the servers to start, ours first, and the cases to measure.
    fn select_servers_and_cases(&self) -> Result<(Vec<BenchServerSpec>, Vec<BenchmarkCase>), BenchError> {
        let mut specs: Vec<BenchServerSpec> =
            self.with.iter().cloned().flat_map(BenchServerSpec::with_standalone_redis_variant).collect();
        if specs.iter().all(|spec| spec.kind != BenchedSystemKind::Steadfast) {
            specs.insert(0, "steadfast".parse().expect("a good name"));
        }
        specs.sort_by_key(|spec| spec.kind != BenchedSystemKind::Steadfast);
        let kinds: Vec<_> = specs.iter().map(|spec| spec.kind).collect();
        let cases = case::select_cases(&self.only, &kinds);
        let cases = cases.map_err(|error| BenchError::usage(error, format!("one of\n{}", format_case_list())))?;
        specs.retain(|spec| cases.iter().any(|case| case.supports_server(spec.kind)));
        // Naming the same servers twice shows the measurement noise.
        let names: Vec<_> = specs.iter().map(|spec| spec.name.clone()).collect();
        for (at, spec) in specs.iter_mut().enumerate() {
            spec.has_memcached_port = cases.iter().any(|case| case.family == BenchProtocolFamily::Memcached);
            let same = names[..at].iter().filter(|name| **name == spec.name).count();
            if 0 < same {
                spec.name += &format!(" #{}", same + 1);
            }
        }
        Ok((specs, cases))
    }

    fn arrival_rate(&self) -> Option<f64> {
        self.rate.or(self.delays.is_set().then_some(ZONES_RATE))
    }

    fn load_for_case(&self, case: &BenchmarkCase) -> LoadSpec {
        let rate = self.arrival_rate().filter(|_| 1 < case.connections && case.locks.is_none());
        LoadSpec {
            options: request_options(self.value_size),
            connections: case.connections,
            pipeline_depth: case.pipeline_depth,
            threads: 1,
            distribution: case
                .zipf
                .map_or(KeyDistribution::Uniform(self.keys), |it| KeyDistribution::Zipf(self.keys, it)),
            read_ratio: case.read_ratio,
            rate: rate.map(|rate| rate * case.pipeline_depth as f64),
            arrives_at_random: rate.is_some(),
            warm_up: WARM_UP,
            limit: LoadStopCondition::Time(self.time),
            allow_misses: false,
            locks: case.locks,
        }
    }
}

impl BenchComparisonSession<'_> {
    /// Starts all servers, writes all keys once, and makes a row for each load of each.
    fn start_and_prefill(&mut self, specs: &[BenchServerSpec], say: &mut impl FnMut(&str)) -> Result<(), BenchError> {
        for spec in specs {
            say(&format!("starting {}", spec.name));
            self.fleets.push(start_server_group(spec, &self.site)?);
        }
        for fleet in &self.fleets {
            say(&format!("filling {}", fleet.name));
            let case = self.cases.iter().find(|case| case.supports_server(fleet.kind));
            let case = case.expect("who takes no part was not started");
            let options = request_options(self.flags.value_size);
            let (target, options) = fleet.target_for(case.protocols(), case.route, &options)?;
            let load = LoadSpec { options, connections: PREFILL_CLIENTS, ..self.flags.load_for_case(case) };
            load.prefill(0..self.flags.keys, &target, self.site.stop)?;
            self.site.check_interrupted()?;
        }
        for case in &self.cases {
            let players = (0..self.fleets.len()).filter(|it| case.supports_server(self.fleets[*it].kind));
            let rows = players.map(|fleet| ComparisonRow {
                load: case.name,
                servers: self.fleets[fleet].name.clone(),
                floor_us: None,
                fleet,
                is_over_redis: false,
                is_steadfast: self.fleets[fleet].kind == BenchedSystemKind::Steadfast,
                rounds: Vec::new(),
            });
            let rows: Vec<_> = rows.collect();
            let ours = rows.iter().filter(|row| row.is_steadfast && case.family == BenchProtocolFamily::Memcached);
            let over_redis = ours.map(|row| ComparisonRow {
                servers: format!("{} over Redis", row.servers),
                is_over_redis: true,
                is_steadfast: false,
                ..row.clone()
            });
            self.rows.extend(rows.iter().cloned().chain(over_redis));
        }
        Ok(())
    }

    /// Measures one case on each server that supports it, unless interrupted.
    fn run_case_on_each_system(
        &mut self,
        round: u32,
        case: &BenchmarkCase,
        say: &mut impl FnMut(&str),
    ) -> Result<(), BenchError> {
        let rows = (0..self.rows.len()).filter(|row| self.rows[*row].load == case.name);
        let mut rows: Vec<_> = rows.collect();
        // The first may find the disk still busy from the previous case, so the order rotates.
        let first = round as usize % rows.len();
        rows.rotate_left(first);
        for row in rows {
            if self.site.stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            let family = if self.rows[row].is_over_redis { BenchProtocolFamily::Redis } else { case.family };
            let measured = self.measure(&BenchmarkCase { family, ..*case }, self.rows[row].fleet)?;
            if self.site.stop.load(Ordering::Relaxed) {
                return Ok(());
            }
            let (of, name) = (self.flags.rounds, &self.rows[row].servers);
            let rate = format_with_commas(numbers::round_to_u64(measured.requests_per_second));
            say(&format!("round {} of {of}: {} {name} {rate}/s", round + 1, case.name));
            self.rows[row].rounds.push(measured);
        }
        Ok(())
    }

    /// Measures bytes per key on each server that has a Redis port, if that is asked for.
    fn measure_memory(&self, say: &mut impl FnMut(&str)) -> Result<Vec<KeyMemoryRow>, BenchError> {
        let Some(count) = self.flags.memory else { return Ok(Vec::new()) };
        let kinds = [BenchedSystemKind::Steadfast, BenchedSystemKind::RedisStandalone];
        let load = LoadSpec { connections: PREFILL_CLIENTS, ..self.flags.load_for_case(&self.cases[0]) };
        let mut rows = Vec::new();
        for fleet in self.fleets.iter().filter(|fleet| kinds.contains(&fleet.kind)) {
            say(&format!("measuring the memory of {}", fleet.name));
            let row = KeyMemoryRow::measure(fleet, &load, (self.flags.keys, count), self.site.stop)?;
            if self.site.stop.load(Ordering::Relaxed) {
                break;
            }
            rows.push(row);
        }
        Ok(rows)
    }

    fn measure(&self, case: &BenchmarkCase, fleet: usize) -> Result<BenchRoundMeasurement, BenchError> {
        let whole = self.rows.iter().find(|row| Some(row.load) == case.half_rate_of && row.fleet == fleet);
        let whole = whole.and_then(|row| row.rounds.last()).map(|it| it.requests_per_second);
        let fleet = &self.fleets[fleet];
        let options = LoadRequestOptions {
            command: case.command,
            has_idempotency_keys: case.has_idempotency_keys,
            ..request_options(self.flags.value_size)
        };
        let (target, options) = if case.has_one_key {
            fleet.first_address(case.protocols(), &options)?
        } else {
            fleet.target_for(case.protocols(), case.route, &options)?
        };
        let usual = self.flags.load_for_case(case);
        let load = LoadSpec { options, rate: whole.map(|it| it / 2.0).or(usual.rate), ..usual };
        if case.route == LoadRoutingMode::Leader && !case.has_one_key && case.locks.is_none() {
            let brief = LoadSpec { limit: LoadStopCondition::Time(WARM_UP), ..load.clone() };
            fleet.draw_leaders(|| brief.run(&target, self.site.stop, |_| {}).map(drop))?;
        }
        let (usage, syncs) = (fleet.resource_usage()?, fleet.log_sync_count());
        let outcome = load.run(&target, self.site.stop, |_| {})?;
        let (used, synced) = (fleet.resource_usage()?.since(&usage), fleet.log_sync_count());
        Ok(BenchRoundMeasurement::new(&outcome, &used, synced.zip(syncs).map(|(after, before)| after - before)))
    }
}

/// Returns the options of a comparison's requests. Their protocol is replaced later by that of the servers.
pub(crate) fn request_options(value_bytes: usize) -> LoadRequestOptions {
    let (ttl, token, replicas) = (None, None, 0);
    LoadRequestOptions {
        protocol: LoadProtocol::Http,
        value_bytes,
        ttl,
        command: None,
        has_idempotency_keys: false,
        token,
        replicas,
        timeout: REQUEST_TIMEOUT,
    }
}

impl BenchRoundMeasurement {
    fn new(outcome: &LoadResult, used: &ProcessUsage, syncs: Option<f64>) -> Self {
        let all = outcome.tally.combined_latencies();
        let us = |quantile| all.value_at_quantile(quantile) as f64 / 1e3;
        let failures = outcome.tally.failures.iter();
        Self {
            requests_per_second: outcome.throughput(),
            p50_us: us(0.5),
            p99_us: us(0.99),
            answers: outcome.tally.success_count() + outcome.tally.warm_up_count,
            cpu_s: used.cpu_s.iter().sum(),
            busiest_cpu_s: used.cpu_s.iter().copied().fold(0.0, f64::max),
            written_bytes: used.disk_written_bytes,
            syncs,
            generator: outcome.generator_cpus,
            machine_busy: outcome.machine_busy,
            failures: failures.map(|(kind, failure)| (kind.clone(), failure.count)).collect(),
        }
    }
}

impl ComparisonRow {
    fn median(&self, value: impl Fn(&BenchRoundMeasurement) -> f64) -> f64 {
        median(self.rounds.iter().map(value).collect())
    }

    /// Sums `value` over all rounds and divides by the number of responses.
    fn mean_per_response(&self, value: impl Fn(&BenchRoundMeasurement) -> f64) -> f64 {
        let responses: u64 = self.rounds.iter().map(|round| round.answers).sum();
        self.rounds.iter().map(value).sum::<f64>() / responses.max(1) as f64
    }

    fn to_text(&self, width: usize) -> String {
        let latency = |us: f64| units::format_latency(numbers::round_to_u64(us * 1e3));
        let syncs: Option<f64> = self.rounds.iter().map(|round| round.syncs).sum();
        let syncs = syncs.map(|_| format_three_digits(self.mean_per_response(|it| it.syncs.unwrap_or_default())));
        format!(
            "{:<14} {:<width$} {:>10} {:>9} {:>9} {:>9} {:>9} {:>9} {:>7} {:>6.0} %{}\n",
            self.load,
            self.servers,
            format_with_commas(numbers::round_to_u64(self.median(|it| it.requests_per_second))),
            latency(self.median(|it| it.p50_us)),
            latency(self.median(|it| it.p99_us)),
            format!("{} us", format_three_digits(1e6 * self.mean_per_response(|it| it.cpu_s))),
            format!("{} us", format_three_digits(1e6 * self.mean_per_response(|it| it.busiest_cpu_s))),
            units::format_measured_size(self.mean_per_response(|it| it.written_bytes as f64)),
            syncs.unwrap_or_else(|| "-".to_owned()),
            100.0 * self.median(|it| it.generator),
            self.floor_us.map(|us| format!(" {:>7.2}", self.median(|it| it.p50_us) / us)).unwrap_or_default(),
        )
    }

    /// Returns the per-round ratio to `other`: the median, and the range for rates.
    fn format_ratios_row(&self, other: &Self, width: usize) -> String {
        let quotients = |value: fn(&BenchRoundMeasurement) -> f64| -> Vec<f64> {
            let pairs = self.rounds.iter().zip(&other.rounds);
            pairs.map(|(own, theirs)| value(own) / value(theirs).max(1e-9)).collect()
        };
        let rates = quotients(|it| it.requests_per_second);
        let (least, most) = (rates.iter().copied().fold(f64::MAX, f64::min), rates.iter().copied().fold(0.0, f64::max));
        let cpu = |value: fn(&BenchRoundMeasurement) -> f64| {
            format_three_digits(self.mean_per_response(value) / other.mean_per_response(value).max(1e-9))
        };
        format!(
            "{:<14} {:<width$} {:>10} {:>9} {:>9} {:>9} {:>9}   rates from {} to {}\n",
            "",
            format!("  {} times", self.servers),
            format_three_digits(median(rates)),
            format_three_digits(median(quotients(|it| it.p50_us))),
            format_three_digits(median(quotients(|it| it.p99_us))),
            cpu(|it| it.cpu_s),
            cpu(|it| it.busiest_cpu_s),
            format_three_digits(least),
            format_three_digits(most),
        )
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        count if count % 2 == 1 => values[count / 2],
        count => f64::midpoint(values[count / 2 - 1], values[count / 2]),
    }
}

impl ComparisonReport {
    pub(crate) fn failed_count(&self) -> u64 {
        let rounds = self.rows.iter().flat_map(|row| &row.rounds);
        rounds.flat_map(|round| &round.failures).map(|(_, count)| count).sum()
    }

    pub(crate) fn to_text(&self) -> String {
        let rounds = self.rows.iter().map(|row| row.rounds.len()).max().unwrap_or_default();
        let latency = |us: f64| units::format_latency(numbers::round_to_u64(us * 1e3));
        let mut text = format!(
            "medians of {rounds} rounds of {} s; {} keys, values of {} bytes\n\
             the disk syncs 4 KiB in {} (p50), {} (p99)\n",
            format_three_digits(self.seconds_each),
            format_with_commas(self.keys),
            format_with_commas(self.value_bytes as u64),
            latency(self.disk.sync_p50_us),
            latency(self.disk.sync_p99_us),
        );
        text.extend(self.round_trip_us.map(|us| format!("a round trip between servers takes {} (p50)\n", latency(us))));
        let rate = self.rate.map(|rate| format_with_commas(numbers::round_to_u64(rate)));
        text.extend(rate.map(|rate| format!("{rate} requests or pipelines a second arrive at random\n")));
        let floors = if self.round_trip_us.is_some() { "  floors" } else { "" };
        let names = self.rows.iter().map(|row| row.servers.chars().count());
        let width = names.max().unwrap_or_default() + "   times".len();
        text += &format!(
            "\n{:<14} {:<width$} {:>10} {:>9} {:>9} {:>9} {:>9} {:>9} {:>7} {:>8}{floors}\n",
            "load", "servers", "requests/s", "p50", "p99", "CPU/req", "busiest", "disk/req", "syncs", "load gen"
        );
        for (at, row) in self.rows.iter().enumerate() {
            text += &row.to_text(width);
            for ours in self.rows[..at].iter().filter(|it| it.is_steadfast && it.load == row.load) {
                text += &ours.format_ratios_row(row, width);
            }
        }
        text += &memory::format_table(&self.memory, width);
        let mut failures = String::new();
        for row in &self.rows {
            for (what, count) in row.rounds.iter().flat_map(|round| &round.failures) {
                let (load, servers, what) = (row.load, &row.servers, sanitize_for_terminal(what));
                writeln!(failures, "  {load} {servers}: {} x {what}", format_with_commas(*count))
                    .expect("a string takes all");
            }
        }
        if !failures.is_empty() {
            text += &format!("\nfailed requests (excluded from the results):\n{failures}");
        }
        text
    }
}

fn format_case_list() -> String {
    let line = |case: &BenchmarkCase| format!("  {:<14} {}", case.name, case.description);
    case::CASES.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_round(requests_per_second: f64, p50_us: f64, cpu_s: f64) -> BenchRoundMeasurement {
        BenchRoundMeasurement {
            requests_per_second,
            p50_us,
            p99_us: 10.0 * p50_us,
            answers: numbers::round_to_u64(requests_per_second),
            cpu_s,
            busiest_cpu_s: 0.5,
            written_bytes: 2048 * numbers::round_to_u64(requests_per_second),
            syncs: Some(requests_per_second / 20.0),
            generator: 0.25,
            machine_busy: 1.0,
            failures: Vec::new(),
        }
    }

    fn sample_comparison() -> ComparisonReport {
        let row = |servers: &str, rounds| ComparisonRow {
            load: "http-put",
            servers: servers.to_owned(),
            floor_us: None,
            fleet: 0,
            is_over_redis: false,
            is_steadfast: servers == "steadfast",
            rounds,
        };
        let ours = vec![
            sample_round(8_000.0, 1_000.0, 0.8),
            sample_round(16_000.0, 500.0, 1.6),
            sample_round(9_000.0, 900.0, 0.9),
        ];
        let mut theirs = vec![
            sample_round(2_000.0, 4_000.0, 0.8),
            sample_round(2_000.0, 4_000.0, 0.8),
            sample_round(3_000.0, 3_000.0, 1.2),
        ];
        theirs[2].syncs = None;
        theirs[0].failures.push(("503 \x07".to_owned(), 2));
        ComparisonReport {
            version: "0.0.0",
            interrupted: false,
            disk: DiskSyncProbePercentiles { sync_p50_us: 84.0, sync_p99_us: 300.0 },
            round_trip_us: None,
            rate: None,
            keys: 10_000,
            value_bytes: 256,
            seconds_each: 4.0,
            rows: vec![row("steadfast", ours), row("etcd", theirs)],
            memory: Vec::new(),
        }
    }

    #[test]
    fn bench_compare_report_shows_medians_and_per_round_ratios() {
        let text = sample_comparison().to_text();
        let lines: Vec<_> = text.lines().map(|it| it.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        for line in [
            "medians of 3 rounds of 4.00 s; 10,000 keys, values of 256 bytes",
            "the disk syncs 4 KiB in 84 us (p50), 300 us (p99)",
            "http-put steadfast 9,000 900 us 9.00 ms 100 us 45.5 us 2.00 KiB 0.05 25 %",
            "http-put etcd 2,000 4.00 ms 40.0 ms 400 us 214 us 2.00 KiB - 25 %",
            // 4, 8 and 3 times the rate; 0.25, 0.125 and 0.3 times the latency.
            "steadfast times 4.00 0.25 0.25 0.25 0.21 rates from 3.00 to 8.00",
            "http-put etcd: 2 x 503 \\x07",
        ] {
            assert!(lines.iter().any(|it| it == line), "no {line:?} in\n{text}");
        }
        assert_eq!(sample_comparison().failed_count(), 2);
    }

    #[test]
    fn bench_compare_report_divides_latency_by_its_floor() {
        let mut report = ComparisonReport { round_trip_us: Some(366.0), rate: Some(700.0), ..sample_comparison() };
        report.rows[0].floor_us = case::CASES[0].floor_us(366.0, report.disk.sync_p50_us);
        let text = report.to_text();
        assert!(text.contains("takes 366 us (p50)\n700 requests or pipelines a second"), "{text}");
        assert!(text.contains("load gen  floors\n") && text.contains("25 %    2.00\n"), "{text}");
    }

    #[test]
    fn median_is_the_middle_value() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0, 2.0, 3.0]), 2.5);
        assert_eq!(median(Vec::new()), 0.0);
    }
}
