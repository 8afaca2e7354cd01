//! Operations given by their arguments: their encoding, and the memory reserved for them.

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{Epoch, Key, LogTime, Revision, Slot};
use steadfast_codec::{Decode, Encode, limits};
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::{Call, DEPTH_MAX, Output};
use steadfast_state::entry::reply::{KeyResult, WriteResult};
use steadfast_state::entry::request::{
    BatchOptions, Condition, Predicate, RequestMode, WriteRequest,
};
use steadfast_state::entry::{Command, Entry};
use steadfast_state::machine::State;

use super::codec::check_round_trip;

fn call(name: &str, words: Vec<Bytes>) -> Call {
    let (operation, _) = Operation::named(name.as_bytes()).expect("it is listed");
    Call { operation, words }
}

fn text(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

#[test]
fn batches_and_their_answers_keep_their_bytes() {
    let key = Key::try_from(text("k")).expect("a short key");
    let calls = vec![call("SET", vec![text("k"), text("v")]), call("TTL", vec![text("k")])];
    let predicate = Predicate::Unchanged { revision: Revision(7), since: None };
    let options =
        BatchOptions { output_bytes_max: 9, visits_max: 5, seed: 3, ..Default::default() };
    let batch =
        Command::Write(WriteRequest::batch(vec![Condition { key, predicate }], calls, options));
    let mut out = BytesMut::new();
    batch.put(&mut out);
    assert_eq!((out[0], out.len()), (7, batch.encoded_len()));
    let golden = "\\x00\\x01\\x00\\x01k\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x07\\x00\\x00\\x00\\t\
        \\x00\\x00\\x00\\x05\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x03\
        \\x00\\x02\\x00\\x12\\x00\\x02\\x00\\x00\\x00\\x01k\\x00\\x00\\x00\\x01v\
        \\x00\\x07\\x00\\x01\\x00\\x00\\x00\\x01k";
    assert_eq!(out[1..].escape_ascii().to_string(), golden);
    let bytes = out.freeze();
    assert_eq!(Command::get(&mut bytes.clone()), Ok(batch));
    assert!((0..bytes.len()).all(|len| Command::get(&mut bytes.slice(..len)).is_err()));

    let outputs = vec![
        Output::Nil,
        Output::Done,
        Output::Integer(-1),
        Output::Bytes(text("v")),
        Output::Status("string".into()),
        Output::List(vec![Output::Integer(1), Output::Nil]),
        Output::Map(vec![(Output::Bytes(text("a")), Output::Done)]),
        Output::Pairs(vec![(Output::Bytes(text("a")), Output::Number("1.5".to_owned()))]),
        Output::Named(vec![(Output::Bytes(text("a")), Output::List(vec![Output::Nil]))]),
        Output::Set(vec![Output::Bytes(text("a"))]),
        Output::Failed("no".into()),
    ];
    let ran = WriteResult::executed(outputs.into_iter().map(KeyResult::Output));
    for result in [WriteResult::ConditionFailed { current: None }, ran] {
        check_round_trip(&result, &RequestMode::Batch(BatchOptions::default()));
    }
    let deep = (0..=DEPTH_MAX).fold(Output::Nil, |inner, _| Output::List(vec![inner]));
    let mut out = BytesMut::new();
    deep.put(&mut out);
    assert!(Output::get(&mut out.freeze()).is_err(), "lists within lists are bounded");
}

/// A node compares the upper bound with its memory first, and looks closer only past it.
#[test]
fn no_batch_adds_more_than_its_upper_bound() {
    let all = Slot::new(0).expect("the first")..=Slot::new(Slot::COUNT - 1).expect("the last");
    let own = Command::Own { slots: vec![all], epoch: Epoch(1) };
    let mut state = State::default();
    let large = Bytes::from(vec![b'v'; limits::VALUE_BYTES_MAX]);
    let many = (0..6).flat_map(|n| [Bytes::from(format!("{{a}}{n}")), large.clone()]).collect();
    let set = call("SET", vec![text("{a}from"), large.clone()]);
    let run = |calls: Vec<Call>| {
        let (output_bytes_max, visits_max) = (1 << 20, 1 << 20);
        let options = BatchOptions { output_bytes_max, visits_max, ..Default::default() };
        Command::Write(WriteRequest::batch(Vec::new(), calls, options))
    };
    let commands = vec![own, run(vec![set])];
    state.apply(&Entry { stamp: LogTime(1), expired_max: 0, eviction: None, commands });
    for (calls, least) in [
        (vec![call("MSET", many)], 6 << 20),
        (vec![call("COPY", vec![text("{a}from"), text("{a}to")])], 1 << 20),
        (vec![call("SETBIT", vec![text("{a}bits"), text("8388607"), text("1")])], 1 << 20),
    ] {
        let command = run(calls);
        let growth = state.growth(&command);
        assert!(least <= growth.bytes && growth.bytes <= State::growth_max(&command), "{growth:?}");
        assert!(1 << 20 < growth.key_bytes && growth.key_bytes <= state.key_bytes_max(&command));
    }
}
