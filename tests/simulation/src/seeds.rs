//! Runs the seeds that have no script, and whose checks are assertions.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use steadfast_sim::paused_runtime;
use steadfast_sys::runtime;

use crate::run::{STILL_RUNS, catch_panics, tell_if_slow};
use crate::{env_number, mutant_assignment};

/// The error is the first panic of any task.
pub(crate) fn simulate_or_explain<T: Default + Send>(
    seed: u64,
    run: impl AsyncFnOnce() -> T + Send,
) -> Result<T, String> {
    let (outcome, panics) = catch_panics(|| paused_runtime().block_on(runtime::with_seed(seed, Box::pin(run()))));
    let Some(panic) = panics.first() else { return Ok(outcome) };
    let (place, message) = panic.split_once('\n').unwrap_or(("", panic));
    Err(format!("{message}\n{place}"))
}

/// Runs the seeds that the environment names, or else the first `fixed_count`, on all cores. `mode` is the word by which
/// `tests/simulation/run` repeats one.
pub(crate) fn run_seeds(mode: &str, fixed_count: u64, run: impl Fn(u64) -> Result<(), String> + Sync) {
    if std::env::var_os("RUST_LOG").is_some() {
        crate::coverage::install_subscriber();
    }
    let command = format!("{}tests/simulation/run {mode}", mutant_assignment());
    let first = env_number("SIM_FIRST").unwrap_or(1);
    let end = first + env_number("SIM_SEEDS").unwrap_or(fixed_count);
    let (next, failed) = (AtomicU64::new(first), Mutex::new(Vec::new()));
    let run_some = || {
        while (failed.lock().len() as u64) < env_number("SIM_FAILURES").unwrap_or(1)
            && let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < end
        {
            let tell = || eprintln!("seed {seed} {STILL_RUNS}, and `{command} {seed}` repeats it");
            if let Err(violation) = tell_if_slow(tell, || run(seed)) {
                eprintln!("seed {seed} fails, and `{command} {seed}` repeats it: {violation}");
                failed.lock().push(seed);
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(run_some))));
    assert_eq!(failed.into_inner(), [0; 0], "these seeds fail");
    eprintln!("{} seeds of the {mode} have passed", end - first);
}
