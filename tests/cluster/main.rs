//! Clusters of real processes of the one binary, on real disks, under faults.
//!
//! Each module tests the subject that its first line names. These five are what they share:
//!
//! ```text
//!   process      one node: started, signalled, killed, watched
//!   harness      three of them as a cluster; some have the machine to themselves
//!   http         a client that knows whether its request was sent
//!   load         writers and readers, and the rules that every answer must keep
//!   segments     the log's bytes on disk, found without the program's help
//! ```
//!
//! `STEADFAST_TEST_ROUNDS` is how often leaders are killed (3 by default); all other counts follow from it. A failed
//! test prints what the nodes wrote to standard error, and its seed. `STEADFAST_TEST_KEYS` and
//! `STEADFAST_TEST_BULK_KEYS` are how many keys are listed while a leader dies, and how many are copied between
//! clusters.
//!
//! Plain `cargo test` runs a few for each protocol, for failovers, restarts and backups, which need no other program.
//! The others are ignored, as slow or with what they need, and `.ci/run` or `.ci/all` runs them.

#![expect(clippy::disallowed_methods, reason = "real processes live in real time")]

use std::time::{Duration, Instant};

mod activity;
mod backup;
mod bad_json;
mod balancers;
mod bench;
mod bootstrap;
mod bulk;
mod cases;
mod channels;
mod client;
mod clocks;
mod commands;
mod compat;
mod connections;
mod data;
mod defaults;
mod dev;
mod directories;
mod doctor;
mod documents;
mod events;
mod formation;
mod halts;
mod harness;
mod http;
mod input;
mod jepsen;
mod leaders;
mod load;
mod membership;
mod memcached;
mod memcached_import;
mod memory_limit;
mod near_cache;
mod neighbours;
mod peers;
mod pressure;
mod process;
mod redis;
mod scripts;
mod scrub;
mod segments;
mod sessions;
mod shell;
mod size;
mod slow_and_paused;
mod stops;
mod tokens;
mod views;
mod waits;

/// Timeout for a condition that must come true. A passing test never reaches it.
const PATIENCE: Duration = Duration::from_secs(30);
/// Interval for polling a condition.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// How often leaders are killed by default.
const ROUNDS_DEFAULT: usize = 3;

fn kill_rounds() -> usize {
    match std::env::var("STEADFAST_TEST_ROUNDS") {
        Ok(text) => text.parse().expect("STEADFAST_TEST_ROUNDS is a number"),
        Err(_) => ROUNDS_DEFAULT,
    }
}

/// Waits until `look` returns something.
#[track_caller]
fn eventually<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    eventually_within(PATIENCE, what, &mut look)
}

/// Waits until `look` returns something, for so long.
#[track_caller]
fn eventually_within<T>(timeout: Duration, what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(started.elapsed() < timeout, "not within {timeout:?}: {what}");
        std::thread::sleep(LOOK_INTERVAL);
    }
}

/// Returns the seed of a test, which it prints.
fn test_seed() -> u64 {
    let seed = match std::env::var("STEADFAST_TEST_SEED") {
        Ok(text) => text.parse().expect("STEADFAST_TEST_SEED is a number"),
        Err(_) => rand::random(),
    };
    println!("seed {seed}: STEADFAST_TEST_SEED={seed} draws the same numbers");
    seed
}
