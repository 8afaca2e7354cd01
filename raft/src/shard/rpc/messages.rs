//! Raft's requests and answers as bodies of frames. The bytes are described in [`super`].

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};

use crate::codec::{Decode, DecodeError, Encode, LIST32, Sink, Source, layout};
use crate::shard::types::{RaftVote, Types};
use crate::snapshot::Manifest;
use crate::transport::frame::{Reason, Refused};
use crate::types::ReplicaId;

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
pub fn encode_request<M: Encode>(to: ReplicaId, message: &M) -> Bytes {
    (VERSION, to, message).to_bytes()
}

/// Reads what [`encode_request`] returned.
pub fn decode_request<M: Decode>(body: Bytes) -> Result<(ReplicaId, M), DecodeError> {
    Decode::from_versioned(body, VERSION, "a Raft request")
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
pub fn encode_answer<M: Encode>(message: &M) -> Bytes {
    (VERSION, message).to_bytes()
}

/// Reads what [`encode_answer`] returned.
pub fn decode_answer<M: Decode>(body: Bytes) -> Result<M, DecodeError> {
    M::from_versioned(body, VERSION, "a Raft response")
}

layout!(struct AppendEntriesRequest<Types> { vote, prev_log_id, leader_commit, entries: LIST32 });
layout!(enum AppendEntriesResponse<Types>, "response to an append" {
    0 => Success,
    1 => PartialSuccess(last),
    2 => Conflict,
    3 => HigherVote(vote),
});
layout!(struct VoteRequest<Types> { vote, last_log_id, leadership_transfer });
layout!(struct VoteResponse<Types> { vote, vote_granted, last_log_id });

layout!(struct Manifest { group, position, chunks, bytes, hash, membership });
layout!(struct SnapshotBegin { transfer, vote, manifest });
layout!(struct SnapshotChunk { transfer, number, bytes });
layout!(struct SnapshotFinish { transfer });
layout!(struct SnapshotResponse<Types> { vote });

impl Encode for TransferLeaderRequest<Types> {
    fn put(&self, out: &mut impl Sink) {
        (self.from_leader(), self.to_node_id(), self.last_log_id()).put(out);
    }
}

impl Decode for TransferLeaderRequest<Types> {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        Ok(Self::new(input.read()?, input.read()?, input.read()?))
    }
}

impl Encode for TransferLeaderResponse<Types> {
    fn put(&self, out: &mut impl Sink) {
        match self {
            Ok(()) => 0_u8.put(out),
            Err(error) => error.put(out),
        }
    }
}

impl Decode for TransferLeaderResponse<Types> {
    fn get(input: &mut impl Source) -> Result<Self, DecodeError> {
        if input.rest().starts_with(&[0]) { input.skip(1).map(Ok) } else { input.read().map(Err) }
    }
}

layout!(enum TransferLeaderError<Types>, "response to a transfer" {
    1 => VoteChanged { expected, actual },
    2 => LogNotFlushed { expected, actual },
});
