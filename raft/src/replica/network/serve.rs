//! The server side of Raft's calls. The first poll submits a message to openraft, so messages that are polled in the
//! order of their arrival are processed in that order.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::errors::RaftError;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse};
use steadfast_codec::{Decode, Encode};
use steadfast_io::transport::frame::{PeerRefusalReason, PeerRequestRefusal};

use super::ElectionUnderWay;
use crate::replica::Shard;
use crate::replica::rpc::messages::{AppendResponse, RaftCall, RaftRequest, RaftResponse, check_target};
use crate::replica::types::{self, OpenraftTypeConfig};

/// Serves a Raft call with the local replica of the frame's group, if the message is addressed to that replica.
pub fn serve_raft<Message: Send + 'static, Answer: 'static, F>(
    call: RaftCall<Message, Answer>,
    replica: Result<Shard, PeerRequestRefusal>,
    body: Bytes,
    handle: impl FnOnce(Shard, Message) -> F + Send + 'static,
) -> BoxFuture<'static, Result<Bytes, PeerRequestRefusal>>
where
    RaftRequest<Message>: Encode + Decode,
    RaftResponse<Answer>: Encode + Decode,
    F: Future<Output = Result<Answer, PeerRequestRefusal>> + Send,
{
    call.serve(body, move |request: RaftRequest<Message>| async move {
        let replica = replica?;
        check_target(request.to, replica.replica_id())?;
        handle(replica, request.message).await.map(RaftResponse)
    })
}

impl Shard {
    /// Appends a leader's entries, if `reserve` finds space for them. A heartbeat needs none.
    pub async fn handle_append<Reservation>(
        self,
        request: AppendEntriesRequest<OpenraftTypeConfig>,
        reserve: impl FnOnce() -> Result<Reservation, PeerRequestRefusal>,
    ) -> Result<AppendResponse, PeerRequestRefusal> {
        // The requests would pile up in memory for as long as the stall lasts.
        if self.is_blocked() {
            return Err(PeerRequestRefusal::new(PeerRefusalReason::NotNow, "the replica waits for its disk"));
        }
        if self.inner.network.gate.must_refuse(types::from_raft_vote(&request.vote).term.leader.node()) {
            return Err(PeerRequestRefusal::new(PeerRefusalReason::NotNow, "a majority hears this leader too late"));
        }
        let _room = if request.entries.is_empty() { None } else { Some(reserve()?) };
        self.raft().append_entries(request).await.map(AppendResponse::from).map_err(|error| halted_refusal(&error))
    }

    pub fn handle_vote(
        self,
        request: VoteRequest<OpenraftTypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<OpenraftTypeConfig>, PeerRequestRefusal>> {
        Box::pin(async move {
            self.check_restart_guard()?;
            self.raft().vote(request).await.map_err(|error| halted_refusal(&error))
        })
    }

    pub fn handle_pre_vote(
        self,
        request: VoteRequest<OpenraftTypeConfig>,
    ) -> BoxFuture<'static, Result<VoteResponse<OpenraftTypeConfig>, PeerRequestRefusal>> {
        Box::pin(async move {
            self.check_restart_guard()?;
            if self.inner.network.gate.is_election_under_way() {
                return Err(PeerRequestRefusal::new(PeerRefusalReason::NotNow, ElectionUnderWay.to_string()));
            }
            self.raft().pre_vote(request).await.map_err(|error| halted_refusal(&error))
        })
    }

    /// Campaigns at the leader's request. `note_transfer` runs first, unless the replica stays out of elections.
    pub async fn handle_transfer_leader(
        self,
        request: TransferLeaderRequest<OpenraftTypeConfig>,
        note_transfer: impl FnOnce(),
    ) -> Result<TransferLeaderResponse<OpenraftTypeConfig>, PeerRequestRefusal> {
        self.check_restart_guard()?;
        note_transfer();
        self.inner.network.gate.note_transfer();
        self.raft().handle_transfer_leader(request).await.map_err(|fatal| halted_refusal(&RaftError::Fatal(fatal)))
    }
}

fn halted_refusal(error: &RaftError<OpenraftTypeConfig>) -> PeerRequestRefusal {
    PeerRequestRefusal::new(PeerRefusalReason::Halted, error.to_string())
}
