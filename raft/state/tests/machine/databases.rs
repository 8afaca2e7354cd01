//! Databases do not touch each other, and keys of any length and content survive a snapshot.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::limits;
use steadfast_codec::types::{Database, Key, LogTime, ReleaseVersion, Value};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::{LogCommandResult, WriteResult};
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::keyspace::charge::KEY_OVERHEAD_BYTES_MAX;
use steadfast_state::machine::ShardStateMachine;
use steadfast_state::values::collection::KeyContent;

use super::operations::{FILLS, call_for_key, random_calls, snapshot_round_trip, state_filled_by};
use super::transactions::{apply_batch, parse_batch, with_batch_options};

fn db(number: u8) -> Database {
    Database::new(number).unwrap()
}

fn call_in(number: u8, command: &str) -> RedisCall {
    RedisCall { db: db(number), ..call_for_key(command, "") }
}

/// Applies a request as a follower would, from its bytes.
fn apply(state: &mut ShardStateMachine, request: WriteRequest) -> WriteResult {
    let commands = vec![LogCommand::Write(request)];
    let entry = TimestampedLogCommands { stamp: LogTime(1_000), expired_max: 9, eviction: None, commands };
    let entry = codec::decode_entry(&codec::encode_entry(&entry)).unwrap();
    let LogCommandResult::Write(result) = state.apply(&entry).replies.remove(0).result else { panic!("refused") };
    result
}

fn run(state: &mut ShardStateMachine, calls: impl IntoIterator<Item = RedisCall>) -> Vec<RedisReply> {
    let (release, output_bytes_max, visits_max) = (ReleaseVersion::LATEST, 4 << 10, 100);
    let options =
        BatchExecutionContext { release, is_transaction: true, output_bytes_max, visits_max, ..Default::default() };
    apply(state, WriteRequest::batch(Vec::new(), calls, options)).into_call_replies().unwrap()
}

fn contents(state: &ShardStateMachine, db: Database) -> Vec<(Vec<u8>, KeyContent, Option<LogTime>)> {
    let stored = state.scan(db, b"", b"").filter_map(|(_, stored)| stored);
    stored.map(|it| (it.key().to_vec(), it.content(), it.deadline())).collect()
}

#[test]
fn each_database_behaves_as_if_it_were_alone() {
    let mut random = StdRng::seed_from_u64(crate::test_seed());
    let mut calls = random_calls(&mut random, "");
    // Revisions are counted per shard, and these show them.
    let shows_revision = ["ITEMS", "KEYVERSION", "MISSLEASE"].map(|name| call_for_key(name, "").operation);
    calls.retain(|call| call.as_script().is_none() && !shows_revision.contains(&call.operation));
    calls.retain(|call| !call.name().starts_with("MC."));
    calls.retain(|call| call.stored_keys().all(|key| key.db() == Database::ZERO));
    calls.retain(|call| !call.args.iter().any(|arg| arg == "DB"));
    let mut shared = state_filled_by(&[]);
    let mut alone = [0, 1, 15].map(|number| (db(number), shared.clone()));
    for round in 0..4_000 {
        let (db, own) = &mut alone[random.random_range(0..3)];
        let mut batch = vec![calls.choose(&mut random).unwrap().clone()];
        if round % 4 == 0 {
            let key = *["a", "b", "c", "d"].choose(&mut random).unwrap();
            let fill = ["DEL _"].iter().chain(*FILLS.choose(&mut random).unwrap());
            batch.extend(fill.map(|command| call_for_key(command, key)));
        }
        let replies = run(&mut shared, batch.iter().map(|call| RedisCall { db: *db, ..call.clone() }));
        assert_eq!(replies, run(own, batch.clone()), "{batch:?} in {db}");
    }
    for (db, own) in &alone {
        assert_eq!(contents(&shared, *db), contents(own, Database::ZERO));
    }
    assert_eq!(snapshot_round_trip(&shared), shared);
}

#[test]
fn empty_long_and_binary_keys_are_stored_and_flushed_per_database() {
    let lengths = [0, 1, 1_024, 1_025, 32_764, 32_765, 32_767, 65_535, 65_536, limits::LONG_KEY_BYTES_MAX];
    let mut state = state_filled_by(&[]);
    for (number, len) in [0, 1].into_iter().flat_map(|db| lengths.map(|len| (db, len))) {
        let mut call = call_in(number, "SET _ v EX 9");
        call.args[0] = vec![0xff; len].into();
        assert_eq!(run(&mut state, [call]), [RedisReply::Done]);
    }
    let bytes: u64 = lengths.iter().map(|len| *len as u64 + 1 + KEY_OVERHEAD_BYTES_MAX).sum();
    assert_eq!(state.bytes(), 2 * bytes, "a key counts as in release 0.2");
    assert_eq!(snapshot_round_trip(&state), state);
    let kept = contents(&state, db(1));
    assert_eq!(kept.iter().map(|(name, ..)| name.len()).collect::<Vec<_>>(), lengths);
    assert_eq!(contents(&state, db(0)), kept);
    run(&mut state, [call_in(0, "DELPREFIX _ 1 ALL")]);
    assert_eq!((contents(&state, db(0)), contents(&state, db(1))), (Vec::new(), kept));
    assert_eq!(snapshot_round_trip(&state), state);
}

#[test]
fn undone_transaction_takes_back_what_it_moved_and_copied() {
    let mut state = state_filled_by(&[]);
    let mut large = call_in(0, "SET large _");
    large.args[1] = vec![0; 5_000].into();
    run(&mut state, [large, call_in(0, "SET a 1")]);
    let before = state.clone();
    let replies = run(&mut state, ["COPY a b DB 2", "MOVE a 1", "GET large"].map(|command| call_in(0, command)));
    assert!(replies.len() == 1 && replies[0].failure().is_some(), "{replies:?}");
    assert_eq!(state, before);
}

#[test]
fn a_swap_of_nothing_but_expired_keys_changes_nothing() {
    let mut state = state_filled_by(&[]);
    run(&mut state, [call_in(1, "SET a 1 PX 5")]);
    state.apply(&TimestampedLogCommands { stamp: LogTime(2_000), expired_max: 0, eviction: None, commands: vec![] });
    let before = state.clone();
    let batch = with_batch_options(parse_batch("SWAPDB 0 1"), |it| it.release = ReleaseVersion::LATEST);
    assert_eq!(apply_batch(&mut state, batch).0, Some(vec![RedisReply::Done]));
    assert_eq!((state.key_count(), state.revision()), (1, before.revision()));
}

#[test]
fn a_key_in_another_database_needs_the_snapshot_of_0_3() {
    // A put names no release, yet its snapshot must not look like one of 0.2.
    let mut state = state_filled_by(&[]);
    let (key, value) = (Key::new(db(1), "k".into()).unwrap(), Value::try_from(Bytes::new()).unwrap());
    apply(&mut state, KeyCommand::Put { key, value, ttl: None }.into());
    assert_eq!(state.snapshot_chunks().next().unwrap()[0], 8);
}
