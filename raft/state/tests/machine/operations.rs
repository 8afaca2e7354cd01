//! Random operations: replicas agree, whatever state they started from.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{LogTime, ReleaseVersion, Slot, SlotMapEpoch};
use steadfast_state::commands::{self, CommandSpec, OPERATIONS};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::LogCommandResult;
use steadfast_state::entry::request::{BatchExecutionContext, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::content::SnapshotStateLoader;
use steadfast_state::machine::{ShardStateMachine, StoredKeyValue};

use crate::codec::slot_ranges;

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
pub(super) fn random_calls(random: &mut StdRng, name: &str) -> Vec<RedisCall> {
    let mut calls = Vec::new();
    // These tests expect events for each key, in one database.
    let operations = (1..).zip(OPERATIONS).filter(|(_, it)| it.name.starts_with(name) && it.name != "SWAPDB");
    for (number, operation) in operations {
        let before = calls.len();
        let tried = (0..2_000).map(|_| RedisCall::new(number, random_args(operation, random)));
        calls.extend(tried.filter(|call| commands::validate_call(call, ReleaseVersion::LATEST).is_ok()).take(10));
        // These need a dump payload.
        let is_met = before < calls.len() || ["RESTORE", "XLOAD", "BF.LOAD"].contains(&operation.name);
        assert!(is_met, "chance finds no words for {}", operation.name);
    }
    calls
}

/// Draws an operation's required arguments, and some optional ones.
fn random_args(operation: &CommandSpec, random: &mut StdRng) -> Vec<Bytes> {
    let (before, options, behind) = split_synopsis(match operation.name {
        // One of several ways to say where.
        "GEOSEARCH" => "key FROMMEMBER member BYRADIUS radius M|KM [ASC|DESC COUNT ANY WITHDIST]",
        "GEOSEARCHSTORE" => "destination source FROMMEMBER member BYRADIUS radius M [STOREDIST]",
        "XCFGSET" => "key IDMP-DURATION|IDMP-MAXSIZE count",
        _ => operation.synopsis,
    });
    let mut args: Vec<_> = before.iter().map(|place| random_arg(place, random)).collect();
    // Some also have required arguments after their options.
    let options = options.split(|c: char| !c.is_ascii_alphanumeric());
    let options: Vec<&str> = options.filter(|arg| !arg.is_empty()).chain(WORDS).collect();
    for _ in 0..random.random_range(0..4) {
        args.push(*options.choose(random).expect("there are some"));
    }
    args.extend(behind.iter().map(|place| random_arg(place, random)));
    if operation.name == "XREADGROUP" && random.random() {
        args.pop();
        args.push(">");
    }
    args.into_iter().map(Bytes::from).collect()
}

/// Returns what must come before the first option, the options, and what must come behind them.
fn split_synopsis(args: &'static str) -> (Vec<&'static str>, &'static str, Vec<&'static str>) {
    let (before, options) = args.split_once('[').unwrap_or((args, ""));
    let (mut depth, mut behind) = (1, Vec::new());
    for place in options.split_whitespace() {
        if depth + place.matches('[').count() == 0 {
            behind.push(place);
        }
        depth = depth + place.matches('[').count() - place.matches(']').count();
    }
    (before.split_whitespace().collect(), options, behind)
}

fn random_arg(place: &'static str, random: &mut StdRng) -> &'static str {
    let choices: Vec<&str> = match place {
        "numkeys" | "numfields" | "numids" => vec!["1"],
        "error_rate" => vec!["0.1", "1e-9"],
        _ if place.starts_with("key") || place.ends_with("key") => KEYS.to_vec(),
        _ if place.starts_with(|c: char| c.is_ascii_uppercase()) => place.split('|').collect(),
        _ => WORDS.to_vec(),
    };
    choices.choose(random).expect("there are some")
}

fn random_entry(random: &mut StdRng, stamp: u64, calls: &[RedisCall]) -> TimestampedLogCommands {
    let count = random.random_range(0..4);
    let calls: Vec<_> = (0..count).filter_map(|_| calls.choose(random).cloned()).collect();
    let (output_bytes_max, visits_max) = (random.random_range(0..2 << 20), 1_000);
    let options = BatchExecutionContext { output_bytes_max, visits_max, seed: random.random(), ..Default::default() };
    // The shard is upgraded on the way.
    let release = if stamp < 20_000 { ReleaseVersion::V0_2 } else { ReleaseVersion::LATEST };
    let is_transaction = release != ReleaseVersion::V0_2 && random.random();
    let item_bytes_min = if release == ReleaseVersion::V0_2 { 0 } else { options.seed.to_le_bytes()[0] };
    let options = BatchExecutionContext { release, is_transaction, item_bytes_min, ..options };
    let commands = vec![LogCommand::Write(WriteRequest::batch(Vec::new(), calls, options))];
    TimestampedLogCommands { stamp: LogTime(stamp), expired_max: 2, eviction: None, commands }
}

pub(super) fn snapshot_round_trip(state: &ShardStateMachine) -> ShardStateMachine {
    let mut loader = SnapshotStateLoader::default();
    state.snapshot_chunks().for_each(|chunk| loader.feed(&chunk).expect("the stream is whole"));
    loader.finish().expect("the stream is whole")
}

#[test]
fn replicas_agree_after_any_operations() {
    assert_replicas_agree("");
}

/// They rarely collide when mixed with other operations.
#[test]
fn replicas_agree_after_operations_on_streams() {
    assert_replicas_agree("X");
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
    let states = FILLS.map(state_filled_by);
    let mut accepted = 0;
    for call in random_calls(&mut StdRng::seed_from_u64(crate::test_seed()), "") {
        let fits = |state: &&ShardStateMachine| !run_call(state, &call).1.starts_with("WRONGTYPE");
        let states: Vec<_> = states.iter().filter(fits).collect();
        for (at, extreme) in (1..call.args.len()).flat_map(|at| EXTREMES.map(|it| (at, it))) {
            let mut call = call.clone();
            call.args[at] = extreme.into();
            if commands::validate_call(&call, ReleaseVersion::LATEST).is_ok() {
                accepted += states.iter().filter(|it| run_call(it, &call).1.is_empty()).count();
            }
        }
    }
    assert!(10_000 < accepted, "only {accepted} calls got past their checks");
}

/// Returns a state in which these commands ran for each key, in the place of `_`.
pub(super) fn state_filled_by(commands: &[&'static str]) -> ShardStateMachine {
    let all = LogCommand::OwnSlots { slots: slot_ranges(&[(0, Slot::COUNT - 1)]), epoch: SlotMapEpoch(1) };
    let mut state = ShardStateMachine::default();
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands: vec![all] });
    for (key, command) in KEYS.iter().flat_map(|key| commands.iter().map(move |it| (key, it))) {
        let (after, error) = run_call(&state, &call_for_key(command, key));
        assert_eq!(error, "", "{command}");
        state = after;
    }
    state
}

/// Returns the call of a command, with `key` in the place of `_`.
pub(super) fn call_for_key(command: &str, key: &str) -> RedisCall {
    let mut words = command.split(' ').map(|arg| if arg == "_" { key } else { arg });
    let name = words.next().expect("it has a name");
    let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is listed");
    RedisCall::new(operation, words.map(|arg| arg.to_owned().into()).collect())
}

/// Returns the state after a call, and the call's error or else an empty text.
pub(super) fn run_call(state: &ShardStateMachine, call: &RedisCall) -> (ShardStateMachine, String) {
    let (mut state, calls) = (state.clone(), vec![call.clone()]);
    let options = BatchExecutionContext { output_bytes_max: 1 << 10, visits_max: 100, ..Default::default() };
    let batch = WriteRequest::batch(Vec::new(), calls, options);
    let (stamp, commands) = (LogTime(1_800_000_000_000), vec![LogCommand::Write(batch)]);
    let mut applied = state.apply(&TimestampedLogCommands { stamp, expired_max: 0, eviction: None, commands });
    let LogCommandResult::Write(result) = applied.replies.remove(0).result else { panic!("{call:?} was refused") };
    let outputs = result.into_call_replies().expect("nothing is watched");
    (state, if let RedisReply::Failed(why) = &outputs[0] { why.to_string() } else { String::new() })
}

/// Or a value that was fetched would be stored by one replica and refused by another.
#[test]
fn cache_fill_lease_on_a_missing_key_survives_a_snapshot() {
    let run = |state: &mut ShardStateMachine, stamp: u64| {
        let (operation, _) = CommandSpec::by_name(b"MISSLEASE").expect("it is listed");
        let calls = vec![RedisCall::new(operation, vec!["a".into(), "5000".into()])];
        let options = BatchExecutionContext { output_bytes_max: 1_000, visits_max: 1_000, ..Default::default() };
        let batch = WriteRequest::batch(Vec::new(), calls, options);
        let commands = vec![LogCommand::Write(batch)];
        state.apply(&TimestampedLogCommands { stamp: LogTime(stamp), expired_max: 2, eviction: None, commands })
    };
    let mut state = state_filled_by(&[]);
    run(&mut state, 1_000);
    assert!(state.keyspace().iter().any(StoredKeyValue::is_miss_lease));
    let mut restored = snapshot_round_trip(&state);
    assert_eq!(restored, state);
    let (again, there) = (run(&mut state, 2_000), run(&mut restored, 2_000));
    assert_eq!(again, there);
    assert!(again.changes.keys.is_empty(), "it was granted twice");
}

fn assert_replicas_agree(name: &str) {
    let seed = crate::test_seed();
    println!("seed {seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let mut state = state_filled_by(&[]);
    let (mut other, calls) = (state.clone(), random_calls(&mut random, name));
    for round in 0..3_000 {
        let entry = random_entry(&mut random, 1_000 + 20 * round, &calls);
        let (before, applied) = (state.clone(), state.apply(&entry));
        assert_eq!(applied, other.apply(&entry), "{entry:?}");
        if !applied.changes.is_incomplete {
            super::events::assert_events_explain_diff(&before, &applied.changes, &state);
        }
        if round % 40 == 20 {
            drop(before);
            super::relocation::move_everything(&mut state);
        }
        if round % 40 == 0 {
            other = snapshot_round_trip(&state);
            assert_eq!(other, state);
            let bytes = state.keyspace().iter().map(|it| state.keyspace().accounted_bytes(it)).sum::<u64>();
            assert_eq!(state.bytes(), bytes);
        }
    }
    assert_eq!(state.content_hash(), other.content_hash());
}
