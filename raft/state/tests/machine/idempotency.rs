//! The records of idempotency keys.

use steadfast_codec::types::TtlMs;
use steadfast_codec::{Decode, Encode};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::modifiers::{Idempotency, IdempotencyError, RequestModifiers};
use steadfast_state::entry::reply::{AbortReason, LogCommandReply, WriteResult};
use steadfast_state::entry::request::{KeyCommand, Predicate, WriteRequest};

use super::codec::{test_key, test_value, unhex};
use super::operations::snapshot_round_trip;
use super::sessions::SessionShard;
use super::transactions::{parse_batch, with_batch_options};

pub(crate) const FIRST: Idempotency =
    Idempotency { id: 1, sequence: 0, fingerprint: 2, ttl: TtlMs(1_000), table_bytes_max: 10_000 };

pub(crate) fn once(request: WriteRequest, idempotency: Idempotency) -> WriteRequest {
    let modifiers = RequestModifiers { idempotency: Some(idempotency), ..RequestModifiers::default() };
    WriteRequest { modifiers: modifiers.boxed(), ..request }
}

fn reply(shard: &mut SessionShard, request: WriteRequest) -> LogCommandReply {
    shard.apply(request).1.replies.remove(0)
}

/// Returns whether an increment has run, or else why not if that is an error.
fn increments(shard: &mut SessionShard, idempotency: Idempotency) -> Result<bool, IdempotencyError> {
    let before = shard.state.revision();
    match shard.apply(once(parse_batch("INCR n"), idempotency)).0 {
        WriteResult::Aborted { reason: AbortReason::Idempotency(error), .. } => Err(error),
        WriteResult::Aborted { .. }
        | WriteResult::ConditionFailed { .. }
        | WriteResult::Executed { .. }
        | WriteResult::Undone(_) => Ok(before < shard.state.revision()),
    }
}

#[test]
fn repeat_gets_the_first_reply_and_changes_nothing_also_after_a_snapshot() {
    let put = || KeyCommand::Put { key: test_key("k"), value: test_value("1"), ttl: Some(TtlMs(5_000)) };
    for request in [
        put().into(),
        WriteRequest::single(put(), Some(Predicate::Present)),
        WriteRequest::transaction(Vec::new(), vec![KeyCommand::Get(test_key("k")), put()], Vec::new(), 100),
        parse_batch("INCR k"),
    ] {
        let mut shard = SessionShard::new();
        let first = reply(&mut shard, once(request.clone(), FIRST));
        shard.now_ms += 999;
        shard.apply(parse_batch("SET k 7"));
        let before = shard.state.clone();
        shard.state = snapshot_round_trip(&before);
        assert_eq!(reply(&mut shard, once(request, FIRST)), first);
        assert!(shard.state == before);
    }
}

#[test]
fn key_is_refused_for_another_request_until_it_expires_or_its_sequence_grows() {
    let (mut shard, reused) = (SessionShard::new(), Err(IdempotencyError::KeyReused));
    assert_eq!(increments(&mut shard, FIRST), Ok(true));
    assert_eq!(increments(&mut shard, Idempotency { fingerprint: 3, ..FIRST }), reused);
    let (bytes, next) = (shard.state.idempotency().bytes(), Idempotency { sequence: 1, ..FIRST });
    shard.now_ms += 500;
    assert_eq!([next, next, FIRST].map(|it| increments(&mut shard, it)), [Ok(true), Ok(false), reused]);
    assert_eq!(shard.state.idempotency().bytes(), bytes);
    shard.now_ms += 999;
    assert_eq!(increments(&mut shard, next), Ok(false));
    shard.now_ms += 1;
    shard.apply(parse_batch("DEL other"));
    assert_eq!((shard.state.idempotency().bytes(), increments(&mut shard, FIRST)), (0, Ok(true)));
}

#[test]
fn full_table_refuses_new_keys_and_forgets_none_early() {
    let mut shard = SessionShard::new();
    let results: Vec<_> = (0..200).map(|id| increments(&mut shard, Idempotency { id, ..FIRST })).collect();
    let kept = results.partition_point(|result| *result == Ok(true));
    assert!((50..100).contains(&kept) && results[kept..].iter().all(|it| *it == Err(IdempotencyError::TableFull)));
    assert!((0..kept as u128).all(|id| increments(&mut shard, Idempotency { id, ..FIRST }) == Ok(false)));
    shard.now_ms += 1_000;
    assert_eq!(increments(&mut shard, Idempotency { id: 199, ..FIRST }), Ok(true));
}

#[test]
fn write_with_a_large_reply_is_not_repeated_either() {
    let mut shard = SessionShard::new();
    shard.apply(parse_batch("SETRANGE n 70000 x"));
    shard.apply(once(with_batch_options(parse_batch("GETDEL n"), |it| it.output_bytes_max = 1 << 20), FIRST));
    assert_eq!(increments(&mut shard, FIRST), Err(IdempotencyError::ReplyNotKept));
}

/// These bytes are on users' disks.
#[test]
fn idempotency_key_and_its_record_match_golden_bytes() {
    let (mut shard, id) = (SessionShard::new(), "00000000000000000000000000000001");
    let request = once(KeyCommand::Delete(test_key("k")).into(), FIRST);
    let hex = format!(
        "0a 01 {id} 0000000000000000 0000000000000002 00000000000003e8 0000000000002710 00 00 00 00 02 00 00016b"
    );
    assert_eq!(request.to_bytes(), unhex(&hex));
    assert_eq!(LogCommand::from_bytes(unhex(&hex)), Ok(LogCommand::Write(request.clone())));
    shard.apply(request);
    let content = shard.state.snapshot_chunks().next().expect("it has a header");
    let record = unhex(&format!(
        "00000001 0000000000000000 00000044 01 {id} 00000000000003e9 0000000000000000 0000000000000002 \
         0000000000000000 0000000000000001 00000007 06 01 00 0001 03 00"
    ));
    assert!(content[0] == 9 && content.ends_with(&record), "{content:?}");
}
