//! Operations given by their arguments: their encoding, and the memory reserved for them.

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{Epoch, Key, LogTime, Revision, Slot};
use steadfast_codec::{Decode, Encode, Format, limits};
use steadfast_state::commands::Operation;
use steadfast_state::entry::call::{Batch, Call, DEPTH_MAX, OUTPUTS, Output};
use steadfast_state::entry::{Command, Entry};
use steadfast_state::machine::State;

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
    let watched = vec![(key, Revision(7))];
    let batch =
        Batch { watched, output_bytes_max: 9, visits_max: 5, seed: 3, calls, ..Batch::default() };
    let mut out = BytesMut::new();
    batch.put(&mut out);
    assert_eq!(out.len(), batch.encoded_len());
    let golden = "\\x00\\x01\\x00\\x01k\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x07\\x00\\x00\\x00\\t\
        \\x00\\x00\\x00\\x05\\x00\\x00\\x00\\x00\\x00\\x00\\x00\\x03\
        \\x00\\x02\\x00\\x12\\x00\\x02\\x00\\x00\\x00\\x01k\\x00\\x00\\x00\\x01v\
        \\x00\\x07\\x00\\x01\\x00\\x00\\x00\\x01k";
    assert_eq!(out.escape_ascii().to_string(), golden);
    let bytes = out.freeze();
    assert_eq!(Batch::get(&mut bytes.clone()), Ok(batch));
    assert!((0..bytes.len()).all(|len| Batch::get(&mut bytes.slice(..len)).is_err()));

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
    for outputs in [None, Some(outputs)] {
        let mut out = BytesMut::new();
        OUTPUTS.put(&outputs, &mut out);
        assert_eq!(OUTPUTS.get(&mut out.freeze()), Ok(outputs));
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
    let run = |calls| {
        let (output_bytes_max, visits_max) = (1 << 20, 1 << 20);
        Command::Run(Box::new(Batch { output_bytes_max, visits_max, calls, ..Batch::default() }))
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
