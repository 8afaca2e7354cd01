//! Rejection of strangers and former members.
//!
//! Nodes that changed their address.

use steadfast_codec::types::BootNumber;

use super::*;
use crate::transport::exchange::{self, GossipedAddress};

fn test_refusal(code: ConnectionRefusalCode) -> ConnectionRefusal {
    ConnectionRefusal::new(code, "for the test")
}

/// Sends `bytes` to a node as a first message, and returns the stream.
async fn dial_and_send(fabric: &SimNetwork, to: u32, bytes: &[u8]) -> PeerStream {
    let mut stream = fabric.host_network("stranger").connect(&node_address(to)).await.unwrap();
    stream.writer.write_all(bytes).await.unwrap();
    stream
}

/// Goes through the handshake with node 2, under its token, and returns the stream or the refusal.
async fn run_handshake(
    fabric: &SimNetwork,
    spec: &TestTransportSpec,
    to: u32,
) -> Result<PeerStream, ConnectionRefusal> {
    let net = fabric.host_network("stranger");
    let mut stream = net.connect(&node_address(2)).await.unwrap();
    let (purpose, to) = (ConnectionPurpose::Requests, Some(NodeId(to)));
    let hello = HandshakeHello { purpose, to, info: spec.handshake_info() };
    match handshake::handshake_as_dialler(&net, &spec.token, &mut stream, hello).await {
        Ok(_theirs) => Ok(stream),
        Err(DisconnectReason::ClosedByPeer(refusal, _)) => Err(refusal),
        Err(end) => panic!("{end}"),
    }
}

/// Sends a hello to node 2 and returns the code of its refusal.
async fn refusal_code_for(fabric: &SimNetwork, spec: &TestTransportSpec, to: u32) -> Option<ConnectionRefusalCode> {
    run_handshake(fabric, spec, to).await.err().map(|refusal| refusal.code)
}

async fn read_refusal_code(stream: &mut PeerStream) -> ConnectionRefusalCode {
    match hello::receive_message(&mut stream.reader).await.unwrap() {
        HandshakeMessage::Refusal(refusing) => refusing.refusal.code,
        HandshakeMessage::Hello(_)
        | HandshakeMessage::Challenge(_)
        | HandshakeMessage::Proof { .. }
        | HandshakeMessage::Seal(_) => {
            panic!("no refusal")
        }
    }
}

#[tokio::test(start_paused = true)]
async fn callers_from_outside_the_cluster_are_refused_with_a_reason() {
    with_seed(21, async {
        let fabric = SimNetwork::new(21);
        let [a, _b] = start_node_pair(&fabric).await;
        let (one, spec) = (TestTransportSpec::for_node(1), TestTransportSpec::for_node);
        assert_eq!(refusal_code_for(&fabric, &one, 2).await, None);
        assert_eq!(refusal_code_for(&fabric, &one, 3).await, Some(ConnectionRefusalCode::WrongNode));
        assert_eq!(refusal_code_for(&fabric, &spec(7), 2).await, Some(ConnectionRefusalCode::Stranger));
        assert_eq!(refusal_code_for(&fabric, &spec(2), 2).await, Some(ConnectionRefusalCode::Stranger));
        let other = TestTransportSpec { cluster: 8, ..spec(1) };
        assert_eq!(refusal_code_for(&fabric, &other, 2).await, Some(ConnectionRefusalCode::WrongCluster));
        let none = TestTransportSpec { cluster: 0, ..spec(1) };
        assert_eq!(refusal_code_for(&fabric, &none, 2).await, Some(ConnectionRefusalCode::WrongCluster));
        a.wait_connected(2, true).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn both_ends_report_a_node_with_the_address_of_another() {
    with_seed(34, async {
        let fabric = SimNetwork::new(34);
        let twin = TestTransportSpec { announces: Some(node_address(1)), ..TestTransportSpec::for_node(2) };
        let [a, b] = start_nodes(&fabric, [TestTransportSpec::for_node(1), twin]).await;
        sleep(Duration::from_secs(10)).await;
        let text = "n1 and n2 both advertise the address h1:1; ";
        for (node, other) in [(&a, 2), (&b, 1)] {
            assert!(!node.is_connected(other));
            let unreachable = node.transport.peer(NodeId(other)).unwrap().unreachable_reason().unwrap();
            assert!(unreachable.why.contains(&node_address(other).0), "{unreachable:?}");
            assert!(unreachable.why.contains(text), "{unreachable:?}");
            assert!(8_000 < unreachable.for_ms, "{unreachable:?}");
        }
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn address_that_reaches_the_wrong_node_is_reported() {
    with_seed(35, async {
        let [a, _b] = start_node_pair(&SimNetwork::new(35)).await;
        a.transport.set_peers(&BTreeMap::from([(NodeId(2), node_address(2)), (NodeId(3), node_address(2))]));
        let peer = a.transport.peer(NodeId(3)).unwrap();
        wait_until(|| peer.unreachable_reason().is_some()).await;
        let why = peer.unreachable_reason().unwrap().why;
        assert!(why.starts_with("h2:1: ") && why.contains("this is n2, not n3"), "{why}");
        assert_eq!(a.transport.peer(NodeId(2)).unwrap().unreachable_reason(), None);
    })
    .await;
}

/// Operators mix the two ports up, and would mistake any other error for a node failure.
#[tokio::test(start_paused = true)]
async fn dialling_an_http_port_as_a_peer_is_diagnosed() {
    with_seed(36, async {
        let fabric = SimNetwork::new(36);
        let [a, _b] = start_node_pair(&fabric).await;
        let mut listener = fabric.host_network("h9").listen(&node_address(9)).await.unwrap();
        let serving = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let response = b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n";
            stream.writer.write_all(response).await.unwrap();
            stream
        };
        let web = node_address(9);
        let (met, _stream) = tokio::join!(a.transport.fetch_node_info(&web), serving);
        assert!(matches!(met, Err(RequestToNonMemberError::ClientPort { .. })), "{met:?}");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn peer_port_refuses_garbage_and_other_protocol_versions() {
    with_seed(22, async {
        let fabric = SimNetwork::new(22);
        let [a, b] = start_node_pair(&fabric).await;
        let mut stream = dial_and_send(&fabric, 2, b"GET / HTTP/1.1\r\nHost: nobody in particular\r\n\r\n").await;
        assert_eq!(read_refusal_code(&mut stream).await, ConnectionRefusalCode::Garbage);
        let info = TestTransportSpec::for_node(1).handshake_info();
        let hello = HandshakeHello { purpose: ConnectionPurpose::Requests, to: Some(NodeId(2)), info };
        let hello = HandshakeMessage::Hello(hello).encode();
        let mut newer = hello.to_vec();
        newer[9] += 1;
        let mut stream = dial_and_send(&fabric, 2, &newer).await;
        assert_eq!(read_refusal_code(&mut stream).await, ConnectionRefusalCode::Version);
        // Either end learns which of the two to upgrade, whatever text an older build sends.
        let refusal = ConnectionRefusal::new(ConnectionRefusalCode::Version, "upgrade");
        let mut older =
            HandshakeMessage::Refusal(hello::HandshakeRefusalMessage { member: None, refusal }).encode().to_vec();
        older[9] -= 1;
        let told = hello::receive_message(&mut &older[..]).await.expect("a refusal is read in any version");
        let HandshakeMessage::Refusal(hello::HandshakeRefusalMessage { refusal, .. }) = told else {
            panic!("{told:?}")
        };
        let spoken = older[9];
        assert!(refusal.text.contains(&format!("upgrade the one that speaks version {spoken}")));
        let mut long = hello.to_vec();
        long[36] = 0xff;
        let mut stream = dial_and_send(&fabric, 2, &long).await;
        assert_eq!(read_refusal_code(&mut stream).await, ConnectionRefusalCode::Garbage);
        let mut torn = hello.to_vec();
        torn[56..].fill(0xff);
        let mut stream = dial_and_send(&fabric, 2, &torn).await;
        assert_eq!(read_refusal_code(&mut stream).await, ConnectionRefusalCode::Garbage);
        // None of this disturbed anyone.
        assert_eq!(a.request(2, "still there").unwrap().await.unwrap(), "still there");
        assert_eq!(b.received_requests(), ["still there"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn half_open_handshakes_are_limited_and_time_out() {
    with_seed(23, async {
        let fabric = SimNetwork::new(23);
        let [a, _b] = start_node_pair(&fabric).await;
        let mut idle = Vec::new();
        for _ in 0..limits::HANDSHAKES_INFLIGHT_MAX {
            idle.push(dial_and_send(&fabric, 2, b"steadfst").await);
        }
        sleep(Duration::from_millis(10)).await;
        let mut beyond = dial_and_send(&fabric, 2, b"").await;
        // Past the bound the connection closes at once.
        let read = timeout(Duration::from_millis(100), beyond.reader.read(&mut [0])).await;
        assert!(!matches!(read.unwrap(), Ok(1..)));
        assert!(a.is_connected(2));
        sleep(limits::HANDSHAKE_TIMEOUT).await;
        for mut stream in idle {
            assert!(!matches!(stream.reader.read(&mut [0]).await, Ok(1..)));
        }
        assert_eq!(refusal_code_for(&fabric, &TestTransportSpec::for_node(1), 2).await, None);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn unknown_peer_requests_are_refused_and_bad_frames_disconnect() {
    with_seed(24, async {
        let fabric = SimNetwork::new(24);
        let b = EchoTransportNode::start(
            Arc::new(fabric.host_network("h2")),
            &node_address(2),
            TestTransportSpec::for_node(2),
        )
        .await;
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), node_address(1))]));
        let mut stream = run_handshake(&fabric, &TestTransportSpec::for_node(1), 2).await.unwrap();
        for kind in [99, PeerRequestKind::Claim as u8] {
            let mut head = vec![0, 0, 0, 17, kind];
            head.resize(frame::HEAD_BYTES, 3);
            stream.writer.write_all(&head).await.unwrap();
        }
        let mut reader = PeerFrameReader::new(stream.reader);
        for _ in 0..2 {
            let frame = next_frame(&mut reader).await;
            assert_eq!((frame.kind, frame.correlation), (REFUSED, 0x0303_0303_0303_0303));
            assert_eq!(PeerRequestRefusal::decode(frame.body).unwrap().reason, PeerRefusalReason::UnknownKind);
        }
        stream.writer.write_all(&[0xff; frame::HEAD_BYTES]).await.unwrap();
        let goodbye = next_frame(&mut reader).await;
        assert_eq!(goodbye.kind, GOODBYE);
        assert_eq!(ConnectionRefusal::decode(goodbye.body).unwrap().code, ConnectionRefusalCode::Garbage);
        assert!(b.received_requests().is_empty());
    })
    .await;
}

/// A node that resumes after a stall reads far more at once than tokio's task budget allows.
#[tokio::test(start_paused = true)]
async fn burst_of_requests_is_handled_in_arrival_order() {
    with_seed(29, async {
        let fabric = SimNetwork::new(29);
        let b = EchoTransportNode::start(
            Arc::new(fabric.host_network("h2")),
            &node_address(2),
            TestTransportSpec::for_node(2),
        )
        .await;
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), node_address(1))]));
        let mut stream = run_handshake(&fabric, &TestTransportSpec::for_node(1), 2).await.unwrap();
        let bodies: Vec<_> = (0..2_000_u32).map(|n| Bytes::copy_from_slice(&n.to_be_bytes())).collect();
        let mut burst = ::bytes::BytesMut::new();
        for (correlation, body) in (1..).zip(&bodies) {
            let kind = PeerRequestKind::Append as u8;
            let frame = frame::PeerFrame { kind, group: GROUP, correlation, body: body.clone() };
            frame.encode_header(&mut burst);
            burst.extend_from_slice(body);
        }
        stream.writer.write_all(&burst).await.unwrap();
        wait_until(|| b.received_requests().len() == bodies.len()).await;
        assert_eq!(b.received_requests(), bodies);
    })
    .await;
}

pub(super) async fn next_frame<R: tokio::io::AsyncRead + Unpin>(reader: &mut PeerFrameReader<R>) -> frame::PeerFrame {
    loop {
        if let Some(frame) = reader.next_frame().unwrap() {
            return frame;
        }
        reader.fill_buffer().await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_newer_boot_closes_the_older_ones_connections_and_stops_it() {
    with_seed(25, async {
        let fabric = SimNetwork::new(25);
        let [old, b] = start_node_pair(&fabric).await;
        let lost = old.request(2, "never").unwrap();
        let spec = TestTransportSpec { boots: vec![70, 71], ..TestTransportSpec::for_node(1) };
        let net = fabric.host_network("elsewhere");
        let new = EchoTransportNode::start(Arc::new(net), &PeerAddress("elsewhere:1".into()), spec).await;
        sleep(Duration::from_millis(50)).await;
        new.transport.set_peers(&BTreeMap::from([(NodeId(2), node_address(2))]));
        let before = Instant::now();
        assert_eq!(old.transport.wait_for_stop_demand().await.code, ConnectionRefusalCode::OldBoot);
        assert_eq!(lost.await, Err(PeerResponseError::Lost { node: NodeId(2) }));
        assert!(before.elapsed() < Duration::from_millis(200));
        assert_eq!(new.request(2, "new").unwrap().await.unwrap(), "new");
        assert_eq!(b.received_requests(), ["never", "new"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn node_refused_for_its_data_directory_must_stop() {
    for code in [
        ConnectionRefusalCode::LostLog,
        ConnectionRefusalCode::CopiedDirectory,
        ConnectionRefusalCode::OldBoot,
        ConnectionRefusalCode::OtherDirectory,
    ] {
        with_seed(26, async {
            let refusing = TestTransportSpec { refuse: Some(test_refusal(code)), ..TestTransportSpec::for_node(2) };
            let [a, b] = start_nodes(&SimNetwork::new(26), [TestTransportSpec::for_node(1), refusing]).await;
            assert_eq!(a.transport.wait_for_stop_demand().await, test_refusal(code));
            assert!(!a.is_connected(2) && !b.is_connected(1));
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn dialler_validates_the_acceptor_too() {
    with_seed(27, async {
        let fabric = SimNetwork::new(27);
        let refusing = TestTransportSpec {
            refuse: Some(test_refusal(ConnectionRefusalCode::LostLog)),
            ..TestTransportSpec::for_node(2)
        };
        let [a, b] = start_nodes(&fabric, [TestTransportSpec::for_node(1), refusing]).await;
        // Only b dials.
        a.transport.set_peers(&BTreeMap::from([(NodeId(2), PeerAddress("nowhere:1".into()))]));
        assert_eq!(a.transport.wait_for_stop_demand().await.code, ConnectionRefusalCode::LostLog);
        assert!(!b.is_connected(1));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn rejected_status_exchange_closes_the_connection() {
    with_seed(28, async {
        let refusing = TestTransportSpec {
            refuse_exchange: Some(test_refusal(ConnectionRefusalCode::LostLog)),
            ..TestTransportSpec::for_node(2)
        };
        let [a, _b] = start_nodes(&SimNetwork::new(28), [TestTransportSpec::for_node(1), refusing]).await;
        assert_eq!(a.transport.wait_for_stop_demand().await.code, ConnectionRefusalCode::LostLog);
        a.wait_connected(2, false).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn node_obeys_a_stop_refusal_only_from_the_member_it_dialled() {
    for (cluster, node, token, believed) in [
        (9, 2, "", true),
        (8, 2, "", false),
        (9, 3, "", false),
        // Only a peer with the token is believed.
        (9, 2, "another-token-than-theirs", false),
    ] {
        with_seed(29, async {
            let fabric = SimNetwork::new(29);
            let a = EchoTransportNode::start(
                Arc::new(fabric.host_network("h1")),
                &node_address(1),
                TestTransportSpec::for_node(1),
            )
            .await;
            let net = fabric.host_network("h2");
            let mut listener = net.listen(&node_address(2)).await.unwrap();
            a.transport.set_peers(&BTreeMap::from([(NodeId(2), node_address(2))]));
            let (mut stream, _) = listener.accept().await.unwrap();
            let member = Some(MemberId { cluster: ClusterId(cluster), node: NodeId(node) });
            let refusing =
                hello::HandshakeRefusalMessage { member, refusal: test_refusal(ConnectionRefusalCode::LostLog) };
            let mut caller = handshake::HandshakeAcceptor::new(&ClusterToken::default(), &mut stream);
            caller.authenticate_dialler(&net).await.unwrap();
            if token.is_empty() {
                caller.send_response_and_mac(&HandshakeMessage::Refusal(refusing)).await.unwrap();
            } else {
                let forged = token::HandshakeTranscript::new(&ClusterToken::new(token.as_bytes()).unwrap())
                    .acceptor_mac_message();
                for message in [HandshakeMessage::Refusal(refusing), forged] {
                    hello::send_message(&mut stream.writer, &message).await.unwrap();
                }
            }
            let told = timeout(Duration::from_secs(2), a.transport.wait_for_stop_demand()).await;
            assert_eq!(told.is_ok(), believed);
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn newer_peer_connection_replaces_the_older_one() {
    with_seed(33, async {
        let fabric = SimNetwork::new(33);
        let b = EchoTransportNode::start(
            Arc::new(fabric.host_network("h2")),
            &node_address(2),
            TestTransportSpec::for_node(2),
        )
        .await;
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), node_address(1))]));
        let older = run_handshake(&fabric, &TestTransportSpec::for_node(1), 2).await.unwrap();
        let _newer = run_handshake(&fabric, &TestTransportSpec::for_node(1), 2).await.unwrap();
        let goodbye = next_frame(&mut PeerFrameReader::new(older.reader)).await;
        assert_eq!(ConnectionRefusal::decode(goodbye.body).unwrap().code, ConnectionRefusalCode::Replaced);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn silent_inbound_connection_times_out() {
    with_seed(32, async {
        let fabric = SimNetwork::new(32);
        let b = EchoTransportNode::start(
            Arc::new(fabric.host_network("h2")),
            &node_address(2),
            TestTransportSpec::for_node(2),
        )
        .await;
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), node_address(1))]));
        let stream = run_handshake(&fabric, &TestTransportSpec::for_node(1), 2).await.unwrap();
        let before = Instant::now();
        let goodbye = next_frame(&mut PeerFrameReader::new(stream.reader)).await;
        assert_eq!(ConnectionRefusal::decode(goodbye.body).unwrap().code, ConnectionRefusalCode::Silent);
        assert!((5..=6).contains(&before.elapsed().as_secs()), "{:?}", before.elapsed());
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn node_without_a_cluster_accepts_only_bootstrap_requests() {
    with_seed(30, async {
        let fabric = SimNetwork::new(30);
        let new = TestTransportSpec { cluster: 0, ..TestTransportSpec::for_node(2) };
        let b = EchoTransportNode::start(Arc::new(fabric.host_network("h2")), &node_address(2), new).await;
        let net = Arc::new(fabric.host_network("h1"));
        let a = EchoTransportNode::start(
            net,
            &node_address(1),
            TestTransportSpec { cluster: 0, ..TestTransportSpec::for_node(1) },
        )
        .await;
        let ask = |kind, body: &'static str| {
            a.transport.request_non_member(const { &PeerAddress(String::new()) }, kind, Bytes::from(body))
        };
        assert!(matches!(ask(PeerRequestKind::Claim, "x").await, Err(RequestToNonMemberError::NotSent { .. })));
        let to = node_address(2);
        let ask = |kind, body: &'static str| a.transport.request_non_member(&to, kind, Bytes::from(body));
        assert_eq!(ask(PeerRequestKind::Claim, "claim").await.unwrap(), "claim");
        assert!(matches!(ask(PeerRequestKind::Unclaim, "no").await, Err(RequestToNonMemberError::Refused { .. })));
        assert!(matches!(ask(PeerRequestKind::Append, "append").await, Err(RequestToNonMemberError::Refused { .. })));
        assert_eq!(
            refusal_code_for(&fabric, &TestTransportSpec::for_node(1), 2).await,
            Some(ConnectionRefusalCode::WrongCluster)
        );
        let crash = async {
            sleep(Duration::from_millis(100)).await;
            fabric.crash_host("h2");
        };
        let (lost, ()) = tokio::join!(ask(PeerRequestKind::Claim, "never"), crash);
        assert!(matches!(lost, Err(RequestToNonMemberError::Lost { .. })), "{lost:?}");
        assert_eq!(b.received_requests(), ["claim", "no", "never"]);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn removed_node_is_disconnected() {
    with_seed(31, async {
        let [a, b] = start_node_pair(&SimNetwork::new(31)).await;
        b.transport.set_peers(&BTreeMap::new());
        a.wait_connected(2, false).await;
        sleep(Duration::from_secs(5)).await;
        assert!(!a.is_connected(2));
        assert!(b.transport.peer(NodeId(1)).is_none());
    })
    .await;
}

/// Node `node` at its second boot, at another address.
async fn start_moved_node(fabric: &SimNetwork, node: u32, others: &[(u32, PeerAddress)]) -> EchoTransportNode {
    let place = PeerAddress(format!("new{node}:1"));
    let spec =
        TestTransportSpec { boots: vec![70, 71], announces: Some(place.clone()), ..TestTransportSpec::for_node(node) };
    let net = fabric.host_network(&format!("new{node}"));
    let moved = EchoTransportNode::start(Arc::new(net), &place, spec).await;
    let peers = others.iter().map(|(id, address)| (NodeId(*id), address.clone()));
    moved.transport.set_peers(&peers.collect());
    moved
}

#[tokio::test(start_paused = true)]
async fn nodes_that_moved_find_each_other_through_one_that_stayed() {
    with_seed(40, async {
        let fabric = SimNetwork::new(40);
        let [a, b, c] = start_nodes(&fabric, [1, 2, 3].map(TestTransportSpec::for_node)).await;
        a.wait_connected(3, true).await;
        b.wait_connected(3, true).await;
        for node in [a, b] {
            node.transport.shutdown().await;
        }
        ["h1", "h2"].iter().for_each(|host| fabric.crash_host(host));
        let a = start_moved_node(&fabric, 1, &[(2, node_address(2)), (3, node_address(3))]).await;
        let b = start_moved_node(&fabric, 2, &[(1, node_address(1)), (3, node_address(3))]).await;
        a.wait_connected(2, true).await;
        b.wait_connected(1, true).await;
        assert!(c.is_connected(1) && c.is_connected(2));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn all_addresses_of_a_name_are_tried_within_one_connect_timeout() {
    with_seed(41, async {
        let fabric = SimNetwork::new(41);
        let [a, _b, _c] = start_nodes(&fabric, [1, 2, 3].map(TestTransportSpec::for_node)).await;
        // The first address is a black hole, nothing listens at the second, the third is another node.
        fabric.partition("h1", "h8");
        let name = PeerAddress("all.example:1".to_owned());
        fabric.set_dns_record(&name, [8, 9, 3, 2].map(node_address).to_vec());
        a.transport.set_peers(&BTreeMap::new());
        a.transport.set_peers(&BTreeMap::from([(NodeId(2), name.clone())]));
        let before = Instant::now();
        a.wait_connected(2, true).await;
        assert!(before.elapsed() < limits::HANDSHAKE_TIMEOUT, "{:?}", before.elapsed());
        let met = a.transport.fetch_node_info(&name).await.expect("somebody is there");
        assert!(met.member.is_some_and(|member| [NodeId(2), NodeId(3)].contains(&member.node)));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn peer_address_from_the_newest_boot_wins() {
    with_seed(42, async {
        let [a, _b] = start_node_pair(&SimNetwork::new(42)).await;
        let places = || a.transport.inner.peer_state(NodeId(2)).unwrap().candidate_addresses();
        assert_eq!(places(), [node_address(2)]);
        for (boot, said, expected) in [(1, 5, 2), (4, 6, 6), (3, 7, 6), (4, 8, 6)] {
            a.transport.record_peer_address(NodeId(2), BootNumber(boot), node_address(said));
            assert_eq!(places()[0], node_address(expected), "boot {boot}");
            assert_eq!(places().last(), Some(&node_address(2)), "it is listed there");
        }
        a.transport.record_peer_address(NodeId(7), BootNumber(1), node_address(7));
        assert!(a.transport.peer(NodeId(7)).is_none(), "a stranger");
    })
    .await;
}

#[test]
fn gossiped_addresses_match_the_documented_format() {
    let seen = [GossipedAddress { node: NodeId(2), boot: BootNumber(3), address: PeerAddress("h:1".to_owned()) }];
    let bytes = exchange::encode_addresses(&seen);
    assert_eq!(bytes[..], *b"\x01\0\x01\0\0\0\x02\0\0\0\0\0\0\0\x03\0\x03h:1");
    assert_eq!(exchange::decode_addresses(bytes.clone()).unwrap(), seen);
    for len in 0..bytes.len() {
        assert!(exchange::decode_addresses(bytes.slice(..len)).is_err(), "cut at {len}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_before_the_previous_release_is_refused_with_both_ways_to_upgrade() {
    with_seed(33, async {
        let fabric = SimNetwork::new(33);
        let b = EchoTransportNode::start(
            Arc::new(fabric.host_network("h2")),
            &node_address(2),
            TestTransportSpec::for_node(2),
        )
        .await;
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), node_address(1))]));
        let net = fabric.host_network("h1");
        for (release, is_refused) in [("0.1.0", true), ("0.5.9", true), ("", true), ("0.6.0", false), ("0.8.0", false)]
        {
            let spec = TestTransportSpec { release, ..TestTransportSpec::for_node(1) };
            let mut stream = net.connect(&node_address(2)).await.unwrap();
            let hello = HandshakeHello {
                purpose: ConnectionPurpose::Requests,
                to: Some(NodeId(2)),
                info: spec.handshake_info(),
            };
            let refusal = handshake::handshake_as_dialler(&net, &spec.token, &mut stream, hello).await.err();
            let text = refusal.map(|refusal| format!("{refusal:?}"));
            let names_both_ways = |text: &String| text.contains("first upgrade all nodes to 0.6, or stop them all");
            assert_eq!(text.as_ref().map(names_both_ways), is_refused.then_some(true), "{release}: {text:?}");
        }
    })
    .await;
}
