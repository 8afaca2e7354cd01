//! What is wrong in a [`ClusterReport`], and what to do about it.

use schemars::JsonSchema;
use serde::Serialize;

use super::report::{ClusterHealthVerdict, ClusterReport, NodeSummary};
use crate::api::cluster::{NodeState, Role};

/// The response to `GET /v1/cluster/status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ClusterStatus {
    /// The node that has asked the others. Null if it is uninitialised.
    pub node: Option<u32>,
    /// The verdict in one sentence.
    pub headline: String,
    /// What to fix, the most urgent first.
    pub problems: Vec<ClusterProblem>,
    #[serde(flatten)]
    pub report: ClusterReport,
}

/// Something that an operator should fix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct ClusterProblem {
    /// What is wrong.
    pub what: String,
    /// A command, or advice.
    pub next: String,
}

pub(super) const LOST_QUORUM_ADVICE: &str =
    "start the nodes that are down; if their data is lost for good: steadfast cluster recover --help";

impl ClusterReport {
    pub fn into_status(self, node: Option<u32>) -> ClusterStatus {
        ClusterStatus { node, headline: self.headline(), problems: self.problems(), report: self }
    }

    /// Whether a change of leader could explain all that is wrong, so that it is worth asking again.
    pub(crate) fn may_be_between_leaders(&self) -> bool {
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

    pub(super) fn lacks_quorum(&self) -> bool {
        self.shards.iter().any(|shard| !shard.voters.is_empty() && shard.voters_up.len() <= shard.voters.len() / 2)
    }

    fn problems(&self) -> Vec<ClusterProblem> {
        if self.verdict == ClusterHealthVerdict::NotFounded {
            let next = "steadfast cluster init --node PEER_HOST:PORT ...".to_owned();
            return vec![ClusterProblem { what: "this node belongs to no cluster yet".to_owned(), next }];
        }
        let unwell = self.nodes.iter().filter(|node| !node.well && node.phase != NodeState::Joining);
        // Without a quorum no node is ready, which says nothing new.
        let unwell = unwell.filter(|node| !(node.up && self.lacks_quorum())).map(|node| self.node_problem(node));
        let halted = self.shards.iter().flat_map(|shard| {
            let halted = shard.replicas.iter().filter(|(_, replica)| replica.role == Role::Halted);
            halted.map(|(node, _)| ClusterProblem {
                what: format!("the replica of shard s{} on n{node} has halted", shard.id),
                next: format!("the log of n{node} says why; steadfast shard show {}", shard.id),
            })
        });
        let warnings = self.warnings.iter().map(|it| ClusterProblem { what: it.what.clone(), next: it.next.clone() });
        self.leaderless_problem().into_iter().chain(unwell).chain(halted).chain(warnings).collect()
    }

    fn leaderless_problem(&self) -> Option<ClusterProblem> {
        let leaderless = self.shards.iter().filter(|shard| shard.leader.is_none());
        let names: Vec<_> = leaderless.map(|shard| format!("s{}", shard.id)).collect();
        let what = match &names[..] {
            [] => return None,
            all if all.len() == self.shards.len() => "no shard has a leader, so only stale reads are served".to_owned(),
            [one] => format!("shard {one} has no leader"),
            some => format!("shards {} have no leader", some.join(", ")),
        };
        let next = if self.lacks_quorum() { LOST_QUORUM_ADVICE } else { "steadfast cluster wait --for leader" };
        Some(ClusterProblem { what, next: next.to_owned() })
    }

    fn node_problem(&self, node: &NodeSummary) -> ClusterProblem {
        let id = node.id;
        let next = match (node.up, self.lacks_quorum()) {
            (true, _) => "steadfast cluster wait; if it lasts: steadfast doctor".to_owned(),
            (false, true) => "start it again".to_owned(),
            (false, false) => {
                format!("start it again; if its data is lost: steadfast node replace {id} PEER_HOST:PORT")
            }
        };
        ClusterProblem { what: format!("node n{id} is {}", node.state), next }
    }
}
