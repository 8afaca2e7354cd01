//! Raft's calls, with their requests and answers. The bytes are described in [`super`].

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use steadfast_codec::types::ReplicaId;
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, Decode, DecodeError, Encode, OptionalValueCodec, layout, limits,
};
use steadfast_io::snapshot::SnapshotManifest;
use steadfast_io::transport::call::PeerCall;
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestKind, PeerRequestRefusal};

use super::RaftWireFormat;
use crate::replica::types::{OpenraftTypeConfig, RaftLogId, RaftVote};

/// A call from one replica of a group to another.
pub(crate) type RaftCall<Message, Answer> = PeerCall<RaftRequest<Message>, RaftResponse<Answer>>;

pub const APPEND: RaftCall<AppendEntriesRequest<OpenraftTypeConfig>, AppendResponse> =
    raft_call(PeerRequestKind::Append);
pub const VOTE: RaftCall<VoteRequest<OpenraftTypeConfig>, VoteResponse<OpenraftTypeConfig>> =
    raft_call(PeerRequestKind::Vote);
pub const PRE_VOTE: RaftCall<VoteRequest<OpenraftTypeConfig>, VoteResponse<OpenraftTypeConfig>> =
    raft_call(PeerRequestKind::PreVote);
pub const TRANSFER_LEADER: RaftCall<
    TransferLeaderRequest<OpenraftTypeConfig>,
    TransferLeaderResponse<OpenraftTypeConfig>,
> = raft_call(PeerRequestKind::TransferLeader);
pub const SNAPSHOT_BEGIN: RaftCall<SnapshotBeginRequest, ()> = raft_call(PeerRequestKind::SnapshotBegin);
pub const SNAPSHOT_CHUNK: RaftCall<SnapshotChunkPush, ()> =
    raft_call(PeerRequestKind::SnapshotChunk).timeout(limits::CHUNK_RESPONSE_TIMEOUT);
pub const SNAPSHOT_FINISH: RaftCall<SnapshotFinishRequest, SnapshotResponse<OpenraftTypeConfig>> =
    raft_call(PeerRequestKind::SnapshotFinish);

pub(crate) const fn raft_call<Message, Answer>(kind: PeerRequestKind) -> RaftCall<Message, Answer>
where
    RaftRequest<Message>: Encode + Decode,
    RaftResponse<Answer>: Encode + Decode,
{
    PeerCall::new(kind).version(1)
}

/// A Raft message, and the replica that it is for.
#[derive(Debug)]
pub struct RaftRequest<Message> {
    pub to: ReplicaId,
    pub message: Message,
}

/// A replica's answer to a Raft message. The wrapper gives openraft's types an encoding.
#[derive(Debug)]
pub struct RaftResponse<Answer>(pub(crate) Answer);

/// A follower's answer to an append. It names no position, because the leader knows which entries it sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppendResponse {
    Success,
    /// The follower lacks the entry that comes before those of the request.
    Conflict,
    HigherVote(RaftVote),
}

impl From<AppendResult<OpenraftTypeConfig>> for AppendResponse {
    fn from(result: AppendResult<OpenraftTypeConfig>) -> Self {
        match result {
            Ok(_last) => Self::Success,
            Err(AppendError::Conflict { log_id: _, hint: _ }) => Self::Conflict,
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

/// The part of the log that an append covers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AppendRange {
    /// The entry before the append's first.
    pub previous: Option<RaftLogId>,
    /// The append's last entry, or `previous` if it has none.
    pub last: Option<RaftLogId>,
}

impl AppendRange {
    pub(crate) fn of(request: &AppendEntriesRequest<OpenraftTypeConfig>) -> Self {
        let previous = request.prev_log_id;
        Self { previous, last: request.entries.last().map(|entry| entry.log_id).or(previous) }
    }

    /// Returns what a follower's answer to this append means.
    pub(crate) fn result_of(self, response: AppendResponse) -> Result<AppendResult<OpenraftTypeConfig>, DecodeError> {
        match (response, self.previous) {
            (AppendResponse::Success, _) => Ok(Ok(self.last)),
            (AppendResponse::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (AppendResponse::Conflict, Some(log_id)) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
            (AppendResponse::Conflict, None) => {
                Err(DecodeError::invalid("a conflict with entries that nothing comes before"))
            }
        }
    }
}

/// The first message of a snapshot's transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotBeginRequest {
    /// Identifies the transfer within its sender and group.
    pub transfer: u64,
    /// The vote of the leader that sends the snapshot.
    pub vote: RaftVote,
    pub manifest: SnapshotManifest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunkPush {
    pub transfer: u64,
    /// The chunk's number, counting from 0. Chunks are sent, and so arrive, in order.
    pub number: u64,
    pub bytes: Bytes,
}

/// The last message of a snapshot's transfer, which has the snapshot published and installed. The reply is a
/// [`SnapshotResponse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFinishRequest {
    pub transfer: u64,
}

/// Rejects a request addressed to a former replica rather than the local one.
pub(crate) fn check_target(to: ReplicaId, here: ReplicaId) -> Result<(), PeerRequestRefusal> {
    if to != here {
        let text = format!("the replica here is {here}, not {to}");
        return Err(PeerRequestRefusal::new(PeerRefusalReason::NoReplica, text));
    }
    Ok(())
}

impl<Message> Encode for RaftRequest<Message>
where
    RaftWireFormat: CustomFieldCodec<Message>,
{
    fn put(&self, out: &mut impl ByteSink) {
        self.to.put(out);
        RaftWireFormat.put(&self.message, out);
    }
}

impl<Message> Decode for RaftRequest<Message>
where
    RaftWireFormat: CustomFieldCodec<Message>,
{
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        Ok(Self { to: input.read()?, message: RaftWireFormat.get(input)? })
    }
}

impl<Answer> Encode for RaftResponse<Answer>
where
    RaftWireFormat: CustomFieldCodec<Answer>,
{
    fn put(&self, out: &mut impl ByteSink) {
        RaftWireFormat.put(&self.0, out);
    }
}

impl<Answer> Decode for RaftResponse<Answer>
where
    RaftWireFormat: CustomFieldCodec<Answer>,
{
    fn get(input: &mut impl ByteSource) -> Result<Self, DecodeError> {
        RaftWireFormat.get(input).map(Self)
    }
}

const LOG_ID: OptionalValueCodec<RaftWireFormat> = OptionalValueCodec(RaftWireFormat);

layout!(struct AppendEntriesRequest<OpenraftTypeConfig> as RaftWireFormat {
    vote: RaftWireFormat, prev_log_id: LOG_ID, leader_commit: LOG_ID, entries: RaftWireFormat
});
layout!(enum AppendResponse as RaftWireFormat, "response to an append" {
    0 => Success,
    2 => Conflict,
    3 => HigherVote(vote: RaftWireFormat),
});
layout!(struct VoteResponse<OpenraftTypeConfig> as RaftWireFormat { vote: RaftWireFormat, vote_granted, last_log_id: LOG_ID });

layout!(struct SnapshotManifest as RaftWireFormat { group, position, chunks, bytes, hash, membership });
layout!(struct SnapshotBeginRequest as RaftWireFormat { transfer, vote: RaftWireFormat, manifest: RaftWireFormat });
layout!(struct SnapshotChunkPush as RaftWireFormat { transfer, number, bytes });
layout!(struct SnapshotFinishRequest as RaftWireFormat { transfer });
layout!(struct SnapshotResponse<OpenraftTypeConfig> as RaftWireFormat { vote: RaftWireFormat });

impl CustomFieldCodec<()> for RaftWireFormat {
    fn put(&self, (): &(), _out: &mut impl ByteSink) {}

    fn get(&self, _input: &mut impl ByteSource) -> Result<(), DecodeError> {
        Ok(())
    }
}

/// A flag stands for the leader that handed over to the candidate. That leader wrote the candidate's last entry: every
/// leader begins by appending one, and its successor campaigns only once it has them all.
impl CustomFieldCodec<VoteRequest<OpenraftTypeConfig>> for RaftWireFormat {
    fn put(&self, request: &VoteRequest<OpenraftTypeConfig>, out: &mut impl ByteSink) {
        self.put(&request.vote, out);
        LOG_ID.put(&request.last_log_id, out);
        request.leadership_transfer_from.is_some().put(out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<VoteRequest<OpenraftTypeConfig>, DecodeError> {
        let vote = self.get(input)?;
        let last_log_id: Option<RaftLogId> = LOG_ID.get(input)?;
        let is_transfer: bool = input.read()?;
        let last_leader = last_log_id.map(|id| RaftVote { leader_id: *id.committed_leader_id(), committed: true });
        Ok(VoteRequest { vote, last_log_id, leadership_transfer_from: last_leader.filter(|_| is_transfer) })
    }
}

impl CustomFieldCodec<TransferLeaderRequest<OpenraftTypeConfig>> for RaftWireFormat {
    fn put(&self, request: &TransferLeaderRequest<OpenraftTypeConfig>, out: &mut impl ByteSink) {
        self.put(request.from_leader(), out);
        request.to_node_id().put(out);
        LOG_ID.put(&request.last_log_id().copied(), out);
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<TransferLeaderRequest<OpenraftTypeConfig>, DecodeError> {
        Ok(TransferLeaderRequest::new(self.get(input)?, input.read()?, LOG_ID.get(input)?))
    }
}

impl CustomFieldCodec<TransferLeaderResponse<OpenraftTypeConfig>> for RaftWireFormat {
    fn put(&self, response: &TransferLeaderResponse<OpenraftTypeConfig>, out: &mut impl ByteSink) {
        match response {
            Ok(()) => 0_u8.put(out),
            Err(error) => self.put(error, out),
        }
    }

    fn get(&self, input: &mut impl ByteSource) -> Result<TransferLeaderResponse<OpenraftTypeConfig>, DecodeError> {
        if input.remaining_bytes().starts_with(&[0]) { input.skip(1).map(Ok) } else { self.get(input).map(Err) }
    }
}

layout!(enum TransferLeaderError<OpenraftTypeConfig> as RaftWireFormat, "response to a transfer" {
    1 => VoteChanged { expected: RaftWireFormat, actual: RaftWireFormat },
    2 => LogNotFlushed { expected: LOG_ID, actual: LOG_ID },
});

/// The bodies of any Raft call, for tests that play a peer. The bytes do not depend on the call's kind.
#[cfg(test)]
pub(crate) mod bodies {
    use super::*;

    pub(crate) fn encode_request<M: Clone>(to: ReplicaId, message: &M) -> Bytes
    where
        RaftWireFormat: CustomFieldCodec<M>,
    {
        raft_call::<M, M>(APPEND.kind).encode_request(&RaftRequest { to, message: message.clone() })
    }

    pub(crate) fn decode_request<M>(body: Bytes) -> Result<(ReplicaId, M), DecodeError>
    where
        RaftWireFormat: CustomFieldCodec<M>,
    {
        raft_call::<M, M>(APPEND.kind).decode_request(body).map(|request| (request.to, request.message))
    }

    pub(crate) fn encode_response<M: Clone>(message: &M) -> Bytes
    where
        RaftWireFormat: CustomFieldCodec<M>,
    {
        raft_call::<M, M>(APPEND.kind).encode_response(&RaftResponse(message.clone()))
    }

    pub(crate) fn decode_response<M>(body: Bytes) -> Result<M, DecodeError>
    where
        RaftWireFormat: CustomFieldCodec<M>,
    {
        raft_call::<M, M>(APPEND.kind).decode_response(body).map(|response| response.0)
    }
}
