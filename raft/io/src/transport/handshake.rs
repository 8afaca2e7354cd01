//! The handshake: two nodes identify and authenticate each other before the first frame.
//!
//! Both ends identify themselves, and prove that they know the cluster's token ([`super::token`]). All messages
//! have the same fixed header, so that a proxy in a test can read who talks to whom:
//!
//! ```text
//! 0        8         10     11        12        28     32   36       40
//! | magic  | version | what | purpose | cluster | from | to | length | rest |
//! | 8      | u16     | u8   | u8      | u128    | u32  | u32| u32    |      |
//! ```
//!
//! `what` is 1 for a hello, 2 for a refusal, 3 for a challenge, 4 for a proof and 5 for a seal. The last three carry no
//! purpose or ids. `purpose` is 1 for requests, 2 for snapshots, 3 for bootstrap and 4 for reads. A cluster or node of 0
//! means none, a `to` of 0 any listener. The rest of a hello is `directory u128 | boots | recovered u64 | synced u64 | lease ms u32
//! | peer text | http text | zone text | build
//! text` ([`super::boots`], [`steadfast_codec`]), that of a refusal is [`super::refusal`]'s, that of a challenge
//! is a nonce of 32 bytes, that of a proof a nonce and a MAC of 32, that of a seal a MAC.
//!
//! The header never changes; any change after it needs a new version. So does a new kind of command: see `VERSION` in [`super::hello`].
//!
//! This module checks the peer's cluster and node id. The node layer checks its data directory.

use std::io;

use steadfast_codec::DecodeError;
use steadfast_codec::types::NodeId;
use steadfast_sys::net::{PeerAddress, PeerNetwork, PeerStream};

use super::closing::DisconnectReason;
use super::hello::{
    ConnectionPurpose, HandshakeHello, HandshakeInfo, HandshakeMessage, MemberId, receive_message, send_message,
};
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};
use super::token::{self, ClusterToken, HandshakeTranscript, PresentedToken};

/// Runs the dialler's side of the handshake, and returns the acceptor's description and token. A refusal is attributed
/// to a member only if it is sealed.
pub(super) async fn handshake_as_dialler(
    net: &dyn PeerNetwork,
    token: &ClusterToken,
    stream: &mut PeerStream,
    hello: HandshakeHello,
) -> Result<(HandshakeHello, PresentedToken), DisconnectReason> {
    let meant = hello.info.member.zip(hello.to).map(|(own, node)| MemberId { node, ..own });
    let mut talk = TranscriptStream { transcript: HandshakeTranscript::new(token), stream };
    talk.send(&HandshakeMessage::Hello(hello)).await?;
    match talk.receive().await? {
        HandshakeMessage::Challenge(_) => {}
        HandshakeMessage::Refusal(refusing) => return Err(DisconnectReason::ClosedByPeer(refusing.refusal, None)),
        other @ (HandshakeMessage::Hello(_) | HandshakeMessage::Proof { .. } | HandshakeMessage::Seal(_)) => {
            return Err(unexpected_message_error(&other));
        }
    }
    let proof = talk.transcript.dialler_proof(net.nonce()?);
    talk.send(&proof).await?;
    let response = talk.receive().await?;
    // A peer that rejects the token cannot authenticate with it.
    let sealed = !matches!(&response, HandshakeMessage::Refusal(refusing) if refusing.refusal.code == ConnectionRefusalCode::Token);
    if sealed {
        let seal = receive_message(&mut talk.stream.reader).await?;
        let HandshakeMessage::Seal(mac) = &seal else { return Err(unexpected_message_error(&seal)) };
        talk.transcript
            .verify_mac(token::HandshakeSide::Acceptor, &[], mac)
            .map_err(DisconnectReason::ClosedLocally)?;
    }
    match response {
        HandshakeMessage::Hello(theirs) => Ok((theirs, talk.transcript.token())),
        HandshakeMessage::Refusal(refusing) => {
            // Ids are never reused, so any member can tell of a removal: it may have replaced the intended one.
            let is_removal = refusing.refusal.code == ConnectionRefusalCode::Left;
            let counts =
                |member: &MemberId| meant.is_some_and(|it| it == *member || is_removal && it.cluster == member.cluster);
            let member = refusing.member.filter(|member| sealed && counts(member));
            Err(DisconnectReason::ClosedByPeer(refusing.refusal, member))
        }
        other @ (HandshakeMessage::Challenge(_) | HandshakeMessage::Proof { .. } | HandshakeMessage::Seal(_)) => {
            Err(unexpected_message_error(&other))
        }
    }
}

pub(super) struct HandshakeAcceptor<'a>(TranscriptStream<'a>);

impl<'a> HandshakeAcceptor<'a> {
    pub(super) fn new(token: &ClusterToken, stream: &'a mut PeerStream) -> Self {
        Self(TranscriptStream { transcript: HandshakeTranscript::new(token), stream })
    }

    pub(super) async fn authenticate_dialler(
        &mut self,
        net: &dyn PeerNetwork,
    ) -> Result<HandshakeHello, DisconnectReason> {
        let Self(talk) = self;
        let hello = match talk.receive().await? {
            HandshakeMessage::Hello(hello) => hello,
            HandshakeMessage::Refusal(refusing) => return Err(DisconnectReason::ClosedByPeer(refusing.refusal, None)),
            other @ (HandshakeMessage::Challenge(_) | HandshakeMessage::Proof { .. } | HandshakeMessage::Seal(_)) => {
                return Err(unexpected_message_error(&other));
            }
        };
        talk.send(&HandshakeMessage::Challenge(net.nonce()?)).await?;
        let proof = receive_message(&mut talk.stream.reader).await?;
        let HandshakeMessage::Proof { nonce, mac } = &proof else { return Err(unexpected_message_error(&proof)) };
        talk.transcript
            .verify_mac(token::HandshakeSide::Dialler, nonce, mac)
            .map_err(DisconnectReason::ClosedLocally)?;
        talk.transcript.add(&proof);
        Ok(hello)
    }

    pub(super) async fn send_response_and_mac(&mut self, response: &HandshakeMessage) -> io::Result<()> {
        let Self(talk) = self;
        talk.send(response).await?;
        let seal = talk.transcript.acceptor_mac_message();
        send_message(&mut talk.stream.writer, &seal).await
    }

    /// Returns the token with which the dialler has authenticated.
    pub(super) fn token(&self) -> PresentedToken {
        self.0.transcript.token()
    }

    pub(super) fn stream(&mut self) -> &mut PeerStream {
        self.0.stream
    }
}

struct TranscriptStream<'a> {
    transcript: HandshakeTranscript,
    stream: &'a mut PeerStream,
}

impl TranscriptStream<'_> {
    async fn send(&mut self, message: &HandshakeMessage) -> io::Result<()> {
        self.transcript.add(message);
        send_message(&mut self.stream.writer, message).await
    }

    async fn receive(&mut self) -> Result<HandshakeMessage, DisconnectReason> {
        let message = receive_message(&mut self.stream.reader).await?;
        self.transcript.add(&message);
        Ok(message)
    }
}

fn unexpected_message_error(message: &HandshakeMessage) -> DisconnectReason {
    DecodeError::invalid(format!("an unexpected handshake message: {}", message.name())).into()
}

/// Checks a caller's hello: cluster, ids and purpose. `known`: whether the node that it claims to be is in the
/// cluster's node list.
pub(super) fn validate_dialler_identity(
    own: &HandshakeInfo,
    hello: &HandshakeHello,
    known: bool,
) -> Result<(), ConnectionRefusal> {
    if hello.purpose == ConnectionPurpose::Bootstrap {
        return Ok(());
    }
    let own_address = &own.peer;
    let Some(own) = own.member else {
        return Err(ConnectionRefusal::new(
            ConnectionRefusalCode::WrongCluster,
            no_cluster_message(hello.to, own_address),
        ));
    };
    let caller = check_same_cluster(own, &hello.info)?;
    if hello.to != Some(own.node) {
        let wanted = hello.to.unwrap_or_default();
        let text = format!(
            "this is {}, not {wanted}: that address leads to the wrong node; check each node's \
             --advertise-peer",
            own.node
        );
        return Err(ConnectionRefusal::new(ConnectionRefusalCode::WrongNode, text));
    }
    if !known || caller.node == own.node {
        let text = format!("{} is not (yet) known here as a node of this cluster", caller.node);
        return Err(ConnectionRefusal::new(ConnectionRefusalCode::Stranger, text));
    }
    check_distinct_address(own.node, own_address, &hello.info)
}

/// Explains that this node is new, and what to do if it should be an existing member.
fn no_cluster_message(meant: Option<NodeId>, here: &PeerAddress) -> String {
    let Some(meant) = meant else { return "this node belongs to no cluster yet".into() };
    format!(
        "the node there belongs to no cluster yet; if {meant} has lost its disk, replace it: \
         steadfast node replace {} --with {here}",
        meant.0
    )
}

/// Rejects a node that advertises this node's address: peers could not tell the two apart.
pub(super) fn check_distinct_address(
    own: NodeId,
    own_address: &PeerAddress,
    other: &HandshakeInfo,
) -> Result<(), ConnectionRefusal> {
    if other.peer != *own_address {
        return Ok(());
    }
    let node = other.member.map_or(NodeId::default(), |member| member.node);
    let (one, two) = (own.min(node), own.max(node));
    let text = format!(
        "{one} and {two} both advertise the address {own_address}; give each its own \
         --advertise-peer"
    );
    Err(ConnectionRefusal::new(ConnectionRefusalCode::WrongNode, text))
}

/// Checks the acceptor's description of itself.
pub(super) fn validate_acceptor_identity(
    own: MemberId,
    to: NodeId,
    hello: &HandshakeHello,
) -> Result<(), ConnectionRefusal> {
    let callee = check_same_cluster(own, &hello.info)?;
    if callee.node != to {
        let text = format!(
            "{to} was dialled but {} responded: that address leads to the wrong node; check each \
             node's --advertise-peer",
            callee.node
        );
        return Err(ConnectionRefusal::new(ConnectionRefusalCode::WrongNode, text));
    }
    if hello.to != Some(own.node) {
        let text = format!("an answer to {:?} came to {}", hello.to, own.node);
        return Err(ConnectionRefusal::new(ConnectionRefusalCode::WrongNode, text));
    }
    Ok(())
}

fn check_same_cluster(own: MemberId, other: &HandshakeInfo) -> Result<MemberId, ConnectionRefusal> {
    match other.member {
        Some(member) if member.cluster == own.cluster => Ok(member),
        Some(member) => {
            let text = format!("cluster {} here, {} there", own.cluster, member.cluster);
            Err(ConnectionRefusal::new(ConnectionRefusalCode::WrongCluster, text))
        }
        None => Err(ConnectionRefusal::new(ConnectionRefusalCode::WrongCluster, "the peer belongs to no cluster yet")),
    }
}
