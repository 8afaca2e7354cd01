//! A report's verdict in words, and whether it is the one that a caller waits for.

use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::report::{ClusterHealthVerdict, ClusterReport, ShardSummary};
use crate::api::cluster::{NodeState, Role, Warning};

/// How long a shard may be leaderless before that is reported: a leadership transfer takes a moment.
const LEADERLESS_GRACE: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) const LOST_QUORUM_ADVICE: &str =
    "start the nodes that are down; if their data is lost for good: steadfast cluster recover --help";

/// What a caller can wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ClusterWaitGoal {
    /// Every node is up and ready, and every shard has a leader.
    Healthy,
    /// Every shard has a leader.
    Leader,
}

/// Repeats `survey`, which asks all nodes for their status, for a moment while a leader may be changing, so that a
/// routine transfer raises no alarm.
pub async fn survey_until_settled<F, E>(mut survey: impl FnMut() -> F) -> Result<ClusterReport, E>
where
    F: Future<Output = Result<ClusterReport, E>>,
{
    let mut report = survey().await?;
    // Counted from here, since one survey of busy nodes can take longer than the grace.
    let seen_at = Instant::now();
    while report.may_be_between_leaders() && seen_at.elapsed() < LEADERLESS_GRACE {
        sleep(POLL_INTERVAL).await;
        report = survey().await?;
    }
    Ok(report)
}

impl ClusterReport {
    /// Returns the verdict in one sentence. Scripts match on the words before the colon.
    pub fn headline(&self) -> String {
        let led = self.shards.len() - self.leaderless_shards().count();
        let counts = format!("{}, {led}/{} shards led", self.node_counts(), self.shards.len());
        let halted = match self.halted_replicas().count() {
            0 => String::new(),
            1 => ", 1 replica halted".to_owned(),
            many => format!(", {many} replicas halted"),
        };
        let is_single = self.shards.iter().all(|shard| shard.voters.len() == 1);
        let lose = match self.can_lose {
            0 if is_single => "can lose no node: the data has only one copy".to_owned(),
            0 => "can lose no more nodes".to_owned(),
            1 => "can lose 1 more node".to_owned(),
            many => format!("can lose {many} more nodes"),
        };
        let full = if self.is_memory_full() { "; memory is full" } else { "" };
        match self.verdict {
            ClusterHealthVerdict::Healthy => format!("healthy: {counts}, {lose}{full}"),
            ClusterHealthVerdict::Degraded => format!("degraded: {counts}{halted}, {lose}{full}"),
            ClusterHealthVerdict::Unavailable => {
                format!("unavailable: {counts}; a shard without a leader serves no keys")
            }
            ClusterHealthVerdict::NotFounded if self.has_warning(Warning::FORMATION_WAITS) => {
                "not founded: the nodes that responded wait to form or join a cluster".to_owned()
            }
            ClusterHealthVerdict::NotFounded => "not founded: the nodes that responded belong to no cluster yet; run \
                 `steadfast cluster init --node PEER_HOST:PORT`, with a --node for each"
                .to_owned(),
            ClusterHealthVerdict::Mixed => {
                "mixed: the endpoints belong to different clusters; choose one cluster with --endpoint".to_owned()
            }
            ClusterHealthVerdict::Unreachable => {
                "unreachable: no endpoint responded; set one with --endpoint http://HOST:PORT".to_owned()
            }
        }
    }

    /// Returns `2/3 nodes`, or both counts where some nodes are up but not well.
    fn node_counts(&self) -> String {
        let joined = || self.nodes.iter().filter(|node| node.phase != NodeState::Joining);
        let (up, well) = (joined().filter(|node| node.up).count(), joined().filter(|node| node.well).count());
        let ready = if well < up { format!(" up, {well} ready") } else { String::new() };
        format!("{up}/{} nodes{ready}", joined().count())
    }

    /// Returns the one piece of advice that `cluster status` gives beside the warnings.
    pub fn hint(&self) -> Option<&'static str> {
        if self.lacks_quorum() {
            return Some(LOST_QUORUM_ADVICE);
        }
        let has_three = self.shards.iter().any(|shard| shard.id != 0 && shard.voters.len() == 3);
        let could_have_five = 5 <= self.nodes.iter().filter(|node| node.well).count() && self.notices.is_empty();
        (has_three && could_have_five).then_some("to survive the loss of two nodes: steadfast cluster replicas 5")
    }

    /// Whether some node refuses writes for lack of memory.
    pub fn is_memory_full(&self) -> bool {
        self.has_warning(Warning::MEMORY_FULL)
    }

    pub(super) fn has_warning(&self, code: &str) -> bool {
        self.warnings.iter().any(|warning| warning.code == code)
    }

    /// Whether the cluster is as the goal says.
    pub fn meets_goal(&self, goal: ClusterWaitGoal) -> bool {
        self.verdict == ClusterHealthVerdict::Healthy
            || self.verdict == ClusterHealthVerdict::Degraded && goal == ClusterWaitGoal::Leader
    }

    /// Says what keeps the cluster from the goal.
    pub fn unmet_conditions(&self, goal: ClusterWaitGoal) -> Vec<String> {
        if !self.is_one_cluster() {
            let waits = self.warnings.iter().filter(|it| it.code == Warning::FORMATION_WAITS);
            return [self.headline()].into_iter().chain(waits.map(|it| it.what.clone())).collect();
        }
        let unled = self.leaderless_shards().map(|shard| format!("shard s{} has no leader", shard.id));
        unled.chain(self.unmet_conditions_besides_leaders(goal)).collect()
    }

    pub(super) fn unmet_conditions_besides_leaders(&self, goal: ClusterWaitGoal) -> Vec<String> {
        let mut missing = Vec::new();
        if self.shards.is_empty() {
            missing.push("no responding node has a replica of any shard".to_owned());
        }
        if goal == ClusterWaitGoal::Healthy {
            let unwell = self.nodes.iter().filter(|node| !node.well);
            missing.extend(unwell.map(|node| format!("node n{} is {}", node.id, node.state)));
            let halted = self.halted_replicas();
            missing.extend(halted.map(|(shard, node)| format!("the replica of shard s{shard} on n{node} halted")));
        }
        missing
    }

    pub(super) fn is_one_cluster(&self) -> bool {
        self.verdict == ClusterHealthVerdict::Unavailable || self.meets_goal(ClusterWaitGoal::Leader)
    }

    pub(super) fn leaderless_shards(&self) -> impl Iterator<Item = &ShardSummary> {
        self.shards.iter().filter(|shard| shard.leader.is_none())
    }

    /// Returns the shard and the node of each replica that has halted.
    pub(super) fn halted_replicas(&self) -> impl Iterator<Item = (u32, u32)> {
        self.shards.iter().flat_map(|shard| {
            let halted = shard.replicas.iter().filter(|(_, replica)| replica.role == Role::Halted);
            halted.map(|(node, _)| (shard.id, *node))
        })
    }

    pub(super) fn lacks_quorum(&self) -> bool {
        self.shards.iter().any(|shard| !shard.voters.is_empty() && shard.voters_up.len() <= shard.voters.len() / 2)
    }

    /// Whether a change of leader could explain all that is wrong, so that it is worth asking again.
    fn may_be_between_leaders(&self) -> bool {
        match self.verdict {
            ClusterHealthVerdict::Unavailable => !self.lacks_quorum(),
            // Nodes are asked at different moments: one can still lead while another, which has voted, is not ready.
            ClusterHealthVerdict::Degraded => self.nodes.iter().all(|node| node.up || node.phase == NodeState::Joining),
            ClusterHealthVerdict::Healthy
            | ClusterHealthVerdict::NotFounded
            | ClusterHealthVerdict::Mixed
            | ClusterHealthVerdict::Unreachable => false,
        }
    }
}
