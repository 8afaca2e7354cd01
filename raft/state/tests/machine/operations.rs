//! Random operations: replicas agree, whatever state they started from.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{Epoch, LogTime, Release, Slot};
use steadfast_state::commands::{self, OPERATIONS, Operation};
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::reply::CommandResult;
use steadfast_state::entry::request::{BatchOptions, WriteRequest};
use steadfast_state::entry::{Command, Entry};
use steadfast_state::keyspace::counted_bytes;
use steadfast_state::machine::content::Loader;
use steadfast_state::machine::{State, Stored};

use crate::codec::slots;

/// Few, so that commands collide.
const KEYS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
/// Candidates for non-key arguments: one of them will be valid.
const WORDS: [&str; 9] = ["1", "0", "2", "-1", "1.5", "[a", "+", "b", "*"];

/// Commands that give the key `_` each type; the first leave it missing.
pub(super) const FILLS: [&[&str]; 8] = [
    &[],
    &["SET _ 1 EX 100"],
    &["HSET _ 0 0 1 1 2 2 b b"],
    &["RPUSH _ 0 1 2 b"],
    &["SADD _ 0 1 2 b"],
    &["ZADD _ 0 0 1 1 2 2 3 b"],
    &["XADD _ 1-1 b b", "XGROUP CREATE _ 1 0", "XREADGROUP GROUP 1 1 STREAMS _ >"],
    &["BF.ADD _ b"],
];

/// Makes calls that a client could make, several of each operation whose name begins like this.
pub(super) fn calls(random: &mut StdRng, name: &str) -> Vec<Call> {
    let mut calls = Vec::new();
    let operations = (1..).zip(OPERATIONS).filter(|(_, it)| it.name.starts_with(name));
    for (number, operation) in operations {
        let before = calls.len();
        let tried = (0..2_000).map(|_| Call { operation: number, words: words(operation, random) });
        calls.extend(tried.filter(|call| commands::check(call, Release::LATEST).is_ok()).take(10));
        // These need a dump payload.
        let is_met =
            before < calls.len() || ["RESTORE", "XLOAD", "BF.LOAD"].contains(&operation.name);
        assert!(is_met, "chance finds no words for {}", operation.name);
    }
    calls
}

/// Draws an operation's required arguments, and some optional ones.
fn words(operation: &Operation, random: &mut StdRng) -> Vec<Bytes> {
    let (before, options, behind) = parts(match operation.name {
        // One of several ways to say where.
        "GEOSEARCH" => "key FROMMEMBER member BYRADIUS radius M|KM [ASC|DESC COUNT ANY WITHDIST]",
        "GEOSEARCHSTORE" => "destination source FROMMEMBER member BYRADIUS radius M [STOREDIST]",
        _ => operation.words,
    });
    let mut words: Vec<_> = before.iter().map(|place| word(place, random)).collect();
    // Some also have required arguments after their options.
    let options = options.split(|c: char| !c.is_ascii_alphanumeric());
    let options: Vec<&str> = options.filter(|word| !word.is_empty()).chain(WORDS).collect();
    for _ in 0..random.random_range(0..4) {
        words.push(*options.choose(random).expect("there are some"));
    }
    words.extend(behind.iter().map(|place| word(place, random)));
    if operation.name == "XREADGROUP" && random.random() {
        words.pop();
        words.push(">");
    }
    words.into_iter().map(Bytes::from).collect()
}

/// Returns what must come before the first option, the options, and what must come behind them.
fn parts(words: &'static str) -> (Vec<&'static str>, &'static str, Vec<&'static str>) {
    let (before, options) = words.split_once('[').unwrap_or((words, ""));
    let (mut depth, mut behind) = (1, Vec::new());
    for place in options.split_whitespace() {
        if depth + place.matches('[').count() == 0 {
            behind.push(place);
        }
        depth = depth + place.matches('[').count() - place.matches(']').count();
    }
    (before.split_whitespace().collect(), options, behind)
}

fn word(place: &'static str, random: &mut StdRng) -> &'static str {
    let choices: Vec<&str> = match place {
        "numkeys" | "numfields" => vec!["1"],
        "error_rate" => vec!["0.1", "1e-9"],
        _ if place.starts_with("key") || place.ends_with("key") => KEYS.to_vec(),
        _ if place.starts_with(|c: char| c.is_ascii_uppercase()) => place.split('|').collect(),
        _ => WORDS.to_vec(),
    };
    choices.choose(random).expect("there are some")
}

fn entry(random: &mut StdRng, stamp: u64, calls: &[Call]) -> Entry {
    let count = random.random_range(0..4);
    let calls: Vec<_> = (0..count).filter_map(|_| calls.choose(random).cloned()).collect();
    let (output_bytes_max, visits_max) = (random.random_range(0..2 << 20), 1_000);
    let options =
        BatchOptions { output_bytes_max, visits_max, seed: random.random(), ..Default::default() };
    // The shard is upgraded on the way.
    let release = if stamp < 20_000 { Release::V0_2 } else { Release::LATEST };
    let is_transaction = release != Release::V0_2 && random.random();
    let options = BatchOptions { release, is_transaction, ..options };
    let commands = vec![Command::Write(WriteRequest::batch(Vec::new(), calls, options))];
    Entry { stamp: LogTime(stamp), expired_max: 2, eviction: None, commands }
}

pub(super) fn rebuilt(state: &State) -> State {
    let mut loader = Loader::default();
    state.chunks().for_each(|chunk| loader.feed(&chunk).expect("the stream is whole"));
    loader.finish().expect("the stream is whole")
}

#[test]
fn replicas_agree_after_any_operations() {
    check_replicas("");
}

/// They rarely collide when mixed with other operations.
#[test]
fn replicas_agree_after_operations_on_streams() {
    check_replicas("X");
}

/// Tests check for overflow, which in a release build would give a wrong result instead.
#[test]
fn no_operation_overflows_on_extreme_numbers() {
    const EXTREMES: [&str; 8] = [
        "4294967296",
        "9223372036854775",
        "9223372036854775807",
        "-9223372036854775807",
        "-9223372036854775808",
        "18446744073709551615",
        "1e308",
        "inf",
    ];
    let states = FILLS.map(filled_by);
    let mut accepted = 0;
    for call in calls(&mut StdRng::seed_from_u64(crate::seed()), "") {
        let fits = |state: &&State| !run(state, &call).1.starts_with("WRONGTYPE");
        let states: Vec<_> = states.iter().filter(fits).collect();
        for (at, extreme) in (1..call.words.len()).flat_map(|at| EXTREMES.map(|it| (at, it))) {
            let mut call = call.clone();
            call.words[at] = extreme.into();
            if commands::check(&call, Release::LATEST).is_ok() {
                accepted += states.iter().filter(|it| run(it, &call).1.is_empty()).count();
            }
        }
    }
    assert!(10_000 < accepted, "only {accepted} calls got past their checks");
}

/// Returns a state in which these commands ran for each key, in the place of `_`.
pub(super) fn filled_by(commands: &[&'static str]) -> State {
    let all = Command::Own { slots: slots(&[(0, Slot::COUNT - 1)]), epoch: Epoch(1) };
    let mut state = State::default();
    state.apply(&Entry { stamp: LogTime(1), expired_max: 0, eviction: None, commands: vec![all] });
    for (key, command) in KEYS.iter().flat_map(|key| commands.iter().map(move |it| (key, it))) {
        let (after, error) = run(&state, &fill(command, key));
        assert_eq!(error, "", "{command}");
        state = after;
    }
    state
}

/// Returns the call of a command, with `key` in the place of `_`.
pub(super) fn fill(command: &str, key: &str) -> Call {
    let mut words = command.split(' ').map(|word| if word == "_" { key } else { word });
    let name = words.next().expect("it has a name");
    let (operation, _) = Operation::named(name.as_bytes()).expect("it is listed");
    Call { operation, words: words.map(|word| word.to_owned().into()).collect() }
}

/// Returns the state after a call, and the call's error or else an empty text.
pub(super) fn run(state: &State, call: &Call) -> (State, String) {
    let (mut state, calls) = (state.clone(), vec![call.clone()]);
    let options = BatchOptions { output_bytes_max: 1 << 10, visits_max: 100, ..Default::default() };
    let batch = WriteRequest::batch(Vec::new(), calls, options);
    let (stamp, commands) = (LogTime(1_800_000_000_000), vec![Command::Write(batch)]);
    let mut applied = state.apply(&Entry { stamp, expired_max: 0, eviction: None, commands });
    let CommandResult::Write(result) = applied.replies.remove(0).result else {
        panic!("{call:?} was refused")
    };
    let outputs = result.into_outputs().expect("nothing is watched");
    (state, if let Output::Failed(why) = &outputs[0] { why.to_string() } else { String::new() })
}

/// Or a value that was fetched would be stored by one replica and refused by another.
#[test]
fn a_lease_on_a_missing_key_outlives_a_snapshot() {
    let run = |state: &mut State, stamp: u64| {
        let (operation, _) = Operation::named(b"MISSLEASE").expect("it is listed");
        let calls = vec![Call { operation, words: vec!["a".into(), "5000".into()] }];
        let options =
            BatchOptions { output_bytes_max: 1_000, visits_max: 1_000, ..Default::default() };
        let batch = WriteRequest::batch(Vec::new(), calls, options);
        let commands = vec![Command::Write(batch)];
        state.apply(&Entry { stamp: LogTime(stamp), expired_max: 2, eviction: None, commands })
    };
    let mut state = filled_by(&[]);
    run(&mut state, 1_000);
    assert!(state.keyspace().iter().any(Stored::is_lease));
    let mut restored = rebuilt(&state);
    assert_eq!(restored, state);
    let (again, there) = (run(&mut state, 2_000), run(&mut restored, 2_000));
    assert_eq!(again, there);
    assert!(again.changes.keys.is_empty(), "it was granted twice");
}

fn check_replicas(name: &str) {
    let seed = crate::seed();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut state = filled_by(&[]);
    let (mut other, calls) = (state.clone(), calls(&mut random, name));
    for round in 0..3_000 {
        let entry = entry(&mut random, 1_000 + 20 * round, &calls);
        let (before, applied) = (state.clone(), state.apply(&entry));
        assert_eq!(applied, other.apply(&entry), "{entry:?}");
        if !applied.changes.is_incomplete {
            super::events::check(&before, &applied.changes.events, &state);
        }
        if round % 40 == 0 {
            other = rebuilt(&state);
            assert_eq!(other, state);
            let bytes = state.keyspace().iter().map(counted_bytes).sum::<u64>();
            assert_eq!(state.bytes(), bytes);
        }
    }
    assert_eq!(state.hash(), other.hash());
}
