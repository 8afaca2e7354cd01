//! Runs a load against servers and measures their responses.
//!
//! ```text
//!   mod       one load: its threads, and their results per tick
//!   worker    a thread that drives many clients
//!   client    one client: its connections and its batch of requests
//!   grpc      the same as `worker`, for clients that share connections
//!   locks     the same, for clients that acquire locks
//!   pace      when requests are due; polling
//! ```

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{io, thread};

use mio::Token;
use parking_lot::Mutex;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::clock::{self, MILLISECOND, Nanos, SECOND};
use crate::error::BenchError;
use crate::keys::{KeyGenerator, SequentialKeys, ZipfSampler};
use crate::machine::{self, MachineBusyIdleCpuTimes};
use crate::numbers::{self, format_with_commas};
use crate::tally::LoadTally;
use crate::target::LoadTarget;
use crate::wire::etcd_grpc::EtcdGrpcCodec;
use crate::wire::{LoadProtocol, LoadRequestCodec, LoadRequestOptions};

mod client;
mod grpc;
mod locks;
mod pace;
mod worker;

use client::LoadClient;
use grpc::GrpcLoadWorker;
pub(crate) use locks::LockContention;
use locks::LockLoadWorker;
use pace::{LoadPacingSchedule, RandomArrivals};
use worker::{LoadWorker, LoadWorkerConfig};

const ROUTE_REFRESH_INTERVAL: Nanos = SECOND;
/// Approximate number of points in the plots of a load of known length.
const PLOT_POINTS: u64 = 120;
/// Pipeline depth for prefilling over the Redis protocol.
const FILL_DEPTH: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct LoadSpec {
    pub(crate) options: LoadRequestOptions,
    pub(crate) connections: usize,
    pub(crate) pipeline_depth: usize,
    pub(crate) threads: usize,
    pub(crate) distribution: KeyDistribution,
    pub(crate) read_ratio: f64,
    /// Open-loop requests per second. `None`: closed loop.
    pub(crate) rate: Option<f64>,
    /// Whether the pipelines of an open loop arrive at random. Such a load has one thread.
    pub(crate) arrives_at_random: bool,
    pub(crate) warm_up: Duration,
    pub(crate) limit: LoadStopCondition,
    pub(crate) allow_misses: bool,
    /// If set, clients acquire and release locks instead, in one thread and for a set time.
    pub(crate) locks: Option<LockContention>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum KeyDistribution {
    /// The number of keys.
    Uniform(u64),
    /// The number of keys, and the exponent.
    Zipf(u64, f64),
    /// Each key of the range once.
    Once(Range<u64>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoadStopCondition {
    Time(Duration),
    Requests(u64),
}

#[derive(Clone, Debug)]
pub(crate) struct LoadResult {
    pub(crate) tally: LoadTally,
    /// From the end of the warm-up to the last response.
    pub(crate) elapsed: Nanos,
    pub(crate) points: Vec<TimeSeriesPoint>,
    /// How many processors this program kept busy, and its busiest thread.
    pub(crate) generator_cpus: f64,
    pub(crate) busiest_thread: f64,
    /// The fraction of the machine that was busy, with any process.
    pub(crate) machine_busy: f64,
    pub(crate) is_interrupted: bool,
}

/// What was seen from one tick to another.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
pub(crate) struct TimeSeriesPoint {
    /// Seconds from the end of the warm-up to the end of the point's interval.
    pub(crate) at_s: f64,
    pub(crate) requests_per_second: f64,
    pub(crate) failed: u64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) max_us: f64,
}

impl LoadResult {
    /// Correct responses per second.
    pub(crate) fn throughput(&self) -> f64 {
        self.tally.success_count() as f64 / clock::to_seconds(self.elapsed.max(1))
    }
}

impl TimeSeriesPoint {
    fn new(tally: &LoadTally, from: Nanos, to: Nanos) -> Self {
        let all = tally.combined_latencies();
        let us = |quantile| all.value_at_quantile(quantile) as f64 / 1e3;
        Self {
            at_s: clock::to_seconds(to),
            requests_per_second: tally.success_count() as f64 / clock::to_seconds(to - from),
            failed: tally.failure_count(),
            p50_us: us(0.5),
            p99_us: us(0.99),
            max_us: us(1.0),
        }
    }
}

impl LoadSpec {
    /// Writes each key of `range` once, with this load's clients. All keys exist afterwards, unless `stop` was set.
    pub(crate) fn prefill(
        &self,
        range: Range<u64>,
        target: &LoadTarget,
        stop: &AtomicBool,
    ) -> Result<LoadResult, BenchError> {
        let count = range.end - range.start;
        let pipelines = matches!(self.options.protocol, LoadProtocol::Redis | LoadProtocol::Memcached);
        let once = Self {
            pipeline_depth: if pipelines { self.pipeline_depth.max(FILL_DEPTH) } else { self.pipeline_depth },
            distribution: KeyDistribution::Once(range),
            read_ratio: 0.0,
            rate: None,
            locks: None,
            warm_up: Duration::ZERO,
            limit: LoadStopCondition::Requests(u64::MAX),
            ..self.clone()
        };
        let filled = once.run(target, stop, |_| {})?;
        if filled.is_interrupted || filled.tally.success_count() == count {
            return Ok(filled);
        }
        let mut what = format!(
            "only {} of {} keys could be written at {}",
            format_with_commas(filled.tally.success_count()),
            format_with_commas(count),
            target.endpoints.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")
        );
        for (kind, failure) in &filled.tally.failures {
            let (kind, example) =
                (numbers::sanitize_for_terminal(kind), numbers::sanitize_for_terminal(&failure.example));
            what += &format!("\n    {} x {kind}: {example}", format_with_commas(failure.count));
        }
        Err(BenchError::unavailable(what, "check that the servers are healthy, then try again"))
    }

    /// Runs the load on `target` until it ends or `stop` is set. `watch` receives each sample.
    pub(crate) fn run(
        &self,
        target: &LoadTarget,
        stop: &AtomicBool,
        mut watch: impl FnMut(&TimeSeriesPoint),
    ) -> Result<LoadResult, BenchError> {
        let wires = target.endpoints.iter().map(|endpoint| LoadRequestCodec::new(&self.options, &endpoint.name));
        let wires: Vec<_> = wires.collect();
        let gathered = Mutex::new(LoadTally::new());
        let plan = LoadWorkerConfig {
            target,
            codecs: &wires,
            pipeline_depth: self.pipeline_depth,
            read_ratio: self.read_ratio,
            allow_misses: self.allow_misses,
            timeout: clock::to_nanos(self.options.timeout),
            shared_tally: &gathered,
            tick: self.sample_interval(),
            stop,
        };
        let pace = self.request_schedule(clock::now());
        let workers = (0..self.threads).map(|thread| self.build_worker(plan, &pace, thread));
        let workers = workers.collect::<io::Result<Vec<_>>>().map_err(|error| {
            let what = format!("{} clients cannot connect: {error}", self.connections);
            BenchError::unexpected(what, "try fewer --connections, or allow more files: ulimit -n")
        })?;
        let (machine, cpu) = (MachineBusyIdleCpuTimes::now(), clock::process_cpu_time());
        let mut gathering = LoadTimeSeriesSampler::new(&gathered, pace.measure_from, plan.tick);
        let ended = thread::scope(|scope| {
            let (end, ends) = mpsc::channel();
            for worker in workers {
                let end = end.clone();
                // The receiver is this function, which outlives the thread.
                scope.spawn(move || drop(end.send(worker())));
            }
            drop(end);
            let mut ended = Vec::new();
            loop {
                let rest = Duration::from_nanos(gathering.next_sample.saturating_sub(clock::now()));
                match ends.recv_timeout(rest) {
                    Ok(cpu) => ended.push(cpu),
                    Err(RecvTimeoutError::Disconnected) => return ended,
                    Err(RecvTimeoutError::Timeout) => {
                        gathering.sample_and_refresh_leaders(target, &self.options, &mut watch);
                    }
                }
            }
        });
        let wall = clock::to_seconds(clock::now() - pace.start).max(1e-9);
        let (tally, points) = gathering.finish();
        let ended = ended.into_iter().collect::<io::Result<Vec<_>>>().map_err(|error| {
            BenchError::unexpected(format!("a thread cannot poll its connections: {error}"), "try again")
        })?;
        Ok(LoadResult {
            elapsed: tally.last_response.saturating_sub(pace.measure_from),
            tally,
            points,
            generator_cpus: clock::to_seconds(clock::process_cpu_time() - cpu) / wall,
            busiest_thread: clock::to_seconds(ended.into_iter().max().unwrap_or_default()) / wall,
            machine_busy: machine::busy_fraction_since(machine),
            is_interrupted: stop.load(Ordering::Relaxed),
        })
    }

    fn sample_interval(&self) -> Nanos {
        let LoadStopCondition::Time(time) = self.limit else { return SECOND / 2 };
        let tick = clock::to_nanos(time) / PLOT_POINTS / (100 * MILLISECOND) * (100 * MILLISECOND);
        tick.clamp(100 * MILLISECOND, 60 * SECOND)
    }

    /// Returns one thread's share of the request schedule.
    fn request_schedule(&self, start: Nanos) -> LoadPacingSchedule {
        let measure_from = start + clock::to_nanos(self.warm_up);
        let (end, remaining) = match self.limit {
            LoadStopCondition::Time(time) => (measure_from + clock::to_nanos(time), u64::MAX),
            LoadStopCondition::Requests(count) => (u64::MAX, count),
        };
        let interval = self.rate.map(|rate| SECOND as f64 / rate);
        let random = interval.filter(|_| self.arrives_at_random).map(|_| RandomArrivals::new(self.pipeline_depth));
        LoadPacingSchedule { start, measure_from, end, interval, random, remaining, taken: 0 }
    }

    /// Builds the worker of thread number `thread`, with its share of clients and requests. It returns its CPU time.
    fn build_worker<'a>(
        &self,
        plan: LoadWorkerConfig<'a>,
        pace: &LoadPacingSchedule,
        thread: usize,
    ) -> io::Result<Box<dyn FnOnce() -> io::Result<Nanos> + Send + 'a>> {
        let servers = &plan.target.endpoints;
        let (first, threads) = (thread as u64, self.threads as u64);
        let part = LoadPacingSchedule {
            // Threads take turns in an open loop.
            start: pace.start + pace.interval.map_or(0, |it| numbers::round_to_u64(it * thread as f64)),
            interval: pace.interval.map(|interval| interval * self.threads as f64),
            remaining: pace.remaining / threads + u64::from(first < pace.remaining % threads),
            ..pace.clone()
        };
        if let Some(contention) = self.locks {
            let (clients, is_etcd) = (self.connections, self.options.protocol.is_etcd());
            let worker = LockLoadWorker { config: plan, schedule: part, contention, clients, is_etcd };
            return Ok(Box::new(|| worker.run_and_return_cpu_time()));
        }
        let keys = match &self.distribution {
            KeyDistribution::Uniform(count) => KeyGenerator::Uniform(*count),
            KeyDistribution::Zipf(count, exponent) => KeyGenerator::Zipf(ZipfSampler::new(*count, *exponent)),
            KeyDistribution::Once(range) => {
                KeyGenerator::Sequential(SequentialKeys::new(range.clone(), thread, self.threads, servers.len()))
            }
        };
        // The same keys in each run, so that all servers have the same work.
        let random = SmallRng::seed_from_u64(first);
        let numbers = (thread..self.connections).step_by(self.threads);
        if self.options.protocol == LoadProtocol::EtcdGrpc {
            let worker = GrpcLoadWorker {
                config: plan,
                codec: EtcdGrpcCodec::new(self.options.value_bytes),
                schedule: part.into(),
                keys: (keys, random).into(),
                home_servers: numbers.map(|number| number % servers.len()).collect(),
            };
            return Ok(Box::new(|| worker.run_and_return_cpu_time()));
        }
        let links = if plan.target.leaders.is_some() { servers.len() } else { 1 };
        let mut clients = Vec::new();
        for number in numbers {
            let mut client = LoadClient::default();
            for link in 0..links {
                let server = (number + link) % servers.len();
                let token = Token(clients.len() * links + link);
                client.add_connection(server, servers[server].clone(), token);
            }
            clients.push(client);
        }
        let worker = LoadWorker::new(plan, part, (keys, random), (clients, links))?;
        Ok(Box::new(|| worker.run_and_return_cpu_time()))
    }
}

#[derive(Debug)]
struct LoadTimeSeriesSampler<'a> {
    shared_tally: &'a Mutex<LoadTally>,
    measure_from: Nanos,
    tick: Nanos,
    /// When the next sample is due: half a tick after the threads have published their counts.
    next_sample: Nanos,
    /// The end of the last sample, measured from the end of the warm-up.
    sampled_until: Nanos,
    routes_refreshed: Nanos,
    total: LoadTally,
    points: Vec<TimeSeriesPoint>,
}

impl<'a> LoadTimeSeriesSampler<'a> {
    fn new(shared_tally: &'a Mutex<LoadTally>, measure_from: Nanos, tick: Nanos) -> Self {
        Self {
            shared_tally,
            measure_from,
            tick,
            next_sample: measure_from + tick + tick / 2,
            sampled_until: 0,
            routes_refreshed: clock::now(),
            total: LoadTally::new(),
            points: Vec::new(),
        }
    }

    /// Adds a point for the last interval, and refreshes the routing.
    fn sample_and_refresh_leaders(
        &mut self,
        target: &LoadTarget,
        shape: &LoadRequestOptions,
        watch: &mut impl FnMut(&TimeSeriesPoint),
    ) {
        let now = clock::now();
        let whole_ticks = (now - self.measure_from - self.tick / 2) / self.tick * self.tick;
        let point = self.take_point(whole_ticks);
        watch(&point);
        self.next_sample = self.measure_from + whole_ticks + self.tick + self.tick / 2;
        if self.routes_refreshed + ROUTE_REFRESH_INTERVAL <= now {
            target.refresh_leaders(shape);
            self.routes_refreshed = now;
        }
    }

    fn take_point(&mut self, until: Nanos) -> TimeSeriesPoint {
        let mut gathered = self.shared_tally.lock();
        let point = TimeSeriesPoint::new(&gathered, self.sampled_until, until);
        self.total.merge(&gathered);
        gathered.clear();
        self.points.push(point);
        self.sampled_until = until;
        point
    }

    /// Returns the total tally and the points, including what arrived since the last sample.
    fn finish(mut self) -> (LoadTally, Vec<TimeSeriesPoint>) {
        let last = self.shared_tally.lock().last_response;
        let until = last.saturating_sub(self.measure_from);
        // What is left of a tick may be too short for a rate that means something.
        let is_point = self.sampled_until + self.tick / 2 <= until;
        self.take_point(until.max(self.sampled_until + 1));
        if !is_point {
            self.points.pop();
        }
        (self.total, self.points)
    }
}

#[cfg(test)]
mod tests {
    //! Runs loads against a mock server that can be told to misbehave.

    use std::collections::BTreeMap;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::sync::Arc;
    use std::sync::mpsc::RecvTimeoutError;

    use super::*;
    use crate::target::{LoadRoutingMode, ServerEndpoint};
    use crate::wire::redis::{BorrowedRedisReply, parse_reply};

    type MockRedisStore = Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>;

    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum MockServerFault {
        None,
        /// The request with this number is answered a second later, and all others behind it.
        Stalls(u64),
        /// This request ends its connection.
        HangsUp(u64),
        /// Values have another first letter.
        Forges,
    }

    /// The server ends with the test's process.
    fn spawn_mock_redis(quirk: MockServerFault) -> (LoadTarget, MockRedisStore) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("it has one");
        let store = MockRedisStore::default();
        let (shared, served) = (Arc::clone(&store), Arc::new(Mutex::new(0)));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (store, served) = (Arc::clone(&shared), Arc::clone(&served));
                thread::spawn(move || drop(serve_mock_connection(stream, &store, &served, quirk)));
            }
        });
        let endpoint = ServerEndpoint { name: address.to_string(), address, tls: None };
        (
            LoadTarget::with_routing(vec![endpoint], LoadRoutingMode::Any, &default_options()).expect("no questions"),
            store,
        )
    }

    fn serve_mock_connection(
        mut stream: TcpStream,
        store: &Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
        served: &Mutex<u64>,
        quirk: MockServerFault,
    ) -> io::Result<()> {
        let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
        loop {
            let length = stream.read(&mut buffer)?;
            if length == 0 {
                return Ok(());
            }
            received.extend_from_slice(&buffer[..length]);
            let mut responses = Vec::new();
            while let Some((BorrowedRedisReply::Array(words), length)) =
                parse_reply(&received, 0).expect("good requests")
            {
                let word = |at: usize| match words.get(at) {
                    Some(BorrowedRedisReply::Bulk(Some(word))) => word.to_vec(),
                    _ => Vec::new(),
                };
                let (name, key, value) = (word(0), word(1), word(2));
                received.drain(..length);
                let mut served = served.lock();
                *served += 1;
                if quirk == MockServerFault::HangsUp(*served) {
                    return Ok(());
                }
                if quirk == MockServerFault::Stalls(*served) {
                    // Nobody sends anything here: it takes a second.
                    let (_sender, nothing) = mpsc::channel::<()>();
                    let second = Duration::from_secs(1);
                    assert_eq!(nothing.recv_timeout(second), Err(RecvTimeoutError::Timeout));
                }
                let mut store = store.lock();
                match &name[..] {
                    b"SET" => {
                        store.insert(key, value);
                        responses.extend_from_slice(b"+OK\r\n");
                    }
                    b"GET" => match store.get(&key) {
                        None => responses.extend_from_slice(b"$-1\r\n"),
                        Some(value) => {
                            let first = if quirk == MockServerFault::Forges { b'x' } else { value[0] };
                            write!(responses, "${}\r\n", value.len())?;
                            responses.push(first);
                            responses.extend_from_slice(&value[1..]);
                            responses.extend_from_slice(b"\r\n");
                        }
                    },
                    _ => responses.extend_from_slice(b":1\r\n"),
                }
            }
            stream.write_all(&responses)?;
        }
    }

    fn default_options() -> LoadRequestOptions {
        LoadRequestOptions {
            command: None,
            has_idempotency_keys: false,
            protocol: LoadProtocol::Redis,
            value_bytes: 100,
            ttl: None,
            token: None,
            replicas: 0,
            timeout: Duration::from_secs(30),
        }
    }

    fn default_load() -> LoadSpec {
        LoadSpec {
            options: default_options(),
            connections: 4,
            pipeline_depth: 3,
            threads: 2,
            distribution: KeyDistribution::Uniform(500),
            read_ratio: 0.5,
            rate: None,
            arrives_at_random: false,
            warm_up: Duration::ZERO,
            limit: LoadStopCondition::Requests(2_000),
            allow_misses: false,
            locks: None,
        }
    }

    #[track_caller]
    fn run_load(load: &LoadSpec, target: &LoadTarget) -> LoadResult {
        load.run(target, &AtomicBool::new(false), |_| {}).expect("it runs")
    }

    #[track_caller]
    fn prefill_target(target: &LoadTarget) -> LoadResult {
        default_load().prefill(0..500, target, &AtomicBool::new(false)).expect("all are written")
    }

    #[test]
    fn bench_prefills_keys_and_counts_every_request() {
        let (target, store) = spawn_mock_redis(MockServerFault::None);
        let filled = prefill_target(&target);
        assert_eq!((filled.tally.writes.len(), filled.tally.failure_count()), (500, 0));
        assert_eq!(store.lock().len(), 500);
        let options = LoadRequestOptions { replicas: 1, ..default_options() };
        for load in [
            default_load(),
            LoadSpec { options, ..default_load() },
            LoadSpec { distribution: KeyDistribution::Zipf(500, 0.99), ..default_load() },
        ] {
            let outcome = run_load(&load, &target);
            assert_eq!((outcome.tally.success_count(), outcome.tally.failure_count()), (2_000, 0));
            assert!((850..=1_150).contains(&outcome.tally.reads.len()), "half of them are reads");
            assert!(0.0 < outcome.throughput() && 0.0 < outcome.generator_cpus && !outcome.is_interrupted);
        }
    }

    #[test]
    fn bench_counts_missing_keys_and_wrong_values_as_failures() {
        let (target, _) = spawn_mock_redis(MockServerFault::None);
        let reads = LoadSpec { read_ratio: 1.0, limit: LoadStopCondition::Requests(100), ..default_load() };
        let missing = run_load(&reads, &target).tally;
        assert_eq!((missing.success_count(), missing.failures["no such key"].count), (0, 100));
        let allowed = run_load(&LoadSpec { allow_misses: true, ..reads.clone() }, &target).tally;
        assert_eq!((allowed.success_count(), allowed.misses, allowed.failure_count()), (100, 100, 0));
        let (target, _) = spawn_mock_redis(MockServerFault::Forges);
        prefill_target(&target);
        let forged = run_load(&reads, &target).tally;
        assert_eq!((forged.success_count(), forged.failure_count()), (0, 100));
        assert_eq!(forged.failures.keys().collect::<Vec<_>>(), ["a value that differs from the one written"]);
    }

    #[test]
    fn bench_fails_only_the_requests_of_a_closed_connection() {
        let (target, _) = spawn_mock_redis(MockServerFault::HangsUp(50));
        let outcome = run_load(&LoadSpec { read_ratio: 0.0, ..default_load() }, &target);
        let lost = outcome.tally.failure_count();
        assert!((1..=3).contains(&lost), "a batch has three: {:?}", outcome.tally.failures);
        assert_eq!(outcome.tally.success_count() + lost, 2_000);
    }

    #[test]
    fn open_loop_latency_includes_a_server_stall() {
        let (target, _) = spawn_mock_redis(MockServerFault::Stalls(40));
        let outcome = run_load(
            &LoadSpec {
                read_ratio: 0.0,
                pipeline_depth: 1,
                threads: 1,
                rate: Some(200.0),
                limit: LoadStopCondition::Time(Duration::from_millis(1_200)),
                ..default_load()
            },
            &target,
        );
        // Only four clients wait, but every request due in that second counts with its full delay.
        let late = outcome.tally.writes.count_between(300 * MILLISECOND, u64::MAX / 2);
        assert_eq!((outcome.tally.success_count(), outcome.tally.failure_count()), (240, 0));
        assert!(130 < late, "{late} were late");
        assert!(900 * MILLISECOND < outcome.tally.writes.value_at_quantile(0.999));
    }

    #[test]
    fn bench_counts_unsent_requests_as_failures() {
        let (target, _) = spawn_mock_redis(MockServerFault::Stalls(1));
        let options = LoadRequestOptions { timeout: Duration::from_millis(200), ..default_options() };
        let limit = LoadStopCondition::Time(Duration::from_millis(100));
        let load =
            LoadSpec { options, read_ratio: 0.0, pipeline_depth: 1, rate: Some(1_000.0), limit, ..default_load() };
        let tally = run_load(&load, &target).tally;
        assert_eq!(tally.success_count() + tally.failure_count(), 100, "{:?}", tally.failures);
        assert!(tally.failures.contains_key("no response within 200 ms"), "{:?}", tally.failures);
        assert!(tally.failures.contains_key("never sent"), "{:?}", tally.failures);
    }

    #[test]
    fn bench_time_samples_are_contiguous_and_cover_all_responses() {
        let (target, _) = spawn_mock_redis(MockServerFault::None);
        let time = Duration::from_millis(500);
        let warm_up = Duration::from_millis(50);
        let load = LoadSpec { read_ratio: 0.0, limit: LoadStopCondition::Time(time), warm_up, ..default_load() };
        let mut seen = Vec::new();
        let outcome = load.run(&target, &AtomicBool::new(false), |point| seen.push(*point));
        let outcome = outcome.expect("it runs");
        assert!(outcome.points.starts_with(&seen) && !outcome.points.is_empty());
        assert!(outcome.points.is_sorted_by(|one, next| one.at_s < next.at_s), "{:?}", outcome.points);
    }

    #[test]
    fn bench_load_ends_when_interrupted() {
        let (target, _) = spawn_mock_redis(MockServerFault::None);
        let endless = LoadSpec { limit: LoadStopCondition::Requests(u64::MAX), read_ratio: 0.0, ..default_load() };
        let stop = AtomicBool::new(false);
        let outcome = endless.run(&target, &stop, |_| stop.store(true, Ordering::Relaxed));
        assert!(outcome.expect("it runs").is_interrupted);
    }
}
