//! The bytes of the calls between nodes, as released nodes send and expect them. Those of Raft, of the bootstrap and of
//! forwarded requests are pinned beside their codecs.

use std::time::Duration;

use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use steadfast_cluster::membership::maps::FETCH_MAP;
use steadfast_cluster::membership::upgrade::PIN_RELEASE;
use steadfast_codec::types::{LeaderTerm, LogPosition, NodeId, ReleaseVersion, ReplicaId, ShardId};
use steadfast_codec::{Decode, Encode};
use steadfast_io::transport::call::{PeerCall, RawBody, Repeated};
use steadfast_raft::node::leaders::transfer::{LeaderTransferRequest, LeaderTransferResponse, OPERATOR_TRANSFER};
use steadfast_raft::node::replicas::memory::MEMORY_BUDGET;
use steadfast_raft::replica::history::{WatchEventCursor, WatchEventPage};
use steadfast_raft::replica::scrub::STATE_HASH;
use steadfast_state::entry::call::RedisCall;
use steadfast_state::machine::meta::ClusterMap;

use crate::census::CensusUpdate;
use crate::commands::scripts::SCRIPT_KILL;
use crate::events::pubsub::SubscriptionKind;
use crate::events::pubsub::census::{SUBSCRIBER_COUNTS, SubscriberCount};
use crate::events::pubsub::notifications::{NOTIFY_FLAGS, NotifyFlags, NotifySetting};
use crate::events::pubsub::pieces::PUBLISH;
use crate::events::pubsub::query::{PUBSUB_QUERY, PubSubQuery};
use crate::events::watch::remote::{HistoryRequest, SHARD_EVENTS};
use crate::keys::blocking::waiters::{AgedWaiter, WAITERS, WaiterRow};
use crate::keys::cursors::{CURSOR_LOOKUP, ResumeKey};
use crate::keys::idle_times::IDLE_TIMES;
use crate::status::inspect::{INSPECT_HTTP, INSPECT_REDIS_CLIENTS};
use crate::status::key_counts::{KEY_COUNTS, KeyCounts};
use crate::status::probe::PROBE_HISTORY;
use crate::status::probe::history::{ClockReading, ProbeOperation, ProbeReport};

/// Checks that a call's kind, request and response are the bytes of `hex`, where `|` separates the three, and that
/// damaged bodies cause no panic.
#[track_caller]
fn assert_bytes<Request: Encode + Decode, Response: Encode + Decode>(
    call: PeerCall<Request, Response>,
    request: &Request,
    response: &Response,
    hex: &str,
) {
    let (request, response) = (call.encode_request(request), call.encode_response(response));
    let to_hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    assert_eq!([&[call.kind as u8], &request[..], &response].map(to_hex).join("|"), hex.replace(' ', ""));
    assert_eq!(call.encode_request(&call.decode_request(request.clone()).unwrap()), request);
    assert_eq!(call.encode_response(&call.decode_response(response.clone()).unwrap()), response);

    let mut random = StdRng::seed_from_u64(1);
    let mut damage = |body: &Bytes| -> Bytes {
        let bytes = body.iter().chain(&[0; 4]).take(random.random_range(0..body.len() + 4));
        bytes.map(|byte| if random.random_bool(0.1) { random.random() } else { *byte }).collect()
    };
    for _ in 0..200 {
        drop((call.decode_request(damage(&request)), call.decode_response(damage(&response))));
    }
}

#[test]
fn calls_about_the_cluster_have_stable_bytes() {
    assert_bytes(PIN_RELEASE, &ReleaseVersion::V0_3, &(), "25 | 0000 0003 |");
    // The rest of a map's bytes are pinned with those of snapshots.
    let map = ClusterMap::default().to_message();
    assert_bytes(FETCH_MAP, &(), &RawBody(map.slice(..9)), "43 | | 0b 0000000000000000");
    assert_eq!(ClusterMap::from_message(&map), Ok(ClusterMap::default()));
    assert_bytes(MEMORY_BUDGET, &(7, -2), &(), "42 | 0000000000000007 fffffffffffffffe |");
    let transfer = LeaderTransferRequest { to: NodeId(2), time_left: Duration::from_millis(500) };
    let timed_out = LeaderTransferResponse::TimedOut(Some(NodeId(3)));
    assert_bytes(OPERATOR_TRANSFER, &transfer, &timed_out, "13 | 01 00000002 000001f4 | 01 08 00000003");

    let position = LogPosition { term: LeaderTerm { number: 5, leader: ReplicaId::new(NodeId(2), 1) }, index: 7 };
    let hex = "2d | 01 0000000000000005 0000000200000001 0000000000000007 | 01 00000000000000000000000000000009";
    assert_bytes(STATE_HASH, &position, &Some(9), hex);

    let operation = ProbeOperation { shard: ShardId(5), increments: true, value: 6, started_us: 7, ended_us: 8 };
    let report = ProbeReport { clock: ClockReading { run: 3, now_us: 4 }, operations: vec![operation] };
    let hex = "2e | 01 0000000000000001 0000000000000002 | 0000000000000003 0000000000000004 00000001 \
               00000005 01 0000000000000006 0000000000000007 0000000000000008";
    assert_bytes(PROBE_HISTORY, &ClockReading { run: 1, now_us: 2 }, &report, hex);
}

#[test]
fn calls_for_clients_have_stable_bytes() {
    let raw = |text: &'static str| RawBody(text.into());
    assert_bytes(CURSOR_LOOKUP, &7, &ResumeKey(Some("k".into())), "2b | 01 0000000000000007 | 01 0001 6b");
    assert_bytes(SCRIPT_KILL, &Repeated(vec![1]), &Repeated(vec![2]), "45 | 0000000000000001 | 0000000000000002");
    assert_bytes(IDLE_TIMES, &Repeated(vec![1]), &Repeated(vec![2]), "47 | 00000001 | 0000000000000002");
    assert_bytes(INSPECT_HTTP, &raw("a"), &raw("b"), "2f | 61 | 62");
    assert_bytes(INSPECT_REDIS_CLIENTS, &raw("a"), &raw("b"), "30 | 61 | 62");
    assert_bytes(PUBLISH, &raw("a"), &Repeated(vec![1, 2]), "26 | 61 | 00000001 00000002");

    let count = SubscriberCount { kind: SubscriptionKind::Pattern, name: "*".into(), subscribers: 2 };
    let update = CensusUpdate { number: 3, rows: Repeated(vec![count]) };
    assert_bytes(SUBSCRIBER_COUNTS, &update, &true, "37 | 0000000000000003 01 00000001 2a 00000002 | 01");
    let waiters = vec![AgedWaiter { age_us: 5, destination: Some(7) }];
    let row = WaiterRow { probe: RedisCall::new(100, vec!["k".into()]), is_passed_over: true, waiters };
    let update = CensusUpdate { number: 0, rows: Repeated(vec![row]) };
    let bytes = "41 | 0000000000000000 0064 0001 00000001 6b 01 0001 0000000000000005 01 0000000000000007 | 01";
    assert_bytes(WAITERS, &update, &true, bytes);
    let counts = Repeated(vec![KeyCounts { keys: 3, expiring_keys: 2, expiring_hashes: 1 }]);
    assert_bytes(KEY_COUNTS, &(), &counts, "46 | | 0000000000000003 0000000000000002 0000000000000001");

    let names = PubSubQuery::Names { interest: SubscriptionKind::ShardChannel, pattern: "*".into() };
    assert_bytes(PUBSUB_QUERY, &names, &raw("b"), "27 | 01 00 02 00000001 2a | 62");
    let names = Repeated(vec!["a".into(), "b".into()]);
    let counts = PubSubQuery::Counts { interest: SubscriptionKind::Channel, names };
    assert_bytes(PUBSUB_QUERY, &counts, &raw(""), "27 | 01 01 00 00000001 61 00000001 62 |");

    let setting = NotifySetting { version: 3, flags: NotifyFlags::parse(b"gK").unwrap() };
    assert_bytes(NOTIFY_FLAGS, &setting, &(), "2a | 0000000000000003 67 4b |");
    let page = WatchEventPage::empty(WatchEventCursor { index: 2, offset: 3 });
    let hex = "29 | 00 | 0000000000000002 00000003 0000000000000002 00000003";
    assert_bytes(SHARD_EVENTS, &HistoryRequest::Head, &page, hex);
}
