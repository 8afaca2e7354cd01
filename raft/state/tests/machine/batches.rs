//! Operations given by their arguments: their encoding, and the memory reserved for them.

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{Key, LogTime, Revision, Slot, SlotMapEpoch};
use steadfast_codec::{Decode, Encode, limits};
use steadfast_state::commands::CommandSpec;
use steadfast_state::entry::call::{DEPTH_MAX, RedisCall, RedisReply};
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::{Atomicity, BatchExecutionContext, Condition, Predicate, WriteRequest};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::ShardStateMachine;

use super::codec::check_round_trip;

fn redis_call(name: &str, args: Vec<Bytes>) -> RedisCall {
    let (operation, _) = CommandSpec::by_name(name.as_bytes()).expect("it is listed");
    RedisCall::new(operation, args)
}

fn static_bytes(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

#[test]
fn batch_and_reply_encodings_are_stable() {
    let key = Key::try_from(static_bytes("k")).expect("a short key");
    let calls =
        vec![redis_call("SET", vec![static_bytes("k"), static_bytes("v")]), redis_call("TTL", vec![static_bytes("k")])];
    let predicate = Predicate::Unchanged { revision: Revision(7), since: None };
    let options = BatchExecutionContext { output_bytes_max: 9, visits_max: 5, seed: 3, ..Default::default() };
    let batch = LogCommand::Write(WriteRequest::batch(vec![Condition { key, predicate }], calls, options));
    let mut out = BytesMut::new();
    batch.put(&mut out);
    assert_eq!((out[0], out.len()), (7, batch.encoded_len()));
    let golden = "\\x00\\x01\\x00\\x01k\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x07\\x00\\x00\\x00\\t\
        \\x00\\x00\\x00\\x05\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x03\
        \\x00\\x02\\x00\\x12\\x00\\x02\\x00\\x00\\x00\\x01k\\x00\\x00\\x00\\x01v\
        \\x00\\x07\\x00\\x01\\x00\\x00\\x00\\x01k";
    assert_eq!(out[1..].escape_ascii().to_string(), golden);
    let bytes = out.freeze();
    assert_eq!(LogCommand::get(&mut bytes.clone()), Ok(batch));
    assert!((0..bytes.len()).all(|len| LogCommand::get(&mut bytes.slice(..len)).is_err()));

    let outputs = vec![
        RedisReply::Nil,
        RedisReply::Done,
        RedisReply::Integer(-1),
        RedisReply::Bytes(static_bytes("v")),
        RedisReply::Status("string".into()),
        RedisReply::List(vec![RedisReply::Integer(1), RedisReply::Nil]),
        RedisReply::Map(vec![(RedisReply::Bytes(static_bytes("a")), RedisReply::Done)]),
        RedisReply::Pairs(vec![(RedisReply::Bytes(static_bytes("a")), RedisReply::Number("1.5".to_owned()))]),
        RedisReply::Named(vec![(RedisReply::Bytes(static_bytes("a")), RedisReply::List(vec![RedisReply::Nil]))]),
        RedisReply::Set(vec![RedisReply::Bytes(static_bytes("a"))]),
        RedisReply::Failed("no".into()),
        RedisReply::Boolean(true),
        RedisReply::BigNumber("12".to_owned()),
        RedisReply::verbatim(b"md", b"text"),
    ];
    let ran = WriteResult::executed(outputs.into_iter().map(KeyCommandResult::Output));
    for result in [WriteResult::ConditionFailed { current: None }, ran] {
        check_round_trip(&result, &Atomicity::Batch(BatchExecutionContext::default()));
    }
    let deep = (0..=DEPTH_MAX).fold(RedisReply::Nil, |inner, _| RedisReply::List(vec![inner]));
    let mut out = BytesMut::new();
    deep.put(&mut out);
    // With the stack of a server's thread.
    let decoding = std::thread::Builder::new().stack_size(8 << 20).spawn(|| RedisReply::get(&mut out.freeze()));
    assert!(decoding.unwrap().join().unwrap().is_err(), "lists within lists are bounded");
}

/// A node compares the upper bound with its memory first, and looks closer only past it.
#[test]
fn batch_memory_growth_never_exceeds_its_estimated_bound() {
    let all = Slot::new(0).expect("the first")..=Slot::new(Slot::COUNT - 1).expect("the last");
    let own = LogCommand::OwnSlots { slots: vec![all], epoch: SlotMapEpoch(1) };
    let mut state = ShardStateMachine::default();
    let large = Bytes::from(vec![b'v'; limits::VALUE_BYTES_MAX]);
    let many = (0..6).flat_map(|n| [Bytes::from(format!("{{a}}{n}")), large.clone()]).collect();
    let set = redis_call("SET", vec![static_bytes("{a}from"), large.clone()]);
    let run = |calls: Vec<RedisCall>| {
        let (output_bytes_max, visits_max) = (1 << 20, 1 << 20);
        let options = BatchExecutionContext { output_bytes_max, visits_max, ..Default::default() };
        LogCommand::Write(WriteRequest::batch(Vec::new(), calls, options))
    };
    let commands = vec![own, run(vec![set])];
    state.apply(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    for (calls, least) in [
        (vec![redis_call("MSET", many)], 6 << 20),
        (vec![redis_call("COPY", vec![static_bytes("{a}from"), static_bytes("{a}to")])], 1 << 20),
        (
            vec![redis_call("SETBIT", vec![static_bytes("{a}bits"), static_bytes("8388607"), static_bytes("1")])],
            1 << 20,
        ),
    ] {
        let command = run(calls);
        let growth = state.measure_growth_by_dry_run(&command, u64::MAX);
        assert!(least <= growth.bytes && growth.bytes <= ShardStateMachine::growth_max(&command), "{growth:?}");
        assert!(1 << 20 < growth.key_bytes && growth.key_bytes <= state.largest_value_bound_after(&command));
    }
    // The trial ends before the deletion that would make up for the growth.
    let set_bit = |key| redis_call("SETBIT", vec![static_bytes(key), static_bytes("8388607"), static_bytes("1")]);
    let both =
        run(vec![set_bit("{a}1"), set_bit("{a}2"), redis_call("DEL", ["{a}1", "{a}2"].map(static_bytes).into())]);
    let growths = [3 << 20, 1 << 20].map(|growth_max| state.measure_growth_by_dry_run(&both, growth_max).bytes);
    assert_eq!(growths, [0, u64::MAX]);
}
