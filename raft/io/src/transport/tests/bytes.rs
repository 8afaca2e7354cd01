//! The wire format: golden bytes, round trips and arbitrary input.

use ::bytes::BytesMut;
use proptest::prelude::*;
use steadfast_codec::types::{BootNumber, LogTime, ReplicaId, ReplicaRole};
use steadfast_codec::{Decode, Encode};

use super::super::boots::{BootChainLookupResult, BootId};
use super::super::bootstrap::{BootstrapClaim, BootstrapClaimResponse, CLAIM, UNCLAIM};
use super::super::exchange::{
    ArrivalRates, ClientPorts, LeaderEligibility, LeaderTransferCause, LeaderTransferRecord, NodeArrivals, NodeHazards,
    NodeHealthReport, NodeLoad, NodeWork, ReplicaReport, WorkReport,
};
use super::super::frame::PeerFrame;
use super::*;
use crate::transport::hello::HandshakeRefusalMessage;

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

async fn read_handshake_message(bytes: &[u8]) -> Result<HandshakeMessage, hello::HandshakeReadError> {
    hello::receive_message(&mut &*bytes).await
}

fn sample_hello() -> HandshakeMessage {
    let info = TestTransportSpec { boots: vec![0xaa, 0xbb], release: "0.1.0", ..TestTransportSpec::for_node(1) }
        .handshake_info();
    HandshakeMessage::Hello(HandshakeHello { purpose: ConnectionPurpose::Snapshot, to: Some(NodeId(2)), info })
}

#[tokio::test]
async fn peer_handshake_hello_matches_golden_bytes() {
    let expected = [
        "7374656164667374",                 // magic
        "0005",                             // version
        "01",                               // hello
        "02",                               // for a snapshot
        "00000000000000000000000000000009", // cluster
        "00000001",                         // from
        "00000002",                         // to
        "0000006b",                         // length
        "00000000000000000000000000000001", // directory
        "00000000000000000000000000000001", // hash before the first start kept
        "0000000000000001",                 // its boot
        "0002",                             // how many
        "00000000000000aa",
        "00000000000000bb",
        "0000000000000005", // recovered
        "0000000000000006", // synced
        "00000258",         // lease
        "0004",
        "68313a31", // peer address
        "000b",
        "687474703a2f2f68313a31", // http address
        "0001",
        "7a", // zone
        "0005",
        "302e312e30", // build
    ];
    let bytes = sample_hello().encode();
    assert_eq!(to_hex(&bytes), expected.concat());
    assert_eq!(read_handshake_message(&bytes).await.unwrap(), sample_hello());
}

#[tokio::test]
async fn handshake_refusal_matches_golden_bytes() {
    let refusal = ConnectionRefusal::new(ConnectionRefusalCode::LostLog, "no");
    let member = Some(MemberId { cluster: ClusterId(9), node: NodeId(2) });
    let message = HandshakeMessage::Refusal(HandshakeRefusalMessage { member, refusal });
    let head = "737465616466737400050200000000000000000000000000000000090000000200000000";
    assert_eq!(to_hex(&message.encode()), [head, "00000005", "0700026e6f"].concat());
    assert_eq!(read_handshake_message(&message.encode()).await.unwrap(), message);
    // A newer version's refusal, with a code that is unknown here, can still be read.
    let mut newer = message.encode().to_vec();
    (newer[9], newer[40]) = (6, 200);
    let HandshakeMessage::Refusal(refusing) = read_handshake_message(&newer).await.unwrap() else {
        panic!("a refusal")
    };
    assert_eq!(refusing.refusal, ConnectionRefusal::new(ConnectionRefusalCode::Other, "no"));
}

#[tokio::test]
async fn challenge_proof_and_seal_match_golden_bytes() {
    let (nonce, mac) = ([0xaa; 32], [0xbb; 32]);
    let place = "00".repeat(1 + 16 + 4 + 4);
    for (message, what, rest) in [
        (HandshakeMessage::Challenge(nonce), "03", "00000020".to_owned() + &"aa".repeat(32)),
        (HandshakeMessage::Proof { nonce, mac }, "04", "00000040".to_owned() + &"aa".repeat(32) + &"bb".repeat(32)),
        (HandshakeMessage::Seal(mac), "05", "00000020".to_owned() + &"bb".repeat(32)),
    ] {
        let expected = format!("73746561646673740005{what}{place}{rest}");
        assert_eq!(to_hex(&message.encode()), expected);
        assert_eq!(read_handshake_message(&message.encode()).await.unwrap(), message);
    }
}

#[test]
fn frame_matches_golden_bytes() {
    let frame = PeerFrame {
        kind: PeerRequestKind::Vote as u8,
        group: GroupId { shard: ShardId(3), attempt: 1 },
        correlation: 0x0102,
        body: Bytes::from_static(b"vote"),
    };
    let mut head = BytesMut::new();
    frame.encode_header(&mut head);
    assert_eq!(to_hex(&head), "000000150200000003000000010000000000000102");
    assert_eq!(head.len(), frame::HEAD_BYTES);
}

#[test]
fn request_kind_numbers_are_stable() {
    let tags: Vec<u8> = PeerRequestKind::ALL.into_iter().map(|kind| kind as u8).collect();
    assert_eq!(
        tags,
        [
            1, 2, 3, 4, 5, 6, 7, 8, 9, 16, 17, 18, 19, 32, 36, 37, 38, 39, 66, 41, 42, 50, 69, 43, 44, 45, 52, 53, 59,
            60, 54, 55, 70, 46, 47, 48, 33, 34, 35, 49, 57, 58, 61, 62, 63, 64, 65, 67, 68, 71, 72
        ]
    );
    for tag in 0..=u8::MAX {
        assert_eq!(PeerRequestKind::from_tag(tag).map(|kind| kind as u8), Some(tag).filter(|t| tags.contains(t)));
    }
}

#[test]
fn refusal_reason_and_code_numbers_are_stable() {
    for (tag, reason) in (1..).zip([
        PeerRefusalReason::UnknownKind,
        PeerRefusalReason::Malformed,
        PeerRefusalReason::NoReplica,
        PeerRefusalReason::NotNow,
        PeerRefusalReason::Overloaded,
        PeerRefusalReason::Halted,
    ]) {
        let refused = PeerRequestRefusal::new(reason, "no");
        assert_eq!(refused.encode()[..], [tag, 0, 2, b'n', b'o']);
        assert_eq!(PeerRequestRefusal::decode(refused.encode()).unwrap(), refused);
    }
    for (tag, code) in (0..).zip([
        ConnectionRefusalCode::Other,
        ConnectionRefusalCode::Garbage,
        ConnectionRefusalCode::Version,
        ConnectionRefusalCode::WrongCluster,
        ConnectionRefusalCode::WrongNode,
        ConnectionRefusalCode::Stranger,
        ConnectionRefusalCode::OldBoot,
        ConnectionRefusalCode::LostLog,
        ConnectionRefusalCode::CopiedDirectory,
        ConnectionRefusalCode::OtherDirectory,
        ConnectionRefusalCode::Silent,
        ConnectionRefusalCode::Replaced,
        ConnectionRefusalCode::Token,
        ConnectionRefusalCode::Left,
        ConnectionRefusalCode::ClientPort,
    ]) {
        let refusal = ConnectionRefusal::new(code, "no");
        assert_eq!(refusal.encode()[..], [tag, 0, 2, b'n', b'o']);
        assert_eq!(ConnectionRefusal::decode(refusal.encode()).unwrap(), refusal);
    }
}

/// One replica of which all is known, and one of which nothing is.
fn sample_replica_reports() -> [ReplicaReport; 2] {
    let leader = ReplicaReport {
        group: GROUP,
        replica: ReplicaId::new(NodeId(2), 1),
        role: ReplicaRole::Leader,
        is_confirmed_leader: true,
        log_time: Some(LogTime(6)),
        last: Some(13),
        applied: Some(12),
        bytes: 14,
        keys: 15,
        behind: vec![(ReplicaId::new(NodeId(3), 1), 16)],
    };
    let halted = ReplicaReport {
        role: ReplicaRole::Halted,
        is_confirmed_leader: false,
        log_time: None,
        last: None,
        applied: None,
        bytes: 0,
        keys: 0,
        behind: Vec::new(),
        ..leader.clone()
    };
    [leader, halted]
}

#[test]
fn status_exchange_matches_golden_bytes() {
    let exchange = PeerStatusMessage {
        hash: 1,
        boot: BootId { boot: BootNumber(2), nonce: 3 },
        synced: WalSequence(4),
        wall_ms: 5,
        disk_free_bytes: 10,
        disk_total_bytes: 11,
        replicas: sample_replica_reports().to_vec(),
        eligibility: LeaderEligibility::Draining,
        transfers: vec![LeaderTransferRecord {
            group: GROUP,
            to: NodeId(7),
            term: 8,
            cause: LeaderTransferCause::Operator,
            age_ms: 9,
        }],
        health: NodeHealthReport {
            unready: Some("a".to_owned()),
            memory_bytes: 1,
            memory_bytes_max: Some(2),
            is_memory_full: true,
            import_evicted_keys: 3,
            ports: Some(ClientPorts { http: 4, redis_cluster: Some(5) }),
            redis_address: Some("b".to_owned()),
        },
        hazards: NodeHazards {
            holds_upgrade: true,
            lacks_snapshot_space: false,
            token_fingerprints: vec![7],
            connected_peers: vec![NodeId(2)],
        },
        load: NodeLoad { threads: 2, idlest_thread_permille: 3, shards: vec![(ShardId(4), 5)] },
        arrivals: NodeArrivals { shards: vec![(ShardId(4), ArrivalRates { settled: 6, routed: 7 })] },
        work: NodeWork {
            reports: vec![WorkReport {
                shard: ShardId(4),
                step: steadfast_sys::progress::WorkStep::Loading,
                percent: 5,
                seconds_left: Some(7),
                is_stalled: true,
            }],
        },
        lendable_bytes: 9,
        unevictable_bytes: 8,
        map_version: steadfast_codec::types::SlotMapEpoch(7),
        sentinel_offset: Some(300),
    };
    let expected = [
        "06",
        "00000000000000000000000000000001",
        "0000000000000002",
        "0000000000000003",
        "0000000000000004",
        "0000000000000005",
        "000000000000000a", // free
        "000000000000000b", // total
        "00000002",         // replicas
        "0000000100000001",
        "0000000200000001",
        "0001", // leads
        "010000000000000006",
        "01000000000000000d", // last
        "01000000000000000c", // applied
        "000000000000000e",   // bytes
        "000000000000000f",   // keys
        "00000001",
        "0000000300000001",
        "0000000000000010", // entries that it lacks
        "0000000100000001",
        "0000000200000001",
        "0400000000", // halted, and nothing is known
        "0000000000000000",
        "0000000000000000",
        "00000000",
        "01",
        "00000001",
        "0000000100000001",
        "00000007",
        "0000000000000008",
        "01",
        "00000009",
        "01000161 0000000000000001 010000000000000002 01 0000000000000003 010004010005 01000162", // health
        "01 00 00000001 0000000000000007 00000001 00000002",                                      // hazards
        "0002 0003 00000001 00000004 0005",                                                       // load
        "00000001 00000004 00000006 00000007",                                                    // arrivals
        "00000001 00000004 06 05 01 00000007 01",                                                 // work
        "0000000000000009 0000000000000008 0000000000000007 012c",
    ];
    assert_eq!(to_hex(&exchange.encode()), expected.concat().replace(' ', ""));
    assert_eq!(PeerStatusMessage::decode(exchange.encode()).unwrap(), exchange);
}

#[test]
fn bootstrap_claims_match_golden_bytes() {
    let nodes = vec![(NodeId(1), PeerAddress("a:1".into())), (NodeId(2), PeerAddress("b:2".into()))];
    let claim = BootstrapClaim { cluster: ClusterId(7), node: NodeId(2), nodes, shards: 6, replicas: 3 };
    let expected = [
        "02",
        "00000000000000000000000000000007",
        "00000002",
        "0002",
        "000000010003613a31",
        "000000020003623a32",
        "00000006",
        "00000003",
    ];
    assert_eq!(to_hex(&CLAIM.encode_request(&claim)), expected.concat());
    assert_eq!(CLAIM.decode_request(CLAIM.encode_request(&claim)).unwrap(), claim);
    let release = ClusterId(7);
    assert_eq!(to_hex(&UNCLAIM.encode_request(&release)), "0200000000000000000000000000000007");
    assert_eq!(UNCLAIM.decode_request(UNCLAIM.encode_request(&release)).unwrap(), release);
    assert_eq!(to_hex(&CLAIM.encode_response(&BootstrapClaimResponse::Done)), "0200");
    let refused = BootstrapClaimResponse::Refused("no".into());
    assert_eq!(to_hex(&CLAIM.encode_response(&refused)), "020100026e6f");
    let taken = BootstrapClaimResponse::InOtherCluster("no".into());
    assert_eq!(to_hex(&CLAIM.encode_response(&taken)), "020200026e6f");
    for verdict in [refused, taken] {
        assert_eq!(CLAIM.decode_response(CLAIM.encode_response(&verdict)).unwrap(), verdict);
    }
    assert_eq!(
        CLAIM.decode_response(CLAIM.encode_response(&BootstrapClaimResponse::Done)).unwrap(),
        BootstrapClaimResponse::Done
    );
}

#[test]
fn boot_chain_lookup_distinguishes_same_other_later_and_forgotten() {
    let mut boots = BootChain::with_first_boot(DirectoryId(1), 100);
    let first = boots.last_boot();
    let before = boots.chain_hash();
    for nonce in 0..limits::BOOTS_KEPT_MAX as u64 - 1 {
        boots.add_boot(nonce);
    }
    assert_ne!(boots.chain_hash(), before);
    let (last, hash) = (boots.last_boot(), boots.chain_hash());
    assert_eq!(boots.find_boot(first), BootChainLookupResult::Same);
    assert_eq!(boots.find_boot(BootId { nonce: 1, ..first }), BootChainLookupResult::OtherNonce);
    assert_eq!(boots.find_boot(BootId { boot: BootNumber(last.boot.0 + 1), nonce: 0 }), BootChainLookupResult::Later);
    boots.add_boot(5);
    assert_eq!(boots.find_boot(first), BootChainLookupResult::Forgotten);
    assert_eq!(boots.find_boot(last), BootChainLookupResult::Same);
    let mut bytes = BytesMut::new();
    boots.put(&mut bytes);
    let again = BootChain::get(&mut bytes.freeze()).unwrap();
    assert_eq!(again, boots);
    // The hash still covers boots that are no longer kept.
    let mut other = BootChain::with_first_boot(DirectoryId(2), 100);
    (0..limits::BOOTS_KEPT_MAX as u64 - 1).for_each(|nonce| other.add_boot(nonce));
    assert_ne!(other.chain_hash(), hash);
    other.add_boot(5);
    assert_ne!(other.chain_hash(), boots.chain_hash());
}

proptest! {
    #[test]
    fn decoding_arbitrary_bytes_as_peer_messages_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let body = Bytes::from(bytes.clone());
        drop(PeerStatusMessage::decode(body.clone()));
        drop(CLAIM.decode_request(body.clone()));
        drop(UNCLAIM.decode_request(body.clone()));
        drop(CLAIM.decode_response(body.clone()));
        drop(PeerRequestRefusal::decode(body.clone()));
        drop(ConnectionRefusal::decode(body.clone()));
        drop(BootChain::get(&mut body.clone()));
        futures_util::FutureExt::now_or_never(read_handshake_message(&bytes));
        let mut reader = PeerFrameReader::new(&*bytes);
        futures_util::FutureExt::now_or_never(reader.fill_buffer());
        while let Ok(Some(_)) = reader.next_frame() {}
    }

    #[test]
    fn decoding_damaged_peer_hellos_never_panics(at in 10_usize..143, value in any::<u8>()) {
        let mut bytes = sample_hello().encode().to_vec();
        bytes[at] = value;
        futures_util::FutureExt::now_or_never(read_handshake_message(&bytes));
    }
}
