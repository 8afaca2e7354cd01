//! The meta leader drives operators' requests: it admits new nodes, moves replicas, and removes
//! nodes that have none left.
//!
//! ```text
//!   Begin{add} ------> claim the node ------> Joined ---.
//!   Begin{remove} ------------------------------------- policy::next --> Place{shard, nodes} ...
//!                                                        each shard's leader does it: see `members`
//!                                                        nothing left --> Forget, End
//! ```
//!
//! It goes by the map and by who is reachable alone, so the next leader resumes where this one
//! stopped. A decision based on an old map is ignored and made again.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{LeaderTerm, LogTime, MembershipOperationId, NodeId, SlotMapEpoch};
use steadfast_io::transport::bootstrap::{BootstrapClaim, BootstrapClaimResponse, CLAIM};
use steadfast_raft::replica::Shard;
use steadfast_state::entry::membership::{MembershipOperationStep, MembershipRequest};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::{ClusterMap, MembershipOperationRecord, NodePhase};
use steadfast_sys::net::PeerAddress;
use tokio::time::{Instant, sleep, timeout};

use super::LocalMembershipReconciler;
use super::reshards::auto::AutoSharder;
use super::reshards::driver::ReshardDriver;
use crate::placement::facts::PlacementFacts;
use crate::placement::policy;

/// How often the cluster map is checked while a membership operation or a change of a shard's members is under way.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a membership operation whose changes are made waits for nodes to be ready. A node may be unready for
/// another reason.
const READY_TIMEOUT: Duration = Duration::from_secs(10);

/// For each membership operation that waits for nodes to be ready: the meta shard's applied index, and the time, when
/// its changes were made.
type SettledOperations = BTreeMap<MembershipOperationId, (u64, Instant)>;

/// Drives operators' membership requests whenever the local replica leads the meta shard.
pub(super) async fn run_membership_controller(membership: Arc<LocalMembershipReconciler>, meta: Shard) {
    loop {
        let before = meta.leadership();
        if before.leader == Some(meta.replica_id()) {
            let (term, since) = (before.term, Instant::now());
            let auto = AutoSharder::new(&membership, &meta);
            let leader = MetaLeaderMembershipDriver { membership: &membership, meta: &meta, auto: &auto, term, since };
            // The first to notice the end of the term ends all, so that none runs on alone.
            tokio::select! {
                biased;
                () = leader.admit_joining_nodes() => {}
                () = leader.run_decision_loop() => {}
                () = leader.raise_releases() => {}
                () = ReshardDriver::new(&membership).run() => {}
                () = auto.run() => {}
            }
        }
        if meta.leadership() == before {
            meta.wait_leadership_change().await;
        }
    }
}

/// One term as leader of the meta shard.
struct MetaLeaderMembershipDriver<'a> {
    membership: &'a LocalMembershipReconciler,
    meta: &'a Shard,
    auto: &'a AutoSharder<'a>,
    term: LeaderTerm,
    since: Instant,
}

impl MetaLeaderMembershipDriver<'_> {
    fn is_still_leader(&self) -> bool {
        let now = self.meta.leadership();
        now.leader == Some(self.meta.replica_id()) && now.term == self.term
    }

    /// Waits until the cluster map changes, or until a pause has passed.
    async fn wait_for_map_change_or_tick(&self, map: &ClusterMap) {
        let mut tables = self.membership.ctx.watch_routing_table();
        let changed = tables.wait_for(|table| table.version() != map.version());
        let is_busy = !map.has_supported_release()
            || !map.pending_changes().is_empty()
            || map.operations().values().any(|operation| operation.ended.is_none());
        // Reachability changes without the map, so wake up either way.
        let pause = if is_busy { POLL_INTERVAL } else { limits::LEADER_BALANCE_INTERVAL };
        drop(timeout(pause, changed).await);
    }

    /// Asks joining nodes to bind themselves to this cluster, until they accept or time runs out.
    async fn admit_joining_nodes(&self) {
        let mut asked: BTreeMap<NodeId, Instant> = BTreeMap::new();
        while self.is_still_leader() {
            let table = self.membership.ctx.routing_table();
            let map = table.cluster_map();
            let joining = map.nodes().iter().filter(|(_, it)| it.phase == NodePhase::Joining);
            for (node, record) in joining {
                let first = *asked.entry(*node).or_insert_with(Instant::now);
                let address = PeerAddress(record.addresses.peer.clone());
                match self.claim_joining_node(map, *node, &address).await {
                    Ok(BootstrapClaimResponse::Done) => {
                        let joined = MetaCommand::Joined { node: *node };
                        self.propose_and_wait(joined).await;
                    }
                    Ok(BootstrapClaimResponse::InOtherCluster(why) | BootstrapClaimResponse::Refused(why)) => {
                        self.fail_join_operation(*node, format!("{address} cannot be {node}: {why}")).await;
                    }
                    Err(why) if limits::NEW_NODE_TIMEOUT <= first.elapsed() => {
                        self.fail_join_operation(*node, why).await;
                    }
                    Err(why) => tracing::info!(%node, why, "the new node has not joined yet"),
                }
            }
            self.wait_for_map_change_or_tick(map).await;
        }
    }

    async fn claim_joining_node(
        &self,
        map: &ClusterMap,
        node: NodeId,
        at: &PeerAddress,
    ) -> Result<BootstrapClaimResponse, String> {
        let is_known = |it: &NodeId, phase: NodePhase| *it == node || phase != NodePhase::Joining;
        let nodes = map.nodes().iter().filter(|(it, record)| is_known(it, record.phase));
        let nodes = nodes.map(|(it, record)| (*it, PeerAddress(record.addresses.peer.clone())));
        // The counts of shards and replicas matter only for bootstrap.
        let (cluster, nodes) = (map.cluster(), nodes.collect());
        let claim = BootstrapClaim { cluster, node, nodes, shards: 0, replicas: 0 };
        self.membership.ctx.call_for_bootstrap(at, CLAIM, &claim).await
    }

    async fn fail_join_operation(&self, node: NodeId, why: String) {
        tracing::warn!(%node, why, "the new node failed to join");
        let table = self.membership.ctx.routing_table();
        let running = table.cluster_map().operations().iter();
        let about = running.filter(|(_, it)| it.node == Some(node) && it.ended.is_none());
        for (operation, _) in about {
            let why = truncate_to_max_text_bytes(why.clone());
            let decision = MembershipOperationStep::End { operation: *operation, failed: Some(why) };
            // The node itself is forgotten next: nobody waits for it any more.
            self.propose_decision(self.membership.ctx.routing_table().version(), decision).await;
        }
    }

    async fn run_decision_loop(&self) {
        let mut settled = SettledOperations::new();
        while self.is_still_leader() {
            let table = self.membership.ctx.routing_table();
            let map = table.cluster_map();
            match self.next_decision(map, &mut settled).await {
                Some(decision) => {
                    tracing::info!(?decision, "decided");
                    if !self.propose_decision(map.version(), decision).await {
                        sleep(POLL_INTERVAL).await;
                    }
                }
                None => self.wait_for_map_change_or_tick(map).await,
            }
        }
    }

    async fn raise_releases(&self) {
        while self.is_still_leader() {
            let table = self.membership.ctx.routing_table();
            self.membership.raise_release_if_due(Instant::now() + limits::WRITE_TIMEOUT_DEFAULT).await;
            self.wait_for_map_change_or_tick(table.cluster_map()).await;
        }
    }

    async fn next_decision(
        &self,
        map: &ClusterMap,
        settled: &mut SettledOperations,
    ) -> Option<MembershipOperationStep> {
        let mut cluster_state = self.membership.monitor.placement_observations();
        let mut next = policy::next_placement_step(map, &cluster_state);
        if let Some(MembershipOperationStep::Begin { request: MembershipRequest::Split { .. }, .. }) = next.decision {
            self.membership.add_slot_samples(map, &mut cluster_state).await;
            next = policy::next_placement_step(map, &cluster_state);
        }
        for stuck in &next.blocked {
            tracing::debug!(shard = %stuck.shard, why = stuck.why, "a replica cannot be moved yet");
        }
        self.membership
            .change_to_cancel(map, self.since)
            .or_else(|| node_to_forget(map))
            .or_else(|| {
                // An addition ends only when the new node is reachable and has its share.
                let rests = next.decision.is_none()
                    && next.blocked.is_empty()
                    && map.pending_changes().is_empty()
                    && !map.is_paused()
                    && !cluster_state.awaits_sizes(map)
                    && self.auto.is_at_rest(map, &cluster_state);
                let is_served = |node| {
                    cluster_state.reachable.contains(&node)
                        && policy::why_node_lacks_replicas(map, &cluster_state, node).is_none()
                };
                let is_settled = |node: Option<NodeId>| rests && node.is_none_or(is_served);
                self.find_finished_operation(map, is_settled, &cluster_state, settled)
            })
            .or(next.decision)
    }

    fn find_finished_operation(
        &self,
        map: &ClusterMap,
        is_settled: impl Fn(Option<NodeId>) -> bool,
        cluster_state: &PlacementFacts,
        settled: &mut SettledOperations,
    ) -> Option<MembershipOperationStep> {
        let before = std::mem::take(settled);
        let running = map.operations().iter().filter(|(_, it)| it.ended.is_none());
        running.into_iter().find_map(|(operation, record)| {
            let leads = |node| self.may_node_still_lead_shards(node, record.started_at);
            let failed = operation_outcome(map, record, &is_settled, leads)?;
            let grows = matches!(record.request, MembershipRequest::Add { .. } | MembershipRequest::SetReplicas { .. });
            if grows && failed.is_none() {
                let applied = self.meta.read_applied_state().position.map_or(0, |position| position.index);
                let (index, since) = before.get(operation).copied().unwrap_or((applied, Instant::now()));
                settled.insert(*operation, (index, since));
                if since.elapsed() < READY_TIMEOUT && !self.are_nodes_ready(cluster_state, index) {
                    self.membership.ctx.transport().trigger_status_exchange();
                    return None;
                }
            }
            Some(MembershipOperationStep::End { operation: *operation, failed })
        })
    }

    /// Whether every reachable node that is not degraded is ready as of `meta_index`. A new replica gets its vote once
    /// it has applied its log, but its node is ready only when the leader has confirmed that to it.
    fn are_nodes_ready(&self, cluster_state: &PlacementFacts, meta_index: u64) -> bool {
        let mut sound = cluster_state.reachable.difference(&cluster_state.degraded);
        sound.all(|node| self.membership.monitor.is_ready_as_of(*node, meta_index))
    }

    /// Whether a node may still lead any shard, by its reports after `since`. A silent node leads none.
    fn may_node_still_lead_shards(&self, node: NodeId, since: LogTime) -> bool {
        let now = self.meta.time().current_log_time();
        let elapsed_ms = now.map_or(0, |now| now.0.saturating_sub(since.0));
        let reports = self.membership.monitor.node_reports();
        let report = reports.into_iter().find(|it| it.node == node && it.is_recently_received());
        report.is_some_and(|report| {
            report.report_age_ms.is_none_or(|ms| elapsed_ms <= ms)
                || report.replicas.iter().any(|replica| replica.is_confirmed_leader)
        })
    }

    /// Proposes a step of a membership operation to the meta shard. Returns whether it took effect.
    async fn propose_decision(&self, at: SlotMapEpoch, decision: MembershipOperationStep) -> bool {
        self.propose_and_wait(MetaCommand::Decide { at, decision: Box::new(decision) }).await
    }

    /// Proposes a command, and waits until the local cluster map has it. Returns whether the command changed anything.
    async fn propose_and_wait(&self, command: MetaCommand) -> bool {
        let deadline = Instant::now() + limits::WRITE_TIMEOUT_DEFAULT;
        match self.membership.router.change_map(command, deadline).await {
            Ok((_, changed)) => changed,
            Err(error) => {
                tracing::info!(%error, "the cluster map was not updated");
                false
            }
        }
    }
}

/// Finds a node to remove from the cluster map: the node has left, or its join was abandoned.
fn node_to_forget(map: &ClusterMap) -> Option<MembershipOperationStep> {
    let is_awaited = |node: &NodeId| map.operations().values().any(|it| it.node == Some(*node) && it.ended.is_none());
    map.nodes().iter().find_map(|(node, record)| {
        let is_left = match record.phase {
            NodePhase::Joining => !is_awaited(node),
            // Its going ends the operation, and with that the join of its heir.
            NodePhase::Leaving { replacement } => {
                replacement.and_then(|heir| map.nodes().get(&heir)).is_none_or(|heir| heir.phase != NodePhase::Joining)
            }
            NodePhase::Active | NodePhase::Draining => false,
        };
        let forget = MembershipOperationStep::RemoveNode { node: *node };
        let command = MetaCommand::Decide { at: map.version(), decision: Box::new(forget.clone()) };
        (is_left && map.preview(&command).is_some()).then_some(forget)
    })
}

/// Returns a membership operation's outcome once it has ended: `Some(None)` for success, or why it failed.
fn operation_outcome(
    map: &ClusterMap,
    operation: &MembershipOperationRecord,
    is_settled: impl Fn(Option<NodeId>) -> bool,
    leads: impl Fn(NodeId) -> bool,
) -> Option<Option<String>> {
    let phase = |node: NodeId| map.nodes().get(&node).map(|record| record.phase);
    match &operation.request {
        MembershipRequest::Add { .. } => match operation.node.and_then(phase) {
            Some(NodePhase::Joining) => None,
            Some(NodePhase::Active | NodePhase::Draining) => is_settled(operation.node).then_some(None),
            Some(NodePhase::Leaving { .. }) | None => Some(Some("the node was removed".into())),
        },
        MembershipRequest::Remove { node } => phase(*node).is_none().then_some(None),
        MembershipRequest::Replace { node, .. } => match phase(*node) {
            None => {
                // The new node has yet to replace any node that the old one was replacing.
                let inherited = NodePhase::Leaving { replacement: operation.node };
                map.nodes().values().all(|it| it.phase != inherited).then_some(None)
            }
            Some(NodePhase::Leaving { .. }) => None,
            Some(_) => Some(Some("its replacement was removed".into())),
        },
        MembershipRequest::Drain { node } if phase(*node) == Some(NodePhase::Draining) => {
            (!leads(*node)).then_some(None)
        }
        MembershipRequest::SetReplicas { count } if map.replica_count() == usize::from(*count) => {
            if map.nodes().len() < map.replica_count() && map.pending_changes().is_empty() {
                return Some(Some(format!("the cluster has fewer than {count} nodes; add some, or set a lower count")));
            }
            (policy::has_replica_count(map) && map.pending_changes().is_empty()).then_some(None)
        }
        MembershipRequest::SetReplicas { .. } => Some(Some("another count was set".into())),
        MembershipRequest::Undrain { .. } | MembershipRequest::Pause | MembershipRequest::Resume => Some(None),
        MembershipRequest::SetAutoShards { is_on } if *is_on == map.has_auto_shards() => {
            is_settled(None).then_some(None)
        }
        MembershipRequest::Drain { .. } | MembershipRequest::SetAutoShards { .. } => {
            Some(Some("it was cancelled".into()))
        }
        // Their driver ends them.
        MembershipRequest::Split { .. } | MembershipRequest::Merge { .. } => None,
    }
}

fn truncate_to_max_text_bytes(mut text: String) -> String {
    while limits::TEXT_BYTES_MAX < text.len() {
        text.pop();
    }
    text
}

impl LocalMembershipReconciler {
    /// Finds a change of a shard's members whose target node is silent, full or leaving.
    pub fn change_to_cancel(&self, map: &ClusterMap, leading_since: Instant) -> Option<MembershipOperationStep> {
        let leaves = |node: NodeId| {
            let phase = map.nodes().get(&node).map(|record| record.phase);
            phase.is_none_or(|phase| matches!(phase, NodePhase::Leaving { .. }))
        };
        map.pending_changes().iter().find_map(|(shard, change)| {
            let old = &map.shards()[shard].replicas;
            let new = change.replicas.iter().filter(|replica| !old.contains(replica));
            let lost = new.map(|replica| replica.node()).any(|node| {
                // One whose disk is full answers, and takes nothing.
                leaves(node) || self.is_unresponsive(node, leading_since) || self.leaders.is_peer_disk_full(node)
            });
            (lost && !change.is_rolling_back).then_some(MembershipOperationStep::RollBack { shard: *shard })
        })
    }

    /// Whether a node has been silent for so long that nobody should wait for it.
    fn is_unresponsive(&self, node: NodeId, leading_since: Instant) -> bool {
        if node == self.ctx.node_id() || leading_since.elapsed() < limits::NEW_NODE_TIMEOUT {
            return false;
        }
        let heard_ms = self.ctx.transport().peer(node).and_then(|peer| peer.heard_ms_ago());
        heard_ms.is_none_or(|ms| limits::NEW_NODE_TIMEOUT <= Duration::from_millis(ms))
    }
}
