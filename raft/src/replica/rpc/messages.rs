//! Raft's requests and answers as bodies of frames. The bytes are described in [`super`].

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use steadfast_codec::types::ReplicaId;
use steadfast_codec::{DecodeError, Encode, Format, Formatted, Optional, Sink, Source, layout};

use super::Rpc;
use crate::replica::types::{RaftVote, Types};
use crate::snapshot::Manifest;
use crate::transport::frame::{Reason, Refused};

const VERSION: u8 = 1;

/// The first message of a snapshot's transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotBegin {
    /// Identifies the transfer within its sender and group.
    pub transfer: u64,
    /// The vote of the leader that sends it.
    pub vote: RaftVote,
    /// Describes the snapshot.
    pub manifest: Manifest,
}

/// One chunk of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// Which transfer it belongs to.
    pub transfer: u64,
    /// Its number, counting from 0. Chunks are sent, and so arrive, in order.
    pub number: u64,
    /// The chunk.
    pub bytes: Bytes,
}

/// The last message of a snapshot's transfer: publish and install it. The answer is a
/// [`SnapshotResponse`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotFinish {
    /// Which transfer is complete.
    pub transfer: u64,
}

/// Returns the body of a request to the replica `to`.
pub fn encode_request<M>(to: ReplicaId, message: &M) -> Bytes
where
    Rpc: Format<M>,
{
    (VERSION, to, Formatted(Rpc, message)).to_bytes()
}

/// Reads what [`encode_request`] returned.
pub fn decode_request<M>(mut body: Bytes) -> Result<(ReplicaId, M), DecodeError>
where
    Rpc: Format<M>,
{
    body.version(VERSION, "a Raft request")?;
    Ok((body.read()?, Rpc.decode(body)?))
}

/// Rejects a request addressed to a former replica rather than the local one.
pub fn check_target(to: ReplicaId, here: ReplicaId) -> Result<(), Refused> {
    if to != here {
        let text = format!("the replica here is {here}, not {to}");
        return Err(Refused::new(Reason::NoReplica, text));
    }
    Ok(())
}

/// Returns the body of an answer.
pub fn encode_answer<M>(message: &M) -> Bytes
where
    Rpc: Format<M>,
{
    (VERSION, Formatted(Rpc, message)).to_bytes()
}

/// Reads what [`encode_answer`] returned.
pub fn decode_answer<M>(mut body: Bytes) -> Result<M, DecodeError>
where
    Rpc: Format<M>,
{
    body.version(VERSION, "a Raft response")?;
    Rpc.decode(body)
}

const LOG_ID: Optional<Rpc> = Optional(Rpc);

layout!(struct AppendEntriesRequest<Types> as Rpc {
    vote: Rpc, prev_log_id: LOG_ID, leader_commit: LOG_ID, entries: Rpc
});
layout!(enum AppendEntriesResponse<Types> as Rpc, "response to an append" {
    0 => Success,
    1 => PartialSuccess(last: LOG_ID),
    2 => Conflict,
    3 => HigherVote(vote: Rpc),
});
layout!(struct VoteRequest<Types> as Rpc { vote: Rpc, last_log_id: LOG_ID, leadership_transfer });
layout!(struct VoteResponse<Types> as Rpc { vote: Rpc, vote_granted, last_log_id: LOG_ID });

layout!(struct Manifest as Rpc { group, position, chunks, bytes, hash, membership });
layout!(struct SnapshotBegin as Rpc { transfer, vote: Rpc, manifest: Rpc });
layout!(struct SnapshotChunk as Rpc { transfer, number, bytes });
layout!(struct SnapshotFinish as Rpc { transfer });
layout!(struct SnapshotResponse<Types> as Rpc { vote: Rpc });

impl Format<()> for Rpc {
    fn put(&self, (): &(), _out: &mut impl Sink) {}

    fn get(&self, _input: &mut impl Source) -> Result<(), DecodeError> {
        Ok(())
    }
}

impl Format<TransferLeaderRequest<Types>> for Rpc {
    fn put(&self, request: &TransferLeaderRequest<Types>, out: &mut impl Sink) {
        self.put(request.from_leader(), out);
        request.to_node_id().put(out);
        LOG_ID.put(&request.last_log_id().copied(), out);
    }

    fn get(&self, input: &mut impl Source) -> Result<TransferLeaderRequest<Types>, DecodeError> {
        Ok(TransferLeaderRequest::new(self.get(input)?, input.read()?, LOG_ID.get(input)?))
    }
}

impl Format<TransferLeaderResponse<Types>> for Rpc {
    fn put(&self, response: &TransferLeaderResponse<Types>, out: &mut impl Sink) {
        match response {
            Ok(()) => 0_u8.put(out),
            Err(error) => self.put(error, out),
        }
    }

    fn get(&self, input: &mut impl Source) -> Result<TransferLeaderResponse<Types>, DecodeError> {
        if input.rest().starts_with(&[0]) {
            input.skip(1).map(Ok)
        } else {
            self.get(input).map(Err)
        }
    }
}

layout!(enum TransferLeaderError<Types> as Rpc, "response to a transfer" {
    1 => VoteChanged { expected: Rpc, actual: Rpc },
    2 => LogNotFlushed { expected: LOG_ID, actual: LOG_ID },
});
