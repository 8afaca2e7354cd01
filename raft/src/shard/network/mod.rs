//! Raft's messages over the connections to the other nodes: the asking half for openraft, and the
//! answering half for the node's handler.
//!
//! What openraft is told about failures decides what it does next: [`Unreachable`] makes it pause
//! before the next try, [`Timeout`] and [`NetworkError`] do not. So where there is no connection it
//! hears the first; where an answer is late, the second; where a connection broke with the question
//! on its way, the third, and at the next try most likely the first.
//!
//! # Evidence
//!
//! Who has followed this replica, and until which of its messages: evidence of its own.
//!
//! openraft keeps a clock of that too, but its clock may run ahead. An answer to entries makes it
//! believe that the follower has also taken an empty message that left after them and ends at the
//! same entry (the one that tells how far is committed):
//!
//! ```text
//!   leader     t0: entries ------\    t2: empty ---- lost
//!   follower                      taken -- answer ------> openraft: "it followed me at t2"
//! ```
//!
//! If the answer took long, the follower's support may be over while the leader still counts on it.
//! Holding the answer back until the empty message is answered too would cure that, but wherever the
//! empty message is late or lost, the entries would have to be sent again. So openraft hears of every
//! answer at once, and what reads rest on is counted here: a message counts when that very message
//! is answered.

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
use tokio::time::Instant;

use super::read_index::ReadIndex;
use super::rpc::messages::{
    check_target, decode_answer, decode_request, encode_answer, encode_request,
};
use super::snapshot_data::SnapshotData;
use super::types::{RaftVote, Types};
use crate::codec::{Decode, DecodeError, Encode};
use crate::runtime::watch;
use crate::transport::Transport;
use crate::transport::frame::{Kind, Reason, Refused};
use crate::transport::link::{NoAnswer, NotSent, Waiting};
use crate::types::{GroupId, NodeId, ReplicaId, Vote};

mod snapshot;
mod stream;

#[cfg(test)]
mod tests;

/// The way from one replica to the others of its group.
#[derive(Clone)]
pub struct Network {
    transport: Transport,
    group: GroupId,
    from: ReplicaId,
    condemn: Condemn,
    support: AckTimes,
    /// The last index up to which others were told that the log is committed.
    told_committed: Arc<AtomicU64>,
    /// The first entry that the log still keeps for followers, whoever lacks those before it.
    kept_from: watch::Sender<u64>,
}

/// Told of a node that turned out to have lost entries that it had answered for.
pub type Condemn = Arc<dyn Fn(NodeId) + Send + Sync>;

/// The way from one replica to one other.
#[derive(Clone)]
pub struct Route {
    network: Network,
    to: ReplicaId,
    /// The index after the last entry that the other replica has answered for. openraft makes a new
    /// route for each term in which it leads, and within a term no follower may cut its log.
    answered: Arc<AtomicU64>,
}

impl Network {
    /// Returns the network of the replica `from` of `group`.
    pub fn new(transport: Transport, group: GroupId, from: ReplicaId, condemn: Condemn) -> Self {
        let (support, told_committed) = (AckTimes::default(), Arc::default());
        let kept_from = watch::Sender::default();
        Self { transport, group, from, condemn, support, told_committed, kept_from }
    }

    /// Returns how long `node` supports a leader, if it is this one (`own`) or has said so.
    pub fn lease_of(&self, node: NodeId, own: Duration) -> Option<Duration> {
        if node == self.from.node() {
            return Some(own);
        }
        Some(self.transport.peer(node)?.announced()?.lease)
    }

    /// Returns which of this replica's messages the others have followed.
    pub fn support(&self) -> &AckTimes {
        &self.support
    }

    /// Returns the last index that another replica can have applied on the word of this one, and so
    /// shown to somebody: 0 if there is none.
    pub fn told_committed(&self) -> u64 {
        self.told_committed.load(Ordering::Acquire)
    }

    /// Notes what a request is about to tell.
    fn tell_committed(&self, request: &AppendEntriesRequest<Types>) {
        let index = request.leader_commit.map_or(0, |committed| committed.index);
        self.told_committed.fetch_max(index, Ordering::AcqRel);
    }

    /// Ends the streams that are still busy with entries before `index`: openraft keeps what a
    /// stream may read, and then sends a snapshot to whoever lacks what is gone.
    pub fn keep_from(&self, index: u64) {
        self.kept_from.send_if_modified(|kept_from| {
            let is_later = *kept_from < index;
            *kept_from = index.max(*kept_from);
            is_later
        });
    }

    /// Returns the way to the replica `to`.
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

/// Says that the other node cannot be asked now.
fn unreachable(error: &(impl std::error::Error + 'static)) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::new(error))
}

/// Says what became of a request that was sent.
fn unanswered(error: NoAnswer) -> RPCError<Types> {
    match error {
        NoAnswer::Lost { .. } => RPCError::Network(NetworkError::new(&error)),
        // It would most likely refuse again at once.
        NoAnswer::Refused(refused) => unreachable(&refused),
    }
}

/// Says that an answer means nothing.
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
    /// Follows what the other replica answers for, and finds out if it has lost some of it.
    ///
    /// Its peers hear once a second how far its log reaches, so a log that lost only what it got
    /// since then passes the handshake. Here it shows: it must not vote, and stops.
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
                    "a replica has lost an entry that it had answered for"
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
    async fn ask<M: Encode, A: Decode>(
        &self,
        (kind, action): (Kind, RPCTypes),
        message: &M,
        patience: Duration,
    ) -> Result<A, RPCError<Types>> {
        let sent = self.send(kind, encode_request(self.to, message));
        let waiting = sent.map_err(|error| unreachable(&error))?;
        let answer = tokio::time::timeout(patience, waiting).await;
        let answer = answer.map_err(|_late| self.late(action, patience))?.map_err(unanswered)?;
        decode_answer(answer).map_err(malformed)
    }

    /// Says that an answer is late.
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
        self.network.tell_committed(&rpc);
        let what = (Kind::Append, RPCTypes::AppendEntries);
        self.ask(what, &rpc, stream::patience(&rpc, &option)).await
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
/// The first poll reads the request and hands it over, so requests that are polled in the order of
/// their arrival are taken in it.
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
        | Kind::Claim
        | Kind::Release
        | Kind::Found => {
            let text = format!("{kind:?} is not for a replica alone");
            Err(Refused::new(Reason::UnknownKind, text))
        }
    }
}

/// Answers an append, if `admit` finds room for its entries. A heartbeat needs none. `follows` is called unless the
/// sender leads no more.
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

fn read<M: Decode, SM>(raft: &Raft<Types, SM>, body: Bytes) -> Result<M, Refused>
where
    SM: RaftStateMachine<Types>,
{
    let (to, message) = decode_request(body)?;
    check_target(to, ReplicaId(*raft.node_id()))?;
    Ok(message)
}

fn answered<M: Encode>(answer: Result<M, RaftError<Types>>) -> Result<Bytes, Refused> {
    match answer {
        Ok(message) => Ok(encode_answer(&message)),
        Err(error) => Err(Refused::new(Reason::Halted, error.to_string())),
    }
}

/// A moment, before or after each other one of the same replica even if no time passed in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment {
    number: u64,
    /// When it was.
    pub at: Instant,
}

/// The messages of one replica that others have followed. Cheap to clone; all clones are one.
#[derive(Clone, Debug, Default)]
pub struct AckTimes {
    moments: Arc<AtomicU64>,
    /// Of each replica the newest message it followed: the vote that was sent with it, and a moment
    /// before it left.
    followed: Arc<Mutex<BTreeMap<ReplicaId, (Vote, Moment)>>>,
}

impl AckTimes {
    /// Returns this moment.
    pub fn now(&self) -> Moment {
        let number = self.moments.fetch_add(1, Ordering::SeqCst);
        Moment { number, at: Instant::now() }
    }

    /// Notes that `by` followed a message of this replica that left after `before`.
    fn note(&self, by: ReplicaId, vote: Vote, before: Moment) {
        let mut followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        let newest = followed.entry(by).or_insert((vote, before));
        *newest = (vote, before).max(*newest);
    }

    /// Returns a moment before the newest message left that `by` followed, if it was sent with
    /// `vote`.
    pub fn newest(&self, by: ReplicaId, vote: Vote) -> Option<Moment> {
        let followed = self.followed.lock().unwrap_or_else(PoisonError::into_inner);
        followed.get(&by).filter(|(with, _)| *with == vote).map(|(_, moment)| *moment)
    }
}
