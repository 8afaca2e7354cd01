//! A peer without the token learns nothing, is not trusted and changes nothing.

use super::token::{self, HandshakeTranscript};
use super::*;

fn test_token(text: &str) -> ClusterToken {
    ClusterToken::new(text.as_bytes()).unwrap()
}

fn spec_with_token(node: u32, text: &str) -> TestTransportSpec {
    TestTransportSpec { token: test_token(text), ..TestTransportSpec::for_node(node) }
}

const ONE: &str = "the-token-of-this-cluster";
const OTHER: &str = "the-token-of-another-one";

#[test]
fn token_must_be_header_safe_and_long_enough() {
    assert_eq!(ClusterToken::new(b"  0123456789abcdef\n").unwrap(), test_token("0123456789abcdef"));
    let length = |bytes| Err(token::InvalidTokenError::Length { bytes });
    assert_eq!(ClusterToken::new(b""), length(0));
    assert_eq!(ClusterToken::new(b"0123456789abcde"), length(15));
    assert_eq!(ClusterToken::new(&[b'x'; 1_025]), length(1_025));
    for bad in ["0123456789abcde f", "0123456789abcdef\u{e9}", "0123456789\rabcdef"] {
        assert_eq!(ClusterToken::new(bad.as_bytes()), Err(token::InvalidTokenError::InvalidByte), "{bad:?}");
    }
    let secret = test_token(ONE);
    assert!(secret.matches(ONE.as_bytes()) && !secret.matches(OTHER.as_bytes()) && !secret.matches(b""));
    for near in [format!("{ONE}x"), ONE[1..].to_owned(), ONE[..ONE.len() - 1].to_owned()] {
        assert!(!secret.matches(near.as_bytes()), "{near}");
    }
    assert!(!format!("{secret:?}").contains(ONE));
}

#[test]
fn token_proof_is_valid_only_for_one_end_and_one_nonce() {
    let mut said = HandshakeTranscript::new(&test_token(ONE));
    let HandshakeMessage::Seal(seal) = said.acceptor_mac_message() else { panic!("a seal is one") };
    assert!(said.verify_mac(token::HandshakeSide::Acceptor, &[], &seal).is_ok());
    assert!(said.verify_mac(token::HandshakeSide::Dialler, &[], &seal).is_err(), "it is not the other's");
    let HandshakeMessage::Proof { nonce, mac } = said.dialler_proof([7; 32]) else { panic!("a proof is one") };
    assert!(said.verify_mac(token::HandshakeSide::Dialler, &nonce, &mac).is_ok());
    assert!(said.verify_mac(token::HandshakeSide::Dialler, &[8; 32], &mac).is_err());
}

#[tokio::test(start_paused = true)]
async fn nodes_with_the_same_token_connect() {
    with_seed(41, async {
        let [a, b] = start_nodes(&SimNetwork::new(41), [spec_with_token(1, ONE), spec_with_token(2, ONE)]).await;
        a.wait_connected(2, true).await;
        b.wait_connected(1, true).await;
        assert_eq!(a.request(2, "hi").unwrap().await.unwrap(), "hi");
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn token_mismatch_is_reported_at_both_ends() {
    for other in [spec_with_token(2, OTHER), TestTransportSpec::for_node(2)] {
        with_seed(42, async {
            let [a, b] = start_nodes(&SimNetwork::new(42), [spec_with_token(1, ONE), other]).await;
            sleep(Duration::from_secs(10)).await;
            for (node, peer) in [(&a, 2), (&b, 1)] {
                let peer = node.transport.peer(NodeId(peer)).unwrap();
                let why = peer.unreachable_reason().expect("it was tried").why;
                assert!(why.contains("tokens of these two nodes differ"), "{why}");
                assert!(!peer.is_connected());
            }
            assert_eq!((a.exchanges.lock().len(), b.received_requests().len()), (0, 0));
        })
        .await;
    }
}

/// A caller that does not know the token gets a challenge and a refusal, which name no node, whatever it sends.
#[tokio::test(start_paused = true)]
async fn caller_without_the_token_learns_nothing_and_cannot_replay() {
    with_seed(43, async {
        let fabric = SimNetwork::new(43);
        let b =
            EchoTransportNode::start(Arc::new(fabric.host_network("h2")), &node_address(2), spec_with_token(2, ONE))
                .await;
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), node_address(1))]));
        let (info, to) = (TestTransportSpec::for_node(1).handshake_info(), Some(NodeId(2)));
        let hello = HandshakeMessage::Hello(HandshakeHello { purpose: ConnectionPurpose::Requests, to, info });
        let net = fabric.host_network("stranger");
        // A member's response to the first challenge.
        let mut overheard = None;
        for _ in 0..2 {
            let mut stream = net.connect(&node_address(2)).await.unwrap();
            hello::send_message(&mut stream.writer, &hello).await.unwrap();
            let challenge = hello::receive_message(&mut stream.reader).await.unwrap();
            assert!(matches!(challenge, HandshakeMessage::Challenge(_)), "{challenge:?}");
            let mut transcript = HandshakeTranscript::new(&test_token(ONE));
            transcript.add(&hello);
            transcript.add(&challenge);
            let proof = transcript.dialler_proof([7; 32]);
            let Some(repeated) = overheard.replace(proof) else { continue };
            hello::send_message(&mut stream.writer, &repeated).await.unwrap();
            let HandshakeMessage::Refusal(refusing) = hello::receive_message(&mut stream.reader).await.unwrap() else {
                panic!("a repeated proof was taken")
            };
            assert_eq!((refusing.member, refusing.refusal.code), (None, ConnectionRefusalCode::Token));
        }
    })
    .await;
}

/// An acceptor that does not know the token is not believed to be the node that was dialled.
#[tokio::test(start_paused = true)]
async fn acceptor_must_prove_that_it_knows_the_token() {
    with_seed(44, async {
        let fabric = SimNetwork::new(44);
        let a =
            EchoTransportNode::start(Arc::new(fabric.host_network("h1")), &node_address(1), spec_with_token(1, ONE))
                .await;
        let net = fabric.host_network("h2");
        let mut listener = net.listen(&node_address(2)).await.unwrap();
        a.transport.set_peers(&BTreeMap::from([(NodeId(2), node_address(2))]));
        let (mut stream, _) = listener.accept().await.unwrap();
        let HandshakeMessage::Hello(hello) = hello::receive_message(&mut stream.reader).await.unwrap() else {
            panic!("a hello comes first")
        };
        let challenge = HandshakeMessage::Challenge([1; 32]);
        hello::send_message(&mut stream.writer, &challenge).await.unwrap();
        let proof = hello::receive_message(&mut stream.reader).await.unwrap();
        // The dialler's own proof is no seal.
        let HandshakeMessage::Proof { mac, .. } = proof else { panic!("a proof comes next") };
        let to = hello.info.member.map(|member| member.node);
        let response =
            HandshakeHello { purpose: hello.purpose, to, info: TestTransportSpec::for_node(2).handshake_info() };
        for message in [HandshakeMessage::Hello(response), HandshakeMessage::Seal(mac)] {
            hello::send_message(&mut stream.writer, &message).await.unwrap();
        }
        let goodbye = PeerFrameReader::new(stream.reader);
        let goodbye = faults::next_frame(&mut { goodbye }).await;
        assert_eq!(ConnectionRefusal::decode(goodbye.body).unwrap().code, ConnectionRefusalCode::Token);
        assert!(!a.is_connected(2));
    })
    .await;
}

/// The peer port has no users: a user's token is as wrong there as no token.
#[tokio::test(start_paused = true)]
async fn no_kind_of_peer_request_is_served_without_the_token() {
    with_seed(45, async {
        let fabric = SimNetwork::new(45);
        let b =
            EchoTransportNode::start(Arc::new(fabric.host_network("h2")), &node_address(2), spec_with_token(2, ONE))
                .await;
        b.transport.set_peers(&BTreeMap::from([(NodeId(1), node_address(1))]));
        let (info, to) = (TestTransportSpec::for_node(1).handshake_info(), Some(NodeId(2)));
        let hello = HandshakeMessage::Hello(HandshakeHello { purpose: ConnectionPurpose::Requests, to, info });
        let send = async |kind: PeerRequestKind, token: ClusterToken| {
            let mut stream = fabric.host_network("h1").connect(&node_address(2)).await.unwrap();
            hello::send_message(&mut stream.writer, &hello).await.unwrap();
            let mut transcript = HandshakeTranscript::new(&token);
            transcript.add(&hello);
            transcript.add(&hello::receive_message(&mut stream.reader).await.unwrap());
            let proof = transcript.dialler_proof([7; 32]).encode();
            let request = [&proof[..], &[0, 0, 0, 17, kind as u8], &[0; 16]].concat();
            stream.writer.write_all(&request).await.unwrap();
            (hello::receive_message(&mut stream.reader).await.unwrap(), stream)
        };
        for kind in PeerRequestKind::ALL {
            for wrong in [ClusterToken::default(), test_token(OTHER)] {
                let (response, mut stream) = send(kind, wrong).await;
                assert!(matches!(response, HandshakeMessage::Refusal(_)), "{kind:?}: {response:?}");
                assert!(stream.reader.read_u8().await.is_err(), "{kind:?} was answered");
            }
        }
        assert_eq!((b.received_requests().len(), b.exchanges.lock().len()), (0, 0));
        let _open = send(PeerRequestKind::Forward, test_token(ONE)).await;
        wait_until(|| b.received_requests().len() == 1).await;
    })
    .await;
}

/// Each end checks for itself, since a peer with a leaked token would not hang up.
#[tokio::test(start_paused = true)]
async fn connections_last_only_while_their_token_is_accepted() {
    with_seed(46, async {
        let specs = [spec_with_token(1, ONE), spec_with_token(2, ONE)];
        let [first, second] = specs.each_ref().map(|spec| spec.token.clone());
        let [a, b] = start_nodes(&SimNetwork::new(46), specs).await;
        a.wait_connected(2, true).await;
        b.wait_connected(1, true).await;
        let connections = || a.transport.peer(NodeId(2)).unwrap().counters().connections.get();
        let before = connections();

        first.replace(&test_token(&format!("{OTHER}\n{ONE}")));
        sleep(Duration::from_secs(3)).await;
        assert!(a.is_connected(2) && b.is_connected(1) && connections() == before);

        first.replace(&test_token(OTHER));
        sleep(Duration::from_secs(3)).await;
        assert!(!a.is_connected(2) && !b.is_connected(1));

        second.replace(&test_token(OTHER));
        a.wait_connected(2, true).await;
        b.wait_connected(1, true).await;
    })
    .await;
}
