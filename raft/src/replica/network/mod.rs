//! Raft RPCs over the connections to the other nodes: the client side, for openraft. [`serve`] has the other.
//!
//! The error type decides what openraft does next: [`Unreachable`] makes it back off before retrying, [`Timeout`]
//! and [`NetworkError`] do not. It gets the first when there is no connection, the second when a reply is late, and
//! the third when a connection breaks with the request in flight (and most likely the first on the retry).
//!
//! # Acknowledgement times
//!
//! This module tracks the newest message that each follower has acknowledged, and when it was sent.
//!
//! openraft tracks that too, but infers the message from the position in a reply, and here not every request gets a
//! reply: see [`stream`]. Reads rely on the times kept here, where a message counts only when it is itself acknowledged.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use openraft::OptionalSend;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::impls::EmptyNode;
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, NodeId, ReplicaId, Vote};
use steadfast_codec::{Decode, DecodeError, Encode, limits};
use steadfast_io::transport::PeerTransport;
use steadfast_io::transport::call::PeerCallError;
use steadfast_io::transport::link::{PeerResponseError, RequestNotSent};
use steadfast_io::transport::peer::PeerHandle;
use steadfast_sys::mutant::Mutant;
use steadfast_sys::runtime::watch;
use tokio::time::{Instant, sleep};

use self::deferral::ReplicationDeferral;
use self::heartbeat::InflightHeartbeats;
use super::election::gate::ElectionGate;
use super::rpc::messages::{APPEND, AppendRange, PRE_VOTE, RaftCall, RaftRequest, RaftResponse, TRANSFER_LEADER, VOTE};
use super::snapshots::snapshot_data::SnapshotData;
use super::types::{self, OpenraftTypeConfig, RaftVote};
use crate::replica::write::pacer::ProposalPacer;

mod deferral;
mod heartbeat;
pub mod serve;
mod snapshot;
mod stream;

#[cfg(test)]
mod tests;

#[derive(Clone)]
pub(crate) struct ReplicaNetwork {
    transport: PeerTransport,
    group: GroupId,
    from: ReplicaId,
    on_data_loss: FollowerLostLogCallback,
    pub(super) gate: ElectionGate,
    acks: FollowerAckTimes,
    deferral: ReplicationDeferral,
    /// The highest commit index sent to other replicas.
    highest_commit_index_sent: Arc<AtomicU64>,
    /// The first entry that the log retains for followers, even if one needs earlier ones.
    retained_from: watch::LatestValueSender<u64>,
    /// The followers that were sent a snapshot and may not have caught up since, each with that snapshot's last index.
    pub(super) snapshot_receivers: Arc<Mutex<BTreeMap<ReplicaId, u64>>>,
    /// A node, and the index whose commit it waits to learn of.
    awaited_commit: watch::LatestValueSender<(Option<NodeId>, u64)>,
}

/// Called with a node that has lost entries it had acknowledged.
pub(crate) type FollowerLostLogCallback = Arc<dyn Fn(NodeId) + Send + Sync>;

pub struct ReplicaLink {
    network: ReplicaNetwork,
    to: ReplicaId,
    /// The index after the last entry that the other replica acknowledged. openraft makes a new link for each term in
    /// which this replica leads, and within a term no follower may truncate its log.
    acked_end: AtomicU64,
    /// Set if openraft uses this link for heartbeats.
    heartbeats: Option<InflightHeartbeats>,
}

/// What is needed of an append or a heartbeat to take in its reply.
struct SentAppend {
    vote: Vote,
    /// A moment before the request was sent.
    created_at: SequenceNumberedInstant,
    range: AppendRange,
}

/// Why a replica has not sent a pre-vote.
#[derive(Debug, thiserror::Error)]
#[error("the last election may still be won")]
pub(super) struct ElectionUnderWay;

impl ReplicaNetwork {
    pub(crate) fn new(
        transport: PeerTransport,
        group: GroupId,
        from: ReplicaId,
        on_data_loss: FollowerLostLogCallback,
        gate: ElectionGate,
    ) -> Self {
        let acks = FollowerAckTimes::default();
        let highest_commit_index_sent = Arc::default();
        let (deferral, retained_from, snapshot_receivers, awaited_commit) = Default::default();
        Self {
            transport,
            group,
            from,
            on_data_loss,
            gate,
            acks,
            deferral,
            highest_commit_index_sent,
            retained_from,
            snapshot_receivers,
            awaited_commit,
        }
    }

    /// Tells a node of a commit without [waiting for an entry to carry it](stream).
    pub(crate) fn announce_commit_to(&self, node: NodeId, index: u64) {
        if node != self.from.node() {
            self.awaited_commit.send_replace((Some(node), index));
        }
    }

    /// Has all followers told at once that the entry at `index` is committed.
    pub(crate) fn announce_commit_to_all(&self, index: u64) {
        self.awaited_commit.send_replace((None, index));
    }

    /// Takes note of the voters, which decide whose entries can be [deferred](deferral).
    pub(crate) fn set_voters(&self, voter_sets: Vec<Vec<NodeId>>, pacer: &ProposalPacer) {
        self.deferral.set_voters(self.from.node(), voter_sets, pacer);
    }

    /// Returns the lease duration of `node`: `own` for this node, else the one it announced.
    pub(crate) fn lease_duration_of(&self, node: NodeId, own: Duration) -> Option<Duration> {
        if node == self.from.node() {
            return Some(own);
        }
        Some(self.transport.peer(node)?.announcement()?.lease)
    }

    pub(crate) fn ack_times(&self) -> &FollowerAckTimes {
        &self.acks
    }

    /// Returns the highest commit index sent to other replicas, which they may have applied and exposed to reads: 0
    /// if there is none.
    pub(crate) fn highest_commit_index_sent(&self) -> u64 {
        self.highest_commit_index_sent.load(Ordering::Acquire)
    }

    fn record_announced_commit(&self, request: &AppendEntriesRequest<OpenraftTypeConfig>) {
        let index = request.leader_commit.map_or(0, |committed| committed.index);
        self.highest_commit_index_sent.fetch_max(index, Ordering::AcqRel);
    }

    /// Ends streams that are still sending entries before `index`. openraft retains what a stream may read;
    /// afterwards it sends a snapshot to followers that need purged entries.
    pub(crate) fn set_retention_start(&self, index: u64) {
        self.retained_from.send_if_modified(|kept_from| {
            let is_later = *kept_from < index;
            *kept_from = index.max(*kept_from);
            is_later
        });
    }

    pub(super) fn is_connected_to(&self, node: NodeId) -> bool {
        self.transport.peer(node).is_some_and(|peer| peer.is_connected())
    }

    pub(crate) fn link_to(&self, to: ReplicaId) -> ReplicaLink {
        ReplicaLink { network: self.clone(), to, acked_end: AtomicU64::default(), heartbeats: None }
    }
}

impl RaftNetworkFactory<OpenraftTypeConfig> for ReplicaNetwork {
    type Network = ReplicaLink;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> ReplicaLink {
        self.link_to(ReplicaId(target))
    }

    async fn new_heartbeat_client(&mut self, target: u64, _node: &EmptyNode) -> ReplicaLink {
        ReplicaLink { heartbeats: Some(InflightHeartbeats::new()), ..self.link_to(ReplicaId(target)) }
    }
}

type AppendEntriesStreamResult = Result<AppendResult<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>>;

fn unreachable_error(error: &(impl std::error::Error + 'static)) -> RPCError<OpenraftTypeConfig> {
    RPCError::Unreachable(Unreachable::new(error))
}

fn no_response_error(error: PeerResponseError) -> RPCError<OpenraftTypeConfig> {
    match error {
        PeerResponseError::Lost { .. } => RPCError::Network(NetworkError::new(&error)),
        // It would most likely refuse again at once.
        PeerResponseError::Refused(refused) => unreachable_error(&refused),
    }
}

fn malformed_reply_error(error: DecodeError) -> RPCError<OpenraftTypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

impl fmt::Debug for ReplicaNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Network({} from {})", self.group, self.from)
    }
}

impl fmt::Debug for ReplicaLink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Route({} to {})", self.network.group, self.to)
    }
}

impl ReplicaLink {
    /// Returns the reply timeout for `request`. openraft's own is one heartbeat interval, too short for a slow disk to
    /// store a full request.
    fn reply_timeout(&self, request: &AppendEntriesRequest<OpenraftTypeConfig>, option: &RPCOption) -> Duration {
        match request.entries.is_empty() {
            true => self.network.gate.condition().allow_for_commit(option.hard_ttl()),
            false => option.hard_ttl().max(limits::APPEND_RESPONSE_TIMEOUT),
        }
    }

    fn encode_append(&self, request: AppendEntriesRequest<OpenraftTypeConfig>) -> (SentAppend, Bytes) {
        self.network.record_announced_commit(&request);
        let (vote, range) = (types::from_raft_vote(&request.vote), AppendRange::of(&request));
        let sent = SentAppend { vote, created_at: self.network.acks.now(), range };
        (sent, APPEND.encode_request(&RaftRequest { to: self.to, message: request }))
    }

    /// Decodes the reply to `sent`, and records it if it is an acknowledgement.
    fn take_append_response(&self, sent: &SentAppend, body: Bytes) -> AppendEntriesStreamResult {
        let result = APPEND.decode_response(body).and_then(|response| sent.range.result_of(response.0));
        let result = self.track_ack_and_detect_log_loss(result.map_err(malformed_reply_error)?)?;
        if result.is_ok() {
            self.network.acks.record_ack(self.to, sent.vote, sent.created_at);
        }
        Ok(result)
    }

    /// Tracks what the other replica has acknowledged, and detects if it has lost any of it.
    ///
    /// Peers learn a node's last log index once a second, so a log that lost only newer entries passes the handshake.
    /// This function detects such a loss: the replica must not vote, and stops.
    fn track_ack_and_detect_log_loss(&self, response: AppendResult<OpenraftTypeConfig>) -> AppendEntriesStreamResult {
        match &response {
            Ok(last) => {
                let next = last.map_or(0, |last| last.index + 1);
                self.acked_end.fetch_max(next, Ordering::Relaxed);
            }
            Err(AppendError::Conflict { log_id: at, .. }) if at.index < self.acked_end.load(Ordering::Relaxed) => {
                tracing::error!(
                    replica = %self.to, index = at.index,
                    "a replica has lost an entry that it had acknowledged"
                );
                (self.network.on_data_loss)(self.to.node());
                return Err(malformed_reply_error(DecodeError::invalid("a log that went back")));
            }
            Err(AppendError::Conflict { .. } | AppendError::HigherVote(_)) => {}
        }
        Ok(response)
    }

    fn peer(&self) -> Result<PeerHandle, RequestNotSent> {
        let node = self.to.node();
        self.network.transport.peer(node).ok_or(RequestNotSent::NotConnected { node })
    }

    /// Sends a message to the other replica, and returns its answer.
    pub(crate) async fn call<Message, Answer>(
        &self,
        call: RaftCall<Message, Answer>,
        message: Message,
    ) -> Result<Answer, PeerCallError>
    where
        RaftRequest<Message>: Encode + Decode,
        RaftResponse<Answer>: Encode + Decode,
    {
        let response = self.peer()?.call(call, self.network.group, &RaftRequest { to: self.to, message });
        Ok(response.await?.0)
    }

    fn rpc_error(&self, action: RPCTypes, error: PeerCallError) -> RPCError<OpenraftTypeConfig> {
        match error {
            PeerCallError::Unanswered(error) => no_response_error(error),
            PeerCallError::TimedOut { timeout, .. } => self.timeout_error(action, timeout),
            PeerCallError::NotSent(_) | PeerCallError::OldRelease { .. } | PeerCallError::Malformed { .. } => {
                unreachable_error(&error)
            }
        }
    }

    fn timeout_error(&self, action: RPCTypes, timeout: Duration) -> RPCError<OpenraftTypeConfig> {
        let (id, target) = (self.network.from.0, self.to.0);
        RPCError::Timeout(Timeout { action, id, target, timeout })
    }
}

impl RaftNetworkV2<OpenraftTypeConfig> for ReplicaLink {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<OpenraftTypeConfig>,
        option: RPCOption,
    ) -> AppendEntriesStreamResult {
        self.network.record_announced_commit(&rpc);
        let range = AppendRange::of(&rpc);
        let call = APPEND.timeout(self.reply_timeout(&rpc, &option));
        let response = self.call(call, rpc).await.map_err(|error| self.rpc_error(RPCTypes::AppendEntries, error))?;
        range.result_of(response).map_err(malformed_reply_error)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<
            BoxStream<'s, Result<AppendResult<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>>>,
            RPCError<OpenraftTypeConfig>,
        >,
    >
    where
        S: Stream<Item = AppendEntriesRequest<OpenraftTypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let responses = if self.heartbeats.is_some() {
            Box::pin(futures_util::stream::once(self.send_heartbeat(input, option)))
        } else {
            stream::AppendPipeline::new(self, input, option).into_response_stream()
        };
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<OpenraftTypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>> {
        // A vote counts for as long as its election runs, and its voter's disk may have become slow just now.
        let timeout = option.soft_ttl().max(limits::APPEND_RESPONSE_TIMEOUT);
        let timeout = if Mutant::FixedVoteTimeout.is_enabled() { option.soft_ttl() } else { timeout };
        self.call(VOTE.timeout(timeout), rpc).await.map_err(|error| self.rpc_error(RPCTypes::Vote, error))
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<OpenraftTypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>> {
        let gate = &self.network.gate;
        if let Some(head_start) = gate.head_start_of_others() {
            sleep(head_start).await;
        }
        if gate.is_election_under_way() {
            return Err(unreachable_error(&ElectionUnderWay));
        }
        let timeout = gate.condition().allow_for_round_trips(option.soft_ttl());
        self.call(PRE_VOTE.timeout(timeout), rpc).await.map_err(|error| self.rpc_error(RPCTypes::Vote, error))
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<OpenraftTypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<OpenraftTypeConfig>, RPCError<OpenraftTypeConfig>> {
        self.network.gate.note_transfer();
        let timeout = self.network.gate.condition().allow_for_commit(option.soft_ttl());
        let response = self.call(TRANSFER_LEADER.timeout(timeout), req).await;
        response.map_err(|error| self.rpc_error(RPCTypes::TransferLeader, error))
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<OpenraftTypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<OpenraftTypeConfig>, StreamingError<OpenraftTypeConfig>> {
        let sending = snapshot::send_snapshot(self, vote, &snapshot.snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent,
        }
    }
}

/// An instant that is strictly ordered among those of the same replica, even if no time passed between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SequenceNumberedInstant {
    number: u64,
    pub at: Instant,
}

/// Which of a replica's messages the others acknowledged. Cheap to clone; clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct FollowerAckTimes {
    moments: Arc<AtomicU64>,
    newest_acks: Arc<Mutex<BTreeMap<ReplicaId, FollowerAck>>>,
}

/// The newest message that a replica has acknowledged.
#[derive(Clone, Copy, Debug)]
struct FollowerAck {
    /// The vote that the message carried.
    vote: Vote,
    /// A moment before the message was sent.
    sent: SequenceNumberedInstant,
    /// A moving average of the time until an acknowledgement.
    latency: Duration,
}

impl FollowerAckTimes {
    pub(crate) fn now(&self) -> SequenceNumberedInstant {
        let number = self.moments.fetch_add(1, Ordering::SeqCst);
        SequenceNumberedInstant { number, at: Instant::now() }
    }

    /// Records that `by` acknowledged a message sent after `before`.
    fn record_ack(&self, by: ReplicaId, vote: Vote, before: SequenceNumberedInstant) {
        let (latency, mut acks) = (before.at.elapsed(), self.newest_acks.lock());
        let ack = acks.entry(by).or_insert(FollowerAck { vote, sent: before, latency });
        (ack.vote, ack.sent) = (vote, before).max((ack.vote, ack.sent));
        ack.latency = (7 * ack.latency + latency) / 8;
    }

    /// Returns a moment before the newest message acknowledged by `by` was sent, if it carried `vote`.
    pub(crate) fn newest_ack(&self, by: ReplicaId, vote: Vote) -> Option<SequenceNumberedInstant> {
        self.newest_acks.lock().get(&by).filter(|ack| ack.vote == vote).map(|ack| ack.sent)
    }

    fn of_node(&self, node: NodeId, vote: Vote) -> Option<FollowerAck> {
        let acks = self.newest_acks.lock();
        acks.iter()
            .filter(|(by, ack)| by.node() == node && ack.vote == vote)
            .map(|(_, ack)| *ack)
            .max_by_key(|it| it.sent)
    }
}
