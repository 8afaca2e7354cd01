//! Splits and merges: a child is a pure function of its sealed parents, and goes on as they would have.

use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use steadfast_codec::types::{LogTime, MembershipOperationId, NodeId, ShardId, Slot, SlotMapEpoch};
use steadfast_codec::{Decode, Encode};
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest, ReshardPhase};
use steadfast_state::entry::meta::{MetaCommand, Seal};
use steadfast_state::entry::modifiers::{Idempotency, IdempotencyRecord};
use steadfast_state::entry::request::WriteRequest;
use steadfast_state::entry::session::{ExpiryCheck, SessionOperation};
use steadfast_state::entry::{LogCommand, TimestampedLogCommands};
use steadfast_state::machine::draft::ChildDraft;
use steadfast_state::machine::{ApplyOutcome, ShardStateMachine};

use crate::codec::{slot_ranges, unhex};
use crate::cross_shard::{batch, commands, contents, shard_owning};
use crate::idempotency::{FIRST, once};
use crate::operations::{FILLS, call_for_key, snapshot_round_trip};

const OPERATION: MembershipOperationId = MembershipOperationId(7);
const ALL_SLOTS: (u16, u16) = (0, Slot::COUNT - 1);

fn slots(range: (u16, u16)) -> RangeInclusive<Slot> {
    slot_ranges(&[range])[0].clone()
}

fn apply(state: &mut ShardStateMachine, stamp: LogTime, command: LogCommand) -> ApplyOutcome {
    state.apply(&TimestampedLogCommands { stamp, expired_max: 5, eviction: None, commands: vec![command] })
}

pub(super) fn seal(state: &mut ShardStateMachine) {
    let seal = Seal { operation: OPERATION, epoch: SlotMapEpoch(state.epoch().0 + 1) };
    apply(state, state.now(), LogCommand::Meta(MetaCommand::Seal(seal)));
}

fn first_state(mut draft: ChildDraft, parents: &[ShardStateMachine]) -> ShardStateMachine {
    draft.follow(parents.to_vec(), || {});
    draft.first_state().expect("the parents are sealed")
}

pub(super) fn derive(range: (u16, u16), parents: &[ShardStateMachine]) -> ShardStateMachine {
    first_state(ChildDraft::new(OPERATION, slots(range)), parents)
}

fn snapshot(state: &ShardStateMachine) -> Vec<u8> {
    state.snapshot_chunks().flatten().collect()
}

/// Returns a write of any type to one of enough keys for a tree of several levels, or now and then a deletion by prefix.
fn random_write(random: &mut StdRng) -> LogCommand {
    let (key, fills) = (format!("k{}", random.random_range(0..3_000)), FILLS.concat());
    let command = match random.random_range(0..4_000) {
        0 => "DELPREFIX k1 20 ALL",
        1..400 => "DEL _",
        400..800 => "PEXPIRE _ 300",
        _ => fills.choose(random).expect("there are some"),
    };
    LogCommand::Write(batch(vec![call_for_key(command, &key)], false))
}

#[test]
fn children_are_the_same_however_often_they_were_drafted_and_have_all_that_their_parents_had() {
    let mut random = StdRng::seed_from_u64(crate::test_seed());
    let (mut parent, mut now) = (shard_owning(ALL_SLOTS), LogTime(1_000));
    for _ in 0..4 {
        let at = random.random_range(1..Slot::COUNT);
        let halves = [(0, at - 1), (at, Slot::COUNT - 1)];
        let mut drafts = halves.map(|half| ChildDraft::new(OPERATION, slots(half)));
        for _ in 0..3_000 {
            now.0 += random.random_range(0..2);
            apply(&mut parent, now, random_write(&mut random));
            for draft in drafts.iter_mut().filter(|_| random.random_ratio(1, 100)) {
                draft.follow(vec![parent.clone()], || {});
                assert!(draft.first_state().is_none(), "the parent still takes writes");
            }
        }
        seal(&mut parent);
        let mut children = drafts.map(|draft| first_state(draft, std::slice::from_ref(&parent)));
        for (child, half) in children.iter().zip(halves) {
            assert!(snapshot(child) == snapshot(&derive(half, &[snapshot_round_trip(&parent)])));
            assert_eq!((child.revision(), child.now()), (parent.revision(), parent.now()));
        }
        assert_eq!(contents(&children, now), contents([&parent], now));
        children.iter_mut().for_each(seal);
        let merged = derive(ALL_SLOTS, &children);
        assert_eq!((contents([&merged], now), merged.bytes()), (contents([&parent], now), parent.bytes()));
        parent = snapshot_round_trip(&merged);
    }
}

#[test]
fn nothing_changes_a_sealed_shard() {
    let mut state = shard_owning(ALL_SLOTS);
    apply(&mut state, LogTime(10), LogCommand::Write(commands("SET a 1 PX 50")));
    seal(&mut state);
    let before = snapshot(&state);
    let outcome = apply(&mut state, LogTime(1_000), LogCommand::Write(commands("SET b 1")));
    assert!(outcome.changes.events.is_empty() && snapshot(&state) == before);
}

#[test]
fn merged_shard_has_the_later_time_the_higher_revision_and_the_records_of_both_parents() {
    // The slots of `b` and `a`.
    let (halves, keys) = ([(0, 8_191), (8_192, Slot::COUNT - 1)], ["b", "a"]);
    let increment = |at: usize| {
        let idempotency = Idempotency { id: at as u128, ..FIRST };
        LogCommand::Write(once(commands(&format!("INCR {}", keys[at])), idempotency))
    };
    for ahead in 0..2 {
        let mut parents = halves.map(shard_owning);
        (0..2).for_each(|at| drop(apply(&mut parents[at], LogTime(10), increment(at))));
        apply(&mut parents[ahead], LogTime(90), LogCommand::Write(commands(&format!("INCR {}", keys[ahead]))));
        parents.iter_mut().for_each(seal);
        let mut merged = derive(ALL_SLOTS, &parents);
        (0..2).for_each(|at| drop(apply(&mut merged, LogTime(20), increment(at))));
        assert!(parents[1 - ahead].revision() < parents[ahead].revision());
        assert_eq!((merged.now(), merged.revision()), (LogTime(90), parents[ahead].revision()));
    }
}

#[test]
fn a_merge_keeps_the_records_of_two_writes_with_one_idempotency_key() {
    let increment = |name: &str, fingerprint| {
        LogCommand::Write(once(commands(&format!("INCR {name}")), Idempotency { fingerprint, ..FIRST }))
    };
    let writes = [increment("b", 1), increment("a", 2)];
    let mut parents = [(0, 8_191), (8_192, Slot::COUNT - 1)].map(shard_owning);
    let replies = [0, 1].map(|at: usize| apply(&mut parents[at], LogTime(10), writes[at].clone()).replies);
    parents.iter_mut().for_each(seal);
    let mut merged = snapshot_round_trip(&derive(ALL_SLOTS, &parents));
    assert_eq!(writes.map(|write| apply(&mut merged, LogTime(20), write).replies), replies);
}

#[test]
fn a_seal_that_moves_the_clock_leaves_sessions_and_records_the_time_that_they_had() {
    let mut parent = shard_owning(ALL_SLOTS);
    let session = |operation: SessionOperation| LogCommand::Write(WriteRequest::session(operation.into()));
    let increment = || LogCommand::Write(once(commands("INCR a"), FIRST));
    let check = |now_ms| {
        let check =
            ExpiryCheck { term: Default::default(), is_after_transfer: false, sent_at: LogTime(now_ms), script_ms: 0 };
        session(SessionOperation::ExpireAsOf(check))
    };
    let seal = Seal { operation: OPERATION, epoch: SlotMapEpoch(2) };
    let seal = LogCommand::Meta(MetaCommand::AlignedSeal { seal, clock_lag_ms: 50_000 });
    for command in
        [session(SessionOperation::Open { ttl: FIRST.ttl, user: String::new() }), check(100), increment(), seal]
    {
        apply(&mut parent, LogTime(100), command);
    }
    let mut child = derive(ALL_SLOTS, &[snapshot_round_trip(&parent)]);
    for (now_ms, is_alive) in [(51_099, true), (51_200, false)] {
        apply(&mut child, LogTime(now_ms), check(now_ms));
        assert_eq!(child.sessions().session_count(), u64::from(is_alive));
        assert_eq!(apply(&mut child, LogTime(now_ms), increment()).changes.keys.is_empty(), is_alive);
    }
}

/// These bytes are on users' disks.
#[test]
fn what_release_0_5_has_added_for_splits_and_merges_matches_golden_bytes() {
    let seal = Seal { operation: OPERATION, epoch: SlotMapEpoch(9) };
    for (command, hex) in [
        (MetaCommand::AlignedSeal { seal, clock_lag_ms: 5 }, "1a 0000000000000007 0000000000000009 0000000000000005"),
        (MetaCommand::QuotaShares(Default::default()), "1b 0000000000000000 0000"),
    ] {
        assert_eq!((command.to_bytes(), MetaCommand::from_bytes(unhex(hex))), (unhex(hex), Ok(command)));
    }
    let requests = vec![MembershipRequest::Remove { node: NodeId(4) }];
    let shrink = MembershipOperationStep::BeginAll { requests, requested_by: "a".into(), history_max: 2 };
    assert_eq!(shrink.to_bytes(), unhex("07 0001 61 0002 0001 03 00000004"));
    let check = ExpiryCheck { term: Default::default(), is_after_transfer: true, sent_at: LogTime(2), script_ms: 3 };
    let hex = "15 0000000000000000 0000000000000000 01 0000000000000002 0000000000000003";
    assert_eq!(SessionOperation::ExpireAsOf(check).to_bytes(), unhex(hex));

    let record = unhex(&format!("{} 8000000000000004 00000001 aa 0005", "00".repeat(48)));
    assert_eq!(IdempotencyRecord::from_bytes(record.clone()).map(|it| it.to_bytes()), Ok(record));
    let mut request = once(commands("INCR a"), FIRST);
    let slotted = [&[22], &request.to_bytes()[1..]].concat();
    request.modifiers.get_or_insert_default().has_slotted_record = true;
    assert_eq!(request.to_bytes(), slotted);
    assert_eq!(LogCommand::from_bytes(&slotted[..]).map(|it| it.to_bytes()), Ok(slotted.into()));
}

/// These bytes are on users' disks.
#[test]
fn commands_of_splits_and_merges_match_golden_bytes() {
    let seal = MetaCommand::Seal(Seal { operation: OPERATION, epoch: SlotMapEpoch(9) });
    let step = MembershipOperationStep::Reshard { operation: OPERATION, phase: ReshardPhase::Decided };
    assert_eq!(MetaCommand::from_bytes(unhex("16 0000000000000007 0000000000000009")), Ok(seal));
    assert_eq!(step.to_bytes(), unhex("06 0000000000000007 01"));
    for (request, hex) in [
        (MembershipRequest::Split { shard: ShardId(2), at: Slot::new(3).expect("it is one") }, "09 00000002 0003"),
        (MembershipRequest::Merge { lower: ShardId(2), upper: ShardId(3) }, "0a 00000002 00000003"),
        (MembershipRequest::SetAutoShards { is_on: true }, "0b 01"),
    ] {
        assert_eq!((request.to_bytes(), MembershipRequest::from_bytes(unhex(hex))), (unhex(hex), Ok(request)));
    }
}
