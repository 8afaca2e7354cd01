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
//! The local replica says who leads. Without one, or while it is [blocked](Shard::is_blocked), the shard's nodes are
//! tried in turn.
//!
//! A request that may harm a leader is refused once two nodes have been lost while they had it.
//!
//! A leader whose disk is full refuses a write before it is proposed, and hands over. The write waits
//! for the next leader, as long as a majority has room. At a full log it waits for a snapshot to make room.
//!
//! A request for one key follows it when its shard is split or merged. Any other is refused as `Misplaced` if its shard
//! has gone, and the service places it again.
//!
//! No request is sent before the cluster map has a supported release: an old replica might not understand it.
//!
//! A forwarded request is never forwarded again. One whose [`ForwardingMode`] forbids forwarding waits for a
//! leader and is told where it is, or reads from a follower ([`crate::replica::read::read_index`]).

use std::time::Duration;

use bytes::Bytes;
use rand::RngExt as _;
use steadfast_codec::types::{GroupId, NodeId, ShardId};
use steadfast_io::transport::frame::{BODY_BYTES_MAX, PeerRequestKind};
use steadfast_io::transport::link::PeerResponseError;
use steadfast_io::transport::peer::PeerHandle;
use steadfast_state::entry::meta::GroupCreationPhase;
use steadfast_sys::runtime;
use tokio::time::Instant;

use super::RequestRouter;
use super::backoff::{RETRY_BACKOFF_MAX, RetryBackoff};
use super::forward::{self, RequestHeader};
use super::request::{Attempt, AttemptResult, RequestRoute, ServeAttemptError, ShardDestination, ShardRequest};
use crate::node::api::{ForwardingMode, Redirect, RequestError, RequestRefusal, UnknownOutcomeCause};
use crate::node::context::RoutingTable;
use crate::node::elapsed_ms;
use crate::replica::Shard;

/// Extra wait for a forwarded request: the leader's verdict at the deadline beats a timeout.
const FORWARD_GRACE: Duration = Duration::from_millis(200);
/// How often a forwarded request checks whether its leader has been replaced: one that hangs keeps its connections.
const HUNG_LEADER_POLL: Duration = Duration::from_millis(50);
/// How long a write waits for a leader with a full disk to hand over leadership: there may be no successor.
const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(2);

/// How long a request waits for this node to open the child of a split or merge, before it goes to another node.
const CHILD_WAIT_MAX: Duration = Duration::from_millis(200);

/// The leaders that have refused a write because their disks are full.
#[derive(Default)]
struct DiskFullLeaders {
    nodes: Vec<NodeId>,
    since: Option<Instant>,
}

impl RequestRouter {
    /// Takes a request to its shard's leader, and tries again until it is answered or its deadline has passed.
    ///
    /// [`Self::send`] does the same in a box. Without that, each crate that calls it compiles it again.
    pub async fn route_and_serve_with_retries<R: ShardRequest>(
        &self,
        request: &R,
        forwarding: ForwardingMode,
        mut deadline: Instant,
    ) -> Result<R::Response, RequestError> {
        let started = Instant::now();
        let mut leader_hint = None;
        let mut tries = 0;
        let mut backoff = RetryBackoff::new();
        let mut full = DiskFullLeaders::default();
        let mut lost_leaders = Vec::new();
        loop {
            // Look the shard up for each attempt: a split or merge may have come between.
            let target = self.resolve_target(request.destination());
            if !target.table.cluster_map().has_supported_release() && !request.precedes_release() {
                // A client needs its time to try another node.
                if self.replicas.get(ShardId::META).is_none() {
                    return Err(RequestError::NotApplied(self.replicas.no_map_refusal()));
                }
                self.wait_for_supported_release(deadline).await?;
                continue;
            }
            if target.table.has_resharded() && is_misplaced(request, &target.table) {
                let shard = target.shard.unwrap_or(ShardId::META);
                return Err(RequestError::NotApplied(RequestRefusal::Misplaced { shard }));
            }
            if tries == 0 {
                request.count_arrival(self, &target, forwarding);
            }

            // Try once: a write by `attempt_tagged` if it can be tagged, a read by `Self::attempt`. Only what cannot
            // count twice goes on: a request that was not applied, or that is safe to resend.
            let attempt = Attempt { target: &target, forwarding, leader_hint, tries, started, deadline };
            let named_leader = match request.attempt(self, attempt).await {
                Ok(response) => return Ok(response),
                Err(ServeAttemptError::Retry(leader)) => leader,
                Err(ServeAttemptError::Failed(RequestError::NotApplied(RequestRefusal::LeadersLost { node }))) => {
                    self.count_lost_leader(request, node, &mut lost_leaders)?;
                    None
                }
                Err(ServeAttemptError::Failed(RequestError::Unknown(doubt))) if request.is_safe_to_resend() => {
                    if let UnknownOutcomeCause::ConnectionLost { node } = doubt {
                        self.count_lost_leader(request, node, &mut lost_leaders)?;
                    }
                    target.group().and_then(|group| self.remote_leaders.recent_leader(group))
                }
                // These two stop short of the deadline, so that the client learns the true cause.
                Err(ServeAttemptError::Failed(RequestError::NotApplied(RequestRefusal::DiskFull { node })))
                    if Instant::now() + RETRY_BACKOFF_MAX < deadline
                        && self.should_await_disk_full_handoff(&target, node, &mut full) =>
                {
                    None
                }
                Err(ServeAttemptError::Failed(RequestError::NotApplied(RequestRefusal::LogFull { .. })))
                    if Instant::now() + 2 * RETRY_BACKOFF_MAX < deadline =>
                {
                    None
                }
                Err(ServeAttemptError::Failed(error)) => return Err(self.record_memory_refusal(error)),
            };

            // Give up at the deadline. If this process was paused meanwhile, the request gets a little more time.
            deadline = self.ctx.stalls.extend(started, deadline);
            if deadline <= Instant::now() {
                return Err(RequestError::NotApplied(self.deadline_refusal(&target, started)));
            }
            tries += 1;

            // Follow a hint at once, but not twice in a row: two nodes may name each other. Otherwise wait for a
            // change.
            let is_news = target.local_replica.is_none() && named_leader.is_some() && leader_hint.is_none();
            leader_hint = named_leader;
            if !is_news {
                let until = backoff.next_attempt_at(deadline);
                if tokio::time::timeout_at(until, Box::pin(self.wait_for_route_change(&target))).await.is_ok() {
                    // A new leader refuses only until a quorum has heard from it.
                    backoff = RetryBackoff::new();
                }
            }
        }
    }

    /// Records that the connection to `node` broke while it had the request. Fails if that may be the request's doing.
    fn count_lost_leader(
        &self,
        request: &impl ShardRequest,
        node: NodeId,
        lost: &mut Vec<NodeId>,
    ) -> Result<(), RequestError> {
        if request.may_harm_leader() && lost.iter().any(|earlier| *earlier != node) {
            tracing::warn!(%node, "a request has been at two leaders when they were lost, and is refused");
            return Err(RequestError::NotApplied(RequestRefusal::LeadersLost { node }));
        }
        lost.push(node);
        Ok(())
    }

    /// Records that the disk of `leader` is full. Returns whether another node may soon take the write.
    fn should_await_disk_full_handoff(
        &self,
        target: &RequestRoute,
        leader: NodeId,
        full: &mut DiskFullLeaders,
    ) -> bool {
        let Some(record) = target.shard.and_then(|shard| target.table.shard_record(shard)) else {
            return false;
        };
        if !full.nodes.contains(&leader) {
            full.nodes.push(leader);
        }
        let has_room = |node: &NodeId| match self.ctx.transport().peer(*node) {
            _ if full.nodes.contains(node) => false,
            Some(peer) => peer.is_connected() && !self.leaders.is_peer_disk_full(*node),
            None => *node == self.ctx.node_id() && !self.ctx.directory.wal().is_disk_full(),
        };
        let with_room = record.replicas.iter().map(|it| it.node()).filter(has_room).count();
        let waited = full.since.get_or_insert_with(Instant::now).elapsed();
        record.replicas.len() / 2 < with_room && waited < HANDOVER_WAIT_MAX
    }

    /// Passes an error on. If the error is that this node's memory is full, records the refusal for the node's status.
    pub(super) fn record_memory_refusal(&self, error: RequestError) -> RequestError {
        if let RequestError::NotApplied(RequestRefusal::MemoryFull { node, .. }) = &error
            && *node == self.ctx.node_id()
        {
            self.ctx.record_memory_refusal(self.replicas.state_bytes());
        }
        error
    }

    pub fn resolve_target(&self, destination: ShardDestination) -> RequestRoute {
        let table = self.ctx.routing_table();
        let shard = match destination {
            ShardDestination::OwnerOf(slot) => table.shard_for_slot(slot),
            ShardDestination::Shard(shard) => Some(shard),
        };
        let local_replica = shard.and_then(|shard| self.replicas.get(shard)).filter(|it| !it.is_blocked());
        RequestRoute { table, shard, local_replica, is_for_key: matches!(destination, ShardDestination::OwnerOf(_)) }
    }

    /// Waits until a retry may take another route.
    async fn wait_for_route_change(&self, target: &RequestRoute) {
        let mut tables = self.ctx.watch_routing_table();
        let led_anew = async {
            match (&target.local_replica, target.shard) {
                (Some(shard), _) => shard.wait_leadership_change().await,
                (None, Some(shard)) if self.replicas.get(shard).is_none_or(|it| !it.is_blocked()) => {
                    drop(self.replicas.wait_until_open(shard).await);
                }
                (None, _) => std::future::pending().await,
            }
        };
        tokio::select! {
            biased;
            () = led_anew => {}
            _newer = tables.wait_for(|table| table.version() != target.table.version()) => {}
        }
    }

    /// Tries a request once, at this node or at a peer.
    pub(super) async fn attempt<R: ShardRequest>(
        &self,
        request: &R,
        attempt: Attempt<'_>,
    ) -> AttemptResult<R::Response> {
        let Attempt { target, forwarding, deadline, .. } = attempt;

        // A stale read need not wait for a split or merge to end.
        if request.allows_any_replica()
            && let Some(relative) = self.relative_with_slot(target, request.destination())
            && let deadline = deadline.min(Instant::now() + RETRY_BACKOFF_MAX)
            && let Ok(response) = Box::pin(request.serve(self, &relative, deadline)).await
        {
            return Ok(response);
        }

        // Serve the request here if this replica believes that it leads. It may be wrong: a write then does not commit,
        // and a read's quorum check fails.
        let destination = match (&target.local_replica, forwarding) {
            (None, _) if self.is_about_to_open(attempt) => None,
            (Some(shard), _) if request.allows_any_replica() => return request.serve(self, shard, deadline).await,
            (_, ForwardingMode::Redirect | ForwardingMode::Local) => {
                return self.serve_without_forwarding(target, request, forwarding, deadline).await;
            }
            (Some(shard), ForwardingMode::Proxy) => match shard.leadership().leader {
                Some(leader) if leader == shard.replica_id() => return request.serve(self, shard, deadline).await,
                leader => leader.map(|leader| (shard.group(), leader.node())),
            },
            (None, ForwardingMode::Proxy) => {
                self.check_has_map_and_not_stopping(target)?;
                self.pick_forward_node(attempt)
            }
        };

        // Otherwise forward it, once a leader is known.
        let (group, node) = destination.ok_or(ServeAttemptError::Retry(None))?;
        self.forward_to_node(group, node, request, attempt).await
    }

    /// Returns the parent or child that has a request's slot on this node, while the map here is ahead of the seal or
    /// behind it. Without a majority, that may last.
    fn relative_with_slot(&self, target: &RequestRoute, destination: ShardDestination) -> Option<Shard> {
        let ShardDestination::OwnerOf(slot) = destination else { return None };
        let shard = target.shard.filter(|_| target.local_replica.as_ref().is_none_or(Shard::is_sealed))?;
        let reshard = target.table.cluster_map().unfinished_reshard_of(shard)?;
        let owners = reshard.parents.iter().chain(&reshard.children).filter(|record| record.owns(slot));
        owners.filter_map(|record| self.replicas.get_by_group(record.group)).find(|replica| !replica.is_sealed())
    }

    /// Whether the shard is the child of a split or merge, whose replica here is worth waiting for: the other nodes are
    /// hardly further, and a client that was redirected would stay away.
    pub(super) fn is_about_to_open(&self, Attempt { target, started, .. }: Attempt<'_>) -> bool {
        target.local_replica.is_none()
            && target.shard.is_some_and(|shard| target.table.is_new_child_on(shard, self.ctx.node_id()))
            && started.elapsed() < CHILD_WAIT_MAX
    }

    /// Serves a request that is not to be forwarded, if the local replica leads or can serve it as a follower.
    async fn serve_without_forwarding<R: ShardRequest>(
        &self,
        target: &RequestRoute,
        request: &R,
        forwarding: ForwardingMode,
        deadline: Instant,
    ) -> AttemptResult<R::Response> {
        match &target.local_replica {
            Some(shard) if shard.leadership().leader == Some(shard.replica_id()) => {
                return request.serve(self, shard, deadline).await;
            }
            Some(shard) if forwarding == ForwardingMode::Local => {
                if let Some(read) = request.serve_at_follower(self, shard, deadline) {
                    return read.await;
                }
            }
            Some(_) => {}
            None => self.check_has_map_and_not_stopping(target)?,
        }
        let redirect = self.redirect_target(target).map(RequestError::Redirect);
        Err(redirect.map_or(ServeAttemptError::Retry(None), ServeAttemptError::Failed))
    }

    /// Returns where to redirect a request. An unreachable leader may be dead, so it is not named.
    pub fn redirect_target(&self, target: &RequestRoute) -> Option<Redirect> {
        let shard = target.shard?;
        let (nodes, is_leader) = match &target.local_replica {
            Some(here) => (vec![here.leadership().leader?.node()], true),
            None => (self.ctx.other_nodes(&target.table.cluster_map().current_and_pending_replicas(shard)), false),
        };
        nodes.into_iter().find_map(|node| {
            let peer = self.ctx.transport().peer(node).filter(PeerHandle::is_connected)?;
            Some(Redirect { shard, node, is_leader, http: peer.announcement()?.http })
        })
    }

    /// Picks a node for a shard without a local replica: the hinted leader, or else each in turn.
    fn pick_forward_node(&self, Attempt { target, leader_hint, tries, .. }: Attempt<'_>) -> Option<(GroupId, NodeId)> {
        let group = target.group()?;
        let nodes = self.ctx.other_nodes(&target.table.cluster_map().current_and_pending_replicas(group.shard));
        let hint = leader_hint.or_else(|| self.remote_leaders.recent_leader(group).filter(|_| tries == 0));
        let hint = hint.filter(|node| nodes.contains(node));
        Some((group, hint.or_else(|| nodes.get(tries % nodes.len().max(1)).copied())?))
    }

    /// Sends a request to a peer, and waits for its answer. `Retry` means that the peer has not run the request.
    async fn forward_to_node<R: ShardRequest>(
        &self,
        group: GroupId,
        node: NodeId,
        request: &R,
        Attempt { target, deadline, .. }: Attempt<'_>,
    ) -> AttemptResult<R::Response> {
        let started = Instant::now();
        let time_left = deadline.saturating_duration_since(started);
        let Some(peer) = self.ctx.transport().peer(node) else {
            return Err(ServeAttemptError::Retry(None));
        };

        // A read takes this replica's vote along, which may spare the leader its quorum check.
        let sender_vote = target.local_replica.as_ref().filter(|_| request.sends_vote()).and_then(Shard::stored_vote);
        let mut body = forward::encode_request(request, RequestHeader { time_left, sender_vote });

        // The peer runs a request only when its last piece arrives, so a failure before that is safe to retry.
        if BODY_BYTES_MAX < body.len() {
            let last = Box::pin(tokio::time::timeout_at(deadline, send_all_but_last_piece(&peer, group, body))).await;
            body = last.ok().flatten().ok_or(ServeAttemptError::Retry(None))?;
        }
        let Ok(waiting) = peer.request(PeerRequestKind::Forward, group, body) else {
            return Err(ServeAttemptError::Retry(None));
        };

        // The request is on its way. Without the peer's answer, its outcome is unknown from here on.
        let mut waiting = std::pin::pin!(waiting);
        let answer = loop {
            let until = (deadline + FORWARD_GRACE).min(Instant::now() + HUNG_LEADER_POLL);
            match tokio::time::timeout_at(until, &mut waiting).await {
                Ok(Ok(answer)) => break answer,
                Ok(Err(PeerResponseError::Refused(_))) => return Err(ServeAttemptError::Retry(None)),
                Ok(Err(PeerResponseError::Lost { .. })) => {
                    return Err(UnknownOutcomeCause::ConnectionLost { node }.into());
                }
                Err(_elapsed) if until == deadline + FORWARD_GRACE => {
                    let (shard, waited_ms) = (group.shard, elapsed_ms(started));
                    return Err(UnknownOutcomeCause::Deadline { shard, waited_ms }.into());
                }
                Err(_elapsed) if request.can_be_abandoned() => {
                    let leader = Box::pin(self.find_leader(target, HUNG_LEADER_POLL, deadline)).await;
                    if leader.is_some_and(|it| it.term.leader.node() != node) {
                        return Err(UnknownOutcomeCause::LeaderChanged { shard: group.shard }.into());
                    }
                }
                Err(_elapsed) => {}
            }
        };

        match forward::decode_response(request, answer) {
            Ok(verdict) => {
                let mut response = verdict?;
                request.add_transit_time(&mut response, started.elapsed())?;
                Ok(response)
            }
            Err(error) => {
                tracing::error!(%node, %error, "a verdict cannot be read");
                Err(UnknownOutcomeCause::ConnectionLost { node }.into())
            }
        }
    }

    /// Refuses a request that no retry can help: the node is stopping, or has no cluster map.
    pub fn check_has_map_and_not_stopping(&self, target: &RequestRoute) -> Result<(), RequestRefusal> {
        match target.shard {
            Some(_) if !self.ctx.tasks.is_stopping() => Ok(()),
            None if self.replicas.get(ShardId::META).is_some() => Ok(()),
            Some(_) | None => Err(self.replicas.no_map_refusal()),
        }
    }

    pub(super) fn halted_refusal(&self, shard: &Shard) -> RequestRefusal {
        let why = shard.halt_reason().unwrap_or_else(|| "it was stopped".into());
        RequestRefusal::Halted { shard: shard.group().shard, node: self.ctx.node_id(), why }
    }

    pub(super) fn deadline_refusal(&self, target: &RequestRoute, started: Instant) -> RequestRefusal {
        if self.ctx.tasks.is_stopping() {
            return RequestRefusal::Stopping { node: self.ctx.node_id() };
        }
        if let Some(here) = target.local_replica.as_ref().filter(|here| here.halt_reason().is_some()) {
            return self.halted_refusal(here);
        }
        let shard = target.shard.unwrap_or(ShardId::META);
        let record = target.table.shard_record(shard);
        if record.is_none_or(|record| record.phase == GroupCreationPhase::Creating) {
            return RequestRefusal::Bootstrapping { shard };
        }
        RequestRefusal::NoLeader { shard, waited_ms: elapsed_ms(started) }
    }
}

fn is_misplaced(request: &impl ShardRequest, table: &RoutingTable) -> bool {
    match request.destination() {
        ShardDestination::OwnerOf(_) => request.spans_shards(table),
        ShardDestination::Shard(shard) if request.precedes_seal() => table.cluster_map().is_retired_shard(shard),
        ShardDestination::Shard(shard) => table.cluster_map().is_past_shard(shard),
    }
}

/// Sends all but the last piece of a large request, and returns the last. `None`: the peer did not take a piece.
async fn send_all_but_last_piece(peer: &PeerHandle, group: GroupId, body: Bytes) -> Option<Bytes> {
    let mut pieces = forward::pieces::split_request(runtime::task_rng().random(), body);
    let mut last = pieces.next()?;
    for next in pieces {
        peer.request(PeerRequestKind::Forward, group, std::mem::replace(&mut last, next)).ok()?.await.ok()?;
    }
    Some(last)
}
