//! Chooses the nodes that the clients of Sentinel and of Redis Cluster take for masters (decision 22).
//!
//! Any node accepts every command, but a switch makes clients drop their connections and resend what was in flight. So
//! the choice is kept in the cluster map, and the leader of shard 0 changes it only once a master has stopped serving.
//! A group's master also changes when one of its nodes leaves the cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use steadfast_codec::limits;
use steadfast_codec::types::{NodeId, ShardId};
use steadfast_raft::node::api::RequestError;
use steadfast_state::entry::meta::{MetaCommand, SentinelMaster};
use steadfast_state::machine::meta::{ClusterMap, NodePhase};
use tokio::time::{Instant, sleep};

use super::StatusHandle;
use crate::{Node, NodeInner};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a master may be absent before it is replaced. By then a broken connection is made again, and a node that
/// stops has answered its last commands.
const ABSENCE_MAX: Duration = Duration::from_millis(300);

impl StatusHandle<'_> {
    /// Returns the node that Sentinel clients are sent to, by this node's cluster map. `None` until all nodes run 0.4.
    pub fn sentinel_master(self) -> Option<SentinelMaster> {
        self.inner.ctx.routing_table().cluster_map().sentinel_master()
    }

    /// Tells the peers whether this node has lost its majority. Peers may still hear this node, and must not send
    /// clients to it.
    pub fn set_cut_off(self, is_cut_off: bool) {
        if self.inner.monitor.is_cut_off.swap(is_cut_off, Relaxed) != is_cut_off {
            self.inner.ctx.transport().trigger_status_exchange();
        }
    }

    pub fn is_cut_off(self) -> bool {
        self.inner.monitor.is_cut_off.load(Relaxed)
    }

    /// Whether this node's Redis clients are better off elsewhere: it has lost its majority, or is unfit.
    pub fn sends_clients_away(self) -> bool {
        self.inner.monitor.sends_clients_away()
    }

    /// Returns the longest election timeout, lengthened by the round trips and syncs that this node has measured.
    pub fn election_timeout(self) -> Duration {
        self.inner.ctx.allow_for_commit(self.node.tuning().election_max)
    }

    /// Returns the change that `choose` wants, if this node leads shard 0.
    fn due_change(self, choose: MasterChoice) -> Option<MetaCommand> {
        let (replicas, table) = (&self.inner.replicas, self.inner.ctx.routing_table());
        let is_leader = replicas.is_confirmed_leader(&replicas.get(ShardId::META)?);
        is_leader.then(|| choose(self, table.cluster_map())).flatten()
    }

    async fn record_choice(self, choose: MasterChoice) -> Result<(), RequestError> {
        let deadline = Instant::now() + self.election_timeout();
        // A leader that has just lost its majority misses every node. Its entry could be committed much later.
        self.node.settings().confirm_latest(deadline).await?;
        if let Some(change) = self.due_change(choose) {
            self.inner.router.change_map(change.clone(), deadline).await?;
            tracing::info!(?change, "Redis clients are sent to these masters from now on");
        }
        Ok(())
    }
}

/// Returns the change that a cluster map's masters need, if any.
type MasterChoice = fn(StatusHandle<'_>, &ClusterMap) -> Option<MetaCommand>;

fn choose_sentinel_master(status: StatusHandle<'_>, map: &ClusterMap) -> Option<MetaCommand> {
    let serving: Vec<_> = status.redis_nodes().into_iter().filter(|it| it.is_serving).map(|it| it.node).collect();
    if map.sentinel_master().is_some_and(|it| serving.contains(&it.node)) {
        return None;
    }
    // The first shard's leader is the one named so far, and its preferred leaders save commands a hop.
    let route = status.first_shard_route()?;
    let preferred = route.leader.iter().chain(&route.replicas).chain(&serving);
    let is_staying = |node: &NodeId| map.nodes().get(node).is_some_and(|it| it.phase == NodePhase::Active);
    let node = *preferred.filter(|node| serving.contains(node)).min_by_key(|node| !is_staying(node))?;
    let epoch = map.sentinel_master().map_or(0, |master| master.epoch) + 1;
    Some(MetaCommand::SetSentinelMaster(SentinelMaster { epoch, node }))
}

fn choose_node_groups(status: StatusHandle<'_>, map: &ClusterMap) -> Option<MetaCommand> {
    Some(MetaCommand::SetNodeGroups(status.inner.monitor.next_node_groups(map)?.into()))
}

/// Keeps serving nodes named as masters, while this node leads shard 0.
pub(crate) async fn run_master_choice(inner: Arc<NodeInner>) {
    let node = Node::new(inner);
    let mut choices: [(MasterChoice, Option<Instant>); 2] =
        [(choose_sentinel_master, None), (choose_node_groups, None)];
    let mut judges_from = Instant::now();
    loop {
        sleep(POLL_INTERVAL).await;
        // Links come back one by one, so a node that was cut off cannot tell at once whether a master is gone.
        if node.status().is_cut_off() {
            judges_from = Instant::now() + limits::RECONNECT_BACKOFF_MAX;
        }
        for (choose, due_since) in &mut choices {
            *due_since = node.status().due_change(*choose).map(|_| due_since.unwrap_or_else(Instant::now));
            if due_since.take_if(|since| ABSENCE_MAX <= judges_from.max(*since).elapsed()).is_some()
                && let Err(error) = node.status().record_choice(*choose).await
            {
                tracing::debug!(%error, "no other master is named to Redis clients yet");
            }
        }
    }
}
