//! A request that is logged in pieces takes effect at once, or not at all.

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_codec::limits::{COMMAND_BYTES_MAX, PIECE_BYTES, UPLOAD_IDLE_MS_MAX};
use steadfast_codec::types::{LogTime, Slot};
use steadfast_codec::{Decode, Encode};
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::reply::LogCommandResult;
use steadfast_state::entry::request::{KeyCommand, Upload, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands, codec};
use steadfast_state::machine::ShardStateMachine;

use super::codec::unhex;
use super::operations::{call_for_key, snapshot_round_trip, state_filled_by};
use super::transactions::{apply_batch, batch_entry, parse_batch, with_batch_options};

const MIB: usize = 1 << 20;

fn upload(id: u64) -> Upload {
    Upload { id, slot: Slot::new(5).expect("a slot") }
}

/// Returns a batch whose values may have 4 MiB. The word `LONG` stands for 3 MiB.
fn large_batch(commands: &str) -> WriteRequest {
    let mut batch = with_batch_options(parse_batch(commands), |it| it.value_bytes_max = 4 << 20);
    for command in &mut batch.commands {
        let KeyCommand::Call(call) = command else { unreachable!("it has only calls") };
        call.args.iter_mut().filter(|arg| *arg == "LONG").for_each(|arg| *arg = vec![b'v'; 3 * MIB].into());
    }
    batch
}

fn pieces(id: u64, request: &WriteRequest) -> Vec<WriteRequest> {
    let pieces: Vec<_> = upload(id).pieces_of(request, 7 << 20).collect();
    assert!(upload(id).pieces(request.to_bytes(), 7 << 20).eq(pieces.iter().cloned()));
    pieces
}

/// Applies a step as a follower does: from the bytes of its entry. Returns whether the shard had, or took, the upload.
fn apply_step(state: &mut ShardStateMachine, step: &WriteRequest) -> bool {
    let entry = codec::decode_entry(&codec::encode_entry(&batch_entry(state, step.clone()))).expect("it was encoded");
    state.apply(&entry).replies[0].result != LogCommandResult::NoUpload
}

fn run(state: &mut ShardStateMachine, batch: WriteRequest) -> Vec<RedisReply> {
    apply_batch(state, batch).0.expect("it has no conditions")
}

fn length(state: &ShardStateMachine, key: &str) -> RedisReply {
    run(&mut state.clone(), parse_batch(&format!("STRLEN {key}"))).remove(0)
}

#[test]
fn an_upload_changes_nothing_until_its_commit_and_survives_snapshots_and_resends() {
    let request = large_batch("SET a LONG | INCR b");
    let (mut state, mut direct) = (state_filled_by(&[]), state_filled_by(&[]));
    for piece in pieces(1, &request) {
        assert!(apply_step(&mut state, &piece));
        let restored = snapshot_round_trip(&state);
        assert!(restored == state && state.key_count() == 0);
        state = restored;
        assert!(apply_step(&mut state, &piece), "it is resent");
    }
    let commit = upload(1).commit(&request);
    assert_eq!(run(&mut state, commit.clone()), run(&mut direct, request));
    assert!(state == direct && length(&state, "a") == RedisReply::Integer(3 << 20));
    assert!(!apply_step(&mut state, &commit), "it is applied once");
}

#[test]
fn an_incomplete_upload_cannot_be_committed() {
    let request = large_batch("SET a LONG");
    let (mut state, pieces) = (state_filled_by(&[]), pieces(1, &request));
    assert!(apply_step(&mut state, &pieces[0]) && !apply_step(&mut state, &pieces[2]));
    assert!(!apply_step(&mut state, &upload(1).commit(&request)));
    assert!(state == state_filled_by(&[]));
}

#[test]
fn uploads_are_bounded_and_abandoned_ones_expire() {
    let (request, mut state) = (large_batch("SET a LONG"), state_filled_by(&[]));
    let begin = |state: &mut ShardStateMachine, id| apply_step(state, &pieces(id, &request)[0]);
    assert_eq!([1, 2, 3].map(|id| begin(&mut state, id)), [true, true, false]);
    assert!(apply_step(&mut state, &upload(1).discard()) && begin(&mut state, 3));
    let stamp = LogTime(state.now().0 + UPLOAD_IDLE_MS_MAX);
    assert_eq!(state.next_deadline(), Some(stamp), "an idle shard must tick");
    state.apply(&TimestampedLogCommands { stamp, commands: Vec::new(), ..batch_entry(&state, request.clone()) });
    assert_eq!(state.next_deadline(), None);
    assert!(!apply_step(&mut state, &pieces(2, &request)[1]));
}

#[test]
fn strings_grow_to_the_limit_in_their_entry() {
    let grow = "SETBIT a 10000000 1 | SETRANGE b 4194303 x | APPEND b x | SETBIT a 33554432 1";
    let outputs = run(&mut state_filled_by(&[]), large_batch(grow));
    assert_eq!(outputs[..2], [RedisReply::Integer(0), RedisReply::Integer(4 << 20)]);
    assert!(outputs[2..].iter().all(|it| it.failure().is_some_and(|why| why.message().contains("value_bytes_max"))));
    let without_limit = run(&mut state_filled_by(&[]), parse_batch("SETRANGE b 1048576 x"));
    assert!(without_limit[0].failure().is_some());
}

#[test]
fn a_script_takes_and_writes_more_than_an_entry() {
    let mut request = large_batch("EVAL - 2 a b LONG");
    let KeyCommand::Call(call) = &mut request.commands[0] else { unreachable!("it is a call") };
    call.args[0] = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('APPEND', KEYS[2], ARGV[1] .. 'x')".into();
    let mut state = state_filled_by(&[]);
    pieces(1, &request).iter().for_each(|piece| assert!(apply_step(&mut state, piece)));
    let commit = upload(1).commit(&request);
    let effects =
        state.clone().expand_scripts_into_writes(batch_entry(&state, commit.clone()), &mut steadfast_lua::run_script);
    assert!(effects.pieces.len() == 6 * MIB / PIECE_BYTES + 1 && effects.entry.encoded_len() < COMMAND_BYTES_MAX);
    assert_eq!(run(&mut state, commit), [RedisReply::Integer((3 << 20) + 1)]);
    assert_eq!(length(&state, "a"), RedisReply::Integer(3 << 20));
}

#[test]
fn counts_of_words_and_calls_may_exceed_16_bits() {
    for count in [65_534, 65_535, 65_536] {
        let call = RedisCall { args: vec![Bytes::new(); count], ..call_for_key("DEL", "") };
        let mut batch = parse_batch("GET a");
        batch.commands =
            [call].into_iter().chain(vec![call_for_key("DEL", ""); count - 1]).map(KeyCommand::Call).collect();
        assert!(LogCommand::from_bytes(batch.to_bytes()) == Ok(LogCommand::Write(batch)), "{count}");
    }
}

/// These bytes are on users' disks.
#[test]
fn upload_encodings_are_stable_and_damaged_ones_are_refused_or_read_back() {
    let piece = upload(7).pieces(Bytes::from_static(b"ab"), 9).next().expect("there is one");
    let batch_commit = "02 00 07 6000 000000c8 0000000a 0000000000000000 0000 0000 0003 00 0000 00400000";
    let mut random = StdRng::seed_from_u64(crate::test_seed());
    for (step, golden) in [
        (piece, "01 00000000 00000002 00000009 00000002 6162 01"),
        (upload(7).commit(&large_batch("GET a")), batch_commit),
        (upload(7).discard(), "03 01"),
    ] {
        let bytes = unhex(&format!("08 0000000000000007 0005 {golden}"));
        assert_eq!(step.to_bytes(), bytes);
        assert_eq!(LogCommand::from_bytes(bytes.clone()), Ok(LogCommand::Write(step)));
        for _ in 0..2_000 {
            let mut damaged = bytes.to_vec();
            damaged[random.random_range(1..bytes.len())] = random.random();
            if let Ok(LogCommand::Write(step)) = LogCommand::from_bytes(&damaged[..]) {
                assert_eq!(step.to_bytes(), damaged);
                apply_step(&mut state_filled_by(&[]), &step);
            }
        }
    }
}
