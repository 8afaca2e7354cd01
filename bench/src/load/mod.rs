//! Runs a load against servers and measures their responses.
//!
//! ```text
//!   mod       one load: its threads, and their results per tick
//!   worker    a thread that drives many clients
//!   client    one client: its connections and its batch of requests
//!   pace      when requests are due; polling
//! ```

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use mio::Token;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use crate::clock::{self, MILLISECOND, Nanos, SECOND};
use crate::error::BenchError;
use crate::keys::{InOrder, Keys, Zipf};
use crate::machine::{self, Machine};
use crate::tally::Tally;
use crate::target::Target;
use crate::units::{self, grouped};
use crate::wire::{Protocol, Shape, Wire};

mod client;
mod pace;
mod worker;

use client::Client;
use pace::Pace;
use worker::{Plan, Worker};

const ROUTES_INTERVAL: Nanos = SECOND;
/// About so many points are in the plots of a load with a known length.
const POINTS: u64 = 120;
/// How many requests are sent together to fill servers, in the protocol that is made for that.
const FILL_DEPTH: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Load {
    pub(crate) shape: Shape,
    pub(crate) connections: usize,
    /// How many requests each sends together.
    pub(crate) depth: usize,
    pub(crate) threads: usize,
    pub(crate) choice: Choice,
    /// Which part of the requests are reads.
    pub(crate) reads: f64,
    /// Open-loop requests per second. `None`: closed loop.
    pub(crate) rate: Option<f64>,
    pub(crate) warm_up: Duration,
    pub(crate) length: Length,
    /// Whether it is right that keys are missing.
    pub(crate) may_miss: bool,
}

/// Which keys are asked for.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Choice {
    /// So many, each as often as any other.
    Uniform(u64),
    /// So many, by Zipf's law with this exponent.
    Zipf(u64, f64),
    /// Each of these once.
    Once(Range<u64>),
}

/// When a load ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Length {
    Time(Duration),
    Requests(u64),
}

#[derive(Clone, Debug)]
pub(crate) struct Outcome {
    pub(crate) tally: Tally,
    /// From the end of the warm-up to the last answer.
    pub(crate) took: Nanos,
    pub(crate) points: Vec<Point>,
    /// How many processors this program kept busy, and its busiest thread.
    pub(crate) generator: f64,
    pub(crate) busiest: f64,
    /// The fraction of the machine that was busy, with any process.
    pub(crate) machine: f64,
    pub(crate) is_cut: bool,
}

/// What was seen from one tick to another.
#[derive(Clone, Copy, Debug, PartialEq, serde::Serialize)]
pub(crate) struct Point {
    /// Seconds from the end of the warm-up to the end of this time.
    pub(crate) at_s: f64,
    pub(crate) requests_per_second: f64,
    pub(crate) failed: u64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) max_us: f64,
}

impl Outcome {
    /// Returns correct responses a second.
    pub(crate) fn rate(&self) -> f64 {
        self.tally.right() as f64 / clock::seconds(self.took.max(1))
    }
}

impl Point {
    fn new(tally: &Tally, from: Nanos, to: Nanos) -> Self {
        let all = tally.all();
        let us = |quantile| all.value_at_quantile(quantile) as f64 / 1e3;
        Self {
            at_s: clock::seconds(to),
            requests_per_second: tally.right() as f64 / clock::seconds(to - from),
            failed: tally.wrong(),
            p50_us: us(0.5),
            p99_us: us(0.99),
            max_us: us(1.0),
        }
    }
}

impl Load {
    /// Writes each key of `range` once, with as many clients. All are there afterwards, unless `stop` ended it.
    pub(crate) fn fill(
        &self,
        range: Range<u64>,
        target: &Target,
        stop: &AtomicBool,
    ) -> Result<Outcome, BenchError> {
        let count = range.end - range.start;
        let is_redis = self.shape.protocol == Protocol::Redis;
        let once = Self {
            depth: if is_redis { self.depth.max(FILL_DEPTH) } else { self.depth },
            choice: Choice::Once(range),
            reads: 0.0,
            rate: None,
            warm_up: Duration::ZERO,
            length: Length::Requests(u64::MAX),
            ..self.clone()
        };
        let filled = once.run(target, stop, |_| {})?;
        if filled.is_cut || filled.tally.right() == count {
            return Ok(filled);
        }
        let mut what = format!(
            "only {} of {} keys could be written at {}",
            grouped(filled.tally.right()),
            grouped(count),
            target.endpoints.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(", ")
        );
        for (kind, failure) in &filled.tally.failures {
            let (kind, example) = (units::shown(kind), units::shown(&failure.example));
            what += &format!("\n    {} x {kind}: {example}", grouped(failure.count));
        }
        Err(BenchError::unavailable(what, "check that the servers are healthy, then try again"))
    }

    /// Puts the load on `target` until its end, or until `stop`. `watch` is told of each point.
    pub(crate) fn run(
        &self,
        target: &Target,
        stop: &AtomicBool,
        mut watch: impl FnMut(&Point),
    ) -> Result<Outcome, BenchError> {
        let wires = target.endpoints.iter().map(|endpoint| Wire::new(&self.shape, &endpoint.name));
        let wires: Vec<_> = wires.collect();
        let gathered = Mutex::new(Tally::new());
        let plan = Plan {
            target,
            wires: &wires,
            depth: self.depth,
            reads: self.reads,
            may_miss: self.may_miss,
            timeout: clock::nanos(self.shape.timeout),
            gathered: &gathered,
            tick: self.tick(),
            stop,
        };
        let pace = self.pace(clock::now());
        let workers = (0..self.threads).map(|thread| self.worker(plan, &pace, thread));
        let workers = workers.collect::<io::Result<Vec<_>>>().map_err(|error| {
            let what = format!("{} clients cannot connect: {error}", self.connections);
            BenchError::unexpected(what, "try fewer --connections, or allow more files: ulimit -n")
        })?;
        let (machine, cpu) = (Machine::now(), clock::process_cpu());
        let mut gathering = Collector::new(&gathered, pace.measured, plan.tick);
        let ended = thread::scope(|scope| {
            let (end, ends) = mpsc::channel();
            for worker in workers {
                let end = end.clone();
                // The receiver is this function, which outlives the thread.
                scope.spawn(move || drop(end.send(worker.run())));
            }
            drop(end);
            let mut ended = Vec::new();
            loop {
                let rest = Duration::from_nanos(gathering.next.saturating_sub(clock::now()));
                match ends.recv_timeout(rest) {
                    Ok(cpu) => ended.push(cpu),
                    Err(RecvTimeoutError::Disconnected) => return ended,
                    Err(RecvTimeoutError::Timeout) => {
                        gathering.sample(target, &self.shape, &mut watch);
                    }
                }
            }
        });
        let wall = clock::seconds(clock::now() - pace.begins).max(1e-9);
        let (tally, points) = gathering.end();
        let ended = ended.into_iter().collect::<io::Result<Vec<_>>>().map_err(|error| {
            BenchError::unexpected(
                format!("a thread cannot poll its connections: {error}"),
                "try again",
            )
        })?;
        Ok(Outcome {
            took: tally.last.saturating_sub(pace.measured),
            tally,
            points,
            generator: clock::seconds(clock::process_cpu() - cpu) / wall,
            busiest: clock::seconds(ended.into_iter().max().unwrap_or_default()) / wall,
            machine: machine::busy_since(machine),
            is_cut: stop.load(Ordering::Relaxed),
        })
    }

    /// Returns the sampling interval, for the plots and the live status line.
    fn tick(&self) -> Nanos {
        let Length::Time(time) = self.length else { return SECOND / 2 };
        let tick = clock::nanos(time) / POINTS / (100 * MILLISECOND) * (100 * MILLISECOND);
        tick.clamp(100 * MILLISECOND, 60 * SECOND)
    }

    /// Returns when requests are due: for one thread of several, its own part of them.
    fn pace(&self, begins: Nanos) -> Pace {
        let measured = begins + clock::nanos(self.warm_up);
        let (ends, left) = match self.length {
            Length::Time(time) => (measured + clock::nanos(time), u64::MAX),
            Length::Requests(count) => (u64::MAX, count),
        };
        let interval = self.rate.map(|rate| SECOND as f64 / rate);
        Pace { begins, measured, ends, interval, left, taken: 0 }
    }

    /// Makes thread number `thread`, with its part of the clients and of the requests.
    fn worker<'a>(&self, plan: Plan<'a>, pace: &Pace, thread: usize) -> io::Result<Worker<'a>> {
        let servers = &plan.target.endpoints;
        let (first, threads) = (thread as u64, self.threads as u64);
        let links = if plan.target.leaders.is_some() { servers.len() } else { 1 };
        let mut clients = Vec::new();
        for number in (thread..self.connections).step_by(self.threads) {
            let mut client = Client::default();
            for link in 0..links {
                let server = (number + link) % servers.len();
                let token = Token(clients.len() * links + link);
                client.add_link(server, servers[server].clone(), token);
            }
            clients.push(client);
        }
        let part = Pace {
            // Threads take turns in an open loop.
            begins: pace.begins + pace.interval.map_or(0, |it| units::whole(it * thread as f64)),
            interval: pace.interval.map(|interval| interval * self.threads as f64),
            left: pace.left / threads + u64::from(first < pace.left % threads),
            ..pace.clone()
        };
        let keys = match &self.choice {
            Choice::Uniform(count) => Keys::Uniform(*count),
            Choice::Zipf(count, exponent) => Keys::Zipf(Zipf::new(*count, *exponent)),
            Choice::Once(range) => {
                Keys::InOrder(InOrder::new(range.clone(), thread, self.threads, servers.len()))
            }
        };
        // The same keys in each run, so that all servers have the same work.
        let random = SmallRng::seed_from_u64(first);
        Worker::new(plan, part, (keys, random), (clients, links))
    }
}

/// Collects the threads' counts at each tick.
#[derive(Debug)]
struct Collector<'a> {
    gathered: &'a Mutex<Tally>,
    measured: Nanos,
    tick: Nanos,
    /// When to look next: half a tick after the threads have handed over.
    next: Nanos,
    /// Up to when points are made, from the end of the warm-up.
    seen: Nanos,
    routes_asked: Nanos,
    sum: Tally,
    points: Vec<Point>,
}

impl<'a> Collector<'a> {
    fn new(gathered: &'a Mutex<Tally>, measured: Nanos, tick: Nanos) -> Self {
        Self {
            gathered,
            measured,
            tick,
            next: measured + tick + tick / 2,
            seen: 0,
            routes_asked: clock::now(),
            sum: Tally::new(),
            points: Vec::new(),
        }
    }

    /// Adds a point for the last interval, and refreshes the routing.
    fn sample(&mut self, target: &Target, shape: &Shape, watch: &mut impl FnMut(&Point)) {
        let now = clock::now();
        let whole_ticks = (now - self.measured - self.tick / 2) / self.tick * self.tick;
        let point = self.take(whole_ticks);
        watch(&point);
        self.next = self.measured + whole_ticks + self.tick + self.tick / 2;
        if self.routes_asked + ROUTES_INTERVAL <= now {
            target.refresh(shape);
            self.routes_asked = now;
        }
    }

    fn take(&mut self, until: Nanos) -> Point {
        let mut gathered = self.gathered.lock().unwrap_or_else(PoisonError::into_inner);
        let point = Point::new(&gathered, self.seen, until);
        self.sum.add(&gathered);
        gathered.clear();
        self.points.push(point);
        self.seen = until;
        point
    }

    /// Adds what came since the last look.
    fn end(mut self) -> (Tally, Vec<Point>) {
        let last = self.gathered.lock().unwrap_or_else(PoisonError::into_inner).last;
        let until = last.saturating_sub(self.measured);
        // What is left of a tick may be too short for a rate that means something.
        let is_point = self.seen + self.tick / 2 <= until;
        self.take(until.max(self.seen + 1));
        if !is_point {
            self.points.pop();
        }
        (self.sum, self.points)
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
    use crate::target::{Endpoint, Route};
    use crate::wire::redis::{Reply, reply};

    type Store = Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>;

    /// A misbehaviour of the mock server.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    enum Quirk {
        None,
        /// The request with this number is answered a second later, and all others behind it.
        Stalls(u64),
        /// This request ends its connection.
        HangsUp(u64),
        /// Values have another first letter.
        Forges,
    }

    /// A little server that speaks the Redis protocol. It ends with the test's process.
    fn serve(quirk: Quirk) -> (Target, Store) {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("it has one");
        let store = Store::default();
        let (shared, served) = (Arc::clone(&store), Arc::new(Mutex::new(0)));
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (store, served) = (Arc::clone(&shared), Arc::clone(&served));
                thread::spawn(move || drop(round_trip(stream, &store, &served, quirk)));
            }
        });
        let endpoint = Endpoint { name: address.to_string(), address, tls: None };
        (Target::routed(vec![endpoint], Route::Any, &shape()).expect("no questions"), store)
    }

    fn round_trip(
        mut stream: TcpStream,
        store: &Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
        served: &Mutex<u64>,
        quirk: Quirk,
    ) -> io::Result<()> {
        let (mut received, mut buffer) = (Vec::new(), [0; 4096]);
        loop {
            let length = stream.read(&mut buffer)?;
            if length == 0 {
                return Ok(());
            }
            received.extend_from_slice(&buffer[..length]);
            let mut answers = Vec::new();
            while let Some((Reply::List(words), length)) =
                reply(&received, 0).expect("good requests")
            {
                let word = |at: usize| match words.get(at) {
                    Some(Reply::Bulk(Some(word))) => word.to_vec(),
                    _ => Vec::new(),
                };
                let (name, key, value) = (word(0), word(1), word(2));
                received.drain(..length);
                let mut served = served.lock().expect("a count");
                *served += 1;
                if quirk == Quirk::HangsUp(*served) {
                    return Ok(());
                }
                if quirk == Quirk::Stalls(*served) {
                    // Nobody sends anything here: it takes a second.
                    let (_sender, nothing) = mpsc::channel::<()>();
                    let second = Duration::from_secs(1);
                    assert_eq!(nothing.recv_timeout(second), Err(RecvTimeoutError::Timeout));
                }
                let mut store = store.lock().expect("a store");
                match &name[..] {
                    b"SET" => {
                        store.insert(key, value);
                        answers.extend_from_slice(b"+OK\r\n");
                    }
                    b"GET" => match store.get(&key) {
                        None => answers.extend_from_slice(b"$-1\r\n"),
                        Some(value) => {
                            let first = if quirk == Quirk::Forges { b'x' } else { value[0] };
                            write!(answers, "${}\r\n", value.len())?;
                            answers.push(first);
                            answers.extend_from_slice(&value[1..]);
                            answers.extend_from_slice(b"\r\n");
                        }
                    },
                    _ => answers.extend_from_slice(b":1\r\n"),
                }
            }
            stream.write_all(&answers)?;
        }
    }

    fn shape() -> Shape {
        Shape {
            command: None,
            protocol: Protocol::Redis,
            value_bytes: 100,
            ttl: None,
            token: None,
            replicas: 0,
            timeout: Duration::from_secs(30),
        }
    }

    fn load() -> Load {
        Load {
            shape: shape(),
            connections: 4,
            depth: 3,
            threads: 2,
            choice: Choice::Uniform(500),
            reads: 0.5,
            rate: None,
            warm_up: Duration::ZERO,
            length: Length::Requests(2_000),
            may_miss: false,
        }
    }

    #[track_caller]
    fn run(load: &Load, target: &Target) -> Outcome {
        load.run(target, &AtomicBool::new(false), |_| {}).expect("it runs")
    }

    #[track_caller]
    fn fill(target: &Target) -> Outcome {
        load().fill(0..500, target, &AtomicBool::new(false)).expect("all are written")
    }

    #[test]
    fn a_load_fills_asks_and_counts_every_request() {
        let (target, store) = serve(Quirk::None);
        let filled = fill(&target);
        assert_eq!((filled.tally.writes.len(), filled.tally.wrong()), (500, 0));
        assert_eq!(store.lock().expect("a store").len(), 500);
        let shape = Shape { replicas: 1, ..shape() };
        for load in
            [load(), Load { shape, ..load() }, Load { choice: Choice::Zipf(500, 0.99), ..load() }]
        {
            let outcome = run(&load, &target);
            assert_eq!((outcome.tally.right(), outcome.tally.wrong()), (2_000, 0));
            assert!((850..=1_150).contains(&outcome.tally.reads.len()), "half of them are reads");
            assert!(0.0 < outcome.rate() && 0.0 < outcome.generator && !outcome.is_cut);
        }
    }

    #[test]
    fn missing_keys_and_other_values_are_failures() {
        let (target, _) = serve(Quirk::None);
        let reads = Load { reads: 1.0, length: Length::Requests(100), ..load() };
        let missing = run(&reads, &target).tally;
        assert_eq!((missing.right(), missing.failures["no such key"].count), (0, 100));
        let allowed = run(&Load { may_miss: true, ..reads.clone() }, &target).tally;
        assert_eq!((allowed.right(), allowed.absent, allowed.wrong()), (100, 100, 0));
        let (target, _) = serve(Quirk::Forges);
        fill(&target);
        let forged = run(&reads, &target).tally;
        assert_eq!((forged.right(), forged.wrong()), (0, 100));
        assert_eq!(
            forged.failures.keys().collect::<Vec<_>>(),
            ["a value that differs from the one written"]
        );
    }

    #[test]
    fn a_connection_that_ends_fails_its_requests_alone() {
        let (target, _) = serve(Quirk::HangsUp(50));
        let outcome = run(&Load { reads: 0.0, ..load() }, &target);
        let lost = outcome.tally.wrong();
        assert!((1..=3).contains(&lost), "a batch has three: {:?}", outcome.tally.failures);
        assert_eq!(outcome.tally.right() + lost, 2_000);
    }

    #[test]
    fn an_open_loop_shows_a_second_in_which_nothing_moved() {
        let (target, _) = serve(Quirk::Stalls(40));
        let outcome = run(
            &Load {
                reads: 0.0,
                depth: 1,
                threads: 1,
                rate: Some(200.0),
                length: Length::Time(Duration::from_millis(1_200)),
                ..load()
            },
            &target,
        );
        // Only four clients wait, but every request due in that second counts with its full delay.
        let late = outcome.tally.writes.count_between(300 * MILLISECOND, u64::MAX / 2);
        assert_eq!((outcome.tally.right(), outcome.tally.wrong()), (240, 0));
        assert!(130 < late, "{late} were late");
        assert!(900 * MILLISECOND < outcome.tally.writes.value_at_quantile(0.999));
    }

    #[test]
    fn requests_that_never_could_be_sent_are_failures() {
        let (target, _) = serve(Quirk::Stalls(1));
        let shape = Shape { timeout: Duration::from_millis(200), ..shape() };
        let length = Length::Time(Duration::from_millis(100));
        let load = Load { shape, reads: 0.0, depth: 1, rate: Some(1_000.0), length, ..load() };
        let tally = run(&load, &target).tally;
        assert_eq!(tally.right() + tally.wrong(), 100, "{:?}", tally.failures);
        assert!(tally.failures.contains_key("no response within 200 ms"), "{:?}", tally.failures);
        assert!(tally.failures.contains_key("never sent"), "{:?}", tally.failures);
    }

    #[test]
    fn points_follow_each_other_and_hold_all_answers() {
        let (target, _) = serve(Quirk::None);
        let time = Duration::from_millis(500);
        let warm_up = Duration::from_millis(50);
        let load = Load { reads: 0.0, length: Length::Time(time), warm_up, ..load() };
        let mut seen = Vec::new();
        let outcome = load.run(&target, &AtomicBool::new(false), |point| seen.push(*point));
        let outcome = outcome.expect("it runs");
        assert!(outcome.points.starts_with(&seen) && !outcome.points.is_empty());
        assert!(
            outcome.points.is_sorted_by(|one, next| one.at_s < next.at_s),
            "{:?}",
            outcome.points
        );
    }

    #[test]
    fn load_ends_when_interrupted() {
        let (target, _) = serve(Quirk::None);
        let endless = Load { length: Length::Requests(u64::MAX), reads: 0.0, ..load() };
        let stop = AtomicBool::new(false);
        let outcome = endless.run(&target, &stop, |_| stop.store(true, Ordering::Relaxed));
        assert!(outcome.expect("it runs").is_cut);
    }
}
