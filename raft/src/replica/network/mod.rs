//! Raft RPCs over the connections to the other nodes: the client side for openraft, and the server side for the
//! node's handler.
//!
//! The error type decides what openraft does next: [`Unreachable`] makes it back off before retrying, [`Timeout`]
//! and [`NetworkError`] do not. It gets the first when there is no connection, the second when a reply is late, and
//! the third when a connection breaks with the request in flight (and most likely the first on the retry).
//!
//! # Acknowledgement times
//!
//! This module tracks the newest message that each follower has acknowledged.
//!
//! openraft tracks that too, but its clock may run ahead. It takes a reply to entries as also acknowledging a later
//! empty message that ends at the same entry (the one that carries the commit index):
//!
//! ```text
//!   leader     t0: entries ------\    t2: empty ---- lost
//!   follower                      taken -- answer ------> openraft: "it followed me at t2"
//! ```
//!
//! If the reply was slow, the follower's lease may have expired while the leader still relies on it. Delaying the
//! reply until the empty message is acknowledged too would fix that, but the entries would have to be resent
//! whenever the empty message is late or lost. So openraft gets every reply at once, and reads rely on the times
//! kept here: a message counts only when it is itself acknowledged.

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::Stream;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{
    NetworkError, RPCError, RaftError, ReplicationClosed, StreamingError, Timeout, Unreachable,
};
use openraft::impls::EmptyNode;
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::storage::RaftStateMachine;
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, Raft};
use steadfast_codec::types::{GroupId, NodeId, ReplicaId, Vote};
use steadfast_codec::{DecodeError, Format};
use tokio::time::Instant;

use super::read::read_index::ReadIndex;
use super::rpc::messages::{
    check_target, decode_answer, decode_request, encode_answer, encode_request,
};
use super::snapshots::snapshot_data::SnapshotData;
use super::types::{RaftVote, Types};
use crate::replica::rpc::Rpc;
use crate::sys::runtime::watch;
use crate::transport::Transport;
use crate::transport::frame::{Kind, Reason, Refused};
use crate::transport::link::{NoAnswer, NotSent, Waiting};

mod snapshot;
mod stream;

#[cfg(test)]
mod tests;

/// A replica's connections to the rest of its group.
#[derive(Clone)]
pub struct Network {
    transport: Transport,
    group: GroupId,
    from: ReplicaId,
    condemn: Condemn,
    support: AckTimes,
    /// The highest commit index sent to other replicas.
    announced_commit: Arc<AtomicU64>,
    /// The first entry that the log retains for followers, even if one needs earlier ones.
    kept_from: watch::Sender<u64>,
}

/// Called with a node that has lost entries it had acknowledged.
pub type Condemn = Arc<dyn Fn(NodeId) + Send + Sync>;

/// The link from one replica to one other.
#[derive(Clone)]
pub struct Route {
    network: Network,
    to: ReplicaId,
    /// The index after the last entry that the other replica acknowledged. openraft makes a new route for each term
    /// in which it leads, and within a term no follower may truncate its log.
    answered: Arc<AtomicU64>,
}

impl Network {
    /// Returns the network of the replica `from` of `group`.
    pub fn new(transport: Transport, group: GroupId, from: ReplicaId, condemn: Condemn) -> Self {
        let (support, announced_commit) = (AckTimes::default(), Arc::default());
        let kept_from = watch::Sender::default();
        Self { transport, group, from, condemn, support, announced_commit, kept_from }
    }

    /// Returns the lease duration of `node`: `own` for this node, else the one it announced.
    pub fn lease_of(&self, node: NodeId, own: Duration) -> Option<Duration> {
        if node == self.from.node() {
            return Some(own);
        }
        Some(self.transport.peer(node)?.announced()?.lease)
    }

    /// Returns which of this replica's messages the others have acknowledged.
    pub fn support(&self) -> &AckTimes {
        &self.support
    }

    /// Returns the highest commit index sent to other replicas, which they may have applied and exposed to reads: 0
    /// if there is none.
    pub fn announced_commit(&self) -> u64 {
        self.announced_commit.load(Ordering::Acquire)
    }

    /// Records the commit index of an outgoing request.
    fn announce_commit(&self, request: &AppendEntriesRequest<Types>) {
        let index = request.leader_commit.map_or(0, |committed| committed.index);
        self.announced_commit.fetch_max(index, Ordering::AcqRel);
    }

    /// Ends streams that are still sending entries before `index`. openraft retains what a stream may read;
    /// afterwards it sends a snapshot to followers that need purged entries.
    pub fn keep_from(&self, index: u64) {
        self.kept_from.send_if_modified(|kept_from| {
            let is_later = *kept_from < index;
            *kept_from = index.max(*kept_from);
            is_later
        });
    }

    /// Returns the route to the replica `to`.
    pub fn route(&self, to: ReplicaId) -> Route {
        Route { network: self.clone(), to, answered: Arc::default() }
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Route;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Route {
        self.route(ReplicaId(target))
    }
}

/// One answer of a stream.
type Item = Result<StreamAppendResult<Types>, RPCError<Types>>;

/// Returns the error for an unreachable node.
fn unreachable(error: &(impl std::error::Error + 'static)) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(error))
}

/// Maps a sent request's failure to an RPC error.
fn unanswered(error: NoAnswer) -> RPCError<Types> {
    match error {
        NoAnswer::Lost { .. } => RPCError::Network(NetworkError::new(&error)),
        // It would most likely refuse again at once.
        NoAnswer::Refused(refused) => unreachable(&refused),
    }
}

/// Returns the error for a malformed reply.
fn malformed(error: DecodeError) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(error))
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Network({} from {})", self.group, self.from)
    }
}

impl fmt::Debug for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Route({} to {})", self.network.group, self.to)
    }
}

impl Route {
    /// Tracks what the other replica has acknowledged, and detects if it has lost any of it.
    ///
    /// Peers learn its last log index once a second, so a log that lost only newer entries passes the handshake.
    /// That is detected here: the replica must not vote, and stops.
    fn follow(&self, answer: StreamAppendResult<Types>) -> Item {
        match &answer {
            Ok(last) => {
                let next = last.map_or(0, |last| last.index + 1);
                self.answered.fetch_max(next, Ordering::Relaxed);
            }
            Err(StreamAppendError::Conflict(at))
                if at.index < self.answered.load(Ordering::Relaxed) =>
            {
                tracing::error!(
                    replica = %self.to, index = at.index,
                    "a replica has lost an entry that it had acknowledged"
                );
                (self.network.condemn)(self.to.node());
                return Err(malformed(DecodeError::invalid("a log that went back")));
            }
            Err(StreamAppendError::Conflict(_) | StreamAppendError::HigherVote(_)) => {}
        }
        Ok(answer)
    }

    /// Asks the other replica, a leader, for a read index. `None`: it gives none.
    pub async fn read_index(&self) -> Option<ReadIndex> {
        let sent = self.send(Kind::ReadIndex, encode_request(self.to, &())).ok()?;
        decode_answer(sent.await.ok()?).ok()
    }

    /// Queues a request.
    fn send(&self, kind: Kind, body: Bytes) -> Result<Waiting, NotSent> {
        let node = self.to.node();
        let peer = self.network.transport.peer(node).ok_or(NotSent::NotConnected { node })?;
        peer.request(kind, self.network.group, body)
    }

    /// Sends a request and waits for its answer.
    async fn ask<M, A>(
        &self,
        (kind, action): (Kind, RPCTypes),
        message: &M,
        reply_timeout: Duration,
    ) -> Result<A, RPCError<Types>>
    where
        Rpc: Format<M> + Format<A>,
    {
        let sent = self.send(kind, encode_request(self.to, message));
        let waiting = sent.map_err(|error| unreachable(&error))?;
        let answer = tokio::time::timeout(reply_timeout, waiting).await;
        let answer =
            answer.map_err(|_late| self.late(action, reply_timeout))?.map_err(unanswered)?;
        decode_answer(answer).map_err(malformed)
    }

    /// Returns the error for a late reply.
    fn late(&self, action: RPCTypes, timeout: Duration) -> RPCError<Types> {
        let (id, target) = (self.network.from.0, self.to.0);
        RPCError::Timeout(Timeout { action, id, target, timeout })
    }
}

impl RaftNetworkV2<Types> for Route {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        self.network.announce_commit(&rpc);
        let what = (Kind::Append, RPCTypes::AppendEntries);
        self.ask(what, &rpc, stream::reply_timeout(&rpc, &option)).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let answers = stream::Pipeline::new(self, input, option).answers();
        Box::pin(std::future::ready(Ok(answers)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask((Kind::Vote, RPCTypes::Vote), &rpc, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask((Kind::PreVote, RPCTypes::Vote), &rpc, option.soft_ttl()).await
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let what = (Kind::TransferLeader, RPCTypes::TransferLeader);
        self.ask(what, &req, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sending = snapshot::send(self, vote, &snapshot.snapshot);
        tokio::select! {
            biased;
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = sending => sent,
        }
    }
}

/// Answers a request of Raft that needs no more than the replica: vote, pre-vote and transfer leader.
///
/// The first poll decodes and submits the request, so requests polled in arrival order are processed in that order.
pub async fn answer<SM>(raft: &Raft<Types, SM>, kind: Kind, body: Bytes) -> Result<Bytes, Refused>
where
    SM: RaftStateMachine<Types>,
{
    match kind {
        Kind::Vote => answered(raft.vote(read(raft, body)?).await),
        Kind::PreVote => answered(raft.pre_vote(read(raft, body)?).await),
        Kind::TransferLeader => {
            let answer = raft.handle_transfer_leader(read(raft, body)?).await;
            answered(answer.map_err(RaftError::Fatal))
        }
        Kind::Append
        | Kind::SnapshotBegin
        | Kind::SnapshotChunk
        | Kind::SnapshotFinish
        | Kind::SnapshotManifest
        | Kind::SnapshotPull
        | Kind::Forward
        | Kind::Confirm
        | Kind::ReadIndex
        | Kind::Transfer
        | Kind::Exchange
        | Kind::Sightings
        | Kind::Need
        | Kind::Publish
        | Kind::Listeners
        | Kind::Room
        | Kind::History
        | Kind::NotifyFlags
        | Kind::Cursor
        | Kind::View
        | Kind::Claim
        | Kind::Release
        | Kind::Found => {
            let text = format!("{kind:?} is not for a replica alone");
            Err(Refused::new(Reason::UnknownKind, text))
        }
    }
}

/// Answers an append, if `admit` finds room for its entries. A heartbeat needs none. `follows` is called unless the
/// sender is no longer the leader.
pub async fn append<SM, R>(
    raft: &Raft<Types, SM>,
    body: Bytes,
    admit: impl FnOnce(u64) -> Result<R, Refused>,
    follows: impl FnOnce(),
) -> Result<Bytes, Refused>
where
    SM: RaftStateMachine<Types>,
{
    let bytes = body.len() as u64;
    let request: AppendEntriesRequest<Types> = read(raft, body)?;
    let _room = if request.entries.is_empty() { None } else { Some(admit(bytes)?) };
    let answer = raft.append_entries(request).await;
    if answer.as_ref().is_ok_and(|it| !matches!(it, AppendEntriesResponse::HigherVote(_))) {
        follows();
    }
    answered(answer)
}

fn read<M, SM>(raft: &Raft<Types, SM>, body: Bytes) -> Result<M, Refused>
where
    Rpc: Format<M>,
    SM: RaftStateMachine<Types>,
{
    let (to, message) = decode_request(body)?;
    check_target(to, ReplicaId(*raft.node_id()))?;
    Ok(message)
}

fn answered<M>(answer: Result<M, RaftError<Types>>) -> Result<Bytes, Refused>
where
    Rpc: Format<M>,
{
    match answer {
        Ok(message) => Ok(encode_answer(&message)),
        Err(error) => Err(Refused::new(Reason::Halted, error.to_string())),
    }
}

/// An instant that is strictly ordered among those of the same replica, even if no time passed between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    number: u64,
    /// When it was.
    pub at: Instant,
}

/// Which of a replica's messages the others acknowledged. Cheap to clone; clones share state.
#[derive(Clone, Debug, Default)]
pub struct AckTimes {
    moments: Arc<AtomicU64>,
    /// Per replica, the newest message it acknowledged: the vote sent with it, and a moment before it was sent.
    followed: Arc<Mutex<BTreeMap<ReplicaId, (Vote, Moment)>>>,
}

impl AckTimes {
    /// Returns this moment.
    pub fn now(&self) -> Moment {
        let number = self.moments.fetch_add(1, Ordering::SeqCst);
        Moment { number, at: Instant::now() }
    }

    /// Records that `by` acknowledged a message sent after `before`.
    fn note(&self, by: ReplicaId, vote: Vote, before: Moment) {
        let mut followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = followed.entry(by).or_insert((vote, before));
        *newest = (vote, before).max(*newest);
    }

    /// Returns a moment before the newest message acknowledged by `by` was sent, if it carried `vote`.
    pub fn newest(&self, by: ReplicaId, vote: Vote) -> Option<Moment> {
        let followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        followed.get(&by).filter(|(with, _)| *with == vote).map(|(_, moment)| *moment)
    }
}
