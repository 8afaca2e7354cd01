//! The messages of the [handshake](super::handshake), and their bytes.

use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use steadfast_codec::types::{ClusterId, DirectoryId, NodeId, Sequence};
use steadfast_codec::{
    Decode, DecodeError, Encode, Format, MILLIS32, Source, TruncatedText, limits,
};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::boots::{Boots, Start};
use super::refusal::{Code, Refusal};
use crate::sys::net::{Address, Nonce};

const MAGIC: [u8; 8] = *b"steadfst";

/// Nodes of one version know the same commands, and different versions do not connect, so no entry reaches a replica
/// that could not decode it and would have to stop (D4, decision 20). Version 2 lacked increments and transactions,
/// version 3 token proofs, version 4 zones, builds and membership commands.
const VERSION: u16 = 5;

const HEAD_BYTES: usize = 40;

const HELLO: u8 = 1;

const REFUSAL: u8 = 2;

const CHALLENGE: u8 = 3;

const PROOF: u8 = 4;

const SEAL: u8 = 5;

/// What a connection is for. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Purpose {
    /// Requests between members of a cluster.
    Requests = 1,
    /// One snapshot.
    Snapshot = 2,
    /// Cluster bootstrap: the ends need not be members.
    Bootstrap = 3,
}

/// A node's identity in a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node's id there.
    pub node: NodeId,
}

/// A node's description of itself to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerInfo {
    /// Its cluster and node id, if it has them.
    pub member: Option<Member>,
    /// The directory it lives in: its incarnation.
    pub directory: DirectoryId,
    /// The boots of that directory; the last is this process.
    pub boots: Boots,
    /// The last durable sequence of the log, as recovered at startup.
    pub recovered: Sequence,
    /// The last durable sequence of the log now.
    pub synced: Sequence,
    /// The lease that it grants: how long after a leader's message it neither votes for another node nor campaigns. In
    /// whole milliseconds.
    pub lease: Duration,
    /// Where peers reach it.
    pub peer: Address,
    /// Where clients reach it: a URL.
    pub http: String,
    /// Its failure domain. Empty: not set.
    pub zone: String,
    /// The version of its program.
    pub build: String,
}

impl PeerInfo {
    /// Returns the boot of the sending process.
    pub fn start(&self) -> Start {
        self.boots.last()
    }
}

/// The first message from each end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hello {
    pub(super) purpose: Purpose,
    /// The intended node; `None` for any listener.
    pub(super) to: Option<NodeId>,
    pub(super) presented: PeerInfo,
}

/// A refusal in place of a hello, and who sent it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RefusalMessage {
    pub(super) member: Option<Member>,
    pub(super) refusal: Refusal,
}

/// A handshake message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Message {
    Hello(Hello),
    Refusal(RefusalMessage),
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

/// Why a message could not be read.
#[derive(Debug)]
pub(super) enum ReadError {
    /// The stream broke or ended.
    Lost(io::Error),
    /// The bytes are not those of a peer.
    Refused(Refusal),
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl From<DecodeError> for ReadError {
    fn from(malformed: DecodeError) -> Self {
        Self::Refused(malformed.into())
    }
}

impl Message {
    /// Returns its name.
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
                hello.presented.put(&mut rest);
                (HELLO, hello.purpose as u8, hello.presented.member, hello.to)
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

impl PeerInfo {
    /// Writes all but the member, which is in the header.
    fn put(&self, rest: &mut BytesMut) {
        (self.directory, &self.boots, self.recovered, self.synced).put(rest);
        MILLIS32.put(&self.lease, rest);
        for text in [&self.peer.0, &self.http, &self.zone, &self.build] {
            TruncatedText.put(text, rest);
        }
    }

    fn get(member: Option<Member>, rest: &mut Bytes) -> Result<Self, DecodeError> {
        let (directory, boots, recovered, synced) = rest.read()?;
        let lease = MILLIS32.get(rest)?;
        let (peer, http, zone, build) = rest.read()?;
        Ok(Self { member, directory, boots, recovered, synced, lease, peer, http, zone, build })
    }
}

/// The header fields after magic and version.
struct Head {
    version: u16,
    what: u8,
    purpose: u8,
    member: Option<Member>,
    to: Option<NodeId>,
    rest_bytes: usize,
}

impl Head {
    /// Decodes the header, of any version.
    fn decode(head: [u8; HEAD_BYTES]) -> Result<Self, Refusal> {
        let mut head = &head[..];
        if head.starts_with(b"HTTP/") {
            return Err(Refusal::new(
                Code::ClientPort,
                "that is an HTTP port for clients; peers have their own port",
            ));
        }
        if head[..8] != MAGIC {
            return Err(Refusal::new(
                Code::Garbage,
                "this is a port for steadfast peers; clients use the HTTP port",
            ));
        }
        let (_magic, version, what, purpose): ([u8; 8], _, _, _) = Decode::get(&mut head)?;
        if version != VERSION && what != REFUSAL {
            return Err(other_version(version));
        }
        let (cluster, node, to, rest_bytes): (u128, u32, u32, u32) = Decode::get(&mut head)?;
        let known = cluster != 0 && node != 0;
        let member = Member { cluster: ClusterId(cluster), node: NodeId(node) };
        let rest_bytes = rest_bytes as usize;
        if limits::HANDSHAKE_BYTES_MAX < rest_bytes {
            let text = format!("a handshake of {rest_bytes} bytes");
            return Err(Refusal::new(Code::Garbage, text));
        }
        let member = known.then_some(member);
        Ok(Self { version, what, purpose, member, to: (to != 0).then_some(NodeId(to)), rest_bytes })
    }

    fn message(self, mut rest: Bytes) -> Result<Message, DecodeError> {
        match self.what {
            HELLO => {
                let purpose = match self.purpose {
                    1 => Purpose::Requests,
                    2 => Purpose::Snapshot,
                    3 => Purpose::Bootstrap,
                    other => {
                        return Err(DecodeError::Invalid(format!(
                            "a connection for purpose {other}"
                        )));
                    }
                };
                let presented = PeerInfo::get(self.member, &mut rest)?;
                rest.end()?;
                Ok(Message::Hello(Hello { purpose, to: self.to, presented }))
            }
            REFUSAL => {
                let mut refusal = Refusal::decode(rest)?;
                if refusal.code == Code::Version && self.version != VERSION {
                    // The wording differs between builds.
                    refusal = other_version(self.version);
                }
                Ok(Message::Refusal(RefusalMessage { member: self.member, refusal }))
            }
            CHALLENGE | PROOF | SEAL => {
                let message = match self.what {
                    CHALLENGE => Message::Challenge(rest.read()?),
                    PROOF => Message::Proof { nonce: rest.read()?, mac: rest.read()? },
                    _seal => Message::Seal(rest.read()?),
                };
                rest.end()?;
                Ok(message)
            }
            other => Err(DecodeError::Invalid(format!("a handshake message of kind {other}"))),
        }
    }
}

/// Returns the error for a peer of this version. It is the same at both ends, since an operator may see either.
fn other_version(version: u16) -> Refusal {
    let (older, newer) = (version.min(VERSION), version.max(VERSION));
    let text = format!(
        "incompatible builds: one node speaks version {older} of the peer protocol, the other \
         version {newer}; upgrade the one that speaks version {older}"
    );
    Refusal::new(Code::Version, text)
}

/// Sends a message.
pub(super) async fn send<W>(writer: &mut W, message: &Message) -> io::Result<()>
where
    W: AsyncWrite + Unpin,
{
    writer.write_all(&message.encode()).await
}

/// Receives a message, and not a byte more.
pub(super) async fn receive<R: AsyncRead + Unpin>(reader: &mut R) -> Result<Message, ReadError> {
    let mut head = [0; HEAD_BYTES];
    reader.read_exact(&mut head).await?;
    let head = Head::decode(head).map_err(ReadError::Refused)?;
    let mut rest = vec![0; head.rest_bytes];
    reader.read_exact(&mut rest).await?;
    Ok(head.message(rest.into())?)
}

/// Bytes of a MAC.
pub(super) const MAC_BYTES: usize = 32;
