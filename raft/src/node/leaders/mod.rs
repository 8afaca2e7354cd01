//! Leadership: spreads leaders over the nodes, and moves them off a node before it stops.
//! [`Leaders`] owns the peers' eligibility to lead and the recent transfers.
//!
//! ```text
//!   each second, balance ---> policy::next ------> Shard::transfer_to
//!   stop, disk full --------> policy::successor -> Shard::hand_to, for every shard led here
//!   an operator ------------> transfer ----------> Shard::transfer_to, at the leader's node
//!   a connection broke -----> Shard::leader_lost, where that node leads
//! ```
//!
//! There is no coordinator: each leader decides for its own shard, by the preference order in the
//! map. A stopping node tells all peers at once, and is not preferred until it is stable again.
//!
//! The next leader must know how often its shard has moved and whether an operator placed it, even
//! if its node has just started. So nodes gossip [`RecentTransfers`], with ages because clocks
//! differ.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::future::join_all;
use steadfast_codec::limits;
use steadfast_codec::types::{GroupId, NodeId, ShardId, Term};
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::NodePhase;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use self::policy::{Led, NodeView, ShardView, Transfer, View};
use super::context::Context;
use super::replicas::Replicas;
use crate::replica::Shard;
use crate::replica::election::leadership::TransferFailure;
use crate::transport::exchange::{Eligibility, LeaderTransfer, TransferCause};

mod policy;
pub mod transfer;

#[cfg(test)]
mod tests;

/// How long a transfer that nobody waits for may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a failed handover is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// Decides which shards this node should lead, and moves leadership.
pub(crate) struct Leaders {
    ctx: Arc<Context>,
    replicas: Arc<Replicas>,
    known: Mutex<Known>,
    /// Notified when a write is refused because the disk is full.
    full: Notify,
}

#[derive(Debug, Default)]
struct Known {
    standing: BTreeMap<NodeId, Eligibility>,
    moves: RecentTransfers,
    /// The terms in which groups are led here, and when that was first seen.
    since: BTreeMap<GroupId, (Term, Instant)>,
}

impl Known {
    /// Returns for how long this node has led a group in `term`.
    fn led_for(&mut self, group: GroupId, term: Term, now: Instant) -> Duration {
        let since = self.since.entry(group).or_insert((term, now));
        if since.0 != term {
            *since = (term, now);
        }
        now.duration_since(since.1)
    }
}

impl Leaders {
    pub(crate) fn new(ctx: Arc<Context>, replicas: Arc<Replicas>) -> Self {
        Self { ctx, replicas, known: Mutex::default(), full: Notify::new() }
    }

    /// Triggers an immediate handover, because the disk is full.
    pub(crate) fn notify_disk_full(&self) {
        self.full.notify_one();
    }

    /// Records a peer's eligibility and the transfers that it knows of.
    pub(crate) fn hear(&self, node: NodeId, standing: Eligibility, moves: &[LeaderTransfer]) {
        let mut known = self.known();
        known.standing.insert(node, standing);
        known.moves.hear(moves, Instant::now());
    }

    /// Whether a peer has said that its disk is full.
    pub(crate) fn is_full(&self, node: NodeId) -> bool {
        self.known().standing.get(&node) == Some(&Eligibility::DiskFull)
    }

    /// Returns the transfers that peers are told of.
    pub(crate) fn tell(&self) -> Vec<LeaderTransfer> {
        self.known().moves.tell(Instant::now())
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this node can be asked to lead.
    pub(crate) fn eligibility(&self) -> Eligibility {
        if self.ctx.tasks.is_stopping() || self.is_drained() {
            return Eligibility::Draining;
        }
        if self.ctx.directory.wal().is_disk_full() {
            Eligibility::DiskFull
        } else {
            Eligibility::Ready
        }
    }

    /// Whether an operator wants this node to lead nothing, or to leave.
    fn is_drained(&self) -> bool {
        let phase = self.ctx.table().meta().nodes().get(&self.ctx.me()).map(|node| node.phase);
        matches!(phase, Some(NodePhase::Draining | NodePhase::Leaving { .. }))
    }

    /// Moves the shards led here to their preferred leaders, until the node stops.
    pub(crate) async fn balance(&self) {
        loop {
            drop(timeout(limits::LEADER_LOOK_INTERVAL, self.full.notified()).await);
            // A stopping node hands over in `Node::hand_over`.
            if self.eligibility() != Eligibility::Ready && !self.ctx.tasks.is_stopping() {
                self.hand_over_all(Instant::now() + limits::LEADER_LOOK_INTERVAL).await;
                // Where all disks are full each refused write asks for this again.
                sleep(RETRY_INTERVAL).await;
            }
            while let Some(transfer) = policy::next(&self.view()) {
                if !self.follow_preference(transfer).await {
                    break;
                }
            }
        }
    }

    /// Hands over all shards led here, until `deadline`. Returns whether none is left.
    pub(crate) async fn hand_over_all(&self, deadline: Instant) -> bool {
        loop {
            let mut given = BTreeMap::new();
            let mut attempts = Vec::new();
            let view = self.view();
            for shard in view.shards.iter().filter(|shard| shard.led.is_some()) {
                let Some(to) = policy::successor(&view, shard, &given) else { continue };
                given.insert(shard.shard, to);
                attempts.extend(self.replicas.get(shard.shard).map(|shard| (shard, to)));
            }
            if attempts.is_empty() {
                return view.shards.iter().all(|shard| shard.led.is_none());
            }
            let round = deadline.min(Instant::now() + TRANSFER_TIMEOUT);
            join_all(attempts.iter().map(|(shard, to)| give(shard, *to, round))).await;
            if deadline <= Instant::now() {
                return self.replicas.all().iter().all(|shard| !shard.leads());
            }
            if self.replicas.all().iter().any(Shard::leads) {
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Notes that the process of a peer seems to be gone.
    pub(crate) fn peer_lost(&self, node: NodeId) {
        for shard in self.replicas.all() {
            if shard.leadership().leader.is_some_and(|leader| leader.node() == node) {
                shard.leader_lost();
            }
        }
    }

    async fn follow_preference(&self, Transfer { shard, to }: Transfer) -> bool {
        let Some(shard) = self.replicas.get(shard) else { return false };
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        match self.transfer(&shard, to, TransferCause::Preference, deadline).await {
            Ok(()) => {
                tracing::info!(
                    group = %shard.group(),
                    %to,
                    "leadership moved to the preferred node"
                );
                true
            }
            Err(error) => {
                tracing::warn!(group = %shard.group(), %to, %error, "leadership stays");
                false
            }
        }
    }

    /// Transfers leadership of a shard that is led here, and has all nodes remember it.
    async fn transfer(
        &self,
        shard: &Shard,
        to: NodeId,
        cause: TransferCause,
        deadline: Instant,
    ) -> Result<(), TransferFailure> {
        if to == self.ctx.me() && shard.leads() {
            return Ok(());
        }
        let term = shard.leadership().term;
        let done = shard.transfer_to(to, deadline).await;
        if matches!(done, Ok(()) | Err(TransferFailure::TimedOut { .. })) {
            self.known().moves.note((shard.group(), to), term, cause, Instant::now());
            self.ctx.transport().tell_all();
        }
        done
    }

    /// Returns the groups and the nodes of their replicas, in the order in which they should lead.
    fn preferences(&self) -> Vec<(GroupId, Vec<NodeId>)> {
        let table = self.ctx.table();
        if table.is_known() {
            let nodes = |record: &ShardRecord| {
                record.replicas.iter().map(|replica| replica.node()).collect()
            };
            let records = table.meta().shards().values();
            return records.map(|record| (record.group, nodes(record))).collect();
        }
        // Before there is a map there is the meta shard, on the nodes that were claimed.
        let Some(claim) = self.ctx.directory.claimed() else { return Vec::new() };
        let nodes = claim.nodes.iter().map(|(node, _)| *node).collect();
        vec![(GroupId::first(ShardId::META), nodes)]
    }

    /// Returns the group of a shard, and its nodes, if there is such a shard.
    fn preference(&self, shard: ShardId) -> Option<(GroupId, Vec<NodeId>)> {
        self.preferences().into_iter().find(|(group, _)| group.shard == shard)
    }

    /// Returns what this node knows, for the policy.
    fn view(&self) -> View {
        let now = Instant::now();
        let mut known = self.known();
        let nodes = self.ctx.transport().peers().into_iter().filter_map(|peer| {
            let standing = known.standing.get(&peer.node()).copied().unwrap_or_default();
            Some((peer.node(), NodeView { standing, connected_for: peer.connected_for()? }))
        });
        let nodes = nodes.collect();
        let shards = self.preferences().into_iter();
        let shards =
            shards.map(|(group, preferred)| self.shard_view(&mut known, group, preferred, now));
        View { me: self.ctx.me(), standing: self.eligibility(), nodes, shards: shards.collect() }
    }

    fn shard_view(
        &self,
        known: &mut Known,
        group: GroupId,
        preferred: Vec<NodeId>,
        now: Instant,
    ) -> ShardView {
        let here = self.replicas.of_group(group);
        let leadership = here.as_ref().map(Shard::leadership);
        let leader = leadership.as_ref().and_then(|it| it.leader).map(|leader| leader.node());
        let term = leadership.map(|it| it.term).unwrap_or_default();
        let led = here.and_then(|shard| {
            let since = known.led_for(group, term, now);
            led(&shard, since)
        });
        ShardView {
            shard: group.shard,
            preferred,
            leader,
            led,
            transfers: known.moves.count(group, now),
            chosen: leader.is_some_and(|it| known.moves.is_chosen((group, it), term, now)),
        }
    }
}

/// Returns what the leader here knows of its shard, if the replica here leads.
fn led(shard: &Shard, since: Duration) -> Option<Led> {
    let followers = shard.followers().filter(|_| shard.leads())?;
    let able = followers.iter().filter(|it| it.votes && shard.answers(it));
    Some(Led {
        since,
        joint: 1 < shard.voters().len(),
        followers: able.map(|it| (it.replica.node(), it.is_caught_up())).collect(),
    })
}

async fn give(shard: &Shard, to: NodeId, deadline: Instant) {
    match shard.hand_to(to, deadline).await {
        Ok(()) => tracing::info!(group = %shard.group(), %to, "leadership transferred"),
        Err(error) => {
            tracing::warn!(group = %shard.group(), %to, %error, "leadership not transferred yet")
        }
    }
}

/// A transfer, and when it was asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct DatedTransfer {
    /// Its age is that of when it was noted.
    told: LeaderTransfer,
    at: Instant,
}

/// The transfers that are remembered, oldest first.
#[derive(Clone, Debug, Default)]
struct RecentTransfers {
    kept: VecDeque<DatedTransfer>,
}

impl RecentTransfers {
    /// Notes a transfer that was asked for in `term`.
    fn note(
        &mut self,
        (group, to): (GroupId, NodeId),
        term: Term,
        cause: TransferCause,
        now: Instant,
    ) {
        self.add(LeaderTransfer { group, to, term: term.number, cause, age_ms: 0 }, now);
    }

    /// Merges a peer's list.
    fn hear(&mut self, told: &[LeaderTransfer], now: Instant) {
        for it in told {
            // A peer may remember what is older than this node's clock.
            let at = now.checked_sub(Duration::from_millis(it.age_ms.into()));
            self.add(*it, at.unwrap_or(now));
        }
    }

    /// Returns what to tell the peers.
    fn tell(&mut self, now: Instant) -> Vec<LeaderTransfer> {
        self.kept.retain(|it| now.duration_since(it.at) < limits::OPERATOR_CHOICE_STANDS);
        let aged = |it: &DatedTransfer| {
            let age_ms = now.duration_since(it.at).as_millis();
            LeaderTransfer { age_ms: u32::try_from(age_ms).unwrap_or(u32::MAX), ..it.told }
        };
        self.kept.iter().map(aged).collect()
    }

    /// Returns how often a shard has moved of late.
    fn count(&self, group: GroupId, now: Instant) -> usize {
        let recent = |it: &&DatedTransfer| {
            it.told.group == group && now.duration_since(it.at) < limits::TRANSFERS_WINDOW
        };
        self.kept.iter().filter(recent).count()
    }

    /// Whether an operator recently chose the leader of `term`. The choice ends with that term.
    fn is_chosen(&self, (group, leader): (GroupId, NodeId), term: Term, now: Instant) -> bool {
        self.kept.iter().any(|it| {
            it.told.cause == TransferCause::Operator
                && (it.told.group, it.told.to) == (group, leader)
                // Asked in one term, the successor campaigns in the next.
                && it.told.term + 1 == term.number
                && now.duration_since(it.at) < limits::OPERATOR_CHOICE_STANDS
        })
    }

    fn add(&mut self, told: LeaderTransfer, at: Instant) {
        let is_known = |it: &DatedTransfer| {
            (it.told.group, it.told.to, it.told.term) == (told.group, told.to, told.term)
        };
        if self.kept.iter().any(is_known) {
            return;
        }
        let place = self.kept.partition_point(|it| it.at <= at);
        self.kept.insert(place, DatedTransfer { told, at });
        self.forget(told.group);
    }

    /// Drops the oldest beyond the bounds.
    fn forget(&mut self, group: GroupId) {
        let of_group = |it: &DatedTransfer| it.told.group == group;
        if limits::MOVES_KEPT_PER_SHARD < self.kept.iter().filter(|it| of_group(it)).count() {
            let oldest = self.kept.iter().position(of_group);
            self.kept.remove(oldest.expect("there are several"));
        }
        while limits::MOVES_KEPT_MAX < self.kept.len() {
            self.kept.pop_front();
        }
    }
}
