//! Routes a request: key to slot to shard to leader.
//!
//! ```text
//!              +--> Here       propose or read            --> answer
//!   request ---+--> Elsewhere  one frame to the leader    --> its answer, or its refusal
//!      ^       +--> Nowhere    wait for a leader, or a newer table
//!      |                |
//!      +---- retry -----+   only what was certainly not applied, until the deadline
//! ```
//!
//! The local replica says who leads. Without one, the shard's nodes are tried in turn.
//!
//! A leader whose disk is full refuses a write before it is proposed, and hands over. The write waits
//! for the next leader, as long as a majority has room.
//!
//! A forwarded request is never forwarded again. One whose [`Route`] forbids forwarding waits for a
//! leader and is told where it is, or reads from a follower ([`crate::replica::read::read_index`]).

use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_state::entry::meta::Phase;
use tokio::time::Instant;

use super::Router;
use super::forward;
use super::request::{Attempt, AttemptError, Destination, ShardRequest};
use crate::node::api::{Redirect, Refusal, RequestError, Route, UnknownOutcome};
use crate::node::context::RoutingTable;
use crate::node::elapsed_ms;
use crate::replica::Shard;
use crate::transport::frame::Kind;
use crate::transport::link::NoAnswer;
use crate::transport::peer::Peer;

/// The first pause between retries. It doubles, and resets when leadership changes, because a new
/// leader refuses only until a quorum has heard from it.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(50);
/// Extra wait for a forwarded request: the leader's verdict at the deadline beats a timeout.
const FORWARD_GRACE: Duration = Duration::from_millis(200);
/// How long a write waits for a leader with a full disk to hand over: there may be no successor.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(2);

/// The leaders that have refused a write because their disks are full.
#[derive(Default)]
struct FullDisks {
    nodes: Vec<NodeId>,
    since: Option<Instant>,
}

/// Where a request goes, as of one attempt.
pub(crate) struct RouteTarget {
    table: Arc<RoutingTable>,
    /// The shard; `None` while the map is not known.
    pub(crate) shard: Option<ShardId>,
    /// Its replica here, if there is one.
    pub(crate) here: Option<Shard>,
}

impl Router {
    /// Serves a client's request, here or wherever its shard is led.
    pub(crate) async fn serve<R: ShardRequest>(
        &self,
        request: &R,
        route: Route,
        deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        let started = Instant::now();
        let (mut told, mut tries, mut pause) = (None, 0, RETRY_MIN);
        let mut full = FullDisks::default();
        loop {
            let target = self.target(request.destination());
            let attempt = match (&target.here, route) {
                (Some(shard), _) if request.takes_any_replica() => {
                    request.serve(self, shard, deadline).await
                }
                (_, Route::Redirect | Route::Local) => {
                    self.here_alone(&target, request, route, deadline).await
                }
                (Some(shard), Route::Proxy) => self.at_leader(shard, request, deadline).await,
                (None, Route::Proxy) => {
                    self.refuse_at_once(&target).map_err(RequestError::NotApplied)?;
                    let node = self.node_to_ask(&target, told, tries);
                    self.at(&target, node, request, deadline).await
                }
            };
            let leader = match attempt {
                Ok(answer) => return Ok(answer),
                Err(AttemptError::Failed(RequestError::Unknown(_))) if request.only_reads() => None,
                Err(AttemptError::Failed(RequestError::NotApplied(Refusal::DiskFull { node })))
                    if Instant::now() + RETRY_MAX < deadline
                        && self.expects_handover(&target, node, &mut full) =>
                {
                    None
                }
                Err(AttemptError::Failed(error)) => return Err(self.noted(error)),
                Err(AttemptError::Retry(leader)) => leader,
            };
            let now = Instant::now();
            if deadline <= now {
                return Err(RequestError::NotApplied(self.gave_up(&target, started)));
            }
            tries += 1;
            // What somebody says is followed at once, but not twice in a row.
            let is_news = target.here.is_none() && leader.is_some() && told.is_none();
            told = leader;
            if !is_news {
                let until = deadline.min(now + pause);
                let changed = tokio::time::timeout_at(until, Box::pin(self.changed(&target))).await;
                pause = if changed.is_ok() { RETRY_MIN } else { RETRY_MAX.min(2 * pause) };
            }
        }
    }

    /// Records that the disk of `leader` is full. Returns whether another node may soon take the write.
    fn expects_handover(&self, target: &RouteTarget, leader: NodeId, full: &mut FullDisks) -> bool {
        let Some(record) = target.shard.and_then(|shard| target.table.record(shard)) else {
            return false;
        };
        if !full.nodes.contains(&leader) {
            full.nodes.push(leader);
        }
        let has_room = |node: &NodeId| match self.ctx.transport().peer(*node) {
            _ if full.nodes.contains(node) => false,
            Some(peer) => peer.is_connected() && !self.leaders.is_full(*node),
            None => *node == self.ctx.me() && !self.ctx.directory.wal().is_disk_full(),
        };
        let with_room = record.replicas.iter().map(|it| it.node()).filter(has_room).count();
        let waited = full.since.get_or_insert_with(Instant::now).elapsed();
        record.replicas.len() / 2 < with_room && waited < HANDOVER_WAIT_MAX
    }

    /// Passes an error on, and records for the status if this node's memory caused it.
    pub(super) fn noted(&self, error: RequestError) -> RequestError {
        if let RequestError::NotApplied(Refusal::MemoryFull { node, .. }) = &error
            && *node == self.ctx.me()
        {
            self.ctx.note_memory_refusal(self.replicas.state_bytes());
        }
        error
    }

    pub(crate) fn target(&self, destination: Destination) -> RouteTarget {
        let table = self.ctx.table();
        let shard = match destination {
            Destination::OwnerOf(slot) => table.shard_of(slot),
            Destination::Shard(shard) => Some(shard),
        };
        let here = shard.and_then(|shard| self.replicas.get(shard));
        RouteTarget { table, shard, here }
    }

    /// Waits until another attempt may go another way.
    async fn changed(&self, target: &RouteTarget) {
        let mut tables = self.ctx.watch_table();
        let led_anew = async {
            match &target.here {
                Some(shard) => shard.leadership_changed().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = led_anew => {}
            _newer = tables.wait_for(|table| table.version() != target.table.version()) => {}
        }
    }

    /// Goes to the leader that the replica here knows.
    async fn at_leader<R: ShardRequest>(
        &self,
        shard: &Shard,
        request: &R,
        deadline: Instant,
    ) -> Attempt<R::Response> {
        match shard.leadership().leader {
            Some(leader) if leader == shard.me() => request.serve(self, shard, deadline).await,
            Some(leader) => self.elsewhere(shard.group(), leader.node(), request, deadline).await,
            None => Err(AttemptError::Retry(None)),
        }
    }

    /// Serves a request that is not to be forwarded, if the replica here leads, or is enough.
    async fn here_alone<R: ShardRequest>(
        &self,
        target: &RouteTarget,
        request: &R,
        route: Route,
        deadline: Instant,
    ) -> Attempt<R::Response> {
        match &target.here {
            Some(shard) if shard.leadership().leader == Some(shard.me()) => {
                return request.serve(self, shard, deadline).await;
            }
            Some(shard) if route == Route::Local => {
                if let Some(read) = request.serve_at_follower(self, shard, deadline) {
                    return read.await;
                }
            }
            Some(_) => {}
            None => self.refuse_at_once(target)?,
        }
        let elsewhere = self.led_elsewhere(target).map(RequestError::Redirect);
        Err(elsewhere.map_or(AttemptError::Retry(None), AttemptError::Failed))
    }

    /// Returns where to redirect a request. An unreachable leader may be dead, so it is not named.
    pub(crate) fn led_elsewhere(&self, target: &RouteTarget) -> Option<Redirect> {
        let shard = target.shard?;
        let (nodes, leads) = match &target.here {
            Some(here) => (vec![here.leadership().leader?.node()], true),
            None => (self.ctx.other_nodes(&target.table.meta().replicas(shard)), false),
        };
        nodes.into_iter().find_map(|node| {
            let peer = self.ctx.transport().peer(node).filter(Peer::is_connected)?;
            Some(Redirect { shard, node, leads, http: peer.announced()?.http })
        })
    }

    /// Goes to `node`, for a shard without a replica here.
    async fn at<R: ShardRequest>(
        &self,
        target: &RouteTarget,
        node: Option<NodeId>,
        request: &R,
        deadline: Instant,
    ) -> Attempt<R::Response> {
        let record = target.shard.and_then(|shard| target.table.record(shard));
        match (record, node) {
            (Some(record), Some(node)) => {
                self.elsewhere(record.group, node, request, deadline).await
            }
            (None, _) | (_, None) => Err(AttemptError::Retry(None)),
        }
    }

    /// Picks a node for a shard without a local replica: the hinted leader, or else each in turn.
    fn node_to_ask(
        &self,
        target: &RouteTarget,
        told: Option<NodeId>,
        tries: usize,
    ) -> Option<NodeId> {
        let nodes = self.ctx.other_nodes(&target.table.meta().replicas(target.shard?));
        let told = told.filter(|node| nodes.contains(node));
        told.or_else(|| nodes.get(tries % nodes.len().max(1)).copied())
    }

    async fn elsewhere<R: ShardRequest>(
        &self,
        group: GroupId,
        node: NodeId,
        request: &R,
        deadline: Instant,
    ) -> Attempt<R::Response> {
        let started = Instant::now();
        let left = deadline.saturating_duration_since(started);
        let Some(peer) = self.ctx.transport().peer(node) else {
            return Err(AttemptError::Retry(None));
        };
        let body = forward::encode_request(request, left);
        let Ok(waiting) = peer.request(Kind::Forward, group, body) else {
            return Err(AttemptError::Retry(None));
        };
        let answer = match tokio::time::timeout_at(deadline + FORWARD_GRACE, waiting).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(NoAnswer::Refused(_))) => return Err(AttemptError::Retry(None)),
            Ok(Err(NoAnswer::Lost { .. })) => {
                return Err(UnknownOutcome::ConnectionLost { node }.into());
            }
            Err(_elapsed) => {
                let (shard, waited_ms) = (group.shard, elapsed_ms(started));
                return Err(UnknownOutcome::Deadline { shard, waited_ms }.into());
            }
        };
        match forward::decode_verdict(request, answer) {
            Ok(verdict) => {
                let mut response = verdict?;
                request.add_transit(&mut response, started.elapsed())?;
                Ok(response)
            }
            Err(error) => {
                tracing::error!(%node, %error, "a verdict cannot be read");
                Err(UnknownOutcome::ConnectionLost { node }.into())
            }
        }
    }

    /// Refuses a request that no retry can help: the node is stopping, or has no map.
    pub(crate) fn refuse_at_once(&self, target: &RouteTarget) -> Result<(), Refusal> {
        match target.shard {
            Some(_) if !self.ctx.tasks.is_stopping() => Ok(()),
            None if self.replicas.get(ShardId::META).is_some() => Ok(()),
            Some(_) | None => Err(self.replicas.no_replica()),
        }
    }

    pub(super) fn halted(&self, shard: &Shard) -> Refusal {
        let why = shard.halted().unwrap_or_else(|| "it was stopped".into());
        Refusal::Halted { shard: shard.group().shard, node: self.ctx.me(), why }
    }

    /// Says why a request was given up at its deadline.
    fn gave_up(&self, target: &RouteTarget, started: Instant) -> Refusal {
        if self.ctx.tasks.is_stopping() {
            return Refusal::Stopping { node: self.ctx.me() };
        }
        if let Some(here) = target.here.as_ref().filter(|here| here.halted().is_some()) {
            return self.halted(here);
        }
        let shard = target.shard.unwrap_or(ShardId::META);
        let record = target.table.record(shard);
        if record.is_none_or(|record| record.phase == Phase::Creating) {
            return Refusal::Founding { shard };
        }
        Refusal::NoLeader { shard, waited_ms: elapsed_ms(started) }
    }
}
