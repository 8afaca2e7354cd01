//! Leadership: spreads leaders over the nodes, and moves them off a node before it stops.
//! [`LeaderBalancer`] owns the peers' eligibility to lead and the recent transfers.
//!
//! ```text
//!   each second, balance ---> policy::next ------> Shard::transfer_to
//!   stop, disk full, -------> policy::successor -> Shard::hand_to, for every shard led here
//!   a bad link, not fit
//!   an operator ------------> transfer ----------> Shard::transfer_to, at the leader's node
//!   a connection broke -----> Shard::leader_lost, where that node leads
//! ```
//!
//! There is no coordinator: each leader decides for its own shard, by the preference order in the
//! map, ahead of which goes the node that has most of the shard's [`clients`]. A stopping node tells all peers at once, and is not preferred until it is stable again.
//!
//! The next leader must know how often its shard has moved and whether an operator placed it, even
//! if its node has just started. So nodes gossip [`RecentLeaderTransfers`], with ages because clocks
//! differ.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use parking_lot::Mutex;
use steadfast_codec::types::{GroupId, LeaderTerm, NodeId, ShardId};
use steadfast_codec::{CollectMap, limits};
use steadfast_io::transport::exchange::{
    LeaderEligibility, LeaderTransferCause, LeaderTransferRecord, NodeArrivals, ReplicaReport,
};
use steadfast_io::transport::peer::PeerHandle;
use steadfast_state::entry::meta::ShardRecord;
use steadfast_state::machine::meta::NodePhase;
use steadfast_sys::mutant::Mutant;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use self::clients::ClientLocator;
use self::policy::{
    LeaderBalancerInput, LeaderBalancerNodeInput, LeaderBalancerShardInput, Leadership, PlannedLeaderTransfer,
};
use super::context::NodeContext;
use super::fitness::{Fitness, FitnessMonitor};
use super::replicas::LocalReplicas;
use crate::replica::Shard;
use crate::replica::election::leadership::LocalLeaderTransferError;

mod clients;
mod policy;
pub mod transfer;

#[cfg(test)]
mod tests;

/// How long a leadership transfer that nobody waits for may take.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Pause before a failed handover of leadership is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How many entries a peer's replica may have yet to apply when its report arrives, and still be asked to lead.
const UNAPPLIED_ENTRIES_MAX: u64 = 256;
/// How much later than this node a peer may apply an entry and still be asked to lead, however few entries it lacks.
const APPLY_DELAY_MAX: Duration = Duration::from_millis(500);

/// Decides which shards this node should lead, and moves leadership.
pub struct LeaderBalancer {
    ctx: Arc<NodeContext>,
    replicas: Arc<LocalReplicas>,
    fitness: Arc<FitnessMonitor>,
    state: Mutex<LeaderBalancerState>,
    /// Notified when a write is refused because the disk is full.
    disk_full: Notify,
    /// Since when this node has had a broken link, if it has one.
    link_broken_since: Mutex<Option<Instant>>,
}

#[derive(Debug, Default)]
struct LeaderBalancerState {
    eligibility: BTreeMap<NodeId, LeaderEligibility>,
    /// The peers to which each peer is connected, as it last reported.
    links: BTreeMap<NodeId, BTreeSet<NodeId>>,
    unapplied: BTreeMap<NodeId, PeerBacklog>,
    transfers: RecentLeaderTransfers,
    /// The term in which this node leads each group, and when that was first seen.
    leading_since: BTreeMap<GroupId, (LeaderTerm, Instant)>,
    /// The requests of each node's clients, this node's included.
    arrivals: BTreeMap<NodeId, NodeArrivals>,
    /// Where the clients of each local replica's shard are.
    clients: BTreeMap<ShardId, ClientLocator>,
}

/// What a peer had yet to apply, by one of its reports.
#[derive(Debug)]
struct PeerBacklog {
    reported_at: Instant,
    /// How far this node had applied each group then, which the peer should have reached by its next report.
    own_indexes: BTreeMap<GroupId, u64>,
    /// The groups in which the peer was far behind this node.
    groups: BTreeSet<GroupId>,
}

impl LeaderBalancerState {
    fn time_as_leader(&mut self, group: GroupId, term: LeaderTerm, now: Instant) -> Duration {
        let since = self.leading_since.entry(group).or_insert((term, now));
        if since.0 != term {
            *since = (term, now);
        }
        now.duration_since(since.1)
    }
}

impl LeaderBalancer {
    pub fn new(ctx: Arc<NodeContext>, replicas: Arc<LocalReplicas>, fitness: Arc<FitnessMonitor>) -> Self {
        let (state, disk_full, link_broken_since) = Default::default();
        Self { ctx, replicas, fitness, state, disk_full, link_broken_since }
    }

    /// Triggers an immediate handover of this node's leaderships, because the disk is full.
    pub(crate) fn notify_disk_full(&self) {
        self.disk_full.notify_one();
    }

    /// Notes that a write was refused because the log is full. If a slow disk is the cause, this node hands over.
    pub(crate) fn notify_log_full(&self) {
        self.fitness.note_full_log();
    }

    /// Records a peer's eligibility to lead, and the leadership transfers that it knows of.
    pub fn record_peer_status(&self, node: NodeId, standing: LeaderEligibility, moves: &[LeaderTransferRecord]) {
        let mut known = self.state.lock();
        known.eligibility.insert(node, standing);
        known.transfers.merge_from_peer(moves, Instant::now());
    }

    /// A leader knows only what its followers have stored. One that has yet to apply much, as after a snapshot, would
    /// answer nothing meanwhile if it led.
    pub fn record_peer_replicas(&self, node: NodeId, replicas: &[ReplicaReport]) {
        let applied = replicas.iter().filter_map(|it| Some((it.group, it.applied?))).collect_map();
        let own_indexes = self.replicas.all().iter().map(|it| (it.group(), it.applied_index())).collect_map();
        let mut known = self.state.lock();
        let before = known.unapplied.get(&node);
        if before.is_some_and(|it| it.reported_at.elapsed() < APPLY_DELAY_MAX) {
            return;
        }
        let far_behind = |(&group, own_index): (&GroupId, &u64)| {
            let earlier_index = before.and_then(|it| it.own_indexes.get(&group).copied()).unwrap_or(0);
            let due_index = own_index.saturating_sub(UNAPPLIED_ENTRIES_MAX).max(earlier_index);
            (applied.get(&group).copied().unwrap_or(0) < due_index).then_some(group)
        };
        let groups = own_indexes.iter().filter_map(far_behind).collect();
        known.unapplied.insert(node, PeerBacklog { reported_at: Instant::now(), own_indexes, groups });
    }

    pub fn record_peer_links(&self, node: NodeId, its_peers: BTreeSet<NodeId>) {
        self.state.lock().links.insert(node, its_peers);
    }

    pub fn record_arrivals(&self, node: NodeId, arrivals: NodeArrivals) {
        self.state.lock().arrivals.insert(node, arrivals);
    }

    pub fn own_arrivals(&self) -> NodeArrivals {
        self.state.lock().arrivals.get(&self.ctx.node_id()).cloned().unwrap_or_default()
    }

    /// Measures the requests of this node's clients over the last `interval`, and looks where each shard's arrive.
    fn locate_clients(&self, interval: Duration) {
        let (shards, connected) = (self.replicas.all(), self.connected_peers());
        let own = shards.iter().filter_map(|it| Some((it.group().shard, it.arrivals().take_rates(interval)?)));
        let LeaderBalancerState { arrivals, clients, leading_since, .. } = &mut *self.state.lock();
        arrivals.retain(|node, _| connected.contains(node));
        arrivals.insert(self.ctx.node_id(), NodeArrivals { shards: own.collect() });
        let mut by_shard = BTreeMap::<_, Vec<_>>::new();
        for (node, of_node) in &*arrivals {
            of_node.shards.iter().for_each(|(shard, rates)| by_shard.entry(*shard).or_default().push((*node, *rates)));
        }
        clients.retain(|shard, _| self.replicas.get(*shard).is_some());
        leading_since.retain(|group, _| self.replicas.get(group.shard).is_some());
        for shard in shards {
            let id = shard.group().shard;
            let leader = shard.leadership().leader.map(|leader| leader.node());
            clients.entry(id).or_default().observe(leader, &by_shard.remove(&id).unwrap_or_default());
        }
    }

    pub fn connected_peers(&self) -> Vec<NodeId> {
        let connected = self.ctx.transport().peers().into_iter().filter(PeerHandle::is_connected);
        connected.map(|peer| peer.node_id()).take(limits::NODES_MAX).collect()
    }

    /// Notes whether this node lacks a link that others have. As a leader it would be out of some clients' reach, or of
    /// the coordinator's, although its shards have a majority.
    fn check_links(&self) {
        let (table, connected) = (self.ctx.routing_table(), self.connected_peers());
        let (map, mut known) = (table.cluster_map(), self.state.lock());
        known.links.retain(|node, _| connected.contains(node));
        known.unapplied.retain(|node, _| map.nodes().contains_key(node));
        let others =
            map.nodes().iter().filter(|(node, it)| **node != self.ctx.node_id() && it.phase != NodePhase::Joining);
        let is_broken = policy::has_broken_link(others.map(|(node, _)| *node), &known.links);
        drop(known);
        let mut since = self.link_broken_since.lock();
        *since = is_broken.then(|| since.unwrap_or_else(Instant::now));
    }

    pub fn is_peer_disk_full(&self, node: NodeId) -> bool {
        self.state.lock().eligibility.get(&node) == Some(&LeaderEligibility::DiskFull)
    }

    pub fn transfers_to_report(&self) -> Vec<LeaderTransferRecord> {
        self.state.lock().transfers.prune_and_report(Instant::now())
    }

    /// Whether this node can be asked to lead.
    pub fn own_eligibility(&self) -> LeaderEligibility {
        if self.ctx.tasks.is_stopping() || self.is_drained() || self.ctx.release_conflict().is_some() {
            return LeaderEligibility::Draining;
        }
        if self.ctx.directory.wal().is_disk_full() {
            return LeaderEligibility::DiskFull;
        }
        if self.fitness.fitness() != Fitness::Fit && !Mutant::UnfitLeaderStays.is_enabled() {
            return LeaderEligibility::Unfit;
        }
        // Nodes notice at different moments that another is down, or back.
        let is_link_broken =
            self.link_broken_since.lock().is_some_and(|since| limits::LEADER_STABLE_MIN <= since.elapsed());
        if is_link_broken || self.fitness.has_slow_link() {
            LeaderEligibility::BrokenLink
        } else {
            LeaderEligibility::Ready
        }
    }

    /// Whether an operator wants this node to lead nothing, or to leave.
    fn is_drained(&self) -> bool {
        let phase = self.ctx.routing_table().cluster_map().nodes().get(&self.ctx.node_id()).map(|node| node.phase);
        matches!(phase, Some(NodePhase::Draining | NodePhase::Leaving { .. }))
    }

    /// Moves the shards that this node leads to their preferred leaders, until the node stops.
    pub fn run_balancer(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut located_at = Instant::now();
            loop {
                tokio::select! {
                    biased;
                    () = self.disk_full.notified() => {}
                    () = self.fitness.wait_until_worsened() => {}
                    () = sleep(limits::LEADER_BALANCE_INTERVAL) => {}
                }
                if limits::LEADER_BALANCE_INTERVAL <= located_at.elapsed() {
                    self.locate_clients(std::mem::replace(&mut located_at, Instant::now()).elapsed());
                }
                self.check_links();
                // A stopping node hands over in `Node::hand_over_leadership`.
                if self.own_eligibility() != LeaderEligibility::Ready && !self.ctx.tasks.is_stopping() {
                    self.hand_over_all(Instant::now() + limits::LEADER_BALANCE_INTERVAL).await;
                    // Where all disks are full each refused write asks for this again.
                    sleep(RETRY_INTERVAL).await;
                }
                join_all(self.replicas.all().iter().map(|shard| self.hand_over_backlog(shard))).await;
                while let Some(transfer) = policy::next_leader_transfer(&self.balancing_view()) {
                    if !self.transfer_to_preferred(transfer).await {
                        break;
                    }
                }
            }
        })
    }

    /// Hands over all shards that this node leads, until `deadline`. Returns whether none is left.
    pub fn hand_over_all(&self, deadline: Instant) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let mut earlier_ends = BTreeMap::new();
            loop {
                let mut given = BTreeMap::new();
                let mut attempts = Vec::new();
                let (view, log_ends) = self.handover_view(&earlier_ends);
                for shard in view.shards.iter().filter(|shard| shard.leader_view.is_some()) {
                    let Some(to) = policy::pick_successor(&view, shard, &given) else { continue };
                    given.insert(shard.shard, to);
                    attempts.extend(self.replicas.get(shard.shard).map(|shard| (shard, to)));
                }
                if attempts.is_empty() && earlier_ends.is_empty() && !log_ends.is_empty() {
                    // Under steady writes, a distant follower always lacks many entries. It can still take over if it
                    // gets them within the time for which a transfer's target waits.
                    earlier_ends = log_ends;
                    sleep(self.ctx.config.settings.election_min.min(APPLY_DELAY_MAX)).await;
                    continue;
                }
                if attempts.is_empty() {
                    return view.shards.iter().all(|shard| shard.leader_view.is_none());
                }
                let until = deadline.min(Instant::now() + TRANSFER_TIMEOUT);
                join_all(attempts.iter().map(|(shard, to)| hand_over_shard(shard, *to, until))).await;
                if deadline <= Instant::now() {
                    return self.replicas.all().iter().all(|shard| !shard.is_leader());
                }
                if self.replicas.all().iter().any(Shard::is_leader) {
                    sleep(RETRY_INTERVAL).await;
                }
            }
        })
    }

    /// Returns the view without the followers that are far behind. A transfer to one would pause the writes in vain,
    /// and the election after it would have that follower's snapshot begin again.
    ///
    /// Also returns where the logs of their shards end. A follower that has reached one of the `earlier_ends` stays.
    fn handover_view(&self, earlier_ends: &BTreeMap<ShardId, u64>) -> (LeaderBalancerInput, BTreeMap<ShardId, u64>) {
        let (mut view, mut log_ends) = (self.balancing_view(), BTreeMap::new());
        // Such a node could not bring them up to date, and will not win that election.
        if self.ctx.tasks.is_stopping() || self.fitness.has_stalled_disk() {
            return (view, log_ends);
        }
        for shard in &mut view.shards {
            let (Some(led), Some(replica)) = (&mut shard.leader_view, self.replicas.get(shard.shard)) else { continue };
            for follower in replica.followers().unwrap_or_default() {
                let its_end = follower.matched_index.map_or(0, |index| index + 1);
                let keeps_pace = earlier_ends.get(&shard.shard).is_some_and(|end| *end <= its_end);
                let is_far_behind = follower.is_voter && !keeps_pace && replica.is_far_ahead_of(&follower);
                if is_far_behind && led.followers.remove(&follower.replica.node()).is_some() {
                    log_ends.insert(shard.shard, its_end + follower.lag_entries);
                }
            }
        }
        (view, log_ends)
    }

    /// Hands over a shard whose leader was elected here with a backlog, if a follower has applied the log already.
    async fn hand_over_backlog(&self, shard: &Shard) -> Option<()> {
        let index = shard.inherited_backlog_end()?;
        let view = self.balancing_view();
        let led = view.shards.iter().find(|it| it.shard == shard.group().shard)?;
        let to = policy::pick_successor(&view, led, &BTreeMap::new())?;
        let successor = shard.followers()?.into_iter().find(|it| it.is_voter && it.replica.node() == to)?;
        let applied = shard.wait_for_follower_to_apply(successor.replica, index).await?;
        if index <= applied && shard.inherited_backlog_end().is_some() {
            hand_over_shard(shard, to, Instant::now() + TRANSFER_TIMEOUT).await;
        }
        Some(())
    }

    /// Tells the local replicas of the shards that `node` leads that its process seems to be gone.
    pub fn notify_shards_of_lost_leader(&self, node: NodeId) {
        for shard in self.replicas.all() {
            if shard.leadership().leader.is_some_and(|leader| leader.node() == node) {
                shard.notify_leader_lost();
            }
        }
    }

    async fn transfer_to_preferred(&self, PlannedLeaderTransfer { shard, to }: PlannedLeaderTransfer) -> bool {
        let Some(shard) = self.replicas.get(shard) else { return false };
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        match self.transfer_and_gossip(&shard, to, LeaderTransferCause::Preference, deadline).await {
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

    /// Transfers leadership of a shard that this node leads, and has all nodes remember the transfer.
    async fn transfer_and_gossip(
        &self,
        shard: &Shard,
        to: NodeId,
        cause: LeaderTransferCause,
        deadline: Instant,
    ) -> Result<(), LocalLeaderTransferError> {
        let term = shard.leadership().term;
        if to == self.ctx.node_id() && shard.is_leader() {
            if cause == LeaderTransferCause::Operator {
                self.state.lock().transfers.confirm((shard.group(), to), term, Instant::now());
            }
            return Ok(());
        }
        let done = shard.transfer_leadership(to, deadline).await;
        if matches!(done, Ok(()) | Err(LocalLeaderTransferError::TimedOut { .. })) {
            self.state.lock().transfers.record((shard.group(), to), term, cause, Instant::now());
            self.ctx.transport().trigger_status_exchange();
        }
        done
    }

    /// Returns the groups and the nodes of their replicas, in the order in which they should lead.
    fn preferred_leaders(&self) -> Vec<(GroupId, Vec<NodeId>)> {
        let table = self.ctx.routing_table();
        if table.has_cluster_map() {
            let nodes = |record: &ShardRecord| record.replicas.iter().map(|replica| replica.node()).collect();
            let records = table.cluster_map().shards().values();
            return records.map(|record| (record.group, nodes(record))).collect();
        }
        // Before there is a map there is the meta shard, on the nodes that were claimed.
        let Some(claim) = self.ctx.directory.current_claim() else { return Vec::new() };
        let nodes = claim.nodes.iter().map(|(node, _)| *node).collect();
        vec![(GroupId::first_attempt(ShardId::META), nodes)]
    }

    /// Returns a shard's group, and its nodes in the order in which they should lead, if the shard exists.
    fn preferred_leaders_of(&self, shard: ShardId) -> Option<(GroupId, Vec<NodeId>)> {
        self.preferred_leaders().into_iter().find(|(group, _)| group.shard == shard)
    }

    fn balancing_view(&self) -> LeaderBalancerInput {
        let now = Instant::now();
        let mut known = self.state.lock();
        let nodes = self.ctx.transport().peers().into_iter().filter_map(|peer| {
            let eligibility = known.eligibility.get(&peer.node_id()).copied().unwrap_or_default();
            Some((peer.node_id(), LeaderBalancerNodeInput { eligibility, connected_for: peer.connected_for()? }))
        });
        let nodes = nodes.collect_map();
        let shards = self.preferred_leaders().into_iter();
        let shards = shards.map(|(group, preferred)| self.shard_view(&mut known, group, preferred, now));
        LeaderBalancerInput {
            me: self.ctx.node_id(),
            eligibility: self.own_eligibility(),
            nodes,
            shards: shards.collect(),
        }
    }

    fn shard_view(
        &self,
        known: &mut LeaderBalancerState,
        group: GroupId,
        mut preferred: Vec<NodeId>,
        now: Instant,
    ) -> LeaderBalancerShardInput {
        let with_clients = known.clients.get(&group.shard).and_then(ClientLocator::node);
        preferred.sort_by_key(|node| Some(*node) != with_clients);
        let here = self.replicas.get_by_group(group);
        let leadership = here.as_ref().map(Shard::leadership);
        let leader = leadership.as_ref().and_then(|it| it.leader).map(|leader| leader.node());
        let term = leadership.map(|it| it.term).unwrap_or_default();
        let leader_view = here.and_then(|shard| {
            let since = known.time_as_leader(group, term, now);
            local_leader_view(&shard, since, &known.unapplied)
        });
        LeaderBalancerShardInput {
            shard: group.shard,
            preferred,
            leader,
            leader_view,
            transfers: known.transfers.recent_count(group, now),
            is_operator_choice: leader.is_some_and(|it| known.transfers.is_operator_choice((group, it), term, now)),
        }
    }
}

/// Returns what the local replica knows of its shard and followers, if it leads.
fn local_leader_view(
    shard: &Shard,
    leading_for: Duration,
    unapplied: &BTreeMap<NodeId, PeerBacklog>,
) -> Option<Leadership> {
    let followers = shard.followers().filter(|_| shard.is_leader())?;
    let able = followers.iter().filter(|it| it.is_voter && shard.is_follower_responsive(it));
    let has_applied = |node: NodeId| unapplied.get(&node).is_none_or(|it| !it.groups.contains(&shard.group()));
    Some(Leadership {
        leading_for,
        joint: 1 < shard.voter_sets().len(),
        commit_time: shard.commit_time(),
        followers: able
            .map(|it| (it.replica.node(), shard.can_take_over_quickly(it) && has_applied(it.replica.node())))
            .collect_map(),
    })
}

async fn hand_over_shard(shard: &Shard, to: NodeId, deadline: Instant) {
    match shard.hand_over_leadership(to, deadline).await {
        Ok(()) => tracing::info!(group = %shard.group(), %to, "leadership transferred"),
        Err(error) => {
            tracing::warn!(group = %shard.group(), %to, %error, "leadership not transferred yet")
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct TimedLeaderTransfer {
    /// The transfer, with the age that it had when it was recorded.
    transfer: LeaderTransferRecord,
    at: Instant,
}

/// The leadership transfers that this node remembers, oldest first.
#[derive(Clone, Debug, Default)]
struct RecentLeaderTransfers {
    entries: VecDeque<TimedLeaderTransfer>,
}

impl RecentLeaderTransfers {
    /// Records a transfer that was requested in `term`.
    fn record(&mut self, (group, to): (GroupId, NodeId), term: LeaderTerm, cause: LeaderTransferCause, now: Instant) {
        self.add(LeaderTransferRecord { group, to, term: term.number, cause, age_ms: 0 }, now);
    }

    /// Records that an operator has chosen the node that already leads in `term`, as if that had made it the leader.
    fn confirm(&mut self, (group, to): (GroupId, NodeId), term: LeaderTerm, now: Instant) {
        let term = term.number.saturating_sub(1);
        self.entries.retain(|it| (it.transfer.group, it.transfer.to, it.transfer.term) != (group, to, term));
        self.add(LeaderTransferRecord { group, to, term, cause: LeaderTransferCause::Operator, age_ms: 0 }, now);
    }

    fn merge_from_peer(&mut self, told: &[LeaderTransferRecord], now: Instant) {
        for it in told {
            // A peer may remember what is older than this node's clock.
            let at = now.checked_sub(Duration::from_millis(it.age_ms.into()));
            self.add(*it, at.unwrap_or(now));
        }
    }

    fn prune_and_report(&mut self, now: Instant) -> Vec<LeaderTransferRecord> {
        self.entries.retain(|it| now.duration_since(it.at) < limits::MANUAL_LEADER_HOLD);
        let aged = |it: &TimedLeaderTransfer| {
            let age_ms = now.duration_since(it.at).as_millis();
            LeaderTransferRecord { age_ms: u32::try_from(age_ms).unwrap_or(u32::MAX), ..it.transfer }
        };
        self.entries.iter().map(aged).collect()
    }

    fn recent_count(&self, group: GroupId, now: Instant) -> usize {
        let recent = |it: &&TimedLeaderTransfer| {
            it.transfer.group == group && now.duration_since(it.at) < limits::TRANSFERS_WINDOW
        };
        self.entries.iter().filter(recent).count()
    }

    /// Whether an operator recently chose the leader of `term`. The choice ends with that term.
    fn is_operator_choice(&self, (group, leader): (GroupId, NodeId), term: LeaderTerm, now: Instant) -> bool {
        self.entries.iter().any(|it| {
            it.transfer.cause == LeaderTransferCause::Operator
                && (it.transfer.group, it.transfer.to) == (group, leader)
                // Asked in one term, the successor campaigns in the next.
                && it.transfer.term + 1 == term.number
                && now.duration_since(it.at) < limits::MANUAL_LEADER_HOLD
        })
    }

    fn add(&mut self, transfer: LeaderTransferRecord, at: Instant) {
        let is_known = |it: &TimedLeaderTransfer| {
            (it.transfer.group, it.transfer.to, it.transfer.term) == (transfer.group, transfer.to, transfer.term)
        };
        if self.entries.iter().any(is_known) {
            return;
        }
        let place = self.entries.partition_point(|it| it.at <= at);
        self.entries.insert(place, TimedLeaderTransfer { transfer, at });
        self.trim(transfer.group);
    }

    /// Drops the oldest transfers beyond the limits for `group` and for all groups.
    fn trim(&mut self, group: GroupId) {
        let of_group = |it: &TimedLeaderTransfer| it.transfer.group == group;
        if limits::TRANSFERS_KEPT_PER_SHARD < self.entries.iter().filter(|it| of_group(it)).count() {
            let oldest = self.entries.iter().position(of_group);
            self.entries.remove(oldest.expect("there are several"));
        }
        while limits::TRANSFERS_KEPT_MAX < self.entries.len() {
            self.entries.pop_front();
        }
    }
}

impl fmt::Debug for LeaderBalancer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaderBalancer").finish_non_exhaustive()
    }
}
