//! Golden bytes, refusals and round trips.

use std::ops::RangeInclusive;

use bytes::{Bytes, BytesMut};
use proptest::collection::vec;
use proptest::prelude::*;
use steadfast_codec::types::{
    ClusterId, GroupId, Key, LogTime, MembershipOperationId, NodeId, ReplicaId, Revision, ShardId, Slot, SlotMapEpoch,
    TtlMs, Value,
};
use steadfast_codec::{Decode, DecodeError, Encode, limits};
use steadfast_state::entry::call::{RedisReply, ScriptCall, ScriptCallReport, ScriptKeyChange, ScriptKeyUse};
use steadfast_state::entry::codec::*;
use steadfast_state::entry::eviction::{EvictionPolicy, EvictionRequest};
use steadfast_state::entry::increment::{IncrementCommand, IncrementError, IncrementResult, IncrementTtlPolicy};
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest, NodeAddresses};
use steadfast_state::entry::meta::{GroupCreationPhase, InitialClusterMap, MetaCommand, ShardRecord};
use steadfast_state::entry::reply::{
    AbortReason, KeyCommandResult, LogCommandReply, LogCommandResult, VersionedValue, WriteResult,
};
use steadfast_state::entry::request::{
    Atomicity, BatchExecutionContext, Condition, KeyCommand, Predicate, WriteRequest,
};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};

use self::any::{any_entry, any_write_result};

pub(crate) mod any;

pub(crate) fn test_key(text: &str) -> Key {
    Key::try_from(Bytes::copy_from_slice(text.as_bytes())).expect("a short key")
}

pub(crate) fn test_value(text: &str) -> Value {
    Value::try_from(Bytes::copy_from_slice(text.as_bytes())).expect("a short value")
}

pub(crate) fn slot_ranges(ranges: &[(u16, u16)]) -> Vec<RangeInclusive<Slot>> {
    let slot = |number| Slot::new(number).expect("a slot");
    ranges.iter().map(|(first, last)| slot(*first)..=slot(*last)).collect()
}

/// Parses hexadecimal digits; blanks are for the reader.
pub(crate) fn unhex(text: &str) -> Bytes {
    let digits = text.chars().filter(|c| !c.is_whitespace());
    let digits: Vec<u32> = digits.map(|c| c.to_digit(16).expect("a digit")).collect();
    digits.chunks(2).map(|pair| u8::try_from(pair[0] << 4 | pair[1]).unwrap()).collect()
}

fn encode_command(command: &LogCommand) -> Bytes {
    command.to_bytes()
}

#[track_caller]
fn assert_command_bytes(command: &LogCommand, golden: &str) {
    assert_eq!(encode_command(command), unhex(golden));
    assert_eq!(LogCommand::get(&mut unhex(golden)).as_ref(), Ok(command));
    assert_eq!(command_encoded_len(command), unhex(golden).len());
}

const NOW: LogTime = LogTime(9);

fn encode_result(result: &WriteResult, mode: &Atomicity) -> Bytes {
    let mut out = BytesMut::new();
    encode_write_result(result, mode, (Revision(7), NOW), &mut out);
    out.freeze()
}

/// Checks that a result survives the wire, whole or not at all.
#[track_caller]
pub(crate) fn check_round_trip(result: &WriteResult, mode: &Atomicity) {
    let mut bytes = encode_result(result, mode);
    assert!((0..bytes.len()).all(|len| decode_write_result(&mut bytes.slice(..len), NOW).is_err()));
    assert_eq!(decode_write_result(&mut bytes, NOW).as_ref(), Ok(result));
    assert!(bytes.is_empty());
}

/// Returns a reply as 0.1 and 0.2 encoded it. It never leaves a node so, but the digests of their logs are over it.
pub(crate) fn encode_legacy_reply(reply: &LogCommandReply, mode: &Atomicity) -> Bytes {
    let result = match &reply.result {
        LogCommandResult::WrongShard { epoch } => (4_u8, epoch).to_bytes(),
        LogCommandResult::Owned { epoch } => (5_u8, epoch).to_bytes(),
        LogCommandResult::Meta { version, changed } => (6_u8, version, changed).to_bytes(),
        LogCommandResult::NoUpload
        | LogCommandResult::Restore(_)
        | LogCommandResult::Locked
        | LogCommandResult::TwoPhase { .. } => {
            unreachable!("no release before 0.3 has these")
        }
        LogCommandResult::OverLimit(violation) => (12_u8, violation).to_bytes(),
        LogCommandResult::Write(result) => match (mode, result.results()) {
            (Atomicity::Single, [KeyCommandResult::Stored { created, deadline }]) => {
                (1_u8, created, deadline).to_bytes()
            }
            (Atomicity::Single, [KeyCommandResult::Deleted { existed }]) => (2_u8, existed).to_bytes(),
            (Atomicity::Single, [KeyCommandResult::Incremented(sum)]) => (7_u8, sum).to_bytes(),
            // As on the wire, but for the tag.
            _ => {
                let mut bytes = encode_result(result, mode).to_vec();
                bytes[0] += if bytes[0] == 3 { 0 } else { 3 };
                bytes.into()
            }
        },
    };
    [result, (reply.applied, reply.log_time).to_bytes()].concat().into()
}

fn transaction_mode() -> Atomicity {
    Atomicity::Transaction { otherwise: Vec::new(), read_bytes_max: 0 }
}

fn put_command(ttl: Option<u64>, predicate: Option<Predicate>) -> LogCommand {
    let put = KeyCommand::Put { key: test_key("k"), value: test_value("vw"), ttl: ttl.map(TtlMs) };
    LogCommand::Write(WriteRequest::single(put, predicate))
}

fn delete_command(predicate: Option<Predicate>) -> LogCommand {
    LogCommand::Write(WriteRequest::single(KeyCommand::Delete(test_key("k")), predicate))
}

// These bytes are on users' disks. If one of them changes, add a version; never edit it.

#[test]
fn put_v1_matches_golden_bytes() {
    assert_command_bytes(&put_command(None, None), "01 00 00 0001 6b 00000002 7677");
    assert_command_bytes(&put_command(Some(60_000), None), "01 00 01 000000000000ea60 0001 6b 00000002 7677");
}

#[test]
fn delete_v1_matches_golden_bytes() {
    assert_command_bytes(&delete_command(None), "02 00 0001 6b");
}

#[test]
fn own_slots_v1_matches_golden_bytes() {
    let own = |ranges| LogCommand::OwnSlots { slots: slot_ranges(ranges), epoch: SlotMapEpoch(1) };
    assert_command_bytes(&own(&[]), "03 0000000000000001 0000");
    assert_command_bytes(&own(&[(0, 5460), (16383, 16383)]), "03 0000000000000001 0002 0000 1554 3fff 3fff");
}

#[test]
fn conditions_v1_match_golden_bytes() {
    assert_command_bytes(&delete_command(Some(Predicate::Absent)), "02 01 0001 6b");
    assert_command_bytes(&delete_command(Some(Predicate::Present)), "02 02 0001 6b");
    assert_command_bytes(&delete_command(Some(Predicate::RevisionIs(Revision(7)))), "02 03 0000000000000007 0001 6b");
    assert_command_bytes(&put_command(None, Some(Predicate::Absent)), "01 01 00 0001 6b 00000002 7677");
}

#[test]
fn meta_commands_v1_match_golden_bytes() {
    let addresses = |peer: &str, http: &str| NodeAddresses { peer: peer.to_owned(), http: http.to_owned() };
    let group = GroupId::first_attempt(ShardId(1));
    let record = ShardRecord {
        group,
        phase: GroupCreationPhase::Creating,
        replicas: vec![ReplicaId::new(NodeId(2), 1), ReplicaId::new(NodeId(1), 1)],
        slots: slot_ranges(&[(0, 16383)]),
        epoch: SlotMapEpoch(3),
    };
    let active = ShardRecord { phase: GroupCreationPhase::Active, ..record.clone() };
    let nodes = vec![(NodeId(1), addresses("a", "")), (NodeId(2), addresses("b", "c"))];
    let meta = GroupId::first_attempt(ShardId(0));
    let shards = vec![ShardRecord { group: meta, slots: vec![], ..active }, record];
    assert_command_bytes(
        &LogCommand::Meta(MetaCommand::Bootstrap(InitialClusterMap { cluster: ClusterId(7), nodes, shards })),
        "04 01 00000000000000000000000000000007
         0002 00000001 0001 61 0000 00000002 0001 62 0001 63
         0002
         0000000000000001 01 0000000000000003 0002 0000000200000001 0000000100000001 0000
         0000000100000001 00 0000000000000003 0002 0000000200000001 0000000100000001
         0001 0000 3fff",
    );
    assert_command_bytes(
        &LogCommand::Meta(MetaCommand::Activate { group, epoch: SlotMapEpoch(3) }),
        "04 02 0000000100000001 0000000000000003",
    );
    let announce = MetaCommand::Announce { node: NodeId(2), addresses: addresses("b", "c") };
    assert_command_bytes(&LogCommand::Meta(announce), "04 03 00000002 0001 62 0001 63");
}

#[test]
fn membership_v1_matches_golden_bytes() {
    let check = |command: MetaCommand, hex: &str| assert_command_bytes(&LogCommand::Meta(command), hex);
    check(MetaCommand::SetZone { node: NodeId(2), zone: "z".into() }, "04 04 00000002 0001 7a");
    check(MetaCommand::Joined { node: NodeId(2) }, "04 05 00000002");
    let changed = MetaCommand::MembershipChanged { shard: ShardId(3), number: 9, completed: true };
    check(changed, "04 06 00000003 0000000000000009 01");

    let decide = |decision: MembershipOperationStep, hex: &str| {
        let command = MetaCommand::Decide { at: SlotMapEpoch(5), decision: Box::new(decision) };
        check(command, &format!("04 07 0000000000000005 {hex}"));
    };
    let nodes = vec![NodeId(2), NodeId(1)];
    decide(MembershipOperationStep::Place { shard: ShardId(3), nodes }, "02 00000003 0002 00000002 00000001");
    decide(MembershipOperationStep::RollBack { shard: ShardId(3) }, "03 00000003");
    decide(MembershipOperationStep::RemoveNode { node: NodeId(2) }, "04 00000002");
    let end = |failed| MembershipOperationStep::End { operation: MembershipOperationId(7), failed };
    decide(end(None), "05 0000000000000007 00");
    decide(end(Some("no".into())), "05 0000000000000007 01 0002 6e6f");

    let begin = |request: MembershipRequest, hex: &str| {
        let decision = MembershipOperationStep::Begin { request, requested_by: "me".into(), history_max: 4 };
        decide(decision, &format!("01 0002 6d65 0004 {hex}"));
    };
    let addresses = || NodeAddresses { peer: "a".into(), http: "b".into() };
    let (node, zone) = (NodeId(2), || "z".to_owned());
    begin(MembershipRequest::Add { addresses: addresses(), zone: zone() }, "01 0001 61 0001 62 0001 7a");
    let replace = MembershipRequest::Replace { node, addresses: addresses(), zone: zone() };
    begin(replace, "02 00000002 0001 61 0001 62 0001 7a");
    begin(MembershipRequest::Remove { node }, "03 00000002");
    begin(MembershipRequest::Drain { node }, "04 00000002");
    begin(MembershipRequest::Undrain { node }, "05 00000002");
    begin(MembershipRequest::Pause, "06");
    begin(MembershipRequest::Resume, "07");
    begin(MembershipRequest::SetReplicas { count: 5 }, "08 0005");
}

#[test]
fn increment_v1_matches_golden_bytes() {
    let increment = |min, max, ttl_policy| {
        let increment = Box::new(IncrementCommand { key: test_key("k"), by: -2, initial: 1, min, max, ttl_policy });
        LogCommand::Write(WriteRequest::single(KeyCommand::Increment(increment), Some(Predicate::Present)))
    };
    assert_command_bytes(
        &increment(None, None, IncrementTtlPolicy::Keep),
        "05 02 0001 6b fffffffffffffffe 0000000000000001 00 00 00",
    );
    assert_command_bytes(
        &increment(Some(-1), None, IncrementTtlPolicy::OnCreate(TtlMs(3))),
        "05 02 0001 6b fffffffffffffffe 0000000000000001 01 ffffffffffffffff 00
         01 0000000000000003",
    );
    assert_command_bytes(
        &increment(None, Some(4), IncrementTtlPolicy::Renew(TtlMs(3))),
        "05 02 0001 6b fffffffffffffffe 0000000000000001 00 01 0000000000000004
         02 0000000000000003",
    );
}

#[test]
fn transaction_v1_matches_golden_bytes() {
    let check = |predicate| Condition { key: test_key("k"), predicate };
    let increment = IncrementCommand {
        key: test_key("k"),
        by: 1,
        initial: 0,
        min: None,
        max: None,
        ttl_policy: IncrementTtlPolicy::Keep,
    };
    let transaction = WriteRequest::transaction(
        vec![
            check(Predicate::Absent),
            check(Predicate::Present),
            check(Predicate::RevisionIs(Revision(7))),
            check(Predicate::ValueIs(test_value("v"))),
        ],
        vec![
            KeyCommand::Get(test_key("k")),
            KeyCommand::Put { key: test_key("k"), value: test_value("v"), ttl: Some(TtlMs(3)) },
        ],
        vec![KeyCommand::Delete(test_key("k")), KeyCommand::Increment(increment.into())],
        5,
    );
    assert_command_bytes(
        &LogCommand::Write(transaction),
        "06 00000005
         0004 01 0001 6b 02 0001 6b 03 0000000000000007 0001 6b 04 00000001 76 0001 6b
         0002 01 0001 6b 02 01 0000000000000003 0001 6b 00000001 76
         0002 03 0001 6b 04 0001 6b 0000000000000001 0000000000000000 00 00 00",
    );
}

#[test]
fn entry_v1_matches_golden_bytes() {
    let commands = vec![put_command(None, None), delete_command(None)];
    let entry =
        TimestampedLogCommands { stamp: LogTime(1_700_000_000_000), expired_max: 256, eviction: None, commands };
    let golden = unhex(
        "01 0000018bcfe56800 00000100 0002
         01 00 00 0001 6b 00000002 7677
         02 00 0001 6b",
    );
    assert_eq!(encode_entry(&entry), golden);
    assert_eq!(decode_entry(&golden), Ok(entry));

    let tick = TimestampedLogCommands { stamp: LogTime(1), expired_max: 2, eviction: None, commands: vec![] };
    let golden = unhex("01 0000000000000001 00000002 0000");
    assert_eq!(golden.len(), ENTRY_HEADER_BYTES);
    assert_eq!(encode_entry(&tick), golden);
    assert_eq!(decode_entry(&golden), Ok(tick));
}

#[test]
fn entry_v2_matches_golden_bytes() {
    let eviction = EvictionRequest {
        policy: EvictionPolicy::VolatileLfu,
        bytes_max: 9,
        keys_max: 7,
        reads: vec![1, 0xff],
        namespace_reads: vec![],
    };
    let commands = vec![delete_command(None)];
    let eviction = Some(eviction);
    let entry = TimestampedLogCommands { stamp: LogTime(1), expired_max: 2, eviction, commands };
    let golden = unhex(
        "02 0000000000000001 00000002
         02 0000000000000009 00000007 0002 00000001 000000ff
         0001 02 00 0001 6b",
    );
    assert_eq!(encode_entry(&entry), golden);
    assert_eq!(decode_entry(&golden), Ok(entry));
}

#[test]
fn entry_v3_matches_golden_bytes() {
    let head = "03 0000000000000001 00000002 00 0000000000000009 00000007 0000";
    let golden = unhex(&format!("{head} 0001 05 000000ff 0000"));
    let entry = decode_entry(&golden).unwrap();
    assert_eq!(encode_entry(&entry), golden);
    assert_eq!(entry.eviction.unwrap().namespace_reads, [(5, 0xff)]);
    assert_decode_error(&format!("{head} 0000 0000"), DecodeError::OutOfBounds { what: "number of reads" });
}

#[test]
fn replies_v1_match_golden_bytes() {
    let check = |mode: &Atomicity, result, golden: &str| {
        let reply = LogCommandReply { result, applied: Revision(7), log_time: NOW };
        let golden = unhex(&format!("{golden} 0000000000000007 0000000000000009"));
        assert_eq!(encode_legacy_reply(&reply, mode), golden);
    };
    let single = |result, golden| check(&Atomicity::Single, LogCommandResult::Write(result), golden);
    let ran = |result, golden| single(WriteResult::executed([result]), golden);
    let deadline = Some(LogTime(3));
    ran(KeyCommandResult::Stored { created: true, deadline: None }, "01 01 00");
    ran(KeyCommandResult::Stored { created: false, deadline }, "01 00 01 0000000000000003");
    ran(KeyCommandResult::Deleted { existed: true }, "02 01");
    ran(KeyCommandResult::Deleted { existed: false }, "02 00");
    single(WriteResult::ConditionFailed { current: None }, "03 00");
    single(WriteResult::ConditionFailed { current: Some(Revision(4)) }, "03 01 0000000000000004");
    let other = |result, golden| check(&Atomicity::Single, result, golden);
    other(LogCommandResult::WrongShard { epoch: SlotMapEpoch(5) }, "04 0000000000000005");
    other(LogCommandResult::Owned { epoch: SlotMapEpoch(6) }, "05 0000000000000006");
    other(LogCommandResult::Meta { version: SlotMapEpoch(6), changed: true }, "06 0000000000000006 01");
    let sum = KeyCommandResult::Incremented(IncrementResult { value: -2, created: true, deadline });
    ran(sum.clone(), "07 fffffffffffffffe 01 01 0000000000000003");
    single(failed_increment_result(IncrementError::NotANumber), "08 01");
    single(failed_increment_result(IncrementError::OutOfBounds { current: 4 }), "08 02 0000000000000004");
    single(failed_increment_result(IncrementError::Overflow { current: 4 }), "08 03 0000000000000004");
    let got = VersionedValue { value: test_value("v"), revision: Revision(4), deadline };
    let results = vec![
        KeyCommandResult::Found(Some(got)),
        KeyCommandResult::Found(None),
        KeyCommandResult::Stored { created: true, deadline: None },
        KeyCommandResult::Deleted { existed: true },
        sum,
    ];
    let transacted = |result, golden| check(&transaction_mode(), LogCommandResult::Write(result), golden);
    transacted(
        WriteResult::Executed { succeeded: true, changed: true, results: results.into() },
        "09 01 01 0005
         01 01 00000001 76 0000000000000004 01 0000000000000003
         01 00 02 01 00 03 01 04 fffffffffffffffe 01 01 0000000000000003",
    );
    let aborted = |reason| WriteResult::Aborted { succeeded: false, index: 2, reason };
    transacted(aborted(AbortReason::ReadTooLarge), "0a 00 0002 02");
    transacted(aborted(IncrementError::NotANumber.into()), "0a 00 0002 01 01");
}

fn failed_increment_result(error: IncrementError) -> WriteResult {
    WriteResult::Aborted { succeeded: true, index: 0, reason: error.into() }
}

/// Released nodes send and expect these bytes.
#[test]
fn forwarded_result_encoding_is_stable() {
    let check = |mode: &Atomicity, result, golden: &str| {
        assert_eq!(encode_result(&result, mode), unhex(golden));
        check_round_trip(&result, mode);
    };
    let single = |result, golden| check(&Atomicity::Single, result, golden);
    let ran = |result, golden| single(WriteResult::executed([result]), golden);
    let deadline = Some(LogTime(NOW.0 + 3));
    ran(KeyCommandResult::Stored { created: true, deadline: None }, "01 01 0000000000000007 00");
    ran(KeyCommandResult::Stored { created: false, deadline }, "01 00 0000000000000007 01 0000000000000003");
    ran(KeyCommandResult::Deleted { existed: true }, "02 01 0000000000000007");
    single(WriteResult::ConditionFailed { current: Some(Revision(4)) }, "03 01 0000000000000004");
    ran(
        KeyCommandResult::Incremented(IncrementResult { value: -2, created: true, deadline }),
        "04 fffffffffffffffe 01 0000000000000007 01 0000000000000003",
    );
    single(failed_increment_result(IncrementError::OutOfBounds { current: 4 }), "05 02 0000000000000004");
    let deleted = WriteResult::executed([KeyCommandResult::Deleted { existed: false }]);
    check(&transaction_mode(), deleted, "06 01 00 0001 03 00");
    check(&transaction_mode(), failed_increment_result(IncrementError::NotANumber), "07 01 0000 01 01");
    let batch = Atomicity::Batch(Default::default());
    check(&batch, WriteResult::ConditionFailed { current: None }, "08 00");
    check(&batch, WriteResult::executed([]), "08 01 00000000");
}

#[track_caller]
fn assert_decode_error(bytes: &str, error: DecodeError) {
    assert_eq!(decode_entry(&unhex(bytes)), Err(error));
}

const HEADER: &str = "01 0000000000000001 00000002";

#[test]
fn log_entry_decoding_refuses_unknown_versions_and_tags() {
    assert_decode_error("04", DecodeError::UnknownVersion { what: "an entry", found: 4, known: 3 });
    assert_decode_error("00", DecodeError::UnknownVersion { what: "an entry", found: 0, known: 3 });
    let refused = |rest: &str, what, tag| {
        assert_decode_error(&format!("{HEADER} 0001 {rest}"), DecodeError::UnknownTag { what, tag });
    };
    refused("00", "command", 0);
    refused("0b", "command", 11);
    refused("06 00000000 0001 05", "check", 5);
    refused("06 00000000 0000 0001 06", "step", 6);
    refused("04 ff", "meta command", 255);
    refused("02 04 0001 6b", "condition", 4);
    refused("01 00 02", "flag", 2);
    refused("05 00 0001 6b 0000000000000001 0000000000000000 00 00 03", "life", 3);
    assert_eq!(decode_write_result(&mut unhex("0d"), NOW), Err(DecodeError::UnknownTag { what: "result", tag: 13 }));
    assert_eq!(decode_write_result(&mut unhex("05 04"), NOW), Err(DecodeError::UnknownTag { what: "reason", tag: 4 }));
}

#[test]
fn log_entry_decoding_refuses_trailing_bytes() {
    assert_decode_error(&format!("{HEADER} 0000 00"), DecodeError::TrailingBytes { bytes: 1 });
}

#[test]
fn log_entry_decoding_refuses_out_of_bounds_fields() {
    let refused = |rest: &str, what| {
        let error = decode_entry(&unhex(&format!("{HEADER} {rest}"))).unwrap_err().to_string();
        assert!(error.starts_with(&format!("a {what} is out of bounds")), "{error}");
    };
    refused("0401", "number of commands");
    refused("0001 02 00 0000", "key");
    refused("0001 02 00 0401", "key");
    refused("0001 01 00 00 0001 6b 10000001", "value");
    refused("0001 01 00 01 0000000000000000 0001 6b 00000000", "time to live");
    refused("0001 01 00 01 ffffffffffffffff 0001 6b 00000000", "time to live");
    let add = "0001 05 00 0001 6b 0000000000000001 0000000000000000 00 00";
    refused(&format!("{add} 01 0000000000000000"), "time to live");
    let transact = "0001 06 00000000";
    refused(&format!("{transact} 03e9"), "number of steps");
    let gets = "01 0001 6b".repeat(600);
    refused(&format!("{transact} 0000 0258 {gets} 0191"), "number of steps");
    refused(&format!("{transact} 0000 0000 0000"), "number of steps");
    let own = "0001 03 0000000000000001";
    refused(&format!("{own} 0001 0000 4000"), "slot");
    refused(&format!("{own} 0001 0002 0001"), "slot range");
    refused(&format!("{own} 0002 0005 0006 0001 0002"), "slot range");
    refused(&format!("{own} 0002 0000 0001 0002 0003"), "slot range");
    let bootstrap = "0001 04 01 00000000000000000000000000000007";
    refused(&format!("{bootstrap} 0065"), "number of nodes");
    refused(&format!("{bootstrap} 0001 00000001 0401"), "text");
    let error = decode_entry(&unhex(&format!("{HEADER} {bootstrap} 0001 00000001 0001 ff 0000")));
    assert!(error.unwrap_err().to_string().starts_with("a text is not UTF-8"));
    let node = |id| format!("0000000{id} 0000 0000");
    refused(&format!("{bootstrap} 0002 {} {}", node(2), node(2)), "order of nodes");
    refused(&format!("{bootstrap} 0000 0102"), "number of shards");
    let record = |shard| format!("0000000{shard} 00000001 00 0000000000000001 0000 0000");
    refused(&format!("{bootstrap} 0000 0002 {} {}", record(1), record(0)), "order of shards");
    let crowded = "00000000 00000001 00 0000000000000001 0065";
    refused(&format!("{bootstrap} 0000 0001 {crowded}"), "number of replicas");
    let large = Bytes::from(vec![1; limits::ENTRY_BYTES_MAX + 1]);
    assert_eq!(decode_entry(&large), Err(DecodeError::OutOfBounds { what: "entry" }));
}

#[test]
fn log_entry_decoding_detects_every_truncation() {
    let ttl = Some(1);
    let own = LogCommand::OwnSlots { slots: slot_ranges(&[(1, 2)]), epoch: SlotMapEpoch(1) };
    let commands = vec![put_command(ttl, Some(Predicate::RevisionIs(Revision(1)))), own];
    let bytes = encode_entry(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 1, eviction: None, commands });
    for len in 0..bytes.len() {
        assert_eq!(decode_entry(&bytes.slice(..len)), Err(DecodeError::Truncated), "cut to {len}");
    }
}

#[test]
fn decoding_copies_neither_keys_nor_values() {
    let commands = vec![put_command(None, None)];
    let bytes = encode_entry(&TimestampedLogCommands { stamp: LogTime(1), expired_max: 1, eviction: None, commands });
    let entry = decode_entry(&bytes).unwrap();
    let [KeyCommand::Put { key, value, .. }] = &entry.commands[0].as_write_request().unwrap().commands[..] else {
        unreachable!("a put was encoded");
    };
    assert!(bytes.as_ptr_range().contains(&key.as_bytes().as_ptr()));
    assert!(bytes.as_ptr_range().contains(&value.as_bytes().as_ptr()));
}

/// They are moved between queues. They hold one command or result without an allocation, and no more.
#[test]
fn command_and_reply_types_stay_small_in_memory() {
    assert!(size_of::<LogCommand>() <= 224, "{}", size_of::<LogCommand>());
    assert!(size_of::<LogCommandReply>() <= 104, "{}", size_of::<LogCommandReply>());
}

#[test]
fn the_largest_command_fits_in_an_entry() {
    let key = Key::try_from(Bytes::from(vec![0; limits::KEY_BYTES_MAX])).unwrap();
    let value = Value::try_from(Bytes::from(vec![0; limits::VALUE_BYTES_MAX])).unwrap();
    let condition = Some(Predicate::RevisionIs(Revision(u64::MAX)));
    let largest = LogCommand::Write(WriteRequest::single(
        KeyCommand::Put { key, value, ttl: Some(TtlMs(limits::TTL_MS_MAX)) },
        condition,
    ));
    let entry = TimestampedLogCommands {
        stamp: LogTime(u64::MAX),
        expired_max: u32::MAX,
        eviction: None,
        commands: vec![largest],
    };
    assert_eq!(decode_entry(&encode_entry(&entry)), Ok(entry));
}

#[test]
#[should_panic(expected = "a slot range is out of bounds")]
fn encoding_non_canonical_slots_panics() {
    encode_command(&LogCommand::OwnSlots { slots: slot_ranges(&[(5, 6), (7, 8)]), epoch: SlotMapEpoch(1) });
}

#[test]
#[should_panic(expected = "a shape of a request is out of bounds")]
fn encoding_an_unrepresentable_request_panics() {
    let conditions = vec![Condition { key: test_key("other"), predicate: Predicate::Absent }];
    encode_command(&LogCommand::Write(WriteRequest { conditions, ..KeyCommand::Delete(test_key("k")).into() }));
}

#[test]
#[should_panic(expected = "an entry of")]
fn encoding_an_oversized_entry_panics() {
    let value = Value::try_from(Bytes::from(vec![0; limits::VALUE_BYTES_MAX])).unwrap();
    let put = |name| LogCommand::Write(KeyCommand::Put { key: test_key(name), value: value.clone(), ttl: None }.into());
    encode_entry(&TimestampedLogCommands {
        stamp: LogTime(1),
        expired_max: 1,
        eviction: None,
        commands: vec![put("a"), put("b")],
    });
}

proptest! {
    #[test]
    fn entries_round_trip(entry in any_entry()) {
        prop_assert_eq!(decode_entry(&encode_entry(&entry)), Ok(entry));
    }

    #[test]
    fn write_results_round_trip((result, mode) in any_write_result()) {
        check_round_trip(&result, &mode);
    }

    /// Decoding never panics, and what it accepts has one encoding.
    #[test]
    fn decoding_arbitrary_bytes_never_panics(bytes in vec(any::<u8>(), 0..200)) {
        let bytes = Bytes::from(bytes);
        if let Ok(entry) = decode_entry(&bytes) {
            prop_assert_eq!(encode_entry(&entry), bytes);
        }
    }

    /// The same for nearly valid input, which reaches more of the code.
    #[test]
    fn decoding_corrupt_entries_never_panics(
        entry in any_entry(),
        at in any::<prop::sample::Index>(),
        byte in any::<u8>(),
    ) {
        let mut bytes = encode_entry(&entry).to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        let bytes = Bytes::from(bytes);
        if let Ok(entry) = decode_entry(&bytes) {
            prop_assert_eq!(encode_entry(&entry), bytes);
        }
    }
}

#[test]
fn the_slots_of_a_node_group_match_golden_bytes() {
    let slots: steadfast_codec::SlotSet = slot_ranges(&[(1, 2)]).into_iter().collect();
    let (release, group_slots) = (steadfast_codec::types::ReleaseVersion::V0_6, Some(slots.into()));
    let options = BatchExecutionContext { release, group_slots, ..Default::default() };
    let command = LogCommand::Write(WriteRequest::batch(Vec::new(), Vec::new(), options));
    assert_command_bytes(&command, "07 4000 00000000 00000000 0000000000000000 0000 0000 0006 08 0000 0001 0001 0002");
}

#[test]
fn a_pipeline_matches_golden_bytes() {
    let release = steadfast_codec::types::ReleaseVersion::V0_6;
    let options = BatchExecutionContext { release, is_pipeline: true, ..Default::default() };
    let command = LogCommand::Write(WriteRequest::batch(Vec::new(), Vec::new(), options));
    assert_command_bytes(&command, "07 4000 00000000 00000000 0000000000000000 0000 0000 0006 10 0000");
}

#[test]
fn the_weight_of_items_matches_golden_bytes() {
    let release = steadfast_codec::types::ReleaseVersion::V0_6;
    let options = BatchExecutionContext { release, item_bytes_min: 64, ..Default::default() };
    let command = LogCommand::Write(WriteRequest::batch(Vec::new(), Vec::new(), options));
    assert_command_bytes(&command, "07 4000 00000000 00000000 0000000000000000 0000 0000 0006 20 0000 40");
}

#[test]
fn reads_of_a_script_are_asked_for_and_reported_with_golden_bytes() {
    let options = BatchExecutionContext { reports_reads: true, ..BatchExecutionContext::default() };
    let request = LogCommand::Write(WriteRequest::batch(Vec::new(), [], options));
    assert_eq!(request.to_bytes()[..3], unhex("07 0800"));
    assert_eq!(LogCommand::from_bytes(request.to_bytes()), Ok(request));
    let (reply, bytes) = {
        let changes = vec![ScriptKeyChange { key: "k".into(), was_read_before: true }];
        let used = ScriptKeyUse { reads: vec!["k".into()], changes };
        (
            RedisReply::WithReads(RedisReply::Done.into(), used.into()),
            "12 01 00000001 00000001 6b 00000001 00000001 6b 01",
        )
    };
    assert_eq!((reply.to_bytes(), RedisReply::from_bytes(unhex(bytes))), (unhex(bytes), Ok(reply)));
    assert!(RedisReply::from_bytes(unhex(&format!("12 {bytes} 00000000"))).is_err(), "it does not nest");
}

#[test]
fn calls_of_a_script_are_reported_with_golden_bytes() {
    let calls = vec![ScriptCall { db: 2, words: vec!["k".into()] }];
    let report = ScriptCallReport { calls, counts: vec![("K".into(), 3)] };
    let reply = RedisReply::WithCalls(RedisReply::Done.into(), report.into());
    let bytes = "13 01 00000001 02 00000001 00000001 6b 00000001 00000001 4b 00000003";
    assert_eq!((reply.to_bytes(), RedisReply::from_bytes(unhex(bytes))), (unhex(bytes), Ok(reply)));
}
