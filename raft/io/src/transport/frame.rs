//! Frames: what follows the handshake, in both directions.
//!
//! ```text
//! 0        4      5         13            21
//! | length | kind | group   | correlation | body |
//! | u32    | u8   | u64     | u64         |      |
//! ```
//!
//! `length` counts what follows it. `group` is [`GroupId::to_bits`], 0 where a frame concerns no group. The dialler
//! numbers its requests; a response carries its request's number.
//!
//! | kind     | from     | body                                                     |
//! |----------|----------|----------------------------------------------------------|
//! | 1 .. 127 | dialler  | a request, see [`PeerRequestKind`]                       |
//! | 128      | acceptor | the answer                                               |
//! | 129      | acceptor | a refusal: reason `u8`, text                             |
//! | 130      | either   | goodbye: why the connection ends, see [`super::refusal`] |
//! | 131      | acceptor | go away: send no more requests; earlier ones complete    |
//! | 132      | acceptor | an answer of `u32` bytes follows, see [`super::pieces`]   |
//! | 133      | acceptor | its next bytes                                           |
//!
//! Outgoing frames are coalesced into as few writes as possible.

use std::collections::VecDeque;
use std::io::{self, IoSlice};

use bytes::{Buf, Bytes, BytesMut};
use steadfast_codec::types::GroupId;
use steadfast_codec::{ByteSink, Decode, DecodeError, Encode, TruncatingTextCodec, layout, limits};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Bytes in front of a frame's body.
pub(crate) const HEAD_BYTES: usize = 21;
/// Most bytes of a frame's body.
pub const BODY_BYTES_MAX: usize = limits::FRAME_BYTES_MAX - HEAD_BYTES;

pub(super) const RESPONSE: u8 = 128;
pub(super) const REFUSED: u8 = 129;
/// The kind of the last frame of a connection that one end closes for a reason.
pub(super) const GOODBYE: u8 = 130;
/// Sent by an acceptor that is shutting down, to stop new requests.
pub(super) const GO_AWAY: u8 = 131;
/// Announces a response that exceeds a frame.
pub(super) const LARGE_RESPONSE: u8 = 132;
pub(super) const RESPONSE_PIECE: u8 = 133;

/// Bodies up to this size are copied out of the receive buffer: an entry that stays in memory must not pin the frames
/// that arrived with it.
const COPIED_BYTES_MAX: usize = 16 << 10;
/// Minimum buffer space for a read.
const READ_BYTES: usize = 64 << 10;

/// What a frame asks of a peer. Most kinds have a [`PeerCall`](super::call::PeerCall). The numbers are on the wire, and
/// 40, 51 and 56 are retired.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum PeerRequestKind {
    /// Raft: append entries, or a heartbeat.
    Append = 1,
    Vote = 2,
    /// Raft: would a vote be granted?
    PreVote = 3,
    /// Raft: campaign now.
    TransferLeader = 4,
    SnapshotBegin = 5,
    SnapshotChunk = 6,
    /// The snapshot is complete: install it.
    SnapshotFinish = 7,
    /// Asks for a snapshot's manifest. From a replica that has lost its own.
    SnapshotManifest = 8,
    /// Asks for a chunk of the snapshot that a manifest describes.
    SnapshotPull = 9,
    /// A client request, forwarded to the shard's leader.
    Forward = 16,
    /// Is the receiver still the leader of these groups?
    ConfirmLeadership = 17,
    /// Confirm leadership, and return the read index.
    ReadIndex = 18,
    /// Transfer this group's leadership to that node.
    OperatorTransfer = 19,
    /// Clocks, boots and sequences, once a second. Handled by the transport.
    StatusExchange = 32,
    /// Peer addresses, once a second. Handled by the transport.
    AddressGossip = 36,
    /// Record that your data needs this release. From the leader of the meta shard, to nodes that run it.
    PinRelease = 37,
    /// Messages for subscribers at the receiver.
    Publish = 38,
    /// Which channels have subscribers at the receiver, and how many?
    PubSubQuery = 39,
    /// Recent events of this group, for watches.
    ShardEvents = 41,
    /// Which keyspace notifications are published.
    NotifyFlags = 42,
    /// Store, fetch or flush cached scripts.
    ScriptCache = 50,
    /// Which key does this cursor of `SCAN` stand for?
    CursorLookup = 43,
    /// Open, read or close a view of a collection of this group.
    View = 44,
    /// What was the hash of your replica of this group after this entry?
    StateHash = 45,
    /// Which operations has your correctness probe made lately?
    ProbeHistory = 46,
    /// A question for the HTTP port of the receiver.
    InspectHttp = 47,
    /// A question about the clients of the receiver's plain Redis port, or invalidations for them.
    InspectRedisClients = 48,
    /// Bootstrap: be this node of this cluster.
    Claim = 33,
    /// Bootstrap: forget the claim of this cluster.
    Unclaim = 34,
    /// Bootstrap: create the group that you were claimed for.
    InitMetaShard = 35,
    /// Before a node joins: how much data may you hold?
    MemoryLimit = 49,
    /// Asks how far a node has come with the child of a split or merge.
    ChildProgress = 52,
    /// Asks a replica where its shard should be split.
    SplitPoint = 53,
    /// Asks any replica of a shard what became of a write.
    FinalOutcome = 54,
    /// The sender's numbers of subscribers, for the receiver's scripts.
    SubscriberCounts = 55,
    /// A node of no cluster asks to be let in.
    Join = 57,
    /// Bootstrap: may the others give up their claims?
    IsAbandoned = 58,
    /// Asks a replica in which slots its bytes lie.
    SlotSamples = 59,
    /// Asks when the consumers of a group last read at a node.
    ConsumerPolls = 60,
    /// Measures a round trip, and asks how long the receiver waits for its disk and its links.
    Ping = 61,
    /// Before a node joins: how much does your disk have free?
    FreeDiskSpace = 62,
    /// Before a node joins a cache: how much data can you hold?
    CacheMemoryLimit = 63,
    /// Tells a shard's leader which keys a follower has read.
    KeyUses = 64,
    /// The sender's blocked clients, so that those of all nodes take turns.
    Waiters = 65,
    /// Limit this group's growth to this many bytes, or shrink it. From a node that is half full, to the leader.
    MemoryBudget = 66,
    /// Asks for the receiver's cluster map.
    FetchMap = 67,
    /// Asks a follower how far it has applied its log, once it has reached an entry or has tried for a moment.
    AwaitApplied = 68,
    /// Ends scripts, and tells which they were.
    ScriptKill = 69,
    /// Asks any replica of a shard how many keys it has.
    KeyCounts = 70,
    /// Asks for how long a node has seen no use of some keys.
    IdleTimes = 71,
    /// Measures how much a link carries, or tells the result.
    LinkRate = 72,
}

impl PeerRequestKind {
    pub const ALL: [Self; 51] = [
        Self::Append,
        Self::Vote,
        Self::PreVote,
        Self::TransferLeader,
        Self::SnapshotBegin,
        Self::SnapshotChunk,
        Self::SnapshotFinish,
        Self::SnapshotManifest,
        Self::SnapshotPull,
        Self::Forward,
        Self::ConfirmLeadership,
        Self::ReadIndex,
        Self::OperatorTransfer,
        Self::StatusExchange,
        Self::AddressGossip,
        Self::PinRelease,
        Self::Publish,
        Self::PubSubQuery,
        Self::MemoryBudget,
        Self::ShardEvents,
        Self::NotifyFlags,
        Self::ScriptCache,
        Self::ScriptKill,
        Self::CursorLookup,
        Self::View,
        Self::StateHash,
        Self::ChildProgress,
        Self::SplitPoint,
        Self::SlotSamples,
        Self::ConsumerPolls,
        Self::FinalOutcome,
        Self::SubscriberCounts,
        Self::KeyCounts,
        Self::ProbeHistory,
        Self::InspectHttp,
        Self::InspectRedisClients,
        Self::Claim,
        Self::Unclaim,
        Self::InitMetaShard,
        Self::MemoryLimit,
        Self::Join,
        Self::IsAbandoned,
        Self::Ping,
        Self::FreeDiskSpace,
        Self::CacheMemoryLimit,
        Self::KeyUses,
        Self::Waiters,
        Self::FetchMap,
        Self::AwaitApplied,
        Self::IdleTimes,
        Self::LinkRate,
    ];

    pub(crate) fn from_tag(tag: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == tag)
    }
}

/// The peer did not execute the request, and will not.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct PeerRequestRefusal {
    pub reason: PeerRefusalReason,
    pub text: String,
}

/// Why a request was refused. The numbers are on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PeerRefusalReason {
    /// The peer does not know this kind of request, or not on this connection.
    UnknownKind = 1,
    Malformed = 2,
    /// The peer hosts no such replica.
    NoReplica = 3,
    /// The peer must not execute the request yet.
    NotNow = 4,
    Overloaded = 5,
    /// The peer's replica has stopped.
    Halted = 6,
}

impl PeerRefusalReason {
    const ALL: [Self; 6] =
        [Self::UnknownKind, Self::Malformed, Self::NoReplica, Self::NotNow, Self::Overloaded, Self::Halted];
}

impl PeerRequestRefusal {
    pub fn new(reason: PeerRefusalReason, text: impl Into<String>) -> Self {
        Self { reason, text: text.into() }
    }

    pub(super) fn encode(&self) -> Bytes {
        self.to_bytes()
    }

    pub(super) fn decode(body: Bytes) -> Result<Self, DecodeError> {
        Self::from_bytes(body)
    }
}

layout!(struct PeerRequestRefusal { reason, text: TruncatingTextCodec });
layout!(enum PeerRefusalReason as u8, "refusal's reason", Self::ALL);

impl From<DecodeError> for PeerRequestRefusal {
    fn from(malformed: DecodeError) -> Self {
        Self::new(PeerRefusalReason::Malformed, format!("malformed bytes: {malformed}"))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PeerFrame {
    pub(super) kind: u8,
    pub(super) group: GroupId,
    pub(super) correlation: u64,
    pub(super) body: Bytes,
}

impl PeerFrame {
    /// Returns the frame's size on the wire.
    pub(super) fn len(&self) -> usize {
        HEAD_BYTES + self.body.len()
    }

    /// Writes all but the body.
    pub(super) fn encode_header(&self, buffer: &mut BytesMut) {
        assert!(self.len() <= limits::FRAME_BYTES_MAX, "frames are bounded where they are queued");
        buffer.put_len32(self.len() - 4);
        (self.kind, self.group, self.correlation).put(buffer);
    }
}

pub(super) struct PeerFrameReader<R> {
    reader: R,
    buffer: BytesMut,
    /// Bytes read that metrics do not have yet.
    pub(super) uncounted_bytes: u64,
}

impl<R: AsyncRead + Unpin> PeerFrameReader<R> {
    pub(super) fn new(reader: R) -> Self {
        Self { reader, buffer: BytesMut::new(), uncounted_bytes: 0 }
    }

    /// Reads some bytes, not necessarily a whole frame. Cancel-safe.
    pub(super) async fn fill_buffer(&mut self) -> io::Result<()> {
        self.buffer.reserve(READ_BYTES);
        match self.reader.read_buf(&mut self.buffer).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            read => {
                self.uncounted_bytes += read as u64;
                Ok(())
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    pub(super) fn discard_buffered(&mut self) {
        self.buffer.clear();
    }

    /// Takes the next complete frame.
    pub(super) fn next_frame(&mut self) -> Result<Option<PeerFrame>, DecodeError> {
        let Some(head) = self.buffer.first_chunk::<HEAD_BYTES>() else { return Ok(None) };
        let (len, kind, group, correlation): (u32, _, _, _) = Decode::from_bytes(&head[..])?;
        let len = (len as usize).saturating_add(4);
        if !(HEAD_BYTES..=limits::FRAME_BYTES_MAX).contains(&len) {
            return Err(DecodeError::Invalid(format!("a frame of {len} bytes")));
        }
        if self.buffer.len() < len {
            self.buffer.reserve(len - self.buffer.len());
            return Ok(None);
        }
        self.buffer.advance(HEAD_BYTES);
        Ok(Some(PeerFrame { kind, group, correlation, body: self.take_body(len - HEAD_BYTES) }))
    }

    fn take_body(&mut self, count: usize) -> Bytes {
        if COPIED_BYTES_MAX < count {
            return self.buffer.split_to(count).freeze();
        }
        let body = Bytes::copy_from_slice(&self.buffer[..count]);
        self.buffer.advance(count);
        body
    }
}

/// Most slices of one vectored write. Systems take 1,024; beyond some dozens nothing is gained.
const SLICES_MAX: usize = 128;
/// Up to so many bytes, frames are copied together: one plain write costs the system less than a vectored one.
const JOINED_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub(super) struct FrameWriteBuffer {
    chunks: VecDeque<Bytes>,
    /// What follows the chunks: heads, and small bodies.
    tail: BytesMut,
    bytes: usize,
    /// Whether any bytes are buffered, in this buffer or in the stream: TLS accepts more than its socket does.
    is_unflushed: bool,
    /// Bytes pushed that metrics do not have yet.
    pub(super) uncounted_bytes: u64,
}

impl FrameWriteBuffer {
    pub(super) fn push(&mut self, frame: PeerFrame) {
        self.bytes += frame.len();
        self.uncounted_bytes += frame.len() as u64;
        self.is_unflushed = true;
        frame.encode_header(&mut self.tail);
        if frame.body.len() <= JOINED_BYTES_MAX.saturating_sub(self.tail.len()) {
            self.tail.extend_from_slice(&frame.body);
        } else {
            self.chunks.extend([self.tail.split().freeze(), frame.body]);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_unflushed
    }

    pub(super) fn pending_bytes(&self) -> usize {
        self.bytes
    }

    /// Writes everything. Cancel-safe: another call resumes where it stopped.
    pub(super) async fn flush<W: AsyncWrite + Unpin>(&mut self, writer: &mut W) -> io::Result<()> {
        if !self.chunks.is_empty() && !self.tail.is_empty() {
            self.chunks.push_back(self.tail.split().freeze());
        }
        while !self.chunks.is_empty() {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let count = self.chunks.len().min(SLICES_MAX);
            for (slice, chunk) in slices.iter_mut().zip(&self.chunks) {
                *slice = IoSlice::new(chunk);
            }
            match writer.write_vectored(&slices[..count]).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => self.advance(written),
            }
        }
        while !self.tail.is_empty() {
            match writer.write(&self.tail).await? {
                0 => return Err(io::ErrorKind::WriteZero.into()),
                written => {
                    self.bytes -= written;
                    self.tail.advance(written);
                }
            }
        }
        writer.flush().await?;
        self.is_unflushed = false;
        Ok(())
    }

    fn advance(&mut self, mut written: usize) {
        self.bytes -= written;
        while 0 < written {
            let first = self.chunks.front_mut().expect("no more is written than there was");
            if written < first.len() {
                first.advance(written);
                return;
            }
            written -= first.len();
            self.chunks.pop_front();
        }
    }
}
