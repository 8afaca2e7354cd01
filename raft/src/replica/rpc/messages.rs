//! Raft's requests and answers as bodies of frames. The bytes are described in [`super`].

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use steadfast_codec::types::ReplicaId;
use steadfast_codec::{
    ByteSink, ByteSource, CustomFieldCodec, DecodeError, Encode, OptionalValueCodec, ValueWithCodec, layout,
};

use super::RaftWireFormat;
use crate::replica::types::{OpenraftTypeConfig, RaftVote};
use crate::snapshot::SnapshotManifest;
use crate::transport::frame::{PeerRefusalReason, PeerRequestRefusal};

const VERSION: u8 = 1;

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
layout!(enum AppendEntriesResponse<OpenraftTypeConfig> as RaftWireFormat, "response to an append" {
    0 => Success,
    1 => PartialSuccess(last: LOG_ID),
    2 => Conflict,
    3 => HigherVote(vote: RaftWireFormat),
});
layout!(struct VoteRequest<OpenraftTypeConfig> as RaftWireFormat { vote: RaftWireFormat, last_log_id: LOG_ID, leadership_transfer });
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
