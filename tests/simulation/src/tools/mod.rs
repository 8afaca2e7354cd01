//! The commands that move data, run as they are between simulated clusters. A seed draws a [drill](drills), the shapes of
//! its clusters, their faults, what happens to each request, and when a command is killed.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use steadfast_sim::paused_runtime;
use steadfast_sys::runtime;

use self::drills::Drill;
use crate::run::catch_panics;
use crate::{env_number, mutant_assignment};

mod drills;
pub(crate) mod process;
pub(crate) mod site;
mod workload;

const KINDS: [DrillKind; 6] = [
    DrillKind::Standby,
    DrillKind::WholeRestore,
    DrillKind::PartialRestore,
    DrillKind::RestoreIfAbsent,
    DrillKind::Archive,
    DrillKind::Redis,
];
const FIXED_SEEDS: u64 = 12;

#[derive(Clone, Copy, Debug)]
enum DrillKind {
    WholeRestore,
    PartialRestore,
    RestoreIfAbsent,
    Archive,
    Standby,
    Promotion,
    Redis,
}

/// With `killed_at`, that kill is the only fault. Returns whether the command was killed, or else the first violation.
fn run_drill(kind: DrillKind, seed: u64, killed_at: Option<usize>) -> Result<bool, String> {
    let run = async move || {
        let mut drill = Drill::new(seed, killed_at.is_none());
        drill.killed_at = killed_at.or(drill.killed_at);
        match kind {
            DrillKind::WholeRestore => Box::pin(drill.whole_restore()).await,
            DrillKind::PartialRestore => Box::pin(drill.partial_restore(false)).await,
            DrillKind::RestoreIfAbsent => Box::pin(drill.partial_restore(true)).await,
            DrillKind::Archive => Box::pin(drill.archive()).await,
            DrillKind::Standby => Box::pin(drill.standby()).await,
            DrillKind::Promotion => Box::pin(drill.promotion()).await,
            DrillKind::Redis => Box::pin(drill.redis()).await,
        }
        drill.was_killed
    };
    let (was_killed, panics) = catch_panics(|| paused_runtime().block_on(runtime::with_seed(seed, Box::pin(run()))));
    let Some(panic) = panics.first() else { return Ok(was_killed) };
    let (place, message) = panic.split_once('\n').unwrap_or(("", panic));
    Err(format!("{message}\n{place}"))
}

#[test]
#[ignore = "slow"]
fn seeds_lose_no_data() {
    let command = format!("{}tests/simulation/run tools", mutant_assignment());
    let first = env_number("SIM_FIRST").unwrap_or(1);
    let end = first + env_number("SIM_SEEDS").unwrap_or(FIXED_SEEDS);
    let (next, failed) = (AtomicU64::new(first), Mutex::new(Vec::new()));
    let run_seeds = || {
        while (failed.lock().len() as u64) < env_number("SIM_FAILURES").unwrap_or(1)
            && let seed = next.fetch_add(1, Ordering::Relaxed)
            && seed < end
        {
            let kind = KINDS[usize::try_from(seed % KINDS.len() as u64).expect("there are few")];
            if let Err(violation) = run_drill(kind, seed, None) {
                eprintln!("seed {seed} fails in {kind:?}, and `{command} {seed}` repeats it: {violation}");
                failed.lock().push(seed);
            }
        }
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| (0..threads).for_each(|_| drop(scope.spawn(run_seeds))));
    assert_eq!(failed.into_inner(), [0; 0], "these seeds fail");
    eprintln!("{} seeds of the tools have passed", end - first);
}

#[test]
#[ignore = "slow"]
fn a_kill_at_any_request_and_a_repeat_end_with_equal_data() {
    for kind in [DrillKind::WholeRestore, DrillKind::PartialRestore, DrillKind::RestoreIfAbsent, DrillKind::Promotion] {
        let is_killed_at = |request: &usize| {
            run_drill(kind, 1, Some(*request))
                .unwrap_or_else(|why| panic!("{kind:?}, killed at request {request}: {why}"))
        };
        let requests = (0..).take_while(is_killed_at).count();
        eprintln!("{kind:?} was killed at each of its {requests} requests");
        assert!(7 < requests, "{kind:?} has had too little to do");
    }
}
