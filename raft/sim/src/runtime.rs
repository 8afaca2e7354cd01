//! Simulated time.

use steadfast_sys::runtime::with_seed;
use tokio::runtime::{Builder, Runtime};

/// Returns a runtime whose time advances only when all its tasks wait.
pub fn paused_runtime() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().expect("it needs no I/O")
}

/// Runs a test in simulated time, with the randomness of `seed`.
pub fn simulate<F: Future>(seed: u64, test: F) -> F::Output {
    paused_runtime().block_on(with_seed(seed, test))
}
