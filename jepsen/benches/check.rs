//! How long it takes to check a million operations: `cargo bench -p steadfast-jepsen`.
//!
//! Simulates a correct cluster with concurrent clients and indeterminate writes. The history is
//! checked with revisions (witness) and without (zones). An argument overrides the number of
//! operations.

use std::time::Instant;

use steadfast_jepsen::checker::{Finding, Settings, Verdict, check};
use steadfast_jepsen::history::{
    Answer, Event, Function, History, Kind, Pairing, Process, Term, Value,
};

const OPERATIONS: u64 = 1_000_000;
const CLIENTS: u64 = 50;
const KEYS: u64 = 100;

/// A key's value and version.
type Stored = Option<(u64, u64)>;

fn event(
    index: u64,
    process: u64,
    kind: Kind,
    (function, key): (Function, u64),
    answer: Answer,
) -> Event {
    let (time_ns, process, key) =
        (index * 1_000, Process::Client(process), Some(format!("k{key}")));
    let (error, fault, replicas) = (None, None, None);
    Event { index, time_ns, process, kind, function, key, answer, error, fault, replicas }
}

/// Simulates `count` operations: clients invoke in turn, and the oldest pending operation completes.
fn play(count: u64, claims: bool) -> History {
    let mut pairing = Pairing::default();
    let mut state: Vec<Stored> = vec![None; usize::try_from(KEYS).expect("a few")];
    let mut processes: Vec<u64> = (0..CLIENTS).collect();
    let (mut index, mut applied, mut fresh, mut random) = (0, 0, CLIENTS, 1_u64);
    for round in 0..count / CLIENTS {
        let mut ends = Vec::new();
        for process in &mut processes {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            let (key, writes) = ((random >> 33) % KEYS, (random >> 20).is_multiple_of(2));
            let function = if writes { Function::Write } else { Function::Read };
            let value = if writes { Value::One(index) } else { Value::Null };
            let asked = Answer { value, ..Answer::default() };
            let begun = event(index, *process, Kind::Invoke, (function, key), asked);
            pairing.take(begun).expect("it is idle");
            let stored = &mut state[usize::try_from(key).expect("a few")];
            if writes {
                applied += 1;
                *stored = Some((index, applied));
            }
            index += 1;
            let answer = Answer {
                value: stored.map_or(Value::Null, |(value, _)| Value::One(value)),
                shard: Some(1),
                revision: stored.map(|(_, revision)| revision).filter(|_| claims),
                applied: claims.then_some(applied),
                term: Some(Term { number: 1, node: 1 }),
                log_time_ms: Some(applied),
                ..Answer::default()
            };
            let is_open = writes && random.is_multiple_of(1_000);
            ends.push((*process, function, key, answer, is_open));
            if is_open {
                *process = fresh;
                fresh += 1;
            }
        }
        let turn = usize::try_from(round % CLIENTS).expect("a few");
        ends.rotate_left(turn);
        for (process, function, key, answer, is_open) in ends {
            let kind = if is_open { Kind::Info } else { Kind::Ok };
            let ended = event(index, process, kind, (function, key), answer);
            index += 1;
            pairing.take(ended).expect("it waits");
        }
    }
    pairing.finish()
}

#[expect(clippy::disallowed_methods, reason = "a benchmark measures real time")]
#[expect(clippy::print_stdout, reason = "a benchmark tells its results")]
fn main() {
    // Cargo adds `--bench`.
    let count = std::env::args().find_map(|arg| arg.parse().ok()).unwrap_or(OPERATIONS);
    for (how, claims) in [("by witness", true), ("by zones", false)] {
        let history = play(count, claims);
        let began = Instant::now();
        let results = check(&history, &Settings::default());
        let took = began.elapsed();
        println!("{} operations {how}: {took:?}", history.operations.len());
        for Finding { checker, verdict, grounds } in results.findings {
            println!("  {checker:12} {:8} {grounds}", verdict.word());
            assert!(!matches!(verdict, Verdict::Invalid(_)), "a correct cluster was played");
        }
    }
}
