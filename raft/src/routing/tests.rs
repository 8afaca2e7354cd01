//! Every request and response survives the wire, whole or not at all.

use std::fmt::Debug;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use steadfast_codec::DecodeError;
use steadfast_codec::types::{
    Epoch, Key, LogTime, NodeId, ReplicaId, Revision, ShardId, Term, TtlMs, Value,
};
use steadfast_state::entry::Command;
use steadfast_state::entry::call::{Call, Output};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::reply::{KeyResult, WriteResult};
use steadfast_state::entry::request::{BatchOptions, KeyCommand, WriteRequest};
use steadfast_state::values::zset::SortedSet;

use super::forward::{decode_verdict, encode_request, encode_verdict};
use super::incoming::ForwardedRequest;
use super::read::{MapVersionRequest, ReadRequest, ScanRequest};
use super::request::{Attempt, AttemptError, ShardRequest};
use super::write::{ChangeRequest, KeylessRequest};
use crate::node::api::{
    Bound, Consistency, Content, Found, Guarantee, Held, Kind, Listed, Refusal, ResponseHeader,
    Scan, ScanPage, ShardResponse, UnknownOutcome,
};

const LEFT: Duration = Duration::from_millis(1_500);
const STALE: Guarantee = Guarantee::Stale { staleness: Duration::from_millis(3) };

fn key() -> Key {
    Key::try_from(Bytes::from_static(b"k")).expect("short")
}

fn value() -> Value {
    Value::try_from(Bytes::from_static(b"v")).expect("short")
}

fn read<Q>(query: Q) -> ReadRequest<Q> {
    ReadRequest { query, consistency: Consistency::Linearizable }
}

fn scan(keys_max: u32, consistency: Consistency) -> ScanRequest {
    let (from, prefix) = (Bytes::from_static(b"a"), Bytes::new());
    let scan = Scan { from, prefix, keys_max, bytes_max: 5, values: true };
    ScanRequest { shard: ShardId(3), scan, consistency }
}

fn own() -> ChangeRequest {
    ChangeRequest {
        shard: ShardId(3),
        command: Command::Own { slots: Vec::new(), epoch: Epoch(1) },
    }
}

fn response<T>(guarantee: Guarantee, body: T) -> Attempt<ShardResponse<T>> {
    let header = ResponseHeader {
        shard: ShardId(1),
        node: NodeId(2),
        leader: Some(NodeId(2)),
        term: Term { number: 5, leader: ReplicaId::new(NodeId(2), 1) },
        applied: Revision(9),
        log_time: LogTime(1_000),
        map_epoch: Epoch(1),
    };
    Ok(ShardResponse::new(header, guarantee, body))
}

/// Returns the bytes of a verdict as hexadecimal digits, once they have passed.
#[track_caller]
fn check_verdict<R>(request: &R, verdict: &Attempt<R::Response>) -> String
where
    R: ShardRequest<Response: Debug + PartialEq>,
{
    let bytes = encode_verdict(request, verdict);
    assert_eq!(decode_verdict(request, bytes.clone()).as_ref(), Ok(verdict));
    for len in 0..bytes.len() {
        assert!(decode_verdict(request, bytes.slice(..len)).is_err(), "{verdict:?} cut at {len}");
    }
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn forwarded(request: &impl ShardRequest) -> Result<ForwardedRequest, DecodeError> {
    let (request, left) = ForwardedRequest::decode(encode_request(request, LEFT))?;
    assert_eq!(left, LEFT);
    Ok(request)
}

#[test]
fn every_error_survives_the_wire() {
    let (shard, node) = (ShardId(1), NodeId(3));
    let refusals = [
        Refusal::NoCluster,
        Refusal::Founding { shard },
        Refusal::NoLeader { shard, waited_ms: 7 },
        Refusal::Overloaded { bound: Bound::Proposals },
        Refusal::Overloaded { bound: Bound::ProposalBytes },
        Refusal::Overloaded { bound: Bound::Reads },
        Refusal::LogFull { node },
        Refusal::DiskFull { node },
        Refusal::MemoryFull { node, bound_bytes: 1 << 40 },
        Refusal::Stopping { node },
        Refusal::Halted { shard, node, why: "a reason".into() },
        Refusal::TooStale { shard, node, staleness_ms: None },
        Refusal::TooStale { shard, node, staleness_ms: Some(9) },
        Refusal::Behind { shard, node, applied: Revision(3), wanted: Revision(4) },
        Refusal::Overloaded { bound: Bound::KeyWaits },
        Refusal::KeyFull { node, bytes_max: 1 << 40 },
    ];
    let unknown = [
        UnknownOutcome::Deadline { shard, waited_ms: 8 },
        UnknownOutcome::LeaderChanged { shard },
        UnknownOutcome::ConnectionLost { node },
        UnknownOutcome::Halted { shard, why: "another".into() },
    ];
    let retries = [None, Some(node)].map(AttemptError::Retry).into_iter();
    for error in retries.chain(refusals.map(Into::into)).chain(unknown.map(Into::into)) {
        check_verdict(&MapVersionRequest, &Err(error));
    }
}

/// Released nodes send and expect these bytes. The state's tests have every form of a write's result.
#[test]
fn responses_keep_their_bytes() {
    let header = "00000001 00000002 01 0000000000000002 0000000000000005 0000000200000001
                  0000000000000009 00000000000003e8 0000000000000001";
    let hex = |text: &str| text.replace('H', header).split_whitespace().collect::<String>();
    let found = Found { held: Held::Value(value()), revision: Revision(3), expires_in: None };
    assert_eq!(
        check_verdict(&read(key()), &response(Guarantee::Lease, Some(found))),
        hex("01 01 H 01 01 00000001 76 0000000000000003 00")
    );
    assert_eq!(
        check_verdict(&read(Vec::<Call>::new()), &response(STALE, vec![Output::Nil])),
        hex("01 09 H 02 0000000000000003 01 00000001 00")
    );
    let put = WriteRequest::from(KeyCommand::Put { key: key(), value: value(), ttl: None });
    let stored = KeyResult::Stored { created: true, deadline: Some(LogTime(1_007)) };
    assert_eq!(
        check_verdict(&put, &response(Guarantee::Linearizable, WriteResult::executed([stored]))),
        hex("01 02 H 01 01 0000000000000009 01 0000000000000007")
    );
    assert_eq!(check_verdict(&own(), &Ok((Epoch(1), false))), hex("01 05 0000000000000001"));
    let command = Command::Meta(MetaCommand::Joined { node: NodeId(2) });
    let change = ChangeRequest { shard: ShardId::META, command };
    assert_eq!(check_verdict(&change, &Ok((Epoch(7), true))), hex("01 06 0000000000000007 01"));
    assert_eq!(check_verdict(&MapVersionRequest, &Ok(Epoch(7))), hex("01 06 0000000000000007 00"));
}

#[test]
fn a_response_to_another_request_is_refused() {
    let bytes = encode_verdict(&MapVersionRequest, &Ok(Epoch(7)));
    let refused = DecodeError::UnknownTag { what: "verdict", tag: 6 };
    assert_eq!(decode_verdict(&read(key()), bytes), Err(refused));
}

#[test]
fn what_a_read_finds_survives_the_wire() {
    let found = |held| Some(Found { held, revision: Revision(3), expires_in: Some(TtlMs(1)) });
    for guarantee in [Guarantee::Linearizable, Guarantee::Lease, STALE] {
        for found in [None, found(Held::Value(value())), found(Held::Collection(Kind::List))] {
            check_verdict(&read(key()), &response(guarantee, found));
        }
    }
}

#[test]
fn pages_survive_the_wire() {
    let listed = |kind, content| Listed {
        key: Bytes::from_static(b"k"),
        kind,
        content,
        revision: Revision(3),
        expires_in: Some(TtlMs(1)),
    };
    let mut set = SortedSet::default();
    set.set(b"a", -1.5);
    set.set(b"b", 2.0);
    let strings = [Some(Content::Value(value())), None].map(|it| listed(Kind::String, it));
    let sets = [Some(Content::Collection(set.into())), None].map(|it| listed(Kind::SortedSet, it));
    let last = || Some(Bytes::from_static(b"k"));
    for (guarantee, upto, keys) in [
        (Guarantee::Linearizable, None, &[][..]),
        (Guarantee::Linearizable, last(), &strings[..]),
        (STALE, last(), &strings[..1]),
        (Guarantee::Linearizable, None, &sets[..]),
    ] {
        let (applied, log_time, epoch) = (Revision(3), LogTime(4), Epoch(5));
        let page = ScanPage { keys: keys.to_vec(), upto, applied, log_time, epoch };
        check_verdict(&scan(1, Consistency::Linearizable), &response(guarantee, page));
    }
}

#[test]
fn every_consistency_survives_the_wire() {
    let max_staleness = Some(Duration::from_millis(500));
    for consistency in [
        Consistency::Linearizable,
        Consistency::Lease,
        Consistency::Stale { max_staleness: None, min_applied: None },
        Consistency::Stale { max_staleness, min_applied: Some(Revision(7)) },
    ] {
        let request = ReadRequest { query: key(), consistency };
        assert_eq!(forwarded(&request), Ok(ForwardedRequest::Get(request)));
    }
}

#[test]
fn a_change_names_its_shard_and_no_key() {
    assert_eq!(forwarded(&own()), Ok(ForwardedRequest::Change(own())));
    assert_eq!(forwarded(&MapVersionRequest), Ok(ForwardedRequest::MapVersion));
    let keyless = |request| KeylessRequest { shard: ShardId(3), request };
    let empty = WriteRequest::batch(Vec::new(), [], BatchOptions::default());
    let refused = Err(DecodeError::OutOfBounds { what: "kind of command" });
    assert_eq!(forwarded(&empty), refused);
    assert_eq!(forwarded(&keyless(empty.clone())), Ok(ForwardedRequest::Keyless(keyless(empty))));
    assert_eq!(forwarded(&keyless(KeyCommand::Delete(key()).into())), refused);
    let own_as_write = [&[1, 1, 0, 0, 0, 1, 2], &encode_request(&own(), LEFT)[11..]].concat();
    assert_eq!(ForwardedRequest::decode(own_as_write.into()).map(|(it, _)| it), refused);
}

#[test]
fn a_scan_is_bounded() {
    let stale = Consistency::Stale { max_staleness: None, min_applied: Some(Revision(7)) };
    for request in [scan(1_000, Consistency::Linearizable), scan(1_000, stale)] {
        assert_eq!(forwarded(&request), Ok(ForwardedRequest::Scan(request)));
    }
    let boundless = Err(DecodeError::OutOfBounds { what: "bound of a scan" });
    assert_eq!(forwarded(&scan(1_001, Consistency::Linearizable)), boundless);
}

#[test]
fn a_request_that_hopped_twice_is_refused() {
    let bytes = encode_request(&read(key()), LEFT);
    assert_eq!(bytes[..], [1, 1, 0, 0, 5, 220, 1, 0, 0, 1, b'k']);
    let mut hopped = BytesMut::from(&bytes[..]);
    hopped[1] = 2;
    let refused = Err(DecodeError::OutOfBounds { what: "hop count" });
    assert_eq!(ForwardedRequest::decode(hopped.freeze()), refused);
}
