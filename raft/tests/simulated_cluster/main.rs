//! Clusters of three or five nodes and up to six shards beside the meta shard, each in one process
//! on the simulated seams (D13).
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
//! [`checks`], transactions and counters in [`bank`], the cluster in [`cluster`] and [`leaders`]. A run bootstraps its
//! cluster while nodes die, goes through [`faults`], heals everything, and must then serve every key at every node,
//! with equal replicas and, on some seeds, stable leadership.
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
mod machine;
mod membership;
mod probes;
mod trace;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

use steadfast_raft::sys::runtime;
use tokio::runtime::Runtime;
use tokio::time::sleep;

use self::cluster::Cluster;
use self::faults::Faults;
use self::history::Record;
use self::trace::Traced;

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

/// The result of a run.
struct Run {
    notes: Vec<String>,
    records: Vec<Record>,
    problems: Vec<String>,
    /// Snapshots on all disks at the end.
    snapshots: usize,
    traced: Traced,
}

thread_local! {
    /// The panics of this thread, which runs one seed at a time.
    static PANICS: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

/// Locks what one thread uses, or a few for a moment.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Records panics wherever they are caught: a node's task that panics ends silently. Shows the nodes' logs on request.
fn prepare() {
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

fn runtime() -> Runtime {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_time().start_paused(true).build().expect("a runtime without I/O")
}

/// Runs a seed, and `keeps` the lines of its trace.
fn run(seed: u64, keeps: bool) -> Run {
    prepare();
    PANICS.with_borrow_mut(Vec::clear);
    let runtime = runtime();
    let mut run = runtime.block_on(runtime::with_seed(seed, simulate(seed, keeps)));
    drop(runtime);
    run.problems.extend(PANICS.with_borrow_mut(std::mem::take));
    run
}

async fn simulate(seed: u64, keeps: bool) -> Run {
    let cluster = Arc::new(Cluster::new(seed, keeps, 0));
    Box::pin(membership::found(seed, &cluster)).await;
    cluster.set_eviction().await;
    let watch = runtime::spawn(Arc::clone(&cluster).watch());
    let clients = cluster.start_clients();
    sleep(CALM).await;
    Box::pin(Faults::new(seed, &cluster).run(FAULTS)).await;
    cluster.recover().await;
    if seed.is_multiple_of(CALM_EVERY) {
        cluster.calm_down().await;
    }
    let records = cluster.finish(clients).await;
    watch.abort();
    let mut problems = cluster.problems();
    problems.extend(checks::check(&records, &cluster.timeless(), &cluster.keys, cluster.evicts));
    problems.extend(cluster.bank.check());
    if answers(&records) < ANSWERS_MIN {
        problems.push("hardly anything was answered".into());
    }
    let (notes, snapshots, traced) = (cluster.notes(), cluster.snapshots(), cluster.traced());
    Run { notes, records, problems, snapshots, traced }
}

fn answers(records: &[Record]) -> usize {
    records.iter().filter(|record| record.outcome.at().is_some()).count()
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().map(|text| text.parse().expect("the variable is a number"))
}

/// Returns the seeds that the environment asks for.
fn seeds() -> Vec<u64> {
    let (first, count) = (number("SIM_FIRST"), number("SIM_SEEDS"));
    if (first, count) == (None, None) {
        return (1..=SEEDS).collect();
    }
    let first = first.unwrap_or(1);
    (first..first + count.unwrap_or(1)).collect()
}

#[expect(clippy::print_stderr, reason = "a failed seed is told to whoever runs the test")]
fn report(seed: u64, run: &Run) {
    let (asked, answered) = (run.records.len(), answers(&run.records));
    let Traced { events, hash, .. } = run.traced;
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
struct Ran {
    seed: u64,
    has_problems: bool,
    snapshots: usize,
    hash: u64,
}

/// Runs the seeds that nobody has taken yet.
fn run_some(seeds: &Mutex<Vec<u64>>, is_alone: bool) -> Vec<Ran> {
    let next = || locked(seeds).pop();
    let traces = std::env::var_os("SIM_TRACE").map(PathBuf::from);
    let mut all = Vec::new();
    while let Some(seed) = next() {
        let run = run(seed, traces.is_some());
        let has_problems = !run.problems.is_empty();
        if is_alone || has_problems {
            report(seed, &run);
        }
        if let Some(directory) = &traces {
            trace::save(directory, seed, &run.traced);
        }
        all.push(Ran { seed, has_problems, snapshots: run.snapshots, hash: run.traced.hash });
    }
    all
}

#[test]
fn nothing_acknowledged_is_lost() {
    let seeds = seeds();
    let is_alone = seeds.len() == 1;
    let seeds = Mutex::new(seeds);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let runs: Vec<Ran> = std::thread::scope(|scope| {
        let worker = || run_some(&seeds, is_alone);
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        let join = |worker: std::thread::ScopedJoinHandle<'_, _>| {
            worker.join().expect("a seed panicked; it is the last one told")
        };
        workers.into_iter().flat_map(join).collect()
    });
    let failed: Vec<_> = runs.iter().filter(|run| run.has_problems).map(|run| run.seed).collect();
    assert!(failed.is_empty(), "seeds with problems: {failed:?}; each says how to repeat it");
    assert!(is_alone || runs.iter().any(|run| 0 < run.snapshots), "the logs never turned over");
    let hashes: BTreeSet<_> = runs.iter().map(|run| run.hash).collect();
    assert_eq!(hashes.len(), runs.len(), "another seed is another run");
}
