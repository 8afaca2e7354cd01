//! Raft's requests and answers as bodies of frames. The bytes are described in [`super`].

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use steadfast_codec::types::ReplicaId;
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, OptionalValueCodec, ValueWithCodec, layout,
};

use super::RaftWireFormat;
use crate::replica::types::{OpenraftTypeConfig, RaftLogId, RaftVote};
use crate::snapshot::SnapshotManifest;
use crate::transport::frame::{PeerRefusalReason, PeerRequestRefusal};

const VERSION: u8 = 1;

/// A follower's answer to an append. It names no position, because the leader knows those of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendResponse {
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
    /// The entry before its first.
    pub previous: Option<RaftLogId>,
    /// Its last entry, or `previous` if it has none.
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
    /// The vote of the leader that sends it.
    pub vote: RaftVote,
    pub manifest: SnapshotManifest,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunkPush {
    pub transfer: u64,
    /// Its number, counting from 0. Chunks are sent, and so arrive, in order.
    pub number: u64,
    pub bytes: Bytes,
}

/// The last message of a snapshot transfer: publish and install it. The reply is a [`SnapshotResponse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFinishRequest {
    pub transfer: u64,
}

/// Returns the body of a request to the replica `to`.
pub(crate) fn encode_request<M>(to: ReplicaId, message: &M) -> Bytes
where
    RaftWireFormat: CustomFieldCodec<M>,
{
    (VERSION, to, ValueWithCodec(RaftWireFormat, message)).to_bytes()
}

pub(crate) fn decode_request<M>(mut body: Bytes) -> Result<(ReplicaId, M), DecodeError>
where
    RaftWireFormat: CustomFieldCodec<M>,
{
    body.expect_version(VERSION, "a Raft request")?;
    Ok((body.read()?, RaftWireFormat.decode(body)?))
}

/// Rejects a request addressed to a former replica rather than the local one.
pub(crate) fn check_target(to: ReplicaId, here: ReplicaId) -> Result<(), PeerRequestRefusal> {
    if to != here {
        let text = format!("the replica here is {here}, not {to}");
        return Err(PeerRequestRefusal::new(PeerRefusalReason::NoReplica, text));
    }
    Ok(())
}

pub(crate) fn encode_response<M>(message: &M) -> Bytes
where
    RaftWireFormat: CustomFieldCodec<M>,
{
    (VERSION, ValueWithCodec(RaftWireFormat, message)).to_bytes()
}

pub(crate) fn decode_response<M>(mut body: Bytes) -> Result<M, DecodeError>
where
    RaftWireFormat: CustomFieldCodec<M>,
{
    body.expect_version(VERSION, "a Raft response")?;
    RaftWireFormat.decode(body)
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
