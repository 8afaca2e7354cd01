//! Golden bytes, refusals and round trips.

use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use steadfast_codec::types::{
    ClusterId, Epoch, GroupId, Key, LogTime, NodeId, OperationId, ReplicaId, Revision, ShardId,
    Slot, TtlMs, Value,
};
use steadfast_codec::{Decode, DecodeError, Encode, limits};
use steadfast_state::entry::codec::*;
use steadfast_state::entry::eviction::{Eviction, Policy};
use steadfast_state::entry::increment::{Counted, Increment, TtlPolicy, Uncounted};
use steadfast_state::entry::membership::{Decision, Request};
use steadfast_state::entry::meta::{Addresses, Bootstrap, MetaCommand, Phase, ShardRecord};
use steadfast_state::entry::transaction::{
    Aborted, Check, FoundItem, Obstacle, Step, StepResult, Test, Transacted, Transaction,
};
use steadfast_state::entry::{Command, CommandResult, Condition, Entry, Reply};

use self::any::{any_entry, any_reply};

pub(crate) mod any;

pub(crate) fn key(text: &str) -> Key {
    Key::try_from(Bytes::copy_from_slice(text.as_bytes())).expect("a short key")
}

pub(crate) fn value(text: &str) -> Value {
    Value::try_from(Bytes::copy_from_slice(text.as_bytes())).expect("a short value")
}

pub(crate) fn slots(ranges: &[(u16, u16)]) -> Vec<RangeInclusive<Slot>> {
    let slot = |number| Slot::new(number).expect("a slot");
    ranges.iter().map(|(first, last)| slot(*first)..=slot(*last)).collect()
}

/// Parses hexadecimal digits; blanks are for the reader.
pub(crate) fn unhex(text: &str) -> Bytes {
    let digits = text.chars().filter(|c| !c.is_whitespace());
    let digits: Vec<u32> = digits.map(|c| c.to_digit(16).expect("a digit")).collect();
    digits.chunks(2).map(|pair| u8::try_from(pair[0] << 4 | pair[1]).unwrap()).collect()
}

fn encoded(command: &Command) -> Bytes {
    command.to_bytes()
}

#[track_caller]
fn check_command(command: &Command, golden: &str) {
    assert_eq!(encoded(command), unhex(golden));
    assert_eq!(Command::get(&mut unhex(golden)).as_ref(), Ok(command));
    assert_eq!(command_bytes(command), unhex(golden).len());
}

#[track_caller]
fn check_reply(result: CommandResult, golden: &str) {
    let reply = Reply { result, applied: Revision(7), log_time: LogTime(9) };
    let golden = unhex(&format!("{golden} 0000000000000007 0000000000000009"));
    let mut out = BytesMut::new();
    reply.put(&mut out);
    assert_eq!(out, golden);
    assert_eq!(Reply::get(&mut golden.clone()), Ok(reply));
}

fn put(ttl: Option<u64>, condition: Condition) -> Command {
    Command::Put { key: key("k"), value: value("vw"), ttl: ttl.map(TtlMs), condition }
}

fn delete(condition: Condition) -> Command {
    Command::Delete { key: key("k"), condition }
}

// These bytes are on users' disks. If one of them changes, add a version; never edit it.

#[test]
fn put_v1() {
    check_command(&put(None, Condition::Always), "01 00 00 0001 6b 00000002 7677");
    check_command(
        &put(Some(60_000), Condition::Always),
        "01 00 01 000000000000ea60 0001 6b 00000002 7677",
    );
}

#[test]
fn delete_v1() {
    check_command(&delete(Condition::Always), "02 00 0001 6b");
}

#[test]
fn own_v1() {
    let own = |ranges| Command::Own { slots: slots(ranges), epoch: Epoch(1) };
    check_command(&own(&[]), "03 0000000000000001 0000");
    check_command(
        &own(&[(0, 5460), (16383, 16383)]),
        "03 0000000000000001 0002 0000 1554 3fff 3fff",
    );
}

#[test]
fn conditions_v1() {
    check_command(&delete(Condition::Absent), "02 01 0001 6b");
    check_command(&delete(Condition::Present), "02 02 0001 6b");
    check_command(&delete(Condition::RevisionIs(Revision(7))), "02 03 0000000000000007 0001 6b");
    check_command(&put(None, Condition::Absent), "01 01 00 0001 6b 00000002 7677");
}

#[test]
fn meta_v1() {
    let addresses =
        |peer: &str, http: &str| Addresses { peer: peer.to_owned(), http: http.to_owned() };
    let group = GroupId::first(ShardId(1));
    let record = ShardRecord {
        group,
        phase: Phase::Creating,
        replicas: vec![ReplicaId::new(NodeId(2), 1), ReplicaId::new(NodeId(1), 1)],
        slots: slots(&[(0, 16383)]),
        epoch: Epoch(3),
    };
    let active = ShardRecord { phase: Phase::Active, ..record.clone() };
    let nodes = vec![(NodeId(1), addresses("a", "")), (NodeId(2), addresses("b", "c"))];
    let meta = GroupId::first(ShardId(0));
    let shards = vec![ShardRecord { group: meta, slots: vec![], ..active }, record];
    check_command(
        &Command::Meta(MetaCommand::Bootstrap(Bootstrap { cluster: ClusterId(7), nodes, shards })),
        "04 01 00000000000000000000000000000007
         0002 00000001 0001 61 0000 00000002 0001 62 0001 63
         0002
         0000000000000001 01 0000000000000003 0002 0000000200000001 0000000100000001 0000
         0000000100000001 00 0000000000000003 0002 0000000200000001 0000000100000001
         0001 0000 3fff",
    );
    check_command(
        &Command::Meta(MetaCommand::Activate { group, epoch: Epoch(3) }),
        "04 02 0000000100000001 0000000000000003",
    );
    let announce = MetaCommand::Announce { node: NodeId(2), addresses: addresses("b", "c") };
    check_command(&Command::Meta(announce), "04 03 00000002 0001 62 0001 63");
}

#[test]
fn membership_v1() {
    let check = |command: MetaCommand, hex: &str| check_command(&Command::Meta(command), hex);
    check(MetaCommand::Zone { node: NodeId(2), zone: "z".into() }, "04 04 00000002 0001 7a");
    check(MetaCommand::Joined { node: NodeId(2) }, "04 05 00000002");
    let changed = MetaCommand::Changed { shard: ShardId(3), number: 9, made: true };
    check(changed, "04 06 00000003 0000000000000009 01");

    let decide = |decision: Decision, hex: &str| {
        let command = MetaCommand::Decide { at: Epoch(5), decision: Box::new(decision) };
        check(command, &format!("04 07 0000000000000005 {hex}"));
    };
    let nodes = vec![NodeId(2), NodeId(1)];
    decide(Decision::Place { shard: ShardId(3), nodes }, "02 00000003 0002 00000002 00000001");
    decide(Decision::TakeBack { shard: ShardId(3) }, "03 00000003");
    decide(Decision::Forget { node: NodeId(2) }, "04 00000002");
    let end = |failed| Decision::End { operation: OperationId(7), failed };
    decide(end(None), "05 0000000000000007 00");
    decide(end(Some("no".into())), "05 0000000000000007 01 0002 6e6f");

    let begin = |request: Request, hex: &str| {
        let decision = Decision::Begin { request, by: "me".into(), history_max: 4 };
        decide(decision, &format!("01 0002 6d65 0004 {hex}"));
    };
    let addresses = || Addresses { peer: "a".into(), http: "b".into() };
    let (node, zone) = (NodeId(2), || "z".to_owned());
    begin(Request::Add { addresses: addresses(), zone: zone() }, "01 0001 61 0001 62 0001 7a");
    let replace = Request::Replace { node, addresses: addresses(), zone: zone() };
    begin(replace, "02 00000002 0001 61 0001 62 0001 7a");
    begin(Request::Remove { node }, "03 00000002");
    begin(Request::Drain { node }, "04 00000002");
    begin(Request::Undrain { node }, "05 00000002");
    begin(Request::Pause, "06");
    begin(Request::Resume, "07");
}

#[test]
fn increment_v1() {
    let increment = |min, max, life| Command::Increment {
        increment: Box::new(Increment { key: key("k"), by: -2, initial: 1, min, max, life }),
        condition: Condition::Present,
    };
    check_command(
        &increment(None, None, TtlPolicy::Kept),
        "05 02 0001 6b fffffffffffffffe 0000000000000001 00 00 00",
    );
    check_command(
        &increment(Some(-1), None, TtlPolicy::OfCreated(TtlMs(3))),
        "05 02 0001 6b fffffffffffffffe 0000000000000001 01 ffffffffffffffff 00
         01 0000000000000003",
    );
    check_command(
        &increment(None, Some(4), TtlPolicy::Renewed(TtlMs(3))),
        "05 02 0001 6b fffffffffffffffe 0000000000000001 00 01 0000000000000004
         02 0000000000000003",
    );
}

#[test]
fn transaction_v1() {
    let check = |test| Check { key: key("k"), test };
    let increment =
        Increment { key: key("k"), by: 1, initial: 0, min: None, max: None, life: TtlPolicy::Kept };
    let transaction = Transaction {
        checks: vec![
            check(Test::Absent),
            check(Test::Present),
            check(Test::RevisionIs(Revision(7))),
            check(Test::ValueIs(value("v"))),
        ],
        then: vec![
            Step::Get { key: key("k") },
            Step::Put { key: key("k"), value: value("v"), ttl: Some(TtlMs(3)) },
        ],
        otherwise: vec![Step::Delete { key: key("k") }, Step::Increment(increment)],
        found_bytes_max: 5,
    };
    check_command(
        &Command::Transact(Box::new(transaction)),
        "06 00000005
         0004 01 0001 6b 02 0001 6b 03 0000000000000007 0001 6b 04 00000001 76 0001 6b
         0002 01 0001 6b 02 01 0000000000000003 0001 6b 00000001 76
         0002 03 0001 6b 04 0001 6b 0000000000000001 0000000000000000 00 00 00",
    );
}

#[test]
fn entry_v1() {
    let commands = vec![put(None, Condition::Always), delete(Condition::Always)];
    let entry =
        Entry { stamp: LogTime(1_700_000_000_000), expired_max: 256, eviction: None, commands };
    let golden = unhex(
        "01 0000018bcfe56800 00000100 0002
         01 00 00 0001 6b 00000002 7677
         02 00 0001 6b",
    );
    assert_eq!(encode(&entry), golden);
    assert_eq!(decode(&golden), Ok(entry));

    let tick = Entry { stamp: LogTime(1), expired_max: 2, eviction: None, commands: vec![] };
    let golden = unhex("01 0000000000000001 00000002 0000");
    assert_eq!(golden.len(), ENTRY_HEADER_BYTES);
    assert_eq!(encode(&tick), golden);
    assert_eq!(decode(&golden), Ok(tick));
}

#[test]
fn entry_v2() {
    let eviction = Eviction {
        policy: Policy::VolatileLfu,
        bytes_max: 9,
        keys_max: 7,
        reads: vec![1, 0xff],
        namespace_reads: vec![],
    };
    let commands = vec![delete(Condition::Always)];
    let eviction = Some(eviction);
    let entry = Entry { stamp: LogTime(1), expired_max: 2, eviction, commands };
    let golden = unhex(
        "02 0000000000000001 00000002
         02 0000000000000009 00000007 0002 00000001 000000ff
         0001 02 00 0001 6b",
    );
    assert_eq!(encode(&entry), golden);
    assert_eq!(decode(&golden), Ok(entry));
}

#[test]
fn entry_v3() {
    let head = "03 0000000000000001 00000002 00 0000000000000009 00000007 0000";
    let golden = unhex(&format!("{head} 0001 05 000000ff 0000"));
    let entry = decode(&golden).unwrap();
    assert_eq!(encode(&entry), golden);
    assert_eq!(entry.eviction.unwrap().namespace_reads, [(5, 0xff)]);
    check_refused(
        &format!("{head} 0000 0000"),
        DecodeError::OutOfBounds { what: "number of reads" },
    );
}

#[test]
fn replies_v1() {
    let deadline = Some(LogTime(3));
    check_reply(CommandResult::Stored { created: true, deadline: None }, "01 01 00");
    check_reply(CommandResult::Stored { created: false, deadline }, "01 00 01 0000000000000003");
    check_reply(CommandResult::Deleted { existed: true }, "02 01");
    check_reply(CommandResult::Deleted { existed: false }, "02 00");
    check_reply(CommandResult::ConditionFailed { current: None }, "03 00");
    let current = Some(Revision(4));
    check_reply(CommandResult::ConditionFailed { current }, "03 01 0000000000000004");
    check_reply(CommandResult::WrongShard { epoch: Epoch(5) }, "04 0000000000000005");
    check_reply(CommandResult::Owned { epoch: Epoch(6) }, "05 0000000000000006");
    let changed = CommandResult::Meta { version: Epoch(6), changed: true };
    check_reply(changed, "06 0000000000000006 01");
    let counted = Counted { value: -2, created: true, deadline };
    check_reply(CommandResult::Counted(counted), "07 fffffffffffffffe 01 01 0000000000000003");
    check_reply(CommandResult::Uncounted(Uncounted::NotANumber), "08 01");
    let current = 4;
    let past = Uncounted::PastBound { current };
    check_reply(CommandResult::Uncounted(past), "08 02 0000000000000004");
    let overflow = Uncounted::Overflow { current };
    check_reply(CommandResult::Uncounted(overflow), "08 03 0000000000000004");
    let got = FoundItem { value: value("v"), revision: Revision(4), deadline };
    let results = vec![
        StepResult::FoundItem(Some(got)),
        StepResult::FoundItem(None),
        StepResult::Stored { created: true, deadline: None },
        StepResult::Deleted { existed: true },
        StepResult::Counted(counted),
    ];
    let transacted = Transacted { succeeded: true, changed: true, results };
    check_reply(
        CommandResult::Transacted(Box::new(transacted)),
        "09 01 01 0005
         01 01 00000001 76 0000000000000004 01 0000000000000003
         01 00 02 01 00 03 01 04 fffffffffffffffe 01 01 0000000000000003",
    );
    let aborted = |why| CommandResult::Aborted(Aborted { succeeded: false, step: 2, why });
    check_reply(aborted(Obstacle::TooMuchFound), "0a 00 0002 02");
    check_reply(aborted(Obstacle::Uncounted(Uncounted::NotANumber)), "0a 00 0002 01 01");
}

#[track_caller]
fn check_refused(bytes: &str, error: DecodeError) {
    assert_eq!(decode(&unhex(bytes)), Err(error));
}

const HEADER: &str = "01 0000000000000001 00000002";

#[test]
fn unknown_versions_and_tags_are_refused() {
    check_refused("04", DecodeError::UnknownVersion { what: "an entry", found: 4, known: 3 });
    check_refused("00", DecodeError::UnknownVersion { what: "an entry", found: 0, known: 3 });
    let refused = |rest: &str, what, tag| {
        check_refused(&format!("{HEADER} 0001 {rest}"), DecodeError::UnknownTag { what, tag });
    };
    refused("00", "command", 0);
    refused("08", "command", 8);
    refused("06 00000000 0001 05", "check", 5);
    refused("06 00000000 0000 0001 05", "step", 5);
    refused("04 ff", "meta command", 255);
    refused("02 04 0001 6b", "condition", 4);
    refused("01 00 02", "flag", 2);
    refused("05 00 0001 6b 0000000000000001 0000000000000000 00 00 03", "life", 3);
    assert_eq!(
        Reply::get(&mut unhex("0d")),
        Err(DecodeError::UnknownTag { what: "result", tag: 13 })
    );
    assert_eq!(
        Reply::get(&mut unhex("08 04")),
        Err(DecodeError::UnknownTag { what: "reason", tag: 4 })
    );
}

#[test]
fn trailing_bytes_are_refused() {
    check_refused(&format!("{HEADER} 0000 00"), DecodeError::Trailing { bytes: 1 });
}

#[test]
fn what_is_out_of_bounds_is_refused() {
    let refused = |rest: &str, what| {
        let error = decode(&unhex(&format!("{HEADER} {rest}"))).unwrap_err().to_string();
        assert!(error.starts_with(&format!("a {what} is out of bounds")), "{error}");
    };
    refused("0401", "number of commands");
    refused("0001 02 00 0000", "key");
    refused("0001 02 00 0401", "key");
    refused("0001 01 00 00 0001 6b 00100001", "value");
    refused("0001 01 00 01 0000000000000000 0001 6b 00000000", "time to live");
    refused("0001 01 00 01 ffffffffffffffff 0001 6b 00000000", "time to live");
    let add = "0001 05 00 0001 6b 0000000000000001 0000000000000000 00 00";
    refused(&format!("{add} 01 0000000000000000"), "time to live");
    let transact = "0001 06 00000000";
    refused(&format!("{transact} 03e9"), "number of steps");
    let gets = "01 0001 6b".repeat(600);
    refused(&format!("{transact} 0000 0258 {gets} 0191"), "number of steps");
    refused(&format!("{transact} 0000 0000 0000"), "slot of a transaction");
    refused(&format!("{transact} 0000 0002 01 0001 6b 01 0001 6c 0000"), "slot of a transaction");
    let own = "0001 03 0000000000000001";
    refused(&format!("{own} 0001 0000 4000"), "slot");
    refused(&format!("{own} 0001 0002 0001"), "slot range");
    refused(&format!("{own} 0002 0005 0006 0001 0002"), "slot range");
    refused(&format!("{own} 0002 0000 0001 0002 0003"), "slot range");
    let bootstrap = "0001 04 01 00000000000000000000000000000007";
    refused(&format!("{bootstrap} 0065"), "number of nodes");
    refused(&format!("{bootstrap} 0001 00000001 0401"), "text");
    let error = decode(&unhex(&format!("{HEADER} {bootstrap} 0001 00000001 0001 ff 0000")));
    assert!(error.unwrap_err().to_string().starts_with("a text is not UTF-8"));
    let node = |id| format!("0000000{id} 0000 0000");
    refused(&format!("{bootstrap} 0002 {} {}", node(2), node(2)), "order of nodes");
    refused(&format!("{bootstrap} 0000 0102"), "number of shards");
    let record = |shard| format!("0000000{shard} 00000001 00 0000000000000001 0000 0000");
    refused(&format!("{bootstrap} 0000 0002 {} {}", record(1), record(0)), "order of shards");
    let crowded = "00000000 00000001 00 0000000000000001 0065";
    refused(&format!("{bootstrap} 0000 0001 {crowded}"), "number of replicas");
    let large = Bytes::from(vec![1; limits::ENTRY_BYTES_MAX + 1]);
    assert_eq!(decode(&large), Err(DecodeError::OutOfBounds { what: "entry" }));
}

#[test]
fn every_cut_is_noticed() {
    let ttl = Some(1);
    let own = Command::Own { slots: slots(&[(1, 2)]), epoch: Epoch(1) };
    let commands = vec![put(ttl, Condition::RevisionIs(Revision(1))), own];
    let bytes = encode(&Entry { stamp: LogTime(1), expired_max: 1, eviction: None, commands });
    for len in 0..bytes.len() {
        assert_eq!(decode(&bytes.slice(..len)), Err(DecodeError::Truncated), "cut to {len}");
    }
}

#[test]
fn decoding_copies_neither_keys_nor_values() {
    let commands = vec![put(None, Condition::Always)];
    let bytes = encode(&Entry { stamp: LogTime(1), expired_max: 1, eviction: None, commands });
    let Command::Put { key, value, .. } = decode(&bytes).unwrap().commands.remove(0) else {
        unreachable!("a put was encoded");
    };
    assert!(bytes.as_ptr_range().contains(&key.as_bytes().as_ptr()));
    assert!(bytes.as_ptr_range().contains(&value.as_bytes().as_ptr()));
}

/// They are moved between queues, so large, rare variants are boxed.
#[test]
fn commands_and_results_stay_small() {
    assert!(size_of::<Command>() <= 96, "{}", size_of::<Command>());
    assert!(size_of::<Reply>() <= 48, "{}", size_of::<Reply>());
}

#[test]
fn the_largest_command_fits_in_an_entry() {
    let key = Key::try_from(Bytes::from(vec![0; limits::KEY_BYTES_MAX])).unwrap();
    let value = Value::try_from(Bytes::from(vec![0; limits::VALUE_BYTES_MAX])).unwrap();
    let condition = Condition::RevisionIs(Revision(u64::MAX));
    let largest = Command::Put { key, value, ttl: Some(TtlMs(limits::TTL_MS_MAX)), condition };
    let entry = Entry {
        stamp: LogTime(u64::MAX),
        expired_max: u32::MAX,
        eviction: None,
        commands: vec![largest],
    };
    assert_eq!(decode(&encode(&entry)), Ok(entry));
}

#[test]
#[should_panic(expected = "a slot range is out of bounds")]
fn slots_out_of_order_are_our_own_mistake() {
    encoded(&Command::Own { slots: slots(&[(5, 6), (7, 8)]), epoch: Epoch(1) });
}

#[test]
#[should_panic(expected = "an entry of")]
fn an_entry_over_its_bound_is_our_own_mistake() {
    let value = Value::try_from(Bytes::from(vec![0; limits::VALUE_BYTES_MAX])).unwrap();
    let put = |name| Command::Put {
        key: key(name),
        value: value.clone(),
        ttl: None,
        condition: Condition::Always,
    };
    encode(&Entry {
        stamp: LogTime(1),
        expired_max: 1,
        eviction: None,
        commands: vec![put("a"), put("b")],
    });
}

proptest! {
    #[test]
    fn entries_survive_their_bytes(entry in any_entry()) {
        prop_assert_eq!(decode(&encode(&entry)), Ok(entry));
    }

    #[test]
    fn replies_survive_their_bytes(reply in any_reply()) {
        let mut out = BytesMut::new();
        reply.put(&mut out);
        let mut bytes = out.freeze();
        prop_assert_eq!(Reply::get(&mut bytes), Ok(reply));
        prop_assert!(bytes.is_empty());
    }

    /// Decoding never panics, and what it accepts has one encoding.
    #[test]
    fn any_bytes_decode_or_are_refused(bytes in vec(any::<u8>(), 0..200)) {
        let bytes = Bytes::from(bytes);
        if let Ok(entry) = decode(&bytes) {
            prop_assert_eq!(encode(&entry), bytes);
        }
    }

    /// The same for nearly valid input, which reaches more of the code.
    #[test]
    fn damaged_entries_decode_or_are_refused(
        entry in any_entry(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = encode(&entry).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let bytes = Bytes::from(bytes);
        if let Ok(entry) = decode(&bytes) {
            prop_assert_eq!(encode(&entry), bytes);
        }
    }
}
