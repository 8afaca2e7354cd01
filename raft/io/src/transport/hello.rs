//! The messages of the [handshake](super::handshake), and their bytes.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{ClusterId, DirectoryId, NodeId, WalSequence};
use steadfast_codec::{
    ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, MILLIS32, TruncatingTextCodec, limits,
};
use steadfast_sys::net::{Nonce, PeerAddress};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::boots::{BootChain, BootId};
use super::refusal::{ConnectionRefusal, ConnectionRefusalCode};

const MAGIC: [u8; 8] = *b"steadfst";

/// Nodes of one version know the same commands, and different versions do not connect, so no entry reaches a replica
/// that could not decode it and would have to stop (decision 2, decision 7). Version 2 lacked increments and
/// transactions, version 3 token proofs, version 4 zones, builds and membership commands.
const VERSION: u16 = 5;

const HEAD_BYTES: usize = 40;

const HELLO: u8 = 1;

const REFUSAL: u8 = 2;

const CHALLENGE: u8 = 3;

const PROOF: u8 = 4;

const SEAL: u8 = 5;

/// What a connection is for. The numbers are on the wire, and 4 is retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum ConnectionPurpose {
    Requests = 1,
    Snapshot = 2,
    /// Cluster bootstrap: the ends need not be members.
    Bootstrap = 3,
}

/// Which node of which cluster a peer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberId {
    pub cluster: ClusterId,
    pub node: NodeId,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandshakeInfo {
    /// The node's cluster and node id, if it has them.
    pub member: Option<MemberId>,
    /// The node's data directory: its incarnation.
    pub directory: DirectoryId,
    /// The boots of the node's data directory; the last is this process.
    pub boots: BootChain,
    /// The last durable sequence of the log, as recovered at startup.
    pub recovered: WalSequence,
    /// The last durable sequence of the log now.
    pub synced: WalSequence,
    /// The lease that the node grants: how long after a leader's message it neither votes for another node nor
    /// campaigns. In whole milliseconds.
    pub lease: Duration,
    /// Where peers reach the node.
    pub peer: PeerAddress,
    /// Where clients reach the node: a URL.
    pub http: String,
    /// The node's failure domain. Empty: not set.
    pub zone: String,
    /// The node's software version.
    pub build: String,
}

impl HandshakeInfo {
    pub fn current_boot(&self) -> BootId {
        self.boots.last_boot()
    }
}

/// The first message from each end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HandshakeHello {
    pub(super) purpose: ConnectionPurpose,
    /// The intended node; `None` for any listener.
    pub(super) to: Option<NodeId>,
    pub(super) info: HandshakeInfo,
}

/// A refusal in place of a hello, and who sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HandshakeRefusalMessage {
    pub(super) member: Option<MemberId>,
    pub(super) refusal: ConnectionRefusal,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum HandshakeMessage {
    Hello(HandshakeHello),
    Refusal(HandshakeRefusalMessage),
    /// What the dialler's proof must cover.
    Challenge(Nonce),
    /// The dialler knows the token.
    Proof {
        /// What the acceptor's seal must cover.
        nonce: Nonce,
        mac: [u8; MAC_BYTES],
    },
    /// The acceptor knows the token.
    Seal([u8; MAC_BYTES]),
}

#[derive(Debug)]
pub(super) enum HandshakeReadError {
    /// The stream broke or ended.
    Lost(io::Error),
    /// The bytes are not those of a peer.
    Refused(ConnectionRefusal),
}

impl From<io::Error> for HandshakeReadError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl From<DecodeError> for HandshakeReadError {
    fn from(malformed: DecodeError) -> Self {
        Self::Refused(malformed.into())
    }
}

impl HandshakeMessage {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Hello(_) => "hello",
            Self::Refusal(_) => "refusal",
            Self::Challenge(_) => "challenge",
            Self::Proof { .. } => "proof",
            Self::Seal(_) => "seal",
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut rest = BytesMut::new();
        let (what, purpose, member, to) = match self {
            Self::Hello(hello) => {
                hello.info.encode_without_member(&mut rest);
                (HELLO, hello.purpose as u8, hello.info.member, hello.to)
            }
            Self::Refusal(refusing) => {
                refusing.refusal.put(&mut rest);
                (REFUSAL, 0, refusing.member, None)
            }
            Self::Challenge(nonce) => {
                nonce.put(&mut rest);
                (CHALLENGE, 0, None, None)
            }
            Self::Proof { nonce, mac } => {
                (nonce, mac).put(&mut rest);
                (PROOF, 0, None, None)
            }
            Self::Seal(mac) => {
                mac.put(&mut rest);
                (SEAL, 0, None, None)
            }
        };
        let member = member.map(|member| (member.cluster, member.node)).unwrap_or_default();
        ((MAGIC, VERSION, what, purpose), member, to.unwrap_or_default(), rest.freeze()).to_bytes()
    }
}

impl HandshakeInfo {
    /// Writes all but the member, which is in the header.
    fn encode_without_member(&self, rest: &mut BytesMut) {
        (self.directory, &self.boots, self.recovered, self.synced).put(rest);
        MILLIS32.put(&self.lease, rest);
        for text in [&self.peer.0, &self.http, &self.zone, &self.build] {
            TruncatingTextCodec.put(text, rest);
        }
    }

    fn decode_with_member(member: Option<MemberId>, rest: &mut Bytes) -> Result<Self, DecodeError> {
        let (directory, boots, recovered, synced) = rest.read()?;
        let lease = MILLIS32.get(rest)?;
        let (peer, http, zone, build) = rest.read()?;
        Ok(Self { member, directory, boots, recovered, synced, lease, peer, http, zone, build })
    }
}

/// The header fields after magic and version.
struct HandshakeHeader {
    version: u16,
    message_kind: u8,
    purpose: u8,
    member: Option<MemberId>,
    to: Option<NodeId>,
    rest_bytes: usize,
}

impl HandshakeHeader {
    /// Decodes the header, of any version.
    fn decode(head: [u8; HEAD_BYTES]) -> Result<Self, ConnectionRefusal> {
        let mut head = &head[..];
        if head.starts_with(b"HTTP/") {
            return Err(ConnectionRefusal::new(
                ConnectionRefusalCode::ClientPort,
                "that is an HTTP port for clients; peers have their own port",
            ));
        }
        if head[..8] != MAGIC {
            return Err(ConnectionRefusal::new(
                ConnectionRefusalCode::Garbage,
                "this is a port for steadfast peers; clients use the HTTP port",
            ));
        }
        let (_magic, version, message_kind, purpose): ([u8; 8], _, _, _) = Decode::get(&mut head)?;
        if version != VERSION && message_kind != REFUSAL {
            return Err(version_mismatch_refusal(version));
        }
        let (cluster, node, to, rest_bytes): (u128, u32, u32, u32) = Decode::get(&mut head)?;
        let known = cluster != 0 && node != 0;
        let member = MemberId { cluster: ClusterId(cluster), node: NodeId(node) };
        let rest_bytes = rest_bytes as usize;
        if limits::HANDSHAKE_BYTES_MAX < rest_bytes {
            let text = format!("a handshake of {rest_bytes} bytes");
            return Err(ConnectionRefusal::new(ConnectionRefusalCode::Garbage, text));
        }
        let member = known.then_some(member);
        Ok(Self { version, message_kind, purpose, member, to: (to != 0).then_some(NodeId(to)), rest_bytes })
    }

    fn decode_message(self, mut rest: Bytes) -> Result<HandshakeMessage, DecodeError> {
        match self.message_kind {
            HELLO => {
                let purpose = match self.purpose {
                    1 => ConnectionPurpose::Requests,
                    2 => ConnectionPurpose::Snapshot,
                    3 => ConnectionPurpose::Bootstrap,
                    other => {
                        return Err(DecodeError::Invalid(format!("a connection for purpose {other}")));
                    }
                };
                let info = HandshakeInfo::decode_with_member(self.member, &mut rest)?;
                rest.expect_end()?;
                Ok(HandshakeMessage::Hello(HandshakeHello { purpose, to: self.to, info }))
            }
            REFUSAL => {
                let mut refusal = ConnectionRefusal::decode(rest)?;
                if refusal.code == ConnectionRefusalCode::Version && self.version != VERSION {
                    // The wording differs between builds.
                    refusal = version_mismatch_refusal(self.version);
                }
                Ok(HandshakeMessage::Refusal(HandshakeRefusalMessage { member: self.member, refusal }))
            }
            CHALLENGE | PROOF | SEAL => {
                let message = match self.message_kind {
                    CHALLENGE => HandshakeMessage::Challenge(rest.read()?),
                    PROOF => HandshakeMessage::Proof { nonce: rest.read()?, mac: rest.read()? },
                    _seal => HandshakeMessage::Seal(rest.read()?),
                };
                rest.expect_end()?;
                Ok(message)
            }
            other => Err(DecodeError::Invalid(format!("a handshake message of kind {other}"))),
        }
    }
}

/// Returns the error for a peer of this version. It is the same at both ends, since an operator may see either.
fn version_mismatch_refusal(version: u16) -> ConnectionRefusal {
    let (older, newer) = (version.min(VERSION), version.max(VERSION));
    let text = format!(
        "incompatible builds: one node speaks version {older} of the peer protocol, the other \
         version {newer}; upgrade the one that speaks version {older}"
    );
    ConnectionRefusal::new(ConnectionRefusalCode::Version, text)
}

pub(super) async fn send_message<W>(writer: &mut W, message: &HandshakeMessage) -> io::Result<()>
where
    W: AsyncWrite + Unpin,
{
    writer.write_all(&message.encode()).await
}

/// Receives a message, and not a byte more.
pub(super) async fn receive_message<R: AsyncRead + Unpin>(
    reader: &mut R,
) -> Result<HandshakeMessage, HandshakeReadError> {
    let mut head = [0; HEAD_BYTES];
    reader.read_exact(&mut head).await?;
    let head = HandshakeHeader::decode(head).map_err(HandshakeReadError::Refused)?;
    let mut rest = vec![0; head.rest_bytes];
    reader.read_exact(&mut rest).await?;
    Ok(head.decode_message(rest.into())?)
}

pub(super) const MAC_BYTES: usize = 32;
