//! Clusters of three or five nodes and up to six shards beside the meta shard, each in one process
//! on the simulated seams (decision 6).
//!
//! ```text
//!   clients, probes ----> Node ----> Node <---- founding, faults: crashes, power cuts, cut and
//!                           \  Node  /          slow links, frozen processes, slow and full disks,
//!                     SimNet, SimDisk, SimClock  clocks that jump, transfers; traps
//!                        |
//!                     history ----> checks
//! ```
//!
//! Time is tokio's, paused; one thread runs everything; all randomness comes from one seed. Histories are checked in
//! [`checks`], transactions and counters in [`bank`], those across shards in [`ledger`], the cluster in [`cluster`] and
//! [`leaders`]. A run bootstraps its cluster while nodes die, goes through [`faults`], heals everything, and must then
//! serve every key at every node, with equal replicas and, on some seeds, stable leadership.
//!
//! Random requests rarely hit the few milliseconds in which a broken guarantee would give a wrong reply. So every fifth
//! fault is a trap, which targets one guarantee and sends [`probes`] where it would break. Not simulated: clocks of
//! different rates.
//!
//! ```text
//!   SIM_SEEDS=n   runs n seeds instead of the usual few; a single one prints its faults
//!   SIM_FIRST=k   starts with seed k
//!   SIM_TRACE=d   writes the trace of each seed to the directory d
//!   RUST_LOG=...  shows the nodes' logs
//! ```
//!
//! A seed fixes everything: a run of it has the same [`trace`] on any thread, in any process. A seed that failed fails
//! again the same way, with more output.

mod bank;
mod checks;
mod client;
mod cluster;
mod faults;
mod history;
mod leaders;
mod ledger;
mod machine;
mod membership;
mod probes;
mod trace;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Once};
use std::time::Duration;

use parking_lot::Mutex;
use steadfast_raft::sys::runtime;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use self::cluster::SimCluster;
use self::faults::FaultInjector;
use self::history::HistoryRecord;
use self::trace::FinishedTrace;

/// How many seeds run by default, besides the one that is run twice.
const SEEDS: u64 = 2;
/// How many faults a run has.
const FAULTS: u32 = 15;
/// How long a new cluster runs before the first fault.
const CALM: Duration = Duration::from_secs(6);
/// Fewest replies for a run to be meaningful.
const ANSWERS_MIN: usize = 200;
/// One seed in this many waits for leadership to stabilize, which takes long.
const CALM_EVERY: u64 = 2;
/// How many problems of a seed are printed.
const PROBLEMS_SHOWN: usize = 10;

struct SimRunResult {
    notes: Vec<String>,
    records: Vec<HistoryRecord>,
    problems: Vec<String>,
    /// Snapshots on all disks at the end.
    snapshots: usize,
    has_evicted: Option<bool>,
    traced: FinishedTrace,
}

thread_local! {
    /// The panics of this thread, which runs one seed at a time.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Records panics wherever they are caught: a node's task that panics ends silently. Shows the nodes' logs on request.
fn install_panic_hook() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.with_borrow_mut(|panics| panics.push(format!("panic: {info}")));
            before(info);
        }));
        if let Ok(filter) = std::env::var("RUST_LOG") {
            tracing_subscriber::fmt().with_env_filter(filter).without_time().init();
        }
    });
}

fn build_runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().expect("a runtime without I/O")
}

fn run_and_collect_panics<T>(seed: u64, simulation: impl Future<Output = T>) -> (T, Vec<String>) {
    install_panic_hook();
    PANICS.with_borrow_mut(Vec::clear);
    let runtime = build_runtime();
    let result = runtime.block_on(runtime::with_seed(seed, simulation));
    drop(runtime);
    (result, PANICS.with_borrow_mut(std::mem::take))
}

/// Runs a seed, and `keeps` the lines of its trace.
fn run_seed(seed: u64, keeps: bool) -> SimRunResult {
    let (mut run, panics) = run_and_collect_panics(seed, simulate(seed, keeps));
    run.problems.extend(panics);
    run
}

async fn simulate(seed: u64, keeps: bool) -> SimRunResult {
    let cluster = Arc::new(SimCluster::new(seed, keeps, 0));
    Box::pin(membership::bootstrap_cluster(seed, &cluster)).await;
    cluster.set_eviction().await;
    let watch = runtime::spawn(Arc::clone(&cluster).poll_forever());
    let clients = cluster.start_clients();
    sleep(CALM).await;
    Box::pin(FaultInjector::new(seed, &cluster).run(FAULTS)).await;
    cluster.check_all_keys_served().await;
    if seed.is_multiple_of(CALM_EVERY) {
        cluster.check_leadership_settles().await;
    }
    let records = cluster.finish(clients).await;
    watch.abort();
    let mut problems = cluster.violations();
    problems.extend(checks::check_history(
        &records,
        &cluster.ttl_unguaranteed_intervals(),
        &cluster.keys,
        cluster.evicts,
    ));
    problems.extend(cluster.bank.find_violations());
    problems.extend(cluster.ledger.find_violations());
    if count_replies(&records) < ANSWERS_MIN {
        problems.push("hardly anything was answered".into());
    }
    let (notes, snapshots, traced) = (cluster.notes(), cluster.snapshot_count(), cluster.finish_trace());
    SimRunResult { notes, records, problems, snapshots, has_evicted: cluster.has_evicted(), traced }
}

fn count_replies(records: &[HistoryRecord]) -> usize {
    records.iter().filter(|record| record.outcome.position().is_some()).count()
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("the variable is a number"))
}

fn seeds_from_env() -> Vec<u64> {
    let (first, count) = (env_number("SIM_FIRST"), env_number("SIM_SEEDS"));
    if (first, count) == (None, None) {
        return (1..=SEEDS).collect();
    }
    let first = first.unwrap_or(1);
    (first..first + count.unwrap_or(1)).collect()
}

#[expect(clippy::print_stderr, reason = "a failed seed is told to whoever runs the test")]
fn print_run_report(seed: u64, run: &SimRunResult) {
    let (asked, answered) = (run.records.len(), count_replies(&run.records));
    let FinishedTrace { events, hash, .. } = run.traced;
    let snapshots = run.snapshots;
    eprintln!(
        "seed {seed}: {answered} answers of {asked}, {snapshots} snapshots, {events} events, \
         trace {hash:016x}; SIM_FIRST={seed} SIM_SEEDS=1 repeats it"
    );
    for line in run.notes.iter().chain(run.problems.iter().take(PROBLEMS_SHOWN)) {
        eprintln!("  {line}");
    }
}

/// What is kept of a run once it has been reported.
struct SimRunSummary {
    seed: u64,
    has_problems: bool,
    snapshots: usize,
    has_evicted: Option<bool>,
    hash: u64,
}

fn run_remaining_seeds(seeds: &Mutex<Vec<u64>>, is_alone: bool) -> Vec<SimRunSummary> {
    let next = || seeds.lock().pop();
    let traces = std::env::var_os("SIM_TRACE").map(PathBuf::from);
    let mut all = Vec::new();
    while let Some(seed) = next() {
        let run = run_seed(seed, traces.is_some());
        let has_problems = !run.problems.is_empty();
        if is_alone || has_problems {
            print_run_report(seed, &run);
        }
        if let Some(directory) = &traces {
            trace::save_trace(directory, seed, &run.traced);
        }
        all.push(SimRunSummary {
            seed,
            has_problems,
            snapshots: run.snapshots,
            has_evicted: run.has_evicted,
            hash: run.traced.hash,
        });
    }
    all
}

#[test]
fn no_acknowledged_write_is_lost() {
    let seeds = seeds_from_env();
    let is_alone = seeds.len() == 1;
    let seeds = Mutex::new(seeds);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let runs: Vec<SimRunSummary> = std::thread::scope(|scope| {
        let worker = || run_remaining_seeds(&seeds, is_alone);
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        let join = |worker: std::thread::ScopedJoinHandle<'_, _>| {
            worker.join().expect("a seed panicked; it is the last one told")
        };
        workers.into_iter().flat_map(join).collect()
    });
    let failed: Vec<_> = runs.iter().filter(|run| run.has_problems).map(|run| run.seed).collect();
    assert!(failed.is_empty(), "seeds with problems: {failed:?}; each says how to repeat it");
    assert!(is_alone || runs.iter().any(|run| 0 < run.snapshots), "the logs never turned over");
    // Not each seed: a short run may never fill its nodes.
    assert!(is_alone || runs.iter().filter_map(|run| run.has_evicted).max() != Some(false), "nothing was evicted");
    let hashes: BTreeSet<_> = runs.iter().map(|run| run.hash).collect();
    assert_eq!(hashes.len(), runs.len(), "another seed is another run");
}
