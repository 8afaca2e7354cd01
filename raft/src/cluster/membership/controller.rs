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
use steadfast_codec::types::{Epoch, LogTime, NodeId, Term};
use steadfast_state::entry::membership::{Decision, Request};
use steadfast_state::entry::meta::MetaCommand;
use steadfast_state::machine::meta::{Meta, NodePhase, OperationRecord};
use tokio::time::{Instant, sleep, timeout};

use super::Membership;
use crate::cluster::placement::policy;
use crate::replica::Shard;
use crate::sys::net::Address;
use crate::transport::bootstrap::{Claim, Verdict};
use crate::transport::frame::Kind;

/// How often the map is checked while there is work.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the controller whenever the local replica leads the meta shard.
pub(super) async fn run(membership: Arc<Membership>, meta: Shard) {
    loop {
        let before = meta.leadership();
        if before.leader == Some(meta.me()) {
            let (term, since) = (before.term, Instant::now());
            let leader = MetaLeader { membership: &membership, meta: &meta, term, since };
            // The first to notice the end of the term ends all, so that none runs on alone.
            tokio::select! {
                biased;
                () = leader.admit_nodes() => {}
                () = leader.decide() => {}
                () = leader.upgrade() => {}
            }
        }
        if meta.leadership() == before {
            meta.leadership_changed().await;
        }
    }
}

/// One term as leader of the meta shard.
struct MetaLeader<'a> {
    membership: &'a Membership,
    meta: &'a Shard,
    term: Term,
    since: Instant,
}

impl MetaLeader<'_> {
    fn still_leads(&self) -> bool {
        let now = self.meta.leadership();
        now.leader == Some(self.meta.me()) && now.term == self.term
    }

    /// Waits until there may be something else to do.
    async fn wait_for_work(&self, map: &Meta) {
        let mut tables = self.membership.ctx.watch_table();
        let changed = tables.wait_for(|table| table.version() != map.version());
        let is_busy = !map.changes().is_empty()
            || map.operations().values().any(|operation| operation.ended.is_none());
        // Reachability changes without the map, so wake up either way.
        let pause = if is_busy { POLL_INTERVAL } else { limits::LEADER_LOOK_INTERVAL };
        drop(timeout(pause, changed).await);
    }

    /// Claims joining nodes, until they accept or time runs out.
    async fn admit_nodes(&self) {
        let mut asked: BTreeMap<NodeId, Instant> = BTreeMap::new();
        while self.still_leads() {
            let table = self.membership.ctx.table();
            let map = table.meta();
            let joining = map.nodes().iter().filter(|(_, it)| it.phase == NodePhase::Joining);
            for (node, record) in joining {
                let first = *asked.entry(*node).or_insert_with(Instant::now);
                let address = Address(record.addresses.peer.clone());
                match self.claim(map, *node, &address).await {
                    Ok(Verdict::Done) => {
                        let joined = MetaCommand::Joined { node: *node };
                        self.propose(joined).await;
                    }
                    Ok(Verdict::Taken(why) | Verdict::Refused(why)) => {
                        self.reject_node(*node, format!("{address} cannot be {node}: {why}")).await;
                    }
                    Err(why) if limits::NEW_NODE_PATIENCE <= first.elapsed() => {
                        self.reject_node(*node, why).await;
                    }
                    Err(why) => tracing::info!(%node, why, "the new node has not joined yet"),
                }
            }
            self.wait_for_work(map).await;
        }
    }

    async fn claim(&self, map: &Meta, node: NodeId, at: &Address) -> Result<Verdict, String> {
        let is_known = |it: &NodeId, phase: NodePhase| *it == node || phase != NodePhase::Joining;
        let nodes = map.nodes().iter().filter(|(it, record)| is_known(it, record.phase));
        let nodes = nodes.map(|(it, record)| (*it, Address(record.addresses.peer.clone())));
        // The counts of shards and replicas matter only for bootstrap.
        let (cluster, nodes) = (map.cluster(), nodes.collect());
        let claim = Claim { cluster, node, nodes, shards: 0, replicas: 0 };
        self.membership.ctx.ask(at, Kind::Claim, claim.encode()).await
    }

    /// Gives up on a node that was to join.
    async fn reject_node(&self, node: NodeId, why: String) {
        tracing::warn!(%node, why, "the new node failed to join");
        let table = self.membership.ctx.table();
        let running = table.meta().operations().iter();
        let about = running.filter(|(_, it)| it.node == Some(node) && it.ended.is_none());
        for (operation, _) in about {
            let why = truncated(why.clone());
            let decision = Decision::End { operation: *operation, failed: Some(why) };
            // The node itself is forgotten next: nobody waits for it any more.
            self.propose_decision(self.membership.ctx.table().version(), decision).await;
        }
    }

    async fn decide(&self) {
        while self.still_leads() {
            let table = self.membership.ctx.table();
            let map = table.meta();
            match self.next(map) {
                Some(decision) => {
                    tracing::info!(?decision, "decided");
                    if !self.propose_decision(map.version(), decision).await {
                        sleep(POLL_INTERVAL).await;
                    }
                }
                None => self.wait_for_work(map).await,
            }
        }
    }

    /// Raises the map's release once every node runs it and has recorded that.
    async fn upgrade(&self) {
        while self.still_leads() {
            let table = self.membership.ctx.table();
            let map = table.meta();
            if let Some(release) = self.membership.next_release(map).await {
                tracing::info!(
                    %release,
                    "every node runs this release: its features are now enabled"
                );
                self.propose(MetaCommand::Release(release)).await;
            }
            self.wait_for_work(map).await;
        }
    }

    fn next(&self, map: &Meta) -> Option<Decision> {
        let cluster_state = self.membership.monitor.cluster_state();
        let next = policy::next(map, &cluster_state);
        for stuck in &next.stuck {
            tracing::debug!(shard = %stuck.shard, why = stuck.why, "a replica cannot be moved yet");
        }
        self.change_to_cancel(map)
            .or_else(|| node_to_forget(map))
            .or_else(|| {
                // An addition ends only when the new node is reachable and has its share.
                let rests = next.decision.is_none()
                    && next.stuck.is_empty()
                    && map.changes().is_empty()
                    && !map.is_paused();
                self.ended(map, |node| {
                    rests
                        && cluster_state.reachable.contains(&node)
                        && policy::held_up(map, &cluster_state, node).is_none()
                })
            })
            .or(next.decision)
    }

    /// Finds a change whose target node is silent, full or leaving.
    fn change_to_cancel(&self, map: &Meta) -> Option<Decision> {
        let leaves = |node: NodeId| {
            let phase = map.nodes().get(&node).map(|record| record.phase);
            phase.is_none_or(|phase| matches!(phase, NodePhase::Leaving { .. }))
        };
        map.changes().iter().find_map(|(shard, change)| {
            let old = &map.shards()[shard].replicas;
            let new = change.replicas.iter().filter(|replica| !old.contains(replica));
            let lost = new.map(|replica| replica.node()).any(|node| {
                // One whose disk is full answers, and takes nothing.
                leaves(node) || self.is_silent(node) || self.membership.leaders.is_full(node)
            });
            (lost && !change.taken_back).then_some(Decision::TakeBack { shard: *shard })
        })
    }

    /// Whether a node has been silent for so long that nobody should wait for it.
    fn is_silent(&self, node: NodeId) -> bool {
        if node == self.membership.ctx.me() || self.since.elapsed() < limits::NEW_NODE_PATIENCE {
            return false;
        }
        let heard_ms =
            self.membership.ctx.transport().peer(node).and_then(|peer| peer.heard_ms_ago());
        heard_ms.is_none_or(|ms| limits::NEW_NODE_PATIENCE <= Duration::from_millis(ms))
    }

    /// Finds an operation that has come to its end.
    fn ended(&self, map: &Meta, is_settled: impl Fn(NodeId) -> bool) -> Option<Decision> {
        let running = map.operations().iter().filter(|(_, it)| it.ended.is_none());
        running.into_iter().find_map(|(operation, record)| {
            let leads = |node| self.may_lead(node, record.begun);
            let failed = outcome(map, record, &is_settled, leads)?;
            Some(Decision::End { operation: *operation, failed })
        })
    }

    /// Whether a node may still lead anything, by its reports after `since`. A silent one does not.
    fn may_lead(&self, node: NodeId, since: LogTime) -> bool {
        let now = self.meta.time().current();
        let elapsed_ms = now.map_or(0, |now| now.0.saturating_sub(since.0));
        let reports = self.membership.monitor.node_reports();
        let report = reports.into_iter().find(|it| it.node == node && it.is_fresh());
        report.is_some_and(|report| {
            report.told_ms_ago.is_none_or(|ms| elapsed_ms <= ms)
                || report.replicas.iter().any(|replica| replica.leads)
        })
    }

    /// Proposes a decision. Returns whether it took effect.
    async fn propose_decision(&self, at: Epoch, decision: Decision) -> bool {
        self.propose(MetaCommand::Decide { at, decision: Box::new(decision) }).await
    }

    /// Proposes a command and waits for the local map. Returns whether it changed anything.
    async fn propose(&self, command: MetaCommand) -> bool {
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

/// Finds a node to remove from the map: it has left, or its join was abandoned.
fn node_to_forget(map: &Meta) -> Option<Decision> {
    let is_awaited = |node: &NodeId| {
        map.operations().values().any(|it| it.node == Some(*node) && it.ended.is_none())
    };
    map.nodes().iter().find_map(|(node, record)| {
        let is_left = match record.phase {
            NodePhase::Joining => !is_awaited(node),
            NodePhase::Leaving { .. } => true,
            NodePhase::Active | NodePhase::Draining => false,
        };
        let forget = Decision::Forget { node: *node };
        let command = MetaCommand::Decide { at: map.version(), decision: Box::new(forget.clone()) };
        (is_left && map.after(&command).is_some()).then_some(forget)
    })
}

/// Returns an operation's outcome once it has ended: `Some(None)` for success, or why it failed.
fn outcome(
    map: &Meta,
    operation: &OperationRecord,
    is_settled: impl Fn(NodeId) -> bool,
    leads: impl Fn(NodeId) -> bool,
) -> Option<Option<String>> {
    let phase = |node: NodeId| map.nodes().get(&node).map(|record| record.phase);
    match &operation.request {
        Request::Add { .. } => match operation.node.and_then(phase) {
            Some(NodePhase::Joining) => None,
            Some(NodePhase::Active | NodePhase::Draining) => {
                operation.node.is_some_and(is_settled).then_some(None)
            }
            Some(NodePhase::Leaving { .. }) | None => Some(Some("the node was removed".into())),
        },
        Request::Remove { node } => phase(*node).is_none().then_some(None),
        Request::Replace { node, .. } => match phase(*node) {
            None => Some(None),
            Some(NodePhase::Leaving { .. }) => None,
            Some(_) => Some(Some("its replacement was removed".into())),
        },
        Request::Drain { node } if phase(*node) == Some(NodePhase::Draining) => {
            (!leads(*node)).then_some(None)
        }
        Request::Drain { .. } => Some(Some("it was cancelled".into())),
        Request::Undrain { .. } | Request::Pause | Request::Resume => Some(None),
    }
}

/// Truncates a text to the map's limit.
fn truncated(mut text: String) -> String {
    while limits::TEXT_BYTES_MAX < text.len() {
        text.pop();
    }
    text
}

#[cfg(test)]
mod tests {
    use steadfast_codec::types::ShardId;

    use super::*;
    use crate::tests::{Host, request, with_hosts};
    use crate::transport::exchange::Eligibility;

    /// Returns a map in which shard 1 is moving to the node that lacks it, and that node.
    fn with_a_newcomer(map: &Meta) -> (Meta, NodeId) {
        let shard = ShardId(1);
        let mut nodes: Vec<_> = map.replicas(shard).iter().map(|replica| replica.node()).collect();
        let newcomer = map.nodes().keys().find(|node| !nodes.contains(node));
        let newcomer = *newcomer.expect("it has three of four");
        nodes[2] = newcomer;
        let decision = Box::new(Decision::Place { shard, nodes });
        let place = MetaCommand::Decide { at: map.version(), decision };
        (map.after(&place).expect("it may go there"), newcomer)
    }

    #[test]
    fn a_change_towards_a_full_disk_is_taken_back_once() {
        with_hosts(4, |hosts, _fabric| async move {
            let deadline = Instant::now() + Duration::from_secs(10);
            let founded = hosts[0].node.init(request(&[0, 1, 2, 3]), deadline).await;
            founded.expect("all are free");
            let membership = |host: &Host| Arc::clone(&host.node.inner.membership);
            let leads = |membership: &Arc<Membership>| {
                membership.replicas.get(ShardId::META).is_some_and(|it| it.leads())
            };
            let membership = hosts.iter().map(membership).find(leads).expect("founding elects one");
            let meta = membership.replicas.get(ShardId::META).expect("it leads it");
            let leader = MetaLeader {
                membership: &membership,
                meta: &meta,
                term: Term::default(),
                since: Instant::now(),
            };

            let (map, newcomer) = with_a_newcomer(membership.ctx.table().meta());
            assert_eq!(leader.change_to_cancel(&map), None, "it has room");
            membership.leaders.hear(newcomer, Eligibility::DiskFull, &[]);
            let take_back = Decision::TakeBack { shard: ShardId(1) };
            assert_eq!(leader.change_to_cancel(&map), Some(take_back.clone()));
            let decided = MetaCommand::Decide { at: map.version(), decision: Box::new(take_back) };
            let after = map.after(&decided).expect("nobody has voted yet");
            assert_eq!(leader.change_to_cancel(&after), None, "that was said");
        });
    }
}
