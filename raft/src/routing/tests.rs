//! Every request and response survives the wire, whole or not at all.

use std::fmt::Debug;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{
    BootNumber, Database, Key, LeaderTerm, LogPosition, LogTime, NodeId, ReplicaId, Revision, ShardId, SlotMapEpoch,
    TtlMs, Value,
};
use steadfast_codec::{DecodeError, Encode};
use steadfast_state::entry::LogCommand;
use steadfast_state::entry::call::{RedisCall, RedisReply};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::entry::reply::{KeyCommandResult, WriteResult};
use steadfast_state::entry::request::{BatchExecutionContext, KeyCommand, WriteRequest};
use steadfast_state::entry::session::{
    ClaimState, SessionCommand, SessionError, SessionId, SessionOperation, SessionQuery, SessionResult,
};
use steadfast_state::entry::tag::WriteId;
use steadfast_state::keyspace::lookups::HitCounts;
use steadfast_state::values::zset::SortedSet;

use super::cross_shard::cut::BackupCutRequest;
use super::cross_shard::participant::ParticipantReply;
use super::forward::{decode_response, encode_request, encode_response};
use super::incoming::ForwardedRequest;
use super::leader::LeaderQuery;
use super::read::{ClusterMapVersionRequest, ReadRequest, ShardKeyScanRequest};
use super::request::{AttemptResult, ServeAttemptError, ShardRequest};
use super::resend::OutcomeQuery;
use super::write::{ShardAdminCommandRequest, ShardWriteRequest};
use crate::node::api::{
    FoundKey, FreshnessGuarantee, InflightLimitKind, KeyContent, ListedKey, ReadConsistency, ReportedValue,
    RequestRefusal, ResponseHeader, ScanRequest, ShardResponse, ShardScanPage, UnknownOutcomeCause, ValueType,
};
use crate::replica::outcomes::WriteOutcome;
use crate::replica::workspaces::HoldGrant;

const LEFT: Duration = Duration::from_millis(1_500);
const STALE: FreshnessGuarantee = FreshnessGuarantee::Stale { staleness: Duration::from_millis(3) };

fn sample_key() -> Key {
    Key::try_from(Bytes::from_static(b"k")).expect("short")
}

fn sample_value() -> Value {
    Value::try_from(Bytes::from_static(b"v")).expect("short")
}

fn read_request<Q>(query: Q) -> ReadRequest<Q> {
    ReadRequest { query, consistency: ReadConsistency::Linearizable, knows_cordon: false }
}

fn scan_request(keys_max: u32, consistency: ReadConsistency) -> ShardKeyScanRequest {
    let (from, prefix) = (Bytes::from_static(b"a"), Bytes::new());
    let scan = ScanRequest {
        db: Database::ZERO,
        from,
        prefix,
        keys_max,
        bytes_max: 5,
        with_values: true,
        skips_ephemeral: false,
    };
    ShardKeyScanRequest { shard: ShardId(3), scan, consistency }
}

fn slot_ownership_request() -> ShardAdminCommandRequest {
    ShardAdminCommandRequest {
        shard: ShardId(3),
        command: LogCommand::OwnSlots { slots: Vec::new(), epoch: SlotMapEpoch(1) },
    }
}

fn found_response(
    guarantee: FreshnessGuarantee,
    found: Option<FoundKey>,
) -> AttemptResult<ShardResponse<Option<FoundKey>>> {
    let hits = HitCounts::of_one(found.is_some());
    ok_response(guarantee, found).map(|it| ShardResponse { header: ResponseHeader { hits, ..it.header }, ..it })
}

fn ok_response<T>(guarantee: FreshnessGuarantee, body: T) -> AttemptResult<ShardResponse<T>> {
    let header = ResponseHeader {
        shard: ShardId(1),
        node: NodeId(2),
        leader: Some(NodeId(2)),
        term: LeaderTerm { number: 5, leader: ReplicaId::new(NodeId(2), 1) },
        applied: Revision(9),
        log_time: LogTime(1_000),
        map_epoch: SlotMapEpoch(1),
        hits: HitCounts::default(),
    };
    Ok(ShardResponse::new(header, guarantee, body))
}

/// Returns the bytes of a verdict as hexadecimal digits, once they have passed.
#[track_caller]
fn check_response_round_trip<R>(request: &R, verdict: &AttemptResult<R::Response>) -> String
where
    R: ShardRequest<Response: Debug + PartialEq>,
{
    let bytes = encode_response(request, verdict);
    assert_eq!(decode_response(request, bytes.clone()).as_ref(), Ok(verdict));
    for len in 0..bytes.len() {
        assert!(decode_response(request, bytes.slice(..len)).is_err(), "{verdict:?} cut at {len}");
    }
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn round_trip_request(request: &impl ShardRequest) -> Result<ForwardedRequest, DecodeError> {
    let (request, header) = ForwardedRequest::decode(encode_request(request, LEFT))?;
    assert_eq!(header, LEFT.into());
    Ok(request)
}

#[test]
fn every_forwarding_error_round_trips_through_its_encoding() {
    let (shard, node) = (ShardId(1), NodeId(3));
    let refusals = [
        RequestRefusal::NoCluster,
        RequestRefusal::Bootstrapping { shard },
        RequestRefusal::NoLeader { shard, waited_ms: 7 },
        RequestRefusal::Overloaded { bound: InflightLimitKind::Proposals },
        RequestRefusal::Overloaded { bound: InflightLimitKind::ProposalBytes },
        RequestRefusal::Overloaded { bound: InflightLimitKind::Reads },
        RequestRefusal::LogFull { node },
        RequestRefusal::DiskFull { node },
        RequestRefusal::MemoryFull { node, bound_bytes: 1 << 40 },
        RequestRefusal::Stopping { node },
        RequestRefusal::Halted { shard, node, why: "a reason".into() },
        RequestRefusal::TooStale { shard, node, staleness_ms: None },
        RequestRefusal::TooStale { shard, node, staleness_ms: Some(9) },
        RequestRefusal::Behind { shard, node, applied: Revision(3), wanted: Revision(4) },
        RequestRefusal::Overloaded { bound: InflightLimitKind::KeyWaits },
        RequestRefusal::KeyFull { node, bytes_max: 1 << 40 },
    ];
    let unknown = [
        UnknownOutcomeCause::Deadline { shard, waited_ms: 8 },
        UnknownOutcomeCause::LeaderChanged { shard },
        UnknownOutcomeCause::ConnectionLost { node },
        UnknownOutcomeCause::Halted { shard, why: "another".into() },
    ];
    let retries = [None, Some(node)].map(ServeAttemptError::Retry).into_iter();
    for error in retries.chain(refusals.map(Into::into)).chain(unknown.map(Into::into)) {
        check_response_round_trip(&ClusterMapVersionRequest, &Err(error));
    }
}

#[test]
fn misplaced_request_is_refused_in_words_that_released_nodes_know() {
    let shard = ShardId(1);
    let encode = |refusal: RequestRefusal| encode_response(&ClusterMapVersionRequest, &Err(refusal.into()));
    assert_eq!(encode(RequestRefusal::Misplaced { shard }), encode(RequestRefusal::NoLeader { shard, waited_ms: 0 }));
}

/// Released nodes send and expect these bytes. The state's tests have every form of a write's result.
#[test]
fn forwarded_response_encoding_is_stable() {
    let header = "00000001 00000002 01 0000000000000002 0000000000000005 0000000200000001
                  0000000000000009 00000000000003e8 0000000000000001";
    let hex = |text: &str| text.replace('H', header).split_whitespace().collect::<String>();
    let found = FoundKey { content: ReportedValue::Value(sample_value()), revision: Revision(3), expires_in: None };
    assert_eq!(
        check_response_round_trip(&read_request(sample_key()), &found_response(FreshnessGuarantee::Lease, Some(found))),
        hex("01 01 H 01 01 00000001 76 0000000000000003 00")
    );
    assert_eq!(
        check_response_round_trip(&read_request(Vec::<RedisCall>::new()), &ok_response(STALE, vec![RedisReply::Nil])),
        hex("01 09 H 02 0000000000000003 01 00000001 00")
    );
    let mut counted = ok_response(STALE, vec![RedisReply::Nil]);
    counted.as_mut().unwrap().header.hits = HitCounts { hits: 4, misses: 5 };
    assert_eq!(
        check_response_round_trip(&read_request(Vec::<RedisCall>::new()), &counted),
        hex("01 09 H 02 0000000000000003 02 0000000000000004 0000000000000005 00000001 00")
    );
    let put = WriteRequest::from(KeyCommand::Put { key: sample_key(), value: sample_value(), ttl: None });
    let stored = KeyCommandResult::Stored { created: true, deadline: Some(LogTime(1_007)) };
    assert_eq!(
        check_response_round_trip(
            &put,
            &ok_response(FreshnessGuarantee::Linearizable, WriteResult::executed([stored]))
        ),
        hex("01 02 H 01 01 0000000000000009 01 0000000000000007")
    );
    assert_eq!(
        check_response_round_trip(&slot_ownership_request(), &Ok((SlotMapEpoch(1), false))),
        hex("01 05 0000000000000001")
    );
    let command = LogCommand::Meta(MetaCommand::Joined { node: NodeId(2) });
    let change = ShardAdminCommandRequest { shard: ShardId::META, command };
    assert_eq!(check_response_round_trip(&change, &Ok((SlotMapEpoch(7), true))), hex("01 06 0000000000000007 01"));
    assert_eq!(
        check_response_round_trip(&ClusterMapVersionRequest, &Ok(SlotMapEpoch(7))),
        hex("01 06 0000000000000007 00")
    );
}

/// Nodes of release 0.3 send and expect these bytes.
#[test]
fn calls_about_leaders_outcomes_and_commits_have_stable_bytes() {
    let position = LogPosition { term: LeaderTerm { number: 5, leader: ReplicaId::new(NodeId(2), 1) }, index: 7 };
    let hex = |text: &str| text.replace('P', "0000000000000005 0000000200000001 0000000000000007").replace(' ', "");
    let after_header = |bytes: Bytes| bytes[6..].iter().map(|byte| format!("{byte:02x}")).collect::<String>();

    let leader = LeaderQuery(ShardId(3));
    assert_eq!(after_header(encode_request(&leader, LEFT)), hex("12 00000003"));
    assert_eq!(round_trip_request(&leader), Ok(ForwardedRequest::Leader(leader)));
    assert_eq!(check_response_round_trip(&leader, &Ok(Some(position))), hex("01 12 01 P"));

    let id = WriteId { node: NodeId(2), boot: BootNumber(4), sequence: 6 };
    let query = OutcomeQuery { shard: ShardId(3), id, sent_after: position };
    let expected = hex("11 00000003 00000002 0000000000000004 0000000000000006 P");
    assert_eq!(after_header(encode_request(&query, LEFT)), expected);
    assert_eq!(check_response_round_trip(&query, &Ok(WriteOutcome::NotApplied)), hex("01 11 00"));
    assert_eq!(check_response_round_trip(&query, &Ok(WriteOutcome::Forgotten)), hex("01 11 02"));
    let applied = ok_response(FreshnessGuarantee::Linearizable, WriteResult::executed([])).map(WriteOutcome::Applied);
    assert!(check_response_round_trip(&query, &applied).starts_with(&hex("01 11 01 00000001 00000002")));

    let probe = Bytes::from_static(&[1, 1, 0, 0, 5, 220, 19, 0, 0, 0, 3, 6]);
    let Ok((ForwardedRequest::Participant(step), _)) = ForwardedRequest::decode(probe.clone()) else {
        panic!("no step")
    };
    assert_eq!(encode_request(&step, LEFT), probe);
    assert_eq!(check_response_round_trip(&step, &Ok(ParticipantReply::Accepted)), hex("01 13 03"));
    assert_eq!(check_response_round_trip(&step, &Ok(ParticipantReply::Slowed)), hex("01 13 05"));

    let held = HoldGrant { token: 8, position, revision: Revision(9), time: LogTime(10) };
    assert_eq!(after_header(encode_request(&BackupCutRequest::Backup, LEFT)), hex("14"));
    assert_eq!(
        check_response_round_trip(&BackupCutRequest::Backup, &Ok(vec![(ShardId(3), held)])),
        hex("01 14 0001 00000003 0000000000000008 P 0000000000000009 000000000000000a")
    );
}

#[test]
fn forwarded_response_of_the_wrong_kind_is_refused() {
    let bytes = encode_response(&ClusterMapVersionRequest, &Ok(SlotMapEpoch(7)));
    let refused = DecodeError::UnknownTag { what: "verdict", tag: 6 };
    assert_eq!(decode_response(&read_request(sample_key()), bytes), Err(refused));
}

#[test]
fn read_results_round_trip() {
    let found = |content| Some(FoundKey { content, revision: Revision(3), expires_in: Some(TtlMs(1)) });
    for guarantee in [FreshnessGuarantee::Linearizable, FreshnessGuarantee::Lease, STALE] {
        for found in
            [None, found(ReportedValue::Value(sample_value())), found(ReportedValue::Collection(ValueType::List))]
        {
            check_response_round_trip(&read_request(sample_key()), &found_response(guarantee, found));
        }
    }
}

#[test]
fn query_about_sessions_round_trips_and_cannot_be_a_change() {
    let request = read_request(SessionQuery::new(SessionOperation::Inspect(SessionId(7)).into()).unwrap());
    let bytes = encode_request(&request, LEFT);
    assert_eq!(bytes[6..], [21, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0, 7]);
    let respond = |body| check_response_round_trip(&request, &ok_response(FreshnessGuarantee::Linearizable, body));
    assert!(respond(Ok(SessionResult::Claim(ClaimState::Granted { token: 9 }))).ends_with("000103020000000000000009"));
    assert!(respond(Err(SessionError::OtherUser)).ends_with("000002"));
    assert_eq!(round_trip_request(&request), Ok(ForwardedRequest::Sessions(request)));
    let close = [&bytes[..8], &SessionCommand::from(SessionOperation::Close(SessionId(7))).to_bytes()].concat();
    assert_eq!(ForwardedRequest::decode(close.into()), Err(DecodeError::OutOfBounds { what: "query about sessions" }));
}

#[test]
fn forwarded_scan_pages_round_trip_through_their_encoding() {
    let listed = |kind, content| ListedKey {
        key: Bytes::from_static(b"k"),
        kind,
        content,
        revision: Revision(3),
        expires_in: Some(TtlMs(1)),
    };
    let mut set = SortedSet::default();
    set.set(b"a", -1.5);
    set.set(b"b", 2.0);
    let strings = [Some(KeyContent::Value(sample_value())), None].map(|it| listed(ValueType::String, it));
    let sets = [Some(KeyContent::Collection(set.into())), None].map(|it| listed(ValueType::SortedSet, it));
    let last = || Some(Bytes::from_static(b"k"));
    for (guarantee, covered_up_to, keys) in [
        (FreshnessGuarantee::Linearizable, None, &[][..]),
        (FreshnessGuarantee::Linearizable, last(), &strings[..]),
        (STALE, last(), &strings[..1]),
        (FreshnessGuarantee::Linearizable, None, &sets[..]),
    ] {
        let (applied, log_time, epoch) = (Revision(3), LogTime(4), SlotMapEpoch(5));
        let page = ShardScanPage { keys: keys.to_vec(), covered_up_to, applied, log_time, epoch };
        check_response_round_trip(&scan_request(1, ReadConsistency::Linearizable), &ok_response(guarantee, page));
    }
}

#[test]
fn every_read_consistency_round_trips() {
    let max_staleness = Some(Duration::from_millis(500));
    for consistency in [
        ReadConsistency::Linearizable,
        ReadConsistency::Lease,
        ReadConsistency::Stale { max_staleness: None, min_applied: None },
        ReadConsistency::Stale { max_staleness, min_applied: Some(Revision(7)) },
    ] {
        let request = ReadRequest { query: sample_key(), consistency, knows_cordon: false };
        assert_eq!(round_trip_request(&request), Ok(ForwardedRequest::Get(request)));
    }
}

#[test]
fn forwarded_change_must_name_a_shard_and_no_key() {
    assert_eq!(round_trip_request(&slot_ownership_request()), Ok(ForwardedRequest::Change(slot_ownership_request())));
    assert_eq!(round_trip_request(&ClusterMapVersionRequest), Ok(ForwardedRequest::MapVersion));
    let keyless = |request| ShardWriteRequest { shard: ShardId(3), request };
    let empty = WriteRequest::batch(Vec::new(), [], BatchExecutionContext::default());
    let refused = Err(DecodeError::OutOfBounds { what: "kind of command" });
    assert_eq!(round_trip_request(&empty), refused);
    assert_eq!(round_trip_request(&keyless(empty.clone())), Ok(ForwardedRequest::ShardWrite(keyless(empty))));
    assert_eq!(round_trip_request(&keyless(KeyCommand::Delete(sample_key()).into())), refused);
    let own_as_write = [&[1, 1, 0, 0, 0, 1, 2], &encode_request(&slot_ownership_request(), LEFT)[11..]].concat();
    assert_eq!(ForwardedRequest::decode(own_as_write.into()).map(|(it, _)| it), refused);
}

#[test]
fn forwarded_scan_over_the_key_limit_is_rejected() {
    let stale = ReadConsistency::Stale { max_staleness: None, min_applied: Some(Revision(7)) };
    for request in [scan_request(1_000, ReadConsistency::Linearizable), scan_request(1_000, stale)] {
        assert_eq!(round_trip_request(&request), Ok(ForwardedRequest::Scan(request)));
    }
    let boundless = Err(DecodeError::OutOfBounds { what: "bound of a scan" });
    assert_eq!(round_trip_request(&scan_request(1_001, ReadConsistency::Linearizable)), boundless);
}

#[test]
fn a_forwarded_read_carries_its_senders_vote_in_version_3() {
    use steadfast_codec::types::{LeaderTerm, ReplicaId, Vote};

    let vote = Vote { term: LeaderTerm { number: 3, leader: ReplicaId(4) }, committed: true };
    let sender_vote = Some(crate::replica::read::confirm::StoredVote { replica: ReplicaId(5), vote });
    let header = super::forward::RequestHeader { time_left: LEFT, sender_vote };
    let bytes = encode_request(&read_request(sample_key()), header);
    let voted = [&5_u64.to_be_bytes()[..], &3_u64.to_be_bytes(), &4_u64.to_be_bytes(), &[1]].concat();
    assert_eq!(bytes, [&[3, 1, 0, 0, 5, 220][..], &voted, &[1, 0, 0, 1, b'k']].concat());
    assert_eq!(ForwardedRequest::decode(bytes), Ok((ForwardedRequest::Get(read_request(sample_key())), header)));
}

#[test]
fn decoding_refuses_a_forwarded_request_with_two_hops() {
    let bytes = encode_request(&read_request(sample_key()), LEFT);
    assert_eq!(bytes[..], [1, 1, 0, 0, 5, 220, 1, 0, 0, 1, b'k']);
    let mut hopped = BytesMut::from(&bytes[..]);
    hopped[1] = 2;
    let refused = Err(DecodeError::OutOfBounds { what: "hop count" });
    assert_eq!(ForwardedRequest::decode(hopped.freeze()), refused);
}

#[test]
fn forwarded_scans_carry_their_database_and_long_bounds() {
    for len in [65_534, 65_535, 65_536] {
        let mut request = scan_request(1, ReadConsistency::Linearizable);
        (request.scan.db, request.scan.from) = (Database::new(15).unwrap(), vec![7; len].into());
        request.scan.skips_ephemeral = len == 65_535;
        let Ok(ForwardedRequest::Scan(received)) = round_trip_request(&request) else { panic!("no scan of {len}") };
        assert!(received.scan == request.scan);
    }
}
