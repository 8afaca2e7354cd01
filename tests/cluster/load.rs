//! Load, and the rules that every answer must keep.
//!
//! Each key has one writer, which writes 1, 2, 3... to it. An answer says whether a write was
//! applied, was not, or may have been; after the last the writer leaves the key and takes a new
//! one, so that at most the last write of a key is in doubt.
//!
//! 1. A linearizable read shows no less than what was acknowledged, or read, before it began.
//! 2. It shows no more than what was attempted before it ended.
//! 3. Nothing that was certainly not applied is ever shown (invariant 7).
//! 4. In the end each key still keeps rule 1.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::eventually;
use crate::harness::ProcessCluster;
use crate::http::{TestHttpClient, TestHttpError, TestHttpResponse};

/// Keys that a writer has at a time.
const KEYS_PER_WRITER: usize = 4;
/// Readers choose among the keys that were made last.
const KEYS_READ: usize = 64;
/// How long a client waits before it retries after a rejection.
const REFUSED_PAUSE: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug)]
pub(crate) struct LoadPlan {
    pub(crate) writers: usize,
    pub(crate) readers: usize,
    pub(crate) value_bytes: usize,
}

impl Default for LoadPlan {
    fn default() -> Self {
        Self { writers: 8, readers: 4, value_bytes: 100 }
    }
}

#[derive(Debug)]
pub(crate) struct BackgroundLoad {
    shared: Arc<LoadSharedState>,
    threads: Vec<JoinHandle<()>>,
}

#[derive(Debug)]
pub(crate) struct LoadOutcome {
    pub(crate) acknowledged: usize,
    pub(crate) reads: u64,
    /// How often each node failed to answer well, and how.
    pub(crate) failures: BTreeMap<(usize, String), u64>,
}

#[derive(Debug)]
struct LoadSharedState {
    nodes: Vec<SocketAddr>,
    plan: LoadPlan,
    stop: AtomicBool,
    keys: Mutex<Vec<Arc<TrackedKey>>>,
    /// When each acknowledged write began and ended.
    acknowledged: Mutex<Vec<(Instant, Instant)>>,
    reads: AtomicU64,
    failures: Mutex<BTreeMap<(usize, String), u64>>,
    broken: Mutex<Vec<String>>,
}

/// A key and what is known of it.
#[derive(Debug)]
struct TrackedKey {
    name: String,
    /// No read that begins now may show less.
    floor: AtomicU64,
    attempted: AtomicU64,
    refused: Mutex<BTreeSet<u64>>,
    seen: Mutex<BTreeSet<u64>>,
}

enum LoadWriteOutcome {
    Applied,
    NotApplied,
    Unknown,
}

impl BackgroundLoad {
    /// Starts clients of all nodes.
    pub(crate) fn start(cluster: &ProcessCluster, seed: u64, plan: LoadPlan) -> Self {
        Self::start_at_addresses(cluster.nodes.iter().map(|node| node.http).collect(), seed, plan)
    }

    /// Starts clients of these nodes.
    pub(crate) fn start_at_addresses(nodes: Vec<SocketAddr>, seed: u64, plan: LoadPlan) -> Self {
        let shared = Arc::new(LoadSharedState {
            nodes,
            plan,
            stop: AtomicBool::new(false),
            keys: Mutex::default(),
            acknowledged: Mutex::default(),
            reads: AtomicU64::new(0),
            failures: Mutex::default(),
            broken: Mutex::default(),
        });
        let mut threads = Vec::new();
        for worker in 0..plan.writers + plan.readers {
            let shared = Arc::clone(&shared);
            let random = StdRng::seed_from_u64(seed.wrapping_add(worker as u64));
            threads.push(std::thread::spawn(move || {
                let worker_of = BackgroundLoadWorker::new(shared, random);
                if worker < plan.writers { worker_of.run_writer(worker) } else { worker_of.run_reader() }
            }));
        }
        Self { shared, threads }
    }

    /// Waits until so many more writes are acknowledged.
    #[track_caller]
    pub(crate) fn wait_for_writes(&self, more: usize) {
        let before = self.acknowledged_count();
        eventually("writes are acknowledged", || (before + more <= self.acknowledged_count()).then_some(()));
    }

    pub(crate) fn acknowledged_count(&self) -> usize {
        self.shared.acknowledged.lock().len()
    }

    /// Waits for a write that began after `since` to be acknowledged. Returns how long after.
    #[track_caller]
    pub(crate) fn time_to_next_write(&self, since: Instant) -> Duration {
        eventually("a write is acknowledged again", || {
            let acknowledged = self.shared.acknowledged.lock();
            let later = acknowledged.iter().rev().take_while(|(_, ended)| since < *ended);
            let ended = later.filter(|(began, _)| since < *began).map(|(_, ended)| *ended);
            ended.min().map(|ended| ended - since)
        })
    }

    /// Ends the load and checks the rules.
    #[track_caller]
    pub(crate) fn finish(mut self, cluster: &ProcessCluster) -> LoadOutcome {
        self.shared.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            thread.join().expect("clients do not panic");
        }
        let shared = &self.shared;
        let running: Vec<_> = (0..cluster.nodes.len()).filter(|&node| cluster.nodes[node].is_running()).collect();
        for (i, key) in shared.keys.lock().iter().enumerate() {
            let value = cluster.get(running[i % running.len()], &key.name);
            shared.check_read(key, key.floor.load(Ordering::Relaxed), value.as_deref());
            let shown: Vec<_> = key.seen.lock().intersection(&key.refused.lock()).copied().collect();
            if !shown.is_empty() {
                shared.record_violation(format!("{}: {shown:?} was shown, yet never applied", key.name));
            }
        }
        let broken = shared.broken.lock();
        assert!(broken.is_empty(), "{} promises broken:\n{}", broken.len(), broken.join("\n"));
        let outcome = LoadOutcome {
            acknowledged: shared.acknowledged.lock().len(),
            reads: shared.reads.load(Ordering::Relaxed),
            failures: shared.failures.lock().clone(),
        };
        println!("{} writes acknowledged, {} reads", outcome.acknowledged, outcome.reads);
        for ((node, how), count) in &outcome.failures {
            println!("  node {node}: {count} x {how}");
        }
        outcome
    }
}

impl Drop for BackgroundLoad {
    /// Prints the errors that clients saw, if the test failed.
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if std::thread::panicking() {
            println!("failures: {:#?}", self.shared.failures.lock());
        }
    }
}

impl LoadSharedState {
    fn new_key(&self, writer: usize) -> Arc<TrackedKey> {
        let mut keys = self.keys.lock();
        let key = Arc::new(TrackedKey {
            name: format!("w{writer}-k{}", keys.len()),
            floor: AtomicU64::new(0),
            attempted: AtomicU64::new(0),
            refused: Mutex::default(),
            seen: Mutex::default(),
        });
        keys.push(Arc::clone(&key));
        key
    }

    /// Checks what a read that began at this floor has shown.
    fn check_read(&self, key: &TrackedKey, floor: u64, value: Option<&[u8]>) {
        let Some(shown) = parse_write_number(&key.name, value) else {
            return self.record_violation(format!("{}: a value that nobody wrote: {value:?}", key.name));
        };
        let attempted = key.attempted.load(Ordering::SeqCst);
        if shown < floor || attempted < shown {
            let name = &key.name;
            self.record_violation(format!("{name}: {shown} is not between {floor} and {attempted}"));
        }
        key.floor.fetch_max(shown, Ordering::SeqCst);
        key.seen.lock().insert(shown);
    }

    fn record_violation(&self, what: String) {
        self.broken.lock().push(what);
    }

    fn record_failure(&self, node: usize, how: String) {
        *self.failures.lock().entry((node + 1, how)).or_default() += 1;
    }
}

/// Returns the number that a value carries: 0 if there is none.
fn parse_write_number(key: &str, value: Option<&[u8]>) -> Option<u64> {
    let Some(value) = value else { return Some(0) };
    let text = str::from_utf8(value).ok()?;
    let mut parts = text.split(' ');
    (parts.next()? == key).then_some(())?;
    parts.next()?.parse().ok()
}

struct BackgroundLoadWorker {
    shared: Arc<LoadSharedState>,
    random: StdRng,
    clients: Vec<TestHttpClient>,
}

impl BackgroundLoadWorker {
    fn new(shared: Arc<LoadSharedState>, random: StdRng) -> Self {
        let clients = shared.nodes.iter().copied().map(TestHttpClient::new).collect();
        Self { shared, random, clients }
    }

    fn is_stopped(&self) -> bool {
        self.shared.stop.load(Ordering::Relaxed)
    }

    /// Sends a request to some node, and counts a failure.
    fn send(&mut self, method: &str, target: &str, body: &[u8]) -> Result<TestHttpResponse, TestHttpError> {
        let node = self.random.random_range(0..self.clients.len());
        let sent = self.clients[node].send(method, target, &[], body);
        match &sent {
            Ok(response) if matches!(response.status, 200 | 201 | 404) => {}
            Ok(response) => {
                let how = format!("{method} {} {}", response.status, response.problem_code());
                self.shared.record_failure(node, how);
                std::thread::sleep(REFUSED_PAUSE);
            }
            Err(TestHttpError::Refused(error)) => {
                self.shared.record_failure(node, format!("not sent: {}", error.kind()));
                std::thread::sleep(REFUSED_PAUSE);
            }
            Err(TestHttpError::Lost(error)) => {
                self.shared.record_failure(node, format!("{method} lost: {}", error.kind()));
            }
        }
        sent
    }

    fn run_writer(mut self, writer: usize) {
        let mut keys: Vec<_> = (0..KEYS_PER_WRITER).map(|_| self.shared.new_key(writer)).collect();
        while !self.is_stopped() {
            let chosen = self.random.random_range(0..KEYS_PER_WRITER);
            let key = Arc::clone(&keys[chosen]);
            let number = key.attempted.fetch_add(1, Ordering::SeqCst) + 1;
            let mut value = format!("{} {number} ", key.name).into_bytes();
            value.resize(value.len().max(self.shared.plan.value_bytes), b'.');
            let began = Instant::now();
            let sent = self.send("PUT", &format!("/v1/kv/{}?timeout=3s", key.name), &value);
            match classify_write(&sent) {
                LoadWriteOutcome::Applied => {
                    key.floor.fetch_max(number, Ordering::SeqCst);
                    self.shared.acknowledged.lock().push((began, Instant::now()));
                }
                LoadWriteOutcome::NotApplied => {
                    key.refused.lock().insert(number);
                }
                LoadWriteOutcome::Unknown => keys[chosen] = self.shared.new_key(writer),
            }
        }
    }

    fn run_reader(mut self) {
        while !self.is_stopped() {
            let key = {
                let keys = self.shared.keys.lock();
                let recent = keys.len().min(KEYS_READ);
                if recent == 0 {
                    continue;
                }
                Arc::clone(&keys[keys.len() - 1 - self.random.random_range(0..recent)])
            };
            let floor = key.floor.load(Ordering::SeqCst);
            let Ok(response) = self.send("GET", &format!("/v1/kv/{}", key.name), b"") else {
                continue;
            };
            match response.status {
                200 => self.shared.check_read(&key, floor, Some(&response.body)),
                404 => self.shared.check_read(&key, floor, None),
                // No node says 502, but a balancer may.
                502 | 503 => continue,
                status => self.shared.record_violation(format!("a read was answered {status}")),
            }
            self.shared.reads.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Returns what an answer says of a write (design, section 3).
fn classify_write(sent: &Result<TestHttpResponse, TestHttpError>) -> LoadWriteOutcome {
    match sent {
        Ok(response) => match response.status {
            200..300 => LoadWriteOutcome::Applied,
            400..500 | 503 | 507 => LoadWriteOutcome::NotApplied,
            _ => LoadWriteOutcome::Unknown,
        },
        Err(TestHttpError::Refused(_)) => LoadWriteOutcome::NotApplied,
        Err(TestHttpError::Lost(_)) => LoadWriteOutcome::Unknown,
    }
}
