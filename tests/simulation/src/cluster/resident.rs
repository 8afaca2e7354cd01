//! The size of the simulated processes, which rises above their aim for a while, again and again.

use std::cell::Cell;

use steadfast_sys::memory::ProcessMemory;
use tokio::time::Instant;

const LIMIT_BYTES: u64 = 1 << 30;
/// Leaves so little for writes that they slow down, but enough for those of the simulation.
const HIGH_BYTES: u64 = LIMIT_BYTES - LIMIT_BYTES / 16 - (1 << 20);
const PERIOD_S: u64 = 7;
const HIGH_S: u64 = 2;

thread_local!(static BEGAN_AT: Cell<Option<Instant>> = const { Cell::new(None) });

pub(super) fn begin_run() {
    BEGAN_AT.set(Some(Instant::now()));
}

pub(super) fn process_memory() -> ProcessMemory {
    ProcessMemory::new(LIMIT_BYTES, || {
        let seconds = BEGAN_AT.get().map_or(0, |at| at.elapsed().as_secs());
        if seconds % PERIOD_S < PERIOD_S - HIGH_S { 0 } else { HIGH_BYTES }
    })
}
