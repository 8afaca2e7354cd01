//! Clusters of real processes of the one binary, on real disks, under faults.
//!
//! ```text
//!   process      one node: started, signalled, killed, watched
//!   harness      three of them as a cluster; some have the machine to themselves
//!   http         a client that knows whether its request was sent
//!   load         writers and readers, and the rules that every answer must keep
//!   segments     the log's bytes on disk, found without the program's help
//!   founding leaders stops directories input peers views pressure size tokens    what is done to them
//!   membership   nodes come and go by the commands of operators
//!   compat       the data of releases, and rolling upgrades from them
//!   cases        ordinary requests and commands that once went wrong
//!   clocks       wall clocks that are wrong
//!   connections  clients that are slow, silent or gone
//!   balancers    nginx and HAProxy in front of three nodes
//!   refused      bad JSON, and what every route refuses
//!   data         counting, transactions, many keys at once
//!   bulk         exports and imports
//!   memcached_import   imports from a real memcached
//!   waits        reads that wait for a change, or for a replica
//!   sessions     locks and fences over HTTP, and commands that run under them
//!   jepsen       the harness that injects faults, from its command line
//!   bench        the load generator, from its command line
//!   redis        clients that speak the Redis protocol
//!   memcached    its protocol, and imports from it
//!   heavy        long commands, flushes and expiry beside other clients
//!   channels     publish and subscribe
//!   events       event streams over HTTP
//!   client       the Rust client: routing, and its examples
//!   near_cache   the Rust client's near cache
//!   commands     CLI commands, also while a node is frozen
//!   documents    every command that the documents show
//!   dev          the same from `steadfast dev`, which starts and ends them itself
//! ```
//!
//! `STEADFAST_TEST_ROUNDS` is how often leaders are killed (3 by default); all other counts follow from it. A failed
//! test prints what the nodes wrote to standard error, and its seed. `STEADFAST_TEST_KEYS` and
//! `STEADFAST_TEST_BULK_KEYS` are how many keys are listed while a leader dies, and how many are copied between
//! clusters. A test that needs root or another program is ignored, and says what it needs; `-- --ignored` runs those.

#![expect(clippy::disallowed_methods, reason = "real processes live in real time")]
#![expect(clippy::print_stdout, reason = "what was measured, and what a failed test needs")]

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
mod dev;
mod directories;
mod doctor;
mod documents;
mod events;
mod harness;
mod http;
mod input;
mod jepsen;
mod leaders;
mod load;
mod membership;
mod memcached;
mod memcached_import;
mod near_cache;
mod peers;
mod pressure;
mod process;
mod redis;
#[path = "../../src/reference.rs"]
mod reference;
mod scrub;
mod segments;
mod sessions;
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
